//! The handshake between nodes, in which each node states its identity and the stored formats that it writes and reads. A *stored format*
//! is a version of the on-disk records and the peer protocol. The *core* is the replication state machine.
//!
//! A node writes the newest format that every node of the topology reads, so two versions can work together during an upgrade. When the
//! last node is upgraded, all nodes start to write the next format, and an older version rejects that data with an error that names the
//! format. To keep a rollback possible, set `format_max`, the newest format that a node may write, before the upgrade.
//!
//! After startup, a node writes records in the oldest format until it has heard from all other nodes. From format 3 on,
//! the agreement is permanent, because rows and messages in that format may exist anywhere in the cluster:
//!
//! - The core stores the agreed format in a record of that format, so an older version cannot open the store.
//! - A node keeps writing the agreed format after a restart, while other nodes join, and despite a lower `format_max`.
//! - Its handshake names that format, so an older version cannot connect, and a node with an empty disk adopts the
//!   format at once.
//! - Its periodic report on open links names that format too. A peer that has missed the last upgraded node adopts it from there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use hansa_consistency::capability::Capability;
use hansa_consistency::codec::Encode;
use hansa_consistency::configuration::FORMAT_3;
use hansa_consistency::key::NodeId;
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use hansa_consistency::replica::Opened;
use hansa_proto::v1::PeerHello;

use crate::driver::DriverHandle;
use crate::format::{self, FORMAT};
use crate::lock::lock;
use crate::metrics::Metrics;
use crate::settings::{LiveNames, Names};
use crate::store::Store;

/// Builds this node's handshake, and processes the handshakes of its peers.
pub struct Greeting {
    me: NodeId,
    names: LiveNames,
    /// The fields of the handshake that do not change while the node runs.
    hello: PeerHello,
    formats: Formats,
}

impl Greeting {
    /// Creates the handshake of node `me` for a fixed topology.
    pub fn new(names: &Names, me: NodeId, opened: Opened, formats: Formats) -> Arc<Greeting> {
        let names = LiveNames::new(Arc::new(names.clone()));
        Greeting::live(names, me, opened, formats)
    }

    /// Like [`Greeting::new`], but each handshake describes the current topology.
    pub(crate) fn live(
        live: LiveNames,
        me: NodeId,
        opened: Opened,
        formats: Formats,
    ) -> Arc<Greeting> {
        let names = live.get();
        let region = names.node_names(me).map(|node| node.region);
        let hello = PeerHello {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(me).to_owned(),
            region: region
                .map_or("?", |region| names.region_name(region))
                .to_owned(),
            start: opened.start,
            incarnation: opened.incarnation,
            build_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..PeerHello::default()
        };
        let greeting = Greeting {
            me,
            names: live,
            hello,
            formats,
        };
        greeting.negotiate_format(&names);
        Arc::new(greeting)
    }

    /// Selects the newest stored format that all nodes of this topology can read.
    pub(crate) fn negotiate_format(&self, names: &Names) {
        let members = names.members().map(|(node, _)| node);
        self.formats
            .among(&members.filter(|it| *it != self.me).collect());
        self.formats.decide(|heard| heard.epoch = names.epoch());
    }

    /// Builds the handshake message from the current topology and stored format.
    pub fn hello(&self) -> PeerHello {
        let (names, written) = (self.names.get(), self.formats.written());
        PeerHello {
            format_version: written.into(),
            // Report no format above `format_max`, so that this setting on one node holds back all nodes. A node that received data
            // in a newer format could not be rolled back.
            newest_format: self.formats.most.max(written).into(),
            topology_epoch: names.epoch(),
            topology_digest: names.digest().to_be_bytes().to_vec().into(),
            layout: names.layout().to_vec(),
            configuration: names
                .configuration()
                .map(Encode::to_record)
                .unwrap_or_default(),
            ..self.hello.clone()
        }
    }

    /// Records the stored formats and the topology epoch (the topology's version number) from a peer's handshake, and selects the format to
    /// write again.
    pub fn heard(&self, peer: NodeId, theirs: &PeerHello) {
        let newest = u8::try_from(theirs.newest_format);
        if !theirs.configuration.is_empty() {
            self.formats
                .decide(|heard| heard.peer_epoch = heard.peer_epoch.max(theirs.topology_epoch));
        }
        self.formats.adopt(theirs.format_version.into());
        self.formats.reads(peer, newest.unwrap_or(u8::MAX));
    }

    /// The stored format that this node writes.
    pub(crate) fn written_format(&self) -> u8 {
        self.formats.written()
    }

    /// Records the stored format that a peer has reported on an open link.
    pub(crate) fn peer_writes(&self, format: u32) {
        if format > u32::from(self.formats.agreed.load(Ordering::Acquire)) {
            self.formats.adopt(format.into());
        }
    }

    /// Whether this node writes a format that allows the capability. From format 3 on, a true result is permanent and takes no lock.
    pub(crate) fn allows(&self, capability: Capability) -> bool {
        capability.is_in(self.formats.agreed.load(Ordering::Acquire))
            || capability.is_in(self.formats.written())
    }

    /// Whether the core has been notified of a format that allows the capability.
    pub(crate) fn has_announced(&self, capability: Capability) -> bool {
        self.formats.driver.is_some() && self.allows(capability)
    }

    /// Whether the cluster writes this format or a newer one, according to the handshakes so far. `None` if they do not show that. The
    /// format must be 3 or newer.
    pub(crate) fn cluster_writes(&self, format: u8) -> Option<bool> {
        if self.formats.agreed.load(Ordering::Acquire) >= format {
            return Some(true);
        }
        let heard = lock(&self.formats.heard);
        if heard.written >= format {
            return Some(true);
        }
        let mut newest = heard.newest.values().chain([&self.formats.most]);
        // An agreement on an older format counts too, because a node can be down for the whole upgrade.
        (heard.agreed >= FORMAT_3 || newest.any(|it| *it < format)).then_some(false)
    }

    /// Whether a node, which may be this node, is known to accept this format.
    pub(crate) fn reads(&self, node: NodeId, format: u8) -> bool {
        let heard = lock(&self.formats.heard);
        match node == self.me {
            true => self.formats.most.max(heard.agreed) >= format,
            false => heard.newest.get(&node).is_some_and(|it| *it >= format),
        }
    }
}

/// Tracks the formats that the other nodes read, and selects the format that this node writes.
pub struct Formats {
    store: Arc<dyn Store>,
    metrics: Arc<Metrics>,
    /// The newest format that this node may write.
    most: u8,
    heard: Mutex<FormatState>,
    /// A copy of `FormatState::agreed`, which requests read without the lock.
    agreed: AtomicU8,
    driver: Option<DriverHandle>,
}

#[derive(Debug)]
struct FormatState {
    written: u8,
    /// The format that the cluster has agreed on permanently; `written` is never lower.
    agreed: u8,
    /// The number of other nodes.
    others: usize,
    /// The newest format that each other node reads.
    newest: BTreeMap<NodeId, u8>,
    /// The epoch of this node's topology, from which `others` was counted.
    epoch: u64,
    /// The highest topology epoch that any peer has reported together with a cluster configuration.
    peer_epoch: u64,
}

impl Formats {
    /// Creates the state for a node that has `others` peers and writes no format above `most`.
    pub fn new(
        (store, metrics): (Arc<dyn Store>, Arc<Metrics>),
        others: usize,
        most: Option<u8>,
    ) -> Formats {
        let formats = Formats {
            store,
            metrics,
            most: format::newest().min(most.unwrap_or(u8::MAX)),
            heard: Mutex::new(FormatState {
                written: FORMAT,
                agreed: FORMAT,
                others,
                newest: BTreeMap::new(),
                epoch: 0,
                peer_epoch: 0,
            }),
            agreed: AtomicU8::new(FORMAT),
            driver: None,
        };
        // Load the agreed format from the store. Errors can be ignored, because the core read the same record when it opened the
        // store, and would have failed if the record were damaged.
        let stored = formats
            .store
            .get(Family::Meta, layout::FORMAT)
            .ok()
            .flatten();
        let stored = stored.and_then(|it| u64::from_record(&it).ok());
        formats.adopt(stored.unwrap_or_default());
        formats
    }

    /// Adopts a format that a peer writes, or that this node wrote before a restart, if the agreement on that format is
    /// permanent.
    fn adopt(&self, format: u64) {
        let format = u8::try_from(format).ok();
        let permanent = format.filter(|it| (FORMAT_3..=format::newest()).contains(it));
        self.decide(|heard| {
            if let Some(format) = permanent.filter(|it| *it > heard.agreed) {
                heard.agreed = format;
                if format > self.most {
                    tracing::warn!(format, "ignoring `format_max`, because the cluster has already switched to a newer stored format");
                }
            }
        });
    }

    /// Attaches the driver, which runs the core, so that the core is notified of the format that all nodes read.
    pub(crate) fn telling(mut self, driver: DriverHandle) -> Formats {
        self.driver = Some(driver);
        self.decide(|_| {});
        self
    }

    /// The format that this node writes.
    pub fn written(&self) -> u8 {
        lock(&self.heard).written
    }

    /// Records the newest format that a node reads.
    pub fn reads(&self, node: NodeId, newest: u8) {
        self.decide(|heard| {
            heard.newest.insert(node, newest);
        });
    }

    /// Sets the current peers. A node that has left does not affect the choice of the format.
    fn among(&self, others: &BTreeSet<NodeId>) {
        self.decide(|heard| {
            heard.others = others.len();
            heard.newest.retain(|node, _| others.contains(node));
        });
    }

    fn decide(&self, learn: impl FnOnce(&mut FormatState)) {
        let mut heard = lock(&self.heard);
        learn(&mut heard);
        let all = heard.newest.len() >= heard.others;
        let common = heard.newest.values().copied().min();
        // This node's topology may be outdated, for example if the node has a new disk and knows only its topology file. The cluster may
        // then have further nodes that cannot read format 3. The switch to that format is permanent, so stay below it while a peer has a
        // newer topology.
        let most = match heard.epoch < heard.peer_epoch {
            true => self.most.min(FORMAT_3 - 1),
            false => self.most,
        };
        let negotiated = match all {
            true => common.unwrap_or(u8::MAX).clamp(FORMAT, most),
            false => FORMAT,
        };
        let written = negotiated.max(heard.agreed);
        if written >= FORMAT_3 {
            heard.agreed = written;
        }
        if written != heard.written {
            tracing::info!(
                format = written,
                "changed the stored format for new records"
            );
            heard.written = written;
        }
        self.store.write_format(written);
        self.metrics.writes_format(written);
        // Notify the core only after the store has switched formats. The record in which the core saves the agreed format is then itself
        // written in the new format, so older versions cannot open the store.
        if let Some(driver) = self.driver.as_ref().filter(|_| written > FORMAT) {
            driver.format(written);
        }
        // Publish the format last, so that a request that needs it cannot reach the core before the notification.
        self.agreed.store(heard.agreed, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::configuration::{FORMAT_4, FORMAT_5};
    use hansa_consistency::port::Write;

    use super::*;
    use crate::settings::{Names, TOPOLOGY_EXAMPLE, TopologySettings};
    use crate::store::{Engine, Options, open};

    fn names() -> Arc<Names> {
        let topology = TopologySettings::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        Arc::new(Names::new(&topology).unwrap())
    }

    /// The formats of a node whose store holds this agreed format, if any.
    fn started(stored: Option<u64>, others: usize, most: Option<u8>) -> Formats {
        let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
        let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
        let record = Write {
            family: Family::Meta,
            key: layout::FORMAT.into(),
            value: stored.map(|it| it.to_record()),
        };
        store.apply(&[record]).unwrap();
        Formats::new((store, metrics), others, most)
    }

    #[test]
    fn format_3_is_kept_when_an_older_node_returns_or_joins() {
        assert_eq!(
            written(2, 3, &[(1, 3), (2, 2), (2, 3), (1, 2)]),
            [1, 2, 3, 3]
        );
        let formats = started(None, 1, None);
        formats.reads(NodeId(1), 3);
        formats.among(&[NodeId(1), NodeId(2)].into());
        assert_eq!(formats.written(), 3);
    }

    #[test]
    fn format_3_is_kept_after_a_restart_even_with_a_lower_format_max() {
        assert_eq!(started(Some(3), 2, None).written(), 3);
        assert_eq!(started(Some(3), 2, Some(2)).written(), 3);
        assert_eq!(started(Some(2), 2, None).written(), 1);
    }

    #[test]
    fn empty_node_adopts_format_3_from_its_first_handshake() {
        let opened = Opened {
            incarnation: 1,
            start: 1,
            lost: false,
        };
        let greeting = Greeting::new(&names(), NodeId(0), opened, started(None, 2, Some(2)));
        for (theirs, ours) in [(2, (1, 2)), (3, (3, 3))] {
            let hello = PeerHello {
                format_version: theirs,
                newest_format: 3,
                ..PeerHello::default()
            };
            greeting.heard(NodeId(1), &hello);
            let hello = greeting.hello();
            assert_eq!((hello.format_version, hello.newest_format), ours);
        }
        assert!(greeting.allows(Capability::Zones));
    }

    #[test]
    fn an_older_format_is_known_only_from_an_agreement_or_from_a_node_that_holds_it_back() {
        let opened = Opened {
            incarnation: 1,
            start: 1,
            lost: false,
        };
        // The stored format, `format_max`, and the formats that one of the two peers writes and reads.
        for (stored, most, peer, expected) in [
            (None, None, None, None),
            (None, None, Some((1, 4)), None),
            (None, None, Some((4, 4)), Some(true)),
            (Some(4), Some(3), None, Some(true)),
            (None, None, Some((1, 3)), Some(false)),
            (None, None, Some((3, 4)), Some(false)),
            (None, Some(3), None, Some(false)),
            (Some(3), None, None, Some(false)),
        ] {
            let greeting = Greeting::new(&names(), NodeId(0), opened, started(stored, 2, most));
            if let Some((format_version, newest_format)) = peer {
                let hello = PeerHello {
                    format_version,
                    newest_format,
                    ..PeerHello::default()
                };
                greeting.heard(NodeId(1), &hello);
            }
            let known = greeting.cluster_writes(FORMAT_4);
            assert_eq!(known, expected, "{stored:?} {most:?} {peer:?}");
        }
    }

    #[test]
    fn each_format_replaces_the_previous_one_when_no_node_holds_it_back() {
        let opened = Opened {
            incarnation: 1,
            start: 1,
            lost: false,
        };
        for new in FORMAT_5..=format::CURRENT {
            let old = new - 1;
            // `format_max`, the newest format that the last peer reads, and the format that this node then writes.
            for (most, last, expected) in
                [(None, old, old), (Some(old), new, old), (None, new, new)]
            {
                let (names, formats) = (names(), started(Some(old.into()), 2, most));
                let greeting = Greeting::new(&names, NodeId(0), opened, formats);
                for ((node, _), newest) in names.members().skip(1).zip([new, last]) {
                    assert_eq!(greeting.written_format(), old);
                    let hello = PeerHello {
                        format_version: old.into(),
                        newest_format: newest.into(),
                        ..PeerHello::default()
                    };
                    greeting.heard(node, &hello);
                }
                let (hello, announced) = (greeting.hello(), most.unwrap_or(format::CURRENT));
                assert_eq!(hello.format_version, u32::from(expected), "{most:?} {last}");
                assert_eq!(hello.newest_format, u32::from(announced));
                assert_eq!(greeting.allows(Capability::KeepTtl), expected >= FORMAT_5);
                assert_eq!(greeting.cluster_writes(new), Some(expected == new));
                assert_eq!(greeting.cluster_writes(old), Some(true));
            }
            assert_eq!(started(Some(new.into()), 2, Some(old)).written(), new);
        }
    }

    #[test]
    fn node_with_an_outdated_topology_does_not_switch_to_format_3() {
        let opened = Opened {
            incarnation: 1,
            start: 1,
            lost: false,
        };
        let mut file = TopologySettings::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let outdated = Names::new(&file).unwrap();
        let greeting = Greeting::new(&outdated, NodeId(0), opened, started(None, 2, None));
        file.epoch += 1;
        let hello = PeerHello {
            format_version: 2,
            newest_format: 3,
            topology_epoch: file.epoch,
            configuration: "newer".into(),
            ..PeerHello::default()
        };
        for (node, _) in outdated.members().skip(1) {
            greeting.heard(node, &hello);
        }
        assert_eq!(greeting.hello().format_version, 2);
        greeting.negotiate_format(&Names::new(&file).unwrap());
        assert!(greeting.allows(Capability::Zones));
    }

    /// Returns the format that a node writes after each entry of `told`, which is a peer and the newest format that the peer reads.
    /// The node itself reads formats up to `most`.
    fn written(others: usize, most: u8, told: &[(u16, u8)]) -> Vec<u8> {
        let mut formats = started(None, others, None);
        // Set the field directly instead of through `Formats::new`, so that the test does not depend on the formats that this build reads.
        formats.most = most;
        let told = told.iter().map(|(node, newest)| {
            formats.reads(NodeId(*node), *newest);
            formats.written()
        });
        told.collect()
    }

    #[test]
    fn a_node_writes_the_newest_format_that_all_nodes_read() {
        let upgraded = [(1, 1), (2, 2), (1, 2), (2, 1), (2, 3)];
        assert_eq!(written(2, 2, &upgraded), [1, 1, 2, 1, 2]);
        assert_eq!(written(2, 1, &upgraded), [1, 1, 1, 1, 1], "it is held back");
        assert_eq!(
            written(3, 2, &[(1, 2), (2, 2)]),
            [1, 1],
            "one was not heard"
        );
        assert_eq!(written(1, 2, &[(1, 0)]), [1], "there is none below");
    }
}
