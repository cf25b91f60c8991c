//! Heartbeats: liveness, round-trip times and closed timestamps. A peer's *closed timestamp* for a shard is the time up to which this node
//! has all of that peer's writes to the shard.
//!
//! A heartbeat lists the last sequence number that the sender has *assigned* in each log that changed. Once the
//! receiver has applied a shard's logs up to those numbers, it has every entry that the sender wrote to the shard up to
//! the heartbeat's clock. That clock becomes the sender's closed timestamp for the shard.
//!
//! The list contains all changes since the last heartbeat that the receiver has *echoed*, that is, acknowledged. If it
//! started at the last heartbeat *sent*, a lost heartbeat could hide an entry. A long list is split over several
//! heartbeats, and only the last part advances the closed timestamp.
//!
//! Closed timestamps are stored periodically, so that a restarted node can serve sessions while a region is
//! unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::layout;
use crate::limits::{
    CLOSED_TIMESTAMPS_STORE_MS, HEARTBEAT_BUSY_FOR_MS, HEARTBEAT_BUSY_MS, HEARTBEAT_IDLE_MS,
};
use crate::message::{Echo, Heartbeat, Message};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};

use crate::replica::peer::{Peer, PeerClosedTimestamp};
use crate::replica::step::{Step, damaged};
use crate::replica::tally::{StatedLogs, since};
use crate::replica::{Replica, Timer};

/// The peers' closed timestamps, as last stored.
///
/// Each value holds for all shards, so a lagging shard keeps it at an earlier time. The record is written with or after the entries
/// on which it depends, so a store that has the record also has those entries. Without the record, a restarted node could not know
/// that it has all writes of a region until that region is reachable.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ClosedTimestamps {
    known: BTreeMap<NodeId, Hlc>,
    /// The earliest time of the next write.
    due: Duration,
}

impl Encode for ClosedTimestamps {
    fn encode(&self, out: &mut Encoder) {
        let pairs = self.known.iter();
        out.list(pairs.map(|(node, hlc)| (u64::from(node.0), *hlc)));
    }
    fn decode(input: &mut Decoder) -> Decoded<ClosedTimestamps> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(ClosedTimestamps {
            known: BTreeMap::from_iter(input.map("closed timestamps", node)?),
            due: Duration::ZERO,
        })
    }
}

impl Replica {
    /// Loads the stored closed timestamps, unless the store may have lost the entries on which they depend.
    pub(crate) fn restore_closed_timestamps(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        self.restore_vouched(reader)?;
        let stored = reader.get(Family::Meta, layout::SAFE)?;
        let Some(stored) = stored.filter(|_| !self.is_lost()) else {
            return Ok(());
        };
        self.sessions.closed_timestamps =
            ClosedTimestamps::from_record(&stored).map_err(|e| damaged(Family::Meta, &e))?;
        for (node, hlc) in &self.sessions.closed_timestamps.known {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.known.hlc = *hlc;
            }
        }
        Ok(())
    }

    /// Stores the current closed timestamps if the interval has passed.
    pub(crate) fn store_closed_timestamps(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        if now < self.sessions.closed_timestamps.due {
            return;
        }
        self.sessions.closed_timestamps.due =
            now + Duration::from_millis(CLOSED_TIMESTAMPS_STORE_MS);
        // Also store each peer's *store sequence*, the write counter that reveals whether the peer later restarts with older data. For a
        // peer that writes only to shards that this node does not hold, nothing else stores that counter, and this node may be the only one
        // that can detect the peer's data loss (`membership/rejoin/start.rs`).
        self.store_all_seen(step);
        self.store_vouched(step);
        self.store_mixing_progress(step);
        let known = |(node, peer): (&NodeId, &Peer)| {
            let before = self.sessions.closed_timestamps.known.get(node).copied();
            let hlc = before.unwrap_or(Hlc::ZERO).max(peer.known_everywhere());
            (hlc > Hlc::ZERO).then_some((*node, hlc))
        };
        let known: BTreeMap<NodeId, Hlc> = self.peers.iter().filter_map(known).collect();
        if known != self.sessions.closed_timestamps.known {
            self.sessions.closed_timestamps.known = known;
            step.store(
                Family::Meta,
                layout::SAFE.into(),
                &self.sessions.closed_timestamps,
            );
        }
    }

    /// Sets and stores a peer's closed timestamp for all shards, even if that lowers it.
    pub(crate) fn set_closed_timestamp(&mut self, step: &mut Step<'_>, node: NodeId, hlc: Hlc) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.pin_closed_timestamp(hlc);
            let stored = &mut self.sessions.closed_timestamps;
            if stored.known.insert(node, hlc).unwrap_or_default() != hlc {
                step.store(Family::Meta, layout::SAFE.into(), stored);
            }
        }
    }

    /// Sets the timer for the next heartbeat that is due.
    pub(crate) fn schedule_heartbeats(&mut self, step: &Step<'_>) {
        let idle = step.now.monotonic + Duration::from_millis(HEARTBEAT_IDLE_MS);
        let up = self.peers.values().filter(|p| p.up);
        let next = up.map(|p| p.heartbeat_at).min().unwrap_or(idle);
        self.timers
            .remove(&(self.sessions.heartbeat_due, Timer::Heartbeat));
        self.sessions.heartbeat_due = next.max(step.now.monotonic);
        self.set_timer(self.sessions.heartbeat_due, Timer::Heartbeat);
    }

    pub(crate) fn send_heartbeat(&mut self, step: &mut Step<'_>, to: NodeId) {
        let now = step.now.monotonic;
        let urgent = self.has_waiting_requests()
            || self.listens_to(to)
            || now < self.sessions.awaits_all_until;
        let Some(peer) = self.peers.get(&to) else {
            return;
        };
        let mut listed_since = peer.echoed;
        if self.rules.broken(Mutant::HeartbeatSinceSent) {
            listed_since = peer.pinged;
        }
        let echo = peer.last_ping.map(|(ping, at)| Echo {
            ping,
            held_us: (now - at).as_micros() as u64,
        });
        let busy = urgent || now < peer.busy_until;
        let interval = match busy {
            true => HEARTBEAT_BUSY_MS,
            false => HEARTBEAT_IDLE_MS,
        };
        let second = Duration::from_millis(HEARTBEAT_IDLE_MS - HEARTBEAT_BUSY_MS);
        let digest_due = peer.digest_sent_at.is_none_or(|at| now >= at + second);
        let digest = match digest_due {
            true => Some(self.vectors_digest(step, to)),
            false => None,
        };
        let (since, (assigned, continues_at)) = self.statement_to(to);
        self.sessions.next_ping += 1;
        let (evicted, renewed) = self.heartbeat_evictions();
        let heartbeat = Heartbeat {
            evicted,
            renewed,
            remembers: self.remembers_logs_shared_with(to),
            ping: self.sessions.next_ping,
            echo,
            since,
            assigned,
            more: continues_at.is_some(),
            digest,
            votes: self.votes(),
            lost: self.is_lost(),
            urgent,
            quorum_us: self
                .regions_round_trip(now)
                .map(|round_trip| round_trip.as_micros() as u64),
            rosters: self.rosters_since(listed_since),
            accepted: self.accepted_rosters(to),
            clock_ms: Some(self.time.cluster_ms(now)),
            agreed_ms: self.time.agreed_ms(now),
            stage_done: self.membership.moving().done(),
            store: self.membership.deciding().store(),
            applied: self.applied_everywhere(),
        };
        let ping = heartbeat.ping;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.sent_ping(ping, continues_at, now);
            peer.heartbeat_at = now + Duration::from_millis(interval);
            if digest_due {
                peer.digest_sent_at = Some(now);
            }
        }
        self.send(step, to, Message::Heartbeat(heartbeat));
    }

    /// Returns the number of the heartbeat since which changes are listed, and the changed log positions. If the list
    /// is split, the result includes the cursor at which the next part continues.
    fn statement_to(&self, to: NodeId) -> (u64, StatedLogs) {
        let Some(peer) = self.peers.get(&to) else {
            return (0, StatedLogs::default());
        };
        let mut from = peer.stated();
        if self.rules.broken(Mutant::HeartbeatSinceSent) {
            from = since(peer.pinged);
        }
        let most = self.retention.heartbeat_logs;
        (peer.echoed, self.assigned(to, from, most))
    }

    /// Acknowledges the heartbeat of a node whose store is outdated because its region was *evicted*: the other regions have collected
    /// tombstones without it. That node restarts with an empty store once it learns that other nodes are voting.
    pub(crate) fn answer_outdated(&mut self, step: &Step<'_>, from: NodeId, heartbeat: &Heartbeat) {
        let now = step.now.monotonic;
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if let Some(echo) = heartbeat.echo {
            peer.take_echo(echo.ping, Duration::from_micros(echo.held_us), now);
        } else {
            // Without an echo, the peer has forgotten this node's heartbeats, and would ignore a list of only the changes since one of
            // them. List all logs again.
            peer.forget_echo();
        }
        peer.record_heartbeat(heartbeat.ping, false, now);
        (peer.votes, peer.lost) = (false, true);
    }

    /// Records which of the entries that a heartbeat lists are missing here, and advances the sender's closed timestamp.
    pub(crate) fn apply_heartbeat(
        &mut self,
        step: &Step<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
        hlc: Hlc,
        sent_at: Option<Duration>,
    ) {
        let over_gaps = self.rules.broken(Mutant::HeartbeatOverGap);
        let unknown = self.unknown_rosters(from, &heartbeat.accepted);
        self.record_vouching(from, heartbeat);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.record_heartbeat(heartbeat.ping, !heartbeat.more, step.now.monotonic);
        let is_confirmed = peer.has_confirmed_logs();
        // After a reconnect, an old heartbeat may arrive after newer ones. Its log positions are valid only up to its own timestamp,
        // so lower the peer's closed timestamp to that time.
        if is_confirmed && !self.rules.broken(Mutant::OvertakenBelieved) {
            peer.cap_closed_timestamp(hlc);
        }
        let before = peer.known;
        let mut ended = false;
        for (shard, origin, seq) in &heartbeat.assigned {
            let Some(held) = self
                .shards
                .get(shard)
                .filter(|it| it.holders().contains(from))
            else {
                continue;
            };
            // A log becomes shorter when its uncommitted entries are removed, so a heartbeat may lower a position that was reported
            // earlier. Accept a lower position only from a node whose logs are confirmed, because any other node may have lost entries.
            let may_end = is_confirmed && held.may_shorten(from);
            let behind = peer.behind.get_mut(shard).filter(|_| may_end);
            if let Some(stated) = behind.and_then(|b| b.stated.get_mut(origin)) {
                ended |= *stated > *seq;
                *stated = (*stated).min(*seq);
            }
            if !held.has(*origin, *seq) && !over_gaps {
                let stated = &mut peer.behind_in(*shard, before).stated;
                let known = stated.entry(*origin).or_default();
                *known = (*known).max(*seq);
            }
        }
        for (shard, version) in unknown {
            let behind = peer.behind_in(shard, before);
            behind.roster = behind.roster.max(version);
        }
        // A node whose logs are not confirmed may have lost its own entries, so its list may be incomplete.
        let trusted = is_confirmed || self.rules.broken(Mutant::TrustsWhoeverStarts);
        if trusted && (!heartbeat.more || self.rules.broken(Mutant::PartBelieved)) {
            peer.known = PeerClosedTimestamp {
                hlc: before.hlc.max(hlc),
                fresh_at: before.fresh_at.max(sent_at),
            };
            if peer.link.is_sending_bulk(step.now.monotonic) {
                peer.set_checkpoints();
            }
        }
        debug_assert!(
            peer.known.hlc <= before.hlc
                || (is_confirmed && !heartbeat.more)
                || self.rules.has_mutant(),
            "only a complete heartbeat from a node with confirmed logs advances its closed timestamp"
        );
        debug_assert!(
            !is_confirmed || peer.known.hlc <= hlc || self.rules.has_mutant(),
            "the log positions in a heartbeat hold only up to that heartbeat's clock"
        );
        if ended {
            self.forget_reached(from);
        }
    }

    pub(crate) fn after_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
    ) {
        let now = step.now.monotonic;
        if let Some(digest) = heartbeat.digest {
            match digest == self.vectors_digest(step, from) {
                true => self.learn_agreed(step, from),
                false => self.begin_exchange(step, from),
            }
        }
        if heartbeat.urgent
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.busy_until = now + Duration::from_millis(HEARTBEAT_BUSY_FOR_MS);
            if !peer.just_sent(now) {
                self.send_heartbeat(step, from);
            }
            self.schedule_heartbeats(step);
        }
        self.wake_all_sessions(step);
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(ClosedTimestamps);
