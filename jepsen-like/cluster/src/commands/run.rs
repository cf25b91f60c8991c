//! `hansa-jepsen run` and `soak`: test real processes under load and faults.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::nemesis::{Layout, Nemesis, Refused};
use hansa_jepsen_check::workload::name_of;

use super::interruptible;
use super::self_check::SelfCheckArgs;
use crate::cluster::{Spec, Wires};
use crate::disk;
use crate::network::hosts;
use crate::report;
use crate::run::{self, Options, Outcome, Round, progress};
use crate::target::etcd::{self, EtcdOptions, Reads};
use crate::target::hansa::{HansaTarget, RemoteTarget, leave_out};

/// The maximum duration of a run: one month.
const HOURS_MAX: u64 = 720;
/// The default duration of a run, in seconds.
const TIME: u64 = 60;
/// The default duration of a round's load, in seconds.
const ROUND: u64 = 8;
/// By default, a run has one round per this many seconds: 30 rounds in five minutes.
const ROUND_EACH: u64 = 10;
/// The timeout of an operation.
const DEADLINE: Duration = Duration::from_millis(2_500);
/// How long after healing the replicas may take to become idle and converge.
const SETTLE_WITHIN: Duration = Duration::from_secs(60);

/// Options of `run` and `soak`.
#[derive(Args, Debug)]
pub struct RunArgs {
    /// Database to test.
    #[arg(long, value_enum, default_value = "hansa")]
    target: Kind,
    /// With `--target remote`, the URL of any node's client port. The self-check accepts several, separated by commas.
    #[arg(long)]
    endpoint: Option<String>,
    /// Workloads to run, separated by commas (default: `all`, or `register` for etcd).
    #[arg(long, value_delimiter = ',')]
    workload: Vec<String>,
    /// Consistency levels to use: eventual, session, strong, mixed or all (default: `all`, or `strong` for etcd).
    #[arg(long, value_delimiter = ',')]
    levels: Vec<String>,
    /// Faults to inject, separated by commas, or `all`; use `calm` for no faults. See --without for the names.
    #[arg(long, value_delimiter = ',', default_value = "all")]
    nemesis: Vec<String>,
    /// Faults to exclude from --nemesis.
    #[arg(long, value_enum, value_delimiter = ',')]
    without: Vec<Nemesis>,
    /// Total duration in seconds; a round in progress always finishes (default: 60, or no limit for the self-check).
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=HOURS_MAX * 3600))]
    time: Option<u64>,
    /// Maximum duration of the load in one round, in seconds (default: 8).
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    round: Option<u64>,
    /// Number of rounds to fit into --time; loads are shortened to as little as a quarter to fit (default: one round
    /// per 10 seconds, unless --round is given).
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rounds: Option<u32>,
    /// Seed for the workloads and faults (default: a new seed for each run).
    #[arg(long)]
    seed: Option<u64>,
    /// Number of regions (default: 3, or 5 in rounds whose faults need five regions).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7))]
    regions: Option<u16>,
    /// Number of nodes per region.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    nodes_per_region: u16,
    /// Number of clients that start at each node.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Maximum pause between two operations of a client, in milliseconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    think: u64,
    /// Storage engine of the nodes: fjall or sled.
    #[arg(long, default_value = "fjall")]
    engine: String,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Output directory for the histories, the verdict and the report.
    #[arg(long, default_value = "jepsen-run")]
    out: PathBuf,
    /// Continue the interrupted run in the output directory.
    #[arg(long, conflicts_with = "replace")]
    resume: bool,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
    /// Number of histories of passing rounds to keep; older histories are deleted. The self-check keeps its first violations.
    #[arg(long, default_value_t = 1000)]
    keep: usize,
    /// Network emulation between the nodes; `hosts` requires root.
    #[arg(long, value_enum, default_value = "proxies")]
    wires: Wires,
    /// Enable TLS for nodes and clients, as the `certificates` fault does, and encrypt the stores.
    #[arg(long)]
    secure: bool,
    /// Run nodes without clock and disk emulation; this is faster, but skips the faults that need the emulation.
    #[arg(long)]
    plain: bool,
    /// Let the `bit-flip` fault also remove, empty or truncate a file, zero a block, or put an older copy of a file back.
    #[arg(long, requires = "plain")]
    file_faults: bool,
    #[command(flatten)]
    production: SelfCheckArgs,
}

/// Options of `soak`.
#[derive(Args, Debug)]
pub struct SoakArgs {
    /// Total duration in hours.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=HOURS_MAX))]
    hours: u64,
    #[command(flatten)]
    run: RunArgs,
}

/// Runs a soak test, which lasts for hours, keeps a bounded amount of output, and can be continued with `--resume`.
///
/// # Errors
/// As [`run()`].
pub fn soak(args: SoakArgs) -> anyhow::Result<bool> {
    run(RunArgs {
        time: Some(args.hours * 3600),
        keep: args.run.keep.min(50),
        ..args.run
    })
}

/// Executes a run, prints the result of each round, and returns whether all rounds passed.
///
/// # Errors
/// Fails if an option is invalid, no cluster can be started, or a file cannot be written.
pub fn run(args: RunArgs) -> anyhow::Result<bool> {
    if args.production.self_check {
        ensure!(
            args.target == Kind::Remote,
            "--self-check needs --target remote"
        );
        let (endpoints, time) = (
            args.endpoint.unwrap_or_default(),
            args.time.map(Duration::from_secs),
        );
        return args.production.run(&endpoints, time, &args.out, args.keep);
    }
    ensure!(
        !args.production.has_options(),
        "--keyspace, --rate, --metrics-listen and the credentials need --self-check; nothing was started"
    );
    let args = args.completed();
    let options = args.options()?;
    println!(
        "seed {}; histories in {}",
        options.seed,
        options.folder.display()
    );
    let runtime = tokio::runtime::Runtime::new().context("no runtime")?;
    let told = |round: &Round| println!("{}", progress::line(round));
    let work = async {
        match args.target {
            Kind::Hansa => {
                let start = async |kinds: &[Nemesis]| {
                    let mut target = hansa(args.spec(&options, kinds)).await?;
                    target.cluster_mut().has_file_faults = args.file_faults;
                    Ok(target)
                };
                run::run(&options, start, told).await
            }
            Kind::Remote => {
                let url = args.endpoint.as_deref();
                let url = url.context(
                    "--target remote needs --endpoint URL: pass the client address of any node",
                )?;
                let mut options = options.clone();
                leave_out(url, &mut options.workloads).await?;
                let start = async |_: &[Nemesis]| RemoteTarget::connect(url).await;
                run::run(&options, start, told).await
            }
            Kind::Etcd => args.on_etcd(&options, Reads::Linearizable, told).await,
            Kind::EtcdSerializable => args.on_etcd(&options, Reads::Serializable, told).await,
        }
    };
    let work = interruptible(work, "interrupted; use --resume to continue the run");
    let outcome = runtime.block_on(work)?;
    println!("{}", progress::closing(&outcome));
    let page = options.folder.join(report::FILE);
    let histories = report::in_folder(&options.folder);
    report::write(
        &outcome,
        &args.replay(&options),
        &gaps(&outcome),
        &histories,
        &page,
    )?;
    println!("report: {}", page.display());
    Ok(outcome.is_clean())
}

/// Starts a cluster. Disables and reports each emulation that this machine does not support.
async fn hansa(mut spec: Spec) -> anyhow::Result<HansaTarget> {
    loop {
        let error = match HansaTarget::start(spec.clone()).await {
            Ok(target) => return Ok(target),
            Err(error) => error,
        };
        let Some(Refused::NotHere(why)) = error.downcast_ref::<Refused>() else {
            return Err(error);
        };
        println!("not possible here: {why}");
        if spec.disks && disk::possible().is_err() {
            spec.disks = false;
        } else if spec.wires == Wires::Hosts && hosts::possible().is_err() {
            spec.wires = Wires::Proxies;
        } else if spec.clocks {
            spec.clocks = false;
        } else {
            return Err(error);
        }
    }
}

/// Database to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Start a local Hansa cluster.
    Hansa,
    /// Use a running Hansa cluster, and inject no faults. For a production cluster, add --self-check.
    Remote,
    /// Start a local etcd cluster and use linearizable reads.
    Etcd,
    /// Start a local etcd cluster and check its serializable reads as linearizable; the run is expected to fail.
    EtcdSerializable,
}

/// Converts a run's availability gaps for the report.
fn gaps(outcome: &Outcome) -> Vec<report::Gap> {
    let rounds = outcome.rounds.iter();
    let gaps = rounds.flat_map(|round| round.gaps.iter().map(|gap| (round.number, gap)));
    let shown = gaps.map(|(round, gap)| report::Gap {
        round,
        level: gap.level,
        region: gap
            .region
            .clone()
            .unwrap_or_else(|| "the majority".to_owned()),
        begin_ns: gap.from_ns,
        end_ns: gap.until_ns,
        during: match gap.level {
            Level::Strong => "a majority was connected".to_owned(),
            Level::Eventual | Level::Session => "the region was isolated".to_owned(),
        },
    });
    shown.collect()
}

impl RunArgs {
    /// Fills in the defaults that depend on the database.
    fn completed(mut self) -> RunArgs {
        let (workload, levels) = match self.target {
            Kind::Hansa | Kind::Remote => ("all", "all"),
            Kind::Etcd | Kind::EtcdSerializable => ("register", "strong"),
        };
        for (given, otherwise) in [(&mut self.workload, workload), (&mut self.levels, levels)] {
            if given.is_empty() {
                given.push(otherwise.to_owned());
            }
        }
        self
    }

    fn layout(&self, kinds: &[Nemesis]) -> Layout {
        let needed = kinds.iter().map(|kind| kind.regions_min()).max();
        Layout {
            regions: self.regions.map_or(needed.unwrap_or(3).max(3), usize::from),
            nodes_per_region: self.nodes_per_region.into(),
        }
    }

    fn options(&self) -> anyhow::Result<Options> {
        if self.replace {
            run::remove(&self.out)?;
        }
        let before = Outcome::read(&self.out)?;
        let done = match (self.resume, before) {
            (true, None) => bail!("--resume: there is no verdict in {}", self.out.display()),
            (false, Some(_)) => bail!(
                "--out {}: the directory already contains a verdict; continue that run with --resume, overwrite \
                 it with --replace, or choose another directory",
                self.out.display()
            ),
            (_, before) => before,
        };
        let drawn = || self.seed.unwrap_or_else(rand::random);
        if let (Some(done), Some(seed)) = (&done, self.seed) {
            let before = done.seed;
            ensure!(
                seed == before,
                "--resume: the run started with --seed {before}, not {seed}; omit --seed"
            );
        }
        Ok(Options {
            seed: done.as_ref().map_or_else(drawn, |done| done.seed),
            workloads: chosen("workload", &self.workload)?,
            levels: chosen("levels", &self.levels)?,
            nemeses: {
                let mut nemeses = chosen("nemesis", &self.nemesis)?;
                nemeses.retain(|kind| !self.without.contains(kind));
                // Topology changes must be requested by name. They void all availability guarantees, and with fewer replicas a
                // cluster cannot survive some of the other faults.
                let is_named = |it: &String| Nemesis::from_str(it, false) == Ok(Nemesis::Topology);
                nemeses
                    .retain(|kind| *kind != Nemesis::Topology || self.nemesis.iter().any(is_named));
                nemeses
            },
            time: Duration::from_secs(self.time.unwrap_or(TIME)),
            round: Duration::from_secs(self.round.unwrap_or(ROUND)),
            rounds: match (self.rounds, self.round) {
                (Some(rounds), _) => rounds,
                // The round length was given, so run as many rounds as fit.
                (None, Some(_)) => 0,
                (None, None) => {
                    u32::try_from(self.time.unwrap_or(TIME) / ROUND_EACH).unwrap_or(u32::MAX)
                }
            },
            clients_per_node: self.clients.into(),
            think: Duration::from_millis(self.think),
            deadline: DEADLINE,
            settle_within: SETTLE_WITHIN,
            folder: self.out.clone(),
            prefix: match self.target {
                Kind::Remote => format!("{:08x}-", rand::random::<u32>()),
                _ => String::new(),
            },
            keep: self.keep,
            asked: self.asked(),
            done,
        })
    }

    async fn on_etcd(
        &self,
        options: &Options,
        reads: Reads,
        told: impl FnMut(&Round),
    ) -> anyhow::Result<Outcome> {
        for workload in &options.workloads {
            for levels in &options.levels {
                etcd::supports(*workload, *levels).map_err(anyhow::Error::msg)?;
            }
        }
        let mut options = options.clone();
        options.nemeses.retain(|kind| match etcd::suffers(*kind) {
            Ok(()) => true,
            Err(why) => {
                println!("skipped on etcd: {}: {why}", kind.name());
                false
            }
        });
        let start = async |kinds: &[Nemesis]| {
            let etcd = EtcdOptions {
                members: self.layout(kinds).regions,
                reads,
                ..EtcdOptions::default()
            };
            etcd::start(etcd).await
        };
        run::run(&options, start, told).await
    }

    /// The command that repeats the run.
    fn replay(&self, options: &Options) -> String {
        let mut words = vec![format!(
            "{} run --time {}",
            invocation(),
            self.time.unwrap_or(TIME)
        )];
        words.extend(
            options
                .asked
                .iter()
                .map(|(name, value)| match value.as_str() {
                    "" => format!("--{name}"),
                    value => format!("--{name} {value}"),
                }),
        );
        words.push(format!("--seed {}", options.seed));
        words.join(" ")
    }

    /// Returns the options that determine the rounds, by name. A flag has an empty value. The run's duration, retention and output
    /// directory are excluded.
    fn asked(&self) -> BTreeMap<String, String> {
        let list = |names: Vec<String>| (!names.is_empty()).then(|| names.join(","));
        let without = self.without.iter().map(|it| it.name()).collect();
        let all = [
            ("target", Some(name_of(&self.target))),
            ("endpoint", self.endpoint.clone()),
            ("workload", list(self.workload.clone())),
            ("levels", list(self.levels.clone())),
            ("nemesis", list(self.nemesis.clone())),
            ("without", list(without)),
            ("round", self.round.map(|it| it.to_string())),
            ("rounds", self.rounds.map(|it| it.to_string())),
            ("regions", self.regions.map(|it| it.to_string())),
            ("nodes-per-region", Some(self.nodes_per_region.to_string())),
            ("clients", Some(self.clients.to_string())),
            ("think", Some(self.think.to_string())),
            ("engine", Some(self.engine.clone())),
            ("bin", self.bin.as_ref().map(|it| it.display().to_string())),
            ("wires", Some(name_of(&self.wires))),
            ("secure", self.secure.then(String::new)),
            ("plain", self.plain.then(String::new)),
            ("file-faults", self.file_faults.then(String::new)),
        ];
        let given = all
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)));
        given.collect()
    }

    /// Returns the specification of a cluster that supports these kinds of fault.
    fn spec(&self, options: &Options, kinds: &[Nemesis]) -> Spec {
        Spec {
            engine: self.engine.clone(),
            wires: self.wires,
            program: self.bin.clone(),
            clocks: !self.plain && kinds.iter().any(|kind| kind.needs_clocks()),
            disks: !self.plain && kinds.iter().any(|kind| kind.needs_disks()),
            encrypted: self.secure,
            secure: self.secure || kinds.iter().any(|kind| kind.needs_certs()),
            seed: options.seed,
            ..Spec::new(self.layout(kinds))
        }
    }
}

/// Parses the values of a list option.
fn chosen<T: ValueEnum + Clone>(option: &str, names: &[String]) -> anyhow::Result<Vec<T>> {
    if names.iter().any(|name| name == "all") {
        return Ok(T::value_variants().to_vec());
    }
    let choose = |name: &String| {
        T::from_str(name, false).or_else(|_| {
            let known: Vec<String> = T::value_variants().iter().map(name_of).collect();
            bail!(
                "--{option}: unknown value {name:?}; valid values: all, {}",
                known.join(", ")
            )
        })
    };
    names.iter().map(choose).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        run: RunArgs,
    }

    fn asked(words: &str) -> [String; 2] {
        let line = format!("run {words}");
        let run = Line::try_parse_from(line.split_whitespace()).unwrap().run;
        let asked = run.completed().asked();
        ["workload", "levels"].map(|name| asked[name].clone())
    }

    #[test]
    fn self_check_never_turns_into_a_load_test() {
        for options in [
            "--self-check --nemesis kill",
            "--rate 1",
            "--keyspace mine --clients 1",
        ] {
            let line = format!("run --target remote --endpoint none {options}");
            let error = Line::try_parse_from(line.split_whitespace())
                .map_err(anyhow::Error::from)
                .and_then(|it| run(it.run))
                .unwrap_err();
            assert!(error.to_string().contains("--self-check"), "{error}");
        }
    }

    #[test]
    fn self_check_options_are_noticed_at_their_default_values() {
        let has_options = |options: &str| {
            let line = format!("run --target remote --endpoint none --clients 1 {options}");
            let run = Line::try_parse_from(line.split_whitespace()).unwrap().run;
            run.production.has_options()
        };
        assert!(!has_options(""));
        for options in [
            "--rate 5",
            "--keyspace self_check",
            "--metrics-listen 127.0.0.1:9475",
        ] {
            assert!(has_options(options), "{options}");
        }
    }

    #[test]
    fn defaults_depend_on_the_database_and_can_be_overridden() {
        assert_eq!(asked(""), ["all", "all"]);
        assert_eq!(asked("--target etcd"), ["register", "strong"]);
        let both = asked("--target etcd-serializable --workload contended");
        assert_eq!(both, ["contended", "strong"]);
        assert_eq!(asked("--levels session"), ["all", "session"]);
    }
}
