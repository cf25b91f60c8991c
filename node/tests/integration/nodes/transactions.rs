//! Tests of transactions on several nodes.

use hansa_node::json::Messages;
use hansa_node::settings::{Protection, Settings};
use hansa_node::store::Engine;
use hansa_proto::v1::{self, ApplyTopologyRequest};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::nodes::membership::{apply, until_metric};
use crate::nodes::support::{Cluster, KEYSPACE, until};

/// Starts three regions. Only the first stores `local` and the restricted keyspace `private`. The last is read-only for `copied`.
async fn start() -> Cluster {
    let cluster = Cluster::start_with(3, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            for (name, regions) in [("local", 1), ("private", 1), ("copied", 3), ("other", 3)] {
                let mut keyspace = settings.topology.keyspaces[0].clone();
                keyspace.name = name.to_owned();
                keyspace.regions.truncate(regions);
                settings.topology.keyspaces.push(keyspace);
            }
            let (mut private, mut copied) = (Protection::default(), Protection::default());
            private.restricted = true;
            copied.read_only.insert("region-2".to_owned());
            settings.protections.extend([
                ("private".to_owned(), private),
                ("copied".to_owned(), copied),
            ]);
        }
    });
    for node in 0..3 {
        until(async || {
            transact(
                &cluster,
                node,
                &[KEYSPACE, "local", "copied"],
                json!({"read": true}),
            )
            .await
        })
        .await;
    }
    cluster
}

/// Applies an item to one key in each keyspace, and returns the numbers that it has read.
async fn transact(
    cluster: &Cluster,
    node: usize,
    keyspaces: &[&str],
    mut item: Value,
) -> Result<Vec<u64>, Status> {
    let mut items = Vec::new();
    for keyspace in keyspaces {
        (item["keyspace"], item["key"]) = (json!(keyspace), json!("key"));
        items.push(item.clone());
    }
    let request = json!({"items": items, "options": {"deadline_ms": 30_000}});
    let request: v1::TransactRequest = Messages::new()
        .unwrap()
        .read("TransactRequest", request)
        .unwrap();
    let reply = cluster.client(node).await.kv.transact(request).await?;
    let number = |row: v1::BatchRow| match row.content {
        Some(v1::batch_row::Content::Value(value)) => {
            str::from_utf8(&value).unwrap().parse().unwrap()
        }
        _ => 0,
    };
    Ok(reply.into_inner().rows.into_iter().map(number).collect())
}

/// Adds 1 in each keyspace until that fails. Returns the number of commits, and the error.
async fn add_until_error(cluster: &Cluster, node: usize, keyspaces: &[&str]) -> (u64, Status) {
    let mut commits = 0;
    loop {
        match transact(cluster, node, keyspaces, json!({"add": 1})).await {
            Ok(_) => commits += 1,
            Err(status) => return (commits, status),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_run_in_every_region_that_residency_allows() {
    let mut cluster = start().await;
    let add = json!({"add": 1, "read": true});
    for node in 0..3 {
        let read = transact(&cluster, node, &[KEYSPACE, "local", "copied"], add.clone()).await;
        assert_eq!(read.unwrap(), [node as u64; 3]);
    }
    for (node, keyspaces, problem) in [
        (0, [KEYSPACE, "private"], "has different regions"),
        (1, ["local", "private"], "items[1]: keyspace `private`"),
    ] {
        let status = transact(&cluster, node, &keyspaces, add.clone())
            .await
            .unwrap_err();
        assert!(
            status.code() == Code::PermissionDenied && status.message().contains(problem),
            "{status}"
        );
    }
    assert_eq!(
        transact(&cluster, 0, &["local", "private"], add)
            .await
            .unwrap(),
        [3, 0]
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_does_not_split_running_transactions() {
    let mut cluster = start().await;
    // The first keyspace holds the records of the transactions.
    let request = ApplyTopologyRequest {
        set: vec!["keyspaces.local=none".to_owned()],
        purge: vec!["local".to_owned()],
        ..Default::default()
    };
    let purge = async {
        until_metric(&cluster, 1, "hansa_transaction_attempts_total", "", 3).await;
        until(async || apply(&cluster, 2, &request).await).await
    };
    let ((commits, status), _) = tokio::join!(
        add_until_error(&cluster, 1, &["local", "copied", "other"]),
        purge
    );
    // While the node applies the new topology, it cannot tell whether the keyspace exists.
    let is_applying = status.message().contains("the cluster's newest topology");
    assert!(status.code() == Code::NotFound || is_applying, "{status}");
    let read = transact(&cluster, 0, &["copied", "other"], json!({"read": true})).await;
    assert_eq!(read.unwrap(), [commits; 2]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_stay_whole_when_their_coordinator_crashes() {
    let (mut cluster, both) = (start().await, [KEYSPACE, "other"]);
    let coordinator = cluster.nodes[2].take().unwrap();
    let crash = async {
        until_metric(&cluster, 0, "hansa_transaction_intents", "", 1).await;
        coordinator.abort().await;
    };
    let ((commits, _), ()) = tokio::join!(add_until_error(&cluster, 2, &both), crash);
    let read = transact(&cluster, 0, &both, json!({"add": 1, "read": true}))
        .await
        .unwrap();
    assert!(
        read == [commits; 2] || read == [commits + 1; 2],
        "{read:?} after {commits}"
    );
    until(
        async || match cluster.counter(0, "hansa_transaction_intents", "").await {
            0 => Ok(()),
            intents => Err(intents),
        },
    )
    .await;
    cluster.stop_all().await;
}

/// Sells units of one product until it is sold out. Returns the number of sales, and how many of them another node has run.
async fn sell(cluster: &Cluster, node: usize, session: u64) -> (u64, u64) {
    let (mut kv, messages) = (cluster.client(node).await.kv, Messages::new().unwrap());
    let request = |item: Value| -> v1::TransactRequest {
        let request = json!({"items": [item], "options": {"deadline_ms": 30_000}});
        messages.read("TransactRequest", request).unwrap()
    };
    let read = request(json!({"keyspace": "other", "key": "clock", "read": true}));
    let mut header = kv
        .transact(read)
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap();
    let (here, mut counts) = (header.receipt.unwrap().served_by, (0, 0));
    for seq in 1.. {
        let mut sale =
            request(json!({"keyspace": "other", "key": "key", "at_least": 1, "add": -1}));
        sale.options.as_mut().unwrap().request_id = Some(v1::RequestId {
            session,
            seq,
            issued_hlc: header.server_hlc,
            ..v1::RequestId::default()
        });
        match kv.transact(sale).await {
            Ok(reply) => header = reply.into_inner().header.unwrap(),
            Err(status) => {
                assert!(
                    status.message().starts_with("the condition was not met"),
                    "{status}"
                );
                break;
            }
        }
        let receipt = header.receipt.unwrap();
        assert_eq!(receipt.served_by, here);
        counts = (
            counts.0 + 1,
            counts.1 + u64::from(!receipt.forwarded_to.is_empty()),
        );
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_on_a_contended_row_run_on_one_node_and_sell_each_unit_once() {
    const STOCK: u64 = 400;
    let mut cluster = start().await;
    transact(&cluster, 0, &["other"], json!({"add": STOCK}))
        .await
        .unwrap();
    let buyers = (1..=9).map(|it| sell(&cluster, it as usize % 3, it));
    let counts = futures_util::future::join_all(buyers).await;
    assert_eq!(counts.iter().map(|it| it.0).sum::<u64>(), STOCK);
    assert!(counts.iter().any(|it| it.1 > 0), "{counts:?}");
    let left = transact(&cluster, 2, &["other"], json!({"read": true})).await;
    assert_eq!(left.unwrap(), [0]);
    cluster.stop_all().await;
}
