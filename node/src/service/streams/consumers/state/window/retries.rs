//! Handles the acknowledgements that workers send to a change stream consumer. A failed change is retried with backoff. If the consumer
//! limits the attempts, a change whose last attempt fails is set aside as a dead letter.

use std::time::Duration;

use super::{ChangeOrigin, DeliveryState, Follower, Handle, Window};
use crate::limits::CONSUMER_PAUSES;

impl Window {
    /// Applies a worker's acknowledgement: a success, or a failure with an optional pause before the retry. Returns `false`, and
    /// ignores the acknowledgement, if the change has been delivered again since. The next change of the key must wait for that newer
    /// delivery. A repeated acknowledgement has no effect.
    pub(crate) fn answer(
        &mut self,
        handle: Handle,
        now: Duration,
        failed: Option<(Option<Duration>, &str)>,
    ) -> bool {
        let Some(open) = self.open.get_mut(&handle.number) else {
            return handle.number <= self.numbered;
        };
        if open.delivery != handle.delivery || open.delivery == 0 {
            return false;
        }
        let [first, longest] = CONSUMER_PAUSES;
        let doubled = first.saturating_mul(1 << open.attempt.saturating_sub(1).min(20));
        let failed = failed.map(|(pause, why)| (now + pause.unwrap_or(doubled).min(longest), why));
        if failed.is_some() {
            self.failed_at = now;
        }
        match (&open.follower, failed) {
            (None, _) => {}
            // This delivery was cancelled, because an earlier change of the same key failed or did not reach a worker. The change will be
            // delivered again. A worker that reports a failure expects a redelivery anyway, so return `false` only for a success.
            (Some(Follower::Recalled), _) => return failed.is_some(),
            (Some(Follower::Out(_)), None) => {
                open.follower = Some(Follower::Done);
                return true;
            }
            (Some(Follower::Out(_)), Some((again, why))) => {
                open.follower = Some(Follower::Failed(again, why.to_owned()));
                return true;
            }
            (Some(Follower::Done | Follower::Failed(..)), _) => return true,
        }
        let is_letter = matches!(open.source, ChangeOrigin::Letter(_));
        match (self.turns.get(&handle.number), failed) {
            (Some(DeliveryState::Out(_) | DeliveryState::Late(_)), Some((again, why))) => {
                self.fail(handle.number, again, why);
            }
            (Some(DeliveryState::Dead(_) | DeliveryState::Revived) | None, _) | (_, Some(_)) => {}
            (_, None) if is_letter => {
                self.turns.insert(handle.number, DeliveryState::Revived);
            }
            (_, None) => self.close(handle.number),
        }
        true
    }

    /// Whether the change becomes a dead letter if its current attempt fails.
    pub(super) fn is_out_of_tries(&self, number: u64) -> bool {
        let found = self.open.get(&number).zip(self.tries);
        found.is_some_and(|(open, tries)| open.tries() >= tries)
    }

    pub(super) fn fail(&mut self, number: u64, again: Duration, why: &str) {
        let turn = match self.is_out_of_tries(number) {
            true => DeliveryState::Dead(why.to_owned()),
            false => DeliveryState::Due(again),
        };
        if let Some(open) = self.open.get_mut(&number) {
            open.retry_at = again;
        }
        self.turns.insert(number, turn);
        self.recall_after(number);
    }
}
