//! Creates and locks a store's directory, and checks which engine created it.
//!
//! A new store is built completely under `DIR/creating` and then renamed to `DIR/current`. A crash therefore leaves
//! either no store or a complete store. The tests are in `directory/tests.rs`.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::{Engine, StoreError};
use crate::disk::DiskSpace;
use crate::mutant::{DiskMutant, DiskRules};

/// The version of the directory's layout, of the keys under which records stand, and of the use of the engine made by
/// its adapter. Versions before 0.1.0 wrote format 1, which nothing reads.
const FORMAT: u32 = 4;

const TITLE: &str = "hansa store";

/// The note of a failure, beside the store.
const FAILED: &str = "failed";

/// Read and written at once.
const PIECE_BYTES: usize = 1 << 20;

/// An opened and locked directory that holds a whole store. The lock ends with this value.
#[derive(Debug)]
pub(super) struct Directory {
    dir: PathBuf,
    _lock: File,
}

impl Directory {
    /// Locks `dir`, and checks that it holds a store of `engine`; makes one with `create` when there is none.
    /// `create` makes the engine's files in the path it is given and has closed them when it returns.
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
            directory.write_again().map_err(StoreError::io(
                "rewriting the store's files after a disk failure",
            ))?;
        } else {
            let creating = dir.join("creating");
            begin(&creating, engine).map_err(StoreError::io("creating a new store"))?;
            create(&creating.join("db"))?;
            finish(&creating, &current).map_err(StoreError::io("finishing a new store"))?;
        }
        Ok(directory)
    }

    /// Where the engine's files are.
    pub(super) fn db(&self) -> PathBuf {
        db_of(&self.dir)
    }

    /// Bytes on disk of the engine's files, as allocated. Files that vanish while being counted count 0.
    pub(super) fn disk_bytes(&self) -> u64 {
        allocated(&self.db()).unwrap_or(0)
    }

    /// Notes that a write or a sync failed. After that the system goes on to show what the disk never got, to later processes too,
    /// and takes it for written: a restart would believe in it until the power goes. The note need not be durable, since that ends
    /// with it.
    pub(super) fn note_failure(&self) {
        if let Err(error) = File::create(self.dir.join(FAILED)) {
            tracing::warn!(%error, "cannot record the disk failure in the data directory; reboot the machine before you \
                restart this node, because the page cache may hold data that never reached the disk");
        }
    }

    /// After a failure, writes once more what the files hold to which the engine has been writing. Those further down are written once
    /// and used when they are synced.
    fn write_again(&self) -> io::Result<()> {
        let note = self.dir.join(FAILED);
        if !fs::exists(&note)? {
            return Ok(());
        }
        for entry in fs::read_dir(self.db())? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                rewrite(&entry.path())?;
            }
        }
        fs::remove_file(note)
    }

    /// Free bytes of the file system, for whoever runs this process.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        Ok(DiskSpace::of(&self.dir)?.free_bytes)
    }
}

/// The engine's files of the store in `dir`.
pub(super) fn db_of(dir: &Path) -> PathBuf {
    dir.join("current").join("db")
}

/// Whether a write or sync of the store in `dir` has failed since the store was last opened.
pub(crate) fn has_failed(dir: &Path) -> bool {
    dir.join(FAILED).exists()
}

/// Writes over a file what it holds, and syncs it.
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

/// Locks the store in `dir` until the file is closed.
pub(super) fn lock(dir: &Path) -> Result<File, StoreError> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(dir.join("LOCK"))
        .map_err(StoreError::io("opening the store's lock file"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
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
    let mut format = File::create(creating.join("FORMAT"))?;
    write!(format, "{TITLE}\nengine = {engine}\nformat = {FORMAT}\n")
}

fn finish(creating: &Path, current: &Path) -> io::Result<()> {
    if DiskRules::of_process().broken(DiskMutant::NamesNotSynced) {
        return fs::rename(creating, current);
    }
    sync_tree(creating)?;
    fs::rename(creating, current)?;
    // `current` has a parent, the directory, and that has one too unless it is the root.
    for dir in current.ancestors().skip(1).take(2) {
        sync_names(dir)?;
    }
    Ok(())
}

/// Makes a directory and all that leads to it; when this returns, the names of those that were missing are durable.
/// A directory that only the page cache knows is gone after a power cut, with everything that was synced in it.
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

/// Replaces a file as a whole: written beside, synced, renamed, and its name made durable. After an error the old one is there.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let beside = path.with_extension("creating");
    let mut file = File::create(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&beside, path)?;
    path.parent().map_or(Ok(()), sync_names)
}

/// Makes the names in a directory durable. The name of a relative directory's parent is empty: it is the working
/// directory.
pub(crate) fn sync_names(dir: &Path) -> io::Result<()> {
    let empty = dir.as_os_str().is_empty();
    File::open(if empty { Path::new(".") } else { dir })?.sync_all()
}

/// Syncs every file and directory under `path`: engines do not all sync the directories they make.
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
        // A file that a compaction removed meanwhile takes no space any more.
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

fn check_format(current: &Path, engine: Engine) -> Result<(), StoreError> {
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
    if format > FORMAT {
        return Err(StoreError::NewerFormat {
            what: format!("the store in {}", current.display()),
            found: format,
            known: FORMAT,
        });
    }
    if format < FORMAT {
        return Err(StoreError::OlderFormat {
            dir: current.to_owned(),
            found: format,
            known: FORMAT,
        });
    }
    if found != engine.name() {
        return Err(StoreError::WrongEngine {
            dir: current.to_owned(),
            found: found.to_owned(),
            wanted: engine,
        });
    }
    Ok(())
}

/// The engine's name and the format. Later formats keep these three lines and may add others.
fn parse_format(text: &str) -> Option<(&str, u32)> {
    let mut lines = text.lines();
    (lines.next()? == TITLE).then_some(())?;
    let engine = lines.next()?.strip_prefix("engine = ")?;
    let format = lines.next()?.strip_prefix("format = ")?.parse().ok()?;
    (format > 0).then_some((engine, format))
}

#[cfg(test)]
mod tests;
