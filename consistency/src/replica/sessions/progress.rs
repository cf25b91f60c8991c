//! Reports of the time up to which a replica has applied all writes. The stable timestamp is computed from them (`stable.rs`).
//!
//! Each heartbeat reports one time for all of its sender's shards. A writer that does not respond holds that time back, even for the
//! keyspaces that it does not write, and even if its region vouches for it. While that lasts, the replica also sends a time for each
//! keyspace, in a [`Progress`] message. A healthy cluster sends no such messages.

use std::collections::BTreeMap;

use crate::clock::Hlc;
use crate::key::{KeyspaceId, NodeId};
use crate::limits::STABLE_LATE_MS;
use crate::message::{Message, Progress};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// The time up to which this node has applied all writes to all of its shards, or `None` if that is unknown.
    pub(super) fn applied_everywhere(&self) -> Option<Hlc> {
        if !self.votes() || self.has_missed() {
            return None;
        }
        let peers = self.peers.iter();
        let writers =
            peers.filter(|(node, it)| !it.shared.is_empty() && self.counts_as_writer(**node));
        let theirs = writers.map(|(_, it)| it.known_everywhere());
        let uncommitted = self.logs.uncommitted().oldest().map(|it| Hlc(it.0 - 1));
        let promised = self
            .tally
            .examples()
            .map(|it| self.own_closed_timestamp_limit(it));
        let own = promised
            .chain(uncommitted)
            .chain([self.clock.within_reserve()]);
        theirs.chain(own).min()
    }

    /// Whether a report covers the writes of a node. A force-removed node still counts, because another replica may have more of its log.
    fn counts_as_writer(&self, node: NodeId) -> bool {
        !self.is_evicted(node)
    }

    /// For each keyspace, the time up to which this node has applied all writes to the shards that it serves to readers.
    fn applied_by_keyspace(&self) -> BTreeMap<KeyspaceId, Hlc> {
        let mut applied = BTreeMap::new();
        for (shard, held) in self.shards.iter().filter(|it| self.reads_shard(*it.0)) {
            let writers = held.placement.writers().nodes();
            let counts = |it: &NodeId| {
                self.counts_as_writer(*it)
                    && (*it == self.me.node || !self.rules.broken(Mutant::ProgressIgnoresWriters))
            };
            let writers: Vec<NodeId> = writers.filter(counts).collect();
            let time = applied
                .entry(shard.keyspace)
                .or_insert_with(|| self.clock.within_reserve());
            *time = self.resolved_in(*shard, held, &writers).min(*time);
        }
        applied
    }

    /// Whether a reported time is further behind than in normal operation.
    pub(crate) fn is_report_late(&self, time: Hlc) -> bool {
        self.clock.last().ms() > time.ms() + STABLE_LATE_MS
    }

    /// Sends the progress by keyspace if the heartbeats understate it, and measures the lag of the stable timestamp.
    pub(crate) fn report_progress(&mut self, step: &mut Step<'_>) {
        self.measure_stable_lag(step.now);
        let everywhere = self
            .applied_everywhere()
            .filter(|it| self.is_report_late(*it));
        let Some(everywhere) = everywhere else {
            return;
        };
        let mut applied = self.applied_by_keyspace();
        applied.retain(|_, time| {
            *time > everywhere && !self.rules.broken(Mutant::ProgressNotByKeyspace)
        });
        let reachable = self
            .peers
            .iter()
            .filter(|it| it.1.reachable(step.now.monotonic));
        let reports = reachable.map(|(node, peer)| {
            let mut keyspaces: Vec<KeyspaceId> = peer.shared.iter().map(|it| it.keyspace).collect();
            keyspaces.dedup();
            let is_shared = |it: &(KeyspaceId, Hlc)| keyspaces.contains(&it.0);
            let shared = applied.iter().map(|(keyspace, time)| (*keyspace, *time));
            (*node, shared.filter(is_shared).collect::<Vec<_>>())
        });
        let stage = self.moves().since;
        for (node, applied) in reports.filter(|it| !it.1.is_empty()).collect::<Vec<_>>() {
            self.send(step, node, Message::Progress(Progress { stage, applied }));
        }
    }

    pub(crate) fn on_progress(&mut self, from: NodeId, progress: Progress) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.applied.record_progress(progress);
        }
    }
}
