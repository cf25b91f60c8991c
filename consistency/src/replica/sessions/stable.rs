//! The stable timestamp: the time up to which the replicas of a keyspace durably hold all writes from all regions.
//!
//! Changes up to this time have the same order everywhere, and survive the loss of any region. The stable timestamp is the minimum of the
//! replicas' reports (`progress.rs`) and this node's *resolved timestamps*, the times up to which it has applied all writes from each region.
//!
//! A replica that is behind the majority of its region is left out if its logs are sealed, or if it is far behind. The fastest majority is
//! never left out, so a change is stored by at least a majority of its shard's replicas in every region. The order of the changes does not
//! depend on the reports, because the resolved timestamps alone show that no earlier entry can arrive.
//!
//! An *evicted* region is a region that an operator has excluded because it has been down for a long time. It holds the stable timestamp
//! back only until its nodes are *settled*, which means that all replicas have the same entries from them
//! (`membership/rejoin/stores/settled.rs`). That rule needs the reports of all remaining replicas, so none is left out while it applies.
//!
//! With the option `writers_only` ([`ChangeLevel::StableInWriters`]), only the regions that write the keyspace count, and the fastest
//! majority of each is enough, also while a region is evicted. The resolved timestamps are the same, so the option changes when a change is
//! delivered, but not its position in the stream.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::{KeyspaceId, NodeId, RegionId, ShardId};
use crate::limits::{STABLE_LATE_MS, STABLE_WITHOUT_MS};
use crate::mutants::Mutant;
use crate::quorum::majority;
use crate::request::ChangeLevel;

use super::resolved::Resolved;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::shard::Shard;

/// How far the stable timestamp is behind, for monitoring.
#[derive(Debug, Default)]
pub(super) struct StableLag {
    /// The time of the first measurement. Unknown progress counts from this time, so that a restart does not hide a stall.
    started: Option<Hlc>,
    behind: Duration,
}

impl Replica {
    /// Whether the stable timestamp waits for a peer. It waits for an evicted writer unless `settled` contains that writer.
    fn delays_stable(&self, node: NodeId, peer: &Peer, settled: &BTreeSet<NodeId>) -> bool {
        let writes = |shard: ShardId| {
            let held = self.shards.get(&shard);
            held.is_some_and(|it| it.placement.writers().contains(node))
        };
        let is_evicted_writer =
            self.is_evicted(node) && !settled.contains(&node) && self.tally.examples().any(writes);
        !peer.shared.is_empty() && (!self.is_outdated(node) || is_evicted_writer)
    }

    /// The lag of the stable timestamp in the keyspace in which it is greatest.
    pub(crate) fn stable_behind(&self) -> Duration {
        self.sessions.stable.behind
    }

    pub(super) fn measure_stable_lag(&mut self, now: Now) {
        let moment = self.clock.moment(now);
        let started = *self.sessions.stable.started.get_or_insert(moment);
        let lag = |time: Hlc| {
            let since = if time == Hlc::ZERO { started } else { time };
            Duration::from_millis(moment.ms().saturating_sub(since.ms()))
        };
        let (peers, settled) = (self.peers.iter(), self.settled_everywhere());
        let awaited = peers.filter(|(node, it)| self.delays_stable(**node, it, &settled));
        let slowest = awaited
            .map(|it| it.1.applied.everywhere.unwrap_or_default())
            .min();
        let mut behind = slowest.map_or(Duration::ZERO, lag);
        if behind > Duration::from_millis(STABLE_LATE_MS) {
            // The slowest peer may not matter. This takes time in proportion to the shards, so it is done only now.
            let keyspaces: BTreeSet<KeyspaceId> =
                self.shards.keys().map(|it| it.keyspace).collect();
            let stable = keyspaces
                .into_iter()
                .filter_map(|it| self.resolved_times(now, it, ChangeLevel::Stable).ok());
            // The clock of an idle node without peers stands still, which delays nobody.
            let held_back = stable.filter(|it| it.times.newest() < it.moment);
            behind = held_back
                .map(|it| lag(it.times.newest()))
                .max()
                .unwrap_or_default();
        }
        self.sessions.stable.behind = behind;
    }

    /// The time that a majority of the replicas of one shard in one region has reported.
    fn time_of_majority(&self, replicas: &[NodeId], report: impl Fn(NodeId) -> Hlc) -> Hlc {
        let mut times: Vec<Hlc> = replicas.iter().map(|it| report(*it)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let rank = match self.rules.broken(Mutant::StableByOne) {
            true => 0,
            false => majority(times.len()) - 1,
        };
        times.get(rank).copied().unwrap_or_default()
    }

    /// The writers for which their region vouches in any of the shards that are read. That region has found them to have failed.
    fn sealed_writers(&self, resolved: &Resolved) -> BTreeSet<NodeId> {
        let mut sealed = BTreeSet::new();
        if self.rules.broken(Mutant::StableWaitsForSealed) {
            return sealed;
        }
        let read = resolved.shards.iter();
        for (shard, held) in read.filter_map(|it| self.shards.get_key_value(it)) {
            let suspects = held.vouched.iter().map(|it| it.0);
            sealed.extend(suspects.filter(|it| self.vouched_timestamp(*shard, *it).is_some()));
        }
        sealed
    }

    /// Returns the replicas of one shard in one region that the stable timestamp waits for, given their reports.
    fn awaited_among(
        &self,
        replicas: &[NodeId],
        sealed: &BTreeSet<NodeId>,
        report: impl Fn(NodeId) -> Hlc,
    ) -> Vec<NodeId> {
        let of_majority = self.time_of_majority(replicas, &report);
        let is_awaited = |node: &NodeId| {
            if sealed.contains(node) {
                return report(*node) >= of_majority;
            }
            // A replica that has only just restarted, or has not been heard since this node did, gets the same time as any other.
            let withdrawn = self.peers.get(node).map(|it| it.applied.withdrawn);
            let started = self.sessions.stable.started.unwrap_or(of_majority);
            let last = report(*node)
                .max(withdrawn.unwrap_or_default())
                .max(started);
            of_majority.ms() <= last.ms() + STABLE_WITHOUT_MS
        };
        replicas.iter().copied().filter(is_awaited).collect()
    }

    fn shards_read_for<'a>(&'a self, resolved: &'a Resolved) -> impl Iterator<Item = &'a Shard> {
        resolved.shards.iter().filter_map(|it| self.shards.get(it))
    }

    /// Raises the resolved timestamp of each region in which all writers of the shards are settled. Removes the writers of the other
    /// regions from `settled`, because the stream still waits for them.
    fn skip_settled_regions(&self, resolved: &mut Resolved, settled: &mut BTreeSet<NodeId>) {
        let held = self.shards_read_for(resolved);
        let writers = held.flat_map(|it| it.placement.writers().nodes());
        let unsettled = writers.filter(|it| !settled.contains(it));
        let awaited: BTreeSet<RegionId> = unsettled
            .filter_map(|it| self.topology.region_of(it))
            .collect();
        for region in resolved.writers.difference(&awaited) {
            resolved.times.raise(*region, resolved.moment);
        }
        settled.retain(|it| {
            self.topology
                .region_of(*it)
                .is_none_or(|region| !awaited.contains(&region))
        });
    }

    /// Whether a node writes any of the shards that are read.
    fn is_writer_for(&self, resolved: &Resolved, node: NodeId) -> bool {
        self.shards_read_for(resolved)
            .any(|it| it.placement.writers().contains(node))
    }

    /// Returns all current replicas of the shards that are read, and the replicas among them that the stable timestamp waits for.
    fn stable_replicas(
        &self,
        resolved: &Resolved,
        settled: &BTreeSet<NodeId>,
        writers_only: bool,
        report: &impl Fn(NodeId) -> Hlc,
    ) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let counts = |region: RegionId| {
            !writers_only
                || resolved.writers.contains(&region)
                || self.rules.broken(Mutant::WritersOnlyWaitsForReaders)
        };
        let sets: BTreeMap<&Vec<NodeId>, bool> = self
            .shards_read_for(resolved)
            .flat_map(|it| it.placement.readers().regions())
            .map(|(region, set)| (set, counts(*region)))
            .collect();
        let leaves_out = settled.is_empty() && !self.rules.broken(Mutant::StableWaitsForAll);
        let by_majority = writers_only
            && (settled.is_empty() || !self.rules.broken(Mutant::WritersOnlyNeedsAllInEviction));
        let sealed = self.sealed_writers(resolved);
        let (mut all, mut awaited) = (BTreeSet::new(), BTreeSet::new());
        for (set, is_counted) in sets {
            let replicas: Vec<NodeId> = set
                .iter()
                .copied()
                .filter(|it| !self.is_outdated(*it))
                .collect();
            all.extend(replicas.iter().copied());
            if !is_counted {
                continue;
            }
            if by_majority {
                let time = self.time_of_majority(&replicas, report);
                awaited.extend(replicas.into_iter().filter(|it| report(*it) >= time));
            } else if leaves_out {
                awaited.extend(self.awaited_among(&replicas, &sealed, report));
            } else {
                awaited.extend(replicas);
            }
        }
        (all, awaited)
    }

    /// The peers that hold the stable timestamp back because they are unreachable or report no progress.
    fn silent_peers(
        &self,
        now: Now,
        resolved: &Resolved,
        settled: &BTreeSet<NodeId>,
        writers_only: bool,
    ) -> Vec<NodeId> {
        let writes = |node: NodeId| self.is_writer_for(resolved, node);
        let held = || self.shards_read_for(resolved);
        // Until an evicted writer is settled, every replica can be the cause.
        let is_unsettled = |it: &NodeId| self.is_evicted(*it) && !settled.contains(it);
        let needs_all =
            !writers_only || self.peers.keys().any(|it| is_unsettled(it) && writes(*it));
        let silent = self.peers.iter().filter(|(node, it)| {
            let says_nothing = !it.reachable(now.monotonic) || it.applied.everywhere.is_none();
            let holds = || held().any(|it| it.holders().contains(**node));
            let matters = || match needs_all {
                true => holds(),
                false => writes(**node),
            };
            says_nothing && self.delays_stable(**node, it, settled) && matters()
        });
        silent.map(|it| *it.0).collect()
    }

    /// Limits resolved timestamps to the stable timestamp.
    pub(super) fn stable(&self, now: Now, mut resolved: Resolved, level: ChangeLevel) -> Resolved {
        let writers_only = level == ChangeLevel::StableInWriters;
        let mut settled = self.settled_everywhere();
        if writers_only {
            settled.extend(self.remembered_settled());
        }
        if !settled.is_empty() {
            self.skip_settled_regions(&mut resolved, &mut settled);
        }
        let is_skipped = |it: &NodeId| writers_only && self.is_writer_for(&resolved, *it);
        let skipped: Vec<NodeId> = settled.iter().copied().filter(is_skipped).collect();
        let own = resolved
            .writers
            .iter()
            .map(|it| resolved.times.get(*it))
            .min();
        let (own, stage) = (own.unwrap_or_default(), self.moves().since);
        let report = |node| match self.peers.get(&node) {
            // This peer may have heard from the new store of a skipped writer, so its report can cover entries that this node lacks.
            Some(peer) if !skipped.iter().all(|it| self.is_settled_at(peer, *it)) => Hlc::ZERO,
            Some(peer) if !self.rules.broken(Mutant::StableHere) => {
                peer.applied.of(resolved.keyspace, stage)
            }
            _ => own,
        };
        let (all, awaited) = self.stable_replicas(&resolved, &settled, writers_only, &report);
        let reached =
            |nodes: &BTreeSet<NodeId>| nodes.iter().map(|it| report(*it)).fold(own, Hlc::min);
        let (time, on_every_replica) = (reached(&awaited), reached(&all));
        if self.is_report_late(time) {
            // Report the unresponsive nodes first. They are the likely cause, because they also hold back every node that waits for their
            // writes. If there are none, report the slowest replicas.
            let mut waits_for = self.silent_peers(now, &resolved, &settled, writers_only);
            if waits_for.is_empty() {
                waits_for.extend(
                    awaited
                        .iter()
                        .filter(|it| **it != self.me.node && report(**it) == time),
                );
            }
            resolved.waits_for = waits_for;
        }
        resolved.times = resolved.each(|_, it| it.min(time));
        resolved.on_every_replica = on_every_replica;
        (resolved.staleness, resolved.is_stable) = (None, true);
        resolved
    }
}
