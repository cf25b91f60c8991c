//! The conformance suite's operations `transact` and `transaction`.

use hansa_client::{
    Bytes, Call, Consistency, Error, Etag, Expiry, FailedItem, Field, Item, ItemRow, Transaction,
    Written,
};
use serde_json::{Value as Json, json};

use super::operations::{Target, call, field, found, key, set};
use super::values::{Arguments, from_bytes};

pub(super) async fn transact(target: &Target, arguments: &mut Arguments) -> Result<Json, Error> {
    let items = arguments.list("items").into_iter().map(item);
    let count = items.len();
    let reply = call!(target, transact()).items(items).await?;
    let rows: Vec<Json> = (0..count)
        .filter_map(|it| reply.row(it).ok())
        .map(row)
        .collect();
    let written: Vec<Json> = (0..count)
        .filter_map(|it| reply.written(it).ok())
        .map(row)
        .collect();
    Ok(json!({
        "rows": rows,
        "written": written,
        "replayed": reply.replayed,
        "transaction_id": reply.transaction_id,
        "receipt": reply.receipt,
    }))
}

fn item(mut arguments: Arguments) -> Item {
    let mut item = Item::new(arguments.text("keyspace"), key(&mut arguments));
    item = set(item, field_name(&mut arguments), Item::field);
    item = set(
        item,
        arguments.optional_bytes("if_etag").map(Etag),
        Item::if_etag,
    );
    item = set(item, arguments.optional_bytes("if_value"), Item::if_value);
    item = set(item, arguments.integer("if_at_least"), Item::if_at_least);
    item = set(item, arguments.optional_bytes("put"), Item::put);
    item = set(item, arguments.integer("add"), Item::add);
    item = set(item, arguments.milliseconds("ttl_ms"), Item::ttl);
    for (flag, method) in [
        ("if_found", Item::if_found as fn(Item) -> Item),
        ("if_absent", Item::if_absent),
        ("delete", Item::delete),
        ("keep_ttl", Item::keep_ttl),
        ("read", Item::read),
    ] {
        if arguments.flag(flag) {
            item = method(item);
        }
    }
    item
}

fn field_name(arguments: &mut Arguments) -> Option<Bytes> {
    match field(arguments)? {
        Field::Register(name) => Some(name),
        other => panic!("{other:?} is not a register field"),
    }
}

fn row(row: &ItemRow) -> Json {
    found(&row.found, row.fence)
}

pub(super) fn failed_item(item: &FailedItem) -> Json {
    json!({"index": item.index, "reason": item.reason, "current": item.current.as_ref().map(row)})
}

/// The error type of a case's function.
enum Failure {
    /// The application's own error, with the values that the run has read.
    Thrown(Vec<Json>),
    Sdk(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Sdk(error)
    }
}

/// One call of a case's function.
enum Step {
    Interfere(Box<Call<Written>>),
    Other(Json),
}

pub(super) async fn transaction(target: &Target, arguments: &mut Arguments) -> Result<Json, Error> {
    let step = |mut it: Arguments| {
        let written = Json::from(it.rest());
        if written["call"] != "interfere" {
            return Step::Other(written);
        }
        let it = &mut Arguments::of(written);
        it.take("call");
        let put = call!(target, put(it.text("keyspace"), key(it), it.bytes("value")));
        Step::Interfere(Box::new(
            set(put, field(it), Call::field).level(Consistency::Strong),
        ))
    };
    let steps: Vec<Step> = arguments.list("calls").into_iter().map(step).collect();
    let mut runs = 0;
    let function = |tx| {
        runs += 1;
        run(tx, &steps, runs == 1)
    };
    let (values, thrown) = match call!(target, transaction(function)).await {
        Ok(values) => (values, false),
        Err(Failure::Thrown(values)) => (values, true),
        Err(Failure::Sdk(error)) => return Err(error),
    };
    Ok(json!({"runs": runs, "values": values, "thrown": thrown}))
}

async fn run(tx: Transaction, steps: &[Step], is_first: bool) -> Result<Vec<Json>, Failure> {
    let mut values = Vec::new();
    for step in steps {
        match step {
            Step::Interfere(put) if is_first => drop(Call::clone(put).await?),
            Step::Interfere(_) => {}
            Step::Other(call) if call["call"] == "throw" => return Err(Failure::Thrown(values)),
            Step::Other(call) => values.extend(perform(&tx, Arguments::of(call.clone())).await?),
        }
    }
    Ok(values)
}

fn expiry_kind(expiry: Expiry) -> Option<Bytes> {
    Some(Bytes::from(match expiry {
        Expiry::Absent => "absent",
        Expiry::Never => "never",
        Expiry::At(_) => "at",
        Expiry::Ttl(_) => "ttl",
        Expiry::KeyspaceDefault => "default",
        other => panic!("unknown expiry {other:?}"),
    }))
}

/// Returns the result if the call is a read.
async fn perform(tx: &Transaction, mut call: Arguments) -> Result<Option<Json>, Error> {
    let (keyspace, key) = (call.text("keyspace"), key(&mut call));
    let read = |value: Option<Bytes>| Some(json!(value.as_ref().map(from_bytes)));
    match (call.text("call").as_str(), field_name(&mut call)) {
        ("get", None) => return tx.get(keyspace, key).await.map(read),
        ("get", Some(name)) => return tx.get_field(keyspace, key, name).await.map(read),
        ("expiry", None) => return tx.expiry(keyspace, key).await.map(expiry_kind).map(read),
        ("expiry", Some(name)) => {
            let expiry = tx.field_expiry(keyspace, key, name).await?;
            return Ok(read(expiry_kind(expiry)));
        }
        ("put", field) => {
            let value = call.bytes("value");
            match (field, call.flag("keep_ttl"), call.milliseconds("ttl_ms")) {
                (None, true, ttl) => tx.put_keeping_ttl(keyspace, key, value, ttl),
                (None, false, Some(ttl)) => tx.put_with_ttl(keyspace, key, value, ttl),
                (None, false, None) => tx.put(keyspace, key, value),
                (Some(name), true, ttl) => {
                    tx.put_field_keeping_ttl(keyspace, key, name, value, ttl)
                }
                (Some(name), false, None) => tx.put_field(keyspace, key, name, value),
                (Some(_), false, Some(_)) => panic!("`put_field` does not take a time to live"),
            }
        }
        ("delete", None) => tx.delete(keyspace, key),
        ("delete", Some(name)) => tx.delete_field(keyspace, key, name),
        (other, _) => panic!("unknown call `{other}`"),
    }
    Ok(None)
}
