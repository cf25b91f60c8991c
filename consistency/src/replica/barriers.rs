//! This replica's part in the barriers of keyspaces (`index/barrier.rs`).
//!
//! A barrier *rises* in the step in which the replica learns a configuration with new rules for a keyspace. Every message carries its
//! sender's configuration version, and a receiver learns that version first. A barrier therefore spreads with every exchange of messages.
//!
//! * The replica admits no further write under the earlier rules. A strong write names the catalog under which it was planned.
//! * `strong/barrier.rs` stops the earlier strong writes that are in progress, and settles those that were already accepted.
//! * A peer's first heartbeat behind the barrier is later than all of that peer's earlier weak writes. They have arrived once the peer's
//!   closed timestamp reaches the time of that heartbeat.
//!
//! This state exists only in memory. At startup, all barriers rise again with the stored configuration.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::indexes::is_unchecked;
use super::shard::Shard;
use crate::index::{BarrierReport, CatalogReader, ListedUnique};
use crate::key::{KeyspaceId, NodeId, Row, ShardId};
use crate::message::{Envelope, Message};
use crate::mutants::Mutant;
use crate::record::Entry;
use crate::register::intent::IntentStep;
use crate::request::{Command, Level, Refusal, Request};
use crate::topology::Mixing;

/// The barriers of all keyspaces.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    read_catalog: Option<CatalogReader>,
    /// The keyspaces that have had a unique index since startup.
    unique: BTreeMap<KeyspaceId, UniqueBarrier>,
    strong_only: BTreeSet<KeyspaceId>,
    /// The configuration version with which a barrier has last risen.
    newest: u64,
}

#[derive(Debug, Default)]
struct UniqueBarrier {
    /// The version with which the barrier rose. The rules can be older, because a replica may skip versions.
    since: u64,
    indexes: Vec<ListedUnique>,
}

impl Barriers {
    /// Whether a unique index covers a row. No index covers an internal row.
    pub(crate) fn covers(&self, row: &Row) -> bool {
        let barrier = self.unique.get(&row.shard().keyspace);
        let has_prefix = |it: &ListedUnique| {
            let parts = row.parts();
            parts.is_some_and(|parts| parts.partition.starts_with(&it.key_prefix))
        };
        barrier.is_some_and(|it| it.indexes.iter().any(has_prefix))
    }

    pub(crate) fn is_strong_only(&self, keyspace: KeyspaceId) -> bool {
        self.strong_only.contains(&keyspace)
    }

    /// The keyspaces with a unique index whose check has yet to end.
    pub(crate) fn checked_keyspaces(&self) -> impl Iterator<Item = KeyspaceId> {
        let is_checked = |it: &UniqueBarrier| it.indexes.iter().any(|it| it.is_checking);
        let checked = self.unique.iter().filter(move |it| is_checked(it.1));
        checked.map(|it| *it.0)
    }

    /// Whether a node with this configuration version may not know the unique indexes of a keyspace.
    pub(crate) fn is_outdated(&self, keyspace: KeyspaceId, version: u64) -> bool {
        let barrier = self.unique.get(&keyspace);
        barrier.is_some_and(|it| version < it.since)
    }

    /// Adopts the unique indexes of a version, and returns the keyspaces in which they have changed.
    fn adopt_unique(&mut self, version: u64, listed: &[ListedUnique]) -> Vec<KeyspaceId> {
        for index in listed {
            self.unique.entry(index.id.keyspace).or_default();
        }
        let mut risen = Vec::new();
        for (keyspace, barrier) in &mut self.unique {
            let of_keyspace = listed.iter().filter(|it| it.id.keyspace == *keyspace);
            let indexes: Vec<ListedUnique> = of_keyspace.cloned().collect();
            let ids = |all: &[ListedUnique]| all.iter().map(|it| it.id).collect::<BTreeSet<_>>();
            if ids(&indexes) != ids(&barrier.indexes) {
                barrier.since = version;
                risen.push(*keyspace);
            }
            barrier.indexes = indexes;
        }
        risen
    }
}

/// Whether a request depends on the unique indexes of its keyspace.
fn is_planned(request: &Request) -> bool {
    let row = match &request.command {
        Command::Put(row, _)
        | Command::Delete(row)
        | Command::CompareAndSet(row, ..)
        | Command::Touch(row) => row,
        Command::Intent(row, IntentStep::Prepare(it)) if it.write.is_some() => row,
        _ => return false,
    };
    request.level == Level::Strong && !row.is_internal()
}

impl Replica {
    /// Lets the replica find the unique indexes of each configuration. Call this directly after [`Replica::open`].
    pub fn read_catalogs_with(&mut self, reader: CatalogReader) {
        self.barriers.read_catalog = Some(reader);
        self.raise_barriers();
    }

    /// Adopts the rules of the current configuration, and returns the keyspaces whose unique indexes have changed.
    pub(crate) fn raise_barriers(&mut self) -> Vec<KeyspaceId> {
        let (version, reader) = (self.version(), self.barriers.read_catalog);
        let configuration = reader.zip(self.configuration());
        let listed = configuration.map_or_else(Vec::new, |(read, it)| read(it));
        let keyspaces = (0..).map(KeyspaceId).zip(&self.topology.keyspaces);
        let strong_only = keyspaces.filter(|it| it.1.mixing == Mixing::StrongOnly);
        let strong_only: BTreeSet<KeyspaceId> = strong_only.map(|it| it.0).collect();
        self.sessions.weak.follow_mixing(version, &strong_only);
        let barriers = &mut self.barriers;
        let risen = barriers.adopt_unique(version, &listed);
        if !risen.is_empty() || !strong_only.is_subset(&barriers.strong_only) {
            barriers.newest = version;
            for peer in self.peers.values_mut() {
                peer.passed_barriers_at = None;
            }
        }
        barriers.strong_only = strong_only;
        risen
    }

    /// Records the time at which a peer is first known to be behind all barriers.
    pub(crate) fn note_passed_barriers(&mut self, envelope: &Envelope) {
        if matches!(envelope.message, Message::Heartbeat(_))
            && envelope.configuration >= self.barriers.newest
            && let Some(peer) = self.peers.get_mut(&envelope.from)
        {
            peer.passed_barriers_at.get_or_insert(envelope.hlc);
        }
    }

    /// Rejects a strong write that was planned without the current unique indexes of its keyspace.
    pub(crate) fn check_plan(&self, request: &Request) -> Result<(), Refusal> {
        let keyspace = request.command.shard().keyspace;
        let is_outdated = self.barriers.is_outdated(keyspace, request.catalog)
            && is_planned(request)
            && !self.rules.broken(Mutant::OutdatedPlanAdmitted);
        match is_outdated {
            true => Err(Refusal::outdated_plan()),
            false => Ok(()),
        }
    }

    /// This replica's progress in the barrier of a keyspace. `None` unless the keyspace is `strong_only` here.
    pub fn barrier_report(&self, keyspace: KeyspaceId) -> Option<BarrierReport> {
        self.barriers.strong_only.get(&keyspace)?;
        let mut missing = BTreeSet::new();
        for (shard, held) in self.shards.range(ShardId::all_of(keyspace)) {
            let writers = held.placement.writers().nodes();
            missing.extend(writers.filter(|it| self.lacks_weak_writes(*shard, held, *it)));
        }
        Some(BarrierReport {
            version: self.version(),
            stage: self.moves().since,
            missing_writers: missing.into_iter().collect(),
            is_settled: self.is_settled(keyspace),
        })
    }

    /// Whether a writer may have a weak write from before the barrier that this replica has not applied.
    fn lacks_weak_writes(&self, shard: ShardId, held: &Shard, writer: NodeId) -> bool {
        if self.rules.broken(Mutant::BarrierIgnoresWeakWrites) || self.is_outdated(writer) {
            return false;
        }
        if writer == self.me.node {
            // After a seal, an uncommitted entry gets a new timestamp, so the time of an entry proves nothing.
            let mut entries = held.uncommitted.iter().map(|it| &it.1.entry);
            let is_weak = |entry: &Entry| entry.changes.iter().any(|it| is_unchecked(entry, it));
            return !self.votes() || entries.any(is_weak);
        }
        // A new replica serves no scan before it has copied the last entries of the old replicas.
        let passed_at = self.peers.get(&writer).and_then(|it| it.passed_barriers_at);
        !held.placement.is_learner(self.me.node)
            && passed_at.is_none_or(|it| self.resolved_in(shard, held, &[writer]) < it)
    }
}
