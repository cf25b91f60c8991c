//! Messages that compare and repair rows. See `replica/maintenance/repair.rs`.
//!
//! These messages are sent in the [stored encoding](crate::codec), like the sketch symbols and records that they contain.
//!
//! A replica *retires* a tombstone by marking it as ready for removal, after all replicas have agreed to garbage-collect it.

use bytes::Bytes;

use super::End;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, Row, ShardId};
use crate::sketch::{Secret, Symbols};
use crate::version::{Origin, Seq};

/// A message of the repair protocol. In a *comparison*, two replicas find the rows in which they differ. The *leader* requests a *sketch*
/// from the *follower*: a compact summary of its rows, which consists of *symbols*. Each message of a comparison carries the comparison's
/// number. The leader may reuse a number after its comparison has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Repair {
    /// Starts a comparison of some shards. The response contains the first symbols of a sketch.
    Compare {
        /// The number of the comparison.
        number: u64,
        /// The hash key. It is random, so that a client cannot choose rows whose hashes collide.
        key: u64,
        /// The first and the last shard. The comparison covers all shards in this range that both nodes hold.
        shards: (ShardId, ShardId),
        /// The number of log entries that the sender has applied in these shards. A replica that lags must catch up
        /// first.
        applied: Seq,
        /// Whether an operator is waiting for the outcome.
        urgent: bool,
    },
    /// From the follower: postpones the comparison, because entries are in flight or too many comparisons are running. From the
    /// leader: ends a comparison in which the follower has no rows to send, or whose sweep has started again.
    Later {
        /// The number of the comparison.
        number: u64,
    },
    /// Consecutive symbols of the follower's sketch.
    Symbols {
        /// The number of the comparison.
        number: u64,
        /// The number of rows that the symbols cover.
        rows: u64,
        /// The symbols.
        symbols: Symbols,
    },
    /// Requests more symbols, because the previous symbols were not enough.
    More {
        /// The number of the comparison.
        number: u64,
        /// The index of the first requested symbol.
        first: u32,
        /// The index after the last requested symbol.
        end: u32,
    },
    /// Requests the rows with these hashes.
    Send {
        /// The number of the comparison.
        number: u64,
        /// The upper 32 bits of each row's hash. Such a short hash occasionally matches an additional row. `None` requests all rows,
        /// because too many differ.
        rows: Option<Vec<u32>>,
    },
    /// Rows that the receiver lacks or has in another state. The receiver merges them into its own rows.
    Rows {
        /// The number of the comparison.
        number: u64,
        /// Each row with two values: the time up to which the sender has retired tombstones in the row's shard, and the row's stored
        /// record.
        rows: Vec<(Row, (Hlc, Bytes))>,
        /// Whether these are the last rows.
        last: bool,
    },
    /// Requests rows whose records are damaged at the sender.
    Fetch {
        /// The rows, all of one shard.
        rows: Vec<Row>,
    },
    /// The response to `Fetch`.
    Fetched {
        /// The rows and their stored records. The record is empty if the sender does not have the row.
        rows: Vec<(Row, Bytes)>,
        /// How far the sender has applied the logs of their shard.
        ends: Vec<End>,
        /// The time up to which the sender has retired tombstones in that shard.
        retired: Hlc,
    },
}

/// Derives the hash secret of a comparison from its key.
pub fn secret(key: u64) -> Secret {
    let both = (u128::from(key) << u64::BITS) | u128::from(!key);
    Secret::new(both.to_le_bytes())
}

fn end_of((origin, (seq, hlc)): (Origin, (Seq, Hlc))) -> End {
    End { origin, seq, hlc }
}

fn shard(input: &mut Decoder) -> Decoded<ShardId> {
    Ok(ShardId {
        keyspace: KeyspaceId(input.small("keyspace")?),
        index: input.small("shard")?,
    })
}

impl Encode for Repair {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Repair::Compare {
                number,
                key,
                shards: (first, last),
                applied,
                urgent,
            } => {
                out.u8(0);
                out.number(*number);
                out.number(*key);
                for shard in [first, last] {
                    out.number(shard.keyspace.0.into());
                    out.number(shard.index.into());
                }
                out.number(*applied);
                out.bool(*urgent);
            }
            Repair::Later { number } => {
                out.u8(1);
                out.number(*number);
            }
            Repair::Symbols {
                number,
                rows,
                symbols,
            } => {
                out.u8(2);
                out.number(*number);
                out.number(*rows);
                out.put(symbols);
            }
            Repair::More { number, first, end } => {
                out.u8(3);
                out.number(*number);
                out.number((*first).into());
                out.number((*end).into());
            }
            Repair::Send { number, rows } => {
                out.u8(4);
                out.number(*number);
                out.bool(rows.is_some());
                let hashes: Vec<u64> = rows.iter().flatten().copied().map(u64::from).collect();
                out.list(hashes.into_iter());
            }
            Repair::Rows { number, rows, last } => {
                out.u8(5);
                out.number(*number);
                out.list(rows.iter().cloned());
                out.bool(*last);
            }
            Repair::Fetch { rows } => {
                out.u8(6);
                out.list(rows.iter().cloned());
            }
            Repair::Fetched {
                rows,
                ends,
                retired,
            } => {
                out.u8(7);
                out.list(rows.iter().cloned());
                out.list(ends.iter().map(|end| (end.origin, (end.seq, end.hlc))));
                out.put(retired);
            }
        }
    }

    fn decode(input: &mut Decoder) -> Decoded<Repair> {
        let what = "repair message";
        let number = |input: &mut Decoder| input.number("comparison");
        Ok(match input.u8(what)? {
            0 => Repair::Compare {
                number: number(input)?,
                key: input.number("key")?,
                shards: (shard(input)?, shard(input)?),
                applied: input.number("entries applied")?,
                urgent: input.bool("urgent")?,
            },
            1 => Repair::Later {
                number: number(input)?,
            },
            2 => Repair::Symbols {
                number: number(input)?,
                rows: input.number("rows")?,
                symbols: input.get()?,
            },
            3 => Repair::More {
                number: number(input)?,
                first: input.small("first symbol")?,
                end: input.small("last symbol")?,
            },
            4 => {
                let number = number(input)?;
                let some = input.bool("some rows")?;
                let rows = input.list::<u64>("row hashes")?.into_iter();
                let rows: Option<Vec<u32>> = rows.map(|row| u32::try_from(row).ok()).collect();
                let rows = rows.filter(|rows| some || rows.is_empty());
                let rows = rows.ok_or(DecodeError::Malformed { what })?;
                let rows = some.then_some(rows);
                Repair::Send { number, rows }
            }
            5 => Repair::Rows {
                number: number(input)?,
                rows: input.list("rows")?,
                last: input.bool("last")?,
            },
            6 => Repair::Fetch {
                rows: input.list("rows")?,
            },
            7 => Repair::Fetched {
                rows: input.list("rows")?,
                ends: input.list("log ends")?.into_iter().map(end_of).collect(),
                retired: input.get()?,
            },
            _ => return Err(DecodeError::Malformed { what }),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Repair);
