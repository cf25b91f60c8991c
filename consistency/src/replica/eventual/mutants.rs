//! The wrong implementations of eventual and session operations that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use bytes::Bytes;

use crate::key::{Order, Row};
use crate::mutants::Mutant;
use crate::record::Record;
use crate::request::Refusal;
use crate::session::Context;
use crate::value::{Actor, Counter, Overflow, State};
use crate::version::{Origin, Tag};

use crate::replica::Replica;
use crate::replica::replies::overflow;

impl Replica {
    /// Derives the timestamps that a read of a register adds to the session token from the winning write alone. The correct code uses all
    /// log entries that changed the row.
    pub(super) fn context_from_stamp(&self, record: &Record) -> Context {
        let State::Register(register) = &record.state else {
            return record.context();
        };
        let node = match register.marker.tag {
            Tag::Strong(ballot, _) => ballot.origin.node,
            Tag::Entry(dot) => dot.origin.node,
        };
        let region = self.topology.region_of(node).unwrap_or(self.me.region);
        Context::of(region, register.marker.hlc)
    }

    /// Lets a mutant ignore the order of a scan.
    pub(super) fn mutate_scan_order(&self, order: Order) -> Order {
        if self.rules.broken(Mutant::DescendingScanAscends) {
            return Order::Ascending;
        }
        order
    }

    /// Lets a mutant start the next page after `key` instead of at `key`.
    pub(super) fn mutate_page_position(&self, position: Bytes, order: Order, key: &[u8]) -> Bytes {
        let (mutant, reversed) = match order {
            Order::Ascending => (Mutant::PageSkipsRow, Order::Descending),
            Order::Descending => (Mutant::DescendingPageSkipsRow, Order::Ascending),
        };
        if self.rules.broken(mutant) {
            return reversed.position_of(key);
        }
        position
    }

    /// Lets a mutant leave a scanned row out of the session token.
    pub(super) fn mutate_page_context(&self, context: Context, is_returned: bool) -> Context {
        if !is_returned && self.rules.broken(Mutant::OmittedRowNotInToken) {
            return Context::new();
        }
        context
    }
}

/// A counter change that contains only this increment. The correct change contains the writer's running totals.
pub(super) fn counter_delta(actor: Actor, amount: i64) -> Result<State, Refusal> {
    let delta = Counter::plus((0, 0), amount).map_err(overflow)?;
    Ok(State::Counter(Counter::of(actor, delta)))
}

impl Replica {
    /// Whether a delete of this counter subtracts its value instead of writing a reset.
    pub(super) fn delete_subtracts(&self, before: Option<&State>) -> bool {
        self.rules.broken(Mutant::CounterDeleteSubtracts) && !before.is_some_and(State::has_reset)
    }

    /// The change that subtracts the value that this replica has applied.
    pub(super) fn subtract_observed(
        &self,
        before: Option<&State>,
        row: &Row,
        origin: Origin,
    ) -> Result<State, Refusal> {
        let observed = before.map_or(Ok(0), State::total).map_err(overflow)?;
        let amount = observed.checked_neg().ok_or(Overflow).map_err(overflow)?;
        self.count(before, row, amount, origin)
    }
}
