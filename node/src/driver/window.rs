//! Limits the strong requests that run at once while the node cannot keep up with its peers' messages.
//!
//! Starting a strong request is cheap, because most of its work comes later, as messages. A node that starts every request therefore
//! queues more messages than it can handle within the timeout of a round. Every round is then repeated, and no request finishes.
//!
//! No fixed limit suits every node, because a node with distant peers needs thousands of requests to use its CPU. The *window* is
//! therefore unlimited until the driver is *behind*: it has left mail in the mailbox throughout an interval (as in CoDel; Nichols and
//! Jacobson, 2012). The window shrinks in each such interval, and grows in every other. Requests that wait for a slow or dead peer cause
//! no mail, so they do not keep the window small.

use std::sync::Arc;
use std::time::Duration;

use crate::limits::{STRONG_WINDOW_INTERVAL, STRONG_WINDOW_MAX, STRONG_WINDOW_MIN};

/// Counts a request as running until it is dropped.
pub(super) type Running = Arc<()>;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// `None` means no limit.
    limit: Option<usize>,
    /// Each running request holds a clone.
    running: Running,
    interval_began: Duration,
    /// Whether the driver has taken all mail at some time in this interval.
    has_caught_up: bool,
}

impl Window {
    fn running(&self) -> usize {
        Arc::strong_count(&self.running) - 1
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether another request may start.
    pub(super) fn is_open(&self) -> bool {
        self.limit.is_none_or(|limit| self.running() < limit)
    }

    pub(super) fn start(&self) -> Running {
        Arc::clone(&self.running)
    }

    /// Records whether an iteration of the driver has taken all mail. A stall counts as one interval, however long it was.
    pub(super) fn observe(&mut self, now: Duration, is_caught_up: bool) {
        self.has_caught_up |= is_caught_up;
        if now < self.interval_began + STRONG_WINDOW_INTERVAL {
            return;
        }
        self.limit = if self.has_caught_up {
            let grown = self.limit.map(|limit| limit + limit / 8);
            grown.filter(|limit| *limit <= STRONG_WINDOW_MAX)
        } else {
            let used = self.running().min(self.limit.unwrap_or(usize::MAX));
            Some((used - used / 4).max(STRONG_WINDOW_MIN))
        };
        (self.interval_began, self.has_caught_up) = (now, is_caught_up);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(window: &mut Window, intervals: usize, is_caught_up: bool) {
        for _ in 0..intervals {
            let now = window.interval_began + STRONG_WINDOW_INTERVAL;
            window.observe(now, is_caught_up);
        }
    }

    #[test]
    fn window_shrinks_while_the_driver_is_behind_and_opens_although_requests_are_stuck() {
        let mut window = Window::default();
        let running: Vec<Running> = (0..4000).map(|_| window.start()).collect();
        pass(&mut window, 1, false);
        assert_eq!((window.limit, window.is_open()), (Some(3000), false));
        pass(&mut window, 100, false);
        assert_eq!(window.limit, Some(STRONG_WINDOW_MIN));
        pass(&mut window, 45, true);
        assert_eq!((window.limit, window.is_open()), (None, true));
        drop(running);
        assert_eq!(window.running(), 0);
    }

    #[test]
    fn window_stays_unlimited_after_a_stall() {
        let mut window = Window::default();
        pass(&mut window, 1, true);
        window.observe(Duration::from_secs(10), false);
        pass(&mut window, 1, true);
        assert!(!window.is_limited());
    }
}
