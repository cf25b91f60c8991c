//! Packs the small messages of log replication into shared frames.
//!
//! Every write causes such a message to each replica. A frame for each would cost more than the write's own bytes: a protobuf message with
//! several nested parts, a gRPC frame, and a handoff between threads at each end. The receiving core gets the same messages in the same
//! order either way.
//!
//! A frame is a sequence of messages:
//!
//! ```text
//! append:       0 | header | log | first | list of entries | committed | silent | list of (origin | seq) | place | term | roster
//! committed:    1 | header | log | seq | term
//! acknowledge:  2 | header | log | seq | term
//! relayed:      3 | header | append
//! omitting:     4 | list of positions | append
//!
//! header:       cluster | from | start | incarnation | store sequence | configuration | clock | list of (node | place)
//! log:          keyspace | shard | origin
//! origin:       node | incarnation
//! place:        0, or 1 | after | number | clock
//! ```
//!
//! The cluster and the clocks have eight bytes, in little-endian order. All other numbers are varints. A list begins with its number of
//! items, and an entry with its length. An entry has the bytes that its writer has stored.

use bytes::{Buf as _, BufMut as _, Bytes};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, ShardId};
use hansa_consistency::message::{Append, Envelope, Message, Place, Prefix, Receiver, Run};
use hansa_consistency::version::{Origin, Seq};
use prost::encoding::{decode_varint, encode_varint};

use super::WireError;
use super::envelope::{Read, need};
use crate::limits::{PACKED_ENTRY_BYTES_MAX, PACKED_MESSAGES_MAX};

const APPEND: u8 = 0;
const COMMITTED: u8 = 1;
const ACKNOWLEDGE: u8 = 2;
const RELAYED: u8 = 3;
const OMITTING: u8 = 4;

/// A message that can share a frame.
pub(crate) struct Packable<'a> {
    envelope: &'a Envelope,
    body: Body<'a>,
}

enum Body<'a> {
    Append(&'a Append),
    /// An append in the envelope of its original sender.
    Relayed(&'a Envelope, &'a Append),
    Position {
        tag: u8,
        shard: ShardId,
        end: Prefix,
        term: u64,
    },
}

impl<'a> Packable<'a> {
    /// Returns `None` if the message needs a frame of its own.
    pub(crate) fn of(envelope: &'a Envelope) -> Option<Packable<'a>> {
        let position = |tag: u8, shard: ShardId, origin: Origin, seq: Seq, term: u64| {
            let end = Prefix { origin, seq };
            Body::Position {
                tag,
                shard,
                end,
                term,
            }
        };
        let body = match &envelope.message {
            Message::Append(append) => Body::Append(append),
            Message::Relayed(original) => match &original.message {
                Message::Append(append) => Body::Relayed(original, append),
                _ => return None,
            },
            Message::Committed {
                shard,
                origin,
                seq,
                continuation,
            } => position(COMMITTED, *shard, *origin, *seq, *continuation),
            Message::Acknowledge {
                shard,
                origin,
                seq,
                continuation,
            } => position(ACKNOWLEDGE, *shard, *origin, *seq, *continuation),
            _ => return None,
        };
        Some(Packable { envelope, body }).filter(|it| it.entry_bytes() <= PACKED_ENTRY_BYTES_MAX)
    }

    /// The total size of the message's log entries.
    pub(crate) fn entry_bytes(&self) -> usize {
        match self.body {
            Body::Append(append) | Body::Relayed(_, append) => {
                append.run.entries.iter().map(Bytes::len).sum()
            }
            Body::Position { .. } => 0,
        }
    }

    /// Appends the message to a frame.
    pub(crate) fn pack(&self, frame: &mut Vec<u8>) {
        let mut out = Output(frame);
        match self.body {
            Body::Append(append) => {
                let omitted = &self.envelope.omitted;
                if !omitted.is_empty() {
                    out.number(OMITTING);
                    out.length(omitted.len());
                    omitted.iter().for_each(|it| out.number(*it));
                }
                out.append(self.envelope, append);
            }
            Body::Relayed(original, append) => {
                out.header(RELAYED, self.envelope);
                out.append(original, append);
            }
            Body::Position {
                tag,
                shard,
                end,
                term,
            } => {
                out.header(tag, self.envelope);
                out.shard(shard);
                out.prefix(end);
                out.number(term);
            }
        }
    }
}

struct Output<'a>(&'a mut Vec<u8>);

impl Output<'_> {
    fn number(&mut self, number: impl Into<u64>) {
        encode_varint(number.into(), &mut *self.0);
    }

    fn length(&mut self, length: usize) {
        self.number(length as u64);
    }

    fn header(&mut self, tag: u8, envelope: &Envelope) {
        // The pattern names all fields, so that a new field cannot be forgotten. Only heartbeats have `clocks` and `marks_weak_writes`.
        let Envelope {
            cluster,
            from,
            start,
            incarnation,
            store_sequence,
            configuration,
            hlc,
            also,
            clocks: _,
            omitted: _,
            marks_weak_writes: _,
            message: _,
        } = envelope;
        self.number(tag);
        self.0.put_u64_le(cluster.0);
        self.number(from.0);
        self.number(*start);
        self.number(*incarnation);
        self.number(*store_sequence);
        self.number(*configuration);
        self.0.put_u64_le(hlc.0);
        self.length(also.len());
        for receiver in also {
            self.number(receiver.node.0);
            self.place(receiver.place);
        }
    }

    fn append(&mut self, envelope: &Envelope, append: &Append) {
        self.header(APPEND, envelope);
        self.shard(append.shard);
        self.prefix(Prefix {
            origin: append.run.origin,
            seq: append.run.first,
        });
        self.length(append.run.entries.len());
        for entry in &append.run.entries {
            self.length(entry.len());
            self.0.extend_from_slice(entry);
        }
        self.number(append.committed);
        self.number(append.silent);
        self.length(append.others.len());
        for other in &append.others {
            self.prefix(*other);
        }
        self.place(append.place);
        self.number(append.term);
        self.number(append.roster);
    }

    fn shard(&mut self, shard: ShardId) {
        self.number(shard.keyspace.0);
        self.number(shard.index);
    }

    fn prefix(&mut self, prefix: Prefix) {
        self.number(prefix.origin.node.0);
        self.number(prefix.origin.incarnation);
        self.number(prefix.seq);
    }

    fn place(&mut self, place: Option<Place>) {
        self.number(place.is_some());
        if let Some(place) = place {
            self.number(place.after);
            self.number(place.number);
            self.0.put_u64_le(place.complete.0);
        }
    }
}

/// Decodes the messages of a frame. They do not keep the frame's memory alive.
///
/// # Errors
/// [`WireError`] if a message is malformed, or if the frame has more messages than any sender puts into one.
pub(crate) fn unpack(frame: &[u8]) -> Result<Vec<Envelope>, WireError> {
    let (mut input, mut envelopes) = (Input(frame), Vec::new());
    while !input.0.is_empty() {
        if envelopes.len() == PACKED_MESSAGES_MAX {
            return Err(WireError { what: "frame" });
        }
        envelopes.push(match input.number("kind")? {
            OMITTING => Envelope {
                omitted: input.list("positions", |it| it.number("position"))?,
                ..input.append_envelope()?
            },
            tag => input.envelope(tag)?,
        });
    }
    Ok(envelopes)
}

/// The unread part of a frame. The fields of each struct expression below are in the order of the encoding.
struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn number<T: TryFrom<u64>>(&mut self, what: &'static str) -> Read<T> {
        let number = need(decode_varint(&mut self.0).ok(), what)?;
        need(T::try_from(number).ok(), what)
    }

    fn fixed(&mut self, what: &'static str) -> Read<u64> {
        need(self.0.try_get_u64_le().ok(), what)
    }

    fn flag(&mut self, what: &'static str) -> Read<bool> {
        match self.number::<u8>(what)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(WireError { what }),
        }
    }

    /// Allocates only for the items that it has read, so a wrong length costs no memory.
    fn list<T>(&mut self, what: &'static str, item: impl Fn(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        let length: usize = self.number(what)?;
        (0..length).map(|_| item(self)).collect()
    }

    fn envelope(&mut self, tag: u8) -> Read<Envelope> {
        Ok(Envelope {
            cluster: ClusterId(self.fixed("cluster")?),
            from: NodeId(self.number("node")?),
            start: self.number("start")?,
            incarnation: self.number("incarnation")?,
            store_sequence: self.number("store sequence")?,
            configuration: self.number("configuration")?,
            hlc: Hlc(self.fixed("clock")?),
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: self.list("receivers", Self::receiver)?,
            message: self.message(tag)?,
        })
    }

    fn append_envelope(&mut self) -> Read<Envelope> {
        match self.number::<u8>("kind")? {
            APPEND => self.envelope(APPEND),
            _ => Err(WireError { what: "kind" }),
        }
    }

    fn message(&mut self, tag: u8) -> Read<Message> {
        Ok(match tag {
            APPEND => Message::Append(self.append()?),
            COMMITTED => Message::Committed {
                shard: self.shard()?,
                origin: self.origin()?,
                seq: self.number("end")?,
                continuation: self.number("term")?,
            },
            ACKNOWLEDGE => Message::Acknowledge {
                shard: self.shard()?,
                origin: self.origin()?,
                seq: self.number("end")?,
                continuation: self.number("term")?,
            },
            RELAYED => Message::Relayed(Box::new(self.append_envelope()?)),
            _ => return Err(WireError { what: "kind" }),
        })
    }

    fn append(&mut self) -> Read<Append> {
        Ok(Append {
            shard: self.shard()?,
            run: Run {
                origin: self.origin()?,
                first: self.number("run")?,
                entries: self.list("entries", Self::entry)?,
            },
            committed: self.number("committed")?,
            silent: self.flag("silent")?,
            others: self.list("others", Self::prefix)?,
            place: self.place()?,
            term: self.number("term")?,
            roster: self.number("roster")?,
        })
    }

    fn entry(&mut self) -> Read<Bytes> {
        let length: usize = self.number("entry")?;
        let (entry, rest) = need(self.0.split_at_checked(length), "entry")?;
        self.0 = rest;
        Ok(Bytes::copy_from_slice(entry))
    }

    fn shard(&mut self) -> Read<ShardId> {
        Ok(ShardId {
            keyspace: KeyspaceId(self.number("keyspace")?),
            index: self.number("shard")?,
        })
    }

    fn origin(&mut self) -> Read<Origin> {
        Ok(Origin {
            node: NodeId(self.number("node")?),
            incarnation: self.number("incarnation")?,
        })
    }

    fn prefix(&mut self) -> Read<Prefix> {
        Ok(Prefix {
            origin: self.origin()?,
            seq: self.number("end")?,
        })
    }

    fn receiver(&mut self) -> Read<Receiver> {
        Ok(Receiver {
            node: NodeId(self.number("node")?),
            place: self.place()?,
        })
    }

    fn place(&mut self) -> Read<Option<Place>> {
        if !self.flag("place")? {
            return Ok(None);
        }
        Ok(Some(Place {
            after: self.number("place")?,
            number: self.number("place")?,
            complete: Hlc(self.fixed("place")?),
        }))
    }
}
