//! Messages that copy a shard's change history to a new replica: see `replica/membership/transfer/history.rs`.
//!
//! The released message enums cannot gain variants, so these messages are sent inside [`Transfer`]. They use a round number that no
//! other transfer uses, and their encoding takes the place of the storage key. Only nodes that read format 3 understand them.

use bytes::Bytes;

use super::{Fetch, Message, Need, Page, Prefix, Transfer, Votes};
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::ShardId;
use crate::version::{Origin, Seq, ShardEpoch};

/// The round number of a [`Fetch`] or [`Page`] that carries a history message.
pub(crate) const HISTORY_ROUND: u64 = 0;

/// A request for the entries that precede the requester's change history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HistoryRequest {
    /// Repeated by the reply.
    pub(crate) round: u64,
    /// The requester does not want entries with this timestamp or an older one.
    pub(crate) since: Hlc,
    /// The newest missing entry of each log.
    pub(crate) logs: Vec<Prefix>,
}

/// Consecutive entries of one log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HistoryRun {
    pub(crate) origin: Origin,
    /// The position before the oldest entry, and an upper bound for the timestamps up to that position.
    pub(crate) begin: (Seq, Hlc),
    /// When the sender closed the history segment that contains the entries, or `None` if the segment is still open.
    pub(crate) closed: Option<Hlc>,
    /// The stored records, newest first.
    pub(crate) entries: Vec<Bytes>,
}

/// The reply to a [`HistoryRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HistoryPage {
    /// The round of the request.
    pub(crate) round: u64,
    /// The sender's horizons for the cluster and for the shard: see `replica/logs/history/horizon.rs`.
    pub(crate) horizons: (Hlc, Hlc),
    /// Newest first within each log. Empty if the sender has none of the requested entries.
    pub(crate) runs: Vec<HistoryRun>,
}

impl HistoryRequest {
    pub(crate) fn to_message(&self, shard: ShardId) -> Message {
        Message::Transfer(Transfer::Fetch(Fetch {
            shard,
            round: HISTORY_ROUND,
            need: Need::Rows,
            votes: Votes::None,
            after: self.to_record(),
        }))
    }

    pub(crate) fn from_fetch(fetch: &Fetch) -> Option<HistoryRequest> {
        HistoryRequest::from_record(&fetch.after).ok()
    }
}

impl HistoryPage {
    pub(crate) fn to_message(&self, shard: ShardId) -> Message {
        Message::Transfer(Transfer::Page(Page {
            next: Some(self.to_record()),
            ..Page::empty(shard, HISTORY_ROUND, ShardEpoch::default())
        }))
    }

    pub(crate) fn from_page(page: &Page) -> Option<HistoryPage> {
        HistoryPage::from_record(page.next.as_ref()?).ok()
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
