//! The order in which events that wait for their records are *stepped* (passed to the replica), and the queues in which their reads wait
//! for the *pool* of prefetch threads.
//!
//! The events of one *lane* are stepped in the order of their arrival. Events in different lanes may overtake each
//! other. The protocol tolerates any order of messages, so the lanes only keep the orders that callers expect or that
//! save work:
//!
//! | Event | Lane |
//! | --- | --- |
//! | A request for a key, even if a peer forwarded it | The partition key |
//! | The puts of a batch write that share an entry | The first partition key |
//! | A Paxos message for a row | The partition key |
//! | A scan, or the reply to a forwarded request | None |
//! | A pull, or a message that copies or repairs a shard | The sender and the shard |
//! | Any other message | The sender |
//!
//! A *pull* is a peer's request for log entries that it lacks. A heartbeat shares a lane with the sender's earlier log entries, and so
//! waits for them. The heartbeat announces those entries, so if it overtook them, the node would consider them missing and pull them again.
//! A heartbeat does not wait for votes, requests, pulls or transfers.

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Row, ShardId, partition_prefix};
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::task::BackgroundTask;

use super::Work;
use crate::driver::Caller;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Lane {
    Key(Bytes),
    Peer(NodeId),
    /// Pulls, transfers and repairs for one sender and shard. Such an event also waits for the earlier events in the sender's
    /// `Peer` lane, but does not delay later events in that lane.
    Bulk(NodeId, Option<ShardId>),
    Task(BackgroundTask),
}

/// A queue of reads. The pool serves all queues in turn, so the backlog of one queue does not delay the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    Client(Caller, ReadKind),
    Peer(NodeId, ReadKind),
    /// Background tasks, and events that already hold pages (loaded key ranges). This queue is exempt from `PREFETCH_SCANS_MAX`, the
    /// limit on the number of events that hold pages.
    Node,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ReadKind {
    Strong,
    Rows,
    Ranges,
}

impl Work {
    pub(super) fn lane(&self) -> Option<Lane> {
        match self {
            Work::Request { request, .. } => request.command.row().map(key_lane),
            Work::Task(task) => Some(Lane::Task(task.clone())),
            Work::Message { envelope, .. } => {
                let Envelope { from, message, .. } = original(envelope);
                match message {
                    Message::Forward { request, .. } => request.command.row().map(key_lane),
                    // The messages of strong scans can read many rows, so log entries and heartbeats must not wait for them.
                    Message::Forwarded { .. } | Message::ReadRange(_) | Message::RangeReport(_) => {
                        None
                    }
                    Message::AskShare { row, .. } => Some(key_lane(row)),
                    Message::Pull { shard, .. } => Some(Lane::Bulk(*from, Some(*shard))),
                    Message::Snapshot(page) => Some(Lane::Bulk(*from, Some(page.shard))),
                    Message::Transfer(it) => Some(Lane::Bulk(*from, Some(it.shard()))),
                    Message::History(it) => Some(Lane::Bulk(*from, Some(it.shard()))),
                    Message::Collect(it) => Some(Lane::Bulk(*from, Some(it.shard))),
                    Message::Repair(_) => Some(Lane::Bulk(*from, None)),
                    other => Some(other.register_row().map_or(Lane::Peer(*from), key_lane)),
                }
            }
        }
    }

    pub(super) fn source(&self) -> Source {
        match self {
            Work::Request {
                caller, request, ..
            } => Source::Client(*caller, kind_of(request)),
            Work::Task(_) => Source::Node,
            Work::Message { envelope, .. } => {
                let Envelope { from, message, .. } = original(envelope);
                let kind = match message {
                    Message::Forward { request, .. } => kind_of(request),
                    Message::ReadRange(_) => ReadKind::Ranges,
                    Message::RangeReport(_) => ReadKind::Strong,
                    _ if self.is_background() => ReadKind::Ranges,
                    _ if message.register_row().is_some() => ReadKind::Strong,
                    _ => ReadKind::Rows,
                };
                Source::Peer(*from, kind)
            }
        }
    }

    /// Whether the event is background work, whose scans may need the disk even while other reads are served from memory. The pool
    /// therefore always reads the key ranges of such an event.
    pub(super) fn is_background(&self) -> bool {
        match self {
            Work::Request { .. } => false,
            Work::Task(_) => true,
            Work::Message { envelope, .. } => matches!(
                envelope.message,
                Message::Pull { .. }
                    | Message::Snapshot(_)
                    | Message::Transfer(_)
                    | Message::History(_)
                    | Message::Collect(_)
                    | Message::Repair(_)
            ),
        }
    }

    pub(super) fn is_forward(&self) -> bool {
        matches!(self, Work::Message { envelope, .. } if matches!(envelope.message, Message::Forward { .. }))
    }
}

/// The envelope of the node that wrote a message, which another node may have relayed.
fn original(envelope: &Envelope) -> &Envelope {
    match &envelope.message {
        Message::Relayed(inner) => inner,
        _ => envelope,
    }
}

fn key_lane(row: &Row) -> Lane {
    let key = row.as_bytes();
    let length = partition_prefix(key).map_or(key.len(), <[u8]>::len);
    Lane::Key(key.slice(..length))
}

fn kind_of(request: &Request) -> ReadKind {
    match (&request.command, request.level) {
        (Command::Scan(_) | Command::QueryIndex(_), _) => ReadKind::Ranges,
        (_, Level::Strong) => ReadKind::Strong,
        _ => ReadKind::Rows,
    }
}
