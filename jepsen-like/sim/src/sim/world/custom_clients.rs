//! Lets a run supply its own clients instead of the profile's workload.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::request::{Refusal, Reply, Request};

use super::{CLIENT_US, Todo, World};

impl World {
    /// Sets the time to live of all keyspaces. Call it before the run starts.
    pub(in crate::sim) fn set_ttl(&mut self, ttl: Option<Duration>) {
        for keyspace in &mut Arc::make_mut(&mut self.topology).keyspaces {
            keyspace.ttl = ttl;
        }
        self.files = self.topology.clone();
    }

    /// Sends a request to a node, and returns the number that its answer will have.
    pub(in crate::sim) fn send_request(&mut self, node: NodeId, request: Request) -> u64 {
        self.next_op += 1;
        self.after(CLIENT_US, Todo::Ask(node, self.next_op, Box::new(request)));
        self.next_op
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
                Some(Todo::Answer(request, result)) => return Some((request, *result)),
                Some(todo) => self.happen(todo),
                None => {}
            }
        }
        self.now_us = until_us;
        None
    }
}
