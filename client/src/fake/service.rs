//! The gRPC services of a fake node.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::admin_server::{Admin, AdminServer};
use hansa_proto::v1::kv_server::{Kv, KvServer};
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as Request;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Response, Status, Streaming};

use crate::consistency::Consistency;
use crate::error::Applied;

use super::data::{check_request_id, or_default};
use super::{ClusterState, Fault, Seen, lock};

const CLUSTER: &str = "fake";

#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) node: String,
    pub(super) region: String,
    pub(super) faults: Arc<Mutex<VecDeque<Fault>>>,
    pub(super) shared: Arc<ClusterState>,
}

type Outbox = mpsc::Sender<Result<v1::PipeReply, Status>>;

impl Service {
    pub(super) async fn serve(self, listener: TcpListener) {
        // The server stops with its runtime. A listener error also stops it, and the test then sees
        // a node that does not respond.
        let _ = tonic::transport::Server::builder()
            .add_service(KvServer::new(self.clone()))
            .add_service(AdminServer::new(self))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)))
            .await;
    }

    fn version(&self) -> String {
        let version = lock(&self.shared.options).version.clone();
        version.unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned())
    }

    fn hello(&self) -> Reply {
        let version = self.version();
        let server_hlc = self.shared.first_hlc + lock(&self.shared.data).version;
        let options = lock(&self.shared.options);
        Reply::Hello(v1::Hello {
            homes: options.homes.clone(),
            cluster_id: options.cluster_id.unwrap_or(CLUSTER).to_owned(),
            predecessors: options.predecessors.clone(),
            node: self.node.clone(),
            region: self.region.clone(),
            epoch: options.topology.as_ref().map_or(1, |it| it.epoch),
            server_hlc: server_hlc + (options.handshake_ahead_ms << 16),
            version,
            in_flight_max: 1024,
            waiting_max: 4096,
            supports_cancel: true,
            supports_keep_ttl: true,
            time_lead_ms: 0,
        })
    }

    fn accepts(&self, authorization: &str) -> bool {
        let token = lock(&self.shared.options).token.clone();
        token.is_none_or(|it| authorization == format!("Bearer {it}"))
    }

    /// The fault for the next request on a stream with this `authorization` header.
    fn next_fault(&self, authorization: &str) -> Option<Fault> {
        if !self.accepts(authorization) {
            return Some(Fault::Refuse {
                reason: "UNAUTHENTICATED",
                code: 16,
                applied: Applied::No,
                retry_after_ms: 0,
            });
        }
        lock(&self.faults).pop_front()
    }

    /// Serves requests in order. Only `Delay` and `Silence` let later requests overtake.
    async fn serve_pipe(
        self,
        mut requests: Streaming<v1::PipeRequest>,
        authorization: String,
        outbox: Outbox,
    ) {
        if send(&outbox, 0, self.hello()).await.is_err() {
            return;
        }
        let mut unanswered: HashMap<u64, Arc<()>> = HashMap::new();
        while let Ok(Some(request)) = requests.message().await {
            let id = request.id;
            if request.cancel {
                unanswered.remove(&id);
            } else if request.ping && send(&outbox, id, self.hello()).await.is_err() {
                return;
            }
            let Some(body) = request.body else { continue };
            let fault = self.next_fault(&authorization);
            self.record(&body);
            let reply = match &fault {
                Some(Fault::BreakBefore) => None,
                Some(Fault::Refuse {
                    reason,
                    code,
                    applied,
                    retry_after_ms,
                }) => Some(Reply::Error(v1::Error {
                    code: *code,
                    reason: (*reason).to_owned(),
                    applied: claim(*applied).into(),
                    message: "error injected by the test".to_owned(),
                    retry_after_ms: *retry_after_ms,
                    ..v1::Error::default()
                })),
                _ => Some(self.answer(&body)),
            };
            match (fault, reply) {
                (Some(Fault::BreakBefore | Fault::BreakAfter), _) | (_, None) => {
                    let _ = outbox
                        .send(Err(Status::unavailable("stream broken by the test")))
                        .await;
                    return;
                }
                (Some(Fault::Silence), _) => {
                    unanswered.insert(id, Arc::clone(&self.shared.unanswered));
                }
                (Some(Fault::Delay(time)), Some(reply)) => {
                    let outbox = outbox.clone();
                    tokio::spawn(async move {
                        tokio::time::sleep(time).await;
                        let _ = send(&outbox, id, reply).await;
                    });
                }
                (_, Some(reply)) => {
                    if send(&outbox, id, reply).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn record(&self, body: &Request) {
        #[cfg(test)]
        if let Request::Transact(request) = body {
            lock(&self.shared.function_runs).extend(request.function);
        }
        let options = options(body);
        let level = match options.level() {
            v1::Level::Eventual => Consistency::Eventual,
            v1::Level::Session => Consistency::Session,
            v1::Level::Strong => Consistency::Strong,
            v1::Level::Regional => Consistency::REGIONAL,
            _ => Consistency::KeyspaceDefault,
        };
        let id = options.request_id.as_ref();
        lock(&self.shared.seen).push(Seen {
            node: self.node.clone(),
            command: command(body),
            level,
            token: options.session_token.clone(),
            request_id: id.map(|id| (id.session, id.seq, id.attempt)),
            issued_hlc: id.map_or(0, |id| id.issued_hlc),
            first_node: id.map(|id| id.first_node.clone()).unwrap_or_default(),
            deadline_ms: options.deadline_ms,
        });
    }

    fn answer(&self, body: &Request) -> Reply {
        let options = options(body);
        if lock(&self.shared.options).knows_no_request {
            return Reply::Error(v1::Error {
                field: "body".to_owned(),
                ..v1::Error::default()
            });
        }
        if !options.fields.is_empty() {
            return Reply::Error(v1::Error {
                code: 12,
                reason: "NOT_SERVED".to_owned(),
                applied: v1::Applied::No.into(),
                message: "the fake cluster does not support `fields`: test with a real node"
                    .to_owned(),
                ..v1::Error::default()
            });
        }
        // The fake can answer at any level immediately, so it always meets the first preference.
        let granted = options.wishes.first();
        let is_regional = lock(&self.shared.options).is_regional;
        let level = match (body, granted.map_or(options.level(), v1::Wish::level)) {
            // A change stream has its own levels.
            (Request::Changes(_), v1::Level::Unspecified) => v1::Level::Eventual,
            (_, v1::Level::Unspecified) if is_regional => v1::Level::Regional,
            (_, level) => or_default(level),
        };
        let is_away = !options.home_region.is_empty() && options.home_region != self.region;
        if level == v1::Level::Regional && is_away {
            return Reply::Error(v1::Error {
                code: 14,
                reason: "NOT_HERE".to_owned(),
                applied: v1::Applied::No.into(),
                field: "options.home_region".to_owned(),
                ..v1::Error::default()
            });
        }
        let strong = level == v1::Level::Strong;
        let path = match strong {
            true => v1::Path::Proven,
            false => v1::Path::Unspecified,
        };
        let header = |version: u64| v1::ReplyHeader {
            level: level.into(),
            session_token: Bytes::copy_from_slice(&version.to_be_bytes()),
            receipt: Some(v1::Receipt {
                staleness_ms: Some(if strong { 0 } else { 7 }),
                served_by: self.node.clone(),
                served_in: self.region.clone(),
                replicas: vec![self.node.clone()],
                regions: vec![self.region.clone()],
                durable_regions: vec![self.region.clone()],
                wan_round_trips: u32::from(strong),
                absorbed: false,
                merged: false,
                forwarded_to: String::new(),
                path: path.into(),
                wish: granted.map(|_| 0),
                missed_wishes: Vec::new(),
                projection: None,
            }),
            server_hlc: self.shared.first_hlc + version,
            epoch: 1,
            fence: 0,
        };
        if let Request::Changes(request) = body
            && lock(&self.shared.options).serves_changes
        {
            let is_behind = lock(&self.shared.options)
                .behind
                .contains(&self.node.as_str());
            return empty_page(request, header(0), is_behind);
        }
        let nodes = &self.shared.nodes;
        let server_hlc = self.shared.first_hlc + lock(&self.shared.data).version;
        if let Some(id) = &options.request_id
            && lock(&self.shared.options).handshake_ahead_ms > 0
            && id.issued_hlc > server_hlc
        {
            return Reply::Error(v1::Error {
                code: 3,
                reason: "INVALID".to_owned(),
                applied: v1::Applied::No.into(),
                message: "the request ID is from the future".to_owned(),
                server_hlc,
                ..v1::Error::default()
            });
        }
        let checked = match &options.request_id {
            Some(id) => check_request_id(id, nodes, &self.node, level),
            None => Ok(()),
        };
        let answer = checked.and_then(|()| lock(&self.shared.data).answer(body, &options, &header));
        answer.unwrap_or_else(|refused| Reply::Error(refused.into_error()))
    }
}

/// A page without changes, whose cursor is the request's cursor plus one.
fn empty_page(request: &v1::ChangesRequest, mut header: v1::ReplyHeader, is_behind: bool) -> Reply {
    let mut waits_for = Vec::new();
    if is_behind && header.level() == v1::Level::Stable {
        waits_for.push("peer".to_owned());
    } else if is_behind {
        header.receipt.get_or_insert_default().staleness_ms = Some(9000);
    }
    let pages: u64 = match &request.from {
        Some(v1::changes_request::From::Cursor(cursor)) => cursor.parse().unwrap_or(0),
        _ => 0,
    };
    Reply::Changes(v1::ChangesReply {
        header: Some(header),
        cursor: (pages + 1).to_string(),
        waits_for,
        ..v1::ChangesReply::default()
    })
}

fn authorization<T>(request: &tonic::Request<T>) -> &str {
    let header = request.metadata().get("authorization");
    header.and_then(|it| it.to_str().ok()).unwrap_or_default()
}

async fn send(outbox: &Outbox, id: u64, body: Reply) -> Result<(), ()> {
    let body = Some(body);
    let sent = outbox.send(Ok(v1::PipeReply { id, body })).await;
    sent.map_err(|_| ())
}

fn claim(applied: Applied) -> v1::Applied {
    match applied {
        Applied::No => v1::Applied::No,
        Applied::Maybe => v1::Applied::Maybe,
    }
}

fn options(body: &Request) -> v1::RequestOptions {
    let options = match body {
        Request::Get(request) => &request.options,
        Request::Put(request) => &request.options,
        Request::Delete(request) => &request.options,
        Request::Touch(request) => &request.options,
        Request::Clear(request) => &request.options,
        Request::CompareAndSet(request) => &request.options,
        Request::Update(request) => &request.options,
        Request::Atomic(request) => &request.options,
        Request::Transact(request) => &request.options,
        Request::Scan(request) => &request.options,
        Request::QueryIndex(request) => &request.options,
        Request::Indexes(request) => &request.options,
        Request::BatchGet(request) => &request.options,
        Request::BatchWrite(request) => &request.options,
        Request::Members(request) => &request.options,
        Request::Changes(request) => &request.options,
        Request::Pull(request) => &request.options,
        Request::Ack(request) => &request.options,
        Request::Consumers(request) => &request.options,
        Request::Overlap(request) => &request.options,
    };
    options.clone().unwrap_or_default()
}

fn command(body: &Request) -> &'static str {
    match body {
        Request::Get(_) => "get",
        Request::Put(_) => "put",
        Request::Delete(_) => "delete",
        Request::Touch(_) => "touch",
        Request::Clear(_) => "clear",
        Request::CompareAndSet(_) => "compare_and_set",
        Request::Update(_) => "update",
        Request::Atomic(_) => "atomic",
        Request::Transact(_) => "transact",
        Request::Scan(_) => "scan",
        Request::QueryIndex(_) => "query_index",
        Request::Indexes(_) => "indexes",
        Request::BatchGet(_) => "batch_get",
        Request::BatchWrite(_) => "batch_write",
        Request::Members(_) => "members",
        Request::Changes(_) => "changes",
        Request::Pull(_) => "pull",
        Request::Ack(_) => "ack",
        Request::Consumers(_) => "consumers",
        Request::Overlap(_) => "overlap",
    }
}

macro_rules! kv {
    ($($method:ident: $request:ident -> $reply:ident),* $(,)?) => {
        #[tonic::async_trait]
        impl Kv for Service {
            type PipeStream =
                Pin<Box<dyn Stream<Item = Result<v1::PipeReply, Status>> + Send + 'static>>;

            async fn pipe(
                &self,
                request: tonic::Request<Streaming<v1::PipeRequest>>,
            ) -> Result<Response<Self::PipeStream>, Status> {
                let (outbox, replies) = mpsc::channel(64);
                let header = authorization(&request).to_owned();
                tokio::spawn(self.clone().serve_pipe(request.into_inner(), header, outbox));
                Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
            }

            $(async fn $method(
                &self,
                _: tonic::Request<v1::$request>,
            ) -> Result<Response<v1::$reply>, Status> {
                Err(Status::unimplemented("the fake cluster serves only Kv.Pipe"))
            })*
        }
    };
}

kv! {
    get: GetRequest -> GetReply,
    put: PutRequest -> PutReply,
    delete: DeleteRequest -> DeleteReply,
    touch: TouchRequest -> TouchReply,
    clear: ClearRequest -> ClearReply,
    compare_and_set: CompareAndSetRequest -> CompareAndSetReply,
    update: UpdateRequest -> UpdateReply,
    atomic: AtomicRequest -> AtomicReply,
    transact: TransactRequest -> TransactReply,
    scan: ScanRequest -> ScanReply,
    query_index: QueryIndexRequest -> QueryIndexReply,
    indexes: IndexesRequest -> IndexesReply,
    batch_get: BatchGetRequest -> BatchGetReply,
    batch_write: BatchWriteRequest -> BatchWriteReply,
    members: MembersRequest -> MembersReply,
    changes: ChangesRequest -> ChangesReply,
    pull: PullRequest -> PullReply,
    ack: AckRequest -> AckReply,
    consumers: ConsumersRequest -> ConsumersReply,
    overlap: OverlapRequest -> OverlapReply,
}

#[tonic::async_trait]
impl Admin for Service {
    async fn status(
        &self,
        request: tonic::Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        if !self.accepts(authorization(&request)) {
            return Err(Status::unauthenticated("the token is not accepted"));
        }
        Ok(Response::new(v1::StatusReply {
            cluster_id: CLUSTER.to_owned(),
            node: self.node.clone(),
            region: self.region.clone(),
            epoch: 1,
            version: self.version(),
            standing: v1::Standing::Voting.into(),
            levels: ["eventual", "session", "strong"].map(str::to_owned).into(),
            incarnation: 1,
            start: 1,
            server_hlc: self.shared.first_hlc,
            ..v1::StatusReply::default()
        }))
    }

    async fn topology(
        &self,
        _: tonic::Request<v1::TopologyRequest>,
    ) -> Result<Response<v1::TopologyReply>, Status> {
        let topology = lock(&self.shared.options).topology.clone();
        Ok(Response::new(topology.unwrap_or_else(|| {
            v1::TopologyReply {
                cluster_id: CLUSTER.to_owned(),
                epoch: 1,
                ..v1::TopologyReply::default()
            }
        })))
    }

    async fn metrics(
        &self,
        _: tonic::Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        Ok(Response::new(v1::MetricsReply::default()))
    }

    async fn digest(
        &self,
        _: tonic::Request<v1::DigestRequest>,
    ) -> Result<Response<v1::DigestReply>, Status> {
        Ok(Response::new(v1::DigestReply::default()))
    }

    /// The nodes share their data, so writes never conflict.
    async fn conflicts(
        &self,
        _: tonic::Request<v1::ConflictsRequest>,
    ) -> Result<Response<v1::ConflictsReply>, Status> {
        Ok(Response::new(v1::ConflictsReply::default()))
    }

    async fn set_link(
        &self,
        request: tonic::Request<v1::SetLinkRequest>,
    ) -> Result<Response<v1::SetLinkReply>, Status> {
        let request = request.into_inner();
        let cut = request.state() == v1::LinkState::Cut;
        lock(&self.shared.links).push((request.region, cut));
        Ok(Response::new(v1::SetLinkReply { links: 4 }))
    }

    async fn repair(
        &self,
        _: tonic::Request<v1::RepairRequest>,
    ) -> Result<Response<v1::RepairReply>, Status> {
        Ok(Response::new(v1::RepairReply {
            node: self.node.clone(),
            ..v1::RepairReply::default()
        }))
    }

    async fn evict_region(
        &self,
        _: tonic::Request<v1::EvictRegionRequest>,
    ) -> Result<Response<v1::EvictRegionReply>, Status> {
        Ok(Response::new(v1::EvictRegionReply {}))
    }

    async fn set_default_level(
        &self,
        _: tonic::Request<v1::SetDefaultLevelRequest>,
    ) -> Result<Response<v1::SetDefaultLevelReply>, Status> {
        Ok(Response::new(v1::SetDefaultLevelReply { version: 1 }))
    }

    async fn drain(
        &self,
        _: tonic::Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        Ok(Response::new(v1::DrainReply::default()))
    }

    async fn hot_keys(
        &self,
        _: tonic::Request<v1::HotKeysRequest>,
    ) -> Result<Response<v1::HotKeysReply>, Status> {
        Ok(Response::new(v1::HotKeysReply::default()))
    }

    type ReadShardStream = tokio_stream::Empty<Result<v1::ShardPage, Status>>;

    async fn read_shard(
        &self,
        _: tonic::Request<v1::ReadShardRequest>,
    ) -> Result<Response<Self::ReadShardStream>, Status> {
        Ok(Response::new(tokio_stream::empty()))
    }

    async fn merge_page(
        &self,
        _: tonic::Request<v1::MergePageRequest>,
    ) -> Result<Response<v1::MergePageReply>, Status> {
        Ok(Response::new(v1::MergePageReply::default()))
    }
}
