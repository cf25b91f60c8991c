//! Runs a sink as a member of a named consumer. The member pulls changes, delivers them, and reports each outcome to
//! the cluster.
//!
//! The node is responsible for per-key order, retries and dead letters. The member stores no state, so it may be killed
//! at any moment.
//!
//! A change uses up a try only if the destination rejects it. During an outage of the destination, the member releases its
//! changes instead, and `member/gate.rs` pauses all of its workers. `member/batch_size.rs` shrinks batches that time out.
//!
//! `member/join.rs` creates the consumer, and starts it again after a restore of the keyspace.

mod batch_size;
mod gate;
mod join;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hansa_client::{ChangeKind, Client, Consumer, ConsumerSpec, Delivery, Failed};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::connect::ConnectionOptions;
use crate::event;
use crate::follow::{PAUSE, Restore, Restores, Source, is_restored, may_pass};
use crate::health::Dependency;
use batch_size::BatchSize;
use gate::Gate;

/// How long a pull waits for a change. It equals the wait of the SDK's change streams.
const WAIT: Duration = Duration::from_secs(10);

/// Added to the sink's timeout to get the acknowledgment timeout. It covers the transit of the pull's reply and of the
/// acknowledgment.
const ANSWER_MARGIN: Duration = Duration::from_secs(5);

/// The longest time between pulls during an outage. After 5 s without a pull, a node gives up its slices and forgets which
/// changes after the saved position are done. A sink that is throttled regularly would then repeat the same changes forever.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// The number of changes that are pulled to choose a probe from.
const PROBE_CHOICES: u32 = 32;

/// The consumer, and the settings for pulling its changes.
#[derive(Clone)]
pub(crate) struct Membership {
    pub(crate) spec: ConsumerSpec,
    /// Whether a new consumer delivers the existing rows, which means that the destination may keep a copy.
    pub(crate) starts_with_rows: bool,
    /// The number of pulls that are processed at once, so that a slow response does not delay other keys.
    pub(crate) workers: usize,
    /// The maximum number of changes in a pull.
    pub(crate) batch: u32,
    /// The maximum number of changes of one partition key in a pull.
    pub(crate) batch_per_key: u32,
    /// The time within which a pull's changes must be delivered.
    pub(crate) timeout: Duration,
}

/// The result of delivering one change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Delivered,
    /// The change is done without being delivered.
    Filtered,
    /// The destination rejected the change, which uses up a try.
    Failed {
        why: String,
        retry_after: Option<Duration>,
    },
    /// The change must be delivered again, and does not use up a try.
    Postponed,
}

/// The destination's availability, as observed by a delivery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contact {
    Unknown,
    Reached,
    Unavailable {
        why: String,
        retry_after: Option<Duration>,
    },
}

/// The result of delivering the changes of one pull.
pub(crate) struct DeliveryOutcome {
    /// One verdict for each change, in the order of the changes.
    pub(crate) verdicts: Vec<Verdict>,
    pub(crate) contact: Contact,
    /// The error that ends the sink after the verdicts have been reported.
    pub(crate) end: Option<anyhow::Error>,
}

impl DeliveryOutcome {
    /// The outcome for `count` changes before any of them is sent.
    pub(crate) fn postponed(count: usize) -> DeliveryOutcome {
        DeliveryOutcome {
            verdicts: vec![Verdict::Postponed; count],
            contact: Contact::Unknown,
            end: None,
        }
    }
}

/// The consumer's position, as observed by a pull.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    /// See [`Consumer::generation`].
    pub(crate) generation: Option<u64>,
    /// Whether the pull contained existing rows from the initial scan.
    pub(crate) has_rows: bool,
    /// The restore after which the consumer began.
    pub(crate) restore: Option<Restore>,
}

/// A system that receives changes.
pub(crate) trait Destination: Send + Sync + 'static {
    /// Delivers the changes of each partition key in the given order. Takes no longer than the membership's timeout.
    fn deliver(
        &self,
        deliveries: &[Delivery],
        position: Position,
    ) -> impl Future<Output = DeliveryOutcome> + Send;

    /// Whether changes from this position may be delivered without a call to `prepare`.
    fn is_prepared(&self, _position: Position) -> bool {
        true
    }

    /// Prepares the destination for changes from this position. There is no time limit, because the worker holds no changes.
    fn prepare(&self, _position: Position) -> impl Future<Output = anyhow::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Fails if the destination holds a copy of an unrelated keyspace. Called before a consumer starts with the existing rows.
    fn check_origin(
        &self,
        _restore: Option<Restore>,
    ) -> impl Future<Output = anyhow::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Reports a restore before the first change after it. May be called several times for one restore.
    fn announce(&self, _restore: Restore) -> impl Future<Output = anyhow::Result<()>> + Send {
        std::future::ready(Ok(()))
    }
}

/// Creates the consumer if it is missing, and delivers its changes until a permanent error occurs.
pub(crate) async fn run(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    membership: &Membership,
    destination: Arc<impl Destination>,
) -> anyhow::Result<()> {
    let mut restores = Restores::new(connection, source)?;
    let mut is_outdated = false;
    loop {
        let restore = join::join(
            client,
            source,
            membership,
            &*destination,
            &mut restores,
            is_outdated,
        )
        .await?;
        source
            .health
            .log(&format!("reading changes from {}", source.keyspace));
        source.warn_about_fields(client).await;
        let member = Arc::new(Member {
            client: client.clone(),
            source: source.clone(),
            membership: membership.clone(),
            destination: Arc::clone(&destination),
            gate: Gate::default(),
            batch_size: BatchSize::new(membership.batch, membership.timeout),
            restore,
        });
        match run_workers(member).await {
            // If the error remains after a new start, another start would not help.
            Err(error) if is_restored(&error) && !is_outdated => is_outdated = true,
            outcome => return outcome,
        }
    }
}

/// Returns when the first worker ends. Dropping the future stops all workers.
async fn run_workers<D: Destination>(member: Arc<Member<D>>) -> anyhow::Result<()> {
    let mut workers = JoinSet::new();
    for number in 0..member.membership.workers {
        workers.spawn(Arc::clone(&member).work(number == 0));
    }
    let ended = workers.join_next().await;
    ended.context("internal error: no worker is running")??
}

struct Member<D> {
    client: Client,
    source: Source,
    membership: Membership,
    destination: Arc<D>,
    gate: Gate,
    batch_size: BatchSize,
    restore: Option<Restore>,
}

impl<D: Destination> Member<D> {
    /// Runs one worker. During an outage, only the worker that sends the probes keeps pulling.
    async fn work(self: Arc<Self>, sends_probes: bool) -> anyhow::Result<()> {
        let mut consumer = self
            .client
            .consumer(&self.source.keyspace, &self.source.name)
            .answer_within(self.membership.timeout + ANSWER_MARGIN)
            .max_per_key(self.membership.batch_per_key);
        if let Some(names) = &self.source.fields.requested {
            consumer = consumer.fields(names);
        }
        // The first pull returns at once, so that the destination is prepared even if there are no changes.
        let mut wait = Duration::ZERO;
        loop {
            match self.gate.pause() {
                Some(pause) if sends_probes => sleep(pause.min(KEEP_ALIVE)).await,
                Some(_) => self.gate.opened().await,
                None => {}
            }
            let max = match self.gate.pause() {
                None => self.batch_size.get(),
                Some(Duration::ZERO) if sends_probes => PROBE_CHOICES,
                Some(_) => 1,
            };
            let mut deliveries = match consumer.pull(max, wait).await {
                Ok(deliveries) => deliveries,
                Err(error) => {
                    self.pause_after(error).await?;
                    continue;
                }
            };
            let projection = deliveries.first().and_then(|it| it.projection.as_deref());
            if let Err(error) = self.source.check_fields(projection) {
                self.release(&consumer, deliveries).await?;
                return Err(error);
            }
            for delivery in &mut deliveries {
                self.source.hide_keys(&mut delivery.change);
            }
            wait = WAIT;
            self.source.health.reached(Dependency::Cluster);
            // A row that is not current is a redelivered dead letter.
            let is_row =
                |it: &Delivery| matches!(it.change.kind, ChangeKind::Row) && it.change.current;
            let position = Position {
                generation: consumer.generation(),
                has_rows: deliveries.iter().any(is_row),
                restore: self.restore,
            };
            if !self.destination.is_prepared(position) {
                self.release(&consumer, deliveries).await?;
                self.destination.prepare(position).await?;
                continue;
            }
            match self.gate.pause() {
                _ if deliveries.is_empty() => {}
                None => self.deliver(&consumer, deliveries, position, false).await?,
                Some(Duration::ZERO) if sends_probes => {
                    let probe = deliveries.remove(choose_probe(&deliveries));
                    self.release(&consumer, deliveries).await?;
                    self.deliver(&consumer, vec![probe], position, true).await?;
                }
                Some(_) => self.release(&consumer, deliveries).await?,
            }
        }
    }

    /// Delivers the changes, and reports their verdicts to the node.
    async fn deliver(
        &self,
        consumer: &Consumer,
        deliveries: Vec<Delivery>,
        position: Position,
        is_probe: bool,
    ) -> anyhow::Result<()> {
        let (health, started) = (&self.source.health, Instant::now());
        let outcome = self.destination.deliver(&deliveries, position).await;
        if self.batch_size.record(&outcome, started.elapsed()) {
            health.warn(&format!(
                "the destination did not answer a batch in time, so batches now have at most {} \
                 change(s); if this is frequent, lower `batch` or raise `timeout`",
                self.batch_size.get()
            ));
        }
        // The gate must close before the release, or another worker would send the same changes at once.
        self.gate.record(&outcome.contact, is_probe);
        if outcome.end.is_some() {
            self.gate.close();
        }
        match &outcome.contact {
            Contact::Unavailable { why, .. } => {
                let why = format!("waiting for the destination: {why}");
                health.waiting(Dependency::Destination, &why);
            }
            Contact::Reached if self.gate.pause().is_none() => {
                health.reached(Dependency::Destination);
            }
            Contact::Reached | Contact::Unknown => {}
        }
        let delivered = outcome
            .verdicts
            .iter()
            .filter(|it| **it == Verdict::Delivered);
        health.delivered(delivered.count());
        let (mut done, mut failed, mut postponed) = (Vec::new(), Vec::new(), Vec::new());
        let mut first_failure = None;
        for (delivery, verdict) in deliveries.into_iter().zip(outcome.verdicts) {
            match verdict {
                Verdict::Delivered | Verdict::Filtered => done.push(delivery.handle),
                Verdict::Failed { why, retry_after } => {
                    first_failure.get_or_insert_with(|| {
                        let key = event::text(&delivery.change.key.partition);
                        format!("{why} (key `{key}`)")
                    });
                    failed.push(Failed {
                        handle: delivery.handle,
                        after: retry_after,
                        why,
                    });
                }
                Verdict::Postponed => postponed.push(delivery),
            }
        }
        if let Some(why) = first_failure {
            health.failed(failed.len());
            health.warn(&format!(
                "delivery failed for {} change(s): {why}",
                failed.len()
            ));
        }
        match consumer.ack(done, failed).await {
            Ok(lost) if lost.is_empty() => {}
            Ok(_) => health
                .warn("an acknowledgment arrived too late: its changes will be delivered again"),
            Err(error) => self.pause_after(error).await?,
        }
        self.release(consumer, postponed).await?;
        outcome.end.map_or(Ok(()), Err)
    }

    async fn release(&self, consumer: &Consumer, deliveries: Vec<Delivery>) -> anyhow::Result<()> {
        let handles = deliveries.into_iter().map(|it| it.handle).collect();
        match consumer.release(handles).await {
            Ok(()) => Ok(()),
            Err(error) => self.pause_after(error).await,
        }
    }

    /// Pauses after a temporary error of the cluster. The call need not be repeated, because the node redelivers all changes
    /// that are not acknowledged.
    async fn pause_after(&self, error: hansa_client::Error) -> anyhow::Result<()> {
        if !may_pass(&error) {
            return Err(error.into());
        }
        let why = format!("retrying after an error: {error}");
        self.source.health.waiting(Dependency::Cluster, &why);
        sleep(PAUSE).await;
        Ok(())
    }
}

/// Returns the index of the oldest change of a random key. The choice is random because one change may itself cause the outage,
/// for example by crashing the receiver.
fn choose_probe(deliveries: &[Delivery]) -> usize {
    let mut keys = HashSet::new();
    let is_oldest = |index: &usize| keys.insert(&deliveries[*index].change.key.partition[..]);
    let oldest: Vec<usize> = (0..deliveries.len()).filter(is_oldest).collect();
    fastrand::choice(oldest).unwrap_or(0)
}
