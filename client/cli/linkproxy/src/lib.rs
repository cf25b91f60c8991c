//! A TCP proxy that simulates a wide-area network link between two nodes on one machine. `hansa demo`, `hansa wan` and
//! the test harness use it to add latency and to inject network faults.
//!
//! A [`Link`] listens on one address and forwards every connection to one target. Each [`Direction`] has its own
//! one-way delay, jitter, bandwidth, loss and [`Cut`] (a simulated outage). All of them can be changed while
//! connections are open:
//!
//! ```no_run
//! use std::time::Duration;
//! use hansa_linkproxy::{Cut, Direction, DirectionSettings, Link, LinkSettings};
//!
//! # async fn example() -> std::io::Result<()> {
//! let one_way = DirectionSettings::delayed(Duration::from_millis(45));
//! let link = Link::start(
//!     "127.0.0.1:7201".parse().expect("a literal address"),
//!     "127.0.0.1:7101".parse().expect("a literal address"),
//!     LinkSettings::symmetric(one_way),
//! )
//! .await?;
//! // Cut the traffic to the target, but not the replies.
//! link.set(Direction::Forward, DirectionSettings { cut: Cut::Blackhole, ..one_way });
//! link.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - **Delay.** Bytes that are read at time `t` are written at `t + delay + jitter`, in order. They are never early,
//!   and are about 0.2 ms late on an idle machine. The crate has its own timer thread, because the runtime's timer
//!   counts whole milliseconds.
//! - **Throughput.** Reading and writing are independent, so a delay does not reduce throughput until
//!   [`LinkSettings::buffer`] bytes are in flight in one direction of a connection.
//! - **Bounded memory.** The proxy stops reading when a buffer is full. The kernel then applies backpressure to the
//!   sender, as on a real link.
//! - **TCP events are delayed like data.** A half-close or a reset reaches the other end after the delay, and does not
//!   pass through a [`Cut::Blackhole`].
//! - **Bandwidth.** The limit applies to all connections of a direction together. In any second, the link delivers at
//!   most the limit plus 20 ms' worth of bytes. It reaches the limit if there is enough to send. The connections share one
//!   queue, which is the direction's [`Bottleneck`].
//! - **Half-open connections do not recover.** A connection that lost bytes in a [`Cut::HalfOpen`] stays open but
//!   silent in that direction until both ends have closed it, even after the cut is healed.
//!
//! # Limitations
//!
//! The proxy handles byte streams, not packets. It does not simulate duplication or retransmission timers, and a loss
//! resets the whole connection. The TCP handshake is not delayed: a new connection first experiences the delay with its
//! first byte.
//!
//! # Reading the source
//!
//! 1. `settings.rs`: the settings of a link and the kinds of cut.
//! 2. `link.rs`: the listener.
//! 3. `connection.rs`: one proxied connection.
//! 4. `line.rs`: the queue that delays one direction of a connection.
//! 5. `bucket.rs`: the bandwidth limit.
//! 6. `timer.rs`: the sub-millisecond timer.
//! 7. `counters.rs`: traffic statistics.
//! 8. `main.rs` and `args.rs`: the standalone `hansa-linkproxy` program.

#![forbid(unsafe_code)]

mod bucket;
mod connection;
mod counters;
mod line;
mod link;
mod settings;
mod timer;

pub use bucket::Bottleneck;
pub use counters::{DirectionCounters, LinkCounters};
pub use link::{Link, MAX_CONNECTIONS};
pub use settings::{
    Cut, DEFAULT_BUFFER, Direction, DirectionSettings, LOSS_MAX, LinkSettings, MAX_DELAY,
    MIN_BUFFER,
};
