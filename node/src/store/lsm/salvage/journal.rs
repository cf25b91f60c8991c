//! Reads the intact batches that a closed database has not flushed, in either layout.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use lsm_tree::SeqNo;

use super::Version;
use crate::store::StoreError;
use crate::store::directory::{Layout, layout};
use crate::store::keyring::Keyring;
use crate::store::lsm::FAMILIES;
use crate::store::lsm::batch::{self, Update};
use crate::store::lsm::checkpoint::Checkpoint;
use crate::store::lsm::migration::journal as old;
use crate::store::lsm::recovery::read_journal;
use crate::store::lsm::segment::{self, SegmentId};
use crate::store::lsm::table::unless_damaged;

/// After a read error, a file is read in pieces of this many bytes.
const PAGE_BYTES: usize = 4096;

/// The most segments that can be unflushed: the newest, one that filled up, one that maintenance has sealed, and an empty successor.
const UNFLUSHED_MAX: u32 = 4;

#[derive(Default)]
pub(super) struct Found {
    /// The last write to each key, by family.
    pub(super) records: [BTreeMap<Bytes, Version>; FAMILIES],
    /// As in the checkpoint, or zeros without a checkpoint.
    pub(super) manifests: [u64; FAMILIES],
    /// The damage that recovery would report.
    pub(super) problem: Option<String>,
}

impl Found {
    fn add(&mut self, seqno: SeqNo, updates: impl IntoIterator<Item = Update>) {
        for update in updates {
            let value = update.value.as_deref().map(Bytes::copy_from_slice);
            self.records[update.family as usize]
                .insert(Bytes::copy_from_slice(&update.key), (seqno, value));
        }
    }

    /// Records an error that shows damage, and passes on any other error.
    fn note<T>(&mut self, result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
        match result {
            Err(error) if error.condemns() => {
                self.problem.get_or_insert(error.to_string());
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

pub(super) fn read(db: &Path, keys: Option<&Keyring>) -> Result<Found, StoreError> {
    let mut found = Found::default();
    let numbers: Vec<u32> =
        unless_damaged(segment::numbers(&segment::directory(db)))?.unwrap_or_default();
    let old_numbers: Vec<u64> = unless_damaged(segment::numbers(db))?.unwrap_or_default();
    // The `FORMAT` file may be damaged too, so it decides only if both kinds of journal exist.
    if !old_numbers.is_empty() && (numbers.is_empty() || matches!(layout(db), Ok(Layout::Original)))
    {
        for number in old_numbers {
            for batch in old::batches(&read_around_errors(&old::path(db, number))?) {
                found.add(batch.seqno, batch.updates());
            }
        }
        found.note(old::check(db))?;
        return Ok(found);
    }
    let checkpoint = found.note(Checkpoint::read(db))?;
    let first = match &checkpoint {
        Some(checkpoint) => {
            found.manifests = checkpoint.manifests;
            found.note(read_journal(db, checkpoint.unflushed, |_, _, _| Ok(())))?;
            checkpoint.unflushed.number
        }
        None => {
            // Reading a flushed segment again is harmless only if all later segments follow.
            let newest = numbers.last().copied().unwrap_or(0);
            let candidates = (newest.saturating_sub(UNFLUSHED_MAX - 1)..=newest).rev();
            candidates
                .take_while(|it| numbers.contains(it))
                .last()
                .unwrap_or(0)
        }
    };
    for number in numbers.into_iter().filter(|it| *it >= first) {
        let content = read_around_errors(&segment::path(db, number))?;
        let store = checkpoint
            .as_ref()
            .map(|it| it.unflushed.store)
            .or_else(|| SegmentId::store_of(&content));
        let id = SegmentId {
            store: store.unwrap_or(0),
            number,
        };
        for frame in id.intact_frames(&content).filter(|it| !it.is_seal()) {
            found.add(
                SeqNo::MAX,
                batch::decode(frame.body, id.body_at(frame.at), keys)?,
            );
        }
    }
    Ok(found)
}

/// Reads a file, with zeros in place of the pages that the disk cannot read.
fn read_around_errors(path: &Path) -> Result<Vec<u8>, StoreError> {
    if let Some(content) = unless_damaged(fs::read(path))? {
        return Ok(content);
    }
    let reading = || StoreError::io("reading the journal");
    let file = File::open(path).map_err(reading())?;
    let mut content = vec![0; file.metadata().map_err(reading())?.len() as usize];
    for (at, page) in (0..)
        .step_by(PAGE_BYTES)
        .zip(content.chunks_mut(PAGE_BYTES))
    {
        unless_damaged(file.read_exact_at(page, at))?;
    }
    Ok(content)
}
