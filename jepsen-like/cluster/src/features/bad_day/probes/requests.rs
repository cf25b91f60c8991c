//! The probes that send requests through the SDK and the HTTP API.

use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::Consistency::{self, Bounded, Eventual, Strong};
use hansa_client::{Atomic, Call, Client, Field, IndexQuery, Transact, Written};
use hansa_consistency::availability::Feature;
use serde_json::{Value, json};

use super::{
    INDEX, LEDGER, LOCKS, NAMES, PLANS, Place, Probes, REGISTERS, SHARDS, STOCK, Task,
    key_in_shard, value,
};
use crate::dynamodb::{Connection, Failure};
use crate::features::checks::Outcome;
use crate::features::clients::outcome;
use crate::features::runner::Control;

/// The keyspaces of the other types that accept each level.
const EVENTUAL_TYPES: [&str; 6] = [
    "counters",
    "sets",
    "maps",
    "quotas",
    "siblings",
    "distincts",
];
const STRONG_TYPES: [&str; 4] = ["counters", "sets", "maps", "bundles"];

const STALENESS: Duration = Duration::from_secs(5);

/// A lock whose release has failed is free again after this time.
const LEASE: Duration = Duration::from_secs(4);

/// Returns a write that creates one row, whose total is 1 if it has one.
fn typed_write(client: &Client, keyspace: &str, key: &str) -> Call<Written> {
    match keyspace {
        "counters" | "quotas" => client.increment(keyspace, key, 1),
        "sets" | "distincts" => client.add(keyspace, key, "element"),
        "maps" => client
            .increment(keyspace, key, 1)
            .field(Field::Counter("field".into())),
        "bundles" => client.atomic(
            keyspace,
            Atomic::of(key).if_absent("row").put("row", "value"),
        ),
        _ => client.put(keyspace, key, value(key)),
    }
}

impl Probes {
    pub(super) async fn probe_requests(&self, control: &Control, place: &Place) {
        use Feature::{
            BoundedRead, EventualRead, EventualWrite, IndexQuery, Lock, Regional, ReplicatedWrite,
            Session, Strong, StrongInSession, Transaction, UniqueWrite,
        };
        let level = Consistency::REGIONAL;
        tokio::join!(
            self.probe(control, place, (EventualRead, "gets", SHARDS), async |it| {
                get(it, Eventual).await
            }),
            self.probe(
                control,
                place,
                (BoundedRead, "bounded gets", SHARDS),
                async |it| get(it, Bounded(STALENESS)).await
            ),
            self.probe(
                control,
                place,
                (EventualWrite, "puts", SHARDS),
                async |it| self.put(it, REGISTERS, Eventual).await
            ),
            self.probe(
                control,
                place,
                (EventualWrite, "writes of each type", 2),
                async |it| self.update(it, &EVENTUAL_TYPES, Eventual).await
            ),
            self.probe(
                control,
                place,
                (ReplicatedWrite, "puts to two regions", 2),
                async |it| self.put_replicated(it).await
            ),
            self.probe(control, place, (Session, "new sessions", 1), async |it| {
                self.use_session(it).await
            }),
            self.probe(
                control,
                place,
                (StrongInSession, "checkouts of new sessions", 1),
                async |it| self.check_out(it).await
            ),
            self.probe(
                control,
                place,
                (Regional, "regional puts and gets", SHARDS),
                async |it| self.put(it, PLANS, level).await
            ),
            self.probe(
                control,
                place,
                (Strong, "strong puts and gets", SHARDS),
                async |it| self.put(it, LEDGER, Consistency::Strong).await
            ),
            self.probe(
                control,
                place,
                (Strong, "strong writes of each type", 1),
                async |it| self.update(it, &STRONG_TYPES, Consistency::Strong).await
            ),
            self.probe(
                control,
                place,
                (Strong, "strong puts over HTTP", 1),
                async |it| self.put_over_http(it).await
            ),
            self.probe(
                control,
                place,
                (Transaction, "transactions", 1),
                async |it| self.transact(it, it.client.transact()).await
            ),
            self.probe(
                control,
                place,
                (UniqueWrite, "puts of unique values", 1),
                async |it| self.put_unique(it).await
            ),
            self.probe(
                control,
                place,
                (Transaction, "transactions on shared rows", 1),
                sell_shared_stock
            ),
            self.probe(control, place, (Lock, "locks", SHARDS), take_lock),
            self.probe(
                control,
                place,
                (IndexQuery, "index queries", 1),
                query_index
            ),
        );
    }

    /// Writes a register. At a level above `eventual`, also reads it.
    async fn put(&self, task: Task<'_>, keyspace: &'static str, level: Consistency) -> Result<()> {
        let put = |key: &str| typed_write(task.client, keyspace, key);
        let key = self.write(task, (keyspace, task.slot), level, put).await?;
        if level != Eventual {
            let got = task.client.get(keyspace, key.as_str()).level(level).await?;
            // A regional read may have failed over to a region that lacks the write.
            if got.bytes().is_none() && level == Strong {
                self.missed.borrow_mut().push(key);
            }
        }
        Ok(())
    }

    async fn update(
        &self,
        task: Task<'_>,
        keyspaces: &[&'static str],
        level: Consistency,
    ) -> Result<()> {
        let keyspace = keyspaces[task.control.below(keyspaces.len() as u64) as usize];
        let write = |key: &str| typed_write(task.client, keyspace, key);
        self.write(task, (keyspace, task.rotating_shard), level, write)
            .await
            .map(drop)
    }

    async fn put_replicated(&self, task: Task<'_>) -> Result<()> {
        let put = |key: &str| typed_write(task.client, REGISTERS, key).ack_regions(1);
        self.write(task, (REGISTERS, task.rotating_shard), Eventual, put)
            .await
            .map(drop)
    }

    async fn put_unique(&self, task: Task<'_>) -> Result<()> {
        let put = |key: &str| typed_write(task.client, NAMES, key);
        self.write(task, (NAMES, task.rotating_shard), Strong, put)
            .await
            .map(drop)
    }

    /// A new session has seen nothing from before the fault, so it must not wait for a failed node.
    async fn use_session(&self, task: Task<'_>) -> Result<()> {
        let (session, mut keys) = (task.client.session(), Vec::new());
        for shard in 0..self.shards {
            let put = |key: &str| session.put(REGISTERS, key, value(key));
            keys.push(
                self.write(task, (REGISTERS, shard), Consistency::Session, put)
                    .await?,
            );
        }
        for key in keys {
            let got = session.get(REGISTERS, key.as_str()).await?;
            if got.bytes().is_none() {
                self.missed.borrow_mut().push(key);
            }
        }
        Ok(())
    }

    async fn check_out(&self, task: Task<'_>) -> Result<()> {
        let session = task.client.session();
        self.transact(task, session.transact()).await?;
        self.transact(task, session.transact()).await
    }

    /// Writes a row in every shard that the probes use, and in at least two.
    async fn transact(&self, task: Task<'_>, mut transaction: Transact) -> Result<()> {
        let (prefix, mut indexes) = (task.place.region.to_string(), Vec::new());
        for shard in 0..self.shards.max(2) {
            let (index, key) = self.begin_write(LEDGER, &prefix, shard, true);
            transaction = transaction.add(LEDGER, key, 1);
            indexes.push(index);
        }
        let committed = transaction.await;
        for index in indexes {
            self.end_write(index, outcome(committed.as_ref().map(|it| &it.receipt)));
        }
        Ok(committed.map(drop)?)
    }

    async fn put_over_http(&self, task: Task<'_>) -> Result<()> {
        let (addresses, token) = &self.http;
        let mut connection = Connection::new(addresses[task.server()?]);
        let (index, key) = self.begin_write(LEDGER, "http", task.rotating_shard, true);
        let body =
            json!({"keyspace": LEDGER, "key": key, "value": "1", "options": {"level": "strong"}});
        let headers =
            format!("Content-Type: application/json\r\nAuthorization: Bearer {token}\r\n");
        let reply = connection
            .post("/v1/kv/put", &headers, &body.to_string())
            .await;
        let outcome = match &reply {
            Ok(_) => Outcome::Stored(Vec::new()),
            Err(Failure::Status(_, body))
                if serde_json::from_str(body).is_ok_and(|it: Value| it["applied"] == "no") =>
            {
                Outcome::Rejected(body.clone())
            }
            Err(_) => Outcome::Unknown,
        };
        self.end_write(index, outcome);
        Ok(reply.map(drop)?)
    }
}

async fn get(task: Task<'_>, level: Consistency) -> Result<()> {
    let get = task
        .client
        .get(REGISTERS, key_in_shard("absent".to_owned(), task.slot));
    Ok(get.level(level).await.map(drop)?)
}

async fn query_index(task: Task<'_>) -> Result<()> {
    let query = task
        .client
        .query_index(REGISTERS, IndexQuery::of(INDEX).matching("absent"));
    let mut pages = query.level(Eventual).pages();
    while let Some(page) = pages.next().await {
        page?;
    }
    Ok(())
}

/// All regions use the same rows, so a failed region can leave them locked.
async fn sell_shared_stock(task: Task<'_>) -> Result<()> {
    let transaction = task.client.transact().add(STOCK, "stock", -1);
    Ok(transaction.add(STOCK, "sold", 1).await.map(drop)?)
}

async fn take_lock(task: Task<'_>) -> Result<()> {
    let key = key_in_shard(task.place.region.to_string(), task.slot);
    let lock = task
        .client
        .lock(LOCKS, key)
        .lease(LEASE)
        .acquire(Duration::ZERO)
        .await?;
    Ok(lock.context("the lock is still held")?.release().await?)
}
