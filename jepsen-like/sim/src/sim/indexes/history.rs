//! The record of a run: the requests and replies of its clients, the versions in the logs, and the events that excuse an anomaly.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::record::{Entry, Record};
use hansa_consistency::request::Level;

use super::query::{Page, Query};
use crate::sim::node::Node;

/// The circumstances of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) node: NodeId,
    pub(super) level: Level,
    pub(super) max_staleness: Option<Duration>,
    /// The session whose token the request has.
    pub(super) session: Option<u64>,
    pub(super) start_us: u64,
    /// Equal to the start until the reply arrives.
    pub(super) end_us: u64,
}

/// A put or a delete.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) call: Call,
    pub(super) row: Row,
    pub(super) value: Option<Bytes>,
    pub(super) expires: bool,
    /// The version, once the write is acknowledged.
    pub(super) etag: Option<Bytes>,
    /// Whether an error has said that the write was not applied.
    pub(super) is_rejected: bool,
}

/// The contents of a successful reply. A version is an etag, and etags sort like their versions.
#[derive(Debug)]
pub(super) enum Observation {
    Write(Row, Bytes),
    Get(Row, Bytes),
    /// A completed clear counts as an empty page of its range.
    Page(Query, Page),
}

/// A version in a log entry.
#[derive(Debug)]
pub(super) struct LoggedVersion {
    pub(super) value: Option<Bytes>,
    pub(super) expires: bool,
    /// The time at which it was first logged.
    pub(super) at_us: u64,
}

/// The record of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    /// In the order of their replies.
    pub(super) observations: Vec<(Call, Observation)>,
    /// The logged versions of each row, by etag.
    pub(super) logged: BTreeMap<Row, BTreeMap<Bytes, LoggedVersion>>,
    /// The time at which a replica first retired or collected each row.
    pub(super) collected_us: BTreeMap<Row, u64>,
    /// The times at which a disk may have lost synced data.
    pub(super) losses_us: Vec<u64>,
    /// The time of the first request to evict a region or to force-remove a node.
    pub(super) abandoned_us: Option<u64>,
}

impl History {
    pub(super) fn note_step(&mut self, node: &Node, now_us: u64) {
        let entries = node.logged.iter().filter_map(|it| it.value.as_ref());
        for entry in entries.filter_map(|it| Entry::from_record(it).ok()) {
            for change in entry.changes {
                let versions = self.logged.entry(change.row).or_default();
                let version = LoggedVersion {
                    value: change.state.bytes().cloned(),
                    expires: change.state.expires_at() != Hlc::ZERO,
                    at_us: now_us,
                };
                versions.entry(change.state.etag()).or_insert(version);
            }
        }
        let retired = node.written.iter().filter_map(|write| {
            let record = Record::from_record(write.value.as_ref()?).ok()?;
            Row::from_bytes(write.key.clone()).filter(|_| record.retired)
        });
        for row in retired.chain(node.collected.iter().map(|it| it.0.clone())) {
            self.collected_us.entry(row).or_insert(now_us);
        }
    }
}
