//! The *roster* of stored format 1 records which replicas of a region may write. A replica that may not write is *closed*, and the roster
//! records the last position, or *end*, of each of its logs. A replica set's last roster ends all of its logs. After that, the replicas
//! decide the ends of one writer's logs at a time, in a *seal*.
//!
//! The replicas that hold the same shards in one region decide each [`Roster`] version with Paxos: a majority promises
//! a ballot, and a roster is chosen when a majority accepts it under that ballot. A promise includes *fences*: the
//! [`Acceptor`] rejects the fenced nodes' entries from then on. After a majority has fenced a node, the [`longest`] log among
//! that majority contains every entry that the node committed. Once a roster records the end of a log, later rosters
//! never extend it.
//!
//! This file has the data and the acceptor's rules, and `roster/decree.rs` has the messages.
//! `replica/membership/migration.rs` sends the messages and updates the logs.
//! `docs/internals/decisions/0013-how-a-dead-nodes-origins-are-closed.md` gives the reason for each rule.
//!
//! A replica writes in a *term*, which is named after the roster version that allowed the replica to write.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::version::{Ballot, Origin, Seq};

mod decree;

pub use crate::gap::Gap;
pub use crate::quorum::ReplicaSet;
pub use decree::{Decree, Tail};

/// The minimum number of replicas for which a region keeps a roster from the start. A single replica has a roster only
/// after it has lost data.
pub(crate) const REPLICAS_MIN: usize = 2;

/// A roster's version number. The version that allowed a node to write is the *term* of the logs that the node writes from then on.
pub type Version = u64;

impl ReplicaSet {
    /// Whether a roster belongs to this replica set.
    pub(crate) fn keeps(&self, roster: &Roster) -> bool {
        self.generation == 0 && roster.members.keys().eq(&self.nodes)
    }
}

/// The sequence number of the last entry of each log that has ended.
pub type Ends = BTreeMap<(ShardId, Origin), Seq>;

/// Whether a replica may write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Member {
    /// The replica may write to logs of this term.
    Open(Version),
    /// The replica may not write. All of its logs have ended.
    Closed,
}

/// A flag in the encoded version number of a roster that was written in stored format 2. If it is set, the record also lists logs that were
/// continued past their recorded ends. Decoding drops the recorded end of each such log that is still open.
const HAS_CONTINUED: u64 = 1 << 63;

/// One version of a roster.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub struct Roster {
    version: Version,
    members: BTreeMap<NodeId, Member>,
    ends: Ends,
    /// The time ranges of lost writes, oldest first.
    gaps: Vec<Gap>,
}

impl Roster {
    /// The initial roster, in which all replicas may write. It is neither decided nor stored.
    pub fn first(nodes: impl IntoIterator<Item = NodeId>) -> Roster {
        Roster {
            version: 0,
            members: nodes.into_iter().map(|it| (it, Member::Open(0))).collect(),
            ends: Ends::new(),
            gaps: Vec::new(),
        }
    }

    /// The version number.
    pub fn version(&self) -> Version {
        self.version
    }

    /// The replica set to which the roster belongs.
    pub fn set(&self) -> ReplicaSet {
        ReplicaSet {
            generation: 0,
            nodes: self.members.keys().copied().collect(),
        }
    }

    /// Whether the replicas decided this roster. This is false only for the initial roster.
    pub(crate) fn is_decided(&self) -> bool {
        self.version > 0
    }

    /// Whether this is the final roster. All logs of its set have ended, and later logs use seals.
    pub(crate) fn is_last(&self) -> bool {
        self.members.values().all(|it| *it == Member::Closed)
    }

    /// The time ranges in which writes may have been lost, oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// The replicas, and whether they may write.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// The last sequence number of each log in an ended term. A log that is not listed was empty.
    pub fn ends(&self) -> &Ends {
        &self.ends
    }

    /// The term in which a replica may write, or `None` if the replica is closed or is not a member.
    pub fn term(&self, node: NodeId) -> Option<Version> {
        match self.members.get(&node) {
            Some(Member::Open(term)) => Some(*term),
            Some(Member::Closed) | None => None,
        }
    }

    /// Whether a replica's logs of a term have ended.
    pub fn has_ended(&self, node: NodeId, term: Version) -> bool {
        match self.term(node) {
            Some(newest) => newest > term,
            None => self.version >= term,
        }
    }

    /// The next roster, which ends a replica's logs at `ends` and closes the replica.
    #[must_use]
    pub fn closing(&self, node: NodeId, ends: Ends) -> Roster {
        self.next(node, Member::Closed, ends)
    }

    /// The final roster, which ends the logs of all replicas at `ends`.
    #[must_use]
    pub fn last(&self, ends: &Ends) -> Roster {
        let close = |roster: Roster, node: &NodeId| {
            // Record ends only for replicas that are still open. The logs of a closed replica have already ended, and a log that no roster
            // lists counts as empty.
            let is_open = self.term(*node).is_some();
            let own = ends
                .iter()
                .filter(|((_, origin), _)| origin.node == *node && is_open);
            roster.closing(*node, own.map(|(log, end)| (*log, *end)).collect())
        };
        Roster {
            version: self.version + 1,
            ..self.members.keys().fold(self.clone(), close)
        }
    }

    /// The next roster, which ends a replica's open logs at `ends` and lets the replica write new logs.
    #[must_use]
    pub fn opening(&self, node: NodeId, ends: Ends) -> Roster {
        self.next(node, Member::Open(self.version + 1), ends)
    }

    /// The next roster after a region's only replica has lost data and votes again. Its earlier logs end at `ends`, and its writes within
    /// the time range `gap` may be lost.
    #[must_use]
    pub(crate) fn after_loss(&self, node: NodeId, ends: Ends, gap: Option<Gap>) -> Roster {
        let mut next = self.opening(node, ends);
        if let Some(gap) = gap {
            gap.add_to(&mut next.gaps);
        }
        next
    }

    fn next(&self, node: NodeId, member: Member, ends: Ends) -> Roster {
        let mut next = self.clone();
        next.version += 1;
        next.members.insert(node, member);
        for (log, end) in ends {
            // Keep an end that is already recorded, because a later roster must never extend a log.
            next.ends.entry(log).or_insert(end);
        }
        next
    }

    /// The ends of one shard's ended logs.
    pub(crate) fn ends_of(&self, shard: ShardId) -> impl Iterator<Item = (Origin, Seq)> + '_ {
        let first = Origin {
            node: NodeId(0),
            incarnation: 0,
        };
        let ends = self.ends.range((shard, first)..);
        let same = ends.take_while(move |((other, _), _)| *other == shard);
        same.map(|((_, origin), seq)| (*origin, *seq))
    }

    /// The ends that this roster adds to those of an earlier one.
    pub(crate) fn new_ends<'a>(
        &'a self,
        before: &'a Roster,
    ) -> impl Iterator<Item = (&'a (ShardId, Origin), &'a Seq)> {
        let ends = self.ends.iter();
        ends.filter(|(log, _)| !before.ends.contains_key(log))
    }
}

/// Computes the end of each log as the longest prefix that a fenced replica holds.
pub fn longest(prefixes: impl IntoIterator<Item = ((ShardId, Origin), Seq)>) -> Ends {
    let mut ends = Ends::new();
    for (log, seq) in prefixes {
        let end = ends.entry(log).or_default();
        *end = (*end).max(seq);
    }
    ends
}

/// A rejection, because a higher ballot was promised or the requested version is not the next one. The acceptor is
/// unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Nack {
    /// The ballot promised.
    pub promised: Ballot,
}

/// One replica's votes and fences. The caller must store any change durably before it sends the response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acceptor {
    /// The highest ballot promised.
    pub promised: Ballot,
    /// The roster accepted and not known to be chosen, with its ballot.
    pub accepted: Option<(Ballot, Arc<Roster>)>,
    /// For each fenced replica, the last term whose entries are rejected.
    pub fences: BTreeMap<NodeId, Version>,
}

impl Default for Acceptor {
    fn default() -> Acceptor {
        Acceptor {
            promised: Ballot::ZERO,
            accepted: None,
            fences: BTreeMap::new(),
        }
    }
}

impl Acceptor {
    /// Promises a ballot for the roster after `known`, which is the newest roster known to be chosen. Also fences all
    /// replicas for all terms so far.
    ///
    /// # Errors
    /// [`Nack`] when a higher ballot was promised, or `version` is not the next one.
    pub fn prepare(
        &mut self,
        ballot: Ballot,
        version: Version,
        known: &Roster,
    ) -> Result<Option<(Ballot, Arc<Roster>)>, Nack> {
        self.check(ballot, version, known)?;
        self.promised = ballot;
        for node in known.members.keys() {
            let fence = self.fences.entry(*node).or_default();
            *fence = (*fence).max(known.version);
        }
        Ok(self.accepted.clone())
    }

    /// Checks whether [`Acceptor::accept`] would succeed. The caller can then store the entries up to the new ends
    /// before it accepts.
    ///
    /// # Errors
    /// [`Nack`] when a higher ballot was promised, or the roster is not the next one.
    pub fn check(&self, ballot: Ballot, version: Version, known: &Roster) -> Result<(), Nack> {
        match version == known.version + 1 && ballot >= self.promised {
            true => Ok(()),
            false => Err(Nack {
                promised: self.promised,
            }),
        }
    }

    /// Accepts a roster. The caller must store the entries up to the new ends durably, no later than this vote.
    ///
    /// # Errors
    /// As [`Acceptor::check`].
    pub fn accept(
        &mut self,
        ballot: Ballot,
        roster: &Arc<Roster>,
        known: &Roster,
    ) -> Result<(), Nack> {
        self.check(ballot, roster.version, known)?;
        self.promised = ballot;
        self.accepted = Some((ballot, roster.clone()));
        Ok(())
    }

    /// Merges another replica's votes and fences after a data loss, because this replica may have cast the same votes before the loss.
    pub fn join(&mut self, other: &Acceptor) {
        self.promised = self.promised.max(other.promised);
        let newer = |(ballot, _): &&(Ballot, Arc<Roster>)| {
            let mine = self.accepted.as_ref().map(|(ballot, _)| *ballot);
            mine.is_none_or(|mine| mine < *ballot)
        };
        if let Some(accepted) = other.accepted.as_ref().filter(newer) {
            self.accepted = Some(accepted.clone());
        }
        for (node, version) in &other.fences {
            let fence = self.fences.entry(*node).or_default();
            *fence = (*fence).max(*version);
        }
    }

    /// Records that a roster is chosen, and discards any accepted roster of the same or an earlier version.
    pub fn learn(&mut self, chosen: &Roster) {
        if self
            .unresolved()
            .is_some_and(|version| version <= chosen.version)
        {
            self.accepted = None;
        }
    }

    /// The version of the roster that was accepted and is not known to be chosen.
    pub(crate) fn unresolved(&self) -> Option<Version> {
        self.accepted.as_ref().map(|(_, roster)| roster.version)
    }

    /// The newest roster version that is accepted or known to be chosen. A peer must know a chosen roster of at least this version before
    /// it relies on this replica's reports of which writes are complete.
    pub fn newest(&self, known: &Roster) -> Version {
        self.unresolved().unwrap_or(known.version)
    }

    /// Whether a replica is fenced for a term, regardless of the roster.
    pub(crate) fn refuses(&self, node: NodeId, term: Version) -> bool {
        self.fences.get(&node).is_some_and(|fence| *fence >= term)
    }

    /// Whether this replica accepts entries of the given term from `node`.
    pub fn takes(&self, node: NodeId, term: Version, known: &Roster) -> bool {
        known.term(node) == Some(term) && !self.refuses(node, term)
    }
}

impl Encode for Member {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Member::Closed => out.number(0),
            Member::Open(term) => out.number(term.saturating_add(1)),
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Member> {
        Ok(match input.number("member")? {
            0 => Member::Closed,
            number => Member::Open(number - 1),
        })
    }
}

/// The encoded form of one log end.
struct End((ShardId, Origin), Seq);

impl Encode for End {
    fn encode(&self, out: &mut Encoder) {
        let End((shard, origin), seq) = self;
        out.number(u64::from(shard.keyspace.0));
        out.number(u64::from(shard.index));
        out.put(origin);
        out.number(*seq);
    }
    fn decode(input: &mut Decoder) -> Decoded<End> {
        let shard = ShardId {
            keyspace: KeyspaceId(input.small("keyspace")?),
            index: input.small("shard")?,
        };
        Ok(End((shard, input.get()?), input.number("end")?))
    }
}

fn ends_from(input: &mut Decoder) -> Decoded<Ends> {
    let listed: Vec<End> = input.list("log ends")?;
    // Require sorted keys, so that each map has one encoding.
    if !listed.is_sorted_by(|one, next| one.0 < next.0) {
        return Err(DecodeError::Malformed { what: "log ends" });
    }
    Ok(listed.into_iter().map(|End(log, seq)| (log, seq)).collect())
}

impl Encode for Roster {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.version);
        let members = self.members.iter();
        out.list(members.map(|(node, member)| (u64::from(node.0), *member)));
        out.list(self.ends.iter().map(|(log, seq)| End(*log, *seq)));
        out.list(self.gaps.iter().copied());
    }
    fn decode(input: &mut Decoder) -> Decoded<Roster> {
        let version = input.number("roster version")?;
        let node = |number| u16::try_from(number).ok().map(NodeId);
        let members = BTreeMap::from_iter(input.map("roster members", node)?);
        let (mut ends, gaps) = (ends_from(input)?, input.list("gaps")?);
        if version & HAS_CONTINUED != 0 {
            for (origin, (_, is_open)) in input.list::<(Origin, (u64, u64))>("continued logs")? {
                ends.retain(|(_, log), _| *log != origin || is_open == 0);
            }
        }
        Ok(Roster {
            version: version & !HAS_CONTINUED,
            members,
            ends,
            gaps,
        })
    }
}

impl Encode for Acceptor {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.promised);
        out.bool(self.accepted.is_some());
        if let Some((ballot, roster)) = &self.accepted {
            out.put(ballot);
            out.put(roster.as_ref());
        }
        let fences = self.fences.iter();
        out.list(fences.map(|(node, version)| (u64::from(node.0), *version)));
    }
    fn decode(input: &mut Decoder) -> Decoded<Acceptor> {
        let promised = input.get()?;
        let accepted = match input.bool("accepted roster")? {
            true => Some((input.get()?, Arc::new(input.get()?))),
            false => None,
        };
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(Acceptor {
            promised,
            accepted,
            fences: BTreeMap::from_iter(input.map("fences", node)?),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Member, Roster, Acceptor);

#[cfg(test)]
mod tests;
