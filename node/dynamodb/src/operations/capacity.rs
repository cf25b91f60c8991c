//! The optional reports of a response: the capacity units that DynamoDB would charge, and item collection metrics.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::constraints::Constraints;
use crate::error::Result;
use crate::item::{Item, size_of};
use crate::table::{Index, Table, decode};
use crate::write::Images;

const READ_UNIT_BYTES: usize = 4096;
const WRITE_UNIT_BYTES: usize = 1024;

/// The units of a table, under `None`, and those of each index, under whether it is local and its name.
type Units = BTreeMap<Option<(bool, String)>, f64>;

#[derive(Default)]
pub(super) struct Consumed {
    pub(super) is_wanted: bool,
    has_details: bool,
    /// In a transaction, the member that repeats the units as reads or as writes. Items then cost twice as much.
    pub(super) transactional: Option<&'static str>,
    tables: BTreeMap<String, Units>,
}

fn units(bytes: usize, unit: usize) -> f64 {
    bytes.div_ceil(unit).max(1) as f64
}

impl Consumed {
    /// Reads the parameter `ReturnConsumedCapacity`.
    pub(super) fn new(check: &mut Constraints, mode: &Option<String>) -> Consumed {
        check.one_of(
            "returnConsumedCapacity",
            mode,
            &["INDEXES", "TOTAL", "NONE"],
        );
        let mode = mode.as_deref().unwrap_or("NONE");
        Consumed {
            is_wanted: mode != "NONE",
            has_details: mode == "INDEXES",
            ..Consumed::default()
        }
    }

    fn add(&mut self, table: &Table, index: Option<&Index>, units: f64) {
        if self.is_wanted {
            let factor = if self.transactional.is_some() && index.is_none() {
                2.0
            } else {
                1.0
            };
            let of_table = self
                .tables
                .entry(table.name.clone())
                .or_insert_with(|| [(None, 0.0)].into());
            *of_table
                .entry(index.map(|it| (it.is_local, it.name.clone())))
                .or_default() += factor * units;
        }
    }

    pub(super) fn read(
        &mut self,
        table: &Table,
        index: Option<&Index>,
        bytes: usize,
        is_consistent: bool,
    ) {
        self.add(
            table,
            index,
            units(bytes, READ_UNIT_BYTES) * if is_consistent { 1.0 } else { 0.5 },
        );
    }

    pub(super) fn write(&mut self, table: &Table, images: &Images) -> Result<()> {
        if !self.is_wanted {
            return Ok(());
        }
        let [old, new] = [&images.old, &images.new].map(|it| it.as_deref().map(decode).transpose());
        let (old, new) = (&old?.unwrap_or_default(), &new?.unwrap_or_default());
        self.add(
            table,
            None,
            units(size_of(old).max(size_of(new)), WRITE_UNIT_BYTES),
        );
        for index in table
            .live_indexes()
            .filter(|it| table.index_entry(it, old) != table.index_entry(it, new))
        {
            let [removed, added] =
                [old, new].map(|it| table.index_entry_size(index, it).div_ceil(WRITE_UNIT_BYTES));
            let is_in_place = index.keys.key_of(old) == index.keys.key_of(new);
            self.add(
                table,
                Some(index),
                if is_in_place {
                    removed.max(added)
                } else {
                    removed + added
                } as f64,
            );
        }
        Ok(())
    }

    /// The member `ConsumedCapacity` of an operation on several tables.
    pub(super) fn by_table(&self) -> Option<Vec<Json>> {
        let amount = |units: f64| {
            Json::from_iter(
                ["CapacityUnits"]
                    .into_iter()
                    .chain(self.transactional)
                    .map(|it| (it, units)),
            )
        };
        let report = |(name, all): (&String, &Units)| {
            let mut report = amount(all.values().sum());
            report["TableName"] = json!(name);
            for (index, units) in all.iter().filter(|_| self.has_details) {
                match index {
                    None => report["Table"] = amount(*units),
                    Some((true, name)) => report["LocalSecondaryIndexes"][name] = amount(*units),
                    Some((false, name)) => report["GlobalSecondaryIndexes"][name] = amount(*units),
                }
            }
            report
        };
        self.is_wanted
            .then(|| self.tables.iter().map(report).collect())
    }

    pub(super) fn single(&self) -> Option<Json> {
        self.by_table()?.pop()
    }
}

/// Reads the parameter `ReturnItemCollectionMetrics`.
pub(super) fn wants_collections(check: &mut Constraints, mode: &Option<String>) -> bool {
    check.one_of("returnItemCollectionMetrics", mode, &["SIZE", "NONE"]);
    mode.as_deref() == Some("SIZE")
}

/// The item collection of a write, if the table has a local index. Applications compare the size with DynamoDB's limit of 10 GB. Hansa has no
/// such limit and does not measure the size, so it reports the lowest range.
pub(super) fn collection(table: &Table, key: &Item) -> Option<Json> {
    let name = &table
        .keys
        .partition
        .first()
        .filter(|_| table.indexes.iter().any(|it| it.is_local))?
        .name;
    Some(json!({"ItemCollectionKey": {name: key.get(name)}, "SizeEstimateRangeGB": [0.0, 1.0]}))
}

pub(super) fn collections<'a>(
    keys: impl Iterator<Item = (&'a Table, &'a Item)>,
) -> BTreeMap<&'a str, Vec<Json>> {
    let mut by_table = BTreeMap::<_, Vec<_>>::new();
    for (table, collection) in
        keys.filter_map(|(table, key)| Some((table.name.as_str(), collection(table, key)?)))
    {
        let known = by_table.entry(table).or_default();
        if !known.contains(&collection) {
            known.push(collection);
        }
    }
    by_table
}
