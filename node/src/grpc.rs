//! What a node serves over gRPC: thin handlers that decode, check bounds, ask the driver and encode.
//!
//! | file | what |
//! | --- | --- |
//! | `serve` | the one way to data: what is asked, by whom, and what became of it |
//! | `gate`, `needs` | who gets through; what a request for data needs for that |
//! | `parts` | the part of a keyspace in which a key lives |
//! | `encrypted`, `erase` | values under their subjects' keys; the end of such a key |
//! | `kv` | reads and writes |
//! | `repeated` | request ids that do not say whether they are repeated |
//! | `scan` | pages of rows, of a key or of a whole keyspace |
//! | `changes` | what changed since a cursor |
//! | `consumers` | changes that are handed out until they are done |
//! | `overlap` | what two sets share |
//! | `pipe` | all of that over one stream |
//! | `closing` | the orderly end of Pipes and peer links at shutdown |
//! | `admin` | status, topology, digests; a demo's links |
//! | `topology`, `joining` | changes of the topology; nodes that wait for one |
//! | `security` | statements of residency, data keys |
//! | `audited` | what goes into the audit log |
//! | `deciding` | how the next version of the configuration comes about |
//! | `rules`, `documents` | the access rules; how they are changed, and come to every node |
//! | `format1` | default levels while there is no configuration |
//! | `defaults` | the level of requests that name none |
//! | `conflicts` | the conflict log, read |
//! | `backup` | shards read for a backup, and merged back in |
//! | `peer` | the receiving end of the links between nodes |
//! | `health` | which levels can be served now |
//! | `trips` | round trips between other regions |
//! | `heard` | what peers tell of their rules and audit logs |
//! | `hot` | the keys that clients ask for most |
//! | `wishes` | reads at the best of several levels |
//! | `slow` | what is logged of slow requests |
//! | `wire` | wire messages and core types, both ways |
//! | `status` | refusals; the only file that names gRPC codes |

pub mod admin;
mod audited;
pub mod backup;
mod bundle;
mod changes;
pub(crate) mod closing;
mod conflicts;
mod consumers;
mod deciding;
mod defaults;
mod documents;
mod encrypted;
mod erase;
mod eviction;
mod format1;
mod gate;
pub mod health;
mod heard;
mod hot;
mod joining;
mod kv;
mod needs;
mod overlap;
mod parts;
pub mod peer;
mod pipe;
mod repair;
mod repeated;
mod rules;
mod scan;
mod security;
pub(crate) mod serve;
mod slow;
pub mod status;
mod topology;
mod trips;
pub mod wire;
mod wishes;

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::response::Response;
use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::replica::Opened;
use hansa_consistency::request::{Applied, Reason, Reply, Request};
use hansa_proto::v1;
use hansa_proto::v1::admin_server::AdminServer;
use hansa_proto::v1::cluster_server::ClusterServer;
use hansa_proto::v1::kv_server::KvServer;
use hansa_proto::v1::peer_server::PeerServer;
use hansa_proto::v1::security_server::SecurityServer;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::service::Routes;
use tonic_health::pb::health_server::{Health, HealthServer};

use self::health::Pulse;
use self::heard::Heard;
use self::hot::HotKeys;
use self::slow::SlowLog;
use self::status::Failure;
use self::trips::Trips;
use crate::access::{Access, Rules};
use crate::audit::Audit;
use crate::certs::Certs;
use crate::defaults::DefaultLevels;
use crate::driver::DriverHandle;
use crate::greeting::Greeting;
use crate::limits::{
    BACKUP_CALLS_MAX, DEADLINE_GRACE, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, SUBJECT_KEY_LEASE,
};
use crate::metrics::Metrics;
use crate::residency::Border;
use crate::settings::{Derived, LiveNames, Names};
use crate::store::Engine;
use crate::store::keyring::Keyring;
use crate::subjects::Remembered;
use crate::traces::Traces;

/// What the services of one node share.
pub struct Edge {
    names: LiveNames,
    /// The newest one that the names and default levels follow.
    configuration: watch::Sender<Option<Arc<Configuration>>>,
    /// Held while a change of it is proposed: the core takes one at a time.
    change_turn: tokio::sync::Mutex<()>,
    /// A peer's configuration that numbers things otherwise than this node's file.
    offered: watch::Sender<Option<Arc<Configuration>>>,
    /// Knows which formats the nodes read. Weak, since it holds the store, which has to close when the node stops.
    greeting: OnceLock<Weak<Greeting>>,
    node: NodeId,
    opened: Opened,
    driver: DriverHandle,
    metrics: Arc<Metrics>,
    started: Instant,
    pulse: Pulse,
    /// The level of requests that name none.
    defaults: DefaultLevels,
    /// Set when the node is about to stop.
    stopping: AtomicBool,
    /// Set as long as clients are to ask other nodes.
    drained: AtomicBool,
    joining: joining::Joining,
    /// Requests of clients under way.
    serving: AtomicUsize,
    /// The open Pipes of clients.
    pub(crate) pipes: closing::Streams,
    /// The links that peers have opened to this node.
    pub(crate) incoming_links: closing::Streams,
    /// Of the unary batches; a `Pipe` has its own.
    batch_room: kv::BatchRoom,
    /// Held by the digest that is being computed.
    digest_turn: tokio::sync::Mutex<()>,
    /// Of shards read and pages merged for backups.
    backup_room: Arc<Semaphore>,
    following: changes::Following,
    members: consumers::Members,
    slow: SlowLog,
    traces: Traces,
    hot: HotKeys,
    trips: Trips,
    safeguards: Safeguards,
    access: Access,
    /// Where there are certificates.
    audit: Option<Audit>,
    border: Derived<Border>,
    heard: Heard,
    subject_keys: Remembered,
}

/// What protects a node; by default nothing.
#[derive(Default)]
pub(crate) struct Safeguards {
    pub(crate) certs: Option<Arc<Certs>>,
    /// Whether it speaks plain text with no other machine.
    pub(crate) is_closed: bool,
    /// Where its store is encrypted.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// That of the store.
    pub(crate) engine: Engine,
    /// Whether it has no data and waits for a configuration that names it. By its file alone it would begin a cluster of its own.
    pub(crate) is_joining: bool,
}

impl Edge {
    /// The edge of node `node`, which was opened as `opened` says.
    pub fn new(
        names: Arc<Names>,
        node: NodeId,
        opened: Opened,
        driver: DriverHandle,
        metrics: Arc<Metrics>,
        defaults: DefaultLevels,
        traces: Traces,
    ) -> Arc<Edge> {
        Edge::guarded(
            LiveNames::new(names),
            (node, opened),
            driver,
            metrics,
            defaults,
            traces,
            Safeguards::default(),
        )
    }

    /// The same with certificates or keys.
    pub(crate) fn guarded(
        names: LiveNames,
        (node, opened): (NodeId, Opened),
        driver: DriverHandle,
        metrics: Arc<Metrics>,
        defaults: DefaultLevels,
        traces: Traces,
        safeguards: Safeguards,
    ) -> Arc<Edge> {
        let audit = |_| Audit::new(defaults.dir(), names.clone(), node, Arc::clone(&metrics));
        let pulse = Pulse::new(driver.status(), Instant::now());
        Arc::new(Edge {
            audit: safeguards.certs.as_ref().map(audit),
            access: Access::open(names.clone(), node, defaults.dir().join("access")),
            border: Border::live(&names, node, Arc::clone(&metrics)),
            safeguards,
            heard: Heard::default(),
            subject_keys: Remembered::default(),
            names,
            configuration: watch::Sender::default(),
            change_turn: tokio::sync::Mutex::default(),
            offered: watch::Sender::default(),
            greeting: OnceLock::new(),
            node,
            opened,
            driver,
            metrics,
            started: Instant::now(),
            pulse,
            defaults,
            stopping: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            joining: joining::Joining::default(),
            serving: AtomicUsize::new(0),
            pipes: closing::Streams::default(),
            incoming_links: closing::Streams::default(),
            batch_room: kv::BatchRoom::default(),
            digest_turn: tokio::sync::Mutex::default(),
            backup_room: Arc::new(Semaphore::new(BACKUP_CALLS_MAX)),
            following: changes::Following::default(),
            members: consumers::Members::default(),
            slow: SlowLog::default(),
            traces,
            hot: HotKeys::new(Instant::now()),
            trips: Trips::default(),
        })
    }

    /// All that the edge does by itself, until the future is dropped.
    pub(crate) async fn keep(self: Arc<Edge>) {
        let forget_keys = async {
            while self.safeguards.keys.is_some() {
                tokio::time::sleep(SUBJECT_KEY_LEASE).await;
                self.subject_keys.sweep(self.driver.now().monotonic);
            }
        };
        tokio::join!(
            Arc::clone(&self).keep_default_levels(),
            Arc::clone(&self).keep_levels_of_format_1(),
            Arc::clone(&self).keep_document::<Rules>(),
            Arc::clone(&self).keep_rules_confirmed(),
            Arc::clone(&self).keep_audit(),
            Arc::clone(&self).keep_members(),
            self.watch_consumers(),
            self.keep_purging(),
            self.log_lost_keyspaces(),
            forget_keys,
        );
    }

    /// The topology as it is now. Numbers mean the same in all later ones.
    pub(crate) fn names(&self) -> Arc<Names> {
        self.names.get()
    }

    /// The handle that follows the topology as it changes.
    pub(crate) fn live_names(&self) -> &LiveNames {
        &self.names
    }

    /// Whether this node waits to be told a configuration that names it.
    pub(crate) fn is_joining(&self) -> bool {
        self.safeguards.is_joining
    }

    /// Whether this node is of a region that serves no client.
    fn is_witness(&self, names: &Names) -> bool {
        names.is_witness(names.region_of(self.node))
    }

    fn border(&self) -> Arc<Border> {
        self.border.get()
    }

    /// Publishes a newer topology to the whole node. Default levels are updated first, so that no request finds a new keyspace
    /// without its level.
    pub(crate) fn go_by(&self, names: &Arc<Names>) {
        self.defaults.go_by(names, || now(&self.driver));
        self.names.publish(Arc::clone(names));
    }

    fn region(&self) -> RegionId {
        self.names().region_of(self.node)
    }

    /// A deadline so long from now.
    fn after(&self, time: Duration) -> Duration {
        self.driver.now().monotonic + time
    }

    /// Does something that may wait for a disk, on a thread that may.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Edge>,
        work: impl FnOnce(&Edge) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let edge = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&edge)).await;
        done.map_err(|error| Failure::internal(error.to_string()))
    }

    /// An outcome as a unary call says it.
    fn answer<T>(&self, outcome: Result<T, Failure>) -> Result<tonic::Response<T>, Status> {
        outcome
            .map(tonic::Response::new)
            .map_err(|failure| self.refusal(failure))
    }

    /// Asks the driver, and ends at the request's deadline even when the driver does not.
    async fn ask(&self, request: Request) -> Result<Reply, Failure> {
        if self.is_joining() {
            return Err(Failure::refused(
                Reason::NotHere,
                health::Down::Joining.to_string(),
            ));
        }
        let late = match request.command.is_read() {
            true => Applied::No,
            false => Applied::Maybe,
        };
        let left = request.deadline.saturating_sub(self.driver.now().monotonic);
        let keyspace = request.command.shard().keyspace;
        let answer = self.driver.request(request);
        match tokio::time::timeout(left + DEADLINE_GRACE, answer).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(refusal)) => {
                let refusal = self.name_lost_keyspace(keyspace, refusal);
                Err(Failure::of(self.names().cluster(), refusal))
            }
            Err(_) => Err(Failure::late(late)),
        }
    }

    /// Sends what is left to say of traced requests.
    pub async fn finish_traces(self: &Arc<Edge>) {
        // A panic in there is told by itself, and nothing depends on it.
        let _ = self.blocking(|edge| edge.traces.finish()).await;
    }

    /// A value of this node's hybrid clock that a client may name later.
    fn hlc(&self) -> Hlc {
        repeated::told(now(&self.driver), self.node)
    }

    /// A failure as a Pipe says it, with this node's clock.
    pub(crate) fn error(&self, failure: Failure) -> v1::Error {
        failure.into_error(self.hlc())
    }

    /// A failure as a unary call says it, with this node's clock.
    fn refusal(&self, failure: Failure) -> Status {
        failure.into_status(self.hlc())
    }
}

/// A node's hybrid clock. The published one is a little old, and zero before the first event: the wall clock is what it would read now.
pub(crate) fn now(driver: &DriverHandle) -> Hlc {
    let wall = Hlc::from_ms(driver.now().wall_ms);
    driver.status().hlc.max(wall)
}

/// Everything served to clients on one port.
///
/// # Errors
/// When the descriptors for server reflection are damaged, which a build of this crate can not bring about.
pub fn client_routes<H: Health>(
    edge: &Arc<Edge>,
    health: HealthServer<H>,
    reflection: bool,
) -> Result<Routes, tonic_reflection::server::Error> {
    let kv = KvServer::new(kv::KvService::new(Arc::clone(edge)))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let admin = AdminServer::new(admin::NodeAdmin::new(Arc::clone(edge)));
    let security = SecurityServer::new(security::NodeSecurity {
        edge: Arc::clone(edge),
    });
    let ours = Routes::new(kv)
        .add_service(admin)
        .add_service(security)
        .add_service(ClusterServer::new(topology::NodeCluster {
            edge: Arc::clone(edge),
        }))
        .into_axum_router();
    let ours = ours.route_layer(from_fn_with_state(Arc::clone(edge), gate::gate));
    let mut routes = Routes::from(ours.layer(map_response_with_state(Arc::clone(edge), explained)))
        .add_service(health);
    if reflection {
        // Both versions: old clients know v1alpha only.
        let described = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(hansa_proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        routes = routes
            .add_service(described().build_v1()?)
            .add_service(described().build_v1alpha()?);
    }
    Ok(routes)
}

/// Gives a request that the transport refused unread the details every refusal has.
async fn explained(State(edge): State<Arc<Edge>>, response: Response) -> Response {
    let status = Status::from_header_map(response.headers());
    match status.as_ref().and_then(status::unreadable) {
        Some(failure) => edge.refusal(failure).into_http(),
        None => response,
    }
}

/// Everything served to the other nodes, on a port of its own. `greeting` is what this node says first.
pub fn peer_routes(edge: &Arc<Edge>, greeting: Arc<Greeting>) -> Routes {
    edge.greeting.get_or_init(|| Arc::downgrade(&greeting));
    let peer = PeerServer::new(peer::PeerService::new(Arc::clone(edge), greeting))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    Routes::new(peer)
}

/// The time a caller gives a unary call, from its `grpc-timeout` header; `None` when it gives none.
fn transport_deadline(metadata: &tonic::metadata::MetadataMap) -> Option<Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
pub(crate) mod tests;
