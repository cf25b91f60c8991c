//! The pace of background repair, which adapts to the amount of data.
//!
//! Each step reads a bounded batch of rows. The pause between two steps is chosen so that comparing all shards with all
//! peers takes [`SWEEP_TARGET`]. The pause is at most [`SLOWEST`], so a small data set is compared much sooner. It is
//! at least [`FASTEST`], so a very large data set takes longer instead of using more disk bandwidth.
//!
//! The replica does not know the size of a shard. It counts the steps that it spends in each shard, and assumes that all shards of a
//! keyspace are as large as the largest so far. After a restart, the pace therefore rises while the first large shard is read.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::{KeyspaceId, ShardId};
use crate::limits::{REPAIR_STEP_MS, REPAIR_STEP_URGENT_MS};

/// The time in which a node aims to compare all its rows with all peers.
const SWEEP_TARGET: Duration = Duration::from_secs(24 * 60 * 60);

const SLOWEST: Duration = Duration::from_millis(REPAIR_STEP_MS);
const FASTEST: Duration = Duration::from_millis(REPAIR_STEP_URGENT_MS);

/// A step that runs late has waited for the disk or for other work. The next pause is this many times as long as that delay, up to
/// [`SLOWEST`]. When repair runs faster than the slowest pace, it therefore uses at most a quarter of the node's time.
const PAUSE_PER_DELAY: u32 = 3;

/// The state that determines the pause between two steps.
#[derive(Debug)]
pub(super) struct Pace {
    /// The most steps that one shard of each keyspace has taken since startup.
    steps_per_shard: BTreeMap<KeyspaceId, u64>,
    /// The pause that meets [`SWEEP_TARGET`].
    pause: Duration,
    /// When the next step is due.
    due: Duration,
    /// How late the last step ran.
    delay: Duration,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            steps_per_shard: BTreeMap::new(),
            pause: SLOWEST,
            due: Duration::ZERO,
            delay: Duration::ZERO,
        }
    }
}

impl Pace {
    /// Records that a scan has spent this many steps in a shard.
    pub(super) fn measure(&mut self, shard: ShardId, steps: u64) {
        let most = self.steps_per_shard.entry(shard.keyspace).or_default();
        *most = steps.max(*most);
    }

    /// Removes the measurements of purged keyspaces.
    pub(super) fn remove_purged(&mut self, is_purged: impl Fn(KeyspaceId) -> bool) {
        self.steps_per_shard.retain(|id, _| !is_purged(*id));
    }

    /// Recomputes the pause. For each peer, `shared` yields the sorted list of the shards that both nodes store.
    pub(super) fn adapt<'a>(&mut self, shared: impl Iterator<Item = &'a [ShardId]>) {
        let mut total: u64 = 0;
        for shards in shared {
            for (keyspace, steps) in &self.steps_per_shard {
                let first = shards.partition_point(|it| it.keyspace < *keyspace);
                let end = shards.partition_point(|it| it.keyspace <= *keyspace);
                total = total.saturating_add(steps.saturating_mul((end - first) as u64));
            }
        }
        let total = u32::try_from(total).unwrap_or(u32::MAX).max(1);
        self.pause = (SWEEP_TARGET / total).clamp(FASTEST, SLOWEST);
    }

    /// Returns the time of the next step. An `urgent` step uses the shortest pause, because an operator is waiting.
    pub(super) fn schedule(&mut self, now: Duration, urgent: bool) -> Duration {
        let pause = match urgent {
            true => FASTEST,
            false => (self.delay * PAUSE_PER_DELAY).clamp(self.pause, SLOWEST),
        };
        self.due = now + pause;
        self.due
    }

    /// Records that the scheduled step runs now.
    pub(super) fn begin_step(&mut self, now: Duration) {
        self.delay = now.saturating_sub(self.due);
    }

    /// How many times faster than the slowest pace this node reads. A peer that stores less data may read at the
    /// slowest pace, and then needs this many times as long for the same rows.
    pub(super) fn speedup(&self) -> u32 {
        SLOWEST.as_micros().div_ceil(self.pause.as_micros()) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pace of a node with two peers. It shares two keyspaces of 64 shards with each peer, and has measured only the first keyspace.
    fn pace(steps_per_shard: u64) -> Pace {
        let shard = |at: u16| ShardId {
            keyspace: KeyspaceId(at / 64),
            index: at % 64,
        };
        let shared: Vec<ShardId> = (0..128).map(shard).collect();
        let mut pace = Pace::default();
        pace.measure(shared[0], steps_per_shard);
        pace.measure(shared[1], 1);
        pace.adapt([&shared[..], &shared[..]].into_iter());
        pace
    }

    #[test]
    fn repair_pause_meets_the_target_sweep_time_but_stays_within_its_limits() {
        let pause = |steps| pace(steps).schedule(Duration::ZERO, false);
        assert_eq!(pause(10), SLOWEST);
        assert_eq!(pause(27_000) * 27_000 * 128, SWEEP_TARGET);
        assert_eq!(pause(u64::MAX), FASTEST);
        assert_eq!(
            [10, 27_000, u64::MAX].map(|it| pace(it).speedup()),
            [1, 4, 10]
        );
    }

    #[test]
    fn a_step_that_runs_late_lengthens_the_next_pause_unless_an_operator_waits() {
        let mut pace = pace(u64::MAX);
        let mut now = Duration::ZERO;
        for (late_ms, pause_ms) in [(1, 10), (20, 60), (5000, 100), (0, 10)] {
            now = pace.schedule(now, false) + Duration::from_millis(late_ms);
            pace.begin_step(now);
            assert_eq!(
                pace.schedule(now, false),
                now + Duration::from_millis(pause_ms)
            );
            assert_eq!(pace.schedule(now, true), now + FASTEST);
        }
    }
}
