//! Plans a strong put, delete or compare-and-set. If a unique index covers its row, it runs as a transaction, and gets the reply of a plain
//! write. A touch of such a row is rejected.
//!
//! A plain write records its request ID in the row, and a transaction records it in a separate row. A retry therefore needs care if its
//! first attempt may have had the other plan.

use std::slice::from_ref;

use futures_util::future::BoxFuture;
use hansa_consistency::key::Row;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Reason, Reply, Request};
use hansa_consistency::transaction::{Call, Condition, Item, ItemChange, evaluate};

use super::checked_row;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::indexes::AppliedCatalog;

/// The way in which a write is served.
enum Plan {
    /// As usual, because no unique index covers the row.
    Plain,
    /// As a transaction.
    Transaction,
    /// As a transaction, unless a *probe* of this row finds that a plain first attempt was applied. The probe is a write with the client's
    /// request ID and a condition that never holds. It also prevents the first attempt from being applied later.
    ProbeFirst(Row),
    /// Not at all, because a touch would let the row outlive the owner rows of its unique values.
    RejectTouch,
}

impl AppliedCatalog {
    fn plan(&self, request: &Request) -> Plan {
        let Some(row) = checked_row(request) else {
            return Plan::Plain;
        };
        if matches!(request.command, Command::Touch(_)) {
            return match self.covering(row).next() {
                Some(_) => Plan::RejectTouch,
                None => Plan::Plain,
            };
        }
        let retried = request.request_id.filter(|_| request.retry_of.is_some());
        let issued_ms = retried.map(|it| it.issued.ms());
        if self.covering(row).next().is_none() {
            let changed_ms = self.catalog.unique_changed_ms(row.shard().keyspace);
            // The first attempt may have been a transaction under an index that is now dropped.
            return match issued_ms.is_some_and(|it| Some(it) < changed_ms) {
                true => Plan::ProbeFirst(row.clone()),
                false => Plan::Plain,
            };
        }
        let may_have_been_plain = issued_ms.is_some_and(|issued_ms| {
            self.covering(row)
                .all(|it| self.catalog.may_have_bypassed(it.index.id, issued_ms))
        });
        match may_have_been_plain {
            true => Plan::ProbeFirst(row.clone()),
            false => Plan::Transaction,
        }
    }
}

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
        keeps_ttl: request.keeps_ttl,
        read: false,
    })
}

impl Service {
    /// Serves a write that a unique index could cover.
    ///
    /// The future is boxed, because a transaction can make further requests, and to keep the future of every request small.
    pub(in crate::service) fn write_strongly(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<Reply, Failure>> {
        Box::pin(self.plan_and_write(request))
    }

    /// Plans the write again whenever the core finds its catalog outdated. A transaction does that in its own task.
    async fn plan_and_write(&self, mut request: Request) -> Result<Reply, Failure> {
        loop {
            let applied = self.applied_catalog();
            request.catalog = applied.version;
            let result = match applied.plan(&request) {
                Plan::Plain => self.execute_as_planned(request.clone()).await,
                Plan::Transaction => break,
                Plan::RejectTouch => {
                    let message = "a unique index covers the row, so it cannot be touched; nothing was written. Write the value \
                                   again with a compare-and-set and a new time to live";
                    return Err(Failure::invalid("keyspace", message));
                }
                Plan::ProbeFirst(row) => {
                    let probe = Request {
                        command: Command::CompareAndSet(row, Expect::never(), None),
                        ttl: None,
                        keeps_ttl: false,
                        ..request.clone()
                    };
                    match self.execute_as_planned(probe).await {
                        Err(failure) if failure.has_reason(Reason::ConditionFailed) => break,
                        result => result,
                    }
                }
            };
            let is_outdated = result.as_ref().is_err_and(Failure::is_outdated_plan);
            if !is_outdated
                || !self
                    .await_replanning(request.catalog, request.deadline)
                    .await
            {
                return result;
            }
        }
        Box::pin(self.write_as_transaction(request)).await
    }

    async fn write_as_transaction(&self, request: Request) -> Result<Reply, Failure> {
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
            digests: item.digests(),
            context: request.context,
            request_id: request.request_id,
            may_be_retry: request.retry_of.is_some(),
            needs_etags: true,
            ..Call::new(vec![item.target()], request.deadline)
        };
        let service = self.shared()?;
        let committed = service.run_transaction(call, bytes, move |values| {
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
