//! Compares a cursor with a node's current position, and moves it past the changes of a returned region that no node has any more.
//!
//! After a long outage, a region sends its rows instead of its log, and its own change history may have ended too. Every node then rejects the
//! cursor, although the changes of the other regions are still there. The backup therefore advances only the times of the missing regions.
//! It records a hole for each of them (`archive/coverage.rs`), and takes a full backup.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use hansa_client::admin::ReadLogReply;
use hansa_consistency::changes::Cursor;
use hansa_consistency::clock::Now;
use hansa_consistency::key::{ClusterId, KeyspaceId};

/// A cursor from the future cannot be decoded. The cursor may be this far ahead of the position, which can come from a lagging node.
const CURSOR_AHEAD_MAX_MS: u64 = 60_000;

/// Decodes a cursor and a node's current position, in that order. Returns `None` if they belong to different keyspaces or clusters.
fn decode(
    cluster: ClusterId,
    cursor: &str,
    position: &ReadLogReply,
) -> Option<(KeyspaceId, Cursor, Cursor)> {
    let (old, new) = (
        BASE64.decode(cursor).ok()?,
        BASE64.decode(&position.cursor).ok()?,
    );
    let keyspace = Cursor::keyspace_of(&new)?;
    let newest_ms = position.regions.iter().map(|it| it.through_ms).max()?;
    let now = Now {
        wall_ms: newest_ms + CURSOR_AHEAD_MAX_MS,
        ..Now::default()
    };
    let old = Cursor::decode((cluster, keyspace), now, &old).ok()?;
    let new = Cursor::decode((cluster, keyspace), now, &new).ok()?;
    Some((keyspace, old, new))
}

/// Whether a node's current position proves that the node has every change that the cursor has passed.
pub(super) fn is_reached(cluster: ClusterId, cursor: &str, position: &ReadLogReply) -> bool {
    let Some((_, cursor, current)) = decode(cluster, cursor, position) else {
        return false;
    };
    let mut times = cursor.times.iter();
    cursor.times.stage() <= current.times.stage()
        && times.all(|(region, time)| time <= current.times.get(region))
}

/// Returns `cursor`, with each region that is complete only up to `missing_ms` or less moved to a node's current position. Returns `None` if
/// the position belongs to another keyspace or cluster.
pub(super) fn skip_regions(
    cluster: ClusterId,
    cursor: &str,
    position: &ReadLogReply,
    missing_ms: u64,
) -> Option<String> {
    let (keyspace, mut skipped, current) = decode(cluster, cursor, position)?;
    for (region, time) in current.times.iter() {
        // A region is complete up to the millisecond before its timestamp.
        if skipped.times.get(region).ms() <= missing_ms + 1 {
            skipped.times.raise(region, time);
        }
    }
    Some(BASE64.encode(skipped.encode(cluster, keyspace)))
}

#[cfg(test)]
mod tests {
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::RegionId;
    use hansa_consistency::session::Context;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn encoded(keyspace: u16, times_ms: [u64; 3]) -> String {
        let mut times = Context::new();
        for (region, time_ms) in (0_u8..).zip(times_ms) {
            times.raise(RegionId(region), Hlc::from_ms(time_ms));
        }
        let cursor = Cursor { times, place: None };
        BASE64.encode(cursor.encode(CLUSTER, KeyspaceId(keyspace)))
    }

    fn position() -> ReadLogReply {
        let mut position = ReadLogReply {
            cursor: encoded(3, [900_000, 901_000, 902_000]),
            ..ReadLogReply::default()
        };
        position.regions.resize_with(1, Default::default);
        position.regions[0].through_ms = 901_999;
        position
    }

    #[test]
    fn position_reaches_a_cursor_only_in_all_regions_of_the_same_keyspace() {
        for (cursor, expected) in [
            (encoded(3, [800_000, 901_000, 0]), true),
            (encoded(3, [800_000, 901_001, 0]), false),
            (encoded(2, [800_000, 901_000, 0]), false),
        ] {
            assert_eq!(is_reached(CLUSTER, &cursor, &position()), expected);
        }
    }

    #[test]
    fn skip_moves_only_the_missing_regions_of_the_same_keyspace() {
        let skip = |cursor: String| skip_regions(CLUSTER, &cursor, &position(), 100_000);
        assert_eq!(
            skip(encoded(3, [800_000, 100_001, 100_002])),
            Some(encoded(3, [800_000, 901_000, 100_002]))
        );
        // The backup has never seen a write or a heartbeat of the first region.
        assert_eq!(
            skip(encoded(3, [0, 800_000, 800_000])),
            Some(encoded(3, [900_000, 800_000, 800_000]))
        );
        assert_eq!(skip(encoded(2, [800_000, 100_001, 100_002])), None);
    }
}
