//! Forwards writes and strong requests from a replica whose region cannot commit them.
//!
//! A region is *intact* for a shard if a majority of its replicas is reachable. A replica in any other region forwards these requests to
//! the nearest intact region, like a node that holds no replica (`waiting.rs`). If there is no such region, it serves them as usual: a
//! write waits for the majority, and a strong request fails.
//!
//! Only the replicas that may serve a request are candidates. The request therefore stays in its keyspace's regions, and a request at level
//! `regional` stays in its own region.

use std::time::Duration;

use crate::key::{NodeId, ShardId};
use crate::mutants::Mutant;
use crate::quorum::majority;
use crate::request::{Level, Request};

use crate::replica::Replica;
use crate::replica::pending::{Job, JobId, JobStage};

/// Whether a request may append a log entry, which a majority of the serving region must store.
pub(super) fn needs_intact_region(request: &Request) -> bool {
    request.level == Level::Strong || !request.command.is_read()
}

impl Replica {
    /// Whether a majority of these replicas of one region can store log entries, as far as this node knows.
    pub(super) fn is_region_intact(&self, now: Duration, replicas: &[NodeId]) -> bool {
        self.is_intact_without(now, replicas, &[])
    }

    /// Whether a region is intact even if the `excluded` replicas store nothing.
    pub(super) fn is_intact_without(
        &self,
        now: Duration,
        replicas: &[NodeId],
        excluded: &[NodeId],
    ) -> bool {
        let counts = |it: &&NodeId| !excluded.contains(it) && self.stores_entries(now, **it);
        replicas.iter().filter(counts).count() >= majority(replicas.len())
    }

    /// The replicas in intact regions to which a request for a shard may be forwarded.
    pub(crate) fn intact_servers(
        &self,
        now: Duration,
        request: &Request,
        shard: ShardId,
    ) -> Vec<NodeId> {
        self.servers_without(now, request, shard, &[])
    }

    /// Like [`Replica::intact_servers`], but the `excluded` replicas are not candidates, and do not count toward a majority.
    pub(super) fn servers_without(
        &self,
        now: Duration,
        request: &Request,
        shard: ShardId,
        excluded: &[NodeId],
    ) -> Vec<NodeId> {
        let placement = self.placement_of(shard);
        let regions = self.role_for(request)(&placement).regions().values();
        let nodes = regions
            .filter(|it| self.is_intact_without(now, it, excluded))
            .flatten()
            .filter(|it| !excluded.contains(it));
        let usable = nodes.filter(|it| self.serves_others(now, **it).is_some());
        usable.copied().collect()
    }

    /// The replica in another region that should serve a job, if this replica's own region cannot commit it.
    pub(crate) fn failover_target(&self, now: Duration, id: JobId) -> Option<NodeId> {
        let job = self.jobs.get(&id)?;
        let shard = job.request.command.shard();
        if !needs_intact_region(&job.request)
            || self.region_reachable(now, shard)
            || !self.may_fail_over(now, job, shard)
        {
            return None;
        }
        let servers = self.servers_without(now, &job.request, shard, &job.full_replicas);
        let distant = servers
            .into_iter()
            .filter(|it| !self.is_near(*it) && !job.cut_off_replicas.contains(it));
        distant.min_by_key(|it| self.serves_others(now, *it))
    }

    fn may_fail_over(&self, now: Duration, job: &Job, shard: ShardId) -> bool {
        let request = &job.request;
        let is_useful = match request.level {
            Level::Strong => self.voters_reachable(now, shard),
            Level::Eventual | Level::Session => !self.may_reconnect(now, shard),
        };
        is_useful
            && job.may_forward
            && job.stage != JobStage::Begun
            && self.is_new_request(request)
            && !self.is_about_to_leave(self.me.node)
            && !self.rules.broken(Mutant::MinorityDoesNotForward)
    }

    /// Whether the link to a replica in this region has only just broken. A write then waits for it, so that the client's next local read
    /// still finds the write.
    pub(super) fn may_reconnect(&self, now: Duration, shard: ShardId) -> bool {
        let neighbours = self.neighbours(shard);
        let mut peers = neighbours.iter().filter_map(|it| self.peers.get(it));
        peers.any(|it| !it.up && !it.is_gone(now))
    }
}
