//! Messages that copy a shard's *change history*, the old log entries that are retained for change streams, to a new replica. See
//! `replica/membership/transfer/history.rs`.
//!
//! The peer protocol has no separate wire type for these messages. They are encoded as a [`Transfer`] with a request
//! number (*round*) that no other transfer uses. Their contents go into the field that otherwise holds the storage key at which a transfer
//! continues. Only this file knows that encoding.

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::ShardId;
use crate::message::{Fetch, Message, Need, Page, Prefix, Transfer, Votes};
use crate::version::{Origin, Seq, ShardEpoch};

/// The round number of a [`Fetch`] or [`Page`] that encodes a history message.
const HISTORY_ROUND: u64 = 0;

/// A message about the change history of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum History {
    /// A new replica requests older entries.
    Request(ShardId, HistoryRequest),
    /// The reply to a request.
    Page(ShardId, HistoryPage),
}

/// A request for the entries that precede the requester's change history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRequest {
    /// The request's number, which the reply repeats.
    pub(crate) round: u64,
    /// The requester does not want entries with this timestamp or an older one.
    pub(crate) since: Hlc,
    /// The newest missing entry of each log. Empty if the requester wants only the horizons.
    pub(crate) logs: Vec<Prefix>,
}

/// Consecutive entries of one log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HistoryRun {
    pub(crate) origin: Origin,
    /// The position before the oldest entry, and an upper bound for the timestamps up to that position.
    pub(crate) begin: (Seq, Hlc),
    /// When the sender closed the history segment that contains the entries, or `None` if the segment is still open. A *segment* is the
    /// unit in which old history is discarded.
    pub(crate) closed: Option<Hlc>,
    /// The stored records, newest first.
    pub(crate) entries: Vec<Bytes>,
}

/// The reply to a [`HistoryRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryPage {
    /// The round of the request.
    pub(crate) round: u64,
    /// The sender's *horizons* for the cluster and for the shard: the times before which no change history exists, because the cluster or
    /// the shard started on empty disks. See `replica/logs/history/horizon.rs`.
    pub(crate) horizons: (Hlc, Hlc),
    /// Newest first within each log. Empty if the sender has none of the requested entries.
    pub(crate) runs: Vec<HistoryRun>,
}

impl History {
    /// The shard whose history is copied.
    pub fn shard(&self) -> ShardId {
        match self {
            History::Request(shard, _) | History::Page(shard, _) => *shard,
        }
    }

    /// The encoded form of this message. [`Message::from_transfer`] decodes it.
    pub fn to_transfer(&self) -> Transfer {
        match self {
            History::Request(shard, request) => Transfer::Fetch(Fetch {
                shard: *shard,
                round: HISTORY_ROUND,
                need: Need::Rows,
                votes: Votes::None,
                after: request.to_record(),
            }),
            History::Page(shard, page) => Transfer::Page(Page {
                next: Some(page.to_record()),
                ..Page::empty(*shard, HISTORY_ROUND, ShardEpoch::default())
            }),
        }
    }
}

impl Message {
    /// The message that a received transfer stands for.
    ///
    /// # Errors
    /// Fails if the transfer encodes a malformed history message.
    pub fn from_transfer(transfer: Transfer) -> Decoded<Message> {
        Ok(match transfer {
            Transfer::Fetch(fetch) if fetch.round == HISTORY_ROUND => {
                let request = HistoryRequest::from_record(&fetch.after)?;
                Message::History(History::Request(fetch.shard, request))
            }
            Transfer::Page(page) if page.round == HISTORY_ROUND => {
                let history = HistoryPage::from_record(&page.next.unwrap_or_default())?;
                Message::History(History::Page(page.shard, history))
            }
            other => Message::Transfer(other),
        })
    }
}

impl HistoryRun {
    /// The size of the entries in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(Bytes::len).sum()
    }
}

impl Encode for HistoryRequest {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.round);
        out.put(&self.since);
        out.list(self.logs.iter().copied());
    }
    fn decode(input: &mut Decoder) -> Decoded<HistoryRequest> {
        Ok(HistoryRequest {
            round: input.number("round")?,
            since: input.get()?,
            logs: input.list("logs")?,
        })
    }
}

impl Encode for HistoryRun {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.origin);
        out.put(&self.begin);
        out.option(self.closed.as_ref());
        out.list(self.entries.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<HistoryRun> {
        Ok(HistoryRun {
            origin: input.get()?,
            begin: input.get()?,
            closed: input.option()?,
            entries: input.list("entries")?,
        })
    }
}

impl Encode for HistoryPage {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.round);
        out.put(&self.horizons);
        out.list(self.runs.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<HistoryPage> {
        Ok(HistoryPage {
            round: input.number("round")?,
            horizons: input.get()?,
            runs: input.list("runs")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(HistoryRequest, HistoryRun, HistoryPage);
