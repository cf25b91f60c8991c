//! The arguments of `hansa tune`.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::connect::options::ConnectionOptions;
use crate::terminal::output::OutputOptions;

/// The levels that a keyspace's requests can have by default.
const LEVELS: [&str; 3] = ["eventual", "session", "strong"];

/// A hypothetical change to the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WhatIf {
    /// The named region becomes unreachable.
    Lose(String),
    /// This level becomes the default level.
    Level(String),
    /// A region is added. The times are its round trips to the existing regions, in the order in which `hansa latency` lists them.
    Add(String, Vec<Duration>),
}

impl FromStr for WhatIf {
    type Err = String;

    fn from_str(text: &str) -> Result<WhatIf, String> {
        let advice = "expected `lose REGION`, `level=LEVEL` or `add-region NAME=MS,MS,...`";
        if let Some(level) = text.strip_prefix("level=") {
            let known = LEVELS.contains(&level);
            return known
                .then(|| WhatIf::Level(level.to_owned()))
                .ok_or_else(|| advice.to_owned());
        }
        let (what, rest) = text.split_once(' ').ok_or(advice)?;
        match what {
            "lose" => Ok(WhatIf::Lose(rest.trim().to_owned())),
            "add-region" => {
                let (name, times) = rest.trim().split_once('=').ok_or(advice)?;
                let time = |ms: &str| {
                    let ms = ms.trim().parse::<f64>().map_err(|_| advice)?;
                    Duration::try_from_secs_f64(ms / 1000.0).map_err(|_| advice)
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
The command estimates the median latency of each consistency level in each region and recommends a default level for \
each keyspace. The recommendation is based on the traffic since the nodes started. Estimates use the measured latency \
of levels that clients have used, and the round-trip time to the nearest majority of regions for level strong. Only \
`hansa tune apply` changes anything.

Examples:
  hansa tune
  hansa tune --keyspace profiles --what-if 'lose eu-central'
  hansa tune --what-if 'add-region sa-east=120,200,280'
  hansa tune --what-if level=strong
  hansa tune apply profiles session")]
pub(crate) struct TuneArgs {
    /// Analyze only this keyspace
    #[arg(long, value_name = "NAME")]
    pub(crate) keyspace: Option<String>,
    /// Estimate latencies for a hypothetical change; may be repeated. `lose REGION` removes a region. `add-region
    /// NAME=MS,MS,...` adds a region with these round-trip times to the existing regions, in the order shown by `hansa
    /// latency`. `level=LEVEL` assumes a different default level (JSON output always includes all levels)
    #[arg(long, value_name = "CHANGE")]
    pub(crate) what_if: Vec<WhatIf>,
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
change requires a majority of the cluster's regions. If the cluster does not store its own configuration yet, for \
example during an upgrade from stored format 1, the change requires a majority of the regions of the first keyspace \
instead.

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
