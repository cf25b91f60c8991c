//! The connection from a site to its hub.
//!
//! All tasks share one connection to one of the configured URLs. When a call fails in a way that another node might not, the next call
//! connects to the next URL. Transfers in progress continue on the old connection unless it has failed, but a download stops waiting for
//! changes there.

use std::error::Error as _;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use hansa_certs::files::Folder;
use hansa_certs::{Dialler, tls};
use hansa_consistency::sites::Fault;
use hansa_proto::v1;
use hansa_proto::v1::sites_client::SitesClient;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt as _;

use super::silence::{self, COMPARED_EVERY, GRACE, LATE_AFTER};
use crate::driver::now;
use crate::failure::Failure;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::lock::lock;
use crate::settings::HubSettings;

/// The time limit for connecting.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// The time limit for a call without rows. On a slow link, it waits behind the pages of other calls.
const ANSWER_WITHIN: Duration = Duration::from_secs(5 * 60);

/// The time limit for a call with rows. Pings detect a dead connection much sooner, so this only has to allow for the slowest link.
const TRANSFER_WITHIN: Duration = Duration::from_secs(15 * 60);

/// The silence after which the site pings the hub. With [`PONG_WITHIN`], it bounds the time that the site stays with a silent node.
/// The pings also keep the mapping of a NAT router alive.
const PING_AFTER: Duration = Duration::from_secs(2);

/// The time limit for the answer to a ping.
const PONG_WITHIN: Duration = Duration::from_secs(8);

/// How long a download keeps waiting at a node that the site has left. Without this delay, two keyspaces that need different nodes would
/// make the site reconnect without a pause.
const LINGER: Duration = Duration::from_secs(2);

/// The reason why a step of the link failed.
#[derive(Clone, Debug)]
pub(super) enum LinkError {
    /// The hub did not answer.
    Unreachable(String),
    /// The hub answered with an error.
    Hub {
        code: Code,
        reason: String,
        message: String,
    },
    /// The site could not read or write its own data.
    Local(String),
    /// The site does not use the hub's keyspace until an operator has acted.
    Waiting(String),
}

impl LinkError {
    pub(super) fn has_reason(&self, wanted: &str) -> bool {
        matches!(self, LinkError::Hub { reason, .. } if reason == wanted)
    }

    /// Whether the hub would answer the same request in the same way until an operator changes something.
    pub(super) fn is_rejection(&self) -> bool {
        use Code::{InvalidArgument, NotFound, PermissionDenied};
        matches!(
            self,
            LinkError::Hub {
                code: InvalidArgument | NotFound | PermissionDenied,
                ..
            } | LinkError::Waiting(_)
        )
    }

    fn of(status: &Status) -> LinkError {
        if let Some(info) = status.get_details_error_info() {
            let (code, reason, message) = (status.code(), info.reason, status.message().to_owned());
            return LinkError::Hub {
                code,
                reason,
                message,
            };
        }
        if status.code() == Code::Unimplemented {
            let why =
                "the server does not support edge sites; use the client address of a Hansa node";
            return LinkError::Unreachable(why.to_owned());
        }
        let cause = std::iter::successors(status.source(), |it| (*it).source()).last();
        let mut why = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        // The TLS library's error arrives only as text.
        if why.contains("certificate not valid yet") || why.contains("certificate expired") {
            why += "; check the site's clock, and then the hub's certificate";
        }
        LinkError::Unreachable(why)
    }
}

impl From<Failure> for LinkError {
    fn from(failure: Failure) -> LinkError {
        LinkError::Local(failure.message)
    }
}

impl From<Fault> for LinkError {
    fn from(fault: Fault) -> LinkError {
        match fault {
            Fault::Waiting(why) => LinkError::Waiting(why),
            other => Failure::from(other).into(),
        }
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkError::Unreachable(why) => write!(f, "cannot reach the hub: {why}"),
            LinkError::Hub {
                reason, message, ..
            } => write!(f, "the hub answered {reason}: {message}"),
            LinkError::Local(why) => write!(f, "at the site: {why}"),
            LinkError::Waiting(why) => f.write_str(why),
        }
    }
}

/// The outcome of the latest calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    pub(super) url: String,
    /// When the hub last answered, on the monotonic clock.
    pub(super) answered_at: Option<Duration>,
    /// Set while the hub does not answer, or does not accept the token.
    pub(super) error: Option<LinkError>,
}

/// A channel, and the token that its calls carry.
#[derive(Clone)]
struct Session {
    channel: Channel,
    token: AsciiMetadataValue,
    /// Ends all calls when the transport has failed. The channel would otherwise connect again for each queued call, one after another.
    broken: CancellationToken,
}

#[derive(Default)]
struct State {
    /// The number of connections that were abandoned. It selects the URL.
    generation: usize,
    session: Option<Session>,
    contact: Contact,
    /// After the site has left a node that answers, the number of other nodes that may fail before the hub counts as unreachable.
    alternatives: usize,
    /// Whether the current node has last reported that it cannot reach a majority of the hub's regions.
    is_isolated: bool,
    /// Cancelled when the site leaves the current node.
    left: CancellationToken,
    /// The current node is not compared with the next node before this time, on the monotonic clock.
    compare_from: Duration,
}

impl State {
    fn select_next_url(&mut self, alternatives: usize) {
        (self.generation, self.session) = (self.generation.wrapping_add(1), None);
        (self.alternatives, self.is_isolated) = (alternatives, false);
        self.compare_from = Duration::ZERO;
        std::mem::take(&mut self.left).cancel();
    }
}

pub(super) struct Connection {
    settings: HubSettings,
    state: Mutex<State>,
}

impl Connection {
    pub(super) fn new(settings: HubSettings) -> Connection {
        Connection {
            settings,
            state: Mutex::default(),
        }
    }

    pub(super) fn contact(&self) -> Contact {
        let state = lock(&self.state);
        Contact {
            url: self.url(state.generation).to_owned(),
            ..state.contact.clone()
        }
    }

    fn url(&self, generation: usize) -> &str {
        let mut urls = self.settings.urls.iter().cycle();
        urls.nth(generation % self.settings.urls.len().max(1))
            .map_or("", String::as_str)
    }

    /// Prepares a connection. The files are read each time, so a new token or CA certificate needs no restart.
    fn open(&self, url: &str, pong_within: Duration) -> Result<Session, String> {
        let path = &self.settings.token_file;
        let token = std::fs::read_to_string(path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let token = format!("Bearer {}", token.trim()).parse();
        let mut token: AsciiMetadataValue =
            token.map_err(|_| format!("{} does not contain a token", path.display()))?;
        token.set_sensitive(true);
        // The `Dialler` sets up TLS, so the channel must not do that too.
        let endpoint = Endpoint::from_shared(url.replacen("https://", "http://", 1))
            .map_err(|it| it.to_string())?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_WITHIN)
            .http2_keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(pong_within)
            .keep_alive_while_idle(true);
        if !url.starts_with("https://") {
            return Ok(Session {
                channel: endpoint.connect_lazy(),
                token,
                broken: CancellationToken::new(),
            });
        }
        let folder = Folder::read(&self.settings.certs, None).map_err(|it| it.to_string())?;
        let dialler = Dialler::new(tls::dialling(&folder).map_err(|it| it.to_string())?);
        Ok(Session {
            channel: endpoint.connect_with_connector_lazy(dialler),
            token,
            broken: CancellationToken::new(),
        })
    }

    /// Returns the shared session, or a separate one whose pings may take longer.
    fn session(&self, pong_within: Duration) -> (usize, Result<Session, String>) {
        let mut state = lock(&self.state);
        let url = self.url(state.generation);
        let session = match &state.session {
            _ if pong_within > PONG_WITHIN => self.open(url, pong_within),
            Some(session) => Ok(session.clone()),
            None => self
                .open(url, pong_within)
                .inspect(|it| state.session = Some(it.clone())),
        };
        (state.generation, session)
    }

    async fn call<Q, R, F: Future<Output = Result<Response<R>, Status>>>(
        &self,
        message: Q,
        within: Duration,
        pong_within: Duration,
        send: impl FnOnce(SitesClient<Channel>, Request<Q>) -> F,
    ) -> Result<R, LinkError> {
        let (generation, session) = self.session(pong_within);
        let mut to_cancel = None;
        let outcome = async {
            let Session {
                channel,
                token,
                broken,
            } = session.map_err(LinkError::Unreachable)?;
            let mut request = Request::new(message);
            request.metadata_mut().insert("authorization", token);
            let client = SitesClient::new(channel).max_decoding_message_size(2 * MESSAGE_BYTES_MAX);
            let sent = tokio::select! {
                biased;
                sent = timeout(within, send(client, request)) => sent,
                () = broken.cancelled() => return Err(LinkError::Unreachable("the connection has failed".to_owned())),
            };
            match sent {
                Ok(Ok(reply)) => Ok(reply.into_inner()),
                Ok(Err(status)) => {
                    // Only an error of the transport has a source.
                    to_cancel = status.source().is_some().then_some(broken);
                    Err(LinkError::of(&status))
                }
                Err(_) => Err(LinkError::Unreachable(format!(
                    "no answer within {} s",
                    within.as_secs()
                ))),
            }
        };
        let outcome = outcome.await;
        self.record(generation, outcome.as_ref().err());
        // Cancel only now, so that the recorded error is the one with the cause.
        if let Some(broken) = to_cancel {
            broken.cancel();
        }
        outcome
    }

    /// Whether a node answers over a new connection.
    async fn answers(&self, url: &str) -> bool {
        let Ok(Session { channel, token, .. }) = self.open(url, PONG_WITHIN) else {
            return false;
        };
        let mut request = Request::new(v1::DescribeSiteRequest {});
        request.metadata_mut().insert("authorization", token);
        let mut hub = SitesClient::new(channel);
        hub.describe(request).await.is_ok()
    }

    /// Whether a late call should compare its node with the next one. If so, records the comparison.
    fn begins_comparison(&self, generation: usize) -> bool {
        let (mut state, now) = (lock(&self.state), now().monotonic);
        let begins = self.settings.urls.len() > 1
            && generation == state.generation
            && now >= state.compare_from;
        if begins {
            state.compare_from = now + COMPARED_EVERY;
        }
        begins
    }

    /// Runs a call to the current node. Ends the call with an error of the transport if it is late and the node proves to be silent.
    async fn unless_silent<R>(
        &self,
        call: impl Future<Output = Result<Response<R>, Status>>,
    ) -> Result<Response<R>, Status> {
        let generation = lock(&self.state).generation;
        let proves_silent = async {
            sleep(LATE_AFTER).await;
            let current = self.answers(self.url(generation));
            let next = self.answers(self.url(generation.wrapping_add(1)));
            self.begins_comparison(generation) && silence::is_silent(current, next, GRACE).await
        };
        tokio::select! {
            biased;
            outcome = call => outcome,
            true = Box::pin(proves_silent) => {
                let error = std::io::Error::other("the node does not answer, although the next node does");
                Err(Status::from_error(Box::new(error)))
            }
        }
    }

    fn record(&self, generation: usize, error: Option<&LinkError>) {
        let mut state = lock(&self.state);
        let is_silent = matches!(error, Some(LinkError::Unreachable(_)));
        if !is_silent {
            state.contact.answered_at = Some(now().monotonic);
        }
        if generation != state.generation {
            return;
        }
        let alternatives = std::mem::take(&mut state.alternatives);
        if is_silent && alternatives > 0 {
            return state.select_next_url(alternatives - 1);
        }
        let is_unauthenticated = error.is_some_and(|it| it.has_reason("UNAUTHENTICATED"));
        let next = error.filter(|_| is_silent || is_unauthenticated).cloned();
        let url = self.url(generation);
        match (&state.contact.error, &next) {
            (None, Some(error)) => {
                tracing::warn!(url, %error, "the link to the hub is down; retrying")
            }
            (Some(_), None) => tracing::info!(url, "the link to the hub is up"),
            _ => {}
        }
        state.contact.error = next;
        let is_node_failing = matches!(
            error,
            Some(LinkError::Hub {
                code: Code::Unavailable | Code::DeadlineExceeded | Code::Internal | Code::DataLoss,
                ..
            })
        );
        let may_need_new_token = error
            .is_some_and(|it| it.has_reason("SITE_DIVERGED") || it.has_reason("ACCESS_DENIED"));
        let is_in_wrong_region = error.is_some_and(|it| it.has_reason("RESIDENCY"));
        if is_silent || is_unauthenticated {
            state.select_next_url(0);
        } else if (is_node_failing || is_in_wrong_region) && self.settings.urls.len() > 1 {
            state.select_next_url(self.settings.urls.len() - 1);
        } else if may_need_new_token {
            state.session = None;
        }
    }

    fn record_description(&self, generation: usize, hub: &v1::DescribeSiteReply) {
        let mut state = lock(&self.state);
        if generation == state.generation {
            state.is_isolated = hub.server_hlc == 0;
        }
    }

    /// Continues at the next URL if the current node has reported to [`Self::describe`] that it cannot reach a majority of regions. Such a
    /// node cannot apply uploads, and its downloads lack the writes of the other regions.
    pub(super) fn leave_isolated_node(&self) {
        let mut state = lock(&self.state);
        if state.is_isolated && self.settings.urls.len() > 1 {
            state.select_next_url(self.settings.urls.len() - 1);
        }
    }

    /// Returns a future that completes [`LINGER`] after the site has left the node that it uses now.
    pub(super) fn node_left(&self) -> impl Future<Output = ()> {
        let left = lock(&self.state).left.clone();
        async move {
            left.cancelled().await;
            sleep(LINGER).await;
        }
    }

    pub(super) async fn describe(&self) -> Result<v1::DescribeSiteReply, LinkError> {
        let generation = lock(&self.state).generation;
        let described = self.call(
            v1::DescribeSiteRequest {},
            ANSWER_WITHIN,
            PONG_WITHIN,
            |mut hub, it| async move { self.unless_silent(hub.describe(it)).await },
        );
        let hub = described.await?;
        self.record_description(generation, &hub);
        Ok(hub)
    }

    pub(super) async fn download(
        &self,
        request: v1::DownloadRequest,
    ) -> Result<v1::DownloadReply, LinkError> {
        self.call(
            request,
            TRANSFER_WITHIN,
            PONG_WITHIN,
            |mut hub, it| async move { hub.download(it).await },
        )
        .await
    }

    /// Sends a page. `patience` multiplies the time limit for a ping, which waits behind the page.
    pub(super) async fn upload(
        &self,
        request: v1::UploadRequest,
        patience: u32,
    ) -> Result<v1::UploadReply, LinkError> {
        let pong_within = PONG_WITHIN * patience;
        let sent = self.call(
            request,
            TRANSFER_WITHIN,
            pong_within,
            |mut hub, it| async move {
                // A large page is always late, and would be costly to send again.
                match patience > 1 {
                    true => hub.upload(it).await,
                    false => self.unless_silent(hub.upload(it)).await,
                }
            },
        );
        sent.await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    /// A connection to three nodes, none of which the tests contact.
    fn connection(token_file: &std::path::Path) -> Connection {
        Connection::new(HubSettings {
            urls: ["http://a", "http://b", "http://c"]
                .map(str::to_owned)
                .to_vec(),
            token_file: token_file.into(),
            certs: "certs".into(),
        })
    }

    #[tokio::test]
    async fn connection_leaves_an_isolated_node_once_and_ends_the_waits_there() {
        let connection = connection("token".as_ref());
        let report = |generation, server_hlc| {
            let hub = v1::DescribeSiteReply {
                server_hlc,
                ..v1::DescribeSiteReply::default()
            };
            connection.record_description(generation, &hub);
            connection.leave_isolated_node();
            connection.contact().url
        };
        let has_left = lock(&connection.state).left.clone();
        let first_left = connection.node_left();
        assert_eq!(report(0, 1), "http://a");
        assert!(!has_left.is_cancelled());
        assert_eq!(report(0, 0), "http://b");
        assert_eq!(report(0, 0), "http://b", "the report is from the old node");
        assert!(!lock(&connection.state).left.is_cancelled());
        assert!(timeout(10 * LINGER, first_left).await.is_ok());
    }

    #[tokio::test]
    async fn connection_ends_the_calls_of_a_channel_only_if_its_transport_has_failed() {
        let token = tempfile::NamedTempFile::new().unwrap();
        let refused = Status::from_error(Box::new(std::io::Error::other("refused")));
        for (status, pong_within, ends) in [
            (refused.clone(), PONG_WITHIN, true),
            (Status::unavailable("from a proxy"), PONG_WITHIN, false),
            // A large page has its own channel.
            (refused, 4 * PONG_WITHIN, false),
        ] {
            let connection = connection(token.path());
            let never = |_, _| pending::<Result<Response<()>, Status>>();
            let mut other = Box::pin(connection.call((), ANSWER_WITHIN, pong_within, never));
            assert!(other.as_mut().now_or_never().is_none());
            let fail = |_, _| ready(Err::<Response<()>, Status>(status));
            let failed = connection.call((), ANSWER_WITHIN, PONG_WITHIN, fail).await;
            assert_eq!(other.now_or_never().is_some(), ends);
            let contact = connection.contact();
            assert_eq!(contact.url, "http://b");
            assert_eq!(
                contact.error.unwrap().to_string(),
                failed.unwrap_err().to_string()
            );
        }
    }

    #[test]
    fn connection_compares_each_node_with_the_next_once_per_interval() {
        let connection = connection("token".as_ref());
        assert!(connection.begins_comparison(0));
        assert!(!connection.begins_comparison(0));
        connection.record(0, Some(&LinkError::Unreachable(String::new())));
        assert!(
            !connection.begins_comparison(0),
            "the call is to the old node"
        );
        assert!(connection.begins_comparison(1));
    }

    #[test]
    fn a_site_that_looks_for_a_better_node_is_offline_only_if_all_nodes_are_silent() {
        for (code, reason) in [
            (Code::Unavailable, "QUORUM_UNREACHABLE"),
            (Code::FailedPrecondition, "RESIDENCY"),
        ] {
            let connection = Connection::new(HubSettings {
                urls: ["a", "b", "c"].map(str::to_owned).to_vec(),
                token_file: "token".into(),
                certs: "certs".into(),
            });
            let (reason, message) = (reason.to_owned(), String::new());
            connection.record(
                0,
                Some(&LinkError::Hub {
                    code,
                    reason,
                    message,
                }),
            );
            for (generation, url) in [(1, "b"), (2, "c"), (3, "a")] {
                let contact = connection.contact();
                assert!(contact.url == url && contact.error.is_none(), "{contact:?}");
                connection.record(generation, Some(&LinkError::Unreachable(String::new())));
            }
            assert!(connection.contact().error.is_some());
        }
    }
}
