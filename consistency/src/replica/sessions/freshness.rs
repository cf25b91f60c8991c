//! Bounds the staleness of a writer that this node cannot reach, but whose region has not sealed its logs.
//!
//! A node is *fresh* at a time if it has all writes that were acknowledged by then. A writer's heartbeats normally prove this. Without them,
//! this node still gets the writer's closed timestamp from other replicas (`relaying.rs`). That timestamp alone proves nothing about real
//! time, because the writer's clock may be ahead. The clocks of the writer's region supply the missing link:
//!
//! 1. An acknowledged entry is stored by a majority of the writer's region. Each of those replicas has advanced its clock to the entry's
//!    timestamp. A clock does not move back unless its node loses data, and only the clocks of nodes with confirmed logs count here.
//! 2. A heartbeat that echoes a heartbeat sent from here at time T was sent after T. Its clock is therefore at least the timestamp of every
//!    entry that its sender had stored by T. The same holds for the entries that this node had stored, because the sender has adopted this
//!    node's clock.
//! 3. Any two majorities overlap. Suppose that the writer's closed timestamp has reached such a clock value for each replica of a majority.
//!    It has then reached every entry that was acknowledged by T, so this node is fresh at T.
//!
//! The argument compares no wall clocks. A clock that is ahead only increases the bound.

use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, ShardId};
use crate::limits::CLOCK_SAMPLE_MS;
use crate::mutants::Mutant;
use crate::quorum::Committers;
use crate::replica::Replica;
use crate::replica::peer::Peer;

impl Replica {
    /// The replicas that commit a writer's entries, if their clocks can bound its staleness.
    fn freshness_sources(&self, shard: ShardId, writer: NodeId) -> Option<&Committers> {
        let committers = self.shards.get(&shard)?.placement.committers(writer);
        committers.filter(|_| !self.rules.broken(Mutant::FreshnessNotRelayed))
    }

    /// The latest local monotonic time at which this node was fresh for a writer, according to the clocks of the writer's region.
    pub(crate) fn relayed_fresh_at(&self, shard: ShardId, writer: NodeId) -> Option<Duration> {
        let sources = self.freshness_sources(shard, writer)?;
        let closed = match self.rules.broken(Mutant::FreshWithoutEntries) {
            true => Hlc(u64::MAX),
            false => self.closed_timestamp(shard, writer),
        };
        let of_peer = |node: NodeId| self.peers.get(&node)?.clock_samples.last_within(closed);
        let own = sources.nodes().filter_map(of_peer).max();
        sources.reached_value(|node| match node == self.me.node {
            true => own,
            false => of_peer(node),
        })
    }

    /// Whether a read that waits can meet a staleness bound without reaching a writer. That takes one round trip to get the clocks of the
    /// writer's region, and another to get a later closed timestamp.
    pub(super) fn may_relay_freshness(
        &self,
        now: Duration,
        shard: ShardId,
        writer: NodeId,
        wanted: Duration,
    ) -> bool {
        let responds_in_time = |peer: &Peer| {
            let least = (peer.round_trip() + Duration::from_millis(CLOCK_SAMPLE_MS)) * 2;
            peer.reachable(now) && peer.has_confirmed_logs() && least <= wanted
        };
        let counts = |node: NodeId| {
            node == self.me.node || self.peers.get(&node).is_some_and(responds_in_time)
        };
        self.freshness_sources(shard, writer)
            .is_some_and(|it| it.reached(counts))
    }
}
