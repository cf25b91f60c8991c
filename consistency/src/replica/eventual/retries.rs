//! Remembers recent eventual and session writes by request ID, so that a retry is answered without being applied again.
//!
//! A request ID consists of a session ID, the request's number in that session, and its issue time. Memory is bounded, so old requests are
//! evicted. A *watermark* is the issue time below which a request may have been accepted although it is not remembered.

mod bounded_map;

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::clock::{Hlc, Now};
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::{
    CLOCK_AHEAD_MAX_MS, FOREIGN_REQUEST_IDS_MAX, RECENT_ANSWERS_MAX, RECENT_SESSIONS_MAX,
};
use crate::mutants::Mutant;
use crate::record::RequestId;
use crate::request::{Answer, Level, Reason, Refusal, Reply, Request};
use crate::session::Context;
use crate::version::Dot;

use crate::limits::caps::Caps;
use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::replies::{OTHER_LEVEL, unknown};
use crate::replica::shard::PendingReply;
use crate::replica::step::Step;
use bounded_map::{BoundedMap, HashedKey};

/// The key is a session ID.
impl HashedKey for u64 {
    fn hashed(&self) -> u64 {
        xxh3_64(&self.to_le_bytes())
    }
}

/// The key is a session ID and the number of a request in that session.
impl HashedKey for (u64, u32) {
    fn hashed(&self) -> u64 {
        xxh3_64(&((u128::from(self.0) << 32) | u128::from(self.1)).to_le_bytes())
    }
}

/// Identifies a row among the writes of one session, in a fixed size. With whole keys, a full table could take hundreds of MiB.
///
/// A client that crafts two rows with one digest affects only the retries of its own session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RowDigest {
    shard: ShardId,
    hash: [u64; 2],
}

impl RowDigest {
    fn of(row: &Row) -> RowDigest {
        let hash = xxh3_128(row.as_bytes());
        RowDigest {
            shard: row.shard(),
            hash: [hash as u64, (hash >> 64) as u64],
        }
    }
}

/// The key is a session ID and a row.
impl HashedKey for (u64, RowDigest) {
    fn hashed(&self) -> u64 {
        self.1.hash[0] ^ self.0.hashed()
    }
}

/// Recent write requests, remembered so that none takes effect twice, whether or not it is marked as a retry.
///
/// They are not stored. A request from before a restart fails with `UNKNOWN_OUTCOME`, and is never executed again.
#[derive(Clone, Debug)]
pub(crate) struct RecentRequests {
    /// The latest request of each session and row that this node has accepted since startup.
    answers: BoundedMap<(u64, RowDigest), AcceptedRequest>,
    /// For each session, the highest number and the newest issue time among the requests that were evicted from `answers`.
    passed: BoundedMap<u64, (u32, Hlc)>,
    /// The sessions and numbers of the requests in other nodes' log entries.
    elsewhere: BoundedMap<(u64, u32), ()>,
    /// A request that was issued before this time may have been accepted and then evicted.
    watermark: Hlc,
    /// A higher watermark, which applies to retries until peers have confirmed that this node's store has not lost data.
    unconfirmed_watermark: Hlc,
    /// Whether rebalancing has added this node to the cluster since startup.
    has_joined: bool,
}

/// A request that this node has accepted or forwarded.
#[derive(Clone, Debug)]
struct AcceptedRequest {
    id: RequestId,
    /// The request's log entry, and the answer to send once that entry is durable. `None` if the request was forwarded.
    here: Option<(Dot, Answer, Context)>,
    forwarded: Option<ForwardedAttempt>,
}

/// The first attempt of a request, as this node has forwarded it.
#[derive(Clone, Copy, Debug)]
struct ForwardedAttempt {
    to: NodeId,
    /// The issue time that the other node has seen.
    issued: Hlc,
    /// Whether a retry has followed. The rejection of one attempt then does not show that the request was not applied.
    has_retry: bool,
}

/// Whether a request was accepted before.
enum RetryStatus {
    /// The request is new.
    New,
    /// This node accepted the request in its current run, with this entry and this answer.
    Here(Dot, Answer, Context),
    /// A later request of the same session was accepted, so this request may have been accepted too.
    Overtaken,
    /// The request may have been accepted. The message explains why this node cannot tell.
    Unclear(&'static str),
}

impl RecentRequests {
    pub(crate) fn new(watermark: Hlc) -> RecentRequests {
        RecentRequests {
            answers: BoundedMap::new(RECENT_ANSWERS_MAX),
            passed: BoundedMap::new(RECENT_SESSIONS_MAX),
            elsewhere: BoundedMap::new(FOREIGN_REQUEST_IDS_MAX),
            watermark,
            unconfirmed_watermark: watermark,
            has_joined: false,
        }
    }

    /// Replaces the default sizes of the tables.
    pub(crate) fn set_caps(&mut self, caps: &Caps) {
        self.answers.set_max(caps.recent_answers);
        self.passed.set_max(caps.recent_sessions);
        self.elsewhere.set_max(caps.foreign_request_ids);
    }

    /// Sets `unconfirmed_watermark` at startup. An earlier run accepted only issue times up to `CLOCK_AHEAD_MAX_MS` ahead of
    /// its wall clock, so this bound holds however old the store is. A retry can be applied twice only after two faults at
    /// once: the store was rolled back, and the wall clock was set back too far.
    pub(crate) fn begin_start(&mut self, now: Now) {
        let newest = Hlc::from_ms(now.wall_ms).plus_ms(CLOCK_AHEAD_MAX_MS + 1);
        self.unconfirmed_watermark = self.watermark.max(newest);
    }

    /// Makes `unconfirmed_watermark` permanent after recovery from a data loss, so that the requests that the lost store may have accepted
    /// are treated like evicted ones.
    pub(crate) fn confirm_watermark(&mut self) {
        self.watermark = self.watermark.max(self.unconfirmed_watermark);
    }

    /// Records that rebalancing is adding this node. A retry names the node that received its first attempt. A removed node may have had
    /// the same name or number as this node, so that attempt may have gone to the removed node.
    pub(crate) fn note_join(&mut self) {
        self.has_joined = true;
    }

    /// Records a request that this node has accepted.
    pub(crate) fn remember_here(
        &mut self,
        row: &Row,
        id: RequestId,
        dot: Dot,
        answer: Answer,
        context: Context,
    ) {
        let here = Some((dot, answer, context));
        self.remember(
            RowDigest::of(row),
            AcceptedRequest {
                id,
                here,
                forwarded: None,
            },
        );
    }

    /// Records a request that was forwarded to another node, which may have accepted it.
    fn remember_elsewhere(
        &mut self,
        row: RowDigest,
        id: RequestId,
        forwarded: Option<ForwardedAttempt>,
    ) {
        self.remember(
            row,
            AcceptedRequest {
                id,
                here: None,
                forwarded,
            },
        );
    }

    /// Removes a forwarded request that the other node has definitely rejected. The session's earlier requests stay marked as possibly
    /// accepted, because the table keeps only the latest request of each session and row, and the removed record represented them too.
    pub(crate) fn forget_elsewhere(&mut self, row: &Row, id: RequestId) {
        let key = (id.session, RowDigest::of(row));
        let elsewhere = |taken: &&AcceptedRequest| {
            let has_retry = taken.forwarded.is_some_and(|it| it.has_retry);
            taken.id.seq == id.seq && taken.here.is_none() && !has_retry
        };
        let Some(id) = self.answers.get(&key).filter(elsewhere).map(|it| it.id) else {
            return;
        };
        self.answers.remove(&key);
        if id.seq > 0 {
            let seq = id.seq - 1;
            self.remember_elsewhere(key.1, RequestId { seq, ..id }, None);
        }
    }

    /// Updates the remembered answers after this node has appended its uncommitted log entries again, with new positions and timestamps. A
    /// retry then waits for the new entry.
    pub(crate) fn moved(&mut self, places: &BTreeMap<(ShardId, Dot), (Dot, Context)>) {
        for ((_, row), taken) in self.answers.iter_mut() {
            if let Some((dot, _, context)) = &mut taken.here
                && let Some((new, write)) = places.get(&(row.shard, *dot))
            {
                *dot = *new;
                context.join(write);
            }
        }
    }

    /// Records the request ID in another node's log entry.
    pub(crate) fn note_accepted_elsewhere(&mut self, id: RequestId) {
        self.elsewhere.insert((id.session, id.seq), ());
    }

    fn remember(&mut self, row: RowDigest, mut taken: AcceptedRequest) {
        let key = (taken.id.session, row);
        if let Some(before) = self.answers.get(&key) {
            // Keep the newest issue time of the session's requests to this row, so that the watermark covers all of
            // them when the record is evicted.
            let issued = taken.id.issued.max(before.id.issued);
            if before.id.seq > taken.id.seq {
                taken = before.clone();
            }
            taken.id.issued = issued;
        }
        if let Some(forgotten) = self.answers.insert(key, taken) {
            self.pass(forgotten.id);
        }
    }

    /// Records the number and issue time of a request whose answer has been evicted, so that a retry is not mistaken for a new request.
    fn pass(&mut self, id: RequestId) {
        let (seq, issued) = match self.passed.get(&id.session) {
            Some((seq, issued)) => (id.seq.max(*seq), id.issued.max(*issued)),
            None => (id.seq, id.issued),
        };
        if let Some((_, issued)) = self.passed.insert(id.session, (seq, issued)) {
            self.watermark = self.watermark.max(Hlc(issued.0.saturating_add(1)));
        }
    }

    /// Looks up whether a request was accepted before. A request that was issued before `watermark` may have been evicted.
    fn status_of(&self, id: RequestId, row: &Row, watermark: Hlc) -> RetryStatus {
        match self.answers.get(&(id.session, RowDigest::of(row))) {
            Some(taken) if taken.id.seq == id.seq => match taken.here.clone() {
                Some((dot, answer, context)) => RetryStatus::Here(dot, answer, context),
                None => RetryStatus::Unclear(
                    "an earlier attempt of this request was forwarded to another node, and only that node knows the \
                     outcome; read the key to check whether the write was applied",
                ),
            },
            Some(taken) if taken.id.seq > id.seq => RetryStatus::Overtaken,
            _ if self.elsewhere.get(&(id.session, id.seq)).is_some() => RetryStatus::Unclear(
                "another node accepted an earlier attempt of this request; read the key to check whether \
                    the write was applied",
            ),
            _ if self
                .passed
                .get(&id.session)
                .is_some_and(|(seq, _)| *seq >= id.seq)
                || id.issued < watermark =>
            {
                RetryStatus::Unclear(
                    "the request id is older than this node's deduplication history, so the write may already have been \
                     applied; read the key to check. For a new request, set `issued` to the latest server clock",
                )
            }
            _ => RetryStatus::New,
        }
    }
}

impl Replica {
    /// The other node, if any, that received the first attempt of an eventual or session write. Only that node knows the outcome.
    pub(crate) fn node_of_first_attempt(&self, request: &Request) -> Option<NodeId> {
        let (node, _) = request.retry_of?;
        let elsewhere = node != self.me.node && !self.rules.broken(Mutant::RetryTakenElsewhere);
        (elsewhere && is_remembered_here(request)).then_some(node)
    }

    /// If this node has forwarded the first attempt of a client's retry, turns the job into a retry of that attempt, and returns the node
    /// that received it. For that node, this node is then like any client that retries.
    pub(crate) fn redirect_retry(&mut self, id: JobId) -> Option<NodeId> {
        let job = self.jobs.get_mut(&id).filter(|it| it.may_forward)?;
        let (request, recent) = (&mut job.request, &mut self.eventual.recent);
        let (_, level) = request.retry_of.filter(|_| is_remembered_here(request))?;
        let (name, row) = (request.request_id?, RowDigest::of(request.command.row()?));
        let taken = recent.answers.get(&(name.session, row))?;
        let mut attempt = taken.forwarded.filter(|_| taken.id.seq == name.seq)?;
        attempt.has_retry = true;
        recent.remember_elsewhere(row, name, Some(attempt));
        request.request_id = Some(RequestId {
            issued: attempt.issued,
            ..name
        });
        request.retry_of = Some((attempt.to, level));
        Some(attempt.to)
    }

    /// Whether this node remembers the ID from another node's log entry.
    pub(crate) fn is_accepted_elsewhere(&self, id: RequestId) -> bool {
        let elsewhere = &self.eventual.recent.elsewhere;
        elsewhere.get(&(id.session, id.seq)).is_some()
    }

    /// Whether this node has no earlier attempt of a request to answer for, so that any replica may serve it.
    pub(crate) fn is_new_request(&self, request: &Request) -> bool {
        if request.retry_of.is_some_and(|it| it.1 != request.level) {
            return false;
        }
        match (request.request_id, request.command.row()) {
            (Some(id), Some(row)) if is_remembered_here(request) => {
                let watermark = self.recall_watermark(request);
                let status = self.eventual.recent.status_of(id, row, watermark);
                matches!(status, RetryStatus::New)
            }
            _ => true,
        }
    }

    /// Rejects a write that would have to wait or be forwarded, if it may already have been accepted. Returns whether the
    /// request has ended.
    pub(crate) fn refuse_repeated(&mut self, step: &mut Step<'_>, id: JobId) -> bool {
        let Some(request) = self.jobs.get(&id).map(|job| &job.request) else {
            return true;
        };
        let (Some(name), Some(row)) = (request.request_id, request.command.row()) else {
            return false;
        };
        if !is_remembered_here(request) {
            return false;
        }
        let has_left = !self.serves_request(request);
        let why = match self
            .eventual
            .recent
            .status_of(name, row, self.recall_watermark(request))
        {
            RetryStatus::Here(..) if has_left => ACCEPTED_HERE,
            RetryStatus::New | RetryStatus::Here(..) => return false,
            RetryStatus::Overtaken => OVERTAKEN,
            RetryStatus::Unclear(why) => why,
        };
        self.finish(step, id, Err(unknown(why)));
        true
    }

    /// Prepares an eventual or session write for forwarding to a node that has not seen it. That node cannot check for
    /// earlier attempts, so this node must confirm that the request is new. The request counts as new even if later
    /// requests of its session were accepted while it waited.
    pub(crate) fn prepare_forwarded_write(
        &mut self,
        step: &Step<'_>,
        request: &mut Request,
        to: NodeId,
    ) -> Result<(), Refusal> {
        let (Some(id), Some(row)) = (request.request_id, request.command.row()) else {
            return Ok(());
        };
        if !is_remembered_here(request) {
            return Ok(());
        }
        match self
            .eventual
            .recent
            .status_of(id, row, self.recall_watermark(request))
        {
            RetryStatus::New | RetryStatus::Overtaken => {}
            RetryStatus::Here(..) => return Err(unknown(ACCEPTED_HERE)),
            RetryStatus::Unclear(why) => return Err(unknown(why)),
        }
        let issued = self.clock.read(step.now);
        let attempt = ForwardedAttempt {
            to,
            issued,
            has_retry: false,
        };
        self.eventual
            .recent
            .remember_elsewhere(RowDigest::of(row), id, Some(attempt));
        request.request_id = Some(RequestId { issued, ..id });
        request.retry_of = None;
        Ok(())
    }

    /// If the request was accepted before, repeats its answer once its entry is durable in the requested regions. Returns
    /// whether the request was such a retry.
    pub(crate) fn answer_retry(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        request: &Request,
        row: &Row,
    ) -> Result<bool, Refusal> {
        let shard = row.shard();
        let Some((dot, known)) = self.recall(step, request, row, shard)? else {
            return Ok(false);
        };
        self.begun(id);
        let mut waiting = PendingReply {
            job: id,
            ack_regions: request.ack_regions,
            result: Ok(known),
        };
        if self.rules.broken(Mutant::RetryIgnoresAckRegions) {
            waiting.ack_regions = 0;
        }
        self.await_entry(step, shard, dot, waiting);
        Ok(true)
    }

    /// The log entry that a retry of this write would ship again, because it waits for other regions.
    pub(crate) fn entry_to_ship_again(&self, request: &Request) -> Option<Dot> {
        let id = request.request_id.filter(|_| request.ack_regions > 0)?;
        match self
            .eventual
            .recent
            .status_of(id, request.command.row()?, Hlc::ZERO)
        {
            RetryStatus::Here(dot, ..) => Some(dot),
            _ => None,
        }
    }

    /// Returns the entry and the reply of a repeated request, even if it is not marked as a retry. Fails if the outcome is
    /// not known, so that no request is executed twice.
    fn recall(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        row: &Row,
        shard: ShardId,
    ) -> Result<Option<(Dot, Reply)>, Refusal> {
        if request
            .retry_of
            .is_some_and(|(_, level)| level != request.level)
        {
            return Err(Refusal::not_applied(Reason::Invalid, OTHER_LEVEL));
        }
        let Some(id) = request.request_id else {
            return Ok(None);
        };
        match self
            .eventual
            .recent
            .status_of(id, row, self.recall_watermark(request))
        {
            RetryStatus::New => Ok(None),
            RetryStatus::Overtaken => Err(unknown(OVERTAKEN)),
            RetryStatus::Unclear(why) => Err(unknown(why)),
            RetryStatus::Here(dot, answer, context) => {
                step.note(Note::RequestRecalled);
                let reply = self.local_reply(step, request, answer, &context, shard);
                Ok(Some((dot, reply)))
            }
        }
    }

    /// The issue time before which a request that is not remembered may still have been accepted. If the store was rolled back,
    /// the normal watermark is too low, so retries use a higher watermark until peers have confirmed the store. A node that has
    /// just joined also uses the higher watermark, because a removed node with the same number may have accepted the request.
    fn recall_watermark(&self, request: &Request) -> Hlc {
        if request.retry_of.is_none() && self.rules.broken(Mutant::RepetitionTaken) {
            return Hlc::ZERO;
        }
        let may_have_predecessor = self.eventual.recent.has_joined;
        let sure = (self.votes() && !may_have_predecessor) || request.retry_of.is_none();
        let recent = &self.eventual.recent;
        if sure {
            return recent.watermark;
        }
        recent.watermark.max(recent.unconfirmed_watermark)
    }
}

const ACCEPTED_HERE: &str = "this node accepted an earlier attempt of this request; read the key to check whether the write \
    was applied";
const OVERTAKEN: &str = "a later request from this session was already accepted";

/// Whether [`RecentRequests`] tracks this request. The request ID of a strong write is stored with the row's value instead.
fn is_remembered_here(request: &Request) -> bool {
    request.level != Level::Strong && !request.command.is_read()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::version::Ballot;

    #[test]
    fn a_remembered_request_keeps_no_key_and_is_found_only_for_its_row() {
        let row = |key: u8| Row::new(KeyspaceId(0), 1, &[key; 1000], b"", None).unwrap();
        let id = RequestId {
            session: 7,
            seq: 1,
            issued: Hlc(1),
        };
        let dot = Dot {
            origin: Ballot::ZERO.origin,
            seq: 1,
        };
        let answer = Answer::Written {
            etag: bytes::Bytes::new(),
            total: 0,
        };
        let (mut recent, written) = (RecentRequests::new(Hlc::ZERO), row(1));
        recent.remember_here(&written, id, dot, answer, Context::new());
        assert!(written.as_bytes().is_unique());
        let status = |key: u8| recent.status_of(id, &row(key), Hlc::ZERO);
        assert!(matches!(status(1), RetryStatus::Here(..)));
        assert!(matches!(status(2), RetryStatus::New));
    }
}
