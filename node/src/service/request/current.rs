//! Adds the row's current value to the error of a failed compare-and-set.
//!
//! The core reports only the etag of the version that the condition found. The core stores that version before it replies, so an
//! eventual read almost always returns that version or a later strong write, without a round trip between regions. If the eventual read
//! returns anything else, a strong read follows.
//!
//! The reads need no authorization of their own: a compare-and-set already requires the permission to get its row, and has passed the
//! check of the keyspace's allowed regions. The value has the form that a get would return, for example after
//! decryption.

use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::mutants::Rules;
use hansa_consistency::register::fence::{fence_of, is_current};
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::timeout;

use crate::driver::RequestMemory;
use crate::failure::Failure;
use crate::limits::READ_CHARGE_BYTES_MAX;
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::wire;

impl Service {
    /// Serves a compare-and-set. If its condition fails, the error has the current value, unless time or memory for it is lacking.
    pub(super) async fn compare_and_set_or_read(
        &self,
        id: Option<KeyspaceId>,
        request: v1::CompareAndSetRequest,
        within: TransportTimeout,
    ) -> Result<v1::CompareAndSetReply, Failure> {
        let began = Instant::now();
        let deadline_ms = request.options.as_ref().map_or(0, |it| it.deadline_ms);
        let get = v1::GetRequest {
            keyspace: request.keyspace.clone(),
            key: request.key.clone(),
            sort: request.sort.clone(),
            field: request.field.clone(),
            ..v1::GetRequest::default()
        };
        let mut failure = match self.compare_and_set(request, within).await {
            Err(failure) if failure.has_reason(Reason::ConditionFailed) => failure,
            other => return other,
        };
        // The write is known not to have been applied. Give the read only half of the remaining time, so that a slow read does not turn
        // this definite failure into a timeout at the client, whose outcome would be unknown.
        let budget = wire::budget(deadline_ms, within).unwrap_or_default();
        let time = budget.saturating_sub(began.elapsed()) / 2;
        if let Some(memory) = RequestMemory::current() {
            memory.charge_results(READ_CHARGE_BYTES_MAX);
        }
        let read = timeout(time, self.read_current(id, get, &failure, time)).await;
        let Ok(Some(mut reply)) = read else {
            return Err(failure);
        };
        if let Some(header) = reply.header.take() {
            failure.session_token = header.session_token[..].into();
        }
        Err(failure.with_current(row_of(reply)))
    }

    /// Returns a linearizable read that is at least as new as the version that the condition found.
    async fn read_current(
        &self,
        id: Option<KeyspaceId>,
        get: v1::GetRequest,
        failure: &Failure,
        time: Duration,
    ) -> Option<v1::GetReply> {
        let holds = self.target(&get.keyspace).ok()?.policy.value_type;
        for level in [v1::Level::Eventual, v1::Level::Strong] {
            let options = v1::RequestOptions {
                level: level.into(),
                session_token: Bytes::copy_from_slice(&failure.session_token),
                ..v1::RequestOptions::default()
            };
            let request = v1::GetRequest {
                options: Some(options),
                ..get.clone()
            };
            if let Some(reply) = self.get_decrypted(id, request, time).await
                && (level == v1::Level::Strong
                    || is_current(holds, &failure.etag, &reply.etag, Rules::default()))
            {
                return Some(reply);
            }
        }
        None
    }

    async fn get_decrypted(
        &self,
        id: Option<KeyspaceId>,
        request: v1::GetRequest,
        time: Duration,
    ) -> Option<v1::GetReply> {
        let mut reply = Reply::Get(self.get(request.clone(), Some(time)).await.ok()?);
        if let Some(id) = id.filter(|id| self.encrypts(*id)) {
            let (body, deadline) = (RequestBody::Get(request), self.after(time));
            Box::pin(self.decrypt_reply(id, &body, &mut reply, deadline))
                .await
                .ok()?;
        }
        match reply {
            Reply::Get(reply) => Some(reply),
            _ => None,
        }
    }
}

fn row_of(reply: v1::GetReply) -> v1::BatchRow {
    use v1::batch_row::Content as Row;
    use v1::get_reply::Content as Got;
    let is_register = matches!(reply.content, Some(Got::Value(_)));
    v1::BatchRow {
        found: reply.found,
        fence: fence_of(&reply.etag).filter(|_| is_register).unwrap_or(0),
        content: reply.content.map(|content| match content {
            Got::Value(value) => Row::Value(value),
            Got::Total(total) => Row::Total(total),
            Got::Siblings(siblings) => Row::Siblings(siblings),
        }),
        etag: reply.etag,
        expires_at_ms: reply.expires_at_ms,
    }
}
