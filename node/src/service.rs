//! Request handling, independent of the transport.
//!
//! This layer lies between the transports (`grpc/`, `http/`) and the *driver*, the thread that runs the core. It authorizes requests,
//! converts them to requests of the core, and builds the replies. It also implements features that are built on top of the core's
//! operations, such as named consumers and encryption per data subject.
//!
//! [`Service`] is the state that all handlers of one node share. Each directory below adds methods to `Service`, and most own
//! one of its fields. Handlers take and return the protobuf messages of `hansa.v1`, and fail with a [`Failure`], which each
//! transport converts to its own kind of error. `Service::execute` submits a request to the core, and
//! `Service::run_background_tasks` runs the periodic work.
//!
//! The topology can change at any time. A handler gets the current topology from `Service::names` and must not keep it
//! beyond one request.
//!
//! # Layers
//!
//! Each directory is a layer, and uses only the layers before it in this list. This file belongs to the first layer, and calls later
//! layers only to start their tasks and to reroute a request in `Service::execute`. `xtask/src/tidy/service.rs` enforces the order, and
//! lists the exceptions. To follow a client's request, start with `service/request.rs` and continue with `service/kv.rs`.
//!
//! 1. `service/base.rs`: the state and the helpers that all features share.
//! 2. `service/security.rs`: authorization, access rules, auditing and encryption.
//! 3. `service/proposals.rs`: proposing a change of the cluster's configuration.
//! 4. `service/sites.rs`: the link of an edge site to its hub.
//! 5. `service/indexes.rs`: secondary indexes.
//! 6. `service/restores.rs`: keyspaces that were restored in place of lost ones.
//! 7. `service/kv.rs`: reads and writes.
//! 8. `service/transactions.rs`: transactions across keys.
//! 9. `service/streams.rs`: change streams and named consumers.
//! 10. `service/hub.rs`: the hub's side of edge sites.
//! 11. `service/topology.rs`: changes to the topology and the default levels.
//! 12. `service/request.rs`: the steps that every request for data passes, such as admission and metrics.
//! 13. `service/admin.rs`: status, health, backups, repair and erasure.

pub(crate) mod admin;
pub(crate) mod base;
mod hub;
mod indexes;
pub(crate) mod kv;
mod proposals;
pub(crate) mod request;
mod restores;
pub(crate) mod security;
mod sites;
mod streams;
mod topology;
mod transactions;

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::future::Either;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::replica::Opened;
use hansa_consistency::request::{Applied, Reason, Reply, Request};
use hansa_proto::v1;
use tonic::Status;

use self::admin::AdminState;
use self::admin::health::NotServing;
use self::base::BaseState;
pub(crate) use self::base::join_wait::Awaited;
use self::base::join_wait::JoinWait;
use self::hub::SiteFindings;
use self::indexes::{IndexState, checked_row};
use self::kv::KvState;
use self::proposals::ProposalState;
use self::request::RequestState;
use self::security::{Safeguards, SecurityState};
use self::sites::Link;
use self::streams::StreamState;
pub(crate) use self::topology::Offer;
use self::topology::TopologyState;
use self::transactions::TransactionState;
use crate::defaults::DefaultLevels;
use crate::driver::DriverHandle;
use crate::failure::Failure;
use crate::limits::DEADLINE_GRACE;
use crate::metrics::Metrics;
use crate::settings::{LiveNames, Names};
use crate::traces::Traces;
use crate::wire::request_ids::hlc_for_client;

/// The state that all request handlers of one node share.
pub(crate) struct Service {
    /// Lets a handler that has only a reference start a task.
    this: Weak<Service>,
    names: LiveNames,
    pub(crate) node: NodeId,
    pub(crate) opened: Opened,
    pub(crate) driver: DriverHandle,
    pub(crate) metrics: Arc<Metrics>,
    started: Instant,
    join_wait: JoinWait,
    base: BaseState,
    requests: RequestState,
    kv: KvState,
    streams: StreamState,
    security: SecurityState,
    admin: AdminState,
    proposals: ProposalState,
    topology: TopologyState,
    transactions: TransactionState,
    indexes: IndexState,
    sites: SiteFindings,
    /// The link to the hub, if this node is an edge site.
    link: OnceLock<Arc<Link>>,
}

impl Service {
    /// Creates the handler state of `node`. `opened` describes how its store was opened.
    pub(crate) fn new(
        names: LiveNames,
        node: NodeId,
        opened: Opened,
        driver: DriverHandle,
        metrics: Arc<Metrics>,
        defaults: DefaultLevels,
        traces: Traces,
        slow_request: Duration,
        safeguards: Safeguards,
        awaited: Awaited,
    ) -> Arc<Service> {
        let admin = AdminState::new(&driver);
        let join_wait = JoinWait::new(defaults.dir(), &names.get(), node, awaited);
        let security = SecurityState::open(defaults.dir(), &names, node, &metrics, safeguards);
        let base = BaseState::new(defaults, &metrics);
        Arc::new_cyclic(|this| Service {
            this: Weak::clone(this),
            names,
            node,
            opened,
            driver,
            metrics,
            started: Instant::now(),
            join_wait,
            base,
            requests: RequestState::new(traces, slow_request),
            kv: KvState::new(),
            streams: StreamState::default(),
            security,
            admin,
            proposals: ProposalState::default(),
            topology: TopologyState::default(),
            transactions: TransactionState::default(),
            indexes: IndexState::default(),
            sites: SiteFindings::default(),
            link: OnceLock::new(),
        })
    }

    /// Runs all background tasks until the future is dropped.
    pub(crate) async fn run_background_tasks(self: Arc<Service>) {
        tokio::join!(
            Arc::clone(&self).keep_default_levels(),
            Arc::clone(&self).poll_rules(),
            Arc::clone(&self).confirm_rules_periodically(),
            Arc::clone(&self).write_audit_periodically(),
            Arc::clone(&self).run_members(),
            self.watch_consumers(),
            self.recover_transactions(),
            self.check_unique_indexes(),
            self.delete_stale_owner_rows(),
            self.purge_dropped_keyspaces(),
            self.log_lost_keyspaces(),
            self.sweep_subject_keys(),
            self.watch_sites(),
            self.allow_new_cluster_later(),
            Arc::clone(&self).run_link(),
        );
    }

    /// The current topology. An ID that is looked up in it, such as a keyspace's ID, keeps its meaning in all later topologies.
    pub(crate) fn names(&self) -> Arc<Names> {
        self.names.get()
    }

    /// The handle that follows the topology as it changes.
    pub(crate) fn live_names(&self) -> &LiveNames {
        &self.names
    }

    /// Whether this node is in a *witness* region, which stores rows and votes but does not serve clients.
    fn is_witness(&self, names: &Names) -> bool {
        names.is_witness(names.region_of(self.node))
    }

    /// Rejects a request if this node has not joined the cluster yet.
    fn check_joined(&self) -> Result<(), Failure> {
        match self.is_joining() {
            true => Err(Failure::rejected(
                Reason::NotHere,
                NotServing::Joining.to_string(),
            )),
            false => Ok(()),
        }
    }

    /// Rejects a client's request if this node is a witness, which only stores rows and votes.
    fn check_not_witness(&self, names: &Names) -> Result<(), Failure> {
        match self.is_witness(names) {
            true => Err(Failure::closed("a witness and does not serve clients")),
            false => Ok(()),
        }
    }

    /// Publishes a newer topology to the whole node. The keyspaces' default consistency levels are updated first, so that no request
    /// finds a new keyspace without a default level.
    pub(crate) fn publish_topology(&self, names: &Arc<Names>) {
        self.default_levels()
            .apply_topology(names, || now(&self.driver));
        self.names.publish(Arc::clone(names));
    }

    pub(crate) fn region(&self) -> RegionId {
        self.names().region_of(self.node)
    }

    /// Returns the point on the monotonic clock that is `time` from now.
    fn after(&self, time: Duration) -> Duration {
        self.driver.monotonic() + time
    }

    /// An owned handle of this state. The conversion cannot fail while a reference exists.
    fn shared(&self) -> Result<Arc<Service>, Failure> {
        let this = self.this.upgrade();
        this.ok_or_else(|| Failure::internal("internal error: the node's state was dropped"))
    }

    /// Runs work that may block on the disk in the blocking thread pool.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Service>,
        work: impl FnOnce(&Service) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let service = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&service)).await;
        done.map_err(|error| Failure::internal(error.to_string()))
    }

    /// Serves a request with the core. A write under a unique index becomes a transaction.
    fn execute(&self, request: Request) -> impl Future<Output = Result<Reply, Failure>> {
        match checked_row(&request) {
            Some(_) => Either::Left(self.write_strongly(request)),
            None => Either::Right(self.execute_as_planned(request)),
        }
    }

    /// Serves a request without consulting the unique indexes. At an edge site, the request must follow the rules of the link.
    async fn execute_as_planned(&self, request: Request) -> Result<Reply, Failure> {
        match self.link.get() {
            // Box this future, so that it does not enlarge the future of every request.
            Some(link) => Box::pin(self.execute_at_site(link, request)).await,
            None => self.submit(request).await,
        }
    }

    /// Submits a request to the driver. Fails shortly after the request's deadline even if the driver does not reply.
    async fn submit(&self, request: Request) -> Result<Reply, Failure> {
        self.check_joined()?;
        let late = match request.command.is_read() {
            true => Applied::No,
            false => Applied::Maybe,
        };
        let left = request.deadline.saturating_sub(self.driver.monotonic());
        let keyspace = request.command.shard().keyspace;
        let answer = self.driver.submit(request);
        match tokio::time::timeout(left + DEADLINE_GRACE, answer).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(refusal)) => {
                let refusal = self.name_lost_keyspace(keyspace, refusal);
                Err(Failure::from_refusal(self.names().cluster(), refusal))
            }
            Err(_) => Err(Failure::late(late)),
        }
    }

    /// A value of this node's hybrid logical clock that a client may use in a later request, such as in a request ID.
    pub(crate) fn hlc(&self) -> Hlc {
        hlc_for_client(now(&self.driver), self.node)
    }

    /// Converts a failure to the error message of a `Pipe` (a client's request stream). The message includes this node's clock.
    pub(crate) fn error(&self, failure: Failure) -> v1::Error {
        failure.into_error(self.hlc())
    }

    /// Converts a failure to the status of a unary call, which includes this node's clock.
    pub(crate) fn refusal(&self, failure: Failure) -> Status {
        failure.into_status(self.hlc())
    }
}

/// Reads a node's hybrid logical clock. The value in the driver's status lags slightly and is zero before the first event, so the wall
/// clock is used as a lower bound.
pub(crate) fn now(driver: &DriverHandle) -> Hlc {
    let wall = Hlc::from_ms(driver.now().wall_ms);
    driver.status().hlc.max(wall)
}
