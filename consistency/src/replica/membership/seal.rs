//! Seals: how a shard passes from one replica set of a region to the next.
//!
//! One roster at a time says who may write. In stage moved the old set decides its last one, the *seal*, which ends the logs of all its
//! replicas. Who knows the seal goes by the new set: there it writes to logs that the seal does not name, beginning with what lay behind
//! the ends. No other region is asked. The reasons stand in `docs/decisions/0030-a-replica-set-is-sealed.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::configuration::Stage;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::limits::DRAIN_WITHIN_MS;
use crate::message::Message;
use crate::port::Family;
use crate::roster::{Decree, ReplicaSet};
use crate::rules::Mutant;
use crate::version::Origin;

use crate::replica::Replica;
use crate::replica::membership::fence::Neighbours;
use crate::replica::shard::Shard;
use crate::replica::turn::Turn;

/// Own logs that are written no more, by shard.
pub(crate) type LeftLogs = Vec<(ShardId, Vec<Origin>)>;

/// The set that this node is in for one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Generation {
    number: u64,
    awaits_seal: bool,
}

/// The old set.
impl Replica {
    /// The sets of this region whose seal this node waits for, some of them twice.
    pub(crate) fn unsealed_sets(&self) -> impl Iterator<Item = &ReplicaSet> {
        let due = self.tally.examples().filter(|it| self.is_seal_due(*it));
        due.filter_map(|it| self.shards.get(&it)?.unsealed_near(self.me.node))
    }

    /// Whether the old set of a shard in this region is to be sealed now, and is not known to be.
    pub(crate) fn is_seal_due(&self, shard: ShardId) -> bool {
        let is_unsealed = |held: &Shard| held.unsealed_near(self.me.node).is_some();
        self.stage() == Some(Stage::Moved) && self.shards.get(&shard).is_some_and(is_unsealed)
    }

    /// Whether that holds stage moved up: until the seal old replicas may write, and its roster is dropped with the end of the move.
    pub(crate) fn stage_needs_seal(&self, shard: ShardId) -> bool {
        self.is_seal_due(shard) && !self.rules.broken(Mutant::MoveEndsUnsealed)
    }

    /// Whether a set of this region is to decide nothing but its seal.
    pub(crate) fn is_to_be_sealed(&self, set: &ReplicaSet) -> bool {
        let [_, next] = self.moves().generations_of(self.me.region);
        self.stage() == Some(Stage::Moved) && set.generation < next
    }

    /// Says in which sets this node has nothing left to finish. Those that are this node alone it seals.
    pub(crate) fn seal_some(&mut self, turn: &mut Turn<'_>) {
        let me = self.me.node;
        let unsealed = |shard: ShardId| {
            let set = self.shards.get(&shard)?.unsealed_near(me)?;
            (set.has(me) && self.is_seal_due(shard)).then(|| (set.clone(), shard))
        };
        let mut sets: BTreeMap<_, _> = self.tally.examples().filter_map(unsealed).collect();
        let waits =
            turn.now.monotonic < self.drained_by() && !self.rules.broken(Mutant::SealedUndrained);
        if waits && !sets.is_empty() {
            let begun = self.strong.rows().map(Row::shard);
            let begun = begun.chain(
                self.logs
                    .uncommitted()
                    .logs()
                    .into_iter()
                    .map(|(shard, _)| shard),
            );
            let begun = begun.collect::<BTreeSet<_>>().into_iter();
            for (set, _) in begun
                .filter(|it| self.is_about_to_write_last(*it))
                .filter_map(unsealed)
            {
                sets.remove(&set);
            }
        }
        for (set, shard) in sets {
            if set.nodes == [me] {
                self.seal_alone(turn, &set);
                continue;
            }
            for node in set.nodes {
                self.send(turn, node, Message::Roster(Decree::Drained { shard }));
            }
        }
    }

    fn seal_alone(&mut self, turn: &mut Turn<'_>, set: &ReplicaSet) {
        let ends = self.open_logs(set, &set.nodes);
        let seal = self.membership.rosters.known(set).sealed(&ends);
        // What was said before did not name the seal: nobody may go on from there.
        self.peers.values_mut().for_each(|it| it.skip_push());
        self.learn_roster(turn, &Arc::new(seal));
        self.tell_votes(turn);
    }

    /// A replica has nothing left to finish in the old set of a shard.
    pub(crate) fn on_drained(&mut self, turn: &mut Turn<'_>, from: NodeId, shard: ShardId) {
        let held = self.shards.get(&shard).filter(|_| self.is_seal_due(shard));
        let set = held.and_then(|it| it.unsealed_near(self.me.node));
        if let Some(kept) = set.and_then(|it| self.membership.rosters.kept.get_mut(it)) {
            kept.drained.entry(from).or_insert(turn.now.monotonic);
            self.propose_rosters(turn);
        }
    }

    /// From when on the seal of a set is proposed. Earlier it would be safe, too, but fail what replicas that leave have begun.
    pub(crate) fn sealed_from(
        &self,
        now: Duration,
        set: &ReplicaSet,
        kept: &Neighbours,
    ) -> Duration {
        let there = set.nodes.iter().filter(|it| !self.is_gone(now, **it));
        let drained = there.map(|it| kept.drained.get(it).copied().unwrap_or(Duration::MAX));
        drained.max().unwrap_or_default().min(self.drained_by())
    }

    fn drained_by(&self) -> Duration {
        self.membership.rosters.stage_since + Duration::from_millis(DRAIN_WITHIN_MS)
    }
}

/// The new set.
impl Replica {
    /// Whether this node is in the new set of a shard only, which commits nothing yet.
    pub(crate) fn awaits_seal(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        held.is_some_and(|it| it.awaits_seal(self.me.node))
    }

    /// Whether this node takes part in deciding the rosters of a set. Some shard has to go by it: only then would this node
    /// tell a neighbour that lost its data what they have promised, and keep what is chosen.
    pub(crate) fn decides_in(&self, set: &ReplicaSet) -> bool {
        let [present, _] = self.moves().generations_of(self.me.region);
        let mut shards = self.tally.examples().filter_map(|it| self.shards.get(&it));
        let has_begun = set.generation == present || self.stage() == Some(Stage::Moved);
        set.has(self.me.node) && has_begun && shards.any(|it| it.goes_by(set))
    }

    /// The own logs of these shards end with their sets: new entries go to an origin that has none there.
    pub(crate) fn leave_logs(&mut self, turn: &mut Turn<'_>, shards: &[ShardId]) -> LeftLogs {
        let own = |shard: &ShardId| {
            let logs = self.shards.get(shard).into_iter().flat_map(|it| &it.logs);
            let own = logs.map(|(origin, _)| *origin);
            (*shard, own.filter(|it| it.node == self.me.node).collect())
        };
        let left: LeftLogs = shards.iter().map(own).collect();
        let is_left = |last| left.iter().any(|(_, origins)| origins.contains(last));
        if self.logs.origins().last().is_some_and(is_left)
            && !self.rules.broken(Mutant::SealedLogGoesOn)
        {
            self.renew_origin(turn);
        }
        left
    }

    /// Takes what is not committed out of logs that were left. Where it `is_void` for sure, it is written again in the new set.
    pub(crate) fn begin_generation(&mut self, turn: &mut Turn<'_>, left: &LeftLogs, is_void: bool) {
        let mut rest = Vec::new();
        for (shard, origins) in left {
            let goes_on = is_void && !self.is_lost() && !self.logs_nothing(*shard);
            for origin in origins {
                match goes_on {
                    true => rest.extend(self.take_rest(turn, *shard, *origin)),
                    false => self.give_up_log(turn, *shard, *origin),
                }
            }
            if !origins.is_empty() {
                self.note_assigned(*shard);
            }
        }
        self.publish_again(turn, rest);
    }

    /// The set that this node is in, for each shard.
    pub(crate) fn generations(&self) -> BTreeMap<ShardId, Generation> {
        let generation = |(shard, held): (&ShardId, &Shard)| {
            let generation = Generation {
                number: held.set_of(self.me.node)?.generation,
                awaits_seal: held.awaits_seal(self.me.node),
            };
            Some((*shard, generation))
        };
        self.shards.iter().filter_map(generation).collect()
    }

    /// The configuration has placed shards anew. That takes one to its next set without a seal where the old set was given up, or this
    /// store has missed a move: then nobody tells it any more which of its uncommitted entries count.
    pub(crate) fn follow_generations(
        &mut self,
        turn: &mut Turn<'_>,
        before: &BTreeMap<ShardId, Generation>,
    ) {
        self.membership.rosters.stage_since = turn.now.monotonic;
        self.forget_sealed_sets(turn);
        let now = self.generations();
        for waited in [true, false] {
            let has_passed = |(shard, it): &(&ShardId, &Generation)| {
                it.awaits_seal == waited && now.get(shard).is_some_and(|now| now != *it)
            };
            let shards = before.iter().filter(has_passed).map(|(shard, _)| *shard);
            let shards: Vec<ShardId> = shards.collect();
            if shards.is_empty() {
                continue;
            }
            let left = self.leave_logs(turn, &shards);
            for shard in &shards {
                self.cut_foreign_logs(turn, *shard);
            }
            self.begin_generation(turn, &left, waited);
        }
    }

    fn cut_foreign_logs(&mut self, turn: &mut Turn<'_>, shard: ShardId) {
        let logs = self.shards.get(&shard).into_iter().flat_map(|it| &it.logs);
        let foreign = logs
            .map(|(origin, _)| *origin)
            .filter(|it| it.node != self.me.node);
        for origin in foreign.collect::<Vec<_>>() {
            self.cut_log(turn, shard, origin, 0);
        }
    }

    /// Rosters of generations that are over go with all their ends, unless they tell of a loss.
    fn forget_sealed_sets(&mut self, turn: &mut Turn<'_>) {
        let is_over = |(set, kept): &(&ReplicaSet, &Neighbours)| {
            let generations = self
                .region_of_set(set)
                .map(|it| self.moves().generations_of(it));
            generations.is_some_and(|it| !it.contains(&set.generation))
                && kept.known.gaps().is_empty()
        };
        let over = self.membership.rosters.kept.iter().filter(is_over);
        for set in over.map(|(set, _)| set.clone()).collect::<Vec<_>>() {
            self.membership.rosters.kept.remove(&set);
            for key in [layout::roster_of(&set), layout::fence_of(&set)] {
                turn.delete(Family::Meta, key);
            }
        }
    }
}
