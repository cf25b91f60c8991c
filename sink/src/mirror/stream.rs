//! Reads the keys of a table's stream in *rounds*. A round reads every shard whose parent has ended.
//!
//! # Caught up
//!
//! The API does not report the end of an open shard, and a page can be empty although records follow. Only a disabled stream proves that
//! nothing is left. Otherwise, the reader has caught up when all of these hold:
//!
//! - For the quiet period, no shard has returned a write, and the server has not failed.
//! - Every open shard has returned [`QUIET_PAGES_MIN`] pages in a row without a write.
//! - Every closed shard was read to its end, and has a child or ended before the quiet period.
//!
//! Items expire also after an application has stopped, so a recent expiration does not count as a write.
//!
//! # Gaps
//!
//! A server reports trimmed records only to a reader that has an iterator or a sequence number. `TRIM_HORIZON` skips them silently, so a
//! position also has the time up to which it has read all shards.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Display};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::api::{NOT_FOUND, is_kind};
use super::item::{Item, Key};
use super::table::Table;
use crate::clock::{format_time, now_ms};

/// The age up to which records certainly exist. The retention is 24 hours, and the last hour allows for clocks and slow reads.
const RETAINED_MS: u64 = 23 * 3_600_000;

/// How far the server's clock can be from this machine's. A server rejects a signature at a larger difference.
const SKEW_MS: u64 = 15 * 60_000;

/// The pause after taking `LATEST` iterators. Hansa implements them with a time, and the clocks of its nodes differ slightly.
const LATEST_PAUSE: Duration = Duration::from_secs(1);

/// The age up to which an expiration shows that its shard has no backlog.
const RECENT_MS: u64 = 5000;

/// The pages without a write after which an open shard counts as read to its end. They take five seconds.
const QUIET_PAGES_MIN: u32 = 20;

/// The pages of one shard in a round. A page has up to 1,000 records, which is what a partition of DynamoDB accepts in a second.
const PAGES_PER_ROUND_MAX: usize = 4;

/// The shards that are read concurrently, each with a page of up to 1 MB.
const SHARDS_AT_ONCE: usize = 64;

/// The pause between two pages of shards, or two looks at a new stream. AWS allows ten `DescribeStream` calls a second.
const DESCRIBE_PAUSE: Duration = Duration::from_millis(200);

/// The error for changes that the stream cannot bring to the target, with the reason.
#[derive(Debug)]
pub(super) struct Gap(pub(super) String);

impl Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Gap {}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Position {
    /// The last part of the stream's ARN. In Hansa, the other parts depend on the client's region.
    label: String,
    /// The target has all writes before this time, without the stream.
    start_ms: u64,
    /// All shards are read up to about this time.
    pub(super) read_ms: u64,
    shards: BTreeMap<String, Shard>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Shard {
    parent: Option<String>,
    /// The last record that was needed.
    sequence: Option<String>,
    /// Saved so that a restart does not read the empty pages after `sequence` again.
    iterator: Option<String>,
    /// Whether the iterator started at `TRIM_HORIZON`.
    is_from_horizon: bool,
    is_done: bool,
    /// The other fields describe only what this process has seen.
    #[serde(skip)]
    is_listed: bool,
    #[serde(skip)]
    is_closed: bool,
    #[serde(skip)]
    ended_at: Option<Instant>,
    #[serde(skip)]
    quiet_pages: u32,
    #[serde(skip)]
    read_ms: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Described {
    stream_description: Listing,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    stream_status: String,
    creation_request_date_time: f64,
    #[serde(default)]
    shards: Vec<ListedShard>,
    last_evaluated_shard_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedShard {
    shard_id: String,
    parent_shard_id: Option<String>,
    #[serde(default)]
    sequence_number_range: Json,
}

impl ListedShard {
    fn is_closed(&self) -> bool {
        self.sequence_number_range["EndingSequenceNumber"].is_string()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Records {
    records: Vec<Record>,
    next_shard_iterator: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    dynamodb: Change,
    /// Only an expiration has this member.
    user_identity: Option<Json>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Change {
    approximate_creation_date_time: f64,
    keys: Item,
    sequence_number: String,
}

fn label(arn: &str) -> &str {
    arn.rsplit('/').next().unwrap_or(arn)
}

/// Describes a stream with all its shards. Waits while the stream is being enabled.
async fn list(table: &Table, arn: &str) -> anyhow::Result<Listing> {
    let (mut request, mut shards) = (json!({"StreamArn": arn}), Vec::new());
    loop {
        let described: Described = table.api.call("DescribeStream", &request).await?;
        let mut page = described.stream_description;
        if page.stream_status == "ENABLING" {
            table.api.health.warn("waiting until the stream is enabled");
        } else {
            shards.append(&mut page.shards);
            match page.last_evaluated_shard_id.take() {
                Some(id) => request["ExclusiveStartShardId"] = id.into(),
                None => return Ok(Listing { shards, ..page }),
            }
        }
        sleep(DESCRIBE_PAUSE).await;
    }
}

/// Returns an iterator, unless the shard has nothing more.
async fn open(
    table: &Table,
    arn: &str,
    id: &str,
    kind: &str,
    sequence: Option<&str>,
) -> anyhow::Result<Option<String>> {
    let mut request = json!({"StreamArn": arn, "ShardId": id, "ShardIteratorType": kind});
    if let Some(sequence) = sequence {
        request["SequenceNumber"] = sequence.into();
    }
    let response: Json = table.api.call("GetShardIterator", &request).await?;
    Ok(response["ShardIterator"].as_str().map(str::to_owned))
}

impl Position {
    fn at(arn: &str, start_ms: u64) -> Position {
        Position {
            label: label(arn).to_owned(),
            start_ms,
            read_ms: start_ms,
            shards: BTreeMap::new(),
        }
    }

    /// The position before all writes from this time on.
    pub(super) async fn since(table: &Table, start_ms: u64) -> anyhow::Result<Position> {
        Ok(Position::at(&table.enabled_stream().await?, start_ms))
    }

    /// The position before all writes that begin after this function returns.
    pub(super) async fn now(table: &Table) -> anyhow::Result<Position> {
        let arn = table.enabled_stream().await?;
        let mut position = Position::at(&arn, now_ms());
        position.shards = stream::iter(list(table, &arn).await?.shards)
            .map(|listed| at_end(table, &arn, listed))
            .buffer_unordered(SHARDS_AT_ONCE)
            .try_collect()
            .await?;
        sleep(LATEST_PAUSE).await;
        Ok(position)
    }
}

async fn at_end(table: &Table, arn: &str, listed: ListedShard) -> anyhow::Result<(String, Shard)> {
    let mut shard = Shard {
        is_done: listed.is_closed(),
        parent: listed.parent_shard_id,
        ..Shard::default()
    };
    if !shard.is_done {
        shard.iterator = open(table, arn, &listed.shard_id, "LATEST", None).await?;
    }
    Ok((listed.shard_id, shard))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Behind,
    /// The reader has caught up with an enabled stream.
    Quiet,
    /// The stream is disabled, and was read to its end.
    Ended,
}

/// The result of one shard in a round.
struct Visit {
    id: String,
    shard: Shard,
    keys: Vec<Key>,
    has_writes: bool,
}

pub(super) struct Follower<'a> {
    table: &'a Table,
    /// The position after the keys that `read` has returned.
    pub(super) position: Position,
    /// The ARN and the status that `list_shards` has found.
    arn: String,
    stream_status: String,
    quiet_for: Duration,
    quiet_since: Instant,
    /// The start of the last round.
    polled_at: Instant,
    outages: u64,
}

impl<'a> Follower<'a> {
    /// The caller must call `list_shards` before `read`.
    pub(super) fn new(table: &'a Table, position: Position, quiet_for: Duration) -> Follower<'a> {
        Follower {
            table,
            position,
            arn: String::new(),
            stream_status: String::new(),
            quiet_for,
            quiet_since: Instant::now(),
            polled_at: Instant::now(),
            outages: table.api.outages(),
        }
    }

    /// Finds new shards, and drops the finished shards that the server no longer lists.
    pub(super) async fn list_shards(&mut self) -> anyhow::Result<()> {
        let description = self.table.describe().await?;
        let position = &mut self.position;
        let arn = description.latest_stream();
        let Some(arn) = arn.filter(|it| label(it) == position.label) else {
            return Err(Gap("the source's stream was replaced or removed".to_owned()).into());
        };
        let listing = match list(self.table, arn).await {
            Err(error) if is_kind(&error, NOT_FOUND) => {
                return Err(Gap("the source's stream has expired".to_owned()).into());
            }
            outcome => outcome?,
        };
        let created_ms = (listing.creation_request_date_time * 1000.0) as u64;
        if position.shards.is_empty() && created_ms > position.start_ms {
            let time = format_time(created_ms);
            return Err(Gap(format!("the source's stream began only at {time}")).into());
        }
        for shard in position.shards.values_mut() {
            shard.is_listed = false;
        }
        for listed in listing.shards {
            let is_closed = listed.is_closed();
            let shard = position.shards.entry(listed.shard_id).or_default();
            (shard.is_listed, shard.is_closed) = (true, is_closed);
            shard.parent = listed.parent_shard_id;
        }
        position.shards.retain(|_, it| it.is_listed || !it.is_done);
        (self.arn, self.stream_status) = (arn.to_owned(), listing.stream_status);
        Ok(())
    }

    /// The status, provided that the keys of all rounds are applied.
    pub(super) fn status(&self) -> Status {
        let shards = &self.position.shards;
        if self.stream_status == "DISABLED" && shards.values().all(|it| it.is_done) {
            return Status::Ended;
        }
        let is_long_ago = |time: Instant| self.polled_at.duration_since(time) >= self.quiet_for;
        let parents: HashSet<&String> = shards
            .values()
            .filter_map(|it| it.parent.as_ref())
            .collect();
        let are_all_read = shards.iter().all(|(id, shard)| {
            if shard.is_done {
                parents.contains(id) || shard.ended_at.is_none_or(is_long_ago)
            } else {
                !shard.is_closed && shard.quiet_pages >= QUIET_PAGES_MIN
            }
        });
        let is_open = self.stream_status == "ENABLED" && shards.values().any(|it| !it.is_done);
        let has_failed = self.outages != self.table.api.outages();
        if is_open && are_all_read && !has_failed && is_long_ago(self.quiet_since) {
            Status::Quiet
        } else {
            Status::Behind
        }
    }

    /// Reads one round, and returns its distinct keys.
    pub(super) async fn read(&mut self) -> anyhow::Result<Vec<Key>> {
        self.polled_at = Instant::now();
        let visits = self.visit_all().await?;
        let outages = self.table.api.outages();
        if outages != self.outages || visits.iter().any(|it| it.has_writes) {
            (self.outages, self.quiet_since) = (outages, Instant::now());
        }
        let read_ms = visits.iter().map(|it| it.shard.read_ms).min();
        self.position.read_ms = self.position.read_ms.max(read_ms.unwrap_or_default());
        let mut keys = HashMap::new();
        for visit in visits {
            keys.extend(visit.keys.into_iter().map(|it| (it.id.clone(), it)));
            self.position.shards.insert(visit.id, visit.shard);
        }
        Ok(keys.into_values().collect())
    }

    async fn visit_all(&self) -> anyhow::Result<Vec<Visit>> {
        let (shards, mut visits) = (&self.position.shards, Vec::new());
        for (id, shard) in shards {
            let parent = shard.parent.as_ref().and_then(|it| shards.get(it));
            if !shard.is_done && parent.is_none_or(|it| it.is_done) {
                visits.push(Visit {
                    id: id.clone(),
                    shard: shard.clone(),
                    keys: Vec::new(),
                    has_writes: false,
                });
            }
        }
        stream::iter(visits)
            .map(|it| self.visit(it))
            .buffer_unordered(SHARDS_AT_ONCE)
            .try_collect()
            .await
    }

    async fn visit(&self, mut visit: Visit) -> anyhow::Result<Visit> {
        for _ in 0..PAGES_PER_ROUND_MAX {
            match self.read_page(&mut visit).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    self.recover(&mut visit.shard, error)?;
                    break;
                }
            }
        }
        Ok(visit)
    }

    /// Fails if records after the position may be trimmed by now.
    fn check_retention(&self) -> anyhow::Result<()> {
        if self.position.read_ms + RETAINED_MS < now_ms() {
            let time = format_time(self.position.read_ms);
            return Err(Gap(format!("the stream's records since {time} may be trimmed")).into());
        }
        Ok(())
    }

    /// Prepares the shard for the next round after a read has failed, or returns the error.
    fn recover(&self, shard: &mut Shard, error: anyhow::Error) -> anyhow::Result<()> {
        // The oldest records and shards disappear while a reader skips them on its way to the start time.
        let is_skipping = shard.is_from_horizon && shard.sequence.is_none();
        let is_missing = is_kind(&error, NOT_FOUND);
        if is_missing || is_kind(&error, "TrimmedDataAccessException") {
            if !is_skipping {
                return Err(Gap(format!("the stream's records were trimmed ({error:#})")).into());
            }
            self.check_retention()?;
            shard.is_done = is_missing && !shard.is_listed;
            let health = &self.table.api.health;
            health.warn(&format!(
                "skipping records from before the start: {error:#}"
            ));
        } else if !is_kind(&error, "ExpiredIteratorException") {
            return Err(error);
        }
        (shard.iterator, shard.quiet_pages) = (None, 0);
        Ok(())
    }

    /// Returns whether the next page is worth reading at once.
    async fn read_page(&self, visit: &mut Visit) -> anyhow::Result<bool> {
        let shard = &mut visit.shard;
        if shard.iterator.is_none() {
            shard.is_from_horizon = shard.sequence.is_none();
            let kind = if shard.is_from_horizon {
                self.check_retention()?;
                "TRIM_HORIZON"
            } else {
                "AFTER_SEQUENCE_NUMBER"
            };
            let sequence = shard.sequence.as_deref();
            shard.iterator = open(self.table, &self.arn, &visit.id, kind, sequence).await?;
        }
        let (requested_ms, mut records) = (now_ms(), Vec::new());
        if shard.iterator.is_some() {
            let request = json!({"ShardIterator": shard.iterator});
            let page: Records = self.table.api.call("GetRecords", &request).await?;
            (records, shard.iterator) = (page.records, page.next_shard_iterator);
        }
        let count = records.len() as u64;
        self.table
            .api
            .health
            .update_mirror(|it| it.records += count);
        shard.quiet_pages = shard.quiet_pages.saturating_add(1);
        for record in records {
            let change = record.dynamodb;
            let created_ms = (change.approximate_creation_date_time * 1000.0) as u64;
            shard.read_ms = created_ms.min(requested_ms);
            if record.user_identity.is_none() || created_ms + RECENT_MS < requested_ms {
                (visit.has_writes, shard.quiet_pages) = (true, 0);
            }
            let is_before_start = created_ms + SKEW_MS < self.position.start_ms;
            if !(is_before_start && shard.is_from_horizon && shard.sequence.is_none()) {
                visit.keys.push(self.table.key(&change.keys)?);
                shard.sequence = Some(change.sequence_number);
            }
        }
        if shard.iterator.is_none() {
            (shard.is_done, shard.ended_at) = (true, Some(Instant::now()));
        } else if shard.quiet_pages >= QUIET_PAGES_MIN && !shard.is_closed {
            shard.read_ms = requested_ms;
        }
        Ok(!shard.is_done && (count > 0 || shard.is_closed))
    }
}
