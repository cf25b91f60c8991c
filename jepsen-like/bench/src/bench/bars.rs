//! The performance targets (*bars*) that a run of a few minutes can test, and their loads.
//!
//! The targets assume a median disk sync of at most [`SYNC_MAX_MS`]. On a slower disk, a missed target is reported as
//! undecided, unless it is a latency that misses by more than the disk can explain. With an injected sync latency, the
//! targets for uncontended strong writes grow by two syncs instead, and are always decided.
//!
//! Some targets are ratios to etcd under the same load in the same benchmark. They are undecided if etcd is not measured.

use std::time::Duration;

use anyhow::Result;
use hansa_jepsen_check::history::Level;
use serde::Serialize;
use tokio::runtime::Handle;

use super::driver_cpu::DriverCpu;
use super::gaps::{self, Fault, Loss};
use super::keys::Share;
use super::mix::{Kind, Mix, Weighted};
use super::{ALL_REGIONS, Bench, Database, Load, Run, Setup};

/// The targets apply if the median disk sync takes at most this long.
pub const SYNC_MAX_MS: f64 = 0.5;
/// The targets that need the long loads.
pub const NOT_DECIDED: [&str; 1] =
    ["memory and disk of a node with 1 M keys of 100 bytes (--bars-long)"];

/// The most disk syncs that can delay one operation. It waits for a few, and each can wait for a sync in progress.
const SYNCS_WAITED_MAX: f64 = 10.0;

/// The maximum median latency of a strong get above the link.
const GET_OVER_MS: f64 = 2.0;
/// The maximum median latency of a strong put or compare-and-set above the link.
const WRITE_OVER_MS: f64 = 3.0;
/// The syncs that such a write may take in addition if sync latency is injected.
const WRITE_SYNCS: f64 = 2.0;
/// The maximum difference between p99 and p50 of a strong operation.
const SPREAD_MS: f64 = 15.0;
/// The maximum median latency of a contended write, in round trips of the link.
const CONTENDED_TRIPS: f64 = 3.0;
/// The maximum median latency of an eventual get with one client.
const LOCAL_GET_MS: f64 = 0.15;
/// The maximum CPU time of all servers per eventual get, with 64 clients.
const LOCAL_GET_CPU_US: f64 = 50.0;
/// The minimum number of durable eventual puts per second, with 256 clients.
const LOCAL_PUTS: f64 = 20_000.0;
/// The maximum CPU time of all servers per eventual put, with 256 clients.
const LOCAL_PUT_CPU_US: f64 = 80.0;
/// The minimum throughput of eventual puts, relative to etcd.
const PUTS_PER_ETCD: f64 = 3.0;
/// The minimum throughput of strong puts without delay, relative to etcd.
const STRONG_PUTS_PER_ETCD: f64 = 1.5;
/// The maximum CPU time of all servers per strong put without delay, relative to an eventual put.
const STRONG_PUT_CPU_PER_EVENTUAL: f64 = 2.0;
/// The maximum CPU time of all servers per eventual or strong put, relative to etcd.
const PUT_CPU_PER_ETCD: f64 = 1.0 / 3.0;
/// The maximum median latency of a strong put above the link, relative to etcd in its leader's region.
const PUT_OVER_PER_ETCD: f64 = 1.0;

/// The maximum resident memory of a node after all [`MEMORY_KEYS`] keys were read.
const MEMORY_MB: f64 = 200.0;
/// The maximum disk usage of that node.
const DISK_MB: f64 = 200.0;
/// The number of keys for the memory and disk targets.
const MEMORY_KEYS: u64 = 1_000_000;
/// The time limit for reading those keys in all regions concurrently.
const MEMORY_WITHIN: Duration = Duration::from_secs(1800);
/// The number of clients per region that read those keys.
const MEMORY_CLIENTS: usize = 32;

/// The unit of latencies.
pub(super) const MS: &str = "ms";
/// The unit of comparisons with a peer.
const TIMES: &str = "times";

/// The number of clients per region in the strong loads.
const CLIENTS: usize = 8;
/// The number of keys in the strong loads. Fewer than one write in 400 then waits for another write to its key, so such
/// waits do not determine the 99th percentile.
const KEYS: u64 = 9000;
/// The fewest regions that keep a majority when one region is lost.
const FAILOVER_REGIONS_MIN: usize = 3;
/// The number of keys in the eventual loads.
const LOCAL_KEYS: u64 = 10_000;

const GET: &str = "strong get";
const PUT: &str = "strong put";
const CAS: &str = "strong cas";
const PUT_ELSEWHERE: &str = "strong put, written elsewhere before";
const CAS_ELSEWHERE: &str = "strong cas, written elsewhere before";
const CONTENDED: &str = "strong put, one key";
const LOCAL_GET_1: &str = "eventual get, 1 client";
const LOCAL_GET_64: &str = "eventual get, 64 clients";
const LOCAL_PUT_256: &str = "eventual put, 256 clients";
const STRONG_PUT_255: &str = "strong put, no delay, 255 clients";
const MEMORY: &str = "eventual get, 1 M keys, each once in each region";

/// Whether a target is met.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "verdict", rename_all = "lowercase")]
pub enum Verdict {
    /// The target is met.
    Met {
        /// The margin, in the unit of the target.
        by: f64,
    },
    /// The target is missed.
    Missed {
        /// The shortfall, in the unit of the target; `None` if no operation succeeded.
        by: Option<f64>,
    },
    /// The run does not show whether the target is met.
    Undecided {
        /// The reason.
        why: String,
    },
}

/// A performance target and its verdict.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Bar {
    /// The name of the measurement.
    pub name: String,
    /// Whether the bound is a maximum; otherwise it is a minimum.
    pub at_most: bool,
    /// The bound.
    pub bound: f64,
    /// The unit of the bound and of the measured value.
    pub unit: &'static str,
    /// The measured value, if there is one.
    pub measured: Option<f64>,
    /// The verdict.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// The limit that a measurement must meet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threshold {
    /// Whether `bound` is a maximum; otherwise it is a minimum.
    at_most: bool,
    bound: f64,
    unit: &'static str,
}

impl Threshold {
    pub(super) fn at_most(bound: f64, unit: &'static str) -> Threshold {
        Threshold {
            at_most: true,
            bound,
            unit,
        }
    }

    pub(super) fn at_least(bound: f64, unit: &'static str) -> Threshold {
        Threshold {
            at_most: false,
            bound,
            unit,
        }
    }
}

impl Bar {
    /// A maximum for a measurement that a slow disk does not excuse.
    pub(super) fn at_most(
        name: &str,
        bound: f64,
        unit: &'static str,
        measured: impl Into<Option<f64>>,
    ) -> Bar {
        let threshold = Threshold::at_most(bound, unit);
        Bar::new(name.to_owned(), threshold, measured.into(), None)
    }

    /// A minimum for a measurement that a slow disk does not excuse.
    pub(super) fn at_least(
        name: &str,
        bound: f64,
        unit: &'static str,
        measured: impl Into<Option<f64>>,
    ) -> Bar {
        let threshold = Threshold::at_least(bound, unit);
        Bar::new(name.to_owned(), threshold, measured.into(), None)
    }

    pub(super) fn new(
        name: String,
        threshold: Threshold,
        measured: Option<f64>,
        sync_ms: Option<f64>,
    ) -> Bar {
        Bar {
            verdict: verdict(threshold, measured, sync_ms),
            name,
            at_most: threshold.at_most,
            bound: threshold.bound,
            unit: threshold.unit,
            measured,
        }
    }

    /// The target and its verdict as one line of text.
    #[must_use]
    pub fn line(&self) -> String {
        let Bar { name, unit, .. } = self;
        let sign = if self.at_most { "<=" } else { ">=" };
        let asked = format!("{name} {sign} {:.2} {unit}", self.bound);
        let found = match self.measured {
            Some(value) => format!("{value:.2} {unit}"),
            None => "not measured".to_owned(),
        };
        match &self.verdict {
            Verdict::Met { by } => format!("met       {asked}: {found}, {by:.2} to spare"),
            Verdict::Missed { by: Some(by) } => format!("MISSED    {asked}: {found}, by {by:.2}"),
            Verdict::Missed { by: None } => format!("MISSED    {asked}: no operation succeeded"),
            Verdict::Undecided { why } => format!("undecided {asked}: {found}; {why}"),
        }
    }
}

/// Judges a measurement. `sync_ms` is the median disk sync of its run, or `None` if there was no run.
fn verdict(threshold: Threshold, measured: Option<f64>, sync_ms: Option<f64>) -> Verdict {
    let Some(measured) = measured else {
        return match sync_ms {
            Some(_) => Verdict::Missed { by: None },
            None => Verdict::Undecided {
                why: "there was no such run".to_owned(),
            },
        };
    };
    let Threshold {
        at_most,
        bound,
        unit,
    } = threshold;
    let spare = match at_most {
        true => bound - measured,
        false => measured - bound,
    };
    let explains = |sync: &f64| unit != MS || -spare <= sync * SYNCS_WAITED_MAX;
    let slow = sync_ms.filter(|it| *it > SYNC_MAX_MS && explains(it));
    match (spare >= 0.0, slow) {
        (true, _) => Verdict::Met { by: spare },
        (false, None) => Verdict::Missed { by: Some(-spare) },
        (false, Some(sync)) => Verdict::Undecided {
            why: format!(
                "a disk sync takes {sync:.2} ms here, but the performance targets apply only up to {SYNC_MAX_MS} ms"
            ),
        },
    }
}

/// A named load.
struct Series {
    name: &'static str,
    load: Load,
}

/// The timing and the seed of all loads.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The length of each measurement.
    pub time: Duration,
    /// The length of the warm-up before each measurement.
    pub warm_up: Duration,
    /// The seed of all loads.
    pub seed: u64,
}

impl Pace {
    fn load(self, kind: Kind, level: Level, clients: Vec<usize>, keys: u64) -> Load {
        Load {
            clients,
            rate: None,
            warm_up: self.warm_up,
            time: self.time,
            seed: self.seed,
            mix: Mix::only(kind),
            levels: Weighted::only(level),
            keys,
            skew: 0.0,
            share: Share::All,
            value_bytes: 100,
        }
    }

    /// The loads for a cluster with delayed links.
    fn far(self, regions: usize) -> Vec<Series> {
        let strong = |name, kind, share| Series {
            name,
            load: Load {
                share,
                ..self.load(kind, Level::Strong, vec![CLIENTS; regions], KEYS)
            },
        };
        vec![
            strong(GET, Kind::Get, Share::Own),
            strong(PUT, Kind::Put, Share::Own),
            strong(CAS, Kind::Cas, Share::Own),
            strong(PUT_ELSEWHERE, Kind::Put, Share::Elsewhere),
            strong(CAS_ELSEWHERE, Kind::Cas, Share::Elsewhere),
            Series {
                name: CONTENDED,
                load: self.load(Kind::Put, Level::Strong, vec![1; regions], 1),
            },
        ]
    }

    /// The load under which a region is lost.
    fn failover(self, regions: usize) -> Load {
        self.load(Kind::Put, Level::Strong, vec![1; regions], KEYS)
    }

    /// The load for the memory and disk targets. It reads every key in every region.
    fn long(self, regions: usize) -> Series {
        let all = self.load(
            Kind::Get,
            Level::Eventual,
            vec![MEMORY_CLIENTS; regions],
            MEMORY_KEYS,
        );
        let load = Load {
            share: Share::Each,
            time: MEMORY_WITHIN,
            ..all
        };
        Series { name: MEMORY, load }
    }

    /// The loads for a cluster without delay.
    fn near(self, regions: usize) -> Vec<Series> {
        let local = |name, kind, clients| Series {
            name,
            load: self.load(kind, Level::Eventual, spread(clients, regions), LOCAL_KEYS),
        };
        let strong = Series {
            name: STRONG_PUT_255,
            load: Load {
                share: Share::Own,
                ..self.load(Kind::Put, Level::Strong, spread(255, regions), KEYS)
            },
        };
        vec![
            local(LOCAL_GET_1, Kind::Get, 1),
            local(LOCAL_GET_64, Kind::Get, 64),
            local(LOCAL_PUT_256, Kind::Put, 256),
            strong,
        ]
    }
}

/// Divides clients among the regions as evenly as possible.
fn spread(clients: usize, regions: usize) -> Vec<usize> {
    let more = clients % regions;
    (0..regions)
        .map(|region| clients / regions + usize::from(region < more))
        .collect()
}

/// The measurements for the targets, and the verdicts.
#[derive(Debug, Default)]
pub struct Measured {
    /// Every load on every database.
    pub runs: Vec<Run>,
    /// Every region that was lost.
    pub losses: Vec<Loss>,
    /// The targets and their verdicts.
    pub bars: Vec<Bar>,
}

/// Runs all loads that the targets need, and calls `progress` after each. The targets are Hansa's, so Hansa is measured
/// even if `databases` omits it. `long` adds the loads that take minutes. Also returns the CPU time of Hansa's driver threads
/// under each load.
///
/// # Errors
/// As [`Bench::start`], [`Bench::measure`] and [`Bench::lose`].
pub(crate) async fn run(
    setup: &Setup,
    pace: Pace,
    long: bool,
    has_sync_latency: bool,
    databases: &[Database],
    generator: &Handle,
    progress: impl FnMut(&str, Database),
) -> Result<(Measured, Vec<DriverCpu>)> {
    let mut near = setup.clone();
    let regions = setup.layout.regions;
    near.round_trips = (0..regions)
        .flat_map(|b| (0..b).map(move |a| ((a, b), Duration::ZERO)))
        .collect();
    let mut order = vec![Database::Hansa];
    order.extend(databases.iter().filter(|it| **it != Database::Hansa));
    let mut recorder = Recorder {
        measured: Measured::default(),
        driver_cpu: Vec::new(),
        progress,
    };
    for database in &order {
        let bench = Bench::start(*database, setup, generator).await?;
        let fails_over = regions >= FAILOVER_REGIONS_MIN && *database != Database::Redis;
        let failover = fails_over.then(|| pace.failover(regions));
        recorder
            .measure_and_stop(bench, pace.far(regions), failover)
            .await?;
    }
    for database in &order {
        let bench = Bench::start(*database, &near, generator).await?;
        recorder
            .measure_and_stop(bench, pace.near(regions), None)
            .await?;
    }
    if long {
        let bench = Bench::start(Database::Hansa, &near, generator).await?;
        recorder
            .measure_and_stop(bench, vec![pace.long(regions)], None)
            .await?;
    }
    let mut measured = recorder.measured;
    measured.bars = judge(setup, &measured.runs, has_sync_latency);
    measured.bars.extend(gaps::bars(&measured.losses));
    Ok((measured, recorder.driver_cpu))
}

/// Collects the results of the loads, and reports each finished load to `progress`.
struct Recorder<P> {
    measured: Measured,
    driver_cpu: Vec<DriverCpu>,
    progress: P,
}

impl<P: FnMut(&str, Database)> Recorder<P> {
    /// Stops the cluster even if a measurement fails, and returns the first error.
    async fn measure_and_stop(
        &mut self,
        mut bench: Bench,
        series: Vec<Series>,
        failover: Option<Load>,
    ) -> Result<()> {
        let measured = self.measure(&mut bench, series, failover).await;
        let stopped = bench.stop().await;
        measured.and(stopped)
    }

    /// Measures each load of `series`, and then the loss of a region under the `failover` load.
    async fn measure(
        &mut self,
        bench: &mut Bench,
        series: Vec<Series>,
        failover: Option<Load>,
    ) -> Result<()> {
        for series in &series {
            let (run, driver_cpu) = bench.measure(series.name, &series.load).await?;
            (self.progress)(series.name, run.target);
            self.measured.runs.push(run);
            self.driver_cpu.extend(driver_cpu);
        }
        let Some(load) = failover else { return Ok(()) };
        for fault in Fault::ALL {
            let loss = bench.lose(fault, &load).await?;
            (self.progress)(&format!("a region {}", fault.name()), loss.target);
            self.measured.losses.push(loss);
        }
        Ok(())
    }
}

/// The names of the loads of these runs, in order, each once.
#[must_use]
pub fn series_of(runs: &[Run]) -> Vec<&str> {
    let mut names: Vec<&str> = Vec::new();
    for run in runs {
        if !names.contains(&run.series.as_str()) {
            names.push(&run.series);
        }
    }
    names
}

/// The run of a database under the named load.
fn find<'a>(runs: &'a [Run], database: Database, series: &str) -> Option<&'a Run> {
    runs.iter()
        .find(|run| run.target == database && run.series == series)
}

/// The targets that these runs decide, with their verdicts.
pub(crate) fn judge(setup: &Setup, runs: &[Run], has_sync_latency: bool) -> Vec<Bar> {
    let hansa = |series| find(runs, Database::Hansa, series);
    let sync = |series| hansa(series).map(|run| run.sync_p50_ms);
    let mut bars = far_bars(setup, has_sync_latency, hansa);
    let local_get = hansa(LOCAL_GET_1).and_then(|run| run.row(Kind::Get, ALL_REGIONS)?.p50_ms);
    let cpu = |series| hansa(series).and_then(|run| run.server_cpu_us_per_op);
    let local = [
        (
            LOCAL_GET_1,
            "p50",
            Threshold::at_most(LOCAL_GET_MS, MS),
            local_get,
        ),
        (
            LOCAL_GET_64,
            "server CPU",
            Threshold::at_most(LOCAL_GET_CPU_US, "us/op"),
            cpu(LOCAL_GET_64),
        ),
        (
            LOCAL_PUT_256,
            "throughput",
            Threshold::at_least(LOCAL_PUTS, "/s"),
            hansa(LOCAL_PUT_256).and_then(puts_per_second),
        ),
        (
            LOCAL_PUT_256,
            "server CPU",
            Threshold::at_most(LOCAL_PUT_CPU_US, "us/op"),
            cpu(LOCAL_PUT_256),
        ),
        (
            STRONG_PUT_255,
            "server CPU relative to an eventual put",
            Threshold::at_most(STRONG_PUT_CPU_PER_EVENTUAL, TIMES),
            cpu(STRONG_PUT_255)
                .zip(cpu(LOCAL_PUT_256))
                .map(|(strong, eventual)| strong / eventual),
        ),
    ];
    for (series, what, bound, measured) in local {
        let name = format!("{series}: {what}");
        bars.push(Bar::new(name, bound, measured, sync(series)));
    }
    bars.extend(etcd_bars(setup, runs));
    bars.extend(hansa(MEMORY).into_iter().flat_map(footprint_bars));
    let ours = runs.iter().filter(|run| run.target == Database::Hansa);
    let rows = ours.flat_map(|run| &run.rows);
    let failed: u64 = rows
        .filter(|row| row.region == ALL_REGIONS)
        .map(|row| row.failed)
        .sum();
    let name = "all series: operations that failed";
    bars.push(Bar::at_most(name, 0.0, "ops", failed as f64));
    bars
}

fn puts_per_second(run: &Run) -> Option<f64> {
    Some(run.row(Kind::Put, ALL_REGIONS)?.per_second)
}

/// The targets that are ratios to etcd under the same load.
fn etcd_bars(setup: &Setup, runs: &[Run]) -> Vec<Bar> {
    type Figure<'a> = &'a dyn Fn(&Run) -> Option<f64>;
    let mut bars = Vec::new();
    let mut compare =
        |series: &str, what: &str, threshold: Threshold, ours: Figure<'_>, theirs: Figure<'_>| {
            let etcd = find(runs, Database::Etcd, series).and_then(theirs);
            let etcd = etcd.filter(|figure| *figure > 0.0);
            // Without a figure for etcd, the target is undecided instead of missed.
            let hansa = find(runs, Database::Hansa, series).filter(|_| etcd.is_some());
            bars.push(Bar::new(
                format!("{series}: {what} (--target hansa,etcd)"),
                threshold,
                hansa.and_then(ours).zip(etcd).map(|(a, b)| a / b),
                hansa.map(|run| run.sync_p50_ms),
            ));
        };

    for (series, bound) in [
        (LOCAL_PUT_256, PUTS_PER_ETCD),
        (STRONG_PUT_255, STRONG_PUTS_PER_ETCD),
    ] {
        compare(
            series,
            "throughput for each put of etcd",
            Threshold::at_least(bound, TIMES),
            &puts_per_second,
            &puts_per_second,
        );
    }

    let cpu = |run: &Run| run.server_cpu_us_per_op;
    for series in [LOCAL_PUT_256, PUT] {
        let threshold = Threshold::at_most(PUT_CPU_PER_ETCD, TIMES);
        compare(series, "server CPU relative to etcd", threshold, &cpu, &cpu);
    }

    let (spec, regions) = (setup.spec(), setup.layout.regions);
    let over_link = |run: &Run, region: usize| -> Option<f64> {
        let p50 = run.row(Kind::Put, &spec.region_name(region))?.p50_ms?;
        Some(p50 - setup.limit(region).as_secs_f64() * 1000.0)
    };
    // Every other region of etcd adds a round trip to the leader, so the leader's region has the lowest figure.
    let at_leader = |run: &Run| {
        let figures = (0..regions).filter_map(|region| over_link(run, region));
        figures.reduce(f64::min)
    };
    for region in 0..regions {
        let name = spec.region_name(region);
        compare(
            PUT,
            &format!("p50 over the link in {name}, relative to etcd in its leader's region"),
            Threshold::at_most(PUT_OVER_PER_ETCD, TIMES),
            &|run: &Run| over_link(run, region),
            &at_leader,
        );
    }
    bars
}

/// The targets for the largest node's memory and disk usage, after every key was read in every region.
fn footprint_bars(run: &Run) -> [Bar; 2] {
    let row = run.row(Kind::Get, ALL_REGIONS);
    let read = row.map_or(0, |row| row.count);
    let all = MEMORY_KEYS * run.clients.len() as u64;
    let bar = |what, nodes: &[u64], bound| {
        let most = nodes.iter().max().map(|bytes| *bytes as f64 / 1e6);
        let name = format!("{MEMORY}: {what} of a node");
        // The speed of the disk does not affect these targets.
        let mut bar = Bar::at_most(&name, bound, "MB", most);
        if read < all {
            bar.verdict = Verdict::Undecided {
                why: format!("only {read} of {all} reads succeeded in time"),
            };
        }
        bar
    };
    [
        bar("resident memory", &run.resident_bytes, MEMORY_MB),
        bar("data on disk", &run.disk_bytes, DISK_MB),
    ]
}

/// The latency targets of strong operations over delayed links.
fn far_bars<'a>(
    setup: &Setup,
    has_sync_latency: bool,
    hansa: impl Fn(&'static str) -> Option<&'a Run>,
) -> Vec<Bar> {
    let mut bars = Vec::new();
    let spec = setup.spec();
    let p50s = [
        (GET, Kind::Get, 1.0, GET_OVER_MS),
        (PUT, Kind::Put, 1.0, WRITE_OVER_MS),
        (CAS, Kind::Cas, 1.0, WRITE_OVER_MS),
        (PUT_ELSEWHERE, Kind::Put, 1.0, WRITE_OVER_MS),
        (CAS_ELSEWHERE, Kind::Cas, 1.0, WRITE_OVER_MS),
        (CONTENDED, Kind::Put, CONTENDED_TRIPS, 0.0),
    ];
    for (series, kind, trips, over) in p50s {
        let run = hansa(series);
        let allows_syncs = has_sync_latency && ![GET, CONTENDED].contains(&series);
        let (over, sync_ms) = match run.map(|run| run.sync_p50_ms) {
            // The bound includes the syncs, so they cannot also explain a miss.
            Some(sync_ms) if allows_syncs => (over + WRITE_SYNCS * sync_ms, Some(0.0)),
            sync_ms => (over, sync_ms),
        };
        for region in 0..setup.layout.regions {
            let region_name = spec.region_name(region);
            let limit = setup.limit(region).as_secs_f64() * 1000.0;
            let p50 = run.and_then(|run| run.row(kind, &region_name)?.p50_ms);
            bars.push(Bar::new(
                format!("{series}: p50 in {region_name}"),
                Threshold::at_most(limit * trips + over, MS),
                p50,
                sync_ms,
            ));
        }
    }
    for (series, kind) in [(GET, Kind::Get), (PUT, Kind::Put), (CAS, Kind::Cas)] {
        let run = hansa(series);
        let spreads = run.into_iter().flat_map(|run| &run.rows);
        let spreads = spreads.filter(|row| row.operation == kind && row.region != ALL_REGIONS);
        let spreads = spreads.filter_map(|row| Some(row.p99_ms? - row.p50_ms?));
        bars.push(Bar::new(
            format!("{series}: p99 - p50, the worst region"),
            Threshold::at_most(SPREAD_MS, MS),
            spreads.reduce(f64::max),
            run.map(|run| run.sync_p50_ms),
        ));
    }
    bars
}

#[cfg(test)]
mod tests {
    use super::super::testing::{row, run, setup};
    use super::*;

    fn found<'a>(bars: &'a [Bar], name: &str) -> &'a Bar {
        bars.iter().find(|bar| bar.name == name).unwrap()
    }

    fn by(verdict: &Verdict) -> (bool, i64) {
        match verdict {
            Verdict::Met { by } => (true, (by * 100.0).round() as i64),
            Verdict::Missed { by: Some(by) } => (false, (by * 100.0).round() as i64),
            Verdict::Missed { by: None } => panic!("nothing succeeded"),
            Verdict::Undecided { why } => panic!("{why}"),
        }
    }

    #[test]
    fn latency_target_is_the_regions_round_trip_plus_an_allowance() {
        let gets = vec![
            row(Kind::Get, "us-east", 91.5, 1.0),
            row(Kind::Get, "eu-central", 92.5, 1.0),
            row(Kind::Get, "ap-northeast", 152.0, 1.0),
        ];
        let bars = judge(&setup(), &[run(Database::Hansa, GET, gets)], false);
        let of = |region| by(&found(&bars, &format!("strong get: p50 in {region}")).verdict);
        assert_eq!(of("us-east"), (true, 50));
        assert_eq!(of("eu-central"), (false, 50));
        assert_eq!(of("ap-northeast"), (true, 0));
        let spread = found(&bars, "strong get: p99 - p50, the worst region");
        assert_eq!(by(&spread.verdict), (false, 500));
        let contended = found(&bars, "strong put, one key: p50 in ap-northeast");
        assert!((contended.bound - 450.0).abs() < 1e-9);
        assert_eq!(contended.measured, None);
        assert!(matches!(contended.verdict, Verdict::Undecided { .. }));
    }

    #[test]
    fn injected_sync_latency_allows_a_strong_put_two_syncs_and_excuses_no_miss() {
        let puts = vec![
            row(Kind::Put, "us-east", 100.0, 1.0),
            row(Kind::Put, "eu-central", 103.0, 1.0),
        ];
        let runs = [Run {
            sync_p50_ms: 4.0,
            ..run(Database::Hansa, PUT, puts)
        }];
        let bars = judge(&setup(), &runs, true);
        let of = |region| by(&found(&bars, &format!("strong put: p50 in {region}")).verdict);
        assert_eq!(of("us-east"), (true, 100));
        assert_eq!(of("eu-central"), (false, 200));
        let plain = judge(&setup(), &runs, false);
        assert!((found(&plain, "strong put: p50 in us-east").bound - 93.0).abs() < 1e-9);
    }

    #[test]
    fn minimum_targets_are_lower_bounds_and_ratios_need_etcd() {
        let puts = |target, per_second| {
            let rows = vec![row(Kind::Put, ALL_REGIONS, 5.0, per_second)];
            run(target, LOCAL_PUT_256, rows)
        };
        let ours = puts(Database::Hansa, 18_000.0);
        let alone = judge(&setup(), std::slice::from_ref(&ours), false);
        let throughput = found(&alone, "eventual put, 256 clients: throughput");
        assert_eq!(by(&throughput.verdict), (false, 200_000));
        let ratio =
            "eventual put, 256 clients: throughput for each put of etcd (--target hansa,etcd)";
        let undecided = &found(&alone, ratio).verdict;
        assert!(
            matches!(undecided, Verdict::Undecided { .. }),
            "{undecided:?}"
        );
        let both = judge(&setup(), &[ours, puts(Database::Etcd, 9_000.0)], false);
        assert_eq!(by(&found(&both, ratio).verdict), (false, 100));
    }

    #[test]
    fn cpu_time_per_put_is_compared_with_etcd_under_the_same_load() {
        let with_cpu = |target, series: &str, cpu| Run {
            server_cpu_us_per_op: Some(cpu),
            ..run(target, series, Vec::new())
        };
        let runs = [
            with_cpu(Database::Hansa, LOCAL_PUT_256, 50.0),
            with_cpu(Database::Etcd, LOCAL_PUT_256, 250.0),
            with_cpu(Database::Hansa, PUT, 1000.0),
            with_cpu(Database::Etcd, PUT, 2000.0),
        ];
        let bars = judge(&setup(), &runs, false);
        let of = |series: &str| {
            let name = format!("{series}: server CPU relative to etcd (--target hansa,etcd)");
            by(&found(&bars, &name).verdict)
        };
        assert_eq!(of(LOCAL_PUT_256), (true, 13));
        assert_eq!(of(PUT), (false, 17));
    }

    #[test]
    fn strong_puts_without_delay_are_compared_with_etcd_and_with_eventual_puts() {
        let puts = |target, series: &str, per_second, cpu| Run {
            server_cpu_us_per_op: Some(cpu),
            ..run(
                target,
                series,
                vec![row(Kind::Put, ALL_REGIONS, 5.0, per_second)],
            )
        };
        let runs = [
            puts(Database::Hansa, LOCAL_PUT_256, 20_000.0, 80.0),
            puts(Database::Hansa, STRONG_PUT_255, 8_000.0, 200.0),
            puts(Database::Etcd, STRONG_PUT_255, 4_000.0, 320.0),
        ];
        let bars = judge(&setup(), &runs, false);
        let of = |what: &str| by(&found(&bars, &format!("{STRONG_PUT_255}: {what}")).verdict);
        assert_eq!(
            of("throughput for each put of etcd (--target hansa,etcd)"),
            (true, 50)
        );
        assert_eq!(of("server CPU relative to an eventual put"), (false, 50));
    }

    #[test]
    fn strong_puts_in_every_region_are_compared_with_etcd_at_its_leader() {
        let hansa = vec![
            row(Kind::Put, "us-east", 92.0, 1.0),
            row(Kind::Put, "eu-central", 96.0, 1.0),
        ];
        let etcd = vec![
            row(Kind::Put, "us-east", 304.0, 1.0),
            row(Kind::Put, "eu-central", 374.0, 1.0),
            row(Kind::Put, "ap-northeast", 154.0, 1.0),
        ];
        let runs = [
            run(Database::Hansa, PUT, hansa),
            run(Database::Etcd, PUT, etcd),
        ];
        let verdict = |runs: &[Run], region: &str| {
            let prefix = format!("strong put: p50 over the link in {region},");
            let mut bars = judge(&setup(), runs, false).into_iter();
            bars.find(|bar| bar.name.starts_with(&prefix))
                .unwrap()
                .verdict
        };
        assert_eq!(by(&verdict(&runs, "us-east")), (true, 50));
        assert_eq!(by(&verdict(&runs, "eu-central")), (false, 50));
        assert_eq!(verdict(&runs, "ap-northeast"), Verdict::Missed { by: None });
        let alone = verdict(&runs[..1], "us-east");
        assert!(matches!(alone, Verdict::Undecided { .. }), "{alone:?}");
    }

    #[test]
    fn slow_disk_makes_a_missed_target_undecided() {
        let latency =
            |measured, sync| verdict(Threshold::at_most(95.0, MS), Some(measured), Some(sync));
        let slow = latency(99.0, 2.0);
        let Verdict::Undecided { why } = slow else {
            panic!("{slow:?}");
        };
        assert!(why.contains("2.00 ms"), "{why}");
        assert_eq!(by(&latency(94.0, 2.0)), (true, 100));
        assert_eq!(by(&latency(99.0, 0.5)), (false, 400));
        assert_eq!(
            by(&latency(995.0, 2.0)),
            (false, 90_000),
            "no disk explains that"
        );
        let puts = verdict(
            Threshold::at_least(20_000.0, "/s"),
            Some(9_000.0),
            Some(2.0),
        );
        assert!(matches!(puts, Verdict::Undecided { .. }), "{puts:?}");
    }

    #[test]
    fn a_region_where_nothing_succeeded_misses_its_targets() {
        let elsewhere = vec![row(Kind::Put, "us-east", 99.0, 1.0)];
        let bars = judge(
            &setup(),
            &[run(Database::Hansa, CONTENDED, elsewhere)],
            false,
        );
        let starved = found(&bars, "strong put, one key: p50 in ap-northeast");
        assert_eq!(starved.verdict, Verdict::Missed { by: None });
        assert!(starved.line().contains("no operation succeeded"));
    }

    #[test]
    fn memory_counts_only_after_every_key_was_read_everywhere() {
        let mut all = row(Kind::Get, ALL_REGIONS, 1.0, 1.0);
        all.count = 3 * MEMORY_KEYS;
        let mut passed = run(Database::Hansa, MEMORY, vec![all.clone()]);
        passed.resident_bytes = vec![150_000_000, 199_000_000, 160_000_000];
        passed.disk_bytes = vec![150_000_000, 250_000_000, 160_000_000];
        passed.sync_p50_ms = 4.0;
        let [memory, disk] = footprint_bars(&passed);
        assert_eq!(by(&memory.verdict), (true, 100));
        assert_eq!(by(&disk.verdict), (false, 5000));
        passed.resident_bytes[0] = 201_000_000;
        assert_eq!(
            by(&footprint_bars(&passed)[0].verdict),
            (false, 100),
            "no disk explains that"
        );
        all.count -= 1;
        passed.rows = vec![all];
        let [short, _] = footprint_bars(&passed).map(|bar| bar.verdict);
        assert!(matches!(short, Verdict::Undecided { .. }), "{short:?}");
        assert!(
            judge(&setup(), &[], false)
                .iter()
                .all(|bar| bar.unit != "MB"),
            "it is asked for"
        );
    }

    #[test]
    fn failed_operations_miss_a_target() {
        let mut failing = row(Kind::Get, ALL_REGIONS, 1.0, 1.0);
        failing.failed = 2;
        let bars = judge(&setup(), &[run(Database::Hansa, GET, vec![failing])], false);
        let bar = found(&bars, "all series: operations that failed");
        assert_eq!(by(&bar.verdict), (false, 200));
        assert!(bar.line().starts_with("MISSED"), "{}", bar.line());
    }

    #[test]
    fn json_has_the_shape_that_is_documented() {
        let gets = vec![row(Kind::Get, "us-east", 91.5, 1.0)];
        let run = run(Database::Hansa, GET, gets);
        let bars = judge(&setup(), std::slice::from_ref(&run), false);
        let json = serde_json::to_value(&run).unwrap();
        assert_eq!(json["target"], "hansa");
        assert_eq!(json["schedule"], "closed");
        assert_eq!(json["rows"][0]["operation"], "get");
        assert_eq!(json["rows"][0]["p50_ms"], 91.5);
        assert!(json["rows"][0]["p999_ms"].is_null());
        let bar = serde_json::to_value(&bars[0]).unwrap();
        assert_eq!(bar["verdict"], "met");
        assert_eq!(bar["by"], 0.5);
        assert_eq!(bar["at_most"], true);
    }

    #[test]
    fn clients_are_spread_evenly() {
        assert_eq!(spread(1, 3), [1, 0, 0]);
        assert_eq!(spread(64, 3), [22, 21, 21]);
        assert_eq!(spread(256, 3).iter().sum::<usize>(), 256);
    }
}
