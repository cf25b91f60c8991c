//! The steady load of the endurance run: paced clients, stream readers and backups. It keeps no history, so the harness does not grow.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Error};
use hansa_jepsen_check::random::Random;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::pool::Pool;
use crate::cluster::data;
use crate::dynamodb::{AccessKey, Connection, Failure};
use crate::features::cli::retry;
use crate::features::runner::Stage;
use crate::features::{BACKUP, STRONG_ONLY, clients, keyspace_text};

pub(super) const SHARDS: u16 = 4;

pub(super) const PLAIN: &str = "plain";
const EXPIRING: &str = "expiring";
pub(super) const ACCOUNTS: &str = "accounts";
const TABLE: &str = "streamed";

/// The reused keys of each keyspace. At the default rate, the load reaches nearly all of them during the warm-up.
pub(super) const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 1000;

/// The size of a key that is written and deleted once. At the default rate, uncollected tombstones then exceed the allowed growth of the disk.
const DELETED_KEY_BYTES: usize = 2048;
const EXPIRING_KEY_BYTES: usize = 16;
const TTL: Duration = Duration::from_secs(30);

/// The requests per second of one client. It leaves time for the round trips of a transaction.
const CLIENT_RATE: u32 = 5;

const POLL_EVERY: Duration = Duration::from_secs(1);

/// One in this many requests of an activity may fail, because of contention or a busy machine.
const FAILURE_DIVISOR: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    Put,
    Get,
    Delete,
    ExpiringPut,
    Transaction,
    TableWrite,
    /// Counts changes.
    ChangeStream,
    /// Counts records.
    TableStream,
    Backup,
}

#[derive(Clone, Copy, Default)]
struct Count {
    succeeded: u64,
    failed: u64,
}

impl Count {
    /// Whether an activity rarely failed, and kept at least half of its average rate after `earlier`, which is two thirds into the run.
    fn is_steady(self, earlier: Count) -> bool {
        let late = self.succeeded - earlier.succeeded;
        late > 0
            && 6 * late >= self.succeeded
            && self.failed * FAILURE_DIVISOR <= self.succeeded + self.failed
    }
}

/// The counts of all activities at one time.
pub(super) struct Counts(BTreeMap<Activity, Count>);

pub(super) fn keyspaces() -> String {
    let all = [(PLAIN, ""), (EXPIRING, ""), (ACCOUNTS, STRONG_ONLY)];
    String::from_iter(all.map(|(name, more)| keyspace_text(name, "register", SHARDS, more)))
}

pub(super) struct Load {
    /// A client of each node.
    clients: Vec<Client>,
    endpoints: Vec<SocketAddr>,
    key: AccessKey,
    stream_arn: Value,
    pool: Pool,
    counts: RefCell<BTreeMap<Activity, Count>>,
}

impl Load {
    pub(super) async fn set_up(stage: &Stage) -> Result<Load> {
        let key = stage.cli()?.access_key("app").await?;
        let clients = clients::connect_apps(stage, ACCOUNTS).await?;
        let endpoints = stage.cluster().dynamodb_addresses();
        let mut table = Value::Null;
        for address in &endpoints {
            // A node rejects the key until it has received the new rules.
            let mut connection = Connection::signed(*address, &key);
            table = retry(async || connection.create_table(TABLE, true, None).await).await?;
        }
        Ok(Load {
            clients,
            endpoints,
            key,
            stream_arn: table["LatestStreamArn"].take(),
            pool: Pool::new(&mut Random::new(!stage.options.seed)),
            counts: RefCell::default(),
        })
    }

    /// Runs until an unexpected error occurs.
    pub(super) async fn run(&self, stage: &Stage, rate: u32, backup_every: Duration) -> Result<()> {
        let count = rate.div_ceil(CLIENT_RATE);
        let (period, seed) = (Duration::from_secs(count.into()) / rate, stage.options.seed);
        let clients = (0..count).map(|it| self.send(it, period, Random::new(seed ^ u64::from(it))));
        let streams = self.clients.iter().zip([PLAIN, EXPIRING, ACCOUNTS]);
        tokio::try_join!(
            try_join_all(clients),
            try_join_all(streams.map(|(client, keyspace)| self.follow(client, keyspace))),
            self.follow_table(),
            self.back_up(stage, backup_every),
        )?;
        Ok(())
    }

    pub(super) fn table_writes(&self) -> u64 {
        let count = self.count(Activity::TableWrite);
        count.succeeded + count.failed
    }

    pub(super) fn counts(&self) -> Counts {
        Counts(self.counts.borrow().clone())
    }

    /// Prints the counts, and fails unless the load has worked until the end. An idle node would level off too.
    ///
    /// `earlier` has the counts before the last third, and `planned` is the number of requests at the selected rate.
    pub(super) fn check(&self, earlier: &Counts, planned: u64) -> Result<()> {
        use Activity::{
            Backup, ChangeStream, Delete, ExpiringPut, Get, Put, TableStream, TableWrite,
            Transaction,
        };
        for activity in [
            Put,
            Get,
            Delete,
            ExpiringPut,
            Transaction,
            TableWrite,
            ChangeStream,
            TableStream,
            Backup,
        ] {
            let count = self.count(activity);
            println!(
                "{activity:?}: {} succeeded, {} failed",
                count.succeeded, count.failed
            );
            ensure!(
                count.is_steady(earlier.0.get(&activity).copied().unwrap_or_default()),
                "VIOLATED progress: {activity:?} succeeded too rarely, in the whole run or in its last third"
            );
        }
        let requests = [Put, Get, Delete, ExpiringPut, Transaction, TableWrite];
        let served: u64 = requests.iter().map(|it| self.count(*it).succeeded).sum();
        ensure!(
            2 * served >= planned,
            "VIOLATED progress: only {served} of {planned} requests were served; lower --rate if the machine is too slow"
        );
        Ok(())
    }

    fn count(&self, activity: Activity) -> Count {
        self.counts
            .borrow()
            .get(&activity)
            .copied()
            .unwrap_or_default()
    }

    fn add(&self, activity: Activity, succeeded: usize, failed: u64) {
        let mut counts = self.counts.borrow_mut();
        let count = counts.entry(activity).or_default();
        count.succeeded += succeeded as u64;
        count.failed += failed;
    }

    fn record(&self, activity: Activity, result: Result<usize, Error>) -> Result<()> {
        match result {
            Ok(count) => self.add(activity, count, 0),
            Err(error) if clients::is_expected(&error) => self.add(activity, 0, 1),
            Err(error) => bail!("{activity:?}: {error}"),
        }
        Ok(())
    }

    fn record_table(&self, activity: Activity, result: Result<usize, Failure>) -> Result<()> {
        match result {
            Ok(count) => self.add(activity, count, 0),
            Err(failure) if failure.is_expected() => self.add(activity, 0, 1),
            Err(failure) => bail!("{activity:?}: {failure}"),
        }
        Ok(())
    }

    async fn send(&self, number: u32, period: Duration, mut random: Random) -> Result<()> {
        let node = number as usize % self.clients.len();
        let client = &self.clients[node];
        let mut table = Connection::signed(self.endpoints[node], &self.key);
        sleep(period * random.below(100) as u32 / 100).await;
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let index = random.below(KEYS);
            let (key, next) = (index.to_string(), ((index + 1) % KEYS).to_string());
            // Random values do not compress, so the journal fills and expires several times in a run.
            let value = self.pool.value(&mut random, VALUE_BYTES);
            match random.below(20) {
                0..7 => {
                    let put = client.put(PLAIN, key, value).level(Consistency::Eventual);
                    self.record(Activity::Put, put.await.map(|_| 1))?;
                }
                7..10 => {
                    let get = client.get(PLAIN, key).level(Consistency::Eventual);
                    self.record(Activity::Get, get.await.map(|_| 1))?;
                }
                10..13 => {
                    let key = self.pool.new_key(&mut random, DELETED_KEY_BYTES);
                    let put = client
                        .put(PLAIN, key.clone(), "v")
                        .level(Consistency::Eventual);
                    self.record(Activity::Put, put.await.map(|_| 1))?;
                    let delete = client.delete(PLAIN, key).level(Consistency::Eventual);
                    self.record(Activity::Delete, delete.await.map(|_| 1))?;
                }
                13..18 => {
                    let key = self.pool.new_key(&mut random, EXPIRING_KEY_BYTES);
                    let put = client
                        .put(EXPIRING, key, value)
                        .level(Consistency::Eventual);
                    self.record(Activity::ExpiringPut, put.ttl(TTL).await.map(|_| 1))?;
                }
                18 => {
                    let transaction = client
                        .transact()
                        .put(ACCOUNTS, key, value)
                        .delete(ACCOUNTS, next);
                    self.record(Activity::Transaction, transaction.await.map(|_| 1))?;
                }
                _ => {
                    let (operation, request) = match random.chance(750) {
                        true => (
                            "PutItem",
                            json!({"TableName": TABLE, "Item": {"pk": {"S": key}, "v": {"N": value[0].to_string()}}}),
                        ),
                        false => (
                            "DeleteItem",
                            json!({"TableName": TABLE, "Key": {"pk": {"S": key}}}),
                        ),
                    };
                    let written = table.call(operation, &request).await;
                    self.record_table(Activity::TableWrite, written.map(|_| 1))?;
                }
            }
        }
    }

    async fn follow(&self, client: &Client, keyspace: &str) -> Result<()> {
        let mut changes = client.changes(keyspace).ends(keyspace == EXPIRING);
        while let Some(page) = changes.next().await {
            self.record(Activity::ChangeStream, page.map(|it| it.changes.len()))?;
        }
        bail!("the change stream of {keyspace} has ended")
    }

    async fn follow_table(&self) -> Result<()> {
        let mut connection = Connection::signed(self.endpoints[0], &self.key);
        let (arn, mut iterators) = (&self.stream_arn, Vec::new());
        let shards = retry(async || connection.stream_shards(arn).await).await?;
        for shard in shards {
            let start =
                json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
            let mut reply =
                retry(async || Ok(connection.call("GetShardIterator", &start).await?)).await?;
            iterators.push(reply["ShardIterator"].take());
        }
        loop {
            sleep(POLL_EVERY).await;
            for iterator in &mut iterators {
                let request = json!({"ShardIterator": iterator});
                let records = connection
                    .call("GetRecords", &request)
                    .await
                    .map(|mut page| {
                        *iterator = page["NextShardIterator"].take();
                        page["Records"].as_array().map_or(0, Vec::len)
                    });
                self.record_table(Activity::TableStream, records)?;
            }
        }
    }

    async fn back_up(&self, stage: &Stage, every: Duration) -> Result<()> {
        loop {
            sleep(every).await;
            data::wipe(&stage.options.folder.join(BACKUP))?;
            stage.succeed(&format!("backup create {BACKUP}")).await?;
            self.add(Activity::Backup, 1, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_that_stalls_or_often_fails_is_not_steady() {
        let count = |succeeded, failed| Count { succeeded, failed };
        assert!(count(300, 10).is_steady(count(200, 0)));
        assert!(!count(300, 20).is_steady(count(200, 0)));
        assert!(!count(210, 0).is_steady(count(200, 0)));
        assert!(!count(0, 0).is_steady(count(0, 0)));
    }
}
