//! Scans with bounds, an order or a limit. A line holds them in its `range` field, and the order of the returned rows in
//! its `returned` field.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Record;

const RANGE: &str = "range";
const RETURNED: &str = "returned";

/// The range of a scan of one partition key. The bounds are sort keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScanRange {
    /// The inclusive lower bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gte: Option<String>,
    /// The exclusive lower bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gt: Option<String>,
    /// The inclusive upper bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lte: Option<String>,
    /// The exclusive upper bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lt: Option<String>,
    /// Whether the scan starts at the upper bound.
    pub descending: bool,
    /// The maximum number of rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

impl ScanRange {
    /// Whether the sort key of `KEYSPACE/KEY/SORT` is within the bounds.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        let sort = key.splitn(3, '/').nth(2).unwrap_or_default();
        self.gte.as_deref().is_none_or(|bound| sort >= bound)
            && self.gt.as_deref().is_none_or(|bound| sort > bound)
            && self.lte.as_deref().is_none_or(|bound| sort <= bound)
            && self.lt.as_deref().is_none_or(|bound| sort < bound)
    }

    /// Whether the scan must return `key` before `other`.
    #[must_use]
    pub fn precedes(&self, key: &str, other: &str) -> bool {
        if self.descending {
            key > other
        } else {
            key < other
        }
    }
}

impl Record {
    /// The range of a scan, if it has a well-formed one.
    #[must_use]
    pub fn range(&self) -> Option<ScanRange> {
        ScanRange::deserialize(self.extra.get(RANGE)?).ok()
    }

    /// Stores the range of a scan, given as JSON.
    pub(crate) fn set_range(&mut self, range: serde_json::Value) {
        self.extra.insert(RANGE.to_owned(), range);
    }

    /// Whether the line has a `range` field, even a malformed one.
    pub(crate) fn has_range(&self) -> bool {
        self.extra.contains_key(RANGE)
    }

    /// The keys that a scan with a range returned, in the order in which it returned them.
    #[must_use]
    pub fn returned(&self) -> Vec<&str> {
        let keys = self.extra.get(RETURNED).and_then(|it| it.as_array());
        keys.into_iter()
            .flatten()
            .filter_map(|it| it.as_str())
            .collect()
    }

    /// Stores the keys that a scan with a range returned.
    pub fn set_returned(&mut self, keys: &[String]) {
        self.extra.insert(RETURNED.to_owned(), json!(keys));
    }

    /// Whether a scan's range would have included this row if the row had existed. A scan that reached its limit reveals nothing
    /// about the rows after its last one.
    pub(crate) fn range_covers(&self, key: &str) -> bool {
        let Some(range) = self.range() else {
            return true;
        };
        let returned = self.returned();
        let is_cut = range.limit.is_some_and(|limit| returned.len() >= limit);
        let is_reached = |last: &&str| !range.precedes(last, key);
        range.contains(key) && (!is_cut || returned.last().is_some_and(is_reached))
    }
}
