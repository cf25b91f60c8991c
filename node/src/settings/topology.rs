//! The topology as operators describe it: regions, nodes and keyspaces by name, with validation.
//!
//! Operators and clients use names, but the replication code (the *core*) and the stored data use numbers. A number must keep its meaning
//! in later topologies, because existing records contain it. This directory parses topologies, assigns the numbers, and computes the next
//! topology from a requested change. `service/topology.rs` proposes the result to the cluster. See `docs/operate/topology.md` for the
//! operator's view.
//!
//! # Reading order
//!
//! 1. This file: the types and their validation.
//! 2. `topology/file.rs`: parsing and printing `topology.toml`.
//! 3. `topology/defaults.rs`: the level and the replicas of a keyspace that does not state them.
//! 4. `topology/names.rs`: lookups between names and numbers.
//! 5. `topology/numbers.rs`: assigning numbers to regions and nodes.
//! 6. `topology/change.rs`: the differences between two topologies.
//! 7. `topology/apply.rs`: the next topology, and the changes that a running cluster rejects.
//! 8. `topology/requested.rs`, `topology/history.rs`, `topology/tree.rs` and `topology/values.rs`: the edits that a file makes, and
//!    overrides with `--set`.
//! 9. `topology/fleet.rs`: regions that specify only a node count.
//! 10. `topology/dropped.rs`: dropped keyspaces.
//! 11. `topology/protection.rs`: residency, read-only regions and encryption.
//! 12. `topology/zones.rs`: the zones of nodes.
//! 13. `topology/regional.rs`: keyspaces with regional quorums.
//! 14. `topology/keyspace_limits.rs`: the limits on the number of keyspaces.
//! 15. `topology/tables.rs`: the settings that endanger DynamoDB tables.
//! 16. `topology/size.rs`: the limits that apply before a file is parsed.
//! 17. `topology/edits.rs`: the changes that applications make to keyspaces.

pub(super) mod apply;
pub(super) mod change;
pub(super) mod defaults;
mod dropped;
pub(super) mod edits;
pub(super) mod file;
pub(super) mod fleet;
pub(super) mod history;
mod keyspace_limits;
pub(super) mod names;
pub(super) mod numbers;
pub(super) mod protection;
mod regional;
pub(super) mod requested;
mod size;
mod tables;
mod tree;
mod values;
pub(super) mod zones;

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::limits::{REGIONS_MAX, TTL_MS_MAX, TTL_MS_MIN};
use hansa_consistency::request::Level;
use hansa_consistency::topology::{Mixing, ValueType};
use serde::{Deserialize, Serialize};

use self::defaults::{REGIONAL, Stated};
use self::protection::KEYS_TYPE;
use super::problem::Problem;
use super::units::Span;
use crate::limits::{KEYSPACES_MAX, NAME_BYTES_MAX, NODES_MAX, SHARDS_MAX};

/// The whole cluster, by name. The same on all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TopologySettings {
    /// The cluster's ID. Nodes and session tokens of other clusters are rejected.
    pub cluster_id: String,
    /// The version of the topology. It starts at 1 and increases with every change.
    pub epoch: u64,
    /// The 1 to 16 regions. A region's number is its position.
    pub regions: Vec<RegionSettings>,
    /// The keyspaces; a keyspace's number is its position.
    pub keyspaces: Vec<KeyspaceSettings>,
}

/// A region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionSettings {
    /// Its name.
    pub name: String,
    /// The region's nodes, of which there must be at least one. Nodes are numbered in file order across all regions.
    #[serde(default)]
    pub nodes: Vec<NodeSettings>,
}

/// The name and addresses of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSettings {
    /// Name of the node, unique in the cluster.
    pub name: String,
    /// Address (`host:port`) at which other nodes connect to this node.
    pub peer_address: String,
    /// Address (`host:port`) at which clients connect to this node.
    pub client_address: String,
}

/// A keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspaceSettings {
    /// Its name.
    pub name: String,
    /// `register`, `counter`, `quota`, `set`, `distinct`, `multi`, `map`, `bundle` or `keys`.
    #[serde(rename = "type")]
    pub value_type: String,
    /// The regions that hold the keyspace. The default in a file is all regions.
    pub regions: Vec<String>,
    /// The replicas of each shard in each region.
    pub replicas: u16,
    /// The number of shards. The default in a file is 64.
    pub shards: u16,
    /// The level for requests that do not specify one: `eventual`, `session`, `strong` or `regional`.
    pub default_level: String,
    /// Which writes the keyspace accepts: `strong_wins` accepts writes at every level, and `strong_only` accepts only strong writes. The
    /// default in a file is `strong_wins`.
    pub mixing: String,
    /// The time to live for writes that do not specify one, as a number with `s`, `m`, `h` or `d`. Without it, values do not
    /// expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Whether the user has chosen `replicas` and `default_level`.
    #[serde(skip)]
    pub stated: Stated,
}

impl TopologySettings {
    /// Every node, with its region's position.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &NodeSettings)> {
        let regions = self.regions.iter().enumerate();
        regions.flat_map(|(at, region)| region.nodes.iter().map(move |node| (at, node)))
    }

    /// Returns all problems. The regions in `witnesses` may have fewer nodes than the replication factor. A *witness* is a region that
    /// stores data and votes, but serves no clients.
    pub(super) fn problems(&self, witnesses: &BTreeSet<String>) -> Vec<Problem> {
        let mut problems = Vec::new();
        problems.extend(name_problem("cluster_id", &self.cluster_id));
        if self.epoch == 0 {
            problems.push(Problem::new(
                "epoch",
                "the value cannot be 0",
                "epochs start at 1",
            ));
        }
        self.region_problems(&mut problems);
        self.keyspace_problems(witnesses, &mut problems);
        problems
    }

    fn region_problems(&self, problems: &mut Vec<Problem>) {
        let count = self.regions.len();
        if !(1..=REGIONS_MAX).contains(&count) {
            problems.push(wrong_region_count(count));
        }
        let nodes = self.nodes().count();
        if let Some((at, _)) = self.nodes().nth(NODES_MAX) {
            let before: usize = self.regions[..at].iter().map(|r| r.nodes.len()).sum();
            problems.push(Problem::new(
                format!("regions[{at}].nodes[{}]", NODES_MAX - before),
                format!("the topology has {nodes} nodes"),
                format!("define at most {NODES_MAX} nodes across all regions"),
            ));
        }
        let (mut regions, mut names, mut addresses) = Default::default();
        for (at, region) in self.regions.iter().enumerate() {
            let field = format!("regions[{at}]");
            check_name(
                problems,
                &format!("{field}.name"),
                &region.name,
                &mut regions,
            );
            if region.nodes.is_empty() {
                problems.push(Problem::new(
                    format!("{field}.nodes"),
                    format!("region `{}` has no nodes", region.name),
                    "add at least one node, or remove the region",
                ));
            }
            for (at, node) in region.nodes.iter().enumerate() {
                let field = format!("{field}.nodes[{at}]");
                check_name(problems, &format!("{field}.name"), &node.name, &mut names);
                for (name, address) in [
                    ("peer_address", &node.peer_address),
                    ("client_address", &node.client_address),
                ] {
                    let field = format!("{field}.{name}");
                    problems.extend(address_problem(&field, address));
                    check_unique(problems, &field, address, &mut addresses);
                }
            }
        }
    }

    fn keyspace_problems(&self, witnesses: &BTreeSet<String>, problems: &mut Vec<Problem>) {
        if self.keyspaces.len() > KEYSPACES_MAX {
            problems.push(too_many_keyspaces(self.keyspaces.len()));
        }
        let mut names = BTreeSet::new();
        for (at, keyspace) in self.keyspaces.iter().enumerate() {
            let field = format!("keyspaces[{at}]");
            check_name(
                problems,
                &format!("{field}.name"),
                &keyspace.name,
                &mut names,
            );
            self.holder_problems(&field, keyspace, witnesses, problems);
            problems.extend(word_problems(&field, keyspace));
            problems.extend(ttl_problem(&field, keyspace));
            if !(1..=SHARDS_MAX).contains(&keyspace.shards) {
                problems.push(Problem::new(
                    format!("{field}.shards"),
                    format!("{} is not a valid shard count", keyspace.shards),
                    format!("use a number from 1 to {SHARDS_MAX}"),
                ));
            }
        }
    }

    /// Validates the regions that hold a keyspace.
    fn holder_problems(
        &self,
        field: &str,
        keyspace: &KeyspaceSettings,
        witnesses: &BTreeSet<String>,
        problems: &mut Vec<Problem>,
    ) {
        if keyspace.regions.is_empty() {
            problems.push(Problem::new(
                format!("{field}.regions"),
                format!("keyspace `{}` has an empty list of regions", keyspace.name),
                "list at least one region, or omit `regions` to use all regions",
            ));
        }
        let mut seen = BTreeSet::new();
        // A longer list already has an unknown or repeated region among these entries.
        for (at, name) in keyspace.regions.iter().enumerate().take(REGIONS_MAX + 1) {
            let region_field = format!("{field}.regions[{at}]");
            check_unique(problems, &region_field, name, &mut seen);
            let Some(region) = self.regions.iter().find(|region| region.name == *name) else {
                let known: Vec<_> = self.regions.iter().map(|r| r.name.as_str()).collect();
                problems.push(Problem::new(
                    region_field,
                    format!("region `{name}` does not exist"),
                    format!("the defined regions are {}", known.join(", ")),
                ));
                continue;
            };
            if usize::from(keyspace.replicas) > region.nodes.len() && !witnesses.contains(name) {
                problems.push(Problem::new(
                    format!("{field}.replicas"),
                    format!(
                        "the replication factor is {}, but the node count of region `{name}` is only {}",
                        keyspace.replicas,
                        region.nodes.len()
                    ),
                    "lower `replicas`, or add nodes to the region",
                ));
            }
        }
        if keyspace.replicas == 0 {
            let (what, advice) = ("the value cannot be 0", "use at least 1 replica");
            problems.push(Problem::new(format!("{field}.replicas"), what, advice));
        }
    }
}

fn wrong_region_count(count: usize) -> Problem {
    // If there are too many regions, point to the first one over the limit.
    let field = match count {
        0 => "regions".to_owned(),
        _ => format!("regions[{REGIONS_MAX}]"),
    };
    Problem::new(
        field,
        format!("the topology has {count} regions"),
        format!("define 1 to {REGIONS_MAX} regions"),
    )
}

fn too_many_keyspaces(count: usize) -> Problem {
    Problem::new(
        format!("keyspaces[{KEYSPACES_MAX}]"),
        format!("the topology has {count} keyspaces"),
        format!("define at most {KEYSPACES_MAX} keyspaces"),
    )
}

fn word_problems(field: &str, keyspace: &KeyspaceSettings) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut unknown = |name: &str, word: &str, advice: &str| {
        let what = format!("`{word}` is not a valid value");
        problems.push(Problem::new(format!("{field}.{name}"), what, advice));
    };
    if value_type_from(&keyspace.value_type).is_none() {
        unknown(
            "type",
            &keyspace.value_type,
            "use register, counter, quota, set, distinct, multi, map, bundle or keys",
        );
    }
    if default_level_from(&keyspace.default_level).is_none() {
        let advice = "use eventual, session, strong or regional";
        unknown("default_level", &keyspace.default_level, advice);
    }
    if mixing_from(&keyspace.mixing).is_none() {
        unknown("mixing", &keyspace.mixing, "use strong_wins or strong_only");
    }
    problems
}

fn ttl_problem(field: &str, keyspace: &KeyspaceSettings) -> Option<Problem> {
    let word = keyspace.ttl.as_deref()?;
    let may_expire = value_type_from(&keyspace.value_type).is_none_or(|it| {
        matches!(
            it,
            ValueType::Register | ValueType::Counter | ValueType::Set | ValueType::Map
        )
    });
    let (what, advice) = match (may_expire, ttl_from(word)) {
        (false, _) => (
            format!(
                "keyspace `{}` is not of type register, counter, set or map",
                keyspace.name
            ),
            "remove `ttl`, because only these types support a time to live",
        ),
        (true, None) => (
            format!("`{word}` is not a valid value"),
            "use a whole number followed by s, m, h or d, from 1s to 3650d, such as 30s, or omit `ttl` to keep values forever",
        ),
        (true, Some(_)) => return None,
    };
    Some(Problem::new(format!("{field}.ttl"), what, advice))
}

/// Whether this is a valid name: 1 to 64 characters from `a-z`, `0-9`, `-`, `_` and `.`, starting with a letter or digit.
pub fn is_name(name: &str) -> bool {
    const { assert!(NAME_BYTES_MAX == hansa_backup::selection::NAME_BYTES_MAX) };
    hansa_backup::selection::is_name(name)
}

pub(super) fn name_problem(field: &str, name: &str) -> Option<Problem> {
    (!is_name(name)).then(|| {
        Problem::new(
            field,
            format!("`{name}` is not a valid name"),
            format!(
                "use 1 to {NAME_BYTES_MAX} characters (a-z, 0-9, `-`, `_` and `.`), starting with a letter or digit"
            ),
        )
    })
}

fn check_name(problems: &mut Vec<Problem>, field: &str, name: &str, seen: &mut BTreeSet<String>) {
    problems.extend(name_problem(field, name));
    check_unique(problems, field, name, seen);
}

fn check_unique(problems: &mut Vec<Problem>, field: &str, name: &str, seen: &mut BTreeSet<String>) {
    if !seen.insert(name.to_owned()) {
        problems.push(Problem::new(
            field,
            format!("`{name}` is listed more than once"),
            "change or remove the duplicate",
        ));
    }
}

/// Returns a problem unless the address is `host:port` with a port other than 0. The host may be a name.
pub(crate) fn address_problem(field: &str, address: &str) -> Option<Problem> {
    let good = address.rsplit_once(':').is_some_and(|(host, port)| {
        let bare = host.starts_with('[') == host.ends_with(']');
        let host_fits = bare && !host.is_empty() && !host.contains(['/', ' ']);
        host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    (!good).then(|| {
        Problem::new(
            field,
            format!("`{address}` is not a valid address"),
            "use host:port, for example 10.0.0.1:7201",
        )
    })
}

pub(super) fn value_type_from(word: &str) -> Option<ValueType> {
    ValueType::ALL
        .into_iter()
        .find(|value_type| value_type_name(*value_type) == word)
        .or((word == KEYS_TYPE).then_some(ValueType::Register))
}

/// The name of a value type in files and replies.
pub fn value_type_name(value_type: ValueType) -> &'static str {
    match value_type {
        ValueType::Register => "register",
        ValueType::Counter => "counter",
        ValueType::Quota => "quota",
        ValueType::Set => "set",
        ValueType::Distinct => "distinct",
        ValueType::Multi => "multi",
        ValueType::Map => "map",
        ValueType::Bundle => "bundle",
    }
}

/// Parses the name of a level.
pub fn level_from(word: &str) -> Option<Level> {
    [Level::Eventual, Level::Session, Level::Strong]
        .into_iter()
        .find(|level| level.name() == word)
}

/// Parses a keyspace's `default_level`. The core calls level regional strong.
fn default_level_from(word: &str) -> Option<Level> {
    level_from(word).or((word == REGIONAL).then_some(Level::Strong))
}

pub(super) fn mixing_from(word: &str) -> Option<Mixing> {
    [Mixing::StrongWins, Mixing::StrongOnly]
        .into_iter()
        .find(|mixing| mixing_name(*mixing) == word)
}

/// Parses a time to live such as `30s` or `12h`. Returns `None` if it is invalid or out of range.
pub fn ttl_from(word: &str) -> Option<Duration> {
    let Span(time) = word.parse().ok()?;
    let bounds = Duration::from_millis(TTL_MS_MIN)..=Duration::from_millis(TTL_MS_MAX);
    bounds.contains(&time).then_some(time)
}

/// The name of a keyspace's `mixing` policy.
pub fn mixing_name(mixing: Mixing) -> &'static str {
    match mixing {
        Mixing::StrongWins => "strong_wins",
        Mixing::StrongOnly => "strong_only",
    }
}
