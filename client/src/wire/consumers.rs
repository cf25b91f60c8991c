//! Decodes replies about named consumers.

use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body;
use tokio::time::Instant;

use super::{CallSummary, changes, fields, receipt};
use crate::reply::{Delivery, Handle};

/// The reply to a pull.
pub(crate) struct Pulled {
    /// The name of the node that replied.
    pub(crate) node: String,
    pub(crate) deliveries: Vec<Delivery>,
    /// The consumer's generation, or 0 if the node did not report it.
    pub(crate) generation: u64,
}

pub(crate) fn pulled(body: Body, about: CallSummary) -> Option<Pulled> {
    let Body::Pull(reply) = body else {
        return None;
    };
    let projection = fields::projection(reply.header.as_ref());
    let node = receipt(reply.header, about)?.served_by;
    let delivery = |it: v1::Delivery| {
        Some(Delivery {
            // The caller knows the timeout, and adds it to the deadline.
            handle: Handle::new(it.handle, node.clone(), Instant::now()),
            attempt: it.attempt,
            alone: it.alone,
            change: changes::change(it.change?)?,
            projection: projection.clone(),
        })
    };
    let deliveries = reply.deliveries.into_iter().map(delivery);
    let deliveries = deliveries.collect::<Option<_>>()?;
    Some(Pulled {
        node,
        deliveries,
        generation: reply.generation,
    })
}

pub(crate) fn acknowledged(body: Body, _: CallSummary) -> Option<v1::AckReply> {
    match body {
        Body::Ack(reply) => Some(reply),
        _ => None,
    }
}

pub(crate) fn listed(body: Body, _: CallSummary) -> Option<Vec<v1::ConsumerStatus>> {
    match body {
        Body::Consumers(reply) => Some(reply.consumers),
        _ => None,
    }
}
