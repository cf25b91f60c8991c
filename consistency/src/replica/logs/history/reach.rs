//! Computes how far back the *change history*, the old log entries that change streams read, is complete.
//!
//! The result comes from the same stored state that decides whether a stream's cursor is too old, so it is also correct after a restart, or
//! after a shard was copied to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ShardHistory;
use crate::clock::{Hlc, Now};
use crate::key::{KeyspaceId, ShardId};

use crate::replica::Replica;

/// For each shard, the latest time at which the history of one of its logs begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Beginnings {
    by_shard: BTreeMap<ShardId, Hlc>,
    by_time: BTreeSet<(Hlc, ShardId)>,
}

impl Beginnings {
    pub(super) fn update(&mut self, shard: ShardId, logs: &ShardHistory) {
        self.remove(shard);
        if let Some(begin) = logs.0.values().map(|it| it.begin.1).max() {
            self.by_shard.insert(shard, begin);
            self.by_time.insert((begin, shard));
        }
    }

    pub(super) fn remove(&mut self, shard: ShardId) {
        if let Some(begin) = self.by_shard.remove(&shard) {
            self.by_time.remove(&(begin, shard));
        }
    }
}

impl Replica {
    /// The age of the oldest cursor that this node accepts for every keyspace. Never exceeds the configured retention.
    pub(crate) fn history_reach(&self, now: Now) -> Duration {
        let cached = self.logs.history.complete_since;
        let since = cached.unwrap_or_else(|| self.history_complete_since());
        Duration::from_millis(now.wall_ms.saturating_sub(since.ms())).min(self.retention.history)
    }

    /// The time after which the change history of every log is complete. The cost grows only with the number of shards
    /// that are being copied to this node, and the maintenance timer caches the result.
    pub(super) fn history_complete_since(&self) -> Hlc {
        // No stream reads the system keyspace. A reader waits for the history of a shard that is still being copied.
        let is_read = |shard: ShardId| {
            shard.keyspace != KeyspaceId::SYSTEM
                && self.shards.contains_key(&shard)
                && !self.is_arriving(shard)
        };
        if !self.shards.keys().any(|it| is_read(*it)) {
            return Hlc::ZERO;
        }
        let mut beginnings = self.logs.history.beginnings.by_time.iter();
        let latest = beginnings.rfind(|it| is_read(it.1));
        let begin = latest.map_or(Hlc::ZERO, |it| it.0);
        self.latest_horizon(is_read).max(begin)
    }
}
