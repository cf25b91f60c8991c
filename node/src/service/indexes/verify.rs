//! Compares the entries of an index with the rows. Each call checks one page on one node, and the page token leads through all nodes and
//! parts.
//!
//! The position within a node contains a row's key, which the caller may not be allowed to read, or which must stay in its region. The
//! node therefore keeps each position in memory, and gives out only a random *handle* for it.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::{Buf as _, BufMut as _, Bytes};
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::unstable::Reason;
use hansa_consistency::unstable::index::IndexId;
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::time::{Instant, timeout_at};

use super::progress::holders;
use crate::failure::Failure;
use crate::lock::lock;
use crate::service::Edge;
use crate::service::admin::UNREACHABLE;
use crate::wire;

/// The rows or entries in one page. Each can cost a read from the disk, and a page must end well within the default deadline.
const PAGE_RECORDS: usize = 1000;

/// The most positions that a node keeps. A verification in progress uses two of them.
const CURSORS_MAX: usize = 256;

/// The positions of the verifications on this node, oldest first.
#[derive(Default)]
pub(super) struct Cursors(Mutex<VecDeque<Cursor>>);

struct Cursor {
    handle: Bytes,
    /// The handle of the previous page. It stays valid until this one is used, so that a caller can repeat a page.
    previous: Bytes,
    index: IndexId,
    position: Bytes,
}

impl Cursors {
    /// The position of a handle. An empty handle stands for the first page.
    fn resume(&self, index: IndexId, handle: &Bytes) -> Option<Bytes> {
        if handle.is_empty() {
            return Some(Bytes::new());
        }
        let mut all = lock(&self.0);
        let is_wanted = |it: &&Cursor| it.handle == handle && it.index == index;
        let cursor = all.iter().find(is_wanted)?;
        let (previous, position) = (cursor.previous.clone(), cursor.position.clone());
        all.retain(|it| it.handle != previous);
        Some(position)
    }

    /// Stores the position that follows the page `previous`, and returns its handle.
    fn save(&self, index: IndexId, previous: Bytes, position: Bytes) -> Bytes {
        let handle = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
        let mut all = lock(&self.0);
        if all.len() == CURSORS_MAX {
            all.pop_front();
        }
        all.push_back(Cursor {
            handle: handle.clone(),
            previous,
            index,
            position,
        });
        handle
    }
}

/// The node and the keyspace or part that a page checks.
type Place = (NodeId, KeyspaceId);

/// Encodes a page token: the index number, the place and the handle.
fn encode_token(number: u32, (node, keyspace): Place, handle: &[u8]) -> Bytes {
    let mut token = Vec::new();
    token.put_u32(number);
    token.put_u16(node.0);
    token.put_u16(keyspace.0);
    token.put_slice(handle);
    token.into()
}

fn decode_token(number: u32, mut token: Bytes) -> Option<(Place, Bytes)> {
    if token.is_empty() {
        return Some(((NodeId(0), KeyspaceId(0)), token));
    }
    if ![8, 16].contains(&token.len()) || token.get_u32() != number {
        return None;
    }
    let place = (NodeId(token.get_u16()), KeyspaceId(token.get_u16()));
    Some((place, token))
}

/// The reply of a node that cannot continue.
fn unchecked(error: &str) -> v1::PeerVerifyIndexReply {
    v1::PeerVerifyIndexReply {
        verification: Some(v1::IndexVerification {
            error: error.to_owned(),
            ..v1::IndexVerification::default()
        }),
        next: Bytes::new(),
    }
}

impl Edge {
    /// Checks the page that the request's token selects.
    pub(super) async fn verify_index(
        &self,
        request: &v1::IndexesRequest,
        deadline: Instant,
    ) -> Result<v1::IndexesReply, Failure> {
        let names = self.names();
        let id = wire::target(&names, &request.keyspace)?.id;
        let Some(number) = self.index(id, &request.name).map(|it| it.id.number) else {
            self.check_catalog_is_newest()?;
            return Err(Failure::unknown_index(&request.keyspace, &request.name));
        };
        let (start, handle) =
            decode_token(number, request.page_token.clone()).ok_or_else(Failure::page_token)?;
        let places: Vec<Place> = holders(&names, id)
            .into_iter()
            .flat_map(|(node, held)| held.into_keys().map(move |it| (node, it)))
            .filter(|it| *it >= start)
            .collect();
        // The token's node may have left since the previous page.
        let Some(&place) = places.first() else {
            return Err(Failure::page_token());
        };
        let (node, keyspace) = place;
        let index = IndexId { keyspace, number };
        let handle = if place == start { handle } else { Bytes::new() };
        let page = timeout_at(deadline, self.verify_index_on(node, index, handle)).await;
        let page = page.unwrap_or_else(|_| unchecked(Reason::DeadlineExceeded.name()));
        let verification = v1::IndexVerification {
            node: names.node_name(node).to_owned(),
            region: names.region_name(names.region_of(node)).to_owned(),
            ..page.verification.unwrap_or_default()
        };
        if verification.error == Failure::page_token().reason {
            return Err(Failure::page_token());
        }
        let next = match page.next.is_empty() {
            true => places.get(1),
            false => Some(&place),
        };
        Ok(v1::IndexesReply {
            verification: Some(verification),
            next_page_token: next.map_or(Bytes::new(), |it| encode_token(number, *it, &page.next)),
            ..v1::IndexesReply::default()
        })
    }

    async fn verify_index_on(
        &self,
        node: NodeId,
        index: IndexId,
        handle: Bytes,
    ) -> v1::PeerVerifyIndexReply {
        if node == self.node {
            return self.verify_index_page(index, handle).await;
        }
        let status = self.driver.status();
        let is_reachable = status
            .peers
            .iter()
            .any(|it| it.node == node && it.reachable);
        let Some(channel) = self.neighbours().get(node).filter(|_| is_reachable) else {
            return unchecked(UNREACHABLE);
        };
        let names = self.names();
        let request = v1::PeerVerifyIndexRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            keyspace: index.keyspace.0.into(),
            index: index.number,
            from: handle,
        };
        let reply = PeerClient::new(channel).verify_index(request).await;
        reply.map_or_else(|_| unchecked(UNREACHABLE), tonic::Response::into_inner)
    }

    /// Checks one page in this node's store.
    pub(crate) async fn verify_index_page(
        &self,
        index: IndexId,
        handle: Bytes,
    ) -> v1::PeerVerifyIndexReply {
        let cursors = &self.indexes.cursors;
        let Some(from) = cursors.resume(index, &handle) else {
            return unchecked(Failure::page_token().reason);
        };
        match self.driver.verify_index(index, from, PAGE_RECORDS).await {
            Ok(page) => v1::PeerVerifyIndexReply {
                verification: Some(v1::IndexVerification {
                    rows: page.rows,
                    missing: page.missing,
                    entries: page.entries,
                    stale: page.stale,
                    ..v1::IndexVerification::default()
                }),
                next: (page.next).map_or(Bytes::new(), |it| cursors.save(index, handle, it)),
            },
            Err(refusal) => unchecked(refusal.reason.name()),
        }
    }
}
