//! The rules of registers: a read returns the winner among the writes that it has seen, unless that write has expired.

use hansa_consistency::request::{Found, Level};

use super::{Expected, Values, View};
use crate::sim::reference::call::{Call, Truth};
use crate::sim::reference::history::Change;

pub(super) fn expected(view: &View<'_>, collects: bool) -> Expected {
    let mut certain = view.writes.clone();
    certain.retain(|it| view.has(it) == Truth::Yes);
    let (mut may_be_absent, mut values) = (certain.is_empty(), Vec::new());
    for write in &view.writes {
        let mut rivals = certain.iter().rev();
        if rivals.any(|it| must_win(view, &it.call, &write.call, collects)) {
            continue;
        }
        let Change::Put(value) = &write.change else {
            may_be_absent = true;
            continue;
        };
        let has_expired = view.is_after(write.expiry());
        may_be_absent |= has_expired != Truth::No;
        if has_expired != Truth::Yes {
            values.push((Found::Value(value.clone()), write.expiry()));
        }
    }
    Expected::new(may_be_absent, Values::OneOf(values))
}

/// Whether a write certainly wins over another. Writes are ordered by the latest strong write that they have seen, and then by timestamp.
fn must_win(view: &View<'_>, write: &Call, other: &Call, collects: bool) -> bool {
    if write.request == other.request {
        return false;
    }
    if write.saw(other) == Truth::Yes {
        return true;
    }
    let is_strong = write.level == Level::Strong;
    if other.level == Level::Strong || !(is_strong || write.stamp().low > other.stamp().high) {
        return false;
    }
    // After a tombstone was collected, a weaker write does not know the row's earlier strong writes.
    let knows = |strong: &Call| {
        (is_strong || !collects)
            && strong.request != write.request
            && write.saw(strong) == Truth::Yes
    };
    let calls = view.writes.iter().map(|it| &it.call);
    let mut strong_calls = calls.filter(|it| it.level == Level::Strong);
    strong_calls.all(|it| other.saw(it) == Truth::No || knows(it))
}
