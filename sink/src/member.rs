//! Runs a sink as a member of a named consumer. The member pulls changes, delivers them, and reports each outcome to
//! the cluster.
//!
//! The node is responsible for per-key order, retries and dead letters. The member stores no state, so it may be killed
//! at any moment.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hansa_client::{Client, ConsumerSpec, Delivery, Failed, Handle};
use tokio::task::JoinSet;

use crate::follow::{PAUSE, Source, ThrottledLog, may_pass};

/// How many pulls are worked on at once, so that a slow answer does not hold up other keys.
const PULLS: usize = 4;

/// How long a pull waits for a change: as long as a stream's call does.
const WAIT: Duration = Duration::from_secs(10);

/// How much longer than the timeout a node waits for the answer: for the pull's way here, and the answer's way back.
const ANSWER_MARGIN: Duration = Duration::from_secs(5);

/// The consumer, and how its changes are taken.
pub(crate) struct Membership {
    pub(crate) spec: ConsumerSpec,
    /// How many changes a pull brings at most.
    pub(crate) batch: u32,
    /// How long carrying them away may take.
    pub(crate) timeout: Duration,
}

/// What became of the changes of one pull.
#[derive(Default)]
pub(crate) struct DeliveryOutcome {
    pub(crate) done: Vec<Handle>,
    pub(crate) failed: Vec<Failed>,
    /// How long to wait before the next pull.
    pub(crate) rest: Duration,
    /// Why the sink ends, once the others are answered.
    pub(crate) end: Option<anyhow::Error>,
}

impl DeliveryOutcome {
    pub(crate) fn fail(&mut self, handle: Handle, why: &str, after: Option<Duration>) {
        let why = why.to_owned();
        self.failed.push(Failed { handle, after, why });
    }
}

/// Where changes are carried to.
pub(crate) trait Destination: Send + Sync + 'static {
    /// Takes no longer than the membership's timeout.
    fn deliver(&self, deliveries: Vec<Delivery>) -> impl Future<Output = DeliveryOutcome> + Send;
}

/// Makes the consumer if it is missing, and serves it until an error that does not pass.
pub(crate) async fn run(
    client: &Client,
    source: &Source,
    membership: &Membership,
    destination: impl Destination,
) -> anyhow::Result<()> {
    let log = ThrottledLog::new(&source.name);
    create(client, &source.name, &membership.spec, &log).await?;
    eprintln!(
        "sink {}: reading changes from {}",
        source.name, source.keyspace
    );
    let member = Arc::new(Member {
        client: client.clone(),
        source: source.clone(),
        batch: membership.batch,
        answer_within: membership.timeout + ANSWER_MARGIN,
        destination,
        cluster_log: log,
        destination_log: ThrottledLog::new(&source.name),
    });
    let mut pulls = JoinSet::new();
    for _ in 0..PULLS {
        pulls.spawn(Arc::clone(&member).serve());
    }
    pulls
        .join_next()
        .await
        .context("internal error: no pull task is running")??
}

async fn create(
    client: &Client,
    name: &str,
    spec: &ConsumerSpec,
    log: &ThrottledLog,
) -> anyhow::Result<()> {
    loop {
        match client.create_consumer(name, spec).await {
            Err(error) if may_pass(&error) => {
                log.warn(&format!("retrying after an error: {error}"));
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) if error.reason() == "CONSUMER_EXISTS" => bail!(
                "a consumer with this name already exists with different settings: rename the \
                 sink, or delete the consumer and its position with `hansa consumer delete`"
            ),
            outcome => return outcome.context("cannot create the sink's consumer"),
        }
    }
}

struct Member<C> {
    client: Client,
    source: Source,
    batch: u32,
    answer_within: Duration,
    destination: C,
    /// A log for each side, so that the troubles of one do not hide those of the other.
    cluster_log: ThrottledLog,
    destination_log: ThrottledLog,
}

impl<C: Destination> Member<C> {
    async fn serve(self: Arc<Self>) -> anyhow::Result<()> {
        let consumer = self
            .client
            .consumer(&self.source.keyspace, &self.source.name);
        let mut consumer = consumer.answer_within(self.answer_within);
        loop {
            let deliveries = match consumer.pull(self.batch, WAIT).await {
                Ok(deliveries) if deliveries.is_empty() => continue,
                Ok(deliveries) => deliveries,
                Err(error) => {
                    self.bear(error).await?;
                    continue;
                }
            };
            let outcome = self.destination.deliver(deliveries).await;
            if let (Some(first), None) = (outcome.failed.first(), &outcome.end) {
                let (count, why) = (outcome.failed.len(), &first.why);
                self.destination_log
                    .warn(&format!("delivery failed for {count} change(s): {why}"));
            }
            match consumer.ack(outcome.done, outcome.failed).await {
                Ok(lost) if lost.is_empty() => {}
                Ok(_) => self.cluster_log.warn(
                    "an acknowledgment arrived too late: its changes will be delivered again",
                ),
                Err(error) => self.bear(error).await?,
            }
            if let Some(end) = outcome.end {
                return Err(end);
            }
            if !outcome.rest.is_zero() {
                tokio::time::sleep(outcome.rest).await;
            }
        }
    }

    /// Pauses after an error that may pass. Nothing has to be repeated: what was not answered comes again.
    async fn bear(&self, error: hansa_client::Error) -> anyhow::Result<()> {
        if !may_pass(&error) {
            return Err(error.into());
        }
        self.cluster_log
            .warn(&format!("retrying after an error: {error}"));
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}
