//! One endpoint: its address, its health and its stream.
//!
//! Connecting and health tracking run in background tasks. A call only waits for their results, so
//! a short deadline or a dropped future cannot hide a failure.

mod cluster;

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::cluster::SelectedCluster;
use crate::admin::{Admin, TopologyReply};
use crate::dial::{Address, Certs};
use crate::error::{Applied, Error, ErrorKind};
use crate::hedge::Hedges;
use crate::pipe::{SILENT_AFTER, Stream, StreamFailure, StreamSignal};
use crate::retry_budget::RetryBudget;
use crate::server_time::ServerTime;
use crate::stall::{EVIDENCE_MIN, STALLED_AFTER, Stalls};
use crate::token::TokenSource;
use crate::version;
use crate::write_time::{CallTimes, WriteClass, WriteTimes};

/// The first and the longest pause between background attempts to reconnect.
const PROBE_PAUSE: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// The shortest interval between two reconnections that rejected credentials cause. Without it, a
/// client with revoked credentials would make one TLS handshake per call.
const REAUTHENTICATE_EVERY: Duration = Duration::from_secs(1);

/// The state that all endpoints of a client share.
#[derive(Debug, Default)]
pub(crate) struct SharedEndpointState {
    /// Endpoints of other clusters are rejected.
    cluster: Mutex<SelectedCluster>,
    /// The newest server clock value from any reply or handshake.
    newest_hlc: AtomicU64,
    /// When a server last reported its clock, in seconds since [`BEGAN`].
    clock_reported_at: AtomicU64,
    /// The time in the latest handshake.
    server_time: Mutex<Option<ServerTime>>,
    /// The budget for hedged reads.
    pub(crate) hedges: Hedges,
    /// The newest topology epoch that any node has reported.
    newest_epoch: AtomicU64,
    /// Makes discovery fetch the topology before its timer expires.
    pub(crate) rediscover: Notify,
}

/// Servers discard old request records, and report an unknown outcome for a request ID with an older clock value. A
/// client that has been idle for this long gets a newer value from a new handshake.
const CLOCK_OLD_S: u64 = 300;

static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);

impl SharedEndpointState {
    pub(crate) fn saw_hlc(&self, hlc: u64) {
        self.newest_hlc.fetch_max(hlc, Ordering::Relaxed);
        let now = BEGAN.elapsed().as_secs();
        self.clock_reported_at.store(now, Ordering::Relaxed);
    }

    /// Replaces a clock value that came from a node whose clock was ahead.
    pub(crate) fn set_hlc_back(&self, hlc: u64) {
        self.newest_hlc.store(hlc, Ordering::Relaxed);
    }

    /// Whether no server has reported its clock for [`CLOCK_OLD_S`] seconds.
    fn clock_is_old(&self) -> bool {
        let clock_reported_at = self.clock_reported_at.load(Ordering::Relaxed);
        BEGAN.elapsed().as_secs().saturating_sub(clock_reported_at) >= CLOCK_OLD_S
    }

    pub(crate) fn newest_hlc(&self) -> u64 {
        self.newest_hlc.load(Ordering::Relaxed)
    }

    fn saw_time(&self, time: ServerTime) {
        let locked = self.server_time.lock();
        *locked.unwrap_or_else(PoisonError::into_inner) = Some(time);
    }

    pub(crate) fn server_time(&self) -> Option<ServerTime> {
        let locked = self.server_time.lock();
        *locked.unwrap_or_else(PoisonError::into_inner)
    }

    fn cluster(&self) -> MutexGuard<'_, SelectedCluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How often the client has moved to a restored cluster, whose topology epochs start again.
    pub(crate) fn cluster_moves(&self) -> u64 {
        self.cluster().moves
    }

    fn saw_epoch(&self, epoch: u64) {
        let before = self.newest_epoch.fetch_max(epoch, Ordering::Relaxed);
        if before != 0 && before < epoch {
            self.rediscover.notify_one();
        }
    }

    pub(crate) fn newest_epoch(&self) -> u64 {
        self.newest_epoch.load(Ordering::Relaxed)
    }
}

/// How calls use an endpoint. Only discovery changes the role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum EndpointRole {
    #[default]
    Active,
    /// Tried after the healthy active endpoints. Its node may not have its data yet, or has left.
    Standby,
    /// A discovered endpoint that is not in the topology. It gets no calls.
    Gone,
}

/// The known state of an endpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    /// The configured region, or else the region from the handshake.
    pub(crate) region: Option<String>,
    /// The node's name, from the handshake.
    pub(crate) node: Option<String>,
    /// Smoothed round trip.
    pub(crate) round_trip: Option<Duration>,
    /// The last connection attempt failed, or the connection broke while the node was silent.
    pub(crate) down: bool,
    pub(crate) role: EndpointRole,
}

/// The outcome of a connection attempt; `None` while the attempt is in progress.
type ConnectOutcome = Option<Result<Arc<Stream>, Error>>;

#[derive(Debug, Default)]
struct EndpointState {
    health: Health,
    stream: Option<Arc<Stream>>,
    /// The connection attempt in progress, which all calls share.
    attempt: Option<watch::Receiver<ConnectOutcome>>,
    /// Whether a [`probe`] task is running.
    is_probed: bool,
    /// When rejected credentials last caused a reconnection.
    reauthenticated: Option<Instant>,
    write_times: WriteTimes,
    stalls: Stalls,
}

impl EndpointState {
    fn is_connected(&self) -> bool {
        self.stream.as_ref().is_some_and(|it| it.is_open())
    }

    fn is_current(&self, stream: &Arc<Stream>) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, stream))
    }
}

/// An open stream, or an attempt to open one. Dropping it does not stop the attempt.
#[derive(Debug)]
pub(crate) enum Connecting {
    Done(Arc<Stream>),
    Pending(watch::Receiver<ConnectOutcome>),
}

impl Connecting {
    /// # Errors
    /// Fails if no stream can be opened within the connect timeout.
    pub(crate) async fn wait(self) -> Result<Arc<Stream>, Error> {
        let mut attempt = match self {
            Connecting::Done(stream) => return Ok(stream),
            Connecting::Pending(attempt) => attempt,
        };
        let outcome = attempt.wait_for(Option::is_some).await;
        let outcome = outcome.ok().and_then(|it| Option::clone(&it));
        outcome.unwrap_or_else(|| Err(Error::unreachable("the connection attempt was aborted")))
    }
}

/// One endpoint of a client.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// Its address, `http://host:port`.
    pub(crate) url: String,
    /// Whether the endpoint came from the topology rather than from the application.
    pub(crate) is_discovered: bool,
    pub(crate) retries: RetryBudget,
    configured_region: Option<String>,
    address: Address,
    connect_timeout: Duration,
    shared: Arc<SharedEndpointState>,
    state: Mutex<EndpointState>,
    /// The node missed a ping, a handshake or a hedged read, and has sent nothing since.
    silent: AtomicBool,
}

impl Endpoint {
    /// Creates an endpoint without connecting.
    pub(crate) fn new(
        url: &str,
        region: Option<String>,
        certs: Option<&Certs>,
        token: TokenSource,
        connect_timeout: Duration,
        shared: Arc<SharedEndpointState>,
    ) -> Result<Endpoint, Error> {
        let address = Address::new(url, certs, token, connect_timeout)?;
        let health = Health {
            region: region.clone(),
            ..Health::default()
        };
        Ok(Endpoint {
            url: url.to_owned(),
            is_discovered: false,
            retries: RetryBudget::default(),
            configured_region: region,
            address,
            connect_timeout,
            shared,
            state: Mutex::new(EndpointState {
                health,
                ..EndpointState::default()
            }),
            silent: AtomicBool::new(false),
        })
    }

    fn lock(&self) -> MutexGuard<'_, EndpointState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn health(&self) -> Health {
        self.lock().health.clone()
    }

    /// Calls in flight continue, whatever the new role is.
    pub(crate) fn set_role(&self, role: EndpointRole) {
        let mut state = self.lock();
        state.health.role = role;
        if role == EndpointRole::Gone {
            state.stream = None;
        }
    }

    /// Connects to the node's `Admin` service. The handshake comes first, to verify that the node belongs to this cluster.
    pub(crate) async fn admin(self: &Arc<Self>) -> Result<Admin, Error> {
        self.stream().await?;
        Admin::at(&self.url, &self.address, self.connect_timeout).await
    }

    /// Returns the topology that the node is using.
    pub(crate) async fn topology(self: &Arc<Self>) -> Result<TopologyReply, Error> {
        self.admin().await?.topology().await
    }

    /// Records that another endpoint answered a hedged read first.
    pub(crate) fn overtaken(&self) {
        self.silent.store(true, Ordering::Relaxed);
    }

    /// Whether the node has failed to respond, and has sent nothing since.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    /// Whether the node is neither down nor silent.
    pub(crate) fn is_responsive(&self) -> bool {
        !self.is_silent() && !self.lock().health.down
    }

    /// Whether a large message is arriving from the node.
    pub(crate) fn is_downloading(&self) -> bool {
        self.lock()
            .stream
            .as_ref()
            .is_some_and(|it| it.is_downloading())
    }

    pub(crate) fn record_write(&self, class: WriteClass, took: Duration) {
        self.lock().write_times.record(class, took);
    }

    /// Whether writes of this class should prefer other endpoints, because they do not complete here.
    pub(crate) fn is_stalled(&self, class: WriteClass) -> bool {
        self.lock().stalls.is_avoided(class, Instant::now())
    }

    /// Runs a write, and records whether the node completes it. A write that is dropped counts too.
    pub(crate) async fn watch_write(
        &self,
        class: WriteClass,
        call: impl Future<Output = Result<ReplyBody, StreamFailure>>,
    ) -> Result<ReplyBody, StreamFailure> {
        let mut write = WatchedWrite {
            endpoint: self,
            class,
            sent_at: Instant::now(),
            is_answered: false,
        };
        self.lock().stalls.sent(class, write.sent_at);
        let mut call = pin!(call);
        let outcome = match timeout(STALLED_AFTER, call.as_mut()).await {
            Ok(outcome) => outcome,
            Err(_) => {
                write.record_miss();
                call.await
            }
        };
        let reason = match &outcome {
            Ok(ReplyBody::Error(error)) => Some(error.reason.as_str()),
            Ok(_) => None,
            Err(_) => return outcome,
        };
        write.is_answered = reason != Some("DEADLINE_EXCEEDED");
        // These errors are outcomes. A stalled node can still return the others.
        if let None
        | Some(
            "CONDITION_FAILED"
            | "NOT_UNIQUE"
            | "CONTENDED"
            | "QUORUM_UNREACHABLE"
            | "SESSION_UNAVAILABLE",
        ) = reason
        {
            self.lock().stalls.completed(class, Instant::now());
        }
        outcome
    }

    /// Decides whether a write has enough time left to be sent here.
    pub(crate) fn admits_write(&self, class: WriteClass, call: CallTimes) -> bool {
        let mut state = self.lock();
        let round_trip = state.health.round_trip.unwrap_or_default();
        state
            .write_times
            .admits(class, round_trip, call, Instant::now())
    }

    /// Returns the endpoint's stream, and connects first if there is none.
    ///
    /// # Errors
    /// Fails if no stream can be opened within the connect timeout.
    pub(crate) async fn stream(self: &Arc<Self>) -> Result<Arc<Stream>, Error> {
        self.connect().wait().await
    }

    /// Starts a connection attempt, unless the stream is usable or an attempt is in progress.
    pub(crate) fn connect(self: &Arc<Self>) -> Connecting {
        let mut state = self.lock();
        let usable = |stream: &&Arc<Stream>| stream.is_open() && !self.shared.clock_is_old();
        if let Some(stream) = state.stream.as_ref().filter(usable) {
            return Connecting::Done(Arc::clone(stream));
        }
        // An attempt has no sender if its runtime was shut down or a token callback panicked.
        if let Some(attempt) = state.attempt.as_ref().filter(|it| it.has_changed().is_ok()) {
            return Connecting::Pending(attempt.clone());
        }
        let (outcome, attempt) = watch::channel(None);
        state.attempt = Some(attempt.clone());
        drop(state);
        let (address, limit) = (self.address.clone(), self.connect_timeout);
        tokio::spawn(open(Arc::downgrade(self), address, limit, outcome));
        Connecting::Pending(attempt)
    }

    /// Replaces the stream with a new one. Calls in flight on this stream continue.
    pub(crate) fn retire(self: &Arc<Self>, stream: &Arc<Stream>) {
        let mut state = self.lock();
        if state.is_current(stream) {
            state.stream = None;
            drop(state);
            // An endpoint without a stream is not pinged. If it became silent, it would stay silent.
            self.start_probe(PROBE_PAUSE[0]);
        }
    }

    /// Handles an `UNAUTHENTICATED` error on this stream. Returns true if the next call will use
    /// another connection, which may have newer credentials.
    pub(crate) fn reauthenticate(self: &Arc<Self>, stream: &Arc<Stream>) -> bool {
        if !self.address.has_renewable_credentials() {
            return false;
        }
        let mut state = self.lock();
        let is_recent = |at: Instant| at.elapsed() < REAUTHENTICATE_EVERY;
        if state.is_current(stream) {
            if state.reauthenticated.is_some_and(is_recent) {
                return false;
            }
            (state.stream, state.reauthenticated) = (None, Some(Instant::now()));
            drop(state);
            self.start_probe(PROBE_PAUSE[0]);
        }
        true
    }

    fn observe(self: &Arc<Self>, signal: StreamSignal) {
        match signal {
            StreamSignal::Heard => self.silent.store(false, Ordering::Relaxed),
            StreamSignal::Silent => {
                if !self.silent.swap(true, Ordering::Relaxed) {
                    self.shared.rediscover.notify_one();
                }
            }
            StreamSignal::Epoch(epoch) => self.shared.saw_epoch(epoch),
            StreamSignal::Closing => self.shared.rediscover.notify_one(),
            StreamSignal::Broken(lived) => {
                // A responsive node may close a stream for harmless reasons, so it keeps its rank
                // unless reconnecting fails.
                let mut state = self.lock();
                if self.is_silent() && !state.is_connected() {
                    state.health.down = true;
                }
                drop(state);
                self.shared.rediscover.notify_one();
                // A node that closes every new stream must not cause a busy loop.
                let [shortest, longest] = PROBE_PAUSE;
                self.start_probe(if lived < longest { longest } else { shortest });
            }
        }
    }

    /// Records the outcome of a connection attempt.
    fn finish_attempt(
        self: &Arc<Self>,
        opened: Result<Stream, Error>,
    ) -> Result<Arc<Stream>, Error> {
        let checked = opened
            .map_err(|error| Error::unreachable(format!("{}: {}", self.url, error.message())))
            .and_then(|stream| self.check(Arc::new(stream)))
            .map_err(|error| error.at(&self.url, 0));
        let mut state = self.lock();
        (state.attempt, state.stream) = (None, checked.as_ref().ok().cloned());
        let was_down = std::mem::replace(&mut state.health.down, checked.is_err());
        // The node may have restarted.
        state.stalls = Stalls::default();
        drop(state);
        if checked.is_ok() {
            self.silent.store(false, Ordering::Relaxed);
            return checked;
        }
        if !was_down {
            self.shared.rediscover.notify_one();
        }
        self.start_probe(PROBE_PAUSE[0]);
        checked
    }

    /// Checks the handshake against the supported versions, the expected cluster and the configured region.
    fn check(&self, stream: Arc<Stream>) -> Result<Arc<Stream>, Error> {
        let hello = &stream.hello;
        version::check(&self.url, &hello.version)?;
        let has_answered_before = self.lock().health.node.is_some();
        let admitted = self.shared.cluster().admit(&stream, has_answered_before);
        let has_moved = admitted.map_err(|cluster| {
            wrong_endpoint(format!(
                "{} belongs to cluster `{}`, but another endpoint belongs to `{cluster}`: use \
                 endpoints of one cluster only, or wait until the new cluster is restored",
                self.url, hello.cluster_id
            ))
        })?;
        if has_moved {
            tracing::warn!(
                endpoint = self.url,
                cluster = hello.cluster_id,
                "continuing with a cluster that was restored from the previous one"
            );
            self.shared.set_hlc_back(hello.server_hlc);
            self.shared
                .newest_epoch
                .store(hello.epoch, Ordering::Relaxed);
            self.shared.rediscover.notify_one();
        }
        if let Some(region) = &self.configured_region
            && *region != hello.region
        {
            let message = format!(
                "{} is in region `{}` but was configured as `{region}`: correct the endpoint's \
                 region",
                self.url, hello.region
            );
            return Err(wrong_endpoint(message));
        }
        self.shared.saw_hlc(hello.server_hlc);
        self.shared
            .saw_time(ServerTime::new(hello.server_hlc, hello.time_lead_ms));
        self.shared.saw_epoch(hello.epoch);
        let mut state = self.lock();
        let health = &mut state.health;
        // Smoothed by one eighth, as in TCP (RFC 6298).
        health.round_trip = Some(match health.round_trip {
            Some(smoothed) => (smoothed * 7 + stream.handshake_time) / 8,
            None => stream.handshake_time,
        });
        health.region = Some(hello.region.clone());
        health.node = Some(hello.node.clone());
        drop(state);
        Ok(stream)
    }

    fn start_probe(self: &Arc<Self>, pause: Duration) {
        let is_running = std::mem::replace(&mut self.lock().is_probed, true);
        if !is_running {
            tokio::spawn(probe(Arc::downgrade(self), pause));
        }
    }
}

/// A write in flight. Dropping it without an answer counts against its endpoint.
struct WatchedWrite<'a> {
    endpoint: &'a Endpoint,
    class: WriteClass,
    sent_at: Instant,
    is_answered: bool,
}

impl WatchedWrite<'_> {
    fn record_miss(&self) {
        let (now, mut state) = (Instant::now(), self.endpoint.lock());
        if now >= self.sent_at + state.health.round_trip.unwrap_or_default() + EVIDENCE_MIN {
            state.stalls.missed(self.class, self.sent_at, now);
        }
    }
}

impl Drop for WatchedWrite<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            self.record_miss();
        }
    }
}

/// Makes one connection attempt. It stops early only if the endpoint has been dropped.
async fn open(
    endpoint: Weak<Endpoint>,
    address: Address,
    limit: Duration,
    outcome: watch::Sender<ConnectOutcome>,
) {
    let observed = Weak::clone(&endpoint);
    let observer = move |signal: StreamSignal| {
        if let Some(endpoint) = observed.upgrade() {
            endpoint.observe(signal);
        }
    };
    let opening = timeout(limit, Stream::open(&address, observer.clone()));
    let report_silence = async {
        sleep(SILENT_AFTER).await;
        observer(StreamSignal::Silent);
        pending::<()>().await;
    };
    let opened = tokio::select! {
        opened = opening => opened,
        () = report_silence => return,
        () = outcome.closed() => return,
    };
    let opened = opened.unwrap_or_else(|_| {
        let why = "no handshake from a node within the connect timeout";
        Err(Error::unreachable(why))
    });
    if let Some(endpoint) = endpoint.upgrade() {
        outcome.send_replace(Some(endpoint.finish_attempt(opened)));
    }
}

/// Reconnects until the endpoint has a stream, leaves the topology or is dropped.
async fn probe(endpoint: Weak<Endpoint>, mut pause: Duration) {
    loop {
        // The jitter keeps many clients from reconnecting at the same moment.
        sleep(pause.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
        let Some(endpoint) = endpoint.upgrade() else {
            return;
        };
        let mut state = endpoint.lock();
        if state.health.role == EndpointRole::Gone || state.is_connected() {
            state.is_probed = false;
            return;
        }
        drop(state);
        endpoint.connect();
        pause = (pause * 2).min(PROBE_PAUSE[1]);
    }
}

fn wrong_endpoint(message: String) -> Error {
    Error::new(ErrorKind::Invalid, Applied::No, "WRONG_ENDPOINT", message).with_field("endpoint")
}
