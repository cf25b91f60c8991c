//! Eventual and session writes that depend on a row's expiry: writes to counters and set elements that have a time to live
//! (`value/expiring.rs`), and puts that keep the expiry of a register.

use crate::capability::Capability;
use crate::clock::Hlc;
use crate::key::Row;
use crate::request::{Command, Reason, Refusal, Request};
use crate::topology::ValueType;
use crate::value::{Actor, Element, State, Update, Writer};
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::replies::overflow;

impl Replica {
    /// Rejects a write of any level that would store an expiry time which some nodes may not be able to decode.
    pub(crate) fn check_expiry_format(&self, command: &Command) -> Result<(), Refusal> {
        if self.allows(Capability::ExpiringCollections) || command.is_read() {
            return Ok(());
        }
        if let Command::Atomic(_, changes) = command {
            return changes
                .iter()
                .try_for_each(|change| self.check_expiry_format(change));
        }
        let keyspace = self.topology.keyspace(command.shard().keyspace);
        let holds = keyspace
            .filter(|it| it.ttl.is_some())
            .and_then(|it| it.holds(command.row()?));
        match holds {
            Some(ValueType::Counter | ValueType::Set) => Err(Refusal::not_applied(
                Reason::NotHere,
                "a time to live for counters and sets requires stored format 3, which this node does not write yet, so \
                 nothing was written; upgrade and start all nodes, remove any `format_max` setting, and retry",
            )),
            _ => Ok(()),
        }
    }

    /// Rejects a write of any level that keeps the expiry while an older node could receive it. Such a node ignores the option in a
    /// forwarded request, and cannot decode it in a strong operation.
    ///
    /// The error is temporary, because the node that forwarded the request can learn of the format before this node does.
    pub(crate) fn check_keep_ttl_format(&self, request: &Request) -> Result<(), Refusal> {
        if !request.keeps_ttl || self.allows(Capability::KeepTtl) {
            return Ok(());
        }
        Err(Refusal::not_applied(
            Reason::NotHere,
            "`keep_ttl` requires stored format 5, which this node does not write yet, so nothing was written; retry, or try \
             another node. If the error persists, upgrade and start every node of this cluster, and remove the setting `format_max`",
        ))
    }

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
