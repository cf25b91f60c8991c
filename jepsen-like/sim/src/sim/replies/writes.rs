//! The property `logged_writes`: the log entry of an acknowledged write has what its request asked for.
//!
//! - W1: the entry's dependencies cover the request's token. Below `strong`, they cover nothing else, except for the row of a touch. A
//!   request that does not wait for its token may withhold the regions in which a node was unreachable. An eventual or regional write may
//!   withhold any region. A `strong` touch logs its token only if it extends the value, so it is checked if nothing else can have set
//!   the expiry in its answer.
//! - W2: a register's value expires after the request's time to live, or else after the keyspace's. A pending jump of the clocks can
//!   extend that time by more than a minute, and a `strong` write can be logged with the expiry that a touch has set since.
//! - W3: with `keeps_ttl`, a `strong` write has the expiry of a value that it can have replaced.
//! - W4: below `strong`, a touch logs a state that another entry has, except that it expires later.
//!
//! Any attempt of a request can have caused the entry, so W1 accepts the token of each attempt. `transactions/ledger.rs` checks the entries
//! of transactions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::limits::CLOCK_JUMP_MS;
use hansa_consistency::record::Change;
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{Answer, Command, Level, Reply};
use hansa_consistency::session::Context;
use hansa_consistency::topology::{Mixing, Topology};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Tag};

use super::entries::{LoggedEntry, covers};
use super::{Comparison, Count};

impl Comparison<'_> {
    /// Checks a successful reply. `entries` are those that may be the request's own.
    pub(super) fn check_logged_write(&mut self, reply: &Reply, entries: &[Arc<LoggedEntry>]) {
        if matches!(self.request.command, Command::Intent(..)) {
            return;
        }
        let request = self.request;
        let logs_token = match (&request.command, request.level) {
            (Command::Touch(row), Level::Strong) => self.has_extended(row, &reply.answer),
            _ => true,
        };
        if logs_token {
            self.check_dependencies(entries);
        }
        let touches = entries.iter().filter(|it| it.entry.is_touch());
        for change in touches.flat_map(|it| &it.entry.changes) {
            self.check_touch(change);
        }
        if let Command::Put(row, _) | Command::CompareAndSet(row, _, Some(_)) =
            &self.request.command
            && let Answer::Written { etag, .. } = &reply.answer
            && self.is_register(row)
        {
            // The entry of a strong write can have a later version instead.
            let mut states = entries.iter().filter_map(|it| it.change_of(row));
            if let Some(change) = states.find(|it| it.state.etag() == *etag) {
                self.check_expiry(row, &change.state);
            }
        }
    }

    /// Whether this `strong` touch has certainly extended the version in its answer.
    fn has_extended(&self, row: &Row, answer: &Answer) -> bool {
        let (Answer::Written { etag, .. }, Some(expiry)) = (answer, answer.touched()) else {
            return false;
        };
        let is_shorter = |it: &Change| it.state.etag() == *etag && it.state.expires_at() < expiry;
        let logged = self.facts.entries.of_row(row).iter();
        logged.filter_map(|it| it.change_of(row)).any(is_shorter)
            && !self.other_may_have_extended(row, etag, expiry)
    }

    /// Whether another request can have extended a row to this expiry. Below `strong`, that request has logged the version `etag`.
    fn other_may_have_extended(&self, row: &Row, etag: &Bytes, expiry: Hlc) -> bool {
        let is_extension = |it: &Change| {
            it.chosen == Ballot::ZERO && it.state.etag() == *etag && it.state.expires_at() == expiry
        };
        let logged = self.facts.entries.of_row(row).iter();
        logged.filter_map(|it| it.change_of(row)).any(is_extension)
            || self
                .facts
                .touches
                .other_may_have_set(self.request, row, expiry)
    }

    fn first_arrived_us(&self) -> u64 {
        self.facts
            .first_arrival(self.request)
            .unwrap_or(self.arrived_us)
    }

    /// The part of a token that the request must not withhold from other sessions.
    pub(super) fn shared_part(&self, token: &Context) -> Context {
        let (request, since_us) = (self.request, self.first_arrived_us());
        let id = request.command.shard().keyspace;
        let is_strong =
            request.level == Level::Strong || matches!(request.command, Command::Intent(..));
        let is_strong_only = |it: &Topology| {
            it.keyspace(id)
                .is_some_and(|it| it.mixing == Mixing::StrongOnly)
        };
        let promises_no_order = match is_strong {
            true => self.facts.topologies(since_us).any(|it| it.is_regional(id)),
            false => request.level == Level::Eventual,
        };
        let unreachable: Vec<_> = self.facts.unreachable_since(since_us).collect();
        let skips_token = is_strong && self.facts.topologies(since_us).any(is_strong_only);
        match promises_no_order || (skips_token && !unreachable.is_empty()) {
            true => token.in_regions(|it| !promises_no_order && !unreachable.contains(&it)),
            false => token.clone(),
        }
    }

    fn check_dependencies(&mut self, entries: &[Arc<LoggedEntry>]) {
        let (facts, request) = (self.facts, self.request);
        let tokens = facts.tokens_of(request);
        let may_add =
            request.level == Level::Strong || matches!(request.command, Command::Touch(_));
        let matches = |deps: &Context, token: &Context| {
            covers(deps, &self.shared_part(token)) && (may_add || covers(token, deps))
        };
        let deps: Vec<&Context> = entries.iter().map(|it| &it.entry.deps).collect();
        let holds = (tokens.iter()).any(|token| deps.iter().any(|it| matches(it, token)));
        self.require(Count::Dependencies, holds, || {
            format!("the write was logged with the dependencies {deps:?}")
        });
    }

    fn check_touch(&mut self, change: &Change) {
        let (row, touched) = (&change.row, &change.state);
        let is_original = |it: &State| {
            it.stamp() == touched.stamp()
                && it.bytes() == touched.bytes()
                && it.expires_at() > Hlc::ZERO
                && it.expires_at() < touched.expires_at()
        };
        let logged = self.facts.entries.of_row(row).iter();
        let mut changes = logged.filter_map(|it| it.change_of(row));
        let holds = changes.any(|it| is_original(&it.state));
        self.require(Count::TouchedVersion, holds, || {
            format!("{touched:?} does not extend a logged version")
        });
    }

    fn check_expiry(&mut self, row: &Row, state: &State) {
        let (request, Some(stamp)) = (self.request, state.stamp()) else {
            return;
        };
        let keyspace = inspection::topology(self.replica).keyspace(row.shard().keyspace);
        let default = keyspace
            .filter(|_| !row.is_internal())
            .and_then(|it| it.ttl);
        let after = |ttl: Duration| stamp.hlc.ms() + ttl.as_millis() as u64;
        let (own, expiry) = (
            request.ttl.or(default).map_or(0, after),
            state.expires_at().ms(),
        );
        let is_extended = own > 0
            && expiry > own + CLOCK_JUMP_MS
            && self.facts.had_pending_jump(self.first_arrived_us());
        let may_be_touched = request.level == Level::Strong
            && self.other_may_have_extended(row, &state.etag(), state.expires_at());
        let is_touched = |expected: u64| may_be_touched && (1..expiry).contains(&expected);
        let own = if is_extended || is_touched(own) {
            expiry
        } else {
            own
        };
        if !request.keeps_ttl {
            return self.require(Count::OwnExpiry, expiry == own, || {
                format!("{state:?} does not expire at {own} ms")
            });
        }
        let logged = self.facts.entries.of_row(row).iter();
        let is_strong = |it: &&State| {
            it.stamp()
                .is_some_and(|it| matches!(it.tag, Tag::Strong(..)))
        };
        // After a collection, a weak write starts again at strong version 0.
        let may_be_replaced = |it: &&State| match is_strong(it) {
            true => it.strong_version() + 1 == stamp.strong_version,
            false => it.strong_version() < stamp.strong_version,
        };
        let states = logged.filter_map(|it| Some(&it.change_of(row)?.state));
        let replaced: Vec<&State> = states.filter(may_be_replaced).collect();
        // The previous strong version has no entry if the same ballot has replaced it.
        if request.level == Level::Strong && replaced.iter().any(is_strong) {
            let kept = |it: &&State| match it.is_found(stamp.hlc) {
                true => it.expires_at().ms(),
                false => own,
            };
            // The entry of a touch can follow this reply, so a value that appears expired can have been extended.
            let holds = replaced.iter().any(|it| {
                kept(it) == expiry || is_touched(kept(it)) || is_touched(it.expires_at().ms())
            });
            self.require(Count::KeptExpiry, holds, || {
                format!("{state:?} has not kept the expiry of any of {replaced:?}")
            });
        }
    }
}
