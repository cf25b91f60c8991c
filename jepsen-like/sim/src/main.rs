//! `hansa-sim`: the simulator's commands of `hansa-jepsen`, in a binary that builds faster.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use hansa_jepsen_check::commands::exit_code;
use hansa_jepsen_sim::args::{MatrixArgs, ModelArgs, SearchArgs, SimArgs};
#[cfg(feature = "mutants")]
use hansa_jepsen_sim::commands::mutants::MutantsArgs;

#[derive(Parser)]
#[command(name = "hansa-sim", version, about = ABOUT, after_help = EXAMPLES)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

const ABOUT: &str = "Test Hansa's consistency guarantees in a deterministic simulator";

const EXAMPLES: &str = "\
Examples:
  hansa-sim sim --seeds 20            Simulate 20 seeds with random faults
  hansa-sim sim --seed 42             Simulate one seed and show its details
  hansa-sim search --minutes 30       Search unused seeds for failures
  hansa-sim matrix                    Simulate every workload, level and fault
  hansa-sim model --schedules 100000  Test the protocol models

Exit codes:
  0  All checks passed
  1  A property was violated or undecided, or a mutant was not detected
  2  The command line was invalid, or a file could not be read or written";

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
    /// Test the models of the strong register and of log sealing under random schedules.
    Model(ModelArgs),
    /// Break one protocol rule at a time and report which checker detects it.
    #[cfg(feature = "mutants")]
    Mutants(MutantsArgs),
}

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Sim(args) => args.run(),
        Command::Search(args) => args.run(),
        Command::Matrix(args) => args.run(),
        Command::Model(args) => Ok(args.run()),
        #[cfg(feature = "mutants")]
        Command::Mutants(args) => args.run(),
    };
    exit_code("hansa-sim", result)
}
