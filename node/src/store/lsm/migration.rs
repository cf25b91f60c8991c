//! Converts a store from the layout of versions up to 0.2.0, which is a `fjall` database, to the current layout. Later versions also left
//! a store in that layout while they wrote a stored format below 4.
//!
//! Both layouts have the same trees, so no table is rewritten. The conversion flushes the old journals into the trees.
//!
//! Replacing the `FORMAT` file is the only commit point. The files of the other layout are ignored, and deleted afterward.

pub(super) mod journal;

use std::fs::{self, File};
use std::io;
use std::path::Path;

use hansa_consistency::port::Family;
use lsm_tree::{AbstractTree as _, AnyTree, Guard as _, SeqNo};

use super::manifest::Manifest;
use super::recovery::Trees;
use super::{checkpoint, failure, read_required, require, segment};
use crate::disk::DiskSpace;
use crate::store::directory::{Layout, layout, sync_names};
use crate::store::{Options, StoreError};

/// The files of the old layout, besides its journals. The tree with number 0 is `fjall`'s catalog. An earlier release leaves the directory
/// `downgrade` behind if it is killed while it converts a store back.
const OLD_FILES: [&str; 4] = ["keyspaces/0", "version", "lock", "downgrade"];

/// The disk space that an upgrade needs even for empty journals, in bytes.
const FIXED_BYTES: u64 = 1 << 20;

/// The prefix of bookkeeping records that the old layout has in stored format 4.
const MARKERS: &[u8] = b"\xff\xff\xff\xffmarker/";

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    removed.or_else(|it| {
        if it.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(it)
        }
    })
}

fn remove_old_files(db: &Path) -> io::Result<()> {
    let journals = segment::numbers(db)?
        .into_iter()
        .map(|it| journal::path(db, it));
    let others = OLD_FILES.iter().map(|it| db.join(it));
    others.chain(journals).try_for_each(|it| remove(&it))
}

fn remove_new_files(db: &Path) -> io::Result<()> {
    remove(&checkpoint::path(db))?;
    remove(&segment::directory(db))
}

/// Brings a closed database to the current layout.
pub(super) fn upgrade(db: &Path, options: Options) -> Result<(), StoreError> {
    let migrating = || StoreError::io("migrating the store");
    // After a kill, the last change of the layout may be only in the page cache.
    sync_names(&db.join("..")).map_err(migrating())?;
    if layout(db)? == Layout::Original {
        require(&db.join("version"))?;
        Family::ALL
            .into_iter()
            .try_for_each(|it| Manifest::read(db, it)?.check(0))?;
        let bytes = journal::check(db)?;
        check_space(bytes, DiskSpace::of(db).map_err(migrating())?.free_bytes)
            .map_err(migrating())?;
        let numbers = segment::numbers(db).map_err(migrating())?;
        let trees = Trees::open(db, options, None)?;
        flush_journals(db, &trees, &numbers, bytes)?;
        remove_new_files(db).map_err(migrating())?;
        trees.start_journal(db)?;
        tracing::info!("migrated the store to the layout of this version");
    }
    // Delete nothing if a damaged `FORMAT` file only claims the current layout.
    require(&checkpoint::path(db))?;
    remove_old_files(db).map_err(migrating())
}

fn check_space(journal_bytes: u64, free: u64) -> io::Result<()> {
    // A quarter more covers the indexes and filters of the new tables.
    let needed = journal_bytes + journal_bytes / 4 + FIXED_BYTES;
    if free >= needed {
        return Ok(());
    }
    let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
    Err(io::Error::new(
        io::ErrorKind::StorageFull,
        format!(
            "the migration needs {needed} MiB of free disk space, but only {free} MiB are free"
        ),
    ))
}

/// Writes the batches of the old journals to tables. They keep their sequence numbers, so that `fjall` can still open the database if
/// this is interrupted.
fn flush_journals(
    db: &Path,
    trees: &Trees,
    numbers: &[u64],
    total_bytes: u64,
) -> Result<(), StoreError> {
    let failed = |error| failure("migrating the store", error);
    let flush = || {
        trees
            .all
            .iter()
            .try_for_each(|it| it.flush_active_memtable(SeqNo::MAX))
            .map_err(failed)
    };
    let flushed = trees
        .all
        .each_ref()
        .map(AnyTree::get_highest_persisted_seqno);
    let (mut done_bytes, mut buffered) = (0, 0);
    for path in numbers.iter().map(|it| journal::path(db, *it)) {
        tracing::info!(done_bytes, total_bytes, "migrating the store");
        // A table must not have a batch that a power loss can still take from the journal.
        File::open(&path)
            .and_then(|it| it.sync_all())
            .map_err(StoreError::io("syncing the journal"))?;
        for batch in journal::batches(&read_required(&path)?) {
            for update in batch
                .updates()
                .filter(|it| Some(batch.seqno) > flushed[it.family as usize])
            {
                buffered += trees.all[update.family as usize]
                    .active_memtable()
                    .insert(update.at(batch.seqno))
                    .0;
            }
            trees.seqno.fetch_max(batch.seqno + 1);
            done_bytes += batch.bytes();
            if buffered >= trees.tuning.buffer_bytes {
                buffered = 0;
                flush()?;
            }
        }
    }
    for tree in &trees.all {
        for marker in tree.prefix(MARKERS, SeqNo::MAX, None) {
            tree.remove(marker.key().map_err(failed)?, trees.seqno.next());
        }
    }
    flush()
}

#[cfg(test)]
mod tests;
