//! Checks that everything that version 0.3.0 added to the stored format is still readable and usable. `release_0_3.sh` wrote the
//! archive with that version. See `node/tests/stored/README.md`.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value as Json, json};

use super::release::{self, DynamoDb, LoneNode, listed};
use crate::security::bank::{Bank, wait_until};

#[test]
fn data_of_release_0_3_is_readable_and_usable() {
    let mut bank = release::open("release_0_3.tar.gz", check_local_data, (1, "name no level"));
    release::until_healthy(&bank);
    check_access_rules(&bank);
    let dynamodb = DynamoDb::new(&bank);
    check_items(&dynamodb);
    expire_ticket(&dynamodb);
    release::check_transactions(&bank);
    check_indexes(&bank);
    check_regional_keyspace(&bank);
    // The consumer must deliver its parked change and its unread change, and skip the finished change between them.
    assert_eq!(release::pull_mails(&bank, 2), ["parked", "unread"]);
    release::check_site_upload(&mut bank);
    check_stream(&dynamodb);
    check_time_to_live(&dynamodb);
}

fn check_local_data(lone: &LoneNode<'_>) {
    lone.lists("value", "kv get plans ada", &["pro"]);
    lone.lists("value", "kv get plans ben", &["free"]);
    let finds =
        |query: &str, keys: &[&str]| lone.lists("key", &format!("index query {query}"), keys);
    finds("orders by-status open", &["3", "1"]);
    finds("orders by-status paid", &["2"]);
    finds("users by-email ada@example.com", &["ada"]);
    finds("users by-email ben@example.com", &["ben"]);
    finds("users by-email old@example.com", &[]);
    if lone.name() == "us" {
        let large = ["1", "2", "3", "4", "5", "6"].map(|it| it.repeat(400_000));
        assert!(
            lone.history("value", "scans") == large,
            "large changes differ"
        );
    }
}

fn check_access_rules(bank: &Bank) {
    let rules = bank.ends("access show", 0, &bank.read("app.id"));
    assert!(rules.contains("purpose = \"marketing\""), "{rules}");
    let get = format!("HANSA_TOKEN={} kv get orders 1", bank.token("campaigns"));
    assert_eq!(listed(bank, "value", &get), [r#"{"status":"open"}"#]);
}

fn check_indexes(bank: &Bank) {
    for index in ["orders by-status", "users by-email"] {
        bank.ok(&format!("index verify {index}"));
    }
    bank.ok(r#"kv put orders 4 {"status":"open","total":10} --level strong"#);
    let query = "index query orders by-status open --level strong";
    assert_eq!(listed(bank, "key", query), ["3", "4", "1"]);

    let put = |name: &str| format!(r#"kv put users eva {{"email":"{name}@example.com"}}"#);
    bank.ends(&put("ada"), 3, "NOT_UNIQUE");
    bank.ends(&put("ben"), 3, "NOT_UNIQUE");
    // This value is free, because `ben` changed its address.
    bank.ok(&put("old"));
}

fn check_regional_keyspace(bank: &Bank) {
    bank.ends(
        "kv get plans ada --level strong @de",
        3,
        "LEVEL_NOT_SUPPORTED",
    );
    bank.ok("kv cas plans ada max --if-value pro --level regional @de");
    bank.until("kv get plans ada --level regional @us", 0, "max");
}

fn check_items(dynamodb: &DynamoDb) {
    assert_eq!(dynamodb.get("Tickets", "1"), stored_ticket());
    let cart = json!({"id": {"S": "ada"}, "goods": {"SS": ["tea"]}});
    assert_eq!(dynamodb.get("Carts", "ada"), cart);
    let query = json!({
        "TableName": "Tickets",
        "IndexName": "by-holder",
        "KeyConditionExpression": "holder = :holder",
        "ExpressionAttributeValues": {":holder": {"S": "ada"}},
    });
    let found = dynamodb.call("Query", &query);
    assert_eq!(found["Items"], json!([stored_ticket()]));
}

/// Replaces the stored ticket with an expired ticket. The next two checks wait for the effects of this write.
fn expire_ticket(dynamodb: &DynamoDb) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let item = json!({"id": {"S": "1"}, "ends": {"N": (now.as_secs() - 60).to_string()}});
    dynamodb.call("PutItem", &json!({"TableName": "Tickets", "Item": item}));
}

/// The stream's first record has the stored ticket as its old image.
fn check_stream(dynamodb: &DynamoDb) {
    let arn = dynamodb.stream_arn("Tickets");
    // In stored format 5, each of the two stored shards becomes the parent of a new shard.
    wait_until(|| {
        let shards = dynamodb.shards(&arn);
        let is_parent = |shard: &&Json| {
            shards
                .iter()
                .any(|it| it["ParentShardId"] == shard["ShardId"])
        };
        match shards.iter().filter(is_parent).count() {
            2 => Ok(()),
            _ => Err(format!("the stored shards lack children: {shards:?}")),
        }
    });
    dynamodb.wait_for_old_image(&arn, &stored_ticket());
}

fn check_time_to_live(dynamodb: &DynamoDb) {
    wait_until(|| match dynamodb.get("Tickets", "1") {
        Json::Null => Ok(()),
        item => Err(format!("an expired item was not deleted: {item}")),
    });
}

fn stored_ticket() -> Json {
    json!({"id": {"S": "1"}, "holder": {"S": "ada"}, "price": {"N": "12.5"}})
}
