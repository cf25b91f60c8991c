//! A node that lost data shows a shard only after it fetched what a peer that votes holds of it, or,
//! where nobody votes, what every other replica holds: before that, `nothing` would be said of rows that
//! are there everywhere else.

use std::collections::{BTreeMap, BTreeSet};

use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::rules::Mutant;

use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::peer::{Peer, Purpose};
use crate::replica::turn::Turn;

/// The shards that are not shown yet, each with the nodes that have sent all they hold of it.
pub(crate) type Refill = BTreeMap<ShardId, BTreeSet<NodeId>>;

impl Membership {
    /// From now on these shards, which are all, have to be fetched before they are shown; once in a start.
    pub(crate) fn begin_refill<'a>(&mut self, shards: impl Iterator<Item = &'a ShardId>) {
        let none = || shards.map(|shard| (*shard, BTreeSet::new())).collect();
        self.refill.get_or_insert_with(none);
    }
}

impl Replica {
    /// These shards are new here, and have to be fetched too if data was lost; whether it was.
    pub(crate) fn refill_also(&mut self, shards: &[ShardId]) -> bool {
        let Some(refill) = &mut self.membership.refill else {
            return false;
        };
        if !self.rules.broken(Mutant::NewShardsNotRefilled) {
            refill.extend(shards.iter().map(|shard| (*shard, BTreeSet::new())));
        }
        true
    }

    /// What has to be fetched before it is shown: empty when nothing was lost.
    pub(crate) fn refilling(&self) -> &Refill {
        static NOTHING: Refill = Refill::new();
        self.membership.refill.as_ref().unwrap_or(&NOTHING)
    }

    /// Shows the shards that were fetched, and asks for others, as many as may be under way.
    pub(crate) fn refill_some(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let mut asks = Vec::new();
        let mut done = Vec::new();
        for (shard, fetched) in self.refilling() {
            let Some(held) = self.shards.get(shard) else {
                continue;
            };
            let look = |node| Some((fetched.contains(&node), self.peers.get(&node)?, node));
            let peers: Vec<_> = held.placement.readers().nodes().filter_map(look).collect();
            // A peer that did not vote yet when it sent its entries had lost none if it votes now.
            let has_all = |node, peer: &Peer| {
                let has_missed = self.moves().absences.missed.contains_key(&node);
                peer.votes && (!has_missed || self.rules.broken(Mutant::RefilledByWhoMissed))
            };
            let votes = peers
                .iter()
                .any(|(sent, peer, node)| *sent && has_all(*node, peer));
            if votes || peers.iter().all(|(sent, ..)| *sent) {
                done.push(*shard);
                continue;
            }
            let open = peers
                .into_iter()
                .filter(|(sent, peer, _)| !sent && peer.reachable(now));
            let best = open.map(|(_, peer, node)| (!has_all(node, peer), peer.round_trip(), node));
            asks.extend(best.min().map(|(_, _, node)| (node, *shard)));
        }
        if let Some(refill) = self
            .membership
            .refill
            .as_mut()
            .filter(|refill| !refill.is_empty())
        {
            refill.retain(|shard, _| !done.contains(shard));
            if refill.is_empty() {
                turn.note(Note::Refilled);
            }
        }
        for (node, shard) in asks {
            self.pull(turn, node, shard, Purpose::Repair);
        }
    }

    /// A peer sent all it holds of a shard.
    pub(crate) fn refilled(&mut self, turn: &mut Turn<'_>, from: NodeId, shard: ShardId) {
        let fetched = self
            .membership
            .refill
            .as_mut()
            .and_then(|refill| refill.get_mut(&shard));
        if let Some(fetched) = fetched {
            fetched.insert(from);
            self.refill_some(turn);
        }
    }
}
