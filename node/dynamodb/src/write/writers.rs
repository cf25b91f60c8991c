//! Chooses how to commit the mutation of a single item.
//!
//! A compare-and-set is the cheapest way, but concurrent ones make each other fail. A mutation therefore becomes a transaction if its item
//! has other writers, or if it must also write a stream record. The core commits the transactions that wait for one item together.
//!
//! A mutation with an ID also becomes a transaction if only a marker can answer its retry, or can show that it is a retry.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_node::endpoint::Address;
use hansa_proto::v1::ReplyHeader;
use tokio::time::Instant;

use super::batches::Batches;
use super::single::{commit_blindly, commit_by_swap};
use super::{Images, Mutation, Returned, earlier, sequence};
use crate::error::Result;
use crate::lock::lock;
use crate::native::Native;

/// How long an item counts as busy after concurrent writes. They get their replies together, and the first client to return would
/// otherwise delay the others with a compare-and-set.
const CONTENTION_LASTS: Duration = Duration::from_millis(100);

/// The writes with an ID that all nodes together send to an item in a period before they need markers. A row remembers 1,024 request IDs,
/// and four periods cover the time in which attempts follow each other.
const PLAIN_WRITES_MAX: usize = 250;
const PLAIN_WRITES_PERIOD: Duration = Duration::from_secs(earlier::ATTEMPTS_WITHIN.as_secs() / 3);

/// The share of one node in a large cluster. With less, the items that share a counter would use it up.
const PLAIN_WRITES_OF_NODE_MIN: usize = 32;

/// The counters of those writes. Items that share a counter get markers earlier.
const COUNTERS: usize = 1 << 18;

/// The items that this node is writing.
#[derive(Default)]
pub(crate) struct Writers {
    state: Mutex<State>,
    counts: WriteCounts,
}

#[derive(Default)]
struct State {
    busy: HashMap<Address, BusyItem>,
    /// The items whose concurrent writes have ended, each with the time until which it stays busy.
    cooling: VecDeque<(Instant, Address)>,
}

struct WriteCounts {
    since: Instant,
    hasher: RandomState,
    /// Each has the number of its period in the high byte, and its count in the low byte. The numbers repeat, so an item can inherit an
    /// old count, and get markers earlier.
    counters: Vec<AtomicU16>,
}

impl Default for WriteCounts {
    fn default() -> WriteCounts {
        WriteCounts {
            since: Instant::now(),
            hasher: RandomState::new(),
            counters: (0..COUNTERS).map(|_| AtomicU16::new(0)).collect(),
        }
    }
}

impl WriteCounts {
    /// Returns whether the item may have another write without a marker. Only an item with many writes needs the number of nodes.
    fn count(&self, address: &Address, nodes: impl FnOnce() -> usize) -> bool {
        let counter = &self.counters[self.hasher.hash_one(address) as usize % COUNTERS];
        let count = loop {
            let old = counter.load(Ordering::Acquire);
            // The clock is read after the counter, so a counter never returns to an earlier period.
            let period = (self.since.elapsed().as_secs() / PLAIN_WRITES_PERIOD.as_secs()) as u8;
            let count = match old.to_be_bytes() {
                [counted_in, count] if counted_in == period => count.saturating_add(1),
                _ => 1,
            };
            let new = u16::from_be_bytes([period, count]);
            if counter
                .compare_exchange(old, new, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
            {
                break usize::from(count);
            }
        };
        count <= PLAIN_WRITES_OF_NODE_MIN || count <= PLAIN_WRITES_MAX / nodes().max(1)
    }
}

#[derive(Default)]
struct BusyItem {
    writers: usize,
    /// Whether writes have overlapped since the item last had no writer.
    is_contended: bool,
    batches: Option<Arc<Batches>>,
}

/// Counts as a writer of an item until it is dropped.
pub(super) struct Writer<'a> {
    writers: &'a Writers,
    address: &'a Address,
    found_idle: bool,
}

impl Writers {
    pub(crate) async fn write(
        &self,
        native: &Native,
        mutation: Arc<Mutation>,
    ) -> Result<(Images, ReplyHeader)> {
        let in_doubt = mutation.id.filter(|it| it.attempt.is_in_doubt);
        if let Some(id) = in_doubt
            && let Some(earlier) = Box::pin(earlier::find(native, &mutation, id)).await?
        {
            return Ok(earlier);
        }
        let is_plain = in_doubt.is_none()
            && mutation.table.enabled_stream().is_none()
            && !self.needs_marker(native, &mutation)?;
        if is_plain
            && mutation.is_blind()
            && let Some(committed) = commit_blindly(native, &mutation).await?
        {
            return Ok(committed);
        }
        let writer = self.enter(&mutation.address);
        if is_plain
            && !mutation.is_blind()
            && let Some(committed) = commit_by_swap(native, &mutation, || writer.is_alone()).await?
        {
            return Ok(committed);
        }
        let shared = Arc::clone(&mutation);
        if mutation.table.is_regional {
            return writer.batches().commit(native, shared).await;
        }
        let (mut results, header) = sequence::commit(native, vec![shared]).await?;
        Ok((results.swap_remove(0)?, header))
    }

    /// Whether the item's row could not answer a retry of this mutation, or the retry could look like a first attempt. A region that does
    /// not vote accepts that, because a transaction would take two round trips.
    fn needs_marker(&self, native: &Native, mutation: &Mutation) -> Result<bool> {
        let Some(id) = mutation.id else {
            return Ok(false);
        };
        let nodes = || native.node.node_count();
        if id.attempt.is_counted
            && mutation.returned != Returned::Old
            && self.counts.count(&mutation.address, nodes)
        {
            return Ok(false);
        }
        let voters = native.node.keyspace(&mutation.table.keyspace)?.voters;
        Ok(voters.contains(&native.node.region()))
    }

    pub(super) fn enter<'a>(&'a self, address: &'a Address) -> Writer<'a> {
        let (mut state, now) = (lock(&self.state), Instant::now());
        while state.cooling.front().is_some_and(|it| it.0 <= now)
            && let Some((_, cooled)) = state.cooling.pop_front()
        {
            if state.busy.get(&cooled).is_some_and(|it| it.writers == 0) {
                state.busy.remove(&cooled);
            }
        }
        let found_idle = !state.busy.contains_key(address);
        let item = state.busy.entry(address.clone()).or_default();
        item.is_contended |= item.writers > 0;
        item.writers += 1;
        Writer {
            writers: self,
            address,
            found_idle,
        }
    }
}

impl Writer<'_> {
    fn with_item<T>(&self, access: impl FnOnce(&mut BusyItem) -> T) -> Option<T> {
        lock(&self.writers.state)
            .busy
            .get_mut(self.address)
            .map(access)
    }

    fn is_alone(&self) -> bool {
        self.found_idle && self.with_item(|it| it.is_contended) == Some(false)
    }

    fn batches(&self) -> Arc<Batches> {
        self.with_item(|it| Arc::clone(it.batches.get_or_insert_default()))
            .unwrap_or_default()
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.writers.state);
        let Some(item) = state.busy.get_mut(self.address) else {
            return;
        };
        item.writers -= 1;
        if item.writers > 0 {
            return;
        }
        if std::mem::take(&mut item.is_contended) {
            let until = Instant::now() + CONTENTION_LASTS;
            state.cooling.push_back((until, self.address.clone()));
        } else {
            state.busy.remove(self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn address(key: &'static str) -> Address {
        Address::new("dynamodb", key.into(), Bytes::new())
    }

    #[test]
    fn writer_is_alone_until_another_writes_the_same_item() {
        let (writers, a, b) = (Writers::default(), address("a"), address("b"));
        assert!(writers.enter(&a).is_alone());
        let first = writers.enter(&a);
        assert!(writers.enter(&b).is_alone() && first.is_alone());
        let second = writers.enter(&a);
        assert!(!first.is_alone() && !second.is_alone());
    }

    #[tokio::test(start_paused = true)]
    async fn item_with_many_writes_needs_markers_until_the_period_ends() {
        let (writers, a) = (Writers::default(), address("a"));
        let plain = (0..1000).filter(|_| writers.counts.count(&a, || 2)).count();
        assert_eq!(plain, PLAIN_WRITES_MAX / 2);
        tokio::time::advance(PLAIN_WRITES_PERIOD).await;
        assert!(writers.counts.count(&a, || 2));
    }

    #[tokio::test(start_paused = true)]
    async fn contention_ends_after_a_pause_or_a_write_without_overlap() {
        let (writers, a, b) = (Writers::default(), address("a"), address("b"));
        drop([&a, &a, &b, &b].map(|it| writers.enter(it)));
        assert!(!writers.enter(&a).is_alone());
        assert!(writers.enter(&a).is_alone());
        tokio::time::advance(CONTENTION_LASTS).await;
        assert!(writers.enter(&b).is_alone());
        let state = lock(&writers.state);
        assert!(state.busy.is_empty() && state.cooling.is_empty());
    }
}
