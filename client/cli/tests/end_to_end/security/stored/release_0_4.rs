//! Checks that everything that version 0.4.0 added to the stored format is still readable and usable. `release_0_4.sh` wrote the
//! archive with that version. See `node/tests/stored/README.md`.

use serde_json::{Value as Json, json};

use super::release::{self, DynamoDb, LoneNode, listed, objects};
use crate::security::bank::{Bank, FR};
use crate::security::consumers::call;

/// The expiration times of the rows in `holds`, in the order of their writes.
const EXPIRY_MS: [u64; 4] = [
    2_051_049_604_575,
    2_051_049_604_618,
    2_051_049_604_685,
    2_051_049_604_794,
];

#[test]
fn data_of_release_0_4_is_readable_and_usable() {
    // The nodes find the row `seven` on their own. The report would list any other problem first.
    let report = (1, "nodes=3;;;0;3\nWARNING: the unique index");
    let mut bank = release::open("release_0_4.tar.gz", check_local_data, report);
    check_dropped_keyspace(&bank);
    check_restore_record(&bank);
    check_sessions(&bank);
    release::check_transactions(&bank);
    check_unique_index(&bank);
    check_consumer(&bank);
    release::check_site_upload(&mut bank);
    let dynamodb = DynamoDb::new(&bank);
    check_retried_writes(&bank, &dynamodb);
    check_streams(&dynamodb);
}

fn check_local_data(lone: &LoneNode<'_>) {
    let name = lone.name();
    // Two batch writes and a put.
    assert_eq!(
        lone.history("key", "letters"),
        ["a", "b", "c", "a", "d", "e"],
        "{name}"
    );
    assert_eq!(
        lone.history("value", "letters"),
        ["1", "2", "3", "4", "5", "6"],
        "{name}"
    );
    lone.lists("value", "kv scan letters", &["4", "2", "3", "5", "6"]);

    // Each row was written with a TTL, and then with `keep_ttl`. Unlike the rows, their history remains after they expire in 2034.
    assert_eq!(
        lone.history("expires_at_ms", "holds"),
        EXPIRY_MS.repeat(2),
        "{name}"
    );

    // Each transaction of a group has its own change.
    let counts: Vec<String> = (1..=12_u8).map(|it| it.to_string()).collect();
    assert_eq!(lone.history("value", "users count"), counts, "{name}");
    lone.lists("value", "kv get users count", &["12"]);

    lone.lists("key", "index query users by-email", &["ada"]);
    lone.lists("value", "kv get users seven", &[r#"{"email":7}"#]);
    lone.lists("value", "kv get invoices first", &["saved"]);
    lone.lists("value", "kv get invoices second", &["saved"]);
}

/// This check must run first. The keyspace's 24 hours have passed, so the nodes purge it a minute after their startup.
fn check_dropped_keyspace(bank: &Bank) {
    let status = objects(bank, "topology status");
    assert_eq!(
        status[0]["dropped"],
        json!({"drafts": 1_735_776_004_958_u64})
    );
    bank.ends("kv get drafts ada", 3, "no such keyspace");
    bank.ok("keyspace undrop drafts");
    bank.until("kv get drafts ada --level strong", 0, "unsent");
}

fn check_restore_record(bank: &Bank) {
    let record = &release::keyspace(bank, "invoices")["restore"];
    assert_eq!(record["cluster"], "second");
    assert_eq!(record["keyspace"], "invoices");
    assert_eq!(record["to_ms"], 1_735_689_601_294_u64);
    assert_eq!(record["finished_ms"], 1_735_689_602_613_u64);
}

/// The cluster must accept its own stored session token, and recognize the tokens of both predecessors in the restore record.
fn check_sessions(bank: &Bank) {
    let get = |cluster: &str, keyspace: &str, key: &str| {
        let token: Json = bank.read(&format!("{cluster}.session")).parse().unwrap();
        let options = json!({"level": "session", "session_token": token});
        let request = json!({"keyspace": keyspace, "key": key, "options": options});
        call(bank, FR, None, "get", &request)
    };
    let reply = get("release", "letters", "e");
    assert_eq!(reply["value"], "6", "{reply}");
    for (cluster, time) in [
        ("first", "an unknown time"),
        ("second", "2025-01-01T00:00:01Z"),
    ] {
        let reply = get(cluster, "invoices", cluster);
        assert_eq!(reply["reason"], "SESSION_LOST", "{reply}");
        assert!(reply["message"].as_str().unwrap().contains(time), "{reply}");
    }
}

fn check_unique_index(bank: &Bank) {
    let list = objects(bank, "index list users");
    let index = &list[0]["indexes"][0];
    assert_eq!(index["require_json"], true, "{index}");
    assert_eq!(index["state"], "ready", "{index}");
    bank.ends(
        r#"kv put users eva {"email":"ada@example.com"}"#,
        3,
        "NOT_UNIQUE",
    );
    bank.ends(r#"kv put users eva {"email":NaN}"#, 3, "INVALID");
    // The row `seven` has the number 7 in the string field, so it is not indexed and does not conflict.
    bank.ok(r#"kv put users eva {"email":"7"}"#);
    let query = "index query users by-email 7 --level strong";
    assert_eq!(listed(bank, "key", query), ["eva"]);

    // The row `nan` is older than the index, and is not valid JSON. Both rows that are not indexed can be repaired.
    bank.ends("index verify users by-email", 1, "  nan");
    for key in ["nan", "seven"] {
        bank.ok(&format!(
            r#"kv put users {key} {{"email":"{key}@example.com"}}"#
        ));
    }
    bank.until("index verify users by-email", 0, "");
    release::until_healthy(bank);
}

fn check_consumer(bank: &Bank) {
    // Creating an existing consumer succeeds only with its stored settings.
    let create = "consumer create mails letters --level stable";
    bank.ends(create, 3, "CONSUMER_EXISTS");
    bank.ok(&format!("{create} --writers-only"));
    // The second change of `a` waits until the first change is acknowledged.
    assert_eq!(release::pull_mails(bank, 5), ["1", "2", "3", "5", "6"]);
}

fn item(id: &str, uses: &str) -> Json {
    json!({"id": {"S": id}, "uses": {"N": uses}})
}

/// The row of an item remembers its write, so a third attempt of the stored call must not apply it again.
fn check_retried_writes(bank: &Bank, dynamodb: &DynamoDb) {
    let update: Json = bank.read("Visits.update").parse().unwrap();
    let headers = [
        "amz-sdk-invocation-id: Visits",
        "amz-sdk-request: attempt=3; max=3",
    ];
    dynamodb.call_with_headers("UpdateItem", &update, &headers);
    for table in ["Visits", "Tickets", "Carts"] {
        assert_eq!(dynamodb.get(table, "ada"), item("ada", "1"), "{table}");
    }
    assert_eq!(dynamodb.get("Visits", "ben"), item("ben", "5"));
}

/// The streams of a global table and of a regional table must keep their shards, and continue after their expired records.
fn check_streams(dynamodb: &DynamoDb) {
    for (table, prefix) in [
        ("Tickets", "shardId-00000001735689606278-0002000"),
        ("Carts", "shardId-00000001735689606340-0003010"),
    ] {
        let put = json!({"TableName": table, "Item": item("ada", "2")});
        dynamodb.call("PutItem", &put);
        let arn = dynamodb.stream_arn(table);
        let shards = dynamodb.shards(&arn);
        let ids: Vec<_> = shards.iter().map(|it| it["ShardId"].clone()).collect();
        assert_eq!(ids, [format!("{prefix}0"), format!("{prefix}1")]);
        dynamodb.wait_for_old_image(&arn, &item("ada", "1"));
    }
}
