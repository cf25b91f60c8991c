//! The released messages between nodes.

use std::sync::Arc;

use bytes::Bytes;

use super::register::{Batch, Combined, Delegate, Delegated};
use super::{DetachedRequestIds, Refusal, Reply, Request, RequestIdDecoder};
use crate::clock::Hlc;
use crate::codec::Decoded;
use crate::configuration::Chain;
use crate::key::{ClusterId, KeyspaceId, NodeId, Row, ShardId};
use crate::message::{
    Append, Handover, Heartbeat, Prefix, Readmit, Receiver, Repair, Run, Sealing, Snapshot,
    Statement, Transfer, Vote,
};
use crate::register::{Promise, ReadAnswer, StrongValue};
use crate::roster::{Decree, Version};
use crate::tombstone::{Collect, Collected};
use crate::unstable as new;
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    pub cluster: ClusterId,
    pub from: NodeId,
    pub start: u64,
    pub incarnation: u32,
    pub store_sequence: u64,
    pub configuration: u64,
    pub hlc: Hlc,
    pub also: Vec<Receiver>,
    pub message: Message,
}

impl Envelope {
    pub fn may_leave_early(&self, synced: u64) -> bool {
        new::Envelope::from(self.clone()).may_leave_early(synced)
    }
}

impl From<Envelope> for new::Envelope {
    fn from(it: Envelope) -> new::Envelope {
        new::Envelope {
            start: it.start,
            incarnation: it.incarnation,
            store_sequence: it.store_sequence,
            configuration: it.configuration,
            hlc: it.hlc,
            also: it.also,
            ..new::Envelope::new(it.cluster, it.from, it.message.into())
        }
    }
}

impl TryFrom<new::Envelope> for Envelope {
    type Error = ();

    fn try_from(it: new::Envelope) -> Result<Envelope, ()> {
        Ok(Envelope {
            cluster: it.cluster,
            from: it.from,
            start: it.start,
            incarnation: it.incarnation,
            store_sequence: it.store_sequence,
            configuration: it.configuration,
            hlc: it.hlc,
            also: it.also,
            message: it.message.try_into()?,
        })
    }
}

released_enum! {
    Message {
        Heartbeat(a: Heartbeat),
        Append(a: Append),
        Committed { shard: ShardId, origin: Origin, seq: Seq, continuation: Version },
        Acknowledge { shard: ShardId, origin: Origin, seq: Seq, continuation: Version },
        ExchangeRequest { digests: Vec<u64> },
        ExchangeReply { vectors: Vec<(ShardId, Vec<Prefix>)> },
        Pull { shard: ShardId, have: Vec<Prefix>, after: Option<Bytes>, retired: Option<Hlc> },
        Snapshot(a: Snapshot),
        Repair(a: Repair),
        Entries { shard: ShardId, runs: Vec<Run>, statements: Vec<Statement>, more: bool },
        Prepare { vote: Vote, ballot: Ballot },
        Promised { vote: Vote, ballot: Ballot, promise: Promise },
        Accept { vote: Vote, ballot: Ballot, value: Arc<StrongValue>, next: Option<Ballot> },
        Accepted { vote: Vote, ballot: Ballot, along: bool },
        Nack { vote: Vote, ballot: Ballot, promised: Ballot },
        Read { vote: Vote, have: Ballot },
        ReadAnswer { vote: Vote, answer: ReadAnswer },
        StaleEpoch { vote: Vote, epoch: ShardEpoch },
        AskShare { row: Row, amount: u64 },
        Seal(a: Sealing),
        Roster(a: Decree),
        Chain(a: Chain),
        Collect(a: Collect),
        StartAsk,
        StartAnswer { seen: u64, seen_start: u64, lost: bool },
        Readmit(a: Readmit),
        Handover(a: Handover),
        ClockRefused { ahead_ms: u64 },
    }
    other {
        Collected(Collected),
        Delegate(Delegate),
        Delegated(Delegated),
        Combine { vote: Vote, errand: Batch },
        Combined { vote: Vote, ballot: Ballot, combined: Combined },
        Forward { id: u64, start: u64, request: Request },
        Forwarded { id: u64, result: Result<Reply, Refusal> },
        Transfer(Transfer),
        Relayed(Box<Envelope>),
    }
    to_successor {
        Message::Collected(it) => new::Message::Collected(it, Vec::new()),
        Message::Delegate(it) => new::Message::Delegate(it.into()),
        Message::Delegated(it) => new::Message::Delegated(it.into()),
        Message::Combine { vote, errand } => new::Message::Combine { vote, errand: errand.into() },
        Message::Combined { vote, ballot, combined } => new::Message::Combined { vote, ballot, combined: combined.into() },
        Message::Forward { id, start, request } => new::Message::Forward { id, start, request: request.into() },
        Message::Forwarded { id, result } => new::Message::Forwarded { id, result: Reply::outcome_to_successor(result) },
        Message::Transfer(it) => new::Message::from_transfer(it.clone()).unwrap_or(new::Message::Transfer(it)),
        Message::Relayed(it) => new::Message::Relayed(Box::new((*it).into())),
    }
    to_released {
        new::Message::Collected(it, _) => Message::Collected(it),
        new::Message::Delegate(it) => Message::Delegate(it.try_into()?),
        new::Message::Delegated(it) => Message::Delegated(it.try_into()?),
        new::Message::Combine { vote, errand } => Message::Combine { vote, errand: errand.try_into()? },
        new::Message::Combined { vote, ballot, combined } => Message::Combined { vote, ballot, combined: combined.try_into()? },
        new::Message::Forward { id, start, request } => Message::Forward { id, start, request: request.try_into()? },
        new::Message::Forwarded { id, result } => Message::Forwarded { id, result: Reply::outcome_from_successor(result) },
        new::Message::Transfer(it) => Message::Transfer(it),
        new::Message::History(it) => Message::Transfer(it.to_transfer()),
        new::Message::Relayed(it) => Message::Relayed(Box::new((*it).try_into()?)),
    }
}

impl Message {
    pub(super) fn successor(&self) -> new::Message {
        self.clone().into()
    }

    /// Lets `change` modify this message in the form of its successor.
    fn modify<T>(&mut self, change: impl FnOnce(&mut new::Message) -> T) -> T {
        let mut message = self.successor();
        let result = change(&mut message);
        if let Ok(changed) = message.try_into() {
            *self = changed;
        }
        result
    }

    pub fn keyspaces(&self, each: &mut dyn FnMut(KeyspaceId)) {
        self.successor().keyspaces(each);
    }

    pub fn is_vote(&self) -> bool {
        self.successor().is_vote()
    }

    pub fn tells_of_the_store(&self) -> bool {
        self.successor().tells_of_the_store()
    }

    pub fn is_bound_to_roles(&self) -> bool {
        self.successor().is_bound_to_roles()
    }

    pub fn name(&self) -> &'static str {
        self.successor().name()
    }

    pub fn register_row(&self) -> Option<&Row> {
        match self {
            Message::Prepare { vote, .. }
            | Message::Promised { vote, .. }
            | Message::Accept { vote, .. }
            | Message::Accepted { vote, .. }
            | Message::Combine { vote, .. }
            | Message::Combined { vote, .. }
            | Message::Nack { vote, .. }
            | Message::Read { vote, .. }
            | Message::ReadAnswer { vote, .. }
            | Message::StaleEpoch { vote, .. }
            | Message::Delegate(Delegate { vote, .. })
            | Message::Delegated(Delegated { vote, .. }) => Some(&vote.row),
            _ => None,
        }
    }
}

impl DetachedRequestIds {
    #[doc(hidden)]
    pub fn take(message: &mut Message) -> Option<DetachedRequestIds> {
        message.modify(DetachedRequestIds::detach)
    }
}

impl RequestIdDecoder {
    #[doc(hidden)]
    pub fn restore(&mut self, message: &mut Message, difference: &Bytes) -> Decoded<()> {
        message.modify(|it| self.attach(it, difference))
    }
}
