//! The file `DATA/healing`, which makes a startup finish the healing that a crash has interrupted.
//!
//! ```text
//! xxh3-64 of the rest, BE | in the core's encoding: START, 1 for a rebuild or else 0, the discarded shards, the discarded logs
//! ```
//!
//! *Healing* replaces damaged tables and discards the data that they affected (`open/heal.rs`). `START` is the number of the startup that
//! began the healing, and `BE` means big-endian.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use hansa_consistency::codec::{Decoded, Decoder, Encoder};
use hansa_consistency::key::ShardId;
use hansa_consistency::replica::Discard;
use xxhash_rust::xxh3::xxh3_64;

use super::remedy::Cure;
use super::report::DAMAGED;
use crate::open::{OpenError, StoreProblem, io_error};
use crate::store::directory::{replace_file, sync_names};

const FILE: &str = "healing";

/// A healing in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::open) struct Intent {
    /// The number of the startup that began the healing.
    start: u64,
    pub(super) cure: Cure,
}

impl Intent {
    /// Creates the intent to discard the data that `cure` names. If an earlier healing was interrupted, the intent also covers the
    /// data that the earlier healing was going to discard.
    pub(super) fn joined(interrupted: Option<Intent>, start: u64, cure: Cure) -> Intent {
        let Some(earlier) = interrupted else {
            return Intent { start, cure };
        };
        let cure = match (earlier.cure, cure) {
            (Cure::Discard(mut all), Cure::Discard(more)) => {
                all.shards.extend(more.shards);
                all.logs.extend(more.logs);
                Cure::Discard(all)
            }
            _ => Cure::Rebuild,
        };
        Intent { cure, ..earlier }
    }

    /// The directory that keeps the damaged files.
    pub(super) fn aside(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{DAMAGED}{}", self.start))
    }

    pub(super) fn read(dir: &Path) -> Result<Option<Intent>, StoreProblem> {
        let path = dir.join(FILE);
        let content = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            content => content.map_err(io_error("reading", &path))?,
        };
        let intact = content
            .split_first_chunk()
            .filter(|(sum, body)| u64::from_be_bytes(**sum) == xxh3_64(body));
        let intent = intact.and_then(|(_, body)| decode(&Bytes::copy_from_slice(body)).ok());
        intent
            .map(Some)
            .ok_or_else(|| StoreProblem::Damaged(format!("the file `{FILE}` is damaged")))
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), OpenError> {
        let mut out = Encoder::record();
        out.number(self.start);
        out.number(u64::from(self.cure == Cure::Rebuild));
        if let Cure::Discard(discard) = &self.cure {
            for shards in [&discard.shards, &discard.logs] {
                out.number(shards.len() as u64);
                shards.iter().for_each(|it| out.put(it));
            }
        }
        let (body, path) = (out.finish(), dir.join(FILE));
        replace_file(&path, &[&xxh3_64(&body).to_be_bytes(), &body[..]].concat())
            .map_err(io_error("writing", &path))
    }

    pub(in crate::open) fn remove(dir: &Path) -> Result<(), OpenError> {
        let path = dir.join(FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| sync_names(dir))
                .map_err(io_error("removing", &path)),
        }
    }
}

fn decode(body: &Bytes) -> Decoded<Intent> {
    let mut input = Decoder::record(body)?;
    let start = input.number("start")?;
    if input.number("cure")? == 1 {
        return Ok(Intent {
            start,
            cure: Cure::Rebuild,
        });
    }
    let mut shards = || -> Decoded<BTreeSet<ShardId>> {
        (0..input.number("shards")?).map(|_| input.get()).collect()
    };
    let mut discard = Discard::default();
    (discard.shards, discard.logs) = (shards()?, shards()?);
    Ok(Intent {
        start,
        cure: Cure::Discard(discard),
    })
}
