//! Orders the strong writes of a row whose strong version has reached `u32::MAX`.
//!
//! The stored version has 32 bits, so it stays at that value. Each type continues with another 64-bit number that its state already
//! has: a register with its timestamp, a set element with the ID of its add, and siblings with their IDs. Tombstone collection never
//! removes such a row, so these numbers do not restart.

use super::{Place, StrongValue};
use crate::clock::Hlc;
use crate::mutants::{Mutant, Rules};
use crate::value::{Element, State, StrongDot};

impl StrongValue {
    /// Returns the row's state if it has reached the highest strong version.
    fn at_last_version(&self, rules: Rules) -> Option<&State> {
        let is_last = |it: &&State| it.strong_version() == u32::MAX;
        let state = self.state.as_ref().filter(is_last);
        state.filter(|_| !rules.broken(Mutant::LastVersionUnordered))
    }

    /// The timestamp of the next write to a register.
    pub(super) fn register_time(&self, place: Place) -> Hlc {
        match self.at_last_version(place.rules) {
            Some(State::Register(it)) => place.hlc.max(Hlc(it.marker.hlc.0.saturating_add(1))),
            _ => place.hlc,
        }
    }

    /// The change that adds a set element. `dot` is the ID of the add, unless the row has reached the highest strong version.
    pub(super) fn added_element(&self, dot: StrongDot, rules: Rules) -> Element {
        match self.at_last_version(rules) {
            Some(State::Element(element)) => element.added_after_last_version(),
            _ => Element::strongly_added(dot),
        }
    }

    /// The number in the ID of the next sibling. It is `version`, unless the row has reached the highest strong version.
    pub(super) fn sibling_number(&self, version: u32, rules: Rules) -> u64 {
        match self.at_last_version(rules) {
            Some(State::Siblings(siblings)) => siblings.strong_number().saturating_add(1),
            _ => version.into(),
        }
    }
}
