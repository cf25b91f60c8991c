//! `hansa access`, `residency`, `audit`, `keys` and `erase`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use hansa_node::access::{GrantLevel, Verb};

use super::{Printing, Reach};
use crate::text::Encoding;

/// A group of commands that ask nodes and print.
#[derive(Args, Debug)]
pub(crate) struct Asking<C: Subcommand> {
    #[command(flatten)]
    pub(crate) reach: Reach,
    #[command(flatten)]
    pub(crate) printing: Printing,
    #[command(subcommand)]
    pub(crate) command: C,
}

pub(super) const ACCESS_HELP: &str = r#"An access.toml:
  [[roles.shop]]
  may = ["read", "write"]
  keyspace = "carts"
  prefix = "eu/"

  [users.checkout]
  roles = ["shop"]

Example:
  hansa access apply access.toml --yes && hansa access token checkout"#;

#[derive(Subcommand, Debug)]
pub(crate) enum AccessCommand {
    /// Print the rules in force as an access.toml, with the tokens in comments
    #[command(after_help = "Example:\n  hansa access show > access.toml")]
    Show,
    /// Say what a file would change
    #[command(after_help = "Example:\n  hansa access plan access.toml")]
    Plan {
        /// An access.toml
        file: PathBuf,
    },
    /// Replace the rules by those of a file; users that stay keep their tokens
    #[command(after_help = "\
Returns when every node that answers applies them. Ends with 6 when some do not, and names them.

Example:
  hansa access apply access.toml --yes")]
    Apply {
        /// An access.toml
        file: PathBuf,
        /// Do it; else only say what would change
        #[arg(long)]
        yes: bool,
        /// Only if the rules still have this version, which `plan` told; else exit code 1
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Make a token for a user and print it, this once; or revoke one
    #[command(after_help = "\
Commands take it from HANSA_TOKEN, or from the file `token` in the folder of --certs.

Examples:
  hansa access token checkout --days 90
  hansa access token checkout --revoke 5d41402a")]
    Token {
        /// A user of the rules
        name: String,
        /// For how many days it is good
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Revoke the token of this id instead: see `access show`
        #[arg(long, value_name = "ID", conflicts_with = "days")]
        revoke: Option<String>,
    },
    /// Say whether a user may do something, and by which role; exit code 1 if not
    #[command(after_help = "Example:\n  hansa access test checkout put carts eu/17 --from us-east")]
    Test(TestArgs),
}

#[derive(Args, Debug)]
pub(crate) struct TestArgs {
    /// The user
    pub(crate) name: String,
    /// get, scan, put, update, delete, status, metrics, operate, backup, erase, audit or access
    pub(crate) verb: Verb,
    /// The keyspace
    pub(crate) keyspace: Option<String>,
    /// The partition key, or of a scan what all begin with
    pub(crate) key: Option<String>,
    /// The region of the node that it asks; else its own, or that of the first endpoint
    #[arg(long, value_name = "REGION")]
    pub(crate) from: Option<String>,
    /// eventual, session or strong; else any
    #[arg(long)]
    pub(crate) level: Option<GrantLevel>,
    /// By the rules of this access.toml; else by those in force
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ResidencyCommand {
    /// Have every node say what it holds and has sent of restricted keyspaces
    #[command(after_help = "\
Ends with 1 when anything is or went where it may not be, else with 6 when a node did not answer.

Example:
  hansa residency verify --report report.json")]
    Verify {
        /// Keep what the nodes said and signed in this file, for an auditor
        #[arg(long, value_name = "FILE")]
        report: Option<PathBuf>,
    },
    /// Check the signatures of a report against ca.crt, and say what it shows; asks no node
    #[command(after_help = "\
Ends as `verify` does, and with 2 when the report is not what the nodes signed.

Example:
  hansa residency check report.json --certs certs")]
    Check {
        /// What `verify --report` wrote
        report: PathBuf,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Print the audit logs of the endpoints, one after the other, as JSON lines
    #[command(after_help = "Example:\n  hansa audit read --endpoint eu-1:7101 > eu-1/1.log")]
    Read,
    /// Find lines that were changed or are missing; asks no node
    #[command(after_help = "\
Name the logs of neighbours together: only they show that one was cut short, or written anew. Ends with 2 \
when anything is wrong.

Example:
  hansa audit verify eu-1 eu-2 eu-3")]
    Verify {
        /// Data directories, or copies of their folders `audit`
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// A node that was given an empty disk: what neighbours saw before its first line does not count
        #[arg(long, value_name = "NODE")]
        replaced: Vec<String>,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum KeysCommand {
    /// Whether each node encrypts its store, and whether old keys are left
    #[command(after_help = "Example:\n  hansa keys show")]
    Show,
    /// Have nodes write their records again under new keys, while they serve
    #[command(after_help = "\
The provider wraps all keys anew, under its present key. A node drops the old ones at its first start \
after the records were written again.

Example:
  hansa keys rotate profiles")]
    Rotate {
        /// The keyspace; else all
        keyspace: Option<String>,
        /// Under no key, so that `keys` can be taken out of the settings
        #[arg(long, conflicts_with = "keyspace")]
        plain: bool,
        /// Only the nodes of this region
        #[arg(long)]
        region: Option<String>,
    },
}

#[derive(Args, Debug)]
#[command(after_help = "\
Takes some five seconds. While a node of a home region does not answer, the receipt is not complete, names \
it, and the exit code is 6: run it again. Without a majority of the homes there is no receipt.

Example:
  hansa erase people ada > receipt.json")]
pub(crate) struct EraseArgs {
    /// A keyspace of type keys
    pub(crate) keys: String,
    /// The data subject: its partition key
    pub(crate) subject: String,
    /// The subject is hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    pub(crate) reach: Reach,
    #[command(flatten)]
    pub(crate) printing: Printing,
}

impl EraseArgs {
    pub(crate) fn encoding(&self) -> Encoding {
        if self.hex {
            Encoding::Hex
        } else {
            Encoding::Raw
        }
    }
}
