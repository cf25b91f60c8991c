//! Tracks *late writes*: writes that an outdated store acknowledged and that no other region received.
//!
//! The process that hosts the replica reads them from the old store and merges them into the new store, row by row
//! (`eventual/merge.rs`).

use super::{LateWrites, MERGED};
use crate::configuration::Stage;
use crate::eviction::Eviction;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::step::Turn;
use crate::value::State;
use crate::version::{Dot, Tag};

impl Replica {
    /// Whether something may be missing here that this node had acknowledged before its region was evicted.
    pub(crate) fn awaits_late_writes(&self) -> bool {
        self.membership.evicted.late == LateWrites::Awaited
    }

    /// Whether the first stage of a move waits for late writes to be merged in. Later this node may have left the cluster, and
    /// another one may stand in for quota shares that it took late.
    pub(crate) fn stage_needs_late_writes(&self) -> bool {
        self.awaits_late_writes()
            && self.stage() == Some(Stage::Learning)
            && !self.rules.broken(Mutant::MovedBeforeMerged)
    }

    /// What clients had written in an outdated store is merged in.
    pub(crate) fn on_late_merged(&mut self, turn: &mut Turn<'_>) {
        if self.awaits_late_writes() {
            self.membership.evicted.late = LateWrites::Merged;
            turn.store(Family::Meta, layout::LATE.into(), &MERGED);
        }
    }

    /// Once all nodes of an evicted region began anew and have merged in what was written there late, the others know all that it
    /// ever wrote. An old copy of one of its stores that is put back has nothing to add then: what is missing was deleted.
    pub(crate) fn end_lateness(&mut self, turn: &mut Turn<'_>, from: NodeId) {
        let Some(eviction) = self.eviction_of(from).filter(|it| it.known < it.at) else {
            return;
        };
        // A node of that region sees only its neighbours among the peers, and may have late writes itself.
        if eviction.region == self.me.region && !self.rules.broken(Mutant::NeighbourEndsLateness) {
            return;
        }
        let nodes = || {
            self.peers
                .iter()
                .filter(|(_, peer)| peer.region == eviction.region)
        };
        let whole = |(node, peer): (&NodeId, &Peer)| {
            peer.merged && peer.behind.is_empty() && self.renewed(*node) == eviction.at
        };
        let known = nodes().map(|(_, peer)| peer.known.hlc).min();
        let broken = self.rules.broken(Mutant::MergedStaysLate);
        if let Some(known) = known.filter(|_| nodes().all(whole) && !broken) {
            self.raise_known(turn, Eviction { known, ..eviction });
        }
    }

    /// More of what an evicted region wrote is known to others.
    pub(crate) fn raise_known(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let held = self.membership.evicted.known.regions.get(&eviction.region);
        let more = held.is_some_and(|it| it.at == eviction.at && it.known < eviction.known);
        if more && eviction.known > eviction.at {
            self.keep_eviction(turn, eviction);
        }
    }

    /// Whether a register's write was made in a region that was evicted then, and came here in no other way than from an old store.
    pub(crate) fn is_late(&self, shard: ShardId, state: &State) -> bool {
        let State::Register(register) = state else {
            return false;
        };
        let Tag::Entry(dot) = register.marker.tag else {
            return false;
        };
        let eviction = self.eviction_of(dot.origin.node);
        let since = eviction.is_some_and(|it| register.marker.hlc > it.known);
        since && self.came_late(shard, dot)
    }

    /// Whether an entry was made in a region that was evicted once, and never came here as one.
    pub(crate) fn came_late(&self, shard: ShardId, Dot { origin, seq }: Dot) -> bool {
        let evicted = self.eviction_of(origin.node).is_some();
        let held = self.shards.get(&shard);
        evicted && held.is_none_or(|held| held.applied(origin) < seq)
    }
}
