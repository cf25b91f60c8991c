//! Checks the metadata at the head of each `fjall` tree before the engine opens it.
//!
//! If these bytes are damaged, the engine panics while it holds its locks, and panics again during cleanup. The second
//! panic aborts the process without a useful error.
//!
//! The engine also stores a checksum of each manifest, but never verifies it. A damaged list of tables would make it delete the
//! unlisted tables. The store sequence does not detect that loss, because the sequence is in another tree.

use std::io::Read as _;
use std::path::Path;
use std::{fs, io};

use xxhash_rust::xxh3::xxh3_128;

/// The parts that the engine takes for granted, with what stands in those of one byte.
const PARTS: [(&[u8], Option<u8>); 4] = [
    (b"format_version", None),
    (b"tree_type", None),
    (b"level_count", Some(7)),
    (b"filter_hash_type", Some(0)),
];

/// Looks at all trees of the database in `db`; what is wrong, in words. What the engine reports by itself is left to it.
pub(super) fn damage(db: &Path) -> io::Result<Option<String>> {
    let trees = match fs::read_dir(db.join("keyspaces")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        trees => trees?,
    };
    for tree in trees {
        let tree = tree?.path();
        let current = fs::read(tree.join("current")).ok();
        let Some(number) = current.as_deref().and_then(<[u8]>::first_chunk) else {
            continue;
        };
        let manifest = tree.join(format!("v{}", u64::from_le_bytes(*number)));
        let Ok(parts) = sfa::Reader::new(&manifest) else {
            continue;
        };
        for (name, wanted) in PARTS {
            let named = || String::from_utf8_lossy(name);
            let Some(part) = parts.toc().section(name) else {
                return Ok(Some(format!(
                    "the manifest {} has no {} section",
                    manifest.display(),
                    named()
                )));
            };
            let mut found = Vec::new();
            part.buf_reader(&manifest)?
                .take(2)
                .read_to_end(&mut found)?;
            if wanted.is_some_and(|wanted| found != [wanted]) {
                return Ok(Some(format!(
                    "the manifest {} has an invalid {} section",
                    manifest.display(),
                    named()
                )));
            }
        }
        // The file `current` holds: manifest number u64 | xxh3-128 of the manifest | 0 (`version/persist.rs`).
        let checksum = xxh3_128(&fs::read(&manifest)?).to_le_bytes();
        if current.as_deref().and_then(|it| it.get(8..24)) != Some(&checksum[..]) {
            return Ok(Some(format!(
                "the manifest {} does not match its checksum",
                manifest.display()
            )));
        }
    }
    Ok(None)
}
