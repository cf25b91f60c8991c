//! What a replica does with a new configuration, and how that spreads.
//!
//! Who learns a version sends it to all peers ahead of anything that it says under it, and again when a link stands or a heartbeat
//! shows an older one. Nobody needs the versions between. A heartbeat under a version that is not known yet is not read: it says
//! that nothing is missing but for what it states, and it may state logs of shards that are not here yet.
//!
//! A lost store may have voted in keyspaces that the node's file lacks. So a node takes on shards only from a peer that has told what it
//! saw of its earlier starts, and one that lost data votes again only when the deciders have told it the newest version.

use std::sync::Arc;

use crate::configuration::{Chain, Configuration, deciders, may_follow};
use crate::effect::Note;
use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::layout;
use crate::message::Message;
use crate::port::{Damaged, Family, Reader};
use crate::rules::Mutant;
use crate::topology::Topology;

use crate::replica::membership::start::{held_among, read_meta};
use crate::replica::turn::Turn;
use crate::replica::{Replica, Standing};

/// The configuration that a store holds, and the topology to go by: its own, else that of the file.
pub(crate) fn load(
    reader: &dyn Reader,
    file: Arc<Topology>,
) -> Result<(Option<Arc<Configuration>>, Arc<Topology>), Damaged> {
    let stored: Option<Arc<Configuration>> = read_meta(reader, layout::CONFIGURATION)?;
    let topology = stored.as_ref().map_or(file, |it| it.topology.clone());
    Ok((stored, topology))
}

impl Replica {
    /// The newest configuration that is known to be chosen; `None` while the cluster goes by its topology files.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.configuration.as_ref()
    }

    /// Its version; 0 without one.
    pub(crate) fn version(&self) -> u64 {
        self.configuration.as_ref().map_or(0, |it| it.version)
    }

    /// Sends the configuration to a peer, if there is one.
    pub(crate) fn tell_configuration(&mut self, turn: &mut Turn<'_>, to: NodeId) {
        if let Some(chosen) = self.configuration.clone() {
            self.send(turn, to, Message::Chain(Chain::Chosen(chosen)));
        }
    }

    /// Whether a heartbeat under this version may be read. A peer that is behind is sent the newest.
    pub(crate) fn hear_version(&mut self, turn: &mut Turn<'_>, from: NodeId, version: u64) -> bool {
        if version < self.version() {
            self.tell_configuration(turn, from);
        }
        version <= self.version() || self.rules.broken(Mutant::LinksLate)
    }

    /// A peer says that a version is chosen.
    pub(crate) fn on_chosen_version(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        chosen: &Arc<Configuration>,
    ) {
        let is_unasked = self.standing == Standing::Voting
            && chosen.topology.keyspaces.len() > self.topology.keyspaces.len()
            && self.peers.get(&from).is_some_and(|it| !it.has_answered)
            && !self.rules.broken(Mutant::ShardsTakenUnasked);
        match is_unasked {
            true => self.send(turn, from, Message::StartAsk),
            false => self.learn_configuration(turn, chosen),
        }
    }

    /// The deciders whose word this node needs to be sure that it knows every version that a lost store of it knew.
    pub(crate) fn deciders_unheard(&self) -> Vec<NodeId> {
        let (all, me) = (deciders(&self.topology), self.me.node);
        let read = |node| self.peers.get(&node).filter(|it| it.last_ping.is_some());
        let heard = |node| read(node).is_some() || (node != me && self.is_outdated(node));
        // The first version takes them all, so one can tell that there is none.
        let is_none = self.version() == 0 && all.nodes().filter_map(read).any(|it| it.votes);
        if is_none
            || all.reached(heard)
            || all.without(me).reached(heard)
            || self.rules.broken(Mutant::ReadmittedUninformed)
        {
            return Vec::new();
        }
        all.nodes().filter(|it| *it != me && !heard(*it)).collect()
    }

    /// A version is chosen.
    pub(crate) fn learn_configuration(&mut self, turn: &mut Turn<'_>, chosen: &Arc<Configuration>) {
        if chosen.version <= self.version() {
            return;
        }
        if !may_follow(&self.topology, &chosen.topology) {
            // This node's file has keyspaces of its own, under whose numbers rows may be stored.
            turn.note(Note::Fenced);
            return;
        }
        turn.note(Note::Configured);
        turn.store(Family::Meta, layout::CONFIGURATION.into(), chosen);
        self.configuration = Some(chosen.clone());
        self.deciding.begin_next(turn);
        let before = std::mem::replace(&mut self.topology, chosen.topology.clone());
        self.add_shards(turn, &before);
        let up = self.peers.iter().filter(|(_, peer)| peer.up);
        for node in up.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.tell_configuration(turn, node);
        }
    }

    /// Holds this node's shards of the keyspaces that an earlier topology did not have.
    fn add_shards(&mut self, turn: &Turn<'_>, before: &Topology) {
        let is_new = |shard: &ShardId| before.keyspace(shard.keyspace).is_none();
        let first = KeyspaceId(before.keyspaces.len() as u16);
        if self.topology.keyspace(first).is_none() {
            return;
        }
        // Who holds none of them may be the only one to know a roster that others need now.
        self.tell_rosters_again();
        let added = held_among(
            self.me.node,
            &self.topology,
            self.topology.shards().filter(is_new),
        );
        let shards: Vec<ShardId> = added.keys().copied().collect();
        if shards.is_empty() {
            return;
        }
        for (node, peer) in &mut self.peers {
            let shared = added.iter().filter(|(_, held)| held.voters.contains(*node));
            peer.shared.extend(shared.map(|(shard, _)| *shard));
            peer.shared.sort();
        }
        self.shards.extend(added);
        self.list_voters();
        self.keep_rosters_of(turn, &shards);
        if self.refill_also(&shards) {
            // Its lost store may have voted in them.
            self.readmission = None;
        }
    }
}
