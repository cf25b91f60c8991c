//! Siblings: a write replaces exactly the values that its writer had read, and no other acknowledged value disappears
//! (dotted version vectors; Preguica and others 2010, `docs/reference/guarantees.md`, Siblings).
//!
//! A write identifies the read that it is based on by that read's etag. The write's *past* contains the values of that
//! read and, transitively, their pasts. A read that the write has reached must not return any value from that past. It
//! must return the write's value, unless that was replaced by a write that has it in its past, or by a delete without
//! an etag that may have observed it.
//!
//! A write has *reached* a read if:
//!
//! - the read returns the write's value;
//! - the read's session made the write, or has already read its value;
//! - the read is strong, and the write was strong or an earlier strong read returned it; or
//! - the read is a final read.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::index::{self, KeyIndex, KeyViolation, Operation, Outcome};
use super::order::must_see;
use crate::history::{DISK_LOST, Datum, History, Op, Record};

/// Name of the property.
pub const NAME: &str = "siblings";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    index::judge_keys(history, NAME, |key| Ok(Row::of(history, key).fault()))
}

/// A write that took effect or may have.
struct Write<'k, 'h> {
    operation: &'k Operation<'h>,
    value: Option<&'h str>,
    /// Positions of the writes that it has in its past.
    past: BTreeSet<usize>,
    /// Whether it is a delete without an etag, which removes all values on its replica.
    blind: bool,
}

/// A read that succeeded.
struct Read<'h> {
    line: usize,
    record: &'h Record,
    shown: Vec<&'h str>,
}

/// The operations on one key that holds siblings.
struct Row<'k, 'h> {
    writes: Vec<Write<'k, 'h>>,
    reads: Vec<Read<'h>>,
    by_value: BTreeMap<&'h str, usize>,
}

impl<'k, 'h> Row<'k, 'h> {
    fn of(history: &'h History, key: &'k KeyIndex<'h>) -> Self {
        let mut row = Self {
            writes: Vec::new(),
            reads: Vec::new(),
            by_value: BTreeMap::new(),
        };
        for operation in &key.operations {
            match operation.op() {
                Op::Replace | Op::Discard if operation.may_apply() => {
                    let value = written(operation.record);
                    row.by_value
                        .extend(value.map(|value| (value, row.writes.len())));
                    row.writes.push(Write {
                        operation,
                        value,
                        past: BTreeSet::new(),
                        blind: value.is_none() && rests_on(operation.record).is_none(),
                    });
                }
                Op::Siblings => row.reads.extend(read(history, operation.lines[0])),
                _ => {}
            }
        }
        if !row.writes.is_empty() || !row.reads.is_empty() {
            let finals = key.finals.iter();
            row.reads
                .extend(finals.filter_map(|line| read(history, *line)));
        }
        row.learn_pasts();
        row
    }

    fn learn_pasts(&mut self) {
        let mut shown: BTreeMap<&str, &[&str]> = BTreeMap::new();
        for read in &self.reads {
            if let Some(etag) = read.record.etag.as_deref() {
                shown.insert(etag, &read.shown);
            }
        }
        let direct = |write: &Write<'_, '_>| {
            let named = rests_on(write.operation.record).and_then(|etag| shown.get(etag));
            let values = named.into_iter().flat_map(|values| values.iter());
            let known = values.filter_map(|value| self.by_value.get(value).copied());
            known.collect::<Vec<usize>>()
        };
        let direct: Vec<Vec<usize>> = self.writes.iter().map(direct).collect();
        for (write, first) in self.writes.iter_mut().zip(&direct) {
            let mut next = first.clone();
            while let Some(earlier) = next.pop() {
                if write.past.insert(earlier) {
                    next.extend(&direct[earlier]);
                }
            }
        }
    }

    fn fault(&self) -> Option<KeyViolation> {
        self.reads.iter().find_map(|read| {
            self.invented(read).or_else(|| {
                let arrived = self.arrived(read);
                arrived.into_iter().find_map(|at| self.judge(read, at))
            })
        })
    }

    /// Finds a value that no write can have stored.
    fn invented(&self, read: &Read<'h>) -> Option<KeyViolation> {
        let until = read.until();
        let invented = read.shown.iter().find(|value| {
            let write = self.by_value.get(**value);
            write.is_none_or(|at| self.writes[*at].operation.invoke > until)
        })?;
        let text =
            format!("value {invented} is present, but no known write could have produced it");
        Some((text, vec![read.line]))
    }

    /// The writes that must have arrived where a read was served.
    fn arrived(&self, read: &Read<'h>) -> BTreeSet<usize> {
        let writes = self.writes.iter().enumerate();
        let known = writes.filter(|(_, write)| {
            let operation = write.operation;
            let done = operation.outcome == Outcome::Ok && operation.complete < read.begun();
            done && must_see(read.record, operation.record)
        });
        let mut arrived: BTreeSet<usize> = known.map(|(at, _)| at).collect();
        let before = self.reads.iter().filter(|earlier| {
            let done = earlier.until() < read.begun();
            done && earlier.record.op != Op::Final && must_see(read.record, earlier.record)
        });
        let writes_of = |read: &Read<'h>| {
            read.shown
                .iter()
                .filter_map(|it| self.by_value.get(it))
                .collect::<Vec<_>>()
        };
        // A value that only a destroyed disk held was visible there, but never reaches other nodes.
        let is_kept =
            |at: &&usize| self.writes[**at].operation.record.error.as_deref() != Some(DISK_LOST);
        arrived.extend(before.flat_map(writes_of).filter(is_kept));
        arrived.extend(writes_of(read));
        arrived
    }

    /// Checks a read against one write that has reached it.
    fn judge(&self, read: &Read<'h>, at: usize) -> Option<KeyViolation> {
        let write = &self.writes[at];
        let lines = |other: &Write<'_, '_>| {
            let lines = write
                .operation
                .lines
                .iter()
                .chain(&other.operation.lines)
                .copied();
            lines.chain([read.line]).collect()
        };
        let what = match write.value {
            Some(value) => format!("value {value}"),
            None => "a deletion".to_owned(),
        };
        let still = write.past.iter().map(|earlier| &self.writes[*earlier]);
        let mut still =
            still.filter(|it| it.value.is_some_and(|value| read.shown.contains(&value)));
        if let Some(earlier) = still.next() {
            let value = earlier.value.unwrap_or_default();
            let text = format!(
                "{what} was written by a client that had read {value}, but that value has reappeared"
            );
            return Some((text, lines(earlier)));
        }
        let value = write.value.filter(|value| !read.shown.contains(value))?;
        let gone = !self.is_replaced(at, read.until());
        let text = format!(
            "value {value} is missing, although no client that had read it has written since"
        );
        gone.then(|| (text, lines(write)))
    }

    /// Whether a write or delete can have replaced a value by `until`.
    fn is_replaced(&self, at: usize, until: u64) -> bool {
        let written = self.writes[at].operation.invoke;
        self.writes.iter().any(|other| {
            let met = other.blind && other.operation.complete > written;
            other.operation.invoke <= until && (met || other.past.contains(&at))
        })
    }
}

impl Read<'_> {
    fn begun(&self) -> u64 {
        self.record.invoke_ns
    }

    fn until(&self) -> u64 {
        self.record.complete_ns.unwrap_or(u64::MAX)
    }
}

fn read(history: &History, line: usize) -> Option<Read<'_>> {
    let record = &history.records[line];
    let shown = record.members().unwrap_or_default().iter();
    (Outcome::of(record) == Outcome::Ok).then(|| Read {
        line,
        record,
        shown: shown.map(String::as_str).collect(),
    })
}

/// The value that a write leaves.
fn written(record: &Record) -> Option<&str> {
    match &record.value {
        Some(Datum::Replacement(it)) => Some(&it.new),
        _ => None,
    }
}

/// The etag of the read that a write names.
fn rests_on(record: &Record) -> Option<&str> {
    match &record.value {
        Some(Datum::Replacement(it)) => it.read.as_deref(),
        _ => record.text(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::*;
    use crate::history::Replacement;

    fn write(new: &str, read: Option<&str>, at: u64) -> Record {
        let (new, read) = (new.into(), read.map(Into::into));
        op(at, Op::Replace, Eventual, at, at + 1)
            .value(Datum::Replacement(Replacement { new, read }))
    }

    fn discard(read: Option<&str>, at: u64) -> Record {
        let record = op(at, Op::Discard, Eventual, at, at + 1);
        match read {
            Some(read) => record.text(read),
            None => record,
        }
    }

    fn shows(values: &[&str], etag: &str, at: u64) -> Record {
        op(at, Op::Siblings, Eventual, at, at + 1)
            .value(members(values))
            .etag(etag)
    }

    fn end(values: &[&str]) -> Record {
        last("eu", Some(members(values)))
    }

    fn ends(records: &[Record], values: &[&str]) -> Verdict {
        check(&history(records.iter().cloned().chain([end(values)])))
    }

    #[test]
    fn a_write_replaces_only_the_values_that_it_read() {
        let records = [
            write("a", None, 10),
            write("b", None, 20),
            shows(&["a"], "e1", 30),
            write("c", Some("e1"), 40),
        ];
        assert_eq!(ends(&records, &["b", "c"]), Verdict::Ok);
        let again =
            "value c was written by a client that had read a, but that value has reappeared";
        assert_violation(&ends(&records, &["a", "b", "c"]), again, &[0, 3, 4]);
        assert_violation(&ends(&records, &["c"]), "t/k: value b is missing", &[1, 4]);
        assert_violation(&ends(&records, &["b"]), "value c is missing", &[3, 4]);
        assert_violation(
            &ends(&records, &["b", "c", "x"]),
            "value x is present",
            &[4],
        );
        // A write also replaces the past of the values that it read.
        let more = [shows(&["c"], "e2", 50), write("d", Some("e2"), 60)];
        let records = [&records[..], &more].concat();
        assert_eq!(ends(&records, &["b", "d"]), Verdict::Ok);
        assert!(!ends(&records, &["a", "b", "d"]).is_ok());
    }

    #[test]
    fn a_value_that_was_read_stays_unless_its_only_disk_is_lost() {
        let mut records = [write("a", None, 10).info(), shows(&["a"], "e1", 30)];
        assert_violation(&ends(&records, &[]), "value a is missing", &[0, 2]);
        records[0].error = Some(DISK_LOST.into());
        assert_eq!(ends(&records, &[]), Verdict::Ok);
    }

    #[test]
    fn value_deleted_by_its_reader_does_not_return() {
        let records = [write("a", None, 10), shows(&["a"], "e1", 30)];
        let with = |last: Record| [&records[..], &[last]].concat();
        assert_eq!(ends(&with(discard(Some("e1"), 40)), &[]), Verdict::Ok);
        let back = ends(&with(discard(Some("e1"), 40)), &["a"]);
        assert_violation(&back, "a deletion was written by a client", &[0, 2, 3]);
        let open = with(discard(Some("e1"), 40).info());
        assert_eq!(ends(&open, &["a"]), Verdict::Ok);
        assert_eq!(ends(&open, &[]), Verdict::Ok);
        // A delete without an etag removes an unknown set of values.
        assert_eq!(ends(&with(discard(None, 40)), &[]), Verdict::Ok);
        assert_eq!(ends(&with(discard(None, 40)), &["a"]), Verdict::Ok);
        let before = [discard(None, 1), write("a", None, 10)];
        assert_violation(&ends(&before, &[]), "value a is missing", &[1, 2]);
    }

    #[test]
    fn session_and_strong_reads_are_monotonic() {
        let level = |record: Record, level, session: Option<&str>| Record {
            level: Some(level),
            session: session.map(Into::into),
            ..record
        };
        let nothing = || shows(&[], "e0", 50);
        for (one, other, session, judged) in [
            (Session, Session, Some("s"), true),
            (Strong, Strong, None, true),
            (Session, Eventual, Some("s"), false),
            (Session, Session, None, false),
            (Eventual, Strong, None, false),
        ] {
            let write = level(write("a", None, 10), one, session);
            let read = level(nothing(), other, session);
            let verdict = check(&history([write, read.clone()]));
            assert_eq!(verdict.is_ok(), !judged, "{one:?} {other:?} {session:?}");
            let write = self::write("a", None, 10);
            let earlier = level(shows(&["a"], "e1", 30), one, session);
            let verdict = check(&history([write, earlier, read]));
            assert_eq!(verdict.is_ok(), !judged, "{one:?} {other:?} {session:?}");
        }
    }
}
