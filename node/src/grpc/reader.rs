//! Splits the body of a call into its encoded messages, so that each can be rejected or charged before it is buffered and decoded.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::{Buf as _, Bytes};
use futures_util::future::poll_fn;
use futures_util::{Stream, StreamExt as _};
use tonic::{Code, Status};

use super::schema::{Call, Schema, Undecodable};
use crate::access::{Credentials, Principal};
use crate::driver::Charge;
use crate::failure::Failure;
use crate::limits::{
    DENIED_LIST_BYTES_MAX, LIST_ALLOWANCE_BYTES, MESSAGE_START_BYTES, REQUEST_BYTES_MAX,
    SMALL_BODY_BYTES_MAX,
};
use crate::service::Service;
use crate::service::request::arrival::{Arrival, BodyError, Encoding};

/// The size of the compression flag and the length, which precede each message.
pub(super) const PREFIX_BYTES: usize = 5;

/// The prefix of an uncompressed message.
pub(super) fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = (length as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// The status of a message that cannot be decoded. `failure::unreadable` converts it to the client's error.
pub(super) fn malformed() -> Status {
    Status::internal("the message is malformed or incomplete")
}

/// As a stream, it yields the unread bytes of the current message.
pub(super) struct Reader {
    chunks: BodyDataStream,
    /// The unread part of the last chunk.
    chunk: Bytes,
    /// The unread bytes of the current message.
    left: usize,
}

/// The first bytes of a message. A small message is complete.
pub(super) struct Start {
    pub(super) bytes: Bytes,
    pub(super) length: usize,
}

impl Start {
    pub(super) fn is_complete(&self) -> bool {
        self.bytes.len() == self.length
    }

    /// Whether the message is small enough to be decoded for a caller without valid credentials. Its handler then authorizes it.
    pub(super) fn is_cheap(&self, encoding: Protobuf) -> bool {
        self.is_complete()
            && encoding
                .list_bytes(&self.bytes)
                .is_ok_and(|it| it <= DENIED_LIST_BYTES_MAX)
    }
}

/// The encoding of a call's requests.
#[derive(Clone, Copy)]
pub(super) struct Protobuf {
    pub(super) schema: &'static Schema,
    pub(super) call: Call,
}

impl Encoding for Protobuf {
    type Error = Status;

    // The handler or the log makes one more copy of the bytes.
    const COPIES: usize = 2;

    fn list_allowance(self, _: usize) -> usize {
        LIST_ALLOWANCE_BYTES
    }

    fn list_bytes(self, body: &[u8]) -> Result<usize, BodyError<Status>> {
        let lists = self.schema.list_bytes(self.call, body);
        lists.map_err(|undecodable| match undecodable {
            Undecodable::TooManyItems(list) => BodyError::TooManyItems(list),
            Undecodable::Malformed => BodyError::Unreadable(malformed()),
        })
    }
}

impl Stream for Reader {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.left == 0 {
            return Poll::Ready(None);
        }
        let taken = ready!(this.poll_take(this.left, context));
        this.left -= taken.as_ref().map_or(0, Bytes::len);
        Poll::Ready(Some(taken))
    }
}

impl Reader {
    pub(super) fn new(body: Body) -> Reader {
        Reader {
            chunks: body.into_data_stream(),
            chunk: Bytes::new(),
            left: 0,
        }
    }

    /// Waits for unread bytes. Returns false at the end of the body.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, Status>> {
        while self.chunk.is_empty() {
            // An empty slice would keep the connection's read buffer alive while the stream is idle.
            self.chunk = Bytes::new();
            match ready!(self.chunks.poll_next_unpin(context)) {
                Some(Ok(chunk)) => self.chunk = chunk,
                Some(Err(error)) => {
                    let status = Status::from_error(error.into_inner());
                    return Poll::Ready(match status.code() {
                        Code::Cancelled => Ok(false),
                        _ => Err(status),
                    });
                }
                None => return Poll::Ready(Ok(false)),
            }
        }
        Poll::Ready(Ok(true))
    }

    /// Removes up to `most` bytes. Fails at the end of the body.
    fn poll_take(&mut self, most: usize, context: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        Poll::Ready(match ready!(self.poll_fill(context)) {
            Ok(true) => Ok(self.chunk.split_to(most.min(self.chunk.len()))),
            Ok(false) => Err(malformed()),
            Err(status) => Err(status),
        })
    }

    /// Removes exactly `length` bytes. They are copied only if they span several chunks.
    async fn read(&mut self, length: usize) -> Result<Bytes, Status> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        let start = poll_fn(|context| self.poll_take(length, context)).await?;
        if start.len() == length {
            return Ok(start);
        }
        let mut all = Vec::with_capacity(length);
        all.extend_from_slice(&start);
        while all.len() < length {
            let missing = length - all.len();
            let more = poll_fn(|context| self.poll_take(missing, context)).await?;
            all.extend_from_slice(&more);
        }
        Ok(all.into())
    }

    /// Discards the rest of a rejected message, and reads the start of the next message. Returns `None` at the end of the body.
    pub(super) async fn next_message(&mut self) -> Result<Option<Start>, Status> {
        while let Some(skipped) = self.next().await {
            skipped?;
        }
        if !poll_fn(|context| self.poll_fill(context)).await? {
            return Ok(None);
        }
        let parse = |prefix: &mut Bytes| (prefix.get_u8() != 0, prefix.get_u32() as usize);
        let (is_compressed, length) = if self.chunk.len() >= PREFIX_BYTES {
            parse(&mut self.chunk)
        } else {
            let mut prefix = self.read(PREFIX_BYTES).await?;
            parse(&mut prefix)
        };
        if is_compressed {
            return Err(malformed());
        }
        if length > REQUEST_BYTES_MAX {
            return Err(Status::out_of_range("the message is too large"));
        }
        let wanted = if length <= SMALL_BODY_BYTES_MAX {
            length
        } else {
            MESSAGE_START_BYTES
        };
        let bytes = self.read(wanted).await?;
        self.left = length - wanted;
        Ok(Some(Start { bytes, length }))
    }

    /// Admits a message, and completes `start` if that succeeds. The inner error rejects only this message.
    pub(super) async fn receive(
        &mut self,
        start: &mut Start,
        service: &Service,
        encoding: Protobuf,
        shown: &Credentials,
        principal: &Principal,
        patience: Duration,
    ) -> Result<Result<Charge, Failure>, Status> {
        let arrival = Arrival {
            service,
            shown,
            holder: principal.holder(),
            encoding,
            length: Some(start.length),
            length_max: REQUEST_BYTES_MAX,
            shares_window: true,
            patience,
        };
        match arrival.admit(&mut start.bytes, self).await {
            Ok(charge) => Ok(Ok(charge)),
            Err(BodyError::Unreadable(status)) => Err(status),
            Err(BodyError::TooLarge(most)) => Ok(Err(Failure::request_too_large(most))),
            Err(BodyError::TooManyItems(list)) => Ok(Err(Failure::too_many_items(list))),
            Err(BodyError::Unavailable(failure)) => Ok(Err(failure)),
        }
    }

    /// Discards the rest of the body.
    pub(super) async fn finish(mut self) -> Result<(), Status> {
        while poll_fn(|context| self.poll_fill(context)).await? {
            self.chunk.clear();
        }
        Ok(())
    }
}
