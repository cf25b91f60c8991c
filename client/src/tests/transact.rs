use std::time::Duration;

use hansa_proto::MESSAGE_BYTES_MAX;

use super::{asked, builder, three, two_homes};
use crate::fake::{Cluster, Fault};
use crate::{Applied, Consistency, ErrorKind, Item};

const CONTENDED: Fault = Fault::Refuse {
    reason: "CONTENDED",
    code: 14,
    applied: Applied::No,
    retry_after_ms: 0,
};

fn item(key: &str) -> Item {
    Item::new("profiles", key)
}

#[tokio::test]
async fn transact_returns_only_the_requested_rows() {
    let (cluster, client) = three().await;
    let items = [
        item("a").add(5).read(),
        item("b").put("tea"),
        item("c").if_absent(),
    ];
    let reply = client.transact().items(items).await.unwrap();
    assert_eq!(reply.row(0).unwrap().bytes(), None);
    assert_eq!(reply.written(0).unwrap().bytes().unwrap(), "5");
    assert_eq!(reply.written(1).unwrap().bytes().unwrap(), "tea");
    for missing in [reply.row(1), reply.written(2), reply.row(3)] {
        assert_eq!(missing.unwrap_err().reason(), "INVALID");
    }
    let read = client
        .session()
        .transact()
        .read("profiles", "b")
        .await
        .unwrap();
    assert_eq!(read.row(0).unwrap(), reply.written(1).unwrap());
    assert!(reply.transaction_id.is_some() && read.transaction_id.is_none());
    let seen = cluster.seen();
    assert!(seen.iter().all(|it| it.level == Consistency::Strong));
    assert!(seen[0].request_id.is_some() && seen[1].request_id.is_none());
}

#[tokio::test]
async fn transact_names_every_failed_item_and_keeps_its_data_out_of_logs() {
    let (cluster, client) = three().await;
    client.put("profiles", "secret", "secret").await.unwrap();
    let items = [
        item("a").put("1"),
        item("secret").if_absent(),
        item("c").if_at_least(1),
    ];
    let error = client.transact().items(items).await.unwrap_err();
    assert_eq!((error.kind(), cluster.executed()), (ErrorKind::Conflict, 1));
    let [first, second] = error.failed_items() else {
        panic!("{error:?}");
    };
    assert_eq!((first.index, second.index), (1, 2));
    assert_eq!(first.key.partition, "secret");
    assert_eq!(first.current.as_ref().unwrap().bytes().unwrap(), "secret");
    assert!(!format!("{error} {error:?}").contains("secret"));
}

#[tokio::test]
async fn transact_rejects_invalid_items_without_sending() {
    let (cluster, client) = three().await;
    let many = (0..101).map(|it| item(&it.to_string()).read()).collect();
    // Only the request's options would exceed the size of a message.
    let large = ["a", "b", "c", "d"].map(|it| item(it).put(vec![0; MESSAGE_BYTES_MAX / 4 - 24]));
    for (items, problem) in [
        (vec![], "not 0"),
        (many, "not 101"),
        (large.to_vec(), "too large"),
        (vec![item("a")], "does nothing"),
        (vec![item("a").read(), item("a").add(1)], "same row"),
        (
            vec![item("a").if_found().if_at_least(1)],
            "several conditions",
        ),
        (vec![item("a").put("1").delete()], "several changes"),
        (vec![item("a").put("1").ttl(Duration::ZERO)], "at least 1 s"),
        (
            vec![item("a").delete().ttl(Duration::MAX)],
            "only put and add",
        ),
    ] {
        let error = client.transact().items(items).await.unwrap_err();
        assert!(error.message().contains(problem), "{error}");
    }
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn transact_fails_over_and_a_replayed_reply_has_no_rows() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::BreakAfter);
    let reply = client
        .transact()
        .item(item("a").add(1).read())
        .await
        .unwrap();
    assert!(reply.replayed);
    assert_eq!(reply.row(0).unwrap_err().reason(), "REPLAYED");
    assert_eq!(reply.written(0).unwrap_err().reason(), "REPLAYED");
    assert_eq!(cluster.executed(), 1);
    assert_ne!(asked(&cluster)[1], "eu-central-1");
}

#[tokio::test]
async fn transact_resolves_an_unknown_outcome_only_with_a_recorded_one() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    client.put("profiles", "a", "tea").await.unwrap();
    cluster.nodes[0].fault(Fault::BreakAfter);
    cluster.nodes[0].fault(CONTENDED);
    let add = client.transact().add("profiles", "a", 1);
    let unknown = add.clone().await.unwrap_err();
    assert_eq!(unknown.reason(), "UNKNOWN_OUTCOME");
    let error = add.repeat(unknown.unfinished().unwrap()).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("WRONG_TYPE", Applied::No)
    );
}

#[tokio::test]
async fn transact_goes_only_to_a_region_that_may_serve_all_items() {
    let (cluster, client) = two_homes().await;
    let european = client
        .transact()
        .read("profiles", "any")
        .put("profiles", "eu/1", "");
    european.clone().await.unwrap();
    let error = european.read("profiles", "us/1").await.unwrap_err();
    assert_eq!((error.reason(), error.attempts()), ("RESIDENCY", 1));
    assert_eq!(asked(&cluster), ["eu-1"]);
}
