//! The state file of a mirror. One file serves both directions between two tables, and only one direction at a time: two opposite mirrors
//! could overwrite an application's write with the previous item.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};

use super::item::Key;
use super::pair::Side;
use super::stream::Position;
use super::table::{GET_KEYS_MAX, REPLACED_ADVICE, Segment, Table};

const FORMAT: u32 = 1;

/// The maximum size of the file, which has up to 2 kB for each shard. A wrong path must not fill the memory.
const FILE_BYTES_MAX: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct State {
    format: u32,
    /// The identities of the tables.
    source: String,
    target: String,
    /// `None` if the mirror must start with a new pass.
    pub(super) position: Option<Position>,
    /// The pass that must complete before the stream is read.
    pub(super) pass: Option<Pass>,
    /// Whether the first pass is incomplete, and `--overwrite` has allowed it to replace all items of the target.
    #[serde(default)]
    pub(super) is_overwriting: bool,
    /// The keys that were made equal last, newest first. A target that was set back has lost these writes.
    #[serde(default)]
    pub(super) recent: Vec<Key>,
    /// The keys that differed at a start, and have had no record since, by their IDs.
    #[serde(default)]
    pub(super) suspects: HashMap<String, Key>,
}

impl State {
    pub(super) fn new(source: &Table, target: &Table, position: Option<Position>) -> State {
        State {
            format: FORMAT,
            source: source.identity(),
            target: target.identity(),
            position,
            pass: None,
            is_overwriting: false,
            recent: Vec::new(),
            suspects: HashMap::new(),
        }
    }

    /// Notes that a pass or a round has made these keys equal.
    pub(super) fn note_equal(&mut self, mut keys: Vec<Key>) {
        for key in &keys {
            self.suspects.remove(&key.id);
        }
        keys.append(&mut self.recent);
        let mut ids = HashSet::new();
        let distinct = keys.into_iter().filter(|it| ids.insert(it.id.clone()));
        self.recent = distinct.take(GET_KEYS_MAX).collect();
    }

    pub(super) fn check_tables(&self, source: &str, target: &str) -> anyhow::Result<()> {
        ensure!(
            self.source != target || self.target != source,
            "the state file is for the opposite direction, and nothing was written: exchange the tables. A mirror changes its \
             direction when it exits with --finish"
        );
        ensure!(
            self.source == source && self.target == target,
            "the state file is for a mirror from {} to {}, but the tables are {source} and {target}, and nothing was written: \
             check the URLs. Note that {REPLACED_ADVICE}",
            self.source,
            self.target
        );
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Pass {
    /// For each segment, the scans of the source and of the target.
    segments: Vec<[Segment; 2]>,
    /// The items of the source so far.
    pub(super) scanned: u64,
}

impl Pass {
    pub(super) fn new(segments: u16) -> Pass {
        Pass {
            segments: vec![Default::default(); segments.into()],
            scanned: 0,
        }
    }

    pub(super) fn segments(&self) -> usize {
        self.segments.len()
    }

    pub(super) fn has_scanned(&mut self, side: Side) -> bool {
        (0..self.segments()).all(|number| self.segment(side, number).is_done)
    }

    pub(super) fn segment(&mut self, side: Side, number: usize) -> &mut Segment {
        &mut self.segments[number][usize::from(side == Side::Target)]
    }
}

pub(super) struct StateFile {
    path: PathBuf,
    /// The lock is on a second file, because each save replaces the first.
    lock: File,
}

impl Drop for StateFile {
    fn drop(&mut self) {
        // Closing the file also releases the lock.
        let _ = self.lock.unlock();
    }
}

impl StateFile {
    pub(super) fn lock(path: &Path) -> anyhow::Result<StateFile> {
        let path = std::path::absolute(path).context("--state needs the path of a file")?;
        let what = || format!("cannot lock the state file {}", path.display());
        let lock = File::create(path.with_added_extension("lock")).with_context(what)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "another mirror is using {}: stop that process first",
                    path.display()
                )
            }
            Err(TryLockError::Error(error)) => return Err(error).with_context(what),
        }
        Ok(StateFile { path, lock })
    }

    pub(super) fn read(&self) -> anyhow::Result<Option<State>> {
        let path = self.path.display();
        let what = || format!("cannot read the state file {path}");
        let size = match fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            metadata => metadata.with_context(what)?.len(),
        };
        let mut state: Option<State> = None;
        if size <= FILE_BYTES_MAX {
            state = serde_json::from_slice(&fs::read(&self.path).with_context(what)?).ok();
        }
        ensure!(
            state.as_ref().is_some_and(|it| it.format == FORMAT),
            "{path} is not a state file of this version, and nothing was written: check --state, or name a file that does not exist"
        );
        Ok(state)
    }

    pub(super) fn write(&self, state: &State) -> anyhow::Result<()> {
        self.replace(&serde_json::to_vec(state)?)
            .with_context(|| format!("cannot write the state file {}", self.path.display()))
    }

    fn replace(&self, bytes: &[u8]) -> std::io::Result<()> {
        let temporary = self.path.with_added_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new("/")))?.sync_all()
    }
}
