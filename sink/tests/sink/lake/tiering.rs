//! Rows leave the cluster by their TTL and stay in a table in S3, while libfaketime lets days pass.
//!
//! Set `HANSA_SINK_ROWS=100000` for the full size.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{env, fs, thread};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use hansa_client::{Admin, Start};
use object_store::aws::AmazonS3;
use object_store::{ObjectMeta, ObjectStore as _, ObjectStoreExt as _};
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::node::Node;
use crate::weed::{self, KEYS, Weed};
use crate::world::{hansa, has_python, python, until};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// The number of rows that are written in five days, unless `HANSA_SINK_ROWS` is set.
const ROWS: u64 = 2000;

/// The number of values that expire while no sink runs.
const MISSED: u64 = 50;

/// Returns the code block of the manual's page about Delta tables that has this language and contains `word`.
fn recipe(language: &str, word: &str) -> String {
    let blocks = include_str!("../../../../docs/build/delta-tables.md").split("```");
    let mut blocks = blocks.filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'));
    blocks.find(|it| it.contains(word)).unwrap().to_owned()
}

/// The file in which sinks save the trusted time.
const TRUSTED: &str = "_hansa/clock/trusted.json";

/// The contents of that file after a sink has seen this Unix time last for hours, which a test cannot wait for.
fn trusted(time: u64) -> String {
    json!({"trusted_ms": time * 1000}).to_string()
}

/// A wall clock for other processes. Day 0 is tomorrow.
struct Clock {
    folder: TempDir,
    library: String,
    file: String,
    first_day: u64,
}

impl Clock {
    /// Starts at noon of day 0. Reports that the test is not run if libfaketime is missing.
    fn start(test: &str) -> Option<Clock> {
        let library = format!(
            "/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1",
            env::consts::ARCH
        );
        if !Path::new(&library).exists() {
            println!("not run: {test}: install Debian's `faketime`");
            return None;
        }
        let folder = TempDir::new().unwrap();
        let clock = Clock {
            file: folder.path().join("clock").display().to_string(),
            folder,
            library,
            first_day: UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY + 1,
        };
        clock.set(0, 12 * HOUR);
        Some(clock)
    }

    /// Returns the new Unix time.
    fn set(&self, day: u64, seconds: u64) -> u64 {
        let time = (self.first_day + day) * DAY + seconds;
        let offset = time - UNIX_EPOCH.elapsed().unwrap().as_secs();
        // A process may read the file at any time.
        let fresh = self.folder.path().join("fresh");
        fs::write(&fresh, format!("+{offset}")).unwrap();
        fs::rename(fresh, &self.file).unwrap();
        time
    }

    /// Like [`Clock::set`], and confirms the jump, which a running node would otherwise ignore.
    async fn advance(&self, day: u64, seconds: u64, node: &Node) -> u64 {
        let time = self.set(day, seconds);
        let url = format!("http://127.0.0.1:{}", node.ports);
        let admin = Admin::connect(&url, Duration::from_secs(20)).await.unwrap();
        until("the node to adopt the jump", async || {
            // The call fails until the node has noticed the jump, and after it has adopted it.
            let _ = admin.confirm_time(time * 1000).await;
            admin
                .status()
                .await
                .is_ok_and(|it| it.server_hlc >> 16 >= time * 1000)
        })
        .await;
        time
    }

    /// Moves to noon of a day, and waits until the node uses that time. Returns the new Unix time.
    async fn begin_day(&self, day: u64, node: &Node) -> u64 {
        let seconds = self.advance(day, 12 * HOUR, node).await;
        let time = UNIX_EPOCH + Duration::from_secs(seconds);
        until("the node's clock", async || {
            let mut changes = node.client.changes("data").from(Start::Time(time));
            changes.next().await.unwrap().is_ok()
                && node.client.put("data", "ready", "").await.is_ok()
        })
        .await;
        seconds
    }

    fn date(&self, day: u64) -> String {
        let time = UNIX_EPOCH + Duration::from_secs((self.first_day + day) * DAY);
        humantime::format_rfc3339(time).to_string()[..10].to_owned()
    }

    fn environment(&self) -> Vec<(&str, &str)> {
        vec![
            ("LD_PRELOAD", self.library.as_str()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.as_str()),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]
    }
}

/// The first line of each upload, and its storage class.
type Uploads = Arc<Mutex<Vec<(String, Option<String>)>>>;

/// Starts a proxy that records the uploads to a store, and returns its URL.
fn proxy(port: u16, uploads: Uploads) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let uploads = Arc::clone(&uploads);
            thread::spawn(move || forward(client, port, &uploads));
        }
    });
    url
}

fn forward(client: TcpStream, port: u16, uploads: &Uploads) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    });
    let mut requests = BufReader::new(client);
    loop {
        let lines = requests.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|it| !it.is_empty()).collect();
        let header = |name: &str| {
            let value = head.iter().find_map(|it| it.strip_prefix(name));
            value.map(str::to_owned)
        };
        let length = header("content-length: ").map_or(0, |it| it.parse().unwrap_or(0));
        let mut body = vec![0_u8; length];
        let (Some(line), Ok(())) = (head.first(), requests.read_exact(&mut body)) else {
            return server.shutdown(Shutdown::Both);
        };
        // The parts of an upload have the class of the request that started it.
        if (line.starts_with("PUT ") && !line.contains("partNumber=")) || line.contains("?uploads")
        {
            let class = header("x-amz-storage-class: ");
            uploads.lock().unwrap().push((line.clone(), class));
            if line.contains("/tiered-") {
                // The test kills the sinks during this delay.
                thread::sleep(Duration::from_millis(300));
            }
        }
        let head = head.join("\r\n") + "\r\n\r\n";
        server.write_all(&[head.as_bytes(), &body[..]].concat())?;
    }
}

/// The state of the table, according to its commits.
struct Log {
    bucket: AmazonS3,
    next_version: u64,
    position: u64,
    files: BTreeSet<String>,
}

impl Log {
    async fn update(&mut self) -> &Log {
        loop {
            let path = format!("orders/_delta_log/{:020}.json", self.next_version);
            let Ok(commit) = self.bucket.get(&path.into()).await else {
                return self;
            };
            let bytes = commit.bytes().await.unwrap();
            for action in serde_json::Deserializer::from_slice(&bytes).into_iter::<Json>() {
                let action = action.unwrap();
                let position = action["commitInfo"]["hansa"]["position"].as_u64();
                self.position = position.unwrap_or(self.position);
                self.files
                    .extend(action["add"]["path"].as_str().map(str::to_owned));
                self.files
                    .remove(action["remove"]["path"].as_str().unwrap_or_default());
            }
            self.next_version += 1;
        }
    }

    /// Makes the next sinks trust this Unix time. No sink may be running.
    async fn trust(&self, time: u64) {
        let path = format!("orders/{TRUSTED}");
        self.bucket
            .put(&path.into(), trusted(time).into())
            .await
            .unwrap();
    }

    async fn reaches(&mut self, position: u64) {
        until("a commit", async || {
            self.update().await.position >= position
        })
        .await;
    }

    /// Waits until the table consists of one compacted file for each of these days, and the files of the day after them.
    async fn settles(&mut self, clock: &Clock, first: u64, last: u64) {
        let expected: Vec<String> = (first..=last).map(|it| clock.date(it)).collect();
        let today = clock.date(last + 1);
        until("compaction and `keep`", async || {
            let files = self.update().await.files.iter();
            let finished: Vec<&String> = files.filter(|it| !it.contains(&today)).collect();
            let mut pairs = finished.iter().zip(&expected);
            finished.len() == expected.len()
                && pairs.all(|(file, date)| file.starts_with(&format!("day={date}/tiered-")))
        })
        .await;
    }

    /// The number of objects of the days before a date.
    async fn objects_before(&self, date: &str) -> usize {
        let objects: Vec<ObjectMeta> = self.bucket.list(None).try_collect().await.unwrap();
        let paths = objects.iter().map(|it| it.location.to_string());
        paths
            .filter(|it| it.strip_prefix("orders/day=").is_some_and(|it| it < date))
            .count()
    }
}

/// Writes rows whose values equal their keys.
async fn write(node: &Node, keys: impl Iterator<Item = String>) {
    let puts = keys.map(|key| node.client.put("orders", key.clone(), key).into_future());
    let mut outcomes = stream::iter(puts).buffer_unordered(64);
    while let Some(outcome) = outcomes.next().await {
        outcome.unwrap();
    }
}

fn metrics(port: u16) -> io::Result<String> {
    let (mut connection, mut text) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    connection.read_to_string(&mut text)?;
    Ok(text)
}

#[tokio::test]
async fn table_keeps_each_change_of_the_retained_days_in_one_file_per_day() {
    const TEST: &str = "tiering";
    let (Some(weed), Some(clock), true) =
        (weed::binary(TEST), Clock::start(TEST), has_python(TEST))
    else {
        return;
    };
    let rows = env::var("HANSA_SINK_ROWS").map_or(ROWS, |it| it.parse().unwrap());
    let per_burst = rows / 5 / 4;
    let mut environment = clock.environment();
    // The history has to outlast the jumps of the clock.
    environment.push(("HANSA_HISTORY", "30d"));
    let node = Node::start(&environment).await;
    let (folder, metrics_port) = (node.folder.path(), node.ports + 5);
    let store = Weed::start_with_unsigned_access(&weed, folder, node.ports + 10);
    let create = recipe("sh", "keyspace create").replace("90d", "2d");
    let created = Command::new(hansa())
        .args(create.split_whitespace().skip(1))
        .env(
            "HANSA_ENDPOINTS",
            format!("http://127.0.0.1:{}", node.ports),
        )
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
    let mut log = Log {
        bucket: store.bucket("lake").await,
        next_version: 0,
        position: 0,
        files: BTreeSet::new(),
    };

    let uploads = Uploads::default();
    let proxied = proxy(node.ports + 10, Arc::clone(&uploads));
    let mut environment = clock.environment();
    environment.extend(KEYS);
    environment.extend([
        ("AWS_ENDPOINT", proxied.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        // A signature contains the time, and the store's clock does not jump.
        ("AWS_SKIP_SIGNATURE", "true"),
    ]);
    let sink = recipe("toml", "[[sink]]")
        .replace("3650d", "3d")
        .replace("\"orders\" }", "\"orders\", key_prefix = 'o/' }")
        + "every = '1s'\n";
    let start = || node.run(&sink, &environment);
    let run_python = |program: &str| {
        let settings = format!(
            "import json, os\n\
             os.environ.update(AWS_ENDPOINT_URL='{}', AWS_ALLOW_HTTP='true', AWS_REGION='us-east-1', \
             AWS_ACCESS_KEY_ID='test', AWS_SECRET_ACCESS_KEY='test', AWS_EC2_METADATA_DISABLED='true')",
            store.endpoint
        );
        python(
            folder,
            &format!("{settings}\n{program}\nprint(flush=True)\nos._exit(0)"),
        )
    };

    // Two sinks write five days. They are killed at random, and during each compaction.
    let mut sinks = vec![start(), start()];
    until("the table", async || log.update().await.next_version > 1).await;
    write(&node, ["o/first".to_owned()].into_iter()).await;
    let mut written = 1;
    log.reaches(written).await;
    for day in 0..5 {
        if day > 0 {
            clock.begin_day(day, &node).await;
        }
        for burst in 0..4 {
            write(
                &node,
                (0..per_burst).map(|it| format!("o/{day}/{burst}/{it}")),
            )
            .await;
            written += per_burst;
            if day > 0 && burst == 0 {
                let name = format!("{}/tiered-", clock.date(day - 1));
                until("a compaction", async || {
                    uploads
                        .lock()
                        .unwrap()
                        .iter()
                        .any(|it| it.0.contains(&name))
                })
                .await;
                sinks.clear();
                sinks.extend([start(), start()]);
            } else {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(..1500))).await;
                sinks[fastrand::usize(..2)] = start();
            }
        }
        log.reaches(written).await;
        assert!(
            sinks
                .iter_mut()
                .all(|it| it.0.try_wait().unwrap().is_none())
        );
    }
    sinks.clear();
    run_python(
        "import deltalake\n\
         deltalake.DeltaTable('s3://lake/orders').alter.set_table_properties({\
         'delta.deletedFileRetentionDuration': 'interval 1 hour', 'delta.checkpointInterval': '3'})",
    );

    // Values expire while no sink runs.
    for number in 0..MISSED {
        let put = node
            .client
            .put("orders", format!("o/missed/{number}"), "gone");
        put.ttl(Duration::from_secs(HOUR)).await.unwrap();
    }
    // The filler displaces them from the 4 MiB of recent changes that the node has read before they expired.
    for number in 0..60 {
        let filler = node
            .client
            .put("orders", format!("x/{number}"), vec![0_u8; 100_000]);
        filler.await.unwrap();
    }
    node.put_stable("filled").await;
    log.trust(clock.begin_day(5, &node).await).await;
    let monitored = format!("metrics_listen = '127.0.0.1:{metrics_port}'\n{sink}");
    sinks.push(node.run(&monitored, &environment));
    let counted = format!("hansa_sink_table_expired_changes_total{{sink=\"archive\"}} {MISSED}\n");
    until("the count of the missed values", async || {
        metrics(metrics_port).is_ok_and(|it| it.contains(&counted))
    })
    .await;
    sinks.push(start());
    write(&node, ["o/5".to_owned()].into_iter()).await;
    log.reaches(written + MISSED + 1).await;
    log.settles(&clock, 2, 4).await;

    // Each row has the day, and the numbers of changes, keys, positions and correct values.
    let full = 4 * per_burst;
    let with_missed = full + MISSED;
    let expected = json!([
        [clock.date(2), full, full, full, full],
        [clock.date(3), full, full, full, full],
        [clock.date(4), with_missed, with_missed, with_missed, full],
        [clock.date(5), 1, 1, 1, 1],
    ]);
    let report = "query = '''SELECT CAST(day AS VARCHAR) AS d, count(*) AS a, count(DISTINCT key) AS b, count(DISTINCT position) AS c,\n\
        count(CASE WHEN value = key THEN 1 END) AS e FROM changes GROUP BY 1 ORDER BY 1'''\n\
        counts = deltalake.QueryBuilder().register('changes', table).execute(query).read_all()\n\
        by_delta = list(zip(*[it.to_pylist() for it in counts.columns]))\n\
        print(json.dumps([by_delta, duckdb.sql(query).fetchall(), order]))";
    let program = recipe("python", "order-1042").replace("order-1042", "o/2/0/0") + report;
    let read: Json = serde_json::from_str(&run_python(&program)).unwrap();
    assert_eq!(read, json!([expected, expected, [["o/2/0/0"]]]));
    let got = node.client.get("orders", "o/2/0/0").await.unwrap();
    assert!(got.bytes().is_none());

    // After the file retention, no object of an older day remains.
    sinks.clear();
    log.trust(clock.begin_day(6, &node).await).await;
    sinks.extend([start(), start()]);
    write(&node, ["o/6".to_owned()].into_iter()).await;
    log.reaches(written + MISSED + 2).await;
    log.settles(&clock, 3, 5).await;
    let (mut minutes, mut moved_at) = (12 * 60, Instant::now());
    until("the deletion of the old files", async || {
        if minutes < 22 * 60 && moved_at.elapsed() > Duration::from_secs(6) {
            (minutes, moved_at) = (minutes + 70, Instant::now());
            sinks.clear();
            log.trust(clock.advance(6, minutes * 60, &node).await).await;
            sinks.push(start());
        }
        log.objects_before(&clock.date(3)).await == 0
    })
    .await;
    sinks.clear();
    let program = recipe("python", "order-1042")
        + "print(duckdb.sql('SELECT count(id) FROM changes').fetchall()[0][0])";
    assert_eq!(
        run_python(&program).trim(),
        (full + with_missed + 2).to_string()
    );

    for (line, class) in uploads.lock().unwrap().iter() {
        let expected = line.contains("/tiered-").then_some("INTELLIGENT_TIERING");
        assert_eq!(class.as_deref(), expected, "{line}");
    }
    assert!(node.log().contains("value(s) expired"));
}

#[tokio::test]
async fn sink_with_a_wrong_clock_removes_nothing() {
    let Some(clock) = Clock::start("a wrong clock") else {
        return;
    };
    clock.set(400, 0);
    let node = Node::start(&[]).await;
    node.put_stable("o/1").await;
    let table = node.folder.path().join("table");
    let sink = format!(
        "[[sink]]\nname = 'lake'\nfrom = {{ keyspace = 'data' }}\nto = 'file://{}'\n\
         every = '1s'\nkeep = '30d'\n",
        table.display()
    );
    let _running = node.run(&sink, &clock.environment());
    until("the warnings", async || {
        let log = node.log();
        log.contains("correct the clock") && log.contains("the keyspace has no TTL")
    })
    .await;
    // Appends continue.
    until("the rows", async || {
        node.client.put("data", "o/2", "").await.unwrap();
        super::newest(&table).is_some_and(|it| it.1 > 30)
    })
    .await;
    assert!(!node.log().contains("file(s) of the days before"));
}

#[tokio::test]
async fn brief_jump_of_a_shared_clock_removes_nothing() {
    let Some(clock) = Clock::start("a jump of a shared clock") else {
        return;
    };
    let mut environment = clock.environment();
    environment.push(("HANSA_HISTORY", "60d"));
    let node = Node::start(&environment).await;
    let table = node.folder.path().join("table");
    fs::create_dir_all(table.join(TRUSTED).parent().unwrap()).unwrap();
    fs::write(
        table.join(TRUSTED),
        trusted(clock.begin_day(0, &node).await),
    )
    .unwrap();
    let sink = format!(
        "[[sink]]\nname = 'lake'\nfrom = {{ keyspace = 'data', key_prefix = 'order' }}\n\
         to = 'file://{}'\nevery = '1s'\nkeep = '10d'\n",
        table.display()
    );
    let _running = node.run(&sink, &clock.environment());
    let reaches = async |position: u64| {
        until("a commit", async || {
            super::newest(&table).is_some_and(|it| it.1 >= position)
        })
        .await;
    };
    node.client.put("data", "order-1042", "head").await.unwrap();
    reaches(1).await;
    let line = node.client.put("data", ("order-1042", "line/1"), "line");
    line.await.unwrap();
    reaches(2).await;

    // A pass applies `keep` before it compacts.
    clock.begin_day(30, &node).await;
    node.client.put("data", "order-2", "").await.unwrap();
    until("a pass during the jump", async || {
        let log = node.log();
        log.contains("maintenance is waiting") && log.contains("compacted the day")
    })
    .await;
    // The node's time stays ahead, which must not stop the passes.
    clock.set(0, 12 * HOUR);
    until("a pass after the correction", async || {
        let log = node.log();
        log.contains("no longer waiting") && log.contains("behind the cluster's time")
    })
    .await;
    assert!(!node.log().contains("file(s) of the days before"));

    // The manual's query must not return the later change of another sort key.
    if has_python("the query of the archive") {
        let program = recipe("python", "order-1042").replace("s3://lake/orders", "table")
            + "import os\nprint(order[0][0], flush=True)\nos._exit(0)";
        assert_eq!(python(node.folder.path(), &program).trim(), "head");
    }
}
