//! Corrupts stored data with flipped bits, misdirected blocks and old copies.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use fuser::Errno;
use hansa_jepsen_check::random::Random;

use super::content::{BLOCK, Content};
use super::tree::{DirEntry, Ino, Kind, Owner, ROOT, Tree};

/// The maximum number of attempts to find a block that is not all zeros. Files are preallocated, and damage to unused
/// space has no effect.
const DRAWS: u32 = 64;

/// A block of a file.
type BlockAddress = (Ino, u64);

/// Returns the files that have durable contents.
fn files(tree: &Tree) -> Vec<Ino> {
    let something = |ino: &Ino| {
        let node = tree.nodes.get(ino)?;
        let Kind::File(content) = &node.kind else {
            return None;
        };
        (node.durable.is_some() && content.durable() > 0).then_some(())
    };
    let all = tree.nodes.keys().copied();
    all.filter(|ino| something(ino).is_some()).collect()
}

fn block(tree: &Tree, at: BlockAddress) -> Result<Vec<u8>, Errno> {
    Ok(tree.content(at.0)?.durable_block(at.1)?)
}

/// Tries to pick a random block that is not all zeros. Some attempts are uniform over files and others over blocks,
/// because small files hold the metadata and large files hold most of the bytes.
fn draw(tree: &Tree, random: &mut Random, files: &[Ino]) -> Result<Option<BlockAddress>, Errno> {
    let mut blocks = Vec::new();
    for ino in files {
        blocks.push((*ino, tree.content(*ino)?.durable().div_ceil(BLOCK)));
    }
    let mut drawn = None;
    for _ in 0..DRAWS {
        drawn = if random.chance(500) {
            let file = random.pick(&blocks).copied();
            file.map(|(ino, blocks)| (ino, random.below(blocks)))
        } else {
            any_block(&blocks, random)
        };
        match drawn {
            Some(at) if block(tree, at)?.iter().all(|byte| *byte == 0) => {}
            _ => break,
        }
    }
    Ok(drawn)
}

/// Picks a block uniformly, given each file's number of blocks.
fn any_block(blocks: &[(Ino, u64)], random: &mut Random) -> Option<BlockAddress> {
    let mut number = random.below(blocks.iter().map(|(_, blocks)| blocks).sum());
    for (ino, blocks) in blocks {
        if number < *blocks {
            return Some((*ino, number));
        }
        number -= blocks;
    }
    None
}

/// Flips a bit and describes its location. Returns `None` if the disk has no data.
pub(super) fn flip_bit(tree: &mut Tree, random: &mut Random) -> Result<Option<String>, Errno> {
    let Some(at) = draw(tree, random, &files(tree))? else {
        return Ok(None);
    };
    let len = block(tree, at)?.len() as u64;
    let (byte, bit) = (random.below(len), random.below(8));
    tree.content_mut(at.0)?.damage(at.1, |block| {
        if let Some(byte) = block.get_mut(byte as usize) {
            *byte ^= 1 << bit;
        }
    })?;
    let (file, offset) = (tree.path(at.0), at.1 * BLOCK + byte);
    let file = file.display();
    Ok(Some(format!(
        "flipped bit {bit} of byte {offset} of {file}"
    )))
}

/// Overwrites a block with a different block and describes both. Returns `None` if no two blocks differ.
pub(super) fn misdirect(tree: &mut Tree, random: &mut Random) -> Result<Option<String>, Errno> {
    let files = files(tree);
    let Some(to) = draw(tree, random, &files)? else {
        return Ok(None);
    };
    let old = block(tree, to)?;
    for _ in 0..DRAWS {
        let Some(from) = draw(tree, random, &files)? else {
            return Ok(None);
        };
        let mut new = block(tree, from)?;
        new.resize(old.len(), 0);
        if new == old {
            continue;
        }
        tree.content_mut(to.0)?.damage(to.1, |block| {
            let len = block.len().min(new.len());
            block[..len].copy_from_slice(&new[..len]);
        })?;
        return Ok(Some(format!(
            "put {} bytes from byte {} of {} over byte {} of {}",
            old.len(),
            from.1 * BLOCK,
            tree.path(from.0).display(),
            to.1 * BLOCK,
            tree.path(to.0).display()
        )));
    }
    Ok(None)
}

/// A copy of a disk's visible files and directories.
pub(super) struct DiskSnapshot {
    /// The directory that stores the contents, in one file per inode number.
    home: PathBuf,
    /// All entries, with each directory before its children. File contents are in `home`.
    all: Vec<(Ino, DirEntry, Owner, bool)>,
}

impl DiskSnapshot {
    /// Copies the current state, replacing any earlier copy.
    pub(super) fn keep(tree: &Tree, home: &Path) -> Result<DiskSnapshot, Errno> {
        let _ = fs::remove_dir_all(home);
        fs::create_dir(home)?;
        let mut all = Vec::new();
        let mut waiting = vec![ROOT];
        while let Some(dir) = waiting.pop() {
            for (name, ino) in tree.names(dir)? {
                let node = tree.node(*ino)?;
                let name = name.clone();
                let is_file = matches!(node.kind, Kind::File(_));
                all.push((*ino, DirEntry { dir, name }, node.owner, is_file));
                if is_file {
                    copy(&tree.backing_of(*ino), &home.join(ino.to_string()))?;
                } else {
                    waiting.push(*ino);
                }
            }
        }
        let home = home.to_owned();
        Ok(DiskSnapshot { home, all })
    }

    /// Returns the number of files and directories.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Replaces the disk's contents with this snapshot, and makes them durable.
    pub(super) fn restore(&self, tree: &mut Tree) -> Result<(), Errno> {
        tree.wipe();
        for (ino, place, owner, is_file) in &self.all {
            let kind = if *is_file {
                let path = tree.backing_of(*ino);
                copy(&self.home.join(ino.to_string()), &path)?;
                Kind::File(Content::new(
                    File::options().read(true).write(true).open(path)?,
                )?)
            } else {
                Kind::Dir {
                    live: Default::default(),
                    durable: Default::default(),
                }
            };
            tree.put(*ino, place.clone(), *owner, kind);
        }
        Ok(())
    }
}

/// Copies a file; holes stay holes.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    use std::os::unix::fs::FileExt as _;
    const PIECE: usize = 64 << 10;
    let from = File::open(from)?;
    let size = from.metadata()?.len();
    let to = File::create(to)?;
    to.set_len(size)?;
    let mut piece = vec![0; PIECE];
    let mut at = 0;
    while at < size {
        let len = from.read_at(&mut piece, at)?;
        if piece[..len].iter().any(|byte| *byte != 0) {
            to.write_all_at(&piece[..len], at)?;
        }
        at += len.max(1) as u64;
    }
    Ok(())
}

/// Creates a directory if it does not exist, and returns whether it is empty.
pub(super) fn make_empty_dir(path: &Path) -> io::Result<bool> {
    fs::create_dir_all(path)?;
    let mut entries = fs::read_dir(path)?;
    Ok(entries.next().transpose()?.is_none())
}
