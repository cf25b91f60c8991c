//! Runs `hansa demo`, a local cluster of three regions, from start to stop as a user would, with real processes, ports and files.
//!
//! The tests run one at a time, because a small machine cannot run two demos at once.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hansa_node::settings::TOPOLOGY_EXAMPLE;
use hansa_test_support::are_free;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The number of ports that a demo with two sites uses, from its base port to the port of its last simulated network link.
const PORTS: u16 = 212;

fn alone() -> MutexGuard<'static, ()> {
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A base port whose whole range is currently free. These tests own the ports 10000 to 14999, which are below the ephemeral range. That
/// includes the ports of the DynamoDB API, which start 901 above the base.
fn free_base() -> u16 {
    let first = (std::process::id() % 16) as u16;
    let bases = (0..16).map(|step| 10_000 + (first + step) % 16 * 250);
    let mut bases = bases.filter(|base| are_free(*base..*base + PORTS));
    bases.next().expect("no free range of ports")
}

fn demo(base: u16, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    command
        .args(["demo", "--port-base", &base.to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The processes whose command line names a file in this directory.
fn processes_of(directory: &Path) -> Vec<Pid> {
    let wanted = directory.to_str().unwrap();
    let of = |entry: fs::DirEntry| {
        let id: i32 = entry.file_name().to_str()?.parse().ok()?;
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        text(&line).contains(wanted).then(|| Pid::from_raw(id))?
    };
    fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(of)
        .collect()
}

/// Waits until no node of the demo in `directory` is left.
fn assert_gone(directory: &Path) {
    let give_up = Instant::now() + Duration::from_secs(30);
    loop {
        let left = processes_of(&directory.join("us-east-1.toml"))
            .into_iter()
            .chain(processes_of(&directory.join("eu-central-1.toml")))
            .chain(processes_of(&directory.join("ap-northeast-1.toml")));
        let left: Vec<Pid> = left.collect();
        if left.is_empty() {
            return;
        }
        assert!(Instant::now() < give_up, "left behind: {left:?}");
        // The nodes are not children of this process, so their exit must be polled.
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// A demo that has become ready. Dropping this kills it.
struct Running {
    child: hansa_test_support::Running,
    directory: PathBuf,
    _folder: tempfile::TempDir,
    lines: BufReader<std::process::ChildStdout>,
}

impl Running {
    fn start(base: u16, arguments: &[&str]) -> Running {
        let folder = tempfile::tempdir().unwrap();
        let directory = fs::canonicalize(folder.path()).unwrap().join("data");
        let mut all = vec!["--data-dir", directory.to_str().unwrap()];
        all.extend(arguments);
        let mut child = demo(base, &all).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        let mut running = Running {
            child: hansa_test_support::Running(child),
            directory,
            _folder: folder,
            lines,
        };
        running.wait_for("Try in a second terminal");
        running
    }

    /// Reads the output until a line contains these words, and returns that line.
    fn wait_for(&mut self, words: &str) -> String {
        loop {
            let mut line = String::new();
            if self.lines.read_line(&mut line).unwrap() == 0 {
                let mut errors = String::new();
                self.child
                    .0
                    .stderr
                    .take()
                    .unwrap()
                    .read_to_string(&mut errors)
                    .unwrap();
                panic!("the demo ended before it said `{words}`:\n{errors}");
            }
            if line.contains(words) {
                return line;
            }
        }
    }

    fn signal(&self, signal: Signal) {
        let id = Pid::from_raw(i32::try_from(self.child.0.id()).unwrap()).unwrap();
        kill_process(id, signal).unwrap();
    }
}

fn hansa(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_hansa"))
        .args(arguments)
        .output()
        .unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn done(arguments: &[&str]) -> String {
    let output = hansa(arguments);
    let errors = text(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    text(&output.stdout)
}

/// Polls until a condition holds. On a timeout, `shown` describes the actual state.
fn until(what: &str, is_so: impl Fn() -> bool, shown: impl Fn() -> String) {
    until_within(Duration::from_secs(90), what, is_so, shown);
}

fn until_within(time: Duration, what: &str, is_so: impl Fn() -> bool, shown: impl Fn() -> String) {
    let give_up = Instant::now() + time;
    while !is_so() {
        assert!(Instant::now() < give_up, "{what}: {}", shown());
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn smoke_test_runs_all_its_steps() {
    let _alone = alone();
    let folder = tempfile::tempdir().unwrap();
    let history = folder.path().join("history.jsonl");
    let arguments = ["--smoke", "--history", history.to_str().unwrap()];
    let started = Instant::now();
    let output = demo(free_base(), &arguments).output().unwrap();
    let (figures, progress) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{progress}\n{figures}");
    assert!(
        started.elapsed() < Duration::from_secs(90),
        "{progress}\n{figures}"
    );
    let figures: Json = serde_json::from_str(figures.lines().last().unwrap()).unwrap();
    assert_eq!(figures["ok"], true, "{figures}");
    assert!(
        figures["acknowledged_writes"].as_u64().unwrap() > 100,
        "{figures}"
    );

    let lines = fs::read_to_string(&history).unwrap();
    let lines: Vec<Json> = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(figures["history_lines"], lines.len());
    let count = |op: &str| lines.iter().filter(|line| line["op"] == op).count();
    for op in [
        "put", "get", "delete", "cas", "incr", "read", "add", "remove", "contains", "final",
        "digest",
    ] {
        assert!(count(op) > 0, "no {op} in the history");
    }
    let faults = lines.iter().filter(|line| line["op"] == "nemesis");
    let faults: Vec<&str> = faults.map(|line| line["value"].as_str().unwrap()).collect();
    let expected = [
        "cut ap-northeast (outbound)",
        "heal ap-northeast (outbound)",
        "cut ap-northeast",
        "kill eu-central-1",
        "start eu-central-1",
        "heal ap-northeast",
    ];
    assert_eq!(faults, expected);
}

#[test]
fn a_signal_stops_the_demo_and_its_nodes() {
    let _alone = alone();
    for signal in [Signal::INT, Signal::TERM] {
        let mut running = Running::start(free_base(), &["--engine", "memory"]);
        assert_eq!(
            processes_of(&running.directory.join("us-east-1.toml")).len(),
            1
        );
        running.wait_for("| ap-northeast lag=");
        running.signal(signal);
        let status = running.child.0.wait().unwrap();
        assert!(status.success(), "{signal:?}: {status}");
        assert_gone(&running.directory);
    }
}

#[test]
fn the_nodes_exit_when_the_demo_is_killed() {
    let _alone = alone();
    let mut running = Running::start(free_base(), &["--engine", "memory"]);
    running.signal(Signal::KILL);
    assert!(!running.child.0.wait().unwrap().success());
    assert_gone(&running.directory);
}

/// Checks that a read with a ranked list of consistency levels gets the best level that can be met. From us-east, the nearest region is 90
/// ms away and the farthest is 150 ms away.
fn reads_get_the_best_level_that_holds(endpoint: &str) {
    let put = ["kv", "put", "profiles", "wished", "for"];
    done(&[&put[..], &["--level", "strong", "--endpoint", endpoint]].concat());
    let receipt = |level: &str| -> Json {
        let at = ["--level", level, "--endpoint", endpoint, "-o", "json"];
        let shown = done(&[&["kv", "get", "profiles", "wished"], &at[..]].concat());
        let reply: Json = serde_json::from_str(&shown).unwrap();
        reply["receipt"].clone()
    };
    let near = receipt("strong@30ms,bounded=1h");
    assert_eq!(
        (&near["level"], &near["wish"]),
        (&"bounded".into(), &1.into())
    );
    assert_eq!(near["missed_wishes"][0], "TOO_FAR");
    let far = receipt("strong@20s,session");
    assert_eq!((&far["level"], &far["wish"]), (&"strong".into(), &0.into()));
    // Without a bound, the staleness can reach 1.5 s. Read several times to check that the bound of 700 ms is enforced.
    for _ in 0..5 {
        let fresh = receipt("bounded=700ms");
        assert!(fresh["staleness_ms"].as_u64().unwrap() <= 700, "{fresh}");
    }
    let at = ["--level", "bounded=10ms", "--endpoint", endpoint];
    let refused = hansa(&[&["kv", "get", "profiles", "wished"], &at[..]].concat());
    assert!(text(&refused.stderr).contains("TOO_STALE"));
}

#[test]
fn a_region_is_cut_and_healed_from_a_second_terminal_and_by_schedule() {
    let _alone = alone();
    let base = free_base();
    let cut = ["--engine", "memory", "--cut", "us-east@0s..1s"];
    let mut running = Running::start(base, &cut);
    running.wait_for("cut us-east: 8 link directions, as scheduled");
    running.wait_for("healed us-east: 8 link directions, as scheduled");
    let admin = format!("http://127.0.0.1:{base}");
    let endpoint = format!("127.0.0.1:{}", base + 1);
    reads_get_the_best_level_that_holds(&endpoint);
    let latency = done(&["latency", "--endpoint", &endpoint, "-o", "json"]);
    let latency: Json = serde_json::from_str(&latency).unwrap();
    let strong = latency["regions"][0]["strong_read_us"].as_u64().unwrap();
    assert!(strong >= 90_000, "{latency}");
    let output = hansa(&["admin", "cut", "ap-northeast", "--admin", &admin]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    running.wait_for("cut ap-northeast: 8 link directions");
    running.wait_for("cut=ap-northeast");
    let check = ["check", "--format", "json", "--endpoint", &endpoint];
    let verdict: Json = serde_json::from_slice(&hansa(&check).stdout).unwrap();
    assert_eq!(verdict["regions"], 3, "{verdict}");
    let output = hansa(&["admin", "cut", "mars", "--admin", &admin]);
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("us-east, eu-central, ap-northeast"));
    let output = hansa(&["admin", "heal", "ap-northeast", "--admin", &admin]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    running.wait_for("cut=none");
}

#[test]
fn a_site_sells_while_it_is_cut_off_and_the_hub_gets_the_sale_after_healing() {
    let _alone = alone();
    let base = free_base();
    let mut running = Running::start(base, &["--sites", "2"]);
    let url = |offset: u16| format!("http://127.0.0.1:{}", base + offset);
    let (admin, hub, shop, other_shop) = (url(0), url(1), url(51), url(52));
    running.wait_for(&format!("# shop-2: {other_shop}"));
    let get = |endpoint: &str, keyspace: &str, key: &str| {
        let output = hansa(&["kv", "get", keyspace, key, "--endpoint", endpoint]);
        text(&output.stdout).trim().to_owned()
    };
    let arrives = |endpoint: &str, keyspace: &str, key: &str, value: &str| {
        let what = format!("{keyspace} {key} at {endpoint} is {value}");
        let shown = || get(endpoint, keyspace, key);
        until(&what, || shown() == value, shown);
    };
    let write = |endpoint: &str, arguments: [&str; 4]| {
        done(&[&["kv"][..], &arguments[..], &["--endpoint", endpoint][..]].concat());
    };
    arrives(&shop, "catalog", "amber", "Baltic amber, 40 EUR");
    arrives(&shop, "inventory", "shop-1/amber", "100");

    done(&["admin", "cut", "shop-1", "--admin", &admin]);
    running.wait_for("cut=shop-1");
    write(&shop, ["put", "orders", "shop-1/1001", "2 amber"]);
    write(&shop, ["incr", "inventory", "shop-1/amber", "-2"]);
    write(&hub, ["incr", "inventory", "shop-1/amber", "10"]);
    // The other shop is still connected. By the time its later order has arrived, an open link would have delivered the first one.
    write(&other_shop, ["put", "orders", "shop-2/1001", "1 wax"]);
    arrives(&hub, "orders", "shop-2/1001", "1 wax");
    assert_eq!(get(&hub, "orders", "shop-1/1001"), "");
    assert_eq!(get(&shop, "inventory", "shop-1/amber"), "98");

    done(&["admin", "heal", "shop-1", "--admin", &admin]);
    arrives(&hub, "orders", "shop-1/1001", "2 amber");
    arrives(&hub, "inventory", "shop-1/amber", "108");
    arrives(&shop, "inventory", "shop-1/amber", "108");
    assert_eq!(get(&other_shop, "orders", "shop-1/1001"), "");

    running.signal(Signal::TERM);
    assert!(running.child.0.wait().unwrap().success());
    assert!(processes_of(&running.directory.join("shop-1.toml")).is_empty());
}

#[test]
fn conflicts_from_a_partition_are_listed_once_and_can_be_restored() {
    let _alone = alone();
    let base = free_base();
    let mut running = Running::start(base, &["--engine", "memory"]);
    let admin = format!("http://127.0.0.1:{base}");
    let ports: Vec<String> = (1..=3).map(|n| format!("127.0.0.1:{}", base + n)).collect();
    let put = |port: usize, key: &str, value: &str| {
        let at = ["--level", "eventual", "--endpoint", &ports[port]];
        done(&[&["kv", "put", "profiles", key, value], &at[..]].concat());
    };
    // Query only us-east, so that the command must discover the other nodes.
    let conflicts = |arguments: &[&str]| {
        let all = ["--endpoint", &ports[0], "-o", "json"];
        hansa(&[&["conflicts"], arguments, &all[..]].concat())
    };
    let listed = || -> Vec<Json> {
        let output = conflicts(&["list", "profiles"]);
        let shown: Json = serde_json::from_slice(&output.stdout).unwrap();
        let all = shown["conflicts"].as_array().unwrap().clone();
        let ours = |it: &Json| {
            it["key"]
                .as_str()
                .is_some_and(|key| key.starts_with("ledger/"))
        };
        all.into_iter().filter(ours).collect()
    };

    put(0, "ledger/followed", "one");
    running.wait_for("| ap-northeast lag=");
    running.wait_for("| ap-northeast lag=");
    put(2, "ledger/followed", "two");
    done(&["admin", "cut", "ap-northeast", "--admin", &admin]);
    put(2, "ledger/a", "cut, early");
    put(2, "ledger/a", "cut");
    put(0, "ledger/a", "home");
    put(1, "ledger/b", "home");
    put(2, "ledger/b", "cut");
    done(&["admin", "heal", "ap-northeast", "--admin", &admin]);
    let shown = || format!("{:?}", listed());
    until("both conflicts", || listed().len() >= 2, shown);
    // After two more status lines, all nodes have detected both conflicts.
    running.wait_for("| ap-northeast lag=");
    running.wait_for("| ap-northeast lag=");
    let found = listed();
    let keys: Vec<&str> = found.iter().map(|it| it["key"].as_str().unwrap()).collect();
    assert_eq!(
        (found.len(), keys.contains(&"ledger/a")),
        (2, true),
        "{found:?}"
    );
    let lost = found.iter().find(|it| it["key"] == "ledger/a").unwrap();
    let regions = (&lost["loser"]["region"], &lost["winner"]["region"]);
    assert_eq!(regions, (&"ap-northeast".into(), &"us-east".into()));
    assert_eq!(lost["decided_by"], "clock");
    assert!(lost.get("value").is_none(), "{lost}");

    let id = lost["id"].as_str().unwrap();
    let shown: Json = serde_json::from_slice(&conflicts(&["show", id]).stdout).unwrap();
    assert_eq!(shown["value"], "cut");
    let output = conflicts(&["restore", id]);
    let restored: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(restored["receipt"]["level"], "strong", "{restored}");
    let strong = ["--level", "strong", "--endpoint", &ports[1]];
    let get = [&["kv", "get", "profiles", "ledger/a"], &strong[..]].concat();
    assert_eq!(done(&get), "cut");
    // A second restore fails without `--force`, because the row no longer holds the value that won the conflict.
    let again = conflicts(&["restore", id]);
    assert_eq!(again.status.code(), Some(1), "{}", text(&again.stderr));
    assert!(text(&again.stderr).contains("--force"));
    assert!(conflicts(&["restore", id, "--force"]).status.success());
    assert_eq!(
        conflicts(&["show", "0123456789abcdef"]).status.code(),
        Some(1)
    );
    assert_eq!(listed().len(), 2, "{:?}", listed());
}

#[test]
fn an_evicted_region_rejoins_with_a_new_store_and_keeps_its_writes() {
    let _alone = alone();
    let base = free_base();
    let mut running = Running::start(base, &[]);
    let admin = format!("http://127.0.0.1:{base}");
    let ports: Vec<String> = (1..=3).map(|n| format!("127.0.0.1:{}", base + n)).collect();
    let all = ports.join(",");
    let evict = ["admin", "evict-region", "ap-northeast", "--endpoint", &all];
    let status = || -> Json {
        let shown = done(&["status", "--endpoint", &all, "-o", "json"]);
        serde_json::from_str(&shown).unwrap()
    };
    let away = |shown: &Json| -> bool {
        let peers = shown["nodes"][0]["peers"].as_array().unwrap();
        peers.iter().any(|peer| peer["evicted"] == true)
    };
    let wait = |what: &str, is_so: &dyn Fn() -> bool| {
        until(what, is_so, || status().to_string());
    };
    let nobody = hansa(&[
        "admin",
        "readmit",
        "mars-1",
        "--endpoint",
        &all,
        "--wait",
        "1s",
    ]);
    assert_eq!(nobody.status.code(), Some(1));
    assert!(text(&nobody.stdout).contains("none of the given endpoints"));
    let refused = hansa(&evict);
    assert!(text(&refused.stderr).contains("still has reachable nodes (ap-northeast-1)"));

    done(&["admin", "cut", "ap-northeast", "--admin", &admin]);
    wait("evicting", &|| hansa(&evict).status.success());
    assert!(away(&status()));
    let before = status()["nodes"][2]["incarnation"].clone();
    let there = ["--level", "eventual", "--endpoint", &ports[2]];
    done(&[&["kv", "put", "profiles", "late/one", "kept"], &there[..]].concat());
    done(&["admin", "heal", "ap-northeast", "--admin", &admin]);
    let home = ["--level", "eventual", "--endpoint", &ports[0]];
    let get = [&["kv", "get", "profiles", "late/one"], &home[..]].concat();
    wait("the late write", &|| {
        text(&hansa(&get).stdout).trim() == "kept"
    });
    let back = ["admin", "readmit", "ap-northeast-1", "--endpoint", &all];
    assert_eq!(done(&back).trim(), "ap-northeast-1 is voting");
    wait("being there", &|| !away(&status()));
    assert_ne!(status()["nodes"][2]["incarnation"], before);

    // The old store stays on disk, but all of its data has been merged.
    let data = running.directory.join("ap-northeast-1");
    let names = fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let old: Vec<PathBuf> = names
        .filter(|path| path.to_string_lossy().contains("outdated-"))
        .collect();
    assert_eq!(old.len(), 1, "{old:?}");
    wait("the last late write", &|| !old[0].join("late").exists());
    assert!(old[0].join("store").exists());
    running.signal(Signal::INT);
    assert!(running.child.0.wait().unwrap().success());
}

#[test]
fn demo_with_a_data_directory_preserves_writes_across_restarts() {
    let _alone = alone();
    let (base, folder) = (free_base(), tempfile::tempdir().unwrap());
    let directory = folder.path().join("kept");
    let endpoint = format!("http://127.0.0.1:{}", base + 1);
    let asked = [
        "--endpoint",
        &endpoint,
        "--level",
        "eventual",
        "--timeout",
        "10s",
    ];
    for (start, ready) in [
        (1, "loaded 2935 sample records"),
        (2, "the sample data is already loaded"),
    ] {
        let mut child = demo(base, &["--data-dir", directory.to_str().unwrap()])
            .spawn()
            .unwrap();
        let mut errors = BufReader::new(child.stderr.take().unwrap()).lines();
        let loaded = errors.find(|line| line.as_ref().is_ok_and(|line| line.contains(ready)));
        let outcome = loaded.map(|_| match start {
            1 => hansa(&[&["kv", "put", "profiles", "kept", "yes"], &asked[..]].concat()),
            _ => hansa(&[&["kv", "get", "profiles", "kept"], &asked[..]].concat()),
        });
        let id = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        // The demo may have exited already. The assertions below detect that.
        let _ = kill_process(id, Signal::TERM);
        let rest: Vec<String> = errors.map_while(Result::ok).collect();
        assert!(child.wait().unwrap().success(), "start {start}: {rest:?}");
        let output = outcome.unwrap_or_else(|| panic!("start {start} never said `{ready}`"));
        assert!(output.status.success(), "{}", text(&output.stderr));
        if start == 2 {
            assert_eq!(text(&output.stdout).trim(), "yes");
        }
    }
}

#[test]
fn demo_reports_a_busy_port_and_starts_nothing() {
    // Take the lock although no node will start, because this test could occupy a port that another demo is about to use.
    let _alone = alone();
    let base = free_base();
    let _taken = TcpListener::bind((Ipv4Addr::LOCALHOST, base + 2)).unwrap();
    let output = demo(base, &["--smoke"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let errors = text(&output.stderr);
    assert!(errors.contains(&format!("port {}", base + 2)), "{errors}");
    assert!(errors.contains("--port-base"), "{errors}");
}

#[test]
fn demo_reports_a_killed_node_and_the_printed_command_restarts_it() {
    let _alone = alone();
    let mut running = Running::start(free_base(), &[]);
    let settings = running.directory.join("eu-central-1.toml");
    let node = processes_of(&settings)[0];
    kill_process(node, Signal::KILL).unwrap();
    running.wait_for("eu-central-1 exited (signal: 9 (SIGKILL)) and will not be restarted");
    let command = running.wait_for("serve --config eu-central-1.toml");
    running.wait_for("no-answer=eu-central-1 ");
    // `exec` replaces the shell, so that the child process is the node.
    let command = command.replace("&& ", "&& exec ");
    let mut again = Command::new("sh")
        .args(["-c", command.trim().trim_matches(['(', ')'])])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    running.wait_for("cut=none | us-east");
    let id = Pid::from_raw(i32::try_from(again.id()).unwrap()).unwrap();
    kill_process(id, Signal::TERM).unwrap();
    assert!(again.wait().unwrap().success());
    running.signal(Signal::INT);
    assert!(running.child.0.wait().unwrap().success());
}

/// The demo's nodes as a value for `--endpoint`.
fn endpoints(base: u16) -> String {
    let regions = ["us-east", "eu-central", "ap-northeast"].into_iter();
    let nodes = regions.zip(base + 1..);
    let nodes = nodes.map(|(region, port)| format!("{region}=http://127.0.0.1:{port}"));
    nodes.collect::<Vec<_>>().join(",")
}

/// A command from a document, and its documented output.
#[derive(Debug, Default)]
struct Shown {
    command: String,
    answer: Vec<String>,
}

/// Extracts the commands from a document's `console` blocks. Returns only those that run against a started demo.
fn shown_in(document: &str) -> Vec<Shown> {
    let (mut all, mut in_console) = (Vec::<Shown>::new(), false);
    for line in document.lines() {
        match (line.strip_prefix("```"), line.strip_prefix("$ ")) {
            (Some(kind), _) => in_console = kind == "console",
            (_, Some(command)) if in_console => all.push(Shown {
                command: command.to_owned(),
                answer: Vec::new(),
            }),
            _ if in_console && !line.is_empty() => {
                all.last_mut().unwrap().answer.push(line.to_owned());
            }
            _ => {}
        }
    }
    // Skip the commands that set up and start the demo, which is already running.
    all.retain(|it| !it.command.starts_with("alias ") && !it.command.starts_with("cargo "));
    all
}

/// Whether the expected lines appear in the output in this order. `...` matches anything.
fn is_answer(printed: &str, answer: &[String]) -> bool {
    let mut lines = printed.lines();
    let holds = |line: &str, wanted: &str| {
        let parts = wanted.split("...");
        let found = parts.map(str::trim).try_fold(line, |rest, part| {
            let at = rest.find(part)?;
            Some(&rest[at + part.len()..])
        });
        found.is_some()
    };
    answer
        .iter()
        .all(|wanted| lines.any(|line| holds(line, wanted)))
}

impl Shown {
    /// Runs the command in a shell, as a reader would. Retries until the documented output appears, unless the command is not safe to
    /// repeat.
    fn try_out(&self, base: u16, folder: &Path, certs: Option<&str>) {
        let endpoints = endpoints(base).replace("http://", "");
        let script = format!(
            "hansa() {{ \"$HANSA\" \"$@\"; }}\n{{ {}\n}} 2>&1",
            self.command
        );
        let adds = [" incr ", " atomic ", " cas "];
        let once = adds.iter().any(|it| self.command.contains(it));
        // Returns whether the output matches the document, and the output.
        let attempt = || {
            let output = Command::new("bash")
                .args(["-c", &script])
                .env("HANSA", env!("CARGO_BIN_EXE_hansa"))
                .env("HANSA_ENDPOINTS", &endpoints)
                .envs(certs.map(|it| ("HANSA_CERTS", it)))
                .env("HANSA_DEMO_ADMIN", format!("http://127.0.0.1:{base}"))
                .current_dir(folder)
                .output()
                .unwrap();
            let printed = text(&output.stdout);
            let done = output.status.success() && is_answer(&printed, &self.answer);
            (done, format!("{}:\n{printed}", output.status))
        };
        let what = format!("{self:#?}");
        if once {
            let (done, printed) = attempt();
            assert!(done, "{what} ended with {printed}");
        } else {
            let time = Duration::from_secs(60);
            until_within(time, &what, || attempt().0, || attempt().1);
        }
    }
}

#[test]
fn documented_commands_print_the_documented_output() {
    let _alone = alone();
    let base = free_base();
    let _running = Running::start(base, &["--engine", "memory"]);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("topology.toml"), TOPOLOGY_EXAMPLE).unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (name, least) in [
        ("docs/start/tutorial.md", 26),
        ("docs/concepts/data-model.md", 5),
        ("docs/concepts/consistency-levels.md", 3),
        ("docs/concepts/failures-and-durability.md", 1),
        ("docs/build/keyspaces.md", 4),
        ("docs/build/choosing-a-type.md", 12),
        ("docs/build/indexes.md", 7),
        ("docs/build/transactions.md", 3),
        ("docs/build/change-streams.md", 6),
        ("docs/build/consumers.md", 5),
        ("docs/operate/deploy.md", 2),
        ("docs/operate/certificates.md", 4),
        ("docs/operate/topology.md", 7),
        ("docs/operate/monitoring.md", 6),
        ("docs/operate/tuning.md", 6),
        ("docs/operate/backup.md", 3),
        ("docs/operate/import-export.md", 3),
        // The README comes last, because its writes may replicate late, which could change the output of a later document's commands.
        ("README.md", 13),
    ] {
        let shown = shown_in(&fs::read_to_string(root.join(name)).unwrap());
        assert!(shown.len() >= least, "{name}: {} commands", shown.len());
        for command in shown {
            command.try_out(base, folder.path(), None);
        }
    }
}

#[test]
fn expected_output_is_matched_line_by_line() {
    let answer = |lines: &[&str]| lines.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
    let printed = "level  strong\nprice  1 trip, 90 ms\n";
    assert!(is_answer(printed, &answer(&["strong", "price ... ms"])));
    assert!(!is_answer(printed, &answer(&["price", "level"])));
    assert!(!is_answer(printed, &answer(&["price ... trips"])));
}

/// Each entry has the name of a definition in the JSON schema, the expected exit code and a command. The order matters, because later
/// commands read the writes of earlier commands.
const DESCRIBED: &[(&str, i32, &str)] = &[
    ("kv put", 0, "kv put profiles a 1"),
    ("kv get", 0, "kv get profiles a"),
    ("kv get", 1, "kv get profiles none"),
    ("kv cas", 0, "kv cas profiles c x --if-absent"),
    ("error", 1, "kv cas profiles c x --if-absent"),
    ("kv touch", 0, "kv touch profiles c --ttl 1h --level strong"),
    ("kv touch", 1, "kv touch profiles untouched --ttl 1h"),
    ("kv delete", 0, "kv delete profiles c"),
    ("kv incr", 0, "kv incr counters a 5"),
    ("kv add", 0, "kv add carts a e"),
    ("kv contains", 0, "kv contains carts a e"),
    ("kv members", 0, "kv members carts a"),
    ("kv remove", 0, "kv remove carts a e"),
    ("kv clear", 0, "kv clear carts a"),
    ("kv atomic", 0, "kv atomic profiles z --put x 1 --put y 2"),
    ("kv scan", 0, "kv scan profiles z"),
    ("index list", 0, "index list profiles"),
    ("error", 3, "kv get nowhere a"),
    ("error", 2, "kv get profiles"),
    (
        "error",
        5,
        "kv get profiles a --endpoint http://127.0.0.1:1",
    ),
    ("status", 0, "status"),
    ("check", 0, "check --stale 1h"),
    ("latency", 0, "latency"),
    ("top", 0, "top --once --every 500ms"),
    ("tune", 0, "tune --what-if level=strong"),
    ("tune", 0, "tune --check"),
    ("conflicts list", 0, "conflicts list"),
    ("repair status", 0, "repair status"),
    ("keyspace list", 0, "keyspace list"),
    ("keyspace hot-keys", 0, "keyspace hot-keys"),
    ("region list", 0, "region list"),
    ("context list", 0, "context list"),
    ("certs", 0, "certs create certs"),
    ("certs", 0, "certs user certs ada"),
    ("certs", 0, "certs renew certs"),
    ("certs show", 0, "certs show certs"),
    ("tune apply", 0, "tune apply profiles strong"),
    (
        "tune apply",
        0,
        "tune apply profiles strong --if-version 0 --yes",
    ),
    (
        "error",
        1,
        "tune apply profiles session --if-version 0 --yes",
    ),
    ("tune apply", 0, "tune apply profiles topology --yes"),
    ("node drain", 0, "node drain eu-central-1"),
    ("node resume", 0, "node resume eu-central-1"),
    ("error", 2, "node drain mars-1"),
    ("admin compact", 0, "admin compact"),
    ("admin confirm-time", 0, "admin confirm-time"),
    ("error", 3, "admin confirm-time --yes"),
    ("admin cut", 0, "admin cut eu-central"),
    ("admin heal", 0, "admin heal eu-central"),
];

#[test]
fn json_output_matches_the_schema() {
    let _alone = alone();
    let base = free_base();
    let _running = Running::start(base, &["--engine", "memory"]);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("topology.toml"), TOPOLOGY_EXAMPLE).unwrap();
    let schema: Json = serde_json::from_str(&done(&["config", "schema"])).unwrap();
    for (definition, code, command) in DESCRIBED {
        let mut words: Vec<&str> = command.split(' ').collect();
        // `check` is meant for monitoring systems, and has its own format option.
        words.extend(match words[0] {
            "check" => ["--format", "json"],
            _ => ["-o", "json"],
        });
        let output = Command::new(env!("CARGO_BIN_EXE_hansa"))
            .args(words)
            .env("HANSA_ENDPOINTS", endpoints(base))
            // Read in the region that received the writes.
            .env("HANSA_REGION", "us-east")
            .env("HANSA_DEMO_ADMIN", format!("http://127.0.0.1:{base}"))
            .env("HANSA_CONTEXTS", folder.path().join("contexts.toml"))
            .current_dir(folder.path())
            .output()
            .unwrap();
        let (shown, errors) = (text(&output.stdout), text(&output.stderr));
        let said = format!("{command}: {shown}{errors}");
        assert_eq!(output.status.code(), Some(*code), "{said}");
        let printed = if *definition == "error" {
            &errors
        } else {
            &shown
        };
        let printed: Json = serde_json::from_str(printed).unwrap_or_else(|_| panic!("{said}"));
        assert_described(&schema, definition, &printed);
    }
    let saved = folder.path().join("debug");
    done(&[
        "debug",
        saved.to_str().unwrap(),
        "--endpoint",
        &endpoints(base),
    ]);
    for file in fs::read_dir(saved).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        assert_described(&schema, "debug file", &serde_json::from_str(&text).unwrap());
    }
}

#[test]
fn a_secure_demo_prints_the_credentials_to_use() {
    let _alone = alone();
    let base = free_base();
    let mut running = Running::start(base, &["--secure"]);
    let told = running.wait_for("export HANSA_CERTS=");
    let (_, certs) = told.trim().split_once('=').unwrap();
    let nodes = (1..=3).map(|node| format!("127.0.0.1:{}", base + node));
    let nodes = nodes.collect::<Vec<_>>().join(",");
    let get = ["kv", "get", "profiles", "alice", "--level", "strong"];
    let get = [&get[..], &["--endpoint", &nodes]].concat();
    assert_eq!(
        hansa(&[&get[..], &["--certs", certs]].concat())
            .status
            .code(),
        Some(1)
    );
    let refused = hansa(&get);
    assert_eq!(refused.status.code(), Some(3), "{}", text(&refused.stderr));
    // Save the credentials with `hansa context set`. Later commands then need no credential options.
    let contexts = running.directory.join("contexts.toml");
    let with_context = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        let output = command
            .args(arguments)
            .env("HANSA_CONTEXTS", &contexts)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
        text(&output.stdout)
    };
    with_context(&[
        "context",
        "set",
        "mine",
        "--endpoint",
        &nodes,
        "--certs",
        certs,
        "--user",
        "root",
    ]);
    assert!(with_context(&["status"]).contains("ap-northeast-1"));

    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operate");
    let pages = [
        "security.md",
        "residency.md",
        "encryption.md",
        "erasure.md",
        "audit-log.md",
    ];
    let read = |name| fs::read_to_string(manual.join(name)).unwrap();
    let (page, folder) = (pages.map(read).concat(), tempfile::tempdir().unwrap());
    let rules = page
        .split("```")
        .find_map(|it| it.strip_prefix("toml\n# access.toml"));
    fs::write(folder.path().join("access.toml"), rules.unwrap()).unwrap();
    let shown = shown_in(&page);
    assert!(shown.len() >= 15, "{shown:?}");
    for command in shown {
        command.try_out(base, folder.path(), Some(certs));
    }
}

/// Asserts that JSON matches the schema definition with this name.
fn assert_described(schema: &Json, definition: &str, shown: &Json) {
    let mut described = schema.clone();
    described["$ref"] = format!("#/$defs/{}", definition.replace(' ', "%20")).into();
    let validator = jsonschema::validator_for(&described).unwrap();
    let wrong = validator.iter_errors(shown).map(|it| it.to_string());
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{definition}: {wrong:#?}\n{shown}");
}

#[test]
fn a_new_default_level_applies_everywhere_and_clients_leave_a_drained_node() {
    let _alone = alone();
    let base = free_base();
    let running = Running::start(base, &[]);
    let ports: Vec<String> = (1..=3).map(|n| format!("127.0.0.1:{}", base + n)).collect();
    let all = ports.join(",");
    let receipt = |endpoints: &str| -> Json {
        // This key has never been written.
        let get = ["kv", "get", "profiles", "nobody", "--endpoint", endpoints];
        let shown = hansa(&[&get[..], &["-o", "json"]].concat()).stdout;
        serde_json::from_slice::<Json>(&shown).unwrap()["receipt"].clone()
    };
    assert_eq!(receipt(&ports[2])["level"], "strong");
    let plan = done(&["tune", "apply", "profiles", "eventual", "--endpoint", &all]);
    assert!(
        plan.contains("Nothing was changed") && plan.contains("--if-version 0 --yes"),
        "{plan}"
    );
    let apply = [
        "tune",
        "apply",
        "profiles",
        "eventual",
        "--if-version",
        "0",
        "--yes",
    ];
    let applied = done(&[&apply[..], &["--endpoint", &all]].concat());
    assert!(
        applied.contains("in effect on us-east-1, eu-central-1, ap-northeast-1"),
        "{applied}"
    );
    for port in &ports {
        assert_eq!(receipt(port)["level"], "eventual", "{port}");
    }

    let drained = done(&["node", "drain", "us-east-1", "--endpoint", &ports[1]]);
    assert!(
        drained.contains("us-east-1 is drained and will not serve clients"),
        "{drained}"
    );
    // A client with several endpoints fails over.
    let both = format!("us-east={},eu-central={}", ports[0], ports[1]);
    assert_eq!(receipt(&both)["served_by"], "eu-central-1");
    let shown = done(&["region", "list", "--endpoint", &all]);
    assert!(shown.contains("us-east\t1\t1\t-\t"), "{shown}");
    done(&["node", "resume", "us-east-1", "--endpoint", &ports[1]]);
    assert_eq!(receipt(&ports[0])["served_by"], "us-east-1");
    running.signal(Signal::INT);
}
