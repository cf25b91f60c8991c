//! Atomic visibility: a page shows all of an atomic write or none of it (Bailis and others 2014;
//! `docs/reference/guarantees.md`, Atomic writes).
//!
//! The checker covers rows under one partition key that every atomic write changes in the same way. These rows must be
//! equal in every page, and on every node at the end. Registers must also have equal versions; otherwise a concurrent
//! write could win in one row and lose in another. Other checkers test each row separately, treating an atomic write as
//! one write per row and a page as one read per row.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, Violation};
use crate::history::{Change, Datum, Held, History, Op, Record, Status};

/// Name of the property.
pub const NAME: &str = "atomic";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    let together = together(history);
    let read = |record: &Record, op| record.op == op && record.status == Status::Ok;
    let mut finals: BTreeMap<(Option<&str>, &str), (usize, Held)> = BTreeMap::new();
    for (line, record) in history.records.iter().enumerate() {
        let Some(key) = record.key.as_deref() else {
            continue;
        };
        if read(record, Op::Final) {
            finals.insert((record.node.as_deref(), key), (line, held(record)));
        }
        let Some(found) = record.rows().filter(|_| read(record, Op::Page)) else {
            continue;
        };
        let nothing = Held::default();
        let found = |row: &&str| (line, found.get(*row).unwrap_or(&nothing).clone());
        for rows in together.get(key).into_iter().flatten() {
            let shown = rows.iter().map(|row| (*row, found(row)));
            if let Some(verdict) = torn(history, shown) {
                return verdict;
            }
        }
    }
    let nodes: BTreeSet<Option<&str>> = finals.keys().map(|(node, _)| *node).collect();
    for rows in together.values().flatten() {
        for node in &nodes {
            let shown = rows.iter();
            let shown = shown.filter_map(|row| Some((*row, finals.get(&(*node, *row))?.clone())));
            if let Some(verdict) = torn(history, shown) {
                return verdict;
            }
        }
    }
    Verdict::Ok
}

/// The changes to a row, each with its line.
type Changes<'h> = Vec<(usize, &'h Change)>;

/// Rows that are only ever written together, by partition key: every atomic write does the same to all of them.
fn together(history: &History) -> BTreeMap<&str, Vec<Vec<&str>>> {
    let mut rows: BTreeMap<(&str, &str), Changes<'_>> = BTreeMap::new();
    for (line, record) in history.records.iter().enumerate() {
        if let (Some(key), Some(Datum::Changes(changes))) = (record.key.as_deref(), &record.value) {
            for (row, change) in changes {
                rows.entry((key, row)).or_default().push((line, change));
            }
        }
    }
    let mut alike: BTreeMap<(&str, Changes<'_>), Vec<&str>> = BTreeMap::new();
    for ((key, row), changes) in rows {
        alike.entry((key, changes)).or_default().push(row);
    }
    let mut together: BTreeMap<&str, Vec<Vec<&str>>> = BTreeMap::new();
    for ((key, _), rows) in alike {
        together.entry(key).or_default().push(rows);
    }
    together
}

/// Converts a final read to the form in which a page returns a row.
fn held(record: &Record) -> Held {
    let value = match &record.value {
        Some(Datum::Text(text)) => Some(text.clone()),
        Some(Datum::Integer(total)) => Some(total.to_string()),
        Some(Datum::Members(members)) => Some(members.join(" ")),
        _ => None,
    };
    let etag = record.etag.clone();
    Held { value, etag }
}

/// Whether two rows show the same. A deleted row loses its version when its tombstone is collected, and the tombstones of one write may be
/// collected at different times.
fn are_alike(one: &Held, other: &Held) -> bool {
    let is_collected = one.value.is_none() && (one.etag.is_none() || other.etag.is_none());
    one.value == other.value && (one.etag == other.etag || is_collected)
}

/// Reports a violation if these rows differ. Each row comes with the line that read it.
fn torn<'h>(
    history: &History,
    shown: impl Iterator<Item = (&'h str, (usize, Held))>,
) -> Option<Verdict> {
    let mut shown = shown;
    let (first, (line, one)) = shown.next()?;
    let (second, (other_line, other)) = shown.find(|(_, (_, other))| !are_alike(&one, other))?;
    let show = |row: &str, held: &Held| {
        let value = held.value.as_deref().unwrap_or("nothing");
        match &held.etag {
            Some(etag) => format!("{row} holds {value} at version {etag}"),
            None => format!("{row} holds {value}"),
        }
    };
    let explanation = format!(
        "{} and {}, although they are always written together",
        show(first, &one),
        show(second, &other)
    );
    let lines = vec![line, other_line];
    Some(Violation::verdict(history, NAME, explanation, lines))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::*;

    fn write(changes: [(&str, Change); 2], at: u64) -> Record {
        let changes = changes.map(|(row, change)| (format!("t/k/{row}"), change));
        op(at, Op::Atomic, Eventual, at, at + 1).value(Datum::Changes(changes.into()))
    }

    fn both(value: &str, at: u64) -> Record {
        let put = || Change::Put(value.into());
        write([("a", put()), ("b", put())], at)
    }

    fn page(rows: [(&str, &str, &str); 2]) -> Record {
        let rows = rows.map(|(row, value, etag)| {
            let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            let (value, etag) = (text(value), text(etag));
            (format!("t/k/{row}"), Held { value, etag })
        });
        op(9, Op::Page, Eventual, 50, 51).value(Datum::Rows(rows.into()))
    }

    #[test]
    fn a_page_shows_both_rows_or_none() {
        let shows = |rows| check(&history([both("v1", 10), both("v2", 20), page(rows)]));
        assert_eq!(shows([("a", "v1", "1"), ("b", "v1", "1")]), Verdict::Ok);
        assert_eq!(shows([("a", "", ""), ("b", "", "")]), Verdict::Ok);
        assert_violation(
            &shows([("a", "v1", "1"), ("b", "v2", "2")]),
            "t/k/a holds v1 at version 1 and t/k/b holds v2 at version 2, although they are always written together",
            &[2],
        );
        assert!(!shows([("a", "v1", "1"), ("b", "", "")]).is_ok());
        assert!(!shows([("a", "v1", "1"), ("b", "v1", "2")]).is_ok());
    }

    #[test]
    fn tombstones_of_one_write_may_be_collected_at_different_times() {
        let deleted = || write([("a", Change::Delete), ("b", Change::Delete)], 20);
        let shows = |rows| check(&history([both("v1", 10), deleted(), page(rows)]));
        assert_eq!(shows([("a", "", ""), ("b", "", "2")]), Verdict::Ok);
        assert_eq!(shows([("a", "", "2"), ("b", "", "")]), Verdict::Ok);
        assert!(!shows([("a", "", "2"), ("b", "", "3")]).is_ok());
        assert!(!shows([("a", "", ""), ("b", "v1", "1")]).is_ok());
    }

    #[test]
    fn final_reads_of_the_rows_agree_on_every_node() {
        let end = |row: &str, node: &str, value: &str| {
            let mut record = last("eu", Some(Datum::Text(value.into())));
            record.node = Some(node.into());
            record.key(&format!("t/k/{row}"))
        };
        let ends = |value| {
            let alike = [end("a", "n1", "v1"), end("b", "n1", "v1")];
            let other = [end("a", "n2", "v2"), end("b", "n2", value)];
            let records = [both("v1", 10)].into_iter().chain(alike).chain(other);
            check(&history(records))
        };
        assert_eq!(ends("v2"), Verdict::Ok);
        assert_violation(&ends("v1"), "t/k/a holds v2 and t/k/b holds v1", &[3, 4]);
    }

    #[test]
    fn rows_that_are_also_written_separately_may_differ() {
        let apart = write([("a", Change::Put("v2".into())), ("b", Change::Delete)], 20);
        let shown = page([("a", "v2", "2"), ("b", "", "2")]);
        let verdict = check(&history([both("v1", 10), apart, shown]));
        assert_eq!(verdict, Verdict::Ok);
    }
}
