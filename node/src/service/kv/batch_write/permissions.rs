//! Authorizes one item of a batch write, with the rules of the single request that has the same effect.

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::Level;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::Visible;
use crate::access::Principal;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::projection::Projection;
use crate::service::security::needs::each_need;
use crate::settings::Names;
use crate::wire;

impl Service {
    /// Checks the grants, fields and residency of a write to the keyspace or part `id`.
    pub(super) fn permit_batch_item(
        &self,
        principal: &Principal,
        names: &Names,
        id: KeyspaceId,
        level: Level,
        write: &RequestBody,
    ) -> Result<Visible, Failure> {
        let (id, level) = (Some(id), wire::reached(level, None));
        each_need(names, id, write, level, &[], Vec::new, |need| {
            self.permit(principal, need)
        })?;
        let mut etag = true;
        if principal.has_field_grants() {
            let projection = Projection::new(principal, names, id, None, level, None, write)?;
            projection.check_request(write)?;
            etag = !projection.hides_result(write);
        }
        let total = etag && !self.hides_total(principal, id, write);
        Ok(Visible { etag, total })
    }
}
