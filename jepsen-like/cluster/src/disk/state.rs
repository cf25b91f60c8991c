//! The state of a disk and its active faults, behind one lock ([`SharedState`]).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fuser::{Errno, FileHandle, INodeNo};
use hansa_jepsen_check::nemesis;
use hansa_jepsen_check::random::Random;

use super::content::BLOCK;
use super::damage::{self, DiskSnapshot};
use super::tree::{Ino, ROOT, Tree};
use super::{Counters, Settings};

/// The number of low bits in a kernel inode number that hold our inode number. The high bits hold `State::life`.
const INO_BITS: u32 = 40;

/// The active faults.
#[derive(Clone, Copy, Default)]
struct Faults {
    fail_syncs: bool,
    /// Whether to fail the next sync that has data to write.
    fail_sync: bool,
    /// The capacity limit, in bytes.
    capacity: Option<u64>,
    slow: Duration,
}

/// The target of a sync.
#[derive(Clone, Copy)]
pub(super) enum Synced {
    File { opened: FileHandle, data_only: bool },
    Directory,
}

/// The state of one disk.
pub(super) struct State {
    pub(super) tree: Tree,
    pub(super) counters: Counters,
    faults: Faults,
    lying: bool,
    /// The time of the power cut, if the power is off. All reads and writes fail while it is off.
    off: Option<Instant>,
    random: Random,
    kept: Option<DiskSnapshot>,
    /// For each open handle, the number of failed syncs that it has seen.
    opened: BTreeMap<u64, u64>,
    opens: u64,
    /// The handle that last wrote to each file.
    writers: BTreeMap<Ino, FileHandle>,
    /// The number of data faults so far. Each one changes all kernel inode numbers, which invalidates the kernel's
    /// cache and all open handles.
    life: u64,
}

/// The state, shared between the FUSE server and the fault injector.
#[derive(Clone)]
pub(super) struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    pub(super) fn new(state: State) -> SharedState {
        SharedState(Arc::new(Mutex::new(state)))
    }

    /// Locks the state. Ignores poisoning, because a panic has already failed the run.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    pub(super) fn new(tree: Tree, seed: u64, settings: Settings) -> State {
        State {
            tree,
            counters: Counters::default(),
            faults: Faults::default(),
            lying: settings.lying,
            off: None,
            random: Random::new(seed),
            kept: None,
            opened: BTreeMap::new(),
            opens: 0,
            writers: BTreeMap::new(),
            life: 0,
        }
    }

    /// Converts our inode number to the kernel's.
    pub(super) fn number(&self, ino: Ino) -> INodeNo {
        match ino {
            ROOT => INodeNo::ROOT,
            ino => INodeNo((self.life << INO_BITS) | ino),
        }
    }

    /// Converts the kernel's inode number to ours.
    pub(super) fn find(&self, number: INodeNo) -> Result<Ino, Errno> {
        match number {
            _ if self.off.is_some() => Err(Errno::EIO),
            INodeNo::ROOT => Ok(ROOT),
            INodeNo(number) if number >> INO_BITS == self.life => {
                Ok(number & ((1 << INO_BITS) - 1))
            }
            _ => Err(Errno::ESTALE),
        }
    }

    /// Returns the free bytes, if the capacity is limited.
    pub(super) fn room(&self) -> Option<u64> {
        let capacity = self.faults.capacity?;
        Some(capacity.saturating_sub(self.tree.used()))
    }

    /// Fails if fewer than `bytes` are free.
    pub(super) fn need(&self, bytes: u64) -> Result<(), Errno> {
        match self.room() {
            Some(room) if bytes > 0 && room < bytes => Err(Errno::ENOSPC),
            _ => Ok(()),
        }
    }

    /// Fails if there is not enough space to grow a file to `size`.
    pub(super) fn need_size(&self, ino: Ino, size: u64) -> Result<(), Errno> {
        let now = self.tree.content(ino)?.size().next_multiple_of(BLOCK);
        self.need(size.next_multiple_of(BLOCK).saturating_sub(now))
    }

    /// Opens a file. The new handle does not see earlier sync failures.
    pub(super) fn open(&mut self, ino: Ino) -> Result<FileHandle, Errno> {
        let failures = self.tree.content(ino)?.failures();
        self.tree.opened(ino)?;
        self.opens += 1;
        self.opened.insert(self.opens, failures);
        Ok(FileHandle(self.opens))
    }

    pub(super) fn close(&mut self, number: INodeNo, opened: FileHandle) {
        self.opened.remove(&opened.0);
        if let Ok(ino) = self.find(number) {
            self.tree.closed(ino);
        }
    }

    /// Returns the delay of a sync.
    pub(super) fn slowness(&self) -> Duration {
        self.faults.slow
    }

    pub(super) fn sync(&mut self, number: INodeNo, what: Synced) -> Result<(), Errno> {
        let ino = self.find(number)?;
        match what {
            Synced::File { opened, .. } => {
                if self.fails(ino)? {
                    self.tree.content_mut(ino)?.fail_sync();
                }
                let failures = self.tree.content(ino)?.failures();
                let told = self.opened.insert(opened.0, failures);
                if told.is_some_and(|told| told < failures) {
                    return Err(Errno::EIO);
                }
            }
            Synced::Directory if self.faults.fail_syncs => return Err(Errno::EIO),
            Synced::Directory => {}
        }
        self.counters.syncs += 1;
        match what {
            _ if self.lying => Ok(()),
            Synced::File { data_only, .. } => self.tree.sync_file(ino, data_only),
            Synced::Directory => self.tree.sync_dir(ino),
        }
    }

    /// Returns whether this sync of a file should fail.
    fn fails(&mut self, ino: Ino) -> Result<bool, Errno> {
        let this = self.faults.fail_sync && self.tree.content(ino)?.is_dirty();
        self.faults.fail_sync &= !this;
        Ok(this || self.faults.fail_syncs)
    }

    pub(super) fn write(
        &mut self,
        ino: Ino,
        opened: FileHandle,
        at: u64,
        bytes: &[u8],
    ) -> Result<(), Errno> {
        self.tree.content_mut(ino)?.write(at, bytes)?;
        self.writers.insert(ino, opened);
        self.counters.writes += 1;
        self.counters.bytes += bytes.len() as u64;
        Ok(())
    }

    /// See [`Disk::fail_write_back_of`](super::Disk::fail_write_back_of).
    pub(super) fn fail_write_back_of(&mut self, names: &str) -> bool {
        let mut any = false;
        for ino in self.tree.files() {
            let named = self.tree.path(ino).to_string_lossy().ends_with(names);
            let Ok(content) = self.tree.content_mut(ino) else {
                continue;
            };
            if named && content.is_dirty() {
                content.fail_sync();
                if let Some(writer) = self.writers.get(&ino) {
                    self.opened.insert(writer.0, content.failures());
                }
                any = true;
            }
        }
        any
    }

    /// Injects a fault, or ends all faults.
    pub(super) fn act_disk(&mut self, disk: nemesis::Disk) {
        match disk {
            nemesis::Disk::Healthy => self.faults = Faults::default(),
            nemesis::Disk::FailSyncs => self.faults.fail_syncs = true,
            nemesis::Disk::FailSync => self.faults.fail_sync = true,
            nemesis::Disk::Full => self.faults.capacity = Some(self.tree.used()),
            nemesis::Disk::Slow(ms) => self.faults.slow = Duration::from_millis(ms),
        }
    }

    /// Cuts the power until the next data fault.
    pub(super) fn power_off(&mut self) {
        self.off.get_or_insert_with(Instant::now);
    }

    /// Whether any file has writes that are not synced.
    pub(super) fn has_unsynced_writes(&mut self) -> bool {
        let mut files = self.tree.files().into_iter();
        files.any(|ino| self.tree.content_mut(ino).is_ok_and(|it| it.is_dirty()))
    }

    /// Injects a data fault. Returns `None` if the disk has no data that the fault can affect.
    pub(super) fn act_data(
        &mut self,
        data: nemesis::Data,
        backing: &Path,
    ) -> Result<Option<String>, Errno> {
        let ended = self.off.take().unwrap_or_else(Instant::now);
        if data != nemesis::Data::Keep {
            self.life += 1;
        }
        match data {
            nemesis::Data::DropUnsynced => self.cut().map(Some),
            nemesis::Data::Tear => self.tear().map(Some),
            nemesis::Data::LoseTail(ms) => {
                let tail = Duration::from_millis(ms);
                // If the subtraction underflows, all syncs are within the tail.
                self.lose_tail(ended.checked_sub(tail)).map(Some)
            }
            nemesis::Data::FlipBit => damage::flip_bit(&mut self.tree, &mut self.random),
            nemesis::Data::Misdirect => damage::misdirect(&mut self.tree, &mut self.random),
            nemesis::Data::Wipe => {
                let entries = self.tree.nodes.len() - 1;
                self.tree.wipe();
                Ok(Some(format!("wiped {entries} files and directories")))
            }
            nemesis::Data::Keep => {
                let kept = DiskSnapshot::keep(&self.tree, &backing.join("kept"))?;
                let done = format!("kept {} files and directories", kept.len());
                self.kept = Some(kept);
                Ok(Some(done))
            }
            nemesis::Data::Restore => {
                let Some(kept) = &self.kept else {
                    return Ok(None);
                };
                kept.restore(&mut self.tree)?;
                Ok(Some(format!(
                    "restored {} files and directories",
                    kept.len()
                )))
            }
        }
    }

    /// Emulates a power cut that loses all unsynced data.
    fn cut(&mut self) -> Result<String, Errno> {
        let mut lost = self.tree.cut();
        for ino in self.tree.files() {
            lost += self.tree.content_mut(ino)?.roll_back()?;
        }
        self.counters.lost = lost;
        self.counters.torn = false;
        Ok(format!("{lost} unsynced bytes are gone"))
    }

    /// Emulates a power cut in which each file independently keeps some of its unsynced data.
    fn tear(&mut self) -> Result<String, Errno> {
        let mut lost = self.tree.cut();
        let mut torn = String::new();
        for ino in self.tree.files() {
            let content = self.tree.content_mut(ino)?;
            if !content.can_tear() {
                lost += content.roll_back()?;
                continue;
            }
            let (gone, how) = content.tear(&mut self.random)?;
            lost += gone;
            torn += &format!("; of {} {how}", self.tree.path(ino).display());
        }
        self.counters.lost = lost;
        self.counters.torn = !torn.is_empty();
        if torn.is_empty() {
            torn = "; no unsynced write to tear".to_owned();
        }
        Ok(format!("{lost} unsynced bytes are gone{torn}"))
    }

    /// Emulates a power cut in which files in subdirectories also lose the data synced after `since`.
    fn lose_tail(&mut self, since: Option<Instant>) -> Result<String, Errno> {
        let mut lost = self.tree.cut();
        for ino in self.tree.files() {
            let place = &self.tree.node(ino)?.durable;
            let below = place.as_ref().is_some_and(|place| place.dir != ROOT);
            let content = self.tree.content_mut(ino)?;
            lost += match since.filter(|_| below) {
                Some(since) => content.lose_since(since)?,
                None => content.roll_back()?,
            };
        }
        self.counters.lost = lost;
        self.counters.torn = false;
        Ok(format!("{lost} bytes are gone, synced ones too"))
    }
}
