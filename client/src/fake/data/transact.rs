//! The fake cluster's transactions. They run one at a time, so no row is ever locked.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::batch_row::Content;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::transact_item::{Change, Expect};

use super::{FakeStore, Rejection, RowKey, check, refused};

impl FakeStore {
    pub(super) fn transact(&mut self, request: &v1::TransactRequest) -> Result<Reply, Rejection> {
        let mut reply = v1::TransactReply::default();
        let (mut values, mut failed_items, mut rejection) = (Vec::new(), Vec::new(), None);
        for (index, item) in (0..).zip(&request.items) {
            let needed = item.field.as_ref().map_or("register", |_| "map");
            check(&item.keyspace, &[needed])?;
            let row = self.register(&row_key(item));
            match evaluate(item, &row) {
                Ok(value) => values.push(value),
                Err(failure) => {
                    failed_items.push(v1::FailedItem {
                        index,
                        reason: failure.reason.to_owned(),
                        current: Some(row.clone()),
                    });
                    // As on a real node, a failed condition takes precedence.
                    if rejection.is_none() || failure.reason == "CONDITION_FAILED" {
                        rejection = Some(failure);
                    }
                }
            }
            reply.rows.push(if item.read {
                row
            } else {
                v1::BatchRow::default()
            });
        }
        if let Some(rejection) = rejection {
            return Err(Rejection {
                failed_items,
                ..rejection
            });
        }
        let executed = self.executed;
        for (item, value) in request.items.iter().zip(values) {
            reply.written.push(self.apply_item(item, value));
        }
        if self.executed > executed {
            self.executed = executed + 1;
            reply.transaction_id = format!("fake-{}", self.version);
        }
        Ok(Reply::Transact(reply))
    }

    fn apply_item(&mut self, item: &v1::TransactItem, value: Option<Bytes>) -> v1::BatchRow {
        let Some(change) = &item.change else {
            return v1::BatchRow::default();
        };
        let is_sum = matches!(change, Change::Add(_));
        let keep_ttl = item.keep_ttl || (is_sum && item.ttl_ms == 0);
        let etag = self.write_register(&row_key(item), value.clone(), item.ttl_ms, keep_ttl);
        self.fences.insert(etag.clone(), self.version);
        v1::BatchRow {
            found: value.is_some(),
            content: value.filter(|_| is_sum).map(Content::Value),
            etag,
            expires_at_ms: 0,
            fence: self.version,
        }
    }
}

/// The recorded outcome of a transaction, which has no values.
pub(super) fn recorded(outcome: Result<Reply, Rejection>) -> Result<Reply, Rejection> {
    match outcome {
        Ok(Reply::Transact(reply)) => Ok(Reply::Transact(v1::TransactReply {
            replayed: true,
            rows: Vec::new(),
            written: Vec::new(),
            ..reply
        })),
        Ok(other) => Ok(other),
        Err(mut rejection) => {
            for item in &mut rejection.failed_items {
                item.current = None;
            }
            Err(rejection)
        }
    }
}

fn row_key(item: &v1::TransactItem) -> RowKey {
    (
        item.keyspace.clone(),
        item.key.clone(),
        item.sort.clone(),
        None,
    )
}

/// Checks the item's condition, and returns the value that it writes.
fn evaluate(item: &v1::TransactItem, row: &v1::BatchRow) -> Result<Option<Bytes>, Rejection> {
    let value = match &row.content {
        Some(Content::Value(value)) => Some(value),
        _ => None,
    };
    let number = || {
        let parse = |digits: &Bytes| str::from_utf8(digits).ok()?.parse::<i64>().ok();
        let number = value.map_or(Some(0), parse);
        number.ok_or_else(|| refused(9, "WRONG_TYPE", "a value is not a decimal integer"))
    };
    let holds = match &item.expect {
        None => true,
        Some(Expect::Found(found)) => row.found == *found,
        Some(Expect::Etag(etag)) => {
            row.etag == *etag && [0, row.expires_at_ms].contains(&item.if_expires_at_ms)
        }
        Some(Expect::Value(wanted)) => value == Some(wanted),
        Some(Expect::AtLeast(minimum)) => number()? >= *minimum,
    };
    if !holds {
        return Err(refused(
            10,
            "CONDITION_FAILED",
            "a row does not match its condition",
        ));
    }
    match &item.change {
        None | Some(Change::Delete(_)) => Ok(None),
        Some(Change::Put(value)) => Ok(Some(value.clone())),
        Some(Change::Add(by)) => match number()?.checked_add(*by) {
            Some(sum) => Ok(Some(sum.to_string().into())),
            None => Err(refused(11, "OVERFLOW", "a sum does not fit in 64 bits")),
        },
    }
}
