//! Faults in the data directory of a stopped node.

use std::fs;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use hansa_jepsen_check::random::Random;

/// The size of a file system block, in bytes.
const BLOCK: usize = 4096;

/// Returns the bytes allocated to a directory's files. Files that are deleted during the scan count as empty.
pub fn bytes(folder: &Path) -> u64 {
    let files = files(folder).unwrap_or_default();
    let sizes = files.iter().filter_map(|path| fs::metadata(path).ok());
    // `blocks` counts 512-byte units, regardless of the file system's block size.
    sizes.map(|it| it.blocks() * 512).sum()
}

/// Returns whether any file below a directory contains this ASCII text. Files that are deleted during the search are skipped.
pub(super) fn contains(folder: &Path, text: &str) -> bool {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .any(|path| match path.is_dir() {
            true => contains(&path, text),
            false => fs::read(&path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text)),
        })
}

/// Removes a directory and its contents. Succeeds if the directory does not exist.
///
/// # Errors
/// When a file cannot be removed.
pub(crate) fn wipe(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Replaces a directory by a copy of another one.
///
/// # Errors
/// When there is nothing to copy, or a file cannot be read or written.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let paths = files(from).with_context(|| format!("cannot read {}", from.display()))?;
    wipe(to)?;
    for path in paths {
        // Every path was found below `from`.
        let inside = path.strip_prefix(from).unwrap_or(&path);
        let target = to.join(inside);
        let copied = target
            .parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::copy(&path, &target));
        copied.with_context(|| format!("cannot copy {}", path.display()))?;
    }
    Ok(())
}

/// Flips one bit in a block that is not all zeros.
///
/// # Errors
/// Fails if no file contains data, or the file cannot be written.
pub(super) fn flip_bit(folder: &Path, random: &mut Random) -> Result<()> {
    let Some(block) = draw(folder, random, |_| true)? else {
        bail!("{} holds no data to damage", folder.display());
    };
    let mut bytes = block.read()?;
    let at = random.below(bytes.len() as u64) as usize;
    bytes[at] ^= 1 << random.below(8);
    block.write(&bytes)
}

/// Writes a block's content over another block.
///
/// # Errors
/// When there are no two different blocks, or a file cannot be written.
pub(super) fn misdirect(folder: &Path, random: &mut Random) -> Result<()> {
    let Some(target) = draw(folder, random, |_| true)? else {
        bail!("{} holds no data to damage", folder.display());
    };
    let before = target.read()?;
    let fits = |block: &[u8]| block.len() >= before.len() && block[..before.len()] != before;
    let Some(source) = draw(folder, random, fits)? else {
        bail!(
            "{} has no two blocks that could be mixed up",
            folder.display()
        );
    };
    target.write(&source.read()?[..before.len()])
}

/// Damages one file: removes, empties or truncates it, zeroes a block, flips a bit, or replaces it with its copy in `older`. Then
/// `older` holds the files as they were before the damage.
///
/// # Errors
/// Fails if no file contains data, or a file cannot be written.
pub(super) fn damage_file(folder: &Path, older: &Path, random: &mut Random) -> Result<()> {
    let Some(block) = draw(folder, random, |_| true)? else {
        bail!("{} holds no data to damage", folder.display());
    };
    let path = &block.path;
    let earlier = fs::read(older.join(path.strip_prefix(folder)?)).ok();
    let earlier = earlier.filter(|it| fs::read(path).is_ok_and(|now| now != *it));
    copy(folder, older)?;
    let truncate = |len| fs::OpenOptions::new().write(true).open(path)?.set_len(len);
    let damaged = match (random.below(6), earlier) {
        (0, _) => fs::remove_file(path),
        (1, _) => truncate(0),
        (2, _) => truncate(block.offset + random.below(block.length as u64)),
        (3, _) => return block.write(&vec![0; block.length]),
        (4, Some(earlier)) => fs::write(path, earlier),
        _ => return flip_bit(folder, random),
    };
    damaged.with_context(|| format!("cannot damage {}", path.display()))
}

/// A block of a file; the last one of a file may be short.
struct Block {
    path: PathBuf,
    offset: u64,
    length: usize,
}

impl Block {
    fn read(&self) -> Result<Vec<u8>> {
        let mut bytes = vec![0; self.length];
        let read = fs::File::open(&self.path).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.offset))?;
            file.read_exact(&mut bytes)
        });
        read.with_context(|| format!("cannot read {}", self.path.display()))?;
        Ok(bytes)
    }

    fn write(&self, bytes: &[u8]) -> Result<()> {
        let file = fs::OpenOptions::new().write(true).open(&self.path);
        let written = file.and_then(|mut file| {
            file.seek(SeekFrom::Start(self.offset))?;
            file.write_all(bytes)
        });
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// Picks a random file that has a matching block, and then a random matching block. Returns `None` if there is none. Blocks
/// of zeros are skipped, because storage engines preallocate files.
fn draw(folder: &Path, random: &mut Random, fits: impl Fn(&[u8]) -> bool) -> Result<Option<Block>> {
    let mut paths = files(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    while !paths.is_empty() {
        let path = paths.swap_remove(random.below(paths.len() as u64) as usize);
        let read = fs::read(&path);
        let text = read.with_context(|| format!("cannot read {}", path.display()))?;
        let used = |(_, block): &(usize, &[u8])| block.iter().any(|byte| *byte != 0) && fits(block);
        let blocks: Vec<_> = text.chunks(BLOCK).enumerate().filter(used).collect();
        if let Some((number, block)) = random.pick(&blocks) {
            return Ok(Some(Block {
                path,
                offset: (number * BLOCK) as u64,
                length: block.len(),
            }));
        }
    }
    Ok(None)
}

/// Returns all files below a directory, sorted so that a seed always selects the same file.
pub(super) fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => folders.push(entry.path()),
                false => found.push(entry.path()),
            }
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a directory with an empty file, a file of zeros, and a file of just over two blocks in a subdirectory.
    fn sample() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("LOCK"), "").unwrap();
        fs::write(folder.path().join("zeros"), vec![0; 3 * BLOCK]).unwrap();
        fs::create_dir(folder.path().join("store")).unwrap();
        let mut text = vec![1; BLOCK];
        text.extend(vec![2; BLOCK]);
        text.extend(vec![0; BLOCK]);
        text.extend([3; 5]);
        fs::write(folder.path().join("store/log"), text).unwrap();
        folder
    }

    fn log(folder: &Path) -> Vec<u8> {
        fs::read(folder.join("store/log")).unwrap()
    }

    #[test]
    fn text_is_found_in_a_binary_file_in_a_subdirectory() {
        let folder = sample();
        assert!(!contains(folder.path(), "canary"));
        fs::write(folder.path().join("store/table"), b"\xe2\x82canary\xff").unwrap();
        assert!(contains(folder.path(), "canary"));
    }

    #[test]
    fn bit_flip_changes_one_bit_in_a_nonzero_block() {
        for seed in 0..20 {
            let folder = sample();
            let before = log(folder.path());
            flip_bit(folder.path(), &mut Random::new(seed)).unwrap();
            let after = log(folder.path());
            let changed = before.iter().zip(&after).enumerate();
            let changed: Vec<_> = changed.filter(|(_, (a, b))| a != b).collect();
            assert_eq!(changed.len(), 1);
            let (at, (a, b)) = changed[0];
            assert_eq!((a ^ b).count_ones(), 1);
            assert!(!(2 * BLOCK..3 * BLOCK).contains(&at));
            let zeros = fs::read(folder.path().join("zeros")).unwrap();
            assert!(zeros.iter().all(|byte| *byte == 0));
        }
    }

    #[test]
    fn misdirected_write_overwrites_another_block() {
        for seed in 0..20 {
            let folder = sample();
            let before = log(folder.path());
            misdirect(folder.path(), &mut Random::new(seed)).unwrap();
            let after = log(folder.path());
            assert_ne!(before, after);
            assert_eq!(before.len(), after.len());
            let kinds = [&after[..BLOCK], &after[BLOCK..2 * BLOCK]];
            assert!(kinds.iter().all(|block| {
                let first = block[0];
                block.iter().all(|byte| *byte == first) && matches!(first, 1 | 2)
            }));
        }
    }

    #[test]
    fn file_faults_include_every_kind() {
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..60 {
            let (folder, older) = (sample(), sample());
            fs::write(older.path().join("store/log"), "older").unwrap();
            let before = log(folder.path());
            damage_file(folder.path(), older.path(), &mut Random::new(seed)).unwrap();
            assert_eq!(log(older.path()), before);
            kinds.insert(match fs::read(folder.path().join("store/log")) {
                Err(_) => "missing",
                Ok(after) if after.is_empty() => "empty",
                Ok(after) if after == b"older" => "older",
                Ok(after) if after.len() < before.len() => "truncated",
                Ok(after) => match before.iter().zip(&after).filter(|(a, b)| a != b).count() {
                    0 => panic!("seed {seed} changed nothing"),
                    1 => "flipped",
                    _ => "zeroed",
                },
            });
        }
        assert_eq!(kinds.len(), 6, "{kinds:?}");
    }

    #[test]
    fn damage_is_deterministic_and_fails_without_data() {
        let damaged = [sample(), sample()].map(|folder| {
            flip_bit(folder.path(), &mut Random::new(7)).unwrap();
            log(folder.path())
        });
        assert_eq!(damaged[0], damaged[1]);
        let empty = tempfile::tempdir().unwrap();
        fs::write(empty.path().join("LOCK"), "").unwrap();
        let error = flip_bit(empty.path(), &mut Random::new(7)).unwrap_err();
        assert!(error.to_string().contains("no data"), "{error}");
    }

    #[test]
    fn a_copy_replaces_everything_and_wiping_can_be_repeated() {
        let folder = sample();
        let copied = folder.path().join("copy");
        fs::create_dir(&copied).unwrap();
        fs::write(copied.join("old"), "x").unwrap();
        let store = folder.path().join("store");
        copy(&store, &copied).unwrap();
        assert!(!copied.join("old").exists());
        let copied_log = fs::read(copied.join("log")).unwrap();
        assert_eq!(copied_log, log(folder.path()));
        assert!(bytes(&copied) >= 3 * BLOCK as u64);
        wipe(&copied).unwrap();
        wipe(&copied).unwrap();
        assert_eq!(bytes(&copied), 0);
        let error = copy(&copied, &store).unwrap_err();
        assert!(error.to_string().contains("cannot read"), "{error}");
        assert!(store.exists(), "nothing is removed for a copy of nothing");
    }
}
