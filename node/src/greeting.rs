//! The handshake between nodes, in which each node states its identity and the stored formats that it writes and reads. A *stored format*
//! is a version of the on-disk records and the peer protocol. The *core* is the replication state machine.
//!
//! A cluster *agrees* on the newest format that every node of the topology reads, so two versions can work together during an upgrade.
//! To keep a rollback possible, set `format_max`, the newest format that a node may write, before the upgrade.
//!
//! The agreement is permanent, because rows and messages in that format may exist anywhere in the cluster:
//!
//! - The core stores the agreed format in a record of that format, so an older version cannot open the store.
//! - A node keeps writing the agreed format after a restart, while other nodes join, and despite a lower `format_max`.
//! - Its handshake names that format, so an older version cannot connect, and a node with an empty disk adopts the format at once.
//! - Its periodic report on open links names that format too. A peer that has missed the last upgraded node adopts it from there.
//!
//! A node with a new store does not know the agreed format. It writes [`OLDEST`], which the previous release also reads, and has no links
//! until it has adopted a format or has heard from all nodes. The nodes of a new cluster hear from each other while they wait to join
//! (`service/base/join_wait.rs`), so they agree before they serve a request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use hansa_consistency::codec::Encode;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Opened;
use hansa_proto::v1::PeerHello;

use crate::driver::DriverHandle;
use crate::format::{self, FIRST, OLDEST};
use crate::lock::lock;
use crate::metrics::Metrics;
use crate::settings::{LiveNames, Names};
use crate::store::{self, Store};

/// Builds this node's handshake, processes the handshakes of its peers, and switches the node's stored format.
pub(crate) struct Greeting {
    me: NodeId,
    names: LiveNames,
    opened: Opened,
    store: Arc<dyn Store>,
    metrics: Arc<Metrics>,
    driver: DriverHandle,
    formats: Mutex<Formats>,
    /// A copy of `Formats::agreed`, which requests read without the lock. It is 0 while the format is unknown.
    agreed: AtomicU8,
}

impl Greeting {
    /// Creates the handshake state of node `me`. The node only adopts formats until [`Greeting::start_negotiating`] is called.
    pub(crate) fn new(
        names: LiveNames,
        me: NodeId,
        opened: Opened,
        store: Arc<dyn Store>,
        metrics: Arc<Metrics>,
        driver: DriverHandle,
        format_max: Option<u8>,
    ) -> Arc<Greeting> {
        let mut formats = Formats::new(format_max);
        // The core read the same record when it opened the store, and would have failed if the record were damaged.
        formats.adopt(store::agreed_format(&*store).unwrap_or(0));
        metrics.writes_format(OLDEST);
        let greeting = Greeting {
            me,
            names,
            opened,
            store,
            metrics,
            driver,
            formats: Mutex::new(formats),
            agreed: AtomicU8::new(0),
        };
        greeting.negotiate_format(&greeting.names.get());
        Arc::new(greeting)
    }

    /// Lets the node select a format once it has heard from all nodes. A node that waits to join must not do so, because its topology file
    /// may lack nodes of the cluster.
    pub(crate) fn start_negotiating(&self) {
        self.update(|formats| formats.may_negotiate = true);
    }

    /// Sets the topology whose nodes must all read a format before this node selects it.
    pub(crate) fn negotiate_format(&self, names: &Names) {
        let members = names.members().map(|(node, _)| node);
        let peers = members.filter(|it| *it != self.me);
        self.update(|formats| formats.set_topology(names.epoch(), peers));
    }

    /// Builds the handshake message from the current topology and stored format.
    pub(crate) fn hello(&self) -> PeerHello {
        let (names, agreed) = (self.names.get(), self.announced_format());
        PeerHello {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.me).to_owned(),
            region: names
                .node_names(self.me)
                .map_or("?", |node| names.region_name(node.region))
                .to_owned(),
            start: self.opened.start,
            incarnation: self.opened.incarnation,
            build_version: env!("CARGO_PKG_VERSION").to_owned(),
            format_version: agreed.into(),
            // Report no format above `format_max`, so that this setting on one node holds back all nodes. A node that received data
            // in a newer format could not be rolled back.
            newest_format: lock(&self.formats).max.max(agreed).into(),
            topology_epoch: names.epoch(),
            topology_digest: names.digest().to_be_bytes().to_vec().into(),
            layout: names.layout().to_vec(),
            acknowledges: true,
            configuration: names
                .configuration()
                .map(Encode::to_record)
                .unwrap_or_default(),
        }
    }

    /// Records the handshake of a peer that reads format [`OLDEST`] or a newer one.
    pub(crate) fn heard(&self, peer: NodeId, theirs: &PeerHello) {
        self.update(|formats| formats.hear(peer, theirs));
    }

    /// Records the stored format that a peer has reported on an open link.
    pub(crate) fn peer_writes(&self, format: u32) {
        if format > self.announced_format().into() {
            self.update(|formats| formats.adopt(format.into()));
        }
    }

    /// The format on which the cluster has agreed, or `None` if this node does not know it.
    pub(crate) fn agreed_format(&self) -> Option<u8> {
        Some(self.agreed.load(Ordering::Acquire)).filter(|it| *it > 0)
    }

    /// The stored format that this node writes.
    pub(crate) fn written_format(&self) -> u8 {
        self.agreed_format().unwrap_or(OLDEST)
    }

    /// The format that this node reports to its peers, which adopt it. Without an agreement, it is a format that no peer adopts.
    pub(crate) fn announced_format(&self) -> u8 {
        self.agreed_format().unwrap_or(FIRST)
    }

    /// Applies a change, and switches the node if it results in a newer format.
    fn update(&self, change: impl FnOnce(&mut Formats)) {
        let mut formats = lock(&self.formats);
        change(&mut formats);
        formats.negotiate();
        let Some(format) = formats.agreed.filter(|it| Some(*it) > self.agreed_format()) else {
            return;
        };
        tracing::info!(format, "changed the stored format for new records");
        self.store.write_format(format);
        self.metrics.writes_format(format);
        // Notify the core only after the store has switched formats. The record in which the core saves the agreed format is then itself
        // written in the new format, so older versions cannot open the store.
        self.driver.format(format);
        // Publish the format last, so that a request that needs it cannot reach the core before the notification.
        self.agreed.store(format, Ordering::Release);
    }
}

/// Selects the stored format.
#[derive(Default)]
struct Formats {
    /// The newest format that this node may select.
    max: u8,
    agreed: Option<u8>,
    may_negotiate: bool,
    /// The newest format that each other node of the topology reads, or 0 before its first handshake.
    peers: BTreeMap<NodeId, u32>,
    /// The epoch (the version number) of that topology.
    epoch: u64,
    /// The highest topology epoch that any peer has reported together with a cluster configuration.
    peer_epoch: u64,
}

impl Formats {
    fn new(format_max: Option<u8>) -> Formats {
        Formats {
            max: format::newest().min(format_max.unwrap_or(u8::MAX)),
            ..Formats::default()
        }
    }

    fn set_topology(&mut self, epoch: u64, peers: impl Iterator<Item = NodeId>) {
        let newest = |peer| (peer, self.peers.get(&peer).copied().unwrap_or(0));
        self.peers = peers.map(newest).collect();
        self.epoch = epoch;
    }

    fn hear(&mut self, peer: NodeId, theirs: &PeerHello) {
        if !theirs.configuration.is_empty() {
            self.peer_epoch = self.peer_epoch.max(theirs.topology_epoch);
        }
        if let Some(newest) = self.peers.get_mut(&peer) {
            *newest = theirs.newest_format;
        }
        self.adopt(theirs.format_version.into());
    }

    /// Adopts a format on which the cluster has agreed, unless this build cannot write it.
    fn adopt(&mut self, format: u64) {
        let format = u8::try_from(format).ok();
        let format = format.filter(|it| (OLDEST..=format::newest()).contains(it));
        if format > self.agreed {
            self.agreed = format;
            if format > Some(self.max) {
                tracing::warn!(
                    format,
                    "ignoring `format_max`, because the cluster has already switched to a newer stored format"
                );
            }
        }
    }

    /// Agrees on the newest format that all nodes read.
    fn negotiate(&mut self) {
        // This node's topology may be outdated, for example if the node has a new disk and knows only its topology file. The cluster may
        // then have further nodes, which read only an older format.
        if self.may_negotiate && self.epoch >= self.peer_epoch {
            let common = self.peers.values().copied().fold(self.max.into(), u32::min);
            self.adopt(common.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::CURRENT;

    const PEERS: [NodeId; 2] = [NodeId(1), NodeId(2)];

    /// The formats of a node with two peers, whose store holds this agreed format.
    fn started(stored: u8, format_max: Option<u8>) -> Formats {
        let mut formats = Formats::new(format_max);
        formats.adopt(stored.into());
        formats.set_topology(1, PEERS.into_iter());
        formats.may_negotiate = true;
        formats
    }

    fn hello(writes: u8, reads: u8) -> PeerHello {
        PeerHello {
            format_version: writes.into(),
            newest_format: reads.into(),
            ..PeerHello::default()
        }
    }

    /// Returns the agreed format after a handshake of each peer.
    fn agreed_after(formats: &mut Formats, hellos: &[PeerHello; 2]) -> [Option<u8>; 2] {
        [0, 1].map(|peer| {
            formats.hear(PEERS[peer], &hellos[peer]);
            formats.negotiate();
            formats.agreed
        })
    }

    #[test]
    fn a_cluster_switches_only_when_no_node_holds_it_back() {
        // `format_max`, the newest format that the last peer reads, and the format that this node then writes.
        for (format_max, last, expected) in [
            (None, OLDEST, OLDEST),
            (Some(OLDEST), CURRENT, OLDEST),
            (None, CURRENT, CURRENT),
            (None, CURRENT + 1, CURRENT),
        ] {
            let hellos = [hello(OLDEST, CURRENT), hello(OLDEST, last)];
            let agreed = agreed_after(&mut started(OLDEST, format_max), &hellos);
            assert_eq!(agreed, [Some(OLDEST), Some(expected)]);
        }
    }

    #[test]
    fn a_new_cluster_agrees_on_its_newest_format_at_once() {
        for (last, expected) in [(CURRENT, CURRENT), (OLDEST, OLDEST)] {
            let hellos = [hello(FIRST, CURRENT), hello(FIRST, last)];
            let agreed = agreed_after(&mut started(0, None), &hellos);
            assert_eq!(agreed, [None, Some(expected)]);
        }
    }

    #[test]
    fn an_agreed_format_outlasts_an_older_peer_and_a_lower_format_max() {
        let hellos = [hello(OLDEST, OLDEST), hello(FIRST, OLDEST)];
        let agreed = agreed_after(&mut started(CURRENT, Some(OLDEST)), &hellos);
        assert_eq!(agreed, [Some(CURRENT); 2]);
    }

    #[test]
    fn an_empty_node_adopts_only_a_format_that_it_can_write() {
        for (theirs, expected) in [
            (OLDEST - 1, None),
            (OLDEST, Some(OLDEST)),
            (CURRENT, Some(CURRENT)),
            (CURRENT + 1, None),
        ] {
            let mut formats = started(0, Some(OLDEST));
            formats.hear(PEERS[0], &hello(theirs, CURRENT + 1));
            formats.negotiate();
            assert_eq!(formats.agreed, expected);
        }
    }

    #[test]
    fn a_node_that_waits_to_join_does_not_negotiate() {
        let mut formats = started(0, None);
        formats.may_negotiate = false;
        let hellos = [hello(FIRST, CURRENT), hello(FIRST, CURRENT)];
        assert_eq!(agreed_after(&mut formats, &hellos), [None; 2]);
    }

    #[test]
    fn a_node_with_an_outdated_topology_does_not_switch() {
        let ahead = PeerHello {
            topology_epoch: 2,
            configuration: "newer".into(),
            ..hello(OLDEST, CURRENT)
        };
        let mut formats = started(0, None);
        let agreed = agreed_after(&mut formats, &[ahead.clone(), ahead]);
        assert_eq!(agreed, [Some(OLDEST); 2]);
        // The newer topology has a node that has not connected, which then leaves.
        for (peers, expected) in [(3, OLDEST), (2, CURRENT)] {
            formats.set_topology(2, (1..=peers).map(NodeId));
            formats.negotiate();
            assert_eq!(formats.agreed, Some(expected));
        }
    }
}
