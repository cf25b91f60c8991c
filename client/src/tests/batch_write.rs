use std::time::Duration;

use hansa_proto::v1;

use super::{asked, three};
use crate::fake::Fault;
use crate::{Applied, BatchItem, Consistency, ErrorKind};

fn increments() -> [BatchItem; 2] {
    [
        BatchItem::increment("tea", 1),
        BatchItem::increment("tea", 10),
    ]
}

#[tokio::test]
async fn batch_write_returns_a_result_for_each_item_and_advances_the_session() {
    let (cluster, client) = three().await;
    client.put("profiles", "ada", "old").await.unwrap();
    let session = client.session();
    let items = ["ada", "bob"].map(|key| BatchItem::put(key, "new").if_absent());
    let batch = session.batch_write("profiles", items).allow_failures();
    let batch = batch.await.unwrap();
    assert_eq!(batch.receipt.level, Consistency::Strong);
    let failures: Vec<_> = batch
        .failures()
        .map(|(index, it)| (index, it.kind()))
        .collect();
    assert_eq!(failures, [(0, ErrorKind::Conflict)]);
    let (written, read) = (
        batch.results[1].as_ref().unwrap(),
        session.get("profiles", "bob").await.unwrap(),
    );
    assert_eq!(written.etag, read.found.etag);
    assert!(written.fence.is_some());
    assert!(!cluster.seen()[2].token.is_empty());
}

#[tokio::test]
async fn batch_write_fails_with_all_results_if_an_item_fails() {
    let (_cluster, client) = three().await;
    client.put("profiles", "ada", "old").await.unwrap();
    let items = ["bob", "ada"].map(|key| BatchItem::put(key, "new").if_absent());
    // The first call stores `bob`, so the second call stores nothing.
    for (kind, applied, count, failed) in [
        (ErrorKind::Indeterminate, Applied::Maybe, "1 of 2", vec![1]),
        (ErrorKind::Conflict, Applied::No, "2 of 2", vec![0, 1]),
    ] {
        let call = client.batch_write("profiles", items.clone());
        let error = call.await.unwrap_err();
        assert_eq!(
            (error.reason(), error.kind(), error.applied(), error.call()),
            ("CONDITION_FAILED", kind, applied, "batch_write")
        );
        assert!(error.message().starts_with(count), "{error}");
        assert!(error.unfinished().is_none());
        let failures = error.batch().unwrap().failures();
        let positions: Vec<usize> = failures.map(|(index, _)| index).collect();
        assert_eq!(positions, failed);
    }
}

#[tokio::test]
async fn batch_write_does_not_trust_an_item_rejection_after_a_lost_reply() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakAfter);
    let items = increments()
        .into_iter()
        .chain([BatchItem::put("ink", "text")]);
    let failure = client.batch_write("stock", items).await.unwrap_err();
    let batch = failure.batch().unwrap();
    assert_eq!((batch.receipt.attempts, cluster.executed()), (2, 2));
    let error = batch.results[2].as_ref().unwrap_err();
    assert_eq!(error.applied(), Applied::Maybe);
    let lane = batch.receipt.request_id.unwrap().session;
    assert_eq!(
        error.unfinished().unwrap().id.session,
        hansa_proto::batch::item_session(lane, 2)
    );
    // A later write in the same lane could replace the record that a repeat needs.
    let next = client.increment("stock", "ink", 1).await.unwrap();
    assert_ne!(next.receipt.request_id.unwrap().session, lane);
}

#[tokio::test]
async fn batch_write_can_be_repeated_as_a_whole_or_item_by_item() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Refuse {
        reason: "UNKNOWN_OUTCOME",
        code: 2,
        applied: Applied::Maybe,
        retry_after_ms: 0,
    });
    let call = client.batch_write("stock", increments());
    let error = call.clone().await.unwrap_err();
    let before = error.unfinished().unwrap();
    let single = client.increment("stock", "tea", 10);
    single.repeat(&before.of_batch_item(1)).await.unwrap();
    assert_eq!(
        call.repeat_batch(before).await.unwrap().failures().count(),
        0
    );
    assert_eq!(client.get("stock", "tea").await.unwrap().total(), Some(11));
}

#[tokio::test]
async fn batch_write_rejects_invalid_batches_before_sending_and_names_old_nodes() {
    let (cluster, client) = three().await;
    let put = || BatchItem::put("a", "x");
    for (items, field) in [
        (Vec::new(), "items"),
        (vec![put(); 1001], "items"),
        (vec![BatchItem::put("a", vec![0; 1 << 20]); 4], "items"),
        (vec![put().ttl(Duration::ZERO)], "items[0]"),
        (vec![put().if_absent().if_value("x")], "items[0]"),
    ] {
        let error = client.batch_write("profiles", items).await.unwrap_err();
        assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, field));
    }
    assert!(asked(&cluster).is_empty());
}

#[tokio::test]
async fn batch_write_goes_only_to_a_region_that_may_have_all_of_its_keys() {
    let (cluster, _) = three().await;
    let home = |prefix: &'static str, region: &str| v1::Home {
        keyspace: "profiles".to_owned(),
        prefix: prefix.into(),
        regions: vec![region.to_owned()],
    };
    cluster.options().homes = vec![home("us/", "us-east"), home("de/", "eu-central")];
    let client = super::builder(&cluster)
        .region("eu-central")
        .build()
        .await
        .unwrap();
    let batch = |keys: [&str; 2]| client.batch_write("profiles", keys.map(BatchItem::delete));
    assert_eq!(
        batch(["de/1", "us/1"]).await.unwrap_err().reason(),
        "RESIDENCY"
    );
    assert_eq!(
        batch(["any", "us/1"]).await.unwrap().receipt.served_in,
        "us-east"
    );
    assert_eq!(asked(&cluster).len(), 1);
}
