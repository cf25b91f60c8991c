//! A client-side cache with bounded staleness.
//!
//! A `Cache` loads a whole keyspace into memory, and a background task keeps the copy current by following a change
//! stream. Each read states how stale its result may be. The cache serves the read from memory only if the copy is
//! known to meet that bound, and otherwise reads from a node.
//!
//! This file has the public API and the background task. `rows.rs` has the copy and the rules for serving a read from
//! it.

mod rows;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::rows::{CachedRows, ServerClock};
use crate::changes::Changes;
use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::Error;
use crate::execute::CLOCK_AHEAD_MAX;
use crate::key::Key;
use crate::reply::{Found, Value};
use crate::wire::changes::COUNTER_BITS;

/// How often a node confirms that nothing has changed. The copy is between one and two such intervals older than the node.
const CONFIRMED_EVERY: Duration = Duration::from_millis(250);

/// An in-memory copy of a register, counter or multi keyspace.
///
/// A background change stream keeps the copy up to date until the cache is dropped. Create a cache
/// with [`Client::cache`].
pub struct Cache {
    client: Client,
    keyspace: String,
    rows: Arc<Mutex<CachedRows>>,
    follower: JoinHandle<()>,
}

/// The reply to [`Cache::get`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Cached {
    /// The row's contents, etag and expiration time, as a read from a node returns them.
    pub found: Found,
    /// The staleness bound: the result includes every write acknowledged longer ago than this.
    pub staleness: Duration,
    /// Whether the result came from memory, without a request to a node.
    pub from_memory: bool,
}

impl Client {
    /// Loads all rows of a keyspace into memory and keeps them up to date.
    ///
    /// This method is cancel safe: dropping the future frees the rows loaded so far, and leaves no
    /// background task.
    ///
    /// # Errors
    ///
    /// Fails like [`watch`](Client::watch). Returns an [`Invalid`](crate::ErrorKind::Invalid) error
    /// for set, map and bundle keyspaces, and for keyspaces that need more than 256 MiB of memory.
    /// Each row needs about 550 bytes besides its key, value and etag.
    pub async fn cache(&self, keyspace: impl Into<String>) -> Result<Cache, Error> {
        let (keyspace, rows) = (keyspace.into(), Arc::new(Mutex::default()));
        let mut changes = self.watch(&keyspace).for_cache(CONFIRMED_EVERY);
        while apply_next_page(self, &mut changes, &rows).await? {}
        let (client, followed) = (self.clone(), Arc::clone(&rows));
        let follow = async move {
            loop {
                match apply_next_page(&client, &mut changes, &followed).await {
                    Err(error) if !Changes::goes_on_after(&error) => {
                        break lock(&followed).end(error);
                    }
                    _ => {}
                }
            }
        };
        // Nothing is awaited after the spawn, so the task always has a `Cache` that aborts it.
        Ok(Cache {
            client: self.clone(),
            keyspace,
            rows,
            follower: tokio::spawn(follow),
        })
    }
}

/// Nothing panics while the lock is held.
fn lock(rows: &Mutex<CachedRows>) -> MutexGuard<'_, CachedRows> {
    rows.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits for the next page and applies it. Returns whether another page is available immediately.
async fn apply_next_page(
    client: &Client,
    changes: &mut Changes,
    rows: &Mutex<CachedRows>,
) -> Result<bool, Error> {
    let requested_at = Instant::now();
    let page = changes.next().await.unwrap_or_else(|| {
        Err(Error::invalid(
            "the cache's change stream has ended: create a new cache",
        ))
    })?;
    // Another node's clock can be slightly ahead of this page's. A value beyond that came from a wrong clock, and would make every
    // row with a time to live look expired.
    let plausible = page.server_hlc.saturating_add(CLOCK_AHEAD_MAX);
    let hlc = client.shared().newest_hlc().min(plausible);
    // Rounded up, as expiration times are.
    let unix_ms = hlc.div_ceil(1 << COUNTER_BITS);
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms);
    lock(rows).apply_page(&page, ServerClock { time, requested_at }, Instant::now())?;
    Ok(page.more)
}

impl Cache {
    /// Reads a row that is at most `within` stale. Apart from its age, the result equals that of a
    /// read from a node.
    ///
    /// The result comes from memory if possible. The cache reads from a node at level
    /// [bounded](Consistency::Bounded) in these cases:
    ///
    /// * The copy is not known to be fresh enough.
    /// * The value's time to live may have expired.
    /// * The row is absent or deleted, and its etag is unknown. The cache remembers the reply for
    ///   up to a minute. Use [`value`](Cache::value) if you look up many absent keys.
    ///
    /// This method is cancel safe: dropping the future does not affect the cache.
    ///
    /// # Errors
    ///
    /// Fails like a bounded read. If a permanent error, such as a revoked permission, has ended the
    /// change stream, every call returns that error. Create a new cache to recover.
    pub async fn get(&self, key: impl Into<Key>, within: Duration) -> Result<Cached, Error> {
        let (key, requested_at) = (key.into(), Instant::now());
        if let Some(cached) = lock(&self.rows).get(&key, requested_at, within)? {
            return Ok(cached);
        }
        let read = self.client.get(&self.keyspace, key.clone());
        let got = read.level(Consistency::Bounded(within)).await?;
        let staleness = got.receipt.staleness.unwrap_or(within);
        if let Some(as_of) = requested_at.checked_sub(staleness) {
            lock(&self.rows).remember_read(&key, &got.found, as_of, Instant::now());
        }
        Ok(Cached {
            found: got.found,
            staleness,
            from_memory: false,
        })
    }

    /// Like [`get`](Cache::get), but returns only the row's contents. Because it needs no etag, it
    /// reports absent rows from memory, once the cache has seen a value of a register or multi row.
    /// Counters have no such shortcut, because a deleted counter reads 0.
    ///
    /// This method is cancel safe: dropping the future does not affect the cache.
    ///
    /// # Errors
    ///
    /// Fails like [`get`](Cache::get), except that an invalid key may be reported as absent.
    pub async fn value(
        &self,
        key: impl Into<Key>,
        within: Duration,
    ) -> Result<Option<Value>, Error> {
        let key = key.into();
        if lock(&self.rows).is_absent(&key, Instant::now(), within)? {
            return Ok(None);
        }
        Ok(self.get(key, within).await?.found.value)
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

impl fmt::Debug for Cache {
    /// Omits the rows, to keep them out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("keyspace", &self.keyspace)
            .finish_non_exhaustive()
    }
}
