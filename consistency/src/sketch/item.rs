//! Items: the hash that represents a row in a sketch, and the indexes of the symbols that include it.
//!
//! A *sketch* is a compact summary of a set of rows. It consists of *symbols*, each of which is the sum of some items (see `sketch.rs`).

use std::fmt;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};

/// The number of bits in an item that identify its row. The same number of bits identify its state.
const HALF_BITS: u32 = 48;
/// The number of checksum bits in an item.
const CHECK_BITS: u32 = 32;

/// The key for hashing a cluster's rows, which is the same on all nodes.
///
/// Without the key, a client cannot choose rows whose items collide. The key never leaves the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(u64, u64);

impl Secret {
    /// Creates a secret from 16 random bytes.
    pub fn new(bytes: [u8; 16]) -> Secret {
        let both = u128::from_le_bytes(bytes);
        Secret(both as u64, (both >> 64) as u64)
    }

    /// Hashes a row's storage key. All items of the row share the result.
    pub fn row(self, row: &[u8]) -> RowHash {
        RowHash {
            secret: self,
            hash: self.hash(0, row),
        }
    }

    /// SipHash-1-3 (Aumasson, Bernstein 2012) of the word `first` followed by `bytes`.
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
        // The total length of the hashed input, modulo 256.
        last[7] = (bytes.len() + 8) as u8;
        absorb(u64::from_le_bytes(last));
        state[2] ^= 0xff;
        for _ in 0..3 {
            sip_round(&mut state);
        }
        state.into_iter().fold(0, |all, word| all ^ word)
    }
}

/// The hash of a row's key. A write needs the items of the old and the new state, and this type lets it hash the key
/// once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowHash {
    secret: Secret,
    hash: u64,
}

impl RowHash {
    /// The item for one state of the row. The bytes in `state` must identify the state exactly. Examples are the version of a register's
    /// write ([`Stamp::ordered_bytes`](crate::version::Stamp::ordered_bytes)) and the etag of any state.
    pub fn item(self, state: &[u8]) -> Item {
        // The state's hash includes the row's hash. Otherwise, the items of all rows that one log entry wrote would change by the same
        // bits, and those changes would cancel out in a symbol's XOR sum.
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

/// Represents one row in one state: a 48-bit hash of the row, a 48-bit hash of the state and a 32-bit checksum.
///
/// * Two states of a row collide with a probability of 2^-48, or once in 280,000 repairs of a billion rows. The
///   collision lasts until the row is written again.
/// * Two rows can have the same hash, which happens in one of 500 sets of a million rows. A lookup by hash may then
///   find an additional row, and the state hashes distinguish the two.
/// * The checksum distinguishes one item from a sum of several. Later symbols correct a false match, and the 64 bits of
///   [`Symbols::total`](super::Symbols::total) verify the final result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Item(u128);

impl Item {
    fn named(name: u128) -> Item {
        let check = xxhash_rust::xxh3::xxh3_64(&name.to_le_bytes()) as u32;
        Item((name << CHECK_BITS) | u128::from(check))
    }

    /// Returns the item if the checksum matches, or `None` if the bits are a sum of several items.
    pub(super) fn from_bits(bits: u128) -> Option<Item> {
        let item = Item::named(bits >> CHECK_BITS);
        (item.0 == bits).then_some(item)
    }

    pub(super) fn bits(self) -> u128 {
        self.0
    }

    /// The 48-bit hash of the row, which is the same for all states of the row.
    pub fn row(self) -> u64 {
        (self.0 >> (HALF_BITS + CHECK_BITS)) as u64
    }

    /// The 48 bits that distinguish this state from other states of the row.
    pub fn state(self) -> u64 {
        (self.0 >> CHECK_BITS) as u64 & ((1 << HALF_BITS) - 1)
    }

    /// The hash that the item adds to `Symbols::total`, the checksum of a whole set.
    pub(super) fn summand(self) -> u64 {
        mixed(self.folded())
    }

    /// The indexes of the symbols that contain the item.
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

/// The endless, ascending sequence of the indexes of the symbols that contain an item.
///
/// Every item is in symbol 0, and in symbol `i` with probability 1 - (i / (i + 1))^2, or about 2 / i. This matches the density of 1 / (1 +
/// i / 2) in the paper that `sketch.rs` cites, which shows that few symbols then suffice for a difference of any size.
///
/// The next index after `i` therefore exceeds `k` with probability ((i + 1) / (k + 1))^2. That is the probability that
/// two random numbers below 1 are both below (i + 1) / (k + 1). So the next index is (i + 1) divided by the larger
/// number, rounded down.
///
/// This method needs only integers, so all nodes compute the same indexes. The paper uses floating-point square roots
/// or powers, whose last bit depends on the machine's math library.
#[derive(Clone, Copy, Debug)]
pub(super) struct SymbolIndexes {
    /// The current index.
    pub(super) at: u32,
    /// The state of the random number generator, SplitMix64 (Steele, Lea, Flood 2014).
    state: u64,
}

impl SymbolIndexes {
    /// Advances to the next index. The current index must be below `SKETCH_SYMBOLS_MAX`, and therefore far below 2^31.
    pub(super) fn advance(&mut self) {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let drawn = mixed(self.state);
        // The larger random number, in units of 2^-32 and at least 1.
        let larger = (drawn >> 32).max(drawn & u64::from(u32::MAX)) + 1;
        let next = ((u64::from(self.at) + 1) << 32) / larger;
        self.at = u32::try_from(next).unwrap_or(u32::MAX);
    }
}

/// Mixes the bits of a number, so that every output bit depends on every input bit.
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
        fn hash_matches_the_siphash_of_the_standard_library(first in any::<u64>(), bytes in proptest::collection::vec(any::<u8>(), 0..70)) {
            // SipHash-1-3 with a key of zeros.
            let mut hasher = DefaultHasher::new();
            hasher.write(&[&first.to_le_bytes()[..], &bytes].concat());
            prop_assert_eq!(Secret(0, 0).hash(first, &bytes), hasher.finish());
        }

        #[test]
        fn symbol_indexes_start_at_zero_and_increase(bits in any::<u64>()) {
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
    fn secret_is_hidden_in_debug_output() {
        assert_eq!(format!("{:?}", Secret(1, 2)), "Secret");
    }
}
