//! The names of the files in an archive, and which of them are no longer needed.

use object_store::path::Path;

use super::catalog::{Catalog, Chain, Full};
use super::settings::{Kind, Version};

pub(crate) const CATALOG: &str = "catalog";
pub(crate) const KEYSPACES: &str = "keyspaces";
pub(crate) const SETTINGS: &str = "settings";
pub(crate) const RESERVE: &str = "reserve";
const FULL: &str = "full";
const CHANGES: &str = "changes";

pub(crate) fn catalog(sequence: u64) -> Path {
    Path::from(format!("{CATALOG}/{sequence:020}"))
}

/// Returns the sequence number if this is the path of a catalog.
pub(crate) fn catalog_sequence(path: &str) -> Option<u64> {
    path.strip_prefix(CATALOG)?.strip_prefix('/')?.parse().ok()
}

pub(super) fn chain_directory(chain: &Chain) -> Path {
    let id = chain.id.to_string();
    Path::from_iter([KEYSPACES, chain.keyspace.name.as_str(), id.as_str()])
}

fn in_chain(chain: &Chain, kind: &str, name: &str) -> Path {
    chain_directory(chain).join(kind).join(name)
}

pub(crate) fn segment(chain: &Chain, index: u64, term: u64) -> Path {
    in_chain(chain, CHANGES, &format!("{index:012}-{term}"))
}

pub(crate) fn full_directory(chain: &Chain, full: &Full) -> Path {
    in_chain(chain, FULL, &format!("{}-{}", full.id, full.term))
}

pub(crate) fn full_file(chain: &Chain, full: &Full, file: &str) -> Path {
    full_directory(chain, full).join(file)
}

pub(crate) fn settings(kind: Kind, version: &Version) -> Path {
    let name = format!("{:06}-{}", version.index, version.term);
    Path::from_iter([SETTINGS, kind.directory(), name.as_str()])
}

/// The term that wrote a segment, a file of a full backup or a version of the settings.
pub(crate) fn term_of(path: &str) -> Option<u64> {
    let of_data = DataFile::parse(path).map(|it| it.term);
    of_data.or_else(|| SettingsFile::parse(path).map(|it| it.term))
}

/// Whether the path names a file of the archive to which neither this committed catalog nor any later catalog refers.
pub(crate) fn is_garbage(path: &str, catalog: &Catalog) -> bool {
    DataFile::parse(path).is_some_and(|it| it.is_garbage(catalog))
        || SettingsFile::parse(path).is_some_and(|it| it.is_garbage(catalog))
}

/// A version of the settings, as its path identifies it.
struct SettingsFile {
    kind: Kind,
    index: u64,
    term: u64,
}

impl SettingsFile {
    fn parse(path: &str) -> Option<SettingsFile> {
        let parts: Vec<&str> = path.split('/').collect();
        let [SETTINGS, directory, name] = parts[..] else {
            return None;
        };
        let (index, term) = name.split_once('-')?;
        Some(SettingsFile {
            kind: Kind::ALL
                .into_iter()
                .find(|it| it.directory() == directory)?,
            index: index.parse().ok()?,
            term: term.parse().ok()?,
        })
    }

    /// See [`DataFile::is_garbage`].
    fn is_garbage(&self, catalog: &Catalog) -> bool {
        let versions = catalog.versions(self.kind);
        let is_created_since = versions.last().is_none_or(|it| self.index > it.index);
        let is_newer = self.term > catalog.term || (self.term == catalog.term && is_created_since);
        let is_this = |it: &Version| (it.index, it.term) == (self.index, self.term);
        !is_newer && !versions.iter().any(is_this)
    }
}

/// A segment, or a file of a full backup, as its path identifies it.
pub(crate) struct DataFile {
    chain: u64,
    is_segment: bool,
    /// The index of the segment, or the ID of the full backup.
    number: u64,
    pub(crate) term: u64,
}

impl DataFile {
    pub(crate) fn parse(path: &str) -> Option<DataFile> {
        let parts: Vec<&str> = path.split('/').collect();
        let (chain, is_segment, name) = match parts[..] {
            [KEYSPACES, _, chain, CHANGES, name] => (chain, true, name),
            [KEYSPACES, _, chain, FULL, name, _] => (chain, false, name),
            _ => return None,
        };
        let (number, term) = name.split_once('-')?;
        Some(DataFile {
            chain: chain.parse().ok()?,
            is_segment,
            number: number.parse().ok()?,
            term: term.parse().ok()?,
        })
    }

    fn chain<'a>(&self, catalog: &'a Catalog) -> Option<&'a Chain> {
        catalog.chains.iter().find(|it| it.id == self.chain)
    }

    pub(crate) fn is_referenced(&self, catalog: &Catalog) -> bool {
        self.chain(catalog)
            .is_some_and(|chain| match self.is_segment {
                true => {
                    (chain.first_segment..chain.next_segment).contains(&self.number)
                        && chain.term_of(self.number) == self.term
                }
                false => {
                    let mut fulls = chain.fulls.iter().chain(&chain.unfinished);
                    fulls.any(|it| (it.id, it.term) == (self.number, self.term))
                }
            })
    }

    /// Whether neither this committed catalog nor any later catalog refers to the file.
    ///
    /// A later catalog refers only to files of this catalog, to files that this term has created since, and to files of later terms.
    /// The answer therefore stays true, even for a process that was paused and has been replaced.
    pub(crate) fn is_garbage(&self, catalog: &Catalog) -> bool {
        let is_created_since = self.chain >= catalog.next_id
            || match self.is_segment {
                true => self
                    .chain(catalog)
                    .is_some_and(|it| self.number >= it.next_segment),
                false => self.number >= catalog.next_id,
            };
        let is_newer = self.term > catalog.term || (self.term == catalog.term && is_created_since);
        !is_newer && !self.is_referenced(catalog)
    }
}
