//! Sends one request from all clients at once, checks the replies, and measures the node meanwhile.

use std::slice;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::{Client, Consistency};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::BOUND_BYTES;
use super::connection::{Connection, Outcome, Request};
use crate::cluster::process::Memory;

const CLIENTS: usize = 32;

pub(super) const SMALL_KEYSPACE: &str = "small";

/// The deadline and the connect timeout of the small client. The test prints its latency but does not check it, because the node may be
/// unoptimized and the machine busy.
pub(super) const SMALL_DEADLINE: Duration = Duration::from_secs(50);
const SMALL_PAUSE: Duration = Duration::from_millis(20);

const SAMPLE_EVERY: Duration = Duration::from_millis(5);

/// At this size a wave is abandoned, before the node can exhaust the machine.
const ABANDON_BYTES: u64 = 2 * BOUND_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Success,
    /// The request is rejected for its contents.
    Rejection,
    /// The request is rejected for its credentials or its contents.
    AnyRejection,
    Either,
}

/// Fails if an outcome is wrong. Returns whether any client got the expected outcome.
fn check(outcomes: &[Outcome], expected: Expected) -> Result<bool> {
    let mut is_confirmed = false;
    for outcome in outcomes {
        match (outcome, expected) {
            (Outcome::Success(_), Expected::Success | Expected::Either)
            | (
                Outcome::Rejected(_),
                Expected::Rejection | Expected::AnyRejection | Expected::Either,
            )
            | (Outcome::Denied(_), Expected::AnyRejection | Expected::Either) => {
                is_confirmed = true
            }
            // A node may close a connection instead of reading a body that it rejects.
            (Outcome::Retryable(_), _)
            | (
                Outcome::Broken(_),
                Expected::Rejection | Expected::AnyRejection | Expected::Either,
            ) => {}
            _ => bail!("VIOLATED replies_are_expected: {}", outcome.describe()),
        }
    }
    Ok(is_confirmed)
}

/// The connections of the clients of one call.
#[derive(Default)]
pub(super) struct Clients(Vec<Connection>);

impl Clients {
    /// Sends a wave. If all clients are told to retry, one client repeats the request alone.
    pub(super) async fn send(&mut self, request: &Request, expected: Expected) -> Result<()> {
        self.0.resize_with(CLIENTS, Connection::default);
        let (mut tasks, mut outcomes) = (JoinSet::new(), Vec::new());
        for mut connection in self.0.drain(..) {
            let request = request.clone();
            tasks.spawn(async move {
                let outcome = connection.send(&request).await;
                (connection, outcome)
            });
        }
        while let Some(ended) = tasks.join_next().await {
            let (connection, outcome) = ended?;
            self.0.push(connection);
            outcomes.push(outcome);
        }
        if !check(&outcomes, expected)? {
            let alone = self.0[0].persist(request).await;
            ensure!(
                check(slice::from_ref(&alone), expected)?,
                "VIOLATED replies_are_expected: the request also fails alone: {}",
                alone.describe()
            );
        }
        Ok(())
    }
}

/// Measures the anonymous memory of a process.
pub(super) struct Gauge {
    process: u32,
    high_water: u64,
    /// The most resident pages of files in any sample, in bytes.
    files: u64,
}

impl Gauge {
    pub(super) fn new(process: u32) -> Result<Gauge> {
        let memory = Memory::of(process)?;
        Ok(Gauge {
            process,
            high_water: memory.high_water,
            files: memory.files,
        })
    }

    /// Returns the current bytes, or the kernel's high-water mark without file pages if that has risen since the last sample.
    pub(super) fn read(&mut self) -> Result<u64> {
        let memory = Memory::of(self.process)?;
        self.files = self.files.max(memory.files);
        if memory.high_water <= self.high_water {
            return Ok(memory.anonymous);
        }
        self.high_water = memory.high_water;
        Ok(memory
            .anonymous
            .max(memory.high_water.saturating_sub(self.files)))
    }
}

pub(super) async fn small_requests(client: &Client) -> Result<()> {
    let put = client.put(SMALL_KEYSPACE, "key", "value");
    put.level(Consistency::Eventual)
        .deadline(SMALL_DEADLINE)
        .await?;
    let get = client.get(SMALL_KEYSPACE, "key");
    let got = get
        .level(Consistency::Eventual)
        .deadline(SMALL_DEADLINE)
        .await?;
    ensure!(
        got.bytes().is_some(),
        "the get did not find the row of the put"
    );
    Ok(())
}

/// Runs the small client until it is notified, and returns the longest time of a put and a get.
async fn run_small(client: &Client, stop: &Notify) -> Result<Duration> {
    let mut slowest = Duration::ZERO;
    loop {
        let began = Instant::now();
        let served = small_requests(client).await;
        served.context("VIOLATED small_client_is_served")?;
        slowest = slowest.max(began.elapsed());
        if timeout(SMALL_PAUSE, stop.notified()).await.is_ok() {
            return Ok(slowest);
        }
    }
}

/// Updates `peak` until the wave must be abandoned, or the node has exited.
async fn watch(gauge: &mut Gauge, peak: &mut u64) {
    while let Ok(bytes) = gauge.read() {
        *peak = bytes.max(*peak);
        if bytes >= ABANDON_BYTES {
            return;
        }
        sleep(SAMPLE_EVERY).await;
    }
}

/// Runs a wave together with the small client. Returns the node's peak memory, and the small client's longest time or a violation.
pub(super) async fn measure(
    wave: impl Future<Output = Result<()>>,
    small: &Client,
    gauge: &mut Gauge,
) -> (u64, Result<Duration>) {
    let (stop, mut peak) = (Notify::new(), 0);
    let load = async {
        let wave = async {
            let sent = wave.await;
            stop.notify_one();
            sent
        };
        let (sent, served) = tokio::join!(wave, run_small(small, &stop));
        sent.and(served)
    };
    let result = tokio::select! {
        result = load => Some(result),
        () = watch(gauge, &mut peak) => None,
    };
    let checked = gauge.read().and_then(|bytes| {
        peak = peak.max(bytes);
        ensure!(
            peak <= BOUND_BYTES,
            "VIOLATED memory_is_bounded: the node used at least {} MiB",
            peak >> 20
        );
        result.context("the wave was abandoned")?
    });
    (peak, checked)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn wave_needs_one_expected_reply_and_allows_only_retryable_others() {
        let success = || Outcome::Success(Bytes::new());
        let retryable = || Outcome::Retryable(String::new());
        let rejected = || Outcome::Rejected(String::new());
        let broken = || Outcome::Broken(String::new());
        assert!(check(&[retryable(), success()], Expected::Success).unwrap());
        assert!(!check(&[retryable()], Expected::Success).unwrap());
        assert!(check(&[success(), rejected()], Expected::Success).is_err());
        assert!(check(&[success(), broken()], Expected::Success).is_err());
        assert!(check(&[broken(), rejected()], Expected::Rejection).unwrap());
        assert!(check(&[rejected(), success()], Expected::Rejection).is_err());
        let denied = || Outcome::Denied(String::new());
        assert!(check(&[denied()], Expected::Rejection).is_err());
        assert!(check(&[denied(), rejected()], Expected::AnyRejection).unwrap());
        assert!(check(&[denied(), success()], Expected::AnyRejection).is_err());
        assert!(check(&[Outcome::Fault(String::new())], Expected::Either).is_err());
    }
}
