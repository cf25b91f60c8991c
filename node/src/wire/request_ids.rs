//! The node and the attempt that a request ID encodes.
//!
//! A request ID contains a clock value that a node has sent to the client. The low bits of that value identify the node, which is the ID's
//! *issuer*. A client may resend an HTTP or unary gRPC write without an attempt number. Such a write is treated as a possible retry of an
//! attempt on the issuer (`service/request/repeated.rs`).

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::limits::NODES_MAX;

/// The attempt number that the node fills in if a request has none, and may or may not be a retry.
pub(crate) const UNKNOWN_ATTEMPT: u32 = u32::MAX;

/// The low bits of a clock value that identify the node that sent it to a client. This leaves 64 values per
/// millisecond.
const NODE_BITS: u32 = 10;
const _: () = assert!(NODES_MAX <= 1 << NODE_BITS);

/// The clock value to send to clients: a slightly later value whose low bits are this node's number.
pub(crate) fn hlc_for_client(hlc: Hlc, node: NodeId) -> Hlc {
    let next = (hlc.0 >> NODE_BITS).saturating_add(1);
    Hlc(next << NODE_BITS | u64::from(node.0))
}

/// The node that sent this clock value to the client.
pub(crate) fn issuer_of(issued_hlc: u64) -> NodeId {
    NodeId((issued_hlc & ((1 << NODE_BITS) - 1)) as u16)
}

/// Rejects a request ID that lacks a required field.
pub(crate) fn check_complete(id: &v1::RequestId) -> Result<(), Failure> {
    let fields = [
        ("options.request_id.session", id.session),
        ("options.request_id.seq", id.seq.into()),
        ("options.request_id.issued_hlc", id.issued_hlc),
    ];
    match fields.into_iter().find(|(_, value)| *value == 0) {
        Some((field, _)) => Err(Failure::invalid(
            field,
            "the value is required and must not be 0",
        )),
        None => Ok(()),
    }
}

/// Whether the attempt number comes from the client.
pub(crate) fn has_attempt_number(id: &v1::RequestId) -> bool {
    id.attempt != UNKNOWN_ATTEMPT
}

/// Whether an ID was issued after a given time, by the clock of the issuing node. `since` is that time plus the maximum clock skew, which
/// is the form in which [`DefaultLevels::since`](crate::defaults::DefaultLevels::since) returns it. The same skew is therefore added to the
/// ID's time before the two are compared.
pub(crate) fn is_after(id: &v1::RequestId, since: Hlc) -> bool {
    Hlc(id.issued_hlc).plus_ms(CLOCKS_APART_MAX_MS + 1) > since
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_value_for_clients_names_its_node_and_is_ahead_of_the_clock() {
        for hlc in [0, 1, 1023, 1024, (7 << 16) + 65_535] {
            for node in [0, 1, 1023] {
                let sent = hlc_for_client(Hlc(hlc), NodeId(node));
                assert!(sent > Hlc(hlc) && sent.0 <= hlc + 2048, "{hlc} {node}");
                assert_eq!(issuer_of(sent.0), NodeId(node));
            }
        }
    }
}
