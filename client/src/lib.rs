//! The Rust client for Hansa, a geo-distributed key-value database in which each request chooses
//! its consistency level.
//!
//! ```no_run
//! use hansa_client::{Client, Consistency::{Eventual, Strong}};
//! # async fn example() -> Result<(), hansa_client::Error> {
//! let client = Client::builder()
//!     .region("eu-central")
//!     .endpoint("eu-central", "http://127.0.0.1:7102")
//!     .endpoint("us-east", "http://127.0.0.1:7101")
//!     .build().await?;
//!
//! // A strong write is linearizable and takes one or two round trips between regions.
//! client.put("profiles", "alice", "Luebeck").level(Strong).await?;
//!
//! // An eventual read is served by the local region and may be stale.
//! let fast = client.get("profiles", "alice").level(Eventual).await?;
//! println!("{:?} at most {:?} old", fast.bytes(), fast.receipt.staleness);
//!
//! // A session reads its own writes in any region.
//! let session = client.session();
//! session.add("carts", "alice", "TEA-01").await?;
//! assert!(session.contains("carts", "alice", "TEA-01").await?.member);
//! # Ok(()) }
//! ```
//!
//! # Main types
//!
//! * [`Client`] sends each request to the nearest endpoint and fails over to the next nearest.
//! * [`Call`] is a request that has not been sent yet. Set its level or deadline, then await it.
//! * [`Session`] provides session guarantees such as read-your-writes. You can
//!   [export](Session::export) a session and [resume](Client::resume) it in another process.
//! * [`Transact`] reads, checks and writes several keys, all or nothing. [`Client::transaction`]
//!   runs a function in the same way.
//! * [`BatchItem`] is one of up to 1,000 independent writes in a [`Client::batch_write`].
//! * [`IndexQuery`] finds rows by fields of their values, in an index that [`IndexSpec`] defines.
//! * [`Changes`] streams the changes to a keyspace and fails over between regions.
//! * [`Consumer`] runs a handler for each change. The cluster stores its position.
//! * [`Lock`] is a lock with a renewed lease and a fencing number.
//! * [`KeyspaceSpec`] defines a keyspace, and [`testing::TestDatabase`] gives a test its own keyspaces.
//! * [`Receipt`] is part of every reply. It reports the level reached, the staleness, the nodes
//!   involved and the number of round trips between regions.
//! * [`Error`] reports whether a failed write may have been [applied](Error::applied). It also has
//!   a stable [reason](Error::reason) and sometimes a suggested retry delay.
//!
//! # What is retried
//!
//! The client retries a call automatically only when the call cannot take effect twice. A client
//! built with [`stay_in_region`](Builder::stay_in_region) never retries outside its home region.
//!
//! ## When nothing was applied
//!
//! * If an endpoint is unreachable, the client tries the next endpoint immediately. It does the
//!   same when a node returns `NOT_HERE`, `AWAITING_READMISSION`, `BACKLOG_FULL`,
//!   `CLOCK_OUT_OF_BOUNDS`, `DAMAGED`, `STORE_FAILED`, `SHUTTING_DOWN`, `ACCESS_UNKNOWN`,
//!   `KEY_UNREACHABLE`, `INDEX_BUILDING` or `CURSOR_TOO_OLD`.
//! * After `QUORUM_UNREACHABLE`, a strong call tries each other region once.
//! * After `RESIDENCY`, the client tries the endpoints in the regions that may serve the key.
//! * After `OVERLOADED`, the client pauses and retries the same node. If the node stays overloaded,
//!   the client tries the other endpoints. It skips the nodes that have been rejecting many of its
//!   requests for more than a second.
//! * After `RATE_LIMITED`, the client waits and retries the same node for as long as the deadline
//!   allows.
//! * After `UNAUTHENTICATED`, the client reconnects and retries once if it has a client
//!   certificate, a [token file](Builder::token_file) or a [token callback](Builder::token_with).
//!
//! Apart from rate limiting, a call pauses at most twice, either for an overloaded node or between
//! passes over all endpoints. When it runs out of pauses and endpoints, it returns the last error.
//!
//! ## When the connection breaks before the reply
//!
//! A read is retried at any endpoint. A write may already have been applied, so the client resends
//! it with the same request ID, and only to nodes that can recognize the duplicate: any node at
//! level strong, and the same node at other levels.
//!
//! These retries continue until the call's deadline, to give the best chance of learning the
//! outcome.
//!
//! ## When a read is slow
//!
//! If a read has no reply after 200 ms plus its expected round-trip time, the client also sends it
//! to the next endpoint and uses the first reply (a hedged read). At most one read in ten is
//! hedged. That limit does not apply to an endpoint that has lost such a race and has not responded
//! since. The client tries that endpoint last until it responds again.
//!
//! ## Errors that are not retried
//!
//! The client returns every other server error immediately, as well as any server error marked
//! [`Applied::Maybe`]. This includes `QUORUM_UNREACHABLE` and `SESSION_UNAVAILABLE`: the
//! application decides whether to try another region or another level. Change streams are the
//! exception: after `QUORUM_UNREACHABLE`, they try the other endpoints first.
//!
//! ## Writes with an unknown outcome
//!
//! Once any attempt may have been applied, the call's error reports [`Applied::Maybe`], even if
//! later attempts were rejected. The exception is a strong compare-and-set or a transaction that
//! fails a condition. The servers record that outcome under the request ID, so no attempt was
//! applied.
//!
//! After [`Applied::Maybe`], you can [repeat](Call::repeat) the write with its original request ID.
//! This also works from another client or after your process restarts. A write sent
//! [without a request ID](Call::without_request_id) is never retried once it may have been applied.
//!
//! # Deadlines
//!
//! A call always ends by its deadline. The deadline covers connecting, all retries, and waiting for
//! earlier calls in the same session. A write that has waited too long to finish in time is not
//! sent, and reports [`Applied::No`].
//!
//! The client monitors its endpoints in the background, whatever the deadlines are. New calls avoid
//! a node about 2 s after it stops responding, and its connection is closed after about 3 s.
//!
//! # Cancel safety
//!
//! Every future in this crate may be dropped at any point, for example by `tokio::time::timeout` or
//! `tokio::select!`. The object that returned it stays usable, and streams lose no page. A dropped
//! write is applied at most once, but its outcome is unknown. See [`Call`](Call#cancel-safety).
//!
//! # Reading the source
//!
//! This section is for contributors. A request passes through these files in order:
//!
//! 1. `client.rs` and `session.rs`: the handles that applications hold.
//! 2. `operations.rs`, `atomic.rs`, `batch.rs` and `transact.rs`: build a request. `scope.rs`
//!    rejects the empty arguments that would widen it.
//! 3. `call.rs`: holds the request's options, and starts it when it is awaited.
//! 4. `execute.rs`: the loop of attempts. `route.rs` orders the endpoints, `retry.rs` decides
//!    whether another attempt is safe, and `request_ids.rs` identifies writes for deduplication.
//! 5. `endpoint.rs`: the connection to one node and its health. `dial.rs` and `token.rs` supply TLS
//!    and credentials, and `version.rs` rejects old nodes.
//! 6. `pipe.rs`: multiplexes requests over one gRPC stream.
//! 7. `wire.rs`: converts the reply to the types in `reply.rs` and `error.rs`.
//!
//! Five small files refine the choice of endpoint and the decision to send: `hedge.rs` (slow
//! reads), `retry_budget.rs` (overloaded nodes),
//! `stall.rs` (stalled writes), `write_time.rs` (writes near their deadline) and
//! `residency.rs` (keys that must stay in their regions). `pages.rs`, `changes.rs`, `consumer.rs`
//! and `cache.rs` build on single calls, as do `fence.rs`, `projection.rs`, `index.rs`,
//! `lock.rs` and `transaction.rs`. `admin.rs` calls one node directly. `keyspaces.rs` manages keyspaces
//! through it, and `testing.rs` provides keyspaces for tests.

#![forbid(unsafe_code)]

/// Compiles the examples in the SDK guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/build/rust-sdk.md")]
struct Guide;

/// Compiles the example in the guide to locks as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../docs/build/locks.md")]
struct LockGuide;

pub mod admin;
mod atomic;
mod batch;
mod cache;
mod call;
mod changes;
mod client;
mod consistency;
mod consumer;
mod dial;
mod endpoint;
mod error;
mod etag;
mod execute;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
mod fence;
mod hedge;
mod index;
mod key;
mod keyspaces;
mod liveness;
mod lock;
mod operations;
mod pages;
mod pipe;
mod portable;
mod projection;
mod range;
mod reply;
mod request_ids;
mod residency;
mod retry;
mod retry_budget;
mod route;
mod scope;
mod server_time;
mod session;
mod stall;
pub mod testing;
#[cfg(test)]
mod tests;
mod token;
mod token_text;
mod transact;
mod transaction;
mod version;
mod wire;
mod write_time;

pub use admin::Admin;
pub use atomic::Atomic;
pub use batch::{BATCH_ITEMS_MAX, BatchItem};
pub use bytes::Bytes;
pub use cache::{Cache, Cached};
pub use call::Call;
pub use changes::{Changes, Start};
#[doc(hidden)]
pub use client::split_endpoint;
#[doc(hidden)]
pub use client::survey::{FoundNode, FoundNodes, internal_address};
pub use client::{Builder, Client, DEADLINE_MAX, EndpointInfo, TTL_MIN};
pub use consistency::{Consistency, UnknownLevel, Wish};
pub use consumer::{Consumer, ConsumerSpec, Failed, Job, JobError};
pub use dial::Certs;
pub use error::batch::{BatchWritten, ItemWritten};
pub use error::{Applied, Error, ErrorKind};
pub use etag::{Etag, InvalidEtag};
pub use fence::Fenced;
pub use index::query::{IndexQuery, IndexValue};
pub use index::{IndexSpec, IndexType};
pub use key::{Field, Key};
pub use keyspaces::{KeyspaceSpec, KeyspaceType};
pub use lock::{Lock, LockBuilder};
pub use operations::Expect;
pub use pages::{Paged, Pages};
pub use projection::{Projected, ProjectedPage, ProjectedRow};
pub use range::{Count, Keys, RowKey};
pub use reply::{
    Batch, Change, ChangeKind, ChangePage, Checked, Cleared, Committed, Contained, Cursor,
    Delivery, FailedItem, Found, Got, Handle, ItemRow, Lost, Members, Overlap, Page, Path, Receipt,
    Row, Touched, Value, Written,
};
pub use request_ids::{InvalidUnfinished, RequestId, Unfinished};
pub use scope::KeyScope;
#[doc(hidden)]
pub use server_time::ServerTime;
pub use session::Session;
pub use transact::Transact;
pub use transact::item::Item;
pub use transaction::{Expiry, Transaction, TransactionCall};
