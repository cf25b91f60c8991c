//! The staleness bound and the short deadline of a request. A line holds them in its `max_staleness_ms` and `deadline_ms` fields.

use std::time::Duration;

use super::Record;

const MAX_STALENESS: &str = "max_staleness_ms";
const DEADLINE: &str = "deadline_ms";

impl Record {
    /// Stores the bounds that the request has.
    pub fn set_bounds(&mut self, max_staleness: Option<Duration>, deadline: Option<Duration>) {
        for (field, bound) in [(MAX_STALENESS, max_staleness), (DEADLINE, deadline)] {
            if let Some(bound) = bound {
                let ms = bound.as_millis() as u64;
                self.extra.insert(field.to_owned(), ms.into());
            }
        }
    }

    /// Whether the request had a bound that a healthy region may be unable to meet.
    pub(crate) fn has_bounds(&self) -> bool {
        self.extra.contains_key(MAX_STALENESS) || self.extra.contains_key(DEADLINE)
    }
}
