//! Applies a `Range` to the rows of a scan or of a set.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use hansa_proto::v1::range::{Lower, Upper};

use super::{Rejection, refused};

/// Filters, orders and limits ascending items. `compared` returns the part of an item that the bounds apply to.
fn narrow<T>(items: &mut Vec<T>, range: &v1::Range, compared: impl Fn(&T) -> &[u8]) {
    items.retain(|item| {
        let part = compared(item);
        let is_above = match &range.lower {
            None => true,
            Some(Lower::Gte(bound)) => part >= &bound[..],
            Some(Lower::Gt(bound)) => part > &bound[..],
        };
        let is_below = match &range.upper {
            None => true,
            Some(Upper::Lte(bound)) => part <= &bound[..],
            Some(Upper::Lt(bound)) => part < &bound[..],
        };
        is_above && is_below
    });
    if range.descending {
        items.reverse();
    }
    if range.limit > 0 {
        items.truncate(usize::try_from(range.limit).unwrap_or(usize::MAX));
    }
}

/// The number of the items, if the range selects a count. The reply then has no items.
fn count<T>(items: &mut Vec<T>, range: &v1::Range) -> Option<u64> {
    (range.select() == RangeSelect::Count).then(|| std::mem::take(items).len() as u64)
}

fn partition_keys_of_one_key() -> Rejection {
    refused(
        3,
        "INVALID",
        "range.select: only a scan without `key` can list partition keys",
    )
}

/// The rows of all pages of a scan, and their count if the scan selects it.
pub(super) fn rows(
    request: &v1::ScanRequest,
    rows: impl Iterator<Item = v1::ScanRow>,
) -> Result<(Vec<v1::ScanRow>, Option<u64>), Rejection> {
    let requested = |row: &v1::ScanRow| {
        row.key.starts_with(&request.key_prefix)
            && (!request.whole_sort || row.sort == request.sort_prefix)
    };
    let mut rows: Vec<v1::ScanRow> = rows.filter(requested).collect();
    let Some(range) = &request.range else {
        return Ok((rows, None));
    };
    if request.key.is_empty()
        && (range.lower.is_some() || range.upper.is_some() || range.descending)
    {
        return Err(refused(
            3,
            "INVALID",
            "range: bounds and descending order require a partition key",
        ));
    }
    let select = range.select();
    if select != RangeSelect::Unspecified {
        for row in &mut rows {
            (row.content, row.etag, row.expires_at_ms) = (None, Bytes::new(), 0);
        }
    }
    if select == RangeSelect::PartitionKeys {
        if !request.key.is_empty() {
            return Err(partition_keys_of_one_key());
        }
        for row in &mut rows {
            (row.sort, row.element) = (Bytes::new(), None);
        }
        rows.dedup();
    }
    narrow(&mut rows, range, |row| match &row.element {
        Some(element) if request.whole_sort => &element[..],
        _ => &row.sort[..],
    });
    let count = count(&mut rows, range);
    Ok((rows, count))
}

/// The elements of all pages of a set, and their count if the request selects it.
pub(super) fn elements(
    request: &v1::MembersRequest,
    elements: impl Iterator<Item = Bytes>,
) -> Result<(Vec<Bytes>, Option<u64>), Rejection> {
    let mut elements: Vec<Bytes> = elements.collect();
    let Some(range) = &request.range else {
        return Ok((elements, None));
    };
    if range.select() == RangeSelect::PartitionKeys {
        return Err(partition_keys_of_one_key());
    }
    narrow(&mut elements, range, |element| &element[..]);
    let count = count(&mut elements, range);
    Ok((elements, count))
}
