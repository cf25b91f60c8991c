//! Runs with transactions across keys (the focuses `transactions`, `unique`, `unique-creation`, `regional` and `queues`).
//!
//! The nodes run the core's coordinator and recovery. The run has all faults and checks of its shape, and the history of its transactions
//! goes to the checkers in [`hansa_jepsen_check::transactions`]. A *request* is one transaction of a client, with one request ID. The client
//! sends it in one or more *calls*. Each node has one queue, which combines calls into *groups*. A group makes *attempts* to lock all rows.
//!
//! | Invariant | Statement | File |
//! | --- | --- | --- |
//! | T1 | A write is logged, merged or shown only after all prepares of its attempt were chosen, and with only one version. A reply has no other etag. | `ledger.rs`, `replies.rs` |
//! | T2 | A fully prepared attempt commits and publishes all of its writes. The final values include all commits. | `ledger.rs`, `end.rs` |
//! | T3 | A request commits at most once. It commits if it is acknowledged, and does not commit if its error says so. | `ledger.rs`, `end.rs` |
//! | T4 | The writer's session sees its writes in every region. | `replies.rs` |
//! | T5 | After 30 quiet seconds, no intent, coordinator or recovery remains, and every region can commit. | `end.rs` |
//! | T6 | A backup has the bank's total at every time, unless its restore reports a problem. A tag counts the rows that backups get. | `restores.rs`, `ledger.rs` |
//! | T7 | An intent with a write shares its row only with superseded intents. | `ledger.rs` |
//! | T8 | A member whose writes commit has its own record in the same attempt. By T2, the record then exists only with the writes. | `ledger/attempt.rs` |
//! | T9 | The members' writes to a row have increasing strong versions in member order, and first reach a log in that order. | `ledger.rs`, `ledger/attempt.rs` |
//! | T10 | A write with `keeps_ttl` has the expiry of the live value that it replaces. | `ledger/attempt.rs` |
//! | T11 | Ten seconds after the only region of a keyspace has died, no transaction on that keyspace locks a row of another keyspace. | `lost_region.rs` |
//! | T12 | The dependencies of a published write cover the token of its call, except in regions with an unreachable node, and in regional keyspaces. | `ledger.rs` |
//! | T13 | A write without `keeps_ttl` has the time to live of its own item, extended only by a pending jump of the clocks. | `options.rs` |
//! | T14 | The values in a reply meet all conditions if the transaction has committed. Otherwise they violate the failed conditions. | `options.rs` |
//!
//! # Reading order
//!
//! 1. `setup.rs`: the parameters of a run.
//! 2. `workload.rs`: the rows and operations of the list-append and bank workloads.
//! 3. `clients.rs`: calls and retries.
//! 4. `hosts.rs`: the queues, coordinators and recoveries on the nodes, and their faults.
//! 5. The files in the table, and `report.rs`, which counts the events that the runs must reach.
//! 6. `unique.rs`: the workload and the further invariants of unique indexes.
//! 7. `creation.rs`: the creation of a unique index, with its own clients and invariants.
//! 8. `regional.rs`: the clients and the invariants of a regional keyspace.
//! 9. `queues.rs`: the clients and the checker of long queues on one row.

mod clients;
mod creation;
mod end;
mod hosts;
mod ledger;
mod lost_region;
mod options;
mod queues;
mod regional;
mod replies;
mod report;
mod restores;
mod setup;
mod unique;
mod workload;

use std::collections::BTreeMap;

use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::request::{Refusal, Reply, Request};
use hansa_consistency::transaction::{Abandoned, Call, Committed, Failed, Observed};
use hansa_jepsen_check::random::Random;

use self::clients::{Client, ClientRequest};
use self::creation::Creation;
pub(super) use self::creation::{BarrierMonitor, listed_indexes};
pub(super) use self::end::{finish, report};
use self::hosts::Hosts;
pub(super) use self::ledger::Ledger;
pub(super) use self::lost_region::setup_lost_region;
use self::queues::Queues;
pub(super) use self::queues::{SHAPES as QUEUE_SHAPES, setup as setup_queues};
use self::regional::Regional;
use self::replies::SessionRead;
pub use self::report::{Count, Counts, Report};
pub(super) use self::restores::check_restores;
pub(super) use self::setup::{
    REGIONAL_SHAPES, SHAPES, Settings, setup, setup_creation, setup_regional, setup_unique,
};
use self::unique::Unique;
use self::workload::Workload;
use super::world::{Scheduled, World};

/// The clients, coordinators and recoveries of a run.
#[derive(Debug)]
pub(super) struct Transactions {
    settings: Settings,
    random: Random,
    /// Draws only the options of items.
    option_random: Random,
    workload: Workload,
    /// The latest value of each row in a reply.
    latest: BTreeMap<Row, Observed>,
    /// Present if the clients write rows under unique indexes, instead of lists or accounts.
    unique: Option<Unique>,
    /// Present if the clients of a regional keyspace replace all other clients.
    regional: Option<Regional>,
    /// Present if the run creates a unique index. It then has no other clients.
    creation: Option<Creation>,
    /// Present if the clients of long queues replace all other clients.
    queues: Option<Queues>,
    clients: Vec<Client>,
    /// All requests so far. A request's position is its number.
    requests: Vec<ClientRequest>,
    hosts: Hosts,
    /// The receiver of each pending reply from a replica, by operation number.
    pending: BTreeMap<u64, Receiver>,
    counts: Counts,
    violations: Vec<String>,
}

/// One call of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallId {
    request: usize,
    /// The first call has number 1.
    number: u32,
}

/// A scheduled event at a client.
#[derive(Debug)]
pub(crate) enum ClientEvent {
    /// The client with this number starts its next request.
    Act(usize),
    /// A coordinator's reply arrives.
    Reply(CallId, Box<Result<Committed, Failed>>),
    /// The client stops waiting for a call.
    Timeout(CallId),
    /// The actors of the creation of a unique index take their turns.
    Tick,
    /// A narrow region has died, so the network stops losing messages.
    EndMessageLoss,
    /// The rows that a lost region does not store must be free.
    CheckFreeRows,
}

/// A scheduled event at a node. It waits while the node is paused.
#[derive(Debug)]
pub(crate) enum HostEvent {
    /// A call arrives. Its deadline is still relative.
    Call(CallId, Call),
    /// The node starts to recover an attempt.
    Recover(Abandoned),
    /// The process with this number continues.
    Resume(u64),
    /// A step reaches the replica, with its operation number.
    Step(u64, Request),
}

/// The receiver of a replica's reply.
#[derive(Debug)]
enum Receiver {
    /// A process, and the position of the step in its round.
    Step(u64, usize),
    /// A client that has sent a plain strong operation.
    Plain(CallId),
    Session(SessionRead),
}

impl World {
    /// Adds the clients of transactions. Call this before the run starts.
    pub(super) fn begin_transactions(&mut self, seed: u64, settings: Settings) {
        let mut random = Random::new(seed ^ 0x7a05);
        for client in 0..settings.clients {
            let start_us = random.between(300_000, 900_000);
            self.schedule(start_us, Scheduled::Client(ClientEvent::Act(client)));
        }
        if let Some(lost_us) = settings.narrow_lost_us {
            self.schedule(lost_us, Scheduled::Client(ClientEvent::EndMessageLoss));
            let check = Scheduled::Client(ClientEvent::CheckFreeRows);
            self.schedule(lost_us + lost_region::FREE_WITHIN_US, check);
        }
        let creation = settings.creation.map(|it| Creation::begin(self, seed, it));
        let queues = Queues::new(seed, &settings, self);
        self.transactions = Some(Box::new(Transactions {
            queues,
            creation,
            option_random: Random::new(seed ^ 0x0b71),
            latest: BTreeMap::new(),
            workload: Workload::new(seed, &settings, self.shards()),
            unique: settings.unique.map(|it| Unique::new(it, self.shards())),
            regional: settings
                .is_regional
                .then(|| Regional::new(settings.keys, self.shards())),
            clients: (0..settings.clients).map(Client::new).collect(),
            requests: Vec::new(),
            hosts: Hosts::default(),
            pending: BTreeMap::new(),
            counts: Counts::default(),
            violations: Vec::new(),
            settings,
            random,
        }));
    }

    /// Calls `change` if the run has transactions. It must not run the event loop.
    fn with_transactions<T>(
        &mut self,
        change: impl FnOnce(&mut Transactions, &mut World) -> T,
    ) -> Option<T> {
        let mut transactions = self.transactions.take()?;
        let result = change(&mut transactions, self);
        self.transactions = Some(transactions);
        Some(result)
    }

    pub(super) fn on_client_event(&mut self, event: ClientEvent) {
        if self
            .transactions
            .as_ref()
            .is_some_and(|it| it.queues.is_some())
        {
            queues::with_queues(self, |it, world| it.on_event(world, event));
            return;
        }
        self.with_transactions(|it, world| match event {
            ClientEvent::Act(client) if it.settings.is_regional => it.act_in_region(world, client),
            ClientEvent::Reply(call, result) if it.settings.is_regional => {
                it.regional_transacted(world, call, &result)
            }
            ClientEvent::Timeout(call) if it.settings.is_regional => {
                it.regional_failed(world, call, None)
            }
            ClientEvent::Act(client) => it.act(world, client),
            ClientEvent::Reply(call, result) => match &mut it.creation {
                Some(creation) => creation.transacted(world, call, &result),
                None => it.transact_answered(world, call, *result),
            },
            ClientEvent::Tick => {
                if let Some(creation) = &mut it.creation {
                    creation.tick(world);
                }
            }
            ClientEvent::Timeout(call) => it.retry(world, call, "no reply"),
            ClientEvent::EndMessageLoss => lost_region::end_message_loss(world),
            ClientEvent::CheckFreeRows => it.check_free_rows(world),
        });
    }

    pub(super) fn on_host_event(&mut self, node: NodeId, life: u64, event: HostEvent) {
        if self
            .nodes
            .get(&node)
            .is_some_and(|it| it.life == life && it.replica.is_some())
        {
            self.with_transactions(|it, world| it.run_host_event(world, node, event));
        }
    }

    /// Schedules an event that is dropped if its node crashes first.
    pub(super) fn schedule_at_host(&mut self, delay_us: u64, node: NodeId, event: HostEvent) {
        if let Some(life) = self.nodes.get(&node).map(|it| it.life) {
            self.schedule(delay_us, Scheduled::Host(node, life, Box::new(event)));
        }
    }

    /// Handles a replica's reply if this module has sent the request.
    pub(super) fn transaction_request_answered(
        &mut self,
        number: u64,
        result: &Result<Reply, Refusal>,
    ) {
        self.with_transactions(|it, world| match it.pending.remove(&number) {
            Some(Receiver::Step(process, position)) => {
                it.step_answered(world, process, position, result.clone())
            }
            Some(Receiver::Plain(call)) if it.settings.is_regional => {
                it.regional_answered(world, call, result)
            }
            Some(Receiver::Plain(call)) => it.plain_answered(world, call, result),
            Some(Receiver::Session(read)) => it.check_session_read(world, &read, result),
            None => {
                if let Some(creation) = &mut it.creation {
                    creation.answered(world, number, result);
                }
                if let Some(queues) = &mut it.queues {
                    queues.answered(world, number, result);
                }
            }
        });
    }
}

impl Transactions {
    /// Decides whether a fault with this probability occurs. Faults start after the workload's opening, and end with the load or with
    /// the loss of a narrow region.
    fn strikes(&mut self, world: &World, permille: u64) -> bool {
        self.workload.is_open
            && world.now_us
                < self
                    .settings
                    .narrow_lost_us
                    .unwrap_or(world.profile.load_us)
            && self.random.chance(permille)
    }

    /// Draws a delay of up to four seconds. Short delays are more likely.
    fn delay_us(&mut self) -> u64 {
        let longest_us = 4_000_000 >> self.random.below(5);
        self.random.below(longest_us)
    }

    /// Picks a node, even if it is down.
    fn any_node(&mut self, world: &World) -> NodeId {
        let nodes: Vec<NodeId> = world.topology().nodes().collect();
        self.random.pick(&nodes).copied().unwrap_or(NodeId(0))
    }
}
