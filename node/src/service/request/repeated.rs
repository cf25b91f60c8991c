//! Routes retries that are not marked as retries.
//!
//! A client that gets no reply to an HTTP or unary gRPC write resends the identical request, so its request ID has no
//! attempt number and no node. Below level `strong`, only the node that received the first attempt can recognize the
//! duplicate. Such an ID therefore belongs to the node that issued its clock value, whose lowest bits hold that node's
//! number. Every other node forwards the write to that node.
//!
//! On a `Pipe`, an ID without an attempt number is a first attempt, because clients there take clock values from
//! several nodes.

use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use crate::service::Edge;
use crate::wire::request_ids::{UNSAID, teller};

/// The options of a request.
pub(crate) fn options(body: &mut Body) -> &mut Option<v1::RequestOptions> {
    match body {
        Body::Get(request) => &mut request.options,
        Body::Put(request) => &mut request.options,
        Body::Delete(request) => &mut request.options,
        Body::CompareAndSet(request) => &mut request.options,
        Body::Update(request) => &mut request.options,
        Body::Atomic(request) => &mut request.options,
        Body::Scan(request) => &mut request.options,
        Body::BatchGet(request) => &mut request.options,
        Body::Members(request) => &mut request.options,
        Body::Changes(request) => &mut request.options,
        Body::Pull(request) => &mut request.options,
        Body::Ack(request) => &mut request.options,
        Body::Consumers(request) => &mut request.options,
        Body::Overlap(request) => &mut request.options,
    }
}

impl Edge {
    /// Adds to the request id of a call that came by itself where it belongs, unless it says so.
    pub(super) fn assign_first_node(&self, options: &mut Option<v1::RequestOptions>) {
        let Some(options) = options else {
            return;
        };
        let id = options.request_id.as_mut();
        let Some(id) = id.filter(|id| id.attempt == 0) else {
            return;
        };
        let teller = teller(id.issued_hlc);
        let known = usize::from(teller.0) < self.names().nodes().len();
        let node = if known { teller } else { self.node };
        id.attempt = UNSAID;
        id.first_node = self.names().node_name(node).to_owned();
        // That of the options, or the default then as now: see `same_default`.
        id.first_level = options.level;
    }
}
