//! Tests of nodes that block a topology change, and of nodes that are *force-removed*: removed while they are down, with the loss of any
//! writes that only they had.
//!
//! The last tests cover the topology changes that applications make with `ChangeKeyspaces`.

use hansa_node::access::Token;
use hansa_node::settings::Settings;
use hansa_node::store::Engine;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::security_client::SecurityClient;
use hansa_proto::v1::{self, ApplyTopologyRequest, Level, StatusRequest, TopologyRequest};
use serde_json::json;
use tonic::Code;

use crate::nodes::support::{Cluster, until};

/// Starts a cluster whose first three regions hold the keyspaces. Waits until all nodes have agreed on the first version of the cluster's
/// metadata, which they derive from their topology files.
async fn configured(regions: usize) -> Cluster {
    let cluster = Cluster::start_with(regions, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            for keyspace in &mut settings.topology.keyspaces {
                keyspace.regions.truncate(3);
            }
        }
    });
    for node in 0..regions {
        until_metric(&cluster, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    cluster
}

pub(super) async fn until_metric(
    cluster: &Cluster,
    node: usize,
    name: &str,
    label: &str,
    least: u64,
) {
    until(async || match cluster.counter(node, name, label).await {
        value if value >= least => Ok(()),
        value => Err(format!("{name} is {value}")),
    })
    .await;
}

pub(super) fn setting(values: &[&str]) -> ApplyTopologyRequest {
    ApplyTopologyRequest {
        set: values.iter().map(|it| (*it).to_owned()).collect(),
        ..ApplyTopologyRequest::default()
    }
}

fn giving_up(node: &str) -> ApplyTopologyRequest {
    ApplyTopologyRequest {
        accept_loss: vec![node.to_owned()],
        ..setting(&[&format!("nodes.{node}=none")])
    }
}

/// Sends a topology change to a node. Returns the lines that describe the changes, or the error message.
pub(super) async fn apply(
    cluster: &Cluster,
    node: usize,
    request: &ApplyTopologyRequest,
) -> Result<Vec<String>, String> {
    let url = format!("http://{}", cluster.settings(node).listen);
    let mut client = ClusterClient::connect(url).await.unwrap();
    let reply = client.apply_topology(request.clone()).await;
    let reply = reply.map_err(|status| status.message().to_owned())?;
    Ok(reply.into_inner().changes)
}

/// Force-removes a node, and waits until the first node knows that it has left.
pub(super) async fn give_up(cluster: &Cluster, node: &str) {
    until(async || apply(cluster, 0, &giving_up(node)).await).await;
    until(async || {
        let mut admin = cluster.client(0).await.admin;
        let topology = admin.topology(TopologyRequest::default()).await.unwrap();
        topology.into_inner().moving.map_or(Ok(()), Err)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_rejects_force_removing_a_node_whose_votes_are_needed_for_recovery() {
    let mut cluster = configured(5).await;
    let mut first = cluster.client(0).await;
    first.put_when_there_is_a_quorum("key", "value").await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    std::fs::remove_dir_all(cluster.store_path(0)).unwrap();
    cluster.restart(0).await;
    let is_refused = |said: &Result<_, String>| {
        said.as_ref()
            .is_err_and(|it| it.contains("lost its data and must recover its votes from it"))
    };
    // Send the change as a dry run until node 3 has learned that node 0 lost its data. Until then, node 3 would apply a real request.
    let plan = ApplyTopologyRequest {
        plan_only: true,
        ..giving_up("node-1")
    };
    until(async || {
        let said = apply(&cluster, 3, &plan).await;
        is_refused(&said).then_some(()).ok_or(said)
    })
    .await;
    for node in [3, 0] {
        let said = apply(&cluster, node, &giving_up("node-1")).await;
        assert!(is_refused(&said), "node {node}: {said:?}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lacks_a_quorum_purges_an_unavailable_keyspace() {
    let mut cluster = Cluster::start_with(3, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            for (name, first_region) in [("pair", 1), ("orders", 2)] {
                let mut keyspace = settings.topology.keyspaces[0].clone();
                name.clone_into(&mut keyspace.name);
                keyspace.regions = keyspace.regions.split_off(first_region);
                settings.topology.keyspaces.push(keyspace);
            }
        }
    });
    for node in 0..3 {
        until_metric(&cluster, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    // Keyspace `orders` loses its only voter, and `pair` its quorum.
    cluster.stop(2).await;
    until(async || {
        let mut admin = cluster.client(1).await.admin;
        let status = admin.status(StatusRequest::default()).await.unwrap();
        match status.into_inner().strong_available {
            true => Err("node 1 still has all quorums"),
            false => Ok(()),
        }
    })
    .await;
    let purge = ApplyTopologyRequest {
        purge: vec!["orders".to_owned()],
        ..setting(&["keyspaces.orders=none"])
    };
    until(async || apply(&cluster, 1, &purge).await).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_force_removed_during_rebalancing_is_listed_once_in_the_changes() {
    let mut cluster = configured(3).await;
    cluster.stop(2).await;
    until(async || apply(&cluster, 0, &setting(&["nodes.node-2=none"])).await).await;
    let changes = until(async || apply(&cluster, 0, &giving_up("node-2")).await).await;
    assert_eq!(changes, ["- data stored only on nodes.node-2"]);
    let again = until(async || apply(&cluster, 0, &giving_up("node-2")).await).await;
    assert_eq!(again, [""; 0]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_is_rejected_for_the_same_reason_as_the_change() {
    let mut cluster = configured(3).await;
    for plan_only in [true, false] {
        // Try to force-remove node 0. It receives the request itself, so it certainly counts as reachable.
        let request = ApplyTopologyRequest {
            plan_only,
            ..giving_up("node-0")
        };
        until(async || match apply(&cluster, 0, &request).await {
            Err(why) if why.contains("is reachable, so it can leave without data loss") => Ok(()),
            said => Err(said),
        })
        .await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_uses_its_topology_file_learns_of_its_removal_even_if_its_name_was_reused() {
    let mut cluster = configured(3).await;
    let mut old = cluster.client(2).await;
    old.put_when_there_is_a_quorum("key", "value").await;
    old.put("key", "later", Level::Eventual).await.unwrap();
    cluster.stop(2).await;
    give_up(&cluster, "node-2").await;
    let again = setting(&[
        "nodes.node-2.region=region-2",
        "nodes.node-2.peer_address=127.0.0.1:5",
        "nodes.node-2.client_address=127.0.0.1:6",
    ]);
    for node in [0, 1] {
        until(async || apply(&cluster, node, &again).await).await;
    }
    // Restart the removed node twice. The first time, it learns of its removal from its peers, and the second time from its own store.
    for _ in 0..2 {
        cluster.restart(2).await;
        until(async || {
            let mut old = cluster.client(2).await;
            match old.get("key", Level::Eventual, &[]).await {
                Err(status) if status.message().contains("removed") => Ok(()),
                other => Err(other),
            }
        })
        .await;
        cluster.stop(2).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_never_rejects_its_first_change_as_if_it_were_upgrading() {
    let mut cluster = Cluster::start(1, Engine::Memory);
    let added = setting(&["keyspaces.added.type=set"]);
    until(async || {
        let applied = apply(&cluster, 0, &added).await;
        let blames_upgrade = applied.as_ref().is_err_and(|it| it.contains("upgrade"));
        assert!(!blames_upgrade, "{applied:?}");
        applied
    })
    .await;
    cluster.stop_all().await;
}

fn creating(names: &[&str]) -> v1::ChangeKeyspacesRequest {
    let definition = |name: &&str| v1::KeyspaceDefinition {
        name: (*name).to_owned(),
        r#type: "register".to_owned(),
        shards: 1,
        ..v1::KeyspaceDefinition::default()
    };
    v1::ChangeKeyspacesRequest {
        create: names.iter().map(definition).collect(),
        ..v1::ChangeKeyspacesRequest::default()
    }
}

async fn change_keyspaces(
    cluster: &Cluster,
    node: usize,
    request: v1::ChangeKeyspacesRequest,
) -> Result<(), Code> {
    let mut client = cluster.client(node).await;
    let reply = client.admin.change_keyspaces(request).await;
    reply.map(drop).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_create_keyspaces_concurrently_and_find_them_without_a_quorum() {
    let mut cluster = configured(3).await;
    let names = ["shared", "first", "second", "third"];
    let create = async |node: usize| {
        let request = creating(&[names[0], names[node + 1]]);
        until(async || change_keyspaces(&cluster, node, request.clone()).await).await;
    };
    tokio::join!(create(0), create(1), create(2));
    cluster.stop(1).await;
    cluster.stop(2).await;
    // A keyspace that this node lacked would need a quorum.
    change_keyspaces(&cluster, 0, creating(&names))
        .await
        .unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_actual_change_of_keyspaces_needs_the_access_permission() {
    let mut cluster = configured(1).await;
    let url = format!("http://{}", cluster.settings(0).listen);
    let security = SecurityClient::connect(url).await.unwrap();
    // The node rejects rules that no user can change.
    let (token, _) = Token::fresh("admin", u64::from(u32::MAX));
    let grant = async |verb: &str| {
        let mut security = security.clone();
        let current = security.access(v1::AccessRequest::default()).await?;
        let rules = json!({
            "format": 1,
            "version": current.into_inner().version,
            "roles": {"application": [{"may": [verb]}], "admin": [{"may": ["access"]}]},
            "users": {"anonymous": {"roles": ["application"]}, "admin": {"roles": ["admin"], "tokens": [token]}},
        });
        let rules = rules.to_string();
        security.set_access(v1::SetAccessRequest { rules }).await
    };
    until(async || grant("access").await).await;
    until(async || change_keyspaces(&cluster, 0, creating(&["carts"])).await).await;

    grant("status").await.unwrap();
    change_keyspaces(&cluster, 0, creating(&["carts"]))
        .await
        .unwrap();
    let mut requests = [(); 4].map(|()| creating(&[]));
    requests[0] = creating(&["carts", "orders"]);
    requests[1].drop.push("carts".to_owned());
    requests[2].purge.push("carts".to_owned());
    requests[3].set_ttl.push(v1::KeyspaceTtl {
        name: "carts".to_owned(),
        ttl_ms: 60_000,
    });
    for request in requests {
        let denied = change_keyspaces(&cluster, 0, request).await;
        assert_eq!(denied, Err(Code::Unauthenticated));
    }
    cluster.stop_all().await;
}
