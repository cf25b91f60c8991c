//! Backup, restore, recovery and repair, run through the binary against real nodes in this process.

use serde_json::{Value as Json, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use hansa_client::Admin;
use hansa_client::admin::KeyspaceRestore;
use hansa_node::store::Engine;
use tempfile::TempDir;

use crate::nodes::{Cluster, PATIENCE, Shape, code, err};

/// Reads the rows that [`fill`] wrote, at level `strong`.
fn contents(cluster: &Cluster) -> Vec<String> {
    let read = |words: &&str| {
        let words: Vec<&str> = words.split(' ').collect();
        let verb: &[&str] = match words[0] {
            "carts" => &["kv", "contains"],
            _ => &["kv", "get"],
        };
        let output = cluster.hansa(&[verb, &words[..], &["--level", "strong"]].concat());
        let shown = String::from_utf8_lossy(&output.stdout);
        format!("{words:?} {} {}", code(&output), shown.trim())
    };
    ROWS.iter().map(read).collect()
}

/// The rows that [`fill`] writes.
const ROWS: [&str; 11] = [
    "profiles ada",
    "profiles ben",
    "profiles deleted",
    "profiles strong",
    "stock tea",
    "stock deleted",
    "carts ada tea",
    "carts ada rum",
    "carts ada salt",
    "locks door",
    "remote key",
];

/// Writes every value type, at both the default level and `strong`, and deletes some rows.
fn fill(cluster: &Cluster) {
    let strong = ["--level", "strong"];
    for (line, level) in [
        ("put profiles ada Lyon", &[][..]),
        ("put profiles ben Oslo", &strong),
        ("put profiles ben Rome", &strong),
        ("put profiles deleted soon", &strong),
        ("delete profiles deleted", &strong),
        ("put profiles strong 1", &strong),
        ("incr stock tea 7", &[]),
        ("incr stock tea 5", &strong),
        ("incr stock tea -- -1", &[]),
        ("incr stock deleted 3", &strong),
        ("delete stock deleted", &strong),
        ("add carts ada tea", &strong),
        ("add carts ada rum", &[]),
        ("remove carts ada rum", &strong),
        ("add carts ada salt", &strong),
        ("remove carts ada salt", &strong),
        ("put locks door ada", &strong),
        ("put remote key far", &[]),
    ] {
        let (words, rest) = line.split_once(" -- ").unwrap_or((line, ""));
        let mut arguments = vec!["kv"];
        arguments.extend(words.split(' '));
        arguments.extend(level);
        if !rest.is_empty() {
            arguments.extend(["--", rest]);
        }
        cluster.ok(&arguments);
    }
}

/// A temporary directory, and the path for a backup inside it.
fn place() -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup").display().to_string();
    (folder, path)
}

fn files(backup: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(backup).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

const KEYSPACES: &[(&str, &str, &str)] = &[
    ("profiles", "register", "strong_wins"),
    ("stock", "counter", "strong_wins"),
    ("carts", "set", "strong_wins"),
    ("locks", "register", "strong_only"),
    ("remote", "register", "strong_wins"),
];

const CREATE_INDEX: [&str; 6] = [
    "index",
    "create",
    "profiles",
    "by-town",
    "--match",
    "value:string",
];

const HOME: Shape = Shape {
    id: "home",
    regions: 1,
    shards: 4,
    keyspaces: KEYSPACES,
};

const AWAY: Shape = Shape {
    id: "away",
    regions: 3,
    shards: 7,
    keyspaces: KEYSPACES,
};

#[test]
fn a_backup_merges_into_a_cluster_with_a_different_topology() {
    let (home, away) = (Cluster::start(HOME), Cluster::start(AWAY));
    fill(&home);
    home.until(&CREATE_INDEX, 0);
    let (_folder, backup) = place();
    let saved = home.json(&["backup", "create", &backup]);
    assert_eq!((&saved["shards"], &saved["kept"]), (&20.into(), &0.into()));
    // The backup has every row in `ROWS`, including the deleted rows, and the row that `Cluster::start` writes.
    assert_eq!(saved["rows"], ROWS.len() + 1);
    assert_eq!(home.json(&["backup", "verify", &backup])["whole"], true);

    // Strong writes from before the restore are preserved.
    away.ok(&["kv", "incr", "stock", "tea", "100", "--level", "strong"]);
    // Wait until the new cluster serves strong requests.
    away.until(&["kv", "scan", "locks", "--level", "strong"], 0);
    let restored = away.json(&["backup", "restore", &backup]);
    assert_eq!(restored["rows"], saved["rows"]);
    assert_eq!(restored["created_indexes"], 1);
    let record = away.json(&["keyspace", "list"])["keyspaces"][0]["restore"].take();
    assert_eq!(record["cluster"], "home");
    let [to_ms, finished_ms] = ["to_ms", "finished_ms"].map(|it| record[it].as_u64().unwrap());
    assert!(0 < to_ms && to_ms < finished_ms, "{record}");
    let query = [
        "index", "query", "profiles", "by-town", "Rome", "--level", "strong",
    ];
    away.ok(&[&CREATE_INDEX[..], &["--wait"]].concat());
    assert!(away.ok(&query).starts_with("ben\t"));
    let mut expected = contents(&home);
    let tea = expected.iter_mut().find(|row| row.contains("tea\"] 0 11"));
    let tea = tea.unwrap();
    *tea = tea.replace(" 11", " 111");
    assert_eq!(contents(&away), expected);
    // A second restore changes nothing.
    away.ok(&["backup", "restore", &backup]);
    assert_eq!(contents(&away), expected);
    // New writes win over the backup. This includes adding a set element that the backup records as removed.
    away.ok(&["kv", "put", "profiles", "ben", "Bonn"]);
    away.ok(&["kv", "add", "carts", "ada", "salt", "--level", "strong"]);
    let merged = away.json(&["backup", "restore", &backup, "profiles", "carts"]);
    assert_eq!(merged["read_back"]["superseded"], 1, "{merged}");
    let exact = away.hansa(&["backup", "restore", &backup, "profiles", "--expect-empty"]);
    assert_eq!(code(&exact), 6, "{exact:?}");
    let ben = ["kv", "get", "profiles", "ben", "--level", "strong"];
    assert_eq!(away.ok(&ben), "Bonn");
    away.ok(&[
        "kv", "contains", "carts", "ada", "salt", "--level", "strong",
    ]);

    // Back up the second cluster, and restore it into the first. Increments that both clusters contain must count only once.
    let back = format!("{backup}-2");
    assert_eq!(away.json(&["backup", "create", &back])["shards"], 35);
    home.ok(&["backup", "restore", &back]);
    assert_eq!(contents(&home), contents(&away));
}

#[test]
fn a_restore_into_the_same_cluster_does_not_resurrect_deleted_rows() {
    let home = Cluster::start(HOME);
    fill(&home);
    let (_folder, backup) = place();
    home.until(&CREATE_INDEX, 0);
    home.ok(&["backup", "create", &backup]);
    home.ok(&["index", "drop", "profiles", "by-town"]);
    home.ok(&["kv", "delete", "profiles", "ada"]);
    home.ok(&["kv", "delete", "locks", "door", "--level", "strong"]);
    home.ok(&["kv", "remove", "carts", "ada", "tea"]);
    home.ok(&["kv", "incr", "stock", "tea", "1", "--level", "strong"]);
    let before = contents(&home);
    let restored = home.ok(&["backup", "restore", &backup]);
    assert_eq!(contents(&home), before);
    assert!(restored.contains(&CREATE_INDEX.join(" ")), "{restored}");
    assert!(home.json(&["keyspace", "list"])["keyspaces"][0]["restore"].is_null());
    assert_eq!(
        home.json(&["index", "list"])["indexes"],
        serde_json::json!([])
    );
}

#[test]
fn an_interrupted_backup_resumes_and_is_never_mixed_with_another() {
    let home = Cluster::start(HOME);
    fill(&home);
    let (_folder, backup) = place();
    fs::create_dir(&backup).unwrap();
    let begun = Instant::now();
    let mut running = home
        .command(&["backup", "create", &backup])
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let rows = |file: &PathBuf| file.extension().is_some_and(|it| it == "rows");
    while !files(&backup).iter().any(rows) {
        assert!(begun.elapsed() < PATIENCE);
        std::thread::yield_now();
    }
    running.kill().unwrap();
    running.wait().unwrap();
    // The backup may have finished before the kill, so remove its manifest and one shard's file to make sure that it is incomplete.
    let _ = fs::remove_file(Path::new(&backup).join("manifest"));
    let last = Path::new(&backup).join("remote-0003.rows");
    let _ = fs::remove_file(&last);
    fs::write(last.with_extension("rows.part"), "half a page").unwrap();

    let unfinished = home.hansa(&["backup", "verify", &backup]);
    assert_eq!(code(&unfinished), 2);
    assert!(err(&unfinished).contains("of 20 shards were saved"));
    let others = home.hansa(&["backup", "create", &backup, "stock"]);
    assert_eq!(code(&others), 2);
    assert!(
        err(&others).contains("different keyspaces"),
        "{}",
        err(&others)
    );
    // A cluster that is rebuilt under the same ID is a different cluster.
    let anew = Cluster::start(HOME);
    let other = anew.hansa(&["backup", "create", &backup]);
    assert_eq!(code(&other), 2);
    assert!(
        err(&other).contains("none of the original nodes responds with its original data"),
        "{}",
        err(&other)
    );

    let saved = home.json(&["backup", "create", &backup]);
    assert!(saved["kept"].as_u64().unwrap() >= 1, "{saved}");
    assert_eq!(saved["shards"], 20);
    assert_eq!(home.json(&["backup", "verify", &backup])["whole"], true);
    let again = home.hansa(&["backup", "create", &backup]);
    assert!(err(&again).contains("finished backup"), "{}", err(&again));
    let refused = anew.hansa(&["backup", "restore", &backup]);
    assert_eq!(code(&refused), 2);
    assert!(
        err(&refused).contains("give it a new cluster_id"),
        "{}",
        err(&refused)
    );
}

#[test]
fn an_interrupted_restore_completes_when_it_is_run_again() {
    let (home, away) = (Cluster::start(HOME), Cluster::start(AWAY));
    fill(&home);
    let (_folder, backup) = place();
    home.ok(&["backup", "create", &backup]);
    let mut running = away
        .command(&["backup", "restore", &backup])
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    away.until(&["kv", "get", "profiles", "ada"], 0);
    running.kill().unwrap();
    running.wait().unwrap();
    away.ok(&["backup", "restore", &backup]);
    assert_eq!(contents(&away), contents(&home));
}

#[test]
fn a_restore_into_a_keyspace_with_rows_is_a_merge_and_an_unfinished_one_can_be_abandoned() {
    let (home, away) = (Cluster::start(HOME), Cluster::start(AWAY));
    fill(&home);
    let (_folder, backup) = place();
    home.ok(&["backup", "create", &backup]);
    away.ok(&["kv", "put", "profiles", "own", "row", "--level", "strong"]);
    away.ok(&["backup", "restore", &backup, "profiles", "stock"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let admin = runtime
        .block_on(Admin::connect(
            &format!("http://{}", away.endpoints[0]),
            PATIENCE,
        ))
        .unwrap();
    let merges = || {
        let keyspaces = runtime.block_on(admin.topology()).unwrap().keyspaces;
        let records = keyspaces
            .into_iter()
            .filter_map(|it| Some((it.name, it.restore?.is_merge)));
        records.collect::<Vec<_>>()
    };
    let finished = [("profiles".to_owned(), true), ("stock".to_owned(), false)];
    assert_eq!(merges(), finished);

    let begun = KeyspaceRestore {
        id: 1,
        cluster: "home".to_owned(),
        keyspace: "carts".to_owned(),
        ..KeyspaceRestore::default()
    };
    runtime
        .block_on(admin.record_restore("carts", &begun, false))
        .unwrap();
    assert_eq!(
        code(&away.hansa(&["backup", "abandon", "carts", "unknown"])),
        2
    );
    let abandon =
        |names: &[&str]| away.json(&[&["backup", "abandon"], names].concat())["abandoned"].clone();
    assert_eq!(abandon(&["profiles"]), json!([]));
    assert_eq!(abandon(&[]), json!(["carts"]));
    assert_eq!(merges(), finished);
}

#[test]
fn a_damaged_backup_is_reported_and_not_restored() {
    let home = Cluster::start(HOME);
    fill(&home);
    let (_folder, backup) = place();
    home.ok(&["backup", "create", &backup]);
    let largest = |file: &PathBuf| match file.extension() {
        Some(_) => fs::metadata(file).unwrap().len(),
        None => 0,
    };
    let damaged = files(&backup).into_iter().max_by_key(largest).unwrap();
    let mut bytes = fs::read(&damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    fs::remove_file(Path::new(&backup).join("locks-0002.rows")).unwrap();

    let verified = home.hansa(&["backup", "verify", &backup]);
    let shown = String::from_utf8_lossy(&verified.stdout).into_owned();
    let name = damaged.file_name().unwrap().to_str().unwrap();
    assert_eq!(code(&verified), 2);
    assert!(
        shown.contains(&format!("{name}: page 1 is damaged")),
        "{shown}"
    );
    assert!(
        shown.contains("locks-0002.rows: the file is missing"),
        "{shown}"
    );
    assert!(shown.contains("damaged: 2 of 20 shards"), "{shown}");
    let refused = home.hansa(&["backup", "restore", &backup]);
    assert_eq!(code(&refused), 2);
    assert!(
        err(&refused).contains("nothing was restored"),
        "{}",
        err(&refused)
    );
    home.ok(&["backup", "restore", &backup, "remote"]);
}

/// Stops the nodes of all but the first `regions` regions.
fn lose_all_but(cluster: &mut Cluster, regions: usize) {
    cluster.endpoints.truncate(regions);
    cluster.stop(regions..);
}

#[test]
fn recover_saves_the_surviving_data_for_a_new_cluster() {
    let mut away = Cluster::start(AWAY);
    fill(&away);
    let healthy = away.hansa(&["admin", "recover"]);
    assert_eq!(code(&healthy), 2);
    assert!(
        err(&healthy).contains("nothing to recover"),
        "{}",
        err(&healthy)
    );
    away.until(&["repair", "verify"], 0);
    let mut before = contents(&away);
    // A majority acknowledges these writes, but the surviving region may have accepted them without learning that they were chosen.
    let other = away.endpoints[2].clone();
    for key in 0..50 {
        let put = ["kv", "put", "profiles", &key.to_string(), "kept"];
        away.ok(&[&put[..], &["--level", "strong", "--endpoint", &other]].concat());
    }
    lose_all_but(&mut away, 1);
    away.until(&["admin", "recover"], 0);
    let shown = away.json(&["admin", "recover"]);
    assert_eq!(shown["silent"].as_array().unwrap().len(), 2, "{shown}");
    assert_eq!(shown["lost_keyspaces"], serde_json::json!(["remote"]));

    let (_folder, rescued) = place();
    let recover = ["admin", "recover", "--unsafe", &rescued];
    let unsaid = away.hansa(&recover);
    assert_eq!(code(&unsaid), 2);
    assert!(err(&unsaid).contains("--confirm"), "{}", err(&unsaid));
    let wrong = away.hansa(&[&recover[..], &["--confirm", "home"]].concat());
    assert_eq!(code(&wrong), 2);
    assert!(!Path::new(&rescued).exists());
    let saved = away.json(&[&recover[..], &["--confirm", "away"]].concat());
    assert_eq!(saved["saved"]["next_cluster_id"], "away-2", "{saved}");
    let topology = fs::read_to_string(Path::new(&rescued).join("topology.toml")).unwrap();
    assert!(
        topology.contains("region-0") && !topology.contains("region-1"),
        "{topology}"
    );

    let next = Cluster::start(Shape {
        id: "away-2",
        regions: 1,
        ..AWAY
    });
    next.ok(&["backup", "restore", &rescued]);
    let remote = before.pop().unwrap();
    assert!(remote.contains("far"), "{remote}");
    assert_eq!(contents(&next)[..before.len()], before);
    for key in 0..50 {
        let get = [
            "kv",
            "get",
            "profiles",
            &key.to_string(),
            "--level",
            "strong",
        ];
        assert_eq!(next.ok(&get), "kept");
    }
}

#[test]
fn repair_compares_the_rows_of_all_nodes() {
    let away = Cluster::start(AWAY);
    fill(&away);
    // Wait until the replicas agree, because their rows differ while replication is in progress.
    away.until(&["repair", "verify"], 0);
    let nodes = away.ok(&["repair", "run", "-o", "json"]);
    let nodes: Json = serde_json::from_str(&nodes).unwrap();
    let nodes = nodes["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), AWAY.regions);
    for node in nodes {
        assert_eq!(node["running"], false, "{node}");
        let pairs = node["pairs"].as_array().unwrap();
        assert_eq!(pairs.len(), AWAY.regions - 1, "{node}");
        for pair in pairs {
            assert!(pair["shards"].as_u64() >= Some(4), "{pair}");
            assert_eq!(pair["shards"], pair["shards_compared"], "{pair}");
            assert_eq!(pair["rows_differing"], 0, "{pair}");
        }
    }
    let table = away.ok(&["repair", "status", "-o", "table"]);
    assert!(table.contains("shards compared"), "{table}");
}

/// The index has no requirements in the backup, so the restore must also bring back the row that the index cannot check.
fn check_restored_unique_index(cluster: &Cluster) {
    let taken = r#"{"email":"ada@example.com"}"#;
    for (key, value) in [("ada", taken), ("nan", r#"{"email":NaN}"#)] {
        let row = cluster.json(&["kv", "get", "users", key, "--level", "strong"]);
        assert_eq!(row["value"], value);
    }
    let duplicate = cluster.hansa(&["kv", "put", "users", "eva", taken, "--level", "strong"]);
    let error = err(&duplicate);
    assert!(error.contains("NOT_UNIQUE"), "{error}");
}

#[test]
fn backups_of_earlier_releases_restore_every_type() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups");
    let releases = files(releases.to_str().unwrap());
    let releases: Vec<_> = releases.iter().filter(|it| it.is_dir()).collect();
    assert!(!releases.is_empty());
    for backup in releases {
        let cluster = Cluster::start(Shape {
            keyspaces: &[
                ("locks", "register", "strong_only"),
                ("register", "register", "strong_wins"),
                ("counter", "counter", "strong_wins"),
                ("quota", "quota", "strong_wins"),
                ("set", "set", "strong_wins"),
                ("map", "map", "strong_wins"),
                ("multi", "multi", "strong_wins"),
                ("distinct", "distinct", "strong_wins"),
                ("bundle", "bundle", "strong_wins"),
                ("users", "register", "strong_only"),
            ],
            ..HOME
        });
        // Indexes exist from stored format 4 on.
        let has_index = backup.join("users-0000.rows").exists();
        let backup = backup.to_str().unwrap();
        assert_eq!(cluster.json(&["backup", "verify", backup])["whole"], true);
        let rows = if has_index { 15 } else { 13 };
        assert_eq!(cluster.json(&["backup", "restore", backup])["rows"], rows);
        if has_index {
            check_restored_unique_index(&cluster);
        }
        for (read, expected) in [
            ("get register strong", "Oslo"),
            ("get register eventual", "Lyon"),
            ("get register deleted", ""),
            ("get counter tea", "12"),
            ("get quota seats", "7"),
            ("members set cart", "salt tea"),
            ("get map ada --field town", "Bonn"),
            ("get map ada --field visits --type counter", "2"),
            ("get multi note", "one two"),
            ("get distinct page", "2"),
            ("get bundle account cash", "90"),
            ("get bundle account debt", "10"),
        ] {
            let arguments: Vec<&str> = ["kv"].into_iter().chain(read.split(' ')).collect();
            let output = cluster.hansa(&arguments);
            assert_eq!(code(&output), i32::from(expected.is_empty()), "{read}");
            let shown = String::from_utf8(output.stdout).unwrap();
            let mut words: Vec<&str> = shown.split_whitespace().collect();
            words.sort_unstable();
            assert_eq!(words.join(" "), expected, "{backup}: {read}");
        }
    }
}

#[test]
fn a_store_without_its_manifest_is_salvaged_into_a_new_cluster() {
    let mut home = Cluster::start_with(HOME, |it| it.engine = Engine::Fjall);
    fill(&home);
    let expected = contents(&home);
    assert_eq!(
        home.json(&["admin", "compact"])["nodes"][0]["complete"],
        true
    );
    let (folder, backup) = place();
    let (data, topology) = (
        home.settings[0].data_dir.clone(),
        folder.path().join("topology.toml"),
    );
    fs::write(&topology, home.ok(&["topology", "show"])).unwrap();
    let salvage = |cluster: &Cluster, to: &str| {
        let mut command = cluster.command(&["salvage", to, "--node", "node-0", "--data-dir"]);
        command
            .arg(&data)
            .arg("--topology")
            .arg(&topology)
            .output()
            .unwrap()
    };
    assert!(err(&salvage(&home, &backup)).contains("must be stopped"));
    home.stop(..);
    assert!(
        err(&salvage(&home, &format!("{}/store/saved", data.display())))
            .contains("inside the node's data directory")
    );

    assert_eq!(code(&salvage(&home, &format!("{backup}-intact"))), 0);
    let mut sequence =
        hansa_node::store::sequence::SequenceFile::open(&data.join("sequence")).unwrap();
    sequence.write(sequence.current() + 1000).unwrap();
    let truncated = salvage(&home, &format!("{backup}-truncated"));
    assert_eq!(code(&truncated), 1);
    assert!(
        String::from_utf8_lossy(&truncated.stdout).contains("the newest writes may be missing")
    );

    fs::remove_file(data.join("store/current/db/keyspaces/2/current")).unwrap();
    let saved = salvage(&home, &backup);
    let said = String::from_utf8_lossy(&saved.stdout);
    assert_eq!(code(&saved), 1, "{}", err(&saved));
    assert!(
        said.starts_with(&format!("saved {} rows", ROWS.len() + 1))
            && said.contains("may show an older version"),
        "{said}"
    );
    assert!(err(&salvage(&home, &backup)).contains("is not empty"));
    let away = Cluster::start(AWAY);
    away.ok(&["backup", "restore", &backup]);
    assert_eq!(contents(&away), expected);
}
