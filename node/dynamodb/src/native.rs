//! The node's operations with the client, the deadline and the memory charge of one request. Writes also get request IDs and retries.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hansa_consistency::clock::Hlc;
use hansa_consistency::register::{Expect, SINGLE_USE_SEQ};
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Observed, Verdict, Write};
use hansa_node::endpoint::{Access, Address, Client, Failure, LocalNode, Page, Query};
use hansa_proto::v1::{self, Level};

use crate::error::{Error, Result, ensure};
use crate::limits::{READ_COPIES, REQUEST_WITHIN, STORED_BYTES_MAX, WRITE_COPIES};
use crate::lock::lock;
use crate::memory::{HeldValues, Memory};
use crate::parsing::process_json;

/// The attempts of a write whose outcome is unknown, and the pause between them.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The largest native page.
pub(crate) const PAGE_ROWS_MAX: u32 = 1000;

/// The memory that a read waits for after its result did not fit. It covers any item, and any page below the level `strong`.
const READ_BYTES: usize = READ_COPIES * STORED_BYTES_MAX;

/// The same memory for a strong page, which can read four times its size.
const STRONG_PAGE_BYTES: usize = 4 * READ_BYTES;

/// The sessions of request IDs that no write is using, each with its next number. They are reused, because a row remembers each session
/// that has written it.
static IDLE_SESSIONS: Mutex<Vec<(u64, u32)>> = Mutex::new(Vec::new());

#[derive(Clone)]
pub(crate) struct Native {
    pub(crate) node: LocalNode,
    /// `None` for the endpoint's own work.
    pub(crate) client: Option<Client>,
    /// The charge of the client's request.
    pub(crate) memory: Option<Arc<Memory>>,
    pub(crate) deadline: Instant,
    /// The ID of the next write, if another node must be able to derive it.
    pub(crate) request_id: Option<SingleUseId>,
}

/// A request ID whose session has only one request.
#[derive(Clone, Copy)]
pub(crate) struct SingleUseId {
    pub(crate) session: u64,
    /// A hybrid clock value that is not after the first use of the ID.
    pub(crate) issued: u64,
}

/// The outcome of a write.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the usual result"
)]
pub(crate) enum Swap {
    /// The write was applied, and has given the row this etag.
    Done(Bytes, v1::ReplyHeader),
    /// The row has another version, which is given with its session token if it could be read.
    Stale(Option<(Observed, Bytes)>),
}

/// The size of a version's value.
pub(crate) fn bytes_of(version: &Observed) -> usize {
    version.value.as_ref().map_or(0, Bytes::len)
}

pub(crate) fn value_of(row: &v1::ScanRow) -> &[u8] {
    match &row.content {
        Some(v1::scan_row::Content::Value(value)) => value,
        _ => &[],
    }
}

pub(crate) fn at(level: Level) -> v1::RequestOptions {
    v1::RequestOptions {
        level: level.into(),
        ..v1::RequestOptions::default()
    }
}

impl Native {
    /// Starts the time limit of one step of the endpoint's own work.
    pub(crate) fn new(node: &LocalNode) -> Native {
        Native {
            node: node.clone(),
            client: None,
            memory: None,
            deadline: Instant::now() + REQUEST_WITHIN,
            request_id: None,
        }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn limited_to(&self, time: Duration) -> Native {
        Native {
            deadline: self.deadline.min(Instant::now() + time),
            ..self.clone()
        }
    }

    fn timed(&self, options: v1::RequestOptions) -> Result<v1::RequestOptions> {
        let deadline_ms = self.time_left().as_millis() as u32;
        ensure!(deadline_ms > 0, Error::timed_out());
        Ok(v1::RequestOptions {
            deadline_ms,
            ..options
        })
    }

    /// Runs a read within the memory budget. If its result does not fit, the read waits for `wait_for` bytes and runs again.
    async fn read<'a, T>(
        &self,
        options: v1::RequestOptions,
        wait_for: usize,
        start: impl Fn(v1::RequestOptions) -> BoxFuture<'a, std::result::Result<T, Failure>>,
    ) -> Result<T> {
        if let (Some(client), Some(memory)) = (&self.client, &self.memory) {
            let read = start(self.timed(options.clone())?);
            if let Some(result) = self.node.try_read(client, read).await? {
                return Ok(result);
            }
            memory.wait_for(wait_for).await?;
        }
        let read = start(self.timed(options)?);
        Ok(read.await?)
    }

    /// Reads a row. The read of an internal row is not charged to the memory budget.
    pub(crate) async fn get(
        &self,
        address: &Address,
        options: v1::RequestOptions,
    ) -> Result<(Observed, v1::ReplyHeader)> {
        let (node, client) = (&self.node, self.client.as_ref());
        let start = move |options| node.get(client, address, options);
        if address.is_internal() {
            let read = start(self.timed(options)?);
            return Ok(read.await?);
        }
        self.read(options, READ_BYTES, start).await
    }

    /// Reads one of many rows that the request keeps, and adds the size of its value to the request's memory. Returns `None`, without
    /// waiting, if the value does not fit.
    pub(crate) async fn try_get(
        &self,
        address: &Address,
        options: v1::RequestOptions,
    ) -> Result<Option<(Observed, v1::ReplyHeader)>> {
        let (Some(client), Some(memory)) = (&self.client, &self.memory) else {
            return self.get(address, options).await.map(Some);
        };
        let read = self.node.get(Some(client), address, self.timed(options)?);
        let result = self.node.try_read(client, read).await?;
        Ok(result.filter(|(version, _)| memory.try_add(bytes_of(version))))
    }

    pub(crate) async fn page(
        &self,
        query: &Query,
        token: Bytes,
        size: u32,
        options: v1::RequestOptions,
    ) -> Result<Page> {
        let wait_for = match options.level() {
            Level::Strong => STRONG_PAGE_BYTES,
            _ => READ_BYTES,
        };
        let (node, client) = (&self.node, self.client.as_ref());
        let start = move |options| node.page(client, query, token.clone(), size, options);
        self.read(options, wait_for, start).await
    }

    /// Writes or deletes a row without a condition. A `ttl` of zero means none.
    pub(crate) async fn set(
        &self,
        address: &Address,
        value: Option<Bytes>,
        ttl: Duration,
    ) -> Result<v1::ReplyHeader> {
        match self.write(address, None, value, ttl).await? {
            Swap::Done(_, header) => Ok(header),
            Swap::Stale(_) => Err(Error::internal(
                "internal error: the node returned an unexpected kind of reply",
            )),
        }
    }

    /// Writes or deletes a row if it still has the version `old`.
    pub(crate) async fn swap(
        &self,
        address: &Address,
        old: &Observed,
        value: Option<Bytes>,
        ttl: Duration,
    ) -> Result<Swap> {
        let expect = match old.value {
            Some(_) => Expect::Etag(old.etag.clone()),
            None => Expect::Absent,
        };
        self.write(address, Some(expect), value, ttl).await
    }

    /// Returns the etag and the header of the write that had this ID. If there was none, the row will reject a write with the ID.
    pub(crate) async fn probe(
        &self,
        address: &Address,
        id: SingleUseId,
    ) -> Result<Option<(Bytes, v1::ReplyHeader)>> {
        let native = Native {
            request_id: Some(id),
            ..self.clone()
        };
        // No row has this value.
        let impossible = Bytes::copy_from_slice(&rand::random::<u128>().to_be_bytes());
        let expect = Some(Expect::Value(impossible));
        let outcome = native.write(address, expect, None, Duration::ZERO).await?;
        Ok(match outcome {
            Swap::Done(etag, header) => Some((etag, header)),
            Swap::Stale(_) => None,
        })
    }

    /// Sends a strong write, and repeats it under the same request ID while its outcome is unknown. The write of an internal row is sent
    /// once, without an ID.
    pub(crate) async fn write(
        &self,
        address: &Address,
        expect: Option<Expect>,
        value: Option<Bytes>,
        ttl: Duration,
    ) -> Result<Swap> {
        let (node, client) = (&self.node, self.client.as_ref());
        let send =
            move |options| node.write(client, address, expect.clone(), value.clone(), ttl, options);
        if address.is_internal() {
            let write = send(self.timed(at(Level::Strong))?);
            return outcome_of(write.await);
        }
        let (session, seq) = match self.request_id {
            Some(id) => (id.session, SINGLE_USE_SEQ),
            None => lock(&IDLE_SESSIONS)
                .pop()
                .unwrap_or_else(|| (rand::random::<u64>().max(1), 1)),
        };
        let mut id = v1::RequestId {
            session,
            seq,
            issued_hlc: self
                .request_id
                .map_or_else(|| self.node.issued_hlc(), |it| it.issued),
            ..Default::default()
        };
        let mut doubt: Option<Error> = None;
        while id.attempt < ATTEMPTS_MAX
            && let Ok(options) = self.timed(v1::RequestOptions {
                request_id: Some(id.clone()),
                ..at(Level::Strong)
            })
        {
            match outcome_of(send(options).await) {
                // The rejection of a retry says nothing about the first attempt.
                Err(error) if error.may_have_applied() || doubt.is_some() => {
                    doubt = doubt.or(Some(error))
                }
                known => {
                    lock(&IDLE_SESSIONS).extend(seq.checked_add(1).map(|next| (session, next)));
                    return known;
                }
            }
            (id.attempt, id.first_node, id.first_level) =
                (id.attempt + 1, self.node.name(), Level::Strong.into());
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(doubt.unwrap_or_else(Error::timed_out))
    }

    /// Runs a transaction whose function also has a result. Returns that of the run that took effect, which is the last one. A run
    /// whose values do not fit into the memory budget writes nothing. The transaction then waits for memory, and starts again.
    pub(crate) async fn transact_for<T: Send + 'static>(
        &self,
        rows: Vec<(Address, Access)>,
        bytes: usize,
        evaluate: impl Fn(&[Observed]) -> (Result<T>, Vec<Option<Write>>) + Send + Sync + 'static,
    ) -> std::result::Result<(Result<T>, v1::ReplyHeader), Failure> {
        let (evaluate, held) = (Arc::new(evaluate), Arc::new(self.hold(WRITE_COPIES)));
        loop {
            let last = Arc::new(Mutex::new(None));
            let shared = (Arc::clone(&evaluate), Arc::clone(&held), Arc::clone(&last));
            let verdict = move |values: &[Observed]| {
                let (evaluate, held, last) = &shared;
                let stored = Observed::total_bytes(values);
                let run = || process_json(stored, || evaluate(values));
                let (result, writes) = held.try_cover(stored).then(run).unzip();
                *lock(last) = result;
                Verdict::Commit(writes.unwrap_or_else(|| vec![None; values.len()]))
            };
            let (values, header) = self.transact(rows.clone(), bytes, verdict).await?;
            let result = lock(&last).take();
            if let Some(result) = result {
                return Ok((result, header));
            }
            let needed = Observed::total_bytes(&values);
            drop(values);
            if let Err(error) = held.wait_to_cover(needed).await {
                return Ok((Err(error), header));
            }
        }
    }

    /// Begins to charge the request for stored values, of which it holds this many copies.
    pub(crate) fn hold(&self, copies: usize) -> HeldValues {
        HeldValues::new(self.memory.clone(), copies, self.deadline)
    }

    /// Runs a transaction. Returns the values on which it took effect.
    pub(crate) async fn transact(
        &self,
        rows: Vec<(Address, Access)>,
        bytes: usize,
        evaluate: impl FnMut(&[Observed]) -> Verdict + Send + 'static,
    ) -> std::result::Result<(Vec<Observed>, v1::ReplyHeader), Failure> {
        self.node
            .transact(
                self.client.as_ref(),
                rows,
                bytes,
                self.time_left(),
                Box::new(evaluate),
            )
            .await
    }
}

/// Converts a failed condition to [`Swap::Stale`].
fn outcome_of(result: std::result::Result<(Bytes, v1::ReplyHeader), Failure>) -> Result<Swap> {
    let mut failure = match result {
        Ok((etag, header)) => return Ok(Swap::Done(etag, header)),
        Err(failure) if failure.has_reason(Reason::ConditionFailed) => failure,
        Err(failure) => return Err(failure.into()),
    };
    let Some(row) = failure.take_current() else {
        return Ok(Swap::Stale(None));
    };
    let version = Observed {
        value: match row.content {
            Some(v1::batch_row::Content::Value(value)) if row.found => Some(value),
            _ => None,
        },
        etag: row.etag,
        expires_at: Hlc::from_ms(row.expires_at_ms),
    };
    let token = Bytes::copy_from_slice(&failure.session_token);
    Ok(Swap::Stale(Some((version, token))))
}
