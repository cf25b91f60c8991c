//! Measures the delay of the links on which transactions and their claims depend (`transaction/time_unit.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::key::{NodeId, RegionId, ShardId};
use crate::quorum::majority_time;
use crate::register::StrongValue;
use crate::transaction::{Call, TimeUnit};

use crate::replica::{Replica, Status};

impl Replica {
    /// The unit of time of the links from this node to a shard's nearest quorum.
    pub(super) fn time_unit(&self, now: Duration, shard: ShardId) -> TimeUnit {
        TimeUnit::new(self.quorum_round_trip(now, shard))
    }

    /// The longest unit that a request with a claim on this value can have. A claim does not name its node, so all voters count.
    pub(super) fn unit_of_claims(
        &self,
        now: Duration,
        shard: ShardId,
        value: &StrongValue,
    ) -> TimeUnit {
        if !value.has_claims() {
            return TimeUnit::MIN;
        }
        let voters = self.shards.get(&shard).map(|it| it.voters());
        let voters = voters.filter(|it| it.regions().len() > 1);
        let trip = |node: NodeId| self.peers.get(&node).filter(|it| it.reachable(now))?.quorum;
        let trips = voters
            .into_iter()
            .flat_map(|it| it.nodes())
            .filter_map(trip);
        trips
            .map(TimeUnit::new)
            .fold(self.time_unit(now, shard), TimeUnit::max)
    }
}

impl Call {
    /// Adds the speed of the node's links to a described call.
    pub fn measure_link(&mut self, status: &Status) {
        if self.region.is_none() {
            let units = self.quorums.iter().map(|it| unit_of_majority(it, status));
            self.unit = units.max().unwrap_or(TimeUnit::MIN);
        }
    }
}

/// The unit of the links to the nearest majority of these regions. It is the shortest unit if no majority is reachable.
fn unit_of_majority(regions: &BTreeSet<RegionId>, status: &Status) -> TimeUnit {
    let trip = |region: &RegionId| {
        let peers = status.peers.iter();
        let peers = peers.filter(|it| it.reachable && it.region == *region);
        match *region == status.region {
            true => Some(Duration::ZERO),
            false => peers.filter_map(|it| it.round_trip).min(),
        }
    };
    let mut trips: Vec<Duration> = regions.iter().filter_map(trip).collect();
    trips.sort_unstable();
    TimeUnit::new(majority_time(&trips, regions.len()).unwrap_or_default())
}
