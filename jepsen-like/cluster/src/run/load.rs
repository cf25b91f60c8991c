//! Runs the clients of a round until the load ends, and records every operation.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Generator, Mix, Recipe};
use tokio::task::JoinSet;

use super::Options;
use crate::target::{REPEAT_PERMILLE, RunClock, Target, TargetClient};

/// The default probability that a client moves to another node, in thousandths per operation.
const HOP_PERMILLE: u64 = 50;

/// The state that all clients of a round share.
pub(super) struct RoundState {
    pub(super) records: Mutex<Vec<Record>>,
    generator: Mutex<Generator>,
    recipe: Recipe,
    mix: Mix,
    layout: Layout,
    clock: RunClock,
    think: Duration,
    deadline: Duration,
    until: Duration,
}

impl RoundState {
    pub(super) fn new(
        options: &Options,
        recipe: Recipe,
        mix: Mix,
        layout: Layout,
        clock: RunClock,
        until: Duration,
        prefix: &str,
    ) -> RoundState {
        RoundState {
            records: Mutex::default(),
            generator: Mutex::new(Generator::prefixed(prefix)),
            recipe,
            mix,
            layout,
            clock,
            think: options.think,
            deadline: options.deadline,
            until,
        }
    }

    /// Appends a record to the history.
    pub(super) fn record(&self, record: Record) {
        lock(&self.generator).seen(&record);
        lock(&self.records).push(record);
    }

    /// Removes and returns all records so far.
    pub(super) fn take(&self) -> Vec<Record> {
        std::mem::take(&mut *lock(&self.records))
    }
}

/// Locks a mutex. Ignores poisoning, because a panic has already failed the run.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the clients, which stop when the load ends.
///
/// # Errors
/// Fails if a client cannot be created.
pub(super) fn start<T: Target>(
    target: &T,
    desk: &Arc<RoundState>,
    clients_per_node: usize,
    random: &mut Random,
) -> anyhow::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    let nodes = desk.layout.nodes();
    for process in 0..nodes * clients_per_node {
        let node = process % nodes;
        let client = target.client(process as u64, node)?;
        let random = Random::new(random.below(u64::MAX));
        tasks.spawn(act(client, desk.clone(), random));
    }
    Ok(tasks)
}

async fn act(mut client: impl TargetClient, desk: Arc<RoundState>, mut random: Random) {
    let hop = desk.recipe.hop.unwrap_or(HOP_PERMILLE);
    let think = u64::try_from(desk.think.as_micros()).unwrap_or(u64::MAX);
    while desk.clock.elapsed() < desk.until {
        if random.chance(hop) {
            client.move_to(random.below(desk.layout.nodes() as u64) as usize);
        }
        let repeated = match random.chance(REPEAT_PERMILLE) {
            true => client.repeat(desk.clock, desk.deadline).await,
            false => None,
        };
        let record = match repeated {
            Some(record) => record,
            None => {
                let intent = lock(&desk.generator).next(&mut random, &desk.recipe, desk.mix);
                client.perform(&intent, desk.clock, desk.deadline).await
            }
        };
        desk.record(record);
        let pause = random.between(think / 4, think);
        tokio::time::sleep(Duration::from_micros(pause)).await;
    }
}
