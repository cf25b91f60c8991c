//! Tests of transactions that a node commits together, because they write the same row.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use hansa_consistency::version::Stamp;
use serde_json::{Value, json};

use super::transactions::{MORE_KEYSPACES, commit, read, rejection, request, send, text};
use super::*;

const USERS: &str = r#"
[[keyspaces]]
name = "users"
type = "register"
mixing = "strong_only"
shards = 1
"#;

type Outcome = Result<v1::TransactReply, Box<v1::Error>>;

async fn start() -> Running {
    let node = run(&format!("{ALONE}{MORE_KEYSPACES}{USERS}")).await;
    node.allow_indexes();
    node
}

/// Sends requests that write one row, and checks that they have committed together. The test's runtime has one thread, so all of them are
/// queued, in order, before the task of their group starts.
async fn send_group(node: &Running, requests: Vec<v1::TransactRequest>) -> Vec<Outcome> {
    let sent = requests.into_iter().map(|it| send(node, it));
    let outcomes = tokio::task::unconstrained(join_all(sent)).await;
    // The versions of one prepare have the same timestamp.
    let times: BTreeSet<Hlc> = outcomes
        .iter()
        .flatten()
        .map(|it| Stamp::version_and_time(&it.written[0].etag).unwrap().1)
        .collect();
    assert_eq!(times.len(), 1, "{outcomes:?}");
    outcomes
}

fn reasons(outcomes: &[Outcome]) -> Vec<&str> {
    let reasons = outcomes.iter().map(|it| match it {
        Ok(_) => "ok",
        Err(error) => error.reason.as_str(),
    });
    reasons.collect()
}

#[tokio::test]
async fn each_member_has_its_own_version_and_change() {
    const MEMBERS: usize = 50;
    let node = start().await;
    let mut following = v1::ChangesRequest {
        keyspace: "profiles".into(),
        key: "a".into(),
        ..Default::default()
    };
    let beginning = node.service.changes(following.clone(), None).await.unwrap();
    let add = request(json!([{"key": "a", "add": 1, "read": true}]));
    let outcomes = send_group(&node, vec![add; MEMBERS]).await;
    let replies: Vec<_> = outcomes.into_iter().map(Result::unwrap).collect();
    let ids: BTreeSet<_> = replies.iter().map(|it| &it.transaction_id).collect();
    let etags: BTreeSet<_> = replies.iter().map(|it| &it.written[0].etag).collect();
    assert_eq!((ids.len(), etags.len()), (MEMBERS, MEMBERS));
    for (earlier, reply) in replies.iter().enumerate() {
        assert_eq!(text(&reply.written[0]), (earlier + 1).to_string());
    }
    assert!(!replies[0].rows[0].found && replies[0].written[0].fence > 0);
    for (before, reply) in replies.iter().zip(&replies[1..]) {
        assert_eq!(reply.rows[0], before.written[0]);
        assert!(reply.written[0].fence > before.written[0].fence);
    }

    // The removal of the lock logs the last version again, and the next write follows that entry.
    node.service.requests_finished().await;
    let etag = replies[MEMBERS - 1].written[0].etag.clone();
    let mut next = request(json!([{"key": "a", "add": 1}]));
    next.items[0].expect = Some(v1::transact_item::Expect::Etag(etag));
    let next = send(&node, next).await.unwrap();

    following.wait_ms = 30_000;
    following.options.get_or_insert_default().deadline_ms = 60_000;
    let (mut cursor, mut changes) = (beginning.cursor, Vec::new());
    let all_arrived = async {
        while changes.len() <= MEMBERS {
            following.from = Some(v1::changes_request::From::Cursor(cursor.clone()));
            let page = node.service.changes(following.clone(), None).await.unwrap();
            cursor = page.cursor;
            changes.extend(page.changes);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), all_arrived)
        .await
        .unwrap();
    assert_eq!(changes.len(), MEMBERS + 1);
    for (change, reply) in changes.iter().zip(replies.iter().chain([&next])) {
        let value = text(&reply.written[0]).to_owned();
        assert_eq!(
            change.content,
            Some(v1::change::Content::Value(value.into()))
        );
        assert_eq!(change.etag, reply.written[0].etag);
        assert_eq!(change.transaction_id, reply.transaction_id);
    }
}

#[tokio::test]
async fn a_repeated_member_gets_its_own_first_outcome() {
    let node = start().await;
    let with_id = |item: Value| {
        let mut request = request(json!([item]));
        request.options.as_mut().unwrap().request_id = Some(node.service.new_request_id().unwrap());
        request
    };
    let requests = [
        json!({"key": "a", "add": 1}),
        json!({"key": "a", "at_least": 2, "add": -2}),
        json!({"key": "a", "add": 10}),
    ]
    .map(with_id);
    let outcomes = send_group(&node, requests.to_vec()).await;
    assert_eq!(reasons(&outcomes), ["ok", "CONDITION_FAILED", "ok"]);
    for (request, first) in requests.into_iter().zip(outcomes) {
        match (first, send(&node, request).await) {
            (Ok(first), Ok(again)) => {
                assert!(again.replayed && !first.replayed);
                assert_eq!(again.transaction_id, first.transaction_id);
            }
            (Err(first), Err(again)) => {
                assert_eq!(text(first.failed_items[0].current.as_ref().unwrap()), "1");
                assert_eq!(again.reason, first.reason);
            }
            different => panic!("{different:?}"),
        }
    }
    assert_eq!(read(&node, "profiles", "a").await, "11");
}

#[tokio::test]
async fn members_read_and_write_encrypted_values() {
    let node = start().await;
    let take = json!([{"keyspace": "patients", "key": "ada", "at_least": 1, "add": -1}]);
    let fill = json!([{"keyspace": "patients", "key": "ada", "put": "2"}]);
    let requests = [fill, take.clone(), take.clone(), take].map(request);
    let outcomes = send_group(&node, requests.to_vec()).await;
    assert_eq!(reasons(&outcomes), ["ok", "ok", "ok", "CONDITION_FAILED"]);
    let sums = outcomes[1..3].iter().flatten();
    let sums: Vec<_> = sums.map(|it| text(&it.written[0])).collect();
    assert_eq!(sums, ["1", "0"]);
    let failed = &outcomes[3].as_ref().unwrap_err().failed_items[0];
    assert_eq!(text(failed.current.as_ref().unwrap()), "0");
    let stored = node.service.get(get("patients", b"ada"), None).await;
    let stored = stored.unwrap().content;
    assert!(matches!(stored, Some(Content::Value(it)) if crate::subjects::is_encrypted(&it)));
    assert_eq!(read(&node, "patients", "ada").await, "0");
}

#[tokio::test]
async fn members_see_the_unique_values_of_earlier_members() {
    let node = start().await;
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;
    let user = |email: &str| json!({"email": email}).to_string();
    let register = |(key, email): (&str, &str)| {
        let put = json!({"keyspace": "users", "key": key, "put": user(email)});
        json!([{"key": "count", "add": 1}, put])
    };
    let writes = [("a", "x"), ("b", "x"), ("a", "y"), ("c", "x"), ("d", "y")];
    let outcomes = send_group(&node, writes.map(register).map(request).to_vec()).await;
    assert_eq!(
        reasons(&outcomes),
        ["ok", "NOT_UNIQUE", "ok", "ok", "NOT_UNIQUE"]
    );
    assert_eq!(read(&node, "profiles", "count").await, "3");
    assert_eq!(read(&node, "users", "a").await, user("y"));
    assert_eq!(read(&node, "users", "b").await, "absent");
    assert_eq!(read(&node, "users", "c").await, user("x"));
    for email in ["x", "y"] {
        let error = send(&node, request(register(("e", email)))).await;
        assert_eq!(error.unwrap_err().reason, "NOT_UNIQUE");
    }
}

#[tokio::test]
async fn keep_ttl_keeps_the_expiry_of_a_stored_value_or_of_an_earlier_member() {
    let node = start().await;
    let expiry = async || {
        let reply = commit(&node, json!([{"key": "a", "read": true}])).await;
        reply.rows[0].expires_at_ms
    };
    let keep = |ttl_ms: u64| json!([{"key": "a", "add": 1, "read": true, "ttl_ms": ttl_ms, "keep_ttl": true}]);
    // The row is absent, so the first member's time to live applies.
    let requests = [keep(600_000), keep(9_000_000), keep(0)].map(request);
    let outcomes = send_group(&node, requests.to_vec()).await;
    let (expires_at_ms, now_ms) = (expiry().await, node.service.hlc().ms());
    assert!((now_ms + 300_000..now_ms + 900_000).contains(&expires_at_ms));
    let seen = outcomes.iter().flatten().map(|it| it.rows[0].expires_at_ms);
    assert_eq!(seen.collect::<Vec<_>>(), [0, expires_at_ms, expires_at_ms]);
    commit(&node, json!([{"key": "a", "put": "5", "keep_ttl": true}])).await;
    assert_eq!(expiry().await, expires_at_ms);

    commit(&node, json!([{"key": "a", "put": "6"}])).await;
    assert_eq!(expiry().await, 0);
    commit(&node, keep(600_000)).await;
    assert_eq!(expiry().await, 0);

    for item in [
        json!({"key": "a", "delete": true, "keep_ttl": true}),
        json!({"key": "a", "read": true, "keep_ttl": true}),
    ] {
        let items = json!([{"key": "b", "put": "x"}, item]);
        assert_eq!(rejection(&node, items).await, "INVALID items[1].keep_ttl");
    }
    assert_eq!(read(&node, "profiles", "a").await, "7");
}
