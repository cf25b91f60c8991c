//! `Kv.Transact`: validates the items of a request, and builds its reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::key::Row;
use hansa_consistency::register::fence::fence_of;
use hansa_consistency::request::Level;
use hansa_consistency::topology::ValueType;
use hansa_consistency::transaction::{
    Call, Committed, Condition, FunctionRun, Item, ItemChange, Observed, TRANSACTION_BYTES_MAX,
    TRANSACTION_ITEMS_MAX, Verdict, Written, evaluate,
};
use hansa_proto::v1;
use hansa_proto::v1::batch_row::Content;
use hansa_proto::v1::transact_item::{Change, Expect};

use super::forwarding::may_leave;
use crate::access::fields::Fields;
use crate::failure::Failure;
use crate::limits::BATCH_REPLY_BYTES_MAX;
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::service::kv::projection::{Projection, object};
use crate::service::security::encrypted::check_encryptable;
use crate::settings::Names;
use crate::wire;

/// A register's etag is shorter than this, and its hexadecimal form is longer.
const HEX_ETAG_BYTES_MIN: usize = 32;

/// A valid request.
#[derive(Clone)]
pub(super) struct ParsedTransaction {
    items: Arc<[Item]>,
    pub(super) call: Call,
    /// The size of the keys and values.
    pub(super) bytes: usize,
}

impl Service {
    /// Serves a transaction. `names` must be the topology with which its items were authorized.
    pub(in crate::service) async fn transact(
        self: &Arc<Service>,
        names: &Names,
        request: v1::TransactRequest,
        projection: Option<&Projection<'_>>,
        within: TransportTimeout,
    ) -> Result<v1::TransactReply, Failure> {
        let projected = projection.map_or_else(Vec::new, |it| it.projected_reads(&request.items));
        let parsed = self.parse_transaction(names, request.clone(), within)?;
        match projected.is_empty() && may_leave(names, &parsed) {
            true => self.run_here_or_elsewhere(names, parsed, request).await,
            false => self.run_items(parsed, projected, || Ok(())).await,
        }
    }

    pub(super) fn parse_transaction(
        &self,
        names: &Names,
        request: v1::TransactRequest,
        within: TransportTimeout,
    ) -> Result<ParsedTransaction, Failure> {
        let bytes = check_size(&request.items)?;
        let items: Arc<[Item]> = items_from_wire(names, request.items)?.into();
        request.options.as_ref().map_or(Ok(()), check_options)?;
        let options = wire::options(
            names,
            self.driver.now(),
            request.options,
            Level::Strong,
            within,
        )?;
        let function = request.function.map(|it| FunctionRun {
            id: it.id,
            earlier_runs: it.earlier_runs,
            time: Duration::from_millis(it.run_ms.into()),
        });
        let is_optimistic = function.is_some() || items.iter().any(Item::is_optimistic);
        // A digest of an encrypted value would outlive the erasure of its subject.
        let plain = items
            .iter()
            .filter(|it| names.keys_of(it.row.shard().keyspace).is_none());
        let mut call = Call {
            digests: Item::sum_of_digests(plain),
            kept_claims: is_optimistic.then(|| self.transactions.kept_claims.clone()),
            context: options.context,
            request_id: options.request_id,
            may_be_retry: options.retry_of.is_some(),
            ..Call::new(items.iter().map(Item::target).collect(), options.deadline)
        };
        if let Some(run) = function {
            call.set_function(run, &items);
        }
        Ok(ParsedTransaction { items, call, bytes })
    }

    /// Runs a transaction on this node. `projected` has the positions of the values that the reply limits to some members. An error of
    /// `may_continue` ends the call before its next attempt.
    pub(super) async fn run_items(
        self: &Arc<Service>,
        ParsedTransaction { items, call, bytes }: ParsedTransaction,
        projected: Vec<usize>,
        may_continue: impl Fn() -> Result<(), Failure> + Send + 'static,
    ) -> Result<v1::TransactReply, Failure> {
        let evaluated = Arc::clone(&items);
        let committed = self.run_transaction(call, bytes, move |values| {
            may_continue()?;
            let verdict = evaluate(&evaluated, values);
            if matches!(verdict, Verdict::Commit(_)) {
                check_returnable(&evaluated, values, &projected)?;
            }
            Ok(verdict)
        });
        Ok(self.transact_reply(&items, committed.await?))
    }

    fn transact_reply(&self, items: &[Item], committed: Committed) -> v1::TransactReply {
        let read = |(item, row): (&Item, Observed)| match item.read {
            true => row_to_wire(row),
            false => v1::BatchRow::default(),
        };
        let written = |(item, row): (&Item, Option<Written>)| {
            let adds = matches!(item.change, Some(ItemChange::Add(_)));
            row.map_or_else(v1::BatchRow::default, |row| v1::BatchRow {
                found: row.value.is_some(),
                content: row.value.filter(|_| adds).map(Content::Value),
                fence: fence_of(&row.etag).unwrap_or(0),
                etag: row.etag,
                expires_at_ms: 0,
            })
        };
        v1::TransactReply {
            header: Some(self.header_at(v1::Level::Strong, &committed.reply)),
            rows: items.iter().zip(committed.read).map(read).collect(),
            replayed: committed.replayed,
            written: items.iter().zip(committed.written).map(written).collect(),
            transaction_id: committed.id.map(|it| it.to_string()).unwrap_or_default(),
        }
    }
}

pub(super) fn row_to_wire(row: Observed) -> v1::BatchRow {
    let found = row.value.is_some();
    v1::BatchRow {
        found,
        content: row.value.map(Content::Value),
        fence: fence_of(&row.etag).filter(|_| found).unwrap_or(0),
        etag: row.etag,
        expires_at_ms: row.expires_at.ms_rounded_up(),
    }
}

/// Fails before the commit if the reply could not return the values. `projected` has the positions of the values that the reply limits to
/// some members.
fn check_returnable(
    items: &[Item],
    values: &[Observed],
    projected: &[usize],
) -> Result<(), Failure> {
    let returned = items.iter().zip(values).filter(|it| it.0.read);
    let bytes: usize = returned
        .filter_map(|it| Some(it.1.value.as_ref()?.len()))
        .sum();
    if bytes > BATCH_REPLY_BYTES_MAX {
        return Err(Failure::reply_too_large().at("items"));
    }
    for &index in projected {
        if let Some(value) = &values[index].value
            && object::project(value, &Fields::Only([].into())).is_none()
        {
            return Err(Failure::not_json_object().in_item(index));
        }
    }
    Ok(())
}

fn check_options(options: &v1::RequestOptions) -> Result<(), Failure> {
    if !matches!(
        options.level(),
        v1::Level::Unspecified | v1::Level::Strong | v1::Level::Regional
    ) {
        return Err(Failure::level_not_supported(
            "a transaction runs at level strong, or at level regional in regional keyspaces; omit the level, or use regional",
        ));
    }
    if options.ack_regions > 0 {
        let message = "this option does not apply to a transaction; omit it";
        return Err(Failure::invalid("options.ack_regions", message));
    }
    Ok(())
}

/// Checks the number of items, and returns the total size of their keys and values.
fn check_size(items: &[v1::TransactItem]) -> Result<usize, Failure> {
    let count = items.len();
    if !(1..=TRANSACTION_ITEMS_MAX).contains(&count) {
        let message = format!(
            "the transaction has {count} items, but must have 1 to {TRANSACTION_ITEMS_MAX}"
        );
        return Err(Failure::invalid("items", message));
    }
    let mut bytes = 0;
    for item in items {
        bytes += item.key.len() + item.sort.len();
        if let Some(v1::Field {
            of: Some(v1::field::Of::Register(name)),
        }) = &item.field
        {
            bytes += name.len();
        }
        if let Some(Expect::Value(value)) = &item.expect {
            bytes += value.len();
        }
        if let Some(Change::Put(value)) = &item.change {
            bytes += value.len();
        }
    }
    if bytes > TRANSACTION_BYTES_MAX {
        let message = format!(
            "the keys and values total {bytes} bytes, but a transaction can have at most {TRANSACTION_BYTES_MAX}; use fewer or smaller values"
        );
        return Err(Failure::invalid("items", message));
    }
    Ok(bytes)
}

fn items_from_wire(names: &Names, given: Vec<v1::TransactItem>) -> Result<Vec<Item>, Failure> {
    let (mut items, mut positions) = (Vec::with_capacity(given.len()), BTreeMap::new());
    for (index, item) in given.into_iter().enumerate() {
        let item = item_from_wire(names, item).map_err(|it| it.in_item(index))?;
        if let Some(first) = positions.insert(item.row.clone(), index) {
            let message = format!(
                "items[{first}] has the same row; combine the condition, the change and `read` in one item"
            );
            return Err(Failure::invalid("key", message).in_item(index));
        }
        items.push(item);
    }
    Ok(items)
}

fn item_from_wire(names: &Names, item: v1::TransactItem) -> Result<Item, Failure> {
    let row = register_of(names, &item)?;
    let condition = match item.expect {
        None => None,
        Some(Expect::Found(found)) => Some(Condition::Found(found)),
        Some(Expect::Etag(etag))
            if etag.len() >= HEX_ETAG_BYTES_MIN && etag.iter().all(u8::is_ascii_hexdigit) =>
        {
            let message =
                r#"the etag is hexadecimal text; send its bytes, in JSON as {"base64": "..."}"#;
            return Err(Failure::invalid("etag", message));
        }
        Some(Expect::Etag(etag)) => Some(Condition::Etag(
            wire::etag(etag).map_err(|it| it.at("etag"))?,
        )),
        Some(Expect::Value(value)) => Some(Condition::Value(wire::value("value", value)?)),
        Some(Expect::AtLeast(least)) => Some(Condition::AtLeast(least)),
    };
    let condition = match (condition, item.if_expires_at_ms) {
        (condition, 0) => condition,
        (Some(Condition::Etag(etag)), ms) => Some(Condition::EtagAndExpiry(etag, ms)),
        _ => {
            let message = "this condition applies only with `etag`; set both, or omit it";
            return Err(Failure::invalid("if_expires_at_ms", message));
        }
    };
    let change = match item.change {
        None if condition.is_none() && !item.read => {
            return Err(Failure::invalid(
                "",
                "the item does nothing; set a condition, `put`, `delete`, `add` or `read`",
            ));
        }
        None => None,
        Some(Change::Put(value)) => {
            if names.keys_of(row.shard().keyspace).is_some() {
                check_encryptable("put", &value)?;
            }
            Some(ItemChange::Put(wire::value("put", value)?))
        }
        Some(Change::Delete(true)) => Some(ItemChange::Delete),
        Some(Change::Delete(false)) => {
            return Err(Failure::invalid(
                "delete",
                "the value must be true; omit it to keep the row",
            ));
        }
        Some(Change::Add(amount)) => Some(ItemChange::Add(amount)),
    };
    let ttl = wire::ttl(item.ttl_ms)?;
    if ttl.is_some() && matches!(change, None | Some(ItemChange::Delete)) {
        return Err(Failure::invalid(
            "ttl_ms",
            "a time to live applies only to `put` and `add`; omit it",
        ));
    }
    if item.keep_ttl && matches!(change, None | Some(ItemChange::Delete)) {
        return Err(Failure::invalid(
            "keep_ttl",
            "this option applies only to `put` and `add`; omit it",
        ));
    }
    // An addition changes only the number, unless it names a time to live.
    let keeps_ttl = item.keep_ttl || (matches!(change, Some(ItemChange::Add(_))) && ttl.is_none());
    Ok(Item {
        row,
        condition,
        change,
        ttl,
        keeps_ttl,
        read: item.read,
    })
}

/// The row of an item, which must be a register or a register field of a map.
fn register_of(names: &Names, item: &v1::TransactItem) -> Result<Row, Failure> {
    let target = wire::target(names, &item.keyspace)?;
    let message = "a transaction can use only keyspaces of type register, and the register fields of maps; to count, use `add` on a register";
    if !matches!(
        target.policy.value_type,
        ValueType::Register | ValueType::Map
    ) {
        return Err(Failure::wrong_type("keyspace", message));
    }
    match item.field.as_ref().and_then(|it| it.of.as_ref()) {
        None | Some(v1::field::Of::Register(_)) => {
            target.row(&item.key, &item.sort, None, item.field.as_ref())
        }
        Some(_) => Err(Failure::wrong_type("field", message)),
    }
}
