//! `hansa kv transact`.

use std::process::Output;

use hansa_client::Applied;
use hansa_client::fake::Fault;
use serde_json::Value as Json;

use super::{World, code, err, json, out};

const TRANSFER: &str = r#"{"items": [
  {"keyspace": "profiles", "key": "anna", "at_least": 30, "add": -30},
  {"keyspace": "profiles", "key": "bert", "add": "30", "read": true}
]}"#;

fn transact(world: &World, options: &[&str], input: impl AsRef<[u8]>) -> Output {
    std::fs::write(world.folder.path().join("request.json"), input).unwrap();
    world.run(&[&["kv", "transact", "request.json"], options].concat())
}

fn with_balance(balance: &str) -> World {
    let world = World::new();
    world.run(&["kv", "put", "profiles", "anna", balance]);
    world
}

fn one_item(fields: &str) -> String {
    format!(r#"{{"items": [{{"keyspace": "profiles", "key": "k", {fields}}}]}}"#)
}

/// Parses output, and checks it against this definition of the schema.
fn described(world: &World, definition: &str, text: &str) -> Json {
    let mut schema = json(out(&world.run(&["config", "schema"])));
    schema["$ref"] = format!("#/$defs/{definition}").into();
    let shown = json(text);
    jsonschema::validate(&schema, &shown).unwrap();
    shown
}

#[test]
fn transact_prints_reads_writes_and_failed_items() {
    let world = with_balance("70");
    let plain = world.fed(&["kv", "transact", "-"], TRANSFER.as_bytes());
    let without_etags = out(&plain)
        .lines()
        .map(|it| it.rsplit_once('\t').unwrap().0);
    let expected = [
        "written\tprofiles\tanna\t\t\t40",
        "read\tprofiles\tbert\t\t\t\\absent",
        "written\tprofiles\tbert\t\t\t30",
    ];
    assert_eq!(without_etags.collect::<Vec<_>>(), expected);

    let second = transact(&world, &["-o", "json"], TRANSFER);
    let items = &described(&world, "kv%20transact", out(&second))["items"];
    assert_eq!(items[0].get("read"), None);
    assert_eq!(items[1]["read"]["value"], "30");
    assert_eq!(items[1]["written"]["value"], "60");

    let failed = transact(&world, &[], TRANSFER);
    assert_eq!(code(&failed), 1);
    assert!(err(&failed).contains("items[0] (profiles anna): CONDITION_FAILED"));
    let failed = transact(&world, &["-o", "json"], TRANSFER);
    let error = &described(&world, "error", err(&failed))["error"];
    assert_eq!(error["failed_items"][0]["current"]["value"], "10");

    world.refuse("CONTENDED", Applied::No);
    assert_eq!(code(&transact(&world, &[], TRANSFER)), 3);
}

#[test]
fn transact_with_a_request_id_applies_once_and_prints_no_rows() {
    let mut world = with_balance("70");
    world.cluster.nodes.truncate(1);
    world.cluster.nodes[0].fault(Fault::BreakAfter);
    world.cluster.nodes[0].fault(Fault::Refuse {
        reason: "CONTENDED",
        code: 14,
        applied: Applied::No,
        retry_after_ms: 0,
    });
    let options = ["--region", "us-east", "-o", "json"];
    let unknown = transact(&world, &options, TRANSFER);
    assert_eq!(code(&unknown), 4, "{}", err(&unknown));
    let error = json(err(&unknown));
    let id = error["error"]["unfinished"].as_str().unwrap();
    let text = error.to_string();
    assert!(
        text.contains("add --request-id") && !text.contains("kv get"),
        "{text}"
    );
    let again = transact(
        &world,
        &[&options[..], &["--request-id", id]].concat(),
        TRANSFER,
    );
    let reply = described(&world, "kv%20transact", out(&again));
    assert!(reply["replayed"] == true && reply.get("items").is_none());
    assert_eq!(world.cluster.executed(), 2);
}

#[test]
fn transact_reads_files_from_windows() {
    let world = with_balance("90");
    let text = format!("\u{feff}{}\r\n", TRANSFER.replace('\n', "\r\n"));
    let text = text.replace("bert", "bj\u{f6}rn");
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for input in [text.into_bytes(), little, big] {
        assert_eq!(code(&transact(&world, &[], input)), 0);
    }
    assert_eq!(
        out(&world.run(&["kv", "get", "profiles", "bj\u{f6}rn"])),
        "90"
    );
}

#[test]
fn transact_accepts_binary_values_and_its_own_etags() {
    let world = World::new();
    let put = transact(
        &world,
        &["-o", "json"],
        one_item(r#""put": {"base64": "/w=="}"#),
    );
    let etag = &json(out(&put))["items"][0]["written"]["etag"];
    let hex = r#"{"items": [{"keyspace": "profiles", "key": "6b", "value": "ff"}]}"#;
    assert_eq!(code(&transact(&world, &["--hex"], hex)), 0);
    assert_eq!(
        code(&transact(
            &world,
            &[],
            one_item(r#""value_base64": "/w==""#)
        )),
        0
    );
    let delete = one_item(&format!(r#""etag": {etag}, "delete": true"#));
    assert_eq!(code(&transact(&world, &[], &delete)), 0);
    assert_eq!(code(&transact(&world, &[], &delete)), 1);
}

#[test]
fn transact_rejects_invalid_input_without_sending() {
    let world = World::new();
    for (input, problem) in [
        (String::new(), "expected a JSON object"),
        (TRANSFER.repeat(2), "trailing characters"),
        (TRANSFER.replace("bert", "anna"), "same row"),
        (
            one_item(r#""put": "1", "if_value": "0""#),
            "unknown field `if_value`",
        ),
        (
            one_item(r#""put": "1", "put": "2""#),
            "duplicate field `put`",
        ),
        (one_item(r#""put": "1", "etag": null"#), "expected a string"),
        (one_item(r#""put": "1", "at_least": null"#), "whole number"),
        (one_item(r#""put": "1", "etag": "xy""#), "not hexadecimal"),
        (
            one_item(r#""put": {"base64": "", "base64": ""}"#),
            "expected a string",
        ),
        (one_item(r#""put": ["abcd"]"#), "expected a string"),
        (one_item(r#""put": "1", "add": 1"#), "several changes"),
        (one_item(r#""add": 1.5"#), "whole number"),
        (one_item(r#""delete": false"#), "must be true"),
        (
            one_item(r#""add": 1, "field": {"counter": "n"}"#),
            "register field",
        ),
    ] {
        let output = transact(&world, &[], &input);
        assert_eq!(code(&output), 2, "{input}");
        assert!(err(&output).contains(problem), "{input}: {}", err(&output));
    }
    assert_eq!(
        code(&transact(&world, &["--level", "eventual"], TRANSFER)),
        2
    );
    assert!(world.cluster.seen().is_empty());
}
