//! Clusters, and the keyspaces, regions and nodes of one.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Printing, Reach, ttl, word};

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ContextCommand {
    /// List the clusters that have a name here
    #[command(after_help = "Example:\n  hansa context list")]
    List,
    /// Give a cluster a name, or other endpoints; the first one becomes the current context
    #[command(after_help = "\
Kept in ~/.config/hansa/contexts.toml, or where HANSA_CONTEXTS says. What counts for a command is the first of --endpoint, --cluster or \
HANSA_CONTEXT, HANSA_ENDPOINTS, the current context, and the ports of `hansa demo`.

Example:
  hansa context set prod --region eu-central --endpoint eu-central=http://db-1:7101,us-east=http://db-2:7101")]
    Set {
        /// The name
        #[arg(value_name = "CONTEXT")]
        name: String,
        /// Where its nodes answer; may be repeated
        #[arg(
            long = "endpoint",
            value_name = "[REGION=]URL",
            value_delimiter = ',',
            value_parser = address,
            required = true
        )]
        endpoints: Vec<String>,
        /// The region from here: `kv` asks its endpoints first
        #[arg(long)]
        region: Option<String>,
        /// Folder with the cluster's ca.crt, and with --user's certificate
        #[arg(long, value_name = "DIR")]
        certs: Option<PathBuf>,
        /// Who asks, by the name of a certificate in --certs
        #[arg(long, value_name = "NAME", value_parser = word, requires = "certs")]
        user: Option<String>,
    },
    /// Make a context the one that counts when a command names none
    #[command(after_help = "Example:\n  hansa context use prod && hansa status")]
    Use {
        /// Its name
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Forget a context
    #[command(after_help = "Example:\n  hansa context remove prod")]
    Remove {
        /// Its name
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TopologyArgs {
    #[command(flatten)]
    pub(crate) reach: Reach,
    #[command(flatten)]
    pub(crate) printing: Printing,
    #[command(subcommand)]
    pub(crate) command: TopologyCommand,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TopologyCommand {
    /// Print the topology that runs, as a file to edit and to keep
    #[command(after_help = "\
Default levels are those of the topology, not those that `hansa tune apply` chose. Before the first `apply` addresses are those of one node's file.

Example:
  hansa topology show > running.toml")]
    Show,
    /// Say what a file would change, and what it takes to get there; changes nothing
    #[command(after_help = "\
Examples:
  hansa topology plan topology.toml
  hansa topology plan --set keyspaces.profiles.ttl=30d")]
    Plan(WantedTopology),
    /// Change the topology while the cluster serves: nodes, regions, keyspaces, ttl, levels, addresses
    #[command(after_help = "\
Returns when the change is decided, which takes a majority of regions, and all of them the first time. From then on the cluster keeps its \
topology itself: the nodes' files only tell where their peers are. Order and epoch of a file do not count. Repeated, it changes nothing more. \
Where nodes come or go, data moves after that: start new ones with `hansa serve --join`, and keep those that leave running until it has. \
A keyspace that is left out is refused to clients at once; within 24 hours a topology that names it again brings it back.

Examples:
  hansa topology apply topology.toml --if-epoch 12
  hansa topology apply --set keyspaces.drafts.type=register --set keyspaces.drafts.ttl=7d --wait 1m
  hansa topology apply --set regions.us-east.nodes=5 --wait 1h
  hansa topology apply --set keyspaces.profiles.read_only=ap-northeast
  hansa topology apply --set nodes.us-east-3=none --wait 1h")]
    Apply(ApplyTopologyArgs),
    /// Say how far data has moved for the last change, and what that waits for
    #[command(after_help = "\
Example:
  hansa topology status")]
    Status,
    /// Take back the change for which data is moving
    #[command(after_help = "\
Nodes and the places of keyspaces are as before that change. Refused once the new replicas serve: apply the topology from before when \
the move has ended.

Example:
  hansa topology back")]
    Back,
    /// Check that every node runs as a file says
    #[command(after_help = "\
Ends with 1 when a node differs, if only in an address, else with 3 when one does not answer.

Example:
  hansa topology drift topology.toml")]
    Drift {
        /// The topology that is wanted
        file: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("something").multiple(true)))]
pub(crate) struct WantedTopology {
    /// The topology that is wanted; else the one that runs
    #[arg(required_unless_present = "something")]
    pub(crate) file: Option<PathBuf>,
    /// A value on top of it: keyspaces.NAME.FIELD=VALUE, or the same for regions or nodes; `none` leaves it out, as in nodes.NAME=none; may be repeated
    #[arg(long, value_name = "PATH=VALUE", group = "something")]
    pub(crate) set: Vec<String>,
    /// Where a number gives a region fewer nodes: one that leaves, instead of the last by name; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) leave: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ApplyTopologyArgs {
    #[command(flatten)]
    pub(crate) wanted: WantedTopology,
    /// Only if this epoch runs, as `plan` has told it; else exit code 1, unless the next one runs and has this very change
    #[arg(long, value_name = "EPOCH", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) if_epoch: Option<u64>,
    /// A node that leaves and is gone for good: do without it, and lose what only it has; `back` can not undo that; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) accept_loss: Vec<String>,
    /// A keyspace that the topology lacks: delete its data now, not after 24 hours; may be repeated
    #[arg(long, value_name = "KEYSPACE", group = "something")]
    pub(crate) purge: Vec<String>,
    /// What each node copies at most for the move, also for one that is under way: 64MB/s, 1GB/s [default: 32MB/s]
    #[arg(long, value_name = "RATE", value_parser = rate, group = "something")]
    pub(crate) max_rate: Option<u64>,
    /// Also wait for nodes that are to join, until every node goes by it that a move does not do without, and until all data has moved, for so long at most: 30s, 10m; else exit code 6
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub(crate) wait: Option<Duration>,
}

/// Bytes a second.
fn rate(text: &str) -> Result<u64, &'static str> {
    let units = [
        ("kB/s", 1_000),
        ("MB/s", 1_000_000),
        ("GB/s", 1_000_000_000),
    ];
    let bytes = units.into_iter().find_map(|(unit, bytes)| {
        let number: u64 = text.strip_suffix(unit)?.trim().parse().ok()?;
        number.checked_mul(bytes).filter(|it| *it > 0)
    });
    bytes.ok_or("write a whole number above 0 and kB/s, MB/s or GB/s")
}

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum KeyspaceCommand {
    /// List the keyspaces: their types, levels and places
    #[command(after_help = "\
The level is that of requests that name none. `hansa tune apply` chooses another one; all else stands in the topology file.

Example:
  hansa keyspace list -o json")]
    List,
    /// List the keys that clients ask for most, at each node
    #[command(
        name = "hot-keys",
        after_help = "\
Those of the last ten seconds, estimated from a sample. A key that many regions write at level strong waits for itself: spread it over \
several, or count in a counter.

Example:
  hansa keyspace hot-keys"
    )]
    HotKeys,
}

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum RegionCommand {
    /// List the regions: how many of their nodes are there, and how far they are behind
    #[command(after_help = "\
Asks all endpoints; what does not answer is seen through the eyes of the others.

Example:
  hansa region list")]
    List,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum NodeCommand {
    /// Send a node's clients to other nodes, and wait until it serves none: before it is stopped or upgraded
    #[command(after_help = "\
The node goes on to replicate and to vote; health checks say that it serves nothing. Clients with more than one endpoint notice nothing. \
Ends with 1 when requests are still under way after --wait. `resume` or a restart ends it.

Example:
  hansa node drain eu-central-1 && systemctl restart hansa")]
    Drain {
        /// The node
        #[arg(value_name = "NODE")]
        name: String,
        /// How long requests that are under way are waited for: 30s, 10m
        #[arg(long, value_name = "TIME", value_parser = ttl, default_value = "30s")]
        wait: Duration,
    },
    /// Let a drained node serve clients again
    #[command(after_help = "Example:\n  hansa node resume eu-central-1")]
    Resume {
        /// The node
        #[arg(value_name = "NODE")]
        name: String,
    },
}

/// `[REGION=]http://HOST:PORT`, or without the scheme.
fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let url = text.split_once('=').map_or(text, |(_, url)| url.trim());
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let good = rest
        .trim_end_matches('/')
        .rsplit_once(':')
        .is_some_and(|(host, port)| {
            let in_brackets = host.starts_with('[') && host.ends_with(']');
            let one_port = in_brackets || !host.contains(':');
            one_port
                && !host.is_empty()
                && !host.contains([' ', '/'])
                && port.parse::<u16>().is_ok()
        });
    let advice = "write [REGION=]http://HOST:PORT, and an IPv6 address in brackets: [::1]:7101";
    good.then(|| text.to_owned())
        .ok_or_else(|| advice.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in [
            "eu=http://db-1:7101",
            "127.0.0.1:1",
            "http://[::1]:7101/",
            " a:1\n",
        ] {
            assert!(address(good).is_ok(), "{good}");
        }
        for wrong in [
            "",
            "foo bar",
            "db-1",
            "http://:7101",
            "eu=http://a b:1",
            "a:port",
            "::1:7101",
            "http://fe80::1:7101",
        ] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }
}
