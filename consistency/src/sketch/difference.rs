//! Decodes the items in which two sets differ from the difference of their symbols.
//!
//! An *item* is the hash of one row in one state, and a *symbol* is the sum of some items of a set. `sketch.rs` explains the method.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::item::{Item, SymbolIndexes};
use super::symbols::{Symbol, Symbols};
use crate::limits::SKETCH_SYMBOLS_MAX;

/// The items in which two sets differ, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Differing {
    /// The items that are only in the local set, whose symbols were subtracted.
    pub here: Vec<Item>,
    /// The items that only the remote set has.
    pub there: Vec<Item>,
}

/// The reason why a difference cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Undecodable {
    /// Symbols are missing or duplicated.
    #[error("expected sketch symbol {next}; request the symbols starting at that index")]
    NotNext {
        /// The index that is expected.
        next: u32,
    },
    /// A set changed between two batches of its symbols.
    #[error("the set changed between two batches of sketch symbols; restart the comparison")]
    OtherSet,
    /// Decoding did not finish within the maximum number of symbols.
    #[error(
        "cannot decode the sketch after {SKETCH_SYMBOLS_MAX} symbols because the sets differ too much or some symbols are \
         damaged; compare the rows directly"
    )]
    TooMany,
    /// No pair of sets can produce these symbols.
    #[error("the sketch symbols are inconsistent, so some are damaged; restart the comparison")]
    Damaged,
}

/// An item that was decoded and removed from all symbols received so far.
#[derive(Clone, Debug)]
struct DecodedItem {
    item: Item,
    /// 1 if the item is in the remote set, or 255 if it is in the local set.
    count: u8,
    places: SymbolIndexes,
}

/// Decodes the difference between two sets as its symbols arrive.
///
/// A symbol that contains a single item reveals that item. Removing the item from all other symbols leaves further
/// single items, and so on. For any input, the decoder holds at most [`SKETCH_SYMBOLS_MAX`] symbols and twice as many
/// items, or 40 MB. It typically needs about 110 bytes per differing item.
#[derive(Clone, Debug, Default)]
pub struct Difference {
    /// The [total](Symbols::total) of the whole difference. `undecoded` is the total of the items that are not decoded yet.
    total: u64,
    undecoded: u64,
    /// The received symbols, without the decoded items.
    symbols: Vec<Symbol>,
    /// The indexes of the symbols that may contain a single item and must be checked, without duplicates.
    candidates: Vec<u32>,
    is_candidate: Vec<bool>,
    found: Vec<DecodedItem>,
    /// For each decoded item, the index of the next symbol that will contain it.
    coming: BinaryHeap<Reverse<(u32, u32)>>,
}

impl Difference {
    /// Creates a decoder without symbols.
    pub fn new() -> Difference {
        Difference::default()
    }

    /// The number of symbols received.
    pub fn symbols(&self) -> u32 {
        self.symbols.len() as u32
    }

    /// Processes the next symbols, which are the remote symbols [`Symbols::minus`] the local ones. Returns the whole
    /// difference once it is decoded. The caller must not pass further symbols after that.
    ///
    /// # Errors
    /// [`Undecodable`]. After any error except [`Undecodable::NotNext`], the caller must start again with a new
    /// decoder.
    pub fn receive(&mut self, symbols: &Symbols) -> Result<Option<Differing>, Undecodable> {
        let next = self.symbols();
        if symbols.range().start != next || symbols.range().is_empty() {
            return Err(Undecodable::NotNext { next });
        }
        if next == 0 {
            (self.total, self.undecoded) = (symbols.total(), symbols.total());
        } else if self.total != symbols.total() {
            return Err(Undecodable::OtherSet);
        }
        for symbol in symbols.symbols() {
            self.take(*symbol)?;
            // The first symbol contains every item, so it is empty once all items are decoded.
            if self.undecoded == 0 && self.symbols[0] == Symbol::default() {
                return self.differing().map(Some);
            }
        }
        match self.symbols() < SKETCH_SYMBOLS_MAX {
            true => Ok(None),
            false => Err(Undecodable::TooMany),
        }
    }

    /// Adds one symbol, and decodes all items that it reveals.
    fn take(&mut self, mut symbol: Symbol) -> Result<(), Undecodable> {
        let index = self.symbols();
        while let Some(mut coming) = self.coming.peek_mut() {
            let Reverse((at, number)) = *coming;
            if at != index {
                break;
            }
            let found = &mut self.found[number as usize];
            symbol.add(found.item, found.count.wrapping_neg());
            found.places.advance();
            *coming = Reverse((found.places.at, number));
        }
        self.symbols.push(symbol);
        self.is_candidate.push(false);
        self.consider(index);
        while let Some(at) = self.candidates.pop() {
            self.is_candidate[at as usize] = false;
            if let Some((item, count)) = self.symbols[at as usize].single() {
                self.remove_item(item, count)?;
            }
        }
        Ok(())
    }

    /// Queues a symbol for checking if it may contain a single item.
    fn consider(&mut self, at: u32) {
        let known = &mut self.is_candidate[at as usize];
        if !*known && self.symbols[at as usize].may_be_single() {
            *known = true;
            self.candidates.push(at);
        }
    }

    /// Records a decoded item, and removes it from all symbols.
    fn remove_item(&mut self, item: Item, count: u8) -> Result<(), Undecodable> {
        // Each symbol yields at most one item, and a falsely decoded item is decoded a second time with the opposite sign. More items
        // than that mean that damaged symbols are adding and removing the same item in a loop.
        if self.found.len() >= 2 * self.symbols.len() {
            return Err(Undecodable::Damaged);
        }
        let summand = item.summand();
        self.undecoded = match count {
            1 => self.undecoded.wrapping_sub(summand),
            _ => self.undecoded.wrapping_add(summand),
        };
        let mut places = item.places();
        while places.at < self.symbols() {
            self.symbols[places.at as usize].add(item, count.wrapping_neg());
            self.consider(places.at);
            places.advance();
        }
        self.coming
            .push(Reverse((places.at, self.found.len() as u32)));
        self.found.push(DecodedItem {
            item,
            count,
            places,
        });
        Ok(())
    }

    /// The decoded items. An item that was decoded by mistake was later decoded again with the opposite sign, and is omitted.
    fn differing(&mut self) -> Result<Differing, Undecodable> {
        self.found.sort_unstable_by_key(|found| found.item);
        let mut differing = Differing::default();
        for same in self.found.chunk_by(|a, b| a.item == b.item) {
            let counts = same.iter().map(|found| found.count);
            match counts.fold(0, u8::wrapping_add) {
                0 => {}
                1 => differing.there.push(same[0].item),
                u8::MAX => differing.here.push(same[0].item),
                _ => return Err(Undecodable::Damaged),
            }
        }
        Ok(differing)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Secret;
    use super::*;

    #[test]
    fn decoder_memory_stays_within_the_documented_limit() {
        let symbol = size_of::<Symbol>() + size_of::<bool>() + size_of::<u32>();
        let item = size_of::<DecodedItem>() + size_of::<Reverse<(u32, u32)>>();
        let bytes = SKETCH_SYMBOLS_MAX as usize * (symbol + 2 * item);
        assert!(bytes <= 40_000_000, "{bytes}");
    }

    #[test]
    fn decoder_cancels_a_falsely_decoded_item() {
        let item = |row: u8| Secret::new([1; 16]).row(&[row]).item(&[]);
        let mut theirs = Symbols::new(0..200);
        (0..20).for_each(|row| theirs.add(item(row)));
        for (wrong, count) in [(100, 1), (101, u8::MAX), (7, 1)] {
            let mut difference = Difference::new();
            assert_eq!(difference.receive(&theirs.part(0..9)), Ok(None));
            difference.remove_item(item(wrong), count).unwrap();
            let found = difference.receive(&theirs.part(9..200)).unwrap();
            let mut all: Vec<Item> = (0..20).map(item).collect();
            all.sort_unstable();
            assert_eq!(found.unwrap().there, all, "{wrong}");
        }
    }
}
