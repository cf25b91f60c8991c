//! Keeps a write from passing its session's dependency on a lost node to other sessions.
//!
//! A write stores its session token as its *dependencies*, and every session that reads the write inherits them. Some requests do not wait
//! for their token. If such a token covers a write that only lost nodes have, storing it would block all readers until those nodes return.
//!
//! A request that does not wait therefore *withholds* the part of its token that an unreachable node may not have replicated. It is
//! served as if its session had not seen that part, and only the reply to its own client gets the part back. An eventual or regional
//! write promises no order to other sessions, so it does not wait for a failure to be noticed either.
//! `docs/internals/decisions/0063-writes-withhold-lost-dependencies.md` gives the reasons.

use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, ShardId};
use crate::limits::TOKEN_NODE_KEPT_MS;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::pending::{Job, JobId};
use crate::replica::replies::context_of;
use crate::request::{Command, Level, Refusal, Reply, Request};
use crate::session::Context;

/// Whether a request follows the rules of level `strong` for its token. That includes the local reads of a transaction.
pub(super) fn waits_as_strong(request: &Request) -> bool {
    request.level == Level::Strong || matches!(request.command, Command::Intent(..))
}

impl Job {
    /// Puts the withheld part back into the request's token.
    pub(crate) fn restore_token(&mut self) {
        if let Some(token) = self.whole_token.take() {
            self.request.context = *token;
        }
    }

    /// Adds the withheld part to the token of the job's result. A transaction's step is exempt, because all members of a group get the
    /// tokens of its steps. The coordinator adds each member's own token instead.
    pub(crate) fn return_token(&mut self, result: &mut Result<Reply, Refusal>) {
        let has_token = result.is_ok() || !context_of(result).is_empty();
        if let Some(token) = &self.whole_token
            && has_token
            && !matches!(self.request.command, Command::Intent(..))
        {
            context_of(result).join(token);
        }
        self.restore_token();
    }
}

impl Replica {
    /// Withholds part of the token of a write, or of a transaction's step, that is about to be served here.
    pub(crate) fn withhold_lost_dependencies(&mut self, now: Duration, id: JobId) {
        let job = self
            .jobs
            .get(&id)
            .filter(|it| self.may_withhold(&it.request));
        let kept = job.and_then(|it| self.without_lost_writes(now, &it.request));
        if let (Some(kept), Some(job)) = (kept, self.jobs.get_mut(&id)) {
            let token = std::mem::replace(&mut job.request.context, kept);
            job.whole_token = Some(Box::new(token));
        }
    }

    fn may_withhold(&self, request: &Request) -> bool {
        let shard = request.command.shard();
        let skips_token = match waits_as_strong(request) {
            true => self.barriers.is_strong_only(shard.keyspace) || self.is_regional(shard),
            false => request.level == Level::Eventual,
        };
        let is_shared =
            !request.command.is_read() || matches!(request.command, Command::Intent(..));
        skips_token && is_shared
    }

    /// Limits the times of the nodes that may be lost in a request's token. Returns `None` if that changes nothing.
    fn without_lost_writes(&self, now: Duration, request: &Request) -> Option<Context> {
        let (shard, token) = (request.command.shard(), &request.context);
        let promises_order = waits_as_strong(request) && !self.is_regional(shard);
        let may_be_lost = |node: NodeId, peer: &Peer| {
            let is_unheard = || token.of_node(peer.region, node) > peer.heard_until;
            !peer.reachable(now)
                || (!promises_order && peer.region != self.me.region && is_unheard())
        };
        let mut limits = Context::new();
        for (region, newest) in token.iter() {
            let nodes = self
                .topology
                .regions
                .get(&region)
                .map_or(&[][..], Vec::as_slice);
            let limit = |node: &NodeId| {
                let peer = self.peers.get(node).filter(|it| may_be_lost(*node, it))?;
                Some((*node, self.replicated_by_lost(shard, *node, peer)))
            };
            let lost: Vec<(NodeId, Hlc)> = nodes.iter().filter_map(limit).collect();
            let times = lost
                .iter()
                .map(|it| it.1)
                .filter(|_| lost.len() == nodes.len());
            match self.names_nodes() {
                true => limits.set_region(region, times.max().unwrap_or(newest), lost),
                false => limits.raise(region, times.min().unwrap_or(newest)),
            }
        }
        (!limits.covers(token)).then(|| {
            let mut kept = token.combined(&limits, |_, seen, limit| seen.min(limit));
            kept.mark_weak(token.weak_until());
            // The write must still get a later timestamp than everything that its session has seen.
            kept.pass(token.newest());
            kept
        })
    }

    /// For a lost node, the time up to which all other nodes have almost certainly received its closed timestamp. This node's own
    /// knowledge is not enough, because it may have received a later heartbeat than the others.
    fn replicated_by_lost(&self, shard: ShardId, node: NodeId, peer: &Peer) -> Hlc {
        let closed = self
            .closed_timestamp(shard, node)
            .max(peer.known_everywhere());
        Hlc::from_ms(closed.ms().saturating_sub(TOKEN_NODE_KEPT_MS))
    }
}
