//! With its votes a node that has lost data gets back its own logs, as far as anybody holds them. They end there, and it begins new ones.
//!
//! Where it is the only replica of its region, what nobody got is lost, although it was acknowledged. Whoever may have seen it is told
//! once: the roster names the time in which it was written ([`Gap`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Part, TakingOver};
use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::ShardId;
use crate::layout;
use crate::message::{Prefix, Remains};
use crate::port::Family;
use crate::replica::membership::fence::held_to;
use crate::replica::membership::start::Sure;
use crate::replica::turn::Turn;
use crate::replica::{Replica, Standing};
use crate::roster::{Ends, Gap, longest};
use crate::rules::Mutant;

impl Replica {
    /// Takes over what a voter has kept of this node's lost store; whether all entries that it names are here.
    pub(crate) fn take_remains(
        &mut self,
        turn: &mut Turn<'_>,
        shard: ShardId,
        remains: Remains,
    ) -> bool {
        if let Some(roster) = &remains.roster {
            self.learn_roster(turn, roster);
        }
        let set = remains.roster.as_ref().map(|it| it.set());
        let held = self.shards.get(&shard);
        // A voter that goes by the next set has told nothing of the one before: this node has to hear of its seal.
        let is_ahead = set
            .as_ref()
            .is_some_and(|set| held.is_some_and(|it| !it.goes_by(set)));
        let is_own = set.is_none() || (set.as_ref() == self.own_set(shard) && !is_ahead);
        for run in remains.tails.into_iter().filter(|_| is_own) {
            // A voter that has missed a roster may hold void entries. It is asked again.
            let theirs = remains
                .roster
                .as_ref()
                .map(|it| it.continuation(run.origin));
            let same = theirs.is_none_or(|it| it == self.continuation(shard, run.origin));
            if same || self.rules.broken(Mutant::VoidHandedOver) {
                self.take_run(turn, shard, run, 0);
            }
        }
        if let Some((set, acceptor)) = set.zip(remains.acceptor) {
            self.join_acceptor(turn, set, &acceptor);
        }
        self.membership.seen_by_peers = self.membership.seen_by_peers.max(remains.seen);
        let votes = self.membership.taking_over();
        if let Some(told) = votes.and_then(|it| it.shards.get_mut(&shard)) {
            told.closed = told.closed.max(remains.closed);
            told.logs.extend(remains.logs.iter().map(|it| it.origin));
        }
        let is_here = |log: &Prefix| held_to(self, shard, log.origin) >= log.seq;
        remains.logs.iter().all(is_here) && !is_ahead
    }

    /// Nothing is missing any more.
    pub(super) fn vote_again(&mut self, turn: &mut Turn<'_>) {
        self.find_own_logs(turn);
        // Entries that others had of them and that are not known to be committed are this node's to finish.
        if let Err(damage) = self.restore_uncommitted(turn.reader) {
            self.meet_damage(turn, damage);
            return;
        }
        let Some(Part::Votes(votes)) = self.membership.loss.take().map(|it| it.part) else {
            return;
        };
        if !self.rules.broken(Mutant::ReadmittedInOldEpoch) {
            for (shard, told) in &votes.shards {
                self.adopt_epoch(turn, *shard, told.epoch);
            }
        }
        // The sequence goes on above that of the lost store, wherever it had come to, as peers know since they were asked:
        // should the old disk come back, it is an old one.
        let epochs = votes.shards.values().map(|it| it.epoch.n);
        let above = epochs.fold(self.membership.seen_by_peers, u64::max);
        self.store_sequence = self.store_sequence.max(above);
        self.membership.opened_sequence = self.store_sequence;
        self.membership.opened_sure = true;
        self.eventual.recent_mut().end_doubt();
        self.renew_origin(turn);
        self.membership.standing = Standing::Voting;
        self.store_all_seen(turn);
        self.store_readmitted(turn);
        turn.store(Family::Meta, layout::SURE.into(), &Sure::ALL);
        turn.note(Note::Readmitted);
        self.begin_logs_again(turn, &votes);
        self.acknowledge_region(turn);
        self.tell_votes(turn);
        self.membership.deciding.hurry();
        // A comparison may have brought one peer a row whose log entry only the lost store had: no log tells the others of it.
        if !self.rules.broken(Mutant::ReadmittedUncompared) {
            self.begin_sweep(turn.now.monotonic, true, true);
        }
    }

    /// Ends the own logs where anybody holds them, and begins new ones: with the region's other replicas, or alone.
    fn begin_logs_again(&mut self, turn: &mut Turn<'_>, votes: &TakingOver) {
        let me = self.me.node;
        self.refuse_oneself(turn);
        let shards = self.tally.examples().filter_map(|it| self.shards.get(&it));
        let sets = shards.flat_map(|held| held.placement.sets().filter(|it| it.nodes == [me]));
        let sets = sets.collect::<BTreeSet<_>>().into_iter();
        let sets: Vec<_> = sets.map(|it| (it.clone(), self.shards_of(it))).collect();
        let shards = sets.iter().flat_map(|(_, shards)| shards);
        let closed = |shard| votes.shards.get(shard).map_or(Hlc::ZERO, |it| it.closed);
        let Some(from) = shards.map(closed).min() else {
            return;
        };
        let to = self.clock.tick(turn.now);
        let gap = (!self.rules.broken(Mutant::LossUntold)).then_some(Gap { from, to });
        for (set, shards) in sets.iter().filter(|(_, shards)| !shards.is_empty()) {
            let mut logs = Vec::new();
            for shard in shards {
                let own = self
                    .shards
                    .get(shard)
                    .into_iter()
                    .flat_map(|held| &held.logs);
                let own = own.filter(|(origin, _)| origin.node == me);
                logs.extend(own.map(|(origin, log)| ((*shard, *origin), log.logged)));
                let told = votes.shards.get(shard).into_iter().flat_map(|it| &it.logs);
                logs.extend(told.map(|origin| ((*shard, *origin), 0)));
            }
            let ends: Ends = longest(logs);
            let next = self.membership.rosters.known(set).after_loss(me, ends, gap);
            self.learn_roster(turn, &Arc::new(next));
        }
    }
}
