//! The lowest layer: the state and the helpers that all features share.
//!
//! This file has the keyspaces' default levels, and reports whether this node accepts clients, holds a shard and has a working disk.
//! The other files are independent of each other, except that the reports use the connections:
//!
//! - `base/join_wait.rs`: the wait of an empty node until it has joined a cluster.
//! - `base/memory.rs`: the memory budget.
//! - `base/neighbours.rs`: the connections to peers.
//! - `base/reports.rs`: requesting the reports of peers.
//! - `base/lost.rs`: reporting keyspaces that lost their only voting replica.
//! - `base/merge.rs`: merging rows from a backup or an edge site.
//! - `base/backup_reads.rs`: the keyspaces that a continuous backup reads.

mod backup_reads;
pub(super) mod join_wait;
pub(super) mod lost;
mod memory;
pub(super) mod merge;
mod neighbours;
pub(crate) mod reports;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use hansa_consistency::configuration::{Moves, Placement};
use hansa_consistency::key::{KeyspaceId, ShardId};

use self::backup_reads::BackupReads;
use self::neighbours::Neighbours;
use self::reports::PeerReports;
use super::Service;
use crate::defaults::DefaultLevels;
use crate::driver::Budget;
use crate::failure::Failure;
use crate::greeting::Greeting;
use crate::limits::DISK_SILENT_MAX;
use crate::maintenance::{Compactions, ErasureRequests};
use crate::metrics::Metrics;
use crate::wire::{self, Target};

/// The part of a [`Service`] that all features share.
pub(super) struct BaseState {
    /// Each keyspace's default consistency level, for requests that do not specify a level.
    defaults: DefaultLevels,
    /// Set when the node is about to stop.
    pub(super) stopping: AtomicBool,
    /// Set while clients should use other nodes.
    pub(super) drained: AtomicBool,
    budget: Arc<Budget>,
    /// The state of the handshakes with peers, which records the stored formats (versions of the on-disk layout) that each node can read.
    /// The reference is weak because that state holds the store, which must close when the node stops.
    greeting: OnceLock<Weak<Greeting>>,
    neighbours: Neighbours,
    reports: PeerReports,
    backup_reads: BackupReads,
    /// Set if the node has a maintenance thread.
    compactions: OnceLock<Arc<Compactions>>,
}

impl BaseState {
    pub(super) fn new(defaults: DefaultLevels, metrics: &Metrics) -> BaseState {
        BaseState {
            defaults,
            stopping: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            budget: Budget::new(metrics.request_memory.clone()),
            greeting: OnceLock::new(),
            neighbours: Neighbours::default(),
            reports: PeerReports::default(),
            backup_reads: BackupReads::default(),
            compactions: OnceLock::new(),
        }
    }
}

impl Service {
    /// Sets the node's handshake state. Only the first call has an effect.
    pub(crate) fn set_greeting(&self, greeting: &Arc<Greeting>) {
        self.base.greeting.get_or_init(|| Arc::downgrade(greeting));
    }

    /// Returns the node's handshake state, or `None` if the peer port is not being served.
    pub(crate) fn greeting(&self) -> Option<Arc<Greeting>> {
        self.base.greeting.get().and_then(Weak::upgrade)
    }

    /// The stored format that this node writes, or 0 if the peer port is not being served. A request that needs a capability fails
    /// unless that capability is in this format.
    pub(super) fn stored_format(&self) -> u8 {
        self.greeting().map_or(0, |it| it.written_format())
    }

    pub(crate) fn default_levels(&self) -> &DefaultLevels {
        &self.base.defaults
    }

    /// Resolves a keyspace's name, and fills in its current default level.
    pub(super) fn target(&self, keyspace: &str) -> Result<Target, Failure> {
        let target = wire::target(&self.names(), keyspace)?;
        Ok(Target {
            default_level: self.base.defaults.of(target.id),
            ..target
        })
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.base.stopping.load(Ordering::Relaxed)
    }

    pub(super) fn is_drained(&self) -> bool {
        self.base.drained.load(Ordering::Relaxed)
    }

    /// Fails if the node is stopping or *drained* (told by an operator to serve no clients). Checked when a request arrives, and by
    /// waiting calls whenever that state changes.
    pub(super) fn check_accepts_clients(&self) -> Result<(), Failure> {
        let closed = [
            (&self.base.stopping, "stopping"),
            (&self.base.drained, "drained"),
        ];
        let closed = closed.iter().find(|it| it.0.load(Ordering::SeqCst));
        closed.map_or(Ok(()), |it| Err(Failure::closed(it.1)))
    }

    /// Whether this node holds a complete replica of a shard.
    pub(super) fn holds(&self, shard: ShardId) -> bool {
        let names = self.names();
        let none = Moves::default();
        let placement = Placement::of(names.topology(), names.moves().unwrap_or(&none), shard);
        placement.readers().contains(self.node) && !self.is_joining()
    }

    /// The shards of a keyspace that this node holds.
    pub(super) fn held_shards(&self, keyspace: KeyspaceId) -> impl Iterator<Item = ShardId> + '_ {
        let names = self.names();
        let topology = names.topology();
        let shards = topology
            .keyspace(keyspace)
            .map_or(0, |policy| policy.shards);
        let shards = (0..shards).map(move |index| ShardId { keyspace, index });
        shards.filter(|shard| self.holds(*shard))
    }

    /// Whether the disk has recently completed a sync, or had nothing to sync.
    pub(crate) fn disk_answers(&self) -> bool {
        // A node that wrote while its clock was ahead waits for the other clocks to catch up. It makes no periodic writes during that
        // wait, so its disk is idle and must not count as unresponsive.
        let waits = self.driver.status().clock_ahead > std::time::Duration::ZERO;
        waits || self.metrics.disk_silent_for() <= DISK_SILENT_MAX
    }

    /// Connects the handlers to the node's maintenance thread.
    pub(crate) fn set_compactions(&self, compactions: Arc<Compactions>) {
        let _ = self.base.compactions.set(compactions);
    }

    pub(super) fn compactions(&self) -> Result<&Arc<Compactions>, Failure> {
        let compactions = self.base.compactions.get();
        compactions.ok_or_else(|| Failure::not_served("this node does not compact its store"))
    }

    pub(super) fn erasure_requests(&self) -> Result<&ErasureRequests, Failure> {
        Ok(self.compactions()?.erasures())
    }
}
