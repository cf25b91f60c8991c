//! The messages with which a replica reads a range of rows at level `strong`. `replica/strong/ranges.rs` explains the protocol.

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::index::IndexQuery;
use crate::key::{KeyRange, KeyspaceId, Order, Row, ShardId};
use crate::request::{Command, Scan};
use crate::session::Context;

/// The bit in the encoded obstacle of a report that announces [`RangeReport::omitted`].
const HAS_OMITTED: u8 = 8;

/// The tags of the encoded queries. Versions before 0.4.0 used 0 and 1.
const SCAN: u8 = 2;
const INDEX_QUERY: u8 = 3;

/// A request that lists rows in the order of their *positions*. In a scan, a row's position is its storage key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeQuery {
    /// A scan of one shard.
    Scan(Scan),
    /// The part of an index query that covers some shards.
    Index(IndexQuery),
}

/// A request for a voter's state of the rows in a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeRequest {
    /// The number that the response repeats.
    pub round: u64,
    /// The range of one page. The voter ignores the limit.
    pub query: RangeQuery,
    /// Which dead rows the voter may leave out.
    pub omission: Omission,
}

/// Lets a voter omit the deleted and expired rows whose state it knows to be chosen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Omission {
    /// The time at which the scan evaluates expiry.
    pub moment: Hlc,
    /// The rows to report in any case, because the serving replica has no proof that their state is chosen.
    pub except: Vec<Row>,
}

/// A voter's state of the rows in a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeReport {
    /// The number of the request.
    pub round: u64,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shards that the report covers. It counts as a vote only for these shards.
    pub shards: Vec<ShardId>,
    /// The rows in the range, including tombstones, and the unsettled rows that may enter it.
    pub rows: Vec<RowReport>,
    /// The position at which the report ends, or `None` if it covers the whole range.
    pub next: Option<Bytes>,
    /// The reason why the report omits a shard of which the sender is a voter.
    pub obstacle: Option<RangeObstacle>,
    /// Covers the rows that the voter has left out under an [`Omission`].
    pub omitted: Option<Context>,
}

/// A voter's state of one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowReport {
    /// The row.
    pub row: Row,
    /// A digest of the state that results from the applied log entries. Zero for an unsettled row.
    pub digest: u64,
    /// What the voter's accepted value says about that state.
    pub status: RowStatus,
}

/// The relation between a row's state and its accepted value on one voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowStatus {
    /// The accepted value is known to be chosen, and equals the state.
    Chosen,
    /// The state includes the accepted value, if there is any. It may also include eventual writes.
    Settled,
    /// The accepted value may be newer than the state, or has intents.
    Unsettled,
}

/// The reason why a voter cannot report on a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RangeObstacle {
    /// The voter has not completed the index.
    IndexBuilding,
    /// The voter has restarted, and has not found all of its unsettled rows yet.
    Restarted,
    /// Too many rows in the range are unsettled.
    Busy,
    /// A row is damaged, so the index may lack its entry.
    Damaged,
}

impl RangeQuery {
    pub(crate) fn of(command: &Command) -> Option<RangeQuery> {
        match command {
            Command::Scan(scan) => Some(RangeQuery::Scan(scan.clone())),
            Command::QueryIndex(query) => Some(RangeQuery::Index(IndexQuery::clone(query))),
            _ => None,
        }
    }

    pub(crate) fn keyspace(&self) -> KeyspaceId {
        match self {
            RangeQuery::Scan(scan) => scan.keyspace,
            RangeQuery::Index(query) => query.index.keyspace,
        }
    }

    pub(crate) fn shards(&self) -> Vec<ShardId> {
        match self {
            RangeQuery::Scan(scan) => vec![scan.shard()],
            RangeQuery::Index(query) => query.shards.clone(),
        }
    }

    /// The positions, the order and the limit.
    pub(crate) fn extent(&self) -> (&KeyRange, Order, usize) {
        match self {
            RangeQuery::Scan(it) => (&it.range, it.order, it.limit),
            RangeQuery::Index(it) => (&it.selection.range, it.order, it.limit),
        }
    }

    /// The same query for the positions before `next`, without a limit on the rows.
    pub(crate) fn until(&self, next: Option<&Bytes>) -> RangeQuery {
        let mut query = self.clone();
        let (range, order, limit) = match &mut query {
            RangeQuery::Scan(it) => (&mut it.range, it.order, &mut it.limit),
            RangeQuery::Index(it) => (&mut it.selection.range, it.order, &mut it.limit),
        };
        (*range, *limit) = (range.passed(order, next), u32::MAX as usize);
        query
    }
}

impl Encode for RangeRequest {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.round);
        match &self.query {
            RangeQuery::Index(query) => {
                out.u8(INDEX_QUERY);
                out.put(query);
            }
            RangeQuery::Scan(scan) => {
                out.u8(SCAN);
                out.number(scan.keyspace.0.into());
                out.put(&scan.range);
                out.put(&scan.order);
                out.number(scan.limit as u64);
            }
        }
        out.put(&self.omission.moment);
        out.list(self.omission.except.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<RangeRequest> {
        let round = input.number("round")?;
        let what = "kind of range query";
        let query = match input.u8(what)? {
            INDEX_QUERY => RangeQuery::Index(input.get()?),
            SCAN => RangeQuery::Scan(Scan {
                keyspace: KeyspaceId(input.small("keyspace")?),
                range: input.get()?,
                order: input.get()?,
                limit: input.small("limit")?,
            }),
            _ => return Err(DecodeError::Malformed { what }),
        };
        let omission = Omission {
            moment: input.get()?,
            except: input.list("rows")?,
        };
        Ok(RangeRequest {
            round,
            query,
            omission,
        })
    }
}

impl Encode for RowReport {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.row);
        out.number(self.digest);
        out.u8(self.status as u8);
    }
    fn decode(input: &mut Decoder) -> Decoded<RowReport> {
        let what = "row status";
        Ok(RowReport {
            row: input.get()?,
            digest: input.number("row digest")?,
            status: match input.u8(what)? {
                0 => RowStatus::Chosen,
                1 => RowStatus::Settled,
                2 => RowStatus::Unsettled,
                _ => return Err(DecodeError::Malformed { what }),
            },
        })
    }
}

impl Encode for RangeReport {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.round);
        out.number(self.keyspace.0.into());
        out.list(self.shards.iter().copied());
        out.list(self.rows.iter().cloned());
        out.option(self.next.as_ref());
        let flag = self.omitted.as_ref().map_or(0, |_| HAS_OMITTED);
        out.u8(self.obstacle.map_or(0, |it| it as u8 + 1) | flag);
        if let Some(omitted) = &self.omitted {
            out.put(omitted);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<RangeReport> {
        let mut report = RangeReport {
            round: input.number("round")?,
            keyspace: KeyspaceId(input.small("keyspace")?),
            shards: input.list("shards")?,
            rows: input.list("rows")?,
            next: input.option()?,
            obstacle: None,
            omitted: None,
        };
        let what = "obstacle and flags";
        let flags = input.u8(what)?;
        report.obstacle = match flags & !HAS_OMITTED {
            0 => None,
            1 => Some(RangeObstacle::IndexBuilding),
            2 => Some(RangeObstacle::Restarted),
            3 => Some(RangeObstacle::Busy),
            4 => Some(RangeObstacle::Damaged),
            _ => return Err(DecodeError::Malformed { what }),
        };
        if flags & HAS_OMITTED != 0 {
            report.omitted = Some(input.get()?);
        }
        Ok(report)
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(RangeRequest, RowReport, RangeReport);
