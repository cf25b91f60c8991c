//! The sending end of one link: connects, performs the handshake, sends until the link breaks, and reconnects after a
//! pause.
//!
//! A link is a gRPC stream that carries this node's messages to one peer. A link between regions also has a *bypass*: a second connection,
//! on which urgent messages pass large ones. The link works without it. The *driver* is the thread that produces those messages. The
//! cluster's *configuration* is the versioned topology on which all nodes agree, and may differ from this node's topology file.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use hansa_consistency::flow::{Lane, LinkReport};
use hansa_consistency::key::NodeId;
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::{PeerFrame, PeerHello, peer_frame};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use super::frames::{Frames, frame};
use super::inbound::{HelloError, WAITING_HEADER, check_hello, has_left};
use super::outbox::Outbox;
use crate::certs::Certs;
use crate::driver::DriverHandle;
use crate::greeting::Greeting;
use crate::limits::{
    CONNECT_WITHIN, CONNECTION_WINDOW_BYTES, HELLO_WITHIN, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT,
    MESSAGE_BYTES_MAX, RECONNECT_PAUSE_MAX, STREAM_WINDOW_BYTES,
};
use crate::metrics::{Direction, Metrics};
use crate::service::Service;

/// The first pause after a link broke.
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(50);

/// How long a link to a peer that is shutting down waits for the driver's last messages.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

/// The link to one peer.
pub(super) struct Link {
    pub(super) me: NodeId,
    pub(super) peer: NodeId,
    /// The peer's `host:port` according to this node's own settings.
    pub(super) address: String,
    /// Whether the `dial` setting gives the address. No other address is then tried.
    pub(super) is_dialled: bool,
    /// Set if the cluster uses TLS.
    pub(super) certs: Option<Arc<Certs>>,
    pub(super) greeting: Arc<Greeting>,
    pub(super) outbox: Arc<Outbox>,
    pub(super) service: Arc<Service>,
    pub(super) driver: DriverHandle,
    pub(super) metrics: Arc<Metrics>,
}

/// Formats an error with its chain of causes, because a transport error alone is not informative.
fn causes(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", causes(cause)),
        None => error.to_string(),
    }
}

pub(super) fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(CONNECT_WITHIN)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
}

/// The peer's further frames, and its handshake.
type Connected = (Streaming<PeerFrame>, PeerHello);

/// Why a link is down.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("cannot connect to the peer: {}", causes(.0))]
    Unreachable(#[from] tonic::transport::Error),
    #[error("the peer's name is not valid in a certificate: {0}")]
    Unnamed(#[from] std::io::Error),
    #[error("the peer did not complete the handshake in time")]
    Silent,
    #[error("{}", .0.message())]
    Status(#[from] Status),
    #[error("the peer's handshake was rejected: {0}")]
    Stranger(#[from] HelloError),
    #[error("a different node, `{0}`, answered at this address; check the peer's address")]
    SomebodyElse(String),
    #[error("the peer did not start the stream with a handshake")]
    Speechless,
    #[error("the peer closed the stream")]
    Ended,
    #[error("the peer has enabled TLS; reconnecting with TLS")]
    Secured,
    #[error("this node is waiting to join the cluster")]
    Joining,
}

/// Reports the link as down when dropped, however the link ended.
struct LinkUpGuard<'a>(&'a Link);

impl<'a> LinkUpGuard<'a> {
    fn begin(link: &'a Link) -> LinkUpGuard<'a> {
        link.metrics.link(link.peer, true);
        link.driver.link_up(link.peer);
        LinkUpGuard(link)
    }
}

impl Drop for LinkUpGuard<'_> {
    fn drop(&mut self) {
        let link = self.0;
        link.outbox.close();
        link.share_channel(None);
        link.metrics.link(link.peer, false);
        link.driver.link_down(link.peer);
    }
}

impl Link {
    /// Keeps the link up for as long as the node runs.
    pub(super) async fn run(self) {
        let peer = self.peer_name();
        self.metrics.link(self.peer, false);
        let mut pause = RECONNECT_PAUSE_MIN;
        let (mut said, mut by_file) = ([String::new(), String::new()], true);
        loop {
            if !self.both_take_part() {
                // This node or the peer has left the cluster. This task still runs for a short time if the cause was a rolled-back
                // rebalancing. Do not reconnect, because a new node may have the peer's address.
                tokio::time::sleep(RECONNECT_PAUSE_MIN).await;
                continue;
            }
            // The cluster's configuration and this node's topology file may give the peer different addresses. Either can be right, so
            // alternate until a link is up.
            let configured = self.configured_address();
            let address = configured
                .as_ref()
                .filter(|_| !by_file)
                .unwrap_or(&self.address);
            let (mut stood, began) = (false, Instant::now());
            let broken = self.keep(address, &mut stood).await;
            // If this node has taken the name of a removed node, the peer may complete the handshake and then disconnect. Treat a link
            // that the peer ends within `RECONNECT_PAUSE_MAX` as a failed attempt, so that the pause keeps growing.
            stood &= !matches!(broken, LinkError::Ended) || began.elapsed() > RECONNECT_PAUSE_MAX;
            let why = broken.to_string();
            // Log each reason only once, because a peer can be down for hours.
            let said = &mut said[usize::from(by_file)];
            if stood || why != *said {
                tracing::warn!(peer, address, why, "peer link is down");
                *said = why;
            }
            match stood {
                true => pause = RECONNECT_PAUSE_MIN,
                false => by_file = configured.is_none() || !by_file,
            }
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            pause = (pause * 2).min(RECONNECT_PAUSE_MAX);
        }
    }

    /// Lets the node's services call the peer over this link's connection, or withdraws that connection.
    fn share_channel(&self, channel: Option<Channel>) {
        self.service.neighbours().set(self.peer, channel);
    }

    fn both_take_part(&self) -> bool {
        let names = self.service.names();
        names.takes_part(self.peer) && names.takes_part(self.me)
    }

    fn peer_name(&self) -> String {
        self.service.names().node_name(self.peer).to_owned()
    }

    /// The peer's address in the cluster's configuration. Returns `None` if it equals `address`, or if the `dial` setting overrides it.
    fn configured_address(&self) -> Option<String> {
        let names = self.service.names();
        let address = &names.node_names(self.peer)?.peer_address;
        (!self.is_dialled && *address != self.address).then(|| address.clone())
    }

    /// Connects once, and runs the link until it breaks. Sets `stood` if the link was established.
    async fn keep(&self, address: &str, stood: &mut bool) -> LinkError {
        let (incoming, hello) = match self.connect(address, Lane::Main).await {
            Ok(connected) => connected,
            Err(broken) => {
                self.outbox.close();
                self.share_channel(None);
                return broken;
            }
        };
        *stood = true;
        let is_in_region = self.service.names().region_of(self.peer) == self.service.region();
        if hello.acknowledges {
            self.outbox.start_flow_control(is_in_region);
        }
        let _standing = LinkUpGuard::begin(self);
        tracing::info!(peer = self.peer_name(), "peer link is up");
        tokio::select! {
            broken = self.read(Lane::Main, incoming) => broken,
            never = self.keep_bypass(address), if hello.acknowledges && !is_in_region => match never {},
        }
    }

    async fn keep_bypass(&self, address: &str) -> Infallible {
        let mut has_warned = false;
        loop {
            match self.connect(address, Lane::Bypass).await {
                Ok((incoming, _)) => {
                    self.outbox.open_bypass();
                    self.read(Lane::Bypass, incoming).await;
                    has_warned = false;
                }
                Err(why) if !std::mem::replace(&mut has_warned, true) => tracing::warn!(
                    peer = self.peer_name(),
                    address,
                    %why,
                    "cannot open a second connection to a peer, so small messages can wait behind large ones; check for a limit on \
                     connections in a firewall or proxy"
                ),
                Err(_) => {}
            }
            self.outbox.close_bypass();
            tokio::time::sleep(RECONNECT_PAUSE_MAX).await;
        }
    }

    /// Handles the peer's frames until the connection breaks.
    async fn read(&self, lane: Lane, mut incoming: Streaming<PeerFrame>) -> LinkError {
        let meter = self.metrics.link_meter(self.peer);
        loop {
            match incoming.message().await {
                Ok(Some(frame)) => match frame.body {
                    Some(peer_frame::Body::Received(sent_bytes)) => {
                        if let Some(report) = self.outbox.acknowledge(lane, sent_bytes) {
                            if let LinkReport::Outgoing { lags, .. } = report {
                                meter.record_lags(Instant::now(), lags);
                            }
                            self.driver.link_busy(self.peer, report);
                        }
                    }
                    Some(peer_frame::Body::Closing(_)) if lane == Lane::Main => self.finish().await,
                    // Ignore other frames, which may come from a newer version.
                    _ => {}
                },
                Ok(None) => return LinkError::Ended,
                Err(status) => return status.into(),
            }
        }
    }

    /// Ends the stream to a peer that is shutting down, after sending every request that the core has already forwarded to that peer.
    /// The peer answers those requests on its own link.
    async fn finish(&self) {
        self.driver.link_down(self.peer);
        // A disk that hangs must not keep the link from ending and reconnecting.
        let _ = tokio::time::timeout(FLUSH_WITHIN, self.driver.flush()).await;
        self.outbox.finish();
    }

    /// Connects and performs the handshake.
    async fn connect(&self, address: &str, lane: Lane) -> Result<Connected, LinkError> {
        let endpoint = endpoint(address)?;
        let Some(certs) = &self.certs else {
            return self.greet(endpoint.connect().await?, lane).await;
        };
        let dialler = certs.dialler(&self.peer_name())?;
        let secured = endpoint.connect_with_connector(dialler.clone()).await;
        if secured.is_ok() || !certs.plain_links() {
            return self.greet(secured?, lane).await;
        }
        // While a cluster migrates to TLS, a peer may not have its certificates yet. TLS may also have failed because the peer was still
        // starting, and a plaintext link would never be upgraded. So try TLS again once the peer has answered.
        let connected = self.greet(endpoint.connect().await?, lane).await?;
        match endpoint.connect_with_connector(dialler).await {
            Ok(_) => Err(LinkError::Secured),
            Err(_) => Ok(connected),
        }
    }

    async fn greet(&self, channel: Channel, lane: Lane) -> Result<Connected, LinkError> {
        let mut client = PeerClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let greet = async {
            self.introduce(&mut client).await?;
            if lane == Lane::Main {
                self.outbox.open();
                let known = peer_frame::Body::Known(self.service.known());
                self.outbox.push_control("known", known);
            }
            let mut incoming = client.link(self.outgoing(lane)).await?.into_inner();
            let hello = self.read_hello(&mut incoming).await?;
            if lane == Lane::Main {
                self.share_channel(Some(channel));
            }
            Ok((incoming, hello))
        };
        let greeted = tokio::time::timeout(HELLO_WITHIN, greet).await;
        greeted.unwrap_or(Err(LinkError::Silent))
    }

    /// Sends only the handshake, if this node must not send messages yet. Fails if that is still so afterward. There are two cases:
    ///
    /// - The node waits to join. The peer may be waiting for this handshake too (`service/base/join_wait.rs`).
    /// - The node does not know the cluster's stored format, which may be too old for it. The reply can name the format.
    async fn introduce(&self, client: &mut PeerClient<Channel>) -> Result<(), LinkError> {
        let is_joining = self.service.is_joining();
        if !is_joining && self.greeting.agreed_format().is_some() {
            return Ok(());
        }
        let hello = frame(peer_frame::Body::Hello(self.greeting.hello()));
        let mut request = Request::new(stream::iter([hello]));
        if is_joining {
            let headers = request.metadata_mut();
            headers.insert(WAITING_HEADER, MetadataValue::from_static("true"));
        }
        let mut incoming = client.link(request).await?.into_inner();
        if is_joining {
            return Err(LinkError::Joining);
        }
        self.read_hello(&mut incoming).await?;
        match self.greeting.agreed_format() {
            Some(_) => Ok(()),
            None => Err(HelloError::UnknownFormat.into()),
        }
    }

    async fn read_hello(
        &self,
        incoming: &mut Streaming<PeerFrame>,
    ) -> Result<PeerHello, LinkError> {
        match incoming.message().await?.and_then(|frame| frame.body) {
            Some(peer_frame::Body::Hello(theirs)) => self.check(&theirs).map(|()| theirs),
            _ => Err(LinkError::Speechless),
        }
    }

    fn check(&self, theirs: &PeerHello) -> Result<(), LinkError> {
        let names = self.service.names();
        let checked = check_hello(&names, self.me, theirs);
        // The peer's configuration may say that a node with this node's name has left the cluster, and that a new node has joined under
        // the same name. If this node has data, it is the node that left, so it adopts that configuration here and learns of its removal.
        // If it has no data, it is the new node, and instead restarts with that configuration (`Service::offer`).
        if checked == Err(HelloError::OtherLayout)
            && names.version() == 0
            && !self.service.is_unused()
            && let Some(configuration) = has_left(self.me, theirs)
        {
            self.driver.configured(configuration);
        }
        let node = checked?;
        if node != self.peer {
            return Err(LinkError::SomebodyElse(theirs.node.clone()));
        }
        if let Some(configuration) = has_left(self.me, theirs).or_else(|| has_left(node, theirs)) {
            // One of the two nodes has left the cluster. Adopting the configuration that says so makes this node stop dialing the peer.
            self.driver.configured(configuration);
        }
        self.greeting.heard(node, theirs);
        Ok(())
    }

    /// The outgoing frames: the handshake, and then the messages from the outbox.
    fn outgoing(&self, lane: Lane) -> impl stream::Stream<Item = PeerFrame> + Send + use<> {
        let hello = frame(peer_frame::Body::Hello(self.greeting.hello()));
        let traffic = self.metrics.traffic(self.peer, Direction::Sent);
        let peers = self.service.names().members().count().saturating_sub(1);
        let meter = self.metrics.link_meter(self.peer);
        let reader = self.outbox.reader(lane);
        let frames = Frames::new(Arc::clone(&self.outbox), reader, traffic, meter, peers);
        let messages = stream::unfold(frames, |mut frames| async move {
            Some((frames.next().await?, frames))
        });
        stream::iter([hello]).chain(messages)
    }
}
