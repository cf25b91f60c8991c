//! Tests a cluster of real processes as a target: every operation, every fault that needs no privileges, and cleanup.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use hansa_client::{Admin, Client, Consistency};
use hansa_jepsen_check::checker;
use hansa_jepsen_check::history::{
    CONDITION_FAILED, Datum, Expect, History, Level, Membership, Op, Record, Status, Swap,
};
use hansa_jepsen_check::nemesis::{
    Action, Clock, Data, Disk, Layout, Nemesis, NodeIndex, Program, Refused, Wire,
};
use hansa_jepsen_check::workload::{Intent, Levels, Tie, Workload, keyspaces};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::run::{self, Options};
use hansa_jepsen_cluster::target::hansa::{HansaClient, HansaTarget, RemoteTarget};
use hansa_jepsen_cluster::target::{FINAL_PROCESS, RunClock, Target, TargetClient};
use hansa_test_support::until;

use crate::setup::{DEADLINE, SETTLED, one_round, spec};

fn text(value: &str) -> Option<Datum> {
    Some(Datum::Text(value.to_owned()))
}

/// A client with its recorded operations and clock.
struct Scribe {
    client: HansaClient,
    clock: RunClock,
    records: Vec<Record>,
}

impl Scribe {
    async fn does(&mut self, intent: Intent) -> Record {
        let record = self.client.perform(&intent, self.clock, DEADLINE).await;
        self.records.push(record.clone());
        record
    }

    /// Runs an operation with a short deadline.
    async fn tries(&mut self, intent: Intent) {
        let within = Duration::from_secs(1);
        let record = self.client.perform(&intent, self.clock, within).await;
        self.records.push(record);
    }

    async fn succeeds(&mut self, intent: Intent) -> Record {
        let record = self.does(intent).await;
        assert_eq!(record.status, Status::Ok, "{}", record.describe());
        record
    }

    /// Runs an operation with the defaults of its level, which must succeed.
    async fn runs(&mut self, op: Op, key: &str, value: Option<Datum>, level: Level) -> Record {
        self.succeeds(Intent::plain(op, key, value, level)).await
    }

    async fn put(&mut self, key: &str, value: &str, level: Level) -> Record {
        self.runs(Op::Put, key, text(value), level).await
    }

    async fn get(&mut self, key: &str, level: Level) -> Record {
        self.runs(Op::Get, key, None, level).await
    }
}

fn scribe(target: &HansaTarget, process: u64, node: NodeIndex, clock: RunClock) -> Scribe {
    Scribe {
        client: target.client(process, node).unwrap(),
        clock,
        records: Vec::new(),
    }
}

/// Runs every kind of operation at every level that supports it. `n` makes the values unique.
async fn one_of_each(scribe: &mut Scribe, n: u64) {
    for (number, level) in (0..).zip([Level::Eventual, Level::Session, Level::Strong]) {
        let value = format!("v{n}-{number}");
        let written = scribe.put("registers/r", &value, level).await;
        assert!(written.etag.is_some());
        let got = scribe.get("registers/r", level).await;
        assert_eq!(got.text(), Some(value.as_str()), "{}", got.describe());
        let unit = if level == Level::Strong {
            1 << 40
        } else {
            1 << (4 * n + 2 * number)
        };
        let amount = Some(Datum::Integer(unit));
        scribe.runs(Op::Incr, "counters/c", amount, level).await;
        let read = scribe.runs(Op::Read, "counters/c", None, level).await;
        assert!(
            read.integer().is_some_and(|total| total >= unit),
            "{}",
            read.describe()
        );
        for element in ["a", "b", "c"] {
            scribe.runs(Op::Add, "sets/s", text(element), level).await;
        }
        scribe.runs(Op::Remove, "sets/s", text("b"), level).await;
        let asked = Membership {
            element: "a".to_owned(),
            present: None,
        };
        let asked = Some(Datum::Membership(asked));
        let answer = scribe.runs(Op::Contains, "sets/s", asked, level).await;
        assert!(matches!(answer.value, Some(Datum::Membership(it)) if it.present == Some(true)));
        if level != Level::Strong {
            let all = scribe.runs(Op::Members, "sets/s", None, level).await;
            assert_eq!(all.members().unwrap(), ["a", "c"], "in two pages");
        }
        scribe.runs(Op::Delete, "registers/r", None, level).await;
        let got = scribe.get("registers/r", level).await;
        assert_eq!((got.value.is_none(), got.etag.is_some()), (true, true));
    }
}

/// Returns the keys that [`one_of_each`] uses, and these registers.
fn keys_with(registers: &[&str]) -> Vec<String> {
    let mut keys = Vec::from(["registers/r", "counters/c", "sets/s"].map(str::to_owned));
    keys.extend(registers.iter().map(|it| format!("registers/{it}")));
    keys
}

async fn compare_and_set(scribe: &mut Scribe) {
    let swap = |expect, new: &str| {
        let new = new.to_owned();
        let value = Some(Datum::Swap(Swap { expect, new }));
        Intent::plain(Op::Cas, "registers/swapped", value, Level::Strong)
    };
    let first = scribe.succeeds(swap(Expect::Absent, "one")).await;
    let refused = scribe.does(swap(Expect::Absent, "two")).await;
    assert_eq!(refused.error.as_deref(), Some(CONDITION_FAILED));
    assert_eq!((refused.status, &refused.etag), (Status::Fail, &first.etag));
    let etag = Expect::Etag(first.etag.unwrap());
    scribe.succeeds(swap(etag, "three")).await;
    scribe
        .succeeds(swap(Expect::Value("three".to_owned()), "four"))
        .await;
}

/// Asserts that every checker accepts the history.
fn judge(what: &str, records: Vec<Record>) {
    for (name, verdict) in checker::check_all(&History { records }) {
        assert!(verdict.is_ok(), "{what}: {name}: {verdict:?}");
    }
}

/// Cuts one direction: writes on node 0 do not reach node 1, but the reverse works. `far` calls node 0, and `other`
/// calls node 1.
async fn one_way(target: &mut HansaTarget, far: &mut Scribe, other: &mut Scribe) {
    for to in [1, 2] {
        let cut = Action::Wire(0, to, Wire::Blackhole);
        target.act(cut).await.unwrap();
    }
    far.put("registers/one-way", "w1", Level::Eventual).await;
    let missing = other.get("registers/one-way", Level::Eventual).await;
    assert_eq!(missing.text(), None);
    other.put("registers/back", "w2", Level::Eventual).await;
    until("what was not cut gets through", async || {
        far.get("registers/back", Level::Eventual).await.text() == Some("w2")
    })
    .await;
    let unsettled = target.settle(Duration::ZERO).await.unwrap_err();
    assert!(unsettled.contains("not settled within 0 s"), "{unsettled}");

    target.heal().await.unwrap();
    target.settle(SETTLED).await.unwrap();
    let got = other.get("registers/one-way", Level::Eventual).await;
    assert_eq!(got.text(), Some("w1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn real_processes_pass_the_checkers_after_load_faults_and_healing() {
    let mut target = HansaTarget::start(spec()).await.unwrap();
    let clock = RunClock::start();
    let processes = target.cluster().process_ids();
    let mut near = scribe(&target, 1, 0, clock);
    one_of_each(&mut near, 0).await;
    compare_and_set(&mut near).await;

    // The session moves to another region, and reads its own write there.
    let kept = Intent {
        tie: Tie::Keeps,
        ..Intent::plain(Op::Put, "registers/kept", text("k1"), Level::Eventual)
    };
    let kept = near.succeeds(kept).await;
    assert!(kept.session.is_some() && kept.token_out.is_some() && kept.token_in.is_none());
    near.client.move_to(2);
    let got = near.get("registers/kept", Level::Session).await;
    assert_eq!(
        (got.text(), got.region.as_deref()),
        (Some("k1"), Some("ap-northeast"))
    );
    assert_eq!(got.token_in, kept.token_out);

    // While a node is down, only its clients fail. The node then restarts.
    target.act(Action::Kill(0)).await.unwrap();
    target.act(Action::Kill(0)).await.unwrap();
    let mut far = scribe(&target, 2, 0, clock);
    let get = Intent::plain(Op::Get, "registers/kept", None, Level::Eventual);
    let refused = far.does(get).await;
    assert_eq!(refused.status, Status::Fail, "{}", refused.describe());
    near.put("registers/kept", "k2", Level::Strong).await;
    target.act(Action::Start(0)).await.unwrap();
    target.act(Action::Start(0)).await.unwrap();
    let took = target.settle(SETTLED).await.unwrap();
    assert!(took < SETTLED);
    far.get("registers/kept", Level::Eventual).await;

    let mut other = scribe(&target, 3, 1, clock);
    one_way(&mut target, &mut far, &mut other).await;
    one_of_each(&mut other, 1).await;
    target.settle(SETTLED).await.unwrap();

    let keys = keys_with(&["swapped", "kept", "one-way", "back"]);
    let finals = target.finals(&keys, clock).await;
    let count = |op| {
        finals
            .iter()
            .filter(|it| it.op == op && it.status == Status::Ok)
            .count()
    };
    let digests = 3 * keyspaces::ALL.len();
    assert_eq!(
        (count(Op::Final), count(Op::Digest)),
        (3 * keys.len(), digests)
    );
    assert!(finals.iter().all(|it| it.process >= FINAL_PROCESS));

    let probes = target.probes().await;
    assert!(probes["votes_again"] >= 1, "{probes:?}");
    let usage = target.usage().await;
    assert_eq!(usage.len(), 3);
    assert!(
        usage
            .iter()
            .all(|it| it.memory > 0 && it.disk > 0 && it.files > 0),
        "{usage:?}"
    );
    assert_eq!(target.deaths(), Vec::<String>::new());
    assert_eq!(target.stop().await, Vec::<String>::new());
    for id in processes {
        assert!(!Path::new(&format!("/proc/{id}")).exists(), "{id} is left");
    }

    let records = [near.records, far.records, other.records, finals].concat();
    judge("all of it", records);
}

/// The CPU time of a process, in clock ticks.
fn ticks(id: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    let fields: Vec<&str> = text
        .rsplit_once(')')
        .unwrap()
        .1
        .split_whitespace()
        .collect();
    // User and system time: fields 14 and 15, counted from the process id.
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_can_be_paused_throttled_and_resumed() {
    let mut target = HansaTarget::start(spec()).await.unwrap();
    let clock = RunClock::start();
    let id = target.cluster().process_id(1).unwrap();
    let mut scribe = scribe(&target, 1, 1, clock);
    let get = || Intent::plain(Op::Get, "registers/r", None, Level::Eventual);

    for _ in 0..2 {
        target.act(Action::Pause(1)).await.unwrap();
    }
    let before = ticks(id);
    let short = Duration::from_millis(300);
    let record = scribe.client.perform(&get(), clock, short).await;
    assert_eq!(record.status, Status::Fail, "{}", record.describe());
    assert_eq!(ticks(id), before, "it stands still");
    // Starting a paused node resumes the same process.
    target.act(Action::Start(1)).await.unwrap();
    scribe.succeeds(get()).await;
    assert_eq!(target.cluster().process_id(1), Some(id));

    target.act(Action::Processor(1, 5)).await.unwrap();
    target.act(Action::Pause(1)).await.unwrap();
    let before = ticks(id);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(ticks(id), before, "its turns do not wake it");
    target.act(Action::Resume(1)).await.unwrap();
    scribe.succeeds(get()).await;
    // A throttled or paused process can still be stopped.
    target.act(Action::Stop(1)).await.unwrap();
    target.act(Action::Pause(1)).await.unwrap();
    target.act(Action::Start(1)).await.unwrap();
    target.act(Action::Pause(1)).await.unwrap();
    target.act(Action::Stop(1)).await.unwrap();
    assert_eq!(target.cluster().process_id(1), None);
    target.heal().await.unwrap();
    target.settle(SETTLED).await.unwrap();
    assert_eq!(target.deaths(), Vec::<String>::new());

    // A process that exits unexpectedly is reported once, and `Start` restarts it.
    let id = target.cluster().process_id(1).unwrap();
    let killed = Command::new("kill").args(["-9", &id.to_string()]).status();
    assert!(killed.unwrap().success());
    let mut deaths = Vec::new();
    until("the death is noticed", async || {
        deaths.extend(target.deaths());
        !deaths.is_empty()
    })
    .await;
    assert!(
        deaths[0].starts_with("eu-central-1 exited unexpectedly"),
        "{deaths:?}"
    );
    target.act(Action::Start(1)).await.unwrap();
    target.settle(SETTLED).await.unwrap();
    assert_eq!(target.deaths(), Vec::<String>::new());
    assert_eq!(target.stop().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_lost_old_or_damaged_data_restarts_without_its_vote() {
    for damage in [Data::Wipe, Data::Restore, Data::FlipBit, Data::Misdirect] {
        let mut target = HansaTarget::start(spec()).await.unwrap();
        let clock = RunClock::start();
        let mut scribe = scribe(&target, 1, 0, clock);
        one_of_each(&mut scribe, 0).await;
        let refused = target.act(Action::Data(1, damage)).await.unwrap_err();
        assert!(
            matches!(&refused, Refused::Failed(why) if why.contains("runs")),
            "{refused}"
        );
        if damage == Data::Restore {
            target.act(Action::Kill(1)).await.unwrap();
            let nothing = target.act(Action::Data(1, damage)).await.unwrap_err();
            assert!(matches!(nothing, Refused::Failed(_)), "{nothing}");
            target.act(Action::Data(1, Data::Keep)).await.unwrap();
            target.act(Action::Start(1)).await.unwrap();
            target.settle(SETTLED).await.unwrap();
            one_of_each(&mut scribe, 1).await;
        }
        target.act(Action::Kill(1)).await.unwrap();
        target.act(Action::Data(1, damage)).await.unwrap();
        target.act(Action::Start(1)).await.unwrap();
        let settled = target.settle(SETTLED).await;
        let log = target.cluster().log_end(1);
        assert!(settled.is_ok(), "{damage:?}: {settled:?}{log}");
        let finals = target.finals(&keys_with(&[]), clock).await;
        assert!(
            finals.iter().all(|it| it.status == Status::Ok),
            "{finals:?}"
        );
        assert_eq!(target.deaths(), Vec::<String>::new(), "{damage:?}");
        assert_eq!(target.stop().await, Vec::<String>::new());
        let records = [scribe.records, finals].concat();
        judge(&format!("{damage:?}"), records);
    }
}

/// Stops a node and restarts it with this version.
async fn becomes(target: &mut HansaTarget, node: NodeIndex, program: Program) {
    for action in [
        Action::Program(node, program),
        Action::Stop(node),
        Action::Start(node),
    ] {
        target.act(action).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_format_is_written_once_all_nodes_support_it_and_prevents_downgrades() {
    let mut target = HansaTarget::start(spec()).await.unwrap();
    target.settle(SETTLED).await.unwrap();
    let clock = RunClock::start();
    let mut scribe = scribe(&target, 1, 2, clock);
    one_of_each(&mut scribe, 0).await;
    let written = async |target: &HansaTarget, node| {
        let format = target.metric(node, "hansa_format_written", &[]).await;
        format.map(|it| it as u8)
    };
    for (turn, node) in (1..).zip(0..3) {
        until("the format of this version is written", async || {
            [written(&target, 0).await, written(&target, 2).await] == [Some(7); 2]
        })
        .await;
        becomes(&mut target, node, Program::Next).await;
        target.settle(SETTLED).await.unwrap();
        one_of_each(&mut scribe, turn).await;
    }
    until("the next format is written", async || {
        let all = [0, 1, 2].map(|node| written(&target, node));
        futures_util::future::join_all(all).await == [Some(8); 3]
    })
    .await;
    one_of_each(&mut scribe, 4).await;
    target.settle(SETTLED).await.unwrap();
    becomes(&mut target, 0, Program::Current).await;
    let mut deaths = Vec::new();
    until("the older version refuses the data", async || {
        deaths.extend(target.deaths());
        !deaths.is_empty()
    })
    .await;
    let told = "has format 8, but this version of Hansa reads formats up to 7";
    assert!(deaths[0].contains("exit status: 3"), "{deaths:?}");
    assert!(deaths[0].contains(told), "{deaths:?}");
    // Nothing was touched.
    becomes(&mut target, 0, Program::Next).await;
    target.settle(SETTLED).await.unwrap();
    let finals = target.finals(&keys_with(&[]), clock).await;
    assert_eq!(target.stop().await, Vec::<String>::new());
    judge("an upgrade", [scribe.records, finals].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cloned_node_loses_no_acknowledged_write() {
    let mut target = HansaTarget::start(spec()).await.unwrap();
    let clock = RunClock::start();
    let mut scribe = scribe(&target, 1, 0, clock);
    one_of_each(&mut scribe, 0).await;
    target.act(Action::Clone(0)).await.unwrap();
    let mut scribes: Vec<Scribe> = (0..3)
        .map(|node| self::scribe(&target, 2 + node as u64, node, clock))
        .collect();
    for n in 0..10 {
        for (node, scribe) in scribes.iter_mut().enumerate() {
            for level in [Level::Session, Level::Strong] {
                // Errors are allowed, especially from the node that the others now ignore.
                let value = format!("{level:?}-{n}-{node}");
                let put = Intent::plain(Op::Put, "registers/cloned", text(&value), level);
                scribe.tries(put).await;
                scribe
                    .tries(Intent::plain(Op::Get, "registers/cloned", None, level))
                    .await;
            }
        }
    }
    target.heal().await.unwrap();
    let settled = target.settle(SETTLED).await;
    let log = target.cluster().log_end(0);
    assert!(settled.is_ok(), "{settled:?}{log}");
    let finals = target.finals(&keys_with(&["cloned"]), clock).await;
    assert_eq!(target.stop().await, Vec::<String>::new());
    let mut records = [scribe.records, finals].concat();
    records.extend(scribes.into_iter().flat_map(|scribe| scribe.records));
    judge("all of it", records);
}

/// Whether a node reports that its clock differs from the other nodes' clocks.
async fn is_off(target: &HansaTarget, node: NodeIndex) -> bool {
    let url = target.cluster().url(node);
    let admin = Admin::connect(&url, DEADLINE).await.unwrap();
    let status = admin.status().await.unwrap();
    assert!(status.writable, "{}", status.clock_trouble);
    !status.clock_trouble.is_empty()
}

/// Starts a cluster. Prints the reason and returns `None` if this machine cannot run it.
async fn if_possible(spec: Spec) -> Option<HansaTarget> {
    match HansaTarget::start(spec).await {
        Ok(target) => Some(target),
        Err(error) => match error.downcast_ref() {
            Some(Refused::NotHere(what)) => {
                println!("not run: {what}");
                None
            }
            _ => panic!("{error:#}"),
        },
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wall_clocks_jump_and_are_corrected_while_the_node_runs() {
    let spec = Spec {
        clocks: true,
        ..spec()
    };
    let Some(mut target) = if_possible(spec).await else {
        return;
    };
    assert!(!is_off(&target, 0).await);
    let jump = Clock::Offset(3_000);
    target.act(Action::Clock(0, jump)).await.unwrap();
    until("the jump is noticed", async || is_off(&target, 0).await).await;
    target.heal().await.unwrap();
    target.settle(SETTLED).await.unwrap();
    let is_right = async || !is_off(&target, 0).await;
    until("the clock is right again", is_right).await;
    assert_eq!(target.stop().await, Vec::<String>::new());
}

fn wall_ms() -> f64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs_f64() * 1000.0
}

/// Restarts node 0 with a clock that is ten minutes ahead, and waits until the node reports that time to clients. The node is cut off
/// first, because a node that hears its peers ignores a wrong clock.
async fn restart_with_fast_clock(target: &mut HansaTarget) {
    for action in [
        Action::Kill(0),
        Action::Wire(0, 1, Wire::Blackhole),
        Action::Wire(1, 0, Wire::Blackhole),
        Action::Wire(0, 2, Wire::Blackhole),
        Action::Wire(2, 0, Wire::Blackhole),
        Action::Clock(0, Clock::Offset(600_000)),
        Action::Start(0),
    ] {
        target.act(action).await.unwrap();
    }
    let url = target.cluster().url(0);
    until("the node reports its fast clock", async || {
        let Ok(admin) = Admin::connect(&url, DEADLINE).await else {
            return false;
        };
        let status = admin.status().await;
        status.is_ok_and(|it| (it.server_hlc >> 16) as f64 > wall_ms() + 300_000.0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_has_seen_a_fast_clock_still_writes_through_a_healthy_node() {
    let spec = Spec {
        clocks: true,
        ..spec()
    };
    let home = spec.region_name(1);
    let Some(mut target) = if_possible(spec).await else {
        return;
    };
    restart_with_fast_clock(&mut target).await;
    for (in_session, total) in [(false, 1), (true, 2)] {
        let builder = Client::builder()
            .region(home.as_str())
            .endpoint(home.as_str(), target.cluster().url(1))
            .endpoint_anywhere(target.cluster().url(0))
            .deadline(DEADLINE);
        let client = builder.build().await.unwrap();
        // A handshake carries the node's clock.
        until("both nodes have answered", async || {
            client.endpoints().iter().all(|it| it.node.is_some())
        })
        .await;
        let session = client.session();
        let write = match in_session {
            true => session.increment("counters", "c", 1),
            false => client.increment("counters", "c", 1),
        };
        let written = write.level(Consistency::Eventual).await.unwrap();
        assert_eq!(written.total, Some(total));
        let receipt = written.receipt;
        assert_eq!(receipt.served_in, home);
        assert!(receipt.attempts > 1, "the first attempt was not rejected");
    }
    target.act(Action::Kill(0)).await.unwrap();
    assert_eq!(target.stop().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn wall_clocks_follow_the_injected_faults() {
    /// The error from reading and setting a clock in whole milliseconds.
    const SLACK_MS: f64 = 5.0;
    let layout = Layout {
        regions: 1,
        nodes_per_region: 1,
    };
    let alone = Spec {
        layout,
        clocks: true,
        ..spec()
    };
    let spawned = wall_ms();
    let Some(mut target) = if_possible(alone).await else {
        return;
    };
    let url = target.cluster().url(0);
    let admin = Admin::connect(&url, DEADLINE).await.unwrap();
    // A rate applies from when the process loads the library, but the harness counts from the spawn.
    let loading = wall_ms() - spawned;
    let mut scribe = scribe(&target, 1, 0, RunClock::start());
    let clocks = [
        Clock::True,
        Clock::Offset(200),
        Clock::Offset(-100),
        Clock::Rate(1040),
        Clock::Rate(960),
        Clock::Frozen,
        Clock::True,
    ];
    for (number, clock) in (0..).zip(clocks) {
        let [early, late] = {
            let early = wall_ms();
            target.act(Action::Clock(0, clock)).await.unwrap();
            [early, wall_ms()]
        };
        // This test is about elapsed time. During this sleep, a rate gains five times the slack, and the node's monotonic time
        // passes any value that it showed before.
        tokio::time::sleep(Duration::from_millis(600)).await;
        // Calendar time is a single node's wall clock, extrapolated at the true rate from the step before the driver's last status. The
        // first wait ends with a status that was published after `read`, and the second with a status of a later step.
        let read = wall_ms();
        let mut before = read;
        for write in 0..2 {
            before = wall_ms();
            let seen = admin.status().await.unwrap().store_sequence;
            let value = format!("v{number}.{write}");
            scribe.put("registers/r", &value, Level::Eventual).await;
            until("a newer status", async || {
                admin.status().await.unwrap().store_sequence > seen
            })
            .await;
        }
        let shown = admin.status().await.unwrap().calendar_time_ms as f64;
        let after = wall_ms();
        let (low, high) = match clock {
            Clock::True => (before, after),
            Clock::Offset(ms) => (before + ms as f64, after + ms as f64),
            Clock::Rate(permille) => {
                let gained = permille as f64 / 1000.0 - 1.0;
                let [a, b] = [read - late - loading, after - early].map(|it| it * gained);
                (before + a.min(b), after + a.max(b))
            }
            Clock::Frozen => (early, late + after - read),
        };
        assert!(
            (low - SLACK_MS..=high + SLACK_MS).contains(&shown),
            "{clock:?}: {shown} is not within {low} and {high}"
        );
    }
    assert_eq!(target.stop().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_and_failing_disks_lose_no_acknowledged_write() {
    let plain = HansaTarget::start(spec()).await;
    let mut plain = plain.unwrap();
    let refused = plain.act(Action::Disk(1, Disk::Full)).await.unwrap_err();
    assert!(matches!(refused, Refused::NotHere(_)), "{refused}");
    plain.stop().await;

    let spec = Spec {
        disks: true,
        ..spec()
    };
    let Some(mut target) = if_possible(spec).await else {
        return;
    };
    let clock = RunClock::start();
    let mut scribe = scribe(&target, 1, 1, clock);
    for (n, cut) in (0..).zip([Data::DropUnsynced, Data::Tear, Data::DropUnsynced]) {
        one_of_each(&mut scribe, n).await;
        if n == 2 {
            let failing = Action::Disk(1, Disk::FailSyncs);
            target.act(failing).await.unwrap();
            let put =
                |value| Intent::plain(Op::Put, "registers/failed", text(value), Level::Eventual);
            let first = scribe.does(put("f1")).await;
            assert_ne!(first.status, Status::Ok, "{}", first.describe());
            let healthy = Action::Disk(1, Disk::Healthy);
            target.act(healthy).await.unwrap();
            // The disk's state after a failed sync is unknown, so the node rejects writes until it restarts.
            let second = scribe.does(put("f2")).await;
            assert_eq!(second.error.as_deref(), Some("STORE_FAILED"));
        }
        target.act(Action::Kill(1)).await.unwrap();
        target.act(Action::Data(1, cut)).await.unwrap();
        target.act(Action::Start(1)).await.unwrap();
        target.settle(SETTLED).await.unwrap();
    }
    target.act(Action::Disk(1, Disk::Slow(200))).await.unwrap();
    let slow = scribe.put("registers/slow", "s1", Level::Eventual).await;
    let took = slow.complete_ns.unwrap() - slow.invoke_ns;
    assert!(took >= 200_000_000, "{took} ns");
    // Healing also restarts a node that had a failed sync.
    target.act(Action::Disk(1, Disk::FailSyncs)).await.unwrap();
    let put = |value| Intent::plain(Op::Put, "registers/failed", text(value), Level::Eventual);
    assert_ne!(scribe.does(put("f3")).await.status, Status::Ok);
    target.heal().await.unwrap();
    target.settle(SETTLED).await.unwrap();
    let keys = keys_with(&["slow", "failed"]);
    let finals = target.finals(&keys, clock).await;
    assert!(target.usage().await.iter().all(|it| it.disk > 0));
    assert_eq!(target.deaths(), Vec::<String>::new());
    assert_eq!(target.stop().await, Vec::<String>::new());
    let records = [scribe.records, finals].concat();
    judge("all of it", records);
}

/// Runs the whole runner on a cluster that it did not start.
#[tokio::test(flavor = "multi_thread")]
async fn an_external_cluster_is_tested_without_faults() {
    let theirs = HansaTarget::start(spec()).await.unwrap();
    let url = theirs.cluster().url(1);
    let folder = tempfile::tempdir().unwrap();
    let options = Options {
        workloads: vec![Workload::All],
        levels: vec![Levels::Mixed],
        think: Duration::from_millis(40),
        deadline: DEADLINE,
        prefix: "mine-".to_owned(),
        keep: 1,
        ..one_round(3, &[Nemesis::Kill], Duration::from_secs(4), folder.path())
    };
    let start = async |_: &[Nemesis]| RemoteTarget::connect(&url).await;
    let outcome = run::run(&options, start, |_| {}).await.unwrap();
    assert!(outcome.is_clean(), "{:?}", outcome.rounds[0].findings);
    assert!(outcome.operations().0 > 20, "{:?}", outcome.operations());
    assert!(outcome.not_here()[&Nemesis::Kill].contains("did not start this cluster"));
    theirs.stop().await;
}
