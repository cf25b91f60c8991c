//! Keeps the priority of a group that has run out of time on a slow link. Only speed and fairness depend on this file.
//!
//! A deadline then allows only a few round trips. If each retry started at the end of a row's queue, it would spend them waiting for an
//! older request that is about to give up too, and no request would commit.

use std::collections::BTreeMap;

use super::Priority;
use crate::key::Row;

/// The places that a lane remembers. It forgets all of them when there are more.
const PLACES_MAX: usize = 1024;

/// The further groups that can use one priority. A transaction that can never commit must not stay ahead of all others.
const HEIRS_MAX: u32 = 3;

/// A group's place in the queues of its rows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) priority: Priority,
    /// The number of groups that have failed with this priority.
    pub(super) failures: u32,
}

/// The places that failed groups have left, by the hash of a row.
#[derive(Debug, Default)]
pub(super) struct KeptPlaces(BTreeMap<u64, Place>);

impl KeptPlaces {
    /// Leaves a place to the next group that writes this row, unless it has had all of its heirs.
    pub(super) fn keep(&mut self, row: &Row, place: Place) {
        if self.0.len() >= PLACES_MAX {
            self.0.clear();
        }
        if place.failures <= HEIRS_MAX {
            self.0.insert(hash(row), place);
        }
    }

    /// Removes the places on these rows, and returns the first in the queue.
    pub(super) fn take(&mut self, rows: &[Row]) -> Option<Place> {
        if self.0.is_empty() {
            return None;
        }
        let places = rows.iter().filter_map(|it| self.0.remove(&hash(it)));
        places.min_by_key(|it| it.priority)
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

    fn place(since: u64, failures: u32) -> Place {
        let priority = Priority {
            since: Hlc(since),
            number: 0,
        };
        Place { priority, failures }
    }

    #[test]
    fn a_group_takes_the_oldest_place_that_may_have_another_heir() {
        let (mut kept, rows) = (KeptPlaces::default(), [row(0), row(1), row(2)]);
        kept.keep(&rows[0], place(7, 1));
        kept.keep(&rows[1], place(5, HEIRS_MAX));
        kept.keep(&rows[2], place(3, HEIRS_MAX + 1));
        assert!(kept.take(&[row(3)]).is_none());
        assert_eq!(kept.take(&rows).unwrap().priority.since, Hlc(5));
        assert!(kept.take(&rows).is_none());
    }

    #[test]
    fn places_that_no_group_takes_do_not_accumulate() {
        let mut kept = KeptPlaces::default();
        for number in 0..10 * PLACES_MAX {
            kept.keep(&row(number), place(1, 1));
            assert!(kept.0.len() <= PLACES_MAX);
        }
    }
}
