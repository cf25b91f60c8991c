//! The format of a *segment*, which is one file of the journal.
//!
//! ```text
//! segment:  "hansajnl" | store ID u64 | segment number u32 | frames | zeros, unless the segment is sealed
//! frame:    kind u8 | body length u32 | header checksum u32 | body | xxh3-64 of the body | 0xa5
//! ```
//!
//! Numbers are little-endian. Each frame holds a batch (`batch.rs`), except for the last frame of a *sealed* segment, which holds the
//! [`Summary`]. The checksums cover the store's random ID and the frame's position, so neither a misplaced block nor a user's value can
//! pass as a frame. The kind states whether all earlier frames were synced when the frame was written.
//!
//! Frames are written only over zeros, so a crash leaves zeros in a frame's missing parts. An invalid frame is therefore *torn* if it has
//! such a gap, and no later frame proves that it was synced. Any other invalid frame is damaged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::{Buf as _, BufMut as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::batch::{Pointer, Update, put_bytes, take_bytes};
use super::broken;
use crate::store::StoreError;

const MAGIC: &[u8; 8] = b"hansajnl";

/// The position of the first frame.
pub(super) const FIRST_FRAME: usize = 20;

/// The bytes of a frame before and after its body.
pub(super) const FRAME_HEAD: usize = 9;
pub(super) const FRAME_TAIL: usize = 9;

/// The bits that every kind has. The first and the last byte of a frame have several bits set, so that one flipped bit never looks like a
/// gap.
const KIND: u8 = 0xb0;
const SEAL: u8 = 1;
const FOLLOWS_SYNC: u8 = 2;
const LAST_BYTE: u8 = 0xa5;

/// The smallest unit that a disk writes, in bytes. A power loss leaves out whole sectors.
pub(super) const SECTOR: usize = 512;

/// The directory of the segments.
pub(super) fn directory(db: &Path) -> PathBuf {
    db.join("journal")
}

pub(super) fn path(db: &Path, number: u32) -> PathBuf {
    directory(db).join(format!("{number}.jnl"))
}

/// The numbers of the journal files in a directory, in ascending order.
pub(super) fn numbers<N: std::str::FromStr + Ord>(dir: &Path) -> io::Result<Vec<N>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        numbers.extend(
            name.to_str()
                .and_then(|it| it.strip_suffix(".jnl")?.parse().ok()),
        );
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(super) fn damaged(path: &Path, at: usize) -> StoreError {
    broken(format!(
        "{} is damaged at or shortly after byte {at}; that part was written completely, so the cause is not a power loss and may be \
         a faulty disk",
        path.display()
    ))
}

/// The content of a file without the zeros at its end.
pub(super) fn used(mut content: &[u8]) -> &[u8] {
    while let Some(before) = content.strip_suffix(&[0; SECTOR]) {
        content = before;
    }
    while let [before @ .., 0] = content {
        content = before;
    }
    content
}

/// Whether the bytes from `from` on include a sector, or the rest of a sector, that was never written.
pub(super) fn has_gap(content: &[u8], from: usize) -> bool {
    let (first, others) = content.split_at(content.len().min((from + 1).next_multiple_of(SECTOR)));
    let mut sectors = others.chunks(SECTOR).chain([&first[from..]]);
    sectors.any(|sector| sector.iter().all(|it| *it == 0))
}

/// Identifies a segment of one store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentId {
    pub(super) store: u64,
    pub(super) number: u32,
}

/// An intact frame.
pub(super) struct Frame<'a> {
    kind: u8,
    pub(super) at: usize,
    pub(super) body: &'a [u8],
}

impl Frame<'_> {
    pub(super) fn is_seal(&self) -> bool {
        self.kind & SEAL != 0
    }

    pub(super) fn end(&self) -> usize {
        self.at + FRAME_HEAD + self.body.len() + FRAME_TAIL
    }
}

impl SegmentId {
    pub(super) fn header(self) -> Vec<u8> {
        [
            &MAGIC[..],
            &self.store.to_le_bytes(),
            &self.number.to_le_bytes(),
        ]
        .concat()
    }

    /// The store ID in a segment's header.
    pub(super) fn store_of(content: &[u8]) -> Option<u64> {
        content.strip_prefix(MAGIC)?.try_get_u64_le().ok()
    }

    pub(super) fn next(self) -> SegmentId {
        SegmentId {
            number: self.number + 1,
            ..self
        }
    }

    /// The position of the body of the frame at byte `at`.
    pub(super) fn body_at(self, at: usize) -> Pointer {
        Pointer {
            segment: self.number,
            at: (at + FRAME_HEAD) as u32,
            len: 0,
        }
    }

    fn checksum(self, at: usize, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(
            bytes,
            self.store ^ (u64::from(self.number) << 32 | at as u64),
        )
    }

    /// Completes a frame for byte `at`. The buffer must hold [`FRAME_HEAD`] spare bytes, followed by the body.
    pub(super) fn finish_frame(
        self,
        at: usize,
        is_seal: bool,
        follows_sync: bool,
        frame: &mut Vec<u8>,
    ) {
        let (head, body) = frame.split_at_mut(FRAME_HEAD);
        head[0] = KIND | (u8::from(is_seal) * SEAL) | (u8::from(follows_sync) * FOLLOWS_SYNC);
        head[1..5].copy_from_slice(&(body.len() as u32).to_le_bytes());
        let checksum = self.checksum(at, &head[..5]) as u32;
        head[5..].copy_from_slice(&checksum.to_le_bytes());
        let checksum = self.checksum(at, body);
        frame.put_u64_le(checksum);
        frame.push(LAST_BYTE);
    }

    /// The kind and the body length of a frame, if its header is intact. `bytes` start at byte `at` of the segment.
    fn head(self, at: usize, bytes: &[u8]) -> Option<(u8, usize)> {
        let mut head = bytes
            .get(..FRAME_HEAD)
            .filter(|it| it[0] & !(SEAL | FOLLOWS_SYNC) == KIND)?;
        let (kind, len) = (head.get_u8(), head.get_u32_le());
        (head.get_u32_le() == self.checksum(at, &bytes[..5]) as u32).then_some((kind, len as usize))
    }

    /// Parses a frame. `bytes` start at byte `at` of the segment.
    pub(super) fn frame(self, at: usize, bytes: &[u8]) -> Option<Frame<'_>> {
        let (kind, len) = self.head(at, bytes)?;
        let (body, mut tail) = bytes[FRAME_HEAD..].split_at_checked(len)?;
        let is_intact = tail.try_get_u64_le().ok()? == self.checksum(at, body)
            && tail.first() == Some(&LAST_BYTE);
        is_intact.then_some(Frame { kind, at, body })
    }

    /// All intact frames of a segment, including those after invalid parts.
    pub(super) fn intact_frames(self, content: &[u8]) -> impl Iterator<Item = Frame<'_>> {
        let (content, mut from) = (used(content), FIRST_FRAME);
        std::iter::from_fn(move || {
            let frame = (from..content.len()).find_map(|at| self.frame(at, &content[at..]))?;
            from = frame.end();
            Some(frame)
        })
    }

    /// The frames of a segment, up to its end or to a torn frame. The error is the position of damage.
    pub(super) fn frames(self, content: &[u8]) -> Result<Vec<Frame<'_>>, usize> {
        if !content.starts_with(&self.header()) {
            return Err(0);
        }
        let (content, mut frames, mut at) = (used(content), Vec::new(), FIRST_FRAME);
        while let Some(frame) = content.get(at..).and_then(|it| self.frame(at, it)) {
            at = frame.end();
            frames.push(frame);
        }
        match at >= content.len() || self.is_torn(content, at) {
            true => Ok(frames),
            false => Err(at),
        }
    }

    fn is_torn(self, content: &[u8], at: usize) -> bool {
        let is_incomplete = match self.head(at, &content[at..]) {
            Some((_, len)) => content
                .get(..at + FRAME_HEAD + len + FRAME_TAIL)
                .is_none_or(|it| has_gap(it, at)),
            None => {
                let end = (at + FRAME_HEAD)
                    .next_multiple_of(SECTOR)
                    .min(content.len());
                end < at + FRAME_HEAD || has_gap(&content[..end], at)
            }
        };
        let proves_sync = |at| {
            self.head(at, &content[at..])
                .is_some_and(|(kind, _)| kind & FOLLOWS_SYNC != 0)
        };
        is_incomplete && !(at + 1..content.len()).any(proves_sync)
    }
}

/// The entries of one replication log that stay in a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) bytes: u64,
}

/// The name of the log to which an entry belongs: its key without the sequence number.
pub(super) fn log_of(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(size_of::<u64>())]
}

/// The key ranges of the entries that stay in a segment, by log. It lets a segment expire without being read.
#[derive(Default)]
pub(super) struct Summary(BTreeMap<Vec<u8>, Span>);

impl Summary {
    pub(super) fn add(&mut self, updates: &[Update]) {
        for (key, pointer) in updates
            .iter()
            .filter_map(|it| Some((&it.key[..], it.pointer()?)))
        {
            let bytes = u64::from(pointer.len);
            let Some(span) = self.0.get_mut(log_of(key)) else {
                let (first, last) = (key.to_vec(), key.to_vec());
                self.0
                    .insert(log_of(key).to_vec(), Span { first, last, bytes });
                continue;
            };
            span.bytes += bytes;
            if key > &span.last[..] {
                key.clone_into(&mut span.last);
            } else if key < &span.first[..] {
                key.clone_into(&mut span.first);
            }
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|it| it.bytes).sum()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for span in self.0.values() {
            put_bytes(out, &span.first);
            put_bytes(out, &span.last);
            out.put_u32_le(span.bytes as u32);
        }
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Vec<Span>> {
        let mut spans = Vec::new();
        while !body.is_empty() {
            spans.push(Span {
                first: take_bytes(&mut body)?.to_vec(),
                last: take_bytes(&mut body)?.to_vec(),
                bytes: body.try_get_u32_le().ok()?.into(),
            });
        }
        Some(spans)
    }
}
