//! Sets up the topology of a run. Nodes compete to propose the next configuration, and add the keyspaces that their
//! files lack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{Change, Proposal};
use hansa_consistency::event::Event;
use hansa_consistency::key::{ClusterId, NodeId, RegionId};
use hansa_consistency::replica::Status;
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_jepsen_check::workload::keyspaces;

use super::{Scheduled, World};
use crate::sim::profile::Profile;

/// How long a node tries to get a proposal decided.
pub(super) const PROPOSED_FOR: Duration = Duration::from_secs(3);

/// The delay after startup or a migration before a cluster tries to create its first configuration, and between attempts. Real
/// nodes also retry this.
pub(super) const BEGUN_AFTER_US: u64 = 1_000_000;

/// The cluster of a run, with all its keyspaces.
pub(super) fn topology(profile: &Profile, shards: u16) -> Topology {
    let regions: Vec<RegionId> = (0..profile.regions).map(RegionId).collect();
    let nodes = |region: &RegionId| {
        let first = u16::from(region.0) * profile.replicas;
        (
            *region,
            (first..first + profile.replicas).map(NodeId).collect(),
        )
    };
    let keyspace = |value_type| Keyspace {
        value_type,
        regions: regions.clone(),
        replicas: profile.replicas,
        shards,
        mixing: Mixing::StrongWins,
        ttl: None,
        is_regional: false,
    };
    // Add the further keyspaces only if the workload uses them, so that adding a data type does not change the runs of existing
    // seeds.
    let used = match profile.recipe.keyspaces().len() {
        keyspaces::FIRST => &keyspaces::ALL[..keyspaces::FIRST],
        _ => &keyspaces::ALL[..],
    };
    let mut keyspaces: Vec<Keyspace> = used.iter().map(|(.., holds)| keyspace(*holds)).collect();
    if profile.idle_shards > 0 {
        keyspaces.push(Keyspace {
            shards: profile.idle_shards,
            regions: regions.iter().copied().take(profile.idle_regions).collect(),
            ..keyspace(ValueType::Register)
        });
    }
    Topology {
        cluster: ClusterId(4711),
        regions: regions.iter().map(nodes).collect(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces,
    }
}

impl World {
    /// Returns the topology with which the nodes start.
    pub(super) fn topology_of_files(&self) -> Arc<Topology> {
        match self.profile.configure_us > 0 || self.profile.adds_keyspaces {
            true => self.with_keyspaces(1),
            false => self.files.clone(),
        }
    }

    fn with_keyspaces(&self, count: usize) -> Arc<Topology> {
        let mut topology = Topology::clone(&self.files);
        topology.keyspaces.truncate(count);
        Arc::new(topology)
    }

    /// Lets a random node propose a unique configuration, which sometimes adds a keyspace. After the load, proposals continue
    /// until all keyspaces exist.
    pub(super) fn configure(&mut self) {
        let is_over = self.now_us >= self.load_until_us;
        if self.profile.configure_us == 0 {
            return self.begin_configuration(is_over);
        }
        if is_over && self.statuses().iter().any(|it| self.is_complete(it)) {
            return;
        }
        let every = self.profile.configure_us;
        let next_us = self.random.between(every / 10, 2 * every);
        self.schedule(next_us, Scheduled::Configure);
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let adds = self.random.chance(400) || is_over;
        let node = self.random.pick(&ids).and_then(|id| self.nodes.get(id));
        let Some((node, replica)) = node.and_then(|it| Some((it, it.replica.as_ref()?))) else {
            return;
        };
        let known = replica.configuration();
        let keyspaces = known.map_or(1, |it| it.topology.keyspaces.len());
        let unique = self.now_us.to_string().into();
        let change = match adds || self.now_us.is_multiple_of(2) {
            true => Change::Topology {
                topology: self.with_keyspaces(keyspaces + usize::from(adds)),
                description: unique,
                given_up: BTreeSet::new(),
                max_rate: None,
            },
            false => Change::DefaultLevels(unique),
        };
        let proposal = Proposal {
            after: known.map_or(0, |it| it.version),
            change,
            deadline: node.now(self.now_us).monotonic + PROPOSED_FOR,
        };
        self.deliver(node.id, Event::Propose(proposal));
    }

    /// Lets the first node propose an initial configuration that keeps the files' topology. Repeats until the node has a
    /// configuration or the load ends.
    fn begin_configuration(&mut self, is_over: bool) {
        let Some(node) = self.nodes.values().next().filter(|_| !is_over) else {
            return;
        };
        if node
            .replica
            .as_ref()
            .is_some_and(|it| it.configuration().is_some())
        {
            return;
        }
        let proposal = Proposal {
            after: 0,
            change: Change::DefaultLevels("first".into()),
            deadline: node.now(self.now_us).monotonic + PROPOSED_FOR,
        };
        self.deliver(node.id, Event::Propose(proposal));
        self.schedule(BEGUN_AFTER_US, Scheduled::Configure);
    }

    fn is_complete(&self, status: &Status) -> bool {
        let known = status.configuration.as_ref();
        known.is_some_and(|it| it.topology == self.topology)
    }

    /// Returns whether all nodes have the same configuration, and it includes all keyspaces.
    pub(super) fn is_configured(&self, statuses: &[Status]) -> bool {
        let same = |it: &Status| it.configuration == statuses[0].configuration;
        self.profile.configure_us == 0 || statuses.iter().all(|it| self.is_complete(it) && same(it))
    }
}
