//! Turns the replies of a run with queues into its history, and checks the rules that need only one request.

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::Row;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request,
};
use hansa_consistency::transaction::{
    Committed, Condition, Failed, Item, ItemChange, Observed, Write,
};
use hansa_consistency::value::State;

use super::checker::{Effect, Step, stamp_of};
use super::{Body, Queues, Status, may_be_retry};
use crate::sim::outcomes::copy_delay_us;
use crate::sim::rare::Case;
use crate::sim::sdk::update_session;
use crate::sim::transactions::CallId;
use crate::sim::transactions::options::meets;
use crate::sim::world::World;

fn observed(found: &Found, etag: &Bytes, expires_at: Hlc) -> Observed {
    let value = match found {
        Found::Value(value) => Some(value.clone()),
        _ => None,
    };
    Observed {
        value,
        etag: etag.clone(),
        expires_at,
    }
}

/// The write of a plain request, if it has one.
fn write_of(request: &Request) -> Option<Write> {
    let value = match request.command.parts().first()? {
        Command::Put(_, value) => Some(value.clone()),
        Command::CompareAndSet(_, _, value) => value.clone(),
        Command::Delete(_) => None,
        Command::Merge(_, _, state) => state.bytes().cloned(),
        _ => return None,
    };
    Some(Write {
        value,
        ttl: request.ttl,
        keeps_ttl: request.keeps_ttl,
    })
}

fn write_of_item(item: &Item) -> Option<Write> {
    let value = match item.change.as_ref()? {
        ItemChange::Put(value) => Some(value.clone()),
        ItemChange::Delete | ItemChange::Add(_) => None,
    };
    Some(Write {
        value,
        ttl: item.ttl,
        keeps_ttl: item.keeps_ttl,
    })
}

fn condition_of(request: &Request) -> Option<Condition> {
    let Command::CompareAndSet(_, expect, _) = &request.command else {
        return None;
    };
    Some(match expect {
        Expect::Absent => Condition::Found(false),
        Expect::Etag(etag) => Condition::Etag(etag.clone()),
        Expect::Value(value) => Condition::Value(value.clone()),
    })
}

/// The result of a plain request, as far as it shows the row.
fn effect_of(request: &Request, answer: &Answer) -> Option<Effect> {
    Some(match (&request.command, answer) {
        (
            Command::Get(_),
            Answer::Read {
                found,
                etag,
                expires_at,
            },
        ) => Effect::Read(observed(found, etag, *expires_at)),
        (_, Answer::Page { rows, next }) => match rows.first() {
            Some(it) => Effect::Read(observed(&it.found, &it.etag, it.expires_at)),
            None if next.is_none() => Effect::Absent,
            None => return None,
        },
        (Command::Touch(_), Answer::Written { etag, .. }) => match answer.touched() {
            Some(expires_at) => Effect::Touch {
                etag: etag.clone(),
                expires_at,
                ttl: request.ttl?,
            },
            None => Effect::Absent,
        },
        (Command::Merge(..) | Command::Atomic(..), _) => return None,
        (_, Answer::Written { etag, .. }) => Effect::Write {
            etag: etag.clone(),
            write: write_of(request)?,
            conditions: Vec::from_iter(condition_of(request)),
        },
        _ => return None,
    })
}

/// The result of a committed transaction for the item at this position. An etag is empty if the reply to its prepare was lost.
fn effect_of_item(item: &Item, at: usize, committed: &Committed) -> Option<Effect> {
    let read = committed.read.get(at).filter(|_| item.target().reads);
    let etag = committed.etag(at);
    let Some(write) = write_of_item(item).filter(|_| !etag.is_empty()) else {
        return read
            .filter(|it| !it.etag.is_empty())
            .map(|it| Effect::Version(it.etag.clone()));
    };
    let found = read.map(|it| match it.value.clone() {
        _ if !it.etag.is_empty() => Condition::Etag(it.etag.clone()),
        Some(value) => Condition::Value(value),
        None => Condition::Found(false),
    });
    Some(Effect::Write {
        etag,
        write,
        conditions: item.condition.iter().cloned().chain(found).collect(),
    })
}

impl Queues {
    /// Handles a replica's reply if it belongs to a plain call.
    pub(in crate::sim::transactions) fn answered(
        &mut self,
        world: &mut World,
        operation: u64,
        result: &Result<Reply, Refusal>,
    ) {
        let Some(call) = self
            .pending
            .remove(&operation)
            .filter(|it| self.awaits(*it))
        else {
            return;
        };
        let (number, sent) = (call.request, &self.requests[call.request]);
        let (Body::Plain(row, request), client) =
            (sent.body.clone(), &mut self.clients[sent.client])
        else {
            return;
        };
        if let Ok(reply) = result {
            client.sdk.note_reply(sent.first_node, reply);
        }
        if let Some(context) = &mut client.context {
            update_session(context, result);
        }
        let effect = match (result, condition_of(&request)) {
            (Ok(reply), _) => {
                self.note_other_answer(world, number, &row, &request, &reply.answer);
                effect_of(&request, &reply.answer)
            }
            (Err(refusal), Some(condition)) if refusal.reason == Reason::ConditionFailed => {
                Some(Effect::Failure(refusal.etag.clone(), condition))
            }
            (Err(refusal), _) => return self.failed(world, call, refusal),
        };
        let is_strong = request.level == Level::Strong;
        if let Some(effect) = effect {
            self.check_session(world, number, &row, &request, &effect);
            match &effect {
                Effect::Read(read) => self.note_shown(number, &row, read),
                Effect::Write { etag, write, .. } => self.note_written(&row, etag, write),
                _ => {}
            }
            if is_strong {
                self.add_step(world, number, vec![(row, effect)]);
            }
        }
        self.end(world, number, Status::Done(None), is_strong);
    }

    /// Keeps the state that a request has read, and counts the less common commands.
    fn note_other_answer(
        &mut self,
        world: &mut World,
        number: usize,
        row: &Row,
        request: &Request,
        answer: &Answer,
    ) {
        let counts = &mut world.census.counts;
        match (&request.command, answer) {
            (
                Command::GetState(_),
                Answer::Read {
                    found: Found::Value(record),
                    ..
                },
            ) => match State::from_record(record) {
                Ok(state) => {
                    let read = Observed {
                        value: state.bytes().cloned(),
                        etag: state.etag(),
                        expires_at: state.expires_at(),
                    };
                    self.note_shown(number, row, &read);
                    self.saved.insert(row.clone(), state);
                }
                Err(error) => self.violations.push(format!(
                    "Q2: request {number} read an invalid state: {error}"
                )),
            },
            (Command::Scan(_), _) => {
                counts.add_if(Case::StrongScan, request.level == Level::Strong)
            }
            (Command::Atomic(..), _) => counts.add(Case::AtomicWrite),
            (Command::Merge(..), _) => counts.add(Case::Merge),
            _ => {}
        }
    }

    /// Checks Q7.
    fn check_session(
        &mut self,
        world: &World,
        number: usize,
        row: &Row,
        request: &Request,
        effect: &Effect,
    ) {
        let client = &mut self.clients[self.requests[number].client];
        let Some(stamp) = effect
            .etag()
            .map(stamp_of)
            .filter(|_| client.context.is_some())
        else {
            return;
        };
        let seen = client.seen.entry(row.clone()).or_default();
        if stamp > *seen {
            *seen = stamp;
        } else if stamp < *seen && request.level != Level::Eventual && !world.drawn.lost_data {
            self.violations.push(format!(
                "Q7: a session that has seen version {seen:x} gets {effect:?}\nrequest {number}: {request:?}"
            ));
        }
    }

    fn note_shown(&mut self, number: usize, row: &Row, read: &Observed) {
        self.history.shown.push((number, row.clone(), read.clone()));
        self.note_latest(row, read.clone());
    }

    fn note_written(&mut self, row: &Row, etag: &Bytes, write: &Write) {
        let written = Observed {
            value: write.value.clone(),
            etag: etag.clone(),
            ..Observed::default()
        };
        self.note_latest(row, written);
    }

    fn note_latest(&mut self, row: &Row, version: Observed) {
        let latest = self.latest.entry(row.clone()).or_default();
        if version.etag > latest.etag {
            *latest = version;
        }
    }

    fn add_step(&mut self, world: &World, number: usize, effects: Vec<(Row, Effect)>) {
        self.history.steps.push(Step {
            request: number,
            began_us: self.requests[number].began_us,
            ended_us: world.now_us,
            effects,
        });
    }

    /// Handles an error other than a failed condition. The error of a retry says nothing about the earlier calls.
    fn failed(&mut self, world: &mut World, call: CallId, refusal: &Refusal) {
        match refusal.applied == Applied::No && call.number == 1 {
            true => self.end(world, call.request, Status::Rejected, false),
            false => self.retry(world, call.request),
        }
    }

    /// Handles a coordinator's reply.
    pub(super) fn transacted(
        &mut self,
        world: &mut World,
        call: CallId,
        result: &Result<Committed, Failed>,
    ) {
        let (number, request) = (call.request, &self.requests[call.request]);
        if call.number > request.calls {
            return self.check_copy(world, number, result);
        }
        let Body::Transaction(items, ..) = request.body.clone() else {
            return;
        };
        if !self.awaits(call) {
            return;
        }
        let writes = items.iter().any(|it| it.change.is_some());
        let status = match result {
            Ok(committed) => {
                self.note_commit(world, number, &items, committed);
                if writes {
                    world
                        .invariants
                        .transactions
                        .acknowledged(number, committed.id);
                }
                Status::Done(committed.id)
            }
            Err(failed) if failed.refusal.reason == Reason::ConditionFailed => {
                self.note_failed_items(world, call, &items, failed);
                Status::Rejected
            }
            Err(failed) => return self.failed(world, call, &failed.refusal),
        };
        self.end(world, number, status, true);
        // The failure of an SDK's first call has no record. An SDK sends that call only once, and does not retry after its reply.
        if writes
            && (result.is_ok() || may_be_retry(call))
            && let Some(delay_us) = copy_delay_us(&mut self.random)
            && world.now_us + delay_us < world.profile.load_us
        {
            let copy = CallId {
                number: call.number + 1,
                ..call
            };
            let node = self.any_node(world);
            self.send_transaction(world, copy, node, delay_us);
        }
    }

    fn note_commit(
        &mut self,
        world: &mut World,
        number: usize,
        items: &[Item],
        committed: &Committed,
    ) {
        world
            .census
            .counts
            .add_if(Case::Commit, committed.id.is_some());
        if let Some(context) = &mut self.clients[self.requests[number].client].context {
            context.clone_from(&committed.reply.context);
        }
        let mut effects = Vec::new();
        for (at, item) in items.iter().enumerate() {
            if let Some(read) = committed.read.get(at).filter(|it| !it.etag.is_empty()) {
                self.check_condition(number, item, read, true);
                self.note_shown(number, &item.row, read);
                if item.read {
                    self.note_expiry(world, number, &item.row, read);
                }
            }
            let effect = effect_of_item(item, at, committed);
            if let Some(Effect::Write { etag, write, .. }) = &effect {
                self.note_written(&item.row, etag, write);
            }
            effects.extend(effect.map(|it| (item.row.clone(), it)));
        }
        self.add_step(world, number, effects);
    }

    /// The reply to a retry has separate reads of the current rows, on which the conditions may hold again.
    fn note_failed_items(&mut self, world: &World, call: CallId, items: &[Item], failed: &Failed) {
        for failure in &failed.items {
            let Some(read) = failure.current.as_ref().filter(|it| !it.etag.is_empty()) else {
                continue;
            };
            let item = &items[failure.index];
            if !may_be_retry(call) {
                self.check_condition(call.request, item, read, false);
            }
            self.note_shown(call.request, &item.row, read);
            self.note_expiry(world, call.request, &item.row, read);
            let effect = Effect::Version(read.etag.clone());
            self.add_step(world, call.request, vec![(item.row.clone(), effect)]);
        }
    }

    /// Subjects a row in a transaction's reply to Q5. The read is a separate step, because a step has one effect on each row. Prepares
    /// check the expiry only in stored format 7.
    fn note_expiry(&mut self, world: &World, number: usize, row: &Row, read: &Observed) {
        if world.has_switched_by(self.requests[number].began_us) {
            self.add_step(
                world,
                number,
                vec![(row.clone(), Effect::Read(read.clone()))],
            );
        }
    }

    /// Checks Q4 for a value in a transaction's reply.
    fn check_condition(&mut self, number: usize, item: &Item, read: &Observed, has_held: bool) {
        if item
            .condition
            .as_ref()
            .is_some_and(|it| meets(read, it) != has_held)
        {
            let verb = if has_held { "held" } else { "failed" };
            self.violations.push(format!(
                "Q4: the condition of {item:?} in request {number} {verb} on {read:?}"
            ));
        }
    }

    /// Checks Q8 for the reply to a copy.
    fn check_copy(&mut self, world: &mut World, number: usize, result: &Result<Committed, Failed>) {
        let status = match result {
            Ok(committed) => Status::Done(committed.id),
            Err(it) if it.refusal.reason == Reason::ConditionFailed => Status::Rejected,
            Err(it) if it.refusal.reason == Reason::Invalid => Status::Unknown,
            Err(_) => return,
        };
        world.census.counts.add(Case::CopyOfTransaction);
        let request = &self.requests[number];
        if status != request.status {
            self.violations.push(format!(
                "Q8: a copy has the result {result:?}\nrequest {number}: {request:?}"
            ));
        }
    }

    /// Adds the writes whose versions the steps lack, and checks that no rejected transaction has committed (Q8).
    pub(super) fn add_unacknowledged_writes(&mut self, world: &World) {
        let (ledger, history) = (&world.invariants.transactions, &mut self.history);
        for (number, request) in self.requests.iter().enumerate() {
            match &request.body {
                Body::Plain(_, _) if request.status == Status::Rejected => {}
                Body::Plain(row, plain) if plain.level != Level::Strong => {
                    history
                        .weak_writes
                        .extend(write_of(plain).map(|it| (row.clone(), it)));
                }
                Body::Plain(_, _) if request.status == Status::Done(None) => {}
                Body::Plain(row, plain) => history
                    .unknown_writes
                    .extend(write_of(plain).map(|it| (row.clone(), it))),
                Body::Transaction(items, ..) => {
                    // An attempt that aborts has reserved strong versions.
                    history
                        .rows_with_gaps
                        .extend(items.iter().map(|it| it.row.clone()));
                    if !ledger.is_committed(number) {
                        continue;
                    }
                    if request.status == Status::Rejected {
                        self.violations.push(format!(
                            "Q8: the rejected request {number} has committed: {request:?}"
                        ));
                    }
                    for item in items {
                        if !history.has_write(number, &item.row) {
                            history
                                .unknown_writes
                                .extend(write_of_item(item).map(|it| (item.row.clone(), it)));
                        }
                    }
                }
            }
        }
    }
}
