//! Tracks which store of each node is valid after an eviction.
//!
//! A *store* is the content of a node's data directory. An operator can *evict* a region that is down, so that tombstone collection
//! continues without it. For each node, the *configuration* (the cluster metadata that all nodes agree on) records the eviction after which
//! its store was created. A store from before its region's latest eviction is *outdated*: it can contain rows and Paxos votes that the
//! other replicas have since garbage-collected.
//!
//! - Peers do not accept data or votes from an outdated store, and do not wait for it.
//! - Replicas collect tombstones together only if they agree on which stores are outdated.
//! - A node that learns that its store is outdated sets the store aside, once a quorum of other nodes is voting. It
//!   then recovers on an empty store [as after any data loss](super::lost), and votes after the configuration lists the
//!   new store.
//!
//! # Reading order
//!
//! 1. `stores/eviction.rs`: deciding and applying an eviction.
//! 2. This file: recognizing and replacing an outdated store.
//! 3. `stores/late.rs`: *late writes*, which only the outdated store had. `stores/last_writes.rs` shows when there are none.
//! 4. `stores/settled.rs`: when sessions and `stable` change streams continue without the region.
//!
//! `docs/internals/decisions/0024-an-evicted-region-begins-anew.md` gives the reasons.

mod eviction;
mod last_writes;
mod late;
mod settled;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::configuration::{Chain, Configuration};
use crate::effect::Effect;
use crate::eviction::{Eviction, Evictions, Renewed};
use crate::key::{NodeId, ShardId, prefix_end};
use crate::layout;
use crate::limits::PEER_SILENT_MS;
use crate::message::{Heartbeat, Message};
use crate::port::{Damaged, Family, Reader};

use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::step::Step;
use crate::replica::stored::{read_meta, read_named};

/// The value of the `layout::LATE` record while the *late writes*, which only this node's previous store had, still have to be merged.
const AWAITED: u64 = 1;
/// The value of the `layout::LATE` record once the late writes have been merged.
const MERGED: u64 = 2;

/// The status of the late writes: the writes that only this node's previous store had.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum LateWrites {
    /// This store did not replace an outdated store.
    #[default]
    Nothing,
    /// Late writes may still have to be merged.
    Awaited,
    Merged,
}

/// This node's knowledge of evicted regions.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvictionState {
    /// The evictions in the configuration, and those that remain to be proposed. They are carried over to a new store.
    pub(in crate::replica::membership) known: Evictions,
    /// Whether this store replaced an outdated store that had lost no data. If so, the node has kept the records on which the other
    /// replicas of its region rely (see `outliving`).
    pub(crate) remembers: bool,
    late: LateWrites,
    last_writes: Option<last_writes::LastWrites>,
    settled: settled::SettledNodes,
    /// For each settled node that has returned since startup, the time of its eviction. Its new store writes only later timestamps.
    settled_until: BTreeMap<NodeId, Hlc>,
}

/// The `meta` records with which a node's new store starts after an eviction. They include the old store's evictions and its *rosters*,
/// which list each region's writers in stored format 1 (`roster.rs`).
///
/// # Errors
/// [`Damaged`] if the old store is damaged.
pub fn outliving(
    old: &dyn Reader,
    node: NodeId,
    eviction: &Eviction,
) -> Result<Vec<(Bytes, Bytes)>, Damaged> {
    let mut records = Vec::new();
    for name in [
        layout::ROSTER,
        layout::FENCE,
        layout::EVICTED,
        layout::RENEWED,
    ] {
        let end = prefix_end(name);
        old.scan(Family::Meta, name, end.as_deref(), &mut |key, record| {
            records.push((Bytes::copy_from_slice(key), record));
            ControlFlow::Continue(())
        })?;
    }
    let is_there = |key| Ok(old.get(Family::Meta, key)?.is_some());
    // Detect a restored old disk image. In that case, another store was already created after the same eviction, and its promises are
    // unknown.
    let decided: Option<Configuration> = read_meta(old, layout::CONFIGURATION)?;
    let is_second = decided.is_some_and(|it| it.evictions.renewed(node) >= eviction.at);
    let was_whole = !is_there(layout::LOST)? || is_there(layout::REMEMBERS)?;
    if is_there(layout::SEQUENCE)? && was_whole && !is_second {
        records.push((layout::REMEMBERS.into(), 1u64.to_record()));
        let awaits_late_writes = old.get(Family::Meta, layout::LATE)? == Some(AWAITED.to_record());
        if !is_there(layout::LOST)? && !awaits_late_writes {
            records.push(last_writes::record(old, node)?);
        }
    }
    records.push((layout::LATE.into(), AWAITED.to_record()));
    records.push((layout::renewed(node), eviction.at.to_record()));
    Ok(records)
}

impl Replica {
    /// Loads the stored evictions at startup.
    pub(crate) fn restore_evictions(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let evictions = &mut self.membership.evicted;
        evictions.remembers = reader.get(Family::Meta, layout::REMEMBERS)?.is_some();
        evictions.last_writes = read_meta(reader, layout::LAST_WRITES)?;
        evictions.settled = read_meta(reader, layout::SETTLED)?.unwrap_or_default();
        if let Some(late) = reader.get(Family::Meta, layout::LATE)? {
            evictions.late = match late == MERGED.to_record() {
                true => LateWrites::Merged,
                false => LateWrites::Awaited,
            };
        }
        read_named::<Eviction>(reader, layout::EVICTED, |_, eviction| {
            evictions.known.regions.insert(eviction.region, eviction);
        })?;
        read_named::<Hlc>(reader, layout::RENEWED, |key, at| {
            if let Some(node) = layout::renewed_of(key) {
                evictions.known.renewed.insert(node, at);
            }
        })
    }

    /// The time of the eviction that caused a node to replace its store, or zero if the node has never replaced it.
    fn renewed(&self, node: NodeId) -> Hlc {
        self.membership.evicted.known.renewed(node)
    }

    /// The eviction fields of a heartbeat: the eviction after which this store was created, the evicted nodes whose entries have reached
    /// all replicas (`stores/settled.rs`), and the evictions that the configuration does not record yet.
    pub(crate) fn heartbeat_evictions(&self) -> (Vec<Eviction>, Vec<Renewed>) {
        let (evicted, mut renewed) = self.undecided_evictions();
        let own = Renewed {
            node: self.me.node,
            at: self.renewed(self.me.node),
            merged: self.membership.evicted.late == LateWrites::Merged,
        };
        renewed.extend((own.at > Hlc::ZERO).then_some(own));
        renewed.extend(self.settled_here());
        (evicted, renewed)
    }

    /// Whether this store was created after an eviction, and the configuration does not record that yet. The node does not recover votes
    /// until the configuration records it. Otherwise, a peer that knows only the configuration would still consider the node evicted, and
    /// would not request its votes.
    pub(super) fn awaits_renewal(&self) -> bool {
        let me = self.me.node;
        let lacks = |it: &Evictions| it.renewed(me) < self.renewed(me);
        self.configuration().is_some_and(|it| lacks(&it.evictions))
    }

    /// Records a third node's report that a peer's store was created after an eviction.
    pub(in crate::replica::membership) fn raise_renewed(
        &mut self,
        step: &mut Step<'_>,
        node: NodeId,
        at: Hlc,
    ) {
        if node != self.me.node && self.renewed(node) < at {
            self.set_renewed(step, node, at);
        }
    }

    /// The latest known eviction of a node's region.
    fn eviction_of(&self, node: NodeId) -> Option<Eviction> {
        let regions = &self.membership.evicted.known.regions;
        if regions.is_empty() {
            return None;
        }
        regions.get(&self.topology.region_of(node)?).copied()
    }

    /// Whether a node is evicted or force-removed. Other nodes then accept nothing from its store, and do not wait for it.
    pub(crate) fn is_outdated(&self, node: NodeId) -> bool {
        self.is_evicted(node) || self.moves().gives_up(node)
    }

    /// Whether a node's store is outdated because its region was evicted.
    pub(crate) fn is_evicted(&self, node: NodeId) -> bool {
        let eviction = self.eviction_of(node);
        eviction.is_some_and(|it| self.renewed(node) < it.at)
    }

    /// The replicas of a shard whose stores are outdated.
    pub(crate) fn outdated_in(&self, shard: ShardId) -> Vec<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let nodes = held.flat_map(|held| held.holders().nodes());
        nodes.filter(|node| self.is_outdated(*node)).collect()
    }

    /// Whether a node that is `Lost` or outdated still knows where its region's logs end. This is the case if its store is outdated but
    /// intact, or if its store replaced such a store.
    pub(crate) fn remembers(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        match node == self.me.node {
            true => self.membership.evicted.remembers,
            false => self.is_outdated(node) || peer.is_some_and(|peer| peer.remembers),
        }
    }

    /// Whether to reject a message because it comes from an outdated store. Heartbeats, startup checks and chosen configuration versions
    /// are accepted from any sender.
    pub(crate) fn is_refused(&self, from: NodeId, message: &Message) -> bool {
        let harmless = matches!(
            message,
            Message::Heartbeat(_) | Message::StartAsk | Message::Chain(Chain::Chosen(_))
        );
        !harmless && self.is_outdated(from)
    }

    /// Handles the eviction fields of a peer's heartbeat, and returns whether the rest of the heartbeat may be processed. The peer's report
    /// about its own store overrides the configuration, because an older store may have been restored.
    pub(crate) fn on_heartbeat_evictions(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
    ) -> bool {
        let own = heartbeat.renewed.iter().find(|it| it.node == from);
        let (at, merged) = own.map_or((Hlc::ZERO, false), |it| (it.at, it.merged));
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.merged = merged;
            let others = heartbeat.renewed.iter().filter(|it| it.node != from);
            peer.settled = others.filter(|it| it.merged).copied().collect();
        }
        if self.renewed(from) != at {
            self.set_renewed(step, from, at);
        }
        self.on_undecided_evictions(step, from, heartbeat);
        !self.is_outdated(from)
    }

    pub(super) fn set_renewed(&mut self, step: &mut Step<'_>, node: NodeId, at: Hlc) {
        if self.renewed(node) < at {
            // Discard the node's earlier reports. Its outdated store may have reported where another writer's logs end
            // (`sessions/vouching.rs`), on the basis of entries that are now gone.
            self.forget_stated(node);
        }
        self.forget_settled(step, node);
        self.membership.evicted.known.renewed.insert(node, at);
        step.store(Family::Meta, layout::renewed(node), &at);
    }

    /// Asks the host process for a new store if this node's store is outdated. This waits until a quorum of other nodes is voting: if one
    /// of them has lost its disk, this store may have the only remaining copy of a vote.
    pub(crate) fn request_new_store(&mut self, step: &mut Step<'_>) {
        let me = self.me.node;
        let eviction = self
            .membership
            .evicted
            .known
            .regions
            .get(&self.me.region)
            .copied();
        let Some(eviction) = eviction.filter(|_| self.is_evicted(me) && !self.is_removed()) else {
            return;
        };
        let mut shards = self.shards.values();
        if self.is_lost() && shards.all(|held| held.logs.is_empty()) {
            // The store has no old data, so it need not be replaced.
            return self.set_renewed(step, me, eviction.at);
        }
        let now = step.now.monotonic;
        // Require a recent heartbeat. A reconnected link does not show that the peer votes.
        let said = |peer: &Peer| {
            let silent = Duration::from_millis(PEER_SILENT_MS);
            peer.last_ping.is_some_and(|(_, at)| now <= at + silent)
        };
        let votes = |node: NodeId| {
            let peer = self.peers.get(&node);
            let agrees = self.is_decided(&eviction) || self.has_reported_eviction(node, &eviction);
            agrees && peer.is_some_and(|peer| peer.is_voting(now) && said(peer))
        };
        if self.all_voters().all(|voters| voters.reached(votes)) {
            step.push_effect(Effect::Outdated(eviction));
        }
    }
}
