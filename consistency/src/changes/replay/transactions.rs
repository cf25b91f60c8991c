//! Detects the transactions that a replay would show in part.
//!
//! Each write of a transaction has its own log entry. The entry's *tag* gives the transaction's start, and the number of rows that it writes
//! in the keyspace. A replay counts all of these entries at that start, which follows every write that the transaction has read. The state at
//! a time therefore has whole transactions, provided that the backup has all of their entries. [`TransactionCounter`] checks that.

use bytes::Bytes;

use super::LoggedChange;
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encoder};
use crate::transaction::TransactionTag;

/// The transactions in the changes of one keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TransactionCount {
    /// The start of the latest transaction.
    pub last_started: Option<Hlc>,
    /// The number of transactions that lack some rows.
    pub partial: u64,
    /// The earliest of those transactions, and the number of its rows that were found.
    pub first_partial: Option<(TransactionTag, u64)>,
}

/// Counts the distinct rows of each transaction in one keyspace, in constant memory. The caller gets a [key](Self::key) for each change,
/// sorts the keys, and [adds](Self::add) them.
#[derive(Debug)]
pub struct TransactionCounter {
    after: Hlc,
    until: Hlc,
    last_key: Bytes,
    /// The transaction of `last_key`, and the number of its rows so far.
    current: Option<(TransactionTag, u64)>,
    count: TransactionCount,
}

impl TransactionCounter {
    /// Counts the transactions that started after `after` and by `until`.
    ///
    /// The changes must include every entry after `after`. An earlier transaction cannot be counted, because some of its rows may be only in
    /// the full backup, which has no tags.
    pub fn new(after: Hlc, until: Hlc) -> TransactionCounter {
        TransactionCounter {
            after,
            until,
            last_key: Bytes::new(),
            current: None,
            count: TransactionCount::default(),
        }
    }

    /// Identifies the transaction and the row of a change. Returns `None` if the change is not counted.
    pub fn key(&self, change: &LoggedChange) -> Option<Bytes> {
        let tag = change.transaction?;
        if tag.id.started <= self.after || self.until < tag.id.started {
            return None;
        }
        let mut key = Encoder::default();
        key.put(&tag);
        key.bytes(&change.row.partition);
        key.bytes(&change.row.sort);
        key.option(change.row.element.as_ref());
        Some(key.finish())
    }

    /// Adds the next key, in ascending order.
    ///
    /// # Errors
    /// If the bytes are not a key.
    pub fn add(&mut self, key: &Bytes) -> Decoded<()> {
        debug_assert!(self.last_key <= *key, "keys must be sorted");
        // Recovery can publish a row again.
        if self.last_key == *key {
            return Ok(());
        }
        self.last_key = key.clone();
        let tag: TransactionTag = Decoder::new(key).get()?;
        match &mut self.current {
            Some((current, found)) if *current == tag => *found += 1,
            _ => {
                self.end_transaction();
                self.current = Some((tag, 1));
            }
        }
        Ok(())
    }

    /// Returns the result.
    pub fn finish(mut self) -> TransactionCount {
        self.end_transaction();
        self.count
    }

    fn end_transaction(&mut self) {
        let Some((tag, found)) = self.current.take() else {
            return;
        };
        let (count, started) = (&mut self.count, tag.id.started);
        count.last_started = count.last_started.max(Some(started));
        if found < u64::from(tag.rows) {
            count.partial += 1;
            if count
                .first_partial
                .is_none_or(|(first, _)| started < first.id.started)
            {
                count.first_partial = Some((tag, found));
            }
        }
    }
}
