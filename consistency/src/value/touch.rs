//! A *touch* extends the expiry of a register.
//!
//! A touch writes the version that it finds again, with the same stamp and a later expiry. A merge compares expiry times only if the stamps
//! are equal, so a touch never changes which write wins. It has no effect on a replica that has a later put or delete.
//!
//! For tombstone collection, a touch is a concurrent write that loses: a collection waits for all entries that a replica has logged before
//! it saw the tombstone (`replica/maintenance/tombstones.rs`). Later touches find the tombstone, and change nothing.
//!
//! The change contains the value, so it is valid even if it arrives before the write that it extends.

use std::time::Duration;

use bytes::Bytes;

use super::State;
use crate::clock::Hlc;

/// The effect of a touch on a row.
#[derive(Debug, Default)]
pub(crate) struct Touch {
    /// The state to merge into the row. `None` if the row is absent, or already lives long enough.
    pub(crate) change: Option<State>,
    /// The version that the touch has found. Empty if the row is absent.
    pub(crate) etag: Bytes,
    /// When that version expires after the touch, or [`Hlc::ZERO`] for never.
    pub(crate) expires_at: Hlc,
}

impl Touch {
    /// Touches a row in the state `before` at the time `at`.
    pub(crate) fn of(before: Option<&State>, at: Hlc, ttl: Option<Duration>) -> Touch {
        let Some(found @ State::Register(register)) = before.filter(|it| it.is_found(at)) else {
            return Touch::default();
        };
        let current = register.val.expires_at;
        let later = at
            .expiry(ttl)
            .filter(|it| current != Hlc::ZERO && *it > current);
        let extend = |expiry: Hlc| {
            let mut extended = register.clone();
            extended.val.expires_at = expiry;
            State::Register(extended)
        };
        Touch {
            change: later.map(extend),
            etag: found.etag(),
            expires_at: later.unwrap_or(current),
        }
    }

    /// The expiry as the `total` of an answer, from which `Answer::touched` reads it.
    pub(crate) fn total(&self) -> i64 {
        self.expires_at.0.cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Ballot, Stamp, Tag};

    fn write(ms: u64, value: Option<&'static str>, ttl_s: Option<u64>) -> State {
        let stamp = Stamp {
            strong_version: 0,
            hlc: Hlc::from_ms(ms),
            tag: Tag::Strong(Ballot::ZERO, 0),
        };
        let ttl = ttl_s.map(Duration::from_secs);
        State::written(stamp, value.map(Bytes::from), ttl)
    }

    fn touch(state: &State, ms: u64, ttl_s: u64) -> Touch {
        let ttl = Some(Duration::from_secs(ttl_s));
        Touch::of(Some(state), Hlc::from_ms(ms), ttl)
    }

    #[test]
    fn touch_changes_only_a_live_value_that_would_expire_earlier() {
        let expiring = write(1000, Some("v"), Some(10));
        let extended = touch(&expiring, 10_999, 10);
        assert_eq!(extended.expires_at, Hlc::from_ms(20_999));
        assert_eq!(extended.change.unwrap().etag(), expiring.etag());

        let permanent = write(1000, Some("v"), None);
        for state in [&expiring, &permanent] {
            let kept = touch(state, 2000, 1);
            assert_eq!((kept.change, kept.etag), (None, state.etag()));
            assert_eq!(kept.expires_at, state.expires_at());
        }
        for state in [&expiring, &write(1000, None, None)] {
            let missed = touch(state, 11_000, 10);
            assert_eq!((missed.change, missed.etag), (None, Bytes::new()));
        }
    }

    #[test]
    fn touch_wins_only_against_its_own_version_in_any_merge_order() {
        let original = write(1000, Some("v"), Some(10));
        let touched = touch(&original, 5000, 60).change.unwrap();
        let (put, delete) = (write(1001, Some("w"), Some(1)), write(1001, None, None));
        for (winner, loser) in [(&touched, &original), (&put, &touched), (&delete, &touched)] {
            assert!(!loser.beyond(Some(winner)));
            let mut merged = loser.clone();
            assert!(merged.merge(winner));
            assert_eq!(merged, *winner);
        }
    }
}
