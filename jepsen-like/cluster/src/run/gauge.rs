//! Samples the nodes' resource use throughout a round, so that temporary peaks are checked too.

use std::time::Duration;

use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::history::events::UsageEvent;

use super::load::RoundState;
use crate::target::{RunClock, Target, Usage};

/// The sampling interval. Faults stop a node for longer than this, so no node is missed for long.
const EVERY: Duration = Duration::from_secs(1);
/// The maximum number of samples per round. Long rounds are sampled less often.
const SAMPLES_MAX: u32 = 300;

/// The sampling schedule.
pub(super) struct Gauge {
    every: Duration,
    due: Duration,
}

impl Gauge {
    /// Creates the schedule for a load of this duration.
    pub(super) fn new(until: Duration) -> Gauge {
        let every = EVERY.max(until / SAMPLES_MAX);
        Gauge { every, due: every }
    }

    /// Waits until the given time in the round, and takes samples as they become due. Several overdue samples are
    /// replaced by one.
    pub(super) async fn wait<T: Target>(
        &mut self,
        target: &mut T,
        desk: &RoundState,
        clock: RunClock,
        until: Duration,
    ) {
        loop {
            let now = clock.elapsed();
            if now >= self.due {
                for record in measure(target, clock).await {
                    desk.record(record);
                }
                self.due = clock.elapsed() + self.every;
                continue;
            }
            if now >= until {
                return;
            }
            tokio::time::sleep(until.min(self.due).saturating_sub(now)).await;
        }
    }
}

/// Returns the current resource use of every running node, as history records.
pub(super) async fn measure<T: Target>(target: &mut T, clock: RunClock) -> Vec<Record> {
    let used = target.usage().await;
    let line = |(at, used): (usize, Usage)| {
        let event = UsageEvent {
            memory: used.memory,
            disk: used.disk,
            files: used.files,
        };
        // All records belong to one process, so their times must differ.
        event.record(&target.node_name(used.node), clock.now_ns() + at as u64)
    };
    used.into_iter().enumerate().map(line).collect()
}
