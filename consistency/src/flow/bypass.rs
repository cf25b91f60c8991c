//! A link's second connection, which carries urgent messages while the first one is crowded with large ones.
//!
//! TCP delivers in order. It also holds bytes back while it starts, repairs a loss or measures the round trip, each time for several
//! round trips. No order of sending lets a message pass those bytes on the same connection.
//!
//! A firewall can drop one of the two connections silently. So the bypass is *overdue*, and takes no messages, from when the main
//! connection overtakes one of its frames until that frame is acknowledged.
//!
//! The bypass waits only for the network's queue, so its round trips also tell that queue from a backlog in TCP.

use std::collections::VecDeque;
use std::time::Duration;

use super::queues::Queued;
use super::{Mark, Piece};
use crate::limits::flow::{PROBE_INTERVAL, QUEUED_MESSAGE_BYTES};

#[derive(Debug)]
pub(super) struct Bypass<T> {
    queue: VecDeque<Queued<T>>,
    /// The approximate memory of the queue, in bytes.
    memory: usize,
    sent_bytes: u64,
    acknowledged_bytes: u64,
    /// The position and the time of each frame that has not been acknowledged.
    marks: VecDeque<(u64, Duration)>,
    sent_at: Duration,
    /// Whether the next frame is sent even if it is empty.
    wants_probe: bool,
    /// The time of sending and the round trip of the newest frame that was acknowledged.
    newest_trip: Option<(Duration, Duration)>,
    /// The time of sending of the newest frame that the main connection has delivered.
    main_delivered: Duration,
}

impl<T> Default for Bypass<T> {
    fn default() -> Bypass<T> {
        Bypass {
            queue: VecDeque::new(),
            memory: 0,
            sent_bytes: 0,
            acknowledged_bytes: 0,
            marks: VecDeque::new(),
            sent_at: Duration::ZERO,
            wants_probe: false,
            newest_trip: None,
            main_delivered: Duration::ZERO,
        }
    }
}

impl<T> Bypass<T> {
    /// The bytes that are queued or in flight.
    pub(super) fn load(&self) -> usize {
        self.memory + (self.sent_bytes - self.acknowledged_bytes) as usize
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.marks
            .front()
            .is_some_and(|it| it.1 < self.main_delivered)
    }

    /// Records that the main connection has delivered a frame that was sent at this time.
    pub(super) fn note_main(&mut self, sent_at: Duration) {
        self.main_delivered = sent_at;
    }

    pub(super) fn has_frame(&self) -> bool {
        self.wants_probe || !self.queue.is_empty()
    }

    /// The newest round trip, unless it was measured before the main connection's newest one, and so says nothing about the same queue.
    pub(super) fn trip(&self) -> Option<Duration> {
        let (sent_at, trip) = self.newest_trip?;
        (sent_at + 2 * PROBE_INTERVAL >= self.main_delivered).then_some(trip)
    }

    pub(super) fn push(&mut self, queued: Queued<T>) {
        self.memory += queued.bytes + QUEUED_MESSAGE_BYTES;
        self.queue.push_back(queued);
    }

    /// Asks for an empty frame, unless a recent frame measures the round trip anyway.
    pub(super) fn probe(&mut self, now: Duration) {
        self.wants_probe |= now >= self.sent_at + PROBE_INTERVAL && !self.is_overdue();
    }

    pub(super) fn next_frame(&mut self) -> Option<Vec<Piece<T>>> {
        let is_probe = std::mem::take(&mut self.wants_probe);
        let Some(mut queued) = self.queue.pop_front() else {
            return is_probe.then(Vec::new);
        };
        self.memory -= queued.bytes + QUEUED_MESSAGE_BYTES;
        Some(vec![queued.take(usize::MAX)])
    }

    pub(super) fn sent(&mut self, now: Duration, bytes: usize) -> Mark {
        // An empty frame needs a position of its own.
        self.sent_bytes += bytes.max(1) as u64;
        self.sent_at = now;
        self.marks.push_back((self.sent_bytes, now));
        Mark {
            sent_bytes: self.sent_bytes,
            lags: None,
        }
    }

    pub(super) fn acknowledge(&mut self, now: Duration, sent_bytes: u64) {
        let count = self.marks.partition_point(|it| it.0 <= sent_bytes);
        if let Some((position, sent_at)) = self.marks.drain(..count).next_back() {
            self.acknowledged_bytes = position;
            self.newest_trip = Some((sent_at, now.saturating_sub(sent_at)));
        }
    }
}
