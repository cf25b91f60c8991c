//! Change streams of real nodes in this process, read through the binary and the SDK. A *watch* is a change stream that starts with the
//! existing rows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use hansa_client::{Bytes, ChangeKind, ChangePage, Changes, Consistency, Start, Value};
use hansa_node::server::Listeners;
use hansa_node::store::Engine;
use hansa_test_support::Running;
use serde_json::Value as Json;

use super::run;
use crate::nodes::{Cluster, PATIENCE, Shape, code, err};

const SHAPE: Shape = Shape {
    id: "changes",
    regions: 3,
    shards: 4,
    keyspaces: &[
        ("locks", "register", "strong_wins"),
        ("orders", "register", "strong_wins"),
        ("remote", "register", "strong_wins"),
    ],
};

/// A command that follows a stream, and the JSON lines that it prints.
struct Follower {
    _process: Running,
    lines: Receiver<Json>,
}

impl Follower {
    /// Starts the command, and waits for its first reply.
    fn start(cluster: &Cluster, line: &str) -> Follower {
        let words: Vec<&str> = line.split(' ').chain(["-o", "jsonl"]).collect();
        let mut child = cluster
            .command(&words)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (printed, (to, lines)) = (
            BufReader::new(child.stdout.take().unwrap()),
            mpsc::channel(),
        );
        std::thread::spawn(move || {
            let mut lines = printed.lines().map_while(Result::ok);
            lines.try_for_each(|it| to.send(serde_json::from_str(&it).unwrap()))
        });
        let follower = Follower {
            _process: Running(child),
            lines,
        };
        while follower.line().get("cursor").is_none() {}
        follower
    }

    fn line(&self) -> Json {
        self.lines.recv_timeout(PATIENCE).expect("a line")
    }

    /// The kind, key and value of the next change.
    fn change(&self) -> String {
        let begun = Instant::now();
        let mut lines =
            std::iter::repeat_with(|| self.line()).take_while(|_| begun.elapsed() < PATIENCE);
        let change = lines.find(|it| it.get("kind").is_some()).expect("a change");
        ["kind", "key", "value"]
            .map(|it| change[it].as_str().unwrap_or("-"))
            .join(" ")
    }
}

pub(crate) fn page(cluster: &Cluster, stream: &mut Changes) -> ChangePage {
    let next = async { tokio::time::timeout(PATIENCE, stream.next()).await };
    cluster
        .runtime
        .block_on(next)
        .expect("a page")
        .expect("no end")
        .unwrap()
}

#[test]
fn a_watch_shows_writes_of_every_region_and_level_and_their_expiry() {
    let cluster = Cluster::start(SHAPE);
    let watch = Follower::start(&cluster, "watch orders ada");
    for (region, level) in ["eventual", "session", "strong"].into_iter().enumerate() {
        run(&cluster, &format!("kv put orders eve {level}"));
        run(
            &cluster,
            &format!("kv put orders ada {level} --level {level} --region region-{region}"),
        );
        assert_eq!(watch.change(), format!("put ada {level}"));
        for endpoint in &cluster.endpoints {
            let get = [
                "kv",
                "get",
                "orders",
                "ada",
                "--level",
                "strong",
                "--endpoint",
                endpoint,
            ];
            assert_eq!(cluster.ok(&get), level);
        }
    }
    run(&cluster, "kv delete orders ada --level strong");
    assert_eq!(watch.change(), "delete ada -");
    run(&cluster, "kv put orders ada brief --ttl 5s --level strong");
    assert_eq!(watch.change(), "put ada brief");
    assert_eq!(watch.change(), "end ada -");
}

#[test]
fn a_change_stream_reports_an_expiry_on_a_single_idle_node() {
    let cluster = Cluster::start(Shape {
        regions: 1,
        ..SHAPE
    });
    run(&cluster, "kv put orders ada brief --ttl 8s");
    let follower = Follower::start(&cluster, "changes orders --ends");
    // The stream may first deliver the put, if it comes after the initial cursor.
    let told = std::iter::repeat_with(|| follower.change()).find(|it| !it.starts_with("put"));
    assert_eq!(told.unwrap(), "end ada -");
}

/// Nodes stop and restart while three readers follow the stream. Each reader fails over to any responding region.
#[test]
fn readers_miss_no_changes_while_nodes_restart() {
    const ROUNDS: usize = 5;
    const EACH: usize = 2000;
    let mut cluster = Cluster::start_with(SHAPE, |it| it.engine = Engine::Fjall);
    let clients = [0, 1, 2].map(|it| cluster.client(it));
    let (mut stable, mut eventual) = (
        clients[0].changes("orders").stable(),
        clients[1].changes("orders"),
    );
    let (mut watch, mut copy) = (clients[2].watch("orders"), BTreeMap::new());
    let (mut once, mut told) = (Vec::new(), BTreeSet::new());
    page(&cluster, &mut stable);
    page(&cluster, &mut eventual);
    for round in 0..ROUNDS {
        let away = round % 3;
        cluster.stop(away..=away);
        let put = |number: usize| {
            let writer = &clients[(away + 1 + number % 2) % 3];
            writer
                .put("orders", format!("{round}/{number}"), vec![b'x'; 600])
                .level(Consistency::Eventual)
                .into_future()
        };
        let puts: Vec<_> = (0..EACH).map(|it| cluster.runtime.spawn(put(it))).collect();
        for put in puts {
            cluster.runtime.block_on(put).unwrap().unwrap();
        }
        let keys = |page: ChangePage| page.changes.into_iter().map(|it| it.key.partition);
        while told.len() < (round + 1) * EACH {
            told.extend(keys(page(&cluster, &mut eventual)));
        }
        if round > 0 {
            keep(&mut copy, page(&cluster, &mut watch));
        }
        let settings = cluster.settings[away].clone();
        cluster.nodes[away] = Some(cluster.run(&settings, Listeners::open(&settings).unwrap()));
        while once.len() < (round + 1) * EACH {
            once.extend(keys(page(&cluster, &mut stable)));
        }
    }
    assert_eq!(
        (once.len(), BTreeSet::from_iter(once)),
        (ROUNDS * EACH, told)
    );
    cluster
        .runtime
        .block_on(clients[0].delete("orders", "0/0").into_future())
        .unwrap();
    cluster
        .runtime
        .block_on(clients[0].put("orders", "last", "one").into_future())
        .unwrap();
    while keep(&mut copy, page(&cluster, &mut watch)) || !copy.contains_key(&b"last"[..]) {}
    let export = cluster.ok(&["kv", "export", "orders", "--region", "region-0"]);
    let row = |line: &str| {
        let row: Json = serde_json::from_str(line).unwrap();
        ["key", "value"]
            .map(|it| Bytes::from(row[it].as_str().unwrap().to_owned()))
            .into()
    };
    assert!(
        copy == export.lines().map(row).collect(),
        "{} rows",
        copy.len()
    );
}

/// Applies a page of a watch to a local copy. Returns whether more pages are available.
pub(crate) fn keep(copy: &mut BTreeMap<Bytes, Bytes>, page: ChangePage) -> bool {
    if page.reset {
        copy.clear();
    }
    for change in page.changes {
        match (change.kind, change.value) {
            (ChangeKind::Put | ChangeKind::Row, Some(Value::Bytes(value))) => {
                copy.insert(change.key.partition, value)
            }
            _ => copy.remove(&change.key.partition),
        };
    }
    page.more
}

#[test]
fn a_cursor_older_than_the_history_gets_recovery_advice() {
    let cluster = Cluster::start_with(SHAPE, |it| it.history = Duration::from_secs(1));
    let folder = tempfile::tempdir().unwrap();
    let (first, file) = (folder.path().join("first"), folder.path().join("cursor"));
    let with = |command, file: &std::path::Path| {
        cluster.hansa(&[
            command,
            "orders",
            "--no-follow",
            "--cursor-file",
            file.to_str().unwrap(),
        ])
    };
    // Get the cursor at level `stable`, which the loop below does not use. At the same level, the node would keep the later changes in
    // memory for the loop's reads, and the cursor would never become too old.
    let begin = "changes orders --no-follow --level stable --cursor-file";
    run(&cluster, &format!("{begin} {}", first.display()));
    run(&cluster, "kv put orders ada Lyon --ack-regions 2");
    let begun = Instant::now();
    let refused = loop {
        fs::copy(&first, &file).unwrap();
        let output = with("changes", &file);
        if code(&output) != 0 || begun.elapsed() > PATIENCE {
            break output;
        }
    };
    assert_eq!(code(&refused), 3, "{}", err(&refused));
    assert!(
        err(&refused).contains("start again from the existing rows"),
        "{}",
        err(&refused)
    );
    assert_eq!(fs::read(&first).unwrap(), fs::read(&file).unwrap());
    let watched = String::from_utf8(with("watch", &file).stdout).unwrap();
    assert!(
        watched.starts_with("reset\nrow\tada\t\t\tLyon\t"),
        "{watched}"
    );
}

#[test]
fn a_stream_split_in_two_delivers_all_changes_of_a_keyspace_in_another_region() {
    let cluster = Cluster::start(SHAPE);
    let client = cluster.client(0);
    for number in 0..40 {
        cluster
            .runtime
            .block_on(
                client
                    .put("remote", number.to_string(), "far")
                    .into_future(),
            )
            .unwrap();
    }
    let slice = |slice| {
        let mut stream = client
            .changes("remote")
            .slice(slice, 2)
            .from(Start::Time(std::time::UNIX_EPOCH));
        let page = page(&cluster, &mut stream);
        assert_eq!(page.receipt.served_in, "region-2");
        page.changes.len()
    };
    let begun = Instant::now();
    while slice(0) + slice(1) != 40 {
        assert!(begun.elapsed() < PATIENCE);
    }
    assert!(slice(0) > 0 && slice(1) > 0);
}

#[test]
fn stream_errors_are_specific_and_output_matches_the_schema() {
    let cluster = Cluster::start(Shape {
        regions: 1,
        ..SHAPE
    });
    let end = cluster.json(&["changes", "orders", "--no-follow"]);
    let cursor = end["cursor"].as_str().unwrap();
    for (line, exit, says) in [
        (
            format!("changes locks --from {cursor}"),
            3,
            "another keyspace",
        ),
        (format!("changes orders --from {cursor}x"), 3, "corrupted"),
        ("changes orders --from yesterday".into(), 2, "a time ago"),
        (
            "changes orders --from 99999999999999".into(),
            3,
            "is in the future",
        ),
        ("changes orders --slice 1/5".into(), 3, "4 shards"),
        ("changes nowhere".into(), 3, "no such keyspace"),
        (
            "watch orders --cursor-file /dev/null".into(),
            2,
            "the file is empty",
        ),
    ] {
        let output = cluster.hansa(&line.split(' ').collect::<Vec<_>>());
        assert!(
            code(&output) == exit && err(&output).contains(says),
            "{line}: {}",
            err(&output)
        );
    }
    run(
        &cluster,
        "kv put orders ada line\nbreak --sort home --ttl 1h",
    );
    let mut schema: Json = serde_json::from_str(&run(&cluster, "config schema")).unwrap();
    schema["$ref"] = "#/$defs/changes%20line".into();
    let lines = run(
        &cluster,
        &format!("changes orders --from {cursor} --limit 1 -o jsonl"),
    );
    for line in lines.lines().chain([r#"{"reset":true}"#]) {
        jsonschema::validate(&schema, &serde_json::from_str(line).unwrap()).unwrap();
    }
    let plain = run(
        &cluster,
        &format!("changes orders --from {cursor} --limit 1"),
    );
    assert_eq!(plain.lines().count(), 1, "{plain}");
}

#[test]
fn a_cache_never_exceeds_the_requested_staleness() {
    let mut cluster = Cluster::start(SHAPE);
    let (reader, writer) = (cluster.client(0), cluster.client(1));
    let within = Duration::from_secs(2);
    let cache = cluster.runtime.block_on(async {
        writer.put("orders", "ada", "0").await.unwrap();
        let cache = reader.cache("orders").await.unwrap();
        let (begun, mut written, mut from_memory) = (Instant::now(), Vec::new(), 0);
        while from_memory < 200 || begun.elapsed() < 2 * within {
            assert!(begun.elapsed() < PATIENCE, "{from_memory} from memory");
            let value = (written.len() + 1).to_string();
            writer.put("orders", "ada", value).await.unwrap();
            written.push(Instant::now());
            let asked = Instant::now();
            // On a busy machine, the read can fail because no node is known to meet the staleness bound.
            let Ok(got) = cache.get("ada", within).await else {
                continue;
            };
            let number = got
                .found
                .bytes()
                .map(|it| str::from_utf8(it).unwrap().parse().unwrap());
            let due = written.partition_point(|it| *it + got.staleness < asked);
            assert!(
                got.staleness <= within && number.unwrap_or(0) >= due,
                "{got:?}, not {due}"
            );
            from_memory += usize::from(got.from_memory);
        }
        let etag = writer.put("orders", "ada", "last").await.unwrap().etag;
        let checked = writer.get_unless("orders", "ada", &etag).await.unwrap();
        assert!(matches!(checked, hansa_client::Checked::Unchanged(_)));
        cache
    });
    cluster.stop(..);
    let stopped = Instant::now();
    loop {
        let asked = stopped.elapsed();
        match cluster.runtime.block_on(cache.get("ada", within)) {
            Ok(got) => assert!(got.from_memory && asked <= within),
            Err(_) => break,
        }
    }
}

#[test]
fn a_strong_watch_starts_from_a_majority_read_and_emits_only_chosen_values() {
    let cluster = Cluster::start(SHAPE);
    run(
        &cluster,
        "kv put locks leader 0 --level strong --region region-2",
    );
    let mut stream = cluster.client(0).watch("locks").key("leader").strong();
    let value = |page: ChangePage| page.changes.into_iter().map(|it| (it.kind, it.value));
    let bytes = |it: usize| Some(Value::Bytes(it.to_string().into()));
    let first: Vec<_> = value(page(&cluster, &mut stream)).collect();
    assert_eq!(first, [(ChangeKind::Row, bytes(0))]);
    for number in 1..7 {
        let region = format!("--region region-{}", number % 3);
        run(
            &cluster,
            &format!("kv put locks leader weak --sort other {region}"),
        );
        run(
            &cluster,
            &format!("kv put locks leader {number} --level strong {region}"),
        );
        run(
            &cluster,
            "kv get locks leader --level strong --region region-1",
        );
        let told = std::iter::repeat_with(|| page(&cluster, &mut stream)).take(6);
        let told = told
            .map(|it| value(it).collect::<Vec<_>>())
            .find(|it| !it.is_empty());
        assert_eq!(told.unwrap(), [(ChangeKind::Put, bytes(number))]);
    }
    let line = run(
        &cluster,
        "watch locks leader --level strong --no-follow -o jsonl",
    );
    assert!(line.contains(r#""level":"strong""#), "{line}");
}

#[test]
fn a_strong_watch_reports_that_its_region_has_no_quorum() {
    let mut cluster = Cluster::start(SHAPE);
    let get = ["kv", "get", "locks", "ready", "--level", "strong"];
    cluster.until(&[&get[..], &["--region", "region-0"][..]].concat(), 0);
    let builder = hansa_client::Client::builder().deadline(Duration::from_secs(30));
    let builder = builder.endpoint("region-0", format!("http://{}", cluster.endpoints[0]));
    let client = cluster.runtime.block_on(builder.build()).unwrap();
    let mut strong = client.watch("locks").key("ready").strong();
    assert_eq!(page(&cluster, &mut strong).changes.len(), 1);
    cluster.stop(1..);
    let first_error = async {
        let error = async {
            loop {
                if let Err(error) = strong.next().await.expect("the stream continues") {
                    break error;
                }
            }
        };
        tokio::time::timeout(PATIENCE, error).await
    };
    let error = cluster.runtime.block_on(first_error).expect("an error");
    assert_eq!(error.reason(), "QUORUM_UNREACHABLE");
    assert!(Changes::goes_on_after(&error));
    // An eventual stream does not need a quorum.
    page(&cluster, &mut client.changes("locks"));
}
