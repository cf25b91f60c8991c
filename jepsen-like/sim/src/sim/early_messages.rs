//! Checks the messages that leave a node before its earlier writes are synced.
//!
//! The core decides which messages of the strong register may leave early. These invariants compare that decision with the simulated disk:
//!
//! - D1: the ballot and the clock of an early message are below the synced clock bound. A read request is exempt.
//! - D2: an early message reports no row, accepted value or shard epoch that is not synced.
//! - D3: after a restart that lost no synced data, a node keeps every promise that it had sent early.
//!
//! D1 and D2 show that a crash would do harm, even if the node does not crash. For D3, `world/interruptions.rs` crashes nodes between a
//! promise and its sync.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::key::Row;
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message, Vote};
use hansa_consistency::port::Family;
use hansa_consistency::replica::Replica;
use hansa_consistency::version::{Ballot, ShardEpoch};

use super::disk::Disk;

/// The early messages of one node.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages {
    /// The highest promise for each row that left early since startup.
    promises: BTreeMap<Row, Ballot>,
    /// The first violation.
    pub(super) violation: Option<String>,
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
        Message::ReadAnswer { vote, .. } => Some((vote, Ballot::ZERO)),
        _ => None,
    }
}

/// The invariant that an early message violates.
fn violated_by(envelope: &Envelope, disk: &Disk) -> Option<&'static str> {
    let (vote, ballot) = vote_in(&envelope.message)?;
    let bound: Hlc = synced(disk, Bytes::from_static(layout::CLOCK));
    if envelope.hlc.max(Hlc(ballot.n)) >= bound {
        return Some("D1: the clock bound is not synced");
    }
    let epoch = layout::epoch(vote.row.shard());
    if disk.is_unsynced(Family::Meta, epoch.clone())
        && synced::<ShardEpoch>(disk, epoch) < vote.epoch
    {
        return Some("D2: the shard epoch is not synced");
    }
    let is_unsynced = disk.is_unsynced(Family::Data, vote.row.as_bytes().clone())
        || disk.is_unsynced(Family::Slot, layout::slot(&vote.row, layout::ACCEPTED));
    (envelope.message.is_vote() && is_unsynced)
        .then_some("D2: the row or its accepted value is not synced")
}

impl EarlyMessages {
    /// Checks a message that leaves early. `disk` has all writes of the message's step.
    pub(super) fn sent(&mut self, envelope: &Envelope, disk: &Disk) {
        if let Some((row, ballot)) = promise_in(&envelope.message) {
            let promised = self.promises.entry(row.clone()).or_insert(ballot);
            *promised = ballot.max(*promised);
        }
        if let Some(invariant) = violated_by(envelope, disk) {
            let name = envelope.message.name();
            self.violation
                .get_or_insert_with(|| format!("{invariant}, but a message `{name}` left"));
        }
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
