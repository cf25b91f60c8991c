//! The in-memory state of one shard: its placement, log positions, uncommitted entries, waiting replies and watermarks.
//! `logs.rs` explains the log positions.
//!
//! A *neighbour* is another replica of the shard in this region. A *slot* is an acceptor's stored state for one row. A
//! *roster* records which replicas of a region may write, and where closed logs end (`roster.rs`). *Seals* replace
//! rosters from stored format 2 on (`membership/seal.rs`). Tombstone collection first *retires* a tombstone on all
//! replicas, and then removes it (`maintenance/tombstones.rs`).
//!
//! An *origin* identifies a log by its only writer: a node and a random number that changes when the node may have lost data. A seal is a
//! decision of a region's replicas about where one writer's logs end. A writer's *closed timestamp* is the time up to which this node has
//! all of its entries. A *push* sends new entries unasked, and a *pull* requests missing entries.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::configuration::{Placement, RegionSets};
use crate::key::{NodeId, ShardId};
use crate::message::{End, Prefix};
use crate::quorum::ReplicaSet;
use crate::quorum::Voters;
use crate::register::Watermark;
use crate::request::{Refusal, Reply};
use crate::roster::{Member, Roster, Version};
use crate::version::{Dot, Origin, Seq, ShardEpoch};

use super::own_entries::OwnEntries;
use super::peer::LaggingShard;
use super::pending::JobId;
use super::seals::Seals;
use super::tally::ShardTotals;
use crate::limits::caps::Caps;

/// This node's positions in one origin's log of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogState {
    /// All entries up to here are stored, except for the truncated ones.
    pub(crate) logged: Seq,
    /// All entries up to here are committed in their region and applied to the rows.
    pub(crate) applied: Seq,
    /// The timestamp of the last applied entry.
    pub(crate) hlc: Hlc,
    /// Entries up to here are truncated. The rows contain their effects.
    pub(crate) dropped: Seq,
    /// The approximate size of the entries that are not truncated.
    pub(crate) bytes: u64,
    /// The term, that is, the period between two seals of the writer, in which the newest entries were written. Only replicas in the
    /// writer's region know it.
    pub(crate) term: Version,
}

impl LogState {
    /// The number of entries that are not truncated.
    pub(crate) fn held(&self) -> Seq {
        self.logged.saturating_sub(self.dropped)
    }

    /// Estimates the size in bytes of this many entries of the log.
    pub(crate) fn bytes_of(&self, entries: Seq) -> u64 {
        let all = u128::from(self.held().max(1));
        let part = u128::from(self.bytes) * u128::from(entries.min(self.held())) / all;
        u64::try_from(part).unwrap_or(self.bytes)
    }
}

/// The stored positions of one origin's logs in a range of consecutive shards, each with its shard index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogStates(pub(crate) Vec<(u16, LogState)>);

/// A reply that waits until a local log entry is durable in enough regions.
#[derive(Clone, Debug)]
pub(crate) struct PendingReply {
    pub(crate) job: JobId,
    /// The number of other regions that must store the entry.
    pub(crate) ack_regions: u8,
    pub(crate) result: Result<Reply, Refusal>,
}

/// How far a local log has been pushed to a neighbour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PushProgress {
    /// All entries up to here have been sent.
    pub(crate) upto: Seq,
    /// The start of the retransmission timeout. Each acknowledgement of further entries resets it.
    pub(crate) waits_since: Duration,
}

/// The IDs and sizes of this node's uncommitted entries in all shards.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Uncommitted {
    entries: BTreeMap<(Hlc, ShardId, Origin, Seq), usize>,
    /// The number of uncommitted entries in each log.
    logs: BTreeMap<(ShardId, Origin), usize>,
    bytes: usize,
}

impl Uncommitted {
    pub(crate) fn insert(&mut self, hlc: Hlc, shard: ShardId, dot: Dot, bytes: usize) {
        let name = (hlc, shard, dot.origin, dot.seq);
        match self.entries.insert(name, bytes) {
            Some(before) => self.bytes -= before,
            None => *self.logs.entry((shard, dot.origin)).or_default() += 1,
        }
        self.bytes += bytes;
    }

    pub(crate) fn remove(&mut self, hlc: Hlc, shard: ShardId, dot: Dot) {
        let name = (hlc, shard, dot.origin, dot.seq);
        let Some(bytes) = self.entries.remove(&name) else {
            return;
        };
        self.bytes -= bytes;
        if let btree_map::Entry::Occupied(mut log) = self.logs.entry((shard, dot.origin)) {
            *log.get_mut() -= 1;
            if *log.get() == 0 {
                log.remove();
            }
        }
        debug_assert!(
            !self.entries.is_empty() || (self.logs.is_empty() && self.bytes == 0),
            "the totals must be zero when no entry is uncommitted"
        );
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The logs that have uncommitted entries.
    pub(crate) fn logs(&self) -> Vec<(ShardId, Origin)> {
        self.logs.keys().copied().collect()
    }

    /// The timestamp of the oldest uncommitted entry.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.entries.first_key_value().map(|((hlc, ..), _)| *hlc)
    }

    /// Whether the limit is reached, so that new writes must be rejected.
    pub(crate) fn is_full(&self, caps: &Caps) -> bool {
        self.entries.len() >= caps.uncommitted_entries || self.bytes >= caps.uncommitted_bytes
    }
}

/// Upper bounds of the timestamps and ballots in the tombstones and slots that were garbage-collected in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Watermarks {
    /// The upper bound of the ballots and request IDs in the slots that were dropped.
    pub(crate) slots: Watermark,
    /// Tombstones up to this timestamp are retired, and all writes up to it are applied here. If another replica has a row that is absent
    /// here and is not newer than this, the row was deleted.
    pub(crate) retired: Hlc,
    /// Tombstones up to this timestamp have been removed. A replica that has not retired them could still send their rows.
    pub(crate) gone: Hlc,
}

/// The progress of a transfer of a shard's rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RowCopy {
    /// The sender and arrival time of the last page, or `None` after a restart.
    pub(crate) from: Option<(NodeId, Duration)>,
    /// The key of the last row that was received.
    pub(crate) after: Bytes,
    /// The log positions that all senders so far had applied.
    pub(crate) ends: BTreeMap<Origin, (Seq, Hlc)>,
    /// The timestamp up to which all senders so far had retired tombstones.
    pub(crate) retired: Hlc,
}

/// The in-memory state of one shard.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) placement: Arc<Placement>,
    /// A number that changes when a replica recovers lost votes. Every vote carries it, and votes from different epochs never count
    /// together.
    pub(crate) epoch: ShardEpoch,
    pub(crate) logs: BTreeMap<Origin, LogState>,
    /// This node's entries that are logged but not yet committed in the region.
    pub(crate) uncommitted: OwnEntries,
    /// The position up to which each replica has acknowledged each log.
    pub(crate) acknowledged: BTreeMap<(Origin, NodeId), Seq>,
    /// How far each local log has been pushed to each neighbour.
    pub(crate) pushed: BTreeMap<(Origin, NodeId), PushProgress>,
    /// The replies that wait for each local entry.
    pub(crate) waiting: BTreeMap<(Origin, Seq), Vec<PendingReply>>,
    /// The number of the last heartbeat that this node sent before it appended its newest entry to the shard (`sessions/heartbeat.rs`).
    pub(crate) changed_at: u64,
    /// This shard's contribution to the totals across all shards.
    pub(crate) count: ShardTotals,
    /// The progress of the shard transfer, while one is running.
    pub(crate) copy: Option<RowCopy>,
    /// Closed timestamps of writers that apply only to this shard, such as those from pushes and from replies to pulls.
    pub(crate) relayed: BTreeMap<NodeId, Hlc>,
    /// The seal state for the writers in this region.
    pub(crate) seals: Seals,
    /// Pairs of an unresponsive writer and a peer that vouches that the writer has written nothing since its seal.
    pub(crate) vouched: BTreeSet<(NodeId, NodeId)>,
    /// The newest roster that is known to be chosen for each replica set. A set has no roster until one of its members
    /// is *closed*, which means that the member may no longer write.
    pub(crate) rosters: Vec<Arc<Roster>>,
    /// The final position of each log that a roster has ended.
    pub(crate) ends: BTreeMap<Origin, Seq>,
    /// Upper bounds of the timestamps and ballots in the tombstones and slots that were garbage-collected.
    pub(crate) watermarks: Watermarks,
    /// The earliest time at which one of the rows is deleted or expires, or `None` if there is no such row.
    pub(crate) deleted: Option<Hlc>,
}

impl Shard {
    pub(crate) fn new(placement: Arc<Placement>) -> Shard {
        Shard {
            placement,
            epoch: ShardEpoch::default(),
            logs: BTreeMap::new(),
            uncommitted: OwnEntries::default(),
            acknowledged: BTreeMap::new(),
            pushed: BTreeMap::new(),
            waiting: BTreeMap::new(),
            changed_at: 0,
            count: ShardTotals::default(),
            copy: None,
            relayed: BTreeMap::new(),
            seals: Seals::default(),
            vouched: BTreeSet::new(),
            rosters: Vec::new(),
            ends: BTreeMap::new(),
            watermarks: Watermarks::default(),
            deleted: None,
        }
    }

    /// The replicas that vote on strong operations.
    pub(crate) fn voters(&self) -> &Voters {
        self.placement.voters()
    }

    /// The replicas that receive the shard's log entries.
    pub(crate) fn holders(&self) -> &Voters {
        self.placement.holders()
    }

    /// Sets a new placement. Discards the acknowledgements of replicas that leave, because they delete their copy.
    pub(crate) fn place(&mut self, shard: ShardId, placement: Arc<Placement>) {
        let stays = |node| placement.holders().contains(node) && !placement.is_learner(node);
        self.acknowledged.retain(|(_, node), _| stays(*node));
        let writes = |node| placement.writers().contains(node);
        self.vouched
            .retain(|(writer, by)| writes(*writer) && writes(*by));
        self.rosters
            .retain(|it| placement.sets().any(|set| set.keeps(it)));
        self.placement = placement;
        self.find_ends(shard);
    }

    /// Records the newest roster of one of the shard's replica sets.
    pub(crate) fn record_roster(&mut self, shard: ShardId, roster: &Arc<Roster>) {
        let set = roster.set();
        self.rosters.retain(|it| !set.keeps(it));
        self.rosters.push(roster.clone());
        self.find_ends(shard);
    }

    fn find_ends(&mut self, shard: ShardId) {
        self.ends = self
            .rosters
            .iter()
            .flat_map(|it| it.ends_of(shard))
            .collect();
    }

    /// The applied position of each log that has applied entries.
    pub(crate) fn applied_ends(&self) -> Vec<End> {
        let end = |(origin, log): (&Origin, &LogState)| End {
            origin: *origin,
            seq: log.applied,
            hlc: log.hlc,
        };
        let ends = self.logs.iter().map(end);
        ends.filter(|end| end.seq > 0).collect()
    }

    /// The applied position of an origin's log.
    pub(crate) fn applied(&self, origin: Origin) -> Seq {
        self.logs.get(&origin).map_or(0, |log| log.applied)
    }

    /// The last stored position of an origin's log.
    pub(crate) fn logged(&self, origin: Origin) -> Seq {
        self.logs.get(&origin).map_or(0, |log| log.logged)
    }

    /// The logs of one node.
    pub(crate) fn logs_of(&self, node: NodeId) -> impl Iterator<Item = (Origin, LogState)> + '_ {
        let logs = self.logs.iter().filter(move |it| it.0.node == node);
        logs.map(|(origin, log)| (*origin, *log))
    }

    /// Whether a log is applied up to the announced position `stated`, or up to its final entry if a roster ended it
    /// earlier. If a roster has closed the log's node but does not list the log, the log counts as empty.
    pub(crate) fn has(&self, origin: Origin, stated: Seq) -> bool {
        let applied = self.applied(origin);
        applied >= stated
            || match self.ends.get(&origin) {
                Some(end) => applied >= *end,
                None => self.is_closed(origin.node),
            }
    }

    /// Whether this node has all entries that a writer announced, and knows the roster version that the announcement depends on.
    pub(crate) fn reaches(&self, node: NodeId, behind: &LaggingShard) -> bool {
        let known = self.knows_roster(node, behind.roster);
        let mut stated = behind.stated.iter();
        known && stated.all(|(origin, seq)| self.has(*origin, *seq))
    }

    /// The newest roster of a set that is known to be chosen.
    fn roster(&self, set: &ReplicaSet) -> Option<&Arc<Roster>> {
        self.rosters.iter().find(|it| set.keeps(it))
    }

    /// The replica set in which a node uses or used a roster.
    pub(crate) fn roster_set(&self, node: NodeId) -> Option<&ReplicaSet> {
        let old = self.placement.sets_near(node)?.old.as_ref();
        old.filter(|it| it.generation == 0 && it.has(node))
    }

    /// The newest roster of a node's replica set that is known to be chosen.
    pub(crate) fn roster_of(&self, node: NodeId) -> Option<&Arc<Roster>> {
        self.rosters.first()?;
        self.roster(self.roster_set(node)?)
    }

    /// Whether a node's logs use rosters instead of seals, as far as this node knows.
    pub(crate) fn uses_rosters(&self, node: NodeId) -> bool {
        self.roster_set(node).is_some_and(|it| it.nodes.len() > 1)
            && !self.roster_of(node).is_some_and(|it| it.is_last())
    }

    /// The version of the newest roster of a node's replica set, or 0 if there is none.
    pub(crate) fn newest_roster(&self, node: NodeId) -> Version {
        self.roster_of(node).map_or(0, |it| it.version())
    }

    /// Whether this node knows at least this roster version of a node's replica set, or the set no longer uses rosters.
    pub(crate) fn knows_roster(&self, node: NodeId, version: Version) -> bool {
        version <= self.newest_roster(node) || self.roster_set(node).is_none()
    }

    /// Whether a node's log may end before a position that the node has announced, because a roster or a seal may have removed uncommitted
    /// entries.
    pub(crate) fn may_shorten(&self, node: NodeId) -> bool {
        let has_changed = |sets: &RegionSets| sets.iter().any(|it| it.generation > 0);
        self.roster_of(node).is_some() || self.placement.sets_near(node).is_some_and(has_changed)
    }

    /// Whether any replica may currently *vouch* for a writer of this shard, that is, state that the writer has written nothing since its
    /// seal.
    pub(crate) fn may_have_vouched_writers(&self) -> bool {
        !self.vouched.is_empty() || !self.seals.0.is_empty()
    }

    /// Whether a roster has closed a node. A closed node may not write, so the closed timestamp can advance without it.
    pub(crate) fn is_closed(&self, node: NodeId) -> bool {
        let closed = |roster: &Arc<Roster>| roster.members().get(&node) == Some(&Member::Closed);
        self.roster_of(node)
            .is_some_and(|it| closed(it) && !it.is_last())
    }

    /// Whether every log of these nodes that a roster has ended is applied up to its end. Ignores the final roster of a
    /// replica set, because heartbeats announce its log ends instead.
    pub(crate) fn ends_reached(&self, nodes: &[NodeId]) -> bool {
        self.ends.is_empty() || self.unreached_ends(nodes).next().is_none()
    }

    /// The logs of these nodes that a roster has ended and that are not fully applied.
    pub(crate) fn unreached_ends(&self, nodes: &[NodeId]) -> impl Iterator<Item = Origin> {
        let counts =
            |node| nodes.contains(&node) && !self.roster_of(node).is_some_and(|it| it.is_last());
        let ends = self.ends.iter();
        let unreached = ends.filter(move |it| self.applied(*it.0) < *it.1 && counts(it.0.node));
        unreached.map(|it| *it.0)
    }

    /// Whether a reply waits for other regions to store one of these local entries.
    pub(crate) fn is_awaited_elsewhere(&self, origin: Origin, seqs: RangeInclusive<Seq>) -> bool {
        let first = (origin, *seqs.start());
        let waiting = self.waiting.range(first..).map_while(|((of, seq), it)| {
            let within = *of == origin && seq <= seqs.end();
            within.then_some(it)
        });
        waiting.flatten().any(|it| it.ack_regions > 0)
    }

    /// The position up to which a local log has been sent to a replica or committed. Also returns whether entries are
    /// in flight to that replica.
    pub(crate) fn pushed_to(&self, origin: Origin, node: NodeId) -> (Seq, bool) {
        let known = self.acknowledged.get(&(origin, node)).copied();
        let done = known.unwrap_or(0).max(self.applied(origin));
        let upto = self.pushed.get(&(origin, node)).map_or(0, |p| p.upto);
        (upto.max(done), upto > done)
    }

    /// Discards the pushes and acknowledgements beyond the applied position of a local log, because those positions will be reused.
    pub(crate) fn forget_uncommitted(&mut self, origin: Origin) {
        let applied = self.applied(origin);
        let of_log = (origin, NodeId(0))..=(origin, NodeId(u16::MAX));
        for (_, held) in self.acknowledged.range_mut(of_log) {
            *held = applied.min(*held);
        }
        self.pushed.retain(|(of, _), _| *of != origin);
    }

    /// Discards the record of a replica's pushes and acknowledgements.
    pub(crate) fn forget_replica(&mut self, node: NodeId) {
        self.acknowledged.retain(|(_, other), _| *other != node);
        self.pushed.retain(|(_, other), _| *other != node);
    }

    /// The last stored position of each other log of the origin's node.
    pub(crate) fn other_ends(&self, origin: Origin) -> Vec<Prefix> {
        self.logs
            .iter()
            .filter(|(other, log)| other.node == origin.node && **other != origin && log.logged > 0)
            .map(|(other, log)| Prefix {
                origin: *other,
                seq: log.logged,
            })
            .collect()
    }

    /// Advances a writer's closed timestamp after a push that ended at `last`. The pushed entries must be applied, and so must the writer's
    /// other logs, up to the positions in `others`. One log is not enough, because the writer may have used another origin earlier.
    pub(crate) fn learn_closed_timestamp(&mut self, origin: Origin, last: Seq, others: &[Prefix]) {
        let complete = |prefix: &Prefix| self.has(prefix.origin, prefix.seq);
        let Some(log) = self.logs.get(&origin).filter(|log| log.applied >= last) else {
            return;
        };
        if others.iter().all(complete) {
            let hlc = log.hlc;
            let known = self.relayed.entry(origin.node).or_default();
            *known = (*known).max(hlc);
        }
    }
}

impl Encode for LogStates {
    fn encode(&self, out: &mut Encoder) {
        for (index, state) in &self.0 {
            out.number((*index).into());
            out.number(state.logged);
            out.number(state.applied);
            out.put(&state.hlc);
            out.number(state.dropped);
            out.number(state.bytes);
            out.number(state.term);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<LogStates> {
        let mut states = Vec::new();
        while !input.is_empty() {
            let index = input.small("shard")?;
            let state = LogState {
                logged: input.number("logged")?,
                applied: input.number("applied")?,
                hlc: input.get()?,
                dropped: input.number("dropped")?,
                bytes: input.number("bytes")?,
                term: input.number("term")?,
            };
            states.push((index, state));
        }
        Ok(LogStates(states))
    }
}

impl Encode for Watermarks {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.slots);
        out.put(&self.retired);
        out.put(&self.gone);
    }
    fn decode(input: &mut Decoder) -> Decoded<Watermarks> {
        Ok(Watermarks {
            slots: input.get()?,
            retired: input.get()?,
            gone: input.get()?,
        })
    }
}

impl Encode for RowCopy {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(&self.after);
        out.put(&self.retired);
        for (origin, (seq, hlc)) in &self.ends {
            out.put(origin);
            out.number(*seq);
            out.put(hlc);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<RowCopy> {
        let (after, retired) = (input.bytes("row")?, input.get()?);
        let mut ends = BTreeMap::new();
        while !input.is_empty() {
            ends.insert(input.get()?, (input.number("seq")?, input.get()?));
        }
        Ok(RowCopy {
            from: None,
            after,
            ends,
            retired,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(LogStates, Watermarks, RowCopy);
