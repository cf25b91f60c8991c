//! Passes an authorized request to its handler.
//!
//! Three optional steps wrap the handler. From the outside in, they are the projection to some fields, the second authorization of a long
//! call, and encryption by data subject. Their futures are boxed, so that they do not enlarge the future of every request. The functions
//! that choose a step are not `async`, because they would then keep another copy of the request.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::{Either, FutureExt as _};
use hansa_consistency::key::KeyspaceId;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::repeated;
use super::serve::{Call, spend};
use crate::dates::Dates;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::service::kv::projection::Projection;
use crate::wire;

impl Service {
    /// Serves an authorized request.
    pub(super) fn run_call<'a>(
        self: &'a Arc<Service>,
        call: &'a Call<'_>,
        body: RequestBody,
        within: TransportTimeout,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        match Projection::is_needed(call.principal, call.request.options.as_ref()) {
            true => Either::Left(Box::pin(self.call_projected(call, body, within))),
            false => Either::Right(self.call_unprojected(call, body, within, None)),
        }
    }

    /// Serves a call that may be limited to some fields (`projection.rs`).
    async fn call_projected(
        self: &Arc<Service>,
        call: &Call<'_>,
        mut body: RequestBody,
        within: TransportTimeout,
    ) -> Result<Reply, Failure> {
        let projection = Projection::new(
            call.principal,
            call.names,
            call.request.keyspace,
            call.index,
            call.request.level,
            call.request.options.as_ref(),
            &body,
        )?;
        self.check_fields(&projection, &mut body)?;
        let served = self
            .call_unprojected(call, body.clone(), within, Some(&projection))
            .await;
        let mut reply = served.map_err(|failure| projection.project_failure(&body, failure))?;
        if !call.request.command.is_long() {
            self.project(&projection, &body, &mut reply)?;
        }
        Ok(reply)
    }

    fn call_unprojected<'a>(
        self: &'a Arc<Service>,
        call: &'a Call<'_>,
        body: RequestBody,
        within: TransportTimeout,
        projection: Option<&'a Projection<'_>>,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        match body {
            // A pull is long too, but its handler authorizes each page that it takes.
            RequestBody::Changes(_) | RequestBody::Overlap(_) => {
                Either::Left(self.call_long(call, body).boxed())
            }
            RequestBody::Atomic(it)
                if call.request.needs_quorum()
                    && let Some(items) = self.transaction_items(&it) =>
            {
                let done = self.atomic_as_transaction(call.names, it, items, within);
                Either::Left(done.map(|it| it.map(Reply::Atomic)).boxed())
            }
            _ => Either::Right(self.call_handler(call, body, within, projection)),
        }
    }

    /// Serves a call for a keyspace whose values may be encrypted.
    pub(super) fn call_handler<'a>(
        self: &'a Arc<Service>,
        call: &'a Call<'_>,
        body: RequestBody,
        within: TransportTimeout,
        projection: Option<&'a Projection<'_>>,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        let request = call.request;
        match request
            .keyspace
            .filter(|id| request.command.needs_encryption() && self.encrypts(*id))
        {
            Some(id) => Either::Left(Box::pin(
                self.call_encrypted(id, call, body, within, projection),
            )),
            None => Either::Right(self.dispatch(call, body, within, projection)),
        }
    }

    /// Serves a call for a keyspace in which each partition key has its own encryption key (`security/encrypted.rs`). The time to look up
    /// the encryption keys counts against the deadline.
    async fn call_encrypted(
        self: &Arc<Service>,
        id: KeyspaceId,
        call: &Call<'_>,
        mut body: RequestBody,
        mut within: TransportTimeout,
        projection: Option<&Projection<'_>>,
    ) -> Result<Reply, Failure> {
        let (began, given) = (Instant::now(), repeated::options(&mut body).as_ref());
        let deadline = self.after(wire::budget(given.map_or(0, |it| it.deadline_ms), within)?);
        self.encrypt_request(id, &mut body, deadline).await?;
        spend(began.elapsed(), repeated::options(&mut body), &mut within);
        let mut reply = self
            .dispatch(call, body.clone(), within, projection)
            .await?;
        self.decrypt_reply(id, &body, &mut reply, deadline).await?;
        Ok(reply)
    }

    /// Calls the handler. Only the most common handlers of single rows are not boxed.
    async fn dispatch(
        self: &Arc<Service>,
        call: &Call<'_>,
        body: RequestBody,
        within: TransportTimeout,
        projection: Option<&Projection<'_>>,
    ) -> Result<Reply, Failure> {
        let (principal, names) = (call.principal, call.names);
        Ok(match body {
            RequestBody::Get(it) => Reply::Get(self.get(it, within).await?),
            RequestBody::Put(it) => Reply::Put(self.put(it, within).await?),
            RequestBody::Delete(it) => Reply::Delete(self.delete(it, within).await?),
            RequestBody::Update(it) => Reply::Update(self.update(it, within).await?),
            RequestBody::Atomic(it) => Reply::Atomic(self.atomic(it, within).await?),
            RequestBody::CompareAndSet(it) => {
                let id = call.request.keyspace;
                Reply::CompareAndSet(self.compare_and_set_or_read(id, it, within).boxed().await?)
            }
            RequestBody::Touch(it) => Reply::Touch(self.touch(it, within).boxed().await?),
            RequestBody::Clear(it) => Reply::Clear(self.clear(it, within).boxed().await?),
            RequestBody::Transact(it) => {
                Reply::Transact(self.transact(names, it, projection, within).boxed().await?)
            }
            RequestBody::BatchWrite(it) => Reply::BatchWrite(
                self.batch_write(principal, names, it, within)
                    .boxed()
                    .await?,
            ),
            RequestBody::BatchGet(it) => {
                let room = call.context.batch_capacity.unwrap_or(self.batch_capacity());
                Reply::BatchGet(self.batch_get(it, within, room).boxed().await?)
            }
            RequestBody::Scan(it) => Reply::Scan(match projection {
                Some(projection) => self.scan_projected(it, projection, within).boxed().await?,
                None => self.scan(it, within).boxed().await?,
            }),
            RequestBody::Members(it) => Reply::Members(self.members(it, within).boxed().await?),
            RequestBody::QueryIndex(it) => {
                // Routing has found the index, or has already failed the request.
                let index = call
                    .index
                    .ok_or_else(|| Failure::unknown_index(&it.keyspace, &it.index))?;
                Reply::QueryIndex(
                    self.query_index(it, index, projection, within)
                        .boxed()
                        .await?,
                )
            }
            RequestBody::Overlap(it) => {
                Reply::Overlap(self.overlap(principal, it, within).boxed().await?)
            }
            RequestBody::Changes(mut it) => {
                if let Some(v1::changes_request::From::TimeMs(ms)) = &mut it.from {
                    *ms = Dates::of(&self.driver).start_of(*ms);
                }
                Reply::Changes(self.changes(it, within).boxed().await?)
            }
            RequestBody::Pull(it) => self.pull_visible(call, it).boxed().await?,
            RequestBody::Ack(it) => Reply::Ack(self.ack(it, &call.scannable(&self.names()))?),
            RequestBody::Consumers(it) => {
                Reply::Consumers(self.consumers(principal, it, within).boxed().await?)
            }
            RequestBody::Indexes(it) => {
                Reply::Indexes(self.indexes(principal, it, within).boxed().await?)
            }
        })
    }
}
