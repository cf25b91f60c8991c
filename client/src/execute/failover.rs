//! Moves a call away from an endpoint that is connected but cannot serve it: its stream has died unnoticed, or its region has no quorum.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_proto::v1::pipe_request::Body as RequestBody;
use tokio::time::sleep;

use super::CallExecution;
use crate::consistency::Consistency;
use crate::error::{Applied, Error};
use crate::pipe::{SILENT_AFTER, Stream};
use crate::retry::{AttemptFailure, RetrySafety, RetryTarget};

/// The reason of the error with which a node reports that its region has no quorum.
const NO_QUORUM: &str = "QUORUM_UNREACHABLE";

/// A call's search for a region that has a quorum.
#[derive(Default)]
pub(super) struct QuorumFailover {
    /// The regions that have reported that they cannot reach a quorum.
    without_quorum: BTreeSet<String>,
    /// The error that began the search, which the call returns if no region is left. `None` unless a search is in progress.
    error: Option<Error>,
}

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
        let leaves = error.reason() == NO_QUORUM
            && error.applied() == Applied::No
            && may_be_strong
            && plan.ack_regions == 0
            // A change stream has its own rule (`moves_change_stream`), and only one node can resolve the retry of a write that may not
            // be strong.
            && !matches!(plan.body, RequestBody::Changes(_))
            && (plan.safety == RetrySafety::Strong || !is_unknown);
        if leaves {
            let failover = &mut self.failover;
            failover.without_quorum.extend(self.client.region_of(index));
            failover.error.get_or_insert_with(|| error.clone());
        }
        leaves
    }

    /// Whether the call is a change stream whose node has no quorum. The stream tries every other node: a cursor is valid in every
    /// region, and a stream that kept retrying in a cut-off region would never advance.
    pub(super) fn moves_change_stream(&self, error: &Error) -> bool {
        matches!(self.plan.body, RequestBody::Changes(_)) && error.reason() == NO_QUORUM
    }

    /// Returns whether the search for a quorum continues after an attempt that has failed for another reason. `unknown` is true if an
    /// attempt may have been applied.
    pub(super) fn continues_failover(&mut self, ended: AttemptFailure, unknown: bool) -> bool {
        match ended {
            AttemptFailure::NotSent | AttemptFailure::RejectedByNode => {
                self.failover.error.is_some()
            }
            AttemptFailure::Broken if unknown => {
                // The usual retries have the best chance of learning the outcome.
                self.failover.error = None;
                false
            }
            _ => false,
        }
    }

    /// Returns the nearest responsive endpoint in a region that may have a quorum, or the call's error if there is no such endpoint.
    /// Returns `None` unless the call is searching for a quorum.
    pub(super) fn choose_other_region(&mut self) -> Option<Result<usize, Error>> {
        let error = self.failover.error.as_ref()?;
        let index = self.responsive(RetryTarget::Anywhere).find(|index| {
            let region = self.client.region_of(*index);
            region.is_none_or(|it| !self.failover.without_quorum.contains(&it))
        });
        self.tried.extend(index);
        Some(index.ok_or_else(|| error.clone()))
    }
}
