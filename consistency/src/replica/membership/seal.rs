//! Seals: the replicas of a region agree on where one writer's logs end.
//!
//! Each node appends its writes to its own log for the shard. If the region has several replicas, an entry is *committed* once a majority
//! of them has stored it. When a writer stops responding, the other nodes do not know what it wrote last. The region's *closed timestamp*,
//! the time up to which a replica has all of the region's writes, then stops advancing, and sessions wait in every region.
//!
//! A *neighbour*, meaning another replica in the same region, resolves this by *sealing* the writer's logs. A seal is
//! Paxos whose value is the last position of each log. It involves no other region, and it does not remove the writer
//! from the cluster.
//!
//! # Terms
//!
//! - A *tail* is one replica's report about a writer's logs in a shard: their *ends*, and the ballot under which it
//!   stores them.
//! - A *term* is a ballot that the writer chose by sealing its own logs. The writer appends entries under its latest
//!   term.
//! - The *rest* is the writer's uncommitted entries beyond the sealed ends. Copies of them on other replicas are
//!   *void*.
//! - To *vouch* for a writer is to state in heartbeats that it has written nothing beyond the seal
//!   (`sessions/vouching.rs`).
//! - A replica is *blank* if it may have forgotten entries in a data loss. Its promise does not count toward a
//!   majority.
//!
//! # Example
//!
//! A1, A2 and A3 hold a shard. A1 writes in term 10, and then loses its network connection:
//!
//! ```text
//! A1  ... 41 42 43     43 is not committed, and its client is still waiting
//! A2  ... 41 42        42 is on a majority, so it may have been acknowledged
//! A3  ... 41
//! ```
//!
//! 1. **Prepare.** A2 suspects A1 and sends ballot 20 to A3. A3 cannot hear A1 either, so it promises, and reports end
//!    41 under ballot 10. A2 then promises too, with end 42 under ballot 10. Both now reject entries of term 10, so A1
//!    cannot commit 43.
//! 2. **Select.** A2 takes the tails with the highest ballot, and among those the longest: 42. The ballot takes
//!    precedence because a longer tail under an older ballot can consist of void entries.
//! 3. **Accept.** A3 responds that it lacks entry 42. A2 sends the entry, and A3 stores it and accepts.
//! 4. **Chosen.** A majority has accepted. A2 and A3 apply the log up to 42 and vouch for A1, so the closed timestamp
//!    advances.
//! 5. **Return.** A1 reconnects and learns of ballot 20. It seals its own logs with ballot 30, which becomes its new
//!    term. A replica that promises ballot 30 stops vouching. The end is still 42.
//! 6. **Resume.** A1 appends the write at position 43 again, with a new timestamp, because the closed timestamp may
//!    have passed the old one. The client gets its reply when that entry commits.
//!
//! # Invariants
//!
//! - The proposer selects the ends only after all replicas have promised, or every majority contains a non-blank
//!   replica that has promised. The ends therefore include every committed entry that still exists.
//! - A replica accepts ends only when it has all entries up to them.
//! - A writer starts a term only under its own ballot, and only if it has not promised a higher one. It commits nothing
//!   between terms.
//! - Suspicion affects only liveness. Sealing a healthy writer costs it a new term, but loses no write.
//!
//! A writer is suspected if it is silent, has lost data, or is *deaf*. A deaf writer sends heartbeats but receives nothing, so it can
//! neither commit its entries nor confirm its store after a restart. A writer that still exchanges messages with one neighbour is not
//! sealed, because that neighbour relays its entries and its closed timestamp (`sessions/relaying.rs`).
//!
//! Seals are also needed in two other cases. In the `joint` stage of a *move* (rebalancing), every writer's logs are
//! sealed under both the old and the new replica set. After a replica loses its data, all logs of its region are sealed
//! again before it votes.
//!
//! # Reading order
//!
//! 1. `replica/seals.rs`: the durable state for each shard and writer.
//! 2. This file: suspicion, and when a seal is due.
//! 3. `seal/proposer.rs`: one attempt to seal.
//! 4. `seal/acceptor.rs`: a replica's responses.
//! 5. `seal/rest.rs`: appending the rest again.
//!
//! `docs/internals/decisions/0030-a-log-is-sealed.md` gives the reasons, and the mutant that tests each rule.

mod acceptor;
mod proposer;
pub(super) mod rest;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::configuration::Stage;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::{
    REPLICA_HEARD_MS, REPLICA_SILENT_MS, SEAL_ATTEMPT_MS, SEAL_LOOK_MS, SEAL_TURN_MS,
};
use crate::message::{SealStep, Sealing, Tail};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::quorum::Committers;
use crate::replica::membership::Membership;
use crate::replica::peer::Peer;
use crate::replica::seals::{Seal, sealer};
use crate::replica::step::Step;
use crate::replica::{Replica, Standing, Timer};
use crate::version::Ballot;

/// The state of this node's attempts to seal the logs of its region.
#[derive(Debug, Default)]
pub(crate) struct Sealer {
    /// The attempts in progress, by writer.
    attempts: BTreeMap<NodeId, proposer::SealAttempt>,
    /// For each writer, the earliest time of the next attempt.
    pauses: BTreeMap<NodeId, Duration>,
    /// The writers that needed no action at the last check. The flag shows whether the writer was suspected to be dead then.
    idle: BTreeMap<NodeId, bool>,
    /// The time of the last check, or `None` if checks have not started. `awake_since` is when the last long pause of this process ended.
    checked_at: Option<Duration>,
    awake_since: Duration,
}

impl Membership {
    /// Marks a writer for the next check, because one of its seals has changed.
    pub(crate) fn recheck_seals_of(&mut self, writer: NodeId) {
        self.sealer.idle.remove(&writer);
    }

    /// Blocks new attempts for a writer for as long as one attempt may take.
    fn pause_seals(&mut self, writer: NodeId, now: Duration) {
        let until = now + Duration::from_millis(SEAL_ATTEMPT_MS);
        self.sealer.pauses.insert(writer, until);
    }

    /// Abandons all attempts in progress, and marks all writers for the next check.
    pub(crate) fn reset_sealer(&mut self) {
        (self.sealer.attempts, self.sealer.idle) = Default::default();
    }
}

/// Detecting unresponsive replicas in this region.
impl Replica {
    /// Whether a replica in this region is suspected to be dead.
    pub(crate) fn is_gone(&self, now: Duration, node: NodeId) -> bool {
        // A silent peer is suspected only after this process has run for long enough without a pause, because it could not hear the peer
        // while it was paused.
        let awake = Duration::from_millis(REPLICA_SILENT_MS);
        let long_awake = now >= self.membership.sealer.awake_since + awake;
        let is_unresponsive = |peer: &Peer| peer.is_gone(now) || self.is_deaf(now, peer);
        let gone = |peer: &Peer| peer.lost || (long_awake && is_unresponsive(peer));
        self.peers.get(&node).is_some_and(gone) || self.moves().gives_up(node)
    }

    /// Whether a connected peer has stopped echoing this node's heartbeats, and its closed timestamp has stopped too.
    fn is_deaf(&self, now: Duration, peer: &Peer) -> bool {
        peer.up
            && !peer.reachable(now)
            && self.is_report_late(peer.known_everywhere())
            && !self.rules.broken(Mutant::DeafWriterNotSealed)
    }

    /// Whether this node can hear a writer that the proposer suspects. If it can, it does not promise, so that one bad link cannot cause a
    /// seal.
    fn can_reach_suspect(&self, now: Duration, proposer: NodeId, writer: NodeId) -> bool {
        let heard = Duration::from_millis(REPLICA_HEARD_MS);
        let hears = match self.peers.get(&writer) {
            Some(peer) => {
                !peer.lost && peer.has_recent_message(now, heard) && !self.is_deaf(now, peer)
            }
            None => writer == self.me.node,
        };
        writer != proposer && proposer != self.me.node && hears
    }
}

/// Deciding when a seal is due.
impl Replica {
    /// Starts the periodic checks of this region's logs, if the region has several replicas of any shard.
    pub(crate) fn start_seal_checks(&mut self, step: &Step<'_>) {
        let (now, sealer) = (step.now.monotonic, &self.membership.sealer);
        if sealer.checked_at.is_none()
            && self
                .tally
                .examples()
                .any(|it| self.committers(it).is_some())
        {
            (
                self.membership.sealer.checked_at,
                self.membership.sealer.awake_since,
            ) = (Some(now), now);
            self.set_timer(now + Duration::from_millis(SEAL_LOOK_MS), Timer::Seals);
        }
    }

    /// Runs the periodic check, and starts the seals that are due.
    pub(crate) fn on_seal_timer(&mut self, step: &mut Step<'_>) {
        let (now, interval) = (step.now.monotonic, Duration::from_millis(SEAL_LOOK_MS));
        let sealer = &mut self.membership.sealer;
        if sealer
            .checked_at
            .replace(now)
            .is_some_and(|it| now > it + interval * 4)
        {
            // This node was paused itself, so the silence of its peers proves nothing.
            sealer.awake_since = now;
        }
        self.set_timer(now + interval, Timer::Seals);
        self.push_again(step);
        match self.is_lost() {
            true => self.abandon_rest(step),
            false => self.propose_rosters(step),
        }
        let near = self.peers.keys().copied().filter(|it| self.is_near(*it));
        for writer in near.chain([self.me.node]).collect::<Vec<_>>() {
            self.seal_writer_if_due(step, writer);
        }
    }

    /// Whether this node has a vote in sealing a writer's logs in a shard.
    fn votes_on_seal(&self, shard: ShardId, writer: NodeId) -> bool {
        let is_writer = self
            .shards
            .get(&shard)
            .is_some_and(|it| it.placement.writers().contains(writer));
        is_writer
            && !self.keeps_roster(shard)
            && match writer == self.me.node {
                true => self.committers(shard).is_some(),
                false => self.commits_for(shard, writer),
            }
    }

    /// Whether this node has a vote in sealing a writer's logs in a shard, and can cast that vote now.
    fn takes_part(&self, shard: ShardId, writer: NodeId) -> bool {
        self.votes_on_seal(shard, writer)
            && (self.remembers_promises(shard)
                || self.is_recovering_votes()
                || (writer == self.me.node && !self.is_lost()))
    }

    /// Whether a writer's logs still need a seal under both replica sets of the `joint` stage, so that the new set can continue without the
    /// old one.
    fn lacks_joint_seal(&self, shard: ShardId, writer: NodeId) -> bool {
        self.committers(shard).is_some_and(Committers::is_joint)
            && self.seal_of(shard, writer).chosen_in != Some(self.moves().since)
    }

    fn is_due(&self, shard: ShardId, writer: NodeId, is_gone: bool) -> bool {
        let seal = self.seal_of(shard, writer);
        match (writer == self.me.node, is_gone) {
            // A node that has lost data seals its own logs only while it is blank. Further seals would be useless: it counts as dead until
            // it votes, so its neighbours would seal any new term again.
            (true, _) if self.is_lost() => self.is_blank(shard, writer),
            (true, _) => !seal.is_open() || self.lacks_joint_seal(shard, writer),
            (false, true) => seal.chosen_in.is_none() || self.lacks_joint_seal(shard, writer),
            (false, false) => !seal.is_open(),
        }
    }

    fn seal_writer_if_due(&mut self, step: &mut Step<'_>, writer: NodeId) {
        let (now, sealer) = (step.now.monotonic, &self.membership.sealer);
        let (is_own, is_gone) = (writer == self.me.node, self.is_gone(now, writer));
        // After a restart, do not seal while this node is still waiting for peers to confirm that its store has lost no data. A new term
        // would then put this node's uncommitted entries into a new log.
        let is_in_doubt = matches!(self.membership.standing, Standing::Asking { .. })
            && now < self.membership.held_back.until;
        if sealer.idle.get(&writer) == Some(&is_gone)
            || sealer.pauses.get(&writer).is_some_and(|it| now < *it)
            || is_in_doubt
            || self.is_removed()
        {
            return;
        }
        let may_begin = |it: &ShardId| {
            self.takes_part(*it, writer) && (!is_gone || self.is_turn(now, *it, writer))
        };
        // One shard per replica set is enough for this check, and there may be thousands of shards.
        if !self.tally.examples().any(|it| may_begin(&it)) {
            return;
        }
        let due = self.shards.keys().copied();
        let mut due: Vec<ShardId> = due
            .filter(|it| self.votes_on_seal(*it, writer) && self.is_due(*it, writer, is_gone))
            .collect();
        if due.is_empty() {
            self.membership.sealer.attempts.remove(&writer);
            self.membership.sealer.idle.insert(writer, is_gone);
            return;
        }
        due.retain(may_begin);
        due.truncate(self.batches.sealed_shards);
        self.membership.pause_seals(writer, now);
        match is_own || is_gone {
            true if due.is_empty() => {}
            true => self.propose_seal(step, writer, &due),
            // The writer is reachable again, and may not know that it was sealed. Send it a rejection with the promised ballots, so that it
            // starts a new term.
            false => self.refuse_seal(step, writer, writer, Ballot::ZERO, &due),
        }
    }

    /// Whether this node should seal a dead writer's logs now. A majority of the replicas must be alive. Normally the first live replica
    /// proposes the seal. Each later replica waits longer, and usually finds the logs already sealed.
    fn is_turn(&self, now: Duration, shard: ShardId, writer: NodeId) -> bool {
        let Some(committers) = self.committers(shard) else {
            return false;
        };
        let answers =
            |node| node == self.me.node || self.peers.get(&node).is_some_and(|it| !it.is_gone(now));
        let before = committers.nodes().take_while(|it| *it != self.me.node);
        let before = before.filter(|it| !self.is_gone(now, *it)).count() as u32;
        committers.reached(|it| it != writer && answers(it))
            && self.is_gone(
                now.saturating_sub(Duration::from_millis(SEAL_TURN_MS) * before),
                writer,
            )
    }

    /// Handles a seal message from a replica in this region, which may be this node.
    pub(crate) fn on_seal(&mut self, step: &mut Step<'_>, from: NodeId, mut word: Sealing) {
        let writer = word.writer;
        word.tails
            .retain(|it| self.is_near(from) && self.takes_part(it.shard, writer));
        let is_own_attempt = word.ballot.origin == sealer(self.me.node);
        match word.step {
            SealStep::Prepare | SealStep::Accept | SealStep::Chosen if writer == self.me.node => {}
            SealStep::Prepare => self.on_seal_prepare(step, from, &word),
            SealStep::Accept => self.on_seal_accept(step, from, word),
            SealStep::Chosen => self.on_seal_chosen(step, &word),
            SealStep::Lacks if !is_own_attempt => self.promise_with_entries(step, from, &word),
            SealStep::Lacks => self.resend_accept_with_entries(step, from, &word),
            SealStep::Promised => self.on_seal_promised(step, from, word),
            SealStep::Accepted => self.on_seal_accepted(step, from, &word),
            SealStep::Refused => self.on_seal_refused(step, from, &word),
        }
    }
}

/// Seals during a move.
impl Replica {
    /// Whether the current stage cannot end until some logs of a shard are sealed. There are three reasons:
    ///
    /// - The shard still uses *rosters*, the predecessor of seals in stored format 1 (`roster.rs`), and the next stage needs seals.
    /// - In the `moved` stage, the new replica set must know all logs without the old set.
    /// - A force-removed writer's logs must end now, because no node waits for that writer after the move.
    pub(crate) fn stage_needs_seal(&self, shard: ShardId) -> bool {
        let Some(held) = self
            .shards
            .get(&shard)
            .filter(|it| it.placement.stage().is_some())
        else {
            return false;
        };
        let is_unsealed = |writer| match (writer == self.me.node, self.moves().gives_up(writer)) {
            (true, _) => self.lacks_joint_seal(shard, writer),
            (false, true) => {
                self.stage() > Some(Stage::Learning) && self.is_due(shard, writer, true)
            }
            (false, false) => false,
        };
        let mut writers = held.placement.writers().nodes();
        (self.keeps_roster(shard)
            || writers.any(|it| self.votes_on_seal(shard, it) && is_unsealed(it)))
            && !self.rules.broken(Mutant::MoveEndsUnsealed)
    }

    /// Adapts to changed replicas or roles of these shards. Deletes the seal of a node that has stopped being a writer, so that it starts
    /// from scratch if it returns.
    pub(crate) fn follow_writers(&mut self, step: &mut Step<'_>, changed: &[ShardId]) {
        for shard in changed {
            let Some(held) = self.shards.get_mut(shard) else {
                continue;
            };
            let former = held
                .seals
                .0
                .keys()
                .filter(|it| !held.placement.writers().contains(**it));
            let former: Vec<NodeId> = former.copied().collect();
            held.seals.0.retain(|node, _| !former.contains(node));
            if !former.is_empty() {
                step.store(Family::Meta, layout::seals(*shard), &held.seals);
            }
            if former.contains(&self.me.node) {
                // This node is no longer a writer because a move was rolled back. Discard the uncommitted entries that it logged as a new
                // replica. No client waits for them.
                self.take_all_rest(step, *shard);
            }
            for writer in former {
                self.cut_logs(step, writer, &Tail::of(*shard));
            }
        }
        self.membership.reset_sealer();
        self.start_seal_checks(step);
    }
}

/// Seals after a data loss.
impl Replica {
    /// Discards this store's promises and acceptances for seals, and promises a new ballot that is above all earlier ones. Returns that
    /// ballot. Until the store accepts a later ballot it is *blank*: its reports about a writer's logs prove nothing.
    pub(super) fn forget_seals(&mut self, step: &mut Step<'_>) -> Ballot {
        self.membership.reset_sealer();
        // Skip this for a store that replaced an intact store after an operator evicted the region. All replicas of an evicted region get
        // new stores, so their promises to each other are irrelevant.
        if self.membership.evicted.remembers || self.rules.broken(Mutant::ForgetsPromises) {
            return Ballot::ZERO;
        }
        self.abandon_rest(step);
        let promised = self.fresh_seal(step);
        for (shard, writer) in self.logs_with_seals() {
            if !self.keeps_roster(shard) {
                self.cut_logs(step, writer, &Tail::of(shard));
            }
            self.keep_seal(
                step,
                shard,
                writer,
                Seal {
                    promised,
                    ..Seal::default()
                },
            );
        }
        promised
    }

    /// The writers in this region, for each shard of which the region has several replicas.
    fn logs_with_seals(&self) -> Vec<(ShardId, NodeId)> {
        let shards = self
            .shards
            .iter()
            .filter(|it| self.committers(*it.0).is_some());
        let logs = shards
            .flat_map(|(shard, held)| held.placement.writers().nodes().map(|it| (*shard, it)));
        logs.filter(|it| self.is_near(it.1)).collect()
    }

    /// Whether this store may have forgotten entries of a writer's logs.
    fn is_blank(&self, shard: ShardId, writer: NodeId) -> bool {
        match self.membership.blank_below() {
            Some(ballot) => self.seal_of(shard, writer).accepted < ballot,
            None => !self.has_confirmed_logs(shard),
        }
    }

    /// Whether this store is still blank for any writer.
    pub(super) fn has_blanks(&self) -> bool {
        let mut logs = self.logs_with_seals().into_iter();
        logs.any(|(shard, writer)| {
            self.votes_on_seal(shard, writer) && self.is_blank(shard, writer)
        })
    }

    fn fresh_seal(&mut self, step: &Step<'_>) -> Ballot {
        Ballot {
            n: self.clock.tick(step.now).0,
            origin: sealer(self.me.node),
        }
    }
}
