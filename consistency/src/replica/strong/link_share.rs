//! Admits strong writes to the links between nodes.
//!
//! A link that is offered more than it carries delays every write beyond its deadline, and then carries only writes that nobody waits for.
//! So a node limits the bytes of its batches in progress to the window of its links ([`crate::flow`]). A further row waits for its turn
//! before anything is written or sent. A write that has waited for half of its time is rejected, so that a burst can wait but every write
//! that starts can finish. If rows have been waiting for longer than that, the overload is not a burst, and waiting would only add latency.
//! A new write then waits for an eighth of its time.
//!
//! Small and large batches have separate shares, so that a small write does not wait for a large one. Within a share, the keyspaces take
//! turns. A batch that ends a transaction never waits, because rows stay locked until it is chosen.

use std::collections::VecDeque;
use std::time::Duration;

use crate::flow::Class;
use crate::key::{Row, ShardId};
use crate::limits::flow::{
    SATURATED_WRITE_BYTES_MIN, WRITE_BYTES_MIN, WRITE_OVERHEAD_BYTES, WRITE_WINDOWS,
};
use crate::request::Reason;

use crate::replica::internal_events::InternalEvent;
use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::replica::strong::coordinator::payload;
use crate::replica::{Replica, Timer};

const SATURATED: &str = "the links to the other replicas are saturated; nothing was applied. Retry later, or write fewer bytes per \
    second";

/// The batches of one class.
#[derive(Debug, Default)]
pub(super) struct LinkShare {
    /// The bytes of the batches in progress.
    used: usize,
    waiting: WaitingRows,
    /// The time since which `waiting` has not been empty.
    waiting_since: Duration,
}

/// The rows that wait to start a batch, in one queue for each keyspace. No queue is empty. A row may have stopped waiting.
#[derive(Debug, Default)]
struct WaitingRows(VecDeque<VecDeque<Row>>);

impl WaitingRows {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn front(&self) -> Option<&Row> {
        self.0.front()?.front()
    }

    fn push_back(&mut self, row: Row) {
        let keyspace = row.shard().keyspace;
        let mut queues = self.0.iter_mut();
        match queues.find(|it| it[0].shard().keyspace == keyspace) {
            Some(queue) => queue.push_back(row),
            None => self.0.push_back(VecDeque::from([row])),
        }
    }

    /// Removes the first row, which ends the turn of its keyspace.
    fn pop_front(&mut self) {
        if let Some(mut queue) = self.0.pop_front().filter(|it| it.len() > 1) {
            queue.pop_front();
            self.0.push_back(queue);
        }
    }
}

/// A coordinator's use of the links.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LinkUse {
    #[default]
    Idle,
    Waiting,
    /// The batch in progress counts as this many bytes.
    Admitted(usize),
}

impl Replica {
    fn link_share(&mut self, bytes: usize) -> &mut LinkShare {
        &mut self.strong.link_shares[Class::of_request(bytes) as usize]
    }

    /// Returns whether a row may start its next batch now. Otherwise the row waits, until [`Replica::start_waiting_rows`] starts it.
    pub(super) fn admit_batch(&mut self, step: &Step<'_>, row: &Row) -> bool {
        let Some(coordinator) = self.strong.coordinators.get(row) else {
            return false;
        };
        let state = coordinator.link_use;
        if matches!(state, LinkUse::Admitted(_)) {
            return true;
        }
        let (bytes, may_wait) = self.next_batch_size(row);
        let is_first = state == LinkUse::Idle && self.link_share(bytes).waiting.is_empty();
        if !may_wait || (is_first && self.has_room(step.now.monotonic, row.shard(), bytes)) {
            self.use_links(row, bytes);
            return true;
        }
        let (now, share) = (step.now.monotonic, self.link_share(bytes));
        if share.waiting.is_empty() {
            share.waiting_since = now;
        }
        let overloaded_for = now - share.waiting_since;
        if state == LinkUse::Idle {
            share.waiting.push_back(row.clone());
            self.set_link_use(row, LinkUse::Waiting);
        }
        // The other writes of a waiting row have their timers already.
        let queue = self.strong.coordinators.get(row).map(|it| &it.queue);
        let newest = queue.into_iter().flatten().rev().copied();
        let count = if state == LinkUse::Idle {
            usize::MAX
        } else {
            1
        };
        for id in Vec::from_iter(newest.take(count)) {
            let half = self.time_left(id, now) / 2;
            let patience = if overloaded_for > half {
                half / 4
            } else {
                half
            };
            self.set_timer(now + patience, Timer::Saturated(id));
        }
        false
    }

    /// The approximate bytes of a row's next batch, and whether that batch may wait.
    fn next_batch_size(&self, row: &Row) -> (usize, bool) {
        let Some(coordinator) = self.strong.coordinators.get(row) else {
            return (0, false);
        };
        let caps = &self.batches.caps;
        let jobs = coordinator.queue.iter().filter_map(|id| self.jobs.get(id));
        let (mut bytes, mut count) = (0, 0);
        let mut may_wait = coordinator.handed.is_empty() && coordinator.back.is_empty();
        for job in jobs.take(caps.group_operations) {
            if bytes < caps.group_bytes {
                bytes += payload(&job.request.command);
                count += 1;
            }
            may_wait &= !job.request.command.ends_transaction();
        }
        (bytes + WRITE_OVERHEAD_BYTES, may_wait && count > 0)
    }

    /// Whether a batch of this size fits into its share. A batch that is larger than the share runs alone.
    fn has_room(&mut self, now: Duration, shard: ShardId, bytes: usize) -> bool {
        let used = self.link_share(bytes).used;
        used == 0
            || used + bytes <= SATURATED_WRITE_BYTES_MIN
            || used + bytes <= self.link_share_bytes(now, shard)
    }

    fn link_share_bytes(&self, now: Duration, shard: ShardId) -> usize {
        let Some(voters) = self.shards.get(&shard).map(|it| it.voters()) else {
            return usize::MAX;
        };
        let links = || {
            voters
                .nodes()
                .filter_map(|it| Some(&self.peers.get(&it)?.link))
        };
        let is_free = |node| {
            let peer = self.peers.get(&node);
            peer.is_none_or(|it| it.reachable(now) && !it.link.is_saturated(now))
        };
        let saturated = links().filter(|it| it.is_saturated(now));
        match saturated.map(|it| it.window).max() {
            // One window is enough, because log entries and the writes of other nodes need the same links.
            Some(window) if !voters.reached(is_free) => window,
            _ => links()
                .map(|it| (WRITE_WINDOWS * it.window).max(WRITE_BYTES_MIN))
                .max()
                .unwrap_or(usize::MAX),
        }
    }

    /// The class of the messages that carry a row's batch.
    pub(super) fn class_of_batch(&self, row: &Row) -> Class {
        match self.strong.coordinators.get(row).map(|it| it.link_use) {
            Some(LinkUse::Admitted(bytes)) => Class::of_request(bytes),
            _ => Class::Urgent,
        }
    }

    fn set_link_use(&mut self, row: &Row, link_use: LinkUse) {
        if let Some(coordinator) = self.strong.coordinators.get_mut(row) {
            coordinator.link_use = link_use;
        }
    }

    fn use_links(&mut self, row: &Row, bytes: usize) {
        self.link_share(bytes).used += bytes;
        self.set_link_use(row, LinkUse::Admitted(bytes));
    }

    /// Returns the share of a row whose batch has ended, or has left for the row's owner.
    pub(super) fn release_links(&mut self, row: &Row) {
        let coordinator = self.strong.coordinators.get(row);
        if let Some(LinkUse::Admitted(bytes)) = coordinator.map(|it| it.link_use) {
            self.set_link_use(row, LinkUse::Idle);
            self.link_share(bytes).used -= bytes;
        }
    }

    /// Makes the waiting rows start later in this step, if they fit.
    pub(super) fn wake_waiting_rows(&self, step: &mut Step<'_>) {
        let shares = &self.strong.link_shares;
        if shares.iter().any(|it| !it.waiting.is_empty()) {
            step.emit(InternalEvent::LinksFreed);
        }
    }

    /// Starts the batches of the waiting rows that now fit.
    pub(crate) fn start_waiting_rows(&mut self, step: &mut Step<'_>) {
        for class in 0..self.strong.link_shares.len() {
            while let Some(row) = self.strong.link_shares[class].waiting.front().cloned() {
                let coordinator = self.strong.coordinators.get(&row);
                let is_waiting = coordinator.is_some_and(|it| it.link_use == LinkUse::Waiting);
                let (bytes, may_wait) = self.next_batch_size(&row);
                if is_waiting && may_wait && !self.has_room(step.now.monotonic, row.shard(), bytes)
                {
                    break;
                }
                self.strong.link_shares[class].waiting.pop_front();
                if is_waiting {
                    self.use_links(&row, bytes);
                    self.start_next_batch(step, &row);
                }
            }
        }
    }

    /// Rejects a write that still waits for the links.
    pub(crate) fn on_saturated_timer(&mut self, step: &mut Step<'_>, id: JobId) {
        let row = self.jobs.get(&id).and_then(|it| it.request.command.row());
        let coordinator = row.and_then(|it| self.strong.coordinators.get(it));
        let is_waiting =
            coordinator.is_some_and(|it| it.link_use == LinkUse::Waiting && it.queue.contains(&id));
        if is_waiting && !self.may_be_applied(id) {
            self.refuse(step, id, Reason::Overloaded, SATURATED);
            for peer in self.peers.values_mut() {
                peer.link.record_rejection(step.now.monotonic);
            }
            self.wake_waiting_rows(step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn a_row_waits_for_only_one_row_of_each_other_keyspace() {
        let row = |(keyspace, key): (_, &[u8; 1])| {
            Row::new(KeyspaceId(keyspace), 1, key, b"", None).unwrap()
        };
        let mut waiting = WaitingRows::default();
        for it in [(0, b"a"), (0, b"b"), (0, b"c"), (1, b"d")] {
            waiting.push_back(row(it));
        }
        for it in [(0, b"a"), (1, b"d"), (0, b"b"), (0, b"c")] {
            assert_eq!(waiting.front(), Some(&row(it)));
            waiting.pop_front();
        }
        assert!(waiting.is_empty());
    }
}
