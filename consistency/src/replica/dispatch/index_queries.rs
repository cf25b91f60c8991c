//! Divides an index query among the replicas of its shards, and merges their pages.
//!
//! The node that receives a client's query is its *coordinator*. It assigns each shard to one replica, and prefers itself, and then few
//! nodes of its own region. The shards of one node form a *part*, which is a job of its own. If a node cannot serve its part, the
//! coordinator assigns those shards to other replicas. If a shard has no replica left, the query fails instead of omitting rows.
//!
//! Each part ends at its own position. The merged page ends at the earliest of them, because a part may have further rows after it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::effect::Note;
use crate::index::{IndexPage, IndexQuery};
use crate::key::{NodeId, ShardId, shard_of};
use crate::mutants::Mutant;
use crate::replica::internal_events::InternalEvent;
use crate::replica::pending::{FinishedPart, JobId};
use crate::replica::step::Step;
use crate::replica::{Replica, Timer, admission};
use crate::request::{Answer, Command, Level, Reason, Refusal, Reply, Request};

const BUILDING: &str = "the index is not complete yet on any reachable replica of one of its shards; retry later. `hansa index list` \
    shows the progress";
const UNREACHABLE: &str = "this node cannot reach a replica of every shard of the index, so the result would be incomplete; try another node";
const DAMAGED: &str = "a row of the indexed keyspace is damaged on this node, so the result could be incomplete; retry later, or try another node";

/// A part's deadline is this much earlier than the query's, so that the client gets the part's more specific error.
const PART_MARGIN: Duration = Duration::from_millis(1);

/// The queries that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct IndexQueries(BTreeMap<JobId, Coordination>);

#[derive(Debug, Default)]
struct Coordination {
    /// The node of each unfinished part.
    parts: BTreeMap<JobId, NodeId>,
    replies: Vec<Reply>,
    /// The nodes that have rejected a part.
    failed: BTreeSet<NodeId>,
    /// The most informative reason why a node could not take a shard.
    error: Option<Refusal>,
}

impl IndexQueries {
    pub(crate) fn forget(&mut self, id: JobId) {
        self.0.remove(&id);
    }
}

impl Coordination {
    fn note_error(&mut self, refusal: Refusal) {
        if self.error.is_none() || refusal.reason != Reason::NotHere {
            self.error = Some(refusal);
        }
    }
}

fn query_of(request: &Request) -> Option<&IndexQuery> {
    match &request.command {
        Command::QueryIndex(query) => Some(query),
        _ => None,
    }
}

/// Whether another replica may be able to serve a part that has failed for this reason.
fn is_specific_to_node(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NotHere
            | Reason::IndexBuilding
            | Reason::Damaged
            | Reason::AwaitingReadmission
            | Reason::ClockOutOfBounds
            | Reason::ShuttingDown
            | Reason::StoreFailed
    )
}

impl Replica {
    /// Serves a client's query, or a part of a query.
    pub(super) fn serve_index_query(&mut self, step: &mut Step<'_>, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(query) = query_of(&job.request) else {
            return;
        };
        if let Err(refusal) = admission::check(&self.topology, &job.request) {
            return self.finish(step, id, Err(refusal));
        }
        if let Some(refusal) = self.unreported_loss(job) {
            step.note(Note::SessionLost);
            return self.finish(step, id, Err(refusal));
        }
        if !query.shards.is_empty() {
            return self.serve_index_part(step, id);
        }
        let shards = self.queried_shards(query);
        if let Some(job) = self.jobs.get_mut(&id) {
            // A strong part reads its rows before it queries the voters.
            job.has_earlier_reads = job.request.level == Level::Strong;
        }
        self.index_queries.0.insert(id, Coordination::default());
        self.assign_shards(step, id, shards);
    }

    /// The shards that can have rows for a client's query.
    fn queried_shards(&self, query: &IndexQuery) -> Vec<ShardId> {
        let keyspace = query.index.keyspace;
        let count = self.topology.keyspace(keyspace).map_or(0, |it| it.shards);
        match &query.selection.partition {
            Some(key) => vec![shard_of(keyspace, count, key)],
            None => (0..count)
                .map(|index| ShardId { keyspace, index })
                .collect(),
        }
    }

    /// The part that this node would read first for a client's query, or the given query if it is already a part.
    pub(super) fn local_part(&self, request: &Request, query: &IndexQuery) -> Option<IndexQuery> {
        let mut part = query.clone();
        if part.shards.is_empty() {
            part.shards = self.queried_shards(query);
            part.shards
                .retain(|it| self.admit_index_shard(request, query, *it).is_ok());
        }
        (!part.shards.is_empty()).then_some(part)
    }

    /// Checks that this node can read a shard for a query.
    fn admit_index_shard(
        &self,
        request: &Request,
        query: &IndexQuery,
        shard: ShardId,
    ) -> Result<(), Refusal> {
        let serves = match request.level {
            Level::Strong => self.serves(shard),
            Level::Eventual | Level::Session => self.reads_shard(shard),
        };
        if !serves {
            return Err(Refusal::not_applied(Reason::NotHere, UNREACHABLE));
        }
        self.admit_in_shard(request, shard)?;
        if !self.has_complete_index(query.index, shard) {
            return Err(Refusal::not_applied(Reason::IndexBuilding, BUILDING));
        }
        match self.has_damaged_row(shard) {
            true => Err(Refusal::not_applied(Reason::Damaged, DAMAGED)),
            false => Ok(()),
        }
    }

    fn serve_index_part(&mut self, step: &mut Step<'_>, id: JobId) {
        let now = step.now.monotonic;
        let Some(request) = self.jobs.get(&id).map(|it| &it.request) else {
            return;
        };
        let Some(query) = query_of(request) else {
            return;
        };
        let mut shards = query.shards.iter();
        if let Err(refusal) = shards.try_for_each(|it| self.admit_index_shard(request, query, *it))
        {
            return self.finish(step, id, Err(refusal));
        }
        if let Some(until) = self.held_until(now, request) {
            self.membership.hold_back(id);
            return self.set_timer(until, Timer::Answered);
        }
        let awaited = query
            .shards
            .iter()
            .position(|it| !self.covers_for(now, id, *it));
        let (level, first) = (request.level, query.first_shard());
        // Without a quorum, a strong query fails at once instead of waiting for the session's writes.
        let has_quorums = || {
            query
                .shards
                .iter()
                .all(|it| self.voters_reachable(now, *it))
        };
        let Some(at) = awaited.filter(|_| level != Level::Strong || has_quorums()) else {
            return match level {
                Level::Strong => self.serve_strong_range(step, id),
                Level::Eventual | Level::Session => self.serve_local(step, id, first),
            };
        };
        // A job waits at the shard that its command addresses, which is the first one.
        let shard = query.shards[at];
        self.sessions.forget(first, id);
        if let Some(Command::QueryIndex(query)) =
            self.jobs.get_mut(&id).map(|it| &mut it.request.command)
        {
            query.shards.swap(0, at);
        }
        self.wait_for_session(step, id, shard);
    }

    /// Opens parts for some shards of a query, or fails the query.
    fn assign_shards(&mut self, step: &mut Step<'_>, id: JobId, shards: Vec<ShardId>) {
        let (Some(mut state), Some(job)) = (self.index_queries.0.remove(&id), self.jobs.get(&id))
        else {
            return;
        };
        let request = job.request.clone();
        let Some(parts) = self.choose_replicas(step.now.monotonic, &request, shards, &mut state)
        else {
            let unreachable = || Refusal::not_applied(Reason::NotHere, UNREACHABLE);
            return self.finish(step, id, Err(state.error.unwrap_or_else(unreachable)));
        };
        for (node, shards) in parts {
            let mut request = request.clone();
            request.deadline = request.deadline.saturating_sub(PART_MARGIN);
            if let Command::QueryIndex(query) = &mut request.command {
                query.shards = shards;
            }
            let forwarded = (node != self.me.node).then(|| request.clone());
            let part = self.open_part(id, request);
            state.parts.insert(part, node);
            match forwarded {
                Some(mut request) => {
                    // Leave time for the peer's error to return.
                    let left = self.time_left(part, step.now.monotonic);
                    let round_trip = self
                        .serves_others(step.now.monotonic, node)
                        .unwrap_or_default();
                    request.deadline = left - (round_trip * 2 + PART_MARGIN).min(left / 4);
                    self.send_forward_within(step, part, request, node);
                }
                None => step.emit(InternalEvent::Ready(part)),
            }
        }
        self.index_queries.0.insert(id, state);
    }

    /// Divides shards among their replicas. Returns `None` if a shard has no usable replica.
    fn choose_replicas(
        &self,
        now: Duration,
        request: &Request,
        shards: Vec<ShardId>,
        state: &mut Coordination,
    ) -> Option<Vec<(NodeId, Vec<ShardId>)>> {
        let (me, query) = (self.me.node, query_of(request)?);
        let (mut own, mut open) = (Vec::new(), Vec::new());
        for shard in shards {
            // A strong part may have to log a row, so it prefers a region that has a majority of its replicas.
            let mut intact = Vec::new();
            if request.level == Level::Strong && !self.region_reachable(now, shard) {
                intact = self.intact_servers(now, request, shard);
                intact.retain(|it| !state.failed.contains(it));
            }
            if !intact.is_empty() {
                open.push((shard, intact));
                continue;
            }
            match self.admit_index_shard(request, query, shard) {
                Ok(()) if !state.failed.contains(&me) => {
                    own.push(shard);
                    continue;
                }
                Err(refusal) if refusal.reason != Reason::NotHere => state.note_error(refusal),
                _ => {}
            }
            let placement = self.placement_of(shard);
            let is_usable =
                |it: &NodeId| !state.failed.contains(it) && self.serves_others(now, *it).is_some();
            let replicas: Vec<NodeId> = self.role_for(request)(&placement)
                .nodes()
                .filter(is_usable)
                .collect();
            open.push((shard, replicas));
        }
        let mut parts = Vec::from_iter((!own.is_empty()).then_some((me, own)));
        while !open.is_empty() {
            let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
            for node in open.iter().flat_map(|it| &it.1) {
                *counts.entry(*node).or_default() += 1;
            }
            let cost = |(node, shards): &(NodeId, usize)| {
                let round_trip = self.serves_others(now, *node);
                (
                    round_trip.filter(|_| !self.is_near(*node)),
                    Reverse(*shards),
                    round_trip,
                )
            };
            let (node, _) = counts.into_iter().min_by_key(cost)?;
            let taken = open.extract_if(.., |it| it.1.contains(&node));
            parts.push((node, taken.map(|it| it.0).collect()));
        }
        Some(parts)
    }

    /// Passes the results of finished parts to their jobs.
    pub(super) fn take_finished_parts(&mut self, step: &mut Step<'_>) {
        for finished in std::mem::take(&mut self.finished_parts) {
            match finished.command {
                Command::QueryIndex(_) => self.on_index_part(step, finished),
                _ => self.on_range_row(step, finished),
            }
        }
    }

    fn on_index_part(&mut self, step: &mut Step<'_>, finished: FinishedPart) {
        let id = finished.whole;
        let (Some(state), Command::QueryIndex(query)) =
            (self.index_queries.0.get_mut(&id), finished.command)
        else {
            return;
        };
        let Some(node) = state.parts.remove(&finished.part) else {
            return;
        };
        match finished.result {
            Err(refusal) if is_specific_to_node(refusal.reason) => {
                state.failed.insert(node);
                state.note_error(refusal);
                self.assign_shards(step, id, query.shards);
            }
            Err(refusal) => self.finish(step, id, Err(refusal)),
            Ok(reply) => {
                let is_local = reply.receipt.forwarded_to.is_none();
                state.replies.push(reply);
                if state.parts.is_empty() {
                    let replies = std::mem::take(&mut state.replies);
                    let result = self.merge_parts(&query, replies);
                    self.finish(step, id, result);
                } else if let Some(job) = self.jobs.get_mut(&id) {
                    job.has_earlier_reads |= is_local;
                }
            }
        }
    }

    fn merge_parts(&self, query: &IndexQuery, mut replies: Vec<Reply>) -> Result<Reply, Refusal> {
        let invalid = || {
            let message = "a replica gave an invalid answer to an index query; check that all nodes run the same version";
            Refusal::not_applied(Reason::Invalid, message)
        };
        let (mut rows, mut next) = (Vec::new(), None);
        for reply in &mut replies {
            let Answer::IndexPage(page) = &mut reply.answer else {
                return Err(invalid());
            };
            rows.append(&mut page.rows);
            next = match self.rules.broken(Mutant::IndexMergePassesPart) {
                true => page.next.take().or(next),
                false => query.order.earliest(next, page.next.take()),
            };
        }
        let mut sum = replies.pop().ok_or_else(invalid)?;
        for part in &replies {
            sum.join(part);
            sum.receipt.wan_round_trips = sum
                .receipt
                .wan_round_trips
                .max(part.receipt.wan_round_trips);
        }
        let (keyspace, range) = (query.index.keyspace, &query.selection.range);
        sum.answer = Answer::IndexPage(IndexPage::assemble(
            keyspace,
            rows,
            next,
            range,
            query.order,
            query.limit,
        ));
        Ok(sum)
    }
}
