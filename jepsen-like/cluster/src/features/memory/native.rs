//! The examples of the native calls, which gRPC and HTTP share. The sizes are those of `docs/reference/limits.md`.
//!
//! A call without an entry gets a request with only the usual members of its definition, which must succeed.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_proto::v1;
use serde_json::{Value, json};

use super::definitions::Call;
use super::examples::{Examples, Kind, Node, User, list, text};
use crate::features::cli::retry;
use crate::features::keyspace_text;

const VALUE_BYTES: usize = 1 << 20;
const DEADLINE_MS: u32 = 60_000;

/// A hundred values of this size nearly fill the reply of a batch read or a transaction.
const MEDIUM_BYTES: usize = 30 << 10;

/// A thousand rows of this size nearly fill a page.
const ROW_BYTES: usize = 950;

/// The examples only read `large`, `rows` and the sets `a` and `b`, so the order of the calls does not matter.
pub(super) fn keyspaces() -> String {
    let all = [
        ("large", "register", 8),
        ("rows", "register", 1),
        ("sets", "set", 1),
        ("written", "register", 4),
        ("restored", "register", 1),
        ("sales", "register", 4),
    ];
    String::from_iter(all.map(|(name, kind, shards)| keyspace_text(name, kind, shards, "")))
}

pub(super) async fn examples(node: &mut Node, call: &Call) -> Result<Examples> {
    let mut examples = match rejected_only(&call.message) {
        Some(examples) => examples,
        None => costliest(node, &call.message).await?,
    };
    let usual = [
        ("keyspace", json!("rows")),
        ("key", json!("p")),
        ("options", json!({"deadline_ms": DEADLINE_MS})),
    ];
    for members in examples
        .all
        .iter_mut()
        .filter_map(|it| it.request.as_object_mut())
    {
        for (name, value) in &usual {
            if call.members.iter().any(|it| it == name) {
                members.entry(*name).or_insert_with(|| value.clone());
            }
        }
        // An example omits a usual member by setting it to null.
        members.retain(|_, value| !value.is_null());
    }
    Ok(examples)
}

/// Returns the examples of a call that would change the node or the cluster if it succeeded.
fn rejected_only(message: &str) -> Option<Examples> {
    let it = Examples::default();
    let unknown = "an unknown name";
    Some(match message {
        "DrainRequest" => it.with(
            Kind::Disruptive,
            "the end of a drain",
            json!({"resume": true}),
        ),
        "SetLinkRequest" | "EvictRegionRequest" | "JoinRequest" => {
            it.illegal(unknown, json!({"region": "missing"}))
        }
        "SetDefaultLevelRequest" | "RecordRestoreRequest" => {
            it.illegal(unknown, json!({"keyspace": "missing"}))
        }
        "EraseRequest" => it.illegal(unknown, json!({"keys": "missing"})),
        "ResetSiteRequest" => it.illegal(unknown, json!({"name": "missing"})),
        "ConfirmTimeRequest" => it.illegal("a wrong time", json!({"calendar_time_ms": 1})),
        "ChangeKeyspacesRequest" => {
            let create = list(100_000, |_| json!({"name": "a"}));
            it.illegal("100,000 keyspaces", json!({"create": create}))
        }
        "ApplyTopologyRequest" => {
            let values = list(4097, |_| json!("a=1"));
            let plan = |file: String| json!({"plan_only": true, "file": file});
            let file = format!("x=[{}]", "{a=0},".repeat(174_000));
            it.illegal(
                "4,097 values",
                json!({"if_epoch": 999, "plan_only": true, "set": values}),
            )
            .illegal("a file of small tables", plan(file))
            .illegal(
                "the most tables that are parsed",
                plan(format!("x=[{}]", "{a=0},".repeat(19_000))),
            )
            .illegal(
                "a long key with many values",
                plan(format!("{}=[{}]", "k".repeat(500_000), "0,".repeat(60_000))),
            )
            .illegal("a file of empty lines", plan("\n".repeat(1 << 20)))
        }
        "SetAccessRequest" => {
            let rules = |count: usize| format!(r#"{{"roles":[{}0]}}"#, r#"{"a":0},"#.repeat(count));
            let grants = vec![r#"{"may":[]}"#; 1_000_000].join(",");
            it.illegal("rules of small objects", json!({"rules": rules(32_000)}))
                .illegal("rules that are too large", json!({"rules": rules(500_000)}))
                .illegal("a million grants", json!({"rules": format!(r#"{{"format":1,"version":1,"roles":{{"a":[{grants}]}}}}"#)}))
        }
        _ => return None,
    })
}

async fn costliest(node: &mut Node, message: &str) -> Result<Examples> {
    let it = Examples::default();
    Ok(match message {
        "GetRequest" => {
            store_large(node, 1).await?;
            it.legal(
                "the largest value",
                json!({"keyspace": "large", "key": "large-0"}),
            )
        }
        "RowRoute" => {
            store_large(node, 1).await?;
            it.legal("the largest value", json!({}))
        }
        "ChangesRoute" => {
            store_rows(node).await?;
            it.legal("a full page", json!({}))
        }
        "PutRequest" => {
            let put = |bytes| json!({"keyspace": "written", "value": text(bytes)});
            it.legal("the largest value", put(VALUE_BYTES))
                .illegal("a value that is too large", put(VALUE_BYTES + 1))
        }
        "DeleteRequest" => it.legal(
            "the longest key",
            json!({"keyspace": "written", "key": text(4096)}),
        ),
        "TouchRequest" => it.legal(
            "the longest key",
            json!({"keyspace": "written", "key": text(4096), "ttl_ms": 600_000}),
        ),
        "ClearRequest" => {
            let row = |it: usize| json!({"key": "cleared", "sort": it.to_string(), "put": text(ROW_BYTES)});
            write(node, "written", list(1000, row)).await?;
            it.legal(
                "1,000 rows",
                json!({"keyspace": "written", "key": "cleared"}),
            )
        }
        "CompareAndSetRequest" => {
            store_large(node, 1).await?;
            let swap = |bytes| {
                json!({"keyspace": "large", "key": "large-0", "expect_value": text(VALUE_BYTES), "value": text(bytes),
                       "options": {"level": "LEVEL_STRONG", "deadline_ms": DEADLINE_MS}})
            };
            it.legal("the largest values", swap(VALUE_BYTES))
                .illegal("a value that is too large", swap(VALUE_BYTES + 1))
        }
        "UpdateRequest" => {
            let add = |bytes| json!({"keyspace": "sets", "add": text(bytes)});
            it.legal("the largest element", add(4096))
                .illegal("an element that is too large", add(4097))
        }
        "AtomicRequest" => {
            let change = |it: usize| json!({"sort": it.to_string(), "put": text(10_000)});
            let atomic = |count| json!({"keyspace": "written", "changes": list(count, change)});
            it.legal("100 changes", atomic(100))
                .illegal("101 changes", atomic(101))
        }
        "TransactRequest" => {
            store_large(node, 100).await?;
            store_medium(node).await?;
            let put = |it: usize| json!({"keyspace": "written", "key": format!("t-{it}"), "put": text(40_000)});
            let reads = |size: &str| {
                list(
                    100,
                    |it| json!({"keyspace": "large", "key": format!("{size}-{it}"), "read": true}),
                )
            };
            it.legal("100 puts", json!({"items": list(100, put)}))
                .legal("100 reads", json!({"items": reads("medium")}))
                .illegal("101 puts", json!({"items": list(101, put)}))
                .illegal(
                    "100 reads of the largest values",
                    json!({"items": reads("large")}),
                )
        }
        "BatchGetRequest" => {
            store_large(node, 100).await?;
            store_medium(node).await?;
            let get = |size: &str, count| {
                let keys = list(count, |it| json!({"key": format!("{size}-{it}")}));
                json!({"keyspace": "large", "keys": keys})
            };
            it.legal("100 keys", get("medium", 100))
                .illegal("101 keys", get("medium", 101))
                .illegal("100 of the largest values", get("large", 100))
        }
        "BatchWriteRequest" => {
            let put = |it: usize| json!({"key": format!("b-{it}"), "put": text(4000)});
            let batch = |count| json!({"keyspace": "written", "items": list(count, put)});
            it.legal("1,000 puts", batch(1000))
                .illegal("1,001 puts", batch(1001))
        }
        "ScanRequest" => {
            store_rows(node).await?;
            let strong = json!({"level": "LEVEL_STRONG", "deadline_ms": DEADLINE_MS});
            it.legal("a full page", json!({"page_size": 1000}))
                .legal(
                    "a full strong page",
                    json!({"page_size": 1000, "options": strong}),
                )
                .illegal("a page of 1,001 rows", json!({"page_size": 1001}))
        }
        "MembersRequest" => {
            store_sets(node).await?;
            let page = |size: u32| json!({"keyspace": "sets", "key": "a", "page_size": size});
            it.legal("a full page", page(1000))
                .illegal("a page of 1,001 elements", page(1001))
        }
        "OverlapRequest" => {
            store_sets(node).await?;
            it.legal(
                "two full pages",
                json!({"keyspace": "sets", "key": "a", "other_key": "b"}),
            )
        }
        "QueryIndexRequest" => {
            create_index(node).await?;
            let page = |size: u32| json!({"index": "by-number", "page_size": size});
            it.legal("a full page", page(1000))
                .illegal("a page of 1,001 rows", page(1001))
        }
        "IndexesRequest" => {
            create_index(node).await?;
            let fields = list(
                5,
                |it| json!({"source": format!("/{it}"), "type": "string"}),
            );
            it.legal(
                "a verification",
                json!({"name": "by-number", "verify": true}),
            )
            .illegal(
                "5 fields",
                json!({"name": "wide", "create": {"match": fields}}),
            )
        }
        "ChangesRequest" => {
            store_rows(node).await?;
            it.legal("a full page", json!({"rows": true}))
        }
        "PullRequest" => {
            create_consumer(node).await?;
            let pull = |max: u32| json!({"consumer": "worker", "max": max, "max_per_key": 1000, "wait_ms": 500});
            it.legal("1,000 changes", pull(1000))
                .illegal("1,001 changes", pull(1001))
        }
        "AckRequest" => {
            create_consumer(node).await?;
            let failed = |it: usize| json!({"handle": format!("1.{it}.1"), "why": text(1024)});
            let ack = |count| json!({"consumer": "worker", "failed": list(count, failed)});
            it.legal("1,000 failures", ack(1000))
                .illegal("1,001 failures", ack(1001))
        }
        "PipeRequest" => {
            store_large(node, 16).await?;
            let options = json!({"deadline_ms": DEADLINE_MS});
            let get = |it: usize| json!({"id": it + 1, "get": {"keyspace": "large", "key": format!("large-{it}"), "options": options}});
            let puts = |count, bytes| {
                let put = json!({"keyspace": "written", "key": "p", "value": text(bytes), "options": options});
                list(count, |it| json!({"id": it + 1, "put": put}))
            };
            it.legal("16 gets of the largest values", list(16, get))
                .legal("8 puts of the largest value", puts(8, VALUE_BYTES))
                .illegal("a value that is too large", puts(1, VALUE_BYTES + 1))
        }
        "DigestRequest" => it.legal("all shards", json!({"keyspace": null, "shards": true})),
        "KeysRequest" => it.legal("all keys", json!({"keyspace": null})),
        "CheckRequest" => it.legal("all details", json!({"details": true, "barriers": true})),
        "CompactRequest" => it.legal("a compaction", json!({"start": true})),
        "ReadShardRequest" => {
            store_large(node, 100).await?;
            it.legal(
                "a shard of the largest values",
                json!({"keyspace": "large"}),
            )
        }
        "ReadLogRequest" => {
            let request = json!({"keyspace": "written"});
            let now: v1::ReadLogReply = node.grpc(User::Heavy, "Admin.ReadLog", request).await?;
            let put = |it: usize| json!({"key": format!("b-{it}"), "put": text(4000)});
            write(node, "written", list(1000, put)).await?;
            it.legal(
                "a full page",
                json!({"keyspace": "written", "cursor": now.cursor}),
            )
        }
        "MergePageRequest" => {
            let page = backup_page(node).await?;
            let merge = |check: u64| json!({"keyspace": "restored", "page": binary(&page.page), "check": check});
            it.legal("a full page", merge(page.check))
                .illegal("a wrong checksum", merge(!page.check))
        }
        "RestoreRowsRequest" => {
            let (rows, now_ms) = (archived_rows(node).await?, now(node).await?.ms());
            let restore = |count| {
                let rows = list(count, |it| rows[it % rows.len()].clone());
                json!({"keyspace": "restored", "source_keyspace": "rows", "time_ms": now_ms, "rows": rows})
            };
            it.legal("1,000 rows", restore(1000))
                .illegal("1,001 rows", restore(1001))
        }
        "UndoRowsRequest" => {
            let (mut rows, now_ms) = (archived_rows(node).await?, now(node).await?.ms());
            for row in &mut rows {
                row["window_end_state"] = row["state"].clone();
            }
            let undo = |count| {
                let rows = list(count, |it| rows[it % rows.len()].clone());
                json!({"from_ms": now_ms - 1, "to_ms": now_ms, "plan_only": true, "rows": rows})
            };
            it.legal("a plan for 1,000 rows", undo(1000))
                .illegal("1,001 rows", undo(1001))
        }
        "DescribeSiteRequest" => as_site().legal("the links", json!({})),
        "DownloadRequest" => {
            store_rows(node).await?;
            let counters = list(1001, |it| json!({"key": it.to_string()}));
            as_site()
                .legal("a full page", json!({"site_id": 1, "name": "shop"}))
                .illegal(
                    "1,001 counters",
                    json!({"site_id": 1, "name": "shop", "counters": counters}),
                )
        }
        "UploadRequest" => {
            let hlc = now(node).await?.0;
            let upload = |id: u64, count| {
                let rows = list(
                    count,
                    |it| json!({"key": it.to_string(), "value": text(380)}),
                );
                json!({"site_id": 1, "name": "shop", "positions": [{"keyspace": "sales", "pages": [1]}],
                       "page": {"id": id, "keyspace": "sales", "hlc": hlc, "rows": rows}})
            };
            as_site()
                .legal("10,000 rows", upload(1, 10_000))
                .illegal("10,001 rows", upload(2, 10_001))
        }
        _ => it.legal("the usual members", json!({})),
    })
}

fn as_site() -> Examples {
    Examples {
        user: User::Site,
        ..Examples::default()
    }
}

fn binary(bytes: &[u8]) -> Value {
    json!({"base64": BASE64_STANDARD.encode(bytes)})
}

async fn now(node: &Node) -> Result<Hlc> {
    let status: v1::StatusReply = node.grpc(User::Heavy, "Admin.Status", json!({})).await?;
    Ok(Hlc(status.server_hlc))
}

async fn write(node: &Node, keyspace: &str, items: Value) -> Result<()> {
    let request =
        json!({"keyspace": keyspace, "items": items, "options": {"deadline_ms": DEADLINE_MS}});
    retry(async || {
        let reply: v1::BatchWriteReply = node
            .grpc(User::Heavy, "Kv.BatchWrite", request.clone())
            .await?;
        let error = reply.results.into_iter().find_map(|it| it.error);
        ensure!(error.is_none(), "cannot write to {keyspace}: {error:?}");
        Ok(())
    })
    .await
}

async fn store_large(node: &mut Node, count: usize) -> Result<()> {
    for key in (0..count).map(|it| format!("large-{it}")) {
        if node.lacks(&key) {
            write(
                node,
                "large",
                json!([{"key": key, "put": text(VALUE_BYTES)}]),
            )
            .await?;
        }
    }
    Ok(())
}

async fn store_medium(node: &mut Node) -> Result<()> {
    if node.lacks("medium") {
        let put = |it: usize| json!({"key": format!("medium-{it}"), "put": text(MEDIUM_BYTES)});
        write(node, "large", list(100, put)).await?;
    }
    Ok(())
}

async fn store_rows(node: &mut Node) -> Result<()> {
    if node.lacks("rows") {
        let put = |it: usize| {
            let value = json!({"number": it, "text": text(ROW_BYTES)});
            json!({"key": "p", "sort": it.to_string(), "put": value.to_string()})
        };
        write(node, "rows", list(1000, put)).await?;
    }
    Ok(())
}

async fn store_sets(node: &mut Node) -> Result<()> {
    for key in ["a", "b"] {
        if node.lacks(key) {
            let add = |it: usize| json!({"key": key, "add": format!("{it}{}", text(ROW_BYTES))});
            write(node, "sets", list(1000, add)).await?;
        }
    }
    Ok(())
}

async fn create_index(node: &mut Node) -> Result<()> {
    store_rows(node).await?;
    if node.lacks("index") {
        let order = json!([{"source": "/number", "type": "number"}]);
        let create = json!({"keyspace": "rows", "name": "by-number", "create": {"order": order}});
        let _: v1::IndexesReply = node.grpc(User::Heavy, "Kv.Indexes", create).await?;
        let query = json!({"keyspace": "rows", "index": "by-number"});
        let ready = async || node.grpc(User::Heavy, "Kv.QueryIndex", query.clone()).await;
        let _: v1::QueryIndexReply = retry(ready).await?;
    }
    Ok(())
}

async fn create_consumer(node: &mut Node) -> Result<()> {
    store_rows(node).await?;
    if node.lacks("consumer") {
        let create = json!({"name": "worker", "create": {"keyspace": "rows"}, "rows": true});
        let _: v1::ConsumersReply = node.grpc(User::Heavy, "Kv.Consumers", create).await?;
    }
    Ok(())
}

async fn backup_page(node: &mut Node) -> Result<v1::ShardPage> {
    store_rows(node).await?;
    let request = json!({"keyspace": "rows"});
    let page: v1::ShardPage = node.grpc(User::Heavy, "Admin.ReadShard", request).await?;
    ensure!(page.rows > 0, "the first page of a backup is empty");
    Ok(page)
}

/// Returns 1,000 rows in the form of a continuous backup.
async fn archived_rows(node: &mut Node) -> Result<Vec<Value>> {
    let (_, rows) = hansa_backup::page::rows(&backup_page(node).await?.page)?;
    let state = &rows.first().context("the page does not have rows")?.1;
    let state = binary(&state.to_record());
    let row = |it: usize| json!({"key": "p", "sort": it.to_string(), "state": state});
    Ok((0..1000).map(row).collect())
}
