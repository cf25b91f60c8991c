//! Anti-entropy: finds and fetches the log entries that this node missed when their writer pushed them.
//!
//! Logs have no gaps, so a *version vector* (a replica's position in each log of a shard) describes exactly which entries the replica has,
//! as in Scuttlebutt (van Renesse et al. 2008). The cost therefore depends on the number of missing entries. An idle pair of nodes
//! exchanges one digest per second.
//!
//! 1. Each heartbeat contains a digest of the sender's version vectors for the shards that both nodes store.
//! 2. If the digest differs from its own, the receiver sends `ExchangeRequest` with one digest per group of shards.
//! 3. The peer returns the vectors of the groups that differ, in `ExchangeReply`.
//! 4. The receiver sends `Pull` for each shard in which it is behind, and gets `Entries`.
//!
//! Any replica that has an entry can serve it. `Entries` also contains *statements*: the closed timestamp of each writer (the time up to
//! which the sender has all of that writer's entries), with the log positions that it depends on. A replica that is cut off from a writer
//! can therefore get both the writer's entries and its closed timestamp from a third replica.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::limits::{EXCHANGE_GROUPS, HEARTBEAT_IDLE_MS};
use crate::message::{Message, Prefix, Run, Statement};
use crate::mutants::Mutant;
use crate::port::Damaged;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::internal_events::InternalEvent;
use crate::replica::peer::{LaggingShard, PullPurpose};
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::replica::stored::read_run;
use crate::replica::tally::group_of;

impl Shard {
    /// The writers whose logs this node has applied further than `replica` has acknowledged.
    pub(crate) fn writers_unconfirmed_by(&self, replica: NodeId) -> impl Iterator<Item = NodeId> {
        self.logs.iter().filter_map(move |(origin, log)| {
            let confirmed = self.acknowledged.get(&(*origin, replica)).copied();
            (confirmed.unwrap_or(0) < log.applied).then_some(origin.node)
        })
    }
}

impl Replica {
    /// One digest of the vectors of all shards shared with a peer.
    pub(crate) fn vectors_digest(&mut self, step: &Step<'_>, peer: NodeId) -> u64 {
        let digests = self.group_digests(step, peer);
        let bytes: Vec<u8> = digests.into_iter().flat_map(u64::to_be_bytes).collect();
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }

    fn group_digests(&mut self, step: &Step<'_>, peer: NodeId) -> [u64; EXCHANGE_GROUPS] {
        self.count_moved(step);
        let peer = self.peers.get(&peer);
        peer.map_or([0; EXCHANGE_GROUPS], |peer| peer.digests)
    }

    /// Starts an exchange with a peer whose digest differs, at most once per idle heartbeat interval.
    pub(crate) fn begin_exchange(&mut self, step: &mut Step<'_>, with: NodeId) {
        let now = step.now.monotonic;
        let Some(peer) = self.peers.get_mut(&with).filter(|p| p.exchange_at <= now) else {
            return;
        };
        peer.exchange_at = now + Duration::from_millis(HEARTBEAT_IDLE_MS);
        let mut digests = self.group_digests(step, with).to_vec();
        // Change streams at level `stable` deliver only the writes that every replica has. After an operator evicts a region, these
        // streams wait until the peer confirms that it has the evicted region's entries. The peer's log positions are that confirmation,
        // but the peer sends them only for groups whose digests differ. So invert the digest of each group with unconfirmed entries.
        for group in self.groups_with_unconfirmed_evicted_logs(with) {
            digests[group] = !digests[group];
        }
        step.note(Note::Exchanged);
        self.send(step, with, Message::ExchangeRequest { digests });
    }

    /// The groups of shards in which a peer has not confirmed that it holds the entries of evicted nodes, whose region an operator has
    /// excluded because it is down.
    fn groups_with_unconfirmed_evicted_logs(&self, with: NodeId) -> BTreeSet<usize> {
        let has_evicted = self.peers.keys().any(|it| self.is_evicted(*it));
        let Some(peer) = self.peers.get(&with).filter(|_| has_evicted) else {
            return BTreeSet::new();
        };
        let is_unconfirmed = |shard: &ShardId| {
            let held = self.shards.get(shard);
            held.is_some_and(|it| {
                it.writers_unconfirmed_by(with)
                    .any(|node| self.is_evicted(node))
            })
        };
        peer.shared
            .iter()
            .copied()
            .filter(is_unconfirmed)
            .map(group_of)
            .collect()
    }

    /// Replies with the version vectors of the groups whose digests differ, as many as fit into one reply. The next
    /// reply continues where this reply ends, so that every shard is eventually covered.
    pub(crate) fn on_exchange_request(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        digests: &[u64],
    ) {
        let own = self.group_digests(step, from);
        if digests.len() != own.len() {
            return;
        }
        let Some(peer) = self.peers.get(&from) else {
            return;
        };
        let behind_last = peer.shared.partition_point(|s| Some(*s) <= peer.shown);
        let (before, behind) = peer.shared.split_at(behind_last);
        let mut room = self.batches.exchange_prefixes;
        let mut vectors: Vec<(ShardId, Vec<Prefix>)> = behind
            .iter()
            .chain(before)
            .filter(|shard| own[group_of(**shard)] != digests[group_of(**shard)])
            .map(|shard| (*shard, self.prefixes(*shard)))
            .filter(|(_, prefixes)| !prefixes.is_empty())
            .take(self.batches.exchange_shards)
            .take_while(|(_, prefixes)| {
                let fits = room > 0;
                room = room.saturating_sub(prefixes.len());
                fits
            })
            .collect();
        if self.rules.broken(Mutant::ExchangeSkipsLast) {
            vectors.pop();
        }
        if let (Some((last, _)), Some(peer)) = (vectors.last(), self.peers.get_mut(&from)) {
            peer.shown = Some(*last);
        }
        self.send(step, from, Message::ExchangeReply { vectors });
    }

    /// Pulls the shards in which the peer's version vectors are ahead, starting with the largest lag.
    pub(crate) fn on_exchange_reply(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vectors: Vec<(ShardId, Vec<Prefix>)>,
    ) {
        let mut lags: Vec<(ShardId, Seq)> = Vec::new();
        for (shard, prefixes) in vectors {
            let Some(held) = self.shards.get(&shard) else {
                continue;
            };
            // The entries may be queued at their writer, which omits such shards from its own vectors.
            let may_be_queued = |writer: NodeId| {
                let peer = self.peers.get(&writer).filter(|_| writer != from);
                peer.is_some_and(|it| it.link.is_sending_bulk(step.now.monotonic))
            };
            let behind = |p: &Prefix| match may_be_queued(p.origin.node) {
                true => 0,
                false => p.seq.saturating_sub(held.applied(p.origin)),
            };
            let lag = prefixes.iter().map(behind).fold(0, Seq::saturating_add);
            for prefix in prefixes {
                self.learn_held(step, from, shard, prefix);
            }
            if lag > 0 {
                lags.push((shard, lag));
            }
        }
        self.catch_up(step, from, lags);
    }

    /// Records how far a peer is ahead in these shards, and starts as many pulls as the limit allows. A shard that is being
    /// pulled from another peer waits for that reply, because both peers would send the same entries between regions.
    pub(crate) fn catch_up(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        lags: impl IntoIterator<Item = (ShardId, Seq)>,
    ) {
        let now = self.pull_clock(step);
        for (shard, lag) in lags {
            // Queue no pull for a shard whose rows are being copied, because that copy uses only the nearest replica.
            if !self.is_copying(shard)
                && let Some(peer) = self.peers.get_mut(&from)
            {
                peer.lags_in(shard, lag, self.batches.caps.lagging_shards);
            }
        }
        let others = self.peers.iter().filter(|(node, _)| **node != from);
        let being_pulled: BTreeSet<ShardId> =
            others.flat_map(|(_, peer)| peer.repairing(now)).collect();
        while let Some(peer) = self.peers.get_mut(&from)
            && let Some(shard) = peer.next_lag(now, &being_pulled, &self.batches.caps)
        {
            self.pull(step, from, shard, PullPurpose::Repair);
        }
    }

    /// After a pull of a shard has been answered, starts the queued pulls from other peers that are ahead in that shard.
    pub(crate) fn pull_from_other_peers(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let ahead = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_ahead_in(shard));
        let ahead: Vec<NodeId> = ahead.map(|(node, _)| *node).collect();
        for node in ahead {
            self.catch_up(step, node, None);
        }
    }

    /// The current time, for timing out pulls.
    fn pull_clock(&self, step: &Step<'_>) -> Duration {
        if self.rules.broken(Mutant::PullNotRepeated) {
            return Duration::ZERO;
        }
        step.now.monotonic
    }

    pub(crate) fn prefixes(&self, shard: ShardId) -> Vec<Prefix> {
        let held = self.shards.get(&shard);
        held.into_iter()
            .flat_map(|held| &held.logs)
            .filter(|(_, log)| log.applied > 0)
            .map(|(origin, log)| Prefix {
                origin: *origin,
                seq: log.applied,
            })
            .collect()
    }

    /// Requests the entries beyond the local version vector from a peer, unless too many pulls are in flight.
    pub(crate) fn pull(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        purpose: PullPurpose,
    ) {
        if self.copies_too_fast(step.now.monotonic, shard) {
            return;
        }
        let now = self.pull_clock(step);
        let (peer, caps) = (self.peers.get_mut(&from), &self.batches.caps);
        if !peer.is_some_and(|peer| peer.may_pull_shard(shard, now, purpose, caps)) {
            return;
        }
        let have = self.prefixes(shard);
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.begin_pull(shard, &have, now, purpose);
        }
        step.note(Note::Pulled);
        let after = self.page_wanted(step, shard, from);
        let known = self.shards.get(&shard).map(|held| held.watermarks.retired);
        let pull = Message::Pull {
            shard,
            have,
            after,
            retired: known.filter(|_| self.is_lost() || self.is_learner(shard)),
        };
        self.send(step, from, pull);
    }

    /// Returns the stored entries beyond the positions in `have`, and whether more remain than fit into one reply.
    pub(crate) fn entries_beyond(
        &self,
        step: &Step<'_>,
        shard: ShardId,
        have: &BTreeMap<Origin, Seq>,
    ) -> Result<(Vec<Run>, bool), Damaged> {
        let logs = self.shards.get(&shard).into_iter().flat_map(|it| &it.logs);
        let missing = logs.filter_map(|(origin, log)| {
            let first = have.get(origin).copied().unwrap_or(0).checked_add(1)?;
            let held = log.dropped < first && first <= log.applied;
            held.then_some((*origin, first..=log.applied))
        });
        read_runs(step, shard, missing, self.batches.pull_bytes)
    }

    /// Replies to a pull with these entries.
    pub(crate) fn send_entries(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        runs: Vec<Run>,
        more: bool,
    ) {
        let statements = self.statements(step, shard);
        self.send(
            step,
            from,
            Message::Entries {
                shard,
                runs,
                statements,
                more,
            },
        );
        // Send a heartbeat after the last entries. The connection preserves order, so the peer can advance its closed timestamp at once.
        let now = step.now.monotonic;
        if !more && !self.peers.get(&from).is_none_or(|p| p.just_sent(now)) {
            step.emit(InternalEvent::HeartbeatDue(from));
        }
    }

    /// The closed timestamp of each writer of a shard, with the log positions that it depends on.
    pub(crate) fn statements(&mut self, step: &Step<'_>, shard: ShardId) -> Vec<Statement> {
        let own = self.clock.read(step.now);
        let Some(held) = self.shards.get(&shard) else {
            return Vec::new();
        };
        let statement = |node: NodeId| Statement {
            node,
            hlc: self.closed_timestamp(shard, node).min(own),
            ends: held
                .logs
                .iter()
                .filter(|(origin, _)| origin.node == node)
                .map(|(origin, log)| (*origin, log.applied))
                .collect(),
            roster: match self.is_near(node) {
                true => self.newest_accepted(shard).max(held.newest_roster(node)),
                false => held.newest_roster(node),
            },
        };
        held.placement.writers().nodes().map(statement).collect()
    }

    /// Handles the reply to a pull.
    pub(crate) fn on_entries(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        runs: Vec<Run>,
        statements: Vec<Statement>,
        more: bool,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let requested: Vec<(Origin, Seq)> = runs
            .iter()
            .filter(|run| !run.entries.is_empty() && peer.is_pulling(shard, run.origin, run.first))
            .map(|run| (run.origin, run.first))
            .collect();
        let pull = peer.end_pull(shard, step.now.monotonic);
        let bytes = runs.iter().flat_map(|it| &it.entries).map(Bytes::len);
        self.note_copied(step.now.monotonic, shard, bytes.sum());
        let before = self.applied_in(shard);
        for run in runs {
            let origin = run.origin;
            self.take_committed(step, shard, run);
            self.acknowledge(step, shard, origin);
        }
        let whole = self.adopt_statements(shard, &statements) && !more;
        self.progressed(step, shard);
        // Pull again only after progress. Otherwise, entries that this node rejects would be requested in an endless loop. The next
        // exchange requests them again. A requested entry also counts if a late push has applied it before the reply arrived. A duplicate
        // of an earlier reply does not count, because the pull in flight has not requested its entries.
        let held = self.shards.get(&shard);
        let is_applied =
            |(origin, seq): &(Origin, Seq)| held.is_some_and(|it| it.applied(*origin) >= *seq);
        let has_requested = requested.iter().any(is_applied);
        if more && (self.applied_in(shard) > before || has_requested) {
            self.pull(step, from, shard, pull.unwrap_or(PullPurpose::Repair));
        } else if whole && pull.is_some() {
            // This node now has all of the peer's data for the shard: the reply answers a pull that this node has sent since it started,
            // and no entry is missing up to the positions that the peer has reported.
            step.emit(InternalEvent::CopyMayBeNeedless(shard));
        }
        self.catch_up(step, from, None);
        if !more {
            self.pull_from_other_peers(step, shard);
        }
    }

    /// Counts received bytes against the rate limit, if the shard is being copied at a limited rate.
    pub(crate) fn note_copied(&mut self, now: Duration, shard: ShardId, bytes: usize) {
        if let Some(rate) = self.copy_rate(shard) {
            self.membership.note_copied(now, bytes, rate);
        }
    }

    /// Adopts each forwarded closed timestamp if this node has the entries that it depends on. Returns whether this node has
    /// the entries for all of them.
    pub(crate) fn adopt_statements(&mut self, shard: ShardId, statements: &[Statement]) -> bool {
        let Some(held) = self.shards.get_mut(&shard) else {
            return true;
        };
        let mut whole = true;
        for statement in statements {
            let reached = |(origin, seq): &(Origin, Seq)| held.has(*origin, *seq);
            let reached = statement.ends.iter().all(reached);
            whole &= reached;
            let believed = reached && held.knows_roster(statement.node, statement.roster);
            if believed && statement.node != self.me.node {
                let known = held.relayed.entry(statement.node).or_default();
                *known = (*known).max(statement.hlc);
            }
        }
        whole
    }

    /// The number of applied entries in a shard.
    pub(crate) fn applied_in(&self, shard: ShardId) -> Seq {
        let held = self.shards.get(&shard);
        held.map_or(0, |held| held.logs.values().map(|log| log.applied).sum())
    }

    /// Handles an advance of a shard's version vector. Records which peers this node has caught up with, and wakes the requests that wait
    /// for entries of the shard.
    pub(crate) fn progressed(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        for (node, peer) in &mut self.peers {
            let Some(behind) = peer.behind.get_mut(&shard) else {
                continue;
            };
            if held.reaches(*node, behind) {
                peer.behind.remove(&shard);
            } else if let Some(reached) = behind.checkpoint.take_if(|it| held.reaches(*node, it)) {
                behind.known = reached.known;
            }
        }
        step.emit(InternalEvent::Progressed(shard));
    }

    /// Stops waiting for entries that a node announced but that no longer exist, because the node's logs have since been shortened.
    pub(crate) fn forget_reached(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let shards = &self.shards;
        let missing = |shard: &ShardId, behind: &mut LaggingShard| {
            let held = shards.get(shard);
            held.is_some_and(|held| !held.reaches(node, behind))
        };
        peer.behind.retain(missing);
    }
}

/// Reads about `budget` bytes of the given entries. Also returns whether more entries remain.
fn read_runs(
    step: &Step<'_>,
    shard: ShardId,
    missing: impl Iterator<Item = (Origin, RangeInclusive<Seq>)>,
    mut budget: usize,
) -> Result<(Vec<Run>, bool), Damaged> {
    let mut runs = Vec::new();
    let mut more = false;
    for (origin, seqs) in missing {
        if budget == 0 {
            more = true;
            break;
        }
        let wanted = seqs.end() - seqs.start() + 1;
        let run = read_run(step, shard, origin, seqs, &mut budget)?;
        more |= (run.entries.len() as Seq) < wanted;
        runs.push(run);
    }
    Ok((runs, more))
}
