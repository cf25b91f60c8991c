//! Strong writes to counters and set elements that have a time to live (`value/expiring.rs`).

use super::Place;
use crate::register::operation::{Action, Operation};
use crate::topology::ValueType;
use crate::value::{Actor, Element, Overflow, State, Update, Writer};

/// The change that an operation makes to a row in state `before`. Returns `None` if expiry plays no part in the write. The caller then
/// computes the change without expiry.
pub(super) fn change(
    before: Option<&State>,
    operation: &Operation,
    added: impl FnOnce() -> Element,
    place: Place,
) -> Option<Result<State, Overflow>> {
    let writer = Writer {
        actor: Actor::Strong,
        now: place.hlc,
        expiry: place.hlc.expiry(operation.ttl),
        rules: place.rules,
    };
    if !writer.involves_expiry(before) {
        return None;
    }
    let update = match (&operation.action, place.value_type) {
        (Action::Increment(amount), ValueType::Counter) => Update::Increment(*amount),
        (Action::Delete | Action::RemoveElement, ValueType::Counter) => Update::Reset,
        (Action::AddElement, ValueType::Set) => Update::Add(added()),
        (Action::RemoveElement, ValueType::Set) => Update::Remove,
        _ => return None,
    };
    Some(update.change(before, writer))
}
