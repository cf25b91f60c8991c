//! Counts the rare cases that the focuses `queues`, `ties` and `bulk` and the runs with thin links exist for, and requires a minimum of each.
//!
//! A change to the core or to the simulator can make a case disappear, and its checks would then pass without testing anything. The minimums
//! are about a fifth of the usual counts, because every such change also changes the runs.

use std::collections::BTreeMap;
use std::fmt;

use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Chain;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::register::{Action, Batch};
use hansa_consistency::transaction::IntentStep;
use hansa_consistency::version::Ballot;

use super::Reports;
use super::focus::Focus;
use super::options::Coverage;
use super::world::World;

/// The minimums hold for this number of consecutive seeds, which includes every kind of run of a focus.
const JUDGED_RUNS: u64 = 12;
/// The minimum number of requests with each pair of options, in runs with queues.
const PAIRS_MIN: u64 = 3;

/// A case that is counted. The lists of minimums describe them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Case {
    LongQueue,
    FullBatch,
    OverlappingBatch,
    SharedBallot,
    ReturnedBatch,
    RepeatedBatch,
    WaitingRead,
    WaitingPut,
    WaitingDelete,
    WaitingSwap,
    WaitingTouch,
    Commit,
    ConditionalWrite,
    KeptExpiry,
    Extension,
    AbsorbedWrite,
    StrongScan,
    AtomicWrite,
    Merge,
    CopyOfStrongWrite,
    CopyOfWeakWrite,
    CopyOfFailure,
    CopyOfTransaction,
    OvertakenCopy,
    EqualBallots,
    EqualConfigurationBallots,
    EqualBatchNumbers,
    EqualPriorities,
    EqualStamps,
    EqualArrivals,
    EqualValues,
    BulkPart,
    ValuePart,
    UrgentLag,
    DroppedPush,
    ReplacedPush,
    Overflow,
    Bypassed,
    DeadBypass,
    StaleVote,
    OmittedValue,
    ReturnedMessage,
    CopiedPage,
}

/// A case, its description, and its minimum in [`JUDGED_RUNS`] runs.
type Minimum = (Case, &'static str, u64);

const QUEUE_CASES: &[Minimum] = &[
    (
        Case::LongQueue,
        "requests behind ten others in every region",
        400,
    ),
    (Case::FullBatch, "full batches", 50),
    (
        Case::OverlappingBatch,
        "batches beside an unfinished batch",
        300,
    ),
    (
        Case::SharedBallot,
        "ballots with batches of several nodes",
        50,
    ),
    (Case::ReturnedBatch, "returned batches", 40),
    (Case::RepeatedBatch, "batches that were sent again", 150),
    (Case::WaitingRead, "reads that met a lock", 5),
    (Case::WaitingPut, "puts that met a lock", 40),
    (Case::WaitingDelete, "deletes that met a lock", 20),
    (Case::WaitingSwap, "compare-and-sets that met a lock", 80),
    (Case::WaitingTouch, "touches that met a lock", 25),
    (Case::Commit, "committed transactions", 40),
    (Case::ConditionalWrite, "conditions that held", 60),
    (Case::KeptExpiry, "kept expiries", 30),
    (Case::Extension, "touches of expiring values", 25),
    (Case::AbsorbedWrite, "absorbed writes", 15),
    (Case::StrongScan, "strong scans", 50),
    (Case::AtomicWrite, "atomic writes", 8),
    (Case::Merge, "merged states", 15),
    (Case::OmittedValue, "messages with omitted values", 500),
    (Case::ReturnedMessage, "returned messages", 5),
    (
        Case::CopyOfStrongWrite,
        "copies of strong writes after a change",
        60,
    ),
    (
        Case::CopyOfWeakWrite,
        "copies of weak writes after a change",
        8,
    ),
    (
        Case::CopyOfFailure,
        "copies of failed writes after a change",
        35,
    ),
    (Case::CopyOfTransaction, "copies of transactions", 10),
    (
        Case::OvertakenCopy,
        "copies after a later request of their session",
        25,
    ),
    (Case::EqualBallots, "equal ballot numbers", 4),
    (Case::EqualBatchNumbers, "equal batch numbers", 8),
    (Case::EqualPriorities, "equal times in priorities", 15),
    (Case::EqualArrivals, "simultaneous arrivals", 1000),
    (Case::EqualValues, "writes of the current value", 25),
];

const TIE_CASES: &[Minimum] = &[
    (Case::EqualBallots, "equal ballot numbers", 40),
    (
        Case::EqualConfigurationBallots,
        "equal ballot numbers for configurations",
        8,
    ),
    (Case::EqualBatchNumbers, "equal batch numbers", 30),
    (Case::EqualStamps, "equal versions and timestamps", 5),
    (Case::EqualArrivals, "simultaneous arrivals", 1000),
    (
        Case::CopyOfStrongWrite,
        "copies of strong writes after a change",
        20,
    ),
    (
        Case::CopyOfWeakWrite,
        "copies of weak writes after a change",
        12,
    ),
    (
        Case::CopyOfFailure,
        "copies of failed writes after a change",
        4,
    ),
];

const LINK_CASES: &[Minimum] = &[
    (Case::BulkPart, "parts of bulk messages", 4000),
    (Case::ValuePart, "parts of large requests", 500),
    (Case::UrgentLag, "lags of urgent messages", 2000),
    (Case::ReplacedPush, "replies that replaced pushes", 10),
    (Case::Bypassed, "messages that took a bypass", 2000),
    (Case::DeadBypass, "frames on a dead bypass", 5),
    (Case::StaleVote, "drops of stale votes", 0),
    (Case::Overflow, "frames that overflowed a buffer", 5),
];

const BULK_CASES: &[Minimum] = &[
    (Case::DroppedPush, "dropped pushes", 300),
    (Case::CopiedPage, "pages of shard copies", 20),
];

/// The number of times that each case has occurred.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts(BTreeMap<Case, u64>);

impl Counts {
    pub(super) fn add(&mut self, case: Case) {
        self.add_if(case, true);
    }

    pub(super) fn add_if(&mut self, case: Case, has_occurred: bool) {
        *self.0.entry(case).or_default() += u64::from(has_occurred);
    }

    fn get(&self, case: Case) -> u64 {
        self.0.get(&case).copied().unwrap_or(0)
    }
}

/// The first owner of each value.
#[derive(Debug)]
struct Owners<K, V>(BTreeMap<K, V>);

impl<K, V> Default for Owners<K, V> {
    fn default() -> Owners<K, V> {
        Owners(BTreeMap::new())
    }
}

impl<K: Ord, V: Copy + PartialEq> Owners<K, V> {
    /// Whether another owner has had this value first.
    fn is_tie(&mut self, value: K, owner: V) -> bool {
        *self.0.entry(value).or_insert(owner) != owner
    }
}

/// The counts of one run, and the values among which it looks for ties.
#[derive(Debug, Default)]
pub(super) struct Census {
    pub(super) counts: Counts,
    /// Whether messages are examined, which only the runs with minimums need.
    pub(super) sees_messages: bool,
    /// The ballots of configurations have no row.
    ballots: Owners<(Option<Row>, u64), NodeId>,
    batch_numbers: Owners<(Row, u64), NodeId>,
    /// The round in which each batch first left its coordinator.
    batch_rounds: Owners<(Row, u64, NodeId), u64>,
    priorities: Owners<(Row, Hlc), u64>,
    /// The sender of the first message about a row that reaches a node at some time.
    arrivals: Owners<(u64, NodeId, Row), NodeId>,
}

impl Census {
    /// Examines a message that leaves its node. `operations_max` is the size of a full batch.
    pub(super) fn sent(&mut self, envelope: &Envelope, operations_max: usize) {
        if !self.sees_messages {
            return;
        }
        self.counts
            .add_if(Case::OmittedValue, !envelope.omitted.is_empty());
        let (vote, batches) = match &envelope.message {
            Message::Returned(_) => return self.counts.add(Case::ReturnedMessage),
            Message::Prepare { vote, ballot } => return self.note_ballot(Some(&vote.row), *ballot),
            Message::Chain(Chain::Prepare { ballot, .. }) => {
                return self.note_ballot(None, *ballot);
            }
            Message::Nack { ballot, .. } => {
                return self
                    .counts
                    .add_if(Case::ReturnedBatch, *ballot == Ballot::ZERO);
            }
            Message::Delegate(it) if it.promises.by.len() == 1 => {
                self.note_ballot(Some(&it.vote.row), it.ballot);
                let is_shared = it
                    .errands
                    .windows(2)
                    .any(|it| it[0].proposer != it[1].proposer);
                self.counts.add_if(Case::SharedBallot, is_shared);
                (&it.vote, &it.errands[..])
            }
            Message::Combine { vote, errand } => (vote, std::slice::from_ref(errand)),
            _ => return,
        };
        for batch in batches
            .iter()
            .filter(|it| it.proposer.node == envelope.from)
        {
            let key = (vote.row.clone(), batch.group, envelope.from);
            if self.batch_rounds.is_tie(key, vote.round) {
                self.counts.add(Case::RepeatedBatch);
            } else {
                self.counts
                    .add_if(Case::FullBatch, batch.operations.len() >= operations_max);
                self.note_batch(&vote.row, batch);
            }
        }
    }

    /// Examines a message that reaches a node.
    pub(super) fn received(&mut self, node: NodeId, envelope: &Envelope, now_us: u64) {
        if self.sees_messages
            && envelope.from != node
            && let Some(row) = envelope.message.register_row()
        {
            let is_tie = self
                .arrivals
                .is_tie((now_us, node, row.clone()), envelope.from);
            self.counts.add_if(Case::EqualArrivals, is_tie);
        }
    }

    fn note_ballot(&mut self, row: Option<&Row>, ballot: Ballot) {
        let case = row.map_or(Case::EqualConfigurationBallots, |_| Case::EqualBallots);
        let is_tie = self
            .ballots
            .is_tie((row.cloned(), ballot.n), ballot.origin.node);
        self.counts.add_if(case, is_tie);
    }

    fn note_batch(&mut self, row: &Row, batch: &Batch) {
        let counts = &mut self.counts;
        let is_tie = self
            .batch_numbers
            .is_tie((row.clone(), batch.group), batch.proposer.node);
        counts.add_if(Case::EqualBatchNumbers, is_tie);
        counts.add_if(Case::OverlappingBatch, batch.oldest < batch.group);
        for operation in &batch.operations {
            let (priority, case) = match &operation.action {
                Action::Intent(IntentStep::Prepare(prepare)) => (Some(prepare.priority), None),
                Action::Read => (operation.priority, Some(Case::WaitingRead)),
                Action::Put(_) => (operation.priority, Some(Case::WaitingPut)),
                Action::Delete => (operation.priority, Some(Case::WaitingDelete)),
                Action::CompareAndSet(..) => (operation.priority, Some(Case::WaitingSwap)),
                Action::Touch => (operation.priority, Some(Case::WaitingTouch)),
                _ => continue,
            };
            // An operation outside a transaction gets its priority when it first meets a lock.
            if let Some(priority) = priority {
                let is_tie = self
                    .priorities
                    .is_tie((row.clone(), priority.since), priority.number);
                counts.add_if(Case::EqualPriorities, is_tie);
                if let Some(case) = case {
                    counts.add(case);
                }
            }
        }
    }
}

impl World {
    /// Returns the counts at the end of a run.
    pub(super) fn rare_cases(&self) -> Counts {
        let (mut counts, mut stamps) = (self.census.counts.clone(), Owners::default());
        for (row, state, _) in self.replies.weak_versions() {
            if let Some(stamp) = state.stamp() {
                let is_tie = stamps.is_tie((row, stamp.strong_version, stamp.hlc), stamp.writer());
                counts.add_if(Case::EqualStamps, is_tie);
            }
        }
        counts
    }
}

/// The sums over the runs of one focus, or over the runs with thin links and no focus.
#[derive(Debug)]
pub(crate) struct Totals {
    focus: Option<Focus>,
    cases: &'static [Minimum],
    runs: u64,
    counts: Counts,
    coverage: Coverage,
}

impl Totals {
    /// Returns `None` if such runs have no minimums here.
    pub(crate) fn of(focus: Option<Focus>, thin_links: bool) -> Option<Totals> {
        let cases = match (focus, thin_links) {
            (Some(Focus::Queues), false) => QUEUE_CASES,
            (Some(Focus::Ties), false) => TIE_CASES,
            (Some(Focus::Bulk), _) => BULK_CASES,
            (None, true) => LINK_CASES,
            _ => return None,
        };
        Some(Totals {
            focus,
            cases,
            runs: 0,
            counts: Counts::default(),
            coverage: Coverage::default(),
        })
    }

    pub(crate) fn add(&mut self, reports: &Reports) {
        self.runs += 1;
        self.coverage.merge(&reports.coverage);
        for (case, count) in &reports.rare.0 {
            *self.counts.0.entry(*case).or_default() += count;
        }
    }

    fn name(&self) -> String {
        self.focus
            .map_or("thin links".to_owned(), |it| format!("{it:?}"))
    }

    /// Each case with its count and its minimum in [`JUDGED_RUNS`] runs. The rarest pair of options stands for all pairs.
    fn lines(&self) -> impl Iterator<Item = (String, u64, u64)> {
        let cases = self.cases.iter();
        let cases = cases.map(|it| (it.1.to_owned(), self.counts.get(it.0), it.2));
        let pair = self
            .coverage
            .rarest_pair()
            .filter(|_| self.focus == Some(Focus::Queues));
        cases.chain(pair.map(|(name, count)| (name, count, PAIRS_MIN)))
    }

    /// Describes the cases that were too rare.
    pub(crate) fn shortfalls(&self) -> Vec<String> {
        let (runs, focus) = (self.runs, self.name());
        let rare = self.lines().filter(|it| it.1 < it.2 * (runs / JUDGED_RUNS));
        rare.map(|(name, count, _)| format!("{runs} runs of {focus} had only {count} {name}"))
            .collect()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self
            .lines()
            .map(|it| format!("{} {}", it.1, it.0))
            .collect();
        write!(f, "rare cases of {}: {}", self.name(), counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_report_every_missing_case_once_there_are_enough_runs() {
        let mut totals = Totals::of(Some(Focus::Queues), false).unwrap();
        for _ in 0..JUDGED_RUNS {
            assert!(totals.shortfalls().is_empty());
            totals.add(&Reports::default());
        }
        let shortfalls = totals.shortfalls();
        assert_eq!(shortfalls.len(), QUEUE_CASES.len() + 1, "{shortfalls:?}");
        assert_eq!(shortfalls[1], "12 runs of Queues had only 0 full batches");
    }
}
