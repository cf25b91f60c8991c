//! Calls that may take a long time. The caller's grants can change meanwhile, so its permissions and fields are checked again before the
//! reply is sent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::needs::each_need;
use super::serve::{Call, spend};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::projection::Projection;
use crate::wire;

impl Service {
    /// Authorizes a request again with the caller's current grants. Calls `project` if the reply must be limited to some fields.
    async fn authorize_again(
        &self,
        call: &Call<'_>,
        body: &RequestBody,
        consumer_prefix: &[u8],
        project: impl FnOnce(&Projection<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let principal = self.identify(call.context.shown).await;
        let (names, prefix) = (self.names(), || consumer_prefix.to_vec());
        each_need(
            &names,
            call.request.keyspace,
            body,
            call.request.level,
            &[],
            prefix,
            |need| self.permit(&principal, need),
        )?;
        if !Projection::is_needed(&principal, call.request.options.as_ref()) {
            return Ok(());
        }
        project(&Projection::new(
            &principal,
            &names,
            call.request.keyspace,
            call.index,
            call.request.level,
            call.request.options.as_ref(),
            body,
        )?)
    }

    /// Serves a change stream or an overlap.
    pub(super) async fn call_long(
        self: &Arc<Service>,
        call: &Call<'_>,
        body: RequestBody,
    ) -> Result<Reply, Failure> {
        let mut reply = self
            .call_handler(call, body.clone(), call.context.within, None)
            .await?;
        self.authorize_again(call, &body, b"", |it| self.project(it, &body, &mut reply))
            .await?;
        Ok(reply)
    }

    /// Serves a pull. If all pulled changes are hidden from the caller, pulls again, because an empty reply would suggest that the consumer
    /// has caught up.
    pub(super) async fn pull_visible(
        self: &Arc<Service>,
        call: &Call<'_>,
        request: v1::PullRequest,
    ) -> Result<Reply, Failure> {
        let deadline_ms = call.request.options.as_ref().map_or(0, |it| it.deadline_ms);
        let budget = wire::budget(deadline_ms, call.context.within)?;
        let (began, deadline) = (Instant::now(), self.after(budget));
        let body = RequestBody::Pull(request.clone());
        loop {
            let (mut next, mut within, elapsed) =
                (request.clone(), call.context.within, began.elapsed());
            next.wait_ms = next.wait_ms.saturating_sub(elapsed.as_millis() as u32);
            spend(elapsed, &mut next.options, &mut within);
            let prefixes = call.scannable(&self.names());
            // Authorize with the definition that the pull has read, because the consumer may have been replaced since.
            let (mut page, spec) = Box::pin(self.pull(next, &prefixes, within)).await?;
            if let Some(id) = call.request.keyspace.filter(|id| self.encrypts(*id)) {
                Box::pin(self.decrypt_pull(id, &request, &mut page, deadline)).await?;
            }
            let had_deliveries = !page.deliveries.is_empty();
            self.authorize_again(call, &body, &spec.key_prefix, |it| {
                self.project_pull(it, &request, &spec, &mut page)
            })
            .await?;
            let are_all_hidden = had_deliveries && page.deliveries.is_empty();
            if !are_all_hidden || began.elapsed() >= budget / 2 {
                return Ok(Reply::Pull(page));
            }
        }
    }

    /// Decrypts the deliveries of a pull.
    async fn decrypt_pull(
        &self,
        id: KeyspaceId,
        request: &v1::PullRequest,
        page: &mut v1::PullReply,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let unsent = self.unsent(request, page);
        let changes = page
            .deliveries
            .iter_mut()
            .filter_map(|it| it.change.as_mut());
        let outcome = self.decrypt_changes(id, changes.collect(), deadline).await;
        // Count the pull as a delivery attempt for its changes, even if a value is damaged. Otherwise the consumer would
        // redeliver the damaged change at once, and every later pull would fail.
        if outcome
            .as_ref()
            .err()
            .is_none_or(|it| it.has_reason(Reason::Damaged))
        {
            unsent.keep();
        }
        outcome
    }
}
