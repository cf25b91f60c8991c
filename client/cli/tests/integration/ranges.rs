//! Range queries on real nodes, through the binary.

use crate::nodes::{Cluster, Shape};

const TWO: Shape = Shape {
    id: "ranges",
    regions: 2,
    shards: 2,
    keyspaces: &[
        ("locks", "register", "strong_only"),
        ("remote", "register", "strong_wins"),
        ("tags", "set", "strong_wins"),
        ("users", "map", "strong_wins"),
    ],
};

#[test]
fn ranges_are_listed_counted_and_forwarded() {
    let cluster = Cluster::start(TWO);
    // The first node has no replica of `remote`, so it forwards every request for that keyspace.
    let command = |words: &str| format!("kv {words} --endpoint {}", cluster.endpoints[0]);
    let kv = |words: &str| cluster.ok(&command(words).split(' ').collect::<Vec<_>>());
    let column = |words: &str, index: usize| {
        let cell = |line: &str| line.split('\t').nth(index).unwrap().to_owned();
        kv(words).lines().map(cell).collect::<Vec<_>>()
    };
    // This scan succeeds once the nodes have agreed on a format version that supports range queries.
    let descending = command("scan remote ada --descending");
    cluster.until(&descending.split(' ').collect::<Vec<_>>(), 0);

    let puts: Vec<String> = (10..70).map(|day| format!("--put {day} order")).collect();
    for customer in ["ada", "eve", "bob"] {
        kv(&format!("atomic remote {customer} {}", puts.join(" ")));
    }
    assert_eq!(
        column(
            "query remote ada --gt 20 --lte 30 --descending --limit 3",
            1
        ),
        ["30", "29", "28"]
    );
    assert_eq!(
        kv("scan remote ada --gte 68 --keys-only"),
        "ada\t68\t\nada\t69\t\n"
    );
    assert_eq!(kv("scan remote ada --prefix 2 --lt 25 --count"), "5\n");
    assert_eq!(kv("scan remote --count --limit 100"), "100\n");
    assert_eq!(kv("scan remote --count"), "180\n");
    let mut customers = column("scan remote --partition-keys", 0);
    customers.sort();
    assert_eq!(customers, ["ada", "bob", "eve"]);

    for name in ["a", "b", "c"] {
        kv(&format!("add tags ada {name}"));
        kv(&format!("put users ada value --field {name}"));
    }
    assert_eq!(kv("members tags ada --lt c --descending"), "b\na\n");
    assert_eq!(column("fields users ada --gt a --keys-only", 0), ["b", "c"]);

    let schema: serde_json::Value =
        serde_json::from_str(&cluster.ok(&["config", "schema"])).unwrap();
    for (definition, words) in [
        ("count", "members tags ada --count"),
        ("keys", "fields users ada --keys-only"),
    ] {
        let mut schema = schema.clone();
        schema["$ref"] = format!("#/$defs/kv%20{definition}").into();
        let printed = serde_json::from_str(&kv(&format!("{words} -o json"))).unwrap();
        jsonschema::validate(&schema, &printed).unwrap();
    }
}
