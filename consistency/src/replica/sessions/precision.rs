//! Keeps a session from waiting for a failed node whose writes it has not seen, and keeps its token short.
//!
//! A context names the node of each write in a region with several nodes (`session/nodes.rs`). Rows store such
//! contexts too, so reading a row adds only the nodes on which that row depends.
//!
//! A node is *confirmed* up to a time if the other nodes have almost certainly received its closed timestamp for that time. Waiting for
//! that time then costs nothing, even if the node fails. Each reply therefore raises the floor of its token to the time up to which the
//! region's responsive nodes are confirmed, which removes their older writes from the list. The other nodes keep their times.
//!
//! Safety does not depend on the confirmed times, because they only raise a token.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId, ShardId};
use crate::limits::TOKEN_NODE_KEPT_MS;
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::session::{Context, Writer};

/// The times up to which nodes are confirmed.
#[derive(Debug, Default)]
pub(crate) struct Confirmed {
    nodes: BTreeMap<NodeId, Hlc>,
    /// The regions that have several nodes, of which at least one is responsive.
    regions: BTreeMap<RegionId, ConfirmedRegion>,
}

#[derive(Debug)]
struct ConfirmedRegion {
    /// The time up to which all responsive nodes are confirmed.
    floor: Hlc,
    unresponsive: Vec<NodeId>,
}

impl Confirmed {
    /// Raises the floors of a context, and keeps the times of the unresponsive nodes.
    pub(crate) fn shorten(&self, context: &mut Context) {
        if !context.lists_nodes() {
            return;
        }
        for (region, confirmed) in &self.regions {
            if context.listed(*region).next().is_none() {
                continue;
            }
            let floor = (confirmed.floor.min(context.get(*region))).max(context.floor(*region));
            let is_kept = |node: &NodeId| self.nodes.get(node).is_none_or(|it| *it < floor);
            let unresponsive = confirmed.unresponsive.iter().copied();
            let kept: Vec<NodeId> = unresponsive.filter(is_kept).collect();
            let changes = floor > context.floor(*region)
                || (context.listed(*region)).any(|(it, hlc)| hlc < floor && !kept.contains(&it));
            if changes {
                context.raise_floor(*region, floor, &kept);
            }
        }
    }
}

impl Replica {
    /// Whether contexts name nodes, which only a mutant prevents.
    pub(super) fn names_nodes(&self) -> bool {
        !self.rules.broken(Mutant::TokenOmitsNode)
    }

    /// How contexts name the writes of a node.
    pub(crate) fn writer(&self, region: RegionId, node: NodeId) -> Writer {
        Writer::new(&self.topology, region, node, self.names_nodes())
    }

    /// How contexts name the writes of this node.
    pub(crate) fn own_writer(&self) -> Writer {
        self.writer(self.me.region, self.me.node)
    }

    /// Adds an entry that this node logs now to a context, and returns the entry's weak mark, or zero. `is_weak` is whether the entry has a
    /// write below level `strong`.
    pub(crate) fn add_own_write(
        &self,
        context: &mut Context,
        shard: ShardId,
        hlc: Hlc,
        is_weak: bool,
    ) -> Hlc {
        let is_marked = is_weak && self.marks_weak_writes(shard.keyspace);
        let weak_mark = if is_marked { hlc } else { Hlc::ZERO };
        context.add_write(self.own_writer(), hlc);
        context.mark_weak(weak_mark);
        weak_mark
    }

    /// A context with only an entry that this node logs now, for joining into several others.
    pub(crate) fn own_write(&self, shard: ShardId, hlc: Hlc, is_weak: bool) -> Context {
        let mut context = Context::new();
        self.add_own_write(&mut context, shard, hlc, is_weak);
        context
    }

    /// The closed timestamp of a node that votes and reaches a majority of regions.
    fn responsive_at(&self, now: Duration, node: NodeId) -> Option<Hlc> {
        match self.peers.get(&node) {
            Some(peer) => (peer.is_voting(now) && peer.quorum.is_some()).then_some(peer.known.hlc),
            None => (node == self.me.node && self.votes())
                .then(|| self.regions_round_trip(now).map(|_| self.clock.last()))?,
        }
    }

    /// Updates the confirmed times.
    pub(crate) fn confirm_nodes(&mut self, now: Duration) {
        let mut before = std::mem::take(&mut self.sessions.confirmed);
        let mut after = Confirmed::default();
        for (region, nodes) in self.topology.regions.iter().filter(|it| it.1.len() > 1) {
            let (mut floor, mut unresponsive) = (None, Vec::new());
            for node in nodes {
                let mut confirmed = before.nodes.remove(node).unwrap_or_default();
                match self.responsive_at(now, *node) {
                    Some(closed) => {
                        confirmed = Hlc::from_ms(closed.ms().saturating_sub(TOKEN_NODE_KEPT_MS));
                        floor = Some(confirmed.min(floor.unwrap_or(confirmed)));
                    }
                    None => unresponsive.push(*node),
                }
                after.nodes.insert(*node, confirmed);
            }
            if let Some(floor) = floor {
                let confirmed = ConfirmedRegion {
                    floor,
                    unresponsive,
                };
                after.regions.insert(*region, confirmed);
            }
        }
        self.sessions.confirmed = after;
    }

    /// Removes the parts of a reply's token that no longer save a wait.
    pub(crate) fn shorten_token(&self, context: &mut Context) {
        self.sessions.confirmed.shorten(context);
        self.sessions.weak.shorten(context);
    }
}
