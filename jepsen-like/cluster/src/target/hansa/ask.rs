//! Builds SDK calls, and converts their results to history records.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hansa_client::{
    Applied, Atomic, Batch, Bytes, Call, Consistency, Contained, Error, Etag, Expect, Field, Got,
    Key, Members, Page, Paged, Receipt, Row, Unfinished, Value, Written,
};
use hansa_consistency::key::FieldType;
use hansa_jepsen_check::history::{
    self, Alteration, Change, Datum, Held, Level, Membership, ROW_TWICE, Record, Status,
};
use hansa_jepsen_check::workload::keyspaces::{self, MAPS};
use hansa_jepsen_check::workload::{split_key, split_row};
use serde_json::json;

/// Elements in a page of a set, and rows in one of a register key. Less than there are, so that a whole one takes
/// several.
const PAGE: u32 = 2;
/// Rows in a page of a whole keyspace.
const WHOLE_PAGE: u32 = 100;

/// The shortest time that a page is given, when the deadline has passed while earlier ones came.
const SHORTEST: Duration = Duration::from_millis(1);

/// What a reply says, for the history.
pub(super) struct Answer {
    value: Option<Datum>,
    etag: Option<String>,
    receipt: Receipt,
    /// What is wrong with it although it succeeded.
    error: Option<&'static str>,
}

/// What a write is named by.
pub(super) enum WriteIdentity<'a> {
    /// A request id of its own.
    Fresh,
    /// No request id.
    Without,
    /// That of an earlier call whose outcome is unknown.
    Again(&'a Unfinished),
}

/// How to ask.
pub(super) struct RequestOptions<'a> {
    pub(super) level: Consistency,
    /// All attempts, and all pages, together.
    pub(super) deadline: Duration,
    pub(super) ack_regions: u8,
    /// Of a map: the field.
    pub(super) field: Option<Field>,
    /// Of writes only.
    pub(super) naming: WriteIdentity<'a>,
}

impl RequestOptions<'_> {
    /// One call.
    ///
    /// # Errors
    /// Those of the call.
    pub(super) async fn ask<R: 'static>(
        &self,
        call: Call<R>,
        answer: impl FnOnce(R) -> Answer,
    ) -> Result<Answer, Error> {
        let call = self.named(call).level(self.level);
        let call = call.deadline(self.deadline);
        call.ack_regions(self.ack_regions).await.map(answer)
    }

    /// The call, about the field if there is one.
    fn named<R>(&self, call: Call<R>) -> Call<R> {
        match &self.field {
            Some(field) => call.field(field.clone()),
            None => call,
        }
    }

    /// One write.
    ///
    /// # Errors
    /// Those of the call.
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

    /// Every page of a set.
    ///
    /// # Errors
    /// That of the first page that fails.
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

    /// Every page of a scan; of its rows those whose key begins with `start`.
    ///
    /// # Errors
    /// That of the first page that fails.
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

    /// Asks for page after page. What all are worth together.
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

/// A bare key as the SDK has it.
pub(super) fn key_of(name: &str) -> Key {
    Key::from(split_row(name))
}

/// The key that a call about `KEYSPACE/KEY` names, and of a map the field.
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

/// What a field is called behind the slash of a key.
fn field_key(field: &Field) -> Option<String> {
    let (field_type, name) = match field {
        Field::Register(name) => (FieldType::Register, name),
        Field::Counter(name) => (FieldType::Counter, name),
        Field::Set(name) => (FieldType::Set, name),
        Field::Flag(name) => (FieldType::Flag, name),
    };
    keyspaces::field_key(field_type, &text(name))
}

/// The `KEYSPACE/KEY` of a scanned row, and what it holds.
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

/// What a page of the rows under one partition key shows.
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

/// A write of a bundle's registers, under conditions.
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

/// What a page shows of a bundle's registers: of those that were asked for.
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

/// What one register of a bundle holds.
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

/// The rows of a batch, of the keys that were asked for.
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
pub(super) fn finish(record: &mut Record, outcome: Result<Answer, Error>) {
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

pub(super) fn level(level: Level) -> Consistency {
    match level {
        Level::Eventual => Consistency::Eventual,
        Level::Session => Consistency::Session,
        Level::Strong => Consistency::Strong,
    }
}

/// A condition as the SDK takes it. A version that is none is asked for as one that no row has.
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

/// The bytes of a register that has this value in the history. One in ten is long: such values are torn, cut up and compressed where
/// short ones are not.
pub(super) fn stored(value: &str) -> Bytes {
    const LONG_BYTES: usize = 10_000;
    if !value.ends_with('7') {
        return Bytes::from(value.to_owned());
    }
    let mut long = format!("{value}|").repeat(LONG_BYTES.div_ceil(value.len()));
    long.truncate(LONG_BYTES);
    long.into()
}

/// And back. What nobody stored so is shown as it is.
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

pub(super) fn written(it: Written) -> Answer {
    Answer {
        value: None,
        etag: version(&it.etag),
        receipt: it.receipt,
        error: None,
    }
}

/// A write to siblings, in the place of what the read of this etag has shown.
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

/// Counters and sets have no versions that a history wants.
pub(super) fn counted(it: Written) -> Answer {
    Answer {
        etag: None,
        ..written(it)
    }
}

pub(super) fn got(it: Got) -> Answer {
    Answer {
        value: it.bytes().map(|bytes| Datum::Text(shown(bytes))),
        etag: version(&it.found.etag),
        receipt: it.receipt,
        error: None,
    }
}

pub(super) fn total(it: Got) -> Answer {
    Answer {
        // A counter that nobody wrote is at zero.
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
    fn long_values_come_back_and_damaged_ones_do_not_pass_for_them() {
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
