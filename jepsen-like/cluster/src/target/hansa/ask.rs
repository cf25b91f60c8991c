//! Builds SDK calls, and converts their results to history records.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hansa_client::{
    Applied, Atomic, Batch, BatchWritten, Bytes, Call, Consistency, Contained, Error, Etag, Expect,
    Field, Got, Key, Members, Page, Paged, Receipt, Row, Unfinished, Value, Written,
};
use hansa_consistency::key::FieldType;
use hansa_jepsen_check::history::{
    self, Alteration, Change, Datum, Held, Level, Membership, ROW_TWICE, Record, Status,
};
use hansa_jepsen_check::workload::keyspaces::{self, MAPS};
use hansa_jepsen_check::workload::{split_key, split_row};
use serde_json::json;

/// The page size for a set's elements and a key's rows. It is small, so that a complete read needs several pages.
const PAGE: u32 = 2;
/// The page size for a scan of a whole keyspace.
const WHOLE_PAGE: u32 = 100;

/// The minimum timeout of a page, used if earlier pages have consumed the whole deadline.
const SHORTEST: Duration = Duration::from_millis(1);

/// The parts of a reply that the history records.
pub(crate) struct Answer {
    value: Option<Datum>,
    etag: Option<String>,
    receipt: Receipt,
    /// A defect in an otherwise successful reply.
    error: Option<&'static str>,
}

/// The request ID of a write.
pub(super) enum WriteIdentity<'a> {
    /// A new request ID.
    Fresh,
    /// No request id.
    Without,
    /// The request ID of an earlier call whose outcome is unknown.
    Again(&'a Unfinished),
}

/// The options of a call.
pub(super) struct RequestOptions<'a> {
    pub(super) level: Consistency,
    /// The total time for all attempts and pages.
    pub(super) deadline: Duration,
    pub(super) ack_regions: u8,
    /// The field to access, for a map.
    pub(super) field: Option<Field>,
    /// Applies only to writes.
    pub(super) naming: WriteIdentity<'a>,
}

impl RequestOptions<'_> {
    /// Executes one call.
    ///
    /// # Errors
    /// Returns the call's error.
    pub(super) async fn ask<R: 'static>(
        &self,
        call: Call<R>,
        answer: impl FnOnce(R) -> Answer,
    ) -> Result<Answer, Error> {
        let call = self.named(call).level(self.level);
        let call = call.deadline(self.deadline);
        call.ack_regions(self.ack_regions).await.map(answer)
    }

    /// Directs the call to the map field, if there is one.
    fn named<R>(&self, call: Call<R>) -> Call<R> {
        match &self.field {
            Some(field) => call.field(field.clone()),
            None => call,
        }
    }

    /// Executes one write.
    ///
    /// # Errors
    /// Returns the call's error.
    pub(super) async fn write(
        &self,
        call: Call<Written>,
        answer: impl FnOnce(Written) -> Answer,
    ) -> Result<Answer, Error> {
        let call = match self.naming {
            WriteIdentity::Fresh => call,
            WriteIdentity::Without => call.without_request_id(),
            WriteIdentity::Again(before) => call.repeat(before),
        };
        self.ask(call, answer).await
    }

    /// Whether a put can be sent as a batch. A later repeat is a single put, because the first item has the request ID of its batch.
    pub(super) fn suits_batch(&self) -> bool {
        self.field.is_none() && matches!(self.naming, WriteIdentity::Fresh)
    }

    /// Executes a batch write of one item, and returns that item's outcome.
    pub(super) async fn write_batch(&self, call: Call<BatchWritten>) -> Result<Answer, Error> {
        let call = call.level(self.level).deadline(self.deadline);
        let mut batch = call.ack_regions(self.ack_regions).allow_failures().await?;
        let item = batch.results.pop().transpose()?;
        Ok(Answer {
            value: None,
            etag: item.and_then(|it| version(&it.etag)),
            receipt: batch.receipt,
            error: None,
        })
    }

    /// Reads all pages of a set.
    ///
    /// # Errors
    /// Returns the error of the first page that fails.
    pub(super) async fn all(&self, call: Call<Members>) -> Result<Answer, Error> {
        let mut elements = Vec::new();
        let receipt = self.pages(call.page_size(PAGE), |page| {
            elements.extend(page.elements.iter().map(|element| text(element)));
            page.receipt
        });
        Ok(Answer {
            receipt: receipt.await?,
            value: Some(Datum::Members(elements)),
            etag: None,
            error: None,
        })
    }

    /// Reads all pages of a scan, and keeps the rows whose key begins with `start`.
    ///
    /// # Errors
    /// Returns the error of the first page that fails.
    pub(super) async fn scan(&self, call: Call<Page>, start: &str) -> Result<Answer, Error> {
        let (space, name) = split_key(start);
        let page = if name.contains('/') { PAGE } else { WHOLE_PAGE };
        let mut rows = BTreeMap::new();
        let mut twice = false;
        let receipt = self.pages(call.page_size(page), |page| {
            for row in &page.rows {
                let (key, held) = listed(space, row);
                if key.starts_with(start) {
                    twice |= rows.contains_key(&key);
                    rows.entry(key).or_insert(held);
                }
            }
            page.receipt
        });
        Ok(Answer {
            receipt: receipt.await?,
            value: Some(Datum::Rows(rows)),
            etag: None,
            error: twice.then_some(ROW_TWICE),
        })
    }

    /// Fetches all pages and returns their combined receipt.
    async fn pages<R: Paged>(
        &self,
        call: Call<R>,
        mut take: impl FnMut(R) -> Receipt,
    ) -> Result<Receipt, Error> {
        let end = Instant::now() + self.deadline;
        let mut call = self.named(call).level(self.level);
        let mut sum: Option<Receipt> = None;
        loop {
            let left = end.saturating_duration_since(Instant::now()).max(SHORTEST);
            let page = call.clone().deadline(left).await?;
            let next = page.next().clone();
            let receipt = take(page);
            let receipt = match sum {
                Some(before) => before.join(receipt),
                None => receipt,
            };
            if next.is_empty() {
                return Ok(receipt);
            }
            sum = Some(receipt);
            call = call.page_token(next);
        }
    }
}

/// Converts a key without a keyspace to an SDK key.
pub(super) fn key_of(name: &str) -> Key {
    Key::from(split_row(name))
}

/// Converts `KEYSPACE/KEY` to an SDK key and, for a map, a field.
pub(super) fn addressed(name: &str) -> (Key, Option<Field>) {
    let (space, key) = split_key(name);
    let (partition, sort) = split_row(key);
    let field = keyspaces::field(sort).filter(|_| space == MAPS);
    let named = field.map(|(field_type, name)| {
        let name = Bytes::from(name.to_owned());
        match field_type {
            FieldType::Register => Field::Register(name),
            FieldType::Counter => Field::Counter(name),
            FieldType::Set => Field::Set(name),
            FieldType::Flag => Field::Flag(name),
        }
    });
    match named {
        Some(field) => (Key::from(partition), Some(field)),
        None => (key_of(key), None),
    }
}

/// Returns a field's name as it appears after the slash in a history key.
fn field_key(field: &Field) -> Option<String> {
    let (field_type, name) = match field {
        Field::Register(name) => (FieldType::Register, name),
        Field::Counter(name) => (FieldType::Counter, name),
        Field::Set(name) => (FieldType::Set, name),
        Field::Flag(name) => (FieldType::Flag, name),
    };
    keyspaces::field_key(field_type, &text(name))
}

/// Returns a scanned row's `KEYSPACE/KEY` and contents.
fn listed(space: &str, row: &Row) -> (String, Held) {
    let partition = text(&row.key.partition);
    let sort = row.field.as_ref().and_then(field_key);
    let sort = sort.unwrap_or_else(|| text(&row.key.sort));
    let behind = if sort.is_empty() { "" } else { "/" };
    let held = held(Some(&row.value), &row.etag);
    (format!("{space}/{partition}{behind}{sort}"), held)
}

fn held(value: Option<&Value>, etag: &Etag) -> Held {
    let value = match value {
        Some(Value::Bytes(bytes)) => Some(shown(bytes)),
        Some(Value::Total(_) | Value::Member | Value::Siblings(_)) | None => None,
    };
    let etag = version(etag);
    Held { value, etag }
}

/// Converts a page of one partition key's rows to an answer.
pub(super) fn page(space: &str, page: &Page) -> Answer {
    let mut rows: BTreeMap<String, Held> = BTreeMap::new();
    for row in &page.rows {
        let (key, found) = listed(space, row);
        let shown = rows.entry(key).or_default();
        match (&row.value, &row.element) {
            (Value::Member, Some(element)) => shown.hold(&text(element)),
            (Value::Total(total), _) => shown.hold(&total.to_string()),
            _ => *shown = found,
        }
    }
    Answer {
        value: Some(Datum::Rows(rows)),
        etag: None,
        receipt: page.receipt.clone(),
        error: None,
    }
}

/// Builds a conditional write to a bundle's registers.
pub(super) fn altered(partition: &str, asked: &Alteration) -> Atomic {
    let all = Atomic::of(partition);
    let all = asked
        .expect
        .iter()
        .fold(all, |all, (register, held)| match held {
            Some(value) => all.if_value(register, stored(value)),
            None => all.if_absent(register),
        });
    asked
        .new
        .iter()
        .fold(all, |all, (register, held)| match held {
            Some(value) => all.put(register, stored(value)),
            None => all.delete(register),
        })
}

/// Extracts the requested registers of a bundle from a page.
pub(super) fn registers(asked: &BTreeMap<String, Held>, page: &Page) -> Answer {
    let held = |register: &String| {
        let mut rows = page.rows.iter();
        let row = rows.find(|row| row.key.sort == register.as_bytes());
        let value = row.and_then(|row| held(Some(&row.value), &row.etag).value);
        (register.clone(), Held { value, etag: None })
    };
    Answer {
        value: Some(Datum::Rows(asked.keys().map(held).collect())),
        etag: page.rows.first().and_then(|row| version(&row.etag)),
        receipt: page.receipt.clone(),
        error: None,
    }
}

/// Converts a read of one register of a bundle to an answer.
pub(super) fn register(name: &str, it: Got) -> Answer {
    let value = it.bytes().map(|bytes| shown(bytes));
    let held = Held { value, etag: None };
    Answer {
        value: Some(Datum::Rows([(name.to_owned(), held)].into())),
        ..got(it)
    }
}

/// An atomic write of rows under this partition key.
pub(super) fn together(partition: &str, changes: &BTreeMap<String, Change>) -> Atomic {
    let changes = changes.iter();
    changes.fold(Atomic::of(partition), |all, (key, change)| {
        let (_, sort) = split_row(split_key(key).1);
        match change {
            Change::Put(value) => all.put(sort, stored(value)),
            Change::Delete => all.delete(sort),
            Change::Incr(by) => all.increment(sort, *by),
            Change::Add(element) => all.add(sort, element.clone()),
            Change::Remove(element) => all.remove(sort, element.clone()),
        }
    })
}

/// Extracts the requested rows from a batch.
pub(super) fn batch(asked: &BTreeMap<String, Held>, it: Batch) -> Answer {
    let rows = it.rows.iter();
    let rows = rows.map(|found| held(found.value.as_ref(), &found.etag));
    Answer {
        value: Some(Datum::Rows(asked.keys().cloned().zip(rows).collect())),
        etag: None,
        receipt: it.receipt,
        error: None,
    }
}

/// Writes an outcome into a record.
pub(crate) fn finish(record: &mut Record, outcome: Result<Answer, Error>) {
    match outcome {
        Ok(answer) => {
            record.status = Status::Ok;
            record.value = answer.value.or(record.value.take());
            record.etag = answer.etag;
            record.error = answer.error.map(str::to_owned);
            record.request_id = answer.receipt.request_id.map(|id| id.to_string());
            record.receipt = Some(json!(answer.receipt));
        }
        Err(error) => {
            record.status = match error.applied() {
                Applied::No => Status::Fail,
                Applied::Maybe => Status::Info,
            };
            record.error = Some(error.reason().to_owned());
            record.request_id = error.request_id().map(|id| id.to_string());
            record.etag = error.etag().map(ToString::to_string);
        }
    }
}

pub(crate) fn level(level: Level) -> Consistency {
    match level {
        Level::Eventual => Consistency::Eventual,
        Level::Session => Consistency::Session,
        Level::Strong => Consistency::Strong,
    }
}

/// Converts a condition for the SDK. An invalid version becomes a version that no row has.
pub(super) fn wanted(expect: &history::Expect) -> Expect {
    match expect {
        history::Expect::Absent => Expect::Absent,
        history::Expect::Value(value) => Expect::Value(stored(value)),
        history::Expect::Etag(etag) => {
            let nobodys = Etag(Bytes::from_static(b"?"));
            Expect::Etag(etag.parse().unwrap_or(nobodys))
        }
    }
}

/// Encodes a history value as register bytes. One in ten values is long, to exercise torn writes, splitting and compression.
pub(super) fn stored(value: &str) -> Bytes {
    const LONG_BYTES: usize = 10_000;
    if !value.ends_with('7') {
        return Bytes::from(value.to_owned());
    }
    let mut long = format!("{value}|").repeat(LONG_BYTES.div_ceil(value.len()));
    long.truncate(LONG_BYTES);
    long.into()
}

/// Reverses `stored`. Bytes that `stored` cannot have produced are returned as they are.
fn shown(bytes: &[u8]) -> String {
    let first = bytes.split(|byte| *byte == b'|').next().map(text);
    let first = first.filter(|value| stored(value) == bytes);
    first.unwrap_or_else(|| text(bytes))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn version(etag: &Etag) -> Option<String> {
    (!etag.is_empty()).then(|| etag.to_string())
}

pub(crate) fn written(it: Written) -> Answer {
    Answer {
        value: None,
        etag: version(&it.etag),
        receipt: it.receipt,
        error: None,
    }
}

/// Makes a write replace the siblings that the read with this etag returned.
pub(super) fn resting(call: Call<Written>, read: Option<&str>) -> Call<Written> {
    match read.and_then(|etag| etag.parse().ok()) {
        Some(read) => call.context(read),
        None => call,
    }
}

pub(super) fn siblings(it: Got) -> Answer {
    let values: Vec<String> = it.siblings().iter().map(|value| shown(value)).collect();
    Answer {
        value: (!values.is_empty()).then_some(Datum::Members(values)),
        etag: version(&it.found.etag),
        receipt: it.receipt,
        error: None,
    }
}

/// Converts the result of a counter or set write. The history does not record their versions.
pub(crate) fn counted(it: Written) -> Answer {
    Answer {
        etag: None,
        ..written(it)
    }
}

pub(crate) fn got(it: Got) -> Answer {
    Answer {
        value: it.bytes().map(|bytes| Datum::Text(shown(bytes))),
        etag: version(&it.found.etag),
        receipt: it.receipt,
        error: None,
    }
}

pub(crate) fn total(it: Got) -> Answer {
    Answer {
        // A counter that was never written is zero.
        value: Some(Datum::Integer(it.total().unwrap_or(0))),
        etag: None,
        receipt: it.receipt,
        error: None,
    }
}

pub(super) fn contained(element: &str, it: Contained) -> Answer {
    let answer = Membership {
        element: element.to_owned(),
        present: Some(it.member),
    };
    Answer {
        value: Some(Datum::Membership(answer)),
        etag: None,
        receipt: it.receipt,
        error: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_round_trip_and_damaged_values_do_not() {
        for value in ["v1", "v17", "7", "v70"] {
            let bytes = stored(value);
            assert_eq!(bytes.len() == 10_000, value.ends_with('7'), "{value}");
            assert_eq!(shown(&bytes), value);
            let mut damaged = bytes.to_vec();
            *damaged.last_mut().unwrap() ^= 1;
            assert_ne!(shown(&damaged), value);
        }
    }
}
