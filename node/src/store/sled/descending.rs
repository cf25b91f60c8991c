//! Iterates over a range of `sled` backwards, using only the engine's forward iterator.
//!
//! The engine's own backward iterator finds the previous leaf by guessing a key in it. If keys contain four consecutive
//! `ff` bytes, as inverted timestamps do, the guess can be too low. The iterator then loops until it panics.
//!
//! This iterator bisects the key space until few items remain before the end of the range, and reads those forwards.

use sled::{Db, IVec};

/// The most items that are buffered at once. Each successful bisection step reads this many.
const BUFFER_ITEMS_MAX: usize = 64;

/// An engine key and its value.
pub(super) type Item = (IVec, IVec);

/// The items with `from <= key < to`, from the highest key to the lowest.
pub(super) struct Descending<'a> {
    db: &'a Db,
    from: Vec<u8>,
    /// The end of the items that are not buffered yet.
    to: Vec<u8>,
    /// The buffered items, in ascending order.
    buffer: Vec<Item>,
}

impl<'a> Descending<'a> {
    /// Creates the iterator. The caller must block writes while it iterates.
    pub(super) fn new(db: &'a Db, from: Vec<u8>, to: Vec<u8>) -> Descending<'a> {
        let buffer = Vec::new();
        Descending {
            db,
            from,
            to,
            buffer,
        }
    }

    fn first(&self, from: &[u8], to: &[u8], count: usize) -> sled::Result<Vec<Item>> {
        self.db.range(from..to).take(count).collect()
    }

    /// Buffers the last items before `to`. The buffer stays empty only if the range has no more items.
    fn refill(&mut self) -> sled::Result<()> {
        // Loop invariant: no item is between `high` and `to`, so the last items of the range are just below `high`.
        let (mut low, mut high) = (self.from.clone(), self.to.clone());
        loop {
            let items = self.first(&low, &high, BUFFER_ITEMS_MAX + 1)?;
            if items.len() <= BUFFER_ITEMS_MAX {
                (self.buffer, self.to) = (items, low);
                return Ok(());
            }
            low = items[BUFFER_ITEMS_MAX / 2].0.to_vec();
            while let Some(middle) = midpoint(&low, &high) {
                if self.first(&middle, &high, 1)?.is_empty() {
                    high = middle;
                } else {
                    low = middle;
                    break;
                }
            }
        }
    }
}

impl Iterator for Descending<'_> {
    type Item = sled::Result<Item>;

    fn next(&mut self) -> Option<sled::Result<Item>> {
        if self.buffer.is_empty()
            && self.from < self.to
            && let Err(error) = self.refill()
        {
            return Some(Err(error));
        }
        self.buffer.pop().map(Ok)
    }
}

/// The average of two keys as binary fractions, with as many bytes as the longer key. Returns `None` unless it is strictly between them.
fn midpoint(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    let digit = |key: &[u8], at: usize| u16::from(key.get(at).copied().unwrap_or(0));
    let mut middle = vec![0_u8; low.len().max(high.len())];
    let mut carry = 0;
    for (at, byte) in middle.iter_mut().enumerate().rev() {
        let sum = digit(low, at) + digit(high, at) + carry;
        (*byte, carry) = (sum as u8, sum >> 8);
    }
    for byte in &mut middle {
        let sum = (carry << 8) | u16::from(*byte);
        (*byte, carry) = ((sum >> 1) as u8, sum & 1);
    }
    (*low < middle[..] && middle[..] < *high).then_some(middle)
}
