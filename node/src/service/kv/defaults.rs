//! The effect of a keyspace's default level on a request.

use hansa_consistency::request::{Command, Reason, Refusal};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Edge;
use crate::wire::request_ids::{is_after, is_said};
use crate::wire::{self, Target};

impl Edge {
    /// Where a request wants to go, with the default level that counts now.
    pub(in crate::service) fn target(&self, keyspace: &str) -> Result<Target, Failure> {
        let target = wire::target(&self.names(), keyspace)?;
        Ok(Target {
            default_level: self.kv.defaults.of(target.id),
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
        let since = self.kv.defaults.since(target.id);
        if !is_said(id) && is_after(id, since) {
            return Ok(());
        }
        if id.first_node == self.names().node_name(self.node) && id.issued_hlc > since.0 {
            return Ok(());
        }
        let message = "the first attempt used the default level, and this node cannot determine \
                       which level that was; read the key to find out whether the write was \
                       applied, and set an explicit level on writes so that they can be retried";
        let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, message);
        Err(Failure::of(self.names().cluster(), refusal))
    }
}
