//! Items: the hash that represents a row in a sketch, and the indexes of the symbols that include it.

use std::fmt;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};

/// Bits of an item that name its row, and as many that name its state.
const HALF_BITS: u32 = 48;
/// Bits of an item that check the others.
const CHECK_BITS: u32 = 32;

/// What the hashes of a cluster's rows are keyed with, the same on all its nodes.
///
/// Who does not know it can not choose rows whose items collide. It never leaves the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(u64, u64);

impl Secret {
    /// From 16 random bytes.
    pub fn new(bytes: [u8; 16]) -> Secret {
        let both = u128::from_le_bytes(bytes);
        Secret(both as u64, (both >> 64) as u64)
    }

    /// What the items of a row share, by its storage key.
    pub fn row(self, row: &[u8]) -> RowHash {
        RowHash {
            secret: self,
            hash: self.hash(0, row),
        }
    }

    /// SipHash-1-3 (Aumasson, Bernstein 2012) of these bytes behind a first word.
    fn hash(self, first: u64, bytes: &[u8]) -> u64 {
        let mut state = [
            self.0 ^ 0x736f_6d65_7073_6575,
            self.1 ^ 0x646f_7261_6e64_6f6d,
            self.0 ^ 0x6c79_6765_6e65_7261,
            self.1 ^ 0x7465_6462_7974_6573,
        ];
        let mut absorb = |word: u64| {
            state[3] ^= word;
            sip_round(&mut state);
            state[0] ^= word;
        };
        absorb(first);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            absorb(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        // The length modulo 256, of all that was hashed.
        last[7] = (bytes.len() + 8) as u8;
        absorb(u64::from_le_bytes(last));
        state[2] ^= 0xff;
        for _ in 0..3 {
            sip_round(&mut state);
        }
        state.into_iter().fold(0, |all, word| all ^ word)
    }
}

/// A row without its state. Whoever writes a row needs two items of it, and hashes its key once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowHash {
    secret: Secret,
    hash: u64,
}

impl RowHash {
    /// The item of the row in a state, by bytes that are equal exactly where states are: a register's stamp
    /// ([`Stamp::ordered_bytes`](crate::version::Stamp::ordered_bytes)), or any state's etag.
    pub fn item(self, state: &[u8]) -> Item {
        // The state is hashed under its row: else rows that one entry wrote would differ by the same bits before and
        // after, and cancel each other out.
        let state = self.secret.hash(self.hash, state);
        let upper = |hash: u64| u128::from(hash >> (u64::BITS - HALF_BITS));
        Item::named((upper(self.hash) << HALF_BITS) | upper(state))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn sip_round([a, b, c, d]: &mut [u64; 4]) {
    *a = a.wrapping_add(*b);
    *c = c.wrapping_add(*d);
    *b = b.rotate_left(13) ^ *a;
    *d = d.rotate_left(16) ^ *c;
    *a = a.rotate_left(32).wrapping_add(*d);
    *c = c.wrapping_add(*b);
    *d = d.rotate_left(21) ^ *a;
    *b = b.rotate_left(17) ^ *c;
    *c = c.rotate_left(32);
}

/// What stands for one row in one state: 48 bits of hash of each, and 32 that check these.
///
/// * Two states of a row look the same by chance in one of 2^48 cases: once in 280 000 times that a thousand million rows are
///   repaired, and then until the row is written again.
/// * Two rows may share their 48 bits, among a million once in 500 sets: who looks a row up by them may find another one
///   besides, and the states tell them apart.
/// * 32 bits of check are enough to tell one item from the sum of several: who errs is put right by the symbols that follow,
///   and what is found in the end is proved by the 64 bits of [`Symbols::total`](super::Symbols::total).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Item(u128);

impl Item {
    fn named(name: u128) -> Item {
        let check = xxhash_rust::xxh3::xxh3_64(&name.to_le_bytes()) as u32;
        Item((name << CHECK_BITS) | u128::from(check))
    }

    /// The item of these bits, if they are one and not the sum of several.
    pub(super) fn from_bits(bits: u128) -> Option<Item> {
        let item = Item::named(bits >> CHECK_BITS);
        (item.0 == bits).then_some(item)
    }

    pub(super) fn bits(self) -> u128 {
        self.0
    }

    /// The 48 bits that all states of its row share.
    pub fn row(self) -> u64 {
        (self.0 >> (HALF_BITS + CHECK_BITS)) as u64
    }

    /// The 48 bits that tell this state of its row from others.
    pub fn state(self) -> u64 {
        (self.0 >> CHECK_BITS) as u64 & ((1 << HALF_BITS) - 1)
    }

    /// What it adds to the total of a set.
    pub(super) fn summand(self) -> u64 {
        mixed(self.folded())
    }

    /// The symbols it is in.
    pub(super) fn places(self) -> SymbolIndexes {
        SymbolIndexes {
            at: 0,
            state: self.folded(),
        }
    }

    fn folded(self) -> u64 {
        (self.0 >> 64) as u64 ^ self.0 as u64
    }
}

impl Encode for Item {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.row());
        out.number(self.state());
    }
    fn decode(input: &mut Decoder) -> Decoded<Item> {
        let mut half = || {
            let half = input.number("item")?;
            let fits = half >> HALF_BITS == 0;
            fits.then_some(u128::from(half))
                .ok_or(DecodeError::Malformed { what: "item" })
        };
        Ok(Item::named((half()? << HALF_BITS) | half()?))
    }
}

/// The places of the symbols that an item is in, ascending, without end.
///
/// Every item is in symbol 0, and in symbol `i` with the chance 1 - (i / (i + 1))^2, about 2 / i: as dense as the paper has it
/// (1 / (1 + i / 2)), for which it shows that few symbols are enough at every length of the stream. So the next place behind `i`
/// is beyond `k` with the chance ((i + 1) / (k + 1))^2, which is that of two random numbers below 1 both being below
/// (i + 1) / (k + 1): it is (i + 1) divided by the larger one, rounded down. That takes integers only. All nodes must come to
/// the same places, and the square roots or powers that the paper draws with are floating point, whose last bit is a matter of
/// the machine's library.
#[derive(Clone, Copy, Debug)]
pub(super) struct SymbolIndexes {
    /// The present one.
    pub(super) at: u32,
    /// Of the random numbers, which are those of SplitMix64 (Steele, Lea, Flood 2014).
    state: u64,
}

impl SymbolIndexes {
    /// Goes on to the next one. Only from places that a stream can have, so far below 2^31.
    pub(super) fn advance(&mut self) {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let drawn = mixed(self.state);
        // In parts of 2^32, from 1 on.
        let larger = (drawn >> 32).max(drawn & u64::from(u32::MAX)) + 1;
        let next = ((u64::from(self.at) + 1) << 32) / larger;
        self.at = u32::try_from(next).unwrap_or(u32::MAX);
    }
}

/// Every bit of the result depends on every bit of the number.
fn mixed(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Item);

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hasher as _};

    use proptest::prelude::*;

    use super::*;
    use crate::limits::SKETCH_SYMBOLS_MAX;

    proptest! {
        #[test]
        fn the_hash_is_the_one_of_the_standard_library(first in any::<u64>(), bytes in proptest::collection::vec(any::<u8>(), 0..70)) {
            // SipHash-1-3 with a key of zeros.
            let mut hasher = DefaultHasher::new();
            hasher.write(&[&first.to_le_bytes()[..], &bytes].concat());
            prop_assert_eq!(Secret(0, 0).hash(first, &bytes), hasher.finish());
        }

        #[test]
        fn places_rise_from_the_first_symbol(bits in any::<u64>()) {
            let mut places = Item::named(bits.into()).places();
            prop_assert_eq!(places.at, 0);
            while places.at < SKETCH_SYMBOLS_MAX {
                let before = places.at;
                places.advance();
                prop_assert!(places.at > before);
            }
        }
    }

    #[test]
    fn a_secret_is_not_shown() {
        assert_eq!(format!("{:?}", Secret(1, 2)), "Secret");
    }
}
