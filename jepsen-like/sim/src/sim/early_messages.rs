//! Checks the messages and replies that leave a node before its earlier writes are synced.
//!
//! The core decides what may leave early. These invariants compare that decision with the simulated disk:
//!
//! - D1: the ballot and the clock of an early message are below the synced clock bound, if the clock numbers the message.
//! - D2: an early vote reports no row or accepted value that is not synced. An early accept request follows no unsynced acceptance of
//!   its row from an earlier step. No message leaves early while its shard epoch, its shard's watermark or the configuration is unsynced.
//! - D3: after a restart that lost no synced data, a node keeps every promise that it had sent early.
//! - D4: a vote leaves only when the sequence file covers its store sequence. So do the results of a step that counted its own vote.
//! - D5: a message that describes the sender's store leaves only when the synced store has reached its store sequence.
//! - D6: no early reply comes from a step that read an unsynced record, and none acknowledges a write while anything is unsynced.
//!
//! All but D3 show that a crash would do harm, even if the node does not crash. For D3, `world/interruptions.rs` crashes nodes between a
//! promise and its sync.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::effect::Effect;
use hansa_consistency::key::Row;
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message, Transfer, Vote};
use hansa_consistency::port::Family;
use hansa_consistency::replica::Replica;
use hansa_consistency::request::{Answer, Refusal, Reply};
use hansa_consistency::version::Ballot;

use super::disk::Disk;
use super::node::Batch;

/// The early messages of one node.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages {
    /// The highest promise for each row that left early since startup.
    promises: BTreeMap<Row, Ballot>,
    /// The first violation.
    pub(super) violation: Option<String>,
    /// Whether the disk ignores syncs. A node cannot see that, so the fault is left to the history checkers.
    pub(super) is_disk_lying: bool,
}

/// What the invariants need to know about a step, from before its writes were applied.
#[derive(Debug, Default)]
pub(super) struct StepFacts {
    read_unsynced: bool,
    /// The rows of the step's accept requests for which an earlier acceptance is not synced.
    unsynced_acceptances: Vec<Row>,
}

impl StepFacts {
    pub(super) fn of(effects: &[Effect], read_unsynced: bool, disk: &Disk) -> StepFacts {
        let mut unsynced_acceptances = Vec::new();
        for effect in effects {
            if let Effect::Send { envelope, .. } = effect
                && let Message::Accept { vote, .. } = &envelope.message
                && disk.is_unsynced(Family::Slot, layout::slot(&vote.row, layout::ACCEPTED))
            {
                unsynced_acceptances.push(vote.row.clone());
            }
        }
        StepFacts {
            read_unsynced,
            unsynced_acceptances,
        }
    }
}

/// The synced value of a metadata record, or the default if there is none.
fn synced<T: Encode + Default>(disk: &Disk, key: Bytes) -> T {
    let record = disk.synced(Family::Meta, key);
    record
        .and_then(|it| T::from_record(it).ok())
        .unwrap_or_default()
}

/// The store sequence up to which both the store and the sequence file are synced. The file of a truncated store is ahead of the store.
pub(super) fn synced_sequence(disk: &Disk) -> u64 {
    let in_store: u64 = synced(disk, Bytes::from_static(layout::SEQUENCE));
    in_store.min(disk.sequence_file())
}

/// The promise in a message.
pub(super) fn promise_in(message: &Message) -> Option<(&Row, Ballot)> {
    match message {
        Message::Promised { vote, ballot, .. } => Some((&vote.row, *ballot)),
        Message::Delegate(group) => Some((&group.vote.row, group.ballot)),
        _ => None,
    }
}

fn vote_in(message: &Message) -> Option<(&Vote, Ballot)> {
    match message {
        Message::Prepare { vote, ballot }
        | Message::Promised { vote, ballot, .. }
        | Message::Accept { vote, ballot, .. }
        | Message::Accepted { vote, ballot, .. } => Some((vote, *ballot)),
        Message::Delegate(group) => Some((&group.vote, group.ballot)),
        Message::Delegated(group) => Some((&group.vote, group.ballot)),
        Message::Read { vote, .. } | Message::ReadAnswer { vote, .. } => Some((vote, Ballot::ZERO)),
        _ => None,
    }
}

/// The invariant that an early reply violates.
fn violated_by_reply(
    result: &Result<Reply, Refusal>,
    step: &StepFacts,
    disk: &Disk,
) -> Option<&'static str> {
    if step.read_unsynced {
        return Some("D6: the step read an unsynced record");
    }
    let is_write = matches!(result, Ok(it) if matches!(it.answer, Answer::Written { .. }));
    (is_write && !disk.is_clean()).then_some("D6: earlier writes are not synced")
}

/// The invariant that an early message violates.
fn violated_by(envelope: &Envelope, step: &StepFacts, disk: &Disk) -> Option<&'static str> {
    let message = &envelope.message;
    if message.is_vote() && envelope.store_sequence > disk.sequence_file() {
        return Some("D4: the sequence file is behind");
    }
    if message.tells_of_the_store()
        && envelope.store_sequence > synced(disk, Bytes::from_static(layout::SEQUENCE))
    {
        return Some("D5: the store sequence is not synced");
    }
    let clock = match message {
        Message::Forwarded { result, .. } => return violated_by_reply(result, step, disk),
        Message::Combine { .. } | Message::Transfer(Transfer::Fetch(_)) => envelope.hlc,
        Message::Read { .. } => return violated_by_vote(envelope, step, disk),
        _ => envelope.hlc.max(Hlc(vote_in(message)?.1.n)),
    };
    if clock >= synced(disk, Bytes::from_static(layout::CLOCK)) {
        return Some("D1: the clock bound is not synced");
    }
    violated_by_vote(envelope, step, disk)
}

/// The invariant that an early message of the strong register violates.
fn violated_by_vote(envelope: &Envelope, step: &StepFacts, disk: &Disk) -> Option<&'static str> {
    let message = &envelope.message;
    let (Vote { row, .. }, _) = vote_in(message)?;
    if disk.is_clean() {
        return None;
    }
    let is_unsynced = |key| disk.is_unsynced(Family::Meta, key);
    if is_unsynced(layout::epoch(row.shard()))
        || is_unsynced(layout::forgotten(row.shard()))
        || is_unsynced(Bytes::from_static(layout::CONFIGURATION))
    {
        return Some("D2: the shard epoch, the watermark or the configuration is not synced");
    }
    let accepted = || layout::slot(row, layout::ACCEPTED);
    if message.is_vote()
        && (disk.is_unsynced(Family::Data, row.as_bytes().clone())
            || disk.is_unsynced(Family::Slot, accepted()))
    {
        return Some("D2: the row or its accepted value is not synced");
    }
    if matches!(message, Message::Accept { .. }) && step.unsynced_acceptances.contains(row) {
        return Some("D2: an earlier acceptance of the proposer is not synced");
    }
    None
}

impl EarlyMessages {
    /// Checks an effect that does not wait for its batch. `disk` has all writes of the effect's step.
    pub(super) fn left(&mut self, effect: &Effect, step: &StepFacts, disk: &Disk) {
        match effect {
            _ if self.is_disk_lying => {}
            Effect::Send { envelope, .. } => {
                if let Some((row, ballot)) = promise_in(&envelope.message) {
                    let promised = self.promises.entry(row.clone()).or_insert(ballot);
                    *promised = ballot.max(*promised);
                }
                if let Some(invariant) = violated_by(envelope, step, disk) {
                    self.report(invariant, envelope.message.name());
                }
            }
            Effect::Reply { result, .. } => {
                if let Some(invariant) = violated_by_reply(result, step, disk) {
                    self.report(invariant, "reply");
                }
            }
            _ => {}
        }
    }

    /// Checks a batch that was synced, before its effects leave.
    pub(super) fn released(&mut self, batch: &Batch, disk: &Disk) {
        for effect in &batch.effects {
            let (name, vote) = match effect {
                Effect::Send { envelope, .. } if envelope.message.is_vote() => {
                    (envelope.message.name(), envelope.store_sequence)
                }
                Effect::Send { envelope, .. } => (envelope.message.name(), 0),
                Effect::Reply { .. } => ("reply", 0),
                _ => continue,
            };
            if vote.max(batch.own_vote) > disk.sequence_file() {
                self.report("D4: the sequence file is behind", name);
            }
        }
    }

    fn report(&mut self, invariant: &str, name: &str) {
        self.violation
            .get_or_insert_with(|| format!("{invariant}, but a message `{name}` left"));
    }

    /// Checks a replica that was just opened. A node that `lost_data` recovers its votes in a new epoch instead.
    pub(super) fn restarted(&mut self, replica: &Replica, disk: &Disk, lost_data: bool) {
        for (row, ballot) in std::mem::take(&mut self.promises) {
            if !lost_data && replica.promised(&row, disk).is_ok_and(|it| it < ballot) {
                self.violation.get_or_insert_with(|| {
                    format!("D3: a restart lost the promise of {ballot:?} for row {row:?}")
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId};
    use hansa_consistency::port::Write;
    use hansa_consistency::register::proposer::Promise;
    use hansa_consistency::version::ShardEpoch;

    use super::*;

    fn vote() -> Vote {
        Vote {
            row: Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
            epoch: ShardEpoch::default(),
            round: 1,
        }
    }

    fn envelope(message: Message) -> Envelope {
        Envelope {
            cluster: ClusterId(1),
            from: NodeId(0),
            start: 1,
            incarnation: 1,
            store_sequence: 7,
            configuration: 0,
            hlc: Hlc(1),
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        }
    }

    fn promise() -> Envelope {
        envelope(Message::Promised {
            vote: vote(),
            ballot: Ballot::ZERO,
            promise: Promise {
                accepted: Ballot::ZERO,
                value: None,
                eventual: None,
            },
        })
    }

    fn write(disk: &mut Disk, family: Family, key: Bytes, value: &impl Encode) -> u64 {
        let value = Some(value.to_record());
        disk.write(&[Write { family, key, value }])
    }

    /// A disk with a synced clock bound above all test messages.
    fn synced_disk() -> Disk {
        let mut disk = Disk::default();
        write(&mut disk, Family::Meta, layout::CLOCK.into(), &Hlc(100));
        disk.settle();
        disk
    }

    #[test]
    fn a_read_request_needs_synced_metadata_but_no_clock_bound() {
        let shard = vote().row.shard();
        let read = envelope(Message::Read {
            vote: vote(),
            have: Ballot::ZERO,
        });
        let configuration = Bytes::from_static(layout::CONFIGURATION);
        for key in [
            layout::epoch(shard),
            layout::forgotten(shard),
            configuration,
        ] {
            let mut disk = Disk::default();
            let group = write(&mut disk, Family::Meta, key, &1_u64);
            assert!(
                violated_by_vote(&read, &StepFacts::default(), &disk)
                    .is_some_and(|it| it.starts_with("D2"))
            );
            disk.sync(group);
            assert_eq!(violated_by_vote(&read, &StepFacts::default(), &disk), None);
        }
    }

    #[test]
    fn an_accept_request_may_precede_only_the_acceptance_of_its_own_step() {
        let accept = envelope(Message::Accept {
            vote: vote(),
            ballot: Ballot::ZERO,
            value: Arc::default(),
            next: None,
        });
        let mut disk = synced_disk();
        let key = layout::slot(&vote().row, layout::ACCEPTED);
        write(&mut disk, Family::Slot, key, &1_u64);
        assert_eq!(violated_by(&accept, &StepFacts::default(), &disk), None);
        let (to, envelope) = (NodeId(1), accept.clone());
        let later = StepFacts::of(&[Effect::Send { to, envelope }], false, &disk);
        assert!(violated_by(&accept, &later, &disk).is_some_and(|it| it.starts_with("D2")));
    }

    #[test]
    fn a_released_vote_needs_the_sequence_file() {
        for (sequence, is_violation) in [(6, true), (7, false)] {
            let mut disk = synced_disk();
            disk.write_sequence(sequence);
            let (to, envelope) = (NodeId(1), promise());
            let mut early = EarlyMessages::default();
            let effects = vec![Effect::Send { to, envelope }];
            early.released(
                &Batch {
                    effects,
                    ..Batch::default()
                },
                &disk,
            );
            assert_eq!(early.violation.is_some(), is_violation);
        }
    }
}
