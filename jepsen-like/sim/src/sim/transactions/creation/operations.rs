//! Plans each operation with the catalog that its node has applied, sends it, and plans it again if that catalog was outdated.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::index::UniqueIndex;
use hansa_consistency::key::{Row, ShardId, key_prefix, prefix_end};
use hansa_consistency::record::RequestId;
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request, Scan,
};
use hansa_consistency::transaction::{Call, Committed, Failed, Item, ItemChange};

use super::Creation;
use super::catalog::{Catalog, configuration_of};
use super::monitor::{Method, stored_field};
use crate::sim::sdk::Sdk;
use crate::sim::transactions::hosts::Host;
use crate::sim::transactions::report::Count;
use crate::sim::transactions::unique::KEYSPACE;
use crate::sim::transactions::workload::{self, read};
use crate::sim::transactions::{CallId, HostEvent};
use crate::sim::world::{LINK_BROKEN_US, PATIENCE_US, World};

/// The range of the deadlines of plain strong writes, in microseconds. It is short, so that many of them time out.
const PLAIN_DEADLINE_US: (u64, u64) = (400_000, 1_500_000);
/// The pause after an error that says nothing about the rows, in microseconds.
const RETRY_AFTER_US: u64 = 500_000;
/// The session number of the first operation. Other clients have lower numbers.
const FIRST_SESSION: u64 = 1_000_000;
/// The most rows in a page of a scan. The limit is low, so that a check needs several pages.
const PAGE_ROWS: usize = 3;

#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// Gives a row a value with this field. Under the index, a strong write becomes a transaction.
    Put(Row, u64, Method),
    Delete(Row),
    /// Reads all rows in a transaction.
    Snapshot,
    /// Reads a page of the shard with this index at level strong, from its start or from a storage key.
    Scan(u16, Option<Bytes>),
    /// Creates the owner row of a scanned value, in the index with this number.
    FirstRegistration(u32, Row, Bytes),
    /// Makes a row the owner of its value with a transaction, in the index with this number.
    Registration(u32, Row),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Sent,
    /// The operation waits for a newer catalog.
    Outdated,
    Ended {
        at_us: u64,
        error: Option<Reason>,
    },
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) kind: Kind,
    pub(super) host: Host,
    id: RequestId,
    started_us: u64,
    deadline_us: u64,
    status: Status,
    /// The number of times that the operation was planned. The following three fields belong to the latest plan.
    plans: u32,
    items: Vec<Item>,
    value: Option<Bytes>,
    has_duplicates: bool,
    /// The rows and values that the operation has read.
    pub(super) found: Vec<(Row, Bytes)>,
    /// The storage key at which a scan continues.
    pub(super) next: Option<Bytes>,
}

impl Operation {
    /// The result, once the caller may act on it.
    pub(super) fn result(&self, now_us: u64) -> Option<Result<(), Reason>> {
        let Status::Ended { at_us, error } = self.status else {
            return None;
        };
        match error {
            None => Some(Ok(())),
            Some(reason @ (Reason::NotUnique | Reason::ConditionFailed)) => Some(Err(reason)),
            Some(reason) => (now_us >= at_us + RETRY_AFTER_US).then_some(Err(reason)),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.status, Status::Ended { .. })
    }

    fn end(&mut self, at_us: u64, error: Option<Reason>) {
        self.status = Status::Ended { at_us, error };
    }

    fn fail(&mut self, world: &mut World, refusal: &Refusal) {
        let monitor = &mut world.barriers;
        match (refusal.applied == Applied::No, &self.value) {
            (true, Some(value)) => monitor.forbid(value, refusal.reason.name()),
            (false, Some(_)) => monitor.counts.add(Count::Unknown),
            (_, None) => {}
        }
        if refusal.reason == Reason::NotUnique {
            monitor.counts.add(Count::NotUnique);
        }
        if refusal.is_outdated_plan() && !self.has_ended() {
            monitor.counts.add(Count::OutdatedPlan);
            self.status = Status::Outdated;
        } else {
            self.end(world.now_us, Some(refusal.reason));
        }
    }
}

fn write(row: &Row, change: ItemChange) -> Item {
    Item {
        change: Some(change),
        ..read(row.clone())
    }
}

fn scan(index: u16, from: Option<Bytes>) -> Command {
    let keyspace = KEYSPACE;
    let start = key_prefix(ShardId { keyspace, index }, b"");
    let end = prefix_end(&start).unwrap_or_default();
    Command::Scan(Scan::ascending(
        KEYSPACE,
        from.unwrap_or(start),
        end,
        PAGE_ROWS,
    ))
}

impl Creation {
    pub(super) fn applied_catalog(&self, host: Host) -> Catalog {
        let applied = self.applied.get(&host);
        applied.map(|it| Catalog::of(it)).unwrap_or_default()
    }

    /// Starts an operation at a running node, and returns its number.
    pub(super) fn start(&mut self, world: &mut World, host: Host, kind: Kind) -> usize {
        let number = self.operations.len();
        let within_us = match &kind {
            Kind::Put(_, _, Method::Strong) if self.applied_catalog(host).is_empty() => self
                .random
                .between(PLAIN_DEADLINE_US.0, PLAIN_DEADLINE_US.1),
            _ => PATIENCE_US,
        };
        let mut sdk = Sdk::new(FIRST_SESSION + number as u64);
        self.operations.push(Operation {
            kind,
            host,
            id: sdk.current_request_id(world.nodes.get(&host.node), world.now_us),
            started_us: world.now_us,
            deadline_us: world.now_us + within_us,
            status: Status::Sent,
            plans: 0,
            items: Vec::new(),
            value: None,
            has_duplicates: false,
            found: Vec::new(),
            next: None,
        });
        self.plan(world, number);
        number
    }

    fn plan(&mut self, world: &mut World, number: usize) {
        let host = self.operations[number].host;
        let mut indexes = self.applied_catalog(host).indexes(world.shards());
        let operation = &mut self.operations[number];
        if let Kind::FirstRegistration(index, ..) | Kind::Registration(index, _) = operation.kind {
            indexes.retain(|it| it.index.id.number == index);
            if indexes.is_empty() {
                // A dropped index needs no registration.
                return operation.end(world.now_us, None);
            }
        }
        operation.plans += 1;
        operation.status = Status::Sent;
        operation.has_duplicates = indexes.iter().any(|it| it.has_duplicates);
        let request = |command, level| Request::new(command, level, Duration::ZERO);
        let items: Vec<Item> = match operation.kind.clone() {
            Kind::Put(row, field, method) => {
                return self.plan_put(world, number, row, field, method, indexes);
            }
            Kind::Scan(shard, from) => {
                return self.send(world, number, request(scan(shard, from), Level::Strong));
            }
            Kind::FirstRegistration(_, row, value) => {
                let times = (Hlc::ZERO, Hlc::ZERO);
                let first = indexes[0].first_registration(&row, &value, times, Duration::ZERO);
                let first = first.unwrap_or_else(|| unreachable!("the index includes every value"));
                return self.send(world, number, first);
            }
            Kind::Delete(row) => vec![write(&row, ItemChange::Delete)],
            Kind::Snapshot => self.rows.iter().cloned().map(read).collect(),
            Kind::Registration(_, row) => vec![read(row)],
        };
        self.transact(world, number, items, indexes);
    }

    fn plan_put(
        &mut self,
        world: &mut World,
        number: usize,
        row: Row,
        field: u64,
        method: Method,
        indexes: Vec<UniqueIndex>,
    ) {
        let method = match method {
            Method::Strong if !indexes.is_empty() => Method::Transaction,
            _ => method,
        };
        let operation = &mut self.operations[number];
        // Each plan writes other bytes, so a stored value identifies its plan.
        let value = serde_json::json!({ "a": field, "operation": number, "plan": operation.plans });
        let value = Bytes::from(value.to_string());
        operation.value = Some(value.clone());
        world.barriers.track(&value, &row, field, method);
        let (node, id) = (&world.nodes[&operation.host.node], operation.id);
        let planned: Vec<u32> = indexes.iter().map(|it| it.index.id.number).collect();
        if configuration_of(node).is_some_and(|it| Catalog::of(it).numbers() != planned) {
            let cause = "a plan with other indexes than its replica knew";
            world.barriers.forbid(&value, cause);
        }
        let level = match method {
            Method::Weak => Level::Eventual,
            Method::Strong => Level::Strong,
            Method::Transaction => {
                // The transaction also reads the rows that seem to have the value, so its reply shows whether it has made a duplicate.
                let has_value = |it: &&Row| stored_field(&world.barriers, node, it) == Some(field);
                let rivals = self.rows.iter().filter(|it| **it != row).filter(has_value);
                let mut items = vec![write(&row, ItemChange::Put(value))];
                items.extend(rivals.cloned().map(read));
                return self.transact(world, number, items, indexes);
            }
        };
        let request = Request {
            request_id: (level == Level::Strong).then_some(id),
            ..Request::new(Command::Put(row, value), level, Duration::ZERO)
        };
        self.send(world, number, request);
    }

    fn catalog_version(&self, host: Host) -> u64 {
        self.applied.get(&host).map_or(0, |it| it.version)
    }

    fn send(&mut self, world: &mut World, number: usize, mut request: Request) {
        let operation = &self.operations[number];
        let node = operation.host.node;
        request.catalog = self.catalog_version(operation.host);
        request.deadline = world.nodes[&node].now(operation.deadline_us).monotonic;
        let sent = world.next_operation();
        self.pending.insert(sent, number);
        world.schedule_at_host(0, node, HostEvent::Step(sent, request));
    }

    fn transact(
        &mut self,
        world: &mut World,
        number: usize,
        items: Vec<Item>,
        indexes: Vec<UniqueIndex>,
    ) {
        let catalog = self.catalog_version(self.operations[number].host);
        let operation = &mut self.operations[number];
        let left = Duration::from_micros(operation.deadline_us - world.now_us);
        let call = Call {
            unique: indexes,
            catalog,
            registers_owners: matches!(operation.kind, Kind::Registration(..)),
            request_id: Some(operation.id),
            digests: [number as u64 + 1; 2],
            ..Call::new(items.iter().map(Item::target).collect(), left)
        };
        operation.items = items;
        let id = CallId {
            request: number,
            number: operation.plans,
        };
        world.schedule_at_host(0, operation.host.node, HostEvent::Call(id, call));
    }

    /// The contents of an operation's latest transaction.
    pub(in crate::sim::transactions) fn transaction(&self, number: usize) -> workload::Operation {
        workload::Operation {
            body: None,
            action: None,
            items: self.operations[number].items.clone(),
        }
    }

    /// Ends the operations whose deadlines have passed, and plans those again whose nodes have caught up with their replicas.
    pub(super) fn replan_or_expire(&mut self, world: &mut World) {
        for number in 0..self.operations.len() {
            let Operation {
                host,
                status,
                deadline_us,
                ..
            } = self.operations[number];
            if status == Status::Outdated && world.now_us < deadline_us && host.is_running(world) {
                if configuration_of(&world.nodes[&host.node]) == self.applied.get(&host) {
                    self.plan(world, number);
                }
            } else if world.now_us > deadline_us + LINK_BROKEN_US {
                let operation = &mut self.operations[number];
                if !operation.has_ended() {
                    operation.end(world.now_us, Some(Reason::DeadlineExceeded));
                }
            }
        }
    }

    /// Handles a replica's reply if this module has sent the request.
    pub(in crate::sim::transactions) fn answered(
        &mut self,
        world: &mut World,
        request: u64,
        result: &Result<Reply, Refusal>,
    ) {
        let Some(number) = self.pending.remove(&request) else {
            return;
        };
        let operation = &mut self.operations[number];
        let reply = match result {
            Ok(reply) => reply,
            Err(refusal) => return operation.fail(world, refusal),
        };
        match (&reply.answer, &operation.kind) {
            (Answer::Written { etag, .. }, Kind::Put(row, _, Method::Strong)) => {
                world.barriers.acknowledge(row, etag);
            }
            (Answer::Page { rows, next }, _) => {
                let values = rows.iter().filter_map(|it| match &it.found {
                    Found::Value(value) => Some((it.row.clone(), value.clone())),
                    _ => None,
                });
                operation.found = values.filter(|it| !it.0.is_internal()).collect();
                operation.next.clone_from(next);
            }
            _ => {}
        }
        operation.end(world.now_us, None);
    }

    /// Handles a coordinator's reply.
    pub(in crate::sim::transactions) fn transacted(
        &mut self,
        world: &mut World,
        call: CallId,
        result: &Result<Committed, Failed>,
    ) {
        let operation = &mut self.operations[call.request];
        let committed = match result {
            Ok(committed) => committed,
            Err(failed) => return operation.fail(world, &failed.refusal),
        };
        let monitor = &mut world.barriers;
        if operation.items.iter().any(|it| it.change.is_some()) {
            monitor.counts.add(Count::Committed);
            let ledger = &mut world.invariants.transactions;
            for (row, etag) in ledger.acknowledged(call.request, committed.id) {
                monitor.acknowledge(&row, &etag);
            }
        }
        let values = operation.items.iter().zip(&committed.read);
        operation.found = values
            .filter_map(|(item, seen)| Some((item.row.clone(), seen.value.clone()?)))
            .collect();
        monitor.check_snapshot(&operation.found, operation.started_us);
        if let Kind::Put(row, field, _) = &operation.kind
            && operation.has_duplicates
        {
            monitor.check_taken_value(row, *field, &operation.found, operation.started_us);
        }
        operation.end(world.now_us, None);
    }
}
