//! The requests of a clear, which the core's [`Clear`] plans as it does in a node.
//!
//! The model treats each planned deletion as an ordinary delete. It checks the deleted rows like a listing: they must be in the range,
//! and a successful clear must not omit a row that was certainly present.

use hansa_consistency::key::Row;
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::clear::{Clear, Deletion};
use hansa_consistency::request::{Applied, Command, Level, Refusal, Reply, Request};
use hansa_consistency::topology::ValueType;

use super::call::Call;
use super::history::{Change, History, Listing, Shown};

/// A clear in progress. Its query has no upper bound, and its lower bound is the position at which the clear resumes.
#[derive(Debug)]
pub(super) struct Clearing {
    listing: Listing,
    /// The number of pages after which the node rejects the next listing, as it may when it is overloaded.
    pages_max: usize,
    /// `None` before the first request, and if the range is empty.
    clear: Option<Clear>,
    /// The number of stored rows whose deletion was acknowledged.
    deleted: u64,
    may_have_deleted: bool,
}

impl Clearing {
    pub(super) fn new(mut listing: Listing, pages_max: usize) -> Clearing {
        listing.is_clear = true;
        Clearing {
            listing,
            pages_max,
            clear: None,
            deleted: 0,
            may_have_deleted: false,
        }
    }

    /// Starts the clear with the level and session of `template`, and returns its first request.
    pub(super) fn start(
        &mut self,
        template: Request,
        rules: Rules,
        history: &mut History<'_>,
    ) -> Option<Request> {
        let (query, shards) = (&self.listing.query, history.names.shards);
        let (key, prefix) = (query.container(shards)?, query.storage_prefix(shards)?);
        let range = query.range(shards).filter(|it| !it.is_empty())?;
        let clear = Clear::new(query.base.value_type, key, prefix, template).ok();
        self.clear = clear.map(|it| it.with_test_settings(self.listing.limit, rules));
        let resumes = |it: &mut Clear| it.resume_at(range.start().clone());
        if !self.clear.as_mut().is_some_and(resumes) {
            let text = format!("a clear rejects its type or its position: {query:?}");
            history.violations.push(text);
            self.clear = None;
        }
        self.next_listing()
    }

    pub(super) fn next_listing(&self) -> Option<Request> {
        let request = self.clear.as_ref()?.listing();
        request.filter(|_| self.listing.pages < self.pages_max)
    }

    /// Takes the reply to a listing, and returns the deletions to send.
    pub(super) fn plan(
        &mut self,
        call: Call,
        reply: &Reply,
        history: &mut History<'_>,
    ) -> Vec<Deletion> {
        let deletions = self.clear.as_mut().map(|it| it.plan(reply));
        let deletions = deletions.unwrap_or_default();
        self.listing.pages += 1;
        for deletion in &deletions {
            let request = &deletion.request;
            if !request.context.covers(&reply.context) {
                let text = format!("{call}: {request:?} lacks the session of {reply:?}");
                history.violations.push(text);
            }
            for row in rows_of(&request.command) {
                let indexes = history.names.stored_in(row).into_iter();
                let rows = indexes.map(|it| (it, Shown::Present));
                self.listing.rows.extend(rows);
            }
        }
        deletions
    }

    /// Records the result of a deletion.
    pub(super) fn record(
        &mut self,
        call: Call,
        deletion: &Deletion,
        result: &Result<Reply, Refusal>,
        history: &mut History<'_>,
    ) {
        let outcome = result.as_ref().map_err(|it| it.applied);
        if let Some(clear) = &mut self.clear {
            clear.record(deletion, outcome);
        }
        if matches!(outcome, Err(Applied::No)) {
            return;
        }
        self.may_have_deleted = true;
        for row in rows_of(&deletion.request.command) {
            self.deleted += u64::from(outcome.is_ok());
            for index in history.names.stored_in(row) {
                history.write(call, index, Change::Delete, None);
            }
        }
    }

    /// Checks the clear's own report, and records the rows that it has selected.
    pub(super) fn finish(self, call: Call, has_failed: bool, history: &mut History<'_>) {
        let (Some(clear), mut listing) = (self.clear, self.listing) else {
            return;
        };
        let (deleted, applied) = (clear.deleted(), clear.applied());
        if deleted != self.deleted || (applied == Applied::No && self.may_have_deleted) {
            history.violations.push(format!(
                "{call}: a clear reports {deleted} deleted rows and applied = {applied:?}, but it has deleted {} rows and \
                 may have deleted more\n{listing:?}",
                self.deleted
            ));
        }
        // One deletion covers all registers of a bundle, including the absent registers.
        if listing.query.base.value_type == ValueType::Bundle && !listing.rows.is_empty() {
            return;
        }
        listing.is_complete = !has_failed && clear.position().is_none();
        let level = call.level.min(Level::Session);
        history.listings.push((Call { level, ..call }, listing));
    }
}

fn rows_of(command: &Command) -> Vec<&Row> {
    match command {
        Command::Atomic(_, parts) => parts.iter().filter_map(Command::row).collect(),
        _ => command.row().into_iter().collect(),
    }
}
