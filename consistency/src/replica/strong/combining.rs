//! Combining: one coordinator proposes the batches of all coordinators of a contended row.
//!
//! Competing proposers can invalidate each other's ballots indefinitely. A coordinator whose proposal is rejected
//! therefore forwards its batch to the node with the higher ballot, the row's *owner*. The owner combines the forwarded
//! batches with its own under its next ballot, and returns the chosen value. The forwarding coordinator logs that value
//! in its own region and replies as if it had proposed the batch. A row that all regions write thus has one proposer,
//! each ballot serves all waiting batches, and no coordinator starves.
//!
//! The choice of the proposer costs time if it is wrong, but does not affect safety. A batch keeps its ID, and
//! takes effect once regardless of its proposer (`register/batches.rs`). `late_batches.rs` handles copies that arrive after the row
//! was collected.
//!
//! If the owner does not respond, the coordinator *reclaims* the batch and proposes it itself. That preempts an owner that is merely slow,
//! and with many coordinators no ballot would ever last long enough. Round-trip times cannot show that an owner is slow, because they omit
//! its syncs and retries. A coordinator therefore waits for seconds while it hears from the owner, and twice as long after each reclaim.
//!
//! A rejected coordinator yields to the owner unless it is much nearer to its quorum than the owner is. In that case it
//! first retries, and yields only if its retries also fail: the owner may never be rejected, because a delegation takes
//! one round trip and a retry takes two.
//!
//! A coordinator that holds forwarded batches yields only to an owner that ranks before it, by distance to a quorum and
//! then by node ID. It returns those batches, and their coordinators forward them to the new owner. When two owners
//! compete, one of them therefore yields, and returned batches move only toward the highest-ranked owner. A node that has
//! yielded to a higher-ranked owner also returns the batches that arrive later.
//!
//! An owner normally ends its role when it has no further batches. On a slow link, it stays the owner while the row has claims. The waiting
//! requests will return, and their competing ballots would take most of their deadlines.
//!
//! A *batch* is the strong operations on one row that a coordinator proposes together. A *round* is one numbered exchange of requests and
//! responses.

use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, Row, RowMap};
use crate::limits::transactions::CLAIM_UNITS;
use crate::limits::{
    COMBINE_BYTES_MAX, GROUP_OPERATIONS_MAX, GROUPS_AWAY_MAX, HANDED_FOR_MS, HEARTBEAT_IDLE_MS,
    OWNER_ASKED_MAX, OWNER_ATTEMPTS_MAX, OWNER_KEPT_MS, OWNER_RANK_MS, OWNER_WAIT_MS,
};
use crate::message::{Message, Vote};
use crate::register::{Batch, Combined, Executed};
use crate::request::Path;
use crate::version::{Ballot, Origin};

use crate::replica::step::Step;
use crate::replica::strong::acceptor::unreported;
use crate::replica::strong::delegation::bytes_of;
use crate::replica::strong::open_batch::{BatchPhase, BatchProposal, Coordinator, OpenBatch};
use crate::replica::strong::reach::Timeout;
use crate::replica::{Replica, Timer};

/// Retries of a batch after which its coordinator also yields to a distant owner.
const RETRIES_BEFORE_DISTANT_OWNER: u32 = 2;

/// The first wait for an owner that is not silent lasts at least this many timeouts, which grow with the round trips.
const OWNER_WAIT_TIMEOUTS: u32 = 4;

/// How often the wait for an owner can double. A longer wait would let an owner that never succeeds stall the row.
const OWNER_WAIT_DOUBLINGS: u32 = 2;

/// A node's distance from its quorum, for the choice of an owner. Longer round trips result from overload. They vary so much that the
/// nodes would not agree on their order.
fn distance(round_trip: Duration) -> Duration {
    round_trip.min(Duration::from_millis(300))
}

/// A batch that another coordinator has forwarded to this node.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedBatch {
    pub(crate) from: NodeId,
    /// The sender's round. If the sender has repeated its request, this is the newest round.
    vote: Vote,
    pub(crate) batch: Batch,
    /// The number of round trips that the local batch had already made when this batch joined it.
    pub(crate) joined: u8,
    /// The time at which the batch is dropped. By then, its coordinator has proposed or abandoned it.
    pub(crate) until: Duration,
}

/// A ballot of the owner of each recently contended row, and the time at which that hint expires.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    rows: RowMap<(Ballot, Duration)>,
}

impl Owners {
    fn of(&self, row: &Row, now: Duration) -> Option<Ballot> {
        let (owner, until) = self.rows.get(row)?;
        (now < *until).then_some(*owner)
    }

    fn keep(&mut self, row: &Row, owner: Ballot, now: Duration, most: usize) {
        if self.rows.is_full(most) {
            self.rows.retain(|_, (_, until)| now < *until);
        }
        // An owner is only a hint, so it can be omitted when the table is full.
        if !self.rows.is_full(most) || self.rows.contains_key(row) {
            let until = now + Duration::from_millis(OWNER_KEPT_MS);
            self.rows.insert(row, (owner, until));
        }
    }

    /// Keeps the hint while a batch waits for this owner or a request waits for the row, which it does until `timeout_at`.
    fn renew(&mut self, row: &Row, owner: NodeId, timeout_at: Duration) {
        if let Some((_, until)) = self
            .rows
            .get_mut(row)
            .filter(|it| it.0.origin.node == owner)
        {
            *until = timeout_at + Duration::from_millis(OWNER_KEPT_MS);
        }
    }

    fn forget(&mut self, row: &Row) {
        self.rows.remove(row);
    }
}

impl Replica {
    /// Decides whether to yield a row to the proposer of the competing ballot `promised`. If so, records that node as the owner.
    pub(crate) fn yields(&mut self, step: &mut Step<'_>, row: &Row, promised: Ballot) -> bool {
        let now = step.now.monotonic;
        let owner = promised.origin.node;
        if !self.is_suitable_owner(now, row, owner) {
            return false;
        }
        let combines = |batch: &OpenBatch| !batch.handed.is_empty();
        if self.open_batch(row).is_some_and(combines) {
            if !self.ranks_before(now, owner) {
                return false;
            }
            self.return_forwarded_batches(step, row, |_| promised);
        }
        let Some(batch) = self.open_batch_mut(row) else {
            return false;
        };
        // The owner's ballot shows that it is alive, so allow this batch to be forwarded to it again, even if an earlier request to it
        // timed out.
        batch.combiners.retain(|tried| *tried != owner);
        self.strong
            .owners
            .keep(row, promised, now, self.batches.caps.owners);
        true
    }

    /// Whether batches may be forwarded to `owner`. It must be reachable, and vote on the same register. Unless the row's batch keeps failing
    /// here, it must also not be much farther from its quorum than this node is.
    fn is_suitable_owner(&self, now: Duration, row: &Row, owner: NodeId) -> bool {
        // A collection of tombstones can leave the ballot of another region as a promise.
        let peer = self.peers.get(&owner);
        let Some(peer) = peer.filter(|_| !self.votes_apart(row.shard(), owner)) else {
            return false;
        };
        let own = self.regions_round_trip(now);
        let near = |theirs: Duration| own.is_none_or(|own| distance(theirs) <= own * 5 / 4);
        let coordinator = self.strong.coordinators.get(row);
        let is_starving = coordinator.is_some_and(|it| it.attempts >= RETRIES_BEFORE_DISTANT_OWNER);
        let suits = peer.quorum.is_some_and(|it| is_starving || near(it));
        peer.is_voting(now) && suits && self.may_delegate()
    }

    /// Whether an owner ranks before this node: it is nearer to its quorum, or equally near with a lower ID. All nodes see
    /// nearly the same order, so two owners never yield to each other for long.
    pub(crate) fn ranks_before(&self, now: Duration, owner: NodeId) -> bool {
        let near = |quorum: Duration| distance(quorum).as_millis() / OWNER_RANK_MS;
        let theirs = self.peers.get(&owner).and_then(|peer| peer.quorum);
        let theirs = theirs.map(|quorum| (near(quorum), owner));
        let own = self.regions_round_trip(now);
        let own = own.map(|quorum| (near(quorum), self.me.node));
        theirs.is_some_and(|theirs| own.is_none_or(|own| theirs < own))
    }

    /// Whether this node retries without backoff after a rejection. It does if it holds forwarded batches and outranks the
    /// competing proposer, which will yield when its own ballot is rejected.
    pub(crate) fn skips_backoff(&self, now: Duration, row: &Row, promised: Ballot) -> bool {
        let combines = |batch: &OpenBatch| !batch.handed.is_empty();
        let attempts = self
            .strong
            .coordinators
            .get(row)
            .map_or(0, |it| it.attempts);
        self.open_batch(row).is_some_and(combines)
            && attempts < OWNER_ATTEMPTS_MAX
            && !self.ranks_before(now, promised.origin.node)
    }

    /// Returns all forwarded batches to their coordinators, which should propose them.
    pub(super) fn return_batches_to_senders(&mut self, step: &mut Step<'_>, row: &Row) {
        self.return_forwarded_batches(step, row, |origin| Ballot { n: 1, origin });
    }

    /// Returns all forwarded batches. For each coordinator, `winner` gives a ballot of the node to which it should send its batch.
    fn return_forwarded_batches(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        winner: impl Fn(Origin) -> Ballot,
    ) {
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return;
        };
        let mut handed = std::mem::take(&mut coordinator.handed);
        if let Some(batch) = &mut coordinator.batch {
            handed.append(&mut batch.handed);
        }
        for forwarded in handed {
            let promised = winner(forwarded.batch.proposer);
            self.return_batch(step, forwarded.from, forwarded.vote, promised);
        }
    }

    /// Returns a forwarded batch to its coordinator. `promised` is a ballot of the node that should propose the batch.
    pub(super) fn return_batch(
        &mut self,
        step: &mut Step<'_>,
        coordinator: NodeId,
        vote: Vote,
        promised: Ballot,
    ) {
        let rejection = Message::Nack {
            vote,
            ballot: Ballot::ZERO,
            promised,
        };
        self.send(step, coordinator, rejection);
    }

    /// Handles a batch that the owner has returned, and makes the proposer of `promised` the new owner. Returns `false` if
    /// the round does not belong to a forwarded batch.
    pub(crate) fn on_batch_returned(
        &mut self,
        step: &mut Step<'_>,
        vote: &Vote,
        promised: Ballot,
    ) -> bool {
        let (now, row) = (step.now.monotonic, &vote.row);
        let coordinator = self.strong.coordinators.get_mut(row);
        let same = |batch: &OpenBatch| batch.round == vote.round;
        let Some(mut batch) = coordinator.and_then(|c| c.remove_forwarded(same)) else {
            return false;
        };
        // Proposing the batch here would preempt the new owner, so allow another request to it.
        batch.combiners.retain(|it| *it != promised.origin.node);
        self.end_attempt(row, batch.round, batch.round_ends);
        let _ = self.clock.adopt(Hlc(promised.n));
        match promised.origin.node == self.me.node {
            true => self.strong.owners.forget(row),
            false => self
                .strong
                .owners
                .keep(row, promised, now, self.batches.caps.owners),
        }
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            coordinator.back.push_back(batch);
        }
        self.next_batch(step, row);
        true
    }

    /// Forwards the row's batch to the row's owner, if there is a suitable one. Returns whether it did.
    pub(crate) fn begin_combining(&mut self, step: &mut Step<'_>, row: &Row) -> bool {
        let now = step.now.monotonic;
        // Remove the requests that have timed out, because their clients were told that nothing was applied.
        self.prune_batch(row);
        let owner = self.strong.owners.of(row, now).map(|it| it.origin.node);
        let (Some(owner), Some(open)) = (owner, self.open_batch(row)) else {
            return false;
        };
        let stays = !open.handed.is_empty()
            || open.combiners.contains(&owner)
            || open.operations.is_empty();
        if stays || !self.is_suitable_owner(now, row, owner) {
            return false;
        }
        let Some((batch, bytes)) = self.batch_to_forward(step, row, open) else {
            return false;
        };
        let Some(peer) = self.peers.get(&owner) else {
            return false;
        };
        let (there, far) = (peer.round_trip(), peer.region != self.me.region);
        let quorum = peer.quorum.unwrap_or_default();
        let patience = self.owner_timeout(now, row, owner, bytes);
        let Some(open) = self.open_batch_mut(row) else {
            return false;
        };
        open.combiners.push(owner);
        open.phase = BatchPhase::Combine(owner);
        open.round_trips = open.round_trips.saturating_add(u8::from(far));
        self.fix_batch(row);
        self.strong.owners.renew(row, owner, now + patience);
        let round = self.next_round_within(step, row, patience);
        self.send_to_owner(step, owner, self.vote(row, round), batch);
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            let open = coordinator.batch.take();
            debug_assert!(
                open.iter().all(|it| it.proposed && it.handed.is_empty()),
                "a forwarded batch is fixed and carries no batches of other coordinators"
            );
            coordinator.away.extend(open);
            coordinator.paced_until = now + (there + quorum) / GROUPS_AWAY_MAX as u32;
            let wake = coordinator.paced_until;
            self.set_timer(wake, Timer::Retry(row.clone()));
        }
        self.next_batch(step, row);
        true
    }

    fn send_to_owner(&mut self, step: &mut Step<'_>, owner: NodeId, vote: Vote, errand: Batch) {
        let sent = self.clock.read(step.now);
        self.strong
            .late_batches
            .note_forwarded(&vote.row, sent, self.batches.row_times);
        self.send(step, owner, Message::Combine { vote, errand });
    }

    /// The timeout for a forwarded batch. It covers the round trip to the owner, the owner's current ballot and its next ballot.
    fn owner_timeout(&self, now: Duration, row: &Row, owner: NodeId, bytes: usize) -> Duration {
        let delegated = bytes < self.batches.caps.delegated_bytes / 2
            && !self.routes(now, row.shard()).is_empty();
        let ballots = if delegated { 2 } else { 4 };
        let peer = self.peers.get(&owner);
        let there = peer.map_or(Duration::ZERO, |peer| peer.round_trip());
        let quorum = peer.and_then(|peer| peer.quorum).unwrap_or_default();
        Replica::timeout_for(there + ballots * quorum)
    }

    /// Whether an owner that has left a batch unanswered for `timeouts` timeouts may just be slow.
    fn may_be_slow(
        &self,
        now: Duration,
        row: &Row,
        owner: NodeId,
        timeout: Duration,
        timeouts: usize,
    ) -> bool {
        let reclaims = self
            .strong
            .coordinators
            .get(row)
            .map_or(0, |it| it.reclaims);
        let first = Duration::from_millis(OWNER_WAIT_MS).max(timeout * OWNER_WAIT_TIMEOUTS);
        let longest = first * 2u32.pow(reclaims.min(OWNER_WAIT_DOUBLINGS));
        let silence = Duration::from_millis(HEARTBEAT_IDLE_MS) + timeout;
        let peer = self.peers.get(&owner);
        timeout * (timeouts as u32) < longest
            && peer.is_some_and(|it| it.has_recent_message(now, silence))
    }

    /// Leaves a batch with the owner after a timeout, and returns whether it did. Sends the batch again if a request still waits for it.
    pub(crate) fn resend_to_owner(&mut self, step: &mut Step<'_>, row: &Row, round: u64) -> bool {
        let now = step.now.monotonic;
        let away = self.strong.coordinators.get(row).map(|it| &it.away);
        let Some(open) = away.and_then(|away| away.iter().find(|it| it.round == round)) else {
            return false;
        };
        let BatchPhase::Combine(owner) = open.phase else {
            return false;
        };
        let tried = open.combiners.iter().filter(|it| **it == owner).count();
        let waits = open.jobs.iter().any(|id| self.jobs.contains_key(id));
        let Some((batch, bytes)) = self.batch_to_forward(step, row, open) else {
            return false;
        };
        let patience = self.owner_timeout(now, row, owner, bytes);
        let stays = (waits && tried < OWNER_ASKED_MAX)
            || self.may_be_slow(now, row, owner, patience, tried);
        if !stays || !self.is_suitable_owner(now, row, owner) {
            return false;
        }
        self.strong.owners.renew(row, owner, now + patience);
        self.set_timer(now + patience, Timer::Attempt(row.clone(), round));
        let away = self.strong.coordinators.get_mut(row).map(|it| &mut it.away);
        let open = away.and_then(|away| away.iter_mut().find(|it| it.round == round));
        if let Some(open) = open {
            open.combiners.push(owner);
            open.round_ends = now + patience;
            open.timeout = Timeout::new(now, patience);
        }
        if waits {
            self.send_to_owner(step, owner, self.vote(row, round), batch);
        }
        true
    }

    /// Builds the batch to forward, including the row's local state from eventual writes, and returns it with its size. Returns `None` if
    /// the row is damaged or the batch is too large.
    fn batch_to_forward(
        &self,
        step: &Step<'_>,
        row: &Row,
        open: &OpenBatch,
    ) -> Option<(Batch, usize)> {
        let (slot, record) = self.load_row(step, row).ok()?;
        let batch = Batch {
            eventual: unreported(record, &slot),
            ..self.own_batch(row, open)
        };
        let bytes = bytes_of(&batch);
        (bytes <= COMBINE_BYTES_MAX).then_some((batch, bytes))
    }

    /// A ballot of the node that should propose a forwarded batch, unless that is this node.
    fn better_proposer(&self, now: Duration, row: &Row, batch: &Batch) -> Option<Ballot> {
        let origin = batch.proposer;
        if !self.quorum_reachable(now, row.shard()) {
            // The sender may be able to reach a quorum.
            return Some(Ballot { n: 1, origin });
        }
        let coordinator = self.strong.coordinators.get(row)?;
        let has_yielded = coordinator.batch.is_none() && !coordinator.away.is_empty();
        let is_better = |it: NodeId| it != origin.node && self.ranks_before(now, it);
        let owner = self.strong.owners.of(row, now);
        owner.filter(|it| has_yielded && is_better(it.origin.node))
    }

    /// Queues a batch that a peer has forwarded, to be proposed with the next ballot.
    pub(crate) fn on_combine(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: Vote,
        batch: Batch,
    ) {
        let honest = batch.operations.len() <= GROUP_OPERATIONS_MAX;
        if !honest || batch.proposer.node != from {
            return;
        }
        if let Some(promised) = self.better_proposer(step.now.monotonic, &vote.row, &batch) {
            return self.return_batch(step, from, vote, promised);
        }
        let row = vote.row.clone();
        let coordinator = self.strong.coordinators.entry(row.clone()).or_default();
        let handed = ForwardedBatch {
            from,
            vote,
            batch,
            joined: 0,
            until: step.now.monotonic + Duration::from_millis(HANDED_FOR_MS),
        };
        let open = coordinator.batch.as_mut();
        let known = open.and_then(|open| open.known(&handed));
        if let Some(known) = known {
            // This is a repeated request for a batch that is already being proposed.
            (known.vote, known.until) = (handed.vote, handed.until);
            return;
        }
        let number = handed.batch.group;
        coordinator
            .handed
            .retain(|other| other.from != from || other.batch.group != number);
        if coordinator.handed.len() < self.batches.caps.forwarded_groups {
            coordinator.handed.push(handed);
        }
        // Start proposing, even if this node has forwarded its own batch to the sender. In that case, each node proposes the other's batch.
        self.next_batch(step, &row);
    }

    /// Sends a chosen value to the coordinators whose batches it contains.
    pub(crate) fn answer_forwarded_batches(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        batch: &OpenBatch,
        proposal: &BatchProposal,
    ) {
        if batch.handed.is_empty() {
            return;
        }
        // Record how far each voter's store has advanced, so that this node can detect a voter that later loses its vote
        // (`replica/seen.rs`). The outcome relies on the votes that this node received, even if only other nodes log the outcome.
        self.store_all_seen(step);
        // This node is the row's owner only if it does not forward its own batches to another node.
        let owner = self.strong.owners.of(row, step.now.monotonic).is_none();
        let coordinator = self.strong.coordinators.get(row);
        let others = |node: NodeId| {
            let waits = coordinator.is_some_and(|c| c.has_work_except_from(node));
            let beside = batch.handed.iter().any(|handed| handed.from != node);
            waits || beside || !batch.jobs.is_empty()
        };
        let is_awaited = self
            .unit_of_claims(step.now.monotonic, row.shard(), &proposal.value)
            .is_slow();
        let busy: Vec<bool> = batch
            .handed
            .iter()
            .map(|it| owner && (is_awaited || others(it.from)))
            .collect();
        let mut outcomes = proposal
            .outcomes
            .iter()
            .skip(batch.operations.len())
            .cloned();
        for (handed, busy) in batch.handed.iter().zip(busy) {
            step.note(Note::Combined);
            let count = handed.batch.operations.len();
            let combined = Combined {
                executed: Executed {
                    value: proposal.value.clone(),
                    outcomes: outcomes.by_ref().take(count).collect(),
                    absorbed: proposal.absorbed,
                    recalled: false,
                    moment: proposal.moment,
                },
                voters: proposal.votes.nodes().iter().copied().collect(),
                round_trips: batch.round_trips.saturating_sub(handed.joined),
                busy,
            };
            let answer = Message::Combined {
                vote: handed.vote.clone(),
                ballot: proposal.ballot,
                combined,
            };
            self.send(step, handed.from, answer);
        }
    }

    /// Handles the owner's response that a forwarded batch was chosen.
    pub(crate) fn on_combined(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: &Vote,
        ballot: Ballot,
        combined: Combined,
    ) {
        let (now, row) = (step.now.monotonic, &vote.row);
        let Combined {
            executed,
            voters,
            round_trips,
            busy,
        } = combined;
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return;
        };
        let is_answered = |batch: &OpenBatch| {
            let to = matches!(batch.phase, BatchPhase::Combine(owner) if owner == from);
            let all = executed.outcomes.len() == batch.operations.len();
            to && all && batch.round == vote.round
        };
        let Some(mut batch) = coordinator.remove_forwarded(is_answered) else {
            return;
        };
        self.accept_chosen_intents(step, row, ballot, &executed.value);
        if busy {
            let unit = self.unit_of_claims(now, row.shard(), &executed.value);
            let owners = &mut self.strong.owners;
            owners.keep(row, ballot, now, self.batches.caps.owners);
            owners.renew(row, from, now + unit.extension(CLAIM_UNITS));
        } else {
            self.strong.owners.forget(row);
        }
        batch.round_trips = batch.round_trips.saturating_add(round_trips);
        batch.phase = BatchPhase::Accept(BatchProposal {
            ballot,
            value: executed.value,
            outcomes: executed.outcomes,
            votes: voters.into_iter().collect(),
            absorbed: executed.absorbed,
            moment: executed.moment,
            path: Path::Combined,
            along: None,
        });
        self.conclude(step, row, &batch);
        self.next_batch(step, row);
    }

    /// Reclaims a forwarded batch after a timeout, to propose it here. Returns `false` if the round does not belong to a forwarded batch.
    pub(crate) fn reclaim_after_timeout(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        round: u64,
    ) -> bool {
        let coordinator = self.strong.coordinators.get_mut(row);
        let same = |batch: &OpenBatch| batch.round == round;
        let Some(mut batch) = coordinator.and_then(|c| c.remove_forwarded(same)) else {
            return false;
        };
        self.end_attempt(row, batch.round, batch.round_ends);
        self.strong.owners.forget(row);
        batch.refused = true;
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            coordinator.reclaims += 1;
            coordinator.back.push_back(batch);
        }
        self.next_batch(step, row);
        true
    }

    /// Reclaims a row's batches that were forwarded to the node `from`, or to any node if it is `None`.
    pub(crate) fn reclaim_batches(&mut self, step: &mut Step<'_>, row: &Row, from: Option<NodeId>) {
        let Some(coordinator) = self.strong.coordinators.get(row) else {
            return;
        };
        let handed = |batch: &&OpenBatch| match batch.phase {
            BatchPhase::Combine(owner) => from.is_none_or(|node| node == owner),
            _ => false,
        };
        let away = coordinator.away.iter().filter(handed);
        for round in away.map(|batch| batch.round).collect::<Vec<u64>>() {
            self.reclaim_after_timeout(step, row, round);
        }
    }

    /// Reclaims all batches that were forwarded to a node that has become unreachable.
    pub(crate) fn reclaim_batches_from(&mut self, step: &mut Step<'_>, node: NodeId) {
        let some = |(_, coordinator): &(&Row, &Coordinator)| !coordinator.away.is_empty();
        let rows = self.strong.coordinators.iter().filter(some);
        for row in rows.map(|(row, _)| row.clone()).collect::<Vec<Row>>() {
            self.reclaim_batches(step, &row, Some(node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TABLE_KEY_BYTES;

    #[test]
    fn owners_of_long_keys_are_omitted_until_earlier_hints_expire() {
        let row = |number: usize| Row::numbered(number, 8 * TABLE_KEY_BYTES);
        let mut owners = Owners::default();
        for number in 0..16 {
            owners.keep(&row(number), Ballot::ZERO, Duration::ZERO, 16);
        }
        assert_eq!(owners.rows.len(), 2);
        let later = Duration::from_millis(OWNER_KEPT_MS);
        owners.keep(&row(9), Ballot::ZERO, later, 16);
        assert_eq!(owners.of(&row(9), later), Some(Ballot::ZERO));
    }
}
