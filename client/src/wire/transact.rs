//! Decodes the replies and the failed items of transactions.

use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body;

use super::{CallSummary, found, receipt};
use crate::key::Key;
use crate::reply::{Committed, FailedItem, ItemRow};

fn row(row: v1::BatchRow) -> ItemRow {
    ItemRow {
        fence: (row.fence > 0).then_some(row.fence),
        found: found(row),
    }
}

/// Decodes every entry as a row. The caller, which knows the items, removes the placeholders.
pub(crate) fn committed(body: Body, about: CallSummary) -> Option<Committed> {
    let Body::Transact(reply) = body else {
        return None;
    };
    Some(Committed {
        replayed: reply.replayed,
        transaction_id: Some(reply.transaction_id).filter(|id| !id.is_empty()),
        receipt: receipt(reply.header, about)?,
        rows: reply.rows.into_iter().map(row).map(Some).collect(),
        written: reply.written.into_iter().map(row).map(Some).collect(),
    })
}

/// The caller, which knows the items, adds the row's name.
pub(super) fn failed_item(item: v1::FailedItem) -> FailedItem {
    FailedItem {
        index: item.index as usize,
        keyspace: String::new(),
        key: Key::default(),
        field: None,
        reason: item.reason,
        current: item.current.map(row),
    }
}
