//! Coded symbols: updating, adding, subtracting and encoding them.
//!
//! An *item* is the hash of one row in one state, and a *symbol* is the sum of some items of a set. Each set defines an endless *stream*
//! of symbols, of which replicas compute and exchange only the beginning (see `sketch.rs`).

use std::ops::Range;

use super::item::Item;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::limits::{SKETCH_KEPT_SYMBOLS, SKETCH_MESSAGE_SYMBOLS_MAX, SKETCH_SYMBOLS_MAX};

/// The size of an encoded symbol in bytes: the sum and the count.
const SYMBOL_BYTES: usize = 17;
/// The factor by which the number of symbols grows each time that all items are scanned to compute more symbols.
const PASS_TIMES: u32 = 4;

/// The sum of some items of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Symbol {
    /// The XOR of all items, so an item that is added twice cancels out.
    sum: u128,
    /// The number of items, modulo 256. In a difference, the number of remote items minus the number of local items.
    ///
    /// The count shows whether the symbol may hold a single item, and from which side. Eight bits are enough for that, and take one byte
    /// on the wire. The alternative is to send the full count as its deviation from the expected count, which would take two bytes in the
    /// first symbols of a large set.
    count: u8,
}

impl Symbol {
    /// Adds an item `times` times, modulo 256: 1 adds it, and 255 removes it.
    pub(super) fn add(&mut self, item: Item, times: u8) {
        self.sum ^= item.bits();
        self.count = self.count.wrapping_add(times);
    }

    /// Whether the count is that of a single item from either side. This check is cheaper than the checksum.
    pub(super) fn may_be_single(self) -> bool {
        matches!(self.count, 1 | u8::MAX)
    }

    /// Returns the item and its count if the symbol contains exactly one item.
    pub(super) fn single(self) -> Option<(Item, u8)> {
        let item = self.may_be_single().then(|| Item::from_bits(self.sum));
        Some((item??, self.count))
    }
}

/// A range of consecutive symbols of a set of items, and the set's [total](Symbols::total).
///
/// Each item must be added only once, because an item that is added twice cancels out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Symbols {
    /// The index of the first symbol.
    first: u32,
    total: u64,
    symbols: Vec<Symbol>,
}

impl Symbols {
    /// Creates the symbols of the empty set at these indexes, up to [`SKETCH_SYMBOLS_MAX`].
    pub fn new(range: Range<u32>) -> Symbols {
        let end = range.end.min(SKETCH_SYMBOLS_MAX);
        Symbols {
            first: range.start,
            total: 0,
            symbols: vec![Symbol::default(); end.saturating_sub(range.start) as usize],
        }
    }

    /// Creates the first `SKETCH_KEPT_SYMBOLS` symbols of the empty set. A caller can keep these symbols up to date with `add` and `remove`
    /// as rows are written.
    pub fn kept() -> Symbols {
        Symbols::new(0..SKETCH_KEPT_SYMBOLS)
    }

    /// Creates empty symbols for the next range of indexes, which makes the stream four times as long. The caller must add the items of
    /// the same set again. The result has no symbols once the stream has reached [`SKETCH_SYMBOLS_MAX`].
    pub fn following(&self) -> Symbols {
        let end = self.range().end;
        Symbols::new(end..end.saturating_mul(PASS_TIMES))
    }

    /// The indexes of the symbols.
    pub fn range(&self) -> Range<u32> {
        self.first..self.first + self.symbols.len() as u32
    }

    /// The sum of a hash of every item, modulo 2^64. It is the same for every range of symbols, and sets with the same
    /// total are equal.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn symbols(&self) -> &[Symbol] {
        &self.symbols
    }

    /// Adds an item to the set, such as the new state of a written row.
    pub fn add(&mut self, item: Item) {
        self.total = self.total.wrapping_add(item.summand());
        self.count(item, 1);
    }

    /// Removes an item from the set, such as the old state of a written row.
    pub fn remove(&mut self, item: Item) {
        self.total = self.total.wrapping_sub(item.summand());
        self.count(item, u8::MAX);
    }

    fn count(&mut self, item: Item, times: u8) {
        let end = self.range().end;
        let mut places = item.places();
        while places.at < end {
            let at = places.at.checked_sub(self.first);
            if let Some(symbol) = at.and_then(|at| self.symbols.get_mut(at as usize)) {
                symbol.add(item, times);
            }
            places.advance();
        }
    }

    /// Adds all items of a disjoint set. Only the symbols in both ranges remain.
    pub fn merge(&mut self, other: &Symbols) {
        *self = self.with(other, u64::wrapping_add, u8::wrapping_add);
    }

    /// Subtracts another set, for decoding by [`Difference`](super::Difference). The result has only the symbols in
    /// both ranges.
    #[must_use]
    pub fn minus(&self, other: &Symbols) -> Symbols {
        self.with(other, u64::wrapping_sub, u8::wrapping_sub)
    }

    fn with(
        &self,
        other: &Symbols,
        total: fn(u64, u64) -> u64,
        count: fn(u8, u8) -> u8,
    ) -> Symbols {
        let mut both = self.part(other.range());
        both.total = total(self.total, other.total);
        let theirs = other.part(both.range());
        for (mine, theirs) in both.symbols.iter_mut().zip(theirs.symbols) {
            mine.sum ^= theirs.sum;
            mine.count = count(mine.count, theirs.count);
        }
        both
    }

    /// The number of items in each symbol, modulo 256. In a difference, the number of remote items minus the number of
    /// local items.
    pub fn counts(&self) -> impl Iterator<Item = u8> {
        self.symbols.iter().map(|symbol| symbol.count)
    }

    /// The symbols in a range.
    #[must_use]
    pub fn part(&self, range: Range<u32>) -> Symbols {
        let own = self.range();
        let first = range.start.clamp(own.start, own.end);
        let end = range.end.clamp(first, own.end);
        let at = |index: u32| (index - own.start) as usize;
        Symbols {
            first,
            total: self.total,
            symbols: self.symbols[at(first)..at(end)].to_vec(),
        }
    }

    /// Splits the symbols into pieces that each fit in a message.
    pub fn pieces(&self) -> impl Iterator<Item = Symbols> {
        let starts = self.range().step_by(SKETCH_MESSAGE_SYMBOLS_MAX as usize);
        starts.map(|start| self.part(start..start + SKETCH_MESSAGE_SYMBOLS_MAX))
    }
}

/// Estimates the number of differing items from the counts of the first symbols of a difference. `more` is the size of
/// the remote set minus the size of the local set. The error is about a third with 24 symbols, and a tenth with 200.
pub fn guess(counts: &[u8], more: i64) -> u32 {
    // An item adds 1 or -1 to the count of each symbol that contains it, so the variance of the counts grows with the
    // number of items.
    let spread = |(place, count): (usize, &u8)| {
        let next = place as f64 + 1.0;
        let share = (2.0 * next - 1.0) / (next * next);
        let expected = more as f64 * share;
        let off = i64::from(*count).wrapping_sub(expected.round() as i64) as i8;
        let off = f64::from(off) + expected.round() - expected;
        off * off / (share * (1.0 - share))
    };
    // Skip the first symbol, which contains every item.
    let behind = counts.iter().enumerate().skip(1);
    let guess = behind.map(spread).sum::<f64>() / (counts.len().max(2) - 1) as f64;
    (guess as u32).max(u32::try_from(more.unsigned_abs()).unwrap_or(u32::MAX))
}

impl Encode for Symbols {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.first.into());
        let mut packed = self.total.to_le_bytes().to_vec();
        packed.reserve_exact(self.symbols.len() * SYMBOL_BYTES);
        for symbol in &self.symbols {
            packed.extend_from_slice(&symbol.sum.to_le_bytes());
            packed.push(symbol.count);
        }
        out.bytes(&packed);
    }

    /// Rejects an empty list, more symbols than fit in a message, and indexes beyond [`SKETCH_SYMBOLS_MAX`].
    fn decode(input: &mut Decoder) -> Decoded<Symbols> {
        let malformed = DecodeError::Malformed { what: "symbols" };
        let first: u32 = input.small("first symbol")?;
        let packed = input.bytes("symbols")?;
        let (total, packed) = packed.split_first_chunk().ok_or(malformed.clone())?;
        let (packed, rest) = packed.as_chunks::<SYMBOL_BYTES>();
        let count = packed.len() as u32;
        let fits = (1..=SKETCH_MESSAGE_SYMBOLS_MAX).contains(&count)
            && first <= SKETCH_SYMBOLS_MAX - count;
        if !fits || !rest.is_empty() {
            return Err(malformed);
        }
        let symbol = |[sum @ .., count]: &[u8; SYMBOL_BYTES]| Symbol {
            sum: u128::from_le_bytes(*sum),
            count: *count,
        };
        Ok(Symbols {
            first,
            total: u64::from_le_bytes(*total),
            symbols: packed.iter().map(symbol).collect(),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Symbols);
