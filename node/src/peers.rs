//! Links to the other nodes, which carry the core's messages.
//!
//! A *link* carries messages in one direction. It is a gRPC stream, and between regions also a second one for urgent messages. A node dials every peer and sends only on the
//! streams that it opened. It receives on the streams that its peers opened. A network failure in one direction
//! therefore stops only one of the two links. A broken link is redialed after a jittered pause that doubles up to
//! [`RECONNECT_PAUSE_MAX`](crate::limits::RECONNECT_PAUSE_MAX).
//!
//! Sending never blocks the *driver*, the thread that runs the core, and delivery is not guaranteed, because the core tolerates message
//! loss. Each link has a bounded queue, its *outbox*, which the core's flow control drains. Messages that do not fit are dropped and counted. A message that exceeds the wire's
//! size limit would break the link after every reconnection, so it is measured first, and then dropped, counted and logged with its kind.
//!
//! # Reading order
//!
//! 1. This file: the set of links, and the outboxes through which the driver sends.
//! 2. `peers/outbox.rs`: the queue for one peer.
//! 3. `peers/link.rs`: the sending end of a link.
//! 4. `peers/frames.rs`: turning queued messages into frames, and assembling the parts of large ones.
//! 5. `peers/inbound.rs`: the receiving end of a link.
//! 6. `peers/packed_rows.rs`: the form in which pages of rows are sent.
//! 7. `peers/trips.rs`: periodic reports of round-trip times.
//! 8. `peers/migration.rs`: the check for peers of an old stored format.

mod frames;
pub(crate) mod inbound;
mod link;
pub(crate) mod migration;
mod outbox;
mod packed_rows;
mod request_ids;
mod trips;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_consistency::configuration::Stage;
use hansa_consistency::flow::Label;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{DetachedRequestIds, Envelope};
use hansa_proto::v1::peer_frame::Body;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::link::Link;
use self::outbox::{Outbox, Parcel};
use self::request_ids::QueuedRequestIds;
use crate::certs::Certs;
use crate::driver::{DriverHandle, PeerSender};
use crate::greeting::Greeting;
use crate::limits::{MESSAGE_BYTES_MAX, OVERSIZED_MESSAGE_LOG_INTERVAL};
use crate::lock::lock;
use crate::metrics::{Direction, Metrics};
use crate::residency::Border;
use crate::service::Service;
use crate::settings::{Derived, LiveNames, Names, TopologySettings};
use crate::wire::{Packable, encode_envelope};

/// How long links stay open after a rolled-back rebalancing has removed a node, so that the writes which that node forwarded still get
/// their replies. It equals the SDK's default deadline.
const ROLLBACK_GRACE: Duration = Duration::from_secs(5);

/// The usual size of a packed message without its log entries, in bytes.
const PACKED_HEADER_BYTES: usize = 128;

/// The outboxes of all peers, into which the driver sends its messages.
pub(crate) struct Outboxes {
    me: NodeId,
    boxes: watch::Sender<BTreeMap<NodeId, Arc<Outbox>>>,
    metrics: Arc<Metrics>,
    oversized: Oversized,
    border: Derived<Border>,
}

impl Outboxes {
    /// Creates a closed outbox for each node of the topology except `me`.
    pub(crate) fn new(names: &LiveNames, me: NodeId, metrics: Arc<Metrics>) -> Arc<Outboxes> {
        let outboxes = Outboxes {
            border: Border::live(names, me, Arc::clone(&metrics)),
            me,
            boxes: watch::Sender::default(),
            metrics,
            oversized: Oversized::default(),
        };
        outboxes.update_peers(&names.get());
        Arc::new(outboxes)
    }

    /// Adds an outbox for each new peer, and removes the outboxes of nodes that have left.
    fn update_peers(&self, names: &Names) {
        let is_peer = |node: &NodeId| {
            *node != self.me && names.takes_part(*node) && names.takes_part(self.me)
        };
        self.boxes.send_modify(|boxes| {
            boxes.retain(|node, _| is_peer(node));
            for node in names.members().map(|(node, _)| node).filter(is_peer) {
                boxes.entry(node).or_default();
            }
        });
    }
}

/// When each kind of message was last logged as oversized. The core may produce such a message repeatedly.
#[derive(Default)]
struct Oversized(Mutex<BTreeMap<&'static str, Instant>>);

impl Oversized {
    fn note(&self, to: NodeId, kind: &'static str, bytes: usize) {
        if self.is_news(kind, Instant::now()) {
            let most = MESSAGE_BYTES_MAX;
            tracing::error!(
                to = to.0,
                kind,
                bytes,
                most,
                "dropped a message to a peer because it exceeds the size limit; this is a bug in Hansa, please report it"
            );
        }
    }

    fn is_news(&self, kind: &'static str, now: Instant) -> bool {
        // Ignore mutex poisoning: the only update is a single insertion, so a panic cannot leave the map invalid.
        let mut logged = lock(&self.0);
        let last = logged.get(kind);
        let news =
            last.is_none_or(|last| now.duration_since(*last) >= OVERSIZED_MESSAGE_LOG_INTERVAL);
        if news {
            logged.insert(kind, now);
        }
        news
    }
}

impl PeerSender for Outboxes {
    fn send(&self, to: NodeId, mut envelope: Envelope) {
        let boxes = self.boxes.borrow();
        let Some(outbox) = boxes.get(&to) else {
            return;
        };
        let kind = envelope.message.name();
        let dropped = |bytes| self.metrics.message(to, Direction::Dropped, kind, bytes);
        // Skip encoding if the link is down.
        if !outbox.prepare(&mut envelope.message) {
            return dropped(0);
        }
        let border = self.border.get();
        let Some(crossings) = border.pass(to, &envelope.message) else {
            return dropped(0);
        };
        let count_crossings = |bytes: usize| {
            for crossing in &crossings {
                crossing.sent_bytes.inc_by(bytes as u64);
            }
        };
        let label = Label::of(&envelope);
        let (body, ids) = match Packable::of(&envelope) {
            Some(message) => {
                let mut packed = Vec::with_capacity(message.entry_bytes() + PACKED_HEADER_BYTES);
                message.pack(&mut packed);
                (Body::Packed(packed.into()), None)
            }
            None => {
                let ids = DetachedRequestIds::detach(&mut envelope.message);
                (Body::Envelope(encode_envelope(envelope)), ids)
            }
        };
        let bytes = body.encoded_len();
        let id_bytes = ids.as_ref().map_or(0, DetachedRequestIds::estimated_bytes);
        // The message's table of request IDs is sent as a difference from an earlier table (`request_ids.rs`). That difference can list
        // both removed and added entries, so allow for twice the table's size.
        if bytes + 2 * id_bytes > MESSAGE_BYTES_MAX {
            self.metrics.message(to, Direction::Oversized, kind, bytes);
            self.oversized.note(to, kind, bytes);
            return;
        }
        let parcel = Parcel {
            body,
            kind,
            request_ids: ids.map(|ids| QueuedRequestIds {
                ids,
                crossings: crossings.iter().map(|it| it.sent_bytes.clone()).collect(),
            }),
        };
        if !outbox.push(label, bytes + id_bytes, parcel) {
            return dropped(bytes);
        }
        count_crossings(bytes);
    }
}

/// Maintains a link for every outbox.
pub(crate) struct Dialler {
    /// The `dial` setting: addresses that override the peer addresses in the topology, by node name.
    pub(crate) addresses: BTreeMap<String, String>,
    /// The topology in the node's own file.
    pub(crate) file: TopologySettings,
    pub(crate) certs: Option<Arc<Certs>>,
    pub(crate) outboxes: Arc<Outboxes>,
    pub(crate) driver: DriverHandle,
    pub(crate) greeting: Arc<Greeting>,
    pub(crate) service: Arc<Service>,
}

impl Dialler {
    /// Dials every peer on `runtime`, and tells the driver when a link comes up or breaks.
    pub(crate) fn start(self, runtime: &Handle) -> Peers {
        let (mut links, outboxes) = (JoinSet::new(), Arc::clone(&self.outboxes));
        let service = Arc::clone(&self.service);
        links.spawn_on(
            trips::tell(Arc::clone(&outboxes), self.driver.clone(), service),
            runtime,
        );
        if self.service.dials_peers() {
            links.spawn_on(self.keep(), runtime);
        }
        Peers { links, outboxes }
    }

    /// Starts and stops links as nodes join and leave, until the future is dropped.
    async fn keep(self) {
        let mut newest = self.service.live_names().subscribe();
        let mut links = BTreeMap::<NodeId, JoinSet<()>>::new();
        let mut could_roll_back = false;
        loop {
            let names = Arc::clone(&newest.borrow_and_update());
            if could_roll_back && names.under_way().is_none() {
                // A rebalancing that could be rolled back has ended, so keep the old links for `ROLLBACK_GRACE`. A rollback adds no
                // peer, so the delay affects only removed nodes. A new rebalancing ends the delay, because it needs its links at once.
                let mut later = self.service.live_names().subscribe();
                let next_move = later.wait_for(|it| it.under_way().is_some());
                let _ = tokio::time::timeout(ROLLBACK_GRACE, next_move).await;
            }
            could_roll_back = names.under_way().is_some_and(|it| it.stage < Stage::Moved);
            self.outboxes.update_peers(&names);
            let boxes = self.outboxes.boxes.borrow().clone();
            let gone: Vec<_> = links
                .extract_if(.., |peer, _| !boxes.contains_key(peer))
                .collect();
            for (peer, mut link) in gone {
                link.shutdown().await;
                self.outboxes.metrics.forget_peer(peer);
            }
            for (peer, outbox) in boxes {
                if !links.contains_key(&peer)
                    && let Some(link) = self.link(&names, peer, outbox)
                {
                    links.entry(peer).or_default().spawn(link.run());
                }
            }
            if newest.changed().await.is_err() {
                return;
            }
        }
    }

    fn link(&self, names: &Names, peer: NodeId, outbox: Arc<Outbox>) -> Option<Link> {
        let node = names.node_names(peer)?;
        let dialled = self.addresses.get(&node.name);
        let in_file = self.file.nodes().find(|(_, it)| it.name == node.name);
        let in_file = in_file.map_or(&node.peer_address, |(_, it)| &it.peer_address);
        Some(Link {
            me: self.outboxes.me,
            peer,
            address: dialled.unwrap_or(in_file).clone(),
            is_dialled: dialled.is_some(),
            certs: self.certs.clone(),
            greeting: Arc::clone(&self.greeting),
            outbox,
            service: Arc::clone(&self.service),
            driver: self.driver.clone(),
            metrics: Arc::clone(&self.outboxes.metrics),
        })
    }
}

/// The running links. Dropping this value ends them immediately.
pub(crate) struct Peers {
    links: JoinSet<()>,
    outboxes: Arc<Outboxes>,
}

impl Peers {
    /// Ends every link after its queued messages, and returns when the peers have read them. The caller must apply a timeout.
    pub(crate) async fn finish(&self) {
        let boxes = self.outboxes.boxes.borrow().clone();
        let streams: Vec<u64> = boxes.values().map(|outbox| outbox.finish()).collect();
        for (outbox, stream) in boxes.values().zip(streams) {
            outbox.closed(stream).await;
        }
    }

    /// Closes all links, and waits until they have ended.
    pub(crate) async fn stop(mut self) {
        for outbox in self.outboxes.boxes.borrow().values() {
            outbox.close();
        }
        self.links.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::flow::Lane;
    use hansa_consistency::key::{ClusterId, KeyspaceId, Row};
    use hansa_consistency::message::{Message, Snapshot};

    use super::*;
    use crate::residency::tests::names;

    #[tokio::test]
    async fn oversized_message_is_dropped_and_counted_without_breaking_the_link() {
        let (me, peer) = (NodeId(0), NodeId(1));
        let metrics = Arc::new(Metrics::new(names(), me));
        let outboxes = Outboxes::new(&LiveNames::new(names()), me, metrics.clone());
        let outbox = Arc::clone(&outboxes.boxes.borrow()[&peer]);
        outbox.open();
        let row = Row::new(KeyspaceId(0), 64, b"k", b"", None).unwrap();
        let long = Message::Snapshot(Snapshot {
            shard: row.shard(),
            after: vec![0; MESSAGE_BYTES_MAX].into(),
            rows: Vec::new(),
            ends: Vec::new(),
            more: false,
            retired: Hlc::ZERO,
        });
        for message in [long, Message::StartAsk] {
            let envelope = Envelope {
                cluster: ClusterId(0),
                from: me,
                start: 1,
                incarnation: 1,
                store_sequence: 0,
                configuration: 0,
                hlc: Hlc::ZERO,
                clocks: None,
                marks_weak_writes: false,
                omitted: Vec::new(),
                also: Vec::new(),
                message,
            };
            outboxes.send(peer, envelope);
        }
        let first = outbox.next(outbox.reader(Lane::Main)).await.unwrap();
        let kind = first[0].message.as_ref().unwrap().kind;
        assert_eq!(kind, Message::StartAsk.name());
        assert!(
            metrics
                .encode()
                .unwrap()
                .contains(r#"direction="oversized""#)
        );
    }
}
