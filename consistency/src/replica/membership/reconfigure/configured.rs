//! Applies a chosen version of the *configuration*, the cluster metadata that includes the topology, and distributes it to peers.
//!
//! A node that learns a version sends it to all peers before any message that depends on it. The node sends it again
//! when a link is established, or when a heartbeat shows that the peer is behind. A peer can skip intermediate
//! versions.
//!
//! A node does not process a message from a version that it does not know, because the message may depend on unknown
//! shards, writers and voters. It also ignores requests for votes from an earlier stage of a *move* (rebalancing).
//!
//! A node that has lost its store may have voted in keyspaces that its topology file does not list. Two rules cover
//! this case:
//!
//! - A voting node accepts new keyspaces only from a peer that has responded to its *startup check*, the query that reveals whether the
//!   node has lost data.
//! - A node that lost its data votes again only after the configuration voters (*deciders*) have told it the newest
//!   version.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::capability::Capability;
use crate::clock::Hlc;
use crate::configuration::{Chain, Configuration, Moves, may_follow, purges, same_places};
use crate::effect::Note;
use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::layout;
use crate::message::{Envelope, Message};
use crate::port::{Damaged, Family, Reader};
use crate::topology::Topology;

use crate::replica::Replica;
use crate::replica::internal_events::InternalEvent;
use crate::replica::membership::reconfigure::absence::UnresponsivePeers;
use crate::replica::seals::sealer;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;

/// Loads the stored configuration and selects the topology: the configuration's topology if an operator has applied one, otherwise the
/// topology from the node's file.
pub(crate) fn load(
    reader: &dyn Reader,
    file: Arc<Topology>,
) -> Result<(Option<Arc<Configuration>>, Arc<Topology>), Damaged> {
    let stored: Option<Arc<Configuration>> = read_meta(reader, layout::CONFIGURATION)?;
    let applied = stored.as_ref().filter(|it| it.is_applied());
    let topology = applied.map_or(file, |it| it.topology.clone());
    Ok((stored, topology))
}

impl Replica {
    /// The newest configuration that is known to be chosen; `None` before the first.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.membership.configuration.as_ref()
    }

    /// Loads the newest format that all nodes can read. The value is stored because some of the nodes that reported it may be unreachable
    /// after a restart.
    pub(crate) fn restore_format(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        self.membership.format = read_meta(reader, layout::FORMAT)?.unwrap_or_default();
        Ok(())
    }

    /// Records that every node can read this format.
    pub(crate) fn on_format(&mut self, step: &mut Step<'_>, format: u8) {
        let format = u64::from(format);
        if format > self.membership.format {
            self.membership.format = format;
            step.store(Family::Meta, layout::FORMAT.into(), &format);
        }
    }

    /// Whether this node knows that every node reads a stored format with this capability.
    pub(crate) fn allows(&self, capability: Capability) -> bool {
        capability.is_in(self.membership.format)
    }

    /// The version of the configuration; 0 without one.
    pub(crate) fn version(&self) -> u64 {
        self.membership
            .configuration
            .as_ref()
            .map_or(0, |it| it.version)
    }

    /// Sends the configuration to a peer. Does nothing before the first version.
    pub(crate) fn send_configuration(&mut self, step: &mut Step<'_>, to: NodeId) {
        if let Some(chosen) = self.membership.configuration.clone() {
            self.send(step, to, Message::Chain(Chain::Chosen(chosen)));
        }
    }

    /// Whether a message may be processed now, given its sender's configuration version. Sends the newest version to a peer that is behind.
    pub(crate) fn admit_version(&mut self, step: &mut Step<'_>, envelope: &Envelope) -> bool {
        let (from, theirs, message) = (envelope.from, envelope.configuration, &envelope.message);
        let is_heartbeat = matches!(message, Message::Heartbeat(_));
        if theirs < self.version() && is_heartbeat {
            self.send_configuration(step, from);
        }
        // Ignore a heartbeat from an outdated stage, because it does not cover the shards that this node has gained since. If it is from a
        // move that was rolled back, it may also report uncommitted entries that were removed since, or claim that another writer's logs
        // have ended, on the basis of a decision that the rollback deleted (`sessions/vouching.rs`).
        let moves = self.moves();
        let under_way = moves.under_way.as_ref();
        if is_heartbeat && theirs < under_way.map_or(moves.since, |it| it.begun.max(moves.done)) {
            return false;
        }
        if theirs < self.moves().since && message.is_bound_to_roles() {
            return false;
        }
        let needs_none = matches!(
            message,
            Message::Chain(Chain::Chosen(_))
                | Message::StartAsk
                | Message::StartAnswer { .. }
                | Message::ClockRefused { .. }
        );
        if theirs <= self.version() || needs_none {
            return true;
        }
        // The message may have overtaken the new configuration, which the sender sends only after a disk sync. Defer the message, unless it
        // is a heartbeat, which would be useless later.
        if !is_heartbeat && self.membership.early.len() < self.batches.caps.early_messages {
            self.membership.early.push(envelope.clone());
        }
        false
    }

    /// Handles a message from a node that is not a peer. If either node has left the cluster, the sender may not know that yet and may have
    /// no other way to learn it, so this node replies with the configuration.
    pub(crate) fn inform_former_node(&mut self, step: &mut Step<'_>, envelope: &Envelope) {
        let is_known = envelope.cluster == self.topology.cluster
            && self.topology.region_of(envelope.from).is_some();
        let is_behind = envelope.configuration < self.version();
        if is_known && is_behind && matches!(envelope.message, Message::Heartbeat(_)) {
            self.send_configuration(step, envelope.from);
        }
    }

    /// Handles a chosen version received from a peer.
    pub(crate) fn on_chosen_version(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        chosen: &Arc<Configuration>,
    ) {
        let needs_start_check = self.votes()
            && chosen.is_applied()
            && chosen.topology.keyspaces.len() > self.topology.keyspaces.len()
            && self.peers.get(&from).is_some_and(|it| !it.has_answered);
        match needs_start_check {
            true => self.send(step, from, Message::StartAsk),
            false => self.learn_configuration(step, chosen),
        }
    }

    /// The deciders from which this node must still hear, to be sure that it knows every version that its lost store knew.
    pub(crate) fn awaited_deciders(&self) -> Vec<NodeId> {
        let (all, me) = (self.deciders(), self.me.node);
        let read = |node| self.peers.get(&node).filter(|it| it.last_ping.is_some());
        let heard = |node| read(node).is_some() || (node != me && self.is_outdated(node));
        // The first version needs all deciders, so any one of them can confirm that no version exists.
        let is_none = self.version() == 0 && all.nodes().filter_map(read).any(|it| it.votes);
        if is_none || all.covers(heard) {
            return Vec::new();
        }
        all.nodes().filter(|it| *it != me && !heard(*it)).collect()
    }

    /// Whether this node can adopt a version. Before the first move, the version must place shards exactly as the local topology does.
    pub(crate) fn fits(&self, later: &Configuration) -> bool {
        let stays = || later.moves.since > 0 || same_places(&self.topology, &later.topology);
        !later.is_applied() || (may_follow(&self.topology, &later.topology) && stays())
    }

    /// Applies a chosen version.
    pub(crate) fn learn_configuration(&mut self, step: &mut Step<'_>, chosen: &Arc<Configuration>) {
        if chosen.version <= self.version() {
            return;
        }
        if !self.fits(chosen) {
            // Ignore the version, because it conflicts with this node's topology. For example, the topology file may list other keyspaces,
            // whose rows are already stored under the same keyspace numbers.
            step.note(Note::Fenced);
            return;
        }
        debug_assert!(
            chosen.version > self.version(),
            "the configuration version only increases"
        );
        step.note(Note::Configured);
        step.store(Family::Meta, layout::CONFIGURATION.into(), chosen);
        let moves = self.moves().clone();
        let known = self.membership.configuration.replace(chosen.clone());
        self.follow_gaps(known.as_deref(), chosen);
        self.membership.deciding.begin_next(step);
        self.membership.silence = UnresponsivePeers::default();
        let before = self.topology.clone();
        if chosen.is_applied() {
            self.topology = chosen.topology.clone();
        }
        // Everything below can send a message with the new version, so no outdated write may remain.
        let risen = self.raise_barriers();
        for keyspace in &risen {
            self.stop_unchecked_writes(step, *keyspace);
        }
        if self.topology.has(self.me.node) && !self.established().has(self.me.node) {
            self.eventual.recent_mut().note_join();
        }
        // Send the new version to all connected peers before the list of peers is updated, so that removed peers receive it too.
        let up = self.peers.iter().filter(|(_, peer)| peer.up);
        for node in up.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.send_configuration(step, node);
        }
        let rate = |moves: &Moves| moves.under_way.as_ref().map(|it| it.max_rate);
        if rate(&moves) != rate(&chosen.moves) {
            self.membership.transfers.forget_copied();
        }
        let stages = |moves: &Moves| (moves.since, moves.done_by(self.me.node));
        if stages(&moves) != stages(&chosen.moves) || purges(&before, &self.topology) {
            let (held, reused) = (self.keyspaces_held(), self.reused_numbers(&before));
            self.follow_moves(step, &moves);
            self.forget_former_holders(step, &reused);
            self.mark_released_keyspaces(step, &held);
            self.serve_held_back(step);
        } else if before.keyspaces.len() < self.topology.keyspaces.len() {
            self.place_shards(step);
        }
        self.follow_evictions(step, &chosen.evictions);
        for keyspace in risen {
            self.begin_settling(step, keyspace);
        }
        step.emit(InternalEvent::Configured);
    }

    /// The node numbers that belonged to removed nodes in the topology `before`, and belong to new peers now.
    fn reused_numbers(&self, before: &Topology) -> Vec<NodeId> {
        // Check the old topology too: if this node skipped versions, the node that reuses the number may already be leaving.
        let takes_part = |it: NodeId| self.topology.has(it) || self.established().has(it);
        // A number that still belongs to a peer is not reused. That peer is still leaving, or stays because the move was rolled back.
        let is_reused =
            |it: &NodeId| *it != self.me.node && takes_part(*it) && !self.peers.contains_key(it);
        before.former.keys().copied().filter(is_reused).collect()
    }

    /// Deletes this node's records about the removed nodes that had these numbers. Otherwise, after a restart, this node would report a
    /// removed node's count of writes (its *store sequence*) to the new node with that number, which would conclude that it has lost data.
    fn forget_former_holders(&mut self, step: &mut Step<'_>, reused: &[NodeId]) {
        for node in reused {
            step.delete(Family::Meta, layout::seen(*node));
            self.set_closed_timestamp(step, *node, Hlc::ZERO);
        }
    }

    fn keyspaces_held(&self) -> BTreeSet<KeyspaceId> {
        self.shards.keys().map(|it| it.keyspace).collect()
    }

    /// Writes an empty record of log positions for each keyspace in `before` that this node no longer holds. Deleted values stay in the
    /// storage engine's files for a while, and these records identify the keyspaces that may still have to be erased from those files.
    fn mark_released_keyspaces(&self, step: &mut Step<'_>, before: &BTreeSet<KeyspaceId>) {
        let held = self.keyspaces_held();
        let released = before.difference(&held).filter(|_| !self.is_removed());
        for keyspace in released.copied() {
            step.move_log(ShardId { keyspace, index: 0 }, sealer(self.me.node));
        }
    }
}
