//! The property `rejections`: if every request to write a value to a row got an error that says that nothing was applied, no replica ever
//! stores that value in the row.
//!
//! The checkers of a history notice such a value only if a client reads it before it is overwritten. This check sees the requests of all
//! kinds of client, and every write of a row. It covers the commands that carry a value: put, compare-and-set and replace.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::request::{Applied, Command, Reason, Refusal, Reply};

use super::node::Node;

#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// The values of each request without a reply, by operation number.
    open: BTreeMap<u64, Vec<(Row, Bytes)>>,
    /// For each value of a row, the number of requests that may have written it.
    writers: BTreeMap<(Row, Bytes), usize>,
    /// The values that no request may have written, by the storage key of their row, each with its last error.
    rejected: BTreeMap<Bytes, BTreeMap<Bytes, Reason>>,
    /// The first violation.
    pub(super) violation: Option<String>,
}

fn value_of(command: &Command) -> Option<(Row, Bytes)> {
    match command {
        // A transaction can write the same value to an internal row.
        _ if command.row()?.is_internal() => None,
        Command::Put(row, value)
        | Command::CompareAndSet(row, _, Some(value))
        | Command::Replace(row, _, Some(value)) => Some((row.clone(), value.clone())),
        _ => None,
    }
}

impl Rejections {
    /// Notes an event that a node is about to handle.
    pub(super) fn before_step(&mut self, event: &Event) {
        let Event::Request { id, request } = event else {
            return;
        };
        for (row, value) in request.command.parts().iter().filter_map(value_of) {
            if let Some(rejected) = self.rejected.get_mut(row.as_bytes()) {
                rejected.remove(&value);
            }
            *self
                .writers
                .entry((row.clone(), value.clone()))
                .or_default() += 1;
            self.open.entry(id.0).or_default().push((row, value));
        }
    }

    /// Checks the rows that a node's last step has written.
    pub(super) fn after_step(&mut self, node: &Node) {
        for write in node.written.iter().filter(|it| it.family == Family::Data) {
            if let Some(record) = &write.value {
                self.check(node.id, &write.key, record);
            }
        }
    }

    /// Notes a reply, and checks that no disk already has a value that the reply rejects.
    pub(super) fn answered(
        &mut self,
        number: u64,
        result: &Result<Reply, Refusal>,
        nodes: &BTreeMap<NodeId, Node>,
    ) {
        let values = self.open.remove(&number).unwrap_or_default();
        let Some(refusal) = result.as_ref().err().filter(|it| it.applied == Applied::No) else {
            return;
        };
        for (row, value) in values {
            let key = row.as_bytes().clone();
            let writers = self.writers.entry((row, value.clone())).or_default();
            *writers -= 1;
            if *writers > 0 {
                continue;
            }
            self.rejected
                .entry(key.clone())
                .or_default()
                .insert(value, refusal.reason);
            for node in nodes.values() {
                if let Ok(Some(record)) = node.disk.get(Family::Data, &key) {
                    self.check(node.id, &key, &record);
                }
            }
        }
    }

    fn check(&mut self, node: NodeId, key: &Bytes, record: &Bytes) {
        if let Some(rejected) = self.rejected.get(key)
            && let Ok(record) = Record::from_record(record)
            && let Some(value) = record.state.bytes()
            && let Some(reason) = rejected.get(value)
        {
            self.violation.get_or_insert_with(|| {
                format!(
                    "node {} stores {value:?} in the row {key:?}, although the error {} said that nothing was applied",
                    node.0,
                    reason.name()
                )
            });
        }
    }
}
