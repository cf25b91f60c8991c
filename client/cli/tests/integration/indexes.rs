//! Secondary indexes and strong scans on real nodes, through the binary.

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
    let schema: Json = serde_json::from_str(&cluster.ok(&["config", "schema"])).unwrap();
    let described = |verb: &str, rest: &str| {
        let shown: Json =
            serde_json::from_str(&at(here, &format!("index {verb} {rest} -o json"))).unwrap();
        let mut schema = schema.clone();
        schema["$ref"] = format!("#/$defs/index%20{verb}").into();
        jsonschema::validate(&schema, &shown).unwrap();
        shown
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

    // This scan succeeds once the nodes have agreed on the stored format that indexes also need.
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
