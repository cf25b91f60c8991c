//! *Ships* the node's committed log entries, that is, pushes them to other regions. Also notifies the node's own region of the commit.
//!
//! No timer repeats a push: a receiver that misses one pulls the entries (`anti_entropy.rs`). Unless a client is waiting
//! for other regions, each region receives one copy (`relay.rs`).
//!
//! A node's *neighbours* are the other replicas of the shard in its region. The pushes to each node in another region are numbered, so that
//! the receiver can detect a missing push.

use std::sync::Arc;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::message::{Append, Message, Receiver, Run};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::record::Entry;
use crate::version::{Dot, Origin, Seq};

use crate::replica::Replica;
use crate::replica::logs::append::first_chunk;
use crate::replica::own_entries::OwnEntry;
use crate::replica::step::Step;

impl Replica {
    /// Ships a committed entry again when a client retries the write and waits for other regions to store it. The first push may not have
    /// requested acknowledgements.
    pub(crate) fn ship_again(&mut self, step: &mut Step<'_>, shard: ShardId, dot: Dot) {
        let Dot { origin, seq } = dot;
        let awaited = self.shards.get(&shard).is_some_and(|held| {
            held.applied(origin) >= seq && held.is_awaited_elsewhere(origin, seq..=seq)
        });
        if !awaited {
            return;
        }
        match step.load::<Entry>(Family::Log, &layout::entry(shard, origin, seq)) {
            Ok(Some(entry)) => {
                let record = entry.to_record();
                self.ship(step, shard, origin, &[OwnEntry { seq, entry, record }]);
            }
            Ok(None) => {}
            Err(damage) => {
                self.handle_damage(step, damage);
            }
        }
    }

    /// Pushes this node's committed entries to other regions, and notifies its neighbours of the commit. Entries that do not
    /// fit into one push are omitted. The receivers notice the gap and pull them.
    pub(crate) fn ship(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        entries: &[OwnEntry],
    ) {
        debug_assert!(!entries.is_empty(), "a push must contain an entry");
        let roster = self.newest_accepted(shard);
        let first = entries.first().map(|it| it.seq);
        let (Some(held), Some(first)) = (self.shards.get(&shard), first) else {
            return;
        };
        let committed = held.applied(origin);
        let (me, placement) = (self.me.node, Arc::clone(&held.placement));
        let committers = placement.committers(me);
        let is_far = |node: &NodeId| *node != me && !committers.is_some_and(|own| own.has(*node));
        if !placement.holders().nodes().any(|node| is_far(&node)) {
            return self.send_committed(step, shard, origin, committed);
        }
        let silent = !held.is_awaited_elsewhere(origin, first..=committed);
        let others = held.other_ends(origin);
        let records = entries.iter().map(|it| &it.record);
        let piece = first_chunk(records, self.batches.push_bytes);
        let whole = piece.len() == entries.len();
        let mut complete = self.complete_up_to(shard, origin);
        if let Some(last) = entries.get(piece.len() - 1).filter(|_| !whole) {
            complete = complete.min(last.entry.hlc);
        }
        let append = Message::Append(Append {
            shard,
            run: Run {
                origin,
                first,
                entries: piece,
            },
            committed,
            silent,
            others,
            place: None,
            term: 0,
            roster,
        });
        for nodes in placement.holders().regions().values() {
            let receivers = nodes.iter().copied().filter(is_far);
            let receivers = receivers.filter_map(|node| self.next_push(node, complete, whole));
            let receivers: Vec<Receiver> = receivers.collect();
            match silent {
                true => self.send_to_region(step, receivers, &append),
                // A client is waiting for acknowledgements, so do not depend on a relay.
                false => self.send_to_each(step, receivers, &append),
            }
        }
        self.send_committed(step, shard, origin, committed);
    }

    fn send_committed(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin, seq: Seq) {
        let continuation = self.term_for_messages(shard, origin);
        for node in self.neighbours(shard) {
            if self.peers.get(&node).is_some_and(|peer| peer.up) {
                let word = Message::Committed {
                    shard,
                    origin,
                    seq,
                    continuation,
                };
                self.send(step, node, word);
            }
        }
    }

    /// Numbers the next push to a node. If `whole` is false, some entries did not fit into the push, and a number is skipped so that the
    /// receiver notices. Returns `None` if the node is not connected.
    fn next_push(&mut self, node: NodeId, complete: Hlc, whole: bool) -> Option<Receiver> {
        let peer = self.peers.get_mut(&node)?;
        // Number only the pushes to other regions. A peer in this region may also receive uncommitted entries of other shards, which are
        // not numbered, so a sequence would not cover all entries.
        let place = (peer.region != self.me.region).then(|| peer.next_place(complete));
        if !whole {
            peer.skip_push();
        }
        peer.up.then_some(Receiver { node, place })
    }

    /// The timestamp up to which all of this node's entries, in all shards, are committed.
    fn complete_up_to(&self, shard: ShardId, origin: Origin) -> Hlc {
        let held = self.shards.get(&shard);
        let log = held.and_then(|held| held.logs.get(&origin));
        match self.logs.uncommitted.oldest() {
            Some(oldest) if !self.rules.broken(Mutant::PushesHideUncommitted) => Hlc(oldest.0 - 1),
            _ => log.map_or(Hlc::ZERO, |log| log.hlc),
        }
    }
}
