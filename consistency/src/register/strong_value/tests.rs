//! Tests of the request IDs, batches, versions and totals that a strong value records.
//!
//! A *batch* is a list of operations on one row that a proposer submits together. The *strong version* counts a row's strong writes. The
//! value records a limited number of request IDs, and its *watermark* is the issue time below which a request's record may have been
//! evicted.

use std::time::Duration;

use super::apply::PROPOSERS_MAX;
use super::*;
use crate::key::NodeId;
use crate::limits::{DEDUP_SESSIONS_MAX, DELETED_MS, GROUPS_KEPT_MAX};
use crate::record::RequestId;
use crate::register::batches::Batch;
use crate::register::operation::{Action, Operation, Outcome};
use crate::value::{Actor, Counter, Element};
use crate::version::Dot;

fn origin(node: u16) -> Origin {
    Origin {
        node: NodeId(node),
        incarnation: 1,
    }
}

fn place(n: u64, value_type: ValueType) -> Place {
    Place {
        ballot: Ballot {
            n,
            origin: origin((n % 3) as u16),
        },
        hlc: Hlc(n),
        value_type,
        floor: Watermark::default(),
        dedup_sessions: 2,
        is_regional: false,
        rules: Rules::default(),
    }
}

fn operation(action: Action, request: Option<RequestId>) -> Operation {
    Operation {
        request,
        ..Operation::new(action)
    }
}

fn id(session: u64, seq: u32, issued: u64) -> Option<RequestId> {
    Some(RequestId {
        session,
        seq,
        issued: Hlc(issued),
    })
}

fn apply(value: &mut StrongValue, group: &[Operation], place: Place) -> Vec<Outcome> {
    value.apply_batch(&batch(group, place.ballot), 0, place)
}

fn batch(group: &[Operation], ballot: Ballot) -> Batch {
    Batch {
        proposer: ballot.origin,
        group: ballot.n,
        oldest: ballot.n,
        operations: group.to_vec(),
        eventual: None,
    }
}

fn increment(value: &mut StrongValue, n: u64, request: Option<RequestId>) -> Outcome {
    let group = [operation(Action::Increment(1), request)];
    let mut outcomes = apply(value, &group, place(n, ValueType::Counter));
    outcomes.pop().unwrap()
}

fn total(value: &StrongValue) -> i64 {
    value.state.as_ref().map_or(0, |s| s.total().unwrap())
}

fn put(value: &str) -> Operation {
    operation(Action::Put(Bytes::copy_from_slice(value.as_bytes())), None)
}

#[test]
fn a_repeated_request_id_gets_the_recorded_outcome() {
    let mut value = StrongValue::default();
    let first = increment(&mut value, 1, id(7, 1, 0));
    assert!(matches!(first, Outcome::Done { total: 1, .. }));
    increment(&mut value, 2, None);
    assert_eq!(increment(&mut value, 3, id(7, 1, 0)), first);
    assert_eq!(total(&value), 2);
    // After a session's later request, the outcome of its older request is unknown.
    increment(&mut value, 4, id(7, 3, 0));
    assert_eq!(increment(&mut value, 5, id(7, 2, 0)), Outcome::Unknown);
    assert_eq!(total(&value), 3);
}

#[test]
fn a_single_use_request_id_evicts_only_outdated_single_use_ids() {
    let mut value = StrongValue::default();
    let mut write = |now_ms, session, seq, issued_ms| {
        let request = id(session, seq, Hlc::from_ms(issued_ms).0);
        let place = Place {
            dedup_sessions: DEDUP_SESSIONS_MAX,
            ..place(Hlc::from_ms(now_ms).0, ValueType::Counter)
        };
        let group = [operation(Action::Increment(1), request)];
        apply(&mut value, &group, place).remove(0)
    };
    let ordinary = write(1, 1, 1, 1);
    let old = write(2, 2, SINGLE_USE_SEQ, 2);
    let recent = write(100, 3, SINGLE_USE_SEQ, 100);
    let later = DELETED_MS + 10;
    write(later, 4, 1, later);
    assert_eq!(write(later + 1, 2, SINGLE_USE_SEQ, 2), old);
    write(later + 2, 5, SINGLE_USE_SEQ, later);
    assert_eq!(write(later + 3, 2, SINGLE_USE_SEQ, 2), Outcome::Unknown);
    assert_eq!(write(later + 4, 3, SINGLE_USE_SEQ, 100), recent);
    assert_eq!(write(later + 5, 1, 1, 1), ordinary);
    assert_eq!((total(&value), value.dedup.len()), (5, 4));
}

#[test]
fn a_swap_does_not_get_the_success_of_another_swap_with_its_single_use_id() {
    let mut value = StrongValue::default();
    let mut swap = |n, expect, new: &'static str, issued| {
        let action = Action::CompareAndSet(expect, Some(new.into()));
        let group = [operation(action, id(7, SINGLE_USE_SEQ, issued))];
        apply(&mut value, &group, place(n, ValueType::Register)).remove(0)
    };
    let first = swap(1, Expect::Absent, "1", 1);
    let Outcome::Done { etag, .. } = first.clone() else {
        panic!("the first swap has failed: {first:?}");
    };
    assert_eq!(swap(2, Expect::Etag(etag), "2", 2), Outcome::Unknown);
    assert_eq!(swap(3, Expect::Absent, "3", 3), Outcome::Unknown);
    // The first sender can repeat its request, and any sender can look up the outcome with a condition on the value.
    assert_eq!(swap(4, Expect::Absent, "1", 1), first);
    assert_eq!(swap(5, Expect::Value("none".into()), "5", 5), first);
    assert!(value.meets(&Expect::Value("1".into()), Hlc(6)));
}

#[test]
fn a_request_id_below_the_watermark_is_unknown_and_not_applied() {
    let mut value = StrongValue::default();
    for session in 1..=3 {
        increment(&mut value, session, id(session, 1, 10 * session));
    }
    // Only two sessions are recorded, so the third evicted the first, which was issued at 10.
    assert_eq!(increment(&mut value, 4, id(1, 1, 10)), Outcome::Unknown);
    assert_eq!(increment(&mut value, 5, id(9, 1, 10)), Outcome::Unknown);
    assert_eq!(total(&value), 3);
    // A request issued after all evicted requests is certainly new.
    let new = increment(&mut value, 6, id(9, 1, 11));
    assert!(matches!(new, Outcome::Done { total: 4, .. }));
    let recalled = StrongValue::from_record(&value.to_record()).unwrap();
    assert_eq!(recalled, value);
}

#[test]
fn condition_treats_an_expired_value_as_absent() {
    let at = |ms| Place {
        hlc: Hlc::from_ms(ms),
        ..place(ms, ValueType::Register)
    };
    let mut value = StrongValue::default();
    let lease = Operation {
        ttl: Some(Duration::from_secs(1)),
        ..put("mine")
    };
    let outcomes = apply(&mut value, &[lease], at(5000));
    let Outcome::Done { etag: alive, .. } = outcomes[0].clone() else {
        panic!("{outcomes:?}");
    };
    let met = |expect: Expect, ms: u64| {
        let update = Some(Bytes::from_static(b"new"));
        let swap = operation(Action::CompareAndSet(expect, update), None);
        // Apply each operation to a copy of the original value.
        apply(&mut value.clone(), &[swap], at(ms)).pop().unwrap()
    };
    let mine = || Expect::Value(Bytes::from_static(b"mine"));
    let failed = |outcome: &Outcome| matches!(outcome, Outcome::ConditionFailed { .. });
    assert!(!failed(&met(mine(), 5999)) && !failed(&met(Expect::Etag(alive.clone()), 5999)));
    assert!(failed(&met(Expect::Absent, 5999)));
    assert!(failed(&met(mine(), 6000)) && !failed(&met(Expect::Absent, 6000)));
    let Outcome::ConditionFailed { etag: expired } = met(Expect::Etag(alive.clone()), 6000) else {
        panic!("who held the value does not notice that it ended");
    };
    assert!(expired > alive);
    assert!(!failed(&met(Expect::Etag(expired), 6000)));
}

#[test]
fn batch_that_is_proposed_again_takes_effect_once() {
    let mut value = StrongValue::default();
    let group = [put("one"), put("two")];
    let place = place(5, ValueType::Register);
    let first = apply(&mut value, &group, place);
    let chosen = value.clone();
    let again = Place {
        ballot: Ballot {
            n: 99,
            ..place.ballot
        },
        ..place
    };
    let batch = batch(&group, place.ballot);
    assert_eq!(value.apply_batch(&batch, 0, again), first);
    assert_eq!(value, chosen);
}

#[test]
fn abandoned_batch_is_not_applied_after_its_successor() {
    let mut value = StrongValue::default();
    let at = |n| Place {
        ballot: Ballot {
            n,
            origin: origin(0),
        },
        ..place(n, ValueType::Register)
    };
    let late = batch(&[put("late"), put("later")], at(5).ballot);
    apply(&mut value, &[put("next")], at(6));
    let before = value.clone();
    // Another node proposes the delayed batch under a higher ballot.
    let outcomes = value.apply_batch(&late, 0, place(7, ValueType::Register));
    assert_eq!(outcomes, [Outcome::Unknown, Outcome::Unknown]);
    assert_eq!(value, before);
}

#[test]
fn concurrent_batches_take_effect_once_in_any_order() {
    let mut value = StrongValue::default();
    let place = place(9, ValueType::Counter);
    let group = |number, oldest| Batch {
        group: number,
        oldest,
        ..batch(&[operation(Action::Increment(1), None)], place.ballot)
    };
    for number in [3, 1, 2, 1, 3, 2] {
        value.apply_batch(&group(number, 1), 0, place);
    }
    assert_eq!(total(&value), 3);
    // The next batch declares two batches finished. Their outcomes are discarded, and they are not applied again.
    value.apply_batch(&group(4, 3), 0, place);
    let late = value.apply_batch(&group(2, 1), 0, place);
    assert_eq!((late, total(&value)), (vec![Outcome::Unknown], 4));
    value.apply_batch(&group(3, 3), 0, place);
    assert_eq!(total(&value), 4);
    let recalled = StrongValue::from_record(&value.to_record()).unwrap();
    assert_eq!(recalled, value);
}

/// Applies batch `number` of a node, at the clock value `at`.
fn apply_from(
    value: &mut StrongValue,
    node: u16,
    number: u64,
    at: u64,
    operations: &[Operation],
) -> Vec<Outcome> {
    let batch = Batch {
        proposer: origin(node),
        group: number,
        oldest: 0,
        operations: operations.to_vec(),
        eventual: None,
    };
    value.apply_batch(&batch, 0, place(at, ValueType::Counter))
}

/// Lets `count` other proposers add 1 each, at the clock values 100 and above.
fn write_from_other_proposers(value: &mut StrongValue, count: usize) {
    let one = [operation(Action::Increment(1), None)];
    for node in 1..=count as u16 {
        let at = 99 + u64::from(node);
        let outcomes = apply_from(value, node, at, at, &one);
        assert!(matches!(outcomes[..], [Outcome::Done { .. }]), "{node}");
    }
}

#[test]
fn a_batch_evicted_by_later_batches_of_the_same_proposer_is_not_applied_again() {
    let mut value = StrongValue::default();
    let one = [operation(Action::Increment(1), None)];
    let count = GROUPS_KEPT_MAX as u64 + 2;
    let first: Vec<_> = (1..=count)
        .map(|it| apply_from(&mut value, 0, it, it, &one))
        .collect();
    for (number, first) in (1..).zip(first) {
        let expected = if number <= 2 {
            vec![Outcome::Unknown]
        } else {
            first
        };
        assert_eq!(apply_from(&mut value, 0, number, 100, &one), expected);
    }
    assert_eq!(total(&value), count as i64);
}

#[test]
fn a_batch_of_an_evicted_proposer_is_not_applied_again() {
    let operations = [
        operation(Action::Increment(1000), None),
        operation(Action::Increment(10_000), id(7, 1, 1)),
        operation(Action::Read, None),
    ];
    // In the second case, the node that applies the batch has an earlier clock than the batch's proposer.
    for (number, at) in [(10, 11), (100, 11)] {
        let mut value = StrongValue::default();
        let first = apply_from(&mut value, 0, number, at, &operations);
        write_from_other_proposers(&mut value, PROPOSERS_MAX);
        assert!(!value.groups.contains_key(&origin(0)));
        let before = total(&value);

        let expected = [Outcome::Unknown, first[1].clone(), Outcome::Read];
        for at in [500, 501] {
            assert_eq!(apply_from(&mut value, 0, number, at, &operations), expected);
        }
        assert_eq!(total(&value), before);
    }
}

#[test]
fn an_evicted_batch_is_not_applied_again_after_its_proposer_writes_again() {
    let mut value = StrongValue::default();
    let one = [operation(Action::Increment(1), None)];
    apply_from(&mut value, 0, 10, 11, &one);
    write_from_other_proposers(&mut value, PROPOSERS_MAX);
    apply_from(&mut value, 0, 500, 501, &one);
    assert_eq!(apply_from(&mut value, 0, 10, 502, &one), [Outcome::Unknown]);
    assert_eq!(total(&value), PROPOSERS_MAX as i64 + 2);
}

#[test]
fn an_old_batch_is_applied_if_it_cannot_have_been_evicted() {
    let one = [operation(Action::Increment(1), None)];
    // Either the list of proposers is not full, or the batch is newer than the oldest write in the list.
    for (others, number) in [(PROPOSERS_MAX - 1, 10), (PROPOSERS_MAX, 101)] {
        let mut value = StrongValue::default();
        write_from_other_proposers(&mut value, others);
        apply_from(&mut value, 0, number, 500, &one);
        assert_eq!(total(&value), others as i64 + 1);
    }
}

#[test]
fn set_adds_of_two_batches_under_one_ballot_get_distinct_ids() {
    let mut value = StrongValue::default();
    let place = place(4, ValueType::Set);
    let add = [operation(Action::AddElement, None)];
    let other = Batch {
        proposer: origin(9),
        ..batch(&add, place.ballot)
    };
    value.apply_batch(&batch(&add, place.ballot), 0, place);
    let once = value.clone();
    value.apply_batch(&other, 1, place);
    assert_ne!(value.state, once.state);
    assert_eq!(value.strong_version, 2);
}

#[test]
fn operations_of_a_batch_have_their_own_versions_and_outcomes() {
    let mut value = StrongValue::default();
    let swap = |from: &str, to: &str| {
        let expect = Expect::Value(Bytes::copy_from_slice(from.as_bytes()));
        operation(
            Action::CompareAndSet(expect, Some(Bytes::copy_from_slice(to.as_bytes()))),
            None,
        )
    };
    let group = [put("one"), swap("one", "two"), swap("one", "three")];
    let outcomes = apply(&mut value, &group, place(1, ValueType::Register));
    assert_eq!(value.strong_version, 2);
    let Outcome::Done { etag: second, .. } = &outcomes[1] else {
        panic!("{outcomes:?}");
    };
    assert_eq!(*second, value.etag());
    assert_eq!(
        outcomes[2],
        Outcome::ConditionFailed {
            etag: second.clone()
        }
    );
    assert_ne!(
        outcomes[0],
        Outcome::Done {
            etag: second.clone(),
            total: 0
        }
    );
}

#[test]
fn a_read_does_not_change_the_strong_value() {
    let mut value = StrongValue::default();
    apply(&mut value, &[put("one")], place(1, ValueType::Register));
    let before = value.clone();
    let read = [operation(Action::Read, None)];
    apply(&mut value, &read, place(2, ValueType::Register));
    assert_eq!(value, before);
}

#[test]
fn a_deleted_counter_keeps_increments_it_had_not_seen() {
    let mut value = StrongValue::default();
    increment(&mut value, 1, None);
    let seen = Counter::of(Actor::Origin(origin(0)), (5, 0));
    value.absorb(&State::Counter(seen), &Context::new(), Rules::default());
    let delete = [operation(Action::Delete, None)];
    apply(&mut value, &delete, place(2, ValueType::Counter));
    assert_eq!(total(&value), 0);
    let late = Counter::of(Actor::Origin(origin(0)), (8, 0));
    value.absorb(&State::Counter(late), &Context::new(), Rules::default());
    assert_eq!(total(&value), 3);
}

#[test]
fn strong_counter_delete_and_a_concurrent_eventual_delete_cancel_an_increment_once() {
    let mut value = StrongValue::default();
    increment(&mut value, 1, None);
    let eventual = State::counter_reset(value.state.as_ref());
    let reset = [operation(Action::RemoveElement, None)];
    apply(&mut value, &reset, place(2, ValueType::Counter));
    value.absorb(&eventual, &Context::new(), Rules::default());
    assert_eq!(value.state.as_ref(), Some(&eventual));
    increment(&mut value, 3, None);
    assert_eq!(total(&value), 1);
    // A node that has not learned the stored format proposes `Delete` instead of `RemoveElement`. The counter already contains a
    // reset, so `Delete` resets it too.
    let delete = [operation(Action::Delete, None)];
    apply(&mut value, &delete, place(4, ValueType::Counter));
    assert!(!value.state.unwrap().is_found(Hlc::ZERO));
}

#[test]
fn strong_remove_cancels_only_the_observed_adds() {
    let mut value = StrongValue::default();
    let add = |seq| {
        State::Element(Element::added(Dot {
            origin: origin(0),
            seq,
        }))
    };
    let add_strongly = [operation(Action::AddElement, None)];
    let remove = [operation(Action::RemoveElement, None)];
    value.absorb(&add(1), &Context::new(), Rules::default());
    apply(&mut value, &add_strongly, place(1, ValueType::Set));
    apply(&mut value, &remove, place(2, ValueType::Set));
    let present = |value: &StrongValue| value.state.as_ref().is_some_and(State::present);
    assert!(!present(&value));
    value.absorb(&add(1), &Context::new(), Rules::default());
    assert!(!present(&value), "a removed add came back");
    value.absorb(&add(2), &Context::new(), Rules::default());
    assert!(
        present(&value),
        "an add that the remove had not seen was lost"
    );
}

#[test]
fn an_increment_that_would_overflow_is_not_applied() {
    let mut value = StrongValue::default();
    let group = [
        operation(Action::Increment(i64::MAX), None),
        operation(Action::Increment(1), None),
        operation(Action::Increment(-1), None),
    ];
    let outcomes = apply(&mut value, &group, place(1, ValueType::Counter));
    assert_eq!(outcomes[1], Outcome::Overflow);
    assert_eq!(total(&value), i64::MAX - 1);
}

/// The encoded size of a value that records the maximum number of sessions, each with one operation.
fn encoded_with_all_sessions(value_type: ValueType, action: &Action) -> usize {
    let moment = 1_700_000_000_000 << 16;
    let mut value = StrongValue::default();
    for n in 1..=DEDUP_SESSIONS_MAX as u64 + 1 {
        let session = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let request = id(session, 1000, moment + n);
        let place = Place {
            hlc: Hlc(moment + n),
            dedup_sessions: DEDUP_SESSIONS_MAX,
            ..place(moment + n, value_type)
        };
        apply(&mut value, &[operation(action.clone(), request)], place);
    }
    assert_eq!(value.dedup.len(), DEDUP_SESSIONS_MAX);
    value.to_record().len()
}

/// Measures the bytes that request IDs add to every Paxos message that carries the value. See
/// `docs/internals/decisions/0009-request-ids-travel-with-the-value.md`.
#[test]
fn a_full_table_of_request_ids_stays_within_its_size_budget() {
    let put = Action::Put(Bytes::from_static(b"x"));
    let register = encoded_with_all_sessions(ValueType::Register, &put);
    let counter = encoded_with_all_sessions(ValueType::Counter, &Action::Increment(1));
    assert!(register <= 65_536, "{register}");
    assert!(counter <= 53_248, "{counter}");
}

#[test]
fn registers_and_sets_stay_writable_after_the_strong_version_reaches_its_maximum() {
    let put = |text: &'static str| Action::Put(text.into());
    let replace = |text: &'static str| Action::CompareAndSet(Expect::Absent, Some(text.into()));
    for (value_type, add, remove) in [
        (ValueType::Register, put("one"), Action::Delete),
        (ValueType::Multi, replace("one"), Action::Delete),
        (ValueType::Set, Action::AddElement, Action::RemoveElement),
    ] {
        let mut value = StrongValue {
            strong_version: u32::MAX - 2,
            ..StrongValue::default()
        };
        let mut replica: Option<State> = None;
        for (n, action) in (1..=10).zip([add, remove].into_iter().cycle()) {
            // Each write has an earlier timestamp than the previous one, so the order of the writes cannot come from the clocks.
            let place = Place {
                hlc: Hlc(1000 - n),
                ..place(n, value_type)
            };
            let done = apply(&mut value, &[operation(action, None)], place);
            assert!(matches!(done[..], [Outcome::Done { .. }]), "{value_type:?}");
            let state = value.state.as_ref().unwrap();
            let replica = replica.get_or_insert_with(|| state.clone());
            replica.merge(state);
            assert_eq!(replica, state, "{value_type:?}, write {n}");
            assert_eq!(
                state.is_found(place.hlc),
                n % 2 == 1,
                "{value_type:?}, write {n}"
            );
        }
    }
}

#[test]
fn a_counter_accepts_increments_after_the_strong_version_reaches_its_maximum() {
    let mut value = StrongValue {
        strong_version: u32::MAX - 1,
        ..StrongValue::default()
    };
    for n in 1..=3 {
        increment(&mut value, n, None);
    }
    assert_eq!((total(&value), value.strong_version), (3, u32::MAX));
    let watermark = value.watermark(Ballot::ZERO);
    assert_eq!(watermark.strong_version, COLLECTED_VERSION_MAX);
}
