//! Default consistency levels, which apply to requests that specify no level.
//!
//! A keyspace's default comes from the topology file until an operator sets another level. The operator's choices are a
//! field of the configuration, which this module encodes as JSON. Every node keeps the newest version in its data
//! directory. The defaults therefore apply from the first request after startup, even if the store is new or no peer is
//! reachable.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_consistency::request::Level;
use serde::{Deserialize, Serialize};

use crate::limits::KEYSPACES_MAX;
use crate::settings::{Names, level_from, level_name};
use crate::store::directory::replace_file;

/// The format that is written, and the newest that is read.
const FORMAT: u32 = 1;

/// The levels, by the number that stands for them in memory.
const LEVELS: [Level; 3] = [Level::Eventual, Level::Session, Level::Strong];

/// What operators chose.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chosen {
    format: u32,
    /// Rises with every change; 0 before the first.
    pub version: u64,
    /// The words for the levels, by keyspace. One that is missing has the level of the topology file.
    levels: BTreeMap<String, String>,
}

impl Default for Chosen {
    fn default() -> Chosen {
        Chosen {
            format: FORMAT,
            version: 0,
            levels: BTreeMap::new(),
        }
    }
}

impl Chosen {
    /// Reads what [`Chosen::to_bytes`] wrote.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Chosen, String> {
        let chosen: Chosen = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        match chosen.format {
            FORMAT => Ok(chosen),
            newer => Err(format!(
                "the default levels are stored in format {newer}, but this version reads only \
                 format {FORMAT}"
            )),
        }
    }

    /// As it is stored.
    pub fn to_bytes(&self) -> Vec<u8> {
        // Texts and numbers always have a form in JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// What was chosen for a keyspace.
    pub fn level(&self, keyspace: &str) -> Option<Level> {
        self.levels.get(keyspace).and_then(|word| level_from(word))
    }

    /// The next version, with another level for one keyspace; `None` for that of the topology file.
    #[must_use]
    pub fn with(&self, keyspace: &str, level: Option<Level>) -> Chosen {
        let mut next = self.clone();
        next.version += 1;
        match level {
            Some(level) => next
                .levels
                .insert(keyspace.to_owned(), level_name(level).to_owned()),
            None => next.levels.remove(keyspace),
        };
        next
    }
}

/// One keyspace's level.
struct KeyspaceLevel {
    /// Its position in [`LEVELS`].
    level: AtomicU8,
    /// Whoever saw a later clock value than this, at any node, came to this one after it had taken the level over. At its start at the
    /// latest.
    since: AtomicU64,
}

/// The default levels as this node applies them now. Asked by every request.
pub struct DefaultLevels {
    path: PathBuf,
    /// By the keyspace's number; there is a place for each that may come.
    current: Vec<KeyspaceLevel>,
    chosen: Mutex<StoredLevels>,
    /// That of what was chosen: asked without waiting for the disk.
    version: AtomicU64,
}

struct StoredLevels {
    names: Arc<Names>,
    chosen: Chosen,
    is_on_disk: bool,
}

impl DefaultLevels {
    /// Those that the file at `path` holds, or else those of the topology. A file that can not be used is as good as none: the
    /// other nodes know what stood in it.
    pub fn open(names: Arc<Names>, path: PathBuf, clock: impl Fn() -> Hlc) -> DefaultLevels {
        let chosen = match fs::read(&path) {
            Ok(bytes) => Chosen::from_bytes(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Chosen::default()),
            Err(error) => Err(error.to_string()),
        };
        let chosen = chosen.unwrap_or_else(|why| {
            tracing::warn!(file = %path.display(), why, "cannot load the saved default levels; \
                 using the defaults from the topology until another node sends the current \
                 settings");
            Chosen::default()
        });
        let none = |_| KeyspaceLevel {
            level: AtomicU8::new(0),
            since: AtomicU64::new(behind_all(clock()).0),
        };
        let levels = DefaultLevels {
            path,
            current: (0..KEYSPACES_MAX).map(none).collect(),
            version: AtomicU64::new(0),
            chosen: Mutex::new(StoredLevels {
                names,
                is_on_disk: true,
                chosen,
            }),
        };
        levels.apply(&levels.kept(), clock);
        levels
    }

    /// The topology has other levels, or more keyspaces. May wait for the disk.
    pub(crate) fn go_by(&self, names: &Arc<Names>, clock: impl Fn() -> Hlc) {
        let mut kept = self.kept();
        kept.names = Arc::clone(names);
        self.apply(&kept, clock);
    }

    /// The data directory.
    pub(crate) fn dir(&self) -> &std::path::Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// A keyspace's level.
    pub fn of(&self, keyspace: KeyspaceId) -> Level {
        let current = self.current.get(usize::from(keyspace.0));
        let level = current.map_or(0, |it| it.level.load(Ordering::Acquire));
        LEVELS[usize::from(level)]
    }

    /// Since when it has been that one here, without a break and as far as this start remembers.
    pub fn since(&self, keyspace: KeyspaceId) -> Hlc {
        let current = self.current.get(usize::from(keyspace.0));
        Hlc(current.map_or(u64::MAX, |it| it.since.load(Ordering::Relaxed)))
    }

    /// The version of what was chosen.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// What was chosen, as far as this node knows. May wait for the disk.
    pub fn chosen(&self) -> Chosen {
        self.kept().chosen.clone()
    }

    /// Takes over what was chosen, unless it is older than what is known, and writes it to the disk.
    ///
    /// # Errors
    /// When it can not be written: it counts, and the next call tries again.
    pub fn take(&self, chosen: &Chosen, clock: impl Fn() -> Hlc) -> io::Result<()> {
        let mut kept = self.kept();
        if chosen.version >= kept.chosen.version && *chosen != kept.chosen {
            (kept.chosen, kept.is_on_disk) = (chosen.clone(), false);
            self.apply(&kept, clock);
        }
        if !kept.is_on_disk {
            replace_file(&self.path, &kept.chosen.to_bytes())?;
            kept.is_on_disk = true;
        }
        Ok(())
    }

    fn apply(&self, StoredLevels { names, chosen, .. }: &StoredLevels, clock: impl Fn() -> Hlc) {
        for (keyspace, current) in names.keyspaces().iter().zip(&self.current) {
            let level = chosen
                .level(&keyspace.name)
                .unwrap_or(keyspace.default_level);
            let level = LEVELS.iter().position(|it| *it == level).unwrap_or(0) as u8;
            if current.level.load(Ordering::Relaxed) != level {
                // Whoever sees the new level sees this, or what comes after it.
                current.since.store(u64::MAX, Ordering::Release);
                current.level.store(level, Ordering::Release);
                current
                    .since
                    .store(behind_all(clock()).0, Ordering::Release);
            }
        }
        self.version.store(chosen.version, Ordering::Relaxed);
    }

    fn kept(&self) -> MutexGuard<'_, StoredLevels> {
        // A panic elsewhere leaves what was there before.
        self.chosen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A clock value that nobody has seen yet: other nodes may be ahead by so much.
fn behind_all(now: Hlc) -> Hlc {
    Hlc(now
        .0
        .saturating_add(Hlc::from_ms(CLOCKS_APART_MAX_MS + 1).0))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::settings::TopologySettings;

    const TOPOLOGY: &str = r#"
        cluster_id = "test"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "eu-1", peer_address = "a:1", client_address = "a:2" }] }]
        keyspaces = [{ name = "a", type = "register" }, { name = "b", type = "register", default_level = "strong" }]
    "#;

    fn open(path: &Path, now: u64) -> DefaultLevels {
        let topology = TopologySettings::from_text(Path::new("t"), TOPOLOGY).unwrap();
        let names = Arc::new(Names::new(&topology).unwrap());
        DefaultLevels::open(names, path.to_owned(), || Hlc(now))
    }

    fn both(levels: &DefaultLevels) -> [(Level, u64); 2] {
        let ahead = behind_all(Hlc(0)).0;
        [0, 1].map(|at| {
            let since = levels.since(KeyspaceId(at)).0;
            (levels.of(KeyspaceId(at)), since - ahead)
        })
    }

    #[test]
    fn what_was_chosen_counts_after_a_start_and_never_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("default-levels");
        let levels = open(&path, 5);
        assert_eq!(both(&levels), [(Level::Eventual, 5), (Level::Strong, 5)]);
        let first = Chosen::default().with("a", Some(Level::Session));
        let second = first
            .with("gone", Some(Level::Strong))
            .with("b", Some(Level::Eventual));
        levels.take(&second, || Hlc(7)).unwrap();
        levels.take(&first, || Hlc(8)).unwrap();
        assert_eq!(both(&levels), [(Level::Session, 7), (Level::Eventual, 7)]);
        let again = open(&path, 9);
        assert_eq!(both(&again), [(Level::Session, 9), (Level::Eventual, 9)]);
        let third = second.with("b", None);
        again.take(&third, || Hlc(11)).unwrap();
        assert_eq!(both(&again), [(Level::Session, 9), (Level::Strong, 11)]);
        assert_eq!(again.version(), third.version);
    }

    #[test]
    fn a_file_that_is_none_is_passed_over_and_a_newer_format_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("default-levels");
        fs::write(&path, "{}").unwrap();
        assert_eq!(open(&path, 1).version(), 0);
        let newer = br#"{"format":2,"version":9,"levels":{}}"#;
        assert!(Chosen::from_bytes(newer).unwrap_err().contains("format 2"));
    }

    #[test]
    fn what_the_disk_refused_is_written_later() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("missing/default-levels");
        let levels = open(&path, 1);
        let chosen = Chosen::default().with("a", Some(Level::Strong));
        assert!(levels.take(&chosen, || Hlc(2)).is_err());
        assert_eq!(levels.of(KeyspaceId(0)), Level::Strong);
        fs::create_dir(path.parent().unwrap()).unwrap();
        levels.take(&chosen, || Hlc(3)).unwrap();
        assert_eq!(open(&path, 4).version(), 1);
    }

    #[test]
    fn random_default_levels_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        for count in 0..64_usize {
            let entry = |at: usize| {
                let level = level_name(LEVELS[at % LEVELS.len()]).to_owned();
                (random.random::<u32>().to_string(), level)
            };
            let levels = (0..count).map(entry).collect();
            let chosen = Chosen {
                format: FORMAT,
                version: random.random(),
                levels,
            };
            assert_eq!(Chosen::from_bytes(&chosen.to_bytes()), Ok(chosen));
        }
    }
}
