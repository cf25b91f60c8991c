//! The settings of a *link*, which is a proxy that forwards connections from clients to one target address.
//!
//! A *cut* is a simulated outage of one direction, and is *healed* by setting the direction to `Cut::Open` again. A
//! *read* is the chunk of bytes that one read from the sender's socket returns.

use std::io;
use std::num::NonZeroU64;
use std::time::Duration;

/// Default of [`LinkSettings::buffer`]: 4 MiB.
pub const DEFAULT_BUFFER: usize = 4 << 20;

/// The minimum [`LinkSettings::buffer`]: 128 KiB, which holds the largest read with room to spare.
pub const MIN_BUFFER: usize = 128 << 10;

/// The maximum delay and the maximum jitter. Longer values are clamped to it.
pub const MAX_DELAY: Duration = Duration::from_secs(3600);

/// [`DirectionSettings::loss`] counts in thousandths: at this value, and above it, every read is lost.
pub const LOSS_MAX: u16 = 1000;

/// One of the two directions of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// From the client to the target.
    Forward,
    /// From the target to the client.
    Backward,
}

/// Whether a direction carries bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Cut {
    /// Bytes are carried.
    #[default]
    Open,
    /// No byte, half-close or reset is delivered. Connections stay open. The link holds bytes until its buffer is full, and then
    /// applies backpressure to the sender. After the cut is healed, all held bytes are delivered in order. While `Forward` is a
    /// black hole, new connections wait and the target is not dialled.
    Blackhole,
    /// Existing connections are reset at both ends at once, bytes in flight
    /// are lost, and new connections are reset as soon as they are accepted.
    /// One direction in this mode is enough: TCP cannot reset half a
    /// connection.
    Reset,
    /// Simulates a peer that has silently disappeared. On existing connections, all held and future bytes, half-closes and resets
    /// are discarded. This continues after the cut is healed, until both ends have closed the connection, because a stream with a
    /// gap cannot resume. The other direction is not affected. New connections are accepted and are permanently broken in the same
    /// way. While `Forward` is half-open, the target is not dialled for them.
    HalfOpen,
}

/// Settings of one direction. The default is an open direction without delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectionSettings {
    /// The one-way delay, at most [`MAX_DELAY`]. A change applies to bytes that are read after it. They never overtake earlier bytes.
    pub delay: Duration,
    /// Upper bound of an extra delay per read, drawn uniformly from
    /// `0..=jitter`, at most [`MAX_DELAY`]. Order is kept, so a late read also
    /// holds up the ones behind it.
    pub jitter: Duration,
    /// Whether bytes are carried.
    pub cut: Cut,
    /// The maximum bytes per second, for all connections of the link together, or `None` for no limit. A burst is at most 20 ms'
    /// worth of bytes. The limit applies after the delay, and bytes that wait for it count toward [`LinkSettings::buffer`].
    pub bandwidth: Option<NonZeroU64>,
    /// The probability that a read is lost, in thousandths ([`LOSS_MAX`]). A stream proxy cannot skip bytes, so a loss resets both
    /// ends of the connection at the time when the read would have been delivered.
    pub loss: u16,
}

impl DirectionSettings {
    /// An open direction with this one-way delay and no jitter.
    pub fn delayed(delay: Duration) -> Self {
        Self {
            delay,
            ..Self::default()
        }
    }
}

/// Settings of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkSettings {
    /// Client to target.
    pub forward: DirectionSettings,
    /// Target to client.
    pub backward: DirectionSettings,
    /// Bytes that may be inside the proxy, per direction and connection. Each
    /// read also counts 64 bytes of bookkeeping, so that many tiny reads are
    /// bounded too. At least [`MIN_BUFFER`]; fixed for the life of the link.
    /// Throughput of a connection is at most `buffer / delay`.
    pub buffer: usize,
}

impl Default for LinkSettings {
    fn default() -> Self {
        Self::symmetric(DirectionSettings::default())
    }
}

impl LinkSettings {
    /// The same settings in both directions, with the default buffer.
    pub fn symmetric(both: DirectionSettings) -> Self {
        Self {
            forward: both,
            backward: both,
            buffer: DEFAULT_BUFFER,
        }
    }

    /// The settings of one direction.
    pub fn direction(&self, direction: Direction) -> DirectionSettings {
        match direction {
            Direction::Forward => self.forward,
            Direction::Backward => self.backward,
        }
    }

    /// The mutable settings of one direction.
    pub fn direction_mut(&mut self, direction: Direction) -> &mut DirectionSettings {
        match direction {
            Direction::Forward => &mut self.forward,
            Direction::Backward => &mut self.backward,
        }
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.forward.cut == Cut::Reset || self.backward.cut == Cut::Reset
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        // The upper bound exists because semaphore requests are 32-bit numbers.
        if self.buffer < MIN_BUFFER || u32::try_from(self.buffer).is_err() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "link buffer of {} bytes: must be at least {MIN_BUFFER} and below 4 GiB",
                    self.buffer
                ),
            ));
        }
        Ok(())
    }
}

/// The state that a link shares with its tasks. The link owns the sender, so a closed channel means that the link has stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct State {
    pub(crate) settings: LinkSettings,
    /// How many times a direction was set to [`Cut::Reset`]. Connections watch this count instead of the setting, so they notice a
    /// reset even if the direction is reopened immediately.
    pub(crate) resets: u64,
    /// How many times each direction was set to [`Cut::HalfOpen`].
    breaks: [u64; 2],
}

/// A link's *cut counts* (its numbers of resets and half-open cuts) at the time when a connection was accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Born {
    pub(crate) resets: u64,
    breaks: [u64; 2],
}

impl State {
    pub(crate) fn new(settings: LinkSettings) -> Self {
        Self {
            settings,
            resets: 0,
            breaks: [0; 2],
        }
    }

    pub(crate) fn set(&mut self, direction: Direction, settings: DirectionSettings) {
        *self.settings.direction_mut(direction) = settings;
        match settings.cut {
            Cut::Reset => self.resets += 1,
            Cut::HalfOpen => self.breaks[direction as usize] += 1,
            Cut::Open | Cut::Blackhole => {}
        }
    }

    /// The cut counts for a connection that is accepted now.
    pub(crate) fn born(&self) -> Born {
        let broken_at_birth = |direction| {
            let cut = self.settings.direction(direction).cut;
            u64::from(cut == Cut::HalfOpen)
        };
        let [forward, backward] = self.breaks;
        Born {
            resets: self.resets,
            // If a direction is already half-open, subtract one from its count, so that `is_broken` is true from the start.
            breaks: [
                forward.wrapping_sub(broken_at_birth(Direction::Forward)),
                backward.wrapping_sub(broken_at_birth(Direction::Backward)),
            ],
        }
    }

    /// Whether a direction of a connection is permanently broken, because it has been half-open at some time since the connection was
    /// accepted.
    pub(crate) fn is_broken(&self, direction: Direction, born: &Born) -> bool {
        self.breaks[direction as usize] != born.breaks[direction as usize]
    }
}
