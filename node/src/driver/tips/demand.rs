//! The rows that a listener's open calls follow.
//!
//! A tip costs a snapshot and wakes several threads, which takes about as much CPU time as a write. The driver therefore *defers* the tip of
//! a write that none of the calls follows, until the next periodic tip. This affects only the timing, because a tip covers all earlier writes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;

use crate::lock::lock;

/// The most changed keys that are kept between tips. Beyond that, every new call gets a tip.
const CHANGED_KEYS_MAX: usize = 1024;

/// The bytes that are kept of each changed key, which bounds their memory. A call with a longer prefix may get a needless tip.
const CHANGED_KEY_BYTES: usize = 256;

fn truncated(key: &[u8]) -> &[u8] {
    &key[..key.len().min(CHANGED_KEY_BYTES)]
}

/// The state that a listener's calls share with the driver. Without any call, the driver defers nothing.
#[derive(Debug, Default)]
pub(crate) struct Demand(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of calls, by the length of their prefix and by their prefix.
    calls: BTreeMap<usize, HashMap<Bytes, usize>>,
    /// The truncated changed keys that the driver's last tip may not cover.
    changed: Vec<Vec<u8>>,
    /// Whether a call follows a changed row. The driver takes this flag.
    is_urgent: bool,
    /// When the driver last deferred a write, on the monotonic clock.
    deferred_at: Duration,
    /// Whether the calls are always open, and so must not cause frequent heartbeats while they have nothing to read.
    is_permanent: bool,
}

/// One call's entry in a [`Demand`], which lasts until it is dropped.
pub(crate) struct Interest<'a> {
    demand: &'a Demand,
    prefix: Bytes,
    /// Whether a row under the prefix may have changed between the driver's last tip and the call's arrival.
    pub(crate) has_changes: bool,
}

impl Demand {
    /// Creates the demand of calls that are always open.
    pub(crate) fn permanent() -> Demand {
        Demand(Mutex::new(State {
            is_permanent: true,
            ..State::default()
        }))
    }

    /// Whether the calls are always open, and none of them follows a row that has changed since [`Demand::take_urgency`].
    pub(super) fn is_dormant(&self) -> bool {
        let state = lock(&self.0);
        state.is_permanent && !state.is_urgent
    }

    /// Requests prompt tips for the rows whose storage key has this prefix after the bytes of the shard.
    pub(crate) fn follow(&self, prefix: Bytes) -> Interest<'_> {
        let mut state = lock(&self.0);
        let of_length = state.calls.entry(prefix.len()).or_default();
        *of_length.entry(prefix.clone()).or_default() += 1;
        let has_changes = prefix.is_empty()
            || state.changed.len() == CHANGED_KEYS_MAX
            || state
                .changed
                .iter()
                .any(|it| it.starts_with(truncated(&prefix)));
        state.is_urgent |= has_changes;
        Interest {
            demand: self,
            has_changes,
            prefix,
        }
    }

    /// A tip from before this time, on the monotonic clock, may lack a deferred write.
    pub(crate) fn deferred_at(&self) -> Duration {
        lock(&self.0).deferred_at
    }

    /// Records a change of the row whose storage key is `key` after the bytes of the shard.
    pub(super) fn note_change(&self, key: &[u8]) {
        let state = &mut *lock(&self.0);
        if state.changed.len() < CHANGED_KEYS_MAX {
            state.changed.push(truncated(key).to_vec());
        }
        let mut lengths = state.calls.range(..=key.len());
        state.is_urgent =
            state.is_urgent || lengths.any(|(length, it)| it.contains_key(&key[..*length]));
    }

    /// Records that a tip covers all changes so far.
    pub(super) fn clear_changes(&self) {
        lock(&self.0).changed.clear();
    }

    /// Returns whether a call may need the entries that are applied so far. If not, and `deferral` is given, records a deferral at that time.
    /// Both happen under one lock, so a new call either prevents the deferral or sees it.
    pub(super) fn take_urgency(&self, deferral: Option<Duration>) -> bool {
        let mut state = lock(&self.0);
        let is_urgent = std::mem::take(&mut state.is_urgent) || state.calls.is_empty();
        if let Some(at) = deferral.filter(|_| !is_urgent) {
            state.deferred_at = at;
        }
        is_urgent
    }
}

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.demand.0);
        let of_length = state.calls.entry(self.prefix.len()).or_default();
        match of_length.get_mut(&self.prefix) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(of_length.remove(&self.prefix)),
        }
        if of_length.is_empty() {
            state.calls.remove(&self.prefix.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_truncates_a_long_changed_key_and_still_finds_it() {
        let (demand, key) = (Demand::default(), Bytes::from(vec![7; 4096]));
        demand.note_change(&key);
        assert_eq!(lock(&demand.0).changed[0].len(), CHANGED_KEY_BYTES);
        assert!(demand.follow(key).has_changes);
        assert!(!demand.follow(Bytes::from(vec![8; 4096])).has_changes);
    }

    #[test]
    fn demand_defers_only_the_writes_that_no_open_call_follows() {
        let demand = Demand::default();
        let is_urgent = |key: &str, second| {
            demand.note_change(key.as_bytes());
            demand.take_urgency(Some(Duration::from_secs(second)))
        };
        let [first, second, other] = ["a/", "a/", "long/"].map(|it| demand.follow(it.into()));
        assert!(!is_urgent("a", 2));
        drop(first);
        assert!(is_urgent("a/1", 3) && is_urgent("long/", 4));
        assert_eq!(demand.deferred_at().as_secs(), 2);
        drop(second);
        assert!(!is_urgent("a/1", 5));
        drop(other);
        assert!(is_urgent("x", 6));
    }

    #[test]
    fn a_permanent_demand_is_dormant_until_a_followed_row_changes() {
        assert!(!Demand::default().is_dormant());
        let demand = Demand::permanent();
        let _interest = demand.follow("a/".into());
        demand.note_change(b"b/1");
        assert!(demand.is_dormant());
        demand.note_change(b"a/1");
        assert!(!demand.is_dormant());
        assert!(demand.take_urgency(None) && demand.is_dormant());
    }

    #[test]
    fn a_new_call_needs_a_tip_only_if_its_rows_may_have_changed() {
        let demand = Demand::default();
        let needs_tip = |prefix: &'static str| {
            let interest = demand.follow(prefix.into());
            assert_eq!(demand.take_urgency(None), interest.has_changes);
            interest.has_changes
        };
        demand.note_change(b"a/1");
        assert!(needs_tip("a/") && !needs_tip("b/"));
        (0..CHANGED_KEYS_MAX).for_each(|_| demand.note_change(b"a/1"));
        assert!(needs_tip("b/"));
        demand.clear_changes();
        assert!(!needs_tip("a/"));
    }
}
