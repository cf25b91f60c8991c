//! The properties of a site run, as pure functions of what the clients have recorded.
//!
//! A write with an unknown outcome may or may not have been applied, but never twice. The key of an order starts with the name of its
//! site, so a violation that names the key also names the site.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use hansa_client::Value;

/// The prefix of the catalog rows and counters that every site holds.
pub(super) const SHARED: &str = "all/";

/// The number of live rows, and also of discontinued rows.
const SEEDED_ROWS: usize = 12;

/// The content of rows, by partition key.
pub(super) type Rows = BTreeMap<String, Value>;

/// The outcome of a write, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    Rejected,
    Unknown,
}

/// A change of a counter, at a site or at the hub.
#[derive(Clone, Debug)]
pub(super) struct Increment {
    pub(super) key: String,
    pub(super) amount: i64,
    pub(super) outcome: Outcome,
}

/// The writes of a run.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// The orders by key. Each key is written once, and is also the order's value.
    pub(super) orders: BTreeMap<String, Outcome>,
    pub(super) increments: Vec<Increment>,
    /// The keys whose delete the hub has acknowledged. No client writes them again.
    pub(super) deleted: BTreeSet<String>,
}

/// What the hub's change stream of orders has delivered.
#[derive(Debug, Default)]
pub(super) struct OrderStream {
    /// The etags of each key's puts.
    pub(super) etags: BTreeMap<String, BTreeSet<String>>,
    /// The permanent error that ended the stream.
    pub(super) error: Option<String>,
}

/// Returns the keys of the catalog rows that the hub changes but never deletes.
pub(super) fn live_keys() -> impl Iterator<Item = String> {
    (0..SEEDED_ROWS).map(|it| format!("{SHARED}live-{it}"))
}

/// Returns the keys of the catalog rows that the hub deletes at the start of the outage.
pub(super) fn discontinued_keys() -> impl Iterator<Item = String> {
    (0..SEEDED_ROWS).map(|it| format!("{SHARED}discontinued-{it}"))
}

/// The history of one site's catalog, from a time at which the site had all live and discontinued rows.
#[derive(Debug, Default)]
pub(super) struct CatalogHistory {
    pub(super) scans: usize,
    /// The live rows that were absent at some time.
    missing: BTreeSet<String>,
    /// The discontinued rows that a scan did not find.
    deleted: BTreeSet<String>,
    /// The discontinued rows that a later scan found again.
    returned: BTreeSet<String>,
}

impl CatalogHistory {
    /// Records a complete scan that began after the previous scan had ended.
    pub(super) fn record_scan(&mut self, rows: &Rows) {
        self.scans += 1;
        self.missing
            .extend(live_keys().filter(|it| !rows.contains_key(it)));
        for key in discontinued_keys() {
            if !rows.contains_key(&key) {
                self.deleted.insert(key);
            } else if self.deleted.contains(&key) {
                self.returned.insert(key);
            }
        }
    }

    /// Records a delete from the site's change stream, which also reveals an absence between two scans.
    pub(super) fn record_delete(&mut self, key: &str) {
        self.missing.extend(live_keys().filter(|it| it == key));
    }

    /// Checks that no live row was ever missing, and that no deleted row has returned.
    pub(super) fn check(&self, site: &str) -> Result<()> {
        ensure!(self.scans > 0, "no scan of the catalog of {site} succeeded");
        if let Some(key) = self.missing.first() {
            bail!("the live row {key} was missing at {site}");
        }
        if let Some(key) = self.returned.first() {
            bail!("the deleted row {key} returned at {site}");
        }
        Ok(())
    }
}

/// Returns the hub's catalog rows that a site's grants cover.
pub(super) fn granted_rows(site: &str, catalog: &Rows) -> Rows {
    let own = format!("{site}/");
    let mut rows = catalog.clone();
    rows.retain(|key, _| key.starts_with(SHARED) || key.starts_with(&own));
    rows
}

/// Checks that `place` has exactly the expected rows.
pub(super) fn same_rows(place: &str, expected: &Rows, found: &Rows) -> Result<()> {
    for key in expected.keys().chain(found.keys()) {
        let (wanted, actual) = (expected.get(key), found.get(key));
        ensure!(
            wanted == actual,
            "{place} has {} for {key}, but should have {}",
            describe(actual),
            describe(wanted)
        );
    }
    Ok(())
}

fn describe(value: Option<&Value>) -> String {
    match value {
        None => "no row".to_owned(),
        Some(Value::Total(total)) => total.to_string(),
        Some(Value::Bytes(bytes)) => format!("{:?}", bytes.slice(..bytes.len().min(40))),
        Some(other) => format!("{other:?}"),
    }
}

/// Checks that each counter equals its acknowledged increments plus some subset of those with an unknown outcome.
pub(super) fn counter_sums(record: &Record, stock: &Rows) -> Result<()> {
    let written = record.increments.iter().map(|it| &it.key);
    let keys: BTreeSet<&String> = written.chain(stock.keys()).collect();
    for key in keys {
        let (mut acknowledged, mut unknown) = (0_i64, Vec::new());
        for increment in record.increments.iter().filter(|it| it.key == *key) {
            match increment.outcome {
                Outcome::Acknowledged => acknowledged += increment.amount,
                Outcome::Unknown => unknown.push(increment.amount),
                Outcome::Rejected => {}
            }
        }
        let mut possible = BTreeSet::from([acknowledged]);
        for amount in &unknown {
            let applied: Vec<i64> = possible.iter().map(|it| it + amount).collect();
            possible.extend(applied);
        }
        let total = match stock.get(key) {
            Some(Value::Total(total)) => *total,
            _ => 0,
        };
        ensure!(
            possible.contains(&total),
            "the counter {key} is {total}, but its acknowledged increments total {acknowledged}, and those with an unknown outcome \
             are {unknown:?}"
        );
    }
    Ok(())
}

/// Checks that the hub has every acknowledged order with its value, and no rejected order.
pub(super) fn orders_stored(record: &Record, orders: &Rows) -> Result<()> {
    for (key, outcome) in &record.orders {
        match (outcome, orders.get(key)) {
            (Outcome::Acknowledged, None) => bail!("the hub lacks the acknowledged order {key}"),
            (Outcome::Rejected, Some(_)) => bail!("the hub has the rejected order {key}"),
            (_, Some(value)) => ensure!(
                *value == Value::Bytes(key.clone().into()),
                "the hub has {} for the order {key}",
                describe(Some(value))
            ),
            (_, None) => {}
        }
    }
    Ok(())
}

/// Checks the stream for the orders whose keys start with `prefix`. It must have each acknowledged order under exactly one etag, an
/// order with an unknown outcome under at most one, and no rejected order.
pub(super) fn orders_streamed(record: &Record, stream: &OrderStream, prefix: &str) -> Result<()> {
    if let Some(error) = &stream.error {
        bail!("the hub's stream of orders ended: {error}");
    }
    let orders = record.orders.iter();
    for (key, outcome) in orders.filter(|(key, _)| key.starts_with(prefix)) {
        let etags = stream.etags.get(key).cloned().unwrap_or_default();
        let allowed = match outcome {
            Outcome::Acknowledged => 1..=1,
            Outcome::Unknown => 0..=1,
            Outcome::Rejected => 0..=0,
        };
        ensure!(
            allowed.contains(&etags.len()),
            "the hub's stream has the order {key} ({outcome:?}) under {} etags: {etags:?}",
            etags.len()
        );
    }
    Ok(())
}

/// Checks that `place` has no row whose delete was acknowledged.
pub(super) fn stay_deleted(place: &str, record: &Record, rows: &Rows) -> Result<()> {
    match record.deleted.iter().find(|it| rows.contains_key(*it)) {
        Some(key) => bail!("{place} has the deleted row {key}"),
        None => Ok(()),
    }
}

/// Checks that a site's files contain its own keys and no others. `owners` are the sites whose keys were found.
pub(super) fn only_own_keys(site: &str, owners: &BTreeSet<String>) -> Result<()> {
    if let Some(other) = owners.iter().find(|it| *it != site) {
        bail!("the files of {site} contain a key that starts with {other}/");
    }
    ensure!(
        owners.contains(site),
        "the search for keys does not work: it does not find the keys of {site} in its own files"
    );
    Ok(())
}

#[cfg(test)]
mod tests;
