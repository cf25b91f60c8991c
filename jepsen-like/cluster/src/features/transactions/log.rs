//! The record of a transaction run, which all clients share.

use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use hansa_jepsen_check::transactions::{Body, History, Outcome, Transaction};

use crate::features::clients::lock;

/// The note of a transaction whose reply was the recorded outcome of an earlier call.
pub(super) const REPLAYED: &str = "replayed";

pub(super) struct Log {
    began: Instant,
    pub(super) began_at: SystemTime,
    history: Mutex<History>,
    /// The first reply that no fault explains.
    unexpected: Mutex<Option<String>>,
    /// The periods from the loss of a disk until its node had caught up.
    pub(super) disk_losses: Mutex<Vec<Range<Duration>>>,
}

impl Log {
    pub(super) fn new() -> Log {
        Log {
            began: Instant::now(),
            began_at: SystemTime::now(),
            history: Mutex::default(),
            unexpected: Mutex::default(),
            disk_losses: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Returns the number of transactions that have begun.
    pub(super) fn begun(&self) -> usize {
        self.history().transactions.len()
    }

    /// Records a transaction before it is sent, so that the history can be checked at any time. Returns its position.
    pub(super) fn begin(&self, client: u64, body: Body) -> usize {
        let (mut history, now) = (self.history(), self.now().as_nanos() as u64);
        history.transactions.push(Transaction {
            client,
            invoke_ns: now,
            complete_ns: now,
            outcome: Outcome::Unknown,
            body,
            note: String::new(),
        });
        history.transactions.len() - 1
    }

    pub(super) fn complete(&self, position: usize, outcome: Outcome, body: Body, note: String) {
        let mut history = self.history();
        let transaction = &mut history.transactions[position];
        transaction.complete_ns = self.now().as_nanos() as u64;
        (transaction.outcome, transaction.body, transaction.note) = (outcome, body, note);
    }

    pub(super) fn report_unexpected(&self, evidence: String) {
        lock(&self.unexpected).get_or_insert(evidence);
    }

    /// Fails if the history has an anomaly, or a client has received an unexpected reply.
    pub(super) fn check(&self) -> Result<()> {
        let history = self.history();
        let mut found: Vec<String> = history
            .check()
            .iter()
            .map(|it| it.render(&history))
            .collect();
        found.extend(
            lock(&self.unexpected)
                .iter()
                .map(|it| format!("replies_are_expected: {it}")),
        );
        ensure!(found.is_empty(), "VIOLATED {}", found.join("\nVIOLATED "));
        Ok(())
    }

    /// Counts the completed transactions from this position on.
    pub(super) fn counts(&self, first: usize) -> Counts {
        let mut counts = Counts::default();
        for it in &self.history().transactions[first..] {
            let appends = it.accesses().iter().any(|it| it.append.is_some());
            counts.replayed += usize::from(it.note == REPLAYED);
            match (it.outcome, &it.body) {
                (Outcome::Unknown, _) => {
                    counts.unknown += usize::from(it.complete_ns > it.invoke_ns)
                }
                (Outcome::Fail, _) => counts.failed += 1,
                (_, Body::Lists(keys)) if appends && keys.len() > 1 => counts.appends += 1,
                (_, Body::Transfer(_)) => counts.transfers += 1,
                (_, Body::Snapshot { balances, .. }) if !balances.is_empty() => {
                    counts.snapshots += 1
                }
                _ => counts.others += 1,
            }
        }
        counts
    }
}

/// The numbers of commits by kind, and of other outcomes.
#[derive(Default)]
pub(super) struct Counts {
    /// Transactions that append and have several keys.
    appends: usize,
    transfers: usize,
    snapshots: usize,
    others: usize,
    replayed: usize,
    failed: usize,
    unknown: usize,
}

impl Counts {
    /// Returns the number of commits of the rarest kind.
    pub(super) fn fewest_commits(&self) -> usize {
        self.appends.min(self.transfers).min(self.snapshots)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>3} appends {:>3} transfers {:>3} snapshots {:>3} others ({:>2} replayed) {:>3} failed {:>2} unknown",
            self.appends,
            self.transfers,
            self.snapshots,
            self.others,
            self.replayed,
            self.failed,
            self.unknown
        )
    }
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::transactions::{Access, BankWorkload};

    use super::*;

    #[test]
    fn log_counts_progress_only_if_every_kind_has_committed_since_a_position() {
        let log = Log::new();
        let record = |outcome, body: &Body| {
            log.complete(
                log.begin(0, body.clone()),
                outcome,
                body.clone(),
                String::new(),
            );
        };
        let append = |key| Access {
            key,
            append: Some(1),
            read: None,
        };
        record(Outcome::Ok, &Body::Lists(vec![append(0), append(1)]));
        record(
            Outcome::Ok,
            &Body::Snapshot {
                total: 1,
                balances: vec![1],
            },
        );
        let transfer = Body::Transfer(BankWorkload::new(1, 2).transfer());
        record(Outcome::Fail, &transfer);
        record(Outcome::Unknown, &transfer);
        assert_eq!(log.counts(0).fewest_commits(), 0);
        record(Outcome::Ok, &transfer);
        assert_eq!(log.counts(0).fewest_commits(), 1);
        assert_eq!(log.counts(1).fewest_commits(), 0);
    }
}
