//! The property `reply_tokens`: a session token covers everything that its reply depends on.
//!
//! - K1: the token covers the request's token, including its rebalancing stage. This also holds for every error that has a token.
//! - K2: a node that passes on the reply to a forwarded request keeps its peer's token.
//! - K3: the token of a write or of a failed condition covers the operation's log entry and the entry's dependencies. For a strong
//!   operation on a register, it also covers a version that is not older than the reported etag.
//! - K4: for each register that a get, a scan or an index query shows, the token covers an entry with that version, and its dependencies.
//! - K5: below `strong`, the token of a get or a scan covers the stored timestamps and dependencies of every row in the range that it has
//!   passed, including omitted rows. It has also reached the expiry time of each value that was omitted because it had expired.
//! - K6: at every level, the covered entries contain every write in those rows, such as each increment of a counter. Unlike K5, this does
//!   not trust the timestamps that the core stores in a row.
//!
//! # Exceptions
//!
//! - K1 skips the publish step of a transaction. Its coordinator merges the tokens of all steps. The other steps may withhold the same
//!   part as in W1.
//! - The total in the reply to an increment below `strong` is not compared. It is the total that the replica knows, and the token covers
//!   only the increment itself.
//! - K5 and K6 skip retired tombstones, which every replica has applied. They also skip rows that the node may have written after it read
//!   them: in the same step, or at `strong` since the request arrived.
//! - Rows that have left an index are covered by removal markers, which `indexes/removals.rs` checks.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{Order, Row, is_index_entry};
use hansa_consistency::record::{Entry, Record};
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{
    Answer, Command, Found, Level, Reason, Refusal, Reply, Request, Scan, ScannedRow,
};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_consistency::transaction::{IntentAnswer, IntentStep};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, STAMP_BYTES};

use super::entries::{LoggedEntry, covers};
use super::{Comparison, Count};

impl Comparison<'_> {
    /// Checks K1.
    pub(super) fn check_request_token(&mut self, token: &Context) {
        let request = self.request;
        let sent = &request.context;
        if !sent.is_empty() && !is_publish(request) {
            let needed = match request.command {
                Command::Intent(..) => self.shared_part(sent),
                _ => sent.clone(),
            };
            let holds = covers(token, &needed) && token.stage() >= sent.stage();
            self.require(Count::RequestToken, holds, || {
                format!("the token {token:?} does not cover the request's token")
            });
        }
    }

    /// Checks K2 for a reply from the step in which the peer's reply arrived.
    pub(super) fn check_forwarded_token(&mut self, reply: &Reply, original: &Reply) {
        let (token, received) = (&reply.context, &original.context);
        if reply.answer == original.answer {
            self.require(Count::ForwardedToken, covers(token, received), || {
                format!("the token {token:?} does not cover the peer's token {received:?}")
            });
        }
    }

    /// Checks K3. Returns the entries that may be the operation's own, and that the token covers.
    pub(super) fn check_own_entry(
        &mut self,
        result: &Result<Reply, Refusal>,
        token: &Context,
    ) -> Vec<Arc<LoggedEntry>> {
        let request = self.request;
        if request.command.is_read() {
            return Vec::new();
        }
        let count = match result {
            Ok(_) => Count::OwnEntry,
            Err(_) => Count::FailedCondition,
        };
        let mut entries = self.possible_entries(result, self.arrived_us);
        if entries.is_empty() && request.level != Level::Strong && request.request_id.is_some() {
            // A retry is answered with the entry of its first attempt.
            entries = self.possible_entries(result, 0);
        }
        let covered = entries.iter().filter(|it| it.is_covered_by(token));
        let covered: Vec<Arc<LoggedEntry>> = covered.cloned().collect();
        if self.needs_entry(result) {
            self.require(count, !covered.is_empty(), || {
                let entries: Vec<&Entry> = entries.iter().map(|it| &it.entry).collect();
                format!("the token of {result:?} covers none of the entries {entries:?}")
            });
        }
        if let (Some(row), Some(etag)) = (request.command.row(), reported_etag(result))
            && request.level == Level::Strong
            && self.is_register(row)
        {
            let state = self.facts.entries.covered_state(row, token);
            let stamp = state.as_ref().and_then(State::stamp);
            // The etag of an expired value has a suffix.
            let reported = &etag[..etag.len().min(STAMP_BYTES)];
            let holds = stamp.is_some_and(|it| it.ordered_bytes()[..] >= *reported);
            self.require(count, holds, || {
                format!("the token of {result:?} covers only the older version {stamp:?}")
            });
        }
        covered
    }

    /// Whether a result may leave only when an entry of its own operation is committed.
    pub(super) fn needs_entry(&self, result: &Result<Reply, Refusal>) -> bool {
        let request = self.request;
        match result.as_ref().map(|it| &it.answer) {
            // An intent without an etag writes nothing.
            Ok(Answer::Intent(IntentAnswer::Held { etag, .. })) => {
                is_publish(request) && !etag.is_empty()
            }
            Ok(answer) if request.level != Level::Strong => {
                matches!(answer, Answer::Written { .. }) || !request.item_sessions.is_empty()
            }
            // A retry can repeat its outcome while a transaction keeps the row's value from being logged.
            _ => {
                let rows = &self.facts.transaction_rows;
                reported_etag(result).is_some()
                    && request.command.row().is_some_and(|it| !rows.contains(it))
            }
        }
    }

    /// The entries since a time that may be the operation's own. An error does not name the node that served it.
    fn possible_entries(
        &self,
        result: &Result<Reply, Refusal>,
        since_us: u64,
    ) -> Vec<Arc<LoggedEntry>> {
        let (request, reply) = (self.request, result.as_ref().ok());
        let server = reply.map(|it| it.receipt.forwarded_to.unwrap_or(self.node.id));
        let replied = reply.map_or(Hlc::ZERO, |it| it.hlc);
        let entries = self.facts.entries.since(request.command.shard(), since_us);
        let is_possible = |logged: &&Arc<LoggedEntry>| {
            server.is_none_or(|it| it == logged.dot.origin.node)
                && matches_request(logged, request, replied)
        };
        entries.iter().filter(is_possible).cloned().collect()
    }

    /// Checks K4.
    pub(super) fn check_shown_registers(&mut self, reply: &Reply) {
        let (request, token) = (self.request, &reply.context);
        match &reply.answer {
            Answer::Read { etag, .. } => {
                if let Some(row) = request.command.row() {
                    self.check_register(row, etag, token);
                }
            }
            Answer::Page { rows, .. } => {
                for shown in rows {
                    self.check_register(&shown.row, &shown.etag, token);
                }
            }
            Answer::IndexPage(page) => {
                for shown in &page.rows {
                    self.check_register(&shown.row.row, &shown.row.etag, token);
                }
            }
            Answer::Written { .. } | Answer::Intent(_) => {}
        }
    }

    fn check_register(&mut self, row: &Row, etag: &Bytes, token: &Context) {
        if etag.is_empty() || !self.is_register(row) {
            return;
        }
        let has_version = |logged: &LoggedEntry| {
            let stamp = logged.change_of(row).and_then(|it| it.state.stamp());
            stamp.is_some_and(|it| etag.starts_with(&it.ordered_bytes()))
        };
        let entries = self.facts.entries.of_row(row);
        let holds = entries
            .iter()
            .rev()
            .any(|it| has_version(it) && it.is_covered_by(token));
        self.require(Count::RegisterVersion, holds, || {
            format!("the token {token:?} covers no entry with the version {etag:?} of {row:?}")
        });
    }

    pub(super) fn is_register(&self, row: &Row) -> bool {
        let value_type = inspection::topology(self.replica).holds(row);
        matches!(value_type, Some(ValueType::Register | ValueType::Bundle))
    }

    /// Checks K5 and K6 for a read that this node has served.
    pub(super) fn check_stored_rows(&mut self, reply: &Reply) {
        let (node, request, token) = (self.node, self.request, &reply.context);
        match (&request.command, &reply.answer) {
            (Command::Scan(scan), Answer::Page { rows, next }) => {
                self.check_page(scan, rows, next.as_ref(), token);
            }
            (command, Answer::Read { found, .. }) => {
                if let Some(row) = command.row()
                    && let Some(stored) = node.disk.raw_record(row.as_bytes())
                {
                    self.check_row(row, stored, *found != Found::Nothing, token);
                }
            }
            _ => {}
        }
    }

    fn check_page(
        &mut self,
        scan: &Scan,
        rows: &[ScannedRow],
        next: Option<&Bytes>,
        token: &Context,
    ) {
        let node = self.node;
        let reverse = match scan.order.is_descending() {
            true => Order::Ascending,
            false => Order::Descending,
        };
        let passed = match next {
            Some(position) => scan.range.remainder(reverse, position.clone()),
            None => scan.range.clone(),
        };
        for (key, stored) in node.disk.raw_range(&passed) {
            if !is_index_entry(key)
                && let Some(row) = Row::from_bytes(key.clone())
                && row.shard().keyspace == scan.keyspace
                && !row.is_internal()
            {
                let is_returned = rows.iter().any(|it| it.row == row);
                self.check_row(&row, stored, is_returned, token);
            }
        }
    }

    fn check_row(&mut self, row: &Row, stored: &Bytes, is_returned: bool, token: &Context) {
        let is_strong = self.request.level == Level::Strong;
        let read_us = if is_strong {
            self.arrived_us
        } else {
            self.now_us
        };
        if self.facts.has_changed(self.node.id, row, read_us) {
            return;
        }
        let Some(record) = Record::from_record(stored).ok().filter(|it| !it.retired) else {
            return;
        };
        let state = &record.state;
        // A strong read can return a newer value, whose entry replaces the entries of the stored row.
        if !is_strong {
            let count = if is_returned {
                Count::ReturnedRow
            } else {
                Count::OmittedRow
            };
            let holds = covers(token, &record.touched) && covers(token, &record.deps);
            self.require(count, holds, || {
                format!("the token {token:?} does not cover {row:?}, which has {record:?}")
            });
            // A page also omits a counter that has overflowed.
            if !is_returned && state.is_found(Hlc::ZERO) && state.total().is_ok() {
                self.require(Count::Expiry, state.is_expired(token.newest()), || {
                    format!("{row:?} was omitted, but is live at the token {token:?}: {state:?}")
                });
            }
        }
        let holds = self.facts.entries.contain(row, state, token);
        self.require(Count::Contributions, holds, || {
            format!("the entries up to the token {token:?} lack a write of {row:?}: {state:?}")
        });
    }
}

fn is_publish(request: &Request) -> bool {
    matches!(request.command, Command::Intent(_, IntentStep::Publish(..)))
}

/// The version that a write has created, or on which a condition has failed. `None` if the row was never written.
fn reported_etag(result: &Result<Reply, Refusal>) -> Option<&Bytes> {
    let etag = match result.as_ref().map(|it| &it.answer) {
        Ok(Answer::Written { etag, .. }) => etag,
        Err(refusal) if refusal.reason == Reason::ConditionFailed => &refusal.etag,
        _ => return None,
    };
    (!etag.is_empty()).then_some(etag)
}

/// Whether a request may have caused an entry. `replied` is the timestamp in the reply.
fn matches_request(logged: &LoggedEntry, request: &Request, replied: Hlc) -> bool {
    let entry = &logged.entry;
    if request.level == Level::Strong {
        let change = request.command.row().and_then(|it| logged.change_of(it));
        // A published value is logged before a ballot has chosen it.
        return change.is_some_and(|it| is_publish(request) == (it.chosen == Ballot::ZERO));
    }
    let is_same_request = match (request.request_id, entry.request) {
        (Some(sent), Some(_)) => entry
            .request_ids()
            .any(|it| (it.session, it.seq) == (sent.session, sent.seq)),
        // After a seal, the entry is appended again with a later timestamp.
        (None, None) => entry.hlc >= replied,
        _ => false,
    };
    if entry.is_touch() != matches!(request.command, Command::Touch(_)) {
        return false;
    }
    // The merge of a row that has since been deleted changes nothing, and neither do some touches.
    let is_dropped = matches!(request.command, Command::Merge(..) | Command::Touch(_))
        && entry.changes.is_empty();
    let mut rows = request.command.parts().iter().filter_map(Command::row);
    is_same_request && (is_dropped || rows.all(|it| logged.change_of(it).is_some()))
}
