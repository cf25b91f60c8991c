//! Compares the times of the changes in a backup with the requests and replies of the writes (R16).
//!
//! An acknowledged strong write is dated by its own log entry. If a disk loses that entry, another node logs the row's value later, and
//! states when the value took effect. A value has only one such time. If another write to the row takes effect before the first is logged,
//! the first write therefore counts at the time of the second.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::key::Row;
use hansa_consistency::limits::CLOCK_RESERVE_MS;
use hansa_consistency::request::{Answer, Applied, Command, Level, Refusal, Reply};

use super::backups::{Saved, SavedRows};
use super::history::{MARGIN_MS, true_ms};

/// A proposer that logs its own value within this time does not state an earlier time, in milliseconds. The core has the same limit.
const LOGGED_LATE_MS: u64 = 1000;

/// The writes that have reached a node.
#[derive(Debug, Default)]
pub(in crate::sim) struct Writes {
    /// The attempts to write each row, oldest first.
    attempts: BTreeMap<Row, Vec<Attempt>>,
    /// The replies with a known outcome, by operation number.
    outcomes: BTreeMap<u64, Outcome>,
}

#[derive(Debug)]
struct Attempt {
    number: u64,
    /// The true time of the request, in milliseconds since 1970.
    sent_ms: u64,
    /// The value of a put, which identifies the write.
    value: Option<Bytes>,
}

#[derive(Debug)]
struct Outcome {
    /// The true time of the reply, in milliseconds since 1970.
    at_ms: u64,
    /// The etag of an acknowledged strong write.
    version: Option<Bytes>,
}

impl Writes {
    /// Records a request.
    pub(in crate::sim) fn sent(&mut self, number: u64, command: &Command, now_us: u64) {
        let value = match command {
            Command::Atomic(_, parts) => {
                for part in parts {
                    self.sent(number, part, now_us);
                }
                return;
            }
            // A transaction counts from its start, so its client records the writes.
            Command::Intent(..) => return,
            Command::Put(_, value) => Some(value.clone()),
            Command::CompareAndSet(_, _, value) => value.clone(),
            _ => None,
        };
        if let Some(row) = command.row().filter(|_| !command.is_read()) {
            self.attempted(number, row, value, now_us);
        }
    }

    /// Records a write to one row.
    pub(in crate::sim) fn attempted(
        &mut self,
        number: u64,
        row: &Row,
        value: Option<Bytes>,
        now_us: u64,
    ) {
        let sent_ms = true_ms(now_us);
        let attempts = self.attempts.entry(row.clone()).or_default();
        attempts.push(Attempt {
            number,
            sent_ms,
            value,
        });
    }

    /// Records a reply.
    pub(in crate::sim) fn answered(
        &mut self,
        number: u64,
        result: &Result<Reply, Refusal>,
        now_us: u64,
    ) {
        let version = match result {
            Ok(reply) => match &reply.answer {
                Answer::Written { etag, .. } if reply.level == Level::Strong => Some(etag.clone()),
                _ => None,
            },
            Err(refusal) if refusal.applied == Applied::No => None,
            Err(_) => return,
        };
        let at_ms = true_ms(now_us);
        self.outcomes.insert(number, Outcome { at_ms, version });
    }

    /// Describes a change that counts before it was sent. A change without a known value is compared with the first write to its row.
    /// Clocks are off by at most `error_ms`.
    pub(super) fn dated_early(&self, backup: &SavedRows, error_ms: u64) -> Option<String> {
        backup.iter().find_map(|(row, changes)| {
            let attempts = self.attempts.get(row)?;
            changes.iter().find_map(|saved| {
                let value = saved.change.state.bytes();
                let own = attempts
                    .iter()
                    .find(|it| value.is_some() && it.value.as_ref() == value);
                let sent_ms = own.or(attempts.first())?.sent_ms;
                let counts_ms = saved.change.logged.ms();
                (counts_ms + error_ms + MARGIN_MS < sent_ms).then(|| {
                    format!(
                        "R16: {saved:?} counts {} ms before it was sent",
                        sent_ms - counts_ms
                    )
                })
            })
        })
    }

    /// Describes a strong write to a register that counts after its acknowledgment. The backup must have read all logs to their ends.
    pub(super) fn dated_late(&self, backup: &SavedRows, error_ms: u64) -> Option<String> {
        backup.iter().find_map(|(row, changes)| {
            let attempts = self.attempts.get(row)?;
            let mut outcomes = attempts
                .iter()
                .filter_map(|it| self.outcomes.get(&it.number));
            outcomes.find_map(|it| self.late_write(it, attempts, changes, error_ms))
        })
    }

    /// Checks one write, given all attempts to write its row and all changes of that row.
    fn late_write(
        &self,
        outcome: &Outcome,
        attempts: &[Attempt],
        changes: &[Saved],
        error_ms: u64,
    ) -> Option<String> {
        let version = outcome.version.as_ref()?;
        let registers = changes
            .iter()
            .filter(|it| it.change.state.stamp().is_some());
        let (newer, older): (Vec<&Saved>, Vec<&Saved>) =
            registers.partition(|it| it.change.state.etag() >= *version);
        let first = newer.into_iter().min_by_key(|it| it.change.logged)?;
        // An older write takes effect at a replica when its entry arrives, and the entry may have been logged late.
        let entries = older
            .iter()
            .map(|it| it.entry)
            .filter(|it| *it <= first.entry);
        let mut due_ms = entries.map(|it| it.ms()).fold(outcome.at_ms, u64::max);
        let logged_ms = first.entry.ms() + error_ms + MARGIN_MS;
        for other in attempts.iter().filter(|it| it.sent_ms <= logged_ms) {
            // A write with an unknown outcome can take effect at any time.
            due_ms = due_ms.max(self.outcomes.get(&other.number)?.at_ms);
        }
        // A restart can advance a hybrid clock by its reserve before the simulator has seen that clock.
        let counts_ms = first.change.logged.ms();
        (counts_ms > due_ms + error_ms + CLOCK_RESERVE_MS + LOGGED_LATE_MS).then(|| {
            format!(
                "R16: the strong write {version:?} counts {} ms after its acknowledgment, in {first:?}",
                counts_ms - outcome.at_ms
            )
        })
    }
}
