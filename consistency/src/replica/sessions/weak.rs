//! Lets a strong request in a `strong_only` keyspace proceed without the writes in its session token.
//!
//! A strong request sees every chosen value and every committed transaction, whichever node has logged them. It waits for its token only
//! to absorb the session's *weak writes*, those below level `strong`. A keyspace that this replica knows as `strong_only` can have three
//! kinds of them:
//!
//! 1. Writes from before the keyspace became `strong_only`. The replica waits for a writer until it has the writer's entries up to the
//!    first heartbeat with that configuration version.
//! 2. Restored rows.
//! 3. Writes from after a change back to `strong_wins`, which the replica has not learned yet.
//!
//! The writer *marks* the last two kinds: every weak write to a `strong_only` keyspace, and every weak write that it logs before all peers
//! have reported a version that may have changed a keyspace back. A context holds the time of its newest marked write, and the request
//! waits only up to that time. The mark is dropped once all replicas have applied all writes up to it.
//!
//! Writes from before stored format 5 have no marks. The replica therefore also waits for a writer until it has the writer's entries up to
//! the first heartbeat that announces marks. After a migration, that is the writer's first heartbeat.
//!
//! A lost peer cannot report anything again, so the replica stores what its peers have reported.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::layout;
use crate::message::{Envelope, Message};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;
use crate::request::Request;
use crate::session::Context;

use super::dependencies::waits_as_strong;

/// The state that determines when a mark is set, and when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct WeakWrites {
    mixing: MixingProgress,
    /// `mixing` as it was last stored.
    stored: MixingProgress,
    /// The time up to which all nodes have applied all writes.
    applied: Hlc,
}

/// How far the peers have followed the changes of the keyspaces' `mixing`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct MixingProgress {
    /// The configuration version that the other fields describe.
    version: Option<u64>,
    /// The version since which each keyspace has been `strong_only` here.
    strong_only: BTreeMap<KeyspaceId, u64>,
    /// The newest version that may have changed a keyspace back, or 0 once all peers have reported it.
    relaxed: u64,
    /// The version and time of a heartbeat of each peer that marks its writes.
    heartbeats: BTreeMap<NodeId, (u64, Hlc)>,
}

impl Encode for MixingProgress {
    fn encode(&self, out: &mut Encoder) {
        out.option(self.version.as_ref());
        out.list(
            self.strong_only
                .iter()
                .map(|(id, since)| (u64::from(id.0), *since)),
        );
        out.number(self.relaxed);
        out.list(
            self.heartbeats
                .iter()
                .map(|(node, it)| (u64::from(node.0), *it)),
        );
    }
    fn decode(input: &mut Decoder) -> Decoded<MixingProgress> {
        let keyspace = |number| u16::try_from(number).ok().map(KeyspaceId);
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(MixingProgress {
            version: input.option()?,
            strong_only: BTreeMap::from_iter(input.map("strong-only keyspaces", keyspace)?),
            relaxed: input.number("version")?,
            heartbeats: BTreeMap::from_iter(input.map("heartbeats", node)?),
        })
    }
}

impl WeakWrites {
    /// Adopts the `strong_only` keyspaces of a configuration version.
    pub(crate) fn follow_mixing(&mut self, version: u64, strong_only: &BTreeSet<KeyspaceId>) {
        let mixing = &mut self.mixing;
        let has_skipped = mixing
            .version
            .replace(version)
            .is_none_or(|it| it + 1 < version);
        if has_skipped
            || mixing
                .strong_only
                .keys()
                .any(|it| !strong_only.contains(it))
        {
            mixing.relaxed = version;
        }
        if strong_only
            .iter()
            .any(|it| !mixing.strong_only.contains_key(it))
        {
            // A topology file can change a keyspace without a new version.
            mixing.heartbeats.retain(|_, it| it.0 < version);
        }
        let since = |id: &KeyspaceId| (*id, *mixing.strong_only.get(id).unwrap_or(&version));
        mixing.strong_only = strong_only.iter().map(since).collect();
    }

    pub(super) fn shorten(&self, context: &mut Context) {
        if context.weak_until() <= self.applied {
            context.clear_weak();
        }
    }
}

impl Replica {
    /// Loads what the peers have reported, unless the configuration has changed since it was stored.
    pub(crate) fn restore_mixing_progress(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let stored: MixingProgress = read_meta(reader, layout::MIXING)?.unwrap_or_default();
        if stored.version == Some(self.version()) && !self.is_lost() {
            self.sessions.weak.mixing = stored.clone();
        }
        self.sessions.weak.stored = stored;
        Ok(())
    }

    /// Stores what the peers have reported, if that has changed.
    pub(super) fn store_mixing_progress(&mut self, step: &mut Step<'_>) {
        let weak = &mut self.sessions.weak;
        if weak.stored != weak.mixing {
            weak.stored.clone_from(&weak.mixing);
            step.store(Family::Meta, layout::MIXING.into(), &weak.stored);
        }
    }

    /// Whether a weak write to a keyspace needs a mark.
    pub(super) fn marks_weak_writes(&self, keyspace: KeyspaceId) -> bool {
        let is_restore = self.barriers.is_strong_only(keyspace)
            && !self.rules.broken(Mutant::RestoredRowUnmarked);
        let is_unknown = self.sessions.weak.mixing.relaxed > 0
            && !self.rules.broken(Mutant::EarlyWeakWriteUnmarked);
        is_restore || is_unknown
    }

    /// Records the configuration version in a peer's heartbeat, and whether the peer marks its writes.
    pub(crate) fn note_peer_marks(&mut self, envelope: &Envelope) {
        if !matches!(envelope.message, Message::Heartbeat(_)) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&envelope.from) else {
            return;
        };
        let mixing = &mut self.sessions.weak.mixing;
        let newest = mixing.strong_only.values().max().copied().unwrap_or(0);
        let known = mixing.heartbeats.get(&envelope.from);
        if !envelope.marks_weak_writes {
            mixing.heartbeats.remove(&envelope.from);
        } else if known.is_none_or(|it| it.0 < newest.min(envelope.configuration)) {
            let heartbeat = (envelope.configuration, envelope.hlc);
            mixing.heartbeats.insert(envelope.from, heartbeat);
        }
        if peer.configuration.replace(envelope.configuration) < Some(envelope.configuration) {
            self.survey_weak_writes();
        }
    }

    /// Updates the configuration version and the time that all peers have reached.
    pub(crate) fn survey_weak_writes(&mut self) {
        let peers = self.peers.iter().filter(|it| !self.is_outdated(*it.0));
        let (mut version, mut applied) = (self.version(), self.applied_everywhere());
        for (_, peer) in peers {
            version = version.min(peer.configuration.unwrap_or(0));
            applied = applied.min(peer.applied.everywhere);
        }
        let weak = &mut self.sessions.weak;
        weak.applied = applied.unwrap_or_default();
        if version >= weak.mixing.relaxed {
            weak.mixing.relaxed = 0;
        }
    }

    /// Whether this replica has applied all of a peer's weak writes to a `strong_only` shard that have no mark.
    fn has_applied_unmarked_writes(&self, shard: ShardId, peer: NodeId) -> bool {
        let mixing = &self.sessions.weak.mixing;
        let since = mixing.strong_only.get(&shard.keyspace);
        let heartbeat = mixing.heartbeats.get(&peer);
        let heartbeat = heartbeat.filter(|it| since.is_some_and(|since| it.0 >= *since));
        let has_passed = |held| {
            heartbeat.is_some_and(|it| self.resolved_in(shard, held, &[peer]) >= it.1)
                || self.rules.broken(Mutant::StrongOnlyIgnoresBarrier)
        };
        self.shards.get(&shard).is_some_and(has_passed)
    }

    /// The time after which a request needs none of a writer's entries in a shard, whatever its session has seen.
    pub(super) fn needed_until(&self, request: &Request, shard: ShardId, writer: NodeId) -> Hlc {
        let needs_only_marked = waits_as_strong(request)
            && self.barriers.is_strong_only(shard.keyspace)
            && !self.is_regional(shard)
            && !self.rules.broken(Mutant::StrongOnlyWaitsForToken)
            && self.has_applied_unmarked_writes(shard, writer);
        match needs_only_marked {
            true => request.context.weak_until(),
            false => Hlc(u64::MAX),
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(MixingProgress);
