//! The queue of messages for one peer, limited by count and by bytes.
//!
//! While the link is down, the queue is closed and drops every message, because most messages would be obsolete by the
//! time the link returned.
//!
//! A *parcel* is one queued message. A *stream* is one connection's reader of the queue. Each reconnection starts a stream with a new
//! number.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hansa_proto::v1::PeerFrame;
use hansa_proto::v1::peer_frame::Body;
use prost::Message as _;
use tokio::sync::Notify;

use super::request_ids::QueuedRequestIds;
use crate::limits::{OUTBOX_BYTES_MAX, OUTBOX_MESSAGES_MAX};

/// A queued frame, with the data for its metrics.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) frame: PeerFrame,
    /// The message's kind.
    pub(super) kind: &'static str,
    /// The encoded length of the frame, plus the estimated size of `request_ids`.
    pub(super) bytes: usize,
    /// The table of request IDs that was taken out of the message. It is encoded only when the parcel is sent (`request_ids.rs`).
    pub(super) request_ids: Option<QueuedRequestIds>,
}

impl Parcel {
    /// A parcel with a complete frame.
    pub(super) fn of(kind: &'static str, body: Body) -> Parcel {
        let frame = PeerFrame { body: Some(body) };
        Parcel {
            bytes: frame.encoded_len(),
            frame,
            kind,
            request_ids: None,
        }
    }
}

/// One peer's queue.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    inner: Mutex<Inner>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    parcels: VecDeque<Parcel>,
    bytes: usize,
    /// The number of the stream that drains the queue, or 0 if the queue is closed.
    stream: u64,
    streams: u64,
    /// Whether the stream ends after the queued parcels.
    is_finishing: bool,
}

impl Outbox {
    /// Locks the queue. Mutex poisoning is ignored, because each update is a single call that leaves the queue valid.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens an empty queue for a new stream, and returns the stream's number. Older streams receive no more parcels.
    pub(super) fn open(&self) -> u64 {
        let mut inner = self.lock();
        inner.parcels.clear();
        inner.bytes = 0;
        inner.is_finishing = false;
        inner.streams += 1;
        inner.stream = inner.streams;
        self.filled.notify_waiters();
        inner.stream
    }

    /// Discards the queued parcels, and drops new parcels until the queue is reopened.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        inner.parcels.clear();
        inner.bytes = 0;
        inner.stream = 0;
        self.filled.notify_waiters();
    }

    /// Accepts no more parcels, and ends the current stream once it has taken the queued ones. Returns the stream's number.
    pub(super) fn finish(&self) -> u64 {
        let mut inner = self.lock();
        inner.is_finishing = true;
        self.filled.notify_waiters();
        inner.stream
    }

    /// Returns when this stream has been closed or replaced. After [`Outbox::finish`], the peer has then read the whole stream,
    /// unless the connection broke.
    pub(super) async fn closed(&self, stream: u64) {
        loop {
            // Create the notification future before the check, so that a change after the check is not missed.
            let changed = self.filled.notified();
            if stream == 0 || self.lock().stream != stream {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.lock().stream != 0
    }

    /// Queues a parcel. Returns `false` if the parcel was dropped.
    pub(super) fn push(&self, parcel: Parcel) -> bool {
        let mut inner = self.lock();
        let full = inner.parcels.len() >= OUTBOX_MESSAGES_MAX
            || inner.bytes + parcel.bytes > OUTBOX_BYTES_MAX;
        if inner.stream == 0 || inner.is_finishing || full {
            return false;
        }
        inner.bytes += parcel.bytes;
        // Notify only if the queue was empty, because a stream waits only after it has found the queue empty.
        let was_empty = inner.parcels.is_empty();
        inner.parcels.push_back(parcel);
        drop(inner);
        if was_empty {
            self.filled.notify_waiters();
        }
        true
    }

    /// The next parcel for a stream; `None` when another stream has taken its place, the link is down, or the outbox is finished.
    pub(super) async fn next(&self, stream: u64) -> Option<Parcel> {
        loop {
            // Create the notification future before the check, so that a push after the check is not missed. It takes no lock until it is
            // polled.
            let filled = self.filled.notified();
            {
                let mut inner = self.lock();
                if inner.stream != stream {
                    return None;
                }
                if let Some(parcel) = inner.parcels.pop_front() {
                    inner.bytes -= parcel.bytes;
                    return Some(parcel);
                }
                if inner.is_finishing {
                    return None;
                }
            }
            filled.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parcel(bytes: usize) -> Parcel {
        Parcel {
            frame: PeerFrame::default(),
            kind: "test",
            bytes,
            request_ids: None,
        }
    }

    #[tokio::test]
    async fn a_closed_outbox_drops_messages_and_a_new_stream_starts_empty() {
        let outbox = Outbox::default();
        assert!(!outbox.push(parcel(1)));
        let first = outbox.open();
        assert!(outbox.push(parcel(1)));
        outbox.close();
        assert!(outbox.next(first).await.is_none());
        let second = outbox.open();
        assert!(outbox.push(parcel(7)));
        assert!(
            outbox.next(first).await.is_none(),
            "taken by the old stream"
        );
        assert_eq!(outbox.next(second).await.unwrap().bytes, 7);
    }

    #[tokio::test]
    async fn a_finished_outbox_delivers_its_queue_and_then_ends_the_stream() {
        let outbox = Outbox::default();
        let stream = outbox.open();
        assert!(outbox.push(parcel(3)));
        assert_eq!(outbox.finish(), stream);
        assert!(!outbox.push(parcel(4)));
        assert_eq!(outbox.next(stream).await.unwrap().bytes, 3);
        assert!(outbox.next(stream).await.is_none());
        outbox.close();
        outbox.closed(stream).await;
        outbox.open();
        assert!(outbox.push(parcel(5)));
    }

    #[tokio::test]
    async fn the_outbox_limits_count_and_bytes_and_frees_capacity_as_it_drains() {
        let outbox = Outbox::default();
        let stream = outbox.open();
        assert!(outbox.push(parcel(OUTBOX_BYTES_MAX)));
        assert!(!outbox.push(parcel(1)));
        outbox.next(stream).await.unwrap();
        for _ in 0..OUTBOX_MESSAGES_MAX {
            assert!(outbox.push(parcel(1)));
        }
        assert!(!outbox.push(parcel(1)));
    }

    #[tokio::test]
    async fn a_waiting_stream_is_woken_by_a_parcel_and_by_closing() {
        let outbox = std::sync::Arc::new(Outbox::default());
        let stream = outbox.open();
        let taker = std::sync::Arc::clone(&outbox);
        let taking = tokio::spawn(async move {
            let first = taker.next(stream).await.map(|parcel| parcel.bytes);
            (first, taker.next(stream).await.is_none())
        });
        tokio::task::yield_now().await;
        outbox.push(parcel(3));
        while outbox.lock().bytes > 0 {
            tokio::task::yield_now().await;
        }
        outbox.close();
        assert_eq!(taking.await.unwrap(), (Some(3), true));
    }
}
