//! The description of a request for data, on which authorization, metrics and the audit log are based.

use std::collections::BTreeSet;

use crate::failure::Failure;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::quorum::majority;
use hansa_consistency::request::Level;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::command::{Command, ImplicitLevel};
use crate::driver::Awaited;
use crate::service::Service;
use crate::settings::Names;
use crate::wire;

/// The command, level, keyspaces and options of a request.
pub(super) struct Description {
    pub(super) command: Command,
    /// The requested or implicit level. It is `Unspecified` if the request names an unknown level, or lacks both a level and a keyspace.
    pub(super) level: v1::Level,
    /// `None` if the request does not name an existing keyspace.
    pub(super) keyspace: Option<KeyspaceId>,
    /// The other keyspaces of a transaction or a batch write.
    pub(super) further: BTreeSet<KeyspaceId>,
    /// The options as the client sent them.
    pub(super) options: Option<v1::RequestOptions>,
}

impl Description {
    pub(super) fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceId> {
        self.keyspace.iter().chain(&self.further)
    }

    /// The ranked consistency preferences.
    pub(super) fn wishes(&self) -> &[v1::Wish] {
        self.options.as_ref().map_or(&[][..], |it| &it.wishes)
    }

    pub(super) fn needs_quorum(&self) -> bool {
        matches!(self.level, v1::Level::Strong | v1::Level::Regional)
    }

    /// Rejects a request that is strong only by default, and needs more regions than the majority for which a strong write waits.
    pub(super) fn check_ack_regions(&self, names: &Names, id: KeyspaceId) -> Result<(), Failure> {
        let options = self.options.as_ref();
        let wanted =
            options.filter(|it| it.ack_regions > 0 && it.level() == v1::Level::Unspecified);
        let Some(wanted) = wanted.filter(|_| self.level == v1::Level::Strong) else {
            return Ok(());
        };
        let stored = majority(names.topology().voting_regions(id).count());
        if (wanted.ack_regions as usize) < stored {
            return Ok(());
        }
        let message = format!(
            "the write would run at level strong, which waits for {stored} of the keyspace's regions and no more; lower \
             `ack_regions`, or request level eventual or session"
        );
        Err(Failure::invalid("options.ack_regions", message))
    }

    /// The work of other nodes that the request may wait for.
    pub(super) fn awaited(&self) -> Awaited {
        let options = self.options.as_ref();
        let has_token = options.is_some_and(|it| !it.session_token.is_empty());
        match self.level {
            _ if options.is_some_and(|it| it.ack_regions > 0) => Awaited::Regions,
            v1::Level::Strong => Awaited::Regions,
            v1::Level::Regional => Awaited::LocalQuorum,
            v1::Level::Session if has_token => Awaited::Replication,
            v1::Level::Bounded | v1::Level::Sla | v1::Level::Stable => Awaited::Replication,
            v1::Level::Session | v1::Level::Eventual | v1::Level::Unspecified => Awaited::Nothing,
        }
    }
}

impl Service {
    /// Describes a request that has been routed to its keyspace.
    pub(super) fn describe_request(
        &self,
        names: &Names,
        body: &RequestBody,
        options: Option<v1::RequestOptions>,
    ) -> Description {
        let keyspace = names.keyspace(keyspace_of(body)).map(|(id, ..)| id);
        let level = match v1::Level::try_from(options.as_ref().map_or(0, |it| it.level)) {
            Ok(v1::Level::Unspecified) => self.implicit_level(names, keyspace, body),
            requested => requested.unwrap_or(v1::Level::Unspecified),
        };
        Description {
            command: Command::of(body),
            level,
            keyspace,
            further: further_keyspaces(names, keyspace, body),
            options,
        }
    }

    fn implicit_level(
        &self,
        names: &Names,
        keyspace: Option<KeyspaceId>,
        body: &RequestBody,
    ) -> v1::Level {
        let default = |id: KeyspaceId| match body {
            RequestBody::BatchWrite(_) => self.weakest_write_level(names, id),
            RequestBody::BatchGet(batch) => self.default_of_batch(id, batch),
            RequestBody::Put(_)
            | RequestBody::Delete(_)
            | RequestBody::Touch(_)
            | RequestBody::Clear(_)
            | RequestBody::Atomic(_)
                if let Ok(target) = self.target(keyspace_of(body)) =>
            {
                target.write_level()
            }
            _ => self.default_levels().of(id),
        };
        match (Command::of(body).implicit_level(), keyspace) {
            (ImplicitLevel::Default, None) => v1::Level::Unspecified,
            (ImplicitLevel::Default, Some(id)) => offered_level(names, id, default(id)),
            // Two regions can both win a regional condition, so the caller must request that level.
            (ImplicitLevel::Strong, _) => v1::Level::Strong,
            (ImplicitLevel::Unrelated, _) => v1::Level::Eventual,
        }
    }
}

/// The level that clients see for a level of the core. A regional keyspace offers `regional` instead of `strong`.
pub(in crate::service) fn offered_level(names: &Names, id: KeyspaceId, level: Level) -> v1::Level {
    match level {
        Level::Strong if names.topology().is_regional(id) => v1::Level::Regional,
        level => wire::reached(level, None),
    }
}

/// The name of a level in metrics and headers.
pub fn level_name(level: v1::Level) -> &'static str {
    match level {
        v1::Level::Eventual => "eventual",
        v1::Level::Session => "session",
        v1::Level::Strong => "strong",
        v1::Level::Bounded => "bounded",
        v1::Level::Sla => "sla",
        v1::Level::Stable => "stable",
        v1::Level::Regional => "regional",
        v1::Level::Unspecified => "unknown",
    }
}

/// The name of the keyspace that labels a request in the metrics.
pub(super) fn keyspace_of(body: &RequestBody) -> &str {
    match body {
        RequestBody::Get(r) => &r.keyspace,
        RequestBody::Put(r) => &r.keyspace,
        RequestBody::Delete(r) => &r.keyspace,
        RequestBody::Touch(r) => &r.keyspace,
        RequestBody::Clear(r) => &r.keyspace,
        RequestBody::CompareAndSet(r) => &r.keyspace,
        RequestBody::Update(r) => &r.keyspace,
        RequestBody::Atomic(r) => &r.keyspace,
        RequestBody::Transact(r) => r.items.first().map_or("", |it| &it.keyspace),
        RequestBody::Scan(r) => &r.keyspace,
        RequestBody::BatchGet(r) => &r.keyspace,
        RequestBody::BatchWrite(r) => &r.keyspace,
        RequestBody::Members(r) => &r.keyspace,
        RequestBody::QueryIndex(r) => &r.keyspace,
        RequestBody::Indexes(r) => &r.keyspace,
        RequestBody::Changes(r) => &r.keyspace,
        RequestBody::Pull(r) => &r.keyspace,
        RequestBody::Ack(r) => &r.keyspace,
        RequestBody::Consumers(r) => match &r.action {
            Some(v1::consumers_request::Action::Create(it)) => &it.keyspace,
            _ => "",
        },
        RequestBody::Overlap(r) => &r.keyspace,
    }
}

/// The keyspaces of a transaction or a batch write other than `first`. The audit log counts the request in each of them.
fn further_keyspaces(
    names: &Names,
    first: Option<KeyspaceId>,
    body: &RequestBody,
) -> BTreeSet<KeyspaceId> {
    if let (RequestBody::BatchWrite(request), Some(first)) = (body, first) {
        let items = request.items.iter().take(hansa_proto::batch::ITEMS_MAX);
        let parts = items.map(|it| names.part_for(first, &it.key));
        return parts.filter(|id| *id != first).collect();
    }
    let RequestBody::Transact(request) = body else {
        return BTreeSet::new();
    };
    let known = request
        .items
        .iter()
        .filter_map(|it| names.keyspace(&it.keyspace));
    known
        .map(|it| it.0)
        .filter(|id| Some(*id) != first)
        .collect()
}
