//! The puts of a batch write that share one log entry. Each put has its own request ID.
//!
//! If a node declines to share the entry, the client gives up. The separate puts that would follow are ordinary writes.

use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::inspection::{self, is_accepted_elsewhere};
use hansa_consistency::request::{Answer, Refusal, Reply, Request};
use hansa_consistency::topology::Topology;
use hansa_consistency::version::Stamp;

use crate::sim::node::Node;
use crate::sim::world::World;

/// The distance between the sessions of a batch's puts. The sessions of different clients are closer together.
const SESSION_STEP: u64 = 1 << 16;

/// Turns an atomic write of puts to ascending rows into a batch.
pub(super) fn share_entry(request: &mut Request) {
    let first = request.request_id.map_or(0, |it| it.session);
    let positions = 0..request.command.parts().len() as u64;
    request.item_sessions = positions.map(|it| first + it * SESSION_STEP).collect();
}

/// The request ID of each put. The result is empty unless the request is a batch with an ID.
pub(super) fn request_ids(request: &Request) -> Vec<RequestId> {
    let id_of = |session: &u64| {
        let session = *session;
        request.request_id.map(|id| RequestId { session, ..id })
    };
    request.item_sessions.iter().filter_map(id_of).collect()
}

/// The timestamp in the etag of each put. The result is empty unless the write is an acknowledged batch.
pub(super) fn timestamps(result: &Result<Reply, Refusal>) -> Vec<Hlc> {
    let Ok(Answer::Page { rows, .. }) = result.as_ref().map(|it| &it.answer) else {
        return Vec::new();
    };
    let versions = rows.iter().map(|it| Stamp::version_and_time(&it.etag));
    versions.map(|it| it.unwrap_or_default().1).collect()
}

/// The other writers of a shard in a node's region, according to the configuration that this node knows. Nodes learn of a rebalancing stage
/// at different times, so the newest configuration does not show whether the node could share an entry.
#[derive(PartialEq, Eq)]
pub(super) struct Neighbors {
    shard: ShardId,
    nodes: Vec<NodeId>,
    /// The node's configuration version, which only increases within one `life`.
    version: u64,
    life: u64,
}

impl Neighbors {
    /// Returns `None` if the node is down, does not serve the shard, or is the shard's sole writer in its region.
    pub(super) fn of(node: &Node, shard: ShardId) -> Option<Neighbors> {
        let replica = node.replica.as_ref()?;
        let near = |it: &Topology| it.replicas(shard).remove(&node.region).unwrap_or_default();
        let target = near(inspection::topology(replica));
        let known = replica.configuration();
        let under_way = known.and_then(|it| it.moves.under_way.as_ref());
        // The replicas that serve writes in the node's stage, and those that may do so in the previous or the next stage.
        let (mut nodes, others) = match under_way {
            Some(it) if it.stage == Stage::Learning => (near(&it.from), Vec::new()),
            Some(it) if it.stage == Stage::Joint => (near(&it.from), target),
            Some(it) => (target, near(&it.from)),
            None => (target, Vec::new()),
        };
        let serves = nodes.contains(&node.id);
        nodes.extend(others);
        nodes.retain(|it| *it != node.id);
        nodes.sort_unstable();
        nodes.dedup();
        (serves && !nodes.is_empty()).then_some(Neighbors {
            shard,
            nodes,
            version: known.map_or(0, |it| it.version),
            life: node.life,
        })
    }

    /// Describes the violation by a node that has acknowledged a batch, and had these neighbors when the batch was sent. If the node has
    /// restarted or learned another configuration since then, it may have been alone during the write.
    pub(super) fn find_violation(&self, node: &Node) -> Option<String> {
        let is_unchanged = Neighbors::of(node, self.shard)? == *self;
        is_unchanged.then(|| {
            format!(
                "puts share an entry although the writer has the neighbors {:?} in configuration {}",
                self.nodes, self.version
            )
        })
    }
}

/// The last put of a batch as a single write.
pub(super) fn last_put(request: Request) -> Option<Request> {
    Some(Request {
        command: request.command.parts().last()?.clone(),
        request_id: request_ids(&request).pop(),
        item_sessions: Vec::new(),
        ..request
    })
}

/// Describes a replica that would reject a repetition of a batch's first put, but apply a repetition of a later put.
///
/// A client cannot test this rule, because a replica may have restarted, copied rows instead of entries, or evicted IDs. It evicts the first
/// ID of an entry before the others.
pub(super) fn find_hidden_put(world: &World, ids: &[RequestId]) -> Option<String> {
    let (first, further) = ids.split_first()?;
    world.nodes.values().find_map(|node| {
        let replica = node
            .replica
            .as_ref()
            .filter(|it| is_accepted_elsewhere(it, *first))?;
        let hidden = further
            .iter()
            .find(|it| !is_accepted_elsewhere(replica, **it))?;
        Some(format!(
            "node {} knows {first:?}, but not {hidden:?} of the same entry",
            node.id.0
        ))
    })
}
