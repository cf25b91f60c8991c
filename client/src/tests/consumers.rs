//! The errors of a consumer's worker. The conformance suite tests the deliveries, which need real nodes.

use std::future::pending;
use std::time::Duration;

use tokio::time::Instant;

use super::builder;
use crate::fake::{Cluster, Fault};
use crate::{Applied, Client, Consumer, Error, Handle};

async fn one_node() -> (Cluster, Client) {
    let cluster = Cluster::start(&["eu"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    (cluster, client)
}

async fn run_until_error(mut consumer: Consumer, concurrency: usize) -> Error {
    let run = consumer.run(concurrency, pending::<()>(), |_| async { Ok(()) });
    run.await.unwrap_err()
}

#[tokio::test]
async fn run_rejects_invalid_settings_without_a_request() {
    let (cluster, client) = one_node().await;
    let consumer = || client.consumer("profiles", "c");
    for (consumer, concurrency, word) in [
        (consumer(), 0, "concurrency"),
        (consumer().max_per_key(2), 1, "max_per_key"),
        (consumer().fields([""; 0]), 1, "fields"),
    ] {
        let error = run_until_error(consumer, concurrency).await;
        assert_eq!((error.reason(), error.call()), ("INVALID", "run"));
        assert!(error.message().contains(word), "{error}");
    }
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn run_retries_a_temporary_error_and_returns_a_permanent_error() {
    let (cluster, client) = one_node().await;
    cluster.nodes[0].fault(Fault::Refuse {
        reason: "QUORUM_UNREACHABLE",
        code: 14,
        applied: Applied::No,
        retry_after_ms: 0,
    });
    // The fake does not serve pulls.
    let error = run_until_error(client.consumer("profiles", "c"), 1).await;
    assert_eq!(error.reason(), "NOT_SERVED");
}

#[tokio::test]
async fn failed_extension_keeps_the_deadline() {
    let (cluster, client) = one_node().await;
    let (consumer, deadline) = (client.consumer("profiles", "c"), Instant::now());
    let handle = Handle::new("1".to_owned(), cluster.nodes[0].name.clone(), deadline);
    // The fake does not serve acknowledgments.
    let extension = consumer.extend(vec![handle.clone()], Duration::from_secs(60));
    let error = extension.await.unwrap_err();
    assert_eq!((error.reason(), error.call()), ("NOT_SERVED", "extend"));
    assert_eq!(handle.deadline(), deadline);
}
