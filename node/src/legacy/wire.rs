//! The released conversions of messages between nodes.

use hansa_consistency::message::Envelope;
use hansa_proto::v1;

use crate::wire::{WireError, decode_envelope, encode_envelope};

pub fn envelope_to_wire(envelope: Envelope) -> v1::Envelope {
    encode_envelope(envelope.into())
}

pub fn envelope_from_wire(envelope: v1::Envelope) -> Result<Envelope, WireError> {
    let decoded = decode_envelope(envelope)?;
    decoded
        .try_into()
        .map_err(|()| WireError { what: "message" })
}
