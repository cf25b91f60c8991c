//! Clients and watches that keep running while their keyspace or cluster is restored.

use super::*;
use crate::fake::Fault;
use crate::{Applied, Changes};

fn reject(cluster: &Cluster, reason: &'static str, code: i32) {
    cluster.nodes[0].fault(Fault::Refuse {
        reason,
        code,
        applied: Applied::No,
        retry_after_ms: 0,
    });
}

/// Reads until a read fails with this reason, or succeeds if the reason is `None`.
async fn read_until(client: &Client, reason: Option<&str>) {
    let outcome = async {
        loop {
            let error = client.get("profiles", "k").await.err();
            if error.as_ref().map(|it| it.reason()) == reason {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let outcome = tokio::time::timeout(Duration::from_secs(60), outcome).await;
    outcome.unwrap();
}

#[tokio::test]
async fn a_client_moves_only_to_a_restored_cluster_at_an_endpoint_that_it_has_used() {
    let mut cluster = Cluster::start(&["eu"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    read_until(&client, None).await;

    let copy = Cluster::start(&["eu"]).unwrap();
    copy.options().cluster_id = Some("copy");
    copy.options().predecessors = vec!["fake".to_owned()];
    let endpoint = crate::endpoint::Endpoint::new(
        &copy.nodes[0].url(),
        None,
        None,
        crate::token::TokenSource::Absent,
        Duration::from_secs(60),
        std::sync::Arc::clone(client.shared()),
    );
    let endpoint = std::sync::Arc::new(endpoint.unwrap());

    cluster.options().cluster_id = Some("new");
    cluster.nodes[0].restart().unwrap();
    read_until(&client, Some("WRONG_ENDPOINT")).await;
    let rejected = endpoint.stream().await.unwrap_err();
    assert_eq!(rejected.reason(), "WRONG_ENDPOINT");

    cluster.options().predecessors = vec!["fake".to_owned()];
    read_until(&client, None).await;
}

#[tokio::test]
async fn a_watch_waits_for_the_restore_of_a_lost_keyspace_and_then_restarts() {
    let cluster = Cluster::start(&["eu"]).unwrap();
    cluster.options().serves_changes = true;
    let client = builder(&cluster).build().await.unwrap();

    // Without an earlier sign of a loss, a dropped or replaced keyspace ends the watch.
    for (reason, code) in [("UNKNOWN_KEYSPACE", 5), ("CURSOR_INVALID", 3)] {
        let mut ending = client.watch("profiles");
        ending.next().await.unwrap().unwrap();
        reject(&cluster, reason, code);
        assert_eq!(ending.next().await.unwrap().unwrap_err().reason(), reason);
        assert!(ending.next().await.is_none());
    }

    let (mut watch, mut abandoned) = (client.watch("profiles"), client.watch("profiles"));
    for stream in [&mut watch, &mut abandoned] {
        assert!(!stream.next().await.unwrap().unwrap().reset);
        for (reason, code) in [
            ("WRONG_ENDPOINT", 3),
            ("UNKNOWN_KEYSPACE", 5),
            ("CURSOR_INVALID", 3),
        ] {
            reject(&cluster, reason, code);
            let error = stream.next().await.unwrap().unwrap_err();
            assert!(error.reason() == reason && Changes::goes_on_after(&error));
        }
    }
    abandoned.end_wait_for_restore();
    reject(&cluster, "CURSOR_INVALID", 3);
    let error = abandoned.next().await.unwrap().unwrap_err();
    assert_eq!(error.kind(), crate::ErrorKind::Invalid);
    assert!(abandoned.next().await.is_none());

    // A call makes several attempts after this error.
    (0..6).for_each(|_| reject(&cluster, "CURSOR_TOO_OLD", 11));
    assert!(watch.next().await.unwrap().unwrap().reset);
}
