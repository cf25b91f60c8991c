//! `hansa backup create|verify|restore|abandon`: saves the rows of a running cluster to a directory, and restores them.
//!
//! A backup has one file for each shard. The file holds *pages*, which are batches of rows that a node has encoded. The
//! *plan* lists what is being backed up and is written first. The *manifest* lists every file with its checksum and is
//! written last. See `docs/operate/backup.md` for usage.
//!
//! # Invariants
//!
//! * A backup without a manifest is unfinished. Running `create` again resumes it and skips the finished shards.
//! * The directory is locked during `create`, so two commands never write to it at once.
//! * `restore` checks the files before it sends any row, because a partial restore would look like a complete one.
//! * `restore` merges pages into the cluster, so sending a page twice is harmless.
//! * A backup never contains the encryption keys of *data subjects*, which are partition keys whose values are
//!   encrypted with a key of their own. Erasing a subject's key therefore also makes the subject's values unreadable in
//!   every backup.
//!
//! # Reading order
//!
//! 1. `args.rs`: the subcommands and their options.
//! 2. `files.rs`: the files in the directory. The crate `hansa-backup` defines their format and encryption.
//! 3. `shards.rs`: processing several shards concurrently.
//! 4. `create.rs`, `verify.rs`, `restore.rs` and `abandon.rs`: the subcommands.
//! 5. `subjects.rs`: copying the keys of data subjects from another running cluster.
//! 6. `indexes.rs`: saving and restoring the definitions of secondary indexes, and reporting duplicates.
//! 7. `shift.rs`: restoring a backup whose times are in the future.
//! 8. `records.rs`: recording in the cluster which keyspaces replace lost ones.
//! 9. `result.rs`: judging the rows that the nodes have read back.
//! 10. `tables.rs`: checking that restored DynamoDB tables can be reached, and have their items.

mod abandon;
pub(crate) mod args;
pub(crate) mod create;
pub(crate) mod files;
pub(crate) mod indexes;
mod records;
mod restore;
mod result;
mod shards;
mod shift;
mod subjects;
mod tables;
mod verify;

use self::args::BackupCommand;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{Output, OutputOptions};

pub(crate) async fn run(
    reach: &ConnectionOptions,
    printing: OutputOptions,
    command: BackupCommand,
) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    match command {
        BackupCommand::Create(args) => create::run(reach, output, &args).await,
        BackupCommand::Verify { directory } => verify::run(output, &directory),
        BackupCommand::Restore(args) => restore::run(reach, output, &args).await,
        BackupCommand::Abandon { keyspaces } => abandon::run(reach, output, &keyspaces).await,
    }
}

/// Formats a size in human-readable units.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}
