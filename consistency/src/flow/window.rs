//! Finds the number of bytes that keeps a link full without a long queue in the network.
//!
//! A mark that was sent with `n` bytes in flight and is acknowledged after `t` shows that the link carries at least `n / t`. The window is
//! what the link carries at that rate in its *base*, the round trip without queues, plus a short allowance for queueing. While the link has
//! spare capacity, `t` is the base, so the window grows. Once the link is full, `t` grows with `n`, so the window stays. This is the rule of
//! FAST TCP (Wei et al. 2006). Like LEDBAT (RFC 6817), it yields to a growing delay before the network drops packets.
//!
//! Only the network's queue delays urgent messages, because they pass a backlog in TCP on the bypass. And a network with a short buffer
//! drops packets before it has a noticeable queue. TCP then needs several round trips of data to keep the link full while it repairs the
//! losses. So if the bypass has a shorter round trip, that one is `t`, up to a limit on the backlog.
//!
//! Two rules come from BBR (Cardwell et al. 2016). Without the bypass, the window shrinks only if the link had a queue for a whole period,
//! so an idle link keeps its window. And a link that is never empty pauses briefly to measure its base, because the route may have changed.
//!
//! All links pause at the start of the same *epoch* of the calendar. A link that paused alone would take the queues of the opposite
//! direction and of its neighbours for a part of its base. They would then do the same, and the queues would grow with each pause.

use std::time::Duration;

use crate::limits::flow::{
    BACKLOG_TRIPS, EPOCH_S, FIRST_WINDOW_BYTES, LEAST_QUEUEING, LEAST_WINDOW_BYTES,
    REGION_WINDOW_BYTES, WINDOW_BYTES_MAX, WINDOW_PERIOD_MIN, WINDOW_STEP_BYTES,
};

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    least_bytes: usize,
    base: Duration,
    /// The number of the current epoch, and its shortest round trip.
    epoch: (u64, Duration),
    /// Whether the link had a queue throughout the last period.
    had_queue: bool,
    /// The round trip of the newest sample, or zero if the link was then mostly empty.
    newest_trip: Duration,
    /// Whether the link has never had a queue for a whole period. Its window then grows faster.
    is_starting: bool,
    /// Whether the link is pausing to measure its base. The pause ends with the first sample of a nearly empty link, or with the period.
    is_pausing: bool,
    period: Period,
}

/// The extremes of the samples since `began`.
#[derive(Debug)]
struct Period {
    began: Duration,
    least_trip: Duration,
    least_in_flight: usize,
    best_window: usize,
}

impl Period {
    fn new(began: Duration) -> Period {
        Period {
            began,
            least_trip: Duration::MAX,
            least_in_flight: usize::MAX,
            best_window: 0,
        }
    }
}

impl Window {
    pub(super) fn new(is_in_region: bool) -> Window {
        let least_bytes = match is_in_region {
            true => REGION_WINDOW_BYTES,
            false => LEAST_WINDOW_BYTES,
        };
        Window {
            bytes: FIRST_WINDOW_BYTES.max(least_bytes),
            least_bytes,
            base: Duration::MAX,
            epoch: (0, Duration::MAX),
            had_queue: false,
            newest_trip: Duration::ZERO,
            is_starting: true,
            is_pausing: false,
            period: Period::new(Duration::ZERO),
        }
    }

    /// The bytes that may be in flight now.
    pub(super) fn bytes(&self) -> usize {
        match self.is_pausing {
            true => self.least_bytes / 4,
            false => self.bytes,
        }
    }

    /// The bytes that fill the link.
    pub(super) fn estimate(&self) -> usize {
        self.bytes
    }

    /// The time that the newest sample has spent in queues, or zero if that is too little to tell from noise.
    pub(super) fn delay(&self) -> Duration {
        let delay = self.newest_trip.saturating_sub(self.base);
        match delay > self.queueing() {
            true => delay,
            false => Duration::ZERO,
        }
    }

    /// The queue in the network that the window aims at.
    fn queueing(&self) -> Duration {
        (self.base / 4).max(LEAST_QUEUEING)
    }

    /// Takes the round trip of a mark that was sent with this many bytes in flight, and the current round trip of the bypass.
    pub(super) fn sample(
        &mut self,
        now: Duration,
        in_flight: usize,
        trip: Duration,
        network_trip: Option<Duration>,
    ) {
        if now.as_secs() / EPOCH_S != self.epoch.0 {
            self.begin_epoch(now);
        }
        // On a mostly empty link, the cause of a delay is jitter or a busy CPU.
        self.newest_trip = match in_flight >= self.bytes / 2 {
            true => trip,
            false => Duration::ZERO,
        };
        let trip = network_trip.map_or(trip, |it| it.clamp(trip / BACKLOG_TRIPS, trip));
        self.base = self.base.min(trip);
        self.epoch.1 = self.epoch.1.min(trip);
        let horizon = self.base + self.queueing();
        let fastest_growth = in_flight + in_flight / 2;
        let carried = match self.is_starting && trip <= self.base + self.queueing() / 4 {
            true => fastest_growth,
            false => {
                let carried = in_flight as u128 * horizon.as_micros() / trip.as_micros().max(1);
                carried.min(fastest_growth as u128) as usize
            }
        };
        let window = (carried + WINDOW_STEP_BYTES).clamp(self.least_bytes, WINDOW_BYTES_MAX);
        // TCP's backlog does not delay the bypass, so one slow sample of it shows that the network's queue is too long.
        let is_too_long = |it: Duration| it.min(trip) > horizon + self.queueing() / 2;
        if network_trip.is_some_and(is_too_long) && in_flight >= self.bytes / 2 {
            (self.bytes, self.period.best_window) = (window, 0);
        }
        self.bytes = self.bytes.max(window);
        let period = &mut self.period;
        period.least_trip = period.least_trip.min(trip);
        period.least_in_flight = period.least_in_flight.min(in_flight);
        period.best_window = period.best_window.max(window);
        let has_measured = self.is_pausing && in_flight <= self.least_bytes / 2;
        // A pause must outlast the queue, which may be longer than the window aims at.
        let length = 2 * if self.is_pausing {
            horizon.max(trip)
        } else {
            horizon
        };
        if has_measured || now >= period.began + length.max(WINDOW_PERIOD_MIN) {
            self.end_period(now);
        }
    }

    fn begin_epoch(&mut self, now: Duration) {
        let (_, least_trip) =
            std::mem::replace(&mut self.epoch, (now.as_secs() / EPOCH_S, Duration::MAX));
        match self.had_queue {
            true => (self.is_pausing, self.period) = (true, Period::new(now)),
            false => self.base = least_trip,
        }
    }

    fn end_period(&mut self, now: Duration) {
        let period = std::mem::replace(&mut self.period, Period::new(now));
        if std::mem::take(&mut self.is_pausing) {
            (self.base, self.had_queue) = (period.least_trip, false);
            return;
        }
        // A delay with few bytes in flight is not this link's queue.
        self.had_queue = period.least_trip > self.base + self.queueing() / 2
            && period.least_in_flight >= self.least_bytes / 2;
        if self.had_queue {
            (self.bytes, self.is_starting) = (period.best_window, false);
        }
    }
}
