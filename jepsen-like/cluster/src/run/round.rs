//! One round: safety under faults, then liveness after healing, then the verdict.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hansa_jepsen_check::checker;
use hansa_jepsen_check::history::{self, History, Record};
use hansa_jepsen_check::nemesis::Plan;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Recipe;
use tokio::task::JoinSet;

use super::load::{self, RoundState};
use super::outcome::{Finding, Round};
use super::strikes::{self, InjectedFaults};
use super::{Cell, Options, afterwards, forgive, gauge, random_of};
use crate::target::{RunClock, Target};

/// The timeout for reading the final state of all keys on all nodes. It normally takes a second or two, but longer on a
/// busy machine or if nodes do not respond.
const FINALS_WITHIN: Duration = Duration::from_secs(60);

/// Runs a round on a ready and idle cluster. The clients run for the duration `load`.
///
/// # Errors
/// Fails if a client cannot be created or the history cannot be written. Failed checks are reported in the round.
pub(super) async fn play<T: Target>(
    options: &Options,
    number: u32,
    cell: &Cell,
    load: Duration,
    target: &mut T,
) -> anyhow::Result<Round> {
    let mut random = random_of(options.seed, number);
    let plan = Plan::new(target.layout(), &cell.nemeses, options.round, &mut random);
    let recipe = cell.workload.recipe();
    play_plan(options, number, cell, load, plan, recipe, random, target).await
}

/// Like [`play`], but with a given fault plan and workload. `random` determines all other choices.
///
/// # Errors
/// As [`play`].
pub(super) async fn play_plan<T: Target>(
    options: &Options,
    number: u32,
    cell: &Cell,
    load: Duration,
    plan: Plan,
    recipe: Recipe,
    mut random: Random,
    target: &mut T,
) -> anyhow::Result<Round> {
    let layout = target.layout();
    let clock = RunClock::start();
    let mix = cell.levels.mix();
    let prefix = format!("{}r{number}-", options.prefix);
    let desk = Arc::new(RoundState::new(
        options, recipe, mix, layout, clock, load, &prefix,
    ));
    let clients = load::start(target, &desk, options.clients_per_node, &mut random)?;
    // A shorter load has the same faults, scheduled closer together.
    let pressed = load.as_secs_f64() / options.round.as_secs_f64().max(f64::MIN_POSITIVE);
    let struck = strikes::carry_out(&plan, target, &desk, clock, load, pressed).await;
    let mut round = Round::new(number, cell, layout, &struck);
    round.load_ms = u64::try_from(load.as_millis()).unwrap_or(u64::MAX);
    let (findings, settled) = heal_and_settle(options, target, clients, &desk, clock).await;
    round.findings.extend(findings);
    round.settled_ms = settled;
    // Skip this check if the round has already failed, because it would add no information.
    if round.is_clean() {
        let (records, findings) = afterwards::serve(
            target,
            cell.levels,
            &prefix,
            &struck.spoilt(),
            clock,
            options.deadline,
        )
        .await?;
        records.into_iter().for_each(|record| desk.record(record));
        round.findings.extend(findings);
        // The new writes must replicate everywhere before the final state is read.
        if let Err(missing) = target.settle(options.settle_within).await {
            round.findings.push(Finding::new("settles", missing));
        }
    }
    finish(options, target, &desk, clock, round, &struck).await
}

/// Ends all faults, and checks that every operation ends and that the replicas converge.
async fn heal_and_settle<T: Target>(
    options: &Options,
    target: &mut T,
    mut clients: JoinSet<()>,
    desk: &RoundState,
    clock: RunClock,
) -> (Vec<Finding>, Option<u64>) {
    let mut findings = Vec::new();
    if let Err(error) = target.heal().await {
        findings.push(Finding::new("heal", format!("{error:#}")));
    }
    if let Some(healed) = strikes::healed(target, clock) {
        desk.record(healed);
    }
    // The last operation starts as the load ends, and takes at most its deadline plus a second.
    let patience = options.deadline + Duration::from_secs(5);
    let ended = tokio::time::timeout(patience, async {
        while let Some(done) = clients.join_next().await {
            if let Err(error) = done {
                findings.push(Finding::new("harness", error.to_string()));
            }
        }
    });
    if ended.await.is_err() {
        let what = format!(
            "{} clients were still waiting {patience:?} after the load ended",
            clients.len()
        );
        findings.push(Finding::new("operations_end", what));
        clients.shutdown().await;
    }
    match target.settle(options.settle_within).await {
        Ok(took) => (
            findings,
            Some(u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
        ),
        Err(missing) => {
            let what = format!("{:?} after healing: {missing}", options.settle_within);
            findings.push(Finding::new("settles", what));
            (findings, None)
        }
    }
}

/// Reads the final state, and then checks and writes the history.
async fn finish<T: Target>(
    options: &Options,
    target: &mut T,
    desk: &RoundState,
    clock: RunClock,
    mut round: Round,
    struck: &InjectedFaults,
) -> anyhow::Result<Round> {
    let mut records = desk.take();
    let keys = history::keys(&records);
    let (finals, finding) = finals(target, &keys, clock, FINALS_WITHIN).await;
    records.extend(finals);
    round.findings.extend(finding);
    records.extend(gauge::measure(target, clock).await);
    for loss in &struck.destroyed {
        forgive::disk_lost(&mut records, &target.node_name(loss.node), loss);
    }
    round.ended(target.deaths());
    let run = format!("round-{:04}", round.number);
    for record in &mut records {
        record.run.clone_from(&run);
        record.seed = options.seed;
    }
    records.sort_by_key(|record| record.invoke_ns);
    let history = History { records };
    round.judged(&history, checker::check_all(&history));
    let path = options.folder.join(round.history_name());
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    history.write(file)?;
    Ok(round)
}

/// Reads the final state. A state that cannot be read in time fails the round.
async fn finals<T: Target>(
    target: &mut T,
    keys: &[String],
    clock: RunClock,
    within: Duration,
) -> (Vec<Record>, Option<Finding>) {
    match tokio::time::timeout(within, target.finals(keys, clock)).await {
        Ok(records) => (records, None),
        Err(_) => {
            let what = format!(
                "undecided, which counts as wrong: the final state of {} keys was not read within {within:?}",
                keys.len()
            );
            (Vec::new(), Some(Finding::new("final_state", what)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Fake, Flaws};
    use super::*;

    #[tokio::test]
    async fn final_read_timeout_fails_the_round() {
        let flaws = Flaws {
            mute: true,
            ..Flaws::default()
        };
        let keys = ["registers/a".to_owned(), "registers/b".to_owned()];
        let short = Duration::from_millis(20);
        let mut mute = Fake::with(flaws);
        let (records, finding) = finals(&mut mute, &keys, RunClock::start(), short).await;
        assert_eq!(records, []);
        let finding = finding.unwrap();
        assert_eq!(finding.property, "final_state");
        assert!(
            finding
                .explanation
                .contains("of 2 keys was not read within 20ms")
        );
        let mut good = Fake::with(Flaws::default());
        let long = Duration::from_secs(60);
        let (records, finding) = finals(&mut good, &keys, RunClock::start(), long).await;
        assert_eq!((records.len(), finding), (9, None));
    }
}
