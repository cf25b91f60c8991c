//! Tests `Kv.Changes`: the limit on waiting calls, existing rows and expirations.

use futures_util::future::join_all;
use hansa_consistency::limits::KEY_BYTES_MAX;
use tokio::task::JoinSet;

use super::*;
use crate::limits::{CHANGES_CALLS_MAX, FEED_ENDS_BYTES};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_are_all_answered_up_to_the_limit_and_the_next_is_rejected() {
    let node = run(ALONE).await;
    let mut request = v1::ChangesRequest {
        keyspace: "profiles".into(),
        ..v1::ChangesRequest::default()
    };
    let now = node.service.changes(request.clone(), None).await.unwrap();
    request.from = Some(v1::changes_request::From::Cursor(now.cursor));
    request.wait_ms = 30_000;
    request.options.get_or_insert_default().deadline_ms = 60_000;
    let mut calls = JoinSet::new();
    for _ in 0..=CHANGES_CALLS_MAX {
        let (service, request) = (Arc::clone(&node.service), request.clone());
        calls.spawn(async move { service.changes(request, None).await });
    }
    let first = calls.join_next().await.unwrap().unwrap();
    assert_eq!(first.unwrap_err().reason, "OVERLOADED");
    let put = v1::PutRequest {
        keyspace: "profiles".into(),
        key: "ada".into(),
        ..v1::PutRequest::default()
    };
    node.service.put(put, None).await.unwrap();
    let replies = calls.join_all().await.into_iter();
    let told = replies.map(|it| it.unwrap().changes.len());
    assert_eq!(told.sum::<usize>(), CHANGES_CALLS_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_rows_include_a_write_that_was_just_acknowledged() {
    // Each round waits for the node's resolved timestamp, so run rounds concurrently. They need separate nodes, because one round's wait
    // could hide that another round does not wait.
    join_all((0..10).map(|_| list_each_row_right_after_its_write())).await;
}

/// The first round starts the node's feed, and the other rounds find it running.
async fn list_each_row_right_after_its_write() {
    let node = run(ALONE).await;
    for number in 0..5 {
        let key = bytes::Bytes::from(format!("key-{number}"));
        let put = v1::PutRequest {
            keyspace: "profiles".into(),
            key: key.clone(),
            ..v1::PutRequest::default()
        };
        node.service.put(put, None).await.unwrap();
        let request = v1::ChangesRequest {
            keyspace: "profiles".into(),
            key,
            from: Some(v1::changes_request::From::Rows(true)),
            ..v1::ChangesRequest::default()
        };
        let page = node.service.changes(request, None).await.unwrap();
        let kinds: Vec<_> = page.changes.iter().map(v1::Change::kind).collect();
        assert_eq!(kinds, [v1::ChangeKind::Row], "{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_change_loses_its_value_when_the_value_expires() {
    let node = run(ALONE).await;
    let mut requests = Vec::new();
    for ends in [false, true] {
        let mut request = v1::ChangesRequest {
            keyspace: "profiles".into(),
            ends,
            ..v1::ChangesRequest::default()
        };
        let now = node.service.changes(request.clone(), None).await.unwrap();
        request.from = Some(v1::changes_request::From::Cursor(now.cursor));
        request.wait_ms = 4000;
        requests.push(request);
    }
    let mut brief = put(b"ada", b"secret");
    brief.ttl_ms = 1000;
    node.service.put(brief, None).await.unwrap();
    for request in &requests {
        let page = node.service.changes(request.clone(), None).await.unwrap();
        assert_eq!(page.changes.len(), 1);
    }
    let expired = node.expired(get("profiles", b"ada")).await;
    for request in requests {
        let page = node.service.changes(request, None).await.unwrap();
        let [change] = &page.changes[..] else {
            panic!("{page:?}")
        };
        assert_eq!(change.kind(), v1::ChangeKind::End);
        assert_eq!((&change.content, &change.etag), (&None, &expired.etag));
    }
}

const EXPIRING_KEYSPACE: &str = r#"
[[keyspaces]]
name = "sessions"
type = "register"
shards = 4
ttl = "2s"
"#;

/// More rows than two indexes of expiry times can hold.
const EXPIRING_ROWS: usize = 2 * FEED_ENDS_BYTES / KEY_BYTES_MAX;

fn long_deadline() -> Option<RequestOptions> {
    Some(RequestOptions {
        deadline_ms: 60_000,
        ..RequestOptions::default()
    })
}

/// Writes the rows from 0 to `EXPIRING_ROWS`. The row with that last number expires after all others.
async fn write_expiring_rows(node: &Running) {
    let item = |number: &usize| {
        let mut key = number.to_string().into_bytes();
        key.extend_from_slice(&[b' '; KEY_BYTES_MAX]);
        key.truncate(KEY_BYTES_MAX);
        v1::BatchWriteItem {
            key: key.into(),
            change: Some(v1::batch_write_item::Change::Put("value".into())),
            ..v1::BatchWriteItem::default()
        }
    };
    let mut kv = node.kv().await;
    let numbers = Vec::from_iter(0..=EXPIRING_ROWS);
    let (others, last) = numbers.split_at(EXPIRING_ROWS);
    for batch in others.chunks(256).chain([last]) {
        let request = v1::BatchWriteRequest {
            keyspace: "sessions".into(),
            items: batch.iter().map(item).collect(),
            options: long_deadline(),
        };
        let reply = kv.batch_write(request).await.unwrap().into_inner();
        assert!(reply.results.iter().all(|it| it.error.is_none()));
    }
}

fn expirations_after(cursor: Option<String>) -> v1::ChangesRequest {
    v1::ChangesRequest {
        keyspace: "sessions".into(),
        ends: true,
        wait_ms: if cursor.is_some() { 30_000 } else { 0 },
        from: cursor.map(v1::changes_request::From::Cursor),
        options: long_deadline(),
        ..v1::ChangesRequest::default()
    }
}

/// Reads until the last row has expired. Returns the numbers of the expired rows in order, and a cursor near the middle with the number
/// of expirations before it.
async fn read_expirations(node: &Running, mut cursor: String) -> (Vec<usize>, (String, usize)) {
    let (mut expired, mut middle) = (Vec::new(), (cursor.clone(), 0));
    while !expired.contains(&EXPIRING_ROWS) {
        let request = expirations_after(Some(cursor));
        let page = node.service.changes(request, None).await.unwrap();
        assert!(!page.changes.is_empty(), "an expiration is missing");
        // A put whose value has expired before it is delivered also has the kind `End`, but keeps the time of the write.
        for change in &page.changes {
            let is_at_expiry = Hlc(change.hlc).ms_rounded_up() == change.expires_at_ms;
            if change.kind() == v1::ChangeKind::End && is_at_expiry {
                let digits = std::str::from_utf8(&change.key[..8]).unwrap();
                expired.push(digits.trim_end().parse::<usize>().unwrap());
            }
        }
        cursor = page.cursor;
        if expired.len() <= EXPIRING_ROWS / 2 {
            middle = (cursor.clone(), expired.len());
        }
    }
    (expired, middle)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expirations_beyond_the_index_reach_waiting_and_resuming_readers_once() {
    let node = run(&format!("{ALONE}{EXPIRING_KEYSPACE}")).await;
    let now = node.service.changes(expirations_after(None), None).await;
    let start = now.unwrap().cursor;
    let waiting = read_expirations(&node, start.clone());
    let ((expired, (middle, before)), ()) = tokio::join!(waiting, write_expiring_rows(&node));
    let mut sorted = expired.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, Vec::from_iter(0..=EXPIRING_ROWS));

    // The feed's index cannot cover these cursors anymore, so the two readers take turns with the second index.
    let (from_start, from_middle) = tokio::join!(
        read_expirations(&node, start),
        read_expirations(&node, middle)
    );
    assert_eq!(from_start.0, expired);
    assert_eq!(from_middle.0, expired[before..]);
}
