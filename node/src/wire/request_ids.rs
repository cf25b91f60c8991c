//! The node and the attempt that a request ID encodes.

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::limits::NODES_MAX;

/// The attempt of a request id that named none.
pub(crate) const UNSAID: u32 = u32::MAX;

/// Lowest bits of a clock value that name the node which told it to a client. 64 values are left for each millisecond.
const NODE_BITS: u32 = 10;
const _: () = assert!(NODES_MAX <= 1 << NODE_BITS);

/// A clock value as this node tells it to clients: the next one that names the node.
pub(crate) fn told(hlc: Hlc, node: NodeId) -> Hlc {
    let next = (hlc.0 >> NODE_BITS).saturating_add(1);
    Hlc(next << NODE_BITS | u64::from(node.0))
}

/// Who told it.
pub(crate) fn teller(issued_hlc: u64) -> NodeId {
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

/// Whether a request id named its attempt, or came over a `Pipe`.
pub(crate) fn is_said(id: &v1::RequestId) -> bool {
    id.attempt != UNSAID
}

/// Whether an id was issued after a moment, by the clock of the node that it names. `since` is that moment as
/// [`DefaultLevels::since`](crate::defaults::DefaultLevels::since) has it, behind the clocks of all nodes.
pub(crate) fn is_after(id: &v1::RequestId, since: Hlc) -> bool {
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
