//! The history of a test run: one JSON line per client operation and per fault.
//!
//! The types here implement `jepsen-like/history-format.md`. Start with [`History`] and [`Record`]. [`events`]
//! defines the lines that describe faults and resource use.
//!
//! The format only grows. A reader preserves unknown fields, but rejects an unknown operation, level or status, because
//! a checker that skipped such lines could miss a violation.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

mod bounds;
pub mod events;
pub mod range;
#[cfg(test)]
mod tests;
mod voters;

/// The error text of a compare-and-set whose condition did not hold. Such an operation has status
/// [`Status::Fail`] (it changed nothing) and is still a read: `etag` is the version that it found.
pub const CONDITION_FAILED: &str = "CONDITION_FAILED";

/// The error text of an acknowledged write that may be lost because only a destroyed disk held it. Such an operation
/// has status [`Status::Info`].
pub const DISK_LOST: &str = "DISK_LOST";

/// The error text of a scan that returned a row more than once. Its status is still [`Status::Ok`], and its value holds
/// the row's first occurrence.
pub const ROW_TWICE: &str = "ROW_TWICE";

/// The operation or event that a history line records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Register: blind write of `value` (text, unique for its key).
    Put,
    /// Register: read. `value` is the text found, omitted when nothing was found.
    Get,
    /// Register: delete.
    Delete,
    /// Register: compare-and-set; `value` is a [`Swap`].
    Cas,
    /// Registers: read several in one call. `key` is the keyspace with a slash. `value` lists the keys and, after the
    /// reply, their values. Each key is read independently.
    BatchGet,
    /// Registers: read all keys that begin with `key`, in pages. `value` holds the rows found; an omitted key was
    /// absent.
    Scan,
    /// Counter: add `value` (an integer).
    Incr,
    /// Counter: read; `value` is the integer found.
    Read,
    /// Set: add the element `value` (text).
    Add,
    /// Set: remove the element `value` (text).
    Remove,
    /// Set: look up one element; `value` is a [`Membership`].
    Contains,
    /// Set: read the whole set; `value` is the list of elements.
    Members,
    /// Quota: add `value` (an integer). A negative value is a withdrawal.
    Stock,
    /// Quota: read; `value` is the integer that is left.
    Left,
    /// Siblings: replace the values that a read returned; `value` is a [`Replacement`].
    Replace,
    /// Siblings: delete the values of the read whose etag is `value` (text). Without an etag, delete all values on the
    /// replica.
    Discard,
    /// Siblings: read; `value` is the list of values found.
    Siblings,
    /// Bundle: compare registers and write some, all or none; `value` is an [`Alteration`].
    Alter,
    /// Bundle: read registers atomically. `value` lists them and, after the reply, their values.
    Bundle,
    /// Distinct: count the item `value` (text).
    Count,
    /// Distinct: read; `value` is the estimated number of distinct items.
    Estimate,
    /// Rows under one partition key, which is `key`: change all of them or none. `value` has a [`Change`] for each.
    Atomic,
    /// All rows under one partition key, which is `key`: read them atomically in one page. `value` holds the rows found.
    Page,
    /// The state of `key` as `region` shows it after everything healed and drained; `value` as the type's read
    /// returns it (text or nothing, integer, list).
    Final,
    /// The digest (`value`, text) of the data that `key` names (a shard or a keyspace), as `node` reports it.
    Digest,
    /// A fault began, changed or ended. `value` is a structured event (see `jepsen-like/history-format.md`) or free text.
    Nemesis,
    /// The resource use of `node`; `value` has `memory`, `disk` (bytes) and `files`.
    Usage,
}

impl Op {
    /// Whether the operation can change data.
    #[must_use]
    pub fn is_write(self) -> bool {
        matches!(
            self,
            Self::Put
                | Self::Delete
                | Self::Cas
                | Self::Incr
                | Self::Add
                | Self::Remove
                | Self::Stock
                | Self::Replace
                | Self::Discard
                | Self::Atomic
                | Self::Alter
                | Self::Count
        )
    }

    /// Whether a client of the workload issued it (not a final read, a digest, a fault or a measurement).
    #[must_use]
    pub fn is_client(self) -> bool {
        !matches!(
            self,
            Self::Final | Self::Digest | Self::Nemesis | Self::Usage
        )
    }

    /// Whether the operation covers several keys, so that its `key` field does not name a single row.
    #[must_use]
    pub fn is_several(self) -> bool {
        matches!(
            self,
            Self::BatchGet | Self::Scan | Self::Atomic | Self::Page
        )
    }
}

/// The consistency level that the client asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Served by the local region at once.
    Eventual,
    /// Eventual, but includes the writes that the session token covers.
    Session,
    /// Linearizable per key.
    Strong,
}

/// How an operation ended, as far as the client can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The operation succeeded and took effect.
    Ok,
    /// The operation failed. It did not take effect and never will.
    Fail,
    /// The outcome is unknown. The operation may take effect at any time after its invocation, or never.
    Info,
}

/// The argument of a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Swap {
    /// The condition.
    pub expect: Expect,
    /// The value to store if the condition holds. Like the value of a put, it is unique for its key.
    pub new: String,
}

/// The condition of a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// Nothing is stored (never written, or deleted).
    Absent,
    /// Exactly this value is stored.
    Value(String),
    /// Exactly this version is stored.
    Etag(String),
}

/// The argument and the answer of [`Op::Contains`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The element to look up.
    pub element: String,
    /// The answer; omitted unless the status is ok.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present: Option<bool>,
}

/// The argument of [`Op::Replace`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    /// The value; unique for its key.
    pub new: String,
    /// The etag of the read that the write is based on; omitted if it replaces nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<String>,
}

/// The argument of [`Op::Alter`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Alteration {
    /// The expected values by sort key; null for an absent register.
    pub expect: BTreeMap<String, Option<String>>,
    /// The values to write if the conditions hold; null deletes a register.
    pub new: BTreeMap<String, Option<String>>,
}

/// The change that an atomic write makes to one row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Register: as [`Op::Put`].
    Put(String),
    /// Register: as [`Op::Delete`].
    Delete,
    /// Counter: as [`Op::Incr`].
    Incr(i64),
    /// Set: as [`Op::Add`].
    Add(String),
    /// Set: as [`Op::Remove`].
    Remove(String),
}

/// The content of one row in a multi-key read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>")]
pub struct Held {
    /// The value found; omitted if the row was absent or there was no reply. For a counter, this is its total. For a set,
    /// it is the elements separated by spaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Its version, where the reply has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
}

impl Held {
    /// Adds a total, or one of several elements.
    pub fn hold(&mut self, text: &str) {
        let before = self.value.take();
        self.value = Some(match before {
            Some(before) => before + " " + text,
            None => text.to_owned(),
        });
    }
}

/// Deserialize through a map, because serde would also accept a list as a struct, and other variants are lists.
impl TryFrom<BTreeMap<String, String>> for Held {
    type Error = String;

    fn try_from(mut fields: BTreeMap<String, String>) -> Result<Self, String> {
        let (value, etag) = (fields.remove("value"), fields.remove("etag"));
        match fields.pop_first() {
            None => Ok(Self { value, etag }),
            Some((other, _)) => Err(format!("a row has a value and an etag, no {other}")),
        }
    }
}

/// The `value` of a line: the argument of a write, the answer of a read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Datum {
    /// Amount or total of a counter.
    Integer(i64),
    /// Value of a register, element of a set, digest.
    Text(String),
    /// Elements of a set, in any order.
    Members(Vec<String>),
    /// Argument of a compare-and-set.
    Swap(Swap),
    /// Argument and result of a membership test.
    Membership(Membership),
    /// Argument of a write to siblings.
    Replacement(Replacement),
    /// Argument of a write to a bundle.
    Alteration(Alteration),
    /// Argument and answer of a read of several registers, by `KEYSPACE/KEY`.
    Rows(BTreeMap<String, Held>),
    /// Argument of an atomic write, by `KEYSPACE/KEY`.
    Changes(BTreeMap<String, Change>),
    /// Anything else; only nemesis events and measurements use it.
    Json(serde_json::Value),
}

impl Datum {
    /// The text, if it is text.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Datum::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// One line of a history. Optional fields are omitted when empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Name of the run; the same on all its lines.
    pub run: String,
    /// Seed of the run's generator.
    pub seed: u64,
    /// The logical client: it has one operation in flight at a time.
    pub process: u64,
    /// The session whose token the operation carried. A token exported and resumed elsewhere keeps its session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The region that the client called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The node that the client called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The operation.
    pub op: Op,
    /// `KEYSPACE/KEY`, or the prefix of a multi-key read. Present for everything but nemesis events and measurements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Argument of a write, answer of a read; see [`Op`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Datum>,
    /// The requested level; present for every client operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<Level>,
    /// The number of other regions that must store a write durably before the reply; omitted if none was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_regions: Option<u8>,
    /// Nanoseconds since the run began, on one clock for all processes, just before the request left.
    pub invoke_ns: u64,
    /// The time just after the reply arrived or the client stopped waiting, on the same clock. Omitted if neither
    /// happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_ns: Option<u64>,
    /// How it ended.
    pub status: Status,
    /// Stable reason of a failure or of an unknown outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The version in the reply. For registers, the version that is greater as a string wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// Dot that a write got, where the reply names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dot: Option<String>,
    /// Dots or versions that the reply proves to have seen, where it names them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<String>,
    /// Session token sent, opaque.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_in: Option<String>,
    /// Session token received, opaque.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_out: Option<String>,
    /// Request id. Lines with the same one are attempts of one operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The receipt as the client got it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<serde_json::Value>,
    /// Fields that this version does not know, kept so that rewriting a history loses nothing.
    #[serde(flatten)]
    pub extra: BTreeMap<String, serde_json::Value>,
}

impl Record {
    /// An operation that was just invoked: status info, no answer yet. The caller fills in the rest.
    #[must_use]
    pub fn invoked(process: u64, op: Op, key: &str, level: Level, invoke_ns: u64) -> Self {
        Self {
            key: Some(key.to_owned()),
            level: Some(level),
            ..Self::event(process, op, invoke_ns)
        }
    }

    /// A line without key and level: a nemesis event, a measurement, or the start of a final read or a digest.
    #[must_use]
    pub fn event(process: u64, op: Op, invoke_ns: u64) -> Self {
        Self {
            run: String::new(),
            seed: 0,
            process,
            session: None,
            region: None,
            node: None,
            op,
            key: None,
            value: None,
            level: None,
            ack_regions: None,
            invoke_ns,
            complete_ns: None,
            status: Status::Info,
            error: None,
            etag: None,
            dot: None,
            seen: Vec::new(),
            token_in: None,
            token_out: None,
            request_id: None,
            receipt: None,
            extra: BTreeMap::new(),
        }
    }

    /// Whether this is a write whose condition failed.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(self.op, Op::Cas | Op::Alter)
            && self.status == Status::Fail
            && self.error.as_deref() == Some(CONDITION_FAILED)
    }

    /// The value's text, if it is text.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        self.value.as_ref()?.text()
    }

    /// The value's integer, if it is one.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        match &self.value {
            Some(Datum::Integer(number)) => Some(*number),
            _ => None,
        }
    }

    /// Whether this is a withdrawal from a quota, which may need shares from other regions.
    #[must_use]
    pub fn takes(&self) -> bool {
        self.op == Op::Stock && self.integer().is_some_and(|by| by < 0)
    }

    /// The compare-and-set's argument, if there is one.
    #[must_use]
    pub fn swap(&self) -> Option<&Swap> {
        match &self.value {
            Some(Datum::Swap(swap)) => Some(swap),
            _ => None,
        }
    }

    /// The elements, if the value is a list.
    #[must_use]
    pub fn members(&self) -> Option<&[String]> {
        match &self.value {
            Some(Datum::Members(members)) => Some(members),
            _ => None,
        }
    }

    /// The rows, if the value belongs to a multi-key read.
    #[must_use]
    pub fn rows(&self) -> Option<&BTreeMap<String, Held>> {
        match &self.value {
            Some(Datum::Rows(rows)) => Some(rows),
            _ => None,
        }
    }

    /// Whether the receipt states that only the serving node's region has the write. `false` if the receipt does not say.
    #[must_use]
    pub fn held_alone(&self) -> bool {
        let durable = self.receipt.as_ref().map(|it| &it["durable_regions"]);
        let regions = durable.and_then(|it| it.as_array());
        regions.is_some_and(|regions| regions.len() <= 1)
    }

    /// Whether the operation covers this `KEYSPACE/KEY`, alone or among other keys.
    #[must_use]
    pub fn tells_of(&self, key: &str) -> bool {
        match (self.op, self.key.as_deref()) {
            (Op::BatchGet, _) => self.rows().is_some_and(|rows| rows.contains_key(key)),
            (Op::Scan, Some(start)) => key.starts_with(start),
            (Op::Atomic | Op::Page, Some(own)) => {
                let rest = key.strip_prefix(own);
                rest.is_some_and(|rest| rest.starts_with('/'))
            }
            (_, own) => own == Some(key),
        }
    }

    /// The register value that this write stores: that of a put, the new one of a compare-and-set.
    #[must_use]
    pub fn stores(&self) -> Option<&str> {
        match self.op {
            Op::Put => self.text(),
            Op::Cas => self.swap().map(|swap| swap.new.as_str()),
            _ => None,
        }
    }

    /// A human-readable summary on one line.
    #[must_use]
    pub fn describe(&self) -> String {
        let name = |value: &dyn Fn() -> Result<String, serde_json::Error>| {
            value().map_or_else(|_| "?".to_owned(), |text| text.trim_matches('"').to_owned())
        };
        let mut line = format!("process {} ", self.process);
        if let Some(session) = &self.session {
            line += &format!("session {session} ");
        }
        if let Some(level) = self.level {
            line += &format!("{} ", name(&|| serde_json::to_string(&level)));
        }
        line += &name(&|| serde_json::to_string(&self.op));
        for part in [self.key.as_deref(), self.region.as_deref()]
            .into_iter()
            .flatten()
        {
            line += &format!(" {part}");
        }
        match &self.value {
            Some(value) => line += &format!(" {}", name(&|| serde_json::to_string(value))),
            None if self.op == Op::Get => line += " nothing",
            None => {}
        }
        let end = self
            .complete_ns
            .map_or_else(|| "?".to_owned(), |end| end.to_string());
        line += &format!(
            " [{}..{end}] {}",
            self.invoke_ns,
            name(&|| serde_json::to_string(&self.status))
        );
        for (label, part) in [("", &self.error), ("etag ", &self.etag)] {
            if let Some(part) = part {
                line += &format!(" {label}{part}");
            }
        }
        line
    }
}

/// A whole history. Verdicts identify operations by their position in `records`, which is the line number minus one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The lines in the order in which they were written. Checkers order them by their timestamps.
    pub records: Vec<Record>,
}

/// Why a history could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file could not be read or written.
    #[error("history: {0}")]
    Io(#[from] io::Error),
    /// A line does not match the format.
    #[error("history line {line}: {source}")]
    Line {
        /// Number of the line, from 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
}

/// Every key that a client operation named, alone or among other keys, in order.
#[must_use]
pub fn keys(records: &[Record]) -> Vec<String> {
    let mut keys = BTreeSet::new();
    for record in records {
        match (&record.value, &record.key) {
            (Some(Datum::Changes(changes)), _) => keys.extend(changes.keys().cloned()),
            (_, Some(key)) if !record.op.is_several() => drop(keys.insert(key.clone())),
            _ => {}
        }
    }
    keys.into_iter().collect()
}

impl History {
    /// Reads a history to its end. Empty lines are skipped.
    ///
    /// # Errors
    /// At the first line that cannot be read, including a truncated last line.
    pub fn read(reader: impl BufRead) -> Result<Self, HistoryError> {
        let mut records = Vec::new();
        for (index, line) in reader.lines().enumerate() {
            let line = line?;
            if line.trim().is_empty() {
                continue;
            }
            let record = serde_json::from_str(&line).map_err(|source| HistoryError::Line {
                line: index + 1,
                source,
            })?;
            records.push(record);
        }
        Ok(Self { records })
    }

    /// Writes every record as a line.
    ///
    /// # Errors
    /// When the writer fails.
    pub fn write(&self, writer: impl Write) -> Result<(), HistoryError> {
        let mut writer = HistoryWriter::new(writer);
        for record in &self.records {
            writer.append(record)?;
        }
        writer.finish()?;
        Ok(())
    }
}

/// Writes a history line by line during a run. Lines may be in any order. The file is not synced to disk.
#[derive(Debug)]
pub struct HistoryWriter<W: Write> {
    out: io::BufWriter<W>,
}

impl<W: Write> HistoryWriter<W> {
    /// Creates a buffered writer over `out`.
    pub fn new(out: W) -> Self {
        Self {
            out: io::BufWriter::new(out),
        }
    }

    /// Appends one line.
    ///
    /// # Errors
    /// When the underlying writer fails.
    pub fn append(&mut self, record: &Record) -> Result<(), HistoryError> {
        serde_json::to_writer(&mut self.out, record).map_err(io::Error::from)?;
        self.out.write_all(b"\n")?;
        Ok(())
    }

    /// Flushes the buffer and returns the underlying writer.
    ///
    /// # Errors
    /// When the underlying writer fails.
    pub fn finish(self) -> Result<W, HistoryError> {
        Ok(self
            .out
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?)
    }
}
