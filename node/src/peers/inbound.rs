//! The receiving end of the links between nodes.
//!
//! A *link* is a gRPC stream that carries messages in one direction. A peer that connects sends a handshake frame, its *hello*. If the
//! peer belongs to this cluster, the node replies with its own hello, and from then on the peer sends messages. The node passes them to
//! the driver one frame at a time. While the driver is overloaded, the node stops reading the stream, and flow control slows the peer down. A
//! node acknowledges each mark as it reads it. A node that shuts down sends `closing`, and reads until the peer ends the stream.
//!
//! A node takes its topology from its own *topology file* until it learns the cluster's *configuration*, the versioned topology on which
//! all nodes agree. Messages and stored data identify a node by its *number*, which a new node can reuse after the node is removed.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::flow::LinkReport;
use hansa_consistency::index::IndexId;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::message::{Envelope, Message, Need, RequestIdDecoder, Transfer};
use hansa_proto::v1;
use hansa_proto::v1::peer_changes_reply::Outcome;
use hansa_proto::v1::peer_frame::Body;
use hansa_proto::v1::peer_server::Peer;
use hansa_proto::v1::{PeerFrame, PeerHello};
use prost::Message as _;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use super::frames::{Assembly, frame, lags_of};
use super::packed_rows::unpack_rows;
use crate::access::{Credentials, Who, credentials_of};
use crate::failure::{garbled_peer, refused_peer};
use crate::format::{self, OLDEST};
use crate::greeting::Greeting;
use crate::limits::{HELLO_WITHIN, REFUSED_PEER_LOG_INTERVAL};
use crate::lock::lock;
use crate::metrics::{Direction, Traffic};
use crate::mutant::{DiskMutant, DiskRules};
use crate::service::Service;
use crate::service::base::reports::ReportParts;
use crate::settings::{Names, Protections};
use crate::wire::{decode_envelope, encode_changes_error, unpack};

/// The request header with which a node that waits to join marks its handshake (`service/base/join_wait.rs`).
pub(super) const WAITING_HEADER: &str = "hansa-waiting";

/// Why a peer's handshake was rejected. The error is reported on both nodes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum HelloError {
    /// The peer uses a newer protocol.
    #[error(
        "the peer uses protocol version {theirs}, but this node supports only versions up to \
         {ours}; upgrade this node first"
    )]
    NewerFormat {
        /// The peer's version.
        theirs: u32,
        /// The newest version that this build supports.
        ours: u32,
    },
    /// The peer can write only formats that this version does not write.
    #[error(
        "the peer supports stored formats only up to {0}, but this version needs format {OLDEST} or newer; stop the peer, and start it \
         with this version and without `format_max`. If other nodes also have an older format, stop all of them first \
         (docs/operate/upgrade.md)"
    )]
    OlderFormat(u32),
    /// Neither node has an agreed format that this version writes.
    #[error(
        "neither of the two nodes knows that the cluster writes stored format {OLDEST} or newer; they connect when one of them has \
         learned that from another node. If the cluster writes an older format, finish its upgrade first (docs/operate/upgrade.md)"
    )]
    UnknownFormat,
    /// The peer belongs to another cluster.
    #[error(
        "the peer belongs to cluster `{theirs}`, but this node belongs to cluster `{ours}`; \
         check the peer addresses"
    )]
    OtherCluster {
        /// The peer's cluster.
        theirs: String,
        /// This node's cluster.
        ours: String,
    },
    /// The peer has a different topology.
    #[error(
        "the peer's topology (epoch {theirs}) differs from this node's topology (epoch {ours}); \
         give all nodes the same file"
    )]
    OtherTopology {
        /// The peer's topology epoch.
        theirs: u64,
        /// This node's topology epoch.
        ours: u64,
    },
    /// One node uses the cluster's configuration, and the other node's topology has different nodes or keyspaces, or another order.
    #[error(
        "one of the two nodes uses the cluster's configuration, but the other node's topology \
         file lists different keyspaces or nodes, or lists them in a different order; a node \
         without data restarts with the cluster's configuration automatically, but a node with \
         data needs an empty data directory"
    )]
    OtherLayout,
    /// The topology does not contain the peer, or has it in another region.
    #[error("the topology has no node `{node}` in region `{region}`")]
    UnknownNode {
        /// The name that the peer sent.
        node: String,
        /// The region that the peer sent.
        region: String,
    },
    /// The peer's certificate does not prove the name that the peer claims.
    #[error(
        "the peer claims to be `{0}`, but its certificate does not prove that name; give the \
         peer its own certificate and key"
    )]
    Unproved(String),
    /// The access rules list the peer's certificate under `denied`.
    #[error(
        "the access rules deny the certificate of `{0}`; issue a new certificate for that node"
    )]
    Denied(String),
    /// The peer claims to be this node.
    #[error(
        "the peer claims to be `{0}`, which is this node; either two nodes have the same name, \
         or a peer address points back to this node"
    )]
    Ourselves(String),
}

/// Validates a handshake that node `me` received, and returns the sender's number.
///
/// # Errors
/// [`HelloError`] if the sender is not a compatible member of this cluster.
pub(super) fn check_hello(
    names: &Names,
    me: NodeId,
    hello: &PeerHello,
) -> Result<NodeId, HelloError> {
    let newest = format::newest().into();
    if hello.format_version > newest || hello.format_version == 0 {
        return Err(HelloError::NewerFormat {
            theirs: hello.format_version,
            ours: newest,
        });
    }
    if hello.cluster_id != names.cluster_id() {
        return Err(HelloError::OtherCluster {
            theirs: hello.cluster_id.clone(),
            ours: names.cluster_id().to_owned(),
        });
    }
    if hello.newest_format < OLDEST.into() {
        return Err(HelloError::OlderFormat(hello.newest_format));
    }
    check_topology(names, me, hello)?;
    let region = |node: NodeId| names.node_names(node).map(|node| node.region);
    let claimed = names.region(&hello.region);
    match names.node(&hello.node) {
        Some(node) if node == me => Err(HelloError::Ourselves(hello.node.clone())),
        Some(node) if region(node) == claimed => Ok(node),
        _ => Err(HelloError::UnknownNode {
            node: hello.node.clone(),
            region: hello.region.clone(),
        }),
    }
}

/// Checks that the peer's topology is compatible with this node's. If both nodes use only their topology files, the files must be
/// equal. If one node uses the cluster's configuration, the other may use a file or an older configuration, provided that its
/// [layout](Names::layout) (the settings on which stored data depends) is a prefix of the newer layout.
fn check_topology(names: &Names, me: NodeId, hello: &PeerHello) -> Result<(), HelloError> {
    let (ours, theirs) = (names.layout(), &hello.layout[..]);
    let are_ahead = names.version() > 0 && !theirs.is_empty() && ours.starts_with(theirs);
    let are_behind = !hello.configuration.is_empty() && theirs.starts_with(ours);
    // If this node has left and rejoined, the peer's configuration gives it a new number, but its own topology file still gives it the
    // original number. The two topologies are then incompatible even if their layouts match.
    let is_renumbered = names.version() == 0
        && has_left(me, hello).is_some_and(|it| is_back(names.node_name(me), &it));
    if (are_ahead || are_behind) && !is_renumbered && !is_superseded(names, me, hello) {
        return Ok(());
    }
    if names.version() > 0 || !hello.configuration.is_empty() {
        return Err(HelloError::OtherLayout);
    }
    match hello.topology_digest[..] == names.digest().to_be_bytes() {
        true => Ok(()),
        false => Err(HelloError::OtherTopology {
            theirs: hello.topology_epoch,
            ours: names.epoch(),
        }),
    }
}

/// Returns the configuration in a peer's handshake, if that configuration says that `node` has finished leaving the cluster.
pub(crate) fn has_left(node: NodeId, hello: &PeerHello) -> Option<Arc<Configuration>> {
    let theirs = Configuration::from_record(&hello.configuration).ok()?;
    let is_leaving = theirs
        .moves
        .under_way
        .as_ref()
        .is_some_and(|it| it.from.has(node));
    (theirs.topology.former.contains_key(&node) && !is_leaving).then(|| Arc::new(theirs))
}

/// Whether this node or the peer was removed without learning of it, and still uses a number that now belongs to a new node.
fn is_superseded(names: &Names, me: NodeId, hello: &PeerHello) -> bool {
    if names.version() > 0 && hello.topology_epoch == names.epoch() {
        return false;
    }
    let theirs = Configuration::from_record(&hello.configuration).ok();
    let theirs = theirs.and_then(|it| Names::configured(&Arc::new(it), &Protections::new()).ok());
    theirs.is_some_and(|it| names.has_superseded_side(me, &it, &hello.node))
}

/// Whether a configuration has a node of this name.
fn is_back(name: &str, configuration: &Arc<Configuration>) -> bool {
    let names = Names::configured(configuration, &Protections::new());
    names.is_ok_and(|names| names.node(name).is_some_and(|it| names.takes_part(it)))
}

/// Whether the identity of a connection allows it to act as the node that its handshake names.
fn may_speak_as(who: &Who, peer: NodeId) -> bool {
    match who {
        Who::Anybody => true,
        Who::Node(node) => {
            *node == peer || DiskRules::of_process().broken(DiskMutant::HelloBelieved)
        }
        Who::User(_) | Who::Nobody => false,
    }
}

/// Limits the logging of rejected handshakes. A rejected peer reconnects every few seconds until the cause is fixed, such as a
/// different topology file.
///
/// Each node of the topology has one entry. All other names share an entry, because anyone who connects can choose a name.
#[derive(Debug, Default)]
struct RejectionLog {
    places: Mutex<BTreeMap<Option<NodeId>, RejectionCount>>,
}

#[derive(Debug)]
struct RejectionCount {
    logged: Instant,
    /// The rejections since `logged`.
    unlogged: u64,
}

impl RejectionLog {
    /// Counts a rejection at `now`. If it should be logged, returns the number of rejections since the last log line.
    fn refused(&self, peer: Option<NodeId>, now: Instant) -> Option<u64> {
        let mut places = self.lock();
        let Some(place) = places.get_mut(&peer) else {
            let (logged, unlogged) = (now, 0);
            places.insert(peer, RejectionCount { logged, unlogged });
            return Some(0);
        };
        if now.saturating_duration_since(place.logged) < REFUSED_PEER_LOG_INTERVAL {
            place.unlogged += 1;
            return None;
        }
        place.logged = now;
        Some(std::mem::take(&mut place.unlogged))
    }

    /// Resets the entry of a peer that has connected, so that its next rejection is logged.
    fn accepted(&self, peer: NodeId) {
        self.lock().remove(&Some(peer));
    }

    /// Locks the counts. Mutex poisoning is ignored, because the counts are valid at every moment.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Option<NodeId>, RejectionCount>> {
        lock(&self.places)
    }
}

/// The service `hansa.v1.Peer`.
pub(crate) struct PeerService {
    service: Arc<Service>,
    greeting: Arc<Greeting>,
    refusals: RejectionLog,
}

impl PeerService {
    /// Returns the caller's node number if the caller is a member of this cluster, and is the node that it claims to be.
    fn admit(&self, shown: Credentials, cluster_id: &str, node: &str) -> Option<NodeId> {
        let names = self.service.names();
        let (shown, node) = (shown.current(&names), names.node(node)?);
        let is_member = cluster_id == names.cluster_id() && names.takes_part(node);
        (is_member && may_speak_as(&shown.who, node) && !self.service.access().denies(&shown))
            .then_some(node)
    }

    /// Checks that a connection may act as the node `name`.
    fn authenticate(
        &self,
        shown: &Credentials,
        names: &Names,
        name: &str,
    ) -> Result<(), HelloError> {
        if self.service.access().denies(shown) {
            return Err(HelloError::Denied(name.to_owned()));
        }
        let is_proved = match names.node(name) {
            Some(peer) => may_speak_as(&shown.who, peer),
            // The peer may have joined after this node's topology file was written, so check its certificate by name.
            None => shown.who == Who::Anybody || shown.proves_node(name, names.cluster_id()),
        };
        match is_proved {
            true => Ok(()),
            false => Err(HelloError::Unproved(name.to_owned())),
        }
    }

    pub(crate) fn new(service: Arc<Service>, greeting: Arc<Greeting>) -> PeerService {
        PeerService {
            service,
            greeting,
            refusals: RejectionLog::default(),
        }
    }

    /// Builds the error for a rejected handshake, and logs it at a limited rate.
    fn refuse(&self, hello: &PeerHello, error: &HelloError) -> Status {
        let peer = self.service.names().node(&hello.node);
        if let Some(unlogged) = self.refusals.refused(peer, Instant::now()) {
            tracing::warn!(peer = hello.node, why = %error, unlogged, "rejected a connection from a peer");
        }
        refused_peer(error.to_string())
    }
}

/// One accepted link.
struct Inbound {
    service: Arc<Service>,
    greeting: Arc<Greeting>,
    shown: Credentials,
    peer: NodeId,
    frames: Streaming<PeerFrame>,
    traffic: Traffic,
    request_ids: RequestIdDecoder,
    assembly: Assembly,
    /// Whether the peer has lost data, according to its last message that shows this.
    is_peer_lost: bool,
}

impl Inbound {
    /// The frames that this node sends after its handshake. Polling the returned stream also reads the peer's frames, so both
    /// directions end together and no separate task is needed.
    fn replies(self) -> impl Stream<Item = Result<PeerFrame, Status>> + Send {
        let signal = self.service.incoming_links().register();
        let (marks, newest_mark) = watch::channel(0);
        let open = Some((Box::pin(self.drain(marks)), signal, newest_mark));
        stream::unfold(open, |open| async move {
            let (mut reading, mut signal, mut newest_mark) = open?;
            let body = tokio::select! {
                end = &mut reading => return end.map(|status| (Err(status), None)),
                () = &mut signal => Body::Closing(v1::PeerClosing {}),
                Ok(()) = newest_mark.changed() => Body::Received(*newest_mark.borrow_and_update()),
            };
            Some((Ok(frame(body)), Some((reading, signal, newest_mark))))
        })
    }

    /// Passes messages to the driver until the link ends, and their marks to `marks`. Returns the error to send to the peer, if any.
    async fn drain(mut self, marks: watch::Sender<u64>) -> Option<Status> {
        let names = self.service.names();
        loop {
            let frame = match self.frames.message().await {
                Ok(Some(frame)) => frame,
                // The peer closed the link, or is gone.
                Ok(None) | Err(_) => return None,
            };
            if self.service.names().holder(self.peer) > names.holder(self.peer) {
                // The peer was removed, and a new node has its number.
                return None;
            }
            if self.service.access().denies(&self.shown) {
                return Some(refused_peer(
                    HelloError::Denied(names.node_name(self.peer).to_owned()).to_string(),
                ));
            }
            if let Some(mark) = frame.mark {
                marks.send_replace(mark.sent_bytes);
                if let Some(report) = lags_of(&mark).map(LinkReport::Incoming) {
                    self.service.driver.link_busy(self.peer, report);
                }
            }
            let received = match frame.body {
                Some(Body::Part(part)) => self.receive_part(part).await,
                Some(Body::Packed(frame)) => self.receive_packed(frame).await,
                Some(Body::Envelope(envelope)) => self.receive(envelope, None, None).await,
                Some(Body::PackedRows(rows)) => self.receive_rows(rows).await,
                Some(Body::EnvelopeWithRequestIds(it)) => {
                    let envelope = it.envelope.unwrap_or_default();
                    self.receive(envelope, Some(it.difference), None).await
                }
                Some(Body::Trips(trips)) => {
                    self.service.trips().heard(self.peer, trips.trips);
                    Ok(())
                }
                // One of the two nodes has left the cluster, so close the link. The peer reconnects, and learns of the removal from the
                // handshake.
                Some(Body::Known(_)) if !self.both_take_part() => return None,
                Some(Body::Known(known)) => {
                    if known.access_version > 0 {
                        self.service.access().note_rules_exist();
                    }
                    self.greeting.peer_writes(known.format_version);
                    self.service.note_reported_backups(&known);
                    self.service.heard().said(self.peer, known);
                    Ok(())
                }
                // Ignore other frames, which may come from a newer version.
                Some(Body::Hello(_) | Body::Closing(_) | Body::Received(_)) | None => Ok(()),
            };
            if let Err(status) = received {
                let peer = names.node_name(self.peer);
                tracing::warn!(
                    peer,
                    why = status.message(),
                    "closed a connection from a peer"
                );
                return Some(status);
            }
        }
    }

    fn both_take_part(&self) -> bool {
        let names = self.service.names();
        names.takes_part(self.peer) && names.takes_part(self.service.node)
    }

    fn check_sender(&self, envelope: &Envelope) -> Result<(), Status> {
        match envelope.from == self.peer {
            true => Ok(()),
            false => Err(garbled_peer(
                "the message's sender is not the node that opened this connection",
            )),
        }
    }

    /// Logs the first message that shows a data loss. The driver's status is only a sample, which can miss a short recovery.
    fn log_data_loss(&mut self, envelope: &Envelope) {
        let is_lost = match &envelope.message {
            Message::Heartbeat(heartbeat) => heartbeat.lost,
            // A peer whose link comes up late can recover before its next heartbeat.
            Message::Transfer(Transfer::Fetch(fetch)) if !matches!(fetch.need, Need::Stage) => true,
            _ => return,
        };
        if is_lost && !self.is_peer_lost {
            let names = self.service.names();
            tracing::warn!(
                peer = names.node_name(self.peer),
                "a peer has lost data that it had stored, and does not vote until it has recovered; if you did not expect this, check \
                 that the peer's data directory is on the right disk or volume"
            );
        }
        self.is_peer_lost = is_lost;
    }

    /// Passes a message to the driver once its last part has arrived.
    async fn receive_part(&mut self, part: v1::PeerPart) -> Result<(), Status> {
        let whole = self.assembly.add(part.queue, &part.data, part.last);
        match whole.map_err(|error| garbled_peer(error.to_string()))? {
            None => Ok(()),
            Some(Body::Envelope(envelope)) => self.receive(envelope, part.difference, None).await,
            Some(Body::PackedRows(rows)) => self.receive_rows(rows).await,
            Some(Body::Packed(frame)) => self.receive_packed(frame).await,
            Some(_) => Err(garbled_peer("the parts of a frame do not form a message")),
        }
    }

    /// Passes the messages of a shared frame to the driver together.
    async fn receive_packed(&mut self, frame: Bytes) -> Result<(), Status> {
        let bytes = frame.len();
        let mut envelopes = unpack(&frame).map_err(|error| garbled_peer(error.to_string()))?;
        // The frame keeps the receive buffer alive, and the driver may make this task wait.
        drop(frame);
        let mut uncounted = bytes;
        for envelope in &envelopes {
            self.check_sender(envelope)?;
            self.log_data_loss(envelope);
            let kind = envelope.message.name();
            self.traffic.count(kind, std::mem::take(&mut uncounted));
        }
        let border = self.service.border();
        envelopes.retain(|it| border.pass(self.peer, &it.message).is_some());
        self.service.driver.deliver_all(envelopes, bytes).await;
        Ok(())
    }

    /// Passes a packed page of a shard's rows to the driver.
    async fn receive_rows(&mut self, rows: v1::PeerPackedRows) -> Result<(), Status> {
        let bytes = rows.encoded_len();
        let envelope = unpack_rows(rows).map_err(|error| garbled_peer(error.to_string()))?;
        self.receive(envelope, None, Some(bytes)).await
    }

    /// Passes a message to the driver. If the sender took the table of request IDs out of the message, `difference` holds that table,
    /// encoded as a difference from an earlier table (`request_ids.rs`). If its rows were packed, `packed_bytes` is its size on the wire.
    async fn receive(
        &mut self,
        envelope: v1::Envelope,
        difference: Option<Bytes>,
        packed_bytes: Option<usize>,
    ) -> Result<(), Status> {
        let bytes = envelope.encoded_len() + difference.as_ref().map_or(0, Bytes::len);
        let mut envelope =
            decode_envelope(envelope).map_err(|error| garbled_peer(error.to_string()))?;
        self.check_sender(&envelope)?;
        self.log_data_loss(&envelope);
        if let Some(difference) = difference {
            let restored = self.request_ids.attach(&mut envelope.message, &difference);
            restored.map_err(|error| garbled_peer(error.to_string()))?;
        }
        self.traffic
            .count(envelope.message.name(), packed_bytes.unwrap_or(bytes));
        if self
            .service
            .border()
            .pass(self.peer, &envelope.message)
            .is_some()
        {
            self.service.driver.deliver(envelope, bytes).await;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type LinkStream = Pin<Box<dyn Stream<Item = Result<PeerFrame, Status>> + Send>>;

    async fn changes(
        &self,
        request: Request<v1::PeerChangesRequest>,
    ) -> Result<Response<v1::PeerChangesReply>, Status> {
        let (shown, share, service) = (
            credentials_of(&request),
            request.into_inner(),
            &self.service,
        );
        let peer = self.admit(shown, &share.cluster_id, &share.node);
        let names = service.names();
        let keyspace = share
            .request
            .as_ref()
            .and_then(|it| names.keyspace(&it.keyspace));
        let may_receive = |region| {
            region == service.region()
                || keyspace.is_some_and(|it| crate::residency::permits(&names, it.0, region))
        };
        if !peer.is_some_and(|it| may_receive(names.region_of(it))) {
            return Err(refused_peer(
                "only nodes of this cluster may request changes on the peer port, and only within the keyspace's residency",
            ));
        }
        let reply = match service.read_share(share).await {
            Ok(served) => v1::PeerChangesReply {
                outcome: Some(Outcome::Page(served.into_wire())),
                ..v1::PeerChangesReply::default()
            },
            Err(failure) => encode_changes_error(failure, service.hlc()),
        };
        if let Some(((id, ..), peer)) = keyspace.zip(peer) {
            service.border().count_sent(id, peer, reply.encoded_len());
        }
        Ok(Response::new(reply))
    }

    async fn report(
        &self,
        request: Request<v1::PeerReportRequest>,
    ) -> Result<Response<v1::NodeReport>, Status> {
        let (shown, caller) = (credentials_of(&request), request.into_inner());
        let Some(peer) = self.admit(shown, &caller.cluster_id, &caller.node) else {
            return Err(refused_peer(
                "only nodes of the same cluster may request a report on the peer port",
            ));
        };
        let parts = ReportParts::with_all_barriers(caller.all_barriers);
        let report = self.service.report(Who::Node(peer), parts).await;
        let mut report = report.map_err(|it| self.service.refusal(it))?;
        report.files = caller.check_files.then(|| self.service.file_check());
        Ok(Response::new(report))
    }

    async fn verify_index(
        &self,
        request: Request<v1::PeerVerifyIndexRequest>,
    ) -> Result<Response<v1::PeerVerifyIndexReply>, Status> {
        let (shown, page) = (credentials_of(&request), request.into_inner());
        if self.admit(shown, &page.cluster_id, &page.node).is_none() {
            return Err(refused_peer(
                "only nodes of the same cluster may verify an index on the peer port",
            ));
        }
        let keyspace = u16::try_from(page.keyspace)
            .map_err(|_| garbled_peer("a keyspace number is out of range"))?;
        let index = IndexId {
            keyspace: KeyspaceId(keyspace),
            number: page.index,
        };
        let reply = self.service.verify_index_page(index, page).await;
        Ok(Response::new(reply))
    }

    async fn transact(
        &self,
        request: Request<v1::PeerTransactRequest>,
    ) -> Result<Response<v1::PeerTransactReply>, Status> {
        let (shown, call) = (credentials_of(&request), request.into_inner());
        let Some(peer) = self.admit(shown, &call.cluster_id, &call.node) else {
            return Err(refused_peer(
                "only nodes of the same cluster may forward a transaction",
            ));
        };
        Ok(Response::new(
            self.service.transact_for_peer(peer, call).await,
        ))
    }

    async fn quiesce(
        &self,
        request: Request<v1::PeerQuiesceRequest>,
    ) -> Result<Response<v1::PeerQuiesceReply>, Status> {
        let (shown, caller) = (credentials_of(&request), request.into_inner());
        if self
            .admit(shown, &caller.cluster_id, &caller.node)
            .is_none()
        {
            return Err(refused_peer(
                "only nodes of the same cluster may announce a purge",
            ));
        }
        let keyspaces: Result<Vec<_>, _> = caller
            .keyspaces
            .iter()
            .map(|it| u16::try_from(*it).map(KeyspaceId))
            .collect();
        let keyspaces = keyspaces.map_err(|_| garbled_peer("a keyspace number is out of range"))?;
        let busy = self.service.quiesce(&keyspaces).await;
        Ok(Response::new(v1::PeerQuiesceReply { busy }))
    }

    async fn link(
        &self,
        request: Request<Streaming<PeerFrame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let shown = credentials_of(&request);
        let is_peer_waiting = request.metadata().contains_key(WAITING_HEADER);
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(HELLO_WITHIN, frames.message()).await;
        let first =
            first.map_err(|_| refused_peer("the peer did not send its handshake in time"))??;
        let Some(Body::Hello(hello)) = first.and_then(|frame| frame.body) else {
            return Err(refused_peer("the peer's first frame is not a handshake"));
        };
        let (names, me) = (&self.service.names(), self.service.node);
        let shown = shown.current(names);
        let identity = self.authenticate(&shown, names, &hello.node);
        let peer = check_hello(names, me, &hello);
        if let (Ok(peer), Ok(())) = (&peer, &identity)
            && hello.configuration.is_empty()
            && names.takes_part(*peer)
        {
            // Record the peer's formats before the wait can end, so that a new cluster has its format when it starts to serve.
            self.greeting.heard(*peer, &hello);
            self.service.note_same_file(*peer, is_peer_waiting);
        }
        if let (Err(HelloError::OtherTopology { .. }), Ok(())) = (&peer, &identity) {
            self.service.offer_defaults(&hello);
        }
        let is_joining = self.service.is_joining();
        let conflicts = (peer == Err(HelloError::OtherLayout) || (is_joining && peer.is_ok()))
            && names.node(&hello.node).is_some();
        if identity.is_ok() && self.service.offer(&hello.configuration, conflicts) {
            return Err(refused_peer(
                "the node has lost its data, and is restarting with the cluster's configuration",
            ));
        }
        let peer = peer.and_then(|peer| identity.map(|()| peer));
        let peer = peer.map_err(|error| self.refuse(&hello, &error))?;
        if is_joining {
            return Err(refused_peer(
                "the peer has no data and is waiting to join the cluster; `hansa status` at that peer gives the reason",
            ));
        }
        if names.takes_part(peer) {
            self.greeting.heard(peer, &hello);
        }
        // The peer may write an older format. It switches when it reads a handshake with an agreed format.
        if self.greeting.agreed_format().is_none() {
            return Err(self.refuse(&hello, &HelloError::UnknownFormat));
        }
        self.refusals.accepted(peer);
        self.service.heard().greeted(peer, hello.start);
        tracing::info!(
            peer = hello.node,
            start = hello.start,
            "accepted a connection from a peer"
        );
        let greeting = frame(Body::Hello(self.greeting.hello()));
        let inbound = Inbound {
            service: Arc::clone(&self.service),
            greeting: Arc::clone(&self.greeting),
            shown,
            peer,
            frames,
            traffic: self.service.metrics.traffic(peer, Direction::Received),
            request_ids: RequestIdDecoder::default(),
            assembly: Assembly::default(),
            is_peer_lost: false,
        };
        let link = stream::once(async move { Ok(greeting) }).chain(inbound.replies());
        Ok(Response::new(Box::pin(link)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_cannot_act_as_another_node() {
        crate::mutant::holds_unless(DiskMutant::HelloBelieved, || {
            [1, 2].map(|peer| may_speak_as(&Who::Node(NodeId(1)), NodeId(peer))) == [true, false]
        });
    }

    #[test]
    fn repeated_rejections_are_logged_once_and_then_with_a_count() {
        let (refusals, begun) = (RejectionLog::default(), Instant::now());
        let (one, other) = (Some(NodeId(1)), Some(NodeId(2)));
        let later = begun + REFUSED_PEER_LOG_INTERVAL;
        assert_eq!(refusals.refused(one, begun), Some(0));
        for _ in 0..30 {
            assert_eq!(refusals.refused(one, begun), None);
        }
        assert_eq!(refusals.refused(other, begun), Some(0));
        assert_eq!(refusals.refused(None, begun), Some(0));
        assert_eq!(refusals.refused(one, later), Some(30));
        assert_eq!(refusals.refused(one, later), None);
        refusals.accepted(NodeId(1));
        assert_eq!(refusals.refused(one, later), Some(0));
    }
}
