//! Secondary indexes and strong scans on real nodes, through the binary.

use std::process::Output;

use serde_json::{Value as Json, json};

use crate::nodes::{Cluster, Shape, code, err};

const THREE: Shape = Shape {
    id: "indexes",
    regions: 3,
    shards: 2,
    keyspaces: &[
        ("locks", "register", "strong_only"),
        ("orders", "register", "strong_wins"),
    ],
};

/// More rows than the command requests in one page.
const ORDERS: usize = 1005;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command that must exit with this code.
fn output_of(cluster: &Cluster, line: &str, wanted: i32) -> Output {
    let output = cluster.hansa(&words(line));
    assert_eq!(code(&output), wanted, "{line}: {output:?}");
    output
}

/// Like [`output_of`], but joins both output streams.
fn text_of(cluster: &Cluster, line: &str, wanted: i32) -> String {
    let output = output_of(cluster, line, wanted);
    String::from_utf8_lossy(&output.stdout).into_owned() + &err(&output)
}

/// Like [`output_of`], but returns the JSON, which must match the schema of the command.
fn json_of(cluster: &Cluster, line: &str, wanted: i32) -> Json {
    let output = output_of(cluster, &format!("{line} -o json"), wanted);
    let shown: Json = serde_json::from_slice(&output.stdout).unwrap();
    let mut schema: Json = serde_json::from_str(&cluster.ok(&["config", "schema"])).unwrap();
    schema["$ref"] = format!("#/$defs/{}", words(line)[..2].join("%20")).into();
    jsonschema::validate(&schema, &shown).unwrap();
    shown
}

#[test]
fn indexes_and_strong_scans_work_across_regions() {
    let mut cluster = Cluster::start(THREE);
    let (here, there) = (&cluster.endpoints[0], &cluster.endpoints[2]);
    let at =
        |endpoint: &str, line: &str| cluster.ok(&words(&format!("{line} --endpoint {endpoint}")));
    let keys = |endpoint: &str, line: &str| {
        let key = |row: &str| row.split('\t').next().unwrap().to_owned();
        at(endpoint, line).lines().map(key).collect::<Vec<_>>()
    };
    let described = |verb: &str, rest: &str| {
        json_of(
            &cluster,
            &format!("index {verb} {rest} --endpoint {here}"),
            0,
        )
    };

    let folder = tempfile::tempdir().unwrap();
    let (file, session) = (folder.path().join("orders"), folder.path().join("session"));
    let order = |number: usize| {
        format!(
            "{}\n",
            json!({"id": number.to_string(), "status": "open", "placed": number})
        )
    };
    std::fs::write(&file, (0..ORDERS).map(order).collect::<String>()).unwrap();
    at(
        here,
        &format!(
            "kv import {} --keyspace orders --key id --level eventual",
            file.display()
        ),
    );
    let session = format!("--level session --session {}", session.display());
    at(here, &format!("kv put orders malformed {{ {session}"));

    // Wait until the new cluster serves strong requests.
    cluster.until(&words("kv scan locks --level strong"), 0);
    let definition = "orders by-status --match /status:string --order /placed:number";
    assert_eq!(
        described("create", &format!("{definition} --wait"))["changed"],
        true
    );
    assert_eq!(described("list", "orders")["indexes"][0]["ready"], true);
    let other = cluster.hansa(&words("index create orders by-status --match /town:string"));
    assert!(
        code(&other) == 3 && err(&other).contains("index drop"),
        "{}",
        err(&other)
    );

    let query = "index query orders by-status open";
    let all: Vec<String> = (0..ORDERS).map(|it| it.to_string()).collect();
    for level in ["--level eventual", &session, "--level strong"] {
        assert_eq!(keys(here, &format!("{query} {level}")), all, "{level}");
    }
    let before_ten = "--gt -1 --descending --start-after 10 --start-after-order 10 --limit 2";
    assert_eq!(keys(here, &format!("{query} {before_ten}")), ["9", "8"]);
    let ninth = described("query", "orders by-status open --order 9");
    assert_eq!(ninth["rows"][0]["key"], "9");
    let verified = described("verify", "orders by-status");
    assert_eq!(verified["invalid_json_rows"][0]["key"], "malformed");
    let nodes = verified["nodes"].as_array().unwrap();
    assert!(
        nodes.len() == 3 && nodes.iter().any(|it| it["entries"] == ORDERS),
        "{verified}"
    );

    let scanned = keys(here, "kv scan orders --keys-only");
    let slices =
        ["0/2", "1/2"].map(|it| keys(here, &format!("kv scan orders --keys-only --slice {it}")));
    assert_eq!(slices.concat(), scanned);
    let rest = format!("kv scan orders --keys-only --start-after {}", scanned[2]);
    assert_eq!(keys(here, &rest), scanned[3..]);

    at(there, "kv put orders cart tea --sort 1 --level strong");
    assert_eq!(at(here, "kv clear orders cart --level strong"), "1\n");
    assert_eq!(at(there, "kv query orders cart --level strong"), "");

    assert_eq!(described("drop", "orders by-status")["changed"], true);
    let dropped = cluster.hansa(&words(&format!("{query} --endpoint {here}")));
    assert!(
        code(&dropped) == 3 && err(&dropped).contains("UNKNOWN_INDEX"),
        "{}",
        err(&dropped)
    );

    at(
        here,
        "index create locks by-value --match value:string --wait",
    );
    let verify = format!("index verify locks by-value --endpoint {here} --timeout 5s");
    cluster.stop(2..);
    let unchecked = cluster.hansa(&words(&verify));
    assert_eq!(code(&unchecked), 1, "{}", err(&unchecked));
}

/// Starts one node, and waits until it serves strong requests.
fn start_with_users(id: &'static str, is_strong_only: bool) -> Cluster {
    const LOCKS: (&str, &str, &str) = ("locks", "register", "strong_only");
    let cluster = Cluster::start(Shape {
        id,
        regions: 1,
        shards: 2,
        keyspaces: match is_strong_only {
            true => &[LOCKS, ("users", "register", "strong_only")],
            false => &[LOCKS, ("users", "register", "strong_wins")],
        },
    });
    cluster.until(&words("kv scan locks --level strong"), 0);
    cluster
}

#[test]
fn unique_index_reports_duplicates_rejects_writes_and_is_restored() {
    let home = start_with_users("home", true);
    let put = |cluster: &Cluster, row: &str| {
        let line = format!("kv put users {row} --level strong");
        cluster.until(&words(&line), 0);
    };
    put(&home, "ada a@x");
    put(&home, "ben a@x");
    let create = "index create users by-email --match value:string --unique";
    let list = "index query users by-email --duplicates --level strong";
    let verify = "index verify users by-email";
    assert_eq!(json_of(&home, create, 1)["duplicates"], 1);
    let listed = json_of(&home, "index list users", 0);
    assert_eq!(listed["indexes"][0]["state"], "duplicates");
    let advice = text_of(&home, verify, 1);
    assert!(advice.contains(list) && advice.contains(create), "{advice}");

    let found = json_of(&home, list, 0);
    let [duplicate] = found["rows"].as_array().unwrap().as_slice() else {
        panic!("{found}");
    };
    put(
        &home,
        &format!("{} b@x", duplicate["key"].as_str().unwrap()),
    );
    assert!(text_of(&home, create, 0).contains("and ready"));
    assert_eq!(json_of(&home, verify, 0)["verified"], true);

    // These rows are older than the index, which cannot check them.
    let by_id = "index create locks by-id --match /id:string --unique";
    let nan = r#"kv put locks json/ida {"id":"a","x":NaN} --level strong"#;
    let number = r#"kv put locks json/joe {"id":4711} --level strong"#;
    for line in ["kv delete locks ready --level strong", nan, number] {
        home.ok(&words(line));
    }
    let with_options = format!("{by_id} --require-json --require-types");
    for command in [by_id, &with_options, "index verify locks by-id"] {
        let warned = text_of(&home, command, 1);
        for part in [
            "1 row is not valid JSON",
            "1 row has a field of another type",
        ] {
            assert!(warned.contains(part), "{warned}");
        }
    }
    assert!(text_of(&home, nan, 3).contains("not valid JSON"));
    assert!(text_of(&home, number, 3).contains("`/id` must have the type string"));
    let verified = json_of(&home, "index verify locks by-id", 1);
    assert_eq!(verified["invalid_json_rows"][0]["key"], "json/ida");
    assert_eq!(verified["wrong_type_rows"][0]["key"], "json/joe");

    let rejected = text_of(&home, "kv put users cem a@x --level strong", 3);
    for part in ["NOT_UNIQUE", "`by-email`", "applied: no", "index query"] {
        assert!(rejected.contains(part), "{rejected}");
    }
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let line = |key: &str, value: &str| json!({"keyspace": "users", "key": key, "op": "put", "value": value});
    let (file, lines) = (path("users"), [line("cem", "c@x"), line("dan", "b@x")]);
    std::fs::write(&file, format!("{}\n{}\n", lines[0], lines[1])).unwrap();
    let stopped = text_of(&home, &format!("kv import {file} --level strong"), 6);
    assert!(stopped.contains("line 2: NOT_UNIQUE"), "{stopped}");

    let (first, second) = (path("first"), path("second"));
    home.ok(&["backup", "create", &first, "users"]);
    let restore = format!("backup restore {first} --timeout 3s");
    let refused = text_of(&start_with_users("weak", false), &restore, 2);
    assert!(refused.contains("mixing=strong_only"), "{refused}");

    // The restore creates the index, whose check finds the row that the other cluster already has.
    let away = start_with_users("away", true);
    put(&away, "eva c@x");
    let restored = json_of(&away, &restore, 6);
    assert_eq!(restored["created_indexes"], 1);
    let warning = restored["index_warnings"][0].as_str().unwrap();
    assert!(warning.contains(list), "{warning}");

    // That row also makes the ready index of the first cluster repeat its check.
    away.ok(&["backup", "create", &second, "users"]);
    let merged = text_of(&home, &format!("backup restore {second}"), 6);
    assert!(merged.contains("found 1 duplicate."), "{merged}");
}
