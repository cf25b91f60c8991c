//! `Admin.SetDefaultLevel`, and what the default level means for a request.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::request::{Command, Level, Reason, Refusal};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;

use super::documents::Document;
use super::repeated::{is_after, is_said};
use super::status::Failure;
use super::wire::{self, Target};
use super::{Edge, now};
use crate::access::Asker;
use crate::defaults::Chosen;
use crate::settings::level_from;

impl Document for Chosen {
    const KEY: &str = "default-levels";

    fn version(&self) -> u64 {
        self.version
    }

    fn decode(bytes: &[u8]) -> Result<Chosen, String> {
        Chosen::from_bytes(bytes)
    }

    fn encode(&self) -> Bytes {
        self.to_bytes().into()
    }

    fn applied(edge: &Edge) -> u64 {
        edge.defaults.version()
    }

    fn known(edge: &Edge) -> Chosen {
        edge.defaults.chosen()
    }

    fn take(&self, edge: &Edge) -> io::Result<()> {
        edge.defaults.take(self, || now(&edge.driver))
    }
}

impl Edge {
    /// Where a request wants to go, with the default level that counts now.
    pub(super) fn target(&self, keyspace: &str) -> Result<Target, Failure> {
        let target = wire::target(&self.names(), keyspace)?;
        Ok(Target {
            default_level: self.defaults.of(target.id),
            ..target
        })
    }

    /// Refuses a repeated write whose first attempt had the default level, unless it is sure which one that was: only the node
    /// that took it knows, and only as long as it applied the same one.
    pub(super) fn same_default(
        &self,
        target: Target,
        command: &Command,
        options: Option<&v1::RequestOptions>,
    ) -> Result<(), Failure> {
        // These have one level that they can have; a configuration may have made a keyspace strong only since the first attempt.
        let was_strong_only = target.is_strong_only()
            && (target.policy.value_type == ValueType::Bundle || self.names().version() == 0);
        let fixed = was_strong_only || matches!(command, Command::CompareAndSet(..));
        let unnamed = i32::from(v1::Level::Unspecified);
        let id = options.and_then(|it| it.request_id.as_ref());
        let Some(id) = id.filter(|it| it.attempt > 0 && it.first_level == unnamed && !fixed) else {
            return Ok(());
        };
        let since = self.defaults.since(target.id);
        if !is_said(id) && is_after(id, since) {
            return Ok(());
        }
        if id.first_node == self.names().node_name(self.node) && id.issued_hlc > since.0 {
            return Ok(());
        }
        let message = "the first attempt named no level, and it is not known here which one it had: read, then decide; \
                       writes that name their level can be repeated";
        let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, message);
        Err(Failure::of(self.names().cluster(), refusal))
    }

    /// Chooses the default level of a keyspace. Other nodes apply it a moment later.
    pub(super) async fn set_default_level(
        self: &Arc<Edge>,
        asker: &Asker,
        request: &v1::SetDefaultLevelRequest,
    ) -> Result<v1::SetDefaultLevelReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let level = wanted(target, &request.level)?;
        let change = |newest: Chosen| match request.if_version {
            Some(version) if version != newest.version => Err(changed(newest.version)),
            _ if newest.level(&request.keyspace) == level => Ok(newest),
            _ => Ok(newest.with(&request.keyspace, level)),
        };
        let what = (
            "set_default_level",
            Some(target.id),
            level.map_or("topology", Level::name).to_owned(),
        );
        let version = self
            .recorded(asker, what, self.change_document(change))
            .await?
            .version;
        Ok(v1::SetDefaultLevelReply { version })
    }

    /// Looks again and again what was chosen, until the future is dropped.
    pub async fn keep_default_levels(self: Arc<Edge>) {
        self.keep_document::<Chosen>().await;
    }
}

/// The level that a request names; `None` for that of the topology file.
fn wanted(target: Target, word: &str) -> Result<Option<Level>, Failure> {
    if word.is_empty() {
        return Ok(None);
    }
    let Some(level) = level_from(word) else {
        let message = "write eventual, session or strong, or leave it out for the topology's";
        return Err(Failure::invalid("level", message));
    };
    if target.is_strong_only() && level != Level::Strong {
        let message = "the keyspace takes strong writes only: name strong, or name the level in requests that read";
        return Err(Failure::invalid("level", message));
    }
    Ok(Some(level))
}

fn changed(version: u64) -> Failure {
    let message = format!(
        "default levels were changed meanwhile, they have version {version} now: look at them, then decide"
    );
    Failure::refused(Reason::ConditionFailed, message).at("if_version")
}
