//! Reads whatever is intact in the files of a database, without opening it and without changing a file.
//!
//! The records of all tables and journals are merged by key. The record with the highest sequence number wins, as in a tree. Pointers to
//! log entries are not followed.

mod journal;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hansa_consistency::port::Family;

use super::FAMILIES;
use super::damage::checksum_of;
use super::manifest::{Manifest, tree_path};
use super::table::{TableReader, unless_damaged};
use crate::store::StoreError;
use crate::store::damage::LostRange;
use crate::store::keyring::Keyring;

/// A record's sequence number, and its value or `None` for a deletion.
type Version = (u64, Option<Bytes>);

enum Source {
    /// A table, the number that its manifest adds to its sequence numbers, and whether its checksum is wrong.
    Table(Box<TableReader>, u64, bool),
    Journals(std::collections::btree_map::IntoIter<Bytes, Version>),
}

impl Source {
    fn next(&mut self) -> Result<Option<(Bytes, Version)>, StoreError> {
        let (reader, offset) = match self {
            Source::Journals(records) => return Ok(records.next()),
            Source::Table(reader, offset, _) => (reader, *offset),
        };
        Ok(reader.next_record()?.map(|it| {
            let value = (!it.is_tombstone()).then(|| Bytes::copy_from_slice(&it.value));
            let key = Bytes::copy_from_slice(&it.key.user_key);
            (key, (it.key.seqno.saturating_add(offset), value))
        }))
    }
}

/// The next record of a source: its key, sequence number and value, and the source's index in `Records::sources`.
type Head = Reverse<(Bytes, Reverse<u64>, Option<Bytes>, usize)>;

/// The newest intact records of one family, in the order of their keys.
pub(in crate::store) struct Records {
    family: Family,
    sources: Vec<Source>,
    heads: BinaryHeap<Head>,
    last_key: Option<Bytes>,
    /// Descriptions of damage that is not limited to a key range, so any record may be lost.
    problems: Vec<String>,
}

impl Records {
    /// Opens all families of a closed database.
    pub(in crate::store) fn open(
        db: &Path,
        keys: Option<&Keyring>,
    ) -> Result<[Records; FAMILIES], StoreError> {
        let found = journal::read(db, keys)?;
        let [meta, data, slot, log, ledger] =
            Family::ALL.map(|it| Records::of_tables(db, it, found.manifests[it as usize]));
        let mut all = [meta?, data?, slot?, log?, ledger?];
        for (records, journaled) in all.iter_mut().zip(found.records) {
            records.problems.extend(found.problem.clone());
            records.add(Source::Journals(journaled.into_iter()))?;
        }
        Ok(all)
    }

    /// Opens only the family `Meta`, whose size does not depend on the number of rows.
    pub(in crate::store) fn of_metadata(
        db: &Path,
        keys: Option<&Keyring>,
    ) -> Result<Records, StoreError> {
        let (mut found, meta) = (journal::read(db, keys)?, Family::Meta as usize);
        let mut records = Records::of_tables(db, Family::Meta, found.manifests[meta])?;
        let journaled = std::mem::take(&mut found.records[meta]);
        records.add(Source::Journals(journaled.into_iter()))?;
        Ok(records)
    }

    /// Opens only the tables of a family. A manifest with a number below `manifest_min` is outdated.
    pub(super) fn of_tables(
        db: &Path,
        family: Family,
        manifest_min: u64,
    ) -> Result<Records, StoreError> {
        let mut records = Records {
            family,
            sources: Vec::new(),
            heads: BinaryHeap::new(),
            last_key: None,
            problems: Vec::new(),
        };
        for (path, listed) in records.tables(db, manifest_min)? {
            let checksum = checksum_of(&path, &mut |_| ControlFlow::Continue(()))?;
            let is_damaged = listed.is_some_and(|it| checksum != ControlFlow::Continue(Some(it.0)));
            let reader = Box::new(TableReader::open(&path)?);
            records.add(Source::Table(
                reader,
                listed.map_or(0, |it| it.1),
                is_damaged,
            ))?;
        }
        Ok(records)
    }

    /// The tables that the manifest lists, each with its checksum and the number to add to its sequence numbers. If the manifest is
    /// unusable, returns all table files without those values.
    #[allow(clippy::type_complexity, reason = "the type is used only here")]
    fn tables(
        &mut self,
        db: &Path,
        manifest_min: u64,
    ) -> Result<Vec<(PathBuf, Option<(u128, u64)>)>, StoreError> {
        let family = self.family;
        match Manifest::read(db, family)
            .and_then(|it| it.check_is_newest(manifest_min).map(|()| it))
        {
            Ok(manifest) => {
                let listed = manifest.tables();
                return Ok(listed
                    .map(|it| (manifest.table_path(it.id), Some((it.checksum, it.seqno))))
                    .collect());
            }
            Err(error) if error.condemns() => self.problems.push(error.to_string()),
            Err(error) => return Err(error),
        }
        let files = unless_damaged(fs::read_dir(tree_path(db, family).join("tables")))?;
        let files = files.into_iter().flatten().flatten();
        Ok(files.map(|it| (it.path(), None)).collect())
    }

    fn add(&mut self, source: Source) -> Result<(), StoreError> {
        self.sources.push(source);
        self.advance(self.sources.len() - 1)
    }

    fn advance(&mut self, source: usize) -> Result<(), StoreError> {
        if let Some((key, (seqno, value))) = self.sources[source].next()? {
            self.heads
                .push(Reverse((key, Reverse(seqno), value, source)));
        }
        Ok(())
    }

    pub(in crate::store) fn next_record(&mut self) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        while let Some(Reverse((key, _, value, source))) = self.heads.pop() {
            self.advance(source)?;
            let is_newest = self.last_key.replace(key.clone()).as_ref() != Some(&key);
            if let Some(value) = value.filter(|_| is_newest) {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    /// The lost key ranges that have been found so far.
    pub(in crate::store) fn lost(&self) -> Vec<LostRange> {
        let bounds = self.sources.iter().flat_map(|source| match source {
            // The file's checksum is wrong although every block is valid. The file therefore holds a different table than the manifest
            // lists, and any key may be lost.
            Source::Table(it, _, true) if it.lost.is_empty() && !it.has_other_damage => {
                vec![(None, None)]
            }
            Source::Table(it, ..) => it.lost.clone(),
            Source::Journals(_) => Vec::new(),
        });
        let family = self.family;
        bounds
            .map(|(from, to)| LostRange { family, from, to })
            .collect()
    }

    /// Describes the damage that is not limited to a key range.
    pub(in crate::store) fn problems(all: &[Records; FAMILIES]) -> Vec<String> {
        let mut problems: Vec<String> = all.iter().flat_map(|it| it.problems.clone()).collect();
        problems.sort();
        problems.dedup();
        problems
    }
}
