//! The requests that wait at each shard, queued by the condition that they wait for.
//!
//! If the first request of a queue must keep waiting, so must all others in that queue. When entries or heartbeats arrive, the
//! replica therefore checks only the requests that can proceed, and one more per queue.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId, ShardId};
use crate::session::Writer;

use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::summaries::SummaryAudit;

/// The kind of condition that the requests of one queue wait for. Requests that only some kinds of replica can serve have separate queues.
/// If this replica becomes read-only, for example, it can then serve either all requests in a queue or none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Queue {
    /// Requests that are checked at the next opportunity, because they are new or were just forwarded.
    Unchecked,
    /// Eventual reads with a staleness bound.
    Freshness,
    /// Requests that need the writes of a node, or of its whole region. Session reads have their own queue, because a read-only replica
    /// serves only those.
    Writes {
        region: RegionId,
        node: Option<NodeId>,
        is_local_read: bool,
    },
}

/// The condition for which a request waits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Awaited {
    pub(super) queue: Queue,
    /// Conditions with a higher rank are harder to meet.
    rank: u128,
}

impl Awaited {
    pub(super) const UNCHECKED: Awaited = Awaited {
        queue: Queue::Unchecked,
        rank: 0,
    };

    pub(super) fn freshness(max_staleness: Duration) -> Awaited {
        Awaited {
            queue: Queue::Freshness,
            rank: u128::MAX - max_staleness.as_nanos(),
        }
    }

    pub(super) fn writes(writer: Writer, upto: Hlc, is_local_read: bool) -> Awaited {
        Awaited {
            queue: Queue::Writes {
                region: writer.region,
                node: writer.node,
                is_local_read,
            },
            rank: upto.0.into(),
        }
    }
}

#[derive(Debug, Default)]
struct ShardWaiters {
    jobs: BTreeMap<JobId, Awaited>,
    queues: BTreeSet<(Awaited, JobId)>,
}

/// The waiting requests of all shards. A shard is listed only while a request waits for it.
#[derive(Debug, Default)]
pub(super) struct Waiters(BTreeMap<ShardId, ShardWaiters>);

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.values().map(|it| it.jobs.len()).sum()
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.0.keys().copied()
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = (ShardId, JobId)> {
        let shards = self.shards();
        shards.flat_map(move |shard| self.jobs_of(shard).map(move |id| (shard, id)))
    }

    pub(super) fn jobs_of(&self, shard: ShardId) -> impl Iterator<Item = JobId> {
        let waiters = self.0.get(&shard).into_iter();
        waiters.flat_map(|it| it.jobs.keys().copied())
    }

    /// Adds a request, or changes its condition.
    pub(super) fn insert(&mut self, shard: ShardId, id: JobId, awaited: Awaited) {
        let waiters = self.0.entry(shard).or_default();
        if let Some(before) = waiters.jobs.insert(id, awaited) {
            waiters.queues.remove(&(before, id));
        }
        waiters.queues.insert((awaited, id));
    }

    /// Removes a request, and returns whether it was waiting.
    pub(super) fn remove(&mut self, shard: ShardId, id: JobId) -> bool {
        let Some(waiters) = self.0.get_mut(&shard) else {
            return false;
        };
        let Some(awaited) = waiters.jobs.remove(&id) else {
            return false;
        };
        waiters.queues.remove(&(awaited, id));
        if waiters.jobs.is_empty() {
            self.0.remove(&shard);
        }
        true
    }

    /// The first request of a shard, skipping all queues up to and including `after`.
    pub(super) fn first(&self, shard: ShardId, after: Option<Queue>) -> Option<(Awaited, JobId)> {
        let start = after.map_or(Bound::Unbounded, |queue| {
            let rank = u128::MAX;
            Bound::Excluded((Awaited { queue, rank }, JobId(u64::MAX)))
        });
        let queues = &self.0.get(&shard)?.queues;
        queues.range((start, Bound::Unbounded)).next().copied()
    }
}

impl Replica {
    /// Compares the queues of each shard with the conditions of its waiting requests.
    pub(crate) fn audit_waiters(&self, audit: &mut SummaryAudit) {
        for (shard, waiters) in &self.sessions.waiting.0 {
            let queues: BTreeSet<_> = waiters.jobs.iter().map(|(id, it)| (*it, *id)).collect();
            audit.compare("waiting requests", shard, waiters.queues.clone(), queues);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn waiters_put_the_easiest_condition_first_in_each_queue() {
        let shard = ShardId {
            keyspace: KeyspaceId(0),
            index: 0,
        };
        let writer = |region| Writer {
            region: RegionId(region),
            node: None,
        };
        let conditions = [
            Awaited::writes(writer(1), Hlc(9), true),
            Awaited::writes(writer(1), Hlc(5), true),
            Awaited::writes(writer(2), Hlc(7), true),
            Awaited::freshness(Duration::ZERO),
            Awaited::freshness(Duration::from_secs(1)),
        ];
        let mut waiters = Waiters::default();
        for (id, awaited) in (0..).zip(conditions) {
            waiters.insert(shard, JobId(id), Awaited::UNCHECKED);
            waiters.insert(shard, JobId(id), awaited);
        }
        let (mut heads, mut after) = (Vec::new(), None);
        while let Some((awaited, id)) = waiters.first(shard, after) {
            heads.push(id.0);
            after = Some(awaited.queue);
        }
        assert_eq!(heads, [4, 1, 2]);
        assert!((0..5).all(|id| waiters.remove(shard, JobId(id))));
        assert!(waiters.is_empty());
    }
}
