//! A digest changes if any part of its input is changed, or if two parts are swapped.
//!
//! Each test takes all combinations of a few similar values for each part, and requires distinct digests. The simulator checks the digests
//! of rows and of log positions in the same way (`sim/summaries.rs`).

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use hansa_consistency::index::{FieldKind, Index, IndexField, IndexId, Source, UniqueIndex};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::site_rows::SiteWriter;
use hansa_consistency::transaction::{Condition, Item, ItemChange};

const TEXTS: [&str; 11] = [
    "",
    "1",
    "2",
    "12",
    "21",
    "100",
    "101",
    "102",
    "103",
    "106",
    "longer than one word",
];

#[track_caller]
fn assert_distinct<T: Debug, D: Ord>(inputs: Vec<T>, digest: impl Fn(&T) -> D) {
    let mut seen = BTreeMap::new();
    for input in &inputs {
        let other = seen.insert(digest(input), input);
        assert!(other.is_none(), "{input:?} and {other:?}");
    }
    assert!(seen.len() > 1);
}

fn pairs<A: Clone, B: Clone>(first: &[A], second: &[B]) -> Vec<(A, B)> {
    let with = |a: &A| Vec::from_iter(second.iter().map(|b| (a.clone(), b.clone())));
    first.iter().flat_map(with).collect()
}

fn row(key: &str, sort: &str) -> Row {
    Row::new(KeyspaceId(0), 1, key.as_bytes(), sort.as_bytes(), None).unwrap()
}

fn items(row: &Row, texts: &[&'static str]) -> Vec<Item> {
    let mut conditions = vec![None];
    conditions.extend([true, false].map(|it| Some(Condition::Found(it))));
    let mut changes = vec![None, Some(ItemChange::Delete)];
    for (number, text) in (-1..).zip(texts.iter().copied().map(Bytes::from)) {
        conditions.push(Some(Condition::Etag(text.clone())));
        conditions.push(Some(Condition::Value(text.clone())));
        conditions.push(Some(Condition::AtLeast(number)));
        changes.push(Some(ItemChange::Put(text)));
        changes.push(Some(ItemChange::Add(number)));
    }
    let item = |(condition, change)| Item {
        row: row.clone(),
        condition,
        change,
        ttl: None,
        keeps_ttl: false,
        read: false,
    };
    pairs(&conditions, &changes).into_iter().map(item).collect()
}

#[test]
fn digest_of_an_item_depends_on_its_row_its_condition_and_its_change() {
    let rows = [row("1", "2"), row("2", "1"), row("12", "")];
    let all = rows.iter().flat_map(|it| items(it, &TEXTS));
    assert_distinct(all.collect(), |it| it.digests()[0]);
}

/// Digests are stored, so they must never change.
#[test]
fn digests_of_an_item_are_stable() {
    let item = items(&row("1", "2"), &TEXTS).pop().unwrap();
    assert_eq!(
        item.digests(),
        [12_625_647_250_472_057_587, 17_428_074_337_320_304_685]
    );
}

#[test]
fn digest_of_a_transaction_depends_on_the_row_of_each_condition_and_change() {
    let [first, second] = ["1", "2"].map(|it| items(&row(it, ""), &TEXTS[..3]));
    let sum = |(a, b): &(Item, Item)| Item::sum_of_digests([a, b])[0];
    assert_distinct(pairs(&first, &second), sum);
}

#[test]
fn owner_row_depends_on_the_index_and_on_each_field() {
    let field = |name: &str| IndexField {
        source: Source::Json(name.to_owned()),
        kind: FieldKind::String,
    };
    let index = |(number, salt)| UniqueIndex {
        name: "by-name".to_owned(),
        index: Index {
            id: IndexId {
                keyspace: KeyspaceId(0),
                number,
            },
            key_prefix: Bytes::new(),
            map_field: None,
            matched: vec![field("/a"), field("/b")],
            ordered: Vec::new(),
        },
        salt,
        shards: 1,
        default_ttl: None,
        requires_json: false,
        requires_types: false,
        has_duplicates: false,
    };
    let indexes = pairs(&[1, 2], &pairs(&[1, 2], &[1, 2]));
    assert_distinct(pairs(&indexes, &pairs(&TEXTS, &TEXTS)), |(it, (a, b))| {
        let value = format!(r#"{{"a": "{a}", "b": "{b}"}}"#).into();
        index(*it).owner_of(&row("key", ""), Some(&value)).unwrap()
    });
}

#[test]
fn writer_of_a_site_depends_on_its_user_its_id_and_its_instance() {
    let sites = pairs(&TEXTS, &pairs(&[0, 1, 2], &[0, 1, 2]));
    assert_distinct(sites, |(user, (id, instance))| {
        format!("{:?}", SiteWriter::new(user, *id, *instance))
    });
}
