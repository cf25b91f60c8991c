//! Flow control for the link to one peer: which bytes are sent next, and how many may be on their way.
//!
//! A network has limited capacity, and serves its buffers in order. Once a heartbeat is in those buffers, it cannot pass the megabytes
//! before it. So a [`Link`] keeps messages in its own queues, and gives the network only slightly more than it can carry.
//!
//! # Terms
//!
//! - A *frame* is what the caller sends at a time. It has whole messages, or one *part* of a large message.
//! - A [`Mark`] on a frame asks the receiver for an acknowledgement. Bytes are *in flight* until a later mark is acknowledged.
//! - The *window* is the limit on the bytes in flight. `window.rs` derives it from the acknowledgements, so no rate is configured.
//! - The *bypass* is a second connection between regions, for urgent messages (`bypass.rs`).
//! - The *lag* of a [`Class`] is the time that its oldest message has lost in queues. Both replicas get it in a [`LinkReport`].
//!
//! # Rules
//!
//! - While everything fits into the window, messages leave whole and in order.
//! - Otherwise, urgent messages go first, and may exceed the window. Large requests get three quarters of the rest if bulk data waits too.
//! - While large messages crowd the main connection, urgent messages take the bypass, up to half a window of them. Heartbeats do not.
//! - Within a class, the keyspaces take turns. The log entries of a keyspace stay in order.
//! - A log entry is not queued twice: the reply to a pull replaces the queued pushes of its shard.
//! - A large vote or answer to a read is dropped if it cannot start for seconds. A round ends with its fastest quorum, so the slowest link
//!   would otherwise collect messages that no node waits for.
//! - A link whose queues are full drops pushes first, and urgent messages last.
//!
//! The replica uses the reports to suspend its timeouts (`replica/peer/lags.rs`), and to admit strong writes
//! (`replica/strong/link_share.rs`).

mod bypass;
mod class;
mod queues;
#[cfg(test)]
mod tests;
mod window;

use std::collections::VecDeque;
use std::time::Duration;

use self::bypass::Bypass;
use self::class::Role;
pub use self::class::{Class, Label};
use self::queues::{Queued, Queues};
use self::window::Window;
use crate::key::KeyspaceId;
use crate::limits::flow::{
    BULK_COST, CROWDED_BYTES, LEAST_LAG, MARK_INTERVAL, PART_BYTES_MAX, PARTS_PER_WINDOW,
    PASSING_FORWARDS_MAX, QUEUED_MESSAGE_BYTES, SHARED_FRAME_BYTES, URGENT_BYTES_MAX,
    URGENT_HEADROOM_BYTES, VOTE_WAIT_MAX,
};
use crate::message::Message;

/// The lag of each class, in the order of [`Class::ALL`]. It is zero if the class does not have to wait.
pub type Lags = [Duration; 3];

/// One of a link's connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// The connection that can carry any message.
    Main,
    /// The connection on which urgent messages pass large ones.
    Bypass,
}

/// A request for an acknowledgement, which travels with a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    /// The bytes that the lane has sent, including this frame. The acknowledgement repeats the number.
    pub sent_bytes: u64,
    /// The sender's lags. The receiver passes them to its replica in [`LinkReport::Incoming`].
    pub lags: Option<Lags>,
}

/// Evidence that a busy link makes progress. An idle link causes no reports, except one that ends its lags.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkReport {
    /// The peer has acknowledged bytes.
    Outgoing {
        /// The lags of the link to the peer.
        lags: Lags,
        /// The window of that link, in bytes.
        window: usize,
    },
    /// A frame with these lags has arrived from the peer.
    Incoming(Lags),
}

/// A whole message, or the next part of one.
#[derive(Debug)]
pub struct Piece<T> {
    /// The message, in its first piece. The caller keeps it until the last piece.
    pub message: Option<T>,
    /// Identifies the message among those that are partly sent.
    pub queue: u32,
    /// The size of this piece, in the unit of [`Link::push`].
    pub bytes: usize,
    /// The size of the message's later pieces.
    pub left: usize,
    /// The class of the message.
    pub class: Class,
    /// The keyspace of the message, if it has one.
    pub keyspace: Option<KeyspaceId>,
}

/// A mark that has not been acknowledged.
#[derive(Debug)]
struct OpenMark {
    sent_bytes: u64,
    sent_at: Duration,
    in_flight: usize,
}

/// The sending end of a link. `T` is the caller's form of a message. Its times must be monotonic, and about
/// the time since 1970, so that all nodes measure their links at once.
#[derive(Debug)]
pub struct Link<T> {
    /// The urgent messages, and the others that fitted into the window when they arrived.
    ready: VecDeque<Queued<T>>,
    ready_bytes: usize,
    values: Queues<T>,
    bulk: Queues<T>,
    /// The approximate memory of all queued messages, in bytes.
    memory: usize,
    /// The weighted bytes that each class has sent. The waiting class with the lowest count goes next.
    served: [u64; 3],
    /// Whether urgent messages alone exceed the link's capacity. They then lose their precedence, so that the logs still advance.
    is_urgent_backlogged: bool,
    /// The forwarded requests since the last one that found no large one waiting.
    passing_forwards: usize,
    /// `None` if the peer does not acknowledge marks.
    window: Option<Window>,
    bypass: Option<Bypass<T>>,
    /// The position up to which the main connection has sent bytes that were large or had to wait.
    crowded_until: u64,
    marks: VecDeque<OpenMark>,
    sent_bytes: u64,
    acknowledged_bytes: u64,
    /// The bytes in flight up to which bulk data may grow before the next acknowledgement. A whole window at once would be a long queue.
    ramp_bytes: usize,
    /// The position and the time of the newest mark.
    marked: (u64, Duration),
    /// Whether the last report to this node's replica had a lag, and whether the last mark had one.
    has_reported_lag: bool,
    has_marked_lag: bool,
}

impl<T> Default for Link<T> {
    fn default() -> Link<T> {
        Link {
            ready: VecDeque::new(),
            ready_bytes: 0,
            values: Queues::default(),
            bulk: Queues::default(),
            memory: 0,
            served: [0; 3],
            is_urgent_backlogged: false,
            passing_forwards: 0,
            window: None,
            bypass: None,
            crowded_until: 0,
            marks: VecDeque::new(),
            sent_bytes: 0,
            acknowledged_bytes: 0,
            ramp_bytes: 0,
            marked: (0, Duration::ZERO),
            has_reported_lag: false,
            has_marked_lag: false,
        }
    }
}

impl<T> Link<T> {
    /// Starts flow control, once the peer has said that it acknowledges marks. Until then, messages leave whole and in order.
    pub fn start(&mut self, is_in_region: bool) {
        self.window = Some(Window::new(is_in_region));
        self.acknowledged_bytes = self.sent_bytes;
    }

    /// Records that the bypass has connected, or has broken and lost its messages. The peer must acknowledge marks.
    pub fn set_bypass(&mut self, is_open: bool) {
        self.bypass = is_open.then(Bypass::default);
    }

    /// Whether the lane has something to send, now or once its window allows.
    pub fn has_queued_on(&self, lane: Lane) -> bool {
        match lane {
            Lane::Main => self.memory > 0,
            Lane::Bypass => self.bypass.as_ref().is_some_and(Bypass::has_frame),
        }
    }

    /// Whether the peer has all messages once it has read the main connection's frames.
    pub fn is_empty(&self) -> bool {
        self.memory == 0 && self.bypass.as_ref().is_none_or(|it| it.load() == 0)
    }

    /// Removes the shards whose entries are queued from a list of log positions, so that the peer does not pull those entries.
    pub fn omit_queued(&self, message: &mut Message) {
        if let Message::ExchangeReply { vectors } = message {
            let queued = self.bulk.shards();
            vectors.retain(|(shard, _)| !queued.contains(shard));
        }
    }

    /// Queues a message of about `bytes` bytes. Returns `false` if the message is dropped.
    pub fn push(&mut self, now: Duration, label: Label, bytes: usize, message: T) -> bool {
        let mut class = label.class(bytes);
        if label.role == Role::Forward {
            let passes = self.values.has_queue(label.queue(Class::Value));
            self.passing_forwards = if passes { self.passing_forwards + 1 } else { 0 };
            if self.passing_forwards > PASSING_FORWARDS_MAX {
                class = Class::Value;
            }
        }
        if self.memory + bytes + QUEUED_MESSAGE_BYTES > label.memory_limit(class) {
            self.bulk.note_dropped(label);
            return false;
        }
        let queued = Queued {
            message: Some(message),
            label,
            class,
            bytes,
            since: now,
        };
        if let Some(bypass) = self.bypass_for(class).filter(|_| label.may_bypass()) {
            bypass.push(queued);
            return true;
        }
        let fits = self.values.is_empty()
            && self.bulk.is_empty()
            && bytes <= self.part_bytes()
            && self.in_flight() + self.ready_bytes + bytes <= self.limit(class);
        match class {
            Class::Value if !fits => self.values.push(queued),
            Class::Bulk if !fits => {
                if self.bulk.is_useless(label) {
                    return false;
                }
                self.memory -= self.bulk.remove_replaced(label);
                self.bulk.push(queued);
            }
            _ => {
                self.ready_bytes += bytes;
                self.ready.push_back(queued);
            }
        }
        self.memory += bytes + QUEUED_MESSAGE_BYTES;
        true
    }

    /// Returns the bypass if a message of this class takes it now.
    fn bypass_for(&mut self, class: Class) -> Option<&mut Bypass<T>> {
        let is_wanted = class == Class::Urgent && self.is_crowded();
        let most = (self.window.as_ref()?.estimate() / 2).min(URGENT_HEADROOM_BYTES);
        let bypass = self.bypass.as_mut();
        bypass.filter(|it| is_wanted && it.load() < most && !it.is_overdue())
    }

    /// Whether TCP may be holding back large messages on the main connection.
    fn is_crowded(&self) -> bool {
        let has_large = self.crowded_until > self.acknowledged_bytes;
        (has_large && self.in_flight() >= CROWDED_BYTES)
            || !self.values.is_empty()
            || !self.bulk.is_empty()
    }

    /// Takes the contents of a lane's next frame: one piece, or several whole messages for which `can_share` holds. A frame that only
    /// measures the round trip has no pieces. Returns `None` if nothing may be sent until the next [`Link::push`] or [`Link::acknowledge`].
    pub fn next_frame(&mut self, lane: Lane, can_share: fn(&T) -> bool) -> Option<Vec<Piece<T>>> {
        if lane == Lane::Bypass {
            return self.bypass.as_mut()?.next_frame();
        }
        let first = self.pop(None)?;
        let is_shared = first.left == 0 && first.message.as_ref().is_some_and(can_share);
        let most = self.part_bytes().min(SHARED_FRAME_BYTES);
        let mut bytes = first.bytes;
        let mut pieces = vec![first];
        while is_shared
            && bytes < most
            && let Some(piece) = self.pop(Some(can_share))
        {
            bytes += piece.bytes;
            pieces.push(piece);
        }
        Some(pieces)
    }

    /// Takes the next piece. With `joins`, takes only a whole message that can join the current frame.
    fn pop(&mut self, joins: Option<fn(&T) -> bool>) -> Option<Piece<T>> {
        let (class, part_bytes) = (self.next_class()?, self.part_bytes());
        if let Some(joins) = joins {
            let head = match class {
                Class::Urgent => self.ready.front()?,
                Class::Value => self.values.head()?,
                Class::Bulk => self.bulk.head()?,
            };
            if head.bytes > part_bytes || !head.message.as_ref().is_some_and(joins) {
                return None;
            }
        }
        let piece = match class {
            Class::Urgent => {
                let piece = self.ready.pop_front()?.take(usize::MAX);
                self.ready_bytes -= piece.bytes;
                self.is_urgent_backlogged &= !self.ready.is_empty();
                piece
            }
            Class::Value => self.values.pop(part_bytes)?,
            Class::Bulk => self.bulk.pop(part_bytes)?,
        };
        self.memory -= piece.bytes + usize::from(piece.left == 0) * QUEUED_MESSAGE_BYTES;
        self.count_served(class, piece.bytes);
        if class != Class::Urgent || piece.bytes > URGENT_BYTES_MAX {
            self.crowded_until = self.sent_bytes + 1;
        }
        Some(piece)
    }

    /// Records a frame that the caller is about to send. Returns the mark to send with it.
    pub fn sent(&mut self, lane: Lane, now: Duration, bytes: usize) -> Option<Mark> {
        if lane == Lane::Bypass {
            return Some(self.bypass.as_mut()?.sent(now, bytes));
        }
        self.sent_bytes += bytes as u64;
        let (sent_bytes, (marked_bytes, marked_at)) = (self.sent_bytes, self.marked);
        let is_due = sent_bytes - marked_bytes >= self.part_bytes() as u64 / 2
            || now >= marked_at + MARK_INTERVAL;
        self.window.as_ref().filter(|_| is_due)?;
        self.marked = (sent_bytes, now);
        self.marks.push_back(OpenMark {
            sent_bytes,
            sent_at: now,
            in_flight: self.in_flight(),
        });
        let lags = self.lags(now);
        let lags = is_news(&mut self.has_marked_lag, lags).then_some(lags);
        Some(Mark { sent_bytes, lags })
    }

    /// Handles the acknowledgement of a mark, and of all earlier ones. Returns the report for this node's replica.
    pub fn acknowledge(
        &mut self,
        lane: Lane,
        now: Duration,
        sent_bytes: u64,
    ) -> Option<LinkReport> {
        if lane == Lane::Bypass {
            self.bypass.as_mut()?.acknowledge(now, sent_bytes);
            return None;
        }
        let count = self.marks.partition_point(|it| it.sent_bytes <= sent_bytes);
        let mark = self.marks.drain(..count).next_back()?;
        self.memory -= self.values.remove_stale(now.saturating_sub(VOTE_WAIT_MAX));
        let acknowledged = (mark.sent_bytes - self.acknowledged_bytes) as usize;
        self.ramp_bytes = match self.bulk.is_empty() {
            true => self.in_flight(),
            false => self.limit(Class::Bulk),
        } + acknowledged / 2;
        self.acknowledged_bytes = mark.sent_bytes;
        let is_crowded = self.is_crowded();
        let network_trip = self.bypass.as_mut().and_then(|bypass| {
            bypass.note_main(mark.sent_at);
            is_crowded.then(|| bypass.probe(now))?;
            bypass.trip()
        });
        let (window, trip) = (self.window.as_mut()?, now.saturating_sub(mark.sent_at));
        window.sample(now, mark.in_flight, trip, network_trip);
        let (window, lags) = (window.estimate(), self.lags(now));
        is_news(&mut self.has_reported_lag, lags).then_some(LinkReport::Outgoing { lags, window })
    }

    /// The size up to which a message is sent whole. An urgent message waits for at most one such frame.
    fn part_bytes(&self) -> usize {
        let part = |it: &Window| (it.bytes() / PARTS_PER_WINDOW).min(PART_BYTES_MAX);
        self.window.as_ref().map_or(usize::MAX, part)
    }

    fn in_flight(&self) -> usize {
        (self.sent_bytes - self.acknowledged_bytes) as usize
    }

    /// The bytes in flight at which a class stops sending.
    fn limit(&self, class: Class) -> usize {
        match &self.window {
            None => usize::MAX,
            Some(window) if class == Class::Urgent || self.is_urgent_backlogged => {
                window.estimate() + URGENT_HEADROOM_BYTES
            }
            Some(window) if class == Class::Bulk => {
                let ramp = self.ramp_bytes.max(window.estimate() / 3);
                ramp.min(window.bytes())
            }
            Some(window) => window.bytes(),
        }
    }

    fn queued_bytes(&self, class: Class) -> usize {
        match class {
            Class::Urgent => self.ready_bytes,
            Class::Value => self.values.bytes(),
            Class::Bulk => self.bulk.bytes(),
        }
    }

    /// The time since which the oldest message of a class has been queued.
    fn oldest(&self, class: Class) -> Option<Duration> {
        match class {
            Class::Urgent => self.ready.front().map(|it| it.since),
            Class::Value => self.values.oldest(),
            Class::Bulk => self.bulk.oldest(),
        }
    }

    fn has_queued(&self, class: Class) -> bool {
        match class {
            Class::Urgent => !self.ready.is_empty(),
            Class::Value => !self.values.is_empty(),
            Class::Bulk => !self.bulk.is_empty(),
        }
    }

    fn next_class(&mut self) -> Option<Class> {
        // Without an open mark, no acknowledgement would ever make room.
        let has_room = |it: &Self, class| it.marks.is_empty() || it.in_flight() < it.limit(class);
        if self.has_queued(Class::Urgent) {
            self.is_urgent_backlogged |= !has_room(self, Class::Urgent);
            if !self.is_urgent_backlogged {
                return Some(Class::Urgent);
            }
        }
        let waiting = Class::ALL.into_iter().filter(|it| self.has_queued(*it));
        let class = waiting.min_by_key(|it| self.served[*it as usize])?;
        has_room(self, class).then_some(class)
    }

    /// Advances a class's count. No other class stays behind the previous count, so that an idle class saves up no turns.
    fn count_served(&mut self, class: Class, bytes: usize) {
        if class == Class::Urgent && !self.is_urgent_backlogged {
            return;
        }
        let before = self.served[class as usize];
        self.served = self.served.map(|it| it.max(before));
        let cost = if class == Class::Bulk { BULK_COST } else { 1 };
        self.served[class as usize] += bytes as u64 * cost;
    }

    fn lags(&self, now: Duration) -> Lags {
        let in_network = self.window.as_ref().map_or(Duration::ZERO, Window::delay);
        Class::ALL.map(|class| {
            let must_wait = self.in_flight() + self.queued_bytes(class) > self.limit(class);
            match self.oldest(class).map(|it| now.saturating_sub(it)) {
                Some(age) if must_wait => in_network + age.max(LEAST_LAG),
                _ => in_network,
            }
        })
    }
}

/// Whether lags must be reported: some class has one, or the previous report had one.
fn is_news(had_lag: &mut bool, lags: Lags) -> bool {
    let has_lag = lags != Lags::default();
    std::mem::replace(had_lag, has_lag) || has_lag
}
