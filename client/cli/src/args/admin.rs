//! The arguments of `hansa admin`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{DEMO_ADMIN_DEFAULT, Reach, ttl};

#[derive(Subcommand, Debug)]
pub(crate) enum AdminCommand {
    /// Cut a region off: its nodes reach no other region any more
    #[command(after_help = "Example:\n  hansa admin cut eu-central")]
    Cut(LinkArgs),
    /// Heal a region's links
    #[command(after_help = "Example:\n  hansa admin heal eu-central")]
    Heal(LinkArgs),
    /// Give up a region that will not be back soon: the others forget deletions without it
    #[command(
        name = "evict-region",
        after_help = "\
While a region is away, the others keep every deletion for it. Refused while one of its nodes answers. \
When it is back, its nodes begin anew: they are refilled from the others, and what was written there in \
the meantime goes in again. Until that is done they take no writes.

Example:
  hansa admin evict-region ap-northeast --endpoint http://eu-1:7101"
    )]
    EvictRegion(EvictArgs),
    /// Wait until a node that lost data votes again, or say what it waits for
    #[command(after_help = "\
A node that lost its disk, or got an old one back, is refilled and votes again by itself. There is no way to force \
it: a node that has forgotten its votes could contradict them. Exit code 1 when it does not vote in time.

Example:
  hansa admin readmit eu-2 --endpoint http://eu-2:7101 --wait 10m")]
    Readmit(ReadmitArgs),
    /// A majority of the regions is gone for good: save what is left, for a new cluster
    #[command(after_help = "\
Without --unsafe it only says what may be lost. Changes nothing in the cluster: what the nodes that answer \
hold goes into a directory, with strong writes of which nobody can tell any more whether they were \
decided, and the topology of a new cluster. While a lost region may come back, wait for it.

Examples:
  hansa admin recover --endpoint http://eu-1:7101
  hansa admin recover --endpoint http://eu-1:7101 --unsafe rescued")]
    Recover(RecoverArgs),
}

impl AdminCommand {
    /// Whom it asks, if it asks nodes.
    pub(super) fn reach(&mut self) -> Option<&mut Reach> {
        match self {
            AdminCommand::EvictRegion(args) => Some(&mut args.reach),
            AdminCommand::Readmit(args) => Some(&mut args.reach),
            AdminCommand::Recover(args) => Some(&mut args.reach),
            AdminCommand::Cut(_) | AdminCommand::Heal(_) => None,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArgs {
    /// A new or empty directory, or one with a half-written rescue
    #[arg(requires = "go")]
    pub(crate) directory: Option<PathBuf>,
    /// Do it, although acknowledged writes may be lost
    #[arg(long = "unsafe", requires = "directory")]
    pub(crate) go: bool,
    /// The cluster's name, for who can not type it when asked
    #[arg(long, value_name = "CLUSTER", requires = "go")]
    pub(crate) confirm: Option<String>,
    /// The new cluster's name; else the old one's with the next number
    #[arg(long = "as", value_name = "CLUSTER", requires = "go")]
    pub(crate) next: Option<String>,
    #[command(flatten)]
    pub(crate) saving: super::backup::Saving,
    #[command(flatten)]
    pub(crate) reach: Reach,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ReadmitArgs {
    /// The node; one of the endpoints is its own
    pub(crate) node: String,
    /// How long to wait: 30s, 10m, 2h
    #[arg(long, value_name = "TIME", value_parser = ttl, default_value = "1m")]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) reach: Reach,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct EvictArgs {
    /// The region
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) reach: Reach,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LinkArgs {
    /// The region
    pub(crate) name: String,
    /// Which way: what the region receives, what it sends, or both
    #[arg(long, value_enum, default_value_t = Direction::Both)]
    pub(crate) direction: Direction,
    /// Where the demo takes orders
    #[arg(long, value_name = "URL", env = "HANSA_DEMO_ADMIN", default_value = DEMO_ADMIN_DEFAULT)]
    pub(crate) admin: String,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    /// Both ways
    Both,
    /// What the region receives
    In,
    /// What the region sends
    Out,
}
