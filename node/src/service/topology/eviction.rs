//! `Admin.EvictRegion`: lets tombstone collection continue without a region that will be down for a long time.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::key::{KeyspaceId, NodeId, RegionId};
use hansa_consistency::quorum::majority;
use hansa_consistency::replica::{PeerStatus, Status};
use hansa_consistency::request::Applied;
use hansa_consistency::topology::Topology;
use hansa_proto::v1;

use crate::access::Principal;
use crate::failure::Failure;
use crate::limits::{EVICTED_WITHIN, STATUS_INTERVAL};
use crate::service::Service;
use crate::settings::Names;

fn is_region_evicted(status: &Status, region: RegionId) -> bool {
    let mut peers = status.peers.iter().filter(|it| it.region == region);
    peers.all(|it| it.evicted)
}

impl Service {
    /// Evicts a region and records the request in the audit log.
    pub(crate) async fn serve_evict_region(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::EvictRegionRequest,
    ) -> Result<(), Failure> {
        let names = self.names();
        let known = names.regions().iter().find(|it| **it == request.region);
        let about = known.cloned().unwrap_or_default();
        self.recorded(
            principal,
            "evict_region",
            None,
            about,
            self.evict_region(request),
        )
        .await
    }

    /// Returns the requested region if it may be evicted.
    fn check_eviction(&self, request: &v1::EvictRegionRequest) -> Result<RegionId, Failure> {
        let names = self.names();
        let refused = |message: String| Err(Failure::invalid("region", message));
        let Some(region) = names.region(&request.region) else {
            return refused("the topology has no region with this name".to_owned());
        };
        let status = self.driver.status();
        if region == status.region {
            return refused(
                "a node cannot evict its own region; send the request to a node in another region"
                    .to_owned(),
            );
        }
        let of_it = |peer: &&PeerStatus| peer.region == region;
        if !status.peers.iter().any(|it| of_it(&it)) {
            let message = "the region has left the cluster, so it does not need to be evicted";
            return refused(message.to_owned());
        }
        let answering = status.peers.iter().filter(of_it).filter(|it| it.reachable);
        let answering: Vec<&str> = answering.map(|it| names.node_name(it.node)).collect();
        if !answering.is_empty() {
            let nodes = answering.join(", ");
            return refused(format!(
                "the region still has reachable nodes ({nodes}); stop all of its nodes before \
                 you evict it"
            ));
        }
        if names.under_way().is_some() {
            let message = "a region cannot be evicted during rebalancing; wait for the \
                           rebalancing to finish, or roll back the topology change";
            return Err(Failure::change_under_way(message));
        }
        if !status.strong_available || !leaves_majorities(names.topology(), &status, region) {
            let message = "without this region, the cluster or at least one keyspace would have \
                           no majority of regions that this node can reach; bring the other \
                           regions back first";
            return refused(message.to_owned());
        }
        let lost = needed_lost_nodes(&names, &status.peers, region);
        if !lost.is_empty() && !is_region_evicted(&status, region) {
            let nodes: Vec<&str> = lost.iter().map(|it| names.node_name(*it)).collect();
            return refused(format!(
                "without this region, at least one keyspace would have no majority, because some nodes have lost data ({}); nothing \
                 was changed. Retry when `hansa status` shows that they vote again. They may need this region to recover",
                nodes.join(", ")
            ));
        }
        Ok(region)
    }

    /// Evicts a region, and returns when the eviction is in effect on this node.
    async fn evict_region(&self, request: &v1::EvictRegionRequest) -> Result<(), Failure> {
        let (region, driver) = (self.check_eviction(request)?, &self.driver);
        let is_evicted = || is_region_evicted(&driver.status(), region);
        let mut turn = self.lock_for_change().await?;
        // If another change is decided first, propose the eviction again.
        while let Some(known) = turn.newest().filter(|_| !is_evicted()) {
            self.check_can_configure()?;
            driver.evict(region);
            turn.version_after(known.version).await?;
        }
        let evicted = async {
            while !is_evicted() {
                driver.evict(region);
                tokio::time::sleep(STATUS_INTERVAL).await;
            }
        };
        let late = |_| {
            let message = "the eviction did not finish in time and may still take effect; check \
                           `hansa status`";
            let mut failure = Failure::invalid("region", message);
            failure.applied = Applied::Maybe;
            failure
        };
        tokio::time::timeout(EVICTED_WITHIN, evicted)
            .await
            .map_err(late)
    }
}

/// Whether every keyspace would still have a majority of its voting regions without `region` and the regions that are already evicted.
/// Keyspaces without regions are skipped, because they have been dropped and their data has been deleted.
fn leaves_majorities(topology: &Topology, status: &Status, region: RegionId) -> bool {
    let is_evicted = |it: &RegionId| {
        status
            .peers
            .iter()
            .any(|peer| peer.region == *it && peer.evicted)
    };
    (0..)
        .map(KeyspaceId)
        .zip(&topology.keyspaces)
        .all(|(id, keyspace)| {
            let voting = || topology.voting_regions(id);
            let left = voting().filter(|it| *it != region && !is_evicted(it));
            keyspace.regions.is_empty() || left.count() >= majority(voting().count())
        })
}

/// The nodes that have lost data, and that replicate a shard which would lack a quorum without them and `region`. The core ignores a
/// request for such an eviction.
fn needed_lost_nodes(names: &Names, peers: &[PeerStatus], region: RegionId) -> BTreeSet<NodeId> {
    let (mut absent, mut lost) = (BTreeSet::new(), BTreeSet::new());
    for peer in peers {
        if peer.region == region || peer.evicted {
            absent.insert(peer.node);
        } else if peer.lost {
            lost.insert(peer.node);
        }
    }
    let mut needed = BTreeSet::new();
    for (id, _) in (0..).map(KeyspaceId).zip(&names.topology().keyspaces) {
        for (_, placement) in names.placements(id) {
            let servers = placement.servers();
            if !servers.reached(|it| !absent.contains(&it) && !lost.contains(&it)) {
                needed.extend(servers.nodes().filter(|it| lost.contains(it)));
            }
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::TopologySpec;

    /// Returns the needed nodes when region 1 is evicted. Each region has one node.
    fn needed(regions: u16, lost: &[u16]) -> Vec<u16> {
        let mut text = "cluster_id = 'test'\nepoch = 1\n".to_owned();
        for it in 0..regions {
            text += &format!(
                "[[regions]]\nname = 'r{it}'\n\
                 nodes = [{{ name = 'n{it}', peer_address = '127.0.0.1:1{it}', client_address = '127.0.0.1:2{it}' }}]\n"
            );
        }
        text += "[[keyspaces]]\nname = 'users'\ntype = 'register'\n";
        let topology = TopologySpec::from_text("t".as_ref(), &text).unwrap();
        let names = topology.names().unwrap();
        let peer = |it: u16| PeerStatus {
            node: NodeId(it),
            region: names.region_of(NodeId(it)),
            reachable: it != 1,
            votes: !lost.contains(&it),
            lost: lost.contains(&it),
            evicted: false,
            clock_disputed: false,
            round_trip: None,
            staleness: None,
            shards_behind: 0,
            link_saturated: false,
            quorum_round_trip: None,
            link_rejects_writes: false,
            sends_bulk: false,
        };
        let peers: Vec<PeerStatus> = (1..regions).map(peer).collect();
        let needed = needed_lost_nodes(&names, &peers, RegionId(1));
        needed.iter().map(|it| it.0).collect()
    }

    #[test]
    fn eviction_names_lost_nodes_only_if_a_quorum_needs_them() {
        assert!(needed(3, &[1]).is_empty());
        assert_eq!(needed(3, &[1, 2]), [2]);
        assert!(needed(5, &[2]).is_empty());
        assert_eq!(needed(5, &[2, 4]), [2, 4]);
    }
}
