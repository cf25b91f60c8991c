//! The in-memory state of one shard: its placement, log positions, uncommitted entries, waiting replies and watermarks.
//! `logs.rs` explains the log positions.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::configuration::{Placement, RegionSets};
use crate::key::{NodeId, ShardId};
use crate::limits::{UNCOMMITTED_BYTES_MAX, UNCOMMITTED_ENTRIES_MAX};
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

/// How far one origin's log of a shard is held here.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogState {
    /// All entries up to here are in the log family, but for dropped ones.
    pub(crate) logged: Seq,
    /// All entries up to here are committed in their region and applied to the rows.
    pub(crate) applied: Seq,
    /// The clock of the last applied entry.
    pub(crate) hlc: Hlc,
    /// Entries up to here are not held: what they did is in the rows.
    pub(crate) dropped: Seq,
    /// About so many bytes the entries have that are held.
    pub(crate) bytes: u64,
    /// The term of its newest entries, as its writer said; only replicas of the writer's region know it.
    pub(crate) term: Version,
}

impl LogState {
    /// Entries that are held.
    pub(crate) fn held(&self) -> Seq {
        self.logged.saturating_sub(self.dropped)
    }

    /// About so many bytes `entries` of them have.
    pub(crate) fn bytes_of(&self, entries: Seq) -> u64 {
        let all = u128::from(self.held().max(1));
        let part = u128::from(self.bytes) * u128::from(entries.min(self.held())) / all;
        u64::try_from(part).unwrap_or(self.bytes)
    }
}

/// How far one origin's logs of neighbouring shards of a keyspace are held: index and state of each that has one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogStates(pub(super) Vec<(u16, LogState)>);

/// A local reply that waits until an own entry is durable in enough places.
#[derive(Clone, Debug)]
pub(crate) struct PendingReply {
    pub(crate) job: JobId,
    /// Further regions wanted.
    pub(crate) ack_regions: u8,
    pub(crate) result: Result<Reply, Refusal>,
}

/// How far an own log was pushed to a replica of the region.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PushProgress {
    /// Everything up to here was sent.
    pub(crate) upto: Seq,
    /// Since when no acknowledgement of what is under way brought news.
    pub(crate) waits_since: Duration,
}

/// Names and sizes of the own entries of all shards that are not committed in the region yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uncommitted {
    entries: BTreeMap<(Hlc, ShardId, Origin, Seq), usize>,
    /// How many each log has.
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

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The logs that have some.
    pub(crate) fn logs(&self) -> Vec<(ShardId, Origin)> {
        self.logs.keys().copied().collect()
    }

    /// The clock of the oldest.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.entries.first_key_value().map(|((hlc, ..), _)| *hlc)
    }

    /// Whether no more may be begun.
    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= UNCOMMITTED_ENTRIES_MAX || self.bytes >= UNCOMMITTED_BYTES_MAX
    }
}

/// What stands in for the rows of a shard that are forgotten.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Watermarks {
    /// Of the slots that were dropped.
    pub(crate) slots: Watermark,
    /// Everything that was written up to this clock value is applied here: a row that was not changed since, and is absent, was
    /// deleted.
    pub(crate) retired: Hlc,
    /// Rows up to this one are not here any more. Who has not retired them might send them.
    pub(crate) gone: Hlc,
}

/// How far the copy of a shard's rows has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RowCopy {
    /// Who sent the last page, and when it came; not known after a restart.
    pub(crate) from: Option<(NodeId, Duration)>,
    /// The key of the last row that is here.
    pub(crate) after: Bytes,
    /// What all senders so far had applied.
    pub(crate) ends: BTreeMap<Origin, (Seq, Hlc)>,
    /// Up to when all senders so far had retired deleted rows.
    pub(crate) retired: Hlc,
}

/// One shard.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) placement: Arc<Placement>,
    /// The epoch of its voters.
    pub(crate) epoch: ShardEpoch,
    pub(crate) logs: BTreeMap<Origin, LogState>,
    /// Own entries that are logged but not committed in the region yet.
    pub(crate) uncommitted: OwnEntries,
    /// How far each replica holds each log durably, as far as it said so.
    pub(crate) acknowledged: BTreeMap<(Origin, NodeId), Seq>,
    /// How far each own log was pushed to each replica of the region.
    pub(crate) pushed: BTreeMap<(Origin, NodeId), PushProgress>,
    /// Replies waiting for an own entry.
    pub(crate) waiting: BTreeMap<(Origin, Seq), Vec<PendingReply>>,
    /// The number of the newest heartbeat made before an own entry was assigned: see heartbeat.rs.
    pub(crate) changed_at: u64,
    /// What it counts for in the sums over all shards.
    pub(crate) count: ShardTotals,
    /// How far its rows are here, while they are copied.
    pub(crate) copy: Option<RowCopy>,
    /// Closed timestamps learned from relays, per node.
    pub(crate) relayed: BTreeMap<NodeId, Hlc>,
    /// What is kept of the seals of this region's writers.
    pub(crate) seals: Seals,
    /// Silent writers, each with the peers that vouch for it.
    pub(crate) vouched: BTreeSet<(NodeId, NodeId)>,
    /// The newest roster of each set of its replicas that is known to be chosen; none where nobody was ever closed.
    pub(crate) rosters: Vec<Arc<Roster>>,
    /// Where the logs end that a roster has ended.
    pub(crate) ends: BTreeMap<Origin, Seq>,
    /// What stands in for rows that are forgotten.
    pub(crate) watermarks: Watermarks,
    /// Since when the first of its rows may hold nothing that are deleted or end by themselves; none where there are none.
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

    /// Whose quorum decides strong operations.
    pub(crate) fn voters(&self) -> &Voters {
        self.placement.voters()
    }

    /// Who gets its entries.
    pub(crate) fn holders(&self) -> &Voters {
        self.placement.holders()
    }

    /// Its replicas, or their roles, are others now. Who leaves deletes what it held.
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

    /// Takes note of the newest roster of one of its sets.
    pub(crate) fn show_roster(&mut self, shard: ShardId, roster: &Arc<Roster>) {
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

    /// How far every log is applied, but for those of which nothing is.
    pub(crate) fn applied_ends(&self) -> Vec<End> {
        let end = |(origin, log): (&Origin, &LogState)| End {
            origin: *origin,
            seq: log.applied,
            hlc: log.hlc,
        };
        let ends = self.logs.iter().map(end);
        ends.filter(|end| end.seq > 0).collect()
    }

    /// How far one origin's log is applied.
    pub(crate) fn applied(&self, origin: Origin) -> Seq {
        self.logs.get(&origin).map_or(0, |log| log.applied)
    }

    /// How far it is held.
    pub(crate) fn logged(&self, origin: Origin) -> Seq {
        self.logs.get(&origin).map_or(0, |log| log.logged)
    }

    /// The logs of one node.
    pub(crate) fn logs_of(&self, node: NodeId) -> impl Iterator<Item = (Origin, LogState)> + '_ {
        let logs = self.logs.iter().filter(move |it| it.0.node == node);
        logs.map(|(origin, log)| (*origin, *log))
    }

    /// Whether a log is applied up to what was stated of it, or up to its end if it ended before that. Of a closed node's
    /// log that no roster names nobody had anything: it ended empty.
    pub(crate) fn has(&self, origin: Origin, stated: Seq) -> bool {
        let applied = self.applied(origin);
        applied >= stated
            || match self.ends.get(&origin) {
                Some(end) => applied >= *end,
                None => self.is_closed(origin.node),
            }
    }

    /// Whether everything is here that a node stated.
    pub(crate) fn reaches(&self, node: NodeId, behind: &LaggingShard) -> bool {
        let known = self.knows_roster(node, behind.roster);
        let mut stated = behind.stated.iter();
        known && stated.all(|(origin, seq)| self.has(*origin, *seq))
    }

    /// The newest roster of a set that is known to be chosen.
    fn roster(&self, set: &ReplicaSet) -> Option<&Arc<Roster>> {
        self.rosters.iter().find(|it| set.keeps(it))
    }

    /// The set with which a node keeps a roster, or did.
    pub(crate) fn roster_set(&self, node: NodeId) -> Option<&ReplicaSet> {
        let old = self.placement.sets_near(node)?.old.as_ref();
        old.filter(|it| it.generation == 0 && it.has(node))
    }

    /// The newest roster of that set that is known to be chosen.
    pub(crate) fn roster_of(&self, node: NodeId) -> Option<&Arc<Roster>> {
        self.rosters.first()?;
        self.roster(self.roster_set(node)?)
    }

    /// Whether a node's logs go by rosters, as far as is known here, and not by seals.
    pub(crate) fn goes_by_rosters(&self, node: NodeId) -> bool {
        self.roster_set(node).is_some_and(|it| it.nodes.len() > 1)
            && !self.roster_of(node).is_some_and(|it| it.is_last())
    }

    /// The version of that roster.
    pub(crate) fn newest_roster(&self, node: NodeId) -> Version {
        self.roster_of(node).map_or(0, |it| it.version())
    }

    /// Whether a roster as new as this is known of a node's set, or none matters any more.
    pub(crate) fn knows_roster(&self, node: NodeId, version: Version) -> bool {
        version <= self.newest_roster(node) || self.roster_set(node).is_none()
    }

    /// Whether a log of a node may hold less than the node has once stated.
    pub(crate) fn may_shorten(&self, node: NodeId) -> bool {
        let has_changed = |sets: &RegionSets| sets.iter().any(|it| it.generation > 0);
        self.roster_of(node).is_some() || self.placement.sets_near(node).is_some_and(has_changed)
    }

    /// Whether any replica may vouch for a writer of this shard.
    pub(crate) fn may_have_vouched_writers(&self) -> bool {
        !self.vouched.is_empty() || !self.seals.0.is_empty()
    }

    /// Whether a roster lets the closed timestamp do without a node.
    pub(crate) fn is_closed(&self, node: NodeId) -> bool {
        let closed = |roster: &Arc<Roster>| roster.members().get(&node) == Some(&Member::Closed);
        self.roster_of(node)
            .is_some_and(|it| closed(it) && !it.is_last())
    }

    /// Whether everything is applied of a region's logs that a roster has ended. From the last one on their ends are stated.
    pub(crate) fn ends_reached(&self, nodes: &[NodeId]) -> bool {
        self.ends.is_empty() || self.unreached_ends(nodes).next().is_none()
    }

    /// The logs of which that does not hold.
    pub(crate) fn unreached_ends(&self, nodes: &[NodeId]) -> impl Iterator<Item = Origin> {
        let counts =
            |node| nodes.contains(&node) && !self.roster_of(node).is_some_and(|it| it.is_last());
        let ends = self.ends.iter();
        let unreached = ends.filter(move |it| self.applied(*it.0) < *it.1 && counts(it.0.node));
        unreached.map(|it| *it.0)
    }

    /// Whether a reply to one of these own entries waits for other regions to hold it.
    pub(crate) fn is_awaited_elsewhere(&self, origin: Origin, seqs: RangeInclusive<Seq>) -> bool {
        let first = (origin, *seqs.start());
        let waiting = self.waiting.range(first..).map_while(|((of, seq), it)| {
            let within = *of == origin && seq <= seqs.end();
            within.then_some(it)
        });
        waiting.flatten().any(|it| it.ack_regions > 0)
    }

    /// Own entries up to here were pushed to a replica or need not be, and whether some are under way.
    pub(crate) fn pushed_to(&self, origin: Origin, node: NodeId) -> (Seq, bool) {
        let known = self.acknowledged.get(&(origin, node)).copied();
        let done = known.unwrap_or(0).max(self.applied(origin));
        let upto = self.pushed.get(&(origin, node)).map_or(0, |p| p.upto);
        (upto.max(done), upto > done)
    }

    /// What replicas were sent or hold behind the applied end of an own log counts no more: those places are used again.
    pub(crate) fn forget_uncommitted(&mut self, origin: Origin) {
        let applied = self.applied(origin);
        let of_log = (origin, NodeId(0))..=(origin, NodeId(u16::MAX));
        for (_, held) in self.acknowledged.range_mut(of_log) {
            *held = applied.min(*held);
        }
        self.pushed.retain(|(of, _), _| *of != origin);
    }

    /// What a replica was sent or holds is not known any more.
    pub(crate) fn forget_replica(&mut self, node: NodeId) {
        self.acknowledged.retain(|(_, other), _| *other != node);
        self.pushed.retain(|(_, other), _| *other != node);
    }

    /// How far every other log of an origin's node was written, as its node knows.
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

    /// Entries of a node arrived up to `last`: if those and its other logs are applied, everything the
    /// node wrote up to that entry's clock is here. The last applied entry alone would not tell: a node
    /// may have written to another log before.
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
