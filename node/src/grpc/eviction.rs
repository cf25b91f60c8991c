//! `Admin.EvictRegion`: a region that will not be back soon is given up.

use hansa_consistency::replica::PeerStatus;
use hansa_consistency::request::Applied;
use hansa_proto::v1;

use super::Edge;
use super::status::Failure;
use crate::limits::{EVICTED_WITHIN, STATUS_INTERVAL};

impl Edge {
    /// Returns when this node goes on without the region.
    pub(super) async fn evict_region(
        &self,
        request: &v1::EvictRegionRequest,
    ) -> Result<(), Failure> {
        let names = self.names();
        let refused = |message: String| Err(Failure::invalid("region", message));
        let Some(region) = names.region(&request.region) else {
            return refused("the topology names no such region".to_owned());
        };
        let driver = &self.driver;
        let status = driver.status();
        if region == status.region {
            return refused("this node is of that region: ask a node of another one".to_owned());
        }
        let of_it = |peer: &&PeerStatus| peer.region == region;
        let answering = status.peers.iter().filter(of_it).filter(|it| it.reachable);
        let answering: Vec<&str> = answering.map(|it| names.node_name(it.node)).collect();
        if !answering.is_empty() {
            let nodes = answering.join(", ");
            return refused(format!("{nodes} of it answers: stop its nodes first"));
        }
        if !status.strong_available {
            let message =
                "without it this node reaches no majority of the regions of every keyspace";
            return refused(message.to_owned());
        }
        driver.evict(region);
        let told = async {
            while !driver
                .status()
                .peers
                .iter()
                .filter(of_it)
                .all(|it| it.evicted)
            {
                tokio::time::sleep(STATUS_INTERVAL).await;
            }
        };
        let late = |_| {
            let message = "it was not given up in time: look at `hansa status`";
            let mut failure = Failure::invalid("region", message);
            failure.applied = Applied::Maybe;
            failure
        };
        tokio::time::timeout(EVICTED_WITHIN, told)
            .await
            .map_err(late)
    }
}
