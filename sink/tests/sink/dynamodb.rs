//! Point-in-time recovery of a table of the DynamoDB API, and undoing changes to the table and its deletion.

use std::fs;

use serde_json::{Value as Json, json};

use crate::restore::{back_up, check, mark, until_rows, url_at};
use crate::world::{World, until};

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

#[tokio::test(flavor = "multi_thread")]
async fn failed_full_backup_does_not_count_as_point_in_time_recovery() {
    let world = &World::start(false).await;
    let table = json!({
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    });
    let created = call(world, "CreateTable", table).await;
    assert!(created["TableDescription"].is_object(), "{created}");

    // A directory in place of the first shard's file makes each full backup fail after it has compared its cursor with a node.
    let archive = world.folder.path().join("archive");
    for (chain, full) in (1..=2).flat_map(|chain| (1..=100).map(move |full| (chain, full))) {
        let file = format!("keyspaces/dynamodb/{chain}/full/{full}-1/dynamodb-0000.rows");
        fs::create_dir_all(archive.join(file)).unwrap();
    }
    let _backup = world.run(&format!(
        "[[backup]]\nname = \"main\"\nto = \"file://{}\"\nkeyspaces = [\"dynamodb-catalog\", \"dynamodb\"]\n",
        archive.display()
    ));
    world
        .says("keyspace `dynamodb`: a full backup failed")
        .await;

    let request = json!({"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true}});
    for node in 0..3 {
        let url = url_at(world, 900 + node);
        let mut reply = String::new();
        until("the table at the node", async || {
            let response = call_at(&url, "UpdateContinuousBackups", request.clone()).await;
            reply = response.unwrap_or_default().to_string();
            reply.contains("ContinuousBackups")
        })
        .await;
        let expected = "no continuous backup is known to read keyspace `dynamodb`";
        assert!(reply.contains(expected), "{reply}");
    }
}
