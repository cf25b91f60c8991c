//! Decides which deliveries a worker starts, extends and releases, and how many it pulls. This module does no I/O.
//!
//! A delivery *waits* from its pull until a handler gets it. A running handler is *overdue* once its deadline has passed. It then keeps
//! its slot and its key, but does not count for deliveries that must run [alone](crate::Delivery::alone).

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::acks::Verdict;
use crate::reply::{Delivery, Handle};

/// The most work that is pulled ahead of the handlers, as time and as a number of changes. Other workers cannot receive those changes.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(1);
const AHEAD_MAX: usize = 100;

/// The longest time for which a delivery waits before it is released to other workers.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A shorter wait is not worth an extension.
const WAIT_NEGLIGIBLE: Duration = Duration::from_millis(20);

/// The longest time by which an extension precedes the deadline. It covers the transit of the pull's reply and of the extension.
const EXTENSION_LEAD_MAX: Duration = Duration::from_secs(5);

/// The maximum number of changes in a pull or an acknowledgment, which the nodes set.
pub(super) const CHANGES_MAX: usize = 1000;

struct Running {
    handle: Handle,
    is_alone: bool,
    started: Instant,
    /// The deadline that the pull has set, if the wait has shortened it and the worker has not yet made up for that.
    shortened_deadline: Option<Instant>,
}

pub(super) struct Schedule {
    concurrency: usize,
    timeout: Duration,
    /// The unstarted deliveries, oldest first.
    waiting: Vec<Delivery>,
    /// The running handlers by partition key.
    running: HashMap<Bytes, Running>,
    /// The moving average of a handler's duration, or `None` until a handler has finished.
    job_time: Option<Duration>,
    /// Whether the verdict of a handler that ran alone may be unsent. A crash of the next handler must not lose it.
    has_ended_alone: bool,
}

impl Schedule {
    pub(super) fn new(concurrency: usize, timeout: Duration) -> Schedule {
        Schedule {
            concurrency,
            timeout,
            waiting: Vec::new(),
            running: HashMap::new(),
            job_time: None,
            has_ended_alone: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    pub(super) fn add(&mut self, deliveries: Vec<Delivery>) {
        self.waiting.extend(deliveries);
    }

    /// Returns the next delivery that may start, and counts it as running. `has_reported` says that all verdicts have been sent.
    pub(super) fn start_next(&mut self, now: Instant, has_reported: bool) -> Option<Delivery> {
        self.has_ended_alone &= !has_reported;
        if self.free_slots() == 0 || self.has_ended_alone || self.timely(now).any(|it| it.is_alone)
        {
            return None;
        }
        let index = self.waiting.iter().position(|it| self.is_key_free(it))?;
        if self.waiting[index].alone && (!has_reported || self.timely(now).next().is_some()) {
            return None;
        }
        let delivery = self.waiting.remove(index);
        let deadline = delivery.handle.deadline();
        let has_waited = deadline + WAIT_NEGLIGIBLE < now + self.timeout;
        let running = Running {
            handle: delivery.handle.clone(),
            is_alone: delivery.alone,
            started: now,
            shortened_deadline: has_waited.then_some(deadline),
        };
        let key = delivery.change.key.partition.clone();
        self.running.insert(key, running);
        Some(delivery)
    }

    /// Records that the handler of a key has ended, and returns the handle of its delivery.
    pub(super) fn finish(&mut self, key: &Bytes, now: Instant) -> Option<Handle> {
        let running = self.running.remove(key)?;
        self.has_ended_alone |= running.is_alone;
        let time = now - running.started;
        self.job_time = Some(self.job_time.map_or(time, |it| (it * 3 + time) / 4));
        Some(running.handle)
    }

    /// Returns the deliveries to extend now, each with the time that remains of a full timeout from its start.
    pub(super) fn take_extensions(&mut self, now: Instant) -> Vec<(Handle, Duration)> {
        let (timeout, mut due) = (self.timeout, Vec::new());
        let soon = now + (timeout / 4).min(EXTENSION_LEAD_MAX);
        for running in self.running.values_mut() {
            // A handler that has extended its own delivery has chosen its deadline.
            if let Some(deadline) = running.shortened_deadline.take_if(|it| *it <= soon)
                && deadline == running.handle.deadline()
            {
                due.push((running.handle.clone(), running.started + timeout - now));
            }
        }
        due
    }

    /// Removes the deliveries that have waited too long. The retry of a job that hangs in this worker fails, so that the job can become a
    /// dead letter.
    pub(super) fn take_stale(&mut self, now: Instant) -> Vec<(Handle, Verdict)> {
        let limit = now + self.timeout - (self.timeout / 2).min(WAIT_MAX);
        let is_stale = |it: &mut Delivery| it.handle.deadline() <= limit;
        let stale: Vec<Delivery> = self.waiting.extract_if(.., is_stale).collect();
        let with_verdict = |it: Delivery| {
            let verdict = match it.attempt > 1 && !self.is_key_free(&it) {
                true => Verdict::Failed {
                    after: None,
                    why: "an earlier attempt of the change is still running".to_owned(),
                },
                false => Verdict::Released,
            };
            (it.handle, verdict)
        };
        stale.into_iter().map(with_verdict).collect()
    }

    pub(super) fn take_waiting(&mut self) -> Vec<Handle> {
        self.waiting.drain(..).map(|it| it.handle).collect()
    }

    pub(super) fn take_running(&mut self) -> Vec<Handle> {
        self.running.drain().map(|(_, it)| it.handle).collect()
    }

    /// The number of running handlers that have passed their deadline.
    pub(super) fn overdue(&self, now: Instant) -> usize {
        self.running.len() - self.timely(now).count()
    }

    /// The number of changes to pull now, which may be 0.
    pub(super) fn demand(&self, now: Instant) -> usize {
        // A delivery that waits for its key must not keep the worker from other keys, because the key's handler may hang.
        let ready = || self.waiting.iter().filter(|it| self.is_key_free(it));
        if ready().any(|it| it.alone) || self.timely(now).any(|it| it.is_alone) {
            return 0;
        }
        let (ready, ahead) = (ready().count(), self.ahead(now));
        // Waiting until half of the reserve is used keeps the pulls large.
        if ready > ahead / 2 {
            return 0;
        }
        (self.free_slots().saturating_add(ahead) - ready).min(CHANGES_MAX)
    }

    /// The number of changes that the handlers will start soon, besides those that fill the free slots.
    fn ahead(&self, now: Instant) -> usize {
        let soon = (self.timeout / 4).min(AHEAD_TIME_MAX);
        let slow = self.running.values().filter(|it| now - it.started > soon);
        let slots = (self.concurrency - slow.count()) as u128;
        let Some(job_time) = self.job_time else {
            return 0;
        };
        let count = slots * soon.as_micros() / job_time.as_micros().max(1);
        count.min(AHEAD_MAX as u128) as usize
    }

    fn free_slots(&self) -> usize {
        self.concurrency - self.running.len()
    }

    fn is_key_free(&self, delivery: &Delivery) -> bool {
        !self.running.contains_key(&delivery.change.key.partition)
    }

    /// The running handlers that are not overdue.
    fn timely(&self, now: Instant) -> impl Iterator<Item = &Running> {
        let running = self.running.values();
        running.filter(move |it| it.handle.deadline() > now)
    }
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1;

    use super::*;
    use crate::wire;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Adds one delivery for each key, as a pull at `now` would.
    fn pull(schedule: &mut Schedule, now: Instant, keys: &[&'static str], alone: bool) {
        for key in keys {
            let change = v1::Change {
                key: Bytes::from(*key),
                kind: v1::ChangeKind::Delete.into(),
                ..v1::Change::default()
            };
            schedule.add(vec![Delivery {
                handle: Handle::new((*key).to_owned(), String::new(), now + TIMEOUT),
                attempt: 1,
                alone,
                change: wire::changes::change(change).unwrap(),
                projection: None,
            }]);
        }
    }

    fn start_all(schedule: &mut Schedule, now: Instant) -> Vec<String> {
        let started = std::iter::from_fn(|| schedule.start_next(now, true));
        started.map(|it| it.handle.text).collect()
    }

    fn finish(schedule: &mut Schedule, key: &'static str, now: Instant) {
        schedule.finish(&Bytes::from(key), now).unwrap();
    }

    #[test]
    fn demand_follows_the_speed_of_the_handlers() {
        for (job_ms, demand) in [(5000, 2), (400, 7), (0, 102)] {
            let (mut schedule, now) = (Schedule::new(2, TIMEOUT), Instant::now());
            assert_eq!(schedule.demand(now), 2);
            pull(&mut schedule, now, &["a"], false);
            start_all(&mut schedule, now);
            assert_eq!(schedule.demand(now), 1);
            let now = now + Duration::from_millis(job_ms);
            finish(&mut schedule, "a", now);
            assert_eq!(schedule.demand(now), demand);

            pull(&mut schedule, now, &["b", "c"], false);
            start_all(&mut schedule, now);
            assert_eq!(schedule.demand(now + 2 * SECOND), 0, "all handlers hang");
        }
    }

    #[test]
    fn waiting_delivery_is_released_or_gets_a_full_timeout() {
        let (mut schedule, now) = (Schedule::new(1, TIMEOUT), Instant::now());
        pull(&mut schedule, now, &["a", "b", "c"], false);
        assert_eq!(start_all(&mut schedule, now), ["a"]);
        assert!(schedule.take_extensions(now + TIMEOUT).is_empty());
        finish(&mut schedule, "a", now + 2 * SECOND);
        assert_eq!(start_all(&mut schedule, now + 2 * SECOND), ["b"]);
        assert!(schedule.take_stale(now + 2 * SECOND).is_empty());
        assert_eq!(schedule.take_stale(now + 3 * SECOND)[0].0.text, "c");
        assert!(schedule.take_extensions(now + 24 * SECOND).is_empty());
        assert_eq!(schedule.take_extensions(now + 25 * SECOND)[0].1, 7 * SECOND);
        assert!(schedule.take_extensions(now + 29 * SECOND).is_empty());
    }

    #[test]
    fn extension_by_the_handler_is_not_replaced() {
        let (mut schedule, now) = (Schedule::new(1, TIMEOUT), Instant::now());
        pull(&mut schedule, now, &["a"], false);
        let delivery = schedule.start_next(now + SECOND, true).unwrap();
        delivery.handle.replace_deadline(now + 2 * TIMEOUT);
        assert!(schedule.take_extensions(now + TIMEOUT).is_empty());
    }

    #[test]
    fn lone_delivery_waits_for_handlers_and_verdicts_and_then_excludes_others() {
        let (mut schedule, now) = (Schedule::new(4, TIMEOUT), Instant::now());
        pull(&mut schedule, now, &["a"], false);
        pull(&mut schedule, now, &["lone"], true);
        pull(&mut schedule, now, &["b"], false);
        assert_eq!(start_all(&mut schedule, now), ["a"]);
        finish(&mut schedule, "a", now);
        assert!(schedule.start_next(now, false).is_none());
        assert_eq!(schedule.demand(now), 0);
        assert_eq!(start_all(&mut schedule, now), ["lone"]);
        assert_eq!(schedule.demand(now), 0);
        finish(&mut schedule, "lone", now);
        assert!(schedule.start_next(now, false).is_none());
        assert_eq!(start_all(&mut schedule, now), ["b"]);
    }

    #[test]
    fn overdue_handler_holds_back_only_its_key() {
        let (mut schedule, now) = (Schedule::new(2, TIMEOUT), Instant::now());
        pull(&mut schedule, now, &["hung"], false);
        start_all(&mut schedule, now);
        assert_eq!([now, now + TIMEOUT].map(|it| schedule.overdue(it)), [0, 1]);
        let now = now + TIMEOUT;
        pull(&mut schedule, now, &["hung", "hung"], false);
        schedule.waiting[0].attempt = 2;
        assert!(start_all(&mut schedule, now).is_empty());
        assert_eq!(schedule.demand(now), 1);
        pull(&mut schedule, now, &["other"], true);
        assert_eq!(start_all(&mut schedule, now), ["other"]);
        let stale = schedule.take_stale(now + WAIT_MAX);
        assert!(matches!(
            stale[..],
            [(_, Verdict::Failed { .. }), (_, Verdict::Released)]
        ));
    }
}
