//! Creates and locks a store's directory, and checks which engine created it.
//!
//! A new store is built completely under `DIR/creating` and then renamed to `DIR/current`. A crash therefore leaves
//! either no store or a complete store. The tests are in `directory/tests.rs`.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::{Engine, StoreError, lsm};
use crate::disk::DiskSpace;
use crate::mutant::{DiskMutant, DiskRules};

/// The version of the directory's layout, the record keys, and the adapter's use of the engine. Development versions before 0.1.0 wrote
/// lower numbers, which no release reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Layout {
    /// The layout of `sled`, and of the default engine up to version 0.2.0.
    Original = 4,
    /// The default engine with its own journal.
    Segments = 5,
}

const TITLE: &str = "hansa store";

/// The marker file that records a failed write or sync.
const FAILED: &str = "failed";

/// Files are rewritten in pieces of this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// A locked directory that holds a complete store. Dropping this value releases the lock.
#[derive(Debug)]
pub(super) struct Directory {
    dir: PathBuf,
    _lock: FileLock,
}

impl Directory {
    /// Locks `dir`, and checks that it holds a store of `engine`. If there is no store, calls `create`, which must create the
    /// engine's files in the given path and close them before it returns.
    pub(super) fn open(
        dir: &Path,
        engine: Engine,
        create: impl FnOnce(&Path) -> Result<(), StoreError>,
    ) -> Result<Directory, StoreError> {
        fs::create_dir_all(dir).map_err(StoreError::io("creating the store directory"))?;
        let directory = Directory {
            dir: dir.to_owned(),
            _lock: lock(dir)?,
        };
        let current = dir.join("current");
        let exists = fs::exists(&current).map_err(StoreError::io("looking for the store"))?;
        if exists {
            check_format(&current, engine)?;
            directory.write_again()?;
        } else {
            let creating = dir.join("creating");
            begin(&creating, engine).map_err(StoreError::io("creating a new store"))?;
            create(&creating.join("db"))?;
            finish(&creating, &current).map_err(StoreError::io("finishing a new store"))?;
        }
        Ok(directory)
    }

    /// The directory of the engine's files.
    pub(super) fn db(&self) -> PathBuf {
        db_of(&self.dir)
    }

    /// The allocated size of the engine's files, in bytes. Files that are deleted during the count are skipped.
    pub(super) fn disk_bytes(&self) -> u64 {
        allocated(&self.db()).unwrap_or(0)
    }

    /// Records that a write or sync has failed. The page cache then keeps serving data that never reached the disk, even to later
    /// processes, so a restarted node would trust that data until the next power loss. The marker need not be durable, because a
    /// power loss also clears the page cache.
    pub(super) fn note_failure(&self) {
        if let Err(error) = record_failure(&self.dir) {
            tracing::warn!(%error, "cannot record the disk failure in the data directory; reboot the machine before you \
                restart this node, because the page cache may hold data that never reached the disk");
        }
    }

    /// After a failure, rewrites the files that the engine was appending to. Tables need no rewrite, because they are written once and
    /// used only after a sync.
    fn write_again(&self) -> Result<(), StoreError> {
        let rewriting = || StoreError::io("rewriting the store's files after a disk failure");
        let note = self.dir.join(FAILED);
        if !fs::exists(&note).map_err(rewriting())? {
            return Ok(());
        }
        let mut paths = lsm::unflushed_segments(&self.db())?;
        let mut rewrite_all = || {
            for entry in fs::read_dir(self.db())? {
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    paths.push(entry.path());
                }
            }
            paths.iter().try_for_each(|it| rewrite(it))?;
            fs::remove_file(&note)
        };
        rewrite_all().map_err(rewriting())
    }

    /// The free bytes of the file system that this process may use.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        Ok(DiskSpace::of(&self.dir)?.free_bytes)
    }
}

/// The directory that holds the engine's files for the store in `dir`.
pub(super) fn db_of(dir: &Path) -> PathBuf {
    dir.join("current").join("db")
}

/// Makes the next open of the store in `dir` rewrite the files that a failed write may have left incomplete.
pub(crate) fn record_failure(dir: &Path) -> io::Result<()> {
    File::create(dir.join(FAILED)).map(drop)
}

/// Whether a write or sync of the store in `dir` has failed since the store was last opened.
pub(crate) fn has_failed(dir: &Path) -> bool {
    dir.join(FAILED).exists()
}

/// Overwrites a file with its own contents, and syncs it.
fn rewrite(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let (mut piece, mut at) = (vec![0; PIECE_BYTES], 0);
    loop {
        let length = file.read_at(&mut piece, at)?;
        if length == 0 {
            return file.sync_all();
        }
        file.write_all_at(&piece[..length], at)?;
        at += length as u64;
    }
}

/// An exclusive lock on a file, which is released when this value is dropped.
#[derive(Debug)]
pub(crate) struct FileLock(File);

impl FileLock {
    /// Locks `file` without waiting.
    pub(crate) fn acquire(file: File) -> Result<FileLock, TryLockError> {
        file.try_lock()?;
        Ok(FileLock(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough. A child process that another thread is starting, such as a key provider's command, shares the
        // open file and its lock until it calls `exec`.
        let _ = self.0.unlock();
    }
}

/// Locks the store in `dir` until the result is dropped.
pub(super) fn lock(dir: &Path) -> Result<FileLock, StoreError> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(dir.join("LOCK"))
        .map_err(StoreError::io("opening the store's lock file"))?;
    match FileLock::acquire(file) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(StoreError::InUse {
            dir: dir.to_owned(),
        }),
        Err(TryLockError::Error(source)) => Err(StoreError::io("locking the store")(source)),
    }
}

fn begin(creating: &Path, engine: Engine) -> io::Result<()> {
    match fs::remove_dir_all(creating) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir_all(creating.join("db"))?;
    fs::write(
        creating.join("FORMAT"),
        format_text(engine, Layout::Original),
    )
}

fn format_text(engine: Engine, layout: Layout) -> String {
    format!("{TITLE}\nengine = {engine}\nformat = {}\n", layout as u32)
}

/// The layout of the default engine's files in `db`.
pub(super) fn layout(db: &Path) -> Result<Layout, StoreError> {
    check_format(db.parent().unwrap_or(db), Engine::Fjall)
}

/// Records the layout of the default engine's files in `db`, atomically and durably.
pub(super) fn set_layout(db: &Path, layout: Layout) -> Result<(), StoreError> {
    let written = replace_file(
        &db.with_file_name("FORMAT"),
        format_text(Engine::Fjall, layout).as_bytes(),
    );
    written.map_err(StoreError::io("writing the store's FORMAT file"))
}

fn finish(creating: &Path, current: &Path) -> io::Result<()> {
    if DiskRules::of_process().broken(DiskMutant::NamesNotSynced) {
        return fs::rename(creating, current);
    }
    sync_tree(creating)?;
    fs::rename(creating, current)?;
    // Sync the parent of `current`, and also that directory's parent unless it is the root.
    for dir in current.ancestors().skip(1).take(2) {
        sync_names(dir)?;
    }
    Ok(())
}

/// Creates a directory and its missing ancestors, and makes their names durable. A directory that is only in the page cache
/// disappears in a power loss, together with all files that were synced in it.
pub(crate) fn make_durable(path: &Path) -> io::Result<()> {
    let missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let made: Vec<&Path> = path.ancestors().take_while(missing).collect();
    fs::create_dir_all(path)?;
    if DiskRules::of_process().broken(DiskMutant::NamesNotSynced) {
        return Ok(());
    }
    for dir in made.iter().filter_map(|dir| dir.parent()) {
        sync_names(dir)?;
    }
    Ok(())
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the directory. A failed write leaves the
/// old file in place.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let beside = path.with_extension("creating");
    let mut file = File::create(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&beside, path)?;
    path.parent().map_or(Ok(()), sync_names)
}

/// Makes the entries of a directory durable. An empty path, as the parent of a relative path, means the working directory.
pub(crate) fn sync_names(dir: &Path) -> io::Result<()> {
    let empty = dir.as_os_str().is_empty();
    File::open(if empty { Path::new(".") } else { dir })?.sync_all()
}

/// Syncs every file and directory under `path`, because some engines do not sync the directories that they create.
fn sync_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(path)?.sync_all()
}

fn allocated(path: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // A compaction may have deleted the file in the meantime.
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        bytes += if metadata.is_dir() {
            allocated(&entry.path()).unwrap_or(0)
        } else {
            metadata.blocks() * 512
        };
    }
    Ok(bytes)
}

fn check_format(current: &Path, engine: Engine) -> Result<Layout, StoreError> {
    let not_a_store = |what: String| StoreError::NotAStore {
        dir: current.to_owned(),
        what,
    };
    let bytes = match fs::read(current.join("FORMAT")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(not_a_store("the file FORMAT is missing".into()));
        }
        read => read.map_err(StoreError::io("reading the store's FORMAT file"))?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let (found, format) =
        parse_format(&text).ok_or_else(|| not_a_store("the file FORMAT is damaged".into()))?;
    if format > Layout::Segments as u32 {
        return Err(StoreError::NewerFormat {
            what: format!("the store in {}", current.display()),
            found: format,
            known: Layout::Segments as u32,
        });
    }
    if format < Layout::Original as u32 {
        return Err(StoreError::OlderFormat {
            dir: current.to_owned(),
            found: format,
            known: Layout::Original as u32,
        });
    }
    if found != engine.name() {
        return Err(StoreError::WrongEngine {
            dir: current.to_owned(),
            found: found.to_owned(),
            wanted: engine,
        });
    }
    Ok(if format == Layout::Original as u32 {
        Layout::Original
    } else {
        Layout::Segments
    })
}

/// Parses the `FORMAT` file, and returns the engine's name and the format number. Later formats must keep its first three lines, and may
/// add others.
fn parse_format(text: &str) -> Option<(&str, u32)> {
    let mut lines = text.lines();
    (lines.next()? == TITLE).then_some(())?;
    let engine = lines.next()?.strip_prefix("engine = ")?;
    let format = lines.next()?.strip_prefix("format = ")?.parse().ok()?;
    (format > 0).then_some((engine, format))
}

#[cfg(test)]
mod tests;
