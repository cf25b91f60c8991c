//! Offers three times the capacity of the links or of the CPU, and measures the successful writes and the time back to normal latency.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;
use tokio::time::sleep;

use super::writer::{Pace, Sample, Writer, summarize};
use super::{Case, HOME, LARGE_BYTES, ROUND_TRIP, SMALL_BYTES};
use crate::bench::Row;
use crate::bench::bars::Bar;
use crate::bench::figures::Window;
use crate::bench::machine::CpuTimes;

/// The overload is this many times the capacity. The normal load is the peak divided by this number.
const FACTOR: f64 = 3.0;
/// The smallest rate of successful writes during the overload, in percent of the peak.
const SUCCESSES_MIN: f64 = 80.0;
/// The longest time back to normal latency, in seconds.
const RECOVERY_MAX: f64 = 5.0;
/// The puts in flight with which the peak of the CPU is searched.
const CPU_IN_FLIGHT: [usize; 2] = [512, 1536];
/// The same for a link, as multiples of the values that it carries in a round trip.
const LINK_IN_FLIGHT: [f64; 2] = [2.0, 4.0];
/// Latency is normal in a slice of this length if at most one put in ten fails or is slow.
const SLICE: Duration = Duration::from_millis(500);

/// The result of one overload.
#[derive(Debug, Serialize)]
pub(super) struct Overload {
    case: String,
    peak_per_second: f64,
    offered_per_second: f64,
    /// The normal load before the overload, and the overload.
    normal: Row,
    during: Row,
    /// The fraction of one core that the generator used during the overload. Near 1, it cannot keep its rate.
    generator_busy: f64,
    /// Infinite if latency was not normal at the end of the measurement.
    recovery_seconds: f64,
}

impl Overload {
    pub(super) fn line(&self) -> String {
        format!(
            "{}: peak {:.0} puts/s; of {:.0} puts/s, {:.0} succeeded, failures {:?}; generator CPU {:.0}%; normal after {:.1} s\n",
            self.case,
            self.peak_per_second,
            self.offered_per_second,
            self.during.per_second,
            self.during.reasons,
            self.generator_busy * 100.0,
            self.recovery_seconds
        )
    }

    pub(super) fn bars(&self) -> [Bar; 2] {
        let name = |figure| format!("{}: {figure}", self.case);
        let successes = 100.0 * self.during.per_second / self.peak_per_second;
        [
            Bar::at_least(
                &name("successes relative to the peak"),
                SUCCESSES_MIN,
                "%",
                successes,
            ),
            Bar::at_most(
                &name("back to normal latency"),
                RECOVERY_MAX,
                "s",
                self.recovery_seconds,
            ),
        ]
    }
}

impl Case<'_> {
    /// Overloads the links if they have a limit, and otherwise the CPU.
    pub(super) async fn overload(&self) -> Result<Overload> {
        if let Some(capacity) = self.values_per_second() {
            let in_flight =
                LINK_IN_FLIGHT.map(|it| (it * capacity * ROUND_TRIP.as_secs_f64()).ceil() as usize);
            return self
                .overload_with(self.writer(HOME..HOME + 1, LARGE_BYTES).await?, in_flight)
                .await;
        }
        let writer = self
            .writer(0..self.target.layout().nodes(), SMALL_BYTES)
            .await?;
        let status = std::fs::read_to_string("/proc/self/status")?;
        let cores = status
            .lines()
            .find_map(|it| it.strip_prefix("Cpus_allowed_list:"));
        let cores = cores.context("cannot read the allowed cores")?.trim();
        let (first, last) = (
            cores.split([',', '-']).next(),
            cores.rsplit([',', '-']).next(),
        );
        let (first, last) = first
            .zip(last)
            .filter(|(a, b)| a != b)
            .context("this part needs two cores")?;
        for node in self.target.cluster().process_ids() {
            pin(node, last)?;
        }
        pin(std::process::id(), first)?;
        let overload = self.overload_with(writer, CPU_IN_FLIGHT).await;
        pin(std::process::id(), cores)?;
        overload
    }

    async fn overload_with(&self, writer: Writer, in_flight: [usize; 2]) -> Result<Overload> {
        let mut peak: f64 = 0.0;
        for count in in_flight {
            peak = peak.max(
                writer
                    .measure(Pace::InFlight(count), self.time / 2)
                    .await?
                    .per_second,
            );
        }
        ensure!(peak > 0.0, "no put succeeded in the search for the peak");
        let usual = Pace::Rate(peak / FACTOR);
        let normal = writer.measure(usual, self.time / 2).await?;
        let p99_ms = normal
            .p99_ms
            .context("no put of the normal load succeeded")?;
        let offered = FACTOR * self.values_per_second().unwrap_or(peak);
        let (begin, cpu_before) = (Instant::now(), CpuTimes::read(&[]));
        let burst = writer.start(Pace::Rate(offered));
        sleep(self.time).await;
        let (end, cpu) = (Instant::now(), CpuTimes::read(&[]).since(&cpu_before));
        // The unanswered puts of the overload continue, with their retries.
        let (burst, after) = (burst.stop(), writer.start(usual));
        sleep(self.time).await;
        let slow = Duration::from_secs_f64(p99_ms / 1e3) + ROUND_TRIP;
        Ok(Overload {
            case: self.name.to_owned(),
            peak_per_second: peak,
            offered_per_second: offered,
            normal,
            recovery_seconds: recovery_seconds(after.stop().await?, slow, self.time),
            during: summarize(&burst.await?, Window { begin, end })?,
            generator_busy: cpu.generator / (end - begin).as_secs_f64(),
        })
    }
}

/// Restricts all threads of a process to these cores.
fn pin(process: u32, cores: &str) -> Result<()> {
    let mut command = Command::new("taskset");
    command.args([
        "--all-tasks",
        "--cpu-list",
        "--pid",
        cores,
        &process.to_string(),
    ]);
    let output = command
        .output()
        .context("cannot run taskset: install util-linux")?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// The end of the last slice without normal latency, relative to the first of these puts, which were sent for the time `watched`.
fn recovery_seconds(mut samples: Vec<Sample>, slow: Duration, watched: Duration) -> f64 {
    samples.sort_by_key(|it| it.from);
    let Some(begin) = samples.first().map(|it| it.from) else {
        return f64::INFINITY;
    };
    let number = |it: &Sample| (it.from - begin).div_duration_f64(SLICE) as u32;
    let is_abnormal = |slice: &&[Sample]| {
        let bad = slice
            .iter()
            .filter(|it| it.outcome.is_err() || it.to - it.from > slow);
        bad.count() * 10 > slice.len()
    };
    let last = samples
        .chunk_by(|a, b| number(a) == number(b))
        .rfind(is_abnormal);
    match last.map_or(Duration::ZERO, |it| SLICE * (number(&it[0]) + 1)) {
        time if time < watched => time.as_secs_f64(),
        _ => f64::INFINITY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_ends_with_the_last_slice_that_has_many_slow_or_failed_puts() {
        let (begin, ms) = (Instant::now(), Duration::from_millis);
        let recovery = |slow: std::ops::Range<u64>, failed: std::ops::Range<u64>| {
            let samples = (0..3000).rev().map(|at| Sample {
                from: begin + ms(at),
                to: begin + ms(at + if slow.contains(&at) { 300 } else { 100 }),
                outcome: if failed.contains(&at) {
                    Err("OVERLOADED".to_owned())
                } else {
                    Ok(())
                },
            });
            recovery_seconds(samples.collect(), ms(200), ms(3000))
        };
        assert_eq!(recovery(0..0, 2000..2010), 0.0);
        assert_eq!(recovery(0..700, 0..0), 1.0);
        assert_eq!(recovery(0..700, 1600..1700), 2.0);
        assert_eq!(recovery(2800..3000, 0..0), f64::INFINITY);
    }
}
