//! Serves eventual and session requests: reads return the local rows, and writes are appended to the node's own log.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::index::{IndexPage, IndexQuery};
use crate::key::{Row, ShardId};
use crate::limits::CLOCK_AHEAD_MAX_MS;
use crate::mutants::Mutant;
use crate::port::Damaged;
use crate::record::{Change, Entry, Record};
use crate::register::intent::IntentStep;
use crate::request::{Answer, Command, Found, Reason, Receipt, Refusal, Reply, Request, Scan};
use crate::session::Context;
use crate::topology::ValueType;
use crate::value::{Actor, Counter, Distinct, Element, Overflow, State};
use crate::version::{Ballot, Dot, Origin, Seq, Stamp, Tag};

use crate::replica::Replica;
use crate::replica::dead_runs::{RunFinder, RunKind};
use crate::replica::listing::{Listing, Visited, shown_row, visit_page};
use crate::replica::pending::JobId;
use crate::replica::replies::{answer_at, overflow};
use crate::replica::shard::PendingReply;
use crate::replica::step::Step;

impl Replica {
    /// Serves a request. This replica must already have all writes in the request's session token.
    pub(crate) fn serve_local(&mut self, step: &mut Step<'_>, id: JobId, shard: ShardId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let request = job.request.clone();
        let result = match &request.command {
            Command::Get(row) | Command::GetState(row) | Command::Intent(row, IntentStep::Read) => {
                self.read_row(step, &request, row)
            }
            Command::Scan(scan) => self.serve_scan(step, &request, scan, shard),
            Command::QueryIndex(query) => self.read_index_page(step, &request, query),
            _ => {
                let mut parts = request.command.parts().iter();
                let admitted = parts.try_for_each(|it| self.admit_merge(it));
                match admitted.and_then(|()| self.write_row(step, id, &request, shard)) {
                    Ok(()) => return,
                    Err(refusal) => Err(refusal),
                }
            }
        };
        self.finish(step, id, result);
    }

    fn read_row(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        row: &Row,
    ) -> Result<Reply, Refusal> {
        let record = self
            .read_for_reply(step, row)
            .map_err(|damage| self.handle_damage(step, damage))?;
        let state = record.as_ref().map(|r| &r.state);
        let moment = self.moment_for(step, request);
        let answer = match request.command {
            Command::GetState(_) => Answer::Read {
                found: state.map_or(Found::Nothing, |it| Found::Value(it.to_record())),
                etag: Bytes::new(),
                expires_at: state.map_or(Hlc::ZERO, State::expires_at),
            },
            _ => answer_at(state, moment)?,
        };
        let mut seen = record
            .as_ref()
            .map_or_else(Context::new, |r| self.context_of(r));
        self.add_expiry_to_token(&mut seen, state, moment);
        Ok(self.local_reply(step, request, answer, &seen, row.shard()))
    }

    /// If a value has expired, adds its expiry time to the session token, so that the session also sees it as expired on other nodes.
    pub(crate) fn add_expiry_to_token(&self, seen: &mut Context, state: Option<&State>, at: Hlc) {
        if let Some(state) = state.filter(|state| state.is_expired(at)) {
            seen.pass(state.expires_at());
        }
    }

    /// The time at which a request evaluates expiry. It is never earlier than a time that the session has seen.
    fn moment_for(&self, step: &Step<'_>, request: &Request) -> Hlc {
        // Limit how far the hybrid clock may be ahead of the wall clock. A larger lead comes from a wrong wall clock
        // that has since been corrected.
        let latest = Hlc::from_ms(step.now.wall_ms).plus_ms(CLOCK_AHEAD_MAX_MS);
        let moment = self.clock.moment(step.now).min(latest);
        moment.max(request.context.newest())
    }

    /// The timestamps that reading a row adds to the session token.
    pub(crate) fn context_of(&self, record: &Record) -> Context {
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::TokenFromStamp) {
            return self.context_from_stamp(record);
        }
        record.context()
    }

    fn serve_scan(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        scan: &Scan,
        shard: ShardId,
    ) -> Result<Reply, Refusal> {
        let (answer, seen, runs) = self
            .read_page(step, request, scan)
            .map_err(|damage| self.handle_damage(step, damage))?;
        self.remember_runs(RunKind::Local, runs);
        Ok(self.local_reply(step, request, answer, &seen, shard))
    }

    /// Makes the reads of this node's part of an index query. Also returns the runs of the entries of dead rows.
    pub(crate) fn list_local_entries(
        &self,
        step: &Step<'_>,
        request: &Request,
        query: &IndexQuery,
    ) -> Result<(Listing, RunFinder), Damaged> {
        let (bytes_max, at) = (self.batches.listed_bytes, self.moment_for(step, request));
        let skips = Some(self.skips(RunKind::Local, at));
        self.list_entries(step, query, bytes_max, at, skips, |_, _| Ok(true))
    }

    /// Reads this node's part of an index query.
    fn read_index_page(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        query: &IndexQuery,
    ) -> Result<Reply, Refusal> {
        let (mut listing, runs) = self
            .list_local_entries(step, request, query)
            .map_err(|damage| self.handle_damage(step, damage))?;
        self.drop_false_entries(query, &mut listing);
        let moment = self.moment_for(step, request);
        let mut seen = self.removals_before(query, listing.next.as_ref());
        seen.join(&runs.context());
        self.remember_runs(RunKind::Local, runs);
        let rows = listing.rows.into_iter();
        let page = IndexPage {
            keyspace: query.index.keyspace,
            rows: rows
                .filter_map(|it| self.show_listed(it, moment, &mut seen))
                .collect(),
            next: listing.next,
        };
        let mut reply = self.local_reply(
            step,
            request,
            Answer::IndexPage(page),
            &seen,
            query.first_shard(),
        );
        let mut bounds = query
            .shards
            .iter()
            .map(|it| self.staleness(step.now.monotonic, *it));
        reply.receipt.staleness =
            bounds.try_fold(Duration::ZERO, |oldest, it| Some(oldest.max(it?)));
        Ok(reply)
    }

    /// Reads one page of a scan. Also returns the timestamps that the page adds to the session token, and its runs of dead rows.
    pub(crate) fn read_page(
        &self,
        step: &Step<'_>,
        request: &Request,
        scan: &Scan,
    ) -> Result<(Answer, Context, RunFinder), Damaged> {
        #[cfg(feature = "mutants")]
        let scan = &Scan {
            order: self.mutate_scan_order(scan.order),
            ..scan.clone()
        };
        let (mut rows, mut seen) = (Vec::new(), Context::new());
        let moment = self.moment_for(step, request);
        let mut runs = RunFinder::default();
        let visit = |visited: Visited<'_>| {
            let (row, record) = match visited {
                Visited::Row(row, record) => (row, record),
                Visited::Run(run) => {
                    seen.join(&run.value.context);
                    runs.pass(Some(run));
                    return false;
                }
            };
            runs.pass(self.run_of(&row, &record, moment).as_ref());
            let row = shown_row(row, &record.state, moment);
            let is_shown = row.is_some();
            // Add every visited row to the session token, because the session also observes the deletions of the rows that the page omits.
            let context = record.context();
            #[cfg(feature = "mutants")]
            let context = self.mutate_page_context(context, is_shown);
            seen.join(&context);
            self.add_expiry_to_token(&mut seen, Some(&record.state), moment);
            rows.extend(row);
            is_shown
        };
        let (visited_max, bytes_max) = (self.batches.listed_rows, self.batches.listed_bytes);
        let skips = Some(self.skips(RunKind::Local, moment));
        let unvisited = visit_page(step, scan, visited_max, bytes_max, skips, visit)?
            .filter(|_| rows.len() >= scan.limit || !self.rules.broken(Mutant::ShortPageEndsScan));
        let next = unvisited.as_ref().map(|key| scan.order.position_of(key));
        #[cfg(feature = "mutants")]
        let next = (next.zip(unvisited))
            .map(|(position, key)| self.mutate_page_position(position, scan.order, &key));
        Ok((Answer::Page { rows, next }, seen, runs))
    }

    /// The initial session token of a reply, which covers everything that the session has already seen.
    fn session_base(&self, request: &Request) -> Context {
        if self.rules.broken(Mutant::TokenReplaced) {
            return Context::new();
        }
        request.context.clone()
    }

    pub(crate) fn local_reply(
        &mut self,
        step: &Step<'_>,
        request: &Request,
        answer: Answer,
        seen: &Context,
        shard: ShardId,
    ) -> Reply {
        let mut context = self.session_base(request);
        context.join(seen);
        let may_be_record = |row: &Row| row.is_internal() && !row.is_of_endpoint();
        Reply {
            answer,
            level: request.level,
            context,
            // The node stores an upper bound for its clock, and a timestamp may leave the node only if that bound covers it. Stay within
            // the stored bound, because a later timestamp would make even a read wait for a disk sync. A transaction takes its start time
            // from the read of its record, so that read needs the current time.
            hlc: match request.command.row().is_some_and(may_be_record) {
                true => self.reply_hlc(step),
                false => self.clock.within_reserve(),
            },
            receipt: Receipt {
                staleness: self.staleness(step.now.monotonic, shard),
                replicas: vec![self.me.node],
                regions: vec![self.me.region],
                ..Receipt::default()
            },
        }
    }

    fn write_row(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        request: &Request,
        shard: ShardId,
    ) -> Result<(), Refusal> {
        // The `else` branch is unreachable: only writes reach this function, and every write has a row.
        let Some(row) = request.command.row() else {
            return Ok(());
        };
        if (!request.shares_entry() && self.answer_retry(step, id, request, row)?)
            || !self.has_enough_shares(step, id, &request.command)?
        {
            return Ok(());
        }
        let touch = self.touch_after_read(step, request)?;
        let request = touch.as_ref().unwrap_or(request);
        let origin = self.open_origin(step);
        self.advance_clock(request.context.newest())?;
        let mut hlc = self.clock.tick(step.now);
        let seq = self.next_seq(shard, origin);
        let dot = Dot { origin, seq };
        let (changes, answer) = match &request.command {
            _ if request.shares_entry() => self.shared_changes(step, request, dot, &mut hlc)?,
            Command::Atomic(_, parts) => self.all_changes(step, request, parts, dot, hlc)?,
            Command::Touch(_) => self.touch_changes(step, request, row, hlc)?,
            _ => {
                let (change, answer) = self.row_change(step, request, row, dot, hlc)?;
                (vec![change], answer)
            }
        };
        let mut context = self.session_base(request);
        let weak_mark = self.add_own_write(&mut context, shard, hlc, true);
        if self.would_hide_doubt(&request.context) {
            self.membership.keep_doubt(hlc);
        }
        if let Answer::Page { rows, .. } = &answer {
            self.remember_shared(request, rows, dot, &context);
        } else if let Some(request_id) = request.request_id {
            self.eventual.recent.remember_here(
                row,
                request_id,
                dot,
                answer.clone(),
                context.clone(),
            );
        }
        let mut entry = self.own_entry(request, hlc, changes);
        entry.deps.mark_weak(weak_mark);
        if self.was_deleted(step, &request.command) {
            entry.changes.clear();
        }
        let reply = Reply {
            answer,
            level: request.level,
            context,
            hlc,
            receipt: Receipt {
                staleness: self.staleness(step.now.monotonic, shard),
                ..Receipt::default()
            },
        };
        self.begun(id);
        let waiting = PendingReply {
            job: id,
            ack_regions: request.ack_regions,
            result: Ok(reply),
        };
        self.append(step, shard, entry, vec![waiting]);
        Ok(())
    }

    /// Computes a request's change to one row, and the answer for the client.
    pub(crate) fn row_change(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        row: &Row,
        dot: Dot,
        hlc: Hlc,
    ) -> Result<(Change, Answer), Refusal> {
        let record = self
            .record(step, row)
            .map_err(|damage| self.handle_damage(step, damage))?;
        let before = record.as_ref().map(|r| &r.state);
        let mut state = self.local_change(request, before, dot, hlc)?;
        if let State::Register(register) = &mut state
            && matches!(request.command, Command::Merge(..))
            && self.is_regional(row.shard())
        {
            // A row from the backup of another keyspace would win over all later writes that have not seen it.
            register.marker.strong_version = 0;
        }
        let state = match &request.command {
            Command::Merge(_, cluster, _) if *cluster == self.topology.cluster => {
                self.merge_from_same_cluster(row, record.as_ref(), state, dot)
            }
            _ => state,
        };
        let (etag, total) = preview(before, &state);
        step.keep_row(row.clone(), record);
        let change = Change {
            row: row.clone(),
            state,
            chosen: Ballot::ZERO,
        };
        Ok((change, Answer::Written { etag, total }))
    }

    fn own_entry(&self, request: &Request, hlc: Hlc, changes: Vec<Change>) -> Entry {
        let mut deps = request.context.clone();
        if self.rules.broken(Mutant::DepsOmitted) {
            deps = Context::new();
        }
        Entry {
            hlc,
            deps,
            request: request.request_id,
            changes,
            extension: match request.item_sessions.split_first() {
                Some((_, further)) if request.shares_entry() => {
                    let listed = request.request_id.map(|_| further);
                    Entry::extension_for_sessions(listed.unwrap_or_default())
                }
                _ if matches!(request.command, Command::Touch(_)) => Entry::extension_for_touch(),
                _ => Bytes::new(),
            },
        }
    }

    /// The state that a command merges into its row. Replicas can merge it regardless of the row's previous state.
    fn local_change(
        &self,
        request: &Request,
        before: Option<&State>,
        dot: Dot,
        hlc: Hlc,
    ) -> Result<State, Refusal> {
        if let Some(change) = self.expiring_change(request, before, dot, hlc) {
            return change;
        }
        let register = |value: Option<Bytes>| {
            let stamp = Stamp {
                strong_version: before.map_or(0, State::strong_version),
                hlc,
                tag: Tag::Entry(dot),
            };
            State::written(stamp, value, self.lifetime_of(request)).over(before)
        };
        let value_type = request
            .command
            .row()
            .and_then(|row| self.topology.holds(row));
        if value_type == Some(ValueType::Multi)
            && let Some(change) = self.sibling(&request.command, before, dot)
        {
            return change;
        }
        Ok(match &request.command {
            Command::Put(row, value) if request.keeps_ttl => {
                let replaced = self.newest_register_write(row, before);
                register(Some(value.clone())).keeping_expiry(replaced, hlc)
            }
            Command::Put(_, value) => register(Some(value.clone())),
            #[cfg(feature = "mutants")]
            Command::Delete(row)
                if value_type == Some(ValueType::Counter) && self.delete_subtracts(before) =>
            {
                self.subtract_observed(before, row, dot.origin)?
            }
            Command::Delete(_) if value_type == Some(ValueType::Counter) => {
                State::counter_reset(before)
            }
            Command::Delete(_) => register(None),
            Command::Increment(row, amount) if value_type == Some(ValueType::Quota) => {
                let quota = self.logged_quota(row, before);
                let change = quota.plus(dot.origin, *amount).map_err(overflow)?;
                State::Quota(
                    self.with_inherited(change, row, &quota, dot.origin)
                        .map_err(overflow)?,
                )
            }
            Command::Increment(row, amount) => self.count(before, row, *amount, dot.origin)?,
            Command::AddElement(_) => State::Element(Element::added(dot)),
            Command::RemoveElement(_) => State::Element(self.removal(before)),
            Command::AddItem(_, item) => State::Distinct(Distinct::of(item)),
            Command::Merge(_, cluster, state) => self.merged_here(*cluster, state),
            Command::Copy(row, copy) => {
                let mut observed = before.cloned();
                for change in self.uncommitted_changes(row) {
                    let observed = observed.get_or_insert_with(|| change.state.clone());
                    observed.merge(&change.state);
                }
                let holds = value_type.unwrap_or(ValueType::Register);
                let change = copy.change(holds, observed.as_ref(), dot, hlc, self.rules);
                change.map_err(overflow)?
            }
            Command::Get(_)
            | Command::GetState(_)
            | Command::Intent(..)
            | Command::Scan(_)
            | Command::QueryIndex(_)
            | Command::CompareAndSet(..)
            | Command::Alter(..)
            | Command::Replace(..)
            | Command::Touch(_)
            | Command::Atomic(..) => {
                return Err(Refusal::not_applied(
                    Reason::LevelNotSupported,
                    "this operation is not a write that level eventual or session supports",
                ));
            }
        })
    }

    /// A change that removes all additions of an element that this replica has seen.
    fn removal(&self, before: Option<&State>) -> Element {
        let Some(State::Element(element)) = before else {
            return Element::default();
        };
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::RemovesUnseen) {
            return element.remove_unseen();
        }
        element.remove_observed()
    }

    /// A change that adds `amount` to a counter. It contains the new totals of all increments and all decrements by `origin`, this node's
    /// identity as a log writer, so it is safe to apply twice.
    pub(super) fn count(
        &self,
        before: Option<&State>,
        row: &Row,
        amount: i64,
        origin: Origin,
    ) -> Result<State, Refusal> {
        let actor = Actor::Origin(origin);
        let applied = match before {
            Some(State::Counter(counter)) => counter.totals(actor),
            _ => (0, 0),
        };
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::AdditiveCounterEntries) {
            return super::mutants::counter_delta(actor, amount);
        }
        let logged = self.logged_totals(row, actor, applied);
        let totals = Counter::plus(logged, amount).map_err(overflow)?;
        let seen = before.map_or(Ok(0), State::total).map_err(overflow)?;
        seen.checked_add(amount).ok_or(Overflow).map_err(overflow)?;
        Ok(State::Counter(Counter::of(actor, totals)))
    }

    /// One writer's totals of increments and decrements for a counter, including this node's uncommitted entries. Takes the maximum,
    /// because the entry of a strong write may carry older totals of the same writer.
    fn logged_totals(&self, row: &Row, actor: Actor, applied: (u64, u64)) -> (u64, u64) {
        let changes = self.uncommitted_changes(row);
        changes
            .filter_map(|change| match &change.state {
                State::Counter(counter) => Some(counter.totals(actor)),
                _ => None,
            })
            .fold(applied, |(up, down), (p, n)| (up.max(p), down.max(n)))
    }

    /// The changes to a counter or a quota in this node's uncommitted log entries. A change contains running totals, so merging the
    /// returned changes gives the effect of all those entries.
    pub(crate) fn uncommitted_changes<'a>(
        &'a self,
        row: &'a Row,
    ) -> impl Iterator<Item = &'a Change> {
        let uncommitted = self.shards.get(&row.shard()).map(|held| &held.uncommitted);
        uncommitted
            .into_iter()
            .flat_map(move |it| it.totals_of(row))
    }

    pub(crate) fn next_seq(&self, shard: ShardId, origin: Origin) -> Seq {
        let logs = self.shards.get(&shard).map(|s| &s.logs);
        1 + logs
            .and_then(|l| l.get(&origin))
            .map_or(0, |log| log.logged)
    }

    /// An upper bound for the staleness of a local read. For each other writer, it takes the time since this node last
    /// had all of that writer's entries, and returns the maximum. It does not depend on wall clocks. Returns `None` if
    /// no bound is known, for example because this node may lack its own writes.
    pub(crate) fn staleness(&self, now: Duration, shard: ShardId) -> Option<Duration> {
        if !self.has_confirmed_logs(shard)
            || self.lacks_missed(shard)
            || self.is_unrecoverable(shard)
        {
            return None;
        }
        let held = self.shards.get(&shard)?;
        let mut regions = held.placement.writers().regions().values();
        if !regions.all(|nodes| held.ends_reached(nodes)) {
            return None;
        }
        let others = held
            .placement
            .writers()
            .nodes()
            .filter(|node| *node != self.me.node);
        others
            .filter(|node| !held.is_closed(*node))
            .map(|node| {
                let peer = self.peers.get(&node)?;
                let mut fresh_at = peer.known(shard).fresh_at;
                if held.may_have_vouched_writers() {
                    fresh_at = fresh_at.max(self.vouched_fresh_at(now, shard, node));
                }
                if !peer.reachable(now) {
                    fresh_at = fresh_at.max(self.relayed_fresh_at(shard, node));
                }
                if self.rules.broken(Mutant::FreshWhenHeard) {
                    fresh_at = peer.last_message_at;
                }
                Some(now.saturating_sub(fresh_at?))
            })
            .try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))
    }
}

/// The etag and total that the row will have on this replica after the change.
fn preview(before: Option<&State>, change: &State) -> (Bytes, i64) {
    // For a register, return the etag of this write, even if the row keeps another write that wins over it.
    if matches!(change, State::Register(_)) {
        return (change.etag(), 0);
    }
    let mut after = before.cloned();
    match &mut after {
        Some(state) => {
            state.merge(change);
        }
        none => *none = Some(change.clone()),
    }
    let etag = after.as_ref().map_or_else(Bytes::new, State::etag);
    let total = after.as_ref().map_or(Ok(0), State::total).unwrap_or(0);
    (etag, total)
}
