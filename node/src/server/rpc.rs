//! The async runtime for all network tasks.
//!
//! The node shuts down this runtime as a whole. tonic's own shutdown waits for every stream to end, and a client can
//! keep a stream open forever.

use std::error::Error;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::handler::HandlerWithoutStateExt;
use axum::middleware::{from_fn, from_fn_with_state};
use hansa_certs::Shown;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::transport::Server;

use super::connections::{Bounded, ConnectionLimits, Entrance};
use super::{Listeners, ServeError, start_error};
use crate::certs::Certs;
use crate::greeting::Greeting;
use crate::grpc::health::{self, Reporter};
use crate::grpc::{client_routes, peer_routes};
use crate::http;
use crate::http::probes::{self, Accepted};
use crate::limits::{
    CLIENT_KEEP_ALIVE_INTERVAL, CLIENT_KEEP_ALIVE_TIMEOUT, CONNECTION_WINDOW_BYTES,
    KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, STREAM_WINDOW_BYTES, STREAMS_PER_CONNECTION_MAX,
    STREAMS_PER_PEER_MAX,
};
use crate::metrics::{self, Metrics};
use crate::service::Service;
use crate::service::request::endpoint::LocalNode;
use crate::settings::{HttpSettings, Settings};

/// How long shutdown waits for the servers to send the error replies of requests that were still open.
const LAST_WORDS_WITHIN: Duration = Duration::from_millis(250);

/// The HTTP/2 settings that differ between the gRPC listeners.
#[derive(Clone, Copy)]
struct Transport {
    streams: u32,
    ping_every: Duration,
    ping_timeout: Duration,
}

const PEER_TRANSPORT: Transport = Transport {
    streams: STREAMS_PER_PEER_MAX,
    ping_every: KEEP_ALIVE_INTERVAL,
    ping_timeout: KEEP_ALIVE_TIMEOUT,
};

const CLIENT_TRANSPORT: Transport = Transport {
    streams: STREAMS_PER_CONNECTION_MAX,
    ping_every: CLIENT_KEEP_ALIVE_INTERVAL,
    ping_timeout: CLIENT_KEEP_ALIVE_TIMEOUT,
};

/// How long shutdown waits for the runtime's tasks to end.
const END_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of worker threads. The runtime also leaves one CPU core free for the driver's threads.
const WORKERS_MAX: usize = 8;

/// The runtime and its servers. Dropping it ends all of its tasks immediately.
pub(super) struct Rpc {
    runtime: Option<Runtime>,
    handle: Handle,
    servers: JoinSet<()>,
    room: ConnectionLimits,
    /// Set to `true` to stop accepting connections.
    stopping: watch::Sender<bool>,
}

/// The gRPC health status, and the task that updates it.
pub(super) struct Health {
    service: Arc<Service>,
    reporter: Arc<Reporter>,
    keeping: JoinSet<()>,
}

impl Health {
    /// Reports `NOT_SERVING` from now on.
    pub(super) async fn stop(mut self) {
        self.service.begin_to_stop();
        self.keeping.shutdown().await;
        self.reporter.stop().await;
    }
}

/// The routes of the console and the HTTP gateway, or no routes if the settings do not allow them on this address.
fn pages(
    settings: &Settings,
    allowed: &HttpSettings,
    service: &Arc<Service>,
) -> Result<Router, ServeError> {
    let shown = |it: SocketAddr| settings.console.is_served_on(it.ip());
    match settings.metrics_listen.is_some_and(shown) {
        true => http::routes(service, allowed).map_err(undescribed),
        false => Ok(Router::new()),
    }
}

/// Makes a gRPC listener answer other requests, such as a browser's, with a hint about the correct address.
fn explaining(routes: Routes) -> Routes {
    let router = routes.into_axum_router();
    Routes::from(router.layer(from_fn(http::hints::only_grpc)))
}

fn undescribed(error: impl Into<Box<dyn Error + Send + Sync>>) -> ServeError {
    start_error("setting up gRPC server reflection")(io::Error::other(error))
}

impl Drop for Rpc {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A plain drop would block, which is not allowed in an async context.
            runtime.shutdown_background();
        }
    }
}

/// A busy worker polls its sockets after this many tasks (tokio's `Builder::event_interval`). A task that serves a client's request
/// stream (`Pipe`) can run for a long time if the stream is full. With the default of 61 such tasks, another client's request can stay
/// unread for a tenth of a second.
const TASKS_BETWEEN_LOOKS: u32 = 8;

impl Rpc {
    pub(super) fn start() -> io::Result<Rpc> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads(processors.saturating_sub(1).clamp(1, WORKERS_MAX))
            .event_interval(TASKS_BETWEEN_LOOKS)
            .thread_name("hansa-rpc")
            .enable_all()
            .build()?;
        Ok(Rpc {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            servers: JoinSet::new(),
            room: ConnectionLimits::claim(),
            stopping: watch::channel(false).0,
        })
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Starts the servers: first for peers, then for clients, then for metrics.
    pub(super) async fn serve(
        &mut self,
        listeners: Listeners,
        service: &Arc<Service>,
        greeting: Arc<Greeting>,
        metrics: Arc<Metrics>,
        settings: &Settings,
        allowed: &HttpSettings,
        certs: Option<&Arc<Certs>>,
    ) -> Result<Health, ServeError> {
        let (reporter, health) = health::service().await;
        let clients = client_routes(service, health, settings.reflection).map_err(undescribed)?;
        let peers = peer_routes(service, greeting);
        let room = self.room;
        let bounded = |listener, name, room, shown| {
            let _on = self.handle.enter();
            let entrance = certs.map(|certs| Entrance {
                certs: Arc::clone(certs),
                shown,
            });
            let bounded = Bounded::new(listener, name, room, &metrics, entrance);
            bounded.map_err(start_error("setting up a listener"))
        };
        let for_peers = bounded(listeners.peers, "peers", room.peers, Shown::Always)?;
        let for_clients = bounded(listeners.clients, "clients", room.clients, Shown::IfAny)?;
        let for_metrics = listeners.metrics;
        let for_metrics =
            for_metrics.map(|listener| bounded(listener, "metrics", room.metrics, Shown::IfAny));
        let for_metrics = for_metrics.transpose()?;
        if let Some((listener, start)) = listeners.dynamodb {
            let listener =
                bounded(listener, "clients", 0, Shown::IfAny)?.sharing_slots_of(&for_clients);
            let handler = {
                let _on = self.handle.enter();
                http::endpoint::handler(start, LocalNode(Arc::clone(service)), allowed)
            };
            let handler = HandlerWithoutStateExt::<()>::into_make_service_with_connect_info::<
                Accepted,
            >(handler);
            let server = axum::serve(listener, handler).with_graceful_shutdown(self.stopping());
            self.serve_http(server.into_future(), "DynamoDB");
        }
        self.answer(for_peers, peers, PEER_TRANSPORT);
        self.answer(for_clients, clients, CLIENT_TRANSPORT);
        let mut keeping = JoinSet::new();
        if let Some(certs) = certs {
            let keeper = Arc::clone(certs).keep(Arc::clone(&metrics));
            keeping.spawn_on(keeper, &self.handle);
        }
        if let Some(listener) = for_metrics {
            let pages = pages(settings, allowed, service)?;
            self.show(listener.with_reserve(), metrics, pages, Arc::clone(service));
        }
        let reporter = Arc::new(reporter);
        let (keeper, kept) = (Arc::clone(&reporter), Arc::clone(service));
        keeping.spawn_on(async move { keeper.keep(kept).await }, &self.handle);
        Ok(Health {
            service: Arc::clone(service),
            reporter,
            keeping,
        })
    }

    /// Serves gRPC on one listener.
    fn answer(&mut self, incoming: Bounded, routes: Routes, transport: Transport) {
        let streams = transport.streams;
        let server = Server::builder()
            .http2_keepalive_interval(Some(transport.ping_every))
            .http2_keepalive_timeout(Some(transport.ping_timeout))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_streams(streams)
            // Allow as many pending resets as streams. With the default, a client that cancels more than 20 calls at once, for example
            // because they share a deadline, loses the connection and all its calls.
            .http2_max_pending_accept_reset_streams(Some(streams as usize))
            .accept_http1(true)
            .add_routes(explaining(routes))
            .serve_with_incoming_shutdown(incoming, self.stopping());
        let logged = async {
            if let Err(error) = server.await {
                tracing::error!(%error, "a gRPC listener failed");
            }
        };
        self.servers.spawn_on(logged, &self.handle);
    }

    /// Serves metrics and other pages over HTTP.
    fn show(
        &mut self,
        listener: Bounded,
        metrics: Arc<Metrics>,
        pages: Router,
        service: Arc<Service>,
    ) {
        let gate = from_fn_with_state(Arc::clone(&service), http::metrics_gate);
        let pages = metrics::pages(metrics, service)
            .route_layer(gate)
            .merge(pages);
        let routes = pages.layer(from_fn(probes::connection));
        let routes = routes.into_make_service_with_connect_info::<Accepted>();
        let server = axum::serve(listener, routes).with_graceful_shutdown(self.stopping());
        self.serve_http(server.into_future(), "metrics");
    }

    fn serve_http(
        &mut self,
        server: impl Future<Output = io::Result<()>> + Send + 'static,
        name: &'static str,
    ) {
        let logged = async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "the {name} listener failed");
            }
        };
        self.servers.spawn_on(logged, &self.handle);
    }

    /// Completes when the servers must stop accepting connections.
    fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            // An error means that the sender was dropped, so the node has stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        }
    }

    /// Returns when one of the servers has ended, which happens only after a failure.
    pub(super) async fn ended(&mut self) {
        self.servers.join_next().await;
    }

    /// Closes the listeners, and tells all connections to start no new calls. Open calls continue.
    pub(super) fn stop_accepting(&self) {
        self.stopping.send_replace(true);
    }

    /// Closes all remaining connections.
    pub(super) async fn stop(mut self) {
        let closed = async { while self.servers.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(LAST_WORDS_WITHIN, closed).await;
        if let Some(runtime) = self.runtime.take() {
            let ending = tokio::task::spawn_blocking(|| runtime.shutdown_timeout(END_WITHIN));
            // This fails only if the shutdown itself panics, and the runtime has then ended too.
            let _ = ending.await;
        }
    }
}
