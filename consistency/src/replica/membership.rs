//! Membership: keeps a replica correct while nodes restart, stop responding, lose their disks, join and leave.
//!
//! Replication and strong operations assume that an acceptor remembers every *vote* (every promise and every accepted value), that a writer
//! never reuses the position of a committed log entry, and that all nodes agree on the replicas of each shard. This module maintains those
//! conditions. `docs/internals/membership.md` gives an overview without code.
//!
//! # Terms
//!
//! - A *store* is the content of one node's data directory. A node can outlive its store, so the protocols distinguish the two. A *start*
//!   is one run of the node's process.
//! - A *holder* is a node that stores a shard. A *neighbour* is another holder in the same region.
//! - A node's state (`Standing`) is `Asking` while its peers confirm its store after startup, `Voting` in normal
//!   operation, or `Lost` while it recovers lost data.
//! - The *configuration* is the versioned cluster metadata, including the topology. See [`crate::configuration`].
//! - A *move* is a rebalancing: the migration of shards to the replicas of a new topology.
//! - A *seal* is a decision within one region about where one writer's logs end.
//! - A node *states* its logs by reporting their last positions in heartbeats. A *statement* is such a report.
//!
//! # Invariants
//!
//! - A node votes on a shard's rows only after a quorum of the shard's voters has confirmed its store, or after it has recovered the votes
//!   that it may have lost.
//! - A seal includes every committed entry of the writer.
//! - A store's configuration version only increases, and a node does not act on messages from a version that it does
//!   not know.
//! - During a move, the quorums of consecutive stages overlap.
//!
//! `Membership` contains the state of all these protocols. The rest of the replica accesses it only through methods.
//!
//! # Reading order
//!
//! 1. `membership/rejoin.rs`: the check at startup, and recovery after a lost disk or an eviction.
//! 2. `membership/seal.rs`: ending the logs of an unresponsive writer, and resuming them.
//! 3. `membership/reconfigure.rs`: deciding the next configuration, and the stages of a move.
//! 4. `membership/transfer.rs`: copying a shard's rows and votes, for both recovery and moves.
//! 5. `membership/migration.rs`: the way from the records of stored format 1, or from an empty store, to seals and a configuration.

mod migration;
#[cfg(feature = "mutants")]
mod mutants;
pub(super) mod reconfigure;
pub(super) mod rejoin;
pub(super) mod seal;
pub(super) mod transfer;

use std::sync::Arc;

use crate::clock::Hlc;
use crate::configuration::Configuration;
use crate::key::NodeId;
use crate::limits::CLOCK_RESERVE_MS;
use crate::message::Envelope;
use crate::mutants::Rules;
use crate::port::{Damaged, Reader};

use self::reconfigure::{absence, chain, moving};
use self::rejoin::{lost, partial, start, stores};
use super::pending::JobId;
use super::{Opened, Replica, Standing};

/// The state of the membership protocols, including this node's own state. The rest of the replica accesses it only through methods.
#[derive(Debug)]
pub(super) struct Membership {
    configuration: Option<Arc<Configuration>>,
    /// The newest stored format that all nodes have reported they can read.
    format: u64,
    deciding: chain::ConfigurationConsensus,
    sealer: seal::Sealer,
    /// Messages that were deferred because their sender has a configuration version that this node does not know yet.
    early: Vec<Envelope>,
    moving: moving::MigrationState,
    transfers: transfer::stage::Transfers,
    lost_histories: transfer::lost_history::LostHistories,
    silence: absence::UnresponsivePeers,
    standing: Standing,
    /// The *store sequence*, a counter that increases as the node writes, when the store was opened. If earlier starts ended before peers
    /// confirmed the store, this is the value from the first of those starts. A peer that saw a higher value proves that the store lost
    /// data.
    opened_sequence: u64,
    /// The stored start number that an earlier start had to raise, or 0.
    raised_start: u64,
    /// The highest store sequence that a peer has reported from an earlier start of this node.
    seen_by_peers: u64,
    /// Whether peers confirmed the store during the previous run, if there was one.
    previous_start_confirmed: bool,
    opened_newest: Hlc,
    /// Requests that wait until peers have confirmed the store, because only then does the node know where its own logs end.
    held_back: start::DeferredRequests,
    partial: partial::PartialConfirmation,
    /// The progress of recovery, if this node has lost data.
    loss: Option<lost::LossRecovery>,
    unrecoverable: lost::unrecoverable::UnrecoverableShards,
    evicted: stores::EvictionState,
    reported_evictions: migration::evictions::ReportedEvictions,
    rosters: migration::rosters::Rosters,
}

impl Membership {
    /// Builds the state at startup, taking the membership fields from `stored`.
    pub(super) fn open(
        stored: &mut start::StoredState,
        configuration: Option<Arc<Configuration>>,
        opened: Opened,
        rules: Rules,
        reader: &dyn Reader,
    ) -> Result<Membership, Damaged> {
        // The clock's bound is stored after all entries that are earlier by more than its reserve.
        let complete =
            Hlc::from_ms(stored.clock.ms().saturating_sub(CLOCK_RESERVE_MS + 1)).max(stored.newest);
        Ok(Membership {
            configuration,
            format: 0,
            sealer: seal::Sealer::default(),
            deciding: chain::ConfigurationConsensus::load(reader)?,
            early: Vec::new(),
            moving: std::mem::take(&mut stored.moving),
            transfers: transfer::stage::Transfers::default(),
            lost_histories: transfer::lost_history::LostHistories::load(reader)?,
            silence: absence::UnresponsivePeers::default(),
            standing: Standing::opened(stored.lost_since(opened), rules),
            opened_sequence: stored.sequence.min(stored.sure.sequence),
            raised_start: stored.raised_start,
            seen_by_peers: 0,
            previous_start_confirmed: stored.sure == start::VerifiedPrefix::ALL,
            opened_newest: stored.newest.min(stored.sure.newest),
            held_back: start::DeferredRequests::default(),
            partial: partial::PartialConfirmation::load(reader, stored.sequence, complete)?,
            loss: None,
            unrecoverable: lost::unrecoverable::UnrecoverableShards::load(reader)?,
            evicted: stores::EvictionState::default(),
            reported_evictions: migration::evictions::ReportedEvictions::default(),
            rosters: migration::rosters::Rosters::default(),
        })
    }

    pub(super) fn standing(&self) -> &Standing {
        &self.standing
    }

    /// The timestamp of this node's newest log entry when the store was opened. The store has all of the node's earlier entries, in every
    /// shard, because a store can lose only its most recent writes.
    pub(super) fn opened_newest(&self) -> Hlc {
        self.opened_newest
    }

    pub(super) fn rosters(&self) -> &migration::rosters::Rosters {
        &self.rosters
    }

    pub(super) fn moving(&self) -> &moving::MigrationState {
        &self.moving
    }

    pub(super) fn deciding(&self) -> &chain::ConfigurationConsensus {
        &self.deciding
    }

    /// Handles the restart of a peer: stops counting its acceptance of the proposed configuration, because it may have lost its disk.
    pub(super) fn on_peer_restart(&mut self, of: NodeId) {
        self.deciding.forget_acceptance(of);
    }

    /// Takes the messages that were deferred until a later configuration version.
    pub(super) fn take_early(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.early)
    }

    /// Defers a request until peers have confirmed the store, or until this node learns of a later rebalancing stage.
    pub(super) fn hold_back(&mut self, id: JobId) {
        self.held_back.jobs.insert(id);
    }

    /// Stops writes from waiting for the startup check. Only tests call this.
    pub(super) fn expect_no_answers(&mut self) {
        self.held_back.until = std::time::Duration::ZERO;
    }

    /// Removes a finished request from the deferred requests.
    pub(super) fn forget(&mut self, id: JobId) {
        self.held_back.jobs.remove(&id);
    }
}

impl Replica {
    /// Whether this node may vote in all shards, which requires that it remembers all its earlier votes.
    pub(crate) fn votes(&self) -> bool {
        self.membership.standing == Standing::Voting
    }

    /// Whether this node has lost data and has not finished recovering it.
    pub(crate) fn is_lost(&self) -> bool {
        self.membership.standing == Standing::Lost
    }
}
