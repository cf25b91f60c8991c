//! The wrong implementations of rows that [mutants](crate::mutants) use. A mutant is a deliberate bug that the tests must detect.

use super::{Change, Entry, Record};
use crate::clock::Hlc;
use crate::session::Writer;
use crate::value::State;
use crate::version::Ballot;

impl Record {
    /// The same record, in which a register never expires.
    pub(super) fn without_expiry(&self) -> Record {
        let mut record = self.clone();
        if let State::Register(register) = &mut record.state {
            register.val.expires_at = Hlc::ZERO;
        }
        record
    }

    /// Applies an eventual counter change by adding its totals instead of merging them. Returns `false` for any other change.
    pub(super) fn add_counter(&mut self, writer: Writer, entry: &Entry, change: &Change) -> bool {
        let (State::Counter(mine), State::Counter(theirs)) = (&mut self.state, &change.state)
        else {
            return false;
        };
        if change.chosen != Ballot::ZERO {
            return false;
        }
        mine.add_totals(theirs);
        self.touched.add_write(writer, entry.hlc);
        self.deps.join(&entry.deps);
        true
    }
}
