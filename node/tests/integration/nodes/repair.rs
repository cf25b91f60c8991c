//! Tests of repairing rows that differ although no log entry is missing.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::port::{Family, Write};
use hansa_node::store::{self, Engine, Options, Store};
use hansa_proto::v1::{Level, RepairReply, RepairRequest, RepairStart, StatusRequest};

use crate::nodes::support::{Client, Cluster, PATIENCE, until};

/// Deletes a key's row directly from the store, bypassing the log and the peers.
fn lose_row(store: &dyn Store, key: &str) {
    let mut lost = Vec::new();
    let mut look = |row: &[u8], _: Bytes| {
        if row.windows(key.len()).any(|part| part == key.as_bytes()) {
            lost.push(Write {
                family: Family::Data,
                key: Bytes::copy_from_slice(row),
                value: None,
            });
        }
        ControlFlow::Continue(())
    };
    store.scan(Family::Data, b"", None, &mut look).unwrap();
    assert_eq!(lost.len(), 1);
    store.apply(&lost).unwrap();
    store.sync().unwrap();
}

/// Repeats a repair until every shard was compared with every peer. Nodes that just started may not be
/// connected yet.
async fn compared(client: &mut Client, start: RepairStart) -> RepairReply {
    let begun = Instant::now();
    loop {
        let ask = |start: RepairStart| RepairRequest {
            start: start.into(),
        };
        let mut reply = client.admin.repair(ask(start)).await.unwrap().into_inner();
        while reply.running {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let look = ask(RepairStart::Unspecified);
            reply = client.admin.repair(look).await.unwrap().into_inner();
        }
        assert_eq!(reply.last_start(), start);
        let whole = reply.pairs.iter().all(|it| it.shards_compared == it.shards);
        if whole && reply.pairs.len() == 2 {
            return reply;
        }
        assert!(begun.elapsed() < PATIENCE, "{reply:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_finds_and_restores_a_lost_row() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("kept", "1").await;
    client.put("lost", "2", Level::Strong).await.unwrap();
    let mut other = cluster.client(2).await;
    other.wait_for_value("lost", "2").await;
    cluster.stop(2).await;
    let path = cluster.store_path(2);
    let lose = move || {
        lose_row(
            &*store::open(Engine::Fjall, &path, Options::default()).unwrap(),
            "lost",
        )
    };
    tokio::task::spawn_blocking(lose).await.unwrap();
    cluster.restart(2).await;
    let mut other = cluster.client(2).await;
    other.wait_for_value("kept", "1").await;
    let nothing = other.get("lost", Level::Eventual, &[]).await.unwrap();
    assert_eq!(nothing, None);

    let found = compared(&mut client, RepairStart::Compare).await;
    let differing: Vec<u64> = found.pairs.iter().map(|pair| pair.rows_differing).collect();
    assert_eq!(differing, [0, 1], "{found:?}");
    let row = &found.pairs[1].rows[0];
    assert_eq!(
        (row.keyspace.as_str(), &row.key[..]),
        ("things", &b"lost"[..])
    );
    let nothing = other.get("lost", Level::Eventual, &[]).await.unwrap();
    assert_eq!(nothing, None, "it was only to be compared");

    // A row counts as repaired only if the node knows that it has the row's log entry, which takes a heartbeat after the restart.
    until(async || {
        let status = other.admin.clone().status(StatusRequest {}).await;
        let peers = status.unwrap().into_inner().peers;
        let is_current = peers.iter().all(|it| it.staleness_ms.is_some());
        is_current.then_some(()).ok_or(peers)
    })
    .await;
    compared(&mut client, RepairStart::Mend).await;
    other.wait_for_value("lost", "2").await;
    let equal = compared(&mut other, RepairStart::Compare).await;
    assert!(
        equal.pairs.iter().all(|pair| pair.rows_differing == 0),
        "{equal:?}"
    );
    assert_eq!(equal.pairs[0].rows_mended, 1, "{equal:?}");
    cluster.stop_all().await;
}
