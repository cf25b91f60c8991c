//! The probes of the DynamoDB endpoint. The DynamoDB workload checks the outcomes of writes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use hansa_consistency::availability::Feature;
use serde_json::{Value, json};

use super::{PLACES, Place, Probes, SHARDS, Task};
use crate::dynamodb::{AccessKey, Connection};
use crate::features::cli::retry;
use crate::features::runner::{Control, Stage};

/// The table has a stream and a time to live.
const TABLE: &str = "probes";

/// The items of each region. Their shards are unknown, so the rounds take turns.
const ITEMS: u16 = 12;

/// The timeout of a request, after which the load balancer may choose another node.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The time to live of an item that must outlive its round, in seconds. Wrong clocks are further ahead.
const LIFETIME_S: u64 = 300;

pub(super) struct Tables {
    nodes: Vec<SocketAddr>,
    key: AccessKey,
    readers: Vec<Reader>,
}

/// The stream reader in one region.
struct Reader {
    /// The iterator of each shard.
    iterators: RefCell<Vec<Value>>,
    /// The start of the newest round whose item has arrived, in Unix milliseconds.
    newest_ms: Cell<u64>,
    /// The new image of each item's last record.
    images: RefCell<BTreeMap<String, Value>>,
    /// A description of the first record that was repeated, was out of order, or followed a gap.
    violation: RefCell<Option<String>>,
    /// Whether the table had items before the first record, as after a restore.
    is_restored: bool,
}

impl Reader {
    /// Checks that a record continues the chain of its item's images.
    fn follow(&self, record: &Value) {
        let change = &record["dynamodb"];
        let (key, new) = (change["Keys"].to_string(), change["NewImage"].clone());
        let previous = self.images.borrow_mut().insert(key, new);
        // A restored item can expire before the scan that gives the first images.
        if previous.is_none() && self.is_restored && !change["OldImage"]["expires"].is_null() {
            return;
        }
        let previous = previous.unwrap_or_default();
        if change["OldImage"] != previous {
            let mut violation = self.violation.borrow_mut();
            violation.get_or_insert_with(|| format!("{record} follows the image {previous}"));
        }
    }
}

fn round_ms(task: Task<'_>) -> u64 {
    task.began_at
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis() as u64
}

fn item_key(task: Task<'_>) -> Value {
    let number = task.round.wrapping_mul(SHARDS).wrapping_add(task.slot) % ITEMS;
    json!({"S": format!("{}-{number}", task.place.region)})
}

/// Returns the items by their keys. The stream of a restored table starts empty, and its first records must follow these images.
async fn scan_images(connection: &mut Connection) -> Result<BTreeMap<String, Value>> {
    let mut request = json!({"TableName": TABLE, "ConsistentRead": true});
    let mut images = BTreeMap::new();
    loop {
        let mut page = connection.call("Scan", &request).await?;
        for item in page["Items"].as_array().into_iter().flatten() {
            images.insert(json!({"pk": item["pk"]}).to_string(), item.clone());
        }
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
        if request["ExclusiveStartKey"].is_null() {
            return Ok(images);
        }
    }
}

impl Tables {
    pub(super) async fn create(stage: &Stage, key: &AccessKey) -> Result<Tables> {
        let nodes = stage.cluster().dynamodb_addresses();
        let mut connection = Connection::signed(nodes[0], key);
        // A node rejects the key until it has received it.
        retry(async || Ok(connection.call("ListTables", &json!({})).await?)).await?;
        let arn = connection.create_table(TABLE, true, None).await?["LatestStreamArn"].take();
        let expiry = json!({"TableName": TABLE, "TimeToLiveSpecification": {"Enabled": true, "AttributeName": "expires"}});
        // A restored table already has its time to live.
        let table = json!({"TableName": TABLE});
        let current = connection.call("DescribeTimeToLive", &table).await?;
        if current["TimeToLiveDescription"]["TimeToLiveStatus"] != "ENABLED" {
            connection.call("UpdateTimeToLive", &expiry).await?;
        }
        let mut iterators = Vec::new();
        for shard in connection.stream_shards(&arn).await? {
            let start =
                json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
            let mut reply = connection.call("GetShardIterator", &start).await?;
            iterators.push(reply["ShardIterator"].take());
        }
        let images = retry(async || scan_images(&mut connection).await).await?;
        let reader = |_| Reader {
            iterators: RefCell::new(iterators.clone()),
            newest_ms: Cell::default(),
            images: RefCell::new(images.clone()),
            is_restored: !images.is_empty(),
            violation: RefCell::default(),
        };
        Ok(Tables {
            nodes,
            key: key.clone(),
            readers: PLACES.map(reader).into(),
        })
    }

    async fn call(&self, task: Task<'_>, operation: &str, request: Value) -> Result<Value> {
        let mut connection = Connection::signed(self.nodes[task.server()?], &self.key);
        connection.timeout = TIMEOUT;
        Ok(connection.call(operation, &request).await?)
    }

    async fn get(&self, task: Task<'_>, key: Value) -> Result<Value> {
        let request = json!({"TableName": TABLE, "Key": {"pk": key}});
        Ok(self.call(task, "GetItem", request).await?["Item"].take())
    }

    async fn put(&self, task: Task<'_>) -> Result<()> {
        let item = json!({"pk": item_key(task), "round": {"N": round_ms(task).to_string()}, "region": {"N": task.place.region.to_string()}});
        self.call(task, "PutItem", json!({"TableName": TABLE, "Item": item}))
            .await
            .map(drop)
    }

    /// Reads each shard once. Succeeds if a write has arrived that the task's region began after the start of this round.
    async fn read_stream(&self, task: Task<'_>) -> Result<()> {
        let (reader, region) = (
            &self.readers[task.place.region],
            task.place.region.to_string(),
        );
        let iterators = reader.iterators.borrow().clone();
        let reads = iterators
            .into_iter()
            .enumerate()
            .map(async |(index, iterator)| {
                let request = json!({"ShardIterator": iterator});
                let mut page = self.call(task, "GetRecords", request).await?;
                for record in page["Records"].as_array().into_iter().flatten() {
                    reader.follow(record);
                    let item = &record["dynamodb"]["NewImage"];
                    if let Some(round) = item["round"]["N"]
                        .as_str()
                        .filter(|_| item["region"]["N"] == *region)
                    {
                        reader
                            .newest_ms
                            .set(reader.newest_ms.get().max(round.parse()?));
                    }
                }
                reader.iterators.borrow_mut()[index] = page["NextShardIterator"].take();
                anyhow::Ok(())
            });
        try_join_all(reads).await?;
        ensure!(
            reader.newest_ms.get() >= round_ms(task),
            "the pages have no new record"
        );
        Ok(())
    }

    /// Checks that the readers have received the records of each item once and in order.
    pub(super) fn check(&self) -> Result<()> {
        match self.readers.iter().find_map(|it| it.violation.take()) {
            Some(violation) => bail!("VIOLATED stream_has_each_change_once: {violation}"),
            None => Ok(()),
        }
    }

    /// Creates an item that has already expired and an item that has not, once in each round. Succeeds when only the first is gone.
    async fn await_expiry(&self, task: Task<'_>, written_in_round: &Cell<u64>) -> Result<()> {
        let round = round_ms(task);
        let living = json!({"S": format!("living-{}", task.place.region)});
        let expired = json!({"S": format!("expired-{}-{round}", task.place.region)});
        if written_in_round.get() != round {
            for (key, expires) in [
                (&living, round / 1000 + LIFETIME_S),
                (&expired, round / 1000 - 1),
            ] {
                let item = json!({"pk": key, "expires": {"N": expires.to_string()}});
                self.call(task, "PutItem", json!({"TableName": TABLE, "Item": item}))
                    .await?;
            }
            written_in_round.set(round);
        }
        let exists = async |key: &Value| {
            let request = json!({"TableName": TABLE, "Key": {"pk": key}, "ConsistentRead": true});
            anyhow::Ok(!self.call(task, "GetItem", request).await?["Item"].is_null())
        };
        ensure!(!exists(&expired).await?, "the expired item still exists");
        ensure!(
            exists(&living).await?,
            "an item with {LIFETIME_S} s to live was deleted"
        );
        Ok(())
    }
}

impl Probes {
    pub(super) async fn probe_tables(&self, control: &Control, place: &Place) {
        let (tables, written) = (&self.tables, &Cell::default());
        let get = async |it: Task<'_>| tables.get(it, item_key(it)).await.map(drop);
        tokio::join!(
            self.probe(control, place, (Feature::TableRead, "GetItem", SHARDS), get),
            self.probe(
                control,
                place,
                (Feature::TableWrite, "PutItem", 2),
                async |it| tables.put(it).await
            ),
            self.probe(
                control,
                place,
                (Feature::TableStream, "GetRecords", 1),
                async |it| tables.read_stream(it).await
            ),
            self.probe(
                control,
                place,
                (Feature::TableExpiry, "the time to live", 1),
                async |it| tables.await_expiry(it, written).await
            ),
        );
    }
}
