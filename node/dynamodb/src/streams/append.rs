//! Appends the records that a follower has found to the pages of their streams.
//!
//! Records can be offered in any order and more than once, also by several nodes at the same time. A missing predecessor is read by its
//! name. One transaction then writes a page, the tail, and the positions of the page's items.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hansa_consistency::transaction::{Observed, Write};
use hansa_node::endpoint::Access;

use super::order::{Candidates, Found, Mutant};
use super::rows::{
    ItemId, Name, PAGE_ENTRIES_MAX, Page, Position, ROWS_LAST, RecordId, RegionalWrite, Shard,
    Stamp, StreamId, TAIL_LASTS, Tail, decode_row, encode,
};
use crate::error::{Error, Result};

/// The items of one page. Each adds a row to the transaction.
const PAGE_ITEMS_MAX: usize = 400;

/// The streams that are appended to concurrently, and the items that are prepared concurrently in each.
const STREAMS_AT_ONCE: usize = 8;
const ITEMS_AT_ONCE: usize = 32;

/// The attempts to append a page while other nodes move the tail.
const ATTEMPTS_MAX: usize = 3;

/// How long a record of a regional table waits for a predecessor from a third region.
const PREDECESSOR_WAIT_MS: u64 = 1000;

/// How long a record of a regional table is offered again if it is not current. Its write may be about to reach the row.
pub(super) const RECHECK_FOR_MS: u64 = 2000;

pub(super) type Evaluate = Arc<dyn Fn(&[Observed]) -> Vec<Option<Write>> + Send + Sync>;

/// The rows of one keyspace.
pub(super) trait Store {
    fn now_ms(&self) -> u64;

    /// Reads the nearest replica, which can lag.
    async fn value(&self, row: Name) -> Result<Option<Bytes>>;

    /// Reads a record row. Its `read` is 0.
    async fn record(
        &self,
        native_shard: u16,
        id: RecordId,
        is_strong: bool,
    ) -> Result<Option<Found>>;

    /// Reads the version of a regional item from the nearest replica.
    async fn stamp(&self, write: &RegionalWrite) -> Result<Stamp>;

    /// Runs a transaction. Returns the values on which it took effect.
    async fn transact(
        &self,
        rows: Vec<(Name, Access)>,
        evaluate: Evaluate,
    ) -> Result<Vec<Observed>>;

    fn mutant(&self) -> Option<Mutant> {
        None
    }
}

/// The records that must be offered again, and the first error.
#[derive(Default)]
pub(super) struct Remainder {
    pub(super) records: Vec<Found>,
    pub(super) error: Option<Error>,
    /// Whether some item has more missing predecessors than one call reads.
    pub(super) has_long_gap: bool,
}

impl Remainder {
    fn fail(&mut self, records: Vec<Found>, error: Error) {
        self.records.extend(records);
        self.error.get_or_insert(error);
    }

    fn add(&mut self, other: Remainder) {
        self.records.extend(other.records);
        self.has_long_gap |= other.has_long_gap;
        self.error = self.error.take().or(other.error);
    }
}

/// Appends the records of one slice. For each item, it reads at most `predecessors` missing records.
pub(super) async fn append(
    store: &impl Store,
    shard: Shard,
    records: Vec<Found>,
    predecessors: usize,
) -> Remainder {
    let mut streams: BTreeMap<StreamId, BTreeMap<ItemId, Vec<Found>>> = BTreeMap::new();
    for record in records {
        let items = streams.entry(record.header.stream).or_default();
        items.entry(record.header.item).or_default().push(record);
    }
    let mut appends = Vec::new();
    for (stream, items) in streams {
        let appender = Appender {
            store,
            stream,
            shard,
            remainder: Remainder::default(),
        };
        appends.push(appender.run(items.into_values().collect(), predecessors));
    }
    let mut remainders = stream::iter(appends).buffer_unordered(STREAMS_AT_ONCE);
    let mut all = Remainder::default();
    while let Some(remainder) = remainders.next().await {
        all.add(remainder);
    }
    all
}

fn position_row(record: &Found, shard: Shard) -> Name {
    record.header.item.position(record.native_shard, shard)
}

/// Returns the records of one item that are ready, unless they would change nothing. `records` keeps those that must be offered again.
/// After an error, it keeps all. Each read of a predecessor lowers `reads_left`.
async fn prepare(
    store: &impl Store,
    shard: Shard,
    records: &mut Vec<Found>,
    reads_left: &mut usize,
) -> Result<Option<Candidates>> {
    let stored = store.value(position_row(&records[0], shard)).await?;
    let position: Position = decode_row(stored.as_ref())?.unwrap_or_default();
    let missing_from = complete_chains(store, shard, position.time, records, reads_left).await?;
    let row = match &records[0].header.regional {
        Some(write) => Some(store.stamp(write).await?),
        None => None,
    };
    let (now_ms, mutant) = (store.now_ms(), store.mutant());
    let waits = |it: &Found| {
        let is_ahead = row.is_some_and(|row| it.is_ahead_of(row, now_ms));
        it.header.time >= missing_from || (is_ahead && mutant != Some(Mutant::AheadOfRowAppended))
    };
    let ready = Candidates {
        records: records.extract_if(.., |it| !waits(it)).collect(),
        row,
    };
    let mut advanced = position.clone();
    if ready.append(&mut advanced, mutant).is_empty() && advanced == position {
        records.extend(to_recheck(store, ready, &position));
        return Ok(None);
    }
    Ok(Some(ready))
}

/// Adds the predecessors that are above the item's position, and sorts the records by time. Returns the time from which the records must
/// wait for a predecessor.
async fn complete_chains(
    store: &impl Store,
    shard: Shard,
    appended: u64,
    records: &mut Vec<Found>,
    reads_left: &mut usize,
) -> Result<u64> {
    // Of two copies of a record, the one from the earlier read stays.
    records.sort_by_key(|it| (it.id, it.read));
    records.dedup_by_key(|it| it.id);
    let mut known: BTreeSet<RecordId> = records.iter().map(|it| it.id).collect();
    let (mut at, mut missing_from, mutant) = (0, u64::MAX, store.mutant());
    while let Some(record) = records.get(at) {
        at += 1;
        let link = record.header.previous.filter(|it| {
            it.time > appended
                && mutant != Some(Mutant::PredecessorNotFetched)
                && known.insert(it.id)
        });
        let Some(link) = link else { continue };
        if *reads_left == 0 {
            missing_from = missing_from.min(record.header.time);
            continue;
        }
        *reads_left -= 1;
        let mut previous = store.record(record.native_shard, link.id, false).await?;
        if previous.is_none() && shard.region.is_some() {
            if store.now_ms() < record.found_ms + PREDECESSOR_WAIT_MS {
                missing_from = missing_from.min(record.header.time);
            }
        } else if previous.is_none() && mutant != Some(Mutant::AbsenceNotConfirmed) {
            // A quorum has the row unless it has expired, even if the region that wrote it is gone.
            previous = store.record(record.native_shard, link.id, true).await?;
        }
        let (read, found_ms) = (record.read, record.found_ms);
        records.extend(previous.map(|it| Found {
            read,
            found_ms,
            ..it
        }));
    }
    records.sort_by_key(|it| it.header.time);
    Ok(missing_from)
}

/// The candidates to offer again after they were compared with this position.
fn to_recheck(store: &impl Store, mut item: Candidates, position: &Position) -> Vec<Found> {
    let (Some(row), mutant) = (item.row, store.mutant()) else {
        return Vec::new();
    };
    if !item.is_outdated(position, mutant) {
        let since_ms = store.now_ms().saturating_sub(RECHECK_FOR_MS);
        item.records.retain(|it| {
            !it.is_current(row) && it.found_ms > since_ms && mutant != Some(Mutant::NotRechecked)
        });
    }
    item.records
}

/// The appends to one shard of one stream.
struct Appender<'a, S> {
    store: &'a S,
    stream: StreamId,
    shard: Shard,
    remainder: Remainder,
}

impl<S: Store> Appender<'_, S> {
    async fn run(mut self, items: Vec<Vec<Found>>, predecessors: usize) -> Remainder {
        let (store, shard, mut preparations) = (self.store, self.shard, Vec::new());
        for mut records in items {
            preparations.push(async move {
                let mut reads_left = predecessors;
                let prepared = prepare(store, shard, &mut records, &mut reads_left).await;
                (prepared, records, reads_left)
            });
        }
        let mut prepared = stream::iter(preparations).buffer_unordered(ITEMS_AT_ONCE);
        let mut ready = Vec::new();
        while let Some((result, rest, reads_left)) = prepared.next().await {
            self.remainder.has_long_gap |= reads_left == 0;
            match result {
                Ok(candidates) => {
                    ready.extend(candidates);
                    self.remainder.records.extend(rest);
                }
                Err(error) => self.remainder.fail(rest, error),
            }
        }
        // The oldest items go last in the list, and first into a page.
        ready.sort_by_key(|it| std::cmp::Reverse(it.records[0].header.time));
        let mut tail = None;
        while !ready.is_empty() {
            let items = Arc::new(take_page(&mut ready));
            if let Err(error) = self.append_page(&items, &mut tail).await {
                let all = items.iter().cloned().chain(ready.drain(..));
                self.remainder
                    .fail(all.flat_map(|it| it.records).collect(), error);
            }
        }
        self.remainder
    }

    /// `known` is the value of the tail, once it has been read.
    async fn append_page(
        &mut self,
        items: &Arc<Vec<Candidates>>,
        known: &mut Option<Option<Tail>>,
    ) -> Result<()> {
        let (store, tail_row) = (self.store, self.stream.tail(self.shard));
        for _ in 0..ATTEMPTS_MAX {
            let expected = match known.take() {
                Some(tail) => tail,
                None => decode_row(store.value(tail_row.clone()).await?.as_ref())?,
            };
            let plan = Arc::new(PagePlan {
                items: Arc::clone(items),
                expected,
                now_ms: store.now_ms(),
                mutant: store.mutant(),
            });
            let page_row = self.stream.page(self.shard, plan.tail().next);
            let mut rows = vec![
                (tail_row.clone(), Access::Update),
                (page_row, Access::Replace),
            ];
            let positions = items
                .iter()
                .map(|it| position_row(&it.records[0], self.shard));
            rows.extend(positions.map(|it| (it, Access::Update)));
            let shared = Arc::clone(&plan);
            let evaluate = move |values: &[Observed]| match shared.evaluate(values) {
                Ok(Some((writes, _))) => writes,
                Ok(None) | Err(_) => vec![None; values.len()],
            };
            let values = store.transact(rows, Arc::new(evaluate)).await?;
            let Some((_, tail)) = plan.evaluate(&values)? else {
                *known = Some(decode_row(values[0].value.as_ref())?);
                continue;
            };
            *known = Some(tail);
            for (item, position) in items.iter().zip(&values[2..]) {
                let position = decode_row(position.value.as_ref())?.unwrap_or_default();
                let again = to_recheck(store, item.clone(), &position);
                self.remainder.records.extend(again);
            }
            return Ok(());
        }
        Err(Error::transaction_conflict())
    }
}

/// Takes the items of one page from the end of a list. An item with too many records leaves the later ones there.
fn take_page(ready: &mut Vec<Candidates>) -> Vec<Candidates> {
    let (mut items, mut room) = (Vec::new(), PAGE_ENTRIES_MAX);
    while room > 0
        && items.len() < PAGE_ITEMS_MAX
        && let Some(mut item) = ready.pop()
    {
        if item.records.len() > room {
            let (records, row) = (item.records.split_off(room), item.row);
            ready.push(Candidates { records, row });
        }
        room -= item.records.len();
        items.push(item);
    }
    items
}

/// The writes of an append, and the tail after them.
type Appended = (Vec<Option<Write>>, Option<Tail>);

/// A transaction on the tail, its next page, and the positions of these items.
struct PagePlan {
    items: Arc<Vec<Candidates>>,
    expected: Option<Tail>,
    now_ms: u64,
    mutant: Option<Mutant>,
}

impl PagePlan {
    fn tail(&self) -> Tail {
        self.expected.unwrap_or(Tail::starting_at(self.now_ms))
    }

    /// Returns `None` if the transaction names the wrong page.
    fn evaluate(&self, values: &[Observed]) -> Result<Option<Appended>> {
        if decode_row(values[0].value.as_ref())? != self.expected
            && self.mutant != Some(Mutant::TailNotChecked)
        {
            return Ok(None);
        }
        let (mut writes, mut entries) = (vec![None, None], Vec::new());
        for (item, stored) in self.items.iter().zip(&values[2..]) {
            let before: Position = decode_row(stored.value.as_ref())?.unwrap_or_default();
            let (mut position, mut visible_ms) = (before.clone(), 0);
            for entry in item.append(&mut position, self.mutant) {
                visible_ms = entry.visible_ms.max(visible_ms);
                entries.push((visible_ms, entry));
            }
            let value = (position != before)
                .then(|| encode(&position))
                .transpose()?;
            writes.push(value.map(|it| Write::new(Some(it), Some(ROWS_LAST))));
        }
        if entries.is_empty() {
            return Ok(Some((writes, self.expected)));
        }
        // The sort is stable, and the times of an item do not fall, so each item keeps its order.
        entries.sort_by_key(|it| it.0);
        let tail = Tail {
            next: self.tail().next + 1,
            appended_ms: self.tail().appended_ms.max(self.now_ms),
            ..self.tail()
        };
        let page = Page {
            appended_ms: tail.appended_ms,
            entries: entries.into_iter().map(|it| it.1).collect(),
        };
        writes[0] = Some(Write::new(Some(encode(&tail)?), Some(TAIL_LASTS)));
        writes[1] = Some(Write::new(Some(encode(&page)?), Some(ROWS_LAST)));
        Ok(Some((writes, Some(tail))))
    }
}
