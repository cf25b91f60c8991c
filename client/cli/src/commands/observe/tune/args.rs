//! The arguments of `hansa tune`.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::feature::Feature;
use crate::connect::options::ConnectionOptions;
use crate::terminal::output::OutputOptions;

/// The levels that a keyspace's requests can have by default.
const LEVELS: [&str; 3] = ["eventual", "session", "strong"];

/// A hypothetical change to the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WhatIf {
    /// The named region, zone or node becomes unreachable.
    Lose(String),
    /// This level becomes the default level.
    Level(String),
    /// A region is added. The times are its round trips to the existing regions, in the order in which `hansa latency` lists them.
    Add(String, Vec<Duration>),
}

impl FromStr for WhatIf {
    type Err = String;

    fn from_str(text: &str) -> Result<WhatIf, String> {
        let advice = "expected `lose NAME`, `level=LEVEL` or `add-region NAME=MS,MS,...`";
        if let Some(level) = text.strip_prefix("level=") {
            let known = LEVELS.contains(&level);
            return known
                .then(|| WhatIf::Level(level.to_owned()))
                .ok_or_else(|| format!("a default level must be one of {}", LEVELS.join(", ")));
        }
        let (what, rest) = text.split_once(' ').ok_or(advice)?;
        match what {
            "lose" => Ok(WhatIf::Lose(rest.trim().to_owned())),
            "add-region" => {
                let (name, times) = rest.trim().split_once('=').ok_or(advice)?;
                let time = |ms: &str| {
                    let ms = ms.trim().parse::<f64>().map_err(|_| advice)?;
                    let time = Duration::try_from_secs_f64(ms / 1000.0)
                        .ok()
                        .filter(|it| it.as_secs() < 3600);
                    time.ok_or("a round-trip time must be at least 0 ms and less than an hour")
                };
                let times = times.split(',').map(time).collect::<Result<_, _>>()?;
                Ok(WhatIf::Add(name.to_owned(), times))
            }
            _ => Err(advice.to_owned()),
        }
    }
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The command predicts the median latency of reads, writes and transactions at each consistency level in each region. It \
adds up round trips and disk syncs, and corrects the sums with the requests of the last minute. It also lists the hottest \
keys, and recommends a default level for each keyspace. With `--what-if 'lose NAME'`, it lists everything that would \
stop. Only `hansa tune apply` changes anything. See docs/operate/tuning.md.

Examples:
  hansa tune
  hansa tune --keyspace profiles --what-if 'lose eu-central'
  hansa tune --what-if 'lose eu-central-1' --check --allow bounded-reads,quota-shares
  hansa tune --what-if 'add-region sa-east=120,200,280'
  hansa tune --what-if level=strong
  hansa tune apply profiles session")]
pub(crate) struct TuneArgs {
    /// Analyze only this keyspace and its parts
    #[arg(long, value_name = "NAME")]
    pub(crate) keyspace: Option<String>,
    /// Assume a change; may be repeated. `lose NAME` takes down a region, a zone or a node; write `lose zone REGION/ZONE` or `lose node
    /// NAME` if the name is ambiguous. `add-region NAME=MS,MS,...` adds a region with these round-trip times to the existing regions, in
    /// the order shown by `hansa latency`. `level=LEVEL` assumes a different default level (JSON output always includes all levels)
    #[arg(long, value_name = "CHANGE")]
    pub(crate) what_if: Vec<WhatIf>,
    /// Exit with code 1 if something would be lost, unavailable or at risk. Nodes that are already down count as lost
    #[arg(long)]
    pub(crate) check: bool,
    /// Let --check pass despite the effects on these features, separated by commas
    #[arg(
        long,
        value_name = "FEATURE",
        value_delimiter = ',',
        requires = "check",
        hide_possible_values = true
    )]
    pub(crate) allow: Vec<Feature>,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TuneCommand {
    /// Preview or change the default consistency level of a keyspace
    #[command(after_help = "\
The default level applies to requests that do not specify a level. Without --yes, the command only shows how latency \
would change. The new level takes effect immediately, survives restarts, and overrides the level in the topology. The \
change requires a majority of the cluster's regions.

Examples:
  hansa tune apply profiles session
  hansa tune apply profiles session --if-version 0 --yes
  hansa tune apply profiles topology --yes")]
    Apply {
        /// Name of the keyspace
        keyspace: String,
        /// New default level, or `topology` to return to the level defined in the topology
        #[arg(value_parser = ["eventual", "session", "strong", "topology"])]
        level: String,
        /// Apply only if the default levels still have this version, as shown by a run without --yes
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        /// Apply the change; without this option, the command only previews it
        #[arg(long)]
        yes: bool,
    },
}
