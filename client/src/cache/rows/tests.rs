//! The rows of a cache, fed with changes directly.

use std::time::UNIX_EPOCH;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn put(value: &'static str) -> Change {
    Change {
        kind: ChangeKind::Put,
        key: "k".into(),
        element: None,
        field: None,
        value: Some(Value::Bytes(value.into())),
        withheld: false,
        registers: Vec::new(),
        etag: Etag(value.into()),
        current: true,
        expires_at: None,
        written_at: UNIX_EPOCH,
        transaction_id: None,
        region: String::new(),
    }
}

fn removal(kind: ChangeKind, etag: &'static str) -> Change {
    Change {
        kind,
        value: None,
        expires_at: Some(UNIX_EPOCH),
        ..put(etag)
    }
}

/// An empty copy of a register keyspace whose initial scan ended at `start`.
fn scanned(start: Instant) -> CachedRows {
    CachedRows {
        complete_until: Some(start),
        removals_since: Some(start),
        holds_counters: Some(false),
        ..CachedRows::default()
    }
}

fn get(rows: &CachedRows, now: Instant) -> Option<Found> {
    let cached = rows.get(&"k".into(), now, 2 * SECOND).unwrap();
    cached.map(|it| it.found)
}

#[test]
fn a_withheld_value_is_neither_served_nor_reported_as_absent() {
    let start = Instant::now();
    let mut rows = scanned(start);
    rows.apply(&put("first"), start).unwrap();
    let withheld = Change {
        value: None,
        withheld: true,
        ..put("second")
    };
    rows.apply(&withheld, start).unwrap();
    assert!(get(&rows, start).is_none());
    assert!(!rows.is_absent(&"k".into(), start, SECOND).unwrap());
}

#[test]
fn a_row_is_not_served_from_memory_while_its_replacement_may_be_missing() {
    let (mut rows, start) = (CachedRows::default(), Instant::now());
    rows.apply(&put("first"), start).unwrap();
    let bytes = rows.bytes;
    assert!(get(&rows, start + SECOND).is_none());
    rows.confirm(start);
    assert!(get(&rows, start + 2 * SECOND).is_some() && get(&rows, start + 3 * SECOND).is_none());
    let superseded = Change {
        current: false,
        ..put("second")
    };
    rows.apply(&superseded, start + 2 * SECOND).unwrap();
    rows.confirm(start + SECOND);
    assert!(get(&rows, start + 2 * SECOND).is_none());
    assert!(rows.bytes > bytes);
    // No newer version followed, so the second write lost to the first.
    rows.confirm(start + 2 * SECOND);
    assert!(get(&rows, start + 2 * SECOND).is_some());
    assert_eq!(rows.bytes, bytes);
}

#[test]
fn rows_do_not_keep_the_receive_buffer_alive() {
    let (mut rows, now) = (CachedRows::default(), Instant::now());
    let buffer = Bytes::from((0..=255).collect::<Vec<u8>>());
    let slice = |at: usize| buffer.slice(at..at + 1);
    let change = |at: usize, kind, value, current| Change {
        kind,
        key: Key {
            partition: slice(at),
            sort: slice(at),
        },
        value,
        etag: Etag(slice(at)),
        current,
        ..put("")
    };
    for change in [
        change(0, ChangeKind::Put, Some(Value::Bytes(slice(0))), true),
        change(
            1,
            ChangeKind::Row,
            Some(Value::Siblings(vec![slice(1)])),
            true,
        ),
        change(2, ChangeKind::Delete, None, true),
        change(3, ChangeKind::Put, None, false),
    ] {
        rows.apply(&change, now).unwrap();
    }
    assert_eq!(
        (rows.present.len(), rows.absent.len(), rows.replaced.len()),
        (2, 1, 1)
    );
    assert!(buffer.is_unique());
}

#[test]
fn the_limit_counts_etags_and_evicts_absent_rows_first() {
    let (mut rows, now) = (CachedRows::default(), Instant::now());
    let etag = Etag(vec![0; 1 << 20].into());
    let mut add = |kind, number: usize| {
        let change = Change {
            kind,
            key: number.to_string().into(),
            etag: etag.clone(),
            ..put("v")
        };
        rows.apply(&change, now)
    };
    assert!((0..260).all(|number| add(ChangeKind::Put, number % 255).is_ok()));
    assert!((300..305).all(|number| add(ChangeKind::Delete, number).is_ok()));
    let error = add(ChangeKind::Put, 255).unwrap_err();
    assert!(error.message().contains("exceeds the cache limit"));
}

#[test]
fn a_value_that_may_have_expired_is_not_served_from_memory() {
    let start = Instant::now();
    let mut rows = scanned(start);
    // The client's wall clock is decades ahead of this one.
    rows.clock = Some(ServerClock {
        time: UNIX_EPOCH + 10 * SECOND,
        requested_at: start,
    });
    let expiring = Change {
        expires_at: Some(UNIX_EPOCH + 11 * SECOND),
        ..put("v")
    };
    rows.apply(&expiring, start).unwrap();
    assert!(get(&rows, start + SECOND / 2).is_some());
    assert!(get(&rows, start + SECOND).is_none());
    assert!(
        !rows
            .is_absent(&"k".into(), start + SECOND, 2 * SECOND)
            .unwrap()
    );
}

#[test]
fn a_removed_row_has_the_etag_of_its_removal() {
    for kind in [ChangeKind::Delete, ChangeKind::End] {
        let start = Instant::now();
        let mut rows = scanned(start);
        rows.apply(&put("v"), start).unwrap();
        rows.apply(&removal(kind, "gone"), start).unwrap();
        let expected = Found {
            value: None,
            etag: Etag("gone".into()),
            expires_at: None,
        };
        assert_eq!(get(&rows, start), Some(expected));
        rows.forget_absent();
        assert_eq!((get(&rows, start), rows.bytes), (None, 0));
    }
}

#[test]
fn a_read_of_an_absent_row_is_remembered_only_if_it_missed_no_removal() {
    let (start, key) = (Instant::now(), Key::from("k"));
    let read = Found {
        value: None,
        etag: Etag("read".into()),
        expires_at: None,
    };
    let (mut rows, later) = (scanned(start), start + SECOND);
    assert!(rows.is_absent(&key, later, 2 * SECOND).unwrap());
    rows.apply(&removal(ChangeKind::Delete, "gone"), later)
        .unwrap();
    rows.remember_read(&key, &read, start, later);
    assert_eq!(get(&rows, later).unwrap().etag, Etag("gone".into()));
    rows.forget_absent();
    rows.remember_read(&key, &read, start, later);
    assert_eq!(get(&rows, later), None);
    rows.remember_read(&key, &read, later, later);
    assert_eq!(get(&rows, later).as_ref(), Some(&read));
    rows.apply(&put("v"), later).unwrap();
    rows.remember_read(&key, &read, later, later);
    assert!(get(&rows, later).unwrap().value.is_some() && rows.absent.is_empty());
}

#[test]
fn an_overflowed_counter_is_read_from_a_node() {
    let start = Instant::now();
    let mut rows = scanned(start);
    let overflowed = Change {
        value: None,
        ..put("v")
    };
    rows.apply(&overflowed, start).unwrap();
    assert_eq!(get(&rows, start), None);
    assert!(!rows.is_absent(&"k".into(), start, SECOND).unwrap());
}

#[test]
fn a_deleted_counter_reads_zero() {
    let start = Instant::now();
    let (mut rows, deleted) = (scanned(start), removal(ChangeKind::Delete, "gone"));
    rows.holds_counters = None;
    rows.apply(&deleted, start).unwrap();
    assert_eq!(get(&rows, start), None);
    let incremented = Change {
        value: Some(Value::Total(3)),
        ..put("v")
    };
    rows.apply(&incremented, start).unwrap();
    rows.apply(&deleted, start).unwrap();
    assert_eq!(get(&rows, start).unwrap().total(), Some(0));
    assert!(!rows.is_absent(&"other".into(), start, SECOND).unwrap());
}
