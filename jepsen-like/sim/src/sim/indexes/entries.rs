//! Compares a node's index entries with its rows (I1 and I2).
//!
//! A damaged record keeps its bytes on the simulated disk, and these checks read them. The step that replaces or deletes such a record must
//! restart the backfill or the sweep. The only other exception is a stale entry of a damaged row, which a sweep cannot judge.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::index::StoredIndex;
use hansa_consistency::key::{NodeId, Row, is_index_entry};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;

use super::oracle::Oracle;
use crate::sim::disk::Disk;
use crate::sim::node::Node;

/// The time between two checks of a whole store, in microseconds.
const WHOLE_STORE_US: u64 = 1_000_000;

/// The checks after each step.
#[derive(Debug, Default)]
pub(super) struct EntryChecks {
    /// Each node's `life` at the last check of its whole store, and the time of that check.
    checked: BTreeMap<NodeId, (u64, u64)>,
    /// The first violation.
    pub(super) violation: Option<String>,
}

impl EntryChecks {
    /// Checks the keys that a step has written. Checks the whole store now and then, after a restart, and if a pass has moved.
    pub(super) fn check_step(&mut self, oracle: &Oracle, node: &Node, now_us: u64) {
        let last = self.checked.get(&node.id);
        let is_due = last.is_none_or(|it| it.0 != node.life || now_us >= it.1 + WHOLE_STORE_US);
        if is_due || node.written.iter().any(|it| it.family == Family::Meta) {
            self.check_store(oracle, node, now_us);
        } else if !node.written.is_empty() {
            self.check(oracle, node, now_us, |store| {
                let mut keys = node.written.iter().map(|it| &it.key);
                keys.find_map(|key| store.check_written(key))
            });
        }
    }

    pub(super) fn check_store(&mut self, oracle: &Oracle, node: &Node, now_us: u64) {
        self.checked.insert(node.id, (node.life, now_us));
        self.check(oracle, node, now_us, |store| {
            let mut keys = node.disk.raw_data().map(|it| it.0);
            keys.find_map(|key| match Row::from_bytes(key.clone()) {
                Some(row) => store.check_row(&row),
                None => store.check_entry(key),
            })
        });
    }

    fn check(
        &mut self,
        oracle: &Oracle,
        node: &Node,
        now_us: u64,
        find: impl FnOnce(&Store<'_>) -> Option<String>,
    ) {
        if self.violation.is_some() {
            return;
        }
        let disk = &node.disk;
        let found = match StoredIndex::load_all(disk) {
            Ok(indexes) => find(&Store {
                oracle,
                disk,
                indexes,
            }),
            Err(damage) => Some(damage.to_string()),
        };
        self.violation = found.map(|it| format!("{it} (node {} at {now_us} us)", node.id.0));
    }
}

/// One node's store. The methods return a violation.
struct Store<'a> {
    oracle: &'a Oracle,
    disk: &'a Disk,
    indexes: Vec<StoredIndex>,
}

impl Store<'_> {
    fn value_of(&self, row: &Row) -> Option<Bytes> {
        let record = Record::from_record(self.disk.raw_record(row.as_bytes())?).ok()?;
        record.state.bytes().cloned()
    }

    fn owner_of(&self, entry: &Bytes) -> Option<&StoredIndex> {
        let owns = |it: &&StoredIndex| entry.starts_with(it.entries().start());
        self.indexes.iter().find(owns)
    }

    /// Checks everything that a write or a deletion of this key can have changed.
    fn check_written(&self, key: &Bytes) -> Option<String> {
        let Some(row) = Row::from_bytes(key.clone()) else {
            return match self.disk.raw_record(key) {
                Some(_) => self.check_entry(key),
                None => self.check_row(&self.owner_of(key)?.row_of(key)?),
            };
        };
        let keys = self.disk.raw_data().map(|it| it.0);
        let mut entries = keys.filter(|it| is_index_entry(it) && it.ends_with(key));
        let stale = entries.find_map(|it| self.check_entry(it));
        stale.or_else(|| self.check_row(&row))
    }

    fn check_row(&self, row: &Row) -> Option<String> {
        let value = self.value_of(row)?;
        let has_passed =
            |it: &&StoredIndex| it.backfill.as_ref().is_none_or(|at| row.as_bytes() < at);
        self.indexes.iter().filter(has_passed).find_map(|stored| {
            let entry = self.oracle.entry(stored, row, &value)?;
            let describe =
                || format!("I1: {row:?} has {value:?}, but lacks {entry:?} of {stored:?}");
            self.disk.raw_record(&entry).is_none().then(describe)
        })
    }

    fn check_entry(&self, entry: &Bytes) -> Option<String> {
        let Some(stored) = self.owner_of(entry) else {
            return Some(format!("I2: the entry {entry:?} has no index"));
        };
        let row = stored.row_of(entry);
        let is_damaged = |row: &Row| self.disk.damaged_data().any(|it| it == row.as_bytes());
        if stored.sweep.as_ref().is_some_and(|at| entry >= at)
            || row.as_ref().is_some_and(is_damaged)
        {
            return None;
        }
        let value = row.as_ref().and_then(|it| self.value_of(it));
        let contents = row.as_ref().zip(value.as_ref());
        let expected = contents.and_then(|(row, value)| self.oracle.entry(stored, row, value));
        (expected.as_ref() != Some(entry)).then(|| {
            format!(
                "I2: {stored:?} has {entry:?}, but {row:?} has {value:?}, which gives {expected:?}"
            )
        })
    }
}
