//! Regions that will not be back soon.
//!
//! Deleted rows are forgotten when all replicas of a shard agree (`tombstones`), so a region that is away for weeks fills
//! everybody's disk with its deletions. An operator may *evict* it. From then on the others forget without it, and take
//! nothing from it: what it holds may have been deleted since, and what it accepted may be forgotten.
//!
//! When it is back it hears of that from the first heartbeat. Each of its nodes then puts its store aside and begins anew with an
//! empty one, as if its disk were lost: it is refilled and readmitted. It takes over from the old store only what its region had
//! decided about its logs ([`outliving`]), which nobody else might remember. What clients wrote there in the meantime is
//! merged in again from the old store, row by row, by who runs the node (`merge`).
//!
//! A node says after which eviction its store began, so it is known whose store is outdated. Only replicas that agree on that
//! forget rows together. Operators who do not hear of each other may evict so many regions that no quorum is left: each
//! node holds to what it heard first then, until a quorum says otherwise (`believes`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::effect::{Effect, Note};
use crate::eviction::{Eviction, Renewed};
use crate::key::{NodeId, RegionId, ShardId, prefix_end};
use crate::layout;
use crate::limits::PEER_SILENT_MS;
use crate::message::{Heartbeat, Message};
use crate::port::{Damaged, Family, Reader};
use crate::rules::Mutant;
use crate::value::State;
use crate::version::{Dot, Tag};

use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::stored::read_named;
use crate::replica::turn::Turn;

/// What a new store says of late writes in the one before it: they are to be merged in.
const AWAITED: u64 = 1;
/// They were.
const MERGED: u64 = 2;

/// What clients wrote late in the store before this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Late {
    /// There was none.
    #[default]
    Nothing,
    /// It may still have to be merged in.
    Awaited,
    Merged,
}

/// What is known of evicted regions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evictions {
    regions: BTreeMap<RegionId, Eviction>,
    /// The eviction after which each node's store began, as it says.
    renewed: BTreeMap<NodeId, Hlc>,
    /// Which eviction of this node's own region each peer knows.
    mine: BTreeMap<NodeId, Hlc>,
    /// Who says evictions that are not believed here.
    said: BTreeMap<(RegionId, Hlc), BTreeSet<NodeId>>,
    /// Whether this store began after a loss and remembers what its region decided about logs.
    pub(crate) remembers: bool,
    late: Late,
}

/// The records of family `meta` with which a node's new store begins after an eviction. Those of the old one are what the replicas
/// of its region promised each other and decided, and which evictions there were.
///
/// # Errors
/// [`Damaged`] when the old store is.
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
    if is_there(layout::SEQUENCE)? && (!is_there(layout::LOST)? || is_there(layout::REMEMBERS)?) {
        records.push((layout::REMEMBERS.into(), 1u64.to_record()));
    }
    records.push((layout::LATE.into(), AWAITED.to_record()));
    records.push((layout::renewed(node), eviction.at.to_record()));
    Ok(records)
}

impl Replica {
    /// Takes up what earlier starts knew.
    pub(crate) fn restore_evictions(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let evictions = &mut self.membership.evictions;
        evictions.remembers = reader.get(Family::Meta, layout::REMEMBERS)?.is_some();
        if let Some(late) = reader.get(Family::Meta, layout::LATE)? {
            evictions.late = match late == MERGED.to_record() {
                true => Late::Merged,
                false => Late::Awaited,
            };
        }
        read_named::<Eviction>(reader, layout::EVICTED, |_, eviction| {
            evictions.regions.insert(eviction.region, eviction);
        })?;
        read_named::<Hlc>(reader, layout::RENEWED, |key, at| {
            if let Some(node) = layout::renewed_of(key) {
                evictions.renewed.insert(node, at);
            }
        })
    }

    /// What heartbeats say of evictions.
    pub(crate) fn told_evictions(&self) -> (Vec<Eviction>, Vec<Renewed>) {
        let Evictions {
            regions, renewed, ..
        } = &self.membership.evictions;
        let renewed = renewed.iter().map(|(node, at)| Renewed {
            node: *node,
            at: *at,
            merged: *node == self.me.node && self.membership.evictions.late == Late::Merged,
        });
        (regions.values().copied().collect(), renewed.collect())
    }

    /// The eviction after which a node's store began.
    fn renewed(&self, node: NodeId) -> Hlc {
        let known = self.membership.evictions.renewed.get(&node).copied();
        known.unwrap_or(Hlc::ZERO)
    }

    /// Whether this store took the place of an outdated one, and has got back all that anybody holds of its logs.
    pub(crate) fn began_after_eviction(&self) -> bool {
        self.votes() && self.renewed(self.me.node) > Hlc::ZERO
    }

    /// What is known of the eviction of a node's region.
    fn eviction_of(&self, node: NodeId) -> Option<Eviction> {
        let regions = &self.membership.evictions.regions;
        if regions.is_empty() {
            return None;
        }
        regions.get(&self.topology.region_of(node)?).copied()
    }

    /// Whether nothing is taken of a node's store, and nobody waits for it.
    pub(crate) fn is_outdated(&self, node: NodeId) -> bool {
        self.is_evicted(node) || self.moves().gives_up(node)
    }

    /// Whether a node's store is outdated since its region was evicted.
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

    /// Whether a node that lost data remembers all the same what its region decided about logs, or will.
    pub(crate) fn remembers(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        match node == self.me.node {
            true => self.membership.evictions.remembers,
            false => self.is_outdated(node) || peer.is_some_and(|peer| peer.remembers),
        }
    }

    /// Whether a message is not taken because it rests on an outdated store.
    pub(crate) fn is_refused(&self, from: NodeId, message: &Message) -> bool {
        let harmless = matches!(message, Message::Heartbeat(_) | Message::StartAsk);
        !harmless && self.is_outdated(from) && !self.rules.broken(Mutant::OutdatedHeard)
    }

    /// An operator gives a region up.
    pub(crate) fn on_evict(&mut self, turn: &mut Turn<'_>, region: RegionId) {
        let now = turn.now.monotonic;
        let quorums = |replica: &Replica| {
            let counts = |node: NodeId| !replica.is_outdated(node);
            let mut shards = replica.shards.iter();
            shards.all(|(shard, held)| {
                replica.quorum_reachable(now, *shard) && held.voters().reached(counts)
            })
        };
        let nodes = || self.peers.iter().filter(|(_, peer)| peer.region == region);
        let evicted = nodes().all(|(node, _)| self.is_outdated(*node));
        let there = nodes().any(|(_, peer)| peer.reachable(now));
        // A region without peers is the own one, or none.
        let counts = self.votes() && !self.is_outdated(self.me.node) && self.stage().is_none();
        if evicted || there || !counts || !quorums(self) {
            return;
        }
        let nodes = nodes().map(|(_, peer)| peer);
        let earlier = self
            .membership
            .evictions
            .regions
            .get(&region)
            .map(|it| it.known);
        let known = nodes.map(Peer::known_everywhere).chain(earlier).min();
        let eviction = Eviction {
            region,
            at: self.clock.tick(turn.now),
            known: known.unwrap_or(Hlc::ZERO),
        };
        self.learn_eviction(turn, eviction);
        self.tell_votes(turn);
    }

    /// A peer tells of evictions, and whose stores began after them; whether its own may be listened to.
    pub(crate) fn hear_evictions(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
    ) -> bool {
        self.hear_renewed(turn, from, &heartbeat.renewed);
        let evictions = &heartbeat.evicted[..];
        let mine = evictions.iter().find(|it| it.region == self.me.region);
        let mine = mine.map_or(Hlc::ZERO, |it| it.at);
        self.membership.evictions.mine.insert(from, mine);
        // That of its own region first: it says what the others are worth.
        let region = self.topology.region_of(from);
        let mut ordered = evictions.to_vec();
        ordered.sort_by_key(|it| Some(it.region) != region);
        for eviction in ordered {
            // A store that went back in time may know of one that was given up since: that of two which excluded each other. Who knows
            // nothing any more listens to everybody.
            let counts =
                heartbeat.votes || self.is_lost() || self.rules.broken(Mutant::EvictionOfOldCopy);
            if counts && self.believes(turn, from, (eviction, evictions)) {
                self.learn_eviction(turn, eviction);
            }
            if !self.is_outdated(from) {
                self.raise_known(turn, eviction);
            }
        }
        !self.is_outdated(from) || self.rules.broken(Mutant::OutdatedHeard)
    }

    /// What a node says of its own store counts; others may not know yet that it began anew, or lost that store.
    fn hear_renewed(&mut self, turn: &mut Turn<'_>, from: NodeId, renewed: &[Renewed]) {
        let own = renewed.iter().any(|it| it.node == from);
        let none = (!own).then_some(Renewed {
            node: from,
            at: Hlc::ZERO,
            merged: false,
        });
        for Renewed { node, at, merged } in renewed.iter().copied().chain(none) {
            if let Some(peer) = self.peers.get_mut(&from).filter(|_| node == from) {
                peer.merged = merged;
            }
            let known = self.renewed(node);
            let news = known < at || (node == from && known != at);
            if news && node != self.me.node {
                self.set_renewed(turn, node, at);
            }
        }
    }

    fn set_renewed(&mut self, turn: &mut Turn<'_>, node: NodeId, at: Hlc) {
        self.membership.evictions.renewed.insert(node, at);
        turn.store(Family::Meta, layout::renewed(node), &at);
    }

    /// Whether an eviction counts that a peer tells of: if it leaves a quorum of each shard beside those known already, and the peer
    /// was not evicted itself. Else when a quorum tells of it; known ones count no more then, unless the peer knows them, too.
    fn believes(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        (eviction, all): (Eviction, &[Eviction]),
    ) -> bool {
        let Eviction { region, at, .. } = eviction;
        let known = self.membership.evictions.regions.get(&region);
        if known.is_some_and(|known| known.at >= at) {
            return false;
        }
        let stays =
            |node: NodeId| !self.is_outdated(node) && self.topology.region_of(node) != Some(region);
        if !self.is_outdated(from) && self.all_voters().all(|voters| voters.reached(stays)) {
            return true;
        }
        let said = self
            .membership
            .evictions
            .said
            .entry((region, at))
            .or_default();
        said.insert(from);
        let said = said.clone();
        let say = |node: NodeId| said.contains(&node);
        if !self.all_voters().all(|voters| voters.reached(say)) {
            return false;
        }
        self.take_over(turn, all);
        true
    }

    /// Nothing counts but what these say.
    fn take_over(&mut self, turn: &mut Turn<'_>, evictions: &[Eviction]) {
        for region in std::mem::take(&mut self.membership.evictions.regions).into_keys() {
            turn.delete(Family::Meta, layout::evicted(region));
        }
        for eviction in evictions {
            self.keep_eviction(turn, *eviction);
        }
    }

    /// Remembers this of a region, and nothing else.
    fn keep_eviction(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.membership.evictions.regions.insert(region, eviction);
        turn.store(Family::Meta, layout::evicted(region), &eviction);
    }

    fn learn_eviction(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.keep_eviction(turn, eviction);
        turn.note(Note::RegionEvicted);
        let peers = self.peers.iter_mut();
        for (_, peer) in peers.filter(|(_, peer)| peer.region == region) {
            (peer.votes, peer.lost) = (false, true);
        }
    }

    /// Once all nodes of an evicted region began anew and have merged in what was written there late, the others know all that it
    /// ever wrote. An old copy of one of its stores that is put back has nothing to add then: what is missing was deleted.
    pub(crate) fn end_lateness(&mut self, turn: &mut Turn<'_>, from: NodeId) {
        let Some(eviction) = self.eviction_of(from).filter(|it| it.known < it.at) else {
            return;
        };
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
    fn raise_known(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let held = self.membership.evictions.regions.get(&eviction.region);
        let more = held.is_some_and(|it| it.at == eviction.at && it.known < eviction.known);
        if more && eviction.known > eviction.at {
            self.keep_eviction(turn, eviction);
        }
    }

    /// If this node's own store is outdated, whoever runs it is asked for another one. Not before a quorum of others says so and
    /// votes: if one of them lost its disk, or was evicted by others, this store may be the only one that remembers.
    pub(crate) fn begin_anew(&mut self, turn: &mut Turn<'_>) {
        let me = self.me.node;
        let eviction = self
            .membership
            .evictions
            .regions
            .get(&self.me.region)
            .copied();
        let Some(eviction) = eviction.filter(|_| self.is_evicted(me) && !self.is_removed()) else {
            return;
        };
        let mut shards = self.shards.values();
        if self.is_lost() && shards.all(|held| held.logs.is_empty()) {
            // Nothing in it is old.
            return self.set_renewed(turn, me, eviction.at);
        }
        let now = turn.now.monotonic;
        // Said lately: a link that stands again tells nothing of the votes.
        let said = |peer: &Peer| {
            let silent = Duration::from_millis(PEER_SILENT_MS);
            peer.last_ping.is_some_and(|(_, at)| now <= at + silent)
        };
        let votes = |node: NodeId| {
            let peer = self.peers.get(&node);
            let agrees = self.membership.evictions.mine.get(&node) == Some(&eviction.at);
            agrees && peer.is_some_and(|peer| peer.is_voting(now) && said(peer))
        };
        if self.all_voters().all(|voters| voters.reached(votes)) {
            turn.say(Effect::Outdated(eviction));
        }
    }

    /// What clients had written in an outdated store is merged in.
    pub(crate) fn on_late_merged(&mut self, turn: &mut Turn<'_>) {
        if self.awaits_late_writes() {
            self.membership.evictions.late = Late::Merged;
            turn.store(Family::Meta, layout::LATE.into(), &MERGED);
        }
    }

    /// Whether something may be missing here that this node had acknowledged before its region was evicted.
    pub(crate) fn awaits_late_writes(&self) -> bool {
        self.membership.evictions.late == Late::Awaited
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
