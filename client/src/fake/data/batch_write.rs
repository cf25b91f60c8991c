//! The fake cluster's batch write.

use std::collections::BTreeMap;

use hansa_proto::batch::{item_session, single_request};
use hansa_proto::v1;
use hansa_proto::v1::batch_write_item::Change;
use hansa_proto::v1::pipe_reply::Body as Reply;

use super::{FakeStore, Rejection, check, refused};

impl FakeStore {
    /// Executes each item as a single write with its own request ID.
    pub(super) fn batch_write(
        &mut self,
        request: &v1::BatchWriteRequest,
        options: &v1::RequestOptions,
        header: &dyn Fn(u64) -> v1::ReplyHeader,
    ) -> Result<Reply, Rejection> {
        check(&request.keyspace, &["register", "counter", "set"])?;
        check_rows_differ(&request.items)?;
        let mut results = Vec::new();
        for (position, item) in request.items.iter().enumerate() {
            let mut options = options.clone();
            if let Some(id) = &mut options.request_id {
                id.session = item_session(id.session, position);
            }
            results.push(
                match self.write_item(&request.keyspace, item, &options, header) {
                    Ok(result) => result,
                    Err(rejection) => v1::BatchWriteResult {
                        error: Some(v1::Error {
                            current: None,
                            ..rejection.into_error()
                        }),
                        request_session: options.request_id.map_or(0, |id| id.session),
                        ..v1::BatchWriteResult::default()
                    },
                },
            );
        }
        let header = Some(header(self.version));
        Ok(Reply::BatchWrite(v1::BatchWriteReply { header, results }))
    }

    fn write_item(
        &mut self,
        keyspace: &str,
        item: &v1::BatchWriteItem,
        options: &v1::RequestOptions,
        header: &dyn Fn(u64) -> v1::ReplyHeader,
    ) -> Result<v1::BatchWriteResult, Rejection> {
        let write = single_request(keyspace.to_owned(), item.clone());
        let mut write = write.map_err(|(_, message)| refused(3, "INVALID", message))?;
        crate::wire::set_options(&mut write, options.clone());
        let (header, etag, total) = match self.answer(&write, options, header)? {
            Reply::Put(it) => (it.header, it.etag, None),
            Reply::Delete(it) => (it.header, it.etag, None),
            Reply::CompareAndSet(it) => (it.header, it.etag, None),
            Reply::Update(it) => (it.header, it.etag, it.total),
            _ => {
                return Err(refused(
                    3,
                    "INVALID",
                    "the request ID belongs to another call",
                ));
            }
        };
        let fence = header.map_or(0, |it| it.fence);
        Ok(v1::BatchWriteResult {
            etag,
            total,
            fence,
            ..v1::BatchWriteResult::default()
        })
    }
}

fn check_rows_differ(items: &[v1::BatchWriteItem]) -> Result<(), Rejection> {
    let mut rows = BTreeMap::new();
    for item in items {
        let element = match &item.change {
            Some(Change::Add(it) | Change::Remove(it)) => Some(it),
            _ => None,
        };
        let is_increment = matches!(item.change, Some(Change::Increment(_)));
        let earlier = rows.insert((&item.key, &item.sort, element), is_increment);
        if earlier.is_some_and(|was_increment| !(was_increment && is_increment)) {
            return Err(refused(3, "INVALID", "two items change the same row"));
        }
    }
    Ok(())
}
