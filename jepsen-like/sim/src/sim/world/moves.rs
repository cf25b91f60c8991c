//! Simulated topology changes: adds and removes nodes and regions, changes the regions of keyspaces, and rolls changes
//! back.
//!
//! A *move* is the rebalancing that follows a change; see `docs/internals/membership.md`. `moves/numbers.rs` reuses the
//! numbers of removed nodes.
//! `moves/zones.rs` changes the zones of nodes.

mod numbers;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{self, Change, Configuration, Placement, Proposal, Stage};
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, ShardId};
use hansa_consistency::replica::Status;
use hansa_consistency::topology::{Keyspace, Topology};
use hansa_jepsen_check::random::Random;

use super::configure::PROPOSED_FOR;
use super::{LINK_BROKEN_US, Scheduled, World};
use crate::sim::disk::LostEntry;
use crate::sim::network::CUT;
use crate::sim::node::{Damage, Node};

/// The maximum number of regions.
const REGIONS_MAX: u64 = 5;
/// The maximum number of nodes per region.
const NODES_MAX: usize = 5;
/// The maximum number of extra faults during a seal.
const SEAL_FAULTS_MAX: u64 = 8;
/// The rate limits for a move in bytes per second, with 0 for the default. A run has tens of thousands of bytes of rows.
const RATES: [u64; 3] = [0, 0, 20_000];
/// The earliest start of an absence, in microseconds. It leaves time to decide the first configuration, which needs all nodes.
const FIRST_AWAY_US: u64 = 3_000_000;
/// The ranges for the duration of an absence, and for the time between absences, in microseconds.
const AWAY_US: (u64, u64) = (7_000_000, 22_000_000);
const BACK_US: (u64, u64) = (100_000, 6_000_000);
/// The maximum number of attempts to draw a change that does not need an absent node.
const DRAWS_FOR_ABSENT: usize = 20;

/// The simulator's state for topology changes.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The newest configuration that any node knows.
    newest: Option<Arc<Configuration>>,
    /// The copy of the configuration that each node keeps outside its store.
    copies: BTreeMap<NodeId, Arc<Configuration>>,
    /// The pairs of a node and a peer that it has dialed since its last startup.
    dialled: BTreeSet<(NodeId, NodeId)>,
    given_up: BTreeSet<NodeId>,
    /// The numbers of removed nodes, each with the first version without the node and the time of that version in microseconds.
    released: BTreeMap<NodeId, (u64, u64)>,
    /// Until when the last proposal may be tried again.
    proposed_until_us: u64,
    /// The nodes that are deliberately cut off, possibly none, and the time at which this set changes.
    away: (BTreeSet<NodeId>, u64),
}

impl World {
    /// Lets a random node propose a change, or roll back the change in progress. After the load, stops the removed nodes.
    pub(super) fn propose_move(&mut self) {
        let every = self.profile.move_us;
        let next_us = self.random.between(every / 10, 2 * every);
        self.schedule(next_us, Scheduled::Move);
        let is_over = self.now_us >= self.profile.load_us;
        if is_over && self.has_all_keyspaces() {
            return self.stop_former_nodes();
        }
        if self.profile.absences && !is_over && self.manage_absences() {
            return;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let node = self.random.pick(&ids).and_then(|id| self.nodes.get(id));
        let Some((node, replica)) = node.and_then(|it| Some((it, it.replica.as_ref()?))) else {
            return;
        };
        let (id, known) = (node.id, replica.configuration().cloned());
        let deadline = node.now(self.now_us).monotonic + PROPOSED_FOR;
        let before = known.as_ref().map(|it| it.topology.clone());
        let before = before.unwrap_or_else(|| self.topology_of_files());
        let under_way = known.as_ref().and_then(|it| it.moves.under_way.as_ref());
        // A move takes seconds to continue without an absent node, so it is rarely disturbed during that time.
        let away = &self.moves.away.0;
        let goes_on = |it: &Arc<Configuration>| it.moves.without(&before, away, 0).is_some();
        let rarely = match !away.is_empty() && known.as_ref().is_some_and(goes_on) {
            true => 8,
            false => 1,
        };
        let mut next = match under_way {
            _ if is_over => Topology::clone(&before),
            None => self.draw_topology(&before),
            Some(it) if self.random.chance(80 / rarely) => Topology::clone(&it.from),
            Some(_) => Topology::clone(&before),
        };
        // A keyspace that has become `strong_only` during a move stays so after a rollback.
        for (keyspace, current) in next.keyspaces.iter_mut().zip(&before.keyspaces) {
            keyspace.mixing = current.mixing;
        }
        if let Some(keyspace) = self.files.keyspaces.get(next.keyspaces.len())
            && (is_over || self.random.chance(200))
        {
            let regions = next.regions.keys().copied().collect();
            next.keyspaces.push(Keyspace {
                regions,
                ..keyspace.clone()
            });
        }
        let next = with_former(self.with_reused_numbers(next, &before), &before);
        let from = under_way.map_or(&before, |it| &it.from);
        let leaving = from.nodes().find(|it| !next.has(*it));
        // A run loses one store at most.
        let may_lose = (self.profile.replicas == 1 || self.profile.seals)
            && !self.profile.evicts
            && (under_way.is_some() || !self.profile.absences);
        let loses =
            may_lose && !is_over && !self.drawn.lost_data && self.random.chance(60 / rarely);
        let given_up: BTreeSet<NodeId> = leaving.filter(|_| loses).into_iter().collect();
        self.drawn.lost_data |= !given_up.is_empty();
        if next != *before || !given_up.is_empty() {
            let proposal = Proposal {
                after: known.map_or(0, |it| it.version),
                change: Change::Topology {
                    topology: Arc::new(next),
                    description: self.now_us.to_string().into(),
                    given_up,
                    max_rate: NonZeroU64::new(RATES[self.now_us as usize % RATES.len()]),
                },
                deadline,
            };
            self.moves.proposed_until_us = self.now_us + PROPOSED_FOR.as_micros() as u64;
            self.deliver(id, Event::Propose(proposal));
        }
    }

    /// Keeps some nodes cut off, and evicts their region if the profile has evictions. Returns whether to skip the next change.
    fn manage_absences(&mut self) -> bool {
        self.update_absent_nodes();
        let (away, until_us) = self.moves.away.clone();
        self.profile.evicts && self.evict(&away, until_us)
    }

    fn has_all_keyspaces(&self) -> bool {
        let newest = self.moves.newest.as_ref();
        let count = newest.map(|it| it.topology.keyspaces.len());
        !self.profile.adds_keyspaces || count == Some(self.files.keyspaces.len())
    }

    /// Draws the next topology. During an absence, prefers a topology that can be reached without the absent nodes.
    fn draw_topology(&mut self, before: &Topology) -> Topology {
        let mut next = self.draw_change(before);
        for _ in 0..DRAWS_FOR_ABSENT {
            let (away, to) = (&self.moves.away.0, with_former(next.clone(), before));
            let begun = configuration::Moves::default().followed_by((before, &to), &[].into(), 1);
            if away.is_empty() || begun.is_ok_and(|it| it.without(&to, away, 2).is_some()) {
                break;
            }
            next = self.draw_change(before);
        }
        next
    }

    fn draw_change(&mut self, before: &Topology) -> Topology {
        let mut next = match self.profile.seals {
            true => with_other_sets(before, &mut self.random),
            false => changed(before, self.profile.replicas, &mut self.random),
        };
        next = self.with_other_zones(next);
        if self.profile.read_only {
            next = with_other_roles(next, &mut self.random);
        }
        let may_lose = self.profile.faults.lost_tail + self.profile.faults.wiped > 0;
        match may_lose && !has_witnesses(&next) && !(self.profile.seals && has_triples(&next)) {
            true => before.clone(),
            false => next,
        }
    }

    /// Alternates between healing everything and cutting off a region or a node. Some nodes may still receive its messages.
    fn update_absent_nodes(&mut self) {
        // Eviction is not possible during a move, so the region to evict is usually cut off between two moves.
        let newest = self.moves.newest.as_ref();
        let moves = newest.is_none_or(|it| it.moves.under_way.is_some());
        let waits =
            self.profile.evicts && self.moves.away.0.is_empty() && moves && self.random.chance(970);
        if !waits && self.now_us >= self.moves.away.1.max(FIRST_AWAY_US) {
            self.open_wires();
            let ids: Vec<NodeId> = self.topology.nodes().collect();
            let first = self.random.pick(&ids).copied();
            let first = first.filter(|_| self.moves.away.0.is_empty());
            let region = first.and_then(|it| self.topology.region_of(it));
            let region = region.filter(|_| self.random.chance(750) || self.profile.evicts);
            let is_away =
                |it: &NodeId| Some(*it) == first || self.topology.region_of(*it) == region;
            let (least, most) = if first.is_some() { AWAY_US } else { BACK_US };
            // A stall shows only during a long absence.
            let is_longest = first.is_some() && self.has_probes();
            let least = if is_longest { most } else { least };
            let until_us = self.now_us + self.random.between(least, most);
            self.moves.away = (ids.into_iter().filter(is_away).collect(), until_us);
        }
        let (away, until_us) = &self.moves.away;
        for other in self.nodes.keys().filter(|it| !away.contains(it)) {
            for node in away {
                self.network.set_wire(*other, *node, CUT);
                if !(until_us + u64::from(other.0)).is_multiple_of(4) {
                    self.network.set_wire(*node, *other, CUT);
                }
            }
        }
    }

    /// Handles a node's new configuration: the node dials its new peers, and newly added nodes are started.
    pub(super) fn follow_configuration(&mut self, id: NodeId) {
        let node = self.nodes.get(&id).filter(|_| self.profile.move_us > 0);
        let status = node.and_then(|it| Some(it.replica.as_ref()?.status(it.now(self.now_us))));
        let Some(Status {
            configuration: Some(known),
            peers,
            ..
        }) = status
        else {
            return;
        };
        for peer in peers {
            if self.moves.dialled.insert((id, peer.node)) && !peer.reachable {
                self.schedule(LINK_BROKEN_US, Scheduled::Link(id, peer.node, true));
            }
        }
        self.moves.copies.insert(id, known.clone());
        if self
            .moves
            .newest
            .as_ref()
            .is_some_and(|it| it.version >= known.version)
        {
            return;
        }
        for (region, ids) in &known.topology.regions {
            for id in ids
                .iter()
                .filter(|it| self.topology.region_of(**it).is_none())
            {
                let incarnation = self.random.between(1, 1 << 30) as u32;
                let mut node = Node::new(*id, *region, 0, incarnation, Duration::ZERO);
                node.retention = self.profile.retention;
                self.nodes.insert(*id, node);
            }
        }
        if self.profile.absences && self.now_us < self.profile.load_us {
            self.update_absent_nodes();
        }
        let new = known
            .topology
            .nodes()
            .filter(|it| self.topology.region_of(*it).is_none());
        for id in new.collect::<Vec<_>>() {
            let starts_us = self.random.between(0, 500_000);
            self.schedule(starts_us, Scheduled::Restart(id));
        }
        let given_up = known.moves.under_way.iter().flat_map(|it| &it.given_up);
        given_up.clone().for_each(|it| self.note_votes_reset(*it));
        self.moves.given_up.extend(given_up);
        self.note_departed_regions(&known.topology);
        self.follow_numbers(&known);
        self.renewals.configured(&known);
        self.invariants.placed(&self.topology);
        if let Some(under_way) = &known.moves.under_way {
            self.invariants.placed(&under_way.from);
        }
        self.topology = known.topology.clone();
        self.schedule_seal_faults(&known);
        self.moves.newest = Some(known);
    }

    /// Schedules extra faults during a seal. A seal takes only milliseconds, so regular faults would rarely hit it.
    fn schedule_seal_faults(&mut self, known: &Configuration) {
        let under_way = known.moves.under_way.as_ref();
        let Some(it) = under_way.filter(|it| it.stage == Stage::Moved) else {
            return;
        };
        let is_sealing = |node: &&Node| it.sealing.contains(&node.region);
        let takes_part = |node: &NodeId| it.from.has(*node) || known.topology.has(*node);
        let nodes = self.nodes.values().filter(is_sealing).map(|it| it.id);
        let nodes: Vec<NodeId> = nodes.filter(takes_part).collect();
        if nodes.is_empty() {
            return;
        }
        for _ in 0..self.random.below(SEAL_FAULTS_MAX + 1) {
            let within_us = 1000 << self.random.below(8);
            let at_us = self.random.below(within_us);
            self.schedule(at_us, Scheduled::Strike(Some(nodes.clone())));
        }
    }

    /// Returns the configuration with which a node starts: its own copy or, if its disk is empty, the configuration from its peers.
    pub(super) fn configuration_at_start(&mut self, id: NodeId) -> Option<Arc<Configuration>> {
        self.moves.dialled.retain(|(node, _)| *node != id);
        let node = self.nodes.get(&id)?;
        match node.disk.sequence_file() {
            0 if !node.renewed => self.moves.newest.clone(),
            _ => self.moves.copies.get(&id).cloned(),
        }
    }

    /// Stops the removed nodes once a member knows that the move has ended, as an operator would. Data that only a force-removed
    /// node holds is lost.
    fn stop_former_nodes(&mut self) {
        let newest = self.moves.newest.as_ref();
        let ended = newest.filter(|it| it.moves.under_way.is_none());
        let knows = |id| ended.is_some() && self.moves.copies.get(&id) == ended;
        if !self.topology.nodes().any(knows) {
            return;
        }
        let former = self
            .nodes
            .keys()
            .copied()
            .filter(|it| !self.topology.has(*it));
        for id in former.collect::<Vec<_>>() {
            let node = self
                .nodes
                .get_mut(&id)
                .filter(|_| self.moves.given_up.contains(&id));
            if let Some(lost) = node.map(|it| it.crash(Damage::Whole)) {
                self.lose(id, lost);
            }
            self.tell_gone(id);
            self.nodes.remove(&id);
        }
    }

    /// Records that a disk lost these durable entries. Copies on a new replica do not count yet, because the move may be rolled
    /// back.
    pub fn lose(&mut self, id: NodeId, lost: Vec<LostEntry>) {
        if self.nodes.get(&id).is_some_and(|it| it.lost_data) {
            self.note_votes_reset(id);
        }
        if let Some(indexes) = &mut self.indexes
            && self.nodes.get(&id).is_some_and(|it| it.lost_data)
        {
            indexes.note_loss(self.now_us);
        }
        let keeps = |node, shard| {
            self.moves.newest.as_ref().is_none_or(|it| {
                let placement = Placement::of(&it.topology, &it.moves, shard);
                placement.holders().contains(node) && !placement.is_learner(node)
            })
        };
        let now_ns = self.now_ns();
        self.losses.struck((&self.nodes, keeps), id, lost, now_ns);
    }

    /// Records that a node set aside a store with these entries. An entry is late if no other region has it in a current store.
    pub(super) fn put_aside(&mut self, id: NodeId, entries: Vec<LostEntry>) {
        self.renewals.set_aside(id, &entries, &self.profile);
        let region = |node| self.nodes.get(&node).map(|it| it.region);
        let keeps = |node, _| region(node) != region(id);
        self.late
            .entries
            .struck((&self.nodes, keeps), id, entries, self.now_us * 1000);
    }

    /// Returns whether the last move has ended and been cleaned up on all nodes, and no further move is about to begin.
    pub(super) fn has_moved(&self, statuses: &[Status]) -> bool {
        let newest = &self.moves.newest;
        let is_done = |it: &Status| {
            it.configuration == *newest && it.moves.shards_deleting == 0 && !it.moves.is_removed
        };
        let stands = newest
            .as_ref()
            .is_none_or(|it| it.moves.under_way.is_none() && it.moves.absences.missed.is_empty());
        let mut replicas = self.nodes.values().filter_map(|it| it.replica.as_ref());
        let is_last = self.now_us >= self.moves.proposed_until_us
            && self.has_all_keyspaces()
            && replicas.all(|it| it.accepted_configuration().is_none());
        self.profile.move_us == 0 || (stands && is_last && statuses.iter().all(is_done))
    }

    /// Returns whether a node should store a shard.
    pub(in crate::sim) fn should_hold(&self, node: NodeId, shard: ShardId) -> bool {
        let replicas = self.topology.replicas(shard);
        replicas.values().any(|it| it.contains(&node))
    }
}

/// Returns a topology with a few random changes. Each keyspace stays in at least two regions.
fn changed(before: &Topology, replicas: u16, random: &mut Random) -> Topology {
    let mut next = before.clone();
    let mut fresh = ((before.nodes().count() + before.former.len()) as u16..).map(NodeId);
    for _ in 0..random.between(1, 3) {
        let region = RegionId(random.below(REGIONS_MAX) as u8);
        let kind = random.below(if replicas == 1 { 8 } else { 2 });
        let keyspace = random.below(next.keyspaces.len() as u64) as usize;
        match (next.regions.get_mut(&region), kind) {
            (None, 0..=2) => {
                next.regions
                    .insert(region, fresh.by_ref().take(replicas.into()).collect());
                next.keyspaces
                    .iter_mut()
                    .for_each(|it| toggle(&mut it.regions, region));
            }
            (None, _) => {}
            (Some(_), 0) => {
                next.regions.remove(&region);
                next.keyspaces
                    .iter_mut()
                    .for_each(|it| it.regions.retain(|it| *it != region));
            }
            (Some(_), 1) => toggle(&mut next.keyspaces[keyspace].regions, region),
            (Some(nodes), 2 | 3) if nodes.len() < 3 => nodes.extend(fresh.next()),
            (Some(nodes), kind) => {
                nodes.remove(random.below(nodes.len() as u64) as usize);
                if nodes.is_empty() || kind == 4 {
                    nodes.extend(fresh.next());
                }
            }
        }
    }
    let new = next.nodes().filter(|it| !before.has(*it)).count();
    let has_no_gap = next
        .nodes()
        .all(|it| usize::from(it.0) < before.nodes().count() + before.former.len() + new);
    match has_no_gap && next.keyspaces.iter().all(|it| it.regions.len() >= 2) {
        true => next,
        false => before.clone(),
    }
}

/// Randomly switches regions between read-only and voting for each keyspace. Each keyspace keeps at least two voting regions.
fn with_other_roles(mut next: Topology, random: &mut Random) -> Topology {
    let mut read_only = BTreeSet::new();
    for (id, keyspace) in (0..).map(KeyspaceId).zip(&next.keyspaces) {
        let mut room = keyspace.regions.len().saturating_sub(2);
        for role in keyspace.regions.iter().map(|region| (id, *region)) {
            if room > 0 && next.read_only.contains(&role) != random.chance(300) {
                read_only.insert(role);
                room -= 1;
            }
        }
    }
    next.read_only = read_only;
    next
}

/// Returns a topology in which one region has different nodes, or a keyspace has a different number of replicas.
fn with_other_sets(before: &Topology, random: &mut Random) -> Topology {
    let mut next = before.clone();
    let mut fresh = ((before.nodes().count() + before.former.len()) as u16..).map(NodeId);
    let region = RegionId(random.below(before.regions.len() as u64) as u8);
    let (Some(nodes), kind) = (next.regions.get_mut(&region), random.below(8)) else {
        return next;
    };
    if kind < 2 {
        let keyspace = random.below(next.keyspaces.len() as u64) as usize;
        next.keyspaces[keyspace].replicas = random.between(1, 3) as u16;
        return next;
    }
    for _ in 0..random.below(3).min(nodes.len() as u64) {
        nodes.remove(random.below(nodes.len() as u64) as usize);
    }
    let added = (random.below(3) as usize).max(usize::from(nodes.is_empty()));
    nodes.extend(
        fresh
            .by_ref()
            .take(added.min(NODES_MAX.saturating_sub(nodes.len()))),
    );
    next
}

/// Returns whether each region votes on some keyspace together with two other regions. Otherwise no node can vouch for a node that
/// restarts while another has lost its store, and only an operator can recover them.
fn has_witnesses(topology: &Topology) -> bool {
    let keyspaces = (0..topology.keyspaces.len() as u16).map(KeyspaceId);
    let wide = keyspaces.filter(|id| topology.voting_regions(*id).count() > 2);
    let vouched: BTreeSet<RegionId> = wide.flat_map(|id| topology.voting_regions(id)).collect();
    topology.regions.keys().all(|it| vouched.contains(it))
}

/// Whether every shard has three replicas in each of its regions, which vouch for each other.
fn has_triples(topology: &Topology) -> bool {
    let mut shards = topology.shards();
    shards.all(|shard| topology.replicas(shard).values().all(|it| it.len() > 2))
}

fn toggle(regions: &mut Vec<RegionId>, region: RegionId) {
    match regions.binary_search(&region) {
        Ok(at) => drop(regions.remove(at)),
        Err(at) => regions.insert(at, region),
    }
}

/// Returns `next`, with every node that `before` knows and `next` lacks listed as a former node.
fn with_former(mut next: Topology, before: &Topology) -> Topology {
    let known = before.nodes().chain(before.former.keys().copied());
    let former = known.filter(|it| !next.has(*it));
    next.former = former
        .filter_map(|it| Some((it, before.region_of(it)?)))
        .collect();
    next
}
