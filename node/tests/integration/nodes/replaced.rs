//! Tests of a node that loses its disk after the cluster has outgrown the node's topology file.

use hansa_node::server::Listeners;
use hansa_node::settings::{NodeSettings, Settings};
use hansa_node::store::Engine;
use hansa_proto::v1::{Level, Standing, StatusRequest, TopologyRequest};

use super::membership::{apply, setting};
use super::support::{Cluster, Running, until};

/// Applies a topology change, and waits until its rebalancing has ended.
async fn rebalance(cluster: &Cluster, values: &[&str], epoch: u64) {
    until(async || apply(cluster, 0, &setting(values)).await).await;
    until(async || {
        let mut admin = cluster.client(0).await.admin;
        let topology = admin.topology(TopologyRequest::default()).await.unwrap();
        let topology = topology.into_inner();
        let is_done = topology.epoch == epoch && topology.moving.is_none();
        is_done.then_some(()).ok_or(topology.moving)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_whose_file_lists_only_itself_rejoins_without_its_own_writes() {
    start_alone_and_rejoin(true, |_| {}).await;
}

/// A saved topology lists the nodes by region, which is not the order in which they have joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_whose_file_gives_it_another_id_rejoins() {
    start_alone_and_rejoin(false, |settings| {
        let mut first = settings.topology.regions[0].clone();
        "first".clone_into(&mut first.name);
        "absent".clone_into(&mut first.nodes[0].name);
        let host = hansa_test_support::loopback_host();
        first.nodes[0].peer_address = format!("{host}:7201");
        first.nodes[0].client_address = format!("{host}:7101");
        settings.topology.regions.insert(0, first);
    })
    .await;
}

/// Grows a cluster, and replaces the disk of its first node. That node has no `members_file`, as on a new machine, and gets a write
/// before it reaches a peer.
async fn start_alone_and_rejoin(forms_cluster: bool, edit: impl FnOnce(&mut Settings)) {
    let mut cluster = Cluster::start_with(1, Engine::Fjall, |all: &mut [Settings]| {
        all[0].topology.keyspaces.truncate(1);
    });
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("lock", "old").await;

    let dir = tempfile::tempdir().unwrap();
    let (mut peers, mut values) = (Vec::new(), Vec::new());
    for name in ["node-1", "node-2"] {
        let mut settings = cluster.settings(0).clone();
        name.clone_into(&mut settings.node);
        settings.data_dir = dir.path().join(name);
        settings.listen.set_port(0);
        settings.peer_listen.set_port(0);
        let bound = Listeners::open(&settings).unwrap();
        settings.listen = bound.client_address().unwrap();
        settings.peer_listen = bound.peer_address().unwrap();
        settings.topology.regions[0].nodes.push(NodeSettings {
            name: name.to_owned(),
            peer_address: settings.peer_listen.to_string(),
            client_address: settings.listen.to_string(),
        });
        values.extend([
            format!("nodes.{name}.region=region-0"),
            format!("nodes.{name}.peer_address={}", settings.peer_listen),
            format!("nodes.{name}.client_address={}", settings.listen),
        ]);
        peers.push((Running::start(settings.clone(), bound), settings));
    }
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    rebalance(&cluster, &values, 2).await;
    rebalance(&cluster, &["keyspaces.things.replicas=3"], 3).await;

    // The peers are down, so the empty node cannot learn of them.
    let mut stopped = Vec::new();
    for (running, settings) in peers {
        running.stop().await.unwrap();
        stopped.push(settings);
    }
    cluster.stop(0).await;
    std::fs::remove_dir_all(&cluster.settings(0).data_dir).unwrap();
    edit(&mut cluster.settings[0]);
    cluster.restart(0).await;
    let put = async |level| cluster.client(0).await.put("lock", "new", level).await;
    match forms_cluster {
        true => drop(until(async || put(Level::Strong).await).await),
        false => drop(put(Level::Eventual).await.unwrap_err()),
    }

    let start = |settings: Settings| {
        let bound = Listeners::open(&settings).unwrap();
        Running::start(settings, bound)
    };
    let peers: Vec<Running> = stopped.into_iter().map(start).collect();
    until(async || {
        let mut client = cluster.client(0).await;
        let status = client.admin.status(StatusRequest::default()).await;
        let status = status.map_err(|it| it.to_string())?.into_inner();
        if (status.standing(), status.epoch) != (Standing::Voting, 3) {
            return Err(format!("{status:?}"));
        }
        let read = client.get("lock", Level::Strong, &[]).await;
        assert_eq!(read.map_err(|it| it.to_string())?.as_deref(), Some("old"));
        Ok(())
    })
    .await;
    let files = std::fs::read_dir(&cluster.settings(0).data_dir).unwrap();
    let mut names = files.map(|it| it.unwrap().file_name());
    assert!(!forms_cluster || names.any(|it| it.to_string_lossy().starts_with("quarantine-")));
    for peer in peers {
        peer.stop().await.unwrap();
    }
    cluster.stop_all().await;
}
