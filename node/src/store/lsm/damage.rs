//! Finds the damaged tables of a database, and replaces each with a table of its intact records. `damage/segments.rs` does the same for
//! the journal.

mod segments;

use std::fs::{self, File};
use std::io::Read as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use hansa_consistency::port::Family;
use lsm_tree::table::Writer;
use xxhash_rust::xxh3::Xxh3;

use super::checkpoint::Checkpoint;
use super::failure;
use super::manifest::{ListedTable, Manifest, tree_number};
use super::table::{TableReader, unless_damaged};
use crate::store::StoreError;
use crate::store::damage::{DamagedTable, LostRange, Pace};
use crate::store::directory::{Layout, layout, make_durable, sync_names};

/// A file is hashed in pieces of this many bytes.
const PIECE_BYTES: usize = 256 << 10;

/// How many times a manifest is read before a failure counts as damage. An open database may replace its manifest between two reads.
const MANIFEST_READS: usize = 3;

fn read_manifest(db: &Path, family: Family) -> Result<Manifest, StoreError> {
    let mut earlier = (1..MANIFEST_READS).map(|_| Manifest::read(db, family));
    earlier
        .find(Result::is_ok)
        .unwrap_or_else(|| Manifest::read(db, family))
}

/// Compares every table and retained segment with its checksum. The database may be open. Returns `None` if `pace` breaks.
pub(in crate::store) fn find(
    db: &Path,
    pace: &mut Pace<'_>,
) -> Result<Option<Vec<DamagedTable>>, StoreError> {
    let mut damaged = Vec::new();
    for family in Family::ALL {
        let manifest = read_manifest(db, family)?;
        for table in manifest.tables() {
            let path = manifest.table_path(table.id);
            let mut pace = |bytes| pace(if damaged.is_empty() { bytes } else { 0 });
            let ControlFlow::Continue(checksum) = checksum_of(&path, &mut pace)? else {
                return Ok(None);
            };
            if checksum == Some(table.checksum) {
                continue;
            }
            let found = locate(path, family, table.id)?;
            // Report the table only if the manifest still lists it. A compaction may have replaced the table and deleted its file.
            if read_manifest(db, family)?.tables().any(|it| it == table) {
                damaged.push(found);
            }
        }
    }
    if layout(db)? == Layout::Segments && segments::find(db, pace, &mut damaged)?.is_break() {
        return Ok(None);
    }
    Ok(Some(damaged))
}

/// The total size of the tables and the retained segments. Unreadable manifests and missing files are skipped.
pub(in crate::store) fn table_bytes(db: &Path) -> u64 {
    let size = |manifest: Manifest| -> u64 {
        let files = manifest
            .tables()
            .filter_map(|it| fs::metadata(manifest.table_path(it.id)).ok());
        files.map(|it| it.len()).sum()
    };
    let manifests = Family::ALL
        .into_iter()
        .filter_map(|it| Manifest::read(db, it).ok());
    manifests.map(size).sum::<u64>() + Checkpoint::read(db).map_or(0, |it| it.retained_bytes())
}

/// The checksum of a file, or `None` if the file is missing or the disk cannot read it.
pub(super) fn checksum_of(
    path: &Path,
    pace: &mut Pace<'_>,
) -> Result<ControlFlow<(), Option<u128>>, StoreError> {
    let Some(mut file) = unless_damaged(File::open(path))? else {
        return Ok(ControlFlow::Continue(None));
    };
    let (mut hash, mut piece) = (Xxh3::new(), vec![0; PIECE_BYTES]);
    loop {
        match unless_damaged(file.read(&mut piece))? {
            None => return Ok(ControlFlow::Continue(None)),
            Some(0) => return Ok(ControlFlow::Continue(Some(hash.digest128()))),
            Some(len) if pace(len as u64).is_continue() => hash.update(&piece[..len]),
            Some(_) => return Ok(ControlFlow::Break(())),
        }
    }
}

/// Reads a table whose checksum is wrong, and determines the key ranges that it has lost.
fn locate(path: PathBuf, family: Family, id: u64) -> Result<DamagedTable, StoreError> {
    let mut reader = TableReader::open(&path)?;
    while reader.next_record()?.is_some() {}
    // If every block is valid although the file's checksum is wrong, the file holds a different table than the manifest lists. None of its
    // records can be used, and any key may be lost.
    let is_foreign = reader.lost.is_empty() && !reader.has_other_damage;
    let bounds = if is_foreign {
        vec![(None, None)]
    } else {
        reader.lost
    };
    let lost = bounds
        .into_iter()
        .map(|(from, to)| LostRange { family, from, to });
    Ok(DamagedTable {
        lost: lost.collect(),
        path,
        family: Some(family),
        id,
        is_foreign,
    })
}

/// Replaces a damaged table of a closed database, and keeps the old file in the directory `aside`.
pub(in crate::store) fn replace(
    db: &Path,
    table: &DamagedTable,
    aside: &Path,
) -> Result<(), StoreError> {
    let Some(family) = table.family else {
        return segments::replace(db, table, aside);
    };
    let manifest = Manifest::read(db, family)?;
    let Some(old) = manifest.tables().find(|it| it.id == table.id) else {
        return Ok(());
    };
    let setting_aside = StoreError::io("setting a damaged table aside");
    let name = format!("table-{}-{}", tree_number(family), table.id);
    keep(&table.path, aside, &name).map_err(setting_aside)?;
    let id = manifest.tables().map(|it| it.id).fold(0, u64::max) + 1;
    let checksum = match table.is_foreign {
        true => None,
        false => copy_records(&table.path, manifest.table_path(id), id)?,
    };
    let new = checksum.map(|checksum| ListedTable {
        id,
        checksum,
        ..old
    });
    manifest
        .replace(table.id, new)
        .map_err(StoreError::io("replacing a damaged table"))
}

/// Hard-links a file into `aside`, so that it survives the removal of `path`. Copies the file if it cannot be linked.
fn keep(path: &Path, aside: &Path, name: &str) -> std::io::Result<()> {
    make_durable(aside)?;
    let kept = aside.join(name);
    if path.try_exists()? && !kept.try_exists()? && fs::hard_link(path, &kept).is_err() {
        fs::copy(path, &kept)?;
        File::open(&kept)?.sync_all()?;
    }
    sync_names(aside)
}

/// Writes the intact records of a table into a new, durable table. Returns its checksum, or `None` if no record is intact.
fn copy_records(from: &Path, to: PathBuf, id: u64) -> Result<Option<u128>, StoreError> {
    let failed = |error: lsm_tree::Error| failure("writing a table", error);
    // Remove any file at the new path. No manifest lists this ID, so such a file can only be left over from a crash.
    let _ = fs::remove_file(&to);
    let writer = Writer::new(to, id, 0).map_err(failed)?;
    let mut writer = writer.use_partitioned_index().use_partitioned_filter();
    let mut reader = TableReader::open(from)?;
    while let Some(record) = reader.next_record()? {
        writer.write(record).map_err(failed)?;
    }
    let written = writer.finish().map_err(failed)?;
    Ok(written.map(|(_, checksum)| checksum.into_u128()))
}

#[cfg(test)]
mod tests;
