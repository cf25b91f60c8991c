//! `TransactGetItems` and `TransactWriteItems`.

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::transaction::{Observed, Verdict};
use hansa_node::access::Verb;
use hansa_node::endpoint::{Access, Address, Admitted};
use hansa_proto::v1::{Level, ReplyHeader};
use serde::{Deserialize, Serialize};

use super::batches::check_distinct;
use super::capacity::{Consumed, collections, wants_collections};
use super::get::{GetRequest, select};
use super::writes::{self, Kind, WriteRequest};
use crate::call::{Call, Response};
use crate::constraints::Constraints;
use crate::digest::ListHash;
use crate::error::{Error, Result, invalid, outcome};
use crate::limits::{KEPT_EXPRESSION_BYTES_MAX, READ_COPIES, TRANSACTION_ITEMS_MAX};
use crate::native::Native;
use crate::parsing::{Deferred, List, process_json};
use crate::table::Table;
use crate::write::transaction::{
    Rebuild, Step, Transaction, check_size, error_of, unless_canceled,
};
use crate::write::{Claimant, Token};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Request<T> {
    transact_items: Option<List<T, TRANSACTION_ITEMS_MAX>>,
    client_request_token: Option<String>,
    return_consumed_capacity: Option<String>,
    return_item_collection_metrics: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Read {
    get: Option<GetRequest>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Write {
    condition_check: Option<WriteRequest>,
    put: Option<WriteRequest>,
    update: Option<WriteRequest>,
    delete: Option<WriteRequest>,
}

impl<T> Request<T> {
    /// Returns the items, the report of capacity, and whether item collections are wanted.
    fn take_items(&mut self) -> Result<(Vec<T>, Consumed, bool)> {
        let mut check = Constraints::default();
        let consumed = Consumed::new(&mut check, &self.return_consumed_capacity);
        let wants_collections = wants_collections(&mut check, &self.return_item_collection_metrics);
        check.required("transactItems", &self.transact_items);
        if let Some(items) = &self.transact_items {
            check.list_length("transactItems", items.length, 1..=TRANSACTION_ITEMS_MAX);
        }
        check.text("clientRequestToken", &self.client_request_token, 1..=36);
        check.finish()?;
        Ok((
            self.transact_items
                .take()
                .map(|it| it.members)
                .unwrap_or_default(),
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

/// Checks everything that does not depend on the tables.
fn check_reads(items: &[Deferred<Read>]) -> Result<()> {
    let mut check = Constraints::default();
    let mut projections: Result<()> = Ok(());
    for (item, number) in items.iter().zip(1..) {
        let get = item.decode()?.get;
        check.required(&format!("transactItems.{number}.member.get"), &get);
        if let Some(get) = get {
            check.required(&format!("transactItems.{number}.member.get.key"), &get.key);
            projections = projections.and_then(|()| get.projection().map(drop));
        }
    }
    check.finish()?;
    projections
}

/// Decodes an item that has passed [`check_reads`].
fn get_of(item: &Deferred<Read>) -> Result<GetRequest> {
    let get = item.decode()?.get;
    get.ok_or_else(|| Error::internal("internal error: a checked item has no member Get"))
}

/// Reads items in one transaction. If their values do not fit into the memory budget, waits for memory and reads again.
async fn read_together(
    native: &Native,
    addresses: Vec<Address>,
    tables: &[Arc<Table>],
) -> Result<(Vec<Observed>, ReplyHeader)> {
    let rows = Vec::from_iter(addresses.into_iter().map(|it| (it, Access::Read)));
    let held = native.hold(READ_COPIES);
    loop {
        let keep = |values: &[Observed]| Verdict::Commit(vec![None; values.len()]);
        let read = native.transact(rows.clone(), 0, keep).await;
        let (values, header) = read.map_err(|it| error_of(it, tables))?;
        let bytes = Observed::total_bytes(&values);
        if let Some(values) = held.keep_or_wait(values, bytes).await? {
            return Ok((values, header));
        }
    }
}

pub(super) async fn get(call: &Call<'_>, mut request: Request<Deferred<Read>>) -> Result<Response> {
    let (items, mut consumed, _) = request.take_items()?;
    check_reads(&items)?;
    let (mut tables, mut addresses) = (Vec::new(), Vec::new());
    for item in &items {
        let get = get_of(item)?;
        let table = call.table(get.table_name.as_deref(), true).await?;
        addresses.push(table.address_of_key(&get.key.unwrap_or_default()));
        tables.push(table);
    }
    let addresses = unless_canceled(addresses)?;
    check_distinct(addresses.iter(), DUPLICATES)?;
    let admitted = admit_all(call, tables.iter().map(|it| (&**it, vec![Verb::Get])))?;
    let read = read_together(&call.native, addresses, &tables).await;
    let (values, header) = end_all(admitted, read)?;
    call.note(&header);
    consumed.transactional = Some("ReadCapacityUnits");
    let stored = Observed::total_bytes(&values);
    let response = process_json(stored, || responses(values, &items, &tables, &mut consumed))?;
    Ok(response.with("ConsumedCapacity", consumed.by_table()))
}

/// The selected attributes of the items that a transaction has read.
fn responses(
    values: Vec<Observed>,
    items: &[Deferred<Read>],
    tables: &[Arc<Table>],
    consumed: &mut Consumed,
) -> Result<Response> {
    let (mut response, mut bytes) = (Response::default(), 0);
    response.begin_list("Responses");
    for ((row, item), table) in values.into_iter().zip(items).zip(tables) {
        let projection = get_of(item)?.projection()?;
        let (item, size) = select(row.value.as_ref(), projection.as_ref())?;
        bytes += size;
        check_size(bytes)?;
        consumed.read(table, None, size, true);
        response.push(&BTreeMap::from_iter(
            item.filter(|it| !it.is_empty()).map(|it| ("Item", it)),
        ));
    }
    response.end_list();
    Ok(response)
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

/// The result of [`check_writes`].
struct CheckedWrites {
    digest: Option<String>,
    /// The size of all items.
    bytes: usize,
    /// For each item, its parsed form if that is small. The other items are parsed for each use.
    kept: Vec<Option<writes::ParsedWrite>>,
}

/// Checks everything that does not depend on the tables.
fn check_writes(items: &[Deferred<Write>], needs_digest: bool) -> Result<CheckedWrites> {
    let (mut hash, mut bytes, mut kept) = (needs_digest.then(ListHash::new), 0, Vec::new());
    for (item, number) in items.iter().zip(1..) {
        let write = item.decode()?;
        if let Some(hash) = &mut hash {
            hash.push(&write)?;
        }
        let write = write.parse(number)?;
        bytes += write.bytes;
        let is_small = item.is_small() && write.expression_bytes <= KEPT_EXPRESSION_BYTES_MAX;
        kept.push(is_small.then_some(write));
    }
    check_size(bytes)?;
    Ok(CheckedWrites {
        digest: hash.map(ListHash::finish),
        bytes,
        kept,
    })
}

/// Looks up the tables of the items. Returns the step of each item, and the permissions that it needs.
async fn steps_of(
    call: &Call<'_>,
    items: Vec<Deferred<Write>>,
    kept: Vec<Option<writes::ParsedWrite>>,
) -> Result<(Vec<Step>, Vec<Vec<Verb>>)> {
    let (mut steps, mut permissions) = (Vec::new(), Vec::new());
    for ((item, kept), number) in items.into_iter().zip(kept).zip(1..) {
        let (write, rebuild) = match kept {
            Some(write) => (write, None),
            None => {
                let write = item.decode()?.parse(number)?;
                let rebuild: Rebuild = Box::new(move |table: Arc<Table>| {
                    item.decode()?.parse(number)?.into_mutation(table)
                });
                (write, Some(rebuild))
            }
        };
        let table = call.table(Some(&write.table_name), true).await?;
        match write.into_mutation(table) {
            Ok(mutation) => {
                permissions.push(writes::permissions(&mutation, false));
                steps.push(Ok(Step::new(mutation, rebuild)));
            }
            Err(error) if error.is_schema_mismatch => steps.push(Err(error)),
            Err(error) => return Err(error),
        }
    }
    Ok((unless_canceled(steps)?, permissions))
}

pub(super) async fn write(
    call: &Call<'_>,
    mut request: Request<Deferred<Write>>,
) -> Result<Response> {
    let (items, mut consumed, wants_collections) = request.take_items()?;
    // The ID of a request without a token is longer than any token.
    let token = request
        .client_request_token
        .or_else(|| call.id.map(|it| format!("{:040x}", it.digest)));
    let CheckedWrites {
        digest,
        bytes,
        kept,
    } = check_writes(&items, token.is_some())?;
    let claimant = digest.map(|it| Claimant::new(&call.service.node, it, call.attempt));
    let (steps, permissions) = steps_of(call, items, kept).await?;
    check_distinct(steps.iter().map(|it| &it.address), DUPLICATES)?;
    let tables: Vec<_> = steps.iter().map(|it| Arc::clone(&it.table)).collect();
    let admitted = admit_all(call, tables.iter().map(|it| &**it).zip(permissions))?;
    let (native, writers) = (&call.native, &call.service.writers);
    let run = async {
        let token = match token.as_deref().zip(claimant) {
            Some((token, claimant)) => {
                let name = [call.client.name(), token];
                Some(Token::new(native, call.service.started, name, claimant, &tables).await?)
            }
            None => None,
        };
        let transaction = Transaction::new(&native.node, steps, token, call.attempt.is_in_doubt)?;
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
    for (table, images) in tables.iter().zip(&committed.images) {
        match committed.is_replay {
            true => consumed.read(table, None, select(images.old.as_ref(), None)?.1, true),
            false => consumed.write(table, images)?,
        }
    }
    let keys = transaction.steps.iter().map(|it| (&*it.table, &it.key));
    let collections = wants_collections.then(|| collections(keys));
    Ok(Response::default()
        .with("ConsumedCapacity", consumed.by_table())
        .with("ItemCollectionMetrics", collections))
}

#[cfg(test)]
mod tests {
    use hansa_node::cipher::sha256;

    use super::*;
    use crate::parsing::parse;

    fn items_of(members: &str) -> Result<Vec<Deferred<Write>>> {
        let json = format!(r#"{{"TransactItems":[{members}]}}"#);
        let mut request: Request<Deferred<Write>> = parse(json.as_bytes())?;
        Ok(request.take_items()?.0)
    }

    #[test]
    fn digest_of_a_transaction_covers_the_normalized_list_of_its_items() {
        let members = r#"{"Put": {"TableName": "Orders", "Item": {"p": {"N": "1.0"}}}},
            {"Delete": {"TableName": "Orders", "Key": {"p": {"N": "2"}}, "Item": null}}"#;
        let trees: Vec<Write> = serde_json::from_str(&format!("[{members}]")).unwrap();
        let digest = sha256(&serde_json::to_vec(&trees).unwrap());
        let items = items_of(members).unwrap();
        let checked = check_writes(&items, true).unwrap();
        assert_eq!((checked.digest, checked.bytes), (Some(digest), 6));
        assert_eq!(check_writes(&items, false).unwrap().digest, None);
    }

    #[test]
    fn transaction_keeps_only_its_small_items_parsed() {
        let put = |value_bytes: usize, name_bytes: usize| {
            let (value, name) = ("v".repeat(value_bytes), "n".repeat(name_bytes));
            format!(
                r#"{{"Put":{{"TableName":"Orders","Item":{{"p":{{"S":"{value}"}}}},
                "ConditionExpression":"attribute_exists({name})"}}}}"#
            )
        };
        let items = items_of(&[put(1000, 10), put(3000, 10), put(10, 250)].join(",")).unwrap();
        let kept = check_writes(&items, false).unwrap().kept;
        let is_kept = Vec::from_iter(kept.iter().map(Option::is_some));
        assert_eq!(is_kept, [true, false, false]);
    }

    #[test]
    fn transaction_with_too_many_items_reports_their_number() {
        let message = items_of(&["{}"; 1000].join(",")).err().unwrap().message;
        assert!(
            message.contains("'[1000 members]' at 'transactItems'"),
            "{message}"
        );
    }

    #[test]
    fn parsing_of_a_write_stops_at_twice_the_limit_of_a_parameter() {
        // No input is complete, so only an early stop gives these errors.
        let error = |parameter: &str, member: &str, count: usize| {
            let json = format!(r#"{{"{parameter}":{{{}"#, member.repeat(count));
            parse::<WriteRequest>(json.as_bytes())
                .err()
                .unwrap()
                .message
        };
        let large = format!(r#""a":{{"S":"{}"}},"#, "x".repeat(1000));
        assert!(error("Item", &large, 900).contains("Item size"));
        assert!(error("Key", &large, 900).contains("Item size"));
        assert!(error("ExpressionAttributeNames", r#""a":"","#, 17_000).contains("2 MB"));
        assert!(error("ExpressionAttributeValues", r#""a":{"S":""},"#, 17_000).contains("2 MB"));
    }
}
