//! Repository checks and packaging, run as `cargo xtask COMMAND`. A *gate* is one check that a change must pass.
//!
//! - `cargo xtask ci` runs the gates for a commit. It writes only to the target directory.
//! - `cargo xtask release-check` runs every gate in full, and records the results in `.ci/release-check.toml`.
//! - `cargo xtask run` builds and starts a program of the test build; see [`test_build`].
//! - `cargo xtask fix` formats the code and applies clippy's automatic fixes.
//! - `cargo xtask tidy` checks the repository rules that the compiler cannot check; see [`tidy`].
//! - `cargo xtask dist` builds the release packages; see [`dist`].
//!
//! The exit code is 0 on success, 1 if a gate or command failed, and 2 for an invalid command line.
//!
//! # Reading order
//!
//! 1. `ci/gates.rs`: the list of gates and their order. `ci.rs` runs them.
//! 2. `test_build.rs`: the build that the gates and developers share.
//! 3. `documented.rs`: the gate that runs the harness commands shown in the documentation.
//! 4. `tidy/`: the repository rules.
//! 5. `dist/`: the release packages.
//! 6. `tool.rs`: runs an external program and captures its output.

#![forbid(unsafe_code)]

mod ci;
mod dist;
mod documented;
mod test_build;
mod tidy;
mod tool;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  ci               Run the checks for a commit, without changing source files
  ci --within SECONDS
                   Run the checks for a commit, and fail if they take longer
  release-check    Run all checks in full, which takes hours, and record each result
                   with its commit in .ci/release-check.toml
  run PROGRAM [ARGUMENT...]
                   Build a program, such as hansa-sim, in the test build and start it
  fix              Run cargo fmt and clippy --fix, which change source files
  tidy             Check dependency rules, core purity, banned text and docs
  dist [--binary FILE] [--sink-binary FILE] [--out DIR]
                   Build a .tar.gz, a .deb and the crates in target/packages. Without
                   --binary, this first builds all programs, which is slow.
                   With --binary alone, the packages do not contain hansa-sink, and
                   contain hansa-jepsen only if it is next to that binary

ci and release-check accept a last option, --only GATE... or --skip GATE..., to select gates
by name. CONTRIBUTING.md lists the gates.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        line if let Some(selection) = ci::Selection::parse(line) => {
            workspace_root().and_then(|root| ci::run(&root, &selection))
        }
        // `ci` starts this command for each gate that it runs concurrently with others.
        ["gate", name] => workspace_root().and_then(|root| ci::run_child(&root, name)),
        ["run", program, arguments @ ..] => {
            workspace_root().and_then(|root| test_build::run(&root, program, arguments))
        }
        ["fix"] => workspace_root().and_then(|root| ci::fix(&root)),
        ["tidy"] => workspace_root().and_then(|root| tidy::run(&root)),
        ["dist", rest @ ..] if let Some(options) = dist::Options::read(rest) => {
            workspace_root().and_then(|root| dist::run(&root, &test_build::target(&root), &options))
        }
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The folder of the workspace manifest: the parent of this crate's folder.
///
/// Cargo provides that folder in the environment. It is read at run time, so no path is compiled in.
fn workspace_root() -> anyhow::Result<PathBuf> {
    let own = std::env::var_os("CARGO_MANIFEST_DIR")
        .context("CARGO_MANIFEST_DIR is not set: start this with `cargo xtask`")?;
    let root = PathBuf::from(own).parent().map(PathBuf::from);
    root.context("the xtask directory has no parent directory")
}
