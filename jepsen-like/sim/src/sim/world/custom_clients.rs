//! Lets a run supply its own clients instead of the profile's workload.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{Change, Proposal};
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::request::{Refusal, Reply, Request};
use hansa_consistency::topology::Topology;

use super::configure::PROPOSED_FOR;
use super::{CLIENT_US, PATIENCE_US, Scheduled, World};

impl World {
    /// Sets the time to live of some keyspaces. Call it before the run starts.
    pub(in crate::sim) fn set_ttl(&mut self, keyspaces: &[KeyspaceId], ttl: Option<Duration>) {
        self.topology = self.with_ttl(keyspaces, ttl);
        self.files = self.topology.clone();
    }

    /// Returns whether all running nodes use this time to live for the keyspaces. If a node does not, it proposes the change.
    pub(in crate::sim) fn propose_ttl(&mut self, keyspaces: &[KeyspaceId], ttl: Duration) -> bool {
        let topology = self.with_ttl(keyspaces, Some(ttl));
        let outdated = self.nodes.values().find_map(|node| {
            let known = node.replica.as_ref()?.configuration();
            let is_outdated = known.is_none_or(|it| it.topology != topology);
            is_outdated.then_some(node.id)
        });
        let Some(node) = outdated else {
            return true;
        };
        let change = Change::Topology {
            topology,
            description: self.now_us.to_string().into(),
            given_up: BTreeSet::new(),
            max_rate: None,
        };
        self.propose_at(node, change);
        false
    }

    /// Lets a node propose a change to the configuration that it knows. Does nothing if the node is down.
    pub(in crate::sim) fn propose_at(&mut self, id: NodeId, change: Change) {
        let node = self.nodes.get(&id);
        let Some((node, replica)) = node.and_then(|it| Some((it, it.replica.as_ref()?))) else {
            return;
        };
        let proposal = Proposal {
            after: replica.configuration().map_or(0, |it| it.version),
            change,
            deadline: node.now(self.now_us).monotonic + PROPOSED_FOR,
        };
        self.deliver(id, Event::Propose(proposal));
    }

    fn with_ttl(&self, keyspaces: &[KeyspaceId], ttl: Option<Duration>) -> Arc<Topology> {
        let mut topology = Topology::clone(&self.topology);
        for id in keyspaces {
            topology.keyspaces[usize::from(id.0)].ttl = ttl;
        }
        Arc::new(topology)
    }

    /// Returns an unused operation number.
    pub(in crate::sim) fn next_operation(&mut self) -> u64 {
        self.next_op += 1;
        self.next_op
    }

    /// Sends a request to a node, and returns the number that its answer will have.
    pub(in crate::sim) fn send_request(&mut self, node: NodeId, request: Request) -> u64 {
        self.next_op += 1;
        self.schedule(
            CLIENT_US,
            Scheduled::Ask(node, self.next_op, Box::new(request)),
        );
        self.next_op
    }

    /// Sends a request to a node, and runs the world until its answer arrives. Returns `None` if a client would have given up.
    pub(in crate::sim) fn call(
        &mut self,
        node: NodeId,
        request: Request,
    ) -> Option<Result<Reply, Refusal>> {
        let (sent, until_us) = (self.send_request(node, request), self.now_us + PATIENCE_US);
        loop {
            let (number, result) = self.next_answer(until_us)?;
            if number == sent {
                return Some(result);
            }
            self.answered(number, result);
        }
    }

    /// Like [`World::run_until`], but stops at the first answer to a client and returns it.
    pub(in crate::sim) fn next_answer(
        &mut self,
        until_us: u64,
    ) -> Option<(u64, Result<Reply, Refusal>)> {
        while let Some(Reverse((at, number))) = self.queue.peek().copied()
            && at <= until_us
        {
            self.queue.pop();
            self.now_us = at;
            match self.todos.remove(&number) {
                Some(Scheduled::Answer(request, result)) => return Some((request, *result)),
                Some(todo) => self.happen(todo),
                None => {}
            }
        }
        self.now_us = until_us;
        None
    }
}
