//! The value of a strong register includes a table of the IDs of recently applied requests. This module sends that table as a
//! difference from a table that was sent earlier on the same connection (see [`RequestIdEncoder`]).
//!
//! The table is taken out of a message before the message is queued, and is encoded only when the connection takes the message from
//! the queue. A message that the queue drops therefore never becomes the base of a difference.

use hansa_consistency::message::{DetachedRequestIds, RequestIdEncoder};
use hansa_proto::v1::PeerEnvelopeWithRequestIds;
use hansa_proto::v1::peer_frame::Body;
use prometheus_client::metrics::counter::Counter;

use super::outbox::Parcel;

/// The request IDs of a queued message.
#[derive(Debug)]
pub(super) struct QueuedRequestIds {
    pub(super) ids: DetachedRequestIds,
    /// The `hansa_residency_sent_bytes_total` counters of the message's keyspaces. The size of the encoded IDs is added to them.
    pub(super) crossings: Vec<Counter>,
}

/// Encodes the request IDs of a queued message (a *parcel*) with the connection's `encoder`, and adds them to its frame. A parcel without
/// request IDs is returned unchanged.
pub(super) fn encode_request_ids(encoder: &mut RequestIdEncoder, mut parcel: Parcel) -> Parcel {
    let Some(queued) = parcel.request_ids.take() else {
        return parcel;
    };
    let Some(Body::Envelope(envelope)) = parcel.frame.body else {
        return parcel;
    };
    let difference = encoder.encode(queued.ids);
    for counter in queued.crossings {
        counter.inc_by(difference.len() as u64);
    }
    let body = PeerEnvelopeWithRequestIds {
        envelope: Some(envelope),
        difference,
    };
    Parcel::of(parcel.kind, Body::EnvelopeWithRequestIds(body))
}
