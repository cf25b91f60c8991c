//! The gRPC service `hansa.v1.Kv`.

use std::sync::Arc;

use futures_util::stream::Empty;
use hansa_proto::v1;
use hansa_proto::v1::kv_server::Kv;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use tonic::{Request, Response, Status, Streaming};

use super::transport_deadline;
use crate::access::credentials_of;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::request::serve::RequestContext;
use crate::traces::TRACEPARENT;

/// The service `hansa.v1.Kv`.
pub(super) struct KvService {
    service: Arc<Service>,
}

impl KvService {
    pub(super) fn new(service: Arc<Service>) -> KvService {
        KvService { service }
    }
}

/// Implements a unary method with the handler that also serves the requests of a `Kv.Pipe` stream.
macro_rules! unary {
    ($kv:ident, $request:ident, $call:ident) => {{
        let shown = credentials_of(&$request);
        let (metadata, _, request) = $request.into_parts();
        let traced = metadata.get(TRACEPARENT).and_then(|it| it.to_str().ok());
        let context = RequestContext {
            shown: &shown,
            within: transport_deadline(&metadata),
            traceparent: traced,
            batch_capacity: None,
            remote_places: None,
            numbers_attempts: false,
        };
        match $kv
            .service
            .serve(RequestBody::$call(request), context)
            .await
        {
            Ok(Reply::$call(reply)) => Ok(Response::new(reply)),
            Ok(_) => Err(Failure::internal(
                "internal error: the reply does not match the type of the request",
            )),
            Err(failure) => Err(failure),
        }
        .map_err(|failure| $kv.service.refusal(failure))
    }};
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetReply>, Status> {
        unary!(self, request, Get)
    }

    async fn put(
        &self,
        request: Request<v1::PutRequest>,
    ) -> Result<Response<v1::PutReply>, Status> {
        unary!(self, request, Put)
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteReply>, Status> {
        unary!(self, request, Delete)
    }

    async fn touch(
        &self,
        request: Request<v1::TouchRequest>,
    ) -> Result<Response<v1::TouchReply>, Status> {
        unary!(self, request, Touch)
    }

    async fn clear(
        &self,
        request: Request<v1::ClearRequest>,
    ) -> Result<Response<v1::ClearReply>, Status> {
        unary!(self, request, Clear)
    }

    async fn compare_and_set(
        &self,
        request: Request<v1::CompareAndSetRequest>,
    ) -> Result<Response<v1::CompareAndSetReply>, Status> {
        unary!(self, request, CompareAndSet)
    }

    async fn update(
        &self,
        request: Request<v1::UpdateRequest>,
    ) -> Result<Response<v1::UpdateReply>, Status> {
        unary!(self, request, Update)
    }

    async fn atomic(
        &self,
        request: Request<v1::AtomicRequest>,
    ) -> Result<Response<v1::AtomicReply>, Status> {
        unary!(self, request, Atomic)
    }

    async fn transact(
        &self,
        request: Request<v1::TransactRequest>,
    ) -> Result<Response<v1::TransactReply>, Status> {
        unary!(self, request, Transact)
    }

    async fn scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<Response<v1::ScanReply>, Status> {
        unary!(self, request, Scan)
    }

    async fn batch_get(
        &self,
        request: Request<v1::BatchGetRequest>,
    ) -> Result<Response<v1::BatchGetReply>, Status> {
        unary!(self, request, BatchGet)
    }

    async fn batch_write(
        &self,
        request: Request<v1::BatchWriteRequest>,
    ) -> Result<Response<v1::BatchWriteReply>, Status> {
        unary!(self, request, BatchWrite)
    }

    async fn members(
        &self,
        request: Request<v1::MembersRequest>,
    ) -> Result<Response<v1::MembersReply>, Status> {
        unary!(self, request, Members)
    }

    async fn query_index(
        &self,
        request: Request<v1::QueryIndexRequest>,
    ) -> Result<Response<v1::QueryIndexReply>, Status> {
        unary!(self, request, QueryIndex)
    }

    async fn indexes(
        &self,
        request: Request<v1::IndexesRequest>,
    ) -> Result<Response<v1::IndexesReply>, Status> {
        unary!(self, request, Indexes)
    }

    async fn changes(
        &self,
        request: Request<v1::ChangesRequest>,
    ) -> Result<Response<v1::ChangesReply>, Status> {
        unary!(self, request, Changes)
    }

    async fn pull(
        &self,
        request: Request<v1::PullRequest>,
    ) -> Result<Response<v1::PullReply>, Status> {
        unary!(self, request, Pull)
    }

    async fn ack(
        &self,
        request: Request<v1::AckRequest>,
    ) -> Result<Response<v1::AckReply>, Status> {
        unary!(self, request, Ack)
    }

    async fn consumers(
        &self,
        request: Request<v1::ConsumersRequest>,
    ) -> Result<Response<v1::ConsumersReply>, Status> {
        unary!(self, request, Consumers)
    }

    async fn overlap(
        &self,
        request: Request<v1::OverlapRequest>,
    ) -> Result<Response<v1::OverlapReply>, Status> {
        unary!(self, request, Overlap)
    }

    type PipeStream = Empty<Result<v1::PipeReply, Status>>;

    /// The trait requires this method, but `gate.rs` passes every Pipe to `intake.rs`, which needs the encoded requests.
    async fn pipe(
        &self,
        _: Request<Streaming<v1::PipeRequest>>,
    ) -> Result<Response<Self::PipeStream>, Status> {
        self.service.answer(Err(Failure::internal(
            "internal error: the Pipe has bypassed the node's admission",
        )))
    }
}
