//! Tests of a consumer's delivery and leases while its members and workers join, fail and leave. A *member* is a node that holds some
//! *slices* (subsets of the shards), and a *worker* is a client that pulls changes from a member. `tests/parking.rs` covers parked
//! changes, `tests/deadlines.rs` covers timeouts and handovers, and `tests/followers.rs` covers pulls with several changes of one key.

mod deadlines;
mod followers;
mod parking;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_proto::v1;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::limits::{CONSUMER_LEASE, CONSUMER_OPEN_MAX};
use crate::mutant::{DiskMutant, holds_unless};

const SECOND: Duration = Duration::from_secs(1);

fn stored(slices: u32) -> Stored {
    let spec = Spec {
        slices,
        ..Spec::default()
    };
    Stored::new(spec, &ResumePoint::Cursor("0".into()), 1, 0)
}

fn window(tries: Option<u32>) -> Window {
    Window::new(7, stored(1).slices[0].progress.clone(), tries)
}

/// A page of changes to three keys. The timestamp of each change is its number.
fn page(numbers: std::ops::Range<u64>) -> v1::ChangesReply {
    let change = |hlc| v1::Change {
        key: vec![(hlc % 3) as u8].into(),
        hlc,
        ..v1::Change::default()
    };
    v1::ChangesReply {
        cursor: numbers.end.to_string(),
        changes: numbers.map(change).collect(),
        ..v1::ChangesReply::default()
    }
}

fn number_of(place: &ResumePoint) -> u64 {
    match place {
        ResumePoint::Cursor(cursor) => cursor.parse().unwrap(),
        _ => 0,
    }
}

/// Delivers all due changes, with ten seconds to acknowledge them.
fn pull(window: &mut Window, now: Duration) -> Vec<(Handle, u64)> {
    window.expire(now);
    let due = window.due(now).chain(window.due_alone(now));
    let due: Vec<u64> = due.map(|it| it.0).collect();
    let out = due.into_iter();
    let out = out.map(|it| window.hand_out(it, 0, now, now + 10 * SECOND).unwrap());
    out.map(|it| (it.handle.parse().unwrap(), it.change.unwrap().hlc))
        .collect()
}

/// Whether every change ends up done or as a dead letter, and never before an earlier change of its key.
fn all_changes_finish_in_key_order(seed: u64) -> bool {
    const ALL: u64 = 90;
    let (mut random, mut saved) = (StdRng::seed_from_u64(seed), window(None).progress());
    let (mut window, mut ended) = (Window::new(0, saved.clone(), Some(3)), BTreeSet::new());
    for step in 0..5000 {
        let now = SECOND * step;
        let read = number_of(&window.read.place);
        window.add_page(page(read..ALL.min(read + random.random_range(0..4))), None);
        for (handle, number) in pull(&mut window, now) {
            if number >= 3 && !ended.contains(&(number - 3)) {
                return false;
            }
            match random.random_range(0..10) {
                0 => {}
                1..4 => drop(window.answer(handle, now, Some((None, "no")))),
                _ if window.answer(handle, now, None) => drop(ended.insert(number)),
                _ => {}
            }
        }
        for letter_write in window.letter_writes().collect::<Vec<_>>() {
            ended.extend(
                letter_write
                    .letter
                    .as_ref()
                    .unwrap()
                    .change
                    .as_ref()
                    .map(|it| it.hlc),
            );
            window.finish(&letter_write);
        }
        match random.random_range(0..40) {
            0..10 => saved = window.progress(),
            10 => window = Window::new(step.into(), saved.clone(), Some(3)),
            _ => {}
        }
    }
    ended.len() as u64 == ALL
}

#[test]
fn changes_finish_in_key_order_despite_worker_and_member_failures() {
    for mutant in [DiskMutant::SavedBeforeDone, DiskMutant::KeyOvertaken] {
        holds_unless(mutant, || (0..30).all(all_changes_finish_in_key_order));
    }
}

#[test]
fn retry_pauses_double_up_to_five_minutes_and_do_not_block_other_keys() {
    let (mut window, mut now, mut pauses) = (window(None), Duration::ZERO, Vec::new());
    window.add_page(page(0..6), None);
    while pauses.len() < 11 {
        for (handle, number) in pull(&mut window, now) {
            assert!(window.answer(handle, now, (number == 0).then_some((None, "no"))));
        }
        let next = window.next_turn().unwrap();
        pauses.extend(next.checked_sub(now).filter(|it| !it.is_zero()));
        now = now.max(next);
    }
    let seconds: Vec<u64> = pauses.iter().map(Duration::as_secs).collect();
    assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    let progress = window.progress();
    assert_eq!((number_of(&progress.place), progress.failing), (0, 1));
    let (handle, _) = pull(&mut window, now)[0];
    assert!(window.answer(handle, now, None));
    let left: Vec<u64> = pull(&mut window, now).iter().map(|it| it.1).collect();
    assert_eq!(left, [3]);
}

#[test]
fn acknowledgement_can_be_repeated_but_is_rejected_after_the_change_was_redelivered() {
    let mut window = window(None);
    window.add_page(page(0..2), None);
    let first = pull(&mut window, Duration::ZERO);
    assert!(window.answer(first[0].0, SECOND, None) && window.answer(first[0].0, SECOND, None));
    let again = pull(&mut window, 10 * SECOND);
    assert!(!window.answer(first[1].0, 11 * SECOND, None));
    assert!(window.answer(again[0].0, 11 * SECOND, None));
    assert_eq!(number_of(&window.progress().place), 2);
    assert!(!window.answer("7.3.1".parse().unwrap(), SECOND, None));
    window.add_page(page(2..2 + CONSUMER_OPEN_MAX as u64), None);
    assert!(!window.has_room());
}

#[test]
fn members_balance_their_slices_and_take_over_when_a_lease_expires() {
    let (mut stored, lease_ms) = (stored(8), CONSUMER_LEASE.as_millis() as u64);
    let mut rounds = |members: &[&str], now_ms| {
        for member in members.iter().cycle().take(3 * members.len()) {
            for (number, is_surplus) in stored.held_by(member) {
                let progress = stored.slices[number as usize].progress.clone();
                stored.save(member, number, progress, is_surplus);
            }
            stored.renew(member, now_ms);
        }
        let mut shares = BTreeMap::new();
        for slice in &stored.slices {
            *shares.entry(slice.holder.clone().unwrap()).or_insert(0) += 1;
        }
        assert_eq!(Stored::decode(&stored.encode()).as_ref(), Ok(&stored));
        shares.into_values().collect::<Vec<u32>>()
    };
    assert_eq!(rounds(&["b"], 0), [8]);
    assert_eq!(rounds(&["a", "b", "c"], 0), [3, 3, 2]);
    assert_eq!(rounds(&["a", "c"], lease_ms - 1), [3, 3, 2]);
    assert_eq!(rounds(&["a", "c"], lease_ms), [4, 4]);
    let many = ["a", "c", "d", "e", "f", "g", "h", "i", "j", "k"];
    assert_eq!(rounds(&many, lease_ms), [1; 8]);
    let mut progress = stored.slices[0].progress.clone();
    progress.dead = 1;
    stored.save("b", 0, progress, false);
    assert_eq!(
        stored.slices[0].progress.dead, 0,
        "a former holder cannot save progress"
    );
}

#[test]
fn short_lease_ends_early_unless_an_older_version_has_saved_since() {
    let mut short = stored(1);
    short.renew("a", 0);
    short.shorten_lease("a", 7 * SECOND);
    assert_eq!(short.until_next_expiry("b", 5000), Some(2 * SECOND));
    assert_eq!(short.until_next_expiry("a", 5000), None);
    let mut json: serde_json::Value = serde_json::from_slice(&short.encode()).unwrap();
    json.as_object_mut().unwrap().remove("leases").unwrap();
    let long = Stored::decode(json.to_string().as_bytes()).unwrap();
    for (mut stored, end_ms) in [(short, 7000), (long, 15_000)] {
        stored.renew("b", end_ms - 1);
        assert!(stored.held_by("b").is_empty());
        assert!(stored.holder(&stored.slices[0], end_ms).is_none());
        stored.renew("b", end_ms);
        assert_eq!(stored.held_by("b"), [(0, false)]);
    }
}

#[test]
fn consumer_state_in_format_1_is_readable() {
    let text = r#"{"format":1,"spec":{"keyspace":"orders","key_prefix":[101],"without_parts":false,"current_only":true,"level":1,
        "slices":1,"tries":12,"dead_letters":"dead"},"run":5,"retries":0,"members":{"eu-1":9000},"slices":[{"holder":"eu-1",
        "progress":{"place":{"cursor":"AQ"},"done_ms":8000,"failing":0,"dead":2,"retried":0,"trouble":""}}]}"#;
    let stored = Stored::decode(text.as_bytes()).unwrap();
    let lags = [10_000, 30_000].map(|now_ms| stored.lag_ms(&stored.slices[0], now_ms));
    assert_eq!(lags, [1000, 22_000]);
    let newer = Stored::decode(text.replace(r#""format":1"#, r#""format":4"#).as_bytes());
    assert!(newer.unwrap_err().contains("upgrade"));
}
