//! Distinct counts: a count includes every item that the read must have seen, and only items that may have been added
//! (a grow-only sketch; Flajolet and others 2007).
//!
//! A count is an estimate, but the estimate for a given set of items is deterministic, and adding items never lowers
//! it. The lower bound for a read is therefore the estimate for the items that its session or level requires. The upper
//! bound is the estimate for all items that may have been added by then. Final reads must include all acknowledged
//! items.

use hansa_consistency::value::{Distinct, State};

use super::Verdict;
use super::index::{self, KeyIndex, KeyViolation, Outcome};
use super::order::must_see;
use crate::history::{History, Op};

/// Name of the property.
pub const NAME: &str = "distincts";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    index::judge_keys(history, NAME, |key| Ok(fault(history, key)))
}

fn fault(history: &History, key: &KeyIndex<'_>) -> Option<KeyViolation> {
    let adds = || key.operations.iter().filter(|it| it.op() == Op::Count);
    let reads = key.operations.iter().filter(|it| it.op() == Op::Estimate);
    let reads = reads.flat_map(|read| &read.lines);
    let finals = key.finals.iter().filter(|_| adds().next().is_some());
    reads.chain(finals).copied().find_map(|line| {
        let record = &history.records[line];
        let told = record
            .integer()
            .filter(|_| Outcome::of(record) == Outcome::Ok)?;
        let until = record.complete_ns.unwrap_or(u64::MAX);
        let seen = adds().filter(|add| {
            let done = add.outcome == Outcome::Ok && add.complete < record.invoke_ns;
            done && must_see(record, add.record)
        });
        let possible = adds().filter(|add| add.may_apply() && add.invoke <= until);
        let least = estimate(seen.filter_map(|add| add.record.text()));
        let most = estimate(possible.filter_map(|add| add.record.text()));
        let wrong = !(least..=most).contains(&told);
        let text = format!("the count is {told}, but the added items allow only {least} to {most}");
        wrong.then(|| (text, vec![line]))
    })
}

/// The estimate of a sketch that contains these items.
fn estimate<'h>(items: impl Iterator<Item = &'h str>) -> i64 {
    let mut all = State::Distinct(Distinct::default());
    for item in items {
        all.merge(&State::Distinct(Distinct::of(item.as_bytes())));
    }
    // An estimate is far below the range of its type.
    all.total().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::*;
    use crate::history::{Datum, Record};

    fn count(item: &str, at: u64) -> Record {
        op(at, Op::Count, Session, at, at + 1)
            .text(item)
            .session("s")
    }

    #[test]
    fn items_count_once_and_are_not_lost() {
        let all = [
            count("a", 10),
            count("b", 20),
            count("a", 30),
            count("c", 40).info(),
        ];
        let with = |last: Record| check(&history(all.iter().cloned().chain([last])));
        let end = |told| with(last("eu", Some(Datum::Integer(told))));
        assert_eq!((end(2), end(3)), (Verdict::Ok, Verdict::Ok));
        assert_violation(&end(1), "t/k: the count is 1,", &[4]);
        assert!(!end(4).is_ok());
        let read = |session: &str, told| {
            with(
                op(90, Op::Estimate, Session, 90, 91)
                    .int(told)
                    .session(session),
            )
        };
        assert_eq!((read("s", 2), read("t", 0)), (Verdict::Ok, Verdict::Ok));
        assert!(!read("s", 1).is_ok() && !read("t", 4).is_ok());
    }
}
