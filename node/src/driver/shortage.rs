//! Decides what a node still accepts while its free disk space is below the *reserve*, the space that the node tries to keep free.
//!
//! | Free space | Rejected or dropped |
//! | --- | --- |
//! | Below the reserve | Client writes that can add data, and the backfill of indexes |
//! | Below three quarters of it | Also messages from peers that bring data |
//! | Below half of it | Every write (see *Disk failures* in `driver.rs`) |
//!
//! A node rejects client writes first, so its free space normally stays above three quarters of the reserve. At that level, the
//! node keeps voting and can delete rows. It can purge keyspaces until the free space falls below half of the reserve.

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::unstable::{Command, Message, Reason, Refusal};

/// The free disk space and the reserve in bytes, as [`Store::shortage`](crate::store::Store::shortage) returns them.
pub(super) type Shortage = (u64, u64);

/// Whether a command can add more than a few bytes.
pub(super) fn adds_data(command: &Command) -> bool {
    match command {
        _ if command.shard().keyspace == KeyspaceId::SYSTEM => false,
        Command::Get(_)
        | Command::GetState(_)
        | Command::Scan(_)
        | Command::QueryIndex(_)
        | Command::Delete(_)
        | Command::RemoveElement(_) => false,
        Command::Replace(.., value) | Command::CompareAndSet(.., value) => value.is_some(),
        // A transaction must be able to delete rows and to finish. Its record is small.
        Command::Intent(row, step) => step.value().is_some() && !row.is_internal(),
        Command::Atomic(_, changes) => changes.iter().any(adds_data),
        _ => true,
    }
}

/// Whether a peer's message can add data to the store. It is safe to drop such a message, because the core tolerates lost messages and
/// fetches the data again later.
pub(super) fn brings_data(message: &Message) -> bool {
    match message {
        Message::Relayed(envelope) => brings_data(&envelope.message),
        Message::Forward { request, .. } => adds_data(&request.command),
        Message::Append(_)
        | Message::Entries { .. }
        | Message::Snapshot(_)
        | Message::Repair(_)
        | Message::Transfer(_)
        | Message::History(_)
        | Message::Accept { .. }
        | Message::Delegate(_)
        | Message::Delegated(_)
        | Message::Combine { .. } => true,
        _ => false,
    }
}

/// Whether free space is so low that the node also drops the peer messages that add data.
pub(super) fn is_severe((free, reserve): Shortage) -> bool {
    free < reserve / 4 * 3
}

/// Describes the shortage. The text is appended to "the disk is full".
pub(super) fn figures((free, reserve): Shortage) -> String {
    format!(
        " ({} MiB are free, and writes need {} MiB)",
        free >> 20,
        reserve.div_ceil(1 << 20)
    )
}

pub(super) fn refusal(shortage: Shortage) -> Refusal {
    let message = format!(
        "this node's disk is full{}; try another node, or free space by deleting rows or purging a keyspace",
        figures(shortage)
    );
    Refusal::not_applied(Reason::StoreFailed, message)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::Row;
    use hansa_consistency::unstable::transaction::{
        IntentStep, Owner, Prepare, Priority, TransactionId, TransactionTag,
    };

    use super::*;

    #[test]
    fn a_full_disk_lets_transactions_delete_and_finish_but_not_put() {
        let row = Row::new(KeyspaceId(0), 1, b"a", b"", None).unwrap();
        let record = Row::internal(row.shard(), b"record");
        let id = TransactionId {
            started: Hlc(1),
            session: 1,
            seq: 2,
        };
        let prepare = |row: &Row, value: Option<Bytes>| {
            let prepare = Prepare {
                owner: Owner {
                    tag: TransactionTag { id, rows: 1 },
                    record: record.clone(),
                    timeout_ms: 1,
                    rows: Vec::new(),
                },
                priority: Priority {
                    since: id.started,
                    number: 1,
                },
                expect: None,
                write: Some(value),
                versions: Vec::new(),
            };
            Command::Intent(row.clone(), IntentStep::Prepare(Box::new(prepare)))
        };
        assert!(adds_data(&prepare(&row, Some("value".into()))));
        assert!(!adds_data(&prepare(&row, None)));
        assert!(!adds_data(&prepare(&record, Some("outcome".into()))));
        let finish = IntentStep::Finish {
            id,
            commit: true,
            claim: None,
        };
        assert!(!adds_data(&Command::Intent(row, finish)));
    }
}
