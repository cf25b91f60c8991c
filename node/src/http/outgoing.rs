//! Keeps a response charged to the memory budget until it has been written to the socket or dropped. gRPC uses this too.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::access::Credentials;
use crate::driver::{Budget, BudgetPart, Charge, Holder, RequestMemory, Transfer, Transfers};
use crate::service::Service;

/// Charges each chunk of a response to `holder`. The request's own `memory` is kept until the first chunk has been encoded.
pub(crate) fn charge_response(
    response: Response,
    service: &Service,
    shown: &Credentials,
    holder: Holder,
    memory: Option<Arc<RequestMemory>>,
) -> Response {
    response.map(|body| {
        Body::new(ChargedBody {
            body,
            budget: Arc::clone(service.budget()),
            holder,
            transfers: Arc::clone(&shown.transfers),
            memory,
        })
    })
}

struct ChargedBody {
    body: Body,
    budget: Arc<Budget>,
    holder: Holder,
    transfers: Arc<Transfers>,
    memory: Option<Arc<RequestMemory>>,
}

/// The server drops a chunk once it has written it.
struct ChargedChunk {
    bytes: Bytes,
    _charge: Charge,
    _transfer: Transfer,
}

impl AsRef<[u8]> for ChargedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let next = ready!(Pin::new(&mut this.body).poll_frame(context));
        let charge = |bytes: Bytes| {
            Bytes::from_owner(ChargedChunk {
                _charge: this
                    .budget
                    .force(BudgetPart::Replies, this.holder, bytes.len()),
                _transfer: this.transfers.begin(&this.budget),
                bytes,
            })
        };
        let next = next.map(|frame| frame.map(|frame| frame.map_data(charge)));
        drop(this.memory.take());
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
