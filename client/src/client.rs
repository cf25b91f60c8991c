//! The client and its builder.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::dial::{Bearer, Certs};
use crate::endpoint::{Endpoint, Shared};
use crate::error::{Error, ErrorKind};
use crate::hedge::HEDGE_AFTER;
use crate::request_ids::Lanes;
use crate::route::{Candidate, order};

mod discovery;

use discovery::{DISCOVER_EVERY, Discovery};

/// Longest time a call may take: 60 s.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// Shortest time to live of a value: the clocks of two nodes may differ by as much.
pub const TTL_MIN: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// A connection to a cluster. Cheap to clone; clones share everything. One per process is enough.
///
/// Calls are made on the nearest endpoint: first the home region, then by measured round trip. When
/// an endpoint is down, calls go to the next one, and come back when it answers again: it is tried
/// in the background, about every second.
#[derive(Clone, Debug)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// None is ever taken out: calls know them by their places.
    endpoints: RwLock<Vec<Arc<Endpoint>>>,
    home: Option<String>,
    stays_home: bool,
    deadline: Duration,
    lanes: Lanes,
    shared: Arc<Shared>,
}

impl Client {
    /// Starts with no endpoint, 2 s to connect and 5 s per call.
    pub fn builder() -> Builder {
        Builder {
            endpoints: Vec::new(),
            home: None,
            stays_home: false,
            certs: None,
            bearer: Ok(Bearer::default()),
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            deadline: DEADLINE_DEFAULT,
            discover_every: None,
        }
    }

    /// How the endpoints are doing, in the order in which a call would ask them.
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

    /// Also those that are gone.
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

    /// Whether a call may go to a node of this region.
    pub(crate) fn may_ask(&self, region: &str) -> bool {
        !self.0.stays_home || self.0.home.as_deref() == Some(region)
    }

    /// Endpoints a call may use, the one to ask first in front.
    pub(crate) fn order(&self) -> Vec<usize> {
        let inner = &self.0;
        let candidate = |(index, endpoint): (usize, &Arc<Endpoint>)| {
            let health = endpoint.health();
            let home = inner.home.is_some() && health.region == inner.home;
            // One whose region is not known yet may be at home: its greeting tells.
            let may_ask = health
                .region
                .as_deref()
                .is_none_or(|name| self.may_ask(name));
            (may_ask && !health.gone).then_some(Candidate {
                index,
                home,
                round_trip: health.round_trip,
                down: health.down || endpoint.is_silent(),
            })
        };
        let endpoints = self.lock_endpoints();
        order(endpoints.iter().enumerate().filter_map(candidate).collect())
    }

    /// Waits until an endpoint is known to lead to this node, or none of them does.
    pub(crate) async fn find_node(&self, node: &str) {
        let leads_there =
            |index: usize| self.endpoint(index).health().node.as_deref() == Some(node);
        let all = self.order();
        if all.iter().any(|index| leads_there(*index)) {
            return;
        }
        let mut greetings = JoinSet::new();
        for index in all {
            let endpoint = self.endpoint(index);
            greetings.spawn(async move { endpoint.stream().await.ok().map(|_| index) });
        }
        while let Some(answer) = greetings.join_next().await {
            if let Ok(Some(index)) = answer
                && leads_there(index)
            {
                return greetings.detach_all();
            }
        }
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.0.deadline
    }

    pub(crate) fn lanes(&self) -> &Lanes {
        &self.0.lanes
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }
}

/// How one endpoint is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointInfo {
    /// Its address.
    pub url: String,
    /// Its region, as configured or as its node said.
    pub region: Option<String>,
    /// The node that answered there.
    pub node: Option<String>,
    /// The round trip, measured whenever a connection is made and smoothed; `None` before the first.
    pub round_trip: Option<Duration>,
    /// Whether the last attempt to reach it failed.
    pub down: bool,
}

/// What a [`Client`] is built from.
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<(Option<String>, String)>,
    home: Option<String>,
    stays_home: bool,
    certs: Option<Certs>,
    bearer: Result<Bearer, Error>,
    connect_timeout: Duration,
    deadline: Duration,
    discover_every: Option<Duration>,
}

impl Builder {
    /// The home region: its endpoints are asked first.
    pub fn region(mut self, name: impl Into<String>) -> Builder {
        self.home = Some(name.into());
        self
    }

    /// Fails rather than leave the home region. Needs [`region`](Builder::region). No request is sent
    /// to a node that says it is in another region.
    pub fn stay_in_region(mut self) -> Builder {
        self.stays_home = true;
        self
    }

    /// What to show and whom to believe at endpoints that are `https`.
    pub fn certs(mut self, certs: Certs) -> Builder {
        self.certs = Some(certs);
        self
    }

    /// Who the client is, by a token of `hansa access token`. It counts before a certificate, and goes to other machines over `https` only.
    pub fn token(mut self, token: impl AsRef<str>) -> Builder {
        self.bearer = Bearer::of(token.as_ref());
        self
    }

    /// Adds an endpoint of a region, `http://host:port`, or `https://host:port` with [`certs`](Builder::certs). A node that says it is in
    /// another region, or in another cluster than the first one that answered, is refused with
    /// `WRONG_ENDPOINT`, and the next endpoint is asked.
    pub fn endpoint(mut self, region: impl Into<String>, url: impl Into<String>) -> Builder {
        self.endpoints.push((Some(region.into()), url.into()));
        self
    }

    /// Adds an endpoint whose region is learned from its node.
    pub fn endpoint_anywhere(mut self, url: impl Into<String>) -> Builder {
        self.endpoints.push((None, url.into()));
        self
    }

    /// Also uses the other nodes that the topology names, at their `client_address`, and asks for it again about every 10 s. New nodes
    /// get calls once their data has come, and until they have left; endpoints that were named here stay. Under access rules it takes the verb `status`.
    pub fn discover(self) -> Builder {
        self.discover_every(DISCOVER_EVERY)
    }

    /// The same, asking about so often; more than 0.
    pub fn discover_every(mut self, time: Duration) -> Builder {
        self.discover_every = Some(time);
        self
    }

    /// How long an attempt to connect may take, greeting included, more than 0; 2 s unless told
    /// otherwise.
    pub fn connect_timeout(mut self, time: Duration) -> Builder {
        self.connect_timeout = time;
        self
    }

    /// How long a call may take that says nothing itself, more than 0 and at most [`DEADLINE_MAX`];
    /// 5 s unless told otherwise.
    pub fn deadline(mut self, time: Duration) -> Builder {
        self.deadline = time;
        self
    }

    /// Builds the client.
    ///
    /// Connects to all endpoints at once, to those of the home region only with
    /// [`stay_in_region`](Builder::stay_in_region), and waits until it is known which is nearest: until
    /// one of the home region greeted, or, without such a one, until all greeted or failed; at most
    /// the connect timeout, and 200 ms more than the first of all took. The others are connected to and measured in the background. An endpoint
    /// that is down is no error here: calls tell.
    ///
    /// Runs on the Tokio runtime it is awaited on, and so do the connections: it must outlive the
    /// client.
    ///
    /// # Errors
    /// Of kind [`Invalid`](crate::ErrorKind::Invalid): there is no endpoint, an address is none, the
    /// time bounds do not hold, or the home region has no endpoint. With [`discover`](Builder::discover) also when a
    /// node refuses to tell the topology.
    pub async fn build(self) -> Result<Client, Error> {
        self.check()?;
        let shared = Arc::new(Shared::default());
        let endpoint = |(region, url): &(Option<String>, String)| {
            let region = region.clone();
            let (shown, shared) = ((self.certs.as_ref(), self.bearer.clone()?), shared.clone());
            Endpoint::new((url, region), shown, self.connect_timeout, shared).map(Arc::new)
        };
        let endpoints: Result<Vec<_>, Error> = self.endpoints.iter().map(endpoint).collect();
        let client = Client(Arc::new(Inner {
            endpoints: RwLock::new(endpoints?),
            home: self.home,
            stays_home: self.stays_home,
            deadline: self.deadline,
            lanes: Lanes::default(),
            shared,
        }));
        client.greet().await;
        if let Some(every) = self.discover_every {
            let mut discovery = Discovery {
                certs: self.certs,
                bearer: self.bearer?,
                connect_timeout: self.connect_timeout,
                epoch: 0,
            };
            if let Err(error) = discovery.look(&client).await
                && matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid)
            {
                return Err(error);
            }
            tokio::spawn(discovery.keep(Arc::downgrade(&client.0), every));
        }
        Ok(client)
    }

    fn check(&self) -> Result<(), Error> {
        if self.endpoints.is_empty() {
            return Err(
                Error::invalid("the client has no endpoint: name at least one")
                    .with_field("endpoint"),
            );
        }
        if self.connect_timeout.is_zero() || self.deadline.is_zero() || self.deadline > DEADLINE_MAX
        {
            return Err(Error::invalid(
                "the connect timeout is more than 0, the deadline more than 0 and at most 60 s",
            ));
        }
        if self.discover_every == Some(Duration::ZERO) {
            return Err(Error::invalid(
                "the time between two looks at the topology is more than 0",
            ));
        }
        let Some(home) = &self.home else {
            return match self.stays_home {
                true => {
                    Err(Error::invalid("to stay in the home region, name it").with_field("region"))
                }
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
            "no endpoint is in the home region `{home}`; the endpoints are in {}",
            regions.join(", ")
        ))
        .with_field("region"))
    }
}

impl Client {
    /// Asks all endpoints a call may use who they are, and waits for the answers: with a home region
    /// for the first from there, and for none much longer than for the first of all. The others go on in the background and are
    /// measured, so that the nearest of them is known when it is needed.
    async fn greet(&self) {
        let mut greetings = JoinSet::new();
        for index in self.order() {
            let endpoint = self.endpoint(index);
            greetings.spawn(async move { endpoint.stream().await.ok().map(|_| index) });
        }
        let mut until = None;
        loop {
            let next = greetings.join_next();
            let answer = match until {
                Some(until) => timeout_at(until, next).await.unwrap_or_default(),
                None => next.await,
            };
            let Some(answer) = answer else {
                return greetings.detach_all();
            };
            if let Ok(Some(index)) = answer {
                until.get_or_insert_with(|| Instant::now() + HEDGE_AFTER);
                if self.0.home.is_some() && self.region_of(index) == self.0.home {
                    return greetings.detach_all();
                }
            }
        }
    }
}
