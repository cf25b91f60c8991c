//! `Kv.Pipe`: one long-lived stream for many requests. The client numbers its requests, and replies arrive in any
//! order.
//!
//! A Pipe has no task or queue of its own. The reply stream drives the open requests whenever the connection polls it,
//! and reads further requests only while fewer than [`PIPE_IN_FLIGHT_MAX`](crate::limits::PIPE_IN_FLIGHT_MAX) are open.
//! When the connection closes, the open requests are dropped, which cancels them.
//!
//! An unreadable request ends the stream after all earlier requests are answered. The stream also ends if a topology change restricts some
//! keys to other regions (data residency), so that clients must no longer send those keys to this node. The first reply of every Pipe is a
//! *hello*, which lists the regions that serve such keys, so clients learn the new routing from their next Pipe.
//!
//! Reads that wait for changes have their own limit, so they never keep other requests from being read. Cancellations
//! and pings are read even when the Pipe is full.

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use hansa_consistency::request::Reason;
use hansa_proto::v1::pipe_reply::Body;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use hansa_proto::{UNANSWERED_TRAILER, v1};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::progress::Progress;
use crate::access::Credentials;
use crate::dates::Dates;
use crate::driver::{RemotePlaces, RequestMemory};
use crate::failure::{Failure, broken_stream, unreadable};
use crate::limits::{PIPE_IN_FLIGHT_MAX, PIPE_TURN_MAX, PIPE_WAITING_MAX};
use crate::service::Service;
use crate::service::kv::BatchCapacity;
use crate::service::kv::parts::homes;
use crate::service::request::closing::CloseSignal;
use crate::service::request::command::Command;
use crate::service::request::serve::RequestContext;
use crate::settings::Names;

type PendingReply = Pin<Box<dyn Future<Output = v1::PipeReply> + Send>>;

/// A request that has been read from the stream.
pub(super) struct Incoming {
    /// Has only the ID if the request was rejected.
    pub(super) request: v1::PipeRequest,
    /// The request's charges if it needs any, or the reason why it was rejected before it was decoded.
    pub(super) memory: Result<Option<Arc<RequestMemory>>, Failure>,
}

impl From<v1::PipeRequest> for Incoming {
    fn from(request: v1::PipeRequest) -> Incoming {
        Incoming {
            request,
            memory: Ok(None),
        }
    }
}

/// A request that has been neither answered nor cancelled.
struct InFlight {
    abort: AbortHandle,
    /// Whether it counts against [`PIPE_WAITING_MAX`].
    waits: bool,
}

/// Whether a request may wait for changes.
fn waits(request: &v1::PipeRequest) -> bool {
    request
        .body
        .as_ref()
        .is_some_and(|it| Command::of(it).waits())
}

/// The state that the requests of one Pipe share.
struct Shared {
    service: Arc<Service>,
    /// The client's credentials. They are checked against the access rules for each request, so that a revocation applies to an open
    /// Pipe without ending it.
    shown: Credentials,
    /// Limits the keys that `BatchGet` requests read concurrently. Each Pipe has its own limit, so that a client that does not read
    /// its replies blocks only its own batches.
    batch_capacity: BatchCapacity,
    remote_places: RemotePlaces,
}

/// The reply stream of one Pipe, whose requests arrive on `S`.
pub(super) struct Replies<S> {
    shared: Arc<Shared>,
    requests: S,
    /// The client has closed its side.
    ended: bool,
    greeted: bool,
    open: FuturesUnordered<Abortable<PendingReply>>,
    in_flight: HashMap<u64, InFlight>,
    /// The number of requests in flight that may wait for changes.
    waiting: usize,
    /// A request that arrived while the Pipe was full. No further request is read until this request has been started.
    held: Option<Incoming>,
    /// The number of requests read since this task last yielded.
    begun: usize,
    /// The final status, which is sent after all open requests are answered.
    last: Option<Status>,
    /// Completes when the routing in the hello is out of date. It is not polled afterwards, because the stream has ended.
    hello_outdated: BoxFuture<'static, ()>,
    /// Completes when the node shuts down.
    shutdown: CloseSignal,
    /// Set if the client has asked for progress messages.
    pub(super) progress: Option<Progress>,
    /// See [`RequestContext::numbers_attempts`].
    pub(super) numbers_attempts: bool,
}

/// Returns a future that completes when a topology change restricts one more keyspace, or key prefix of a keyspace, to regions other than
/// this node's region.
fn restricted_further(service: &Service) -> BoxFuture<'static, ()> {
    let (mut newest, node) = (service.live_names().subscribe(), service.node);
    let elsewhere = move |names: &Names| {
        let here = names.region_name(names.region_of(node));
        let is_elsewhere =
            |it: &&v1::Home| !it.regions.is_empty() && it.regions.iter().all(|it| it != here);
        homes(names).iter().filter(is_elsewhere).count()
    };
    let told = newest.borrow_and_update().clone();
    Box::pin(async move {
        while newest.changed().await.is_ok() {
            if elsewhere(&newest.borrow()) > elsewhere(&told) {
                return;
            }
        }
    })
}

impl<S> Replies<S> {
    pub(super) fn new(service: Arc<Service>, shown: Credentials, requests: S) -> Replies<S> {
        service.metrics.pipes(1);
        Replies {
            hello_outdated: restricted_further(&service),
            shutdown: service.pipes().register(),
            shared: Arc::new(Shared {
                service,
                shown,
                batch_capacity: BatchCapacity::default(),
                remote_places: RemotePlaces::default(),
            }),
            requests,
            ended: false,
            greeted: false,
            open: FuturesUnordered::new(),
            in_flight: HashMap::new(),
            waiting: 0,
            held: None,
            begun: 0,
            last: None,
            progress: None,
            numbers_attempts: false,
        }
    }

    /// Builds the hello, which answers the handshake (ID 0) or a ping (any other ID). Only the handshake gets `homes`, the list of the
    /// regions that serve restricted keys, and `predecessors`.
    fn hello(&self, id: u64) -> v1::PipeReply {
        let service = &self.shared.service;
        let (names, node) = (&service.names(), service.node);
        let region = names.node_names(node).map(|node| node.region);
        let hello = v1::Hello {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(node).to_owned(),
            region: region.map_or(String::new(), |r| names.region_name(r).to_owned()),
            epoch: names.epoch(),
            server_hlc: service.hlc().0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            in_flight_max: PIPE_IN_FLIGHT_MAX as u32,
            homes: if id == 0 { homes(names) } else { Vec::new() },
            waiting_max: PIPE_WAITING_MAX as u32,
            supports_cancel: true,
            supports_keep_ttl: true,
            predecessors: match id {
                0 => service.predecessor_clusters(),
                _ => Vec::new(),
            },
            time_lead_ms: Dates::of(&service.driver).lead_ms(),
        };
        v1::PipeReply {
            id,
            body: Some(Body::Hello(hello)),
        }
    }

    fn has_capacity_for(&self, request: &v1::PipeRequest) -> bool {
        let is_exempt = request.cancel || request.ping || waits(request);
        is_exempt || self.in_flight.len() - self.waiting < PIPE_IN_FLIGHT_MAX
    }

    /// Removes a request from `in_flight`, so that its ID can be reused and it no longer counts against a limit.
    fn release(&mut self, id: u64) -> Option<InFlight> {
        let request = self.in_flight.remove(&id)?;
        self.waiting -= usize::from(request.waits);
        Some(request)
    }

    /// Cancels a request. The next poll of the stream drops the request and frees its resources.
    fn cancel(&mut self, id: u64) {
        if let Some(request) = self.release(id) {
            request.abort.abort();
        }
    }

    /// Ends the stream because the routing in its hello is out of date. Cancels the reads that wait for changes, because they would
    /// keep the stream open while the client's new requests stay unread.
    fn end_outdated(&mut self) {
        self.ended = true;
        let why = "a keyspace is now restricted to different regions; open a new Pipe to get the \
                   current routing";
        self.last = Some(with_unanswered_not_applied(Status::unavailable(why)));
        let waiting = self.in_flight.iter().filter(|(_, it)| it.waits);
        let waiting: Vec<u64> = waiting.map(|(id, _)| *id).collect();
        for id in waiting {
            self.cancel(id);
        }
    }

    /// Starts to serve a request.
    fn begin(&mut self, incoming: Incoming) -> Result<(), Failure> {
        let Incoming { request, memory } = incoming;
        let id = request.id;
        if id == 0 {
            return Err(broken_stream(
                "ID 0 is reserved for the hello message; number requests from 1",
            ));
        }
        if request.cancel {
            self.cancel(id);
            return Ok(());
        }
        if self.in_flight.contains_key(&id) {
            return Err(broken_stream(
                "a request with this ID is still in progress; use a unique ID for each open \
                 request",
            ));
        }
        let waits = waits(&request);
        let reply: PendingReply = if request.ping {
            Box::pin(ready(self.hello(id)))
        } else if waits && self.waiting >= PIPE_WAITING_MAX {
            let why = format!(
                "this Pipe already has the maximum of {PIPE_WAITING_MAX} requests that wait for \
                 changes; retry later or open another Pipe"
            );
            let error = self
                .shared
                .service
                .error(Failure::rejected(Reason::Overloaded, why));
            let body = Some(Body::Error(error));
            Box::pin(ready(v1::PipeReply { id, body }))
        } else {
            self.serve(id, request.body, memory)
        };
        let (reply, abort) = abortable(reply);
        self.open.push(reply);
        self.in_flight.insert(id, InFlight { abort, waits });
        self.waiting += usize::from(waits);
        Ok(())
    }

    fn serve(
        &self,
        id: u64,
        body: Option<RequestBody>,
        memory: Result<Option<Arc<RequestMemory>>, Failure>,
    ) -> PendingReply {
        let (shared, numbers_attempts) = (Arc::clone(&self.shared), self.numbers_attempts);
        // The future has several kilobytes. With the allocation first, the compiler can build it in place instead of copying it.
        let place = Box::new_uninit();
        let reply = async move {
            let service = &shared.service;
            let context = RequestContext {
                shown: &shared.shown,
                within: None,
                traceparent: None,
                batch_capacity: Some(&shared.batch_capacity),
                remote_places: Some(&shared.remote_places),
                numbers_attempts,
            };
            let served = match (body, memory) {
                (_, Err(failure)) => Err(failure),
                (Some(body), Ok(memory)) => {
                    // Pin the future, so that the scope does not store another copy of it.
                    let served = pin!(service.serve(body, context));
                    match memory {
                        Some(memory) => memory.scope(served).await,
                        None => served.await,
                    }
                }
                (None, Ok(_)) => Err(Failure::invalid(
                    "body",
                    "the request has no body; set one operation, such as `get` or `put`",
                )),
            };
            let body = served.unwrap_or_else(|failure| Body::Error(service.error(failure)));
            v1::PipeReply {
                id,
                body: Some(body),
            }
        };
        let boxed = Box::write(place, reply);
        let boxed: Box<dyn Future<Output = v1::PipeReply> + Send> = boxed;
        Box::into_pin(boxed)
    }

    /// Returns the reply of a request that has finished, without reading further requests. Returns `None` if no request is open.
    pub(super) fn poll_finished(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<v1::PipeReply>> {
        loop {
            match std::task::ready!(self.open.poll_next_unpin(context)) {
                Some(Ok(reply)) => {
                    self.release(reply.id);
                    return Poll::Ready(Some(reply));
                }
                Some(Err(_cancelled)) => {}
                None => return Poll::Ready(None),
            }
        }
    }
}

impl<S: Stream<Item = Result<Incoming, Status>> + Unpin> Stream for Replies<S> {
    type Item = Result<v1::PipeReply, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if !this.greeted {
            this.greeted = true;
            return Poll::Ready(Some(Ok(this.hello(0))));
        }
        if !this.ended && this.shutdown.poll_unpin(context).is_ready() {
            this.ended = true;
            this.last = Some(this.shared.service.shutdown_status());
        }
        if !this.ended && this.hello_outdated.poll_unpin(context).is_ready() {
            this.end_outdated();
        }
        while !this.ended && this.begun < PIPE_TURN_MAX {
            let next = match this.held.take() {
                Some(request) => Poll::Ready(Some(Ok(request))),
                None => this.requests.poll_next_unpin(context),
            };
            if let Some(progress) = this.progress.as_mut().filter(|_| next.is_ready()) {
                progress.reset();
            }
            match next {
                Poll::Pending => break,
                Poll::Ready(None) => this.ended = true,
                Poll::Ready(Some(Ok(request))) if !this.has_capacity_for(&request.request) => {
                    this.held = Some(request);
                    break;
                }
                Poll::Ready(Some(Ok(request))) => {
                    this.begun += 1;
                    if let Err(failure) = this.begin(request) {
                        // The client has used an invalid or duplicate ID, so it might match replies to the wrong requests. Drop all open
                        // requests.
                        this.ended = true;
                        this.open.clear();
                        return Poll::Ready(Some(Err(this.shared.service.refusal(failure))));
                    }
                }
                Poll::Ready(Some(Err(status))) => {
                    // No further request can be read, but the earlier requests are still answered.
                    this.ended = true;
                    let failure = unreadable(&status);
                    this.last = Some(
                        failure.map_or(status, |failure| this.shared.service.refusal(failure)),
                    );
                }
            }
        }
        match this.poll_finished(context) {
            Poll::Ready(Some(reply)) => return Poll::Ready(Some(Ok(reply))),
            Poll::Ready(None) if this.ended => return Poll::Ready(this.last.take().map(Err)),
            Poll::Ready(None) | Poll::Pending => {}
        }
        if let Some(progress) = &mut this.progress
            && progress.poll_due(context).is_ready()
        {
            return Poll::Ready(Some(Ok(v1::PipeReply::default())));
        }
        // If reading stopped at `PIPE_TURN_MAX`, the request stream has not returned `Pending` and will not wake this task. The task
        // therefore wakes itself.
        if std::mem::take(&mut this.begun) == PIPE_TURN_MAX {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<S> Drop for Replies<S> {
    fn drop(&mut self) {
        self.shared.service.metrics.pipes(-1);
    }
}

/// Adds the trailer that tells the client that its unanswered requests were not applied. Valid only if the Pipe has answered every
/// request that it read.
fn with_unanswered_not_applied(mut status: Status) -> Status {
    let (name, value) = UNANSWERED_TRAILER;
    let value = MetadataValue::from_static(value);
    status.metadata_mut().insert(name, value);
    status
}

impl Service {
    /// The final status of a Pipe at a node that shuts down.
    fn shutdown_status(&self) -> Status {
        with_unanswered_not_applied(self.refusal(Failure::closed("stopping")))
    }
}
