//! Applies the cluster's configuration to a node.
//!
//! The *configuration* is the versioned metadata that all nodes agree on. After the first `hansa topology apply`, its
//! topology replaces the node's topology file, which then only supplies possible addresses of peers.
//!
//! The *core*, the replication state machine, agrees on each version with the other nodes and saves it in the store. The data directory
//! also holds a copy, because the node needs the topology before it opens the store, and because a damaged or outdated store may be
//! replaced by an empty store:
//!
//! ```text
//! DATA/configuration    xxh3-64 of the rest, LE | the configuration in the core's encoding
//! ```

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::NodeId;
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use xxhash_rust::xxh3::xxh3_64;

use crate::access::{RULES_FILE, SECRETS_FILE};
use crate::defaults::LEVELS_FILE;
use crate::driver::DriverHandle;
use crate::earlier_defaults;
use crate::greeting::Greeting;
use crate::identity::Identity;
use crate::members;
use crate::metrics::Metrics;
use crate::service::{Awaited, Service};
use crate::settings::{Join, Names, Settings, SettingsError, TopologySpec};
use crate::store::directory::{make_durable, replace_file, sync_names};
use crate::store::keyring::Keyring;
use crate::store::{Store, StoreError};

/// The name of the copy in the data directory.
const FILE: &str = "configuration";

/// Returns the topology with which a node starts: its saved configuration if it has one, and otherwise its topology file.
///
/// # Errors
/// [`SettingsError`] if the topology has problems or does not contain this node.
pub fn initial_names(settings: &Settings) -> Result<Arc<Names>, SettingsError> {
    let path = settings.data_dir.join(FILE);
    match read(&path) {
        Ok(Some(kept)) => names_of(&kept, settings),
        Ok(None) => names_of_file(settings),
        Err(error) => {
            tracing::warn!(file = %path.display(), %error, "cannot read the local copy of the cluster configuration; \
                using the topology file instead. If the node then fails to start, copy the configuration file from the \
                data directory of another node");
            names_of_file(settings)
        }
    }
}

fn names_of_file(settings: &Settings) -> Result<Arc<Names>, SettingsError> {
    let mut file = settings.topology_file();
    file.use_earlier_defaults(earlier_defaults::count(&settings.data_dir));
    file.names().map(Arc::new)
}

/// Whether a data directory has a copy of the configuration, which means that its node has been a cluster member.
pub fn is_kept(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// The path at which a node that joins by URL saves the topology that it fetched. Later startups use this file, so they do not depend on
/// the node that supplied it.
pub fn fetched_file(data_dir: &Path) -> PathBuf {
    data_dir.join("fetched-topology.toml")
}

/// Atomically writes the file at [`fetched_file`].
///
/// # Errors
/// Any I/O error.
pub fn keep_fetched(data_dir: &Path, text: &str) -> io::Result<()> {
    make_durable(data_dir)?;
    replace_file(&fetched_file(data_dir), text.as_bytes())
}

/// Returns the topology of a configuration, if it is valid for a node with these settings.
pub(crate) fn names_of(
    configuration: &Arc<Configuration>,
    settings: &Settings,
) -> Result<Arc<Names>, SettingsError> {
    let names = Names::configured(configuration, &settings.protections)?;
    let mut configured = settings
        .clone()
        .with_topology_file(names.described().clone());
    // A node that is leaving the cluster must not make any settings invalid: the `dial` setting of another node may still name it, and
    // the leaving node itself keeps running. So ignore `dial` entries for non-members, and skip the check on a leaving node.
    let is_member = |name: &String| names.node(name).is_some_and(|it| names.topology().has(it));
    configured.dial.retain(|name, _| is_member(name));
    if is_member(&settings.node) || names.node(&settings.node).is_none() {
        configured.check()?;
    }
    Ok(Arc::new(names))
}

fn read(path: &Path) -> io::Result<Option<Arc<Configuration>>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => Bytes::from(read?),
    };
    let whole = bytes
        .split_first_chunk()
        .filter(|(sum, rest)| u64::from_le_bytes(**sum) == xxh3_64(rest));
    let (_, record) = whole.ok_or_else(|| io::Error::other("checksum mismatch"))?;
    let kept = Configuration::from_record(&bytes.slice_ref(record));
    Ok(Some(Arc::new(kept.map_err(io::Error::other)?)))
}

fn write(dir: &Path, configuration: &Configuration) -> io::Result<()> {
    let record = configuration.to_record();
    replace_file(
        &dir.join(FILE),
        &[&xxh3_64(&record).to_le_bytes(), &record[..]].concat(),
    )
}

/// Whether the store has no rows, acceptor states (slots) or log entries.
pub(crate) fn holds_nothing(store: &dyn Store) -> io::Result<bool> {
    let mut is_empty = true;
    for family in [Family::Data, Family::Slot, Family::Log] {
        let scanned = store.scan_each(family, &[], None, &mut |_, _| {
            is_empty = false;
            ControlFlow::Break(())
        });
        scanned.map_err(io::Error::other)?;
    }
    Ok(is_empty)
}

/// What a node that starts with this store and topology must wait for.
pub(crate) fn awaited(settings: &Settings, names: &Names, store: &dyn Store) -> Awaited {
    if names.version() > 0 || !holds_nothing(store).unwrap_or(false) {
        return Awaited::Nothing;
    }
    if matches!(settings.join, Join::Url(_)) {
        let advice = "add it with `hansa topology apply`".to_owned();
        return Awaited::Configuration { advice };
    }
    let members_file = settings.members_file.as_ref();
    if let Some(advice) = members_file.and_then(|it| members::obstacle(it, &settings.topology)) {
        return Awaited::Configuration { advice };
    }
    // The store of a cluster without rows has the first configuration. Its node must not wait for all peers at each restart.
    match store.get(Family::Meta, layout::CONFIGURATION) {
        Ok(Some(_)) => Awaited::Nothing,
        _ => Awaited::Peers {
            is_on_network: settings.has_remote_peers(),
        },
    }
}

/// Makes the next startup of a stopped node use a new store and `configuration`, which assigns different numeric IDs to the regions, nodes
/// or keyspaces than the node's topology file. If the node has already stored data under the file's IDs, returns `false` and changes
/// nothing.
pub(crate) fn begin_anew(
    dir: &Path,
    store: &dyn Store,
    configuration: &Configuration,
) -> io::Result<bool> {
    Ok(holds_nothing(store)? && start_next_with(dir, configuration)?)
}

/// Like [`begin_anew`], for a store that was created after a disk loss and has served outside the cluster. The next startup moves the store
/// to a quarantine directory, whatever it holds. Returns `false` and changes nothing if the store has an applied configuration. It then
/// belongs to the cluster, and the status on which the caller relied was out of date.
pub(crate) fn abandon_store(
    dir: &Path,
    store: &dyn Store,
    configuration: &Configuration,
) -> io::Result<bool> {
    let stored = store.get(Family::Meta, layout::CONFIGURATION);
    if let Some(record) = stored.map_err(io::Error::other)? {
        let stored = Configuration::from_record(&record).map_err(io::Error::other)?;
        if stored.is_applied() {
            return Ok(false);
        }
    }
    // Remove the copies first. After a crash between the two steps, the next handshake repeats both.
    remove_copies(dir)?;
    start_next_with(dir, configuration)
}

/// Removes the files that copy settings from the store. A node replaces such a copy only with a higher version, so the copy from a separate
/// cluster could outrank the cluster's own settings.
fn remove_copies(dir: &Path) -> io::Result<()> {
    for name in [SECRETS_FILE, RULES_FILE, LEVELS_FILE] {
        match fs::remove_file(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    sync_names(dir)
}

/// Makes the next startup use a new store and `configuration`. Returns `false` if the directory has no identity file.
fn start_next_with(dir: &Path, configuration: &Configuration) -> io::Result<bool> {
    // Write the `identity` file before the configuration, so that after a crash between the two writes, the node can still start with its
    // topology file.
    if !start_next_with_new_store(dir)? {
        return Ok(false);
    }
    write(dir, configuration)?;
    Ok(true)
}

/// Makes the next startup use a new store, with any topology. Returns `false` if the directory has no identity file.
fn start_next_with_new_store(dir: &Path) -> io::Result<bool> {
    let path = dir.join("identity");
    let Some(identity) = Identity::read(&path).map_err(io::Error::other)? else {
        return Ok(false);
    };
    let unused = Identity {
        layout: Vec::new(),
        ..identity.for_new_store()
    };
    unused.write(&path).map_err(io::Error::other)?;
    Ok(true)
}

/// Makes the next startup of a stopped node give `count` keyspaces the earlier defaults. If that changes their replicas, the store moves
/// to a quarantine directory. Returns whether that store has data.
pub(crate) fn adopt_earlier_defaults(
    dir: &Path,
    store: &dyn Store,
    count: usize,
    changes_replicas: bool,
) -> io::Result<bool> {
    if changes_replicas {
        remove_copies(dir)?;
        start_next_with_new_store(dir)?;
    }
    earlier_defaults::record(dir, count)?;
    Ok(changes_replicas && !holds_nothing(store)?)
}

/// Applies each new configuration to a running node. No other task updates `LiveNames`, the shared handle to the node's current topology.
pub(crate) struct ConfigurationFollower {
    pub(crate) settings: Settings,
    /// The contents of the node's topology file.
    pub(crate) file: TopologySpec,
    pub(crate) me: NodeId,
    pub(crate) driver: DriverHandle,
    pub(crate) service: Arc<Service>,
    pub(crate) greeting: Arc<Greeting>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) keys: Option<Arc<Keyring>>,
    /// The last configuration version that was seen, and the version of the copy in the data directory.
    pub(crate) versions: (u64, u64),
}

impl ConfigurationFollower {
    /// Applies the configuration from the store, which may be newer than the copy in the data directory, and then applies each new
    /// configuration until the driver, the thread that runs the core, ends.
    pub(crate) async fn start(mut self, names: &Arc<Names>, runtime: &tokio::runtime::Handle) {
        self.report_drift(names);
        if let Some(kept) = names.configuration() {
            self.record_members(names).await;
            self.service.follow(Arc::clone(kept)).await;
        }
        self.catch_up().await;
        for warning in self.service.weak_default_warnings() {
            tracing::warn!("{warning}");
        }
        drop(runtime.spawn(async move {
            while self.driver.next_status().await {
                self.catch_up().await;
            }
        }));
    }

    /// Applies the newest configuration that the core knows.
    async fn catch_up(&mut self) {
        let newest = self.driver.status().configuration.clone();
        self.apply(newest).await;
    }

    async fn apply(&mut self, newest: Option<Arc<Configuration>>) {
        let (seen, kept) = self.versions;
        let Some(newest) = newest.filter(|it| it.version > kept) else {
            return;
        };
        if !newest.is_applied() {
            self.versions = (newest.version, newest.version);
            return self.service.follow(newest).await;
        }
        let is_news = newest.version > seen;
        self.versions.0 = newest.version;
        let names = names_of(&newest, &self.settings);
        // If the configuration gives this node's name to a different node, do not save the copy. The next startup would look up its ID
        // by that name, and use this store as the other node's store.
        let is_another = names
            .as_ref()
            .is_ok_and(|it| it.node(&self.settings.node) != Some(self.me));
        let kept = if is_another {
            Ok(())
        } else {
            self.save(&newest).await
        };
        match kept {
            Ok(()) => self.versions.1 = newest.version,
            Err(error) if is_news => {
                tracing::warn!(%error, "cannot save the local copy of the cluster configuration; retrying")
            }
            Err(_) => {}
        }
        if is_news {
            match names {
                Ok(names) => {
                    self.record_members(&names).await;
                    self.apply_topology(&names);
                    self.service.follow(newest).await;
                }
                Err(error) => {
                    tracing::error!(%error, "this node cannot apply the latest cluster configuration")
                }
            }
        }
    }

    /// Creates encryption keys for new keyspaces, and writes the copy of the configuration to the data directory.
    async fn save(&self, newest: &Arc<Configuration>) -> io::Result<()> {
        let (dir, keys, newest) = (
            self.settings.data_dir.clone(),
            self.keys.clone(),
            Arc::clone(newest),
        );
        let save = move || {
            let covered: Result<(), StoreError> =
                keys.map_or(Ok(()), |it| it.cover(newest.topology.unpurged_keyspaces()));
            covered.map_err(io::Error::other)?;
            write(&dir, &newest)
        };
        tokio::task::spawn_blocking(save).await?
    }

    /// Records the nodes that the topology file lacks (`members.rs`).
    async fn record_members(&self, names: &Arc<Names>) {
        let Some(path) = &self.settings.members_file else {
            return;
        };
        let (at, file, names) = (path.clone(), self.file.topology.clone(), Arc::clone(names));
        let record = move || members::record(&at, &file, &names.decided().topology);
        let recorded = tokio::task::spawn_blocking(record).await;
        if let Err(error) = recorded.unwrap_or_else(|it| Err(it.into())) {
            tracing::warn!(file = %path.display(), %error, "cannot record the nodes that the topology file lacks; update the topology \
                file, or set `members_file` to a writable path outside the data disk");
        }
    }

    /// Updates the metrics for a new topology, selects the stored format (the on-disk and protocol version) that all of its nodes read, and
    /// then publishes the topology.
    fn apply_topology(&self, names: &Arc<Names>) {
        self.report_drift(names);
        self.greeting.negotiate_format(names);
        self.service.publish_topology(names);
        if !names.takes_part(self.me) {
            tracing::warn!(
                "this node was removed from the cluster; to add it again, start it with an empty data directory"
            );
        }
    }

    /// Reports how the node's topology file differs from the configuration.
    fn report_drift(&self, names: &Arc<Names>) {
        if names.version() == 0 {
            // Version 0 means that the node runs on its topology file, so there is no difference to report.
            return;
        }
        let running = names.described();
        let drift = match self.settings.is_fetched {
            true => 0,
            false => running.drift_of(&running.as_in(&self.file)).len(),
        };
        self.metrics.goes_by(names, drift);
        tracing::info!(
            epoch = names.epoch(),
            version = names.version(),
            drift,
            stage = names.under_way().map(|it| it.stage.name()),
            "using the cluster configuration, which takes precedence over the topology file"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    #[test]
    fn startup_uses_an_intact_saved_configuration_and_keeps_the_local_residency_settings() {
        let dir = tempfile::tempdir().unwrap();
        let topology = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE)
            .unwrap()
            .topology;
        let (node, first) = (
            topology.regions[0].nodes[0].name.clone(),
            topology.keyspaces[0].name.clone(),
        );
        let mut settings = Settings::new(&node, dir.path().to_owned(), topology).unwrap();
        let added = ["keyspaces.added.type=set".to_owned()];
        let next = settings
            .names()
            .unwrap()
            .described()
            .with_values(&added)
            .unwrap();
        let configuration = Configuration {
            version: 3,
            description: next.to_text().unwrap().into(),
            ..Configuration::of_files(Arc::clone(next.names().unwrap().topology()))
        };
        write(dir.path(), &configuration).unwrap();
        settings.protections.entry(first).or_default().restricted = true;
        let names = initial_names(&settings).unwrap();
        assert!(names.keyspace("added").is_some() && names.keyspaces()[0].restricted);
        assert_eq!(names.version(), 3);
        let path = dir.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        for at in [0, 8, whole.len() - 1] {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for damaged in [&changed, &whole[..at]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(initial_names(&settings).unwrap().version(), 0);
            }
        }
    }
}
