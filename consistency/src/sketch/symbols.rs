//! Coded symbols: updating, adding, subtracting and encoding them.

use std::ops::Range;

use super::item::Item;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::limits::{SKETCH_KEPT_SYMBOLS, SKETCH_MESSAGE_SYMBOLS_MAX, SKETCH_SYMBOLS_MAX};

/// An encoded symbol, bytes: the sum and the count.
const SYMBOL_BYTES: usize = 17;
/// By how much a pass over all items makes the stream longer.
const PASS_TIMES: u32 = 4;

/// The sum of some items of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Symbol {
    /// All bits of all items, added without carry: what is added twice is gone.
    sum: u128,
    /// How many there are, modulo 256; of a difference, how many more there are there than here.
    ///
    /// It tells one item from several, and whose it is. For that 8 bits do as well as all, and cost one byte on the wire,
    /// where the deviation from the count that is to be expected would take two in the first symbols of a large set.
    count: u8,
}

impl Symbol {
    /// Adds an item so many times, modulo 256: once, or once less.
    pub(super) fn add(&mut self, item: Item, times: u8) {
        self.sum ^= item.bits();
        self.count = self.count.wrapping_add(times);
    }

    /// Whether it looks like a single item of either side, at a glance.
    pub(super) fn may_be_single(self) -> bool {
        matches!(self.count, 1 | u8::MAX)
    }

    /// The item that it consists of, and its count.
    pub(super) fn single(self) -> Option<(Item, u8)> {
        let item = self.may_be_single().then(|| Item::from_bits(self.sum));
        Some((item??, self.count))
    }
}

/// Some consecutive symbols of a set of items, and its total.
///
/// An item is in a set once: what is added twice cancels itself out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Symbols {
    /// The index of the first one.
    first: u32,
    total: u64,
    symbols: Vec<Symbol>,
}

impl Symbols {
    /// Those of the empty set at these indices, up to [`SKETCH_SYMBOLS_MAX`].
    pub fn new(range: Range<u32>) -> Symbols {
        let end = range.end.min(SKETCH_SYMBOLS_MAX);
        Symbols {
            first: range.start,
            total: 0,
            symbols: vec![Symbol::default(); end.saturating_sub(range.start) as usize],
        }
    }

    /// The first ones of the empty set, as many as a replica keeps up to date.
    pub fn kept() -> Symbols {
        Symbols::new(0..SKETCH_KEPT_SYMBOLS)
    }

    /// Room for those that follow, three times as many as there are up to here: the items of the same set have to be added
    /// once more. Empty at [`SKETCH_SYMBOLS_MAX`].
    pub fn following(&self) -> Symbols {
        let end = self.range().end;
        Symbols::new(end..end.saturating_mul(PASS_TIMES))
    }

    /// Their indices.
    pub fn range(&self) -> Range<u32> {
        self.first..self.first + self.symbols.len() as u32
    }

    /// The sum of a hash of every item, modulo 2^64, the same whichever symbols these are: sets with the same total are equal.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn symbols(&self) -> &[Symbol] {
        &self.symbols
    }

    /// An item comes into the set: a row is written, in its new state.
    pub fn add(&mut self, item: Item) {
        self.total = self.total.wrapping_add(item.summand());
        self.count(item, 1);
    }

    /// An item leaves the set: a row is written, in the state that it had.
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

    /// The items of another set without any of these come in, all at once. What is left are the symbols that both have.
    pub fn merge(&mut self, other: &Symbols) {
        *self = self.with(other, u64::wrapping_add, u8::wrapping_add);
    }

    /// Those of the difference to another set, for [`Difference`](super::Difference): of the symbols that both have.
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

    /// How many items each of them counts, modulo 256: of a difference, how many more there than here.
    pub fn counts(&self) -> impl Iterator<Item = u8> {
        self.symbols.iter().map(|symbol| symbol.count)
    }

    /// Those of them in a range.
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

    /// In pieces that each fit into a message.
    pub fn pieces(&self) -> impl Iterator<Item = Symbols> {
        let starts = self.range().step_by(SKETCH_MESSAGE_SYMBOLS_MAX as usize);
        starts.map(|start| self.part(start..start + SKETCH_MESSAGE_SYMBOLS_MAX))
    }
}

/// About how many items two sets differ in, by what the first symbols of their difference count; `more` is how many more items
/// there are there than here. With 24 symbols it is off by a third, with 200 by a tenth.
pub fn guess(counts: &[u8], more: i64) -> u32 {
    // What an item adds is 1 or -1, or nothing where it is not in the symbol. So counts are spread as items are many.
    let spread = |(place, count): (usize, &u8)| {
        let next = place as f64 + 1.0;
        let share = (2.0 * next - 1.0) / (next * next);
        let expected = more as f64 * share;
        let off = i64::from(*count).wrapping_sub(expected.round() as i64) as i8;
        let off = f64::from(off) + expected.round() - expected;
        off * off / (share * (1.0 - share))
    };
    // Every item is in the first one.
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

    /// Refuses none at all, more than fit into a message, and any beyond [`SKETCH_SYMBOLS_MAX`].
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
