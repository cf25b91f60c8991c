//! Moves a call away from an endpoint that is connected but cannot serve it: its stream has died unnoticed, or its region has no quorum.

use std::sync::Arc;

use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::sleep;

use super::CallExecution;
use crate::consistency::Consistency;
use crate::error::{Applied, Error};
use crate::pipe::{SILENT_AFTER, Stream};
use crate::retry::{RetrySafety, RetryTarget};

impl CallExecution<'_> {
    /// Returns the endpoint's stream, once it is known to have worked recently (`pipe/confirmation.rs`).
    pub(super) async fn confirmed_stream(
        &self,
        index: usize,
        place: RetryTarget,
    ) -> Result<Arc<Stream>, Error> {
        let endpoint = self.client.endpoint(index);
        let stream = endpoint.stream().await?;
        if stream.is_confirmed() {
            return Ok(stream);
        }
        // Only the node that delivered a change accepts its acknowledgment.
        let may_move = !matches!(self.plan.body, RequestBody::Ack(_));
        let better_endpoint = async {
            loop {
                sleep(SILENT_AFTER / 4).await;
                if may_move && endpoint.is_silent() && self.responsive(place).any(|it| it != index)
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            confirmed = stream.confirm() => match confirmed {
                Ok(()) => Ok(stream),
                // A node closes the connection of a client that was paused, so the node itself may be healthy.
                Err(_) => endpoint.stream().await,
            },
            () = better_endpoint => Err(Error::unreachable(format!("{}: the node does not answer pings", endpoint.url))),
        }
    }

    /// The allowed endpoints that are neither down nor silent, and have not been tried in this pass.
    fn responsive(&self, place: RetryTarget) -> impl Iterator<Item = usize> {
        let allowed = self.allowed(place).into_iter();
        allowed.filter(|it| !self.tried.contains(it) && self.client.endpoint(*it).is_responsive())
    }

    /// Records that the endpoint's region has no quorum, if the error says so. Returns true if another region may serve the call.
    pub(super) fn leaves_region(&mut self, index: usize, error: &Error) -> bool {
        let plan = self.plan;
        let may_be_strong = matches!(
            plan.level,
            Consistency::Strong | Consistency::KeyspaceDefault
        );
        let is_unknown = self.first.is_some() || plan.repeats.is_some();
        let leaves = error.reason() == "QUORUM_UNREACHABLE"
            && error.applied() == Applied::No
            && may_be_strong
            && plan.ack_regions == 0
            // A change stream has its own rule, and only one node can resolve the retry of a write that may not be strong.
            && !matches!(plan.body, RequestBody::Changes(_))
            && (plan.safety == RetrySafety::Strong || !is_unknown);
        if leaves {
            self.without_quorum.extend(self.client.region_of(index));
        }
        leaves
    }

    /// Returns the nearest responsive endpoint in a region that may have a quorum.
    pub(super) fn choose_other_region(&mut self) -> Option<usize> {
        let index = self.responsive(RetryTarget::Anywhere).find(|index| {
            let region = self.client.region_of(*index);
            region.is_none_or(|it| !self.without_quorum.contains(&it))
        })?;
        self.tried.insert(index);
        Some(index)
    }
}
