//! Tests of the gaps. The model of a tree counts the entries that its iterators pass, and its clock advances with that count.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use hansa_consistency::port::Write;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::store::lsm::tests::{apply, open, put};
use crate::store::raw::{RawStore as _, RawView};

/// The number of entries that an iterator of the model passes in [`GAP_TIME_MIN`].
const COSTLY: u32 = 4;

const KEYS: u16 = 1000;

const ORDERS: [Order; 2] = [Order::Ascending, Order::Descending];

fn key(number: u16) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The keys of a tree, each with whether it has a record instead of a deletion.
type Entries = BTreeMap<Bytes, bool>;

struct Tree {
    gaps: Gaps,
    entries: RefCell<Entries>,
    seqno: Cell<SeqNo>,
    passed: Cell<u32>,
    began: Instant,
    /// A key that is put directly after the next candidate's snapshot.
    racing: Cell<Option<u16>>,
}

struct View<'a> {
    tree: &'a Tree,
    entries: Entries,
    seqno: SeqNo,
}

impl Tree {
    fn new() -> Tree {
        Tree {
            gaps: Gaps::default(),
            entries: RefCell::default(),
            seqno: Cell::new(0),
            passed: Cell::new(0),
            began: Instant::now(),
            racing: Cell::new(None),
        }
    }

    fn write(&self, number: u16, is_put: bool) {
        let key = key(number);
        self.gaps.note_puts(is_put.then_some(&key[..]).into_iter());
        self.entries.borrow_mut().insert(key, is_put);
        self.seqno.set(self.seqno.get() + 1);
    }

    fn view(&self) -> View<'_> {
        View {
            tree: self,
            entries: self.entries.borrow().clone(),
            seqno: self.seqno.get(),
        }
    }
}

impl View<'_> {
    /// Scans, and compares the result with the snapshot. Returns the number of entries that were passed.
    fn check(&self, keys: Range<u16>, order: Order, limit: usize) -> u32 {
        let (keys, before) = (key(keys.start)..key(keys.end), self.tree.passed.get());
        let mut found = Vec::new();
        let mut visit = |key: &[u8], _: Bytes| {
            found.push(Bytes::copy_from_slice(key));
            match found.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        self.tree.gaps.scan(self, &keys, order, &mut visit).unwrap();
        let live = self.entries.range(keys).filter(|it| *it.1);
        let expected = order.arrange(live).take(limit).map(|it| it.0.clone());
        assert_eq!(found, expected.collect::<Vec<_>>());
        self.tree.passed.get() - before
    }
}

impl TreeView for View<'_> {
    fn seqno(&self) -> SeqNo {
        self.seqno
    }

    fn open(&self, keys: &Range<Bytes>, order: Order) -> Result<Pairs<'_>, StoreError> {
        let passed = &self.tree.passed;
        let entries = order.arrange(self.entries.range(keys.clone()));
        Ok(Box::new(entries.filter_map(move |(key, is_live)| {
            passed.set(passed.get() + 1);
            is_live.then(|| Ok((Slice::new(key), Slice::new(b"value"))))
        })))
    }

    fn newest(&self, register: impl FnOnce()) -> Self {
        register();
        let view = self.tree.view();
        if let Some(number) = self.tree.racing.take() {
            self.tree.write(number, true);
        }
        view
    }

    fn now(&self) -> Instant {
        self.tree.began + GAP_TIME_MIN / COSTLY * self.tree.passed.get()
    }
}

#[test]
fn the_head_of_a_queue_costs_the_same_after_any_number_of_deletions() {
    for (order, backlog) in ORDERS
        .into_iter()
        .flat_map(|it| [(it, 0), (it, 1), (it, 5)])
    {
        let tree = Tree::new();
        let place = |number: u16| match order.is_descending() {
            true => KEYS - 1 - number,
            false => number,
        };
        (0..backlog).for_each(|it| tree.write(place(it), true));
        for number in 0..200 {
            tree.write(place(number + backlog), true);
            for _ in 0..2 {
                assert!(tree.view().check(0..KEYS, order, 1) <= 3 * COSTLY);
                tree.write(place(number), false);
            }
        }
    }
}

#[test]
fn scans_of_old_and_new_snapshots_equal_unskipped_scans_while_writes_race_with_them() {
    for seed in 0..20 {
        let (tree, mut random) = (Tree::new(), StdRng::seed_from_u64(seed));
        let mut old = tree.view();
        for _ in 0..500 {
            tree.write(random.random_range(0..40), random.random_bool(0.15));
            if random.random_bool(0.1) {
                tree.racing.set(Some(random.random_range(0..40)));
            }
            if random.random_bool(0.05) {
                old = tree.view();
            }
            let keys = random.random_range(0..20)..random.random_range(20..41);
            let order = ORDERS[usize::from(random.random_bool(0.5))];
            tree.view().check(keys.clone(), order, usize::MAX);
            old.check(keys, order, usize::MAX);
        }
    }
}

#[test]
fn the_store_skips_a_gap_except_for_older_snapshots_and_later_puts() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let keys_of = |view: &dyn RawView| {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: Bytes| {
            keys.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        };
        let (from, to) = (key(0), key(KEYS));
        view.scan(
            Family::Data,
            &from,
            Some(&to[..]),
            Order::Ascending,
            &mut visit,
        )
        .unwrap();
        keys
    };
    let write = |number: u16| put(Family::Data, key(number), "value");
    apply(&store, &[write(1), write(9)]);
    let old = store.snapshot().unwrap();
    let deletion = Write {
        value: None,
        ..write(1)
    };
    apply(&store, &[deletion]);
    // The gap covers a record, so that the scan shows whether it skips the gap.
    let value = Gap {
        since: store.db.snapshots.newest().seqno,
        splits: 0,
    };
    let keys = key(0)..key(KEYS);
    lock(&store.db.gaps.0)
        .gaps
        .insert(Span { keys, value }, GAPS_BYTES_MAX, |_, _| {});
    assert!(keys_of(&store).is_empty());
    apply(&store, &[write(5)]);
    assert_eq!(keys_of(&store), [key(5)]);
    assert_eq!(keys_of(&*old), [key(1), key(9)]);
}
