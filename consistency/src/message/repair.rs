//! Messages that compare and repair rows. See `replica/maintenance/repair.rs`.
//!
//! These messages are sent in the [stored encoding](crate::codec), like the sketch symbols and records that they
//! contain.

use bytes::Bytes;

use super::End;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, Row, ShardId};
use crate::sketch::{Secret, Symbols};
use crate::version::{Origin, Seq};

/// One message about rows that differ. Those of a comparison carry its number, which is one of few that its leader uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Repair {
    /// What do you hold of these shards? Answered with the first symbols of a sketch.
    Compare {
        /// The comparison.
        number: u64,
        /// What its hashes are keyed with: random, so that nobody can choose rows whose hashes collide.
        key: u64,
        /// The first and the last of them: all in between that both hold.
        shards: (ShardId, ShardId),
        /// How many entries of their logs the sender has applied: who has others is to get those first.
        applied: Seq,
        /// Whether somebody waits for the outcome.
        urgent: bool,
    },
    /// Not now: entries are on their way, or too much is being compared.
    Later {
        /// The comparison.
        number: u64,
    },
    /// Some consecutive symbols.
    Symbols {
        /// The comparison.
        number: u64,
        /// How many rows they are of.
        rows: u64,
        /// The symbols.
        symbols: Symbols,
    },
    /// Those were not enough: send the next ones.
    More {
        /// The comparison.
        number: u64,
        /// The index of the first one.
        first: u32,
        /// The index behind the last one.
        end: u32,
    },
    /// Send me your rows with these hashes.
    Send {
        /// The comparison.
        number: u64,
        /// The first halves of the hashes: now and then another row comes along. `None` for all rows, when too many differ.
        rows: Option<Vec<u32>>,
    },
    /// Rows that the receiver lacks or holds in another state, to be joined with its own.
    Rows {
        /// The comparison.
        number: u64,
        /// The rows, each with the clock value up to which the sender had retired rows of its shard, and its record, as stored.
        rows: Vec<(Row, (Hlc, Bytes))>,
        /// Whether none follow.
        last: bool,
    },
    /// My records of these rows are damaged: what do you hold?
    Fetch {
        /// The rows, all of one shard.
        rows: Vec<Row>,
    },
    /// This.
    Fetched {
        /// The rows and their records, as stored; an empty one where there is none.
        rows: Vec<(Row, Bytes)>,
        /// How far the sender has applied the logs of their shard.
        ends: Vec<End>,
        /// Up to which clock value the sender has retired rows of that shard.
        retired: Hlc,
    },
}

/// What the hashes of a comparison with this key are made with.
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
