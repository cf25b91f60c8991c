//! The record of a transaction run, which all clients share.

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
    /// The periods from the loss of a disk until its node had caught up.
    pub(super) disk_losses: Mutex<Vec<Range<Duration>>>,
}

impl Log {
    pub(super) fn new() -> Log {
        Log {
            began: Instant::now(),
            began_at: SystemTime::now(),
            history: Mutex::default(),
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

    /// Fails if the history has an anomaly.
    pub(super) fn check(&self) -> Result<()> {
        let history = self.history();
        let found = Vec::from_iter(history.check().iter().map(|it| it.render(&history)));
        ensure!(found.is_empty(), "VIOLATED {}", found.join("\nVIOLATED "));
        Ok(())
    }

    /// Counts the transactions from this position on.
    pub(super) fn summary(&self, first: usize) -> String {
        let history = self.history();
        let count = |is_counted: &dyn Fn(&Transaction) -> bool| {
            history.transactions[first..]
                .iter()
                .filter(|it| is_counted(it))
                .count()
        };
        let commits = |kind| count(&|it| it.outcome == Outcome::Ok && Kind::of(&it.body) == kind);
        format!(
            "{:>3} appends {:>3} transfers {:>3} snapshots {:>3} others ({:>2} replayed) {:>3} failed {:>2} unknown",
            commits(Kind::Append),
            commits(Kind::Transfer),
            commits(Kind::Snapshot),
            commits(Kind::Other),
            count(&|it| it.note == REPLAYED),
            count(&|it| it.outcome == Outcome::Fail),
            count(&|it| it.outcome == Outcome::Unknown)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A transaction that appends and has several keys.
    Append,
    Transfer,
    Snapshot,
    Other,
}

impl Kind {
    /// The kinds that must keep committing, in order of their numbers.
    pub(super) const CHECKED: [Kind; 3] = [Kind::Append, Kind::Transfer, Kind::Snapshot];

    pub(super) fn of(body: &Body) -> Kind {
        match body {
            Body::Lists(keys) if keys.len() > 1 && keys.iter().any(|it| it.append.is_some()) => {
                Kind::Append
            }
            Body::Lists(_) => Kind::Other,
            Body::Transfer(_) => Kind::Transfer,
            Body::Snapshot { .. } => Kind::Snapshot,
        }
    }
}
