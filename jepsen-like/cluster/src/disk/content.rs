//! The contents of one file: the bytes that a process sees, and the bytes that survive a power cut.
//!
//! The backing file holds the visible bytes. When a block first changes, its durable version is kept in memory until
//! the next sync. Syncs and appends therefore copy nothing, and a power cut writes the old blocks back.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use hansa_jepsen_check::random::Random;

/// The size of a page in the kernel's cache, in bytes.
pub(super) const BLOCK: u64 = 4096;

/// The unit that a disk writes atomically, in bytes. A torn write keeps only whole sectors.
pub(super) const SECTOR: u64 = 512;

/// The maximum unsynced bytes per file that can survive a torn write. Later writes are always lost.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// How long after a sync its data can still be lost.
pub(super) const TAIL_MAX: Duration = Duration::from_secs(1);

/// A block whose durable contents differ from its visible contents.
struct Undo {
    /// The durable contents. They are shorter than a block at the end of the durable file, and the rest reads as zeros.
    image: Vec<u8>,
    /// Whether the next sync writes the block. False after a failed sync, because the kernel marks the pages as clean.
    dirty: bool,
}

/// A change since the last sync.
enum Change {
    Write { at: u64, bytes: Vec<u8> },
    Resize(u64),
}

/// The changes since the last sync, in order, up to `UNSYNCED_BYTES_MAX`.
#[derive(Default)]
struct Unsynced {
    changes: Vec<Change>,
    bytes: u64,
}

impl Unsynced {
    fn note(&mut self, change: Change) {
        if let Change::Write { bytes, .. } = &change {
            self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        }
        // Stop recording at the first change that does not fit, so that the recorded changes have no gaps.
        if self.bytes <= UNSYNCED_BYTES_MAX {
            self.changes.push(change);
        }
    }
}

/// The state that a sync replaced, kept so that the sync can be undone.
struct Synced {
    when: Instant,
    durable_before: u64,
    undo: BTreeMap<u64, Undo>,
}

/// The visible and durable contents of a file.
pub(super) struct Content {
    file: File,
    size: u64,
    durable: u64,
    undo: BTreeMap<u64, Undo>,
    unsynced: Unsynced,
    /// The syncs of the last [`TAIL_MAX`], the oldest first.
    synced: VecDeque<Synced>,
    /// How many syncs have failed.
    failures: u64,
}

impl Content {
    /// Wraps a file whose current contents are all durable.
    pub(super) fn new(file: File) -> io::Result<Content> {
        let size = file.metadata()?.len();
        Ok(Content {
            file,
            size,
            durable: size,
            undo: BTreeMap::new(),
            unsynced: Unsynced::default(),
            synced: VecDeque::new(),
            failures: 0,
        })
    }

    /// Returns the visible size in bytes.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the durable size in bytes.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Reads up to `len` visible bytes at the offset `at`.
    pub(super) fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let rest = self.size.saturating_sub(at);
        let mut bytes = vec![0; len.min(usize::try_from(rest).unwrap_or(usize::MAX))];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    /// Writes bytes without making them durable.
    pub(super) fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let len = bytes.len() as u64;
        self.before_change(at, at + len)?;
        self.file.write_all_at(bytes, at)?;
        self.size = self.size.max(at + len);
        let bytes = bytes.to_vec();
        self.unsynced.note(Change::Write { at, bytes });
        Ok(())
    }

    /// Truncates the file or extends it with zeros, without making the change durable.
    pub(super) fn resize(&mut self, size: u64) -> io::Result<()> {
        self.before_change(size, self.durable)?;
        self.file.set_len(size)?;
        self.size = size;
        self.unsynced.note(Change::Resize(size));
        Ok(())
    }

    /// Saves the durable contents of the blocks that are about to change. Blocks past the durable end have no contents, but are still
    /// recorded because a failed sync must track them.
    fn before_change(&mut self, from: u64, to: u64) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        for block in from / BLOCK..to.div_ceil(BLOCK) {
            if let Some(undo) = self.undo.get_mut(&block) {
                undo.dirty = true;
                continue;
            }
            let image = self.block(block, self.durable)?;
            self.undo.insert(block, Undo { image, dirty: true });
        }
        Ok(())
    }

    /// Reads the visible contents of a block, up to the offset `end`.
    fn block(&self, block: u64, end: u64) -> io::Result<Vec<u8>> {
        let start = block * BLOCK;
        self.read(start, BLOCK.min(end.saturating_sub(start)) as usize)
    }

    /// Applies a successful sync at the time `when`. Blocks that an earlier failed sync dropped are not written.
    pub(super) fn sync(&mut self, when: Instant) {
        let size = self.size;
        let stays = |block: &u64, undo: &mut Undo| !undo.dirty && block * BLOCK < size;
        let before: BTreeMap<u64, Undo> = self.undo.extract_if(.., |b, u| !stays(b, u)).collect();
        // Truncation also applies to a block that this sync did not write.
        if let Some(undo) = self.undo.get_mut(&(size / BLOCK)) {
            undo.image.truncate((size % BLOCK) as usize);
        }
        if !before.is_empty() || self.durable != size {
            self.synced.push_back(Synced {
                when,
                durable_before: self.durable,
                undo: before,
            });
        }
        self.synced
            .retain(|synced| when.duration_since(synced.when) <= TAIL_MAX);
        self.durable = size;
        self.unsynced = Unsynced::default();
    }

    /// Returns the number of failed syncs. An open handle that has seen fewer failures must receive an error.
    pub(super) fn failures(&self) -> u64 {
        self.failures
    }

    /// Whether a sync would write something.
    pub(super) fn is_dirty(&self) -> bool {
        self.undo.values().any(|undo| undo.dirty)
    }

    /// Applies a failed sync. Nothing becomes durable, and later syncs do not retry these blocks.
    pub(super) fn fail_sync(&mut self) {
        self.failures += 1;
        for undo in self.undo.values_mut() {
            undo.dirty = false;
        }
        self.unsynced = Unsynced::default();
    }

    /// Restores the durable contents. Returns the bytes lost, counted in whole blocks.
    pub(super) fn roll_back(&mut self) -> io::Result<u64> {
        self.file.set_len(self.durable)?;
        let mut lost = 0;
        for (block, undo) in std::mem::take(&mut self.undo) {
            let start = block * BLOCK;
            lost += BLOCK.min(self.size.max(self.durable).saturating_sub(start));
            let mut bytes = undo.image;
            bytes.resize(BLOCK.min(self.durable.saturating_sub(start)) as usize, 0);
            self.file.write_all_at(&bytes, start)?;
        }
        self.size = self.durable;
        self.unsynced = Unsynced::default();
        Ok(lost)
    }

    /// Like [`Content::roll_back`], but also undoes the syncs after `moment`, going back at most [`TAIL_MAX`].
    pub(super) fn lose_since(&mut self, moment: Instant) -> io::Result<u64> {
        let mut lost = self.roll_back()?;
        while let Some(synced) = self.synced.pop_back_if(|it| it.when > moment) {
            self.undo = synced.undo;
            self.durable = synced.durable_before;
            lost += self.roll_back()?;
        }
        Ok(lost)
    }

    /// Whether a write came after the last sync.
    pub(super) fn can_tear(&self) -> bool {
        let writes = |change: &Change| matches!(change, Change::Write { .. });
        self.unsynced.changes.iter().any(writes)
    }

    /// Restores the durable contents plus some unsynced changes: either the first few changes and some sectors of the next write, or
    /// arbitrary sectors. Returns the bytes lost and a description.
    pub(super) fn tear(&mut self, random: &mut Random) -> io::Result<(u64, String)> {
        let changes = std::mem::take(&mut self.unsynced).changes;
        let writes = |change: &Change| matches!(change, Change::Write { .. });
        match changes.iter().all(writes) && random.chance(500) {
            true => self.tear_anywhere(&changes, random),
            false => self.tear_in_order(&changes, random),
        }
    }

    /// Keeps arbitrary sectors with their latest contents, because the kernel writes pages back in any order.
    fn tear_anywhere(
        &mut self,
        changes: &[Change],
        random: &mut Random,
    ) -> io::Result<(u64, String)> {
        let mut sectors = BTreeMap::new();
        for change in changes {
            let Change::Write { at, bytes } = change else {
                continue;
            };
            for sector in at / SECTOR..(at + bytes.len() as u64).div_ceil(SECTOR) {
                sectors.insert(sector, self.read(sector * SECTOR, SECTOR as usize)?);
            }
        }
        let mut lost = self.roll_back()?;
        let (all, permille) = (sectors.len(), random.between(100, 950));
        sectors.retain(|_, _| random.chance(permille));
        for (sector, bytes) in &sectors {
            lost = lost.saturating_sub(self.keep_bytes(sector * SECTOR, bytes)?);
        }
        self.size = self.durable;
        let kept = sectors.len();
        Ok((lost, format!("{kept} of {all} changed sectors are there")))
    }

    fn tear_in_order(
        &mut self,
        changes: &[Change],
        random: &mut Random,
    ) -> io::Result<(u64, String)> {
        let mut lost = self.roll_back()?;
        let whole = random.below(changes.len().max(1) as u64) as usize;
        let mut done = format!("{whole} of {} changes are there", changes.len());
        for change in changes.iter().take(whole) {
            lost = lost.saturating_sub(self.keep(change)?);
        }
        if let Some(Change::Write { at, bytes }) = changes.get(whole) {
            let (at, len) = (*at, bytes.len() as u64);
            let first = at / SECTOR;
            let sectors = (at + len).div_ceil(SECTOR) - first;
            let kept = choose_sectors(random, sectors);
            for number in &kept {
                let start = ((first + number) * SECTOR).max(at);
                let end = ((first + number + 1) * SECTOR).min(at + len);
                let part = &bytes[(start - at) as usize..(end - at) as usize];
                lost = lost.saturating_sub(self.keep_bytes(start, part)?);
            }
            let kept = kept.len();
            done += &format!(", and {kept} of {sectors} sectors of {len} bytes at {at}");
        }
        self.size = self.durable;
        Ok((lost, done))
    }

    /// Applies a change that survives a torn write. Returns the number of bytes kept.
    fn keep(&mut self, change: &Change) -> io::Result<u64> {
        match change {
            Change::Write { at, bytes } => self.keep_bytes(*at, bytes),
            Change::Resize(size) => {
                self.file.set_len(*size)?;
                self.durable = *size;
                Ok(0)
            }
        }
    }

    fn keep_bytes(&mut self, at: u64, bytes: &[u8]) -> io::Result<u64> {
        let len = bytes.len() as u64;
        self.file.write_all_at(bytes, at)?;
        self.durable = self.durable.max(at + len);
        Ok(len)
    }

    /// Reads the durable contents of a block.
    pub(super) fn durable_block(&self, block: u64) -> io::Result<Vec<u8>> {
        let len = BLOCK.min(self.durable.saturating_sub(block * BLOCK)) as usize;
        let mut bytes = match self.undo.get(&block) {
            Some(undo) => undo.image.clone(),
            None => self.block(block, self.durable)?,
        };
        bytes.resize(len, 0);
        Ok(bytes)
    }

    /// Corrupts both the durable and the visible contents of a block.
    pub(super) fn damage(&mut self, block: u64, change: impl Fn(&mut [u8])) -> io::Result<()> {
        let mut seen = self.block(block, self.size)?;
        change(&mut seen);
        self.file.write_all_at(&seen, block * BLOCK)?;
        if let Some(undo) = self.undo.get_mut(&block) {
            change(&mut undo.image);
        }
        Ok(())
    }
}

/// Chooses either a prefix of the sectors or all but a few, in order. Each sector survives entirely or not at all.
fn choose_sectors(random: &mut Random, sectors: u64) -> Vec<u64> {
    if sectors == 1 || random.chance(500) {
        return (0..random.below(sectors.max(2))).collect();
    }
    let missing = random.below(sectors);
    let there = |number: &u64| *number != missing && !random.chance(200);
    (0..sectors).filter(there).collect()
}
