//! Defines the table's columns, and converts changes to rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use delta_kernel::arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use delta_kernel::schema::{DataType, StructField, StructType};
use hansa_client::{Bytes, Change, Value};

use crate::clock::milliseconds;
use crate::event::{field, id};

/// The column that numbers the changes.
pub(super) const POSITION: &str = "position";

/// The partition column: the day in UTC on which a change was written.
pub(super) const DAY: &str = "day";

/// The only optional column, because the tables of version 0.2.0 lack it.
pub(super) const TRANSACTION_ID: &str = "transaction_id";

pub(super) const DAY_MS: i64 = 24 * 3600 * 1000;

/// The last millisecond of the year 9999. Statistics and most readers cannot represent later times.
const TIME_MS_MAX: i64 = 253_402_300_799_999;

/// The rows for one partition.
pub(super) struct Day {
    /// Days since 1970.
    pub(super) date: i32,
    pub(super) rows: RecordBatch,
}

/// One row of the table. A change with several values has one row for each value.
struct Row<'a> {
    position: i64,
    change: &'a Change,
    element: Option<&'a Bytes>,
    value: Option<&'a Bytes>,
}

/// A column's type, and the function that extracts its value from a row.
enum Cell {
    Text(fn(&Row) -> Option<String>),
    Binary(fn(&Row) -> Option<Bytes>),
    Long(fn(&Row) -> Option<i64>),
    /// In microseconds.
    Time(fn(&Row) -> Option<i64>),
    Flag(fn(&Row) -> Option<bool>),
}

const COLUMNS: &[(&str, Cell)] = &[
    ("id", Cell::Text(|it| Some(id(it.change).to_string()))),
    (POSITION, Cell::Long(|it| Some(it.position))),
    (
        "kind",
        Cell::Text(|it| Some(it.change.kind.name().to_owned())),
    ),
    (
        "key",
        Cell::Binary(|it| Some(it.change.key.partition.clone())),
    ),
    ("sort", Cell::Binary(|it| Some(it.change.key.sort.clone()))),
    ("field", Cell::Binary(|it| field(it.change))),
    ("element", Cell::Binary(|it| it.element.cloned())),
    ("value", Cell::Binary(|it| it.value.cloned())),
    (
        "total",
        Cell::Long(|it| match it.change.value {
            Some(Value::Total(total)) => Some(total),
            _ => None,
        }),
    ),
    (
        "time",
        Cell::Time(|it| Some(milliseconds(it.change.written_at) * 1000)),
    ),
    (
        "expires",
        Cell::Time(|it| Some(milliseconds(it.change.expires_at?).min(TIME_MS_MAX) * 1000)),
    ),
    ("region", Cell::Text(|it| Some(it.change.region.clone()))),
    ("etag", Cell::Text(|it| Some(it.change.etag.to_string()))),
    ("current", Cell::Flag(|it| Some(it.change.current))),
    (
        TRANSACTION_ID,
        Cell::Text(|it| it.change.transaction_id.clone()),
    ),
];

impl Cell {
    fn data_type(&self) -> DataType {
        match self {
            Cell::Text(_) => DataType::STRING,
            Cell::Binary(_) => DataType::BINARY,
            Cell::Long(_) => DataType::LONG,
            Cell::Time(_) => DataType::TIMESTAMP,
            Cell::Flag(_) => DataType::BOOLEAN,
        }
    }

    fn array(&self, rows: &[Row]) -> ArrayRef {
        let rows = rows.iter();
        match self {
            Cell::Text(of) => Arc::new(rows.map(of).collect::<StringArray>()),
            Cell::Binary(of) => Arc::new(rows.map(of).collect::<BinaryArray>()),
            Cell::Long(of) => Arc::new(rows.map(of).collect::<Int64Array>()),
            Cell::Time(of) => {
                let times: TimestampMicrosecondArray = rows.map(of).collect();
                Arc::new(times.with_timezone("UTC"))
            }
            Cell::Flag(of) => Arc::new(rows.map(of).collect::<BooleanArray>()),
        }
    }
}

fn rows(position: i64, change: &Change) -> Vec<Row<'_>> {
    let row = |element, value| Row {
        position,
        change,
        element,
        value,
    };
    let element = change.element.as_ref();
    match &change.value {
        _ if !change.registers.is_empty() => change
            .registers
            .iter()
            .map(|(sort, value)| row(Some(sort), Some(value)))
            .collect(),
        Some(Value::Siblings(values)) if !values.is_empty() => {
            values.iter().map(|it| row(element, Some(it))).collect()
        }
        Some(Value::Bytes(value)) => vec![row(element, Some(value))],
        _ => vec![row(element, None)],
    }
}

/// Estimates the memory that a change uses.
pub(super) fn bytes(change: &Change) -> usize {
    let held = rows(0, change)
        .into_iter()
        .flat_map(|it| [it.element, it.value])
        .flatten();
    size_of::<Change>()
        + change.key.partition.len()
        + change.key.sort.len()
        + held.map(Bytes::len).sum::<usize>()
}

/// The table's schema: the columns of the files, and the partition column.
pub(super) fn schema() -> anyhow::Result<StructType> {
    let columns = COLUMNS
        .iter()
        .map(|(name, cell)| (*name, cell.data_type()))
        .chain([(DAY, DataType::DATE)]);
    let fields = columns.map(|(name, data_type)| StructField::nullable(name, data_type));
    Ok(StructType::try_new(fields)?)
}

/// Numbers the changes from `first_position`, and groups their rows by partition.
pub(super) fn days(first_position: i64, changes: &[Change]) -> anyhow::Result<Vec<Day>> {
    let mut by_date = BTreeMap::<i32, Vec<Row>>::new();
    for (position, change) in (first_position..).zip(changes) {
        let date = (milliseconds(change.written_at) / DAY_MS) as i32;
        by_date
            .entry(date)
            .or_default()
            .extend(rows(position, change));
    }
    let mut days = Vec::new();
    for (date, rows) in by_date {
        let arrays = COLUMNS
            .iter()
            .map(|(name, cell)| (*name, cell.array(&rows)));
        let rows = RecordBatch::try_from_iter(arrays)?;
        days.push(Day { date, rows });
    }
    Ok(days)
}
