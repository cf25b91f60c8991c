//! One long-lived stream to a node: many requests at once, replies in any order.
//!
//! A stream over `Kv.Pipe` costs a tenth of the CPU of unary calls. A background task delivers the
//! replies, pings the node when the stream is quiet, and reports [`StreamSignal`]s to the endpoint. When
//! the connection breaks, every open call fails. Dropping the stream closes the connection.

mod confirmation;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::{Hello, PipeReply, PipeRequest, pipe_reply, pipe_request};
use hansa_proto::{ATTEMPTS_METADATA, MESSAGE_BYTES_MAX, PROGRESS_METADATA};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Status, Streaming};

use self::confirmation::{Confirmation, Moment};
use crate::dial::Address;
use crate::error::{Error, describe_handshake_status, describe_status};
use crate::liveness::Traffic;
use crate::wire;

/// The maximum number of requests queued for the transport. It is enough to fill a packet.
const OUTBOX_REQUESTS: usize = 64;
/// A request is large if its encoding has more bytes than this.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The maximum size of the large requests in flight on one stream. The node reads a stream in order, so a request that waited
/// there for memory would delay all later requests.
const LARGE_IN_FLIGHT_BYTES_MAX: usize = 12 << 20;
/// The node is pinged after it has sent nothing for this long.
const PING_AFTER: Duration = Duration::from_secs(1);
/// The node counts as silent if a ping or a connection attempt gets no response for this long.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// A timer that fires this late shows that the client's own process was paused.
const OWN_PAUSE: Duration = Duration::from_millis(500);
/// This many received bytes are part of a large message. Fewer bytes may be the HTTP/2 pings of a proxy in front of a hung node.
const DOWNLOAD_BYTES_MIN: u64 = 1024;

/// How a call on a stream ended without a reply.
#[derive(Debug)]
pub(crate) enum StreamFailure {
    /// The request was never sent.
    NotSent(Error),
    /// The request was sent, and the stream broke for this reason before the reply arrived.
    Broken(String),
}

/// An observation about the node. Signals do not depend on any caller waiting for a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StreamSignal {
    /// A message arrived.
    Heard,
    /// The node did not respond within [`SILENT_AFTER`].
    Silent,
    /// The node reported a newer topology epoch.
    Epoch(u64),
    /// The node started to reject requests with `SHUTTING_DOWN`.
    Closing,
    /// The stream ended after it had been open for this long.
    Broken(Duration),
}

/// A permit to send one request.
#[derive(Debug)]
pub(crate) struct RequestSlot {
    in_flight: OwnedSemaphorePermit,
    /// `None` for a small request.
    bytes: Option<OwnedSemaphorePermit>,
    outbox: OwnedSemaphorePermit,
}

/// A request that the node has not answered yet.
#[derive(Debug)]
struct OpenRequest {
    caller: oneshot::Sender<pipe_reply::Body>,
    sent: Moment,
    /// `None` for a ping.
    in_flight: Option<OwnedSemaphorePermit>,
    bytes: Option<OwnedSemaphorePermit>,
}

/// A message that the transport has not taken yet. Its permits bound the length of the outbox.
#[derive(Debug)]
struct Outgoing {
    request: PipeRequest,
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl Outgoing {
    fn into_request(self) -> PipeRequest {
        self.request
    }
}

/// The state that callers share with the background task.
#[derive(Debug)]
struct SharedStreamState {
    /// Open requests by ID; `None` once the stream has broken.
    open: Mutex<Option<HashMap<u64, OpenRequest>>>,
    why_broken: OnceLock<String>,
    next_id: AtomicU64,
    outbox: mpsc::UnboundedSender<Outgoing>,
    outbox_slots: Arc<Semaphore>,
    /// One permit for each request that the node handles concurrently. The node closes a connection that has
    /// too much unread data.
    slots: Arc<Semaphore>,
    /// For reads that wait for changes, so that they cannot use up `slots`.
    waiting_slots: Arc<Semaphore>,
    /// One permit for each byte of the large requests in flight.
    large_bytes: Arc<Semaphore>,
    confirmation: Confirmation,
    /// The bytes that the connection has received since the last complete message.
    partial: Arc<AtomicU64>,
}

impl SharedStreamState {
    fn new(
        hello: &Hello,
        outbox: mpsc::UnboundedSender<Outgoing>,
        opened: Moment,
        partial: Arc<AtomicU64>,
    ) -> SharedStreamState {
        let slots = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        SharedStreamState {
            open: Mutex::new(Some(HashMap::new())),
            why_broken: OnceLock::new(),
            next_id: AtomicU64::new(1),
            outbox,
            outbox_slots: slots(OUTBOX_REQUESTS),
            slots: slots(hello.in_flight_max as usize),
            waiting_slots: slots(hello.waiting_max as usize),
            large_bytes: slots(LARGE_IN_FLIGHT_BYTES_MAX),
            confirmation: Confirmation::new(opened),
            partial,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashMap<u64, OpenRequest>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn remove(&self, id: u64) -> Option<OpenRequest> {
        self.lock().as_mut().and_then(|open| open.remove(&id))
    }

    /// Queues a message. Returns false if the transport has ended.
    fn send(&self, request: PipeRequest, permits: [Option<OwnedSemaphorePermit>; 2]) -> bool {
        let outgoing = Outgoing {
            request,
            _permits: permits,
        };
        self.outbox.send(outgoing).is_ok()
    }

    /// Sends a ping, and returns the receiver of its reply.
    fn ping(&self) -> oneshot::Receiver<pipe_reply::Body> {
        let (id, (caller, reply)) = (self.next_id(), oneshot::channel());
        let open = OpenRequest {
            caller,
            sent: Moment::now(),
            in_flight: None,
            bytes: None,
        };
        if let Some(calls) = self.lock().as_mut() {
            calls.insert(id, open);
        }
        let ping = PipeRequest {
            id,
            ping: true,
            ..PipeRequest::default()
        };
        self.send(ping, [None, None]);
        reply
    }

    /// Rejects all open calls as not applied, if the stream's final status guarantees that.
    fn reject_unanswered(&self, status: &Status) {
        let Some(reply) = wire::unanswered::reply(status) else {
            return;
        };
        let calls = self.lock().take().unwrap_or_default();
        for open in calls.into_values() {
            // The caller may have stopped waiting.
            let _ = open.caller.send(reply.clone());
        }
    }

    /// Fails all open calls, and all calls that wait for a slot.
    fn close(&self, why: String) {
        self.why_broken.get_or_init(|| why);
        *self.lock() = None;
        for slots in [
            &self.slots,
            &self.waiting_slots,
            &self.large_bytes,
            &self.outbox_slots,
        ] {
            slots.close();
        }
    }
}

/// A stream to one node.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The node's handshake message.
    pub(crate) hello: Hello,
    /// The duration of the handshake on an established connection, which is one round trip.
    pub(crate) handshake_time: Duration,
    calls: Arc<SharedStreamState>,
    receiver: JoinHandle<()>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.receiver.abort();
    }
}

impl Stream {
    /// Connects and waits for the handshake. The caller bounds the time.
    pub(crate) async fn open(
        address: &Address,
        observer: impl Fn(StreamSignal) + Send + Sync + 'static,
    ) -> Result<Stream, Error> {
        let partial = Arc::<AtomicU64>::default();
        let connection = address.connect(Traffic::Pipe(Arc::clone(&partial))).await?;
        let mut client = KvClient::new(connection)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            // An oversized message would end the stream and all its calls, so `wire::check_size` rejects it
            // earlier.
            .max_encoding_message_size(usize::MAX);
        let (started, opened) = (Instant::now(), Moment::now());
        let (outbox, outgoing) = mpsc::unbounded_channel();
        let requests = UnboundedReceiverStream::new(outgoing).map(Outgoing::into_request);
        let mut requests = tonic::Request::new(requests);
        for (name, value) in [PROGRESS_METADATA, ATTEMPTS_METADATA] {
            let value = MetadataValue::from_static(value);
            requests.metadata_mut().insert(name, value);
        }
        let refused = |status: Status| Error::unreachable(describe_handshake_status(&status));
        let mut replies = client.pipe(requests).await.map_err(refused)?.into_inner();
        let hello = match replies.message().await.map_err(refused)? {
            Some(PipeReply {
                id: 0,
                body: Some(pipe_reply::Body::Hello(hello)),
            }) => hello,
            _ => {
                return Err(Error::unreachable(
                    "the server did not send a handshake: this address is not the client port of \
                     a Hansa node",
                ));
            }
        };
        partial.store(0, Ordering::Relaxed);
        let calls = Arc::new(SharedStreamState::new(&hello, outbox, opened, partial));
        let receiver = ReceiveTask {
            calls: Arc::clone(&calls),
            observer,
            epoch: hello.epoch,
            is_closing: false,
        };
        Ok(Stream {
            hello,
            handshake_time: started.elapsed(),
            calls,
            receiver: tokio::spawn(receiver.run(replies)),
        })
    }

    /// Whether the stream is usable, as far as the client knows.
    pub(crate) fn is_open(&self) -> bool {
        self.calls.lock().is_some() && !self.calls.outbox.is_closed()
    }

    /// Whether a large message is arriving.
    pub(crate) fn is_downloading(&self) -> bool {
        self.calls.partial.load(Ordering::Relaxed) >= DOWNLOAD_BYTES_MIN
    }

    /// Waits until the node and the transport have capacity for this request.
    ///
    /// # Errors
    /// Fails if the stream breaks first.
    pub(crate) async fn reserve(&self, body: &pipe_request::Body) -> Result<RequestSlot, Error> {
        use pipe_request::Body::{Changes, Pull};
        let calls = &self.calls;
        let own = match body {
            Changes(_) | Pull(_) => &calls.waiting_slots,
            _ => &calls.slots,
        };
        // The bytes come first, so that a request does not hold a slot while it waits for them.
        let size = body.encoded_len();
        let bytes = match size > SMALL_REQUEST_BYTES_MAX {
            true => Some(acquire_bytes(&calls.large_bytes, size).await?),
            false => None,
        };
        let in_flight = acquire(own).await?;
        Ok(RequestSlot {
            in_flight,
            bytes,
            outbox: acquire(&calls.outbox_slots).await?,
        })
    }

    /// Sends one request and waits for its reply. Sets `sent` once the request may reach the node.
    /// Dropping the future cancels the request.
    pub(crate) async fn call(
        &self,
        slot: RequestSlot,
        body: pipe_request::Body,
        sent: &AtomicBool,
    ) -> Result<pipe_reply::Body, StreamFailure> {
        let id = self.calls.next_id();
        let (caller, answer) = oneshot::channel();
        let open = OpenRequest {
            caller,
            sent: Moment::now(),
            in_flight: Some(slot.in_flight),
            bytes: slot.bytes,
        };
        match self.calls.lock().as_mut() {
            Some(calls) => calls.insert(id, open),
            None => return Err(StreamFailure::NotSent(connection_broke())),
        };
        let _cancel = CancelOnDrop { stream: self, id };
        let request = PipeRequest {
            id,
            body: Some(body),
            ..PipeRequest::default()
        };
        if !self.calls.send(request, [Some(slot.outbox), None]) {
            return Err(StreamFailure::NotSent(connection_broke()));
        }
        sent.store(true, Ordering::Relaxed);
        answer.await.map_err(|_| {
            let why = self.calls.why_broken.get();
            let why = why.map_or("the node sent an empty reply", String::as_str);
            StreamFailure::Broken(format!(
                "the connection broke before the reply arrived: {why}"
            ))
        })
    }
}

async fn acquire(slots: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    let permit = Arc::clone(slots).acquire_owned().await;
    permit.map_err(|_| connection_broke())
}

async fn acquire_bytes(bytes: &Arc<Semaphore>, size: usize) -> Result<OwnedSemaphorePermit, Error> {
    let count = u32::try_from(size.min(LARGE_IN_FLIGHT_BYTES_MAX)).unwrap_or(u32::MAX);
    let permit = Arc::clone(bytes).acquire_many_owned(count).await;
    permit.map_err(|_| connection_broke())
}

fn connection_broke() -> Error {
    Error::unreachable("the connection broke")
}

/// Cancels a request unless it has been answered.
struct CancelOnDrop<'a> {
    stream: &'a Stream,
    id: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(open) = self.stream.calls.remove(self.id) {
            let cancel = PipeRequest {
                id: self.id,
                cancel: true,
                ..PipeRequest::default()
            };
            // The slot travels with the cancellation, so the node reads the cancellation before the
            // request that reuses the slot.
            self.stream.calls.send(cancel, [open.in_flight, open.bytes]);
        }
    }
}

/// The background task of a stream.
struct ReceiveTask<O> {
    calls: Arc<SharedStreamState>,
    observer: O,
    /// The newest topology epoch that the node has reported.
    epoch: u64,
    /// Whether the node's latest answer to a request was `SHUTTING_DOWN`.
    is_closing: bool,
}

impl<O: Fn(StreamSignal)> ReceiveTask<O> {
    async fn run(mut self, mut replies: Streaming<PipeReply>) {
        let opened = Instant::now();
        let (mut heard, mut has_pinged, mut partial) = (opened, false, 0);
        // The timer is not reset for every reply, which would cost more than the check below.
        let mut timer = pin!(sleep(PING_AFTER));
        let why = loop {
            tokio::select! {
                biased;
                message = replies.message() => match message {
                    Ok(Some(reply)) => {
                        (heard, has_pinged, partial) = (Instant::now(), false, 0);
                        self.calls.partial.store(0, Ordering::Relaxed);
                        self.deliver(reply);
                    }
                    Ok(None) => break "the server closed the stream".to_owned(),
                    Err(status) => {
                        self.calls.reject_unanswered(&status);
                        break describe_status(&status);
                    }
                },
                () = timer.as_mut() => {
                    let now = Instant::now();
                    let before = std::mem::replace(&mut partial, self.calls.partial.load(Ordering::Relaxed));
                    if partial >= before + DOWNLOAD_BYTES_MIN {
                        (heard, has_pinged) = (now, false);
                        (self.observer)(StreamSignal::Heard);
                    }
                    let mut next = heard + PING_AFTER;
                    if now >= next {
                        let was_paused = now >= timer.deadline() + OWN_PAUSE;
                        match std::mem::replace(&mut has_pinged, true) {
                            true if was_paused => {}
                            true => (self.observer)(StreamSignal::Silent),
                            false => drop(self.calls.ping()),
                        }
                        next = now + SILENT_AFTER;
                    }
                    timer.as_mut().reset(next);
                }
            }
        };
        tracing::debug!(why, "stream ended");
        self.calls.close(why);
        (self.observer)(StreamSignal::Broken(opened.elapsed()));
    }

    fn deliver(&mut self, reply: PipeReply) {
        (self.observer)(StreamSignal::Heard);
        let open = self.calls.remove(reply.id);
        if let Some(open) = &open {
            self.calls.confirmation.record(open.sent);
        }
        let Some(body) = reply.body else {
            return;
        };
        let epoch = match &body {
            pipe_reply::Body::Hello(hello) => hello.epoch,
            other => wire::header(other).map_or(0, |header| header.epoch),
        };
        if epoch > self.epoch {
            self.epoch = epoch;
            (self.observer)(StreamSignal::Epoch(epoch));
        }
        let Some(open) = open else {
            return;
        };
        let closes = matches!(&body, pipe_reply::Body::Error(it) if it.reason == "SHUTTING_DOWN");
        if closes && !self.is_closing {
            (self.observer)(StreamSignal::Closing);
        }
        self.is_closing = closes;
        // The caller may have stopped waiting.
        let _ = open.caller.send(body);
    }
}
