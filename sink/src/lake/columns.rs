//! Defines the table's columns, and encodes changes as a Parquet file.

use std::sync::Arc;

use anyhow::Context as _;
use hansa_client::{Bytes, Change, Value};
use parquet::basic::Compression;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;
use serde_json::{Value as Json, json};

use crate::event::{field, id};
use crate::follow::milliseconds;

/// One row of the table: a change, or one of its values where it has several.
struct Row<'a> {
    position: i64,
    change: &'a Change,
    element: Option<&'a Bytes>,
    value: Option<&'a Bytes>,
}

/// A column's type, and what it holds of a row.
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
    ("position", Cell::Long(|it| Some(it.position))),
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
        Cell::Time(|it| Some(milliseconds(it.change.expires_at?).saturating_mul(1000))),
    ),
    ("region", Cell::Text(|it| Some(it.change.region.clone()))),
    ("etag", Cell::Text(|it| Some(it.change.etag.to_string()))),
    ("current", Cell::Flag(|it| Some(it.change.current))),
];

impl Cell {
    /// Its type in Delta's schema; in Parquet's, with the annotation.
    fn types(&self) -> (&'static str, &'static str, &'static str) {
        match self {
            Cell::Text(_) => ("string", "binary", "(STRING)"),
            Cell::Binary(_) => ("binary", "binary", ""),
            Cell::Long(_) => ("long", "int64", ""),
            Cell::Time(_) => ("timestamp", "int64", "(TIMESTAMP(MICROS,true))"),
            Cell::Flag(_) => ("boolean", "boolean", ""),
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

/// About how much memory a change takes.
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

/// The day in UTC on which a change was written: the table's partition.
pub(super) fn day(change: &Change) -> String {
    let time = humantime::format_rfc3339_seconds(change.written_at).to_string();
    time.chars().take_while(|&it| it != 'T').collect()
}

/// The table's schema: the columns of the files, and the partition.
pub(super) fn delta_schema() -> Json {
    let columns = COLUMNS
        .iter()
        .map(|(name, cell)| (*name, cell.types().0))
        .chain([("day", "date")]);
    let fields: Vec<Json> = columns
        .map(|(name, kind)| json!({"name": name, "type": kind, "nullable": true, "metadata": {}}))
        .collect();
    json!({"type": "struct", "fields": fields})
}

/// A file of these changes, each with its position.
pub(super) fn parquet(changes: &[(i64, Change)]) -> anyhow::Result<Vec<u8>> {
    let declare = |(name, cell): &(&str, Cell)| {
        let (_, physical, annotation) = cell.types();
        format!("optional {physical} {name} {annotation};")
    };
    let schema = parse_message_type(&format!(
        "message change {{ {} }}",
        COLUMNS.iter().map(declare).collect::<String>()
    ))?;
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .build();
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties))?;
    let rows: Vec<Row> = changes
        .iter()
        .flat_map(|(position, change)| rows(*position, change))
        .collect();
    let mut group = file.next_row_group()?;
    for (name, cell) in COLUMNS {
        let column = group
            .next_column()?
            .with_context(|| format!("internal error: the Parquet schema has no column {name}"))?;
        let rows = rows.iter();
        match cell {
            Cell::Text(of) => {
                write::<ByteArrayType>(column, rows.map(|it| Some(of(it)?.into_bytes().into())))
            }
            Cell::Binary(of) => {
                write::<ByteArrayType>(column, rows.map(|it| of(it).map(ByteArray::from)))
            }
            Cell::Long(of) | Cell::Time(of) => write::<Int64Type>(column, rows.map(of)),
            Cell::Flag(of) => write::<BoolType>(column, rows.map(of)),
        }?;
    }
    group.close()?;
    Ok(file.into_inner()?)
}

fn write<T: DataType>(
    mut column: SerializedColumnWriter<'_>,
    cells: impl Iterator<Item = Option<T::T>>,
) -> parquet::errors::Result<()> {
    let (mut values, mut are_there) = (Vec::new(), Vec::new());
    for cell in cells {
        are_there.push(i16::from(cell.is_some()));
        values.extend(cell);
    }
    column
        .typed::<T>()
        .write_batch(&values, Some(&are_there), None)?;
    column.close()
}
