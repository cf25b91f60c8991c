//! The reads of index queries and scans that the core cannot predict.
//!
//! - An index query or a strong scan continues in the steps of unrelated events: after a wait for a session or a staleness bound, after a
//!   part has failed, and with each further group of strong reads. A listing's own request, the messages about its range and index passes
//!   are not such events, so their steps are checked. The exception is a report in a round that has an obstacle, which can fail a part.
//! - A strong index query sends a shard to another region if its own region lacks a majority of that shard's replicas. The page of the
//!   remaining local shards then has other rows.
//! - The end of a page depends on the rows that have expired, and only the step knows the time at which it evaluates expiry. A message
//!   can advance that time, so a forwarded index query is excused if a row expires between the times of its prediction and its message.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyRange, KeyspaceId};
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::replica::Replica;
use hansa_consistency::request::{Command, Level, Request};

use crate::sim::disk::Disk;
use crate::sim::world::PATIENCE_US;

/// The listings of one node.
#[derive(Debug, Default)]
pub(super) struct Listings {
    /// For each keyspace, a time after the deadlines of its index queries and strong scans. A part can outlive the reply to its query.
    open_until: BTreeMap<KeyspaceId, Duration>,
    /// The rounds in which a voter has reported an obstacle.
    obstructed_rounds: BTreeSet<u64>,
    /// Whether the current step may continue such a request.
    may_continue: bool,
    /// The range of the scan that the current step starts.
    scanned: Option<KeyRange>,
    /// The keyspace of the index query that the current step has received, and the times by which its message advances the clock.
    overtaken: Option<(KeyspaceId, RangeInclusive<Hlc>)>,
}

/// Whether another node of the replica's region cannot store its entries.
fn misses_neighbor(replica: &Replica, now: Now) -> bool {
    let status = replica.status(now);
    let mut neighbors = status.peers.iter().filter(|it| it.region == status.region);
    neighbors.any(|it| !it.reachable || it.clock_disputed || it.lost)
}

impl Listings {
    pub(super) fn begin_step(&mut self, replica: &Replica, now: Now, event: &Event) {
        self.open_until.retain(|_, until| now.monotonic <= *until);
        (self.may_continue, self.scanned, self.overtaken) = (true, None, None);
        match event {
            Event::Request { request, .. } => {
                self.begin_request(now, request);
                self.may_continue |= request.level == Level::Strong
                    && matches!(request.command, Command::QueryIndex(_))
                    && misses_neighbor(replica, now);
            }
            Event::Received(envelope) => self.begin_message(replica, now, envelope),
            _ => self.may_continue = !matches!(event, Event::Task(it) if it.name() == "index_task"),
        }
    }

    fn begin_message(&mut self, replica: &Replica, now: Now, envelope: &Envelope) {
        match &envelope.message {
            Message::Relayed(envelope) => self.begin_message(replica, now, envelope),
            Message::Forward { request, .. } => {
                self.begin_request(now, request);
                if let Command::QueryIndex(query) = &request.command {
                    let times = replica.status(now).hlc..=envelope.hlc;
                    self.overtaken = Some((query.index.keyspace, times));
                }
            }
            Message::ReadRange(_) => self.may_continue = false,
            Message::RangeReport(report) => {
                if report.obstacle.is_some() {
                    self.obstructed_rounds.insert(report.round);
                }
                self.may_continue = self.obstructed_rounds.contains(&report.round);
            }
            _ => {}
        }
    }

    fn begin_request(&mut self, now: Now, request: &Request) {
        match &request.command {
            Command::Scan(scan) => self.scanned = Some(scan.range.clone()),
            Command::QueryIndex(_) => {}
            _ => return,
        }
        self.may_continue = false;
        if self.scanned.is_none() || request.level == Level::Strong {
            let until = now.monotonic + Duration::from_micros(PATIENCE_US);
            self.open_until
                .insert(request.command.shard().keyspace, until);
        }
    }

    /// Whether the current step may read this record without a prediction.
    pub(super) fn excuses(&self, disk: &Disk, family: Family, key: &[u8]) -> bool {
        let is_in = |keyspace: &KeyspaceId| key.starts_with(&keyspace.0.to_be_bytes());
        let continues = self.may_continue && self.open_until.keys().any(is_in);
        let expiry =
            |it: &Bytes| Record::from_record(it).map_or(Hlc::ZERO, |it| it.state.expires_at());
        let has_expiry = |range: &KeyRange| {
            let mut records = disk.raw_data();
            records.any(|(key, it)| {
                range.start() <= key && key < range.end() && expiry(it) != Hlc::ZERO
            })
        };
        let has_expired = |(keyspace, times): &(KeyspaceId, RangeInclusive<Hlc>)| {
            is_in(keyspace) && disk.raw_data().any(|it| times.contains(&expiry(it.1)))
        };
        matches!(family, Family::Data | Family::Slot)
            && (continues
                || self.scanned.as_ref().is_some_and(has_expiry)
                || self.overtaken.as_ref().is_some_and(has_expired))
    }
}
