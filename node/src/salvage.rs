//! Reads the intact rows of a stopped node whose store may be damaged, as the pages of a backup. `hansa salvage` uses this module.
//!
//! The store is read without its engine, and no file of it is changed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hansa_backup::format::Keyspace;
use hansa_backup::page::PageBuilder;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Moves, Placement};
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::register::in_row::VoteInRow;
use hansa_consistency::value::State;
use hansa_consistency::version::Ballot;
use hansa_proto::v1::{KeyspaceInfo, ShardPage};
use xxhash_rust::xxh3::xxh3_128;

pub use crate::open::heal::report::LostKeys;

use crate::configuration::initial_names;
use crate::identity::Identity;
use crate::open::heal::remedy::{all_shards, own_shards};
use crate::open::lock;
use crate::settings::{Names, Settings, value_type_name};
use crate::store::Engine;
use crate::store::directory::FileLock;
use crate::store::keyring::Keyring;
use crate::store::salvage::SalvageReader;
use crate::store::sequence::SequenceFile;

/// The store of a stopped node. Its data directory, if it has a lock file, is locked until this is dropped.
pub struct Source {
    _lock: Option<FileLock>,
    store: PathBuf,
    keys: Option<Arc<Keyring>>,
    names: Arc<Names>,
    node: NodeId,
    incarnation: Option<u32>,
}

/// What [`Source::read`] has found.
#[derive(Debug)]
pub struct Salvaged {
    /// The number of intact rows, including deleted rows.
    pub rows: u64,
    /// The ranges in which rows may be missing or outdated.
    pub lost: Vec<LostKeys>,
    /// Descriptions of damage that cannot be limited to a key range, and so may have affected any row.
    pub problems: Vec<String>,
    /// The number of shards of the saved keyspaces that only other nodes hold.
    pub shards_elsewhere: usize,
    /// The incarnations of this node and of the writers of its logs. An incarnation is the random number under which a node writes its
    /// logs. A restore uses these numbers to recognize the original cluster.
    pub incarnations: BTreeSet<u32>,
}

/// Receives the pages of each shard in order. A shard ends with a page marked `last`.
pub type Pages<'a> = dyn FnMut(ShardPage) -> Result<(), String> + 'a;

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Source {
    /// Opens the node's store, or the store that the node has set aside in the directory `from`.
    ///
    /// # Errors
    /// A message that says what is wrong and what to do.
    pub fn open(settings: &Settings, from: Option<&Path>) -> Result<Source, String> {
        let (dir, name) = (&settings.data_dir, &settings.node);
        if settings.engine != Engine::Fjall {
            return Err(format!(
                "only a store of the engine fjall can be salvaged, but `engine` is {}",
                settings.engine
            ));
        }
        let store = from
            .map_or_else(
                || dir.clone(),
                |it| {
                    if it.exists() {
                        it.to_owned()
                    } else {
                        dir.join(it)
                    }
                },
            )
            .join("store");
        if !store.join("current").is_dir() {
            return Err(format!(
                "there is no store in {}; check the data directory and --from",
                store.display()
            ));
        }
        // A running node always has a lock file. Do not create one, because the node's user might be unable to open it.
        let is_unlocked = matches!(dir.join("LOCK").try_exists(), Ok(false));
        let _lock = (!is_unlocked)
            .then(|| lock(dir))
            .transpose()
            .map_err(|error| format!("{error} (the node must be stopped for a salvage)"))?;
        let names = initial_names(settings).map_err(text)?;
        let node = names
            .node(name)
            .ok_or_else(|| format!("the topology has no node {name}"))?;
        // Continue without the identity file if it cannot be read, because it may be damaged too.
        let identity = Identity::read(&dir.join("identity")).ok().flatten();
        if let Some(identity) = &identity {
            identity
                .check(dir, names.cluster_id(), name)
                .map_err(text)?;
            identity
                .clone()
                .take_layout(dir, names.layout())
                .map_err(text)?;
        }
        let keys = settings
            .keys
            .as_ref()
            .map(|it| Keyring::open(dir, it, names.topology().unpurged_keyspaces()));
        Ok(Source {
            _lock,
            store,
            keys: keys.transpose().map_err(text)?,
            incarnation: identity.map(|it| it.incarnation),
            names,
            node,
        })
    }

    /// The directories of the stores that the node has set aside, which may have rows that its current store lacks.
    pub fn other_stores(settings: &Settings) -> Vec<PathBuf> {
        let entries = fs::read_dir(&settings.data_dir)
            .into_iter()
            .flatten()
            .flatten();
        let mut found: Vec<PathBuf> = entries
            .map(|it| it.path())
            .filter(|it| it.join("store/current").is_dir())
            .collect();
        found.sort();
        found
    }

    /// The ID of the node's cluster.
    pub fn cluster_id(&self) -> &str {
        self.names.cluster_id()
    }

    /// The shards that the node holds, except those of the system keyspace and of keyspaces that hold the encryption keys of data
    /// subjects (`subjects.rs`). A backup must not contain those keys, because it could then undo an erasure.
    fn held(&self) -> BTreeSet<ShardId> {
        let (names, none) = (&self.names, Moves::default());
        let is_held = |shard: &ShardId| {
            let placement = Placement::of(names.topology(), names.moves().unwrap_or(&none), *shard);
            placement.readers().contains(self.node)
                && shard.keyspace != KeyspaceId::SYSTEM
                && !names.holds_keys(shard.keyspace)
        };
        all_shards(names).into_iter().filter(is_held).collect()
    }

    fn saved(&self) -> Vec<(KeyspaceId, Keyspace)> {
        let (names, held) = (&self.names, self.held());
        let name_of =
            |id: Option<KeyspaceId>| id.map_or("", |it| names.keyspace_name(it)).to_owned();
        let wanted = names
            .named_keyspaces()
            .filter(|(id, _)| held.iter().any(|it| it.keyspace == *id));
        let described = wanted.filter_map(|(id, keyspace)| {
            let policy = names.topology().keyspace(id)?;
            let info = KeyspaceInfo {
                name: keyspace.name.clone(),
                r#type: value_type_name(policy.value_type).to_owned(),
                restricted: keyspace.restricted,
                regional: names.topology().is_regional(id),
                part_of: name_of(keyspace.part_of),
                encrypted_by: name_of(keyspace.encrypted_by),
                regions: names.listed_holders(id),
                shards: policy.shards.into(),
                ..KeyspaceInfo::default()
            };
            Some((id, Keyspace::of(&info)))
        });
        described.collect()
    }

    /// The keyspaces of which the node holds a shard.
    pub fn keyspaces(&self) -> Vec<Keyspace> {
        self.saved().into_iter().map(|it| it.1).collect()
    }

    /// Reads all shards of [`Source::keyspaces`]. A shard that the node does not hold is empty.
    ///
    /// # Errors
    /// `pages` returned an error, or the operating system rejected a read of the store's files.
    pub fn read(&self, pages: &mut Pages<'_>) -> Result<Salvaged, String> {
        let (held, own) = (self.held(), own_shards(self.node, &self.names));
        let mut reader = Rows {
            records: SalvageReader::open(&self.store, self.keys.as_deref()).map_err(text)?,
            ahead: BTreeMap::new(),
        };
        let (mut rows, mut shards_elsewhere, cluster) = (0, 0, self.names.cluster());
        for (id, keyspace) in self.saved() {
            for index in 0..keyspace.shards as u16 {
                let shard = ShardId {
                    keyspace: id,
                    index,
                };
                let (is_held, is_own) = (held.contains(&shard), own.contains(&shard));
                shards_elsewhere += usize::from(!is_held);
                rows += reader.read_shard(cluster, shard, is_held, is_own, pages)?;
            }
        }
        let mut incarnations: BTreeSet<u32> = self.incarnation.into_iter().collect();
        let mut sequence = 0;
        while let Some((key, value)) = reader.records.next(Family::Meta).map_err(text)? {
            if key == layout::SEQUENCE {
                sequence = u64::from_record(&value).unwrap_or(0);
            }
            incarnations.extend(layout::log_states_of(&key).map(|(_, origin)| origin.incarnation));
        }
        let losses = reader.records.finish().map_err(text)?;
        let mut problems = losses.problems;
        if let Some(reached) =
            SequenceFile::peek(&self.store.with_file_name("sequence")).filter(|it| *it > sequence)
        {
            problems.push(format!("the store ends at sequence {sequence}, but had reached {reached}, so the newest writes may be missing"));
        }
        if losses
            .ranges
            .iter()
            .any(|it| it.family == Family::Slot && own.iter().any(|shard| it.overlaps(*shard)))
        {
            problems.push("votes are damaged, so the last strong writes before the node stopped may be missing".to_owned());
        }
        Ok(Salvaged {
            rows,
            lost: LostKeys::of(losses.ranges.iter(), held.iter(), &self.names),
            problems,
            shards_elsewhere,
            incarnations,
        })
    }
}

/// Decodes the records of one shard after another.
struct Rows<'a> {
    records: SalvageReader<'a>,
    /// For each family, a record that was read but belongs to a later shard.
    ahead: BTreeMap<Family, (Bytes, Bytes)>,
}

impl Rows<'_> {
    /// Passes the pages of a shard to `pages`, and returns the number of rows. `is_own` says whether this node is the only voter.
    fn read_shard(
        &mut self,
        cluster: ClusterId,
        shard: ShardId,
        is_held: bool,
        is_own: bool,
        pages: &mut Pages<'_>,
    ) -> Result<u64, String> {
        let (mut page, mut rows) = (PageBuilder::new(cluster), 0);
        // If this node is the shard's only voter, every strong write that it has accepted (`Family::Slot`) is chosen, even if
        // the row does not include the write yet. So also read the accepted values of those shards.
        let families = [(Family::Data, is_held), (Family::Slot, is_own)];
        let mut shown: HashMap<u128, Ballot> = HashMap::new();
        for (family, _) in families.into_iter().filter(|it| it.1) {
            while let Some((row, state, ballot)) = self.next(family, shard)? {
                let name = xxh3_128(row.as_bytes());
                if family == Family::Slot && shown.get(&name) >= Some(&ballot) {
                    continue;
                }
                shown.extend((is_own && ballot != Ballot::ZERO).then_some((name, ballot)));
                if page.is_full() {
                    pages(std::mem::replace(&mut page, PageBuilder::new(cluster)).finish())?;
                }
                if let Some(parts) = row.parts().filter(|_| !row.is_internal()) {
                    page.put(&parts, &state);
                    rows += 1;
                }
            }
        }
        pages(ShardPage {
            last: true,
            ..page.finish()
        })?;
        Ok(rows)
    }

    /// The next row of a shard with its state and its newest ballot. In the family `Slot`, which holds the acceptor state of strong
    /// writes, the returned state is the value that this node has accepted for the row.
    fn next(
        &mut self,
        family: Family,
        shard: ShardId,
    ) -> Result<Option<(Row, State, Ballot)>, String> {
        loop {
            let record = match self.ahead.remove(&family) {
                Some(record) => Some(record),
                None => self.records.next(family).map_err(text)?,
            };
            let Some((key, value)) = record else {
                return Ok(None);
            };
            if !key.starts_with(&shard.prefix()) {
                if key[..] > shard.prefix()[..] {
                    self.ahead.insert(family, (key, value));
                    return Ok(None);
                }
                continue;
            }
            let decoded = match (family, layout::slot_row(&key)) {
                (Family::Data, _) => Row::from_bytes(key.clone()).zip(
                    Record::from_record(&value)
                        .ok()
                        .map(|it| (Some(it.state), it.chosen)),
                ),
                (_, Some((_, part))) if part != layout::ACCEPTED => continue,
                (_, Some(_)) if VoteInRow::of_record(&value).is_some() => continue,
                (_, slot) => slot.map(|it| it.0).zip(
                    Accepted::from_slot_record(&value)
                        .ok()
                        .map(|it| (it.value.state.clone(), it.ballot)),
                ),
            };
            match decoded {
                Some((row, (Some(state), ballot))) => return Ok(Some((row, state, ballot))),
                Some(_) => {}
                None => self.records.reject(family, key),
            }
        }
    }
}
