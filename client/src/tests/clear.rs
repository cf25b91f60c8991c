use std::time::{Duration, SystemTime};

use super::{builder, three};
use crate::fake::{Cluster, Fault};
use crate::stall::STALLED_AFTER;
use crate::write_time::WriteClass;
use crate::{Applied, Atomic, Client, ErrorKind};

/// Adds `hundreds` times 100 elements to the set `ada`.
async fn fill(client: &Client, hundreds: usize) {
    for batch in 0..hundreds {
        let add = |changes: Atomic, index| changes.add("", format!("{batch}/{index}"));
        let changes = (0..100).fold(Atomic::of("ada"), add);
        client.atomic("carts", changes).await.unwrap();
    }
}

#[tokio::test]
async fn clear_follows_page_tokens_and_keeps_other_keys() {
    let (cluster, client) = three().await;
    fill(&client, 3).await;
    client.add("carts", ("ada", "saved"), "tea").await.unwrap();
    client.add("carts", "adam", "tea").await.unwrap();

    let one_set = client.clear("carts", "ada").sort("").await.unwrap();
    assert_eq!(one_set.deleted, 300);
    assert_eq!(client.clear("carts", "ada").await.unwrap().deleted, 1);
    assert_eq!(client.scan("carts").await.unwrap().rows.len(), 1);

    let seen = cluster.seen();
    let clears: Vec<_> = seen.iter().filter(|it| it.command == "clear").collect();
    assert_eq!(clears.len(), 4);
    assert!(clears.iter().all(|it| it.request_id.is_none()));
}

#[tokio::test]
async fn clear_does_not_count_as_a_stalled_write() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    cluster.nodes[0].fault(Fault::Silence);
    let clear = client.clear("carts", "ada").deadline(STALLED_AFTER * 3 / 2);
    clear.await.unwrap_err();
    for class in [WriteClass::Local, WriteClass::Remote, WriteClass::Unknown] {
        assert!(!client.endpoint(0).is_stalled(class));
    }
}

#[tokio::test]
async fn clear_reports_the_rows_deleted_before_a_failure() {
    let (cluster, client) = three().await;
    fill(&client, 2).await;
    let refusal = Fault::Refuse {
        reason: "SESSION_UNAVAILABLE",
        code: 14,
        applied: Applied::No,
        retry_after_ms: 0,
    };
    cluster.nodes[1].fault(refusal.clone());
    let error = client.clear("carts", "ada").await.unwrap_err();
    assert_eq!(error.applied(), Applied::No);

    cluster.nodes[1].fault(Fault::Delay(Duration::ZERO));
    cluster.nodes[1].fault(refusal);
    let error = client.clear("carts", "ada").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Indeterminate);
    assert_eq!(error.applied(), Applied::Maybe);
    assert_eq!(error.reason(), "SESSION_UNAVAILABLE");
    assert!(error.message().contains("deleted 100 rows"), "{error}");
    assert_eq!(client.clear("carts", "ada").await.unwrap().deleted, 100);
}

#[tokio::test]
async fn fake_applies_the_time_to_live_of_a_keyspace() {
    let (cluster, client) = three().await;
    cluster.set_ttl("counters", Duration::from_secs(3600));
    client.increment("counters", "hits", 2).await.unwrap();
    let hits = client.get("counters", "hits").await.unwrap();
    assert!(hits.found.expires_at > Some(SystemTime::now()));

    cluster.set_ttl("counters", Duration::ZERO);
    client.increment("counters", "hits", 2).await.unwrap();
    let hits = client.increment("counters", "hits", 1).await.unwrap();
    assert_eq!(hits.total, Some(1));
}
