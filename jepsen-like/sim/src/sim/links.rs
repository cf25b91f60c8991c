//! *Thin links*: connections that run the core's [flow control](hansa_consistency::flow) over wires with a rate and a finite buffer.
//!
//! Each direction between two nodes is a connection with a [`Link`], which the simulator drives as `node/src/peers/` does. The connection
//! opens and closes when its sender learns that the link is up or down. Its acknowledgements use the opposite direction.
//!
//! All connections from one region to another share a wire. As with TCP, a connection delivers its frames in order and loses none:
//!
//! - Frames that exceed the wire's buffer wait at their sender, so a link's bypass waits only for the buffer. Meanwhile, one frame in each
//!   second overflows the buffer, and arrives one round trip later.
//! - Frames wait at a cut. If the cut lasts, the connection breaks, and reconnects once both directions are open.
//!
//! Outside the focus `bulk`, a few connections have a bypass that delivers nothing. The network's other faults apply to a message after its last part has arrived.
//!
//! | File | Contents |
//! | --- | --- |
//! | `scale.rs` | The sizes that the links see |
//! | `reachability.rs` | The check that a busy link does not look like a failure (F1, F2) |
//! | `bulk.rs` | The focus `bulk`, which checks latency and throughput (F3 to F7) |

pub(super) mod bulk;
mod reachability;
pub(super) mod scale;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::event::Event;
use hansa_consistency::flow::{Class, Label, Lane, Link, LinkReport, Mark, Piece};
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::message::{Envelope, Message};
use hansa_jepsen_check::random::Random;

use self::scale::Scale;
use super::rare::Case;
use super::world::{Scheduled, World};

/// The rates of the wires between regions in bytes per second, which are 10, 20 and 100 Mbit/s.
const RATES: [u64; 3] = [1_250_000, 2_500_000, 12_500_000];
/// The rate of the wire within a region in bytes per second, which is 1 Gbit/s.
const REGION_RATE: u64 = 125_000_000;
/// The range of a wire's buffer, in microseconds at the wire's rate.
const BUFFER_US: (u64, u64) = (20_000, 300_000);
/// The interval at which a connection with a backlog loses a frame, in microseconds.
const OVERFLOW_US: u64 = 1_000_000;
/// The interval at which a frame tries to cross a cut, in microseconds.
const RETRANSMIT_US: u64 = 200_000;
/// The time at a cut after which keep-alive pings break a connection, in microseconds.
const KEEP_ALIVE_US: u64 = 4_000_000;
/// The size of an acknowledgement, in bytes.
const ACKNOWLEDGEMENT_BYTES: usize = 64;
/// The largest message that shares a frame, in bytes. A real node has the same limit.
const PACKED_BYTES_MAX: usize = 4 << 10;

/// The connections and wires of a run.
#[derive(Debug)]
pub(super) struct Links {
    /// The rate of the wires between regions.
    bytes_per_second: u64,
    buffer_us: u64,
    pub(super) scale: Scale,
    /// The newest connection of each sender and receiver.
    connections: BTreeMap<(NodeId, NodeId), Connection>,
    opened: u64,
    pub(super) has_dead_bypasses: bool,
    /// The time at which each wire will have sent its buffer, in microseconds.
    busy_until_us: BTreeMap<(RegionId, RegionId), u64>,
    /// The unscaled bytes of the entries and rows that have reached each node.
    bulk_bytes: BTreeMap<NodeId, usize>,
    monitor: reachability::Monitor,
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Channel {
    /// The connection's sender and receiver.
    pub(super) ends: (NodeId, NodeId),
    number: u64,
    lane: Lane,
    /// Whether this is the direction of the acknowledgements.
    is_reverse: bool,
}

impl Channel {
    /// The position of this channel's frames in its connection.
    fn index(self) -> usize {
        2 * self.lane as usize + usize::from(self.is_reverse)
    }

    /// The nodes that write and read this channel's frames.
    pub(super) fn direction(self) -> (NodeId, NodeId) {
        match self.is_reverse {
            true => (self.ends.1, self.ends.0),
            false => self.ends,
        }
    }
}

#[derive(Debug)]
struct Connection {
    number: u64,
    /// The lives of the sender and the receiver when they connected.
    lives: (u64, u64),
    is_open: bool,
    link: Link<Parcel>,
    /// The frames on their way in each lane and direction, with the times of their arrival.
    frames: [VecDeque<(u64, Frame)>; 4],
    /// The messages whose first parts have arrived, by queue.
    assembly: BTreeMap<u32, Envelope>,
    /// Each queued message has a clone, so the count shows the messages that the link has removed.
    queued: Arc<()>,
    /// The last time at which a fault has affected the connection, in microseconds.
    disturbed_us: u64,
    overflowed_us: u64,
}

#[derive(Debug)]
struct Parcel {
    envelope: Envelope,
    is_packed: bool,
    _queued: Arc<()>,
}

#[derive(Debug)]
enum Frame {
    Data(Vec<Piece<Envelope>>, Option<Mark>),
    Acknowledgement(u64),
}

impl Links {
    /// Draws the links of a seed, with a generator of their own.
    pub(super) fn draw(seed: u64) -> Links {
        let random = &mut Random::new(seed ^ 0x11c5);
        let bytes_per_second = RATES[random.below(RATES.len() as u64) as usize];
        Links {
            bytes_per_second,
            buffer_us: random.between(BUFFER_US.0, BUFFER_US.1),
            scale: Scale::draw(bytes_per_second, random),
            connections: BTreeMap::new(),
            opened: 0,
            has_dead_bypasses: true,
            busy_until_us: BTreeMap::new(),
            bulk_bytes: BTreeMap::new(),
            monitor: reachability::Monitor::default(),
        }
    }

    /// Returns `None` if a newer connection has replaced the channel's connection.
    fn connection(&mut self, channel: Channel) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(&channel.ends);
        connection.filter(|it| it.number == channel.number)
    }
}

impl Connection {
    /// Takes the next frame and its size: one piece, or several whole messages that can share a frame.
    fn next_frame(&mut self, lane: Lane, now: Duration) -> Option<(Frame, usize)> {
        let pieces = self.link.next_frame(lane, |it| it.is_packed)?;
        let bytes = pieces.iter().map(|it| it.bytes).sum();
        let pieces = pieces.into_iter().map(dequeued).collect();
        Some((Frame::Data(pieces, self.link.sent(lane, now, bytes)), bytes))
    }

    /// Returns the message that a piece completes.
    fn assemble(&mut self, piece: Piece<Envelope>) -> Option<Envelope> {
        let envelope = piece
            .message
            .or_else(|| self.assembly.remove(&piece.queue))?;
        if piece.left == 0 {
            return Some(envelope);
        }
        let unfinished = self.assembly.insert(piece.queue, envelope);
        assert!(unfinished.is_none(), "a queue has mixed two messages");
        None
    }
}

fn dequeued(piece: Piece<Parcel>) -> Piece<Envelope> {
    Piece {
        message: piece.message.map(|it| it.envelope),
        queue: piece.queue,
        bytes: piece.bytes,
        left: piece.left,
        class: piece.class,
        keyspace: piece.keyspace,
    }
}

/// Whether a message belongs to log replication, whose small messages share frames.
fn is_packable(message: &Message) -> bool {
    match message {
        Message::Append(_) | Message::Committed { .. } | Message::Acknowledge { .. } => true,
        Message::Relayed(original) => matches!(original.message, Message::Append(_)),
        _ => false,
    }
}

impl World {
    /// The life of a node that is running.
    fn running_life(&self, id: NodeId) -> Option<u64> {
        let node = self.nodes.get(&id).filter(|it| it.replica.is_some());
        node.map(|it| it.life)
    }

    /// Whether a thin link has queued messages, or bulk data on its way.
    pub(super) fn has_backlog(&self) -> bool {
        let is_bulk = |it: &(u64, Frame)| matches!(&it.1, Frame::Data(pieces, _) if pieces.iter().any(|it| it.class == Class::Bulk));
        let mut connections = self.links.iter().flat_map(|it| it.connections.values());
        connections.any(|it| {
            it.is_open && (it.link.has_queued_on(Lane::Main) || it.frames[0].iter().any(is_bulk))
        })
    }

    /// Whether two nodes can connect. The handshake of a thin link does not cross any kind of cut.
    pub(super) fn can_connect(&self, a: NodeId, b: NodeId) -> bool {
        match self.links {
            Some(_) => !self.network.drops_all(a, b) && !self.network.drops_all(b, a),
            None => self.network.connects(a, b),
        }
    }

    /// Opens or closes a node's connection to a peer. The frames that a closed connection has sent can still arrive.
    pub(super) fn set_connection(&mut self, from: NodeId, to: NodeId, is_up: bool) {
        let lives = self.running_life(from).zip(self.running_life(to));
        let is_in_region = self.region_of(from) == self.region_of(to);
        let Some(links) = &mut self.links else {
            return;
        };
        if let Some(known) = links.connections.get_mut(&(from, to)) {
            known.is_open &= is_up && Some(known.lives) == lives;
            if known.is_open {
                return;
            }
        }
        let Some(lives) = lives.filter(|_| is_up) else {
            return;
        };
        let mut link = Link::default();
        link.start(is_in_region);
        link.set_bypass(!is_in_region);
        links.opened += 1;
        let connection = Connection {
            number: links.opened,
            lives,
            is_open: true,
            link,
            frames: Default::default(),
            assembly: BTreeMap::new(),
            queued: Arc::new(()),
            disturbed_us: self.now_us,
            overflowed_us: 0,
        };
        links.connections.insert((from, to), connection);
    }

    /// Queues a message on the sender's connection. Drops the message if that connection is not open.
    pub(super) fn send_on_link(&mut self, from: NodeId, to: NodeId, mut envelope: Envelope) {
        let (life, now_us) = (self.running_life(from), self.now_us);
        let wire = (self.region_of(from), self.region_of(to));
        let Some(links) = &mut self.links else {
            return;
        };
        let connection = links.connections.get_mut(&(from, to));
        let Some(connection) = connection.filter(|it| it.is_open && Some(it.lives.0) == life)
        else {
            return;
        };
        connection.link.omit_queued(&mut envelope.message);
        let label = Label::of(&envelope);
        let bytes = links.scale.size_of(&envelope.message, wire, now_us);
        let is_push = matches!(envelope.message, Message::Append(_));
        let parcel = Parcel {
            is_packed: is_packable(&envelope.message) && bytes <= PACKED_BYTES_MAX,
            envelope,
            _queued: Arc::clone(&connection.queued),
        };
        let queued = Arc::strong_count(&connection.queued);
        let now = Duration::from_micros(now_us);
        let is_queued = connection.link.push(now, label, bytes, parcel);
        let has_replaced = is_queued && Arc::strong_count(&connection.queued) < queued;
        let counts = &mut self.census.counts;
        counts.add_if(Case::DroppedPush, is_push && !is_queued);
        counts.add_if(Case::ReplacedPush, has_replaced);
        let channel = Channel {
            ends: (from, to),
            number: connection.number,
            lane: Lane::Main,
            is_reverse: false,
        };
        self.send_frames(channel);
    }

    fn connection(&mut self, channel: Channel) -> Option<&mut Connection> {
        self.links.as_mut()?.connection(channel)
    }

    /// Sends all frames that the channel's link allows.
    fn send_frames(&mut self, mut channel: Channel) {
        let now = Duration::from_micros(self.now_us);
        for lane in [Lane::Bypass, Lane::Main] {
            (channel.lane, channel.is_reverse) = (lane, false);
            let next = |it: &mut Connection| it.next_frame(lane, now);
            while let Some((frame, bytes)) = self.connection(channel).and_then(next) {
                let is_passing = lane == Lane::Bypass && bytes > 0;
                self.census.counts.add_if(Case::Bypassed, is_passing);
                self.put_on_wire(channel, frame, bytes);
            }
        }
    }

    fn put_on_wire(&mut self, channel: Channel, frame: Frame, bytes: usize) {
        let (from, to) = channel.direction();
        let wire = (self.region_of(from), self.region_of(to));
        let delay_us = self.network.delay_us(wire.0, wire.1);
        let Some(links) = &mut self.links else {
            return;
        };
        if channel.lane == Lane::Bypass && links.has_dead_bypasses && channel.number % 7 == 3 {
            return self.census.counts.add(Case::DeadBypass);
        }
        let rate = match wire.0 == wire.1 {
            true => REGION_RATE,
            false => links.bytes_per_second,
        };
        let busy_us = links.busy_until_us.entry(wire).or_default();
        let (full_us, takes_us) = (
            self.now_us + links.buffer_us,
            bytes as u64 * 1_000_000 / rate,
        );
        let is_full = *busy_us > full_us;
        *busy_us = self.now_us.max(*busy_us) + takes_us;
        // A bypass and the acknowledgements have no backlog of their own.
        let has_backlog = is_full && channel.lane == Lane::Main && !channel.is_reverse;
        let leaves_us = match has_backlog {
            true => *busy_us,
            false => (*busy_us).min(full_us + takes_us),
        };
        let Some(connection) = links.connection(channel) else {
            return;
        };
        let overflows = has_backlog && self.now_us >= connection.overflowed_us + OVERFLOW_US;
        if overflows {
            connection.overflowed_us = self.now_us;
        }
        let arrives_us = leaves_us + if overflows { 3 * delay_us } else { delay_us };
        self.census.counts.add_if(Case::Overflow, overflows);
        let frames = &mut connection.frames[channel.index()];
        frames.push_back((arrives_us, frame));
        if frames.len() == 1 {
            self.schedule(arrives_us - self.now_us, Scheduled::Frame(channel));
        }
    }

    /// Lets a node read the oldest frame of a channel.
    pub(super) fn receive_frame(&mut self, channel: Channel) {
        self.check_reachability_if_due();
        match self.take_frame(channel) {
            Some(Frame::Data(pieces, mark)) => self.receive_data(channel, pieces, mark),
            Some(Frame::Acknowledgement(bytes)) => self.receive_acknowledgement(channel, bytes),
            None => {}
        }
    }

    /// Takes a channel's oldest frame, and schedules the next. Returns `None` if the frame waits at a cut, or has lost its reader.
    fn take_frame(&mut self, channel: Channel) -> Option<Frame> {
        let ((from, to), (writer, reader)) = (channel.ends, channel.direction());
        let (is_cut, now_us) = (self.network.drops_all(writer, reader), self.now_us);
        let lives = (self.running_life(from), self.running_life(to));
        let connection = self.connection(channel)?;
        let has_sender = connection.is_open && lives.0 == Some(connection.lives.0);
        let has_reader = match channel.is_reverse {
            true => has_sender,
            false => lives.1 == Some(connection.lives.1),
        };
        let frames = &mut connection.frames[channel.index()];
        if !has_reader || (is_cut && !has_sender) {
            frames.clear();
            return None;
        }
        if is_cut {
            connection.disturbed_us = now_us;
            if now_us < frames.front()?.0 + KEEP_ALIVE_US {
                self.schedule(RETRANSMIT_US, Scheduled::Frame(channel));
            } else {
                (connection.is_open, connection.frames) = (false, Default::default());
                self.schedule(0, Scheduled::Link(from, to, false));
                self.schedule(RETRANSMIT_US, Scheduled::Link(from, to, true));
            }
            return None;
        }
        let (_, frame) = frames.pop_front()?;
        if let Some(next_us) = frames.front().map(|it| it.0) {
            self.schedule(next_us.saturating_sub(now_us), Scheduled::Frame(channel));
        }
        Some(frame)
    }

    fn receive_data(&mut self, channel: Channel, pieces: Vec<Piece<Envelope>>, mark: Option<Mark>) {
        let (from, to) = channel.ends;
        if let Some(mark) = mark {
            let reverse = Channel {
                is_reverse: true,
                ..channel
            };
            let acknowledgement = Frame::Acknowledgement(mark.sent_bytes);
            self.put_on_wire(reverse, acknowledgement, ACKNOWLEDGEMENT_BYTES);
            if let Some(lags) = mark.lags {
                let counts = &mut self.census.counts;
                counts.add_if(Case::UrgentLag, !lags[Class::Urgent as usize].is_zero());
                self.deliver(to, Event::LinkBusy(from, LinkReport::Incoming(lags)));
            }
        }
        for piece in pieces {
            if piece.left > 0 {
                self.census.counts.add(match piece.class {
                    Class::Bulk => Case::BulkPart,
                    Class::Urgent | Class::Value => Case::ValuePart,
                });
            }
            if let Some(envelope) = self.connection(channel).and_then(|it| it.assemble(piece)) {
                self.receive_message(channel, envelope);
            }
        }
    }

    fn receive_message(&mut self, channel: Channel, envelope: Envelope) {
        let ((from, to), now_us) = (channel.ends, self.now_us);
        let has_echo = match &envelope.message {
            Message::Heartbeat(heartbeat) => Some(heartbeat.echo.is_some()),
            _ => None,
        };
        let is_page = matches!(envelope.message, Message::Snapshot(_));
        self.census.counts.add_if(Case::CopiedPage, is_page);
        if let Some(links) = &mut self.links {
            *links.bulk_bytes.entry(to).or_default() += scale::bulk_bytes(&envelope.message);
        }
        let arrives = self.propagate(from, to, envelope);
        // A node stops echoing for a moment after some changes of membership, to make its peer report all log positions again.
        let is_disturbed = has_echo.is_some_and(|it| !it || !arrives);
        if let Some(connection) = self.connection(channel).filter(|_| is_disturbed) {
            connection.disturbed_us = now_us;
        }
    }

    fn receive_acknowledgement(&mut self, channel: Channel, sent_bytes: u64) {
        let now = Duration::from_micros(self.now_us);
        let Some(connection) = self.connection(channel) else {
            return;
        };
        let queued = Arc::strong_count(&connection.queued);
        let report = connection.link.acknowledge(channel.lane, now, sent_bytes);
        let has_dropped = Arc::strong_count(&connection.queued) < queued;
        self.census.counts.add_if(Case::StaleVote, has_dropped);
        self.send_frames(channel);
        if let Some(report) = report {
            self.deliver(channel.ends.0, Event::LinkBusy(channel.ends.1, report));
        }
    }
}
