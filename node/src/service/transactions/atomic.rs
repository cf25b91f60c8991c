//! Runs an atomic write to registers as a transaction, if its level is strong or regional.

use std::sync::Arc;

use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use hansa_proto::v1::{atomic_change, transact_item};

use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::settings::Names;

/// The item for a put or a delete.
fn item(request: &v1::AtomicRequest, change: &v1::AtomicChange) -> Option<v1::TransactItem> {
    let (written, ttl_ms, keep_ttl) = match change.change.as_ref()? {
        atomic_change::Change::Put(value) => (
            transact_item::Change::Put(value.clone()),
            request.ttl_ms,
            request.keep_ttl,
        ),
        atomic_change::Change::Delete(true) => (transact_item::Change::Delete(true), 0, false),
        _ => return None,
    };
    Some(v1::TransactItem {
        keyspace: request.keyspace.clone(),
        key: request.key.clone(),
        sort: change.sort.clone(),
        change: Some(written),
        ttl_ms,
        keep_ttl,
        ..v1::TransactItem::default()
    })
}

impl Service {
    /// The items of an equivalent transaction, if there is one. `Service::atomic` serves or rejects the other atomic writes.
    pub(in crate::service) fn transaction_items(
        &self,
        request: &v1::AtomicRequest,
    ) -> Option<Vec<v1::TransactItem>> {
        let target = self.target(&request.keyspace).ok()?;
        let is_conditional = !request.conditions.is_empty() || request.expect_etag.is_some();
        if target.policy.value_type != ValueType::Register || is_conditional {
            return None;
        }
        request.changes.iter().map(|it| item(request, it)).collect()
    }

    /// Runs the `items` that [`Service::transaction_items`] has returned for the request.
    pub(in crate::service) async fn atomic_as_transaction(
        self: &Arc<Service>,
        names: &Names,
        request: v1::AtomicRequest,
        items: Vec<v1::TransactItem>,
        within: TransportTimeout,
    ) -> Result<v1::AtomicReply, Failure> {
        let target = self.target(&request.keyspace)?;
        self.check_default_unchanged(target, false, request.options.as_ref())?;
        let transaction = v1::TransactRequest {
            items,
            // As in every strong write, a majority of regions takes the place of `ack_regions`.
            options: request
                .options
                .map(|it| match names.topology().is_regional(target.id) {
                    true => it,
                    false => v1::RequestOptions {
                        ack_regions: 0,
                        ..it
                    },
                }),
            ..v1::TransactRequest::default()
        };
        let reply = self.transact(names, transaction, None, within).await?;
        Ok(v1::AtomicReply {
            header: reply.header,
            ..v1::AtomicReply::default()
        })
    }
}
