//! Records the time range in which a node may have lost acknowledged writes.
//!
//! If a node is the only replica in its region, the writes that it had not yet sent to other regions are lost with its disk. Before the
//! node completes its recovery, it adds their time range to the *configuration*, the cluster metadata that all nodes agree on, as a
//! [`Gap`]. A session that may have seen such a write gets an error once, and then continues after the gap.

use crate::clock::Hlc;
use crate::configuration::{Change, Configuration};
use crate::gap::Gap;
use crate::key::{NodeId, RegionId, ShardId};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::session::Context;

/// The recovering node's side.
impl Replica {
    /// The time range in which this node may have lost writes. `None` if each of its shards has another replica in this region.
    pub(crate) fn own_gap(&mut self, step: &Step<'_>) -> Option<Gap> {
        let (me, votes) = (self.me.node, self.membership.vote_recovery_mut()?);
        if votes.gap.is_some() {
            return votes.gap;
        }
        let told: Vec<(ShardId, Hlc)> = votes
            .shards
            .iter()
            .map(|(shard, it)| (*shard, it.closed))
            .collect();
        // Only a shard of which this node is the region's sole writer can have lost writes. A shard without any other replica is excluded:
        // it is unrecoverable and serves no session, so it needs no gap.
        let is_alone = |held: &Shard| {
            held.placement.writers().contains(me)
                && held.holders().nodes().any(|it| it != me)
                && held.placement.sets().any(|it| it.nodes == [me])
        };
        let alone = told.iter().filter(|(shard, closed)| {
            self.shards.get(shard).is_some_and(is_alone)
                && !self.wrote_nothing_after(*shard, *closed)
        });
        // `closed` is the time up to which some replica has all of this node's writes to a shard. Shards replicate independently, so
        // the gap starts at the lowest such time.
        let closed = alone.map(|(_, closed)| *closed);
        let mut from = closed.clone().min()?;
        if self.rules.broken(Mutant::GapFromNewestShard) {
            from = closed.max()?;
        }
        from = self.assumed_after().map_or(from, |it| it.min(from));
        let to = self.clock.tick(step.now);
        if self.rules.broken(Mutant::LossUntold) {
            from = to;
        }
        let votes = self.membership.vote_recovery_mut()?;
        votes.gap = Some(Gap { from, to });
        votes.gap
    }

    /// Proposes to add the gap to the configuration. Returns `true` once the configuration has it, or if no gap is needed.
    pub(super) fn propose_gap(&mut self, step: &mut Step<'_>) -> bool {
        let (me, gap) = (self.me.node, self.own_gap(step));
        let Some((known, gap)) = self.configuration().zip(gap) else {
            return true;
        };
        let is_recorded = known.gaps.get(&me).is_some_and(|it| it.contains(&gap));
        if !is_recorded && !self.membership.deciding.has_proposal() {
            // Make this gap end after all recorded gaps. A session token stores only the end of the newest gap that it was checked against
            // (`sessions/losses.rs`), so gaps must enter the configuration in the order of their ends.
            let to = gap.to.max(Hlc(self.newest_gap_end().0 + 1));
            let gap = Gap { to, ..gap };
            if let Some(votes) = self.membership.vote_recovery_mut() {
                votes.gap = Some(gap);
            }
            self.propose_change(step, Change::Gap(me, gap));
        }
        is_recorded
    }
}

/// Applying recorded gaps, and checking sessions against them.
impl Replica {
    /// For each node that has a new gap in the configuration `now`, stops waiting for the log positions that the node reported before its
    /// loss. That node then reports all its positions again.
    pub(crate) fn follow_gaps(&mut self, before: Option<&Configuration>, now: &Configuration) {
        for (node, gaps) in &now.gaps {
            if before.and_then(|it| it.gaps.get(node)) != Some(gaps) {
                debug_assert!(
                    before.is_none_or(|it| {
                        let mut earlier = it.gaps.values().flatten();
                        earlier.all(|old| gaps.last().is_some_and(|new| old.to < new.to))
                    }),
                    "a new gap must end after all earlier gaps"
                );
                self.forget_stated(*node);
            }
        }
    }

    /// The time ranges in which nodes may have lost writes.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = (NodeId, &Gap)> {
        let all = self.configuration().into_iter().flat_map(|it| &it.gaps);
        let decided = all.flat_map(|(node, gaps)| gaps.iter().map(|it| (*node, it)));
        decided.chain(self.gaps_in_rosters())
    }

    /// The time ranges in which this node may have lost writes.
    pub fn own_gaps(&self) -> Vec<Gap> {
        let own = self.gaps().filter(|it| it.0 == self.me.node);
        own.map(|it| *it.1).collect()
    }

    /// The latest end of any known gap, or zero.
    pub(crate) fn newest_gap_end(&self) -> Hlc {
        self.gaps().map(|it| it.1.to).max().unwrap_or(Hlc::ZERO)
    }

    /// Whether a node may have written to a shard: it is one of the shard's writers, has a log there, or has left the cluster.
    pub(crate) fn may_have_written(&self, held: &Shard, node: NodeId) -> bool {
        let has_log = || held.logs.keys().any(|it| it.node == node);
        let writes = || held.placement.writers().contains(node) || has_log();
        (held.holders().contains(node) && writes()) || !self.topology.has(node)
    }

    /// The gaps of the nodes that write none of these shards now, but may have written them before rebalancing.
    pub(crate) fn gaps_of_other_nodes(
        &self,
        read: &[(ShardId, &Shard)],
    ) -> Vec<(RegionId, NodeId, Gap)> {
        let is_other = |node| !read.iter().any(|it| self.may_have_written(it.1, node));
        let gaps = self.gaps().filter(|(node, _)| is_other(*node));
        gaps.filter_map(|(node, gap)| Some((self.topology.region_of(node)?, node, *gap)))
            .collect()
    }

    /// Whether a write at this time may be lost. The gaps of all nodes count, because any node may have held the write's shard before a
    /// rebalancing.
    pub(crate) fn may_be_lost(&self, hlc: Hlc) -> bool {
        self.gaps().any(|(_, gap)| gap.holds(hlc))
    }

    /// Returns a session's timestamps (one per region), with each timestamp that is in a gap advanced to the end of that gap. `None` if no
    /// timestamp is in a gap.
    pub(crate) fn beyond_gaps(&self, context: &Context) -> Option<Context> {
        let mut beyond = None;
        for (node, gap) in self.gaps() {
            if let Some(region) = self.topology.region_of(node)
                && gap.holds(context.get(region))
            {
                let beyond = beyond.get_or_insert_with(|| context.clone());
                beyond.add_write(self.writer(region, node), gap.to);
            }
        }
        beyond
    }
}
