//! Migrates a data directory whose stored format is older than [`OLDEST`].
//!
//! This version reads the records of all formats, but cannot work with a peer that writes an older format. The operator therefore stops
//! all nodes, and each node migrates at its next startup, without needing any peer:
//!
//! 1. The server checks that no older peer is running (`peers/migration.rs`). The directory is unchanged up to here.
//! 2. The engine converts its files if they have the old layout (`store/lsm/migration.rs`).
//! 3. The store's agreed format becomes [`OLDEST`]. From there, the cluster switches as after a rolling upgrade (`greeting.rs`).
//! 4. The file `DATA/migrated` is created.
//!
//! A startup after a crash repeats the steps. A store of format 1 has no record of its format, and neither has a new store. The file
//! distinguishes them, so every new store gets it too.

use std::fs::File;
use std::path::Path;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Write};

use super::{OpenError, io_error};
use crate::format::OLDEST;
use crate::identity::was_waiting;
use crate::provider::Provider;
use crate::store::directory::sync_names;
use crate::store::keyring::Keyring;
use crate::store::{self, Store};

const MARKER: &str = "migrated";

/// Whether a node has been a member of a cluster with this directory, and only under earlier releases.
fn is_from_earlier_release(dir: &Path) -> bool {
    dir.join("identity").exists() && !was_waiting(dir) && !dir.join(MARKER).exists()
}

/// Whether opening the directory may migrate it. Changes nothing. A store whose format cannot be read without opening it counts as old.
pub(crate) fn may_be_due(dir: &Path, provider: Option<&Provider>) -> bool {
    is_from_earlier_release(dir) && {
        let keys = provider.and_then(|it| Keyring::open(dir, it, []).ok());
        store::salvage::peek_agreed_format(&dir.join("store"), keys.as_deref())
            .is_none_or(|it| it < OLDEST.into())
    }
}

/// Completes the migration of a store that has passed the checks at startup.
pub(super) fn finish(dir: &Path, store: &dyn Store) -> Result<(), OpenError> {
    if is_from_earlier_release(dir) && store::agreed_format(store)? < OLDEST.into() {
        store.apply_in_reserve(&[Write {
            family: Family::Meta,
            key: layout::FORMAT.into(),
            value: Some(u64::from(OLDEST).to_record()),
        }])?;
        store.sync()?;
        tracing::info!(
            format = OLDEST,
            "migrated the store to a newer stored format"
        );
    }
    if dir.join(MARKER).exists() {
        return Ok(());
    }
    mark_migrated(dir)
}

/// Durably records that the directory's store needs no migration.
pub(super) fn mark_migrated(dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(MARKER);
    let created = File::create(&path).and_then(|_| sync_names(dir));
    created.map_err(io_error("creating", &path))
}
