//! The settings of a node: their values, the source of each value, and validation.
//!
//! There are two files:
//!
//! - `topology.toml` describes the cluster and is the same on all nodes ([`TopologySettings`]). Until the cluster has a
//!   [configuration](crate::configuration), the order of the file's entries assigns the numbers by which the replication code and the
//!   stored data identify regions, nodes and keyspaces ([`Names`]).
//! - `node.toml` belongs to one node. Each of its values can also come from the environment or a flag ([`FIELDS`]). A
//!   flag overrides the environment, which overrides the file, which overrides the default.
//!
//! Unknown fields are rejected. Every [`Problem`] names the field, the fix, and the source: a file and line, a flag or
//! a variable. A relative path in a file is relative to that file's directory. Other relative paths are relative to the
//! working directory.
//!
//! # Reading order
//!
//! 1. `settings/fields.rs`: the table of node settings.
//! 2. `settings/source.rs`: reading and merging the sources.
//! 3. `settings/node.rs`: the resulting settings. This file has the types of their values.
//! 4. `settings/problem.rs`, `settings/lines.rs`: errors and their line numbers.
//! 5. `settings/topology.rs`: the topology and changes to it.
//! 6. `settings/live.rs`: the current topology of a running node.
//! 7. `settings/units.rs`, `settings/filter.rs`, `settings/history.rs`: sizes and durations, the log filter, and the
//!    size of the change history.
//! 8. `settings/storage.rs`, `settings/memory.rs`: the size of the cache, and the available memory, from which the default size is
//!    computed.
//! 9. `settings/http.rs`: the host names and origins that browsers may use.
//! 10. `settings/site.rs`: the settings of an edge site, which has no topology file.
//! 11. `settings/example.rs`: example files.

mod example;
mod fields;
mod filter;
mod history;
mod http;
pub(crate) mod lines;
mod live;
pub(crate) mod memory;
pub(crate) mod node;
mod problem;
mod site;
mod source;
mod storage;
mod topology;
mod units;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

pub use self::example::{NODE_EXAMPLE, TOPOLOGY_EXAMPLE};
pub use self::fields::{FIELDS, Field};
pub(crate) use self::filter::{FILTER_ADVICE, parse_filter};
pub use self::http::HttpSettings;
pub(crate) use self::live::{Derived, LiveNames};
pub use self::node::Settings;
pub use self::problem::{Place, Problem, SettingsError};
pub use self::site::HubSettings;
pub use self::source::{Origin, Partial};
pub use self::storage::StorageSettings;
pub(crate) use self::topology::address_problem;
pub use self::topology::apply::ChangeRefused;
pub use self::topology::change::{Change, Procedure};
pub(crate) use self::topology::defaults::REGIONAL;
pub use self::topology::defaults::Stated;
pub(crate) use self::topology::edits::KeyspaceEdits;
pub use self::topology::file::TopologySpec;
pub use self::topology::fleet::NodePool;
pub(crate) use self::topology::history::Cause;
pub use self::topology::history::History;
pub use self::topology::names::{KeyspaceNames, Names, NodeNames};
pub(crate) use self::topology::numbers::Reuse;
pub use self::topology::protection::{KEYS_TYPE, Protection, Protections};
pub use self::topology::requested::{KEEP_UNLISTED, RequestedTopology, UNDROP};
pub use self::topology::zones::Zones;
pub use self::topology::{
    KeyspaceSettings, NodeSettings, RegionSettings, TopologySettings, is_name, level_from,
    mixing_name, ttl_from, value_type_name,
};
pub use self::units::Span;

/// Where a node without data gets its first topology. In both cases, it serves no requests until its peers have confirmed it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Join {
    /// From its topology file.
    #[default]
    Auto,
    /// From the node at this URL.
    Url(String),
}

impl FromStr for Join {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Join, Self::Err> {
        match text.trim() {
            // An unset variable in a template was probably meant to be a URL.
            "" => Err("the value is empty"),
            "auto" | "true" | "false" => Ok(Join::Auto),
            url if url.contains(':') => Ok(Join::Url(url.to_owned())),
            _ => Err("not a URL"),
        }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// One line of text per event.
    #[default]
    Text,
    /// One JSON object per event.
    Json,
}

/// Whether the metrics address also serves the console and the HTTP gateway. If the node has no certificates, the console and the gateway
/// require no authentication.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Console {
    /// Only if the address is a loopback address.
    #[default]
    Local,
    /// Always.
    On,
    /// Never.
    Off,
}

impl Console {
    /// Whether the console and the gateway are served on this address.
    pub(crate) fn is_served_on(self, address: IpAddr) -> bool {
        match self {
            Console::Local => address.is_loopback(),
            Console::On => true,
            Console::Off => false,
        }
    }
}

/// Which plaintext connections a node with certificates accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Plain {
    /// Only clients on this machine, and no peers.
    #[default]
    Local,
    /// All connections. Use this while a cluster migrates to or from TLS.
    Accept,
}

impl FromStr for LogFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LogFormat, Self::Err> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("not a log format"),
        }
    }
}

impl FromStr for Console {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Console, Self::Err> {
        match text {
            "local" => Ok(Console::Local),
            "on" => Ok(Console::On),
            "off" => Ok(Console::Off),
            _ => Err("not a console mode"),
        }
    }
}

impl FromStr for Plain {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Plain, Self::Err> {
        match text {
            "local" => Ok(Plain::Local),
            "accept" => Ok(Plain::Accept),
            _ => Err("not a plaintext mode"),
        }
    }
}

struct FormatMax(Option<u8>);

impl FromStr for FormatMax {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<FormatMax, Self::Err> {
        Ok(FormatMax(match text {
            "newest" => None,
            _ => Some(text.parse().map_err(|_| "not a format number")?),
        }))
    }
}

/// The text of a valid log filter.
struct LogFilter(String);

impl FromStr for LogFilter {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFilter, Self::Err> {
        parse_filter(text).map(|_| LogFilter(text.to_owned()))
    }
}

/// An OpenTelemetry collector's `http://host:port`, or `None` for `off`.
struct Collector(Option<String>);

impl FromStr for Collector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Collector, Self::Err> {
        if text == "off" {
            return Ok(Collector(None));
        }
        let address = text
            .strip_prefix("http://")
            .ok_or("the URL must start with http://")?;
        match address_problem("traces", address) {
            None => Ok(Collector(Some(text.to_owned()))),
            Some(_) => Err("the URL must consist of a host and a port"),
        }
    }
}

struct Switch(bool);

impl FromStr for Switch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Switch, Self::Err> {
        match text {
            "on" | "true" => Ok(Switch(true)),
            "off" | "false" => Ok(Switch(false)),
            _ => Err("not a valid value"),
        }
    }
}

struct Dial(BTreeMap<String, String>);

impl FromStr for Dial {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Dial, Self::Err> {
        let pair = |part: &str| {
            let (name, address) = part.trim().split_once('=')?;
            Some((name.to_owned(), address.to_owned()))
        };
        text.split(',')
            .filter(|part| !part.trim().is_empty())
            .map(|part| pair(part).ok_or("an entry is not of the form NAME=host:port"))
            .collect::<Result<_, _>>()
            .map(Dial)
    }
}

#[cfg(test)]
mod tests;
