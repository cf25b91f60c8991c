//! The single entry point for requests for data.
//!
//! Every call of `hansa.v1.Kv` is represented as the body of a request on a `Pipe` (a client's request stream), whether it arrived as a
//! unary call, on a `Pipe` or over HTTP. It then passes through [`Service::serve`], so the rules for all requests are implemented once.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::admission::Admission;
use super::command::Command;
use super::description::{Description, level_name};
use super::memory::ChargedRead;
use super::needs::{each_need, grant_level};
use super::slow::FinishedRequest;
use super::{regional, repeated};
use crate::access::grant::{KeyPrefixes, Need, Verb};
use crate::access::{Credentials, Principal};
use crate::driver::{Awaited, RemotePlaces, RequestMemory};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::{BatchCapacity, QueriedIndex, TransportTimeout, parts};
use crate::service::security::audited::{OutcomeGuard, outcome};
use crate::service::streams::changes;
use crate::settings::Names;
use crate::traces::Traced;

/// The information that the transport provides with a request.
pub(crate) struct RequestContext<'a> {
    /// The caller's credentials.
    pub(crate) shown: &'a Credentials,
    /// The transport's timeout for the request.
    pub(crate) within: TransportTimeout,
    /// The trace context from the transport's headers.
    pub(crate) traceparent: Option<&'a str>,
    /// The limit on concurrently read keys that the batch reads of the request's `Pipe` share, or `None` for a unary or HTTP call.
    pub(crate) batch_capacity: Option<&'a BatchCapacity>,
    /// The places of the request's `Pipe` for requests that wait for other nodes, or `None` for a unary or HTTP call.
    pub(crate) remote_places: Option<&'a RemotePlaces>,
    /// Whether the client has promised that a request without an attempt number is never a retry.
    pub(crate) numbers_attempts: bool,
}

impl<'a> RequestContext<'a> {
    /// The context of a call that is not on a `Pipe` and has no transport timeout.
    pub(crate) fn alone(
        shown: &'a Credentials,
        traceparent: Option<&'a str>,
    ) -> RequestContext<'a> {
        RequestContext {
            shown,
            within: None,
            traceparent,
            batch_capacity: None,
            remote_places: None,
            numbers_attempts: false,
        }
    }
}

/// A request and its caller.
pub(super) struct Call<'a> {
    pub(super) principal: &'a Principal,
    /// The topology with which the request was routed and authorized.
    pub(super) names: &'a Names,
    pub(super) request: &'a Description,
    /// The index of a valid index query.
    pub(super) index: Option<&'a QueriedIndex>,
    pub(super) context: &'a RequestContext<'a>,
}

impl Call<'_> {
    /// The key prefixes that the caller may scan in the keyspace.
    pub(super) fn scannable(&self, names: &Names) -> KeyPrefixes {
        let need = Need {
            verb: Verb::Scan,
            rows: self.request.keyspace.map(|id| (id, &b""[..])),
            level: grant_level(self.request.level),
        };
        self.principal.key_prefixes(names, need)
    }
}

impl Service {
    /// Serves a request. An `async fn` would keep another copy of the body in the future.
    pub(crate) fn serve(
        self: &Arc<Service>,
        mut body: RequestBody,
        request_context: RequestContext<'_>,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        changes::allow_for_waiting(&mut body);
        async move {
            let principal = self.identify(request_context.shown).await;
            let options = repeated::options(&mut body).clone();
            let names = self.names();
            let mut index = None;
            let stretch = match &mut body {
                RequestBody::QueryIndex(query) => {
                    let routed = self.route_index_query(&names, query);
                    routed.map(|(queried, cursor)| {
                        // Box the index, so that it does not enlarge the future of every request.
                        index = Some(Box::new(queried));
                        cursor
                    })
                }
                other => parts::route(&names, other),
            };
            let request = self.describe_request(&names, &body, options);
            let (command, id, options) =
                (request.command, request.keyspace, request.options.as_ref());
            let mut within = request_context.within;
            let call = Call {
                principal: &principal,
                names: &names,
                request: &request,
                index: index.as_deref(),
                context: &request_context,
            };
            let served = async {
                self.authorize_call(&call, &body)?;
                if let Some(options) = repeated::options(&mut body) {
                    self.continue_session(&mut options.session_token, id)?;
                }
                if request_context.batch_capacity.is_none() {
                    self.assign_first_node(repeated::options(&mut body), request.needs_quorum())?;
                } else if !request_context.numbers_attempts
                    && !repeated::is_function_run(&body)
                    && request.needs_quorum()
                {
                    self.assume_local_retry(repeated::options(&mut body), request.level);
                }
                let known = known_etag(command, options)?;
                let (stretch, hides_total) = (stretch?, self.hides_total(&principal, id, &body));
                if request.needs_quorum() {
                    self.wait_for_quorum_after_startup(repeated::options(&mut body), &mut within)
                        .await;
                }
                let awaited = request.awaited();
                if awaited != Awaited::Nothing
                    && let Some(memory) = RequestMemory::current()
                    && !memory.try_set_aside(awaited)
                {
                    let options = repeated::options(&mut body);
                    Box::pin(self.wait_to_set_aside(&memory, awaited, options, &mut within))
                        .await?;
                }
                let mut place = None;
                // Requests that wait for changes have their own limit.
                if awaited != Awaited::Nothing
                    && !command.waits()
                    && let Some(places) = request_context.remote_places
                {
                    place = places.try_take();
                    if place.is_none() {
                        let options = repeated::options(&mut body);
                        place = Some(
                            Box::pin(self.wait_for_place(places, options, &mut within)).await?,
                        );
                    }
                }
                let read = ChargedRead::begin(command, &body);
                let mut result = self.run_call(&call, body, within).await;
                if let Some(read) = read
                    && let Some(needed) = read.shortfall(&result)
                {
                    drop(result);
                    result = Box::pin(self.repeat_read(&call, read, needed, within)).await;
                }
                let mut reply =
                    result.map_err(|failure| self.blame_request_id(failure, options))?;
                if let Some(place) = place {
                    place.succeed();
                }
                match (&mut reply, stretch) {
                    (Reply::Scan(page), Some(stretch)) => stretch.continue_scan(page),
                    (Reply::QueryIndex(page), Some(stretch)) => stretch.continue_query(page),
                    (Reply::Update(update), _) if hides_total => update.total = None,
                    (Reply::Get(row), _) if known == Some(&row.etag) => row.content = None,
                    _ => {}
                }
                if command != Command::Consumers
                    && let Some((id, header)) = id.zip(header_of(&mut reply))
                {
                    regional::name_level(&names, id, header);
                }
                Ok(reply)
            };
            // Pin the future here. If passed by value, it would be stored twice in each wrapping future, and be copied for every request.
            let served = pin!(served);
            let ending = OutcomeGuard::of(|outcome| {
                // A batch that ends with `ok` may have had all items of a part rejected. It counts those items itself.
                if command != Command::BatchWrite || outcome != "ok" {
                    for keyspace in &request.further {
                        self.count(&principal, command.name(), Some(*keyspace), outcome);
                    }
                }
            });
            let mut result = principal.caller.scope(self.admitted(&call, served)).await;
            if let Err(failure) = &mut result {
                self.explain_stuck_locks(failure, request.keyspaces());
            }
            ending.with(&result);
            result
        }
    }

    /// Checks the caller's permissions and rate limit, and that the keyspaces offer the level in this region.
    fn authorize_call(&self, call: &Call<'_>, body: &RequestBody) -> Result<(), Failure> {
        let (names, request) = (call.names, call.request);
        let unnamed_keys = || match call.index {
            Some(index) => index.keys().to_vec(),
            // Any keys that the caller may scan are enough. The handler checks a consumer's prefix, and an index query without
            // an index fails later.
            None => call.scannable(names).first().unwrap_or_default().to_vec(),
        };
        each_need(
            names,
            request.keyspace,
            body,
            request.level,
            request.wishes(),
            unnamed_keys,
            |need| self.permit_in(names, call.principal, need),
        )?;
        call.principal.spend(self.driver.monotonic())?;
        for keyspace in request.keyspaces() {
            regional::check_level(names, *keyspace, request, body)?;
            request.check_ack_regions(names, *keyspace)?;
            if request.level == v1::Level::Regional {
                regional::check_home(names, self.region(), request)?;
                regional::check_region(names, *keyspace, self.region())?;
            }
        }
        regional::check_retry(names, self.region(), request)
    }

    /// Runs a request if the node serves clients, and records its outcome.
    async fn admitted(
        &self,
        call: &Call<'_>,
        served: impl Future<Output = Result<Reply, Failure>>,
    ) -> Result<Reply, Failure> {
        let (request, options) = (call.request, call.request.options.as_ref());
        let keyspace = request.keyspace.map(|id| call.names.keyspace_name(id));
        let named = options
            .map(|it| it.traceparent.as_str())
            .filter(|it| !it.is_empty());
        let trace = self
            .requests
            .traces
            .context(named.or(call.context.traceparent));
        let command = request.command.name();
        let mut admission = Admission::begin(
            self,
            call.principal,
            command,
            request.keyspace,
            request.level,
        );
        let mut result = match admission.check_open(call.names, options) {
            Err(closed) => Err(closed),
            Ok(()) => served
                .await
                .map_err(|it| self.confirm_unknown_keyspace(call.names, it)),
        };
        let outcome = outcome(&result);
        let header = result.as_mut().ok().and_then(header_of).map(|it| &*it);
        // Label the metrics with the level that the reply reports, if there is a reply. For a read with ranked consistency preferences,
        // that is the level that was achieved.
        admission.level = header.map_or(request.level, v1::ReplyHeader::level);
        let level = level_name(admission.level);
        let took = admission.end(outcome);
        if !request.command.waits() {
            self.requests.slow.note(FinishedRequest {
                keyspace,
                command,
                level,
                outcome,
                took,
                user: &call.principal.name,
                request_id: options.and_then(|it| it.request_id.as_ref()),
            });
        }
        if let Some(context) = trace {
            let traced = Traced {
                keyspace: keyspace.unwrap_or_default(),
                command,
                level,
                outcome,
                took,
                header,
            };
            self.requests.traces.tell(&context, traced);
        }
        result
    }

    /// Delays a strong request until a node that has just started can reach a quorum, so that the request is not rejected. The wait
    /// takes at most half of the request's time, and counts against its deadline.
    async fn wait_for_quorum_after_startup(
        &self,
        options: &mut Option<v1::RequestOptions>,
        within: &mut TransportTimeout,
    ) {
        let deadline = options
            .as_ref()
            .map(|it| it.deadline_ms)
            .filter(|it| *it > 0);
        let given = deadline.map(|it| Duration::from_millis(it.into()));
        let most = given
            .unwrap_or(Duration::MAX)
            .min(within.unwrap_or(Duration::MAX))
            / 2;
        let waited = self
            .wait_after_startup(most, |it| it.status().strong_available)
            .await;
        if let Some(waited) = waited {
            spend(waited, options, within);
        }
    }
}

/// The etag of the version that the caller of a get already has.
fn known_etag(
    command: Command,
    options: Option<&v1::RequestOptions>,
) -> Result<Option<&Bytes>, Failure> {
    let etag = options
        .map(|it| &it.unless_etag)
        .filter(|it| !it.is_empty());
    if etag.is_some() && command != Command::Get {
        let message =
            "this option applies only to a get; use compare-and-set for a conditional write";
        return Err(Failure::invalid("options.unless_etag", message));
    }
    Ok(etag)
}

/// Subtracts elapsed time from a request's deadline and transport timeout.
pub(super) fn spend(
    time: Duration,
    options: &mut Option<v1::RequestOptions>,
    within: &mut TransportTimeout,
) {
    *within = within.map(|it| it.saturating_sub(time));
    if let Some(options) = options.as_mut().filter(|it| it.deadline_ms > 0) {
        options.deadline_ms = options
            .deadline_ms
            .saturating_sub(time.as_millis() as u32)
            .max(1);
    }
}

pub(crate) fn header_of(reply: &mut Reply) -> Option<&mut v1::ReplyHeader> {
    match reply {
        Reply::Get(it) => it.header.as_mut(),
        Reply::Put(it) => it.header.as_mut(),
        Reply::Delete(it) => it.header.as_mut(),
        Reply::Touch(it) => it.header.as_mut(),
        Reply::Clear(it) => it.header.as_mut(),
        Reply::CompareAndSet(it) => it.header.as_mut(),
        Reply::Update(it) => it.header.as_mut(),
        Reply::Atomic(it) => it.header.as_mut(),
        Reply::Transact(it) => it.header.as_mut(),
        Reply::Scan(it) => it.header.as_mut(),
        Reply::BatchGet(it) => it.header.as_mut(),
        Reply::BatchWrite(it) => it.header.as_mut(),
        Reply::Members(it) => it.header.as_mut(),
        Reply::QueryIndex(it) => it.header.as_mut(),
        Reply::Changes(it) => it.header.as_mut(),
        Reply::Pull(it) => it.header.as_mut(),
        Reply::Ack(it) => it.header.as_mut(),
        Reply::Consumers(it) => it.header.as_mut(),
        Reply::Overlap(it) => it.header.as_mut(),
        Reply::Indexes(_) | Reply::Hello(_) | Reply::Error(_) => None,
    }
}
