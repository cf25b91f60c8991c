//! A pull that runs in its own task, so that its reply survives when the caller's future is dropped.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::acks::{Acknowledger, milliseconds};
use crate::call::{Call, Effect};
use crate::changes::Changes;
use crate::client::DEADLINE_MAX;
use crate::error::Error;
use crate::reply::Delivery;
use crate::wire;
use crate::wire::consumers::Pulled;

/// The longest time for which a reply waits for the next `pull`. Other workers cannot receive its changes during this time.
const KEPT_MAX: Duration = Duration::from_secs(1);

/// The pause before a pull is repeated after a temporary error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause between requests to cancel a pull. The first request can overtake the pull.
const CANCEL_PAUSE: Duration = Duration::from_millis(500);

pub(super) type PullOutcome = Result<Pulled, Error>;

/// Holds the outcome until either the caller or the task takes it.
#[derive(Default)]
struct OutcomeSlot(Mutex<Option<PullOutcome>>);

impl OutcomeSlot {
    fn replace(&self, outcome: Option<PullOutcome>) -> Option<PullOutcome> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *slot, outcome)
    }
}

/// A pull in flight. Dropping it cancels the pull and releases any changes that the pull has taken.
pub(super) struct PendingPull {
    slot: Arc<OutcomeSlot>,
    arrived: watch::Receiver<()>,
}

impl PendingPull {
    pub(super) fn start(pull: PullParameters) -> PendingPull {
        let (slot, (sender, arrived)) = (Arc::<OutcomeSlot>::default(), watch::channel(()));
        tokio::spawn(pull.run(Arc::clone(&slot), sender));
        PendingPull { slot, arrived }
    }

    /// Waits for the outcome. Returns `None` if the outcome was not collected in time. Safe to cancel.
    pub(super) async fn outcome(&mut self) -> Option<PullOutcome> {
        // An error means that the task has ended.
        let _ = self.arrived.changed().await;
        self.slot.replace(None)
    }
}

/// The parameters of one pull.
#[derive(Clone)]
pub(super) struct PullParameters {
    pub(super) acks: Acknowledger,
    /// The acknowledgment timeout.
    pub(super) timeout: Duration,
    pub(super) request: v1::PullRequest,
    /// The name of the node to try first.
    pub(super) node: Option<String>,
}

impl PullParameters {
    async fn run(self, slot: Arc<OutcomeSlot>, caller: watch::Sender<()>) {
        let mut call = pin!(self.call(&caller));
        let outcome = loop {
            // The call continues during the cancellation, because a reply with changes may already be in flight.
            let cancel = async {
                caller.closed().await;
                self.cancel().await;
                sleep(CANCEL_PAUSE).await;
            };
            tokio::select! {
                biased;
                outcome = &mut call => break outcome,
                () = cancel => {}
            }
        };
        if let Ok(pulled) = &outcome {
            let deadline = Instant::now() + self.timeout;
            for delivery in &pulled.deliveries {
                delivery.handle.replace_deadline(deadline);
            }
        }
        let may_be_lost = outcome.as_ref().is_err_and(Changes::goes_on_after);
        slot.replace(Some(outcome));
        caller.send_replace(());
        if may_be_lost {
            // The node may have sent changes in a reply that never arrived.
            self.cancel().await;
        }
        // This leaves most of the acknowledgment timeout to the worker that collects the reply.
        let _ = timeout((self.timeout / 4).min(KEPT_MAX), caller.closed()).await;
        if let Some(Ok(pulled)) = slot.replace(None) {
            self.release(pulled.node, pulled.deliveries).await;
        }
    }

    /// Sends the pull, and repeats it after temporary errors until its wait is over.
    async fn call(&self, caller: &watch::Sender<()>) -> PullOutcome {
        let (started, wait) = (
            Instant::now(),
            Duration::from_millis(self.request.wait_ms.into()),
        );
        let mut left = wait;
        loop {
            let body = Body::Pull(v1::PullRequest {
                wait_ms: milliseconds(left),
                ..self.request.clone()
            });
            let mut call = Call::new(
                &self.acks.client,
                "pull",
                Effect::Read,
                body,
                wire::consumers::pulled,
            );
            call.node.clone_from(&self.node);
            let time = left.saturating_add(self.acks.client.deadline());
            let outcome = call.deadline(time.min(DEADLINE_MAX)).await;
            left = wait.saturating_sub(started.elapsed() + RETRY_PAUSE);
            let is_temporary = outcome.as_ref().is_err_and(Changes::goes_on_after);
            if !is_temporary || left.is_zero() {
                return outcome;
            }
            if timeout(RETRY_PAUSE, caller.closed()).await.is_ok() {
                return outcome;
            }
        }
    }

    pub(super) async fn cancel(&self) {
        let request = v1::AckRequest {
            cancel_pull: self.request.pull_id,
            ..v1::AckRequest::default()
        };
        self.send(self.node.clone(), request).await;
    }

    /// Returns changes that no worker has seen, so that the node delivers them again without counting an attempt.
    pub(super) async fn release(&self, node: String, deliveries: Vec<Delivery>) {
        if deliveries.is_empty() {
            return;
        }
        let request = v1::AckRequest {
            released: deliveries.into_iter().map(|it| it.handle.text).collect(),
            ..v1::AckRequest::default()
        };
        self.send(Some(node), request).await;
    }

    /// If the request fails, the node delivers the changes again after the acknowledgment timeout.
    async fn send(&self, node: Option<String>, request: v1::AckRequest) {
        if let Err(error) = self.acks.send(node, request).await {
            tracing::debug!(reason = error.reason(), "cannot release a pull's changes");
        }
    }
}
