//! Tests of pulls that contain several changes of one key. The oldest of them is the *head*, and the later ones are its *followers*.

use super::*;

/// Delivers every due change with up to `most` followers. Returns the handles and the numbers of the changes.
fn pull_with_followers(window: &mut Window, now: Duration, most: usize) -> Vec<(Handle, u64)> {
    let mut pulled = pull(window, now);
    // `pull` returns each change's position in the stream, which starts at 0 in these tests. The window numbers its changes from 1, so
    // add 1.
    let heads: Vec<u64> = pulled.iter().map(|it| it.1 + 1).collect();
    for head in heads {
        let followers: Vec<u64> = window.followers(head).take(most).map(|it| it.0).collect();
        for number in followers {
            let delivery = window.hand_out(number, 0, now, now + 10 * SECOND).unwrap();
            pulled.push((delivery.handle.parse().unwrap(), number - 1));
        }
    }
    pulled
}

fn numbers(pulled: &[(Handle, u64)]) -> Vec<u64> {
    pulled.iter().map(|it| it.1).collect()
}

/// A window with `count` changes of one key.
fn window_of_one_key(count: u64, tries: Option<u32>) -> Window {
    let (mut window, mut page) = (window(tries), page(0..count));
    for change in &mut page.changes {
        change.key.clear();
    }
    window.add_page(page, None);
    window
}

#[test]
fn failed_change_is_retried_alone_and_its_followers_are_redelivered() {
    let mut window = window_of_one_key(4, None);
    let first = pull_with_followers(&mut window, Duration::ZERO, 9);
    assert_eq!(numbers(&first), [0, 1, 2, 3]);
    assert!(window.answer(first[2].0, Duration::ZERO, None));
    assert!(window.answer(first[1].0, Duration::ZERO, Some((None, "no"))));
    assert_eq!(window.progress().failing, 0);
    assert!(window.answer(first[0].0, Duration::ZERO, None));
    assert_eq!(window.progress().failing, 1);
    assert!(!window.answer(first[3].0, Duration::ZERO, None));
    assert!(pull_with_followers(&mut window, Duration::ZERO, 9).is_empty());

    let retried = pull_with_followers(&mut window, SECOND, 9);
    assert_eq!(numbers(&retried), [1]);
    assert!(window.answer(retried[0].0, SECOND, None));
    // A repeated acknowledgment from the first pull must not finish a change that now has to be redelivered.
    assert!(!window.answer(first[2].0, SECOND, None));
    let rest = pull_with_followers(&mut window, SECOND, 9);
    assert_eq!(numbers(&rest), [2, 3]);
    for (handle, _) in rest.into_iter().rev() {
        assert_eq!(number_of(&window.progress().place), 0);
        assert!(window.answer(handle, SECOND, None));
    }
    assert_eq!(number_of(&window.progress().place), 4);
}

#[test]
fn followers_of_a_late_delivery_are_redelivered_singly_without_using_a_try() {
    let mut window = window_of_one_key(3, Some(1));
    let first = pull_with_followers(&mut window, Duration::ZERO, 9);
    let again = pull_with_followers(&mut window, 10 * SECOND, 9);
    assert_eq!(numbers(&again), [0]);
    assert!(!window.answer(first[1].0, 10 * SECOND, None));
    assert!(!window.extend(first[2].0, 60 * SECOND));
    assert_eq!(pull(&mut window, 20 * SECOND).len(), 1);
    assert!(window.expire(30 * SECOND));
    let dead: Vec<_> = window.letter_writes().collect();
    assert_eq!(dead.len(), 1);
    window.finish(&dead[0]);
    let next = window.hand_out(2, 0, Duration::ZERO, 30 * SECOND).unwrap();
    assert_eq!((next.attempt, next.alone), (2, false));
    assert_eq!(window.followers(2).count(), 0);
    assert!(window.expire(30 * SECOND));
    assert_eq!(window.letter_writes().count(), 0);
}

#[test]
fn late_acknowledgement_finishes_the_followers_too() {
    let mut window = window_of_one_key(3, Some(1));
    let pulled = pull_with_followers(&mut window, Duration::ZERO, 9);
    assert!(window.expire(10 * SECOND));
    for (handle, _) in pulled {
        assert!(window.answer(handle, 20 * SECOND, None));
    }
    assert_eq!(number_of(&window.progress().place), 3);
}

#[test]
fn extension_also_covers_the_later_changes_of_its_key() {
    let mut window = window_of_one_key(3, None);
    let pulled = pull_with_followers(&mut window, Duration::ZERO, 9);
    assert!(window.extend(pulled[2].0, 90 * SECOND));
    assert_eq!(window.next_turn(), Some(10 * SECOND));
    assert!(window.extend(pulled[0].0, 60 * SECOND));
    for ((handle, _), seconds) in pulled.into_iter().zip([60, 60, 90]) {
        assert_eq!(window.next_turn(), Some(SECOND * seconds));
        assert!(window.answer(handle, SECOND, None));
    }
}

#[test]
fn released_follower_does_not_use_a_try() {
    let mut window = window_of_one_key(2, Some(1));
    let pulled = pull_with_followers(&mut window, Duration::ZERO, 9);
    window.release(pulled[1].0);
    assert!(window.answer(pulled[0].0, SECOND, None));
    assert!(!window.is_out());
    assert_eq!(
        window
            .hand_out(2, 0, Duration::ZERO, 20 * SECOND)
            .unwrap()
            .attempt,
        1
    );
}

#[test]
fn redelivered_dead_letter_is_never_batched_with_other_changes_of_its_key() {
    let mut window = window_of_one_key(2, Some(1));
    window.add_letter("sort".into(), v1::Change::default());
    window.add_letter("next".into(), v1::Change::default());
    let pulled = pull_with_followers(&mut window, SECOND, 9);
    assert_eq!(numbers(&pulled), [0, 1]);
    for (handle, _) in pulled {
        assert!(window.answer(handle, SECOND, None));
    }
    assert!(window.hand_out(3, 0, Duration::ZERO, 2 * SECOND).is_some());
    assert_eq!(window.followers(3).count(), 0);
}

/// Runs a worker that processes every change of a pull even after a failure, and answers in random order. Returns whether all
/// changes are done in the end, and each key's changes last succeeded in their original order.
fn last_successes_are_in_order(seed: u64) -> bool {
    const ALL: u64 = 60;
    let (mut random, mut window) = (StdRng::seed_from_u64(seed), window(None));
    let (mut succeeded_at, mut clock) = (BTreeMap::new(), 0);
    for step in 0..400 {
        let (now, read) = (10 * SECOND * step, number_of(&window.read.place));
        window.add_page(page(read..ALL.min(read + random.random_range(0..9))), None);
        let mut answers = Vec::new();
        for (handle, number) in pull_with_followers(&mut window, now, 4) {
            let outcome = random.random_range(0..12_u8);
            if outcome > 2 {
                clock += 1;
                succeeded_at.insert(number, clock);
            }
            answers.push((random.random::<u32>(), handle, outcome));
        }
        answers.sort_by_key(|it| it.0);
        for (_, handle, outcome) in answers {
            match outcome {
                0 => {}
                1 => window.release(handle),
                _ => {
                    window.answer(handle, now, (outcome == 2).then_some((Some(SECOND), "no")));
                }
            }
        }
    }
    succeeded_at.len() as u64 == ALL
        && number_of(&window.progress().place) == ALL
        && (3..ALL).all(|it| succeeded_at[&(it - 3)] < succeeded_at[&it])
}

#[test]
fn followers_keep_the_order_of_their_key_under_failures_releases_and_timeouts() {
    holds_unless(DiskMutant::FollowerNotRecalled, || {
        (0..30).all(last_successes_are_in_order)
    });
}
