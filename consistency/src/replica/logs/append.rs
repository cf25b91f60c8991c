//! Appends entries to the node's own logs, and commits them in the region. This file also receives pushed entries and
//! acknowledgements.
//!
//! A new entry becomes durable with the other store writes of the step. If the region has one replica of the shard, that commits the entry.
//! Otherwise, the node pushes the entry to the region's other replicas, and commits it when a majority has stored it durably. Only then
//! does the node apply the entry, reply to the client and ship the entry to other regions.
//!
//! To *ship* an entry is to push it to other regions. A node's *neighbours* are the other replicas of the shard in its region. A *term* is
//! a period in which the node appends under one ballot. When a term ends, the region decides where the node's logs end, and uncommitted
//! entries beyond that end are *void*: the next term reuses their positions (`term.rs`).

use std::collections::{BTreeMap, btree_map};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::Encode;
use crate::effect::Note;
use crate::flow::Class;
use crate::key::{NodeId, RegionId, ShardId};
use crate::layout;
use crate::limits::PUSH_AGAIN_MS;
use crate::message::{Append, Message, Run};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Entry;
use crate::request::{Level, Reason, Refusal};
use crate::version::{Dot, Origin, Seq};

use crate::replica::internal_events::InternalEvent;
use crate::replica::own_entries::OwnEntry;
use crate::replica::peer::Peer;
use crate::replica::pending::Jobs;
use crate::replica::shard::{PendingReply, PushProgress, Shard};
use crate::replica::step::{Step, damaged};
use crate::replica::{Replica, Standing};

const WRITE_ABANDONED: &str = "this node detected that it had lost data before the write was replicated within its region; read \
    the key on another node, and write it again if the write is missing";

impl Replica {
    /// Appends an entry to this node's log of a shard. The `waiting` replies are sent once the entry is durable in enough regions.
    pub(crate) fn append(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        entry: Entry,
        waiting: Vec<PendingReply>,
    ) {
        if self.is_append_blocked(shard) {
            self.refuse_abandoned_writes(step, waiting);
            return;
        }
        let origin = self.open_origin(step);
        self.note_assigned(shard);
        self.membership.note_own_entry(entry.first_hlc());
        let me = self.me.node;
        let term = self.roster_term(shard);
        let is_enough = self
            .committers(shard)
            .is_none_or(|it| it.reached(|node| node == me));
        let alone =
            (is_enough && self.may_commit(shard)) || self.rules.broken(Mutant::CommittedAlone);
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let log = held.logs.entry(origin).or_default();
        log.term = log.term.max(term);
        log.logged += 1;
        let record = entry.to_record();
        log.bytes += record.len() as u64;
        let (seq, applied) = (log.logged, log.applied);
        let dot = Dot { origin, seq };
        step.put(
            Family::Log,
            layout::entry(shard, origin, seq),
            record.clone(),
        );
        wait_for(&mut self.jobs, held, dot, waiting);
        let own = OwnEntry { seq, entry, record };
        if alone && applied + 1 == seq {
            // Fast path for most entries: the write itself commits the entry, so it is never tracked as uncommitted.
            return self.commit(step, shard, origin, &[own]);
        }
        self.logs
            .uncommitted
            .insert(own.entry.first_hlc(), shard, dot, own.record.len());
        step.move_log(shard, origin);
        held.uncommitted.push(origin, own);
        if alone {
            self.commit_own(step, shard, origin, seq);
        } else {
            self.push(step, shard, origin);
        }
    }

    /// Fails the requests that wait for an entry that this node will not commit.
    pub(crate) fn refuse_abandoned_writes(
        &mut self,
        step: &mut Step<'_>,
        waiting: impl IntoIterator<Item = PendingReply>,
    ) {
        for waiting in waiting {
            let refusal = Refusal::maybe_applied(Reason::AwaitingReadmission, WRITE_ABANDONED);
            self.finish(step, waiting.job, Err(refusal));
        }
    }

    /// Delays a reply until an entry that this node appended earlier is durable in the requested regions.
    pub(crate) fn await_entry(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        dot: Dot,
        waiting: PendingReply,
    ) {
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        wait_for(&mut self.jobs, held, dot, vec![waiting]);
        self.release(step, shard, dot.origin, dot.seq..=dot.seq);
        self.ship_again(step, shard, dot);
    }

    /// Sends each neighbour the uncommitted entries of a local log that it has not been sent yet.
    fn push(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin) {
        for node in self.neighbours(shard) {
            self.push_to(step, shard, origin, node);
        }
    }

    /// Sends a new entry immediately. A backlog is sent in chunks, and each chunk waits until the previous chunk is acknowledged.
    fn push_to(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin, node: NodeId) {
        let takes = self.peers.get(&node).is_some_and(|p| p.up)
            && self.committers(shard).is_some_and(|it| it.has(node));
        // Push only after the region has confirmed that this node's store has not lost data. A store that was rolled back could resend
        // entries beyond the log ends that the region has decided, which could restore rows whose tombstones have been collected.
        let is_sure = self.remembers_promises(shard);
        // Nothing is pushed between two terms.
        let Some(term) = self.open_term(shard).filter(|_| takes && is_sure) else {
            return;
        };
        let (roster, may_be_void) = (self.newest_accepted(shard), self.may_be_void(shard, origin));
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let logged = held.logs.get(&origin).map_or(0, |log| log.logged);
        let (upto, in_flight) = held.pushed_to(origin, node);
        if upto >= logged || (in_flight && upto + 1 < logged) {
            return;
        }
        let first = upto + 1;
        let records = held.uncommitted.records((origin, first)..=(origin, logged));
        let entries = first_chunk(records, self.batches.push_bytes);
        if entries.is_empty() {
            return;
        }
        let pushed = held.pushed.entry((origin, node)).or_default();
        pushed.upto = upto + entries.len() as Seq;
        debug_assert!(
            pushed.upto <= logged,
            "a node must push only entries that it has logged"
        );
        if !in_flight {
            pushed.waits_since = step.now.monotonic;
        }
        let append = Append {
            shard,
            run: Run {
                origin,
                first,
                entries,
            },
            // Report no commit if the log may have void entries. This node may have pulled entries of a later term, and
            // the neighbour would apply its own void entries at those positions.
            committed: if may_be_void { 0 } else { held.applied(origin) },
            silent: false,
            others: held.other_ends(origin),
            place: None,
            term,
            roster,
        };
        self.send(step, node, Message::Append(append));
    }

    /// Resends the uncommitted entries to a neighbour that has reconnected, because earlier pushes are no longer in flight.
    pub(crate) fn push_from_start(&mut self, step: &mut Step<'_>, node: NodeId) {
        if !self.is_near(node) {
            return;
        }
        for (shard, origin) in self.logs.uncommitted.logs() {
            if let Some(held) = self
                .shards
                .get_mut(&shard)
                .filter(|h| h.holders().contains(node))
            {
                held.pushed.remove(&(origin, node));
                self.push_to(step, shard, origin, node);
            }
        }
    }

    /// Resends the entries that neighbours have not acknowledged in time.
    pub(crate) fn push_again(&mut self, step: &mut Step<'_>) {
        for (shard, origin) in self.logs.uncommitted.logs() {
            for node in self.neighbours(shard) {
                self.push_again_to(step, shard, origin, node);
            }
        }
    }

    fn push_again_to(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin, node: NodeId) {
        let (patience, peer) = (Duration::from_millis(PUSH_AGAIN_MS), self.peers.get(&node));
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let overdue = |p: &PushProgress| {
            let queued = peer.map(|it| it.extension(p.waits_since, Class::Bulk));
            step.now.monotonic >= p.waits_since + patience + queued.unwrap_or_default()
        };
        let again = held.pushed.get(&(origin, node)).is_some_and(overdue);
        if again {
            held.pushed.remove(&(origin, node));
        }
        self.push_to(step, shard, origin, node);
        // Count the resend only if this step has produced an effect, such as a message. Otherwise nothing was resent.
        if again && step.has_effects() {
            step.note(Note::PushedAgain);
        }
    }

    /// Commits this node's entries up to `upto`, which a majority of the region has stored durably.
    pub(crate) fn commit_own(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
    ) {
        let entries = self.take_uncommitted(shard, origin, upto);
        self.commit(step, shard, origin, &entries);
    }

    /// Applies and ships this node's next committed entries, and replies to their clients.
    ///
    /// The entries come from memory, so a damaged log record cannot affect them. A damaged row is skipped and rebuilt later. The
    /// entries are shipped in any case, because a majority of the region has stored them.
    fn commit(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        entries: &[OwnEntry],
    ) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        self.apply_entries(step, shard, origin, last.seq, |seq| {
            let at = entries.binary_search_by_key(&seq, |it| it.seq).ok()?;
            Some(&entries[at].entry)
        });
        self.ship(step, shard, origin, entries);
        self.release(step, shard, origin, first.seq..=last.seq);
        step.emit(InternalEvent::Committed(shard));
    }

    /// Removes the uncommitted entries up to `upto` without shipping them. They are either void, or a peer has sent them back as committed.
    /// The pushes to each peer are numbered, and this function skips a number. Receivers then see a gap, and do not assume that they have
    /// all older entries.
    pub(crate) fn drop_uncommitted(
        &mut self,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
    ) -> BTreeMap<Seq, Entry> {
        let dropped = self.take_uncommitted(shard, origin, upto);
        if !dropped.is_empty() {
            self.peers.values_mut().for_each(|it| it.skip_push());
        }
        dropped.into_iter().map(|it| (it.seq, it.entry)).collect()
    }

    fn take_uncommitted(&mut self, shard: ShardId, origin: Origin, upto: Seq) -> Vec<OwnEntry> {
        let mut taken = Vec::new();
        let Some(held) = self.shards.get_mut(&shard) else {
            return taken;
        };
        while let Some(own) = held.uncommitted.pop_first(origin, upto) {
            let (hlc, seq) = (own.entry.first_hlc(), own.seq);
            self.logs
                .uncommitted
                .remove(hlc, shard, Dot { origin, seq });
            taken.push(own);
        }
        taken
    }

    /// Sends the replies that wait for these entries, if the entries are durable in enough regions.
    pub(super) fn release(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        seqs: RangeInclusive<Seq>,
    ) {
        let mut next = *seqs.start();
        while let Some(held) = self.shards.get_mut(&shard) {
            let last = held.applied(origin).min(*seqs.end());
            if next > last {
                return;
            }
            let mut awaited = held.waiting.range_mut((origin, next)..=(origin, last));
            let Some((&(_, seq), waiting)) = awaited.next() else {
                return;
            };
            let mut done = std::mem::take(waiting);
            let mut regions = durable_regions(held, self.me.region, origin, seq);
            if self.rules.broken(Mutant::RegionsAssumed) {
                regions = held.holders().regions().keys().copied().collect();
            }
            #[cfg(feature = "mutants")]
            let regions = super::mutants::mutate_regions(regions, held, origin, seq, self.rules);
            let needs_more = |it: &mut PendingReply| regions.len() <= usize::from(it.ack_regions);
            let rest: Vec<PendingReply> = done.extract_if(.., needs_more).collect();
            match rest.is_empty() {
                true => held.waiting.remove(&(origin, seq)),
                false => held.waiting.insert((origin, seq), rest),
            };
            let regions = std::iter::repeat_n(regions, done.len());
            for (waiting, regions) in done.into_iter().zip(regions) {
                self.reply_durable(step, waiting, regions);
            }
            if seq == last {
                return;
            }
            next = seq + 1;
        }
    }

    /// Replies to a write that is durable in `regions`.
    fn reply_durable(
        &mut self,
        step: &mut Step<'_>,
        mut waiting: PendingReply,
        regions: Vec<RegionId>,
    ) {
        debug_assert!(
            regions.len() > usize::from(waiting.ack_regions),
            "a write must be durable in the requested regions before its reply"
        );
        // A reply's *receipt* tells the client where the write is stored. The receipt of a strong write lists its quorum. Other receipts
        // list the regions in which the write is durable.
        if let Ok(reply) = &mut waiting.result
            && (reply.level != Level::Strong || waiting.ack_regions > 0)
        {
            reply.receipt.replicas = vec![self.me.node];
            reply.receipt.regions = regions.clone();
            reply.receipt.durable_regions = regions;
            let job = self
                .jobs
                .get(&waiting.job)
                .filter(|_| reply.level != Level::Strong);
            let paid = job.map_or(0, |job| job.round_trips);
            reply.receipt.wan_round_trips = paid + u8::from(waiting.ack_regions > 0);
        }
        self.finish(step, waiting.job, waiting.result);
    }

    /// Handles entries that a peer pushes from its own log.
    pub(crate) fn on_append(&mut self, step: &mut Step<'_>, from: NodeId, append: Append) {
        let Append {
            shard,
            run,
            committed,
            silent,
            others,
            place,
            term,
            roster,
        } = append;
        let origin = run.origin;
        if origin.node != from || run.entries.is_empty() || !self.shards.contains_key(&shard) {
            return;
        }
        let last = last_of(&run);
        // Use the message's `committed` field to decide whether the entries are committed. This node's own view of the replica set cannot
        // decide that, because the sender may use a different replica set during rebalancing.
        let near = self.is_near(from) && committed < last;
        if near
            && !(self.commits_for(shard, from) && self.accepts_append(step, shard, origin, term))
        {
            return;
        }
        let taken = match near {
            true => self.take_run(step, shard, run, committed),
            false => self.take_committed(step, shard, run),
        };
        if !taken {
            self.catch_up(step, from, [(shard, 1)]);
        }
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let trusted = self.peers.get(&from).is_some_and(Peer::has_confirmed_logs);
        let known = held.knows_roster(from, roster);
        if (trusted || self.rules.broken(Mutant::TrustsWhoeverStarts)) && known {
            held.learn_closed_timestamp(origin, last, &others);
        }
        let applied = held.applied(origin) >= last;
        if near || !silent {
            self.acknowledge(step, shard, origin);
        }
        self.progressed(step, shard);
        let over_gaps = self.rules.broken(Mutant::PushesOverGap);
        if let Some(place) = place
            && (applied || over_gaps)
            && let Some(peer) = self.peers.get_mut(&from)
            && peer.follow(place, over_gaps, self.batches.caps.early_pushes)
        {
            step.emit(InternalEvent::ClosedFurther);
        }
    }

    /// Applies the logged entries of a neighbour that has reported them as committed.
    pub(crate) fn on_committed(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        origin: Origin,
        seq: Seq,
    ) {
        if origin.node != from {
            return;
        }
        let logged = self
            .shards
            .get(&shard)
            .and_then(|held| held.logs.get(&origin))
            .map_or(0, |log| log.logged);
        self.apply_up_to(step, shard, origin, seq.min(logged));
        self.progressed(step, shard);
    }

    /// Handles a peer's confirmation that it has stored this node's log durably up to `seq`.
    pub(crate) fn on_acknowledge(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        origin: Origin,
        seq: Seq,
    ) {
        let may_be_void = self.may_be_void(shard, origin);
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let Some(log) = held.logs.get(&origin).copied() else {
            return;
        };
        if origin.node != self.me.node || !held.holders().contains(from) {
            return;
        }
        let known = held.acknowledged.entry((origin, from)).or_default();
        let before = *known;
        *known = before.max(seq.min(if may_be_void { log.applied } else { log.logged }));
        let now_held = *known;
        if now_held == before {
            // The peer has made no progress, so it may have discarded the entries in flight because earlier ones were missing. Resend the
            // unacknowledged entries if they are overdue.
            self.push_again_to(step, shard, origin, from);
            return;
        }
        if let Some(pushed) = held.pushed.get_mut(&(origin, from)) {
            pushed.waits_since = step.now.monotonic;
        }
        self.commit_held(step, shard, origin);
        self.release(step, shard, origin, before + 1..=now_held);
        self.push_to(step, shard, origin, from);
    }

    /// Commits a local log up to the position that a majority of the region has stored.
    fn commit_held(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin) {
        let Some(held) = self.shards.get(&shard).filter(|_| self.may_commit(shard)) else {
            return;
        };
        let holds = |node| match node == self.me.node {
            true => Some(held.logged(origin)),
            false => held.acknowledged.get(&(origin, node)).copied(),
        };
        let committed = match self.committers(shard) {
            Some(committers) => committers.reached_value(holds),
            None => holds(self.me.node),
        };
        if let Some(upto) = committed.filter(|_| !self.may_be_void(shard, origin)) {
            self.commit_own(step, shard, origin, upto);
        }
    }

    /// Called when the replicas that commit entries have changed. Commits the entries that they already have, and sends them the rest.
    pub(crate) fn follow_committers(&mut self, step: &mut Step<'_>) {
        for (shard, origin) in self.logs.uncommitted.logs() {
            self.commit_held(step, shard, origin);
            self.push(step, shard, origin);
        }
    }

    /// Commits pending entries once peers have confirmed this node's store after a restart, or once it has recovered from a data loss. Only
    /// then does the node know that the entries are not void. This cannot be left to acknowledgements: if rebalancing has made this node
    /// the only replica in its region, none will arrive.
    pub(crate) fn commit_pending_entries(&mut self, step: &mut Step<'_>) {
        for (shard, origin) in self.logs.uncommitted.logs() {
            self.commit_held(step, shard, origin);
        }
    }

    /// Like [`Replica::commit_pending_entries`], for the shards whose logs are confirmed.
    pub(crate) fn commit_confirmed_entries(&mut self, step: &mut Step<'_>) {
        for (shard, origin) in self.logs.uncommitted.logs() {
            if self.has_confirmed_logs(shard) {
                self.commit_held(step, shard, origin);
            }
        }
    }

    /// Reports to a log's writer how far this node has stored the log durably.
    pub(crate) fn acknowledge(&mut self, step: &mut Step<'_>, shard: ShardId, origin: Origin) {
        let held = self.shards.get(&shard);
        let Some(log) = held.and_then(|held| held.logs.get(&origin)) else {
            return;
        };
        let seq = log.logged;
        let near = self.commits_for(shard, origin.node);
        if origin.node != self.me.node && (!near || self.may_acknowledge(shard, origin)) {
            let continuation = self.term_for_messages(shard, origin);
            let word = Message::Acknowledge {
                shard,
                origin,
                seq,
                continuation,
            };
            self.send(step, origin.node, word);
        }
    }

    /// Loads this node's entries that were logged but not committed before a restart.
    pub(crate) fn restore_uncommitted(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        for (shard, held) in &mut self.shards {
            for origin in &self.logs.origins.all {
                let Some(log) = held.logs.get_mut(origin) else {
                    continue;
                };
                for seq in log.applied + 1..=log.logged {
                    let key = layout::entry(*shard, *origin, seq);
                    let Some(record) = reader.get(Family::Log, &key)? else {
                        if *self.membership.standing() == Standing::Lost {
                            // The store deleted this entry after truncation, and then lost its newest log positions. Other
                            // replicas have the entry's effects.
                            log.logged = seq - 1;
                            break;
                        }
                        return Err(Damaged {
                            family: Family::Log,
                            key,
                            what: "an entry is missing from the middle of the replication log"
                                .into(),
                        });
                    };
                    let entry =
                        Entry::from_record(&record).map_err(|e| damaged(Family::Log, &e))?;
                    let dot = Dot {
                        origin: *origin,
                        seq,
                    };
                    self.logs
                        .uncommitted
                        .insert(entry.first_hlc(), *shard, dot, record.len());
                    held.uncommitted
                        .push(*origin, OwnEntry { seq, entry, record });
                }
            }
        }
        Ok(())
    }
}

/// The sequence number of a run's last entry.
pub(super) fn last_of(run: &Run) -> Seq {
    let behind = run.first.saturating_add(run.entries.len() as Seq);
    behind.saturating_sub(1)
}

/// Returns the leading entries until their total size reaches `room` bytes. The last entry may exceed that limit.
pub(crate) fn first_chunk<'a>(
    entries: impl Iterator<Item = &'a Bytes>,
    mut room: usize,
) -> Vec<Bytes> {
    let fits = |entry: &&Bytes| {
        let fits = room > 0;
        room = room.saturating_sub(entry.len());
        fits
    };
    entries.take_while(fits).cloned().collect()
}

/// Makes replies wait for a local entry. Drops the replies whose requests have already ended.
fn wait_for(jobs: &mut Jobs, held: &mut Shard, dot: Dot, mut waiting: Vec<PendingReply>) {
    waiting.retain(|it| match jobs.get_mut(&it.job) {
        Some(job) => {
            job.entry = Some(dot);
            true
        }
        None => false,
    });
    if waiting.is_empty() {
        return;
    }
    match held.waiting.entry((dot.origin, dot.seq)) {
        btree_map::Entry::Vacant(place) => {
            place.insert(waiting);
        }
        btree_map::Entry::Occupied(mut earlier) => earlier.get_mut().extend(waiting),
    }
}

/// The regions in which a majority of the replicas has stored a local entry durably.
fn durable_regions(held: &Shard, own: RegionId, origin: Origin, seq: Seq) -> Vec<RegionId> {
    let holds = |node: NodeId| {
        let known = held.acknowledged.get(&(origin, node));
        known.is_some_and(|end| *end >= seq)
    };
    let committed = held.applied(origin) >= seq;
    held.holders()
        .regions()
        .keys()
        .filter(|region| match **region == own {
            true => committed,
            false => held.placement.all_voters().region_reached(**region, holds),
        })
        .copied()
        .collect()
}
