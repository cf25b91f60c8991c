//! Tests of the gaps. The model of a tree counts *steps*: the iterators that are opened, and the entries that they pass.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::{Rc, Weak};

use hansa_consistency::port::Write;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::limits::GAPS_BYTES_MAX;
use crate::store::lsm::broken;
use crate::store::lsm::tests::{apply, open, put};
use crate::store::raw::{RawStore as _, RawView};

const ALL: Range<u64> = 0..u64::MAX;

const ORDERS: [Order; 2] = [Order::Ascending, Order::Descending];

/// The distance between the keys of [`Tree::with_deletions`].
const STRIDE: u64 = 1 << 20;

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The first number whose key is not below `bound`.
fn number_at(bound: &[u8]) -> u64 {
    u64::from_be_bytes(bound[..8].try_into().unwrap()) + u64::from(bound.len() > 8)
}

/// The writes to each key, each with whether it is a put.
type Entries = BTreeMap<u64, Vec<(SeqNo, bool)>>;

#[derive(Default)]
struct Tree {
    gaps: Gaps,
    entries: RefCell<Entries>,
    /// The reference for the results of scans.
    live: RefCell<Rc<BTreeSet<u64>>>,
    seqno: Cell<SeqNo>,
    snapshots: RefCell<Vec<Weak<SeqNo>>>,
    steps: Cell<usize>,
    /// Keys that are put between a proposal and its snapshot, and directly after that snapshot.
    racing: RefCell<Vec<u64>>,
    /// Whether the next check of a proposal fails to read.
    will_fail: Cell<bool>,
}

struct View<'a> {
    tree: &'a Tree,
    seqno: Rc<SeqNo>,
    live: Rc<BTreeSet<u64>>,
    is_failing: bool,
}

impl Tree {
    fn with_deletions(count: u64) -> Tree {
        let entries = (0..count).map(|it| (it * STRIDE, vec![(0, false)]));
        Tree {
            entries: RefCell::new(entries.collect()),
            ..Tree::default()
        }
    }

    fn write(&self, number: u64, is_put: bool) {
        let mut live = self.live.borrow_mut();
        if is_put {
            self.gaps.note_puts(std::iter::once(&key(number)[..]));
            Rc::make_mut(&mut live).insert(number);
        } else {
            Rc::make_mut(&mut live).remove(&number);
        }
        self.seqno.set(self.seqno.get() + 1);
        let mut entries = self.entries.borrow_mut();
        let writes = entries.entry(number).or_default();
        writes.push((self.seqno.get(), is_put));
    }

    fn race(&self) {
        if let Some(number) = self.racing.borrow_mut().pop() {
            self.write(number, true);
        }
    }

    fn view(&self) -> View<'_> {
        let seqno = Rc::new(self.seqno.get());
        self.snapshots.borrow_mut().push(Rc::downgrade(&seqno));
        View {
            tree: self,
            seqno,
            live: Rc::clone(&self.live.borrow()),
            is_failing: false,
        }
    }

    /// Deletes the first rows until none is left. A second reader follows with a snapshot from before those deletes.
    fn drain(&self, order: Order, limit: usize) {
        loop {
            let earlier = self.view();
            let jobs = earlier.check(ALL, order, limit);
            if jobs.is_empty() {
                return;
            }
            for job in jobs {
                self.write(job, false);
            }
            self.view().check(ALL, order, limit);
            earlier.check(ALL, order, limit);
        }
    }
}

impl View<'_> {
    /// Scans, and compares the result with the reference.
    fn check(&self, numbers: Range<u64>, order: Order, limit: usize) -> Vec<u64> {
        let (keys, mut found) = (key(numbers.start)..key(numbers.end), Vec::new());
        let mut visit = |key: &[u8], _: Bytes| {
            found.push(number_at(key));
            match found.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        self.tree.gaps.scan(self, &keys, order, &mut visit).unwrap();
        let expected = order.arrange(self.live.range(numbers)).take(limit);
        assert_eq!(found, expected.copied().collect::<Vec<u64>>());
        found
    }
}

impl TreeView for View<'_> {
    fn seqno(&self) -> SeqNo {
        *self.seqno
    }

    fn seqnos_in_use(&self) -> Vec<SeqNo> {
        let mut snapshots = self.tree.snapshots.borrow_mut();
        snapshots.retain(|it| it.strong_count() > 0);
        let in_use = snapshots.iter().filter_map(Weak::upgrade).map(|it| *it);
        in_use.chain([self.tree.seqno.get()]).collect()
    }

    fn open(&self, keys: &Range<Bytes>, order: Order) -> LastWrites<'_> {
        if self.is_failing {
            return Box::new(std::iter::once(Err(broken("unreadable".to_owned()))));
        }
        let mut rest = number_at(&keys.start)..number_at(&keys.end);
        let steps = &self.tree.steps;
        steps.set(steps.get() + 1);
        Box::new(std::iter::from_fn(move || {
            let entries = self.tree.entries.borrow();
            loop {
                let (&number, writes) = order.arrange(entries.range(rest.clone())).next()?;
                steps.set(steps.get() + 1);
                match order.is_descending() {
                    true => rest.end = number,
                    false => rest.start = number + 1,
                }
                if let Some(&(_, is_put)) = writes.iter().rfind(|it| it.0 <= *self.seqno) {
                    let value = is_put.then(|| Slice::new(b"value"));
                    return Some(Ok((Slice::new(&number.to_be_bytes()), value)));
                }
            }
        }))
    }

    fn newest(&self) -> Self {
        self.tree.race();
        let mut view = self.tree.view();
        view.is_failing = self.tree.will_fail.take();
        self.tree.race();
        view
    }
}

#[test]
fn a_job_costs_few_steps_after_many_deletions_in_any_order_of_insertion() {
    const DELETIONS: u64 = 800_000;
    // A single job takes four reads, and each may pass the deletions since the last mark twice.
    const STEPS_PER_JOB_MAX: usize = 1000;
    const END: u64 = DELETIONS * STRIDE;
    type Place = fn(u64, &mut StdRng) -> u64;
    let places: [(&str, Place); 4] = [
        ("arrival", |job, _| END + job),
        ("reverse arrival", |job, _| STRIDE - job),
        ("priorities", |job, _| END / 4 * (job % 4) + job),
        ("random", |_, random| random.random_range(0..END)),
    ];
    let (tree, mut random) = (Tree::with_deletions(DELETIONS), StdRng::seed_from_u64(0));
    // Writers must not keep the first scan from remembering what it has passed.
    tree.racing.replace(vec![END / 3, END / 7]);
    tree.view().check(ALL, Order::Ascending, 1);
    let mut job = 0;
    for (name, place) in places {
        for order in ORDERS {
            for (rounds, jobs, limit) in [(100, 1, 1), (20, 10, 10), (1, 2000, 500)] {
                tree.steps.set(0);
                for _ in 0..rounds {
                    for _ in 0..jobs {
                        job += 1;
                        tree.write(place(job, &mut random), true);
                    }
                    job += 1;
                    tree.racing.replace(vec![place(job, &mut random)]);
                    tree.drain(order, limit);
                }
                let steps = tree.steps.get() / (rounds * jobs);
                assert!(
                    steps <= STEPS_PER_JOB_MAX,
                    "{name}, {order:?}, {jobs} at once: {steps} steps for each job"
                );
            }
        }
    }
}

#[test]
fn a_burst_of_puts_keeps_the_deletions_on_both_sides_in_gaps() {
    let tree = Tree::with_deletions(20_000);
    tree.view().check(ALL, Order::Ascending, 1);
    // A gap between each two of these keys would not fit into the memory.
    for job in 1..20_000 {
        tree.write(10_000 * STRIDE + job, true);
    }
    for order in ORDERS {
        tree.steps.set(0);
        tree.view().check(ALL, order, 100);
        assert_eq!(tree.steps.get(), 101);
    }
}

#[test]
fn a_held_snapshot_keeps_its_gap_and_does_not_keep_later_gaps_apart() {
    let tree = Tree::with_deletions(2000);
    tree.view().check(ALL, Order::Ascending, 1);
    let held = tree.view();
    for job in 1..1000 {
        tree.write(1000 * STRIDE + job, true);
        tree.drain(Order::Ascending, 1);
    }
    let (mut rest, mut gaps) = (key(ALL.start)..key(ALL.end), 0);
    while !rest.is_empty() {
        tree.gaps
            .take_part(&mut rest, Order::Ascending, tree.seqno.get());
        gaps += 1;
    }
    assert!(gaps <= 8, "{gaps} gaps");
    tree.steps.set(0);
    held.check(0..1000 * STRIDE, Order::Ascending, 1);
    assert_eq!(tree.steps.get(), 0);
}

#[test]
fn a_full_memory_drops_small_gaps_and_keeps_a_large_one() {
    let mut set = GapSet::default();
    let mut learn = |numbers: Range<u64>, padding: usize| {
        let padded = |number: u64| Bytes::from([&key(number)[..], &vec![0; padding][..]].concat());
        let (keys, mut marks) = (padded(numbers.start)..padded(numbers.end), Marks::default());
        for number in numbers {
            marks.offer(Slice::new(&padded(number)));
        }
        for part in set.propose(&keys, &marks) {
            set.confirm(&part, 0);
        }
        assert!(set.count_bytes() <= GAPS_BYTES_MAX);
    };
    learn(0..50_000, 0);
    for number in 1000..2000 {
        learn(number * 100..number * 100 + 64, 4000);
    }
    let first = set.first_in(&(key(0)..key(u64::MAX)), Order::Ascending, 0);
    assert_eq!(first, Some(key(0)..key(50_000)));
}

#[test]
fn scans_of_old_and_new_snapshots_equal_the_reference_while_writes_race_with_them() {
    const KEYS: u64 = 500;
    for seed in 0..10 {
        let (tree, mut random) = (Tree::with_deletions(KEYS), StdRng::seed_from_u64(seed));
        let mut old = tree.view();
        for _ in 0..200 {
            // Some keys have an earlier deletion, and some are new.
            let mut number = || random.random_range(0..2 * KEYS) * STRIDE / 2;
            tree.write(number(), true);
            tree.racing.replace(vec![number(), number()]);
            let (one, other) = (number(), number());
            let numbers = one.min(other)..one.max(other);
            let order = ORDERS[usize::from(random.random_bool(0.5))];
            for job in tree.view().check(numbers.clone(), order, usize::MAX) {
                if random.random_bool(0.7) {
                    tree.write(job, false);
                }
            }
            tree.view().check(ALL, order, random.random_range(1..5));
            old.check(numbers, order, usize::MAX);
            if random.random_bool(0.2) {
                old = tree.view();
            }
        }
    }
}

#[test]
fn a_proposal_whose_check_has_failed_is_not_skipped_and_is_made_again() {
    let tree = Tree::with_deletions(2000);
    let (earlier, keys) = (tree.view(), key(ALL.start)..key(ALL.end));
    tree.write(1000 * STRIDE, true);
    tree.will_fail.set(true);
    let mut visit = |_: &[u8], _: Bytes| ControlFlow::Continue(());
    let scanned = tree.gaps.scan(&earlier, &keys, ORDERS[0], &mut visit);
    assert!(scanned.is_err());
    for _ in 0..2 {
        tree.steps.set(0);
        assert_eq!(tree.view().check(ALL, ORDERS[0], 2), [1000 * STRIDE]);
    }
    assert_eq!(tree.steps.get(), 2);
}

#[test]
fn the_store_finds_a_gap_and_hides_neither_earlier_records_nor_later_puts() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let keys = key(0)..key(2000);
    let numbers_of = |view: &dyn RawView| {
        let mut numbers = Vec::new();
        let mut visit = |key: &[u8], _: Bytes| {
            numbers.push(number_at(key));
            ControlFlow::Continue(())
        };
        let (from, to) = (&keys.start[..], Some(&keys.end[..]));
        let scanned = view.scan(Family::Data, from, to, Order::Ascending, &mut visit);
        scanned.unwrap();
        numbers
    };
    let first_gap = || {
        let seqno = store.db.snapshots.newest().seqno;
        lock(&store.db.gaps.set).first_in(&keys, Order::Ascending, seqno)
    };
    let write = |number: u64| put(Family::Data, key(number), "value");
    let delete = |number: u64| Write {
        value: None,
        ..write(number)
    };
    apply(&store, &(0..2000).map(write).collect::<Vec<_>>());
    let old = store.snapshot().unwrap();
    apply(&store, &(0..2000).map(delete).collect::<Vec<_>>());
    assert!(numbers_of(&store).is_empty());
    assert_eq!(first_gap(), Some(keys.clone()));
    apply(&store, &[write(1000)]);
    assert_eq!(first_gap(), Some(key(0)..key(1000)));
    assert_eq!(numbers_of(&store), [1000]);
    assert_eq!(numbers_of(&*old).len(), 2000);
}
