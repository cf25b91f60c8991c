//! Divides the free disk space between writes and compactions.
//!
//! A compaction frees its input only after it has written all of its output. It therefore *claims* the size of its input, and starts only if
//! that leaves the reserve free. Its output can be larger, and other programs can fill the disk, so its filter also checks the free space.
//! Writes stop early enough to leave *headroom* above the reserve for the next flushes and compactions.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use hansa_consistency::port::Family;

use super::FAMILIES;
use super::tuning::Tuning;
use crate::disk::DiskSpace;
use crate::lock::lock;
use crate::store::raw::Thresholds;
use crate::store::{StoreError, untouchable};

/// A compaction checks the free space each time it has read this many bytes.
pub(super) const CHECK_EVERY_BYTES: u64 = 1 << 20;

/// The space that some work may take.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    bytes: u64,
    /// The free space that the work must leave.
    floor: u64,
}

/// The size and the needs of a family's tree.
#[derive(Clone, Copy, Default)]
pub(super) struct TreeNeeds {
    pub(super) table_bytes: u64,
    /// The input of the compaction that is due, or 0.
    pub(super) due_bytes: u64,
    /// Whether level 0 must not get further runs.
    pub(super) is_at_limit: bool,
}

#[derive(Clone, Copy, Default)]
struct FamilyState {
    needs: TreeNeeds,
    /// The claim of the running compaction.
    claim: Option<Claim>,
    /// Whether that compaction is writing tables, and has not begun to list them in the manifest.
    is_writing: bool,
    /// Whether the compaction that is due has not fitted.
    is_postponed: bool,
    /// The input of a compaction that has run out of space, and the bytes to claim for it instead.
    exceeded: Option<(u64, u64)>,
}

impl FamilyState {
    fn needed_for(&self, input_bytes: u64) -> u64 {
        let exceeded = self.exceeded.filter(|it| it.0 == input_bytes);
        exceeded.map_or(0, |it| it.1).max(input_bytes)
    }
}

/// The state that the store shares with the filters of its compactions.
pub(super) struct Space {
    path: PathBuf,
    reserve_bytes: u64,
    tuning: Tuning,
    families: Mutex<[FamilyState; FAMILIES]>,
}

impl Space {
    pub(super) fn new(path: &Path, reserve_bytes: u64, tuning: Tuning) -> Space {
        Space {
            path: path.to_owned(),
            reserve_bytes,
            tuning,
            families: Mutex::default(),
        }
    }

    fn with<T>(&self, family: Family, access: impl FnOnce(&mut FamilyState) -> T) -> T {
        access(&mut lock(&self.families)[family as usize])
    }

    /// The claim of a merge into the next level, which can write more than it reads, because the engine may not compress its output.
    pub(super) fn for_merge(&self, family: Family, input_bytes: u64) -> Claim {
        self.for_compaction(self.with(family, |it| it.needed_for(input_bytes)))
    }

    /// The claim of a compaction with this output. One that is no larger than a flush may take what a flush may take, so that a full disk
    /// does not stop the compactions of small families.
    pub(super) fn for_compaction(&self, bytes: u64) -> Claim {
        match bytes <= self.tuning.buffer_bytes {
            true => self.for_freeing(bytes),
            false => Claim {
                bytes,
                floor: self.reserve_bytes,
            },
        }
    }

    /// The claim of work that frees more than it writes. It may borrow half of the reserve, because a full disk could not recover otherwise.
    pub(super) fn for_freeing(&self, bytes: u64) -> Claim {
        let floor = untouchable(self.reserve_bytes);
        Claim { bytes, floor }
    }

    /// Checks that the disk has space for a claim, besides those of the running compactions.
    pub(super) fn check(&self, claim: Claim) -> Result<(), StoreError> {
        let free = self.free_bytes()?;
        fits(free, &*lock(&self.families), claim)
    }

    /// Like [`Space::check`], but holds the claim until [`Space::end`].
    pub(super) fn begin(&self, family: Family, claim: Claim) -> Result<(), StoreError> {
        let free = self.free_bytes()?;
        let mut families = lock(&self.families);
        fits(free, &*families, claim)?;
        families[family as usize].claim = Some(claim);
        Ok(())
    }

    pub(super) fn end(&self, family: Family) {
        self.with(family, |it| (it.claim, it.is_writing) = (None, false));
    }

    fn free_bytes(&self) -> Result<u64, StoreError> {
        let disk = DiskSpace::of(&self.path).map_err(StoreError::io("checking free disk space"))?;
        Ok(disk.free_bytes)
    }

    /// Fails if the running compaction of a family is about to take more than its claim allows.
    pub(super) fn check_running(&self, family: Family) -> io::Result<()> {
        let Some(claim) = self.with(family, |it| it.claim) else {
            return Ok(());
        };
        match DiskSpace::of(&self.path)?.free_bytes < claim.floor + CHECK_EVERY_BYTES {
            true => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "cancelled to keep the reserve of disk space free; no data is affected",
            )),
            false => Ok(()),
        }
    }

    pub(super) fn set_writing(&self, family: Family, is_writing: bool) {
        self.with(family, |it| it.is_writing = is_writing);
    }

    pub(super) fn is_writing(&self, family: Family) -> bool {
        self.with(family, |it| it.is_writing)
    }

    /// Records that a compaction ran out of space after `written` bytes, so that it is not repeated in vain. Returns its error.
    pub(super) fn note_exceeded(
        &self,
        family: Family,
        input_bytes: u64,
        written: u64,
    ) -> StoreError {
        self.with(family, |it| it.exceeded = Some((input_bytes, 2 * written)));
        let claim = self.for_merge(family, input_bytes);
        match self.free_bytes() {
            Ok(free) => StoreError::Full {
                free,
                needed: claim.bytes + claim.floor,
            },
            Err(error) => error,
        }
    }

    /// Records whether the compaction that is due has been postponed, and returns the previous value.
    pub(super) fn set_postponed(&self, family: Family, is_postponed: bool) -> bool {
        self.with(family, |it| {
            std::mem::replace(&mut it.is_postponed, is_postponed)
        })
    }

    pub(super) fn is_postponed(&self, family: Family) -> bool {
        self.with(family, |it| it.is_postponed)
    }

    pub(super) fn set_needs(&self, family: Family, needs: TreeNeeds) {
        self.with(family, |it| it.needs = needs);
    }

    pub(super) fn thresholds(&self) -> Thresholds {
        let families = *lock(&self.families);
        let usual = |family: Family| {
            let stored = families[family as usize].needs.table_bytes;
            stored.min(self.tuning.compaction_bytes(family))
        };
        let usual = usual(Family::Data) + usual(Family::Log);
        let due = families.iter().map(|it| it.needed_for(it.needs.due_bytes));
        // The last writes still have to be flushed, and then enlarge the compaction.
        let headroom = usual.max(due.sum()) + 2 * self.tuning.buffer_bytes;
        let data = self.reserve_bytes + headroom;
        let deletes = if families
            .iter()
            .any(|it| it.needs.is_at_limit && it.is_postponed)
        {
            data
        } else if families.iter().any(|it| it.claim.is_some()) {
            // The compaction is using the space that deletes otherwise leave for it.
            untouchable(self.reserve_bytes)
        } else {
            untouchable(self.reserve_bytes.max(usual))
        };
        Thresholds { data, deletes }
    }
}

fn fits(free: u64, families: &[FamilyState], claim: Claim) -> Result<(), StoreError> {
    let running: u64 = families
        .iter()
        .filter_map(|it| it.claim)
        .map(|it| it.bytes)
        .sum();
    let needed = claim.floor + running + claim.bytes;
    match free < needed {
        true => Err(StoreError::Full { free, needed }),
        false => Ok(()),
    }
}
