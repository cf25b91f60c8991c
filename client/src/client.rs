//! The client and its builder.
//!
//! A client holds a list of *endpoints*, which are the nodes that it may call. The application lists them in the
//! builder, and `discovery.rs` can add the cluster's other nodes. The crate documentation describes routing and
//! retries.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::admin::Admin;
use crate::dial::{Address, Certs};
use crate::endpoint::{Endpoint, EndpointRole, SharedEndpointState};
use crate::error::Error;
use crate::hedge::HEDGE_AFTER;
use crate::request_ids::Lanes;
use crate::route::{Candidate, order};
use crate::server_time::ServerTime;
use crate::token::TokenSource;
use crate::write_time::WriteClass;

mod discovery;
pub(crate) mod survey;

use discovery::{DISCOVER_EVERY, Discovery, is_permanent};

/// The longest deadline that a call can have: 60 s.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// The shortest time to live (TTL) that a value can have: 1 s. The clocks of two nodes may differ
/// by this much.
pub const TTL_MIN: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// A client for one Hansa cluster.
///
/// Clones are cheap and share the same connections, so one client per process is enough.
///
/// The client sends each call to the nearest endpoint. It prefers the home region, then the lowest
/// measured round-trip time. The client monitors its endpoints in the background. When an endpoint
/// is down or stops responding, calls go to the next endpoint until it recovers.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientState>);

#[derive(Debug)]
struct ClientState {
    /// Endpoints are never removed, because calls refer to them by index.
    endpoints: RwLock<Vec<Arc<Endpoint>>>,
    home: Option<String>,
    stays_home: bool,
    regional_home: OnceLock<String>,
    deadline: Duration,
    lanes: Lanes,
    shared: Arc<SharedEndpointState>,
}

impl Drop for ClientState {
    fn drop(&mut self) {
        // Wakes the discovery task, which then ends.
        self.shared.rediscover.notify_one();
    }
}

impl Client {
    /// Returns a builder with no endpoints, a 2 s connect timeout and a 5 s deadline per call.
    pub fn builder() -> Builder {
        Builder {
            endpoints: Vec::new(),
            home: None,
            stays_home: false,
            certs: None,
            token: Ok(TokenSource::Absent),
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            deadline: DEADLINE_DEFAULT,
            discover_every: None,
        }
    }

    /// Returns the state of each endpoint, in the order in which a call would try them.
    pub fn endpoints(&self) -> Vec<EndpointInfo> {
        let info = |index: usize| {
            let endpoint = self.endpoint(index);
            let health = endpoint.health();
            EndpointInfo {
                url: endpoint.url.clone(),
                region: health.region,
                node: health.node,
                round_trip: health.round_trip,
                down: health.down,
            }
        };
        self.order().into_iter().map(info).collect()
    }

    fn lock_endpoints(&self) -> RwLockReadGuard<'_, Vec<Arc<Endpoint>>> {
        self.0
            .endpoints
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn endpoint(&self, index: usize) -> Arc<Endpoint> {
        Arc::clone(&self.lock_endpoints()[index])
    }

    /// Returns all endpoints, including those that have left the topology.
    fn all_endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.lock_endpoints().clone()
    }

    fn add_endpoint(&self, endpoint: Arc<Endpoint>) {
        let all = self.0.endpoints.write();
        all.unwrap_or_else(PoisonError::into_inner).push(endpoint);
    }

    pub(crate) fn region_of(&self, index: usize) -> Option<String> {
        self.endpoint(index).health().region
    }

    /// The region of all requests at level regional. Without a home region, the first such request sets it.
    pub(crate) fn regional_home(&self) -> &OnceLock<String> {
        &self.0.regional_home
    }

    /// Makes a node's region the region of regional requests, unless one is already set.
    pub(crate) async fn adopt_region_of(&self, node: &str) {
        if self.regional_home().get().is_some() {
            return;
        }
        self.find_node(node).await;
        let found = self
            .endpoints()
            .into_iter()
            .find(|it| it.node.as_deref() == Some(node));
        if let Some(region) = found.and_then(|it| it.region) {
            self.regional_home().get_or_init(|| region);
        }
    }

    /// Whether a call may go to a node of this region.
    pub(crate) fn may_use_region(&self, region: &str) -> bool {
        !self.0.stays_home || self.0.home.as_deref() == Some(region)
    }

    /// Returns the indices of the endpoints that a call may use, in the order in which to try them.
    pub(crate) fn order(&self) -> Vec<usize> {
        self.order_for(None)
    }

    /// Like [`order`](Client::order), but for a write, an endpoint that stalls such writes ranks as failed.
    pub(crate) fn order_for(&self, write: Option<WriteClass>) -> Vec<usize> {
        let inner = &self.0;
        let candidate = |(index, endpoint): (usize, &Arc<Endpoint>)| {
            let health = endpoint.health();
            let home = inner.home.is_some() && health.region == inner.home;
            // An endpoint whose region is still unknown may be in the home region. Its handshake will show that.
            let may_use_region = health
                .region
                .as_deref()
                .is_none_or(|name| self.may_use_region(name));
            (may_use_region && health.role != EndpointRole::Gone).then_some(Candidate {
                index,
                region: health.region,
                home,
                round_trip: health.round_trip,
                down: health.down
                    || endpoint.is_silent()
                    || write.is_some_and(|it| endpoint.is_stalled(it)),
                standby: health.role == EndpointRole::Standby,
            })
        };
        let endpoints = self.lock_endpoints();
        order(endpoints.iter().enumerate().filter_map(candidate).collect())
    }

    /// Waits until an endpoint is known to belong to this node, or until all connection attempts have ended.
    pub(crate) async fn find_node(&self, node: &str) {
        let leads_there =
            |index: usize| self.endpoint(index).health().node.as_deref() == Some(node);
        if self.order().into_iter().any(leads_there) {
            return;
        }
        let mut handshakes = self.connect_all();
        while let Some(answer) = handshakes.join_next().await {
            if let Ok(Some(index)) = answer
                && leads_there(index)
            {
                return;
            }
        }
    }

    /// Connects to every endpoint that calls may use. Each task returns its endpoint's index if the
    /// handshake succeeds. Dropping the tasks does not stop the attempts.
    fn connect_all(&self) -> JoinSet<Option<usize>> {
        let mut handshakes = JoinSet::new();
        for index in self.order() {
            let connecting = self.endpoint(index).connect();
            handshakes.spawn(async move { connecting.wait().await.ok().map(|_| index) });
        }
        handshakes
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.0.deadline
    }

    pub(crate) fn lanes(&self) -> &Lanes {
        &self.0.lanes
    }

    /// The time in the latest handshake, or `None` if no node has answered yet. For Hansa's own programs; not part of the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn server_time(&self) -> Option<ServerTime> {
        self.shared().server_time()
    }

    pub(crate) fn shared(&self) -> &Arc<SharedEndpointState> {
        &self.0.shared
    }
}

/// The state of one endpoint, as returned by [`Client::endpoints`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointInfo {
    /// The endpoint's URL.
    pub url: String,
    /// The endpoint's region, as configured or as reported by its node.
    pub region: Option<String>,
    /// The name of the node that answered at this URL.
    pub node: Option<String>,
    /// The smoothed round-trip time, measured each time a connection opens. `None` until the first
    /// connection.
    pub round_trip: Option<Duration>,
    /// Whether the last connection attempt failed, or the node stopped responding and its
    /// connection broke.
    pub down: bool,
}

/// Configures and builds a [`Client`]. Create it with [`Client::builder`].
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<(Option<String>, String)>,
    home: Option<String>,
    stays_home: bool,
    certs: Option<Certs>,
    token: Result<TokenSource, Error>,
    connect_timeout: Duration,
    deadline: Duration,
    discover_every: Option<Duration>,
}

impl Builder {
    /// Sets the home region. The client tries endpoints in this region first.
    ///
    /// [`build`](Builder::build) logs a warning through `tracing` if nodes answer, but none of them is in this region.
    pub fn region(mut self, name: impl Into<String>) -> Builder {
        self.home = Some(name.into());
        self
    }

    /// Restricts the client to its home region: a call fails instead of failing over to another
    /// region.
    ///
    /// Requires [`region`](Builder::region). The client never sends a request to a node that
    /// reports a different region.
    pub fn stay_in_region(mut self) -> Builder {
        self.stays_home = true;
        self
    }

    /// Sets the trusted certificate authorities and the client certificate for `https` endpoints.
    pub fn certs(mut self, certs: Certs) -> Builder {
        self.certs = Some(certs);
        self
    }

    /// Authenticates with a bearer token created by `hansa access token`.
    ///
    /// The token takes precedence over a client certificate. The client sends it only over `https`
    /// or to a loopback address.
    pub fn token(mut self, token: impl AsRef<str>) -> Builder {
        self.token = TokenSource::fixed(token.as_ref());
        self
    }

    /// Like [`token`](Builder::token), but reads the token from a file for each new connection.
    ///
    /// When a node rejects the token, the client reconnects and retries the call. To rotate the
    /// token without a failed call, replace the file before you revoke the old token.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.token = Ok(TokenSource::File(path.into()));
        self
    }

    /// Like [`token_file`](Builder::token_file), but gets the token from a callback.
    ///
    /// The callback runs once in [`build`](Builder::build) and once for each new connection
    /// and topology request, possibly concurrently. Its future is dropped if it exceeds the
    /// [connect timeout](Builder::connect_timeout). If it fails, the connection attempt fails and
    /// is repeated later.
    pub fn token_with<F, T, E>(mut self, callback: F) -> Builder
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        self.token = Ok(TokenSource::callback(callback));
        self
    }

    /// Adds an endpoint in the given region.
    ///
    /// The URL is `http://host:port`, or `https://host:port` together with
    /// [`certs`](Builder::certs). If the node reports a different region, or a different cluster
    /// than the first node that answered or its restored successor, the attempt fails with `WRONG_ENDPOINT` and the client
    /// tries the next endpoint. The same happens with `NOT_SERVED` if the node is older than version 0.5.0.
    pub fn endpoint(mut self, region: impl Into<String>, url: impl Into<String>) -> Builder {
        self.endpoints.push((Some(region.into()), url.into()));
        self
    }

    /// Adds an endpoint without naming its region. The client learns the region when it connects.
    pub fn endpoint_anywhere(mut self, url: impl Into<String>) -> Builder {
        self.endpoints.push((None, url.into()));
        self
    }

    /// Adds the endpoints of a comma-separated list, whose items are `URL` or `REGION=URL`. The demo
    /// prints such a list for the variable `HANSA_ENDPOINTS`.
    pub fn endpoint_list(self, list: &str) -> Builder {
        let items = list.split(',').map(str::trim).filter(|it| !it.is_empty());
        items.fold(self, |builder, item| match split_endpoint(item) {
            (Some(region), url) => builder.endpoint(region, url),
            (None, url) => builder.endpoint_anywhere(url),
        })
    }

    /// Enables node discovery.
    ///
    /// The client fetches the topology and also connects to the other nodes in it, at their
    /// `client_address`. It does so about every 10 s, when a node reports a new topology epoch, and
    /// when an endpoint fails. Until rebalancing has finished, a node discovered during it receives
    /// calls only if the other endpoints cannot serve them. Endpoints added to this builder are
    /// never removed. If access control is enabled, discovery requires the `status` permission.
    pub fn discover(self) -> Builder {
        self.discover_every(DISCOVER_EVERY)
    }

    /// Like [`discover`](Builder::discover), but fetches the topology at about this interval. The
    /// interval must be greater than zero.
    pub fn discover_every(mut self, time: Duration) -> Builder {
        self.discover_every = Some(time);
        self
    }

    /// Sets the timeout for one connection attempt, including the handshake. It must be greater
    /// than zero. The default is 2 s.
    pub fn connect_timeout(mut self, time: Duration) -> Builder {
        self.connect_timeout = time;
        self
    }

    /// Sets the deadline for calls that do not set their own. It must be greater than zero and at
    /// most [`DEADLINE_MAX`]. The default is 5 s.
    pub fn deadline(mut self, time: Duration) -> Builder {
        self.deadline = time;
        self
    }

    /// Builds the client and connects to its endpoints.
    ///
    /// The client connects to all endpoints concurrently, or only to those in the home region if
    /// [`stay_in_region`](Builder::stay_in_region) is set. This method returns as soon as one of
    /// the following happens:
    ///
    /// * An endpoint in the home region completes its handshake.
    /// * Every endpoint has connected, failed or reached the connect timeout.
    /// * 200 ms have passed since the first successful handshake.
    ///
    /// The remaining connections continue in the background. An unreachable endpoint does not make
    /// this method fail; calls report that error later.
    ///
    /// The connections run on the Tokio runtime that awaits this method, so that runtime must
    /// outlive the client.
    ///
    /// This method is cancel safe: dropping the future closes the connections that it has opened.
    ///
    /// # Errors
    ///
    /// Returns an [`Invalid`](crate::ErrorKind::Invalid) error if there are no endpoints, a URL is
    /// malformed, a timeout is out of range, the token cannot be loaded, or the home region has no
    /// endpoint. With [`discover`](Builder::discover), it also fails if a node rejects the topology
    /// request.
    pub async fn build(self) -> Result<Client, Error> {
        self.check()?;
        let token = self.token?;
        // Otherwise a wrong token source would look like an unreachable cluster.
        let loaded = timeout(self.connect_timeout, token.load()).await;
        loaded.unwrap_or_else(|_| {
            let why = "the token callback did not finish within the connect timeout: make it \
                       faster or increase the timeout";
            Err(Error::invalid(why).with_field("token"))
        })?;
        let shared = Arc::new(SharedEndpointState::default());
        let endpoint = |(region, url): &(Option<String>, String)| {
            let region = region.clone();
            let (certs, token, shared) = (self.certs.as_ref(), token.clone(), shared.clone());
            Endpoint::new(url, region, certs, token, self.connect_timeout, shared).map(Arc::new)
        };
        let endpoints: Result<Vec<_>, Error> = self.endpoints.iter().map(endpoint).collect();
        let client = Client(Arc::new(ClientState {
            endpoints: RwLock::new(endpoints?),
            regional_home: self.home.clone().map(OnceLock::from).unwrap_or_default(),
            home: self.home,
            stays_home: self.stays_home,
            deadline: self.deadline,
            lanes: Lanes::default(),
            shared,
        }));
        client.wait_for_handshakes().await;
        if let Some(every) = self.discover_every {
            let mut discovery = Discovery {
                certs: self.certs,
                token,
                connect_timeout: self.connect_timeout,
                epoch: 0,
                cluster_moves: 0,
            };
            let outcome = discovery.refresh(&client).await;
            if let Err(error) = &outcome
                && is_permanent(error)
            {
                return Err(error.clone());
            }
            let (inner, shared) = (Arc::downgrade(&client.0), Arc::clone(client.shared()));
            tokio::spawn(discovery.run(inner, shared, every, outcome));
        }
        if let Some(warning) = client.home_region_warning() {
            tracing::warn!("{warning}");
        }
        Ok(client)
    }

    /// Connects an [`Admin`] to the node at `url`, with this builder's certificates and token.
    ///
    /// The `Admin` reads the token file, or runs the token callback, before each call. The builder's
    /// [deadline](Builder::deadline) is the timeout for connecting and for each call. The builder
    /// needs no endpoints.
    ///
    /// This method is cancel safe: dropping the future closes the connection.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::connect_as`].
    pub async fn connect_admin(&self, url: &str) -> Result<Admin, Error> {
        let token = self.token.clone()?;
        let address = Address::new(url, self.certs.as_ref(), token, self.connect_timeout)?;
        Admin::at(url, &address, self.deadline).await
    }

    fn check(&self) -> Result<(), Error> {
        if self.endpoints.is_empty() {
            return Err(
                Error::invalid("the client has no endpoints: add at least one")
                    .with_field("endpoint"),
            );
        }
        if self.connect_timeout.is_zero() || self.deadline.is_zero() || self.deadline > DEADLINE_MAX
        {
            return Err(Error::invalid(
                "invalid timeout: the connect timeout must be greater than 0, and the deadline \
                 must be greater than 0 and at most 60 s",
            ));
        }
        if self.discover_every == Some(Duration::ZERO) {
            return Err(Error::invalid(
                "the discovery interval must be greater than 0",
            ));
        }
        let Some(home) = &self.home else {
            return match self.stays_home {
                true => Err(Error::invalid(
                    "cannot stay in the home region because none is set: set a region",
                )
                .with_field("region")),
                false => Ok(()),
            };
        };
        let may_be_home = |region: &Option<String>| region.as_ref().is_none_or(|name| name == home);
        if self.endpoints.iter().any(|(region, _)| may_be_home(region)) {
            return Ok(());
        }
        let regions: Vec<&str> = self
            .endpoints
            .iter()
            .filter_map(|e| e.0.as_deref())
            .collect();
        Err(Error::invalid(format!(
            "no endpoint is in the home region `{home}`; the endpoints are in {}. Add an endpoint \
             in the home region or choose another region",
            regions.join(", ")
        ))
        .with_field("region"))
    }
}

impl Client {
    /// Returns a warning if the regions of some endpoints are known, and the home region is not among them. This is not an error, because
    /// the nodes of the home region may only be down.
    pub(crate) fn home_region_warning(&self) -> Option<String> {
        let home = self.0.home.as_ref()?;
        let endpoints = self.all_endpoints();
        let regions: BTreeSet<String> = endpoints
            .iter()
            .filter_map(|it| it.health().region)
            .collect();
        if regions.is_empty() || regions.contains(home) {
            return None;
        }
        let regions: Vec<String> = regions.into_iter().collect();
        Some(format!(
            "no endpoint in the home region `{home}` has answered; the other endpoints are in {}. Check the \
             spelling of the region, and that its nodes are running",
            regions.join(", ")
        ))
    }

    /// Connects to all endpoints that calls may use, and waits for their handshakes. Stops waiting at the first
    /// handshake from the home region, or shortly after the first handshake from any region. The remaining attempts
    /// continue in the background, so their round-trip times are known before a failover.
    async fn wait_for_handshakes(&self) {
        let mut handshakes = self.connect_all();
        let mut until = None;
        loop {
            let next = handshakes.join_next();
            let answer = match until {
                Some(until) => timeout_at(until, next).await.unwrap_or_default(),
                None => next.await,
            };
            let Some(answer) = answer else {
                return;
            };
            if let Ok(Some(index)) = answer {
                until.get_or_insert_with(|| Instant::now() + HEDGE_AFTER);
                if self.0.home.is_some() && self.region_of(index) == self.0.home {
                    return;
                }
            }
        }
    }
}

/// Splits `URL` or `REGION=URL` into the region and the URL, and trims both. For Hansa's own programs; not part of the stable API.
#[doc(hidden)]
pub fn split_endpoint(text: &str) -> (Option<&str>, &str) {
    match text.split_once('=') {
        Some((region, url)) => (Some(region.trim()), url.trim()),
        None => (None, text.trim()),
    }
}
