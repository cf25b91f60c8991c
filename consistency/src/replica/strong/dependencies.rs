//! Finds the newest write that each message of the strong register depends on, so that the message need not wait for later writes.
//!
//! The *strong register* is the Paxos protocol that runs the strong operations on a row. The *store sequence* is a counter that increases
//! as the node writes. After each step, the store sequence of the write that a message depends on goes into the message's envelope. The
//! process that hosts the replica may send the message as soon as that write is durable and the *sequence file*, the file that records the
//! store sequence, has reached it ([`Envelope::may_leave_early`]). A *clock bound* is a stored upper bound of the node's clock.
//!
//! | Message | Depends on |
//! | --- | --- |
//! | `Read` | Metadata, such as the shard epoch, the configuration and the watermarks |
//! | `Prepare` | Metadata, and a clock bound above the message's ballot and clock |
//! | `Accept` | The same, and the row's accepted value from earlier steps. If the proposal absorbs eventual writes, also the row. |
//! | `Promised`, `Delegate`, `ReadAnswer` | Metadata, the clock bound, the row and the row's accepted value |
//! | `Accepted`, `Delegated` | Every write, including those of the same step |
//!
//! No message in the first four rows depends on the record of a promise. A node that restarts acts as if it had promised its stored clock
//! bound for every row. This *restart promise* is higher than any promise that a crash can have lost.
//!
//! `docs/internals/decisions/0040-messages-leave-before-the-sync.md` has the safety argument.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clock::{Hlc, Now};
use crate::codec::Encode;
use crate::effect::Effect;
use crate::key::Row;
use crate::layout;
use crate::message::{Envelope, Message};
use crate::mutants::{Mutant, Rules};
use crate::port::{Damaged, Family, Reader, Write};
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::strong::StrongState;

/// The size of the table of recent writes. It is several times the number of rows that a busy node writes between two syncs of its
/// sequence file.
const BUCKETS: usize = 1 << 14;

/// The key prefixes of the metadata that changes often and that no message of the strong register depends on. A write to any other
/// metadata delays all those messages until it is durable.
const UNRELATED_METADATA: [&[u8]; 11] = [
    layout::INDEX_METADATA,
    layout::SEQUENCE,
    layout::LOGS,
    layout::SEEN,
    layout::AGREED,
    layout::WALL_LEAD,
    layout::JUMP,
    layout::MIXING,
    layout::SAFE,
    layout::VOUCHED,
    layout::HISTORY,
];

/// A stored upper bound of the clock, and the store sequence of its write.
#[derive(Clone, Copy, Debug)]
struct ClockBound {
    bound: Hlc,
    sequence: u64,
}

/// The store sequences of the newest writes that messages can depend on.
#[derive(Debug)]
pub(crate) struct Dependencies {
    /// The newest write of a row or of an accepted value, by the hash of the row. A collision only makes a message wait longer.
    records: Vec<u64>,
    /// The newest write of metadata. It starts at the store sequence at startup, so it also covers every write from before the startup.
    metadata: u64,
    /// The previous bound and the newest bound. The previous bound usually covers the clock while the newest is being synced.
    clock: [ClockBound; 2],
    /// The clock bound at startup.
    resumed_at: Hlc,
    /// Whether a proposal of the current step has absorbed eventual writes, that is, merged them into its value.
    absorbed: bool,
}

impl Default for Dependencies {
    fn default() -> Dependencies {
        Dependencies::new(Hlc::ZERO, 0)
    }
}

impl Dependencies {
    fn new(bound: Hlc, sequence: u64) -> Dependencies {
        Dependencies {
            records: vec![0; BUCKETS],
            metadata: sequence,
            clock: [ClockBound { bound, sequence }; 2],
            resumed_at: bound,
            absorbed: false,
        }
    }

    /// Records that a proposal of the current step includes eventual writes. The step's accept requests then also wait for the newest write
    /// of their row.
    pub(crate) fn note_absorbed(&mut self) {
        self.absorbed = true;
    }

    fn record(&mut self, write: &Write, sequence: u64) {
        match write.family {
            Family::Data => self.records[bucket(Family::Data, &write.key)] = sequence,
            Family::Slot => {
                if let Some((part, row)) = write.key.split_last()
                    && *part != layout::PROMISED
                {
                    self.records[bucket(Family::Slot, row)] = sequence;
                }
            }
            Family::Meta if write.key == layout::CLOCK => {
                if let Some(Ok(bound)) = write.value.as_ref().map(Hlc::from_record) {
                    self.clock = [self.clock[1], ClockBound { bound, sequence }];
                }
            }
            Family::Meta => {
                let is_unrelated = |prefix: &&[u8]| write.key.starts_with(prefix);
                if !UNRELATED_METADATA.iter().any(is_unrelated) {
                    self.metadata = sequence;
                }
            }
            _ => {}
        }
    }

    /// The newest write of a row (`Family::Data`) or of its accepted value (`Family::Slot`).
    fn written(&self, family: Family, row: &Row) -> u64 {
        self.records[bucket(family, row.as_bytes())]
    }

    /// The store sequence at which the oldest known clock bound above `clock` was written.
    fn bound_above(&self, clock: Hlc) -> Option<u64> {
        let above = self.clock.iter().find(|it| clock < it.bound);
        above.map(|it| it.sequence)
    }

    /// Records the writes of a step, and sets the store sequence of its messages.
    fn stamp(&mut self, effects: &mut [Effect], end: StepEnd) {
        // Look up the dependencies of accept requests before this step's writes are recorded. An accept request does not depend on the
        // proposer's own acceptance, which the same step writes.
        for envelope in envelopes(effects) {
            if let Message::Accept { vote, .. } = &envelope.message {
                envelope.store_sequence = self.written(Family::Slot, &vote.row);
            }
        }
        for effect in &*effects {
            if let Effect::Persist(writes) = effect {
                writes.iter().for_each(|it| self.record(it, end.sequence));
            }
        }
        for envelope in envelopes(effects) {
            if envelope.message.states_its_dependency() {
                let needed = self.needed_by(envelope, end);
                envelope.store_sequence = needed.map_or(end.sequence, |it| it.max(self.metadata));
            }
        }
        self.absorbed = false;
    }

    /// The newest write besides metadata that a message depends on, or `None` if it depends on all writes.
    fn needed_by(&self, envelope: &Envelope, end: StepEnd) -> Option<u64> {
        let rules = end.rules;
        let state_of = |row: &Row| {
            if rules.broken(Mutant::UnsyncedStateReported) {
                return 0;
            }
            self.written(Family::Data, row)
                .max(self.written(Family::Slot, row))
        };
        let (ballot, records) = match &envelope.message {
            Message::Read { .. } => return Some(0),
            Message::Prepare { ballot, .. } => (*ballot, 0),
            Message::Accept { vote, ballot, .. } => {
                let row = self.absorbed.then(|| self.written(Family::Data, &vote.row));
                (*ballot, envelope.store_sequence.max(row.unwrap_or(0)))
            }
            Message::ReadAnswer { vote, .. } => (Ballot::ZERO, state_of(&vote.row)),
            Message::Promised { vote, ballot, .. } => (*ballot, state_of(&vote.row)),
            Message::Delegate(delegation) => (delegation.ballot, state_of(&delegation.vote.row)),
            Message::Accepted { ballot, .. } if rules.broken(Mutant::AcceptanceSentEarly) => {
                (*ballot, 0)
            }
            _ => return None,
        };
        if rules.broken(Mutant::BallotSentBeforeClockBound) {
            return Some(records);
        }
        let bound = self.bound_above(envelope.hlc.max(Hlc(ballot.n)))?;
        Some(records.max(bound))
    }
}

/// The state of the replica at the end of a step.
#[derive(Clone, Copy)]
struct StepEnd {
    sequence: u64,
    rules: Rules,
}

fn bucket(family: Family, row: &[u8]) -> usize {
    xxh3_64_with_seed(row, family as u64) as usize % BUCKETS
}

fn envelopes(effects: &mut [Effect]) -> impl Iterator<Item = &mut Envelope> {
    effects.iter_mut().filter_map(|effect| match effect {
        Effect::Send { envelope, .. } => Some(envelope),
        _ => None,
    })
}

impl StrongState {
    /// The state at startup, for a store with this clock bound and this store sequence.
    pub(crate) fn open(clock_bound: Hlc, sequence: u64) -> StrongState {
        StrongState {
            deferred: Default::default(),
            queueing: Default::default(),
            link_shares: Default::default(),
            coordinators: Default::default(),
            owners: Default::default(),
            late_batches: super::late_batches::LateBatches::open(clock_bound),
            reserved_ballots: Default::default(),
            proposals: Default::default(),
            reads: Default::default(),
            ranges: Default::default(),
            unsettled: Default::default(),
            intents: Default::default(),
            kept_priorities: Default::default(),
            settling: Default::default(),
            dependencies: Dependencies::new(clock_bound, sequence),
            tables: Default::default(),
            #[cfg(feature = "mutants")]
            unwritten: Default::default(),
        }
    }
}

impl Replica {
    /// Sets the store sequence of each message of the strong register among the `effects` of a finished step.
    pub(crate) fn stamp_dependencies(&mut self, effects: &mut [Effect]) {
        let end = StepEnd {
            sequence: self.store_sequence,
            rules: self.rules,
        };
        self.strong.dependencies.stamp(effects, end);
    }

    /// The ballot that this node treats as promised for every row. It is above all promises that left the node before its startup.
    pub(crate) fn restart_promise(&self) -> Ballot {
        let n = self.strong.dependencies.resumed_at.0;
        let is_forgotten = self.rules.broken(Mutant::PromiseLostAtRestart)
            || self.rules.broken(Mutant::PromiseNotDurable)
            || self.rules.broken(Mutant::ShippedPromiseNotDurable);
        match n == 0 || is_forgotten {
            true => Ballot::ZERO,
            false => Ballot {
                n,
                origin: self.own_proposer(),
            },
        }
    }

    /// The ballot below which this node rejects proposals for a row. `reader` must show the writes of all steps.
    ///
    /// # Errors
    /// [`Damaged`] if a record of the row's votes is damaged.
    pub fn promised(&self, row: &Row, reader: &dyn Reader) -> Result<Ballot, Damaged> {
        let step = Step::new(Now::default(), reader);
        Ok(self.load_slot(&step, row)?.promised)
    }
}
