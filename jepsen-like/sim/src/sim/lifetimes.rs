//! Runs in which counters and set elements expire, and clients clear whole partition keys.
//!
//! These runs have the usual nodes, network and faults, but their own clients and their own checker (`lifetimes/checker.rs`).
//! Consecutive seeds cycle through three variants:
//!
//! | Variant | Additional check |
//! | --- | --- |
//! | No time to live | Final reads show exactly the updates that no clear has deleted. |
//! | Immediate tombstone collection | All rows leave all disks after they expire. |
//! | No tombstone collection | The replicas converge while they still store the expired rows. |

mod checker;

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, NodeId, Row, sort_prefix};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::Retention;
use hansa_consistency::request::clear::{Clear, Deletion};
use hansa_consistency::request::{Answer, Applied, Command, Found, Level, Reply, Request};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

use self::checker::{Kind, NEVER, Operation};
use super::client::{COUNTERS, SETS, SHARDS};
use super::profile::Profile;
use super::world::{PATIENCE_US, World};
use super::{CONVERGED_WITHIN_US, Run, converge, repair};

const TTL: Duration = Duration::from_secs(3);
const CLIENTS: usize = 6;
const KEYS: u8 = 4;
const ROWS: u8 = 3;
/// A clear lists this many rows at a time, so that it needs several pages.
const PAGE_ROWS: usize = 2;
/// The first three keys take turns to be written for this long, so each of them is idle for long enough to expire.
const TURN_US: u64 = 3_000_000;
/// How often the clients check their timers, in microseconds.
const TICK_US: u64 = 10_000;
/// The time in which expired rows must leave all disks, in microseconds.
const RECLAIMED_WITHIN_US: u64 = 120_000_000;

/// Adapts a profile. No disk loses data and no clock jumps, because the checker does not excuse either.
pub(super) fn adapt(mut profile: Profile, seed: u64) -> Profile {
    profile.processes = 0;
    profile.load_us = 20_000_000;
    profile.upgraded_us = 0;
    profile.evicts = false;
    profile.skew_ms = profile.skew_ms.min(100);
    // A collection needs every replica, so partitions must leave time for it.
    profile.fault_every_us = profile.fault_every_us.max(1_500_000);
    let faults = &mut profile.faults;
    faults.heal *= 3;
    (faults.lost_tail, faults.wiped) = (0, 0);
    (faults.clock, faults.astray) = (0, 0);
    profile.retention.deleted = match collects(seed) {
        true => Duration::from_millis(1),
        false => Retention::default().deleted,
    };
    profile
}

fn ttl_of(seed: u64) -> Option<Duration> {
    (!seed.is_multiple_of(3)).then_some(TTL)
}

fn collects(seed: u64) -> bool {
    seed % 3 == 1
}

/// Runs one seed with a profile from [`adapt`].
pub(super) fn simulate(seed: u64, profile: Profile, rules: Rules) -> Run {
    let (load_us, ttl) = (profile.load_us, ttl_of(seed));
    let mut world = World::new(seed, profile, rules);
    world.set_ttl(ttl);
    // A run loses data at most once, so this keeps rebalancing from force-removing a node with its writes.
    world.drawn.lost_data = true;
    let mut clients = Clients::new(seed, rules);
    clients.run(&mut world, load_us);
    world.heal();
    world.run_until(world.now_us + 1_000_000);
    let deadline = world.now_us + CONVERGED_WITHIN_US;
    converge(&mut world, deadline);

    let mut violations = Vec::new();
    let mut report = |property: &str, text: String| violations.push((property.to_owned(), text));
    if world.converged() {
        clients.read_all_rows(&mut world);
    } else {
        let differences = repair::differences(&world);
        report("converges", format!("replicas differ:{differences}"));
    }
    let ttl_us = ttl.map_or(NEVER, |it| it.as_micros() as u64);
    let mut operations = clients.completed;
    operations.sort_by_key(|it| it.invoked_us);
    for text in checker::check(&operations, ttl_us).into_iter().take(3) {
        report("lifetimes", text);
    }
    if collects(seed)
        && let Some(text) = await_reclamation(&mut world)
    {
        report("cleanup", text);
    }
    world.check_stores();
    for text in world.failures.iter().chain(world.invariants.violations()) {
        report("invariant", text.clone());
    }
    for text in world.observer.violations() {
        report("wire", text.clone());
    }
    if let Some((property, text)) = world.store_violation.take() {
        report(property, text);
    }
    Run {
        seed,
        trace: world.trace(),
        virtual_us: world.now_us,
        steps: world.steps(),
        notes: world.notes,
        refused: world.faults.refused,
        history: world.history,
        violations,
    }
}

/// Waits until no disk has a row. Describes a row that remains.
fn await_reclamation(world: &mut World) -> Option<String> {
    let deadline = world.now_us + RECLAIMED_WITHIN_US;
    loop {
        let mut nodes = world.nodes.values();
        let (node, row) = nodes.find_map(|it| Some((it.id, it.disk.records().pop_first()?)))?;
        if world.now_us >= deadline {
            return Some(format!("node {} still stores {row:?}", node.0));
        }
        world.run_until(world.now_us + 1_000_000);
    }
}

fn row_of(operation: &Operation) -> Option<Row> {
    let (key, name) = ([operation.key], [operation.row]);
    match operation.keyspace {
        SETS => Row::new(SETS, SHARDS, &key, b"", Some(&name[..])).ok(),
        keyspace => Row::new(keyspace, SHARDS, &key, &name, None).ok(),
    }
}

/// The total in a reply, or whether an element was found.
fn shown_by(kind: Kind, answer: &Answer) -> Option<i64> {
    match (kind, answer) {
        (Kind::Increment(_), Answer::Written { total, .. }) => Some(*total),
        (_, Answer::Read { found, .. }) => Some(match found {
            Found::Total(total) => *total,
            found => i64::from(*found == Found::Member),
        }),
        _ => None,
    }
}

/// An operation in flight.
struct Pending {
    operation: Operation,
    /// The requests without an answer, by number. Those of a clear's deletions have their deletion.
    requests: BTreeMap<u64, Option<Deletion>>,
    clear: Option<Clear>,
    has_failed: bool,
}

#[derive(Default)]
struct Client {
    node: Option<NodeId>,
    session: Context,
    pending: Option<Pending>,
    /// When the client starts its next operation, or stops waiting for answers.
    due_us: u64,
    /// The client's latest updates. It returns to their rows, because its session must observe them.
    recent: Vec<Operation>,
}

struct Clients {
    random: Random,
    rules: Rules,
    clients: Vec<Client>,
    /// The number of increments that were sent to each counter.
    increments: BTreeMap<(u8, u8), u32>,
    /// The operations that were applied or may have been applied.
    completed: Vec<Operation>,
}

impl Clients {
    fn new(seed: u64, rules: Rules) -> Clients {
        Clients {
            random: Random::new(seed ^ 0x11fe),
            rules,
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            increments: BTreeMap::new(),
            completed: Vec::new(),
        }
    }

    /// Starts operations until `until_us`, and waits for those in flight.
    fn run(&mut self, world: &mut World, until_us: u64) {
        while world.now_us < until_us || self.clients.iter().any(|it| it.pending.is_some()) {
            if let Some((number, result)) = world.next_answer(world.now_us + TICK_US) {
                self.on_answer(world, number, result.map_err(|it| it.applied));
            }
            for index in 0..CLIENTS {
                if world.now_us < self.clients[index].due_us {
                    continue;
                }
                if let Some(pending) = &self.clients[index].pending {
                    let unanswered: Vec<u64> = pending.requests.keys().copied().collect();
                    for number in unanswered {
                        self.on_answer(world, number, Err(Applied::Maybe));
                    }
                } else if world.now_us < until_us {
                    let operation = self.choose(index, world.now_us);
                    self.start(world, operation);
                }
            }
        }
    }

    fn read_all_rows(&mut self, world: &mut World) {
        for keyspace in [COUNTERS, SETS] {
            for index in 0..KEYS * ROWS {
                let read = Operation {
                    client: 0,
                    level: Level::Eventual,
                    keyspace,
                    key: index / ROWS,
                    row: index % ROWS,
                    kind: Kind::FinalRead,
                    invoked_us: world.now_us,
                    completed_us: NEVER,
                    shown: None,
                };
                self.start(world, read);
                self.run(world, 0);
            }
        }
    }

    fn choose(&mut self, client: usize, now_us: u64) -> Operation {
        let random = &mut self.random;
        let levels = [
            Level::Eventual,
            Level::Session,
            Level::Session,
            Level::Strong,
        ];
        let active_key = (now_us / TURN_US % u64::from(KEYS - 1)) as u8;
        let (mut keyspace, mut key, mut row) = (
            if random.chance(500) { COUNTERS } else { SETS },
            random.below(KEYS.into()) as u8,
            random.below(ROWS.into()) as u8,
        );
        let roll = random.below(100);
        if roll < 45 {
            // The last key is written so rarely that its writes meet expiry and tombstone collection.
            key = if random.chance(200) {
                KEYS - 1
            } else {
                active_key
            };
        } else if let Some(recent) = random.pick(&self.clients[client].recent)
            && roll < 90
        {
            (keyspace, key, row) = (recent.keyspace, recent.key, recent.row);
        }
        let increments = self.increments.entry((key, row)).or_default();
        let kind = match roll {
            0..40 if keyspace == SETS => Kind::Add,
            0..40 if *increments < 62 => {
                *increments += 1;
                Kind::Increment(1 << (*increments - 1))
            }
            40..42 => Kind::Delete,
            42..45 => Kind::Clear,
            _ => Kind::Read,
        };
        Operation {
            client,
            level: levels[random.below(levels.len() as u64) as usize],
            keyspace,
            key,
            row,
            kind,
            invoked_us: now_us,
            completed_us: NEVER,
            shown: None,
        }
    }

    fn start(&mut self, world: &mut World, operation: Operation) {
        let client = &mut self.clients[operation.client];
        if client.node.is_none() || self.random.chance(100) {
            let nodes: Vec<NodeId> = world.nodes.keys().copied().collect();
            client.node = self.random.pick(&nodes).copied();
        }
        let (Some(node), Some(row)) = (client.node, row_of(&operation)) else {
            return;
        };
        let command = match operation.kind {
            Kind::Increment(amount) => Command::Increment(row.clone(), amount),
            Kind::Add => Command::AddElement(row.clone()),
            Kind::Delete if operation.keyspace == SETS => Command::RemoveElement(row.clone()),
            Kind::Delete | Kind::Clear => Command::Delete(row.clone()),
            Kind::Read | Kind::FinalRead => Command::Get(row.clone()),
        };
        let request = Request {
            context: client.session.clone(),
            ..Request::new(command, operation.level, Duration::ZERO)
        };
        let clear = (operation.kind == Kind::Clear)
            .then(|| new_clear(operation.keyspace, operation.key, row, request.clone()))
            .flatten()
            .map(|it| it.with_test_settings(PAGE_ROWS, self.rules));
        let first = clear.as_ref().and_then(Clear::listing).unwrap_or(request);
        client.due_us = world.now_us + PATIENCE_US;
        client.pending = Some(Pending {
            operation,
            requests: BTreeMap::from([(world.send_request(node, first), None)]),
            clear,
            has_failed: false,
        });
    }

    fn on_answer(&mut self, world: &mut World, number: u64, result: Result<Reply, Applied>) {
        let awaits = |client: &&mut Client| {
            let pending = client.pending.as_ref();
            pending.is_some_and(|it| it.requests.contains_key(&number))
        };
        let Some(client) = self.clients.iter_mut().find(awaits) else {
            return;
        };
        let (Some(node), Some(mut pending)) = (client.node, client.pending.take()) else {
            return;
        };
        if let Ok(reply) = &result {
            client.session.join(&reply.context);
        }
        // A node can reject the next listing, for example when it is overloaded.
        let is_rejected = self.random.chance(100);
        let outcome = match pending.clear.is_some() {
            true => pending.continue_clear(world, node, number, result, is_rejected),
            false => Some(result.map(|reply| shown_by(pending.operation.kind, &reply.answer))),
        };
        let Some(outcome) = outcome else {
            client.due_us = world.now_us + PATIENCE_US;
            client.pending = Some(pending);
            return;
        };
        client.due_us = world.now_us + self.random.between(20_000, 120_000);
        client.node = client.node.filter(|_| outcome.is_ok());
        let mut operation = pending.operation;
        match outcome {
            Ok(shown) => (operation.completed_us, operation.shown) = (world.now_us, shown),
            Err(Applied::Maybe) => {}
            Err(Applied::No) => return,
        }
        if !matches!(operation.kind, Kind::Read | Kind::FinalRead) {
            client.recent.insert(0, operation);
            client.recent.truncate(8);
        }
        self.completed.push(operation);
    }
}

fn new_clear(keyspace: KeyspaceId, key: u8, row: Row, template: Request) -> Option<Clear> {
    let value_type = match keyspace {
        SETS => ValueType::Set,
        _ => ValueType::Counter,
    };
    let prefix = sort_prefix(keyspace, SHARDS, &[key], b"");
    Clear::new(value_type, row, prefix, template).ok()
}

impl Pending {
    /// Takes an answer to a request of a clear, as a node does. Returns the outcome once the clear has ended.
    fn continue_clear(
        &mut self,
        world: &mut World,
        node: NodeId,
        number: u64,
        result: Result<Reply, Applied>,
        rejects_listing: bool,
    ) -> Option<Result<Option<i64>, Applied>> {
        let clear = self.clear.as_mut()?;
        self.has_failed |= result.is_err();
        match (self.requests.remove(&number).flatten(), &result) {
            (Some(deletion), _) => clear.record(&deletion, result.as_ref().map_err(|it| *it)),
            (None, Ok(listing)) => {
                for deletion in clear.plan(listing) {
                    let number = world.send_request(node, deletion.request.clone());
                    self.requests.insert(number, Some(deletion));
                }
            }
            (None, Err(_)) => {}
        }
        if !self.requests.is_empty() {
            return None;
        }
        match clear.listing() {
            None if !self.has_failed => Some(Ok(None)),
            Some(listing) if !self.has_failed && !rejects_listing => {
                self.requests
                    .insert(world.send_request(node, listing), None);
                None
            }
            _ => Some(Err(clear.applied())),
        }
    }
}
