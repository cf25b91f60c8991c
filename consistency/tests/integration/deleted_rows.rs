//! Tests that scans and index queries skip the deleted and expired rows that an earlier scan has passed, and that skipping changes no result.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::index::{
    Criteria, FieldKind, Index, IndexField, IndexId, IndexList, IndexQuery, Source,
};
use hansa_consistency::key::{KeyRange, KeyspaceId, NodeId, Order, RegionId, Row};
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::{Answer, Command, Level, Reply, Request, Scan};

use crate::support::cluster::Cluster;

const NODE: NodeId = NodeId(0);
const REGISTERS: KeyspaceId = KeyspaceId(0);
/// Its rows expire after 30 seconds.
const LEASES: KeyspaceId = KeyspaceId(4);

const ROWS: usize = 60;
const RUN_ROWS: usize = 8;
const LEVELS: [Level; 3] = [Level::Eventual, Level::Session, Level::Strong];
const ORDERS: [Order; 2] = [Order::Ascending, Order::Descending];

/// The rows of one partition key, numbered in the order of the scan.
struct Queue {
    cluster: Cluster,
    keyspace: KeyspaceId,
    level: Level,
    order: Order,
    /// The index through which the head is read, if any.
    index: Option<Index>,
}

impl Queue {
    fn new(level: Level, order: Order) -> Queue {
        let mut cluster = Cluster::new(3, 1);
        let sizes = BatchSizes {
            dead_run_rows: RUN_ROWS,
            ..BatchSizes::default()
        };
        (0..3).for_each(|node| cluster.resize(NodeId(node), sizes));
        Queue {
            cluster,
            keyspace: REGISTERS,
            level,
            order,
            index: None,
        }
    }

    /// A queue of expiring rows that is read through an index of their values.
    fn indexed(level: Level, order: Order) -> Queue {
        let mut queue = Queue::new(level, order);
        let index = Index {
            id: IndexId {
                keyspace: LEASES,
                number: 1,
            },
            key_prefix: Bytes::new(),
            map_field: None,
            matched: vec![IndexField {
                source: Source::Value,
                kind: FieldKind::String,
            }],
            ordered: Vec::new(),
        };
        let list = Arc::new(IndexList {
            version: 1,
            indexes: vec![index.clone()],
            secret: (1, 2),
        });
        for node in 0..3 {
            queue
                .cluster
                .feed(NodeId(node), Event::Indexes(Arc::clone(&list)));
        }
        (queue.keyspace, queue.index) = (LEASES, Some(index));
        queue.wait(1);
        queue
    }

    fn row(&self, number: usize) -> Row {
        let place = match self.order.is_descending() {
            true => 999 - number,
            false => number,
        };
        let sort = format!("{place:03}");
        Row::new(self.keyspace, 1, b"queue", sort.as_bytes(), None).unwrap()
    }

    fn run(&mut self, command: Command, level: Level) -> Reply {
        let cluster = &mut self.cluster;
        let deadline = cluster.now + Duration::from_secs(5);
        let id = cluster.ask(NODE, Request::new(command, level, deadline));
        cluster.run_until_answered(id, deadline);
        cluster.outcomes.remove(&id).unwrap().1.unwrap()
    }

    fn wait(&mut self, seconds: u64) {
        let until = self.cluster.now + Duration::from_secs(seconds);
        self.cluster.run_until(until);
    }

    fn put(&mut self, number: usize) {
        self.run(Command::Put(self.row(number), "item".into()), self.level);
    }

    fn delete(&mut self, number: usize) -> Reply {
        self.run(Command::Delete(self.row(number)), self.level)
    }

    /// Deletes the first [`ROWS`] rows, puts the next row, and scans once. Returns the reply to the last delete.
    fn with_deleted_rows(&mut self) -> Reply {
        (0..ROWS).for_each(|number| self.put(number));
        self.put(ROWS);
        for number in 0..ROWS - 1 {
            self.delete(number);
        }
        let last = self.delete(ROWS - 1);
        self.wait(1);
        assert_eq!(self.head().0, Some(self.row(ROWS)));
        last
    }

    /// Lets the first [`ROWS`] rows expire, and puts the next row.
    fn with_expired_rows(&mut self) {
        (0..ROWS).for_each(|number| self.put(number));
        assert_eq!(self.head().0, Some(self.row(0)));
        self.wait(31);
        self.put(ROWS);
        self.wait(1);
    }

    fn head_command(&self) -> Command {
        let bounds = (Bound::Unbounded, Bound::Unbounded);
        let Some(index) = &self.index else {
            let range = KeyRange::sort_keys(&self.row(0), b"", bounds);
            return Command::Scan(Scan::new(self.keyspace, &range, self.order, 1));
        };
        let matched = [Bytes::from("item")];
        let criteria = Criteria {
            matched: &matched,
            fixed: &[],
            prefix: b"",
            bounds,
        };
        let selection = index.select(criteria).unwrap();
        Command::QueryIndex(Box::new(IndexQuery::new(
            index.id, selection, self.order, 1,
        )))
    }

    /// Reads the first row. Also returns the reply, and the most records that a node has scanned meanwhile.
    fn head(&mut self) -> (Option<Row>, Reply, usize) {
        for machine in self.cluster.machines.values() {
            machine.disk.scanned.set(0);
        }
        let reply = self.run(self.head_command(), self.level);
        let row = match &reply.answer {
            Answer::Page { rows, .. } => rows.first().map(|it| it.row.clone()),
            Answer::IndexPage(page) => page.rows.first().map(|it| it.row.row.clone()),
            other => panic!("{other:?}"),
        };
        let machines = self.cluster.machines.values();
        let scanned = machines.map(|it| it.disk.scanned.get()).max().unwrap();
        (row, reply, scanned)
    }
}

fn all_scans() -> impl Iterator<Item = (Level, Order)> {
    LEVELS
        .into_iter()
        .flat_map(|level| ORDERS.map(|order| (level, order)))
}

#[test]
fn the_head_of_a_queue_costs_the_same_after_any_number_of_deletes() {
    for (level, order) in all_scans() {
        let mut queue = Queue::new(level, order);
        queue.put(0);
        let mut costly = 0;
        for number in 0..ROWS {
            queue.put(number + 1);
            let (row, _, scanned) = queue.head();
            assert_eq!(row, Some(queue.row(number)));
            costly += usize::from(scanned > 2 * RUN_ROWS);
            queue.delete(number);
        }
        // Background work can scan the store during a strong scan.
        assert!(costly <= 3, "{level:?} {order:?}: {costly}");
    }
}

#[test]
fn expired_rows_are_skipped_like_deleted_rows() {
    for (level, order) in all_scans() {
        let mut queue = Queue::new(level, order);
        queue.keyspace = LEASES;
        assert_skips_expired_rows(queue);
    }
}

fn assert_skips_expired_rows(mut queue: Queue) {
    queue.with_expired_rows();
    let scans = [queue.head(), queue.head(), queue.head()];
    assert!(scans.iter().all(|it| it.0 == Some(queue.row(ROWS))));
    assert!(scans[0].2 >= ROWS && scans[1].2.min(scans[2].2) <= RUN_ROWS);
}

#[test]
fn an_index_query_skips_the_entries_of_expired_rows() {
    for (level, order) in all_scans() {
        assert_skips_expired_rows(Queue::indexed(level, order));
    }
}

/// Writes an expired row again with the same value, which changes none of its entries.
#[test]
fn an_index_query_shows_an_expired_row_that_is_renewed() {
    for (level, order) in all_scans() {
        let mut queue = Queue::indexed(level, order);
        queue.with_expired_rows();
        assert_eq!(queue.head().0, Some(queue.row(ROWS)));
        queue.put(ROWS / 2);
        queue.wait(1);
        assert_eq!(queue.head().0, Some(queue.row(ROWS / 2)));
    }
}

#[test]
fn a_row_that_is_written_into_a_run_is_shown_and_the_rest_is_still_skipped() {
    for (level, order) in all_scans() {
        let mut queue = Queue::new(level, order);
        queue.with_deleted_rows();
        queue.put(ROWS / 2);
        queue.wait(1);
        assert_eq!(queue.head().0, Some(queue.row(ROWS / 2)));
        queue.delete(ROWS / 2);
        queue.wait(1);
        let scans = [queue.head(), queue.head()];
        assert!(scans.iter().all(|it| it.0 == Some(queue.row(ROWS))));
        assert!(scans[0].2.min(scans[1].2) <= RUN_ROWS);
    }
}

#[test]
fn the_token_of_a_scan_covers_the_deletes_that_it_skips() {
    let mut queue = Queue::new(Level::Session, Order::Ascending);
    // The live row is older than the last delete.
    let deleted = queue.with_deleted_rows().context.get(RegionId(0));
    assert!(queue.head().1.context.get(RegionId(0)) >= deleted);
}

#[test]
fn a_strong_scan_absorbs_the_eventual_deletes_that_an_eventual_scan_skips() {
    let mut queue = Queue::new(Level::Eventual, Order::Ascending);
    queue.with_deleted_rows();
    queue.run(Command::Get(queue.row(ROWS)), Level::Strong);
    queue.wait(1);
    queue.level = Level::Strong;
    assert!(queue.head().1.receipt.absorbed);
}
