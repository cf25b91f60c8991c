//! Records the replies that clients get, and checks that a writer's session sees its writes (T4).

use std::slice::from_ref;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request,
};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Committed, Failed, Observed};
use hansa_jepsen_check::transactions::{Body, Outcome, decode_list, encode_list};

use super::clients::Method;
use super::report::Count;
use super::workload::{appended, balance};
use super::{CallId, Receiver, Transactions};
use crate::sim::world::World;

/// A session read of a row that the session's transaction has written.
#[derive(Debug)]
pub(super) struct SessionRead {
    request: usize,
    node: NodeId,
    row: Row,
    /// The version that the transaction wrote.
    etag: Bytes,
}

impl Transactions {
    pub(super) fn transact_answered(
        &mut self,
        world: &mut World,
        call: CallId,
        result: Result<Committed, Failed>,
    ) {
        if !self.awaits(call) {
            return;
        }
        let number = call.request;
        let is_evaluated = result.as_ref().err().is_none_or(|it| {
            matches!(
                it.refusal.reason,
                Reason::ConditionFailed | Reason::NotUnique
            )
        });
        self.requests[number].is_evaluated = is_evaluated;
        // The first requests are openings. Their only condition fails if an earlier opening has committed.
        self.workload.is_open |= is_evaluated;
        self.observe_unique(world, number, &result);
        self.check_conditions(number, &result);
        let committed = match result {
            Ok(committed) => committed,
            // Only a failed condition or a duplicate is recorded. Any other error of a retry says nothing about the earlier calls.
            Err(Failed { refusal, .. }) if call.number > 1 && !is_evaluated => {
                return self.failed(world, call, &refusal, Applied::Maybe);
            }
            Err(Failed { refusal, .. }) => {
                return self.failed(world, call, &refusal, refusal.applied);
            }
        };
        self.extend_session(number, &committed.reply.context);
        if committed.replayed {
            self.counts.add(Count::Replayed);
        } else {
            self.record_values(world, number, &committed.read);
        }
        if self.requests[number].operation.writes() {
            self.acknowledge_writes(world, number, &committed);
        }
        if world.now_us < world.profile.load_us {
            self.counts.add(if committed.id.is_some() {
                Count::Committed
            } else {
                Count::ReadOnly
            });
        }
        self.complete(
            world,
            number,
            Outcome::Ok,
            if committed.replayed { "replayed" } else { "ok" },
        );
    }

    pub(super) fn plain_answered(
        &mut self,
        world: &mut World,
        call: CallId,
        result: &Result<Reply, Refusal>,
    ) {
        if !self.awaits(call) {
            return;
        }
        if let Method::FirstRegistration(_) = self.requests[call.request].method {
            match result.as_ref().map_err(|it| it.reason) {
                Ok(_) => return self.end_first_registration(world, call.request),
                Err(Reason::ConditionFailed) => return self.register_again(world, call.request),
                Err(_) => {}
            }
        }
        let reply = match result {
            Ok(reply) => reply,
            // The error of a retry says nothing about the earlier calls.
            Err(refusal) if call.number > 1 => {
                return self.failed(world, call, refusal, Applied::Maybe);
            }
            Err(refusal) => return self.failed(world, call, refusal, refusal.applied),
        };
        let number = call.request;
        self.extend_session(number, &reply.context);
        self.counts.add(Count::Plain);
        let Answer::Read {
            found,
            etag,
            expires_at,
        } = reply.answer.clone()
        else {
            if let Answer::Written { etag, .. } = &reply.answer {
                let request = &self.requests[number];
                world.note_strong_write(&request.operation.items[0].row, etag, request.invoke_ns);
            }
            return self.complete(world, number, Outcome::Ok, "compare-and-set");
        };
        let value = match found {
            Found::Value(value) => Some(value),
            _ => None,
        };
        let list = Observed {
            value,
            etag,
            expires_at,
        };
        self.record_values(world, number, from_ref(&list));
        self.append_after_get(world, number, list);
    }

    /// Ends a plain read, and starts the compare-and-set that is based on it, if any.
    fn append_after_get(&mut self, world: &mut World, number: usize, list: Observed) {
        let get = &mut self.requests[number];
        let (&Method::Get(Some(element)), Some(Body::Lists(mut accesses))) =
            (&get.method, get.operation.body.clone())
        else {
            return self.complete(world, number, Outcome::Ok, "get");
        };
        get.end(world, Outcome::Ok, "get");
        accesses[0].append = Some(element);
        let (client, operation) = (get.client, self.workload.on_lists(accesses));
        let longer = appended(list.value.as_ref(), &encode_list(&[element]));
        let expect = list
            .value
            .map_or(Expect::Absent, |_| Expect::Etag(list.etag));
        let swap = Command::CompareAndSet(operation.items[0].row.clone(), expect, Some(longer));
        self.start(world, client, operation, Method::Swap(Box::new(swap)));
    }

    fn failed(&mut self, world: &mut World, call: CallId, refusal: &Refusal, applied: Applied) {
        if refusal.reason == Reason::SessionLost
            && let Some(context) = &mut self.clients[self.requests[call.request].client].context
        {
            context.advance(&refusal.context);
        }
        if applied == Applied::Maybe {
            return self.retry(world, call, refusal.reason.name());
        }
        self.counts.add(match refusal.reason {
            Reason::ConditionFailed => Count::ConditionFailed,
            Reason::NotUnique => Count::NotUnique,
            _ => Count::Rejected,
        });
        self.complete(world, call.request, Outcome::Fail, refusal.reason.name());
    }

    fn extend_session(&mut self, number: usize, seen: &Context) {
        if let Some(context) = &mut self.clients[self.requests[number].client].context {
            context.clone_from(seen);
        }
    }

    /// Adds the values that a request has read to its history entry.
    fn record_values(&mut self, world: &mut World, number: usize, values: &[Observed]) {
        let (request, now_ns) = (&mut self.requests[number], world.now_ns());
        let (mut was_collected, mut was_retired) = (false, false);
        for (item, seen) in request.operation.items.iter().zip(values) {
            world.invariants.shown(&item.row, &seen.etag);
            if seen.value.is_some() {
                world
                    .fences
                    .replied(&item.row, &seen.etag, false, request.invoke_ns, now_ns);
            }
            was_collected |= seen.etag.is_empty()
                && world
                    .forgotten
                    .was_collected_since(&item.row, request.invoke_ns);
            was_retired |= seen.etag.is_empty()
                && world
                    .retired
                    .was_collected_since(&item.row, request.invoke_ns);
        }
        // An invalid value becomes one that the checkers reject.
        let balance_of = |seen: &Observed| balance(seen.value.as_ref()).unwrap_or(-1);
        let list_of = |seen: &Observed| {
            decode_list(seen.value.as_deref().unwrap_or_default()).unwrap_or_else(|| vec![u64::MAX])
        };
        match &mut request.operation.body {
            Some(Body::Lists(accesses)) => {
                for (access, seen) in accesses.iter_mut().zip(values) {
                    access.read = Some(list_of(seen));
                }
            }
            // Validation assumes that a row is not deleted and collected during one call. Real tombstones outlive any call, but these
            // runs collect them at once.
            Some(Body::Snapshot { .. })
                if was_collected && request.invoke_ns < world.profile.load_us * 1000 => {}
            Some(Body::Snapshot { balances, .. }) => {
                *balances = values.iter().map(balance_of).collect();
                self.workload.balances.clone_from(balances);
                // A retired tombstone is hidden from validation, like a collected tombstone.
                if was_retired && request.invoke_ns < world.profile.load_us * 1000 {
                    balances.clear();
                }
            }
            Some(Body::Transfer(transfer)) => {
                self.workload.balances[transfer.from as usize] =
                    balance_of(&values[0]) - transfer.amount;
                self.workload.balances[transfer.to as usize] =
                    balance_of(&values[1]) + transfer.amount;
            }
            None => {}
        }
    }

    /// Shows a transaction's writes to the other checks, and reads one of them in each region with the reply's token.
    fn acknowledge_writes(&mut self, world: &mut World, number: usize, committed: &Committed) {
        let request = &self.requests[number];
        let written = world
            .invariants
            .transactions
            .acknowledged(number, committed.id);
        for (at, item) in request.operation.items.iter().enumerate() {
            let etag = committed.etag(at);
            if etag.is_empty() {
                continue;
            }
            if committed.replayed {
                self.counts.add(Count::ReplayedEtag);
            }
            if !written.contains(&(item.row.clone(), etag.clone())) {
                self.violations.push(format!(
                    "T1: the reply to request {number} has version {etag:x} of {:?}, which the request did not write",
                    item.row
                ));
            }
        }
        for (row, etag) in &written {
            world.note_strong_write(row, etag, request.invoke_ns);
        }
        for nodes in world.topology().regions.clone().into_values() {
            let (Some(&node), Some((row, etag))) = (
                self.random.pick(&nodes),
                self.random.pick(&written).cloned(),
            ) else {
                continue;
            };
            let mut get = Request::new(Command::Get(row.clone()), Level::Session, Duration::ZERO);
            get.context = committed.reply.context.clone();
            let read = SessionRead {
                request: number,
                node,
                row,
                etag,
            };
            self.pending
                .insert(world.send_request(node, get), Receiver::Session(read));
        }
    }

    pub(super) fn check_session_read(
        &mut self,
        world: &mut World,
        read: &SessionRead,
        result: &Result<Reply, Refusal>,
    ) {
        let Ok(Answer::Read { etag, .. }) = result.as_ref().map(|it| &it.answer) else {
            return;
        };
        self.counts.add(Count::SessionRead);
        world.invariants.shown(&read.row, etag);
        // An etag starts with the strong version, which can restart after the collection of a tombstone.
        let collected = world
            .forgotten
            .version(&read.row, world.now_ns())
            .to_be_bytes();
        // A replica hides a retired tombstone before it removes the row. All replicas had that tombstone by then.
        let retired = world
            .retired
            .version(&read.row, world.now_ns())
            .to_be_bytes();
        let is_hidden = etag.is_empty() && retired[..] >= read.etag[..retired.len()];
        if *etag < read.etag && collected[..] < read.etag[..collected.len()] && !is_hidden {
            self.violations.push(format!(
                "T4: at {} ms, node {} showed version {etag:x} of {:?} to the session that wrote {:x} ({})",
                world.now_us / 1000,
                read.node.0,
                read.row,
                read.etag,
                self.requests[read.request].note
            ));
        }
    }
}
