//! Tests of `Kv.Transact` on one node. `http/tests/conformance.txt` covers the ordinary results and invalid requests.

use futures_util::future::join_all;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::record::RequestId;
use hansa_consistency::request::Level::Strong;
use hansa_consistency::request::{Answer, Command, Request};
use hansa_consistency::transaction::{
    IntentAnswer, IntentStep, Owner, Prepare, Priority, TransactionId, TransactionTag,
};
use prost::Message as _;
use serde_json::{Value, json};

use super::*;
use crate::access::rules::Rules;
use crate::json::Messages;
use crate::limits::TRANSACTION_GROUP_READ_BYTES_MAX;
use crate::service::request::serve::RequestContext;

pub(super) const MORE_KEYSPACES: &str = r#"
[[keyspaces]]
name = "de"
type = "register"
part_of = "profiles"
prefix = "de/"
[[keyspaces]]
name = "people"
type = "keys"
[[keyspaces]]
name = "patients"
type = "register"
encrypted_by = "people"
"#;

async fn start() -> Running {
    let node = run(&format!("{ALONE}{MORE_KEYSPACES}")).await;
    node.service.driver.format(crate::format::CURRENT);
    node
}

/// Builds a request. Items without a keyspace are in `profiles`.
pub(super) fn request(mut items: Value) -> v1::TransactRequest {
    for item in items.as_array_mut().unwrap() {
        item.as_object_mut()
            .unwrap()
            .entry("keyspace")
            .or_insert("profiles".into());
    }
    let request = json!({"items": items, "options": {"deadline_ms": 60_000}});
    Messages::new()
        .unwrap()
        .read("TransactRequest", request)
        .unwrap()
}

/// Builds items that differ only in their keys.
fn many(count: usize, mut item: Value) -> Value {
    let numbered = |number: usize| {
        item["key"] = number.to_string().into();
        item.clone()
    };
    (0..count).map(numbered).collect()
}

/// Sends a request, as the user `ada` if the node has access rules.
pub(super) async fn send(
    node: &Running,
    request: v1::TransactRequest,
) -> Result<v1::TransactReply, Box<v1::Error>> {
    let body = v1::pipe_request::Body::Transact(request);
    let shown = match node.service.access().version() {
        Some(_) => Credentials::secured(Who::User("ada".into()), None),
        None => anybody(),
    };
    match node
        .service
        .serve(body, RequestContext::alone(&shown, None))
        .await
    {
        Ok(v1::pipe_reply::Body::Transact(reply)) => Ok(reply),
        other => Err(Box::new(node.service.error(other.unwrap_err()))),
    }
}

pub(super) async fn commit(node: &Running, items: Value) -> v1::TransactReply {
    send(node, request(items)).await.unwrap()
}

/// Returns the reason and the field of the error.
pub(super) async fn rejection(node: &Running, items: Value) -> String {
    let error = send(node, request(items)).await.unwrap_err();
    assert_eq!(error.applied(), v1::Applied::No);
    format!("{} {}", error.reason, error.field)
}

pub(super) fn text(row: &v1::BatchRow) -> &str {
    match &row.content {
        Some(v1::batch_row::Content::Value(value)) => str::from_utf8(value).unwrap(),
        _ => "absent",
    }
}

pub(super) async fn read(node: &Running, keyspace: &str, key: &str) -> String {
    let reply = commit(
        node,
        json!([{"keyspace": keyspace, "key": key, "read": true}]),
    )
    .await;
    text(&reply.rows[0]).to_owned()
}

fn metric(node: &Running, name: &str) -> u64 {
    crate::metrics::Health::refresh(&*node.service, &node.service.metrics);
    let page = node.service.metrics.encode().unwrap();
    let series = page.lines().filter(|it| it.starts_with(name));
    series
        .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

/// Locks a row as a coordinator does that crashes after its first prepare.
async fn abandon(node: &Running, key: &[u8]) {
    let target = crate::wire::target(&node.service.names(), "profiles").unwrap();
    let row = |key: &[u8]| target.any_row(key, b"", None).unwrap();
    let (started, session, seq) = (node.service.hlc(), 7, 2);
    let prepare = Prepare {
        owner: Owner {
            tag: TransactionTag {
                id: TransactionId {
                    started,
                    session,
                    seq,
                },
                rows: 1,
            },
            record: row(b"record"),
            timeout_ms: 100,
            rows: Vec::new(),
        },
        priority: Priority {
            since: started,
            number: 1,
        },
        expect: None,
        expires_at: None,
        write: Some(Some("uncommitted".into())),
        versions: Vec::new(),
    };
    let command = Command::Intent(row(key), IntentStep::Prepare(Box::new(prepare)));
    let mut request = Request::new(
        command,
        Strong,
        node.service.driver.monotonic() + Duration::from_secs(60),
    );
    request.request_id = Some(RequestId {
        session,
        seq,
        issued: started,
    });
    let answer = node.service.driver.submit(request).await.unwrap().answer;
    assert!(matches!(answer, Answer::Intent(IntentAnswer::Prepared(_))));
}

/// The deadline of a request for a locked row.
const LOCKED_DEADLINE_MS: u32 = 2000;

/// Returns the error of a request for a locked row. The node gives up with `CONTENDED` shortly before the deadline. If the machine pauses
/// just then, the deadline passes during a step. That is correct too, but is not the case to test, so the request is sent again.
async fn contended<T: std::fmt::Debug>(
    request: impl AsyncFn() -> Result<T, Box<v1::Error>>,
) -> Box<v1::Error> {
    for _ in 0..5 {
        let sent = std::time::Instant::now();
        let error = request().await.unwrap_err();
        let is_late = sent.elapsed() >= Duration::from_millis(LOCKED_DEADLINE_MS.into());
        if !is_late || error.reason != "DEADLINE_EXCEEDED" {
            let expected = ("CONTENDED", Code::Unavailable as i32);
            assert_eq!((&*error.reason, error.code), expected);
            return error;
        }
    }
    panic!("the node does not give up before the deadline");
}

#[tokio::test]
async fn transaction_fails_after_a_touch_only_if_its_condition_has_the_expiry() {
    let node = start().await;
    commit(&node, json!([{"key": "a", "put": "1", "ttl_ms": 600_000}])).await;
    let read = commit(&node, json!([{"key": "a", "read": true}])).await;
    let row = &read.rows[0];
    let check = async |ms: u64| {
        let mut request = request(json!([{"key": "a"}, {"key": "b", "add": 1}]));
        request.items[0].expect = Some(v1::transact_item::Expect::Etag(row.etag.clone()));
        request.items[0].if_expires_at_ms = ms;
        send(&node, request).await.err().map(|it| it.reason)
    };
    assert_eq!(check(row.expires_at_ms).await, None);
    let touch = v1::TouchRequest {
        keyspace: "profiles".to_owned(),
        key: "a".into(),
        ttl_ms: 3_600_000,
        ..v1::TouchRequest::default()
    };
    let touched = node.kv().await.touch(touch).await.unwrap().into_inner();
    assert_eq!(check(row.expires_at_ms).await.unwrap(), "CONDITION_FAILED");
    assert_eq!(check(touched.expires_at_ms).await, None);
    assert_eq!(check(0).await, None);

    let without_etag = json!([{"key": "a", "found": true, "if_expires_at_ms": 1}]);
    assert_eq!(
        rejection(&node, without_etag).await,
        "INVALID items[0].if_expires_at_ms"
    );
}

#[tokio::test]
async fn transactions_on_the_same_rows_need_one_attempt_each() {
    let node = start().await;
    let forward = request(json!([{"key": "a", "add": 1}, {"key": "de/b", "add": -1}]));
    let mut backward = forward.clone();
    backward.items.reverse();
    let all = [forward, backward].into_iter().cycle().take(20);
    for result in join_all(all.map(|it| send(&node, it))).await {
        result.unwrap();
    }
    assert_eq!(metric(&node, "hansa_transactions_total"), 20);
    assert_eq!(metric(&node, "hansa_transaction_attempts_total"), 20);
    assert_eq!(read(&node, "profiles", "a").await, "20");
    assert_eq!(read(&node, "de", "de/b").await, "-20");
}

#[tokio::test]
async fn a_cancelled_transaction_leaves_no_locks() {
    let node = start().await;
    let prepared = async {
        while node.service.driver.flush().await && metric(&node, "hansa_transaction_intents") == 0 {
        }
    };
    let unending = async {
        loop {
            commit(&node, many(100, json!({"add": 1}))).await;
        }
    };
    tokio::select! { () = prepared => {}, () = unending => {} }
    node.service.requests_finished().await;
    node.service.driver.flush().await;
    assert_eq!(metric(&node, "hansa_transaction_intents"), 0);
    let rows = commit(&node, many(100, json!({"read": true}))).await.rows;
    assert!(rows.iter().all(|it| it.found && text(it) == text(&rows[0])));
}

#[tokio::test]
async fn an_abandoned_transaction_blocks_writes_and_a_purge_until_it_is_recovered() {
    let node = start().await;
    commit(&node, json!([{"key": "a", "put": "old"}])).await;
    abandon(&node, b"a").await;
    let mut blocked = request(json!([{"key": "free", "put": "x"}, {"key": "a", "put": "x"}]));
    blocked.options.as_mut().unwrap().deadline_ms = LOCKED_DEADLINE_MS;
    let mut clear = v1::ClearRequest {
        keyspace: "profiles".into(),
        key: "a".into(),
        options: at(Level::Strong),
        ..Default::default()
    };
    clear.options.as_mut().unwrap().deadline_ms = LOCKED_DEADLINE_MS;
    let cleared = contended(async || {
        let cleared = node.service.clear(clear.clone(), None).await;
        cleared.map_err(|it| Box::new(node.service.error(it)))
    });
    let (error, _) = tokio::join!(
        contended(async || send(&node, blocked.clone()).await),
        cleared
    );
    let failed: Vec<_> = error.failed_items.iter().map(|it| it.index).collect();
    assert_eq!((error.applied(), failed), (v1::Applied::No, vec![1]));

    node.service.requests_finished().await;
    assert!(node.service.quiesce(&[KeyspaceId(0)]).await);
    assert_eq!(
        rejection(&node, json!([{"key": "b", "put": "x"}])).await,
        "UNKNOWN_KEYSPACE "
    );
    let recovered = async {
        while node.service.quiesce(&[KeyspaceId(0)]).await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = node.service.recover_transactions() => unreachable!(),
        waited = tokio::time::timeout(Duration::from_secs(60), recovered) => waited.unwrap(),
    }
    let strong = v1::GetRequest {
        options: at(Level::Strong),
        ..get("profiles", b"a")
    };
    assert_eq!(
        node.service.get(strong, None).await.unwrap().content,
        Some(Content::Value("old".into()))
    );
}

#[tokio::test]
async fn contended_and_check_report_a_failed_recovery() {
    let node = start().await;
    abandon(&node, b"a").await;
    let mut blocked = request(json!([{"key": "a", "put": "x"}]));
    blocked.options.as_mut().unwrap().deadline_ms = LOCKED_DEADLINE_MS;
    let reports = node.service.driver.intents();
    let attempt = reports.begin_recovery().await;
    for has_failed in [true, false] {
        reports.end_recovery(&attempt, has_failed);
        let error = contended(async || send(&node, blocked.clone()).await).await;
        assert_eq!(error.message.contains("hansa check"), has_failed);
        let check = node
            .service
            .check_reply(&Who::Anybody, v1::CheckRequest::default())
            .await
            .unwrap();
        let is_reported = check.findings.iter().any(|it| {
            it.severity == "warning" && it.message.contains("rows stay locked in profiles")
        });
        assert_eq!(is_reported, has_failed, "{:?}", check.findings);
    }
}

#[tokio::test]
async fn a_repeated_transaction_gets_its_first_outcome() {
    let node = start().await;
    let with_id = |items| {
        let mut request = request(items);
        request.options.as_mut().unwrap().request_id = Some(node.service.new_request_id().unwrap());
        request
    };
    let (take, give) = (
        with_id(json!([{"key": "a", "at_least": 1, "add": -1}])),
        with_id(json!([{"key": "a", "add": 5}])),
    );
    assert_eq!(
        send(&node, take.clone()).await.unwrap_err().reason,
        "CONDITION_FAILED"
    );
    let first = send(&node, give.clone()).await.unwrap();
    let again = send(&node, give.clone()).await.unwrap();
    assert!(again.replayed && !first.replayed);
    assert_eq!(again.transaction_id, first.transaction_id);
    assert_eq!(
        send(&node, take).await.unwrap_err().reason,
        "CONDITION_FAILED"
    );

    let mut reused = give.clone();
    reused.items[0].change = Some(v1::transact_item::Change::Add(50));
    assert_eq!(send(&node, reused).await.unwrap_err().reason, "INVALID");

    let mut future = give;
    let id = future
        .options
        .as_mut()
        .unwrap()
        .request_id
        .as_mut()
        .unwrap();
    (id.seq, id.issued_hlc) = (2, u64::MAX);
    assert_eq!(send(&node, future).await.unwrap_err().reason, "INVALID");
    assert_eq!(read(&node, "profiles", "a").await, "5");
}

#[tokio::test]
async fn large_transactions_and_their_errors_stay_within_the_limits() {
    let node = start().await;
    assert_eq!(
        rejection(&node, many(101, json!({"read": true}))).await,
        "INVALID items"
    );
    let puts = |count, bytes| {
        let mut request = request(many(count, json!({})));
        for item in &mut request.items {
            item.change = Some(v1::transact_item::Change::Put(vec![b'x'; bytes].into()));
        }
        request
    };
    assert_eq!(
        send(&node, puts(100, 42_000)).await.unwrap_err().field,
        "items"
    );
    assert_eq!(
        send(&node, puts(1, 2 << 20)).await.unwrap_err().field,
        "items[0].put"
    );
    let mut kv = node.kv().await;
    kv.transact(puts(100, 41_900)).await.unwrap();
    let too_much = many(100, json!({"read": true, "delete": true}));
    assert_eq!(rejection(&node, too_much).await, "REPLY_TOO_LARGE items");

    let failing = request(many(100, json!({"found": false})));
    let error = send(&node, failing.clone()).await.unwrap_err();
    assert!(error.encoded_len() < MESSAGE_BYTES_MAX);
    assert!(error.failed_items[0].current.is_some() && error.failed_items[99].current.is_none());
    let status = kv.transact(failing).await.unwrap_err();
    let mut items = error.failed_items;
    items.iter_mut().for_each(|it| it.current = None);
    let listed = crate::cipher::hex(&v1::FailedItems { items }.encode_to_vec());
    assert_eq!(
        status.get_details_error_info().unwrap().metadata["failed_items"],
        listed
    );
    let trailers = status.into_http::<()>();
    let bytes: usize = trailers
        .headers()
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum();
    assert!(bytes < 8192, "{bytes}");
}

#[tokio::test]
async fn a_transaction_cannot_read_more_than_it_can_write() {
    let node = start().await;
    let large = "x".repeat(1_000_000);
    for key in 0..5 {
        commit(&node, json!([{"key": key.to_string(), "put": large}])).await;
    }
    let replace = |count| many(count, json!({"found": true, "put": "small"}));
    assert_eq!(rejection(&node, replace(5)).await, "INVALID items");
    commit(&node, replace(4)).await;
}

#[tokio::test]
async fn transactions_that_together_read_more_than_a_group_can_hold_all_commit() {
    const VALUE_BYTES: usize = 1_000_000;
    let node = start().await;
    let members = TRANSACTION_GROUP_READ_BYTES_MAX / (4 * VALUE_BYTES) + 1;
    let (mut kv, mut calls) = (node.kv().await, Vec::new());
    for member in 0..members {
        let mut items = vec![json!({"key": "shared", "put": "x"})];
        for row in 0..4 {
            let key = format!("{member}-{row}");
            let large = put(key.as_bytes(), &vec![7; VALUE_BYTES]);
            kv.put(large).await.unwrap();
            items.push(json!({"key": key, "found": true}));
        }
        calls.push(send(&node, request(items.into())));
    }
    // All calls are queued for the shared row before the task of their group first runs.
    for result in join_all(calls).await {
        result.unwrap();
    }
    assert_eq!(node.service.metrics.memory_rejections.get(), 0);
}

#[tokio::test]
async fn a_retry_that_waits_behind_its_first_call_has_an_unknown_outcome() {
    let node = start().await;
    abandon(&node, b"a").await;
    let mut first = request(json!([{"key": "a", "put": "x"}]));
    first.options.as_mut().unwrap().request_id = Some(node.service.new_request_id().unwrap());
    let mut retry = first.clone();
    retry.options.as_mut().unwrap().deadline_ms = 100;
    let retried = async {
        while !node.service.has_transactions() {
            tokio::task::yield_now().await;
        }
        send(&node, retry).await.unwrap_err()
    };
    tokio::select! {
        result = send(&node, first) => panic!("{result:?}"),
        error = retried => assert_eq!((&*error.reason, error.applied()), ("CONTENDED", v1::Applied::Maybe)),
    }
}

#[tokio::test]
async fn each_item_of_a_transaction_needs_its_own_permissions() {
    let node = start().await;
    let rules = r#"users.ada.roles = ["r"]
        roles.r = [
            { may = ["get", "put"], keyspace = "profiles", prefix = "own/" },
            { may = ["get"], keyspace = "profiles", prefix = "weak/", levels = ["eventual"] },
            { may = ["put"], keyspace = "locks" },
        ]"#;
    let mut rules: Rules = toml::from_str(rules).unwrap();
    rules.version = 1;
    node.service.access().take(&rules).unwrap();
    let own = json!({"key": "own/a", "add": 1});
    for item in [
        json!({"key": "other", "put": "x"}),
        json!({"key": "own/b", "delete": true}),
        json!({"key": "weak/a", "read": true}),
        json!({"keyspace": "locks", "key": "a", "add": 0}),
        json!({"keyspace": "locks", "key": "a", "put": "x", "read": true}),
        json!({"keyspace": "locks", "key": "a", "put": "x", "found": false}),
    ] {
        assert_eq!(
            rejection(&node, json!([own, item])).await,
            "ACCESS_DENIED items[1]"
        );
    }
    let reply = commit(
        &node,
        json!([own, {"keyspace": "locks", "key": "a", "put": "x"}]),
    )
    .await;
    assert_eq!(text(&reply.written[0]), "1");
}

#[tokio::test]
async fn transactions_store_ciphertext_and_treat_erased_values_as_absent() {
    let node = start().await;
    let ada = |mut item: Value| {
        (item["keyspace"], item["key"]) = (json!("patients"), json!("ada"));
        item
    };
    commit(
        &node,
        json!([
            ada(json!({"add": 40})),
            ada(json!({"sort": "town", "put": "Lyon"}))
        ]),
    )
    .await;
    let items = json!([ada(json!({"add": 2, "read": true})), ada(json!({"sort": "town", "value": "Lyon"})), {"key": "plain", "add": 1}]);
    let reply = commit(&node, items).await;
    assert_eq!(
        [&reply.rows[0], &reply.written[0], &reply.written[2]].map(text),
        ["40", "42", "1"]
    );
    let error = send(&node, request(json!([ada(json!({"at_least": 43}))])))
        .await
        .unwrap_err();
    assert_eq!(text(error.failed_items[0].current.as_ref().unwrap()), "42");
    let stored = node
        .service
        .get(get("patients", b"ada"), None)
        .await
        .unwrap()
        .content;
    assert!(matches!(stored, Some(Content::Value(it)) if crate::subjects::is_encrypted(&it)));
    let mut kv = node.kv().await;
    let served = kv.get(get("patients", b"ada")).await.unwrap().into_inner();
    assert_eq!(served.content, Some(Content::Value("42".into())));
    let key =
        json!([{"key": "a", "read": true}, {"keyspace": "people", "key": "ada", "read": true}]);
    assert_eq!(rejection(&node, key).await, "ACCESS_DENIED items[1]");

    let erase = v1::EraseRequest {
        keys: "people".into(),
        subject: "ada".into(),
        step: v1::EraseStep::Destroy.into(),
        ..Default::default()
    };
    let principal = node.service.identify(&anybody()).await;
    node.service.erase(&principal, erase, None).await.unwrap();
    let erased = async {
        while read(&node, "patients", "ada").await != "absent" {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), erased)
        .await
        .unwrap();
    let reply = commit(
        &node,
        json!([ada(json!({"found": false, "add": 1, "read": true}))]),
    )
    .await;
    assert_eq!(
        [&reply.rows[0], &reply.written[0]].map(text),
        ["absent", "1"]
    );
}

#[tokio::test]
async fn transaction_whose_values_can_never_fit_is_invalid_and_smaller_ones_succeed() {
    let node = start().await;
    let count = (TRANSACTION_GROUP_READ_BYTES_MAX >> 20) + 1;
    let value = v1::transact_item::Change::Put(vec![b'x'; 1 << 20].into());
    for number in 0..count {
        let mut put = request(json!([{"key": number.to_string()}]));
        put.items[0].change = Some(value.clone());
        send(&node, put).await.unwrap();
    }
    let deletes = |count: usize| many(count, json!({"found": true, "delete": true}));
    assert_eq!(rejection(&node, deletes(count)).await, "INVALID items");
    // Together, these reads exceed the caller's share, so some of them wait and read again.
    let checks = (0..8).map(|_| send(&node, request(many(3, json!({"found": true})))));
    for result in join_all(checks).await {
        result.unwrap();
    }
}
