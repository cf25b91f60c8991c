//! Default consistency levels, which apply to requests that specify no level.
//!
//! A keyspace's default comes from the topology file until an operator sets another level. The operator's choices are a field of the
//! cluster's replicated configuration. This module encodes them as a JSON object, to which `service/indexes/catalog.rs` adds the indexes.
//! Every node keeps the newest levels in its data directory.
//! The defaults therefore apply from the first request after startup, even if the store is new or no peer is reachable.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_consistency::request::Level;
use serde::{Deserialize, Serialize};

use crate::limits::{KEYSPACE_NUMBERS_MAX, KEYSPACES_MAX};
use crate::lock::lock;
use crate::settings::{Names, level_from};
use crate::store::directory::replace_file;

/// The name of the copy of the levels in the data directory.
pub(crate) const LEVELS_FILE: &str = "default-levels";

/// The version of the JSON encoding of `Chosen`. This build writes and reads only this version.
const FORMAT: u32 = 1;

/// The levels, indexed by the number that represents them in memory.
const LEVELS: [Level; 3] = [Level::Eventual, Level::Session, Level::Strong];

/// The default levels that operators have set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Chosen {
    format: u32,
    /// Increases with every change. 0 before the first change.
    pub version: u64,
    /// Level names by keyspace. A keyspace that is not listed uses the level from the topology file.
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
    /// Decodes the output of [`Chosen::to_bytes`].
    ///
    /// # Errors
    /// A description of the problem if the JSON is invalid or has an unsupported format.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Chosen, String> {
        let chosen: Chosen = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        match chosen.format {
            FORMAT => Ok(chosen),
            newer => Err(format!(
                "the default levels are stored in format {newer}, but this version reads only \
                 format {FORMAT}"
            )),
        }
    }

    /// Encodes the levels for storage.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        // Serializing strings and numbers to JSON cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The level that was set for a keyspace, if any.
    pub(crate) fn level(&self, keyspace: &str) -> Option<Level> {
        self.levels.get(keyspace).and_then(|word| level_from(word))
    }

    /// Returns the next version, with a new level for one keyspace. `None` restores the level from the topology file.
    #[must_use]
    pub(crate) fn with(&self, keyspace: &str, level: Option<Level>) -> Chosen {
        let mut next = self.clone();
        next.version += 1;
        match level {
            Some(level) => next
                .levels
                .insert(keyspace.to_owned(), level.name().to_owned()),
            None => next.levels.remove(keyspace),
        };
        next
    }

    /// Removes the levels of keyspaces that were purged so long ago that the cluster no longer has their names.
    #[must_use]
    pub(crate) fn without_unknown_keyspaces(mut self, names: &Names) -> Chosen {
        // A cluster that has used fewer numbers still has all names.
        if names.keyspaces().len() > KEYSPACES_MAX {
            let known = names.known_keyspace_names();
            self.levels.retain(|name, _| known.contains(name.as_str()));
        }
        self
    }
}

/// One keyspace's level.
struct KeyspaceLevel {
    /// The level's position in [`LEVELS`].
    level: AtomicU8,
    /// The time at which this node adopted the level or started, whichever is later, plus the maximum clock skew. Because of that margin, a
    /// clock value above `since` from any node proves that this node had already adopted the level when the value was read.
    since: AtomicU64,
}

/// The default levels that this node currently applies. Every request reads them.
pub(crate) struct DefaultLevels {
    path: PathBuf,
    /// Indexed by keyspace number, with an entry for every possible keyspace.
    current: Vec<KeyspaceLevel>,
    chosen: Mutex<StoredLevels>,
    /// The version of `chosen`, readable without waiting for the disk.
    version: AtomicU64,
}

struct StoredLevels {
    names: Arc<Names>,
    chosen: Chosen,
    is_on_disk: bool,
}

impl DefaultLevels {
    /// Loads the levels from the file at `path`, and uses the topology's levels for the rest. An unusable file is ignored, because the
    /// other nodes have its contents.
    pub(crate) fn open(names: Arc<Names>, path: PathBuf, clock: impl Fn() -> Hlc) -> DefaultLevels {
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
        let since = after_all_clocks(clock());
        let none = |_| KeyspaceLevel {
            level: AtomicU8::new(0),
            since: AtomicU64::new(since.0),
        };
        let levels = DefaultLevels {
            path,
            current: (0..KEYSPACE_NUMBERS_MAX).map(none).collect(),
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

    /// Applies a new topology, which may have other levels or more keyspaces. May wait for the disk.
    pub(crate) fn apply_topology(&self, names: &Arc<Names>, clock: impl Fn() -> Hlc) {
        let mut kept = self.kept();
        kept.names = Arc::clone(names);
        self.apply(&kept, clock);
    }

    /// The data directory.
    pub(crate) fn dir(&self) -> &std::path::Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// A keyspace's level.
    pub(crate) fn of(&self, keyspace: KeyspaceId) -> Level {
        let current = self.current.get(usize::from(keyspace.0));
        let level = current.map_or(0, |it| it.level.load(Ordering::Acquire));
        LEVELS[usize::from(level)]
    }

    /// The time since which this node has continuously applied the keyspace's current level. Not earlier than the latest startup.
    pub(crate) fn since(&self, keyspace: KeyspaceId) -> Hlc {
        let current = self.current.get(usize::from(keyspace.0));
        Hlc(current.map_or(u64::MAX, |it| it.since.load(Ordering::Relaxed)))
    }

    /// The version of the levels that operators have set.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// The levels that operators have set, as far as this node knows. May wait for the disk.
    pub(crate) fn chosen(&self) -> Chosen {
        self.kept().chosen.clone()
    }

    /// Adopts these levels unless they are older than the current version, and saves them to disk.
    ///
    /// # Errors
    /// Any error from writing the file. The levels still apply, and the next call retries the write.
    pub(crate) fn take(&self, chosen: &Chosen, clock: impl Fn() -> Hlc) -> io::Result<()> {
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
                // Set `since` to its maximum before changing the level, so that a thread that sees the new level never sees the old
                // `since`.
                current.since.store(u64::MAX, Ordering::Release);
                current.level.store(level, Ordering::Release);
                current
                    .since
                    .store(after_all_clocks(clock()).0, Ordering::Release);
            }
        }
        self.version.store(chosen.version, Ordering::Relaxed);
    }

    fn kept(&self) -> MutexGuard<'_, StoredLevels> {
        lock(&self.chosen)
    }
}

/// A clock value that no node has reached yet, allowing for the maximum clock skew.
fn after_all_clocks(now: Hlc) -> Hlc {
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
    use crate::settings::TopologySpec;

    const TOPOLOGY: &str = r#"
        cluster_id = "test"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "eu-1", peer_address = "a:1", client_address = "a:2" }] }]
        keyspaces = [{ name = "a", type = "register", default_level = "eventual" }, { name = "b", type = "register", default_level = "strong" }]
    "#;

    fn open(path: &Path, now: u64) -> DefaultLevels {
        let topology = TopologySpec::from_text(Path::new("t"), TOPOLOGY).unwrap();
        let names = Arc::new(topology.names().unwrap());
        DefaultLevels::open(names, path.to_owned(), || Hlc(now))
    }

    fn both(levels: &DefaultLevels) -> [(Level, u64); 2] {
        let ahead = after_all_clocks(Hlc(0)).0;
        [0, 1].map(|at| {
            let since = levels.since(KeyspaceId(at)).0;
            (levels.of(KeyspaceId(at)), since - ahead)
        })
    }

    #[test]
    fn default_levels_survive_a_restart_and_ignore_older_versions() {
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
    fn an_invalid_file_is_ignored_and_a_newer_format_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("default-levels");
        fs::write(&path, "{}").unwrap();
        assert_eq!(open(&path, 1).version(), 0);
        let newer = br#"{"format":2,"version":9,"levels":{}}"#;
        assert!(Chosen::from_bytes(newer).unwrap_err().contains("format 2"));
    }

    #[test]
    fn a_failed_save_is_retried_by_the_next_call() {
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
                let level = LEVELS[at % LEVELS.len()].name().to_owned();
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
