//! Deliberately wrong operations on set elements. [Mutants](crate::mutants), the bugs that tests enable on purpose, use them.

use crdts::VClock;

use super::Element;

impl Element {
    /// Forgets which adds were removed.
    pub(crate) fn forget_removed(&mut self) {
        (self.removed, self.removed_strong) = (VClock::default(), 0);
    }

    /// A change that removes the observed adds, and wrongly also the adds in the next 1,000 log entries of each of their writers.
    pub(crate) fn remove_unseen(&self) -> Element {
        let mut removal = self.remove_observed();
        for seq in removal.removed.dots.values_mut() {
            *seq += 1_000;
        }
        removal
    }
}
