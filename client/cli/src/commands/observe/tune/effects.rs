//! Derives what an outage stops or loses, from the replicas that each shard has left.
//!
//! A feature stops if a shard does not meet the feature's rule in the core's `availability` module, or if a case in
//! `deviations.rs` applies. The effects describe a lasting outage of nodes that have not been removed.
//! `tests/end_to_end/rehearsal/` compares them with real kills.

use hansa_client::admin::KeyspaceInfo;
use hansa_consistency::availability::{Feature as Rule, ReplicaCount, Requirement};

use super::feature::{Feature, Outcome, at_risk, unless};
use super::operation::{Level, Operation};
use super::outage::Outage;
use super::shard::{ShardState, Shards, reach, states};
use super::{ClusterMeasurements, deviations};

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

/// The availability rule of an operation.
fn rule_of(operation: Operation, keyspace: &KeyspaceInfo) -> Rule {
    match (operation, operation.level(keyspace)) {
        (_, Level::Regional) => Rule::Regional,
        (Operation::Transaction, _) => Rule::Transaction,
        (_, Level::Strong) => Rule::Strong,
        // Any replica can serve a session's read. `Feature::SessionTokens` covers the writes that the session has seen.
        (Operation::Read(_), _) => Rule::EventualRead,
        (_, Level::Session) => Rule::Session,
        (_, Level::Eventual) => Rule::EventualWrite,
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

    fn on_requests(&self, keyspace: &KeyspaceInfo, shards: &Shards<'_>) -> Vec<Effect<'a>> {
        let stores = |region: &str| keyspace.regions.iter().any(|it| it == region);
        let mut effects = Vec::new();
        for operation in Operation::all() {
            let (level, rule) = (operation.level(keyspace), rule_of(operation, keyspace));
            let is_offered = |region: &str| {
                self.seen.offers(operation, keyspace, region)
                    && (level != Level::Regional || stores(region))
            };
            let outcome = |shard: &ShardState<'_>, from: &str| shard.outcome(rule, Some(from));
            effects.extend(self.by_region(Feature::of(operation), shards, is_offered, outcome));
        }
        effects.extend(
            self.by_region(Feature::Streams, shards, stores, |shard, _| {
                unless(shard.has_replica())
            }),
        );
        let keys = states(self.outage, self.outage.groups(&keyspace.encrypted_by));
        effects.extend(self.by_region(
            Feature::SubjectKeys,
            &keys,
            |it| {
                self.seen
                    .offers(Operation::Read(Level::Eventual), keyspace, it)
            },
            |shard, from| shard.outcome(Rule::Strong, Some(from)),
        ));
        effects
    }

    /// The effects that do not depend on the client's region.
    fn on_keyspace(&self, keyspace: &KeyspaceInfo, shards: &Shards<'_>) -> Vec<Effect<'a>> {
        let regions = self.outage.regions();
        let names = regions.keys().copied();
        let evicted: Vec<&str> = names.filter(|it| self.outage.is_evicted(it)).collect();
        let backup_stops = deviations::backup_needs_one_intact_region(shards);
        let has_local_writes = keyspace.regional
            || keyspace
                .regions
                .iter()
                .any(|it| Operation::Write(Level::Eventual).is_offered(keyspace, it));
        let loses_writes = |shard: &ShardState<'_>| match has_local_writes {
            true => shard.voters.values().any(ReplicaCount::is_majority_down),
            false => shard.is_quorum_down(),
        };
        let is_whole: fn(&ReplicaCount) -> bool = |it| it.up == it.all;
        let can_collect = |shard: &ShardState<'_>| {
            let mut replicas = shard.replicas.iter();
            replicas.all(|(region, it)| is_whole(it) || evicted.contains(region))
        };
        let is_lost = |shard: &ShardState<'_>| (!shard.has_replica()).then_some(Outcome::Lost);
        let keys = states(self.outage, self.outage.groups(&keyspace.encrypted_by));
        let effects = [
            effect(Feature::Data, shards, is_lost)
                .or_else(|| effect(Feature::Data, &keys, is_lost)),
            effect(Feature::RecentWrites, shards, |it| {
                at_risk(it.has_replica() && loses_writes(it))
            }),
            effect(Feature::SessionTokens, shards, |it| {
                at_risk(!it.hears_all_writers())
            }),
            effect(Feature::BoundedReads, shards, |it| {
                it.outcome(Rule::BoundedRead, None)
            }),
            effect(Feature::StreamDelivery, shards, |it| {
                deviations::stream_waits_for_stalled_shard(it, &regions)
            }),
            effect(Feature::StableStreams, shards, |it| {
                unless(it.can_become_stable(&evicted))
            }),
            effect(Feature::Backups, shards, |it| unless(it.has_replica())),
            effect(Feature::ContinuousBackups, shards, |it| {
                // Without a quorum, the backup continues, but its times are incomplete.
                backup_stops
                    .or(at_risk(!it.meets(Rule::ContinuousBackup, None)))
                    .or(deviations::backup_needs_every_region(it))
            }),
            effect(Feature::QuotaShares, shards, |it| {
                unless(keyspace.r#type != "quota" || it.voters.values().all(is_whole))
            }),
            effect(Feature::TombstoneCollection, shards, |it| {
                (!can_collect(it)).then_some(Outcome::Delayed)
            }),
        ];
        effects.into_iter().flatten().collect()
    }

    fn on_cluster(&self) -> Vec<Effect<'a>> {
        let placement = &self.outage.placement;
        let system = states(self.outage, placement.system.as_slice());
        let outcome =
            |shard: &ShardState<'_>, from: &str| shard.outcome(Rule::Consumer, Some(from));
        let mut effects = self.by_region(Feature::Consumers, &system, |_| true, outcome);
        let voters = self.outage.count(&placement.configuration_voters);
        let can_decide = match placement.needs_all_voters {
            true => voters.values().all(|it| it.up == it.all),
            false => Requirement::Quorum.is_met(&reach(&voters, None)),
        };
        let is_any_down = !self.outage.down_names().is_empty();
        let others = [
            // The command tries all nodes, so any region of the quorum will do.
            effect(Feature::AccessChanges, &system, |it| {
                it.outcome(Rule::Strong, None)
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
