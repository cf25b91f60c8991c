//! Issues request IDs to HTTP clients, and routes retries that are not marked as retries.
//!
//! A client that gets no reply to an HTTP or unary gRPC write resends the identical request, so its request ID has no attempt number and
//! no node. Below level `strong`, only the node that received the first attempt can recognize the duplicate. Every ID contains a clock
//! value that a node gave to the client, and the lowest bits of that value identify the node. That node is treated as the receiver of the
//! first attempt, and every other node forwards the write to it.
//!
//! On a `Pipe` (a client's request stream), a retry needs an attempt number if it goes to another node. Clients that use Pipes take clock
//! values from several nodes, so the value does not show which node received the write. An ID without a number can still repeat an attempt
//! on this node, unless the Pipe's metadata rules that out, or the request commits a transaction function.

use hansa_consistency::clock::Hlc;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use crate::failure::Failure;
use crate::service::Service;
use crate::wire::request_ids::{UNKNOWN_ATTEMPT, check_complete, issuer_of};

/// Whether the request commits a run of a transaction function. Recording its failure would keep it from reserving rows for the next run.
pub(super) fn is_function_run(body: &Body) -> bool {
    matches!(body, Body::Transact(request) if request.function.is_some())
}

/// The options of a request.
pub(crate) fn options(body: &mut Body) -> &mut Option<v1::RequestOptions> {
    match body {
        Body::Get(request) => &mut request.options,
        Body::Put(request) => &mut request.options,
        Body::Delete(request) => &mut request.options,
        Body::Touch(request) => &mut request.options,
        Body::Clear(request) => &mut request.options,
        Body::CompareAndSet(request) => &mut request.options,
        Body::Update(request) => &mut request.options,
        Body::Atomic(request) => &mut request.options,
        Body::Transact(request) => &mut request.options,
        Body::Scan(request) => &mut request.options,
        Body::BatchGet(request) => &mut request.options,
        Body::BatchWrite(request) => &mut request.options,
        Body::Members(request) => &mut request.options,
        Body::QueryIndex(request) => &mut request.options,
        Body::Indexes(request) => &mut request.options,
        Body::Changes(request) => &mut request.options,
        Body::Pull(request) => &mut request.options,
        Body::Ack(request) => &mut request.options,
        Body::Consumers(request) => &mut request.options,
        Body::Overlap(request) => &mut request.options,
    }
}

impl Service {
    /// Serves `POST /v1/kv/request_id`: returns an ID for one write.
    ///
    /// Each ID has a new session number, so it is independent of the sequence numbers of concurrent writes. Its clock value is current
    /// and identifies this node. The write therefore needs no other node, and no deduplication record from before a restart.
    ///
    /// The call requires no permission: it reveals only the node's clock, which every error reports too.
    pub(crate) fn new_request_id(&self) -> Result<v1::RequestId, Failure> {
        self.check_accepts_clients()?;
        self.check_not_witness(&self.names())?;
        self.check_joined()?;
        Ok(v1::RequestId {
            session: rand::random::<u64>().max(1),
            seq: 1,
            issued_hlc: self.hlc().0,
            ..v1::RequestId::default()
        })
    }

    /// Tells a client to correct its request ID, if the failure is caused by a clock value that is far ahead of this node's.
    pub(super) fn blame_request_id(
        &self,
        failure: Failure,
        options: Option<&v1::RequestOptions>,
    ) -> Failure {
        match options.and_then(|it| it.request_id.as_ref()) {
            Some(id) => failure.blame_client_if_ahead(Hlc(id.issued_hlc), self.hlc()),
            None => failure,
        }
    }

    /// Marks a strong or regional write without an attempt number as a possible retry of an attempt on this node. If it runs as a
    /// transaction, a failed condition is then recorded, so that another copy cannot be applied.
    pub(super) fn assume_local_retry(
        &self,
        options: &mut Option<v1::RequestOptions>,
        level: v1::Level,
    ) {
        let id = options.as_mut().and_then(|it| it.request_id.as_mut());
        if let Some(id) = id.filter(|it| it.attempt == 0) {
            id.attempt = UNKNOWN_ATTEMPT;
            id.first_node = self.names().node_name(self.node).to_owned();
            id.set_first_level(level);
        }
    }

    /// Validates the request ID of a unary or HTTP call. If the ID has no attempt number, assigns it to the node that issued it.
    pub(super) fn assign_first_node(
        &self,
        options: &mut Option<v1::RequestOptions>,
        is_strong: bool,
    ) -> Result<(), Failure> {
        let Some(v1::RequestOptions {
            request_id: Some(id),
            level,
            ..
        }) = options
        else {
            return Ok(());
        };
        check_complete(id)?;
        // Reject a value that is far too small to be a clock value, such as a counter or a Unix time. It would look like a very old ID,
        // whose outcome is unknown.
        if id.issued_hlc < Hlc::from_ms(self.driver.now().wall_ms / 2).0 {
            return Err(not_issued("the value is not a server clock value"));
        }
        if id.attempt > 0 {
            return Ok(());
        }
        let names = self.names();
        let node = match issuer_of(id.issued_hlc) {
            issuer if usize::from(issuer.0) < names.nodes().len() => issuer,
            // The issuer is unknown, but any node can deduplicate a strong write, because the row itself records its request ID.
            _ if is_strong => self.node,
            // Reject other writes. The issuer may be a new node that this node does not know yet, and that has already applied the write.
            // It cannot be a removed node, because the topology keeps the numbers of removed nodes.
            _ => {
                return Err(not_issued(
                    "the value was not issued by a node that this node knows; if this is a retry, send it to the node \
                     that issued the ID",
                ));
            }
        };
        id.attempt = UNKNOWN_ATTEMPT;
        id.first_node = names.node_name(node).to_owned();
        // Record the requested level as that of the first attempt. If it is unspecified, `check_default_unchanged` verifies that the
        // default level has not changed since.
        id.first_level = *level;
        Ok(())
    }
}

fn not_issued(problem: &str) -> Failure {
    let message = format!(
        "{problem}. For a new write, copy `server_hlc` from a reply without rounding it, or get an ID from POST /v1/kv/request_id"
    );
    Failure::invalid("options.request_id.issued_hlc", message)
}
