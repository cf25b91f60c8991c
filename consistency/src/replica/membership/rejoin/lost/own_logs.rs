//! Recovers a node's own logs after a data loss, and *readmits* the node, which lets it vote as a Paxos acceptor again.
//!
//! When peers send their accepted values, they also report how much of the lost store's logs they have. The node copies those entries, ends
//! the old logs there, and starts new logs.

use super::{RecoveryPhase, VoteRecovery};
use crate::effect::Note;
use crate::key::ShardId;
use crate::layout;
use crate::message::{Prefix, Remains};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::replica::membership::rejoin::start::VerifiedPrefix;
use crate::replica::step::Step;
use crate::replica::{Replica, Standing};
use crate::version::Origin;

impl Replica {
    /// Applies a peer's report of what survives of this node's lost store. Returns whether this node now has its own logs up to the
    /// positions that the voter listed.
    pub(crate) fn adopt_remains(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        remains: Remains,
    ) -> bool {
        if let Some(roster) = &remains.roster {
            self.learn_roster(step, roster);
        }
        let set = remains.roster.as_ref().map(|it| it.set());
        let keeps_roster = self.keeps_roster(shard);
        for run in remains.tails.into_iter().filter(|_| keeps_roster) {
            self.take_run(step, shard, run, 0);
        }
        if let Some((set, acceptor)) = set.zip(remains.acceptor) {
            self.join_acceptor(step, set, &acceptor);
        }
        self.membership.seen_by_peers = self.membership.seen_by_peers.max(remains.seen);
        let votes = self.membership.vote_recovery_mut();
        if let Some(told) = votes.and_then(|it| it.shards.get_mut(&shard)) {
            told.closed = told.closed.max(remains.closed);
            told.logs.extend(remains.logs.iter().map(|it| it.origin));
        }
        let is_here = |log: &Prefix| self.held_to(shard, log.origin) >= log.seq;
        remains.logs.iter().all(is_here)
    }

    /// Readmits this node after a complete recovery.
    pub(super) fn vote_again(&mut self, step: &mut Step<'_>) {
        debug_assert!(self.is_lost(), "only a lost node is readmitted");
        debug_assert!(
            !self.is_recovering_votes() || self.shards_hidden() == 0,
            "a node is not readmitted with a hidden shard"
        );
        let gap = self.own_gap(step);
        let shards = self
            .membership
            .vote_recovery_mut()
            .into_iter()
            .flat_map(|it| &it.shards);
        let told = shards.flat_map(|(shard, told)| told.logs.iter().map(|it| (*shard, *it)));
        let told: Vec<(ShardId, Origin)> = told.collect();
        self.record_unrecoverable(step);
        self.find_own_logs(step, told.iter().map(|it| it.1).collect());
        // This node must finish committing the recovered entries that are not known to be committed.
        if let Err(damage) = self.restore_uncommitted(step.reader) {
            self.handle_damage(step, damage);
            return;
        }
        let Some(RecoveryPhase::Votes(votes)) = self.membership.loss.take().map(|it| it.part)
        else {
            return;
        };
        if !self.rules.broken(Mutant::ReadmittedInOldEpoch) {
            for (shard, told) in &votes.shards {
                self.adopt_epoch(step, *shard, told.epoch);
            }
        }
        for shard in votes.shards.keys() {
            self.reject_lost_request_ids(step, *shard, votes.lost_before);
            // The node may have copied the rows before it knew of the loss, or before a restart.
            self.plan_history_recovery(step, *shard);
        }
        self.continue_store_sequence(&votes);
        self.membership.previous_start_confirmed = true;
        self.eventual.recent_mut().confirm_watermark();
        self.renew_origin(step);
        self.membership.standing = Standing::Voting;
        self.store_all_seen(step);
        self.store_readmitted(step);
        self.forget_last_writes(step);
        self.membership.unrecoverable.end_loss(step);
        step.store(Family::Meta, layout::SURE.into(), &VerifiedPrefix::ALL);
        self.membership.partial.end_after_recovery(step);
        step.note(Note::Readmitted);
        self.fence_own_logs(step);
        if let Some(gap) = gap.filter(|_| self.configuration().is_none()) {
            self.end_lost_logs(step, &told, gap);
        }
        self.announce_lost_logs(step, told);
        self.commit_pending_entries(step);
        self.membership.reset_sealer();
        self.acknowledge_region(step);
        self.send_heartbeats_now(step);
        self.membership.deciding.hurry();
        // Compare all rows with the peers now. Before the loss, repair or a copy may have given one peer a row whose log entry only the lost
        // store had. No log would bring that row to the other peers.
        self.begin_sweep_after_loss(step);
    }

    /// Continues the *store sequence*, this node's count of writes, above any value that the lost store can have reached. The shard
    /// epochs that this recovery chose are clock values, and are such a bound. Peers received them in the vote requests, so they
    /// recognize the old disk as outdated if it returns.
    fn continue_store_sequence(&mut self, votes: &VoteRecovery) {
        let epochs = votes.shards.values().map(|it| it.epoch.n);
        let above = epochs.fold(self.membership.seen_by_peers, u64::max);
        self.store_sequence = self.store_sequence.max(above);
        self.membership.opened_sequence = self.store_sequence;
    }

    /// Makes the next heartbeats list each of the lost store's logs, even an empty one. Peers keep waiting for the log positions that the
    /// lost store reported, until this store reports lower positions.
    fn announce_lost_logs(&mut self, step: &mut Step<'_>, told: Vec<(ShardId, Origin)>) {
        for (shard, origin) in told {
            if let Some(held) = self
                .shards
                .get_mut(&shard)
                .filter(|it| it.placement.committers(origin.node).is_some())
            {
                held.logs.entry(origin).or_default();
                step.move_log(shard, origin);
                self.note_assigned(shard);
            }
        }
        self.announce_all_logs_again();
    }
}
