//! Ranges: a scan returns only rows within its bounds, in the requested order, and no more than its limit (own definition,
//! `docs/reference/guarantees.md`).
//!
//! The other checkers test that a scan omits no row. `spread.rs` gives them a read of "absent" for each row that the range
//! covers and the scan did not return.

use super::{Verdict, Violation};
use crate::history::{History, Record, Status};

/// Name of the property.
pub const NAME: &str = "ranges";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    for (line, record) in history.records.iter().enumerate() {
        if !record.has_range() || record.status != Status::Ok {
            continue;
        }
        let returned = record.returned();
        let mut listed = record.rows().into_iter().flat_map(|rows| rows.keys());
        if record.range().is_none() || !listed.all(|key| returned.contains(&key.as_str())) {
            let why = format!(
                "line {}: `range` is malformed, or `returned` omits a row",
                line + 1
            );
            return Verdict::Unknown { why };
        }
        if let Some(explanation) = fault(record) {
            return Violation::verdict(history, NAME, explanation, vec![line]);
        }
    }
    Verdict::Ok
}

fn fault(scan: &Record) -> Option<String> {
    let (range, returned) = (scan.range()?, scan.returned());
    if let Some(key) = returned.iter().find(|key| !range.contains(key)) {
        return Some(format!("a scan returns {key}, which is outside its bounds"));
    }
    if let Some(pair) = returned.windows(2).find(|it| !range.precedes(it[0], it[1])) {
        let order = if range.descending {
            "a descending"
        } else {
            "an ascending"
        };
        return Some(format!(
            "{order} scan returns {} before {}",
            pair[0], pair[1]
        ));
    }
    let rows = returned.len();
    let limit = range.limit.filter(|limit| rows > *limit)?;
    Some(format!(
        "a scan returns {rows} rows, but its limit is {limit}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::read_your_writes;
    use crate::checker::testing::*;
    use crate::history::{Datum, Held, Op};

    /// A scan of `t/k/` that returned these sort keys.
    fn scan(range: Value, sorts: &[&str]) -> Record {
        let keys: Vec<String> = sorts.iter().map(|sort| format!("t/k/{sort}")).collect();
        let held = Held {
            value: Some("v".into()),
            etag: Some("1".into()),
        };
        let rows = keys.iter().map(|key| (key.clone(), held.clone())).collect();
        let mut scan = op(1, Op::Scan, Session, 50, 60)
            .key("t/k/")
            .session("s")
            .value(Datum::Rows(rows));
        scan.set_range(range);
        scan.set_returned(&keys);
        scan
    }

    #[test]
    fn rows_must_be_within_the_bounds_in_order_and_within_the_limit() {
        for (range, good, bad) in [
            (json!({"gte": "b"}), ["b", "c"], ["a", "b"]),
            (json!({"gt": "a"}), ["b", "c"], ["a", "b"]),
            (json!({"lte": "b"}), ["a", "b"], ["b", "c"]),
            (json!({"lt": "c"}), ["a", "b"], ["b", "c"]),
            (json!({}), ["a", "b"], ["b", "a"]),
            (json!({"descending": true}), ["b", "a"], ["a", "b"]),
        ] {
            assert!(
                check(&history([scan(range.clone(), &good)])).is_ok(),
                "{range}"
            );
            assert!(matches!(
                check(&history([scan(range, &bad)])),
                Verdict::Violation(_)
            ));
        }
        let too_many = history([scan(json!({"limit": 1}), &["a", "b"])]);
        assert!(matches!(check(&too_many), Verdict::Violation(_)));
        let malformed = history([scan(json!({"from": "a"}), &["a"])]);
        assert!(matches!(check(&malformed), Verdict::Unknown { .. }));
    }

    #[test]
    fn a_scan_must_return_the_rows_that_its_range_reaches() {
        let is_complete = |range: Value, sorts: &[&str]| {
            let puts = [("t/k/a", 1), ("t/k/b", 3), ("t/k/c", 5)].map(|(key, at)| {
                op(1, Op::Put, Session, at, at + 1)
                    .key(key)
                    .text("v")
                    .etag("1")
                    .session("s")
            });
            read_your_writes::check(&history(puts.into_iter().chain([scan(range, sorts)]))).is_ok()
        };
        assert!(is_complete(json!({"gt": "a"}), &["b", "c"]));
        assert!(!is_complete(json!({"gte": "a"}), &["b", "c"]));
        let newest = |limit: usize| json!({"descending": true, "limit": limit});
        assert!(is_complete(newest(2), &["c", "b"]));
        assert!(!is_complete(newest(2), &["c", "a"]));
        assert!(!is_complete(newest(3), &["c", "b"]));
    }
}
