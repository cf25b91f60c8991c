//! The self-check: a small, continuous consistency test that is safe for a production cluster (`docs/operate/self-check.md`).
//!
//! It starts *probes* at a fixed rate. A probe is a few requests for one new key, and is checked as a history of its own. Memory therefore
//! depends only on the rate. No check needs the cluster to converge or all nodes to respond, so an outage cannot look like a violation.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`nodes`] | Follows the topology, and validates the keyspace |
//! | [`probes`] | The requests of each probe |
//! | [`verdict`] | Checks a probe's history |
//! | [`results`] | The metrics, the log and the saved histories |

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use hansa_client::Certs;
use hansa_jepsen_check::checker::{Violation, staleness};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

mod nodes;
mod probes;
pub(crate) mod results;
mod verdict;

use nodes::{REFRESH_EVERY, View};
use probes::{Kind, Probe};
use results::Results;
use verdict::Outcome;

/// The time after which a strong write is read again, to see that it has survived the faults in between.
const RECHECK_AFTER: Duration = Duration::from_secs(20);

/// The time in which the nodes' statuses show a jump of the cluster's clock.
const CLOCK_SPREADS: Duration = Duration::from_secs(2);

/// The default number of requests per second.
pub(crate) const DEFAULT_RATE: u32 = 5;

pub(crate) const DEFAULT_KEYSPACE: &str = "self_check";

pub(crate) enum Token {
    Text(String),
    File(PathBuf),
}

pub(crate) struct Options {
    /// Each is `URL` or `REGION=URL`.
    pub(crate) endpoints: Vec<String>,
    pub(crate) certs: Option<Certs>,
    pub(crate) token: Option<Token>,
    pub(crate) keyspace: String,
    /// Requests per second.
    pub(crate) rate: u32,
}

/// Runs probes until `stop` completes, and then waits for the probes in progress.
///
/// # Errors
/// Fails only at the start: if no node responds, the keyspace is unsuitable, or the user lacks a permission.
pub(crate) async fn run(
    options: &Options,
    results: &Arc<Results>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let first = View::first(options).await?;
    results.log(&format!(
        "checking {} nodes in keyspace {}, at {} requests per second",
        first.nodes.len(),
        options.keyspace,
        options.rate
    ));
    let (publish, views) = watch::channel(Arc::new(first));
    tokio::select! {
        ended = start_probes(options, results, views, stop) => ended,
        never = nodes::follow(options, results, publish) => match never {},
    }
}

async fn start_probes(
    options: &Options,
    results: &Arc<Results>,
    views: watch::Receiver<Arc<View>>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let (mut running, mut stop) = (JoinSet::new(), pin!(stop));
    let (stopping, stopped) = watch::channel(());
    let run = rand::random::<u64>();
    for (number, kind) in Kind::ALL.into_iter().cycle().enumerate() {
        let view = Arc::clone(&views.borrow());
        match Probe::new(
            &view,
            &options.keyspace,
            format!("self-check-{run:016x}-{number}"),
        ) {
            Some(probe) => {
                let task = ProbeTask {
                    probe,
                    view,
                    views: views.clone(),
                    results: Arc::clone(results),
                    is_first: number < Kind::ALL.len(),
                };
                running.spawn(task.run(kind, stopped.clone()));
            }
            None => results.count_probe(kind.name(), &Outcome::Unavailable),
        }
        while let Some(ended) = running.try_join_next() {
            ended??;
        }
        // A pause of this process must not be followed by a burst, so the next start is relative to this one.
        tokio::select! {
            () = sleep(Duration::from_secs(kind.requests()) / options.rate) => {}
            () = &mut stop => break,
        }
    }
    drop(stopping);
    running.join_all().await.into_iter().collect()
}

struct ProbeTask {
    probe: Probe,
    /// The view in which the probe began.
    view: Arc<View>,
    views: watch::Receiver<Arc<View>>,
    results: Arc<Results>,
    /// Whether this is the run's first probe of its kind.
    is_first: bool,
}

impl ProbeTask {
    async fn run(mut self, kind: Kind, mut stopped: watch::Receiver<()>) -> Result<()> {
        for (delay, is_stale) in self.probe.run(kind, &self.view).await {
            self.results.count_eventual_read(delay, is_stale);
        }
        if let Some(denial) = self.probe.denial.get().filter(|_| self.is_first) {
            bail!(
                "{denial}; the self-check needs the permissions get, put and update in its keyspace, at all levels and in all regions"
            );
        }
        let is_consistent = self.report(kind, kind.name(), 0).await;
        if is_consistent
            && kind.is_strong()
            && timeout(RECHECK_AFTER, stopped.changed()).await.is_err()
        {
            let first_new = self.probe.history.records.len();
            let view = Arc::clone(&self.views.borrow());
            self.probe.recheck(kind, &view).await;
            self.report(kind, probes::RECHECK, first_new).await;
        }
        Ok(())
    }

    /// Checks the history, and counts its requests from `first_new` on. Returns whether no checker objected.
    async fn report(&mut self, kind: Kind, name: &'static str, first_new: usize) -> bool {
        let mut outcome = verdict::of(&self.probe.history, first_new);
        if let Outcome::Violated(violation) = &outcome
            && let Some(why) = self.other_explanation(kind, violation).await
        {
            outcome = Outcome::Excused(violation.clone(), why);
        }
        self.results
            .record(name, &outcome, &self.probe.history, first_new);
        matches!(outcome, Outcome::Passed | Outcome::Unavailable)
    }

    /// Returns a legitimate event that can have caused this violation.
    async fn other_explanation(
        &mut self,
        kind: Kind,
        violation: &Violation,
    ) -> Option<&'static str> {
        if verdict::is_explained_by_other_voters(&self.probe.history) {
            let later = self.next_view().await;
            return self.view.may_have_changed_voters(&later);
        }
        if !verdict::is_explained_by_loss(&self.probe.history) {
            return None;
        }
        let later = self.next_view().await;
        let lost_writer = self
            .view
            .may_have_lost_writer(&later)
            .filter(|_| violation.property == staleness::NAME);
        let why = self
            .view
            .may_have_lost_key(&later, &self.probe.history)
            .or(lost_writer)?;
        // A lost value stays lost. If another strong read finds it, the first read was stale.
        if kind.is_strong() && later.problem.is_none() {
            self.probe.recheck(kind, &later).await;
        }
        verdict::is_explained_by_loss(&self.probe.history).then_some(why)
    }

    /// Waits for a view that shows the events during the probe.
    async fn next_view(&mut self) -> Arc<View> {
        let after = Instant::now() + CLOCK_SPREADS;
        // If no node responds any more, the last view is the best evidence.
        let _ = timeout(
            REFRESH_EVERY * 3,
            self.views.wait_for(|it| it.taken >= after),
        )
        .await;
        Arc::clone(&self.views.borrow())
    }
}
