//! The arguments of `hansa backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use hansa_node::provider::Provider;

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Back up all or selected keyspaces to a directory
    #[command(after_help = "\
Each shard is saved as a snapshot of one of its replicas, including tombstones. Different shards are saved at \
different moments. The backup also has the definitions of the keyspaces' indexes. If the command is interrupted, run it \
again to continue with the missing shards. If the rows were saved but the indexes could not be listed, the command exits \
with code 6.

Examples:
  hansa backup create backups/2026-01-01
  hansa backup create carts.backup carts --endpoint http://db-1:7101")]
    Create(CreateArgs),
    /// Check a backup for damaged or missing files, without contacting the cluster
    #[command(after_help = "\
Example:
  hansa backup verify backups/2026-01-01

Exits with code 0 if the backup is complete and intact, and 2 otherwise.")]
    Verify {
        /// Directory that contains the backup
        directory: PathBuf,
    },
    /// Merge a backup into a running cluster
    #[command(after_help = "\
The target cluster can have different regions, nodes and shard counts. Restored rows keep their original versions. In \
the cluster that the backup came from, a restore therefore does not undo later writes or deletes. To recover deleted \
data, restore into a new cluster. If the command is interrupted, run it again, or run `hansa backup abandon`.

After the rows, the command creates the backup's indexes that the cluster lacks. In the keyspace that the backup came \
from, it only prints the commands that create them, because they may have been dropped on purpose. A keyspace that was \
purged and created again gets its indexes.

The nodes read every restored row back. The command reports the counts, and exits with code 6 if rows are missing. It \
then waits for the indexes, and warns if one does not become ready.

If a restored keyspace has a unique index, the command waits up to a minute for its check, and exits with code 6 if the \
check finds duplicates. All rows are restored in that case.

Examples:
  hansa backup restore backups/2026-01-01 --endpoint http://new-1:7101
  hansa backup restore backups/2026-01-01 carts stock")]
    Restore(RestoreArgs),
    /// Abandon an unfinished restore, so that new watches and sinks stop waiting for it
    #[command(after_help = "\
Stop the restore command first. The rows that it has written stay. If the keyspace replaces a lost one, finish its restore instead: the readers \
and edge sites of the lost keyspace need that.

Examples:
  hansa backup abandon
  hansa backup abandon carts stock")]
    Abandon {
        /// Keyspaces whose restore to abandon, including their parts [default: all keyspaces]
        keyspaces: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// New or empty directory, or the directory of an interrupted backup
    pub(crate) directory: PathBuf,
    /// Keyspaces to back up, including their parts [default: all keyspaces]
    pub(crate) keyspaces: Vec<String>,
    /// Save the lost shards of a lost keyspace as empty, to rescue the rows of its other shards
    #[arg(long)]
    pub(crate) skip_lost: bool,
    #[command(flatten)]
    pub(crate) saving: SaveOptions,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SaveOptions {
    /// Exclude this keyspace or part, for example because it must not leave its regions; may be repeated
    #[arg(long, value_name = "KEYSPACE")]
    pub(crate) without: Vec<String>,
    /// Encrypt keys and values with a data key that this key provider wraps: file:PATH or command:PATH
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) encrypt_with: Option<Provider>,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Directory that contains the backup
    pub(crate) directory: PathBuf,
    /// Keyspaces to restore, including their parts [default: all keyspaces in the backup]
    pub(crate) keyspaces: Vec<String>,
    /// Key provider with which the backup was encrypted: file:PATH or command:PATH
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) decrypt_with: Option<Provider>,
    /// URL of a node in the running cluster that has the encryption keys of data subjects; a single backup never contains these
    /// keys
    #[arg(long, value_name = "URL")]
    pub(crate) keys_from: Option<String>,
    /// Certificate directory for the --keys-from cluster [default: the same as for the target cluster]
    #[arg(long, value_name = "DIR", requires = "keys_from")]
    pub(crate) keys_certs: Option<PathBuf>,
    /// ID of the --keys-from cluster, if an earlier restore moved the keys there [default: the cluster ID in the
    /// backup]
    #[arg(long, value_name = "ID", requires = "keys_from")]
    pub(crate) keys_cluster: Option<String>,
    /// Allow rows of restricted keyspaces to be restored into regions other than their original regions
    #[arg(long)]
    pub(crate) other_regions: bool,
    /// Exit with code 6 if a row of the backup loses to a write that the cluster already has
    #[arg(long)]
    pub(crate) expect_empty: bool,
}
