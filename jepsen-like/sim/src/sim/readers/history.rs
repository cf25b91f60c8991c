//! The lower bound of the change history (R6 and R11).
//!
//! The bound is computed from the node's settings and from events that the simulator observes. It does not use the core's segments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::changes::{self, ChangesError, Cursor, Filter};
use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::limits::{
    CLOCK_AHEAD_MAX_MS, CLOCKS_APART_MAX_MS, HISTORY_BYTES, HISTORY_LEAST_MS,
};
use hansa_consistency::replica::Resolved;

use crate::sim::node::{EPOCH_MS, Node};
use crate::sim::profile::WHOLE_HISTORY;

/// Allows for rounding, and for the random part of a start number, in milliseconds.
pub(super) const MARGIN_MS: u64 = 50;

/// The reasons for which a node's history may lack entries.
#[derive(Debug, Default)]
pub(in crate::sim) struct HistoryBound {
    /// The time of the newest copy of rows that replaced log entries, by receiver and keyspace.
    copied: BTreeMap<(NodeId, KeyspaceId), Hlc>,
    /// The newest of those times.
    copied_anywhere: Hlc,
    /// The time of the newest copy of rows that a new replica has received.
    moved_at: Hlc,
    /// The new replicas that have copied the rows of a shard.
    new_replicas: BTreeSet<(NodeId, ShardId)>,
    /// The replicas that have received a page of a shard's history. Every page has the horizons.
    with_horizons: BTreeSet<(NodeId, ShardId)>,
    /// A new replica that served a shard before its first page of history.
    served_early: Option<(NodeId, ShardId)>,
    /// Whether an old replica may have been unable to pass on its history.
    may_lack_source: bool,
    /// Whether nodes join the cluster during the run.
    pub(in crate::sim) has_new_nodes: bool,
    /// Whether any wall clock has been further off than the skew permits.
    has_wrong_clock: bool,
    /// How far any node's time or hybrid clock has been ahead of the true time, in milliseconds.
    ahead_ms: u64,
    /// How far any node's time has been behind the true time, in milliseconds.
    behind_ms: u64,
}

/// The true time at a moment of the run, in milliseconds since 1970.
pub(super) fn true_ms(now_us: u64) -> u64 {
    EPOCH_MS + now_us / 1000
}

/// For how long a node must keep its history. A run never reaches the default size limit.
fn guaranteed(node: &Node) -> Duration {
    let age = node.retention.history;
    match node.retention.history_bytes < HISTORY_BYTES {
        true => age.min(Duration::from_millis(HISTORY_LEAST_MS)),
        false => age,
    }
}

/// Whether a node lets its readers retry instead of rejecting their cursors. It may do so only while the old replicas still have the history.
pub(super) fn awaits_history(node: &Node, resolved: &Resolved) -> bool {
    resolved.awaits_history() && is_in_last_stage(node)
}

/// Whether a node is in the stage of rebalancing in which the new replicas serve readers.
fn is_in_last_stage(node: &Node) -> bool {
    let configuration = node.replica.as_ref().and_then(|it| it.configuration());
    let under_way = configuration.and_then(|it| it.moves.under_way.as_ref());
    under_way.is_some_and(|it| it.stage == Stage::Moved)
}

impl HistoryBound {
    /// A node has copied rows instead of the log entries up to this time.
    pub(in crate::sim) fn rows_copied(&mut self, node: NodeId, keyspace: KeyspaceId, hlc: Hlc) {
        let known = self.copied.entry((node, keyspace)).or_default();
        *known = hlc.max(*known);
        self.copied_anywhere = self.copied_anywhere.max(hlc);
    }

    /// A new replica has copied rows. It must also copy the history up to this time.
    pub(in crate::sim) fn shard_moved(&mut self, node: NodeId, shard: ShardId, hlc: Hlc) {
        self.moved_at = self.moved_at.max(hlc);
        self.new_replicas.insert((node, shard));
    }

    /// A node receives a page of a shard's history.
    pub(in crate::sim) fn page_received(&mut self, node: &Node, shard: ShardId) {
        let replica = (node.id, shard);
        let is_first = self.with_horizons.insert(replica);
        if is_first && self.new_replicas.contains(&replica) && is_in_last_stage(node) {
            self.served_early = Some(replica);
        }
    }

    /// Checks that every new replica had the horizons before it served readers. Only the end of the run shows whether a source has failed.
    pub(super) fn check_horizons(&self) -> Option<String> {
        let (node, shard) = self.served_early.filter(|_| !self.may_lack_source)?;
        Some(format!(
            "R11: node {} served {shard:?} before it had the horizons of the old replicas",
            node.0
        ))
    }

    /// A node has lost data or was left out of rebalancing, so it may have been unable to pass on its history.
    pub(in crate::sim) fn source_failed(&mut self) {
        self.may_lack_source = true;
    }

    /// Notes a reading of a wall clock. A wrong clock matters only if it affects the time of a step.
    pub(in crate::sim) fn note_wall_clock(&mut self, wall_ms: u64, now_us: u64) {
        match wall_ms.abs_diff(true_ms(now_us)) > CLOCK_AHEAD_MAX_MS {
            true => self.has_wrong_clock = true,
            false => self.note_time(wall_ms, now_us),
        }
    }

    /// Notes the time of a node's last step.
    pub(in crate::sim) fn note_step_time(&mut self, node: &Node, now_us: u64) {
        if let Some(replica) = &node.replica {
            let now = node.now(now_us);
            // A status is expensive, and only a wrong clock can put cluster time ahead of all wall clocks.
            let time_ms = match self.has_wrong_clock {
                true => replica.status(now).time(now).wall_ms,
                false => now.wall_ms.saturating_sub(replica.time_lag_ms()),
            };
            self.note_time(time_ms, now_us);
        }
    }

    fn note_time(&mut self, time_ms: u64, now_us: u64) {
        self.note_clock(Hlc::from_ms(time_ms), now_us);
        self.behind_ms = self.behind_ms.max(true_ms(now_us).saturating_sub(time_ms));
    }

    /// Notes a reading of a hybrid clock.
    pub(in crate::sim) fn note_clock(&mut self, hlc: Hlc, now_us: u64) {
        self.ahead_ms = self.ahead_ms.max(hlc.ms().saturating_sub(true_ms(now_us)));
    }

    /// How far any clock has been from the true time, in milliseconds. `None` if clocks have been further off than a cluster tolerates.
    pub(super) fn clock_error_ms(&self) -> Option<u64> {
        let error_ms = self.ahead_ms.max(self.behind_ms);
        (error_ms < CLOCKS_APART_MAX_MS).then_some(error_ms)
    }

    /// The time up to which a node's limits allow it to discard entries.
    ///
    /// In the worst case, an entry gets its timestamp from the fastest clock, its segment is closed by the slowest clock, and the
    /// segment's age is then measured with the fastest clock.
    fn expired(&self, node: &Node, now_us: u64) -> Hlc {
        let kept = guaranteed(node);
        if kept >= WHOLE_HISTORY {
            return Hlc::ZERO;
        }
        // A store that has lost its tail may have forgotten that it discarded entries.
        if node.lost_data {
            return Hlc(u64::MAX);
        }
        let latest_ms = true_ms(now_us) + 2 * self.ahead_ms + self.behind_ms + MARGIN_MS;
        Hlc::from_ms(latest_ms.saturating_sub(kept.as_millis() as u64))
    }

    /// The time up to which a node's history of a keyspace may lack entries.
    pub(super) fn allowed(&self, node: &Node, keyspace: KeyspaceId, now_us: u64) -> Hlc {
        let own = self.copied.get(&(node.id, keyspace)).copied();
        let mut begin = own.unwrap_or_default();
        // A new replica gets only the history that the old replicas have.
        if self.moved_at > Hlc::ZERO {
            begin = begin.max(self.copied_anywhere);
        }
        if self.may_lack_source {
            begin = begin.max(self.moved_at);
        }
        begin.max(self.expired(node, now_us))
    }

    /// The time up to which any node's history may lack entries, even if only while a shard is being moved.
    pub(super) fn latest(&self, nodes: &BTreeMap<NodeId, Node>, now_us: u64) -> Hlc {
        let copies = self.copied_anywhere.max(self.moved_at);
        let expired = nodes.values().map(|it| self.expired(it, now_us));
        expired.fold(copies, Ord::max)
    }

    /// The latest time at which a node may claim that its store began empty.
    pub(super) fn allowed_horizon(&self, node: &Node) -> Hlc {
        match node.lost_data || node.renewed || self.has_new_nodes {
            true => Hlc(u64::MAX),
            false => Hlc::from_ms(EPOCH_MS + self.ahead_ms + MARGIN_MS),
        }
    }

    /// Tries the cursors that a node gives to new streams, and the oldest cursor that it must accept. Returns the violation, if any.
    pub(super) fn probe(&self, node: &Node, resolved: &Resolved, now_us: u64) -> Option<String> {
        let (now, whole_run) = (node.now(now_us), Duration::from_micros(now_us));
        let issued = [
            Cursor::now(resolved),
            Cursor::before_wait(resolved, now, whole_run),
        ];
        let horizon = issued.iter().find_map(|it| it.predates_store(resolved));
        if horizon.is_some_and(|it| it <= Hlc::from_ms(now.wall_ms)) {
            return Some(format!("R6: node {} rejects its own cursor", node.id.0));
        }
        if awaits_history(node, resolved) {
            return None;
        }
        let allowed = self.allowed(node, resolved.keyspace, now_us);
        let cursor = Cursor::at(resolved, Hlc(allowed.0.checked_add(1)?));
        let all = Filter::all(resolved);
        let page = changes::read(&node.disk, resolved, (&cursor, &all), None, 0);
        let Err(ChangesError::TooOld { oldest }) = page else {
            return None;
        };
        let property = if self.moved_at > allowed { "R11" } else { "R6" };
        Some(format!(
            "{property}: at {} ms, the history of keyspace {} at node {} begins at {oldest:?}, but must reach back to {allowed:?}",
            now_us / 1000,
            resolved.keyspace.0,
            node.id.0
        ))
    }
}
