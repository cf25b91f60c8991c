//! Point-in-time recovery of a table of the DynamoDB API, and undoing changes to the table and its deletion.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use hansa_test_support::append_to;
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::restore::{back_up, check, mark, until_rows, url_at};
use crate::world::{Running, World, free_ports, hansa, sink, until};

/// A node without access rules accepts any well-formed signature.
const SIGNATURE: &str = "AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/dynamodb/aws4_request, \
                         SignedHeaders=host;x-amz-date, Signature=0";

/// Sends a request about the table `Orders`, and returns the response or the error.
async fn call(world: &World, operation: &str, request: Json) -> Json {
    call_at(&url_at(world, 900), operation, request)
        .await
        .unwrap()
}

/// Like [`call`], for any node. Returns `None` if the node does not respond.
pub(crate) async fn call_at(url: &str, operation: &str, mut request: Json) -> Option<Json> {
    let service = match operation {
        "DescribeStream" | "GetShardIterator" | "GetRecords" => "DynamoDBStreams",
        _ => "DynamoDB",
    };
    request["TableName"] = "Orders".into();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let sent = client
        .post(url)
        .header("content-type", "application/x-amz-json-1.0")
        .header("x-amz-target", format!("{service}_20120810.{operation}"))
        .header("x-amz-date", "20260101T000000Z")
        .header("authorization", SIGNATURE)
        .body(request.to_string());
    serde_json::from_slice(&sent.send().await.ok()?.bytes().await.ok()?).ok()
}

fn item(id: &str, state: &str) -> Json {
    json!({"id": {"S": id}, "s": {"S": state}})
}

async fn put(world: &World, id: &str, state: &str) {
    let request = json!({"Item": item(id, state)});
    until("a put", async || {
        call(world, "PutItem", request.clone()).await == json!({})
    })
    .await;
}

/// Waits until the table and its index have only this item.
async fn until_only(world: &World, expected: Json) {
    for request in [
        json!({"ConsistentRead": true}),
        json!({"IndexName": "by-state"}),
    ] {
        until("the item", async || {
            call(world, "Scan", request.clone()).await["Items"] == json!([expected])
        })
        .await;
    }
}

/// The states of item `a` in the stream, up to the state `last`.
async fn streamed_states(world: &World, last: &str) -> Vec<Json> {
    let arn = call(world, "DescribeTable", json!({})).await["Table"]["LatestStreamArn"].take();
    let described = call(world, "DescribeStream", json!({"StreamArn": arn})).await;
    let (mut iterators, mut states) = (Vec::new(), Vec::new());
    for shard in described["StreamDescription"]["Shards"].as_array().unwrap() {
        let start = json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
        iterators.push(call(world, "GetShardIterator", start).await["ShardIterator"].take());
    }
    until("the stream", async || {
        for iterator in &mut iterators {
            let page = call(world, "GetRecords", json!({"ShardIterator": iterator})).await;
            if let Some(records) = page["Records"].as_array() {
                let images = records.iter().map(|it| &it["dynamodb"]["NewImage"]);
                states.extend(
                    images
                        .filter(|it| it["id"]["S"] == "a")
                        .map(|it| it["s"]["S"].clone()),
                );
                *iterator = page["NextShardIterator"].clone();
            }
        }
        states.contains(&last.into())
    })
    .await;
    states
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_brings_back_items_and_a_deleted_table() {
    let world = &World::start(false).await;
    let key = |name| json!([{"AttributeName": name, "KeyType": "HASH"}]);
    let table = json!({
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": (["id", "s"].map(|it| json!({"AttributeName": it, "AttributeType": "S"}))),
        "KeySchema": key("id"),
        "GlobalSecondaryIndexes": [{"IndexName": "by-state", "KeySchema": key("s"), "Projection": {"ProjectionType": "ALL"}}],
        "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"},
    });
    let _backup = back_up(world, &["dynamodb-catalog", "dynamodb"], "").await;
    let created = call(world, "CreateTable", table).await;
    assert!(created["TableDescription"].is_object(), "{created}");
    let undo = |keyspace: &str, from: &str, to: &str| {
        check(
            world,
            0,
            format!("undo archive {keyspace} --from {from} --to {to} --yes"),
            "",
        );
    };

    put(world, "a", "open").await;
    let from = mark().await;
    put(world, "a", "damaged").await;
    put(world, "b", "damaged").await;
    undo("dynamodb", &from, &mark().await);
    until_only(world, item("a", "open")).await;
    put(world, "a", "paid").await;
    assert_eq!(
        streamed_states(world, "paid").await,
        ["open", "damaged", "paid"]
    );

    let from = mark().await;
    call(world, "DeleteTable", json!({})).await;
    until_rows(world, "dynamodb", &[]).await;
    let to = mark().await;
    undo("dynamodb-catalog", &from, &to);
    undo("dynamodb", &from, &to);
    until_only(world, item("a", "paid")).await;
}

/// Starts a cluster of one node with the DynamoDB API. A demo would only pretend to have a backup. Returns the node, and the URLs of its
/// client port and its DynamoDB port.
async fn start_single_node(folder: &Path) -> (Running, String, String) {
    let base = free_ports();
    let [client, peer, api] = [0, 1, 2].map(|it| format!("127.0.0.1:{}", base + it));
    let topology = format!(
        "cluster_id = \"single\"\nepoch = 1\n[[regions]]\nname = \"home\"\n\
         nodes = [{{ name = \"only\", peer_address = \"{peer}\", client_address = \"{client}\" }}]\n\
         [[keyspaces]]\nname = \"default\"\ntype = \"register\"\n"
    );
    fs::write(folder.join("topology.toml"), topology).unwrap();
    let run = |arguments: String| {
        let mut command = Command::new(std::path::absolute(hansa()).unwrap());
        command.env_clear().current_dir(folder);
        command.args(arguments.split(' '));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let node = run(format!(
        "serve --node only --data-dir data --topology topology.toml --listen {client} --peer-listen {peer} \
         --dynamodb-listen {api} --metrics-listen off"
    ))
    .spawn();
    let node = Running(node.unwrap());
    until("the keyspaces of the DynamoDB API", async || {
        let status = run(format!("dynamodb init --endpoint {client}")).status();
        status.unwrap().success()
    })
    .await;
    (node, format!("http://{client}"), format!("http://{api}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_full_backup_does_not_count_as_point_in_time_recovery() {
    let folder = TempDir::new().unwrap();
    let folder = folder.path();
    let (_node, endpoint, url) = start_single_node(folder).await;
    let table = json!({
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    });
    until("the table", async || {
        let created = call_at(&url, "CreateTable", table.clone()).await;
        created.is_some_and(|it| it["TableDescription"].is_object())
    })
    .await;

    // A directory in place of the first shard's file makes each full backup fail after it has compared its cursor with a node.
    let archive = folder.join("archive");
    for (chain, full) in (1..=2).flat_map(|chain| (1..=100).map(move |full| (chain, full))) {
        let file = format!("keyspaces/dynamodb/{chain}/full/{full}-1/dynamodb-0000.rows");
        fs::create_dir_all(archive.join(file)).unwrap();
    }
    let sinks = format!(
        "format = 1\nendpoints = {{ home = \"{endpoint}\" }}\n[[backup]]\nname = \"main\"\nto = \"file://{}\"\n\
         keyspaces = [\"dynamodb-catalog\", \"dynamodb\"]\n",
        archive.display()
    );
    fs::write(folder.join("sinks.toml"), sinks).unwrap();
    let log = folder.join("said");
    let mut backup = sink(folder);
    backup.args(["run", "sinks.toml"]).stderr(append_to(&log));
    let _backup = Running(backup.spawn().unwrap());
    until("a failed full backup", async || {
        let said = fs::read_to_string(&log).unwrap();
        said.contains("keyspace `dynamodb`: a full backup failed")
    })
    .await;

    let request = json!({"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true}});
    let reply = call_at(&url, "UpdateContinuousBackups", request).await;
    let reply = reply.unwrap().to_string();
    let expected = "no continuous backup is known to read keyspace `dynamodb`";
    assert!(reply.contains(expected), "{reply}");
}
