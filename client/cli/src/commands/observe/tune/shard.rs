//! The replicas that a shard has left during an outage, and the core's availability rules that they meet.

use hansa_client::admin::ShardGroup;
use hansa_consistency::availability::{Feature as Rule, Reach, Requirement};
use hansa_consistency::quorum::majority;

use super::feature::{Outcome, unless};
use super::outage::{CountsByRegion, Outage};

/// The replicas that a shard has left.
pub(super) struct ShardState<'a> {
    /// All replicas, including those in read-only regions.
    pub(super) replicas: CountsByRegion<'a>,
    pub(super) voters: CountsByRegion<'a>,
}

/// Groups of shards, each with its size and one state per layout.
pub(super) type Shards<'a> = Vec<(u32, Vec<ShardState<'a>>)>;

pub(super) fn states<'a>(outage: &'a Outage, groups: &[ShardGroup]) -> Shards<'a> {
    let of_group = |group: &ShardGroup| {
        let states = group.layouts.iter().map(|it| ShardState {
            replicas: outage.count(&it.replicas),
            voters: outage.count(&it.voters),
        });
        (group.shards, states.collect())
    };
    groups.iter().map(of_group).collect()
}

/// Describes these replicas in the terms of the rules. `from` is the client's region, or `None` for work that has no region.
pub(super) fn reach(counts: &CountsByRegion<'_>, from: Option<&str>) -> Reach {
    let local = from.and_then(|region| counts.get(region));
    Reach {
        local: local.copied().unwrap_or_default(),
        voters: counts.values().copied().collect(),
    }
}

impl ShardState<'_> {
    /// Whether the shard meets a rule. `from` is as for [`reach`].
    pub(super) fn meets(&self, rule: Rule, from: Option<&str>) -> bool {
        let requirement = rule.requirement();
        let counts = match requirement {
            // A read-only replica will do.
            Requirement::Replica => &self.replicas,
            _ => &self.voters,
        };
        requirement.is_met(&reach(counts, from))
    }

    /// The outcome for a feature that needs a rule, or `None` if the shard meets the rule.
    pub(super) fn outcome(&self, rule: Rule, from: Option<&str>) -> Option<Outcome> {
        unless(self.meets(rule, from))
    }

    /// Whether stable streams advance. They also wait for read-only regions, but not for evicted regions.
    pub(super) fn can_become_stable(&self, evicted: &[&str]) -> bool {
        let mut counts = self.replicas.clone();
        counts.retain(|region, _| !evicted.contains(region));
        let requirement = Rule::StableStream.requirement();
        requirement.is_met(&reach(&counts, None))
    }

    pub(super) fn has_replica(&self) -> bool {
        Requirement::Replica.is_met(&reach(&self.replicas, None))
    }

    /// Whether every region that accepts writes can still report how far they go.
    pub(super) fn hears_all_writers(&self) -> bool {
        Requirement::EveryRegion.is_met(&reach(&self.voters, None))
    }

    /// Whether the nodes that are down could have acknowledged a strong write without the others.
    pub(super) fn is_quorum_down(&self) -> bool {
        let down = self.voters.values().filter(|it| it.is_majority_down());
        down.count() >= majority(self.voters.len())
    }
}
