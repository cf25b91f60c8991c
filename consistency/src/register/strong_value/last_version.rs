//! Orders the strong writes of a row whose strong version has reached `u32::MAX`.
//!
//! The *strong version* increases with every strong write, and normally orders those writes. It has 32 bits, so it stays at `u32::MAX`.
//! Each value type then orders its writes by a 64-bit number that its state already has: a register by its timestamp, a set element by the
//! ID of its add, and the concurrent values (*siblings*) of a multi-value register by their IDs. Tombstone collection never removes such a
//! row, so these numbers do not restart.

use super::{Place, StrongValue};
use crate::clock::Hlc;
use crate::mutants::Mutant;
use crate::value::{Element, State, StrongDot};

impl StrongValue {
    /// Returns the row's state if it has reached the highest strong version.
    fn at_last_version(&self) -> Option<&State> {
        let is_last = |it: &&State| it.strong_version() == u32::MAX;
        self.state.as_ref().filter(is_last)
    }

    /// The timestamp of the next write to a register. A regional write does not raise the version either.
    pub(super) fn register_time(&self, place: Place) -> Hlc {
        let is_regional = place.is_regional && !place.rules.broken(Mutant::RegionalKeepsClock);
        let regional = self.state.as_ref().filter(|_| is_regional);
        match regional.or(self.at_last_version()) {
            Some(State::Register(it)) => place.hlc.max(Hlc(it.marker.hlc.0.saturating_add(1))),
            _ => place.hlc,
        }
    }

    /// The change that adds a set element. `dot` is the ID of the add, unless the row has reached the highest strong version.
    pub(super) fn added_element(&self, dot: StrongDot) -> Element {
        match self.at_last_version() {
            Some(State::Element(element)) => element.added_after_last_version(),
            _ => Element::strongly_added(dot),
        }
    }

    /// The number in the ID of the next sibling. It is `version`, unless the row has reached the highest strong version.
    pub(super) fn sibling_number(&self, version: u32) -> u64 {
        match self.at_last_version() {
            Some(State::Siblings(siblings)) => siblings.strong_number().saturating_add(1),
            _ => version.into(),
        }
    }
}
