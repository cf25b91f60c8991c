//! The table of request IDs that is chosen together with a row's value, so that a retried strong write is not applied twice. It holds the
//! latest request of each recent session, and that request's outcome.
//!
//! A full table has about 63 kB, and a write changes one or two of its entries. Copies of a table therefore share their entries, and
//! [`RequestIds::changes_since`] finds the entries that an acceptor must store or a node must send to a peer.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::Row;
use crate::record::RequestId;
use crate::register::operation::Outcome;

/// The encoded size of a typical entry, in bytes.
const ENTRY_BYTES: usize = 64;

/// The latest request of a client session on a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Remembered {
    pub(crate) id: RequestId,
    pub(crate) outcome: Outcome,
    /// When the request was applied. The entry with the oldest time is evicted first.
    pub(crate) hlc: Hlc,
}

impl Remembered {
    /// A hash of all fields. It is part of the stored format.
    fn digest(&self) -> u64 {
        let (kind, etag, total) = match &self.outcome {
            Outcome::Read => (0, None, 0),
            Outcome::Done { etag, total } => (1, Some(etag), *total),
            Outcome::ConditionFailed { etag } => (2, Some(etag), 0),
            Outcome::Unknown => (3, None, 0),
            Outcome::Overflow => (4, None, 0),
            Outcome::TooManySiblings => (5, None, 0),
            Outcome::BundleFull => (6, None, 0),
            Outcome::Locked => (7, None, 0),
        };
        let numbers = [
            self.id.session,
            u64::from(self.id.seq),
            self.id.issued.0,
            self.hlc.0,
            kind,
            total as u64,
        ];
        let numbers = numbers.map(u64::to_le_bytes);
        let seed = etag.map_or(0, |it| xxh3_64_with_seed(it, 0));
        xxh3_64_with_seed(numbers.as_flattened(), seed)
    }
}

/// A table with one entry per session. Cloning a table does not copy it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RequestIds {
    /// The wrapping sum of the entries' digests.
    digest: u64,
    /// Sorted by session.
    entries: Arc<Vec<Arc<Remembered>>>,
}

/// The difference between two tables.
#[derive(Debug, Default)]
pub(crate) struct TableChanges<'a> {
    /// The sessions that only the older table has.
    pub(crate) removed: Vec<u64>,
    /// The entries that are new or different.
    pub(crate) written: Vec<&'a Remembered>,
}

impl RequestIds {
    /// Builds a table from entries in any order. Of several entries for one session, the last one counts.
    pub(crate) fn from_entries(entries: Vec<Remembered>) -> RequestIds {
        let mut entries: Vec<Arc<Remembered>> = entries.into_iter().map(Arc::new).collect();
        if !entries.is_sorted_by(|a, b| a.id.session < b.id.session) {
            entries.reverse();
            entries.sort_by_key(|it| it.id.session);
            entries.dedup_by_key(|it| it.id.session);
        }
        let digests = entries.iter().map(|it| it.digest());
        RequestIds {
            digest: digests.fold(0, u64::wrapping_add),
            entries: Arc::new(entries),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// A checksum of all entries, which verifies a table that was assembled from parts.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// The approximate size of the encoded table, in bytes.
    pub(crate) fn estimated_bytes(&self) -> usize {
        self.len() * ENTRY_BYTES
    }

    /// The entries in the order of their sessions.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Remembered> {
        self.entries.iter().map(|it| &**it)
    }

    pub(crate) fn get(&self, session: u64) -> Option<&Remembered> {
        let index = self.find(session).ok()?;
        Some(&*self.entries[index])
    }

    /// Adds an entry, or replaces the entry of the same session.
    pub(crate) fn insert(&mut self, entry: Remembered) {
        self.digest = self.digest.wrapping_add(entry.digest());
        let found = self.find(entry.id.session);
        let entries = Arc::make_mut(&mut self.entries);
        match found {
            Ok(index) => {
                let replaced = std::mem::replace(&mut entries[index], Arc::new(entry));
                self.digest = self.digest.wrapping_sub(replaced.digest());
            }
            Err(index) => entries.insert(index, Arc::new(entry)),
        }
    }

    pub(crate) fn remove(&mut self, session: u64) {
        if let Ok(index) = self.find(session) {
            let removed = Arc::make_mut(&mut self.entries).remove(index);
            self.digest = self.digest.wrapping_sub(removed.digest());
        }
    }

    fn find(&self, session: u64) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&session, |it| it.id.session)
    }

    /// The changes that turn `base` into this table. `base` can be any table.
    pub(crate) fn changes_since(&self, base: &RequestIds) -> TableChanges<'_> {
        let mut changes = TableChanges::default();
        if Arc::ptr_eq(&self.entries, &base.entries) {
            return changes;
        }
        let mut old = base.entries.iter().peekable();
        for entry in self.entries.iter() {
            let session = entry.id.session;
            while let Some(removed) = old.next_if(|it| it.id.session < session) {
                changes.removed.push(removed.id.session);
            }
            if old.next_if(|it| it.id.session == session) != Some(entry) {
                changes.written.push(entry);
            }
        }
        changes.removed.extend(old.map(|it| it.id.session));
        changes
    }
}

/// A cache of the latest tables of recently used rows, in a young and an old generation. The caller limits its size by starting a new
/// generation.
#[derive(Debug, Default)]
pub(crate) struct TableCache {
    young: BTreeMap<Row, RequestIds>,
    old: BTreeMap<Row, RequestIds>,
    young_bytes: usize,
}

impl TableCache {
    pub(crate) fn get(&self, row: &Row) -> Option<&RequestIds> {
        self.young.get(row).or_else(|| self.old.get(row))
    }

    /// Puts a row's table into the young generation.
    pub(crate) fn insert(&mut self, row: &Row, table: RequestIds) {
        self.young_bytes += table.estimated_bytes();
        match self.young.insert(row.clone(), table) {
            Some(replaced) => self.young_bytes -= replaced.estimated_bytes(),
            None => {
                self.young_bytes += row.as_bytes().len();
                self.old.remove(row);
            }
        }
    }

    /// The tables of the young generation.
    pub(crate) fn young(&self) -> impl Iterator<Item = (&Row, &RequestIds)> {
        self.young.iter()
    }

    /// The approximate encoded size of the young generation.
    pub(crate) fn young_bytes(&self) -> usize {
        self.young_bytes
    }

    /// Drops the old generation, and makes the young generation the old one.
    pub(crate) fn start_generation(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_bytes = 0;
    }
}

impl Encode for Remembered {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.id);
        out.put(&self.outcome);
        out.put(&self.hlc);
    }
    fn decode(input: &mut Decoder) -> Decoded<Remembered> {
        let id = input.get()?;
        let mut outcome: Outcome = input.get()?;
        if let Outcome::Done { etag, .. } | Outcome::ConditionFailed { etag } = &mut outcome {
            // An entry can stay in memory for a long time. Copy the etag, so that it does not keep the whole input buffer allocated.
            *etag = Bytes::copy_from_slice(etag);
        }
        Ok(Remembered {
            id,
            outcome,
            hlc: input.get()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Remembered);

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn entry(session: u64, seq: u32) -> Remembered {
        Remembered {
            id: RequestId {
                session,
                seq,
                issued: Hlc(1),
            },
            outcome: Outcome::Done {
                etag: Bytes::from_static(b"etag"),
                total: 0,
            },
            hlc: Hlc(2),
        }
    }

    fn table(entries: &[(u64, u32)]) -> RequestIds {
        RequestIds::from_entries(entries.iter().map(|it| entry(it.0, it.1)).collect())
    }

    proptest! {
        #[test]
        fn applying_the_changes_between_two_tables_turns_the_old_table_into_the_new(
            old in proptest::collection::vec((0..12u64, 0..3u32), 0..12),
            new in proptest::collection::vec((0..12u64, 0..3u32), 0..12),
        ) {
            let (base, target) = (table(&old), table(&new));
            let changes = target.changes_since(&base);
            let mut patched = base.clone();
            for session in changes.removed {
                patched.remove(session);
            }
            for written in changes.written {
                prop_assert_ne!(base.get(written.id.session), Some(written));
                patched.insert(written.clone());
            }
            prop_assert_eq!(&patched, &target);
            prop_assert_eq!(base.digest() == target.digest(), base.iter().eq(target.iter()));
            prop_assert_eq!(base, table(&old));
        }
    }

    #[test]
    fn the_digest_of_an_entry_depends_on_each_field() {
        let mut outcomes = vec![Outcome::Read, Outcome::Unknown, Outcome::Overflow];
        outcomes.extend([
            Outcome::TooManySiblings,
            Outcome::BundleFull,
            Outcome::Locked,
        ]);
        for etag in ["", "1", "2"].map(Bytes::from) {
            outcomes.extend((0..3).map(|total| Outcome::Done {
                etag: etag.clone(),
                total,
            }));
            outcomes.push(Outcome::ConditionFailed { etag });
        }
        let mut digests = std::collections::BTreeSet::new();
        for (digits, outcome) in (0..81).flat_map(|it| outcomes.iter().map(move |o| (it, o))) {
            let [session, seq, issued, hlc] = [1, 3, 9, 27].map(|it: u64| digits / it % 3);
            let mut entry = entry(session, seq as u32);
            (entry.id.issued, entry.hlc, entry.outcome) = (Hlc(issued), Hlc(hlc), outcome.clone());
            assert!(digests.insert(entry.digest()), "{entry:?}");
        }
    }

    /// Digests are stored, so they must never change.
    #[test]
    fn the_digest_of_a_table_is_stable() {
        assert_eq!(table(&[(7, 1), (9, 2)]).digest(), 0x3115_2756_3815_7782);
    }
}
