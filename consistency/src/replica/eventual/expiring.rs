//! Eventual and session writes that depend on a row's expiry: writes to counters and set elements that have a time to live
//! (`value/expiring.rs`), and puts that keep the expiry of a register.

use crate::clock::Hlc;
use crate::key::Row;
use crate::request::{Command, Refusal, Request};
use crate::topology::ValueType;
use crate::value::{Actor, Element, State, Update, Writer};
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::replies::overflow;

impl Replica {
    /// The write that a new put of a register replaces: the `applied` state, or a newer write in this node's uncommitted log entries.
    pub(super) fn newest_register_write<'a>(
        &'a self,
        row: &Row,
        applied: Option<&'a State>,
    ) -> Option<&'a State> {
        let held = self.shards.get(&row.shard());
        let entries = held.into_iter().flat_map(|it| it.uncommitted.iter());
        let changes = entries.flat_map(|(_, own)| &own.entry.changes);
        let uncommitted = changes.filter(|it| it.row == *row).map(|it| &it.state);
        uncommitted
            .chain(applied)
            .max_by_key(|it| it.stamp().copied())
    }

    /// The change that a request makes to a counter or an element. Returns `None` if expiry plays no part in the write.
    pub(super) fn expiring_change(
        &self,
        request: &Request,
        before: Option<&State>,
        dot: Dot,
        now: Hlc,
    ) -> Option<Result<State, Refusal>> {
        let writer = Writer {
            actor: Actor::Origin(dot.origin),
            now,
            expiry: now.expiry(self.lifetime_of(request)),
            rules: self.rules,
        };
        if !writer.involves_expiry(before) {
            return None;
        }
        let row = request.command.row()?;
        let update = match (&request.command, self.topology.holds(row)?) {
            (Command::Increment(_, amount), ValueType::Counter) => Update::Increment(*amount),
            (Command::Delete(_), ValueType::Counter) => Update::Reset,
            (Command::AddElement(_), _) => Update::Add(Element::added(dot)),
            (Command::RemoveElement(_), _) => Update::Remove,
            _ => return None,
        };
        let mut observed = before.cloned();
        // A counter stores each writer's running totals. The new totals build on this node's previous totals, including those in log
        // entries that the region has not committed yet.
        if matches!(update, Update::Increment(_) | Update::Reset) {
            for change in self.uncommitted_changes(row) {
                let observed = observed.get_or_insert_with(|| change.state.clone());
                observed.merge(&change.state);
            }
        }
        Some(update.change(observed.as_ref(), writer).map_err(overflow))
    }
}
