//! Writes that may be repeated without saying so.
//!
//! Who did not hear what became of a call over HTTP, or of a unary one, sends the same text again: its request id names no
//! attempt and no node. Below strong only the node that took the first attempt knows it again. So such an id belongs to the node
//! that told the clock value in it, which stands in that value's lowest bits, and every other node hands the write there.
//!
//! On a `Pipe` an id that names no attempt is a first one, since clients there take their clock values from several nodes.

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use super::Edge;
use crate::limits::NODES_MAX;

/// The attempt of a request id that named none.
const UNSAID: u32 = u32::MAX;

/// Lowest bits of a clock value that name the node which told it to a client. 64 values are left for each millisecond.
const NODE_BITS: u32 = 10;

const _: () = assert!(NODES_MAX <= 1 << NODE_BITS);

/// A clock value as this node tells it to clients: the next one that names the node.
pub(super) fn told(hlc: Hlc, node: NodeId) -> Hlc {
    let next = (hlc.0 >> NODE_BITS).saturating_add(1);
    Hlc(next << NODE_BITS | u64::from(node.0))
}

/// Who told it.
fn teller(issued_hlc: u64) -> NodeId {
    NodeId((issued_hlc & ((1 << NODE_BITS) - 1)) as u16)
}

/// Whether a request id named its attempt, or came over a `Pipe`.
pub(super) fn is_said(id: &v1::RequestId) -> bool {
    id.attempt != UNSAID
}

/// The options of a request.
pub(super) fn options(body: &mut Body) -> &mut Option<v1::RequestOptions> {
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
    pub(super) fn place(&self, options: &mut Option<v1::RequestOptions>) {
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

/// Whether an id was issued after a moment, by the clock of the node that it names. `since` is that moment as
/// [`DefaultLevels::since`](crate::defaults::DefaultLevels::since) has it, behind the clocks of all nodes.
pub(super) fn is_after(id: &v1::RequestId, since: Hlc) -> bool {
    Hlc(id.issued_hlc).plus_ms(CLOCKS_APART_MAX_MS + 1) > since
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_told_clock_value_names_its_node_and_never_lies_behind_the_clock() {
        for hlc in [0, 1, 1023, 1024, (7 << 16) + 65_535] {
            for node in [0, 1, 1023] {
                let told = told(Hlc(hlc), NodeId(node));
                assert!(told > Hlc(hlc) && told.0 <= hlc + 2048, "{hlc} {node}");
                assert_eq!(teller(told.0), NodeId(node));
            }
        }
    }
}
