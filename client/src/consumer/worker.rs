//! The loop of [`Consumer::run`]. It pulls, starts handlers and reports their verdicts, as `schedule.rs` decides.
//!
//! At most one pull and one acknowledgment are in flight. Verdicts collect while an acknowledgment is in flight.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use super::Consumer;
use super::acks::{Acknowledger, Throttle, Verdict};
use super::job::{Job, JobError};
use super::pending::{PendingPull, PullOutcome, PullParameters};
use super::schedule::{CHANGES_MAX, Schedule};
use crate::changes::Changes;
use crate::error::Error;
use crate::reply::Handle;

/// How long a pull waits for a change.
const PULL_WAIT: Duration = Duration::from_secs(10);

/// The pause in pulls and acknowledgments after a temporary error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The interval at which a busy worker checks its deadlines. It is small compared with the shortest timeout.
const TICK: Duration = Duration::from_millis(50);

/// The shortest extension that a node accepts.
const EXTENSION_MIN: Duration = Duration::from_secs(1);

type Verdicts = Vec<(Handle, Verdict)>;

pub(super) struct Worker<'a> {
    consumer: &'a mut Consumer,
    schedule: Schedule,
    pull: Option<(PendingPull, PullParameters)>,
    handlers: JoinSet<Result<(), JobError>>,
    /// The partition key of each handler's change.
    keys: HashMap<Id, Bytes>,
    unsent: Verdicts,
    /// The requests that must end before the worker stops. A failed acknowledgment returns its verdicts.
    requests: JoinSet<Result<(), (Error, Verdicts)>>,
    paused_until: Instant,
    warnings: Throttle,
    overdue_warnings: Throttle,
    /// Set when the worker begins to stop.
    ending: Option<Result<(), Error>>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(consumer: &'a mut Consumer, concurrency: usize) -> Worker<'a> {
        Worker {
            schedule: Schedule::new(concurrency, consumer.timeout()),
            consumer,
            pull: None,
            handlers: JoinSet::new(),
            keys: HashMap::new(),
            unsent: Vec::new(),
            requests: JoinSet::new(),
            paused_until: Instant::now(),
            warnings: Throttle::default(),
            overdue_warnings: Throttle::default(),
            ending: None,
        }
    }

    pub(super) async fn run<F>(
        mut self,
        stop: impl Future,
        mut handler: impl FnMut(Job) -> F,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        let mut stop = pin!(stop);
        loop {
            let now = Instant::now();
            self.unsent.extend(self.schedule.take_stale(now));
            while let Some(delivery) = self.schedule.start_next(now, self.has_reported()) {
                let key = delivery.change.key.partition.clone();
                let acks = self.consumer.acks.clone();
                let task = self.handlers.spawn(handler(Job { delivery, acks }));
                self.keys.insert(task.id(), key);
            }
            self.send_extensions(now);
            self.warn_if_overdue(now);
            if now >= self.paused_until {
                self.send_verdicts();
                self.send_pull(now);
            }
            let is_idle = self.schedule.is_empty() && self.has_reported();
            if is_idle && let Some(ending) = self.ending.take() {
                return ending;
            }
            let needs_tick = !is_idle || self.pull.is_none();
            tokio::select! {
                biased;
                _ = &mut stop, if self.ending.is_none() => self.stop(Ok(())),
                Some(ended) = self.handlers.join_next_with_id() => self.handler_ended(ended),
                Some(ended) = self.requests.join_next() => {
                    // A request's task is canceled only when the runtime shuts down.
                    if let Ok(Err((error, verdicts))) = ended {
                        self.report_failed(error, verdicts);
                    }
                }
                outcome = pull_outcome(&mut self.pull) => self.pull_ended(outcome),
                () = sleep(TICK), if needs_tick => {}
            }
        }
    }

    fn has_reported(&self) -> bool {
        self.unsent.is_empty() && self.requests.is_empty()
    }

    fn warn_if_overdue(&self, now: Instant) {
        let count = self.schedule.overdue(now);
        if count > 0 && self.overdue_warnings.allows_warning() {
            let consumer = &self.consumer.acks.consumer;
            tracing::warn!(
                "consumer `{consumer}`: {count} handler(s) are still running after their deadline, \
                 so their changes may be delivered again; extend slow jobs, or raise `answer_within`"
            );
        }
    }

    fn send_pull(&mut self, now: Instant) {
        if self.pull.is_some() || self.ending.is_some() {
            return;
        }
        let max = self.schedule.demand(now) as u32;
        if max > 0 {
            let pull = self.consumer.new_pull(max, PULL_WAIT);
            self.pull = Some((PendingPull::start(pull.clone()), pull));
        }
    }

    fn pull_ended(&mut self, outcome: Option<PullOutcome>) {
        self.pull = None;
        match self.consumer.collect(outcome, 0) {
            Ok(deliveries) => self.schedule.add(deliveries),
            Err(error) if Changes::goes_on_after(&error) => self.pause_after(&error),
            Err(error) => self.stop(Err(error)),
        }
    }

    fn handler_ended(&mut self, ended: Result<(Id, Result<(), JobError>), JoinError>) {
        // A panic counts as a failure.
        let (id, result) = ended.unwrap_or_else(|error| (error.id(), Err(error.into())));
        let verdict = match result {
            Ok(()) => Verdict::Done,
            Err(JobError { after, why }) => {
                let consumer = &self.consumer.acks.consumer;
                tracing::warn!("consumer `{consumer}`: a handler failed: {why}");
                Verdict::Failed { after, why }
            }
        };
        if let Some(key) = self.keys.remove(&id)
            && let Some(handle) = self.schedule.finish(&key, Instant::now())
        {
            self.unsent.push((handle, verdict));
        }
    }

    /// An extension that fails is not repeated, because a node also accepts a late acknowledgment.
    fn send_extensions(&mut self, now: Instant) {
        for (handle, time) in self.schedule.take_extensions(now) {
            let (acks, warnings) = (self.consumer.acks.clone(), self.warnings.clone());
            tokio::spawn(async move {
                if let Err(error) = acks.extend(vec![handle], time.max(EXTENSION_MIN)).await
                    && warnings.allows_warning()
                {
                    let consumer = &acks.consumer;
                    tracing::warn!("consumer `{consumer}`: cannot extend a delivery: {error}");
                }
            });
        }
    }

    fn send_verdicts(&mut self) {
        if self.requests.is_empty() && !self.unsent.is_empty() {
            let (acks, verdicts) = (self.consumer.acks.clone(), take_batch(&mut self.unsent));
            self.requests.spawn(report(acks, verdicts));
        }
    }

    /// A worker that is stopping does not wait for an absent node, which delivers the changes again.
    fn report_failed(&mut self, error: Error, verdicts: Verdicts) {
        if self.ending.is_none() && Changes::goes_on_after(&error) {
            self.unsent.extend(verdicts);
            self.pause_after(&error);
        } else {
            self.stop(Err(error));
        }
    }

    fn pause_after(&mut self, error: &Error) {
        self.paused_until = Instant::now() + error.retry_after().unwrap_or(RETRY_PAUSE);
        if self.warnings.allows_warning() {
            let consumer = &self.consumer.acks.consumer;
            tracing::warn!("consumer `{consumer}`: retrying after an error: {error}");
        }
    }

    /// Takes no more changes, and releases those that have not started. The first error becomes the worker's result.
    fn stop(&mut self, ending: Result<(), Error>) {
        self.ending = Some(self.ending.take().unwrap_or(Ok(())).and(ending));
        let waiting = self.schedule.take_waiting().into_iter();
        self.unsent
            .extend(waiting.map(|it| (it, Verdict::Released)));
        // A dropped pull is canceled in the background, but the process may exit as soon as the worker has stopped.
        if let Some((_, pull)) = self.pull.take() {
            self.requests.spawn(async move {
                pull.cancel().await;
                Ok(())
            });
        }
    }
}

impl Drop for Worker<'_> {
    /// If the future of `run` is dropped, the handlers are canceled, and their changes are released in the background.
    fn drop(&mut self) {
        let Ok(runtime) = runtime::Handle::try_current() else {
            return;
        };
        while let Some(ended) = self.handlers.try_join_next_with_id() {
            self.handler_ended(ended);
        }
        let mut unfinished = self.schedule.take_waiting();
        unfinished.extend(self.schedule.take_running());
        let released = unfinished.into_iter().map(|it| (it, Verdict::Released));
        self.unsent.extend(released);
        self.requests.detach_all();
        let (acks, mut unsent) = (self.consumer.acks.clone(), std::mem::take(&mut self.unsent));
        let mut handlers = std::mem::take(&mut self.handlers);
        handlers.abort_all();
        runtime.spawn(async move {
            // No other worker may start a change while its handler still runs here.
            handlers.shutdown().await;
            while !unsent.is_empty() {
                if let Err((error, _)) = report(acks.clone(), take_batch(&mut unsent)).await {
                    tracing::debug!(reason = error.reason(), "cannot release a worker's changes");
                }
            }
        });
    }
}

/// Never ends if there is no pull.
async fn pull_outcome(pull: &mut Option<(PendingPull, PullParameters)>) -> Option<PullOutcome> {
    match pull {
        Some((pending, _)) => pending.outcome().await,
        None => std::future::pending().await,
    }
}

/// Removes the verdicts for one acknowledgment, which goes to the node of the oldest verdict.
fn take_batch(unsent: &mut Verdicts) -> Verdicts {
    let node = unsent.first().map(|it| it.0.node.clone());
    let of_node = unsent.extract_if(.., |it| Some(&it.0.node) == node.as_ref());
    of_node.take(CHANGES_MAX).collect()
}

async fn report(acks: Acknowledger, verdicts: Verdicts) -> Result<(), (Error, Verdicts)> {
    let outcome = acks.report(&verdicts).await;
    outcome.map(drop).map_err(|error| (error, verdicts))
}
