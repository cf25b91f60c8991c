//! The property `summaries`: every digest, total, minimum and list that the core derives agrees with the state that it summarizes.
//!
//! | Summary | When | Check |
//! | --- | --- | --- |
//! | The summaries in a replica's memory | After the first step of each process, then at growing intervals, and at the end | `consistency/src/replica/summaries.rs` recomputes them. |
//! | `shard digests` | At the same times, for one shard | The digest is the sum over the stored rows. |
//! | `row digests`, `altered rows` | For each new state of a row | Different states have different digests (`summaries/rows.rs`). |
//! | `heartbeat digests`, `exchange digests` | For a sample of the messages | Different log positions have different digests (`summaries/positions.rs`). |
//!
//! A recomputation that calls the same function cannot show that a digest ignores a part of its input. The last two checks can.

mod positions;
mod rows;

use std::collections::BTreeMap;

use hansa_consistency::effect::Effect;
use hansa_consistency::key::{NodeId, ShardId, is_index_entry};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::Family;
use hansa_consistency::replica::Replica;
use hansa_consistency::replica::inspection::{self, SummaryAudit};

use self::positions::PositionDigests;
use self::rows::RowDigests;
use super::disk::Disk;
use super::node::Node;
use super::stores::shards_under;

/// The shortest time between two audits of a process, in microseconds.
const AUDIT_US_MIN: u64 = 1_000_000;
/// The time between two audits is the age of the process divided by this number. A run ends with long waits in which little changes.
const AGE_PER_INTERVAL: u64 = 5;

/// The checks of one run.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    audit: SummaryAudit,
    violation: Option<String>,
    processes: BTreeMap<NodeId, Process>,
    rows: RowDigests,
    positions: PositionDigests,
    /// The number of audits so far, which selects the shard whose digest is checked.
    audits: usize,
}

/// A node's current process.
#[derive(Clone, Copy, Debug)]
struct Process {
    life: u64,
    started_us: u64,
    audit_due_us: u64,
    /// The store sequence after the last step.
    sequence: u64,
    /// The disk's count of silent changes at startup. `None` if the replica may not know all rows even without such changes.
    silent_changes: Option<u64>,
}

impl Process {
    fn new(node: &Node, replica: &Replica, now_us: u64) -> Process {
        // Repair can give a row to a replica that has no log of the shard yet. Startup does not search such a shard for tombstones.
        let has_no_logs = |shard: ShardId| {
            inspection::shard(replica, shard).is_some_and(|it| it.logged.is_empty())
        };
        let knows_rows = !shards_with_rows(&node.disk).into_iter().any(has_no_logs);
        Process {
            life: node.life,
            started_us: now_us,
            audit_due_us: now_us,
            sequence: u64::MAX,
            silent_changes: knows_rows.then_some(node.disk.silent_changes),
        }
    }
}

impl Summaries {
    /// Checks the rows that a step has written and the messages that have left at once. Audits the node if that is due.
    pub(super) fn after_step(
        &mut self,
        node: &Node,
        effects: &[Effect],
        rules: Rules,
        now_us: u64,
    ) {
        let Some(replica) = node.replica.as_ref().filter(|_| self.violation.is_none()) else {
            return;
        };
        let known = self.processes.get(&node.id).copied();
        let known = known.filter(|it| it.life == node.life);
        let mut process = known.unwrap_or_else(|| Process::new(node, replica, now_us));
        for write in &node.written {
            self.rows.check(write, rules, &mut self.audit);
        }
        // A step that writes can change log positions after it has computed a digest.
        if process.sequence == replica.store_sequence() {
            for effect in effects {
                self.positions
                    .check(replica, effect, now_us, &mut self.audit);
            }
        }
        process.sequence = replica.store_sequence();
        let is_due = now_us >= process.audit_due_us;
        if is_due {
            let age_us = now_us - process.started_us;
            process.audit_due_us = now_us + (age_us / AGE_PER_INTERVAL).max(AUDIT_US_MIN);
        }
        self.processes.insert(node.id, process);
        self.record_fault(node, now_us);
        if is_due {
            self.check_node(node, now_us);
        }
    }

    /// Recomputes the summaries of a running node.
    pub(super) fn check_node(&mut self, node: &Node, now_us: u64) {
        let (Some(replica), Some(process)) = (&node.replica, self.processes.get(&node.id)) else {
            return;
        };
        let disk = &node.disk;
        if disk.is_damaged() || disk.hides_pending {
            return;
        }
        let knows_rows = process.silent_changes == Some(disk.silent_changes);
        let audited = replica.audit_summaries(node.now(now_us), disk, knows_rows, &mut self.audit);
        if let Err(damage) = audited {
            self.audit.require("records", false, || damage.to_string());
        }
        self.audits += 1;
        let shards = shards_with_rows(disk);
        if let Some(index) = self.audits.checked_rem(shards.len()) {
            rows::check_shard_digest(disk, shards[index], &mut self.audit);
        }
        self.record_fault(node, now_us);
    }

    fn record_fault(&mut self, node: &Node, now_us: u64) {
        if let Some(fault) = self.audit.take_fault() {
            let text = format!("node {} at {} ms: {fault}", node.id.0, now_us / 1000);
            self.violation.get_or_insert(text);
        }
    }

    /// The first violation.
    pub(super) fn violation(&self) -> Option<String> {
        self.violation.clone()
    }

    /// The number of comparisons of each summary.
    pub(super) fn comparisons(&self) -> BTreeMap<&'static str, u64> {
        self.audit.comparisons().clone()
    }
}

fn shards_with_rows(disk: &Disk) -> Vec<ShardId> {
    let shards = shards_under(disk, Family::Data, &[]).into_iter();
    shards.filter(|it| !is_index_entry(&it.prefix())).collect()
}
