//! Chooses the operations of a run.

use std::ops::Bound;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::request::Level;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

use super::call::REGIONS_APART_US;
use super::clearing::Clearing;
use super::clients::{CLIENTS, Clients, Operation, Planned};
use super::history::{Change, History, Listing};
use super::names::{Kind, Name, Names};
use super::paging::Paging;
use super::query::{Part, Query};
use super::update::{Condition, Update};

/// The items of distinct counts. Their hashes select different buckets, so the estimate for any of their subsets is exact.
pub(super) const ITEMS: [&[u8]; 8] = [
    b"",
    b"\x00",
    b"\x00\x00",
    b"\x00\x01",
    b"\x00\xff",
    b"\x01",
    b"\xff",
    b"\xff\x00",
];

/// This many rows get half of the operations, so that their writes extend each other's lives.
const HOT_ROWS: usize = 5;
/// The numbers of ranges and of single rows that an audit reads, in addition to all shards.
const AUDITED_RANGES: usize = 8;
const AUDITED_ROWS: usize = 10;

/// Whether a row accepts touches, and puts that share a log entry.
fn is_plain_register(name: &Name) -> bool {
    name.value_type != ValueType::Bundle && matches!(name.kind, Kind::Register)
}

pub(super) struct Workload<'a> {
    names: &'a Names,
    hot_rows: Vec<usize>,
    /// The number of values written so far.
    values: u64,
    random: Random,
}

impl<'a> Workload<'a> {
    pub(super) fn new(names: &'a Names, seed: u64) -> Workload<'a> {
        let mut workload = Workload {
            names,
            hot_rows: Vec::new(),
            values: 0,
            random: Random::new(seed ^ 0x10ad),
        };
        workload.hot_rows = (0..HOT_ROWS).map(|_| workload.any_row()).collect();
        workload
    }

    /// Lets several idle clients start a few operations at the same moment, mostly on the same row.
    pub(super) fn burst(&mut self, clients: &mut Clients<'_>, now_us: u64) {
        let hot_row = self.random.pick(&self.hot_rows).copied();
        let hot_row = hot_row.filter(|_| self.random.chance(500));
        let shared_row = hot_row.unwrap_or_else(|| self.any_row());
        for client in 0..CLIENTS {
            if !clients.is_idle(client) || self.random.chance(350) {
                continue;
            }
            let row = match self.random.chance(750) {
                true => shared_row,
                false => self.any_row(),
            };
            let count = if self.random.chance(300) { 3 } else { 1 };
            for _ in 0..count {
                let planned = self.plan(row, &clients.history, now_us);
                clients.submit(client, planned);
            }
        }
    }

    /// Lets the clients list every shard, the sets and maps of the hot rows and some ranges in both directions, and read some rows. Each operation uses a random node.
    pub(super) fn audit(&mut self, clients: &mut Clients<'_>) {
        let names = self.names;
        let mut shards: Vec<_> = names.all.iter().collect();
        shards.dedup_by_key(|it| (it.value_type, it.shard));
        let shards = shards.into_iter();
        let mut queries: Vec<Query> = shards.map(|it| Query::whole(it, Part::Partition)).collect();
        for _ in 0..AUDITED_RANGES {
            let row = self.any_row();
            queries.push(self.query(row, 0));
        }
        for row in &self.hot_rows {
            let name = &names.all[*row];
            let inner = Part::all_of(name).iter().filter(|it| **it > Part::Sort);
            queries.extend(inner.map(|part| Query::whole(name, *part)));
        }
        // A node lists the registers of a bundle by reading its row.
        queries.retain(|it| it.base.value_type != ValueType::Bundle);
        let mut operations = Vec::new();
        for query in queries {
            for order in [Order::Ascending, Order::Descending] {
                let level = self.level().min(Level::Session);
                operations.push((self.list(query.clone(), order), level));
            }
        }
        for _ in 0..AUDITED_ROWS {
            operations.push((Operation::Get(self.any_row()), self.level()));
        }
        for (number, (operation, level)) in operations.into_iter().enumerate() {
            let planned = Planned {
                operation,
                level,
                hops: true,
            };
            clients.submit(number % CLIENTS, planned);
        }
    }

    fn plan(&mut self, row: usize, history: &History<'_>, now_us: u64) -> Planned {
        let (value_type, drawn) = (self.names.all[row].value_type, self.level());
        let is_bundle = value_type == ValueType::Bundle;
        let is_deletable = !matches!(value_type, ValueType::Quota | ValueType::Distinct);
        let (operation, level) = match self.random.below(100) {
            0..15 => (Operation::Get(row), drawn),
            15..25 if !is_bundle => {
                let order = match self.random.chance(500) {
                    true => Order::Ascending,
                    false => Order::Descending,
                };
                let query = self.query(row, 0);
                (self.list(query, order), drawn)
            }
            25..29 if is_bundle => (self.clear(row), Level::Strong),
            25..29 if is_deletable => (self.clear(row), drawn),
            roll => {
                let update = match roll {
                    29..41 if is_plain_register(&self.names.all[row]) => Update {
                        changes: vec![(row, Change::Touch)],
                        ttl: None,
                        condition: None,
                        is_batch: false,
                    },
                    84..90 if is_plain_register(&self.names.all[row]) => self.batch(row),
                    _ => self.update(row, roll >= 90, history, now_us),
                };
                let is_weak = update.changes.len() > 1 || value_type == ValueType::Quota;
                let level = match (is_bundle || update.condition.is_some(), is_weak) {
                    (true, _) => Level::Strong,
                    (false, true) => drawn.min(Level::Session),
                    (false, false) => drawn,
                };
                (Operation::Write(update), level)
            }
        };
        Planned {
            operation,
            level,
            hops: self.random.chance(80),
        }
    }

    fn any_row(&mut self) -> usize {
        self.random.below(self.names.all.len() as u64) as usize
    }

    fn level(&mut self) -> Level {
        match self.random.below(5) {
            0 | 1 => Level::Eventual,
            2 | 3 => Level::Session,
            _ => Level::Strong,
        }
    }

    /// Draws a range around a row. `skipped` is the number of outer parts of the name over which the range must not extend.
    fn query(&mut self, row: usize, skipped: u64) -> Query {
        let names = self.names;
        let (name, parts) = (&names.all[row], Part::all_of(&names.all[row]));
        let part = parts[self.random.between(skipped, parts.len() as u64 - 1) as usize];
        match self.random.chance(250) {
            true => Query::whole(name, part),
            false => Query::draw(name, part, names, &mut self.random),
        }
    }

    fn page_limit(&mut self) -> usize {
        [1, 1, 2, 3, 100][self.random.below(5) as usize]
    }

    fn list(&mut self, query: Query, order: Order) -> Operation {
        let listing = Listing::new(query, order, self.page_limit());
        Operation::List(Box::new(Paging::new(listing, self.names)))
    }

    fn clear(&mut self, row: usize) -> Operation {
        let mut query = self.query(row, 1);
        query.upper = Bound::Unbounded;
        if query.base.value_type == ValueType::Bundle {
            query = Query::whole(&query.base, Part::Sort);
        }
        let pages_max = match self.random.chance(200) {
            true => self.random.between(1, 2) as usize,
            false => self.names.all.len() + 1,
        };
        let listing = Listing::new(query, Order::Ascending, self.page_limit());
        Operation::Clear(Box::new(Clearing::new(listing, pages_max)))
    }

    /// Draws a write to a row. An atomic write also changes some other rows of the partition key.
    fn update(
        &mut self,
        row: usize,
        is_atomic: bool,
        history: &History<'_>,
        now_us: u64,
    ) -> Update {
        let names = self.names;
        let name = &names.all[row];
        let mut update = Update {
            changes: vec![(row, self.change(name.kind))],
            ttl: None,
            condition: None,
            is_batch: false,
        };
        if is_atomic {
            let partition = Query::whole(name, Part::Sort);
            for (index, other) in names.all.iter().enumerate() {
                if index != row && partition.contains(other) && self.random.chance(400) {
                    update.changes.push((index, self.change(other.kind)));
                }
            }
        } else if let Some((read, completed_us)) = history.siblings_read.get(&row)
            // The model assumes that nothing travels between regions faster than a message, so a context must not either.
            && completed_us + REGIONS_APART_US <= now_us
            && self.random.chance(500)
        {
            let value = self.random.chance(750).then(|| self.unique_value());
            update.changes = vec![(row, Change::Replace(read.clone(), value))];
        } else {
            update.condition = self.condition(row, history);
        }
        update
    }

    /// Draws puts to a row and to some other rows of its shard, whatever their partition keys.
    fn batch(&mut self, row: usize) -> Update {
        let (names, mut changes) = (self.names, Vec::new());
        for (index, other) in names.all.iter().enumerate() {
            let is_candidate =
                is_plain_register(other) && names.rows[index].shard() == names.rows[row].shard();
            if index == row || (is_candidate && self.random.chance(250)) {
                changes.push((index, Change::Put(self.unique_value())));
            }
        }
        changes.sort_by_key(|it| &names.rows[it.0]);
        Update {
            is_batch: changes.len() > 1,
            changes,
            ttl: None,
            condition: None,
        }
    }

    /// Draws a condition for some puts and deletes. A value or a version is the latest that any client has seen.
    fn condition(&mut self, row: usize, history: &History<'_>) -> Option<Condition> {
        let permille = match self.names.all[row].kind {
            Kind::Register => 300,
            Kind::Siblings => 100,
            Kind::Counter | Kind::Flag | Kind::Element | Kind::Quota | Kind::Distinct => 0,
        };
        if !self.random.chance(permille) {
            return None;
        }
        let seen = history.values_seen.get(&row).cloned();
        Some(match (seen, self.random.below(3)) {
            (Some((value, _)), 0) => Condition::Value(value),
            (Some((value, etag)), 1) => Condition::Version { value, etag },
            _ => Condition::Absent,
        })
    }

    fn change(&mut self, kind: Kind) -> Change {
        let (roll, amount) = (self.random.below(100), self.random.between(1, 60) as i64);
        match (kind, roll) {
            (Kind::Quota, 0..55) => Change::Increment(amount),
            (Kind::Quota, _) => Change::Increment(-amount),
            (Kind::Distinct, _) => {
                let item = ITEMS[roll as usize % ITEMS.len()];
                Change::AddItem(Bytes::from_static(item))
            }
            (_, 0..18) | (Kind::Element | Kind::Flag, 18..33) => Change::Delete,
            (Kind::Element | Kind::Flag, _) => Change::Add,
            (Kind::Counter, 18..25) => Change::Increment(0),
            (Kind::Counter, 25..45) => Change::Increment(-amount),
            (Kind::Counter, _) => Change::Increment(amount),
            (Kind::Register, 18..25) => Change::Put(Bytes::new()),
            (Kind::Register | Kind::Siblings, _) => Change::Put(self.unique_value()),
        }
    }

    fn unique_value(&mut self) -> Bytes {
        self.values += 1;
        format!("v{}", self.values).into()
    }
}
