//! Reads whatever is intact in the files of a closed `fjall` database, without the engine and without changing a file.
//!
//! The records of all tables and journals are merged by key. The record with the highest sequence number wins, as in the engine.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hansa_consistency::port::Family;

use super::damage::checksum_of;
use super::journal;
use super::manifest::{Manifest, tree_number, tree_path};
use super::markers::{self, Found, Markers};
use super::table::{TableReader, unless_damaged};
use crate::store::StoreError;
use crate::store::damage::LostRange;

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
    markers: Found,
    /// Descriptions of damage that is not limited to a key range, so any record may be lost.
    problems: Vec<String>,
}

impl Records {
    pub(in crate::store) fn open(db: &Path, family: Family) -> Result<Records, StoreError> {
        let mut records = Records {
            family,
            sources: Vec::new(),
            heads: BinaryHeap::new(),
            last_key: None,
            markers: Found::new(),
            problems: Vec::new(),
        };
        for (path, listed) in records.tables(db)? {
            let checksum = checksum_of(&path, &mut |_| ControlFlow::Continue(()))?;
            let is_damaged = listed.is_some_and(|it| checksum != ControlFlow::Continue(Some(it.0)));
            let reader = Box::new(TableReader::open(&path)?);
            records.add(Source::Table(
                reader,
                listed.map_or(0, |it| it.1),
                is_damaged,
            ))?;
        }
        let mut journaled = BTreeMap::new();
        let problem = journal::read_intact(db, &mut |seqno, item| {
            if item.tree == tree_number(Some(family)) {
                journaled.insert(Bytes::copy_from_slice(item.key), (seqno, item.value()));
            }
        })?;
        records.problems.extend(problem);
        records.add(Source::Journals(journaled.into_iter()))?;
        Ok(records)
    }

    /// The tables that the manifest lists, each with its checksum and the number to add to its sequence numbers. If the manifest is
    /// unusable, returns all table files without those values.
    #[allow(clippy::type_complexity, reason = "the type is used only here")]
    fn tables(&mut self, db: &Path) -> Result<Vec<(PathBuf, Option<(u128, u64)>)>, StoreError> {
        let family = Some(self.family);
        match Manifest::read(db, family).and_then(|it| it.check_is_newest().map(|()| it)) {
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
            match value.filter(|_| is_newest) {
                Some(value) if markers::is_marker(&key) => {
                    self.markers.push((key.into(), value.into()))
                }
                Some(value) => return Ok(Some((key, value))),
                None => {}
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
        let family = Some(self.family);
        bounds
            .map(|(from, to)| LostRange { family, from, to })
            .collect()
    }

    /// Describes the damage that is not limited to a key range. Every reader in `all` must have reached its end.
    pub(in crate::store) fn problems(all: &[Records; Family::ALL.len()]) -> Vec<String> {
        let mut problems: Vec<String> = all.iter().flat_map(|it| it.problems.clone()).collect();
        problems.sort();
        problems.dedup();
        // Missing batch markers (`markers.rs`) normally show that writes were lost. Do not report that if a lost block may have held the
        // markers. `Records::lost` already reports that block's key range.
        let ends_after_markers =
            |it: &LostRange| it.to.as_ref().is_none_or(|to| to[..] >= *markers::START);
        let may_lack_markers = all
            .iter()
            .any(|it| it.lost().iter().any(ends_after_markers));
        if let Err(family) = Markers::check(&all.each_ref().map(|it| it.markers.clone()))
            && !may_lack_markers
        {
            problems.push(format!(
                "writes to column family {} are missing",
                family.name()
            ));
        }
        problems
    }
}
