//! Peer events that concern several subsystems: checking the sender of a message, connecting, disconnecting, and
//! sending and receiving heartbeats.

use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::NodeId;
use crate::message::{Envelope, Heartbeat, Message};
use crate::mutants::Mutant;

use crate::replica::Replica;
use crate::replica::step::Turn;

impl Replica {
    /// Whether an envelope is to be read at all: right cluster, known sender, not a fenced start.
    pub(super) fn welcome(&mut self, turn: &mut Turn<'_>, envelope: &Envelope) -> bool {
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
            self.strong.forget_reserved_ballots();
            if !self.rules.broken(Mutant::AcceptanceOutlivesStart) {
                self.membership.hear_start(envelope.from);
            }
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
    pub(super) fn dispute_clock(&mut self, turn: &mut Turn<'_>, with: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            peer.clock_disputed_at = Some(turn.now.monotonic);
        }
    }

    /// A stream to a peer stands: greet it.
    pub(super) fn on_link_up(&mut self, turn: &mut Turn<'_>, node: NodeId) {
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
            self.ask_about_start(turn, node);
        }
        self.send_heartbeat(turn, node);
        self.schedule_heartbeats(turn);
        self.push_from_start(turn, node);
    }

    /// The stream to a peer broke.
    pub(super) fn on_link_down(&mut self, turn: &mut Turn<'_>, node: NodeId) {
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
    pub(super) fn on_heartbeat_timer(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let due: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.up && p.heartbeat_at <= now)
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            if self.awaits_start_answer(node) {
                self.ask_about_start(turn, node);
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

    /// A peer's heartbeat.
    pub(super) fn on_heartbeat(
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
        (peer.takes_more, peer.applied) = (heartbeat.takes_more, heartbeat.applied);
        // Relative to a heartbeat we never saw: neither believed nor echoed, so that the next lists all.
        if heartbeat.since <= processed {
            self.believe_heartbeat(turn, from, heartbeat, hlc, sent_at);
            self.end_lateness(turn, from);
        }
        if newly_lost {
            self.forget_replica(from);
            self.drop_votes_of_lost();
        }
        // From now on a copy of its disk from before this start is an old one here, also after a crash.
        if newly_votes && !self.rules.broken(Mutant::WitnessForgets) {
            self.store_seen_of(turn, from);
        }
        self.after_heartbeat(turn, from, heartbeat);
        self.begin_anew(turn);
    }
}
