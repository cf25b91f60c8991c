//! Tests of reading a shard as backup pages, and of decoding those pages.

use hansa_backup::page::joined;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::port::Write;
use hansa_consistency::register::strong_value::StrongValue;
use hansa_consistency::session::Context;
use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};

use super::*;
use crate::limits::PAGE_BYTES_MAX;
use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};
use crate::store::{Engine, Options, Store, open};

const HOME: ClusterId = ClusterId(u64::MAX);
const SHARDS: u16 = 1;
const NOTHING_EXPIRED: Expiry = Expiry {
    now: Hlc::ZERO,
    complete: Hlc::ZERO,
};

fn shard(index: u16) -> ShardId {
    ShardId {
        keyspace: KeyspaceId(0),
        index,
    }
}

fn stamp() -> Stamp {
    let origin = Origin {
        node: NodeId(1),
        incarnation: 1,
    };
    Stamp {
        strong_version: 3,
        hlc: Hlc(9),
        tag: Tag::Entry(Dot { origin, seq: 5 }),
    }
}

/// A register with this value, or a tombstone.
fn record(value: Option<Vec<u8>>) -> Record {
    Record {
        state: State::register(stamp(), value.map(Bytes::from)),
        deps: Context::new(),
        touched: Context::new(),
        chosen: Ballot::ZERO,
        retired: false,
    }
}

/// A store with these rows in the first shard of the first keyspace, and one row after that shard.
fn filled(values: &[Option<Vec<u8>>]) -> Arc<dyn Store> {
    let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
    let row = |at: usize| {
        let key = format!("key {at:04}");
        Row::new(KeyspaceId(0), SHARDS, key.as_bytes(), b"sort", None).unwrap()
    };
    let rows = values.iter().enumerate().map(|(at, value)| Write {
        family: Family::Data,
        key: row(at).as_bytes().clone(),
        value: Some(record(value.clone()).to_record()),
    });
    let behind = Write {
        family: Family::Data,
        key: Bytes::copy_from_slice(&shard(1).prefix()),
        value: Some(Bytes::new()),
    };
    store
        .apply(&rows.chain([behind]).collect::<Vec<_>>())
        .unwrap();
    store
}

fn pages(store: &dyn Store) -> Result<Vec<v1::ShardPage>, StoreError> {
    let mut pages = Vec::new();
    let mut each = |page| {
        pages.push(page);
        ControlFlow::Continue(())
    };
    let staleness = Some(Duration::from_micros(1500));
    read_pages(store, HOME, shard(0), staleness, NOTHING_EXPIRED, &mut each)?;
    Ok(pages)
}

/// Decodes a page for the named keyspace of the example topology.
fn rows_in(keyspace: &str, page: &Bytes) -> Result<(ClusterId, Vec<(Row, State)>), Failure> {
    let topology = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
    let names = topology.names().unwrap();
    let (_, policy, _) = names.keyspace(keyspace).unwrap();
    rows_of(wire::target(&names, keyspace).unwrap(), policy, page)
}

#[test]
fn page_rows_are_decoded_with_the_keyspace_ids_of_the_target_cluster() {
    let values = [Some(b"value".to_vec()), None, Some(Vec::new())];
    let pages = pages(&*filled(&values)).unwrap();
    let [page] = &pages[..] else {
        panic!("{} pages", pages.len())
    };
    assert_eq!((page.rows, page.staleness_ms), (3, Some(2)));
    assert_eq!(page.check, xxh3_64(&page.page));
    let (cluster, rows) = rows_in("profiles", &page.page).unwrap();
    assert_eq!(cluster, HOME);
    for ((row, state), (at, value)) in rows.iter().zip(values.iter().enumerate()) {
        let parts = row.parts().unwrap();
        assert_eq!(parts.partition, format!("key {at:04}"));
        assert_eq!(parts.sort, "sort");
        assert_eq!(*state, record(value.clone()).state);
    }
    let other_type = rows_in("stock", &page.page).unwrap_err();
    assert_eq!(other_type.reason, "WRONG_TYPE");
    for end in 1..page.page.len() {
        // A page that is truncated between two rows is a valid shorter page, so only the checksum detects that truncation.
        if let Ok((_, rows)) = rows_in("profiles", &page.page.slice(..end)) {
            assert!(rows.len() < 3);
        }
    }
}

#[test]
fn pages_are_limited_by_rows_and_bytes_and_an_empty_shard_has_one_page() {
    let rows = |values: &[Option<Vec<u8>>]| -> Vec<u32> {
        let pages = pages(&*filled(values)).unwrap();
        pages.iter().map(|page| page.rows).collect()
    };
    assert_eq!(rows(&[]), [0]);
    assert_eq!(rows(&vec![None; SCAN_ROWS_MAX]), [SCAN_ROWS_MAX as u32]);
    assert_eq!(
        rows(&vec![None; SCAN_ROWS_MAX + 2]),
        [SCAN_ROWS_MAX as u32, 2]
    );
    assert_eq!(rows(&vec![Some(vec![7; PAGE_BYTES_MAX / 2]); 5]), [2, 2, 1]);
}

#[test]
fn shard_read_stops_at_a_damaged_row_or_when_the_receiver_stops() {
    let store = filled(&[None, None]);
    let key = Row::new(KeyspaceId(0), SHARDS, b"key 0001", b"sort", None).unwrap();
    let damaged = Write {
        family: Family::Data,
        key: key.as_bytes().clone(),
        value: Some(Bytes::from_static(b"\x01 no record")),
    };
    store.apply(&[damaged]).unwrap();
    let error = pages(&*store).unwrap_err();
    assert_eq!(unread(&error).reason, Reason::Damaged);

    let store = filled(&vec![None; 3 * SCAN_ROWS_MAX]);
    let mut taken = 0;
    let mut each = |_| {
        taken += 1;
        ControlFlow::Break(())
    };
    read_pages(&*store, HOME, shard(0), None, NOTHING_EXPIRED, &mut each).unwrap();
    assert_eq!(taken, 1);
}

#[test]
fn accepted_write_is_returned_with_its_ballot_until_the_row_includes_it() {
    let ballot = |n| Ballot {
        n,
        origin: Origin {
            node: NodeId(2),
            incarnation: 7,
        },
    };
    let row = |at: usize| {
        let key = format!("key {at:04}");
        Row::new(KeyspaceId(0), SHARDS, key.as_bytes(), b"sort", None).unwrap()
    };
    let accepted = |at: usize, n: u64| {
        let mut value = StrongValue::default();
        value.state = Some(record(Some(b"accepted".to_vec())).state);
        let value = Accepted {
            ballot: ballot(n),
            value: Arc::new(value),
        };
        Write {
            family: Family::Slot,
            key: layout::slot(&row(at), layout::ACCEPTED),
            value: Some(value.to_record()),
        }
    };
    let shown = Record {
        chosen: ballot(300),
        ..record(None)
    };
    let store = filled(&[None, None]);
    let shown = Write {
        family: Family::Data,
        key: row(0).as_bytes().clone(),
        value: Some(shown.to_record()),
    };
    // The last accepted write belongs to a row that has no stored value.
    let writes = [shown, accepted(0, 300), accepted(1, 255), accepted(2, 256)];
    store.apply(&writes).unwrap();
    let mut pages = Vec::new();
    let mut each = |page: v1::ShardPage| {
        pages.push(page);
        ControlFlow::Continue(())
    };
    assert!(
        read_undecided(&*store, HOME, shard(0), NOTHING_EXPIRED, &mut each)
            .unwrap()
            .is_continue()
    );
    let told: Vec<_> = pages
        .iter()
        .map(|page| page.undecided.clone().unwrap())
        .collect();
    assert_eq!(
        told.iter().map(|it| &it.row).collect::<Vec<_>>(),
        [row(1).as_bytes(), row(2).as_bytes()]
    );
    assert!(told[0].ballot < told[1].ballot);
    let (_, rows) = rows_in("profiles", &pages[1].page).unwrap();
    assert_eq!(rows[0].0.parts().unwrap().partition, "key 0002");
    assert_eq!(rows[0].1, record(Some(b"accepted".to_vec())).state);
    assert!(pages.iter().all(|page| page.rows == 1 && !page.last));
}

#[test]
fn joining_the_pages_of_two_replicas_keeps_a_deletion_that_only_one_of_them_has() {
    let stale = pages(&*filled(&[Some(b"key".to_vec()), Some(b"kept".to_vec())]))
        .unwrap()
        .remove(0);
    let (_, mut rows) = rows_in("profiles", &stale.page).unwrap();
    rows[0].1 = State::register(
        Stamp {
            strong_version: 4,
            ..stamp()
        },
        None,
    );
    let mut newer = PageBuilder::new(HOME);
    newer.put(&rows[0].0.parts().unwrap(), &rows[0].1);
    let newer = newer.finish();
    for both in [[stale.clone(), newer.clone()], [newer, stale]] {
        let page = joined(&both).unwrap().remove(0);
        assert_eq!(rows_in("profiles", &page.page).unwrap().1, rows);
    }
}

#[test]
fn expired_register_becomes_a_delete_that_still_hides_older_values() {
    let expiring = State::written(stamp(), Some("secret".into()), Some(Duration::from_secs(1)));
    let at = |ms| Expiry::new(Hlc::from_ms(ms), None).apply(expiring.clone());
    assert_eq!(at(999), Some(expiring.clone()));
    let stored = at(1001).unwrap();
    assert_eq!((stored.bytes(), stored.stamp()), (None, Some(&stamp())));
    let older = Stamp {
        hlc: Hlc(1),
        ..stamp()
    };
    let mut merged = State::register(older, Some("older".into()));
    merged.merge(&stored);
    assert!(!merged.is_found(Hlc::ZERO));
}

#[test]
fn expired_value_of_an_undecided_write_is_left_out() {
    let row = Row::new(KeyspaceId(0), SHARDS, b"key", b"", None).unwrap();
    let ttl = Some(Duration::from_secs(1));
    let mut value = StrongValue::default();
    value.state = Some(State::written(stamp(), Some("secret".into()), ttl));
    let accepted = Accepted {
        ballot: Ballot {
            n: 1,
            ..Ballot::ZERO
        },
        value: Arc::new(value),
    };
    let (store, key) = (filled(&[]), layout::slot(&row, layout::ACCEPTED));
    let expiry = Expiry::new(Hlc::from_ms(2000), None);
    let page = undecided(&*store, HOME, &key, &accepted.to_record(), expiry);
    let (_, rows) = rows_in("profiles", &page.unwrap().unwrap().page).unwrap();
    assert_eq!((rows.len(), rows[0].1.bytes()), (1, None));
}
