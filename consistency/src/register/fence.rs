//! Fencing numbers, and the value that a failed compare-and-set may report.
//!
//! A row's *strong version* is a number that increases with every strong write. The fencing number of a strong write to a register is its
//! strong version. Each strong write takes a version above that of the value it builds on, and expired values and tombstones keep theirs.
//! When a row is garbage-collected, the shard's [`Watermark`](super::Watermark) keeps an upper bound for its version. That bound is copied
//! together with the accepted values during rebalancing and after a disk loss.
//!
//! A register's etag starts with the strong version, so both functions here need only the etags in a replica's replies.

use crate::mutants::{Mutant, Rules};
use crate::topology::ValueType;
use crate::version::{STAMP_BYTES, Stamp};

/// The position of the byte in a register's etag that is 0 for a strong write. See [`Stamp::ordered_bytes`].
const TAG_AT: usize = 12;

/// Returns the fencing number of the write that has this etag.
///
/// `etag` must come from a write, or from a read of a register or bundle. The result is `None` for other types, for an expired
/// value, and for a write at a weaker level, whose version can restart after garbage collection.
pub fn fence_of(etag: &[u8]) -> Option<u64> {
    let is_strong = etag.len() == STAMP_BYTES && etag[TAG_AT] == 0;
    strong_version(etag).filter(|version| is_strong && *version > 0)
}

/// The strong version, or the timestamp once the version has reached its highest value. A timestamp is higher than every version.
fn strong_version(etag: &[u8]) -> Option<u64> {
    match Stamp::version_and_time(etag)? {
        (u32::MAX, hlc) => Some(hlc.0.max(u32::MAX.into())),
        (version, _) => Some(version.into()),
    }
}

/// Whether an eventual read can replace a strong read when a failed compare-and-set reports the current value.
///
/// `failed` is the etag that the condition found, and `read` is the etag of the read. The read is linearizable if it shows the same
/// version, or a later strong write: replicas show only chosen values, so that write took effect between the failure and the read. Anything
/// else needs a strong read, because it may be stale, or may be an eventual write that never becomes part of a chosen value.
pub fn is_current(holds: ValueType, failed: &[u8], read: &[u8], rules: Rules) -> bool {
    if failed == read || rules.broken(Mutant::StaleCurrentValue) {
        return true;
    }
    if holds == ValueType::Multi {
        // For a multi-value register, the etag of a read is the version followed by a summary of the values read, so compare only the
        // prefix.
        return !failed.is_empty() && read.starts_with(failed);
    }
    // A replica that missed a garbage collection can hold an old value with a higher version, so compare the times too.
    let times = Stamp::written(failed).zip(Stamp::written(read));
    let is_later = times.is_some_and(|((failed_at, _), (read_at, _))| read_at >= failed_at);
    is_later && fence_of(read) > strong_version(failed)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::clock::Hlc;
    use crate::value::State;
    use crate::version::{Ballot, Dot, Tag};

    const STRONG: Tag = Tag::Strong(Ballot::ZERO, 0);
    const EVENTUAL: Tag = Tag::Entry(Dot {
        origin: Ballot::ZERO.origin,
        seq: 1,
    });

    fn etag(strong_version: u32, time: u64, tag: Tag, expired: bool) -> Bytes {
        let stamp = Stamp {
            strong_version,
            hlc: Hlc(time),
            tag,
        };
        State::etag_of(&stamp, expired)
    }

    #[test]
    fn only_an_unexpired_strong_write_has_a_fencing_number() {
        assert_eq!(fence_of(&etag(7, 1, STRONG, false)), Some(7));
        assert_eq!(fence_of(&etag(7, 1, STRONG, true)), None);
        assert_eq!(fence_of(&etag(7, 1, EVENTUAL, false)), None);
        assert_eq!(fence_of(&[0; 16]), None);
        assert_eq!(fence_of(&[]), None);
    }

    #[test]
    fn a_local_read_is_current_if_it_shows_the_same_version_or_a_later_strong_write() {
        let holds = |failed: &[u8], read: &[u8]| {
            is_current(ValueType::Register, failed, read, Rules::default())
        };
        let failed = etag(5, 50, STRONG, false);
        assert!(holds(&failed, &failed));
        assert!(holds(&[], &[]));
        assert!(holds(&failed, &etag(6, 50, STRONG, false)));
        assert!(!holds(&failed, &[]));
        assert!(!holds(&[], &failed));
        assert!(!holds(&failed, &etag(4, 40, STRONG, false)));
        assert!(!holds(&failed, &etag(5, 60, EVENTUAL, false)));
        // One replica's clock does not decide whether a value has expired, so a read that differs only in expiry is not current.
        assert!(!holds(&failed, &etag(5, 50, STRONG, true)));
        assert!(!holds(&etag(5, 50, STRONG, true), &failed));
        // The replica missed that the row was garbage-collected and written again, so its read has a higher version but is older.
        assert!(!holds(&etag(0, 90, EVENTUAL, false), &failed));
    }

    #[test]
    fn a_local_read_of_siblings_is_current_only_at_the_same_version() {
        let holds = |failed: &[u8], read: &[u8]| {
            is_current(ValueType::Multi, failed, read, Rules::default())
        };
        assert!(holds(&[1; 16], &[1; 20]));
        assert!(!holds(&[1; 16], &etag(u32::MAX, u64::MAX, STRONG, false)));
        assert!(!holds(&[], &[1; 20]));
    }
}
