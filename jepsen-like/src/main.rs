//! `hansa-jepsen`: the command line of the test harness.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use hansa_jepsen_bench::commands as benchmarks;
use hansa_jepsen_check::commands::{check, exit_code, export};
use hansa_jepsen_cluster::commands;
use hansa_jepsen_sim::args::{MatrixArgs, ModelArgs, SearchArgs, SimArgs};
#[cfg(feature = "mutants")]
use hansa_jepsen_sim::commands::mutants::MutantsArgs;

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
  hansa-jepsen run --target remote --self-check --endpoint HOST:7101
                                          Check a production cluster continuously
  hansa-jepsen bad-day                    Test every feature under every fault, and print the table
  hansa-jepsen recovery                   Test every recovery path with all features
  hansa-jepsen memory                     Test that no request can exhaust a node's memory
  hansa-jepsen endurance                  Test that memory, disk use and open files level off in an hour
  hansa-jepsen features                   Test all features together during scaling and faults
  hansa-jepsen sdk                        Test SDK clients during faults and node replacement
  hansa-jepsen sites --rebalance          Test edge sites through a long outage
  hansa-jepsen transactions               Test transactions across keys during faults and rebalancing
  hansa-jepsen indexes                    Test secondary indexes during faults, rebalancing and a restore
  hansa-jepsen dynamodb                   Test the DynamoDB endpoint during partitions and kills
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

#[derive(Subcommand)]
enum Command {
    /// Run the core in the deterministic simulator and check the histories.
    Sim(SimArgs),
    /// Simulate unused seeds of every focus and shape at idle priority, and print each failure with its replay command.
    Search(SearchArgs),
    /// Simulate every combination of workload, consistency level and fault.
    ///
    /// Exits with code 1 if a run fails, or if a rare code path in the core was never reached.
    Matrix(MatrixArgs),
    /// Run real processes under load and faults, and check the histories.
    Run(commands::run::RunArgs),
    /// Run real processes under load and faults for hours; continue an interrupted run with --resume.
    Soak(commands::run::SoakArgs),
    /// Test that every feature makes progress under every fault on real processes, and print the table of results.
    ///
    /// Exits with code 1 if a cell fails unexpectedly, or if an expected failure no longer occurs.
    BadDay(commands::features::BadDayArgs),
    /// Test that data, settings and workloads come back through each recovery path of the manual, on real processes.
    Recovery(commands::features::RecoveryArgs),
    /// Send the costliest requests of every call of every API to a node, and check its memory.
    Memory(commands::features::MemoryArgs),
    /// Run a steady mixed load on real processes, and check that memory, disk use and open files level off.
    Endurance(commands::features::EnduranceArgs),
    /// Test security, change streams and backups together on real processes, during topology changes and faults.
    Features(commands::features::FeaturesArgs),
    /// Test SDK clients with short deadlines and cancellation on real processes, during faults and node replacement.
    Sdk(commands::features::FeaturesArgs),
    /// Test edge sites and their hub on real processes, through a long outage and faults.
    Sites(commands::features::SitesArgs),
    /// Test transactions across keys on real processes, during faults and rebalancing.
    Transactions(commands::features::TransactionsArgs),
    /// Test secondary indexes, unique values and strong scans on real processes, during faults, rebalancing and a restore.
    Indexes(commands::features::FeaturesArgs),
    /// Test the DynamoDB endpoint's items, transactions and streams on real processes, during partitions and kills.
    Dynamodb(commands::features::FeaturesArgs),
    /// Test that the self-check raises no false alarm during faults, or with --mutant, that it raises an alarm within a minute.
    Alarms(commands::features::FeaturesArgs),
    /// Measure throughput and latency, and compare them with etcd or Redis.
    ///
    /// With --bars, exits with code 1 if a performance target is missed. See docs/internals/benchmarks.md.
    #[command(args_conflicts_with_subcommands = true)]
    Bench {
        #[command(subcommand)]
        part: Option<Part>,
        #[command(flatten)]
        args: benchmarks::bench::BenchArgs,
    },
    /// Check recorded histories for consistency violations.
    ///
    /// Exits with code 1 if a property is violated or cannot be decided.
    Check {
        /// History files to check (see jepsen-like/history-format.md).
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Convert a history to EDN, the format that Jepsen's tools read.
    Export {
        /// History file to convert (see jepsen-like/history-format.md).
        file: PathBuf,
        /// Output file.
        #[arg(long)]
        edn: PathBuf,
        /// Export only the operations on this key.
        #[arg(long)]
        key: Option<String>,
    },
    /// Test the models of the strong register and of log sealing under random schedules.
    Model(ModelArgs),
    /// Break one protocol rule at a time and report which checker detects it.
    #[cfg(feature = "mutants")]
    Mutants {
        #[command(flatten)]
        args: MutantsArgs,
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
    Repair(benchmarks::repair::RepairArgs),
    /// Measure the cost of isolating a region under load and letting it catch up.
    ///
    /// Exits with code 1 if a performance target is missed.
    Cut(benchmarks::cut::CutArgs),
    /// Measure small writes beside bulk transfers on links with limited bandwidth, overload, and the traffic of idle tables.
    ///
    /// Exits with code 1 if a performance target is missed.
    Links(benchmarks::links::LinksArgs),
    /// Measure disk usage after writing keys and after overwriting them.
    ///
    /// Exits with code 1 if a performance target is missed.
    Space(benchmarks::space::SpaceArgs),
    /// Measure a node whose data is larger than its cache and whose disk is slow, compared with MongoDB.
    ///
    /// Exits with code 1 if a performance target is missed, or if a part could not be measured.
    Large(Box<benchmarks::large::LargeArgs>),
    /// Compare a cluster after many restarts and deletes with a new cluster.
    ///
    /// Exits with code 1 if a performance target is missed.
    Age(benchmarks::age::AgeArgs),
    /// Measure the CPU time of a cluster that is idle, and of one that serves few strong operations.
    Idle(benchmarks::idle::IdleArgs),
    /// Measure the overhead of TLS, access rules and encryption.
    ///
    /// Exits with code 1 if a performance target is missed.
    Security(benchmarks::security::SecurityArgs),
    /// Measure the impact of adding and removing nodes, and the copy rate of a new replica.
    ///
    /// Exits with code 1 if a performance target is missed.
    Grow(benchmarks::grow::GrowArgs),
    /// Measure change stream latency and replay rate, compared with etcd and Redis.
    ///
    /// Exits with code 1 if a performance target is missed.
    Streams(benchmarks::streams::StreamsArgs),
    /// Measure the cost of edge sites: the hub's CPU time, the traffic after an outage, and an idle site's resources.
    ///
    /// Exits with code 1 if a performance target is missed.
    Sites(benchmarks::sites::SitesArgs),
    /// Measure the latency, throughput, fairness and recovery time of transactions, and compare them with etcd.
    ///
    /// Exits with code 1 if a performance target is missed.
    Transactions(benchmarks::transactions::TransactionsArgs),
    /// Measure the cost of secondary indexes and of strong range queries, and compare index queries with MongoDB.
    ///
    /// Exits with code 1 if a performance target is missed.
    Indexes(Box<benchmarks::indexes::IndexesArgs>),
    /// Measure the latency, throughput and fairness of the DynamoDB endpoint, and compare its throughput with dynalite and the native API.
    ///
    /// Exits with code 1 if a performance target is missed.
    Dynamodb(benchmarks::dynamodb::DynamodbArgs),
    /// Compare the latency of a regional compare-and-set with that of an eventual put.
    ///
    /// Exits with code 1 if a performance target is missed.
    Regional(benchmarks::regional::RegionalArgs),
    /// Compare the predictions of `hansa tune` with measured latencies.
    ///
    /// Exits with code 1 if a prediction is off by more than 20% and 1 ms.
    Tune(benchmarks::tune::TuneArgs),
    /// Compare throughput, CPU time and the latency of strong operations with an earlier `hansa` binary.
    ///
    /// Exits with code 1 if a performance target is missed.
    Versions(benchmarks::versions::VersionsArgs),
    /// Draw an SVG chart of strong get and put latency in each region, from the saved output of `bench --json`.
    Chart(benchmarks::chart::ChartArgs),
}

fn main() -> ExitCode {
    exit_code("hansa-jepsen", run(Args::parse()))
}

fn bench(part: Option<Part>, args: &benchmarks::bench::BenchArgs) -> anyhow::Result<bool> {
    match part {
        Some(Part::Repair(args)) => benchmarks::repair::repair(&args),
        Some(Part::Cut(args)) => benchmarks::cut::cut(&args),
        Some(Part::Links(args)) => benchmarks::links::links(&args),
        Some(Part::Space(args)) => benchmarks::space::space(&args),
        Some(Part::Large(args)) => benchmarks::large::large(&args),
        Some(Part::Security(args)) => benchmarks::security::security(&args),
        Some(Part::Grow(args)) => benchmarks::grow::grow(&args),
        Some(Part::Streams(args)) => benchmarks::streams::streams(&args),
        Some(Part::Sites(args)) => benchmarks::sites::sites(&args),
        Some(Part::Transactions(args)) => benchmarks::transactions::transactions(&args),
        Some(Part::Indexes(args)) => benchmarks::indexes::indexes(&args),
        Some(Part::Dynamodb(args)) => benchmarks::dynamodb::dynamodb(&args),
        Some(Part::Regional(args)) => benchmarks::regional::regional(&args),
        Some(Part::Tune(args)) => benchmarks::tune::tune(&args),
        Some(Part::Versions(args)) => benchmarks::versions::versions(&args),
        Some(Part::Age(args)) => benchmarks::age::age(&args),
        Some(Part::Idle(args)) => benchmarks::idle::idle(&args),
        Some(Part::Chart(args)) => benchmarks::chart::chart(&args).map(|()| true),
        None => benchmarks::bench::bench(args),
    }
}

fn run(args: Args) -> anyhow::Result<bool> {
    match args.command {
        Command::Sim(args) => args.run(),
        Command::Search(args) => args.run(),
        Command::Matrix(args) => args.run(),
        Command::Run(args) => commands::run::run(args),
        Command::Soak(args) => commands::run::soak(args),
        Command::BadDay(args) => commands::features::bad_day(args),
        Command::Recovery(args) => commands::features::recovery(args),
        Command::Memory(args) => commands::features::memory(args),
        Command::Endurance(args) => commands::features::endurance(args),
        Command::Features(args) => commands::features::features(args),
        Command::Sdk(args) => commands::features::sdk(args),
        Command::Sites(args) => commands::features::sites(args),
        Command::Transactions(args) => commands::features::transactions(args),
        Command::Indexes(args) => commands::features::indexes(args),
        Command::Dynamodb(args) => commands::features::dynamodb(args),
        Command::Alarms(args) => commands::features::alarms(args),
        Command::Bench { part, args } => bench(part, &args),
        Command::Check { files } => check(&files),
        Command::Export { file, edn, key } => export(&file, &edn, key.as_deref()),
        Command::Model(args) => Ok(args.run()),
        #[cfg(feature = "mutants")]
        Command::Mutants { args, processes } => match processes.asked() {
            true => commands::mutants::on_processes(
                &processes,
                args.only.as_deref(),
                args.create_json()?,
            ),
            false => args.run(),
        },
    }
}
