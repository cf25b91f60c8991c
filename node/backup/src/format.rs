//! The files of a backup.
//!
//! ```text
//! plan                 what is backed up; written first
//! KEYSPACE-0000.rows   one shard
//! manifest             the plan, and every file with its checksum; written last, and marks the backup as finished
//! ```
//!
//! `plan` and `manifest` each have three lines of text: the format, a JSON object, and the checksum of the first two
//! lines. A shard's file is binary, with big-endian numbers:
//!
//! ```text
//! "HansaRow" | format u32 | backup u64                 header
//! length u32 | rows u32 | check u64 | page             once per page; the node computed the checksum
//! 0 u32 | pages u32 | staleness ms u64 | check u64     trailer; the checksum covers everything before it
//! ```
//!
//! The checksums are 64-bit XXH3. A *page* is a batch of rows that a node has encoded. This module treats its contents as opaque.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use hansa_proto::v1::{KeyspaceInfo, ShardPage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::earlier::SavedRestore;
use crate::indexes::SavedIndex;

/// The version of every file in a backup.
const FORMAT: u32 = 1;

/// The version of `plan` and `manifest` if the backup contains data that is encrypted, or restricted to certain regions. A reader of
/// version 1 would ignore these protections.
const FORMAT_PROTECTED: u32 = 2;

const MAGIC: &[u8; 8] = b"HansaRow";

/// The maximum length of a page in bytes, twice the size of the pages that nodes produce. It keeps a corrupted length from causing
/// a large allocation.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The value that a trailer stores if `Note::staleness_ms` is unknown.
const UNKNOWN: u64 = u64::MAX;

/// The file that is written first.
pub const PLAN: &str = "plan";

/// The file that is written last.
pub const MANIFEST: &str = "manifest";

/// Describes what is being backed up.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// A random number that every file of the backup contains.
    pub id: u64,
    /// The ID of the source cluster.
    pub cluster_id: String,
    /// The nodes that responded when the backup started, with their incarnations. An *incarnation* is a random number that changes when a
    /// node loses its data. The incarnations distinguish this cluster from another cluster with the same ID.
    pub nodes: BTreeMap<String, u32>,
    /// The incarnations found in a damaged store, if `hansa salvage` made this backup from that store. Such a backup has no `nodes`, so a
    /// restore recognizes the original cluster by these incarnations. Empty in all other backups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub incarnations: BTreeSet<u32>,
    /// The keyspaces in the backup.
    pub keyspaces: Vec<Keyspace>,
    /// Whether each shard was read from all remaining replicas, instead of from one replica. Such a backup includes strong writes that a
    /// replica had accepted, but that are not known to have reached a quorum.
    #[serde(default)]
    pub recovered: bool,
    /// If the pages are encrypted, their key as the provider wrapped it, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The secondary indexes of the keyspaces. Only the manifest has them. Earlier releases ignore this field, and restore only the rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<SavedIndex>,
    /// The reason of the error, if the cluster did not list its indexes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes_error: Option<String>,
    /// The cluster time before the first shard was read, in Unix milliseconds. Only `hansa` 0.4.0 and later record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The number of each keyspace, if the cluster has reported it. A keyspace that is purged and created again gets another number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keyspace_numbers: BTreeMap<String, u32>,
    /// The restores of each keyspace that has been restored, newest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restores: BTreeMap<String, Vec<SavedRestore>>,
}

/// One keyspace of a backup.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Keyspace {
    /// The keyspace's name.
    pub name: String,
    /// The keyspace's type, as in the topology.
    #[serde(rename = "type")]
    pub value_type: String,
    /// The number of shards.
    pub shards: u32,
    /// The keyspace's regions if residency restricts its data to them, and otherwise empty.
    #[serde(default)]
    pub restricted_to: Vec<String>,
    /// The parent keyspace if this keyspace is a *part*, which stores the parent's keys that have a given prefix. Otherwise empty.
    #[serde(default)]
    pub part_of: String,
    /// The keyspace that holds the encryption keys of this keyspace's *data subjects*: partition keys whose values are each encrypted with
    /// their own key. Empty if the values are not encrypted per subject.
    #[serde(default)]
    pub encrypted_by: String,
}

/// Describes a finished backup.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// The plan with which the backup was started.
    #[serde(flatten)]
    pub plan: Plan,
    /// The description of each shard's file, in order.
    pub files: Vec<Note>,
}

impl Manifest {
    /// Creates the manifest from a plan and the descriptions of its shard files.
    pub fn new(plan: Plan, files: Vec<Note>) -> Manifest {
        Manifest { plan, files }
    }

    /// The number of rows in all files, including deleted rows.
    pub fn rows(&self) -> u64 {
        self.files.iter().map(|note| note.rows).sum()
    }

    /// The length of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|note| note.bytes).sum()
    }

    /// Whether `files` lists exactly one file for each shard of the plan, in order.
    pub fn lists_its_shards(&self) -> bool {
        let named = self.files.iter().map(|note| note.file.clone());
        named.eq(self.plan.shards().iter().map(Shard::file))
    }
}

/// Describes the file of one shard.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Note {
    /// The file's name.
    pub file: String,
    /// The number of rows, including deleted rows.
    pub rows: u64,
    /// The file's length.
    pub bytes: u64,
    /// The checksum in the file's trailer.
    pub check: u64,
    /// The file contains every write that was acknowledged this long before the shard was read. `None` if that is unknown.
    pub staleness_ms: Option<u64>,
}

/// A shard to be read or written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// The keyspace's name.
    pub keyspace: String,
    /// The shard's index within the keyspace.
    pub index: u32,
}

impl Shard {
    /// The name of the shard's file. Keyspace names consist of `a-z`, `0-9`, `-`, `_` and `.`.
    pub fn file(&self) -> String {
        format!("{}-{:04}.rows", self.keyspace, self.index)
    }
}

impl Keyspace {
    /// Takes the settings that a backup records from a keyspace's definition.
    pub fn of(info: &KeyspaceInfo) -> Keyspace {
        Keyspace {
            name: info.name.clone(),
            value_type: info.r#type.clone(),
            shards: info.shards,
            restricted_to: if info.restricted {
                info.regions.clone()
            } else {
                Vec::new()
            },
            part_of: info.part_of.clone(),
            encrypted_by: info.encrypted_by.clone(),
        }
    }

    /// Whether residency restricts the keyspace to its regions, or its values are encrypted per data subject.
    pub fn is_protected(&self) -> bool {
        !self.restricted_to.is_empty() || !self.encrypted_by.is_empty()
    }

    /// The name of the parent if this keyspace is a part, and otherwise its own name. Indexes are defined under that name.
    pub fn whole(&self) -> &str {
        match self.part_of.is_empty() {
            true => &self.name,
            false => &self.part_of,
        }
    }

    /// Whether the list names this keyspace or its parent. An empty list selects all keyspaces.
    pub fn is_among(&self, names: &[String]) -> bool {
        names.is_empty() || names.contains(&self.name) || names.contains(&self.part_of)
    }
}

impl Plan {
    /// Creates the plan of a new, unencrypted backup with a random ID.
    pub fn new(cluster_id: String, nodes: BTreeMap<String, u32>, keyspaces: Vec<Keyspace>) -> Plan {
        Plan {
            id: rand::random(),
            cluster_id,
            nodes,
            incarnations: BTreeSet::new(),
            keyspaces,
            recovered: false,
            key: None,
            indexes: Vec::new(),
            indexes_error: None,
            started_ms: None,
            keyspace_numbers: BTreeMap::new(),
            restores: BTreeMap::new(),
        }
    }

    /// The format in which the plan and its manifest are written.
    pub fn format(&self) -> u32 {
        match self.key.is_some() || self.keyspaces.iter().any(Keyspace::is_protected) {
            true => FORMAT_PROTECTED,
            false => FORMAT,
        }
    }

    /// All shards, in order.
    pub fn shards(&self) -> Vec<Shard> {
        let of = |keyspace: &Keyspace| {
            let name = keyspace.name.clone();
            (0..keyspace.shards).map(move |index| Shard {
                keyspace: name.clone(),
                index,
            })
        };
        self.keyspaces.iter().flat_map(of).collect()
    }
}

/// A kind of text file with three lines: the format, a JSON object and a checksum.
#[derive(Clone, Copy, Debug)]
pub struct TextFormat {
    kind: &'static str,
    newest: u32,
}

impl TextFormat {
    /// Defines a kind of file by the word in its first line, and by the newest version that this program reads.
    pub const fn new(kind: &'static str, newest: u32) -> TextFormat {
        TextFormat { kind, newest }
    }

    /// The format of `plan` and `manifest`.
    pub const fn backup() -> TextFormat {
        TextFormat::new("backup", FORMAT_PROTECTED)
    }

    fn head(self) -> String {
        format!("hansa {}, format ", self.kind)
    }

    /// Encodes a value as the contents of a file with this format version.
    ///
    /// # Errors
    /// If the value cannot be represented as JSON.
    pub fn encode<T: Serialize>(self, format: u32, value: &T) -> io::Result<String> {
        let text = format!(
            "{}{format}\n{}\n",
            self.head(),
            serde_json::to_string(value)?
        );
        Ok(format!("{text}{:016x}\n", xxh3_64(text.as_bytes())))
    }

    /// Decodes the contents of a file. Error messages call the file `name`.
    ///
    /// # Errors
    /// If the file is damaged or has a newer format.
    pub fn decode<T: DeserializeOwned>(self, name: &str, bytes: &[u8]) -> Result<T, String> {
        let text = String::from_utf8_lossy(bytes);
        let damaged = || format!("the {name} file is damaged");
        let format = text
            .strip_prefix(&self.head())
            .and_then(|rest| rest.lines().next());
        let format: u32 = format.and_then(|it| it.parse().ok()).ok_or_else(damaged)?;
        if format > self.newest {
            return Err(format!(
                "the {name} file has {} format {format}, but this version of Hansa reads only \
                 formats up to {}; use a newer version of Hansa",
                self.kind, self.newest
            ));
        }
        let split = text.trim_end().rfind('\n').ok_or_else(damaged)? + 1;
        let (sealed, check) = text.split_at(split);
        if check != format!("{:016x}\n", xxh3_64(sealed.as_bytes())) {
            return Err(damaged());
        }
        let json = sealed.lines().nth(1).unwrap_or_default();
        serde_json::from_str(json).map_err(|_| damaged())
    }
}

/// Writes the file of one shard.
pub struct ShardEncoder<W> {
    out: W,
    hash: Xxh3,
    pages: u32,
    note: Note,
}

impl<W: Write> ShardEncoder<W> {
    /// Writes the header of the file with this name, for the backup with this ID.
    ///
    /// # Errors
    /// If the output fails.
    pub fn new(out: W, file: String, backup: u64) -> io::Result<ShardEncoder<W>> {
        let mut encoder = ShardEncoder {
            out,
            hash: Xxh3::new(),
            pages: 0,
            note: Note {
                file,
                ..Note::default()
            },
        };
        encoder.put(MAGIC)?;
        encoder.put(&FORMAT.to_be_bytes())?;
        encoder.put(&backup.to_be_bytes())?;
        Ok(encoder)
    }

    /// The output, for a caller that sends the file in pieces.
    pub fn output(&mut self) -> &mut W {
        &mut self.out
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.note.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Adds a page.
    ///
    /// # Errors
    /// If the output fails, or the page was damaged in transit or is empty or too large.
    pub fn add(&mut self, page: &ShardPage) -> io::Result<()> {
        if xxh3_64(&page.page) != page.check {
            return Err(io::Error::other(
                "a page was damaged in transit (checksum mismatch)",
            ));
        }
        if !(1..=PAGE_BYTES_MAX).contains(&page.page.len()) {
            return Err(io::Error::other(format!(
                "a page has {} bytes, but must have 1 to {PAGE_BYTES_MAX}",
                page.page.len()
            )));
        }
        self.put(&(page.page.len() as u32).to_be_bytes())?;
        self.put(&page.rows.to_be_bytes())?;
        self.put(&page.check.to_be_bytes())?;
        self.put(&page.page)?;
        if self.pages == 0 {
            self.note.staleness_ms = page.staleness_ms;
        }
        self.pages += 1;
        self.note.rows += u64::from(page.rows);
        Ok(())
    }

    /// Writes the trailer, and returns the output and the file's description for the manifest.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self) -> io::Result<(W, Note)> {
        self.put(&0u32.to_be_bytes())?;
        self.put(&self.pages.to_be_bytes())?;
        let staleness = self.note.staleness_ms.unwrap_or(UNKNOWN);
        self.put(&staleness.to_be_bytes())?;
        self.note.check = self.hash.digest();
        self.put(&self.note.check.to_be_bytes())?;
        Ok((self.out, self.note))
    }
}

/// A page whose checksum was verified.
#[derive(PartialEq, Eq, Debug)]
pub struct StoredPage {
    /// The page's bytes.
    pub page: Vec<u8>,
    /// The checksum of those bytes.
    pub check: u64,
    /// The number of rows or changes in the page.
    pub rows: u32,
}

impl From<ShardPage> for StoredPage {
    fn from(page: ShardPage) -> StoredPage {
        StoredPage {
            page: page.page.into(),
            check: page.check,
            rows: page.rows,
        }
    }
}

/// The next part of a shard's file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Header,
    /// The length, row count and checksum that precede a page, or the first 16 bytes of the trailer.
    Frame,
    Page {
        length: usize,
        rows: u32,
        check: u64,
    },
    Checksum,
    /// The file must end here.
    End,
    Finished,
}

/// Decodes the file of one shard. It does no I/O: the caller passes [`wanted`](ShardDecoder::wanted) bytes to
/// [`take`](ShardDecoder::take) until the decoder [is finished](ShardDecoder::is_finished).
pub struct ShardDecoder {
    backup: u64,
    next: Part,
    hash: Xxh3,
    pages: u32,
    note: Note,
}

/// Decodes a big-endian number of at most eight bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, it| (sum << 8) | u64::from(*it))
}

impl ShardDecoder {
    /// Creates a decoder for the file with this name, of the backup with this ID.
    pub fn new(file: &str, backup: u64) -> ShardDecoder {
        ShardDecoder {
            backup,
            next: Part::Header,
            hash: Xxh3::new(),
            pages: 0,
            note: Note {
                file: file.to_owned(),
                ..Note::default()
            },
        }
    }

    /// The number of bytes to read next.
    pub fn wanted(&self) -> usize {
        match self.next {
            Part::Header => 20,
            Part::Frame => 16,
            Part::Page { length, .. } => length,
            Part::Checksum => 8,
            Part::End => 1,
            Part::Finished => 0,
        }
    }

    /// Whether the whole file was read and is intact.
    pub fn is_finished(&self) -> bool {
        self.next == Part::Finished
    }

    /// The file's description, as a manifest lists it. It is complete once the decoder is finished.
    pub fn note(&self) -> &Note {
        &self.note
    }

    /// Takes the wanted bytes, or fewer at the end of the file. Returns a page if the bytes complete one.
    ///
    /// # Errors
    /// A description of the damage.
    pub fn take(&mut self, bytes: Vec<u8>) -> Result<Option<StoredPage>, String> {
        let page_number = self.pages + 1;
        let damaged = || format!("page {page_number} is damaged");
        let is_at_end = matches!(self.next, Part::End | Part::Finished);
        if !is_at_end && bytes.len() != self.wanted() {
            return Err(format!("the file is truncated in page {page_number}"));
        }
        if self.next != Part::Checksum {
            self.hash.update(&bytes);
        }
        self.note.bytes += bytes.len() as u64;
        self.next = match self.next {
            Part::Header
                if !bytes.starts_with(MAGIC) || number(&bytes[8..12]) != u64::from(FORMAT) =>
            {
                return Err("the file header is damaged".to_owned());
            }
            Part::Header if number(&bytes[12..]) != self.backup => {
                return Err("the file belongs to another backup".to_owned());
            }
            Part::Header => Part::Frame,
            Part::Frame => {
                let (length, rows) = (number(&bytes[..4]) as usize, number(&bytes[4..8]) as u32);
                let last = number(&bytes[8..]);
                match length {
                    0 if rows == self.pages => {
                        self.note.staleness_ms = (last != UNKNOWN).then_some(last);
                        self.note.check = self.hash.digest();
                        Part::Checksum
                    }
                    1..=PAGE_BYTES_MAX => Part::Page {
                        length,
                        rows,
                        check: last,
                    },
                    _ => return Err(damaged()),
                }
            }
            Part::Page { check, .. } if xxh3_64(&bytes) != check => return Err(damaged()),
            Part::Page { rows, check, .. } => {
                self.next = Part::Frame;
                self.pages += 1;
                self.note.rows += u64::from(rows);
                return Ok(Some(StoredPage {
                    page: bytes,
                    check,
                    rows,
                }));
            }
            Part::Checksum if number(&bytes) == self.note.check => Part::End,
            Part::End | Part::Finished if bytes.is_empty() => Part::Finished,
            Part::Checksum | Part::End | Part::Finished => {
                return Err("the file trailer is damaged".to_owned());
            }
        };
        Ok(None)
    }
}
