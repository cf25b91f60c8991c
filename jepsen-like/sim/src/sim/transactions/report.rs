//! The results of runs with transactions. A core that never commits or recovers would pass the safety checks, so events are counted.

use std::collections::BTreeMap;
use std::fmt;

use hansa_jepsen_check::transactions::History;

/// The number of runs from which the counts must reach their minimums. Faults can dominate fewer runs.
const JUDGED_FROM_RUNS: u64 = 20;

/// The smallest minimum that is checked, in events. A sample that requires only one event can lack it by chance, so a rare event needs more
/// runs than [`JUDGED_FROM_RUNS`].
const JUDGED_FROM_EVENTS: u64 = 2;

/// The transactions of one run.
#[derive(Debug)]
pub struct Report {
    /// The transactions, as the checkers read them.
    pub history: History,
    /// The counted events.
    pub counts: Counts,
}

/// An event that is counted. `EVENTS`, `UNIQUE_EVENTS` and `CREATION_EVENTS` describe them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "the tables of events describe each variant")]
pub enum Count {
    Run,
    Finished,
    Committed,
    Group,
    GroupedSession,
    GroupedRead,
    GroupedTtl,
    GroupedKeepsTtl,
    GroupedIfFound,
    GroupedIfVersion,
    GroupedIfValue,
    GroupedAtLeast,
    ReadOnly,
    Plain,
    ConditionFailed,
    Rejected,
    Unknown,
    Replayed,
    ReplayedEtag,
    RecoveryCommitted,
    RecoveryAborted,
    SessionRead,
    AccountCollected,
    RestoreWhole,
    RestoreStopped,
    LostRegion,
    UniqueRun,
    NotUnique,
    Registered,
    OwnerChecked,
    CreationRun,
    SecondIndex,
    Dropped,
    CreatedAgain,
    Ready,
    ReadySnapshot,
    OutdatedPlan,
    AwaitedWeakWrites,
    AwaitedSettling,
    OpenVote,
    CheckFoundDuplicates,
    DuplicateRemoved,
    BypassingWrite,
    QueuedRow,
    DuplicateNoticed,
}

/// Each event, its description, and its minimum in 100 runs of any shape.
const EVENTS: [(Count, &str, u64); 26] = [
    (Count::Run, "runs", 0),
    (Count::Finished, "runs with final reads", 50),
    (Count::Committed, "commits under faults", 100),
    (Count::Group, "committed groups of 2 or more", 30),
    (Count::GroupedSession, "sessions in groups", 10),
    (Count::GroupedRead, "unwritten items in groups", 10),
    (Count::GroupedTtl, "times to live in groups", 10),
    (Count::GroupedKeepsTtl, "kept expiries in groups", 10),
    (
        Count::GroupedIfFound,
        "conditions on presence in groups",
        10,
    ),
    (Count::GroupedIfVersion, "conditions on etags in groups", 10),
    (Count::GroupedIfValue, "conditions on values in groups", 6),
    (Count::GroupedAtLeast, "lower bounds in groups", 10),
    (Count::ReadOnly, "read-only transactions under faults", 20),
    (Count::Plain, "plain strong operations", 20),
    (Count::ConditionFailed, "failed conditions", 0),
    (Count::Rejected, "other errors", 0),
    (Count::Unknown, "unknown outcomes", 0),
    (Count::Replayed, "replayed replies", 5),
    (Count::ReplayedEtag, "replayed etags", 1),
    (Count::RecoveryCommitted, "recoveries that committed", 10),
    (Count::RecoveryAborted, "recoveries that aborted", 10),
    (Count::SessionRead, "session reads", 100),
    (Count::AccountCollected, "collected accounts", 0),
    (Count::RestoreWhole, "restored times", 5),
    (Count::RestoreStopped, "restores that reported a problem", 0),
    (Count::LostRegion, "runs that lost a narrow region", 0),
];

/// The same for runs with unique indexes.
const UNIQUE_EVENTS: [(Count, &str, u64); 14] = [
    (Count::UniqueRun, "runs", 0),
    (Count::Finished, "runs with final reads", 50),
    (Count::Committed, "commits under faults", 100),
    (Count::Group, "committed groups of 2 or more", 0),
    (Count::ReadOnly, "read-only transactions under faults", 20),
    (Count::NotUnique, "rejected duplicates", 20),
    (Count::Registered, "registrations", 10),
    (Count::Rejected, "other errors", 0),
    (Count::Unknown, "unknown outcomes", 0),
    (Count::Replayed, "replayed replies", 0),
    (Count::ReplayedEtag, "replayed etags", 0),
    (Count::RecoveryCommitted, "recoveries that committed", 5),
    (Count::RecoveryAborted, "recoveries that aborted", 5),
    (Count::OwnerChecked, "checked owner rows", 50),
];

/// The same for runs that create a unique index.
const CREATION_EVENTS: [(Count, &str, u64); 20] = [
    (Count::CreationRun, "runs", 0),
    (Count::Finished, "runs with final reads", 50),
    (Count::Ready, "ready indexes", 40),
    (Count::ReadySnapshot, "snapshots of a ready index", 5),
    (Count::Committed, "commits", 100),
    (Count::SecondIndex, "indexes beside another", 10),
    (Count::Dropped, "dropped indexes", 10),
    (Count::CreatedAgain, "indexes after a drop of all", 10),
    (Count::Unknown, "unknown outcomes", 10),
    (Count::NotUnique, "rejected duplicates", 10),
    (Count::OutdatedPlan, "outdated plans", 10),
    (Count::AwaitedWeakWrites, "waits for weak writes", 10),
    (Count::AwaitedSettling, "waits for settling", 0),
    (Count::OpenVote, "barriers that met an unchosen write", 0),
    (Count::Registered, "registrations", 50),
    (Count::CheckFoundDuplicates, "checks with duplicates", 0),
    (Count::DuplicateRemoved, "removed duplicates", 0),
    (Count::BypassingWrite, "writes that bypassed the index", 0),
    (Count::QueuedRow, "queued rows", 5),
    (Count::DuplicateNoticed, "duplicates in queues", 0),
];

/// The events of one or more runs with the same focus.
#[derive(Debug, Default)]
pub struct Counts(BTreeMap<Count, u64>);

impl Counts {
    pub(super) fn add(&mut self, event: Count) {
        *self.0.entry(event).or_default() += 1;
    }

    /// Returns one count.
    pub fn get(&self, event: Count) -> u64 {
        self.0.get(&event).copied().unwrap_or(0)
    }

    /// Adds the counts of other runs.
    pub fn merge(&mut self, other: &Counts) {
        for (event, count) in &other.0 {
            *self.0.entry(*event).or_default() += count;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_unique_indexes(&self) -> bool {
        self.get(Count::UniqueRun) > 0
    }

    pub(crate) fn creates_indexes(&self) -> bool {
        self.get(Count::CreationRun) > 0
    }

    /// The subject of the runs, and their events.
    fn events(&self) -> (&'static str, &'static [(Count, &'static str, u64)]) {
        match self.has_unique_indexes() {
            true => ("unique indexes", &UNIQUE_EVENTS),
            false if self.creates_indexes() => ("a new unique index", &CREATION_EVENTS),
            false => ("transactions", &EVENTS),
        }
    }

    /// Describes the events that were too rare.
    pub(crate) fn shortfalls(&self) -> Vec<String> {
        let (runs, (subject, events)) = (self.get(Count::Run), self.events());
        let rare = events.iter().filter(|(event, _, least)| {
            let required = least * runs / 100;
            runs >= JUDGED_FROM_RUNS
                && required >= JUDGED_FROM_EVENTS
                && self.get(*event) < required
        });
        rare.map(|(event, name, _)| {
            format!(
                "{runs} runs with {subject} had only {} {name}",
                self.get(*event)
            )
        })
        .collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = self.events().1.iter();
        let counts = events.map(|(event, name, _)| format!("{} {name}", self.get(*event)));
        f.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_report_runs_that_never_commit() {
        let mut counts = Counts::default();
        (0..19).for_each(|_| counts.add(Count::Run));
        assert!(counts.shortfalls().is_empty());
        counts.add(Count::Run);
        assert!(
            counts
                .shortfalls()
                .contains(&"20 runs with transactions had only 0 commits under faults".to_owned())
        );
    }

    #[test]
    fn counts_require_a_rare_event_only_in_enough_runs() {
        let lacks_replays = |runs: u64, replays: u64| {
            let counts = Counts([(Count::Run, runs), (Count::Replayed, replays)].into());
            let shortfalls = counts.shortfalls();
            ["replayed replies", "replayed etags"]
                .map(|name| shortfalls.iter().any(|it| it.ends_with(name)))
        };
        assert_eq!(lacks_replays(23, 0), [false, false]);
        assert_eq!(lacks_replays(40, 1), [true, false]);
        assert_eq!(lacks_replays(59, 2), [false, false]);
        assert_eq!(lacks_replays(200, 10), [false, true]);
    }
}
