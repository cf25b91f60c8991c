//! Value types on real nodes, through the binary.

use std::time::Instant;

use crate::nodes::{Cluster, PATIENCE, Shape, code, err};

const THREE: Shape = Shape {
    id: "types",
    regions: 3,
    shards: 4,
    keyspaces: &[
        ("locks", "register", "strong_only"),
        ("drafts", "multi", "strong_wins"),
        ("users", "map", "strong_wins"),
        ("tickets", "quota", "strong_wins"),
        ("ledgers", "bundle", "strong_wins"),
        ("visitors", "distinct", "strong_wins"),
    ],
};

/// Repeats a command until it prints `wanted`, because writes from other regions take time to arrive.
fn shows(cluster: &Cluster, arguments: &[&str], wanted: &str) {
    let begun = Instant::now();
    loop {
        let output = cluster.hansa(arguments);
        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        let mut lines: Vec<&str> = shown.lines().collect();
        lines.sort_unstable();
        if lines.join(" ") == wanted {
            return;
        }
        assert!(
            begun.elapsed() < PATIENCE,
            "{arguments:?}: {shown} {}",
            err(&output)
        );
    }
}

#[test]
fn siblings_remain_until_a_client_that_has_read_them_writes() {
    let cluster = Cluster::start(THREE);
    let get = ["kv", "get", "drafts", "letter"];
    cluster.ok(&["kv", "put", "drafts", "letter", "first"]);
    let seen = cluster.json(&get);
    assert_eq!(seen["siblings"][0]["value"], "first");
    let context = seen["etag"].as_str().unwrap();
    let put =
        |value: &str| cluster.ok(&["kv", "put", "drafts", "letter", value, "--context", context]);
    put("hers");
    put("his");
    shows(&cluster, &get, "hers his");
    cluster.until(&["kv", "put", "drafts", "other", "alone"], 0);
    let conflicts = cluster.json(&["kv", "scan", "drafts", "--conflicts"]);
    assert_eq!(conflicts["key"], "letter");

    // A read that finds siblings prints a hint with the `--context` value that replaces them. Write with that value.
    let several = cluster.hansa(&get);
    let hint = err(&several);
    let words: Vec<&str> = hint.split_whitespace().collect();
    let at = words.iter().position(|word| *word == "--context").unwrap();
    let both = words[at + 1];
    cluster.ok(&["kv", "put", "drafts", "letter", "ours", "--context", both]);
    shows(&cluster, &get, "ours");
    shows(
        &cluster,
        &["kv", "get", "drafts", "letter", "--level", "strong"],
        "ours",
    );

    // The etag that a write returns is not valid for `--context`, because the writer has not read the value's siblings.
    let written = cluster.json(&["kv", "put", "drafts", "letter", "more"]);
    let etag = written["etag"].as_str().unwrap();
    let refused = cluster.hansa(&["kv", "put", "drafts", "letter", "x", "--context", etag]);
    assert_eq!(code(&refused), 3);
    assert!(
        err(&refused).contains("not an etag from a read"),
        "{}",
        err(&refused)
    );
    let misplaced = cluster.hansa(&["kv", "put", "locks", "door", "x", "--context", both]);
    assert!(
        err(&misplaced).contains("WRONG_TYPE"),
        "{}",
        err(&misplaced)
    );

    shows(&cluster, &get, "more ours");
    cluster.ok(&["kv", "delete", "drafts", "letter", "--context", both]);
    shows(&cluster, &get, "more ours");
    cluster.ok(&["kv", "delete", "drafts", "letter", "--level", "strong"]);
    assert_eq!(
        code(&cluster.hansa(&[&get[..], &["--level", "strong"]].concat())),
        1
    );
    cluster.ok(&["kv", "cas", "drafts", "letter", "new", "--if-absent"]);
    shows(&cluster, &get, "new");
}

#[test]
fn the_fields_of_a_map_have_types_of_their_own() {
    let cluster = Cluster::start(THREE);
    let kv = |words: &str| {
        let words = words.split(' ');
        cluster.ok(&["kv"].into_iter().chain(words).collect::<Vec<_>>())
    };
    kv("put users ada Lyon --field town --level strong");
    kv("incr users ada 2 --field visits");
    kv("incr users ada 3 --field visits --level strong");
    kv("put users ada often --field visits");
    kv("add users ada tea --field likes");
    kv("turn users ada on --field news");
    kv("put users ada/2 other --field town");
    assert_eq!(kv("get users ada --field town --level strong"), "Lyon");
    assert_eq!(
        kv("get users ada --field visits --type counter --level strong"),
        "5\n"
    );
    assert_eq!(kv("get users ada --field visits --level strong"), "often");
    assert_eq!(
        kv("get users ada --field news --type flag --level strong"),
        "member\n"
    );
    assert_eq!(
        kv("contains users ada tea --field likes --level strong"),
        "yes\n"
    );
    assert_eq!(
        kv("cas users ada Rome --field town --if-value Lyon")
            .split(' ')
            .next(),
        Some("ok")
    );
    kv("turn users ada off --field news --level strong");

    let columns = |line: &str| line.split('\t').take(4).collect::<Vec<_>>().join(" ");
    let all =
        "likes set tea member, town register  Rome, visits counter  5, visits register  often";
    let begun = Instant::now();
    loop {
        let listed = kv("fields users ada");
        let shown: Vec<String> = listed.lines().map(columns).collect();
        if shown.join(", ") == all {
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "{listed}");
    }
    assert_eq!(kv("members users ada --field likes"), "tea\n");

    let refused = |words: &str, reason: &str| {
        let output = cluster.hansa(
            &["kv"]
                .into_iter()
                .chain(words.split(' '))
                .collect::<Vec<_>>(),
        );
        assert_eq!(code(&output), 3, "{words}");
        assert!(err(&output).contains(reason), "{words}: {}", err(&output));
    };
    refused("put users ada whole", "each field is a separate row");
    refused(
        "cas users ada whole --if-absent",
        "each field is a separate row",
    );
    refused(
        "put drafts letter x --field town",
        "only in keyspaces of type map",
    );

    refused(
        "put tickets monday 5",
        "`tickets` of type quota: WRONG_TYPE",
    );
    refused("put tickets monday 5", "`kv incr` and `get`");
    refused("get users ada", "a `--field`");

    // An export can be imported again, and each field keeps its type.
    let lines = kv("export users");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.jsonl");
    std::fs::write(&file, lines.replace("\"ada\"", "\"eve\"")).unwrap();
    kv(&format!("import {}", file.display()));
    assert_eq!(
        kv("get users eve --field visits --type counter --level strong"),
        "5\n"
    );
    assert_eq!(
        kv("contains users eve tea --field likes --level strong"),
        "yes\n"
    );

    // `kv clear` deletes one row in each of three scopes: a set field, the map under one sort key, and the whole partition key.
    let session = folder.path().join("session");
    let in_session = |words: &str| kv(&format!("{words} --session {}", session.display()));
    in_session("add users zoe tea --field likes");
    in_session("put users zoe Rome --field town");
    in_session("put users zoe Oslo --sort work --field town");
    for scope in [" --field likes", " --sort work", ""] {
        assert_eq!(in_session(&format!("clear users zoe{scope}")), "1\n");
    }
}

#[test]
fn a_quota_is_never_overdrawn() {
    let cluster = Cluster::start(THREE);
    // The export fails, because `visitors` holds estimated distinct counts, which cannot be recreated from writes.
    let refused = cluster.hansa(&["kv", "export", "tickets", "visitors"]);
    assert_eq!((code(&refused), refused.stdout.len()), (2, 0));
    assert!(err(&refused).contains("an estimate"), "{}", err(&refused));
    let take = |by: &str| cluster.hansa(&["kv", "incr", "tickets", "monday", by]);
    cluster.ok(&["kv", "incr", "tickets", "monday", "10"]);
    shows(&cluster, &["kv", "get", "tickets", "monday"], "10");
    assert_eq!(code(&take("-7")), 0);
    let refused = take("-4");
    assert!(
        code(&refused) != 0 && err(&refused).contains("has 3 left"),
        "{}",
        err(&refused)
    );
    assert_eq!(code(&take("-3")), 0);
    shows(&cluster, &["kv", "get", "tickets", "monday"], "0");
}

#[test]
fn registers_of_a_bundle_are_compared_and_written_together() {
    let cluster = Cluster::start(THREE);
    let moves = [
        "kv",
        "atomic",
        "ledgers",
        "anna",
        "--if-value",
        "cash",
        "100",
        "--put",
        "cash",
        "90",
        "--put",
        "debt",
        "10",
    ];
    assert_ne!(code(&cluster.hansa(&moves)), 0);
    cluster.ok(&["kv", "put", "ledgers", "anna", "100", "--sort", "cash"]);
    cluster.ok(&moves);
    let refused = cluster.hansa(&moves);
    assert!(
        err(&refused).contains("CONDITION_FAILED"),
        "{}",
        err(&refused)
    );
    shows(&cluster, &["kv", "get", "ledgers", "anna", "debt"], "10");
    let rows = cluster.json(&["kv", "scan", "ledgers", "anna", "--prefix", "ca"]);
    assert_eq!(
        (&rows["sort"], &rows["value"]),
        (&"cash".into(), &"90".into())
    );
    cluster.ok(&["kv", "delete", "ledgers", "anna", "debt"]);
    shows(
        &cluster,
        &["kv", "get", "ledgers", "anna", "cash", "--level", "session"],
        "90",
    );
}
