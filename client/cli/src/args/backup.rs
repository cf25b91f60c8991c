//! `hansa backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use hansa_node::provider::Provider;

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Write a backup of all keyspaces, or of some, into a directory
    #[command(after_help = "\
Each shard is as one of its replicas held it at one moment, with what was deleted. If the command \
ends early, run it again: it goes on with the shards that are missing.

Examples:
  hansa backup create backups/2026-01-01
  hansa backup create carts.backup carts --endpoint http://db-1:7101")]
    Create(CreateArgs),
    /// Read a whole backup and name what is damaged or missing; asks no node
    #[command(after_help = "\
Example:
  hansa backup verify backups/2026-01-01

Ends with 0 when everything is there and whole, else with 2.")]
    Verify {
        /// The backup's directory
        directory: PathBuf,
    },
    /// Merge a backup into a running cluster, which may have other regions, nodes and shards
    #[command(after_help = "\
Rows keep their place among writes: in the cluster that the backup is of, what was written or \
deleted later stays so. To get deleted data back, restore into a new cluster. If the command ends \
early, run it again.

Examples:
  hansa backup restore backups/2026-01-01 --endpoint http://new-1:7101
  hansa backup restore backups/2026-01-01 carts stock")]
    Restore(RestoreArgs),
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// A new or empty directory, or one with a half-written backup
    pub(crate) directory: PathBuf,
    /// The keyspaces, each with its parts; else all
    pub(crate) keyspaces: Vec<String>,
    #[command(flatten)]
    pub(crate) saving: Saving,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Saving {
    /// Leave this keyspace or part out, as one that may not leave its regions; may be repeated
    #[arg(long, value_name = "KEYSPACE")]
    pub(crate) without: Vec<String>,
    /// Encrypt rows and their names under a key that this provider wraps: file:PATH or command:PATH
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) encrypt_with: Option<Provider>,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The backup's directory
    pub(crate) directory: PathBuf,
    /// The keyspaces, each with its parts; else all of the backup
    pub(crate) keyspaces: Vec<String>,
    /// The provider that the backup was encrypted with
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) decrypt_with: Option<Provider>,
    /// A node of the running cluster that has the keys of data subjects, which are in no backup
    #[arg(long, value_name = "URL")]
    pub(crate) keys_from: Option<String>,
    /// The certificates for that cluster; else the same as for this one
    #[arg(long, value_name = "DIR", requires = "keys_from")]
    pub(crate) keys_certs: Option<PathBuf>,
    /// The id of that cluster, where an earlier restore has brought the keys there; else the backup's
    #[arg(long, value_name = "ID", requires = "keys_from")]
    pub(crate) keys_cluster: Option<String>,
    /// Lets rows of restricted keyspaces into other regions than they had
    #[arg(long)]
    pub(crate) other_regions: bool,
}
