//! The `hansa` binary. It runs a database node (`hansa serve`), runs a three-region cluster on one machine
//! (`hansa demo`), and provides the commands that use and operate a cluster.
//!
//! The server is the crate `hansa_node`, and the Rust SDK is the crate `hansa_client`. This binary is the only part of
//! the product that combines the two.
//!
//! # How a command runs
//!
//! For example, `hansa kv get profiles alice` takes these steps:
//!
//! 1. `args` parses the command line. If parsing fails, `usage` prints the error and a suggestion.
//! 2. `connect::context` selects the *endpoints*, which are the addresses of the nodes to contact.
//! 3. `dispatch` calls the command's `run` function, here in `commands::data::kv`.
//! 4. The command sends its request through the SDK, and prints the reply through `terminal::output`.
//! 5. The command returns an exit `Code` or a `Failure`. `main` prints a failure and converts it to an exit code.
//!
//! # Rules for every command
//!
//! * The exit code reports whether a write was applied, was not applied, or has an unknown outcome. Scripts use it to
//!   decide whether to retry. See `terminal::exit` and `docs/operate/scripting.md`.
//! * Released flags and JSON fields keep their spelling.
//! * A `///` comment on a clap type is the text of `--help`, and is also the source of `docs/reference/commands.md`.
//!
//! # Reading order
//!
//! 1. `args.rs`: the root parser and the list of commands.
//! 2. `terminal/`: output formats, exit codes, signals and value parsers.
//! 3. `connect/`: endpoints, credentials, node discovery and cluster health.
//! 4. `commands/`: the commands, in one folder per task.
//! 5. `usage.rs`: error messages for invalid command lines.
//! 6. `version.rs`: the text of `hansa --version`.

#![deny(
    clippy::print_stderr,
    reason = "`eprintln!` panics if it cannot write; use `output::note`"
)]

#[cfg(feature = "jemalloc")]
mod allocator;
mod args;
mod commands;
mod connect;
mod terminal;
mod usage;
mod version;

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use hansa_node::permissions::restrict_to_owner;
use rustix::fs::Mode;
use rustix::process::umask;

use crate::args::{Cli, Command};
use crate::commands::cluster::{admin, keyspace, node, region, repair, site, topology};
use crate::commands::data::backup::args::BackupCommand;
use crate::commands::data::changes::{ChangesArgs, StreamOptions, WatchArgs};
use crate::commands::data::dynamodb::{DynamodbCommand, ImportArgs};
use crate::commands::data::kv::args::{KvCommand, KvOptions};
use crate::commands::data::{audience, backup, changes, conflicts, consumer, dynamodb, index, kv};
use crate::commands::local::{config, demo, dev, probe, salvage, serve, wan};
use crate::commands::observe::{check, debug, latency, status, top, tune};
use crate::commands::security::access::args::AccessCommand;
use crate::commands::security::residency::ResidencyCommand;
use crate::commands::security::{access, audit, certs, erase, keys, residency};
use crate::connect::context;
use crate::connect::options::ClusterCommandArgs;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output;

fn main() -> ExitCode {
    let cli = match Cli::read() {
        Ok(cli) => cli,
        Err(error) => return usage::end(&error),
    };
    protect_files(&cli.command);
    let output = output::Output::new(cli.command.format());
    let check = match &cli.command {
        Command::Check(args) => Some(args.format),
        _ => None,
    };
    let has_request_id =
        matches!(&cli.command, Command::Kv { command, .. } if command.has_request_id());
    let result = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime.block_on(run(cli)),
        Err(error) => Err(Failure::local(format!(
            "cannot start the async runtime: {error}"
        ))),
    };
    let code = match (result, check) {
        (Ok(code), _) => code,
        (Err(failure), Some(format)) => check::unchecked(format, &failure),
        (Err(failure), None) => {
            output.command_failure(&failure, has_request_id);
            failure.code()
        }
    };
    ExitCode::from(code as u8)
}

/// Keeps other users from reading the files that a command creates, and the file to which it prints an export or a secret.
fn protect_files(command: &Command) {
    let mask = match command {
        // Root generates these files for other users. Private keys have their own mode.
        Command::Config { .. } | Command::Certs { .. } | Command::Man { .. } => return,
        // The backup's directory decides whether the group has access. A new directory is private.
        Command::Backup { .. } => Mode::RWXO,
        _ => Mode::RWXG | Mode::RWXO,
    };
    umask(umask(mask) | mask);
    let prints_secrets = matches!(
        command,
        Command::Kv {
            command: KvCommand::Export { .. },
            ..
        } | Command::Access(ClusterCommandArgs {
            command: AccessCommand::Token { .. } | AccessCommand::Key { .. },
            ..
        })
    );
    if prints_secrets && let Err(error) = restrict_to_owner(std::io::stdout()) {
        output::note(format!(
            "warning: cannot restrict the output file to its owner, so other users may be able to read it: {error}"
        ));
    }
}

async fn run(mut cli: Cli) -> Result<Code, Failure> {
    let context = cli
        .command
        .reach()
        .map(context::settle)
        .transpose()?
        .flatten();
    if let Command::Kv {
        options: KvOptions { region, .. },
        ..
    }
    | Command::Index {
        options: KvOptions { region, .. },
        ..
    }
    | Command::Watch(WatchArgs {
        following: StreamOptions { region, .. },
        ..
    })
    | Command::Changes(ChangesArgs {
        following: StreamOptions { region, .. },
        ..
    })
    | Command::Dynamodb(ClusterCommandArgs {
        command: DynamodbCommand::Import(ImportArgs { region, .. }),
        ..
    }) = &mut cli.command
    {
        *region = region.take().or(context.and_then(|it| it.region));
    }
    if !is_offline(&cli.command)
        && let Some(reach) = cli.command.reach()
    {
        reach.check_certificate_expiry()?;
    }
    dispatch(cli.command).await
}

/// Whether a command accepts connection options but reads only local files.
fn is_offline(command: &Command) -> bool {
    matches!(
        command,
        Command::Backup {
            command: BackupCommand::Verify { .. },
            ..
        } | Command::Residency(ClusterCommandArgs {
            command: ResidencyCommand::Check { .. },
            ..
        })
    )
}

async fn dispatch(command: Command) -> Result<Code, Failure> {
    match command {
        Command::Serve(args) => serve::run(args).await,
        Command::Probe(args) => probe::run(args).await,
        Command::Salvage(args) => salvage::run(&args),
        // Box this future, because it holds the whole demo and is large.
        Command::Demo(args) => Box::pin(demo::run(args)).await,
        Command::Dev(args) => Box::pin(dev::run(args)).await,
        Command::Wan(args) => wan::run(args).await,
        Command::Kv { options, command } => kv::run(&options, command).await,
        Command::Index { options, command } => index::run(&options, command).await,
        Command::Dynamodb(args) => dynamodb::run(&args).await,
        Command::Watch(args) => changes::watch(&args).await,
        Command::Changes(args) => changes::changes(&args).await,
        Command::Consumer(args) => consumer::run(args).await,
        Command::Audience(args) => audience::run(args).await,
        Command::Backup {
            reach,
            printing,
            command,
        } => backup::run(&reach, printing, command).await,
        Command::Conflicts {
            reach,
            printing,
            command,
        } => conflicts::run(&reach, printing, command).await,
        Command::Status(args) => status::run(&args).await,
        Command::Check(args) => check::run(&args).await,
        Command::Latency(args) => latency::run(&args).await,
        Command::Top(args) => top::run(&args).await,
        Command::Tune { args, command } => tune::run(&args, command.as_ref()).await,
        Command::Topology(args) => topology::run(&args).await,
        Command::Keyspace {
            reach,
            printing,
            command,
        } => keyspace::run(&reach, printing, command).await,
        Command::Region {
            reach,
            printing,
            command,
        } => region::run(&reach, printing, command).await,
        Command::Node {
            reach,
            printing,
            command,
        } => node::run(&reach, printing, &command).await,
        Command::Site(args) => site::run(&args).await,
        Command::Context { printing, command } => context::run(printing, command),
        Command::Certs { printing, command } => certs::run(printing, &command),
        Command::Access(args) => access::run(&args).await,
        Command::Residency(args) => residency::run(&args).await,
        Command::Audit(args) => audit::run(&args).await,
        Command::Keys(args) => keys::run(&args).await,
        Command::Erase(args) => erase::run(&args).await,
        Command::Debug(args) => debug::run(&args).await,
        Command::Repair {
            reach,
            printing,
            command,
        } => repair::run(&reach, printing, command).await,
        Command::Config { printing, command } => config::run(printing, command, Cli::command),
        Command::Admin {
            printing,
            patience,
            command,
        } => admin::run(printing, patience, command).await,
        Command::Man { folder } => manual(&folder),
        Command::Completions { shell } => completions(shell),
    }
}

/// Writes a man page for every command into a directory.
fn manual(folder: &Path) -> Result<Code, Failure> {
    let written = clap_mangen::generate_to(Cli::command(), folder);
    let place = folder.display();
    written.map_err(|error| {
        Failure::local(format!("cannot write the man pages to {place}: {error}"))
    })?;
    Ok(Code::Ok)
}

fn completions(shell: clap_complete::Shell) -> Result<Code, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "hansa", &mut script);
    output::bytes(&script)?;
    Ok(Code::Ok)
}
