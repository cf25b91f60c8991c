use std::ops::Bound;

use bytes::Bytes;
use hansa_consistency::key::{Order, RegionId};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::{Distinct, State};
use hansa_jepsen_check::random::Random;

use super::call::REGIONS_APART_US;
use super::checker::check;
use super::history::{Change, History, Listing, Shown};
use super::model::tests::call;
use super::names::{Kind, Name, Names};
use super::query::{Part, Query};
use super::workload::ITEMS;
use crate::sim::network::delay_us;

#[test]
fn checker_accepts_only_the_live_rows_of_a_range_in_order() {
    let name = |element: &'static [u8]| Name {
        value_type: ValueType::Set,
        shard: 0,
        partition: "k".into(),
        sort: Bytes::new(),
        field: Bytes::new(),
        kind: Kind::Element,
        element: Bytes::from_static(element),
    };
    let elements = [name(b""), name(b"\x00"), name(b"\x00\x00"), name(b"\xff")];
    let names = Names::new(elements.into(), Vec::new(), 1);
    // The range excludes row 0, and row 2 was never added.
    let is_valid = |rows: &[usize], order: Order, is_complete: bool| {
        let mut history = History::new(&names, None, false);
        for row in [0, 1, 3] {
            history.write(call(0, 0), row, Change::Add, None);
        }
        let mut query = Query::whole(&names.all[0], Part::Element);
        query.lower = Bound::Excluded(Bytes::new());
        let mut listing = Listing::new(query, order, 1);
        listing.rows = rows.iter().map(|it| (*it, Shown::Present)).collect();
        listing.is_complete = is_complete;
        history.listings.push((call(1, 1000), listing));
        check(&history).0.is_empty()
    };
    assert!(is_valid(&[1, 3], Order::Ascending, true));
    assert!(is_valid(&[3, 1], Order::Descending, true));
    assert!(is_valid(&[1], Order::Ascending, false));
    assert!(!is_valid(&[1], Order::Ascending, true));
    assert!(!is_valid(&[1, 3], Order::Descending, true));
    assert!(!is_valid(&[1, 1, 3], Order::Ascending, true));
    assert!(!is_valid(&[0, 1, 3], Order::Ascending, true));
    assert!(!is_valid(&[1, 2, 3], Order::Ascending, true));
}

#[test]
fn storage_keys_have_the_order_and_the_ranges_of_their_names() {
    let types = [ValueType::Register, ValueType::Set, ValueType::Map];
    for seed in 0..60 {
        let random = &mut Random::new(seed);
        let names = Names::draw(&types, 2, random);
        assert!(names.rows.is_sorted_by(|a, b| a < b), "{:?}", names.all);
        for base in &names.all {
            for part in Part::all_of(base) {
                let query = Query::draw(base, *part, &names, random);
                let range = query.range(2).unwrap();
                for (name, row) in names.all.iter().zip(&names.rows) {
                    let key = row.as_bytes();
                    let is_inside = range.start() <= key && key < range.end();
                    assert_eq!(is_inside, query.contains(name), "{query:?}\n{name:?}");
                }
            }
        }
    }
}

#[test]
fn distinct_counts_are_exact_for_the_items_of_the_workload() {
    let mut state = State::Distinct(Distinct::default());
    for (count, item) in (1..).zip(ITEMS) {
        state.merge(&State::Distinct(Distinct::of(item)));
        assert_eq!(state.total(), Ok(count));
    }
}

#[test]
fn messages_between_regions_are_as_slow_as_the_model_assumes() {
    for a in 0..8 {
        for b in 0..a {
            assert!(delay_us(RegionId(a), RegionId(b)) >= REGIONS_APART_US);
        }
    }
}
