//! The script commands for the *configuration*, the versioned cluster metadata that all nodes agree on. Once it has a topology, that
//! topology replaces the *topology files* with which the nodes started.
//!
//! A topology change starts a rebalancing, whose *stages* are `learning`, `joint` and `moved`. A node is *absent* if the rebalancing
//! continues without it. A node's *incarnation* is a number that distinguishes it from earlier writers with the same node number.
//!
//! ```text
//! cluster keyspaces=1                      the topology files have only the first keyspace
//! propose NODE WORD keyspaces=N            proposes a version with the description WORD and N keyspaces (default: unchanged)
//! propose .. keyspaces=N homes=N           places the new keyspaces in the first regions only
//! propose NODE WORD purge=N                purges the keyspace with that number
//! propose NODE WORD strong_only=KEYSPACE   makes that keyspace reject weak writes
//! propose NODE WORD strong_wins=KEYSPACE   makes that keyspace accept weak writes
//! levels NODE                              proposes other default levels; if this is the first version, the topology files still apply
//! configurations                           prints the version and description that each node knows
//! found NODE,NODE.. shards=N               after `cluster nodes=N`: starts a new cluster of these nodes, with one replica per region
//! move NODE NODE,NODE.. lose=NODE          the first node proposes a topology of the listed nodes; `lose` force-removes a node
//! found .. replicas=N, move .. replicas=N  the number of replicas in each region
//! found .. keyspaces=N                     only the first N keyspaces
//! found .. homes=N, move .. homes=N        only the first N regions hold `registers`
//! found .. read_only=REGION,.., move ..    these regions are read-only for all keyspaces
//! found .. read_only_in=N                  only for the first N keyspaces
//! move .. rate=N                           each node copies N bytes per second
//! move .. zones=NODE+NODE,NODE..           assigns the nodes of one region to these zones
//! join NODE                                starts a new node with the newest configuration that any node knows
//! join NODE incarnation=N                  sets its incarnation, for a node that reuses the number of a removed node
//! until NODE STAGE                         waits up to 30 s until the node knows this stage; `none` is the end of the rebalancing
//! stages                                   prints the stage that each node knows, with `*` if the stage still waits for nodes
//! absences NODE                            prints the absent nodes and those that missed a stage, as known to that node
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{Absences, Change, Configuration, Proposal};
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId};
use hansa_consistency::topology::{Mixing, Topology};

use super::cluster::{Cluster, topology};
use super::words::{self, ClusterSize, Words};

/// How long a node tries to get a proposal decided.
const PROPOSED_FOR: Duration = Duration::from_secs(5);

/// Runs one of these commands.
pub(crate) fn run(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&[
        "keyspaces",
        "lose",
        "purge",
        "rate",
        "read_only",
        "read_only_in",
        "homes",
        "incarnation",
        "replicas",
        "shards",
        "strong_only",
        "strong_wins",
        "zones",
    ]);
    let node = || words::node(words.at(1), size.per_region);
    match words.at(0) {
        "configurations" => return shown(cluster, size, version),
        "stages" => return shown(cluster, size, stage),
        "absences" => return absences(cluster, node(), size.per_region),
        "found" => {
            let topology = placed(
                &topology(size.regions, size.per_region),
                size,
                words.at(1),
                words,
            );
            let mut topology = Topology {
                former: BTreeMap::new(),
                ..topology
            };
            for (id, keyspace) in (0..).map(KeyspaceId).zip(&mut topology.keyspaces) {
                keyspace.is_regional = cluster.topology.is_regional(id);
            }
            if let Some(count) = words.named("shards") {
                let count = count.parse().expect("a number");
                let keyspaces = topology.keyspaces.iter_mut();
                keyspaces.for_each(|it| it.shards = count);
            }
            if let Some(count) = words.named("keyspaces") {
                let count: u16 = count.parse().expect("a number");
                topology.keyspaces.truncate(count.into());
                topology.read_only.retain(|(id, _)| id.0 < count);
            }
            *cluster = Cluster::keeping(cluster.retention, cluster.rules, topology);
        }
        "join" => {
            let all = cluster.machines.keys().filter_map(|it| known(cluster, *it));
            let newest = all.max_by_key(|it| it.version).expect("a configuration");
            cluster.joined.insert(node(), newest);
            let incarnation = words.named("incarnation");
            cluster.add_machine(node(), incarnation.map(|it| it.parse().expect("a number")));
            cluster.start(node());
        }
        "until" => {
            let end = cluster.now + Duration::from_secs(30);
            while !has_stage(cluster, node(), words.at(2)) {
                if cluster.now >= end {
                    return vec!["not within 30 s".to_owned()];
                }
                cluster.run_until(cluster.now + Duration::from_millis(1));
            }
        }
        "levels" => propose(cluster, node(), Change::DefaultLevels("levels".into())),
        _ => propose(cluster, node(), other_topology(cluster, size, words)),
    }
    Vec::new()
}

fn shown(cluster: &Cluster, size: ClusterSize, of: fn(&Cluster, NodeId) -> String) -> Vec<String> {
    let shown = |node: &NodeId| {
        format!(
            "{}={}",
            words::node_name(*node, size.per_region),
            of(cluster, *node)
        )
    };
    let all: Vec<String> = cluster.machines.keys().map(shown).collect();
    vec![all.join(" ")]
}

fn absences(cluster: &Cluster, node: NodeId, per_region: u16) -> Vec<String> {
    let known = known(cluster, node).expect("a configuration");
    let Absences { absent, missed, .. } = &known.moves.absences;
    let name = |node: &NodeId| words::node_name(*node, per_region);
    let absent: Vec<String> = absent.iter().map(name).collect();
    let missed: Vec<String> = missed.keys().map(name).collect();
    vec![format!(
        "absent={} missed={}",
        absent.join(","),
        missed.join(",")
    )]
}

fn version(cluster: &Cluster, node: NodeId) -> String {
    match known(cluster, node) {
        Some(it) => format!("{}:{}", it.version, it.description.escape_ascii()),
        None => "-".to_owned(),
    }
}

fn stage(cluster: &Cluster, node: NodeId) -> String {
    let Some(replica) = &cluster.machines[&node].replica else {
        return "-".to_owned();
    };
    let moves = replica.status(cluster.now_at(node)).moves;
    let under_way = replica
        .configuration()
        .and_then(|it| it.moves.under_way.as_ref());
    let waits = if moves.awaited.is_empty() { "" } else { "*" };
    match under_way {
        _ if moves.is_removed => "removed".to_owned(),
        Some(it) => format!("{}{waits}", it.stage.name()),
        None => "none".to_owned(),
    }
}

/// Whether `stage` returns `wanted`, with or without `*`. That function computes the node's status, which visits every shard, so this
/// function checks the node's configuration first.
fn has_stage(cluster: &Cluster, node: NodeId, wanted: &str) -> bool {
    let known = known(cluster, node);
    let under_way = known.as_ref().and_then(|it| it.moves.under_way.as_ref());
    let configured = under_way.map_or("none", |it| it.stage.name());
    let is_possible = configured == wanted || matches!(wanted, "removed" | "-");
    is_possible && stage(cluster, node).trim_end_matches('*') == wanted
}

/// Returns a topology that consists of `nodes`. Each keyspace is stored in all regions of those nodes, unless an option in `words` changes
/// its placement.
fn placed(before: &Topology, size: ClusterSize, nodes: &str, words: &Words<'_>) -> Topology {
    let replicas = words
        .named("replicas")
        .map_or(1, |it| it.parse().expect("a number"));
    let mut next = Topology {
        regions: BTreeMap::new(),
        ..before.clone()
    };
    for node in nodes.split(',').map(|it| words::node(it, size.per_region)) {
        let region = RegionId((node.0 / size.per_region) as u8);
        next.regions.entry(region).or_default().push(node);
    }
    for keyspace in &mut next.keyspaces {
        (keyspace.regions, keyspace.replicas) = (next.regions.keys().copied().collect(), replicas);
    }
    if let Some(homes) = words.named("homes") {
        let regions = &mut next.keyspaces[0].regions;
        regions.truncate(homes.parse().expect("a number"));
    }
    let read_only = words.named("read_only").into_iter();
    let read_only = read_only.flat_map(|it| it.split(','));
    let read_only = read_only.map(|it| RegionId(words::node(it, 1).0 as u8));
    let keyspaces = (0..next.keyspaces.len() as u16).map(KeyspaceId);
    let affected = words
        .named("read_only_in")
        .map_or(usize::MAX, |it| it.parse().expect("a number"));
    next.read_only = read_only
        .flat_map(|region| keyspaces.clone().take(affected).map(move |id| (id, region)))
        .collect();
    if let Some(zones) = words.named("zones") {
        let node = |word: &str| words::node(word, size.per_region);
        let zone = |nodes: &str| nodes.split('+').map(node).collect::<Vec<_>>();
        let zones: Vec<Vec<NodeId>> = zones.split(',').map(zone).collect();
        next.set_zones(RegionId((zones[0][0].0 / size.per_region) as u8), zones);
    }
    let known = before.nodes().chain(before.former.keys().copied());
    let former = known.filter(|it| !next.has(*it));
    next.former = former
        .filter_map(|it| Some((it, before.region_of(it)?)))
        .collect();
    next
}

fn other_topology(cluster: &Cluster, size: ClusterSize, words: &Words<'_>) -> Change {
    let node = words::node(words.at(1), size.per_region);
    let known = known(cluster, node).filter(|it| it.is_applied());
    let mut next = (**known.as_ref().map_or(&cluster.topology, |it| &it.topology)).clone();
    if words.at(0) == "move" {
        next = placed(&next, size, words.at(2), words);
    }
    if let Some(count) = words.named("keyspaces") {
        let all = topology(size.regions, size.per_region)
            .keyspaces
            .into_iter();
        let added = all.take(count.parse().expect("a number"));
        let homes = words.named("homes").filter(|_| words.at(0) == "propose");
        for mut keyspace in added.skip(next.keyspaces.len()) {
            let homes = homes.map_or(usize::MAX, |it| it.parse().expect("a number"));
            keyspace.regions.truncate(homes);
            next.keyspaces.push(keyspace);
        }
    }
    if let Some(number) = words.named("purge") {
        next.keyspaces[number.parse::<usize>().expect("a number")]
            .regions
            .clear();
    }
    if let Some(name) = words.named("strong_only") {
        next.keyspaces[usize::from(words::keyspace(name).0)].mixing = Mixing::StrongOnly;
    }
    if let Some(name) = words.named("strong_wins") {
        next.keyspaces[usize::from(words::keyspace(name).0)].mixing = Mixing::StrongWins;
    }
    Change::Topology {
        topology: Arc::new(next),
        description: words::bytes(words.at(2)),
        given_up: BTreeSet::from_iter(
            words
                .named("lose")
                .map(|it| words::node(it, size.per_region)),
        ),
        max_rate: words.named("rate").map(|it| it.parse().expect("a number")),
    }
}

pub(super) fn propose(cluster: &mut Cluster, node: NodeId, change: Change) {
    let proposal = Proposal {
        after: known(cluster, node).map_or(0, |it| it.version),
        change,
        deadline: cluster.now + PROPOSED_FOR,
    };
    cluster.feed(node, Event::Propose(proposal));
    cluster.run_until(cluster.now);
}

pub(super) fn known(cluster: &Cluster, node: NodeId) -> Option<Arc<Configuration>> {
    cluster.machines[&node]
        .replica
        .as_ref()?
        .configuration()
        .cloned()
}
