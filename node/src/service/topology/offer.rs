//! Decides whether the configuration in a peer's handshake replaces this node's topology file and store. There are two cases.
//!
//! - The node has no data, and its file assigns other IDs than the configuration does.
//! - The node has lost its disk, and has served on its own: as a separate cluster from an outdated file, or under other IDs.
//!
//! A node normally learns of a lost disk from the peers in its topology. If the cluster has grown since the file was written, the nodes in
//! the file can be a quorum by themselves, and confirm each other's empty stores. The other nodes still connect, and their handshakes carry
//! the cluster's configuration. It records the rebalancing stages that each node has completed, and a node stores a configuration before it
//! completes a stage. A node that has completed a stage but has no configuration has therefore lost its store.
//!
//! A node with an applied configuration never accepts an offer. If both sides have one, neither can prove that it is the original cluster,
//! and a comparison of their versions could make the original cluster give up its stores.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Standing;
use hansa_proto::v1;

use crate::format::OLDEST;
use crate::mutant::{DiskMutant, DiskRules};
use crate::service::Service;
use crate::settings::{Names, Protections};

/// A peer's topology with which this node restarts, and the reason.
#[derive(Clone)]
pub(crate) enum Offer {
    /// The node has no data, and its topology file conflicts with the configuration.
    FileConflicts(Arc<Configuration>),
    /// The node has lost its disk, and has served outside the cluster that has the configuration.
    StoreReplaced(Arc<Configuration>),
    /// The peers have this node's topology file, but give `count` keyspaces the defaults of an earlier release.
    EarlierDefaults {
        count: usize,
        changes_replicas: bool,
    },
}

/// Whether a peer's configuration shows that node `me`, which uses the topology file `names`, has had another store.
fn shows_replaced_store(names: &Names, me: NodeId, configuration: &Arc<Configuration>) -> bool {
    if DiskRules::of_process().broken(DiskMutant::ReplacedStoreKept) {
        return false;
    }
    let Ok(theirs) = Names::configured(configuration, &Protections::new()) else {
        return false;
    };
    let Some(listed) = theirs.node(names.node_name(me)) else {
        return false;
    };
    // A node that has joined under the name of a removed node is a different node, unless it also has the same address.
    let both = theirs.node_names(listed).zip(names.node_names(me));
    let is_me = (listed == me && theirs.holder(me) == names.holder(me))
        || both.is_some_and(|(there, here)| there.peer_address == here.peer_address);
    let has_completed = theirs.takes_part(listed) && configuration.moves.done_by(listed) > 0;
    theirs.cluster_id() == names.cluster_id() && is_me && has_completed
}

impl Service {
    /// Whether this node still uses its topology file and has not stored any write.
    pub(crate) fn is_unused(&self) -> bool {
        let status = self.driver.status();
        self.uses_topology_file() && status.entries_applied == 0 && status.entries_uncommitted == 0
    }

    fn uses_topology_file(&self) -> bool {
        let status = self.driver.status();
        let known = status.configuration.as_ref();
        known.is_none_or(|it| !it.is_applied()) && self.names().version() == 0
    }

    /// Examines the configuration in the handshake of an authenticated peer, and passes it to [`Service::offered`] if this node must
    /// restart with it. `conflicts` says whether the configuration is incompatible with this node's topology.
    ///
    /// Returns whether this node's store was replaced. The caller must then reject the link, so that the writes in this store stay here.
    pub(crate) fn offer(&self, configuration: &Bytes, conflicts: bool) -> bool {
        // Read the standing first, so that the check of the configuration cannot see an older status.
        let standing = self.driver.status().standing.clone();
        if !self.uses_topology_file() {
            return false;
        }
        let Ok(theirs) = Configuration::from_record(configuration).map(Arc::new) else {
            return false;
        };
        // A node that does not vote yet learns of the loss from its peers, unless it has written under IDs that they reject.
        let is_separate = standing == Standing::Voting || (conflicts && !self.is_unused());
        let is_replaced = is_separate && shows_replaced_store(&self.names(), self.node, &theirs);
        let offer = if is_replaced {
            Offer::StoreReplaced(theirs)
        } else if conflicts && self.is_unused() {
            Offer::FileConflicts(theirs)
        } else {
            return false;
        };
        self.topology.offered.send_replace(Some(offer));
        is_replaced
    }

    /// Examines the handshake of an authenticated peer whose topology file seems to differ. If only the defaults differ, and this node is
    /// newer than the cluster, it must restart with the peer's values (`earlier_defaults.rs`).
    ///
    /// A node has an agreed stored format only after it has been part of a cluster. If only the peer has one, this node has
    /// therefore had another store. If this node has one, it never yields, because the peer may be an empty node of an earlier version.
    pub(crate) fn offer_defaults(&self, peer: &v1::PeerHello) {
        let names = self.names();
        let (digest, changes_replicas) = (&peer.topology_digest, peer.layout != names.layout());
        let own_format = self.greeting().and_then(|it| it.agreed_format());
        if own_format.is_none()
            && (peer.format_version >= OLDEST.into() || self.is_unused())
            && let Some(count) = names.described().earlier_defaults_with_digest(digest)
        {
            self.topology
                .offered
                .send_replace(Some(Offer::EarlierDefaults {
                    count,
                    changes_replicas,
                }));
        }
    }

    /// Waits for an offer with which this node must restart. A configuration that only conflicts with the file must also satisfy `fits`.
    pub(crate) async fn offered(
        &self,
        fits: impl Fn(&Arc<Configuration>) -> bool,
    ) -> Option<Offer> {
        let mut offered = self.topology.offered.subscribe();
        let is_due = |offer: &Option<Offer>| match offer {
            Some(Offer::FileConflicts(theirs)) => fits(theirs),
            Some(Offer::StoreReplaced(_) | Offer::EarlierDefaults { .. }) => true,
            None => false,
        };
        let due = offered.wait_for(is_due).await;
        due.ok().and_then(|it| it.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::holds_unless;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    const ME: NodeId = NodeId(0);

    fn file() -> TopologySpec {
        TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap()
    }

    /// A configuration in which every node has completed a rebalancing stage.
    fn rebalanced(topology: &TopologySpec) -> Configuration {
        let mut configuration = Configuration {
            version: 3,
            description: topology.to_text().unwrap().into(),
            ..Configuration::of_files(Arc::clone(topology.names().unwrap().topology()))
        };
        configuration.moves.done = 2;
        configuration
    }

    fn is_replaced(theirs: Configuration) -> bool {
        shows_replaced_store(&file().names().unwrap(), ME, &Arc::new(theirs))
    }

    #[test]
    fn a_voter_without_a_configuration_has_lost_its_store_if_it_has_completed_a_stage() {
        holds_unless(DiskMutant::ReplacedStoreKept, || {
            is_replaced(rebalanced(&file()))
        });
    }

    #[test]
    fn a_store_is_kept_without_proof_that_the_node_had_another_store() {
        let mut never_rebalanced = rebalanced(&file());
        never_rebalanced.moves.done = 0;
        assert!(!is_replaced(never_rebalanced));

        let mut missed_every_stage = rebalanced(&file());
        missed_every_stage.moves.absences.missed.insert(ME, 0);
        assert!(!is_replaced(missed_every_stage));

        let mut other_cluster = file();
        other_cluster.topology.cluster_id.push('2');
        assert!(!is_replaced(rebalanced(&other_cluster)));
    }
}
