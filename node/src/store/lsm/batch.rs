//! The encoding of a batch in the journal.
//!
//! ```text
//! deletion:  0x00 + family | key
//! put:       0x10 + family | key | record
//! entry:     0x20 + family | key | record
//! row:       0x30 + family | source | position | key length | shared length | record
//! ```
//!
//! Numbers are varints, and keys and records begin with their length. A *record* is a value in its stored form (`store/record.rs`), so the
//! journal is encrypted like the tables.
//!
//! An *entry* is a put that stays in the journal: its tree gets a [`Pointer`] instead of the record.
//!
//! A *row* is a put that borrows most of its bytes from a replication log entry of the same batch, the item with the number `source`.
//! That entry's value has the row's key at `position`, followed by the shared bytes. The row's value is the first byte of the item's own
//! value, the shared bytes, and the rest of the item's own value.

use bytes::{Buf as _, BufMut as _, Bytes};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::record::Entry;
use lsm_tree::{InternalValue, SeqNo, Slice, ValueType};
use prost::encoding::{decode_varint, encode_varint};

use super::broken;
use crate::store::keyring::Keyring;
use crate::store::raw::RawBatch;
use crate::store::{StoreError, record};

const DELETION: u8 = 0x00;
const PUT: u8 = 0x10;
const ENTRY: u8 = 0x20;
const ROW: u8 = 0x30;

/// A smaller log entry is stored in its tree, in bytes. A segment of small entries consists largely of keys and other records, so
/// retaining it would waste more space than a second write of the entries costs.
pub(super) const POINTER_FROM_BYTES: usize = 512;

/// A row borrows from a log entry only if that saves at least this many bytes.
const SHARED_BYTES_MIN: usize = 256;

/// The place of a record in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pointer {
    pub(super) segment: u32,
    pub(super) at: u32,
    pub(super) len: u32,
}

impl Pointer {
    /// A pointer begins with a zero, which no record does.
    const BYTES: usize = 13;

    /// Parses a value of a family's tree. Returns `None` if it is a record.
    pub(super) fn parse(family: Family, value: &[u8]) -> Option<Pointer> {
        let is_possible = family == Family::Log && value.len() == Pointer::BYTES;
        let mut rest = value.strip_prefix(&[0]).filter(|_| is_possible)?;
        Some(Pointer {
            segment: rest.get_u32_le(),
            at: rest.get_u32_le(),
            len: rest.get_u32_le(),
        })
    }

    pub(super) fn end(self) -> u32 {
        self.at + self.len
    }

    /// The encoded pointer to a record that ends `end` bytes after this position.
    fn to_record(self, end: usize, record: &[u8]) -> Slice {
        let mut bytes = [0; Pointer::BYTES];
        let mut out = &mut bytes[1..];
        out.put_u32_le(self.segment);
        out.put_u32_le(self.at.wrapping_add((end - record.len()) as u32));
        out.put_u32_le(record.len() as u32);
        bytes.into()
    }
}

/// The size of the record that a value of a tree holds or points to.
pub(super) fn record_bytes(family: Family, value: &[u8]) -> usize {
    Pointer::parse(family, value).map_or(value.len(), |it| it.len as usize)
}

/// One write to a tree.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Update {
    pub(super) family: Family,
    pub(super) key: Slice,
    /// A record or a pointer, or `None` for a deletion.
    pub(super) value: Option<Slice>,
}

impl Update {
    pub(super) fn pointer(&self) -> Option<Pointer> {
        Pointer::parse(self.family, self.value.as_ref()?)
    }

    pub(super) fn deletes_log_entry(&self) -> bool {
        self.family == Family::Log && self.value.is_none()
    }

    pub(super) fn at(self, seqno: SeqNo) -> InternalValue {
        match self.value {
            Some(value) => InternalValue::from_components(self.key, value, seqno, ValueType::Value),
            None => InternalValue::new_tombstone(self.key, seqno),
        }
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn take_number(input: &mut &[u8]) -> Option<usize> {
    decode_varint(input).ok()?.try_into().ok()
}

pub(super) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_number(input)?;
    input.split_off(..len)
}

/// The bytes that a row shares with a log entry.
#[derive(Clone, Copy)]
struct Shared {
    source: usize,
    position: usize,
    len: usize,
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    const CHUNK: usize = 32;
    let chunks = a
        .as_chunks::<CHUNK>()
        .0
        .iter()
        .zip(b.as_chunks::<CHUNK>().0);
    let at = chunks.take_while(|(a, b)| a == b).count() * CHUNK;
    at + a[at..]
        .iter()
        .zip(&b[at..])
        .take_while(|(a, b)| a == b)
        .count()
}

/// Finds the bytes that each of the sorted `rows` shares with one of the `entries`. The bytes themselves are compared, so a change in the
/// core's encoding could only make the journal larger.
fn find_shared(entries: &[&Write], rows: &[&Write]) -> Vec<Option<Shared>> {
    let mut found = vec![None; rows.len()];
    for (source, write) in entries.iter().enumerate() {
        let value = write
            .value
            .as_ref()
            .filter(|it| it.len() > SHARED_BYTES_MIN && !rows.is_empty());
        let Some((value, Ok(entry))) = value.map(|it| (it, Entry::from_record(it))) else {
            continue;
        };
        let mut from = 0;
        for change in &entry.changes {
            let key = &change.row.as_bytes()[..];
            let Ok(index) = rows.binary_search_by(|it| it.key[..].cmp(key)) else {
                continue;
            };
            let Some(skipped) = value[from..]
                .windows(key.len())
                .position(|it| it[0] == key[0] && it == key)
            else {
                break;
            };
            let position = from + skipped;
            from = position + key.len();
            let state = rows[index].value.as_ref().and_then(|it| it.get(1..));
            let len = common_prefix(&value[from..], state.unwrap_or_default());
            if len >= SHARED_BYTES_MIN {
                found[index] = Some(Shared {
                    source,
                    position,
                    len,
                });
                // The match can extend a few bytes into the next change by chance.
                from += len - size_of::<u128>();
            }
        }
    }
    found
}

/// Appends a batch to `out`, and returns its writes to the trees. The first appended byte will be at `start` in the journal.
pub(super) fn encode(batch: &RawBatch<'_>, start: Pointer, out: &mut Vec<u8>) -> Vec<Update> {
    let shared = find_shared(batch.of(Family::Log), batch.of(Family::Data));
    let (mut updates, first) = (Vec::with_capacity(batch.len()), out.len());
    let (mut record, mut own) = (Vec::new(), Vec::new());
    // The log entries come first, so that rows can refer to them.
    let others = Family::ALL.into_iter().filter(|it| *it != Family::Log);
    for family in [Family::Log].into_iter().chain(others) {
        for (index, write) in batch.of(family).iter().enumerate() {
            let key = Slice::new(&write.key);
            let Some(value) = &write.value else {
                out.push(DELETION | family as u8);
                put_bytes(out, &key);
                updates.push(Update {
                    family,
                    key,
                    value: None,
                });
                continue;
            };
            batch.encode(write, value, &mut record);
            let stored = if family == Family::Data
                && let Some(shared) = shared[index]
            {
                let whole = Slice::new(&record);
                out.push(ROW | family as u8);
                for number in [shared.source, shared.position, key.len(), shared.len] {
                    encode_varint(number as u64, out);
                }
                value[..1].clone_into(&mut own);
                own.extend_from_slice(&value[1 + shared.len..]);
                batch.encode(write, &own, &mut record);
                put_bytes(out, &record);
                whole
            } else {
                let stays = family == Family::Log && record.len() >= POINTER_FROM_BYTES;
                out.push(if stays { ENTRY } else { PUT } | family as u8);
                put_bytes(out, &key);
                put_bytes(out, &record);
                match stays {
                    true => start.to_record(out.len() - first, &record),
                    false => Slice::new(&record),
                }
            };
            updates.push(Update {
                family,
                key,
                value: Some(stored),
            });
        }
    }
    updates
}

/// A log entry of the batch that is being decoded.
struct Source<'a> {
    key: &'a [u8],
    record: &'a [u8],
    /// The decrypted value, once a row has needed it.
    value: Option<Bytes>,
}

fn malformed() -> StoreError {
    broken("a batch in the journal is malformed".to_owned())
}

/// Returns the writes of a batch whose `body` is at `start` in the journal.
pub(super) fn decode(
    body: &[u8],
    start: Pointer,
    keys: Option<&Keyring>,
) -> Result<Vec<Update>, StoreError> {
    let (mut input, mut updates, mut sources) = (body, Vec::new(), Vec::new());
    while let Ok(tag) = input.try_get_u8() {
        let (kind, family) = (
            tag & 0xf0,
            *Family::ALL
                .get(usize::from(tag & 0x0f))
                .ok_or_else(malformed)?,
        );
        if kind == ROW {
            updates.push(decode_row(&mut input, family, &mut sources, keys)?);
            continue;
        }
        let key = take_bytes(&mut input).ok_or_else(malformed)?;
        let record = match kind {
            DELETION => &[],
            PUT | ENTRY => take_bytes(&mut input).ok_or_else(malformed)?,
            _ => return Err(malformed()),
        };
        if family == Family::Log {
            sources.push(Source {
                key,
                record,
                value: None,
            });
        }
        let value = match kind {
            ENTRY => Some(start.to_record(body.len() - input.len(), record)),
            _ => (kind == PUT).then(|| record.into()),
        };
        updates.push(Update {
            family,
            key: key.into(),
            value,
        });
    }
    Ok(updates)
}

fn decode_row(
    input: &mut &[u8],
    family: Family,
    sources: &mut [Source<'_>],
    keys: Option<&Keyring>,
) -> Result<Update, StoreError> {
    let mut number = || take_number(input).ok_or_else(malformed);
    let (source, position, key_len, len) = (number()?, number()?, number()?, number()?);
    let stored = take_bytes(input).ok_or_else(malformed)?;
    let source = sources.get_mut(source).ok_or_else(malformed)?;
    let entry = match &mut source.value {
        Some(value) => value,
        empty => empty.insert(record::unwrap(
            keys,
            Family::Log,
            source.key,
            Bytes::copy_from_slice(source.record),
        )?),
    };
    let (key, rest) = entry
        .get(position..)
        .and_then(|it| it.split_at_checked(key_len))
        .ok_or_else(malformed)?;
    let own = record::unwrap(keys, family, key, Bytes::copy_from_slice(stored))?;
    let (head, tail) = own.split_at_checked(1).ok_or_else(malformed)?;
    let value = [head, rest.get(..len).ok_or_else(malformed)?, tail].concat();
    let whole = record::wrap(keys, record::format_of(stored), family, key, &value);
    Ok(Update {
        family,
        key: key.into(),
        value: Some(Slice::new(&whole)),
    })
}
