//! Keeps the *trusted time*, so that `keep` and the deletion of files never act on a time that was seen only briefly.
//!
//! The cluster cannot reveal a wrong clock that it shares with the sink. The trusted time therefore advances only with the sink's
//! *running time*, which comes from the monotonic clock. A *step* is a difference from the wall clock that the running time does not
//! explain: a jump of the clock, or the time for which no sink ran. The trusted time follows a step once it has lasted for [`WAIT_MS`].
//!
//! The state is saved with the table, so the wait continues after a restart. A sink reads the file only at startup, and overwrites it
//! without a lock. Several sinks therefore do not add up their running times, and a lost write only prolongs a wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::cluster::CLOCK_TOLERANCE;
use super::table::Table;
use crate::backoff::Backoff;
use crate::clock::{format_period, format_time, now_ms};
use crate::health::Health;

const FILE: &str = "_hansa/clock/trusted.json";

/// The running time for which a step must last. It leaves time to notice and correct a wrong clock.
const WAIT_MS: i64 = 6 * 3600 * 1000;

/// The smallest difference that counts as a step. Drift adds up until it reaches this size.
const STEP_MIN_MS: i64 = 60 * 1000;

/// The number of steps that can wait separately, which bounds the size of the file.
const STEPS_MAX: usize = 64;

/// How often the wall clock is read.
const TICK: Duration = Duration::from_secs(1);

/// The longest time between two saves. A new process saves more often, so that even short runs count toward the wait.
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A forward step that is not trusted yet.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Step {
    /// The time after the step, advanced by the running time.
    time_ms: i64,
    lasted_ms: i64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct TrustedClock {
    /// `None` until the first time has lasted, because a table can also be created while the clock is wrong.
    trusted_ms: Option<i64>,
    /// Oldest first, which is also the order of their times.
    steps: Vec<Step>,
    /// The running time for which the wall clock has been behind the trusted time.
    behind_for_ms: i64,
}

impl TrustedClock {
    /// Records a reading of the wall clock, `elapsed_ms` of running time after the previous reading.
    fn advance(&mut self, now_ms: i64, elapsed_ms: i64) {
        self.trusted_ms = self.trusted_ms.map(|it| it.saturating_add(elapsed_ms));
        for step in &mut self.steps {
            // A step that the clock has partly taken back has lasted only up to the current time.
            step.time_ms = step.time_ms.saturating_add(elapsed_ms).min(now_ms);
            step.lasted_ms = step.lasted_ms.saturating_add(elapsed_ms);
        }
        self.steps.dedup_by_key(|it| it.time_ms);
        if self.trusted_ms > Some(now_ms + STEP_MIN_MS) {
            self.steps.clear();
            self.behind_for_ms = self.behind_for_ms.saturating_add(elapsed_ms);
            if self.behind_for_ms < WAIT_MS {
                return;
            }
        }
        self.behind_for_ms = 0;
        let mut trusted_ms = self.trusted_ms.map(|it| it.min(now_ms));
        for step in self.steps.iter().filter(|it| it.lasted_ms >= WAIT_MS) {
            trusted_ms = trusted_ms.max(Some(step.time_ms));
        }
        self.trusted_ms = trusted_ms;
        self.steps.retain(|it| Some(it.time_ms) > trusted_ms);
        let latest_ms = self.steps.last().map(|it| it.time_ms).or(trusted_ms);
        if latest_ms < Some(now_ms - STEP_MIN_MS) {
            self.steps.truncate(STEPS_MAX - 1);
            self.steps.push(Step {
                time_ms: now_ms,
                lasted_ms: 0,
            });
        }
    }

    /// Whether the trusted time is noticeably behind the wall clock.
    fn is_waiting(&self, now_ms: i64) -> bool {
        self.trusted_ms < Some(now_ms - CLOCK_TOLERANCE.as_millis() as i64)
    }

    fn describe_wait(&self, now_ms: i64) -> String {
        let cause = match self.trusted_ms {
            Some(time_ms) => format!(
                "the trusted time is {}, because the clock has jumped or no sink was running",
                format_time(time_ms.unsigned_abs())
            ),
            None => "the table has no trusted time yet".to_owned(),
        };
        format!(
            "table maintenance is waiting: the clock shows {}, but {cause}. `keep` and the deletion \
             of files use the new time after it has lasted for {} of running time. No action is \
             needed if the clock is right",
            format_time(now_ms.unsigned_abs()),
            format_period(WAIT_MS.unsigned_abs())
        )
    }
}

impl Table {
    fn load_clock(&self) -> anyhow::Result<TrustedClock> {
        let bytes = self.read(self.root.join(FILE)?)?.unwrap_or_default();
        // Starting again from a missing or damaged file only causes a wait.
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    fn save_clock(&self, clock: &TrustedClock) -> anyhow::Result<()> {
        self.uploader
            .put(&self.root.join(FILE)?, serde_json::to_vec(clock)?)
    }
}

async fn load(table: &Table) -> anyhow::Result<TrustedClock> {
    let table = table.clone();
    spawn_blocking(move || table.load_clock()).await?
}

async fn save(table: &Table, clock: TrustedClock) -> anyhow::Result<()> {
    let table = table.clone();
    spawn_blocking(move || table.save_clock(&clock)).await?
}

/// Publishes the trusted Unix time, or 0 if there is none yet, until the future is dropped. Saves only while `is_confirmed` is set, so that
/// a sink whose clock is ahead of the cluster does not pass its time on to other sinks.
pub(super) async fn run(
    table: &Table,
    health: &Health,
    is_confirmed: &AtomicBool,
    trusted: watch::Sender<Option<i64>>,
) {
    let mut backoff = Backoff::default();
    let mut clock = loop {
        match load(table).await {
            Ok(clock) => break clock,
            Err(error) => {
                health.set_maintenance_failing(true);
                health.warn(&format!(
                    "table maintenance is paused: cannot read {FILE}: {error:#}"
                ));
            }
        }
        sleep(backoff.next_delay()).await;
    };
    let started = Instant::now();
    let (mut counted_ms, mut save_after, mut was_waiting) = (0, Duration::ZERO, false);
    loop {
        let (running, wall_ms) = (started.elapsed(), now_ms() as i64);
        let running_ms = running.as_millis() as i64;
        clock.advance(wall_ms, running_ms - counted_ms);
        counted_ms = running_ms;
        trusted.send_replace(Some(clock.trusted_ms.unwrap_or(0)));
        let is_waiting = clock.is_waiting(wall_ms);
        health.set_maintenance_waiting(is_waiting);
        match (was_waiting, is_waiting) {
            (false, true) => health.log(&clock.describe_wait(wall_ms)),
            (true, false) => health.log("table maintenance is no longer waiting for the clock"),
            _ => {}
        }
        was_waiting = is_waiting;
        if running >= save_after && is_confirmed.load(Ordering::Relaxed) {
            save_after = running + running.min(SAVE_INTERVAL_MAX);
            if let Err(error) = save(table, clock.clone()).await {
                health.warn(&format!(
                    "cannot write {FILE}, so a restart can delay `keep` and the deletion of files: {error:#}"
                ));
            }
        }
        sleep(TICK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: i64 = 60 * 1000;
    const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

    /// A sink and its wall clock.
    struct Machine {
        clock: TrustedClock,
        now_ms: i64,
    }

    impl Machine {
        /// Starts with a trusted clock.
        fn new() -> Machine {
            let mut machine = Machine {
                clock: TrustedClock::default(),
                now_ms: 20_000 * DAY_MS,
            };
            machine.step(0);
            machine.run(WAIT_MS - MINUTE_MS);
            assert_eq!(machine.clock.trusted_ms, None);
            machine.run(MINUTE_MS);
            assert_eq!(machine.lag_ms(), 0);
            machine
        }

        /// Moves the wall clock without running time, and passes the state through its file.
        fn step(&mut self, ms: i64) {
            let saved = serde_json::to_vec(&self.clock).unwrap();
            self.clock = serde_json::from_slice(&saved).unwrap();
            self.now_ms += ms;
            self.clock.advance(self.now_ms, 0);
        }

        fn run(&mut self, ms: i64) {
            for _ in 0..ms / MINUTE_MS {
                self.now_ms += MINUTE_MS;
                self.clock.advance(self.now_ms, MINUTE_MS);
            }
        }

        fn lag_ms(&self) -> i64 {
            self.now_ms - self.clock.trusted_ms.unwrap()
        }
    }

    #[test]
    fn brief_jumps_in_either_direction_leave_no_trace() {
        let mut machine = Machine::new();
        for jump_ms in [30 * DAY_MS, 30 * DAY_MS, -30 * DAY_MS, -30 * DAY_MS] {
            machine.step(jump_ms);
            machine.run(WAIT_MS - MINUTE_MS);
            assert_eq!(machine.lag_ms(), jump_ms);
            assert_eq!(machine.clock.is_waiting(machine.now_ms), jump_ms > 0);
            machine.step(-jump_ms);
            assert_eq!(machine.lag_ms(), 0);
            assert!(machine.clock.steps.is_empty());
        }
    }

    #[test]
    fn each_step_is_trusted_after_its_own_wait() {
        let mut machine = Machine::new();
        machine.step(DAY_MS);
        machine.run(WAIT_MS / 2);
        machine.step(30 * DAY_MS);
        machine.run(WAIT_MS / 2);
        assert_eq!(machine.lag_ms(), 30 * DAY_MS);
        machine.run(WAIT_MS / 2);
        assert_eq!(machine.lag_ms(), 0);
        machine.step(-30 * DAY_MS);
        machine.run(WAIT_MS);
        assert_eq!(machine.lag_ms(), 0);
    }

    #[test]
    fn frequent_restarts_cause_only_a_bounded_lag() {
        let mut machine = Machine::new();
        for _ in 0..10_000 {
            machine.step(2 * MINUTE_MS);
            machine.run(MINUTE_MS);
            assert!(machine.lag_ms() <= 5 * WAIT_MS);
            assert!(machine.clock.steps.len() <= STEPS_MAX);
        }
    }
}
