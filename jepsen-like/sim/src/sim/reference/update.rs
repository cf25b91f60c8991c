//! The request of a write to one or several rows.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::Row;
use hansa_consistency::register::{Alteration, Expect};
use hansa_consistency::request::{Answer, Applied, Command, Reason, Refusal, Reply};
use hansa_consistency::topology::ValueType;

use super::batch;
use super::call::{Call, NO_REQUEST};
use super::history::{Change, History, Shown};
use super::names::{Kind, Names};

/// The condition of a write to one row, or to one register of a bundle.
#[derive(Debug)]
pub(super) enum Condition {
    Absent,
    Value(Bytes),
    /// The row must have the etag that it had with this unique value.
    Version {
        value: Bytes,
        etag: Bytes,
    },
}

impl Condition {
    fn expect(&self) -> Expect {
        match self {
            Condition::Absent => Expect::Absent,
            Condition::Value(value) => Expect::Value(value.clone()),
            Condition::Version { etag, .. } => Expect::Etag(etag.clone()),
        }
    }

    /// The information about the row in the result of the condition.
    fn shown(&self, is_met: bool, value_type: ValueType) -> Option<Shown> {
        Some(match (self, is_met) {
            (Condition::Absent, true) => Shown::Absent,
            (Condition::Absent, false) => Shown::Present,
            // A write to any of its registers changes the version of a bundle.
            (Condition::Version { .. }, false) if value_type == ValueType::Bundle => return None,
            (Condition::Value(value) | Condition::Version { value, .. }, true) => {
                Shown::Equal(value.clone())
            }
            (Condition::Value(value) | Condition::Version { value, .. }, false) => {
                Shown::Different(value.clone())
            }
        })
    }
}

/// Changes to different rows of one partition key, which take effect together, or the puts of a batch write to one shard.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) changes: Vec<(usize, Change)>,
    /// The time to live in the request, which applies only to its puts, or to its touch.
    pub(super) ttl: Option<Duration>,
    /// The condition of a single put or delete.
    pub(super) condition: Option<Condition>,
    /// Whether the changes are several puts of a batch write, to ascending rows.
    pub(super) is_batch: bool,
}

impl Update {
    pub(super) fn is_touch(&self) -> bool {
        matches!(self.changes[..], [(_, Change::Touch)])
    }

    pub(super) fn command(&self, names: &Names) -> Option<Command> {
        let (first, change) = self.changes.first()?;
        let row = names.rows[*first].clone();
        if names.all[*first].value_type == ValueType::Bundle {
            return Some(self.alteration(row, names));
        }
        Some(match &self.condition {
            Some(condition) => Command::CompareAndSet(row, condition.expect(), value_of(change)),
            None if self.changes.len() == 1 => command_of(*first, change, names),
            None => {
                let changes = self.changes.iter();
                let commands = changes.map(|(index, change)| command_of(*index, change, names));
                Command::Atomic(row, commands.collect())
            }
        })
    }

    fn alteration(&self, bundle: Row, names: &Names) -> Command {
        let mut alteration = Alteration::default();
        for (index, change) in &self.changes {
            let sort = names.all[*index].sort.clone();
            alteration.writes.push((sort.clone(), value_of(change)));
            match self.condition.as_ref().map(Condition::expect) {
                Some(Expect::Absent) => alteration.conditions.push((sort, None)),
                Some(Expect::Value(value)) => alteration.conditions.push((sort, Some(value))),
                Some(Expect::Etag(etag)) => alteration.version = Some(etag),
                None => {}
            }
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
        let has_no_effect = match result {
            Ok(reply) => self.is_touch() && reply.answer.touched().is_none(),
            Err(refusal) => refusal.applied == Applied::No,
        };
        if !has_no_effect {
            let timestamps = batch::timestamps(result);
            if !timestamps.is_sorted_by(|a, b| a < b) {
                let text = format!(
                    "{call}: the puts of a batch have the timestamps {timestamps:?}, which do not increase"
                );
                history.violations.push(text);
            }
            for (at, (row, change)) in self.changes.iter().enumerate() {
                let timestamp = timestamps.get(at).copied().or(call.timestamp);
                let ttl = self
                    .ttl
                    .filter(|_| matches!(change, Change::Put(_) | Change::Touch));
                history.write(Call { timestamp, ..call }, *row, change.clone(), ttl);
            }
        }
        let [(row, change)] = &self.changes[..] else {
            return;
        };
        let outcome = result.as_ref().map(|it| &it.answer).map_err(|it| it.reason);
        if let (Change::Put(value), Ok(Answer::Written { etag, .. })) = (change, outcome) {
            history.note_value(*row, value, etag);
        }
        let value_type = history.names.all[*row].value_type;
        let tested = |is_met: bool| self.condition.as_ref()?.shown(is_met, value_type);
        let (request, shown) = match (change, outcome) {
            (Change::Increment(_), Ok(Answer::Written { total, .. })) => {
                (call.request, Some(Shown::Total(*total)))
            }
            (Change::Increment(amount), Err(Reason::BelowZero)) => {
                (NO_REQUEST, Some(Shown::Below(-*amount)))
            }
            (Change::Touch, Ok(_)) if has_no_effect => (NO_REQUEST, Some(Shown::Absent)),
            (Change::Touch, Ok(_)) => (NO_REQUEST, Some(Shown::Present)),
            // The condition did not see the write itself.
            (_, Ok(_)) => (NO_REQUEST, tested(true)),
            (_, Err(Reason::ConditionFailed)) => (NO_REQUEST, tested(false)),
            _ => return,
        };
        let read = shown.map(|it| (Call { request, ..call }, *row, it));
        history.reads.extend(read);
    }
}

fn value_of(change: &Change) -> Option<Bytes> {
    match change {
        Change::Put(value) => Some(value.clone()),
        _ => None,
    }
}

fn command_of(index: usize, change: &Change, names: &Names) -> Command {
    let row = names.rows[index].clone();
    let is_element = matches!(names.all[index].kind, Kind::Element | Kind::Flag);
    match change {
        Change::Put(value) => Command::Put(row, value.clone()),
        Change::Delete if is_element => Command::RemoveElement(row),
        Change::Delete => Command::Delete(row),
        Change::Touch => Command::Touch(row),
        Change::Replace(read, value) => Command::Replace(row, read.context.clone(), value.clone()),
        Change::Increment(amount) => Command::Increment(row, *amount),
        Change::Add => Command::AddElement(row),
        Change::AddItem(item) => Command::AddItem(row, item.clone()),
    }
}
