//! Detects rows that have the same key as an earlier row.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use hansa_client::Key;

/// How many different keys are remembered. This many fit into a table of about 140 MB.
const KEYS_MAX: usize = 7_000_000;

/// How many overwrites the warning lists.
const EXAMPLES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Overwrites {
    hasher: RandomState,
    rows: u64,
    /// The number of the latest row for each key's hash. A collision can only cause a wrong warning.
    latest: HashMap<u64, u64>,
    /// The number of the first row whose key was not remembered.
    full_at: Option<u64>,
    count: usize,
    examples: Vec<String>,
}

impl Overwrites {
    /// Records the key of the next row.
    pub(super) fn record(&mut self, key: &Key) {
        self.rows += 1;
        let (row, hash) = (self.rows, self.hasher.hash_one(key));
        if let Some(latest) = self.latest.get_mut(&hash) {
            let earlier = std::mem::replace(latest, row);
            self.count += 1;
            if self.examples.len() < EXAMPLES_MAX {
                self.examples
                    .push(format!("row {row} overwrites {earlier}"));
            }
        } else if self.latest.len() < KEYS_MAX {
            self.latest.insert(hash, row);
        } else {
            self.full_at.get_or_insert(row);
        }
    }

    pub(super) fn into_warnings(mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.count > EXAMPLES_MAX {
            self.examples
                .push(format!("and {} more", self.count - EXAMPLES_MAX));
        }
        if self.count > 0 {
            warnings.push(format!(
                "some rows have the same key, and a register keeps only the last one: {}; to keep \
                 them all, choose a unique --key or add --sort",
                self.examples.join(", ")
            ));
        }
        if let Some(row) = self.full_at {
            warnings.push(format!(
                "keys that first occur in row {row} or later were not checked for duplicates"
            ));
        }
        warnings
    }
}
