//! `hansa-jepsen bench`: measures throughput and latency, and compares them with etcd or Redis.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::nemesis::Layout;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::common::{command, none_missed, run_measurement};
use crate::bench::bars::{self, NOT_DECIDED, Pace};
use crate::bench::document::{Facts, Results};
use crate::bench::driver_cpu::DriverCpu;
use crate::bench::keys::Share;
use crate::bench::mix::{self, Mix, Weighted};
use crate::bench::sweep::{
    Dimension, NODES_PER_REGION_MAX, NotMeasured, Point, REGIONS_MAX, Series, Sweep,
};
use crate::bench::{Bench, Database, Load, Run, Setup, slow_syncs, table};
use crate::report::{self, chart};

/// Longest load, seconds.
const SECONDS_MAX: u64 = 24 * 3600;
/// Longest round trip, milliseconds.
const ROUND_TRIP_MAX_MS: f64 = 10_000.0;
/// Longest injected sync latency, milliseconds. Each load measures 400 syncs in a row, which then take 20 seconds.
const SYNC_LATENCY_MAX_MS: f64 = 50.0;
/// The default skew of the YCSB workloads.
const YCSB_SKEW: f64 = 0.99;

/// Options of `bench`.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    /// Databases to measure, one after another, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "hansa")]
    target: Vec<Database>,
    /// Run the loads that check the performance targets, including the loss of a region; exit with code 1 if a target
    /// is missed.
    #[arg(long, conflicts_with_all = ["clients", "rate", "mix", "levels", "keys", "skew", "keys_of", "value_bytes"])]
    bars: bool,
    /// With --bars, also measure the memory of a node with a million keys, which takes several minutes.
    #[arg(long, requires = "bars")]
    bars_long: bool,
    /// Repeat the load on a new cluster for each value of one parameter: keys=1000,100000, clients=1,16,256,
    /// regions=3,5,7 or nodes-per-region=1,3. The other options apply to every run.
    #[arg(long, value_name = "WHAT=SIZES", conflicts_with = "bars", value_parser = Sweep::parse)]
    series: Option<Sweep>,
    /// With --series, stop after this many seconds and list the values that were not measured.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, requires = "series", value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    within: u64,
    /// Number of clients per region: one number for all regions, or one number for each region.
    #[arg(long, value_delimiter = ',', default_value = "8")]
    clients: Vec<usize>,
    /// Schedule this many operations per second in total (open loop), and measure latency from the scheduled time.
    /// By default, each client sends its next request when it receives a reply (closed loop).
    #[arg(long)]
    rate: Option<f64>,
    /// Duration of the measurement in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    time: u64,
    /// Duration of the unmeasured warm-up in seconds; ignored if --keys-of is `elsewhere` or `each`.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=SECONDS_MAX))]
    warm_up: u64,
    /// Seed for the random operations, keys and timing.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// YCSB workload (a to f), or weights such as get=50,put=50 for get, put, cas, incr, scan, insert and read-modify-write.
    #[arg(long, default_value = "a", value_parser = Mix::parse)]
    mix: Mix,
    /// Consistency level (eventual, session or strong), or weights such as eventual=90,strong=10. A compare-and-set is always strong.
    #[arg(long, default_value = "eventual", value_parser = mix::levels)]
    levels: Weighted<Level>,
    /// Number of keys to write before the load starts.
    #[arg(long, default_value_t = 1000)]
    keys: u64,
    /// Skew of the key distribution, from 0 (uniform) to less than 1 (default: 0.99 for YCSB workloads, otherwise 0).
    #[arg(long)]
    skew: Option<f64>,
    /// How the keys are divided among the regions.
    #[arg(long, value_enum, default_value = "all")]
    keys_of: Share,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of regions.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=REGIONS_MAX as i64))]
    regions: u16,
    /// Number of nodes per region.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=NODES_PER_REGION_MAX as i64))]
    nodes_per_region: u16,
    /// Round-trip times between regions in milliseconds: one value for all pairs, or one per pair in the order us-eu,
    /// us-ap, eu-ap. Use 0 for no delay (default: 90,150,220).
    #[arg(long, value_delimiter = ',')]
    wan: Vec<f64>,
    /// Latency to add to each disk sync of every database, in milliseconds. Requires a C compiler and Linux 5.19 or later.
    #[arg(long, value_name = "MS", default_value_t = 0.0, value_parser = sync_latency)]
    sync_latency: f64,
    /// Storage engine of the Hansa nodes: fjall or sled.
    #[arg(long, default_value = "fjall")]
    engine: String,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Print the results as one JSON object; the tables go to standard error.
    #[arg(long)]
    json: bool,
    /// Write an HTML report with tables, percentile curves, performance targets and resource use to this file.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Write an SVG chart of strong get and put latency in each region to this file.
    #[arg(long, value_name = "FILE", conflicts_with = "series")]
    chart: Option<PathBuf>,
}

/// Runs the benchmark and prints the results. Returns false if a target of `--bars` was missed. With `--sync-latency`, this
/// first restarts the calling program with the same arguments.
///
/// # Errors
/// When an option is invalid, a cluster cannot be started or fails under load, or a file cannot be written.
pub fn bench(args: &BenchArgs) -> Result<bool> {
    let setup = args.setup()?;
    args.check_chart()?;
    if args.sync_latency > 0.0 {
        slow_syncs::inject(Duration::from_secs_f64(args.sync_latency / 1000.0))?;
    }
    let facts = Facts::gather(command(), &args.target, &setup);
    let results = run_measurement(|generator| async move {
        let mut results = Results::new(facts, args.sync_latency);
        match (&args.series, args.bars) {
            (Some(sweep), _) => args.on_series(sweep, &generator, &mut results).await?,
            (None, true) => args.on_bars(&setup, &generator, &mut results).await?,
            (None, false) => args.on_load(&setup, &generator, &mut results).await?,
        }
        Ok(results)
    })?;
    // The JSON comes first, so that the results survive a file that cannot be written.
    let json = serde_json::to_string(&results)?;
    if args.json {
        println!("{json}");
    }
    if let Some(path) = &args.report {
        let page = report::render(&results.document, &results.driver_cpu);
        report::save(&page, path)?;
    }
    if let Some(path) = &args.chart {
        report::save(&chart::render(&json)?, path)?;
    }
    Ok(none_missed(&results.document.bars))
}

/// Parses `--sync-latency`.
fn sync_latency(text: &str) -> Result<f64, String> {
    let range = 0.0..=SYNC_LATENCY_MAX_MS;
    let ms = text.parse::<f64>().ok().filter(|it| range.contains(it));
    ms.ok_or_else(|| format!("expected a number of milliseconds from 0 to {SYNC_LATENCY_MAX_MS}"))
}

/// Measures one load on a new cluster. Returns `None` if the load did not finish by `until`.
async fn measure_on_new_cluster(
    database: Database,
    name: &str,
    setup: &Setup,
    load: &Load,
    generator: &Handle,
    until: Instant,
) -> Result<Option<(Run, Option<DriverCpu>)>> {
    if Instant::now() >= until {
        return Ok(None);
    }
    let mut bench = Bench::start(database, setup, generator).await?;
    let measured = timeout_at(until, bench.measure(name, load)).await;
    let stopped = bench.stop().await;
    let Ok(measured) = measured else {
        // A cluster whose load was cancelled does not have to stop cleanly.
        return Ok(None);
    };
    let measured = measured?;
    stopped?;
    Ok(Some(measured))
}

impl BenchArgs {
    fn say(&self, text: &str) {
        match self.json {
            true => eprintln!("{text}"),
            false => println!("{text}"),
        }
    }

    fn setup(&self) -> Result<Setup> {
        let regions = usize::from(self.regions);
        let pairs = (0..regions).flat_map(|a| (a + 1..regions).map(move |b| (a, b)));
        let pairs: Vec<(usize, usize)> = pairs.collect();
        let wan = &self.wan;
        ensure!(
            wan.len() <= 1 || wan.len() == pairs.len(),
            "--wan: {} round trips for {} pairs of regions: give a single value, or one value per pair",
            wan.len(),
            pairs.len()
        );
        ensure!(
            wan.iter().all(|ms| (0.0..=ROUND_TRIP_MAX_MS).contains(ms)),
            "--wan: 0 to {ROUND_TRIP_MAX_MS} ms"
        );
        let times = wan.iter().cycle();
        let times = times.map(|ms| Duration::from_secs_f64(ms / 1000.0));
        Ok(Setup {
            history: true,
            layout: Layout {
                regions,
                nodes_per_region: self.nodes_per_region.into(),
            },
            round_trips: pairs.into_iter().zip(times).collect::<BTreeMap<_, _>>(),
            engine: self.engine.clone(),
            program: self.bin.clone(),
        })
    }

    fn load(&self) -> Load {
        let regions = usize::from(self.regions);
        let usual = if self.mix.skewed { YCSB_SKEW } else { 0.0 };
        Load {
            clients: match self.clients[..] {
                [clients] => vec![clients; regions],
                _ => self.clients.clone(),
            },
            rate: self.rate,
            warm_up: Duration::from_secs(self.warm_up),
            time: Duration::from_secs(self.time),
            seed: self.seed,
            mix: self.mix.clone(),
            levels: self.levels.clone(),
            keys: self.keys,
            skew: self.skew.unwrap_or(usual),
            share: self.keys_of,
            value_bytes: self.value_bytes,
        }
    }

    /// Checks that each database supports the load, before any cluster is started.
    fn check(&self, setup: &Setup, load: &Load) -> Result<()> {
        load.check(setup.layout.regions)?;
        for database in &self.target {
            database.check(setup, &load.mix, &load.levels)?;
        }
        for database in &self.target {
            database.program(setup)?;
        }
        Ok(())
    }

    /// Rejects `--chart` before the benchmark starts if there will be nothing to draw.
    fn check_chart(&self) -> Result<()> {
        let drawable = self.levels.has(Level::Strong)
            && chart::OPERATIONS.iter().any(|it| self.mix.kinds.has(*it))
            && chart::DATABASES.iter().any(|it| self.target.contains(it));
        ensure!(
            self.chart.is_none() || self.bars || drawable,
            "--chart needs strong gets or puts of hansa or etcd: add --bars, or --levels strong with get or put in --mix"
        );
        Ok(())
    }

    /// Measures one load on each database.
    async fn on_load(
        &self,
        setup: &Setup,
        generator: &Handle,
        results: &mut Results,
    ) -> Result<()> {
        let load = self.load();
        self.check(setup, &load)?;
        for database in &self.target {
            let until = Instant::now() + Duration::from_secs(2 * SECONDS_MAX);
            let measured =
                measure_on_new_cluster(*database, "load", setup, &load, generator, until).await?;
            if let Some((run, driver_cpu)) = measured {
                results.document.runs.push(run);
                results.driver_cpu.extend(driver_cpu);
            }
        }
        self.print_runs(results);
        Ok(())
    }

    /// Prints a table for each load, and the CPU time of the driver threads.
    fn print_runs(&self, results: &Results) {
        let runs = &results.document.runs;
        for series in bars::series_of(runs) {
            let same = runs.iter().filter(|run| run.series == series);
            self.say(&table::side_by_side(&same.collect::<Vec<_>>()));
        }
        if !results.driver_cpu.is_empty() {
            self.say(&table::driver_cpu(&results.driver_cpu));
        }
    }

    /// These options with a different value for one parameter.
    fn at(&self, dimension: Dimension, value: u64) -> BenchArgs {
        let mut args = self.clone();
        match dimension {
            Dimension::Keys => args.keys = value,
            Dimension::Clients => args.clients = vec![value as usize],
            Dimension::Regions => args.regions = value as u16,
            Dimension::NodesPerRegion => args.nodes_per_region = value as u16,
        }
        args
    }

    /// Measures one load at several sizes on each database.
    async fn on_series(
        &self,
        sweep: &Sweep,
        generator: &Handle,
        results: &mut Results,
    ) -> Result<()> {
        let mut plan = Vec::new();
        for value in &sweep.values {
            let args = self.at(sweep.dimension, *value);
            let (setup, load) = (args.setup()?, args.load());
            self.check(&setup, &load)?;
            for database in &self.target {
                plan.push((*value, *database, setup.clone(), load.clone()));
            }
        }
        let mut series = Series {
            dimension: sweep.dimension,
            points: Vec::new(),
            not_measured: Vec::new(),
        };
        let until = Instant::now() + Duration::from_secs(self.within);
        for (value, target, setup, load) in plan {
            let name = sweep.load_name(value);
            match measure_on_new_cluster(target, &name, &setup, &load, generator, until).await? {
                Some((run, driver_cpu)) => {
                    eprintln!("measured: {name} of {}", target.name());
                    series.points.push(Point::of(value, &run));
                    results.document.runs.push(run);
                    results.driver_cpu.extend(driver_cpu);
                }
                None => series.not_measured.push(NotMeasured {
                    value,
                    target,
                    why: format!("the time limit of {} s (--within) was reached", self.within),
                }),
            }
        }
        self.print_runs(results);
        self.say(&table::growth(&series));
        results.document.series = Some(series);
        Ok(())
    }

    /// Measures the loads of the performance targets on each database.
    async fn on_bars(
        &self,
        setup: &Setup,
        generator: &Handle,
        results: &mut Results,
    ) -> Result<()> {
        self.check(setup, &self.load())?;
        let pace = Pace {
            time: Duration::from_secs(self.time),
            warm_up: Duration::from_secs(self.warm_up),
            seed: self.seed,
        };
        let progress = |what: &str, database: Database| {
            eprintln!("measured: {what} of {}", database.name());
        };
        let (measured, driver_cpu) = bars::run(
            setup,
            pace,
            self.bars_long,
            self.sync_latency > 0.0,
            &self.target,
            generator,
            progress,
        )
        .await?;
        results.document.runs = measured.runs;
        results.driver_cpu = driver_cpu;
        self.print_runs(results);
        let document = &mut results.document;
        self.say(&table::losses(&measured.losses));
        for bar in &measured.bars {
            self.say(&bar.line());
        }
        if !self.bars_long {
            document.bars_not_decided = NOT_DECIDED.to_vec();
        }
        for other in &document.bars_not_decided {
            self.say(&format!("not decided by this run: {other}"));
        }
        (document.bars, document.losses) = (measured.bars, measured.losses);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn parse(line: &str) -> Result<BenchArgs, String> {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        let parsed = Line::try_parse_from(words);
        parsed.map(|it| it.args).map_err(|it| it.to_string())
    }

    #[test]
    fn options_become_a_load_and_a_cluster() {
        let args = parse("--clients 2 --wan 10,20,30 --mix b --levels session").unwrap();
        let (load, setup) = (args.load(), args.setup().unwrap());
        assert_eq!(load.clients, [2; 3]);
        assert!((load.skew - YCSB_SKEW).abs() < 1e-9);
        assert_eq!(setup.limit(2), Duration::from_millis(20));
        let plain = parse("--mix get=50,put=50 --clients 1,0,2").unwrap();
        assert_eq!(plain.load().clients, [1, 0, 2]);
        assert!(plain.load().skew.abs() < 1e-9);
        assert_eq!(plain.setup().unwrap().limit(2), Duration::from_millis(150));
        let none = parse("--wan 0 --regions 5").unwrap().setup().unwrap();
        assert_eq!(none.pairs(), [Duration::ZERO; 10]);
    }

    #[test]
    fn a_series_varies_only_one_parameter() {
        let args = parse("--series clients=1,64 --keys 50 --clients 5").unwrap();
        let sweep = args.series.clone().unwrap();
        let at = args.at(sweep.dimension, 64);
        assert_eq!((at.load().clients, at.load().keys), (vec![64; 3], 50));
        let many = parse("--series keys=7").unwrap().at(Dimension::Keys, 7);
        assert_eq!((many.load().keys, many.load().clients), (7, vec![8; 3]));
        let regions = parse("--series regions=5").unwrap();
        let setup = regions.at(Dimension::Regions, 5).setup().unwrap();
        assert_eq!(setup.layout.regions, 5);
        let nodes = regions.at(Dimension::NodesPerRegion, 3).setup().unwrap();
        assert_eq!(nodes.layout.nodes(), 9);
        let uneven = parse("--series regions=5 --wan 1,2,3").unwrap();
        assert!(uneven.at(Dimension::Regions, 5).setup().is_err());
    }

    #[test]
    fn a_chart_needs_strong_gets_or_puts() {
        for (options, accepted) in [
            ("--bars", true),
            ("--levels strong", true),
            ("--levels eventual", false),
            ("--levels strong --mix cas", false),
            ("--levels strong --target redis", false),
        ] {
            let args = parse(&format!("--chart a.svg {options}")).unwrap();
            assert_eq!(args.check_chart().is_ok(), accepted, "{options}");
        }
    }

    #[test]
    fn invalid_options_are_reported() {
        let uneven = parse("--wan 1,2").unwrap().setup().unwrap_err();
        assert!(uneven.to_string().contains("2 round trips for 3 pairs"));
        let negative = parse("--wan=-1").unwrap().setup().unwrap_err();
        assert!(negative.to_string().contains("--wan: 0 to"));
        for (line, part) in [
            ("--mix z", "a YCSB workload"),
            ("--levels weak", "eventual, session, strong"),
            ("--bars --keys 5", "cannot be used with"),
            ("--bars --series keys=5", "cannot be used with"),
            ("--bars-long", "--bars"),
            ("--sync-latency 4ms", "milliseconds from 0 to 50"),
            ("--sync-latency NaN", "milliseconds from 0 to 50"),
            ("--within 5", "--series"),
            ("--series size=5", "one of keys, clients"),
            ("--target foundationdb", "hansa, etcd, redis"),
        ] {
            let why = parse(line).unwrap_err();
            assert!(why.contains(part), "{why}");
        }
    }
}
