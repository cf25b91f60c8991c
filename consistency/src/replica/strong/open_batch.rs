//! The coordinator's state for one row: the queue of requests, the batches in progress and the phase of each batch.
//!
//! An [`OpenBatch`] is in one of three fields of [`Coordinator`]: `batch` while this node proposes it, `away` while the row's owner has it,
//! and `back` after the owner has returned it or failed to respond. The *owner* is the node that proposes the batches of all coordinators
//! of a contended row (`combining.rs`).
//!
//! To *delegate* a batch is to have another region execute it, which saves a round trip (`delegation.rs`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId};
use crate::limits::{GROUPS_AWAY_AT_ONCE, GROUPS_AWAY_MAX, GROUPS_KEPT_MAX};
use crate::quorum::Tally;
use crate::register::{Along, Attempt, Operation, Outcome, StrongValue};
use crate::request::Path;
use crate::version::Ballot;

use crate::replica::pending::JobId;
use crate::replica::strong::combining::ForwardedBatch;
use crate::replica::strong::delegation::DelegationRoute;
use crate::replica::strong::link_share::LinkUse;
use crate::replica::strong::reach::Timeout;

/// The running and waiting strong operations of one row.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coordinator {
    pub(crate) queue: VecDeque<JobId>,
    /// Batches that other coordinators have forwarded, to be proposed with the next ballot.
    pub(crate) handed: Vec<ForwardedBatch>,
    /// The batch that this node is proposing.
    pub(crate) batch: Option<OpenBatch>,
    /// Batches that this node has forwarded to the row's owner.
    pub(crate) away: Vec<OpenBatch>,
    /// Forwarded batches that came back without a result, and need another attempt.
    pub(crate) back: VecDeque<OpenBatch>,
    pub(crate) attempts: u32,
    /// The number of batches that an owner has left unanswered since this node's last batch was chosen.
    pub(crate) reclaims: u32,
    /// If several batches are at the owner, new operations accumulate until this time.
    pub(crate) paced_until: Duration,
    /// The number of batches started so far.
    pub(crate) begun: u64,
    pub(super) link_use: LinkUse,
}

/// A batch in progress.
#[derive(Clone, Debug)]
pub(crate) struct OpenBatch {
    /// The ID of the batch, which is the same in every attempt.
    pub(crate) number: u64,
    /// The position of the batch among those that this coordinator has started.
    pub(crate) ordinal: u64,
    pub(crate) jobs: Vec<JobId>,
    pub(crate) operations: Vec<Operation>,
    /// Whether the batch has been proposed, which fixes its operations.
    pub(crate) proposed: bool,
    /// Whether a barrier has voided the batch's writes (`barrier.rs`).
    pub(crate) is_void: bool,
    /// Batches of other coordinators that are proposed under the same ballot.
    pub(crate) handed: Vec<ForwardedBatch>,
    /// The regions to which the batch has been delegated. Each region is tried at most once.
    pub(crate) delegates: Vec<RegionId>,
    /// The owners to which the batch has been forwarded. An owner appears once for each time that the batch was sent to it.
    pub(crate) combiners: Vec<NodeId>,
    /// Whether the batch was rejected because of a higher ballot, or timed out at the owner. It is then no longer delegated.
    pub(crate) refused: bool,
    pub(crate) round: u64,
    /// When the current round times out.
    pub(crate) round_ends: Duration,
    /// The timeout of the current round on idle links.
    pub(crate) timeout: Timeout,
    pub(crate) round_trips: u8,
    pub(crate) phase: BatchPhase,
}

#[derive(Clone, Debug)]
pub(crate) enum BatchPhase {
    /// The batch was delegated with this ballot along this route.
    Delegate(Ballot, DelegationRoute),
    /// The batch was forwarded to this owner, which proposes it with its next ballot.
    Combine(NodeId),
    Prepare(Attempt),
    Accept(BatchProposal),
    Paused,
}

#[derive(Clone, Debug)]
pub(crate) struct BatchProposal {
    pub(crate) ballot: Ballot,
    pub(crate) value: Arc<StrongValue>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) votes: Tally,
    pub(crate) absorbed: bool,
    /// The time at which the operations were applied. They treated a value that had expired by then as absent.
    pub(crate) moment: Hlc,
    pub(crate) path: Path,
    /// The promises for the coordinator's next ballot, which it requested together with the acceptance of `ballot`. `None` if another node
    /// proposed the value.
    pub(crate) along: Option<Along>,
}

impl Coordinator {
    /// Whether any operation or batch is waiting to be proposed.
    pub(crate) fn has_pending_work(&self) -> bool {
        !(self.queue.is_empty() && self.handed.is_empty() && self.back.is_empty())
    }

    /// Whether the next batch may start. A batch that would be forwarded waits if the owner has too many of this node's
    /// batches, or if the previous batch was sent very recently. Any new batch waits if it could push the oldest batch
    /// in progress out of the value's list of recent batches, which is used for deduplication.
    pub(crate) fn is_free(&self, now: Duration) -> bool {
        if self.batch.is_some() {
            return false;
        }
        let stays = !(self.handed.is_empty() && self.back.is_empty());
        let oldest = self.away.iter().map(|batch| batch.ordinal).min();
        let near = oldest.is_none_or(|oldest| self.begun - oldest < GROUPS_KEPT_MAX as u64);
        let leaves = match self.away.len() {
            0..GROUPS_AWAY_AT_ONCE => true,
            GROUPS_AWAY_AT_ONCE..GROUPS_AWAY_MAX => now >= self.paced_until,
            _ => false,
        };
        !self.back.is_empty() || (near && (stays || leaves))
    }

    /// The lowest ID among the batches in progress.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let batches = self.batch.iter().chain(&self.away).chain(&self.back);
        batches.map(|batch| batch.number).min()
    }

    /// Whether any coordinator other than `node` has work waiting for the row. Local requests count too.
    pub(crate) fn has_work_except_from(&self, node: NodeId) -> bool {
        !self.queue.is_empty() || self.handed.iter().any(|handed| handed.from != node)
    }

    /// Removes and returns a batch that was forwarded to the owner.
    pub(crate) fn remove_forwarded(
        &mut self,
        which: impl Fn(&OpenBatch) -> bool,
    ) -> Option<OpenBatch> {
        let at = self.away.iter().position(which)?;
        Some(self.away.swap_remove(at))
    }
}

impl OpenBatch {
    /// Adds newly forwarded batches, to be proposed with the next ballot. Drops the batches that their coordinators have abandoned since.
    pub(crate) fn add_forwarded(&mut self, handed: &mut Vec<ForwardedBatch>, most: usize) {
        for mut new in handed.drain(..) {
            let given_up = |it: &ForwardedBatch| {
                it.batch.proposer == new.batch.proposer && it.batch.group < new.batch.oldest
            };
            self.handed.retain(|it| !given_up(it));
            if self.handed.len() < most {
                new.joined = self.round_trips;
                self.handed.push(new);
            }
        }
    }

    /// Finds an earlier copy of a forwarded batch among those that are proposed with this batch.
    pub(crate) fn known(&mut self, handed: &ForwardedBatch) -> Option<&mut ForwardedBatch> {
        let number = handed.batch.group;
        let same = |it: &&mut ForwardedBatch| it.from == handed.from && it.batch.group == number;
        self.handed.iter_mut().find(same)
    }

    /// Whether the batch may be delegated to this region.
    pub(crate) fn suits(&self, region: RegionId) -> bool {
        !self.refused && !self.delegates.contains(&region)
    }

    /// The ballot of the current delegation, if any.
    pub(crate) fn delegated_under(&self) -> Option<Ballot> {
        match self.phase {
            BatchPhase::Delegate(ballot, _) => Some(ballot),
            _ => None,
        }
    }
}
