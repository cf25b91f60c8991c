//! Executes a call: selects an endpoint, sends an attempt, and retries where `retry.rs` allows it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::consistency::{Consistency, Wish};
use crate::endpoint::Endpoint;
use crate::error::{Applied, Error, ErrorKind};
use crate::hedge::HEDGE_AFTER;
use crate::pipe::{RequestSlot, Stream, StreamFailure};
use crate::request_ids::{RequestId, Unfinished};
use crate::retry::{AttemptFailure, RetrySafety, RetryTarget, next};
use crate::write_time::WriteClass;
use crate::{residency, wire};

/// Pauses of a call that left nothing behind: between two rounds over all endpoints, or before an
/// overloaded node is asked again. Then it gives up. A write that may have been applied goes on
/// until its deadline: to know is worth the wait.
const PAUSES_MAX: u32 = 2;
/// The first pause and the longest one.
const PAUSE: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];
/// Added to the round trip when the server is told to be done before the caller stops waiting, so
/// that the server's reason arrives instead of a bare timeout.
const ANSWER_MARGIN: Duration = Duration::from_millis(10);

/// What to ask for, the same in every attempt.
#[derive(Debug)]
pub(crate) struct CallPlan {
    pub(crate) body: RequestBody,
    pub(crate) level: Consistency,
    pub(crate) wishes: Vec<Wish>,
    pub(crate) safety: RetrySafety,
    pub(crate) deadline: Instant,
    /// The total time that the call was given.
    pub(crate) time: Duration,
    pub(crate) ack_regions: u32,
    pub(crate) traceparent: String,
    pub(crate) token: Bytes,
    /// For writes that have a request id: its session and number.
    pub(crate) request: Option<(u64, u32)>,
    /// The write of an earlier call that this one repeats, under its request id.
    pub(crate) repeats: Option<Unfinished>,
    /// The name of the node that is asked first, in place of the nearest one.
    pub(crate) node: Option<String>,
    /// The newest server clock value of the session; a newer one of the client replaces it.
    pub(crate) issued: u64,
}

/// How far a call has come. It stands outside of the future that a deadline drops.
#[derive(Debug, Default)]
pub(crate) struct CallProgress {
    pub(crate) attempts: AtomicU32,
    /// A write is out that may have been applied.
    pub(crate) unknown: AtomicBool,
    /// Any request at all was sent.
    sent: AtomicBool,
    /// An earlier call of the session is still under way.
    pub(crate) queued: AtomicBool,
    /// The call is waiting for a slot on a connection.
    awaits_slot: AtomicBool,
    /// What came of the last attempt at each endpoint that could not be reached, by its number.
    unreached: Mutex<BTreeMap<usize, String>>,
    /// What the attempts are named by; the node is that of the first which may have been applied, or
    /// of the newest when none of them may.
    named: Mutex<Option<Unfinished>>,
}

impl CallProgress {
    /// That of a call which repeats an earlier one: that one may have been applied.
    pub(crate) fn repeating(before: &Unfinished) -> CallProgress {
        CallProgress {
            unknown: AtomicBool::new(true),
            named: Mutex::new(Some(before.clone())),
            ..CallProgress::default()
        }
    }

    /// What the attempts were named by; `None` when none was made or they had no name.
    pub(crate) fn named(&self) -> Option<Unfinished> {
        self.name().clone()
    }

    fn name(&self) -> MutexGuard<'_, Option<Unfinished>> {
        self.named.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last attempt's error as that of the whole call: an earlier attempt may have been applied.
    ///
    /// A condition that did not hold is different. At level strong the servers agree on that as on any
    /// outcome and keep it under the request id, so it is what became of every attempt.
    fn of_call(&self, safety: RetrySafety, error: Error) -> Error {
        let is_outcome = safety == RetrySafety::StrongOnce && error.reason() == "CONDITION_FAILED";
        match self.unknown.load(Ordering::Relaxed) && !is_outcome {
            true => error.after_unknown(),
            false => error,
        }
    }

    fn not_reached(&self, index: usize, error: &Error) {
        if error.kind() == ErrorKind::Unreachable {
            let mut unreached = self
                .unreached
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            unreached.insert(index, error.message().to_owned());
        }
    }

    /// What was tried and what came of it; empty when no attempt ended.
    fn tried(&self) -> String {
        let unreached = self
            .unreached
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let all: Vec<&str> = unreached.values().map(String::as_str).collect();
        all.join("; ")
    }

    /// The error of a call that its deadline ended.
    pub(crate) fn deadline_error(&self) -> Error {
        let attempts = self.attempts.load(Ordering::Relaxed);
        let (kind, applied, message) = if self.unknown.load(Ordering::Relaxed) {
            (
                ErrorKind::Indeterminate,
                Applied::Maybe,
                "the deadline passed before the outcome was known: the write may have been \
                 applied, so check the data before writing again",
            )
        } else if self.sent.load(Ordering::Relaxed) {
            (
                ErrorKind::Unavailable,
                Applied::No,
                "the deadline passed before a reply arrived: increase the deadline or choose \
                 another consistency level",
            )
        } else if self.queued.load(Ordering::Relaxed) {
            (
                ErrorKind::Unavailable,
                Applied::No,
                "the deadline passed while waiting for an earlier call in the same session: a \
                 session runs one call at a time, so increase the deadline or use a separate \
                 session",
            )
        } else if self.awaits_slot.load(Ordering::Relaxed) {
            (
                ErrorKind::Unavailable,
                Applied::No,
                "the deadline passed while the connection had its maximum number of requests in \
                 flight: run fewer calls or change streams at once, or use several clients",
            )
        } else {
            let message = match self.tried() {
                tried if tried.is_empty() => "no endpoint answered before the deadline".to_owned(),
                tried => format!("no endpoint could be reached before the deadline: {tried}"),
            };
            return Error::unreachable(message).at("", attempts);
        };
        Error::new(kind, applied, "DEADLINE_EXCEEDED", message).at("", attempts)
    }
}

/// Where the first request that was sent went: repetitions name it.
#[derive(Clone, Debug)]
struct FirstAttempt {
    endpoint: usize,
    node: String,
    region: String,
}

/// A reply to a read, or how the attempt ended.
type ReadOutcome = Result<ReplyBody, (AttemptFailure, Error)>;

/// One call under way.
struct CallExecution<'a> {
    client: &'a Client,
    plan: &'a CallPlan,
    progress: &'a CallProgress,
    first: Option<FirstAttempt>,
    /// The clock value of the request id, fixed by the first attempt that may have been applied.
    issued: Option<u64>,
    /// Endpoints asked in this round.
    tried: BTreeSet<usize>,
    pauses: u32,
    /// The refusal that named the only regions where the keyspace answers.
    residency: Option<Error>,
    /// Whether the call has been retried after `UNAUTHENTICATED`.
    has_reauthenticated: bool,
}

/// Makes attempts until one succeeds or none is allowed any more. The caller bounds the time.
pub(crate) async fn execute(
    client: &Client,
    plan: &CallPlan,
    progress: &CallProgress,
) -> Result<ReplyBody, Error> {
    let mut execution = CallExecution::new(client, plan, progress);
    if let Some(before) = plan
        .repeats
        .as_ref()
        .filter(|it| it.level != Consistency::Strong)
    {
        // A process that has just begun does not know yet which endpoint leads to which node.
        client.find_node(&before.node).await;
    }
    let (mut place, mut too_old) = (RetryTarget::Anywhere, None);
    loop {
        let index = match execution.choose(place).await {
            Ok(index) => index,
            Err(error) => return Err(progress.of_call(plan.safety, error)),
        };
        let attempt = progress.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let endpoint = &client.endpoint(index);
        let (ended, error) = match execution.attempt(index, place).await {
            Ok(reply) => return Ok(reply),
            Err(failed) => failed,
        };
        progress.not_reached(index, &error);
        let unknown = progress.unknown.load(Ordering::Relaxed);
        let is_barred = execution.is_barred(index, &error);
        let error = progress.of_call(plan.safety, error.at(&endpoint.url, attempt));
        place = next(plan.safety, ended, unknown);
        if error.reason() == wire::changes::TOO_OLD {
            too_old = Some(error.clone());
        }
        tracing::debug!(
            endpoint = endpoint.url,
            attempt,
            reason = error.reason(),
            ?place,
            "attempt failed"
        );
        if place != RetryTarget::GiveUp && execution.retries_here(index, ended, &error).await {
            continue;
        }
        if place == RetryTarget::GiveUp
            || matches!(
                ended,
                AttemptFailure::Limited | AttemptFailure::Unauthenticated
            )
            || is_barred
            || !execution.goes_on(place, unknown)
        {
            // Else an endpoint that is down would hide it for ever.
            return Err(too_old.unwrap_or_else(|| match error.kind() {
                ErrorKind::Unreachable => {
                    Error::unreachable(progress.tried()).at(&endpoint.url, attempt)
                }
                _ => error,
            }));
        }
        if ended == AttemptFailure::RejectedTemporarily && execution.stays(error.retry_after()) {
            execution.tried.remove(&index);
            execution.pause(error.retry_after()).await;
        }
    }
}

/// The failure of a request that is newer than the node, which therefore finds no body in it.
fn unsupported() -> (AttemptFailure, Error) {
    let message = "this node's version does not support the request: upgrade the node";
    let error = Error::new(ErrorKind::Invalid, Applied::No, "NOT_SERVED", message);
    (AttemptFailure::RejectedByNode, error)
}

/// Classifies an error that applied nothing, and replaces the connection if its credentials failed.
fn rejected(endpoint: &Arc<Endpoint>, stream: &Arc<Stream>, reason: &str) -> AttemptFailure {
    match reason == "UNAUTHENTICATED" && endpoint.reauthenticate(stream) {
        true => AttemptFailure::Unauthenticated,
        false => AttemptFailure::refused(reason),
    }
}

impl<'a> CallExecution<'a> {
    fn new(
        client: &'a Client,
        plan: &'a CallPlan,
        progress: &'a CallProgress,
    ) -> CallExecution<'a> {
        CallExecution {
            client,
            plan,
            progress,
            first: None,
            issued: plan.repeats.as_ref().map(|before| before.id.issued),
            tried: BTreeSet::new(),
            pauses: 0,
            residency: None,
            has_reauthenticated: false,
        }
    }

    /// The nearest allowed endpoint not asked in this round; after a pause a new round begins.
    async fn choose(&mut self, place: RetryTarget) -> Result<usize, Error> {
        let allowed = self.allowed(place);
        if allowed.is_empty() {
            return Err(self.nowhere(place));
        }
        if let Some(index) = allowed.iter().find(|index| !self.tried.contains(index)) {
            let index = *index;
            self.tried.insert(index);
            return Ok(index);
        }
        self.tried.clear();
        self.pause(None).await;
        let index = self.allowed(place).first().copied().unwrap_or(allowed[0]);
        self.tried.insert(index);
        Ok(index)
    }

    /// The error of a call that no endpoint may be asked for.
    fn nowhere(&self, place: RetryTarget) -> Error {
        let attempts = self.progress.attempts.load(Ordering::Relaxed);
        // Endpoints that had not greeted at the refusal have turned out to be elsewhere, too.
        if let Some(refusal) = &self.residency {
            return refusal.clone().at("", attempts);
        }
        let message = match (&self.first, place) {
            (Some(first), RetryTarget::SameNode | RetryTarget::SameRegion) => format!(
                "cannot retry: no endpoint is left in region `{}`, which received the first \
                 attempt",
                first.region
            ),
            _ => "no endpoint is in the home region, and the client is restricted to that region: \
                 add an endpoint there"
                .to_owned(),
        };
        Error::unreachable(message).at("", attempts)
    }

    /// Endpoints the next attempt may go to, nearest first.
    fn allowed(&self, place: RetryTarget) -> Vec<usize> {
        let class = WriteClass::of(self.plan.level, self.plan.ack_regions);
        let write = (self.plan.safety != RetrySafety::Read).then_some(class);
        let mut order = self.client.order_for(write);
        order.retain(|index| self.may_be_home(*index));
        let Some(first) = &self.first else {
            return self.first_allowed(order);
        };
        let fits = |index: &usize| match place {
            RetryTarget::SameNode => *index == first.endpoint,
            RetryTarget::SameRegion => {
                self.client.region_of(*index).as_ref() == Some(&first.region)
            }
            RetryTarget::Anywhere | RetryTarget::GiveUp => true,
        };
        order.into_iter().filter(fits).collect()
    }

    /// Endpoints the first attempt may go to. Below strong only the node that took a write knows it
    /// again; where no endpoint is known to lead there, any node says so.
    fn first_allowed(&self, mut order: Vec<usize>) -> Vec<usize> {
        if self.plan.node.is_some() {
            // Only the node that delivered a change accepts its acknowledgment, so an acknowledgment
            // still tries a silent node.
            let is_ack = matches!(self.plan.body, RequestBody::Ack(_));
            order.sort_by_cached_key(|index| {
                let endpoint = self.client.endpoint(*index);
                let health = endpoint.health();
                health.node != self.plan.node || health.down || (endpoint.is_silent() && !is_ack)
            });
        }
        let repeats = self.plan.repeats.as_ref();
        let Some(before) = repeats.filter(|before| before.level != Consistency::Strong) else {
            return order;
        };
        let leads_there = |index: &usize| {
            let health = self.client.endpoint(*index).health();
            health.node.as_ref() == Some(&before.node)
        };
        let there: Vec<usize> = order.iter().copied().filter(leads_there).collect();
        if there.is_empty() { order } else { there }
    }

    fn may_be_home(&self, index: usize) -> bool {
        self.residency.as_ref().is_none_or(|refusal| {
            let region = self.client.region_of(index);
            region.is_none_or(|it| refusal.regions().contains(&it))
        })
    }

    /// Notes where the keyspace answers, if an error says so. Whether that leaves nobody to ask: no endpoint is there, or this one
    /// is, and the user is not.
    fn is_barred(&mut self, index: usize, error: &Error) -> bool {
        if error.regions().is_empty() {
            return false;
        }
        self.residency = Some(error.clone());
        self.may_be_home(index)
            || !self
                .client
                .order()
                .into_iter()
                .any(|it| self.may_be_home(it))
    }

    /// Handles the errors that are about the user, which another node would also return. Returns
    /// true if the same endpoint should be tried again.
    async fn retries_here(&mut self, index: usize, ended: AttemptFailure, error: &Error) -> bool {
        match ended {
            AttemptFailure::Limited => self.waits_for_rate(index, error).await,
            AttemptFailure::Unauthenticated if !self.has_reauthenticated => {
                self.has_reauthenticated = true;
                self.tried.remove(&index);
                true
            }
            _ => false,
        }
    }

    /// Waits until the user's rate has room again, if the deadline leaves time for that. A little longer, so that many calls that
    /// wait do not all come back for one place.
    async fn waits_for_rate(&mut self, index: usize, error: &Error) -> bool {
        let [more, longest] = PAUSE;
        let more = (more * self.progress.attempts.load(Ordering::Relaxed)).min(longest);
        let wait = error.retry_after().unwrap_or_default() + more.mul_f64(rand::random());
        let round_trip = self
            .client
            .endpoint(index)
            .health()
            .round_trip
            .unwrap_or_default();
        if Instant::now() + wait + round_trip + ANSWER_MARGIN >= self.plan.deadline {
            return false;
        }
        self.tried.remove(&index);
        sleep(wait).await;
        true
    }

    /// Whether another attempt is worth it.
    fn goes_on(&self, place: RetryTarget, unknown: bool) -> bool {
        let untried = || self.allowed(place).iter().any(|i| !self.tried.contains(i));
        unknown || self.pauses < PAUSES_MAX || untried()
    }

    /// Whether to wait for a node that is overloaded: not when all pauses are used up, nor longer
    /// than the call may take. Then another node is asked.
    fn stays(&self, hint: Option<Duration>) -> bool {
        let in_time = |hint| Instant::now() + hint < self.plan.deadline;
        self.pauses < PAUSES_MAX && hint.is_none_or(in_time)
    }

    /// Waits as long as the server hinted, else longer from pause to pause.
    async fn pause(&mut self, hint: Option<Duration>) {
        let [shortest, longest] = PAUSE;
        let pause = shortest
            .saturating_mul(1 << (2 * self.pauses.min(8)))
            .min(longest);
        self.pauses += 1;
        let jitter = 0.5 + rand::random::<f64>() / 2.0;
        sleep(hint.unwrap_or(pause.mul_f64(jitter))).await;
    }

    /// One attempt at one endpoint, and for a read one more at the next one if that says nothing for long.
    async fn attempt(
        &mut self,
        index: usize,
        place: RetryTarget,
    ) -> Result<ReplyBody, (AttemptFailure, Error)> {
        if self.plan.safety != RetrySafety::Read {
            return self.write(index, place).await;
        }
        let (outcome, second) = self.read(index, place).await;
        self.tried.extend(second);
        outcome
    }

    /// A read, and who was asked beside the first.
    async fn read(&self, index: usize, place: RetryTarget) -> (ReadOutcome, Option<usize>) {
        let mut first = pin!(self.read_at(index, place));
        // Who waits for changes expects silence, and what is said of a consumer is for one node.
        use RequestBody::{Ack, Changes, Consumers, Overlap, Pull};
        if let Changes(_) | Pull(_) | Ack(_) | Consumers(_) | Overlap(_) = self.plan.body {
            return (first.await, None);
        }
        let second = tokio::select! {
            biased;
            outcome = &mut first => return (outcome, None),
            second = self.second(index, place) => second,
        };
        self.progress.attempts.fetch_add(1, Ordering::Relaxed);
        let mut other = pin!(self.read_at(second, place));
        let outcome = tokio::select! {
            biased;
            outcome = &mut first => match outcome {
                Ok(reply) => Ok(reply),
                Err(_) => other.await,
            },
            outcome = &mut other => match outcome {
                Ok(reply) => {
                    self.client.endpoint(index).overtaken();
                    Ok(reply)
                }
                Err(_) => first.await,
            },
        };
        (outcome, Some(second))
    }

    /// The endpoint to ask beside this one, when it is time to and allowed.
    async fn second(&self, index: usize, place: RetryTarget) -> usize {
        let first = self.client.endpoint(index);
        let round_trip = |index: &usize| self.client.endpoint(*index).health().round_trip;
        let order = self.client.order();
        // Below eventual and beside it other regions may be asked, as far away as the farthest endpoint.
        let trips = match self.plan.level {
            Consistency::Eventual if self.plan.wishes.is_empty() => round_trip(&index),
            _ => order.iter().filter_map(round_trip).max(),
        };
        loop {
            sleep(HEDGE_AFTER + trips.unwrap_or_default()).await;
            let allowed = self.allowed(place).into_iter();
            let mut others = allowed.filter(|other| *other != index && !self.tried.contains(other));
            if let Some(other) = others.next()
                && (first.is_silent() || self.client.shared().hedges.take())
            {
                return other;
            }
        }
    }

    /// Waits until the stream has capacity for the request.
    async fn reserve(&self, stream: &Stream) -> Result<RequestSlot, (AttemptFailure, Error)> {
        self.progress.awaits_slot.store(true, Ordering::Relaxed);
        let slot = stream.reserve(&self.plan.body).await;
        self.progress.awaits_slot.store(false, Ordering::Relaxed);
        slot.map_err(|error| (AttemptFailure::NotSent, error))
    }

    /// Rejects a write that probably cannot finish before the deadline. A retry after an unknown
    /// outcome is always sent, because it can only make the outcome clearer.
    fn check_time(
        &self,
        endpoint: &Endpoint,
        class: WriteClass,
    ) -> Result<(), (AttemptFailure, Error)> {
        let left = self.plan.deadline.saturating_duration_since(Instant::now());
        if self.progress.unknown.load(Ordering::Relaxed)
            || left >= endpoint.time_for_write(class, self.plan.time)
        {
            return Ok(());
        }
        let message = format!(
            "the write was not sent because only {} ms were left before the deadline: increase the \
             deadline or queue fewer calls; a session runs one call at a time",
            left.as_millis()
        );
        let error = Error::new(
            ErrorKind::Unavailable,
            Applied::No,
            "DEADLINE_EXCEEDED",
            message,
        );
        Err((AttemptFailure::RejectedPermanently, error))
    }

    /// A read at one endpoint.
    async fn read_at(&self, index: usize, place: RetryTarget) -> ReadOutcome {
        let endpoint = &self.client.endpoint(index);
        let stream = endpoint.stream().await;
        let stream = stream.map_err(|error| (AttemptFailure::NotSent, error))?;
        self.admits(place, &stream.hello)?;
        let slot = self.reserve(&stream).await?;
        let body = self.request(endpoint, None);
        let outcome = stream.call(slot, body, &self.progress.sent).await;
        let shared = self.client.shared();
        shared.saw_hlc(outcome.as_ref().map_or(0, wire::server_hlc));
        match outcome {
            Err(StreamFailure::NotSent(error)) => Err((AttemptFailure::NotSent, error)),
            Err(StreamFailure::Broken(why)) => Err((AttemptFailure::Broken, self.broken(&why))),
            Ok(ReplyBody::Error(refusal)) if refusal.field == "body" => Err(unsupported()),
            Ok(ReplyBody::Error(refusal)) => {
                let error = wire::error(refusal, true);
                let ended = match (&self.plan.body, error.reason()) {
                    // A cursor is valid in every region, and a stream that kept retrying in a cut-off region would never advance.
                    (RequestBody::Changes(_), "QUORUM_UNREACHABLE") => {
                        AttemptFailure::RejectedByNode
                    }
                    (_, reason) => rejected(endpoint, &stream, reason),
                };
                Err((ended, error))
            }
            Ok(reply) => {
                shared.hedges.answered();
                Ok(reply)
            }
        }
    }

    /// A write at one endpoint.
    async fn write(
        &mut self,
        index: usize,
        place: RetryTarget,
    ) -> Result<ReplyBody, (AttemptFailure, Error)> {
        let endpoint = &self.client.endpoint(index);
        let stream = endpoint
            .stream()
            .await
            .map_err(|error| (AttemptFailure::NotSent, error))?;
        self.admits(place, &stream.hello)?;
        let slot = self.reserve(&stream).await?;
        let class = WriteClass::of(self.plan.level, self.plan.ack_regions);
        self.check_time(endpoint, class)?;
        let request_id = self.request_id(&stream);
        let body = self.request(endpoint, request_id);
        let unknown_before = self.progress.unknown.load(Ordering::Relaxed);
        let began = Instant::now();
        let call = stream.call(slot, body, &self.progress.unknown);
        // A healthy node can take seconds for a clear, so its duration says nothing about other writes.
        let is_timed = !matches!(self.plan.body, RequestBody::Clear(_));
        let outcome = match is_timed {
            true => endpoint.watch_write(class, call).await,
            false => call.await,
        };
        let record_time = || {
            if is_timed {
                endpoint.record_write(class, began.elapsed());
            }
        };
        let clock = outcome.as_ref().map_or(0, wire::server_hlc);
        self.client.shared().saw_hlc(clock);
        match outcome {
            Err(StreamFailure::NotSent(error)) => Err((AttemptFailure::NotSent, error)),
            Err(StreamFailure::Broken(why)) => {
                self.sent(index, &stream);
                Err((AttemptFailure::Broken, self.broken(&why)))
            }
            Ok(ReplyBody::Error(refusal)) if refusal.field == "body" => {
                self.progress
                    .unknown
                    .store(unknown_before, Ordering::Relaxed);
                Err(unsupported())
            }
            Ok(ReplyBody::Error(refusal)) => {
                let error = wire::error(refusal, false);
                if error.reason() == "UNKNOWN_OUTCOME" && clock == 0 {
                    // The clock value in the request may be older than what the server remembers.
                    // Named again by the next request it would be refused again: a new greeting
                    // tells a newer one.
                    endpoint.retire(&stream);
                }
                if error.applied() == Applied::Maybe {
                    record_time();
                    self.sent(index, &stream);
                    return Err((AttemptFailure::RejectedPermanently, error));
                }
                self.progress
                    .unknown
                    .store(unknown_before, Ordering::Relaxed);
                self.sent(index, &stream);
                Err((rejected(endpoint, &stream, error.reason()), error))
            }
            Ok(reply) => {
                record_time();
                Ok(reply)
            }
        }
    }

    /// Holds the greeting against where the attempt may go: what was known when the endpoint was
    /// chosen may be missing or out of date.
    fn admits(&self, place: RetryTarget, hello: &v1::Hello) -> Result<(), (AttemptFailure, Error)> {
        let refused = |ended, message| Err((ended, Error::unreachable(message)));
        if !self.client.may_ask(&hello.region) {
            let elsewhere = format!(
                "this endpoint is in region `{}`, but the client is restricted to its home region",
                hello.region
            );
            return refused(AttemptFailure::NotSent, elsewhere);
        }
        residency::check(hello, &self.plan.body)
            .map_err(|error| (AttemptFailure::RejectedByNode, error))?;
        match (&self.first, place) {
            (Some(first), RetryTarget::SameNode) if first.node != hello.node => {
                let other = "cannot retry: a different node has taken over this address".to_owned();
                refused(AttemptFailure::RejectedPermanently, other)
            }
            (Some(first), RetryTarget::SameRegion) if first.region != hello.region => {
                let other =
                    "cannot retry: a node in a different region has taken over this address"
                        .to_owned();
                refused(AttemptFailure::NotSent, other)
            }
            _ => Ok(()),
        }
    }

    /// The name of a write as this attempt sends it.
    fn request_id(&mut self, stream: &Stream) -> Option<v1::RequestId> {
        let plan = self.plan;
        let newest = self
            .client
            .shared()
            .newest_hlc()
            .max(stream.hello.server_hlc);
        // What was surely not applied counts as never attempted. A node that was started since would take an older value for a
        // sign that it may have forgotten the request.
        if !self.progress.unknown.load(Ordering::Relaxed) {
            self.issued = None;
        }
        let issued = *self.issued.get_or_insert(plan.issued.max(newest));
        plan.request.map(|(session, seq)| {
            let id = RequestId {
                session,
                seq,
                issued,
            };
            self.name(id, &stream.hello.node)
        })
    }

    /// The request as this attempt sends it.
    fn request(&self, endpoint: &Endpoint, request_id: Option<v1::RequestId>) -> RequestBody {
        let plan = self.plan;
        let remaining = plan.deadline.saturating_duration_since(Instant::now());
        let round_trip = endpoint.health().round_trip.unwrap_or_default();
        let server_time = remaining
            .saturating_sub(round_trip + ANSWER_MARGIN)
            .max(remaining / 2)
            .max(Duration::from_millis(1));
        let mut body = plan.body.clone();
        wire::set_options(
            &mut body,
            v1::RequestOptions {
                session_token: plan.token.clone(),
                request_id,
                ack_regions: plan.ack_regions,
                traceparent: plan.traceparent.clone(),
                deadline_ms: u32::try_from(server_time.as_millis()).unwrap_or(u32::MAX),
                ..wire::wanted(plan.level, &plan.wishes)
            },
        );
        body
    }

    /// The request id as this attempt sends it to this node; remembers what the call is named by.
    fn name(&self, id: RequestId, node: &str) -> v1::RequestId {
        let progress = self.progress;
        let attempts = progress.attempts.load(Ordering::Relaxed);
        let unknown = progress.unknown.load(Ordering::Relaxed);
        let mut named = progress.name();
        // What was surely not applied counts as never attempted.
        let first = named.as_ref().filter(|_| unknown);
        let sent = v1::RequestId {
            session: id.session,
            seq: id.seq,
            issued_hlc: id.issued,
            attempt: match (first, &self.plan.repeats) {
                (None, _) => 0,
                (Some(_), None) => attempts.saturating_sub(1),
                // The call before made one at least.
                (Some(_), Some(_)) => attempts,
            },
            first_node: first.map(|first| first.node.clone()).unwrap_or_default(),
            first_level: first.map_or(0, |first| wire::level(first.level).into()),
        };
        if first.is_none() {
            *named = Some(Unfinished {
                id,
                level: self.plan.level,
                node: node.to_owned(),
            });
        }
        sent
    }

    /// Remembers where the first request went that may have been applied.
    fn sent(&mut self, index: usize, stream: &Stream) {
        self.progress.sent.store(true, Ordering::Relaxed);
        let unknown = self.progress.unknown.load(Ordering::Relaxed);
        if unknown && self.first.is_none() {
            self.first = Some(FirstAttempt {
                endpoint: index,
                node: stream.hello.node.clone(),
                region: stream.hello.region.clone(),
            });
        }
    }

    /// The error of a broken connection.
    fn broken(&self, why: &str) -> Error {
        let reason = "CONNECTION_BROKEN";
        match self.plan.safety {
            RetrySafety::Read => Error::new(ErrorKind::Unavailable, Applied::No, reason, why),
            _ => Error::new(
                ErrorKind::Indeterminate,
                Applied::Maybe,
                reason,
                format!(
                    "{why}; the write may have been applied, so check the data before writing \
                     again"
                ),
            ),
        }
    }
}
