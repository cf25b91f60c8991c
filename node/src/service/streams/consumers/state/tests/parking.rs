//! Tests of *parked* changes, which a consumer copies into a snapshot so that its position can move past a failing key. Also tests
//! *released* deliveries, which are undone because they reached no worker.

use super::*;

/// The stored snapshots, by their IDs.
type Snapshots = BTreeMap<u64, Vec<v1::Change>>;

fn write(window: &mut Window, parking: Parking, snapshots: &mut Snapshots) {
    let parked = Parked {
        id: snapshots.len() as u64,
        keyspace: 0,
        shard: 0,
        chunks: 1,
        oldest_ms: parking.oldest_ms,
    };
    snapshots.insert(parked.id, parking.changes.clone());
    window.finish_parking(parking, Some(parked));
}

fn park(window: &mut Window, snapshots: &mut Snapshots) {
    let parking = window.begin_parking();
    write(window, parking, snapshots);
}

/// The window of a node that takes over the slice.
fn take_over(saved: &Progress, snapshots: &Snapshots) -> Window {
    let mut window = Window::new(7, saved.clone(), None);
    if let Some(id) = window.to_restore().map(|it| it.id) {
        assert!(!window.has_room());
        assert_eq!(window.progress(), *saved);
        window.restore(snapshots[&id].clone());
    }
    window
}

/// Acknowledges all due changes as done, except the change with the number `bad`, which fails. Returns the numbers of the changes that
/// were done.
fn work(window: &mut Window, now: Duration, bad: u64) -> Vec<u64> {
    let mut done = Vec::new();
    loop {
        let pulled = pull(window, now);
        if pulled.is_empty() {
            return done;
        }
        for (handle, number) in pulled {
            assert!(window.answer(handle, now, (number == bad).then_some((None, "no"))));
            done.extend((number != bad).then_some(number));
        }
    }
}

#[test]
fn parking_lets_the_position_advance_and_keeps_the_changes_for_the_next_holder() {
    let (mut window, mut snapshots) = (window(None), Snapshots::new());
    window.add_page(page(0..9), None);
    assert_eq!(window.obstacle(), None);
    work(&mut window, SECOND, 0);
    assert!(window.obstacle().is_some());
    assert_eq!(number_of(&window.progress().place), 0);

    park(&mut window, &mut snapshots);
    let saved = window.progress();
    assert_eq!((number_of(&saved.place), saved.failing), (9, 1));
    assert_eq!(window.obstacle(), None);

    let mut window = take_over(&saved, &snapshots);
    window.add_page(page(9..10), None);
    assert_eq!(work(&mut window, 2 * SECOND, u64::MAX), [0, 3, 6, 9]);
    let saved = window.progress();
    assert_eq!((number_of(&saved.place), saved.parked), (10, None));
}

/// Checks that no change is skipped, and that the last change done for each key is the key's newest change.
#[test]
fn parking_keeps_every_change_and_the_order_of_each_key_across_takeovers() {
    const ALL: u64 = 90;
    for seed in 0..200 {
        let (mut random, mut snapshots) = (StdRng::seed_from_u64(seed), Snapshots::new());
        let (mut window, mut writing) = (window(None), None);
        let (mut saved, mut done, mut last) = (window.progress(), BTreeSet::new(), [0; 3]);
        for step in 0..600 {
            let (now, is_calm) = (SECOND * step, step >= 250);
            let read = number_of(&window.read.place);
            window.add_page(page(read..ALL.min(read + random.random_range(0..3))), None);
            for (handle, number) in pull(&mut window, now) {
                assert!(number < 3 || done.contains(&(number - 3)), "seed {seed}");
                let is_bad_key = number % 3 == u64::from(step / 30 % 3);
                let fails = !is_calm && random.random_bool(if is_bad_key { 0.95 } else { 0.2 });
                assert!(window.answer(handle, now, fails.then_some((Some(SECOND), "no"))));
                if !fails {
                    done.insert(number);
                    last[(number % 3) as usize] = number;
                }
            }
            match (random.random_range(0..20), writing.take()) {
                (0, Some(parking)) => window.finish_parking(parking, None),
                (1..8, Some(parking)) => write(&mut window, parking, &mut snapshots),
                (0..8, None) => writing = window.obstacle().map(|_| window.begin_parking()),
                (8, _) if !is_calm => window = take_over(&saved, &snapshots),
                (_, parking) => (saved, writing) = (window.progress(), parking),
            }
        }
        assert_eq!(
            (done.len() as u64, last),
            (ALL, [87, 88, 89]),
            "seed {seed}"
        );
        let saved = window.progress();
        assert_eq!((number_of(&saved.place), saved.parked), (ALL, None));
    }
}

#[test]
fn position_stops_while_the_snapshot_contains_a_finished_change() {
    let (mut window, mut snapshots) = (window(None), Snapshots::new());
    window.add_page(page(0..2), None);
    for (handle, _) in pull(&mut window, Duration::ZERO) {
        assert!(window.answer(handle, Duration::ZERO, Some((None, "no"))));
    }
    park(&mut window, &mut snapshots);
    assert_eq!(work(&mut window, SECOND, 1), [0]);
    window.add_page(page(2..4), None);
    assert_eq!(work(&mut window, SECOND, 1), [2, 3]);
    // The position must stay at 2. From position 4, a new holder would redeliver the parked change 0, but not change 3, which is
    // the next change of the same key.
    assert_eq!(number_of(&window.progress().place), 2);
    assert!(window.obstacle().is_some());
    park(&mut window, &mut snapshots);
    assert_eq!(number_of(&window.progress().place), 4);
}

#[test]
fn parked_changes_count_as_lag_and_raise_the_stored_format() {
    let mut stored = stored(1);
    stored.renew("a", 9000);
    let text = |stored: &Stored| String::from_utf8(stored.encode().to_vec()).unwrap();
    assert!(text(&stored).starts_with(r#"{"format":1,"#) && !text(&stored).contains("parked"));
    let progress = Progress {
        done_ms: 8000,
        parked: Some(Parked {
            id: 1,
            keyspace: 0,
            shard: 0,
            chunks: 1,
            oldest_ms: 2000,
        }),
        parked_sequence: 1,
        ..stored.slices[0].progress.clone()
    };
    stored.save("a", 0, progress, false);
    assert!(text(&stored).starts_with(r#"{"format":3,"#));
    assert_eq!(Stored::decode(&stored.encode()).as_ref(), Ok(&stored));
    assert_eq!(stored.lag_ms(&stored.slices[0], 9000), 7000);
    assert_eq!(stored.position_lag_ms(9000), 1000);
}

#[test]
fn released_delivery_does_not_count_as_a_try() {
    let mut window = window(Some(1));
    window.add_page(page(0..1), None);
    let (first, _) = pull(&mut window, SECOND)[0];
    window.release(first);
    assert_eq!(
        window
            .hand_out(1, 42, Duration::ZERO, 5 * SECOND)
            .unwrap()
            .attempt,
        1
    );
    // Neither a repeated release nor the cancellation of another pull affects the new delivery.
    window.release(first);
    window.release_pull(41);
    assert!(window.is_out());
    window.release_pull(42);
    assert!(!window.expire(10 * SECOND));
    assert_eq!(
        (window.letter_writes().count(), window.progress().failing),
        (0, 0)
    );
    assert_eq!(
        window
            .hand_out(1, 0, Duration::ZERO, 20 * SECOND)
            .unwrap()
            .attempt,
        1
    );
}
