//! The clients of a run with indexes. Each has one session and at most one open request, and never retries.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Order, Row};
use hansa_consistency::request::clear::{Clear, Deletion};
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request,
};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::workload::Mix;

use super::history::{Call, Observation, Write};
use super::oracle::MAPS;
use super::query::{Page, Query, partition_of};
use super::report::Count;
use super::{IndexEvent, Indexes};
use crate::sim::options::{Chances, decorate};
use crate::sim::sdk::{Sdk, update_session};
use crate::sim::world::{CLIENT_US, PATIENCE_US, Scheduled, World};

/// The time for which a client waits for a read, in microseconds. Writes get longer, because an unknown outcome weakens the checks.
const READ_PATIENCE_US: u64 = 1_200_000;
/// The number of the first client's SDK. Other kinds of client have lower numbers.
const FIRST_SDK: u64 = 7000;

#[derive(Debug)]
pub(super) struct Client {
    node: NodeId,
    session: u64,
    context: Context,
    sdk: Sdk,
    /// The last query that returned a page, and that page's token.
    last: Option<(Query, Option<Bytes>)>,
}

impl Client {
    pub(super) fn new(number: usize) -> Client {
        Client {
            node: NodeId(number as u16),
            session: number as u64,
            context: Context::new(),
            sdk: Sdk::new(FIRST_SDK + number as u64),
            last: None,
        }
    }
}

/// A request without a reply.
#[derive(Debug)]
pub(super) struct Pending {
    client: usize,
    call: Call,
    operation: Operation,
}

#[derive(Debug)]
enum Operation {
    /// The position of the write in the history, and the clear that it belongs to.
    Write(usize, Option<Box<Clearing>>),
    Get(Row),
    Page(Query),
    ClearListing(Box<Clearing>),
}

/// A strong clear in progress. It sends its deletions one after another.
#[derive(Debug)]
struct Clearing {
    clear: Clear,
    call: Call,
    /// Any row under the partition key.
    row: Row,
    deletions: Vec<Deletion>,
}

impl Indexes {
    /// Lets a client start its next operation.
    pub(super) fn act(&mut self, world: &mut World, client: usize) {
        if world.now_us >= world.profile.load_us {
            return;
        }
        let running = world.nodes.values().filter(|it| it.replica.is_some());
        let running: Vec<NodeId> = running.map(|it| it.id).collect();
        let Client { node, sdk, .. } = &mut self.clients[client];
        if self.random.chance(500) || !running.contains(node) {
            *node = self.random.pick(&running).copied().unwrap_or(*node);
        }
        sdk.connect(world.nodes.get(&*node), world.now_us);
        let rows = &self.oracle.rows;
        let row = rows[self.random.below(rows.len() as u64) as usize].clone();
        match self.random.below(100) {
            0 => self.start_clear(world, client, row),
            1..=35 => self.write(world, client, row),
            36..=45 => {
                let (call, request) = self.draw_call(world, client, Command::Get(row.clone()));
                self.send(world, client, call, request, Operation::Get(row));
            }
            _ => {
                let query = self.draw_query(client, &row);
                let (call, request) = self.draw_call(world, client, query.command());
                self.send(world, client, call, request, Operation::Page(query));
            }
        }
    }

    /// Continues or repeats the client's last query, often at another node, or draws a new query.
    fn draw_query(&mut self, client: usize, row: &Row) -> Query {
        let (random, indexes) = (&mut self.random, self.catalog.indexes());
        match (self.clients[client].last.take(), random.below(10)) {
            (Some((mut query, next @ Some(_))), 0..=3) => {
                query.resume = next;
                return query;
            }
            (Some((query, _)), 4..=6) => return query,
            _ => {}
        }
        let index = indexes[random.below(indexes.len() as u64) as usize].id;
        let mut query = match random.below(10) {
            0 => Query::of_partition(row),
            1 | 2 => Query::of_shard(row.shard()),
            _ => Query::draw(index, random),
        };
        query.limit = [1, 2, 3, 5, 100][random.below(5) as usize];
        if random.chance(400) {
            query.order = Order::Descending;
        }
        query
    }

    /// Draws the level and the options of a request, and whether it belongs to the session.
    fn draw_call(&mut self, world: &World, client: usize, command: Command) -> (Call, Request) {
        let (random, client) = (&mut self.random, &mut self.clients[client]);
        let Mix { eventual, session } = match command.is_read() {
            true => self.settings.reads,
            false => self.settings.writes,
        };
        let (level, has_session) = match random.below(1000) {
            roll if roll < eventual => (Level::Eventual, false),
            roll if roll < eventual + session => (Level::Session, true),
            _ => (Level::Strong, random.chance(300)),
        };
        let mut request = Request::new(command, level, Duration::ZERO);
        // An eventual request can also carry a token, although it gets no session guarantees.
        if has_session || (level == Level::Eventual && random.chance(300)) {
            request.context = client.context.clone();
        }
        let chances = Chances {
            request_id: 400,
            ack_regions: 30,
            ttl: self.settings.ttl_permille,
            ttl_ms: (1000, 2000),
            keeps_ttl: 0,
            staleness: 500,
            deadline: 40,
        };
        let request = decorate(request, chances, &mut client.sdk, world.now_us);
        let call = Call {
            node: client.node,
            level,
            max_staleness: request.max_staleness,
            session: has_session.then_some(client.session),
            start_us: world.now_us,
            end_us: world.now_us,
        };
        (call, request)
    }

    fn write(&mut self, world: &mut World, client: usize, row: Row) {
        if self.stays_deleted(&row) {
            return self.think(world, client);
        }
        let command = match self.random.chance(850) {
            true => Command::Put(row.clone(), self.oracle.new_value(&row, &mut self.random)),
            false => Command::Delete(row),
        };
        let (call, request) = self.draw_call(world, client, command);
        self.send_write(world, client, call, request, None);
    }

    fn send_write(
        &mut self,
        world: &mut World,
        client: usize,
        call: Call,
        request: Request,
        clearing: Option<Box<Clearing>>,
    ) {
        let (row, value) = match &request.command {
            Command::Put(row, value) => (row.clone(), Some(value.clone())),
            Command::Delete(row) => (row.clone(), None),
            other => unreachable!("these clients only put and delete registers: {other:?}"),
        };
        let operation = Operation::Write(self.history.writes.len(), clearing);
        self.history.writes.push(Write {
            call,
            row,
            value,
            expires: request.ttl.is_some(),
            etag: None,
            is_rejected: false,
        });
        self.send(world, client, call, request, operation);
    }

    fn start_clear(&mut self, world: &mut World, client: usize, row: Row) {
        let value_type = match row.shard().keyspace {
            MAPS => ValueType::Map,
            _ => ValueType::Register,
        };
        let template = Request::new(Command::Get(row.clone()), Level::Strong, Duration::ZERO);
        let clear = Clear::new(value_type, row.clone(), partition_of(&row), template);
        let clear = clear.unwrap_or_else(|error| unreachable!("the clear is valid: {error:?}"));
        let clearing = Clearing {
            clear: clear.with_test_settings(self.random.between(1, 2) as usize, world.rules()),
            call: Call {
                node: self.clients[client].node,
                level: Level::Strong,
                max_staleness: None,
                session: None,
                start_us: world.now_us,
                end_us: world.now_us,
            },
            row,
            deletions: Vec::new(),
        };
        self.continue_clear(world, client, Box::new(clearing));
    }

    fn continue_clear(&mut self, world: &mut World, client: usize, mut clearing: Box<Clearing>) {
        let mut call = clearing.call;
        call.end_us = world.now_us;
        if let Some(deletion) = clearing.deletions.pop() {
            call.start_us = world.now_us;
            self.send_write(world, client, call, deletion.request, Some(clearing));
        } else if let Some(request) = clearing.clear.listing() {
            let operation = Operation::ClearListing(clearing);
            self.send(world, client, call, request, operation);
        } else {
            let (rows, next) = (Vec::new(), None);
            let cleared =
                Observation::Page(Query::of_partition(&clearing.row), Page { rows, next });
            self.history.observations.push((call, cleared));
            self.counts.add(Count::Cleared);
            self.think(world, client);
        }
    }

    fn send(
        &mut self,
        world: &mut World,
        client: usize,
        call: Call,
        request: Request,
        operation: Operation,
    ) {
        let patience_us = match request.command.is_read() {
            true => READ_PATIENCE_US,
            false => PATIENCE_US,
        };
        let number = world.send_request(call.node, request);
        world.schedule(patience_us, Scheduled::Indexes(IndexEvent::Timeout(number)));
        let pending = Pending {
            client,
            call,
            operation,
        };
        self.pending.insert(number, pending);
    }

    /// Ends a request, unless it has ended before. `result` is `None` after a timeout.
    pub(super) fn complete(
        &mut self,
        world: &mut World,
        number: u64,
        result: Option<&Result<Reply, Refusal>>,
    ) {
        let Some(mut pending) = self.pending.remove(&number) else {
            return;
        };
        pending.call.end_us = world.now_us;
        let client = pending.client;
        if let Some(result) = result {
            let Client { sdk, context, .. } = &mut self.clients[client];
            sdk.note_result(world.nodes.get(&pending.call.node), world.now_us, result);
            if pending.call.session.is_some() {
                update_session(context, result);
            }
        }
        let clearing = match result {
            Some(Ok(reply)) => self.succeed(world, pending, reply),
            _ => {
                self.fail(&pending, number, result.and_then(|it| it.as_ref().err()));
                None
            }
        };
        match clearing {
            Some(clearing) => self.continue_clear(world, client, clearing),
            None => self.think(world, client),
        }
    }

    fn fail(&mut self, pending: &Pending, number: u64, refusal: Option<&Refusal>) {
        let reason = refusal.map(|it| it.reason);
        if let Operation::Write(write, _) = pending.operation {
            self.history.writes[write].is_rejected =
                refusal.is_some_and(|it| it.applied == Applied::No);
        }
        self.counts.add(match reason {
            Some(Reason::IndexBuilding) => Count::IndexBuilding,
            _ => Count::Failed,
        });
        // A session that waits for an unreachable region would otherwise stay idle until the partition heals.
        let is_over = reason == Some(Reason::SessionLost) || self.random.chance(300);
        if pending.call.session.is_some() && is_over && reason != Some(Reason::IndexBuilding) {
            let first_free = self.clients.len() as u64;
            let client = &mut self.clients[pending.client];
            (client.session, client.context) = (first_free + number, Context::new());
        }
    }

    /// Records a reply, and returns the clear that must continue.
    fn succeed(&mut self, world: &World, pending: Pending, reply: &Reply) -> Option<Box<Clearing>> {
        let (call, client) = (pending.call, &mut self.clients[pending.client]);
        let is_possible = |row: &Row, found: &Found| match found {
            Found::Value(value) => self.oracle.is_written(row, value),
            _ => *found == Found::Nothing,
        };
        let mut observe = |it| self.history.observations.push((call, it));
        match (pending.operation, &reply.answer) {
            (Operation::Write(write, clearing), Answer::Written { etag, .. }) => {
                let write = &mut self.history.writes[write];
                write.etag = Some(etag.clone());
                observe(Observation::Write(write.row.clone(), etag.clone()));
                self.counts.add(Count::Written);
                return clearing;
            }
            (Operation::ClearListing(mut clearing), _) => {
                clearing.deletions = clearing.clear.plan(reply);
                return Some(clearing);
            }
            (Operation::Get(row), Answer::Read { found, etag, .. }) if is_possible(&row, found) => {
                observe(Observation::Get(row, etag.clone()));
            }
            (Operation::Page(query), answer) => match query.check(&self.oracle, answer) {
                Ok(page) => {
                    self.counts.add_page(&call, &query, &page, &reply.receipt);
                    client.last = Some((query.clone(), page.next.clone()));
                    self.check_omissions(world, &call, (&query, &page), reply);
                    let observation = Observation::Page(query, page);
                    self.history.observations.push((call, observation));
                }
                Err(violation) => self.violations.push(format!("{violation}\n{call:?}")),
            },
            (operation, answer) => self.violations.push(format!(
                "I3: {operation:?} has the impossible answer {answer:?}\n{call:?}"
            )),
        }
        None
    }

    fn think(&mut self, world: &mut World, client: usize) {
        let think_us = CLIENT_US + self.random.below(self.settings.think_us);
        world.schedule(think_us, Scheduled::Indexes(IndexEvent::Act(client)));
    }
}
