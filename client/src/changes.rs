//! Changes as a stream: one call after the other, each with the cursor of the reply before.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::pipe_request::Body;
use tokio_stream::{Stream, StreamExt};

use crate::call::{Call, Effect};
use crate::client::{Client, DEADLINE_MAX};
use crate::error::{Error, ErrorKind};
use crate::key::Key;
use crate::reply::{ChangePage, Cursor};
use crate::wire;

/// How long one call waits for a change. It takes one of the places of its connection meanwhile, also when it is dropped.
const WAIT: Duration = Duration::from_secs(10);

/// How long a stream pauses after an error that may pass.
const PAUSE: Duration = Duration::from_millis(500);

/// Where a stream begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// With what changes from now on.
    Now,
    /// With the rows that there are, and their changes beside them.
    Rows,
    /// With what was written from this moment on.
    Time(SystemTime),
    /// Behind an earlier page.
    Cursor(Cursor),
}

impl std::convert::From<Cursor> for Start {
    fn from(cursor: Cursor) -> Start {
        Start::Cursor(cursor)
    }
}

impl Client {
    /// The changes of a keyspace: from now on and at level eventual, unless told otherwise.
    ///
    /// ```
    /// # async fn follow(client: &hansa_client::Client) -> Result<(), hansa_client::Error> {
    /// let mut orders = client.changes("orders").key_prefix("eu/");
    /// while let Some(page) = orders.next().await {
    ///     let page = page?;
    ///     for change in &page.changes {
    ///         println!("{:?} {:?}", change.kind, change.key);
    ///     }
    ///     println!("go on with {}", page.cursor);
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
            pauses: false,
            page: None,
            has_ended: false,
        }
    }

    /// What keeps a copy of a keyspace: its rows, then each current change and [end](Changes::ends). Where history is too short or writes were lost, it begins
    /// with the rows anew, and that page says [`reset`](ChangePage::reset).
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

/// The pages of a keyspace's changes, in order. The first comes at once; then one whenever there is something to tell, and an empty one
/// with a newer cursor every ten seconds.
///
/// When a node or a region fails, the next one goes on from the same cursor. An error that may pass, since nobody is reached or can serve
/// now, is given back and the stream goes on behind it. Any other one ends it: `CURSOR_TOO_OLD` where history does not reach back.
#[must_use = "a stream does nothing until it is polled"]
pub struct Changes {
    client: Client,
    /// What the next page is asked with.
    request: v1::ChangesRequest,
    /// How long a call waits for a change.
    wait: Duration,
    /// Whether it begins anew by itself, and whether it has since the last page.
    resets: bool,
    is_reset: bool,
    /// Whether the last call failed.
    pauses: bool,
    page: Option<PageFuture>,
    has_ended: bool,
}

impl fmt::Debug for Changes {
    /// Without keys: they stay out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes")
            .field("keyspace", &self.request.keyspace)
            .finish_non_exhaustive()
    }
}

impl Changes {
    /// Where to begin.
    pub fn from(mut self, start: impl Into<Start>) -> Changes {
        self.request.from = match start.into() {
            Start::Now => None,
            Start::Rows => Some(From::Rows(true)),
            Start::Time(time) => Some(From::TimeMs(wire::changes::unix_ms(time))),
            Start::Cursor(cursor) => Some(From::Cursor(cursor.0)),
        };
        self
    }

    /// Only the rows of one partition key whose sort keys start with `key`'s.
    pub fn key(mut self, key: impl Into<Key>) -> Changes {
        let Key { partition, sort } = key.into();
        (self.request.key, self.request.sort_prefix) = (partition, sort);
        self
    }

    /// Only partition keys that start with this.
    pub fn key_prefix(mut self, prefix: impl Into<Bytes>) -> Changes {
        self.request.key_prefix = prefix.into();
        self
    }

    /// Only one of several equal slices of the shards, counted from 0: so many readers share the work.
    pub fn slice(mut self, slice: u32, of: u32) -> Changes {
        (self.request.slice, self.request.slices) = (slice, of);
        self
    }

    /// Of a keyspace whose prefixes live in other regions: only the keys outside of those.
    pub fn without_parts(mut self) -> Changes {
        self.request.without_parts = true;
        self
    }

    /// Leaves out changes that are not [`current`](crate::Change::current).
    pub fn current_only(mut self) -> Changes {
        self.request.current_only = true;
        self
    }

    /// Whether it is told when a time to live is over. The node reads all rows of the keyspace once for that, and refuses where more than a
    /// million have one; a cursor may then be ten minutes old.
    pub fn ends(mut self, are_told: bool) -> Changes {
        self.request.ends = are_told;
        self
    }

    /// Leaves out what the rows hold.
    pub fn keys_only(mut self) -> Changes {
        self.request.keys_only = true;
        self
    }

    /// At level stable: only what every replica holds, a second or two later. It comes in one order everywhere, and once over any
    /// fail-over. While a replica is away nothing comes, and pages say [for whom it waits](ChangePage::waits_for).
    pub fn stable(mut self) -> Changes {
        let options = self.request.options.get_or_insert_default();
        options.set_level(v1::Level::Stable);
        self
    }

    /// At level strong, for registers and bundles: only versions that strong readers are shown, and of each row ever newer ones. It begins
    /// with the rows only for one [`key`](Changes::key), by a strong read of that row, and tells no ends.
    pub fn strong(mut self) -> Changes {
        let options = self.request.options.get_or_insert_default();
        options.set_level(v1::Level::Strong);
        self.ends(false)
    }

    /// The next page; `None` behind an error that does not pass. Loses nothing when the future is dropped.
    pub async fn next(&mut self) -> Option<Result<ChangePage, Error>> {
        StreamExt::next(self).await
    }

    /// With the changes that are not current, too, and a page at least so often.
    pub(crate) fn for_cache(mut self, every: Duration) -> Changes {
        (self.request.current_only, self.wait) = (false, every);
        self
    }

    fn call(&self) -> PageFuture {
        let wait = Duration::from_millis(self.request.wait_ms.into());
        let body = Body::Changes(self.request.clone());
        let call = Call::new(&self.client, Effect::Read, body, wire::changes::page);
        let call = call.deadline((wait + self.client.deadline()).min(DEADLINE_MAX));
        let pauses = self.pauses;
        Box::pin(async move {
            if pauses {
                tokio::time::sleep(PAUSE).await;
            }
            call.await
        })
    }

    /// Goes by the outcome of a call; what to give back, if anything.
    fn take(&mut self, outcome: Result<ChangePage, Error>) -> Option<Result<ChangePage, Error>> {
        self.pauses = outcome.is_err();
        let has_gap = match &outcome {
            Ok(page) => !page.lost.is_empty(),
            Err(error) => error.reason() == wire::changes::TOO_OLD,
        };
        if has_gap && self.resets {
            (self.request.from, self.is_reset) = (Some(From::Rows(true)), true);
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
                Ok(page)
            }
            Err(error) => {
                self.has_ended = !Changes::goes_on_after(&error);
                Err(error)
            }
        })
    }

    /// Whether an error may pass, so that a stream goes on behind it.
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
