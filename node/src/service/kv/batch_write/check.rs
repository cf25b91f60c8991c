//! The rules that concern a batch as a whole: its size, and repeated rows and request IDs.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use hansa_proto::batch::ITEMS_MAX;
use hansa_proto::v1;
use hansa_proto::v1::batch_write_item::{Change, Expect};
use hansa_proto::v1::field::Of;

use crate::failure::Failure;
use crate::limits::{BATCH_WRITE_BYTES_MAX, BATCH_WRITE_UNIT_BYTES};

/// Validates a batch, and returns its size in units.
pub(super) fn check_batch(request: &v1::BatchWriteRequest) -> Result<usize, Failure> {
    let count = request.items.len();
    if !(1..=ITEMS_MAX).contains(&count) {
        let message = format!(
            "the batch has {count} items, but must have 1 to {ITEMS_MAX}; split larger batches"
        );
        return Err(Failure::invalid("items", message));
    }
    let bytes: usize = request.items.iter().map(size).sum();
    if bytes > BATCH_WRITE_BYTES_MAX {
        let message = format!(
            "the keys, values and conditions total {bytes} bytes, but at most {BATCH_WRITE_BYTES_MAX} bytes are allowed; split the batch"
        );
        return Err(Failure::invalid("items", message));
    }
    check_rows_differ(&request.items)?;
    check_request_sessions(request)?;
    Ok(count.max(bytes.div_ceil(BATCH_WRITE_UNIT_BYTES)))
}

fn size(item: &v1::BatchWriteItem) -> usize {
    let change = match &item.change {
        Some(Change::Put(it) | Change::Add(it) | Change::Remove(it)) => it.len(),
        _ => 0,
    };
    let condition = match &item.expect {
        Some(Expect::ExpectEtag(it) | Expect::ExpectValue(it)) => it.len(),
        _ => 0,
    };
    let field = match item.field.as_ref().and_then(|it| it.of.as_ref()) {
        Some(Of::Register(it) | Of::Counter(it) | Of::Set(it) | Of::Flag(it)) => it.len(),
        None => 0,
    };
    let context = item.context.as_ref().map_or(0, Bytes::len);
    item.key.len() + item.sort.len() + field + change + condition + context
}

/// Items have no order, so the result of two writes to one row would be undefined. Increments commute.
fn check_rows_differ(items: &[v1::BatchWriteItem]) -> Result<(), Failure> {
    let is_increment = |index: usize| matches!(items[index].change, Some(Change::Increment(_)));
    let mut rows = HashMap::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let element = match &item.change {
            Some(Change::Add(it) | Change::Remove(it)) => Some(&it[..]),
            _ => None,
        };
        if let Some(earlier) =
            rows.insert((&item.key[..], &item.sort[..], &item.field, element), index)
            && !(is_increment(earlier) && is_increment(index))
        {
            let message = format!(
                "items[{earlier}] changes the same row or element, and the items of a batch have no order; keep only one of them, or \
                 send them in consecutive batches"
            );
            return Err(Failure::invalid("key", message).in_item(index));
        }
    }
    Ok(())
}

/// Two items with one request ID could be mistaken for a write and its retry.
fn check_request_sessions(request: &v1::BatchWriteRequest) -> Result<(), Failure> {
    if request.items.iter().all(|it| it.request_session == 0) {
        return Ok(());
    }
    if request
        .options
        .as_ref()
        .is_none_or(|it| it.request_id.is_none())
    {
        let message = "items with `request_session` require the request ID of their earlier batch";
        return Err(Failure::invalid("options.request_id", message));
    }
    let mut used = HashSet::from([0]);
    let Some(index) = request
        .items
        .iter()
        .position(|it| !used.insert(it.request_session))
    else {
        return Ok(());
    };
    let message = "the value is missing or repeated; in a retry of some items, copy it from the earlier result of each item";
    Err(Failure::invalid("request_session", message).in_item(index))
}
