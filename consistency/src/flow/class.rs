//! Sorts messages into the classes of a link.

use crate::key::{KeyspaceId, ShardId};
use crate::limits::flow::{
    BULK_QUEUE_BYTES_MAX, LINK_QUEUE_BYTES_MAX, PUSH_QUEUE_BYTES_MAX, URGENT_BYTES_MAX,
    VALUE_QUEUE_BYTES_MAX,
};
use crate::message::{Envelope, History, Message, Transfer};

/// How soon a message must arrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Heartbeats, and small votes, requests and replies.
    Urgent,
    /// Large votes, requests and replies.
    Value,
    /// Everything that can wait: log entries, copies of shards, and repair.
    Bulk,
}

impl Class {
    /// All classes.
    pub const ALL: [Class; 3] = [Class::Urgent, Class::Value, Class::Bulk];

    /// The class of a vote, request or reply of this size.
    pub(crate) fn of_request(bytes: usize) -> Class {
        match bytes {
            0..=URGENT_BYTES_MAX => Class::Urgent,
            _ => Class::Value,
        }
    }

    /// The word used in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Class::Urgent => "urgent",
            Class::Value => "value",
            Class::Bulk => "bulk",
        }
    }
}

/// The properties of a message that determine its place in a link's queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    pub(super) role: Role,
    pub(super) keyspace: Option<KeyspaceId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Urgent at any size.
    Control,
    Request,
    /// A request that lists the sender's log positions.
    Positions,
    /// A message of a strong round. The round may end without it, or else repeats it.
    Vote,
    /// The same, for the answer to a read. No admission limits these answers.
    Read,
    /// A client's request, which the receiver drops as a duplicate if too many later ones have passed it.
    Forward,
    /// Committed entries for the receiver alone, which it can also pull.
    Push(ShardId),
    /// The reply to a pull. With `more`, the receiver still lacks entries afterward.
    Entries {
        shard: ShardId,
        more: bool,
    },
    /// Any other message that must keep its place among a shard's entries.
    Log(ShardId),
    /// A part of a shard's copy, or of a repair.
    Copy,
}

impl Label {
    /// The label of a small message about the link or the node.
    pub const CONTROL: Label = Label {
        role: Role::Control,
        keyspace: None,
    };

    /// The label of one of the core's messages.
    pub fn of(envelope: &Envelope) -> Label {
        let role = match &envelope.message {
            Message::Heartbeat(_) | Message::Progress(_) => Role::Control,
            Message::Append(it) if it.place.is_some() && envelope.also.is_empty() => {
                Role::Push(it.shard)
            }
            Message::Append(it) => Role::Log(it.shard),
            Message::Committed { shard, .. } => Role::Log(*shard),
            Message::Relayed(original) => match &original.message {
                Message::Append(it) => Role::Log(it.shard),
                _ => Role::Request,
            },
            Message::Entries { shard, more, .. } => Role::Entries {
                shard: *shard,
                more: *more,
            },
            Message::ExchangeReply { .. } => Role::Positions,
            Message::Forward { .. } => Role::Forward,
            Message::Snapshot(_)
            | Message::Repair(_)
            | Message::Transfer(Transfer::Page(_))
            | Message::History(History::Page(..)) => Role::Copy,
            Message::ReadAnswer { .. } => Role::Read,
            message if message.register_row().is_some() => Role::Vote,
            _ => Role::Request,
        };
        let mut keyspace = role.shard().map(|it| it.keyspace);
        if keyspace.is_none() {
            let mut first = |it| keyspace = keyspace.or(Some(it));
            envelope.message.keyspaces(&mut first);
        }
        Label { role, keyspace }
    }

    pub(super) fn class(self, bytes: usize) -> Class {
        match self.role {
            Role::Control => Class::Urgent,
            Role::Request | Role::Positions | Role::Vote | Role::Read | Role::Forward => {
                Class::of_request(bytes)
            }
            _ => Class::Bulk,
        }
    }

    /// Whether the message may pass bytes that are in flight. If log positions did, the peer would pull entries that are on their way.
    pub(super) fn may_bypass(self) -> bool {
        !matches!(self.role, Role::Control | Role::Positions)
    }

    /// The memory of a link's queues beyond which the message is dropped, in bytes.
    pub(super) fn memory_limit(self, class: Class) -> usize {
        match (self.role, class) {
            (Role::Push(_), _) => PUSH_QUEUE_BYTES_MAX,
            (_, Class::Bulk) => BULK_QUEUE_BYTES_MAX,
            (_, Class::Value) => VALUE_QUEUE_BYTES_MAX,
            (_, Class::Urgent) => LINK_QUEUE_BYTES_MAX,
        }
    }

    /// The number of the message's queue. All copies share one queue, so that they delay no keyspace's entries. So do all
    /// forwarded requests, which keeps them in order. A keyspace's answers to reads have their own queue, so that they delay no writes.
    pub(super) fn queue(self, class: Class) -> u32 {
        let keyspace = self
            .keyspace
            .filter(|_| !matches!(self.role, Role::Copy | Role::Forward));
        let kinds = Class::ALL.len() as u32 + 1;
        let kind = match self.role {
            Role::Read => kinds - 1,
            _ => class as u32,
        };
        keyspace.map_or(0, |it| u32::from(it.0) + 1) * kinds + kind
    }
}

impl Role {
    /// The shard whose log the message continues.
    pub(super) fn shard(self) -> Option<ShardId> {
        match self {
            Role::Push(shard) | Role::Entries { shard, .. } | Role::Log(shard) => Some(shard),
            _ => None,
        }
    }
}
