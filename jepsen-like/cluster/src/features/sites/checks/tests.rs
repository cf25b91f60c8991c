//! Shows that each check accepts a good history and detects each violation.

use super::Outcome::{Acknowledged, Rejected, Unknown};
use super::*;

/// Returns registers whose values equal their keys.
fn rows(keys: &[&str]) -> Rows {
    registers(keys.iter().map(|it| (*it).to_owned()))
}

fn registers(keys: impl Iterator<Item = String>) -> Rows {
    keys.map(|key| (key.clone(), Value::Bytes(key.into())))
        .collect()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|it| (*it).to_owned()).collect()
}

#[track_caller]
fn assert_violation(outcome: Result<()>, evidence: &str) {
    let message = outcome.unwrap_err().to_string();
    assert!(message.contains(evidence), "{message}");
}

fn three_orders() -> Record {
    let orders = [("a/1", Acknowledged), ("a/2", Unknown), ("b/3", Rejected)];
    Record {
        orders: orders.map(|(key, it)| (key.to_owned(), it)).into(),
        ..Record::default()
    }
}

fn stream(puts: &[(&str, &str)]) -> OrderStream {
    let mut stream = OrderStream::default();
    for &(key, etag) in puts {
        let etags = stream.etags.entry(key.to_owned()).or_default();
        etags.insert(etag.to_owned());
    }
    stream
}

#[test]
fn copies_must_not_lack_add_or_change_a_row() {
    let hub = rows(&["x", "y"]);
    same_rows("shop", &hub, &hub).unwrap();
    assert_violation(same_rows("shop", &hub, &rows(&["x"])), "no row for y");
    assert_violation(same_rows("shop", &hub, &rows(&["x", "y", "z"])), "for z");
    let mut stale = hub.clone();
    stale.insert("x".to_owned(), Value::Total(7));
    assert_violation(same_rows("shop", &hub, &stale), "shop has 7 for x");
}

#[test]
fn grants_cover_the_shared_prefix_and_the_site_prefix() {
    let catalog = rows(&["all/x", "hub/x", "shop-1/x", "shop-10/x"]);
    let granted = granted_rows("shop-1", &catalog);
    assert_eq!(granted, rows(&["all/x", "shop-1/x"]));
}

#[test]
fn counters_permit_only_subsets_of_the_unknown_increments() {
    let amounts = [
        (100, Acknowledged),
        (-30, Acknowledged),
        (5, Unknown),
        (-2, Unknown),
        (1000, Rejected),
    ];
    let increments = amounts.map(|(amount, outcome)| Increment {
        key: "c".to_owned(),
        amount,
        outcome,
    });
    let record = Record {
        increments: increments.into(),
        ..Record::default()
    };
    let check = |total: i64| {
        let stock = Rows::from([("c".to_owned(), Value::Total(total))]);
        counter_sums(&record, &stock)
    };
    for total in [68, 70, 73, 75] {
        check(total).unwrap();
    }
    // An increment is lost, repeated or invented, an unknown one is repeated, or the rejected one is applied.
    for total in [100, 40, 71, 80, 1070] {
        assert_violation(check(total), &format!("the counter c is {total}"));
    }
    assert_violation(counter_sums(&record, &Rows::new()), "the counter c is 0");
    let invented = Rows::from([("d".to_owned(), Value::Total(1))]);
    assert_violation(counter_sums(&Record::default(), &invented), "d is 1");
}

#[test]
fn stored_orders_must_match_their_outcomes() {
    let record = three_orders();
    orders_stored(&record, &rows(&["a/1"])).unwrap();
    orders_stored(&record, &rows(&["a/1", "a/2"])).unwrap();
    let lost = orders_stored(&record, &rows(&["a/2"]));
    assert_violation(lost, "lacks the acknowledged order a/1");
    let phantom = orders_stored(&record, &rows(&["a/1", "b/3"]));
    assert_violation(phantom, "has the rejected order b/3");
    let changed = Rows::from([("a/1".to_owned(), Value::Total(7))]);
    assert_violation(orders_stored(&record, &changed), "has 7 for the order a/1");
}

#[test]
fn streamed_orders_must_have_one_etag() {
    let record = three_orders();
    let check = |puts: &[(&str, &str)]| orders_streamed(&record, &stream(puts), "");
    check(&[("a/1", "e")]).unwrap();
    check(&[("a/1", "e"), ("a/1", "e"), ("a/2", "f")]).unwrap();
    assert_violation(check(&[]), "a/1 (Acknowledged) under 0");
    let twice = check(&[("a/1", "e"), ("a/1", "f")]);
    assert_violation(twice, "a/1 (Acknowledged) under 2");
    let twice = check(&[("a/1", "e"), ("a/2", "f"), ("a/2", "g")]);
    assert_violation(twice, "a/2 (Unknown) under 2");
    let phantom = check(&[("a/1", "e"), ("b/3", "f")]);
    assert_violation(phantom, "b/3 (Rejected) under 1");
    orders_streamed(&record, &stream(&[]), "b/").unwrap();
    let mut ended = stream(&[("a/1", "e")]);
    ended.error = Some("CURSOR_TOO_OLD".to_owned());
    assert_violation(orders_streamed(&record, &ended, ""), "CURSOR_TOO_OLD");
}

#[test]
fn deleted_rows_must_be_absent() {
    let record = Record {
        deleted: names(&["x"]),
        ..Record::default()
    };
    stay_deleted("hub", &record, &rows(&["y"])).unwrap();
    let returned = stay_deleted("hub", &record, &rows(&["x", "y"]));
    assert_violation(returned, "hub has the deleted row x");
}

#[test]
fn catalog_history_detects_missing_and_returning_rows() {
    let before = registers(live_keys().chain(discontinued_keys()));
    let after = registers(live_keys());
    let history = |scans: &[&Rows]| {
        let mut history = CatalogHistory::default();
        for scan in scans {
            history.record_scan(scan);
        }
        history
    };
    let mut good = history(&[&before, &before, &after]);
    good.record_delete("all/discontinued-3");
    good.check("shop").unwrap();
    good.record_delete("all/live-3");
    assert_violation(good.check("shop"), "all/live-3 was missing at shop");
    assert_violation(history(&[]).check("shop"), "no scan");
    let emptied = history(&[&before, &Rows::new(), &after]);
    assert_violation(emptied.check("shop"), "all/live-0 was missing at shop");
    let returned = history(&[&after, &before, &after]);
    assert_violation(returned.check("shop"), "discontinued-0 returned at shop");
}

#[test]
fn files_must_contain_exactly_the_keys_of_their_site() {
    only_own_keys("a", &names(&["a"])).unwrap();
    assert_violation(only_own_keys("a", &names(&["a", "b"])), "starts with b/");
    assert_violation(only_own_keys("a", &names(&[])), "does not work");
}
