//! Opens a node's data directory, and checks it for damage and lost data before the node serves anything.
//!
//! A node that has lost its earlier votes must not vote, and a node that has lost its log entries must not reuse their
//! IDs. Those IDs include the node's *incarnation*, a random number. This module detects the losses that are visible
//! locally, and gives a replacement store a new incarnation. The core detects other losses with the help of peers, and
//! recovers the data (`docs/internals/membership.md`).
//!
//! The *store sequence* is a counter in the store that increases as the node writes. The *sequence file* holds a copy of it, so a store
//! whose counter is lower than that copy has lost its newest writes. A region is *evicted* when an operator decides to collect tombstones
//! without it, which makes the stores of its nodes *outdated*. A node *heals* itself by replacing damaged tables with data from its
//! peers.
//!
//! # The data directory
//!
//! ```text
//! DATA/LOCK                   held while the node runs
//! DATA/identity               the cluster and node that own the directory (identity.rs)
//! DATA/waiting                exists while the node waits to join, and allows another topology file (identity.rs)
//! DATA/sequence               a copy of the store sequence, which reveals a truncated store (store/sequence.rs)
//! DATA/store/                 the store (store.rs)
//! DATA/quarantine-START/      a damaged or truncated store, set aside by the startup with number START
//! DATA/damaged-START/         damaged files that the startup with number START replaced (open/heal.rs)
//! DATA/healing                exists while those files are being replaced
//! DATA/unmerged               the bytes written since the last full compaction (maintenance.rs)
//! DATA/scrub                  the progress of the background verification (scrub.rs)
//! DATA/suspect                makes the next startup verify every record (open/check.rs)
//! DATA/fetched-topology.toml  the first topology of a node that joined by URL (configuration.rs)
//! DATA/site.toml              the first topology of an edge site (settings/site.rs)
//! DATA/default-levels         the default consistency levels that operators chose (defaults.rs)
//! DATA/earlier-defaults       the number of keyspaces that have the defaults of an earlier release (earlier_defaults.rs)
//! DATA/migrated               shows that the store needs no migration from an old stored format (open/migration.rs)
//! DATA/configuration          a copy of the cluster's configuration (configuration.rs)
//! DATA/expiring               the keyspaces whose time to live cannot be removed (open/expiring.rs)
//! DATA/access                 the access rules (access.rs)
//! DATA/audit/                 the audit log (audit.rs)
//! DATA/keys                   the wrapped data keys of an encrypted store (store/keyring.rs)
//! DATA/renewal                after an eviction: the initial state of the next store (open/renewal.rs)
//! DATA/outdated-NUMBER/       the store from before an eviction, whose rows are merged back in (late.rs)
//! ```
//!
//! # Outcomes
//!
//! | State of the directory | Outcome |
//! | --- | --- |
//! | Empty | A first startup. The peers report whether the node has run before. |
//! | A store of an old stored format | The node migrates it. |
//! | A `renewal` file | The region was evicted. The node starts as after a loss, but keeps the state in that file. No data was lost. |
//! | An identity without a store | Data was lost. The node takes a new incarnation and refills an empty store from its peers. It does not vote meanwhile. |
//! | A store that lacks only the batch that was being synced, whose copy is in the sequence file | The node applies the copy, and starts normally. |
//! | Damaged tables | The node heals itself if its peers have the data, or with `rebuild`. Only a server does this, not [`open`]. |
//! | A damaged record among those that startup verifies, a store that does not open, or a store behind its sequence file | An error that names the fix. With `rebuild`, the store is quarantined and the node starts as after a loss. |
//! | A store without an identity | An error. With `rebuild`, the node starts as after a loss. |
//! | Another node's directory, another engine or a newer format | Always an error |
//! | Encrypted records without their key | Always an error |
//! | An unavailable key provider | The node waits for the provider. |
//! | A path or record that the operating system does not let the node read | Always an error |
//!
//! `new_store` creates every new store, and a store that replaces another always has a new incarnation. The identity file records a data
//! loss until the node has recovered and may vote again, so a restart does not hide the loss.
//!
//! Read this file first, then `open/check.rs` for the records that startup verifies, `open/heal.rs` for damaged tables,
//! `open/renewal.rs` for the restart after an eviction, `open/migration.rs` for old stores, and `open/key_provider.rs` for the wait
//! for the key provider.

pub(crate) mod check;
mod expiring;
pub(crate) mod heal;
mod key_provider;
pub(crate) mod migration;
pub(crate) mod renewal;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hansa_consistency::key::NodeId;
use hansa_consistency::replica::{self, Config, Opened, Replica, Retention};

use self::check::{Check, clear_suspect, is_suspect, try_mark_suspect};
use self::heal::{Healing, Intent, Prepared};
use self::key_provider::retry_during_outage;
use self::renewal::{Renewal, old_stores};
use crate::earlier_defaults;
use crate::identity::{Identity, IdentityError, clear_waiting};
use crate::mutant::{DiskMutant, DiskRules, core_rules};
use crate::permissions::restrict_data_dir;
use crate::provider::Provider;
use crate::settings::{Names, Protections};
use crate::store::directory::{FileLock, has_failed, make_durable, sync_names};
use crate::store::keyring::{self, Keyring, Rotation};
use crate::store::overlay::{Overlay, Pending};
use crate::store::sequence::{SequenceError, SequenceFile};
use crate::store::verify::{Unverified, Verification};
use crate::store::{self, Engine, Options, Store, StoreError};

/// The parameters for opening a node.
#[derive(Clone, Copy)]
pub struct Plan<'a> {
    /// The data directory. It is created if it does not exist.
    pub dir: &'a Path,
    /// The storage engine.
    pub engine: Engine,
    /// The engine's options.
    pub options: Options,
    /// The cluster's topology and names.
    pub names: &'a Names,
    /// This node's ID.
    pub node: NodeId,
    /// Whether to quarantine a damaged or truncated store and start with an empty store.
    pub rebuild: bool,
    /// The retention limits of the logs.
    pub retention: Retention,
}

/// An opened node whose data directory has been checked. The directory is locked until this is dropped.
pub struct Node {
    /// The replica, which has not yet received its startup event.
    pub replica: Replica,
    /// The replica's configuration.
    pub config: Config,
    /// The values from the identity file that the replica was opened with: the incarnation, the startup number and whether data was lost.
    pub opened: Opened,
    /// The store. All of its contents are durable.
    pub store: Arc<dyn Store>,
    /// The sequence file. Its copy of the store sequence has been checked not to exceed the store's own counter.
    pub sequence: SequenceFile,
    /// The node's identity.
    pub identity: Identity,
    /// The path of the identity file.
    pub identity_path: PathBuf,
    /// The lock that keeps other processes out of the directory.
    pub(crate) lock: FileLock,
    /// The data keys, if the store is encrypted.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// Whether startup has verified every record, or has created the store.
    pub(crate) is_verified: bool,
}

/// The reason why a node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory belongs to another node, or its identity file is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Another process is using the directory.
    #[error("the data directory {} is in use by another process; stop that process, or give this node its own data directory", dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data is damaged or incomplete.
    #[error("the data in {} is damaged or incomplete: {what}. The node did not start because it may have lost \
             acknowledged writes or votes. If it has the only replica of a keyspace, first save its readable rows with \
             `hansa salvage`. Then run `hansa serve --rebuild` once: it moves what is damaged to {}/damaged-* or \
             quarantine-*, and copies the data from the node's peers", dir.display(), dir.display())]
    Damaged {
        /// The data directory.
        dir: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The store cannot be opened, and a rebuild would not help.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The sequence file cannot be read, and a rebuild would not help.
    #[error(transparent)]
    Sequence(#[from] SequenceError),
    /// The node cannot determine whether a path exists. This must not be treated as data loss.
    #[error("cannot check whether {} exists: {source}. The node did not start, and nothing was changed. To fix this, give \
             the node's user access to the path (check the owner and mode of every parent directory) or repair the \
             disk, then start the node again", path.display())]
    Unseen {
        /// The path.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The operating system does not let the node read the data. This does not indicate damage.
    #[error("cannot read the data in {}: {source}. The node did not start, and nothing was changed. To fix this, give the \
             node's user access to every file in the directory, raise the open file and memory limits, or free disk \
             space, then start the node again", dir.display())]
    Unread {
        /// The data directory.
        dir: PathBuf,
        /// The store's error.
        source: StoreError,
    },
    /// A stop was requested before the node was open.
    #[error("the node was stopped while it was verifying its data; nothing was changed")]
    Stopped,
    /// The topology does not list the node.
    #[error(transparent)]
    Topology(replica::OpenError),
    /// A file operation failed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path of the operation.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

/// Whether a path exists. Fails if that cannot be determined.
fn exists(path: &Path) -> Result<bool, OpenError> {
    path.try_exists().map_err(|source| OpenError::Unseen {
        path: path.to_owned(),
        source,
    })
}

/// Checks the data directory, and opens the replica on it. The identity file gets a new startup number, which is made durable before the
/// store is opened. The call blocks while it reads the whole store. Once `stop` is set, it soon returns [`OpenError::Stopped`], but it
/// cannot interrupt the engine's own recovery.
///
/// # Errors
/// See [`OpenError`]. After an error, the only changes to the directory are its mode, the new startup number, and the engine's recovery and
/// migration of its files.
pub fn open(plan: Plan<'_>, stop: &AtomicBool) -> Result<Node, OpenError> {
    open_with(plan, None, Verification::Full, &Healing::Never, stop)
}

/// Like [`open`], but verifies only as much as `verification` requires, heals damaged tables, and encrypts the store if there is a key
/// provider. Waits while the provider is unavailable.
pub(crate) fn open_with(
    plan: Plan<'_>,
    provider: Option<&Provider>,
    verification: Verification,
    healing: &Healing,
    stop: &AtomicBool,
) -> Result<Node, OpenError> {
    make_durable(plan.dir).map_err(io_error("creating the data directory", plan.dir))?;
    let lock = lock(plan.dir)?;
    let mut identity = identify(plan)?;
    if let Err(error) = restrict_data_dir(plan.dir) {
        tracing::warn!(%error, "cannot restrict the data directory to its owner, so other users may be able to read it");
    }
    earlier_defaults::record(plan.dir, earlier_defaults::count(plan.dir))
        .map_err(io_error("writing the file `earlier-defaults` in", plan.dir))?;
    let keyspaces: Vec<_> = plan.names.topology().unpurged_keyspaces().collect();
    let keys = provider
        .map(|it| retry_during_outage(stop, || Keyring::open(plan.dir, it, keyspaces.clone())));
    let keys = keys.transpose()?;
    let is_home = plan.names.is_home(plan.names.region_of(plan.node));
    if let Some(keys) = keys.as_ref().filter(|it| is_home && it.overview().plain) {
        tracing::warn!(
            "this region holds data subject keys, which require encryption at rest; turning encryption back on"
        );
        retry_during_outage(stop, || keys.rotate(Rotation::All))?;
    }
    let path = plan.identity_path();
    identity.begin_start(&path)?;
    let OpenedStore {
        store,
        sequence,
        replica,
        is_verified,
    } = as_found(
        plan,
        keys.as_ref(),
        verification,
        healing,
        &mut identity,
        stop,
    )?;
    take_keyspaces(plan, &replica, &mut identity)?;
    expiring::check_and_record(plan)?;
    clear_waiting(plan.dir).map_err(io_error("removing the file `waiting` from", plan.dir))?;
    Ok(Node {
        replica,
        config: plan.config(),
        opened: opened(&identity),
        store,
        sequence,
        identity,
        identity_path: path,
        lock,
        keys,
        is_verified,
    })
}

/// Records in the identity file the keyspaces that were appended to the topology. Fails if the stored cluster configuration assigns
/// their numbers to other keyspaces.
fn take_keyspaces(
    plan: Plan<'_>,
    replica: &Replica,
    identity: &mut Identity,
) -> Result<(), OpenError> {
    let layout = plan.names.layout();
    if identity.layout == layout {
        return Ok(());
    }
    let known = [replica.configuration(), replica.accepted_configuration()];
    let known = known.into_iter().flatten().find(|it| it.is_applied());
    let known = known.filter(|_| plan.names.version() == 0);
    let known = known.and_then(|it| Names::configured(it, &Protections::new()).ok());
    if known.is_some_and(|it| !it.layout().starts_with(layout)) {
        tracing::error!(
            "this cluster's topology is managed with `hansa topology apply`; use that command to add keyspaces instead of \
             editing the topology file"
        );
        let dir = plan.dir.to_owned();
        return Err(IdentityError::TopologyChanged { dir }.into());
    }
    identity.take_layout(plan.dir, layout)?;
    Ok(identity.write(&plan.identity_path())?)
}

/// Opens the existing store, or creates a new store.
fn as_found(
    plan: Plan<'_>,
    keys: Keys<'_>,
    verification: Verification,
    healing: &Healing,
    identity: &mut Identity,
    stop: &AtomicBool,
) -> Result<OpenedStore, OpenError> {
    let mut found = look(plan, keys, verification, healing, identity, stop);
    if matches!(
        (&found, healing),
        (
            Err(StoreProblem::Damaged(_)),
            Healing::IfHarmless | Healing::Approved(_)
        )
    ) && !plan.rebuild
    {
        found = look(
            plan,
            keys,
            Verification::Full,
            &Healing::Necessary,
            identity,
            stop,
        );
    }
    // Check for a stop request even if there was no store to verify, because the following steps change the directory.
    if stop.load(Ordering::Relaxed) {
        return Err(OpenError::Stopped);
    }
    let mut aside = None;
    let renewal = match found {
        Ok(found) => {
            tend_keys(plan, keys, found.is_verified)?;
            migration::finish(plan.dir, &*found.store)?;
            return Ok(found);
        }
        Err(StoreProblem::Refused(error)) => return Err(error),
        Err(StoreProblem::Damaged(what)) if !plan.rebuild => {
            let dir = plan.dir.to_owned();
            return Err(OpenError::Damaged { dir, what });
        }
        // The store of this incarnation was never completely created, so no write was acknowledged and nothing is lost.
        Err(StoreProblem::Missing) if !identity.prepared => {
            return new_store(plan, keys, identity, None, None);
        }
        Err(StoreProblem::Missing) => {
            tracing::warn!(
                "the store is missing, so this node has lost its data; copying the data from its peers"
            );
            None
        }
        Err(StoreProblem::Damaged(what)) => {
            tracing::warn!(
                what,
                "the store is damaged; moving it to a quarantine directory and copying the data from this node's peers"
            );
            None
        }
        Err(StoreProblem::Condemned(place)) => {
            tracing::warn!(
                "the store's metadata is damaged; moving the store aside and copying the data from this node's peers"
            );
            aside = Some(place);
            None
        }
        Err(StoreProblem::Outdated(renewal)) => {
            tracing::warn!(
                "this region was evicted while it was unreachable; moving the old store aside and copying the data from \
                 this node's peers"
            );
            Some(renewal)
        }
    };
    *identity = after_loss(identity.clone());
    new_store(plan, keys, identity, renewal.as_ref(), aside)
}

/// Creates the missing data keys, which encrypt the store's records. If every record was read, also discards the keys that no record
/// uses.
fn tend_keys(plan: Plan<'_>, keys: Keys<'_>, is_verified: bool) -> Result<(), OpenError> {
    // Keep all keys while an old store has rows to merge (`late.rs`), because startup has not read its records, which still need their
    // keys.
    let is_all = is_verified
        && old_stores(plan.dir)
            .map_err(io_error("listing the directory", plan.dir))?
            .is_empty();
    let Some(keys) = keys else {
        // Remove a key file that is left from before encryption was turned off. Otherwise, configuring a provider later would
        // not turn encryption on again.
        let left = plan.dir.join(keyring::FILE);
        if is_all && keyring::is_key_file(&left) {
            fs::remove_file(&left).map_err(io_error("removing", &left))?;
        }
        return Ok(());
    };
    if is_all {
        keys.drop_unused()?;
    }
    Ok(keys.complete(true)?)
}

impl Plan<'_> {
    fn identity_path(&self) -> PathBuf {
        self.dir.join("identity")
    }

    fn sequence_path(&self) -> PathBuf {
        self.dir.join("sequence")
    }

    fn store_path(&self) -> PathBuf {
        self.dir.join("store")
    }

    fn config(&self) -> Config {
        Config {
            node: self.node,
            topology: Arc::clone(
                self.names
                    .configuration()
                    .map_or(self.names.topology(), |it| it.opening_topology(self.node)),
            ),
            rules: core_rules(),
            retention: self.retention,
        }
    }
}

fn opened(identity: &Identity) -> Opened {
    Opened {
        incarnation: identity.incarnation,
        start: identity.start,
        lost: identity.lost,
    }
}

pub(crate) fn lock(dir: &Path) -> Result<FileLock, OpenError> {
    let path = dir.join("LOCK");
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(io_error("opening the lock file", &path))?;
    match FileLock::acquire(file) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse {
            dir: dir.to_owned(),
        }),
        Err(TryLockError::Error(source)) => Err(io_error("locking", &path)(source)),
    }
}

/// Reads the directory's identity, or creates a new identity.
fn identify(plan: Plan<'_>) -> Result<Identity, OpenError> {
    let cluster_id = plan.names.cluster_id();
    let node = plan.names.node_name(plan.node);
    let read = match Identity::read(&plan.identity_path()) {
        // With `rebuild`, treat a damaged identity file as missing. The node gets a new incarnation, so it does not need the old contents.
        Err(IdentityError::Damaged { .. }) if plan.rebuild => None,
        read => read?,
    };
    let layout = plan.names.layout();
    if let Some(identity) = read {
        identity.check(plan.dir, cluster_id, node)?;
        let mut adopted = identity.clone();
        adopted.take_layout(plan.dir, layout)?;
        // `take_keyspaces` checks and records appended keyspaces later.
        let is_extended = layout.starts_with(&identity.layout);
        return Ok(if is_extended { identity } else { adopted });
    }
    let first = Identity::first(cluster_id, node, layout);
    let used = exists(&plan.store_path())? || exists(&plan.sequence_path())?;
    match (used, plan.rebuild) {
        (false, _) => Ok(first),
        (true, true) => Ok(after_loss(first)),
        (true, false) => Err(OpenError::Damaged {
            dir: plan.dir.to_owned(),
            what: "a store exists, but there is no identity file".to_owned(),
        }),
    }
}

/// The identity after a data loss, which has a new incarnation.
fn after_loss(identity: Identity) -> Identity {
    Identity {
        lost: true,
        ..identity.for_new_store()
    }
}

/// The reason why the existing store cannot be used.
enum StoreProblem {
    Missing,
    Outdated(Renewal),
    Damaged(String),
    /// The store will be rebuilt from the node's peers. The old store moves to this directory.
    Condemned(PathBuf),
    Refused(OpenError),
}

impl<E: Into<OpenError>> From<E> for StoreProblem {
    fn from(error: E) -> StoreProblem {
        StoreProblem::Refused(error.into())
    }
}

type Keys<'a> = Option<&'a Arc<Keyring>>;

struct OpenedStore {
    store: Arc<dyn Store>,
    sequence: SequenceFile,
    replica: Replica,
    /// Whether every record was read.
    is_verified: bool,
}

/// Checks that the data directory has a store that the node may use.
fn check_present(plan: Plan<'_>, identity: &Identity) -> Result<(), StoreProblem> {
    if let Some(renewal) = Renewal::awaiting(plan)? {
        return Err(StoreProblem::Outdated(renewal));
    }
    if !identity.prepared {
        return Err(StoreProblem::Missing);
    }
    let exists = exists(&plan.store_path().join("current"))?;
    if exists && plan.engine == Engine::Memory {
        return Err(StoreError::WrongEngine {
            dir: plan.store_path(),
            found: "on disk".to_owned(),
            wanted: plan.engine,
        }
        .into());
    }
    if !exists {
        return Err(StoreProblem::Missing);
    }
    Ok(())
}

/// Opens the sequence file, restores the batches that the store lacks from it, and makes the store durable.
fn redo_from_sequence_file(
    plan: Plan<'_>,
    store: &dyn Store,
) -> Result<SequenceFile, StoreProblem> {
    let sequence = SequenceFile::open(&plan.sequence_path()).map_err(|error| match error {
        SequenceError::Missing | SequenceError::Damaged => StoreProblem::Damaged(error.to_string()),
        error => error.into(),
    })?;
    // These must be the first writes, because the store accepts a copy only as its next batch.
    if !DiskRules::of_process().broken(DiskMutant::CopyNotRedone) {
        for record in sequence.records_to_redo()? {
            if store.redo(&record).map_err(|error| unusable(plan, error))? {
                tracing::info!("restored the store's last batch from the sequence file");
            }
        }
    }
    // Sync the store, because data that the engine recovered after the process was killed may be only in the page cache.
    store.sync()?;
    Ok(sequence)
}

/// Opens and checks an existing store.
fn look(
    plan: Plan<'_>,
    keys: Keys<'_>,
    verification: Verification,
    healing: &Healing,
    identity: &Identity,
    stop: &AtomicBool,
) -> Result<OpenedStore, StoreProblem> {
    check_present(plan, identity)?;
    // Check for a failed write first, because opening the store clears its failure marker.
    if has_failed(&plan.store_path()) {
        try_mark_suspect(plan.dir);
    }
    let rules = DiskRules::of_process();
    let verification = if plan.rebuild {
        Verification::Full
    } else {
        verification
    };
    let is_thorough = verification == Verification::Full || is_suspect(plan.dir);
    let prepared = match rules.broken(DiskMutant::VerifySkipped) {
        true => Prepared::Intact,
        false => heal::prepare(plan, healing, identity.start, is_thorough, stop)?,
    };
    let store = open_store(plan, keys).map_err(|error| unusable(plan, error))?;
    let mut sequence = redo_from_sequence_file(plan, &*store)?;
    if let Prepared::Replaced(intent) = &prepared {
        heal::finish(
            plan,
            keys,
            &*store,
            intent,
            matches!(healing, Healing::Approved(_)),
        )?;
    }
    let check = Check {
        dir: plan.dir,
        store: &*store,
        keys: keys.map(|it| &**it),
        verification,
        has_damaged_tables: matches!(prepared, Prepared::Deferred),
    };
    let is_verified = !rules.broken(DiskMutant::VerifySkipped)
        && check.run(stop).map_err(|unverified| match unverified {
            Unverified::Failed(failed) => StoreProblem::Damaged(failed.to_string()),
            Unverified::Refused(error) => refused(plan, error).into(),
            Unverified::Stopped => OpenError::Stopped.into(),
        })?;
    let replica = open_replica(plan, identity, &*store)?;
    let short = replica.store_sequence() < sequence.current();
    if short && !rules.broken(DiskMutant::ShortStoreAccepted) {
        return Err(StoreProblem::Damaged(format!(
            "the store ends at sequence {}, but sequence {} was acknowledged",
            replica.store_sequence(),
            sequence.current()
        )));
    }
    sequence.reset_copies()?;
    Ok(OpenedStore {
        store,
        sequence,
        replica,
        is_verified,
    })
}

/// Classifies an error that keeps the store from being used.
fn unusable(plan: Plan<'_>, error: StoreError) -> StoreProblem {
    match error.condemns() {
        true => StoreProblem::Damaged(error.to_string()),
        false => refused(plan, error).into(),
    }
}

/// The error for a store that is not damaged but cannot be served.
fn refused(plan: Plan<'_>, error: StoreError) -> OpenError {
    match error {
        StoreError::Io { .. } if !error.is_no_key() => OpenError::Unread {
            dir: plan.dir.to_owned(),
            source: error,
        },
        error => OpenError::Store(error),
    }
}

fn open_store(plan: Plan<'_>, keys: Keys<'_>) -> Result<Arc<dyn Store>, StoreError> {
    store::open_with(plan.engine, &plan.store_path(), plan.options, keys)
}

fn open_replica(
    plan: Plan<'_>,
    identity: &Identity,
    store: &dyn Store,
) -> Result<Replica, StoreProblem> {
    let nothing = Pending::default();
    let overlay = Overlay::new(store, &nothing);
    let seed = rand::random();
    let replica = Replica::open(
        plan.config(),
        opened(identity),
        seed,
        crate::driver::now(),
        &overlay,
    );
    replica.map_err(|error| match (overlay.take_failure(), error) {
        (Some(error), _) => refused(plan, error).into(),
        (None, replica::OpenError::Damaged(damaged)) => StoreProblem::Damaged(damaged.to_string()),
        (None, error) => OpenError::Topology(error).into(),
    })
}

/// Creates a store for the identity's incarnation, and sets aside any existing store. Every new store is created here. It is empty,
/// except for the records that are carried over from an outdated store.
///
/// The identity is written first, with `prepared` set to `false`. After a crash at any point, the next startup comes here again and never
/// mistakes the new store for the old store.
fn new_store(
    plan: Plan<'_>,
    keys: Keys<'_>,
    identity: &mut Identity,
    renewal: Option<&Renewal>,
    aside: Option<PathBuf>,
) -> Result<OpenedStore, OpenError> {
    let path = plan.identity_path();
    identity.write(&path)?;
    Intent::remove(plan.dir)?;
    let aside = aside.or_else(|| renewal.map(|it| it.aside(plan)));
    put_aside(plan, &place_aside(plan, identity, aside)?)?;
    migration::mark_migrated(plan.dir)?;
    let sequence = SequenceFile::create(&plan.sequence_path(), 0)?;
    if let Some(keys) = keys {
        keys.complete(false)?;
    }
    let store = open_store(plan, keys)?;
    store.apply(renewal.map_or(&[], |it| &it.records))?;
    store.sync()?;
    let replica = open_replica(plan, identity, &*store).map_err(|look| match look {
        StoreProblem::Refused(error) => error,
        StoreProblem::Damaged(what) => OpenError::Damaged {
            dir: plan.dir.to_owned(),
            what,
        },
        StoreProblem::Missing | StoreProblem::Outdated(_) | StoreProblem::Condemned(_) => {
            OpenError::Damaged {
                dir: plan.dir.to_owned(),
                what: "the newly created store is missing".to_owned(),
            }
        }
    })?;
    identity.prepared = true;
    identity.write(&path)?;
    renewal.map_or(Ok(()), |it| it.finish(plan))?;
    clear_suspect(plan.dir);
    Ok(OpenedStore {
        store,
        sequence,
        replica,
        is_verified: true,
    })
}

/// Chooses the directory to which the current store moves: `wanted` if it is given, or else a quarantine directory. If `wanted` already
/// holds a store, an earlier startup has moved the old store there. The current store is then an unfinished new store or a restored copy,
/// and is quarantined.
fn place_aside(
    plan: Plan<'_>,
    identity: &Identity,
    wanted: Option<PathBuf>,
) -> Result<PathBuf, OpenError> {
    Ok(match wanted {
        Some(aside) if exists(&plan.store_path())? && !exists(&aside.join("store"))? => aside,
        _ => plan.dir.join(format!("quarantine-{}", identity.start)),
    })
}

/// Moves the store and its sequence file into `aside`. The store moves last, so its presence there shows that the move is complete.
fn put_aside(plan: Plan<'_>, aside: &Path) -> Result<(), OpenError> {
    for (name, path) in [
        ("sequence", plan.sequence_path()),
        ("store", plan.store_path()),
    ] {
        // The memory engine has no store on disk, and its sequence file alone is not worth keeping.
        if !exists(&path)? || plan.engine == Engine::Memory {
            continue;
        }
        fs::create_dir_all(aside).map_err(io_error("creating the directory", aside))?;
        fs::rename(&path, aside.join(name)).map_err(io_error("moving", &path))?;
        sync_names(aside).map_err(io_error("syncing", aside))?;
    }
    sync_names(plan.dir).map_err(io_error("syncing", plan.dir))
}

#[cfg(test)]
mod tests;
