//! Starts the measured databases and sends requests to them.
//!
//! The benchmark calls Hansa through its SDK and etcd through its gRPC API. All clients of a node share one connection.
//! `redis.rs` implements Redis.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use hansa_client::{Call, Consistency, Expect, Key, Session};
use hansa_consistency::quorum::majority_time;
use hansa_jepsen_check::history::Level;
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::workload::{COUNTERS, REGISTERS};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use hansa_jepsen_cluster::target::etcd::api::kv_client::KvClient;
use hansa_jepsen_cluster::target::etcd::api::request_op::Request;
use hansa_jepsen_cluster::target::etcd::api::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use hansa_jepsen_cluster::target::etcd::{self, EtcdOptions, EtcdTarget, Reads};
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use hansa_jepsen_cluster::target::{Target as _, Usage};
use serde::Serialize;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::keys::Place;
use super::mix::{Kind, Mix, Weighted};
use super::redis;

/// The timeout of an operation.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);
/// The timeout for connecting.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// The time limit for all nodes to converge.
const SETTLE_WITHIN: Duration = Duration::from_secs(120);

/// A database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Database {
    /// Hansa.
    Hansa,
    /// etcd; requires the Debian package `etcd-server`.
    Etcd,
    /// Redis with replicas; requires the Debian package `redis-server`.
    Redis,
}

impl Database {
    /// The database's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Database::Hansa => "hansa",
            Database::Etcd => "etcd",
            Database::Redis => "redis",
        }
    }

    /// Finds the database's server program.
    ///
    /// # Errors
    /// When it is not installed or not built; says how to get it.
    pub fn program(self, setup: &Setup) -> Result<PathBuf> {
        match self {
            Database::Hansa => setup.spec().binary(),
            Database::Etcd => etcd::installed().context(
                "there is no etcd in PATH: install it (Debian: apt-get install etcd-server), or remove it from --target",
            ),
            Database::Redis => redis::program(),
        }
    }

    /// Checks that the database supports the requested load. Every database accepts all levels.
    ///
    /// # Errors
    /// When the database lacks a feature that the load needs.
    pub fn check(self, setup: &Setup, mix: &Mix, _levels: &Weighted<Level>) -> Result<()> {
        let Layout {
            regions,
            nodes_per_region,
        } = setup.layout;
        match self {
            Database::Hansa => {}
            Database::Etcd => {
                ensure!(
                    !mix.kinds.has(Kind::Incr),
                    "etcd has no counters: remove incr from --mix, or etcd from --target"
                );
                let odd = regions % 2 == 1 && (3..=etcd::MEMBERS_MAX).contains(&regions);
                ensure!(
                    nodes_per_region == 1 && odd,
                    "the etcd benchmark requires 3, 5 or {} regions with one member each, not {nodes_per_region} \
                     in each of {regions}",
                    etcd::MEMBERS_MAX
                );
            }
            Database::Redis => {
                ensure!(
                    !mix.kinds.has(Kind::Scan),
                    "redis cannot scan keys in order: remove scan from --mix, or redis from --target"
                );
                ensure!(
                    nodes_per_region == 1 && regions >= 2,
                    "the redis benchmark requires at least 2 regions with one server each, not \
                     {nodes_per_region} in each of {regions}"
                );
            }
        }
        Ok(())
    }
}

/// The cluster to measure.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Regions and nodes.
    pub layout: Layout,
    /// Round trips that differ from those of [`Spec`], by positions of the regions, the smaller one first.
    pub round_trips: BTreeMap<(usize, usize), Duration>,
    /// The storage engine of Hansa.
    pub engine: String,
    /// Whether Hansa keeps a history of changes.
    pub history: bool,
    /// The `hansa` binary; `None` for the binary in this program's directory.
    pub program: Option<PathBuf>,
}

impl Setup {
    /// The specification of the Hansa cluster.
    #[must_use]
    pub fn spec(&self) -> Spec {
        Spec {
            round_trips: self.round_trips.clone(),
            engine: self.engine.clone(),
            history: self.history,
            program: self.program.clone(),
            ..Spec::new(self.layout)
        }
    }

    /// The time in which a region can hear from a majority of the regions, which is the lower bound for a strong
    /// operation. With two or three regions, it is the round trip to the nearest other region.
    #[must_use]
    pub fn limit(&self, region: usize) -> Duration {
        let (spec, regions) = (self.spec(), self.layout.regions);
        let round_trips = (0..regions).map(|other| spec.round_trip(region, other));
        let mut round_trips: Vec<Duration> = round_trips.collect();
        round_trips.sort_unstable();
        majority_time(&round_trips, regions).unwrap_or_default()
    }

    /// The round trips between all pairs, in the order (0, 1), (0, 2), (1, 2) and so on for three regions.
    #[must_use]
    pub fn pairs(&self) -> Vec<Duration> {
        let regions = self.layout.regions;
        let pairs = (0..regions).flat_map(|a| (a + 1..regions).map(move |b| (a, b)));
        pairs.map(|(a, b)| self.spec().round_trip(a, b)).collect()
    }
}

/// A running cluster of a database.
pub(super) enum Peer {
    Hansa(Box<HansaTarget>),
    Etcd(Box<EtcdTarget>),
    Redis(Box<redis::Servers>),
}

/// The client address of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeAddress {
    database: Database,
    region: String,
    address: SocketAddr,
    /// The address at which the region reaches the primary, if only the primary accepts writes.
    primary: Option<SocketAddr>,
}

impl Peer {
    /// Starts the cluster with its data in this directory, and waits until it serves requests.
    ///
    /// # Errors
    /// When it is not installed, or does not get ready.
    pub(super) async fn start(database: Database, setup: &Setup, folder: &Path) -> Result<Peer> {
        match database {
            Database::Hansa => {
                let spec = Spec {
                    folder: Some(folder.join(database.name())),
                    ..setup.spec()
                };
                let target = HansaTarget::start(spec).await?;
                Ok(Peer::Hansa(Box::new(target)))
            }
            Database::Etcd => {
                let options = EtcdOptions {
                    members: setup.layout.regions,
                    reads: Reads::Linearizable,
                    round_trips: setup.pairs(),
                };
                let mut peer = Peer::Etcd(Box::new(etcd::start(options).await?));
                match peer.settle().await {
                    Ok(()) => Ok(peer),
                    Err(error) => {
                        peer.stop().await;
                        Err(error)
                    }
                }
            }
            Database::Redis => {
                let servers = redis::Servers::start(setup, folder, SETTLE_WITHIN).await?;
                Ok(Peer::Redis(Box::new(servers)))
            }
        }
    }

    /// Waits until all nodes converge.
    ///
    /// # Errors
    /// When the nodes do not converge in time.
    pub(super) async fn settle(&mut self) -> Result<()> {
        let settled = match self {
            Peer::Hansa(target) => target.catch_up(SETTLE_WITHIN).await,
            Peer::Etcd(target) => target.catch_up(SETTLE_WITHIN).await,
            Peer::Redis(servers) => {
                let settled = servers.settle(SETTLE_WITHIN).await;
                return settled.context("the redis servers did not settle in time");
            }
        };
        let settled = settled.map_err(anyhow::Error::msg);
        settled
            .map(drop)
            .context("the cluster did not settle in time")
    }

    /// The nodes of a region.
    pub(super) fn doors(&self, setup: &Setup, region: usize) -> Vec<NodeAddress> {
        let spec = setup.spec();
        let nodes = (0..setup.layout.nodes()).filter(|it| setup.layout.region_of(*it) == region);
        let door = |node| {
            let (database, address, primary) = match self {
                Peer::Hansa(target) => {
                    let address = target.cluster().addresses(node).client;
                    (Database::Hansa, address, None)
                }
                Peer::Etcd(target) => (Database::Etcd, target.address(node), None),
                Peer::Redis(servers) => {
                    let (own, primary) = servers.addresses(region);
                    (Database::Redis, own, Some(primary))
                }
            };
            NodeAddress {
                database,
                region: spec.region_name(region),
                address,
                primary,
            }
        };
        nodes.map(door).collect()
    }

    /// The process ids of all nodes.
    pub(super) fn processes(&self) -> Vec<u32> {
        match self {
            Peer::Hansa(target) => target.cluster().process_ids(),
            Peer::Etcd(target) => target.process_ids(),
            Peer::Redis(servers) => servers.process_ids(),
        }
    }

    /// The current resource use of each node.
    pub(super) async fn usage(&mut self) -> Vec<Usage> {
        match self {
            Peer::Hansa(target) => target.usage().await,
            Peer::Etcd(target) => target.usage().await,
            Peer::Redis(servers) => servers.usage(),
        }
    }

    /// Stops the cluster. Returns a description of each process that exited unexpectedly or did not stop cleanly.
    pub(super) async fn stop(self) -> Vec<String> {
        match self {
            Peer::Hansa(target) => target.stop().await,
            Peer::Etcd(target) => target.stop().await,
            Peer::Redis(servers) => servers.stop().await,
        }
    }
}

/// A connection to one node. Clones share it.
#[derive(Clone)]
pub(super) enum Connection {
    Hansa(hansa_client::Client),
    Etcd(KvClient<Channel>),
    Redis(redis::RegionRoutes),
}

impl Connection {
    /// Connects. The connection stays on the runtime that awaits this call.
    ///
    /// # Errors
    /// When the node cannot be reached.
    pub(super) async fn open(door: &NodeAddress) -> Result<Connection> {
        let url = format!("http://{}", door.address);
        match door.database {
            Database::Hansa => {
                let built = hansa_client::Client::builder()
                    .region(&door.region)
                    .stay_in_region()
                    .endpoint(&door.region, url)
                    .connect_timeout(CONNECT_WITHIN)
                    .deadline(DEADLINE)
                    .build();
                Ok(Connection::Hansa(built.await?))
            }
            Database::Etcd => {
                let endpoint = Endpoint::from_shared(url)?.connect_timeout(CONNECT_WITHIN);
                let channel = endpoint.tcp_nodelay(true).connect().await;
                let channel = channel.context("an etcd member is not responding")?;
                Ok(Connection::Etcd(KvClient::new(channel)))
            }
            Database::Redis => {
                let primary = door.primary.unwrap_or(door.address);
                let ways = redis::RegionRoutes::open(door.address, primary, CONNECT_WITHIN).await;
                Ok(Connection::Redis(ways?))
            }
        }
    }

    /// Creates a separate client on this connection.
    pub(super) fn client(&self) -> LoadClient {
        match self {
            Connection::Hansa(client) => LoadClient::Hansa {
                client: client.clone(),
                session: client.session(),
            },
            Connection::Etcd(api) => LoadClient::Etcd(api.clone()),
            Connection::Redis(ways) => LoadClient::Redis(ways.client()),
        }
    }
}

/// One request of a load.
#[derive(Clone, Debug)]
pub(super) struct LoadRequest {
    pub(super) kind: Kind,
    pub(super) level: Level,
    pub(super) place: Place,
    /// The key's current value, which is also the value to write.
    pub(super) value: Bytes,
    /// The number of rows of a scan.
    pub(super) rows: u32,
}

/// One client.
pub(super) enum LoadClient {
    Hansa {
        client: hansa_client::Client,
        session: Session,
    },
    Etcd(KvClient<Channel>),
    Redis(redis::RedisClient),
}

impl LoadClient {
    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// The reason for the failure, as one word.
    pub(super) async fn ask(&mut self, asked: &LoadRequest) -> Result<(), String> {
        match self {
            LoadClient::Hansa { client, session } => ask_hansa(client, session, asked).await,
            LoadClient::Etcd(api) => {
                let answer = timeout(DEADLINE, ask_etcd(api, asked)).await;
                answer.unwrap_or_else(|_| Err("DEADLINE".to_owned()))
            }
            LoadClient::Redis(asker) => asker.ask(asked).await,
        }
    }
}

/// A call of the client, or of its session at level session.
macro_rules! call {
    ($client:expr, $session:expr, $asked:expr, $verb:ident($($with:expr),*)) => {
        match $asked.level {
            Level::Session => $session.$verb($($with),*).level(Consistency::Session),
            Level::Eventual => $client.$verb($($with),*).level(Consistency::Eventual),
            Level::Strong => $client.$verb($($with),*).level(Consistency::Strong),
        }
    };
}

async fn ask_hansa(
    client: &hansa_client::Client,
    session: &Session,
    asked: &LoadRequest,
) -> Result<(), String> {
    let Place { partition, sort } = &asked.place;
    let key = || Key::from((partition, sort));
    let value = asked.value.clone();
    match asked.kind {
        Kind::Get => done(call!(client, session, asked, get(REGISTERS, key()))).await,
        Kind::Put | Kind::Insert => {
            done(call!(client, session, asked, put(REGISTERS, key(), value))).await
        }
        Kind::Cas => {
            let expect = Expect::Value(value.clone());
            let call = client.cas(REGISTERS, key(), expect, Some(value));
            done(call).await
        }
        Kind::Incr => done(call!(client, session, asked, increment(COUNTERS, key(), 1))).await,
        Kind::Scan => {
            let all = Key::from((partition, ""));
            let call = call!(client, session, asked, scan_key(REGISTERS, all));
            done(call.page_size(asked.rows)).await
        }
        Kind::ReadModifyWrite => {
            done(call!(client, session, asked, get(REGISTERS, key()))).await?;
            done(call!(client, session, asked, put(REGISTERS, key(), value))).await
        }
    }
}

async fn done<R: 'static>(call: Call<R>) -> Result<(), String> {
    let answer = call.await;
    answer.map(drop).map_err(|error| error.reason().to_owned())
}

async fn ask_etcd(api: &mut KvClient<Channel>, asked: &LoadRequest) -> Result<(), String> {
    let Place { partition, sort } = &asked.place;
    let key = Bytes::from(format!("{partition}/{sort}"));
    let value = asked.value.clone();
    let put = PutRequest {
        key: key.clone(),
        value: value.clone(),
    };
    let get = RangeRequest {
        key: key.clone(),
        // etcd has no sessions, so only linearizable reads provide the session guarantees.
        serializable: asked.level == Level::Eventual,
        ..RangeRequest::default()
    };
    let answer = match asked.kind {
        Kind::Get => api.range(get).await.map(drop),
        Kind::Put | Kind::Insert => api.put(put).await.map(drop),
        Kind::Scan => {
            let page = RangeRequest {
                key: Bytes::from(format!("{partition}/")),
                // The byte after the separator ends the partition's range.
                range_end: Bytes::from(format!("{partition}0")),
                limit: asked.rows.into(),
                ..get
            };
            api.range(page).await.map(drop)
        }
        Kind::Cas => match api.txn(compare_and_set(key, value, put)).await {
            Ok(reply) if reply.get_ref().succeeded => Ok(()),
            Ok(_) => return Err("CONDITION_FAILED".to_owned()),
            Err(status) => Err(status),
        },
        Kind::ReadModifyWrite => match api.range(get).await {
            Ok(_) => api.put(put).await.map(drop),
            Err(status) => Err(status),
        },
        Kind::Incr => return Err("NOT_SUPPORTED".to_owned()),
    };
    answer.map_err(|status| format!("{:?}", status.code()))
}

pub(super) fn compare_and_set(key: Bytes, value: Bytes, put: PutRequest) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Value.into(),
            key,
            target_union: Some(TargetUnion::Value(value)),
        }],
        success: vec![RequestOp {
            request: Some(Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::mix::levels;

    fn setup(regions: usize, nodes_per_region: usize) -> Setup {
        Setup {
            history: true,
            layout: Layout {
                regions,
                nodes_per_region,
            },
            round_trips: BTreeMap::new(),
            engine: "fjall".to_owned(),
            program: None,
        }
    }

    #[test]
    fn the_limit_is_the_round_trip_to_a_majority_of_regions() {
        let limits = [0, 1, 2].map(|region| setup(3, 1).limit(region).as_millis());
        assert_eq!(limits, [90, 90, 150]);
        assert_eq!(setup(1, 3).limit(0), Duration::ZERO);
        assert_eq!(setup(2, 1).limit(1).as_millis(), 90);
        for regions in [5, 7] {
            assert_eq!(setup(regions, 1).limit(0).as_millis(), 120);
        }
        let pairs: Vec<u128> = setup(3, 1)
            .pairs()
            .iter()
            .map(Duration::as_millis)
            .collect();
        assert_eq!(pairs, [90, 150, 220]);
    }

    #[test]
    fn unsupported_features_are_rejected_by_name() {
        let check = |database: Database, setup: Setup, mix: &str, level: &str| {
            let mix = Mix::parse(mix).unwrap();
            let checked = database.check(&setup, &mix, &levels(level).unwrap());
            checked.err().map(|error| error.to_string())
        };
        let (hansa, etcd, redis) = (Database::Hansa, Database::Etcd, Database::Redis);
        assert_eq!(check(hansa, setup(4, 2), "incr", "strong"), None);
        assert_eq!(check(hansa, setup(3, 1), "e", "strong"), None);
        assert_eq!(check(etcd, setup(3, 1), "a", "strong"), None);
        for (database, setup, mix, part) in [
            (etcd, setup(3, 1), "incr", "no counters"),
            (etcd, setup(3, 3), "a", "one member"),
            (etcd, setup(4, 1), "a", "3, 5 or 7"),
            (redis, setup(3, 1), "e", "cannot scan keys in order"),
            (redis, setup(1, 1), "a", "at least 2 regions"),
            (redis, setup(3, 3), "a", "one server"),
        ] {
            let why = check(database, setup, mix, "strong").unwrap();
            assert!(why.contains(part), "{why}");
        }
    }
}
