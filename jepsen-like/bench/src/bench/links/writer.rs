//! Sends puts of new keys, and keeps the result of each.
//!
//! The open loop of `load.rs` has a fixed number of clients, which would limit an overload and prolong it. Here, every put has its own task.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hansa_client::{Applied, Client, Consistency};
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, sleep_until};

use super::{BULK, Case, ORDERS};
use crate::bench::figures::{Tally, Window};
use crate::bench::mix::Kind;
use crate::bench::peer::DEADLINE;
use crate::bench::{ALL_REGIONS, Row};

/// The unmeasured start of a load, in which connections, ballots and windows are established.
const WARM_UP: Duration = Duration::from_secs(1);

/// The result of one put.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// The time at which the put was due.
    pub(super) from: Instant,
    pub(super) to: Instant,
    pub(super) outcome: Result<(), String>,
}

/// The latencies and failures of the puts that were due in a window, and the rate of the puts that succeeded in it.
pub(super) fn summarize(samples: &[Sample], window: Window) -> Result<Row> {
    let mut tally = Tally::default();
    for it in samples {
        let what = (Kind::Insert, Level::Strong);
        tally.note(what, it.from, it.to, it.outcome.clone(), window);
    }
    let seconds = (window.end - window.begin).as_secs_f64();
    let mut rows = tally.rows(ALL_REGIONS, None, seconds);
    rows.pop().context("no put was sent")
}

/// The key of a writer's put with this number.
pub(super) fn key(number: u64) -> String {
    format!("row-{number}")
}

#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// An open loop with this many evenly spaced puts per second.
    Rate(f64),
    /// A closed loop with this many puts in flight.
    InFlight(usize),
}

/// One application. Its clients retry as the SDK does by default.
#[derive(Clone)]
pub(super) struct Writer {
    clients: Arc<[Client]>,
    is_bulk: bool,
    value_bytes: usize,
    next_number: Arc<AtomicU64>,
    generator: Handle,
}

/// A load in progress. Dropping it stops it.
pub(super) struct Running {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Vec<Sample>>,
}

impl Running {
    /// Stops sending at once. The returned task ends with the last reply.
    pub(super) fn stop(self) -> JoinHandle<Vec<Sample>> {
        drop(self.stop);
        self.task
    }
}

impl Case<'_> {
    /// Connects to a node, on the generator's runtime.
    pub(super) async fn connect(&self, node: NodeIndex) -> Result<Client> {
        let builder = Client::builder().endpoint_anywhere(self.target.cluster().url(node));
        Ok(self
            .generator
            .spawn(builder.deadline(DEADLINE).build())
            .await??)
    }

    /// Returns a writer of strong puts that uses these nodes in turn.
    pub(super) async fn writer(
        &self,
        nodes: Range<NodeIndex>,
        value_bytes: usize,
    ) -> Result<Writer> {
        let mut clients = Vec::new();
        for node in nodes {
            clients.push(self.connect(node).await?);
        }
        Ok(Writer {
            clients: clients.into(),
            is_bulk: false,
            value_bytes,
            next_number: Arc::default(),
            generator: self.generator.clone(),
        })
    }
}

impl Writer {
    /// Makes the puts eventual, and sends them to the other keyspace.
    pub(super) fn into_bulk(self) -> Writer {
        Writer {
            is_bulk: true,
            ..self
        }
    }

    /// Starts to send up to `count` puts.
    fn spawn(
        &self,
        pace: Pace,
        count: u64,
        stopped: impl Future<Output: Send> + Send + 'static,
    ) -> JoinHandle<Vec<Sample>> {
        let writer = self.clone();
        self.generator.spawn(async move {
            let (began, mut puts, mut samples) = (Instant::now(), JoinSet::new(), Vec::new());
            let send = async {
                for sent in 0..count {
                    let mut due = began;
                    match pace {
                        Pace::Rate(rate) => {
                            due += Duration::from_secs_f64(sent as f64 / rate);
                            sleep_until(due.into()).await;
                        }
                        Pace::InFlight(most) => {
                            if puts.len() >= most {
                                samples.extend(puts.join_next().await.and_then(Result::ok));
                            }
                            due = Instant::now();
                        }
                    }
                    puts.spawn(writer.clone().put(due));
                }
            };
            tokio::select! {
                _ = stopped => {}
                () = send => {}
            }
            samples.extend(puts.join_all().await);
            samples
        })
    }

    async fn put(self, from: Instant) -> Sample {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let client = &self.clients[number as usize % self.clients.len()];
        let (keyspace, level) = match self.is_bulk {
            true => (BULK, Consistency::Eventual),
            false => (ORDERS, Consistency::Strong),
        };
        // Compression must not shrink the load.
        let mut value = vec![0; self.value_bytes];
        rand::fill(&mut value[..]);
        let written = client.put(keyspace, key(number), value).level(level).await;
        Sample {
            from,
            to: Instant::now(),
            outcome: written.map(drop).map_err(|it| match it.applied() {
                Applied::No => it.reason().to_owned(),
                _ => format!("{} (maybe applied)", it.reason()),
            }),
        }
    }

    /// Sends puts until the result is stopped.
    pub(super) fn start(&self, pace: Pace) -> Running {
        let (stop, stopped) = oneshot::channel();
        let task = self.spawn(pace, u64::MAX, stopped);
        Running { stop, task }
    }

    /// Sends this number of puts, and fails unless all succeed.
    pub(super) async fn write(&self, pace: Pace, count: u64) -> Result<()> {
        for sample in self
            .spawn(pace, count, std::future::pending::<()>())
            .await?
        {
            let outcome = sample.outcome.map_err(anyhow::Error::msg);
            outcome.context("cannot write the bulk data")?;
        }
        Ok(())
    }

    /// Sends puts for a warm-up and then for this time.
    pub(super) async fn measure(&self, pace: Pace, time: Duration) -> Result<Row> {
        let (running, begin) = (self.start(pace), Instant::now() + WARM_UP);
        sleep(WARM_UP + time).await;
        let end = Instant::now();
        summarize(&running.stop().await?, Window { begin, end })
    }
}
