//! A call: an operation with its options, such as the consistency level and the deadline. It runs when it is awaited.

mod clear;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, DEADLINE_MAX, TTL_MIN};
use crate::consistency::{Consistency, Wish};
use crate::error::batch::BatchWritten;
use crate::error::{Applied, Error, ErrorKind};
use crate::etag::Etag;
use crate::execute::{CallPlan, CallProgress, execute};
use crate::key::Field;
use crate::reply::Written;
use crate::request_ids::{Lane, Pool, Unfinished};
use crate::retry::RetrySafety;
use crate::session::{Session, SessionState};
use crate::wire::{self, CallSummary, Decode};

/// The maximum length of a trace context that is sent, in bytes. The current W3C format has 55 bytes.
const TRACEPARENT_BYTES_MAX: usize = 512;

/// Whether an operation changes data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Read,
    Write,
}

/// The source of a write's request ID.
#[derive(Clone, Debug)]
enum RequestIdPolicy {
    /// A new request ID.
    Fresh,
    /// No request ID.
    Without,
    /// The request ID of the earlier call that this call repeats.
    Again(Unfinished),
}

/// The client or session that makes a call.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    Client(Client),
    Session(Session),
}

impl From<&Client> for Caller {
    fn from(client: &Client) -> Caller {
        Caller::Client(client.clone())
    }
}

impl From<&Session> for Caller {
    fn from(session: &Session) -> Caller {
        Caller::Session(session.clone())
    }
}

impl Caller {
    pub(crate) fn client(&self) -> &Client {
        match self {
            Caller::Client(client) => client,
            Caller::Session(session) => session.client(),
        }
    }
}

/// A request that is sent when you await it.
///
/// A clone is a separate call, so awaiting both the original and the clone writes twice.
///
/// # Cancel safety
///
/// The future may be dropped at any point. Dropping it cancels the request at the node, frees its
/// slot on the connection, and lets the next call of its session start. A dropped write is applied
/// at most once, but you cannot learn whether it was. If you need to know, set a
/// [`deadline`](Call::deadline) instead of dropping the future.
///
/// # Errors
///
/// Awaiting a call can return an [`Error`] of these kinds:
///
/// * [`Invalid`](ErrorKind::Invalid): the request cannot succeed as written, or an endpoint is in a
///   different region or cluster than configured.
/// * [`Denied`](ErrorKind::Denied): the caller is not allowed to make this request.
/// * [`Conflict`](ErrorKind::Conflict): the condition of a compare-and-set failed.
/// * [`Unreachable`](ErrorKind::Unreachable), [`Overloaded`](ErrorKind::Overloaded) or
///   [`Unavailable`](ErrorKind::Unavailable): a temporary failure. Nothing was applied.
/// * [`Indeterminate`](ErrorKind::Indeterminate): a write may have been applied, or only a part of
///   a [batch](Error::batch) was.
/// * [`Corrupt`](ErrorKind::Corrupt) or [`Internal`](ErrorKind::Internal): an operator needs to
///   investigate.
///
/// [`Error::applied`] reports whether a write may have been applied, and [`Error::reason`] gives
/// the exact cause. The crate documentation lists the [automatic retries](crate#what-is-retried)
/// that happen before an error is returned.
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<R> {
    caller: Caller,
    /// The method that created the call.
    name: &'static str,
    /// The error of an invalid argument, which is returned when the call is awaited.
    flaw: Option<Error>,
    pub(crate) body: RequestBody,
    pub(crate) effect: Effect,
    decode: Decode<R>,
    /// Turns a reply that reports only partial success into an error.
    pub(crate) check_reply: fn(R) -> Result<R, Error>,
    level: Option<Consistency>,
    /// Ranked consistency preferences. If there are any, they replace the level.
    wishes: Vec<Wish>,
    time: Option<Duration>,
    /// The start of `time`, if the call is a step of a longer operation.
    pub(crate) started: Option<Instant>,
    ack_regions: u8,
    ttl: Option<Duration>,
    /// The etag of the read whose values this write replaces.
    context: Option<Etag>,
    /// The map field that the call operates on.
    field: Option<Field>,
    naming: RequestIdPolicy,
    /// A W3C trace context; empty without one.
    traceparent: String,
    /// The name of the node to try first.
    pub(crate) node: Option<String>,
}

impl<R> fmt::Debug for Call<R> {
    /// Omits the body, to keep keys and values out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("effect", &self.effect)
            .field("level", &self.level)
            .finish_non_exhaustive()
    }
}

impl<R> Clone for Call<R> {
    fn clone(&self) -> Call<R> {
        Call {
            caller: self.caller.clone(),
            flaw: self.flaw.clone(),
            body: self.body.clone(),
            context: self.context.clone(),
            field: self.field.clone(),
            naming: self.naming.clone(),
            wishes: self.wishes.clone(),
            traceparent: self.traceparent.clone(),
            node: self.node.clone(),
            ..*self
        }
    }
}

impl<R> Call<R> {
    pub(crate) fn new(
        caller: impl Into<Caller>,
        name: &'static str,
        effect: Effect,
        body: RequestBody,
        decode: Decode<R>,
    ) -> Call<R> {
        Call {
            caller: caller.into(),
            name,
            flaw: None,
            body,
            effect,
            decode,
            check_reply: Ok,
            level: None,
            wishes: Vec::new(),
            time: None,
            started: None,
            ack_regions: 0,
            ttl: None,
            context: None,
            field: None,
            naming: RequestIdPolicy::Fresh,
            traceparent: String::new(),
            node: None,
        }
    }

    /// Makes the call fail with this error instead of sending anything.
    pub(crate) fn rejected(mut self, error: Error) -> Call<R> {
        self.flaw.get_or_insert(error);
        self
    }

    /// Makes the call fail if the check of one of its arguments has failed.
    pub(crate) fn checked(self, check: Result<(), Error>) -> Call<R> {
        match check {
            Ok(()) => self,
            Err(error) => self.rejected(error),
        }
    }

    /// Returns the same call with another way to decode its reply.
    pub(crate) fn decoded_by<T>(self, decode: Decode<T>) -> Call<T> {
        Call {
            caller: self.caller,
            name: self.name,
            flaw: self.flaw,
            body: self.body,
            effect: self.effect,
            decode,
            check_reply: Ok,
            level: self.level,
            wishes: self.wishes,
            time: self.time,
            started: self.started,
            ack_regions: self.ack_regions,
            ttl: self.ttl,
            context: self.context,
            field: self.field,
            naming: self.naming,
            traceparent: self.traceparent,
            node: self.node,
        }
    }

    /// Sets the consistency level.
    ///
    /// By default, a call on a client uses the keyspace's default level, and a call on a session
    /// uses level session. A compare-and-set defaults to strong in both cases.
    pub fn level(mut self, level: Consistency) -> Call<R> {
        self.level = Some(level);
        self
    }

    /// Reads at the best available level from a ranked list of preferences ("wishes"), instead of
    /// at one fixed level. Works for single-row reads and batches.
    ///
    /// Pass 1 to 8 wishes, best first. An eventual wish always succeeds, so it can only come last.
    /// The node skips wishes that its measured round-trip times rule out, and tries the others
    /// concurrently if they may have to wait. [`Receipt::wish`](crate::Receipt::wish) reports which
    /// wish was met. If none is met, the call returns the error of the last wish.
    ///
    /// A write with wishes fails as [`Invalid`](ErrorKind::Invalid), because Hansa never downgrades
    /// a write.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use hansa_client::{Client, Consistency::{Bounded, Session, Strong}, Error, Wish};
    /// # async fn read(client: &Client) -> Result<(), Error> {
    /// let wishes = [
    ///     Wish::new(Strong).within(Duration::from_millis(80)),
    ///     Wish::new(Session),
    ///     Wish::new(Bounded(Duration::from_secs(2))),
    /// ];
    /// let stock = client.get("stock", "TEA-01").wishes(wishes).await?;
    /// println!("{}, wish {:?}", stock.receipt.level, stock.receipt.wish);
    /// # Ok(())
    /// # }
    /// ```
    pub fn wishes(mut self, wishes: impl IntoIterator<Item = Wish>) -> Call<R> {
        self.wishes = wishes.into_iter().collect();
        self
    }

    /// Attaches the call to a distributed trace.
    ///
    /// `context` is a W3C `traceparent` value, such as an OpenTelemetry propagator produces. A node
    /// that exports traces reports the request to its collector. An invalid value is ignored.
    pub fn traceparent(mut self, context: impl Into<String>) -> Call<R> {
        let context = context.into();
        self.traceparent = match context.len() <= TRACEPARENT_BYTES_MAX {
            true => context,
            false => String::new(),
        };
        self
    }

    /// Sets the total time allowed for the call, including all retries.
    ///
    /// The deadline must be greater than zero and at most [`DEADLINE_MAX`]. Otherwise the call
    /// fails as [`Invalid`](ErrorKind::Invalid).
    ///
    /// A write that has waited too long to finish in time is not sent. It fails with
    /// `DEADLINE_EXCEEDED` and [`Applied::No`], possibly before the deadline.
    pub fn deadline(mut self, time: Duration) -> Call<R> {
        self.time = Some(time);
        self
    }

    /// Makes an eventual, session or regional write wait until it is durable in this many additional regions.
    ///
    /// The default is 0. The server rejects a number above 15, or one that is not less than the
    /// number of regions. If the regions do not confirm in time, the error reports
    /// [`Applied::Maybe`]: the write is stored locally and continues to replicate.
    pub fn ack_regions(mut self, regions: u8) -> Call<R> {
        self.ack_regions = regions;
        self
    }

    /// Selects a field of the map stored under the key. For map keyspaces only.
    ///
    /// The field's type must match the operation. For example, [`put`](Client::put) and
    /// [`cas`](Client::cas) need a register field, and [`increment`](Client::increment) needs a
    /// counter field. A scan or batch with a field fails as [`Invalid`](ErrorKind::Invalid).
    pub fn field(mut self, field: Field) -> Call<R> {
        self.field = Some(field);
        self
    }

    /// Copies the map field into the request.
    fn set_field(&mut self) -> Result<(), Error> {
        let Some(field) = self.field.take() else {
            return Ok(());
        };
        match wire::set_field(&mut self.body, field) {
            true => Ok(()),
            false => Err(Error::invalid(
                "this operation cannot select a map field: remove the field",
            )),
        }
    }

    fn plan(&self, started: Instant, time: Duration) -> CallPlan {
        let level = self.level.unwrap_or(match (&self.body, &self.caller) {
            (RequestBody::CompareAndSet(_) | RequestBody::Transact(_), _) => Consistency::Strong,
            (RequestBody::BatchWrite(batch), _)
                if batch.items.iter().any(|it| it.expect.is_some()) =>
            {
                Consistency::Strong
            }
            (_, Caller::Session(_)) => Consistency::Session,
            (_, Caller::Client(_)) => Consistency::KeyspaceDefault,
        });
        let safety = match (self.effect, level, &self.naming) {
            (Effect::Read, ..) => RetrySafety::Read,
            (_, _, RequestIdPolicy::Without) => RetrySafety::Once,
            _ if level.needs_quorum() => RetrySafety::Strong,
            _ => RetrySafety::Local,
        };
        CallPlan {
            body: self.body.clone(),
            level,
            wishes: self.wishes.clone(),
            safety,
            deadline: started + time,
            time,
            ack_regions: self.ack_regions.into(),
            traceparent: self.traceparent.clone(),
            node: self.node.clone(),
            token: Bytes::new(),
            request: None,
            repeats: match &self.naming {
                RequestIdPolicy::Again(before) => Some(before.clone()),
                RequestIdPolicy::Fresh | RequestIdPolicy::Without => None,
            },
            issued: 0,
        }
    }

    /// Sets the time to live of a call that takes it as an argument.
    pub(crate) fn with_ttl(mut self, ttl: Option<Duration>) -> Call<R> {
        self.ttl = ttl;
        self
    }

    /// Copies the time to live into the request.
    fn set_ttl(&mut self) -> Result<(), Error> {
        let Some(ttl) = self.ttl else {
            return Ok(());
        };
        if ttl < TTL_MIN {
            return Err(Error::invalid("the time to live must be at least 1 s"));
        }
        match wire::set_ttl(&mut self.body, ttl) {
            true => Ok(()),
            false => Err(Error::invalid(
                "this operation does not accept a time to live: only put, atomic and a cas that \
                 writes a value do",
            )),
        }
    }

    /// Copies the context, which is the etag of an earlier read, into the request.
    fn set_context(&mut self) -> Result<(), Error> {
        let Some(read) = self.context.take() else {
            return Ok(());
        };
        match wire::set_context(&mut self.body, read) {
            true => Ok(()),
            false => Err(Error::invalid(
                "only put and delete accept a context: for cas, pass the etag as the expected \
                 version",
            )),
        }
    }

    fn name_in(&self, error: Error) -> Error {
        error.in_call(self.name, wire::keyspace(&self.body))
    }

    async fn run(mut self) -> Result<R, Error> {
        let outcome = self.check_and_send().await;
        let outcome = outcome.and_then(self.check_reply);
        outcome.map_err(|error| self.name_in(error))
    }

    async fn check_and_send(&mut self) -> Result<R, Error> {
        if let Some(error) = self.flaw.take() {
            return Err(error);
        }
        let started = self.started.unwrap_or_else(Instant::now);
        let client = self.caller.client();
        let time = self.time.unwrap_or(client.deadline());
        check_deadline(time)?;
        if !self.wishes.is_empty() && self.effect != Effect::Read {
            return Err(Error::invalid(
                "a write cannot use ranked consistency preferences (wishes): specify one level",
            ));
        }
        self.set_ttl()?;
        self.set_context()?;
        self.set_field()?;
        wire::check_size(&self.body)?;
        let plan = self.plan(started, time);
        let progress = match &plan.repeats {
            Some(before) => CallProgress::repeating(before),
            None => CallProgress::default(),
        };
        let work = self.work(plan, &progress);
        // The timeout covers all work, including connecting, so no attempt can outlive the call.
        let outcome = match timeout_at(started + time, work).await {
            Ok(result) => result,
            Err(_) => Err(progress.deadline_error()),
        };
        let about = CallSummary {
            attempts: progress.attempts.load(Ordering::Relaxed),
            elapsed: started.elapsed(),
            named: progress.named(),
            is_retry: progress.is_retry.load(Ordering::Relaxed),
        };
        let reply = outcome.and_then(|body| self.reply(body, about));
        reply.map_err(|error| error.of_write(progress.named()))
    }

    fn reply(&self, body: ReplyBody, about: CallSummary) -> Result<R, Error> {
        let body = wire::indexes::as_scan(body);
        let written = self.effect != Effect::Read;
        let has_withheld_row = wire::fields::has_withheld_row(&body);
        let is_incomplete = wire::batch_write::is_incomplete(&self.body, &body);
        let decoded = (self.decode)(body, about).filter(|_| !is_incomplete);
        decoded.ok_or_else(|| {
            if has_withheld_row {
                return wire::fields::withheld_row();
            }
            let applied = if written { Applied::Maybe } else { Applied::No };
            let message = "the server's reply does not match the request: report this bug with the client \
                 and server versions";
            Error::new(ErrorKind::Internal, applied, "BAD_REPLY", message)
        })
    }

    async fn work(&self, mut plan: CallPlan, progress: &CallProgress) -> Result<ReplyBody, Error> {
        if let RequestIdPolicy::Again(before) = &self.naming {
            plan.request = Some((before.id.session, before.id.seq));
        }
        let names = self.effect != Effect::Read && matches!(self.naming, RequestIdPolicy::Fresh);
        match &self.caller {
            Caller::Session(session) => {
                progress.queued.store(true, Ordering::Relaxed);
                let mut state = session.state.lock().await;
                progress.queued.store(false, Ordering::Relaxed);
                plan.token = state.token.clone();
                let SessionState { lane, issued, .. } = &mut *state;
                let lane = names.then_some(lane);
                let outcome =
                    execute_in_lane(session.client(), &mut plan, progress, lane, issued).await;
                remember(session.client(), &mut state, &outcome);
                outcome
            }
            Caller::Client(client) => {
                let key = wire::written_key(&self.body).filter(|_| plan.level.needs_quorum());
                let pool = key.map_or(Pool::General, Pool::of_key);
                let mut loan = names.then(|| client.lanes().borrow(pool, &progress.unknown));
                let lane = loan.as_mut().map(|it| &mut it.lane);
                let outcome = execute_in_lane(client, &mut plan, progress, lane, &mut 0).await;
                if let Some(loan) = &mut loan {
                    let is_retry = progress.is_retry.load(Ordering::Relaxed);
                    loan.is_outcome_known = match &outcome {
                        Ok(reply) => !wire::batch_write::has_unknown_item(reply, is_retry),
                        Err(error) => error.applied() != Applied::Maybe,
                    };
                }
                outcome
            }
        }
    }
}

/// Options that apply only to writes.
impl Call<Written> {
    /// Sets the time to live (TTL) of the values written by [`put`](Client::put),
    /// [`cas`](Client::cas) or [`atomic`](Client::atomic).
    ///
    /// When the TTL expires, the row reads as absent. The TTL can range from [`TTL_MIN`] to ten
    /// years. Without it, the keyspace's TTL applies; by default, values never expire. A later
    /// write replaces both the value and its TTL, unless it has [`keep_ttl`](Call::keep_ttl). Any
    /// other write with a TTL fails as [`Invalid`](ErrorKind::Invalid).
    pub fn ttl(mut self, time: Duration) -> Call<Written> {
        self.ttl = Some(time);
        self
    }

    /// Makes [`put`](Client::put), [`cas`](Client::cas) or [`atomic`](Client::atomic) keep the
    /// expiry of the register that it replaces. A value that never expires stays permanent.
    ///
    /// If the row is absent or has expired, [`ttl`](Call::ttl) or the keyspace's TTL applies. Any
    /// other write with this option fails as [`Invalid`](ErrorKind::Invalid).
    pub fn keep_ttl(mut self) -> Call<Written> {
        if wire::set_keep_ttl(&mut self.body) {
            return self;
        }
        self.rejected(Error::invalid(
            "this operation does not accept `keep_ttl`: only put, atomic and a cas that writes a \
             value do",
        ))
    }

    /// Names the siblings that this write replaces. For multi keyspaces only.
    ///
    /// A [`put`](Client::put) replaces the values that an earlier read returned, and a
    /// [`delete`](Client::delete) removes them. Values written since that read are kept.
    ///
    /// `read` must be the etag from a read or from a scanned row. The etags returned by writes and
    /// by failed conditions are not valid contexts. Any other write with a context fails as
    /// [`Invalid`](ErrorKind::Invalid).
    pub fn context(mut self, read: Etag) -> Call<Written> {
        self.context = Some(read);
        self
    }

    /// Sends the write without a request ID, so servers keep no record for deduplicating it.
    ///
    /// The client does not retry the write once an attempt may have been applied, at any level. In
    /// that case the error reports [`Applied::Maybe`] and [`unfinished`](Error::unfinished) returns
    /// `None`. This method overrides an earlier [`repeat`](Call::repeat).
    pub fn without_request_id(mut self) -> Call<Written> {
        self.naming = RequestIdPolicy::Without;
        self
    }

    /// Retries a write whose outcome is unknown, using its original request ID and level.
    ///
    /// Get `before` from [`Error::unfinished`]; it may come from an earlier process. Build exactly
    /// the same call as the first time. Servers compare only the request ID, not the contents, and
    /// return the recorded outcome for an ID that they recognize.
    ///
    /// The write takes effect at most once, counting the earlier call. At level strong, any
    /// endpoint can find the outcome. At other levels, only the node that received the write knows
    /// the outcome, and only until it restarts. The client sends the retry to that node if it has
    /// an endpoint for it.
    ///
    /// The server returns `UNKNOWN_OUTCOME` and does not apply the write again if it cannot
    /// determine the outcome. The same happens if it has accepted a later write to that row from
    /// the same [`Session`]. The server rejects a retry whose [`level`](Call::level) differs
    /// from the first attempt's.
    ///
    /// Because the earlier call may have been applied, errors from the retry report
    /// [`Applied::Maybe`]. There are two exceptions. A [`Conflict`](ErrorKind::Conflict) at level
    /// strong is the definite outcome of both calls. A retry with invalid options is never sent, so
    /// its error says nothing about the earlier call.
    pub fn repeat(mut self, before: &Unfinished) -> Call<Written> {
        self.level = Some(before.level);
        self.naming = RequestIdPolicy::Again(before.clone());
        self
    }
}

impl Call<BatchWritten> {
    /// Returns the [`results`](BatchWritten::results) instead of an error if items fail. You must
    /// then check every result. The call still returns an error if it fails as a whole.
    pub fn allow_failures(mut self) -> Call<BatchWritten> {
        self.check_reply = Ok;
        self
    }

    /// Like [`repeat`](Call::repeat), for a whole batch whose outcome is unknown. Get `before` from
    /// the error of the call, and pass the same items in the same order.
    pub fn repeat_batch(mut self, before: &Unfinished) -> Call<BatchWritten> {
        self.level = Some(before.level);
        self.naming = RequestIdPolicy::Again(before.clone());
        self
    }
}

pub(crate) fn check_deadline(time: Duration) -> Result<(), Error> {
    if time.is_zero() || time > DEADLINE_MAX {
        return Err(Error::invalid(
            "the deadline must be greater than 0 and at most 60 s",
        ));
    }
    Ok(())
}

/// Executes a call, with the next request ID of `lane` if there is a lane. `issued` is the session's newest server clock value, or 0
/// outside a session.
///
/// A node rejects a request ID whose clock value came from a node whose clock was ahead. The write is then sent once more in a new lane,
/// because the clock values within a lane must not fall.
async fn execute_in_lane(
    client: &Client,
    plan: &mut CallPlan,
    progress: &CallProgress,
    lane: Option<&mut Lane>,
    issued: &mut u64,
) -> Result<ReplyBody, Error> {
    plan.issued = *issued;
    let Some(lane) = lane else {
        return execute(client, plan, progress).await;
    };
    plan.request = Some(lane.take());
    let outcome = execute(client, plan, progress).await;
    if !progress.was_clock_ahead.load(Ordering::Relaxed) {
        return outcome;
    }
    client.lanes().discard_idle();
    (*lane, *issued) = (Lane::random(), 0);
    (plan.request, plan.issued) = (Some(lane.take()), 0);
    Box::pin(execute(client, plan, progress)).await
}

/// Updates the session's clock value and token from a reply or a failed condition.
fn remember(client: &Client, state: &mut SessionState, outcome: &Result<ReplyBody, Error>) {
    state.issued = state.issued.max(client.shared().newest_hlc());
    let token = match outcome {
        Ok(body) => wire::header(body).map(|header| &header.session_token),
        Err(error) => Some(error.session_token()),
    };
    if let Some(token) = token.filter(|token| !token.is_empty()) {
        state.token = token.clone();
    }
}

impl<R: 'static> IntoFuture for Call<R> {
    type Output = Result<R, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<R, Error>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        match self.body {
            RequestBody::Clear(_) => Box::pin(self.run_clear()),
            _ => Box::pin(self.run()),
        }
    }
}
