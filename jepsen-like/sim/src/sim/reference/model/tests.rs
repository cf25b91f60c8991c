use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::request::{Found, Level};
use hansa_consistency::value::Seen;

use super::{Expected, expected};
use crate::sim::node::EPOCH_MS;
use crate::sim::reference::call::{Call, OPEN_US, Span};
use crate::sim::reference::history::{Change, Shown, SiblingsRead, Write};
use crate::sim::reference::names::Kind;

fn time(ms: u64) -> Hlc {
    Hlc::from_ms(EPOCH_MS + ms)
}

/// An acknowledged session request of a region's client, which takes one millisecond. Each second is a phase.
pub(in crate::sim::reference) fn call(region: u8, ms: u64) -> Call {
    Call {
        request: 1 + ms * 10 + u64::from(region),
        client: region.into(),
        node: NodeId(region.into()),
        region: RegionId(region),
        level: Level::Session,
        phase: (ms / 1000) as u32,
        invoked_us: ms * 1000,
        completed_us: ms * 1000 + 1000,
        is_acknowledged: true,
        timestamp: Some(time(ms)),
    }
}

fn write(region: u8, ms: u64, change: Change) -> Write {
    Write {
        call: call(region, ms),
        change,
        ttl: None,
    }
}

fn expiring(ttl_s: u64, write: Write) -> Write {
    Write {
        ttl: Some(Duration::from_secs(ttl_s)),
        ..write
    }
}

fn strong(mut write: Write) -> Write {
    (write.call.level, write.call.timestamp) = (Level::Strong, None);
    write
}

fn unacknowledged(mut write: Write) -> Write {
    (write.call.is_acknowledged, write.call.timestamp) = (false, None);
    write.call.completed_us = OPEN_US;
    write
}

fn put(value: &'static str) -> Change {
    Change::Put(value.into())
}

/// The model's expectation for a read by a client that has not written.
fn read(kind: Kind, writes: &[Write], ms: u64) -> Expected {
    expected(kind, writes, &call(4, ms), false)
}

fn listed(found: Found, expiry_ms: Option<u64>) -> Shown {
    Shown::Listed(
        found,
        expiry_ms.map_or(Span::NEVER, |ms| Span::at(time(ms))),
    )
}

fn value(value: &'static str) -> Shown {
    listed(Found::Value(value.into()), None)
}

fn totals(expected: &Expected) -> Vec<i64> {
    let permitted = |it: &i64| expected.permits(&Shown::Total(*it));
    (-20..=20).filter(permitted).collect()
}

#[track_caller]
fn assert_only(expected: &Expected, shown: &Shown) {
    assert!(expected.permits(shown), "{expected:?} rejects {shown:?}");
    assert!(expected.is_exact(), "{expected:?}");
}

#[test]
fn model_orders_concurrent_register_writes_by_timestamp() {
    let writes = [write(0, 10, put("late")), write(1, 5, put("early"))];
    assert_only(&read(Kind::Register, &writes, 1000), &value("late"));
    let early = read(Kind::Register, &writes, 500);
    assert!(early.permits(&value("early")) && early.permits(&Shown::Absent));
    assert_only(&read(Kind::Register, &writes, 20), &Shown::Absent);
}

#[test]
fn model_lets_a_touch_extend_only_the_live_value_that_it_finds() {
    let login = expiring(10, write(0, 0, put("login")));
    let touch = |ms, ttl_s| expiring(ttl_s, write(1, ms, Change::Touch));
    let until = |ms| listed(Found::Value("login".into()), Some(ms));
    let extended = [login.clone(), touch(5000, 20), touch(6000, 1)];
    let expected = read(Kind::Register, &extended, 20_000);
    assert_only(&expected, &until(25_000));
    assert!(!expected.permits(&until(10_000)));

    let too_late = [login.clone(), touch(15_000, 20)];
    assert_only(&read(Kind::Register, &too_late, 20_000), &Shown::Absent);
    let deleted = [
        login.clone(),
        write(0, 5000, Change::Delete),
        touch(5010, 20),
    ];
    assert_only(&read(Kind::Register, &deleted, 7000), &Shown::Absent);
    let replaced = [login, write(0, 5000, put("new")), touch(5010, 20)];
    assert_only(&read(Kind::Register, &replaced, 7000), &value("new"));
}

#[test]
fn model_lets_a_strong_write_win_over_a_later_write_that_has_not_seen_it() {
    let first = strong(write(0, 0, put("strong")));
    let concurrent = [first.clone(), write(1, 10, put("weak"))];
    assert_only(&read(Kind::Register, &concurrent, 1000), &value("strong"));
    let unclear = read(
        Kind::Register,
        &[first.clone(), write(1, 500, put("weak"))],
        1000,
    );
    assert!(unclear.permits(&value("strong")) && unclear.permits(&value("weak")));
    let later = [first, write(1, 1000, put("weak"))];
    assert_only(&read(Kind::Register, &later, 2000), &value("weak"));
}

#[test]
fn model_does_not_order_writes_by_timestamp_if_a_strong_tombstone_may_be_collected() {
    let writes = [
        strong(write(0, 0, Change::Delete)),
        write(1, 1000, put("early")),
        write(2, 1010, put("late")),
    ];
    assert_only(&read(Kind::Register, &writes, 2000), &value("late"));
    assert!(expected(Kind::Register, &writes, &call(4, 2000), true).permits(&value("early")));
}

#[test]
fn model_expires_a_register_without_restoring_an_older_value() {
    let writes = [
        write(0, 0, put("old")),
        expiring(5, write(1, 1000, put("new"))),
    ];
    let new = |expiry_ms| listed(Found::Value("new".into()), Some(expiry_ms));
    let live = read(Kind::Register, &writes, 2000);
    assert_only(&live, &new(6000));
    assert!(live.has_exact_expiry() && !live.permits(&new(6001)));
    let unclear = read(Kind::Register, &writes, 6000);
    assert!(unclear.permits(&new(6000)) && unclear.permits(&Shown::Absent));
    assert_only(&read(Kind::Register, &writes, 7000), &Shown::Absent);
}

#[test]
fn model_lets_an_add_win_only_over_a_concurrent_remove() {
    let (add, member) = (write(0, 0, Change::Add), listed(Found::Member, None));
    let concurrent = [add.clone(), write(1, 10, Change::Delete)];
    assert_only(&read(Kind::Element, &concurrent, 1000), &member);
    let in_session = [add.clone(), write(0, 10, Change::Delete)];
    assert_only(&read(Kind::Element, &in_session, 1000), &Shown::Absent);
    let unclear = read(Kind::Element, &[add, write(1, 500, Change::Delete)], 1000);
    assert!(unclear.permits(&member) && unclear.permits(&Shown::Absent));
}

#[test]
fn model_replaces_the_expiry_of_an_element_that_is_added_again() {
    let add = |ttl_s, region, ms| expiring(ttl_s, write(region, ms, Change::Add));
    let shortened = [add(20, 0, 0), add(4, 1, 1000)];
    let live = read(Kind::Element, &shortened, 2000);
    assert_only(&live, &listed(Found::Member, Some(5000)));
    assert!(live.has_exact_expiry());
    assert_only(&read(Kind::Element, &shortened, 7000), &Shown::Absent);
    let concurrent = read(Kind::Element, &[add(5, 0, 0), add(5, 1, 10)], 1000);
    assert_only(&concurrent, &listed(Found::Member, Some(5010)));
    assert!(concurrent.has_exact_expiry());
}

#[test]
fn model_deletes_only_the_increments_that_a_delete_has_seen() {
    let mut writes = vec![
        write(0, 0, Change::Increment(5)),
        write(1, 1000, Change::Delete),
        write(2, 1000, Change::Delete),
    ];
    let deleted = read(Kind::Counter, &writes, 2000);
    assert_only(&deleted, &Shown::Absent);
    assert!(deleted.permits(&Shown::Read(Found::Total(0), Span::NEVER)));
    assert!(!deleted.permits(&listed(Found::Total(0), None)));
    writes.push(write(0, 1000, Change::Increment(0)));
    assert_only(
        &read(Kind::Counter, &writes, 2000),
        &listed(Found::Total(0), None),
    );
}

#[test]
fn model_permits_both_outcomes_of_an_unacknowledged_write() {
    let writes = [
        write(0, 0, Change::Increment(1)),
        unacknowledged(write(1, 0, Change::Increment(4))),
    ];
    assert_eq!(totals(&read(Kind::Counter, &writes, 1000)), [1, 5]);
}

#[test]
fn model_counts_an_increment_until_its_run_ends() {
    let increment = |region, ms, amount| expiring(5, write(region, ms, Change::Increment(amount)));
    let writes = [
        increment(0, 0, 1),
        increment(1, 3000, 2),
        increment(2, 10_000, 4),
    ];
    let extended = read(Kind::Counter, &writes, 6000);
    assert_only(&extended, &listed(Found::Total(3), Some(8000)));
    assert!(extended.has_exact_expiry());
    assert_only(&read(Kind::Counter, &writes, 9500), &Shown::Absent);
    let restarted = read(Kind::Counter, &writes, 11_000);
    assert_only(&restarted, &listed(Found::Total(4), Some(15_000)));
}

#[test]
fn model_lets_old_increments_stop_counting_if_a_writer_may_have_missed_the_extension() {
    let increment = |region, ms, amount| expiring(5, write(region, ms, Change::Increment(amount)));
    let mut writes = [
        increment(0, 0, 1),
        increment(1, 3000, 2),
        increment(0, 5500, 4),
    ];
    assert_eq!(totals(&read(Kind::Counter, &writes, 6000)), [7]);
    writes[2].call.phase = writes[1].call.phase;
    assert_eq!(totals(&read(Kind::Counter, &writes, 6000)), [6, 7]);
}

#[test]
fn model_keeps_a_counter_without_a_ttl_until_it_is_deleted() {
    let mut writes = vec![
        write(0, 0, Change::Increment(1)),
        expiring(5, write(1, 1000, Change::Increment(2))),
    ];
    assert_only(
        &read(Kind::Counter, &writes, 20_000),
        &listed(Found::Total(3), None),
    );
    writes.push(write(0, 21_000, Change::Delete));
    writes.push(expiring(5, write(1, 22_000, Change::Increment(4))));
    let restarted = read(Kind::Counter, &writes, 23_000);
    assert_only(&restarted, &listed(Found::Total(4), Some(27_000)));
    assert_only(&read(Kind::Counter, &writes, 29_000), &Shown::Absent);
}

#[test]
fn model_rejects_an_overspent_quota_and_an_unfounded_rejection() {
    let mut writes = vec![
        write(0, 0, Change::Increment(5)),
        write(1, 1000, Change::Increment(-3)),
    ];
    let left = read(Kind::Quota, &writes, 2000);
    assert_eq!(totals(&left), [2]);
    assert!(left.permits(&Shown::Below(3)) && !left.permits(&Shown::Below(2)));
    writes.push(write(2, 1000, Change::Increment(-3)));
    assert!(totals(&read(Kind::Quota, &writes, 2000)).is_empty());
}

#[test]
fn model_replaces_only_the_siblings_that_a_read_has_returned() {
    let returned = SiblingsRead {
        values: vec!["a".into()],
        context: Seen::default(),
    };
    let writes = [
        write(0, 0, put("a")),
        write(0, 1000, put("b")),
        write(0, 2000, Change::Replace(returned, Some("c".into()))),
    ];
    let siblings = |values: &[&'static str]| {
        let values = values.iter().copied().map(Bytes::from);
        listed(Found::Siblings(values.collect()), None)
    };
    let after = read(Kind::Siblings, &writes, 3000);
    assert_only(&after, &siblings(&["c", "b"]));
    assert!(!after.permits(&siblings(&["c"])));
    assert!(!after.permits(&siblings(&["a", "b", "c"])));
    assert!(!after.permits(&siblings(&["b", "c", "c"])));
}

#[test]
fn model_counts_each_distinct_item_once() {
    let add = |region, ms, item: &'static str| write(region, ms, Change::AddItem(item.into()));
    let writes = [add(0, 0, "a"), add(1, 0, "a"), add(1, 1000, "b")];
    assert_eq!(totals(&read(Kind::Distinct, &writes, 1500)), [1, 2]);
    assert_eq!(totals(&read(Kind::Distinct, &writes, 2000)), [2]);
}

#[test]
fn register_meets_a_condition_only_with_its_winning_value() {
    let mut writes = vec![write(0, 100, put("a")), write(0, 1100, put("b"))];
    let results = |writes: &[Write], value: &'static str| {
        let expected = read(Kind::Register, writes, 3000);
        [Shown::Equal(value.into()), Shown::Different(value.into())].map(|it| expected.permits(&it))
    };
    assert_eq!(results(&writes, "a"), [false, true]);
    assert_eq!(results(&writes, "b"), [true, false]);
    writes.push(write(0, 2100, Change::Delete));
    assert_eq!(results(&writes, "b"), [false, true]);
}
