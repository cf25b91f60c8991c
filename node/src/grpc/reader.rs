//! Splits the body of a call into its encoded messages, so that each can be rejected or charged before it is buffered and decoded.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::{Buf as _, Bytes};
use futures_util::{FutureExt as _, StreamExt as _};
use tonic::{Code, Status};

use super::schema::{Call, Schema, Undecodable};
use crate::access::Credentials;
use crate::driver::{Caller, Charge};
use crate::failure::Failure;
use crate::limits::{
    DENIED_LIST_BYTES_MAX, LIST_ALLOWANCE_BYTES, MESSAGE_START_BYTES, REQUEST_BASE_BYTES,
    REQUEST_BYTES_MAX, SMALL_BODY_BYTES_MAX,
};
use crate::parsing;
use crate::service::Edge;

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
    pub(super) fn is_cheap(&self, schema: &'static Schema, call: Call) -> bool {
        self.is_complete()
            && schema
                .list_bytes(call, &self.bytes)
                .is_ok_and(|it| it <= DENIED_LIST_BYTES_MAX)
    }
}

/// The call that a message belongs to, and the terms of its charge.
pub(super) struct Terms<'a> {
    pub(super) edge: &'a Edge,
    pub(super) schema: &'static Schema,
    pub(super) call: Call,
    pub(super) shown: &'a Credentials,
    pub(super) caller: Caller,
    pub(super) patience: Duration,
}

impl Terms<'_> {
    async fn charge(&self, bytes: usize, start: &Start) -> Result<Charge, Failure> {
        let charge = self
            .edge
            .budget()
            .admit(self.caller, bytes, start.length, self.patience)
            .await;
        charge.ok_or_else(|| self.edge.out_of_memory())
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
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.chunk.is_empty() {
            // An empty slice would keep the connection's read buffer alive while the stream is idle.
            self.chunk = Bytes::new();
            match self.chunks.next().await {
                Some(Ok(chunk)) => self.chunk = chunk,
                Some(Err(error)) => {
                    let status = Status::from_error(error.into_inner());
                    return if status.code() == Code::Cancelled {
                        Ok(false)
                    } else {
                        Err(status)
                    };
                }
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Removes up to `most` bytes. Fails at the end of the body.
    async fn take(&mut self, most: usize) -> Result<Bytes, Status> {
        match self.fill().await? {
            true => Ok(self.chunk.split_to(most.min(self.chunk.len()))),
            false => Err(malformed()),
        }
    }

    /// Continues `start` until it has `length` bytes.
    async fn read(&mut self, mut start: Bytes, length: usize) -> Result<Bytes, Status> {
        if start.is_empty() && length > 0 {
            start = self.take(length).await?;
        }
        if start.len() == length {
            return Ok(start);
        }
        let mut all = Vec::with_capacity(length);
        all.extend_from_slice(&start);
        while all.len() < length {
            let more = self.take(length - all.len()).await?;
            all.extend_from_slice(&more);
        }
        Ok(all.into())
    }

    /// Discards the rest of a rejected message, and reads the start of the next message. Returns `None` at the end of the body.
    pub(super) async fn next_message(&mut self) -> Result<Option<Start>, Status> {
        while self.left > 0 {
            let skipped = self.take(self.left).await?;
            self.left -= skipped.len();
        }
        if !self.fill().await? {
            return Ok(None);
        }
        let mut prefix = self.read(Bytes::new(), PREFIX_BYTES).await?;
        let (is_compressed, length) = (prefix.get_u8() != 0, prefix.get_u32() as usize);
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
        let bytes = self.read(Bytes::new(), wanted).await?;
        self.left = length - wanted;
        Ok(Some(Start { bytes, length }))
    }

    /// Charges a message to the memory budget, reads the rest of it, and checks its lists. The inner error rejects only this message.
    pub(super) async fn receive(
        &mut self,
        start: &Start,
        terms: &Terms<'_>,
    ) -> Result<Result<(Bytes, Charge), Failure>, Status> {
        // The handler or the log makes one more copy of the bytes.
        let (mut message, plain) = (start.bytes.clone(), REQUEST_BASE_BYTES + 2 * start.length);
        let (mut estimate, mut buffered) = (None, None);
        if !start.is_complete() {
            let budget = terms.edge.budget();
            estimate = budget.try_admit(terms.caller, plain + LIST_ALLOWANCE_BYTES);
            // Read the message before it waits. Unread calls would fill the window of their connection, so that the admitted calls could
            // not arrive.
            buffered = budget.try_buffer(if estimate.is_some() { 0 } else { start.length });
            if buffered.is_none() {
                return Ok(Err(terms.edge.out_of_memory()));
            }
            let _transfer = terms.shown.transfers.begin();
            message = self.read(message, start.length).await?;
            self.left = 0;
        }
        let (schema, call, scanned) = (terms.schema, terms.call, message.clone());
        let lists =
            match parsing::run(start.length, move || schema.list_bytes(call, &scanned)).await {
                Ok(lists) => lists,
                Err(why) => return Ok(Err(Failure::internal(why))),
            };
        drop(buffered);
        let bytes = match lists {
            Ok(lists) => plain + lists,
            Err(Undecodable::TooManyItems(list)) => return Ok(Err(Failure::too_many_items(list))),
            Err(Undecodable::Malformed) => return Err(malformed()),
        };
        let charge = match estimate {
            None => terms.charge(bytes, start).await,
            Some(mut charge) => match charge
                .settle(bytes, start.length, terms.patience)
                .boxed()
                .await
            {
                true => Ok(charge),
                false => Err(terms.edge.out_of_memory()),
            },
        };
        Ok(charge.map(|charge| (message, charge)))
    }

    /// Discards the rest of the body.
    pub(super) async fn finish(mut self) -> Result<(), Status> {
        while self.fill().await? {
            self.chunk.clear();
        }
        Ok(())
    }
}
