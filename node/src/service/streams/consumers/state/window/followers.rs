//! Lets a change stream consumer deliver several changes of one partition key in one *pull*, a worker's request for changes.
//!
//! A change is *open* if it has been read from the stream and is not done yet. The oldest open change of a key is its *head*. A *follower*
//! is a later change of the key that is delivered together with the head. The worker's acknowledgement of a follower takes effect only when
//! all earlier changes of the key are done. If an earlier change fails instead, or its delivery is undone because it reached no worker, the
//! follower is *recalled*: it is delivered again later, and the recalled delivery does not count as an attempt. After a timeout of the
//! head, its followers are recalled only when the head is delivered again, so that a late acknowledgement can still finish them all.
//!
//! For example, a worker receives changes 1, 2 and 3 of a key, and reports that 2 failed and the others are done. Change 1
//! is done. Change 2 is retried, and change 3 is delivered again after it. The last change that a worker processes is
//! therefore always the key's newest change.

use std::time::Duration;

use hansa_proto::v1;

use super::{ChangeOrigin, DeliveryState, OpenChange, Window};
use crate::mutant::{DiskMutant, DiskRules};

/// The state of a change whose last delivery was as a follower.
#[derive(Debug)]
pub(super) enum Follower {
    /// The change was delivered, and must be acknowledged by this time.
    Out(Duration),
    Done,
    /// The change failed for this reason, and is due again at this time.
    Failed(Duration, String),
    /// The change will be delivered again, and the worker's acknowledgement of the last delivery is ignored.
    Recalled,
}

impl Window {
    /// The changes that may be delivered together with the head `number`, oldest first. All must be in their first attempt:
    /// a change that has failed or timed out is the only change of its key in a pull, and so is a redelivered dead letter.
    pub(crate) fn followers(&self, number: u64) -> impl Iterator<Item = (u64, &v1::Change)> {
        let is_new = |it: &OpenChange| !matches!(it.source, ChangeOrigin::Letter(_));
        let head = self.open.get(&number);
        let head = head.filter(|it| it.attempt == 1 && is_new(it));
        let of_key = head.and_then(|it| self.keys.get(&it.change.key));
        of_key
            .into_iter()
            .flatten()
            .skip(1)
            .map_while(move |number| {
                let open = self.open.get(number).filter(|it| is_new(it))?;
                (open.attempt == 0).then_some((*number, &open.change))
            })
    }

    /// The followers that have the same key as the change `number`, come after that change, and have not been recalled.
    pub(super) fn delivered_after(&self, number: u64) -> Vec<u64> {
        let open = self.open.get(&number);
        let Some(of_key) = open.and_then(|it| self.keys.get(&it.change.key)) else {
            return Vec::new();
        };
        let later = of_key.range(of_key.partition_point(|it| *it <= number)..);
        let is_following = |it: &u64| self.open.get(it).is_some_and(OpenChange::is_following);
        later.copied().take_while(is_following).collect()
    }

    /// Recalls the followers that have the same key as the change `number` and come after that change.
    pub(super) fn recall_after(&mut self, number: u64) {
        if DiskRules::of_process().broken(DiskMutant::FollowerNotRecalled) {
            return;
        }
        for later in self.delivered_after(number) {
            if let Some(open) = self.open.get_mut(&later) {
                open.recall();
            }
        }
    }

    /// Makes a change the head of its key. Returns whether it is already done, in which case the caller must close it.
    pub(super) fn promote(&mut self, number: u64) -> bool {
        let is_delivered = |it: &mut Follower| !matches!(it, Follower::Recalled);
        let open = self.open.get_mut(&number);
        let retry_at = open.as_ref().map_or(Duration::ZERO, |it| it.retry_at);
        let turn = match open.and_then(|it| it.follower.take_if(is_delivered)) {
            Some(Follower::Done) => return true,
            Some(Follower::Failed(again, why)) => {
                self.fail(number, again, &why);
                return false;
            }
            Some(Follower::Out(until)) => DeliveryState::Out(until),
            Some(Follower::Recalled) | None => DeliveryState::Due(retry_at),
        };
        self.turns.insert(number, turn);
        false
    }
}

impl OpenChange {
    fn is_following(&self) -> bool {
        !matches!(self.follower, None | Some(Follower::Recalled))
    }

    /// Undoes the change's delivery as a follower.
    pub(super) fn recall(&mut self) {
        self.follower = Some(Follower::Recalled);
        self.attempt = self.attempt.saturating_sub(1);
    }
}
