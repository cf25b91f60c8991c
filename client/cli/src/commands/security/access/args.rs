//! The arguments of `hansa access`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use hansa_node::access::{GrantLevel, Verb};

pub(crate) const ACCESS_HELP: &str = r#"Access rules are defined in a TOML file, such as this access.toml:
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
    /// Print the current rules in access.toml format, with the IDs of tokens and keys in comments
    #[command(after_help = "Example:\n  hansa access show > access.toml")]
    Show,
    /// Show the changes that applying a rules file would make
    #[command(after_help = "Example:\n  hansa access plan access.toml")]
    Plan(ChangeArgs),
    /// Replace the users and roles with those in a file, and add its denied certificates
    #[command(after_help = "\
Users that remain in the rules keep their tokens and keys. The file is rejected if it omits a user that has a token or key, \
unless --remove-user names that user. A file with a `version`, such as the output of `hansa access show`, can change only \
that version of the rules.

The command returns once every reachable node enforces the new \
rules. If some nodes do not enforce them yet, it lists those nodes and exits with code 6.

Examples:
  hansa access apply access.toml --yes
  hansa access apply access.toml --yes --remove-user checkout")]
    Apply {
        #[command(flatten)]
        change: ChangeArgs,
        /// Apply the changes; without this option, the command only shows them
        #[arg(long)]
        yes: bool,
        /// Apply only if the current rules have this version, as shown by `hansa access plan`; otherwise exit with code
        /// 1
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Create or revoke an access token for a user
    #[command(after_help = "\
A new token is printed only once and cannot be retrieved later. Commands read the token from HANSA_TOKEN, or from the \
file `token` in the --certs directory.

Examples:
  hansa access token checkout --days 90
  hansa access token checkout --revoke 5d41402a")]
    Token {
        /// Name of a user defined in the access rules
        name: String,
        /// Number of days for which the token is valid
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Revoke the token with this ID instead of creating a token; `hansa access show` lists the IDs
        #[arg(long, value_name = "ID", conflicts_with = "days")]
        revoke: Option<String>,
    },
    /// Create or revoke an access key, with which AWS clients sign requests to the DynamoDB API
    #[command(after_help = "\
The command prints the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The secret is printed only once.

Examples:
  hansa access key checkout --days 90
  hansa access key checkout --revoke HANSA5D41402ABC4B2A7")]
    Key {
        /// Name of a user defined in the access rules
        name: String,
        /// Number of days for which the key is valid
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Revoke the key with this ID instead of creating a key; `hansa access show` lists the IDs
        #[arg(long, value_name = "ID", conflicts_with = "days")]
        revoke: Option<String>,
    },
    /// Check whether a user has a permission and which role grants it; exits with code 1 if denied
    #[command(after_help = "Example:\n  hansa access test checkout put carts eu/17 --from us-east")]
    Test(TestArgs),
    /// List the users of each purpose, with the keyspaces, prefixes and fields that they may use
    #[command(after_help = "Example:\n  hansa access report -o json > report.json")]
    Report,
}

#[derive(Args, Debug)]
pub(crate) struct ChangeArgs {
    /// Path of the rules file (access.toml)
    pub(crate) file: PathBuf,
    /// Remove this user, whom the file omits, and destroy the user's tokens and access keys; can be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_user: Vec<String>,
    /// Lift the denial of this certificate, which the file omits from `denied`; can be repeated
    #[arg(long, value_name = "FINGERPRINT")]
    pub(crate) allow_certificate: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct TestArgs {
    /// Name of the user
    pub(crate) name: String,
    /// Permission to check: get, scan, put, update, delete, status, metrics, operate, backup, erase, audit, access, tables, download or upload
    pub(crate) verb: Verb,
    /// Name of the keyspace
    pub(crate) keyspace: Option<String>,
    /// Partition key or, for a scan, the key prefix
    pub(crate) key: Option<String>,
    /// Region of the node that receives the request [default: the user's region, or the region of the first endpoint]
    #[arg(long, value_name = "REGION")]
    pub(crate) from: Option<String>,
    /// Consistency level of the request: eventual, session, regional or strong [default: any level]
    #[arg(long)]
    pub(crate) level: Option<GrantLevel>,
    /// Check against this rules file instead of the cluster's current rules
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
}
