//! The settings of an edge *site*: a one-node cluster that connects to a central cluster, the *hub*.
//!
//! A site has no topology file. Its first startup writes a topology with a random cluster ID to
//! `DATA/site.toml`. That file also marks the directory as a site's. Loading the settings writes nothing and does not contact the hub.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::node::Settings;
use super::topology::name_problem;
use super::{
    Join, KeyspaceSettings, NodeSettings, Partial, Problem, RegionSettings, SettingsError,
    TopologySettings, TopologySpec, address_problem,
};
use crate::health::{SITE_ID_PREFIX, is_site_id};
use crate::store::Engine;
use crate::store::directory::{make_durable, replace_file};

/// The name of the site's topology in its data directory.
pub(super) const FILE: &str = "site.toml";

/// The defaults that differ at a site. No peer connects to a site, so any free port will do. The small cache suits a small machine.
pub(super) const DEFAULTS: [(&str, &str); 4] = [
    ("node", "site"),
    ("data_dir", "hansa-site"),
    ("peer_listen", "127.0.0.1:0"),
    ("cache", "8MiB"),
];

const REGION: &str = "site";

/// A local keyspace that every site starts with. A cluster without a keyspace cannot store its own settings, or the state of its link.
const FIRST_KEYSPACE: &str = "site-local";

/// A topology requires a peer address, but nothing connects to that of a site.
const PEER_ADDRESS: &str = "unused.invalid:7201";

/// The client address of a site that listens on port 0, until its listener is bound.
const UNBOUND_ADDRESS: &str = "unused.invalid:7101";

/// The number of bytes to read from a token file. A token has at most 114.
const TOKEN_FILE_BYTES_MAX: u64 = 4096;

/// The number of characters in the random part of a token.
const TOKEN_SECRET_CHARS: usize = 43;

/// The connection from a site to its hub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HubSettings {
    /// The hub's nodes, in the order in which the site tries them. There is at least one. Each URL is `http://host:port` or
    /// `https://host:port`.
    pub urls: Vec<String>,
    /// The file that contains the token of the site's user, possibly surrounded by white space.
    pub token_file: PathBuf,
    /// The directory that contains the hub's `ca.crt`. The file need not exist unless a URL uses `https`.
    pub certs: PathBuf,
}

impl HubSettings {
    /// Reads and checks the settings `hub`, `token_file` and `hub_certs`. Returns `None` if the node is not a site.
    pub(super) fn read(partial: &Partial) -> Result<Option<HubSettings>, SettingsError> {
        let invalid = |field: &str, what: String, advice: &str| {
            SettingsError::from(Problem::new(field, what, advice).at(partial.place(field)))
        };
        if !partial.is_set("hub") {
            let stray = ["token_file", "hub_certs"]
                .into_iter()
                .find(|it| partial.is_set(it));
            return match stray {
                None => Ok(None),
                Some(field) => Err(invalid(
                    field,
                    "this setting applies only to an edge site".to_owned(),
                    "remove it, or set `hub` to the URL of a hub node",
                )),
            };
        }
        let has_certs = partial.is_set("hub_certs");
        let mut urls: Vec<String> = Vec::new();
        for text in partial.text("hub")?.split(',').map(str::trim) {
            let url = normalized(text, has_certs).map_err(|it| it.at(partial.place("hub")))?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        if partial.is_set("topology") {
            return Err(invalid(
                "topology",
                "an edge site does not use a topology file, but `hub` is set".to_owned(),
                "remove `topology` to run a site, or remove `hub` to run a node of a cluster",
            ));
        }
        if !partial.is_set("token_file") {
            return Err(invalid(
                "hub",
                "an edge site requires a token, but `token_file` is not set".to_owned(),
                "save the output of `hansa access token USER` at the hub in a file, and pass \
                 --token-file, set HANSA_HUB_TOKEN_FILE, or add `token_file` to node.toml",
            ));
        }
        let token_file = partial.path("token_file")?;
        if let Some(what) = token_problem(&token_file) {
            return Err(invalid(
                "token_file",
                what,
                "run `hansa access token USER` at the hub, and save its output in this file",
            ));
        }
        let certs = match token_file.parent() {
            _ if has_certs => partial.path("hub_certs")?,
            Some(dir) if !dir.as_os_str().is_empty() => dir.to_owned(),
            _ => PathBuf::from("."),
        };
        let authority = certs.join("ca.crt");
        if urls.iter().any(|it| it.starts_with("https://"))
            && let Err(error) = fs::read(&authority)
        {
            return Err(invalid(
                if has_certs { "hub_certs" } else { "hub" },
                format!(
                    "cannot read {}, which an https URL requires: {error}",
                    authority.display()
                ),
                "copy the hub's ca.crt there, or set `hub_certs` to the directory that contains it",
            ));
        }
        Ok(Some(HubSettings {
            urls,
            token_file,
            certs,
        }))
    }
}

/// Converts a hub's URL to the form `scheme://host:port`. An address without a scheme needs a port. It uses TLS, unless it is a
/// loopback address and `hub_certs` is not set.
fn normalized(text: &str, has_certs: bool) -> Result<String, Problem> {
    let invalid = |why: &str| {
        Problem::new(
            "hub",
            format!("`{text}` is not a valid URL: {why}"),
            "use https://host:port, and separate several URLs with commas",
        )
    };
    let lower = text.to_ascii_lowercase();
    let (scheme, default_port, address) = match lower.split_once("://") {
        Some(("http", address)) => (Some("http"), Some("80"), address),
        Some(("https", address)) => (Some("https"), Some("443"), address),
        Some(_) => return Err(invalid("the scheme must be https or http")),
        None => (None, None, lower.as_str()),
    };
    let address = address.trim_end_matches('/');
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        _ => (address, default_port),
    };
    let in_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    let is_loopback = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().ok().map(|it| it.is_loopback()),
        None if host.is_empty() || !host.chars().all(in_name) => None,
        None => {
            Some(host == "localhost" || host.parse().is_ok_and(|it: Ipv4Addr| it.is_loopback()))
        }
    };
    let is_loopback = is_loopback.ok_or_else(|| {
        invalid("expected a host name, an IPv4 address, or an IPv6 address in brackets")
    })?;
    let port = port.and_then(|it| it.parse::<u16>().ok());
    let port = port
        .filter(|it| *it != 0)
        .ok_or_else(|| invalid("it must end with a port from 1 to 65535"))?;
    let scheme = match scheme {
        Some("http") if !is_loopback => {
            return Err(Problem::new(
                "hub",
                format!("`{text}` would send the site's token over the network unencrypted"),
                "use https, because http is allowed only for a loopback address",
            ));
        }
        Some(scheme) => scheme,
        None if is_loopback && !has_certs => "http",
        None => "https",
    };
    Ok(format!("{scheme}://{host}:{port}"))
}

/// Describes why a file does not contain a token. The description never quotes the contents, which may be another secret.
fn token_problem(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|it| it.take(TOKEN_FILE_BYTES_MAX).read_to_end(&mut bytes));
    let path = path.display();
    if let Err(error) = read {
        return Some(format!("cannot read {path}: {error}"));
    }
    let text = String::from_utf8_lossy(&bytes);
    match text.trim() {
        "" => Some(format!("{path} is empty")),
        token if is_token(token) => None,
        _ => Some(format!(
            "{path} does not contain a complete token, which is one word of the form `hansa_USER_SECRET`"
        )),
    }
}

fn is_token(text: &str) -> bool {
    let in_token = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    // Both the user's name and the secret can contain underscores, so find the separator by its position.
    let user = text
        .strip_prefix("hansa_")
        .and_then(|rest| rest.get(..rest.len().checked_sub(TOKEN_SECRET_CHARS)?));
    text.chars().all(in_token) && user.is_some_and(|it| it.len() > 1 && it.ends_with('_'))
}

/// The cluster ID and the node name that a site's first startup chose.
struct SavedSite {
    cluster_id: String,
    node: String,
}

/// Reads the site's file in a data directory. Returns `None` if the file does not exist.
fn saved(dir: &Path) -> io::Result<Option<SavedSite>> {
    let path = dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let site = |topology: TopologySettings| {
        let is_site = is_site_id(&topology.cluster_id);
        let (_, node) = topology.nodes().next().filter(|_| is_site)?;
        Some(SavedSite {
            cluster_id: topology.cluster_id.clone(),
            node: node.name.clone(),
        })
    };
    match TopologySpec::from_text(&path, &text)
        .ok()
        .and_then(|it| site(it.topology))
    {
        Some(site) => Ok(Some(site)),
        None => Err(io::Error::other(
            "the file is damaged, or was not written by a site",
        )),
    }
}

/// Rejects the data directory of a site for a node without `hub`. Such a node would not upload its writes, and could discard the
/// unsent ones.
pub(super) fn reject_site_directory(partial: &Partial) -> Result<(), SettingsError> {
    // Later checks report a missing setting or an unreadable directory.
    let Ok(dir) = partial.path("data_dir") else {
        return Ok(());
    };
    if !matches!(saved(&dir), Ok(Some(_))) {
        return Ok(());
    }
    let problem = Problem::new(
        "data_dir",
        format!(
            "{} holds the data of an edge site, but `hub` is not set",
            dir.display()
        ),
        "set `hub` and `token_file` to run the site, or give this node its own data directory",
    );
    Err(problem.at(partial.place("data_dir")).into())
}

/// Returns the topology of a site with these settings. If the data directory is new, the cluster ID is random.
pub(super) fn topology(settings: &Settings) -> Result<TopologySpec, Problem> {
    if let Some(problem) = name_problem("node", &settings.node) {
        return Err(problem);
    }
    let dir = &settings.data_dir;
    let found = saved(dir).map_err(|error| {
        Problem::new(
            "data_dir",
            format!("cannot read {}: {error}", dir.join(FILE).display()),
            "make the file readable, restore it, or give this site an empty data directory",
        )
    })?;
    let is_used = || {
        let files = ["identity", "store", "fetched-topology.toml"];
        files.iter().any(|it| dir.join(it).exists())
    };
    let cluster_id = match found {
        Some(site) if site.node == settings.node => site.cluster_id,
        Some(site) => {
            return Err(Problem::new(
                "node",
                format!(
                    "the site in {} was created with the node name `{}`",
                    dir.display(),
                    site.node
                ),
                "use that name, or give this site an empty data directory",
            ));
        }
        None if is_used() => {
            return Err(Problem::new(
                "data_dir",
                format!(
                    "{} has no {FILE}, so it holds the data of a node that is not an edge site",
                    dir.display()
                ),
                "give this site an empty data directory, or remove `hub` to run that node",
            ));
        }
        None => format!("{SITE_ID_PREFIX}{:016x}", rand::random::<u64>()),
    };
    Ok(TopologySpec::from(TopologySettings {
        cluster_id,
        epoch: 1,
        regions: vec![RegionSettings {
            name: REGION.to_owned(),
            nodes: vec![NodeSettings {
                name: settings.node.clone(),
                peer_address: PEER_ADDRESS.to_owned(),
                client_address: client_address(settings)?,
            }],
        }],
        keyspaces: vec![KeyspaceSettings {
            name: FIRST_KEYSPACE.to_owned(),
            value_type: "register".to_owned(),
            regions: vec![REGION.to_owned()],
            replicas: 1,
            shards: 1,
            default_level: "strong".to_owned(),
            mixing: "strong_wins".to_owned(),
            ttl: None,
            stated: super::Stated::ALL,
        }],
    }))
}

/// The address that the site reports to its clients.
fn client_address(settings: &Settings) -> Result<String, Problem> {
    let port = settings.listen.port();
    if port == 0 {
        return Ok(UNBOUND_ADDRESS.to_owned());
    }
    let ip = match (settings.advertise.as_deref(), settings.listen.ip()) {
        (Some(host), _) => match host.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) => {
                let address = format!("{host}:{port}");
                let has_port = host.contains(':') && !host.ends_with(']');
                if has_port || address_problem("advertise", &address).is_some() {
                    return Err(Problem::new(
                        "advertise",
                        format!("`{host}` is not a valid host"),
                        "use a host name or an IP address, without a scheme or a port",
                    ));
                }
                return Ok(address);
            }
        },
        (None, IpAddr::V4(ip)) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        (None, IpAddr::V6(ip)) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        (None, ip) => ip,
    };
    Ok(SocketAddr::new(ip, port).to_string())
}

/// Returns the settings that a site cannot run with.
pub(super) fn conflicts(settings: &Settings) -> Vec<Problem> {
    let mut problems = Vec::new();
    if settings.join != Join::Auto {
        problems.push(Problem::new(
            "join",
            "an edge site is a cluster of its own, so it cannot join another cluster",
            "remove `join` to run a site, or remove `hub` to add a node to a cluster",
        ));
    }
    if settings.engine == Engine::Memory {
        problems.push(Problem::new(
            "engine",
            "with `memory`, an edge site would lose its unsent writes when it restarts",
            "use fjall or sled",
        ));
    }
    if settings.history.is_zero() {
        problems.push(Problem::new(
            "history",
            "an edge site uploads its writes from the change history, which `0s` disables",
            "use a duration such as 24h",
        ));
    }
    problems
}

impl Settings {
    /// Prepares the startup of a site, whose client listener is bound to `listen`: puts the client address into the topology, and
    /// durably writes the topology to the data directory. Call this after [`Settings::load`] and before the node starts. Does nothing
    /// if the node is not a site.
    ///
    /// # Errors
    /// [`SettingsError`] if the data directory is in use, belongs to another node, or cannot be written.
    pub fn prepare_site(&mut self, listen: SocketAddr) -> Result<(), SettingsError> {
        if self.hub.is_none() {
            return Ok(());
        }
        self.listen = listen;
        let dir = self.data_dir.clone();
        let path = dir.join(FILE);
        let unwritten = |error: io::Error| {
            Problem::new(
                "data_dir",
                format!("cannot write {}: {error}", path.display()),
                "give the node's user access to the directory, or choose another directory",
            )
        };
        make_durable(&dir).map_err(unwritten)?;
        // Without the node's lock, two first startups could each replace the cluster ID that the other has begun to use.
        let lock = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join("LOCK"))
            .map_err(unwritten)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::Error(error) => unwritten(error),
            TryLockError::WouldBlock => Problem::new(
                "data_dir",
                format!("{} is in use by another process", dir.display()),
                "stop that process, or give this site its own data directory",
            ),
        })?;
        let spec = topology(self)?;
        let text = format!(
            "# Written by `hansa serve --hub`. This directory holds the data of an edge site. Do not edit or delete this file.\n{}",
            spec.to_text()?
        );
        if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            replace_file(&path, text.as_bytes()).map_err(unwritten)?;
        }
        self.topology = spec.topology;
        // A child process that another thread is starting shares the file, so closing it might not release the lock in time.
        Ok(lock.unlock().map_err(unwritten)?)
    }
}

#[cfg(test)]
mod tests;
