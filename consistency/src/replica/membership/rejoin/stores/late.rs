//! Tracks *late writes*: writes that a node acknowledged before its region was evicted, and that no other region received.
//!
//! An operator *evicts* a region that is down, so that the cluster continues without it. The region's stores are then *outdated*, and each
//! returning node starts a new store. The process that hosts the replica reads the late writes from the old store and merges them into the
//! new store, row by row (`eventual/merge.rs`).

use super::{LateWrites, MERGED};
use crate::clock::Hlc;
use crate::configuration::Stage;
use crate::eviction::Eviction;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::DEADLINE_MAX_MS;
use crate::port::Family;
use crate::record::Record;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::step::Step;
use crate::value::State;
use crate::version::{Dot, Tag};

/// Whether the other regions may lack a regional write of an evicted region. Its stamp does not name its entry, which can be later than the
/// stamp by the duration of a request.
fn may_be_late(eviction: &Eviction, written: Hlc) -> bool {
    eviction.known < eviction.at.min(written.plus_ms(DEADLINE_MAX_MS))
}

impl Replica {
    /// Whether this store may lack writes that this node acknowledged before its region was evicted.
    pub(crate) fn awaits_late_writes(&self) -> bool {
        self.membership.evicted.late == LateWrites::Awaited
    }

    /// Whether the first stage of a rebalancing must wait until this node's late writes are merged. After that stage this node may leave
    /// the cluster, and another node may take over this node's share of a quota (a counter that never goes below zero), although late
    /// writes have already spent that share.
    pub(crate) fn stage_needs_late_writes(&self) -> bool {
        self.awaits_late_writes() && self.stage() == Some(Stage::Learning)
    }

    /// Records that the late writes from the outdated store have been merged.
    pub(crate) fn on_late_merged(&mut self, step: &mut Step<'_>) {
        if self.awaits_late_writes() {
            self.membership.evicted.late = LateWrites::Merged;
            step.store(Family::Meta, layout::LATE.into(), &MERGED);
        }
    }

    /// Raises an eviction's `known` time, up to which other regions have all of the evicted region's writes. This happens once all nodes of
    /// the region have new stores and have merged their late writes, because the other regions then have everything that the region ever
    /// wrote. An old disk image that is restored later has nothing to add: any row that is missing elsewhere was deleted.
    pub(crate) fn end_lateness(&mut self, step: &mut Step<'_>, from: NodeId) {
        let Some(eviction) = self.eviction_of(from).filter(|it| it.known < it.at) else {
            return;
        };
        // Only a node outside the evicted region may decide this. The check below covers only peers, so it would miss this node's own late
        // writes.
        if eviction.region == self.me.region {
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
        if let Some(known) = known.filter(|_| nodes().all(whole)) {
            self.raise_known(step, Eviction { known, ..eviction });
        }
    }

    /// Raises the time up to which other regions have an evicted region's writes.
    pub(crate) fn raise_known(&mut self, step: &mut Step<'_>, eviction: Eviction) {
        let held = self.membership.evicted.known.regions.get(&eviction.region);
        let more = held.is_some_and(|it| it.at == eviction.at && it.known < eviction.known);
        if more && eviction.known > eviction.at {
            self.keep_eviction(step, eviction);
        }
    }

    /// Whether a register's value is a late write: it was written in an evicted region, and reached this node only from an old store.
    pub(crate) fn is_late(&self, shard: ShardId, state: &State) -> bool {
        let State::Register(register) = state else {
            return false;
        };
        if register.marker.is_regional() {
            let eviction = self.eviction_of(register.marker.writer());
            return eviction.is_some_and(|it| may_be_late(&it, register.marker.hlc));
        }
        let Tag::Entry(dot) = register.marker.tag else {
            return false;
        };
        let eviction = self.eviction_of(dot.origin.node);
        let since = eviction.is_some_and(|it| register.marker.hlc > it.known);
        since && self.is_late_entry(shard, dot)
    }

    /// Whether a regional tombstone must stay, because it may have deleted a write that an evicted region will merge as a late write.
    pub(crate) fn guards_against_late_write(&self, shard: ShardId, tombstone: &Record) -> bool {
        let may_return = |(region, written)| {
            let eviction = self.membership.evicted.known.regions.get(&region);
            self.topology.regions.contains_key(&region)
                && eviction.is_some_and(|it| may_be_late(it, written))
        };
        self.is_regional(shard) && tombstone.touched.iter().any(may_return)
    }

    /// Whether an entry was written in a region that has been evicted, and never reached this node through the log.
    pub(crate) fn is_late_entry(&self, shard: ShardId, Dot { origin, seq }: Dot) -> bool {
        let evicted = self.eviction_of(origin.node).is_some();
        let held = self.shards.get(&shard);
        evicted && held.is_none_or(|held| held.applied(origin) < seq)
    }
}
