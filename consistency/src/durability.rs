//! The rules that decide when a message or a reply may leave a node. The real node and the simulator both run them, and are called *the
//! caller* here.
//!
//! A *step* is the handling of one event. The caller combines the writes of several steps into one *batch* with one sync. A write that is
//! not durable yet is *pending*. The replica in memory is ahead of the disk, so by default a message or a reply waits in the open batch,
//! and leaves when that batch is durable.
//!
//! The *store sequence* is a counter that increases as the node writes. The *sequence file* holds a copy of it outside the store, which
//! reveals a store that has lost its newest writes. A vote also waits until the sequence file has reached the batch's store sequence
//! ([`BatchSequence`]).
//!
//! In four cases, a message or a reply may *leave early*, before the open batch is durable ([`EarlyRelease`]). All are optional, so a
//! caller that holds back everything is also correct.
//!
//! - A reply leaves early if the core marks it as not needing to wait, and its step read no pending write.
//! - A message or a reply leaves early if its step wrote nothing and read no pending write, and the state that it reports is durable.
//!   `dependency.rs` defines that state for each message.
//! - A Paxos message of a strong operation names the newest write that it depends on. It leaves early, whatever its step wrote, if the
//!   sequence file has reached that write.
//! - A relayed message leaves immediately, because it depends only on the store of its original sender.

mod dependency;

use self::dependency::{Dependency, dependency_of};
use crate::effect::Effect;
use crate::message::{Envelope, Message};
use crate::mutants::{Mutant, Rules};

/// How far the caller's disk has caught up with the replica.
pub trait DiskProgress {
    /// Whether the writes of all steps so far are durable, and their messages and replies have left.
    fn is_idle(&self) -> bool;

    /// Whether a write of the clock's upper bound ([`crate::layout::CLOCK`]) is pending.
    fn is_clock_pending(&self) -> bool;

    /// The store sequence up to which both the store and the sequence file are synced.
    fn synced_sequence(&self) -> u64;
}

/// Decides which messages and replies of one step may leave before the open batch is durable.
#[derive(Clone, Copy, Debug)]
pub struct EarlyRelease {
    wrote: bool,
    read_pending: bool,
    rules: Rules,
}

impl EarlyRelease {
    /// The decisions for a step that produced `effects`. `read_pending` is whether the step read a pending write.
    pub fn of_step(effects: &[Effect], read_pending: bool, rules: Rules) -> EarlyRelease {
        EarlyRelease {
            wrote: effects.iter().any(|it| matches!(it, Effect::Persist(_))),
            read_pending: read_pending && !rules.broken(Mutant::PendingReadIgnored),
            rules,
        }
    }

    /// Whether the step neither wrote anything nor read a write that is not durable.
    pub fn is_read_only(self) -> bool {
        !self.wrote && !self.read_pending
    }

    /// Whether a reply may leave now. `waits` is the field of [`Effect::Reply`].
    pub fn allows_reply(self, waits: bool, disk: &impl DiskProgress) -> bool {
        let is_idle = || disk.is_idle() || self.rules.broken(Mutant::ReplyOvertakesBatch);
        !self.read_pending && (!waits || (!self.wrote && is_idle()))
    }

    /// Whether a message may leave now.
    pub fn allows_message(self, envelope: &Envelope, disk: &impl DiskProgress) -> bool {
        matches!(envelope.message, Message::Relayed(_))
            || (envelope.message.states_its_dependency()
                && envelope.may_leave_early(disk.synced_sequence()))
            || (self.is_read_only() && self.is_dependency_durable(envelope, disk))
    }

    fn is_dependency_durable(self, envelope: &Envelope, disk: &impl DiskProgress) -> bool {
        let rules = self.rules;
        match dependency_of(&envelope.message) {
            Dependency::Nothing => true,
            Dependency::Clock => {
                !disk.is_clock_pending() || rules.broken(Mutant::ClockClaimIgnored)
            }
            Dependency::Stored => disk.is_idle() || rules.broken(Mutant::StoredClaimIgnored),
            Dependency::Vote => {
                let is_in_file = || disk.synced_sequence() >= envelope.store_sequence;
                disk.is_idle() && (is_in_file() || rules.broken(Mutant::IdleVoteSkipsSequenceFile))
            }
        }
    }
}

/// The store sequence of a batch. Also records whether the batch's messages and replies must wait until the sequence file has reached
/// that sequence.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchSequence {
    sequence: Option<u64>,
    needs_file: bool,
}

impl BatchSequence {
    /// Records an [`Effect::StoreSequence`].
    pub fn advance(&mut self, sequence: u64, counted: bool, rules: Rules) {
        self.sequence = Some(sequence);
        self.needs_file |= counted && !rules.broken(Mutant::OwnVoteSkipsSequenceFile);
    }

    /// Records a message that waits for the batch.
    pub fn hold(&mut self, message: &Message, rules: Rules) {
        self.needs_file |= message.is_vote() && !rules.broken(Mutant::HeldVoteSkipsSequenceFile);
    }

    /// The store sequence after the batch, if the batch has writes.
    pub fn sequence(self) -> Option<u64> {
        self.sequence
    }

    /// Whether the sequence file must be synced after the batch, and before its messages and replies leave.
    pub fn needs_file(self) -> bool {
        self.needs_file
    }
}
