use proptest::prelude::*;

use super::*;
use crate::codec::Encode as _;
use crate::key::{ClusterId, NodeId};
use crate::version::{Ballot, Dot, Origin};

/// A generated write. Its fields are, in order:
///
/// 1. The actor (writer): a node's number, or 0 for the actor that all strong operations share.
/// 2. The milliseconds since the previous write.
/// 3. The time to live in milliseconds, or 0 for none.
/// 4. Whether the write deletes the row.
/// 5. A bit for each earlier write that this write observes.
type Write = (u16, u64, u64, bool, u16);

fn origin(node: u16) -> Origin {
    Origin {
        node: NodeId(node),
        incarnation: 1,
    }
}

fn writer(actor: u16, now_ms: u64, ttl_ms: u64) -> Writer {
    Writer {
        actor: match actor {
            0 => Actor::Strong,
            node => Actor::Origin(origin(node)),
        },
        now: Hlc::from_ms(now_ms),
        expiry: (ttl_ms > 0).then(|| Hlc::from_ms(now_ms + ttl_ms)),
        rules: Rules::default(),
    }
}

fn add(actor: u16, number: u32) -> Update {
    Update::Add(match actor {
        0 => Element::strongly_added((number, Ballot::ZERO, 0)),
        node => Element::added(Dot {
            origin: origin(node),
            seq: number.into(),
        }),
    })
}

fn merged<'a>(changes: impl IntoIterator<Item = &'a State>) -> Option<State> {
    changes.into_iter().cloned().reduce(|mut all, change| {
        all.merge(&change);
        all
    })
}

/// Returns the state that each write merges into the row, and the time of the last write. An actor always observes its own writes.
fn changes(writes: &[Write], is_counter: bool) -> (Vec<State>, u64) {
    let (mut changes, mut now_ms) = (Vec::<State>::new(), 0);
    for (number, &(actor, pause_ms, ttl_ms, deletes, observes)) in (1..).zip(writes) {
        now_ms += pause_ms;
        let is_observed =
            |index: &usize| writes[*index].0 == actor || observes & (1 << *index) != 0;
        let observed = merged(
            (0..changes.len())
                .filter(is_observed)
                .map(|it| &changes[it]),
        );
        let update = match (is_counter, deletes) {
            (true, false) => Update::Increment(i64::from(number) - 3),
            (true, true) => Update::Reset,
            (false, false) => add(actor, number),
            (false, true) => Update::Remove,
        };
        let change = update.change(observed.as_ref(), writer(actor, now_ms, ttl_ms));
        changes.push(change.unwrap());
    }
    (changes, now_ms)
}

fn writes(shortest_ttl_ms: u64) -> impl Strategy<Value = Vec<Write>> {
    let deletes = proptest::bool::weighted(0.2);
    let write = (0..3u16, 1..8u64, shortest_ttl_ms..12, deletes, any::<u16>());
    proptest::collection::vec(write, 1..10)
}

proptest! {
    #[test]
    fn expiring_states_converge_in_any_order(
        writes in writes(0),
        is_counter: bool,
        order in Just((0..10usize).collect::<Vec<_>>()).prop_shuffle(),
        split in 0..10usize,
    ) {
        let (changes, _) = changes(&writes, is_counter);
        let expected = merged(&changes).unwrap();
        let shuffled: Vec<&State> = order.iter().filter_map(|it| changes.get(*it)).collect();
        let (first, second) = shuffled.split_at(split.min(shuffled.len()));
        let halves = [merged(first.iter().copied()), merged(second.iter().copied())];
        let mut state = merged(halves.iter().flatten()).unwrap();
        prop_assert_eq!(&state, &expected);
        prop_assert!(changes.iter().all(|it| !state.merge(it)));
        prop_assert_eq!(State::from_record(&state.to_record()), Ok(expected));
    }

    #[test]
    fn a_write_after_expiry_has_the_same_result_if_the_row_was_collected(
        writes in writes(1),
        is_counter: bool,
        deletes: bool,
        actor in 0..3u16,
        observes_row: bool,
    ) {
        let (changes, last_ms) = changes(&writes, is_counter);
        let mut row = merged(&changes).unwrap();
        prop_assert!(row.is_collectable() && !row.is_found(Hlc::from_ms(last_ms + 12)));
        let update = match (is_counter, deletes) {
            (true, false) => Update::Increment(100),
            (true, true) => Update::Reset,
            (false, false) => add(actor, 100),
            (false, true) => Update::Remove,
        };
        let observed = observes_row.then_some(&row);
        let change = update.change(observed, writer(actor, last_ms + 12, 10)).unwrap();
        row.merge(&change);
        prop_assert_eq!(row.digest(), change.digest());
        prop_assert_eq!(row.total(), Ok(if is_counter && !deletes { 100 } else { 0 }));
    }

    #[test]
    fn expiry_survives_a_restore_into_another_cluster(writes in writes(0), is_counter: bool) {
        let (home, away) = (ClusterId(0x1111_2222_3333), ClusterId(0x4444_5555_6666));
        let state = merged(&changes(&writes, is_counter).0).unwrap();
        let moved = state.clone().moved(home, away);
        prop_assert_eq!((moved.expires_at(), moved.total()), (state.expires_at(), state.total()));
        prop_assert_eq!(moved.moved(away, home), state);
    }
}

#[test]
fn expiring_counter_drops_updates_that_expired_before_a_later_update() {
    let increment = |amount, actor, now_ms| {
        let change = Update::Increment(amount).change(None, writer(actor, now_ms, 10));
        change.unwrap()
    };
    let changes = [increment(5, 1, 1), increment(1, 2, 8), increment(2, 3, 30)];
    let shown = |count: usize| {
        let state = merged(&changes[..count]).unwrap();
        (state.total().unwrap(), state.expires_at().ms())
    };
    assert_eq!([1, 2, 3].map(shown), [(5, 11), (6, 18), (2, 40)]);
}

#[test]
fn counter_created_without_a_ttl_does_not_expire_until_it_is_deleted_and_written_again() {
    let mut state = State::Counter(Counter::of(Actor::Strong, (5, 0)));
    let mut apply = |update: Update, now_ms| {
        let change = update.change(Some(&state), writer(1, now_ms, 10));
        state.merge(&change.unwrap());
        (state.total().unwrap(), state.expires_at().ms())
    };
    assert_eq!(apply(Update::Increment(1), 1), (6, 0));
    assert_eq!(apply(Update::Reset, 2), (0, 0));
    assert_eq!(apply(Update::Increment(1), 3), (1, 13));
    assert!(!state.is_collectable());
}
