//! Findings that do not stop the import, because every record is stored as the file has it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The kinds of warnings that the parsers give. Each kind is reported once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WarningKind {
    SkippedTitle,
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
