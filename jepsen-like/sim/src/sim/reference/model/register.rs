//! The rules of registers: a read returns the winner among the writes that it has seen, unless that write has expired.
//!
//! A touch never competes with a write. It only extends the expiry of the value that it finds.

use hansa_consistency::request::{Found, Level};

use super::{Expected, Values, View};
use crate::sim::reference::call::{Call, Span, Truth};
use crate::sim::reference::history::{Change, Write};

pub(super) fn expected(view: &View<'_>, collects: bool) -> Expected {
    let mut touches = view.select(|it| matches!(it, Change::Touch));
    touches.sort_by_key(|it| it.call.stamp().low);
    let view = &View {
        reader: view.reader,
        writes: view.select(|it| !matches!(it, Change::Touch)),
    };
    let mut may_be_absent = view.writes.iter().all(|it| view.has(it) != Truth::Yes);
    let mut values = Vec::new();
    for write in winners(view, collects) {
        let Change::Put(value) = &write.change else {
            may_be_absent = true;
            continue;
        };
        let expiry = extended_expiry(view, write, &touches, collects);
        let has_expired = view.is_after(expiry);
        may_be_absent |= has_expired != Truth::No;
        if has_expired != Truth::Yes {
            values.push((Found::Value(value.clone()), expiry));
        }
    }
    Expected::new(may_be_absent, Values::OneOf(values))
}

/// The puts and deletes that may be the winner in a view.
fn winners<'a>(view: &View<'a>, collects: bool) -> Vec<&'a Write> {
    let mut certain = view.writes.clone();
    certain.retain(|it| view.has(it) == Truth::Yes);
    let mut winners = view.writes.clone();
    winners.retain(|write| {
        let mut rivals = certain.iter().rev();
        !rivals.any(|it| must_win(view, &it.call, &write.call, collects))
    });
    winners
}

/// The expiry of a put after the touches that the read may have seen. `touches` is sorted by their earliest possible time.
fn extended_expiry(view: &View<'_>, put: &Write, touches: &[&Write], collects: bool) -> Span {
    let mut expiry = put.expiry();
    for touch in touches {
        let (call, wanted) = (&touch.call, touch.expiry());
        if call.stamp().low >= expiry.high || wanted.high <= expiry.low {
            continue;
        }
        let mut writes = view.writes.clone();
        writes.retain(|it| call.saw(&it.call) != Truth::No);
        let reader = call;
        let mut found = winners(&View { reader, writes }, collects);
        found.retain(|it| matches!(it.change, Change::Put(_)));
        if !found.iter().any(|it| std::ptr::eq(*it, put)) {
            continue;
        }
        expiry.high = expiry.high.max(wanted.high);
        // An acknowledged touch has found a value, and there is only one candidate.
        if found.len() == 1 && view.has(touch) == Truth::Yes {
            expiry.low = expiry.low.max(wanted.low);
        }
    }
    expiry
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
