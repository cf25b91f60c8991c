//! Checks that the token of a page covers the writes that explain what the page omits (I9).
//!
//! Suppose that a node has stored a value that belongs on a page, and later serves that page without the row. The value has then expired, or
//! a later write has replaced it. The token must cover that expiry or write, or another replica could show the value to the same session.
//! Unlike I4, this check needs no such second read.
//!
//! It skips a row after its first tombstone collection, and all rows once data may have been lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::request::{Receipt, Reply};

use super::Indexes;
use super::history::Call;
use super::query::{Page, Query};
use super::report::Count;
use crate::sim::node::Node;
use crate::sim::world::World;

/// The values that each node has stored in each row, oldest first.
#[derive(Debug, Default)]
pub(super) struct StoredValues(BTreeMap<(NodeId, Row), Vec<StoredValue>>);

#[derive(Debug)]
struct StoredValue {
    etag: Bytes,
    value: Bytes,
    /// The node's life, because a crash can undo a write.
    life: u64,
    at_us: u64,
}

impl StoredValues {
    pub(super) fn note_step(&mut self, node: &Node, now_us: u64) {
        for write in node.written.iter().filter(|it| it.family == Family::Data) {
            if let Some(row) = Row::from_bytes(write.key.clone())
                && let Some(Ok(record)) = write.value.as_ref().map(Record::from_record)
                && let Some(value) = record.state.bytes()
            {
                self.0.entry((node.id, row)).or_default().push(StoredValue {
                    etag: record.state.etag(),
                    value: value.clone(),
                    life: node.life,
                    at_us: now_us,
                });
            }
        }
    }
}

impl Indexes {
    pub(super) fn check_omissions(
        &mut self,
        world: &World,
        call: &Call,
        (query, page): (&Query, &Page),
        reply: &Reply,
    ) {
        let (history, oracle) = (&self.history, &self.oracle);
        let is_intact = history.losses_us.is_empty() && history.abandoned_us.is_none();
        // During rebalancing, a node can have left a shard since it stored the value.
        if !is_intact || world.profile.move_us != 0 {
            return;
        }
        let servers = possible_servers(call, query, &reply.receipt);
        let is_checked = |row: &&Row| {
            page.rows.iter().all(|it| it.row != **row) && !history.collected_us.contains_key(row)
        };
        for row in oracle.rows.iter().filter(is_checked) {
            let hidden_at = |server: &NodeId| {
                let life = world.nodes.get(server)?.life;
                let belongs = |it: &&StoredValue| {
                    let position = query.position(oracle, row, &it.value, page.next.as_ref());
                    it.life == life && it.at_us < call.start_us && position.is_some()
                };
                let stored = self.stored_values.0.get(&(*server, row.clone()))?;
                stored.iter().rfind(belongs)
            };
            // The row may have been read on the server that lags the most.
            let hidden = servers.iter().map(hidden_at);
            let Some(Some(hidden)) = hidden.min_by_key(|it| it.map(|value| &value.etag)) else {
                continue;
            };
            self.counts.add(Count::OmissionCovered);
            let covered = world.replies.covered_version(row, &reply.context);
            if covered.as_ref().is_none_or(|it| *it <= hidden.etag) {
                self.violations.push(format!(
                    "I9: {row:?} is omitted after {hidden:?}, but the token covers only version {covered:?}\n{call:?}\n{query:?}\n{reply:?}"
                ));
            }
        }
    }
}

/// The nodes that may have read a row for a page. If a part of an index query was forwarded, the receipt does not name that part's shards.
fn possible_servers(call: &Call, query: &Query, receipt: &Receipt) -> Vec<NodeId> {
    match receipt.forwarded_to {
        Some(_) if query.is_indexed() => receipt.replicas.clone(),
        server => vec![server.unwrap_or(call.node)],
    }
}
