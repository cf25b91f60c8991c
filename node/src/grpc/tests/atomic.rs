//! Writes of several rows of one partition key.

use hansa_proto::v1::atomic_change::Change::{self, Add, Delete, Increment, Put, Remove};
use hansa_proto::v1::scan_row::Content;

use super::*;

fn atomic(keyspace: &str, changes: &[(&str, Change)]) -> v1::AtomicRequest {
    let change = |(sort, change): &(&str, Change)| v1::AtomicChange {
        sort: (*sort).to_owned().into(),
        change: Some(change.clone()),
    };
    v1::AtomicRequest {
        keyspace: keyspace.to_owned(),
        key: "anna".into(),
        changes: changes.iter().map(change).collect(),
        ..v1::AtomicRequest::default()
    }
}

/// Returns the rows of the partition key `anna`, each as its sort key and its element, value or total.
async fn rows(kv: &mut KvClient<Channel>, keyspace: &str) -> Vec<(String, String)> {
    let request = v1::ScanRequest {
        keyspace: keyspace.to_owned(),
        key: "anna".into(),
        ..v1::ScanRequest::default()
    };
    let page = kv.scan(request).await.unwrap().into_inner();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let row = |row: v1::ScanRow| {
        let held = match row.content {
            Some(Content::Value(value)) => text(&value),
            Some(Content::Total(total)) => total.to_string(),
            other => {
                assert_eq!(other, None, "no keyspace of siblings");
                text(&row.element.unwrap())
            }
        };
        (text(&row.sort), held)
    };
    page.rows.into_iter().map(row).collect()
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |(a, b): &(&str, &str)| ((*a).to_owned(), (*b).to_owned());
    pairs.iter().map(owned).collect()
}

#[tokio::test]
async fn atomic_write_changes_several_registers_counters_or_set_elements() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let first = [("cash", Put("90".into())), ("debt", Put("10".into()))];
    let mut request = atomic("profiles", &first);
    request.options = at(Level::Session);
    let header = kv.atomic(request).await.unwrap().into_inner().header;
    let header = header.unwrap();
    assert_eq!(header.level(), Level::Session);
    assert_eq!(header.receipt.unwrap().durable_regions, ["here"]);
    let second = [("cash", Put("80".into())), ("debt", Delete(true))];
    let mut request = atomic("profiles", &second);
    request.ttl_ms = 60_000;
    kv.atomic(request).await.unwrap();
    assert_eq!(rows(&mut kv, "profiles").await, pairs(&[("cash", "80")]));
    let mut cash = get("profiles", b"anna");
    cash.sort = "cash".into();
    assert!(kv.get(cash).await.unwrap().into_inner().expires_at_ms > 0);

    let moved = [("LUB", Increment(-5)), ("VIS", Increment(5))];
    kv.atomic(atomic("stock", &moved)).await.unwrap();
    let expected = pairs(&[("LUB", "-5"), ("VIS", "5")]);
    assert_eq!(rows(&mut kv, "stock").await, expected);

    // One write can change several elements of a set, or move an element between two sets.
    let added = [("now", Add("tea".into())), ("now", Add("oak".into()))];
    kv.atomic(atomic("carts", &added)).await.unwrap();
    let later = [("now", Remove("tea".into())), ("later", Add("tea".into()))];
    kv.atomic(atomic("carts", &later)).await.unwrap();
    let expected = pairs(&[("later", "tea"), ("now", "oak")]);
    assert_eq!(rows(&mut kv, "carts").await, expected);
}

#[tokio::test]
async fn atomic_write_is_rejected_if_any_change_is_rejected() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let good = ("cash", Put("1".into()));
    let big = || Put(vec![7; 600_000].into());
    let many: Vec<String> = (0..101).map(|n| n.to_string()).collect();
    let many: Vec<(&str, Change)> = many.iter().map(|n| (&n[..], Put("1".into()))).collect();
    let mut strong = atomic("stock", &[("debt", Increment(1))]);
    strong.options = at(Level::Strong);
    let mut locks = atomic("locks", std::slice::from_ref(&good));
    locks.options = at(Level::Eventual);
    let mut nothing = atomic("profiles", std::slice::from_ref(&good));
    nothing.changes.push(v1::AtomicChange::default());
    let with = |other: (&str, Change)| atomic("profiles", &[good.clone(), other]);
    for (request, reason) in [
        (with(("debt", Increment(1))), "WRONG_TYPE"),
        (with(("debt", Add("1".into()))), "WRONG_TYPE"),
        (with(("debt", Delete(false))), "INVALID"),
        (
            with(("debt", Put(vec![7; (1 << 20) + 1].into()))),
            "INVALID",
        ),
        (with(good.clone()), "INVALID"),
        (
            atomic("profiles", &[good.clone(), ("a", big()), ("b", big())]),
            "INVALID",
        ),
        (atomic("profiles", &many), "INVALID"),
        (atomic("profiles", &[]), "INVALID"),
        (nothing, "INVALID"),
        (strong, "LEVEL_NOT_SUPPORTED"),
        (locks, "STRONG_ONLY"),
        (
            atomic("nowhere", std::slice::from_ref(&good)),
            "UNKNOWN_KEYSPACE",
        ),
    ] {
        let status = kv.atomic(request).await.unwrap_err();
        let (_, told, applied) = told(&status);
        assert_eq!((&told[..], &applied[..]), (reason, "NO"), "{status}");
    }
    assert_eq!(rows(&mut kv, "profiles").await, []);
}

#[tokio::test]
async fn a_large_set_is_read_in_pages() {
    const ALL: usize = 20_000;
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let name = |number: usize| format!("{number:06}");
    for hundred in (0..ALL).step_by(100) {
        let add = |number| ("", Add(name(number).into()));
        let added: Vec<(&str, Change)> = (hundred..hundred + 100).map(add).collect();
        kv.atomic(atomic("carts", &added)).await.unwrap();
    }
    for level in [Level::Eventual, Level::Session] {
        let mut request = v1::MembersRequest {
            keyspace: "carts".to_owned(),
            key: "anna".into(),
            page_size: 1000,
            options: at(level),
            ..v1::MembersRequest::default()
        };
        let mut count = 0;
        loop {
            let page = kv.members(request.clone()).await.unwrap().into_inner();
            assert!(page.elements.len() <= 1000);
            for element in page.elements {
                assert_eq!(element, name(count));
                count += 1;
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        assert_eq!(count, ALL);
    }
}

#[tokio::test]
async fn atomic_write_accepts_a_hundred_changes_totalling_a_mebibyte() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let names: Vec<String> = (0..100).map(|n| format!("{n:02}")).collect();
    let value = || Put(vec![7; 10_400].into());
    let all: Vec<(&str, Change)> = names.iter().map(|name| (&name[..], value())).collect();
    kv.atomic(atomic("profiles", &all)).await.unwrap();
    let mut last = get("profiles", b"anna");
    last.sort = "99".into();
    assert!(kv.get(last).await.unwrap().into_inner().found);
}
