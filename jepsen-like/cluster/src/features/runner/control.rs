//! Paces and stops the clients of a step, and checks their progress.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::random::Random;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Situation;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client with shorter pauses is limited by the time of its requests, so a slowdown starts from this time.
const REQUEST_MS: u64 = 300;

/// The bound of a lengthened pause, so that a client still acts in most steps.
const PAUSE_MAX_MS: u64 = 40_000;

/// The feature of an activity that has made no progress, and a description.
pub(super) type Stall = (Option<Feature>, String);

/// Work that clients repeat, and whose progress is checked until it is dropped.
pub(in crate::features) struct Activity {
    name: String,
    feature: Option<Feature>,
    region: Option<usize>,
    /// The start of the unfinished work.
    began: Cell<Instant>,
    /// The start of the work that was finished last.
    finished_from: Cell<Option<Instant>>,
    last_error: RefCell<String>,
}

impl Activity {
    fn new(name: String, feature: Option<Feature>, region: Option<usize>) -> Rc<Activity> {
        Rc::new(Activity {
            name,
            feature,
            region,
            began: Cell::new(Instant::now()),
            finished_from: Cell::new(None),
            last_error: RefCell::default(),
        })
    }

    /// Ends a pause, which does not count as a lack of progress.
    pub(in crate::features) fn begin(&self) {
        self.began.set(Instant::now());
    }

    pub(in crate::features) fn succeed(&self) {
        let began = self.began.replace(Instant::now());
        self.finished_from.set(Some(began));
    }

    pub(in crate::features) fn fail(&self, error: impl Display) {
        self.last_error
            .replace(format!("; its last error: {error:#}"));
    }
}

pub(in crate::features) struct Control {
    situation: RefCell<Situation>,
    slowdown: u32,
    checks_paced: bool,
    random: RefCell<Random>,
    stops: watch::Sender<bool>,
    activities: RefCell<Vec<Weak<Activity>>>,
}

impl Control {
    pub(super) fn new(
        situation: Situation,
        slowdown: u32,
        checks_paced: bool,
        seed: u64,
    ) -> Control {
        Control {
            situation: RefCell::new(situation),
            slowdown,
            checks_paced,
            random: RefCell::new(Random::new(seed)),
            stops: watch::Sender::new(false),
            activities: RefCell::default(),
        }
    }

    pub(super) fn resume(&self) {
        self.activities.take();
        self.stops.send_replace(false);
    }

    pub(super) fn stop(&self) {
        self.stops.send_replace(true);
    }

    pub(super) fn set_situation(&self, situation: Situation) {
        self.situation.replace(situation);
    }

    pub(in crate::features) fn situation(&self) -> Situation {
        self.situation.borrow().clone()
    }

    pub(in crate::features) fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    /// Waits until the clients must stop.
    pub(in crate::features) async fn stopped(&self) {
        // The sender lives as long as `self`, so waiting cannot fail.
        let _ = self.stops.subscribe().wait_for(|it| *it).await;
    }

    /// Waits for this time. Returns false as soon as the clients must stop.
    pub(in crate::features) async fn sleep(&self, time: Duration) -> bool {
        timeout(time, self.stopped()).await.is_err()
    }

    /// Like [`Control::sleep`], for a random time. Its bound is `max_ms` if the workload runs alone.
    pub(in crate::features) async fn pause(&self, max_ms: u64) -> bool {
        let bound_ms = match self.slowdown {
            1 => max_ms,
            factor => (max_ms.max(REQUEST_MS) * u64::from(factor)).min(PAUSE_MAX_MS),
        };
        self.sleep(Duration::from_millis(self.below(bound_ms)))
            .await
    }

    /// Starts to check an activity. [`Situation::requires`] defines when it must make progress.
    pub(in crate::features) fn activity(
        &self,
        name: impl Into<String>,
        feature: Option<Feature>,
        region: Option<usize>,
    ) -> Rc<Activity> {
        let activity = Activity::new(name.into(), feature, region);
        self.activities.borrow_mut().push(Rc::downgrade(&activity));
        activity
    }

    /// Like [`Control::activity`], for requests from all regions that follow [`Control::pause`]. The plan decides whether they are checked.
    pub(in crate::features) fn paced_activity(
        &self,
        name: impl Into<String>,
        feature: Feature,
    ) -> Rc<Activity> {
        match self.checks_paced {
            true => self.activity(name, Some(feature), None),
            false => Activity::new(name.into(), Some(feature), None),
        }
    }

    fn required(&self) -> Vec<Rc<Activity>> {
        let (situation, all) = (self.situation.borrow(), self.activities.borrow());
        let all = all.iter().filter_map(Weak::upgrade);
        all.filter(|it| situation.requires(it.feature, it.region))
            .collect()
    }

    pub(super) fn required_features(&self) -> Vec<Feature> {
        self.required().iter().filter_map(|it| it.feature).collect()
    }

    /// Waits for `meanwhile`, for the time `hold`, and until each required activity has then begun and finished some work. Also returns
    /// the activities that instead made no progress for the time `limit`.
    pub(super) async fn await_progress<T>(
        &self,
        hold: Duration,
        limit: Duration,
        meanwhile: impl Future<Output = T>,
    ) -> (T, Vec<Stall>) {
        let (began, is_done) = (Instant::now(), Cell::new(false));
        let watch = async {
            let (mut watched, mut stalls) = (
                Vec::from_iter(self.required().iter().map(Rc::downgrade)),
                Vec::new(),
            );
            let is_pending = |it: &Weak<Activity>| {
                it.upgrade()
                    .is_some_and(|it| it.finished_from.get() < Some(began + hold))
            };
            while !is_done.get() || began.elapsed() < hold || watched.iter().any(is_pending) {
                sleep(POLL_INTERVAL).await;
                let is_stalled = |it: &Rc<Activity>| it.began.get().max(began).elapsed() > limit;
                let stalled =
                    watched.extract_if(.., |it| it.upgrade().as_ref().is_some_and(is_stalled));
                stalls.extend(stalled.filter_map(|it| it.upgrade()).map(|it| {
                    let (name, seconds, error) =
                        (&it.name, limit.as_secs(), it.last_error.borrow());
                    (
                        it.feature,
                        format!("no progress of {name} for {seconds} s{error}"),
                    )
                }));
            }
            stalls
        };
        tokio::join!(meanwhile.inspect(|_| is_done.set(true)), watch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::LAYOUT;
    use crate::features::runner::Op;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns whether a strong client stalls while region 0 is cut off. It succeeds at these seconds.
    async fn stalls(region: usize, successes: &[u32]) -> bool {
        let control = Control::new(Situation::new(LAYOUT, 1, &[Op::Cut(0)]), 1, true, 1);
        let activity = control.activity("puts", Some(Feature::Strong), Some(region));
        let began = Instant::now();
        let client = async {
            for at in successes {
                tokio::time::sleep_until(began + SECOND * *at).await;
                activity.succeed();
            }
        };
        let ((), stalls) = control
            .await_progress(SECOND * 5, SECOND * 15, client)
            .await;
        !stalls.is_empty()
    }

    #[tokio::test(start_paused = true)]
    async fn progress_fails_after_a_long_gap_only_while_the_rule_holds() {
        assert!(!stalls(1, &[14, 28]).await);
        assert!(stalls(1, &[16, 17]).await);
        assert!(stalls(1, &[6, 7, 23]).await);
        assert!(!stalls(0, &[]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn progress_does_not_count_work_from_before_the_fault_was_detected() {
        assert!(stalls(1, &[1, 2, 3, 4, 6]).await);
        assert!(!stalls(1, &[1, 2, 3, 4, 6, 7]).await);
    }
}
