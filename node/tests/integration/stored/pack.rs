//! Packs a directory into one compressed file.
//!
//! ```text
//! for each file:  length of the path u32 LE | path | length u64 LE | bytes
//! ```
//!
//! The data is compressed twice, because engines preallocate long runs of zeros, and one pass
//! shrinks them only by a factor of 255.

use std::fs;
use std::path::Path;

/// Packs all files under `dir`.
pub(crate) fn pack(dir: &Path) -> Vec<u8> {
    let mut out = Vec::new();
    add(dir, dir, &mut out);
    lz4_flex::compress_prepend_size(&lz4_flex::compress_prepend_size(&out))
}

fn add(root: &Path, dir: &Path, out: &mut Vec<u8>) {
    let entries = fs::read_dir(dir).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            add(root, &path, out);
            continue;
        }
        let (name, bytes) = (path.strip_prefix(root).unwrap(), fs::read(&path).unwrap());
        let name = name.to_str().unwrap();
        out.extend((name.len() as u32).to_le_bytes());
        out.extend(name.as_bytes());
        out.extend((bytes.len() as u64).to_le_bytes());
        out.extend(bytes);
    }
}

/// Unpacks the files into `dir`.
pub(crate) fn unpack(packed: &[u8], dir: &Path) {
    let once = lz4_flex::decompress_size_prepended(packed).unwrap();
    let all = lz4_flex::decompress_size_prepended(&once).unwrap();
    let mut rest = &all[..];
    while let Some((length, behind)) = rest.split_first_chunk() {
        let (name, behind) = behind.split_at(u32::from_le_bytes(*length) as usize);
        let (length, behind) = behind.split_first_chunk().unwrap();
        let (bytes, behind) = behind.split_at(u64::from_le_bytes(*length) as usize);
        let path = dir.join(str::from_utf8(name).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
        rest = behind;
    }
}
