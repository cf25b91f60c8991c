//! `BatchGetItem` and `BatchWriteItem`. Their items run concurrently. An item with a temporary error is returned as unprocessed, unless no
//! item has succeeded.

mod reader;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures_util::future::join_all;
use hansa_node::endpoint::Address;
use serde::{Deserialize, Serialize};

use self::reader::Key;
use super::capacity::{Consumed, collections, wants_collections};
use super::get::GetRequest;
use super::writes;
use crate::call::{Call, Response};
use crate::constraints::{Constraints, summary, table_name};
use crate::error::{Error, Result, ensure, invalid};
use crate::expression::{Names, check_styles};
use crate::item::{self, Item};
use crate::limits::{BATCH_GET_KEYS_MAX, BATCH_WRITES_MAX};
use crate::parsing::{Deferred, Entries, List};
use crate::table::Table;
use crate::write::{Change, Mutation};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    /// Each table needs at least one item, so a batch with more tables has too many items.
    request_items: Option<Entries<T, BATCH_GET_KEYS_MAX>>,
    return_consumed_capacity: Option<String>,
    return_item_collection_metrics: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BatchWrite {
    put_request: Option<Operand>,
    delete_request: Option<Operand>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Operand {
    #[serde(default, deserialize_with = "item::bounded")]
    item: Option<Item>,
    #[serde(default, deserialize_with = "item::bounded")]
    key: Option<Item>,
}

type Writes = List<Deferred<BatchWrite>, BATCH_WRITES_MAX>;

/// The request that reads the remaining keys of a table in the same way.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Repeated<'a> {
    keys: Vec<&'a Item>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consistent_read: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attributes_to_get: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    projection_expression: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expression_attribute_names: Option<&'a Names>,
}

fn by_table<T>(
    given: Option<Entries<T, BATCH_GET_KEYS_MAX>>,
    operation: &str,
) -> Result<BTreeMap<String, T>> {
    let tables = given.map(|it| it.0).filter(|it| !it.is_empty());
    let tables = tables.ok_or_else(|| {
        invalid(format!(
            "The requestItems parameter is required for {operation}"
        ))
    })?;
    tables
        .keys()
        .try_for_each(|it| table_name(Some(it)).map(drop))?;
    Ok(tables)
}

const DUPLICATES: &str = "Provided list of item keys contains duplicates";

pub(super) fn check_distinct<'a>(
    mut addresses: impl Iterator<Item = &'a Address>,
    message: &str,
) -> Result<()> {
    let mut seen = HashSet::new();
    ensure!(addresses.all(|it| seen.insert(it)), invalid(message));
    Ok(())
}

/// Fails with a permanent error of any item, or with the most doubtful error if all items have failed.
fn check_progress<T>(results: &[Result<T>]) -> Result<()> {
    let errors = || results.iter().filter_map(|it| it.as_ref().err());
    let of_all = errors()
        .max_by_key(|it| it.may_have_applied())
        .filter(|_| errors().count() == results.len());
    errors()
        .find(|it| !it.is_temporary())
        .or(of_all)
        .map_or(Ok(()), |it| Err(it.clone()))
}

/// Checks everything that does not depend on the tables. `check` has the violations of the other parameters.
fn check_gets(
    requests: &BTreeMap<String, Deferred<GetRequest>>,
    mut check: Constraints,
) -> Result<()> {
    let (mut count, mut has_legacy, mut has_expression) = (0, false, false);
    let mut projections: Result<()> = Ok(());
    for (name, request) in requests {
        let request = request.decode()?;
        let length = request.keys.as_ref().map_or(0, |it| it.length);
        check.length(
            &format!("RequestItems.{name}.member.Keys"),
            None,
            length,
            1..=BATCH_GET_KEYS_MAX,
        );
        count += length;
        has_legacy |= request.attributes_to_get.is_some();
        has_expression |= request.projection_expression.is_some();
        projections = projections.and_then(|()| request.projection().map(drop));
    }
    check.finish()?;
    ensure!(
        count <= BATCH_GET_KEYS_MAX,
        invalid("Too many items requested for the BatchGetItem call")
    );
    check_styles(
        &[("AttributesToGet", has_legacy)],
        &[("ProjectionExpression", has_expression)],
    )?;
    projections
}

pub(super) async fn get(call: &Call<'_>, batch: Batch<Deferred<GetRequest>>) -> Result<Response> {
    let (requests, mut check) = (
        by_table(batch.request_items, "BatchGetItem")?,
        Constraints::default(),
    );
    let mut consumed = Consumed::new(&mut check, &batch.return_consumed_capacity);
    check_gets(&requests, check)?;
    let mut rows = Vec::new();
    for (name, deferred) in &requests {
        let request = deferred.decode()?;
        let table = call.table(Some(name), request.is_consistent()).await?;
        for key in request.keys() {
            rows.push(Key {
                request: deferred,
                table: Arc::clone(&table),
                address: table.address_of_key(key)?,
                is_consistent: request.is_consistent(),
            });
        }
    }
    check_distinct(rows.iter().map(|it| &it.address), DUPLICATES)?;
    let items = reader::read(call, &rows).await?;
    let (mut response, mut unprocessed) = (Response::default(), Response::default());
    // Each item is dropped once the response has it, so one charge covers both.
    let mut read = rows.iter().zip(items);
    response.begin_object("Responses");
    for (name, request) in &requests {
        let (request, mut keys) = (request.decode()?, Vec::new());
        response.begin_list(name);
        for (key, (row, item)) in request.keys().iter().zip(&mut read) {
            let Some(item) = item else {
                keys.push(key);
                continue;
            };
            consumed.read(&row.table, None, item.size, row.is_consistent);
            if let Some(json) = item.json {
                response.push_json(&json);
            }
        }
        response.end_list();
        let repeated = Repeated {
            keys,
            consistent_read: request.consistent_read,
            attributes_to_get: request
                .attributes_to_get
                .as_ref()
                .map(|it| it.members.as_slice()),
            projection_expression: request.projection_expression.as_deref(),
            expression_attribute_names: request.expression_attribute_names.as_ref(),
        };
        unprocessed = unprocessed.with(name, Some(repeated).filter(|it| !it.keys.is_empty()));
    }
    response.end_object();
    Ok(response
        .with_json("UnprocessedKeys", &unprocessed.finish())
        .with("ConsumedCapacity", consumed.by_table()))
}

/// Checks the number of writes. `check` has the violations of the other parameters.
fn check_writes(requests: &BTreeMap<String, Writes>, mut check: Constraints) -> Result<()> {
    if let Some((name, writes)) = requests
        .iter()
        .find(|it| !(1..=BATCH_WRITES_MAX).contains(&it.1.length))
    {
        let constraint = "Map value must satisfy constraint: [Member must have length less than or equal to 25, Member must have length greater than or equal to 1]";
        check.violated(
            Some(&format!("{{{name}={}}}", summary(writes.length))),
            "requestItems",
            constraint,
        );
    }
    check.finish()?;
    ensure!(
        requests.values().map(|it| it.length).sum::<usize>() <= BATCH_WRITES_MAX,
        invalid("Too many items requested for the BatchWriteItem call")
    );
    Ok(())
}

impl BatchWrite {
    fn into_mutation(self, table: Arc<Table>) -> Result<Mutation> {
        let (given, change) = match (
            self.put_request.map(|it| it.item),
            self.delete_request.map(|it| it.key),
        ) {
            (Some(Some(item)), None) => (item, Change::Put),
            (None, Some(Some(key))) => (key, Change::Delete),
            _ => {
                return Err(invalid(
                    "A WriteRequest must have either a PutRequest with an Item, or a DeleteRequest with a Key",
                ));
            }
        };
        Mutation::new(table, given, change, None)
    }
}

/// Fails unless the writes with errors can be returned as unprocessed.
fn check_commits<T>(call: &Call<'_>, results: &[Result<T>]) -> Result<()> {
    // An unprocessed write is sent again as a new request. One that may have been applied needs a retry of this request instead.
    let is_in_doubt =
        |it: &&Error| it.may_have_applied() || (call.attempt.is_in_doubt && it.is_temporary());
    let doubt = results
        .iter()
        .filter_map(|it| it.as_ref().err())
        .find(is_in_doubt);
    if let Some(error) = doubt.filter(|_| call.id.is_some()) {
        return Err(error.clone());
    }
    // An error would hide the writes that were applied. The retry of an unprocessed write reports its error.
    if results.iter().all(Result::is_err) {
        check_progress(results)?;
    }
    Ok(())
}

/// A response with the requests that repeat these writes.
fn unprocessed_items(unprocessed: BTreeMap<String, Vec<&Mutation>>) -> Response {
    let mut response = Response::default();
    response.begin_object("UnprocessedItems");
    for (name, mutations) in unprocessed {
        response.begin_list(&name);
        for mutation in mutations {
            let (kind, operand) = match &mutation.encoded {
                Some(item) => ("PutRequest", Response::default().with_json("Item", item)),
                None => ("DeleteRequest", Response::of("Key", &mutation.key)),
            };
            response.push_json(
                &Response::default()
                    .with_json(kind, &operand.finish())
                    .finish(),
            );
        }
        response.end_list();
    }
    response.end_object();
    response
}

pub(super) async fn write(call: &Call<'_>, batch: Batch<Writes>) -> Result<Response> {
    let (requests, mut check) = (
        by_table(batch.request_items, "BatchWriteItem")?,
        Constraints::default(),
    );
    let mut consumed = Consumed::new(&mut check, &batch.return_consumed_capacity);
    let wants_collections = wants_collections(&mut check, &batch.return_item_collection_metrics);
    check_writes(&requests, check)?;
    let (mut mutations, mut names) = (Vec::new(), Vec::new());
    for (name, writes) in requests {
        let table = call.table(Some(&name), true).await?;
        for write in writes.members {
            let mut mutation = write.decode()?.into_mutation(Arc::clone(&table))?;
            mutation.needs_old = consumed.is_wanted;
            mutation.id = call.id.map(|it| it.of_item(&mutation.address));
            mutations.push(Arc::new(mutation));
            names.push(name.clone());
        }
    }
    check_distinct(mutations.iter().map(|it| &it.address), DUPLICATES)?;
    let admissions: Vec<_> = mutations
        .iter()
        .map(|it| writes::admit(call, it, false))
        .collect();
    check_progress(&admissions)?;
    let commits: Vec<_> = admissions
        .into_iter()
        .zip(&mutations)
        .map(|(admitted, it)| writes::commit(call, admitted, it))
        .collect();
    let results = join_all(commits).await;
    check_commits(call, &results)?;
    let mut unprocessed = BTreeMap::<String, Vec<&Mutation>>::new();
    for ((mutation, name), result) in mutations.iter().zip(names).zip(results) {
        match result {
            Ok(images) => consumed.write(&mutation.table, &images)?,
            Err(_) => unprocessed.entry(name).or_default().push(mutation),
        }
    }
    let response = unprocessed_items(unprocessed);
    let keys = mutations.iter().map(|it| (&*it.table, &it.key));
    Ok(response.with("ConsumedCapacity", consumed.by_table()).with(
        "ItemCollectionMetrics",
        wants_collections.then(|| collections(keys)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parsing::parse;

    fn get_error(request_items: &str) -> String {
        let json = format!(r#"{{"RequestItems":{{{request_items}}}}}"#);
        let batch: Batch<Deferred<GetRequest>> = parse(json.as_bytes()).unwrap();
        let requests = by_table(batch.request_items, "BatchGetItem").unwrap();
        assert!(requests.len() <= BATCH_GET_KEYS_MAX + 1);
        check_gets(&requests, Constraints::default())
            .unwrap_err()
            .message
    }

    #[test]
    fn batch_with_too_many_keys_or_tables_is_rejected() {
        let keys = format!(r#""Orders":{{"Keys":[{}]}}"#, ["{}"; 1000].join(","));
        assert!(get_error(&keys).ends_with("less than or equal to 100"));
        let tables = Vec::from_iter((100..1000).map(|it| format!(r#""{it}":{{"Keys":[{{}}]}}"#)));
        assert!(get_error(&tables.join(",")).starts_with("Too many items"));
    }
}
