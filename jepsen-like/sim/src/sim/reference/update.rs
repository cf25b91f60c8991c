//! The request of a write to one or several rows.

use std::time::Duration;

use hansa_consistency::key::Row;
use hansa_consistency::register::{Alteration, Expect};
use hansa_consistency::request::Applied;
use hansa_consistency::topology::ValueType;
use hansa_consistency::unstable::{Answer, Command, Reason, Refusal, Reply};

use super::call::{Call, NO_REQUEST};
use super::history::{Change, History, Shown};
use super::names::{Kind, Names};

/// Changes to different rows of one partition key, which take effect together.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) changes: Vec<(usize, Change)>,
    /// The time to live of a single put to a register.
    pub(super) ttl: Option<Duration>,
    /// Whether a single put to a register requires the register to be absent.
    pub(super) if_absent: bool,
}

impl Update {
    pub(super) fn command(&self, names: &Names) -> Option<Command> {
        let (first, change) = self.changes.first()?;
        let row = names.rows[*first].clone();
        if names.all[*first].value_type == ValueType::Bundle {
            return Some(self.alteration(row, names));
        }
        Some(match change {
            Change::Put(value) if self.if_absent => {
                Command::CompareAndSet(row, Expect::Absent, Some(value.clone()))
            }
            _ if self.changes.len() == 1 => command_of(*first, change, names),
            _ => {
                let changes = self.changes.iter();
                let commands = changes.map(|(index, change)| command_of(*index, change, names));
                Command::Atomic(row, commands.collect())
            }
        })
    }

    fn alteration(&self, bundle: Row, names: &Names) -> Command {
        let mut alteration = Alteration::default();
        for (index, change) in &self.changes {
            let value = match change {
                Change::Put(value) => Some(value.clone()),
                _ => None,
            };
            let sort = names.all[*index].sort.clone();
            alteration.writes.push((sort, value));
        }
        Command::Alter(bundle, alteration)
    }

    /// Records the write, and everything that its result shows about the row.
    pub(super) fn record(
        &self,
        call: Call,
        result: &Result<Reply, Refusal>,
        history: &mut History<'_>,
    ) {
        if !result.as_ref().is_err_and(|it| it.applied == Applied::No) {
            for (row, change) in &self.changes {
                history.write(call, *row, change.clone(), self.ttl);
            }
        }
        let [(row, change)] = &self.changes[..] else {
            return;
        };
        let outcome = result.as_ref().map(|it| &it.answer).map_err(|it| it.reason);
        let (request, shown) = match (change, outcome) {
            (Change::Increment(_), Ok(Answer::Written { total, .. })) => {
                (call.request, Shown::Total(*total))
            }
            (Change::Increment(amount), Err(Reason::BelowZero)) => {
                (NO_REQUEST, Shown::Below(-*amount))
            }
            // The condition did not see the write itself.
            (_, Ok(_)) if self.if_absent => (NO_REQUEST, Shown::Absent),
            (_, Err(Reason::ConditionFailed)) => (NO_REQUEST, Shown::Present),
            _ => return,
        };
        history.reads.push((Call { request, ..call }, *row, shown));
    }
}

fn command_of(index: usize, change: &Change, names: &Names) -> Command {
    let row = names.rows[index].clone();
    let is_element = matches!(names.all[index].kind, Kind::Element | Kind::Flag);
    match change {
        Change::Put(value) => Command::Put(row, value.clone()),
        Change::Delete if is_element => Command::RemoveElement(row),
        Change::Delete => Command::Delete(row),
        Change::Replace(read, value) => Command::Replace(row, read.context.clone(), value.clone()),
        Change::Increment(amount) => Command::Increment(row, *amount),
        Change::Add => Command::AddElement(row),
        Change::AddItem(item) => Command::AddItem(row, item.clone()),
    }
}
