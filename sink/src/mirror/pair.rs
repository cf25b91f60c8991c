//! Finds and removes the differences between two tables. The servers scan in different orders, so each scanned page is looked up in the
//! other table.

use anyhow::ensure;
use futures::future::{try_join, try_join_all};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::item::{Item, Key, are_equal, has_expired};
use super::table::{Attributes, GET_KEYS_MAX, Segment, Table, WRITE_ITEMS_MAX, ttl_attribute};
use crate::clock::now_ms;
use crate::health::Health;

/// The concurrent batches of one page or round. This bounds the items in memory, and hides the round trips to a distant table.
const BATCHES_AT_ONCE: usize = 8;

/// What to do if the mirror cannot tell which table is right.
pub(super) const CHOOSE_ADVICE: &str = "run `hansa-sink compare`, and then mirror from the table that is right, with a new state file \
    and --overwrite";

/// The table that is scanned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// Finds the items that are missing or different in the target.
    Source,
    /// Finds the items that only the target has.
    Target,
}

impl Side {
    /// The target comes first, because it is empty before the first copy.
    pub(super) const SCAN_ORDER: [Side; 2] = [Side::Target, Side::Source];
}

/// A key whose items differ.
pub(super) struct Difference {
    pub(super) key: Key,
    pub(super) source: Option<Item>,
    /// After a scan of the target, this item has only its key.
    pub(super) target: Option<Item>,
}

pub(super) struct Page {
    pub(super) scanned: u64,
    pub(super) differences: Vec<Difference>,
}

pub(super) struct Pair {
    pub(super) source: Table,
    pub(super) target: Table,
    /// The attribute of both tables' time to live.
    ttl: Option<String>,
}

impl Pair {
    pub(super) async fn new(source: Table, target: Table) -> anyhow::Result<Pair> {
        ensure!(
            source.identity() != target.identity()
                || source.api.address.url != target.api.address.url,
            "the source and the target are the same table, {}: check both URLs",
            source.identity()
        );
        let (source_key, target_key) = (
            source.description.key_schema(),
            target.description.key_schema(),
        );
        ensure!(
            source_key == target_key,
            "the source has the key {source_key:?}, but the target has {target_key:?}: use a target with the same key"
        );
        let (ttl, target_ttl) = (
            ttl_attribute(&source.api).await?,
            ttl_attribute(&target.api).await?,
        );
        ensure!(
            ttl == target_ttl,
            "the time to live is {} in the source, but {} in the target: give both tables the same setting",
            describe_ttl(ttl.as_deref()),
            describe_ttl(target_ttl.as_deref())
        );
        let missing = source.description.indexes_missing_in(&target.description);
        if !missing.is_empty() {
            source.api.health.log(&format!(
                "warning: the target lacks the source's indexes {missing:?}, or has them with other keys: add them before you switch"
            ));
        }
        Ok(Pair {
            source,
            target,
            ttl,
        })
    }

    pub(super) fn health(&self) -> &Health {
        &self.source.api.health
    }

    /// Whether the tables are either one table at two endpoints, or a table and a copy whose restore was not recorded. The API
    /// does not show which.
    pub(super) fn has_one_identity(&self) -> bool {
        self.source.identity() == self.target.identity()
    }

    /// Each server deletes expired items at its own pace, so they count as absent.
    pub(super) fn is_live(&self, item: &Item) -> bool {
        let ttl = self.ttl.as_deref();
        ttl.is_none_or(|it| !has_expired(item, it, now_ms()))
    }

    /// Returns the first `count` keys of a scan, without those of expired items.
    async fn live_keys(&self, table: &Table, count: usize) -> anyhow::Result<Vec<Key>> {
        let (mut segment, mut keys) = (Segment::default(), Vec::new());
        while keys.len() < count && !segment.is_done {
            for item in table.scan(0, 1, &mut segment, Attributes::All).await? {
                if keys.len() < count && self.is_live(&item) {
                    keys.push(table.key(&item)?);
                }
            }
        }
        Ok(keys)
    }

    pub(super) async fn is_empty(&self, table: &Table) -> anyhow::Result<bool> {
        Ok(self.live_keys(table, 1).await?.is_empty())
    }

    /// Fails if a pass would delete all items of the target.
    pub(super) async fn check_source_has_items(&self) -> anyhow::Result<()> {
        ensure!(
            self.is_empty(&self.target).await? || !self.is_empty(&self.source).await?,
            "the source is empty, so it may have lost its data, and nothing more is written: check the order of the tables, restore \
             the source, or mirror in the opposite direction. If the source should be empty, delete the target's items"
        );
        Ok(())
    }

    /// Fails if a pass would delete over a tenth of a sample of the target, which may be the only copy of the data: a table whose
    /// keyspace was lost keeps its ID until its restore.
    pub(super) async fn check_few_deletes(&self) -> anyhow::Result<()> {
        let sample = self.live_keys(&self.target, GET_KEYS_MAX).await?;
        if sample.is_empty() {
            return Ok(());
        }
        let count = sample.len();
        let lacking = count - self.source.get(&sample, Attributes::Key).await?.len();
        ensure!(
            lacking <= count.div_ceil(10),
            "the source lacks {lacking} of {count} sampled items of the target, so it may have lost its data, and nothing more is \
             written: {CHOOSE_ADVICE}"
        );
        Ok(())
    }

    /// Examines the next page of a segment.
    pub(super) async fn scan(
        &self,
        side: Side,
        number: usize,
        count: usize,
        segment: &mut Segment,
    ) -> anyhow::Result<Page> {
        let (scanned, other, attributes) = match side {
            Side::Source => (&self.source, &self.target, Attributes::All),
            Side::Target => (&self.target, &self.source, Attributes::Key),
        };
        let items = scanned.scan(number, count, segment, attributes).await?;
        let keys = items.iter().map(|it| scanned.key(it));
        let keys = keys.collect::<anyhow::Result<Vec<Key>>>()?;
        let mut found = try_join_all(
            keys.chunks(GET_KEYS_MAX)
                .map(|it| other.get(it, attributes)),
        )
        .await?;
        let mut page = Page {
            scanned: items.len() as u64,
            differences: Vec::new(),
        };
        for (index, (key, item)) in keys.into_iter().zip(items).enumerate() {
            let other = found[index / GET_KEYS_MAX].remove(&key.id);
            let (source, target) = match side {
                Side::Source => (Some(item), other),
                Side::Target => (other, Some(item)),
            };
            if !are_equal(source.as_ref(), target.as_ref()) {
                page.differences.push(Difference {
                    key,
                    source,
                    target,
                });
            }
        }
        self.health().update_mirror(|it| it.scanned += page.scanned);
        Ok(page)
    }

    /// Reads up to [`GET_KEYS_MAX`] distinct keys in both tables.
    pub(super) async fn differences(&self, keys: &[Key]) -> anyhow::Result<Vec<Difference>> {
        let (mut sources, mut targets) = try_join(
            self.source.get(keys, Attributes::All),
            self.target.get(keys, Attributes::All),
        )
        .await?;
        let mut differences = Vec::new();
        for key in keys {
            let (source, target) = (sources.remove(&key.id), targets.remove(&key.id));
            if !are_equal(source.as_ref(), target.as_ref()) {
                let key = key.clone();
                differences.push(Difference {
                    key,
                    source,
                    target,
                });
            }
        }
        Ok(differences)
    }

    /// Returns those of a few distinct keys that differ, unless their items have expired.
    pub(super) async fn unequal(&self, keys: &[Key]) -> anyhow::Result<Vec<Key>> {
        let batches = keys.chunks(GET_KEYS_MAX).map(|it| self.differences(it));
        let mut unequal = Vec::new();
        for found in try_join_all(batches).await?.into_iter().flatten() {
            let items = [found.source, found.target];
            if items.iter().flatten().any(|it| self.is_live(it)) {
                unequal.push(found.key);
            }
        }
        Ok(unequal)
    }

    /// Writes the source's side of each difference to the target.
    pub(super) async fn apply(&self, differences: &[Difference]) -> anyhow::Result<()> {
        self.source.check_after_outage().await?;
        let writes: Vec<_> = differences
            .iter()
            .map(|it| (&it.key, it.source.as_ref()))
            .collect();
        stream::iter(writes.chunks(WRITE_ITEMS_MAX))
            .map(|batch| self.target.write(batch))
            .buffer_unordered(BATCHES_AT_ONCE)
            .try_collect::<Vec<()>>()
            .await?;
        self.health().delivered(differences.len());
        Ok(())
    }

    /// Makes these distinct keys equal in both tables. Returns the keys that it has written.
    pub(super) async fn reconcile(&self, keys: &[Key]) -> anyhow::Result<Vec<Key>> {
        stream::iter(keys.chunks(GET_KEYS_MAX))
            .map(|batch| self.reconcile_batch(batch))
            .buffer_unordered(BATCHES_AT_ONCE)
            .try_concat()
            .await
    }

    async fn reconcile_batch(&self, keys: &[Key]) -> anyhow::Result<Vec<Key>> {
        let differences = self.differences(keys).await?;
        self.apply(&differences).await?;
        Ok(differences.into_iter().map(|it| it.key).collect())
    }
}

fn describe_ttl(attribute: Option<&str>) -> String {
    attribute.map_or_else(|| "disabled".to_owned(), |it| format!("on `{it}`"))
}
