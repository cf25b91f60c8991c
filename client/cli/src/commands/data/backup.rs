//! `hansa backup create|verify|restore`: the rows of a running cluster in a directory, and back.
//!
//! | file | what |
//! | --- | --- |
//! | `files` | the directory: what stands where, and how damage is found |
//! | `encryption` | pages under a key |
//! | `subjects` | the keys of data subjects, which no backup has |
//! | `shards` | several shards at once, and how far they are |
//! | `create`, `verify`, `restore` | the commands |

pub(crate) mod args;
pub(crate) mod create;
mod encryption;
pub(crate) mod files;
mod restore;
mod shards;
mod subjects;
mod verify;

use self::args::BackupCommand;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{Output, OutputOptions};

/// Runs one command.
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
    }
}

/// Bytes for people.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}
