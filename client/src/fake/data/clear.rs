//! The fake cluster's clear.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;

use super::{FakeStore, Rejection, RowKey, RowValue, check, refused, type_of};

/// The number of rows that one request deletes. A real node stops after some time instead.
const ROWS_PER_REQUEST: usize = 100;

impl FakeStore {
    /// The page token only says that rows remain, because each request starts with the first remaining row.
    pub(super) fn clear(&mut self, request: &v1::ClearRequest) -> Result<Reply, Rejection> {
        let keyspace = &request.keyspace;
        match (&request.field, &request.sort) {
            (Some(_), _) => check(keyspace, &["map"])?,
            (None, Some(_)) => check(keyspace, &["set"])?,
            (None, None) => check(keyspace, &["register", "counter", "set"])?,
        }
        if request.key.is_empty() {
            return Err(refused(3, "INVALID", "key: must not be empty"));
        }
        let is_selected = |name: &RowKey| {
            let has_sort = request.sort.as_ref().is_none_or(|sort| *sort == name.2);
            name.0 == *keyspace && name.1 == request.key && has_sort
        };
        let rows = self.rows.iter();
        let rows =
            rows.filter(|(name, row)| is_selected(name) && row.content != RowValue::DeletedCounter);
        let mut names: Vec<RowKey> = rows.map(|(name, _)| name.clone()).collect();
        let next_page_token = match names.len() > ROWS_PER_REQUEST {
            true => Bytes::from_static(b"more"),
            false => Bytes::new(),
        };
        names.truncate(ROWS_PER_REQUEST);
        let deleted = names.len() as u64;
        let is_counter = type_of(keyspace) == Some("counter");
        for name in names {
            self.write(name, is_counter.then_some(RowValue::DeletedCounter));
        }
        Ok(Reply::Clear(v1::ClearReply {
            header: None,
            deleted,
            next_page_token,
        }))
    }
}
