//! The two ends of a Pipe: it admits and decodes the requests, and encodes the replies.
//!
//! tonic's codec is not used. It would decode a request before any check, and would keep buffers of the size of the largest request and
//! the largest reply for as long as the Pipe is open.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use hansa_proto::v1;
use http_body::Frame;
use prost::Message as _;
use tonic::Status;

use super::gate::Gate;
use super::pipe::{Incoming, Replies};
use super::progress::Progress;
use super::reader::{PREFIX_BYTES, Protobuf, Reader, Start, malformed, prefix};
use super::schema::{Call, keyspace_in};
use crate::access::{Credentials, Principal, Who};
use crate::driver::{Behind, Budget, RequestMemory};
use crate::failure::Failure;
use crate::limits::{MEMORY_WAIT_MAX, MESSAGE_BYTES_MAX, PIPE_CHUNK_BYTES, PIPE_TURN_MAX};
use crate::mutant::{DiskMutant, DiskRules};

/// Serves `Kv.Pipe`.
pub(super) fn open(gate: &Gate, call: Call, mut shown: Credentials, request: Request) -> Response {
    if DiskRules::of_process().broken(DiskMutant::PipeTrusted) {
        shown.who = Who::Node(gate.service.node);
    }
    let (name, value) = hansa_proto::ATTEMPTS_METADATA;
    let numbers_attempts = request.headers().get(name).is_some_and(|it| it == value);
    let (progress, body) = Progress::watch(request);
    let intake = Box::new(Intake {
        gate: gate.clone(),
        call,
        shown: shown.clone(),
        reader: Reader::new(track_backlog(body, gate.service.budget(), &shown)),
        principal: None,
        identified_ago: 0,
        was_rejected: false,
    });
    let requests = stream::unfold(intake, |mut intake| async move {
        let next = intake.next_request().await.transpose()?;
        Some((next, intake))
    });
    let mut replies = Replies::new(Arc::clone(&gate.service), shown, requests.boxed());
    replies.progress = progress;
    replies.numbers_attempts = numbers_attempts;
    let mut response = Response::new(Body::new(EncodedReplies {
        replies,
        last: None,
        has_ended: false,
    }));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Marks the Pipe as behind from each chunk of its body until it waits for the next one.
fn track_backlog(body: Body, budget: &Budget, shown: &Credentials) -> Body {
    let (connection, total) = (
        Arc::clone(&shown.read_ahead),
        Arc::clone(&budget.read_ahead),
    );
    let mut chunks = body.into_data_stream();
    let mut behind: Option<Behind> = None;
    Body::from_stream(stream::poll_fn(move |context| {
        let next = chunks.poll_next_unpin(context);
        let has_chunk = matches!(next, Poll::Ready(Some(Ok(_))));
        if has_chunk != behind.is_some() {
            behind = has_chunk.then(|| connection.fall_behind(&total));
        }
        next.map_err(axum::Error::into_inner)
    }))
}

struct Intake {
    gate: Gate,
    call: Call,
    shown: Credentials,
    reader: Reader,
    /// The caller of a recent request. It decides only whether requests are decoded, and `Service::serve` authorizes each of them.
    principal: Option<Principal>,
    /// The requests since `principal` was identified.
    identified_ago: usize,
    /// Whether the last request was rejected. The next one then does not wait, because the waits of all queued requests would add up.
    was_rejected: bool,
}

impl Intake {
    async fn next_request(&mut self) -> Result<Option<Incoming>, Status> {
        let Some(mut start) = self.reader.next_message().await? else {
            return Ok(None);
        };
        let decode = |message: Bytes| v1::PipeRequest::decode(message).map_err(|_| malformed());
        let schema = self.gate.schema;
        // Pings and cancellations need neither credentials nor memory.
        if start.is_complete() && schema.outline(&start.bytes).command.is_none() {
            return Ok(Some(decode(start.bytes)?.into()));
        }
        let principal = self.identify(&start).await;
        let (service, call) = (&self.gate.service, self.call);
        let encoding = Protobuf { schema, call };
        let patience = match self.was_rejected {
            true => Duration::ZERO,
            false => MEMORY_WAIT_MAX,
        };
        let received = match principal.authenticate() {
            Err(denial) if !start.is_cheap(encoding) => Err(Failure::from(denial)),
            _ => {
                self.reader
                    .receive(
                        &mut start,
                        service,
                        encoding,
                        &self.shown,
                        &principal,
                        patience,
                    )
                    .await?
            }
        };
        self.was_rejected = received.is_err();
        let incoming = match received {
            Ok(charge) => Incoming {
                request: decode(start.bytes)?,
                memory: Ok(Some(RequestMemory::new(charge))),
            },
            Err(mut failure) => {
                let outline = schema.outline(&start.bytes);
                if let Some(command) = outline.command {
                    failure = service.reject_undecoded(
                        &principal,
                        command,
                        keyspace_in(command, outline.request),
                        failure,
                    );
                }
                // Without the ID, only the end of the Pipe can report the error.
                let Some(id) = outline.id else {
                    return Err(service.refusal(failure));
                };
                Incoming {
                    request: v1::PipeRequest {
                        id,
                        ..v1::PipeRequest::default()
                    },
                    memory: Err(failure),
                }
            }
        };
        self.principal = Some(principal);
        Ok(Some(incoming))
    }

    /// Returns the caller. Most small requests reuse the previous result.
    async fn identify(&mut self, start: &Start) -> Principal {
        self.identified_ago += 1;
        let is_fresh =
            start.is_complete() && !self.was_rejected && self.identified_ago < PIPE_TURN_MAX;
        let principal = match self.principal.take() {
            Some(principal) if is_fresh && principal.authenticate().is_ok() => return principal,
            // The previous request has already waited for the access rules.
            Some(principal) if principal.is_unknown() => {
                self.gate.service.identify_now(&self.shown)
            }
            _ => self.gate.service.identify(&self.shown).await,
        };
        self.identified_ago = 0;
        principal
    }
}

/// The body of a Pipe's response.
struct EncodedReplies {
    replies: Replies<BoxStream<'static, Result<Incoming, Status>>>,
    /// The final status, which follows the replies that are already encoded.
    last: Option<Status>,
    has_ended: bool,
}

impl HttpBody for EncodedReplies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (this, mut chunk) = (self.get_mut(), Vec::new());
        while !this.has_ended && this.last.is_none() && chunk.len() < PIPE_CHUNK_BYTES {
            // The replies of a group commit arrive together. Looking for new requests before each of them would take several locks.
            if !chunk.is_empty()
                && let Poll::Ready(Some(reply)) = this.replies.poll_finished(context)
            {
                this.last = encode(&reply, &mut chunk).err();
                continue;
            }
            match this.replies.poll_next_unpin(context) {
                Poll::Pending if chunk.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Some(Ok(reply))) => this.last = encode(&reply, &mut chunk).err(),
                Poll::Ready(Some(Err(status))) => this.last = Some(status),
                Poll::Ready(None) => this.last = Some(Status::ok("")),
            }
        }
        if !chunk.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        this.has_ended = true;
        Poll::Ready(this.last.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        }))
    }
}

fn encode(reply: &v1::PipeReply, chunk: &mut Vec<u8>) -> Result<(), Status> {
    let length = reply.encoded_len();
    if length > MESSAGE_BYTES_MAX {
        return Err(Status::out_of_range(format!(
            "a reply has {length} bytes, but at most {MESSAGE_BYTES_MAX} bytes are allowed"
        )));
    }
    chunk.reserve(PREFIX_BYTES + length);
    chunk.extend_from_slice(&prefix(length));
    reply.encode_raw(chunk);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures_util::FutureExt as _;
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;

    #[test]
    fn pipe_is_behind_until_it_waits_for_bytes() {
        let (budget, shown) = (
            Budget::new(Gauge::default()),
            Credentials::secured(Who::Anybody, None),
        );
        let sent =
            stream::iter([Ok::<_, Status>(Bytes::from_static(b"a"))]).chain(stream::pending());
        let mut chunks = track_backlog(Body::from_stream(sent), &budget, &shown).into_data_stream();
        assert!(chunks.next().now_or_never().is_some());
        shown.read_ahead.count(100);
        assert_eq!(budget.read_ahead.load(Ordering::Relaxed), 100);
        assert!(chunks.next().now_or_never().is_none());
        assert_eq!(budget.read_ahead.load(Ordering::Relaxed), 0);
    }
}
