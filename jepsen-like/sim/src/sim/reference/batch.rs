//! The puts of a batch write that share one log entry. Each put has its own request ID.
//!
//! If a node declines to share the entry, the client gives up. The separate puts that would follow are ordinary writes.

use hansa_consistency::clock::Hlc;
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::inspection::is_accepted_elsewhere;
use hansa_consistency::unstable::{Answer, Refusal, Reply, Request};
use hansa_consistency::version::Stamp;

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

/// Describes an acknowledged batch whose shard has several replicas in every region, so that its writer had a neighbor. Runs with
/// rebalancing are not checked, because the replicas may have changed since the write.
pub(super) fn find_neighbors(world: &World, answer: &Answer) -> Option<String> {
    let Answer::Page { rows, .. } = answer else {
        return None;
    };
    let replicas = world.topology().replicas(rows.first()?.row.shard());
    let has_neighbors = world.profile.move_us == 0 && replicas.values().all(|it| it.len() > 1);
    has_neighbors.then(|| format!("puts share an entry in a shard with the replicas {replicas:?}"))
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
