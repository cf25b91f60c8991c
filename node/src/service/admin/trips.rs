//! The round-trip times between other regions, as reported by their nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::limits::REGIONS_MAX;
use hansa_consistency::replica::Status;
use hansa_proto::v1;

use crate::settings::Names;

/// What each node said last.
#[derive(Debug, Default)]
pub(crate) struct Trips(Mutex<BTreeMap<NodeId, Vec<v1::PeerTrip>>>);

impl Trips {
    /// A node has told its own.
    pub(crate) fn heard(&self, from: NodeId, mut trips: Vec<v1::PeerTrip>) {
        trips.truncate(REGIONS_MAX);
        // A panic elsewhere leaves whole lists.
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.insert(from, trips);
    }

    /// The shortest from each region to each, but for the own one: those are its peers'. Of nodes that answer now.
    pub(in crate::service) fn between(
        &self,
        names: &Names,
        status: &Status,
    ) -> Vec<v1::RegionTrip> {
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut shortest: BTreeMap<(RegionId, RegionId), u64> = BTreeMap::new();
        let others = status
            .peers
            .iter()
            .filter(|it| it.reachable && it.region != status.region);
        for peer in others {
            for trip in heard.get(&peer.node).into_iter().flatten() {
                let to = u8::try_from(trip.region).map(RegionId);
                let Some(to) = to
                    .ok()
                    .filter(|to| *to != status.region && *to != peer.region)
                else {
                    continue;
                };
                let known = shortest.entry((peer.region, to)).or_insert(trip.rtt_us);
                *known = trip.rtt_us.min(*known);
            }
        }
        let named = |((from, to), rtt_us): ((RegionId, RegionId), u64)| v1::RegionTrip {
            from: names.region_name(from).to_owned(),
            to: names.region_name(to).to_owned(),
            rtt_us,
        };
        shortest.into_iter().map(named).collect()
    }
}
