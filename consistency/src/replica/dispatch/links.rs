//! Peer events that concern several subsystems: checking the sender of a message, connecting, disconnecting, and
//! sending and receiving heartbeats.
//!
//! A node's *store sequence* is a counter that increases as the node writes. Peers record it, so that they can detect a store that was
//! emptied or rolled back.

use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::flow::LinkReport;
use crate::key::NodeId;
use crate::message::{Envelope, Heartbeat, Message};

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// Updates the sender's state, and returns whether to process its message. The sender must be a known node of this
    /// cluster, and the message must not come from an earlier run of that node.
    pub(super) fn admit_envelope(&mut self, step: &mut Step<'_>, envelope: &Envelope) -> bool {
        let cluster = self.topology.cluster;
        let Some(peer) = self.peers.get_mut(&envelope.from) else {
            step.note(Note::Fenced);
            self.inform_former_node(step, envelope);
            return false;
        };
        if envelope.cluster != cluster || envelope.start < peer.fence.max(peer.start) {
            step.note(Note::Fenced);
            if envelope.cluster == cluster && envelope.message == Message::StartAsk {
                // Answer a startup check even from an earlier run. The sender may be running on an old copy of its disk, and must learn
                // that a newer run exists. If the newer run receives the answer instead, the answer is still correct.
                self.on_start_ask(step, envelope.from);
            }
            return false;
        }
        if envelope.start > peer.start {
            peer.begin_start(envelope.start);
            self.strong.forget_reserved_ballots();
            self.membership.on_peer_restart(envelope.from);
        }
        peer.last_message_at = Some(step.now.monotonic);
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
            // Store the peer's store sequence now, so that this node notices if the peer restarts with an empty store.
            self.store_seen(step, envelope.from);
        }
        true
    }

    /// Discards the acknowledgements of a peer that has lost its store.
    fn forget_replica(&mut self, node: NodeId) {
        for held in self.shards.values_mut() {
            held.forget_replica(node);
        }
        self.disagree(node);
    }

    /// Records that this node or the peer found their clocks to be too far apart.
    pub(super) fn dispute_clock(&mut self, step: &mut Step<'_>, with: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            peer.clock_disputed_at = Some(step.now.monotonic);
        }
    }

    /// Handles a new connection to a peer.
    pub(super) fn on_link_up(&mut self, step: &mut Step<'_>, node: NodeId) {
        let now = step.now.monotonic;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if peer.last_message_at.is_some() && !peer.up {
            step.note(Note::StreamResumed);
        }
        peer.up = true;
        peer.last_message_at = Some(now);
        peer.answered_at = Some(now);
        peer.reset_connection_state();
        self.send_configuration(step, node);
        // The startup check asks the peer what it has seen of this node's earlier runs. A node that lost data sends it too. Each run has a
        // start number, and a peer that knows a higher one for this node would drop this node's messages.
        if !self.votes() {
            self.send_startup_check(step, node);
        }
        self.send_heartbeat(step, node);
        self.schedule_heartbeats(step);
        self.push_from_start(step, node);
    }

    /// Handles the loss of the connection to a peer.
    pub(super) fn on_link_down(&mut self, step: &mut Step<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.up = false;
            peer.gone_at = step.now.monotonic;
            peer.stop_pulling();
        }
        self.resume_forwarded_reads(step);
        self.reclaim_batches_from(step, node);
        self.refuse_unreachable(step);
        self.refuse_stale(step);
    }

    /// Handles the progress of a busy link. Arriving bytes show that the peer is alive, even if its heartbeats are behind them.
    pub(super) fn on_link_busy(&mut self, step: &mut Step<'_>, node: NodeId, report: LinkReport) {
        let now = step.now.monotonic;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if matches!(report, LinkReport::Incoming(_)) {
            peer.last_message_at = Some(now);
        }
        peer.link.record(now, report);
        self.start_waiting_rows(step);
    }

    /// Sends the heartbeats that are due, and checks the work that is waiting for peers.
    pub(super) fn on_heartbeat_timer(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let due: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.up && p.heartbeat_at <= now)
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            if self.awaits_start_answer(node) {
                self.send_startup_check(step, node);
            }
            self.send_heartbeat(step, node);
        }
        for shard in self.waited_for() {
            self.request_missing_entries(step, shard);
        }
        self.push_again(step);
        self.resume_share_waiters(step, None);
        self.resume_forwarded_reads(step);
        self.refuse_unreachable(step);
        self.refuse_stale(step);
        self.schedule_heartbeats(step);
    }

    pub(super) fn on_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        hlc: Hlc,
        heartbeat: &Heartbeat,
    ) {
        let now = step.now.monotonic;
        let last = self.peers.get(&from).and_then(|peer| peer.last_ping);
        if last.is_some_and(|(last, _)| heartbeat.ping <= last) {
            return;
        }
        if !self.on_heartbeat_evictions(step, from, heartbeat) {
            self.answer_outdated(step, from, heartbeat);
            return;
        }
        for roster in &heartbeat.rosters {
            self.learn_roster(step, roster);
        }
        let is_partly_confirmed = heartbeat.remembers && !heartbeat.votes && !heartbeat.lost;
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
        let newly_votes =
            (heartbeat.votes && !peer.votes) || (is_partly_confirmed && !peer.is_partly_confirmed);
        (peer.votes, peer.is_partly_confirmed) = (heartbeat.votes, is_partly_confirmed);
        peer.quorum = heartbeat.quorum_us.map(Duration::from_micros);
        let newly_lost = heartbeat.lost && !peer.lost;
        peer.lost = heartbeat.lost;
        peer.remembers = heartbeat.remembers && !is_partly_confirmed;
        (peer.stage_done, peer.store) = (heartbeat.stage_done, heartbeat.store);
        peer.applied.record_heartbeat(heartbeat.applied);
        if let Some(sent_at) = sent_at.filter(|_| peer.has_confirmed_logs()) {
            peer.clock_samples.record(sent_at, hlc);
        }
        // A heartbeat lists the log positions that have changed since an earlier heartbeat. Ignore the list if this node missed that
        // earlier heartbeat. This node then does not acknowledge (*echo*) the heartbeat, so the peer's next heartbeat lists all logs.
        if heartbeat.since <= processed {
            self.apply_heartbeat(step, from, heartbeat, hlc, sent_at);
            self.end_lateness(step, from);
        }
        if newly_lost {
            self.forget_replica(from);
            self.drop_votes_of_lost();
        }
        // The peer has started voting as a Paxos acceptor. Store its store sequence, so that this node recognizes an older copy of the
        // peer's disk even after a crash.
        if newly_votes {
            self.store_seen_of(step, from);
        }
        self.after_heartbeat(step, from, heartbeat);
        self.request_new_store(step);
    }
}
