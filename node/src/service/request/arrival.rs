//! Receives the body of a request, for all APIs: it charges the body to the memory budget, reads it, and counts its items.
//!
//! A small body is read first, and then charged once. A larger body is read under an estimate, which is corrected when its items have been
//! counted. If the estimate does not fit, an HTTP/1 request waits with its body in the socket. An HTTP/2 request is read before it waits,
//! because unread requests would fill the window of their connection, so that the admitted requests could not arrive.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tokio::sync::SemaphorePermit;

use crate::access::Credentials;
use crate::driver::{Charge, Holder};
use crate::failure::Failure;
use crate::limits::{INLINE_PARSE_BYTES_MAX, REQUEST_BASE_BYTES, SMALL_BODY_BYTES_MAX};
use crate::parsing;
use crate::service::Service;

/// The format of a body, which determines the memory that its request takes.
pub(crate) trait Encoding: Copy + Send + Sync + 'static {
    /// The transport's error for a body that is incomplete or malformed.
    type Error: Send + 'static;

    /// The number of copies of the body that exist at the same time.
    const COPIES: usize;

    /// The memory for the lists of a body of this size, until they are counted. If it is 0, a large body is not scanned.
    fn list_allowance(self, bytes: usize) -> usize;

    /// Estimates the memory that the lists of a body take when it is decoded.
    fn list_bytes(self, body: &[u8]) -> Result<usize, BodyError<Self::Error>>;
}

/// The reason why a body was not admitted.
#[derive(Debug)]
pub(crate) enum BodyError<E> {
    /// The body is incomplete or malformed.
    Unreadable(E),
    /// The body exceeds this number of bytes.
    TooLarge(usize),
    /// Holds the name of the list in which the limit was reached, if it is known.
    TooManyItems(&'static str),
    /// The node has no memory or no thread for the body.
    Unavailable(Failure),
}

/// The memory that a body holds while it is read and scanned.
enum Hold<'a> {
    /// The body is small.
    Nothing,
    /// The body is among those of the waiting requests.
    Buffer(SemaphorePermit<'a>),
    Estimate(Charge),
}

/// A request whose body has not been admitted yet.
pub(crate) struct Arrival<'a, E> {
    pub(crate) service: &'a Service,
    pub(crate) shown: &'a Credentials,
    /// The owner of the share that is charged.
    pub(crate) holder: Holder,
    pub(crate) encoding: E,
    /// The size of the body, if the client has declared it.
    pub(crate) length: Option<usize>,
    pub(crate) length_max: usize,
    /// Whether the request shares the flow control window of its connection with other requests.
    pub(crate) shares_window: bool,
    /// The limit for each wait for memory.
    pub(crate) patience: Duration,
}

// The futures that wait are boxed, so that they do not enlarge the future of every request.
impl<'a, E: Encoding> Arrival<'a, E> {
    /// Admits the body that starts with `body` and continues with `rest`. On success, `body` is complete. On failure, it is unchanged.
    pub(crate) async fn admit<S>(
        &self,
        body: &mut Bytes,
        rest: &mut S,
    ) -> Result<Charge, BodyError<E::Error>>
    where
        S: Stream<Item = Result<Bytes, E::Error>> + Unpin,
    {
        if self.length == Some(body.len()) {
            return self.settle(body, Hold::Nothing).await;
        }
        let (whole, hold) = self.read(body, rest).await?;
        let charge = self.settle(&whole, hold).await?;
        *body = whole;
        Ok(charge)
    }

    async fn read<S>(
        &self,
        start: &Bytes,
        rest: &mut S,
    ) -> Result<(Bytes, Hold<'a>), BodyError<E::Error>>
    where
        S: Stream<Item = Result<Bytes, E::Error>> + Unpin,
    {
        let declared = self.length.unwrap_or(0);
        if declared > self.length_max {
            return Err(BodyError::TooLarge(self.length_max));
        }
        let mut hold = Hold::Nothing;
        if declared > SMALL_BODY_BYTES_MAX {
            hold = self.reserve(declared).await?;
        }
        let _transfer = self.shown.transfers.begin(self.service.budget());
        // The body so far is either in `first` or in `whole`. A small body that arrives in one chunk is never copied.
        let (mut first, mut whole) = (start.clone(), Vec::new());
        while let Some(chunk) = rest.next().await {
            let chunk = chunk.map_err(BodyError::Unreadable)?;
            let size = first.len() + whole.len() + chunk.len();
            if size > self.length_max {
                return Err(BodyError::TooLarge(self.length_max));
            }
            if size > declared.max(SMALL_BODY_BYTES_MAX) {
                hold = Hold::Estimate(self.charge(hold, self.estimate(size), size).await?);
            }
            if size == chunk.len() && (declared..=SMALL_BODY_BYTES_MAX).contains(&size) {
                first = chunk;
            } else if !chunk.is_empty() {
                if whole.is_empty() {
                    whole.reserve_exact(declared.max(size));
                    whole.extend_from_slice(&std::mem::take(&mut first));
                }
                whole.extend_from_slice(&chunk);
            }
        }
        let body = if whole.is_empty() {
            first
        } else {
            Bytes::from(whole)
        };
        Ok((body, hold))
    }

    /// Takes the memory into which a large body is read.
    async fn reserve(&self, length: usize) -> Result<Hold<'a>, BodyError<E::Error>> {
        let (service, estimate): (&'a Service, _) = (self.service, self.estimate(length));
        if !self.shares_window {
            let charge = self.charge(Hold::Nothing, estimate, 0).await?;
            return Ok(Hold::Estimate(charge));
        }
        let charge = service.budget().try_admit(self.holder, estimate);
        charge
            .map(Hold::Estimate)
            .or_else(|| service.budget().try_buffer(length).map(Hold::Buffer))
            .ok_or_else(|| self.out_of_memory())
    }

    /// Counts the items of a complete body, and returns its final charge.
    async fn settle(&self, body: &Bytes, hold: Hold<'a>) -> Result<Charge, BodyError<E::Error>> {
        let (encoding, length) = (self.encoding, body.len());
        let lists = if length <= INLINE_PARSE_BYTES_MAX {
            encoding.list_bytes(body)?
        } else if encoding.list_allowance(length) == 0 {
            0
        } else {
            let body = body.clone();
            let scanned = Box::pin(parsing::run(length, move || encoding.list_bytes(&body))).await;
            scanned.map_err(|why| BodyError::<E::Error>::Unavailable(Failure::internal(why)))??
        };
        self.charge(hold, Self::cost(length, lists), length).await
    }

    /// Replaces `hold` with a charge of `bytes`. `received` bytes of the body are in memory while the request waits.
    async fn charge(
        &self,
        hold: Hold<'a>,
        bytes: usize,
        received: usize,
    ) -> Result<Charge, BodyError<E::Error>> {
        match hold {
            Hold::Estimate(mut charge) => {
                let fits = Box::pin(charge.settle(bytes, received, self.patience)).await;
                return fits.then_some(charge).ok_or_else(|| self.out_of_memory());
            }
            // The budget counts the body again if the request has to wait.
            Hold::Buffer(permit) => drop(permit),
            Hold::Nothing => {}
        }
        let budget = self.service.budget();
        if let Some(charge) = budget.try_admit(self.holder, bytes) {
            return Ok(charge);
        }
        let charge = Box::pin(budget.admit(self.holder, bytes, received, self.patience)).await;
        charge.ok_or_else(|| self.out_of_memory())
    }

    fn cost(length: usize, lists: usize) -> usize {
        REQUEST_BASE_BYTES + E::COPIES * length + lists
    }

    fn estimate(&self, length: usize) -> usize {
        Self::cost(length, self.encoding.list_allowance(length))
    }

    fn out_of_memory(&self) -> BodyError<E::Error> {
        BodyError::Unavailable(self.service.out_of_memory())
    }
}
