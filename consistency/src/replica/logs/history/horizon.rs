//! The horizon: the time before which a store that began empty has no change history.
//!
//! A store that is refilled from other replicas learns where the history of each log begins. If no other replica has the data, the logs
//! disappear without a trace, and a change stream that resumes from an old cursor would appear to have missed nothing. Cursors from before
//! the horizon are therefore rejected. Logs can disappear in two ways:
//!
//! - All nodes start again on empty disks, with the same cluster ID. The *cluster horizon* is the earliest startup of any node that
//!   this store knows of, so every cursor that the current cluster has issued is newer.
//! - The only replica of a shard loses its disk. The *shard horizon* is the first startup on the new disk.
//!
//! A new replica inherits both horizons before it serves readers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, ShardId};
use crate::layout;
use crate::port::{Damaged, Family, Reader};

use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;

/// An upper bound for the random amount that [`next_start`](crate::replica::next_start) adds to the time, in milliseconds.
const START_NUMBER_AHEAD_MS: u64 = 20;

/// The cluster horizon and the shard horizons, as they are stored. A horizon of [`Hlc::ZERO`] rejects no cursor.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Horizon {
    cluster: Hlc,
    shards: BTreeMap<ShardId, Hlc>,
}

/// The horizons of this store.
#[derive(Debug, Default)]
pub(super) struct Horizons {
    current: Horizon,
    stored: Horizon,
    /// Whether the store was empty at this startup. Cleared when the node learns that it has lost an earlier store.
    began_empty: bool,
}

impl Horizons {
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.current.shards.remove(&shard);
    }
}

/// A time just before the startup with this number. A start number is a wall clock time in nanoseconds plus a small random amount.
fn startup_time(start: u64) -> Hlc {
    let ms = Duration::from_nanos(start).as_millis() as u64;
    Hlc::from_ms(ms.saturating_sub(START_NUMBER_AHEAD_MS))
}

impl Replica {
    pub(super) fn restore_horizons(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let stored: Horizon = read_meta(reader, layout::HORIZON)?.unwrap_or_default();
        let empty_at = (self.store_sequence == 0).then(|| startup_time(self.me.start));
        let current = Horizon {
            cluster: empty_at.unwrap_or(stored.cluster),
            shards: stored.shards.clone(),
        };
        self.logs.history.horizons = Horizons {
            current,
            stored,
            began_empty: empty_at.is_some(),
        };
        Ok(())
    }

    fn cluster_horizon(&self) -> Hlc {
        let starts = self.peers.values().map(|it| it.seen().start);
        let startups = starts.filter(|it| *it > 0).map(startup_time);
        startups.fold(self.logs.history.horizons.current.cluster, Ord::min)
    }

    /// The time before which this store has no history of a keyspace.
    pub(crate) fn history_horizon(&self, keyspace: KeyspaceId) -> Hlc {
        let shards = &self.logs.history.horizons.current.shards;
        let horizons = shards.range(ShardId::all_of(keyspace)).map(|it| *it.1);
        horizons.fold(self.cluster_horizon(), Ord::max)
    }

    /// The time before which this store has no history of at least one of the selected shards.
    pub(super) fn latest_horizon(&self, is_selected: impl Fn(ShardId) -> bool) -> Hlc {
        let shards = self.logs.history.horizons.current.shards.iter();
        let horizons = shards.filter(|it| is_selected(*it.0)).map(|it| *it.1);
        horizons.fold(self.cluster_horizon(), Ord::max)
    }

    /// The cluster horizon and the shard horizon, for a new replica of the shard.
    pub(crate) fn horizons_of(&self, shard: ShardId) -> (Hlc, Hlc) {
        let own = self.logs.history.horizons.current.shards.get(&shard);
        (self.cluster_horizon(), own.copied().unwrap_or_default())
    }

    /// Adopts the horizons of a replica from which this node copies a shard's history.
    pub(crate) fn inherit_horizons(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        cluster: Hlc,
        of_shard: Hlc,
    ) {
        let current = &mut self.logs.history.horizons.current;
        current.cluster = current.cluster.min(cluster);
        if of_shard > Hlc::ZERO {
            let known = current.shards.entry(shard).or_default();
            *known = of_shard.max(*known);
        }
        self.update_horizons(step);
    }

    /// Updates the horizons with what this node has learned, and stores them if they have changed.
    pub(super) fn update_horizons(&mut self, step: &mut Step<'_>) {
        let (cluster, is_lost) = (self.cluster_horizon(), self.is_lost());
        let me = self.me.node;
        let horizons = &mut self.logs.history.horizons;
        horizons.current.cluster = cluster;
        if is_lost && !self.time.is_guess() && std::mem::take(&mut horizons.began_empty) {
            // This empty store replaces a lost one, so the cluster is older than the store by an unknown time. Its startup time is
            // therefore not a valid cluster horizon.
            horizons.current.cluster = Hlc::ZERO;
            for (shard, held) in &self.shards {
                if held.logs.is_empty() && held.holders().nodes().all(|it| it == me) {
                    horizons
                        .current
                        .shards
                        .insert(*shard, self.time.at_startup());
                }
            }
        }
        if horizons.current != horizons.stored {
            step.store(Family::Meta, layout::HORIZON.into(), &horizons.current);
            horizons.stored.clone_from(&horizons.current);
        }
    }
}

impl Encode for Horizon {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.cluster);
        out.list(self.shards.iter().map(|(shard, hlc)| (*shard, *hlc)));
    }
    fn decode(input: &mut Decoder) -> Decoded<Horizon> {
        let cluster = input.get()?;
        let shards: Vec<(ShardId, Hlc)> = input.list("shards")?;
        Ok(Horizon {
            cluster,
            shards: shards.into_iter().collect(),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Horizon);
