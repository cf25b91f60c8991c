//! The clients and the stream readers of one table.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_jepsen_check::history::{
    CONDITION_FAILED, Datum, Expect, Level, Op, Record, Status, Swap,
};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::checks::{self, Log, OPENING_BALANCE, Success, Transfer, number};
use crate::dynamodb::{Connection, Failure, TIMEOUT};
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients::lock;
use crate::features::plan::{LAYOUT, node};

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

/// With this timeout, a retry can overtake a request that is still in progress.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between a client's requests. The pauses keep six unoptimized nodes from saturating the machine.
const PAUSE_MAX_MS: u64 = 400;

#[derive(Clone, Copy)]
enum Workload {
    Registers,
    Additions,
    Bank,
}

/// The clients of each region. A node can combine two writes only while a third write is in progress.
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

/// A table and the state that its clients share.
pub(super) struct Table {
    pub(super) name: &'static str,
    pub(super) log: Mutex<Log>,
    nodes: Vec<SocketAddr>,
    stream_arn: Value,
    created: Instant,
    stops: AtomicBool,
}

impl Table {
    /// Creates a table and opens its accounts.
    pub(super) async fn create(
        name: &'static str,
        has_stream: bool,
        nodes: &[SocketAddr],
    ) -> Result<Table> {
        let mut connection = Connection::new(nodes[0]);
        let description = connection.create_table(name, has_stream, None).await?;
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
            log: Mutex::default(),
            nodes: nodes.to_vec(),
            stream_arn: description["LatestStreamArn"].clone(),
            created: Instant::now(),
            stops: AtomicBool::new(false),
        })
    }

    /// Runs the clients until [`Table::stop_clients`] is called.
    pub(super) async fn run_clients(&self, seed: u64) -> Result<()> {
        let mut clients = Vec::new();
        for (workload, count) in CLIENTS {
            for at in 0..count * LAYOUT.regions {
                clients.push(
                    self.client(clients.len(), seed)
                        .run(workload, at % LAYOUT.regions),
                );
            }
        }
        try_join_all(clients).await.map(drop).context(self.name)
    }

    pub(super) fn stop_clients(&self) {
        self.stops.store(true, Ordering::Relaxed);
    }

    /// Reads all shards of the stream. Returns only if a reader fails.
    pub(super) async fn follow_stream(&self, seed: u64) -> Result<()> {
        let request = json!({"StreamArn": self.stream_arn});
        let reply = Connection::new(self.nodes[0])
            .call("DescribeStream", &request)
            .await?;
        let shards = reply["StreamDescription"]["Shards"].as_array();
        let shards = shards
            .filter(|it| !it.is_empty())
            .context("the stream does not have shards")?;
        lock(&self.log).shards.resize(shards.len(), Vec::new());
        let readers = shards
            .iter()
            .enumerate()
            .map(|(at, it)| self.client(at, seed).follow(&it["ShardId"]));
        try_join_all(readers).await.map(drop)
    }

    /// Reads all items, and compares them with the log.
    pub(super) async fn check_final_items(&self) -> Result<()> {
        let mut connection = Connection::new(self.nodes[0]);
        let mut items = BTreeMap::new();
        for key in REGISTERS.into_iter().chain(ACCOUNTS).chain([HOT]) {
            let request = self.request(key, json!({"ConsistentRead": true}));
            let reply = connection.call("GetItem", &request).await?;
            items.insert(key.to_owned(), reply["Item"].clone());
        }
        let log = lock(&self.log);
        checks::transfers(&log.transfers, &ACCOUNTS.map(|it| items[it].clone()))?;
        checks::additions(
            &log.sums,
            log.unknown_additions,
            number(&items[HOT], "revision"),
        )?;
        if !self.stream_arn.is_null() {
            checks::stream(&log.shards, &log.history, &items)?;
        }
        Ok(())
    }

    fn client(&self, id: usize, seed: u64) -> Client<'_> {
        Client {
            table: self,
            id,
            random: Random::new(seed.wrapping_add(id as u64)),
            connections: self.nodes.iter().copied().map(Connection::new).collect(),
            node: 0,
            timeout: SHORT_TIMEOUT,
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

struct Client<'a> {
    table: &'a Table,
    /// The process number in the history, or the index of a reader's shard.
    id: usize,
    random: Random,
    connections: Vec<Connection>,
    /// The node that receives the next request.
    node: NodeIndex,
    timeout: Duration,
}

impl Client<'_> {
    async fn run(mut self, workload: Workload, region: usize) -> Result<()> {
        while !self.table.stops.load(Ordering::Relaxed) {
            let offset = self.random.first_or_any(LAYOUT.nodes_per_region);
            self.node = region * LAYOUT.nodes_per_region + offset.unwrap_or(0);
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
            sleep(Duration::from_millis(self.random.below(PAUSE_MAX_MS))).await;
        }
        Ok(())
    }

    /// Sends a request and counts its outcome. Fails if neither a fault nor contention explains an error.
    async fn call(&mut self, operation: &'static str, request: &Value) -> Result<Reply> {
        let (node, began) = (self.node, Instant::now());
        self.connections[node].timeout = self.timeout;
        let reply = self.connections[node].call(operation, request).await;
        let mut log = lock(&self.table.log);
        match &reply {
            Ok(_) => log.successes.push(Success {
                operation,
                node,
                began,
            }),
            Err(failure) => {
                ensure!(
                    failure.is_expected(),
                    "{operation} {request} at node {node}: {failure}"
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
        let fields = json!({
            "UpdateExpression": "ADD revision :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
            "ReturnValues": "UPDATED_NEW",
        });
        let reply = self
            .call("UpdateItem", &self.table.request(HOT, fields))
            .await?;
        let mut log = lock(&self.table.log);
        match reply {
            Ok(reply) => log.sums.push(number(&reply["Attributes"], "revision")),
            Err(failure) => log.unknown_additions += usize::from(failure.is_unknown()),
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
        let request = json!({
            "ClientRequestToken": format!("{}-{id}", table.name),
            "TransactItems": [
                {"Update": table.request(ACCOUNTS[from], debit)},
                {"Update": table.request(ACCOUNTS[to], credit)},
            ],
        });
        let mut is_unknown = false;
        for _ in 0..LAYOUT.regions {
            let status = status(&self.call("TransactWriteItems", &request).await?);
            lock(&table.log).transfers[id].attempts.push(status);
            is_unknown = status == Status::Info || (is_unknown && status == Status::Fail);
            // Faults cause few unknown outcomes, so the client also ignores some responses.
            if !is_unknown && self.random.chance(850) {
                break;
            }
            self.node = (self.node + LAYOUT.nodes_per_region) % LAYOUT.nodes();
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

    /// Reads a shard. After a failure, and at random, continues on any node from its iterator or its last sequence number.
    async fn follow(mut self, shard: &Value) -> Result<()> {
        let mut start = json!({"StreamArn": self.table.stream_arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
        let mut iterator = Value::Null;
        loop {
            if iterator.is_null() {
                let reply = self.call("GetShardIterator", &start).await?;
                iterator = reply.unwrap_or_default()["ShardIterator"].clone();
            }
            // A small page can end among the records of one combined write.
            let limit = if self.random.chance(500) { 2 } else { 1000 };
            let request = json!({"ShardIterator": iterator, "Limit": limit});
            let page = match iterator.is_null() {
                true => None,
                false => self.call("GetRecords", &request).await?.ok(),
            };
            if let Some(page) = &page {
                iterator = page["NextShardIterator"].clone();
                ensure!(iterator.is_string(), "the open shard {shard} has ended");
                for record in page["Records"].as_array().into_iter().flatten() {
                    start["ShardIteratorType"] = json!("AFTER_SEQUENCE_NUMBER");
                    start["SequenceNumber"] = record["dynamodb"]["SequenceNumber"].clone();
                    lock(&self.table.log).shards[self.id].push(record.clone());
                }
            }
            if page.is_none() || self.random.chance(200) {
                self.node = node(&mut self.random);
                if self.random.chance(500) {
                    iterator = Value::Null;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
