//! Starts, runs and stops a node. This module connects all other modules of the crate.
//!
//! Startup:
//!
//! 1. The listeners are bound, so that a port in use is reported before anything is changed.
//! 2. If the store has an old stored format, the node checks that no peer still runs with such a format (`peers/migration.rs`).
//! 3. The data directory is locked and checked ([`crate::open`]).
//! 4. The driver, the scrub, the RPC runtime, the links to the peers and the services start, in that order.
//!
//! Shutdown answers every request that the node has received, or reports it as not applied:
//!
//! 1. Health checks report `NOT_SERVING`. New requests from clients and peers are rejected as not applied.
//! 2. Requests in progress finish, within `DRAIN_WITHIN`.
//! 3. Pipes (the clients' request streams) end with a status that tells clients to resend their unanswered requests.
//!    Then the listeners close.
//! 4. The peers end their links to this node, so no more forwarded requests are in transit.
//! 5. The node sends its last replies and log entries, and ends its own links.
//! 6. The driver stops. Everything acknowledged is durable, and requests that are still open fail.
//! 7. The remaining connections are cut, the store is closed, and the directory is unlocked.
//!
//! A node restarts within its process in these cases. It shuts down as above but keeps its listening sockets, and its supervisor sees
//! no exit.
//!
//! - It learns that its region was evicted, and starts again with an empty store.
//! - It has no data and its topology file conflicts with the cluster's configuration.
//! - Its peers give the keyspaces of its topology file the defaults of an earlier release.
//! - A peer reveals that it has lost its disk and has formed a separate cluster from an outdated topology file.
//! - It has found damaged tables, which the next startup replaces.
//! - A write failed while its disk was full, and the disk has room again.
//!
//! The services run on their own async runtime. Ending that runtime closes every connection, so a client that keeps a
//! stream open cannot prevent the shutdown.
//!
//! Read this file first, then `server/rpc.rs` for that runtime, and `server/connections.rs` for connection limits and
//! TLS handshakes. `server/plaintext.rs` answers clients that lack TLS, and `server/probe.rs` checks a node from its own machine.
//!
//! The *driver* is the thread that runs the core, and the *scrub* verifies the store in the background. A region is *evicted* when an
//! operator decides to collect tombstones without it, so the stores of its nodes may hold rows that were deleted elsewhere.

mod connections;
mod plaintext;
pub(crate) mod probe;
mod rpc;

use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hansa_certs::CertsError;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::{Opened, Retention};
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::probe::probe;
use self::rpc::{Health, Rpc};
use crate::background::BackgroundThread;
use crate::certs::Certs;
use crate::configuration::{self, ConfigurationFollower};
use crate::defaults::{DefaultLevels, LEVELS_FILE};
use crate::driver::{
    self, Driver, DriverHandle, DriverParts, NextStart, Observer, PeerSender, Stuck,
};
use crate::format::OLDEST;
use crate::greeting::Greeting;
use crate::http::endpoint::StartEndpoint;
use crate::identity::Identity;
use crate::late::LateRowMerger;
use crate::limits::{DISK_FULL_RETRY, DRAIN_WITHIN, STATUS_INTERVAL};
use crate::maintenance::{self, Compactions};
use crate::metrics::Metrics;
use crate::open::heal::Healing;
use crate::open::renewal::Renewal;
use crate::open::{self, Node, OpenError, Plan};
use crate::peers::migration::older_peers;
use crate::peers::{Dialler, Outboxes, Peers};
use crate::scrub::{self, Healable, ScrubParts};
use crate::service::security::Safeguards;
use crate::service::{self, Awaited, Offer, Service};
use crate::settings::{
    HttpSettings, LiveNames, Names, Settings, SettingsError, StorageSettings, TopologySpec,
};
use crate::store::damage::DamagedTable;
use crate::store::directory::record_failure;
use crate::store::keyring::Keyring;
use crate::store::{Store, StoreError};
use crate::traces::Traces;

/// How long the driver may take to make everything acknowledged durable.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// How long shutdown waits for each kind of stream to end. This covers a round trip between regions. The wait takes the full time only
/// if a client or peer hangs.
const CLOSE_STREAMS_WITHIN: Duration = Duration::from_secs(1);

/// The reason why a node failed to start or stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A listener could not be bound. Nothing else was changed.
    #[error(
        "cannot listen on {address} for {what}: {source}; set `{field}` to another address, or stop the process that uses \
         this address"
    )]
    Listen {
        /// The listener's purpose.
        what: &'static str,
        /// The setting that has the address.
        field: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Certs(#[from] CertsError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The store needs a migration, but these peers still run with an old stored format.
    #[error(
        "this version must migrate the data directory to stored format {OLDEST}, but these nodes still run with an older format: \
         {}. The node did not start, and nothing was changed. Stop all nodes, and then start each with this version. To upgrade \
         without downtime, return this node to its earlier version, and upgrade one release at a time (docs/operate/upgrade.md)",
        .0.join(", ")
    )]
    OlderPeers(Vec<String>),
    /// A thread or a runtime could not be started, or a listener could not be used.
    #[error("{what}: {source}")]
    Start {
        /// The component that failed to start.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// A component of the node ended unexpectedly.
    #[error("{}", ended_message(.0))]
    Ended(&'static str),
    /// The node could not stop in time because the disk did not respond.
    #[error(transparent)]
    Stuck(#[from] Stuck),
}

/// The value of [`ServeError::Ended`] when the topology does not list this node.
const TOPOLOGY: &str = "the topology";

fn ended_message(part: &str) -> String {
    if part == TOPOLOGY {
        return "this node's name is not in the topology; set `node` to a name from the topology, or add the node \
                to the topology"
            .to_owned();
    }
    format!("{part} stopped unexpectedly; see the log for the cause")
}

fn start_error(what: &'static str) -> impl FnOnce(io::Error) -> ServeError {
    move |source| ServeError::Start { what, source }
}

fn bind(
    what: &'static str,
    field: &'static str,
    address: SocketAddr,
) -> Result<TcpListener, ServeError> {
    TcpListener::bind(address)
        .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
        .map_err(|source| ServeError::Listen {
            what,
            field,
            address,
            source,
        })
}

/// The bound sockets of a node. Their addresses are known, but no connection is served yet.
#[derive(Debug)]
pub struct Listeners {
    clients: TcpListener,
    peers: TcpListener,
    metrics: Option<TcpListener>,
    dynamodb: Option<(TcpListener, StartEndpoint)>,
}

impl Listeners {
    /// Binds the addresses of `settings`; port 0 lets the operating system choose.
    ///
    /// # Errors
    /// [`ServeError::Listen`], naming the address and the setting.
    pub fn open(settings: &Settings) -> Result<Listeners, ServeError> {
        Ok(Listeners {
            clients: bind("clients", "listen", settings.listen)?,
            peers: bind("peers", "peer_listen", settings.peer_listen)?,
            metrics: settings
                .metrics_listen
                .map(|address| bind("metrics", "metrics_listen", address))
                .transpose()?,
            dynamodb: None,
        })
    }

    /// Also binds `dynamodb_listen`, if it is set.
    ///
    /// # Errors
    /// [`ServeError::Listen`].
    pub fn open_dynamodb(
        &mut self,
        settings: &Settings,
        start: StartEndpoint,
    ) -> Result<(), ServeError> {
        if let Some(address) = settings.dynamodb_listen {
            self.dynamodb = Some((bind("the DynamoDB API", "dynamodb_listen", address)?, start));
        }
        Ok(())
    }

    /// Duplicates the sockets. They stay open until both copies are dropped.
    fn try_clone(&self) -> io::Result<Listeners> {
        let metrics = self.metrics.as_ref().map(TcpListener::try_clone);
        Ok(Listeners {
            clients: self.clients.try_clone()?,
            peers: self.peers.try_clone()?,
            metrics: metrics.transpose()?,
            dynamodb: match &self.dynamodb {
                Some((listener, start)) => Some((listener.try_clone()?, *start)),
                None => None,
            },
        })
    }

    /// The address to which clients connect.
    ///
    /// # Errors
    /// The operating system cannot report the address.
    pub fn client_address(&self) -> io::Result<SocketAddr> {
        self.clients.local_addr()
    }

    /// The address to which peers connect.
    ///
    /// # Errors
    /// The operating system cannot report the address.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        self.peers.local_addr()
    }

    /// The address of the metrics listener, if there is one.
    ///
    /// # Errors
    /// The operating system cannot report the address.
    pub fn metrics_address(&self) -> io::Result<Option<SocketAddr>> {
        self.metrics
            .as_ref()
            .map(TcpListener::local_addr)
            .transpose()
    }

    /// The address of the DynamoDB API, if it is bound.
    ///
    /// # Errors
    /// The operating system cannot report the address.
    pub fn dynamodb_address(&self) -> io::Result<Option<SocketAddr>> {
        let bound = self.dynamodb.as_ref();
        bound.map(|(listener, _)| listener.local_addr()).transpose()
    }
}

/// Serves until `shutdown` completes, then stops in bounded time. When this returns `Ok`, all acknowledged writes are durable and
/// the data directory is unlocked. If a compaction is still running after 5 s, the directory stays locked until the compaction or
/// the process ends.
///
/// # Errors
/// [`ServeError`] if startup fails, in which case no request was served, or if a component of the node fails later.
pub async fn run(
    settings: Settings,
    listeners: Listeners,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let settings = &settings;
    settings.check()?;
    if let (None, Some(listen)) = (&settings.certs, settings.exposed()) {
        tracing::warn!(%listen, "TLS is off, so anyone who can reach this port can read and write all data; see `hansa \
            certs` to set up certificates");
    }
    tokio::pin!(shutdown);
    let mut next = Some((listeners, Healing::IfHarmless));
    let mut certs: Option<Arc<Certs>> = None;
    while let Some(start) = next {
        let names = configuration::initial_names(settings)?;
        let me = names
            .node(&settings.node)
            .ok_or(ServeError::Ended(TOPOLOGY))?;
        let names = LiveNames::new(names);
        // When the node restarts within its process, reuse the loaded certificates. The files may have been replaced by invalid
        // ones, which the running node ignored but a fresh load would fail on.
        certs = match &certs {
            Some(loaded) => Some(loaded.reused_with(&names)),
            None => Certs::of(settings, &names)?,
        };
        next = serve_store(
            settings,
            certs.as_ref(),
            &names,
            me,
            start,
            shutdown.as_mut(),
        )
        .await?;
    }
    Ok(())
}

/// Fails if opening the data directory may migrate it while a peer still runs with an old stored format.
async fn check_migration(
    settings: &Settings,
    names: &Names,
    me: NodeId,
    certs: Option<&Arc<Certs>>,
) -> Result<(), ServeError> {
    let (dir, provider) = (settings.data_dir.clone(), settings.keys.clone());
    let may_be_due = move || open::migration::may_be_due(&dir, provider.as_ref());
    if matches!(tokio::task::spawn_blocking(may_be_due).await, Ok(false)) {
        return Ok(());
    }
    tracing::info!(
        "the store may need a migration; checking that no peer runs with an old stored format"
    );
    match older_peers(settings, names, me, certs.map(Arc::as_ref)).await {
        older if older.is_empty() => Ok(()),
        older => Err(ServeError::OlderPeers(older.into_iter().collect())),
    }
}

/// Why a node stops.
enum StopReason {
    /// The caller requested it.
    Requested,
    /// Its store is outdated, because its region was evicted.
    Outdated(Eviction),
    /// A peer's configuration replaces its topology file and its store.
    Offered(Offer),
    /// These tables are damaged, and the node restarts to replace them.
    Damaged(Vec<DamagedTable>),
    /// Its store has failed on a full disk, which has room again.
    SpaceFreed,
    /// This part of the node ended unexpectedly.
    Failed(&'static str),
}

impl StopReason {
    /// Logs the stop and notifies the supervisor. Returns whether the node restarts within its process.
    fn announce(&self, node: &str) -> bool {
        // Notify the supervisor only of a real stop and not of a restart, because a supervisor kills a process that announces its stop
        // and does not exit soon.
        match self {
            StopReason::Offered(Offer::EarlierDefaults { .. }) => tracing::info!(
                node,
                "restarting with the levels and replicas that the cluster's keyspaces already have"
            ),
            StopReason::Outdated(_) | StopReason::Offered(_) => {
                tracing::info!(node, "restarting with an empty store")
            }
            StopReason::Damaged(_) => tracing::warn!(node, "restarting to replace damaged files"),
            StopReason::SpaceFreed => {
                tracing::info!(node, "restarting, because the disk has room again")
            }
            StopReason::Requested | StopReason::Failed(_) => {
                tracing::info!(node, "stopping");
                notify_supervisor(NotifyState::Stopping);
                return false;
            }
        }
        true
    }
}

/// Starts the thread that compacts the store and erases data from it.
fn start_maintenance(
    settings: &Settings,
    store: &Arc<dyn Store>,
    keys: Option<Arc<Keyring>>,
    names: &LiveNames,
    me: NodeId,
    metrics: &Arc<Metrics>,
    compactions: &Arc<Compactions>,
) -> Result<BackgroundThread, ServeError> {
    let (metrics, requests) = (Arc::clone(metrics), Arc::clone(compactions));
    let report_size = move |bytes| metrics.set_store_bytes(bytes);
    let mut eraser = crate::residency::eraser(names, me);
    let erase = move |store: &dyn Store| {
        eraser(store);
        requests.erasures().serve(store);
    };
    let (store, compactions) = (Arc::clone(store), Arc::clone(compactions));
    maintenance::start(
        store,
        keys,
        &settings.data_dir,
        compactions,
        report_size,
        erase,
    )
    .map_err(start_error("starting maintenance"))
}

/// Does the work that the reason for stopping requires before the store closes. Returns how the next startup may heal the store.
async fn prepare_next_start(
    end: StopReason,
    settings: &Settings,
    store: &Arc<dyn Store>,
    me: NodeId,
    maintenance: &mut BackgroundThread,
) -> Result<Healing, ServeError> {
    match end {
        StopReason::Damaged(tables) => return Ok(Healing::Approved(tables)),
        StopReason::SpaceFreed => {}
        StopReason::Failed(part) => return Err(ServeError::Ended(part)),
        StopReason::Outdated(eviction) => {
            begin_renewal(settings, Arc::clone(store), me, eviction).await?
        }
        StopReason::Offered(offered) => take_offered(settings, Arc::clone(store), offered).await?,
        StopReason::Requested => {
            store.begin_close();
            let merged = timeout(STOP_WITHIN, maintenance.stop()).await;
            if merged.is_err() {
                tracing::warn!("compaction did not finish before the shutdown timeout");
            }
        }
    }
    Ok(Healing::IfHarmless)
}

/// Serves from the store in the data directory. If the node restarts, returns the inputs of its next startup.
async fn serve_store(
    settings: &Settings,
    certs: Option<&Arc<Certs>>,
    names: &LiveNames,
    me: NodeId,
    (listeners, healing): (Listeners, Healing),
    mut shutdown: impl Future<Output = ()> + Unpin,
) -> Result<Option<(Listeners, Healing)>, ServeError> {
    let storage = &settings.storage;
    check_migration(settings, &names.get(), me, certs).await?;
    let Some(node) =
        inspect_disk(storage, settings, names.get(), me, healing, &mut shutdown).await?
    else {
        notify_supervisor(NotifyState::Stopping);
        tracing::info!(
            node = settings.node,
            "stopped during startup, before serving any request"
        );
        return Ok(None);
    };
    // Variables drop in reverse order, so an early return closes the connections first and releases the lock last.
    let _lock = node.lock;
    let (opened, store) = (node.opened, Arc::clone(&node.store));
    let metrics = Arc::new(Metrics::new(names.clone(), me));
    // Read the store before the core runs, because the core of a single node stores the first configuration at once.
    let awaited = configuration::awaited(settings, &names.get(), &*store);
    let outboxes = Outboxes::new(names, me, Arc::clone(&metrics));
    let driver = driver::spawn(DriverParts {
        replica: node.replica,
        config: node.config,
        opened,
        store: node.store,
        sequence: node.sequence,
        next_start: next_start(node.identity, node.identity_path),
        outbound: Arc::clone(&outboxes) as Arc<dyn PeerSender>,
        observer: Arc::clone(&metrics) as Arc<dyn Observer>,
    })
    .map_err(start_error("starting the driver"))?;
    let compactions = Arc::<Compactions>::default();
    let keys = node.keys.clone();
    let mut maintenance =
        start_maintenance(settings, &store, keys, names, me, &metrics, &compactions)?;
    let sockets = listeners.try_clone();
    let sockets = sockets.map_err(start_error("duplicating the listening sockets"))?;
    let handle = driver.handle();
    if let Some(certs) = certs {
        certs.use_time_of(&handle);
    }
    if let Some(kept) = names.get().configuration() {
        handle.configured(Arc::clone(kept));
    }
    let (healable, found) = watch::channel(None);
    let mut scrub = scrub::start(ScrubParts {
        store: Arc::downgrade(&store),
        dir: settings.data_dir.clone(),
        period: storage.scrub_period,
        is_verified: node.is_verified,
        driver: handle.clone(),
        metrics: Arc::clone(&metrics),
        names: names.clone(),
        node: me,
        healable,
    })
    .map_err(start_error("starting the scrub"))?;
    let served = ServiceParts {
        file: settings.topology_file(),
        store: &store,
        keys: node.keys.as_ref(),
        settings,
        http: &settings.http,
        certs,
        names,
        me,
        opened,
        compactions,
    };
    let mut running = served
        .start(listeners, &handle, outboxes, metrics, awaited)
        .await?;
    let end = running
        .end(settings, &*store, &mut maintenance, found, shutdown)
        .await;
    // Keep the duplicated sockets only for a restart. Otherwise drop them now, so that connections are refused as soon as the listeners
    // close.
    let sockets = end.announce(&settings.node).then_some(sockets);
    running.stop(driver).await?;
    // The scrub stops after its current batch, so this times out only if the disk does not respond.
    let _ = timeout(STOP_WITHIN, scrub.stop()).await;
    let healing = prepare_next_start(end, settings, &store, me, &mut maintenance).await?;
    close(store).await;
    Ok(sockets.map(|it| (it, healing)))
}

/// Closes the store, after waiting for background reads that still hold it although their requests have ended.
async fn close(store: Arc<dyn Store>) {
    let only_holder = async {
        while Arc::strong_count(&store) > 1 {
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    };
    // Wait for the other references to be dropped. If one of them kept the store open, the next startup would report that the store is in
    // use.
    if timeout(STOP_WITHIN, only_holder).await.is_err() {
        tracing::warn!(
            "cannot close the store cleanly, because it is still in use; the next startup replays the journal"
        );
    }
    let _ = tokio::task::spawn_blocking(move || drop(store)).await;
}

/// Waits until a store that has failed on a full disk has room again. The store normally rejects writes before the disk is full, but
/// another program can use up the remaining space.
async fn space_freed(store: &dyn Store, dir: &Path) {
    let mut was_full = false;
    loop {
        tokio::time::sleep(DISK_FULL_RETRY).await;
        // Every write has checked the free space, so a healthy node needs no system call here.
        if !was_full && !store.is_poisoned() && store.shortage().is_none() {
            continue;
        }
        match store.room_for(0) {
            // Remember this even while the store seems to work. A flush that fails now shows only at the next write.
            Err(StoreError::Full { .. }) => was_full = true,
            // Record the failure before the restart, so that the next startup repairs incomplete files. The full disk may have had no
            // room for that record when the write failed.
            Ok(())
                if was_full
                    && store.is_poisoned()
                    && record_failure(&dir.join("store")).is_ok() =>
            {
                return;
            }
            _ => {}
        }
    }
}

/// Waits until the scrub has found damaged tables, and the node may replace them.
async fn tables_to_heal(
    service: &Service,
    store: &dyn Store,
    mut found: watch::Receiver<Option<Healable>>,
) -> Vec<DamagedTable> {
    loop {
        let healable = found.wait_for(Option::is_some).await.map(|it| it.clone());
        let Ok(Some(Healable {
            tables,
            shards,
            bytes,
        })) = healable
        else {
            return std::future::pending().await;
        };
        if service
            .try_to_take_healing_turn(&shards, store.room_for(bytes).is_ok())
            .await
        {
            return tables;
        }
    }
}

/// The inputs of the node's services.
struct ServiceParts<'a> {
    /// The contents of the node's topology file.
    file: TopologySpec,
    store: &'a Arc<dyn Store>,
    keys: Option<&'a Arc<Keyring>>,
    settings: &'a Settings,
    http: &'a HttpSettings,
    certs: Option<&'a Arc<Certs>>,
    names: &'a LiveNames,
    me: NodeId,
    opened: Opened,
    compactions: Arc<Compactions>,
}

/// The tasks that use the network.
struct NetworkTasks {
    service: Arc<Service>,
    reporter: Health,
    links: Peers,
    rpc: Rpc,
    handle: DriverHandle,
}

impl ServiceParts<'_> {
    async fn start(
        &self,
        listeners: Listeners,
        handle: &DriverHandle,
        outboxes: Arc<Outboxes>,
        metrics: Arc<Metrics>,
        awaited: Awaited,
    ) -> Result<NetworkTasks, ServeError> {
        let (names, me, opened) = (self.names.get(), self.me, self.opened);
        let greeting = Greeting::new(
            self.names.clone(),
            me,
            opened,
            Arc::clone(self.store),
            Arc::clone(&metrics),
            handle.clone(),
            self.settings.format_max,
        );
        let mut rpc = Rpc::start().map_err(start_error("starting the RPC runtime"))?;
        let service = self.service(handle, &metrics, self.traces(&rpc)?, awaited);
        // A node that waits to join starts to negotiate when its wait ends.
        if !service.is_joining() {
            greeting.start_negotiating();
        }
        if let Some(hub) = &self.settings.hub {
            service.become_site(hub, self.settings);
        }
        service.set_compactions(Arc::clone(&self.compactions));
        let follower = ConfigurationFollower {
            settings: self.settings.clone(),
            file: self.file.clone(),
            me,
            driver: handle.clone(),
            service: Arc::clone(&service),
            greeting: Arc::clone(&greeting),
            metrics: Arc::clone(&metrics),
            keys: self.keys.cloned(),
            versions: (names.version(), names.version()),
        };
        follower.start(&names, rpc.handle()).await;
        let dialler = Dialler {
            addresses: self.settings.dial.clone(),
            file: self.settings.topology.clone(),
            certs: self.certs.cloned(),
            outboxes,
            driver: handle.clone(),
            greeting: Arc::clone(&greeting),
            service: Arc::clone(&service),
        };
        let links = dialler.start(rpc.handle());
        let reporter = rpc
            .serve(
                listeners,
                &service,
                greeting,
                metrics,
                self.settings,
                self.http,
                self.certs,
            )
            .await?;
        let late = LateRowMerger {
            dir: self.settings.data_dir.clone(),
            engine: self.settings.engine,
            keys: self.keys.cloned(),
            cluster: names.cluster(),
            region: handle.status().region,
            service: Arc::clone(&service),
        };
        // The task handles are not needed, because both tasks end with the runtime.
        drop(rpc.handle().spawn(late.merge_all()));
        drop(
            rpc.handle()
                .spawn(Arc::clone(&service).run_background_tasks()),
        );
        let node = &self.settings.node;
        tracing::info!(node, start = opened.start, "serving");
        if let Some(why) = service.join_obstacle() {
            tracing::info!(node, "{why}");
        }
        notify_supervisor(NotifyState::Ready);
        Ok(NetworkTasks {
            service,
            reporter,
            links,
            rpc,
            handle: handle.clone(),
        })
    }

    fn service(
        &self,
        handle: &DriverHandle,
        metrics: &Arc<Metrics>,
        traces: Traces,
        awaited: Awaited,
    ) -> Arc<Service> {
        let kept = self.settings.data_dir.join(LEVELS_FILE);
        let defaults = DefaultLevels::open(self.names.get(), kept, || service::now(handle));
        let safeguards = Safeguards {
            certs: self.certs.cloned(),
            is_closed: self.certs.is_some_and(|it| !it.plain_links())
                || self.settings.exposed().is_none(),
            keys: self.keys.cloned(),
            engine: self.settings.engine,
        };
        let (names, metrics) = (self.names.clone(), Arc::clone(metrics));
        Service::new(
            names,
            self.me,
            self.opened,
            handle.clone(),
            metrics,
            defaults,
            traces,
            self.settings.slow_request,
            safeguards,
            awaited,
        )
    }

    /// Creates the exporter for trace spans, which is off by default.
    fn traces(&self, rpc: &Rpc) -> Result<Traces, ServeError> {
        let Some(endpoint) = &self.settings.traces else {
            return Ok(Traces::default());
        };
        let _on = rpc.handle().enter();
        let traces = Traces::to(endpoint, &self.names.get(), self.me);
        traces.map_err(|error| start_error("starting the trace exporter")(io::Error::other(error)))
    }
}

impl NetworkTasks {
    /// Waits until the node has to stop, and returns the reason.
    async fn end(
        &mut self,
        settings: &Settings,
        store: &dyn Store,
        maintenance: &mut BackgroundThread,
        found: watch::Receiver<Option<Healable>>,
        shutdown: impl Future<Output = ()>,
    ) -> StopReason {
        let anew = async {
            let fits = |it: &_| {
                let is_unused = configuration::holds_nothing(store).unwrap_or(false);
                let names_me = |names: Arc<Names>| {
                    names
                        .node(&settings.node)
                        .is_some_and(|it| names.takes_part(it))
                };
                is_unused && configuration::names_of(it, settings).is_ok_and(names_me)
            };
            let end = tokio::select! {
                eviction = self.handle.outdated() => StopReason::Outdated(eviction),
                Some(offered) = self.service.offered(fits) => StopReason::Offered(offered),
                tables = tables_to_heal(&self.service, store, found) => StopReason::Damaged(tables),
                () = space_freed(store, &settings.data_dir) => StopReason::SpaceFreed,
            };
            // The restart may move the store's files, so wait for any compaction to end first. That can take minutes, during which the
            // node keeps serving.
            maintenance.stop().await;
            end
        };
        tokio::select! {
            () = shutdown => StopReason::Requested,
            end = anew => end,
            () = self.handle.ended() => StopReason::Failed("the driver"),
            () = self.rpc.ended() => StopReason::Failed("a listener"),
        }
    }

    /// Stops the node, in the order that the module comment lists. A step that times out does not prevent the next one.
    async fn stop(self, driver: Driver) -> Result<(), Stuck> {
        self.reporter.stop().await;
        self.handle.begin_shutdown();
        let _ = timeout(DRAIN_WITHIN, self.service.requests_finished()).await;
        // End the Pipes before the connections. A connection closes only after the client has acknowledged the GOAWAY frame, and by
        // then the client has read the final status of each Pipe.
        let _ = timeout(CLOSE_STREAMS_WITHIN, self.service.pipes().close()).await;
        self.rpc.stop_accepting();
        let _ = timeout(CLOSE_STREAMS_WITHIN, self.service.incoming_links().close()).await;
        let send_last_messages = async {
            self.handle.flush().await;
            self.links.finish().await;
        };
        let _ = timeout(CLOSE_STREAMS_WITHIN, send_last_messages).await;
        self.links.stop().await;
        self.service.finish_traces().await;
        let stopped = driver.stop(STOP_WITHIN).await;
        self.rpc.stop().await;
        // An unresponsive disk must not block the shutdown.
        let _ = timeout(STOP_WITHIN, self.service.finish_audit()).await;
        stopped
    }
}

/// Notifies systemd, or any other supervisor that has passed an `sd_notify` socket to the process.
fn notify_supervisor(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot report the node's state to the service manager (sd_notify)");
    }
}

/// Writes the renewal file, which makes the next startup replace the outdated store (`open/renewal.rs`).
async fn begin_renewal(
    settings: &Settings,
    store: Arc<dyn Store>,
    me: NodeId,
    eviction: Eviction,
) -> Result<(), ServeError> {
    let dir = settings.data_dir.clone();
    let begin = move || Renewal::begin(&dir, &*store, me, eviction);
    let begun = tokio::task::spawn_blocking(begin).await;
    Ok(begun.map_err(|error| start_error("restarting with an empty store")(error.into()))??)
}

/// Makes the next startup use the peers' configuration and a new store, unless the store no longer qualifies for the offer.
async fn take_offered(
    settings: &Settings,
    store: Arc<dyn Store>,
    offer: Offer,
) -> Result<(), ServeError> {
    let dir = settings.data_dir.clone();
    let take = move || -> io::Result<()> {
        let has_served_alone = match offer {
            Offer::FileConflicts(theirs) => {
                if !configuration::begin_anew(&dir, &*store, &theirs)? {
                    tracing::error!(
                        "this node has data that was written with a topology different from the cluster's; export the data, then \
                         start the node with an empty data directory"
                    );
                }
                false
            }
            Offer::StoreReplaced(theirs) => configuration::abandon_store(&dir, &*store, &theirs)?,
            Offer::EarlierDefaults {
                count,
                changes_replicas,
            } => configuration::adopt_earlier_defaults(&dir, &*store, count, changes_replicas)?,
        };
        if has_served_alone {
            tracing::error!(
                "this node lost its data and started with an outdated topology file, so it ran as a separate cluster; it now \
                 recovers from its peers. Any writes that it accepted since then are not in the cluster, and stay in the newest \
                 quarantine-* directory; save them with `hansa salvage --from`, and update the topology file"
            );
        }
        Ok(())
    };
    let taken = tokio::task::spawn_blocking(take).await;
    let taken = taken.map_err(io::Error::from).flatten();
    taken.map_err(start_error(
        "adopting the cluster configuration from the peers",
    ))
}

/// Opens the data directory on a blocking thread. Returns `None` if the shutdown came first.
async fn inspect_disk(
    storage: &StorageSettings,
    settings: &Settings,
    names: Arc<Names>,
    me: NodeId,
    healing: Healing,
    shutdown: impl Future<Output = ()>,
) -> Result<Option<Node>, ServeError> {
    let (dir, engine, rebuild) = (settings.data_dir.clone(), settings.engine, settings.rebuild);
    let retention = Retention {
        bytes: settings.log_bytes,
        age: settings.log_age,
        history: settings.history,
        history_bytes: settings.history_bytes,
        ..Retention::default()
    };
    let (options, verification) = (storage.options(), storage.verification);
    tracing::info!(cache_bytes = options.cache_bytes, "opening the store");
    let provider = settings.keys.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&stop);
    let look = move || {
        let plan = Plan {
            dir: &dir,
            engine,
            options,
            names: &names,
            node: me,
            rebuild,
            retention,
        };
        open::open_with(plan, provider.as_ref(), verification, &healing, &told)
    };
    let mut looking = tokio::task::spawn_blocking(look);
    let looked = tokio::select! {
        looked = &mut looking => looked,
        () = shutdown => {
            stop.store(true, Ordering::Relaxed);
            // Wait, so that the directory is unlocked when this function returns.
            looking.await
        }
    };
    let stopped = stop.load(Ordering::Relaxed);
    match looked {
        Ok(Err(OpenError::Stopped)) => Ok(None),
        Ok(opened) => Ok(opened.map(|node| (!stopped).then_some(node))?),
        Err(error) => Err(start_error("opening the data directory")(error.into())),
    }
}

fn next_start(mut identity: Identity, path: PathBuf) -> NextStart {
    Box::new(move || identity.begin_start(&path).map_err(io::Error::other))
}
