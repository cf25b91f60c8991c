//! Detects that this node has lost its disk and has formed a separate cluster from an outdated topology file.
//!
//! A node normally learns of a lost disk from the peers in its topology. If the cluster has grown since the file was written, the nodes in
//! the file can be a quorum by themselves, and confirm each other's empty stores. The other nodes still connect, and their handshakes carry
//! the cluster's configuration. It records the rebalancing stages that each node has completed, and a node stores a configuration before it
//! completes a stage. A node that has completed a stage but has no configuration has therefore lost its store.

use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Standing;
use hansa_proto::v1::PeerHello;

use crate::service::Edge;
use crate::settings::{Names, Protections};

/// Returns the configuration in a peer's handshake, if it says that node `me` of the topology `names` has completed a rebalancing stage.
fn configuration_with_completed_stage(
    names: &Names,
    me: NodeId,
    hello: &PeerHello,
) -> Option<Arc<Configuration>> {
    let configuration = Arc::new(Configuration::from_record(&hello.configuration).ok()?);
    let theirs = Names::configured(&configuration, &Protections::new()).ok()?;
    let listed = theirs.node(names.node_name(me))?;
    // A node that has joined under the name of a removed node is a different node, unless it also has the same address.
    let is_me = (listed == me && theirs.holder(me) == names.holder(me))
        || theirs.node_names(listed)?.peer_address == names.node_names(me)?.peer_address;
    let has_completed = theirs.takes_part(listed) && configuration.moves.done_by(listed) > 0;
    (theirs.cluster_id() == names.cluster_id() && is_me && has_completed).then_some(configuration)
}

impl Edge {
    /// Whether the handshake of an authenticated peer shows that this node votes with a store that has replaced the store that the cluster
    /// knows. If so, [`Edge::store_replaced`] completes, and the caller must reject the link, so that the writes in this store stay here.
    pub(crate) fn detect_replaced_store(&self, hello: &PeerHello) -> bool {
        let (names, status) = (self.names(), self.driver.status());
        let known = status.configuration.as_ref();
        // A node that does not vote yet is waiting for the peers in its file, which report the loss.
        let votes_by_file = status.standing == Standing::Voting
            && names.version() == 0
            && known.is_none_or(|it| !it.is_applied());
        if votes_by_file
            && let Some(theirs) = configuration_with_completed_stage(&names, self.node, hello)
        {
            self.topology.replaced.send_replace(Some(theirs));
            return true;
        }
        false
    }

    /// Waits until [`Edge::detect_replaced_store`] has detected a replaced store, and returns the cluster's configuration.
    pub(crate) async fn store_replaced(&self) -> Option<Arc<Configuration>> {
        let mut replaced = self.topology.replaced.subscribe();
        let detected = replaced.wait_for(Option::is_some).await;
        detected.ok().and_then(|it| it.clone())
    }
}
