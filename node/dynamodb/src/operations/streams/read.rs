//! `GetShardIterator` and `GetRecords`.

use std::time::{Duration, Instant};

use hansa_node::unstable::Verb;
use hansa_node::unstable::endpoint::{Failure, LoggedPage};
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::{ChangesRequest, Level};
use serde_json::{Value as Json, json};

use super::position::{Position, Sequence};
use super::{StreamRequest, find, first_sequence, shard_ids};
use crate::call::{Call, Response, end, without_nulls};
use crate::constraints::Constraints;
use crate::error::{Error, NOT_FOUND, Result, ensure, invalid};
use crate::future_times::CLOCK_MARGIN_MS;
use crate::item::size_of;
use crate::limits::{PAGE_BYTES_MAX, STREAM_RETENTION};
use crate::native::at;
use crate::records::{self, Record};
use crate::table::{Stream, Table};

const RECORDS_MAX: i64 = 1000;

/// The stable stream lags by a second or two. The first read of an iterator waits this long for the writes that preceded it.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(3);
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

fn trimmed() -> Error {
    Error::new(
        "TrimmedDataAccessException",
        "The operation attempted to read past the oldest stream record in a shard.",
    )
    .because("CURSOR_TOO_OLD")
}

pub(in crate::operations) async fn shard_iterator(
    call: &Call<'_>,
    request: StreamRequest,
) -> Result<Response> {
    let mut check = Constraints::default();
    check.required_text("shardId", &request.shard_id, 28..=65);
    check.required_one_of(
        "shardIteratorType",
        &request.shard_iterator_type,
        &[
            "AFTER_SEQUENCE_NUMBER",
            "LATEST",
            "AT_SEQUENCE_NUMBER",
            "TRIM_HORIZON",
        ],
    );
    check.text("sequenceNumber", &request.sequence_number, 21..=40);
    let (table, stream) = find(call, &request, check).await?;
    let slice = shard_ids(call, &table, &stream)?
        .iter()
        .position(|it| Some(it) == request.shard_id.as_ref());
    let slice = slice.ok_or_else(|| {
        Error::new(
            NOT_FOUND,
            "Requested resource not found: Shard does not exist",
        )
    })? as u32;
    let (kind, now, first) = (
        request.shard_iterator_type.as_deref().unwrap_or_default(),
        call.service.node.now_ms(),
        first_sequence(call, &stream),
    );
    let from = match (kind, &request.sequence_number) {
        ("TRIM_HORIZON", None) => first,
        ("LATEST", None) => Sequence::at(now),
        ("TRIM_HORIZON" | "LATEST", Some(_)) | (_, None) => {
            return Err(invalid(
                "Must either specify (1) AT_SEQUENCE_NUMBER or AFTER_SEQUENCE_NUMBER and SequenceNumber or (2) TRIM_HORIZON or LATEST and no SequenceNumber.",
            ));
        }
        (_, Some(text)) => {
            let given = Sequence::parse(text).filter(|it| {
                *it >= first && it.ms() <= stream.closed_ms.unwrap_or(0).max(now) + CLOCK_MARGIN_MS
            });
            let given = given.ok_or_else(|| invalid("Invalid SequenceNumber for the shard"))?;
            ensure!(given.ms() >= horizon_ms(call), trimmed());
            if kind == "AT_SEQUENCE_NUMBER" {
                given
            } else {
                given.next()
            }
        }
    };
    let position = Position {
        table: table.name.clone(),
        stream: stream.created_ms,
        slice,
        from,
        cursor: None,
        read_ms: from.ms(),
        is_at_horizon: kind == "TRIM_HORIZON",
        issued_ms: now,
    };
    Ok(Response::of("ShardIterator", position.encode()?))
}

struct Reader<'a> {
    call: &'a Call<'a>,
    table: &'a Table,
    stream: &'a Stream,
    slices: u32,
    position: Position,
    records: Vec<Json>,
    bytes: usize,
}

pub(in crate::operations) async fn get_records(
    call: &Call<'_>,
    request: StreamRequest,
) -> Result<Response> {
    let mut check = Constraints::default();
    check.required_text("shardIterator", &request.shard_iterator, 1..=2048);
    check.number("limit", request.limit, 1..=RECORDS_MAX);
    check.finish()?;
    let position = Position::decode(&request.shard_iterator.unwrap_or_default())?;
    let mut table = call.table(Some(&position.table), false).await?;
    // The end of a stream is not announced to the nodes.
    if !table
        .streams
        .iter()
        .any(|it| it.created_ms == position.stream && (it.is_enabled || it.closed_ms.is_some()))
    {
        table = call.definition(Some(&position.table)).await?;
    }
    let stream = table
        .streams
        .iter()
        .find(|it| it.created_ms == position.stream)
        .ok_or_else(Error::not_found)?;
    let slices = shard_ids(call, &table, stream)?.len() as u32;
    let admitted = call.admit(&table, "changes", Level::Stable, &[Verb::Scan])?;
    let mut reader = Reader {
        call,
        table: &table,
        stream,
        slices,
        position,
        records: Vec::new(),
        bytes: 0,
    };
    end(
        admitted,
        reader
            .read(request.limit.unwrap_or(RECORDS_MAX) as usize)
            .await,
    )?;
    let Reader {
        position, records, ..
    } = reader;
    let has_ended =
        position.cursor.is_some() && stream.closed_ms.is_some_and(|it| position.read_ms >= it);
    let next = (!has_ended).then(|| {
        Position {
            issued_ms: 0,
            ..position
        }
        .encode()
    });
    Ok(Response::of("Records", records).with("NextShardIterator", next.transpose()?))
}

impl Reader<'_> {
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

    async fn read(&mut self, limit: usize) -> Result<()> {
        let (began, mut wait_ms, horizon) = (Instant::now(), 0, horizon_ms(self.call));
        if self.position.is_at_horizon && self.position.read_ms < horizon + EXPIRY_MARGIN_MS {
            self.restart_at(Sequence::at(horizon + EXPIRY_MARGIN_MS));
        }
        ensure!(self.position.read_ms >= horizon, trimmed());
        while began.elapsed() < CATCH_UP_WITHIN
            && self.records.len() < limit
            && self.bytes < PAGE_BYTES_MAX
        {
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
            self.add(page, limit)?;
            if !more && self.position.read_ms > self.position.issued_ms {
                break;
            }
            wait_ms = if more { 0 } else { POLL_MS };
        }
        Ok(())
    }

    fn add(&mut self, mut page: LoggedPage, limit: usize) -> Result<()> {
        page.values.sort_by_key(|it| Sequence::of(it, 0));
        for value in &page.values {
            for (position, record) in records::unpack(&value.value)?.iter().enumerate() {
                let sequence = Sequence::of(value, position);
                if sequence < self.position.from {
                    continue;
                }
                if self.records.len() == limit || self.bytes >= PAGE_BYTES_MAX {
                    self.restart_at(sequence);
                    return Ok(());
                }
                self.push(record, sequence, value.written_ms);
            }
        }
        (self.position.cursor, self.position.read_ms) = (Some(page.cursor), page.cursor_ms);
        Ok(())
    }

    fn push(&mut self, record: &Record<'_>, sequence: Sequence, written_ms: u64) {
        let bytes: usize = [&record.old, &record.new]
            .into_iter()
            .flatten()
            .chain([&record.keys])
            .map(|it| size_of(it))
            .sum();
        let change = without_nulls(json!({
            "ApproximateCreationDateTime": self.call.service.node.dates().date_of(written_ms) / 1000,
            "Keys": record.keys,
            "OldImage": record.old,
            "NewImage": record.new,
            "SequenceNumber": sequence.to_string(),
            "SizeBytes": bytes,
            "StreamViewType": self.stream.view,
        }));
        let mut event = without_nulls(json!({
            "eventID": sequence.event_id(),
            "eventName": record.event,
            "eventVersion": "1.1",
            "eventSource": "aws:dynamodb",
            "awsRegion": self.call.region,
            "userIdentity": record.is_expiry.then(|| json!({"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"})),
        }));
        event["dynamodb"] = change;
        self.records.push(event);
        self.bytes += bytes;
        self.position.is_at_horizon = false;
    }
}
