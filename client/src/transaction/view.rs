//! One run of a transaction's function: its reads and its buffered writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::{Expiry, Options};
use crate::call::{Call, Caller};
use crate::consistency::{Consistency, Wish};
use crate::error::{Applied, Error, ErrorKind};
use crate::key::{Field, Key};
use crate::reply::{FailedItem, Found, Got, Value};
use crate::transact::item::{Item, RowName, check_count};
use crate::wire::changes::unix_ms;

/// The rows that a function has used.
#[derive(Default)]
pub(super) struct Rows {
    /// The newest versions that earlier runs learned. `None` if the version that they read was
    /// stale and the server did not report the current one.
    known: BTreeMap<RowName, Option<Found>>,
    reads: BTreeMap<RowName, Found>,
    /// The reads whose expiry the function has seen. A touch invalidates only those.
    expiry_reads: BTreeSet<RowName>,
    writes: BTreeMap<RowName, Item>,
    /// The error of the first read that failed.
    pub(super) failure: Option<Error>,
}

impl Rows {
    pub(super) fn discard_writes(&mut self) {
        self.writes.clear();
    }

    /// The writes, and a condition for each read.
    pub(super) fn items(&self) -> Vec<Item> {
        let mut writes = self.writes.clone();
        let mut items = Vec::new();
        for (name, found) in &self.reads {
            let item = writes.remove(name);
            let mut item = item.unwrap_or_else(|| Item::named(name.clone()));
            if found.value.is_some() && self.expiry_reads.contains(name) {
                item.if_expires_at_ms = found.expires_at.map_or(0, unix_ms);
            }
            // The etag of an absent row changes when its tombstone is collected.
            items.push(match found.value {
                Some(_) => item.if_etag(found.etag.clone()),
                None => item.if_absent(),
            });
        }
        items.extend(writes.into_values());
        items
    }

    /// The start of the next run. It also keeps the reads that were confirmed, because a lagging
    /// replica could return older versions.
    pub(super) fn after_conflict(self, failed: &[FailedItem]) -> Rows {
        let mut known = self.known;
        for (name, found) in self.reads {
            let stale = failed.iter().find(|it| {
                (&it.keyspace, &it.key, &it.field) == (&name.keyspace, &name.key, &name.field)
            });
            let current = match stale {
                Some(item) => item.current.as_ref().map(|row| row.found.clone()),
                None => (!failed.is_empty()).then_some(found),
            };
            known.insert(name, current);
        }
        Rows {
            known,
            ..Rows::default()
        }
    }
}

/// The handle through which the function of [`transaction`](crate::Client::transaction) reads and
/// writes.
///
/// Reads are repeatable and see the function's own writes. Writes are buffered until the function
/// returns. The handle and its clones must not outlive the function.
///
/// If a read fails, the run writes nothing, even if the function ignores the error. An invalid
/// write makes the commit fail.
#[derive(Clone)]
pub struct Transaction {
    options: Options,
    rows: Arc<Mutex<Rows>>,
}

impl Transaction {
    pub(super) fn new(options: Options, rows: Rows) -> Transaction {
        let rows = Arc::new(Mutex::new(rows));
        Transaction { options, rows }
    }

    /// Whether another handle exists, whose later writes would be lost.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.rows) > 1
    }

    pub(super) fn into_rows(self) -> Rows {
        std::mem::take(&mut *self.rows())
    }

    /// Nothing panics while the lock is held.
    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a register, or returns `None` if it is absent. The transaction commits only if the
    /// result is still current. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::get`](crate::Client::get), with `WRONG_TYPE` if the row is not a
    /// register, and with `INVALID` if the function has already read 100 other rows.
    pub async fn get(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
    ) -> Result<Option<Bytes>, Error> {
        self.read(Item::new(keyspace, key).name).await
    }

    /// Reads a register field of a map. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Transaction::get).
    pub async fn get_field(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        field: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, Error> {
        self.read(Item::new(keyspace, key).field(field).name).await
    }

    /// Returns the expiry of a register. Like [`get`](Transaction::get), it sees the function's own
    /// writes, and the transaction commits only if the result is still current. This method is
    /// cancel safe.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Transaction::get).
    pub async fn expiry(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
    ) -> Result<Expiry, Error> {
        self.read_expiry(Item::new(keyspace, key).name).await
    }

    /// Returns the [expiry](Transaction::expiry) of a register field of a map. This method is cancel
    /// safe.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Transaction::get).
    pub async fn field_expiry(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        field: impl AsRef<[u8]>,
    ) -> Result<Expiry, Error> {
        let name = Item::new(keyspace, key).field(field).name;
        self.read_expiry(name).await
    }

    /// Writes a register. The last write to a row replaces the earlier ones.
    pub fn put(&self, keyspace: impl Into<String>, key: impl Into<Key>, value: impl Into<Bytes>) {
        self.write(Item::new(keyspace, key).put(value));
    }

    /// Writes a register with a [time to live](crate::Call::ttl).
    pub fn put_with_ttl(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) {
        self.write(Item::new(keyspace, key).put(value).ttl(ttl));
    }

    /// Writes a register and [keeps its expiry](crate::Call::keep_ttl). If the row is absent, the
    /// value gets `ttl_if_absent`, or else the keyspace's time to live.
    pub fn put_keeping_ttl(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        ttl_if_absent: Option<Duration>,
    ) {
        self.write_keeping_ttl(Item::new(keyspace, key).put(value), ttl_if_absent);
    }

    /// Writes a register field of a map.
    pub fn put_field(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        field: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) {
        self.write(Item::new(keyspace, key).field(field).put(value));
    }

    /// Like [`put_keeping_ttl`](Transaction::put_keeping_ttl), for a register field of a map.
    pub fn put_field_keeping_ttl(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        field: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl_if_absent: Option<Duration>,
    ) {
        let item = Item::new(keyspace, key).field(field).put(value);
        self.write_keeping_ttl(item, ttl_if_absent);
    }

    /// Deletes a register.
    pub fn delete(&self, keyspace: impl Into<String>, key: impl Into<Key>) {
        self.write(Item::new(keyspace, key).delete());
    }

    /// Deletes a register field of a map.
    pub fn delete_field(
        &self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        field: impl AsRef<[u8]>,
    ) {
        self.write(Item::new(keyspace, key).field(field).delete());
    }

    fn write(&self, item: Item) {
        self.rows().writes.insert(item.name.clone(), item);
    }

    /// The node sees only the last write to a row, so the expiry that an earlier write of this run
    /// has set is kept here.
    fn write_keeping_ttl(&self, mut item: Item, ttl_if_absent: Option<Duration>) {
        let mut rows = self.rows();
        (item.keeps_ttl, item.ttl) = match rows.writes.get(&item.name) {
            None => (true, ttl_if_absent),
            Some(put) if put.new_value().is_some() => (put.keeps_ttl, put.ttl),
            Some(_delete) => (false, ttl_if_absent),
        };
        rows.writes.insert(item.name.clone(), item);
    }

    async fn read(&self, name: RowName) -> Result<Option<Bytes>, Error> {
        let write = self.rows().writes.get(&name).cloned();
        match write {
            Some(item) => Ok(item.new_value().cloned()),
            None => Ok(self.read_stored(name).await?.bytes().cloned()),
        }
    }

    async fn read_expiry(&self, name: RowName) -> Result<Expiry, Error> {
        let write = self.rows().writes.get(&name).cloned();
        if let Some(item) = write.as_ref().filter(|it| !it.keeps_ttl) {
            return Ok(Expiry::of_write(item));
        }
        let stored = Expiry::of_stored(&self.read_stored(name.clone()).await?);
        self.rows().expiry_reads.insert(name);
        Ok(match (stored, write) {
            (Expiry::Absent, Some(item)) => Expiry::of_write(&item),
            _ => stored,
        })
    }

    /// Reads the row as it is without the function's writes. A failed read cannot become a
    /// condition, so its error is kept to prevent the commit.
    async fn read_stored(&self, name: RowName) -> Result<Found, Error> {
        let result = self.look_up(name).await;
        if let Err(error) = &result {
            self.rows().failure.get_or_insert_with(|| error.clone());
        }
        result
    }

    async fn look_up(&self, name: RowName) -> Result<Found, Error> {
        let known = {
            let rows = self.rows();
            if let Some(found) = rows.reads.get(&name) {
                return Ok(found.clone());
            }
            rows.known.get(&name).cloned()
        };
        let found = match known {
            Some(Some(found)) => found,
            Some(None) => self.fetch(&name, self.options.commit_level).await?,
            None => match self.fetch(&name, self.options.read_level).await {
                // A grant can be limited to level strong.
                Err(error)
                    if error.reason() == "ACCESS_DENIED"
                        && self.options.read_level != self.options.commit_level =>
                {
                    self.fetch(&name, self.options.commit_level).await?
                }
                read => read?,
            },
        };
        let mut rows = self.rows();
        if !rows.reads.contains_key(&name) {
            check_count(rows.reads.len() + 1)?;
        }
        // Of two concurrent reads of a row, both return the result that arrived first.
        Ok(rows.reads.entry(name).or_insert(found).clone())
    }

    async fn fetch(&self, name: &RowName, level: Consistency) -> Result<Found, Error> {
        let mut call = match &self.options.caller {
            Caller::Client(client) => client.get(&name.keyspace, name.key.clone()),
            Caller::Session(session) => session.get(&name.keyspace, name.key.clone()),
        };
        if let Some(field) = &name.field {
            call = call.field(Field::Register(field.clone()));
        }
        let call = self.options.apply(call);
        let found = match level {
            Consistency::Session => self.fetch_in_session(call).await?.found,
            _ => call.level(level).await?.found,
        };
        if let None | Some(Value::Bytes(_)) = found.value {
            return Ok(found);
        }
        let message = "a transaction supports only registers and register fields of maps";
        let error = Error::new(ErrorKind::Invalid, Applied::No, "WRONG_TYPE", message);
        Err(error.in_call("get", &name.keyspace))
    }

    /// Reads at level session if possible, or else at eventual. A commit in a strong-only keyspace
    /// does not need the session's writes, so the reads must leave time for it.
    async fn fetch_in_session(&self, call: Call<Got>) -> Result<Got, Error> {
        // The lock is held during the read, so that only one of several concurrent reads waits.
        let mut has_fallen_back = self.options.has_fallen_back.lock().await;
        if *has_fallen_back {
            return call.level(Consistency::Eventual).await;
        }
        let elapsed = self.options.started.elapsed();
        let time_left = self.options.time.saturating_sub(elapsed);
        let wishes = [
            Wish::new(Consistency::Session).within(time_left / 2),
            Wish::new(Consistency::Eventual),
        ];
        let got = call.wishes(wishes).await?;
        *has_fallen_back = got.receipt.wish == Some(1);
        Ok(got)
    }
}

impl fmt::Debug for Transaction {
    /// Omits the rows, to keep them out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
