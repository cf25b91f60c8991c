//! Executes a call: selects an endpoint, sends an attempt, and retries where `retry.rs` allows it.

mod failover;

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

use self::failover::QuorumFailover;
use crate::client::Client;
use crate::consistency::{Consistency, Wish};
use crate::endpoint::Endpoint;
use crate::error::{Applied, Error, ErrorKind};
use crate::hedge::HEDGE_AFTER;
use crate::pipe::{RequestSlot, Stream, StreamFailure};
use crate::request_ids::{RequestId, Unfinished};
use crate::retry::{AttemptFailure, RetrySafety, RetryTarget, next};
use crate::write_time::{CallTimes, WriteClass};
use crate::{residency, wire};

/// The maximum number of pauses for a call that has applied nothing. A call pauses between two passes over all
/// endpoints, and before it retries an overloaded node. A write that may have been applied is retried until its
/// deadline instead, because learning the outcome is worth the wait.
const PAUSES_MAX: u32 = 2;
/// The first pause and the longest one.
const PAUSE: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];
/// The server's deadline precedes the caller's by one round trip plus this margin, so that the caller gets the server's
/// error instead of a bare timeout.
const ANSWER_MARGIN: Duration = Duration::from_millis(10);
/// A node rejects a request ID whose clock value is this far ahead of its own: 500 ms, as a clock value.
pub(crate) const CLOCK_AHEAD_MAX: u64 = 500 << 16;

/// The parts of a request that are the same in every attempt.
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
    /// The session ID and sequence number, for a write that has a request ID.
    pub(crate) request: Option<(u64, u32)>,
    /// The earlier write that this call repeats with the same request ID.
    pub(crate) repeats: Option<Unfinished>,
    /// The name of the node to try first, instead of the nearest node.
    pub(crate) node: Option<String>,
    /// The session's newest server clock value. The client's value is used if it is newer.
    pub(crate) issued: u64,
}

impl CallPlan {
    fn is_regional(&self) -> bool {
        self.level == Consistency::REGIONAL
            || self
                .wishes
                .iter()
                .any(|it| it.level == Consistency::REGIONAL)
    }
}

/// The progress of a call. It is kept outside the call's future, which is dropped at the deadline.
#[derive(Debug, Default)]
pub(crate) struct CallProgress {
    pub(crate) attempts: AtomicU32,
    /// Whether a write has been sent and may have been applied.
    pub(crate) unknown: AtomicBool,
    /// Whether a node has rejected the request ID because its clock value was in the future. The client's value is then set back.
    pub(crate) was_clock_ahead: AtomicBool,
    /// Whether the successful attempt followed an attempt that may have been applied.
    pub(crate) is_retry: AtomicBool,
    /// Whether any request was sent.
    sent: AtomicBool,
    /// Whether the call is waiting for an earlier call of its session.
    pub(crate) queued: AtomicBool,
    /// Whether the call is waiting for a slot on a connection.
    awaits_slot: AtomicBool,
    /// The latest error of each endpoint that could not serve the call, by endpoint index.
    failures: Mutex<BTreeMap<usize, Error>>,
    /// The request ID of the attempts. Its node is that of the first attempt that may have been applied, or else that
    /// of the latest attempt.
    named: Mutex<Option<Unfinished>>,
}

impl CallProgress {
    /// The initial progress of a call that repeats an earlier call, which may have been applied.
    pub(crate) fn repeating(before: &Unfinished) -> CallProgress {
        CallProgress {
            unknown: AtomicBool::new(true),
            named: Mutex::new(Some(before.clone())),
            ..CallProgress::default()
        }
    }

    /// Returns the request ID of the attempts. `None` if no attempt was made or the call has no request ID.
    pub(crate) fn named(&self) -> Option<Unfinished> {
        self.name().clone()
    }

    fn name(&self) -> MutexGuard<'_, Option<Unfinished>> {
        self.named.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Converts the last attempt's error to the call's error, which must show whether an earlier attempt may have been
    /// applied.
    ///
    /// A stored rejection, such as a failed condition, is the exception: it is the outcome of every attempt.
    fn of_call(&self, safety: RetrySafety, error: Error) -> Error {
        let is_outcome = error.is_outcome(safety == RetrySafety::Strong);
        match self.unknown.load(Ordering::Relaxed) && !is_outcome {
            true => error.after_unknown(),
            false => error,
        }
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<usize, Error>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an error that describes the endpoint. An error about the request, such as `RESIDENCY`, would hide that the endpoints
    /// that can serve the request are down.
    fn record_failure(&self, index: usize, error: &Error) {
        let describes_endpoint = matches!(
            error.kind(),
            ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Overloaded
        );
        if describes_endpoint || matches!(error.reason(), "WRONG_ENDPOINT" | "NOT_SERVED") {
            self.failures().insert(index, error.clone());
        }
    }

    /// Lists the errors of the endpoints. Empty if no attempt has ended.
    fn tried(&self) -> String {
        let failures = self.failures();
        let all: Vec<&str> = failures.values().map(Error::message).collect();
        all.join("; ")
    }

    /// The error for a call whose last attempt, at `url`, did not reach a node. The answer of another endpoint is more informative.
    fn unreachable_error(&self, url: &str, attempts: u32) -> Error {
        let is_answer = |it: &&Error| it.kind() != ErrorKind::Unreachable;
        let answer = self.failures().values().find(is_answer).cloned();
        match answer {
            Some(error) => {
                let answered_at = error.endpoint().to_owned();
                error.at(&answered_at, attempts)
            }
            None => Error::unreachable(self.tried()).at(url, attempts),
        }
    }

    /// The error for a call that has reached its deadline.
    pub(crate) fn deadline_error(&self) -> Error {
        let attempts = self.attempts.load(Ordering::Relaxed);
        let (kind, applied, message) = if self.unknown.load(Ordering::Relaxed) {
            (
                ErrorKind::Indeterminate,
                Applied::Maybe,
                "the deadline passed before the outcome was known: the write may have been \
                 applied, so retry it with the same request ID, or check the data before a new write",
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

/// The destination of the first attempt that may have been applied. It limits where retries can go.
#[derive(Clone, Debug)]
struct FirstAttempt {
    endpoint: usize,
    node: String,
}

/// The reply to a read, or the attempt's failure.
type ReadOutcome = Result<ReplyBody, (AttemptFailure, Error)>;

/// One call in progress.
struct CallExecution<'a> {
    client: &'a Client,
    plan: &'a CallPlan,
    progress: &'a CallProgress,
    first: Option<FirstAttempt>,
    /// The clock value of the request ID, fixed by the first attempt that may have been applied.
    issued: Option<u64>,
    /// The endpoints tried in this pass.
    tried: BTreeSet<usize>,
    pauses: u32,
    /// The `RESIDENCY` error that listed the regions that may serve the keyspace.
    residency: Option<Error>,
    /// Whether the call has been retried after `UNAUTHENTICATED`.
    has_reauthenticated: bool,
    /// Whether the call names level regional, or a node has reported that this is the keyspace's default.
    is_regional: bool,
    failover: QuorumFailover,
}

/// Makes attempts until one succeeds or no more are allowed. The caller bounds the time.
pub(crate) async fn execute(
    client: &Client,
    plan: &CallPlan,
    progress: &CallProgress,
) -> Result<ReplyBody, Error> {
    let mut execution = CallExecution::new(client, plan, progress);
    if let Some(before) = plan.repeats.as_ref().filter(|it| !it.level.needs_quorum()) {
        // A process that has just started does not know yet which endpoint belongs to which node.
        client.find_node(&before.node).await;
    }
    if let Some(before) = plan.repeats.as_ref().filter(|_| plan.is_regional()) {
        client.adopt_region_of(&before.node).await;
    }
    let (mut place, mut too_old) = (RetryTarget::Anywhere, None);
    loop {
        let chosen = execution.choose(place).await;
        let index = chosen.map_err(|error| progress.of_call(plan.safety, error))?;
        let attempt = progress.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let endpoint = &client.endpoint(index);
        let (ended, error) = match execution.attempt(index, place).await {
            Ok(reply) => {
                endpoint.retries.succeeded();
                pin_regional_home(client, &reply);
                return Ok(reply);
            }
            Err(failed) => failed,
        };
        if error.field() == "options.home_region" && !execution.is_regional {
            execution.is_regional = true;
            continue;
        }
        let unknown = progress.unknown.load(Ordering::Relaxed);
        let is_blocked_by_residency = execution.is_blocked_by_residency(index, &error);
        let error = error.at(&endpoint.url, attempt);
        progress.record_failure(index, &error);
        if execution.leaves_region(index, &error) {
            continue;
        }
        let error = progress.of_call(plan.safety, error);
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
        if execution.continues_failover(ended, unknown) {
            continue;
        }
        if ended == AttemptFailure::RejectedTemporarily && !unknown {
            execution.record_overload(index);
        }
        if place == RetryTarget::GiveUp
            || matches!(
                ended,
                AttemptFailure::Limited | AttemptFailure::Unauthenticated
            )
            || is_blocked_by_residency
            || !execution.should_retry(place, unknown)
        {
            // Prefer `CURSOR_TOO_OLD`, or an endpoint that is down would hide that error forever.
            return Err(too_old.unwrap_or_else(|| match error.kind() {
                ErrorKind::Unreachable => progress.unreachable_error(&endpoint.url, attempt),
                _ => error,
            }));
        }
        if ended == AttemptFailure::RejectedTemporarily
            && execution.should_wait(error.retry_after())
        {
            execution.tried.remove(&index);
            execution.pause(error.retry_after()).await;
        }
    }
}

/// Makes the region that has served a regional request the region of later ones, unless one is already set.
fn pin_regional_home(client: &Client, reply: &ReplyBody) {
    let header = wire::header(reply).filter(|it| it.level() == v1::Level::Regional);
    let receipt = header.and_then(|it| it.receipt.as_ref());
    if let Some(receipt) = receipt.filter(|it| !it.served_in.is_empty()) {
        let home = client.regional_home();
        home.get_or_init(|| receipt.served_in.clone());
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
            is_regional: plan.is_regional(),
            failover: QuorumFailover::default(),
        }
    }

    /// Returns the nearest allowed endpoint not yet tried in this pass. If there is none, pauses and starts a new pass.
    async fn choose(&mut self, place: RetryTarget) -> Result<usize, Error> {
        if let Some(chosen) = self.choose_other_region() {
            return chosen;
        }
        let allowed = self.allowed(place);
        if allowed.is_empty() {
            return Err(self.no_endpoint_error(place));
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

    /// The error for a call that has no allowed endpoint.
    fn no_endpoint_error(&self, place: RetryTarget) -> Error {
        let attempts = self.progress.attempts.load(Ordering::Relaxed);
        // The endpoints whose regions were unknown at the `RESIDENCY` error are also outside the allowed regions.
        if let Some(refusal) = &self.residency {
            return refusal.clone().at("", attempts);
        }
        let message = match (&self.first, place) {
            (Some(first), RetryTarget::SameNode) => format!(
                "cannot retry: no endpoint is left for node `{}`, which received the first attempt",
                first.node
            ),
            _ if self.is_regional => {
                "no endpoint is in the home region, and level regional does not fail over: \
                 add an endpoint there"
                    .to_owned()
            }
            _ => "no endpoint is in the home region, and the client is restricted to that region: \
                 add an endpoint there"
                .to_owned(),
        };
        Error::unreachable(message).at("", attempts)
    }

    /// Returns the endpoints that the next attempt may use, nearest first.
    fn allowed(&self, place: RetryTarget) -> Vec<usize> {
        let class = WriteClass::of(self.plan.level, self.plan.ack_regions);
        let write = (self.plan.safety != RetrySafety::Read).then_some(class);
        let mut order = self.client.order_for(write);
        order.retain(|index| self.may_be_home(*index));
        if let Some(pinned) = self
            .client
            .regional_home()
            .get()
            .filter(|_| self.is_regional)
        {
            order.retain(|index| self.client.region_of(*index).is_none_or(|it| it == *pinned));
        }
        let Some(first) = &self.first else {
            return self.first_allowed(order);
        };
        let fits = |index: &usize| match place {
            RetryTarget::SameNode => *index == first.endpoint,
            RetryTarget::Anywhere | RetryTarget::GiveUp => true,
        };
        order.into_iter().filter(fits).collect()
    }

    /// Returns the endpoints that the first attempt may use. At levels other than strong, only the node that received a
    /// write can recognize its repetition. If no endpoint belongs to that node, any other node reports an unknown
    /// outcome.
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
        let Some(before) = repeats.filter(|before| !before.level.needs_quorum()) else {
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

    /// Records the allowed regions if the error lists them. Returns true if a retry is pointless: either no endpoint is
    /// in those regions, or this endpoint is and the user is not.
    fn is_blocked_by_residency(&mut self, index: usize, error: &Error) -> bool {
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

    /// Waits until the user's rate limit allows another request, if the deadline leaves time for that. Jitter keeps
    /// many waiting calls from retrying at the same moment.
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

    /// Charges a rejection to the endpoint's retry budget, and makes the call skip the endpoints whose budget is exhausted.
    fn record_overload(&mut self, index: usize) {
        let (client, now) = (self.client, Instant::now());
        client.endpoint(index).retries.rejected(now);
        let is_exhausted = |index: &usize| client.endpoint(*index).retries.is_exhausted(now);
        if is_exhausted(&index) {
            self.pauses = self.pauses.max(PAUSES_MAX);
        }
        let endpoints = client.order().into_iter();
        self.tried.extend(endpoints.filter(is_exhausted));
    }

    /// Whether another attempt is worthwhile.
    fn should_retry(&self, place: RetryTarget, unknown: bool) -> bool {
        let untried = || self.allowed(place).iter().any(|i| !self.tried.contains(i));
        unknown || self.pauses < PAUSES_MAX || untried()
    }

    /// Whether to wait for an overloaded node. If the call has no pauses left, or the wait would exceed its deadline,
    /// the call tries another node instead.
    fn should_wait(&self, hint: Option<Duration>) -> bool {
        let in_time = |hint: Duration| Instant::now() + hint * 3 / 2 < self.plan.deadline;
        self.pauses < PAUSES_MAX && hint.is_none_or(in_time)
    }

    /// Waits for the delay that the server suggested and up to half as long again, or else with exponential backoff.
    async fn pause(&mut self, hint: Option<Duration>) {
        let [shortest, longest] = PAUSE;
        let pause = shortest
            .saturating_mul(1 << (2 * self.pauses.min(8)))
            .min(longest);
        self.pauses += 1;
        let jitter: f64 = 0.5 + rand::random::<f64>() / 2.0;
        let hinted = hint.map(|it| it.mul_f64(0.5 + jitter));
        sleep(hinted.unwrap_or(pause.mul_f64(jitter))).await;
    }

    /// Makes one attempt at one endpoint. A slow read is also sent to the next endpoint.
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

    /// Runs a read. Also returns the second endpoint if the read was hedged.
    async fn read(&self, index: usize, place: RetryTarget) -> (ReadOutcome, Option<usize>) {
        let mut first = pin!(self.read_at(index, place));
        // These requests are not hedged: they are expected to take long, may lock rows, or concern one node's consumer state.
        use RequestBody::{Ack, Changes, Consumers, Indexes, Overlap, Pull, Transact};
        if let Changes(_) | Pull(_) | Ack(_) | Consumers(_) | Indexes(_) | Overlap(_)
        | Transact(_) = self.plan.body
        {
            return (first.await, None);
        }
        let second = tokio::select! {
            biased;
            outcome = &mut first => return (outcome, None),
            second = self.hedge_target(index, place) => second,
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

    /// Waits until the read should be hedged and the budget allows it. Returns the second endpoint.
    async fn hedge_target(&self, index: usize, place: RetryTarget) -> usize {
        let first = self.client.endpoint(index);
        let round_trip = |index: &usize| self.client.endpoint(*index).health().round_trip;
        let order = self.client.order();
        // Except for a plain eventual read, the node may contact other regions, so allow for the farthest endpoint.
        let trips = match self.plan.level {
            Consistency::Eventual if self.plan.wishes.is_empty() => round_trip(&index),
            _ => order.iter().filter_map(round_trip).max(),
        };
        loop {
            sleep(HEDGE_AFTER + trips.unwrap_or_default()).await;
            let allowed = self.allowed(place).into_iter();
            let mut others = allowed.filter(|other| *other != index && !self.tried.contains(other));
            if let Some(other) = others.next()
                && (first.is_silent()
                    || (!first.is_downloading() && self.client.shared().hedges.take()))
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
        queued_at: Instant,
    ) -> Result<(), (AttemptFailure, Error)> {
        let now = Instant::now();
        let left = self.plan.deadline.saturating_duration_since(now);
        let call = CallTimes {
            total: self.plan.time,
            queued: now - queued_at,
            left,
        };
        if self.progress.unknown.load(Ordering::Relaxed) || endpoint.admits_write(class, call) {
            return Ok(());
        }
        let message = format!(
            "the write was not sent, because it had queued for {} ms and would probably miss its \
             deadline: queue fewer calls, or increase the deadline; a session runs one call at a time",
            (now - queued_at).as_millis()
        );
        let error = Error::new(
            ErrorKind::Unavailable,
            Applied::No,
            "DEADLINE_EXCEEDED",
            message,
        );
        Err((AttemptFailure::RejectedPermanently, error))
    }

    /// Sends a read to one endpoint.
    async fn read_at(&self, index: usize, place: RetryTarget) -> ReadOutcome {
        let endpoint = &self.client.endpoint(index);
        let stream = self.confirmed_stream(index, place).await;
        let stream = stream.map_err(|error| (AttemptFailure::NotSent, error))?;
        self.check_destination(place, &stream.hello)?;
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
                let ended = match self.moves_change_stream(&error) {
                    true => AttemptFailure::RejectedByNode,
                    false => rejected(endpoint, &stream, error.reason()),
                };
                Err((ended, error))
            }
            Ok(reply) => {
                shared.hedges.answered();
                Ok(reply)
            }
        }
    }

    /// Sends a write to one endpoint.
    async fn write(
        &mut self,
        index: usize,
        place: RetryTarget,
    ) -> Result<ReplyBody, (AttemptFailure, Error)> {
        let endpoint = &self.client.endpoint(index);
        let stream = self.confirmed_stream(index, place).await;
        let stream = stream.map_err(|error| (AttemptFailure::NotSent, error))?;
        self.check_destination(place, &stream.hello)?;
        let queued_at = Instant::now();
        let slot = self.reserve(&stream).await?;
        let class = WriteClass::of(self.plan.level, self.plan.ack_regions);
        self.check_time(endpoint, class, queued_at)?;
        let request_id = self.request_id(&stream);
        let body = self.request(endpoint, request_id);
        let unknown_before = self.progress.unknown.load(Ordering::Relaxed);
        let began = Instant::now();
        let call = stream.call(slot, body, &self.progress.unknown);
        // A healthy node can take seconds for a batch, a clear or a change of indexes, so their duration says nothing about other writes.
        let is_timed = !matches!(
            self.plan.body,
            RequestBody::BatchWrite(_) | RequestBody::Clear(_) | RequestBody::Indexes(_)
        );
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
                    // The clock value in the request may be older than the server's records. The next request would be
                    // rejected for the same reason, so reconnect to get a newer value from the handshake.
                    endpoint.retire(&stream);
                }
                if error.applied() == Applied::Maybe {
                    record_time();
                    self.sent(index, &stream);
                    return Err((AttemptFailure::RejectedPermanently, error));
                }
                let is_ahead = |issued| clock > 0 && issued > clock.saturating_add(CLOCK_AHEAD_MAX);
                if error.reason() == "INVALID"
                    && !unknown_before
                    && self.plan.request.is_some()
                    && self.issued.is_some_and(is_ahead)
                {
                    self.client.shared().set_hlc_back(clock);
                    self.progress.was_clock_ahead.store(true, Ordering::Relaxed);
                }
                self.progress
                    .unknown
                    .store(unknown_before, Ordering::Relaxed);
                self.sent(index, &stream);
                Err((rejected(endpoint, &stream, error.reason()), error))
            }
            Ok(reply) => {
                self.progress
                    .is_retry
                    .store(unknown_before, Ordering::Relaxed);
                record_time();
                Ok(reply)
            }
        }
    }

    /// Checks that the attempt may go to the node that sent this handshake. The information used to choose the endpoint
    /// may have been incomplete or out of date.
    fn check_destination(
        &self,
        place: RetryTarget,
        hello: &v1::Hello,
    ) -> Result<(), (AttemptFailure, Error)> {
        let refused = |ended, message| Err((ended, Error::unreachable(message)));
        if !self.client.may_use_region(&hello.region) {
            let elsewhere = format!(
                "this endpoint is in region `{}`, but the client is restricted to its home region",
                hello.region
            );
            return refused(AttemptFailure::NotSent, elsewhere);
        }
        residency::check(hello, &self.plan.body).map_err(|error| {
            // A region must also satisfy the previous `RESIDENCY` error of the call.
            let previous = self.residency.as_ref().unwrap_or(&error).regions();
            match error.regions().iter().any(|it| previous.contains(it)) {
                true => (AttemptFailure::RejectedByNode, error),
                false => (AttemptFailure::RejectedPermanently, error),
            }
        })?;
        if self.is_regional {
            let home = self
                .client
                .regional_home()
                .get_or_init(|| hello.region.clone());
            if *home != hello.region {
                return refused(
                    AttemptFailure::NotSent,
                    format!(
                        "this endpoint is outside region `{home}`, and level regional does not fail over"
                    ),
                );
            }
        }
        match (&self.first, place) {
            (Some(first), RetryTarget::SameNode) if first.node != hello.node => {
                let other = "cannot retry: a different node has taken over this address".to_owned();
                refused(AttemptFailure::RejectedPermanently, other)
            }
            _ => Ok(()),
        }
    }

    /// Returns the request ID for this attempt of a write.
    fn request_id(&mut self, stream: &Stream) -> Option<v1::RequestId> {
        let plan = self.plan;
        let newest = self.client.shared().newest_hlc();
        // An attempt that was definitely not applied does not fix the clock value. A node that has restarted since then
        // would conclude from the older value that it may have lost its record of the request.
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

    /// Builds the request for this attempt.
    fn request(&self, endpoint: &Endpoint, request_id: Option<v1::RequestId>) -> RequestBody {
        let plan = self.plan;
        let remaining = plan.deadline.saturating_duration_since(Instant::now());
        let round_trip = endpoint.health().round_trip.unwrap_or_default();
        let server_time = remaining
            .saturating_sub(round_trip + ANSWER_MARGIN)
            .max(remaining / 2)
            .max(Duration::from_millis(1));
        let home = self.client.regional_home().get();
        let home = home.filter(|_| plan.level == Consistency::KeyspaceDefault);
        let mut body = plan.body.clone();
        wire::set_options(
            &mut body,
            v1::RequestOptions {
                session_token: plan.token.clone(),
                request_id,
                ack_regions: plan.ack_regions,
                traceparent: plan.traceparent.clone(),
                home_region: home.cloned().unwrap_or_default(),
                deadline_ms: u32::try_from(server_time.as_millis()).unwrap_or(u32::MAX),
                ..wire::level_options(plan.level, &plan.wishes)
            },
        );
        body
    }

    /// Builds the request ID message for an attempt at this node, and records the ID in the call's progress.
    fn name(&self, id: RequestId, node: &str) -> v1::RequestId {
        let progress = self.progress;
        let attempts = progress.attempts.load(Ordering::Relaxed);
        let unknown = progress.unknown.load(Ordering::Relaxed);
        let mut named = progress.name();
        // An attempt that was definitely not applied does not count.
        let first = named.as_ref().filter(|_| unknown);
        let sent = v1::RequestId {
            session: id.session,
            seq: id.seq,
            issued_hlc: id.issued,
            attempt: match (first, &self.plan.repeats) {
                (None, _) => 0,
                (Some(_), None) => attempts.saturating_sub(1),
                // The earlier call made at least one attempt.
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

    /// Records that a request was sent, and the destination of the first request that may have been applied.
    fn sent(&mut self, index: usize, stream: &Stream) {
        self.progress.sent.store(true, Ordering::Relaxed);
        let unknown = self.progress.unknown.load(Ordering::Relaxed);
        if unknown && self.first.is_none() {
            self.first = Some(FirstAttempt {
                endpoint: index,
                node: stream.hello.node.clone(),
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
                    "{why}; the write may have been applied, so retry it with the same request ID, or \
                     check the data before a new write"
                ),
            ),
        }
    }
}
