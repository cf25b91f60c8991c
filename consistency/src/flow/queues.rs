//! The waiting messages of one class. Each keyspace has a queue, and the queues take turns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::Piece;
use super::class::{Class, Label, Role};
use crate::key::ShardId;
use crate::limits::flow::QUEUED_MESSAGE_BYTES;

/// A message that is not completely sent.
#[derive(Debug)]
pub(super) struct Queued<T> {
    /// `None` once the first part is sent.
    pub(super) message: Option<T>,
    pub(super) label: Label,
    pub(super) class: Class,
    /// The bytes that are left.
    pub(super) bytes: usize,
    pub(super) since: Duration,
}

impl<T> Queued<T> {
    pub(super) fn take(&mut self, most: usize) -> Piece<T> {
        let bytes = self.bytes.min(most);
        self.bytes -= bytes;
        Piece {
            message: self.message.take(),
            queue: self.label.queue(self.class),
            bytes,
            left: self.bytes,
            class: self.class,
            keyspace: self.label.keyspace,
        }
    }
}

/// A queue with at least one message.
#[derive(Debug)]
struct Queue<T> {
    messages: VecDeque<Queued<T>>,
    /// The shards in which the peer will lack entries even after these messages. It would discard their pushes.
    gaps: BTreeSet<ShardId>,
}

impl<T> Queue<T> {
    /// Removes the matching messages of which no part is sent, and subtracts them from `bytes`. Returns the freed memory.
    fn remove_unsent(&mut self, bytes: &mut usize, matches: impl Fn(&Queued<T>) -> bool) -> usize {
        let mut memory = 0;
        self.messages.retain(|it| {
            let is_removed = it.message.is_some() && matches(it);
            if is_removed {
                *bytes -= it.bytes;
                memory += it.bytes + QUEUED_MESSAGE_BYTES;
            }
            !is_removed
        });
        memory
    }
}

#[derive(Debug)]
pub(super) struct Queues<T> {
    queues: BTreeMap<u32, Queue<T>>,
    /// The numbers of the queues, in the order of their turns.
    turns: VecDeque<u32>,
    /// The bytes that the first queue has sent in its turn.
    turn_bytes: usize,
    bytes: usize,
}

impl<T> Default for Queues<T> {
    fn default() -> Queues<T> {
        Queues {
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
            turn_bytes: 0,
            bytes: 0,
        }
    }
}

impl<T> Queues<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn has_queue(&self, number: u32) -> bool {
        self.queues.contains_key(&number)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn oldest(&self) -> Option<Duration> {
        let heads = self.queues.values().filter_map(|it| it.messages.front());
        heads.map(|it| it.since).min()
    }

    /// The shards that have queued log entries.
    pub(super) fn shards(&self) -> BTreeSet<ShardId> {
        let messages = self.queues.values().flat_map(|it| &it.messages);
        messages.filter_map(|it| it.label.role.shard()).collect()
    }

    pub(super) fn push(&mut self, queued: Queued<T>) {
        let number = queued.label.queue(queued.class);
        let queue = self.queues.entry(number).or_insert_with(|| {
            self.turns.push_back(number);
            Queue {
                messages: VecDeque::new(),
                gaps: BTreeSet::new(),
            }
        });
        if let Role::Entries { shard, more } = queued.label.role {
            match more {
                true => queue.gaps.insert(shard),
                false => queue.gaps.remove(&shard),
            };
        }
        self.bytes += queued.bytes;
        queue.messages.push_back(queued);
    }

    /// The message from which [`Queues::pop`] takes its piece.
    pub(super) fn head(&self) -> Option<&Queued<T>> {
        self.queues.get(self.turns.front()?)?.messages.front()
    }

    pub(super) fn pop(&mut self, part_bytes: usize) -> Option<Piece<T>> {
        let number = *self.turns.front()?;
        let messages = &mut self.queues.get_mut(&number)?.messages;
        let piece = messages.front_mut()?.take(part_bytes);
        if piece.left == 0 {
            messages.pop_front();
        }
        self.bytes -= piece.bytes;
        self.turn_bytes += piece.bytes;
        if messages.is_empty() {
            self.queues.remove(&number);
            self.turns.pop_front();
            self.turn_bytes = 0;
        } else if self.turn_bytes >= part_bytes {
            self.turns.rotate_left(1);
            self.turn_bytes = 0;
        }
        Some(piece)
    }

    /// Removes the unsent votes and answers to reads that were queued before this time. Returns the freed memory.
    pub(super) fn remove_stale(&mut self, before: Duration) -> usize {
        let mut memory = 0;
        self.queues.retain(|number, queue| {
            if queue.messages.front().is_some_and(|it| it.since < before) {
                let is_stale = |it: &Queued<T>| {
                    matches!(it.label.role, Role::Vote | Role::Read) && it.since < before
                };
                memory += queue.remove_unsent(&mut self.bytes, is_stale);
            }
            if queue.messages.is_empty() {
                self.turns.retain(|it| it != number);
            }
            !queue.messages.is_empty()
        });
        memory
    }

    /// Records that a message was dropped, which leaves a gap if it had log entries.
    pub(super) fn note_dropped(&mut self, label: Label) {
        if let Role::Push(shard) | Role::Entries { shard, .. } = label.role
            && let Some(queue) = self.queues.get_mut(&label.queue(Class::Bulk))
        {
            queue.gaps.insert(shard);
        }
    }

    /// Whether the message is a push that would follow a gap.
    pub(super) fn is_useless(&self, label: Label) -> bool {
        let queue = self.queues.get(&label.queue(Class::Bulk));
        matches!(label.role, Role::Push(shard) if queue.is_some_and(|it| it.gaps.contains(&shard)))
    }

    /// If the message is the reply to a pull, removes the pushes whose entries it or a later reply contains. Returns the freed memory. The
    /// caller must then queue the reply.
    pub(super) fn remove_replaced(&mut self, label: Label) -> usize {
        let queue = self.queues.get_mut(&label.queue(Class::Bulk));
        let (Role::Entries { shard, .. }, Some(queue)) = (label.role, queue) else {
            return 0;
        };
        queue.remove_unsent(&mut self.bytes, |it| it.label.role == Role::Push(shard))
    }
}
