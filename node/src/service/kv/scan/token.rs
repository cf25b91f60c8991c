//! The position of a scan or an index query, and its encoding as a page token:
//!
//! ```text
//! without a limit:  01 | range index u16 | storage key | check u32
//! with a limit:     03 | range index u16 | remaining rows u64 | storage key | check u32
//! ```
//!
//! The token of an index query has a position in the index instead of a storage key.
//!
//! Tokens that start with `02` belong to scans of a keyspace that stores some key prefixes in separate keyspaces (`kv/parts.rs`).

use bytes::{BufMut, Bytes, BytesMut};

use super::range::{Extent, Query, UNLIMITED};
use crate::failure::Failure;
use crate::limits::{INDEX_TOKEN_BYTES_MAX, PAGE_TOKEN_BYTES_MAX};

const UNLIMITED_VERSION: u8 = 1;
const LIMITED_VERSION: u8 = 3;

/// Where a scan continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Position {
    /// Which of the query's key ranges is being read. A scan of a whole keyspace has one range per shard.
    pub(super) index: u16,
    /// The start of the rest of that range, or its end if the scan is descending.
    pub(super) from: Bytes,
    /// The number of rows that the limit still allows.
    pub(super) remaining: u64,
}

impl Position {
    /// The start of the first page.
    pub(super) fn first(query: &Query<'_>) -> Option<Position> {
        match query.start.clone() {
            Some((index, from)) => Some(Position {
                index,
                from,
                remaining: query.limit,
            }),
            None => Position::start_of(query, 0, query.limit),
        }
    }

    /// The position before the first row of a range, or `None` after the last range.
    pub(super) fn start_of(query: &Query<'_>, index: u16, remaining: u64) -> Option<Position> {
        let range = query.extent.range(index)?;
        let from = match query.order.is_descending() {
            true => range.end().clone(),
            false => range.start().clone(),
        };
        Some(Position {
            index,
            from,
            remaining,
        })
    }

    pub(super) fn token(&self, query: &Query<'_>) -> Bytes {
        let mut out = BytesMut::with_capacity(15 + self.from.len());
        let is_limited = query.limit != UNLIMITED;
        out.put_u8(if is_limited {
            LIMITED_VERSION
        } else {
            UNLIMITED_VERSION
        });
        out.put_u16(self.index);
        if is_limited {
            out.put_u64(self.remaining);
        }
        out.put_slice(&self.from);
        let check = xxhash_rust::xxh3::xxh3_64_with_seed(&out, query.seed()) as u32;
        out.put_u32(check);
        out.freeze()
    }

    /// Decodes a token. The position must be inside the query's key ranges, because access rules were checked only for those ranges.
    pub(super) fn from_token(token: &Bytes, query: &Query<'_>) -> Result<Position, Failure> {
        let bytes_max = match query.extent {
            Extent::Index(..) => INDEX_TOKEN_BYTES_MAX,
            Extent::Key(_) | Extent::Keyspace { .. } => PAGE_TOKEN_BYTES_MAX,
        };
        let parse = || {
            if token.len() > bytes_max {
                return None;
            }
            let (body, check) = token.split_last_chunk::<4>()?;
            let expected = xxhash_rust::xxh3::xxh3_64_with_seed(body, query.seed()) as u32;
            let (&[version, high, low], rest) = body.split_first_chunk::<3>()?;
            let (remaining, from) = match version {
                UNLIMITED_VERSION => (UNLIMITED, rest),
                LIMITED_VERSION => {
                    let (remaining, from) = rest.split_first_chunk::<8>()?;
                    (u64::from_be_bytes(*remaining), from)
                }
                _ => return None,
            };
            let (index, from) = (
                u16::from_be_bytes([high, low]),
                Bytes::copy_from_slice(from),
            );
            let range = query.extent.range(index)?;
            let is_inside = (range.start()..=range.end()).contains(&&from);
            let is_valid = *check == expected.to_be_bytes() && is_inside && remaining > 0;
            let remaining = remaining.min(query.limit);
            is_valid.then_some(Position {
                index,
                from,
                remaining,
            })
        };
        parse().ok_or_else(Failure::page_token)
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::{KeyRange, KeyspaceId};
    use hansa_proto::v1;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn keyspace(shards: u16) -> Extent {
        Extent::Keyspace {
            id: KeyspaceId(2),
            prefix: Bytes::new(),
            shards,
            slice: 0,
            slices: 1,
        }
    }

    fn query(extent: Extent, range: v1::Range) -> Query<'static> {
        Query::new(extent, Some(&range)).unwrap()
    }

    #[test]
    fn random_scan_tokens_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..256 {
            let shards: u16 = random.random_range(1..=4096);
            let index: u16 = random.random_range(0..shards);
            let shard = keyspace(shards).range(index).unwrap();
            let mut from = shard.start().to_vec();
            let length = random.random_range(0..64_u8);
            from.extend((0..length).map(|_| random.random::<u8>()));
            let from = Bytes::from(from);
            let (limit, remaining) = match random.random_bool(0.5) {
                true => (1000, random.random_range(1..1000_u64)),
                false => (0, UNLIMITED),
            };
            let key = Extent::Key(shard);
            for (extent, index, descending) in [
                (keyspace(shards), index, false),
                (key.clone(), 0, false),
                (key, 0, true),
            ] {
                let query = query(
                    extent,
                    v1::Range {
                        limit,
                        descending,
                        ..v1::Range::default()
                    },
                );
                let from = from.clone();
                let position = Position {
                    index,
                    from,
                    remaining,
                };
                assert_eq!(
                    Position::from_token(&position.token(&query), &query),
                    Ok(position)
                );
            }
        }
    }

    #[test]
    fn scan_rejects_damaged_tokens_and_tokens_of_other_scans() {
        let plain = |extent| query(extent, v1::Range::default());
        let position = |index| Position {
            index,
            from: Bytes::from_static(&[0, 2, 0, 3, 9, 9]),
            remaining: UNLIMITED,
        };
        let whole = plain(keyspace(4));
        let token = position(3).token(&whole);
        for at in 0..token.len() {
            let mut bytes = token.to_vec();
            bytes[at] ^= 1;
            assert!(Position::from_token(&Bytes::from(bytes), &whole).is_err());
            assert!(Position::from_token(&token.slice(..at), &whole).is_err());
        }
        // The token is rejected by another scan over the same shard, and by a scan of a keyspace that lacks the token's shard.
        let key = Extent::Key(KeyRange::new(
            Bytes::from_static(&[0, 2, 0, 3]),
            Bytes::from_static(&[0, 2, 0, 4]),
        ));
        assert!(Position::from_token(&token, &plain(key.clone())).is_err());
        assert!(Position::from_token(&token, &plain(keyspace(3))).is_err());
        // A correct checksum does not make a position outside the range valid.
        assert!(Position::from_token(&position(2).token(&whole), &whole).is_err());

        let token = position(0).token(&plain(key.clone()));
        let descending = v1::Range {
            descending: true,
            ..v1::Range::default()
        };
        let count = v1::Range {
            select: v1::RangeSelect::Count.into(),
            ..v1::Range::default()
        };
        for other in [descending, count] {
            assert!(Position::from_token(&token, &query(key.clone(), other)).is_err());
        }
    }
}
