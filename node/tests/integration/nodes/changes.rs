//! Tests of change streams across topology changes and lost disks. At level `stable`, a stream delivers a change only when every replica
//! has it. A keyspace is *lost* if its only replica has lost its data.

use std::collections::BTreeSet;

use hansa_node::settings::Settings;
use hansa_node::store::Engine;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::{self, Level, TopologyRequest};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::nodes::membership::{apply, give_up, setting, until_metric};
use crate::nodes::support::{Client, Cluster, KEYSPACE, until};

/// Starts a cluster in which each node has its own region, except that the last node is in the first node's region. Those two nodes divide
/// that region's shards between them.
fn with_shared_region(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            let topology = &mut settings.topology;
            let last = topology.regions.pop().unwrap();
            topology.regions[0].nodes.extend(last.nodes);
            topology.keyspaces.truncate(1);
            topology.keyspaces[0].regions.truncate(nodes - 1);
            topology.keyspaces[0].shards = 16;
        }
    })
}

async fn page(
    cluster: &Cluster,
    node: usize,
    level: Level,
    from: From,
) -> Result<v1::ChangesReply, Status> {
    let request = v1::ChangesRequest {
        keyspace: KEYSPACE.to_owned(),
        from: Some(from),
        options: Some(v1::RequestOptions {
            level: level.into(),
            ..v1::RequestOptions::default()
        }),
        ..v1::ChangesRequest::default()
    };
    let reply = cluster.client(node).await.kv.changes(request).await?;
    Ok(reply.into_inner())
}

/// Sends the first request of a `stable` stream that starts now.
fn start_stable(
    client: &Client,
    wait_ms: u32,
    deadline_ms: u32,
) -> JoinHandle<Result<v1::ChangesReply, Status>> {
    let mut request = v1::ChangesRequest {
        keyspace: KEYSPACE.to_owned(),
        wait_ms,
        ..v1::ChangesRequest::default()
    };
    let options = request.options.get_or_insert_default();
    (options.level, options.deadline_ms) = (Level::Stable.into(), deadline_ms);
    let mut kv = client.kv.clone();
    tokio::spawn(async move { Ok(kv.changes(request).await?.into_inner()) })
}

/// Reads from a cursor until the stream has delivered this many keys that start with `key-`. Only temporary errors are allowed.
async fn follow(cluster: &Cluster, node: usize, level: Level, cursor: String, count: usize) {
    let progress = std::sync::Mutex::new((cursor, BTreeSet::new()));
    until(async || {
        let from = From::Cursor(progress.lock().unwrap().0.clone());
        let reply = page(cluster, node, level, from).await.map_err(|status| {
            let is_temporary = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded);
            assert!(is_temporary, "{status:?}");
            status.message().to_owned()
        })?;
        assert!(reply.lost.is_empty(), "{:?}", reply.lost);
        let mut progress = progress.lock().unwrap();
        progress.0 = reply.cursor;
        let keys = reply.changes.into_iter().map(|it| it.key);
        progress.1.extend(keys.filter(|it| it.starts_with(b"key-")));
        match progress.1.len() >= count {
            true => Ok(()),
            false => Err(format!("delivered so far: {:?}", progress.1)),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_change_stream_at_level_stable_advances_after_a_node_is_force_removed() {
    let mut cluster = with_shared_region(4);
    let (mut first, mut doomed) = (cluster.client(0).await, cluster.client(2).await);
    doomed.put_when_there_is_a_quorum("before", "value").await;
    first.wait_for_value("before", "value").await;
    for node in 0..4 {
        until_metric(&cluster, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    cluster.stop(2).await;
    give_up(&cluster, "node-2").await;

    // Nodes 0 and 3 each hold only some shards of the first region, so each must fetch part of a page from the other.
    let rows = until(async || page(&cluster, 0, Level::Stable, From::Rows(true)).await).await;
    assert!(rows.lost.is_empty(), "{:?}", rows.lost);
    assert!(rows.changes.iter().any(|it| it.key == "before"));
    until(async || {
        let mut client = cluster.client(1).await;
        client.put("key-after", "value", Level::Eventual).await
    })
    .await;
    follow(&cluster, 3, Level::Stable, rows.cursor.clone(), 1).await;

    // The same cursor works with `writers_only`, which other levels reject.
    let with_option = async |level: Level| {
        let mut request = v1::ChangesRequest {
            keyspace: KEYSPACE.to_owned(),
            from: Some(From::Cursor(rows.cursor.clone())),
            writers_only: true,
            ..v1::ChangesRequest::default()
        };
        request.options.get_or_insert_default().set_level(level);
        let mut client = cluster.client(3).await;
        client.kv.changes(request).await
    };
    let rejected = with_option(Level::Eventual).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected:?}");
    until(async || {
        let reply = with_option(Level::Stable).await;
        let changes = reply.map_err(|it| it.to_string())?.into_inner().changes;
        match changes.iter().any(|it| it.key == "key-after") {
            true => Ok(()),
            false => Err(format!("delivered so far: {changes:?}")),
        }
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stable_stream_from_now_delivers_the_writes_made_while_it_waits_for_a_region() {
    let mut cluster = with_shared_region(4);
    // The stable time of a new cluster is unknown until every region has reported its progress.
    // At another port, node 2 lets its peers form the cluster, but gets no link.
    cluster.stop(2).await;
    let usual = cluster.settings[2].peer_listen;
    cluster.settings[2].peer_listen.set_port(0);
    cluster.restart(2).await;
    let unlinked = cluster.nodes[2].take().unwrap();
    let mut client = cluster.client(1).await;
    unlinked.stop().await.unwrap();
    cluster.settings[2].peer_listen = usual;
    client.put_when_there_is_a_quorum("before", "value").await;

    let calls = [0, 30_000].map(|wait_ms| start_stable(&client, wait_ms, 60_000));
    let create = v1::ConsumersRequest {
        name: "totals".to_owned(),
        action: Some(v1::consumers_request::Action::Create(v1::ConsumerSpec {
            keyspace: KEYSPACE.to_owned(),
            level: Level::Stable.into(),
            ..v1::ConsumerSpec::default()
        })),
        options: Some(v1::RequestOptions {
            deadline_ms: 60_000,
            ..v1::RequestOptions::default()
        }),
        ..v1::ConsumersRequest::default()
    };
    let mut kv = client.kv.clone();
    let creation = tokio::spawn(async move { kv.consumers(create).await });
    until_metric(&cluster, 1, "hansa_changes_waiting", "", 3).await;
    client.put_when_there_is_a_quorum("key-0", "value").await;

    // The wait outlasts the default deadline. Node 0 holds only some shards, so it also asks its neighbor.
    let refused = start_stable(&cluster.client(0).await, 0, 0).await.unwrap();
    let refusal = refused.unwrap_err();
    assert!(refusal.message().contains("hears from"), "{refusal:?}");
    cluster.restart(2).await;

    creation.await.unwrap().unwrap();
    for call in calls {
        let first = call.await.unwrap().unwrap();
        follow(&cluster, 1, Level::Stable, first.cursor, 1).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stable_stream_that_has_waited_after_a_restart_does_not_start_before_the_region_went_away()
 {
    let mut cluster = with_shared_region(4);
    let mut client = cluster.client(1).await;
    // Each write takes about a second to become stable.
    for (count, key) in (1..).zip(["old", "key-0", "key-1", "key-2"]) {
        client.put_when_there_is_a_quorum(key, "value").await;
        until(
            async || match page(&cluster, 1, Level::Stable, From::TimeMs(1)).await {
                Ok(page) if page.changes.len() >= count => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )
        .await;
    }
    cluster.stop(2).await;
    client.put_when_there_is_a_quorum("key-3", "value").await;
    cluster.stop(1).await;
    cluster.restart(1).await;

    let client = cluster.client(1).await;
    let call = start_stable(&client, 0, 60_000);
    start_stable(&client, 0, 0).await.unwrap().unwrap_err();
    cluster.restart(2).await;

    let from = From::Cursor(call.await.unwrap().unwrap().cursor);
    let next = page(&cluster, 1, Level::Stable, from).await.unwrap();
    assert!(next.changes.iter().all(|it| it.key != "old"), "{next:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_stays_valid_when_the_only_region_loses_a_node() {
    let mut cluster = with_shared_region(2);
    let start = until(async || page(&cluster, 0, Level::Eventual, From::Rows(false)).await).await;
    let mut client = cluster.client(0).await;
    for number in 0..20 {
        let key = format!("key-{number}");
        client.put_when_there_is_a_quorum(&key, "value").await;
    }
    // Reading at level stable waits until every replica has the writes, which gives the nodes time to truncate their logs.
    follow(&cluster, 0, Level::Stable, start.cursor.clone(), 20).await;
    until(async || apply(&cluster, 0, &setting(&["nodes.node-1=none"])).await).await;
    until(async || {
        follow(&cluster, 0, Level::Eventual, start.cursor.clone(), 20).await;
        let mut admin = cluster.client(0).await.admin;
        let topology = admin.topology(TopologyRequest::default()).await.unwrap();
        topology.into_inner().moving.map_or(Ok(()), Err)
    })
    .await;
    follow(&cluster, 0, Level::Eventual, start.cursor, 20).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_rejects_old_cursors_but_accepts_old_start_times() {
    let mut cluster = Cluster::start(1, Engine::Fjall);
    let old = until(async || page(&cluster, 0, Level::Eventual, From::Rows(false)).await).await;
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("lost", "value").await;
    // The wiped node will reject the cursors from before its startup. Its estimate of the startup time can be up to 20 ms too early, so let
    // the old cursor age by more than that.
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    cluster.stop(0).await;
    std::fs::remove_dir_all(&cluster.settings(0).data_dir).unwrap();
    cluster.restart(0).await;
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("new", "value").await;

    let rejected = page(&cluster, 0, Level::Eventual, From::Cursor(old.cursor)).await;
    assert_eq!(rejected.unwrap_err().code(), Code::OutOfRange);
    until(async || {
        let replay = page(&cluster, 0, Level::Eventual, From::TimeMs(1000)).await;
        let changes = replay.unwrap().changes;
        changes
            .iter()
            .any(|it| it.key == "new")
            .then_some(())
            .ok_or(changes)
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stream_error_for_a_lost_keyspace_names_the_keyspace() {
    let mut cluster = Cluster::start_with(3, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            let mut local = settings.topology.keyspaces[0].clone();
            "local".clone_into(&mut local.name);
            local.regions.truncate(1);
            settings.topology.keyspaces.push(local);
        }
    });
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("key", "value").await;
    for node in 0..3 {
        until_metric(&cluster, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    cluster.stop(0).await;
    std::fs::remove_dir_all(&cluster.settings(0).data_dir).unwrap();
    cluster.restart(0).await;
    until(async || {
        let request = v1::ChangesRequest {
            keyspace: "local".to_owned(),
            ..v1::ChangesRequest::default()
        };
        let reply = cluster.client(0).await.kv.changes(request).await;
        let message = reply.err().map(|it| it.message().to_owned());
        let message = message.unwrap_or_default();
        match message.contains("keyspace local is lost") {
            true => Ok(()),
            false => Err(message),
        }
    })
    .await;
    cluster.stop_all().await;
}
