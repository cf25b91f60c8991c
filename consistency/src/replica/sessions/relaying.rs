//! Gets the closed timestamp of an unreachable writer from a replica that can still reach it.
//!
//! A writer can be cut off from other regions but not from its own. Its region then does not seal its logs, so no replica vouches for it
//! (`vouching.rs`). The reply to a pull states the closed timestamps of all writers, but anti-entropy pulls only shards that lack entries.
//! An idle shard would therefore stop every change stream of its keyspace. Such shards are pulled once per second.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::{NodeId, ShardId};
use crate::mutants::Mutant;
use crate::quorum::is_majority;
use crate::replica::Replica;
use crate::replica::shard::Shard;
use crate::replica::step::Step;

impl Replica {
    /// Pulls each shard in which another replica may know a newer closed timestamp of an unreachable writer.
    pub(crate) fn pull_closed_timestamps(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let peers = self.peers.iter();
        let silent = peers.filter(|(node, it)| !it.reachable(now) && !self.is_outdated(**node));
        let mut sources: BTreeMap<ShardId, NodeId> = BTreeMap::new();
        for (writer, peer) in silent {
            for shard in peer.shared.iter().filter(|it| self.reads_shard(**it)) {
                let Some(held) = self.shards.get(shard) else {
                    continue;
                };
                let vouched = self.vouched_timestamp(*shard, *writer).unwrap_or_default();
                if held.placement.writers().contains(*writer)
                    && !held.is_closed(*writer)
                    && self.is_report_late(peer.known(*shard).hlc.max(vouched))
                    && let Some(source) = self.source_for(now, *shard, held, *writer)
                {
                    sources.entry(*shard).or_insert(source);
                }
            }
        }
        if !self.votes() || self.rules.broken(Mutant::ClosedTimestampNotRelayed) {
            return;
        }
        let mut pulls: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, source) in sources {
            pulls.entry(source).or_default().push(shard);
        }
        for (source, mut shards) in pulls {
            // The queue of pulls is bounded, so start with the shards that have waited longest.
            shards.sort_by_cached_key(|shard| {
                let writers = self
                    .shards
                    .get(shard)
                    .map(|it| it.placement.writers().nodes());
                writers.and_then(|it| it.map(|node| self.closed_timestamp(*shard, node)).min())
            });
            self.catch_up(step, source, shards.into_iter().map(|it| (it, 1)));
        }
    }

    /// Returns a replica that has reported a newer time than the writer's closed timestamp here. Without one, returns a replica of the
    /// writer's region if that region has a majority, because a writer that this majority cannot reach would have been sealed.
    fn source_for(
        &self,
        now: Duration,
        shard: ShardId,
        held: &Shard,
        writer: NodeId,
    ) -> Option<NodeId> {
        let (closed, stage) = (self.closed_timestamp(shard, writer), self.moves().since);
        let answers = |node: NodeId| self.peers.get(&node).is_some_and(|it| it.is_voting(now));
        let is_ahead = |node: &NodeId| {
            let peer = self.peers.get(node);
            peer.is_some_and(|it| it.applied.of(shard.keyspace, stage) > closed)
        };
        let readers = held.placement.readers();
        let neighbors = readers.regions().get(&self.topology.region_of(writer)?);
        let neighbors = neighbors.map_or(&[][..], Vec::as_slice);
        let ahead = readers.nodes().filter(|it| answers(*it)).filter(is_ahead);
        let best = ahead.min_by_key(|it| (!neighbors.contains(it), !self.is_near(*it)));
        best.or_else(|| {
            let has_majority = is_majority(neighbors, answers);
            let mut neighbors = neighbors.iter().copied();
            neighbors.find(|it| has_majority && answers(*it))
        })
    }
}
