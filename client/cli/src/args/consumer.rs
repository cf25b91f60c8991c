//! The arguments of `hansa consumer` and `hansa audience`.

use clap::{Args, Subcommand};
use hansa_client::Start;

use super::changes::{ChangeLevel, start};

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ConsumerCommand {
    /// Make a consumer; changes nothing where it is there with the same settings
    #[command(
        after_help = "Example:\n  hansa consumer create mails orders --key-prefix eu/ --dead-letters dead"
    )]
    Create(NewConsumer),
    /// Show each slice: who holds it, how far it is behind, what fails
    #[command(after_help = "Example:\n  hansa consumer list")]
    List,
    /// Have a consumer go on from another place
    #[command(after_help = "Example:\n  hansa consumer rewind mails --to 2h")]
    Rewind {
        /// The consumer
        name: String,
        /// Where it goes on: now; rows; a time ago, as 2h; or milliseconds since 1970
        #[arg(long, value_name = "START", value_parser = start)]
        to: Start,
    },
    /// Have a consumer's dead letters handed out once more
    #[command(after_help = "Example:\n  hansa consumer retry mails")]
    Retry {
        /// The consumer
        name: String,
    },
    /// Delete a consumer, but not its dead letters
    #[command(after_help = "Example:\n  hansa consumer delete mails")]
    Delete {
        /// The consumer
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct NewConsumer {
    /// Its name: letters, digits, `-`, `_` and `.`
    pub(crate) name: String,
    /// The keyspace that it follows
    pub(crate) keyspace: String,
    /// Only partition keys that begin like this
    #[arg(long, value_name = "PREFIX")]
    pub(crate) key_prefix: Option<String>,
    /// Of a keyspace whose prefixes live in other regions: only the keys outside of those
    #[arg(long)]
    pub(crate) without_parts: bool,
    /// Leave out versions that lost to a concurrent write, or are replaced already
    #[arg(long)]
    pub(crate) current_only: bool,
    /// When a change is told
    #[arg(long, value_enum, default_value_t)]
    pub(crate) level: ChangeLevel,
    /// Where it begins: now; rows; a time ago, as 2h; or milliseconds since 1970
    #[arg(long, value_name = "START", value_parser = start, default_value = "now")]
    pub(crate) from: Start,
    /// So many nodes can share its work [default: 8, or the keyspace's shards]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) slices: Option<u32>,
    /// A keyspace of registers for changes that fail too often; without one they are tried for ever
    #[arg(long, value_name = "KEYSPACE")]
    pub(crate) dead_letters: Option<String>,
    /// How often that is [default: 12]
    #[arg(long, value_name = "N", requires = "dead_letters", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) tries: Option<u32>,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum AudienceCommand {
    /// Count the elements that two sets share, rounded down to tens
    #[command(after_help = "\
Example:
  hansa audience overlap audiences ours/runners theirs/hikers

Ends with exit code 3 where they share too few: 50, unless the grant or --at-least names another number.")]
    Overlap {
        /// A keyspace of sets
        keyspace: String,
        /// The key of one set
        key: String,
        /// That of the other
        other_key: String,
        /// Tell nothing below this, where it is more than the grant's
        #[arg(long, value_name = "N")]
        at_least: Option<u32>,
    },
}
