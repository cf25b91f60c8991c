//! Change streams. A stream is a series of calls, each passing the cursor from the previous reply.

mod probe;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::pipe_request::Body;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};

use self::probe::Prober;
use crate::call::{Call, Effect};
use crate::client::{Client, DEADLINE_MAX};
use crate::error::{Error, ErrorKind};
use crate::reply::{ChangePage, Cursor};
use crate::scope::{self, KeyScope};
use crate::wire;

/// How long one call waits for a change. Dropping the stream cancels the call.
const WAIT: Duration = Duration::from_secs(10);

/// The pause after a temporary error.
const PAUSE: Duration = Duration::from_millis(500);

/// The errors which show a running watch that its keyspace or its cluster may be lost.
const LOSS_REASONS: [&str; 2] = ["DAMAGED", "WRONG_ENDPOINT"];

/// The further errors that can occur until a lost keyspace and the access rules are restored.
const RESTORE_REASONS: [&str; 4] = [
    "CURSOR_INVALID",
    "UNKNOWN_KEYSPACE",
    "UNAUTHENTICATED",
    "ACCESS_DENIED",
];

/// How long a watch retries after these errors. They are then final, because a restore may never come.
const RESTORE_WAIT: Duration = Duration::from_secs(15 * 60);

/// The starting position of a change stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// Start with the changes made from now on.
    Now,
    /// Start with a scan of the existing rows, interleaved with the changes made during the scan.
    Rows,
    /// Start with the changes made at or after this time.
    Time(SystemTime),
    /// Resume after the page that returned this cursor.
    Cursor(Cursor),
}

impl std::convert::From<Cursor> for Start {
    fn from(cursor: Cursor) -> Start {
        Start::Cursor(cursor)
    }
}

impl Client {
    /// Returns a stream of the changes to a keyspace. By default, the stream starts now and uses
    /// level eventual.
    ///
    /// ```
    /// # async fn follow(client: &hansa_client::Client) -> Result<(), hansa_client::Error> {
    /// let mut orders = client.changes("orders").key_prefix("eu/");
    /// while let Some(page) = orders.next().await {
    ///     let page = page?;
    ///     for change in &page.changes {
    ///         println!("{:?} {:?}", change.kind, change.key);
    ///     }
    ///     println!("resume from {}", page.cursor);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self, keyspace: impl Into<String>) -> Changes {
        Changes {
            client: self.clone(),
            request: v1::ChangesRequest {
                keyspace: keyspace.into(),
                ..v1::ChangesRequest::default()
            },
            wait: WAIT,
            resets: false,
            is_reset: false,
            has_delivered: false,
            retries_until: None,
            pauses: false,
            page: None,
            has_ended: false,
            flaw: None,
            last_page: None,
            prober: Prober::new(),
        }
    }

    /// Returns a stream for maintaining a copy of a keyspace. It delivers the existing rows, then
    /// every current change and every [expiration](Changes::ends).
    ///
    /// The stream restarts with the existing rows if the cursor falls outside the retained history,
    /// if writes were lost, or if new grants change its [projection](ChangePage::projection). The
    /// first page after a restart has [`reset`](ChangePage::reset) set.
    ///
    /// If the keyspace or its cluster is lost, a running stream yields temporary errors until the
    /// keyspace is restored, and then restarts. It ends if its cursor is unusable for 15 minutes.
    pub fn watch(&self, keyspace: impl Into<String>) -> Changes {
        let changes = self
            .changes(keyspace)
            .from(Start::Rows)
            .current_only()
            .ends(true);
        Changes {
            resets: true,
            ..changes
        }
    }
}

type PageFuture = Pin<Box<dyn Future<Output = Result<ChangePage, Error>> + Send>>;

/// A stream of pages of changes to a keyspace, in order.
///
/// The first page arrives immediately. After that, a page arrives whenever there are changes. An
/// idle stream yields an empty page with a newer cursor every ten seconds.
///
/// If a node or region fails, the stream resumes from the same cursor at another endpoint. The
/// stream yields temporary errors and then continues; see
/// [`goes_on_after`](Changes::goes_on_after). Any other error ends the stream. For example,
/// `CURSOR_TOO_OLD` means that the cursor is older than the retained history or than a restore.
#[must_use = "a stream does nothing until it is polled"]
pub struct Changes {
    client: Client,
    /// The request for the next page.
    request: v1::ChangesRequest,
    /// How long a call waits for a change.
    wait: Duration,
    /// Whether the stream restarts automatically, and whether it has restarted since the last page.
    resets: bool,
    is_reset: bool,
    has_delivered: bool,
    /// The end of the wait for a restore, if a watch has had one of the [`LOSS_REASONS`] since its last page.
    retries_until: Option<Instant>,
    /// Whether the last call failed.
    pauses: bool,
    page: Option<PageFuture>,
    has_ended: bool,
    /// The error of an invalid argument, which ends the stream before its first request.
    flaw: Option<Error>,
    /// `None` until the first page after a start or a restart.
    last_page: Option<PageLimits>,
    prober: Prober,
}

/// The limits under which a node produced a page.
#[derive(PartialEq)]
struct PageLimits {
    projection: Option<Vec<String>>,
}

impl fmt::Debug for Changes {
    /// Omits the keys, to keep them out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes")
            .field("keyspace", &self.request.keyspace)
            .finish_non_exhaustive()
    }
}

impl Changes {
    /// Sets the starting position.
    pub fn from(mut self, start: impl Into<Start>) -> Changes {
        self.request.from = match start.into() {
            Start::Now => None,
            Start::Rows => Some(From::Rows(true)),
            Start::Time(time) => Some(From::TimeMs(wire::changes::unix_ms(time))),
            Start::Cursor(cursor) => Some(From::Cursor(cursor.0)),
        };
        self
    }

    /// Limits the stream to one partition key. If `key` is a pair, only rows whose sort key starts
    /// with its second part are included. The stream fails with `INVALID` if a part is empty.
    pub fn key(mut self, key: impl Into<KeyScope>) -> Changes {
        let rows: KeyScope = key.into();
        self.flaw = self.flaw.take().or(rows.check().err());
        (self.request.key, self.request.sort_prefix) = (rows.key.partition, rows.key.sort);
        self
    }

    /// Limits the stream to partition keys that start with `prefix`. The stream fails with
    /// `INVALID` if the prefix is empty.
    pub fn key_prefix(mut self, prefix: impl Into<Bytes>) -> Changes {
        self.request.key_prefix = prefix.into();
        let checked = scope::check_prefix("key_prefix", &self.request.key_prefix);
        self.flaw = self.flaw.take().or(checked.err());
        self
    }

    /// Limits the stream to one of `of` equal slices of the shards, so that several readers can
    /// share the work. Slices are numbered from 0.
    pub fn slice(mut self, slice: u32, of: u32) -> Changes {
        (self.request.slice, self.request.slices) = (slice, of);
        self
    }

    /// Excludes the keyspace's parts, which are key prefixes stored in other regions. Each part
    /// must be read as a separate stream.
    pub fn without_parts(mut self) -> Changes {
        self.request.without_parts = true;
        self
    }

    /// Omits changes that are not [`current`](crate::Change::current).
    pub fn current_only(mut self) -> Changes {
        self.request.current_only = true;
        self
    }

    /// Sets whether the stream reports a change when a value's time to live expires.
    ///
    /// To track expirations, the node scans the keyspace. It repeats the scan if too many rows have
    /// a time to live to track them all at once. With this option, a cursor may become too old to
    /// resume after ten minutes.
    pub fn ends(mut self, enabled: bool) -> Changes {
        self.request.ends = enabled;
        self
    }

    /// Omits the values from the changes.
    pub fn keys_only(mut self) -> Changes {
        self.request.keys_only = true;
        self
    }

    /// Limits the changes to these fields of a map, or to these top-level members of a register
    /// that holds a JSON object. Any other value of a register is
    /// [withheld](crate::Change::withheld).
    ///
    /// The stream fails with `INVALID` if the list is empty.
    pub fn fields(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Changes {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        if names.is_empty() {
            self.flaw = Some(wire::fields::empty_list());
        }
        self.request.options.get_or_insert_default().fields = names;
        self
    }

    /// Uses level stable, which delivers a change only after every region has stored it. This adds
    /// one or two seconds of delay.
    ///
    /// Changes have the same order at every node, and a failover does not repeat any. While a
    /// region is away, the stream delivers no changes, and [`waits_for`](ChangePage::waits_for)
    /// names its nodes.
    pub fn stable(mut self) -> Changes {
        let options = self.request.options.get_or_insert_default();
        options.set_level(v1::Level::Stable);
        self
    }

    /// Makes a [`stable`](Changes::stable) stream wait only for a majority of the replicas in each
    /// region that writes the keyspace, and not for read-only regions.
    ///
    /// The order and the cursors stay the same. At other levels, the stream fails with `INVALID`.
    pub fn writers_only(mut self) -> Changes {
        self.request.writers_only = true;
        self
    }

    /// Orders only the changes of each partition key, instead of all changes of a region.
    ///
    /// With one replica per region, a failed node then does not hold back the changes of the other
    /// nodes. Its own last changes follow when it returns. At level stable, the stream fails with
    /// `INVALID`.
    pub fn order_by_key(mut self) -> Changes {
        self.request.order_by_key = true;
        self
    }

    /// Uses level strong, which delivers only versions that a strong read can return. The versions
    /// of each row arrive in increasing order. For registers and bundles only.
    ///
    /// A strong stream does not report expirations. It can start with existing rows only for a
    /// single [`key`](Changes::key), which it fetches with a strong read.
    ///
    /// A node that cannot reach a quorum rejects the stream with `QUORUM_UNREACHABLE`, and the
    /// stream moves to another endpoint. If no endpoint can serve it, the stream yields an error
    /// and retries. Treat the last delivered version as out of date until the next page arrives.
    pub fn strong(mut self) -> Changes {
        let options = self.request.options.get_or_insert_default();
        options.set_level(v1::Level::Strong);
        self.ends(false)
    }

    /// Returns the next page, or `None` once a permanent error has ended the stream. This method is
    /// cancel safe: dropping the future does not lose a page. The request stays open for the next
    /// call, until you drop the stream.
    pub async fn next(&mut self) -> Option<Result<ChangePage, Error>> {
        StreamExt::next(self).await
    }

    /// Includes changes that are not current, and requests a page at least once per `every`.
    pub(crate) fn for_cache(mut self, every: Duration) -> Changes {
        (self.request.current_only, self.wait) = (false, every);
        self
    }

    fn call(&self) -> PageFuture {
        let mut request = self.request.clone();
        if self.prober.is_probing() {
            request.wait_ms = 0;
        }
        let wait = Duration::from_millis(request.wait_ms.into());
        let body = Body::Changes(request);
        let mut call = Call::new(
            &self.client,
            "changes",
            Effect::Read,
            body,
            wire::changes::page,
        );
        call.node = self.prober.node();
        let call = call.deadline((wait + self.client.deadline()).min(DEADLINE_MAX));
        let call = call.checked(self.flaw.clone().map_or(Ok(()), Err));
        let pauses = self.pauses;
        Box::pin(async move {
            if pauses {
                tokio::time::sleep(PAUSE).await;
            }
            call.await
        })
    }

    /// Updates the stream's state from the outcome of a call. Returns the item to yield, if any.
    fn take(&mut self, outcome: Result<ChangePage, Error>) -> Option<Result<ChangePage, Error>> {
        if !self.prober.accepts(outcome.as_ref().ok()) {
            return None;
        }
        self.pauses = outcome.is_err();
        let has_gap = match &outcome {
            Ok(page) => {
                let limits = PageLimits {
                    projection: page.projection.clone(),
                };
                // A copy must not mix values that were limited to different fields.
                let has_changed = self.last_page.as_ref().is_some_and(|it| *it != limits);
                self.last_page = Some(limits);
                has_changed || !page.lost.is_empty()
            }
            Err(error) => error.reason() == wire::changes::TOO_OLD,
        };
        if has_gap && self.resets {
            (self.request.from, self.is_reset) = (Some(From::Rows(true)), true);
            self.last_page = None;
            return None;
        }
        Some(match outcome {
            Ok(mut page) => {
                self.request.from = Some(From::Cursor(page.cursor.0.clone()));
                self.request.wait_ms = if page.more {
                    0
                } else {
                    self.wait.as_millis() as u32
                };
                page.reset = std::mem::take(&mut self.is_reset);
                (self.has_delivered, self.retries_until) = (true, None);
                self.prober.delivered(&page, &self.client);
                Ok(page)
            }
            Err(mut error) => {
                let is_loss = LOSS_REASONS.contains(&error.reason());
                let now = Instant::now();
                if is_loss && self.resets && self.has_delivered && self.retries_until.is_none() {
                    self.retries_until = Some(now + RESTORE_WAIT);
                }
                let is_waiting = self.retries_until.is_some_and(|it| now < it);
                if is_waiting && (is_loss || RESTORE_REASONS.contains(&error.reason())) {
                    error = error.until_restore();
                }
                self.has_ended = !Changes::goes_on_after(&error);
                Err(error)
            }
        })
    }

    /// Returns true if the error is temporary, in which case the stream continues after yielding
    /// it.
    ///
    /// The temporary kinds are [`Unreachable`](ErrorKind::Unreachable),
    /// [`Unavailable`](ErrorKind::Unavailable) and [`Overloaded`](ErrorKind::Overloaded).
    pub fn goes_on_after(error: &Error) -> bool {
        matches!(
            error.kind(),
            ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Overloaded
        )
    }
}

impl Stream for Changes {
    type Item = Result<ChangePage, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        while !this.has_ended {
            let page = match &mut this.page {
                Some(page) => page,
                None => this.page.insert(this.call()),
            };
            let outcome = ready!(page.as_mut().poll(cx));
            this.page = None;
            if let Some(told) = this.take(outcome) {
                return Poll::Ready(Some(told));
            }
        }
        Poll::Ready(None)
    }
}

#[cfg(test)]
impl Changes {
    /// Brings the next probe forward by this time.
    pub(crate) fn skip_time(&mut self, time: Duration) {
        self.prober.skip(time);
    }

    /// Lets the wait for a restore run out.
    pub(crate) fn end_wait_for_restore(&mut self) {
        self.retries_until = self.retries_until.map(|_| Instant::now());
    }
}
