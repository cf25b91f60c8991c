//! Keeps the level and the replicas of the keyspaces that a topology file created up to stored format 6, which had other defaults.
//!
//! A node that runs on its file has no other record of these settings. A file can only append keyspaces, so one number describes them:
//! `DATA/earlier-defaults` holds how many keyspaces, from the start of the file, have the earlier defaults. A node with a new disk learns
//! the number from a peer's handshake (`service/topology/offer.rs`).

use std::path::Path;
use std::{fs, io};

use crate::identity::{Identity, was_waiting};
use crate::store::directory::replace_file;

const FILE: &str = "earlier-defaults";

/// The number for a data directory. A directory that lacks the file is new, or has only keyspaces with the earlier defaults.
pub(crate) fn count(dir: &Path) -> usize {
    recorded(dir).unwrap_or_else(|| {
        // Opening the directory reports an identity that cannot be read.
        let identity = Identity::read(&dir.join("identity")).ok().flatten();
        let used = identity.filter(|_| !was_waiting(dir));
        used.map_or(0, |it| it.layout.len().saturating_sub(1))
    })
}

fn recorded(dir: &Path) -> Option<usize> {
    fs::read_to_string(dir.join(FILE)).ok()?.trim().parse().ok()
}

/// Durably sets the number. A startup must do so before it writes the identity, which may add keyspaces.
pub(crate) fn record(dir: &Path, count: usize) -> io::Result<()> {
    match recorded(dir) == Some(count) {
        true => Ok(()),
        false => replace_file(&dir.join(FILE), format!("{count}\n").as_bytes()),
    }
}
