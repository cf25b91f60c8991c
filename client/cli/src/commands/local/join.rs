//! `hansa serve --join URL`: starts a node without a topology file. The node fetches the topology from a running node,
//! and announces periodically that it is waiting to join until the cluster adds it.
//!
//! The *topology* lists the cluster's regions, nodes and keyspaces. An operator adds the waiting node to it with
//! `hansa topology apply`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use hansa_client::admin::{NodeInfo, TopologyReply};
use hansa_client::{Admin, Certs, Error, ErrorKind, internal_address};
use hansa_node::configuration::{fetched_file, is_kept, keep_fetched};
use hansa_node::limits::JOINING_KEPT_FOR;
use hansa_node::settings::Settings;
use tokio::task::JoinSet;

use crate::connect::described::described;
use crate::connect::url_of;
use crate::terminal::exit::Failure;

/// The tracing target. It is a fixed name instead of the module path, because users' log filters refer to it.
const LOG_TARGET: &str = "hansa::join";

/// How often this node announces itself. The cluster lists a joining node for five intervals after its last announcement, so one lost
/// announcement does no harm.
const ANNOUNCE_INTERVAL: Duration = JOINING_KEPT_FOR
    .checked_div(5)
    .expect("no division by zero");

/// A node that wants to join.
#[derive(Clone)]
pub(crate) struct Joiner {
    url: String,
    region: String,
    node: NodeInfo,
    certs: Option<Certs>,
    data_dir: PathBuf,
}

impl Joiner {
    /// Creates the joiner for the node that these settings describe.
    pub(crate) fn new(url: &str, settings: &Settings) -> Result<Joiner, Failure> {
        let address = |listen: SocketAddr| match &settings.advertise {
            _ if listen.port() == 0 => Err(Failure::local(
                "--join URL requires fixed ports that other nodes can connect to; set --listen \
                 and --peer-listen to ports other than 0",
            )),
            Some(host) => Ok(format!("{host}:{}", listen.port())),
            None if listen.ip().is_unspecified() => Err(Failure::local(format!(
                "other nodes cannot connect to the wildcard address {listen}; set this machine's \
                 host name or IP address with --advertise or HANSA_ADVERTISE"
            ))),
            None => Ok(listen.to_string()),
        };
        let certs = settings
            .certs
            .as_ref()
            .map(|dir| Certs::new(dir).user(&settings.node));
        Ok(Joiner {
            url: url_of(url, certs.is_some()),
            region: settings.region.clone().unwrap_or_default(),
            node: NodeInfo {
                name: settings.node.clone(),
                peer_address: address(settings.peer_listen)?,
                client_address: address(settings.listen)?,
                zone: settings.joining_zone.clone().unwrap_or_default(),
            },
            certs,
            data_dir: settings.data_dir.clone(),
        })
    }

    /// Returns the path of this node's topology file, and fetches the file if it is missing. Retries until a node responds.
    pub(crate) async fn topology_file(&self) -> Result<PathBuf, Failure> {
        let path = fetched_file(&self.data_dir);
        if path.exists() {
            return Ok(path);
        }
        let reply = loop {
            match self.announce(&self.url).await {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Unavailable | ErrorKind::Unreachable
                    ) =>
                {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot fetch the topology from the cluster yet; retrying");
                    tokio::time::sleep(ANNOUNCE_INTERVAL).await;
                }
                reply => break reply.map_err(|it| Failure::local(format!("--join: {it}")))?,
            }
        };
        keep_fetched(&self.data_dir, &self.file_of(&reply)?).map_err(|error| {
            Failure::Node(format!(
                "cannot save the fetched topology to {}: {error}",
                path.display()
            ))
        })?;
        Ok(path)
    }

    /// Rejects a topology file that an earlier run fetched from a different cluster. Otherwise the cluster at the URL would add
    /// this node and wait for it forever.
    pub(crate) async fn check_cluster(&self, fetched: &Settings) -> Result<(), Failure> {
        if is_kept(&self.data_dir) {
            return Ok(());
        }
        let ours = &fetched.topology.cluster_id;
        match self.announce(&self.url).await {
            Ok(reply) if reply.cluster_id != *ours => Err(Failure::local(format!(
                "--join: {} belongs to cluster `{}`, but the data directory {} was initialized \
                 for cluster `{ours}`; correct the URL, or give this node an empty data directory",
                self.url,
                reply.cluster_id,
                self.data_dir.display()
            ))),
            _ => Ok(()),
        }
    }

    /// Builds the text of a topology file that includes this node.
    fn file_of(&self, reply: &TopologyReply) -> Result<String, Failure> {
        let wrong = |why: String| Failure::local(format!("--join: {why}"));
        if let Some(why) = self.conflict_with(reply) {
            return Err(wrong(why));
        }
        let node = &self.node;
        let values = [
            ("region", &self.region),
            ("peer_address", &node.peer_address),
            ("client_address", &node.client_address),
            ("zone", &node.zone),
        ];
        let given = values.into_iter().filter(|(_, value)| !value.is_empty());
        let values: Vec<String> = given
            .map(|(field, value)| format!("nodes.{}.{field}={value}", node.name))
            .collect();
        let file = described(reply)
            .with_values(&values)
            .and_then(|it| it.to_text());
        file.map_err(|error| {
            let problems: Vec<_> = error.problems.iter().map(|it| it.what.clone()).collect();
            wrong(problems.join("; "))
        })
    }

    /// Returns the reason why this node cannot join a topology.
    fn conflict_with(&self, reply: &TopologyReply) -> Option<String> {
        let NodeInfo {
            name,
            peer_address,
            client_address,
            zone,
        } = &self.node;
        let nodes = reply.regions.iter().flat_map(|it| &it.nodes);
        if is_local(peer_address) && !nodes.map(|it| &it.peer_address).any(|it| is_local(it)) {
            return Some(format!(
                "other machines cannot connect to the loopback address {peer_address}; set \
                 --listen and --peer-listen to addresses that they can reach"
            ));
        }
        let (region, listed) = self.listed_in(reply)?;
        if reply.configuration_version == 0 {
            return Some(format!(
                "the cluster is still configured by topology files, which already list \
                 `{name}`; start this node with that topology file instead of a join URL"
            ));
        }
        if !zone.is_empty() && listed.zone != *zone {
            return Some(format!(
                "the topology already lists `{name}`, but not in zone {zone}; omit --zone, or \
                 change the node's zone with `hansa topology apply`"
            ));
        }
        let is_elsewhere = (region, &listed.peer_address, &listed.client_address)
            != (&self.region, peer_address, client_address);
        is_elsewhere.then(|| {
            format!(
                "the topology already lists `{name}` in region {region} with the addresses \
                 {} and {}; use that region and those addresses, or \
                 choose a different node name",
                listed.peer_address, listed.client_address
            )
        })
    }

    /// Finds this node's region and addresses in a topology.
    fn listed_in<'a>(&self, reply: &'a TopologyReply) -> Option<(&'a String, &'a NodeInfo)> {
        let regions = reply.regions.iter();
        let mut nodes = regions.flat_map(|region| region.nodes.iter().map(|it| (&region.name, it)));
        nodes.find(|(_, it)| it.name == self.node.name)
    }

    /// Announces this node to all other nodes periodically, until this node has become a member, which it detects by a copy of the
    /// cluster's configuration in its data directory. All nodes must know of this node, because an operator may send the topology
    /// change to any of them.
    pub(crate) async fn keep_announcing(self, settings: Settings) {
        let others = settings
            .topology
            .nodes()
            .filter(|(_, it)| it.name != self.node.name);
        let mut addresses: Vec<String> = others.map(|(_, it)| it.client_address.clone()).collect();
        let mut said = String::new();
        while !is_kept(&self.data_dir) {
            let next = tokio::time::sleep(ANNOUNCE_INTERVAL);
            let news = match self.announce_to_all(&addresses).await {
                Ok(reply) => {
                    let nodes = reply.regions.iter().flat_map(|it| &it.nodes);
                    let others = nodes.filter(|it| it.name != self.node.name);
                    let internal = others
                        .clone()
                        .filter_map(|it| internal_address(it, &self.url));
                    let listed = others.map(|it| it.client_address.clone());
                    addresses = listed.chain(internal).collect();
                    self.advice(&reply)
                }
                Err(error) => format!(
                    "cannot notify any cluster node that this node is waiting to join: \
                     {error}"
                ),
            };
            if news != said {
                tracing::info!(target: LOG_TARGET, "{news}");
                said = news;
            }
            next.await;
        }
    }

    fn advice(&self, reply: &TopologyReply) -> String {
        let (name, region) = (&self.node.name, &self.region);
        let regions = reply.regions.iter().chain(&reply.joining);
        let count: usize = regions
            .filter(|it| it.name == *region)
            .map(|it| it.nodes.len())
            .sum();
        match self.listed_in(reply) {
            Some(_) => format!("{name} is in the topology and is waiting for its peers to connect"),
            None => format!(
                "{name} is not in the topology yet; to add it, run: hansa topology apply --set \
                 regions.{region}.nodes={count}"
            ),
        }
    }

    /// Announces this node to all addresses. Returns the newest topology in the replies, or else the error from the node at the URL.
    async fn announce_to_all(&self, addresses: &[String]) -> Result<TopologyReply, Error> {
        let mut announcements = JoinSet::new();
        let urls = addresses.iter().map(|it| url_of(it, self.certs.is_some()));
        for url in urls.filter(|it| *it != self.url) {
            let joiner = self.clone();
            announcements.spawn(async move { joiner.announce(&url).await });
        }
        let (first, others) = tokio::join!(self.announce(&self.url), announcements.join_all());
        let told = others
            .into_iter()
            .flatten()
            .chain(first.as_ref().ok().cloned());
        told.max_by_key(|it| it.configuration_version)
            .map_or(first, Ok)
    }

    async fn announce(&self, url: &str) -> Result<TopologyReply, Error> {
        let admin = Admin::connect_with(url, self.certs.as_ref(), ANNOUNCE_INTERVAL).await?;
        admin.join(&self.region, self.node.clone()).await
    }
}

/// Whether an address is reachable only from this machine.
fn is_local(address: &str) -> bool {
    address.starts_with("localhost:")
        || address
            .parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_loopback())
}
