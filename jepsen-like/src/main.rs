//! `hansa-jepsen`: the command line of the test harness.

use std::fs::File;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use hansa_jepsen::commands::matrix::MatrixOptions;
use hansa_jepsen::commands::planned::PlannedRuns;
use hansa_jepsen::commands::{self, Seeds};
use hansa_jepsen::nemesis::Nemesis;
use hansa_jepsen::sim::profile::Shape;
use hansa_jepsen::sim::scenario::Choice;
use hansa_jepsen::workload::{Levels, Workload};

#[derive(Parser)]
#[command(version, about = ABOUT, after_help = EXAMPLES)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

const ABOUT: &str = "Test Hansa's consistency guarantees under faults, and measure its performance";

const EXAMPLES: &str = "\
Examples:
  hansa-jepsen sim --seeds 500            Simulate 500 seeds with random faults
  hansa-jepsen sim --seed 42              Simulate one seed and show its details
  hansa-jepsen sim --seed 42 --seeds 10   Simulate ten seeds, starting at 42
  hansa-jepsen sim --workload register --levels strong --nemesis kill,clock-jump --seed 7
                                          Simulate a chosen workload, level and faults
  hansa-jepsen matrix                     Simulate every workload, level and fault
  hansa-jepsen run --time 300             Test real processes for five minutes
  hansa-jepsen features                   Test all features together during scaling and faults
  hansa-jepsen sdk                        Test SDK clients during faults and node replacement
  hansa-jepsen bench --target hansa,etcd  Compare throughput, latency and resource use with etcd
  hansa-jepsen bench repair               Measure the cost of comparing two replicas
  hansa-jepsen check history.jsonl        Check a history from any source
  hansa-jepsen export history.jsonl --edn history.edn
                                          Convert a history for Jepsen's tools
  hansa-jepsen model --schedules 100000   Test the protocol models

Exit codes:
  0  All checks passed
  1  A property was violated or undecided, or a mutant was not detected
  2  The command line was invalid, or no history could be recorded or read";

/// Options that select a workload, levels and faults, instead of a fully random simulation.
#[derive(clap::Args)]
struct PlannedArgs {
    /// Workload that the clients run.
    #[arg(long)]
    workload: Option<Workload>,
    /// Consistency levels that the clients use.
    #[arg(long)]
    levels: Option<Levels>,
    /// Faults to inject together, separated by commas.
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<Nemesis>,
    /// Duration of the load in virtual seconds (default: 10).
    #[arg(long)]
    load_seconds: Option<u64>,
    /// Replay a plan file that --shrunk wrote.
    #[arg(long, conflicts_with_all = ["workload", "levels", "nemesis", "seeds"])]
    plan: Option<PathBuf>,
    /// Write the smallest plan that still fails to this file.
    #[arg(long)]
    shrunk: Option<PathBuf>,
}

impl PlannedArgs {
    /// The runs asked for, if any of it was said.
    fn runs(self, seeds: &Seeds) -> Option<PlannedRuns> {
        let drawn = self.workload.is_some() || self.levels.is_some() || !self.nemesis.is_empty();
        if !drawn && self.plan.is_none() {
            return None;
        }
        let choice = Choice {
            workload: self.workload.unwrap_or(Workload::All),
            levels: self.levels.unwrap_or(Levels::Mixed),
            nemeses: self.nemesis,
            load_ms: self.load_seconds.unwrap_or(10) * 1000,
        };
        Some(PlannedRuns {
            choice,
            plan: self.plan,
            first: seeds.first,
            count: seeds.count,
            shrunk: self.shrunk,
            #[cfg(feature = "mutants")]
            mutant: seeds.mutant.clone(),
            #[cfg(not(feature = "mutants"))]
            mutant: None,
        })
    }
}

#[derive(Subcommand)]
enum Command {
    /// Run the core in the deterministic simulator and check the histories.
    Sim {
        /// Number of seeds to run (default: 100, or 1 with --seed).
        #[arg(long)]
        seeds: Option<u64>,
        /// First seed to run.
        #[arg(long, alias = "from")]
        seed: Option<u64>,
        /// Use this simulation profile for every run, instead of the profile that each seed selects.
        #[arg(long)]
        shape: Option<Shape>,
        /// Add change stream readers that follow every keyspace and switch between nodes.
        #[arg(long)]
        readers: bool,
        /// Write the history of the first failing run, or of the last run if none fails, to this file as JSON lines.
        #[arg(long)]
        history: Option<PathBuf>,
        /// Enable this mutant, with the simulation profile that exposes it.
        #[cfg(feature = "mutants")]
        #[arg(long)]
        mutant: Option<String>,
        #[command(flatten)]
        planned: PlannedArgs,
    },
    /// Simulate every combination of workload, consistency level and fault.
    ///
    /// Exits with code 1 if a run fails, or if a rare code path in the core was never reached.
    Matrix {
        /// Stop starting new combinations after this many seconds, and report the rest as not run.
        #[arg(long)]
        budget_seconds: Option<u64>,
        /// Seed for all combinations.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Duration of the load for each combination, in virtual seconds.
        #[arg(long, default_value_t = 10)]
        load_seconds: u64,
        /// Run only the combinations whose name, `WORKLOAD LEVELS NEMESIS`, contains this text.
        #[arg(long)]
        only: Option<String>,
        /// Write all results and the code path coverage to this file as JSON.
        #[arg(long)]
        json: Option<PathBuf>,
    },
    /// Run real processes under load and faults, and check the histories.
    Run(commands::run::RunArgs),
    /// Run real processes under load and faults for hours; continue an interrupted run with --resume.
    Soak(commands::run::SoakArgs),
    /// Test security, change streams and backups together on real processes, during topology changes and faults.
    Features(commands::features::FeaturesArgs),
    /// Test SDK clients with short deadlines and cancellation on real processes, during faults and node replacement.
    Sdk(commands::features::FeaturesArgs),
    /// Measure throughput and latency, and compare them with etcd or Redis.
    ///
    /// With --bars, exits with code 1 if a performance target is missed. See docs/internals/benchmarks.md.
    #[command(args_conflicts_with_subcommands = true)]
    Bench {
        #[command(subcommand)]
        part: Option<Part>,
        #[command(flatten)]
        args: commands::bench::BenchArgs,
    },
    /// Check recorded histories for consistency violations.
    ///
    /// Exits with code 1 if a property is violated or cannot be decided.
    Check {
        /// History files to check (see docs/internals/history-format.md).
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Convert a history to EDN, the format that Jepsen's tools read.
    Export {
        /// History file to convert (see docs/internals/history-format.md).
        file: PathBuf,
        /// Output file.
        #[arg(long)]
        edn: PathBuf,
        /// Export only the operations on this key.
        #[arg(long)]
        key: Option<String>,
    },
    /// Test the models of the strong register and of log sealing under random schedules.
    Model {
        /// Number of schedules to run.
        #[arg(long, default_value_t = 100_000)]
        schedules: u64,
        /// Seed of the first schedule.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Break one protocol rule at a time and report which checker detects it.
    #[cfg(feature = "mutants")]
    Mutants {
        /// Maximum number of simulated runs per mutant; models run 20 times as many schedules.
        #[arg(long, default_value_t = 3000)]
        budget: u64,
        /// Run only the mutants whose name contains this text.
        #[arg(long)]
        only: Option<String>,
        /// Write the results to this file as JSON: each mutant, the checker that detected it, and the number of runs.
        #[arg(long)]
        json: Option<PathBuf>,
        #[command(flatten)]
        processes: commands::mutants::ProcessArgs,
    },
}

/// Benchmarks that have their own subcommand.
#[derive(Subcommand)]
enum Part {
    /// Measure the cost of finding rows that differ between two replicas, compared with a Merkle tree.
    ///
    /// Exits with code 1 if a performance target is missed.
    Repair(commands::repair::RepairArgs),
    /// Measure the cost of isolating a region under load and letting it catch up.
    ///
    /// Exits with code 1 if a performance target is missed.
    Cut(commands::cut::CutArgs),
    /// Measure disk usage after writing keys and after overwriting them.
    ///
    /// Exits with code 1 if a performance target is missed.
    Space(commands::space::SpaceArgs),
    /// Compare a cluster after many restarts and deletes with a new cluster.
    ///
    /// Exits with code 1 if a performance target is missed.
    Age(commands::age::AgeArgs),
    /// Measure the overhead of TLS, access rules and encryption.
    ///
    /// Exits with code 1 if a performance target is missed.
    Security(commands::security::SecurityArgs),
    /// Measure the impact of adding and removing nodes, and the copy rate of a new replica.
    ///
    /// Exits with code 1 if a performance target is missed.
    Grow(commands::grow::GrowArgs),
    /// Measure change stream latency and replay rate, compared with etcd and Redis.
    ///
    /// Exits with code 1 if a performance target is missed.
    Streams(commands::streams::StreamsArgs),
    /// Compare the throughput at each consistency level with an earlier `hansa` binary.
    ///
    /// Exits with code 1 if a performance target is missed.
    Versions(commands::versions::VersionsArgs),
}

fn main() -> ExitCode {
    match run(Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("hansa-jepsen: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn create(path: PathBuf) -> anyhow::Result<File> {
    File::create(&path).with_context(|| format!("cannot write {}", path.display()))
}

fn bench(part: Option<Part>, args: &commands::bench::BenchArgs) -> anyhow::Result<bool> {
    match part {
        Some(Part::Repair(args)) => commands::repair::repair(&args),
        Some(Part::Cut(args)) => commands::cut::cut(&args),
        Some(Part::Space(args)) => commands::space::space(&args),
        Some(Part::Security(args)) => commands::security::security(&args),
        Some(Part::Grow(args)) => commands::grow::grow(&args),
        Some(Part::Streams(args)) => commands::streams::streams(&args),
        Some(Part::Versions(args)) => commands::versions::versions(&args),
        Some(Part::Age(args)) => commands::age::age(&args),
        None => commands::bench::bench(args),
    }
}

fn run(args: Args) -> anyhow::Result<bool> {
    match args.command {
        Command::Sim {
            seeds,
            seed,
            shape,
            readers,
            history,
            #[cfg(feature = "mutants")]
            mutant,
            planned,
        } => {
            let file = history.map(create).transpose()?;
            let seeds = Seeds {
                first: seed.unwrap_or(1),
                count: seeds.unwrap_or(if seed.is_some() { 1 } else { 100 }),
                shape,
                readers,
                #[cfg(feature = "mutants")]
                mutant,
            };
            match planned.runs(&seeds) {
                Some(runs) => commands::planned::planned(&runs, file),
                None => commands::sim(&seeds, file),
            }
        }
        Command::Matrix {
            budget_seconds,
            seed,
            load_seconds,
            only,
            json,
        } => commands::matrix::matrix(&MatrixOptions {
            budget: budget_seconds.map(Duration::from_secs),
            seed,
            load_ms: load_seconds * 1000,
            only,
            json,
        }),
        Command::Run(args) => commands::run::run(args),
        Command::Soak(args) => commands::run::soak(args),
        Command::Features(args) => commands::features::features(args),
        Command::Sdk(args) => commands::features::sdk(args),
        Command::Bench { part, args } => bench(part, &args),
        Command::Check { files } => commands::check(&files),
        Command::Export { file, edn, key } => commands::export(&file, &edn, key.as_deref()),
        Command::Model { schedules, seed } => Ok(commands::model(schedules, seed)),
        #[cfg(feature = "mutants")]
        Command::Mutants {
            budget,
            only,
            json,
            processes,
        } => {
            let json = json.map(create).transpose()?;
            match processes.asked() {
                true => commands::mutants::on_processes(&processes, only.as_deref(), json),
                false => commands::mutants::mutants(budget, only.as_deref(), json),
            }
        }
    }
}
