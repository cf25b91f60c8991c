//! Tests of unique indexes on one node. The core's scripts and the harness cover races between regions.

use std::cell::Cell;
use std::ops::ControlFlow;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::index::owner_range;
use hansa_consistency::key::{Row, ShardId};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::value::State;
use hansa_consistency::version::{Dot, Origin, Stamp, Tag};
use hansa_proto::v1::admin_client::AdminClient;
use serde_json::{Value, json};

use super::indexes::{call, keys};
use super::*;
use crate::late::LateRowMerger;
use crate::service::base::reports::ReportParts;

const USERS: &str = r#"
[[keyspaces]]
name = "users"
type = "register"
mixing = "strong_only"
shards = 1
"#;

async fn start() -> Running {
    let node = run(&format!("{ALONE}{USERS}")).await;
    node.allow_indexes();
    node
}

fn spec() -> Value {
    json!({"match": [{"source": "/email", "type": "string"}], "unique": true})
}

fn user(email: &str) -> String {
    json!({"email": email}).to_string()
}

async fn put(node: &Running, key: &str, email: &str) -> Result<Value, &'static str> {
    let put = json!({"keyspace": "users", "key": key, "value": user(email), "options": {"deadline_ms": 3000}});
    call(node, "put", &put).await
}

/// The number of owner rows that have a value.
async fn owner_rows(node: &Running) -> usize {
    let keyspace = node.service.names().keyspace("users").unwrap().0;
    let range = owner_range(ShardId { keyspace, index: 0 }, 0..u32::MAX);
    let (view, mut count) = (node.service.driver.durable_view().await.unwrap(), 0);
    let mut visit = |key: &[u8], stored: bytes::Bytes| {
        assert!(Row::from_bytes(key.to_vec().into()).unwrap().is_internal());
        count += usize::from(
            Record::from_record(&stored)
                .unwrap()
                .state
                .is_found(Hlc::ZERO),
        );
        ControlFlow::Continue(())
    };
    view.scan(Family::Data, &range.start, Some(&range.end), &mut visit)
        .unwrap();
    count
}

#[tokio::test]
async fn unique_index_checks_every_kind_of_write() {
    let node = start().await;
    let create = json!({"keyspace": "profiles", "name": "email", "create": spec()});
    assert_eq!(call(&node, "indexes", &create).await, Err("INVALID"));
    node.create_index("users", "email", spec()).await;
    let again = json!({"keyspace": "users", "name": "email", "create": spec()});
    let again = call(&node, "indexes", &again).await.unwrap();
    assert_eq!(
        (&again["changed"], &again["indexes"][0]["ready"]),
        (&json!(false), &json!(true))
    );

    let first = put(&node, "a", "x").await.unwrap();
    assert_ne!(first["etag"], "");
    put(&node, "a", "x").await.unwrap();
    assert_eq!(put(&node, "b", "x").await, Err("NOT_UNIQUE"));
    let insert =
        json!({"keyspace": "users", "key": "b", "value": user("x"), "expect_absent": true});
    assert_eq!(
        call(&node, "compare_and_set", &insert).await,
        Err("NOT_UNIQUE")
    );
    let stale = v1::CompareAndSetRequest {
        keyspace: "users".into(),
        key: "a".into(),
        expect: Some(Expect::ExpectAbsent(true)),
        ..Default::default()
    };
    let status = node.kv().await.compare_and_set(stale).await.unwrap_err();
    let details = status.get_details_error_info().unwrap();
    assert_eq!(details.reason, "CONDITION_FAILED");
    assert!(details.metadata.contains_key("etag") && details.metadata.contains_key("current"));
    assert!(!details.metadata.contains_key("failed_items"));
    let weak = json!({"keyspace": "users", "key": "b", "value": user("x"), "options": {"level": "eventual"}});
    assert_eq!(call(&node, "put", &weak).await, Err("STRONG_ONLY"));

    // Rows that are not indexed do not conflict.
    for key in ["c", "d"] {
        let without = json!({"keyspace": "users", "key": key, "value": "{}"});
        call(&node, "put", &without).await.unwrap();
    }
    put(&node, "b", "y").await.unwrap();
    let transact = async |writes: [(&str, &str); 2]| {
        let items =
            writes.map(|(key, email)| json!({"keyspace": "users", "key": key, "put": user(email)}));
        call(&node, "transact", &json!({"items": items}))
            .await
            .map(drop)
    };
    assert_eq!(transact([("a", "y"), ("b", "x")]).await, Ok(()));
    assert_eq!(transact([("c", "z"), ("d", "z")]).await, Err("NOT_UNIQUE"));
    let query = json!({"keyspace": "users", "index": "email", "match": ["y"], "options": {"level": "strong"}});
    assert_eq!(keys(&node, "query_index", query).await.unwrap(), ["a"]);

    for (name, key, email) in [("delete", "a", "y"), ("clear", "b", "x")] {
        call(&node, name, &json!({"keyspace": "users", "key": key}))
            .await
            .unwrap();
        put(&node, "c", email).await.unwrap();
    }
    node.until(async || owner_rows(&node).await == 1).await;
    let drop = json!({"keyspace": "users", "name": "email", "drop": true});
    call(&node, "indexes", &drop).await.unwrap();
    put(&node, "d", "x").await.unwrap();
    node.until(async || owner_rows(&node).await == 0).await;
}

#[tokio::test]
async fn unique_index_reports_duplicates_from_before_its_creation_and_from_a_restore() {
    let node = start().await;
    for (key, email) in [("a", "x"), ("b", "x"), ("c", "y")] {
        put(&node, key, email).await.unwrap();
    }
    let create = json!({"keyspace": "users", "name": "email", "create": spec()});
    let checked = async || {
        node.until(async || node.listed_index("users", "email").await["checking"] == false)
            .await;
        let query = json!({"keyspace": "users", "index": "email", "duplicates": true});
        let duplicates = keys(&node, "query_index", query).await.unwrap();
        let listed = node.listed_index("users", "email").await;
        assert_eq!(
            listed["duplicates"].to_string().trim_matches('"'),
            duplicates.len().to_string()
        );
        assert_eq!(listed["ready"], duplicates.is_empty());
        duplicates
    };
    call(&node, "indexes", &create).await.unwrap();
    let duplicates = checked().await;
    assert_eq!(duplicates, ["b"]);
    assert_eq!(put(&node, "d", "y").await, Err("NOT_UNIQUE"));
    assert_eq!(put(&node, "d", "x").await, Err("NOT_UNIQUE"));
    put(&node, "b", "z").await.unwrap();
    assert_eq!(
        call(&node, "indexes", &create).await.unwrap()["changed"],
        true
    );
    assert!(checked().await.is_empty());

    let source = run(&format!("{ALONE}{USERS}").replace("alone", "source")).await;
    for (key, email) in [("e", "y"), ("f", "w"), ("g", "y")] {
        put(&source, key, email).await.unwrap();
    }
    let read = v1::ReadShardRequest {
        keyspace: "users".into(),
        ..Default::default()
    };
    let pages = AdminClient::new(channel(source.clients).await)
        .read_shard(read)
        .await;
    let page = pages
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap();
    let merge = v1::MergePageRequest {
        keyspace: "users".into(),
        page: page.page,
        check: page.check,
        check_only: false,
    };
    let mut admin = AdminClient::new(channel(node.clients).await);
    admin.merge_page(merge).await.unwrap();
    assert_eq!(put(&node, "d", "w").await, Err("NOT_UNIQUE"));
    assert_eq!(checked().await, ["e", "g"]);
    // The list stays complete after the owner of a duplicated value is deleted.
    let owner = json!({"keyspace": "users", "key": "c"});
    call(&node, "delete", &owner).await.unwrap();
    let query = json!({"keyspace": "users", "index": "email", "duplicates": true, "options": {"level": "strong"}});
    assert_eq!(keys(&node, "query_index", query).await.unwrap(), ["g"]);
}

#[tokio::test]
async fn check_and_sweep_of_a_unique_index_cover_several_pages() {
    let node = start().await;
    // The last 20 rows repeat the values of the first 20.
    for first in (0..620).step_by(20) {
        let rows = (first..first + 20).map(|it| (format!("{it:03}"), (it % 600).to_string()));
        let rows: Vec<_> = rows.collect();
        let puts = rows.iter().map(|(key, email)| put(&node, key, email));
        futures_util::future::try_join_all(puts).await.unwrap();
    }
    let create = json!({"keyspace": "users", "name": "email", "create": spec()});
    call(&node, "indexes", &create).await.unwrap();
    node.until(async || node.listed_index("users", "email").await["checking"] == false)
        .await;
    let listed = node.listed_index("users", "email").await;
    assert_eq!(listed["duplicates"].to_string().trim_matches('"'), "20");
    node.until(async || owner_rows(&node).await == 600).await;

    let drop = json!({"keyspace": "users", "name": "email", "drop": true});
    call(&node, "indexes", &drop).await.unwrap();
    node.until(async || owner_rows(&node).await == 0).await;
}

#[tokio::test]
async fn late_write_owns_its_unique_value_or_is_reported_as_a_duplicate() {
    let node = start().await;
    node.create_index("users", "email", spec()).await;
    let names = node.service.names();
    let merger = LateRowMerger {
        dir: Default::default(),
        engine: Engine::Memory,
        keys: None,
        cluster: names.cluster(),
        region: node.service.region(),
        service: Arc::clone(&node.service),
    };
    let keyspace = names.keyspace("users").unwrap().0;
    let merge = async |key: &str, email: &str, seq| {
        let origin = Origin {
            node: NodeId(0),
            incarnation: 0,
        };
        let stamp = Stamp {
            strong_version: 0,
            hlc: now(&node.service.driver),
            tag: Tag::Entry(Dot { origin, seq }),
        };
        let row = Row::new(keyspace, 1, key.as_bytes(), b"", None).unwrap();
        let state = State::register(stamp, Some(user(email).into()));
        merger.merge_row(row, state).await.unwrap();
    };
    // Returns whether the index was ready directly after the merges, and the listing after all checks.
    let settle = async || {
        assert!(node.service.driver.flush().await);
        let was_ready = node.listed_index("users", "email").await["ready"] == true;
        node.until(async || node.listed_index("users", "email").await["checking"] == false)
            .await;
        assert!(node.service.driver.unchecked_rows().is_empty());
        (was_ready, node.listed_index("users", "email").await)
    };
    merge("a", "x", 1).await;
    assert_eq!(settle().await.1["ready"], true);
    assert_eq!(put(&node, "b", "x").await, Err("NOT_UNIQUE"));
    let status = node.service.status_reply(&Who::Anybody);
    assert!(status.index_warnings.is_empty());

    // The rows fill more than one page of the queue.
    let late: Vec<String> = (2..152).map(|it| format!("late-{it}")).collect();
    let merges = late.iter().zip(2..).map(|(key, seq)| merge(key, "x", seq));
    futures_util::future::join_all(merges).await;
    let (was_ready, listed) = settle().await;
    assert!(!was_ready && listed["ready"] == false);
    assert_eq!(listed["duplicates"].to_string().trim_matches('"'), "150");
    let check = node
        .service
        .check_reply(&Who::Anybody, v1::CheckRequest::default())
        .await
        .unwrap();
    let mut findings = check.findings.iter();
    assert!(findings.any(|it| it.severity == "warning" && it.message.contains("150 duplicates")));
    // A further run of the queue can begin while the merges are still in progress.
    let round = check_round(&node).await;
    assert!(round < 10, "the check was restarted {round} times");
}

/// The number of times that the check of the only index was started again.
async fn check_round(node: &Running) -> u32 {
    let report = node.service.report(Who::Anybody, ReportParts::Usual).await;
    report.unwrap().indexes[0].check_round
}

#[tokio::test]
async fn a_duplicated_value_stays_taken_until_its_last_row_gives_it_up() {
    let node = start().await;
    for (key, email) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("b2", "b")] {
        put(&node, key, email).await.unwrap();
    }
    let create = json!({"keyspace": "users", "name": "email", "create": spec()});
    call(&node, "indexes", &create).await.unwrap();
    node.until(async || node.listed_index("users", "email").await["checking"] == false)
        .await;
    // Either row can own a value, so change the first row of one pair and the second row of the other.
    for (changed, remaining, email) in [("a1", "a2", "a"), ("b2", "b1", "b")] {
        put(&node, changed, changed).await.unwrap();
        assert_eq!(put(&node, "new", email).await, Err("NOT_UNIQUE"));
        put(&node, remaining, remaining).await.unwrap();
        put(&node, "new", email).await.unwrap();
    }
}

#[tokio::test]
async fn writes_get_no_errors_while_a_unique_index_is_created_and_dropped() {
    let node = start().await;
    let is_done = Cell::new(false);
    let change = async {
        let mut spec = spec();
        spec["key_prefix"] = "covered/".into();
        node.create_index("users", "email", spec).await;
        let drop = json!({"keyspace": "users", "name": "email", "drop": true});
        call(&node, "indexes", &drop).await.unwrap();
        is_done.set(true);
    };
    let write = async |key: &str, is_transaction: bool| {
        let mut count = 0;
        while !is_done.get() {
            count += 1;
            let email = format!("{key}-{count}");
            let items = json!({"items": [{"keyspace": "users", "key": key, "put": user(&email)}]});
            match is_transaction {
                true => call(&node, "transact", &items).await.unwrap(),
                false => put(&node, key, &email).await.unwrap(),
            };
        }
    };
    tokio::join!(
        change,
        write("covered/a", false),
        write("covered/b", true),
        write("other", false)
    );
}

#[tokio::test]
async fn a_write_under_an_outdated_catalog_is_planned_again() {
    let node = start().await;
    node.create_index("users", "email", spec()).await;
    put(&node, "a", "x").await.unwrap();
    let topology = Arc::clone(node.service.names().topology());
    let without_indexes = Arc::new(Configuration::of_files(topology));
    let item = json!({"keyspace": "users", "key": "b", "value": user("x")});
    let items = json!({"items": [{"keyspace": "users", "key": "b", "put": user("x")}]});
    for (name, request) in [("put", item), ("transact", items)] {
        // The core rejects the first plan, and the next status restores the index.
        node.service.follow(Arc::clone(&without_indexes)).await;
        assert_eq!(call(&node, name, &request).await, Err("NOT_UNIQUE"));
    }
}

#[tokio::test]
async fn transaction_with_too_many_unique_values_is_rejected() {
    let node = start().await;
    let create = async |name| node.create_index("users", name, spec()).await;
    futures_util::future::join_all(["1", "2", "3", "4", "5"].map(create)).await;
    let transact = async |count: usize| {
        let item = |it: usize| json!({"keyspace": "users", "key": it.to_string(), "put": user(&it.to_string())});
        let items: Vec<Value> = (0..count).map(item).collect();
        let request = json!({"items": items, "options": {"deadline_ms": 60_000}});
        call(&node, "transact", &request).await.map(drop)
    };
    assert_eq!(transact(81).await, Err("INVALID"));
    assert_eq!(transact(80).await, Ok(()));
}
