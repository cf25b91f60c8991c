//! Reports the damaged files that a node has replaced (`open/heal.rs`), and the key ranges that were lost with them.

use std::fmt::{self, Write as _};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row, ShardId};
use hansa_consistency::port::Family;

use super::remedy::Remedy;
use crate::settings::Names;
use crate::store::damage::{DamagedTable, LostRange};
use crate::store::directory::{make_durable, replace_file};

/// The prefix of the directories that keep damaged files.
pub(crate) const DAMAGED: &str = "damaged-";

/// The file in such a directory that describes the damage.
const REPORT: &str = "report";

/// A range of one shard in which rows may be missing, or may show an older version. The bounds are inclusive.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LostKeys {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The shard's index. Only keys that hash to this shard are affected.
    pub shard: u16,
    /// The first partition key and sort key, or `None` for the start of the shard.
    pub from: Option<(Bytes, Bytes)>,
    /// The last partition key and sort key, or `None` for the end of the shard.
    pub to: Option<(Bytes, Bytes)>,
}

impl LostKeys {
    /// Splits the key ranges that have lost rows at the shard boundaries.
    pub(crate) fn of<'a>(
        ranges: impl Iterator<Item = &'a LostRange>,
        shards: impl Iterator<Item = &'a ShardId> + Clone,
        names: &Names,
    ) -> Vec<LostKeys> {
        let mut all = Vec::new();
        for range in ranges.filter(|it| it.family == Family::Data) {
            for shard in shards
                .clone()
                .filter(|it| range.overlaps(**it) && it.keyspace != KeyspaceId::SYSTEM)
            {
                let key = |bound: &Option<Bytes>| {
                    let row = Row::from_bytes(bound.clone()?)
                        .filter(|it| it.shard() == *shard && !it.is_internal());
                    row?.parts().map(|it| (it.partition, it.sort))
                };
                all.push(LostKeys {
                    keyspace: names.keyspace_name(shard.keyspace).to_owned(),
                    shard: shard.index,
                    from: key(&range.from),
                    to: key(&range.to),
                });
            }
        }
        all.sort();
        all.dedup();
        all
    }
}

impl fmt::Display for LostKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |bound: &Option<(Bytes, Bytes)>, open: &str| match bound {
            None => open.to_owned(),
            Some((key, sort)) if sort.is_empty() => format!("key \"{}\"", key.escape_ascii()),
            Some((key, sort)) => format!(
                "key \"{}\" sort \"{}\"",
                key.escape_ascii(),
                sort.escape_ascii()
            ),
        };
        let (from, to) = (
            show(&self.from, "the first key"),
            show(&self.to, "the last key"),
        );
        write!(
            f,
            "keyspace {}, shard {}: from {from} to {to}",
            self.keyspace, self.shard
        )
    }
}

/// Writes a description of the damage to the report file in the directory `aside`. A healing that resumes after a crash appends to the
/// earlier text, because the tables that were already replaced no longer show their damage.
pub(super) fn write(
    aside: &Path,
    what: &str,
    remedy: &Remedy,
    tables: &[DamagedTable],
    names: &Names,
) -> io::Result<()> {
    make_durable(aside)?;
    let path = aside.join(REPORT);
    let mut text = fs::read_to_string(&path).unwrap_or_default() + what + "\n";
    let lost = LostKeys::of(
        tables.iter().flat_map(|it| &it.lost),
        remedy.only_copy.iter(),
        names,
    );
    if !lost.is_empty() {
        text += "Rows in these ranges may be missing, may show an older version, or may have returned after their deletion:\n";
    }
    for keys in lost {
        let _ = writeln!(text, "{keys}");
    }
    replace_file(&path, text.as_bytes())
}

/// The directories that keep damaged files, oldest first. They stay until the operator deletes them.
pub(crate) fn directories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let kept = entries.filter(|it| it.file_name().to_string_lossy().starts_with(DAMAGED));
    let mut all: Vec<PathBuf> = kept.map(|it| it.path()).collect();
    all.sort();
    all
}
