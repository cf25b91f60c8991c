//! Time to live for counters and set elements.
//!
//! Expiry writes nothing. Each update records when it expires, and [`State::expires_at`] computes the row's expiry time from the
//! merged state. Replicas with the same updates therefore agree on that time, regardless of the order of delivery.
//!
//! Tombstone collection removes an expired row. For a short time, some replicas still have the row and others do not, so the next
//! update must give the same result with and without the expired state. Each type achieves this in its own way:
//!
//! | File | Rule |
//! | --- | --- |
//! | `expiring/counter.rs` | Updates that expired before a later update began are not counted. |
//! | `expiring/element.rs` | A write removes all adds that had expired when it was made. |

mod counter;
mod element;

use super::{Actor, Counter, Element, Overflow, State};
use crate::clock::Hlc;
use crate::mutants::{Mutant, Rules};

pub(super) use counter::Contributions;
pub(super) use element::AddExpiries;

/// A write to a counter or a set element.
#[derive(Clone, Debug)]
pub(crate) enum Update {
    /// Adds to a counter.
    Increment(i64),
    /// Deletes a counter.
    Reset,
    /// Adds an element to a set. The `Element` records only this add, and no earlier adds or removes.
    Add(Element),
    /// Removes an element.
    Remove,
}

/// The *actor* (the writer's ID), the time and the settings with which an [`Update`] is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    pub(crate) actor: Actor,
    /// The timestamp of the write.
    pub(crate) now: Hlc,
    /// When the write expires, or `None` for never.
    pub(crate) expiry: Option<Hlc>,
    pub(crate) rules: Rules,
}

impl Writer {
    /// Whether this write or the row's `state` has an expiry time. The write must then use [`Update::change`].
    pub(crate) fn involves_expiry(&self, state: Option<&State>) -> bool {
        self.expiry.is_some() || state.is_some_and(State::has_expiry)
    }
}

impl Update {
    /// The state that the update merges into its row. `observed` is the row's state as the writer sees it, and must include all earlier
    /// writes of the same actor.
    pub(crate) fn change(
        self,
        observed: Option<&State>,
        writer: Writer,
    ) -> Result<State, Overflow> {
        let (no_counter, no_element) = (Counter::default(), Element::default());
        let (counter, element) = match observed {
            Some(State::Counter(counter)) => (counter, &no_element),
            Some(State::Element(element)) => (&no_counter, element),
            _ => (&no_counter, &no_element),
        };
        Ok(match self {
            Update::Increment(amount) => State::Counter(counter.incremented(amount, writer)?),
            Update::Reset => State::Counter(counter.deleted_by(writer)),
            Update::Add(add) => {
                let kept = element.expires_at();
                let keeps = kept > writer.now && writer.rules.broken(Mutant::AddKeepsExpiry);
                let expiry = if keeps { Some(kept) } else { writer.expiry };
                let mut change = element.removed_at(writer.now);
                change.merge(&add.expiring_at(expiry));
                State::Element(change)
            }
            Update::Remove => State::Element(element.removed_at(writer.now)),
        })
    }
}

impl State {
    /// Whether this is a counter or an element that was written with a time to live.
    pub(crate) fn has_expiry(&self) -> bool {
        match self {
            State::Counter(counter) => !counter.expiring.is_empty(),
            State::Element(element) => !element.expiries.is_empty(),
            _ => false,
        }
    }

    /// The latest write timestamp that the state contains, or [`Hlc::ZERO`] if it contains none.
    pub(crate) fn written_at(&self) -> Hlc {
        match self {
            State::Register(register) => register.marker.hlc,
            State::Counter(counter) => counter.expiring.latest_start(),
            State::Element(element) => element.expiries.written_at(),
            State::Distinct(_) | State::Quota(_) | State::Siblings(_) => Hlc::ZERO,
        }
    }
}

#[cfg(test)]
mod tests;
