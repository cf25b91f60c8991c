//! The conformance suite's calls for indexes.

use hansa_client::admin::{IndexField, IndexInfo, IndexVerification};
use hansa_client::{Client, Error, IndexQuery, IndexSpec, IndexType, IndexValue};
use serde_json::{Value as Json, json};

use super::operations::{key, set};
use super::values::Arguments;

pub(super) async fn manage(
    operation: &str,
    client: &Client,
    arguments: &mut Arguments,
) -> Result<Json, Error> {
    let keyspace = arguments.text("keyspace");
    if operation == "list_indexes" {
        let indexes = client.list_indexes(&keyspace).await?;
        return Ok(json!({"indexes": indexes.iter().map(info).collect::<Json>()}));
    }
    let name = arguments.text("name");
    if operation == "verify_index" {
        let nodes = client.verify_index(&keyspace, &name).await?;
        return Ok(json!({"nodes": nodes.iter().map(verification).collect::<Json>()}));
    }
    let changed = match operation {
        "create_index" => {
            client
                .create_index(&keyspace, &name, &spec(arguments))
                .await?
        }
        _ => client.drop_index(&keyspace, &name).await?,
    };
    Ok(json!({"changed": changed}))
}

fn spec(arguments: &mut Arguments) -> IndexSpec {
    let index_type = |name: String| *IndexType::ALL.iter().find(|it| it.name() == name).unwrap();
    let mut spec = IndexSpec::new();
    for mut it in arguments.list("match") {
        spec = spec.match_field(it.text("source"), index_type(it.text("type")));
    }
    for mut it in arguments.list("order") {
        spec = spec.order_field(it.text("source"), index_type(it.text("type")));
    }
    if arguments.flag("unique") {
        spec = spec.unique();
    }
    spec = set(
        spec,
        arguments.optional_text("key_prefix"),
        IndexSpec::key_prefix,
    );
    set(
        spec,
        arguments.optional_text("map_field"),
        IndexSpec::map_field,
    )
}

fn info(index: &IndexInfo) -> Json {
    let spec = index.spec.as_ref().unwrap();
    let field = |it: &IndexField| json!({"source": it.source, "type": it.r#type});
    json!({
        "keyspace": index.keyspace,
        "name": index.name,
        "unique": spec.unique,
        "ready": index.ready,
        "checking": index.checking,
        "waiting_for": index.waiting_for,
        "checked_rows": index.checked_rows,
        "duplicates": index.duplicates,
        "match": spec.r#match.iter().map(field).collect::<Json>(),
        "order": spec.order.iter().map(field).collect::<Json>(),
        "key_prefix": String::from_utf8_lossy(&spec.key_prefix),
        "map_field": spec.map_field,
    })
}

fn verification(it: &IndexVerification) -> Json {
    json!({
        "node": it.node,
        "region": it.region,
        "rows": it.rows,
        "missing": it.missing,
        "entries": it.entries,
        "stale": it.stale,
        "error": it.error,
    })
}

/// Takes the index and the conditions of `query_index` from the arguments.
pub(super) fn query(arguments: &mut Arguments) -> IndexQuery {
    let mut query = IndexQuery::of(arguments.text("index"));
    for it in values(arguments, "match") {
        query = query.matching(it);
    }
    for it in values(arguments, "order") {
        query = query.order(it);
    }
    query = set(
        query,
        arguments.optional_bytes("prefix"),
        IndexQuery::prefix,
    );
    query = set(query, arguments.take("gte").map(value), IndexQuery::gte);
    query = set(query, arguments.take("gt").map(value), IndexQuery::gt);
    query = set(query, arguments.take("lte").map(value), IndexQuery::lte);
    query = set(query, arguments.take("lt").map(value), IndexQuery::lt);
    if arguments.flag("duplicates") {
        query = query.duplicates();
    }
    if let Some(mut after) = arguments.take("start_after").map(Arguments::of) {
        query = query.start_after(key(&mut after), values(&mut after, "order"));
    }
    query
}

fn values(arguments: &mut Arguments, name: &str) -> Vec<IndexValue> {
    let items = arguments.take(name).unwrap_or_else(|| json!([]));
    let items: Vec<Json> = serde_json::from_value(items).unwrap();
    items.into_iter().map(value).collect()
}

fn value(item: Json) -> IndexValue {
    match (item.as_i64(), item.as_f64()) {
        (Some(whole), _) => whole.into(),
        (None, Some(number)) => number.into(),
        (None, None) => item.as_str().unwrap().into(),
    }
}
