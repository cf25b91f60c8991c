//! The record of writes, and the properties of readers and stores. Each check is a pure function of what the clients recorded.
//!
//! Every write has its own key, so a key identifies a change.

use std::collections::BTreeSet;
use std::ops::Range;

/// A reader receives every write that must survive.
const NO_MISSING_CHANGE: &str = "no_missing_change";
/// A reader receives only writes that may have been applied.
const NO_PHANTOM_CHANGE: &str = "no_phantom_change";
/// A reader does not end, and it reaches the newest write.
const READERS_ADVANCE: &str = "readers_advance";
/// A restored backup has every write that all replicas had before the backup began.
pub(super) const BACKUP_IS_COMPLETE: &str = "backup_is_complete";
/// The stored rows agree with every reply: an acknowledged write exists, and a write that was not applied does not.
pub(super) const OUTCOMES_ARE_TRUE: &str = "outcomes_are_true";
/// A token can be revoked, and no node accepts it afterward.
pub(super) const TOKEN_STAYS_REVOKED: &str = "token_stays_revoked";
/// Restricted data is not stored or served outside its regions.
pub(super) const DATA_STAYS_HOME: &str = "data_stays_home";

/// The number of examples that a violation shows.
const EXAMPLES: usize = 5;

/// A property that does not hold.
#[derive(Debug, thiserror::Error)]
#[error("VIOLATED {property}: {evidence}")]
pub(super) struct Violation {
    pub(super) property: &'static str,
    pub(super) evidence: String,
}

fn violated(property: &'static str, evidence: String) -> Result<(), Violation> {
    Err(Violation { property, evidence })
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The write is in flight, or it failed and may have been applied.
    Unknown,
    /// The write failed with this reason and was not applied.
    Rejected(String),
    /// The write was acknowledged, and its receipt lists these regions as durable.
    Stored(Vec<String>),
}

/// One write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) keyspace: &'static str,
    pub(super) key: String,
    pub(super) strong: bool,
    pub(super) outcome: Outcome,
}

/// A destroyed disk.
#[derive(Clone, Debug)]
pub(super) struct DiskLoss {
    pub(super) region: String,
    /// The indexes of the writes that began before the loss and were not yet known to be replicated.
    pub(super) writes: Range<usize>,
}

/// The writes and disk losses of a run.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// All writes, in the order in which they began.
    pub(super) writes: Vec<Write>,
    pub(super) losses: Vec<DiskLoss>,
    /// The number of writes that preceded the step that created the backup.
    pub(super) backed_up: usize,
}

/// Selects the writes that a reader must receive.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) keyspace: &'static str,
    pub(super) strong_only: bool,
    /// Indexes into [`Record::writes`].
    pub(super) writes: Range<usize>,
}

/// The changes and errors that a reader has received.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) keys: BTreeSet<String>,
    /// The nodes that the last page was waiting for.
    pub(super) waits_for: Vec<String>,
    pub(super) last_error: Option<String>,
    /// Whether the last error was permanent.
    pub(super) has_ended: bool,
}

/// A node's response to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Served,
    Denied,
    /// The read failed with this error, which says nothing about permissions.
    Failed(String),
}

impl Record {
    /// Records a write before it is sent, because a reader can receive it before the reply arrives. Returns its index.
    pub(super) fn begin(&mut self, keyspace: &'static str, key: &str, strong: bool) -> usize {
        self.writes.push(Write {
            keyspace,
            key: key.to_owned(),
            strong,
            outcome: Outcome::Unknown,
        });
        self.writes.len() - 1
    }

    pub(super) fn listing(&self) -> String {
        self.writes.iter().map(|it| format!("{it:?}\n")).collect()
    }

    /// Returns whether a write was acknowledged and its receipt does not allow it to be lost with a destroyed disk.
    fn must_survive(&self, index: usize, write: &Write) -> bool {
        let Outcome::Stored(regions) = &write.outcome else {
            return false;
        };
        let destroys = |loss: &DiskLoss| {
            loss.writes.contains(&index)
                && matches!(regions.as_slice(), [only] if *only == loss.region)
        };
        write.strong || !self.losses.iter().any(destroys)
    }

    fn required(&self, scope: &Scope) -> Vec<&Write> {
        let mut required = Vec::new();
        for (index, write) in self.writes.iter().enumerate() {
            if scope.writes.contains(&index)
                && write.keyspace == scope.keyspace
                && (write.strong || !scope.strong_only)
                && self.must_survive(index, write)
            {
                required.push(write);
            }
        }
        required
    }
}

/// Describes the required writes whose keys are missing. Returns `None` if none is missing.
fn missing(required: &[&Write], keys: &BTreeSet<String>) -> Option<String> {
    let missing: Vec<_> = required
        .iter()
        .filter(|it| !keys.contains(&it.key))
        .collect();
    let examples = &missing[..missing.len().min(EXAMPLES)];
    let (count, total) = (missing.len(), required.len());
    (count > 0).then(|| format!("lacks {count} of {total} writes, starting with {examples:?}"))
}

fn no_phantom(
    record: &Record,
    name: &str,
    keyspace: &str,
    keys: &BTreeSet<String>,
) -> Result<(), Violation> {
    let possible: BTreeSet<&str> = record
        .writes
        .iter()
        .filter(|it| it.keyspace == keyspace && !matches!(it.outcome, Outcome::Rejected(_)))
        .map(|it| it.key.as_str())
        .collect();
    match keys.iter().find(|key| !possible.contains(key.as_str())) {
        Some(key) => violated(
            NO_PHANTOM_CHANGE,
            format!("{name} has the key {key}, whose write was rejected or never sent"),
        ),
        None => Ok(()),
    }
}

/// Checks that a reader is running and has received exactly the writes that it should.
pub(super) fn reader(
    record: &Record,
    name: &str,
    scope: &Scope,
    progress: &Progress,
) -> Result<(), Violation> {
    no_phantom(record, name, scope.keyspace, &progress.keys)?;
    let error = progress.last_error.as_deref().unwrap_or("none");
    if progress.has_ended {
        return violated(READERS_ADVANCE, format!("{name} ended with {error}"));
    }
    let required = record.required(scope);
    let Some(missing) = missing(&required, &progress.keys) else {
        return Ok(());
    };
    let has_newest = required
        .last()
        .is_some_and(|it| progress.keys.contains(&it.key));
    let property = match has_newest {
        true => NO_MISSING_CHANGE,
        false => READERS_ADVANCE,
    };
    let waits_for = &progress.waits_for;
    violated(
        property,
        format!("{name} {missing}; it waits for {waits_for:?}; its last error: {error}"),
    )
}

/// Checks the keys that a region stores, or that were restored from the backup.
pub(super) fn has_writes(
    property: &'static str,
    name: &str,
    record: &Record,
    scope: &Scope,
    keys: &BTreeSet<String>,
) -> Result<(), Violation> {
    no_phantom(record, name, scope.keyspace, keys)?;
    match missing(&record.required(scope), keys) {
        Some(missing) => violated(property, format!("{name} {missing}")),
        None => Ok(()),
    }
}

/// Checks that every node denied a forbidden read. Each answer is paired with the name of its node.
pub(super) fn denied(
    property: &'static str,
    read: &str,
    answers: &[(String, Answer)],
) -> Result<(), Violation> {
    let others: Vec<_> = answers
        .iter()
        .filter(|it| it.1 != Answer::Denied)
        .take(EXAMPLES)
        .collect();
    match others.is_empty() {
        true => Ok(()),
        false => violated(property, format!("{read} was not denied: {others:?}")),
    }
}

#[cfg(test)]
mod tests;
