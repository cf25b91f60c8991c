//! Describes, reads and writes one table. All reads are consistent.

use std::cell::Cell;
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::api::{Api, BACKOFF, is_kind};
use super::item::{Item, Key};

/// DynamoDB's limits on the items of `BatchGetItem` and `BatchWriteItem`.
pub(super) const GET_KEYS_MAX: usize = 100;
pub(super) const WRITE_ITEMS_MAX: usize = 25;

/// The items of a page. DynamoDB also ends a page at 1 MB.
const PAGE_ITEMS_MAX: usize = 1000;

/// The advice if a table is not the one that the mirror has started with.
pub(super) const REPLACED_ADVICE: &str = "a table counts as another table after a restore, and while its keyspace is dropped. After a \
    drop, create the keyspace again, and repeat the command. If the source was restored, the target may have newer items, so run \
    `hansa-sink compare` first. To start again, use a new state file";

/// The member `Table` of a response to `DescribeTable`.
#[derive(Deserialize)]
pub(super) struct Description {
    #[serde(rename = "Table")]
    pub(super) json: Json,
}

impl Description {
    pub(super) async fn read(api: &Api) -> anyhow::Result<Description> {
        api.call("DescribeTable", &json!({"TableName": api.address.table}))
            .await
    }

    /// Names this table, and not a table that replaces it or was restored from it. It omits the URL, because every node of a cluster has
    /// the table.
    fn identity(&self) -> String {
        let text = |name: &str| self.json[name].as_str().unwrap_or("-").to_owned();
        let created = self.json["CreationDateTime"].as_f64().unwrap_or_default();
        format!(
            "{} (ID {}, created {created:.3})",
            text("TableName"),
            text("TableId")
        )
    }

    /// The names and types of the partition key and the sort key.
    pub(super) fn key_schema(&self) -> Vec<(String, String)> {
        let text = |it: &Json| it.as_str().unwrap_or_default().to_owned();
        let describe = |kind: &str| {
            let element = list(&self.json["KeySchema"])
                .iter()
                .find(|it| it["KeyType"] == kind)?;
            let name = &element["AttributeName"];
            let mut definitions = list(&self.json["AttributeDefinitions"]).iter();
            let definition = definitions.find(|it| it["AttributeName"] == *name)?;
            Some((text(name), text(&definition["AttributeType"])))
        };
        ["HASH", "RANGE"].into_iter().filter_map(describe).collect()
    }

    fn indexes(&self) -> impl Iterator<Item = &Json> {
        let global = list(&self.json["GlobalSecondaryIndexes"]).iter();
        global.chain(list(&self.json["LocalSecondaryIndexes"]))
    }

    /// The names of the indexes that the other table lacks, or has with another key.
    pub(super) fn indexes_missing_in(&self, other: &Description) -> Vec<&str> {
        let mut names = Vec::new();
        for index in self.indexes() {
            let (name, key) = (&index["IndexName"], &index["KeySchema"]);
            if !other
                .indexes()
                .any(|it| it["IndexName"] == *name && it["KeySchema"] == *key)
            {
                names.extend(name.as_str());
            }
        }
        names
    }

    /// Whether other regions acknowledge writes before this region has them.
    pub(super) fn has_eventual_replicas(&self) -> bool {
        !list(&self.json["Replicas"]).is_empty() && self.json["MultiRegionConsistency"] != "STRONG"
    }

    /// The ARN of the newest stream, which may be disabled.
    pub(super) fn latest_stream(&self) -> Option<&str> {
        self.json["LatestStreamArn"].as_str()
    }

    pub(super) fn enabled_stream(&self) -> Option<&str> {
        let is_enabled = self.json["StreamSpecification"]["StreamEnabled"].as_bool();
        self.latest_stream().filter(|_| is_enabled == Some(true))
    }
}

/// The elements of an array that a server may omit.
pub(super) fn list(json: &Json) -> &[Json] {
    json.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The attribute of the table's time to live, if it is enabled.
pub(super) async fn ttl_attribute(api: &Api) -> anyhow::Result<Option<String>> {
    let request = json!({"TableName": api.address.table});
    let response: Json = api.call("DescribeTimeToLive", &request).await?;
    let ttl = &response["TimeToLiveDescription"];
    let is_enabled = matches!(
        ttl["TimeToLiveStatus"].as_str(),
        Some("ENABLED" | "ENABLING")
    );
    Ok(ttl["AttributeName"]
        .as_str()
        .filter(|_| is_enabled)
        .map(str::to_owned))
}

/// The attributes that a read returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attributes {
    All,
    Key,
}

/// The progress of one segment of a parallel scan.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Segment {
    after: Option<Item>,
    pub(super) is_done: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Scanned {
    items: Vec<Item>,
    last_evaluated_key: Option<Item>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Fetched {
    responses: HashMap<String, Vec<Item>>,
    #[serde(default)]
    unprocessed_keys: Json,
}

pub(super) struct Table {
    pub(super) api: Api,
    /// The description at startup.
    pub(super) description: Description,
    key_names: Vec<String>,
    /// The limit on the items that are read each second.
    rate: Option<NonZeroU32>,
    /// The time at which the rate allows all reads so far.
    paid_until: Cell<Instant>,
    /// The server's number of outages at the last description.
    described_after: Cell<u64>,
}

impl Table {
    pub(super) async fn open(api: Api, rate: Option<NonZeroU32>) -> anyhow::Result<Table> {
        let description = Description::read(&api).await?;
        Ok(Table {
            key_names: description
                .key_schema()
                .into_iter()
                .map(|it| it.0)
                .collect(),
            described_after: Cell::new(api.outages()),
            api,
            description,
            rate,
            paid_until: Cell::new(Instant::now()),
        })
    }

    fn name(&self) -> &str {
        &self.api.address.table
    }

    pub(super) fn identity(&self) -> String {
        self.description.identity()
    }

    /// The server's estimate, which can be hours old.
    pub(super) fn item_count(&self) -> u64 {
        self.description.json["ItemCount"]
            .as_u64()
            .unwrap_or_default()
    }

    pub(super) fn key(&self, item: &Item) -> anyhow::Result<Key> {
        Key::of(item, &self.key_names)
    }

    /// Returns the current description. Fails if another table has taken the name.
    pub(super) async fn describe(&self) -> anyhow::Result<Description> {
        let description = Description::read(&self.api).await?;
        ensure!(
            description.identity() == self.identity(),
            "the table {} at {} was replaced, so nothing more is written: {REPLACED_ADVICE}",
            self.name(),
            self.api.address.url
        );
        self.described_after.set(self.api.outages());
        Ok(description)
    }

    /// Fails if the table was replaced during an outage, so that the items that were read since are from another table.
    pub(super) async fn check_after_outage(&self) -> anyhow::Result<()> {
        if self.described_after.get() != self.api.outages() {
            self.describe().await?;
        }
        Ok(())
    }

    /// Returns the ARN of the table's stream.
    pub(super) async fn enabled_stream(&self) -> anyhow::Result<String> {
        let description = self.describe().await?;
        let arn = description.enabled_stream().with_context(|| {
            format!(
                "the table {} at {} has no stream: enable one with any view, such as KEYS_ONLY",
                self.name(),
                self.api.address.url
            )
        })?;
        Ok(arn.to_owned())
    }

    /// Waits until the rate allows this many more items.
    async fn pay(&self, items: usize) {
        if let Some(rate) = self.rate {
            let cost = Duration::from_secs(items as u64) / rate.get();
            let until = self.paid_until.get().max(Instant::now()) + cost;
            self.paid_until.set(until);
            sleep_until(until).await;
        }
    }

    /// The parameters that all reads share.
    fn read_request(&self, attributes: Attributes) -> Json {
        let mut request = json!({"ConsistentRead": true});
        if attributes == Attributes::Key {
            let aliases = &["#p", "#s"][..self.key_names.len()];
            request["ProjectionExpression"] = aliases.join(",").into();
            for (alias, name) in aliases.iter().zip(&self.key_names) {
                request["ExpressionAttributeNames"][*alias] = name.as_str().into();
            }
        }
        request
    }

    /// Returns the first keys of a scan, as many as one request can get.
    pub(super) async fn sample(&self) -> anyhow::Result<Vec<Key>> {
        let (mut segment, mut items) = (Segment::default(), Vec::new());
        while items.is_empty() && !segment.is_done {
            items = self.scan(0, 1, &mut segment, Attributes::Key).await?;
        }
        let first = items.iter().take(GET_KEYS_MAX);
        first.map(|it| self.key(it)).collect()
    }

    /// Reads the next page of the segment `number` of `count`, and advances `segment`. A page can be empty.
    pub(super) async fn scan(
        &self,
        number: usize,
        count: usize,
        segment: &mut Segment,
        attributes: Attributes,
    ) -> anyhow::Result<Vec<Item>> {
        // All segments together must not read more than a second's items at once.
        let limit = self
            .rate
            .map_or(PAGE_ITEMS_MAX, |it| it.get() as usize / count);
        let mut request = self.read_request(attributes);
        request["TableName"] = self.name().into();
        request["Limit"] = limit.clamp(1, PAGE_ITEMS_MAX).into();
        request["Segment"] = number.into();
        request["TotalSegments"] = count.into();
        if let Some(key) = &segment.after {
            request["ExclusiveStartKey"] = Json::Object(key.clone());
        }
        let page: Scanned = self.api.call("Scan", &request).await?;
        self.pay(page.items.len()).await;
        segment.after = page.last_evaluated_key.filter(|it| !it.is_empty());
        segment.is_done = segment.after.is_none();
        Ok(page.items)
    }

    /// Reads up to [`GET_KEYS_MAX`] distinct keys. Returns the items that exist, by the IDs of their keys.
    pub(super) async fn get(
        &self,
        keys: &[Key],
        attributes: Attributes,
    ) -> anyhow::Result<HashMap<String, Item>> {
        self.pay(keys.len()).await;
        let mut rest = keys
            .iter()
            .map(Key::to_json)
            .collect::<anyhow::Result<Vec<Json>>>()?;
        let (mut items, mut backoff) = (HashMap::new(), BACKOFF);
        loop {
            let mut request = Json::Null;
            request["RequestItems"][self.name()] = self.read_request(attributes);
            request["RequestItems"][self.name()]["Keys"] = Json::Array(rest);
            let fetched: Fetched = self.api.call("BatchGetItem", &request).await?;
            for item in fetched.responses.into_values().flatten() {
                items.insert(self.key(&item)?.id, item);
            }
            rest = list(&fetched.unprocessed_keys[self.name()]["Keys"]).to_vec();
            if rest.is_empty() {
                return Ok(items);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Puts or deletes up to [`WRITE_ITEMS_MAX`] items with distinct keys.
    pub(super) async fn write(&self, writes: &[(&Key, Option<&Item>)]) -> anyhow::Result<()> {
        match self.write_batch(writes).await {
            Err(error) if is_kind(&error, "ValidationException") => {}
            outcome => return outcome,
        }
        // The error of a batch does not name the item.
        for write in writes.chunks(1) {
            self.write_batch(write).await.with_context(|| {
                format!(
                    "the target rejected the item {}: change the item in the source or change the target's indexes, and run \
                     the command again",
                    write[0].0.text
                )
            })?;
        }
        Ok(())
    }

    async fn write_batch(&self, writes: &[(&Key, Option<&Item>)]) -> anyhow::Result<()> {
        let (mut rest, mut backoff) = (Vec::new(), BACKOFF);
        for (key, item) in writes {
            rest.push(match item {
                Some(item) => json!({"PutRequest": {"Item": item}}),
                None => json!({"DeleteRequest": {"Key": key.to_json()?}}),
            });
        }
        loop {
            let mut request = Json::Null;
            request["RequestItems"][self.name()] = Json::Array(rest);
            let response: Json = self.api.call("BatchWriteItem", &request).await?;
            rest = list(&response["UnprocessedItems"][self.name()]).to_vec();
            if rest.is_empty() {
                return Ok(());
            }
            sleep(backoff.next_delay()).await;
        }
    }
}
