//! Continues a table after its keyspace was restored, without removing any of the table's rows.
//!
//! 1. The sink appends a *marker*, which is a row of kind `restore`. The mark records its position.
//! 2. It appends the keyspace's existing rows, as it does for a new table.
//! 3. It appends a delete for each row whose newest value precedes the marker, and removes the position from the mark.
//!
//! Step 3 derives its work from the table, so any sink can continue after another was killed.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use delta_kernel::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryArray, BooleanArray, Int64Array, RecordBatch,
    StringArray, TimestampMicrosecondArray,
};
use delta_kernel::arrow::compute::cast;
use delta_kernel::arrow::datatypes::{DataType, Int64Type};
use delta_kernel::engine::arrow_data::EngineDataArrowExt as _;
use serde_json::json;
use uuid::Uuid;

use super::columns::{DAY_MS, Day, POSITION};
use super::mark::Mark;
use super::table::Table;
use crate::clock::format_time;
use crate::follow::Restore;

/// The columns that identify a row of the keyspace.
const KEY_COLUMNS: [&str; 4] = ["key", "sort", "field", "element"];

/// The values of [`KEY_COLUMNS`].
pub(super) type RowKey = [Option<Vec<u8>>; 4];

/// The newest change of a row.
struct Newest {
    position: i64,
    /// Whether the row has a value that has not expired.
    exists: bool,
}

/// The marker that follows the mark `base`.
pub(super) fn marker(base: &Mark, restore: Restore) -> anyhow::Result<Day> {
    let value = json!({
        "restore_id": restore.name(),
        "restored_to": format_time(restore.to_ms),
        "table_reached": base.time_ms.map(|it| format_time(it.unsigned_abs())),
    });
    let value: ArrayRef = Arc::new(BinaryArray::from_iter_values([value.to_string()]));
    let time_ms = restore.finished_ms as i64;
    own_rows(base, 1, "restore", false, time_ms, vec![("value", value)])
}

/// The deletes of these rows, which follow the mark `base`. The version and the region of such a delete are null.
pub(super) fn deletes(base: &Mark, rows: &[RowKey], time_ms: i64) -> anyhow::Result<Day> {
    let mut columns: Vec<(&str, ArrayRef)> = Vec::new();
    for (index, name) in KEY_COLUMNS.into_iter().enumerate() {
        let parts: BinaryArray = rows.iter().map(|it| it[index].as_deref()).collect();
        columns.push((name, Arc::new(parts)));
    }
    own_rows(base, rows.len(), "delete", true, time_ms, columns)
}

/// Completes `count` rows that do not come from the change stream. The table fills the other columns with nulls.
fn own_rows(
    base: &Mark,
    count: usize,
    kind: &str,
    is_current: bool,
    time_ms: i64,
    mut columns: Vec<(&str, ArrayRef)>,
) -> anyhow::Result<Day> {
    let ids = StringArray::from_iter_values((0..count).map(|_| Uuid::new_v4().to_string()));
    let positions = Int64Array::from_iter_values((1..=count as i64).map(|it| base.position + it));
    let times = TimestampMicrosecondArray::from(vec![time_ms * 1000; count]);
    columns.push(("id", Arc::new(ids)));
    columns.push((POSITION, Arc::new(positions)));
    columns.push(("kind", Arc::new(StringArray::from(vec![kind; count]))));
    columns.push(("time", Arc::new(times.with_timezone("UTC"))));
    let current = BooleanArray::from(vec![is_current; count]);
    columns.push(("current", Arc::new(current)));
    Ok(Day {
        date: (time_ms / DAY_MS) as i32,
        rows: RecordBatch::try_from_iter(columns)?,
    })
}

impl Table {
    /// Returns the rows that exist according to the table, but have had no change since the position `marker`.
    ///
    /// A value that has expired by `now_ms` needs no delete. The table may be the archive of such values.
    pub(super) fn lost_rows(&self, marker: i64, now_ms: i64) -> anyhow::Result<Vec<RowKey>> {
        let snapshot = self.existing_snapshot()?;
        let others = [POSITION, "kind", "value", "expires", "current"];
        let names: Vec<&str> = KEY_COLUMNS.into_iter().chain(others).collect();
        let scan = Arc::clone(&snapshot)
            .scan_builder()
            .with_schema(snapshot.schema().project(&names[..])?)
            .build()?;
        let mut newest = HashMap::new();
        for data in scan.execute(Arc::clone(&self.engine))? {
            record_newest(&mut newest, &data?.try_into_record_batch()?, now_ms)?;
        }
        newest.retain(|_, it| it.exists && it.position < marker);
        Ok(newest.into_keys().collect())
    }
}

fn record_newest(
    newest: &mut HashMap<RowKey, Newest>,
    rows: &RecordBatch,
    now_ms: i64,
) -> anyhow::Result<()> {
    let column = |name: &str, data_type: DataType| -> anyhow::Result<ArrayRef> {
        let array = rows.column_by_name(name);
        let array = array.with_context(|| format!("the table has no column `{name}`"))?;
        Ok(cast(array, &data_type)?)
    };
    let binary = |name: &str| column(name, DataType::Binary);
    let (key, sort, field) = (binary("key")?, binary("sort")?, binary("field")?);
    let (element, value, kind) = (binary("element")?, binary("value")?, binary("kind")?);
    let position = column(POSITION, DataType::Int64)?;
    let expires = column("expires", DataType::Int64)?;
    let current = column("current", DataType::Boolean)?;
    for row in 0..rows.num_rows() {
        if current.is_null(row) || !current.as_boolean().value(row) {
            continue;
        }
        let bytes = |it: &ArrayRef| {
            it.is_valid(row)
                .then(|| it.as_binary::<i32>().value(row).to_vec())
        };
        let long = |it: &ArrayRef| {
            it.is_valid(row)
                .then(|| it.as_primitive::<Int64Type>().value(row))
        };
        let change = Newest {
            position: long(&position).unwrap_or(0),
            exists: matches!(bytes(&kind).as_deref(), Some(b"put" | b"row"))
                && long(&expires).is_none_or(|it| it / 1000 > now_ms),
        };
        // An element with a value is a register of a bundle, and each change replaces the whole bundle.
        let member = bytes(&element).filter(|_| value.is_null(row));
        let row_key = [bytes(&key), bytes(&sort), bytes(&field), member];
        let known = newest.get(&row_key);
        if known.is_none_or(|it| it.position < change.position) {
            newest.insert(row_key, change);
        }
    }
    Ok(())
}
