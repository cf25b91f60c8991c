//! A [`CommitGroup`] is the unit of group commit: the writes of one atomic batch, and the replies and messages that wait until the batch is
//! durable.
//!
//! The driver fills a group with the effects of consecutive *steps*, each of which passes one event to the replica. It then hands the group
//! to the *pipeline* (`pipeline.rs`), which syncs the writes and releases the replies and messages.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::durability::BatchSequence;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::Write;
use hansa_consistency::request::{Refusal, Reply};
use hansa_consistency::version::{Origin, Seq};
use tokio::sync::oneshot;

use super::failure::{Failure, OpenRequest};
use super::tips::PendingTip;
use crate::limits::{GROUP_BYTES_MAX, GROUP_EVENTS_MAX};

/// An effect that is released once the writes before it are durable.
#[derive(Debug)]
pub(super) enum Output {
    /// A message to a peer or to this node itself.
    Send { to: NodeId, envelope: Envelope },
    /// A reply to a client.
    Reply {
        open: OpenRequest,
        result: Result<Reply, Refusal>,
    },
    /// A position up to which change streams may read (`tips.rs`).
    Tip(Box<PendingTip>),
    /// Notifies a task that all earlier outputs have been sent.
    Flushed(oneshot::Sender<()>),
    /// Lets the store discard a range of log entries that will not be read again.
    Forget {
        /// The key of the first entry.
        from: Bytes,
        /// The exclusive end of the range.
        to: Bytes,
    },
}

/// The total size of the keys and values of these writes.
pub(super) fn bytes_of(writes: &[Write]) -> usize {
    let bytes = |write: &Write| write.key.len() + write.value.as_ref().map_or(0, |it| it.len());
    writes.iter().map(bytes).sum()
}

/// One atomic batch with one sync, and the outputs that wait for that sync.
#[derive(Debug)]
pub(super) struct CommitGroup {
    /// Increases by one with each group of a driver.
    pub(super) number: u64,
    /// The number of the replica's *life* in which the group was produced. A disk failure ends a life (see [`Failure`]).
    pub(super) life: u64,
    /// The number of writes that the group's steps made. The writes themselves are in the driver's buffer of writes that are not yet
    /// durable.
    writes: usize,
    /// The group's last write to each key. It is set when the group is handed to the pipeline, and the apply stage takes it.
    pub(super) batch: Option<Arc<Vec<Write>>>,
    pub(super) sequence: BatchSequence,
    pub(super) outputs: Vec<Output>,
    /// The number of steps that added a write or an output.
    pub(super) events: usize,
    /// The total size of the keys and values that the group's steps wrote.
    bytes: usize,
    /// Set if this group or an earlier one failed. The outputs are then not released.
    pub(super) failed: Option<Failure>,
}

impl CommitGroup {
    pub(super) fn new(number: u64, life: u64) -> CommitGroup {
        CommitGroup {
            number,
            life,
            writes: 0,
            batch: None,
            sequence: BatchSequence::default(),
            outputs: Vec::new(),
            events: 0,
            bytes: 0,
            failed: None,
        }
    }

    /// Creates the next, empty group, with capacity for as many outputs as this group has.
    pub(super) fn successor(&self) -> CommitGroup {
        CommitGroup {
            outputs: Vec::with_capacity(self.outputs.len()),
            ..CommitGroup::new(self.number + 1, self.life)
        }
    }

    /// The number of writes and outputs.
    pub(super) fn held(&self) -> usize {
        self.writes + self.outputs.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held() == 0
    }

    /// Whether the group must be handed to the pipeline before more events are stepped. An empty group never counts as full, because
    /// the driver does not hand over empty groups and would wait forever.
    pub(super) fn is_full(&self) -> bool {
        !self.is_empty() && (self.events >= GROUP_EVENTS_MAX || self.bytes >= GROUP_BYTES_MAX)
    }

    /// Counts writes against the limits of the group.
    pub(super) fn count(&mut self, writes: &[Write]) {
        self.bytes += bytes_of(writes);
        self.writes += writes.len();
    }

    pub(super) fn send(&mut self, to: NodeId, envelope: Envelope, rules: Rules) {
        self.sequence.hold(&envelope.message, rules);
        self.outputs.push(Output::Send { to, envelope });
    }

    pub(super) fn reply(&mut self, mut open: OpenRequest, mut result: Result<Reply, Refusal>) {
        open.reply_to.charge(&mut result);
        self.outputs.push(Output::Reply { open, result });
    }

    pub(super) fn forget(&mut self, shard: ShardId, origin: Origin, upto: Seq) {
        self.outputs.push(Output::Forget {
            from: layout::entry(shard, origin, 0),
            to: layout::entry(shard, origin, upto.saturating_add(1)),
        });
    }

    /// Fails all requests that wait for this group, and drops its messages.
    pub(super) fn fail(self, failure: &Failure, leaked: u64) {
        for output in self.outputs {
            if let Output::Reply { open, result } = output {
                open.fail_with(result, failure, leaked);
            }
        }
    }
}

/// Whether a message may cause another node to apply a client's write.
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
    fn a_group_is_full_at_its_event_limit_or_byte_limit_unless_it_is_empty() {
        let write = |bytes: usize| Write {
            family: Family::Data,
            key: Bytes::from_static(b"key"),
            value: Some(vec![0; bytes].into()),
        };
        let mut group = CommitGroup::new(1, 0);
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
