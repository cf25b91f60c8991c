//! Evictions in a cluster that has no *configuration* (the versioned cluster metadata) yet. An operator *evicts* a region that is down, so
//! that tombstone collection continues without it. Nodes report evictions in heartbeats until a configuration version includes them.
//!
//! The first version needs the votes of all configuration voters, so an evicted region must return and replace its stores before it.
//!
//! A node is *evicted* if an operator has evicted its region, and its store dates from before that eviction. An eviction is *undecided*
//! until a configuration version includes it.
//!
//! Operators on different sides of a network partition can evict so many regions that no quorum remains. Each node then
//! keeps the evictions that it learned first, until a quorum or the configuration contradicts them.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Hlc;
use crate::eviction::{Eviction, Evictions, Renewed};
use crate::key::{NodeId, RegionId};
use crate::layout;
use crate::message::Heartbeat;
use crate::port::Family;
use crate::replica::Replica;
use crate::replica::step::Step;

/// The evictions that peers have reported in heartbeats.
#[derive(Debug, Default)]
pub(crate) struct ReportedEvictions {
    /// For each peer, the time at which that peer says this node's region was evicted.
    mine: BTreeMap<NodeId, Hlc>,
    /// The evictions that this node has not adopted, each with the peers that report it.
    reporters: BTreeMap<(RegionId, Hlc), BTreeSet<NodeId>>,
}

impl Replica {
    pub(crate) fn evict_without_configuration(&mut self, step: &mut Step<'_>, eviction: Eviction) {
        self.learn_eviction(step, eviction);
        self.send_heartbeats_now(step);
    }

    /// The evictions that are not in the configuration. If there are any, also returns the nodes whose stores were created after an
    /// eviction.
    pub(crate) fn undecided_evictions(&self) -> (Vec<Eviction>, Vec<Renewed>) {
        let known = &self.membership.evicted.known;
        let all = known.regions.values().copied();
        let evicted: Vec<Eviction> = all.filter(|it| !self.is_decided(it)).collect();
        let others = known.renewed.iter().filter(|it| *it.0 != self.me.node);
        let renewed = others
            .filter(|_| !evicted.is_empty())
            .map(|(node, at)| Renewed {
                node: *node,
                at: *at,
                merged: false,
            });
        let renewed = renewed.collect();
        (evicted, renewed)
    }

    /// Whether a peer has reported this eviction of this node's region.
    pub(crate) fn has_reported_eviction(&self, node: NodeId, eviction: &Eviction) -> bool {
        self.membership.reported_evictions.mine.get(&node) == Some(&eviction.at)
    }

    /// Handles the undecided evictions in a peer's heartbeat.
    pub(crate) fn on_undecided_evictions(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
    ) {
        // Record the reports that a node's store was created after an eviction. Skip the reports with `merged` set, because they report
        // other facts (see `Renewed::merged`).
        for it in heartbeat.renewed.iter().filter(|it| !it.merged) {
            self.raise_renewed(step, it.node, it.at);
        }
        let evictions = &heartbeat.evicted[..];
        let mine = evictions.iter().find(|it| it.region == self.me.region);
        let mine = mine.map_or(Hlc::ZERO, |it| it.at);
        self.membership.reported_evictions.mine.insert(from, mine);
        // Handle the eviction of the sender's own region first, because it determines whether its other reports count.
        let region = self.topology.region_of(from);
        let mut ordered = evictions.to_vec();
        ordered.sort_by_key(|it| Some(it.region) != region);
        for eviction in ordered {
            // Normally a report counts only if its sender is voting, which means that its store is confirmed to be complete. A rolled-back
            // store may report an eviction that has since been withdrawn in favor of a conflicting one. A node that has lost its data
            // accepts reports from every peer.
            let counts = heartbeat.votes || self.is_lost();
            if counts && self.may_adopt_eviction(step, from, eviction, evictions) {
                self.learn_eviction(step, eviction);
            }
            if !self.is_outdated(from) {
                self.raise_known(step, eviction);
            }
        }
    }

    /// Whether to adopt an eviction that a peer reports. There are two cases:
    ///
    /// - The peer is not evicted itself, and every shard keeps a quorum after this eviction and the known evictions.
    /// - No configuration exists yet, and a quorum reports the eviction. The peer's evictions then replace the known evictions.
    fn may_adopt_eviction(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        eviction: Eviction,
        all: &[Eviction],
    ) -> bool {
        let Eviction { region, at, .. } = eviction;
        if self.membership.evicted.known.has(&eviction) {
            return false;
        }
        let stays = |node| self.stays_without(region, node);
        if !self.is_outdated(from) && self.are_quorums(stays) {
            return true;
        }
        if self.configuration().is_some() {
            return false;
        }
        let reporters = self
            .membership
            .reported_evictions
            .reporters
            .entry((region, at))
            .or_default();
        reporters.insert(from);
        let reporters = reporters.clone();
        let has_reported = |node: NodeId| reporters.contains(&node);
        if !self.all_voters().all(|voters| voters.reached(has_reported)) {
            return false;
        }
        self.take_over(step, all.iter().copied());
        true
    }

    /// Keeps only the evictions in the configuration, if the additional evictions from heartbeats would leave a shard without a quorum.
    pub(crate) fn yield_to_decided(&mut self, step: &mut Step<'_>, decided: &Evictions) {
        let stays = |node| !self.is_outdated(node);
        let yields = !self.undecided_evictions().0.is_empty() && !self.are_quorums(stays);
        if yields {
            self.take_over(step, decided.regions.values().copied());
        }
    }

    /// Replaces all known evictions with these.
    fn take_over(&mut self, step: &mut Step<'_>, evictions: impl Iterator<Item = Eviction>) {
        for region in std::mem::take(&mut self.membership.evicted.known.regions).into_keys() {
            step.delete(Family::Meta, layout::evicted(region));
        }
        for eviction in evictions {
            self.keep_eviction(step, eviction);
        }
    }
}
