//! The renewal file, which carries state from the outdated store of an evicted node to its replacement.
//!
//! A running node that learns of its region's eviction writes the state that must survive (`hansa_consistency::replica::outliving`) to
//! this file. The next startup creates a new store as after any data loss, and fills it with the state from the file.
//!
//! ```text
//! DATA/renewal                 written after the old store is closed; the initial state of the next store
//! DATA/outdated-NUMBER/        the old store; NUMBER identifies the eviction
//! DATA/outdated-NUMBER/late    the same file once the new store exists; rows remain to be merged back in
//! DATA/outdated-NUMBER/merged  the same file after those rows are merged (late.rs)
//! ```
//!
//! A region is *evicted* when an operator decides to collect tombstones without it. The stores of its nodes are then *outdated*, because
//! they may hold rows that the other regions have deleted. *Renewal* is the replacement of such a store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hansa_consistency::codec::{Decoded, Decoder, Encoder};
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::NodeId;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::replica::outliving;
use xxhash_rust::xxh3::xxh3_64;

use super::heal::report::DAMAGED;
use super::{OpenError, Plan, exists, io_error};
use crate::store::Store;
use crate::store::directory::{replace_file, sync_names};
use crate::store::overlay::{Overlay, Pending};

const FILE: &str = "renewal";

/// The contents of the renewal file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Renewal {
    /// The eviction that made the store outdated.
    pub(crate) eviction: Eviction,
    /// The initial records of the new store.
    pub(super) records: Vec<Write>,
}

impl Renewal {
    /// Writes the renewal file from a store that receives no further writes. The next startup then creates a new store.
    pub(crate) fn begin(
        dir: &Path,
        store: &dyn Store,
        node: NodeId,
        eviction: Eviction,
    ) -> Result<(), OpenError> {
        let nothing = Pending::default();
        let overlay = Overlay::new(store, &nothing);
        let records = outliving(&overlay, node, &eviction).map_err(|damaged| {
            let damaged = OpenError::Damaged {
                dir: dir.to_owned(),
                what: damaged.to_string(),
            };
            overlay.take_failure().map_or(damaged, OpenError::Store)
        })?;
        let mut out = Encoder::record();
        out.put(&eviction);
        for (key, record) in &records {
            out.bytes(key);
            out.bytes(record);
        }
        let mut content = out.finish().to_vec();
        content.extend_from_slice(&xxh3_64(&content).to_be_bytes());
        let path = dir.join(FILE);
        replace_file(&path, &content).map_err(io_error("writing", &path))
    }

    /// Reads the pending renewal, if the current store is outdated.
    pub(super) fn awaiting(plan: Plan<'_>) -> Result<Option<Renewal>, OpenError> {
        let path = plan.dir.join(FILE);
        match Renewal::read(&path).map_err(io_error("reading", &path))? {
            Some(Ok(renewal)) => Ok(Some(renewal)),
            None => Ok(None),
            // With `rebuild`, delete a damaged renewal file. This is safe because the peers will report the eviction again.
            Some(Err(_)) if plan.rebuild => {
                let removed = fs::remove_file(&path);
                removed.map_err(io_error("removing", &path)).map(|()| None)
            }
            Some(Err(Unreadable)) => Err(OpenError::Damaged {
                dir: plan.dir.to_owned(),
                what: "the file `renewal` is damaged".to_owned(),
            }),
        }
    }

    /// Reads the file, if it exists.
    pub(crate) fn read(path: &Path) -> io::Result<Option<Result<Renewal, Unreadable>>> {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            content => Ok(Some(parse(&content?).ok_or(Unreadable))),
        }
    }

    /// Marks the new store as complete, so that the next startup uses it as it is.
    pub(super) fn finish(&self, plan: Plan<'_>) -> Result<(), OpenError> {
        let (file, aside) = (plan.dir.join(FILE), self.aside(plan));
        // Schedule a merge only if the old store's directory exists and has not been merged yet. The directory is missing after a disk
        // loss or with an in-memory store, and may already be merged after a disk was restored.
        let is_new = exists(&aside)? && !exists(&aside.join(MERGED))?;
        let done = match is_new {
            true => fs::rename(&file, aside.join(LATE)).and_then(|()| sync_names(&aside)),
            false => fs::remove_file(&file),
        };
        done.and_then(|()| sync_names(plan.dir))
            .map_err(io_error("finishing", &file))
    }

    /// Where the outdated store is kept.
    pub(super) fn aside(&self, plan: Plan<'_>) -> PathBuf {
        plan.dir.join(format!("{OUTDATED}{}", self.eviction.at.0))
    }
}

/// The name of the file that marks an outdated store whose rows remain to be merged.
pub(crate) const LATE: &str = "late";

/// The name that the `LATE` file gets after the merge.
pub(crate) const MERGED: &str = "merged";

/// The prefix of the directories that keep outdated stores.
pub(crate) const OUTDATED: &str = "outdated-";

/// The directories of old stores that hold rows to be merged in, oldest first.
pub(crate) fn old_stores(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut stores = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_old = [OUTDATED, DAMAGED]
            .iter()
            .any(|it| name.to_string_lossy().starts_with(it));
        if is_old && entry.path().join(LATE).try_exists()? {
            stores.push(entry.path());
        }
    }
    stores.sort();
    Ok(stores)
}

/// The renewal file is damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unreadable;

fn parse(content: &[u8]) -> Option<Renewal> {
    let (body, sum) = content.split_last_chunk()?;
    (xxh3_64(body) == u64::from_be_bytes(*sum)).then_some(())?;
    let decoded = || -> Decoded<Renewal> {
        let mut input = Decoder::record(&Bytes::copy_from_slice(body))?;
        let (eviction, mut records) = (input.get()?, Vec::new());
        while !input.is_empty() {
            records.push(Write {
                family: Family::Meta,
                key: input.bytes("key")?,
                value: Some(input.bytes("record")?),
            });
        }
        Ok(Renewal { eviction, records })
    };
    decoded().ok()
}
