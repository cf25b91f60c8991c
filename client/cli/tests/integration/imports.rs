//! `kv import` on real nodes, which have all keyspace types and levels. `kv/imports.rs` tests the input formats.

use std::process::Output;

use crate::nodes::{Cluster, Shape, code, err, topology};

const SHAPE: Shape = Shape {
    id: "imports",
    regions: 1,
    shards: 2,
    keyspaces: &[
        ("locks", "register", "strong_only"),
        ("profiles", "register", "strong_wins"),
        ("drafts", "multi", "strong_wins"),
        ("stock", "counter", "strong_wins"),
        ("stock-2", "counter", "strong_wins"),
        ("users", "map", "strong_wins"),
        ("users-2", "map", "strong_wins"),
    ],
};

fn ok(cluster: &Cluster, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    cluster.ok(&words)
}

fn import(cluster: &Cluster, input: &str, options: &str) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), input).unwrap();
    let mut words = vec!["kv", "import", file.path().to_str().unwrap()];
    words.extend(options.split(' '));
    cluster.hansa(&words)
}

#[test]
fn import_copies_an_export_into_another_keyspace_that_can_hold_it() {
    let cluster = Cluster::start(SHAPE);
    for write in [
        "incr stock TEA 5",
        "incr users ada 2 --field visits",
        "put users ada Visby --field town",
        "put drafts letter hers",
        "put drafts letter his",
    ] {
        ok(&cluster, &format!("kv {write}"));
    }
    let export = |keyspace: &str| ok(&cluster, &format!("kv export {keyspace}"));
    for old in ["stock", "users"] {
        let (rows, new) = (export(old), format!("{old}-2"));
        let copied = import(&cluster, &rows, &format!("--keyspace {new}"));
        assert_eq!(code(&copied), 0, "{}", err(&copied));
        assert_eq!(export(&new), rows.replace(old, &new));
        assert_eq!(export(old), rows);
    }

    for (old, problem) in [
        ("stock", "needs type counter or quota"),
        ("users", "needs type map"),
        ("drafts", "line 2 repeats line 1"),
    ] {
        let rejected = import(&cluster, &export(old), "--keyspace profiles");
        assert_eq!(code(&rejected), 2, "{}", err(&rejected));
        assert!(err(&rejected).contains(problem), "{}", err(&rejected));
    }
    assert_eq!(export("profiles"), "");
}

#[test]
fn import_without_a_level_applies_every_record_once_in_strong_keyspaces() {
    let mut settings = topology(Shape {
        regions: 3,
        ..SHAPE
    });
    for keyspace in settings
        .keyspaces
        .iter_mut()
        .filter(|it| it.value_type != "multi")
    {
        keyspace.default_level = "strong".to_owned();
    }
    let cluster = Cluster::start_of(&settings, |_| {});
    cluster.until(&["kv", "scan", "locks", "--level", "strong"], 0);
    let rows = (0..300).map(|number| format!("{number},TEA,2\n"));
    let table = format!("id,article,pieces\n{}", rows.collect::<Vec<_>>().concat());
    for options in [
        "--keyspace profiles --key id",
        "--keyspace stock --key article --amount pieces",
    ] {
        let done = import(&cluster, &table, options);
        assert_eq!(code(&done), 0, "{}", err(&done));
    }
    let count = ok(&cluster, "kv scan profiles --count --level strong");
    assert_eq!(count.trim(), "300");
    assert_eq!(ok(&cluster, "kv get stock TEA").trim(), "600");
}
