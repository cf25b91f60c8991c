//! Background jobs: deleting expired items, counting items, and removing the rows of deleted tables.
//!
//! A job reserves itself with an expiring row, so that usually only one node runs it. Running a job twice is harmless. After its run, the
//! same row delays the next run.
//!
//! A reservation is a write to all regions, which an idle table must not cause. Each node therefore first *inspects* a table in the
//! replicas of its own region, and reserves a *sweep* only if it finds an expired item or outdated statistics, or if the table is large.

pub(crate) mod followers;
mod overlap;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::Observed;
use hansa_node::endpoint::{Address, LocalNode, Page, Query};
use hansa_proto::v1::{self, Level};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use self::overlap::{Overlap, Window};
use crate::catalog::rows::{self, Kind, Statistics, address};
use crate::catalog::{Catalog, DeletedTable};
use crate::error::{CONDITION_FAILED, Result};
use crate::expression::{Condition, Operand, Path};
use crate::future_times::is_future;
use crate::item::{Item, Value, size_of};
use crate::limits::REQUEST_WITHIN;
use crate::lock::lock;
use crate::native::{Native, Swap, at, value_of};
use crate::table::{Status, Table, decode};
use crate::write::{Change, Mutation, Writers};

const LOOK_EVERY: Duration = Duration::from_secs(2);
const JOBS_AT_ONCE: usize = 4;

/// The time after which another node takes over a job that has failed, or whose node has failed.
const RESERVATION_LASTS: Duration = Duration::from_secs(6);

/// The rows that a job reads at once.
const PAGE_ROWS: u32 = 128;

/// The interval between sweeps is this many times as long as a sweep's reads took, within these limits. A table without a time to live
/// is swept only to count its items, at the longest interval.
const INTERVAL_FACTOR: u32 = 50;
const INTERVAL_MIN: Duration = Duration::from_secs(3);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// An inspection ends after its reads have taken this long, so that only one node reads all of a large table.
const INSPECTION_WORK_MAX: Duration = Duration::from_secs(1);

/// The shortest pause between two runs of a job, which is the shortest time to live of its row.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest rest between two pages.
const REST_MAX: Duration = Duration::from_secs(1);

/// The most time that one page adds to the reads of a sweep. A slower page has waited for a failed node or a slow link, which is not load.
const PAGE_WORK_MAX: Duration = Duration::from_millis(80);

/// The rows of a deleted table are removed again after this time, to catch writes that were in flight or came from an isolated region.
const PURGE_AGAIN_AFTER: Duration = Duration::from_secs(600);

/// As in DynamoDB, an expiry time that is more than five years old is ignored.
const EXPIRY_AGE_MAX_S: u64 = 5 * 365 * 86_400;

pub(crate) struct Maintenance {
    node: LocalNode,
    catalog: Arc<Catalog>,
    writers: Arc<Writers>,
    /// The jobs that this node must not start, by name. A job that has ended has the time at which its pause ends.
    started: Mutex<BTreeMap<String, Option<Instant>>>,
    turns: Semaphore,
    window: Window,
}

impl Maintenance {
    /// Runs until the future is dropped.
    pub(crate) async fn run(node: LocalNode, catalog: Arc<Catalog>, writers: Arc<Writers>) {
        let this = Arc::new(Maintenance {
            node,
            catalog,
            writers,
            started: Mutex::default(),
            turns: Semaphore::new(JOBS_AT_ONCE),
            window: Window::default(),
        });
        loop {
            sleep(LOOK_EVERY).await;
            if this.node.check_serving().is_ok()
                && this.catalog.check_initialized().is_ok()
                && let Err(error) = this.start_due_jobs().await
            {
                tracing::debug!(
                    error = error.message,
                    "cannot look for due jobs of DynamoDB tables; retrying"
                );
            }
        }
    }

    async fn start_due_jobs(self: &Arc<Self>) -> Result<()> {
        let (native, region) = (Native::new(&self.node), self.node.region());
        let reserved =
            BTreeSet::from_iter(rows::list::<String>(&native, Kind::Job, Level::Eventual).await?);
        let nodes = rows::list::<u64>(&native, Kind::Node, Level::Eventual).await?;
        lock(&self.started).retain(|_, until| until.is_none_or(|it| Instant::now() < it));
        let is_local = |table: &Table| {
            self.node
                .keyspace(&table.keyspace)
                .map(|it| it.voters.contains(&region))
                .ok()
        };
        for table in self.catalog.known_tables() {
            self.catalog.complete(&table);
            let job = format!(
                "{}/{}",
                if table.ttl_attribute.is_some() {
                    "expire"
                } else {
                    "count"
                },
                table.generation
            );
            if table.status == Status::Active
                && !reserved.contains(&job)
                && is_local(&table) == Some(true)
            {
                let work = Arc::clone(self).sweep_if_due(job.clone(), table, nodes.len());
                self.start(job, work.boxed());
            }
        }
        for deleted in rows::list::<DeletedTable>(&native, Kind::Deleted, Level::Eventual).await? {
            let job = format!("purge/{}", deleted.table.generation);
            if !reserved.contains(&job) && is_local(&deleted.table) != Some(false) {
                let (node, name) = (self.node.clone(), job.clone());
                let purge = Arc::clone(self).purge(deleted).boxed();
                let work = async move {
                    Self::run_reserved(&node, &name, purge).await?;
                    Ok(Duration::ZERO)
                };
                self.start(job, work.boxed());
            }
        }
        self.catalog.accept_plain_index_keys().await
    }

    /// `work` returns the pause before this node may start the job again.
    fn start(self: &Arc<Self>, job: String, work: BoxFuture<'static, Result<Duration>>) {
        match lock(&self.started).entry(job.clone()) {
            Entry::Occupied(_) => return,
            Entry::Vacant(entry) => entry.insert(None),
        };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let _turn = this.turns.acquire().await;
            let mut pause = Duration::ZERO;
            match work.await {
                Ok(it) => pause = it,
                Err(error) if error.is_temporary() => tracing::debug!(
                    job,
                    error = error.message,
                    "a job of a DynamoDB table must be repeated"
                ),
                Err(error) => tracing::warn!(
                    job,
                    error = error.message,
                    "a job of a DynamoDB table failed; retrying"
                ),
            }
            lock(&this.started).insert(job, Some(Instant::now() + pause));
        });
    }

    /// Returns false if another node has reserved the job. `work` returns the time from the start of this run to the next run.
    async fn run_reserved(
        node: &LocalNode,
        job: &str,
        work: BoxFuture<'_, Result<Duration>>,
    ) -> Result<bool> {
        let (row, value) = (address(Kind::Job, job), Some(rows::encode(&job)?));
        let began = Instant::now();
        if let Swap::Stale(_) = Native::new(node)
            .swap(&row, &Observed::default(), value.clone(), RESERVATION_LASTS)
            .await?
        {
            return Ok(false);
        }
        let renew = async {
            loop {
                sleep(RESERVATION_LASTS / 3).await;
                let native = Native::new(node);
                // After a failure, another node may also start the job, which is harmless.
                let _ = native.set(&row, value.clone(), RESERVATION_LASTS).await;
            }
        };
        let interval = tokio::select! {
            interval = work => interval?,
            () = renew => unreachable!("the renewals never end"),
        };
        // The waits for other regions cause no load, so they count toward the interval.
        let pause = interval.saturating_sub(began.elapsed()).max(PAUSE_MIN);
        let native = Native::new(node);
        native.set(&row, value, pause).await.map(|_| true)
    }

    /// Reads a page, and then rests for as long as that took, up to [`REST_MAX`], which leaves most of the node to its clients.
    async fn page(&self, table: &Table, prefix: String, token: Bytes) -> Result<(Page, Duration)> {
        let scan = Query::Scan(v1::ScanRequest {
            keyspace: table.keyspace.clone(),
            key_prefix: prefix.into(),
            ..Default::default()
        });
        let began = Instant::now();
        self.node.check_serving()?;
        let page = Native::new(&self.node)
            .page(&scan, token, PAGE_ROWS, at(Level::Eventual))
            .await?;
        let took = began.elapsed();
        sleep(took.min(REST_MAX)).await;
        Ok((page, took.min(PAGE_WORK_MAX)))
    }

    /// Returns the pause before this node's next inspection. `nodes` is the number of nodes that serve the DynamoDB API.
    async fn sweep_if_due(
        self: Arc<Self>,
        job: String,
        table: Arc<Table>,
        nodes: usize,
    ) -> Result<Duration> {
        let (is_due, reading) = self.inspect(&table).await?;
        if is_due {
            let sweep = Arc::clone(&self).sweep(Arc::clone(&table)).boxed();
            if Self::run_reserved(&self.node, &job, sweep).await? {
                return Ok(Duration::ZERO);
            }
        }
        // All nodes inspect the table. Each node also pauses for the reads of the others, beyond the first page of a small table, so that
        // the load does not grow with the cluster. The random factor spreads the inspections over time.
        let others = nodes.saturating_sub(1) as f64 * 2.0 * rand::random::<f64>();
        let elsewhere = reading.saturating_sub(PAGE_WORK_MAX).mul_f64(others);
        Ok(self.interval(&table, reading + elsewhere))
    }

    /// Returns whether a table needs a sweep, and the time that the reads took.
    async fn inspect(&self, table: &Table) -> Result<(bool, Duration)> {
        let (mut statistics, mut token, mut reading) =
            (Statistics::new(), Bytes::new(), Duration::ZERO);
        loop {
            let (page, took) = self.page(table, table.item_prefix(), token).await?;
            let expired = self.expired_keys(table, &page, &mut statistics);
            (token, reading) = (page.next, reading + took);
            if !expired.is_empty() || reading >= INSPECTION_WORK_MAX {
                return Ok((true, reading));
            }
            if token.is_empty() {
                let stored = self.stored_statistics(table).await?;
                return Ok((stored != statistics, reading));
            }
        }
    }

    /// Deletes a table's expired items, and counts the others.
    async fn sweep(self: Arc<Self>, table: Arc<Table>) -> Result<Duration> {
        let (mut statistics, mut token, mut reading) =
            (Statistics::new(), Bytes::new(), Duration::ZERO);
        let mut overlap = Overlap::new(&self.window);
        loop {
            let (page, took) = self.page(&table, table.item_prefix(), token).await?;
            let expired = self.expired_keys(&table, &page, &mut statistics);
            let rows = expired.len();
            let deletes = Arc::clone(&self).expire(Arc::clone(&table), expired);
            overlap.start(rows, deletes.boxed()).await?;
            (token, reading) = (page.next, reading + took);
            if token.is_empty() {
                break;
            }
        }
        overlap.finish().await?;
        if self.stored_statistics(&table).await? != statistics {
            let native = Native::new(&self.node);
            rows::write(
                &native,
                Kind::Statistics,
                &table.generation,
                &statistics,
                Duration::ZERO,
            )
            .await?;
        }
        Ok(self.interval(&table, reading))
    }

    /// Returns the keys of a page's expired items, and adds the other items to `statistics`.
    fn expired_keys(&self, table: &Table, page: &Page, statistics: &mut Statistics) -> Vec<Item> {
        let condition = self.expiry_condition(table);
        let mut expired = Vec::new();
        for row in &page.rows {
            let Ok(item) = decode(value_of(row)) else {
                continue;
            };
            match condition.as_ref().is_some_and(|it| it.holds(&item)) {
                true => expired.push(table.keys.key_of(&item)),
                false => count(statistics, table, &item),
            }
        }
        expired
    }

    async fn stored_statistics(&self, table: &Table) -> Result<Statistics> {
        let (native, name) = (Native::new(&self.node), &table.generation);
        let stored = rows::read::<Statistics>(&native, Kind::Statistics, name, Level::Eventual);
        Ok(stored.await?.unwrap_or_default())
    }

    /// The time until a table is read again, after reads that took this long.
    fn interval(&self, table: &Table, reading: Duration) -> Duration {
        // A new table is counted more often, so that its description does not show zero items for an hour.
        let age = Duration::from_millis(self.node.now_ms().saturating_sub(table.created_ms));
        let least = if table.ttl_attribute.is_some() {
            INTERVAL_MIN
        } else {
            age + INTERVAL_MIN
        };
        (reading * INTERVAL_FACTOR).max(least).min(INTERVAL_MAX)
    }

    fn expiry_condition(&self, table: &Table) -> Option<Condition> {
        let [oldest, newest] =
            expired_between(self.node.passed_ms(), self.node.dates().later_ms())?
                .map(|it| Operand::Value(Arc::new(Value::number(it.into()))));
        Some(Condition::Between(
            Operand::Path(Path::of(table.ttl_attribute.as_ref()?)),
            oldest,
            newest,
        ))
    }

    /// Deletes items if they are still expired under the table's current definition.
    async fn expire(self: Arc<Self>, swept: Arc<Table>, keys: Vec<Item>) -> Result<()> {
        let native = Native::new(&self.node);
        let table = self
            .catalog
            .read(&native, &swept.name)
            .await?
            .0
            .filter(|it| it.generation == swept.generation);
        let Some((condition, table)) = table.and_then(|it| Some((self.expiry_condition(&it)?, it)))
        else {
            return Ok(());
        };
        let mut deletes = Vec::new();
        for key in keys {
            let mutation = Mutation::new(
                Arc::clone(&table),
                key,
                Change::Expire,
                Some(condition.clone()),
            )?;
            deletes.push(self.writers.write(&native, Arc::new(mutation)));
        }
        let mut errors = join_all(deletes).await.into_iter().filter_map(Result::err);
        errors
            .find(|it| it.kind != CONDITION_FAILED)
            .map_or(Ok(()), Err)
    }

    async fn purge(self: Arc<Self>, mut deleted: DeletedTable) -> Result<Duration> {
        let now_ms = self.node.now_ms();
        if is_future(deleted.deleted_ms, now_ms) {
            deleted.deleted_ms = now_ms;
            let (native, generation) = (Native::new(&self.node), &deleted.table.generation);
            rows::write(&native, Kind::Deleted, generation, &deleted, Duration::ZERO).await?;
        }
        let (table, deleted_ms) = (Arc::new(deleted.table), deleted.deleted_ms);
        let is_last_run = now_ms >= deleted_ms + PURGE_AGAIN_AFTER.as_millis() as u64;
        match self.remove_data(&table).await {
            Err(error) if error.has_reason(Reason::UnknownKeyspace) => {}
            removed => removed?,
        }
        if is_last_run {
            for kind in [Kind::Statistics, Kind::Deleted] {
                Native::new(&self.node)
                    .set(&address(kind, &table.generation), None, Duration::ZERO)
                    .await?;
            }
        }
        Ok(PURGE_AGAIN_AFTER)
    }

    async fn remove_data(self: &Arc<Self>, table: &Arc<Table>) -> Result<()> {
        let (mut page, _) = self.page(table, table.row_prefix(), Bytes::new()).await?;
        if self.is_restored(table).await? {
            return Ok(());
        }
        let indexes = self
            .node
            .index_names(&table.keyspace, &table.index_prefix())?;
        if !indexes.is_empty() {
            self.node
                .change_indexes(&table.keyspace, &[], &indexes, REQUEST_WITHIN)
                .await?;
        }
        let mut overlap = Overlap::new(&self.window);
        loop {
            let rows: Vec<_> = page
                .rows
                .into_iter()
                .map(|it| Address::new(&table.keyspace, it.key, it.sort))
                .collect();
            let count = rows.len();
            let deletes = Arc::clone(self).remove_rows(Arc::clone(table), rows);
            overlap.start(count, deletes.boxed()).await?;
            if page.next.is_empty() {
                return overlap.finish().await;
            }
            page = self.page(table, table.row_prefix(), page.next).await?.0;
        }
    }

    /// Whether a restore has brought a deleted table back.
    async fn is_restored(&self, table: &Table) -> Result<bool> {
        let native = Native::new(&self.node);
        let (current, _) = self.catalog.read(&native, &table.name).await?;
        Ok(current
            .is_some_and(|it| it.generation == table.generation && it.status != Status::Deleting))
    }

    async fn remove_rows(self: Arc<Self>, table: Arc<Table>, rows: Vec<Address>) -> Result<()> {
        if self.is_restored(&table).await? {
            return Ok(());
        }
        let native = Native::new(&self.node);
        let deletes: Vec<_> = rows
            .iter()
            .map(|it| native.set(it, None, Duration::ZERO))
            .collect();
        let results = join_all(deletes).await;
        results.into_iter().try_for_each(|it| it.map(drop))
    }
}

/// The oldest and the newest expiry time of the items to delete, in seconds. The present is between `passed_ms` and `latest_ms`, and an
/// item is deleted only if that is right at both times.
fn expired_between(passed_ms: u64, latest_ms: u64) -> Option<[u64; 2]> {
    let oldest = (latest_ms / 1000).saturating_sub(EXPIRY_AGE_MAX_S);
    let newest = passed_ms / 1000;
    (oldest <= newest).then_some([oldest, newest])
}

fn count(statistics: &mut Statistics, table: &Table, item: &Item) {
    let entries = table
        .live_indexes()
        .map(|it| (it.name.as_str(), table.index_entry_size(it, item)));
    for (name, size) in entries.chain([("", size_of(item))]).filter(|it| it.1 > 0) {
        let [items, bytes] = statistics.entry(name.to_owned()).or_default();
        (*items, *bytes) = (*items + 1, *bytes + size as u64);
    }
}
