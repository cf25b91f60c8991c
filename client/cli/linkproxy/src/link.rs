//! The *link*: a listener that forwards each connection to one target address, with simulated delays and outages
//! (*cuts*).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::bucket::Bottleneck;
use crate::connection::{self, Context};
use crate::counters::{Counters, Gauge, LinkCounters, add};
use crate::settings::{Direction, DirectionSettings, LinkSettings, State};
use crate::timer::Timer;

/// The maximum number of connections of a link. Further connections are reset as soon as they are accepted, so a client that keeps
/// reconnecting during a `Cut::Blackhole` outage cannot exhaust the file descriptors.
pub const MAX_CONNECTIONS: usize = 1024;

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(20);

/// A running link. Dropping it stops it without waiting; see
/// [`Link::shutdown`].
#[derive(Debug)]
pub struct Link {
    local: SocketAddr,
    target: SocketAddr,
    state: watch::Sender<State>,
    counters: Arc<Counters>,
    bottlenecks: [Arc<Bottleneck>; 2],
    acceptor: JoinHandle<()>,
}

impl Link {
    /// Listens on `listen` and forwards every connection to `target`. Port 0
    /// picks a free port, see [`Link::local_addr`]. The target need not be up:
    /// until it is, accepted connections are closed at once.
    ///
    /// Must be called inside a tokio runtime with I/O and time enabled.
    ///
    /// # Errors
    ///
    /// The address cannot be bound, the buffer is out of bounds
    /// (`InvalidInput`), or the timer thread cannot be started.
    pub async fn start(
        listen: SocketAddr,
        target: SocketAddr,
        settings: LinkSettings,
    ) -> io::Result<Self> {
        Self::start_through(listen, target, settings, Arc::default(), Arc::default()).await
    }

    /// Like [`Link::start`], with a bottleneck for each direction that other links may use too. Give those directions the same
    /// bandwidth.
    ///
    /// # Errors
    ///
    /// As for [`Link::start`].
    pub async fn start_through(
        listen: SocketAddr,
        target: SocketAddr,
        settings: LinkSettings,
        forward: Arc<Bottleneck>,
        backward: Arc<Bottleneck>,
    ) -> io::Result<Self> {
        settings.check()?;
        let listener = TcpListener::bind(listen).await?;
        let local = listener.local_addr()?;
        let (state, observed) = watch::channel(State::new(settings));
        let counters = Arc::new(Counters::default());
        let bottlenecks = [forward, backward];
        let context = Context {
            target,
            state: observed,
            counters: Arc::clone(&counters),
            timer: Timer::shared()?,
            bottlenecks: bottlenecks.clone(),
        };
        Ok(Self {
            local,
            target,
            state,
            counters,
            bottlenecks,
            acceptor: tokio::spawn(accept(listener, Arc::new(context))),
        })
    }

    /// The address the link listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// The address the link forwards to.
    pub fn target(&self) -> SocketAddr {
        self.target
    }

    /// Changes one direction immediately, for both open and new connections.
    pub fn set(&self, direction: Direction, settings: DirectionSettings) {
        if settings.bandwidth != self.settings().direction(direction).bandwidth {
            self.bottlenecks[direction as usize].clear();
        }
        self.state
            .send_modify(|state| state.set(direction, settings));
    }

    /// The current settings.
    pub fn settings(&self) -> LinkSettings {
        self.state.borrow().settings
    }

    /// The counters since the start.
    pub fn counters(&self) -> LinkCounters {
        self.counters.read()
    }

    /// Stops listening, resets all connections, and returns when the port is
    /// free and every task of the link has ended.
    pub async fn shutdown(self) {
        drop(self.state);
        // An error means that the task panicked, in which case it has also ended.
        let _ = self.acceptor.await;
    }
}

/// Accepts connections until the link stops, then waits for those connections to end.
async fn accept(listener: TcpListener, context: Arc<Context>) {
    let mut connections = JoinSet::new();
    let mut ended = std::pin::pin!(ended(context.state.clone()));
    loop {
        tokio::select! {
            biased;
            () = &mut ended => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => admit(client, &context, &mut connections),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Serves the client in its own task, or resets the connection.
fn admit(client: TcpStream, context: &Arc<Context>, connections: &mut JoinSet<()>) {
    let counters = &context.counters;
    let number = counters.accepted.fetch_add(1, Ordering::Relaxed);
    // A connection detects later resets and half-open cuts by comparing the link's counts of them with the counts at its start
    // (`state.born()`). Take those counts from the same snapshot as the reset check below, so that the connection cannot miss a cut
    // that occurs between the two.
    let state = *context.state.borrow();
    if connections.len() >= MAX_CONNECTIONS || state.settings.is_reset() {
        add(&counters.refused, 1);
        connection::reset(client);
        return;
    }
    let context = Arc::clone(context);
    connections.spawn(async move {
        let _open = Gauge::enter(&context.counters.open);
        connection::run(client, &context, number, state.born()).await;
    });
}

/// Waits until the link's handle is dropped.
async fn ended(mut state: watch::Receiver<State>) {
    while state.changed().await.is_ok() {}
}
