//! An index of a history for the checkers: groups operations by key, joins attempts, and finds writes by value or
//! version.

use std::collections::BTreeMap;

use super::{Verdict, Violation};
use crate::history::{Expect, History, Level, Op, Record, Status};

/// Low bits of a counter that hold the eventual and session increments, one distinct power of two each. Strong
/// increments are multiples of two to this power, so that a total can be taken apart.
pub(super) const LOW_BITS: u32 = 40;

/// Splits a counter's total into the sum of its strong increments, in units of `2^LOW_BITS`, and the mask of the
/// others.
pub(super) fn split(total: i64) -> (i64, u64) {
    (total >> LOW_BITS, (total & ((1 << LOW_BITS) - 1)) as u64)
}

/// The type of a key, from the operations on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Register,
    Counter,
    Set,
}

impl Kind {
    pub(super) fn of(op: Op) -> Option<Self> {
        match op {
            Op::Put | Op::Get | Op::Delete | Op::Cas => Some(Self::Register),
            Op::Incr | Op::Read => Some(Self::Counter),
            Op::Add | Op::Remove | Op::Contains | Op::Members => Some(Self::Set),
            // These operations do not have a single key.
            Op::BatchGet | Op::Scan | Op::Atomic | Op::Page => None,
            // Each has a checker of its own.
            Op::Stock
            | Op::Left
            | Op::Replace
            | Op::Discard
            | Op::Siblings
            | Op::Alter
            | Op::Bundle
            | Op::Count
            | Op::Estimate => None,
            Op::Final | Op::Digest | Op::Nemesis | Op::Usage => None,
        }
    }
}

/// How an operation ended, over all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Ok,
    /// The condition failed, so the operation is only a read.
    Refused,
    Unknown,
    Failed,
}

impl Outcome {
    pub(super) fn of(record: &Record) -> Self {
        match record.status {
            Status::Ok => Self::Ok,
            Status::Info => Self::Unknown,
            Status::Fail if record.is_refused() => Self::Refused,
            Status::Fail => Self::Failed,
        }
    }
}

/// One client operation: the attempts of one request id, or one line.
#[derive(Clone, Debug)]
pub(super) struct Operation<'h> {
    /// Positions of its attempts, by time of invocation.
    pub(super) lines: Vec<usize>,
    /// The attempt that determines the outcome. A success takes precedence, then a failed condition, then an unknown
    /// outcome.
    pub(super) record: &'h Record,
    pub(super) outcome: Outcome,
    /// Invocation of the first attempt.
    pub(super) invoke: u64,
    /// First completion with this outcome; `u64::MAX` if the outcome is unknown.
    pub(super) complete: u64,
}

impl Operation<'_> {
    pub(super) fn op(&self) -> Op {
        self.record.op
    }

    pub(super) fn is_strong(&self) -> bool {
        is_strong(self.record)
    }

    /// Whether it is a write that took effect or may have.
    pub(super) fn may_apply(&self) -> bool {
        self.op().is_write() && matches!(self.outcome, Outcome::Ok | Outcome::Unknown)
    }

    fn join(&mut self, position: usize, record: &Record) -> bool {
        self.lines.push(position);
        self.invoke = self.invoke.min(record.invoke_ns);
        let outcome = Outcome::of(record);
        let rank = |outcome| match outcome {
            Outcome::Ok => 0,
            Outcome::Refused => 1,
            Outcome::Unknown => 2,
            Outcome::Failed => 3,
        };
        if outcome == self.outcome {
            self.complete = self.complete.min(completion(record));
        }
        rank(outcome) < rank(self.outcome)
    }
}

/// Whether an operation was requested at level `strong`.
pub(super) fn is_strong(record: &Record) -> bool {
    record.level == Some(Level::Strong)
}

/// The completion time of a line. An operation with an unknown outcome never completes.
fn completion(record: &Record) -> u64 {
    match record.status {
        Status::Info => u64::MAX,
        Status::Ok | Status::Fail => record.complete_ns.unwrap_or(u64::MAX),
    }
}

/// The operations on one key.
#[derive(Debug)]
pub(super) struct KeyIndex<'h> {
    pub(super) key: &'h str,
    /// `None` if the key has a checker of its own.
    pub(super) kind: Option<Kind>,
    /// Whether the key is a counter that a client tried to delete. [`super::counter_deletes`] judges such keys.
    pub(super) is_deleted_counter: bool,
    /// Client operations by time of first invocation.
    pub(super) operations: Vec<Operation<'h>>,
    /// Positions of the final reads.
    pub(super) finals: Vec<usize>,
}

/// A violation on one key: the explanation and the lines that prove it.
pub(super) type KeyViolation = (String, Vec<usize>);

/// Checks a history key by key. Returns the first violation or, without one, the first unknown verdict.
pub(super) fn judge_keys(
    history: &History,
    property: &'static str,
    judge: impl Fn(&KeyIndex<'_>) -> Result<Option<KeyViolation>, String>,
) -> Verdict {
    let mut unknown = None;
    for key in by_key(history) {
        match judge(&key) {
            Ok(None) => {}
            Ok(Some((explanation, lines))) => {
                let explanation = format!("{}: {explanation}", key.key);
                return Violation::verdict(history, property, explanation, lines);
            }
            Err(why) => unknown = unknown.or(Some(why)),
        }
    }
    unknown.map_or(Verdict::Ok, |why| Verdict::Unknown { why })
}

/// Groups a history's operations by key, in key order. Multi-key operations are omitted; see [`super::spread`].
pub(super) fn by_key(history: &History) -> Vec<KeyIndex<'_>> {
    let mut order: Vec<usize> = (0..history.records.len()).collect();
    order.sort_by_key(|&position| (history.records[position].invoke_ns, position));
    let mut keys: BTreeMap<&str, KeyIndex<'_>> = BTreeMap::new();
    let mut requests: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for position in order {
        let record = &history.records[position];
        let Some(key) = record.key.as_deref() else {
            continue;
        };
        if matches!(record.op, Op::Digest | Op::Nemesis | Op::Usage) || record.op.is_several() {
            continue;
        }
        let index = keys.entry(key).or_insert_with(|| KeyIndex {
            key,
            kind: None,
            is_deleted_counter: false,
            operations: Vec::new(),
            finals: Vec::new(),
        });
        if record.op == Op::Final {
            index.finals.push(position);
            continue;
        }
        index.kind = index.kind.or(Kind::of(record.op));
        let request = record
            .request_id
            .as_deref()
            .filter(|_| record.op.is_write());
        let known = request.and_then(|request| requests.get(&(key, request)).copied());
        if let Some(at) = known {
            let operation = &mut index.operations[at];
            if operation.join(position, record) {
                operation.record = record;
                operation.outcome = Outcome::of(record);
                operation.complete = completion(record);
            }
            continue;
        }
        if let Some(request) = request {
            requests.insert((key, request), index.operations.len());
        }
        index.operations.push(Operation {
            lines: vec![position],
            record,
            outcome: Outcome::of(record),
            invoke: record.invoke_ns,
            complete: completion(record),
        });
    }
    for key in keys.values_mut() {
        if is_deleted_counter(history, key) {
            (key.kind, key.is_deleted_counter) = (None, true);
        }
    }
    keys.into_values().collect()
}

/// A delete looks the same for registers and counters, so the key's other operations and final reads decide.
fn is_deleted_counter(history: &History, key: &KeyIndex<'_>) -> bool {
    let has = |op: Op| key.operations.iter().any(|it| it.op() == op);
    let is_total = |&line: &usize| history.records[line].integer().is_some();
    has(Op::Delete) && (has(Op::Incr) || has(Op::Read) || key.finals.iter().any(is_total))
}

/// The writer of each value and version of one register, as a position in `operations`.
#[derive(Debug, Default)]
pub(super) struct Writers<'h> {
    pub(super) by_value: BTreeMap<&'h str, usize>,
    pub(super) by_version: BTreeMap<&'h str, usize>,
    /// The version of each write, if a reply or a read revealed it.
    pub(super) versions: Vec<Option<&'h str>>,
}

impl<'h> Writers<'h> {
    /// Builds the index. A write whose reply was lost gets the version with which its value was read.
    pub(super) fn of(operations: &[Operation<'h>]) -> Self {
        let mut writers = Self {
            versions: vec![None; operations.len()],
            ..Self::default()
        };
        for (at, operation) in operations.iter().enumerate() {
            if !operation.op().is_write() {
                continue;
            }
            if let Some(value) = operation.record.stores() {
                let known = writers.by_value.entry(value).or_insert(at);
                // If a failed and a successful attempt wrote the same value, the successful attempt owns it.
                if !operations[*known].may_apply() {
                    *known = at;
                }
            }
            if operation.outcome == Outcome::Ok
                && let Some(version) = operation.record.etag.as_deref()
            {
                writers.learn(at, version);
            }
        }
        for operation in operations {
            let record = operation.record;
            if record.op == Op::Get
                && operation.outcome == Outcome::Ok
                && let (Some(value), Some(version)) = (record.text(), record.etag.as_deref())
                && let Some(&at) = writers.by_value.get(value)
            {
                writers.learn(at, version);
            }
        }
        writers
    }

    fn learn(&mut self, at: usize, version: &'h str) {
        if self.versions[at].is_none() {
            self.versions[at] = Some(version);
            self.by_version.entry(version).or_insert(at);
        }
    }

    /// The version that a get found, or that a compare-and-set expected or found. `None` if the history does not
    /// identify it.
    pub(super) fn version_read(&self, record: &'h Record) -> Option<&'h str> {
        match (record.op, Outcome::of(record)) {
            (Op::Get | Op::Final, Outcome::Ok) => record
                .etag
                .as_deref()
                .or_else(|| self.versions[*self.by_value.get(record.text()?)?]),
            (Op::Cas, Outcome::Refused) => record.etag.as_deref(),
            (Op::Cas, Outcome::Ok) => match &record.swap()?.expect {
                Expect::Absent => None,
                Expect::Etag(version) => Some(version),
                Expect::Value(value) => self.versions[*self.by_value.get(value.as_str())?],
            },
            _ => None,
        }
    }

    /// The write that a register operation read, if the history identifies it.
    pub(super) fn write_read(&self, record: &'h Record) -> Option<usize> {
        if matches!(record.op, Op::Get | Op::Final)
            && record.status == Status::Ok
            && let Some(value) = record.text()
        {
            return self.by_value.get(value).copied();
        }
        self.by_version.get(self.version_read(record)?).copied()
    }
}

/// A counter's increment, decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Increment {
    /// Eventual or session: this single bit of the low part.
    Low(u64),
    /// Strong: this many units of `2^LOW_BITS`.
    High(i64),
}

/// Decodes the increment of each operation of a counter; `None` for reads.
///
/// # Errors
/// When an increment cannot be identified in a total.
pub(super) fn increments(
    key: &str,
    operations: &[Operation<'_>],
) -> Result<Vec<Option<Increment>>, String> {
    let mut taken = 0u64;
    operations
        .iter()
        .map(|operation| {
            if operation.op() != Op::Incr {
                return Ok(None);
            }
            let Some(amount) = operation.record.integer() else {
                return Err(format!("{key}: an increment without an amount"));
            };
            if operation.is_strong() {
                let (units, low) = split(amount);
                return match low {
                    0 => Ok(Some(Increment::High(units))),
                    _ => Err(format!(
                        "{key}: strong increment {amount} is not a multiple of 2^{LOW_BITS}"
                    )),
                };
            }
            let bit = amount.cast_unsigned();
            if !bit.is_power_of_two() || bit >> LOW_BITS != 0 || taken & bit != 0 {
                return Err(format!(
                    "{key}: increment {amount} is not a unique power of two below 2^{LOW_BITS}"
                ));
            }
            taken |= bit;
            Ok(Some(Increment::Low(bit)))
        })
        .collect()
}
