//! The node as seen by an *endpoint*: the server of another protocol, such as DynamoDB's, that runs in the node's process.
//!
//! One request of such a protocol takes several native operations, and some of them are on rows that the client may not access. An
//! endpoint therefore first *admits* each item of a request as its client, and then runs the operations on the node's own authority.
//! Admission applies the rules of `serve.rs`: permissions, residency, rate limits, draining, metrics and the audit log.
//!
//! This file has admission, `endpoint/operations.rs` has the operations, and `endpoint/tables.rs` has the node's calls to its endpoint.
//! `endpoint/internal.rs` has the rows in which an endpoint keeps its own state, and `endpoint/memory.rs` has its memory charges.
//! `endpoint/protections.rs` decides whether the cluster encrypts and backs up the tables of a keyspace.

mod internal;
mod memory;
mod operations;
mod protections;
mod tables;

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1;

pub use self::internal::{InternalPage, InternalValue, MERGED_ROW_PREFIX};
pub use self::operations::{Access, Address, LoggedPage, LoggedValue, Page, Query};
pub use self::tables::{Claim, Tables};
use super::admission::Admission;
pub use super::description::level_name;
use super::needs::grant_level;
use crate::access::fields::Fields;
use crate::access::grant::{Need, Verb};
use crate::access::{Credentials, Denial, Principal};
use crate::audit::subject::AuditSubject;
use crate::dates::Dates;
use crate::driver::DriverHandle;
use crate::failure::Failure;
use crate::limits::MEET_WITHIN;
use crate::service::Service;
use crate::settings::Names;
use crate::wire;

/// The handle through which an endpoint uses its node.
#[derive(Clone)]
pub struct LocalNode(pub(crate) Arc<Service>);

/// An identified client of an endpoint.
#[derive(Clone)]
pub struct Client(Principal);

impl Client {
    /// The user's name.
    pub fn name(&self) -> &str {
        &self.0.name
    }
}

/// The properties of a keyspace that an endpoint depends on.
#[derive(Clone, Debug)]
pub struct KeyspaceFacts {
    /// Whether the keyspace has registers that only strong writes change, and has no time to live, parts or subject keys.
    pub has_plain_strong_registers: bool,
    /// Whether the keyspace offers level `regional` in place of `strong`.
    pub is_regional: bool,
    /// The random ID of the restore that has brought the keyspace's rows from a backup, if there was one.
    pub restore_id: Option<u64>,
    /// The number of shards.
    pub shards: u32,
    /// The regions that store the keyspace.
    pub regions: Vec<String>,
    /// The regions that vote on its strong writes.
    pub voters: Vec<String>,
}

/// An admitted item of a request. Dropping it records its outcome, which is `abandoned` unless [`Admitted::end`] was called.
pub struct Admitted(Admission<Arc<Service>, Principal>);

impl Admitted {
    /// Records the outcome: `ok`, or the reason of an error.
    pub fn end(self, outcome: &'static str) {
        self.0.end(outcome);
    }
}

/// Whether the node has a quorum and trusts its clock. The core's clock stands still until the peers have confirmed the time.
fn has_met_peers(driver: &DriverHandle) -> bool {
    let status = driver.status();
    status.strong_available
        && (status.peers.is_empty()
            || driver.now().wall_ms <= status.hlc.ms() + MEET_WITHIN.as_millis() as u64)
}

impl LocalNode {
    /// The node's name.
    pub fn name(&self) -> String {
        self.0.names().node_name(self.0.node).to_owned()
    }

    /// A hash of the cluster's ID.
    pub fn cluster(&self) -> String {
        format!("{:x}", self.0.names().cluster().0)
    }

    /// The number of nodes in the cluster.
    pub fn node_count(&self) -> usize {
        self.0.names().topology().nodes().count()
    }

    /// The name of the node's region.
    pub fn region(&self) -> String {
        self.0.names().region_name(self.0.region()).to_owned()
    }

    /// The node's hybrid clock as Unix time in milliseconds. Use it for ages and timestamps, but not for dates.
    pub fn now_ms(&self) -> u64 {
        crate::service::now(&self.0.driver).ms()
    }

    /// Cluster time and calendar time, for the dates in requests and replies.
    pub fn dates(&self) -> Dates {
        Dates::of(&self.0.driver)
    }

    /// The latest date that has certainly passed, as Unix time in milliseconds. Use it before an irreversible action.
    pub fn passed_ms(&self) -> u64 {
        self.0.driver.passed_ms()
    }

    /// Validates session tokens, and combines them. A failure can have a token with which the session continues.
    pub fn join_sessions(&self, tokens: &[Bytes]) -> Result<Bytes, Failure> {
        let (cluster, now, mut all) = (
            self.0.names().cluster(),
            self.0.driver.now(),
            Context::new(),
        );
        for token in tokens {
            let mut token = token.clone();
            self.0.continue_session(&mut token, None)?;
            all.join(
                &SessionToken::decode(cluster, now, &token).map_err(|it| Failure::token(&it))?,
            );
        }
        Ok(SessionToken::encode(cluster, &all))
    }

    /// Fails if the node is stopping, drained, joining or a witness.
    pub fn check_serving(&self) -> Result<(), Failure> {
        self.0.check_accepts_clients()?;
        self.0.check_not_witness(&self.0.names())?;
        self.0.check_joined()
    }

    /// Looks up a keyspace.
    pub fn keyspace(&self, name: &str) -> Result<KeyspaceFacts, Failure> {
        let names = self.0.names();
        let id = self.keyspace_id(&names, name)?;
        let policy = names
            .topology()
            .keyspace(id)
            .ok_or_else(Failure::unknown_keyspace)?;
        let voters = names.topology().voting_regions(id);
        Ok(KeyspaceFacts {
            has_plain_strong_registers: names.table_problems(id).next().is_none(),
            is_regional: names.topology().is_regional(id),
            restore_id: self.0.restore_of_rows(id).map(|it| it.id),
            shards: policy.shards.into(),
            regions: names.holder_names(id),
            voters: voters.map(|it| names.region_name(it).to_owned()).collect(),
        })
    }

    fn keyspace_id(&self, names: &Names, name: &str) -> Result<KeyspaceId, Failure> {
        let target = wire::target(names, name);
        target
            .map(|it| it.id)
            .map_err(|it| self.0.confirm_unknown_keyspace(names, it))
    }

    /// Identifies the client of an HTTP request that names the access key `key_id`. If the cluster has access rules, `verify` gets that
    /// key's secret, and must check the request's signature. Otherwise the connection alone identifies the client.
    pub async fn identify<E: From<Failure>>(
        &self,
        extensions: &Extensions,
        key_id: &str,
        verify: impl FnOnce(&str) -> Result<(), E>,
    ) -> Result<Client, E> {
        if let Some(client) = self.check_key(extensions, key_id, verify).await? {
            return Ok(client);
        }
        let (service, connection) = (&self.0, Credentials::of(extensions, &HeaderMap::new()));
        let signed = service.identify_now(&connection.signed_with(key_id));
        if let Some(denial) = signed.denial() {
            let failure = Failure::from(denial.clone());
            service.count(&signed, "authenticate", None, failure.reason);
            return Err(failure.into());
        }
        Ok(Client(signed))
    }

    /// The part of [`LocalNode::identify`] that reveals nothing about the key's user, so that `verify` may check less than the whole
    /// signature. Returns a client only if the connection alone identifies it.
    pub async fn check_key<E: From<Failure>>(
        &self,
        extensions: &Extensions,
        key_id: &str,
        verify: impl FnOnce(&str) -> Result<(), E>,
    ) -> Result<Option<Client>, E> {
        let (service, connection) = (&self.0, Credentials::of(extensions, &HeaderMap::new()));
        service.wait_after_startup(MEET_WITHIN, has_met_peers).await;
        let unsigned = service.identify(&connection).await;
        if !service.has_rules() {
            let checked = service.require(&unsigned, "authenticate", Need::to(Verb::Status));
            return Ok(checked.map(|()| Some(Client(unsigned)))?);
        }
        let secret =
            service
                .access()
                .secret_of(key_id, &connection, self.dates().for_credentials());
        let verified = secret
            .map_err(|it| Failure::from(it).into())
            .and_then(|it| verify(&it));
        verified
            .inspect_err(|_| service.count(&unsigned, "authenticate", None, "UNAUTHENTICATED"))?;
        Ok(None)
    }

    /// Counts a request in the audit log. [`LocalNode::admit`] and [`LocalNode::administer`] do so themselves, whatever their outcome.
    pub fn audit(
        &self,
        client: &Client,
        command: &'static str,
        keyspace: Option<&str>,
        subject: &AuditSubject,
        outcome: &'static str,
    ) {
        let id = keyspace.and_then(|name| Some(self.0.names().keyspace(name)?.0));
        self.0
            .count_with(&client.0, command, id, Some(subject), outcome);
    }

    /// Admits one item of a request, which needs the permissions `verbs` for the partition key or key prefix `key`. `command` and
    /// `level` are those of the equivalent native request.
    pub fn admit(
        &self,
        client: &Client,
        command: &'static str,
        subject: AuditSubject,
        level: v1::Level,
        keyspace: &str,
        key: &[u8],
        verbs: &[Verb],
    ) -> Result<Admitted, Failure> {
        let (service, names, principal) = (&self.0, self.0.names(), &client.0);
        let id = self
            .keyspace_id(&names, keyspace)
            .inspect_err(|it| self.audit(client, command, None, &subject, it.reason))?;
        let level = match level {
            v1::Level::Strong if names.topology().is_regional(id) => v1::Level::Regional,
            other => other,
        };
        let mut admission = Admission::begin(
            Arc::clone(service),
            principal.clone(),
            command,
            Some(id),
            level,
        );
        admission.subject = Some(subject);
        let check = || -> Result<(), Failure> {
            admission.check_open(&names, None)?;
            service.check_joined()?;
            for verb in verbs {
                let need = Need {
                    verb: *verb,
                    rows: Some((id, key)),
                    level: grant_level(level),
                };
                service.permit(principal, need)?;
                if principal.has_field_grants()
                    && !matches!(principal.fields(&names, need), Fields::All)
                {
                    let why = format!(
                        "the grants of user `{}` cover only some fields, but this API needs a grant without `fields`",
                        principal.name
                    );
                    return Err(Denial::NotGranted(why).into());
                }
            }
            Ok(principal.spend(service.driver.monotonic())?)
        };
        if let Err(failure) = check() {
            admission.end(failure.reason);
            return Err(failure);
        }
        Ok(Admitted(admission))
    }

    /// Whether the client has any permission for data or tables under this key prefix, and so may see their definition.
    pub fn is_visible(&self, client: &Client, keyspace: &str, prefix: &[u8]) -> bool {
        let names = self.0.names();
        let rows = names.keyspace(keyspace).map(|it| (it.0, prefix));
        let verbs = [Verb::Get, Verb::Scan, Verb::Put, Verb::Delete, Verb::Tables];
        verbs.into_iter().any(|verb| {
            client
                .0
                .check(
                    &names,
                    Need {
                        verb,
                        rows,
                        level: None,
                    },
                )
                .is_ok()
        })
    }

    /// Requires a permission for the table under a key prefix, and records nothing.
    pub fn permit(
        &self,
        client: &Client,
        verb: Verb,
        keyspace: &str,
        prefix: &str,
    ) -> Result<(), Failure> {
        // No grant can name a dropped keyspace, so its tables need the permission that dropping it needed.
        let id = self.0.names().keyspace(keyspace).map(|it| it.0);
        let need = id.map_or(Need::to(Verb::Access), |id| {
            Need::to(verb).of(id, prefix.as_bytes())
        });
        self.0.permit(&client.0, need)
    }

    /// Requires the permission `tables` for a key prefix, and then runs `work` between two lines of the audit log. The prefix appears in
    /// the log, so it must be a validated name. `work` returns its outcome.
    pub fn administer<'a>(
        &'a self,
        client: &'a Client,
        action: &'static str,
        subject: AuditSubject,
        keyspace: &'a str,
        prefix: &'a str,
        work: BoxFuture<'a, &'static str>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        async move {
            let (service, principal) = (&self.0, &client.0);
            let id = service.names().keyspace(keyspace).map(|it| it.0);
            let count = |failure: &Failure| {
                service.count_with(principal, action, id, Some(&subject), failure.reason);
            };
            let check = || -> Result<(), Failure> {
                self.check_serving()?;
                self.permit(client, Verb::Tables, keyspace, prefix)?;
                Ok(principal.spend(service.driver.monotonic())?)
            };
            check().inspect_err(count)?;
            let about = prefix.to_owned();
            service
                .recorded_as(principal, action, id, Some(&subject), about, work, |it| *it)
                .await
                .map(drop)
        }
        .boxed()
    }
}
