//! A reader's position in a change stream: one timestamp per region.
//!
//! A cursor does not name a shard or log, and names only the writers that it has left behind, so it is valid on every replica, even after the
//! membership changes. A read advances it up to the *resolved timestamps*: for each region, the time up to which this node has applied all
//! of that region's writes. Its encoding, version 1, contains a [session token](crate::session):
//!
//! ```text
//! version u8 | keyspace u16 | length u8 | session token | while rows are read: 1, place | checksum u32
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::Page;
use crate::clock::{Hlc, Now};
use crate::gap::Gap;
use crate::key::{ClusterId, KeyspaceId, NodeId, RegionId};
use crate::limits::STREAM_START_MARGIN_MS;
use crate::mutants::Mutant;
use crate::replica::Resolved;
use crate::session::{Context, SessionToken, TokenError};

const VERSION: u8 = 1;

/// The tag that precedes `Cursor::place` in the encoding. It distinguishes `Some` with an empty key from `None`.
const ROWS: u8 = 1;

/// A reader's position in a change stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The reader has received every entry at or below these timestamps, and none above them. The field also records the rebalancing
    /// stage in which the cursor was issued.
    pub times: Context,
    /// The position of the initial scan of the existing rows: the reader has received the rows before this storage key. `None` if the
    /// stream has no such scan, or if the scan has ended.
    pub place: Option<Bytes>,
}

/// The reason why a cursor was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CursorError {
    /// The cursor is damaged, has a newer format or a timestamp in the future, or belongs to another cluster.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The cursor belongs to another keyspace, or to a dropped keyspace with the same name.
    #[error("the cursor belongs to another keyspace")]
    OtherKeyspace,
}

impl Cursor {
    /// A cursor at the resolved timestamps, from which a stream reports only later changes.
    pub fn now(resolved: &Resolved) -> Cursor {
        Cursor {
            times: resolved.times.clone(),
            place: None,
        }
    }

    /// Like [`Cursor::now`], but the stream starts with the existing rows.
    pub fn rows(resolved: &Resolved) -> Cursor {
        Cursor::now(resolved).with_rows()
    }

    /// Returns a cursor with the same timestamps whose stream starts with the existing rows.
    #[must_use]
    pub fn with_rows(self) -> Cursor {
        let place = Some(Bytes::new());
        Cursor { place, ..self }
    }

    /// A cursor just before the writes at `moment`. If this node does not yet have all of a region's writes up to that time, the region
    /// starts at its resolved timestamp instead.
    pub fn at(resolved: &Resolved, moment: Hlc) -> Cursor {
        Cursor::now(resolved).before(moment)
    }

    /// Like [`Cursor::now`], for a stream that has `waited` for its first stable timestamp. The cursor precedes the writes that were made
    /// during the wait, but not the start of the store's history.
    pub fn before_wait(resolved: &Resolved, now: Now, waited: Duration) -> Cursor {
        // The stable timestamp can be much older than the request, for example after a restart during a region's outage.
        let start_ms = now
            .wall_ms
            .saturating_sub(waited.as_millis() as u64 + STREAM_START_MARGIN_MS);
        let cursor = Cursor::at(resolved, Hlc::from_ms(start_ms.max(1)));
        match cursor.predates_store(resolved) {
            Some(oldest) => Cursor::at(resolved, Hlc(oldest.0 + 1)),
            None => cursor,
        }
    }

    /// Moves the cursor back to just before the writes at `moment`.
    #[must_use]
    pub fn before(self, moment: Hlc) -> Cursor {
        let before = Hlc(moment.0.saturating_sub(1));
        let times = self.times.map_times(|_, time| time.min(before));
        Cursor { times, ..self }
    }

    /// Whether the replica has every entry that the reader has received. If not, the caller should give the replica
    /// time to catch up.
    pub fn is_covered(&self, resolved: &Resolved) -> bool {
        let has = |it: &RegionId| resolved.held().covers_in(*it, &self.times);
        let has_all =
            self.times.stage() <= resolved.times.stage() && resolved.writers.iter().all(has);
        has_all || resolved.rules.broken(Mutant::ResumesUncovered)
    }

    /// Detects a cursor that is older than this replica's store, for example after the node restarted on an empty disk. For such a
    /// cursor, returns the time at which the store's history begins.
    ///
    /// The logs cannot show that entries from before that time are missing, so check every cursor from a client before calling
    /// [`read`](super::read). A cursor without timestamps means the start of the history, and is always valid.
    pub fn predates_store(&self, resolved: &Resolved) -> Option<Hlc> {
        let newest = self.times.newest();
        (Hlc::ZERO < newest && newest < resolved.horizon).then_some(resolved.horizon)
    }

    /// Limits the cursor to the replica's resolved timestamps, so that the entries beyond them are reported again. Otherwise, a lagging
    /// replica could report an old version as current after the reader has received a newer version. The newer version would never be
    /// reported again.
    #[must_use]
    pub fn within(&self, resolved: &Resolved) -> Cursor {
        let mut cursor = self.clone();
        if !resolved.rules.broken(Mutant::ResumesUncovered) {
            cursor.times = resolved.held().combined(&self.times, |_, a, b| a.min(b));
        }
        cursor
    }

    /// Advances the cursor to the resolved timestamps. If `cut` is given, no timestamp advances beyond it.
    pub(super) fn advanced(&self, resolved: &Resolved, cut: Option<Hlc>) -> Cursor {
        let mut cursor = self.clone();
        let reported = resolved.each(|_, time| cut.map_or(time, |it| it.min(time)));
        cursor.times.join(&reported);
        cursor
    }

    /// Returns an empty page that advances the cursor to the resolved timestamps. The cursor must not be ahead of them, and there must
    /// be [no entry](Resolved::has_news) in between.
    pub fn without_news(&self, resolved: &Resolved) -> Page {
        let mut page = Page::empty(Cursor::now(resolved));
        if resolved.held.is_some() {
            page.cursor.times.join(&self.within(resolved).times);
        }
        page.lost = self.losses_until(&page.cursor, resolved);
        page
    }

    /// Whether the reader has received each region's entries up to the region's timestamp in `clocks`.
    pub fn has_told(&self, clocks: &Context) -> bool {
        self.times.covers(clocks)
    }

    /// The time ranges of lost writes to report when the cursor advances to `next`. A range is reported when the cursor passes its end, so
    /// each reader learns of each loss once.
    pub(super) fn losses_until(&self, next: &Cursor, resolved: &Resolved) -> Vec<(RegionId, Gap)> {
        if resolved.rules.broken(Mutant::LossNotStreamed) {
            return Vec::new();
        }
        let is_passed = |(region, node, gap): &(RegionId, NodeId, Gap)| {
            self.times.of_node(*region, *node) < gap.to
                && gap.to <= next.times.of_node(*region, *node)
        };
        let given_up = resolved.given_up.iter();
        let given_up = given_up.filter(|it| self.times.stage() < *it.1);
        let given_up = given_up.map(|(region, _)| (*region, self.times.get(*region)));
        let given_up = given_up.filter(|(_, reported)| *reported > Hlc::ZERO);
        let until = |to| Gap {
            from: Hlc::ZERO,
            to,
        };
        let gaps = resolved.gaps.iter().copied().filter(is_passed);
        // If rebalancing has advanced since the cursor was issued, also report the losses of nodes that no longer hold these shards.
        // The reader may have received the lost writes while such a node still held them.
        let has_moved = self.times.stage() < next.times.stage();
        let is_inside = |(region, node, gap): &(RegionId, NodeId, Gap)| {
            gap.holds(self.times.of_node(*region, *node))
        };
        let former = resolved.former_gaps.iter().copied();
        let gaps = gaps.chain(former.filter(|it| has_moved && is_inside(it)));
        let gaps = gaps.map(|(region, _, gap)| (region, gap));
        gaps.chain(given_up.map(|(region, reported)| (region, until(reported))))
            .collect()
    }

    /// Encodes the cursor for a client.
    pub fn encode(&self, cluster: ClusterId, keyspace: KeyspaceId) -> Bytes {
        // A token that is too long would get later times, which skip changes. Earlier times only repeat some.
        let token = SessionToken::encode_exactly(cluster, &self.times).unwrap_or_else(|| {
            let lowest = self.times.map_times(|region, _| self.times.lowest(region));
            SessionToken::encode(cluster, &lowest)
        });
        let mut out = vec![VERSION];
        out.extend(keyspace.0.to_be_bytes());
        out.push(token.len() as u8);
        out.extend(token);
        if let Some(place) = &self.place {
            out.push(ROWS);
            out.extend(place);
        }
        out.extend(check(&out));
        out.into()
    }

    /// The keyspace that an encoded cursor names. Only [`Cursor::decode`] checks that the cursor is valid.
    pub fn keyspace_of(cursor: &[u8]) -> Option<KeyspaceId> {
        match *cursor {
            [VERSION, high, low, ..] => Some(KeyspaceId(u16::from_be_bytes([high, low]))),
            _ => None,
        }
    }

    /// The newest timestamp in an encoded cursor. Only [`Cursor::decode`] checks that the cursor is valid.
    pub fn time_of(cursor: &[u8]) -> Option<Hlc> {
        match *cursor {
            [VERSION, _, _, length, ref rest @ ..] => {
                SessionToken::time_of(rest.get(..usize::from(length))?)
            }
            _ => None,
        }
    }

    /// Decodes a cursor from a client.
    ///
    /// # Errors
    /// [`CursorError`] if the cursor is damaged, has a newer format or a timestamp in the future, or belongs to another
    /// cluster or keyspace.
    pub fn decode(
        (cluster, keyspace): (ClusterId, KeyspaceId),
        now: Now,
        cursor: &[u8],
    ) -> Result<Cursor, CursorError> {
        let whole = cursor.split_last_chunk();
        let body = whole.and_then(|(body, fits)| (*fits == check(body)).then_some(body));
        let (named, length, rest) = match body {
            Some(&[VERSION, high, low, length, ref rest @ ..]) => ([high, low], length, rest),
            Some(&[found, ..]) if found > VERSION => {
                return Err(TokenError::NewerVersion { found }.into());
            }
            _ => return Err(TokenError::Malformed.into()),
        };
        let (token, place) = match rest.split_at_checked(length.into()) {
            Some((token, [])) => (token, None),
            Some((token, [ROWS, place @ ..])) => (token, Some(Bytes::copy_from_slice(place))),
            _ => return Err(TokenError::Malformed.into()),
        };
        let times = SessionToken::decode(cluster, now, &Bytes::copy_from_slice(token))?;
        match named == keyspace.0.to_be_bytes() {
            true => Ok(Cursor { times, place }),
            false => Err(CursorError::OtherKeyspace),
        }
    }
}

fn check(body: &[u8]) -> [u8; 4] {
    (xxhash_rust::xxh3::xxh3_64(body) as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::round_trip::Random;

    const OURS: (ClusterId, KeyspaceId) = (ClusterId(7), KeyspaceId(3));
    const NOW: Now = Now {
        monotonic: Duration::ZERO,
        wall_ms: 1000,
    };

    fn cursor(place: Option<&'static [u8]>) -> Cursor {
        let mut times = Context::of(RegionId(2), Hlc::from_ms(900));
        times.set_stage(4);
        let place = place.map(Bytes::from_static);
        Cursor { times, place }
    }

    #[test]
    fn cursor_round_trips_and_damaged_bytes_are_rejected() {
        for place in [None, Some(&b""[..]), Some(b"\0\x03\0\x01ada")] {
            let bytes = cursor(place).encode(OURS.0, OURS.1);
            assert_eq!(Cursor::decode(OURS, NOW, &bytes), Ok(cursor(place)));
            assert_eq!(Cursor::time_of(&bytes), Some(Hlc::from_ms(900)));
            for at in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 1;
                for wrong in [&flipped[..], &bytes[..at]] {
                    let refused = Cursor::decode(OURS, NOW, wrong);
                    assert_eq!(refused, Err(TokenError::Malformed.into()));
                }
            }
        }
    }

    #[test]
    fn cursors_and_session_tokens_round_trip_with_their_rebalancing_stage() {
        let mut random = Random::default();
        for _ in 0..256 {
            let mut times = Context::new();
            for _ in 0..=random.below(6) {
                let region = RegionId(random.below(16) as u8);
                times.raise(region, Hlc::from_ms(1 + random.below(900)));
            }
            times.pass(Hlc::from_ms(random.below(900)));
            times.set_stage(random.below(4) << random.below(30));
            let token = SessionToken::encode(OURS.0, &times);
            assert_eq!(SessionToken::decode(OURS.0, NOW, &token), Ok(times.clone()));
            let length = random.below(8).checked_sub(2);
            let place = length.map(|it| Bytes::from(random.bytes(it)));
            let cursor = Cursor { times, place };
            let bytes = cursor.encode(OURS.0, OURS.1);
            assert_eq!(Cursor::decode(OURS, NOW, &bytes), Ok(cursor));
        }
    }

    #[test]
    fn cursor_of_another_cluster_or_keyspace_is_rejected() {
        let of = |cluster, keyspace| cursor(None).encode(cluster, keyspace);
        let refused = Cursor::decode(OURS, NOW, &of(ClusterId(8), OURS.1));
        assert_eq!(refused, Err(TokenError::OtherCluster.into()));
        let refused = Cursor::decode(OURS, NOW, &of(OURS.0, KeyspaceId(4)));
        assert_eq!(refused, Err(CursorError::OtherKeyspace));
    }

    proptest! {
        #[test]
        fn cursor_decoding_never_panics(mut body in proptest::collection::vec(0u8..6, 0..40)) {
            body.extend(check(&body));
            let _ = Cursor::decode(OURS, NOW, &body);
        }
    }
}
