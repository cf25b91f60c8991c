//! A call is never executed twice, and an unknown outcome is always reported.

use bytes::Bytes;

use super::{asked, builder, three};
use crate::fake::Fault;
use crate::{Applied, Consistency, ErrorKind, Expect};

pub(super) fn refuse(reason: &'static str, code: i32, applied: Applied) -> Fault {
    Fault::Refuse {
        reason,
        code,
        applied,
        retry_after_ms: 0,
    }
}

#[tokio::test]
async fn an_interrupted_read_is_retried_at_another_node() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakBefore);
    let got = client.get("profiles", "k").await.unwrap();
    assert_eq!(got.receipt.attempts, 2);
    assert_eq!(asked(&cluster)[0], "eu-central-1");
    assert_ne!(asked(&cluster)[1], "eu-central-1");
}

#[tokio::test]
async fn an_interrupted_eventual_or_default_put_is_retried_at_the_same_node_with_the_same_id() {
    let levels = [Consistency::Eventual, Consistency::KeyspaceDefault];
    let faults = [Fault::BreakBefore, Fault::BreakAfter];
    let cases = levels.map(|level| faults.clone().map(|fault| (level, fault)));
    for (level, fault) in cases.into_iter().flatten() {
        let (cluster, client) = three().await;
        cluster.nodes[1].fault(fault);
        let put = client.put("profiles", "k", "v").level(level);
        put.await.unwrap();
        let seen = cluster.seen();
        assert_eq!(seen[1].level, level);
        assert_eq!(asked(&cluster), ["eu-central-1"; 2]);
        let (first, second) = (seen[0].request_id.unwrap(), seen[1].request_id.unwrap());
        assert_eq!((first.0, first.1, first.2), (second.0, second.1, 0));
        assert_eq!(second.2, 1);
        assert_eq!(seen[1].first_node, "eu-central-1");
    }
}

#[tokio::test]
async fn an_interrupted_eventual_put_waits_for_its_node_to_come_back() {
    let (mut cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakAfter);
    let put = tokio::spawn({
        let client = client.clone();
        async move {
            client
                .put("profiles", "k", "v")
                .level(Consistency::Eventual)
                .await
        }
    });
    super::until(|| cluster.executed() == 1).await;
    cluster.nodes[1].restart().unwrap();
    put.await.unwrap().unwrap();
    assert!(asked(&cluster).iter().all(|node| node == "eu-central-1"));
}

#[tokio::test]
async fn an_interrupted_eventual_increment_is_resolved_at_its_node_and_counts_once() {
    for level in [
        Consistency::Eventual,
        Consistency::Session,
        Consistency::KeyspaceDefault,
    ] {
        let (cluster, client) = three().await;
        cluster.nodes[1].fault(Fault::BreakAfter);
        let done = client
            .increment("stock", "k", 1)
            .level(level)
            .await
            .unwrap();
        assert_eq!(done.total, Some(1));
        assert_eq!(asked(&cluster), ["eu-central-1"; 2]);
        assert_eq!(cluster.executed(), 1);
    }
}

#[tokio::test]
async fn an_interrupted_strong_put_is_retried_anywhere_and_runs_once() {
    let (mut cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakAfter);
    let put = client
        .put("profiles", "k", "v")
        .level(Consistency::Strong)
        .await
        .unwrap();
    assert_eq!(put.receipt.attempts, 2);
    assert_ne!(asked(&cluster)[1], "eu-central-1");
    assert_eq!(cluster.executed(), 1);
    cluster.nodes[1].stop();
}

#[tokio::test]
async fn an_interrupted_strong_increment_or_compare_and_set_is_resolved_in_another_region() {
    let (cluster, client) = three().await;
    let increment = client.increment("stock", "k", 5).level(Consistency::Strong);
    let cas = client.cas("profiles", "k", Expect::Absent, Some(Bytes::from("v")));
    for (executed, write) in [(1, increment), (2, cas)] {
        cluster.nodes[1].fault(Fault::BreakAfter);
        assert_eq!(write.await.unwrap().receipt.attempts, 2);
        assert_ne!(asked(&cluster).last().unwrap(), "eu-central-1");
        assert_eq!(cluster.executed(), executed);
    }
}

#[tokio::test]
async fn a_write_rejected_with_nothing_applied_may_be_retried_anywhere() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(refuse("AWAITING_READMISSION", 14, Applied::No));
    let done = client.increment("stock", "k", 1).await.unwrap();
    assert_eq!(done.total, Some(1));
    let seen = cluster.seen();
    assert_ne!(seen[1].node, "eu-central-1");
    assert_eq!(
        seen[1].request_id.unwrap().2,
        0,
        "nothing was attempted yet"
    );
    assert_eq!(cluster.executed(), 1);
}

#[tokio::test]
async fn a_diverged_site_is_unavailable_and_the_write_is_not_retried() {
    let (cluster, client) = three().await;
    for node in &cluster.nodes {
        node.fault(refuse("SITE_DIVERGED", 9, Applied::No));
    }
    let error = client.increment("stock", "k", 1).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.applied(), error.attempts()),
        (ErrorKind::Unavailable, Applied::No, 1)
    );
}

#[tokio::test]
async fn a_wrong_node_clock_causes_failover_and_is_not_reported_as_an_invalid_request() {
    let (cluster, client) = three().await;
    // The code that servers use: FAILED_PRECONDITION.
    let wrong = || refuse("CLOCK_OUT_OF_BOUNDS", 9, Applied::No);
    cluster.nodes[1].fault(wrong());
    client.increment("stock", "k", 1).await.unwrap();
    for node in &cluster.nodes {
        (0..3).for_each(|_| node.fault(wrong()));
    }
    let error = client.increment("stock", "k", 1).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.applied()),
        (ErrorKind::Unavailable, Applied::No)
    );
    assert_eq!(error.attempts(), 9);
}

#[tokio::test]
async fn a_strong_stream_tries_another_region_after_a_missing_quorum() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(refuse("QUORUM_UNREACHABLE", 14, Applied::No));
    let mut stream = client.changes("profiles").strong();
    // The fake cluster has no change streams, so the second node answers with its own error.
    let error = stream.next().await.unwrap().unwrap_err();
    assert_eq!((error.reason(), error.attempts()), ("NOT_SERVED", 2));
    let nodes = asked(&cluster);
    assert_eq!(nodes[0], "eu-central-1");
    assert_ne!(nodes[1], nodes[0]);
}

#[tokio::test]
async fn an_unavailable_session_and_an_unknown_outcome_are_returned_immediately() {
    let (cluster, client) = three().await;
    for (reason, applied, kind) in [
        (
            "QUORUM_UNREACHABLE",
            Applied::Maybe,
            ErrorKind::Indeterminate,
        ),
        ("SESSION_UNAVAILABLE", Applied::No, ErrorKind::Unavailable),
        ("UNKNOWN_OUTCOME", Applied::Maybe, ErrorKind::Indeterminate),
        ("SHUTTING_DOWN", Applied::Maybe, ErrorKind::Indeterminate),
    ] {
        cluster.nodes[1].fault(refuse(reason, 14, applied));
        let put = client.put("profiles", "k", "v").level(Consistency::Strong);
        let error = put.await.unwrap_err();
        assert_eq!(
            (error.reason(), error.applied(), error.kind()),
            (reason, applied, kind)
        );
        assert_eq!(error.attempts(), 1);
    }
    assert_eq!(asked(&cluster), ["eu-central-1"; 4]);
}

#[tokio::test]
async fn a_rejection_after_an_interrupted_attempt_leaves_the_outcome_unknown() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakAfter);
    for node in &cluster.nodes {
        node.fault(refuse("QUORUM_UNREACHABLE", 14, Applied::No));
    }
    let put = client.put("profiles", "k", "v").level(Consistency::Strong);
    let error = put.await.unwrap_err();
    assert_eq!(
        (error.applied(), error.reason()),
        (Applied::Maybe, "UNKNOWN_OUTCOME")
    );
}

#[tokio::test]
async fn the_request_after_an_unknown_outcome_carries_a_newer_clock_value() {
    let (cluster, client) = three().await;
    let other = builder(&cluster).build().await.unwrap();
    let newest = || cluster.seen().last().map(|seen| seen.issued_hlc);
    for round in 1..=2 {
        for _ in 0..5 {
            other.increment("stock", "other", 1).await.unwrap();
        }
        cluster.nodes[1].fault(refuse("UNKNOWN_OUTCOME", 2, Applied::Maybe));
        let write = client.increment("stock", "k", 1).level(Consistency::Strong);
        let error = write.clone().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Indeterminate);
        let refused = newest();
        // Servers reject a clock value that is older than their records, so the same value would
        // fail forever.
        write.await.unwrap();
        assert!(newest() >= refused.map(|hlc| hlc + 5), "round {round}");
    }
}

#[tokio::test]
async fn concurrent_writes_use_different_session_ids() {
    let (cluster, client) = three().await;
    let hold = Fault::Delay(std::time::Duration::from_millis(50));
    (0..8).for_each(|_| cluster.nodes[1].fault(hold.clone()));
    let calls: Vec<_> = (0..8)
        .map(|_| tokio::spawn(client.increment("stock", "k", 1).into_future()))
        .collect();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    let mut sessions: Vec<u64> = cluster
        .seen()
        .iter()
        .map(|seen| seen.request_id.unwrap().0)
        .collect();
    sessions.sort_unstable();
    sessions.dedup();
    assert_eq!(sessions.len(), 8);
    // Sequential writes reuse these sessions, because servers track a bounded number of sessions.
    client.increment("stock", "k", 1).await.unwrap();
    let last = cluster.seen().last().unwrap().request_id.unwrap();
    assert!(sessions.contains(&last.0) && last.1 == 2);
}

#[tokio::test]
async fn a_request_that_no_node_knows_is_not_served() {
    let (cluster, client) = three().await;
    cluster.options().knows_no_request = true;
    let error = client.put("profiles", "a", "v").await.unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("NOT_SERVED", Applied::No)
    );
    assert!(error.attempts() >= 3, "{error}");
}
