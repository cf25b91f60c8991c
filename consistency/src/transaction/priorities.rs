//! Keeps the priority of a request that has run out of time, for its retry. Only speed and fairness depend on this file.
//!
//! A deadline may allow only a few round trips. If each retry started at the end of a row's queue, it would spend them waiting for an
//! older request that is about to give up too, and no request would commit.

use std::collections::BTreeMap;

use super::Priority;
use crate::key::Row;

/// The priorities that one table remembers. It forgets all of them when there are more.
const PRIORITIES_MAX: usize = 1024;

/// The turns that can be wasted with one priority. A transaction that can never commit must not stay ahead of all others.
const WASTED_TURNS_MAX: u32 = 3;

/// A priority that passes from one request to the next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeptPriority {
    pub(crate) priority: Priority,
    /// The number of groups that have failed with this priority although no older transaction was waiting.
    pub(crate) wasted_turns: u32,
}

/// The priorities that requests have left, by the hash of a row.
#[derive(Debug, Default)]
pub(crate) struct KeptPriorities(BTreeMap<u64, KeptPriority>);

impl KeptPriorities {
    /// Leaves a priority to the next request that writes this row, unless it has wasted too many turns or the row has an older one.
    pub(crate) fn keep(&mut self, row: &Row, kept: KeptPriority) {
        if self.0.len() >= PRIORITIES_MAX {
            self.0.clear();
        }
        if kept.wasted_turns <= WASTED_TURNS_MAX {
            let oldest = self.0.entry(hash(row)).or_insert(kept);
            *oldest = kept.min(*oldest);
        }
    }

    /// Removes the priorities of these rows, and returns the oldest.
    pub(crate) fn take(&mut self, rows: &[Row]) -> Option<KeptPriority> {
        if self.0.is_empty() {
            return None;
        }
        rows.iter().filter_map(|it| self.0.remove(&hash(it))).min()
    }
}

fn hash(row: &Row) -> u64 {
    xxhash_rust::xxh3::xxh3_64(row.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Hlc;
    use crate::key::KeyspaceId;

    fn row(number: usize) -> Row {
        Row::new(KeyspaceId(1), 1, &number.to_be_bytes(), b"", None).unwrap()
    }

    fn priority(since: u64, wasted_turns: u32) -> KeptPriority {
        let priority = Priority {
            since: Hlc(since),
            number: 0,
        };
        KeptPriority {
            priority,
            wasted_turns,
        }
    }

    #[test]
    fn a_request_takes_the_oldest_priority_that_may_have_another_turn() {
        let (mut kept, rows) = (KeptPriorities::default(), [row(0), row(1), row(2)]);
        kept.keep(&rows[0], priority(7, 1));
        kept.keep(&rows[1], priority(5, WASTED_TURNS_MAX));
        kept.keep(&rows[1], priority(6, 0));
        kept.keep(&rows[2], priority(3, WASTED_TURNS_MAX + 1));
        assert!(kept.take(&[row(3)]).is_none());
        assert_eq!(kept.take(&rows).unwrap().priority.since, Hlc(5));
        assert!(kept.take(&rows).is_none());
    }

    #[test]
    fn priorities_that_no_request_takes_do_not_accumulate() {
        let mut kept = KeptPriorities::default();
        for number in 0..10 * PRIORITIES_MAX {
            kept.keep(&row(number), priority(1, 1));
            assert!(kept.0.len() <= PRIORITIES_MAX);
        }
    }
}
