//! Tests the sketches with which two replicas find their differing rows. For any two sets, a small number of symbols reveals exactly the
//! items that differ, and damaged input never gives a wrong result.
//!
//! An *item* is the hash of one row in one state. A *sketch* summarizes a set as a sequence of *symbols*, each of which is the sum of
//! some items.

#[cfg(test)]
mod sketches {
    use std::collections::BTreeSet;
    use std::ops::Range;

    use bytes::Bytes;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use hansa_consistency::codec::Encode;
    use hansa_consistency::limits::{
        SKETCH_KEPT_SYMBOLS, SKETCH_MESSAGE_SYMBOLS_MAX, SKETCH_SYMBOLS_MAX,
    };
    use hansa_consistency::sketch::{Difference, Differing, Item, Secret, Symbols, Undecodable};

    /// Failing cases are printed instead of being saved in the source tree.
    fn config() -> ProptestConfig {
        ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        }
    }

    fn secret(seed: u64) -> Secret {
        let mut bytes = [7; 16];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        Secret::new(bytes)
    }

    /// The item for a row number in a given state.
    fn item(secret: Secret, row: u32, state: u8) -> Item {
        secret.row(&row.to_be_bytes()).item(&[state])
    }

    fn symbols(items: &BTreeSet<Item>, range: Range<u32>) -> Symbols {
        let mut symbols = Symbols::new(range);
        items.iter().for_each(|item| symbols.add(*item));
        symbols
    }

    /// Finds the difference of two sets in the same way as a replica. It starts with the first symbols, which a replica keeps up to date on
    /// every write. If they are not enough, it computes further symbols in another pass over all items. Also returns the number of symbols
    /// used.
    fn reconcile(
        here: &BTreeSet<Item>,
        there: &BTreeSet<Item>,
    ) -> Result<(Differing, u32), Undecodable> {
        let mut difference = Difference::new();
        let (mut ours, mut theirs) = (Symbols::kept(), Symbols::kept());
        loop {
            here.iter().for_each(|item| ours.add(*item));
            there.iter().for_each(|item| theirs.add(*item));
            if let Some(all) = difference.receive(&theirs.minus(&ours))? {
                return Ok((all, difference.symbols()));
            }
            (ours, theirs) = (ours.following(), theirs.following());
        }
    }

    fn differing(here: &BTreeSet<Item>, there: &BTreeSet<Item>) -> Differing {
        Differing {
            here: here.difference(there).copied().collect(),
            there: there.difference(here).copied().collect(),
        }
    }

    /// Two sets of rows: each row is in either or both, in states that may differ.
    fn sets() -> impl Strategy<Value = (BTreeSet<Item>, BTreeSet<Item>)> {
        let states = (prop::option::of(0u8..2), prop::option::of(0u8..2));
        (any::<u64>(), vec(states, 0..400)).prop_map(|(seed, rows)| {
            let secret = secret(seed);
            let (mut here, mut there) = (BTreeSet::new(), BTreeSet::new());
            for (row, (ours, theirs)) in (0..).zip(rows) {
                here.extend(ours.map(|state| item(secret, row, state)));
                there.extend(theirs.map(|state| item(secret, row, state)));
            }
            (here, there)
        })
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn decoding_finds_exactly_the_differing_items((here, there) in sets()) {
            let (found, _) = reconcile(&here, &there).unwrap();
            prop_assert_eq!(found, differing(&here, &there));
        }

        #[test]
        fn incrementally_updated_symbols_equal_those_of_the_final_set(
            writes in vec((0u32..40, prop::option::of(any::<u8>())), 0..200),
            range in (0u32..50, 0u32..200),
        ) {
            let secret = secret(1);
            let range = range.0..range.0 + range.1;
            let mut kept = Symbols::new(range.clone());
            let mut rows = std::collections::BTreeMap::new();
            for (row, state) in writes {
                let before = match state {
                    Some(state) => rows.insert(row, item(secret, row, state)),
                    None => rows.remove(&row),
                };
                before.into_iter().for_each(|item| kept.remove(item));
                state.into_iter().for_each(|state| kept.add(item(secret, row, state)));
            }
            prop_assert_eq!(kept, symbols(&rows.into_values().collect(), range));
        }

        #[test]
        fn merged_symbols_of_shards_equal_the_symbols_of_their_union(
            shards in vec(btree_set(any::<u32>(), 0..30), 0..5),
        ) {
            let mut union = Symbols::kept();
            let mut all = BTreeSet::new();
            for (shard, rows) in (0u8..).zip(shards) {
                let items = rows.into_iter().map(|row| item(secret(2), row, shard)).collect();
                union.merge(&symbols(&items, 0..SKETCH_KEPT_SYMBOLS));
                all.extend(items);
            }
            prop_assert_eq!(union, symbols(&all, 0..SKETCH_KEPT_SYMBOLS));
        }

        #[test]
        fn a_range_of_symbols_is_the_same_whether_sliced_or_built_directly(
            rows in btree_set(any::<u32>(), 0..60),
            (first, length, cut) in (0u32..3000, 1u32..500, 0u32..500),
        ) {
            let items = rows.into_iter().map(|row| item(secret(3), row, 0)).collect();
            let whole = symbols(&items, 0..4000);
            let range = first..first + length;
            let part = symbols(&items, range.clone());
            prop_assert_eq!(&whole.part(range), &part);
            prop_assert_eq!(Symbols::from_record(&part.to_record()), Ok(part.clone()));
            // `minus` returns only the symbols whose indexes are in the ranges of both operands.
            let shorter = whole.part(first + cut..4000);
            prop_assert_eq!(part.minus(&shorter).range(), (first + cut).min(first + length)..first + length);
        }

        #[test]
        fn items_survive_encoding(seed in any::<u64>(), row in vec(any::<u8>(), 0..40), state in vec(any::<u8>(), 0..40)) {
            let item = secret(seed).row(&row).item(&state);
            prop_assert_eq!(Item::from_record(&item.to_record()), Ok(item));
            prop_assert_eq!(item.row(), secret(seed).row(&row).item(b"another").row());
            prop_assert_ne!(item, secret(seed ^ 1).row(&row).item(&state));
        }

        #[test]
        fn damaged_symbols_never_decode_to_a_wrong_difference(
            (here, there) in sets(),
            noise in vec(any::<u8>(), 0..200),
            flips in vec((any::<prop::sample::Index>(), 1u8..), 1..4),
        ) {
            let _ = Symbols::from_record(&Bytes::from(noise));
            let theirs = symbols(&there, 0..SKETCH_KEPT_SYMBOLS);
            let mut record = theirs.to_record().to_vec();
            for (at, flip) in flips {
                let at = at.index(record.len());
                record[at] ^= flip;
            }
            // If damaged symbols decode at all, the result is correct.
            if let Ok(damaged) = Symbols::from_record(&record.into()) {
                let ours = symbols(&here, 0..SKETCH_KEPT_SYMBOLS);
                if let Ok(Some(found)) = Difference::new().receive(&damaged.minus(&ours)) {
                    prop_assert_eq!(found, differing(&here, &there));
                }
            }
        }
    }

    fn rows(rows: Range<u32>) -> BTreeSet<Item> {
        rows.map(|row| item(secret(4), row, 0)).collect()
    }

    #[test]
    fn the_number_of_symbols_depends_only_on_the_size_of_the_difference() {
        for common in [0, 30_000] {
            let (here, there) = (rows(0..common + 2000), rows(2000..common + 4000));
            let (found, taken) = reconcile(&here, &there).unwrap();
            assert_eq!(found, differing(&here, &there));
            let items = (found.here.len() + found.there.len()) as u32;
            assert!(taken < items * 3 / 2, "{taken} symbols for {items} items");
        }
    }

    #[test]
    fn one_symbol_is_enough_to_show_that_two_sets_are_equal() {
        let all = rows(0..1000);
        assert_eq!(reconcile(&all, &all), Ok((Differing::default(), 1)));
        assert_eq!(symbols(&all, 0..1).total(), symbols(&all, 5..9).total());
    }

    #[test]
    fn symbols_out_of_sequence_are_rejected() {
        let (ours, theirs) = (Symbols::new(0..90), symbols(&rows(0..50), 0..90));
        let mut difference = Difference::new();
        let all = theirs.minus(&ours);
        assert_eq!(difference.receive(&all.part(0..10)), Ok(None));
        let next = Err(Undecodable::NotNext { next: 10 });
        for wrong in [0..10, 11..20, 10..10] {
            assert_eq!(difference.receive(&all.part(wrong)), next);
        }
        let later = symbols(&rows(0..51), 0..90).minus(&ours);
        let other = difference.receive(&later.part(10..90));
        assert_eq!(other, Err(Undecodable::OtherSet));
        let found = difference.receive(&all.part(10..90)).unwrap().unwrap();
        assert_eq!(found.there.len(), 50);
    }

    /// Flips these bits in the first symbol's sum.
    fn damaged(symbols: &Symbols, bits: &[u8]) -> Symbols {
        let mut record = symbols.to_record().to_vec();
        // The record ends with the symbols, which have 17 bytes each. Skip the header that precedes them.
        let behind = record.len() - symbols.range().len() * 17;
        for (byte, bits) in record[behind..].iter_mut().zip(bits) {
            *byte ^= bits;
        }
        Symbols::from_record(&record.into()).unwrap()
    }

    #[test]
    fn an_endless_decoding_cycle_is_reported_as_damage() {
        // Clear the sum of the first symbol, which must contain every item, while a later symbol still has an item. The decoder then
        // alternately removes and adds that item.
        let one = symbols(&rows(0..1), 0..3);
        let record = one.part(0..1).to_record();
        let without = damaged(&one, &record[record.len() - 17..]);
        let decoded = Difference::new().receive(&without);
        assert_eq!(decoded, Err(Undecodable::Damaged));
    }

    #[test]
    fn decoding_a_damaged_sum_stops_at_the_symbol_limit() {
        let whole = symbols(&rows(0..50), 0..SKETCH_SYMBOLS_MAX);
        let mut difference = Difference::new();
        let mut decoded = difference.receive(&damaged(&whole.part(0..100), &[1]));
        for piece in whole.part(100..SKETCH_SYMBOLS_MAX).pieces() {
            assert_eq!(decoded, Ok(None));
            decoded = difference.receive(&piece);
        }
        assert_eq!(decoded, Err(Undecodable::TooMany));
    }

    #[test]
    fn symbols_are_split_into_messages_within_the_size_limit() {
        let whole = symbols(&rows(0..9), 0..SKETCH_SYMBOLS_MAX);
        assert!(Symbols::from_record(&whole.to_record()).is_err());
        let mut next = 0;
        for piece in whole.pieces() {
            assert_eq!(piece.range(), next..next + SKETCH_MESSAGE_SYMBOLS_MAX);
            assert_eq!(Symbols::from_record(&piece.to_record()), Ok(piece.clone()));
            next = piece.range().end;
        }
        assert_eq!(next, SKETCH_SYMBOLS_MAX);
        assert!(whole.following().range().is_empty());
    }
}
