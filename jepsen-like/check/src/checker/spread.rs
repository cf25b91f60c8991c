//! Splits multi-key operations into single-key operations, so that the single-key checkers can test them.
//!
//! A batch or scan becomes one `get` per key, with the same invocation and completion times. A batch lists its keys. A
//! scan covers every register in the history that has its prefix, and an omitted register counts as absent. An atomic
//! write becomes one write per row. A page becomes one read for each row that the history has under its key.
//! Unsuccessful reads are dropped.

use std::collections::BTreeMap;

use super::index::Kind;
use super::{Verdict, Violation};
use crate::history::{Change, Datum, Held, History, Op, Record, Status};

/// A history without operations on several keys.
pub(super) struct Spread {
    pub(super) history: History,
    /// The original line of each record.
    pub(super) origin: Vec<usize>,
}

impl Spread {
    /// Splits the history's multi-key operations; `None` if it has none.
    pub(super) fn of(history: &History) -> Option<Self> {
        if !history.records.iter().any(|record| record.op.is_several()) {
            return None;
        }
        let kinds = kinds(history);
        let mut spread = Self {
            history: History::default(),
            origin: Vec::new(),
        };
        for (line, record) in history.records.iter().enumerate() {
            if !record.op.is_several() {
                spread.push(line, record.clone());
                continue;
            }
            if let Some(Datum::Changes(changes)) = &record.value {
                for (row, change) in changes {
                    spread.push(line, write(record, row, change));
                }
                continue;
            }
            if record.status != Status::Ok {
                continue;
            }
            let listed = record.rows().into_iter().flatten();
            for (key, held) in listed {
                let kind = kinds.get(key.as_str()).copied();
                spread.push(line, read(record, key, kind, held));
            }
            for (key, kind) in unlisted(&kinds, record) {
                spread.push(line, read(record, key, Some(kind), &Held::default()));
            }
        }
        Some(spread)
    }

    fn push(&mut self, line: usize, record: Record) {
        self.history.records.push(record);
        self.origin.push(line);
    }

    /// Runs a single-key checker on the split history. The lines of a violation refer to `history`.
    pub(super) fn judge(history: &History, check: impl FnOnce(&History) -> Verdict) -> Verdict {
        let Some(spread) = Self::of(history) else {
            return check(history);
        };
        match check(&spread.history) {
            Verdict::Violation(violation) => {
                let operations = violation.operations.iter();
                let operations = operations.map(|&line| spread.origin[line]).collect();
                let Violation {
                    property,
                    explanation,
                    ..
                } = violation;
                Violation::verdict(history, property, explanation, operations)
            }
            other => other,
        }
    }
}

/// The type of every row that clients read or wrote individually, or wrote atomically.
fn kinds(history: &History) -> BTreeMap<&str, Kind> {
    let mut kinds = BTreeMap::new();
    for record in &history.records {
        match (&record.value, record.key.as_deref(), Kind::of(record.op)) {
            (Some(Datum::Changes(changes)), ..) => {
                let changes = changes.iter();
                kinds.extend(changes.map(|(row, change)| (row.as_str(), kind(change))));
            }
            // A delete also applies to counters, so it decides the type only if no other line does.
            (_, Some(key), Some(kind)) if record.op == Op::Delete => {
                kinds.entry(key).or_insert(kind);
            }
            (Some(Datum::Integer(_)), Some(key), _) if record.op == Op::Final => {
                kinds.entry(key).and_modify(|kind| *kind = Kind::Counter);
            }
            (_, Some(key), Some(kind)) => drop(kinds.insert(key, kind)),
            _ => {}
        }
    }
    kinds
}

/// The type of row that a change applies to.
fn kind(change: &Change) -> Kind {
    match change {
        Change::Put(_) | Change::Delete => Kind::Register,
        Change::Incr(_) => Kind::Counter,
        Change::Add(_) | Change::Remove(_) => Kind::Set,
    }
}

/// The rows that a scan or a page covers and did not list; a scan covers registers only.
fn unlisted<'h>(
    kinds: &'h BTreeMap<&'h str, Kind>,
    several: &'h Record,
) -> impl Iterator<Item = (&'h str, Kind)> {
    let start = several.key.as_deref();
    let start = start.filter(|_| matches!(several.op, Op::Scan | Op::Page));
    let covered = start.into_iter().flat_map(move |start| {
        let from = kinds.range(start..);
        from.take_while(move |(key, _)| key.starts_with(start))
    });
    let listed = several.rows();
    covered
        .map(|(key, kind)| (*key, *kind))
        .filter(move |(key, kind)| {
            let named = listed.is_some_and(|rows| rows.contains_key(*key));
            let scanned = several.op == Op::Page || *kind == Kind::Register;
            !named && scanned && several.tells_of(key) && several.range_covers(key)
        })
}

/// One row's change in an atomic write, as a separate write.
fn write(atomic: &Record, row: &str, change: &Change) -> Record {
    let text = |text: &String| Some(Datum::Text(text.clone()));
    let (op, value) = match change {
        Change::Put(value) => (Op::Put, text(value)),
        Change::Delete => (Op::Delete, None),
        Change::Incr(by) => (Op::Incr, Some(Datum::Integer(*by))),
        Change::Add(element) => (Op::Add, text(element)),
        Change::Remove(element) => (Op::Remove, text(element)),
    };
    Record {
        op,
        key: Some(row.to_owned()),
        value,
        ..atomic.clone()
    }
}

/// Extracts the read of one row from a multi-key read. A row of unknown type is treated as a register.
fn read(several: &Record, key: &str, kind: Option<Kind>, held: &Held) -> Record {
    let text = held.value.as_deref();
    let (op, value) = match kind {
        None | Some(Kind::Register) => return get(several, key, held),
        Some(Kind::Counter) => {
            let total = text.map_or(Some(0), |text| text.parse().ok());
            (Op::Read, total.map(Datum::Integer))
        }
        Some(Kind::Set) => {
            let elements = text.into_iter().flat_map(str::split_whitespace);
            let elements = elements.map(str::to_owned).collect();
            (Op::Members, Some(Datum::Members(elements)))
        }
    };
    Record {
        op,
        value,
        ..get(several, key, &Held::default())
    }
}

/// Extracts the read of one register from a multi-key read.
fn get(several: &Record, key: &str, held: &Held) -> Record {
    let value = held.value.clone().map(Datum::Text);
    Record {
        op: Op::Get,
        key: Some(key.to_owned()),
        value,
        etag: held.etag.clone(),
        receipt: several.receipt.clone(),
        session: several.session.clone(),
        region: several.region.clone(),
        node: several.node.clone(),
        level: several.level,
        complete_ns: several.complete_ns,
        status: several.status,
        token_in: several.token_in.clone(),
        token_out: several.token_out.clone(),
        ..Record::event(several.process, Op::Get, several.invoke_ns)
    }
}

#[cfg(test)]
mod tests;
