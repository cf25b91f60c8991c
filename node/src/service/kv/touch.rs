//! The handler of `Kv.Touch`, which extends the expiry of a register.

use hansa_consistency::clock::Hlc;
use hansa_consistency::request::Command;
use hansa_proto::v1;

use super::{Lifetime, TransportTimeout};
use crate::failure::Failure;
use crate::service::Service;
use crate::wire;

impl Service {
    pub(crate) async fn touch(
        &self,
        request: v1::TouchRequest,
        within: TransportTimeout,
    ) -> Result<v1::TouchReply, Failure> {
        let target = self.target(&request.keyspace)?;
        // The core cannot tell that a subject was erased, so it would report such a value as found, and keep it.
        if self.names().keys_of(target.id).is_some() {
            let message = "a value that is encrypted by subject cannot be touched; nothing was written. Keep the expiring row \
                           in a keyspace without `encrypted_by`, or renew it with a compare-and-set";
            return Err(Failure::invalid("keyspace", message));
        }
        let row = target.row(&request.key, &request.sort, None, request.field.as_ref())?;
        let (command, lifetime) = (Command::Touch(row), Lifetime::new(request.ttl_ms, false)?);
        let default = target.write_level();
        let touch =
            self.write_request(target, command, lifetime, request.options, default, within)?;
        let reply = self.execute(touch).await?;
        let expiry = reply.answer.touched();
        Ok(v1::TouchReply {
            header: Some(self.header_at(wire::reached(reply.level, None), &reply)),
            found: expiry.is_some(),
            expires_at_ms: expiry.map_or(0, Hlc::ms_rounded_up),
        })
    }
}
