//! A group: the writes of one atomic batch, and the replies and messages that wait until the batch is durable.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::port::Write;
use hansa_consistency::request::{Refusal, Reply};
use hansa_consistency::version::{Origin, Seq};
use tokio::sync::oneshot;

use super::failure::{Failure, OpenRequest};
use super::tips::PendingTip;
use crate::limits::{GROUP_BYTES_MAX, GROUP_EVENTS_MAX};

/// Something to say once the writes before it are durable.
#[derive(Debug)]
pub(super) enum Output {
    /// To a peer, or to this node itself.
    Send { to: NodeId, envelope: Envelope },
    /// To a client.
    Reply {
        open: OpenRequest,
        result: Result<Reply, Refusal>,
    },
    /// To who follows changes.
    Tip(Box<PendingTip>),
    /// To a task that waits until everything before this has been sent.
    Flushed(oneshot::Sender<()>),
    /// To the store: nobody reads these log entries any more.
    Forget {
        /// The key of the first one.
        from: Bytes,
        /// The first key behind them.
        to: Bytes,
    },
}

/// The total size of the keys and values of these writes.
pub(super) fn bytes_of(writes: &[Write]) -> usize {
    let bytes = |write: &Write| write.key.len() + write.value.as_ref().map_or(0, |it| it.len());
    writes.iter().map(bytes).sum()
}

/// One atomic batch with one sync, and what waits for it.
#[derive(Debug)]
pub(super) struct Group {
    /// Rises by one with every group of a driver.
    pub(super) number: u64,
    /// Which life of the replica stepped it; see [`Failure`].
    pub(super) life: u64,
    /// The number of writes that its steps made. The writes themselves are among the driver's pending writes.
    writes: usize,
    /// The last of those writes to each key, from the handover until the store has applied them.
    pub(super) batch: Option<Arc<Vec<Write>>>,
    /// The store sequence after its writes, if it has any.
    pub(super) sequence: Option<u64>,
    pub(super) says: Vec<Output>,
    /// Whether something it says waits for the small sequence file.
    pub(super) votes: bool,
    /// Steps that left something in it.
    pub(super) events: usize,
    /// Bytes of the keys and values that its steps wrote.
    bytes: usize,
    /// Why it is not to be carried out, when an earlier one failed.
    pub(super) failed: Option<Failure>,
}

impl Group {
    pub(super) fn new(number: u64, life: u64) -> Group {
        Group {
            number,
            life,
            writes: 0,
            batch: None,
            sequence: None,
            says: Vec::new(),
            votes: false,
            events: 0,
            bytes: 0,
            failed: None,
        }
    }

    /// The empty group that follows this one, with room for as many outputs.
    pub(super) fn successor(&self) -> Group {
        Group {
            says: Vec::with_capacity(self.says.len()),
            ..Group::new(self.number + 1, self.life)
        }
    }

    /// How many writes and things to say are in it.
    pub(super) fn held(&self) -> usize {
        self.writes + self.says.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held() == 0
    }

    /// Whether it must be handed on before more events are stepped. Never when it is empty: an empty group is
    /// not handed on, and the driver would wait for ever.
    pub(super) fn is_full(&self) -> bool {
        !self.is_empty() && (self.events >= GROUP_EVENTS_MAX || self.bytes >= GROUP_BYTES_MAX)
    }

    /// Counts writes against the limits of the group.
    pub(super) fn count(&mut self, writes: &[Write]) {
        self.bytes += bytes_of(writes);
        self.writes += writes.len();
    }

    pub(super) fn send(&mut self, to: NodeId, envelope: Envelope) {
        self.votes |= envelope.message.is_vote();
        self.says.push(Output::Send { to, envelope });
    }

    pub(super) fn reply(&mut self, open: OpenRequest, result: Result<Reply, Refusal>) {
        self.says.push(Output::Reply { open, result });
    }

    pub(super) fn forget(&mut self, shard: ShardId, origin: Origin, upto: Seq) {
        self.says.push(Output::Forget {
            from: layout::entry(shard, origin, 0),
            to: layout::entry(shard, origin, upto.saturating_add(1)),
        });
    }

    /// Tells everybody who waits for this group that it was not made durable. What it was to send stays unsaid.
    pub(super) fn fail(self, failure: &Failure, leaked: u64) {
        for say in self.says {
            if let Output::Reply { open, result } = say {
                open.fail_with(result, failure, leaked);
            }
        }
    }
}

/// Whether a message may bring a client's write into effect elsewhere.
pub(super) fn carries_writes(message: &Message) -> bool {
    matches!(
        message,
        Message::Append(_)
            | Message::Entries { .. }
            | Message::Roster(_)
            | Message::Accept { .. }
            | Message::Delegate(_)
            | Message::Combine { .. }
            | Message::Forward { .. }
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hansa_consistency::port::Family;

    use super::*;

    #[test]
    fn a_group_is_full_by_events_or_bytes_and_never_when_empty() {
        let write = |bytes: usize| Write {
            family: Family::Data,
            key: Bytes::from_static(b"key"),
            value: Some(vec![0; bytes].into()),
        };
        let mut group = Group::new(1, 0);
        group.events = GROUP_EVENTS_MAX;
        assert!(
            !group.is_full(),
            "reads that left at once leave nothing to hand on"
        );
        group.count(&[write(1)]);
        assert!(group.is_full());
        group.events = 1;
        assert!(!group.is_full());
        group.count(&[write(GROUP_BYTES_MAX)]);
        assert!(group.is_full());
    }
}
