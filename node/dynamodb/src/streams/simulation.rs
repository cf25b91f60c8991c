//! Runs `append.rs` in virtual time against a model of the database, with seeded faults.
//!
//! Several appenders of each region run at once. They get the records late, twice, out of order or only through a successor. Their reads
//! lag, and their transactions fail before or after they commit. In a regional table, three regions write the same items, a record and
//! its item reach a region separately, and one region is cut off for a while.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::transaction::Observed;
use hansa_node::endpoint::Access;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::append::{Evaluate, RECHECK_FOR_MS, Store, append};
use super::order::{Found, Mutant};
use super::rows::{
    Entry, Header, ItemId, Link, Name, Page, RecordId, RegionalWrite, Shard, Stamp, StreamId, Tail,
    decode_row,
};
use crate::error::{Error, Result};

const SEEDS: u64 = 8;
const ITEMS: u64 = 12;
const APPENDERS: usize = 2;
const STREAM: StreamId = StreamId(1);
const START_MS: u64 = 1_800_000_000_000;

/// The times from the start at which the cut begins and ends, the writes end, and all faults end.
const CUT_MS: [u64; 2] = [2000, 7000];
const WRITES_UNTIL_MS: u64 = 6000;
const FAULTS_UNTIL_MS: u64 = 12_000;

/// The longest lag of a replica behind its region's quorum.
const LAG_MS: u64 = 300;

struct Written {
    record: Found,
    stamp: Stamp,
    /// The item's value after the write, which is 0 after a delete.
    value: u64,
    /// For each region, the times at which the record and the item arrive.
    arrivals: Vec<[u64; 2]>,
    /// Whether the record was logged only in a region that is gone, so that only a quorum can read it.
    is_stranded: bool,
}

struct World {
    random: RefCell<StdRng>,
    mutant: Option<Mutant>,
    regions: usize,
    began: Instant,
    /// Whether the tombstones of the deleted items have been collected, which skips ten minutes.
    is_collected: Cell<bool>,
    writes: RefCell<Vec<Written>>,
    /// The versions of each row, with the times of their commits.
    rows: RefCell<BTreeMap<Name, Vec<(u64, Bytes)>>>,
}

impl World {
    fn now_ms(&self) -> u64 {
        START_MS
            + self.began.elapsed().as_millis() as u64
            + 600_000 * u64::from(self.is_collected.get())
    }

    fn below(&self, limit: u64) -> u64 {
        self.random.borrow_mut().random_range(0..limit)
    }

    /// True once in this many calls, until the faults end.
    fn fault(&self, one_in: u64) -> bool {
        self.now_ms() < START_MS + FAULTS_UNTIL_MS && self.below(one_in) == 0
    }

    /// The time whose state a read sees.
    fn lagging_ms(&self) -> u64 {
        self.now_ms() - self.below(LAG_MS) * u64::from(self.fault(2))
    }

    async fn travel(&self) -> Result<()> {
        sleep(Duration::from_millis(self.below(if self.fault(10) {
            200
        } else {
            10
        })))
        .await;
        match self.fault(30) {
            true => Err(Error::timed_out()),
            false => Ok(()),
        }
    }

    fn shard(&self, region: usize) -> Shard {
        Shard {
            region: (self.regions > 1).then_some(region as u8),
            slice: 0,
        }
    }

    /// The winning version of an item that a region has at this time, and its value.
    fn item(&self, region: usize, item: ItemId, at_ms: u64) -> (Stamp, u64) {
        let writes = self.writes.borrow();
        let arrived = writes
            .iter()
            .filter(|it| it.record.header.item == item && it.arrivals[region][1] <= at_ms);
        arrived
            .map(|it| (it.stamp, it.value))
            .max()
            .filter(|it| it.1 > 0 || !self.is_collected.get())
            .unwrap_or_default()
    }

    fn value(&self, row: &Name, at_ms: u64) -> Option<Bytes> {
        let rows = self.rows.borrow();
        let version = rows.get(row)?.iter().rfind(|it| it.0 <= at_ms);
        version.map(|it| it.1.clone())
    }

    fn write(&self, region: usize, item: ItemId) {
        let (now_ms, number) = (self.now_ms(), self.writes.borrow().len() as u64 + 1);
        let ((old_stamp, old), is_regional) = (self.item(region, item, now_ms), self.regions > 1);
        let link = |it: &Written| Link {
            id: it.record.id,
            time: it.record.header.time,
        };
        let mut writes = self.writes.borrow_mut();
        let has_head = |it: &&Written| {
            it.record.header.item == item && (!is_regional || it.arrivals[region][1] <= now_ms)
        };
        let previous = writes
            .iter()
            .filter(has_head)
            .map(link)
            .max_by_key(|it| it.time);
        let time = (Hlc::from_ms(now_ms).0 + number).max(previous.map_or(0, |it| it.time + 1));
        let value = if is_regional { self.below(4) } else { number };
        let arrival = |to: usize| {
            let is_cut =
                (to == 0) != (region == 0) && (CUT_MS[0]..CUT_MS[1]).contains(&(now_ms - START_MS));
            let sent_ms = if is_cut { START_MS + CUT_MS[1] } else { now_ms };
            let record_ms = sent_ms + self.below(400) * u64::from(to != region);
            // A write that is far ahead of the row can take long to follow its record.
            let is_far_ahead = Hlc(time).ms()
                > Hlc(writes.iter().map(|it| it.stamp.time).max().unwrap_or(0)).ms() + 1;
            let item_ms = match self.below(4) {
                _ if to == region => record_ms,
                0 if is_far_ahead && now_ms > START_MS + WRITES_UNTIL_MS => {
                    record_ms + 2 * RECHECK_FOR_MS
                }
                1 => record_ms + self.below(RECHECK_FOR_MS / 4),
                _ => record_ms,
            };
            [record_ms, item_ms]
        };
        let regional = is_regional.then(|| RegionalWrite {
            keys: [item.0.to_string(), String::new()],
            old,
            new: value,
            is_silent: old == value,
        });
        let written = Written {
            record: Found {
                id: RecordId(u128::from(now_ms) << 64 | u128::from(number)),
                native_shard: 0,
                header: Header {
                    stream: STREAM,
                    item,
                    time,
                    previous,
                    regional,
                },
                transaction: Some(number),
                bytes: 1,
                visible_ms: now_ms + self.below(50),
                found_ms: 0,
                read: 0,
            },
            // The commit can take long enough to overtake a concurrent write.
            stamp: Stamp {
                time: Hlc(time).plus_ms(self.below(40)).0.max(old_stamp.time + 1),
                transaction: Some(number),
            },
            value,
            arrivals: (0..self.regions).map(arrival).collect(),
            is_stranded: !is_regional && now_ms < START_MS + WRITES_UNTIL_MS && self.below(10) == 0,
        };
        writes.push(written);
    }

    /// The entries of all pages of a region.
    fn entries(&self, region: usize) -> Vec<Entry> {
        let shard = self.shard(region);
        let tail: Option<Tail> =
            decode_row(self.value(&STREAM.tail(shard), u64::MAX).as_ref()).unwrap();
        let page = |number| {
            decode_row::<Page>(self.value(&STREAM.page(shard, number), u64::MAX).as_ref()).unwrap()
        };
        let pages = tail
            .into_iter()
            .flat_map(|it| it.first..it.next)
            .filter_map(page);
        pages.flat_map(|it| it.entries).collect()
    }

    fn check(&self, region: usize, item: ItemId) -> std::result::Result<(), String> {
        let writes = self.writes.borrow();
        let own: BTreeMap<RecordId, &Written> = writes
            .iter()
            .filter(|it| it.record.header.item == item)
            .map(|it| (it.record.id, it))
            .collect();
        let mut entries = self.entries(region);
        entries.retain(|it| own.contains_key(&it.id));
        if self.regions == 1 {
            let is_exact = entries.iter().map(|it| it.id).eq(own.keys().copied());
            return is_exact.then_some(()).ok_or(format!(
                "{item:?} does not have each record once and in order"
            ));
        }
        let mut mirror = None;
        for entry in entries {
            let write = own[&entry.id].record.header.regional.as_ref().unwrap();
            let old = entry.replaces.map_or(write.old, |it| own[&it].value);
            if mirror.replace(write.new).is_some_and(|it| it != old) || old == write.new {
                return Err(format!(
                    "a record of {item:?} does not start from its predecessor"
                ));
            }
        }
        match mirror.unwrap_or(0) == self.item(region, item, u64::MAX).1 {
            true => Ok(()),
            false => Err(format!(
                "the stream of region {region} does not end with {item:?}"
            )),
        }
    }
}

struct Node {
    world: Rc<World>,
    region: usize,
    /// Whether the node still has records to offer.
    is_busy: Cell<bool>,
}

impl Store for Node {
    fn now_ms(&self) -> u64 {
        self.world.now_ms()
    }

    async fn value(&self, row: Name) -> Result<Option<Bytes>> {
        self.world.travel().await?;
        Ok(self.world.value(&row, self.world.lagging_ms()))
    }

    async fn record(&self, _: u16, id: RecordId, is_strong: bool) -> Result<Option<Found>> {
        self.world.travel().await?;
        let (writes, at_ms) = (self.world.writes.borrow(), self.world.lagging_ms());
        let is_here = |it: &Written| !it.is_stranded && it.arrivals[self.region][0] <= at_ms;
        let found = writes
            .iter()
            .find(|it| it.record.id == id && (is_strong || is_here(it)));
        Ok(found.map(|it| it.record.clone()))
    }

    async fn stamp(&self, write: &RegionalWrite) -> Result<Stamp> {
        self.world.travel().await?;
        let item = ItemId(write.keys[0].parse().unwrap());
        Ok(self
            .world
            .item(self.region, item, self.world.lagging_ms())
            .0)
    }

    async fn transact(
        &self,
        rows: Vec<(Name, Access)>,
        evaluate: Evaluate,
    ) -> Result<Vec<Observed>> {
        let world = &self.world;
        world.travel().await?;
        let observe = |(row, access): &(Name, Access)| Observed {
            value: world
                .value(row, u64::MAX)
                .filter(|_| *access != Access::Replace),
            ..Observed::default()
        };
        let values: Vec<Observed> = rows.iter().map(observe).collect();
        for ((row, _), write) in rows.into_iter().zip(evaluate(&values)) {
            let version = write.and_then(|it| it.value).map(|it| (world.now_ms(), it));
            world
                .rows
                .borrow_mut()
                .entry(row)
                .or_default()
                .extend(version);
        }
        world.travel().await?;
        Ok(values)
    }

    fn mutant(&self) -> Option<Mutant> {
        self.world.mutant
    }
}

impl Node {
    async fn follow(self: Rc<Node>) {
        let (world, mut waiting, mut offered) = (&self.world, Vec::new(), BTreeSet::new());
        loop {
            let now_ms = world.now_ms();
            for write in world.writes.borrow().iter() {
                let is_here = !write.is_stranded && write.arrivals[self.region][0] <= now_ms;
                if is_here
                    && !world.fault(4)
                    && (offered.insert(write.record.id) || world.fault(100))
                {
                    waiting.push(Found {
                        found_ms: now_ms,
                        ..write.record.clone()
                    });
                }
            }
            waiting = append(
                &*self,
                world.shard(self.region),
                waiting,
                1 + world.below(3) as usize,
            )
            .await
            .records;
            self.is_busy.set(!waiting.is_empty());
            sleep(Duration::from_millis(50 + world.below(100))).await;
        }
    }
}

/// Returns the number of entries in the pages of all regions.
fn simulate(
    seed: u64,
    regions: usize,
    mutant: Option<Mutant>,
) -> std::result::Result<usize, String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let world = Rc::new(World {
            random: RefCell::new(StdRng::seed_from_u64(seed)),
            mutant,
            regions,
            began: Instant::now(),
            is_collected: Cell::new(false),
            writes: RefCell::default(),
            rows: RefCell::default(),
        });
        let nodes: Vec<Rc<Node>> = (0..regions * APPENDERS)
            .map(|it| {
                Rc::new(Node {
                    world: Rc::clone(&world),
                    region: it % regions,
                    is_busy: Cell::new(false),
                })
            })
            .collect();
        nodes
            .iter()
            .for_each(|it| drop(spawn_local(Rc::clone(it).follow())));
        while world.now_ms() < START_MS + WRITES_UNTIL_MS {
            // The items stop changing one after another, so that their last writes meet different faults.
            let first = (world.now_ms() - START_MS) * ITEMS / WRITES_UNTIL_MS;
            let item = ItemId((first + world.below(2)).min(ITEMS - 1).into());
            world.write(world.below(regions as u64) as usize, item);
            sleep(Duration::from_millis(1 + world.below(3) * world.below(80))).await;
        }
        // A last write gives each stranded record a successor. In a regional table, a few items get a write after a quiet time.
        for item in (0..ITEMS).filter(|it| regions == 1 || it % 4 == 0) {
            sleep(Duration::from_millis(100)).await;
            world.write(regions - 1, ItemId(item.into()));
        }
        sleep(Duration::from_millis(FAULTS_UNTIL_MS)).await;
        // A search offers all records again.
        world.is_collected.set(true);
        for node in &nodes {
            let all = world
                .writes
                .borrow()
                .iter()
                .map(|it| it.record.clone())
                .collect();
            append(&**node, world.shard(node.region), all, 1).await;
        }
        if nodes.iter().any(|it| it.is_busy.get()) {
            return Err("an appender has not finished".to_owned());
        }
        for region in 0..regions {
            (0..ITEMS).try_for_each(|it| world.check(region, ItemId(it.into())))?;
        }
        Ok((0..regions).map(|it| world.entries(it).len()).sum())
    })
}

#[test]
fn pages_have_each_strong_write_once_and_end_with_the_regional_winners() {
    let seeds = std::env::var("HANSA_STREAM_SEEDS").map_or(SEEDS, |it| it.parse().unwrap());
    for (seed, regions) in (0..seeds).flat_map(|it| [(it, 1), (it, 3)]) {
        let entries = simulate(seed, regions, None);
        assert!(
            entries.as_ref().is_ok_and(|it| *it > 50),
            "seed {seed}, {regions} regions: {entries:?}"
        );
    }
}

#[test]
fn every_mutant_violates_an_invariant() {
    for (mutant, regions) in [
        (Mutant::PositionIgnored, 1),
        (Mutant::PredecessorNotFetched, 1),
        (Mutant::AbsenceNotConfirmed, 1),
        (Mutant::TailNotChecked, 1),
        (Mutant::LoserFollowsWinner, 3),
        (Mutant::WinnerNeedsLaterTime, 3),
        (Mutant::OldRowTrusted, 3),
        (Mutant::AheadOfRowAppended, 3),
        (Mutant::NotRechecked, 3),
        (Mutant::SilentWriteDropped, 3),
        (Mutant::CollectedRowUnsettles, 3),
    ] {
        let is_detected = |seed| simulate(seed, regions, Some(mutant)).is_err();
        assert!((0..300).any(is_detected), "{mutant:?}");
    }
}
