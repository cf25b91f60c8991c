//! Reads the pages of a stream shard. `streams.rs` in the crate's root describes them, and `paged/place.rs` has the sequence numbers.
//!
//! A reader uses the nearest replicas. It asks a quorum only about a row that is missing there, because that can mean a loss.

mod place;

use std::borrow::Cow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::place::{PageMark, Place, Sequence};
use super::events::Events;
use super::{CATCH_UP_WITHIN, Start, invalid_sequence};
use crate::call::Call;
use crate::digest::digest;
use crate::error::{Error, Result, ensure};
use crate::future_times::CLOCK_MARGIN_MS;
use crate::limits::{PAGE_BYTES_MAX, STREAM_RETENTION};
use crate::records::{self, Record};
use crate::streams::rows::{
    Entry, Lease, Name, Page, Progress, ROWS_LAST, Shard, StreamId, Tail, decode_row, records_of,
    written_ms_of,
};
use crate::streams::store;
use crate::table::{Stream, Table};

/// The pause between two looks of an iterator's first read.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The record rows that are read concurrently.
const ROWS_AT_ONCE: usize = 32;

/// How long after its end a strong table's stream waits for a region that is away. The other regions have its records long before.
const ABSENT_REGION_WAIT_MS: u64 = 10_000;

/// How long a reader waits for a record from another region that a page lists, but that this region's quorum does not have.
const RECORD_ARRIVES_WITHIN_MS: u64 = 60_000;

/// The iterator of a paged shard.
#[derive(Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) table: String,
    /// The creation time of the stream.
    pub(super) stream: u64,
    pub(super) shard: Shard,
    /// The next record. `None` is the first page that the shard has ever had.
    next: Option<Place>,
    /// The last page from which the reader has a record.
    last: Option<PageMark>,
    /// Whether the reader starts with the oldest record that still exists.
    is_at_horizon: bool,
    /// The time of a `LATEST` iterator, until it has returned a record. Earlier writes can still be on their way into the pages.
    skips_before_ms: u64,
    /// The time of `GetShardIterator`, until the first read.
    issued_ms: u64,
}

pub(super) fn sequence_range(stream: &Stream, shard: Shard) -> (String, Option<String>) {
    let [first, last] = Sequence::bounds(shard).map(|it| it.to_string());
    (first, stream.closed_ms.map(|_| last))
}

pub(super) async fn position(
    call: &Call<'_>,
    table: &Table,
    stream: &Stream,
    shard: Shard,
    start: Start,
) -> Result<Position> {
    let (rows, now_ms) = (
        Rows::new(call, table, stream, shard),
        call.service.node.now_ms(),
    );
    let mut position = Position {
        table: table.name.clone(),
        stream: stream.created_ms,
        shard,
        next: None,
        last: None,
        is_at_horizon: false,
        skips_before_ms: 0,
        issued_ms: now_ms,
    };
    let [first, last] = Sequence::bounds(shard);
    match start {
        Start::Horizon => position.is_at_horizon = true,
        Start::Sequence { number, .. } if number == first => position.is_at_horizon = true,
        Start::Sequence { number, is_after } if number != last || stream.closed_ms.is_none() => {
            let latest = Tail::starting_at(now_ms + CLOCK_MARGIN_MS).next;
            let sequence = Sequence::parse(number, shard).filter(|it| it.mark.page <= latest);
            let sequence = sequence.ok_or_else(invalid_sequence)?;
            position.last = Some(sequence.mark);
            position.next = Some(if is_after {
                sequence.place_after()
            } else {
                sequence.place()
            });
        }
        Start::Latest | Start::Sequence { .. } => {
            position.next = rows.tail(false).await?.map(|it| Place::start_of(it.next));
            position.skips_before_ms = now_ms;
        }
    }
    Ok(position)
}

/// Adds the next records to `events`. Returns the next iterator, unless the shard has ended.
pub(super) async fn read(
    call: &Call<'_>,
    table: &Table,
    stream: &Stream,
    position: Position,
    events: &mut Events<'_>,
) -> Result<Option<Position>> {
    let mut reader = Reader {
        rows: Rows::new(call, table, stream, position.shard),
        position,
        events,
    };
    let has_ended = match reader.run(stream).await {
        // The next call reports the error, so the client gets the records before it.
        Err(_) if !reader.events.is_empty() => false,
        result => result?,
    };
    reader.position.issued_ms = 0;
    Ok((!has_ended).then_some(reader.position))
}

/// The rows of one shard.
struct Rows<'a> {
    call: &'a Call<'a>,
    keyspace: &'a str,
    stream: StreamId,
    shard: Shard,
    /// Whether this node's quorum writes the pages. It does not if they are those of another region.
    can_confirm: bool,
}

impl<'a> Rows<'a> {
    fn new(call: &'a Call<'a>, table: &'a Table, stream: &Stream, shard: Shard) -> Rows<'a> {
        let node = &call.service.node;
        Rows {
            call,
            keyspace: &table.keyspace,
            stream: StreamId::of(table, stream),
            shard,
            can_confirm: shard.region.is_none()
                || shard.region == node.region_number(&node.region()),
        }
    }

    fn now_ms(&self) -> u64 {
        self.call.service.node.now_ms()
    }

    async fn value(&self, row: Name, is_strong: bool) -> Result<Option<Bytes>> {
        let read = store::read(
            &self.call.native,
            self.keyspace,
            row,
            is_strong && self.can_confirm,
        );
        Ok(read.await?.value)
    }

    /// Reads a row that should exist.
    async fn expected(&self, row: Name) -> Result<Option<Bytes>> {
        match self.value(row.clone(), false).await? {
            None => self.value(row, true).await,
            found => Ok(found),
        }
    }

    async fn decoded<T: DeserializeOwned>(&self, row: Name, is_strong: bool) -> Result<Option<T>> {
        decode_row(self.value(row, is_strong).await?.as_ref())
    }

    async fn tail(&self, is_strong: bool) -> Result<Option<Tail>> {
        self.decoded(self.stream.tail(self.shard), is_strong).await
    }

    async fn progress(&self) -> Result<Progress> {
        let lease: Option<Lease> = self.decoded(self.shard.lease(), false).await?;
        Ok(lease.map(|it| it.progress).unwrap_or_default())
    }

    async fn page(&self, number: u64) -> Result<Option<Page>> {
        decode_row(
            self.expected(self.stream.page(self.shard, number))
                .await?
                .as_ref(),
        )
    }

    /// Whether a missing page of another region has not arrived yet, although the tail has. Pages expire in order.
    async fn is_on_its_way(&self, number: u64, tail: Tail) -> Result<bool> {
        let since_ms = self
            .now_ms()
            .saturating_sub(STREAM_RETENTION.as_millis() as u64);
        let is_recent = number >= Tail::starting_at(since_ms).first
            || (number + 1 == tail.next && tail.appended_ms > since_ms);
        Ok(!self.can_confirm && (is_recent || self.page(number - 1).await?.is_some()))
    }

    /// The first page within the retention time, or the next page if there is none.
    async fn horizon(&self, tail: Tail) -> Result<u64> {
        let since_ms = self
            .now_ms()
            .saturating_sub(STREAM_RETENTION.as_millis() as u64);
        if tail.appended_ms < since_ms {
            return Ok(tail.next);
        } else if tail.first >= Tail::starting_at(since_ms).first {
            return Ok(tail.first);
        }
        let (mut low, mut high) = (tail.first, tail.next - 1);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.page(middle).await? {
                Some(page) if page.appended_ms >= since_ms => high = middle,
                _ => low = middle + 1,
            }
        }
        Ok(low)
    }

    /// The values of an entry's row and of the row that it replaces, or `None` if its row is missing.
    async fn values(&self, entry: &Entry) -> Result<Option<(Bytes, Option<Bytes>)>> {
        let Some(value) = self.expected(entry.id.row(entry.native_shard)).await? else {
            return Ok(None);
        };
        let replaced = match entry.replaces {
            Some(id) => self.expected(id.row(entry.native_shard)).await?,
            None => None,
        };
        Ok(Some((value, replaced)))
    }
}

/// The records of an entry. Compressed records can be much larger than their row, so a reader unpacks one entry at a time.
fn unpack(value: &[u8], replaced: Option<&[u8]>) -> Result<Vec<Record>> {
    let mut records = records::unpack(records_of(value))?;
    if let Some(replaced) = replaced
        && let Some(previous) = records::unpack(records_of(replaced))?.pop()
    {
        rebase(&mut records, previous);
    }
    Ok(records)
}

/// Makes the first of these records start from the item that the `previous` record of the stream has left.
fn rebase(records: &mut Vec<Record>, previous: Record) {
    let Some(first) = records.first_mut() else {
        return;
    };
    first.old = previous.new;
    first.event = match [&previous.event, &first.event].map(|it| it == "REMOVE") {
        [true, true] => return drop(records.remove(0)),
        [true, false] => Cow::Borrowed("INSERT"),
        [false, true] => Cow::Borrowed("REMOVE"),
        [false, false] => Cow::Borrowed("MODIFY"),
    };
}

struct Reader<'a, 'e> {
    rows: Rows<'a>,
    position: Position,
    events: &'a mut Events<'e>,
}

impl Reader<'_, '_> {
    /// Returns whether the shard has ended.
    async fn run(&mut self, stream: &Stream) -> Result<bool> {
        self.check_last_page().await?;
        let waits_until_ms =
            self.position.issued_ms.min(self.rows.now_ms()) + CATCH_UP_WITHIN.as_millis() as u64;
        loop {
            // The progress covers only pages that were appended before it was stored, so it is read first.
            let (progress, now_ms) = (self.rows.progress().await?, self.rows.now_ms());
            let is_complete = stream.closed_ms.is_some_and(|it| {
                progress.oldest_ms >= it
                    || (self.rows.shard.region.is_none()
                        && progress.newest_ms >= it + ABSENT_REGION_WAIT_MS)
                    || now_ms >= it + ROWS_LAST.as_millis() as u64
            });
            let is_at_end = self.read_until(self.rows.tail(is_complete).await?).await?;
            if is_complete || !is_at_end {
                return Ok(is_at_end);
            } else if progress.oldest_ms > self.position.issued_ms || now_ms >= waits_until_ms {
                return Ok(false);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Fails if a region has lost the page that the reader has read last. The pages that replace it would be skipped.
    async fn check_last_page(&self) -> Result<()> {
        let Some(last) = self
            .position
            .last
            .filter(|_| self.rows.shard.region.is_some())
        else {
            return Ok(());
        };
        let is_lost = match self.rows.page(last.page).await? {
            Some(page) => PageMark::of(last.page, &page) != last,
            None => {
                self.rows.can_confirm
                    && self
                        .rows
                        .tail(true)
                        .await?
                        .is_none_or(|it| it.next <= last.page)
            }
        };
        ensure!(!is_lost, Error::trimmed());
        Ok(())
    }

    /// Reads the pages before the tail. Returns whether it has read all of them.
    async fn read_until(&mut self, mut tail: Option<Tail>) -> Result<bool> {
        // A reader has a place only if the shard had a tail. A restored table has none until its first write.
        if tail.is_none() && self.position.next.is_some() && self.rows.can_confirm {
            tail = self.rows.tail(true).await?;
            ensure!(tail.is_some(), Error::trimmed());
        }
        let Some(tail) = tail else {
            self.position.is_at_horizon = false;
            return Ok(true);
        };
        let mut next = match self.position.next {
            _ if self.position.is_at_horizon => Place::start_of(self.rows.horizon(tail).await?),
            place => place.unwrap_or(Place::start_of(tail.first)),
        };
        ensure!(next.page >= tail.first, Error::trimmed());
        self.position.next = Some(next);
        let began = Instant::now();
        while next.page < tail.next {
            if self.events.is_full() || began.elapsed() >= CATCH_UP_WITHIN {
                return Ok(false);
            }
            let Some(page) = self.rows.page(next.page).await? else {
                ensure!(
                    self.rows.is_on_its_way(next.page, tail).await?,
                    Error::trimmed()
                );
                return Ok(false);
            };
            if !self.read_page(&page, next).await? {
                return Ok(false);
            }
            next = Place::start_of(next.page + 1);
            self.position.next = Some(next);
        }
        self.position.is_at_horizon = false;
        Ok(true)
    }

    /// Reads a page from this place on. Returns whether it has reached the end.
    async fn read_page(&mut self, page: &Page, mut next: Place) -> Result<bool> {
        let skips_before_ms = self.position.skips_before_ms;
        while page
            .entries
            .get(next.entry)
            .is_some_and(|it| it.visible_ms < skips_before_ms)
        {
            next.entry += 1;
        }
        while let Some(rest) = page.entries.get(next.entry..).filter(|it| !it.is_empty()) {
            let (mut reads, mut bytes) = (Vec::new(), 0);
            for entry in rest.iter().take(ROWS_AT_ONCE.min(self.events.room())) {
                reads.push(self.rows.values(entry));
                bytes += entry.bytes;
                if bytes >= PAGE_BYTES_MAX {
                    break;
                }
            }
            if reads.is_empty() {
                return Ok(false);
            }
            // Each entry can replace another row of about its size.
            let (call, charged) = (self.rows.call, 2 * bytes);
            if self.events.is_empty() {
                call.memory.wait_for(charged).await?;
            } else if !call.memory.try_add(charged) {
                return Ok(false);
            }
            for (entry, read) in rest.iter().zip(join_all(reads).await) {
                let is_done = match read? {
                    Some((value, replaced)) => {
                        let records = unpack(&value, replaced.as_deref())?;
                        self.add(page, next, &records, written_ms_of(&value)?)?
                    }
                    None => self.skips_missing(page, entry)?,
                };
                if !is_done {
                    return Ok(false);
                }
                (next.entry, next.record) = (next.entry + 1, 0);
                self.position.next = Some(next);
            }
            call.memory.release(charged);
        }
        Ok(true)
    }

    /// Adds the records of an entry from this place on. Returns whether all of them fit.
    fn add(
        &mut self,
        page: &Page,
        from: Place,
        records: &[Record],
        written_ms: u64,
    ) -> Result<bool> {
        for (index, record) in records.iter().enumerate().skip(from.record) {
            if self.events.is_full() {
                return Ok(false);
            }
            let sequence = Sequence {
                mark: PageMark::of(from.page, page),
                entry: from.entry,
                record: index,
                is_last: from.entry + 1 == page.entries.len() && index + 1 == records.len(),
            };
            let number = sequence.number(self.rows.shard);
            let event_id = digest(&[&self.rows.stream.to_bytes(), &number.to_be_bytes()]);
            self.events.push(record, number, event_id, written_ms)?;
            let position = &mut self.position;
            (position.next, position.last) = (Some(sequence.place_after()), Some(sequence.mark));
            (position.is_at_horizon, position.skips_before_ms) = (false, 0);
        }
        Ok(true)
    }

    /// Whether the reader can continue after an entry whose row is missing.
    fn skips_missing(&self, page: &Page, entry: &Entry) -> Result<bool> {
        if entry.id.may_have_expired(self.rows.now_ms()) {
            ensure!(self.position.is_at_horizon, Error::trimmed());
            return Ok(true);
        }
        let is_lost = self.rows.can_confirm
            && self.rows.now_ms() > page.appended_ms + RECORD_ARRIVES_WITHIN_MS;
        if is_lost {
            tracing::warn!(
                table = self.position.table,
                "a stream omits the record of a write that was lost with a disk"
            );
        }
        Ok(is_lost)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;

    use super::*;
    use crate::records::Image;

    fn record(event: &'static str, old: Option<u64>, new: Option<u64>) -> Record {
        let raw = |json| Image::Json(to_raw_value(&json).unwrap());
        let image = |number: u64| raw(json!({"n": {"N": number.to_string()}}));
        Record {
            event: event.into(),
            keys: raw(json!({})),
            old: old.map(image),
            new: new.map(image),
            is_expiry: false,
        }
    }

    #[test]
    fn record_of_a_concurrent_write_starts_from_the_previous_record() {
        let rebased = |first, previous| {
            let mut records = vec![first];
            rebase(&mut records, previous);
            serde_json::to_string(&records).unwrap()
        };
        let json = |it| serde_json::to_string(&[it]).unwrap();
        let (inserted, removed) = (
            |it| record("INSERT", None, Some(it)),
            || record("REMOVE", Some(1), None),
        );
        assert_eq!(
            rebased(inserted(3), inserted(2)),
            json(record("MODIFY", Some(2), Some(3)))
        );
        assert_eq!(
            rebased(record("MODIFY", Some(1), Some(3)), removed()),
            json(inserted(3))
        );
        assert_eq!(
            rebased(removed(), inserted(2)),
            json(record("REMOVE", Some(2), None))
        );
        assert_eq!(rebased(removed(), removed()), "[]");
    }
}
