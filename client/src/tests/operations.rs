use std::future::IntoFuture as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::{three, until};
use crate::fake::Fault;
use crate::{Applied, Atomic, Consistency, ErrorKind, Etag, Expect, Value};

#[tokio::test]
async fn registers_counters_and_sets_support_their_basic_operations() {
    let (_cluster, client) = three().await;
    let absent = client.get("profiles", "alice").await.unwrap();
    assert_eq!(absent.found.value, None);
    assert!(absent.found.etag.is_empty());

    let put = client.put("profiles", "alice", "Visby").await.unwrap();
    let got = client.get("profiles", "alice").await.unwrap();
    assert_eq!(got.bytes().unwrap(), "Visby");
    assert_eq!(got.found.etag, put.etag);
    client.delete("profiles", "alice").await.unwrap();
    assert_eq!(client.get("profiles", "alice").await.unwrap().bytes(), None);

    let key = ("views/DE", "2026-01-01");
    client.increment("counters", key, 40).await.unwrap();
    assert_eq!(
        client.increment("counters", key, 2).await.unwrap().total,
        Some(42)
    );
    let batch = client
        .batch_get("counters", [key, ("views/DE", "2026-01-02")])
        .await
        .unwrap();
    assert_eq!(batch.rows[0].value, Some(Value::Total(42)));
    assert_eq!(batch.rows[1].value, None);

    client.add("carts", "alice", "TEA").await.unwrap();
    assert!(
        client
            .contains("carts", "alice", "TEA")
            .await
            .unwrap()
            .member
    );
    client.remove("carts", "alice", "TEA").await.unwrap();
    assert!(
        !client
            .contains("carts", "alice", "TEA")
            .await
            .unwrap()
            .member
    );
}

#[tokio::test]
async fn several_rows_change_together_or_not_at_all() {
    let (cluster, client) = three().await;
    let moved = Atomic::of("anna").put("cash", "90").put("debt", "10");
    let done = client.atomic("profiles", moved).await.unwrap();
    assert!(done.etag.is_empty() && done.receipt.request_id.is_some());
    let session = client.session();
    let paid = Atomic::of("anna").put("cash", "80").delete("debt");
    session.atomic("profiles", paid).await.unwrap();
    let rows = session.scan_key("profiles", "anna").await.unwrap().rows;
    let held = |row: &crate::Row| (row.key.sort.clone(), row.value.clone());
    let all: Vec<_> = rows.iter().map(held).collect();
    assert_eq!(all, [("cash".into(), Value::Bytes("80".into()))]);

    let wrong = Atomic::of("anna").put("cash", "70").increment("debt", 1);
    let error = client.atomic("profiles", wrong).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("WRONG_TYPE", Applied::No)
    );
    let cash = client.get("profiles", ("anna", "cash")).await.unwrap();
    assert_eq!(cash.bytes().unwrap(), "80");
    let strong = client.atomic("carts", Atomic::of("anna").add("", "TEA").remove("", "OAK"));
    let error = strong.level(Consistency::Strong).await.unwrap_err();
    assert_eq!(error.reason(), "LEVEL_NOT_SUPPORTED");
    assert!(cluster.seen().iter().any(|seen| seen.command == "atomic"));
}

#[tokio::test]
async fn a_value_with_a_ttl_reports_its_expiration_time() {
    let (cluster, client) = three().await;
    let minute = Duration::from_secs(60);
    let before = SystemTime::now();
    let value = Some(Bytes::from("mine"));
    let lease = client.cas("profiles", "lock", Expect::Absent, value);
    lease.ttl(minute).await.unwrap();
    client.put("profiles", "name", "Visby").await.unwrap();
    let got = client.get("profiles", "lock").await.unwrap();
    let ends = got.found.expires_at.unwrap();
    // Replies report the expiration time in whole milliseconds.
    let earliest = before + minute - Duration::from_millis(1);
    assert!(earliest <= ends && ends <= SystemTime::now() + minute);
    let rows = client.scan("profiles").await.unwrap().rows;
    let ends_of = |row: &crate::Row| row.expires_at;
    let all: Vec<_> = rows.iter().map(ends_of).collect();
    assert_eq!(all, [Some(ends), None]);

    let asked = cluster.seen().len();
    let wrong = [
        client.put("profiles", "k", "v").ttl(Duration::ZERO),
        client.delete("profiles", "lock").ttl(minute),
        client.increment("counters", "k", 1).ttl(minute),
        client
            .cas("profiles", "lock", Expect::Absent, None)
            .ttl(minute),
    ];
    for call in wrong {
        let error = call.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert_eq!(error.applied(), Applied::No);
    }
    assert_eq!(cluster.seen().len(), asked, "nothing was sent");
}

#[tokio::test]
async fn compare_and_set_is_strong_and_reports_the_current_version() {
    let (cluster, client) = three().await;
    let value = Some(Bytes::from("1"));
    let first = client
        .cas("profiles", "k", Expect::Absent, value.clone())
        .await
        .unwrap();
    assert_eq!(cluster.seen()[0].level, Consistency::Strong);
    let error = client
        .cas("profiles", "k", Expect::Absent, value.clone())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert_eq!(error.etag(), Some(&first.etag));
    assert_eq!(error.applied(), Applied::No);
    client
        .cas("profiles", "k", Expect::Etag(first.etag), None)
        .await
        .unwrap();
    let stale = Expect::Etag(Etag(Bytes::from_static(b"no")));
    assert!(client.cas("profiles", "k", stale, value).await.is_err());
}

#[tokio::test]
async fn pages_come_in_order_and_end() {
    let (_cluster, client) = three().await;
    for number in 0..25 {
        let element = format!("{number:02}");
        client.add("carts", "alice", element.clone()).await.unwrap();
        client.put("profiles", ("p", element), "x").await.unwrap();
    }
    let mut pages = client.members("carts", "alice").page_size(10).pages();
    let mut sizes = Vec::new();
    let mut elements = Vec::new();
    while let Some(page) = pages.next().await {
        let page = page.unwrap();
        sizes.push(page.elements.len());
        elements.extend(page.elements);
    }
    assert_eq!(sizes, [10, 10, 5]);
    assert!(elements.is_sorted() && elements.len() == 25);

    let page = client.scan_key("profiles", ("p", "1")).await.unwrap();
    assert_eq!(page.rows.len(), 10);
    assert_eq!(page.rows[0].key.sort, "10");
    let strong = client.scan("profiles").level(Consistency::Strong);
    assert_eq!(strong.await.unwrap().receipt.level, Consistency::Strong);
}

#[tokio::test]
async fn every_reply_has_a_receipt() {
    let (_cluster, client) = three().await;
    let strong = client
        .put("profiles", "k", "v")
        .level(Consistency::Strong)
        .await
        .unwrap();
    assert_eq!(strong.receipt.level, Consistency::Strong);
    assert_eq!(strong.receipt.wan_round_trips, 1);
    assert_eq!(strong.receipt.attempts, 1);
    let read = client
        .get("profiles", "k")
        .level(Consistency::Eventual)
        .await
        .unwrap();
    assert_eq!(read.receipt.staleness, Some(Duration::from_millis(7)));
    assert_eq!(read.receipt.served_in, "eu-central");
    assert!(read.receipt.elapsed > Duration::ZERO);
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_a_reason() {
    let (_cluster, client) = three().await;
    let error = client.get("nowhere", "k").await.unwrap_err();
    assert_eq!(
        (error.kind(), error.reason()),
        (ErrorKind::Invalid, "UNKNOWN_KEYSPACE")
    );
    assert_eq!(
        client.put("stock", "k", "v").await.unwrap_err().reason(),
        "WRONG_TYPE"
    );
    let long = client
        .get("profiles", "k")
        .deadline(Duration::from_secs(61));
    assert_eq!(long.await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn an_oversized_request_is_rejected_by_field_without_affecting_other_calls() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Delay(Duration::from_millis(300)));
    let beside = tokio::spawn(client.increment("stock", "k", 1).into_future());
    until(|| !cluster.seen().is_empty()).await;
    let long = || vec![b'a'; 5 << 20];
    let expected = Expect::Value(long().into());
    for (call, field) in [
        (client.put("profiles", "k", long()), "value"),
        (client.cas("profiles", "k", expected, None), "expect_value"),
        (client.add("carts", "k", long()), "change"),
        (client.put("profiles", long(), "v"), "key"),
    ] {
        let error = call.await.unwrap_err();
        assert_eq!(
            (error.kind(), error.applied(), error.field()),
            (ErrorKind::Invalid, Applied::No, field)
        );
        assert_eq!(error.attempts(), 0, "{error}");
    }
    assert_eq!(beside.await.unwrap().unwrap().receipt.attempts, 1);
    assert_eq!(cluster.seen().len(), 1);
}

#[tokio::test]
async fn calls_without_a_level_leave_the_choice_to_the_keyspace() {
    let (cluster, client) = three().await;
    let receipts = [
        client.put("profiles", "k", "v").await.unwrap().receipt,
        client.get("profiles", "k").await.unwrap().receipt,
        client.batch_get("profiles", ["k"]).await.unwrap().receipt,
        client.scan("profiles").await.unwrap().receipt,
        client.query("profiles", "k").await.unwrap().receipt,
        client.members("carts", "k").await.unwrap().receipt,
        client.clear("profiles", "k").await.unwrap().receipt,
    ];
    assert!(receipts.iter().all(|it| it.level == Consistency::Strong));
    for seen in cluster.seen() {
        assert_eq!(seen.level, Consistency::KeyspaceDefault);
    }
}
