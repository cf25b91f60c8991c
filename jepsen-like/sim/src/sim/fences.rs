//! Checks fencing numbers, and the values that failed compare-and-sets report.
//!
//! - F1: a strong write to a register has a fencing number above every number that was returned before the write began.
//! - F2: a strong read returns no number below those, and two different writes never share a number.
//! - F3: if a node would report a replica's row as the current value of a failed compare-and-set, the row has the version that
//!   failed the condition, or a strong write that had not completed before the compare-and-set began.
//!
//! A node can forward its read to any replica, so F3 is checked against all of them. Workloads move on to new keys, so a run
//! ends with strong writes to registers that were garbage-collected (`World::write_collected_rows`).

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::key::Row;
use hansa_consistency::register::fence::fence_of;
use hansa_jepsen_check::history::Record;

/// The replies that clients received for one register.
#[derive(Debug, Default)]
struct Register {
    /// The times at which the highest returned number rose, with the new number.
    highest: Vec<(u64, u64)>,
    /// The etag for each returned number.
    etags: BTreeMap<u64, Bytes>,
    /// When a strong reply first showed each etag.
    shown_ns: BTreeMap<Bytes, u64>,
}

/// The checker.
#[derive(Debug, Default)]
pub(super) struct Fences {
    registers: BTreeMap<Row, Register>,
    /// The final writes that have no reply yet: their rows and start times, by operation number.
    pub(super) final_writes: BTreeMap<u64, (Row, u64)>,
    /// The start of the first attempt of each request that may be retried, by request ID.
    first_attempts: BTreeMap<String, u64>,
    pub(super) violations: Vec<String>,
}

impl Fences {
    /// Records an attempt that may be retried under its request ID.
    pub(super) fn note_unknown_outcome(&mut self, attempt: &Record) {
        if let Some(id) = attempt.request_id.clone() {
            self.first_attempts.entry(id).or_insert(attempt.invoke_ns);
        }
    }

    /// When an operation began. A retry returns the outcome of an earlier attempt with the same request ID.
    pub(super) fn first_attempt_ns(&self, attempt: &Record) -> u64 {
        let id = attempt.request_id.as_ref();
        let first = id.and_then(|it| self.first_attempts.get(it));
        first.copied().unwrap_or(attempt.invoke_ns)
    }

    /// The rows for which a fencing number was returned.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.registers.keys()
    }

    /// Checks a strong write, or a strong read that found a value. `began_ns` is the start of the operation's first attempt.
    pub(super) fn replied(
        &mut self,
        row: &Row,
        etag: &Bytes,
        is_write: bool,
        began_ns: u64,
        now_ns: u64,
    ) {
        let Some(fence) = fence_of(etag) else {
            if is_write {
                self.violations.push(format!(
                    "F1: a strong write of row {row:?} has no fencing number"
                ));
            }
            return;
        };
        let register = self.registers.entry(row.clone()).or_default();
        let earlier = register.highest.iter().rev().find(|it| it.0 < began_ns);
        let earlier = earlier.map_or(0, |it| it.1);
        if fence < earlier || (is_write && fence == earlier) {
            let rule = if is_write { "F1" } else { "F2" };
            self.violations.push(format!(
                "{rule}: row {row:?} returned fencing number {fence} at {now_ns} ns, after it had returned {earlier}"
            ));
        } else if *register.etags.entry(fence).or_insert_with(|| etag.clone()) != *etag {
            self.violations.push(format!(
                "F2: two writes of row {row:?} have fencing number {fence}"
            ));
        }
        if register.highest.last().is_none_or(|it| it.1 < fence) {
            register.highest.push((now_ns, fence));
        }
        register.shown_ns.entry(etag.clone()).or_insert(now_ns);
    }

    /// Checks the etag of a value that a node would report after a condition failed on the version `failed`.
    pub(super) fn reported(&mut self, row: &Row, failed: &Bytes, current: &Bytes, began_ns: u64) {
        let shown_ns = self
            .registers
            .get(row)
            .and_then(|it| it.shown_ns.get(current));
        let is_older = shown_ns.is_some_and(|at| *at < began_ns);
        if current != failed && (is_older || fence_of(current).is_none()) {
            self.violations.push(format!(
                "F3: a compare-and-set of row {row:?} that began at {began_ns} ns could report a value that was not current"
            ));
        }
    }
}
