//! Applies a keyspace's default consistency level to requests that do not specify a level.

use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Service;
use crate::wire::Target;
use crate::wire::request_ids::{has_attempt_number, is_after};

impl Service {
    /// Rejects a retried write whose first attempt used the default level, unless that level is known for certain. Only the node
    /// that received the first attempt knows the level, and only if its default has not changed since.
    pub(in crate::service) fn check_default_unchanged(
        &self,
        target: Target,
        is_conditional: bool,
        options: Option<&v1::RequestOptions>,
    ) -> Result<(), Failure> {
        // The first attempt was certainly strong if the command is a compare-and-set, or if the keyspace has always been strong-only. A
        // bundle keyspace is always strong-only. For other keyspaces, this is known only while the node still uses its topology file
        // (version 0), because a topology change may have made the keyspace strong-only after the first attempt.
        let was_strong_only = target.is_strong_only()
            && (target.policy.value_type == ValueType::Bundle || self.names().version() == 0);
        let fixed = was_strong_only || is_conditional;
        let unnamed = i32::from(v1::Level::Unspecified);
        let id = options.and_then(|it| it.request_id.as_ref());
        let Some(id) = id.filter(|it| it.attempt > 0 && it.first_level == unnamed && !fixed) else {
            return Ok(());
        };
        let since = self.default_levels().since(target.id);
        if !has_attempt_number(id) && is_after(id, since) {
            return Ok(());
        }
        if id.first_node == self.names().node_name(self.node) && id.issued_hlc > since.0 {
            return Ok(());
        }
        let message = "the first attempt used the default level, and this node cannot determine \
                       which level that was; read the key to find out whether the write was \
                       applied, and set an explicit level on writes so that they can be retried";
        let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, message);
        Err(Failure::from_refusal(self.names().cluster(), refusal))
    }
}
