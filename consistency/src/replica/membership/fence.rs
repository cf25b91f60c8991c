//! Rosters: where a closed replica's logs end, and how it begins a new term.
//!
//! The replicas that hold the same shards in one region are *neighbours* here, and keep one roster. Everybody who holds
//! such a shard, in whatever region, learns it from heartbeats, keeps it durably and leaves closed replicas out of safe
//! time. How a roster comes about is in `roster`; why all this is needed, in
//! `docs/decisions/0013-how-a-dead-nodes-origins-are-closed.md`. Where a region has one replica of a shard there is no roster,
//! and nothing here does anything, until that one loses its data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, RegionId, ShardId};
use crate::layout;
use crate::port::{Damaged, Family, Reader};
use crate::quorum::majority;
use crate::record::Entry;
use crate::roster::{Acceptor, Gap, REPLICAS_MIN, ReplicaSet, Roster, Version};
use crate::rules::Mutant;
use crate::session::Context;
use crate::version::{Dot, Origin, Seq};

use crate::replica::membership::roster::{Proposal, Waits};
use crate::replica::peer::Peer;
use crate::replica::replies::raise;
use crate::replica::shard::{LogState, Shard, Waiting};
use crate::replica::stored::read_named;
use crate::replica::turn::Turn;
use crate::replica::{Replica, Standing};

/// What is kept of the replicas that hold the same shards in one region.
#[derive(Clone, Debug)]
pub(crate) struct Neighbours {
    /// The newest roster known to be chosen.
    pub(crate) known: Arc<Roster>,
    /// The number of the newest heartbeat made before that was known.
    pub(crate) changed_at: u64,
    /// What this node promised; nothing where it is none of them.
    pub(crate) acceptor: Acceptor,
    /// When it accepted a roster that it does not know to be chosen, and how far its clock was.
    pub(crate) accepted_at: (Duration, Hlc),
    pub(crate) proposal: Option<Proposal>,
    /// A roster to be accepted once the entries up to its ends are here.
    pub(crate) waits: Option<Waits>,
    /// Somebody refuses this node's entries: its term is over, or will be.
    pub(crate) refused: bool,
    /// Nothing is proposed before.
    pub(crate) pause_until: Duration,
    /// Since when each is known to have nothing left to finish before their seal.
    pub(crate) drained: BTreeMap<NodeId, Duration>,
}

impl Neighbours {
    fn first(set: &ReplicaSet) -> Neighbours {
        Neighbours {
            known: Arc::new(Roster::first_of(set)),
            changed_at: 0,
            acceptor: Acceptor::default(),
            accepted_at: (Duration::ZERO, Hlc::ZERO),
            proposal: None,
            waits: None,
            refused: false,
            pause_until: Duration::ZERO,
            drained: BTreeMap::new(),
        }
    }
}

/// All of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rosters {
    pub(crate) kept: BTreeMap<ReplicaSet, Neighbours>,
    /// The times in which regions may have lost writes, as they say, each region's newest last.
    gaps: Vec<(RegionId, Gap)>,
    /// The newest format that every node was heard to read.
    pub(crate) format: u64,
    /// When they were looked after last, and since when that happens without a long pause.
    pub(crate) looked_at: Duration,
    pub(crate) awake_since: Duration,
    /// Since when the present stage of a move is known.
    pub(crate) stage_since: Duration,
}

impl Rosters {
    /// What is kept of a set, from now on.
    fn keep(&mut self, set: &ReplicaSet) -> &mut Neighbours {
        self.kept
            .entry(set.clone())
            .or_insert_with_key(Neighbours::first)
    }

    /// The newest roster of a set that is known to be chosen.
    pub(crate) fn known(&self, set: &ReplicaSet) -> Arc<Roster> {
        let kept = self.kept.get(set);
        kept.map_or_else(|| Arc::new(Roster::first_of(set)), |it| it.known.clone())
    }

    /// The times in which replicas of a shard may have lost writes to it, also in an earlier generation.
    pub(crate) fn gaps_in<'a>(&'a self, held: &'a Shard) -> impl Iterator<Item = &'a Gap> {
        let was_here = |(set, _): &(&ReplicaSet, &Neighbours)| {
            let mut now = set
                .nodes
                .iter()
                .flat_map(|it| held.placement.sets_with(*it));
            now.any(|it| it == *set || it.generation > set.generation)
        };
        self.kept
            .iter()
            .filter(was_here)
            .flat_map(|(_, it)| it.known.gaps())
    }

    /// A context behind the times in which regions lost writes; `None` where none of it lies within one.
    pub(crate) fn beyond_gaps(&self, context: &Context) -> Option<Context> {
        let mut beyond = None;
        for (region, gap) in &self.gaps {
            if gap.holds(context.get(*region)) {
                let beyond = beyond.get_or_insert_with(|| context.clone());
                beyond.raise(*region, gap.to);
            }
        }
        beyond
    }
}

impl Replica {
    /// Takes up what an earlier start knew and promised.
    pub(crate) fn restore_rosters(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        for held in self.shards.values() {
            let own = held.placement.sets_with(self.me.node);
            for set in own.filter(|it| it.nodes.len() >= REPLICAS_MIN) {
                self.membership.rosters.keep(set);
            }
        }
        let mut rosters = Vec::new();
        read_named::<Roster>(reader, layout::ROSTER, |_, roster| rosters.push(roster))?;
        for roster in rosters.into_iter().map(Arc::new) {
            let set = roster.set();
            for shard in self.shards_with(&set) {
                self.show_roster(shard, &roster);
            }
            let region = self.region_of_set(&set);
            let gaps = roster.gaps().iter().filter_map(|gap| Some((region?, *gap)));
            self.membership.rosters.gaps.extend(gaps);
            self.membership.rosters.keep(&set).known = roster;
        }
        for (set, kept) in &mut self.membership.rosters.kept {
            let key = layout::fence_of(set);
            // The name of more nodes may begin with that of fewer.
            read_named::<Acceptor>(reader, &key, |name, acceptor| {
                if name == &key[..] {
                    kept.acceptor = acceptor;
                }
            })?;
        }
        Ok(())
    }

    /// These shards are new here, or have other replicas: they go by the rosters of their replicas, of which some may be new, too.
    pub(crate) fn keep_rosters_of(&mut self, turn: &Turn<'_>, shards: &[ShardId]) {
        let was_looking = self.keeps_any_roster();
        for shard in shards {
            let placement = self.shards.get(shard).map(|held| held.placement.clone());
            for set in placement.iter().flat_map(|it| it.sets()) {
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
                    self.show_roster(*shard, &known);
                }
            }
        }
        if !was_looking {
            self.begin_looking(turn);
        }
    }

    /// Whether this node is among those who keep some roster.
    pub(crate) fn keeps_any_roster(&self) -> bool {
        let mut sets = self.membership.rosters.kept.keys();
        sets.any(|set| set.has(self.me.node))
    }

    /// The next heartbeats carry all rosters: a peer leaves out those of whose shards it holds none.
    pub(crate) fn tell_rosters_again(&mut self) {
        if !self.rules.broken(Mutant::RostersNotToldAgain) {
            for kept in self.membership.rosters.kept.values_mut() {
                kept.changed_at = self.sessions.newest_ping() + 1;
            }
        }
    }

    /// The region of a set.
    pub(crate) fn region_of_set(&self, set: &ReplicaSet) -> Option<RegionId> {
        self.topology.region_of(*set.nodes.first()?)
    }

    /// The shards that a set holds or is to hold, as far as this node holds them too.
    fn shards_with(&self, set: &ReplicaSet) -> Vec<ShardId> {
        let has = |(_, held): &(&ShardId, &Shard)| held.placement.sets().any(|it| it == set);
        self.shards
            .iter()
            .filter(has)
            .map(|(shard, _)| *shard)
            .collect()
    }

    /// Those of them in which it does not wait for the seal of the set before.
    pub(crate) fn shards_of(&self, set: &ReplicaSet) -> Vec<ShardId> {
        let shards = self.shards.iter().filter(|(_, held)| held.goes_by(set));
        shards.map(|(shard, _)| *shard).collect()
    }

    /// The set with which this node commits its logs of a shard.
    pub(crate) fn own_set(&self, shard: ShardId) -> Option<&ReplicaSet> {
        self.shards.get(&shard)?.set_of(self.me.node)
    }

    /// Its nodes.
    pub(crate) fn region_replicas(&self, shard: ShardId) -> &[NodeId] {
        self.own_set(shard).map_or(&[], |set| &set.nodes)
    }

    /// What is kept of them; `None` where there are too few to close one.
    pub(crate) fn neighbours_of(&self, shard: ShardId) -> Option<&Neighbours> {
        self.membership.rosters.kept.get(self.own_set(shard)?)
    }

    /// What is kept of the sets of a shard that this node is in: during a move there may be two.
    fn all_neighbours_of(&self, shard: ShardId) -> impl Iterator<Item = &Neighbours> {
        let held = self
            .shards
            .get(&shard)
            .filter(|_| !self.membership.rosters.kept.is_empty());
        let sets = held
            .into_iter()
            .flat_map(|it| it.placement.sets_with(self.me.node));
        sets.filter_map(|set| self.membership.rosters.kept.get(set))
    }

    /// Whether the replicas of a shard in this region keep a roster.
    pub(crate) fn keeps_roster(&self, shard: ShardId) -> bool {
        self.neighbours_of(shard).is_some()
    }

    /// The term of what this node logs now. What it logs while it is closed goes behind the end of its old logs.
    pub(crate) fn own_term(&self, shard: ShardId) -> Version {
        let Some(kept) = self.neighbours_of(shard) else {
            return 0;
        };
        let alone = self.rules.broken(Mutant::OpensUnannounced);
        let term = kept.known.term(self.me.node);
        term.unwrap_or(if alone { kept.known.version() } else { 0 })
    }

    /// The term in which this node may have its entries committed; `None` between two terms.
    pub(crate) fn open_term(&self, shard: ShardId) -> Option<Version> {
        let Some(kept) = self.neighbours_of(shard) else {
            return Some(0);
        };
        let alone = self.rules.broken(Mutant::OpensUnannounced);
        let open = alone || kept.known.term(self.me.node).is_some();
        let term = self.own_term(shard);
        let is_refused = kept.acceptor.refuses(self.me.node, term) || self.awaits_seal(shard);
        (open && !is_refused).then_some(term)
    }

    /// The newest roster that this node has accepted: what it states is to be believed by who knows one as new.
    pub(crate) fn newest_accepted(&self, shard: ShardId) -> Version {
        let known = self
            .shards
            .get(&shard)
            .map_or(0, |it| it.newest_roster(self.me.node));
        let accepted = self
            .all_neighbours_of(shard)
            .filter_map(|it| it.acceptor.unresolved());
        accepted.fold(known, Ord::max)
    }

    /// Up to when this node may believe itself: while it does not know whether a roster that it accepted is chosen,
    /// somebody may write behind that moment whom it does not count.
    pub(crate) fn own_word(&self, shard: ShardId) -> Hlc {
        let open = self
            .all_neighbours_of(shard)
            .filter(|it| it.acceptor.unresolved().is_some());
        open.map(|kept| kept.accepted_at.1)
            .fold(Hlc(u64::MAX), Ord::min)
    }

    /// Whether this node remembers whose entries it refuses: else its word counts for nothing in its region.
    pub(crate) fn remembers_fences(&self, shard: ShardId) -> bool {
        let nodes = self.region_replicas(shard);
        match &self.membership.standing {
            _ if !self.keeps_roster(shard) => true,
            Standing::Voting => true,
            Standing::Lost => false,
            Standing::Asking { answered } => {
                let sure = |node: &&NodeId| **node == self.me.node || answered.contains(node);
                nodes.iter().filter(sure).count() >= majority(nodes.len())
            }
        }
    }

    /// Whether this node tells the writer of a log how far it holds it: not once it refuses the writer's entries, nor while
    /// it may have forgotten that.
    pub(crate) fn may_acknowledge(&self, shard: ShardId, origin: Origin, log: &LogState) -> bool {
        let kept = self.neighbours_of(shard);
        let refuses = kept.is_some_and(|kept| kept.acceptor.refuses(origin.node, log.term));
        !refuses && self.remembers_fences(shard)
    }

    /// Peers answered what they saw of this node: who waits for its word gets it.
    pub(crate) fn acknowledge_region(&mut self, turn: &mut Turn<'_>) {
        let mut logs = Vec::new();
        for (shard, held) in &self.shards {
            if self.keeps_roster(*shard) && self.remembers_fences(*shard) {
                let open = held.logs.iter().filter(|(_, log)| log.logged > log.applied);
                logs.extend(open.map(|(origin, _)| (*shard, *origin)));
            }
        }
        for (shard, origin) in logs {
            self.acknowledge(turn, shard, origin);
        }
    }

    /// Rosters to be told since a heartbeat.
    pub(crate) fn rosters_since(&self, since: u64) -> Vec<Arc<Roster>> {
        let kept = self.membership.rosters.kept.values();
        let news = |kept: &&Neighbours| since == 0 || kept.changed_at >= since;
        let changed = kept.filter(|kept| kept.known.is_decided()).filter(news);
        changed.map(|kept| kept.known.clone()).collect()
    }

    /// Rosters that this node accepted and does not know to be chosen, each by a shard that the peer holds too.
    pub(crate) fn accepted_rosters(&self, to: NodeId) -> Vec<(ShardId, Version)> {
        let shared = self.peers.get(&to).map_or(&[][..], |peer| &peer.shared);
        let open = |(set, kept): (&ReplicaSet, &Neighbours)| {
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

    /// The shards of which a peer's word is not to be believed yet, and the roster that is missing.
    pub(crate) fn unknown_rosters(
        &self,
        from: NodeId,
        accepted: &[(ShardId, Version)],
    ) -> Vec<(ShardId, Version)> {
        if self.rules.broken(Mutant::StatementWithoutRoster) {
            return Vec::new();
        }
        let shards = |(shard, version): &(ShardId, Version)| {
            let held = self.shards.get(shard);
            let set =
                held.and_then(|it| it.placement.sets_with(from).find(|it| it.numbers(*version)));
            let all = set.map_or_else(Vec::new, |set| self.shards_with(set));
            let version = *version;
            let unknown = move |shard: ShardId| {
                let known = self.shards.get(&shard)?.roster_version(from);
                (known < version).then_some((shard, version))
            };
            all.into_iter().filter_map(unknown).collect::<Vec<_>>()
        };
        accepted.iter().flat_map(shards).collect()
    }

    /// A roster is chosen: closed replicas count no more, and their logs end where it says.
    pub(crate) fn learn_roster(&mut self, turn: &mut Turn<'_>, roster: &Arc<Roster>) {
        let set = roster.set();
        let is_known = |it: &Neighbours| roster.version() <= it.known.version();
        if !roster.is_decided() || self.membership.rosters.kept.get(&set).is_some_and(is_known) {
            return;
        }
        let all = self.shards_with(&set);
        // What a region has lost matters also to who shares no shard with it: sessions come by.
        if all.is_empty() && roster.gaps().is_empty() {
            return;
        }
        let shards = self.shards_of(&set);
        // Not those of a set that was given up: they have gone on without its seal.
        let waits = |shard: &&ShardId| {
            let unsealed = self
                .shards
                .get(shard)
                .and_then(|it| it.unsealed_near(self.me.node));
            roster.is_sealed()
                && (unsealed == Some(&set) || self.rules.broken(Mutant::LateSealCuts))
        };
        let sealed: Vec<ShardId> = shards.iter().filter(waits).copied().collect();
        let before = self.keep_roster(turn, &set, roster);
        let left = (!sealed.is_empty()).then(|| self.leave_logs(turn, &sealed));
        for shard in &all {
            self.show_roster(*shard, roster);
        }
        if set.has(self.me.node) {
            for shard in &shards {
                if !self.is_learner(*shard) {
                    self.end_logs(turn, *shard, &before, roster);
                }
            }
            self.follow_roster(turn, &shards, &before, roster);
        }
        if let Some(left) = left {
            self.begin_generation(turn, &left, true);
        }
        self.forget_unnamed(&shards, &before, roster);
        for shard in shards {
            self.progressed(turn, shard);
        }
    }

    /// Writes down a newer roster of a set, and returns the one before.
    fn keep_roster(
        &mut self,
        turn: &mut Turn<'_>,
        set: &ReplicaSet,
        roster: &Arc<Roster>,
    ) -> Arc<Roster> {
        let (me, region) = (self.me.node, self.region_of_set(set));
        let kept = self.membership.rosters.keep(set);
        let before = std::mem::replace(&mut kept.known, roster.clone());
        kept.changed_at = self.sessions.newest_ping();
        kept.acceptor.learn(roster);
        (kept.proposal, kept.waits) = (None, None);
        kept.refused &= roster.term(me) == before.term(me);
        let new = roster
            .gaps()
            .iter()
            .filter(|gap| !before.gaps().contains(gap));
        self.membership
            .rosters
            .gaps
            .extend(new.filter_map(|gap| Some((region?, *gap))));
        let key = layout::roster_of(set);
        turn.store(Family::Meta, key, roster.as_ref());
        if set.has(me) {
            self.store_acceptor(turn, set);
        }
        before
    }

    /// A log that the roster does not name was empty when its term ended, whatever its writer had told of it. What is
    /// told of a new term never comes before the roster.
    fn forget_unnamed(&mut self, shards: &[ShardId], before: &Roster, roster: &Roster) {
        let began = |node: &&NodeId| {
            let term = roster.term(**node);
            term.is_some() && term != before.term(**node)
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

    /// Writes down what this node promised.
    pub(crate) fn store_acceptor(&self, turn: &mut Turn<'_>, set: &ReplicaSet) {
        let Some(kept) = self.membership.rosters.kept.get(set) else {
            return;
        };
        let mut stored = kept.acceptor.clone();
        if self.rules.broken(Mutant::FenceNotDurable) {
            stored.fences.clear();
        }
        turn.store(Family::Meta, layout::fence_of(set), &stored);
    }

    /// Lets a shard know a roster.
    fn show_roster(&mut self, shard: ShardId, roster: &Arc<Roster>) {
        if let Some(held) = self.shards.get_mut(&shard) {
            held.show_roster(shard, roster);
            if self.rules.broken(Mutant::ContinuedLogEnds) {
                let end = |origin| Some((origin, *roster.ends().get(&(shard, origin))?));
                held.ends.extend(roster.continued().filter_map(end));
            }
        }
    }

    /// Logs of this region's replicas end: what lies before an end counts, what lies behind is nowhere any more, but
    /// with its writer.
    fn end_logs(&mut self, turn: &mut Turn<'_>, shard: ShardId, before: &Roster, roster: &Roster) {
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        // Logs of an ended term that the roster does not name are empty.
        let unnamed = |(origin, log): (&Origin, &LogState)| {
            let ended = roster.has_ended(origin.node, log.term) && log.applied == 0;
            (ended && !held.ends.contains_key(origin)).then_some((*origin, 0))
        };
        let mut ends: Vec<(Origin, Seq)> = held.logs.iter().filter_map(unnamed).collect();
        let new = |(origin, _): &(Origin, Seq)| !before.ends().contains_key(&(shard, *origin));
        ends.extend(roster.ends_of(shard).filter(new));
        ends.retain(|(origin, _)| roster.continuation(*origin) == Some(0));
        for (origin, end) in ends {
            self.end_log(turn, shard, origin, end);
        }
        self.end_continued(turn, shard, before, roster);
    }

    /// Takes out what lies behind the end of a log.
    pub(crate) fn cut_log(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        origin: Origin,
        end: Seq,
    ) {
        let held = self.shards.get_mut(&shard);
        let log = held.and_then(|held| held.logs.get_mut(&origin));
        let Some(log) = log.filter(|log| log.logged > end) else {
            return;
        };
        let behind = end.max(log.applied) + 1..=log.logged;
        log.bytes -= log.bytes_of(log.logged - end.max(log.applied));
        log.logged = end.max(log.applied);
        for seq in behind {
            turn.delete(Family::Log, layout::entry(shard, origin, seq));
        }
        turn.move_log(shard, origin);
    }

    /// What a new roster means for this node, which is one of those it names.
    fn follow_roster(
        &mut self,
        turn: &mut Turn<'_>,
        shards: &[ShardId],
        before: &Roster,
        roster: &Roster,
    ) {
        let me = self.me.node;
        let closed = |roster: &Roster, node: &NodeId| roster.term(*node).is_none();
        let mut nodes = roster.members().keys();
        if roster.is_sealed() {
            return;
        }
        if nodes.any(|node| closed(roster, node) && !closed(before, node)) {
            turn.note(Note::ReplicaClosed);
        }
        let began = roster.term(me).is_some() && roster.term(me) != before.term(me);
        let alone = self.rules.broken(Mutant::OpensUnannounced) && closed(roster, &me);
        if (began || alone) && !self.is_lost() {
            self.begin_term(turn, shards, roster);
        }
    }

    /// Begins a term with what lies behind the ends of the last one: same states, new clock values, so that nobody
    /// believes to have had them.
    fn begin_term(&mut self, turn: &mut Turn<'_>, shards: &[ShardId], roster: &Roster) {
        turn.note(Note::TermBegun);
        if !self
            .logs
            .origins()
            .last()
            .is_some_and(|it| roster.continues(*it))
        {
            self.renew_origin(turn);
        }
        let mut rest = Vec::new();
        for shard in shards {
            for origin in self.logs.origins().to_vec() {
                rest.extend(self.take_rest(turn, *shard, origin));
            }
            self.note_assigned(*shard);
        }
        self.publish_again(turn, rest);
    }

    /// Appends entries that lay behind the ends of their logs.
    pub(crate) fn publish_again(&mut self, turn: &mut Turn<'_>, mut rest: Vec<Rest>) {
        if self.rules.broken(Mutant::RestDropped) {
            return;
        }
        // Its neighbours take nothing of a term that they do not know.
        for node in self.region_peers() {
            self.send_heartbeat(turn, node);
        }
        rest.sort_by_key(|(shard, dot, entry, _)| (entry.hlc, *shard, *dot));
        let mut places = BTreeMap::new();
        for (shard, dot, mut entry, mut waiting) in rest {
            entry.hlc = self.clock.tick(turn.now);
            self.rename_siblings(turn, shard, dot, &mut entry);
            for waiting in &mut waiting {
                raise(&mut waiting.result, self.me.region, entry.hlc);
            }
            let hlc = entry.hlc;
            self.append(turn, shard, entry, waiting);
            let origin = self.open_origin(turn);
            let seq = held_to(self, shard, origin);
            places.insert((shard, dot), (Dot { origin, seq }, hlc));
        }
        self.eventual.recent_mut().moved(self.me.region, &places);
    }

    /// The other nodes of this region whose streams stand.
    fn region_peers(&self) -> Vec<NodeId> {
        let near = |peer: &Peer| peer.up && peer.region == self.me.region;
        let peers = self.peers.iter().filter(|(_, peer)| near(peer));
        peers.map(|(node, _)| *node).collect()
    }

    /// Whether this node logs nothing in a shard: it lost data, and begins no term until it is readmitted; or its only set is sealed.
    pub(crate) fn logs_nothing(&self, shard: ShardId) -> bool {
        let roster = self
            .shards
            .get(&shard)
            .and_then(|it| it.roster_of(self.me.node));
        let is_lost = self.is_lost() && (self.keeps_roster(shard) || self.awaits_seal(shard));
        is_lost || roster.is_some_and(|it| it.is_sealed())
    }

    /// Gives up what this node logged before it knew of its loss and its region did not commit. What a neighbour holds of it
    /// counts up to the end of the log.
    pub(crate) fn give_up_rest(&mut self, turn: &mut Turn<'_>) {
        let shards = self.shards.iter();
        let open = shards.filter(|(_, held)| !held.uncommitted.is_empty());
        let shards: Vec<ShardId> = open.map(|(shard, _)| *shard).collect();
        for shard in shards {
            if !self.logs_nothing(shard) {
                continue;
            }
            for origin in self.logs.origins().to_vec() {
                self.give_up_log(turn, shard, origin);
            }
        }
    }

    /// Gives up what is not committed of an own log.
    pub(crate) fn give_up_log(&mut self, turn: &mut Turn<'_>, shard: ShardId, origin: Origin) {
        let rest = self.take_rest(turn, shard, origin);
        let waiting = rest.into_iter().flat_map(|(.., waiting)| waiting);
        self.refuse_given_up(turn, waiting);
    }

    /// Takes out of an own log that has ended what lies behind its end, with who waits for it.
    pub(crate) fn take_rest(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        origin: Origin,
    ) -> Vec<Rest> {
        let mut rest = Vec::new();
        for (seq, entry) in self.take_uncommitted(shard, origin, Seq::MAX) {
            let held = self.shards.get_mut(&shard);
            let waiting = held.and_then(|held| held.waiting.remove(&(origin, seq)));
            let dot = Dot { origin, seq };
            rest.push((shard, dot, entry, waiting.unwrap_or_default()));
        }
        self.cut_log(turn, shard, origin, 0);
        if let Some(held) = self.shards.get_mut(&shard) {
            held.forget_uncommitted(origin);
        }
        rest
    }
}

/// An own entry that lay behind the end of its log, its old place, and who waits for it.
pub(crate) type Rest = (ShardId, Dot, Entry, Vec<Waiting>);

/// How far a log is held.
pub(crate) fn held_to(replica: &Replica, shard: ShardId, origin: Origin) -> Seq {
    let held = replica.shards.get(&shard);
    let log = held.and_then(|held| held.logs.get(&origin));
    log.map_or(0, |log| log.logged)
}
