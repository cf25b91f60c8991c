//! Range scans: their cost in a large partition, and their forwarding.

use std::cell::Cell;
use std::ops::Bound;

use hansa_consistency::key::{KeyRange, Order};
use hansa_consistency::request::{Answer, Scan};

use super::*;

const ROWS: usize = 1_000_000;

fn sort_key(number: usize) -> Vec<u8> {
    format!("{number:07}").into_bytes()
}

fn numbered(number: usize) -> Row {
    Row::new(KeyspaceId(0), 1, b"orders", &sort_key(number), None).unwrap()
}

/// A store with one partition of [`ROWS`] equal records, which are generated on demand. It counts the records that are read.
struct LargePartition {
    record: Bytes,
    reads: Cell<usize>,
}

/// The number of rows below a storage key.
fn rows_below(key: &[u8]) -> usize {
    let (mut low, mut high) = (0, ROWS);
    while low < high {
        let middle = low.midpoint(high);
        match numbered(middle).as_bytes()[..] < *key {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    low
}

impl Reader for LargePartition {
    fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Ok(None)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scan_ordered(family, from, to, Order::Ascending, visit)
    }

    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        assert_eq!(family, Family::Data);
        for number in order.arrange(rows_below(from)..to.map_or(ROWS, rows_below)) {
            self.reads.set(self.reads.get() + 1);
            if visit(numbered(number).as_bytes(), self.record.clone()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

fn page_of(bench: &mut Fixture, store: &LargePartition, scan: Scan) -> (Vec<Row>, Option<Bytes>) {
    bench.next_op += 1;
    let deadline = bench.now.monotonic + Duration::from_secs(5);
    let event = Event::Request {
        id: OpId(bench.next_op),
        request: Request::new(Command::Scan(scan), Level::Eventual, deadline),
    };
    let mut effects = Vec::new();
    bench.replica.handle(bench.now, event, store, &mut effects);
    let answer = effects.into_iter().find_map(|effect| match effect {
        Effect::Reply { result, .. } => Some(result.unwrap().answer),
        _ => None,
    });
    let Some(Answer::Page { rows, next }) = answer else {
        panic!("{answer:?}");
    };
    (rows.into_iter().map(|it| it.row).collect(), next)
}

#[test]
fn a_range_in_a_million_rows_reads_only_the_rows_that_it_returns() {
    let mut bench = Fixture::new(1, 1, 1);
    bench.greet();
    bench.put(&numbered(0), 10);
    let store = LargePartition {
        record: bench.disk.stored[&(Family::Data, numbered(0).as_bytes().clone())].clone(),
        reads: Cell::new(0),
    };
    let (low, high) = (sort_key(500_000), sort_key(500_015));
    let (low, high) = (&low[..], &high[..]);
    for (bounds, numbers) in [
        ((Bound::Unbounded, Bound::Unbounded), 0..ROWS),
        ((Bound::Excluded(low), Bound::Unbounded), 500_001..ROWS),
        ((Bound::Unbounded, Bound::Included(high)), 0..500_016),
        (
            (Bound::Included(low), Bound::Excluded(high)),
            500_000..500_015,
        ),
        ((Bound::Included(high), Bound::Included(low)), 0..0),
    ] {
        for order in [Order::Ascending, Order::Descending] {
            let range = KeyRange::sort_keys(&numbered(0), b"", bounds);
            let mut scan = Scan::new(KeyspaceId(0), &range, order, 10);
            let mut expected = order.arrange(numbers.clone()).map(numbered);
            for _ in 0..3 {
                let (rows, next) = page_of(&mut bench, &store, scan.clone());
                assert_eq!(rows, expected.by_ref().take(10).collect::<Vec<_>>());
                // A page reads one more record to learn where the next page starts.
                assert_eq!(store.reads.take(), rows.len() + usize::from(next.is_some()));
                let Some(next) = next else {
                    assert_eq!(expected.next(), None);
                    break;
                };
                scan.range = scan.range.remainder(order, next);
            }
        }
    }
}

fn descending(row: &Row) -> Command {
    let range = KeyRange::sort_keys(row, b"", (Bound::Unbounded, Bound::Unbounded));
    Command::Scan(Scan::new(KeyspaceId(0), &range, Order::Descending, 10))
}

fn has_forwarded(bench: &Fixture) -> bool {
    let mut sent = bench.sent.iter();
    sent.any(|(_, message)| matches!(message, Message::Forward { .. }))
}

#[test]
fn a_descending_scan_is_forwarded_if_the_node_lacks_its_shard_or_the_writes_of_its_session() {
    let mut bench = Fixture::new(3, 1, 64);
    bench.greet();
    let find = |is_held: bool| {
        let mut rows = (0..1000).map(|number| row(64, number));
        rows.find(|row| bench.holds(row.shard()) == is_held)
            .unwrap()
    };
    let (local, foreign) = (descending(&find(true)), descending(&find(false)));

    let id = bench.ask(local.clone(), Level::Eventual, Context::new(), 0);
    assert!(bench.replies[&id].is_ok() && !has_forwarded(&bench));
    bench.ask(foreign, Level::Eventual, Context::new(), 0);
    assert!(has_forwarded(&bench));

    // The session has seen writes that this node lacks.
    let seen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    bench.sent.clear();
    bench.ask(local, Level::Session, seen, 0);
    bench.wait(1000);
    let mut sent = bench.sent.iter();
    assert!(sent.any(
        |(_, it)| matches!(it, Message::Forward { request, .. } if request.level == Level::Session)
    ));
}

#[test]
fn a_descending_scan_whose_range_spans_two_shards_is_rejected() {
    let mut bench = Fixture::new(1, 1, 2);
    let range = KeyRange::new(
        Bytes::from_static(&[0, 0, 0, 0]),
        Bytes::from_static(&[0, 0, 0, 2]),
    );
    let scan = Scan::new(KeyspaceId(0), &range, Order::Descending, 10);
    let id = bench.ask(Command::Scan(scan), Level::Eventual, Context::new(), 0);
    assert_eq!(
        bench.replies[&id].clone().unwrap_err().reason,
        Reason::Invalid
    );
}
