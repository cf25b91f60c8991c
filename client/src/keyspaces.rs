//! Creates, lists, changes and drops keyspaces. See `docs/build/keyspaces.md`.
//!
//! These calls use the `Admin` service instead of an endpoint's stream. They are idempotent, so any attempt can be repeated at any node.

use std::time::Duration;

use hansa_proto::v1;
use tokio::time::{Instant, sleep, timeout_at};

use crate::admin::{Admin, KeyspaceInfo};
use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::{Applied, Error, ErrorKind};

/// The time that a node gets for a change, which can wait for other changes, for transactions and for the other nodes.
const CHANGE_WITHIN: Duration = Duration::from_secs(30);

/// The pause between two passes over the endpoints.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The type of the values in a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum KeyspaceType {
    /// Bytes that a write replaces, as in an ordinary key-value store.
    Register,
    /// An integer to which concurrent increments add up.
    Counter,
    /// A counter that cannot fall below zero.
    Quota,
    /// A set of elements.
    Set,
    /// An estimate of the number of distinct elements.
    Distinct,
    /// A register that keeps all concurrently written values.
    Multi,
    /// Named fields, each of which is a register, a counter, a set or a flag.
    Map,
    /// The rows of a partition key, which change together atomically.
    Bundle,
}

impl KeyspaceType {
    /// All types.
    pub const ALL: &'static [KeyspaceType] = &[
        KeyspaceType::Register,
        KeyspaceType::Counter,
        KeyspaceType::Quota,
        KeyspaceType::Set,
        KeyspaceType::Distinct,
        KeyspaceType::Multi,
        KeyspaceType::Map,
        KeyspaceType::Bundle,
    ];

    /// Returns the lowercase name that listings and topology files use.
    pub fn name(self) -> &'static str {
        match self {
            KeyspaceType::Register => "register",
            KeyspaceType::Counter => "counter",
            KeyspaceType::Quota => "quota",
            KeyspaceType::Set => "set",
            KeyspaceType::Distinct => "distinct",
            KeyspaceType::Multi => "multi",
            KeyspaceType::Map => "map",
            KeyspaceType::Bundle => "bundle",
        }
    }
}

/// The definition of a keyspace, for [`Client::create_keyspaces`].
///
/// A setting that you omit has its default in a new keyspace, and is not compared with an existing keyspace.
#[derive(Clone, PartialEq, Debug)]
#[must_use]
pub struct KeyspaceSpec(pub(crate) v1::KeyspaceDefinition);

impl KeyspaceSpec {
    /// Defines a keyspace. Its name has 1 to 64 characters from a-z, 0-9, `-`, `_` and `.`, and starts with a letter or digit.
    pub fn new(name: impl Into<String>, of: KeyspaceType) -> KeyspaceSpec {
        KeyspaceSpec(v1::KeyspaceDefinition {
            name: name.into(),
            r#type: of.name().to_owned(),
            ..v1::KeyspaceDefinition::default()
        })
    }

    /// Sets the default time to live, from 1 s to 3650 days. By default, values do not expire.
    pub fn ttl(mut self, time: Duration) -> KeyspaceSpec {
        self.0.ttl_ms = ttl_ms(time);
        self
    }

    /// Sets the level of requests that do not specify one: eventual, session or strong. Without
    /// this option, a new keyspace gets the strongest level that its type and quorum allow.
    pub fn default_level(mut self, level: Consistency) -> KeyspaceSpec {
        self.0.default_level = level.name().to_owned();
        self
    }

    /// Makes the keyspace reject writes at the levels eventual and session.
    pub fn strong_only(mut self) -> KeyspaceSpec {
        self.0.mixing = "strong_only".to_owned();
        self
    }

    /// Makes the keyspace offer level regional in place of level strong. Its type must be register.
    pub fn regional(mut self) -> KeyspaceSpec {
        self.0.quorum = "region".to_owned();
        self
    }

    /// Adds a region that stores the keyspace. If you add none, all regions store it.
    pub fn region(mut self, name: impl Into<String>) -> KeyspaceSpec {
        self.0.regions.push(name.into());
        self
    }

    /// Sets the number of replicas in each region. 0 selects the default, which is 1.
    pub fn replicas(mut self, count: u32) -> KeyspaceSpec {
        self.0.replicas = count;
        self
    }

    /// Sets the number of shards. 0 selects the default, which is 64.
    pub fn shards(mut self, count: u32) -> KeyspaceSpec {
        self.0.shards = count;
        self
    }
}

/// The result is never 0, which would mean that there is no TTL. The node rejects a TTL that is too short.
fn ttl_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|it| (*it).to_owned()).collect()
}

fn is_temporary(error: &Error) -> bool {
    use ErrorKind::{Indeterminate, Overloaded, Unavailable, Unreachable};
    matches!(
        error.kind(),
        Unreachable | Unavailable | Overloaded | Indeterminate
    )
}

impl Client {
    /// Creates the keyspaces that do not exist yet, all or none. When the call returns, you can use them in every region that responds.
    ///
    /// Many instances of an application can make this call at the same time. If all keyspaces exist, it needs only the `status`
    /// permission, and works in a region that is cut off. Otherwise it needs the `access` permission and a majority of regions.
    /// Creating a dropped keyspace that is not purged yet restores its data.
    ///
    /// Like the other changes of keyspaces, the call is retried until the client's deadline, and its last attempt can take 30 s.
    /// You can repeat it after any error.
    ///
    /// # Errors
    ///
    /// * `CHANGE_REFUSED`: a keyspace exists with other settings, or the cluster has too many keyspaces.
    /// * `INVALID`: a name or a setting is invalid.
    pub async fn create_keyspaces(&self, specs: &[KeyspaceSpec]) -> Result<(), Error> {
        let request = v1::ChangeKeyspacesRequest {
            create: specs.iter().map(|it| it.0.clone()).collect(),
            ..v1::ChangeKeyspacesRequest::default()
        };
        self.change_keyspaces("create_keyspaces", request).await
    }

    /// Lists the keyspaces that the nearest node knows. The call needs the `status` permission.
    ///
    /// # Errors
    ///
    /// Fails if no node responds in time.
    pub async fn list_keyspaces(&self) -> Result<Vec<KeyspaceInfo>, Error> {
        let call = |admin: Admin| async move { admin.topology().await };
        match self.call_any_admin(call).await {
            Ok(topology) => Ok(topology.keyspaces),
            Err(error) => Err(error.in_call("list_keyspaces", "")),
        }
    }

    /// Sets the default time to live for new writes to a keyspace. `None` removes it, which only a register keyspace allows.
    ///
    /// # Errors
    ///
    /// Fails like [`create_keyspaces`](Client::create_keyspaces), and with `UNKNOWN_KEYSPACE`.
    pub async fn set_keyspace_ttl(&self, name: &str, ttl: Option<Duration>) -> Result<(), Error> {
        let request = v1::ChangeKeyspacesRequest {
            set_ttl: vec![v1::KeyspaceTtl {
                name: name.to_owned(),
                ttl_ms: ttl.map_or(0, ttl_ms),
            }],
            ..v1::ChangeKeyspacesRequest::default()
        };
        self.change_keyspaces("set_keyspace_ttl", request).await
    }

    /// Drops keyspaces, and ignores names that do not exist. The cluster keeps their data for 24 hours.
    ///
    /// # Errors
    ///
    /// Fails like [`create_keyspaces`](Client::create_keyspaces). `CHANGE_REFUSED` means that a keyspace cannot be dropped.
    pub async fn drop_keyspaces(&self, names: &[&str]) -> Result<(), Error> {
        let request = v1::ChangeKeyspacesRequest {
            drop: owned(names),
            ..v1::ChangeKeyspacesRequest::default()
        };
        self.change_keyspaces("drop_keyspaces", request).await
    }

    /// Deletes keyspaces, dropped or not, with their data at once. This cannot be undone. Ignores names that do not exist.
    ///
    /// # Errors
    ///
    /// Fails like [`drop_keyspaces`](Client::drop_keyspaces), and with `CHANGE_UNDER_WAY` while the cluster is rebalancing.
    pub async fn purge_keyspaces(&self, names: &[&str]) -> Result<(), Error> {
        let request = v1::ChangeKeyspacesRequest {
            purge: owned(names),
            ..v1::ChangeKeyspacesRequest::default()
        };
        self.change_keyspaces("purge_keyspaces", request).await
    }

    async fn change_keyspaces(
        &self,
        method: &'static str,
        request: v1::ChangeKeyspacesRequest,
    ) -> Result<(), Error> {
        let call = |admin: Admin| {
            let (admin, request) = (admin.waiting_at_least(CHANGE_WITHIN), request.clone());
            async move { admin.change_keyspaces(request).await }
        };
        let outcome = self.call_any_admin(call).await;
        outcome.map_err(|error| error.in_call(method, ""))
    }

    /// Makes an idempotent call at one endpoint after another. No attempt begins after the client's deadline.
    async fn call_any_admin<T, F>(&self, call: impl Fn(Admin) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + self.deadline();
        let mut reported = Error::unreachable("no endpoint could be reached before the deadline");
        let mut may_be_applied = false;
        'passes: loop {
            let mut may_succeed_later = false;
            for index in self.order() {
                let endpoint = self.endpoint(index);
                let outcome = match timeout_at(deadline, endpoint.admin()).await {
                    Err(_) => break 'passes,
                    Ok(Err(error)) => Err(error),
                    // The handshake may have revealed a region that this client must not use.
                    Ok(Ok(_)) if !self.order().contains(&index) => continue,
                    Ok(Ok(admin)) => call(admin).await,
                };
                let error = match outcome {
                    Ok(reply) => return Ok(reply),
                    Err(error) => error,
                };
                may_be_applied |= error.applied() == Applied::Maybe;
                may_succeed_later |= is_temporary(&error);
                let is_final = !is_temporary(&error)
                    && !matches!(error.reason(), "NOT_SERVED" | "WRONG_ENDPOINT");
                // The answer of a node says more than a failed connection.
                if error.kind() != ErrorKind::Unreachable
                    || reported.kind() == ErrorKind::Unreachable
                {
                    reported = error;
                }
                if is_final || Instant::now() >= deadline {
                    break 'passes;
                }
            }
            if !may_succeed_later || Instant::now() + RETRY_AFTER >= deadline {
                break;
            }
            sleep(RETRY_AFTER).await;
        }
        Err(match may_be_applied {
            true => reported.after_unknown(),
            false => reported,
        })
    }
}
