use super::*;
use crate::value::Distinct;
use crate::version::Ballot;

const NODE: Origin = Origin {
    node: NodeId(1),
    incarnation: 7,
};

/// Undoes the changes from 100 ms to 200 ms.
fn restorer() -> Restorer {
    Restorer::new(100, 200)
}

fn dot(seq: u64) -> Dot {
    Dot { origin: NODE, seq }
}

fn merged(states: &[&State]) -> State {
    let mut all = states[0].clone();
    for state in states {
        all.merge(state);
    }
    all
}

fn register(strong_version: u32, ms: u64, value: Option<&'static str>) -> State {
    let stamp = Stamp {
        strong_version,
        hlc: Hlc::from_ms(ms),
        tag: Tag::Entry(dot(ms)),
    };
    State::register(stamp, value.map(Bytes::from))
}

fn counter(actor: Actor, up: u64) -> State {
    State::Counter(Counter::of(actor, (up, 0)))
}

/// A write of a sibling (one of a row's concurrent values) at the log position `seq`. It replaces the values in the state `read`.
fn sibling(seq: u64, value: &'static str, read: Option<&State>) -> State {
    let seen = match read {
        Some(State::Siblings(siblings)) => siblings.seen(),
        _ => Seen::default(),
    };
    let name = (Actor::Origin(NODE), seq);
    State::Siblings(Siblings::written(name, Some(value.into()), &seen))
}

#[test]
fn undo_of_a_register_overrides_writes_in_the_window_but_not_later_writes() {
    let (before, after) = (register(2, 50, Some("old")), register(3, 200, None));
    let undo = restorer().revert(&after, Some(&before), false).unwrap();
    assert_eq!(merged(&[&after, &undo]).values(), ["old"]);
    assert!(undo.follows(after.stamp().unwrap()));
    let later = register(3, 201, Some("later"));
    assert_eq!(merged(&[&after, &undo, &later]).values(), ["later"]);
    assert_eq!(merged(&[&after, &later, &undo]).values(), ["later"]);

    // After the tombstone was collected, a later write has strong version 0, because the row's count of strong writes restarts. The write
    // must still win over the undo.
    let undo = restorer().revert(&after, Some(&before), true).unwrap();
    let later = register(0, 201, Some("later"));
    assert_eq!(merged(&[&undo, &later]).values(), ["later"]);

    let created = register(0, 150, Some("new"));
    let undo = restorer().revert(&created, None, false).unwrap();
    assert!(merged(&[&created, &undo]).values().is_empty());
}

#[test]
fn undo_of_a_counter_applies_once_and_keeps_later_increments() {
    let own = Actor::Origin(NODE);
    let before = merged(&[&counter(own, 5), &counter(Actor::Strong, 2)]);
    let after = merged(&[&before, &counter(own, 105), &counter(Actor::Strong, 3)]);
    let undo = restorer().revert(&after, Some(&before), false).unwrap();
    let undone = merged(&[&after, &undo, &undo]);
    assert_eq!(undone.total(), Ok(7));
    assert_eq!(merged(&[&undone, &counter(own, 106)]).total(), Ok(8));

    // A second undo reverts the first.
    let redo = Restorer::new(200, 300).revert(&undone, Some(&after), false);
    assert_eq!(merged(&[&undone, &redo.unwrap()]).total(), Ok(108));

    let undo = restorer().revert(&after, None, false).unwrap();
    assert!(!merged(&[&after, &undo]).is_found(Hlc::ZERO));
}

#[test]
fn undo_of_an_element_keeps_a_later_add() {
    let added = Element::added(dot(4));
    let removed = State::Element(added.remove_observed());
    let added = State::Element(added);
    let undo = restorer().revert(&removed, Some(&added), false).unwrap();
    assert!(merged(&[&removed, &undo]).present());

    let undo = restorer().revert(&added, None, false).unwrap();
    assert!(!merged(&[&added, &undo]).present());
    let later = State::Element(Element::added(dot(5)));
    assert!(merged(&[&added, &undo, &later]).present());
}

#[test]
fn undo_of_siblings_restores_all_values_and_keeps_a_later_one() {
    let before = merged(&[&sibling(1, "a", None), &sibling(2, "b", None)]);
    let after = merged(&[&before, &sibling(3, "c", Some(&before))]);
    let undo = restorer().revert(&after, Some(&before), false).unwrap();
    assert!(merged(&[&after, &undo]).has_same_value(&before));
    let later = sibling(4, "d", Some(&after));
    assert_eq!(merged(&[&after, &later, &undo]).values(), ["d", "a", "b"]);
}

#[test]
fn undo_can_raise_a_quota_but_cannot_lower_a_quota_or_a_distinct_count() {
    let ten = Quota::default().plus(NODE, 10).unwrap();
    let taken = State::Quota(ten.plus(NODE, -4).unwrap());
    let ten = State::Quota(ten);
    let six = merged(&[&ten, &taken]);
    let undo = restorer().revert(&six, Some(&ten), false).unwrap();
    assert_eq!(merged(&[&six, &undo, &undo]).total(), Ok(10));
    assert_eq!(restorer().revert(&ten, Some(&six), false), None);
    let distinct = State::Distinct(Distinct::of(b"item"));
    assert_eq!(restorer().revert(&distinct, None, false), None);
}

#[test]
fn restored_state_does_not_cancel_the_first_writes_of_a_new_keyspace() {
    let mut element = Element::added(dot(500));
    element.merge(&Element::strongly_added((9, Ballot::ZERO, 0)));
    let State::Element(copy) = restorer().copy(&State::Element(element)) else {
        panic!("the type changed");
    };
    let removed = State::Element(copy.remove_observed());
    let first_strong = Element::strongly_added((1, Ballot::ZERO, 0));
    for add in [Element::added(dot(1)), first_strong] {
        assert!(merged(&[&removed, &State::Element(add)]).present());
    }

    let old = sibling(499, "a", None);
    let copy = restorer().copy(&merged(&[&old, &sibling(500, "b", Some(&old))]));
    let written = merged(&[&copy, &sibling(1, "c", None)]);
    assert_eq!(written.values(), ["c", "b"]);

    let copy = restorer().copy(&counter(Actor::Origin(NODE), 500));
    let counted = merged(&[&copy, &counter(Actor::Origin(NODE), 1), &copy]);
    assert_eq!(counted.total(), Ok(501));
}

#[test]
fn restored_state_keeps_its_expiry_time_and_a_zero_or_overflowed_total() {
    // A counter's expiry time comes from its last update, which may not be the first timestamp of its millisecond.
    let expiry = Hlc(Hlc::from_ms(1050).0 + 3);
    let writer = Writer {
        actor: Actor::Origin(NODE),
        now: Hlc::from_ms(50),
        expiry: Some(expiry),
        rules: Rules::default(),
    };
    for update in [Update::Increment(-3), Update::Add(Element::added(dot(9)))] {
        let state = update.change(None, writer).unwrap();
        let copy = restorer().copy(&state);
        assert!(copy.has_same_value(&state));
        assert_eq!(copy.expires_at(), expiry);
    }

    let zero = State::Counter(Counter::of(Actor::Strong, (4, 4)));
    assert!(restorer().copy(&zero).is_found(Hlc::ZERO));

    let overflowed = restorer().copy(&counter(Actor::Strong, u64::MAX));
    let decrement = State::Counter(Counter::of(Actor::Strong, (0, u64::MAX - 1)));
    assert_eq!(merged(&[&overflowed, &decrement]).total(), Ok(1));
}

#[test]
fn restored_counter_does_not_revive_the_deleted_totals_of_a_site() {
    let site = Actor::Origin(Origin {
        node: NodeId(SITE_NODES.start),
        incarnation: 1,
    });
    let live = merged(&[&counter(site, 500), &counter(Actor::Origin(NODE), 20)]);
    let deleted = State::counter_reset(Some(&live));
    let writer = Writer {
        actor: Actor::Origin(NODE),
        now: Hlc::from_ms(50),
        expiry: Some(Hlc::from_ms(1050)),
        rules: Rules::default(),
    };
    let update = Update::Increment(3).change(Some(&deleted), writer).unwrap();
    let expiring = merged(&[&deleted, &update]);
    let expired = expiring.deleted_totals().unwrap();
    assert_eq!(live.deleted_totals(), None);
    for (state, total) in [(&live, 520), (&deleted, 0), (&expiring, 3), (&expired, 0)] {
        let restored = restorer().restored(state);
        assert_eq!(restored.is_found(Hlc::ZERO), total != 0);
        assert_eq!(restored.expires_at(), state.expires_at());
        let uploaded = merged(&[&restored, &counter(site, 507)]);
        assert_eq!(uploaded.total(), Ok(total + 7));
    }
}
