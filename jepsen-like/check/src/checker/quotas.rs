//! Quotas never go below zero, and each addition and withdrawal counts once (the bounded counter of Balegas and others
//! 2015).
//!
//! Whenever a withdrawal is acknowledged, the acknowledged withdrawals must not exceed the amount that may have been
//! added. A read lies between zero and the amount added so far. A final read equals the acknowledged operations plus a
//! subset of those with an unknown outcome, or zero if that sum is negative. The sum can be negative because a
//! destroyed disk may lose an addition while a withdrawal from it survives.

use super::Verdict;
use super::index::{self, KeyIndex, KeyViolation, Operation, Outcome};
use super::totals;
use crate::history::{History, Op, Record};

/// Name of the property.
pub const NAME: &str = "quotas";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    index::judge_keys(history, NAME, |key| {
        let quota = Quota::of(key);
        if quota.writes.is_empty() {
            return Ok(None);
        }
        match quota.overdrawn().or_else(|| quota.misread(history, key)) {
            Some(fault) => Ok(Some(fault)),
            None => quota.wrong_in_the_end(history, key),
        }
    })
}

/// The additions to a quota and the withdrawals from it that may have taken effect.
struct Quota<'k, 'h> {
    writes: Vec<(&'k Operation<'h>, i64)>,
}

impl<'k, 'h> Quota<'k, 'h> {
    fn of(key: &'k KeyIndex<'h>) -> Self {
        let writes = key.operations.iter();
        let writes = writes.filter(|it| it.op() == Op::Stock && it.may_apply());
        Self {
            writes: writes
                .filter_map(|it| Some((it, it.record.integer()?)))
                .collect(),
        }
    }

    /// The largest amount that may have been added by `until`.
    fn added(&self, until: u64) -> i64 {
        let added = self.writes.iter();
        let added = added.filter(|(write, by)| *by > 0 && write.invoke <= until);
        added.map(|(_, by)| by).sum()
    }

    /// Finds the first withdrawal that overdrew the quota.
    fn overdrawn(&self) -> Option<KeyViolation> {
        let taken = self.writes.iter().filter(|(_, by)| *by < 0);
        let mut taken: Vec<_> = taken
            .filter(|(write, _)| write.outcome == Outcome::Ok)
            .collect();
        taken.sort_by_key(|(write, _)| write.complete);
        let mut sum = 0;
        for (at, (write, by)) in taken.iter().enumerate() {
            sum -= by;
            let added = self.added(write.complete);
            if sum > added {
                let lines = taken[..=at].iter().flat_map(|(write, _)| &write.lines);
                let explanation = format!("{sum} were taken, but only {added} had been added");
                return Some((explanation, lines.copied().collect()));
            }
        }
        None
    }

    /// Finds a read that returned an impossible amount.
    fn misread(&self, history: &History, key: &KeyIndex<'_>) -> Option<KeyViolation> {
        let reads = key.operations.iter().filter(|read| read.op() == Op::Left);
        let reads = reads.flat_map(|read| &read.lines).chain(&key.finals);
        reads.copied().find_map(|line| {
            let left = left(&history.records[line])?;
            let most = self.added(history.records[line].complete_ns.unwrap_or(u64::MAX));
            let explanation = format!("{left} are left, but only {most} had been added");
            (left < 0 || left > most).then(|| (explanation, vec![line]))
        })
    }

    /// Finds a final read that is not a possible sum of the earlier writes.
    fn wrong_in_the_end(
        &self,
        history: &History,
        key: &KeyIndex<'_>,
    ) -> Result<Option<KeyViolation>, String> {
        for &line in &key.finals {
            let record = &history.records[line];
            let Some(left) = left(record) else { continue };
            let before = self.writes.iter();
            let before = before.filter(|(write, _)| write.invoke < record.invoke_ns);
            let (done, open): (Vec<_>, Vec<_>) =
                before.partition(|(write, _)| write.outcome == Outcome::Ok);
            let sum = done.iter().map(|(_, by)| by).sum();
            let sums = totals::sums(sum, open.iter().map(|(_, by)| *by)).ok_or_else(|| {
                format!("{}: too many operations have an unknown outcome", key.key)
            })?;
            if !sums.iter().any(|sum| left == *sum.max(&0)) {
                let region = record.region.as_deref().unwrap_or("?");
                let explanation = format!(
                    "{left} are left in {region} at the end, but the acknowledged operations add up to {sum}, \
                     and no operation with an unknown outcome explains the difference"
                );
                return Ok(Some((explanation, vec![line])));
            }
        }
        Ok(None)
    }
}

/// The remaining amount that a read returned.
fn left(record: &Record) -> Option<i64> {
    let done = Outcome::of(record) == Outcome::Ok;
    record.integer().filter(|_| done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::*;
    use crate::history::Datum;

    fn stock(by: i64, at: u64) -> Record {
        op(at, Op::Stock, Eventual, at, at + 5).int(by)
    }

    fn end(left: i64) -> Record {
        last("eu", Some(Datum::Integer(left)))
    }

    #[test]
    fn withdrawals_do_not_exceed_additions() {
        let good = [stock(10, 10), stock(-4, 20), stock(-6, 30), end(0)];
        assert_eq!(check(&history(good.clone())), Verdict::Ok);
        let more = good.into_iter().chain([stock(-1, 40)]);
        assert_violation(
            &check(&history(more)),
            "t/k: 11 were taken, but only 10 had been added",
            &[1, 2, 4],
        );
        // A later addition does not cover a withdrawal, but an earlier addition with an unknown outcome does.
        let early = [stock(-4, 10), stock(10, 20)];
        assert_violation(&check(&history(early)), "0 had been added", &[0]);
        let open = [stock(10, 10).info(), stock(-4, 20), end(6)];
        assert_eq!(check(&history(open)), Verdict::Ok);
        let failed = [stock(10, 10).failed(), stock(-4, 20)];
        assert_violation(&check(&history(failed)), "0 had been added", &[1]);
    }

    #[test]
    fn reads_stay_between_zero_and_the_amount_added() {
        let read = |left| op(9, Op::Left, Session, 30, 31).int(left);
        let shows = |left| check(&history([stock(10, 10), stock(-4, 20), read(left)]));
        assert_eq!(shows(6), Verdict::Ok);
        assert_eq!(shows(10), Verdict::Ok);
        assert_violation(&shows(11), "11 are left, but only 10 had been added", &[2]);
        assert_violation(&shows(-1), "-1 are left", &[2]);
    }

    #[test]
    fn final_read_counts_each_write_once() {
        let ends = |left| {
            let open = stock(-3, 40).info();
            check(&history([stock(10, 10), stock(-4, 20), open, end(left)]))
        };
        assert_eq!(ends(6), Verdict::Ok);
        assert_eq!(ends(3), Verdict::Ok);
        for wrong in [0, 2, 5, 10] {
            assert_violation(
                &ends(wrong),
                "the acknowledged operations add up to 6",
                &[3],
            );
        }
        // Two attempts of one request are one write. The final read does not include later writes.
        let retried = [
            stock(10, 10).request("q").info(),
            stock(10, 20).request("q"),
            end(10),
            stock(-10, 2_000_000),
        ];
        assert_eq!(check(&history(retried.clone())), Verdict::Ok);
        let twice = retried.into_iter().take(2).chain([end(20)]);
        assert!(!check(&history(twice)).is_ok());
        let lost = [stock(10, 10).info(), stock(-4, 20), end(0)];
        assert_eq!(check(&history(lost)), Verdict::Ok);
    }
}
