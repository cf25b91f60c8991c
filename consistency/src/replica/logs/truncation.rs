//! Log truncation: drops the entries that replication no longer needs.
//!
//! An entry is dropped when all replicas have it. So that an unreachable replica cannot fill the disks of the others,
//! an entry is also dropped when the logs exceed a size or age limit of [`Retention`]. A replica that lacks a dropped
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
use crate::port::Family;
use crate::record::Entry;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::internal_events::InternalEvent;
use crate::replica::shard::{LogState, Shard};
use crate::replica::step::Turn;

/// What logs keep, beside entries that are not applied here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Kept for programs of version 0.1.0 that name it. No node goes by it: what all replicas hold is dropped at once.
    pub held: Seq,
    /// So many entries of each log for replicas that lack them.
    pub lacking: Seq,
    /// About so many bytes of all logs together. When what no other replica has of the own logs is as much alone, no more
    /// eventual writes are taken.
    pub bytes: u64,
    /// For so long for replicas that lack them.
    pub age: Duration,
    /// A page of rows has about so many bytes, and up to twice as many to end with all rows of a partition key.
    pub page_bytes: usize,
    /// For so long at least a deletion is remembered.
    pub deleted: Duration,
    /// About so many own logs one heartbeat states.
    pub heartbeat_logs: usize,
    /// For so long entries stay for who reads changes, when no replica needs them. Zero: changes can not be read.
    pub history: Duration,
    /// About so many bytes of those, in all logs together.
    pub history_bytes: u64,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention {
            held: 0,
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

/// How large the logs are: weighed once in a while, when all of them have been looked at.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogUsage {
    /// All together are larger than they may be.
    too_large: bool,
    /// The own ones are, as far as nobody else has them.
    pub(crate) backlog_full: bool,
    /// The last shard whose logs were looked at, to drop what they need not hold.
    looked_at: Option<ShardId>,
}

/// Up to where other replicas hold a log, as far as they said so.
struct ReplicatedPositions {
    /// All of them.
    everywhere: Seq,
    /// At least one of them.
    somewhere: Seq,
}

impl Replica {
    /// Looks at some of the shards whose logs hold entries, each in its turn, and drops what they need not hold any more.
    pub(crate) fn drop_some(&mut self, turn: &mut Turn<'_>) {
        self.count_moved(turn);
        if self.logs.weight.looked_at.is_none() {
            self.logs.weight = self.weigh_logs();
        }
        let behind = match self.logs.weight.looked_at {
            Some(last) => (Bound::Excluded(last), Bound::Unbounded),
            None => (Bound::Unbounded, Bound::Unbounded),
        };
        let shards: Vec<ShardId> = self
            .tally
            .held_in(behind)
            .take(self.batches.truncated_shards)
            .collect();
        self.logs.weight.looked_at = shards.last().copied();
        for shard in shards {
            if self.shards.get(&shard).is_some_and(|it| it.copy.is_some()) {
                turn.emit(InternalEvent::StillCopied(shard));
            }
            for (origin, upto) in self.dispensable(turn, shard) {
                self.drop_entries(turn, shard, origin, upto);
            }
        }
        self.count_moved(turn);
    }

    /// Weighs what all logs hold.
    fn weigh_logs(&self) -> LogUsage {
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
            looked_at: None,
        }
    }

    /// Up to where each log of a shard may be dropped, where that is worth it.
    fn dispensable(&self, turn: &Turn<'_>, shard: ShardId) -> Vec<(Origin, Seq)> {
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
                lacking = lacking.max(self.too_old(turn, shard, *origin, log));
            }
            if origin.node == self.me.node {
                lacking = lacking.min(elsewhere.somewhere);
            }
            let upto = needless.max(lacking);
            (upto > log.dropped).then_some((*origin, upto))
        };
        held.logs.iter().filter_map(upto).collect()
    }

    /// Up to where a log's entries are so old that they are kept for nobody.
    fn too_old(&self, turn: &Turn<'_>, shard: ShardId, origin: Origin, log: &LogState) -> Seq {
        let young = turn.now.oldest_kept(self.retention.age);
        let is_old = |seq: Seq| {
            let entry = turn.load::<Entry>(Family::Log, &layout::entry(shard, origin, seq));
            // One that is not there any more, or can not be read, is of no use to others either.
            !entry.is_ok_and(|entry| entry.is_some_and(|entry| entry.hlc >= young))
        };
        if log.hlc < young {
            return log.applied;
        }
        // Clocks rise along a log: old ones up to `old`, young ones from `next`.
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
        // What one held before it lost its disk was forgotten when that was heard.
        let holds = |node| held.acknowledged.get(&(origin, node)).copied().unwrap_or(0);
        // Who has to begin anew gets rows in any case.
        let lacks = |node: &NodeId| *node != self.me.node && !self.is_outdated(*node);
        let others = || held.holders().nodes().filter(lacks);
        // Alone nobody lacks anything.
        ReplicatedPositions {
            everywhere: others().map(holds).min().unwrap_or(Seq::MAX),
            somewhere: others().map(holds).max().unwrap_or(Seq::MAX),
        }
    }

    /// A log is not held up to here any more, as far as replicas are concerned.
    pub(crate) fn drop_entries(
        &mut self,
        turn: &mut Turn<'_>,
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
            log.bytes -= bytes;
            turn.move_log(shard, origin);
            self.add_to_history(turn, shard, origin, before, bytes);
        }
    }

    /// A peer has applied exactly what is applied here.
    pub(crate) fn learn_agreed(&mut self, turn: &mut Turn<'_>, with: NodeId) {
        let Some(peer) = self.peers.get_mut(&with) else {
            return;
        };
        for shard in std::mem::take(&mut peer.not_agreed) {
            for prefix in self.prefixes(shard) {
                self.learn_held(turn, with, shard, prefix);
            }
        }
    }

    /// A peer says how far it holds the logs of a shard.
    pub(crate) fn learn_held(
        &mut self,
        turn: &mut Turn<'_>,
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
            // Somebody may wait for that.
            true => self.on_acknowledge(turn, from, shard, origin, seq),
            false => *known = seq,
        }
    }
}
