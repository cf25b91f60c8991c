//! The queue of messages for one peer, limited by count and by bytes.
//!
//! While the link is down, the queue is closed and drops every message, because most messages would be obsolete by the
//! time the link returned.
//!
//! A *parcel* is one queued frame. A *stream* is one connection's reader of the queue. Each reconnection starts a stream with a new
//! number.
//!
//! Consecutive messages of log replication share a frame (`wire/packed.rs`). No message waits for that frame to fill: the stream takes it
//! as soon as it is the next in the queue.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use hansa_proto::v1::PeerFrame;
use hansa_proto::v1::peer_frame::Body;
use prost::Message as _;
use tokio::sync::Notify;

use super::request_ids::QueuedRequestIds;
use crate::limits::{OUTBOX_BYTES_MAX, OUTBOX_MESSAGES_MAX, PACKED_FRAME_BYTES};
use crate::lock::lock;
use crate::wire::Packable;

/// The initial capacity of a shared frame, in bytes. A few small messages fit without a reallocation.
const PACKED_FRAME_CAPACITY: usize = 1024;

/// A queued frame, with the data for its metrics.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) frame: PeerFrame,
    /// The kind of the frame's first message.
    pub(super) kind: &'static str,
    /// The kinds of the other messages in a shared frame.
    pub(super) further_kinds: Vec<&'static str>,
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
            further_kinds: Vec::new(),
            request_ids: None,
        }
    }
}

/// A shared frame that still takes messages.
#[derive(Debug)]
struct OpenFrame {
    bytes: Vec<u8>,
    kind: &'static str,
    further_kinds: Vec<&'static str>,
}

impl OpenFrame {
    fn into_parcel(self) -> Parcel {
        Parcel {
            bytes: self.bytes.len(),
            frame: PeerFrame {
                body: Some(Body::Packed(self.bytes.into())),
            },
            kind: self.kind,
            further_kinds: self.further_kinds,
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
    /// The last frame of the queue, which follows `parcels`.
    open_frame: Option<OpenFrame>,
    /// The number and the size of all queued messages.
    messages: usize,
    bytes: usize,
    /// The number of the stream that drains the queue, or 0 if the queue is closed.
    stream: u64,
    streams: u64,
    /// Whether the stream ends after the queued parcels.
    is_finishing: bool,
}

impl Inner {
    fn clear(&mut self) {
        self.parcels.clear();
        (self.open_frame, self.messages, self.bytes) = (None, 0, 0);
    }

    fn accepts(&self, bytes: usize) -> bool {
        let is_full = self.messages >= OUTBOX_MESSAGES_MAX || self.bytes + bytes > OUTBOX_BYTES_MAX;
        self.stream != 0 && !self.is_finishing && !is_full
    }

    fn close_frame(&mut self) {
        if let Some(frame) = self.open_frame.take() {
            self.parcels.push_back(frame.into_parcel());
        }
    }

    fn pop(&mut self) -> Option<Parcel> {
        let parcel = match self.parcels.pop_front() {
            Some(parcel) => parcel,
            None => self.open_frame.take()?.into_parcel(),
        };
        self.messages -= 1 + parcel.further_kinds.len();
        self.bytes -= parcel.bytes;
        Some(parcel)
    }
}

impl Outbox {
    /// Locks the queue. Mutex poisoning is ignored, because each update is a single call that leaves the queue valid.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Opens an empty queue for a new stream, and returns the stream's number. Older streams receive no more parcels.
    pub(super) fn open(&self) -> u64 {
        let mut inner = self.lock();
        inner.clear();
        inner.is_finishing = false;
        inner.streams += 1;
        inner.stream = inner.streams;
        self.filled.notify_waiters();
        inner.stream
    }

    /// Discards the queued parcels, and drops new parcels until the queue is reopened.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        inner.clear();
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

    /// Queues a parcel with one message. Returns `false` if the parcel was dropped.
    pub(super) fn push(&self, parcel: Parcel) -> bool {
        let mut inner = self.lock();
        let bytes = parcel.bytes;
        if !inner.accepts(bytes) {
            return false;
        }
        inner.close_frame();
        inner.parcels.push_back(parcel);
        self.count_message(inner, bytes);
        true
    }

    /// Queues a message in a shared frame. Returns its encoded size, or `None` if the message was dropped.
    pub(super) fn push_packed(&self, message: &Packable<'_>) -> Option<usize> {
        let mut inner = self.lock();
        if !inner.accepts(message.entry_bytes()) {
            return None;
        }
        let kind = message.kind();
        if let Some(frame) = &mut inner.open_frame {
            frame.further_kinds.push(kind);
        }
        let frame = inner.open_frame.get_or_insert_with(|| OpenFrame {
            bytes: Vec::with_capacity(PACKED_FRAME_CAPACITY),
            kind,
            further_kinds: Vec::new(),
        });
        let before = frame.bytes.len();
        message.pack(&mut frame.bytes);
        let after = frame.bytes.len();
        if after >= PACKED_FRAME_BYTES {
            inner.close_frame();
        }
        self.count_message(inner, after - before);
        Some(after - before)
    }

    /// Counts a message that was just queued, and wakes the stream.
    fn count_message(&self, mut inner: MutexGuard<'_, Inner>, bytes: usize) {
        // Notify only if the queue was empty, because a stream waits only after it has found the queue empty.
        let was_empty = inner.messages == 0;
        inner.messages += 1;
        inner.bytes += bytes;
        drop(inner);
        if was_empty {
            self.filled.notify_waiters();
        }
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
                if let Some(parcel) = inner.pop() {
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
    use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, ShardId};
    use hansa_consistency::message::{Envelope, Message};
    use hansa_consistency::version::Origin;

    use super::*;
    use crate::wire::unpack;

    fn parcel(bytes: usize) -> Parcel {
        Parcel {
            frame: PeerFrame::default(),
            kind: "test",
            further_kinds: Vec::new(),
            bytes,
            request_ids: None,
        }
    }

    fn committed(seq: u64) -> Envelope {
        let message = Message::Committed {
            shard: ShardId {
                keyspace: KeyspaceId(0),
                index: 0,
            },
            origin: Origin {
                node: NodeId(0),
                incarnation: 1,
            },
            seq,
            continuation: 0,
        };
        Envelope::new(ClusterId(0), NodeId(0), message)
    }

    fn push_committed(outbox: &Outbox, seq: u64) -> bool {
        let envelope = committed(seq);
        let message = Packable::of(&envelope).unwrap();
        outbox.push_packed(&message).is_some()
    }

    fn messages_of(parcel: Parcel) -> Vec<Envelope> {
        let Some(Body::Packed(frame)) = &parcel.frame.body else {
            panic!("not a shared frame: {parcel:?}");
        };
        let envelopes = unpack(frame).unwrap();
        assert_eq!(envelopes.len(), 1 + parcel.further_kinds.len());
        envelopes
    }

    #[tokio::test]
    async fn consecutive_log_messages_share_a_frame_and_keep_their_place_among_other_messages() {
        let outbox = Outbox::default();
        let stream = outbox.open();
        assert!(push_committed(&outbox, 1) && push_committed(&outbox, 2));
        assert!(outbox.push(parcel(7)) && push_committed(&outbox, 3));
        outbox.finish();
        assert!(!push_committed(&outbox, 4));
        let first = outbox.next(stream).await.unwrap();
        assert_eq!(messages_of(first), [committed(1), committed(2)]);
        assert_eq!(outbox.next(stream).await.unwrap().kind, "test");
        let last = outbox.next(stream).await.unwrap();
        assert_eq!(messages_of(last), [committed(3)]);
        assert!(outbox.next(stream).await.is_none());
    }

    #[tokio::test]
    async fn messages_in_shared_frames_count_against_the_limit_and_end_with_their_stream() {
        let outbox = Outbox::default();
        outbox.open();
        assert!(push_committed(&outbox, u64::MAX));
        let stream = outbox.open();
        let seqs = 0..OUTBOX_MESSAGES_MAX as u64;
        assert!(seqs.clone().all(|seq| push_committed(&outbox, seq)));
        assert!(!push_committed(&outbox, 0) && !outbox.push(parcel(1)));
        outbox.finish();
        let mut received = Vec::new();
        while let Some(parcel) = outbox.next(stream).await {
            assert!(parcel.bytes < 2 * PACKED_FRAME_BYTES);
            received.extend(messages_of(parcel));
        }
        assert!(received.into_iter().eq(seqs.map(committed)));
        let inner = outbox.lock();
        assert_eq!((inner.messages, inner.bytes), (0, 0));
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
