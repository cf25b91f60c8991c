//! Finds the retained segments of the journal that are damaged, and the log entries that they have lost.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use hansa_consistency::port::Family;

use super::{MANIFEST_READS, checksum_of, keep};
use crate::store::damage::{DamagedTable, LostRange, Pace};
use crate::store::lsm::batch::Pointer;
use crate::store::lsm::checkpoint::Checkpoint;
use crate::store::lsm::salvage::Records;
use crate::store::lsm::segment::{self, log_of};
use crate::store::lsm::table::unless_damaged;
use crate::store::{StoreError, record};

/// Compares each retained segment with its checksum, and adds the damaged segments to `damaged`. The database may be open.
pub(super) fn find(
    db: &Path,
    pace: &mut Pace<'_>,
    damaged: &mut Vec<DamagedTable>,
) -> Result<ControlFlow<()>, StoreError> {
    for (number, sealed) in Checkpoint::read(db)?
        .retained
        .into_iter()
        .filter(|it| !it.1.is_replaced)
    {
        let path = segment::path(db, number);
        let mut pace = |bytes| pace(if damaged.is_empty() { bytes } else { 0 });
        let ControlFlow::Continue(checksum) = checksum_of(&path, &mut pace)? else {
            return Ok(ControlFlow::Break(()));
        };
        // The segment may expire at any time.
        let is_retained = || Checkpoint::read(db).map(|it| it.retained.contains_key(&number));
        if checksum == Some(sealed.checksum) || !is_retained()? {
            continue;
        }
        let lost = locate(db, number)?;
        if is_retained()? {
            damaged.push(DamagedTable {
                path,
                lost,
                family: None,
                id: number.into(),
                is_foreign: false,
            });
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// The key ranges of the unreadable entries of a segment.
fn locate(db: &Path, number: u32) -> Result<Vec<LostRange>, StoreError> {
    let file = unless_damaged(File::open(segment::path(db, number)))?;
    let mut lost: Vec<LostRange> = Vec::new();
    // Start again if a compaction deletes a table of pointers meanwhile.
    for _ in 0..MANIFEST_READS {
        lost.clear();
        let mut pointers = Records::of_tables(db, Family::Log, 0)?;
        while let Some((key, value)) = pointers.next_record()? {
            let Some(pointer) =
                Pointer::parse(Family::Log, &value).filter(|it| it.segment == number)
            else {
                continue;
            };
            let mut stored = vec![0; pointer.len as usize];
            if let Some(file) = &file
                && unless_damaged(file.read_exact_at(&mut stored, pointer.at.into()))?.is_some()
                && record::is_intact(Family::Log, &key, &stored)
            {
                continue;
            }
            match lost.last_mut().and_then(|it| it.to.as_mut()) {
                Some(last) if log_of(last) == log_of(&key) => *last = key,
                _ => lost.push(LostRange {
                    family: Family::Log,
                    from: Some(key.clone()),
                    to: Some(key),
                }),
            }
        }
        let unchecked = pointers.lost();
        if unchecked.is_empty() {
            break;
        }
        lost.extend(unchecked);
    }
    Ok(lost)
}

/// Keeps a damaged segment of a closed database in `aside`. The next open copies its intact entries to a table, and deletes it.
pub(super) fn replace(db: &Path, damaged: &DamagedTable, aside: &Path) -> Result<(), StoreError> {
    let mut checkpoint = Checkpoint::read(db)?;
    let Some(sealed) = checkpoint.retained.get_mut(&(damaged.id as u32)) else {
        return Ok(());
    };
    keep(&damaged.path, aside, &format!("segment-{}", damaged.id))
        .map_err(StoreError::io("setting a damaged segment aside"))?;
    sealed.is_replaced = true;
    checkpoint.write(db)
}
