//! Heartbeats: who is alive, how far away, and up to when everybody's writes are known.
//!
//! A heartbeat states, for each shard that changed since the heartbeat the receiver
//! last *echoed*, the last seq the sender *assigned*. The receiver may believe the
//! heartbeat's clock for a shard once its prefix reaches that seq: then it has every
//! entry the sender wrote up to that clock. Listing since the last one *sent* would
//! let a lost heartbeat hide an entry.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::layout;
use crate::limits::{
    CLOSED_TIMESTAMPS_STORE_MS, HEARTBEAT_BUSY_FOR_MS, HEARTBEAT_BUSY_MS, HEARTBEAT_IDLE_MS,
};
use crate::message::{Echo, Envelope, Heartbeat, Message};
use crate::port::{Damaged, Family, Reader};
use crate::rules::Mutant;

use crate::effect::Note;
use crate::replica::peer::{Known, Peer};
use crate::replica::tally::{Stated, since};
use crate::replica::turn::{Turn, damaged};
use crate::replica::{Replica, Timer};

/// Up to when the peers' writes were known here when that was written down last.
///
/// Said of every shard at once: where one lags, of the moment before. The record goes into a batch
/// behind or with the entries it counts on, so a store that holds it holds them. Without it a restart
/// would forget that nothing of a region is missing, and only that region could tell.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ClosedTimestamps {
    known: BTreeMap<NodeId, Hlc>,
    /// Not written again before.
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
    /// Takes up what an earlier start knew; not where the store may have lost what that rests on.
    pub(crate) fn restore_closed_timestamps(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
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

    /// Writes down what is known now, once in a while.
    pub(crate) fn store_closed_timestamps(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        if now < self.sessions.closed_timestamps.due {
            return;
        }
        self.sessions.closed_timestamps.due =
            now + Duration::from_millis(CLOSED_TIMESTAMPS_STORE_MS);
        // A peer may write only to shards that are not held here, and this node be its last witness (`start`).
        if !self.rules.broken(Mutant::WitnessForgets) {
            self.store_all_seen(turn);
        }
        let known = |(node, peer): (&NodeId, &Peer)| {
            let before = self.sessions.closed_timestamps.known.get(node).copied();
            let hlc = before.unwrap_or(Hlc::ZERO).max(peer.known_everywhere());
            (hlc > Hlc::ZERO).then_some((*node, hlc))
        };
        let known: BTreeMap<NodeId, Hlc> = self.peers.iter().filter_map(known).collect();
        if known != self.sessions.closed_timestamps.known {
            self.sessions.closed_timestamps.known = known;
            turn.store(
                Family::Meta,
                layout::SAFE.into(),
                &self.sessions.closed_timestamps,
            );
        }
    }

    /// A peer's closed timestamp is this for all shards, also after a restart, and also where it was a later one.
    pub(crate) fn set_closed_timestamp(&mut self, turn: &mut Turn<'_>, node: NodeId, hlc: Hlc) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.know_only(hlc);
            let stored = &mut self.sessions.closed_timestamps;
            if stored.known.insert(node, hlc).unwrap_or_default() != hlc {
                turn.store(Family::Meta, layout::SAFE.into(), stored);
            }
        }
    }

    /// Whether an envelope is to be read at all: right cluster, known sender, not a fenced start.
    pub(crate) fn welcome(&mut self, turn: &mut Turn<'_>, envelope: &Envelope) -> bool {
        let cluster = self.topology.cluster;
        let Some(peer) = self.peers.get_mut(&envelope.from) else {
            turn.note(Note::Fenced);
            self.tell_former(turn, envelope);
            return false;
        };
        if envelope.cluster != cluster || envelope.start < peer.fence.max(peer.start) {
            turn.note(Note::Fenced);
            if envelope.cluster == cluster && envelope.message == Message::StartAsk {
                // An older copy of the node may be asking: it learns that a newer start was seen. Should the
                // newer one get the answer, it is true for that one.
                self.on_start_ask(turn, envelope.from);
            }
            return false;
        }
        if envelope.start > peer.start {
            peer.begin_start(envelope.start);
        }
        peer.heard_at = Some(turn.now.monotonic);
        let other = std::mem::replace(&mut peer.incarnation, envelope.incarnation);
        let new_store = other != 0 && other != envelope.incarnation;
        let tells = envelope.message.tells_of_the_store();
        if tells && envelope.store_sequence > peer.seen_sequence {
            peer.seen_sequence = envelope.store_sequence;
            peer.seen_stored = false;
        }
        let first = tells && !peer.told;
        peer.told |= tells;
        if new_store {
            self.forget_replica(envelope.from);
        }
        if first {
            // Should its next start come from an empty store, this one may have to tell.
            self.store_seen(turn, envelope.from);
        }
        true
    }

    /// A peer lost its store: nothing it acknowledged counts any more.
    fn forget_replica(&mut self, node: NodeId) {
        for held in self.shards.values_mut() {
            held.forget_replica(node);
        }
        self.disagree(node);
    }

    /// Clocks differ beyond the bound, as one of the two sees it.
    pub(crate) fn dispute_clock(&mut self, turn: &mut Turn<'_>, with: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            peer.clock_disputed_at = Some(turn.now.monotonic);
        }
    }

    /// A stream to a peer stands: greet it.
    pub(crate) fn on_link_up(&mut self, turn: &mut Turn<'_>, node: NodeId) {
        let now = turn.now.monotonic;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if peer.heard_at.is_some() && !peer.up {
            turn.note(Note::StreamResumed);
        }
        peer.up = true;
        peer.heard_at = Some(now);
        peer.answered_at = Some(now);
        peer.forget_conversation();
        self.tell_configuration(turn, node);
        // Also who lost data: the peer may know a higher start than this one, and drop what it says.
        if !self.votes() {
            self.send(turn, node, Message::StartAsk);
        }
        self.send_heartbeat(turn, node);
        self.schedule_heartbeats(turn);
        self.push_from_start(turn, node);
    }

    /// The stream to a peer broke.
    pub(crate) fn on_link_down(&mut self, turn: &mut Turn<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.up = false;
            peer.gone_at = turn.now.monotonic;
            peer.stop_pulling();
        }
        self.take_back_forwarded(turn);
        self.take_back_combined(turn, node);
        self.refuse_unreachable(turn);
        self.refuse_stale(turn);
    }

    /// Time to send heartbeats to whoever is due.
    pub(crate) fn on_heartbeat_timer(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let due: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.up && p.heartbeat_at <= now)
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            if self.awaits_start_answer(node) {
                self.send(turn, node, Message::StartAsk);
            }
            self.send_heartbeat(turn, node);
        }
        for shard in self.waited_for() {
            self.ask_around(turn, shard);
        }
        self.push_again(turn);
        self.serve_takers(turn, None);
        self.take_back_forwarded(turn);
        self.refuse_unreachable(turn);
        self.refuse_stale(turn);
        self.schedule_heartbeats(turn);
    }

    /// Sets the timer for the next heartbeat that is due.
    pub(crate) fn schedule_heartbeats(&mut self, turn: &Turn<'_>) {
        let idle = turn.now.monotonic + Duration::from_millis(HEARTBEAT_IDLE_MS);
        let up = self.peers.values().filter(|p| p.up);
        let next = up.map(|p| p.heartbeat_at).min().unwrap_or(idle);
        self.timers
            .remove(&(self.sessions.heartbeat_due, Timer::Heartbeat));
        self.sessions.heartbeat_due = next.max(turn.now.monotonic);
        self.set_timer(self.sessions.heartbeat_due, Timer::Heartbeat);
    }

    /// Sends one heartbeat.
    pub(crate) fn send_heartbeat(&mut self, turn: &mut Turn<'_>, to: NodeId) {
        let now = turn.now.monotonic;
        let urgent = self.somebody_waits();
        let Some(peer) = self.peers.get(&to) else {
            return;
        };
        let listed_since = match self.rules.broken(Mutant::HeartbeatSinceSent) {
            true => peer.pinged,
            false => peer.echoed,
        };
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
            true => Some(self.vectors_digest(turn, to)),
            false => None,
        };
        let (since, (assigned, goes_on)) = self.statement_to(to);
        self.sessions.next_ping += 1;
        let (evicted, renewed) = self.told_evictions();
        let heartbeat = Heartbeat {
            evicted,
            renewed,
            remembers: self.membership.evictions().remembers,
            ping: self.sessions.next_ping,
            echo,
            since,
            assigned,
            more: goes_on.is_some(),
            takes_more: true,
            digest,
            votes: self.votes(),
            lost: self.is_lost(),
            urgent,
            quorum_us: self
                .regions_round_trip(now)
                .map(|round_trip| round_trip.as_micros() as u64),
            rosters: self.rosters_since(listed_since),
            accepted: self.accepted_rosters(to),
            clock_ms: Some(match self.rules.broken(Mutant::TakenOverTold) {
                true => self.clock.last().ms(),
                false => self.time.told(now).clock_ms,
            }),
            agreed_ms: self.time.told(now).agreed_ms,
            stage_done: self.membership.moving().done(),
            store: self.membership.deciding().store(),
        };
        let ping = heartbeat.ping;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.sent_ping(ping, goes_on, now);
            peer.heartbeat_at = now + Duration::from_millis(interval);
            if digest_due {
                peer.digest_sent_at = Some(now);
            }
        }
        self.send(turn, to, Message::Heartbeat(heartbeat));
    }

    /// What the next heartbeat states of this node's logs, relative to which one, and where the one behind it goes on.
    fn statement_to(&self, to: NodeId) -> (u64, Stated) {
        let Some(peer) = self.peers.get(&to) else {
            return (0, Stated::default());
        };
        let from = match self.rules.broken(Mutant::HeartbeatSinceSent) {
            true => since(peer.pinged),
            false => peer.stated(),
        };
        let part = self.assigned(to, from, self.retention.heartbeat_logs);
        match (part, peer.last_ping) {
            (part, _) if part.1.is_none() || peer.takes_more => (peer.echoed, part),
            // Whether it knows of parts is not known yet: this one states nothing, and nobody believes it.
            (_, None) => (u64::MAX, Stated::default()),
            // It is of version 0.1.0, which does not.
            (_, Some(_)) => (peer.echoed, self.assigned(to, from, usize::MAX)),
        }
    }

    /// A peer's heartbeat.
    pub(crate) fn on_heartbeat(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        hlc: Hlc,
        heartbeat: &Heartbeat,
    ) {
        let now = turn.now.monotonic;
        let last = self.peers.get(&from).and_then(|peer| peer.last_ping);
        if last.is_some_and(|(last, _)| heartbeat.ping <= last) {
            return;
        }
        if !self.hear_evictions(turn, from, heartbeat) {
            self.answer_outdated(turn, from, heartbeat);
            return;
        }
        for roster in &heartbeat.rosters {
            self.learn_roster(turn, roster);
        }
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let processed = peer.last_ping.map_or(0, |(last, _)| last);
        let sent_at = match heartbeat.echo {
            Some(echo) => peer.take_echo(echo.ping, Duration::from_micros(echo.held_us), now),
            None => {
                peer.forget_echo();
                None
            }
        };
        let newly_votes = heartbeat.votes && !peer.votes;
        peer.votes = heartbeat.votes;
        peer.quorum = heartbeat.quorum_us.map(Duration::from_micros);
        let newly_lost = heartbeat.lost && !peer.lost;
        peer.lost = heartbeat.lost;
        peer.remembers = heartbeat.remembers;
        (peer.stage_done, peer.store) = (heartbeat.stage_done, heartbeat.store);
        peer.takes_more = heartbeat.takes_more;
        // Relative to a heartbeat we never saw: neither believed nor echoed, so that the next lists all.
        if heartbeat.since <= processed {
            self.believe_heartbeat(turn, from, heartbeat, (hlc, sent_at));
            self.end_lateness(turn, from);
        }
        if newly_lost {
            self.forget_replica(from);
        }
        // From now on a copy of its disk from before this start is an old one here, also after a crash.
        if newly_votes && !self.rules.broken(Mutant::WitnessForgets) {
            self.store_seen_of(turn, from);
        }
        self.after_heartbeat(turn, from, heartbeat);
        self.begin_anew(turn);
    }

    /// Who is outdated is to know that it is heard: it begins anew when it has heard that others vote.
    fn answer_outdated(&mut self, turn: &Turn<'_>, from: NodeId, heartbeat: &Heartbeat) {
        let now = turn.now.monotonic;
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if let Some(echo) = heartbeat.echo {
            peer.take_echo(echo.ping, Duration::from_micros(echo.held_us), now);
        }
        peer.believe(heartbeat.ping, false, now);
        (peer.votes, peer.lost) = (false, true);
    }

    /// What a heartbeat states is known to be missing here, or here: from then on its clock counts.
    fn believe_heartbeat(
        &mut self,
        turn: &Turn<'_>,
        from: NodeId,
        heartbeat: &Heartbeat,
        (hlc, sent_at): (Hlc, Option<Duration>),
    ) {
        let over_gaps = self.rules.broken(Mutant::HeartbeatOverGap);
        let unknown = self.unknown_rosters(from, &heartbeat.accepted);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.believe(heartbeat.ping, !heartbeat.more, turn.now.monotonic);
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
            // A log may have ended before what was stated of it earlier. A store that came back shorter takes nothing back.
            let may_end = heartbeat.votes && held.may_shorten(from);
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
        // Who does not vote may have lost entries of its own: what it states is not all it wrote.
        let trusted = heartbeat.votes || self.rules.broken(Mutant::TrustsWhoeverStarts);
        if trusted && (!heartbeat.more || self.rules.broken(Mutant::PartBelieved)) {
            peer.known = Known {
                hlc: before.hlc.max(hlc),
                fresh_at: before.fresh_at.max(sent_at),
            };
        }
        if ended {
            self.forget_reached(from);
        }
    }

    fn after_heartbeat(&mut self, turn: &mut Turn<'_>, from: NodeId, heartbeat: &Heartbeat) {
        let now = turn.now.monotonic;
        if let Some(digest) = heartbeat.digest {
            match digest == self.vectors_digest(turn, from) {
                true => self.learn_agreed(turn, from),
                false => self.begin_exchange(turn, from),
            }
        }
        if heartbeat.urgent
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.busy_until = now + Duration::from_millis(HEARTBEAT_BUSY_FOR_MS);
            if !peer.just_sent(now) {
                self.send_heartbeat(turn, from);
            }
            self.schedule_heartbeats(turn);
        }
        self.wake_all_sessions(turn);
    }
}
