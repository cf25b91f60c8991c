//! Formats the items of a transaction, for results and for errors.

use hansa_client::{Bytes, FailedItem, ItemRow, Key};
use serde_json::{Map, Value as Json};

use super::output::{put_bytes, put_found, show_start};
use super::text::Encoding;

/// An object with an item's position and the name of its row.
pub(crate) fn name_json(index: usize, keyspace: &str, key: &Key, field: Option<&Bytes>) -> Json {
    let mut object = Map::new();
    object.insert("index".to_owned(), index.into());
    object.insert("keyspace".to_owned(), keyspace.into());
    put_bytes(&mut object, "key", &key.partition);
    if !key.sort.is_empty() {
        put_bytes(&mut object, "sort", &key.sort);
    }
    if let Some(field) = field {
        put_bytes(&mut object, "field", field);
    }
    object.into()
}

/// A row, with the same fields as the output of `hansa kv get`.
pub(crate) fn row_json(row: &ItemRow) -> Json {
    let mut object = Map::new();
    put_found(&mut object, &row.found, row.fence);
    object.into()
}

pub(super) fn failed_json(item: &FailedItem) -> Json {
    let mut object = name_json(item.index, &item.keyspace, &item.key, item.field.as_ref());
    object["reason"] = item.reason.as_str().into();
    if let Some(row) = &item.current {
        object["current"] = row_json(row);
    }
    object
}

pub(super) fn failed_line(item: &FailedItem) -> String {
    let field = item.field.as_deref().unwrap_or_default();
    let parts = [
        item.keyspace.as_bytes(),
        &item.key.partition[..],
        &item.key.sort[..],
        field,
    ];
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    let name: Vec<String> = parts.map(|part| Encoding::Raw.show(part)).collect();
    let current = match item
        .current
        .as_ref()
        .map(|row| (&row.found.value, &row.found.etag))
    {
        Some((Some(value), etag)) => {
            format!(
                "; current etag: {etag}; current value: {}",
                show_start(value)
            )
        }
        Some((None, _)) => "; the row is absent".to_owned(),
        None => String::new(),
    };
    format!(
        "items[{}] ({}): {}{current}\n",
        item.index,
        name.join(" "),
        item.reason
    )
}
