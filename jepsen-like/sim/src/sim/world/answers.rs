//! Combines the replies of multi-request operations, and checks invariants on replies.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::Row;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record as Stored;
use hansa_consistency::register::fence::is_current;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::topology::ValueType;

use super::{CLIENT_US, PATIENCE_US, Scheduled, World};
use crate::sim::clients::{self, Asked, Open};
use crate::sim::several::Progress;

/// The most garbage-collected registers that a run writes again.
const FINAL_WRITES_MAX: usize = 12;

impl World {
    /// Writes registers whose tombstones were collected, so that their fencing numbers are checked once more. The writes are not
    /// part of the history, so this must come after all other checks.
    pub(in crate::sim) fn write_collected_rows(&mut self) {
        let is_collected = |row: &&Row| {
            let mut disks = self.nodes.values().map(|node| &node.disk);
            is_register(row)
                && disks.all(|disk| matches!(disk.get(Family::Data, row.as_bytes()), Ok(None)))
        };
        let rows: Vec<Row> = self
            .fences
            .rows()
            .filter(is_collected)
            .take(FINAL_WRITES_MAX)
            .cloned()
            .collect();
        let nodes: Vec<_> = self.nodes.keys().copied().collect();
        let now_ns = self.now_ns();
        for (row, node) in rows.into_iter().zip(nodes.into_iter().cycle()) {
            let put = Command::Put(row.clone(), Bytes::from_static(b"again"));
            let request = Request::new(put, Level::Strong, Duration::ZERO);
            let number = self.send_request(node, request);
            self.fences.final_writes.insert(number, (row, now_ns));
        }
        let deadline_us = self.now_us + PATIENCE_US;
        while self.now_us < deadline_us && !self.fences.final_writes.is_empty() {
            self.run_until(self.now_us + 100_000);
        }
    }

    /// Checks the reply to an operation if it is one of those writes.
    pub(super) fn final_write_answered(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        if let Some((row, began_ns)) = self.fences.final_writes.remove(&number)
            && let Ok(Answer::Written { etag, .. }) = result.as_ref().map(|reply| &reply.answer)
        {
            let now_ns = self.now_ns();
            self.fences.replied(&row, etag, true, began_ns, now_ns);
        }
    }

    /// Processes a reply to a client's operation. Returns the combined result once the operation is complete.
    pub(super) fn combine_replies(
        &mut self,
        index: usize,
        number: u64,
        result: Result<Reply, Refusal>,
    ) -> Option<Result<Reply, Refusal>> {
        let process = &mut self.processes[index];
        let node = process.node;
        let Asked::Several(several) = &mut process.open.as_mut()?.asked else {
            return Some(result);
        };
        if let Ok(reply) = &result {
            for (row, etag) in several.rows_shown(number, reply) {
                self.invariants.shown(&row, &etag);
            }
        }
        match several.on_reply(number, &result) {
            Progress::Done(result) => return Some(*result),
            Progress::Wait => {}
            Progress::Ask(request, by_client) => {
                self.next_op += 1;
                let part = self.next_op;
                self.open.insert(part, index);
                // Between pages, the reply travels to the client and the next request travels back.
                let delay = if by_client { 2 * CLIENT_US } else { 0 };
                self.schedule(delay, Scheduled::Ask(node, part, request));
            }
        }
        self.open.remove(&number);
        None
    }

    /// Ends a client's operation. Replies to its pending requests are then ignored.
    pub(super) fn close(&mut self, index: usize) -> Option<Open> {
        self.open.retain(|_, of| *of != index);
        self.processes[index].open.take()
    }

    /// Shows a strong operation on a register or bundle to the checker of fencing numbers.
    fn watch_fences(&mut self, open: &Open, result: &Result<Reply, Refusal>) {
        let Asked::One(request) = &open.asked else {
            return;
        };
        let Some(row) = request
            .command
            .row()
            .filter(|_| request.level == Level::Strong)
        else {
            return;
        };
        let Some(holds @ (ValueType::Register | ValueType::Bundle)) = self.topology.holds(row)
        else {
            return;
        };
        let (began_ns, now_ns) = (self.fences.first_attempt_ns(&open.record), self.now_ns());
        match result.as_ref().map(|reply| &reply.answer) {
            Ok(Answer::Written { etag, .. }) => {
                self.fences.replied(row, etag, true, began_ns, now_ns)
            }
            Ok(Answer::Read {
                found: Found::Value(_),
                etag,
                ..
            }) => self.fences.replied(row, etag, false, began_ns, now_ns),
            Err(refusal) if refusal.reason == Reason::ConditionFailed => {
                for node in self.nodes.values() {
                    let Ok(stored) = node.disk.get(Family::Data, row.as_bytes()) else {
                        continue;
                    };
                    let stored = stored.and_then(|it| Stored::from_record(&it).ok());
                    let etag = stored.map_or_else(Bytes::new, |it| it.state.etag());
                    if is_current(holds, &refusal.etag, &etag, self.rules) {
                        self.fences.reported(row, &refusal.etag, &etag, began_ns);
                    }
                }
            }
            _ => {}
        }
    }

    /// Checks the quorum of a strong operation, and the version that a non-strong register read returned.
    pub(super) fn watch(&mut self, open: &Open, result: &Result<Reply, Refusal>) {
        self.watch_fences(open, result);
        if let (Asked::One(request), Ok(reply)) = (&open.asked, result)
            && let Some(row) = request
                .command
                .row()
                .filter(|_| reply.level == Level::Strong)
        {
            self.invariants
                .decided(&self.topology, row, &reply.receipt.replicas);
        }
        if let (Asked::One(request), Ok(reply)) = (&open.asked, result)
            && let Command::Get(row) = &request.command
            && request.level != Level::Strong
            && is_register(row)
            && let Answer::Read { etag, .. } = &reply.answer
        {
            self.invariants.shown(row, etag);
        }
    }
}

fn is_register(row: &Row) -> bool {
    row.shard().keyspace == clients::REGISTERS
}
