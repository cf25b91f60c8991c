//! Runs a put, delete or compare-and-set as a transaction, and gives it the reply of a plain write.

use std::slice::from_ref;

use futures_util::future::BoxFuture;
use hansa_consistency::register::Expect;
use hansa_consistency::unstable::index::UniqueIndex;
use hansa_consistency::unstable::transaction::{Call, Condition, Item, ItemChange, evaluate};
use hansa_consistency::unstable::{Answer, Command, Reply, Request};

use super::RunningWrite;
use crate::failure::Failure;
use crate::service::Edge;

fn item_of(request: &Request) -> Option<Item> {
    let (row, expect, value) = match request.command.clone() {
        Command::Put(row, value) => (row, None, Some(value)),
        Command::Delete(row) => (row, None, None),
        Command::CompareAndSet(row, expect, value) => (row, Some(expect), value),
        _ => return None,
    };
    Some(Item {
        row,
        condition: expect.map(|it| match it {
            Expect::Absent => Condition::Found(false),
            Expect::Etag(etag) => Condition::Etag(etag),
            Expect::Value(value) => Condition::Value(value),
        }),
        change: Some(value.map_or(ItemChange::Delete, ItemChange::Put)),
        ttl: request.ttl,
        read: false,
    })
}

impl Edge {
    /// Serves a write that a unique index covers.
    ///
    /// The future is boxed, because a transaction can make further requests, and to keep the future of every request small.
    pub(in crate::service) fn write_unique(
        &self,
        request: Request,
        write: RunningWrite,
        unique: Vec<UniqueIndex>,
    ) -> BoxFuture<'_, Result<Reply, Failure>> {
        Box::pin(self.write_as_transaction(request, write, unique))
    }

    async fn write_as_transaction(
        &self,
        request: Request,
        write: RunningWrite,
        unique: Vec<UniqueIndex>,
    ) -> Result<Reply, Failure> {
        let Some(item) = item_of(&request) else {
            return Err(Failure::internal(
                "internal error: a write cannot become a transaction",
            ));
        };
        let bytes = match &item.change {
            Some(ItemChange::Put(value)) => value.len(),
            _ => 0,
        };
        let call = Call {
            unique,
            digest: item.digest(),
            context: request.context,
            request_id: request.request_id,
            may_be_retry: request.retry_of.is_some(),
            needs_etags: true,
            ..Call::new(vec![item.target()], request.deadline)
        };
        let edge = self.shared()?;
        let committed = edge.run_transaction_for(Some(write), call, bytes, move |values| {
            Ok(evaluate(from_ref(&item), values))
        });
        let committed = committed.await.map_err(without_items)?;
        let etag = committed.etag(0);
        Ok(Reply {
            answer: Answer::Written { etag, total: 0 },
            ..committed.reply
        })
    }
}

/// Converts the error of a transaction with one item to that of a plain write.
fn without_items(mut failure: Failure) -> Failure {
    let current = failure
        .failed_items_mut()
        .first_mut()
        .and_then(|it| it.current.take());
    if let Some(row) = current {
        failure.etag = row.etag[..].into();
    }
    failure.with_failed_items(Vec::new())
}
