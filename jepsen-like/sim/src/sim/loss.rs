//! Adjusts a history for the writes that a destroyed disk is allowed to lose.
//!
//! With one replica per region, a disk can lose acknowledged eventual and session writes that were not durable
//! elsewhere. Exactly those writes get an unknown outcome. Strong writes are never excused, because a quorum has them.
//!
//! At the crash, this module records the log entries that no other replica held durably. An entry counts as lost only
//! if no replica has it at the end, because it may have been in flight. An entry is matched to its write by the
//! timestamp in the reply or by the request ID. A write whose receipt names another region is not excused.
//!
//! A read is exempt from the session checks only if it may have shown a lost entry: it read the entry's key before the
//! crash, with a token that covers the entry.
//!
//! A loss is excused, but must not be silent. `loss/reports.rs` checks that sessions and change streams are notified.
//! `loss/renewals.rs` checks that a node reports a loss after an eviction only if it had one.

pub(super) mod renewals;
pub(super) mod reports;

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::key::{NodeId, RegionId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::record::{Change, Entry, RequestId};
use hansa_consistency::replica::Standing;
use hansa_consistency::session::Context;
use hansa_consistency::version::{Ballot, Dot};
use hansa_jepsen_check::history::{DISK_LOST, History, Level, Op, Record, Status};

use super::clients;
use super::disk::LostEntry;
use super::node::Node;
use super::several::key_of;

/// An entry that was durable on one disk only, until that disk lost it.
#[derive(Debug)]
struct Lost {
    stored: LostEntry,
    node: NodeId,
    region: RegionId,
    hlc: Hlc,
    request: Option<RequestId>,
    /// Its eventual and session writes.
    changes: Vec<Change>,
    /// When the entry was lost, in nanoseconds of run time.
    at_ns: u64,
    detection: Detection,
}

/// Whether a node noticed a loss before it voted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detection {
    /// The node has not finished its startup check.
    Pending,
    Detected,
    /// The disk went back to a state that neither the sequence file nor the responding peers could tell from the latest state.
    Missed,
}

/// The tracker of lost log entries.
#[derive(Debug, Default)]
pub struct Losses {
    lost: Vec<Lost>,
    /// The nodes with a loss whose detection is pending.
    starting: BTreeSet<NodeId>,
    /// The session context in the reply to each history line.
    told: BTreeMap<usize, Context>,
}

impl Losses {
    /// Records the session context in the reply to a history line.
    pub fn told(&mut self, line: usize, context: Context) {
        self.told.insert(line, context);
    }

    /// Records that a node's disk lost entries at `at_ns`. Another node's copy of an entry counts only if that node `keeps`
    /// the shard.
    pub fn struck(
        &mut self,
        (nodes, keeps): (&BTreeMap<NodeId, Node>, impl Fn(NodeId, ShardId) -> bool),
        id: NodeId,
        entries: Vec<LostEntry>,
        at_ns: u64,
    ) {
        let Some(node) = nodes.get(&id) else { return };
        for stored in entries {
            let Some((shard, origin, _)) = layout::entry_of(&stored.key) else {
                continue;
            };
            let mut others = nodes
                .values()
                .filter(|it| it.id != id && keeps(it.id, shard));
            if origin.node != id || others.any(|other| other.disk.holds(&stored, true)) {
                continue;
            }
            let Ok(entry) = Entry::from_record(&stored.record) else {
                continue;
            };
            let eventual = entry.changes.into_iter();
            let eventual = eventual.filter(|change| change.chosen == Ballot::ZERO);
            self.lost.push(Lost {
                stored,
                node: id,
                region: node.region,
                hlc: entry.hlc,
                request: entry.request,
                changes: eventual.collect(),
                at_ns,
                detection: Detection::Pending,
            });
            self.starting.insert(id);
        }
    }

    /// Records the result of a node's first startup check after a loss. Call this after each step of the node.
    pub(super) fn observe(&mut self, node: &Node, now_us: u64) {
        let replica = node.replica.as_ref();
        let Some(replica) = replica.filter(|_| self.starting.contains(&node.id)) else {
            return;
        };
        let detection = match replica.status(node.now(now_us)).standing {
            Standing::Asking { .. } => return,
            Standing::Voting => Detection::Missed,
            Standing::Lost => Detection::Detected,
        };
        self.starting.remove(&node.id);
        for lost in &mut self.lost {
            if lost.node == node.id && lost.detection == Detection::Pending {
                lost.detection = detection;
            }
        }
    }

    /// Marks the lost writes as having an unknown outcome, and removes the reads that may have shown them from their sessions.
    pub fn forgive(&self, nodes: &BTreeMap<NodeId, Node>, history: &mut History) {
        let held = |lost: &&Lost| nodes.values().any(|n| n.disk.holds(&lost.stored, false));
        for lost in self.lost.iter().filter(|lost| !held(lost)) {
            for (line, record) in history.records.iter_mut().enumerate() {
                let judged = record.op.is_client() && record.status == Status::Ok;
                if !judged || record.level == Some(Level::Strong) {
                    continue;
                }
                let seen = self.told.get(&line).map(|context| context.get(lost.region));
                if record.op.is_write() && record.held_alone() && lost.made_by(record, seen) {
                    record.status = Status::Info;
                    record.error = Some(DISK_LOST.into());
                } else if !record.op.is_write() && lost.may_show(record, seen) {
                    record.session = None;
                }
            }
        }
    }

    /// Returns whether this entry was lost.
    #[must_use]
    pub fn has(&self, shard: ShardId, dot: Dot) -> bool {
        let key = layout::entry(shard, dot.origin, dot.seq);
        self.lost.iter().any(|it| it.stored.key == key)
    }

    /// Adjusts a history for entries that were missing only until their node had `merged` them. See
    /// [`late_writes`](super::late_writes).
    pub fn excuse_absence(
        &self,
        replies: &Losses,
        merged: &[(NodeId, u64)],
        history: &mut History,
    ) {
        for lost in &self.lost {
            let back = merged
                .iter()
                .find(|it| it.0 == lost.node && it.1 >= lost.at_ns);
            let back_ns = back.map_or(u64::MAX, |it| it.1);
            let keys: Vec<String> = lost.keys().collect();
            for (line, record) in history.records.iter_mut().enumerate() {
                if record.level == Some(Level::Strong) || !keys.iter().any(|it| record.tells_of(it))
                {
                    continue;
                }
                let seen = replies.told.get(&line).map(|it| it.get(lost.region));
                let rests_on_it = match record.op.is_write() {
                    true => lost.made_by(record, seen),
                    false => lost.may_show(record, seen),
                };
                if rests_on_it {
                    record.session = None;
                }
                let Some(receipt) = &mut record.receipt else {
                    continue;
                };
                let stale_ms = receipt["staleness_ms"].as_u64().unwrap_or(u64::MAX);
                let fresh_ns = record
                    .invoke_ns
                    .saturating_sub(stale_ms.saturating_mul(1_000_000));
                if record.complete_ns >= Some(lost.at_ns) && fresh_ns <= back_ns {
                    receipt["staleness_ms"].take();
                    if record.op == Op::Page && keys.len() > 1 {
                        (record.status, record.value) = (Status::Fail, None);
                        record.error = Some("MERGING".into());
                    }
                }
            }
        }
    }
}

impl Lost {
    /// The keys of its rows, as histories name them.
    fn keys(&self) -> impl Iterator<Item = String> {
        self.changes.iter().filter_map(|it| key_of(&it.row))
    }

    /// Returns whether the entry belongs to an acknowledged write, given the clock value in the write's reply.
    fn made_by(&self, record: &Record, named: Option<Hlc>) -> bool {
        let requested = self.request.map(clients::id_text);
        let same = named == Some(self.hlc)
            || (requested.is_some() && requested.as_ref() == record.request_id.as_ref());
        let is_written = |it: &Change| clients::is_written_by(record)(&it.row);
        same && self.changes.iter().any(is_written)
    }

    /// Whether a read may have shown the entry, given the clock that its reply covers.
    fn may_show(&self, record: &Record, covered: Option<Hlc>) -> bool {
        let same = |key: String| record.tells_of(&key);
        record.invoke_ns <= self.at_ns && covered >= Some(self.hlc) && self.keys().any(same)
    }
}
