//! The identity file, which ties a data directory to one node of one cluster.
//!
//! The file also holds the number of the node's latest startup, and the *incarnation*: a random number that is part of the IDs of the
//! node's log entries and ballots, and that changes when the node may have lost data. The file is readable text, and ends with a checksum
//! to detect accidental edits. An update writes and syncs a temporary file, renames it, and syncs the directory.
//!
//! Never include this file in a backup. Restored next to older data, it would let the node vote as if it remembered
//! votes that it has lost.
//!
//! The file `waiting` next to it exists while a node with an empty store waits to join a cluster. It is durably removed before the node
//! can serve or vote. Nothing depends on the layout until then, so the node may restart with any topology file of its cluster. Even a
//! stale `waiting` cannot make a node vote with forgotten votes: another layout quarantines the store, and the core's startup check then
//! treats the node like one with a replaced disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use hansa_consistency::replica::next_start;
use xxhash_rust::xxh3::xxh3_64;

use crate::mutant::{DiskMutant, DiskRules};
use crate::store::directory::{replace_file, sync_names};

const TITLE: &str = "hansa node";

/// The version of the file. Later versions keep the first two lines.
const FORMAT: u32 = 1;

/// The name of the file that marks the data directory of a node that waits to join.
const WAITING: &str = "waiting";

/// Records that the node has an empty store and waits to join a cluster.
pub(crate) fn mark_waiting(dir: &Path) -> io::Result<()> {
    replace_file(&dir.join(WAITING), &[])
}

/// Durably removes the mark of [`mark_waiting`]. The node must not serve or vote until this has succeeded.
pub(crate) fn clear_waiting(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(WAITING)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_names(dir),
    }
}

/// Whether the node was still waiting to join when it stopped.
pub(crate) fn was_waiting(dir: &Path) -> bool {
    dir.join(WAITING).exists()
}

/// The contents of the identity file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster's textual id.
    pub cluster_id: String,
    /// The node's name.
    pub node: String,
    /// A random, nonzero number that is replaced whenever data may have been lost.
    pub incarnation: u32,
    /// The number of the latest startup, or 0 before the first startup. [`next_start`] derives it from the clock. Even after a disk
    /// replacement, the number therefore exceeds the node's earlier start numbers. This matters because peers reject messages from an
    /// older start number than the newest that they have seen.
    pub start: u64,
    /// Whether the node has lost data and has not yet been readmitted as a voter.
    pub lost: bool,
    /// Whether this incarnation's store has been created, together with the sequence file that detects a truncated store
    /// (`store/sequence.rs`). While this is `false`, the node has acknowledged no write under this incarnation.
    pub prepared: bool,
    /// The *layout* that the data was written with: digests of the topology's regions, nodes and keyspaces
    /// ([`crate::settings::Names::layout`]).
    pub layout: Vec<u64>,
}

/// Why the identity is not usable. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another node or cluster.
    #[error("the data directory {} belongs to node `{found_node}` of cluster `{found_cluster}`, not to node `{node}` of \
             cluster `{cluster}`; use the settings of the node that owns the directory, or give this node its own data \
             directory", dir.display())]
    SomebodyElse {
        /// The data directory.
        dir: PathBuf,
        /// The node that owns the directory.
        found_node: String,
        /// The cluster of the node that owns the directory.
        found_cluster: String,
        /// The node that tried to start.
        node: String,
        /// The cluster of the node that tried to start.
        cluster: String,
    },
    /// The file is malformed or fails its checksum.
    #[error("the identity file {} is damaged; run `hansa serve --rebuild` once to rebuild the node from its peers", path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
    },
    /// The topology differs from the topology that the data was written with.
    #[error("the topology differs from the topology that the data in {} was written with. Once a node has data, you \
             cannot change, rename or reorder regions, nodes or keyspaces by editing the topology file; you can only \
             append keyspaces. To fix this, restore the previous topology file and make the change with `hansa \
             topology apply`, or export the data and import it into a cluster with a new cluster_id", dir.display())]
    TopologyChanged {
        /// The data directory.
        dir: PathBuf,
    },
    /// A newer version of Hansa wrote the file.
    #[error("the identity file {} has format {found}, but this version of Hansa reads formats up to {FORMAT}; run the \
             version that wrote the file", path.display())]
    NewerFormat {
        /// The path of the file.
        path: PathBuf,
        /// The format of the file.
        found: u32,
    },
    /// An I/O operation failed.
    #[error("{what} {}: {source}{}", path.display(), advice(source))]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The remedy for an I/O error, if one is known.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; a node must record each startup, so enlarge the disk or remove files outside the data directory, and start the node again"
        }
        _ => "",
    }
}

/// A random, nonzero incarnation. The chance that it equals a given earlier one is one in four billion.
fn fresh_incarnation() -> u32 {
    rand::random_range(1..=u32::MAX)
}

impl Identity {
    /// The identity of a node that never started before.
    pub fn first(cluster_id: &str, node: &str, layout: &[u64]) -> Identity {
        Identity {
            cluster_id: cluster_id.to_owned(),
            node: node.to_owned(),
            incarnation: fresh_incarnation(),
            start: 0,
            lost: false,
            prepared: false,
            layout: layout.to_vec(),
        }
    }

    /// Returns the identity for a new store. It has a new incarnation, so that the new store's log entries cannot reuse the IDs of
    /// entries that the old store had.
    pub(crate) fn for_new_store(self) -> Identity {
        Identity {
            incarnation: fresh_incarnation(),
            prepared: false,
            ..self
        }
    }

    /// Reads the file at `path`. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// [`IdentityError::Damaged`], [`IdentityError::NewerFormat`], [`IdentityError::Io`].
    pub fn read(path: &Path) -> Result<Option<Identity>, IdentityError> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_error("reading", path)(source)),
        };
        let damaged = || IdentityError::Damaged {
            path: path.to_owned(),
        };
        let text = str::from_utf8(&bytes).map_err(|_| damaged())?;
        let format = format_of(text).ok_or_else(damaged)?;
        if format > FORMAT {
            return Err(IdentityError::NewerFormat {
                path: path.to_owned(),
                found: format,
            });
        }
        parse(text).map(Some).ok_or_else(damaged)
    }

    /// Replaces the file at `path`, durably.
    ///
    /// # Errors
    /// [`IdentityError::Io`]; the old file is then still there.
    pub fn write(&self, path: &Path) -> Result<(), IdentityError> {
        let text = self.to_text();
        let written = match DiskRules::of_process().broken(DiskMutant::IdentityNotSynced) {
            true => fs::write(path, text),
            false => replace_file(path, text.as_bytes()),
        };
        written.map_err(io_error("writing", path))
    }

    /// Checks that this identity belongs to the given node and cluster.
    ///
    /// # Errors
    /// [`IdentityError::SomebodyElse`], which names both nodes.
    pub fn check(&self, dir: &Path, cluster_id: &str, node: &str) -> Result<(), IdentityError> {
        if self.cluster_id == cluster_id && self.node == node {
            return Ok(());
        }
        Err(IdentityError::SomebodyElse {
            dir: dir.to_owned(),
            found_node: self.node.clone(),
            found_cluster: self.cluster_id.clone(),
            node: node.to_owned(),
            cluster: cluster_id.to_owned(),
        })
    }

    /// Adopts a new layout, which may differ from the stored layout only by appended keyspaces. The next call of
    /// [`Identity::begin_start`] saves the layout. A node that was still waiting to join adopts any layout, with a new store.
    ///
    /// # Errors
    /// [`IdentityError::TopologyChanged`] when anything else differs.
    pub fn take_layout(&mut self, dir: &Path, layout: &[u64]) -> Result<(), IdentityError> {
        if !layout.starts_with(&self.layout) {
            if self.lost || !was_waiting(dir) {
                return Err(IdentityError::TopologyChanged {
                    dir: dir.to_owned(),
                });
            }
            *self = self.clone().for_new_store();
        }
        self.layout = layout.to_vec();
        Ok(())
    }

    /// Assigns the next start number, which is durable when this returns.
    ///
    /// # Errors
    /// [`IdentityError::Io`]. The start number is then unchanged.
    pub fn begin_start(&mut self, path: &Path) -> Result<u64, IdentityError> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let drawn = || next_start(self.start, since.unwrap_or_default(), rand::random());
        let counted = DiskRules::of_process().broken(DiskMutant::StartCounted);
        let next = Identity {
            // A clock before 1970 counts as zero.
            start: if counted { self.start + 1 } else { drawn() },
            ..self.clone()
        };
        next.write(path)?;
        *self = next;
        Ok(self.start)
    }

    fn to_text(&self) -> String {
        let body = format!(
            "{TITLE}\nformat = {FORMAT}\ncluster = {}\nnode = {}\nincarnation = {}\nstart = {}\nlost = {}\nprepared = {}\nlayout = {}\n",
            self.cluster_id,
            self.node,
            self.incarnation,
            self.start,
            self.lost,
            self.prepared,
            self.layout_text(),
        );
        let sum = xxh3_64(body.as_bytes());
        format!("{body}sum = {sum:016x}\n")
    }
}

impl Identity {
    fn layout_text(&self) -> String {
        let digests = self.layout.iter().map(|digest| format!("{digest:016x}"));
        digests.collect::<Vec<_>>().join(" ")
    }
}

fn layout_from(text: &str) -> Option<Vec<u64>> {
    let digests = text.split_whitespace();
    digests
        .map(|digest| u64::from_str_radix(digest, 16).ok())
        .collect()
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

fn format_of(text: &str) -> Option<u32> {
    let mut lines = text.lines();
    (lines.next()? == TITLE).then_some(())?;
    lines.next()?.strip_prefix("format = ")?.parse().ok()
}

fn parse(text: &str) -> Option<Identity> {
    let (body, sum) = text.split_at(text.rfind("sum = ")?);
    let sum = u64::from_str_radix(sum.strip_prefix("sum = ")?.strip_suffix('\n')?, 16).ok()?;
    (sum == xxh3_64(body.as_bytes())).then_some(())?;
    let mut lines = body.lines().skip(2);
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(" = ");
    Some(Identity {
        cluster_id: field("cluster")?.to_owned(),
        node: field("node")?.to_owned(),
        incarnation: field("incarnation")?.parse().ok()?,
        start: field("start")?.parse().ok()?,
        lost: field("lost")?.parse().ok()?,
        prepared: field("prepared")?.parse().ok()?,
        layout: layout_from(field("layout")?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> (tempfile::TempDir, PathBuf, Identity) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        let identity = Identity::first("test cluster", "eu-1", &[7, 8]);
        identity.write(&path).unwrap();
        (dir, path, identity)
    }

    #[test]
    fn the_identity_round_trips_and_start_numbers_increase() {
        let (_dir, path, mut identity) = written();
        assert_eq!(Identity::read(&path).unwrap(), Some(identity.clone()));
        let first = identity.begin_start(&path).unwrap();
        assert!(
            first > 1_700_000_000_000_000_000,
            "above every start of an earlier disk"
        );
        assert!(identity.begin_start(&path).unwrap() > first);
        assert_eq!(Identity::read(&path).unwrap(), Some(identity));
    }

    #[test]
    fn two_startups_from_the_same_file_get_different_numbers() {
        let (_dir, path, mut identity) = written();
        // Use a start number far ahead of the clock, so that the clock has no effect. Only the random input of `next_start` can then make
        // the two results differ.
        identity.start = u64::MAX / 2;
        identity.write(&path).unwrap();
        let copy = fs::read(&path).unwrap();
        let first = identity.begin_start(&path).unwrap();
        fs::write(&path, copy).unwrap();
        let mut restored = Identity::read(&path).unwrap().unwrap();
        let second = restored.begin_start(&path).unwrap();
        assert!(first > u64::MAX / 2 && second > u64::MAX / 2);
        assert_ne!(first, second);
    }

    #[test]
    fn the_layout_can_be_extended_but_not_changed() {
        let (dir, _, mut identity) = written();
        let take =
            |identity: &mut Identity, layout: &[u64]| identity.take_layout(dir.path(), layout);
        for changed in [&[7][..], &[8, 7], &[7, 9], &[7, 9, 8]] {
            let refused = take(&mut identity, changed);
            assert!(matches!(
                refused,
                Err(IdentityError::TopologyChanged { .. })
            ));
        }
        take(&mut identity, &[7, 8, 9]).unwrap();
        assert!(take(&mut identity, &[7, 8]).is_err());
    }

    #[test]
    fn only_a_waiting_node_without_a_loss_adopts_another_layout() {
        let (dir, _, mut identity) = written();
        identity.prepared = true;
        mark_waiting(dir.path()).unwrap();
        let mut lost = identity.clone();
        lost.lost = true;
        assert!(lost.take_layout(dir.path(), &[9]).is_err());
        identity.take_layout(dir.path(), &[9]).unwrap();
        assert!(!identity.prepared);
        clear_waiting(dir.path()).unwrap();
        assert!(identity.take_layout(dir.path(), &[7, 8]).is_err());
    }

    #[test]
    fn identity_error_advises_to_free_space_only_if_the_disk_is_full() {
        let text = |kind: io::ErrorKind| {
            io_error("writing", Path::new("identity"))(kind.into()).to_string()
        };
        assert!(text(io::ErrorKind::StorageFull).contains("enlarge the disk"));
        assert!(!text(io::ErrorKind::PermissionDenied).contains("enlarge the disk"));
    }

    #[test]
    fn a_missing_file_reads_as_none() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Identity::read(&dir.path().join("identity")).unwrap(), None);
    }

    #[test]
    fn any_changed_byte_is_noticed() {
        let (_dir, path, _) = written();
        let bytes = fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            fs::write(&path, changed).unwrap();
            assert!(Identity::read(&path).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_newer_format_is_rejected_and_named_in_the_error() {
        let (_dir, path, _) = written();
        fs::write(&path, format!("{TITLE}\nformat = 2\nanything\n")).unwrap();
        let error = Identity::read(&path).unwrap_err().to_string();
        assert!(error.contains("has format 2"), "{error}");
    }

    #[test]
    fn the_error_for_another_nodes_directory_names_both_nodes_and_the_fix() {
        let (dir, _path, identity) = written();
        assert!(identity.check(dir.path(), "test cluster", "eu-1").is_ok());
        for (cluster, node) in [("test cluster", "us-1"), ("other", "eu-1")] {
            let error = identity.check(dir.path(), cluster, node).unwrap_err();
            let text = error.to_string();
            for word in ["eu-1", "test cluster", cluster, node, "data directory"] {
                assert!(text.contains(word), "{word} in {text}");
            }
        }
    }
}
