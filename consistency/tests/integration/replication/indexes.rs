//! Secondary indexes: the order of their background passes, the parts of their queries, and the internal rows of unique indexes.

use std::ops::Bound;

use hansa_consistency::index::{
    Criteria, FieldKind, Index, IndexField, IndexId, IndexList, IndexQuery, Source,
};
use hansa_consistency::key::{KeyRange, Order};
use hansa_consistency::message::range::{RangeQuery, RangeRequest};
use hansa_consistency::port::{Prefetched, Prefetcher, ScanRange};
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::request::{Answer, Scan};
use hansa_consistency::task::BackgroundTask;

use super::*;

fn by_key(number: u32) -> Index {
    Index {
        id: IndexId {
            keyspace: KeyspaceId(0),
            number,
        },
        key_prefix: Bytes::new(),
        map_field: None,
        matched: Vec::new(),
        ordered: vec![IndexField {
            source: Source::Key,
            kind: FieldKind::String,
        }],
    }
}

fn query_all(index: &Index) -> IndexQuery {
    let selection = index.select(Criteria {
        matched: &[],
        fixed: &[],
        prefix: b"",
        bounds: (Bound::Unbounded, Bound::Unbounded),
    });
    IndexQuery::new(index.id, selection.unwrap(), Order::Ascending, 10)
}

fn only_row() -> Row {
    Row::new(KeyspaceId(0), 1, b"ada", b"", None).unwrap()
}

impl Fixture {
    fn with_one_row() -> Fixture {
        let mut bench = Fixture::new(1, 1, 1);
        bench.greet();
        bench.put(&only_row(), 10);
        bench
    }

    /// Makes this the only index.
    fn define(&mut self, version: u64, index: Index) {
        self.feed(Event::Indexes(Arc::new(IndexList {
            version,
            indexes: vec![index],
            secret: (1, 2),
        })));
    }

    fn next_index_task(&self) -> Option<BackgroundTask> {
        inspection::scheduled_tasks(&self.replica).find(|it| it.name() == "index_task")
    }

    /// Runs the steps of the passes. Returns for each step whether its task adds data.
    fn run_index_passes(&mut self) -> Vec<bool> {
        let mut steps = Vec::new();
        while let Some(task) = self.next_index_task() {
            steps.push(task.adds_data());
            assert!(steps.len() < 10, "the passes take too many steps");
            self.feed(Event::Task(task));
        }
        steps
    }
}

#[test]
fn a_dropped_index_is_swept_before_a_backfill_by_a_task_that_adds_no_data() {
    let mut bench = Fixture::with_one_row();
    bench.define(1, by_key(2));
    bench.wait(1);
    bench.define(2, by_key(1));
    let sweep = bench.next_index_task().unwrap();
    assert!(!sweep.adds_data());

    // The first task completes the sweep. An outdated copy of it must not start the backfill.
    for _ in 0..2 {
        bench.feed(Event::Task(sweep.clone()));
        let progress = bench.replica.index_progress();
        let progress: Vec<_> = (progress.iter())
            .map(|it| (it.id.number, it.complete_shards))
            .collect();
        assert_eq!(progress, [(1, 0)]);
    }
    assert_eq!(bench.run_index_passes(), [true]);
}

#[test]
fn a_cancelled_index_query_closes_its_parts() {
    let mut bench = Fixture::with_one_row();
    bench.define(1, by_key(1));
    bench.wait(1);
    let query = Command::QueryIndex(Box::new(query_all(&by_key(1))));
    let unseen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    let id = bench.ask(query, Level::Session, unseen, 0);
    assert_eq!(bench.status().open_requests, 2);
    assert!(bench.has_timer("Deadline"));

    bench.feed(Event::Cancelled { id });
    assert_eq!(bench.status().open_requests, 0);
    assert!(!bench.has_timer("Deadline"));
}

/// Records the first keys of the ranges that a prediction requests.
#[derive(Default)]
struct RangeStarts(Vec<Bytes>);

impl Prefetcher for RangeStarts {
    fn get(&mut self, _: Family, _: &Bytes) -> Option<Bytes> {
        None
    }

    fn scan(&mut self, range: ScanRange, _: &mut dyn FnMut(&Bytes, &Bytes)) -> Prefetched {
        self.0.push(range.from);
        Prefetched::Complete
    }
}

#[test]
fn scans_reports_and_backfills_seek_past_internal_rows() {
    let (mut bench, row) = (Fixture::with_one_row(), only_row());
    let shard = row.shard();
    let record = bench.disk.stored[&(Family::Data, row.as_bytes().clone())].clone();
    let accepted = Accepted {
        ballot: Ballot::ZERO,
        value: Arc::default(),
    };
    // These rows exceed one page. Their slots exceed one report of a voter that has restarted.
    inspection::distrust_unsettled(&mut bench.replica);
    for number in 0..=inspection::RANGE_SLOTS_MAX {
        let (internal, disk) = (
            Row::internal(shard, &number.to_be_bytes()),
            &mut bench.disk.stored,
        );
        let slot = layout::slot(&internal, layout::ACCEPTED);
        disk.insert((Family::Data, internal.as_bytes().clone()), record.clone());
        disk.insert((Family::Slot, slot), accepted.to_record());
    }
    bench.define(1, by_key(1));
    assert_eq!(bench.run_index_passes(), [true, true]);

    let [start, end] = [shard.prefix(), shard.end().unwrap()].map(|it| Bytes::copy_from_slice(&it));
    let range = KeyRange::new(start, end);
    let scan = Scan::new(shard.keyspace, &range, Order::Ascending, 10);
    let command = Command::Scan(scan.clone());
    let id = bench.ask(command.clone(), Level::Eventual, Context::new(), 0);
    let answer = &bench.replies[&id].as_ref().unwrap().answer;
    assert!(matches!(answer, Answer::Page { rows, next: None } if rows.len() == 1));

    let mut part = query_all(&by_key(1));
    part.shards = vec![shard];
    for query in [RangeQuery::Scan(scan), RangeQuery::Index(part)] {
        let request = RangeRequest {
            round: 1,
            query,
            omission: Default::default(),
        };
        let report =
            inspection::range_report(&bench.replica, bench.now, &bench.disk, &request).unwrap();
        assert_eq!((report.obstacle, report.next), (None, None));
        assert_eq!(Vec::from_iter(report.rows.iter().map(|it| &it.row)), [&row]);
    }

    for level in [Level::Eventual, Level::Strong] {
        let request = Request::new(command.clone(), level, Duration::MAX);
        let mut starts = RangeStarts::default();
        bench
            .replica
            .predict_request(bench.now, &request, &mut starts);
        assert_eq!(
            starts.0.iter().min(),
            Some(&inspection::internal_rows_end(shard))
        );
    }
}
