//! Compresses the tables of request IDs in Paxos messages by sending only their differences.
//!
//! A *strong value* is the value that Paxos chooses for a row. It includes a table with the latest request ID of each recent session, so
//! that a retry is not applied twice.
//!
//! Replicas exchange whole values. A link between two nodes compresses them: both of its ends remember the last table of request IDs
//! that the link carried for each recent row, and the sender transmits only the entries that differ from that table.
//!
//! Each end caches the tables in a young and an old *generation*. When the young generation is full, the sender starts a new one, and
//! both ends drop the old one.
//!
//! The *base* of a difference, the table to which it applies, is state of the connection, and is independent of what either node has
//! accepted or stored. A connection delivers its messages in order and without gaps, so the receiver always has the base. A new
//! connection starts with a new [`RequestIdEncoder`] and a new [`RequestIdDecoder`].
//!
//! ```text
//! difference   1 | starts a generation | has a base | digest of the result | removed sessions | written entries
//! ```

use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{DecodeError, Decoded, Decoder, Encoder};
use crate::key::Row;
use crate::limits::{REQUEST_ID_CACHE_BYTES, REQUEST_ID_LINK_BYTES_MIN, REQUEST_IDS_PER_PAGE};
use crate::message::Message;
use crate::register::StrongValue;
use crate::register::strong_value::put_each;
use crate::register::strong_value::request_ids::{Remembered, RequestIds, TableCache};

/// A table of request IDs that was taken out of a message.
#[derive(Debug)]
pub struct DetachedRequestIds {
    row: Row,
    table: RequestIds,
}

impl DetachedRequestIds {
    /// Takes the request IDs out of the strong value in a message. Returns `None`, and leaves the message unchanged, if the message
    /// has no such value or the value has only a few request IDs.
    pub fn detach(message: &mut Message) -> Option<DetachedRequestIds> {
        let (row, value) = strong_value_of(message)?;
        (value.request_ids().len() > REQUEST_IDS_PER_PAGE).then(|| DetachedRequestIds {
            row: row.clone(),
            table: Arc::make_mut(value).replace_request_ids(RequestIds::default()),
        })
    }

    /// The approximate size of the whole table, in bytes.
    pub fn estimated_bytes(&self) -> usize {
        self.table.estimated_bytes()
    }
}

/// The sender's state for one connection.
#[derive(Debug)]
pub struct RequestIdEncoder {
    sent: TableCache,
    generation_bytes: usize,
}

impl RequestIdEncoder {
    /// Creates an encoder for a node that has this many links. The links share the node's memory limit.
    pub fn new(links: usize) -> RequestIdEncoder {
        let share = REQUEST_ID_CACHE_BYTES / links.max(1);
        RequestIdEncoder {
            sent: TableCache::default(),
            generation_bytes: share.max(REQUEST_ID_LINK_BYTES_MIN),
        }
    }

    /// Encodes a table as a difference. The connection's decoder must receive every result, in order.
    pub fn encode(&mut self, ids: DetachedRequestIds) -> Bytes {
        let DetachedRequestIds { row, table } = ids;
        let starts_generation = self.sent.young_bytes() >= self.generation_bytes;
        let base = self.sent.get(&row).cloned();
        let mut out = Encoder::record();
        out.bool(starts_generation);
        out.bool(base.is_some());
        out.number(table.digest());
        let changes = table.changes_since(&base.unwrap_or_default());
        out.list(changes.removed.into_iter());
        put_each(&mut out, changes.written.into_iter());
        if starts_generation {
            self.sent.start_generation();
        }
        self.sent.insert(&row, table);
        out.finish()
    }
}

/// The receiver's state for one connection.
#[derive(Debug, Default)]
pub struct RequestIdDecoder {
    received: TableCache,
}

impl RequestIdDecoder {
    /// Applies a difference, and puts the resulting table back into the message that it was taken from.
    ///
    /// # Errors
    /// [`DecodeError`] if the difference is malformed, or does not fit the message or the earlier differences. The caller must then
    /// drop the message and close the connection.
    pub fn attach(&mut self, message: &mut Message, difference: &Bytes) -> Decoded<()> {
        let what = "difference of request IDs";
        let malformed = || DecodeError::Malformed { what };
        let (row, value) = strong_value_of(message).ok_or_else(malformed)?;
        let mut input = Decoder::record(difference)?;
        let (starts_generation, has_base) = (input.bool(what)?, input.bool(what)?);
        let digest = input.number(what)?;
        let removed: Vec<u64> = input.list(what)?;
        let written: Vec<Remembered> = input.list(what)?;
        input.end(what)?;
        let table = if has_base {
            let mut table = self.received.get(row).ok_or_else(malformed)?.clone();
            for session in removed {
                table.remove(session);
            }
            for entry in written {
                table.insert(entry);
            }
            table
        } else {
            RequestIds::from_entries(written)
        };
        if starts_generation {
            self.received.start_generation();
        }
        // Reject a sender that lets the cache grow without bound. A correct encoder starts a new generation long before this size.
        let is_overfull = self.received.young_bytes() > 2 * REQUEST_ID_CACHE_BYTES;
        if table.digest() != digest || is_overfull {
            return Err(malformed());
        }
        self.received.insert(row, table.clone());
        Arc::make_mut(value).replace_request_ids(table);
        Ok(())
    }
}

/// The strong value that a Paxos message carries, and its row.
fn strong_value_of(message: &mut Message) -> Option<(&Row, &mut Arc<StrongValue>)> {
    match message {
        Message::Promised { vote, promise, .. } => Some((&vote.row, promise.value.as_mut()?)),
        Message::Accept { vote, value, .. } => Some((&vote.row, value)),
        Message::Delegate(it) => Some((&it.vote.row, it.promises.joined.value.as_mut()?)),
        Message::Delegated(it) => Some((&it.vote.row, &mut it.executed.value)),
        Message::Combined { vote, combined, .. } => Some((&vote.row, &mut combined.executed.value)),
        Message::ReadAnswer { vote, answer } => Some((&vote.row, answer.value.as_mut()?)),
        Message::Relayed(envelope) => strong_value_of(&mut envelope.message),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::message::Vote;
    use crate::register::strong_value::request_ids::tests::entry;
    use crate::version::{Ballot, ShardEpoch};

    /// An accept request whose value has 100 sessions, starting at `first`.
    fn accept(key: u64, first: u64) -> Message {
        let entries = (first..first + 100).map(|it| entry(it, 1));
        let mut value = StrongValue::default();
        value.replace_request_ids(RequestIds::from_entries(entries.collect()));
        let vote = Vote {
            row: Row::new(KeyspaceId(0), 1, &key.to_be_bytes(), b"", None).unwrap(),
            epoch: ShardEpoch::default(),
            round: 1,
        };
        Message::Accept {
            vote,
            ballot: Ballot::ZERO,
            value: Arc::new(value),
            next: None,
        }
    }

    fn encode(encoder: &mut RequestIdEncoder, mut message: Message) -> (Message, Bytes) {
        let ids = DetachedRequestIds::detach(&mut message).unwrap();
        (message, encoder.encode(ids))
    }

    #[test]
    fn request_ids_of_a_hot_row_stay_cached_while_other_rows_are_evicted() {
        let mut encoder = RequestIdEncoder::new(1000);
        let mut decoder = RequestIdDecoder::default();
        let mut send = |sent: Message| {
            let (mut message, difference) = encode(&mut encoder, sent.clone());
            decoder.attach(&mut message, &difference).unwrap();
            assert_eq!(message, sent);
            difference.len()
        };
        send(accept(0, 0));
        for round in 1..200 {
            // A generation holds about 20 rows, so each of these 60 rows is evicted before it is sent again.
            assert!(send(accept(1 + round % 60, round)) > 1000);
            assert!(send(accept(0, round)) < 50);
        }
    }

    #[test]
    fn a_difference_with_a_missing_or_wrong_base_is_rejected() {
        let mut encoder = RequestIdEncoder::new(1);
        let [first, _, third] = [0, 1, 2].map(|it| encode(&mut encoder, accept(0, it)));
        let mut decoder = RequestIdDecoder::default();
        let mut restore =
            |(mut message, bytes): (Message, Bytes)| decoder.attach(&mut message, &bytes).is_ok();
        assert!(!restore(third.clone()));
        assert!(!restore((Message::StartAsk, first.1.clone())));
        assert!(restore(first));
        assert!(!restore(third));
    }
}
