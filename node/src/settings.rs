//! The settings of a node: their values, the source of each value, and validation.
//!
//! There are two files:
//!
//! - `topology.toml` describes the cluster and is the same on all nodes ([`TopologySettings`]). Until the cluster has a
//!   [configuration](crate::configuration), the order of the file's entries assigns the numbers by which the core
//!   identifies regions, nodes and keyspaces ([`Names`]).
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
//! 3. This file, `settings/server.rs`: the resulting settings.
//! 4. `settings/problem.rs`, `settings/lines.rs`: errors and their line numbers.
//! 5. `settings/topology.rs`: the topology and changes to it.
//! 6. `settings/live.rs`: the current topology of a running node.
//! 7. `settings/units.rs`, `settings/filter.rs`, `settings/history.rs`: sizes and durations, the log filter, and the
//!    size of the change history.
//! 8. `settings/storage.rs`, `settings/memory.rs`: the size of the cache, and the memory from which its default follows.
//! 9. `settings/http.rs`: the host names and origins that browsers may use.
//! 10. `settings/example.rs`: example files.

mod example;
mod fields;
mod filter;
mod history;
mod http;
pub(crate) mod lines;
mod live;
pub(crate) mod memory;
mod problem;
mod server;
mod source;
mod storage;
mod topology;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::provider::Provider;
use crate::store::Engine;

pub use self::example::{NODE_EXAMPLE, TOPOLOGY_EXAMPLE};
pub use self::fields::{FIELDS, Field};
pub(crate) use self::filter::{FILTER_ADVICE, parse_filter};
pub use self::http::HttpSettings;
pub(crate) use self::live::{Derived, LiveNames};
pub use self::problem::{Place, Problem, SettingsError};
pub use self::server::ServerSettings;
pub use self::source::{Origin, Partial};
pub use self::storage::StorageSettings;
pub(crate) use self::topology::address_problem;
pub use self::topology::apply::ChangeRefused;
pub use self::topology::change::{Change, Procedure};
pub use self::topology::described::Described;
pub use self::topology::file::TopologySpec;
pub use self::topology::fleet::{Fleet, NodePool};
pub use self::topology::names::{KeyspaceNames, Names, NodeNames};
pub(crate) use self::topology::numbers::Reuse;
pub use self::topology::protection::{KEYS_TYPE, Protection, Protections};
pub use self::topology::zones::Zones;
pub use self::topology::{
    KeyspaceSettings, NodeSettings, RegionSettings, TopologySettings, is_name, level_from,
    level_name, mixing_name, ttl_from, value_type_name,
};
use self::units::Size;
pub use self::units::Span;

/// Whether a node without data waits for a configuration that includes it before it serves requests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Join {
    /// The node does not wait. It starts with its topology file.
    #[default]
    No,
    /// The node waits, and finds its peers in its topology file.
    File,
    /// The node waits, and fetches its first topology from the node at this URL.
    Url(String),
}

impl FromStr for Join {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Join, Self::Err> {
        match text.trim() {
            "" | "false" => Ok(Join::No),
            "true" => Ok(Join::File),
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

/// Whether the metrics address also serves the console and the HTTP gateway. Without certificates, they require no authentication.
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
    pub fn is_served_on(self, address: IpAddr) -> bool {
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

/// The settings of a node. [`Settings::load`] validates them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// This node's name, which must be in the topology.
    pub node: String,
    /// The directory that holds all of the node's data.
    pub data_dir: PathBuf,
    /// Where clients connect. Port 0 lets the operating system choose.
    pub listen: SocketAddr,
    /// Where the other nodes connect.
    pub peer_listen: SocketAddr,
    /// The address for metrics, or `None` to disable them.
    pub metrics_listen: Option<SocketAddr>,
    /// Whether the console and the HTTP gateway are served there, too.
    pub console: Console,
    /// The directory with this node's certificates, or `None` to disable TLS.
    pub certs: Option<PathBuf>,
    /// Which connections may skip TLS if the node has certificates.
    pub plain: Plain,
    /// The key provider for encryption at rest, or `None` for an unencrypted store.
    pub keys: Option<Provider>,
    /// The storage engine.
    pub engine: Engine,
    /// The total size limit of the log entries that are retained for unreachable nodes, in bytes.
    pub log_bytes: u64,
    /// The longest time for which those log entries are retained.
    pub log_age: Duration,
    /// How long the change history is retained.
    pub history: Duration,
    /// The size limit of the change history of all keyspaces, in bytes.
    pub history_bytes: u64,
    /// The newest format that is written; `None` for the newest that all nodes read.
    pub format_max: Option<u8>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The log filter, in the syntax of `tracing`.
    pub log_level: String,
    /// The OpenTelemetry collector that receives spans over gRPC, or `None` to disable tracing.
    pub traces: Option<String>,
    /// Whether server reflection is served.
    pub reflection: bool,
    /// The topology of the cluster.
    pub topology: TopologySettings,
    /// The residency, parts, encryption and read-only regions of the keyspaces.
    pub protections: Protections,
    /// The regions that do not serve clients.
    pub witnesses: BTreeSet<String>,
    /// Whether the topology was fetched from another node. No operator keeps that file up to date, so it has no drift.
    pub is_fetched: bool,
    /// Addresses that replace the topology's when dialling a peer, by its name.
    pub dial: BTreeMap<String, String>,
    /// Whether to set a damaged or truncated store aside and rebuild it from the peers. This is only a flag and not a
    /// file setting, because it applies to one startup.
    pub rebuild: bool,
    /// Whether the node is joining a running cluster.
    pub join: Join,
    /// The region of a node that joins by URL.
    pub region: Option<String>,
    /// The host at which others reach a node that joins by URL. `None` means the addresses that it listens on.
    pub advertise: Option<String>,
}

/// Settings, and the source of each value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// The values.
    pub settings: Settings,
    /// The name, text and origin of each setting, in the order of [`FIELDS`].
    pub origins: Vec<(&'static str, String, Origin)>,
}

impl Settings {
    /// Creates the settings for one node of `topology`, with defaults for all other values. For embedding and tests.
    ///
    /// # Errors
    /// [`SettingsError`] when the topology has problems or does not name the node.
    pub fn new(
        node: &str,
        data_dir: PathBuf,
        topology: TopologySettings,
    ) -> Result<Settings, SettingsError> {
        let given = [
            ("node", node.to_owned()),
            ("data_dir", data_dir.display().to_string()),
        ];
        let partial = Partial::flags(given)?.over(Partial::defaults());
        let mut settings = build(&partial, topology.into())?;
        settings.data_dir = data_dir;
        settings.check()?;
        Ok(settings)
    }

    /// Merges the sources, reads the topology file that they name, and checks everything. A topology with zones needs
    /// [`ServerSettings::load`].
    ///
    /// # Errors
    /// [`SettingsError`] with the first of these that applies: all problems of the topology, the first value that cannot
    /// be parsed, or all conflicts between values.
    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Loaded, SettingsError> {
        let partial = Partial::merge(flags, environment, file);
        let complete = ServerSettings::read(&partial)?;
        complete.topology().without_zones()?;
        Ok(Loaded {
            settings: complete.node,
            origins: partial.origins(),
        })
    }

    /// Loads the settings with an empty topology if the node joins by URL, because such a node fetches its topology.
    /// Otherwise returns `None`.
    ///
    /// # Errors
    /// [`SettingsError`] with the first value that cannot be parsed, or if the joining node has no region.
    pub fn load_joining(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Option<Loaded>, SettingsError> {
        let partial = Partial::merge(flags, environment, file);
        if !matches!(partial.parse("join", ""), Ok(Join::Url(_))) {
            return Ok(None);
        }
        let nothing = TopologySettings {
            cluster_id: String::new(),
            epoch: 0,
            regions: Vec::new(),
            keyspaces: Vec::new(),
        };
        let settings = build(&partial, nothing.into())?;
        let Some(region) = &settings.region else {
            let advice = "pass --region, set HANSA_REGION, or add `region` to node.toml";
            let problem = Problem::new(
                "region",
                "this setting is required when the node joins by URL",
                advice,
            );
            return Err(problem.at(partial.place_in_file("region")).into());
        };
        // Validate the names here, because there is no topology to check them against yet.
        for (field, name) in [("node", &settings.node), ("region", region)] {
            if let Some(problem) = topology::name_problem(field, name) {
                return Err(problem.at(partial.place_in_file(field)).into());
            }
        }
        let origins = partial.origins();
        Ok(Some(Loaded { settings, origins }))
    }

    /// The contents of the node's topology file.
    pub fn described(&self) -> Described {
        Described {
            topology: self.topology.clone(),
            protections: self.protections.clone(),
            witnesses: self.witnesses.clone(),
        }
    }

    /// Checks the values against each other.
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found.
    pub fn check(&self) -> Result<(), SettingsError> {
        let mut problems = self.described().problems();
        problems.extend(self.problems(|_| Place::Unknown));
        SettingsError::none_of(problems)
    }

    /// Returns all problems except those of the topology itself. `place` returns where a value was set.
    fn problems(&self, place: impl Fn(&str) -> Place) -> Vec<Problem> {
        let mut problems = Vec::new();
        let known = |name: &str| self.topology.nodes().any(|(_, node)| node.name == name);
        if !known(&self.node) {
            problems.push(Problem::new(
                "node",
                format!("node `{}` is not in the topology", self.node),
                "use a node name from the topology file, or add the node to that file",
            ));
        }
        for name in self.dial.keys().filter(|name| !known(name)) {
            problems.push(Problem::new(
                format!("dial.{name}"),
                format!("node `{name}` is not in the topology"),
                "use a node name from the topology file",
            ));
        }
        for (name, address) in &self.dial {
            problems.extend(address_problem(&format!("dial.{name}"), address));
        }
        problems.extend(self.equal_listeners(&place));
        problems.extend(self.unencrypted_keys_problem());
        let located = |problem: Problem| {
            let place = place(&problem.field);
            problem.at(place)
        };
        problems.into_iter().map(located).collect()
    }

    /// Assigns numbers to the names in the topology. Always succeeds for validated settings.
    ///
    /// # Errors
    /// [`SettingsError`] when the topology has problems.
    pub fn names(&self) -> Result<Arc<Names>, SettingsError> {
        self.described().names().map(Arc::new)
    }

    /// Reports a problem if the node would store subject keys unencrypted. They would remain on the disk after an
    /// erasure.
    fn unencrypted_keys_problem(&self) -> Option<Problem> {
        let (region, _) = self.topology.nodes().find(|(_, it)| it.name == self.node)?;
        let region = &self.topology.regions[region].name;
        let mut held = self
            .topology
            .keyspaces
            .iter()
            .filter(|it| it.regions.contains(region));
        let name = &held.find(|it| it.value_type == KEYS_TYPE)?.name;
        let (field, what, advice) = match (&self.keys, self.engine) {
            (None, _) => (
                "keys",
                "encryption at rest is off",
                "set `keys` to file:PATH or command:PATH",
            ),
            (_, Engine::Sled) => (
                "engine",
                "sled cannot rotate data keys",
                "use fjall, starting with an empty data directory",
            ),
            _ => return None,
        };
        let what = format!("{what}, but this region holds data subject keys in keyspace `{name}`");
        Some(Problem::new(field, what, advice))
    }

    /// An address on which data is served to other machines, if there is one.
    pub(crate) fn exposed(&self) -> Option<SocketAddr> {
        let pages = self
            .metrics_listen
            .filter(|it| self.console.is_served_on(it.ip()));
        let mut all = [self.listen, self.peer_listen].into_iter().chain(pages);
        all.find(|it| !it.ip().is_loopback())
    }

    fn equal_listeners(&self, place: &impl Fn(&str) -> Place) -> Vec<Problem> {
        // Of two conflicting listeners, blame the one whose source has higher precedence, or the later one if the
        // sources are equal.
        let rank = |name: &str| match place(name) {
            Place::Flag(_) => 0,
            Place::Environment(_) => 1,
            Place::File { .. } => 2,
            Place::Unknown => 3,
        };
        let listeners = [
            ("listen", Some(self.listen)),
            ("peer_listen", Some(self.peer_listen)),
            ("metrics_listen", self.metrics_listen),
        ];
        let mut problems = Vec::new();
        for (at, (name, address)) in listeners.iter().enumerate() {
            for (other, taken) in &listeners[..at] {
                let (Some(address), Some(taken)) = (address, taken) else {
                    continue;
                };
                // Two addresses can share a port unless one of them is the wildcard address.
                let overlap = address.ip() == taken.ip()
                    || address.ip().is_unspecified()
                    || taken.ip().is_unspecified();
                if address.port() != 0 && address.port() == taken.port() && overlap {
                    let (name, other, address) = match rank(name) <= rank(other) {
                        true => (name, other, address),
                        false => (other, name, taken),
                    };
                    problems.push(Problem::new(
                        *name,
                        format!("{address} is already used by `{other}`"),
                        "give each listener its own port",
                    ));
                }
            }
        }
        problems
    }
}

/// Parses each value from the merged sources.
fn build(partial: &Partial, described: Described) -> Result<Settings, SettingsError> {
    let address = "use ip:port, for example 127.0.0.1:7101";
    let metrics = partial.text("metrics_listen")?;
    let engine = partial.parse("engine", "use fjall, sled or memory")?;
    // Only checked here, so that every command that loads settings reports an invalid value.
    StorageSettings::read(partial)?;
    let given = |name| {
        partial
            .text(name)
            .map(|it| (!it.is_empty()).then(|| it.to_owned()))
    };
    Ok(Settings {
        node: partial.text("node")?.to_owned(),
        data_dir: partial.path("data_dir")?,
        listen: partial.parse("listen", address)?,
        peer_listen: partial.parse("peer_listen", address)?,
        metrics_listen: match metrics {
            "off" => None,
            _ => Some(partial.parse("metrics_listen", "use ip:port or off")?),
        },
        console: partial.parse("console", "use local, on or off")?,
        certs: match partial.text("certs")? {
            "off" => None,
            _ => Some(partial.path("certs")?),
        },
        plain: partial.parse("plain", "use local or accept")?,
        keys: match partial.text("keys")? {
            "off" => None,
            _ => {
                let provider: Provider =
                    partial.parse("keys", "use file:PATH, command:PATH or off")?;
                Some(provider.within(partial.folder("keys")))
            }
        },
        engine,
        log_bytes: partial
            .parse::<Size>("log_bytes", "use a size such as 512MiB")?
            .0,
        log_age: partial
            .parse::<Span>("log_age", "use a duration such as 72h")?
            .0,
        history: partial
            .parse::<Span>("history", "use a duration such as 24h")?
            .0,
        history_bytes: history::history_bytes(partial, engine)?,
        format_max: partial
            .parse::<FormatMax>("format_max", "use a format number (1 or higher) or newest")?
            .0,
        log_format: partial.parse("log_format", "use text or json")?,
        log_level: partial.parse::<LogFilter>("log_level", FILTER_ADVICE)?.0,
        traces: partial
            .parse::<Collector>("traces", "use http://host:port or off")?
            .0,
        reflection: partial.parse::<Switch>("reflection", "use on or off")?.0,
        topology: described.topology,
        protections: described.protections,
        witnesses: described.witnesses,
        is_fetched: false,
        dial: partial
            .parse::<Dial>("dial", "use NAME=host:port pairs separated by commas")?
            .0,
        rebuild: false,
        join: partial.parse(
            "join",
            "use the URL of a node, such as http://us-east-1:7101, or true or false",
        )?,
        region: given("region")?,
        advertise: given("advertise")?,
    })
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
        let format = match text {
            "newest" => None,
            _ => Some(text.parse().map_err(|_| "not a format number")?),
        };
        match format {
            Some(0) => Err("format 0 does not exist"),
            format => Ok(FormatMax(format)),
        }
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

/// A collector's `http://host:port`, or `None` for `off`.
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
