//! The wrong implementations of strong operations that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use super::{Place, StrongValue};
use crate::value::State;
use crate::version::{Stamp, Tag};

impl StrongValue {
    /// Gives the register a new version and timestamp on a read or a failed condition. The correct code leaves the register unchanged.
    pub(super) fn restamp(&mut self, index: u16, place: Place) {
        let strong_version = self.next_version(index, place);
        if let Some(State::Register(register)) = &mut self.state {
            let tag = Tag::Strong(place.ballot, index);
            let hlc = place.hlc;
            register.marker = Stamp {
                strong_version,
                hlc,
                tag,
            };
        }
    }
}
