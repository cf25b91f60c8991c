//! The canonical binary encoding of everything that is stored, logged or hashed into a digest.
//!
//! A type implements [`Encode`] by writing its fields to an [`Encoder`] and reading them from a [`Decoder`]. Numbers
//! are LEB128 varints, byte strings have a length prefix, and maps are sorted.
//!
//! - A value has exactly one encoding, so equal values have equal digests on all replicas.
//! - A *record* is a top-level value. It starts with its format version ([`FORMAT`]). A record with a newer version is
//!   rejected with an error that names the version.
//! - A record can have an *extension* after its known fields: bytes from a later minor format, which this version
//!   preserves and forwards.
//!
//! `codec/round_trip.rs` contains the property tests that every encoded type uses.

#[cfg(test)]
pub(crate) mod round_trip;

use std::ops::Range;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{KeyRange, KeyspaceId, NodeId, Order, Row, ShardId};
use crate::version::{Ballot, Dot, Origin, ShardEpoch, Stamp, Tag};

/// The format version this build writes, first byte of every record.
pub const FORMAT: u8 = 1;

/// The reason why bytes could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// Written by a newer version of Hansa.
    #[error(
        "the data has format version {found}, but this version of Hansa reads formats up to {FORMAT}; upgrade Hansa"
    )]
    NewerFormat {
        /// The version found.
        found: u8,
    },
    /// Too short, too long, or out of range.
    #[error("cannot decode the data: invalid {what}")]
    Malformed {
        /// The field that was being read.
        what: &'static str,
    },
}

/// The result of decoding.
pub type Decoded<T> = Result<T, DecodeError>;

/// A type with one canonical encoding.
pub trait Encode: Sized {
    /// Appends the encoding.
    fn encode(&self, out: &mut Encoder);
    /// Decodes one value from the front of the input.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid encoding.
    fn decode(input: &mut Decoder) -> Decoded<Self>;

    /// Encodes the value as a record: the format version followed by the fields.
    fn to_record(&self) -> Bytes {
        let mut out = Encoder::record();
        self.encode(&mut out);
        out.finish()
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// [`DecodeError`] when the version is newer or the bytes are malformed.
    fn from_record(bytes: &Bytes) -> Decoded<Self> {
        let mut input = Decoder::record(bytes)?;
        let value = Self::decode(&mut input)?;
        input.end("record")?;
        Ok(value)
    }
}

/// The initial capacity of an encoder, in bytes. Most records and all tokens fit without a reallocation.
const ENCODED_TYPICALLY: usize = 512;

/// The capacity that an encoder reserves after a long byte string, for the short fields that usually follow a value.
const TRAILING_BYTES: usize = 96;

/// A decoder reserves memory for at most this many items of a list before it has read them.
const LIST_ITEMS_RESERVED_MAX: usize = 16;

/// Copies a slice into a `Bytes` that is expected to be cloned.
///
/// `Bytes::copy_from_slice` allocates the reference count separately, at the first clone. For short strings, this function puts the count
/// and the bytes into one allocation. The bytes are padded to one of a few fixed sizes, which wastes about as much memory as the separate
/// count would take.
pub(crate) fn shared_copy(bytes: &[u8]) -> Bytes {
    fn padded<const N: usize>(bytes: &[u8]) -> Bytes {
        let mut array = [0_u8; N];
        array[..bytes.len()].copy_from_slice(bytes);
        let mut shared = Bytes::from_owner(array);
        shared.truncate(bytes.len());
        shared
    }
    // Together with the reference count, each padded size equals a size class of common allocators.
    match bytes.len() {
        1..=24 => padded::<24>(bytes),
        25..=40 => padded::<40>(bytes),
        41..=72 => padded::<72>(bytes),
        73..=104 => padded::<104>(bytes),
        105..=152 => padded::<152>(bytes),
        153..=184 => padded::<184>(bytes),
        185..=216 => padded::<216>(bytes),
        217..=248 => padded::<248>(bytes),
        _ => Bytes::copy_from_slice(bytes),
    }
}

/// Builds an encoding.
pub struct Encoder {
    out: Vec<u8>,
    /// The total length of the byte strings that were left out. Only [`Encoder::measure`] leaves them out.
    omitted: Option<usize>,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder {
            out: Vec::with_capacity(ENCODED_TYPICALLY),
            omitted: None,
        }
    }
}

impl Encoder {
    /// Starts a record with its format version.
    pub fn record() -> Encoder {
        let mut encoder = Encoder::default();
        encoder.u8(FORMAT);
        encoder
    }

    /// Encodes a record whose byte strings total `string_bytes`, and whose other fields form `parts` short groups. The buffer then needs
    /// no reallocation, which would copy the strings again.
    pub(crate) fn sized_record(value: &impl Encode, string_bytes: usize, parts: usize) -> Bytes {
        let capacity = (string_bytes + parts * TRAILING_BYTES).max(ENCODED_TYPICALLY);
        let mut encoder = Encoder {
            out: Vec::with_capacity(capacity),
            omitted: None,
        };
        encoder.u8(FORMAT);
        value.encode(&mut encoder);
        encoder.finish()
    }

    /// The number of bytes that `encode` writes. Its byte strings are not copied.
    pub(crate) fn measure(encode: impl FnOnce(&mut Encoder)) -> usize {
        let mut encoder = Encoder {
            omitted: Some(0),
            ..Encoder::default()
        };
        encode(&mut encoder);
        encoder.len() + encoder.omitted.unwrap_or(0)
    }

    /// Returns the bytes with little spare capacity, because some encodings are kept for a long time.
    pub fn finish(self) -> Bytes {
        // An allocator rounds a size up by about an eighth anyway.
        let spare_max = TRAILING_BYTES.max(self.out.len() / 8);
        match self.out.len() <= ENCODED_TYPICALLY {
            // Copying a small buffer is faster than shrinking its allocation.
            true => shared_copy(&self.out),
            false if self.out.capacity() - self.out.len() <= spare_max => self.out.into(),
            false => self.out.into_boxed_slice().into(),
        }
    }

    /// How many bytes there are so far.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether nothing was written yet.
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Writes one byte.
    pub fn u8(&mut self, value: u8) {
        self.out.push(value);
    }

    /// Writes a flag.
    pub fn bool(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    /// Writes a number as a varint, so small numbers are short.
    pub fn number(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }

    /// Writes a byte string.
    pub fn bytes(&mut self, value: &[u8]) {
        self.number(value.len() as u64);
        if let Some(omitted) = &mut self.omitted {
            *omitted += value.len();
            return;
        }
        if value.len() > self.out.capacity() - self.out.len() {
            // An exact fit would make the next field double the buffer, and copy the string again.
            self.out.reserve(value.len() + TRAILING_BYTES);
        }
        self.out.extend_from_slice(value);
    }

    /// Writes a value.
    pub fn put<T: Encode>(&mut self, value: &T) {
        value.encode(self);
    }

    /// Writes an optional value.
    pub fn option<T: Encode>(&mut self, value: Option<&T>) {
        self.bool(value.is_some());
        if let Some(value) = value {
            value.encode(self);
        }
    }

    /// Writes a list. A map is written as the sorted list of its pairs.
    pub fn list<T: Encode>(&mut self, items: impl ExactSizeIterator<Item = T>) {
        self.number(items.len() as u64);
        for item in items {
            item.encode(self);
        }
    }
}

/// Reads the fields of an encoding.
pub struct Decoder {
    input: Bytes,
    /// The offset of the next unread byte.
    at: usize,
}

impl Decoder {
    /// Creates a decoder for fields without a format version.
    pub fn new(input: &Bytes) -> Decoder {
        Decoder {
            input: input.clone(),
            at: 0,
        }
    }

    /// Creates a decoder for a record, and checks the record's format version.
    ///
    /// # Errors
    /// [`DecodeError::NewerFormat`] if the version is newer. [`DecodeError::Malformed`] if the input is empty or the version is zero.
    pub fn record(input: &Bytes) -> Decoded<Decoder> {
        let mut decoder = Decoder::new(input);
        match decoder.u8("format version")? {
            FORMAT => Ok(decoder),
            found if found > FORMAT => Err(DecodeError::NewerFormat { found }),
            _ => Err(DecodeError::Malformed {
                what: "format version",
            }),
        }
    }

    /// Whether everything was read.
    pub fn is_empty(&self) -> bool {
        self.left() == 0
    }

    /// How many bytes are not read yet.
    fn left(&self) -> usize {
        self.input.len() - self.at
    }

    /// Checks that everything was read.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if unread bytes remain.
    pub fn end(&self, what: &'static str) -> Decoded<()> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::Malformed { what })
        }
    }

    /// Returns the remaining bytes, which are an extension from a later minor format.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.input.slice(self.at..);
        self.at = self.input.len();
        rest
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if no byte remains.
    pub fn u8(&mut self, what: &'static str) -> Decoded<u8> {
        let byte = self.input.get(self.at).copied();
        self.at += usize::from(byte.is_some());
        byte.ok_or(DecodeError::Malformed { what })
    }

    /// Reads a flag.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if the byte is neither 0 nor 1.
    pub fn bool(&mut self, what: &'static str) -> Decoded<bool> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Malformed { what }),
        }
    }

    /// Reads a number. Only the shortest form is accepted, so that each value has one encoding.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if the encoding is longer than necessary, or the number exceeds 64 bits.
    pub fn number(&mut self, what: &'static str) -> Decoded<u64> {
        let (mut value, mut used, mut is_valid) = (0_u64, 0, false);
        for (index, byte) in self.input[self.at..].iter().take(10).enumerate() {
            used = index + 1;
            let bits = u64::from(byte & 0x7f);
            if index == 9 && bits > 1 {
                break;
            }
            value |= bits << (7 * index);
            if byte & 0x80 == 0 {
                is_valid = *byte != 0 || index == 0;
                break;
            }
        }
        self.at += used;
        match is_valid {
            true => Ok(value),
            false => Err(DecodeError::Malformed { what }),
        }
    }

    /// Reads a number that must fit in a smaller type.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if the number does not fit.
    pub(crate) fn small<T: TryFrom<u64>>(&mut self, what: &'static str) -> Decoded<T> {
        T::try_from(self.number(what)?).map_err(|_| DecodeError::Malformed { what })
    }

    /// Reads a byte string that shares the input's memory.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if the string is longer than the remaining input.
    pub fn bytes(&mut self, what: &'static str) -> Decoded<Bytes> {
        let range = self.skip_bytes(what)?;
        Ok(self.input.slice(range))
    }

    /// Reads a byte string into its own allocation, which does not keep the input alive.
    fn copied_bytes(&mut self, what: &'static str) -> Decoded<Bytes> {
        let range = self.skip_bytes(what)?;
        Ok(shared_copy(&self.input[range]))
    }

    /// Moves past a byte string, and returns its position in the input.
    fn skip_bytes(&mut self, what: &'static str) -> Decoded<Range<usize>> {
        let length = self.length(what)?;
        let from = self.at;
        self.at += length;
        Ok(from..self.at)
    }

    /// Reads a value.
    ///
    /// # Errors
    /// Any error from decoding the value.
    pub fn get<T: Encode>(&mut self) -> Decoded<T> {
        T::decode(self)
    }

    /// Reads an optional value.
    ///
    /// # Errors
    /// Any error from decoding the value.
    pub fn option<T: Encode>(&mut self) -> Decoded<Option<T>> {
        self.bool("presence flag")?.then(|| self.get()).transpose()
    }

    /// Reads a list. Its length is checked against the input before anything is allocated.
    ///
    /// # Errors
    /// Any error from decoding the length or an item.
    pub fn list<T: Encode>(&mut self, what: &'static str) -> Decoded<Vec<T>> {
        let length = self.length(what)?;
        let mut items = Vec::with_capacity(length.min(LIST_ITEMS_RESERVED_MAX));
        for _ in 0..length {
            items.push(self.get()?);
        }
        Ok(items)
    }

    /// The length of a list or a byte string, which cannot exceed the rest of the input.
    fn length(&mut self, what: &'static str) -> Decoded<usize> {
        let length: usize = self.small(what)?;
        match length <= self.left() {
            true => Ok(length),
            false => Err(DecodeError::Malformed { what }),
        }
    }

    /// Reads the pairs of a map. The keys must be strictly ascending, so that each map has one encoding. `key` converts
    /// a number to a key, or returns `None` if the number is invalid.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if a key is invalid or out of order, or any error from decoding a value.
    pub fn map<K: Ord + Copy, V: Encode>(
        &mut self,
        what: &'static str,
        key: impl Fn(u64) -> Option<K>,
    ) -> Decoded<Vec<(K, V)>> {
        let mut last = None;
        let pairs = self.list::<(u64, V)>(what)?.into_iter();
        pairs
            .map(|(number, value)| {
                let key = key(number).filter(|key| last.is_none_or(|last| last < *key));
                last = key;
                Ok((key.ok_or(DecodeError::Malformed { what })?, value))
            })
            .collect()
    }

    /// Like [`Decoder::map`], but does not allocate. `accept` takes each pair, and returns whether the pair is valid.
    pub(crate) fn pairs<V: Encode>(
        &mut self,
        what: &'static str,
        mut accept: impl FnMut(u64, V) -> bool,
    ) -> Decoded<()> {
        let mut last = None;
        let mut is_valid = true;
        for _ in 0..self.length(what)? {
            let (key, value): (u64, V) = self.get()?;
            is_valid = is_valid && last < Some(key) && accept(key, value);
            last = Some(key);
        }
        match is_valid {
            true => Ok(()),
            false => Err(DecodeError::Malformed { what }),
        }
    }
}

impl Encode for Bytes {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(self);
    }
    fn decode(input: &mut Decoder) -> Decoded<Bytes> {
        input.bytes("byte string")
    }
}

impl Encode for u64 {
    fn encode(&self, out: &mut Encoder) {
        out.number(*self);
    }
    fn decode(input: &mut Decoder) -> Decoded<u64> {
        input.number("number")
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.0);
        out.put(&self.1);
    }
    fn decode(input: &mut Decoder) -> Decoded<(A, B)> {
        Ok((input.get()?, input.get()?))
    }
}

impl Encode for KeyRange {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(self.start());
        out.bytes(self.end());
    }
    fn decode(input: &mut Decoder) -> Decoded<KeyRange> {
        Ok(KeyRange::new(input.bytes("range")?, input.bytes("range")?))
    }
}

impl Encode for Order {
    fn encode(&self, out: &mut Encoder) {
        out.bool(self.is_descending());
    }
    fn decode(input: &mut Decoder) -> Decoded<Order> {
        Ok(match input.bool("order")? {
            true => Order::Descending,
            false => Order::Ascending,
        })
    }
}

impl Encode for Hlc {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.0);
    }
    fn decode(input: &mut Decoder) -> Decoded<Hlc> {
        Ok(Hlc(input.number("clock value")?))
    }
}

impl Encode for Origin {
    fn encode(&self, out: &mut Encoder) {
        out.number(u64::from(self.node.0));
        out.number(u64::from(self.incarnation));
    }
    fn decode(input: &mut Decoder) -> Decoded<Origin> {
        Ok(Origin {
            node: NodeId(input.small("node")?),
            incarnation: input.small("incarnation")?,
        })
    }
}

impl Encode for Dot {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.origin);
        out.number(self.seq);
    }
    fn decode(input: &mut Decoder) -> Decoded<Dot> {
        Ok(Dot {
            origin: input.get()?,
            seq: input.number("seq")?,
        })
    }
}

impl Encode for Ballot {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.n);
        out.put(&self.origin);
    }
    fn decode(input: &mut Decoder) -> Decoded<Ballot> {
        Ok(Ballot {
            n: input.number("ballot")?,
            origin: input.get()?,
        })
    }
}

impl Encode for Stamp {
    fn encode(&self, out: &mut Encoder) {
        out.number(u64::from(self.strong_version));
        out.put(&self.hlc);
        match &self.tag {
            Tag::Strong(ballot, index) => {
                out.u8(0);
                out.put(ballot);
                out.number(u64::from(*index));
            }
            Tag::Entry(dot) => {
                out.u8(1);
                out.put(dot);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Stamp> {
        Ok(Stamp {
            strong_version: input.small("strong version")?,
            hlc: input.get()?,
            tag: match input.u8("stamp tag")? {
                0 => Tag::Strong(input.get()?, input.small("group index")?),
                1 => Tag::Entry(input.get()?),
                _ => return Err(DecodeError::Malformed { what: "stamp tag" }),
            },
        })
    }
}

impl Encode for ShardId {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.keyspace.0.into());
        out.number(self.index.into());
    }
    fn decode(input: &mut Decoder) -> Decoded<ShardId> {
        Ok(ShardId {
            keyspace: KeyspaceId(input.small("keyspace")?),
            index: input.small("shard")?,
        })
    }
}

impl Encode for ShardEpoch {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.n);
        out.number(u64::from(self.proposer));
    }
    fn decode(input: &mut Decoder) -> Decoded<ShardEpoch> {
        Ok(ShardEpoch {
            n: input.number("epoch")?,
            proposer: input.small("epoch proposer")?,
        })
    }
}

impl Encode for Row {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(self.as_bytes());
    }
    fn decode(input: &mut Decoder) -> Decoded<Row> {
        // Copy the key. Row keys stay in in-memory tables, and a slice would keep its whole input alive.
        // Even a short input can be part of a large receive buffer or storage block.
        let name = input.copied_bytes("row")?;
        Row::from_bytes(name).ok_or(DecodeError::Malformed { what: "row" })
    }
}

#[cfg(test)]
round_trip::round_trip_tests!(
    KeyRange,
    Order,
    Bytes,
    u64,
    Hlc,
    Origin,
    Dot,
    Ballot,
    Stamp,
    ShardId,
    ShardEpoch,
    Row,
    (u64, Hlc)
);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn numbers_round_trip(value in any::<u64>()) {
            let mut out = Encoder::default();
            out.number(value);
            let mut input = Decoder::new(&out.finish());
            prop_assert_eq!(input.number("n"), Ok(value));
            prop_assert!(input.is_empty());
        }

        #[test]
        fn one_value_has_one_encoding(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            let bytes = Bytes::from(bytes);
            let mut input = Decoder::new(&bytes);
            if let Ok(value) = input.number("n") {
                let mut out = Encoder::default();
                out.number(value);
                prop_assert_eq!(&out.finish()[..], &bytes[..bytes.len() - input.rest().len()]);
            }
        }
    }

    #[test]
    fn shared_copy_keeps_the_bytes_at_every_length() {
        let bytes: Vec<u8> = (1..=u8::MAX).collect();
        for length in 0..=bytes.len() {
            assert_eq!(shared_copy(&bytes[..length])[..], bytes[..length]);
        }
    }

    #[test]
    fn a_long_value_is_copied_once_when_it_is_encoded() {
        let mut out = Encoder::record();
        out.bytes(&[7; 4000]);
        let (buffer, capacity) = (out.out.as_ptr(), out.out.capacity());
        out.number(u64::MAX);
        assert_eq!(out.out.capacity(), capacity);
        assert_eq!(out.finish().as_ptr(), buffer);
    }

    #[test]
    fn measuring_gives_the_length_of_an_encoding_without_copying_its_strings() {
        let encode = |out: &mut Encoder| {
            out.bytes(&[7; 4000]);
            out.number(300);
            out.bytes(b"tail");
        };
        let mut whole = Encoder::default();
        encode(&mut whole);
        let measured = Encoder::measure(|out| {
            encode(out);
            assert_eq!(out.out.len(), 5);
        });
        assert_eq!(measured, whole.len());
    }

    #[test]
    fn the_expected_size_does_not_change_a_record() {
        let value = Bytes::from(vec![7; 4000]);
        for expected in [0, 3999, 4000, 100_000] {
            assert_eq!(
                Encoder::sized_record(&value, expected, 1),
                value.to_record()
            );
        }
    }

    #[test]
    fn a_decoded_row_does_not_keep_its_input_alive() {
        let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
        let record = row.to_record();
        let decoded = Row::from_record(&record).unwrap();
        assert_eq!(decoded, row);
        assert!(!record.as_ptr_range().contains(&decoded.as_bytes().as_ptr()));
    }

    #[test]
    fn newer_format_is_rejected_with_its_version() {
        let record = Bytes::from_static(&[9, 1]);
        assert_eq!(
            u64::from_record(&record),
            Err(DecodeError::NewerFormat { found: 9 })
        );
    }
}
