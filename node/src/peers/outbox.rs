//! Shares the queues for one peer between the driver and the link's tasks. [`hansa_consistency::flow`] decides what is sent next.
//!
//! While the link is down, the outbox is closed and drops every message, because most messages would be obsolete by the
//! time the link returned.
//!
//! A *parcel* is one queued message. A *stream* is one connection's reader of the outbox. Each reconnection of the main lane starts a stream
//! with a new number, which the bypass shares.
//!
//! Consecutive messages of log replication share a frame (`wire/packed.rs`). No message waits for that frame to fill.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use hansa_consistency::flow::{Label, Lane, Link, LinkReport, Mark, Piece};
use hansa_consistency::message::Message;
use hansa_proto::v1::peer_frame::Body;
use tokio::sync::Notify;

use super::request_ids::QueuedRequestIds;
use crate::lock::lock;

/// A queued message.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) body: Body,
    /// The message's kind, for metrics.
    pub(super) kind: &'static str,
    /// The table of request IDs that was taken out of the message. It is encoded only when the parcel is sent (`request_ids.rs`).
    pub(super) request_ids: Option<QueuedRequestIds>,
}

impl Parcel {
    fn is_packed(&self) -> bool {
        matches!(self.body, Body::Packed(_))
    }
}

/// One peer's queues.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

/// A monotonic clock that starts at the time since 1970.
#[derive(Debug)]
struct LinkClock(Instant, Duration);

impl Default for LinkClock {
    fn default() -> LinkClock {
        LinkClock(Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default())
    }
}

impl LinkClock {
    fn now(&self) -> Duration {
        self.1 + self.0.elapsed()
    }
}

#[derive(Debug, Default)]
struct Inner {
    link: Link<Parcel>,
    clock: LinkClock,
    /// The number of the stream that drains the outbox, or 0 if the outbox is closed.
    stream: u64,
    streams: u64,
    /// The number of times that the bypass has been closed.
    bypasses: u64,
    /// Whether the stream ends after the queued parcels.
    is_finishing: bool,
    /// Whether each lane has found nothing to send, and waits for a notification.
    is_waiting: [bool; 2],
}

/// Identifies one connection of one lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reader {
    lane: Lane,
    stream: u64,
    bypass: u64,
}

impl Inner {
    fn reader(&self, lane: Lane) -> Reader {
        Reader {
            lane,
            stream: self.stream,
            bypass: u64::from(lane == Lane::Bypass) * self.bypasses,
        }
    }
}

impl Outbox {
    /// Locks the queues. Mutex poisoning is ignored, because each update is a single call that leaves them valid.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Opens an empty outbox for a new stream. Older streams receive no more parcels.
    pub(super) fn open(&self) {
        let mut inner = self.lock();
        (inner.link, inner.clock) = Default::default();
        inner.is_finishing = false;
        inner.streams += 1;
        inner.stream = inner.streams;
        self.changed.notify_waiters();
    }

    /// Limits the current stream to the link's capacity. The peer must acknowledge marks.
    pub(super) fn start_flow_control(&self, is_in_region: bool) {
        self.lock().link.start(is_in_region);
    }

    /// Lets urgent messages take the bypass, whose peer has completed the handshake.
    pub(super) fn open_bypass(&self) {
        self.lock().link.set_bypass(true);
    }

    /// Discards the bypass's parcels, and ends its reader.
    pub(super) fn close_bypass(&self) {
        let mut inner = self.lock();
        inner.link.set_bypass(false);
        inner.bypasses += 1;
        self.changed.notify_waiters();
    }

    /// The reader for a connection that starts now. It ends when its lane is closed or replaced.
    pub(super) fn reader(&self, lane: Lane) -> Reader {
        self.lock().reader(lane)
    }

    /// Discards the queued parcels, and drops new parcels until the outbox is reopened.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        inner.link = Link::default();
        inner.stream = 0;
        self.changed.notify_waiters();
    }

    /// Accepts no more parcels, and ends the current stream once it has taken the queued ones. Returns the stream's number.
    pub(super) fn finish(&self) -> u64 {
        let mut inner = self.lock();
        inner.is_finishing = true;
        self.changed.notify_waiters();
        inner.stream
    }

    /// Returns when this stream has been closed or replaced. After [`Outbox::finish`], the peer has then read the whole stream,
    /// unless the connection broke.
    pub(super) async fn closed(&self, stream: u64) {
        loop {
            // Create the notification future before the check, so that a change after the check is not missed.
            let changed = self.changed.notified();
            if stream == 0 || self.lock().stream != stream {
                return;
            }
            changed.await;
        }
    }

    /// Removes the parts of a message that queued messages make needless. Returns whether the outbox is open.
    pub(super) fn prepare(&self, message: &mut Message) -> bool {
        let inner = self.lock();
        inner.link.omit_queued(message);
        inner.stream != 0
    }

    /// Queues a parcel of about `bytes` bytes. Returns `false` if the parcel was dropped.
    pub(super) fn push(&self, label: Label, bytes: usize, parcel: Parcel) -> bool {
        let mut inner = self.lock();
        let now = inner.clock.now();
        let is_queued =
            inner.stream != 0 && !inner.is_finishing && inner.link.push(now, label, bytes, parcel);
        self.wake(inner);
        is_queued
    }

    /// Queues a frame that is not one of the core's messages.
    pub(super) fn push_control(&self, kind: &'static str, body: Body) -> bool {
        let bytes = body.encoded_len();
        let parcel = Parcel {
            body,
            kind,
            request_ids: None,
        };
        self.push(Label::CONTROL, bytes, parcel)
    }

    /// Records a frame that a reader is about to send. Returns the mark to send with it.
    pub(super) fn sent(&self, reader: Reader, bytes: usize) -> Option<Mark> {
        let mut inner = Some(self.lock()).filter(|it| it.reader(reader.lane) == reader)?;
        let now = inner.clock.now();
        inner.link.sent(reader.lane, now, bytes)
    }

    /// Handles the peer's acknowledgement of a mark. Returns the report for the driver.
    pub(super) fn acknowledge(&self, lane: Lane, sent_bytes: u64) -> Option<LinkReport> {
        let mut inner = self.lock();
        let now = inner.clock.now();
        let report = inner.link.acknowledge(lane, now, sent_bytes);
        self.wake(inner);
        report
    }

    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        let has_work = |lane| inner.is_waiting[lane as usize] && inner.link.has_queued_on(lane);
        if has_work(Lane::Main) || has_work(Lane::Bypass) || inner.is_finishing {
            inner.is_waiting = [false; 2];
            drop(inner);
            self.changed.notify_waiters();
        }
    }

    /// The contents of a reader's next frame; `None` when another reader has taken its place, the link is down, or the outbox is finished.
    pub(super) async fn next(&self, reader: Reader) -> Option<Vec<Piece<Parcel>>> {
        loop {
            // Create the notification future before the check, so that a push after the check is not missed. It takes no lock until it is
            // polled.
            let changed = self.changed.notified();
            {
                let mut inner = self.lock();
                if inner.reader(reader.lane) != reader {
                    return None;
                }
                if let Some(pieces) = inner.link.next_frame(reader.lane, Parcel::is_packed) {
                    return Some(pieces);
                }
                if inner.is_finishing && inner.link.is_empty() {
                    return None;
                }
                inner.is_waiting[reader.lane as usize] = true;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_consistency::key::{ClusterId, NodeId};
    use hansa_consistency::message::Envelope;

    use super::*;

    /// Queues a frame that has this number.
    fn push(outbox: &Outbox, number: u64) -> bool {
        outbox.push_control("test", Body::Received(number))
    }

    fn open(outbox: &Outbox) -> Reader {
        outbox.open();
        outbox.reader(Lane::Main)
    }

    async fn next(outbox: &Outbox, stream: Reader) -> Option<Body> {
        Some(outbox.next(stream).await?.remove(0).message?.body)
    }

    #[tokio::test]
    async fn a_closed_outbox_drops_messages_and_a_new_stream_starts_empty() {
        let outbox = Outbox::default();
        assert!(!push(&outbox, 1));
        let first = open(&outbox);
        assert!(push(&outbox, 1));
        outbox.close();
        assert!(outbox.next(first).await.is_none());
        let second = open(&outbox);
        assert!(push(&outbox, 7));
        assert_eq!(next(&outbox, first).await, None, "taken by the old stream");
        assert_eq!(next(&outbox, second).await, Some(Body::Received(7)));
    }

    #[tokio::test]
    async fn a_finished_outbox_delivers_its_queue_and_then_ends_the_stream() {
        let outbox = Outbox::default();
        let stream = open(&outbox);
        assert!(push(&outbox, 3));
        assert_eq!(outbox.finish(), stream.stream);
        assert!(!push(&outbox, 4));
        assert_eq!(next(&outbox, stream).await, Some(Body::Received(3)));
        assert!(outbox.next(stream).await.is_none());
        outbox.close();
        outbox.closed(stream.stream).await;
        outbox.open();
        assert!(push(&outbox, 5));
    }

    #[tokio::test]
    async fn a_finished_outbox_keeps_the_main_stream_until_the_peer_has_read_the_bypass() {
        let outbox = Outbox::default();
        let main = open(&outbox);
        outbox.start_flow_control(false);
        outbox.open_bypass();
        let bypass = outbox.reader(Lane::Bypass);
        outbox.push_control("test", Body::Packed(vec![0; 20_000].into()));
        assert!(next(&outbox, main).await.is_some());
        outbox.sent(main, 20_000);
        let request = Envelope::new(ClusterId(0), NodeId(0), Message::StartAsk);
        let parcel = Parcel {
            body: Body::Received(3),
            kind: "test",
            request_ids: None,
        };
        assert!(outbox.push(Label::of(&request), 2, parcel));
        outbox.finish();
        assert_eq!(next(&outbox, bypass).await, Some(Body::Received(3)));
        let mark = outbox.sent(bypass, 2).unwrap();
        let mut end = std::pin::pin!(outbox.next(main));
        assert!(futures_util::poll!(&mut end).is_pending());
        outbox.acknowledge(Lane::Bypass, mark.sent_bytes);
        assert!(end.await.is_none());
    }

    #[tokio::test]
    async fn a_waiting_stream_is_woken_by_a_parcel_and_by_closing() {
        let outbox = Arc::new(Outbox::default());
        let stream = open(&outbox);
        let taker = Arc::clone(&outbox);
        let taking =
            tokio::spawn(async move { (next(&taker, stream).await, next(&taker, stream).await) });
        tokio::task::yield_now().await;
        push(&outbox, 3);
        while !outbox.lock().link.is_empty() {
            tokio::task::yield_now().await;
        }
        outbox.close();
        assert_eq!(taking.await.unwrap(), (Some(Body::Received(3)), None));
    }
}
