//! How far back the change history is complete.
//!
//! The result comes from the same stored state that decides whether a cursor is too old, so it is also correct after a restart or a
//! shard transfer.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::KeyspaceId;

use crate::replica::Replica;

impl Replica {
    /// The age of the oldest cursor that this node accepts for every keyspace. Never exceeds the configured retention.
    pub(crate) fn history_reach(&self, now: Now) -> Duration {
        let cached = self.logs.history.complete_since;
        let since = cached.unwrap_or_else(|| self.history_complete_since());
        Duration::from_millis(now.wall_ms.saturating_sub(since.ms())).min(self.retention.history)
    }

    /// The time after which no log lacks an entry. This visits every log, so the maintenance timer caches the result.
    pub(super) fn history_complete_since(&self) -> Hlc {
        let (mut since, mut keyspaces) = (Hlc::ZERO, BTreeSet::new());
        for shard in self.shards.keys() {
            // No stream reads the system keyspace, or a shard that is still being copied.
            if shard.keyspace == KeyspaceId::SYSTEM || self.is_arriving(*shard) {
                continue;
            }
            keyspaces.insert(shard.keyspace);
            if let Some(logs) = self.logs.history.shards.get(shard) {
                since = logs.0.values().map(|it| it.begin.1).fold(since, Ord::max);
            }
        }
        let horizons = keyspaces.into_iter().map(|it| self.history_horizon(it));
        horizons.fold(since, Ord::max)
    }
}
