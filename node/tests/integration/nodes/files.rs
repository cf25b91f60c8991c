//! Finds and damages the files of a data directory, without knowing the storage engine's file names.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The files below a directory, relative to it and in order.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut folders) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.path() {
                path if path.is_dir() => folders.push(path),
                path => found.push(path.strip_prefix(dir).unwrap().to_owned()),
            }
        }
    }
    found.sort();
    found
}

pub(crate) fn flip_bit(path: &Path, at: u64) {
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 4], at).unwrap();
}

/// Text of this length that depends only on `name`, and that compression does not shorten.
pub(crate) fn text(name: &str, bytes: usize) -> String {
    let word = |at: u64| xxh3_64_with_seed(name.as_bytes(), at).to_le_bytes();
    (0..)
        .flat_map(word)
        .take(bytes)
        .map(|it| char::from(b'!' + it % 90))
        .collect()
}

/// Flips a bit wherever the files below `dir` contain the middle of this value, and returns the number of places.
pub(crate) fn damage_value(dir: &Path, value: &str) -> usize {
    let (part, mut places) = (&value.as_bytes()[value.len() / 2..][..24], 0);
    for path in files(dir).into_iter().map(|it| dir.join(it)) {
        let content = fs::read(&path).unwrap_or_default();
        for (at, _) in content
            .windows(part.len())
            .enumerate()
            .filter(|it| it.1 == part)
        {
            flip_bit(&path, at as u64);
            places += 1;
        }
    }
    places
}
