//! Each check must reject wrong inputs.

use super::*;
use crate::features::indexes::plan::BY_COLOR;

const ITEMS: [(&str, &str); 8] = [
    ("a", r#"{"color":"red","rank":-1}"#),
    ("b", r#"{"color":"r\u0065d","rank":"2"}"#),
    ("c", r#"{"color":"red","rank":2.0}"#),
    ("d", r#"{"color":"blue","rank":10,"color":"red"}"#),
    ("w", r#"{"color":"reddish","rank":3}"#),
    ("x", r#"{"color":"red","rank":11"#),
    ("y", r#"{"color":"red","rank":"high"}"#),
    ("z", r#"{"color":"red"}"#),
];

fn row((key, value): (&str, &'static str)) -> (Key, Bytes) {
    (key.into(), value.into())
}

/// Returns the items whose keys are these letters.
fn items(keys: &str) -> Vec<(Key, Bytes)> {
    let find = |key| ITEMS.into_iter().find(|it| it.0.starts_with(key)).unwrap();
    keys.chars().map(find).map(row).collect()
}

fn assert_violated<T>(result: Result<T>, text: &str) {
    let message = result.map(drop).expect_err(text).to_string();
    assert!(message.contains(text), "{message}");
}

#[test]
fn query_must_return_each_matching_row_once_and_in_order() {
    let scanned = Rows::from(ITEMS.map(row));
    let check = |is_descending, result: &[_]| {
        query_equals_scan(&BY_COLOR, &scanned, "red", is_descending, result)
    };
    for (is_descending, keys) in [(false, "abcd"), (false, "acbd"), (true, "dbca")] {
        check(is_descending, &items(keys)).unwrap();
    }
    for keys in ["", "abd", "abbd", "abcwd", "abcdx", "abcdy", "abcdz"] {
        assert_violated(check(false, &items(keys)), "rows differ");
    }
    assert_violated(check(false, &items("abbcd")), "repeated");
    assert_violated(check(false, &items("adbc")), "the order");
    assert_violated(check(true, &items("abcd")), "the order");
    let mut outdated = items("abcd");
    outdated[0].1 = r#"{"color":"red","rank":0}"#.into();
    assert_violated(check(false, &outdated), "rows differ");
}

#[test]
fn strong_query_may_have_further_rows_but_must_have_the_acknowledged_rows() {
    let written = Rows::from_iter(items("ab"));
    strong_writes_are_seen(&written, &items("abc")).unwrap();
    assert_violated(strong_writes_are_seen(&written, &items("ac")), "differ");
}

#[test]
fn snapshot_must_not_have_a_name_twice() {
    let check = |second| no_duplicate(&[("a", r#"{"name":"ada"}"#), ("b", second)].map(row).into());
    assert_eq!(check(r#"{"name":"bob"}"#).unwrap().len(), 2);
    assert_violated(check(r#"{"name":"ada","n":1}"#), "no_duplicate");
    assert_violated(check("{"), "replies_are_expected");
}

#[test]
fn claims_must_have_one_winner_that_keeps_the_name_and_a_loser() {
    use Outcome::{Acknowledged, Failed, NotUnique, Unknown};
    let claims = |first, second| {
        [("a", first), ("b", second)].map(|(row, outcome)| Claim {
            name: "new".to_owned(),
            row: row.to_owned(),
            outcome,
        })
    };
    let good = claims(Acknowledged, NotUnique);
    one_claim_wins(&good).unwrap();
    one_claim_wins(&claims(Acknowledged, Unknown)).unwrap();
    assert_violated(one_claim_wins(&claims(Acknowledged, Acknowledged)), "wins");

    let holders = |row: &str| BTreeMap::from([("new".to_owned(), Key::from(row))]);
    claims_are_held(&good, &holders("a")).unwrap();
    assert_violated(claims_are_held(&good, &holders("b")), "wins");
    assert_violated(claims_are_held(&good, &BTreeMap::new()), "wins");

    claims_are_contested(&good).unwrap();
    for uncontested in [claims(Acknowledged, Failed), claims(Unknown, NotUnique)] {
        assert_violated(claims_are_contested(&uncontested), "contested");
    }
}
