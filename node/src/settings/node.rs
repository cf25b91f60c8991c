//! The settings of one node: loading them from their sources, and checking them against each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::topology::name_problem;
use super::units::Size;
use super::{
    Collector, Console, Dial, FILTER_ADVICE, FormatMax, HttpSettings, HubSettings, Join, KEYS_TYPE,
    LogFilter, LogFormat, Names, Partial, Place, Plain, Problem, Protections, SettingsError, Span,
    StorageSettings, Switch, TopologySettings, TopologySpec, Zones, address_problem, history, site,
};
use crate::format::OLDEST;
use crate::provider::Provider;
use crate::store::Engine;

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
    /// The address of the DynamoDB API, if the node serves it.
    pub dynamodb_listen: Option<SocketAddr>,
    /// Whether the console and the HTTP gateway are also served on `metrics_listen`.
    pub console: Console,
    /// The directory with this node's certificates, or `None` to disable TLS.
    pub certs: Option<PathBuf>,
    /// Whether the node may listen beyond loopback without certificates.
    pub insecure: bool,
    /// Which connections may skip TLS if the node has certificates.
    pub plain: Plain,
    /// The key provider for encryption at rest, or `None` for an unencrypted store.
    pub keys: Option<Provider>,
    /// The storage engine.
    pub engine: Engine,
    /// The total size limit of the log entries that are retained for unreachable nodes, in bytes.
    pub log_bytes: u64,
    /// The longest time for which log entries are retained for unreachable nodes.
    pub log_age: Duration,
    /// How long the node retains the *change history*, the log entries that change streams read.
    pub history: Duration,
    /// The size limit of the change history of all keyspaces, in bytes.
    pub history_bytes: u64,
    /// The newest version of the on-disk format that the node may write. `None` means the newest version that all nodes can read.
    pub format_max: Option<u8>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The log filter, in the syntax of `tracing`.
    pub log_level: String,
    /// A request that takes this long is logged.
    pub slow_request: Duration,
    /// The OpenTelemetry collector that receives spans over gRPC, or `None` to disable tracing.
    pub traces: Option<String>,
    /// Whether server reflection is served.
    pub reflection: bool,
    /// The topology of the cluster.
    pub topology: TopologySettings,
    /// The keyspaces' settings for data residency, encryption, read-only regions, and storing a key prefix in a separate keyspace.
    pub protections: Protections,
    /// The regions that store data and vote, but do not serve clients.
    pub witnesses: BTreeSet<String>,
    /// Whether the topology was fetched from another node, or generated for a site. No operator keeps such a file up to date, so the node
    /// does not report the file's differences from the cluster's configuration.
    pub is_fetched: bool,
    /// Addresses that replace the topology's when dialling a peer, by its name.
    pub dial: BTreeMap<String, String>,
    /// Whether to set a damaged or truncated store aside and rebuild it from the peers. This is only a flag and not a
    /// file setting, because it applies to one startup.
    pub rebuild: bool,
    /// Where the node gets its first topology.
    pub join: Join,
    /// The file in which the node records that the cluster has outgrown its topology file, or `None` if no operator keeps such a file.
    pub members_file: Option<PathBuf>,
    /// The region of a node that joins by URL.
    pub region: Option<String>,
    /// The host at which others reach a site, or a node that joins by URL. `None` means the addresses that it listens on.
    pub advertise: Option<String>,
    /// The zones of the topology.
    pub zones: Zones,
    /// The keyspaces with regional quorums.
    pub regional: BTreeSet<String>,
    /// The zone that this node announces when it joins by URL.
    pub joining_zone: Option<String>,
    /// The settings of the store.
    pub storage: StorageSettings,
    /// The host names and origins that browsers may use.
    pub http: HttpSettings,
    /// The connection to the hub, if this node is an edge site.
    pub hub: Option<HubSettings>,
}

impl Settings {
    /// Creates the settings for one node of `topology`, with defaults for all other values. For embedding and tests.
    ///
    /// # Errors
    /// [`SettingsError`] when the topology has problems or does not name the node.
    pub fn new(
        node: &str,
        data_dir: PathBuf,
        topology: impl Into<TopologySpec>,
    ) -> Result<Settings, SettingsError> {
        let settings = Settings {
            node: node.to_owned(),
            data_dir,
            ..Settings::defaults()?
        };
        let settings = settings.with_topology_file(topology.into());
        settings.check()?;
        Ok(settings)
    }

    /// The defaults for a node that is embedded in another program. The name and the topology are placeholders.
    pub(crate) fn defaults() -> Result<Settings, SettingsError> {
        let given = [("node", "node".to_owned()), ("data_dir", ".".to_owned())];
        let partial = Partial::flags(given)?.over(Partial::defaults());
        Ok(Settings {
            storage: StorageSettings::default(),
            ..build(&partial, no_topology())?
        })
    }

    /// Merges the sources, reads the topology file that they name, and checks everything. An edge site has no topology file, and
    /// needs [`Settings::prepare_site`] before it starts.
    ///
    /// # Errors
    /// [`SettingsError`] with the first of these that applies: all problems of the topology, the first value that cannot
    /// be parsed, or all conflicts between values.
    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Settings, SettingsError> {
        let partial = Partial::merge(flags, environment, file);
        if let Some(hub) = HubSettings::read(&partial)? {
            return Settings::load_site(&partial, hub);
        }
        site::reject_site_directory(&partial)?;
        let path = partial.path("topology")?;
        let named = match partial.place("topology") {
            // `named` is the location to report if the topology file cannot be read. If the path is the default, no flag, variable or line
            // has set it, so report the place in `node.toml` where the setting belongs.
            Place::Unknown => partial.place_in_file("topology"),
            given => given,
        };
        let mut settings = build(&partial, TopologySpec::read_own(&path, named)?)?;
        settings.members_file = match partial.text("members_file")? {
            // The fetched topology is in the data directory, and the next one will be current.
            _ if settings.join != Join::Auto => None,
            "auto" => Some(path.with_file_name(format!("{}.members.toml", settings.node))),
            _ => Some(partial.path("members_file")?),
        };
        SettingsError::none_of(settings.problems(|field| partial.place(field)))?;
        settings.check_joining_zone(&partial)?;
        Ok(settings)
    }

    fn load_site(partial: &Partial, hub: HubSettings) -> Result<Settings, SettingsError> {
        let settings = Settings {
            hub: Some(hub),
            is_fetched: true,
            ..build(partial, no_topology())?
        };
        let topology = site::topology(&settings).map_err(|problem| {
            let place = partial.place(&problem.field);
            problem.at(place)
        })?;
        let settings = settings.with_topology_file(topology);
        SettingsError::none_of(settings.problems(|field| partial.place(field)))?;
        settings.check_joining_zone(partial)?;
        Ok(settings)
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
    ) -> Result<Option<Settings>, SettingsError> {
        let partial = Partial::merge(flags, environment, file);
        // A site cannot join a cluster, which `load` reports.
        if !matches!(partial.parse("join", ""), Ok(Join::Url(_)))
            || HubSettings::read(&partial)?.is_some()
        {
            return Ok(None);
        }
        site::reject_site_directory(&partial)?;
        let settings = build(&partial, no_topology())?;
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
            if let Some(problem) = name_problem(field, name) {
                return Err(problem.at(partial.place_in_file(field)).into());
            }
        }
        if let Some(problem) = settings.open_port_problem() {
            let place = partial.place(&problem.field);
            return Err(problem.at(place).into());
        }
        settings.check_joining_zone(&partial)?;
        Ok(Some(settings))
    }

    fn check_joining_zone(&self, partial: &Partial) -> Result<(), SettingsError> {
        let problem = self.joining_zone.as_ref().and_then(|zone| match self.join {
            Join::Url(_) => name_problem("zone", zone),
            Join::Auto => Some(Problem::new(
                "zone",
                "this setting applies only to a node that joins by URL",
                "remove it, and set `zone` for the node in the topology file",
            )),
        });
        problem.map_or(Ok(()), |it| Err(it.at(partial.place("zone")).into()))
    }

    /// The contents of the node's topology file.
    pub fn topology_file(&self) -> TopologySpec {
        TopologySpec {
            topology: self.topology.clone(),
            protections: self.protections.clone(),
            witnesses: self.witnesses.clone(),
            zones: self.zones.clone(),
            regional: self.regional.clone(),
        }
    }

    /// These settings with the contents of another topology file.
    pub(crate) fn with_topology_file(self, file: TopologySpec) -> Settings {
        Settings {
            topology: file.topology,
            protections: file.protections,
            witnesses: file.witnesses,
            zones: file.zones,
            regional: file.regional,
            ..self
        }
    }

    /// Checks the values against each other.
    ///
    /// # Errors
    /// [`SettingsError`] with every problem found.
    pub fn check(&self) -> Result<(), SettingsError> {
        let mut problems = self.topology_file().problems();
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
        if let Some(format) = self.format_max.filter(|it| *it < OLDEST) {
            problems.push(Problem::new(
                "format_max",
                format!("this version cannot write stored format {format}, only format {OLDEST} and newer"),
                format!(
                    "remove `format_max` while the nodes run version 0.5.0, wait until `hansa_format_written` is {OLDEST}, and then \
                     upgrade. Or stop all nodes, remove `format_max`, and start them with this version, which migrates their data"
                ),
            ));
        }
        problems.extend(self.equal_listeners(&place));
        problems.extend(self.open_port_problem());
        problems.extend(self.unencrypted_keys_problem());
        if self.hub.is_some() {
            problems.extend(site::conflicts(self));
        }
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
        self.topology_file().names().map(Arc::new)
    }

    /// Reports a problem if the node would store the encryption keys of data subjects (partition keys whose values are erased by destroying
    /// their encryption key) without encryption at rest, or with an engine that cannot rotate the keys for encryption at rest. An erased
    /// key could then be recovered from the disk.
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
        let serves_data = |field: &str, it: &SocketAddr| {
            field != "metrics_listen" || self.console.is_served_on(it.ip())
        };
        let mut all = self.listeners().into_iter();
        all.find_map(|(field, it)| it.filter(|it| is_on_network(it) && serves_data(field, it)))
    }

    /// Whether nodes on other machines can connect to this node.
    pub(crate) fn has_remote_peers(&self) -> bool {
        is_on_network(&self.peer_listen)
    }

    /// Reports a problem if the node would serve other machines without certificates, although the operator has not asked for that.
    fn open_port_problem(&self) -> Option<Problem> {
        if self.certs.is_some() || self.insecure {
            return None;
        }
        let mut all = self.listeners().into_iter();
        let (field, address) =
            all.find_map(|(field, it)| Some((field, it.filter(is_on_network)?)))?;
        Some(Problem::new(
            field,
            format!(
                "{address} is not a loopback address and the node has no certificates, so anyone who can reach the port could use it"
            ),
            "create certificates with `hansa certs create` and set `certs`, or listen on 127.0.0.1. To serve a trusted network without \
             TLS, set `insecure = true`, HANSA_INSECURE=true or --insecure",
        ))
    }

    fn listeners(&self) -> [(&'static str, Option<SocketAddr>); 4] {
        [
            ("listen", Some(self.listen)),
            ("peer_listen", Some(self.peer_listen)),
            ("metrics_listen", self.metrics_listen),
            ("dynamodb_listen", self.dynamodb_listen),
        ]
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
        let listeners = self.listeners();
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

fn is_on_network(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn no_topology() -> TopologySpec {
    TopologySpec::from(TopologySettings {
        cluster_id: String::new(),
        epoch: 0,
        regions: Vec::new(),
        keyspaces: Vec::new(),
    })
}

/// Parses each value from the merged sources.
pub(super) fn build(partial: &Partial, file: TopologySpec) -> Result<Settings, SettingsError> {
    let address = "use ip:port, for example 127.0.0.1:7101";
    let metrics = partial.text("metrics_listen")?;
    let engine = partial.parse("engine", "use fjall, sled or memory")?;
    let storage = StorageSettings::read(partial)?;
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
        dynamodb_listen: match partial.text("dynamodb_listen")? {
            "off" => None,
            _ => Some(partial.parse("dynamodb_listen", "use ip:port or off")?),
        },
        console: partial.parse("console", "use local, on or off")?,
        certs: match partial.text("certs")? {
            "off" => None,
            _ => Some(partial.path("certs")?),
        },
        insecure: partial.parse::<Switch>("insecure", "use true or false")?.0,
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
            .parse::<FormatMax>("format_max", "use a format number or newest")?
            .0,
        log_format: partial.parse("log_format", "use text or json")?,
        log_level: partial.parse::<LogFilter>("log_level", FILTER_ADVICE)?.0,
        slow_request: partial
            .parse::<Span>("slow_request", "use a duration such as 250ms or 1s")?
            .0,
        traces: partial
            .parse::<Collector>("traces", "use http://host:port or off")?
            .0,
        reflection: partial.parse::<Switch>("reflection", "use on or off")?.0,
        topology: file.topology,
        protections: file.protections,
        witnesses: file.witnesses,
        is_fetched: false,
        dial: partial
            .parse::<Dial>("dial", "use NAME=host:port pairs separated by commas")?
            .0,
        rebuild: false,
        join: partial.parse(
            "join",
            "use the URL of a node, such as http://us-east-1:7101, or auto",
        )?,
        members_file: None,
        region: given("region")?,
        advertise: given("advertise")?,
        zones: file.zones,
        regional: file.regional,
        joining_zone: given("zone")?,
        storage,
        http: HttpSettings::read(partial)?,
        hub: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::verify::Verification;

    const TOPOLOGY: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", zone = "x", peer_address = "a:1", client_address = "a:2" }] }]"#;

    /// A `node.toml` with these further lines, next to a topology with a zone.
    fn file(dir: &tempfile::TempDir, lines: &str) -> Partial {
        std::fs::write(dir.path().join("t.toml"), TOPOLOGY).unwrap();
        let text = format!("node = 'a'\ndata_dir = 'data'\ntopology = 't.toml'\n{lines}");
        Partial::file_text(&dir.path().join("node.toml"), &text).unwrap()
    }

    #[test]
    fn settings_include_the_zones_and_the_storage_settings() {
        let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
        let lines = "verify = 'full'\nscrub_period = '7d'";
        let settings = Settings::load(none(), none(), file(&dir, lines)).unwrap();
        assert_eq!(settings.zones["a"], "x");
        assert_eq!(settings.storage.verification, Verification::Full);
        assert_eq!(
            settings.storage.scrub_period,
            Duration::from_secs(7 * 24 * 3600)
        );
    }

    #[test]
    fn every_port_beyond_loopback_needs_certificates_or_insecure() {
        let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
        let load = |lines: &str| Settings::load(none(), none(), file(&dir, lines));
        for field in ["listen", "peer_listen", "metrics_listen", "dynamodb_listen"] {
            for ip in ["0.0.0.0", "[::]", "192.0.2.1"] {
                let line = format!("{field} = '{ip}:1'\n");
                let problems = load(&line).unwrap_err().problems;
                assert!(problems[0].field == field && problems[0].advice.contains("insecure"));
                load(&format!("{line}insecure = true")).unwrap();
                load(&format!("{line}certs = 'certs'")).unwrap();
                let joining = file(&dir, &format!("{line}join = 'b:2'\nregion = 'eu'"));
                assert!(Settings::load_joining(none(), none(), joining).is_err());
            }
            for ip in ["127.0.0.2", "[::1]", "[::ffff:127.0.0.1]"] {
                load(&format!("{field} = '{ip}:1'")).unwrap();
            }
        }
    }

    #[test]
    fn the_zone_setting_needs_a_join_url_and_a_valid_name() {
        let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
        let error = Settings::load(none(), none(), file(&dir, "zone = 'x'")).unwrap_err();
        assert!(error.to_string().contains("joins by URL"), "{error}");
        let joining = |zone: &str| {
            let lines = format!("join = 'b:2'\nregion = 'eu'\nzone = '{zone}'");
            Settings::load_joining(none(), none(), file(&dir, &lines))
        };
        assert_eq!(joining("y").unwrap().unwrap().joining_zone.unwrap(), "y");
        assert!(
            joining("Y")
                .unwrap_err()
                .to_string()
                .contains("not a valid name")
        );
    }
}
