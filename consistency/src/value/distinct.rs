//! An estimate of the number of distinct items: a `HyperLogLog` (Flajolet et al., 2007).
//!
//! An item's hash selects one of [`PLACES`] buckets, called *places*. The item's *rank* is the position of the first 1 in the remaining
//! bits of the hash. Higher ranks are rarer, and each place keeps its highest rank. An item therefore counts once, no matter how often or
//! where it is added. States merge by taking the maximum in each place. Adding an item merges a state that has only that item's place, so
//! the log entry of an add is small.
//!
//! The estimator is Ertl's (2017), which needs no corrections for small or large counts. Its standard error is 1.04 /
//! sqrt([`PLACES`]), or 1.6%.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};

/// The number of hash bits that select a place.
const PLACE_BITS: u32 = 12;

/// The number of places. More places would cost more than they gain: the error shrinks only with the square root of this number, and
/// every strong add sends the whole state.
const PLACES: u16 = 1 << PLACE_BITS;

/// The highest possible rank. An item has this rank if all bits of its hash after the place bits are zero.
const RANK_MAX: u8 = (u64::BITS - PLACE_BITS + 1) as u8;

/// A state with at least this many used places has the dense encoding, which lists the ranks of all places in order. At that size it is
/// shorter than the sparse encoding, which lists pairs of place and rank.
const DENSE_FROM: usize = PLACES as usize / 2;

/// The state of a distinct count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Distinct {
    /// The highest rank of each place that has one.
    ranks: BTreeMap<u16, u8>,
}

impl Distinct {
    /// Creates the state for a single item.
    pub fn of(item: &[u8]) -> Distinct {
        let hash = xxhash_rust::xxh3::xxh3_64(item);
        let place = (hash >> (u64::BITS - PLACE_BITS)) as u16;
        let rest = hash << PLACE_BITS;
        let rank = (rest.leading_zeros() as u8 + 1).min(RANK_MAX);
        Distinct {
            ranks: BTreeMap::from([(place, rank)]),
        }
    }

    /// Returns whether the merge changed the state.
    pub(super) fn merge(&mut self, other: &Distinct) -> bool {
        let mut changed = false;
        for (place, rank) in &other.ranks {
            let mine = self.ranks.entry(*place).or_default();
            changed |= *mine < *rank;
            *mine = (*mine).max(*rank);
        }
        changed
    }

    /// The estimated number of distinct items.
    pub fn estimate(&self) -> u64 {
        let places = f64::from(PLACES);
        let mut with_rank = [0.0; RANK_MAX as usize + 1];
        with_rank[0] = places - self.ranks.len() as f64;
        for rank in self.ranks.values() {
            with_rank[usize::from(*rank)] += 1.0;
        }
        let last = usize::from(RANK_MAX);
        let mut sum = places * tau(1.0 - with_rank[last] / places);
        for count in with_rank[1..last].iter().rev() {
            sum = f64::midpoint(sum, *count);
        }
        sum += places * sigma(with_rank[0] / places);
        (places * places / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

/// The estimator's term for the places without a rank. It is infinite if nothing was counted.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * power;
        power += power;
        if sum <= before {
            return sum;
        }
    }
}

/// The estimator's term for the places with the highest rank.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        power /= 2.0;
        sum -= (1.0 - x) * (1.0 - x) * power;
        if sum >= before {
            return sum / 3.0;
        }
    }
}

impl Encode for Distinct {
    fn encode(&self, out: &mut Encoder) {
        let dense = self.ranks.len() >= DENSE_FROM;
        out.bool(dense);
        if dense {
            for place in 0..PLACES {
                out.u8(self.ranks.get(&place).copied().unwrap_or(0));
            }
            return;
        }
        out.number(self.ranks.len() as u64);
        for (place, rank) in &self.ranks {
            out.number(u64::from(*place));
            out.u8(*rank);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Distinct> {
        let malformed = DecodeError::Malformed { what: "rank" };
        let mut ranks = BTreeMap::new();
        let dense = input.bool("form of ranks")?;
        let count: u16 = match dense {
            true => PLACES,
            false => input.small("number of ranks")?,
        };
        for number in 0..count {
            let place = match dense {
                true => number,
                false => input.small("place")?,
            };
            let rank = input.u8("rank")?;
            let above = ranks.last_key_value().is_none_or(|(last, _)| *last < place);
            if rank > RANK_MAX || place >= PLACES || !above || (rank == 0 && !dense) {
                return Err(malformed);
            }
            if rank > 0 {
                ranks.insert(place, rank);
            }
        }
        // Require the canonical form, so that each state has one encoding.
        match dense == (ranks.len() >= DENSE_FROM) {
            true => Ok(Distinct { ranks }),
            false => Err(malformed),
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Distinct);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_count_estimate_is_within_three_standard_errors() {
        let mut counted = Distinct::default();
        assert_eq!(counted.estimate(), 0);
        let mut number = 0u64;
        for upto in [1, 2, 10, 100, 1000, 5000, 20_000, 100_000, 300_000] {
            while number < upto {
                counted.merge(&Distinct::of(&number.to_be_bytes()));
                number += 1;
            }
            let off = counted.estimate().abs_diff(upto) as f64 / upto as f64;
            // Allow three standard errors. The items are the same in every run, so the test cannot fail by chance.
            assert!(off < 3.0 * 0.01625, "{upto}: {}", counted.estimate());
        }
    }

    #[test]
    fn add_encodes_in_a_few_bytes_and_the_full_state_is_bounded() {
        let length = |counted: &Distinct| {
            let mut out = Encoder::default();
            out.put(counted);
            out.finish().len()
        };
        let mut counted = Distinct::of(b"one");
        assert!(length(&counted) <= 5);
        for number in 0..50_000u32 {
            counted.merge(&Distinct::of(&number.to_be_bytes()));
        }
        assert_eq!(length(&counted), usize::from(PLACES) + 1);
    }
}
