//! The arguments of `hansa changes` and `hansa watch`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use hansa_client::{Cursor, Start};
use hansa_node::settings::Span;

use super::{Printing, Reach, word};
use crate::text::Encoding;

/// When a change is told.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ChangeLevel {
    /// As soon as the region that is asked shows it
    #[default]
    Eventual,
    /// When every replica holds it: in one order everywhere, and once over any fail-over
    Stable,
    /// When a majority of regions has chosen it: only what strong readers are shown
    Strong,
}

/// What both commands take.
#[derive(Args, Clone, Debug)]
pub(crate) struct Following {
    /// The keyspace
    pub(crate) keyspace: String,
    /// Only the rows of this partition key
    pub(crate) key: Option<String>,
    /// Only sort keys that begin like this
    #[arg(long, value_name = "PREFIX", requires = "key")]
    pub(crate) sort_prefix: Option<String>,
    /// Only partition keys that begin like this
    #[arg(long, value_name = "PREFIX", conflicts_with = "key")]
    pub(crate) key_prefix: Option<String>,
    /// Only one of several equal slices of the shards, counted from 0, as 2/8
    #[arg(long, value_name = "N/ALL", value_parser = slice)]
    pub(crate) slice: Option<(u32, u32)>,
    /// Of a keyspace whose prefixes live in other regions: only the keys outside of those
    #[arg(long)]
    pub(crate) without_parts: bool,
    /// Leave out what the rows hold
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// When a change is told
    #[arg(long, value_enum, default_value_t)]
    pub(crate) level: ChangeLevel,
    /// Go on from the cursor in this file if it exists, and replace it whenever lines are written
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// End when all is told that there is now
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// End after the reply with which so many changes are told
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<usize>,
    /// Home region: its endpoints are asked first
    #[arg(long, value_parser = word, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
    /// Wait rather than ask another region than --region
    #[arg(long)]
    pub(crate) stay: bool,
    /// Keys and values are hexadecimal digits
    #[arg(long, conflicts_with = "base64")]
    hex: bool,
    /// Keys and values are base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    pub(crate) reach: Reach,
    #[command(flatten)]
    pub(crate) printing: Printing,
}

impl Following {
    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::of(self.hex, self.base64)
    }
}

/// Of `hansa watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchArgs {
    /// Do not tell when a time to live is over, for which the node reads all rows of the keyspace once
    #[arg(long)]
    pub(crate) no_ends: bool,
    #[command(flatten)]
    pub(crate) following: Following,
}

/// Of `hansa changes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangesArgs {
    /// Where to begin: now; rows; a time ago, as 2h; milliseconds since 1970; or a cursor
    #[arg(long, value_name = "START", value_parser = start, default_value = "now")]
    pub(crate) from: Start,
    /// Leave out versions that lost to a concurrent write, or are replaced already
    #[arg(long)]
    pub(crate) current_only: bool,
    /// Tell when a time to live is over; the node reads all rows of the keyspace once for that
    #[arg(long)]
    pub(crate) ends: bool,
    #[command(flatten)]
    pub(crate) following: Following,
}

fn slice(text: &str) -> Result<(u32, u32), String> {
    let numbers = text.split_once('/');
    let numbers = numbers.and_then(|(slice, all)| Some((slice.parse().ok()?, all.parse().ok()?)));
    let advice = "write which of how many, from 0/8 to 7/8";
    numbers
        .filter(|(slice, all)| slice < all)
        .ok_or(advice.to_owned())
}

pub(super) fn start(text: &str) -> Result<Start, String> {
    let text = text.trim();
    let time = match text {
        "now" => return Ok(Start::Now),
        "rows" => return Ok(Start::Rows),
        // Its version stands first.
        _ if text.starts_with('A') => return Ok(Start::Cursor(Cursor::new(text))),
        _ => match (text.parse::<u64>(), text.parse::<Span>()) {
            (Ok(ms), _) => UNIX_EPOCH.checked_add(Duration::from_millis(ms)),
            (_, Ok(ago)) => SystemTime::now().checked_sub(ago.0),
            _ => None,
        },
    };
    let advice =
        "write now, rows, a time ago such as 90s, 2h or 1d, milliseconds since 1970, or a cursor";
    time.map(Start::Time).ok_or(advice.to_owned())
}
