//! Runs the checkers against etcd. It passes, and fails when the history claims a stronger guarantee than etcd gives.
//!
//! If `etcd` is not installed, these tests print `not run:` and the reason.

use std::time::Duration;

use hansa_jepsen_check::history::{Datum, Level, Op, Record, Status};
use hansa_jepsen_check::nemesis::{Action, Nemesis, Wire};
use hansa_jepsen_check::workload::{Intent, Tie};
use hansa_jepsen_cluster::run::{self, Deck, Options, Outcome, progress};
use hansa_jepsen_cluster::target::etcd::{self, EtcdOptions, EtcdTarget, Reads};
use hansa_jepsen_cluster::target::{RunClock, Target, TargetClient};

use crate::setup::one_round;

/// Rounds within which a stale read has to be found; nearly always the first suffices.
const ROUNDS: u32 = 5;

fn is_missing(test: &str) -> bool {
    let missing = etcd::installed().is_none();
    if missing {
        println!("not run: {test}: etcd is not installed (Debian: apt-get install etcd-server)");
    }
    missing
}

/// Use short round trips, so that elections take less of the short run.
async fn cluster(reads: Reads) -> anyhow::Result<EtcdTarget> {
    let round_trips = [30, 50, 70].map(Duration::from_millis).to_vec();
    let options = EtcdOptions {
        reads,
        round_trips,
        ..EtcdOptions::default()
    };
    etcd::start(options).await
}

async fn play(options: &Options, reads: Reads) -> Outcome {
    let start = async |_: &[Nemesis]| cluster(reads).await;
    let told = |round: &run::Round| println!("{}", progress::line(round));
    run::run(options, start, told).await.unwrap()
}

#[tokio::test]
async fn linearizable_reads_are_clean_under_isolated_regions_kills_and_pauses() {
    if is_missing("etcd under isolated regions, kills and pauses") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let nemeses = [Nemesis::RegionIsolation, Nemesis::Kill, Nemesis::Pause];
    let options = |seed| one_round(seed, &nemeses, Duration::from_secs(14), folder.path());
    let all = |seed: &u64| Deck::new(&options(*seed)).draw().nemeses == nemeses;
    let seed = (0..100).find(all).unwrap();
    let outcome = play(&options(seed), Reads::Linearizable).await;
    assert!(outcome.is_clean(), "{:?}", outcome.rounds[0].findings);
    let strikes = &outcome.rounds[0].strikes;
    for nemesis in nemeses {
        assert!(strikes[&nemesis] >= 1, "{strikes:?}");
    }
    let (done, ..) = outcome.operations();
    assert!(done >= 50, "only {done} operations");
    assert!(outcome.probes["starts"] >= 4, "nothing was killed");
}

#[tokio::test]
async fn serializable_reads_that_claim_to_be_linearizable_are_caught() {
    if is_missing("serializable reads of etcd") {
        return;
    }
    for seed in 0..u64::from(ROUNDS) {
        let folder = tempfile::tempdir().unwrap();
        let nemeses = [Nemesis::RegionIsolation];
        let options = one_round(seed, &nemeses, Duration::from_secs(6), folder.path());
        let outcome = play(&options, Reads::Serializable).await;
        let findings = &outcome.rounds[0].findings;
        if findings.iter().any(|it| it.property == "linearizable") {
            return;
        }
    }
    panic!("no stale read was found in {ROUNDS} rounds");
}

#[tokio::test]
async fn a_member_that_lost_its_disk_is_replaced_and_nothing_is_lost() {
    if is_missing("etcd with a wiped member") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let nemeses = [Nemesis::WipedNode];
    let options = one_round(1, &nemeses, Duration::from_secs(8), folder.path());
    let outcome = play(&options, Reads::Linearizable).await;
    assert!(outcome.is_clean(), "{:?}", outcome.rounds[0].findings);
    assert_eq!(outcome.rounds[0].strikes[&Nemesis::WipedNode], 1);
    assert_eq!(outcome.probes["starts"], 4);
}

const PATIENCE: Duration = Duration::from_secs(60);
const KEY: &str = "registers/k";

/// Runs one operation on a member, with a new client.
async fn ask(target: &EtcdTarget, node: usize, op: Op, value: Option<&str>) -> Record {
    let value = value.map(|text| Datum::Text(text.to_owned()));
    let intent = Intent {
        tie: Tie::None,
        identified: false,
        ..Intent::plain(op, KEY, value, Level::Strong)
    };
    let mut client = target.client(0, node).unwrap();
    let deadline = Duration::from_secs(2);
    client.perform(&intent, RunClock::start(), deadline).await
}

/// Retries puts on a member until one succeeds, which needs a leader. Returns the value.
async fn put(target: &EtcdTarget, node: usize, name: &str) -> String {
    let clock = RunClock::start();
    for attempt in 0.. {
        let value = format!("{name}{attempt}");
        let done = ask(target, node, Op::Put, Some(&value)).await;
        if done.status == Status::Ok {
            return value;
        }
        assert!(clock.elapsed() < PATIENCE, "{done:?}");
    }
    unreachable!("it counts without end")
}

#[tokio::test]
async fn an_isolated_member_serves_local_reads_but_no_linearizable_reads() {
    if is_missing("an isolated member of etcd") {
        return;
    }
    let mut target = cluster(Reads::Serializable).await.unwrap();
    target.settle(PATIENCE).await.unwrap();
    let old = put(&target, 1, "old").await;
    target.settle(PATIENCE).await.unwrap();
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        let cut = Action::Wire(from, to, Wire::Blackhole);
        target.act(cut).await.unwrap();
    }
    let new = put(&target, 1, "new").await;
    let stale = ask(&target, 0, Op::Get, None).await;
    assert_eq!(
        (stale.status, stale.text()),
        (Status::Ok, Some(old.as_str()))
    );
    let lost = ask(&target, 0, Op::Put, Some("nobody hears it")).await;
    assert_eq!(lost.status, Status::Info, "{lost:?}");
    // Final reads are linearizable, whatever clients do.
    let keys = [KEY.to_owned()];
    let finals = target.finals(&keys, RunClock::start()).await;
    let reads: Vec<&Record> = finals.iter().filter(|it| it.op == Op::Final).collect();
    assert_eq!(reads.len(), 3);
    assert_eq!(reads[0].status, Status::Info, "{:?}", reads[0]);
    assert_eq!(reads[1].text(), Some(new.as_str()));
    assert_eq!(reads[2].text(), Some(new.as_str()));
    let missing = target.settle(Duration::ZERO).await.unwrap_err();
    assert!(missing.contains("etcd-0"), "{missing}");
    target.heal().await.unwrap();
    target.settle(PATIENCE).await.unwrap();
    let healed = ask(&target, 0, Op::Get, None).await;
    assert_ne!(healed.text(), Some(old.as_str()), "{healed:?}");
    assert_eq!(target.deaths(), Vec::<String>::new());
    target.stop().await;
}
