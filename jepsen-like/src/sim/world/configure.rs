//! Nodes compete for the next configuration, and add the keyspaces that their files lack.

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::Proposal;
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Status;
use hansa_consistency::topology::Topology;

use super::{Todo, World};

/// For so long a node tries to have a proposal decided.
const PROPOSED_FOR: Duration = Duration::from_secs(3);

impl World {
    /// What the nodes start with.
    pub(super) fn topology_of_files(&self) -> Arc<Topology> {
        match self.profile.configure_us {
            0 => self.topology.clone(),
            _ => self.with_keyspaces(1),
        }
    }

    fn with_keyspaces(&self, count: usize) -> Arc<Topology> {
        let mut topology = Topology::clone(&self.topology);
        topology.keyspaces.truncate(count);
        Arc::new(topology)
    }

    /// Some node proposes a version that no other proposal equals, now and then with a keyspace more. After the load that goes on
    /// until all keyspaces are there.
    pub(super) fn configure(&mut self) {
        let is_over = self.now_us >= self.load_until_us;
        if is_over && self.statuses().iter().any(|it| self.is_complete(it)) {
            return;
        }
        let every = self.profile.configure_us;
        let next_us = self.random.between(every / 10, 2 * every);
        self.after(next_us, Todo::Configure);
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let adds = self.random.chance(400) || is_over;
        let node = self.random.pick(&ids).and_then(|id| self.nodes.get(id));
        let Some((node, replica)) = node.and_then(|it| Some((it, it.replica.as_ref()?))) else {
            return;
        };
        let known = replica.configuration();
        let keyspaces = known.map_or(1, |it| it.topology.keyspaces.len());
        let proposal = Proposal {
            after: known.map_or(0, |it| it.version),
            topology: self.with_keyspaces(keyspaces + usize::from(adds)),
            description: self.now_us.to_string().into(),
            deadline: node.now(self.now_us).monotonic + PROPOSED_FOR,
        };
        self.feed(node.id, Event::Propose(proposal));
    }

    fn is_complete(&self, status: &Status) -> bool {
        let known = status.configuration.as_ref();
        known.is_some_and(|it| it.topology == self.topology)
    }

    /// Whether all nodes know the same configuration, and that has all keyspaces.
    pub(super) fn is_configured(&self, statuses: &[Status]) -> bool {
        let same = |it: &Status| it.configuration == statuses[0].configuration;
        self.profile.configure_us == 0 || statuses.iter().all(|it| self.is_complete(it) && same(it))
    }
}
