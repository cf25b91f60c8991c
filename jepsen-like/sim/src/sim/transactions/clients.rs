//! The clients of transactions. After an unknown outcome, a client repeats its request in another region with the same request ID.

use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::record::RequestId;
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Call, FunctionRun, Item};
use hansa_jepsen_check::transactions::{Access, Outcome};

use super::report::Count;
use super::unique::Action;
use super::workload::Operation;
use super::{CallId, ClientEvent, HostEvent, Receiver, Transactions};
use crate::sim::sdk::Sdk;
use crate::sim::world::{CLIENT_US, LINK_BROKEN_US, Scheduled, World};

/// The number of calls after which the outcome of a request stays unknown.
const CALLS_MAX: u32 = 3;
/// The range of the deadlines of hurried calls, in microseconds.
const DEADLINE_US: (u64, u64) = (800_000, 3_000_000);
/// The deadline of all other calls, which is the default of the SDKs, in microseconds.
const DEFAULT_DEADLINE_US: u64 = 5_000_000;
/// The time after which clients that share a node switch to the next one, in microseconds.
const SHARED_NODE_US: u64 = 2_500_000;
/// The time within which the requests of a burst start, in microseconds.
const BURST_WIDTH_US: u64 = 2_000;
/// The session number of the first client. Ordinary clients have lower numbers.
const FIRST_SESSION: u64 = 5000;

/// One client, which has at most one open request.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) node: NodeId,
    /// The session's context. Half of the clients have no session, so they never wait for the writes of an unreachable region.
    pub(super) context: Option<Context>,
    pub(super) sdk: Sdk,
}

impl Client {
    pub(super) fn new(number: usize) -> Client {
        Client {
            node: NodeId(number as u16),
            context: (number % 2 == 1).then(Context::new),
            sdk: Sdk::new(FIRST_SESSION + number as u64),
        }
    }
}

/// The way in which a request is sent.
#[derive(Debug)]
pub(super) enum Method {
    Transact,
    /// A strong read of one list. If there is an element, the client's next request appends it.
    Get(Option<u64>),
    /// A compare-and-set that appends to one list.
    Swap(Box<Command>),
    /// A compare-and-set that creates an owner row.
    FirstRegistration(Box<Request>),
}

/// One request, and its outcome so far.
#[derive(Debug)]
pub(super) struct ClientRequest {
    pub(super) client: usize,
    pub(super) operation: Operation,
    pub(super) method: Method,
    pub(super) invoke_ns: u64,
    /// `None` while the client waits.
    pub(super) complete_ns: Option<u64>,
    pub(super) outcome: Outcome,
    /// The number of transactions that had committed when the request started.
    pub(super) commits_before: usize,
    /// Whether a reply has reported a commit, a failed condition or a duplicate.
    pub(super) is_evaluated: bool,
    /// The nodes and results of the calls.
    pub(super) note: String,
    id: RequestId,
    first_node: NodeId,
    pub(super) calls: u32,
}

impl Transactions {
    /// Lets a client start its next request.
    pub(super) fn act(&mut self, world: &mut World, client: usize) {
        if world.now_us >= world.profile.load_us {
            return;
        }
        let burst_every_us = self.settings.burst_every_us;
        if let Some(every_us) = burst_every_us
            && self.workload.is_open
            && world.now_us % every_us >= BURST_WIDTH_US
        {
            let wait_us = every_us - world.now_us % every_us + self.random.below(BURST_WIDTH_US);
            return world.schedule(wait_us, Scheduled::Client(ClientEvent::Act(client)));
        }
        if self.settings.shares_node && self.random.chance(800) {
            self.clients[client].node = NodeId((world.now_us / SHARED_NODE_US % 3) as u16);
        } else if self.random.chance(300) {
            self.clients[client].node = self.any_node(world);
        }
        if !world.topology().has(self.clients[client].node) {
            self.clients[client].node = self.any_node(world);
        }
        // Concurrent openings would only delay each other.
        if !self.workload.is_open && self.requests.iter().any(|it| it.complete_ns.is_none()) {
            return self.think(world, client);
        }
        let (workload, random) = (&mut self.workload, &mut self.random);
        if let Some(unique) = &mut self.unique {
            let (operation, method) = match workload.is_open {
                true => unique.next(random, world.invariants.transactions.clock),
                false => (unique.opening(workload, random), Method::Transact),
            };
            self.start(world, client, operation, method);
            return;
        }
        let mut method = Method::Transact;
        let operation = match self.settings.is_bank {
            false if burst_every_us.is_some() && random.chance(700) => workload.append(),
            false if random.chance(350) => {
                let access = workload.lists.single();
                method = Method::Get(access.append);
                workload.on_lists(vec![Access {
                    append: None,
                    ..access
                }])
            }
            false => {
                let accesses = workload.lists.transaction();
                workload.on_lists(accesses)
            }
            true if workload.is_open && random.chance(150) => workload.snapshot(),
            true if workload.is_open => workload.transfer(random),
            true => workload.opening(),
        };
        if self.settings.is_bank && random.chance(200) {
            let put = Command::Put(workload.memo(), world.now_us.to_string().into());
            let node = self.any_node(world);
            world.send_request(node, Request::new(put, Level::Eventual, Duration::ZERO));
        }
        self.start(world, client, operation, method);
    }

    /// Starts a request at the client's node, and returns its number.
    pub(super) fn start(
        &mut self,
        world: &mut World,
        client: usize,
        mut operation: Operation,
        method: Method,
    ) -> usize {
        // The final requests must succeed.
        if matches!(method, Method::Transact) && world.now_us < world.profile.load_us {
            self.add_options(&mut operation);
        }
        let (number, sender) = (self.requests.len(), &mut self.clients[client]);
        let node = world.nodes.get(&sender.node);
        let id = sender.sdk.current_request_id(node, world.now_us);
        let writes = operation.items.iter().filter(|it| it.change.is_some());
        for item in writes.filter(|_| matches!(method, Method::Transact)) {
            world.note_transaction_sent(&item.row);
        }
        self.requests.push(ClientRequest {
            client,
            operation,
            method,
            invoke_ns: world.now_ns(),
            complete_ns: None,
            outcome: Outcome::Unknown,
            commits_before: world.invariants.transactions.commit_count(),
            is_evaluated: false,
            note: format!("request {number}"),
            id,
            first_node: sender.node,
            calls: 0,
        });
        self.call(world, number);
        number
    }

    /// Whether calls get short deadlines now.
    pub(super) fn is_hurried(&self, world: &World) -> bool {
        self.settings.is_hurried && world.now_us < world.profile.load_us
    }

    fn call(&mut self, world: &mut World, number: usize) {
        let faults = self.settings.faults;
        let deadline_us = match self.is_hurried(world) {
            true => self.random.between(DEADLINE_US.0, DEADLINE_US.1),
            false => DEFAULT_DEADLINE_US,
        };
        let stall_us = if self.strikes(world, faults.stall) {
            self.delay_us()
        } else {
            0
        };
        let is_impatient = self.strikes(world, faults.impatience);
        let request = &mut self.requests[number];
        let (client, is_retry) = (&self.clients[request.client], request.calls > 0);
        request.calls += 1;
        request.note += &format!("; n{}", client.node.0);
        let id = CallId {
            request: number,
            number: request.calls,
        };
        let is_down = world
            .nodes
            .get(&client.node)
            .is_none_or(|it| it.replica.is_none());
        let patience_us = match is_down || is_impatient {
            true => self.random.below(2 * LINK_BROKEN_US),
            false => deadline_us + LINK_BROKEN_US,
        };
        world.schedule(patience_us, Scheduled::Client(ClientEvent::Timeout(id)));
        let (items, context) = (
            &request.operation.items,
            client.context.clone().unwrap_or_default(),
        );
        let plain = match &request.method {
            Method::Transact => {
                let mut call = Call::new(
                    items.iter().map(Item::target).collect(),
                    Duration::from_micros(deadline_us),
                );
                (call.context, call.record_ttl) = (context, self.settings.record_ttl);
                (call.request_id, call.may_be_retry) = (Some(request.id), is_retry);
                // A node computes the digest from the items, so it is equal in all calls of a request.
                call.digests = [number as u64 + 1; 2];
                call.needs_etags = number.is_multiple_of(2);
                if self.settings.has_function && request.client == 1 {
                    let run = FunctionRun {
                        id: 1,
                        earlier_runs: (number % 3) as u32,
                        time: Duration::from_micros(self.random.below(self.settings.think_us)),
                    };
                    call.set_function(run, items);
                }
                if let (Some(unique), Some(action)) = (&self.unique, request.operation.action) {
                    call.unique = unique.indexes_of(action).to_vec();
                    call.registers_owners = matches!(action, Action::Register(_));
                }
                return world.schedule_at_host(
                    CLIENT_US + stall_us,
                    client.node,
                    HostEvent::Call(id, call),
                );
            }
            Method::Get(_) => Request::new(
                Command::Get(items[0].row.clone()),
                Level::Strong,
                Duration::ZERO,
            ),
            Method::FirstRegistration(request) => Request::clone(request),
            Method::Swap(command) => Request {
                request_id: Some(request.id),
                retry_of: is_retry.then_some((request.first_node, Level::Strong)),
                ..Request::new(Command::clone(command), Level::Strong, Duration::ZERO)
            },
        };
        let sent = world.send_request(client.node, Request { context, ..plain });
        self.pending.insert(sent, Receiver::Plain(id));
    }

    /// Whether the client still waits for this call.
    pub(super) fn awaits(&self, call: CallId) -> bool {
        let request = &self.requests[call.request];
        request.complete_ns.is_none() && request.calls == call.number
    }

    /// Handles a call whose outcome is unknown.
    pub(super) fn retry(&mut self, world: &mut World, call: CallId, reason: &str) {
        if !self.awaits(call) {
            return;
        }
        if call.number == CALLS_MAX {
            self.counts.add(Count::Unknown);
            return self.complete(world, call.request, Outcome::Unknown, reason);
        }
        let request = &mut self.requests[call.request];
        request.note += &format!(" {reason}");
        let (client, topology) = (&mut self.clients[request.client], world.topology());
        let is_elsewhere = |node: &NodeId| {
            topology.regions.len() == 1
                || topology.region_of(*node) != topology.region_of(client.node)
        };
        let others: Vec<NodeId> = topology.nodes().filter(is_elsewhere).collect();
        client.node = self.random.pick(&others).copied().unwrap_or(client.node);
        self.call(world, call.request);
    }

    /// Ends a request, and schedules the client's next request.
    pub(super) fn complete(
        &mut self,
        world: &mut World,
        number: usize,
        outcome: Outcome,
        result: &str,
    ) {
        self.requests[number].end(world, outcome, result);
        self.think(world, self.requests[number].client);
    }

    fn think(&mut self, world: &mut World, client: usize) {
        let think_us = CLIENT_US + self.random.below(self.settings.think_us);
        world.schedule(think_us, Scheduled::Client(ClientEvent::Act(client)));
    }
}

impl ClientRequest {
    pub(super) fn end(&mut self, world: &World, outcome: Outcome, result: &str) {
        (self.complete_ns, self.outcome) = (Some(world.now_ns()), outcome);
        self.note += &format!(" {result}");
    }
}
