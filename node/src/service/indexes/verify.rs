//! Verifies an index. Each call checks one page on one node, and the page token leads through all steps:
//!
//! 1. Every node compares its entries with its rows.
//! 2. If the index is unique or has fields from values, one node scans the values of the keyspace, and of each part (`verify/values.rs`).
//!
//! `verify/cursors.rs` keeps the position within a step.

mod cursors;
pub(super) mod values;

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use hansa_consistency::index::IndexId;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::time::{Instant, timeout_at};

use self::cursors::Positions;
use self::values::{ScanPosition, retain_samples};
use super::catalog::with_parts;
use super::progress::{Holders, holders};
use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::base::reports::UNREACHABLE;
use crate::wire;

/// The rows or entries in one page. Each can cost a read from the disk, and a page must end well within the default deadline.
const PAGE_RECORDS: usize = 1000;

/// The positions of the verifications on this node.
#[derive(Default)]
pub(super) struct Cursors {
    entries: Positions<Bytes>,
    values: Positions<ScanPosition>,
}

/// The work of one node in one keyspace or part. Steps run in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    Entries(NodeId, KeyspaceId),
    Values(KeyspaceId, NodeId),
}

impl Step {
    fn place(self) -> (NodeId, KeyspaceId) {
        match self {
            Step::Entries(node, keyspace) | Step::Values(keyspace, node) => (node, keyspace),
        }
    }

    fn scans_values(self) -> bool {
        matches!(self, Step::Values(..))
    }
}

/// Encodes a page token: the index number, the step's place, one more byte if the step scans values, and the handle.
fn encode_token(number: u32, step: Step, handle: &[u8]) -> Bytes {
    let (node, keyspace) = step.place();
    let mut token = Vec::new();
    token.put_u32(number);
    token.put_u16(node.0);
    token.put_u16(keyspace.0);
    if step.scans_values() {
        token.put_u8(0);
    }
    token.put_slice(handle);
    token.into()
}

fn decode_token(number: u32, mut token: Bytes) -> Option<(Step, Bytes)> {
    if token.is_empty() {
        return Some((Step::Entries(NodeId(0), KeyspaceId(0)), token));
    }
    if ![8, 9, 16, 17].contains(&token.len()) || token.get_u32() != number {
        return None;
    }
    let (node, keyspace) = (NodeId(token.get_u16()), KeyspaceId(token.get_u16()));
    Some(match token.len() {
        0 | 8 => (Step::Entries(node, keyspace), token),
        _ => (Step::Values(keyspace, node), token.slice(1..)),
    })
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

impl Service {
    /// Checks the page that the request's token selects.
    pub(super) async fn verify_index(
        &self,
        principal: &Principal,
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
        let mut steps = self.verification_steps(id, number, request.json_only, start);
        steps.retain(|it| *it >= start);
        let step = match steps.first() {
            None if request.page_token.is_empty() => return Ok(v1::IndexesReply::default()),
            Some(&step) if step == start || !start.scans_values() => step,
            // The token's node may have left since the previous page.
            _ => return Err(Failure::page_token()),
        };
        let (node, keyspace) = step.place();
        let left = deadline.saturating_duration_since(Instant::now());
        let page = v1::PeerVerifyIndexRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            keyspace: keyspace.0.into(),
            index: number,
            from: if step == start { handle } else { Bytes::new() },
            values: step.scans_values(),
            json_only: request.json_only,
            deadline_ms: left.as_millis() as u32,
        };
        let index = IndexId { keyspace, number };
        let page = timeout_at(deadline, self.verify_index_on(node, index, page)).await;
        let page = page.unwrap_or_else(|_| unchecked(Reason::DeadlineExceeded.name()));
        let mut verification = v1::IndexVerification {
            node: names.node_name(node).to_owned(),
            region: names.region_name(names.region_of(node)).to_owned(),
            ..page.verification.unwrap_or_default()
        };
        if verification.error == Failure::page_token().reason {
            return Err(Failure::page_token());
        }
        retain_samples(&mut verification, |key| {
            self.shows(principal, names.keyspace_name(keyspace), key)
        });
        let next = match page.next.is_empty() {
            true => steps.get(1),
            false => Some(&step),
        };
        Ok(v1::IndexesReply {
            verification: Some(verification),
            next_page_token: next.map_or(Bytes::new(), |it| encode_token(number, *it, &page.next)),
            ..v1::IndexesReply::default()
        })
    }

    /// All steps of a verification, in their order. A scan stays on the node that the step `current` names.
    fn verification_steps(
        &self,
        id: KeyspaceId,
        number: u32,
        json_only: bool,
        current: Step,
    ) -> Vec<Step> {
        let (names, applied) = (self.names(), self.applied_catalog());
        let (all, mut steps) = (holders(&names, id), Vec::new());
        if !json_only {
            for (node, held) in &all {
                steps.extend(held.keys().map(|it| Step::Entries(*node, *it)));
            }
        }
        let definition = applied.catalog.definitions().find(|it| it.number == number);
        if definition.is_some_and(|it| it.reads_values() || it.unique.is_some()) {
            for keyspace in with_parts(&names, id) {
                let scanner = self.scanner(&all, keyspace, current);
                steps.extend(scanner.map(|it| Step::Values(keyspace, it)));
            }
        }
        steps.sort_unstable();
        steps
    }

    /// Selects the node that scans the values. Only a node that holds the keyspace is certainly allowed to read it.
    fn scanner(&self, all: &Holders, keyspace: KeyspaceId, current: Step) -> Option<NodeId> {
        let holding = all.iter().filter(|it| it.1.contains_key(&keyspace));
        holding.map(|it| *it.0).min_by_key(|&node| {
            (
                current != Step::Values(keyspace, node),
                node != self.node,
                !self.is_peer_reachable(node),
            )
        })
    }

    fn is_peer_reachable(&self, node: NodeId) -> bool {
        let status = self.driver.status();
        let mut peers = status.peers.iter();
        peers.any(|it| it.node == node && it.reachable)
    }

    async fn verify_index_on(
        &self,
        node: NodeId,
        index: IndexId,
        page: v1::PeerVerifyIndexRequest,
    ) -> v1::PeerVerifyIndexReply {
        if node == self.node {
            return self.verify_index_page(index, page).await;
        }
        let is_reachable = self.is_peer_reachable(node);
        let Some(channel) = self.neighbours().get(node).filter(|_| is_reachable) else {
            return unchecked(UNREACHABLE);
        };
        let reply = PeerClient::new(channel).verify_index(page).await;
        reply.map_or_else(|_| unchecked(UNREACHABLE), tonic::Response::into_inner)
    }

    /// Checks one page on this node.
    pub(crate) async fn verify_index_page(
        &self,
        index: IndexId,
        page: v1::PeerVerifyIndexRequest,
    ) -> v1::PeerVerifyIndexReply {
        match page.values {
            true => Box::pin(self.verify_values(index, page)).await,
            false => self.verify_entries(index, page.from).await,
        }
    }

    async fn verify_entries(&self, index: IndexId, handle: Bytes) -> v1::PeerVerifyIndexReply {
        let cursors = &self.indexes.cursors.entries;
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

    async fn verify_values(
        &self,
        index: IndexId,
        page: v1::PeerVerifyIndexRequest,
    ) -> v1::PeerVerifyIndexReply {
        let cursors = &self.indexes.cursors.values;
        let Some(position) = cursors.resume(index, &page.from) else {
            return unchecked(Failure::page_token().reason);
        };
        let deadline = self.after(Duration::from_millis(page.deadline_ms.into()));
        let scanned = self.scan_values(index, position, page.json_only, deadline);
        let (mut verification, next) = match scanned.await {
            Ok(scanned) => scanned,
            Err(failure) => return unchecked(failure.reason),
        };
        // The keys of a restricted keyspace must not reach a node in another region.
        let names = self.names();
        let region = names.node(&page.node).map(|it| names.region_of(it));
        retain_samples(&mut verification, |key| {
            let need = Need::to(Verb::Get).of(index.keyspace, key);
            region.is_some_and(|it| need.barred_by(&names, [it, it]).is_none())
        });
        v1::PeerVerifyIndexReply {
            verification: Some(verification),
            next: next.map_or(Bytes::new(), |it| cursors.save(index, page.from, it)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_token_keeps_its_step_and_handle_and_belongs_to_one_index() {
        let (node, keyspace) = (NodeId(2), KeyspaceId(3));
        for step in [Step::Entries(node, keyspace), Step::Values(keyspace, node)] {
            for handle in [Bytes::new(), Bytes::from_static(b"12345678")] {
                let token = encode_token(7, step, &handle);
                assert_eq!(decode_token(8, token.clone()), None);
                assert_eq!(decode_token(7, token), Some((step, handle)));
            }
        }
    }
}
