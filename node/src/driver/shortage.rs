//! Decides what a node still accepts while its disk is *full*: it has less free space than the store needs for further data.
//!
//! | Free space | Not stored |
//! | --- | --- |
//! | Below what the store needs | Client writes that can add data, copies of shards, and the backfill of indexes |
//! | Below three quarters of it | Also the other messages from peers that bring data, except for deletes |
//! | Too little for `Store::apply_in_reserve` | Every write (see *Disk failures* in `driver.rs`) |
//!
//! The core forwards the client writes to other replicas if it can (`Event::DiskFull`). Until the last stage, the node keeps voting, and can
//! delete rows and purge keyspaces.

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::message::{History, Message, Repair, Run, Transfer};
use hansa_consistency::record::Entry;
use hansa_consistency::register::{Action, Batch, StrongValue};
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::value::State;

/// The free and the needed disk space in bytes, as [`Store::shortage`](crate::store::Store::shortage) returns them.
pub(super) type Shortage = (u64, u64);

/// Whether to drop a peer's message. That is safe, because the core tolerates lost messages and fetches the data again later.
pub(super) fn drops(shortage: Shortage, message: &Message) -> bool {
    copies_shard(message) || (is_severe(shortage) && brings_data(message))
}

/// Whether a message is a page of a whole shard, which could use up any amount of space.
fn copies_shard(message: &Message) -> bool {
    match message {
        Message::Relayed(envelope) => copies_shard(&envelope.message),
        Message::Snapshot(_)
        | Message::Transfer(Transfer::Page(_))
        | Message::History(History::Page(..)) => true,
        _ => false,
    }
}

/// Whether any other message can add data to the store.
fn brings_data(message: &Message) -> bool {
    match message {
        Message::Relayed(envelope) => brings_data(&envelope.message),
        Message::Append(append) => !run_only_deletes(&append.run),
        Message::Entries { runs, .. } => !runs.iter().all(run_only_deletes),
        Message::Accept { value, .. } => !is_deleted_value(value),
        Message::Delegated(delegated) => !is_deleted_value(&delegated.executed.value),
        Message::Delegate(delegate) => !delegate.errands.iter().all(batch_only_deletes),
        Message::Combine { errand, .. } => !batch_only_deletes(errand),
        // A peer that copies from this node, such as a new replica, must still get its replies.
        Message::Repair(repair) => !matches!(repair, Repair::Fetch { .. }),
        _ => false,
    }
}

/// Whether a state is a tombstone. An expired value is not one, because it still has its bytes.
fn is_tombstone(state: &State) -> bool {
    !state.is_found(Hlc::ZERO)
}

fn run_only_deletes(run: &Run) -> bool {
    let deletes = |entry: Entry| entry.changes.iter().all(|it| is_tombstone(&it.state));
    let mut entries = run.entries.iter().map(Entry::from_record);
    entries.all(|it| it.is_ok_and(deletes))
}

/// Whether a strong value is a tombstone without a lock. The lock of a transaction can contain a new value.
fn is_deleted_value(value: &StrongValue) -> bool {
    value.state.as_ref().is_some_and(is_tombstone) && value.intents().is_empty()
}

/// Whether a batch has only unconditional deletes. If a condition fails, the acceptors store a copy of the row's value.
fn batch_only_deletes(batch: &Batch) -> bool {
    let mut actions = batch.operations.iter().map(|it| &it.action);
    actions.all(|it| matches!(it, Action::Delete | Action::RemoveElement))
}

/// Whether free space is so low that the node also drops the peer messages that add data.
pub(super) fn is_severe((free, needed): Shortage) -> bool {
    free < needed / 4 * 3
}

/// Describes the shortage. The text is appended to "the disk is full".
pub(super) fn figures((free, needed): Shortage) -> String {
    format!(
        " ({} MiB are free, and writes need {} MiB)",
        free >> 20,
        needed.div_ceil(1 << 20)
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
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use hansa_consistency::key::{KeyspaceId, NodeId, Row};
    use hansa_consistency::message::{Append, Fetch, Need, Snapshot, Vote, Votes};
    use hansa_consistency::record::Change;
    use hansa_consistency::register::Operation;
    use hansa_consistency::session::Context;
    use hansa_consistency::version::{Ballot, Origin, ShardEpoch, Stamp, Tag};

    use super::*;

    const ORIGIN: Origin = Origin {
        node: NodeId(1),
        incarnation: 1,
    };

    fn row() -> Row {
        Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap()
    }

    fn vote() -> Vote {
        Vote {
            row: row(),
            epoch: ShardEpoch::default(),
            round: 1,
        }
    }

    fn state(value: Option<Bytes>, ttl: Option<Duration>) -> State {
        let stamp = Stamp {
            strong_version: 1,
            hlc: Hlc::from_ms(1),
            tag: Tag::Strong(Ballot::ZERO, 0),
        };
        State::written(stamp, value, ttl)
    }

    fn append(states: &[&State]) -> Message {
        let record = |state: &&State| {
            let entry = Entry {
                hlc: Hlc::from_ms(1),
                deps: Context::new(),
                request: None,
                changes: vec![Change {
                    row: row(),
                    state: State::clone(state),
                    chosen: Ballot::ZERO,
                }],
                extension: Bytes::new(),
            };
            entry.to_record()
        };
        Message::Append(Append {
            shard: row().shard(),
            run: Run {
                origin: ORIGIN,
                first: 1,
                entries: states.iter().map(record).collect(),
            },
            committed: 0,
            silent: false,
            others: Vec::new(),
            place: None,
            term: 0,
            roster: 0,
        })
    }

    fn accept(state: &State) -> Message {
        let mut value = StrongValue::default();
        value.state = Some(state.clone());
        Message::Accept {
            vote: vote(),
            ballot: Ballot::ZERO,
            value: Arc::new(value),
            next: None,
        }
    }

    fn combine(actions: Vec<Action>) -> Message {
        Message::Combine {
            vote: vote(),
            errand: Batch {
                proposer: ORIGIN,
                group: 1,
                oldest: 1,
                operations: actions.into_iter().map(Operation::new).collect(),
                eventual: None,
            },
        }
    }

    #[test]
    fn shortage_admits_deletes_unless_they_come_with_data() {
        let deleted = state(None, None);
        assert!(!brings_data(&accept(&deleted)));
        assert!(!brings_data(&append(&[&deleted, &deleted])));
        assert!(!brings_data(&combine(vec![Action::Delete])));
        for ttl in [None, Some(Duration::from_millis(1))] {
            let written = state(Some("value".into()), ttl);
            assert!(brings_data(&accept(&written)));
            assert!(brings_data(&append(&[&deleted, &written])));
        }
        let mixed = vec![Action::Delete, Action::Put("value".into())];
        assert!(brings_data(&combine(mixed)));
    }

    #[test]
    fn the_copy_of_a_shard_stops_before_replication_does() {
        let page = Message::Snapshot(Snapshot {
            shard: row().shard(),
            after: Bytes::new(),
            rows: Vec::new(),
            ends: Vec::new(),
            more: true,
            retired: Hlc::ZERO,
        });
        let entry = append(&[&state(Some("value".into()), None)]);
        assert!(drops((99, 100), &page));
        assert!(!drops((99, 100), &entry) && drops((74, 100), &entry));
    }

    #[test]
    fn shortage_admits_requests_to_copy_from_this_node() {
        let fetch = Fetch {
            shard: row().shard(),
            round: 1,
            need: Need::Rows,
            votes: Votes::Values,
            after: Bytes::new(),
        };
        assert!(!drops((0, 100), &Message::Transfer(Transfer::Fetch(fetch))));
        let rows = vec![row()];
        assert!(!brings_data(&Message::Repair(Repair::Fetch { rows })));
        assert!(brings_data(&Message::Repair(Repair::Rows {
            number: 1,
            rows: Vec::new(),
            last: true,
        })));
    }
}
