//! The connections on which handlers call other nodes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use hansa_consistency::key::NodeId;
use tonic::transport::Channel;

use crate::lock::lock;
use crate::service::Service;

/// The connections to the peers to which this node has an established link.
#[derive(Default)]
pub(crate) struct Neighbours {
    channels: Mutex<BTreeMap<NodeId, Channel>>,
}

impl Neighbours {
    /// Sets the connection of the link to a peer, or `None` if the link is down.
    pub(crate) fn set(&self, peer: NodeId, channel: Option<Channel>) {
        match channel {
            Some(channel) => lock(&self.channels).insert(peer, channel),
            None => lock(&self.channels).remove(&peer),
        };
    }

    /// Returns the connection of the link to a peer, if the link is up.
    pub(crate) fn get(&self, peer: NodeId) -> Option<Channel> {
        lock(&self.channels).get(&peer).cloned()
    }
}

impl Service {
    pub(crate) fn neighbours(&self) -> &Neighbours {
        &self.base.neighbours
    }
}
