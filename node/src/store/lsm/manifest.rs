//! Reads and replaces the *manifest* of a tree, which lists the tree's tables, without opening the tree.
//!
//! `lsm-tree` must not open a tree whose manifest is missing, outdated or damaged. It would delete the tree or the unlisted tables, or
//! panic twice and abort the process. It stores a checksum of each manifest, but never verifies it.
//!
//! ```text
//! keyspaces/TREE/current     manifest number u64 | xxh3-128 of the manifest | 0        (`version/persist.rs`)
//! keyspaces/TREE/vNUMBER     an archive whose section `tables` is
//!                            levels u8 | per level: runs u8 | per run: tables u32 | per table: ID u64 | 0 | xxh3-128 | seqno u64
//! keyspaces/TREE/tables/ID   a table
//! ```
//!
//! Numbers are little-endian.

use std::fs::{self, File};
use std::io::{self, Cursor, Write as _};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _};
use hansa_consistency::port::Family;
use xxhash_rust::xxh3::xxh3_128;

use super::{broken, read_required, require};
use crate::store::StoreError;
use crate::store::directory::{replace_file, sync_names};

const CURRENT: &str = "current";

const TABLES: &[u8] = b"tables";

pub(super) fn tree_number(family: Family) -> u64 {
    family as u64 + 1
}

pub(super) fn tree_path(db: &Path, family: Family) -> PathBuf {
    db.join("keyspaces").join(tree_number(family).to_string())
}

/// A table as its manifest lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ListedTable {
    pub(super) id: u64,
    /// The checksum of the whole file.
    pub(super) checksum: u128,
    /// The engine adds this to the sequence number of each of the table's records.
    pub(super) seqno: u64,
}

/// The current manifest of one tree.
pub(super) struct Manifest {
    tree: PathBuf,
    number: u64,
    content: Vec<u8>,
    /// The tables, by level and run.
    levels: Vec<Vec<Vec<ListedTable>>>,
}

impl Manifest {
    /// # Errors
    /// [`StoreError::Broken`] if the manifest is missing or damaged.
    pub(super) fn read(db: &Path, family: Family) -> Result<Manifest, StoreError> {
        let tree = tree_path(db, family);
        let marker = tree.join(CURRENT);
        let current = read_required(&marker)?;
        let mut current = &current[..];
        let (Ok(number), Ok(checksum)) = (current.try_get_u64_le(), current.try_get_u128_le())
        else {
            return Err(broken(format!("{} is truncated", marker.display())));
        };
        let path = tree.join(format!("v{number}"));
        let content = read_required(&path)?;
        let is_intact = xxh3_128(&content) == checksum;
        let levels = is_intact.then(|| parse_levels(&content)).flatten();
        let mismatch = || {
            let path = path.display();
            broken(format!("the manifest {path} does not match its checksum"))
        };
        Ok(Manifest {
            levels: levels.ok_or_else(mismatch)?,
            tree,
            number,
            content,
        })
    }

    /// Checks that the manifest is the newest, and that its tables exist.
    pub(super) fn check(&self, number_min: u64) -> Result<(), StoreError> {
        self.check_is_newest(number_min)?;
        self.check_names()?;
        // After a kill, this manifest's name may be only in the page cache, and opening the tree deletes the previous manifest.
        sync_names(&self.tree).map_err(StoreError::io("syncing a manifest"))?;
        self.tables()
            .try_for_each(|it| require(&self.table_path(it.id)))
    }

    /// Rejects a foreign file among the tables, which `lsm-tree` would report as unrecoverable damage. It skips only files of macOS.
    fn check_names(&self) -> Result<(), StoreError> {
        let is_known = |name: &str| {
            name.parse::<u64>().is_ok() || name == ".DS_Store" || name.starts_with("._")
        };
        let mut entries = fs::read_dir(self.tree.join("tables"))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .find(|it| !is_known(&it.file_name().to_string_lossy()))
            .map_or(Ok(()), |it| {
                let message = format!(
                    "{} is not a file of the store; move it elsewhere",
                    it.path().display()
                );
                Err(StoreError::io("listing the tables")(io::Error::other(
                    message,
                )))
            })
    }

    /// Checks that the file `current`, which names the manifest in use, has not been replaced by an older copy. A crash can leave behind a
    /// manifest whose number is one higher than `current` names. Any higher number shows that `current` is outdated. So does a number
    /// below `number_min`, which comes from the checkpoint.
    pub(super) fn check_is_newest(&self, number_min: u64) -> Result<(), StoreError> {
        let listing = StoreError::io("listing the storage engine's files");
        for entry in fs::read_dir(&self.tree).map_err(listing)?.flatten() {
            let name = entry.file_name();
            let number = name
                .to_str()
                .and_then(|it| it.strip_prefix('v')?.parse().ok());
            if self.number < number_min || number > Some(self.number + 1) {
                let marker = self.tree.join(CURRENT);
                return Err(broken(format!("{} is outdated", marker.display())));
            }
        }
        Ok(())
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = ListedTable> + '_ {
        self.levels.iter().flatten().flatten().copied()
    }

    pub(super) fn table_path(&self, id: u64) -> PathBuf {
        self.tree.join("tables").join(id.to_string())
    }

    /// Atomically replaces a table of a closed tree with another table, or removes it. The engine deletes the old file when it next
    /// opens the tree.
    pub(super) fn replace(mut self, id: u64, with: Option<ListedTable>) -> io::Result<()> {
        for level in &mut self.levels {
            for run in level.iter_mut() {
                let replaced = |it: &ListedTable| if it.id == id { with } else { Some(*it) };
                *run = run.iter().filter_map(replaced).collect();
            }
            level.retain(|run| !run.is_empty());
        }
        let mut next = Cursor::new(Vec::new());
        let mut writer = sfa::Writer::from_writer(&mut next);
        let archive = sfa::Reader::from_reader(&mut Cursor::new(&self.content));
        for entry in archive.map_err(io::Error::other)?.toc().iter() {
            writer.start(entry.name())?;
            match entry.name() {
                TABLES => writer.write_all(&encode_levels(&self.levels))?,
                _ => writer.write_all(section(&self.content, entry).unwrap_or_default())?,
            }
        }
        writer.finish().map_err(io::Error::other)?;
        let (next, number) = (next.into_inner(), self.number + 1);
        let mut file = File::create(self.tree.join(format!("v{number}")))?;
        file.write_all(&next)?;
        file.sync_all()?;
        sync_names(&self.tree)?;
        let mut current = Vec::new();
        current.put_u64_le(number);
        current.put_u128_le(xxh3_128(&next));
        current.put_u8(0);
        replace_file(&self.tree.join(CURRENT), &current)
    }
}

fn section<'a>(archive: &'a [u8], entry: &sfa::TocEntry) -> Option<&'a [u8]> {
    archive
        .get(entry.pos() as usize..)?
        .get(..entry.len() as usize)
}

fn parse_levels(manifest: &[u8]) -> Option<Vec<Vec<Vec<ListedTable>>>> {
    let archive = sfa::Reader::from_reader(&mut Cursor::new(manifest)).ok()?;
    let mut input = section(manifest, archive.toc().section(TABLES)?)?;
    let table = |input: &mut &[u8]| {
        let (id, _checksum_type) = (input.try_get_u64_le().ok()?, input.try_get_u8().ok()?);
        Some(ListedTable {
            id,
            checksum: input.try_get_u128_le().ok()?,
            seqno: input.try_get_u64_le().ok()?,
        })
    };
    let run = |input: &mut &[u8]| {
        (0..input.try_get_u32_le().ok()?)
            .map(|_| table(input))
            .collect()
    };
    let level = |input: &mut &[u8]| (0..input.try_get_u8().ok()?).map(|_| run(input)).collect();
    (0..input.try_get_u8().ok()?)
        .map(|_| level(&mut input))
        .collect()
}

fn encode_levels(levels: &[Vec<Vec<ListedTable>>]) -> Vec<u8> {
    let mut out = vec![levels.len() as u8];
    for level in levels {
        out.put_u8(level.len() as u8);
        for run in level {
            out.put_u32_le(run.len() as u32);
            for table in run {
                out.put_u64_le(table.id);
                out.put_u8(0);
                out.put_u128_le(table.checksum);
                out.put_u64_le(table.seqno);
            }
        }
    }
    out
}
