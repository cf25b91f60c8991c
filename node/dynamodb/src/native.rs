//! Typed native operations that share one client and one deadline.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::unstable::transaction::{Observed, Verdict, Write};
use hansa_consistency::unstable::{Reason, SINGLE_USE_SEQ};
use hansa_node::unstable::endpoint::{Access, Address, Client, Failure, LocalNode};
use hansa_proto::v1::compare_and_set_request::Expect;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body;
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

/// One version of a row. The default is an absent row.
#[derive(Clone, Default)]
pub(crate) struct Version {
    pub(crate) value: Option<Bytes>,
    pub(crate) etag: Bytes,
    pub(crate) header: v1::ReplyHeader,
}

impl Version {
    /// The size of the value.
    pub(crate) fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

pub(crate) enum Swap {
    Done(v1::ReplyHeader),
    /// The row has another version, which is given if it could be read.
    Stale(Option<Version>),
}

/// A page of a scan or of an index query.
pub(crate) struct Page {
    pub(crate) rows: Vec<v1::ScanRow>,
    /// Empty on the last page.
    pub(crate) next: Bytes,
    pub(crate) header: v1::ReplyHeader,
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

fn unexpected() -> Error {
    Error::internal("internal error: the node returned an unexpected kind of reply")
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

    pub(crate) fn timed(&self, options: v1::RequestOptions) -> Result<Option<v1::RequestOptions>> {
        let deadline_ms = self.time_left().as_millis() as u32;
        ensure!(deadline_ms > 0, Error::timed_out());
        Ok(Some(v1::RequestOptions {
            deadline_ms,
            ..options
        }))
    }

    /// Runs a read within the memory budget. If its result does not fit, the read waits for `wait_for` bytes and runs again.
    async fn read(
        &self,
        request: &(dyn Fn() -> Result<Body> + Sync),
        wait_for: usize,
    ) -> Result<Reply> {
        if let (Some(client), Some(memory)) = (&self.client, &self.memory) {
            let body = request()?;
            if let Some(reply) = self.node.try_read(client, body).await? {
                return Ok(reply);
            }
            memory.wait_for(wait_for).await?;
        }
        let body = request()?;
        Ok(self.node.call(self.client.as_ref(), body).await?)
    }

    pub(crate) async fn get(
        &self,
        address: &Address,
        options: v1::RequestOptions,
    ) -> Result<Version> {
        let request = || self.get_request(address, options.clone());
        version_of(self.read(&request, READ_BYTES).await?)
    }

    /// Reads one of many rows that the request keeps, and adds the size of its value to the request's memory. Returns `None`, without
    /// waiting, if the value does not fit.
    pub(crate) async fn try_get(
        &self,
        address: &Address,
        options: v1::RequestOptions,
    ) -> Result<Option<Version>> {
        let (Some(client), Some(memory)) = (&self.client, &self.memory) else {
            return self.get(address, options).await.map(Some);
        };
        let body = self.get_request(address, options)?;
        let reply = self.node.try_read(client, body).await?;
        let version = reply.map(version_of).transpose()?;
        Ok(version.filter(|it| memory.try_add(it.bytes())))
    }

    fn get_request(&self, address: &Address, options: v1::RequestOptions) -> Result<Body> {
        let Address {
            keyspace,
            key,
            sort,
            ..
        } = address.clone();
        Ok(Body::Get(v1::GetRequest {
            keyspace,
            key,
            sort,
            options: self.timed(options)?,
            ..Default::default()
        }))
    }

    pub(crate) async fn get_internal(&self, row: &Address, is_strong: bool) -> Result<Observed> {
        let (client, within) = (self.client.as_ref(), self.time_left());
        ensure!(!within.is_zero(), Error::timed_out());
        Ok(self
            .node
            .get_internal(client, row, is_strong, within)
            .await?)
    }

    /// Reads a page of `query`, which is a scan or an index query.
    pub(crate) async fn page(
        &self,
        query: &Body,
        token: Bytes,
        size: u32,
        options: v1::RequestOptions,
    ) -> Result<Page> {
        let request = || -> Result<Body> {
            let position = (token.clone(), size, self.timed(options.clone())?);
            let mut query = query.clone();
            match &mut query {
                Body::Scan(it) => (it.page_token, it.page_size, it.options) = position,
                Body::QueryIndex(it) => (it.page_token, it.page_size, it.options) = position,
                _ => return Err(unexpected()),
            }
            Ok(query)
        };
        let wait_for = match options.level() {
            Level::Strong => STRONG_PAGE_BYTES,
            _ => READ_BYTES,
        };
        let (rows, next, header) = match self.read(&request, wait_for).await? {
            Reply::Scan(it) => (it.rows, it.next_page_token, it.header),
            Reply::QueryIndex(it) => (it.rows, it.next_page_token, it.header),
            _ => return Err(unexpected()),
        };
        Ok(Page {
            rows,
            next,
            header: header.unwrap_or_default(),
        })
    }

    /// Writes or deletes a row without a condition. A `ttl` of zero means none.
    pub(crate) async fn set(
        &self,
        address: &Address,
        value: Option<Bytes>,
        ttl: Duration,
    ) -> Result<v1::ReplyHeader> {
        let request = |options| {
            let Address {
                keyspace,
                key,
                sort,
                ..
            } = address.clone();
            match value.clone() {
                Some(value) => Body::Put(v1::PutRequest {
                    keyspace,
                    key,
                    sort,
                    value,
                    options,
                    ttl_ms: ttl.as_millis() as u64,
                    ..Default::default()
                }),
                None => Body::Delete(v1::DeleteRequest {
                    keyspace,
                    key,
                    sort,
                    options,
                    ..Default::default()
                }),
            }
        };
        match self.write(&request).await?.0 {
            Swap::Done(header) => Ok(header),
            Swap::Stale(_) => Err(unexpected()),
        }
    }

    /// Writes or deletes a row if it still has the version `old`.
    pub(crate) async fn swap(
        &self,
        address: &Address,
        old: &Version,
        value: Option<Bytes>,
        ttl: Duration,
    ) -> Result<Swap> {
        let request = |options| {
            let Address {
                keyspace,
                key,
                sort,
                ..
            } = address.clone();
            let expect = Some(match old.value {
                Some(_) => Expect::ExpectEtag(old.etag.clone()),
                None => Expect::ExpectAbsent(true),
            });
            let (value, ttl_ms) = (value.clone(), ttl.as_millis() as u64);
            Body::CompareAndSet(v1::CompareAndSetRequest {
                keyspace,
                key,
                sort,
                expect,
                value,
                options,
                ttl_ms,
                ..Default::default()
            })
        };
        Ok(self.write(&request).await?.0)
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
        let request = |options| {
            Body::CompareAndSet(v1::CompareAndSetRequest {
                keyspace: address.keyspace.clone(),
                key: address.key.clone(),
                sort: address.sort.clone(),
                expect: Some(Expect::ExpectValue(impossible.clone())),
                options,
                ..Default::default()
            })
        };
        Ok(match native.write(&request).await? {
            (Swap::Done(header), etag) => Some((etag, header)),
            (Swap::Stale(_), _) => None,
        })
    }

    /// Sends a strong write, and repeats it under the same request ID while its outcome is unknown. Also returns the new etag.
    async fn write(
        &self,
        request: &(dyn Fn(Option<v1::RequestOptions>) -> Body + Sync),
    ) -> Result<(Swap, Bytes)> {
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
            match outcome_of(self.node.call(self.client.as_ref(), request(options)).await) {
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

fn version_of(reply: Reply) -> Result<Version> {
    let Reply::Get(reply) = reply else {
        return Err(unexpected());
    };
    let value = match reply.content {
        Some(v1::get_reply::Content::Value(value)) if reply.found => Some(value),
        _ => None,
    };
    Ok(Version {
        value,
        etag: reply.etag,
        header: reply.header.unwrap_or_default(),
    })
}

fn outcome_of(result: std::result::Result<Reply, Failure>) -> Result<(Swap, Bytes)> {
    let (header, etag) = match result {
        Ok(Reply::Put(it)) => (it.header, it.etag),
        Ok(Reply::Delete(it)) => (it.header, Bytes::new()),
        Ok(Reply::CompareAndSet(it)) => (it.header, it.etag),
        Ok(_) => return Err(unexpected()),
        Err(mut failure) if failure.has_reason(Reason::ConditionFailed) => {
            let header = v1::ReplyHeader {
                level: Level::Strong.into(),
                session_token: Bytes::copy_from_slice(&failure.session_token),
                ..Default::default()
            };
            let current = failure.take_current().map(|row| {
                let value = match row.content {
                    Some(v1::batch_row::Content::Value(value)) if row.found => Some(value),
                    _ => None,
                };
                Version {
                    value,
                    etag: row.etag,
                    header,
                }
            });
            return Ok((Swap::Stale(current), Bytes::new()));
        }
        Err(failure) => return Err(failure.into()),
    };
    Ok((Swap::Done(header.unwrap_or_default()), etag))
}
