//! Counts the reads, writes and encodings of eventual puts.
//!
//! The *store sequence* is a counter that increases as the node writes. A *step* is the handling of one event, and a *batch* is the writes
//! of several steps that are committed together.

use std::cell::Cell;

use hansa_consistency::port::Write;

use super::*;

/// Counts the reads of rows.
struct CountingReader<'a> {
    disk: &'a DurableDisk,
    rows_read: Cell<usize>,
}

impl Reader for CountingReader<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        let rows = usize::from(family == Family::Data);
        self.rows_read.set(self.rows_read.get() + rows);
        self.disk.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.disk.scan(family, from, to, visit)
    }
}

#[test]
fn eventual_put_reads_its_row_once() {
    let mut bench = Fixture::new(1, 1, 1);
    bench.put(&row(1, 0), 1);
    let reader = CountingReader {
        disk: &bench.disk,
        rows_read: Cell::new(0),
    };
    let put = Command::Put(row(1, 0), Bytes::from_static(b"second"));
    let request = Request::new(put, Level::Eventual, Duration::from_secs(20));
    let (id, mut effects) = (OpId(2), Vec::new());
    let event = Event::Request { id, request };
    bench
        .replica
        .handle(bench.now, event, &reader, &mut effects);
    let is_success = |it: &Effect| matches!(it, Effect::Reply { result: Ok(_), .. });
    assert!(effects.iter().any(is_success));
    assert_eq!(reader.rows_read.get(), 1);
}

#[test]
fn log_entry_is_encoded_once_for_the_store_and_all_replicas() {
    let mut bench = Fixture::new(3, 3, 1);
    bench.confirm_store(1);
    let row = row(1, 0);
    bench.put(&row, 100);
    let (shard, origin) = (row.shard(), bench.own_origin());
    bench.receive(1, acknowledgement(shard, origin, 1));
    let stored = bench.disk.stored[&(Family::Log, layout::entry(shard, origin, 1))].clone();
    for node in [1, 2, 3] {
        let appends = bench.appends_to(node);
        assert_eq!(appends[0].run.entries[0].as_ptr(), stored.as_ptr());
    }
}

/// Ends a batch, and returns its writes without storing them.
fn end_batch(bench: &mut Fixture) -> Vec<Write> {
    let mut effects = Vec::new();
    bench
        .replica
        .handle(bench.now, Event::EndBatch, &bench.disk, &mut effects);
    let writes = |effect| match effect {
        Effect::Persist(writes) => writes,
        other => panic!("{other:?}"),
    };
    effects.into_iter().flat_map(writes).collect()
}

#[test]
fn storing_log_positions_once_per_batch_gives_the_same_store_as_storing_them_every_step() {
    let (mut plain, mut deferring) = (Fixture::new(1, 1, 32), Fixture::new(1, 1, 32));
    deferring.ends_batches = false;
    let rows = rows(32, 32);
    for batch in 0..3 {
        for bench in [&mut plain, &mut deferring] {
            bench.wait(1000);
            for row in &rows {
                bench.put(row, 1);
                let runs = vec![run(row, 1, 2 * batch + 1, 2)];
                bench.receive(1, entries(row, runs, false));
            }
        }
        let writes = end_batch(&mut deferring);
        assert_eq!(writes.len(), 5, "two records per origin, and the sequence");
        for write in writes {
            let key = (write.family, write.key);
            deferring.disk.stored.insert(key, write.value.unwrap());
        }
        assert_eq!(deferring.disk.stored, plain.disk.stored);
        assert!(end_batch(&mut deferring).is_empty());
    }
    assert_eq!(deferring.sent, plain.sent);
    assert_eq!(deferring.replies, plain.replies);
    assert!(deferring.written[&Family::Meta] * 10 < plain.written[&Family::Meta]);
}

#[test]
fn abandoned_strong_write_leaves_no_timer() {
    let (mut bench, row) = (Fixture::new(1, 1, 1), row(1, 0));
    let put = Command::Put(row.clone(), Bytes::from_static(b"value"));
    let request = Request::new(put, Level::Strong, Duration::from_secs(20));
    let job = inspection::enqueue(
        &mut bench.replica,
        bench.now,
        &bench.disk,
        row.clone(),
        request,
    );
    assert!(bench.has_timer("Attempt"));
    assert_eq!(inspection::abandon(&mut bench.replica, &row), [job]);
    assert!(!bench.has_timer("Attempt"));
}
