//! Derives what an outage stops or loses, from the replicas that each shard has left.
//!
//! The rules describe a lasting outage of nodes that have not been removed. `tests/end_to_end/rehearsal/` compares them with
//! real kills.

use std::time::Duration;

use hansa_client::admin::{KeyspaceInfo, ShardGroup};

use super::ClusterMeasurements;
use super::feature::{Feature, Outcome};
use super::operation::{Level, Operation};
use super::outage::{CountsByRegion, Outage, ReplicaCount, most};

/// A node may forward a request to any region whose round trip is within a fifth, plus this time, of the shortest.
const ROUND_TRIP_NOISE: Duration = Duration::from_millis(10);

/// One consequence of an outage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Effect<'a> {
    pub(super) feature: Feature,
    pub(super) outcome: Outcome,
    /// `None` if the feature belongs to the whole cluster.
    pub(super) keyspace: Option<&'a str>,
    /// The region of the affected clients, or `None` for all regions.
    pub(super) region: Option<&'a str>,
    /// The number of affected shards, and the number of all shards.
    pub(super) shards: (u32, u32),
}

/// The replicas that a shard has left.
struct ShardState<'a> {
    replicas: CountsByRegion<'a>,
    voters: CountsByRegion<'a>,
}

/// Groups of shards, each with its size and one state per layout.
type Shards<'a> = Vec<(u32, Vec<ShardState<'a>>)>;

fn states<'a>(outage: &'a Outage, groups: &[ShardGroup]) -> Shards<'a> {
    let of_group = |group: &ShardGroup| {
        let states = group.layouts.iter().map(|it| ShardState {
            replicas: outage.count(&it.replicas),
            voters: outage.count(&it.voters),
        });
        (group.shards, states.collect())
    };
    groups.iter().map(of_group).collect()
}

/// The worst outcome among the shards, the number of shards that have any outcome, and the number of all shards.
fn worst(
    shards: &Shards<'_>,
    rule: impl Fn(&ShardState<'_>) -> Option<Outcome>,
) -> Option<(Outcome, (u32, u32))> {
    let affected = shards
        .iter()
        .filter_map(|(count, states)| Some((states.iter().filter_map(&rule).max()?, *count)));
    let (outcome, count) = affected.reduce(|a, b| (a.0.max(b.0), a.1 + b.1))?;
    Some((outcome, (count, shards.iter().map(|it| it.0).sum())))
}

fn unless(works: bool) -> Option<Outcome> {
    (!works).then_some(Outcome::Unavailable)
}

impl ShardState<'_> {
    fn has_replica(&self) -> bool {
        self.replicas.values().any(|it| it.up > 0)
    }

    fn has_replica_in(&self, region: &str) -> bool {
        self.replicas.get(region).is_some_and(|it| it.up > 0)
    }

    /// Whether every region that accepts writes can still report how far they go.
    fn hears_all_writers(&self) -> bool {
        self.voters.values().all(ReplicaCount::has_majority)
    }
}

pub(super) struct Rehearsal<'a> {
    pub(super) seen: &'a ClusterMeasurements,
    pub(super) outage: &'a Outage,
}

impl<'a> Rehearsal<'a> {
    /// The effects on these keyspaces and on the cluster's own data, the most severe first.
    pub(super) fn effects(&self, keyspaces: &[&'a KeyspaceInfo]) -> Vec<Effect<'a>> {
        let mut effects = self.of_nodes(keyspaces);
        for region in self.outage.regions().into_keys() {
            self.add_broken_links(region, keyspaces, &mut effects);
        }
        effects.sort_by_key(|it| (std::cmp::Reverse(it.outcome), it.feature));
        effects
    }

    /// To the clients of a region, the nodes that it cannot reach are down too.
    fn add_broken_links(
        &self,
        region: &'a str,
        keyspaces: &[&'a KeyspaceInfo],
        effects: &mut Vec<Effect<'a>>,
    ) {
        let Some(outage) = &self
            .outage
            .seen_from(region)
            .filter(|_| !self.seen.is_witness(region))
        else {
            return;
        };
        effects.retain(|it| it.region != Some(region));
        for found in (Rehearsal {
            seen: self.seen,
            outage,
        })
        .of_nodes(keyspaces)
        {
            let Effect {
                feature,
                outcome,
                shards,
                ..
            } = found;
            let keyspace = keyspaces
                .iter()
                .map(|it| it.name.as_str())
                .find(|it| found.keyspace == Some(it));
            let needs_links = matches!(
                feature,
                Feature::BoundedReads | Feature::TopologyChanges | Feature::AccessChanges
            );
            let is_known = || {
                effects
                    .iter()
                    .any(|it| (it.feature, it.keyspace, it.region) == (feature, keyspace, None))
            };
            if found.region == Some(region) || (needs_links && !is_known()) {
                effects.push(Effect {
                    feature,
                    outcome,
                    keyspace,
                    region: Some(region),
                    shards,
                });
            }
        }
    }

    /// The effects if all running nodes can reach each other.
    fn of_nodes(&self, keyspaces: &[&'a KeyspaceInfo]) -> Vec<Effect<'a>> {
        let mut effects = self.on_cluster();
        for keyspace in keyspaces {
            let shards = states(self.outage, self.outage.groups(&keyspace.name));
            let found = self
                .on_requests(keyspace, &shards)
                .into_iter()
                .chain(self.on_keyspace(keyspace, &shards));
            effects.extend(found.map(|it| Effect {
                keyspace: Some(&keyspace.name),
                ..it
            }));
        }
        effects
    }

    /// Applies a rule to each region that offers a feature. The clients of a lost or drained region fail over, if they can.
    fn by_region(
        &self,
        feature: Feature,
        shards: &Shards<'_>,
        is_offered: impl Fn(&str) -> bool,
        rule: impl Fn(&ShardState<'_>, &str) -> Option<Outcome>,
    ) -> Vec<Effect<'a>> {
        let mut regions = self.outage.regions();
        regions.retain(|region, _| !self.seen.is_witness(region) && is_offered(region));
        if !regions.is_empty() && !regions.keys().any(|it| self.outage.accepts_clients(it)) {
            return Vec::from_iter(effect(feature, shards, |_| Some(Outcome::Unavailable)));
        }
        let in_region = |region: &'a str| {
            Some(Effect {
                region: Some(region),
                ..effect(feature, shards, |it| rule(it, region))?
            })
        };
        regions
            .into_iter()
            .filter(|it| self.outage.accepts_clients(it.0))
            .filter_map(|it| in_region(it.0))
            .collect()
    }

    /// The outcome of a write's commit. The nearest region with a running replica takes the write, even if it lacks a majority.
    fn commit(&self, shard: &ShardState<'_>, from: &str) -> Option<Outcome> {
        if let Some(own) = shard.voters.get(from).filter(|it| it.up > 0) {
            return unless(own.has_majority());
        }
        let running = shard.voters.iter().filter(|it| it.1.up > 0);
        let running = running.map(|(to, count)| {
            (
                self.seen.then.matrix.between(from, to),
                count.has_majority(),
            )
        });
        let limit = running
            .clone()
            .filter_map(|it| it.0)
            .min()
            .map(|it| it + it / 5 + ROUND_TRIP_NOISE);
        let mut candidates = running.filter(|it| it.0 <= limit).map(|it| it.1);
        unless(candidates.clone().any(|commits| commits)).or_else(|| {
            candidates
                .any(|commits| !commits)
                .then_some(Outcome::AtRisk)
        })
    }

    fn request(
        &self,
        is_read: bool,
        level: Level,
        shard: &ShardState<'_>,
        from: &str,
    ) -> Option<Outcome> {
        let quorum = || unless(most(&shard.voters, ReplicaCount::has_majority));
        match level {
            Level::Regional => unless(
                shard
                    .voters
                    .get(from)
                    .is_some_and(ReplicaCount::has_majority),
            ),
            // A strong read needs a commit only if it finds a value that the region has not logged.
            Level::Strong if is_read => {
                quorum().or_else(|| self.commit(shard, from).map(|_| Outcome::AtRisk))
            }
            Level::Strong => quorum().or_else(|| self.commit(shard, from)),
            _ if is_read => unless(shard.has_replica()),
            _ => self.commit(shard, from),
        }
    }

    fn on_requests(&self, keyspace: &KeyspaceInfo, shards: &Shards<'_>) -> Vec<Effect<'a>> {
        let stores = |region: &str| keyspace.regions.iter().any(|it| it == region);
        let mut effects = Vec::new();
        for operation in Operation::all() {
            let (level, is_read) = (
                operation.level(keyspace),
                matches!(operation, Operation::Read(_)),
            );
            let is_offered = |region: &str| {
                self.seen.offers(operation, keyspace, region)
                    && (level != Level::Regional || stores(region))
            };
            let rule =
                |shard: &ShardState<'_>, from: &str| self.request(is_read, level, shard, from);
            effects.extend(self.by_region(Feature::of(operation), shards, is_offered, rule));
        }
        // A stream is never forwarded to another region.
        effects.extend(
            self.by_region(Feature::Streams, shards, stores, |shard, from| {
                unless(shard.has_replica_in(from))
            }),
        );
        let keys = states(self.outage, self.outage.groups(&keyspace.encrypted_by));
        let rule =
            |shard: &ShardState<'_>, from: &str| self.request(false, Level::Strong, shard, from);
        effects.extend(self.by_region(
            Feature::SubjectKeys,
            &keys,
            |it| {
                self.seen
                    .offers(Operation::Read(Level::Eventual), keyspace, it)
            },
            rule,
        ));
        effects
    }

    /// The effects that do not depend on the client's region.
    fn on_keyspace(&self, keyspace: &KeyspaceInfo, shards: &Shards<'_>) -> Vec<Effect<'a>> {
        let regions = self.outage.regions();
        // Such a region keeps writing to its other shards, so sessions and streams soon wait for this shard.
        let is_stalled = |shard: &ShardState<'_>| {
            shard.voters.iter().any(|(region, it)| {
                !it.has_majority() && regions.get(region).is_some_and(|it| it.up > 0)
            })
        };
        let has_full_copy = regions
            .keys()
            .any(|region| worst(shards, |it| unless(it.has_replica_in(region))).is_none());
        let has_local_writes = keyspace.regional
            || keyspace
                .regions
                .iter()
                .any(|it| Operation::Write(Level::Eventual).is_offered(keyspace, it));
        let loses_writes = |shard: &ShardState<'_>| match has_local_writes {
            true => shard.voters.values().any(ReplicaCount::is_majority_down),
            false => most(&shard.voters, ReplicaCount::is_majority_down),
        };
        let is_whole: fn(&ReplicaCount) -> bool = |it| it.up == it.all;
        let all_but_evicted = |shard: &ShardState<'_>, test: fn(&ReplicaCount) -> bool| {
            shard
                .replicas
                .iter()
                .all(|(region, it)| test(it) || self.outage.is_evicted(region))
        };
        let at_risk = |is: bool| is.then_some(Outcome::AtRisk);
        let is_lost = |shard: &ShardState<'_>| (!shard.has_replica()).then_some(Outcome::Lost);
        let keys = states(self.outage, self.outage.groups(&keyspace.encrypted_by));
        let effects = [
            effect(Feature::Data, shards, is_lost)
                .or_else(|| effect(Feature::Data, &keys, is_lost)),
            effect(Feature::RecentWrites, shards, |it| {
                at_risk(it.has_replica() && loses_writes(it))
            }),
            effect(Feature::SessionTokens, shards, |it| {
                unless(!is_stalled(it)).or(at_risk(!it.hears_all_writers()))
            }),
            effect(Feature::BoundedReads, shards, |it| {
                unless(it.hears_all_writers())
            }),
            effect(Feature::StreamDelivery, shards, |it| {
                unless(!is_stalled(it))
            }),
            effect(Feature::StableStreams, shards, |it| {
                unless(all_but_evicted(it, ReplicaCount::has_majority))
            }),
            effect(Feature::Backups, shards, |it| unless(it.has_replica())),
            effect(Feature::ContinuousBackups, shards, |it| {
                unless(has_full_copy).or(at_risk(!it.hears_all_writers()))
            }),
            effect(Feature::QuotaShares, shards, |it| {
                unless(keyspace.r#type != "quota" || it.voters.values().all(is_whole))
            }),
            effect(Feature::TombstoneCollection, shards, |it| {
                (!all_but_evicted(it, is_whole)).then_some(Outcome::Delayed)
            }),
        ];
        effects.into_iter().flatten().collect()
    }

    fn on_cluster(&self) -> Vec<Effect<'a>> {
        let placement = &self.outage.placement;
        let system = states(self.outage, placement.system.as_slice());
        let rule =
            |shard: &ShardState<'_>, from: &str| self.request(false, Level::Strong, shard, from);
        let mut effects = self.by_region(Feature::Consumers, &system, |_| true, rule);
        let voters = self.outage.count(&placement.configuration_voters);
        let can_decide = match placement.needs_all_voters {
            true => voters.values().all(|it| it.up == it.all),
            false => most(&voters, ReplicaCount::has_majority),
        };
        let is_any_down = !self.outage.down_names().is_empty();
        let others = [
            // The command tries all nodes, so any region of the quorum will do.
            effect(Feature::AccessChanges, &system, |it| {
                unless(most(&it.voters, ReplicaCount::has_majority))
            }),
            effect(Feature::SystemData, &system, |it| {
                (!it.has_replica()).then_some(Outcome::Lost)
            }),
            effect(Feature::TopologyChanges, &system, |_| unless(can_decide)),
            effect(Feature::Rebalancing, &system, |_| {
                is_any_down.then_some(Outcome::Delayed)
            }),
        ];
        effects.extend(others.into_iter().flatten());
        effects
    }
}

fn effect<'a>(
    feature: Feature,
    shards: &Shards<'_>,
    rule: impl Fn(&ShardState<'_>) -> Option<Outcome>,
) -> Option<Effect<'a>> {
    let (outcome, shards) = worst(shards, rule)?;
    Some(Effect {
        feature,
        outcome,
        keyspace: None,
        region: None,
        shards,
    })
}
