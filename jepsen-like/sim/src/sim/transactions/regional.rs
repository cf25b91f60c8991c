//! The clients of a regional keyspace. All regions read, compare-and-set, delete, scan and transact the same few rows. Each client stays
//! in its region, and retries on any node there. `regional/check.rs` has the invariants.

mod check;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::conflict::Conflict;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::limits::REGIONS_MAX;
use hansa_consistency::port;
use hansa_consistency::record::{Entry, RequestId};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{
    Answer, Applied, Command, Level, Reason, Refusal, Reply, Request, Scan,
};
use hansa_consistency::session::Context;
use hansa_consistency::topology::Topology;
use hansa_consistency::transaction::{Call, Committed, Failed, Observed, Target, Verdict, Write};
use hansa_consistency::value::State;
use hansa_consistency::version::{STAMP_BYTES, Stamp};
use hansa_jepsen_check::random::Random;

use super::{CallId, ClientEvent, HostEvent, Receiver, Transactions};
use crate::sim::options::{Chances, decorate};
use crate::sim::world::{CLIENT_US, Scheduled, World};

pub(super) const KEYSPACE: KeyspaceId = KeyspaceId(1);
const CALL_WITHIN: Duration = Duration::from_millis(1500);
const CALLS_MAX: u32 = 4;
const ROWS_PER_PARTITION: usize = 2;
/// A write that waits for other regions stops its client during a partition, so few writes do that.
const CHANCES: Chances = Chances {
    ack_regions: 20,
    ttl: 100,
    keeps_ttl: 100,
    ..Chances::NONE
};

/// The versions of rows, as pairs of a row's number and an etag. The etag of an absent row can be empty.
type Versions = Vec<(usize, Bytes)>;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Kind {
    Get,
    Scan,
    Put,
    EventualPut,
    Delete,
    CompareAndSet(Bytes),
    /// Reads all its rows, and writes this many of them.
    Transact(usize),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Status {
    Open,
    Done,
    NotApplied,
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Operation {
    client: usize,
    region: RegionId,
    kind: Kind,
    rows: Vec<usize>,
    id: RequestId,
    ack_regions: u8,
    has_ttl: bool,
    calls: u32,
    may_have_applied: bool,
    pub(super) status: Status,
    /// The times and the region's periods at the start and at the end.
    times_us: [u64; 2],
    periods: [u32; 2],
    read: Versions,
    written: Versions,
    error: Option<Reason>,
}

#[derive(Debug, Default)]
pub(super) struct Regional {
    rows: Vec<Row>,
    pub(super) operations: Vec<Operation>,
    /// For each row, the value of each version that a node has logged or acknowledged.
    versions: Vec<BTreeMap<Bytes, Option<Bytes>>>,
    /// The states that a node has logged, by row number and stamp.
    logged: BTreeMap<(usize, Stamp), State>,
    /// The losing writes that a node has recorded in its conflict log, with their row numbers.
    losers: Vec<(usize, Stamp)>,
    /// A region starts a new *period* whenever it may have lost all its copies of a row.
    periods: BTreeMap<RegionId, u32>,
    sessions: BTreeMap<usize, Context>,
    violations: Vec<String>,
}

/// A value names its operation and the etags that the operation has read, so a write with an unknown outcome can be checked too.
fn value_of(operation: usize, read: impl Iterator<Item = Bytes>) -> Bytes {
    let mut value = (operation as u32).to_be_bytes().to_vec();
    for etag in read {
        value.push(etag.len() as u8);
        value.extend(etag);
    }
    value.into()
}

fn parse_value(value: &Bytes) -> Option<(usize, Vec<Bytes>)> {
    let (mut rest, mut read) = (value.slice(4.min(value.len())..), Vec::new());
    while let Some(&length) = rest.first() {
        read.push(rest.split_to(1 + usize::from(length)).slice(1..));
    }
    Some((u32::from_be_bytes(*value.first_chunk()?) as usize, read))
}

impl Regional {
    pub(super) fn new(keys: u64, shards: u16) -> Regional {
        let row = |it: usize| {
            Row::new(
                KEYSPACE,
                shards,
                &[b'a' + (it / ROWS_PER_PARTITION) as u8],
                &[it as u8],
                None,
            )
            .ok()
        };
        let rows: Vec<Row> = (0..keys as usize).filter_map(row).collect();
        Regional {
            versions: vec![BTreeMap::new(); rows.len()],
            rows,
            ..Regional::default()
        }
    }

    fn period(&self, region: RegionId) -> u32 {
        self.periods.get(&region).copied().unwrap_or(0)
    }

    pub(super) fn evaluator(
        &self,
        number: usize,
    ) -> impl FnMut(&[Observed]) -> Verdict + Send + use<> {
        let writes = match self.operations[number].kind {
            Kind::Transact(writes) => writes,
            _ => 0,
        };
        move |values: &[Observed]| {
            let write = Write::new(
                Some(value_of(number, values.iter().map(|it| it.etag.clone()))),
                None,
            );
            Verdict::Commit(
                (0..values.len())
                    .map(|it| (it < writes).then(|| write.clone()))
                    .collect(),
            )
        }
    }

    fn draw(&self, region: RegionId, random: &mut Random) -> (Kind, Vec<usize>) {
        let row = random.below(self.rows.len() as u64) as usize;
        let kind = match random.below(20) {
            0..3 => Kind::Get,
            3..5 => {
                let first = row - row % ROWS_PER_PARTITION;
                return (Kind::Scan, (first..first + ROWS_PER_PARTITION).collect());
            }
            5..7 => Kind::Put,
            7 => Kind::EventualPut,
            // The other rows are never deleted, so all their reads identify a version.
            8..12 if row >= self.rows.len() / 2 => Kind::Delete,
            8..14 => {
                let near = self
                    .operations
                    .iter()
                    .rev()
                    .filter(|it| it.region == region);
                let last = near
                    .flat_map(|it| it.written.iter().chain(&it.read))
                    .find(|it| it.0 == row);
                Kind::CompareAndSet(last.map(|it| it.1.clone()).unwrap_or_default())
            }
            _ => {
                let other =
                    (row + 1 + random.below(self.rows.len() as u64 - 1) as usize) % self.rows.len();
                return (
                    Kind::Transact(random.below(4).min(2) as usize),
                    vec![row, other],
                );
            }
        };
        (kind, vec![row])
    }

    /// The command of an operation other than a transaction.
    fn command(&self, number: usize) -> Option<Command> {
        let operation = &self.operations[number];
        let row = self.rows[operation.rows[0]].clone();
        Some(match &operation.kind {
            Kind::Get => Command::Get(row),
            Kind::Scan => {
                let end = [&self.rows[*operation.rows.last()?].as_bytes()[..], &[0]].concat();
                Command::Scan(Scan::ascending(
                    KEYSPACE,
                    row.as_bytes().clone(),
                    end.into(),
                    10,
                ))
            }
            Kind::Put | Kind::EventualPut => Command::Put(row, value_of(number, [].into_iter())),
            Kind::Delete => Command::Delete(row),
            Kind::CompareAndSet(etag) => Command::CompareAndSet(
                row,
                Expect::Etag(etag.clone()),
                Some(value_of(number, [etag.clone()].into_iter())),
            ),
            Kind::Transact(_) => return None,
        })
    }

    fn is_awaited(&self, call: CallId) -> bool {
        let operation = &self.operations[call.request];
        operation.status == Status::Open && operation.calls == call.number
    }

    fn note_reply(&mut self, number: usize, reply: &Reply) {
        let operation = &self.operations[number];
        self.sessions
            .entry(operation.client)
            .or_default()
            .join(&reply.context);
        let durable = &reply.receipt.durable_regions;
        let is_local = match operation.ack_regions {
            0 => durable.iter().all(|it| *it == operation.region),
            _ => durable.contains(&operation.region),
        };
        if operation.kind != Kind::EventualPut && !is_local {
            self.violations.push(format!(
                "R5: another region served {operation:?}: {:?}",
                reply.receipt
            ));
        }
    }

    fn note_answer(&mut self, number: usize, reply: &Reply) {
        self.note_reply(number, reply);
        let value = match self.command(number) {
            Some(Command::Put(_, value) | Command::CompareAndSet(_, _, Some(value))) => Some(value),
            _ => None,
        };
        let operation = &mut self.operations[number];
        let row = operation.rows[0];
        match &reply.answer {
            Answer::Read { etag, .. } => operation.read.push((row, etag.clone())),
            Answer::Written { etag, .. } => {
                operation.written.push((row, etag.clone()));
                self.versions[row].insert(etag.clone(), value);
            }
            Answer::Page { rows, next: None } => {
                let etag = |at: usize| {
                    rows.iter()
                        .find(|it| it.row == self.rows[at])
                        .map(|it| it.etag.clone())
                };
                operation.read = operation
                    .rows
                    .iter()
                    .map(|it| (*it, etag(*it).unwrap_or_default()))
                    .collect();
            }
            _ => {}
        }
    }
}

impl Transactions {
    pub(super) fn act_in_region(&mut self, world: &mut World, client: usize) {
        let regions: Vec<RegionId> = world.topology().regions.keys().copied().collect();
        let region = regions[client % regions.len()];
        if let Some(regional) = self
            .regional
            .as_ref()
            .filter(|_| world.now_us < world.profile.load_us)
        {
            let (kind, rows) = regional.draw(region, &mut self.random);
            self.start_in_region(world, client, region, kind, rows);
        }
    }

    pub(super) fn start_in_region(
        &mut self,
        world: &mut World,
        client: usize,
        region: RegionId,
        kind: Kind,
        rows: Vec<usize>,
    ) {
        let Some(regional) = &mut self.regional else {
            return;
        };
        let mut nodes = world.nodes.values();
        let near = nodes.find(|it| it.region == region && it.replica.is_some());
        let sdk = &mut self.clients[client].sdk;
        let number = regional.operations.len();
        regional.operations.push(Operation {
            client,
            region,
            kind,
            rows,
            id: sdk.current_request_id(near, world.now_us),
            ack_regions: 0,
            has_ttl: false,
            calls: 0,
            may_have_applied: false,
            status: Status::Open,
            times_us: [world.now_us, u64::MAX],
            periods: [regional.period(region), u32::MAX],
            read: Vec::new(),
            written: Vec::new(),
            error: None,
        });
        self.call_in_region(world, number);
    }

    /// Picks a node of a region, even if it is down.
    pub(super) fn node_in(&mut self, world: &World, region: RegionId) -> Option<NodeId> {
        self.random
            .pick(world.topology().regions.get(&region)?)
            .copied()
    }

    fn call_in_region(&mut self, world: &mut World, number: usize) {
        let region = self
            .regional
            .as_ref()
            .map(|it| it.operations[number].region);
        let node = region.and_then(|it| self.node_in(world, it));
        let is_impatient = self.strikes(world, self.settings.faults.impatience);
        let Some(regional) = &mut self.regional else {
            return;
        };
        regional.operations[number].calls += 1;
        let operation = &regional.operations[number];
        let call = CallId {
            request: number,
            number: operation.calls,
        };
        let patience_us = if is_impatient {
            3_000
        } else {
            CALL_WITHIN.as_micros() as u64 + 100_000
        };
        world.schedule(patience_us, Scheduled::Client(ClientEvent::Timeout(call)));
        let Some(node) = node.filter(|it| world.nodes.contains_key(it)) else {
            return;
        };
        let context = regional
            .sessions
            .get(&operation.client)
            .cloned()
            .unwrap_or_default();
        let event = match (regional.command(number), &operation.kind) {
            (Some(command), kind) => {
                let level = if *kind == Kind::EventualPut {
                    Level::Eventual
                } else {
                    Level::Strong
                };
                let deadline = world.nodes[&node].now(world.now_us).monotonic + CALL_WITHIN;
                let request_id =
                    (level == Level::Strong && !command.is_read()).then_some(operation.id);
                let sent = world.next_operation();
                self.pending.insert(sent, Receiver::Plain(call));
                let is_retry = request_id.is_some() && operation.may_have_applied;
                let request = Request {
                    request_id,
                    // Level strong ignores the node of the first attempt.
                    retry_of: is_retry.then_some((node, level)),
                    context,
                    ..Request::new(command, level, deadline)
                };
                // The start time gives all calls of an operation the same options.
                let sdk = &mut self.clients[operation.client].sdk;
                let request = decorate(request, CHANCES, sdk, operation.times_us[0]);
                regional.operations[number].ack_regions = request.ack_regions;
                regional.operations[number].has_ttl |= request.ttl.is_some();
                HostEvent::Step(sent, request)
            }
            (None, kind) => {
                let target = |(at, row): (usize, &usize)| Target {
                    row: regional.rows[*row].clone(),
                    reads: true,
                    reads_expiry: false,
                    writes: matches!(kind, Kind::Transact(writes) if at < *writes),
                };
                let usual = Call::new(
                    operation.rows.iter().enumerate().map(target).collect(),
                    CALL_WITHIN,
                );
                HostEvent::Call(
                    call,
                    Call {
                        region,
                        context,
                        request_id: Some(operation.id),
                        may_be_retry: operation.may_have_applied,
                        record_ttl: self.settings.record_ttl,
                        ..usual
                    },
                )
            }
        };
        world.schedule_at_host(CLIENT_US, node, event);
    }

    pub(super) fn regional_answered(
        &mut self,
        world: &mut World,
        call: CallId,
        result: &Result<Reply, Refusal>,
    ) {
        let Some(regional) = self.regional.as_mut().filter(|it| it.is_awaited(call)) else {
            return;
        };
        match result {
            Ok(reply) => regional.note_answer(call.request, reply),
            Err(refusal) if refusal.reason == Reason::ConditionFailed => {
                let operation = &mut regional.operations[call.request];
                operation.error = Some(refusal.reason);
                operation
                    .read
                    .push((operation.rows[0], refusal.etag.clone()));
            }
            Err(refusal) => return self.regional_failed(world, call, Some(refusal)),
        }
        self.end_in_region(world, call.request, Status::Done);
    }

    pub(super) fn regional_transacted(
        &mut self,
        world: &mut World,
        call: CallId,
        result: &Result<Committed, Failed>,
    ) {
        let Some(regional) = self.regional.as_mut().filter(|it| it.is_awaited(call)) else {
            return;
        };
        let committed = match result {
            Ok(committed) => committed,
            Err(failed) => return self.regional_failed(world, call, Some(&failed.refusal)),
        };
        regional.note_reply(call.request, &committed.reply);
        let operation = &mut regional.operations[call.request];
        operation.read = operation
            .rows
            .iter()
            .copied()
            .zip(committed.read.iter().map(|it| it.etag.clone()))
            .collect();
        self.end_in_region(world, call.request, Status::Done);
    }

    /// Handles an error, or with `None`, a timeout.
    pub(super) fn regional_failed(
        &mut self,
        world: &mut World,
        call: CallId,
        refusal: Option<&Refusal>,
    ) {
        let Some(regional) = self.regional.as_mut().filter(|it| it.is_awaited(call)) else {
            return;
        };
        let operation = &mut regional.operations[call.request];
        operation.may_have_applied |= refusal.is_none_or(|it| it.applied != Applied::No);
        if refusal.is_some_and(|it| it.reason == Reason::SessionLost) {
            regional.sessions.remove(&operation.client);
        }
        if operation.may_have_applied
            && operation.calls < CALLS_MAX
            && operation.kind != Kind::EventualPut
        {
            // After an error, the call's timeout starts the retry, so that retries also follow a long outage.
            if refusal.is_none() {
                self.call_in_region(world, call.request);
            }
            return;
        }
        operation.error = refusal.map(|it| it.reason);
        let status = if operation.may_have_applied {
            Status::Unknown
        } else {
            Status::NotApplied
        };
        self.end_in_region(world, call.request, status);
    }

    fn end_in_region(&mut self, world: &mut World, number: usize, status: Status) {
        let Some(regional) = &mut self.regional else {
            return;
        };
        let period = regional.period(regional.operations[number].region);
        let operation = &mut regional.operations[number];
        operation.status = status;
        if status == Status::Done {
            (operation.times_us[1], operation.periods[1]) = (world.now_us, period);
        }
        // Operations take about a millisecond, so only bursts at common times make them overlap.
        let think_us = self.settings.think_us;
        let pause_us = if self.random.chance(600) {
            0
        } else {
            think_us - world.now_us % think_us
        };
        world.schedule(
            pause_us + self.random.below(2_000),
            Scheduled::Client(ClientEvent::Act(operation.client)),
        );
    }

    /// Records the versions in the log entries and conflicts that a node has written.
    fn note_logged(&mut self, writes: &[port::Write]) {
        let Some(regional) = &mut self.regional else {
            return;
        };
        let records = |family: port::Family| {
            let own = writes.iter().filter(move |it| it.family == family);
            own.filter_map(|it| it.value.as_ref())
        };
        let conflicts =
            records(port::Family::Ledger).filter_map(|it| Conflict::from_record(it).ok());
        for conflict in conflicts {
            let row = regional.rows.iter().position(|it| *it == conflict.row);
            regional
                .losers
                .extend(row.zip(conflict.loser.stamp().copied()));
        }
        let entries = records(port::Family::Log).filter_map(|it| Entry::from_record(it).ok());
        for change in entries.flat_map(|it| it.changes) {
            if let Some(row) = regional.rows.iter().position(|it| *it == change.row) {
                regional.versions[row].insert(
                    change.state.etag().slice(..STAMP_BYTES),
                    change.state.bytes().cloned(),
                );
                if let Some(stamp) = change.state.stamp().copied() {
                    regional.logged.insert((row, stamp), change.state);
                }
            }
        }
    }
}

impl World {
    /// Passes log entries and conflicts to the checker. They wait for the next step if a client has borrowed the checker to cause this one.
    pub(in crate::sim) fn note_regional_entries(
        &mut self,
        entries: impl Iterator<Item = port::Write>,
    ) {
        if self.topology().is_regional(KEYSPACE) {
            self.regional_entries.extend(entries);
        }
        if let Some(transactions) = &mut self.transactions {
            transactions.note_logged(&std::mem::take(&mut self.regional_entries));
        }
    }

    /// Starts a new period in a region.
    fn note_region_reset(&mut self, region: RegionId) {
        if let Some(regional) = self
            .transactions
            .as_mut()
            .and_then(|it| it.regional.as_mut())
        {
            *regional.periods.entry(region).or_default() += 1;
        }
    }

    /// Starts a new period in the regions that do not keep the keyspace, because they delete their votes.
    pub(in crate::sim) fn note_departed_regions(&mut self, next: &Topology) {
        let departed = (0..REGIONS_MAX as u8)
            .map(RegionId)
            .filter(|region| next.voting_regions(KEYSPACE).all(|it| it != *region));
        departed.for_each(|it| self.note_region_reset(it));
    }

    /// Records that a node has lost or recovered its votes. That concerns its region only if no other replica there has kept them.
    pub(in crate::sim) fn note_votes_reset(&mut self, node: NodeId) {
        let may_be_alone = self.profile.replicas == 1 || self.profile.seals || self.profile.evicts;
        if let Some(region) = self
            .nodes
            .get(&node)
            .map(|it| it.region)
            .filter(|_| may_be_alone)
        {
            self.note_region_reset(region);
        }
    }
}
