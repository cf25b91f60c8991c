//! Periodically sends this node's round-trip times to its peers, so that every node knows the latency between all
//! regions. The same report carries the state of the node's access rules and audit log.

use std::sync::Arc;

use hansa_consistency::key::RegionId;
use hansa_consistency::replica::Status;
use hansa_proto::v1::{PeerTrip, PeerTrips, peer_frame};
use tokio::time::sleep;

use super::Outboxes;
use crate::driver::DriverHandle;
use crate::limits::TRIPS_INTERVAL;
use crate::service::Service;

/// Sends a report to all peers periodically, until the future is dropped.
pub(super) async fn tell(outboxes: Arc<Outboxes>, driver: DriverHandle, service: Arc<Service>) {
    loop {
        sleep(TRIPS_INTERVAL).await;
        let trips = PeerTrips {
            trips: measured(&driver.status()),
        };
        let (known, names) = (service.known(), service.names());
        for (peer, outbox) in outboxes.boxes.borrow().iter() {
            // Skip the peer if it or this node has left the cluster. After a rolled-back rebalancing, their link stays open briefly to
            // carry the last replies, and a `known` frame would make the receiver close the link early (`inbound.rs`).
            if !names.takes_part(*peer) || !names.takes_part(outboxes.me) {
                continue;
            }
            // A dropped report does not matter, because the next report replaces it.
            outbox.push_control("trips", peer_frame::Body::Trips(trips.clone()));
            outbox.push_control("known", peer_frame::Body::Known(known.clone()));
        }
    }
}

/// The shortest round trip to each other region.
fn measured(status: &Status) -> Vec<PeerTrip> {
    let others = status
        .peers
        .iter()
        .filter(|it| it.reachable && it.region != status.region);
    let mut trips: Vec<(RegionId, u64)> = others
        .filter_map(|it| Some((it.region, it.round_trip?.as_micros() as u64)))
        .collect();
    trips.sort_unstable();
    trips.dedup_by_key(|(region, _)| *region);
    let trip = |(region, rtt_us): (RegionId, u64)| PeerTrip {
        region: region.0.into(),
        rtt_us,
    };
    trips.into_iter().map(trip).collect()
}
