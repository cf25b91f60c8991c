//! The coordinator of strong writes: queues operations, forms batches and runs attempts.
//!
//! Each row has a queue, from which the coordinator takes up to [`GROUP_OPERATIONS_MAX`] operations as one batch. It
//! proposes one such batch per row at a time. Batches that it has forwarded to the row's *owner*, the node that
//! proposes for a contended row (`combining.rs`), do not count.
//!
//! A batch is fixed once it has been proposed. The coordinator proposes it again under new ballots until it is chosen
//! or no request waits for it. The value records the recent batches of each proposer, so each batch takes effect once.
//!
//! [`Replica::begin_attempt`] selects the path of each attempt, in the order that the parent module lists. A batch is
//! delegated to each region at most once, and is not delegated again after the coordinator has backed off from a higher
//! ballot.
//!
//! A *path* is one of the ways to get a batch chosen. To *delegate* a batch is to have another region execute it, which saves a round trip
//! (`delegation.rs`). A *round* is one numbered exchange of requests and responses, and a *job* is a request in progress.

use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::{BACKOFF_MS_MAX, GROUP_OPERATIONS_MAX};
use crate::message::{Message, Receiver, Vote};
use crate::mutants::{Mutant, Rules};
use crate::port::Damaged;
use crate::quorum::Tally;
use crate::register::batches::recalls_any;
use crate::register::intent::IntentStep;
use crate::register::proposer::Eventual;
use crate::register::strong_value::Place;
use crate::register::{Action, Along, Attempt, Batch, Operation, Promise, StrongValue};
use crate::request::{Command, Level, Path, Reason, Request};
use crate::topology::{Topology, ValueType};
use crate::version::Ballot;

use crate::replica::admission::ttl_of;
use crate::replica::pending::{JobId, JobStage};
use crate::replica::step::Step;
use crate::replica::strong::StrongState;
use crate::replica::strong::open_batch::{BatchPhase, BatchProposal, Coordinator, OpenBatch};
use crate::replica::strong::reach::{REGION_GONE, Timeout, UNREACHABLE};
use crate::replica::strong::reserved_ballots::ProposalStart;
use crate::replica::{Replica, Timer};

impl StrongState {
    /// The current batch of a row. Unlike [`Replica::open_batch_mut`], it does not borrow the rest of the replica.
    fn open_batch_mut(&mut self, row: &Row) -> Option<&mut OpenBatch> {
        self.coordinators.get_mut(row)?.batch.as_mut()
    }
}

impl Replica {
    /// Begins a strong request.
    pub(crate) fn serve_strong(&mut self, step: &mut Step<'_>, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(row) = job.request.command.row().cloned() else {
            let (now, shard) = (step.now.monotonic, job.request.command.shard());
            // Without a quorum, the scan fails at once instead of waiting for the session's writes.
            return match self.covers_for(now, id, shard) || !self.voters_reachable(now, shard) {
                true => self.serve_strong_range(step, id),
                false => self.wait_for_session(step, id, shard),
            };
        };
        let (shard, mut seen) = (row.shard(), job.request.context.newest());
        // A read that has met a lock is proposed, because it must store a claim.
        let only_queries = job.request.command.is_read() && job.priority.is_none();
        if job
            .request
            .retry_of
            .is_some_and(|(_, level)| level != Level::Strong)
        {
            let why = "a retry must use the same consistency level as the first attempt";
            self.refuse(step, id, Reason::Invalid, why);
            return;
        }
        match &job.request.command {
            Command::Intent(
                _,
                IntentStep::Decide { published, .. } | IntentStep::Settle { published, .. },
            ) => seen = seen.max(published.newest()),
            Command::Intent(_, IntentStep::Publish(attempt, etag)) => {
                let is_served = self.publish_from_slot(step, id, &row, *attempt, etag.clone());
                if is_served {
                    return;
                }
            }
            _ => {}
        }
        if !self.voters_reachable(step.now.monotonic, shard) {
            self.refuse(step, id, Reason::QuorumUnreachable, UNREACHABLE);
            return;
        }
        if !self.covers_for(step.now.monotonic, id, shard) {
            self.wait_for_session(step, id, shard);
            return;
        }
        if let Err(refusal) = self.advance_clock(seen) {
            self.finish(step, id, Err(refusal));
            return;
        }
        self.withhold_lost_dependencies(step.now.monotonic, id);
        self.start_lifetimes(id);
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::CasFalseFromCache) && self.cas_false_from_cache(step, id, &row)
        {
            return;
        }
        if only_queries {
            self.begin_read(step, id, row);
        } else if !self.defer_finish(step, id, &row) {
            self.enqueue(step, id, row);
        }
    }

    /// Adds an operation to its row's queue. Rejects it if this region could not log the outcome, or if the queue is full.
    pub(crate) fn enqueue(&mut self, step: &mut Step<'_>, id: JobId, row: Row) {
        if !self.region_reachable(step.now.monotonic, row.shard()) {
            self.refuse(step, id, Reason::QuorumUnreachable, REGION_GONE);
            return;
        }
        self.plan_claim(step.now.monotonic, id, &row);
        let jobs = &self.jobs;
        let coordinator = self.strong.coordinators.entry(row.clone()).or_default();
        if coordinator.queue.len() >= self.batches.caps.row_queue {
            // Cancelled and expired requests must not occupy the queue.
            coordinator.queue.retain(|id| jobs.contains_key(id));
        }
        if coordinator.queue.len() >= self.batches.caps.row_queue {
            let why = "too many strong operations are queued for this key; retry later";
            self.refuse(step, id, Reason::Overloaded, why);
            return;
        }
        coordinator.queue.extend(self.strong.deferred.remove(&row));
        coordinator.queue.push_back(id);
        self.next_batch(step, &row);
    }

    /// Starts the row's next batch. A batch that came back from the owner goes before a new one.
    fn begin_batch(&mut self, step: &mut Step<'_>, row: &Row) {
        let number = self.clock.tick(step.now).0;
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return;
        };
        debug_assert!(
            coordinator.batch.is_none(),
            "a coordinator proposes one batch of its own per row at a time"
        );
        coordinator.attempts = 0;
        if let Some(back) = coordinator.back.pop_front() {
            coordinator.batch = Some(back);
            self.begin_attempt(step, row);
            return;
        }
        coordinator.begun += 1;
        coordinator.batch = Some(OpenBatch {
            number,
            ordinal: coordinator.begun,
            jobs: Vec::new(),
            operations: Vec::new(),
            proposed: false,
            is_void: false,
            handed: Vec::new(),
            delegates: Vec::new(),
            combiners: Vec::new(),
            refused: false,
            round: 0,
            round_ends: Duration::ZERO,
            timeout: Timeout::default(),
            round_trips: 0,
            phase: BatchPhase::Paused,
        });
        self.begin_attempt(step, row);
    }

    /// Adds the batches that other coordinators have forwarded to this node to the current batch. Also adds queued operations, unless the
    /// batch is already fixed.
    fn fill_batch(&mut self, row: &Row) {
        let (jobs, caps) = (&self.jobs, &self.batches.caps);
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return;
        };
        let Some(batch) = coordinator.batch.as_mut() else {
            return;
        };
        // A forwarded batch has its own ID, so it can join a batch that is already fixed.
        batch.add_forwarded(&mut coordinator.handed, caps.forwarded_groups);
        if batch.proposed {
            return;
        }
        let payload = |id: &JobId| jobs.get(id).map(|job| payload(&job.request.command));
        let mut bytes: usize = batch.jobs.iter().filter_map(payload).sum();
        while batch.jobs.len() < caps.group_operations && bytes < caps.group_bytes {
            let Some(id) = coordinator.queue.pop_front() else {
                break;
            };
            if let Some(more) = payload(&id) {
                bytes += more;
                batch.jobs.push(id);
            }
        }
        self.prune_batch(row);
    }

    /// Removes cancelled and expired requests from a batch that has not been proposed yet.
    pub(crate) fn prune_batch(&mut self, row: &Row) {
        let (jobs, topology, rules) = (&self.jobs, &self.topology, self.rules);
        let lifetime = |ttl| self.time.lifetime(ttl);
        if let Some(batch) = self.strong.open_batch_mut(row).filter(|g| !g.proposed) {
            batch.jobs.retain(|id| jobs.contains_key(id));
            let operation = |id: &JobId| {
                let job = jobs.get(id)?;
                Some(Operation {
                    priority: job.priority,
                    claim_extension_ms: job.claim_extension_ms,
                    ..operation_of(topology, &job.request, rules, lifetime)?
                })
            };
            batch.operations = batch.jobs.iter().filter_map(operation).collect();
        }
    }

    /// Fixes the operations of a batch before it leaves this node. From now on, each of them may take effect.
    pub(crate) fn fix_batch(&mut self, row: &Row) {
        let Some(batch) = self.open_batch_mut(row) else {
            return;
        };
        debug_assert!(
            batch.operations.len() <= GROUP_OPERATIONS_MAX,
            "a batch stays within the size that delegates and owners accept"
        );
        batch.proposed = true;
        for id in batch.jobs.clone() {
            self.begun(id);
        }
    }

    /// Stops proposing the batches that no client waits for. They may already have taken effect.
    fn drop_abandoned(&mut self, now: Duration, row: &Row) {
        let jobs = &self.jobs;
        let Some(batch) = self.strong.open_batch_mut(row) else {
            return;
        };
        batch.handed.retain(|handed| now < handed.until);
        if !batch.jobs.iter().any(|id| jobs.contains_key(id)) {
            batch.jobs.clear();
            batch.operations.clear();
        }
    }

    /// Starts an attempt to get the row's batch chosen, on the first path that applies.
    pub(crate) fn begin_attempt(&mut self, step: &mut Step<'_>, row: &Row) {
        self.fill_batch(row);
        self.drop_abandoned(step.now.monotonic, row);
        let waits = |batch: &OpenBatch| !(batch.handed.is_empty() && batch.jobs.is_empty());
        if !self.open_batch(row).is_some_and(waits) {
            self.close_batch(step, row);
            return;
        }
        let begun = self.begin_combining(step, row)
            || self.begin_with_reserved_ballot(step, row)
            || self.begin_delegation(step, row);
        if begun {
            return;
        }
        let ballot = self.fresh_ballot(step);
        let round = self.next_round_for(step, row);
        if let Some(batch) = self.open_batch_mut(row) {
            batch.phase = BatchPhase::Prepare(Attempt::new(ballot));
            batch.round_trips = batch.round_trips.saturating_add(1);
        }
        let vote = self.vote(row, round);
        self.send_to_voters(step, row.shard(), &Message::Prepare { vote, ballot });
    }

    /// Ends a finished or abandoned batch, and starts the next one if there is any.
    fn close_batch(&mut self, step: &mut Step<'_>, row: &Row) {
        let batch = self
            .strong
            .coordinators
            .get_mut(row)
            .and_then(|c| c.batch.take());
        if let Some(batch) = batch {
            self.end_attempt(row, batch.round, batch.round_ends);
        }
        self.next_batch(step, row);
    }

    /// Starts the next batch, or removes an idle coordinator. Does nothing if a batch is already running, for example
    /// because a resumed request has started it.
    pub(crate) fn next_batch(&mut self, step: &mut Step<'_>, row: &Row) {
        if self.open_batch(row).is_none() {
            self.release_links(row);
            self.wake_waiting_rows(step);
        }
        self.start_next_batch(step, row);
    }

    /// Like [`Replica::next_batch`], but keeps the share of the links that the row has just been given.
    pub(super) fn start_next_batch(&mut self, step: &mut Step<'_>, row: &Row) {
        let now = step.now.monotonic;
        let free = self.strong.coordinators.get(row).filter(|c| c.is_free(now));
        let Some(coordinator) = free else {
            return;
        };
        if coordinator.has_pending_work() {
            if self.admit_batch(step, row) {
                self.begin_batch(step, row);
            }
        } else if coordinator.away.is_empty() {
            self.release_links(row);
            self.strong.coordinators.remove(row);
        }
    }

    pub(crate) fn open_batch(&self, row: &Row) -> Option<&OpenBatch> {
        self.strong.coordinators.get(row)?.batch.as_ref()
    }

    pub(crate) fn open_batch_mut(&mut self, row: &Row) -> Option<&mut OpenBatch> {
        self.strong.open_batch_mut(row)
    }

    /// Starts a new round for the row's batch, with the default timeout.
    fn next_round_for(&mut self, step: &Step<'_>, row: &Row) -> u64 {
        let attempts = self.strong.coordinators.get(row).map_or(0, |c| c.attempts);
        let patience = self.attempt_timeout(step.now.monotonic, row.shard(), attempts);
        self.next_round_within(step, row, patience)
    }

    /// Starts a new round for the row's batch, with the timeout `patience`.
    pub(crate) fn next_round_within(
        &mut self,
        step: &Step<'_>,
        row: &Row,
        patience: Duration,
    ) -> u64 {
        let round = self.fresh_round();
        self.set_timer(
            step.now.monotonic + patience,
            Timer::Attempt(row.clone(), round),
        );
        self.strong.proposals.insert(round, row.clone());
        if let Some(batch) = self.open_batch_mut(row) {
            batch.timeout = Timeout::new(step.now.monotonic, patience);
            let old = std::mem::replace(&mut batch.round, round);
            let ends = std::mem::replace(&mut batch.round_ends, step.now.monotonic + patience);
            self.end_attempt(row, old, ends);
        }
        round
    }

    /// Ends a round, so that further responses are ignored. Also removes the round's timer, which is due at `at` and
    /// would wake the node needlessly.
    pub(crate) fn end_attempt(&mut self, row: &Row, round: u64, at: Duration) {
        self.strong.proposals.remove(&round);
        self.timers
            .remove(&(at, Timer::Attempt(row.clone(), round)));
    }

    /// Builds the header that identifies a round in requests and responses.
    pub(crate) fn vote(&self, row: &Row, round: u64) -> Vote {
        let held = self.shards.get(&row.shard());
        Vote {
            row: row.clone(),
            epoch: held.map_or_else(Default::default, |held| held.epoch),
            round,
        }
    }

    /// Sends a request to every voter of a shard, including this node.
    pub(crate) fn send_to_voters(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        message: &Message,
    ) {
        let held = self.shards.get(&shard);
        let voters: Vec<NodeId> = held.map_or_else(Vec::new, |h| h.voters().nodes().collect());
        for node in voters {
            self.send_to_voter(step, node, message.clone());
        }
    }

    /// Like [`Replica::send_to_voters`], but sends only one message to each other region. Its receiver, the *relay*, passes it on within
    /// that region.
    fn send_to_voting_regions(&mut self, step: &mut Step<'_>, shard: ShardId, message: &Message) {
        let held = self.shards.get(&shard);
        let regions = held.map(|held| held.voters().regions().clone());
        for (region, nodes) in regions.into_iter().flatten() {
            if region == self.me.region {
                for node in nodes {
                    self.send_to_voter(step, node, message.clone());
                }
            } else {
                let receivers = nodes.into_iter().map(|node| Receiver { node, place: None });
                self.send_to_region(step, receivers.collect(), message);
            }
        }
    }

    pub(crate) fn send_to_voter(&mut self, step: &mut Step<'_>, node: NodeId, message: Message) {
        match node == self.me.node {
            // This node votes in the current step, and the vote counts once it is durable.
            true => self.on_vote_message(step, node, message),
            false => self.send(step, node, message),
        }
    }

    /// Counts a promise, and proposes a value once a quorum has promised.
    pub(crate) fn on_promised(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: &Vote,
        ballot: Ballot,
        promise: Promise,
    ) {
        let rules = self.rules;
        let Some(row) = self.strong.proposals.get(&vote.round).cloned() else {
            return;
        };
        let Some(voters) = self.shards.get(&row.shard()).map(|h| h.voters()) else {
            return;
        };
        let Some(batch) = self.strong.open_batch_mut(&row) else {
            return;
        };
        let BatchPhase::Prepare(attempt) = &mut batch.phase else {
            return;
        };
        if attempt.ballot != ballot {
            return;
        }
        let Some(base) = attempt.promise(from, promise, voters, rules) else {
            return;
        };
        let opening = ProposalStart {
            ballot,
            // Ask the acceptors to promise the ballot directly after this one, for this node's next write (`reserved_ballots.rs`). A higher
            // ballot could block a proposer that has started in the meantime.
            next: ballot.following(),
            path: Path::Prepared,
        };
        self.propose(step, &row, opening, base);
    }

    /// Applies the batch to `base`, the row's current value, and asks the voters to accept the result and to promise the next ballot.
    pub(crate) fn propose(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        opening: ProposalStart,
        mut base: crate::register::Base,
    ) {
        if !self.may_propose(step, row) {
            return;
        }
        let ProposalStart { ballot, next, path } = opening;
        let blind = path == Path::Repeated && self.rules.broken(Mutant::KeptWithoutView);
        if !blind && let Err(damage) = self.absorb_own(step, row, &mut base) {
            self.refuse_damaged(step, row, damage);
            return;
        }
        if base.absorbed {
            self.strong.dependencies.note_absorbed();
        }
        // Remove the requests that have timed out, because their clients were told that nothing was applied.
        self.prune_batch(row);
        let batches = self.batches(row);
        if batches.is_empty() {
            self.close_batch(step, row);
            return;
        }
        base.absorb_batches(&batches, self.rules);
        let place = self.place(step, row, ballot);
        #[cfg(feature = "mutants")]
        let mutation = self.proposal_mutation(row, &base, place);
        let Some(batch) = self.open_batch_mut(row) else {
            return;
        };
        note_batches(step, &base.value, &batches);
        let absorbed = base.absorbed;
        let (value, outcomes) = base.apply_batches(&batches, place);
        batch.phase = BatchPhase::Accept(BatchProposal {
            ballot,
            value: value.clone(),
            outcomes,
            votes: Tally::default(),
            absorbed,
            moment: place.hlc,
            path,
            along: Some(Along::new(next)),
        });
        batch.round_trips = batch.round_trips.saturating_add(1);
        #[cfg(feature = "mutants")]
        if self.apply_proposal_mutation(step, row, &mutation) {
            return;
        }
        self.fix_batch(row);
        let round = self.next_round_for(step, row);
        let vote = self.vote(row, round);
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::CombinedBeforeChosen) {
            self.answer_forwarded_batches_early(step, row);
        }
        let accept = Message::Accept {
            vote,
            ballot,
            value,
            next: Some(next),
        };
        self.send_accept_request(step, row, &accept);
        #[cfg(feature = "mutants")]
        self.send_second_proposal(step, row, accept, mutation);
    }

    pub(super) fn send_accept_request(&mut self, step: &mut Step<'_>, row: &Row, accept: &Message) {
        let tried = self
            .strong
            .coordinators
            .get(row)
            .is_some_and(|c| c.attempts > 0);
        match tried {
            false => self.send_to_voting_regions(step, row.shard(), accept),
            // A relay may have failed, so later attempts contact each voter directly.
            true => self.send_to_voters(step, row.shard(), accept),
        }
    }

    /// Merges this node's eventual writes to the row into `base`. The quorum's promises may lack those writes, because this node need not
    /// be part of the quorum.
    fn absorb_own(
        &self,
        step: &mut Step<'_>,
        row: &Row,
        base: &mut crate::register::Base,
    ) -> Result<(), Damaged> {
        if let Some(own) = self.own_eventual(step, row)? {
            base.absorb(&own, self.rules);
        }
        if base.absorbed {
            step.note(Note::Absorbed);
        }
        Ok(())
    }

    /// The row's state from the log entries that this node has applied, including eventual writes. A session may depend on that state.
    fn own_eventual(&self, step: &Step<'_>, row: &Row) -> Result<Option<Eventual>, Damaged> {
        let record = self.read_for_reply(step, row)?;
        Ok(record.map(|record| Eventual {
            context: record.context(),
            state: record.state,
        }))
    }

    /// The batches to propose under the next ballot: the local batch if it has operations, followed by the forwarded batches.
    pub(crate) fn batches(&self, row: &Row) -> Vec<Batch> {
        let Some(batch) = self.open_batch(row) else {
            return Vec::new();
        };
        let own = Some(self.own_batch(row, batch));
        let own = own.filter(|own| !own.operations.is_empty());
        let handed = batch.handed.iter().map(|handed| handed.batch.clone());
        own.into_iter().chain(handed).collect()
    }

    /// Builds the `Batch` for local operations, without the row's eventual state.
    pub(crate) fn own_batch(&self, row: &Row, batch: &OpenBatch) -> Batch {
        let oldest = self
            .strong
            .coordinators
            .get(row)
            .and_then(Coordinator::oldest);
        Batch {
            proposer: self.own_proposer(),
            group: batch.number,
            oldest: oldest.unwrap_or(batch.number),
            operations: batch.operations.clone(),
            eventual: None,
        }
    }

    /// The parameters for applying batches to a row under this ballot.
    pub(crate) fn place(&mut self, step: &Step<'_>, row: &Row, ballot: Ballot) -> Place {
        let value_type = self.topology.holds(row);
        Place {
            ballot,
            hlc: self.clock.tick(step.now),
            value_type: value_type.unwrap_or(ValueType::Register),
            floor: self.watermark_of(row.shard()),
            dedup_sessions: self.batches.caps.strong_sessions,
            is_regional: self.is_regional(row.shard()),
            rules: self.rules,
        }
    }

    /// Counts an acceptance of this coordinator's proposal.
    pub(crate) fn on_proposal_accepted(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        row: &Row,
        ballot: Ballot,
        along: bool,
    ) {
        let Some(voters) = self.shards.get(&row.shard()).map(|h| h.voters()) else {
            return;
        };
        let Some(batch) = self.strong.open_batch_mut(row) else {
            return;
        };
        let BatchPhase::Accept(proposal) = &mut batch.phase else {
            return;
        };
        if proposal.ballot != ballot || !proposal.votes.count(from) {
            return;
        }
        if let Some(next) = proposal.along.as_mut().filter(|_| along) {
            next.count(from);
        }
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::RelayCountsForAll) {
            super::mutants::count_remote_region(&mut proposal.votes, voters, from, self.me.region);
        }
        if proposal.votes.reached(voters) {
            self.on_chosen(step, row);
        }
    }

    /// Completes a batch whose value is chosen, and starts the next batch.
    pub(crate) fn on_chosen(&mut self, step: &mut Step<'_>, row: &Row) {
        let Some(batch) = self
            .strong
            .coordinators
            .get_mut(row)
            .and_then(|c| c.batch.take())
        else {
            return;
        };
        debug_assert!(
            batch.proposed || self.rules.has_mutant(),
            "a batch is fixed before it is chosen"
        );
        debug_assert!(
            match (&batch.phase, self.shards.get(&row.shard())) {
                (BatchPhase::Accept(proposal), Some(held)) => proposal.votes.reached(held.voters()),
                _ => false,
            } || self.rules.has_mutant(),
            "a value is chosen only when a quorum has accepted it"
        );
        self.reserve_ballot(step.now.monotonic, row, &batch);
        self.conclude(step, row, &batch);
        self.next_batch(step, row);
    }

    /// Logs the value of a chosen batch, and replies once the entry is durable.
    pub(crate) fn conclude(&mut self, step: &mut Step<'_>, row: &Row, batch: &OpenBatch) {
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            coordinator.reclaims = 0;
        }
        self.end_attempt(row, batch.round, batch.round_ends);
        if let BatchPhase::Accept(proposal) = &batch.phase {
            self.strong.settling.note_chosen(row, proposal.ballot);
            self.answer_batch(step, row, batch, proposal);
            self.answer_forwarded_batches(step, row, batch, proposal);
            #[cfg(feature = "mutants")]
            if self.rules.broken(Mutant::ViewJoinedAtCommit) {
                self.broadcast_chosen(step, row, proposal);
            }
        }
    }

    /// Handles the rejection of a proposal by an acceptor that has promised a higher ballot. Forwards the batch to that
    /// ballot's proposer, or retries with a new ballot, usually after a backoff.
    pub(crate) fn on_proposal_refused(&mut self, step: &mut Step<'_>, row: &Row, promised: Ballot) {
        step.note(Note::Nacked);
        // Ballots are clock values, so this puts the next ballot above the competing one.
        let _ = self.clock.adopt(Hlc(promised.n));
        if self.yields(step, row, promised) && self.begin_combining(step, row) {
            return;
        }
        let idle = |batch: &OpenBatch| batch.jobs.is_empty() && batch.handed.is_empty();
        if self.open_batch(row).is_some_and(idle) {
            self.close_batch(step, row);
            return;
        }
        let round_trip = self.quorum_round_trip(step.now.monotonic, row.shard());
        let skips_backoff = self.skips_backoff(step.now.monotonic, row, promised);
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return;
        };
        let Some(batch) = &mut coordinator.batch else {
            return;
        };
        batch.refused = true;
        if skips_backoff {
            coordinator.attempts += 1;
            self.begin_attempt(step, row);
            return;
        }
        batch.phase = BatchPhase::Paused;
        let (round, ends) = (batch.round, batch.round_ends);
        let doublings = coordinator.attempts.min(4);
        coordinator.attempts += 1;
        self.end_attempt(row, round, ends);
        let pause = round_trip.max(Duration::from_millis(1)) * 2u32.pow(doublings);
        let pause = pause.min(Duration::from_millis(BACKOFF_MS_MAX));
        let pause = self.random.jitter(pause);
        self.set_timer(step.now.monotonic + pause, Timer::Retry(row.clone()));
    }

    /// Resumes a row's coordinator after a pause.
    pub(crate) fn on_retry_timer(&mut self, step: &mut Step<'_>, row: &Row) {
        let paused = self
            .open_batch_mut(row)
            .is_some_and(|batch| matches!(batch.phase, BatchPhase::Paused));
        match paused {
            true => self.begin_attempt(step, row),
            false => self.next_batch(step, row),
        }
    }

    /// Handles the timeout of a round, usually by starting an attempt with a new ballot.
    pub(crate) fn on_attempt_timer(&mut self, step: &mut Step<'_>, row: &Row, round: u64) {
        if self.extend_round(step.now.monotonic, row, round)
            || self.resend_to_owner(step, row, round)
            || self.reclaim_after_timeout(step, row, round)
        {
            return;
        }
        if self.strong.proposals.contains_key(&round) {
            self.note_delegation_timeout(step, row);
            let accepting = |batch: &OpenBatch| matches!(batch.phase, BatchPhase::Accept(_));
            if self.open_batch(row).is_some_and(accepting) {
                self.avoid_relays(step);
            }
            if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
                coordinator.attempts += 1;
            }
            self.begin_attempt(step, row);
        }
    }

    /// Extends a round that has timed out, if its messages may still be in queues. Returns whether it did.
    fn extend_round(&mut self, now: Duration, row: &Row, round: u64) -> bool {
        let Some(coordinator) = self.strong.coordinators.get(row) else {
            return false;
        };
        let mut batches = coordinator.batch.iter().chain(&coordinator.away);
        let ends = match batches.find(|it| it.round == round) {
            Some(batch) => match &batch.phase {
                BatchPhase::Delegate(_, route) => self.delegation_ends(now, route),
                BatchPhase::Paused => return false,
                BatchPhase::Combine(owner) => {
                    self.owner_round_ends(now, batch.timeout, row, *owner)
                }
                _ => self.timeout_ends(now, batch.timeout, &[row.shard()]),
            },
            None => return false,
        };
        if ends <= now {
            return false;
        }
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            let batches = coordinator.batch.iter_mut().chain(&mut coordinator.away);
            for batch in batches.filter(|it| it.round == round) {
                batch.round_ends = ends;
            }
        }
        self.set_timer(ends, Timer::Attempt(row.clone(), round));
        true
    }

    /// Restarts the proposals in a shard with new ballots, after the shard's voters have changed or one of them has recovered lost votes.
    pub(crate) fn restart_proposals(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let rows: Vec<Row> = self
            .strong
            .coordinators
            .keys()
            .filter(|row| row.shard() == shard)
            .cloned()
            .collect();
        for row in rows {
            self.reclaim_batches(step, &row, None);
            self.begin_attempt(step, &row);
        }
    }

    /// Removes a row's coordinator, and returns the jobs that were waiting for it.
    pub(crate) fn abandon(&mut self, row: &Row) -> Vec<JobId> {
        self.release_links(row);
        let Some(coordinator) = self.strong.coordinators.remove(row) else {
            return Vec::new();
        };
        let mut jobs = Vec::from(coordinator.queue);
        let batches = coordinator.batch.into_iter().chain(coordinator.away);
        for batch in batches.chain(coordinator.back) {
            self.end_attempt(row, batch.round, batch.round_ends);
            jobs.extend(batch.jobs);
        }
        jobs
    }

    /// Whether a strong operation was proposed and may take effect.
    pub(crate) fn may_be_applied(&self, id: JobId) -> bool {
        let job = self.jobs.get(&id);
        job.is_some_and(|job| job.stage == JobStage::Begun && !job.request.command.is_read())
    }
}

/// The number of bytes that a strong operation writes.
pub(super) fn payload(command: &Command) -> usize {
    match command {
        Command::Put(_, value)
        | Command::CompareAndSet(_, _, Some(value))
        | Command::Replace(_, _, Some(value)) => value.len(),
        Command::Alter(_, alteration) => alteration.size(),
        Command::Intent(_, step) => step.size(),
        _ => 0,
    }
}

/// The strong operation of a request. If `resets` is set, a delete of a counter records the totals that it observed, which cancels them
/// (`value/counter.rs`). Otherwise, the delete subtracts the counter's current value. `lifetime` converts a time to live to cluster time.
pub(super) fn operation_of(
    topology: &Topology,
    request: &Request,
    rules: Rules,
    lifetime: impl Fn(Duration) -> Duration,
) -> Option<Operation> {
    let action = match &request.command {
        Command::Get(_) | Command::Intent(_, IntentStep::Read) => Action::Read,
        Command::Intent(_, IntentStep::Prepare(prepare)) => {
            let mut prepare = prepare.clone();
            for version in prepare.versions.iter_mut().filter(|it| it.ttl_ms > 0) {
                version.ttl_ms = lifetime(Duration::from_millis(version.ttl_ms)).as_millis() as u64;
            }
            Action::Intent(IntentStep::Prepare(prepare))
        }
        Command::Intent(_, step) => Action::Intent(step.clone()),
        Command::Put(_, value) => Action::Put(value.clone()),
        Command::Delete(row)
            if topology.holds(row) == Some(ValueType::Counter)
                && !rules.broken(Mutant::CounterDeleteSubtracts) =>
        {
            Action::RemoveElement
        }
        Command::Delete(_) => Action::Delete,
        Command::Touch(_) => Action::Touch,
        Command::Replace(_, seen, value) => Action::Replace(seen.clone(), value.clone()),
        Command::CompareAndSet(_, expect, update) => {
            Action::CompareAndSet(expect.clone(), update.clone())
        }
        Command::Alter(_, alteration) => Action::Alter(alteration.clone()),
        Command::Increment(_, amount) => Action::Increment(*amount),
        Command::AddElement(_) => Action::AddElement,
        Command::RemoveElement(_) => Action::RemoveElement,
        Command::AddItem(_, item) => Action::AddItem(item.clone()),
        Command::Atomic(..)
        | Command::Merge(..)
        | Command::GetState(_)
        | Command::Copy(..)
        | Command::Scan(_)
        | Command::QueryIndex(_) => return None,
    };
    Some(Operation {
        request: request.request_id,
        deps: request.context.clone(),
        ttl: ttl_of(topology, request).map(lifetime),
        keeps_ttl: request.keeps_ttl,
        ..Operation::new(action)
    })
}

/// Reports the rare code paths that a proposal takes: a deduplicated retry, or several operations in one batch.
fn note_batches(step: &mut Step<'_>, base: &StrongValue, batches: &[Batch]) {
    if recalls_any(base, batches) {
        step.note(Note::RequestRecalled);
    }
    if batches.iter().any(|batch| batch.operations.len() > 1) {
        step.note(Note::OperationsShared);
    }
}
