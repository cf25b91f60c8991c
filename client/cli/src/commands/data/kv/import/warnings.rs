//! Warnings about input that was imported, but perhaps not as the user intended.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use hansa_client::Key;

/// How many different keys are remembered to detect overwrites. This many fit into a table of about 140 MB.
const KEYS_MAX: usize = 7_000_000;

/// How many overwrites a warning lists.
const EXAMPLES_MAX: usize = 10;

/// The kinds of warnings that the parsers give. Each kind is reported once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WarningKind {
    SkippedTitle,
    RemovedQuotes,
    JoinedLines,
    PaddedKey,
}

/// The warnings about one file. Clones share them, because the parser runs on its own thread.
#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(Arc<Mutex<BTreeMap<WarningKind, String>>>);

impl Warnings {
    /// Adds a warning, unless one of this kind exists.
    pub(super) fn add_once(&self, kind: WarningKind, message: impl FnOnce() -> String) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.entry(kind).or_insert_with(message);
    }

    pub(super) fn messages(&self) -> Vec<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().cloned().collect()
    }
}

/// Detects records that have the same key as an earlier record.
#[derive(Debug, Default)]
pub(super) struct Overwrites {
    hasher: RandomState,
    /// Maps the hash of each key to the line or entry number of the latest record with that key. A hash collision can only cause a
    /// wrong warning.
    latest: HashMap<u64, u64>,
    /// The line or entry number of the first record whose key was not remembered because `latest` had reached `KEYS_MAX`.
    full_at: Option<u64>,
    count: u64,
    /// The numbers of an earlier record and of the record that overwrites it.
    examples: Vec<(u64, u64)>,
}

impl Overwrites {
    pub(super) fn record(&mut self, number: u64, key: &Key) {
        let hash = self.hasher.hash_one(key);
        if let Some(latest) = self.latest.get_mut(&hash) {
            let earlier = std::mem::replace(latest, number);
            self.count += 1;
            if self.examples.len() < EXAMPLES_MAX {
                self.examples.push((earlier, number));
            }
        } else if self.latest.len() < KEYS_MAX {
            self.latest.insert(hash, number);
        } else {
            self.full_at.get_or_insert(number);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the warnings. `unit` is the word that precedes a record's number: "line" or "entry".
    pub(super) fn messages(&self, unit: &str) -> Vec<String> {
        let mut messages = Vec::new();
        if self.count > 0 {
            let describe =
                |(earlier, later): &(u64, u64)| format!("{unit} {later} overwrites {earlier}");
            let mut examples: Vec<String> = self.examples.iter().map(describe).collect();
            if self.count > EXAMPLES_MAX as u64 {
                examples.push(format!("and {} more", self.count - EXAMPLES_MAX as u64));
            }
            messages.push(format!(
                "some records have the same key, and a register keeps only the last one: {}; to \
                 keep them all, choose a unique --key or add --sort",
                examples.join(", ")
            ));
        }
        if let Some(number) = self.full_at {
            messages.push(format!(
                "keys that first occur in {unit} {number} or later were not checked for duplicates"
            ));
        }
        messages
    }
}
