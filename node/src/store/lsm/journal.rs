//! Appends batches to the newest segment of the journal, and starts the next segment.
//!
//! The next segment is durable before a segment is sealed, and the seal is durable before the next segment gets a batch. A crash can
//! therefore explain neither a sealed segment without a successor, nor an unsealed segment whose successor has content.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::batch::{Pointer, Update};
use super::checkpoint::Sealed;
use super::segment::{self, FIRST_FRAME, FRAME_HEAD, FRAME_TAIL, SegmentId, Summary};
use crate::limits::OVERLAP_SYNC_TIME_MIN;
use crate::store::StoreError;
use crate::store::directory::replace_file;
use crate::store::syncer::Syncer;

/// A segment is preallocated in steps of this many bytes, by writing zeros. A sync of allocated blocks needs no commit of the file
/// system's own journal. `fallocate` would not avoid that commit.
const PREALLOCATE_BYTES: u64 = 256 << 10;

/// A segment is preallocated only while its average frame is below this size, in bytes. Zeros ahead of large frames would double the
/// bytes written.
const SMALL_FRAME_BYTES: usize = 16 << 10;

/// The zeros are written page by page. A larger write can create a larger unit of the page cache, which every later sync must process.
const PAGE: [u8; 4096] = [0; 4096];

/// The buffer of a frame keeps at most this capacity for the next frame, in bytes.
const BUFFER_BYTES_MAX: usize = 8 << 20;

/// The newest segment, open for writing.
pub(super) struct Journal {
    pub(super) id: SegmentId,
    /// The number of batches in this segment and all earlier segments.
    pub(super) batches: u64,
    file: File,
    /// Counts the durable batches.
    syncer: Arc<Syncer>,
    /// The number of the last batch that [`Self::redo_record`] has copied, or 0.
    copied: u64,
    len: u64,
    file_len: u64,
    /// The last frame.
    frame: Vec<u8>,
    /// A moving average of the sizes of the frames.
    average_bytes: usize,
    summary: Summary,
    hash: Box<Xxh3>,
}

fn writing() -> impl FnOnce(io::Error) -> StoreError {
    StoreError::io("writing the journal")
}

impl Journal {
    /// Durably creates an empty segment.
    pub(super) fn create(db: &Path, id: SegmentId, batches: u64) -> Result<Journal, StoreError> {
        replace_file(&segment::path(db, id.number), &id.header()).map_err(writing())?;
        Journal::open(db, id, batches, &id.header(), Summary::default())
    }

    /// Opens a segment whose valid part is `content`. Discards anything after that part, and makes the rest durable.
    pub(super) fn resume(
        db: &Path,
        id: SegmentId,
        batches: u64,
        content: &[u8],
        summary: Summary,
    ) -> Result<Journal, StoreError> {
        let journal = Journal::open(db, id, batches, content, summary)?;
        journal.truncate()?;
        Ok(journal)
    }

    fn open(
        db: &Path,
        id: SegmentId,
        batches: u64,
        content: &[u8],
        summary: Summary,
    ) -> Result<Journal, StoreError> {
        let path = segment::path(db, id.number);
        let (len, mut hash) = (content.len() as u64, Box::new(Xxh3::new()));
        hash.update(content);
        Ok(Journal {
            id,
            batches,
            file: File::options().write(true).open(&path).map_err(writing())?,
            syncer: Arc::new(Syncer::open(&path, batches).map_err(writing())?),
            copied: 0,
            len,
            file_len: len,
            frame: Vec::new(),
            average_bytes: 0,
            summary,
            hash,
        })
    }

    fn truncate(&self) -> Result<(), StoreError> {
        self.file
            .set_len(self.len)
            .and_then(|()| self.syncer.sync_with(self.batches, File::sync_all))
            .map_err(writing())
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Whether another program has deleted or truncated the file.
    pub(super) fn is_lost(&self) -> bool {
        self.file
            .metadata()
            .is_ok_and(|it| it.nlink() == 0 || it.len() < self.len)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == FIRST_FRAME as u64
    }

    /// Appends the batch that `encode` adds to a buffer. `encode` also gets the position that its first byte will have.
    pub(super) fn append(
        &mut self,
        encode: impl FnOnce(Pointer, &mut Vec<u8>) -> Result<Vec<Update>, StoreError>,
    ) -> Result<Vec<Update>, StoreError> {
        self.frame.resize(FRAME_HEAD, 0);
        self.frame.shrink_to(BUFFER_BYTES_MAX);
        let updates = encode(self.id.body_at(self.len as usize), &mut self.frame)?;
        self.write_frame(false)
            .and_then(|()| self.preallocate())
            .map_err(writing())?;
        self.summary.add(&updates);
        self.batches += 1;
        Ok(updates)
    }

    fn write_frame(&mut self, is_seal: bool) -> io::Result<()> {
        self.id.finish_frame(
            self.len as usize,
            is_seal,
            self.is_synced(),
            &mut self.frame,
        );
        let end = u32::try_from(self.len + self.frame.len() as u64)
            .map_err(|_| io::ErrorKind::FileTooLarge)?;
        self.file.write_all_at(&self.frame, self.len)?;
        self.hash.update(&self.frame);
        self.len = end.into();
        Ok(())
    }

    fn preallocate(&mut self) -> io::Result<()> {
        self.average_bytes = (7 * self.average_bytes + self.frame.len()) / 8;
        if self.len <= self.file_len {
            return Ok(());
        }
        self.file_len = self.len;
        if self.average_bytes < SMALL_FRAME_BYTES {
            let end = self.len.next_multiple_of(PREALLOCATE_BYTES);
            while self.file_len < end {
                let zeros = &PAGE[self.file_len as usize % PAGE.len()..];
                self.file.write_all_at(zeros, self.file_len)?;
                self.file_len += zeros.len() as u64;
            }
        }
        Ok(())
    }

    fn is_synced(&self) -> bool {
        self.syncer.synced() == self.batches
    }

    /// Whether the recent syncs took so long that later batches should not wait for them.
    pub(super) fn is_slow(&self) -> bool {
        self.syncer.average_time() >= OVERLAP_SYNC_TIME_MIN
    }

    /// Returns a function that makes the batches so far durable. Further batches can be appended and synced while it runs.
    pub(super) fn prepare_sync(&self) -> impl FnOnce() -> Result<(), StoreError> + use<> {
        let (syncer, batches) = (Arc::clone(&self.syncer), self.batches);
        move || {
            syncer
                .sync(batches)
                .map_err(StoreError::io("syncing the journal"))
        }
    }

    /// Seals and syncs this segment, and continues with the next segment.
    pub(super) fn rotate(&mut self, db: &Path) -> Result<Sealed, StoreError> {
        let (next, seal_at) = (Journal::create(db, self.id.next(), self.batches)?, self.len);
        self.frame.resize(FRAME_HEAD, 0);
        self.summary.encode(&mut self.frame);
        self.write_frame(true).map_err(writing())?;
        self.truncate()?;
        Ok(std::mem::replace(self, next).sealed(seal_at))
    }

    /// Describes this segment, which ends with the seal at byte `seal_at`.
    pub(super) fn sealed(&self, seal_at: u64) -> Sealed {
        Sealed {
            len: self.len,
            seal_at,
            live_bytes: self.summary.bytes(),
            checksum: self.hash.digest128(),
            may_have_deletions: false,
            is_replaced: false,
        }
    }

    /// The bytes that begin the redo record of this store's batch with this number.
    fn redo_prefix(&self, batch: u64) -> [u8; 16] {
        (u128::from(self.id.store) << 64 | u128::from(batch)).to_le_bytes()
    }

    /// A copy of the last batch, if it is not synced and each earlier batch is synced or copied. Startup could not apply the copy after
    /// losing an earlier batch, and would report a truncated store.
    pub(super) fn redo_record(&mut self, bytes_max: usize) -> Option<Bytes> {
        let body = self
            .frame
            .get(FRAME_HEAD..self.frame.len().checked_sub(FRAME_TAIL)?)?;
        let prefix = self.redo_prefix(self.batches);
        let follows_gap = self.syncer.synced().max(self.copied) + 1 < self.batches;
        if self.is_synced() || follows_gap || prefix.len() + body.len() > bytes_max {
            return None;
        }
        self.copied = self.batches;
        Some([&prefix, body].concat().into())
    }

    /// The batch in a redo record, if it is the next batch of this journal.
    pub(super) fn next_batch_in<'a>(&self, record: &'a [u8]) -> Option<&'a [u8]> {
        record.strip_prefix(&self.redo_prefix(self.batches + 1))
    }
}
