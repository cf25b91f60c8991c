//! Decides which records the node verifies at startup.
//!
//! Startup normally reads only the column family `meta`, whose size does not depend on the number of rows. It holds the state that every
//! vote depends on: the store's write counter, an upper bound of the node's clock, the state of each replication log, and the cluster's
//! configuration.
//!
//! The other families grow with the data, and are safe to verify later. A vote on a row first reads the row's acceptor state, and every
//! read verifies a checksum. A damaged record therefore never leads to a vote or to a reply with wrong data. A background scan, the
//! *scrub* (`scrub.rs`), finds damage in records that no request reads.
//!
//! `reason_to_read_all` lists the cases in which startup reads every record. One case is the file `DATA/suspect`,
//! which records that the node has found damage or that its disk has failed. The file stays until a full verification
//! succeeds or the store is replaced, so a restart never hides known damage.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::codec::{DecodeError, Decoder, FORMAT};
use hansa_consistency::port::Family;

use crate::store::directory::sync_names;
use crate::store::keyring::{self, Keyring};
use crate::store::verify::{Unverified, Verification, verify, verify_ranges};
use crate::store::{Store, StoreError};

/// The name of the marker file in the data directory.
const SUSPECT: &str = "suspect";

/// A store with at most this many bytes of tables is always verified completely. That takes less time than the engine's
/// own recovery.
pub(super) const SMALL_STORE_BYTES: u64 = 16 << 20;

/// Makes the next startup in this data directory verify every record.
pub(crate) fn mark_suspect(dir: &Path) -> io::Result<()> {
    File::create(dir.join(SUSPECT))?;
    sync_names(dir)
}

/// Like [`mark_suspect`], but only logs a failure: the node must be able to report damage on a disk that rejects writes.
pub(super) fn try_mark_suspect(dir: &Path) {
    if let Err(error) = mark_suspect(dir) {
        tracing::warn!(%error, "cannot record that the store may be damaged; use `--verify full` at the next startup");
    }
}

/// Whether the marker exists.
pub(crate) fn is_suspect(dir: &Path) -> bool {
    dir.join(SUSPECT).exists()
}

/// Removes the marker. If that fails, the only cost is another full verification.
pub(super) fn clear_suspect(dir: &Path) {
    let _ = fs::remove_file(dir.join(SUSPECT));
}

/// The inputs of the check at startup.
pub(super) struct Check<'a> {
    pub(super) dir: &'a Path,
    pub(super) store: &'a dyn Store,
    pub(super) keys: Option<&'a Keyring>,
    pub(super) verification: Verification,
    /// Whether the store has damaged tables that the node will replace later (`open/heal.rs`). The full verification is then skipped,
    /// because it would fail.
    pub(super) has_damaged_tables: bool,
}

impl Check<'_> {
    /// Verifies the store. Returns whether every record was read.
    pub(super) fn run(&self, stop: &AtomicBool) -> Result<bool, Unverified> {
        let reason = reason_to_read_all(self).filter(|_| !self.has_damaged_tables);
        let is_small = self.store.table_bytes() <= SMALL_STORE_BYTES;
        let is_full = reason.is_some() || (is_small && !self.has_damaged_tables);
        if let Some(reason) = reason {
            tracing::info!(reason, "verifying all records before serving");
        }
        let began = Instant::now();
        let verified = match is_full {
            true => verify(self.store, stop, &known_format),
            false => verify_ranges(self.store, &self.essential_ranges(), stop, &known_format),
        };
        if matches!(verified, Err(Unverified::Failed(_))) {
            try_mark_suspect(self.dir);
        }
        let records: u64 = verified?.records.iter().sum();
        if is_full {
            clear_suspect(self.dir);
        }
        let seconds = began.elapsed().as_secs_f64();
        tracing::debug!(records, is_full, seconds, "verified the store");
        Ok(is_full)
    }

    /// The key ranges that every startup verifies: the metadata, and, in an encrypted store, the keyspaces that have no encryption key.
    /// Such a keyspace is normally new and empty. If the `keys` file was replaced by an older copy, reading the keyspace fails, which
    /// keeps the node from creating a new key in place of the missing key.
    fn essential_ranges(&self) -> Vec<(Family, Vec<u8>)> {
        let mut ranges = vec![(Family::Meta, Vec::new())];
        let Some(keys) = self.keys else {
            return ranges;
        };
        let overview = keys.overview();
        if !overview.plain && !overview.keys.is_empty() {
            for keyspace in keys.uncovered_keyspaces() {
                ranges.push((Family::Data, keyspace.0.to_be_bytes().to_vec()));
            }
        }
        ranges
    }
}

/// Returns why startup has to read every record of a large store, if it has to.
fn reason_to_read_all(check: &Check<'_>) -> Option<&'static str> {
    // A data key may be discarded only after a full read has shown that no record uses the key.
    let has_old_keys = match check.keys.map(Keyring::overview) {
        Some(it) => !it.rewrite_due && it.keys.iter().any(|key| !key.is_current),
        None => keyring::is_key_file(&check.dir.join(keyring::FILE)),
    };
    if check.verification == Verification::Full {
        Some("requested with `verify` or `--rebuild`")
    } else if is_suspect(check.dir) {
        Some("the node has found damage, or its disk has failed")
    } else if has_old_keys {
        Some("old data keys are waiting to be discarded")
    } else {
        None
    }
}

/// Fails with `NewerFormat` if a later version of Hansa wrote the record. Without this check, the record would be reported as damaged
/// when it is decoded.
fn known_format(family: Family, value: &Bytes) -> Result<(), StoreError> {
    match Decoder::record(value) {
        Err(DecodeError::NewerFormat { found }) => Err(StoreError::NewerFormat {
            what: format!("the content of a record in column family {}", family.name()),
            found: found.into(),
            known: FORMAT.into(),
        }),
        // A malformed record is reported where it is decoded.
        _ => Ok(()),
    }
}
