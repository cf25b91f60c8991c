//! `TransactGetItems` and `TransactWriteItems`.

use std::collections::BTreeMap;

use hansa_consistency::unstable::transaction::Verdict;
use hansa_node::cipher::sha256;
use hansa_node::unstable::Verb;
use hansa_node::unstable::endpoint::Admitted;
use hansa_proto::v1::Level;
use serde::{Deserialize, Serialize};

use super::batches::check_distinct;
use super::capacity::{Consumed, collections, wants_collections};
use super::get::{GetRequest, select};
use super::writes::{self, Kind, WriteRequest};
use crate::call::{Call, Response};
use crate::catalog::rows;
use crate::constraints::Constraints;
use crate::error::{Result, invalid, outcome};
use crate::item::size_of;
use crate::limits::TRANSACTION_ITEMS_MAX;
use crate::native::Access;
use crate::table::Table;
use crate::write::transaction::{Transaction, check_size, error_of, unless_canceled};
use crate::write::{Claimant, Token};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Request<T> {
    transact_items: Option<Vec<T>>,
    client_request_token: Option<String>,
    return_consumed_capacity: Option<String>,
    return_item_collection_metrics: Option<String>,
}

// The requests are boxed, so that a long list of empty objects takes little memory.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Read {
    get: Option<Box<GetRequest>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Write {
    condition_check: Option<Box<WriteRequest>>,
    put: Option<Box<WriteRequest>>,
    update: Option<Box<WriteRequest>>,
    delete: Option<Box<WriteRequest>>,
}

impl<T> Request<T> {
    /// Returns the items, the report of capacity, and whether item collections are wanted.
    fn take_items(&mut self) -> Result<(Vec<T>, Consumed, bool)> {
        let mut check = Constraints::default();
        let consumed = Consumed::new(&mut check, &self.return_consumed_capacity);
        let wants_collections = wants_collections(&mut check, &self.return_item_collection_metrics);
        check.required("transactItems", &self.transact_items);
        check.list(
            "transactItems",
            &self.transact_items,
            1..=TRANSACTION_ITEMS_MAX,
        );
        check.text("clientRequestToken", &self.client_request_token, 1..=36);
        check.finish()?;
        Ok((
            self.transact_items.take().unwrap_or_default(),
            consumed,
            wants_collections,
        ))
    }
}

const DUPLICATES: &str = "Transaction request cannot include multiple operations on one item";

fn end_all<T>(admitted: Vec<Admitted>, result: Result<T>) -> Result<T> {
    admitted.into_iter().for_each(|it| it.end(outcome(&result)));
    result
}

pub(super) async fn get(call: &Call<'_>, mut request: Request<Read>) -> Result<Response> {
    let ((items, mut consumed, _), mut check) = (request.take_items()?, Constraints::default());
    for (item, number) in items.iter().zip(1..) {
        check.required(&format!("transactItems.{number}.member.get"), &item.get);
        item.get.iter().for_each(|it| {
            check.required(&format!("transactItems.{number}.member.get.key"), &it.key)
        });
    }
    check.finish()?;
    let gets: Vec<_> = items.into_iter().filter_map(|it| it.get).collect();
    let projections = gets
        .iter()
        .map(|it| it.projection())
        .collect::<Result<Vec<_>>>()?;
    let (mut tables, mut addresses) = (Vec::new(), Vec::new());
    for get in gets {
        let table = call.table(get.table_name.as_deref(), true).await?;
        addresses.push(table.address_of_key(&get.key.unwrap_or_default()));
        tables.push(table);
    }
    let addresses = unless_canceled(addresses)?;
    check_distinct(addresses.iter(), DUPLICATES)?;
    let admitted = admit_all(call, tables.iter().map(|it| (&**it, vec![Verb::Get])))?;
    let rows = addresses
        .into_iter()
        .map(|it| (it.into(), Access::Read))
        .collect();
    let read = call
        .native
        .transact(rows, 0, |values| Verdict::Commit(vec![None; values.len()]))
        .await;
    let (values, header) = end_all(admitted, read.map_err(|it| error_of(it, &tables)))?;
    call.note(&header);
    consumed.transactional = Some("ReadCapacityUnits");
    let (mut responses, mut bytes) = (Vec::new(), 0);
    for ((row, projection), table) in values.iter().zip(&projections).zip(&tables) {
        let (item, size) = select(row.value.as_ref(), projection.as_ref())?;
        bytes += size;
        check_size(bytes)?;
        consumed.read(table, None, size, true);
        responses.push(BTreeMap::from_iter(
            item.filter(|it| !it.is_empty()).map(|it| ("Item", it)),
        ));
    }
    Ok(Response::of("Responses", responses).with("ConsumedCapacity", consumed.by_table()))
}

/// Admits a transaction once for each of its tables. If each item counted, a large transaction could never pass a low rate limit.
fn admit_all<'a>(
    call: &Call<'_>,
    items: impl Iterator<Item = (&'a Table, Vec<Verb>)>,
) -> Result<Vec<Admitted>> {
    let mut by_table = BTreeMap::new();
    for (table, verbs) in items {
        by_table
            .entry(&table.generation)
            .or_insert((table, Vec::new()))
            .1
            .extend(verbs);
    }
    by_table
        .values()
        .map(|(table, verbs)| call.admit(table, "transact", Level::Strong, verbs))
        .collect()
}

impl Write {
    /// `number` counts from 1.
    fn parse(self, number: usize) -> Result<writes::ParsedWrite> {
        let (kind, member, request) =
            match (self.condition_check, self.put, self.update, self.delete) {
                (Some(it), None, None, None) => (Kind::Check, "conditionCheck", it),
                (None, Some(it), None, None) => (Kind::Put, "put", it),
                (None, None, Some(it), None) => (Kind::Update, "update", it),
                (None, None, None, Some(it)) => (Kind::Delete, "delete", it),
                _ => {
                    return Err(invalid(
                        "TransactItems can only contain one of Check, Put, Update or Delete",
                    ));
                }
            };
        let (at, mut check) = (
            format!("transactItems.{number}.member.{member}."),
            Constraints::default(),
        );
        request.check(&mut check, kind, &at);
        check.required(&format!("{at}tableName"), &request.table_name);
        match kind {
            Kind::Check => check.required(
                &format!("{at}conditionExpression"),
                &request.condition_expression,
            ),
            Kind::Update => {
                check.required(&format!("{at}updateExpression"), &request.update_expression)
            }
            Kind::Put | Kind::Delete => {}
        }
        check.finish()?;
        request.parse(kind)
    }
}

pub(super) async fn write(call: &Call<'_>, mut request: Request<Write>) -> Result<Response> {
    let (items, mut consumed, wants_collections) = request.take_items()?;
    // The ID of a request without a token is longer than any token.
    let token = request
        .client_request_token
        .or_else(|| call.id.map(|it| format!("{:040x}", it.digest)));
    let claimant = match token {
        Some(_) => Some(Claimant::new(
            &call.service.node,
            sha256(&rows::encode(&items)?),
            call.attempt,
        )),
        None => None,
    };
    let parsed = items
        .into_iter()
        .zip(1..)
        .map(|(it, number)| it.parse(number))
        .collect::<Result<Vec<_>>>()?;
    let bytes = parsed.iter().map(|it| it.bytes).sum();
    check_size(bytes)?;
    let mut mutations = Vec::new();
    for write in parsed {
        let table = call.table(Some(&write.table_name), true).await?;
        match write.into_mutation(table) {
            Err(error) if !error.is_schema_mismatch => return Err(error),
            result => mutations.push(result),
        }
    }
    let mutations = unless_canceled(mutations)?;
    check_distinct(mutations.iter().map(|it| &it.address), DUPLICATES)?;
    let admitted = admit_all(
        call,
        mutations
            .iter()
            .map(|it| (&*it.table, writes::permissions(it, false))),
    )?;
    let (native, writers) = (&call.native, &call.service.writers);
    let run = async {
        let token = match token.as_deref().zip(claimant) {
            Some((token, claimant)) => {
                let name = [call.client.name(), token];
                Some(Token::new(native, &call.service.format, name, claimant, &mutations).await?)
            }
            None => None,
        };
        let transaction =
            Transaction::new(&native.node, mutations, token, call.attempt.is_in_doubt)?;
        let committed = transaction.commit(writers, native, bytes).await?;
        Ok((transaction, committed))
    };
    let (transaction, (committed, header)) = end_all(admitted, run.await)?;
    call.note(&header);
    consumed.transactional = Some(if committed.is_replay {
        "ReadCapacityUnits"
    } else {
        "WriteCapacityUnits"
    });
    for (mutation, images) in transaction.mutations.iter().zip(&committed.images) {
        match committed.is_replay {
            true => consumed.read(
                &mutation.table,
                None,
                images.old.as_deref().map_or(0, size_of),
                true,
            ),
            false => consumed.write(&mutation.table, images),
        }
    }
    let collections = wants_collections.then(|| collections(transaction.mutations.iter()));
    Ok(Response::default()
        .with("ConsumedCapacity", consumed.by_table())
        .with("ItemCollectionMetrics", collections))
}
