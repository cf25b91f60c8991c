//! A copy slot of the sequence file, which holds a *chain*: the copies of consecutive batches. A copy is a store sequence, and the store's
//! record of the batch that reaches that sequence.
//!
//! ```text
//! slot:  copies | zeros
//! copy:  checksum u64 LE | sequence u64 LE | length u32 LE | record
//! ```
//!
//! The checksum is the xxh3-64 of the sequence, the length and the record. Its seed is the sequence of the previous copy, or 0, so a
//! torn write cannot join the parts of two chains. A chain ends before its first invalid copy. The format in the plain slots also applies
//! to the copy slots. No function here syncs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The size of a slot, which bounds the bytes that a batch writes twice. It is a whole number of disk blocks.
pub(super) const SLOT_BYTES: usize = 64 << 10;

const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 8 + 4;

/// The longest record that fits in a slot.
pub(super) const RECORD_BYTES_MAX: usize = SLOT_BYTES - HEADER_BYTES;

/// The position and the state of one slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopySlot {
    at: u64,
    sequence: u64,
    /// The slot has only zeros after this many bytes.
    used: usize,
}

impl CopySlot {
    /// Reads the slot that starts at byte `at`. The file may end before the slot does.
    pub(super) fn read(file: &File, at: u64) -> io::Result<CopySlot> {
        let present = file.metadata()?.len().saturating_sub(at);
        let bytes = read_bytes(file, at, present.min(SLOT_BYTES as u64) as usize)?;
        let (mut sequence, mut valid) = (0, 0);
        for (reached, record) in chain(&bytes) {
            sequence = reached;
            valid += HEADER_BYTES + record.len();
        }
        let nonzero = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        Ok(CopySlot {
            at,
            sequence,
            used: valid.max(nonzero),
        })
    }

    /// The sequence of the last copy, or 0 if the slot has no valid copy.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The records of the chain, oldest first.
    pub(super) fn records(&self, file: &File) -> io::Result<Vec<Vec<u8>>> {
        let bytes = read_bytes(file, self.at, self.used)?;
        Ok(chain(&bytes).map(|(_, record)| record.to_vec()).collect())
    }

    /// Whether the slot has contents that are not needed once a plain slot holds `plain`.
    pub(super) fn is_obsolete(&self, plain: u64) -> bool {
        self.used > 0 && self.sequence <= plain
    }

    /// Replaces the slot's contents, including the remains of a longer record.
    pub(super) fn write(&mut self, file: &File, sequence: u64, record: &[u8]) -> io::Result<()> {
        if record.len() > RECORD_BYTES_MAX {
            return Err(io::Error::other("the copy of a batch exceeds its slot"));
        }
        let mut bytes = encode(0, sequence, record);
        let used = bytes.len();
        bytes.resize(used.max(self.used), 0);
        file.write_all_at(&bytes, self.at)?;
        (self.sequence, self.used) = (sequence, used);
        Ok(())
    }

    /// Adds a copy to the chain that [`Self::write`] has begun. Returns `false` if the copy does not fit.
    pub(super) fn append(&mut self, file: &File, sequence: u64, record: &[u8]) -> io::Result<bool> {
        if self.used + record.len() > RECORD_BYTES_MAX {
            return Ok(false);
        }
        let bytes = encode(self.sequence, sequence, record);
        file.write_all_at(&bytes, self.at + self.used as u64)?;
        self.sequence = sequence;
        self.used += bytes.len();
        Ok(true)
    }

    /// Writes the same contents again, so that the next sync includes them.
    pub(super) fn rewrite(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&read_bytes(file, self.at, self.used)?, self.at)
    }

    /// Overwrites the slot's contents with zeros.
    pub(super) fn wipe(&mut self, file: &File) -> io::Result<()> {
        file.write_all_at(&vec![0; self.used], self.at)?;
        (self.sequence, self.used) = (0, 0);
        Ok(())
    }
}

fn read_bytes(file: &File, at: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, at)?;
    Ok(bytes)
}

fn encode(previous: u64, sequence: u64, record: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + record.len());
    bytes.extend_from_slice(&[0; CHECKSUM_BYTES]);
    bytes.extend_from_slice(&sequence.to_le_bytes());
    bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
    bytes.extend_from_slice(record);
    let checksum = xxh3_64_with_seed(&bytes[CHECKSUM_BYTES..], previous);
    bytes[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The sequence and the record of each valid copy in a slot.
fn chain(mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut previous = 0;
    std::iter::from_fn(move || {
        let (sequence, record) = decode(previous, bytes)?;
        previous = sequence;
        bytes = &bytes[HEADER_BYTES + record.len()..];
        Some((sequence, record))
    })
}

fn decode(previous: u64, bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (checksum, rest) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
    let (sequence, rest) = rest.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let record = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let covered = &bytes[CHECKSUM_BYTES..HEADER_BYTES + record.len()];
    (xxh3_64_with_seed(covered, previous) == u64::from_le_bytes(*checksum))
        .then_some((u64::from_le_bytes(*sequence), record))
}
