//! Simulates the eviction of an unreachable region. When its nodes learn of the eviction, they rebuild their stores and
//! merge their late writes, as real nodes do.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{NodeId, OpId, RegionId};
use hansa_consistency::limits::DEADLINE_MAX_MS;
use hansa_consistency::replica::{Standing, Status};
use hansa_consistency::request::{Command, Level, Refusal, Reply, Request};
use hansa_jepsen_check::nemesis::Action;

use super::{Scheduled, World};
use crate::sim::node::Merging;

/// The probability that the unreachable region's nodes are killed, in permille per operator turn.
const KILLED: u64 = 20;
/// The probability that the operator changes nothing during an eviction, in permille per turn. Rebalancing would delay tombstone
/// collection.
const IDLE_PERMILLE: u64 = 900;
/// The maximum time for a node to set its store aside and open a new one, in microseconds.
const RENEWAL_US_MAX: u64 = 300_000;
/// The maximum pause before a node submits late rows or retries rejected rows, in microseconds.
const MERGE_US_MAX: u64 = 1_000_000;

impl World {
    /// Lets the operator request the eviction of the region that is unreachable until `until_us`, unless it is already evicted or
    /// rebalancing is in progress. Returns whether to skip the next topology change.
    pub(super) fn evict(&mut self, away: &BTreeSet<NodeId>, until_us: u64) -> bool {
        if self.random.chance(KILLED) {
            for node in away.iter().map(|it| it.0.into()) {
                self.do_drawn(Action::Kill(node));
                self.schedule(
                    until_us - self.now_us,
                    Scheduled::Drawn(Action::Start(node)),
                );
            }
        }
        let is_away =
            |(_, nodes): &(&RegionId, &Vec<NodeId>)| nodes.iter().all(|it| away.contains(it));
        let region = self.topology.regions.iter().find(is_away).map(|it| *it.0);
        let statuses = self.statuses();
        let (Some(region), Some(asked)) = (region, self.random.pick(&statuses)) else {
            return false;
        };
        let mut peers = asked.peers.iter().filter(|it| it.region == region);
        let is_due = peers.any(|it| !it.evicted);
        let known = asked.configuration.as_ref();
        let stands = known.is_some_and(|it| it.moves.under_way.is_none());
        if is_due && stands {
            self.deliver(asked.node, Event::Evict(region));
        }
        stands && (is_due || asked.region == region || self.random.chance(IDLE_PERMILLE))
    }

    /// Stops a node, sets its outdated store aside, and restarts it with a new store.
    pub(super) fn renew(&mut self, id: NodeId, eviction: Eviction) {
        let Some(node) = self.nodes.get(&id).filter(|it| it.replica.is_some()) else {
            return;
        };
        self.renewals.begin(node, &eviction);
        self.note_drawn(format!("n{} begins anew after {eviction:?}", id.0));
        self.do_drawn(Action::Stop(id.0.into()));
        match self.nodes.get_mut(&id).map(|it| it.renew(&eviction)) {
            Some(Ok(entries)) => self.put_aside(id, entries),
            Some(Err(damaged)) => self
                .failures
                .push(format!("node {} does not begin anew: {damaged}", id.0)),
            None => {}
        }
        let takes_us = self.random.below(RENEWAL_US_MAX);
        self.schedule(takes_us, Scheduled::Restart(id));
    }

    /// Submits the late rows of a node's outdated stores, oldest store first, once the node votes.
    pub(super) fn merge_late(&mut self, id: NodeId, life: u64) {
        let Some(node) = self.nodes.get_mut(&id).filter(|it| it.life == life) else {
            return;
        };
        let Some(rows) = node.aside.front_mut() else {
            self.late.merged(id, self.now_us * 1000);
            return self.deliver(id, Event::LateMerged);
        };
        if rows.iter().all(|it| it.2 == Merging::Done) {
            node.aside.pop_front();
            return self.merge_late(id, life);
        }
        let mut rows = std::mem::take(rows);
        let now = node.now(self.now_us);
        let votes = node
            .replica
            .as_ref()
            .is_some_and(|it| it.status(now).standing == Standing::Voting);
        let deadline = now.monotonic + Duration::from_millis(DEADLINE_MAX_MS);
        let mut asked = Vec::new();
        for (row, state, merging) in rows.iter_mut().filter(|it| votes && it.2 == Merging::Due) {
            self.next_op += 1;
            *merging = Merging::Asked(self.next_op);
            self.late.handed_in(row, state);
            let merge = Command::Merge(row.clone(), self.topology.cluster, state.clone());
            asked.push((
                OpId(self.next_op),
                Request::new(merge, Level::Eventual, deadline),
            ));
        }
        node.aside[0] = rows;
        for (op, request) in asked {
            self.deliver(id, Event::Request { id: op, request });
        }
        let pause_us = self.random.between(MERGE_US_MAX / 100, MERGE_US_MAX);
        self.schedule(pause_us, Scheduled::MergeLate(id, life));
    }

    /// Processes a reply if it belongs to the merge of a late row.
    pub(super) fn late_answered(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        let mut rows = self
            .nodes
            .values_mut()
            .flat_map(|it| &mut it.aside)
            .flatten();
        let Some((row, _, merging)) = rows.find(|it| it.2 == Merging::Asked(number)) else {
            return;
        };
        *merging = Merging::Done;
        match result {
            Ok(_) => {}
            Err(refusal) if refusal.reason.may_pass_for_merge() => *merging = Merging::Due,
            Err(refusal) => self
                .failures
                .push(format!("the late row {row:?} is refused: {refusal:?}")),
        }
    }

    /// Returns whether every evicted node has a new store and has merged all its late rows.
    pub(super) fn has_renewed(&self, statuses: &[Status]) -> bool {
        let mut peers = statuses.iter().flat_map(|it| &it.peers);
        !self.profile.evicts
            || (peers.all(|it| !it.evicted) && self.nodes.values().all(|it| it.aside.is_empty()))
    }
}
