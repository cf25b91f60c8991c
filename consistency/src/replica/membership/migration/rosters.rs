//! Reads, distributes and applies rosters. A *roster* lists a region's replicas that may write, and the ends of the logs
//! that are closed. A replica's *term* is the period in which it may write, and a replica without a term is *closed*. A
//! *neighbour* is another replica in the same region.
//!
//! The replicas that hold the same shards in one region form a *replica set*, and share one roster. Every holder of those shards, in any
//! region, learns the roster from heartbeats, stores it durably, and excludes closed replicas from the region's *closed timestamp*, the
//! time up to which it has all of the region's writes. A region with one replica of a shard has a roster only if that replica
//! lost its data before the first configuration.
//!
//! Each replica set decides a last roster that ends all its logs. After that, the region ends a writer's logs
//! with a *seal* instead (`membership/seal.rs`).
//!
//! `decrees.rs` decides the last roster. `docs/internals/decisions/0013-how-a-dead-nodes-origins-are-closed.md` gives the
//! reasons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::decrees::{DeferredAccept, RosterProposal};
use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, RegionId, ShardId};
use crate::layout;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::shard::{LogState, Shard};
use crate::replica::step::Step;
use crate::replica::stored::read_named;
use crate::roster::{Acceptor, Gap, REPLICAS_MIN, ReplicaSet, Roster, Version, longest};
use crate::version::{Origin, Seq};

/// The roster state of one replica set: the replicas that hold the same shards in one region.
#[derive(Clone, Debug)]
pub(crate) struct RosterState {
    /// The newest roster known to be chosen.
    pub(crate) known: Arc<Roster>,
    /// The number of the last heartbeat sent before this node learned that roster.
    pub(crate) changed_at: u64,
    /// This node's acceptor state. Empty if the node is not in the set.
    pub(crate) acceptor: Acceptor,
    /// The monotonic time and the timestamp at which this node accepted a roster that is not known to be chosen.
    pub(crate) accepted_at: (Duration, Hlc),
    pub(crate) proposal: Option<RosterProposal>,
    /// A roster to accept once this node has the entries up to its ends.
    pub(crate) waits: Option<DeferredAccept>,
    /// The earliest time for the next proposal.
    pub(crate) pause_until: Duration,
}

impl RosterState {
    fn first(set: &ReplicaSet) -> RosterState {
        RosterState {
            known: Arc::new(Roster::first(set.nodes.clone())),
            changed_at: 0,
            acceptor: Acceptor::default(),
            accepted_at: (Duration::ZERO, Hlc::ZERO),
            proposal: None,
            waits: None,
            pause_until: Duration::ZERO,
        }
    }
}

/// The roster states of all replica sets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rosters {
    pub(crate) kept: BTreeMap<ReplicaSet, RosterState>,
}

impl Rosters {
    /// Returns the state of a set, and creates it if necessary.
    fn keep(&mut self, set: &ReplicaSet) -> &mut RosterState {
        self.kept
            .entry(set.clone())
            .or_insert_with_key(RosterState::first)
    }

    /// The newest roster of a set that is known to be chosen.
    pub(crate) fn known(&self, set: &ReplicaSet) -> Arc<Roster> {
        let kept = self.kept.get(set);
        kept.map_or_else(
            || Arc::new(Roster::first(set.nodes.clone())),
            |it| it.known.clone(),
        )
    }
}

impl Replica {
    /// Loads the stored rosters and acceptor states at startup.
    pub(crate) fn restore_rosters(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        for held in self.shards.values() {
            let own = held.roster_set(self.me.node);
            if let Some(set) = own.filter(|it| it.nodes.len() >= REPLICAS_MIN) {
                self.membership.rosters.keep(set);
            }
        }
        let mut rosters = Vec::new();
        read_named::<Roster>(reader, layout::ROSTER, |_, roster| rosters.push(roster))?;
        for roster in rosters.into_iter().map(Arc::new) {
            let set = roster.set();
            for shard in self.shards_of(&set) {
                self.record_roster(shard, &roster);
            }
            self.membership.rosters.keep(&set).known = roster;
        }
        for (set, kept) in &mut self.membership.rosters.kept {
            let key = layout::fence_of(set);
            // The read matches by prefix, and the key of a smaller set can be a prefix of the key of a larger set, so compare whole keys.
            read_named::<Acceptor>(reader, &key, |name, acceptor| {
                if name == &key[..] {
                    kept.acceptor = acceptor;
                }
            })?;
        }
        Ok(())
    }

    /// Applies the known rosters to shards that are new on this node or have new replicas. Creates the roster state of any new replica set.
    pub(crate) fn keep_rosters_of(&mut self, shards: &[ShardId]) {
        for shard in shards {
            let placement = self.shards.get(shard).map(|held| held.placement.clone());
            for set in placement
                .iter()
                .flat_map(|it| it.sets())
                .filter(|it| it.generation == 0)
            {
                if set.has(self.me.node) && set.nodes.len() >= REPLICAS_MIN {
                    self.membership.rosters.keep(set);
                }
                let known = self
                    .membership
                    .rosters
                    .kept
                    .get(set)
                    .map(|it| it.known.clone());
                if let Some(known) = known.filter(|it| it.is_decided()) {
                    self.record_roster(*shard, &known);
                }
            }
        }
    }

    /// Makes the next heartbeats carry all rosters, because a peer ignores a roster while it holds none of its shards.
    pub(crate) fn resend_rosters(&mut self) {
        for kept in self.membership.rosters.kept.values_mut() {
            kept.changed_at = self.sessions.newest_ping() + 1;
        }
    }

    /// The region that a replica set's nodes are in.
    pub(crate) fn region_of_set(&self, set: &ReplicaSet) -> Option<RegionId> {
        self.topology.region_of(*set.nodes.first()?)
    }

    /// The shards of a set that this node also holds.
    pub(crate) fn shards_of(&self, set: &ReplicaSet) -> Vec<ShardId> {
        let has = |(_, held): &(&ShardId, &Shard)| held.placement.sets().any(|it| it == set);
        self.shards.iter().filter(has).map(|it| *it.0).collect()
    }

    /// This node's replica set for a shard, if that set has or once had a roster.
    pub(crate) fn own_set(&self, shard: ShardId) -> Option<&ReplicaSet> {
        self.shards.get(&shard)?.roster_set(self.me.node)
    }

    /// The roster state of this node's replica set for a shard. `None` if the set is too small to close a replica.
    pub(crate) fn neighbours_of(&self, shard: ShardId) -> Option<&RosterState> {
        self.membership.rosters.kept.get(self.own_set(shard)?)
    }

    /// Whether a shard's logs in this region follow rosters instead of seals.
    pub(crate) fn keeps_roster(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        held.is_some_and(|it| it.uses_rosters(self.me.node))
    }

    /// The term under which this node appends entries now. While the roster lists the node as closed, new entries go beyond the recorded
    /// ends of its old logs.
    pub(crate) fn roster_term(&self, shard: ShardId) -> Version {
        let Some(kept) = self.neighbours_of(shard) else {
            return 0;
        };
        kept.known.term(self.me.node).unwrap_or(0)
    }

    /// The term in which this node's entries can commit. `None` between two terms.
    pub(crate) fn open_roster_term(&self, shard: ShardId) -> Option<Version> {
        let (kept, term) = (self.neighbours_of(shard)?, self.roster_term(shard));
        let open = kept.known.term(self.me.node).is_some();
        (open && !kept.acceptor.refuses(self.me.node, term)).then_some(term)
    }

    /// Whether this node has promised to reject the entries of a log.
    pub(crate) fn is_fenced(&self, shard: ShardId, origin: Origin) -> bool {
        let log = self.shards.get(&shard).and_then(|it| it.logs.get(&origin));
        let refuses = |kept: &RosterState| {
            kept.acceptor
                .refuses(origin.node, log.map_or(0, |it| it.term))
        };
        self.neighbours_of(shard).is_some_and(refuses)
    }

    /// The version of the newest roster that this node has accepted. Only a peer that knows this version may rely on this node's closed
    /// timestamps.
    pub(crate) fn newest_accepted(&self, shard: ShardId) -> Version {
        let kept = self.neighbours_of(shard);
        kept.map_or(0, |it| it.acceptor.newest(&it.known))
    }

    /// The time up to which this node may rely on its own closed timestamp. If the node has accepted a roster that is not known to be
    /// chosen, the limit is the time of that acceptance. The roster may admit a writer that the closed timestamp does not yet include.
    pub(crate) fn own_closed_timestamp_limit(&self, shard: ShardId) -> Hlc {
        let open = self
            .neighbours_of(shard)
            .filter(|it| it.acceptor.unresolved().is_some());
        open.map_or(Hlc(u64::MAX), |kept| kept.accepted_at.1)
    }

    /// The time ranges in which, according to rosters, a region's only replica may have lost writes.
    pub(crate) fn gaps_in_rosters(&self) -> impl Iterator<Item = (NodeId, &Gap)> {
        let kept = self.membership.rosters.kept.iter();
        kept.flat_map(|(set, kept)| {
            kept.known
                .gaps()
                .iter()
                .filter_map(|it| Some((*set.nodes.first()?, it)))
        })
    }

    /// Ends this node's old logs after it has recovered from a data loss, in a cluster without a configuration. For shards of which the
    /// node is its region's only replica, a roster ends each log at the last entry that any replica has. The roster also ends the logs in
    /// `told`, which peers know of but may have no entries from.
    pub(crate) fn end_lost_logs(
        &mut self,
        step: &mut Step<'_>,
        told: &[(ShardId, Origin)],
        gap: Gap,
    ) {
        let me = self.me.node;
        let set = ReplicaSet {
            generation: 0,
            nodes: vec![me],
        };
        let shards = self.shards_of(&set);
        let told = told.iter().filter(|it| shards.binary_search(&it.0).is_ok());
        let mut logs: Vec<_> = told.map(|log| (*log, 0)).collect();
        for shard in &shards {
            let own = self
                .shards
                .get(shard)
                .into_iter()
                .flat_map(|it| it.logs_of(me));
            logs.extend(own.map(|(origin, log)| ((*shard, origin), log.logged)));
        }
        let next = self
            .membership
            .rosters
            .known(&set)
            .after_loss(me, longest(logs), Some(gap));
        self.learn_roster(step, &Arc::new(next));
    }

    /// The rosters that have changed since the heartbeat with this number.
    pub(crate) fn rosters_since(&self, since: u64) -> Vec<Arc<Roster>> {
        let kept = self.membership.rosters.kept.values();
        let news = |kept: &&RosterState| since == 0 || kept.changed_at >= since;
        let changed = kept.filter(|kept| kept.known.is_decided()).filter(news);
        changed.map(|kept| kept.known.clone()).collect()
    }

    /// The rosters that this node has accepted and does not know to be chosen. Each is identified by a shard that the peer also holds.
    pub(crate) fn accepted_rosters(&self, to: NodeId) -> Vec<(ShardId, Version)> {
        let shared = self.peers.get(&to).map_or(&[][..], |peer| &peer.shared);
        let open = |(set, kept): (&ReplicaSet, &RosterState)| {
            let version = kept.acceptor.unresolved()?;
            let has = |held: &Shard| held.placement.sets().any(|it| it == set);
            let shard = shared
                .iter()
                .find(|it| self.shards.get(it).is_some_and(has))?;
            Some((*shard, version))
        };
        self.membership
            .rosters
            .kept
            .iter()
            .filter_map(open)
            .collect()
    }

    /// The shards for which a peer's reported log positions cannot be used yet, each with the roster version that this node lacks.
    pub(crate) fn unknown_rosters(
        &self,
        from: NodeId,
        accepted: &[(ShardId, Version)],
    ) -> Vec<(ShardId, Version)> {
        let shards = |(shard, version): &(ShardId, Version)| {
            let held = self.shards.get(shard);
            let set = held.and_then(|it| it.roster_set(from));
            let all = set.map_or_else(Vec::new, |set| self.shards_of(set));
            let version = *version;
            let unknown = move |shard: ShardId| {
                (!self.shards.get(&shard)?.knows_roster(from, version)).then_some((shard, version))
            };
            all.into_iter().filter_map(unknown).collect::<Vec<_>>()
        };
        accepted.iter().flat_map(shards).collect()
    }

    /// Applies a chosen roster: closed replicas stop counting, and their logs end at the roster's positions.
    pub(crate) fn learn_roster(&mut self, step: &mut Step<'_>, roster: &Arc<Roster>) {
        let set = roster.set();
        let is_known = |it: &RosterState| roster.version() <= it.known.version();
        if !roster.is_decided() || self.membership.rosters.kept.get(&set).is_some_and(is_known) {
            return;
        }
        let shards = self.shards_of(&set);
        // Ignore a roster of shards that this node does not hold, unless it records lost writes. Those matter to every node, because
        // sessions move between regions.
        if shards.is_empty() && roster.gaps().is_empty() {
            return;
        }
        let before = self.keep_roster(step, &set, roster);
        for shard in &shards {
            self.record_roster(*shard, roster);
        }
        if set.has(self.me.node) {
            for shard in &shards {
                self.end_logs(step, *shard, &before, roster);
            }
            self.follow_roster(step, &shards, &before, roster);
        }
        self.forget_unnamed(&shards, &before, roster);
        for shard in shards {
            self.progressed(step, shard);
        }
    }

    /// Stores a newer roster of a set, and returns the previous one.
    fn keep_roster(
        &mut self,
        step: &mut Step<'_>,
        set: &ReplicaSet,
        roster: &Arc<Roster>,
    ) -> Arc<Roster> {
        let me = self.me.node;
        let kept = self.membership.rosters.keep(set);
        let before = std::mem::replace(&mut kept.known, roster.clone());
        debug_assert!(
            roster.version() > before.version(),
            "the roster version only increases"
        );
        kept.changed_at = self.sessions.newest_ping();
        kept.acceptor.learn(roster);
        (kept.proposal, kept.waits) = (None, None);
        let key = layout::roster_of(set);
        step.store(Family::Meta, key, roster.as_ref());
        if set.has(me) {
            self.store_acceptor(step, set);
        }
        before
    }

    /// Stops waiting for logs that the roster does not list. Such a log was empty when its term ended, whatever position its writer had
    /// reported. Reports about a new term never arrive before the roster.
    fn forget_unnamed(&mut self, shards: &[ShardId], before: &Roster, roster: &Roster) {
        let began = |node: &&NodeId| {
            let term = roster.term(**node);
            (term.is_some() && term != before.term(**node)) || roster.is_last()
        };
        for node in roster.members().keys().filter(began) {
            let Some(peer) = self.peers.get_mut(node) else {
                continue;
            };
            for shard in shards {
                if let Some(behind) = peer.behind.get_mut(shard) {
                    let named = |origin: &Origin| roster.ends().contains_key(&(*shard, *origin));
                    behind.stated.retain(|origin, _| named(origin));
                }
            }
        }
    }

    /// Stores this node's acceptor state for a set.
    pub(crate) fn store_acceptor(&self, step: &mut Step<'_>, set: &ReplicaSet) {
        let Some(kept) = self.membership.rosters.kept.get(set) else {
            return;
        };
        step.store(Family::Meta, layout::fence_of(set), &kept.acceptor);
    }

    /// Records a roster in a shard's in-memory state.
    fn record_roster(&mut self, shard: ShardId, roster: &Arc<Roster>) {
        if let Some(held) = self.shards.get_mut(&shard) {
            held.record_roster(shard, roster);
        }
    }

    /// Ends logs of this region's replicas. Entries up to an end are committed, and only the writer keeps the entries beyond it.
    fn end_logs(&mut self, step: &mut Step<'_>, shard: ShardId, before: &Roster, roster: &Roster) {
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        // A log of an ended term is empty if the roster does not list it.
        let unnamed = |(origin, log): (&Origin, &LogState)| {
            let ended = roster.has_ended(origin.node, log.term) && log.applied == 0;
            (ended && !held.ends.contains_key(origin)).then_some((*origin, 0))
        };
        let mut ends: Vec<(Origin, Seq)> = held.logs.iter().filter_map(unnamed).collect();
        let new = |(origin, _): &(Origin, Seq)| !before.ends().contains_key(&(shard, *origin));
        ends.extend(roster.ends_of(shard).filter(new));
        for (origin, end) in ends {
            self.end_log(step, shard, origin, end);
        }
    }

    /// Commits a log of this region up to its end. Removes the entries beyond the end, unless this node is the writer.
    fn end_log(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin, end: Seq) {
        let logged = self.held_to(shard, origin);
        if origin.node != self.me.node {
            self.cut_log(step, shard, origin, end);
            self.apply_up_to(step, shard, origin, end.min(logged));
        } else if end <= logged {
            self.commit_own(step, shard, origin, end);
        } else {
            // Other replicas have more of this node's log than its own store has.
            self.lose_data(step);
        }
    }

    /// Reacts to a new roster of a set that contains this node.
    fn follow_roster(
        &mut self,
        step: &mut Step<'_>,
        shards: &[ShardId],
        before: &Roster,
        roster: &Roster,
    ) {
        let me = self.me.node;
        if roster.is_last() {
            self.membership.reset_sealer();
            let last = self.logs.origins().last();
            let has_log = |shard| {
                self.shards
                    .get(shard)
                    .zip(last)
                    .is_some_and(|(held, it)| held.logs.contains_key(it))
            };
            let has_ended = shards.iter().any(has_log);
            return self.leave_logs(step, shards, has_ended);
        }
        let closed = |roster: &Roster, node: &NodeId| roster.term(*node).is_none();
        let mut nodes = roster.members().keys();
        if nodes.any(|node| closed(roster, node) && !closed(before, node)) {
            step.note(Note::ReplicaClosed);
        }
        let began = roster.term(me).is_some() && roster.term(me) != before.term(me);
        if began && !self.is_lost() {
            step.note(Note::TermBegun);
            self.leave_logs(step, shards, true);
        }
    }

    /// Re-appends this node's uncommitted entries that are beyond the recorded ends of its logs. If `wants_new` is set, the entries go to
    /// new logs.
    fn leave_logs(&mut self, step: &mut Step<'_>, shards: &[ShardId], wants_new: bool) {
        if wants_new {
            self.renew_origin(step);
        }
        let mut rest = Vec::new();
        for shard in shards {
            rest.extend(self.take_all_rest(step, *shard));
        }
        // Send the roster in a heartbeat first, because the neighbours reject the re-appended entries until they know it.
        let near = self
            .peers
            .iter()
            .filter(|(_, it)| it.up && it.region == self.me.region);
        for node in near.map(|it| *it.0).collect::<Vec<_>>() {
            self.send_heartbeat(step, node);
        }
        self.publish_again(step, rest);
    }

    /// Deletes the rosters, and the log ends that they record, of each region whose replica sets a rebalancing has changed. Rosters that
    /// record lost writes are kept.
    pub(crate) fn forget_former_sets(&mut self, step: &mut Step<'_>) {
        let is_over = |(set, kept): &(&ReplicaSet, &RosterState)| {
            let has_changed = |region| self.moves().generations_of(region)[0] > 0;
            self.region_of_set(set).is_some_and(has_changed) && kept.known.gaps().is_empty()
        };
        let over = self.membership.rosters.kept.iter().filter(is_over);
        for set in over.map(|(set, _)| set.clone()).collect::<Vec<_>>() {
            self.membership.rosters.kept.remove(&set);
            for key in [layout::roster_of(&set), layout::fence_of(&set)] {
                step.delete(Family::Meta, key);
            }
        }
    }
}
