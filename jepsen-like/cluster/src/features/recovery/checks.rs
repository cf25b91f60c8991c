//! The history of the journal's writes, the loss that a recovery path allows, and the count of failed checks.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, ensure};

/// The largest difference between the harness's clock and a timestamp that a node on the same machine assigns.
const CLOCK_ERROR_MS: u64 = 20;

/// The number of examples that a violation shows.
const EXAMPLES: usize = 20;

/// Values by key.
pub(super) type Rows = BTreeMap<String, String>;

/// Counts the failed checks of a path. The path continues after them, so that one does not hide the others.
#[derive(Default)]
pub(super) struct Violations(Cell<usize>);

impl Violations {
    /// Prints and counts a failure. Returns the result of a success.
    pub(super) fn note<T>(&self, step: &str, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            println!("FAILED {step}: {error:#}");
            self.0.set(self.0.get() + 1);
        }
        result.ok()
    }

    /// Fails if any check has failed.
    pub(super) fn verdict(&self) -> Result<()> {
        let count = self.0.get();
        ensure!(count == 0, "{count} of the checks above");
        Ok(())
    }
}

/// Fails with the errors of all of these independent checks.
pub(super) fn all_pass(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors = results.into_iter().filter_map(Result::err);
    let errors = Vec::from_iter(errors.map(|it| format!("{it:#}")));
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// An acknowledged put or delete. The times are Unix milliseconds.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) region: usize,
    pub(super) key: String,
    pub(super) value: Option<String>,
    pub(super) sent_ms: u64,
    pub(super) acknowledged_ms: u64,
}

/// The writes that a recovery loses or reverses, by their times.
#[derive(Debug)]
pub(super) struct Loss {
    /// All writes outside these times must remain.
    pub(super) possible: Range<u64>,
    /// All writes within these times must be gone.
    pub(super) certain: Range<u64>,
    /// A region whose writes must all remain.
    pub(super) surviving_region: Option<usize>,
}

impl Loss {
    fn may_affect(&self, write: &Write) -> bool {
        self.surviving_region != Some(write.region)
            && self.possible.start <= write.acknowledged_ms + CLOCK_ERROR_MS
            && write.sent_ms.saturating_sub(CLOCK_ERROR_MS) < self.possible.end
    }

    fn must_affect(&self, write: &Write) -> bool {
        self.may_affect(write)
            && self.certain.start < write.sent_ms.saturating_sub(CLOCK_ERROR_MS)
            && write.acknowledged_ms + CLOCK_ERROR_MS < self.certain.end
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The rows before the first write.
    first: Rows,
    /// The writes to one key do not overlap, and are in order.
    pub(super) writes: Vec<Write>,
}

impl History {
    /// Returns the rows that result if no write is lost.
    pub(super) fn rows(&self) -> Rows {
        let mut rows = self.first.clone();
        for write in &self.writes {
            set(&mut rows, write.key.clone(), write.value.clone());
        }
        rows
    }

    /// Checks the rows after a loss, and continues the history from them. Returns the number of writes that had to be lost.
    pub(super) fn accept(&mut self, loss: &Loss, rows: Rows) -> Result<usize> {
        let written = self.writes.iter().map(|it| &it.key);
        for key in BTreeSet::from_iter(written.chain(self.first.keys()).chain(rows.keys())) {
            let writes = Vec::from_iter(self.writes.iter().filter(|it| it.key == *key));
            let mut allowed = vec![self.first.get(key)];
            for write in writes.iter().filter(|it| !loss.must_affect(it)) {
                if !loss.may_affect(write) {
                    allowed.clear();
                }
                allowed.push(write.value.as_ref());
            }
            let value = rows.get(key);
            ensure!(
                allowed.contains(&value),
                "VIOLATED loss_is_exact: {key} is {value:?} instead of one of {allowed:?}, after {writes:?} and {loss:?}"
            );
        }
        let lost = self.writes.iter().filter(|it| loss.must_affect(it)).count();
        ensure!(lost > 0, "the test has made no write within {loss:?}");
        self.restart(rows);
        Ok(lost)
    }

    /// Continues the history from these rows.
    pub(super) fn restart(&mut self, rows: Rows) {
        *self = History {
            first: rows,
            writes: Vec::new(),
        };
    }
}

/// Applies a put or a delete.
pub(super) fn set(rows: &mut Rows, key: String, value: Option<String>) {
    match value {
        Some(value) => rows.insert(key, value),
        None => rows.remove(&key),
    };
}

/// Checks that the holder `name` has exactly the expected rows.
pub(super) fn same_rows(property: &str, name: &str, expected: &Rows, actual: &Rows) -> Result<()> {
    let mut keys = BTreeSet::from_iter(expected.keys().chain(actual.keys()));
    keys.retain(|it| expected.get(*it) != actual.get(*it));
    let describe = |key: &&String| {
        let (actual, expected) = (actual.get(*key), expected.get(*key));
        format!("\n  {key} is {actual:?} instead of {expected:?}")
    };
    ensure!(
        keys.is_empty(),
        "VIOLATED {property}: {name} has {} differences:{}",
        keys.len(),
        String::from_iter(keys.iter().take(EXAMPLES).map(describe))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_check_fails_the_path_and_hides_no_other() {
        let violations = Violations::default();
        assert_eq!(violations.note("Compare", Ok(1)), Some(1));
        violations.verdict().unwrap();
        let failure = |name: &'static str| Err(anyhow::Error::msg(name));
        let both = all_pass([failure("first"), Ok(()), failure("second")]);
        assert_eq!(both.as_ref().unwrap_err().to_string(), "first\nsecond");
        assert_eq!(violations.note("Compare", both), None);
        violations.verdict().unwrap_err();
    }

    /// Region 0 writes the values `1` to `4` to one key, each at that second. Returns the values that `loss` allows.
    fn allowed(loss: &Loss) -> Vec<u64> {
        let is_allowed = |value: &u64| {
            let write = |region, key: &str, second: u64| Write {
                region,
                key: key.to_owned(),
                value: Some(second.to_string()),
                sent_ms: second * 1000,
                acknowledged_ms: second * 1000 + 10,
            };
            let mut writes = Vec::from_iter((1..=4).map(|it| write(0, "key", it)));
            writes.push(write(1, "lost", 3));
            let mut history = History {
                first: Rows::new(),
                writes,
            };
            let rows = Rows::from([("key".to_owned(), value.to_string())]);
            history.accept(loss, rows).is_ok()
        };
        (1..=4).filter(is_allowed).collect()
    }

    fn loss(possible: Range<u64>, certain: Range<u64>) -> Loss {
        Loss {
            possible,
            certain,
            surviving_region: None,
        }
    }

    #[test]
    fn history_allows_exactly_the_loss() {
        assert_eq!(allowed(&loss(2500..u64::MAX, 2500..u64::MAX)), [2]);
        assert_eq!(allowed(&loss(1500..u64::MAX, 2500..u64::MAX)), [1, 2]);
        assert_eq!(allowed(&loss(2005..u64::MAX, 2005..u64::MAX)), [1, 2]);
        assert_eq!(allowed(&loss(1500..3500, 1500..3500)), [4]);
        let others = Loss {
            surviving_region: Some(0),
            ..loss(1500..u64::MAX, 1500..u64::MAX)
        };
        assert_eq!(allowed(&others), [4]);
    }

    #[test]
    fn history_rejects_a_missing_write_from_before_the_loss() {
        assert!(allowed(&loss(3500..u64::MAX, 3500..u64::MAX)).is_empty());
    }
}
