//! Log truncation: drops the entries that replication no longer needs.
//!
//! An entry is dropped when all replicas have it. An entry is also dropped when the logs exceed a size or age limit of
//! [`Retention`], so that an unreachable replica cannot fill the disks of the others. A replica that lacks a dropped
//! entry receives the shard's rows instead (`membership/transfer/rows.rs`).
//!
//! These limits never drop a node's own entries if no other replica has them. If those entries alone reach the size
//! limit, the node rejects further eventual and session writes.
//!
//! A dropped entry stays in the store while it is part of the change history (`history.rs`).

use std::ops::Bound;
use std::time::Duration;

use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::{
    DELETED_MS, HEARTBEAT_LOGS_MAX, HISTORY_BYTES, LOG_AGE_S, LOG_BYTES, PULL_BYTES_MAX,
};
use crate::message::Prefix;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::record::Entry;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::internal_events::InternalEvent;
use crate::replica::shard::{LogState, Shard};
use crate::replica::step::Step;

/// Limits on the data that a replica retains. Entries that are not applied yet are always kept. Entries that all replicas
/// have are dropped immediately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// The maximum number of entries in each log that are kept for lagging replicas.
    pub lacking: Seq,
    /// The approximate maximum size of all logs together, in bytes. If this node's unreplicated entries reach this
    /// size, the node rejects eventual writes.
    pub bytes: u64,
    /// How long entries are kept for lagging replicas.
    pub age: Duration,
    /// The approximate size in bytes of a page of rows that is copied to another replica. A page can grow to twice this size to keep a
    /// partition key's rows together.
    pub page_bytes: usize,
    /// The minimum time for which a tombstone is kept.
    pub deleted: Duration,
    /// The approximate maximum number of logs whose positions one heartbeat lists.
    pub heartbeat_logs: usize,
    /// How long truncated entries are kept for change streams. Zero disables change streams.
    pub history: Duration,
    /// The approximate maximum size of the change history of all logs, in bytes.
    pub history_bytes: u64,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention {
            lacking: 1 << 20,
            bytes: LOG_BYTES,
            age: Duration::from_secs(LOG_AGE_S),
            page_bytes: PULL_BYTES_MAX,
            deleted: Duration::from_millis(DELETED_MS),
            heartbeat_logs: HEARTBEAT_LOGS_MAX,
            history: Duration::ZERO,
            history_bytes: HISTORY_BYTES,
        }
    }
}

/// The size of the logs compared with the limit. It is measured after each pass over all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogUsage {
    /// Whether all logs together exceed the size limit.
    too_large: bool,
    /// Whether this node's unreplicated entries have reached the size limit.
    pub(crate) backlog_full: bool,
    /// The last shard that the current truncation pass has visited.
    last_visited: Option<ShardId>,
}

/// The positions up to which other replicas have acknowledged a log.
struct ReplicatedPositions {
    /// The position that all other replicas have reached.
    everywhere: Seq,
    /// The position that at least one other replica has reached.
    somewhere: Seq,
}

impl Replica {
    /// Truncates the logs of the next few shards that have entries.
    pub(crate) fn truncate_next_logs(&mut self, step: &mut Step<'_>) {
        self.count_moved(step);
        if self.logs.weight.last_visited.is_none() {
            self.logs.weight = self.measure_logs();
        }
        let behind = match self.logs.weight.last_visited {
            Some(last) => (Bound::Excluded(last), Bound::Unbounded),
            None => (Bound::Unbounded, Bound::Unbounded),
        };
        let shards: Vec<ShardId> = self
            .tally
            .held_in(behind)
            .take(self.batches.truncated_shards)
            .collect();
        self.logs.weight.last_visited = shards.last().copied();
        for shard in shards {
            if self.shards.get(&shard).is_some_and(|it| it.copy.is_some()) {
                step.emit(InternalEvent::CopyMayBeNeedless(shard));
            }
            for (origin, upto) in self.dispensable(step, shard) {
                self.drop_entries(step, shard, origin, upto);
            }
        }
        self.count_moved(step);
    }

    /// Measures the size of all logs, and starts a new pass.
    fn measure_logs(&self) -> LogUsage {
        let (mut all, mut alone) = (0, 0);
        let held = self.tally.held_in(..).filter_map(|it| self.shards.get(&it));
        for held in held {
            for (origin, log) in &held.logs {
                all += log.bytes;
                if origin.node == self.me.node {
                    let held = self.elsewhere(held, *origin).somewhere;
                    alone += log.bytes_of(log.logged.saturating_sub(held));
                }
            }
        }
        LogUsage {
            too_large: all > self.retention.bytes,
            backlog_full: alone >= self.retention.bytes,
            last_visited: None,
        }
    }

    /// The position up to which each log of a shard can be truncated. Omits the logs that have nothing to drop.
    fn dispensable(&self, step: &Step<'_>, shard: ShardId) -> Vec<(Origin, Seq)> {
        let Some(held) = self.shards.get(&shard) else {
            return Vec::new();
        };
        let upto = |(origin, log): (&Origin, &LogState)| {
            let elsewhere = self.elsewhere(held, *origin);
            let needless = elsewhere.everywhere.min(log.applied);
            let mut lacking = match self.logs.weight.too_large {
                true => log.applied,
                false => log.applied.saturating_sub(self.retention.lacking),
            };
            if needless < log.applied {
                lacking = lacking.max(self.too_old(step, shard, *origin, log));
            }
            if origin.node == self.me.node {
                lacking = lacking.min(elsewhere.somewhere);
            }
            let upto = needless.max(lacking);
            (upto > log.dropped).then_some((*origin, upto))
        };
        held.logs.iter().filter_map(upto).collect()
    }

    /// The position up to which a log's entries exceed the age limit.
    fn too_old(&self, step: &Step<'_>, shard: ShardId, origin: Origin, log: &LogState) -> Seq {
        let young = step.now.oldest_kept(self.retention.age);
        let is_old = |seq: Seq| {
            let entry = step.load::<Entry>(Family::Log, &layout::entry(shard, origin, seq));
            // A missing or unreadable entry counts as old, because it cannot be sent to other replicas.
            !entry.is_ok_and(|entry| entry.is_some_and(|entry| entry.hlc >= young))
        };
        if log.hlc < young {
            return log.applied;
        }
        // Binary search: timestamps increase along a log. Entries up to `old` are too old, and entries from `next` are not.
        let (mut old, mut next) = (log.dropped, log.applied);
        if next <= old || !is_old(old + 1) {
            return old;
        }
        while next - old > 1 {
            let middle = old + (next - old) / 2;
            match is_old(middle) {
                true => old = middle,
                false => next = middle,
            }
        }
        old
    }

    fn elsewhere(&self, held: &Shard, origin: Origin) -> ReplicatedPositions {
        // These positions exclude lost data: a replica's acknowledgements are discarded when this node learns that it has lost its disk.
        let holds = |node| held.acknowledged.get(&(origin, node)).copied().unwrap_or(0);
        // Keep no entries for a node that an operator has excluded, by evicting its region or by force-removing it. If it returns, it
        // copies the rows.
        let lacks = |node: &NodeId| *node != self.me.node && !self.is_outdated(*node);
        let others = || held.holders().nodes().filter(lacks);
        // Without other replicas, every entry counts as replicated.
        ReplicatedPositions {
            everywhere: others().map(holds).min().unwrap_or(Seq::MAX),
            somewhere: others().map(holds).max().unwrap_or(Seq::MAX),
        }
    }

    /// Truncates a log up to `upto`. The entries can remain in the change history.
    pub(crate) fn drop_entries(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
    ) {
        let held = self.shards.get_mut(&shard);
        if let Some(log) = held.and_then(|held| held.logs.get_mut(&origin)) {
            debug_assert!(
                upto <= log.applied || self.rules.has_mutant(),
                "truncation must drop only applied entries"
            );
            let bytes = log.bytes_of(upto.saturating_sub(log.dropped));
            let before = std::mem::replace(&mut log.dropped, upto);
            if !self.rules.broken(Mutant::TruncationKeepsLogSize) {
                log.bytes -= bytes;
            }
            step.move_log(shard, origin);
            self.add_to_history(step, shard, origin, before, bytes);
        }
    }

    /// Records that a peer has applied exactly the same entries as this node.
    pub(crate) fn learn_agreed(&mut self, step: &mut Step<'_>, with: NodeId) {
        let Some(peer) = self.peers.get_mut(&with) else {
            return;
        };
        for shard in std::mem::take(&mut peer.not_agreed) {
            for prefix in self.prefixes(shard) {
                self.learn_held(step, with, shard, prefix);
            }
        }
    }

    /// Records how far a peer has stored one log of a shard.
    pub(crate) fn learn_held(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        prefix: Prefix,
    ) {
        let Prefix { origin, seq } = prefix;
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        if !held.holders().contains(from) || !held.logs.contains_key(&origin) {
            return;
        }
        let known = held.acknowledged.entry((origin, from)).or_default();
        if seq <= *known {
            return;
        }
        match origin.node == self.me.node {
            // For a local log, handle the position as an acknowledgement, because a client's reply may be waiting for it.
            true => self.on_acknowledge(step, from, shard, origin, seq),
            false => *known = seq,
        }
    }
}
