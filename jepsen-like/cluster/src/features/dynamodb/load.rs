//! The clients and the stream readers of one table.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::history::{
    CONDITION_FAILED, Datum, Expect, Level, Op, Record, Status, Swap,
};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;
use serde_json::{Value, json};

use super::checks::{self, Counter, Log, OPENING_BALANCE, OPERATIONS, Sum, Transfer, number};
use crate::dynamodb::{AccessKey, Attempt, Connection, Failure, TIMEOUT};
use crate::features::REGIONS;
use crate::features::cli::retry;
use crate::features::clients::lock;
use crate::features::runner::{Activity, Control};

/// There are few items, so that concurrent requests often conflict.
const REGISTERS: [&str; 3] = ["register-0", "register-1", "register-2"];
const ACCOUNTS: [&str; 5] = [
    "account-0",
    "account-1",
    "account-2",
    "account-3",
    "account-4",
];
const HOT: &str = "hot";

const WRITES: [&str; 4] = ["PutItem", "UpdateItem", "DeleteItem", "TransactWriteItems"];

/// With this timeout, a retry can overtake a request that is still in progress.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Faults cause few unknown outcomes, so a client also ignores this many responses in a thousand.
const IGNORED_PERMILLE: u64 = 150;
/// The longest pause between a client's requests. The pauses keep six unoptimized nodes from saturating the machine.
const PAUSE_MAX_MS: u64 = 400;
/// The longest pause between two requests of a stream reader.
const POLL_PAUSE_MAX_MS: u64 = 400;

#[derive(Clone, Copy)]
enum Workload {
    Registers,
    Additions,
    Bank,
}

/// The clients of each region. Two transactions can form a group only while a third write is in progress.
const CLIENTS: [(Workload, usize); 3] = [
    (Workload::Registers, 2),
    (Workload::Additions, 3),
    (Workload::Bank, 1),
];

type Reply = Result<Value, Failure>;

fn status(reply: &Reply) -> Status {
    match reply {
        Ok(_) => Status::Ok,
        Err(failure) if failure.is_unknown() => Status::Info,
        Err(_) => Status::Fail,
    }
}

/// A node rejects a key until it has received it.
async fn await_key(nodes: &[SocketAddr], key: &AccessKey) -> Result<()> {
    for &node in nodes {
        let mut connection = Connection::signed(node, key);
        retry(async || Ok(connection.call("ListTables", &json!({})).await?)).await?;
    }
    Ok(())
}

/// A table and the state that its clients share.
pub(super) struct Table {
    pub(super) name: &'static str,
    pub(super) log: Mutex<Log>,
    nodes: Vec<SocketAddr>,
    key: AccessKey,
    stream_arn: Value,
    /// The IDs of the stream's shards.
    shards: Vec<Value>,
    created: Instant,
    /// For each shard, the number of logged records that came from a lost cluster.
    old_records: Vec<usize>,
}

impl Table {
    /// Creates a table and opens its accounts.
    pub(super) async fn create(
        name: &'static str,
        has_stream: bool,
        nodes: &[SocketAddr],
        key: &AccessKey,
    ) -> Result<Table> {
        let mut connection = Connection::signed(nodes[0], key);
        await_key(nodes, key).await?;
        let stream_arn =
            connection.create_table(name, has_stream, None).await?["LatestStreamArn"].take();
        let shards = match has_stream {
            true => connection.stream_shards(&stream_arn).await?,
            false => Vec::new(),
        };
        for key in ACCOUNTS {
            // The condition keeps a late attempt from resetting the balance.
            let request = json!({
                "TableName": name,
                "Item": {"pk": {"S": key}, "balance": {"N": OPENING_BALANCE.to_string()}},
                "ConditionExpression": "attribute_not_exists(pk)",
            });
            retry(async || match connection.call("PutItem", &request).await {
                Err(failure) if !failure.has_type("ConditionalCheckFailed") => Err(failure.into()),
                _ => Ok(()),
            })
            .await?;
        }
        Ok(Table {
            name,
            log: Mutex::new(Log {
                shards: vec![Vec::new(); shards.len()],
                ..Log::default()
            }),
            nodes: nodes.to_vec(),
            key: key.clone(),
            stream_arn,
            old_records: vec![0; shards.len()],
            shards,
            created: Instant::now(),
        })
    }

    /// Continues in a restored cluster. Its stream starts empty, and its first records must follow the last images of the old stream.
    pub(super) async fn resume(&mut self, key: &AccessKey) -> Result<()> {
        self.key = key.clone();
        let counts = lock(&self.log).shards.iter().map(Vec::len).collect();
        self.old_records = counts;
        await_key(&self.nodes, key).await
    }

    /// Runs the clients and the stream readers of a step.
    pub(super) async fn run(&self, control: &Control) -> Result<()> {
        let name = self.name;
        let operation = |it| control.paced_activity(format!("{it} on {name}"), Feature::TableWrite);
        let activities = Activities::from(OPERATIONS.map(|it| (it, operation(it))));
        let client = |id| self.client(id, control.below(u64::MAX), &activities);
        let mut clients = Vec::new();
        for (workload, count) in CLIENTS {
            for at in 0..count * REGIONS {
                clients.push(client(clients.len()).run(control, workload, at % REGIONS));
            }
        }
        let readers = (0..self.shards.len()).map(async |shard| {
            let (mut reader, mut iterator) = (client(shard), Value::Null);
            while control.pause(POLL_PAUSE_MAX_MS).await {
                reader.read_page(&mut iterator).await?;
            }
            Ok(())
        });
        let ended = tokio::try_join!(try_join_all(clients), try_join_all(readers));
        ended.map(drop).context(name)
    }

    /// Checks that each of these nodes serves requests, checks the history, and compares the items and the stream with the log.
    pub(super) async fn check(&self, seed: u64, members: &[NodeIndex]) -> Result<()> {
        let get = self.request(HOT, json!({"ConsistentRead": true}));
        for &node in members {
            let mut connection = Connection::signed(self.nodes[node], &self.key);
            let served = retry(async || Ok(connection.call("GetItem", &get).await?)).await;
            served.with_context(|| {
                format!("VIOLATED progress: node {node} does not serve requests")
            })?;
        }
        checks::linearizable(&lock(&self.log).history)?;
        let activities = Activities::default();
        let reader = |shard: usize| {
            (
                self.client(shard, seed ^ shard as u64, &activities),
                Value::Null,
            )
        };
        let mut readers = Vec::from_iter((0..self.shards.len()).map(reader));
        // The stream lags, and a request that timed out may still be in progress.
        retry(async || {
            let pages = readers
                .iter_mut()
                .map(|(reader, iterator)| reader.read_page(iterator));
            match try_join_all(pages).await {
                Ok(_) => self.check_items().await.map(Ok),
                Err(violation) => Ok(Err(violation)),
            }
        })
        .await?
    }

    async fn check_items(&self) -> Result<()> {
        let mut connection = Connection::signed(self.nodes[0], &self.key);
        let mut items = BTreeMap::new();
        for key in REGISTERS.into_iter().chain(ACCOUNTS).chain([HOT]) {
            let request = self.request(key, json!({"ConsistentRead": true}));
            let reply = connection.call("GetItem", &request).await?;
            items.insert(key.to_owned(), reply["Item"].clone());
        }
        let log = lock(&self.log);
        checks::transfers(&log.transfers, &ACCOUNTS.map(|it| items[it].clone()))?;
        checks::additions(&log.counters, &items[HOT])?;
        if !self.stream_arn.is_null() {
            checks::stream(&log.shards, &log.history, &items)?;
        }
        Ok(())
    }

    fn client<'a>(&'a self, id: usize, seed: u64, activities: &'a Activities) -> Client<'a> {
        Client {
            table: self,
            activities,
            id,
            random: Random::new(seed),
            connections: self
                .nodes
                .iter()
                .map(|it| Connection::signed(*it, &self.key))
                .collect(),
            node: 0,
            timeout: SHORT_TIMEOUT,
            counter: None,
        }
    }

    /// Adds the table and a key to the fields of a request.
    fn request(&self, key: &str, mut fields: Value) -> Value {
        fields["TableName"] = json!(self.name);
        fields["Key"] = json!({"pk": {"S": key}});
        fields
    }

    fn now_ns(&self) -> u64 {
        self.created.elapsed().as_nanos() as u64
    }
}

/// The progress of each operation.
type Activities = BTreeMap<&'static str, Rc<Activity>>;

struct Client<'a> {
    table: &'a Table,
    activities: &'a Activities,
    /// The process number in the history, or the index of a reader's shard.
    id: usize,
    random: Random,
    connections: Vec<Connection>,
    /// The node that receives the next request.
    node: NodeIndex,
    timeout: Duration,
    /// The position in the log of the counter that this client adds to.
    counter: Option<usize>,
}

impl Client<'_> {
    fn nodes_per_region(&self) -> usize {
        self.connections.len() / REGIONS
    }

    async fn run(mut self, control: &Control, workload: Workload, region: usize) -> Result<()> {
        while control.pause(PAUSE_MAX_MS).await {
            let offset = self.random.first_or_any(self.nodes_per_region());
            self.node = region * self.nodes_per_region() + offset.unwrap_or(0);
            self.timeout = if self.random.chance(500) {
                TIMEOUT
            } else {
                SHORT_TIMEOUT
            };
            match workload {
                Workload::Registers => self.access_register().await?,
                Workload::Additions => self.add().await?,
                Workload::Bank if self.random.chance(600) => self.transfer().await?,
                Workload::Bank => self.check_snapshot().await?,
            }
        }
        Ok(())
    }

    /// Calls an operation as an SDK behind a load balancer would. Each retry goes to another node, and only the last response counts.
    async fn call(&mut self, operation: &'static str, request: &Value) -> Result<Reply> {
        let (mut attempt, mut was_sent) = (Attempt::first(), false);
        loop {
            let reply = self.send(attempt, operation, request).await?;
            let is_retried = reply.as_ref().is_err_and(Failure::is_retryable)
                || (WRITES.contains(&operation) && self.random.chance(IGNORED_PERMILLE));
            let Some(next) = attempt.retry().filter(|_| is_retried) else {
                return Ok(match reply {
                    // Only a server can report the outcome of the earlier attempts.
                    Err(Failure::NotSent(error)) if was_sent => {
                        Err(Failure::NoResponse(anyhow!("cannot retry: {error}")))
                    }
                    reply => reply,
                });
            };
            was_sent |= !matches!(reply, Err(Failure::NotSent(_)));
            lock(&self.table.log).retries += 1;
            let nodes = self.connections.len();
            self.node = (self.node + self.random.between(1, nodes as u64 - 1) as usize) % nodes;
            attempt = next;
        }
    }

    /// Sends one attempt and counts its outcome. Fails if neither a fault nor contention explains an error.
    async fn send(
        &mut self,
        attempt: Attempt,
        operation: &'static str,
        request: &Value,
    ) -> Result<Reply> {
        let node = self.node;
        self.connections[node].timeout = self.timeout;
        let reply = self.connections[node]
            .call_as(attempt, operation, request)
            .await;
        let mut log = lock(&self.table.log);
        let activities = self.activities.get(operation).into_iter();
        match &reply {
            Ok(_) => {
                *log.successes.entry(operation).or_default() += 1;
                activities.for_each(|it| it.succeed());
            }
            Err(failure) => {
                activities.for_each(|it| it.fail(failure));
                ensure!(
                    failure.is_expected(),
                    "VIOLATED replies_are_expected: {operation} {request} at node {node}: {failure}"
                );
                *log.failures
                    .entry(format!("{operation}: {failure}"))
                    .or_default() += 1;
            }
        }
        Ok(reply)
    }

    async fn access_register(&mut self) -> Result<()> {
        let table = self.table;
        let key = REGISTERS[self.random.below(REGISTERS.len() as u64) as usize];
        let name = format!("{}/{key}", table.name);
        let mut record = Record::invoked(
            self.id as u64,
            Op::Get,
            &name,
            Level::Strong,
            table.now_ns(),
        );
        let new = format!("{}-{}", self.id, record.invoke_ns);
        let mut put = json!({"TableName": table.name, "Item": {"pk": {"S": key}, "v": {"S": new}}});
        let (operation, request) = match self.random.below(10) {
            0..4 => (
                "GetItem",
                table.request(key, json!({"ConsistentRead": true})),
            ),
            4 => {
                record.op = Op::Delete;
                ("DeleteItem", table.request(key, json!({})))
            }
            5 | 6 => {
                (record.op, record.value) = (Op::Put, Some(Datum::Text(new)));
                ("PutItem", put)
            }
            _ => {
                let old = self.last_written(&name);
                put["ConditionExpression"] = json!("attribute_not_exists(pk)");
                if let Some(old) = &old {
                    put["ConditionExpression"] = json!("v = :old");
                    put["ExpressionAttributeValues"] = json!({":old": {"S": old}});
                }
                let expect = old.map_or(Expect::Absent, Expect::Value);
                (record.op, record.value) = (Op::Cas, Some(Datum::Swap(Swap { expect, new })));
                ("PutItem", put)
            }
        };
        let reply = self.call(operation, &request).await?;
        (record.complete_ns, record.status) = (Some(table.now_ns()), status(&reply));
        record.node = Some(self.node.to_string());
        match reply {
            Ok(reply) if record.op == Op::Get => {
                record.value = reply["Item"]["v"]["S"]
                    .as_str()
                    .map(|it| Datum::Text(it.into()));
            }
            Ok(_) => {}
            Err(failure) if failure.has_type("ConditionalCheckFailed") => {
                record.error = Some(CONDITION_FAILED.into())
            }
            Err(failure) => record.error = Some(failure.to_string()),
        }
        lock(&table.log).history.records.push(record);
        Ok(())
    }

    /// Returns the value of any client's last acknowledged write. The local replica may not have that value yet.
    fn last_written(&self, name: &str) -> Option<String> {
        let log = lock(&self.table.log);
        let mut writes = log.history.records.iter().filter(|it| it.op.is_write());
        let last = writes.rfind(|it| it.status == Status::Ok && it.tells_of(name))?;
        last.stores().map(str::to_owned)
    }

    async fn add(&mut self) -> Result<()> {
        let table = self.table;
        let id = *self.counter.get_or_insert_with(|| {
            let counters = &mut lock(&table.log).counters;
            counters.push(Counter::default());
            counters.len() - 1
        });
        // A retry finds old values and new values in different ways.
        let returns_old = self.random.chance(300);
        let returned = if returns_old {
            "UPDATED_OLD"
        } else {
            "UPDATED_NEW"
        };
        let fields = json!({
            "UpdateExpression": format!("ADD revision :one, c{id} :one"),
            "ExpressionAttributeValues": {":one": {"N": "1"}},
            "ReturnValues": returned,
        });
        let reply = self.call("UpdateItem", &table.request(HOT, fields)).await?;
        let counter = &mut lock(&table.log).counters[id];
        match reply {
            Ok(reply) => {
                let after =
                    |name: &str| number(&reply["Attributes"], name) + i64::from(returns_old);
                counter.sums.push(Sum {
                    count: after(&format!("c{id}")),
                    revision: after("revision"),
                });
            }
            Err(failure) if failure.is_unknown() => {
                counter.ends_unknown = true;
                self.counter = None;
            }
            Err(_) => {}
        }
        Ok(())
    }

    async fn transfer(&mut self) -> Result<()> {
        let (table, count) = (self.table, ACCOUNTS.len() as u64);
        let from = self.random.below(count) as usize;
        let to = (from + self.random.between(1, count - 1) as usize) % ACCOUNTS.len();
        let amount = self.random.between(1, 30) as i64;
        let id = {
            let transfers = &mut lock(&table.log).transfers;
            transfers.push(Transfer {
                from,
                to,
                amount,
                attempts: Vec::new(),
            });
            transfers.len() - 1
        };
        let values = json!({":amount": {"N": amount.to_string()}, ":one": {"N": "1"}});
        let debit = json!({
            "UpdateExpression": format!("SET balance = balance - :amount ADD revision :one, t{id} :one"),
            "ConditionExpression": "balance >= :amount",
            "ExpressionAttributeValues": values,
        });
        let credit = json!({
            "UpdateExpression": "ADD balance :amount, revision :one",
            "ExpressionAttributeValues": values,
        });
        let mut request = json!({
            "TransactItems": [
                {"Update": table.request(ACCOUNTS[from], debit)},
                {"Update": table.request(ACCOUNTS[to], credit)},
            ],
        });
        // Without a token, only the retries of one call are safe.
        let has_token = self.random.chance(700);
        if has_token {
            request["ClientRequestToken"] = json!(format!("{}-{id}", table.name));
        }
        let (mut is_unknown, mut has_committed) = (false, false);
        for _ in 0..REGIONS {
            let reply = self.call("TransactWriteItems", &request).await?;
            ensure!(
                !(has_committed
                    && reply
                        .as_ref()
                        .is_err_and(|it| it.has_type("TransactionCanceled"))),
                "VIOLATED transfers_apply_once: transfer {id} has committed, but its token then got {reply:?}"
            );
            let status = status(&reply);
            lock(&table.log).transfers[id].attempts.push(status);
            has_committed |= status == Status::Ok;
            is_unknown = status == Status::Info || (is_unknown && status == Status::Fail);
            if !has_token || !(is_unknown || self.random.chance(IGNORED_PERMILLE)) {
                break;
            }
            self.node = (self.node + self.nodes_per_region()) % self.connections.len();
            self.timeout = SHORT_TIMEOUT;
        }
        Ok(())
    }

    async fn check_snapshot(&mut self) -> Result<()> {
        let gets = ACCOUNTS.map(|it| json!({"Get": self.table.request(it, json!({}))}));
        let Ok(reply) = self
            .call("TransactGetItems", &json!({"TransactItems": gets}))
            .await?
        else {
            return Ok(());
        };
        let accounts = (0..ACCOUNTS.len()).map(|at| reply["Responses"][at]["Item"].clone());
        checks::total(&accounts.collect::<Vec<_>>())
    }

    /// Reads the next page of a shard. After a failure, and at random, continues on any node from its iterator or its last sequence number.
    async fn read_page(&mut self, iterator: &mut Value) -> Result<()> {
        let (table, shard) = (self.table, &self.table.shards[self.id]);
        if iterator.is_null() {
            let mut start = json!({"StreamArn": table.stream_arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
            if let Some(last) =
                lock(&table.log).shards[self.id][table.old_records[self.id]..].last()
            {
                start["ShardIteratorType"] = json!("AFTER_SEQUENCE_NUMBER");
                start["SequenceNumber"] = last["dynamodb"]["SequenceNumber"].clone();
            }
            let reply = self.call("GetShardIterator", &start).await?;
            *iterator = reply.unwrap_or_default()["ShardIterator"].clone();
        }
        // A small limit ends a response within a stored page.
        let limit = if self.random.chance(500) { 2 } else { 1000 };
        let request = json!({"ShardIterator": iterator, "Limit": limit});
        let page = match iterator.is_null() {
            true => None,
            false => self.call("GetRecords", &request).await?.ok(),
        };
        if let Some(page) = &page {
            *iterator = page["NextShardIterator"].clone();
            ensure!(iterator.is_string(), "the open shard {shard} has ended");
            let records = page["Records"].as_array().into_iter().flatten();
            lock(&table.log).shards[self.id].extend(records.cloned());
        }
        if page.is_none() || self.random.chance(200) {
            self.node = self.random.below(self.connections.len() as u64) as usize;
            if self.random.chance(500) {
                *iterator = Value::Null;
            }
        }
        Ok(())
    }
}
