//! Turns the messages of an outbox into frames, and assembles the parts of large messages at the receiver.
//!
//! Flow control cuts a message into pieces by its estimated size. The final encoding can be smaller, so each part has the same fraction of
//! the encoded bytes as its piece has of the estimate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::flow::{Lags, Mark, Piece};
use hansa_consistency::limits::flow::LINK_QUEUE_BYTES_MAX;
use hansa_consistency::message::RequestIdEncoder;
use hansa_proto::v1::peer_frame::Body;
use hansa_proto::v1::{PeerEnvelopeWithRequestIds, PeerFrame, PeerMark, PeerPart};
use prost::Message as _;

use super::outbox::{Outbox, Parcel, Reader};
use super::packed_rows::pack_rows;
use super::request_ids::QueuedRequestIds;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::metrics::{LinkMeter, Traffic};
use crate::wire::WireError;

/// A frame without a mark.
pub(super) fn frame(body: Body) -> PeerFrame {
    PeerFrame {
        body: Some(body),
        mark: None,
    }
}

fn encode_mark(mark: Mark) -> PeerMark {
    let lags = mark.lags.into_iter().flatten();
    PeerMark {
        sent_bytes: mark.sent_bytes,
        lags_us: lags.map(|it| it.as_micros() as u64).collect(),
    }
}

/// The sender's lags, if the mark has them.
pub(super) fn lags_of(mark: &PeerMark) -> Option<Lags> {
    Some(mark.lags_us.first_chunk()?.map(Duration::from_micros))
}

/// A message whose first parts are sent.
struct Unsent {
    data: Bytes,
    kind: &'static str,
    request_ids: Option<QueuedRequestIds>,
}

/// The frames of one stream.
pub(super) struct Frames {
    outbox: Arc<Outbox>,
    reader: Reader,
    traffic: Traffic,
    meter: LinkMeter,
    request_ids: RequestIdEncoder,
    unsent: BTreeMap<u32, Unsent>,
}

impl Frames {
    pub(super) fn new(
        outbox: Arc<Outbox>,
        reader: Reader,
        traffic: Traffic,
        meter: LinkMeter,
        peers: usize,
    ) -> Frames {
        Frames {
            outbox,
            reader,
            traffic,
            meter,
            request_ids: RequestIdEncoder::new(peers),
            unsent: BTreeMap::new(),
        }
    }

    /// Waits for the next frame. Returns `None` when the stream has ended.
    pub(super) async fn next(&mut self) -> Option<PeerFrame> {
        let mut pieces = self.outbox.next(self.reader).await?;
        let (body, bytes);
        if pieces.is_empty() {
            let mark = self.outbox.sent(self.reader, 0).map(encode_mark);
            return Some(PeerFrame { body: None, mark });
        } else if let [
            Piece {
                class, keyspace, ..
            },
        ] = pieces[..]
        {
            body = self.body_of(pieces.pop()?)?;
            bytes = body.encoded_len();
            // The piece has only an estimate, from before compression.
            self.meter.count(Instant::now(), [(class, keyspace, bytes)]);
        } else {
            let messages = pieces.iter().map(|it| (it.class, it.keyspace, it.bytes));
            self.meter.count(Instant::now(), messages);
            body = self.shared(pieces);
            bytes = body.encoded_len();
        }
        self.traffic.count_bytes(bytes);
        Some(PeerFrame {
            body: Some(body),
            mark: self.outbox.sent(self.reader, bytes).map(encode_mark),
        })
    }

    fn shared(&mut self, pieces: Vec<Piece<Parcel>>) -> Body {
        let mut bytes = Vec::with_capacity(pieces.iter().map(|it| it.bytes).sum());
        for parcel in pieces.into_iter().filter_map(|it| it.message) {
            self.traffic.count(parcel.kind, 0);
            if let Body::Packed(packed) = parcel.body {
                bytes.extend_from_slice(&packed);
            }
        }
        Body::Packed(bytes.into())
    }

    fn body_of(&mut self, piece: Piece<Parcel>) -> Option<Body> {
        let mut unsent = match piece.message {
            Some(parcel) if piece.left == 0 => return Some(self.whole(parcel)),
            Some(parcel) => Unsent {
                data: frame(pack_rows(parcel.body)).encode_to_vec().into(),
                kind: parcel.kind,
                request_ids: parcel.request_ids,
            },
            None => self.unsent.remove(&piece.queue)?,
        };
        let bytes = unsent.data.len() * piece.bytes / (piece.bytes + piece.left);
        let mut part = PeerPart {
            queue: piece.queue,
            data: unsent.data.split_to(bytes),
            last: piece.left == 0,
            difference: None,
        };
        if part.last {
            self.traffic.count(unsent.kind, 0);
            part.difference = unsent
                .request_ids
                .map(|it| it.encode(&mut self.request_ids));
        } else {
            self.unsent.insert(piece.queue, unsent);
        }
        Some(Body::Part(part))
    }

    fn whole(&mut self, parcel: Parcel) -> Body {
        self.traffic.count(parcel.kind, 0);
        match (parcel.body, parcel.request_ids) {
            (Body::Envelope(envelope), Some(ids)) => {
                Body::EnvelopeWithRequestIds(PeerEnvelopeWithRequestIds {
                    envelope: Some(envelope),
                    difference: ids.encode(&mut self.request_ids),
                })
            }
            (body, _) => pack_rows(body),
        }
    }
}

/// The incomplete frames of one stream.
#[derive(Default)]
pub(super) struct Assembly {
    frames: BTreeMap<u32, Vec<u8>>,
    bytes: usize,
}

impl Assembly {
    /// Adds a part to its frame, and returns the frame's body after the last part.
    ///
    /// # Errors
    /// [`WireError`] if the frame is malformed, or if the parts exceed what a sender can have queued.
    pub(super) fn add(
        &mut self,
        queue: u32,
        data: &[u8],
        is_last: bool,
    ) -> Result<Option<Body>, WireError> {
        const MALFORMED: WireError = WireError {
            what: "part of a frame",
        };
        let mut frame = self.frames.remove(&queue).unwrap_or_default();
        self.bytes += data.len();
        let memory = self.bytes + self.frames.len() * size_of::<(u32, Vec<u8>)>();
        if frame.len() + data.len() > MESSAGE_BYTES_MAX || memory > LINK_QUEUE_BYTES_MAX {
            return Err(MALFORMED);
        }
        frame.extend_from_slice(data);
        if !is_last {
            self.frames.insert(queue, frame);
            return Ok(None);
        }
        self.bytes -= frame.len();
        // The message may keep the buffer alive for as long as a value is cached.
        frame.shrink_to_fit();
        let frame = PeerFrame::decode(Bytes::from(frame)).map_err(|_| MALFORMED)?;
        frame.body.map(Some).ok_or(MALFORMED)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use hansa_consistency::flow::Lane;
    use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, ShardId};
    use hansa_consistency::message::{Envelope, Message, Run};
    use hansa_consistency::version::Origin;

    use super::*;
    use crate::driver::PeerSender as _;
    use crate::metrics::{Direction, Metrics};
    use crate::peers::Outboxes;
    use crate::residency::tests::names;
    use crate::wire::{decode_envelope, unpack};

    const PEER: NodeId = NodeId(1);
    const ORIGIN: Origin = Origin {
        node: NodeId(0),
        incarnation: 1,
    };

    fn shard(keyspace: u16) -> ShardId {
        let keyspace = KeyspaceId(keyspace);
        ShardId { keyspace, index: 0 }
    }

    fn envelope(message: Message) -> Envelope {
        Envelope::new(ClusterId(0), NodeId(0), message)
    }

    fn committed(seq: u64) -> Envelope {
        envelope(Message::Committed {
            shard: shard(0),
            origin: ORIGIN,
            seq,
            continuation: 0,
        })
    }

    fn entries(keyspace: u16, bytes: usize) -> Envelope {
        let entries = vec![(0..bytes).map(|it| it as u8).collect()];
        envelope(Message::Entries {
            shard: shard(keyspace),
            runs: vec![Run {
                origin: ORIGIN,
                first: 1,
                entries,
            }],
            statements: Vec::new(),
            more: false,
        })
    }

    fn open() -> (Arc<Outboxes>, Frames) {
        let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
        let traffic = metrics.traffic(PEER, Direction::Sent);
        let meter = metrics.link_meter(PEER);
        let outboxes = Outboxes::new(&names().into(), NodeId(0), metrics);
        let outbox = Arc::clone(&outboxes.boxes.borrow()[&PEER]);
        outbox.open();
        let reader = outbox.reader(Lane::Main);
        outbox.start_flow_control(false);
        (outboxes, Frames::new(outbox, reader, traffic, meter, 2))
    }

    /// Receives and acknowledges frames until none is left. Returns the messages of each frame that completes some.
    fn receive(frames: &mut Frames, assembly: &mut Assembly) -> Vec<Vec<Envelope>> {
        let mut received = Vec::new();
        while let Some(frame) = frames.next().now_or_never().flatten() {
            if let Some(mark) = frame.mark {
                frames.outbox.acknowledge(Lane::Main, mark.sent_bytes);
            }
            let body = match frame.body {
                Some(Body::Part(it)) => assembly.add(it.queue, &it.data, it.last).unwrap(),
                body => body,
            };
            received.extend(body.map(|body| match body {
                Body::Packed(it) => unpack(&it).unwrap(),
                Body::Envelope(it) => vec![decode_envelope(it).unwrap()],
                other => panic!("{other:?}"),
            }));
        }
        received
    }

    #[test]
    fn consecutive_log_messages_share_a_frame_and_keep_their_place_among_other_messages() {
        let (outboxes, mut frames) = open();
        let expected = [
            vec![committed(1), committed(2)],
            vec![envelope(Message::StartAsk)],
            vec![committed(3)],
        ];
        for message in expected.concat() {
            outboxes.send(PEER, message);
        }
        assert_eq!(receive(&mut frames, &mut Assembly::default()), expected);
    }

    #[test]
    fn large_messages_wait_for_acknowledgements_and_arrive_whole_after_a_small_one() {
        let (outboxes, mut frames) = open();
        let (large, medium) = (entries(0, 900_000), entries(9, 200_000));
        outboxes.send(PEER, large.clone());
        outboxes.send(PEER, medium.clone());
        let (mut assembly, mut sent_bytes) = (Assembly::default(), 0);
        while let Some(frame) = frames.next().now_or_never().flatten() {
            let Some(Body::Part(part)) = frame.body else {
                panic!("{frame:?}");
            };
            assert_eq!(assembly.add(part.queue, &part.data, part.last), Ok(None));
            sent_bytes = frame.mark.unwrap().sent_bytes;
        }
        assert!(sent_bytes < 100_000, "{sent_bytes}");
        outboxes.send(PEER, envelope(Message::StartAsk));
        frames.outbox.acknowledge(Lane::Main, sent_bytes);
        let received = receive(&mut frames, &mut assembly).concat();
        assert!(received == [envelope(Message::StartAsk), medium, large]);
        assert_eq!((assembly.bytes, frames.unsent.len()), (0, 0));
    }

    #[test]
    fn whole_messages_and_parts_are_counted_for_their_class_and_keyspace() {
        let (outboxes, mut frames) = open();
        for message in [committed(1), committed(2), entries(0, 200_000)] {
            outboxes.send(PEER, message);
        }
        receive(&mut frames, &mut Assembly::default());
        let text = outboxes.metrics.encode().unwrap();
        let value = |name: &str, label: &str| -> u64 {
            let mut lines = text.lines();
            let line = lines.find(|it| it.starts_with(name) && it.contains(label));
            line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
        };
        let bulk = value("hansa_peer_class_bytes_total", "bulk");
        assert!(bulk.abs_diff(value("hansa_peer_bytes_total", "sent")) < 10);
        assert_eq!(value("hansa_peer_class_bytes_total", "urgent"), 0);
        assert_eq!(value("hansa_peer_keyspace_bytes_total", "\"all\""), bulk);
    }

    #[test]
    fn parts_that_no_sender_can_have_queued_are_rejected() {
        let data = vec![0; MESSAGE_BYTES_MAX];
        let mut assembly = Assembly::default();
        assert_eq!(assembly.add(0, &data, false), Ok(None));
        assert!(assembly.add(0, &[0], false).is_err());
        let mut assembly = Assembly::default();
        let accepted = (0..100).take_while(|it| assembly.add(*it, &data, false).is_ok());
        assert!(accepted.count() * MESSAGE_BYTES_MAX <= LINK_QUEUE_BYTES_MAX);
        assert!(Assembly::default().add(0, b"garbage", true).is_err());
    }

    #[test]
    fn a_mark_keeps_its_lags() {
        for lags in [None, Some([0, 7, 9].map(Duration::from_millis))] {
            let sent_bytes = 1;
            assert_eq!(lags_of(&encode_mark(Mark { sent_bytes, lags })), lags);
        }
    }
}
