//! The coordinator's state for one row: the queue of requests, the batches in progress and the phase of each batch.
//!
//! A batch is a [`Group`]. It is in one of three fields of [`Coordinator`]: `group` while this node proposes it, `away`
//! while the row's owner has it, and `back` after the owner has returned it or failed to respond.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId};
use crate::limits::{GROUPS_AWAY_AT_ONCE, GROUPS_AWAY_MAX, GROUPS_KEPT_MAX, HANDED_MAX};
use crate::quorum::Tally;
use crate::register::{Along, Attempt, Operation, Outcome, StrongValue};
use crate::request::Path;
use crate::version::Ballot;

use crate::replica::pending::JobId;
use crate::replica::strong::combining::ForwardedGroup;
use crate::replica::strong::delegation::DelegationRoute;

/// What runs and waits on one row.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coordinator {
    pub(crate) queue: VecDeque<JobId>,
    /// Groups of other coordinators, for the next ballot.
    pub(crate) handed: Vec<ForwardedGroup>,
    /// The group that is proposed here.
    pub(crate) group: Option<Group>,
    /// Groups that another coordinator was handed.
    pub(crate) away: Vec<Group>,
    /// Groups that came back from there as they were, to be proposed here.
    pub(crate) back: VecDeque<Group>,
    pub(crate) attempts: u32,
    /// Until when what comes by is collected, if several groups are away.
    pub(crate) paced_until: Duration,
    /// Groups begun so far.
    pub(crate) begun: u64,
}

/// The group in flight.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The same for every attempt.
    pub(crate) number: u64,
    /// How many groups were begun before it.
    pub(crate) ordinal: u64,
    pub(crate) jobs: Vec<JobId>,
    pub(crate) operations: Vec<Operation>,
    /// Whether it was proposed: from then on its operations are fixed.
    pub(crate) proposed: bool,
    /// Groups of other coordinators that go out under the same ballot.
    pub(crate) handed: Vec<ForwardedGroup>,
    /// The regions it was delegated to; to none twice.
    pub(crate) delegates: Vec<RegionId>,
    /// Who was asked to combine it, once for each time.
    pub(crate) combiners: Vec<NodeId>,
    /// Whether a higher ballot stood in its way: then it is prepared.
    pub(crate) refused: bool,
    pub(crate) round: u64,
    /// When the current round times out.
    pub(crate) round_ends: Duration,
    pub(crate) round_trips: u8,
    pub(crate) phase: GroupPhase,
}

#[derive(Clone, Debug)]
pub(crate) enum GroupPhase {
    /// The group went this way under this ballot.
    Delegate(Ballot, DelegationRoute),
    /// This coordinator was handed the group, to combine it into its next ballot.
    Combine(NodeId),
    Prepare(Attempt),
    Accept(GroupProposal),
    Paused,
}

#[derive(Clone, Debug)]
pub(crate) struct GroupProposal {
    pub(crate) ballot: Ballot,
    pub(crate) value: Arc<StrongValue>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) votes: Tally,
    pub(crate) absorbed: bool,
    /// When its operations were applied: what had expired by then was absent for them.
    pub(crate) moment: Hlc,
    pub(crate) path: Path,
    /// The ballot asked for along with this one; `None` where another node proposed.
    pub(crate) along: Option<Along>,
}

impl Coordinator {
    /// Whether the next group would have something to do.
    pub(crate) fn is_waited_for(&self) -> bool {
        !(self.queue.is_empty() && self.handed.is_empty() && self.back.is_empty())
    }

    /// Whether the next group may begin: not another one that goes away, should too many be or the last one have left
    /// just now, and not one so far behind the oldest under way that a value might forget that one.
    pub(crate) fn is_free(&self, now: Duration) -> bool {
        if self.group.is_some() {
            return false;
        }
        let stays = !(self.handed.is_empty() && self.back.is_empty());
        let oldest = self.away.iter().map(|group| group.ordinal).min();
        let near = oldest.is_none_or(|oldest| self.begun - oldest < GROUPS_KEPT_MAX as u64);
        let leaves = match self.away.len() {
            0..GROUPS_AWAY_AT_ONCE => true,
            GROUPS_AWAY_AT_ONCE..GROUPS_AWAY_MAX => now >= self.paced_until,
            _ => false,
        };
        !self.back.is_empty() || (near && (stays || leaves))
    }

    /// The lowest number of a group that is under way.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let groups = self.group.iter().chain(&self.away).chain(&self.back);
        groups.map(|group| group.number).min()
    }

    /// Whether this coordinator, or anybody but this node, wants something of the row.
    pub(crate) fn is_wanted_beside(&self, node: NodeId) -> bool {
        !self.queue.is_empty() || self.handed.iter().any(|handed| handed.from != node)
    }

    /// Takes a group that was handed over.
    pub(crate) fn take_away(&mut self, which: impl Fn(&Group) -> bool) -> Option<Group> {
        let at = self.away.iter().position(which)?;
        Some(self.away.swap_remove(at))
    }
}

impl Group {
    /// Takes what was handed over, before a new ballot; what its proposers gave up meanwhile is dropped.
    pub(crate) fn take_handed(&mut self, handed: &mut Vec<ForwardedGroup>) {
        for mut new in handed.drain(..) {
            let given_up = |it: &ForwardedGroup| {
                it.batch.proposer == new.batch.proposer && it.batch.group < new.batch.oldest
            };
            self.handed.retain(|it| !given_up(it));
            if self.handed.len() < HANDED_MAX {
                new.joined = self.round_trips;
                self.handed.push(new);
            }
        }
    }

    /// The same group of the same coordinator, if it goes out with this one.
    pub(crate) fn known(&mut self, handed: &ForwardedGroup) -> Option<&mut ForwardedGroup> {
        let number = handed.batch.group;
        let same = |it: &&mut ForwardedGroup| it.from == handed.from && it.batch.group == number;
        self.handed.iter_mut().find(same)
    }

    /// Whether it may be delegated to this region.
    pub(crate) fn suits(&self, region: RegionId) -> bool {
        !self.refused && !self.delegates.contains(&region)
    }

    /// The ballot under which it is delegated.
    pub(crate) fn delegated_under(&self) -> Option<Ballot> {
        match self.phase {
            GroupPhase::Delegate(ballot, _) => Some(ballot),
            _ => None,
        }
    }
}
