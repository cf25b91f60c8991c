//! Tests of timeouts, extensions, handovers, and tries that outlive the holder of a slice.

use hansa_consistency::clock::Now;

use super::*;
use crate::limits::{CONSUMER_LATE_MAX, CONSUMER_TRIES_SAVED_MAX};

/// The window of the next holder, before it has read anything. The progress passes through the register.
fn next_holder(window: &Window, tries: Option<u32>) -> Window {
    let mut stored = stored(1);
    stored.slices[0].progress = window.progress();
    let mut stored = Stored::decode(&stored.encode()).unwrap();
    Window::new(8, stored.slices.remove(0).progress, tries)
}

#[test]
fn late_acknowledgement_is_accepted_even_on_the_only_try() {
    let mut window = window(Some(1));
    window.add_page(page(0..3), None);
    let pulled = pull(&mut window, Duration::ZERO);
    assert!(window.expire(10 * SECOND));
    assert!(window.expects_late_answer(CONSUMER_LATE_MAX));
    assert!(!window.expects_late_answer(CONSUMER_LATE_MAX + 10 * SECOND));
    let now = 40 * SECOND;
    assert!(window.answer(pulled[0].0, now, None));
    assert!(window.answer(pulled[1].0, now, Some((Some(SECOND), "no"))));
    window.release(pulled[2].0);
    assert!(!window.expects_late_answer(now));
    assert_eq!(window.due_alone(now + SECOND).count(), 0);
    let due = [now, now + SECOND].map(|it| window.due(it).count());
    assert_eq!((due, window.progress().late), ([1, 2], 3));
}

#[test]
fn extension_moves_the_deadline_until_the_change_is_delivered_again() {
    let mut window = window(None);
    window.add_page(page(0..1), None);
    let (first, _) = pull(&mut window, Duration::ZERO)[0];
    assert!(window.extend(first, 20 * SECOND));
    assert!(!window.expire(19 * SECOND) && window.expire(20 * SECOND));
    assert!(window.extend(first, 40 * SECOND));
    assert!(pull(&mut window, 39 * SECOND).is_empty());
    assert!(window.expire(40 * SECOND));
    assert_eq!(window.due(40 * SECOND).count(), 1, "one attempt timed out");
    let (second, _) = pull(&mut window, 40 * SECOND)[0];
    assert!(!window.extend(first, 90 * SECOND));
    assert!(window.answer(second, 41 * SECOND, Some((None, "no"))));
    assert!(!window.extend(second, 90 * SECOND));
}

#[test]
fn change_that_always_times_out_becomes_a_dead_letter_across_holders_and_its_neighbors_do_not() {
    for tries in 1..4 {
        let mut window = window(Some(tries));
        window.add_page(page(0..3), Some(0));
        for now in [Duration::ZERO, 10 * SECOND] {
            assert_eq!(window.due(now).count(), 3);
            pull(&mut window, now);
            assert!(window.expire(now + 10 * SECOND));
        }
        for attempt in 3..tries + 3 {
            assert_eq!(window.letter_writes().count(), 0);
            // A holder that reads nothing passes the tries on.
            window = next_holder(&next_holder(&window, Some(tries)), Some(tries));
            window.add_page(page(0..3), Some(0));
            let delivery = window.hand_out(2, 0, Duration::ZERO, SECOND).unwrap();
            assert_eq!((delivery.attempt, delivery.alone), (attempt, true));
            for (handle, _) in pull(&mut window, Duration::ZERO) {
                assert!(window.answer(handle, Duration::ZERO, None));
            }
            assert!(window.expire(SECOND));
        }
        let dead: Vec<u64> = window.letter_writes().map(|it| it.number).collect();
        assert_eq!(dead, [2]);
        assert!(window.is_out(), "the holder stays to write the dead letter");
        assert_eq!(window.progress().late, u64::from(tries) + 6);
    }
}

#[test]
fn saved_tries_are_bounded_and_keep_the_changes_with_the_most_attempts() {
    let mut all = page(0..200);
    for change in &mut all.changes {
        change.key = format!("secret/{}", change.hlc).into();
    }
    let mut window = window(None);
    window.add_page(all.clone(), None);
    pull(&mut window, Duration::ZERO);
    assert!(window.progress().tries.is_empty());
    assert!(window.expire(10 * SECOND));
    window
        .hand_out(200, 0, Duration::ZERO, 20 * SECOND)
        .unwrap();
    assert!(window.expire(20 * SECOND));
    assert_eq!(window.progress().tries.len(), CONSUMER_TRIES_SAVED_MAX);

    let mut next = next_holder(&window, None);
    next.add_page(all, None);
    assert_eq!(
        next.hand_out(200, 0, Duration::ZERO, SECOND)
            .unwrap()
            .attempt,
        3
    );

    // The tries of changes that the stream no longer has are dropped.
    let mut next = next_holder(&window, None);
    next.add_page(page(200..200), Some(0));
    assert!(next.progress().tries.is_empty());

    let mut stored = stored(1);
    stored.slices[0].progress = window.progress();
    assert!(stored.encode().len() < 4096);
    stored.rewind(&ResumePoint::Time(0), 2, 0);
    assert!(stored.slices[0].progress.tries.is_empty());
}

#[test]
fn member_with_a_suspended_lease_keeps_its_slices_only_until_another_node_renews() {
    for (renews, holds) in [("a", 1), ("b", 0)] {
        let mut stored = stored(1);
        stored.renew("a", 0);
        stored.shorten_lease("a", Duration::ZERO);
        assert_eq!(stored.held_by("a").len(), 1);
        stored.renew(renews, 1);
        assert_eq!(stored.held_by("a").len(), holds);
        assert_eq!(stored.holder(&stored.slices[0], 2), Some((renews, 1)));
    }
}

#[test]
fn next_holder_keeps_the_pause_before_a_retry() {
    let clock = |seconds: u32, wall_ms: u64| Now {
        monotonic: SECOND * seconds,
        wall_ms,
    };
    let mut window = window(None);
    window.clock = clock(0, 1_000_000);
    window.add_page(page(0..4), None);
    for _ in 0..2 {
        for (handle, pulled) in pull(&mut window, SECOND) {
            let failed = (pulled == 3).then_some((Some(200 * SECOND), "later"));
            assert!(window.answer(handle, SECOND, failed));
        }
    }
    // The second clock is far behind, so the longest pause applies.
    for (wall_ms, due) in [(1_050_000, 5151), (0, 5300), (2_000_000, 0)] {
        let mut next = next_holder(&window, None);
        next.clock = clock(5000, wall_ms);
        next.add_page(page(0..4), None);
        for (handle, _) in pull(&mut next, 5000 * SECOND) {
            assert!(next.answer(handle, 5000 * SECOND, None));
        }
        assert_eq!(next.next_turn(), Some(SECOND * due));
    }
}

#[test]
fn member_keeps_a_slice_with_a_late_change_until_it_is_parked_but_not_for_long() {
    let mut window = window(None);
    window.add_page(page(0..3), None);
    for (handle, _) in pull(&mut window, Duration::ZERO).into_iter().skip(1) {
        assert!(window.answer(handle, SECOND, None));
    }
    assert!(window.expire(60 * SECOND));
    assert!(!window.is_settled(69 * SECOND) && window.is_settled(70 * SECOND));
    let parked = Parked {
        id: 1,
        keyspace: 1,
        shard: 0,
        chunks: 1,
        oldest_ms: 0,
    };
    let parking = window.begin_parking();
    window.finish_parking(parking, Some(parked));
    assert!(window.is_settled(62 * SECOND));
    assert_eq!(number_of(&window.progress().place), 3);
}

#[test]
fn surplus_slice_delivers_only_while_a_long_delivery_is_out() {
    let mut window = window(None);
    window.add_page(page(0..1), None);
    let (long, _) = pull(&mut window, Duration::ZERO)[0];
    window.is_surplus = true;
    window.add_page(page(1..5), None);
    assert!(pull(&mut window, 4 * SECOND).is_empty());
    assert_eq!(window.next_turn(), Some(5 * SECOND));
    let short = pull(&mut window, 5 * SECOND);
    assert_eq!(short.len(), 2);
    assert!(window.answer(long, 6 * SECOND, None));
    for (handle, _) in short {
        assert!(pull(&mut window, 6 * SECOND).is_empty() && !window.is_settled(6 * SECOND));
        assert!(window.answer(handle, 6 * SECOND, None));
    }
    assert!(pull(&mut window, 60 * SECOND).is_empty() && window.is_settled(6 * SECOND));
}
