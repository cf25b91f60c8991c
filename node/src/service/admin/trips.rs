//! The round-trip times between other regions, as reported by their nodes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::limits::REGIONS_MAX;
use hansa_consistency::replica::Status;
use hansa_proto::v1;

use crate::lock::lock;
use crate::settings::Names;

/// The latest report of each node.
#[derive(Debug, Default)]
pub(crate) struct Trips(Mutex<BTreeMap<NodeId, Vec<v1::PeerTrip>>>);

impl Trips {
    /// Stores the round-trip times that a node has reported.
    pub(crate) fn heard(&self, from: NodeId, mut trips: Vec<v1::PeerTrip>) {
        trips.truncate(REGIONS_MAX);
        // Ignore mutex poisoning: the only update is a single insertion, so a panic cannot leave the map invalid.
        let mut heard = lock(&self.0);
        heard.insert(from, trips);
    }

    /// The shortest round-trip time for each pair of other regions, as reported by the nodes that are reachable now. Times from or to
    /// this node's own region are omitted, because the status reply lists them for each peer.
    pub(in crate::service) fn between(
        &self,
        names: &Names,
        status: &Status,
    ) -> Vec<v1::RegionTrip> {
        let heard = lock(&self.0);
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
