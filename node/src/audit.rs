//! The audit log: a tamper-evident record of the actions of each user. A node writes the log only if it runs with certificates. The log
//! contains no keys or values.
//!
//! Requests are counted and the counts are written periodically, so the log grows with the number of users and not with load. An
//! operator's change gets two lines of its own. The first is durable before the change is made, and the second is durable before
//! the change is acknowledged.
//!
//! Each line contains the hash of the previous line, and nodes record the newest hashes of each other's logs.
//! Verification can therefore detect a log that was modified or truncated. `service/security/audited.rs` decides which
//! events are logged.
//!
//! # Reading order
//!
//! 1. `audit/line.rs`: the format of a line and its hash.
//! 2. `audit/files.rs`: the log's files and their rotation.
//! 3. `audit/subject.rs`: the operation and the table of a DynamoDB request.
//! 4. This file: the writer.
//! 5. `audit/verify.rs`: verification.

mod files;
mod line;
pub(crate) mod subject;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hansa_consistency::key::{KeyspaceId, NodeId, RegionId};

use self::files::Files;
pub use self::line::timestamp;
pub(crate) use self::line::{Event, Head};
use self::subject::AuditSubject;
pub use self::verify::{Summary, Verdict, verify};
use crate::limits::{
    AUDIT_COUNTS_MAX, AUDIT_FILE_BYTES, AUDIT_MISSING_TABLES_MAX, AUDIT_TABLE_COUNTS_MAX,
};
use crate::lock::lock;
use crate::metrics::Metrics;
use crate::settings::LiveNames;

/// The log's folder in the data directory.
const FOLDER: &str = "audit";

/// A call as the log records it. No field contains text that a client chose, except for the validated name of a table.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Call {
    pub(crate) who: Arc<str>,
    /// The user's purpose in the access rules.
    pub(crate) purpose: Option<Arc<str>>,
    pub(crate) from: RegionId,
    pub(crate) did: &'static str,
    pub(crate) keyspace: Option<KeyspaceId>,
    pub(crate) subject: Option<AuditSubject>,
    /// `ok`, the reason for an error, or `begun` for the line that is written before an operator's change.
    pub(crate) outcome: &'static str,
}

/// The audit log of one node.
pub(crate) struct Audit {
    names: LiveNames,
    metrics: Arc<Metrics>,
    folder: PathBuf,
    /// The counts of calls that are not written yet. Once the map has `AUDIT_COUNTS_MAX` entries, further kinds of call are counted under
    /// `None`.
    counts: Mutex<HashMap<Option<Call>, u64>>,
    /// The entries of `counts` that name a table that does not exist. It changes only while `counts` is locked.
    missing_tables: AtomicUsize,
    files: Mutex<Files>,
    /// The number and hash of the newest durable line. It has its own lock, so that reading it never waits for the disk.
    head: Mutex<Head>,
}

impl Audit {
    /// Creates the log for this data directory. Does not access any file, so a node whose log is not writable still serves data.
    pub(crate) fn new(dir: &Path, names: LiveNames, node: NodeId, metrics: Arc<Metrics>) -> Audit {
        let folder = dir.join(FOLDER);
        let files = Files::new(
            folder.clone(),
            names.get().node_name(node),
            AUDIT_FILE_BYTES,
        );
        Audit {
            names,
            metrics,
            folder,
            counts: Mutex::default(),
            missing_tables: AtomicUsize::new(0),
            files: Mutex::new(files),
            head: Mutex::default(),
        }
    }

    /// Counts a call.
    pub(crate) fn count(&self, call: Call) {
        self.add(Some(call), 1);
    }

    fn add(&self, mut call: Option<Call>, count: u64) {
        let mut counts = lock(&self.counts);
        if let Some(total) = counts.get_mut(&call) {
            *total += count;
            return;
        }
        if let Some(subject) = call.as_mut().and_then(|it| it.subject.as_mut())
            && (counts.len() >= AUDIT_TABLE_COUNTS_MAX
                || (subject.is_missing
                    && self.missing_tables.fetch_add(1, Ordering::Relaxed)
                        >= AUDIT_MISSING_TABLES_MAX))
        {
            *subject = AuditSubject::new(subject.operation);
        }
        let has_room = counts.len() < AUDIT_COUNTS_MAX || counts.contains_key(&call);
        *counts.entry(call.filter(|_| has_room)).or_default() += count;
    }

    /// Converts a call to an event, with names instead of IDs.
    pub(crate) fn event(&self, call: &Call) -> Event {
        let (names, subject) = (self.names.get(), call.subject.as_ref());
        Event {
            who: Some(call.who.to_string()),
            purpose: call.purpose.as_deref().map(str::to_owned),
            from: Some(names.region_name(call.from).to_owned()),
            keyspace: call.keyspace.map(|it| names.keyspace_name(it).to_owned()),
            operation: subject.map(|it| it.operation.to_owned()),
            table: subject
                .and_then(|it| it.table.as_deref())
                .map(str::to_owned),
            outcome: Some(call.outcome.to_owned()),
            ..Event::new(call.did, None)
        }
    }

    /// Writes the pending counts and then `events`, and blocks until they are durable.
    ///
    /// # Errors
    /// If the disk fails. The counts are kept for the next call.
    pub(crate) fn write(&self, events: Vec<Event>) -> io::Result<()> {
        let mut files = lock(&self.files);
        let counts = {
            let mut counts = lock(&self.counts);
            self.missing_tables.store(0, Ordering::Relaxed);
            std::mem::take(&mut *counts)
        };
        let counted = counts.iter().map(|(call, count)| Event {
            count: Some(*count),
            ..call
                .as_ref()
                .map_or_else(|| Event::new("others", None), |it| self.event(it))
        });
        let all: Vec<Event> = counted.chain(events).collect();
        if all.is_empty() {
            return Ok(());
        }
        match files.append(all) {
            Ok(head) => {
                *lock(&self.head) = head;
                Ok(())
            }
            Err(error) => {
                tracing::error!(%error, folder = %self.folder.display(), "cannot write the audit log; administrative \
                    requests are rejected until it is writable again");
                self.metrics.security.audit_failures.inc();
                for (call, count) in counts {
                    self.add(call, count);
                }
                Err(error)
            }
        }
    }

    /// The number and hash of the newest durable line.
    pub(crate) fn head(&self) -> Head {
        lock(&self.head).clone()
    }

    /// Reads a page of the log, starting at a file number and an offset. Also returns the start of the next page. Blocks.
    pub(crate) fn page(&self, from: (u64, u64)) -> io::Result<(Vec<u8>, (u64, u64))> {
        let _no_half_lines = lock(&self.files);
        files::page(&self.folder, from)
    }
}
