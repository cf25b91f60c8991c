//! A set of nodes that are down, in reality or by assumption, and the replicas that each shard has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hansa_client::admin::{
    CheckReply, ClusterPlacement, KeyspaceInfo, NodeReport, PlacedNode, ShardGroup,
};
use hansa_consistency::availability::ReplicaCount;

use crate::terminal::exit::Failure;

/// The states of a node whose store is intact.
const WORKING: [&str; 3] = ["voting", "joining", "leaving"];

#[derive(Clone, Debug, Default)]
pub(super) struct Outage {
    pub(super) placement: Arc<ClusterPlacement>,
    nodes: BTreeMap<u32, PlacedNode>,
    down: BTreeSet<u32>,
    /// The nodes that vote, but reject clients.
    pub(super) drained: BTreeSet<String>,
}

pub(super) type CountsByRegion<'a> = BTreeMap<&'a str, ReplicaCount>;

impl Outage {
    /// The nodes that do not respond or cannot vote now.
    pub(super) fn current(check: &CheckReply) -> Outage {
        let placement = check.placement.clone().unwrap_or_default();
        let works = |it: &NodeReport| {
            let has_working_disk = it
                .status
                .as_ref()
                .is_some_and(|it| it.disk_trouble.is_empty());
            has_working_disk && WORKING.contains(&it.state.as_str())
        };
        let is_down = |node: &&PlacedNode| {
            check
                .reports
                .iter()
                .any(|it| it.node == node.name && !works(it))
        };
        let drained = check
            .reports
            .iter()
            .filter(|it| it.status.as_ref().is_some_and(|it| it.drained));
        Outage {
            drained: drained.map(|it| it.node.clone()).collect(),
            down: placement
                .nodes
                .iter()
                .filter(is_down)
                .map(|it| it.number)
                .collect(),
            nodes: placement
                .nodes
                .iter()
                .map(|it| (it.number, it.clone()))
                .collect(),
            placement: Arc::new(placement),
        }
    }

    /// Assumes the loss of a region, node or zone. `target` is a name, which may follow the word `region`, `node` or `zone`.
    pub(super) fn lose(&mut self, target: &str) -> Result<(), Failure> {
        let (kind, name) = match target.split_once(' ') {
            Some((kind, name)) => (Some(kind), name.trim()),
            None => (None, target),
        };
        let mut found: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for node in self.nodes.values() {
            let zone = format!("{}/{}", node.region, node.zone);
            for (word, full, short) in [
                ("region", &node.region, &node.region),
                ("node", &node.name, &node.name),
                ("zone", &zone, &node.zone),
            ] {
                if kind.is_none_or(|it| it == word)
                    && !short.is_empty()
                    && (name == full || name == short)
                {
                    found
                        .entry(format!("lose {word} {full}"))
                        .or_default()
                        .push(node.number);
                }
            }
        }
        // A bare name has always meant the region.
        let region = found.get(&format!("lose region {name}"));
        let only = found.values().next().filter(|_| found.len() == 1);
        match region.or(only) {
            Some(nodes) => self.down.extend(nodes),
            None if found.is_empty() => {
                return Err(Failure::local(format!(
                    "cannot simulate the loss of `{target}`: there is no such region, zone or node; `hansa topology show` shows the names"
                )));
            }
            None => {
                let choices: Vec<String> = found.keys().map(|it| format!("'{it}'")).collect();
                return Err(Failure::local(format!(
                    "`{target}` is ambiguous: use {}",
                    choices.join(" or ")
                )));
            }
        }
        Ok(())
    }

    /// The nodes of a region that accept clients.
    fn servers(&self, region: &str) -> impl Iterator<Item = &PlacedNode> {
        self.nodes.values().filter(move |it| {
            it.region == region
                && !self.down.contains(&it.number)
                && !self.drained.contains(&it.name)
        })
    }

    pub(super) fn accepts_clients(&self, region: &str) -> bool {
        self.servers(region).next().is_some()
    }

    pub(super) fn is_evicted(&self, region: &str) -> bool {
        self.nodes
            .values()
            .any(|it| it.region == region && it.evicted)
    }

    /// The larger outage that a region sees if it cannot reach some running nodes.
    pub(super) fn seen_from(&self, region: &str) -> Option<Outage> {
        let mut down = self.down.clone();
        down.extend(self.servers(region).flat_map(|it| &it.unreachable));
        (down != self.down).then(|| Outage {
            down,
            ..self.clone()
        })
    }

    pub(super) fn down_names(&self) -> Vec<&str> {
        self.down
            .iter()
            .filter_map(|it| Some(self.nodes.get(it)?.name.as_str()))
            .collect()
    }

    /// Counts these nodes by region.
    pub(super) fn count<'a>(
        &self,
        numbers: impl IntoIterator<Item = &'a u32>,
    ) -> CountsByRegion<'_> {
        let mut counts = CountsByRegion::new();
        for node in numbers.into_iter().filter_map(|it| self.nodes.get(it)) {
            let count = counts.entry(&node.region).or_default();
            count.all += 1;
            count.up += usize::from(!self.down.contains(&node.number));
        }
        counts
    }

    /// Counts all nodes by region.
    pub(super) fn regions(&self) -> CountsByRegion<'_> {
        self.count(self.nodes.keys())
    }

    /// The first of these keyspaces, or of the keyspaces with their encryption keys, that the placement lacks.
    pub(super) fn unplaced<'a>(&self, keyspaces: &[&'a KeyspaceInfo]) -> Option<&'a str> {
        keyspaces
            .iter()
            .flat_map(|&it| [it.name.as_str(), it.encrypted_by.as_str()])
            .find(|name| !name.is_empty() && self.groups(name).is_empty())
    }

    /// Empty if the placement lacks the keyspace, which then looks unaffected. Call [`Outage::unplaced`] before a rehearsal.
    pub(super) fn groups(&self, keyspace: &str) -> &[ShardGroup] {
        let found = self
            .placement
            .keyspaces
            .iter()
            .find(|it| it.keyspace == keyspace);
        found.map_or(&[], |it| &it.groups)
    }

    /// The regions whose replicas fail a test for most of a keyspace's shards.
    pub(super) fn failing_regions(
        &self,
        keyspace: &str,
        test: fn(&ReplicaCount) -> bool,
    ) -> BTreeSet<&str> {
        let (mut failed, groups) = (BTreeMap::<&str, u32>::new(), self.groups(keyspace));
        for group in groups.iter().filter(|_| !self.down.is_empty()) {
            let counts = group.layouts.iter().flat_map(|it| self.count(&it.replicas));
            for region in counts
                .filter(|it| !test(&it.1))
                .map(|it| it.0)
                .collect::<BTreeSet<_>>()
            {
                *failed.entry(region).or_default() += group.shards;
            }
        }
        let all: u32 = groups.iter().map(|it| it.shards).sum();
        failed
            .into_iter()
            .filter(|it| it.1 * 2 > all)
            .map(|it| it.0)
            .collect()
    }
}
