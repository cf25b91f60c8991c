//! Authorization. [`Service::permit`] checks a request against the access rules and the *residency* restriction that keeps some keyspaces
//! within their regions, before any row is read. Requests for data come here from `service/request/serve.rs`. The table [`CALLS`] gives
//! the permission that each other call requires.

use std::collections::BTreeSet;

use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::timeout;

use crate::access::fields::Fields;
use crate::access::grant::{Need, Verb};
use crate::access::{Credentials, Denial, Principal};
use crate::dates::Dates;
use crate::failure::Failure;
use crate::limits::{ACCESS_AWAITED, MEET_WITHIN};
use crate::service::Service;
use crate::settings::Names;

/// Every call outside `Kv`: its path, its name in the audit log and over HTTP, and the minimum permission that it requires. Calls that
/// are not listed are rejected. The handler of a call that names a keyspace, or that may change something, may require further
/// permissions.
#[rustfmt::skip]
pub(crate) const CALLS: &[(&str, &str, Verb)] = &[
    ("/hansa.v1.Admin/Status", "status", Verb::Status),
    ("/hansa.v1.Admin/Topology", "topology", Verb::Status),
    ("/hansa.v1.Admin/Conflicts", "conflicts", Verb::Status),
    ("/hansa.v1.Admin/HotKeys", "hot_keys", Verb::Status),
    ("/hansa.v1.Admin/Repair", "repair", Verb::Status),
    ("/hansa.v1.Admin/Compact", "compact", Verb::Status),
    ("/hansa.v1.Admin/ChangeKeyspaces", "change_keyspaces", Verb::Status),
    ("/hansa.v1.Admin/Metrics", "metrics", Verb::Metrics),
    ("/hansa.v1.Admin/Digest", "digest", Verb::Operate),
    ("/hansa.v1.Admin/SetLink", "set_link", Verb::Operate),
    ("/hansa.v1.Admin/EvictRegion", "evict_region", Verb::Operate),
    ("/hansa.v1.Admin/SetDefaultLevel", "set_default_level", Verb::Operate),
    ("/hansa.v1.Admin/Drain", "drain", Verb::Operate),
    ("/hansa.v1.Admin/ConfirmTime", "confirm_time", Verb::Operate),
    ("/hansa.v1.Admin/ReadShard", "read_shard", Verb::Backup),
    ("/hansa.v1.Admin/ReadLog", "read_log", Verb::Backup),
    ("/hansa.v1.Admin/MergePage", "merge_page", Verb::Backup),
    ("/hansa.v1.Admin/RestoreProgress", "restore_progress", Verb::Backup),
    ("/hansa.v1.Admin/RestoreRows", "restore_rows", Verb::Backup),
    ("/hansa.v1.Admin/UndoRows", "undo_rows", Verb::Backup),
    ("/hansa.v1.Admin/RecordRestore", "record_restore", Verb::Backup),
    ("/hansa.v1.Cluster/Check", "check", Verb::Status),
    ("/hansa.v1.Cluster/ApplyTopology", "apply_topology", Verb::Access),
    (JOIN, "join", Verb::Access),
    ("/hansa.v1.Security/Access", "access", Verb::Access),
    ("/hansa.v1.Security/SetAccess", "set_access", Verb::Access),
    ("/hansa.v1.Security/Residency", "residency", Verb::Audit),
    ("/hansa.v1.Security/Audit", "audit", Verb::Audit),
    ("/hansa.v1.Security/Keys", "keys", Verb::Status),
    ("/hansa.v1.Security/Erase", "erase", Verb::Erase),
    (DESCRIBE_SITE, "describe_site", Verb::Link),
    ("/hansa.v1.Sites/Download", "download", Verb::Download),
    ("/hansa.v1.Sites/Upload", "upload", Verb::Link),
    ("/hansa.v1.Sites/List", "sites", Verb::Status),
    ("/hansa.v1.Sites/Reset", "reset_site", Verb::Operate),
];

/// The path of `Sites.Describe`. Its handler does the authorization, because a site must also learn that its last grant was withdrawn.
pub(crate) const DESCRIBE_SITE: &str = "/hansa.v1.Sites/Describe";

/// The path of `Cluster.Join`. Its handler does the authorization, because a joining node is admitted by its certificate before any
/// topology includes it.
pub(crate) const JOIN: &str = "/hansa.v1.Cluster/Join";

impl Service {
    /// Identifies the caller from its credentials. If this node does not know the access rules yet but is likely to get them soon,
    /// because it has just started or can reach a quorum, the call waits briefly for them.
    pub(crate) async fn identify(&self, shown: &Credentials) -> Principal {
        let principal = self.identify_now(shown);
        let comes_soon =
            || self.started.elapsed() < MEET_WITHIN || self.driver.status().strong_available;
        if principal.is_unknown()
            && comes_soon()
            && Box::pin(timeout(ACCESS_AWAITED, self.access().learned()))
                .await
                .is_ok()
        {
            return self.identify_now(shown);
        }
        principal
    }

    /// Identifies the caller under the rules that this node knows now.
    pub(crate) fn identify_now(&self, shown: &Credentials) -> Principal {
        let now = Dates::of(&self.driver).for_credentials();
        self.access().identify(shown, now)
    }

    /// Whether there are access rules, as far as this node knows.
    pub(crate) fn has_rules(&self) -> bool {
        self.access().version() > Some(0)
    }

    /// Authorizes the call of [`CALLS`] with this name.
    pub(crate) async fn admit(
        &self,
        shown: &Credentials,
        name: &str,
    ) -> Result<Principal, Failure> {
        let principal = self.identify(shown).await;
        let Some((_, name, verb)) = CALLS.iter().find(|(_, known, _)| *known == name) else {
            self.require(&principal, "unknown", Need::to(Verb::Status))?;
            return Err(Failure::not_served(
                "no such call; list the available calls with /openapi.json or gRPC server \
                 reflection",
            ));
        };
        self.require(&principal, name, Need::to(*verb))?;
        self.count(&principal, name, None, "admitted");
        Ok(principal)
    }

    /// Checks that the caller has the permission, and that residency allows the access in this region and the caller's.
    pub(in crate::service) fn permit(
        &self,
        principal: &Principal,
        need: Need<'_>,
    ) -> Result<(), Failure> {
        self.permit_in(&self.names(), principal, need)
    }

    /// Like `permit`, for a request that already has the topology.
    pub(in crate::service) fn permit_in(
        &self,
        names: &Names,
        principal: &Principal,
        need: Need<'_>,
    ) -> Result<(), Failure> {
        principal.check(names, need)?;
        let name = need.rows.map_or("", |(id, _)| names.keyspace_name(id));
        if need.touches_keys(names) {
            let why = format!(
                "keyspace `{name}` holds the encryption keys of data subjects, which clients \
                 cannot read or write"
            );
            return Err(Denial::NotGranted(why).into());
        }
        match need.barred_by(names, [self.region(), principal.region]) {
            Some(elsewhere) => Err(Failure::residency(
                &format!("keyspace `{name}`"),
                names.holder_names(elsewhere),
            )),
            None => Ok(()),
        }
    }

    /// Like `permit`, but also counts a rejection in the audit log. Operator calls use this, because they do not pass through
    /// `Service::serve`, which counts the outcomes of requests for data.
    pub(in crate::service) fn require(
        &self,
        principal: &Principal,
        did: &'static str,
        need: Need<'_>,
    ) -> Result<(), Failure> {
        let keyspace = need.rows.map(|(id, _)| id);
        self.permit(principal, need)
            .inspect_err(|it| self.count(principal, did, keyspace, it.reason))
    }

    /// Whether a report may show this key to the caller, which requires the permission to get the row.
    pub(in crate::service) fn shows(
        &self,
        principal: &Principal,
        keyspace: &str,
        key: &[u8],
    ) -> bool {
        let names = self.names();
        let known = names.keyspace(keyspace);
        known.is_some_and(|(id, ..)| {
            self.permit(principal, Need::to(Verb::Get).of(id, key))
                .is_ok()
        })
    }

    /// The fields of a row that a report may show to the caller, if [`Service::shows`] allows the row's key.
    pub(in crate::service) fn shown_fields<'a>(
        &self,
        principal: &'a Principal,
        keyspace: &str,
        key: &[u8],
    ) -> Fields<'a> {
        let names = self.names();
        match names.keyspace(keyspace) {
            Some((id, ..)) => principal.fields(&names, Need::to(Verb::Get).of(id, key)),
            None => Fields::Only(BTreeSet::new()),
        }
    }

    /// Resolves a keyspace, and checks that the caller may read and merge its pages. A keyspace that holds the encryption keys of data
    /// subjects (`subjects.rs`) also requires the `erase` permission. A subject's data is erased by destroying its key, so access to the
    /// keys lets the caller undo or cause erasures.
    pub(in crate::service) fn may_back_up(
        &self,
        principal: &Principal,
        did: &'static str,
        keyspace: &str,
    ) -> Result<KeyspaceId, Failure> {
        let id = self.target(keyspace)?.id;
        self.require(principal, did, Need::to(Verb::Backup).of(id, b""))?;
        if self.names().holds_keys(id) {
            self.require(principal, did, Need::to(Verb::Erase).of(id, b""))?;
        }
        Ok(id)
    }

    /// Whether the reply to an update must omit the total, because the caller may not read the row.
    pub(in crate::service) fn hides_total(
        &self,
        principal: &Principal,
        id: Option<KeyspaceId>,
        body: &RequestBody,
    ) -> bool {
        let (RequestBody::Update(update), Some(id)) = (body, id) else {
            return false;
        };
        self.permit(principal, Need::to(Verb::Get).of(id, &update.key))
            .is_err()
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn permission_table_lists_exactly_the_calls_in_the_descriptors() {
        let pool = DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut described = BTreeSet::new();
        for service in pool
            .services()
            .filter(|it| !["Kv", "Peer"].contains(&it.name()))
        {
            described.extend(
                service
                    .methods()
                    .map(|it| format!("/{}/{}", service.full_name(), it.name())),
            );
        }
        assert_eq!(described, CALLS.iter().map(|it| it.0.to_owned()).collect());
    }
}
