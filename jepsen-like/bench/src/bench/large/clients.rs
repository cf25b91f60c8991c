//! The clients that load a data set and send the measured requests.
//!
//! All clients run on the calling thread. Each client sends its next request when it receives a reply. A failed
//! request or a missing row fails the whole measurement.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use hansa_client::Consistency;
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::random::Random;
use tokio::time::sleep;

use super::connection::{Connection, write_batch};
use super::plan::{Database, Distribution, LoadWith, Workload};
use super::results::{CACHED_GET, Measurement, Operation, STRONG_GET, STRONG_PUT};
use super::rows::{PARTITION_ROWS, Rows};
use super::server::Server;
use crate::bench::figures::{Tally, Window};
use crate::bench::keys::{Keys, Share};
use crate::bench::mix::Kind;
use crate::bench::{ALL_REGIONS, machine};

/// The pause between two requests of a probe, so that the probes add little load.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// The row that the probe of a cached key reads.
const CACHED_ROW: u64 = 0;
/// The most bytes of values in one batch write. With its keys, the batch stays below Hansa's limit of 4 MiB.
const BATCH_BYTES_MAX: usize = 3 << 20;

/// Writes all rows, and counts them in `written`.
pub(super) async fn load(
    server: &Server<'_>,
    rows: &Rows,
    with: LoadWith,
    written: &Cell<u64>,
) -> Result<()> {
    let (batch_rows, clients) = match (server.database, with) {
        (Database::Hansa, LoadWith::Batch) => (
            (BATCH_BYTES_MAX / rows.value_bytes.max(1)).clamp(1, 1000) as u64,
            4,
        ),
        (Database::Hansa, LoadWith::Put) => (1, 1000),
        (Database::Hansa, LoadWith::Atomic) => (PARTITION_ROWS, 40),
        (Database::Mongodb, _) => (1000, 4),
    };
    let next = &Cell::new(0);
    let client = |mut connection: Connection| async move {
        while next.get() < rows.count {
            let end = rows.count.min(next.get() + batch_rows);
            let start = next.replace(end);
            match (&connection, with) {
                (Connection::Hansa(client), LoadWith::Batch) => {
                    write_batch(client, start..end, rows).await?
                }
                _ => connection.insert(start..end, rows).await?,
            }
            written.set(written.get() + end - start);
        }
        anyhow::Ok(())
    };
    let connections = server.connect(clients).await?;
    run_all(connections.into_iter().map(client)).await
}

/// Runs futures concurrently, and returns at the first error.
async fn run_all(futures: impl Iterator<Item = impl Future<Output = Result<()>>>) -> Result<()> {
    let running: FuturesUnordered<_> = futures.collect();
    running.try_collect::<Vec<()>>().await.map(drop)
}

/// The requests of one measurement.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) workload: Workload,
    pub(super) clients: usize,
    /// Whether three more clients measure the latency of a cached key, of strong gets and of strong puts.
    pub(super) probes: bool,
    pub(super) seconds: f64,
}

/// Sends requests for the keys of one distribution.
pub(super) struct Generator<'a> {
    rows: &'a Rows,
    distribution: Distribution,
    keys: Keys,
    /// Continues across measurements. A repeated sequence of keys would be served from the cache.
    random: RefCell<Random>,
}

impl<'a> Generator<'a> {
    pub(super) fn new(rows: &'a Rows, distribution: Distribution, seed: u64) -> Generator<'a> {
        Generator {
            rows,
            distribution,
            keys: Keys::new(rows.count, distribution.skew(), Share::All, (0, 1)),
            random: RefCell::new(Random::new(seed)),
        }
    }

    pub(super) async fn measure(
        &self,
        server: &Server<'_>,
        traffic: Traffic,
    ) -> Result<Measurement> {
        let operations = &traffic.workload.operations()?;
        let probes: &[Operation] = match traffic.probes {
            true => &[CACHED_GET, STRONG_GET, STRONG_PUT],
            false => &[],
        };
        let connections = server.connect(traffic.clients).await?;
        let probe_connections = server.connect(probes.len()).await?;

        let blocking_before = server.blocking_reads().await?;
        let reads_before = server.reads()?.total()?;
        let written_before = server.written_bytes()?;
        let server_cpu_before = server.cpu_seconds()?;
        let own_cpu_before = machine::cpu_of_thread();
        let begin = Instant::now();
        let window = Window {
            begin,
            end: begin + Duration::from_secs_f64(traffic.seconds),
        };

        let tally = &RefCell::new(Tally::default());
        let probe_tally = &RefCell::new(Tally::default());
        let sent = &Cell::new(0_u64);
        let client = |(mut connection, probe): (Connection, Option<Operation>)| async move {
            let tally = if probe.is_some() { probe_tally } else { tally };
            while Instant::now() < window.end {
                let kind = operations.draw(&mut self.random.borrow_mut());
                let operation = probe.unwrap_or((kind, Level::Eventual));
                let row = match probe {
                    Some(CACHED_GET) => CACHED_ROW,
                    _ => self.keys.draw(&mut self.random.borrow_mut()),
                };
                let from = Instant::now();
                self.send(&mut connection, operation, row).await?;
                let to = Instant::now();
                tally.borrow_mut().note(operation, from, to, Ok(()), window);
                sent.set(sent.get() + 1);
                if probe.is_some() {
                    sleep(PROBE_PAUSE).await;
                }
            }
            anyhow::Ok(())
        };
        let plain = connections.into_iter().map(|connection| (connection, None));
        let probing = probe_connections
            .into_iter()
            .zip(probes.iter().copied().map(Some));
        run_all(plain.chain(probing).map(client)).await?;

        let own_cpu = machine::cpu_of_thread().saturating_sub(own_cpu_before);
        let generator_busy = own_cpu.as_secs_f64() / begin.elapsed().as_secs_f64();
        let server_cpu = server.cpu_seconds()? - server_cpu_before;
        let written_bytes = server.written_bytes()?.saturating_sub(written_before);
        let reads = server.reads()?.since(reads_before)?;
        let blocking = server.blocking_reads().await?;
        let per_operation = |total: f64| total / sent.get().max(1) as f64;
        let (tally, probe_tally) = (tally.take(), probe_tally.take());
        Ok(Measurement {
            workload: traffic.workload,
            distribution: self.distribution,
            clients: traffic.clients,
            per_second: tally.ended() as f64 / traffic.seconds,
            operations: tally.rows(ALL_REGIONS, None, traffic.seconds),
            probes: probe_tally.rows(ALL_REGIONS, None, traffic.seconds),
            reads_per_op: per_operation(reads.calls as f64),
            read_bytes_per_op: per_operation(reads.bytes as f64),
            blocking_reads: blocking.map(|now| now - blocking_before.unwrap_or(0.0)),
            written_bytes,
            server_cpu_us_per_op: per_operation(server_cpu * 1e6),
            generator_busy,
        })
    }

    async fn send(
        &self,
        connection: &mut Connection,
        operation: Operation,
        row: u64,
    ) -> Result<()> {
        let (kind, level) = operation;
        let level = match level {
            Level::Strong => Consistency::Strong,
            Level::Eventual | Level::Session => Consistency::Eventual,
        };
        let (found_bytes, expected_rows) = match kind {
            Kind::Get => (connection.get(row, level).await?, 1),
            Kind::Scan => {
                let limit = 1 + self.below(PARTITION_ROWS) as u32;
                (connection.scan(row, limit).await?, limit as usize)
            }
            Kind::Put => {
                // MongoDB skips a write that does not change the value.
                let value = self.rows.value(self.below(self.rows.count));
                return connection.put(row, value, level).await;
            }
            Kind::Insert => {
                let row = self.rows.new_row();
                return connection.insert(row..row + 1, self.rows).await;
            }
            other => bail!("this benchmark has no {} operation", other.name()),
        };
        let expected_bytes = expected_rows * self.rows.value_bytes;
        ensure!(
            found_bytes == expected_bytes,
            "a {} at row {row} returned {found_bytes} bytes instead of {expected_bytes}",
            kind.name()
        );
        Ok(())
    }

    fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }
}
