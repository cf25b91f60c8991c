//! The checkpoint file, which ties the trees to the journal. It is replaced atomically after each flush and before a segment is deleted.
//!
//! ```text
//! store ID u64 | first unflushed segment u32 | flushed batches u64 | flags u8 | per family: manifest number u64
//! per retained segment: number u32 | length u32 | position of the seal u32 | live bytes u32 | xxh3-128 | flags u8
//! xxh3-64 of all the above
//! ```
//!
//! Numbers are little-endian. An older copy of the file is harmless if all of its segments still exist, because recovery then only
//! replays more. Otherwise, recovery reports a missing segment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _, TryGetError};
use xxhash_rust::xxh3::xxh3_64;

use super::segment::SegmentId;
use super::{FAMILIES, broken, read_required};
use crate::store::StoreError;
use crate::store::directory::replace_file;

/// The flag that keeps earlier releases from converting the store to the old layout, which cannot hold pointers into the journal.
const HAS_POINTERS: u8 = 1;

/// A sealed segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Sealed {
    pub(super) len: u64,
    pub(super) seal_at: u64,
    /// An estimate of the bytes of the log entries that can still be read.
    pub(super) live_bytes: u64,
    /// The checksum of the whole file.
    pub(super) checksum: u128,
    /// Whether many log entries were deleted since `live_bytes` was measured.
    pub(super) may_have_deletions: bool,
    /// Whether the file is damaged, and the node has given up its unreadable entries.
    pub(super) is_replaced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Checkpoint {
    /// The first segment that recovery replays.
    pub(super) unflushed: SegmentId,
    /// The number of batches before that segment.
    pub(super) batches: u64,
    /// For each family, the oldest manifest whose tables have everything that recovery does not replay.
    pub(super) manifests: [u64; FAMILIES],
    /// The flushed segments that hold log entries.
    pub(super) retained: BTreeMap<u32, Sealed>,
}

pub(super) fn path(db: &Path) -> PathBuf {
    db.join("checkpoint")
}

impl Checkpoint {
    pub(super) fn retained_bytes(&self) -> u64 {
        self.retained.values().map(|it| it.len).sum()
    }

    pub(super) fn read(db: &Path) -> Result<Checkpoint, StoreError> {
        let content = read_required(&path(db))?;
        let intact = content
            .split_last_chunk()
            .filter(|(body, sum)| xxh3_64(body).to_le_bytes() == **sum);
        let parsed = intact.and_then(|(body, _)| Checkpoint::parse(body).ok());
        parsed.ok_or_else(|| {
            broken(format!(
                "{} does not match its checksum",
                path(db).display()
            ))
        })
    }

    fn parse(mut input: &[u8]) -> Result<Checkpoint, TryGetError> {
        let (store, number) = (input.try_get_u64_le()?, input.try_get_u32_le()?);
        let (batches, _flags) = (input.try_get_u64_le()?, input.try_get_u8()?);
        let mut checkpoint = Checkpoint {
            unflushed: SegmentId { store, number },
            batches,
            manifests: [0; FAMILIES],
            retained: BTreeMap::new(),
        };
        for manifest in &mut checkpoint.manifests {
            *manifest = input.try_get_u64_le()?;
        }
        while let Ok(number) = input.try_get_u32_le() {
            let mut size = || input.try_get_u32_le().map(u64::from);
            let (len, seal_at, live_bytes) = (size()?, size()?, size()?);
            let (checksum, flags) = (input.try_get_u128_le()?, input.try_get_u8()?);
            let sealed = Sealed {
                len,
                seal_at,
                live_bytes,
                checksum,
                may_have_deletions: flags & 1 != 0,
                is_replaced: flags & 2 != 0,
            };
            checkpoint.retained.insert(number, sealed);
        }
        Ok(checkpoint)
    }

    pub(super) fn write(&self, db: &Path) -> Result<(), StoreError> {
        let mut out = Vec::new();
        out.put_u64_le(self.unflushed.store);
        out.put_u32_le(self.unflushed.number);
        out.put_u64_le(self.batches);
        out.put_u8(HAS_POINTERS);
        self.manifests.iter().for_each(|it| out.put_u64_le(*it));
        for (number, sealed) in &self.retained {
            out.put_u32_le(*number);
            for size in [sealed.len, sealed.seal_at, sealed.live_bytes] {
                out.put_u32_le(size as u32);
            }
            out.put_u128_le(sealed.checksum);
            out.put_u8(u8::from(sealed.may_have_deletions) | u8::from(sealed.is_replaced) << 1);
        }
        out.put_u64_le(xxh3_64(&out));
        replace_file(&path(db), &out).map_err(StoreError::io("writing the checkpoint"))
    }
}
