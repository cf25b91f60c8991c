//! The time and place of a request, and the writes that it has seen.
//!
//! A client cannot always know whether its request has seen a write, so the model has three truth values. A request has certainly seen
//! a write if a guarantee says so. It has certainly not seen the write if no message could have brought it in time.

use std::fmt;
use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_consistency::request::Level;

use crate::sim::node::EPOCH_MS;

/// A lower bound for the delay of a message between two regions, in microseconds.
pub(super) const REGIONS_APART_US: u64 = 40_000;
/// The completion time of a request that may still take effect. It is later than any run.
pub(super) const OPEN_US: u64 = 1 << 50;
/// The number of an operation that is not a single request. Requests have higher numbers.
pub(super) const NO_REQUEST: u64 = 0;

/// A truth value. `min` is the conjunction and `max` is the disjunction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Truth {
    No,
    Maybe,
    Yes,
}

impl Truth {
    pub(super) fn negated(self) -> Truth {
        match self {
            Truth::No => Truth::Yes,
            Truth::Maybe => Truth::Maybe,
            Truth::Yes => Truth::No,
        }
    }
}

/// The inclusive bounds of a clock value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) low: Hlc,
    pub(super) high: Hlc,
}

impl Span {
    /// The expiry time of a value that does not expire.
    pub(super) const NEVER: Span = Span::at(Hlc(u64::MAX));

    pub(super) const fn at(time: Hlc) -> Span {
        Span {
            low: time,
            high: time,
        }
    }

    /// The expiry time in a reply.
    pub(super) fn of_expiry(expires_at: Hlc) -> Span {
        match expires_at == Hlc::ZERO {
            true => Span::NEVER,
            false => Span::at(expires_at),
        }
    }

    pub(super) fn plus(self, duration: Duration) -> Span {
        let ms = duration.as_millis() as u64;
        Span {
            low: self.low.plus_ms(ms),
            high: self.high.plus_ms(ms),
        }
    }

    pub(super) fn contains(self, other: Span) -> bool {
        self.low <= other.low && other.high <= self.high
    }
}

/// Shows a clock value as the milliseconds since the start of the run, and its counter.
impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |time: Hlc| match time == Span::NEVER.low {
            true => "never".to_owned(),
            false => format!("{}ms+{}", time.ms() as i64 - EPOCH_MS as i64, time.0 as u16),
        };
        match self.low == self.high {
            true => f.write_str(&show(self.low)),
            false => write!(f, "{}..={}", show(self.low), show(self.high)),
        }
    }
}

/// A request, or all requests of a listing, as the client knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// The number of the request, or [`NO_REQUEST`].
    pub(super) request: u64,
    /// The client, which has one session in each phase.
    pub(super) client: usize,
    pub(super) node: NodeId,
    pub(super) region: RegionId,
    pub(super) level: Level,
    pub(super) phase: u32,
    pub(super) invoked_us: u64,
    /// For a write with an unknown outcome: [`OPEN_US`] during its phase, and afterwards the end of that phase.
    pub(super) completed_us: u64,
    pub(super) is_acknowledged: bool,
    /// The timestamp of an acknowledged write below level strong.
    pub(super) timestamp: Option<Hlc>,
}

impl Call {
    /// Whether this call has seen a write, provided that the write took effect. The reply to a write has seen that write.
    pub(super) fn saw(&self, write: &Call) -> Truth {
        let follows = write.is_acknowledged && write.completed_us <= self.invoked_us;
        let in_session = self.client == write.client && self.level >= Level::Session;
        let are_strong = self.level == Level::Strong && write.level == Level::Strong;
        let delay_us = match self.region == write.region {
            true => 0,
            false => REGIONS_APART_US,
        };
        if self.request == write.request
            || write.phase < self.phase
            || (follows && (in_session || are_strong))
        {
            Truth::Yes
        } else if self.completed_us <= write.invoked_us + delay_us {
            Truth::No
        } else {
            Truth::Maybe
        }
    }

    /// Whether a write took effect and this call has seen it.
    pub(super) fn observed(&self, write: &Call) -> Truth {
        match write.is_acknowledged {
            true => self.saw(write),
            false => self.saw(write).min(Truth::Maybe),
        }
    }

    /// The time at which a node may have served the call, on any clock.
    pub(super) fn moment(&self) -> Span {
        Span {
            low: Hlc::from_ms(EPOCH_MS + self.invoked_us / 1000 - CLOCKS_APART_MAX_MS),
            high: Hlc::from_ms(EPOCH_MS + self.completed_us / 1000 + CLOCKS_APART_MAX_MS),
        }
    }

    /// The timestamp of a write.
    pub(super) fn stamp(&self) -> Span {
        self.timestamp.map_or_else(|| self.moment(), Span::at)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "request {} of client {} at node {} in region {}, {}, phase {}, {}..{} us",
            self.request,
            self.client,
            self.node.0,
            self.region.0,
            self.level.name(),
            self.phase,
            self.invoked_us,
            self.completed_us
        )?;
        match self.is_acknowledged {
            true => Ok(()),
            false => f.write_str(", not acknowledged"),
        }
    }
}
