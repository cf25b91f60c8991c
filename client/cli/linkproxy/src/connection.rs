//! One proxied connection: connects to the target, forwards both directions, and propagates closes and resets.
//!
//! A *link* is one proxy, which forwards connections from *clients* to one *target* address. A *cut* is a simulated
//! outage of one direction. After a half-open cut, a direction is *permanently broken*: it silently discards all data
//! for the rest of the connection's life.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::bucket::Bottleneck;
use crate::counters::{Counters, add};
use crate::line::{End, Line, swallow};
use crate::settings::{Born, Cut, Direction, State};
use crate::timer::Timer;

/// The timeout for connecting to the target. A target on this machine responds immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a link that its connections use.
pub(crate) struct Context {
    pub(crate) target: SocketAddr,
    pub(crate) state: watch::Receiver<State>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timer: Arc<Timer>,
    /// Indexed by [`Direction`].
    pub(crate) bottlenecks: [Arc<Bottleneck>; 2],
}

/// The outcome of connecting to the target.
enum Dialled {
    Target(TcpStream),
    /// The target did not respond, the link was reset or stopped, or the client closed its connection first. The client's connection is
    /// then reset.
    Nobody,
    /// The forward direction is permanently broken (`Cut::HalfOpen`), so the target was not dialled. The client's connection stays
    /// open, and its data is discarded.
    Nowhere,
}

/// Serves one accepted connection until both ends are closed, or the link is reset or stopped. `born` records how many resets and
/// half-open cuts the link had seen when it accepted the client, so that later ones can be detected.
pub(crate) async fn run(client: TcpStream, context: &Context, number: u64, born: Born) {
    let mut stopped = pin!(reset_or_end(context.state.clone(), born.resets));
    let dialled = tokio::select! {
        biased;
        () = &mut stopped => Dialled::Nobody,
        dialled = dial(&client, context, &born) => dialled,
    };
    if !matches!(dialled, Dialled::Target(_)) {
        add(&context.counters.refused, 1);
    }
    if matches!(dialled, Dialled::Nobody) {
        return reset(client);
    }
    // Watching for the client's close consumed the socket's "readable" events. Register the socket again, so that data that has
    // already arrived is reported. This fails only if memory runs out, and returning then closes both sockets.
    let Ok(mut client) = client.into_std().and_then(TcpStream::from_std) else {
        return;
    };
    let Dialled::Target(mut target) = dialled else {
        tokio::select! {
            biased;
            () = stopped => {}
            () = swallow(&mut client, context.counters.direction(Direction::Forward)) => {}
        }
        return reset(client);
    };
    let is_clean = tokio::select! {
        biased;
        () = &mut stopped => false,
        is_clean = carry(&mut client, &mut target, context, number, &born) => is_clean,
    };
    if !is_clean {
        reset(client);
        reset(target);
    }
}

/// Closes a socket with a reset instead of a half-close, so that its owner
/// notices at once that the connection is lost.
pub(crate) fn reset(stream: TcpStream) {
    // With a linger time of zero, dropping the socket sends a reset. If setting it fails, the socket is closed normally.
    let _ = stream.set_zero_linger();
}

/// Waits until the link is set to `Cut::Reset` again, or has stopped. `resets` is the number of earlier resets.
async fn reset_or_end(mut state: watch::Receiver<State>, resets: u64) {
    let _ = state.wait_for(|state| state.resets != resets).await;
}

/// Connects to the target once the forward direction is open.
async fn dial(client: &TcpStream, context: &Context, born: &Born) -> Dialled {
    let mut state = context.state.clone();
    let is_broken = |state: &State| state.is_broken(Direction::Forward, born);
    let is_open = |state: &State| state.settings.forward.cut == Cut::Open;
    let settled = state.wait_for(|state| is_broken(state) || is_open(state));
    tokio::select! {
        biased;
        settled = settled => match settled {
            Ok(state) if is_broken(&state) => return Dialled::Nowhere,
            Ok(_) => {}
            Err(_) => return Dialled::Nobody,
        },
        _ = closed_by_peer(client) => return Dialled::Nobody,
    }
    let connected = connect(client, context.target).await;
    connected.map_or(Dialled::Nobody, Dialled::Target)
}

/// Connects to the target for this client.
///
/// `None` when the target does not answer or a socket is closed already.
async fn connect(client: &TcpStream, target: SocketAddr) -> Option<TcpStream> {
    let target = timeout(CONNECT_TIMEOUT, TcpStream::connect(target))
        .await
        .ok()?
        .ok()?;
    // If nothing listens on a local port, the kernel may pick that same port for our end and connect the socket to itself.
    if target.local_addr().ok()? == target.peer_addr().ok()? {
        return None;
    }
    client.set_nodelay(true).ok()?;
    target.set_nodelay(true).ok()?;
    Some(target)
}

/// Waits until the peer has closed its end, even if unread bytes precede the end of the stream.
async fn closed_by_peer(stream: &TcpStream) -> io::Result<()> {
    loop {
        if stream.ready(Interest::READABLE).await?.is_read_closed() {
            return Ok(());
        }
        // Clear the "readable" flag without consuming any bytes, so that the next iteration waits for a new event.
        let untouched = stream.try_io(Interest::READABLE, || -> io::Result<()> {
            Err(io::ErrorKind::WouldBlock.into())
        });
        debug_assert!(untouched.is_err());
    }
}

/// Forwards both directions until the connection ends. Returns true if both ends half-closed cleanly, and false if the connection
/// must be reset.
async fn carry(
    client: &mut TcpStream,
    target: &mut TcpStream,
    context: &Context,
    number: u64,
    born: &Born,
) -> bool {
    let [forward, backward] = carry_both(client, target, context, number, born).await;
    // The receiver of a permanently broken direction must not learn that the sender has closed. Keep its connection open until it
    // closes the connection itself.
    if forward == Some(End::Broken) {
        swallow(target, context.counters.direction(Direction::Backward)).await;
    }
    if backward == Some(End::Broken) {
        swallow(client, context.counters.direction(Direction::Forward)).await;
    }
    [forward, backward] == [Some(End::Finished); 2]
}

/// Forwards both directions until both have ended or one is reset. Returns how the forward and backward directions ended.
async fn carry_both(
    client: &mut TcpStream,
    target: &mut TcpStream,
    context: &Context,
    number: u64,
    born: &Born,
) -> [Option<End>; 2] {
    let line = |direction| Line {
        direction,
        state: context.state.clone(),
        timer: &context.timer,
        cells: context.counters.direction(direction),
        bottleneck: &context.bottlenecks[direction as usize],
        born: *born,
        seed: number << 1 | u64::from(direction == Direction::Backward),
    };
    let (forward_line, backward_line) = (line(Direction::Forward), line(Direction::Backward));
    let (from_client, to_client) = client.split();
    let (from_target, to_target) = target.split();
    let mut forward = pin!(forward_line.carry(from_client, to_target));
    let mut backward = pin!(backward_line.carry(from_target, to_client));
    let (mut forward_end, mut backward_end) = (None, None);
    while forward_end.is_none() || backward_end.is_none() {
        let end = tokio::select! {
            end = &mut forward, if forward_end.is_none() => *forward_end.insert(end),
            end = &mut backward, if backward_end.is_none() => *backward_end.insert(end),
        };
        if end == End::Reset {
            break;
        }
    }
    [forward_end, backward_end]
}
