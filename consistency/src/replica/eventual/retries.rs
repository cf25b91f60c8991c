//! Remembers recent eventual and session writes by request ID, so that a retry is answered without being applied again.

mod bounded_map;

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::clock::{Hlc, Now};
use crate::effect::Note;
use crate::key::{NodeId, RegionId, Row, ShardId};
use crate::limits::CLOCK_AHEAD_MAX_MS;
use crate::mutants::{Mutant, Rules};
use crate::record::RequestId;
use crate::request::{Answer, Level, Reason, Refusal, Reply, Request};
use crate::session::Context;
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::replies::{OTHER_LEVEL, unknown};
use crate::replica::shard::PendingReply;
use crate::replica::step::Turn;
use bounded_map::{BoundedMap, HashedKey};

/// Answers that are remembered, at most: of each (session, row) the latest.
const ANSWERS_MAX: usize = 65_536;

/// Sessions of which only the latest request is remembered whose answer was forgotten, at most. A client has as many as it makes
/// calls at once, so that those which write often stay.
const SESSIONS_MAX: usize = 65_536;

/// Requests that other nodes took, at most: those that a client may still repeat here.
const ELSEWHERE_MAX: usize = 65_536;

/// A session.
impl HashedKey for u64 {
    fn hashed(&self) -> u64 {
        xxh3_64(&self.to_le_bytes())
    }
}

/// A session and the number of a request.
impl HashedKey for (u64, u32) {
    fn hashed(&self) -> u64 {
        xxh3_64(&((u128::from(self.0) << 32) | u128::from(self.1)).to_le_bytes())
    }
}

/// A session and a row.
impl HashedKey for (u64, Row) {
    fn hashed(&self) -> u64 {
        xxh3_64(self.1.as_bytes()) ^ self.0.hashed()
    }
}

/// The requests that may be repeated, so that none takes effect twice: neither one that says it is a retry nor one that does not.
///
/// A restart forgets them; one from before is answered `UNKNOWN_OUTCOME`, never executed again.
#[derive(Clone, Debug)]
pub(crate) struct RecentRequests {
    /// The latest request of each (session, row) that this start took.
    answers: BoundedMap<(u64, Row), AcceptedRequest>,
    /// Of those that are forgotten, the highest number of each session, and the newest clock value that any of them named.
    passed: BoundedMap<u64, (u32, Hlc)>,
    /// Sessions and numbers of requests that came with the entries of other nodes.
    elsewhere: BoundedMap<(u64, u32), ()>,
    /// A request issued before this may have been taken and forgotten.
    watermark: Hlc,
    /// The same as long as it is not known that the store lost nothing.
    watermark_in_doubt: Hlc,
    /// Whether rebalancing added this node to the cluster in this start.
    has_joined: bool,
}

/// A request that was taken: the entry it became, and what it is told when that is durable.
#[derive(Clone, Debug)]
struct AcceptedRequest {
    id: RequestId,
    /// The entry it became and what it is told; `None` when another node was asked to take it.
    here: Option<(Dot, Answer, Context)>,
}

/// What is known of a request's past.
enum RetryStatus {
    /// It was not taken before.
    New,
    /// This start took it: the entry, and what it is told.
    Here(Dot, Answer, Context),
    /// A later one of its session was taken; so may this one have been.
    Overtaken,
    /// It may have been taken; why nobody can tell here.
    Unclear(&'static str),
}

impl RecentRequests {
    pub(crate) fn new(watermark: Hlc) -> RecentRequests {
        RecentRequests {
            answers: BoundedMap::new(ANSWERS_MAX),
            passed: BoundedMap::new(SESSIONS_MAX),
            elsewhere: BoundedMap::new(ELSEWHERE_MAX),
            watermark,
            watermark_in_doubt: watermark,
            has_joined: false,
        }
    }

    /// A start began: what an earlier one may have taken was issued at most this far ahead of a clock that
    /// showed less then, however old the store is that this start found. (A clock that was set back by more in
    /// between, and a store that went back as well, are two faults at once: then a retry may be taken again.)
    pub(crate) fn begin_start(&mut self, now: Now) {
        let newest = Hlc::from_ms(now.wall_ms).plus_ms(CLOCK_AHEAD_MAX_MS + 1);
        self.watermark_in_doubt = self.watermark.max(newest);
    }

    /// The store is what it is: what it lost is not remembered, as what was forgotten is not.
    pub(crate) fn end_doubt(&mut self) {
        self.watermark = self.watermark.max(self.watermark_in_doubt);
    }

    /// Rebalancing is adding this node. A removed node may have had the same name or number, so a retry that names this node
    /// may mean the removed node.
    pub(crate) fn note_join(&mut self) {
        self.has_joined = true;
    }

    /// A request was taken here.
    pub(crate) fn remember_here(
        &mut self,
        row: Row,
        id: RequestId,
        dot: Dot,
        answer: Answer,
        context: Context,
    ) {
        let here = Some((dot, answer, context));
        self.remember(row, AcceptedRequest { id, here });
    }

    /// A request was handed to another node, which may have taken it.
    pub(crate) fn remember_elsewhere(&mut self, row: Row, id: RequestId) {
        self.remember(row, AcceptedRequest { id, here: None });
    }

    /// The node that was asked to take it surely did not. Its record stood for the earlier requests of its session, too, which stay
    /// remembered as possibly taken.
    pub(crate) fn forget_elsewhere(&mut self, row: &Row, id: RequestId, rules: Rules) {
        let key = (id.session, row.clone());
        let elsewhere = |taken: &&AcceptedRequest| taken.id.seq == id.seq && taken.here.is_none();
        let Some(id) = self.answers.get(&key).filter(elsewhere).map(|it| it.id) else {
            return;
        };
        self.answers.remove(&key);
        if id.seq > 0 && !rules.broken(Mutant::RefusalForgetsEarlier) {
            let seq = id.seq - 1;
            self.remember_elsewhere(key.1, RequestId { seq, ..id });
        }
    }

    /// Entries went to other places, under new clock values: who repeats their requests waits for those.
    pub(crate) fn moved(
        &mut self,
        region: RegionId,
        places: &BTreeMap<(ShardId, Dot), (Dot, Hlc)>,
    ) {
        for ((_, row), taken) in self.answers.iter_mut() {
            if let Some((dot, _, context)) = &mut taken.here
                && let Some((new, hlc)) = places.get(&(row.shard(), *dot))
            {
                *dot = *new;
                context.raise(region, *hlc);
            }
        }
    }

    /// An entry of another node says which request it was.
    pub(crate) fn taken_elsewhere(&mut self, id: RequestId) {
        self.elsewhere.insert((id.session, id.seq), ());
    }

    fn remember(&mut self, row: Row, mut taken: AcceptedRequest) {
        let key = (taken.id.session, row);
        if let Some(before) = self.answers.get(&key) {
            // When it is forgotten, what stands for it must cover all of them.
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

    /// An answer is forgotten, not that there was a request.
    fn pass(&mut self, id: RequestId) {
        let (seq, issued) = match self.passed.get(&id.session) {
            Some((seq, issued)) => (id.seq.max(*seq), id.issued.max(*issued)),
            None => (id.seq, id.issued),
        };
        if let Some((_, issued)) = self.passed.insert(id.session, (seq, issued)) {
            self.watermark = self.watermark.max(Hlc(issued.0.saturating_add(1)));
        }
    }

    /// What became of a request, as far as memory goes. One that was issued before `watermark` may be forgotten.
    fn past(&self, id: RequestId, row: &Row, watermark: Hlc) -> RetryStatus {
        match self.answers.get(&(id.session, row.clone())) {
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
    /// The node that took the first attempt of a write below strong, where that is another one: only it knows the outcome.
    pub(crate) fn first_taken_by(&self, request: &Request) -> Option<NodeId> {
        let (node, _) = request.retry_of?;
        let elsewhere = node != self.me.node && !self.rules.broken(Mutant::RetryTakenElsewhere);
        (elsewhere && is_remembered_here(request)).then_some(node)
    }

    /// Refuses a write that has to wait here or to be handed on, if it may have been taken before.
    pub(crate) fn refuse_repeated(&mut self, turn: &mut Turn<'_>, id: JobId) -> bool {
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
            .past(name, row, self.recall_watermark(request))
        {
            RetryStatus::Here(..) if has_left && !self.rules.broken(Mutant::LeaverDisowns) => {
                TAKEN_HERE
            }
            RetryStatus::New | RetryStatus::Here(..) => return false,
            RetryStatus::Overtaken => OVERTAKEN,
            RetryStatus::Unclear(why) => why,
        };
        self.finish(turn, id, Err(unknown(why)));
        true
    }

    /// Makes a write below strong ready to be handed to a node that has not seen it. That one relies on this node's word that
    /// it is new, since it can not know its past. Later ones may have been taken while this one waited.
    pub(crate) fn vouch_for(
        &mut self,
        turn: &Turn<'_>,
        request: &mut Request,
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
            .past(id, row, self.recall_watermark(request))
        {
            RetryStatus::New | RetryStatus::Overtaken => {}
            RetryStatus::Here(..) => return Err(unknown(TAKEN_HERE)),
            RetryStatus::Unclear(why) => return Err(unknown(why)),
        }
        self.eventual.recent.remember_elsewhere(row.clone(), id);
        let issued = self.clock.read(turn.now);
        request.request_id = Some(RequestId { issued, ..id });
        request.retry_of = None;
        Ok(())
    }

    /// Answers a request that was taken before, when what it wrote is durable where it wants it.
    pub(crate) fn answer_again(
        &mut self,
        turn: &mut Turn<'_>,
        id: JobId,
        request: &Request,
        row: &Row,
    ) -> Result<bool, Refusal> {
        let shard = row.shard();
        let Some((dot, known)) = self.recall(turn, request, row, shard)? else {
            return Ok(false);
        };
        self.begun(id);
        let waiting = PendingReply {
            job: id,
            ack_regions: request.ack_regions,
            result: Ok(known),
        };
        self.await_entry(turn, shard, dot, waiting);
        Ok(true)
    }

    /// A repeated request, whether it says so or not: answered from memory or not at all, never executed twice.
    fn recall(
        &mut self,
        turn: &mut Turn<'_>,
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
            .past(id, row, self.recall_watermark(request))
        {
            RetryStatus::New => Ok(None),
            RetryStatus::Overtaken => Err(unknown(OVERTAKEN)),
            RetryStatus::Unclear(why) => Err(unknown(why)),
            RetryStatus::Here(dot, answer, context) => {
                turn.note(Note::RequestRecalled);
                let context = match self.rules.broken(Mutant::RepeatNotInToken) {
                    true => Context::new(),
                    false => context,
                };
                let reply = self.local_reply(turn, request, answer, &context, shard);
                Ok(Some((dot, reply)))
            }
        }
    }

    /// A request that was issued before this and is not remembered may have been taken by an earlier start. A store that went
    /// back in time does not name a watermark for what came after it: then only those are taken that are no retries.
    /// The same holds for a new node, which does not know the requests of its predecessor.
    fn recall_watermark(&self, request: &Request) -> Hlc {
        if request.retry_of.is_none() && self.rules.broken(Mutant::RepetitionTaken) {
            return Hlc::ZERO;
        }
        let may_have_predecessor = self.eventual.recent.has_joined
            && !self.rules.broken(Mutant::PredecessorRequestRepeated);
        let sure = (self.votes() && !may_have_predecessor) || request.retry_of.is_none();
        match sure || self.rules.broken(Mutant::RetryTakenInDoubt) {
            true => self.eventual.recent.watermark,
            false => self
                .eventual
                .recent
                .watermark
                .max(self.eventual.recent.watermark_in_doubt),
        }
    }
}

const TAKEN_HERE: &str = "this node accepted an earlier attempt of this request; read the key to check whether the write \
    was applied";
const OVERTAKEN: &str = "a later request from this session was already accepted";

/// Strong writes are remembered with the value that they wrote.
fn is_remembered_here(request: &Request) -> bool {
    request.level != Level::Strong && !request.command.is_read()
}
