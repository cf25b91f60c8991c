//! Reads a logged shard, whose records are the versions of ordinary rows in the native change stream. Only a stream from stored format 4
//! has such shards. `logged/position.rs` has their sequence numbers and iterators.

mod position;

use std::time::Instant;

use hansa_node::endpoint::{Failure, LoggedPage};
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::{ChangesRequest, Level};

pub(super) use self::position::Position;
use self::position::Sequence;
use super::events::Events;
use super::{CATCH_UP_WITHIN, Start, invalid_sequence};
use crate::call::Call;
use crate::error::{Error, Result, ensure};
use crate::future_times::CLOCK_MARGIN_MS;
use crate::limits::{REQUEST_WITHIN, STREAM_RETENTION};
use crate::native::at;
use crate::records;
use crate::table::{Stream, Table};

const POLL_MS: u32 = 100;

/// Keeps readers away from the records that are about to expire.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// The oldest time that a reader can start from. Stream rows expire slightly later, so no record after it is missing.
fn horizon_ms(call: &Call<'_>) -> u64 {
    call.service
        .node
        .now_ms()
        .saturating_sub(STREAM_RETENTION.as_millis() as u64 - EXPIRY_MARGIN_MS)
}

/// The time after which the shards have no records.
fn closed_ms(stream: &Stream) -> Option<u64> {
    // Writes that began before the switch to pages can still commit.
    let switched = stream
        .paged_from_ms
        .map(|it| it + REQUEST_WITHIN.as_millis() as u64 + CLOCK_MARGIN_MS);
    switched.into_iter().chain(stream.closed_ms).min()
}

pub(super) fn sequence_range(stream: &Stream, now_ms: u64) -> (String, Option<String>) {
    let text = |ms: u64| Sequence::at(ms).0.to_string();
    let is_closing =
        stream.closed_ms.is_some() || stream.paged_from_ms.is_some_and(|it| it <= now_ms);
    (
        text(stream.start_ms(now_ms)),
        closed_ms(stream).filter(|_| is_closing).map(text),
    )
}

pub(super) fn position(
    call: &Call<'_>,
    table: &Table,
    stream: &Stream,
    slice: u8,
    start: Start,
) -> Result<Position> {
    let now = call.service.node.now_ms();
    let first = Sequence::at(stream.start_ms(now));
    let from = match start {
        Start::Horizon => first,
        Start::Latest => Sequence::at(now),
        Start::Sequence { number, is_after } => {
            let (given, last_ms) = (Sequence(number), closed_ms(stream).unwrap_or(0).max(now));
            ensure!(
                given >= first && given.ms() <= last_ms + CLOCK_MARGIN_MS,
                invalid_sequence()
            );
            ensure!(given.ms() >= horizon_ms(call), Error::trimmed());
            if is_after { given.next() } else { given }
        }
    };
    Ok(Position {
        table: table.name.clone(),
        stream: stream.created_ms,
        slice: slice.into(),
        from,
        cursor: None,
        read_ms: from.ms(),
        is_at_horizon: matches!(start, Start::Horizon),
        issued_ms: now,
    })
}

/// Adds the next records to `events`. Returns the next iterator, unless the shard has ended.
pub(super) async fn read(
    call: &Call<'_>,
    table: &Table,
    stream: &Stream,
    slices: u8,
    position: Position,
    events: &mut Events<'_>,
) -> Result<Option<Position>> {
    let mut reader = Reader {
        call,
        table,
        stream,
        slices: slices.into(),
        position,
        events,
    };
    reader.read().await?;
    Ok((!reader.has_ended()).then_some(Position {
        issued_ms: 0,
        ..reader.position
    }))
}

struct Reader<'a, 'e> {
    call: &'a Call<'a>,
    table: &'a Table,
    stream: &'a Stream,
    slices: u32,
    position: Position,
    events: &'a mut Events<'e>,
}

impl Reader<'_, '_> {
    fn has_ended(&self) -> bool {
        self.position.cursor.is_some()
            && closed_ms(self.stream).is_some_and(|it| self.position.read_ms >= it)
    }

    async fn changes(&self, from: From, wait_ms: u32) -> std::result::Result<LoggedPage, Failure> {
        let request = ChangesRequest {
            keyspace: self.table.keyspace.clone(),
            key_prefix: self
                .table
                .stream_prefix(self.stream, &self.call.service.node.cluster())
                .into(),
            from: Some(from),
            slice: self.position.slice,
            slices: self.slices,
            wait_ms,
            options: Some(at(Level::Stable)),
            writers_only: true,
            ..Default::default()
        };
        self.call.service.node.logged_values(request).await
    }

    fn restart_at(&mut self, from: Sequence) {
        (
            self.position.from,
            self.position.cursor,
            self.position.read_ms,
        ) = (from, None, from.ms());
    }

    async fn read(&mut self) -> Result<()> {
        let (began, mut wait_ms, horizon) = (Instant::now(), 0, horizon_ms(self.call));
        if self.position.is_at_horizon && self.position.read_ms < horizon + EXPIRY_MARGIN_MS {
            self.restart_at(Sequence::at(horizon + EXPIRY_MARGIN_MS));
        }
        ensure!(self.position.read_ms >= horizon, Error::trimmed());
        while began.elapsed() < CATCH_UP_WITHIN && !self.events.is_full() && !self.has_ended() {
            let from = self
                .position
                .cursor
                .clone()
                .map_or(From::TimeMs(self.position.from.ms()), From::Cursor);
            let page = match self.changes(from, wait_ms).await {
                Ok(page) => page,
                Err(failure) => {
                    let start = failure
                        .history_start_ms()
                        .filter(|it| self.position.is_at_horizon && *it > self.position.read_ms);
                    self.restart_at(Sequence::at(start.ok_or(failure)?));
                    continue;
                }
            };
            let more = page.more;
            self.add(page)?;
            if !more && self.position.read_ms > self.position.issued_ms {
                break;
            }
            wait_ms = if more { 0 } else { POLL_MS };
        }
        Ok(())
    }

    fn add(&mut self, mut page: LoggedPage) -> Result<()> {
        page.values.sort_by_key(|it| Sequence::of(it, 0));
        for value in &page.values {
            for (position, record) in records::unpack(&value.value)?.iter().enumerate() {
                let sequence = Sequence::of(value, position);
                if sequence < self.position.from {
                    continue;
                }
                if self.events.is_full() {
                    self.restart_at(sequence);
                    return Ok(());
                }
                self.events
                    .push(record, sequence.0, sequence.0, value.written_ms)?;
                self.position.is_at_horizon = false;
            }
        }
        (self.position.cursor, self.position.read_ms) = (Some(page.cursor), page.cursor_ms);
        Ok(())
    }
}
