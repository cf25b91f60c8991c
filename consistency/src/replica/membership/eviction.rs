//! Regions that will not be back soon.
//!
//! Deleted rows are forgotten when all replicas of a shard agree (`tombstones`), so a region that is away for weeks fills
//! everybody's disk with its deletions. An operator may *evict* it. From then on the others forget without it, and take
//! nothing from it: what it holds may have been deleted since, and what it accepted may be forgotten.
//!
//! When it is back it hears of that from the first heartbeat. Each of its nodes then puts its store aside and begins anew with an
//! empty one, as if its disk were lost: see `lost`. It takes over from the old store only evictions and rosters
//! ([`outliving`]), which nobody else might remember; seals begin anew with the whole region. What clients wrote there in the meantime is
//! merged in again from the old store, row by row, by who runs the node (`merge`).
//!
//! The configuration says which regions are evicted, and which of their nodes have begun anew: a node tells that of itself, and a decider
//! proposes it. Only replicas that agree on whose stores are outdated forget rows together.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::configuration::{Chain, Change, Configuration};
use crate::effect::{Effect, Note};
use crate::eviction::{Eviction, Evictions, Renewed};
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
use crate::replica::stored::{read_meta, read_named};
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
pub(crate) struct Evicted {
    /// What the configuration says, and what is still to be proposed for it. It outlives the store.
    pub(super) known: Evictions,
    /// Whether this store began after an eviction, in the place of a whole one: it has forgotten nothing that its region counts on.
    pub(crate) remembers: bool,
    late: Late,
}

/// The records of family `meta` with which a node's new store begins after an eviction. Those of the old one are the rosters
/// of its region, and which evictions there were.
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
    // An old copy that is put back: another store has begun after the same eviction, and may have promised anything.
    let decided: Option<Configuration> = read_meta(old, layout::CONFIGURATION)?;
    let is_second = decided.is_some_and(|it| it.evictions.renewed(node) >= eviction.at);
    let was_whole = !is_there(layout::LOST)? || is_there(layout::REMEMBERS)?;
    if is_there(layout::SEQUENCE)? && was_whole && !is_second {
        records.push((layout::REMEMBERS.into(), 1u64.to_record()));
    }
    records.push((layout::LATE.into(), AWAITED.to_record()));
    records.push((layout::renewed(node), eviction.at.to_record()));
    Ok(records)
}

impl Replica {
    /// Takes up what earlier starts knew.
    pub(crate) fn restore_evictions(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let evictions = &mut self.membership.evicted;
        evictions.remembers = reader.get(Family::Meta, layout::REMEMBERS)?.is_some();
        if let Some(late) = reader.get(Family::Meta, layout::LATE)? {
            evictions.late = match late == MERGED.to_record() {
                true => Late::Merged,
                false => Late::Awaited,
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

    /// The eviction after which a node's store began.
    fn renewed(&self, node: NodeId) -> Hlc {
        self.membership.evicted.known.renewed(node)
    }

    /// What a heartbeat says of evictions: after which one this store began, and what format 1 has to tell.
    pub(crate) fn told_evictions(&self) -> (Vec<Eviction>, Vec<Renewed>) {
        let (evicted, mut renewed) = self.undecided_evictions();
        let own = Renewed {
            node: self.me.node,
            at: self.renewed(self.me.node),
            merged: self.membership.evicted.late == Late::Merged,
        };
        renewed.extend((own.at > Hlc::ZERO).then_some(own));
        (evicted, renewed)
    }

    /// Whether the configuration has an eviction.
    pub(super) fn is_decided(&self, eviction: &Eviction) -> bool {
        let known = self.configuration();
        known.is_some_and(|it| it.evictions.has(eviction))
    }

    /// What the next version is to say of evictions, where this node knows more than the present one.
    pub(super) fn evictions_due(&self) -> Option<Evictions> {
        let decided = &self.configuration()?.evictions;
        let next = decided.clone().joined(&self.membership.evicted.known);
        (next != *decided && !self.is_outdated(self.me.node)).then_some(next)
    }

    /// Whether this store began after an eviction, and the configuration does not say so yet. Until then it takes over no votes: a node
    /// that has nothing but the configuration to go by would not ask it for them.
    pub(super) fn awaits_renewal(&self) -> bool {
        let me = self.me.node;
        let lacks = |it: &Evictions| it.renewed(me) < self.renewed(me);
        self.configuration().is_some_and(|it| lacks(&it.evictions))
            && !self.rules.broken(Mutant::RenewalUndecided)
    }

    /// A version says this of evictions.
    pub(super) fn follow_evictions(&mut self, turn: &mut Turn<'_>, decided: &Evictions) {
        for (node, at) in &decided.renewed {
            self.raise_renewed(turn, *node, *at);
        }
        for eviction in decided.regions.values() {
            match self.membership.evicted.known.has(eviction) {
                true => self.raise_known(turn, *eviction),
                false => self.learn_eviction(turn, *eviction),
            }
        }
        self.yield_to_decided(turn, decided);
    }

    /// Somebody else says that a peer's store began after an eviction.
    pub(super) fn raise_renewed(&mut self, turn: &mut Turn<'_>, node: NodeId, at: Hlc) {
        if node != self.me.node && self.renewed(node) < at {
            self.set_renewed(turn, node, at);
        }
    }

    /// Whether this store took the place of an outdated one, and has got back all that anybody holds of its logs.
    pub(crate) fn began_after_eviction(&self) -> bool {
        self.votes() && self.renewed(self.me.node) > Hlc::ZERO
    }

    /// What is known of the eviction of a node's region.
    fn eviction_of(&self, node: NodeId) -> Option<Eviction> {
        let regions = &self.membership.evicted.known.regions;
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

    /// Whether a node that lost data has all the same forgotten nothing that its region counts on, or will not have.
    pub(crate) fn remembers(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        match node == self.me.node {
            true => self.membership.evicted.remembers,
            false => self.is_outdated(node) || peer.is_some_and(|peer| peer.remembers),
        }
    }

    /// Whether a message is not taken because it rests on an outdated store. A version is chosen whoever tells of it.
    pub(crate) fn is_refused(&self, from: NodeId, message: &Message) -> bool {
        let harmless = matches!(
            message,
            Message::Heartbeat(_) | Message::StartAsk | Message::Chain(Chain::Chosen(_))
        );
        !harmless && self.is_outdated(from) && !self.rules.broken(Mutant::OutdatedHeard)
    }

    /// Whether a node counts once a region is evicted.
    pub(super) fn stays_without(&self, region: RegionId, node: NodeId) -> bool {
        !self.is_outdated(node) && self.topology.region_of(node) != Some(region)
    }

    /// Whether a region is silent, and leaves a quorum of every shard that others hold, too.
    fn may_evict(&self, now: Duration, region: RegionId) -> bool {
        let nodes = || self.peers.iter().filter(|(_, peer)| peer.region == region);
        let is_of_it = |node| self.topology.region_of(node) == Some(region);
        let goes_on = |shard| {
            let placement = self.placement_of(shard);
            placement.holders().nodes().all(is_of_it)
                || placement
                    .voters()
                    .reached(|it| self.stays_without(region, it))
        };
        // A region without peers is the own one, or none.
        !nodes().all(|(node, _)| self.is_outdated(*node))
            && !nodes().any(|(_, peer)| peer.reachable(now))
            && self.votes()
            && !self.is_outdated(self.me.node)
            && self.stage().is_none()
            && self.shards.keys().all(|it| self.quorum_reachable(now, *it))
            && self.topology.shards().all(goes_on)
    }

    /// An operator gives a region up.
    pub(crate) fn on_evict(&mut self, turn: &mut Turn<'_>, region: RegionId) {
        if !self.may_evict(turn.now.monotonic, region) {
            return;
        }
        let nodes = self.peers.values().filter(|peer| peer.region == region);
        let earlier = self.membership.evicted.known.regions.get(&region);
        let known = nodes.map(Peer::known_everywhere);
        let eviction = Eviction {
            region,
            known: known
                .chain(earlier.map(|it| it.known))
                .min()
                .unwrap_or_default(),
            at: self.clock.tick(turn.now),
        };
        if self.configuration().is_none() {
            return self.evict_in_format_1(turn, eviction);
        }
        self.propose_change(turn, Change::Evict(eviction));
    }

    /// A peer tells after which eviction its store began; whether that may be listened to. Its word counts above what was decided: it
    /// may have got an older store back.
    pub(crate) fn hear_evictions(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
    ) -> bool {
        let own = heartbeat.renewed.iter().find(|it| it.node == from);
        let (at, merged) = own.map_or((Hlc::ZERO, false), |it| (it.at, it.merged));
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.merged = merged;
        }
        if self.renewed(from) != at {
            self.set_renewed(turn, from, at);
        }
        self.hear_undecided_evictions(turn, from, heartbeat);
        !self.is_outdated(from) || self.rules.broken(Mutant::OutdatedHeard)
    }

    pub(super) fn set_renewed(&mut self, turn: &mut Turn<'_>, node: NodeId, at: Hlc) {
        if self.renewed(node) < at {
            // Its outdated store may have vouched with entries that nobody has any more.
            self.forget_stated(node);
        }
        self.membership.evicted.known.renewed.insert(node, at);
        turn.store(Family::Meta, layout::renewed(node), &at);
    }

    /// Remembers this of a region, and nothing else.
    pub(super) fn keep_eviction(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.membership
            .evicted
            .known
            .regions
            .insert(region, eviction);
        turn.store(Family::Meta, layout::evicted(region), &eviction);
    }

    pub(super) fn learn_eviction(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.keep_eviction(turn, eviction);
        turn.note(Note::RegionEvicted);
        // The eviction may be long past. Who has begun anew since may have votes that this node needs.
        let (known, all) = (
            &self.membership.evicted.known,
            self.rules.broken(Mutant::RenewedTakenForLost),
        );
        for (node, peer) in self.peers.iter_mut().filter(|it| it.1.region == region) {
            if known.renewed(*node) < eviction.at || all {
                (peer.votes, peer.lost) = (false, true);
            }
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
    pub(super) fn raise_known(&mut self, turn: &mut Turn<'_>, eviction: Eviction) {
        let held = self.membership.evicted.known.regions.get(&eviction.region);
        let more = held.is_some_and(|it| it.at == eviction.at && it.known < eviction.known);
        if more && eviction.known > eviction.at {
            self.keep_eviction(turn, eviction);
        }
    }

    /// If this node's own store is outdated, whoever runs it is asked for another one. Not before a quorum of others
    /// votes: if one of them lost its disk, this store may be the only one that remembers.
    pub(crate) fn begin_anew(&mut self, turn: &mut Turn<'_>) {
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
            let agrees = self.is_decided(&eviction) || self.has_told_eviction(node, &eviction);
            agrees && peer.is_some_and(|peer| peer.is_voting(now) && said(peer))
        };
        if self.all_voters().all(|voters| voters.reached(votes)) {
            turn.say(Effect::Outdated(eviction));
        }
    }

    /// What clients had written in an outdated store is merged in.
    pub(crate) fn on_late_merged(&mut self, turn: &mut Turn<'_>) {
        if self.awaits_late_writes() {
            self.membership.evicted.late = Late::Merged;
            turn.store(Family::Meta, layout::LATE.into(), &MERGED);
        }
    }

    /// Whether something may be missing here that this node had acknowledged before its region was evicted.
    pub(crate) fn awaits_late_writes(&self) -> bool {
        self.membership.evicted.late == Late::Awaited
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
