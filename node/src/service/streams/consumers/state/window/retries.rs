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
            (Some(DeliveryState::Out(_)), Some((again, why))) => {
                self.fail(handle.number, again, why);
            }
            (Some(DeliveryState::Out(_) | DeliveryState::Due(_)), None) if is_letter => {
                self.turns.insert(handle.number, DeliveryState::Revived);
            }
            (Some(DeliveryState::Out(_) | DeliveryState::Due(_)), None) => {
                self.close(handle.number)
            }
            _ => {}
        }
        true
    }

    /// Fails the deliveries that were not acknowledged in time. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Duration) -> bool {
        let late = self.turns.iter();
        let late = late.filter(|it| matches!(it.1, DeliveryState::Out(until) if *until <= now));
        let late: Vec<u64> = late.map(|it| *it.0).collect();
        for number in &late {
            self.fail(*number, now, "the change was not acknowledged in time");
        }
        !late.is_empty()
    }

    pub(super) fn fail(&mut self, number: u64, again: Duration, why: &str) {
        let attempt = self.open.get(&number).map_or(0, |it| it.attempt);
        let turn = match self.tries {
            Some(tries) if attempt >= tries => DeliveryState::Dead(why.to_owned()),
            _ => DeliveryState::Due(again),
        };
        self.turns.insert(number, turn);
        self.recall_after(number);
    }
}
