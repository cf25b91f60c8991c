//! Finds the register values in a message of the strong register, or in a push of its log entries.
//!
//! Each value has a *position* in its message, which does not depend on the values' contents. [`Envelope::omitted`](super::Envelope) lists
//! positions, so their order is part of the wire format. A field that the decoder copies from another field has no position, and always
//! equals that field.

use std::sync::Arc;

use bytes::Bytes;

use super::{Message, Run};
use crate::codec::Encode as _;
use crate::key::Row;
use crate::record::Entry;
use crate::record::transaction::TransactionNumber;
use crate::register::intent::{IntentStep, Prepare};
use crate::register::proposer::Eventual;
use crate::register::{Action, Batch, Expect, Promise, StrongValue};
use crate::value::State;
use crate::version::Ballot;

/// Inspects and replaces the values of one message.
pub trait ValueVisitor {
    /// Whether to visit the value at this position, which has at most this size.
    fn wants(&self, position: u32, bytes: usize) -> bool;

    /// Returns the bytes that replace a value of `row`, or `None` to keep it.
    fn visit(&mut self, position: u32, row: &Row, value: &Bytes) -> Option<Bytes>;
}

impl Message {
    /// Passes the message's values to a visitor, in the order of their positions.
    pub fn visit_values(&mut self, visitor: &mut impl ValueVisitor) {
        let walk = |row, visitor| Walk {
            row,
            visitor,
            position: 0,
        };
        match self {
            Message::Append(append) => visit_run(&mut append.run, visitor),
            Message::Promised { vote, promise, .. } => walk(&vote.row, visitor).promise(promise),
            Message::Accept { vote, value, .. } => walk(&vote.row, visitor).strong(value),
            Message::Delegate(it) => {
                let mut walk = walk(&it.vote.row, visitor);
                walk.promise(&mut it.promises.joined);
                it.errands.iter_mut().for_each(|it| walk.batch(it));
            }
            Message::Delegated(it) => walk(&it.vote.row, visitor).strong(&mut it.executed.value),
            Message::Combine { vote, errand } => walk(&vote.row, visitor).batch(errand),
            Message::Combined { vote, combined, .. } => {
                walk(&vote.row, visitor).strong(&mut combined.executed.value);
            }
            Message::ReadAnswer { vote, answer } => {
                let mut walk = walk(&vote.row, visitor);
                answer.value.iter_mut().for_each(|it| walk.strong(it));
                walk.eventual(&mut answer.eventual);
            }
            _ => {}
        }
    }
}

/// Visits the entries of strong writes and transactions. Each has one change, and the position of its value is that of the entry.
fn visit_run(run: &mut Run, visitor: &mut impl ValueVisitor) {
    for (position, record) in (0..).zip(&mut run.entries) {
        if !visitor.wants(position, record.len()) {
            continue;
        }
        let Ok(mut entry) = Entry::from_record(record) else {
            continue;
        };
        let [change] = &mut entry.changes[..] else {
            continue;
        };
        let is_published = |it| TransactionNumber::of_stamp(it).is_some();
        if change.chosen == Ballot::ZERO && !change.state.stamp().is_some_and(is_published) {
            continue;
        }
        let mut walk = Walk {
            row: &change.row,
            visitor,
            position,
        };
        if walk.state(&mut change.state) {
            *record = entry.to_record();
        }
    }
}

/// A pass over the values of one row.
struct Walk<'a, V> {
    row: &'a Row,
    visitor: &'a mut V,
    position: u32,
}

impl<V: ValueVisitor> Walk<'_, V> {
    fn replacement(&mut self, value: &Bytes) -> Option<Bytes> {
        let position = self.position;
        self.position += 1;
        let is_wanted = self.visitor.wants(position, value.len());
        is_wanted.then(|| self.visitor.visit(position, self.row, value))?
    }

    /// Returns whether the value was replaced.
    fn value(&mut self, value: &mut Bytes) -> bool {
        self.replacement(value).map(|it| *value = it).is_some()
    }

    fn state(&mut self, state: &mut State) -> bool {
        state.register_bytes_mut().is_some_and(|it| self.value(it))
    }

    fn eventual(&mut self, eventual: &mut Option<Eventual>) {
        if let Some(eventual) = eventual {
            self.state(&mut eventual.state);
        }
    }

    /// Copies a shared value only if it changes.
    fn strong(&mut self, value: &mut Arc<StrongValue>) {
        let values = value.values().enumerate();
        let replaced = values.filter_map(|(at, it)| Some((at, self.replacement(it)?)));
        for (at, bytes) in replaced.collect::<Vec<_>>() {
            Arc::make_mut(value).replace_value(at, bytes);
        }
    }

    fn promise(&mut self, promise: &mut Promise) {
        promise.value.iter_mut().for_each(|it| self.strong(it));
        self.eventual(&mut promise.eventual);
    }

    fn prepare(&mut self, prepare: &mut Prepare) {
        for value in prepare.versions.iter_mut().flat_map(|it| &mut it.value) {
            self.value(value);
        }
        match (prepare.versions.last(), &mut prepare.write) {
            (Some(last), write) => *write = Some(last.value.clone()),
            (None, Some(Some(value))) => _ = self.value(value),
            (None, _) => {}
        }
    }

    fn batch(&mut self, batch: &mut Batch) {
        self.eventual(&mut batch.eventual);
        for operation in &mut batch.operations {
            match &mut operation.action {
                Action::Put(value) => _ = self.value(value),
                Action::CompareAndSet(expect, value) => {
                    if let Expect::Value(expected) = expect {
                        self.value(expected);
                    }
                    value.iter_mut().for_each(|it| _ = self.value(it));
                }
                Action::Intent(IntentStep::Prepare(prepare)) => self.prepare(prepare),
                _ => {}
            }
        }
    }
}
