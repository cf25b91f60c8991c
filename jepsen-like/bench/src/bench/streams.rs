//! Measures change stream latency and replay rate on one node each of Hansa, etcd and Redis.
//!
//! `streams/readers.rs` implements the writer and the readers for each database.

mod readers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::readers::Writer;
use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::peer::{Database, Peer, Setup};

/// A generous timeout for every step.
const PATIENCE: Duration = Duration::from_secs(120);
/// The pause between two puts, so that readers are waiting again: the time per reader, and the minimum.
const PAUSE: [Duration; 2] = [Duration::from_micros(200), Duration::from_millis(3)];
/// The number of concurrent puts while the history is written.
const AT_ONCE: usize = 256;
/// The number of times that the history is replayed.
const REPLAYS: usize = 3;
/// The run with all readers makes one put for this many puts of the run with one reader.
const FEWER: usize = 50;

/// The parameters of the benchmark.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Streams {
    /// Puts that one reader waits for.
    pub puts: usize,
    /// Readers that wait for the same put.
    pub readers: usize,
    /// Changes that are replayed.
    pub replayed: usize,
}

/// The results of one database. Times are in milliseconds from sending a put.
#[derive(Clone, Debug, Serialize)]
pub struct Measured {
    /// Until the put's reply: p50 and p99.
    pub answer_ms: [f64; 2],
    /// Until a single reader receives the change: p50 and p99.
    pub change_ms: [f64; 2],
    /// Until the last of all readers receives the change: p50.
    pub last_reader_ms: f64,
    /// Changes replayed from history per second; not measured for Redis.
    pub replayed_per_second: Option<f64>,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the programs.
    pub facts: Facts,
    /// The parameters of the benchmark.
    pub streams: Streams,
    /// The results of each database, by name.
    pub measured: BTreeMap<&'static str, Measured>,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

impl Document {
    /// A line for each database.
    #[must_use]
    pub fn text(&self) -> String {
        let line = |(name, it): (&&str, &Measured)| {
            let replay = it
                .replayed_per_second
                .map(|it| format!("; replay {it:.0}/s"));
            let ([answer, answer_p99], [change, change_p99]) = (it.answer_ms, it.change_ms);
            format!(
                "{name:<6}put answered p50 {answer:.2}, p99 {answer_p99:.2} ms; delivered p50 {change:.2}, p99 \
                 {change_p99:.2} ms; to the last of {} readers {:.1} ms{}\n",
                self.streams.readers,
                it.last_reader_ms,
                replay.unwrap_or_default()
            )
        };
        self.measured.iter().map(line).collect()
    }
}

/// Measures one database after the other.
///
/// # Errors
/// When a database does not start, rejects a request, or does not deliver a change.
pub async fn measure(
    setup: &Setup,
    facts: Facts,
    databases: &[Database],
    streams: Streams,
) -> Result<Document> {
    let mut measured = BTreeMap::new();
    for database in databases {
        let folder = tempfile::tempdir()?;
        let peer = Peer::start(*database, setup, folder.path()).await?;
        let outcome = of_peer(&peer, streams).await;
        peer.stop().await;
        measured.insert(database.name(), outcome.context(database.name())?);
    }
    Ok(Document {
        version: VERSION,
        facts,
        streams,
        bars: bars(&measured),
        measured,
    })
}

/// The performance targets whose databases were measured.
fn bars(measured: &BTreeMap<&str, Measured>) -> Vec<Bar> {
    let [ours, etcd, redis] =
        [Database::Hansa, Database::Etcd, Database::Redis].map(|it| measured.get(it.name()));
    let Some(ours) = ours else {
        return Vec::new();
    };
    let replay = etcd.and_then(|it| Some(ours.replayed_per_second? / it.replayed_per_second?));
    let [p50, p99] = [0, 1].map(|at| ours.change_ms[at] / ours.answer_ms[at]);
    let to_etcd = etcd.map(|it| ours.change_ms[1] / it.change_ms[1]);
    let to_redis = redis.map(|it| ours.last_reader_ms / it.last_reader_ms);
    let mut bars = vec![
        Bar::at_most("p50 of a change to the put's answer", 1.5, "times", p50),
        Bar::at_most("p99 of a change to the put's answer", 1.5, "times", p99),
        Bar::at_most("p99 of a change to etcd's", 1.0, "times", to_etcd),
        Bar::at_most("the last reader to that of Redis", 2.0, "times", to_redis),
        Bar::at_least("replay to etcd's", 3.0, "times", replay),
    ];
    bars.retain(|bar| bar.measured.is_some());
    bars
}

async fn of_peer(peer: &Peer, streams: Streams) -> Result<Measured> {
    let writer = Writer::connect(peer).await?;
    let (answers, changes) = tell(&writer, 1, streams.puts).await?;
    let (_, last) = tell(&writer, streams.readers, streams.puts.div_ceil(FEWER)).await?;
    Ok(Measured {
        answer_ms: percentiles(answers),
        change_ms: percentiles(changes),
        last_reader_ms: percentiles(last)[0],
        replayed_per_second: replay(&writer, streams.replayed).await?,
    })
}

fn percentiles(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort_unstable();
    [50, 99].map(|it| {
        times
            .get(times.len() * it / 100)
            .map_or(f64::NAN, |it| it.as_secs_f64() * 1e3)
    })
}

/// Sends puts sequentially. Returns the time until each reply, and until the last reader received the change.
async fn tell(
    writer: &Writer,
    readers: usize,
    puts: usize,
) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let ((to, mut told), mut tasks) = (mpsc::unbounded_channel(), JoinSet::new());
    for mut reader in writer.readers(readers).await? {
        let to = to.clone();
        tasks.spawn(async move {
            while to.send(reader.next().await.map(|_| Instant::now())).is_ok() {}
        });
    }
    let (mut answers, mut changes) = (Vec::new(), Vec::new());
    for number in 0..puts {
        sleep((PAUSE[0] * readers as u32).max(PAUSE[1])).await;
        let (mut last, sent) = (Instant::now(), Instant::now());
        writer.put(format!("told/{readers}/{number}")).await?;
        answers.push(sent.elapsed());
        for _ in 0..readers {
            let at = timeout(PATIENCE, told.recv()).await.ok().flatten();
            last = last.max(at.context("a change was not delivered to a reader")??);
        }
        changes.push(last - sent);
    }
    Ok((answers, changes))
}

async fn replay(writer: &Writer, changes: usize) -> Result<Option<f64>> {
    let Some(begin) = writer.mark().await? else {
        return Ok(None);
    };
    let puts = stream::iter(0..changes).map(|it| writer.put(format!("replayed/{it}")));
    puts.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    let mut rates = Vec::new();
    for _ in 0..REPLAYS {
        let (began, mut told) = (Instant::now(), 0);
        let mut reader = writer.reader_from(&begin).await?;
        while told < changes {
            told += timeout(PATIENCE, reader.next())
                .await
                .context("history ends early")??;
        }
        rates.push(changes as f64 / began.elapsed().as_secs_f64());
    }
    Ok(Some(median(rates.into_iter())))
}
