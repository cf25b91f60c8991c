//! Accepts connections, up to a limit, because each connection costs a file descriptor and buffers.
//!
//! A connection beyond the limit is closed immediately and counted. Existing connections are not affected. The HTTP listener keeps some
//! of its connection slots as a *reserve* for probes of `/healthz` and `/metrics`, and uses the reserve only while all other slots are
//! taken (`http/probes.rs`).
//!
//! If the cluster has certificates, each TLS handshake runs in its own task and must finish within
//! [`HANDSHAKE_WITHIN`], so a slow client does not delay others. The first byte distinguishes TLS from plain text, so
//! one port accepts both. [`Certs::plain`] determines which clients may use plain text.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::serve::IncomingStream;
use hansa_certs::Shown;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::plaintext;
use crate::access::{Credentials, Who};
use crate::certs::Certs;
use crate::driver::StallWatch;
use crate::http::probes::Accepted;
use crate::limits::{
    CLIENT_CONNECTIONS_MAX, FILES_WANTED, HANDSHAKE_WITHIN, HTTP_READ_BYTES_MAX,
    METRICS_CONNECTIONS_MAX, PEER_CONNECTIONS_MAX, RESERVED_CONNECTION_LASTS,
};
use crate::metrics::Metrics;

/// The pause after a failed `accept`, which usually means that file descriptors have run out.
const PAUSE: Duration = Duration::from_secs(1);

/// One in this many connection slots of the HTTP listener is reserved for probes.
const RESERVE_DIVISOR: usize = 16;

/// The TCP keepalive settings: after a minute of silence, three probes ten seconds apart.
fn probes() -> socket2::TcpKeepalive {
    socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10))
        .with_retries(3)
}

/// How many connections each listener may hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ConnectionLimits {
    pub(super) clients: usize,
    pub(super) peers: usize,
    pub(super) metrics: usize,
}

impl ConnectionLimits {
    /// Divides a limit of `files` open files: half for clients, a quarter for peers, and the rest for the store and the node's own links.
    fn within(files: usize) -> ConnectionLimits {
        ConnectionLimits {
            clients: CLIENT_CONNECTIONS_MAX.min(files / 2),
            peers: PEER_CONNECTIONS_MAX.min(files / 4),
            metrics: METRICS_CONNECTIONS_MAX.min(files / 16),
        }
    }

    /// Raises the process's limit on open files as far as allowed, warns if it is still low, and divides it among the listeners.
    pub(super) fn claim() -> ConnectionLimits {
        let mut limit = getrlimit(Resource::Nofile);
        if limit.current != limit.maximum {
            let raised = rustix::process::Rlimit {
                current: limit.maximum,
                ..limit
            };
            match setrlimit(Resource::Nofile, raised) {
                Ok(()) => limit = raised,
                Err(error) => tracing::warn!(%error, "cannot raise the open file limit"),
            }
        }
        let files = limit.current.map_or(usize::MAX, |files| files as usize);
        let room = ConnectionLimits::within(files);
        if files < FILES_WANTED {
            tracing::warn!(
                files,
                wanted = FILES_WANTED,
                client_connections = room.clients,
                "the open file limit is low, which limits client connections; raise it with LimitNOFILE (systemd) or ulimit -n"
            );
        }
        room
    }
}

/// A listener that limits its open connections, and closes any connection beyond the limit.
pub(super) struct Bounded {
    listener: TcpListener,
    /// The listener's name in metrics and logs.
    name: &'static str,
    room: Arc<Semaphore>,
    /// The reserved connection slots, which are used only while `room` has no free slot.
    reserve: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    pause: Option<Pin<Box<Sleep>>>,
    /// Set if the cluster has certificates.
    entrance: Option<Entrance>,
    /// The handshakes in progress.
    entering: JoinSet<Option<(Connection, SocketAddr)>>,
}

impl Bounded {
    /// Takes over a bound listener. Must be called on a runtime.
    ///
    /// # Errors
    /// The operating system cannot configure or register the socket.
    pub(super) fn new(
        listener: std::net::TcpListener,
        name: &'static str,
        room: usize,
        metrics: &Arc<Metrics>,
        entrance: Option<Entrance>,
    ) -> io::Result<Bounded> {
        Ok(Bounded {
            listener: TcpListener::from_std(listener)?,
            name,
            room: Arc::new(Semaphore::new(room.min(Semaphore::MAX_PERMITS))),
            reserve: Arc::new(Semaphore::new(0)),
            metrics: Arc::clone(metrics),
            pause: None,
            entrance,
            entering: JoinSet::new(),
        })
    }

    /// Makes this listener share the connection slots of `other`.
    pub(super) fn sharing_slots_of(self, other: &Bounded) -> Bounded {
        Bounded {
            room: Arc::clone(&other.room),
            ..self
        }
    }

    /// Moves some of the listener's connection slots to its reserve.
    pub(super) fn with_reserve(self) -> Bounded {
        let places = self.room.available_permits().div_ceil(RESERVE_DIVISOR);
        self.reserve.add_permits(self.room.forget_permits(places));
        self
    }

    /// Accepts the next connection that is within the limit.
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<(Connection, SocketAddr)> {
        loop {
            while let Poll::Ready(Some(entered)) = self.entering.poll_join_next(context) {
                if let Ok(Some(accepted)) = entered {
                    return Poll::Ready(accepted);
                }
            }
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            match ready!(self.listener.poll_accept(context)) {
                Ok((stream, from)) => {
                    let Some(counted) = self.take_place() else {
                        self.metrics.connection_refused(self.name);
                        continue;
                    };
                    // Disable Nagle's algorithm. Otherwise a reply may wait for the TCP acknowledgement of the previous reply.
                    let _ = stream.set_nodelay(true);
                    // A host that has vanished must not keep its connection slot, even if it has no open request.
                    let _ = socket2::SockRef::from(&stream).set_tcp_keepalive(&probes());
                    let Some(entrance) = self.entrance.clone() else {
                        let stream = Either::Left(stream);
                        let shown = Credentials::plain(Who::Anybody, from.ip());
                        return Poll::Ready((Connection::new(stream, shown, counted), from));
                    };
                    self.entering.spawn(entrance.enter(stream, from, counted));
                }
                // The client has already disconnected.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, listener = self.name, "cannot accept connections");
                    self.pause = Some(Box::pin(tokio::time::sleep(PAUSE)));
                }
            }
        }
    }

    /// Takes an ordinary connection slot, or else a slot in the reserve.
    fn take_place(&self) -> Option<Counted> {
        let take = |places: &Arc<Semaphore>| Arc::clone(places).try_acquire_owned().ok();
        let (room, expiry) = match take(&self.room) {
            Some(room) => (room, None),
            None => (
                take(&self.reserve)?,
                Some(Box::pin(tokio::time::sleep(RESERVED_CONNECTION_LASTS))),
            ),
        };
        self.metrics.connections(self.name, 1);
        Some(Counted {
            name: self.name,
            metrics: Arc::clone(&self.metrics),
            is_plain: false,
            expiry,
            _room: room,
        })
    }
}

/// Authenticates new connections.
#[derive(Clone)]
pub(super) struct Entrance {
    pub(super) certs: Arc<Certs>,
    pub(super) shown: Shown,
}

impl Entrance {
    /// Runs the handshake. Returns `None` if the connection is rejected.
    async fn enter(
        self,
        stream: TcpStream,
        from: SocketAddr,
        mut counted: Counted,
    ) -> Option<(Connection, SocketAddr)> {
        let shaken = tokio::time::timeout(HANDSHAKE_WITHIN, self.shake(stream, from)).await;
        let why = match shaken {
            Ok(Ok((stream, shown))) => {
                let outcome = match &stream {
                    Either::Left(_) => "plain",
                    Either::Right(_) => "tls",
                };
                counted.metrics.handshake(counted.name, outcome);
                // Count the clients that have full access without a certificate, because they still need to get one.
                if shown.who == Who::Anybody {
                    counted.is_plain = true;
                    counted.metrics.plain_connections(counted.name, 1);
                }
                return Some((Connection::new(stream, shown, counted), from));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the handshake timed out".to_owned(),
        };
        tracing::debug!(%from, listener = counted.name, why, "connection handshake failed");
        counted.metrics.handshake(counted.name, "failed");
        None
    }

    async fn shake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> io::Result<(Transport, Credentials)> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != TLS_BEGINS {
            let Some(who) = self.certs.plain(from.ip(), self.shown) else {
                // The peer port reads no request from a connection without a certificate.
                if self.shown == Shown::IfAny {
                    plaintext::reject_requests(stream).await;
                }
                return Err(io::Error::other(
                    "this listener requires TLS, but the connection is plaintext",
                ));
            };
            return Ok((Either::Left(stream), Credentials::plain(who, from.ip())));
        }
        let acceptor = TlsAcceptor::from(self.certs.answering(self.shown));
        let stream = acceptor.accept(stream).await?;
        let (_, session) = stream.get_ref();
        let shown = session.peer_certificates().and_then(<[_]>::first);
        let shown = Credentials::secured(self.certs.who(shown), shown.map(|it| &it[..]));
        Ok((Either::Right(Box::new(stream)), shown))
    }
}

/// The first byte of a TLS connection: the type of a handshake record (RFC 8446, 5.1). No text protocol starts with it.
const TLS_BEGINS: [u8; 1] = [0x16];

/// Plain text or TLS.
type Transport = Either<TcpStream, Box<TlsStream<TcpStream>>>;

impl tokio_stream::Stream for Bounded {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let accepted = self.get_mut().poll_accept(context);
        accepted.map(|(connection, _)| Some(Ok(connection)))
    }
}

impl axum::serve::Listener for Bounded {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (mut connection, from) = std::future::poll_fn(|it| self.poll_accept(it)).await;
        connection.read_bytes_max = HTTP_READ_BYTES_MAX;
        (connection, from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A slot in the connection limit. Dropping it frees the slot.
struct Counted {
    name: &'static str,
    metrics: Arc<Metrics>,
    /// Whether the connection uses plain text although the cluster has certificates.
    is_plain: bool,
    /// For a reserved slot, the timer that ends the connection. An idle client must not keep such a slot.
    expiry: Option<Pin<Box<Sleep>>>,
    _room: OwnedSemaphorePermit,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.metrics.connections(self.name, -1);
        if self.is_plain {
            self.metrics.plain_connections(self.name, -1);
        }
    }
}

/// An accepted connection.
pub(super) struct Connection {
    stream: Transport,
    shown: Credentials,
    counted: Counted,
    stalls: StallWatch,
    /// The most bytes that one read returns.
    read_bytes_max: usize,
}

impl Connection {
    fn new(stream: Transport, shown: Credentials, counted: Counted) -> Connection {
        Connection {
            stalls: StallWatch::new(shown.connection, &shown.transfers),
            read_bytes_max: usize::MAX,
            stream,
            shown,
            counted,
        }
    }

    /// Fails if the connection has used a reserved slot for too long, or if a stalled transfer keeps memory that other requests lack.
    /// Otherwise arranges for the task to be woken for the next check.
    fn check_expiry(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.stalls.poll_evicted(context).is_ready() {
            tracing::warn!(
                listener = self.counted.name,
                "closing a client connection whose stalled request or reply holds memory that other requests need"
            );
            return Err(io::ErrorKind::TimedOut.into());
        }
        let expiry = self.counted.expiry.as_mut();
        match expiry.is_some_and(|it| it.as_mut().poll(context).is_ready()) {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }
}

impl Connected for Connection {
    /// Every call on the connection receives these credentials.
    type ConnectInfo = Credentials;

    fn connect_info(&self) -> Credentials {
        self.shown.clone()
    }
}

impl axum::extract::connect_info::Connected<IncomingStream<'_, Bounded>> for Accepted {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Accepted {
        Accepted {
            shown: stream.io().shown.clone(),
            is_reserved: stream.io().counted.expiry.is_some(),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.check_expiry(context)?;
        let (shown, before) = (&this.shown, into.filled().len());
        ready!(shown.read_ahead.poll_ready(context, &shown.transfers));
        let stream = Pin::new(&mut this.stream);
        if into.remaining() <= this.read_bytes_max {
            ready!(stream.poll_read(context, into))?;
        } else {
            let mut part = ReadBuf::new(into.initialize_unfilled_to(this.read_bytes_max));
            ready!(stream.poll_read(context, &mut part))?;
            let read = part.filled().len();
            into.advance(read);
        }
        let read = into.filled().len() - before;
        shown.read_ahead.count(read);
        this.stalls.count(read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check_expiry(context)?;
        let written = ready!(Pin::new(&mut this.stream).poll_write(context, bytes))?;
        this.stalls.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check_expiry(context)?;
        let written = ready!(Pin::new(&mut this.stream).poll_write_vectored(context, slices))?;
        this.stalls.count(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hansa_consistency::key::NodeId;
    use prometheus_client::metrics::gauge::Gauge;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;
    use tokio_stream::StreamExt as _;

    use super::*;
    use crate::driver::{Budget, BudgetPart, Holder};
    use crate::limits::{CHARGE_BYTES_MAX, TRANSFER_PERIOD};
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    fn metrics() -> Arc<Metrics> {
        let topology = TopologySpec::from_text(Path::new("t"), TOPOLOGY_EXAMPLE).unwrap();
        let names = Arc::new(topology.names().unwrap());
        Arc::new(Metrics::new(names, NodeId(0)))
    }

    #[tokio::test]
    async fn a_stalled_connection_is_closed_only_when_another_waits_for_its_memory() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (address, metrics) = (listener.local_addr().unwrap(), metrics());
        let mut bounded = Bounded::new(listener, "clients", 1, &metrics, None).unwrap();
        let _client = TcpStream::connect(address).await.unwrap();
        let mut served = bounded.next().await.unwrap().unwrap();
        tokio::time::pause();
        let (budget, part) = (Budget::new(Gauge::default()), BudgetPart::Replies);
        let holder = Holder::alone(served.shown.connection);
        let _held = budget.force(part, holder, CHARGE_BYTES_MAX);
        let (_stalled, mut byte) = (served.shown.transfers.begin(&budget), [0]);
        let read = tokio::time::timeout(3 * TRANSFER_PERIOD, served.read(&mut byte)).await;
        assert!(read.is_err(), "{read:?}");
        tokio::select! {
            read = served.read(&mut byte) => assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut),
            _ = budget.wait(part, Holder::fresh(), CHARGE_BYTES_MAX, Duration::from_secs(1)) => panic!("the connection stayed open"),
        }
    }

    #[tokio::test]
    async fn an_http_connection_returns_a_large_body_in_small_reads() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let mut bounded = Bounded::new(listener, "metrics", 1, &metrics(), None).unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut served, _) = axum::serve::Listener::accept(&mut bounded).await;
        let body: Vec<u8> = (0..1 << 18).flat_map(u32::to_be_bytes).collect();
        let receive = async {
            let (mut received, mut largest) = (Vec::with_capacity(body.len()), 0);
            while received.len() < body.len() {
                largest = largest.max(served.read_buf(&mut received).await.unwrap());
            }
            (received, largest)
        };
        let (sent, (received, largest)) = tokio::join!(client.write_all(&body), receive);
        sent.unwrap();
        assert!(received == body);
        assert_eq!(largest, HTTP_READ_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_is_closed_and_freed_slots_are_reused() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let metrics = metrics();
        let mut bounded = Bounded::new(listener, "clients", 1, &metrics, None).unwrap();

        let mut first = TcpStream::connect(address).await.unwrap();
        let mut served = bounded.next().await.unwrap().unwrap();
        let mut second = TcpStream::connect(address).await.unwrap();
        let mut byte = [0];
        let closed = tokio::select! {
            _ = bounded.next() => panic!("there was no room"),
            read = second.read(&mut byte) => read,
        };
        // Either a clean close or a reset is fine, because neither leaves the client waiting.
        assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");
        first.write_all(b"x").await.unwrap();
        served.read_exact(&mut byte).await.unwrap();
        assert_eq!(byte, *b"x");
        let text = metrics.encode().unwrap();
        for line in [
            "hansa_connections{region=\"us-east\",node=\"us-east-1\",listener=\"clients\"} 1",
            "hansa_connections_refused_total{region=\"us-east\",node=\"us-east-1\",listener=\"clients\"} 1",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }

        drop(served);
        let _third = TcpStream::connect(address).await.unwrap();
        bounded.next().await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn reserve_is_used_last_and_closes_idle_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let bounded = Bounded::new(listener, "metrics", 2, &metrics(), None).unwrap();
        let mut bounded = bounded.with_reserve();

        let _first = TcpStream::connect(address).await.unwrap();
        let ordinary = bounded.next().await.unwrap().unwrap();
        assert!(ordinary.counted.expiry.is_none());
        let _second = TcpStream::connect(address).await.unwrap();
        let mut reserved = bounded.next().await.unwrap().unwrap();
        assert!(bounded.take_place().is_none());

        let expiry = reserved.counted.expiry.as_mut().unwrap();
        expiry.as_mut().reset(Instant::now());
        let error = reserved.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop((reserved, ordinary));
        assert!(bounded.take_place().unwrap().expiry.is_none());
    }

    #[test]
    fn a_low_file_limit_leaves_files_for_the_store() {
        let all = ConnectionLimits {
            clients: CLIENT_CONNECTIONS_MAX,
            peers: PEER_CONNECTIONS_MAX,
            metrics: METRICS_CONNECTIONS_MAX,
        };
        assert_eq!(ConnectionLimits::within(FILES_WANTED), all);
        assert_eq!(ConnectionLimits::within(usize::MAX), all);
        let few = ConnectionLimits::within(1024);
        assert!(few.clients + few.peers + few.metrics <= 1024 - 192);
        assert!(few.peers > 0 && few.metrics > 0);
    }

    #[test]
    fn the_systemd_unit_allows_enough_open_files() {
        let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd/hansa.service");
        let text = std::fs::read_to_string(unit).unwrap();
        let limit = text.lines().find_map(|it| it.strip_prefix("LimitNOFILE="));
        let limit: usize = limit.unwrap().parse().unwrap();
        assert!(limit >= FILES_WANTED, "{limit}");
    }

    /// The environment variable that marks the child process with the lowered limit.
    const LOWERED: &str = "HANSA_TEST_LOWERED";

    /// Runs in a child process, because the limit applies to the whole process and other tests need files.
    #[test]
    fn the_limit_of_open_files_is_raised() {
        if std::env::var_os(LOWERED).is_none() {
            let (_, module) = module_path!().split_once("::").unwrap();
            let name = format!("{module}::the_limit_of_open_files_is_raised");
            let lowered = std::process::Command::new(std::env::current_exe().unwrap())
                .args([&name, "--exact", "--nocapture"])
                .env(LOWERED, "1")
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&lowered.stdout);
            assert!(lowered.status.success(), "{said}");
            assert!(said.contains("raised from 256"), "it did not run: {said}");
            return;
        }
        let before = getrlimit(Resource::Nofile);
        let few = rustix::process::Rlimit {
            current: Some(256),
            ..before
        };
        setrlimit(Resource::Nofile, few).unwrap();
        assert_eq!(getrlimit(Resource::Nofile), few);
        let room = ConnectionLimits::claim();
        let after = getrlimit(Resource::Nofile);
        assert_eq!(after.current, before.maximum);
        assert_eq!(after.maximum, before.maximum);
        let files = after.current.map_or(usize::MAX, |files| files as usize);
        assert_eq!(room, ConnectionLimits::within(files));
        println!("raised from 256");
    }
}
