//! Continues a *move* (a rebalancing, see `reconfigure.rs`) without unresponsive nodes, and lets those nodes catch up
//! when they return.
//!
//! A move runs in *stages*, and each stage normally waits for all nodes. A node that the move continues without is *absent*. It keeps its
//! shards, Paxos votes and logs. It can miss the last entries of replicas that left during the move, and those writers no longer send
//! heartbeats that would reveal the missing entries. The node therefore fetches each shard from a replica that has completed more stages.
//!
//! A writer's *closed timestamp* is the time up to which a replica has all of that writer's log entries. A node's *store sequence* is a
//! counter that increases as the node writes. Peers record it, so that they can detect a store that was emptied or rolled back.
//!
//! `docs/internals/decisions/0031-a-move-does-without-who-is-absent.md` gives the reasons.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::configuration::Moves;
use crate::key::{NodeId, ShardId};
use crate::limits::ABSENT_AFTER_MS;
use crate::message::{Seen, Statement};
use crate::quorum::is_majority;
use crate::replica::Replica;
use crate::replica::step::Step;

/// The peers that do not respond during a move.
#[derive(Debug, Default)]
pub(crate) struct UnresponsivePeers {
    nodes: BTreeSet<NodeId>,
    /// When to check whether the move can continue without exactly these nodes.
    until: Duration,
    /// The move state to propose for the next configuration version, if the move can continue without them.
    proposed: Option<Moves>,
}

/// Continuing a move without absent nodes.
impl Replica {
    /// Tracks the unresponsive peers, and prepares a proposal to declare them absent once the same peers have been unresponsive for
    /// `ABSENT_AFTER_MS`. If this node is absent itself, it proposes nothing, because it may be the node that is cut off.
    pub(crate) fn watch_silence(&mut self, now: Duration) {
        let moves = self.moves();
        let silent = self.peers.iter();
        let silent = silent.filter(|(node, peer)| !peer.reachable(now) && !moves.gives_up(**node));
        let nodes: BTreeSet<NodeId> = silent.map(|(node, _)| *node).collect();
        let silence = &self.membership.silence;
        let lasts = nodes == silence.nodes;
        if lasts && now < silence.until {
            return;
        }
        let is_due =
            lasts && !nodes.is_subset(&moves.absences.absent) && !moves.does_without(self.me.node);
        let proposed = is_due.then(|| self.moves_without(&nodes));
        self.membership.silence = UnresponsivePeers {
            nodes,
            until: now + Duration::from_millis(ABSENT_AFTER_MS),
            proposed: proposed.flatten(),
        };
    }

    /// The move state of the next configuration version, if the move can continue without these nodes. Absent nodes stay absent if
    /// possible. Otherwise, two proposers that disagree about which nodes are reachable would undo each other's versions forever.
    fn moves_without(&self, silent: &BTreeSet<NodeId>) -> Option<Moves> {
        let mut absent = silent.clone();
        // If the majority of a shard's replicas in one region is unresponsive, treat all of those replicas as absent. The reachable ones
        // may have entries that they cannot commit without a majority, and the move would wait for those entries.
        let sets = self
            .topology
            .shards()
            .flat_map(|it| self.topology.replicas(it).into_values());
        absent.extend(
            sets.filter(|it| !is_majority(it, |node| !silent.contains(&node)))
                .flatten(),
        );
        let (moves, version) = (self.moves(), self.version() + 1);
        let choices = [&absent | &moves.absences.absent, absent];
        choices
            .iter()
            .find_map(|it| moves.without(&self.topology, it, version))
    }

    /// The move state for the next configuration version, if nodes have become absent or have caught up.
    pub(crate) fn absences_due(&self) -> Option<Moves> {
        if self.stage().is_some() {
            return self.membership.silence.proposed.clone();
        }
        let moves = self.moves();
        let missed = moves.absences.missed.keys().copied();
        let absences = moves.missed_by(missed.filter(|it| self.stage_done_by(*it) < moves.done));
        (absences != moves.absences).then(|| Moves {
            absences,
            ..moves.clone()
        })
    }

    /// The closed timestamps and store sequences of absent nodes, which a new replica of a shard cannot get from those nodes directly.
    pub(crate) fn report_absent_nodes(
        &mut self,
        step: &Step<'_>,
        shard: ShardId,
    ) -> (Vec<Statement>, Vec<(NodeId, Seen)>) {
        let absent = self.moves().absences.absent.clone();
        if absent.is_empty() {
            return Default::default();
        }
        let mut statements = self.statements(step, shard);
        statements.retain(|it| absent.contains(&it.node));
        let seen = |node| Some((node, self.peers.get(&node)?.seen()));
        (statements, absent.into_iter().filter_map(seen).collect())
    }

    /// Records the store sequences of absent nodes, as another replica of the shard has reported them. That replica may leave the cluster,
    /// and then no peer might be left to detect that an absent node's store was rolled back.
    pub(crate) fn record_absent_nodes(&mut self, step: &mut Step<'_>, seen: &[(NodeId, Seen)]) {
        for (node, seen) in seen {
            if self
                .peers
                .get_mut(node)
                .is_some_and(|it| it.merge_seen(*seen))
            {
                self.store_seen(step, *node);
            }
        }
    }

    /// Lowers the closed timestamps of absent nodes when this node completes the `joint` stage. An absent node's last heartbeat covers only
    /// the shards that both nodes held when it was sent. For a shard that this node has gained since, only the closed timestamp that the
    /// shard's other replicas have reported (`relayed`) is valid.
    pub(crate) fn narrow_closed_timestamps(&mut self, step: &mut Step<'_>) {
        let me = self.me.node;
        for node in self.moves().absences.absent.clone() {
            let Some(peer) = self.peers.get(&node) else {
                continue;
            };
            let (mut known, mut has_new, mut vouches) = (Vec::new(), false, false);
            let heard = peer.known_everywhere();
            for (shard, held) in &mut self.shards {
                vouches |= held.vouched.iter().any(|(_, by)| *by == node);
                if held.placement.writers().contains(node) {
                    let relayed = held.relayed.entry(node).or_default();
                    match held.placement.is_learner(me) {
                        true => has_new = true,
                        false => *relayed = peer.known(*shard).hlc.max(*relayed),
                    }
                    known.push(*relayed);
                }
            }
            if let Some(least) = known.into_iter().min().filter(|_| has_new) {
                self.set_closed_timestamp(step, node, least);
                // The absent node may *vouch* for an unresponsive writer, which means that it states that the writer has written nothing
                // new (`sessions/vouching.rs`). That statement holds up to the absent node's closed timestamp. Cap the timestamp at the
                // value that this node heard directly, because the timestamps from other replicas cover only the absent node's own writes.
                // Those timestamps remain in `relayed`.
                if let Some(peer) = self.peers.get_mut(&node)
                    && vouches
                {
                    peer.cap_closed_timestamp(heard);
                }
            }
        }
    }
}

/// The absent node's side.
impl Replica {
    /// Whether stages have ended without this node, and it has not caught up yet.
    pub(crate) fn has_missed(&self) -> bool {
        self.moves().absences.missed.contains_key(&self.me.node)
            && self.membership.moving.done() < self.moves().done
    }

    /// Whether this node may lack entries from a shard's former replicas because it was absent.
    pub(crate) fn lacks_missed(&self, shard: ShardId) -> bool {
        self.membership.transfers.lacks_missed(shard)
    }

    /// The replicas from which this node can fetch everything that it missed in a shard. Any one of them is enough. They are the replicas
    /// that have completed the most stages, provided that they are ahead of this node.
    pub(crate) fn sources_of_missed_entries(&self, shard: ShardId) -> BTreeSet<NodeId> {
        let moves = self.moves();
        let held = self.shards.get(&shard).filter(|_| self.has_missed());
        let readers = held
            .into_iter()
            .flat_map(|it| it.placement.readers().nodes());
        let has_more =
            |it: &NodeId| moves.done_by(*it) > moves.done_by(self.me.node) && !moves.gives_up(*it);
        let mut nodes: BTreeSet<NodeId> = readers.filter(has_more).collect();
        let rank = |it: &NodeId| (moves.done_by(*it), !moves.does_without(*it));
        let best = nodes.iter().map(rank).max();
        nodes.retain(|it| Some(rank(it)) == best);
        nodes
    }

    /// Makes peers in other regions report all their log positions again. While this node was absent, the log of a writer that left the
    /// cluster may have been cut short of a reported position, and this node would wait for the missing entries forever.
    pub(crate) fn forget_remote_statements(&mut self) {
        let far = self.peers.keys().copied().filter(|it| !self.is_near(*it));
        for node in far.collect::<Vec<_>>() {
            self.forget_stated(node);
        }
    }
}
