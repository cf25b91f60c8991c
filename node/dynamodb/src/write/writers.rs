//! Chooses how to commit the mutation of a single item.
//!
//! A compare-and-set is the cheapest way, but concurrent ones make each other fail. A mutation therefore becomes a transaction if its item
//! has other writers, or if it must also write a stream row. The core commits the transactions that wait for one item together.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_proto::v1::ReplyHeader;
use tokio::time::Instant;

use super::batches::Batches;
use super::single::{commit_by_swap, commit_by_transaction};
use super::{Images, Mutation};
use crate::error::Result;
use crate::native::{Native, lock};
use crate::table::Address;

/// How long an item counts as busy after concurrent writes. They get their replies together, and the first client to return would
/// otherwise delay the others with a compare-and-set.
const CONTENTION_LASTS: Duration = Duration::from_millis(100);

/// The items that this node is writing.
#[derive(Default)]
pub(crate) struct Writers(Mutex<State>);

#[derive(Default)]
struct State {
    busy: HashMap<Address, BusyItem>,
    /// The items whose concurrent writes have ended, each with the time until which it stays busy.
    cooling: VecDeque<(Instant, Address)>,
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
        if mutation.is_blind() {
            let header = native
                .set(&mutation.address, mutation.encoded.clone(), Duration::ZERO)
                .await?;
            let new = mutation
                .encoded
                .as_ref()
                .map(|_| Arc::clone(&mutation.given));
            return Ok((Images { old: None, new }, header));
        }
        let writer = self.enter(&mutation.address);
        if mutation.table.enabled_stream().is_none()
            && let Some(committed) = commit_by_swap(native, &mutation, || writer.is_alone()).await?
        {
            return Ok(committed);
        }
        let shared = Arc::clone(&mutation);
        if mutation.table.is_regional || !native.node.writes_format_5() {
            return writer.batches().commit(native, shared).await;
        }
        commit_by_transaction(native, &mutation, move |old| shared.apply(old)).await
    }

    pub(super) fn enter<'a>(&'a self, address: &'a Address) -> Writer<'a> {
        let (mut state, now) = (lock(&self.0), Instant::now());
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
        lock(&self.writers.0).busy.get_mut(self.address).map(access)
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
        let mut state = lock(&self.writers.0);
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
        Address {
            keyspace: "dynamodb".to_owned(),
            key: key.into(),
            sort: Bytes::new(),
        }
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
    async fn contention_ends_after_a_pause_or_a_write_without_overlap() {
        let (writers, a, b) = (Writers::default(), address("a"), address("b"));
        drop([&a, &a, &b, &b].map(|it| writers.enter(it)));
        assert!(!writers.enter(&a).is_alone());
        assert!(writers.enter(&a).is_alone());
        tokio::time::advance(CONTENTION_LASTS).await;
        assert!(writers.enter(&b).is_alone());
        let state = lock(&writers.0);
        assert!(state.busy.is_empty() && state.cooling.is_empty());
    }
}
