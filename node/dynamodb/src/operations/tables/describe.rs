//! The operations that describe and list tables.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::request::Reason;
use hansa_node::audit::timestamp;
use hansa_proto::v1::Level;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value as Json, json};

use super::protections::{encryption_description, is_encrypted, key_in};
use super::schema::WARM_DEFAULT;
use crate::call::{Call, Response, without_nulls};
use crate::catalog::rows::{self, Kind, Statistics};
use crate::constraints::{Constraints, table_name};
use crate::error::{Result, ensure, invalid};
use crate::table::{Capacity, Index, KeySchema, Status, Stream, Table};

/// How long a response waits for its change to complete. Most changes do, which helps programs that were tested only with an emulator.
const COMPLETE_WITHIN: Duration = Duration::from_secs(4);

/// The members of a description that DynamoDB omits in the response to `DeleteTable`.
const OMITTED_AFTER_DELETION: [&str; 5] = [
    "AttributeDefinitions",
    "CreationDateTime",
    "GlobalSecondaryIndexes",
    "KeySchema",
    "LocalSecondaryIndexes",
];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct Named {
    pub(super) table_name: Option<String>,
}

pub(super) fn required_name(given: &Option<String>) -> Result<&str> {
    ensure!(
        given.is_some(),
        invalid("The parameter 'TableName' is required but was not present in the request")
    );
    table_name(given.as_deref())
}

pub(in crate::operations) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

pub(in crate::operations) fn stream_label(stream: &Stream) -> String {
    format!(
        "{}.{:03}",
        timestamp(stream.created_ms / 1000).trim_end_matches('Z'),
        stream.created_ms % 1000
    )
}

pub(in crate::operations) fn stream_arn(call: &Call<'_>, table: &Table, stream: &Stream) -> String {
    format!("{}/stream/{}", call.arn(table), stream_label(stream))
}

pub(in crate::operations) fn key_schema(keys: &KeySchema) -> Json {
    let elements = keys
        .partition
        .iter()
        .map(|it| (it, "HASH"))
        .chain(keys.sort.iter().map(|it| (it, "RANGE")));
    elements
        .map(|(it, kind)| json!({"AttributeName": it.name, "KeyType": kind}))
        .collect()
}

fn with_capacity(mut object: Json, capacity: &Capacity, status: Status) -> Json {
    let [read, write] = capacity.provisioned.unwrap_or_default();
    object["ProvisionedThroughput"] = json!({"NumberOfDecreasesToday": 0, "ReadCapacityUnits": read, "WriteCapacityUnits": write});
    let [read, write] = [0, 1]
        .map(|at| capacity.warm[at].unwrap_or(capacity.provisioned.unwrap_or(WARM_DEFAULT)[at]));
    object["WarmThroughput"] =
        json!({"ReadUnitsPerSecond": read, "WriteUnitsPerSecond": write, "Status": status});
    if capacity.on_demand != [None; 2] {
        let [read, write] = capacity.on_demand;
        object["OnDemandThroughput"] =
            without_nulls(json!({"MaxReadRequestUnits": read, "MaxWriteRequestUnits": write}));
    }
    without_nulls(object)
}

fn index_description(
    call: &Call<'_>,
    table: &Table,
    index: &Index,
    statistics: &Statistics,
) -> Json {
    let projection = match index.included.as_deref() {
        None => json!({"ProjectionType": "ALL"}),
        Some([]) => json!({"ProjectionType": "KEYS_ONLY"}),
        Some(names) => json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": names}),
    };
    let [items, bytes] = statistics.get(&index.name).copied().unwrap_or_default();
    let mut object = json!({
        "IndexName": index.name,
        "IndexArn": format!("{}/index/{}", call.arn(table), index.name),
        "KeySchema": key_schema(&index.keys),
        "Projection": projection,
        "ItemCount": items,
        "IndexSizeBytes": bytes,
    });
    if index.is_local {
        return object;
    }
    object["IndexStatus"] = json!(index.status);
    object["Backfilling"] = json!(
        (index.status == Status::Creating && table.status != Status::Creating)
            .then_some(table.status == Status::Active)
    );
    with_capacity(object, &index.capacity, index.status)
}

fn replica_description(table: &Table, region: &str, status: Status) -> Json {
    let class = table.class_override(region);
    without_nulls(json!({
        "RegionName": region,
        "ReplicaStatus": status,
        "KMSMasterKeyId": key_in(table, region),
        "ReplicaTableClassSummary": class.map(|it| json!({"TableClass": it})),
    }))
}

/// As in DynamoDB, a restored table has a new ID. That shows a reader of its stream that the items may be older than those it has seen.
/// A table whose keyspace was dropped has another ID too. Fails if this node cannot tell whether the keyspace exists.
fn table_id(call: &Call<'_>, table: &Table) -> Result<String> {
    let (first, last) = table.generation.split_at_checked(8).unwrap_or_default();
    let (variant, restore) = match call.service.node.keyspace(&table.keyspace) {
        Ok(facts) => ("8000", facts.restore_id.unwrap_or_default()),
        Err(failure) if failure.has_reason(Reason::UnknownKeyspace) => ("9000", 0),
        Err(failure) => return Err(failure.into()),
    };
    let (high, low) = ((restore >> 16) & 0xffff, restore & 0xffff);
    Ok(format!("{first}-{high:04x}-4000-{variant}-{low:04x}{last}"))
}

fn description(call: &Call<'_>, table: &Table, id: Option<&str>, statistics: &Statistics) -> Json {
    let indexes = |is_local: bool| {
        let all = table.indexes.iter().filter(|it| it.is_local == is_local);
        Some(Vec::from_iter(
            all.map(|it| index_description(call, table, it, statistics)),
        ))
        .filter(|it| !it.is_empty())
    };
    let attributes = BTreeSet::from_iter(table.key_attributes()).into_iter();
    let [items, bytes] = statistics.get("").copied().unwrap_or_default();
    let billing = json!({"BillingMode": "PAY_PER_REQUEST", "LastUpdateToPayPerRequestDateTime": seconds(table.created_ms)});
    let class = table.class_override(call.region).or(table.class.as_ref());
    let mut object = json!({
        "TableName": table.name,
        "TableArn": call.arn(table),
        "TableId": id,
        "TableStatus": table.status,
        "CreationDateTime": seconds(table.created_ms),
        "AttributeDefinitions": Json::from_iter(attributes.map(|it| json!({"AttributeName": it.name, "AttributeType": it.type_name}))),
        "KeySchema": key_schema(&table.keys),
        "LocalSecondaryIndexes": indexes(true),
        "GlobalSecondaryIndexes": indexes(false),
        "ItemCount": items,
        "TableSizeBytes": bytes,
        "BillingModeSummary": table.capacity.provisioned.is_none().then_some(billing),
        "TableClassSummary": class.map(|it| json!({"TableClass": it})),
        "SSEDescription": encryption_description(table, call.region),
        "DeletionProtectionEnabled": super::replicas::is_protected(call, table),
        "StreamSpecification": table.enabled_stream().map(|it| json!({"StreamEnabled": true, "StreamViewType": it.view})),
        "LatestStreamLabel": table.streams.last().map(stream_label),
        "LatestStreamArn": table.streams.last().map(|it| stream_arn(call, table, it)),
    });
    if !table.replicas.is_empty() {
        object["GlobalTableVersion"] = json!("2019.11.21");
        object["MultiRegionConsistency"] = json!(if table.is_regional || table.is_moving {
            "EVENTUAL"
        } else {
            "STRONG"
        });
        let status = if table.is_moving {
            Status::Creating
        } else {
            Status::Active
        };
        object["Replicas"] = table
            .replicas
            .iter()
            // Each region lists the others.
            .map(|it| {
                if it == call.region {
                    &table.source_region
                } else {
                    it
                }
            })
            .map(|it| replica_description(table, it, status))
            .collect();
    }
    with_capacity(object, &table.capacity, table.status)
}

async fn statistics(call: &Call<'_>, table: &Table) -> Result<Statistics> {
    Ok(rows::read(
        &call.native,
        Kind::Statistics,
        &table.generation,
        Level::Eventual,
    )
    .await?
    .unwrap_or_default())
}

/// Responds to a change that is stored. As in DynamoDB, the description shows the table at the start of the change.
pub(super) async fn changed(call: &Call<'_>, mut table: Table) -> Result<Response> {
    // The change must not be reported as failed only because the approximate counts, the state of encryption or the ID are unavailable.
    let statistics = statistics(call, &table).await.unwrap_or_default();
    let has_encryption = is_encrypted(call, &table).await.unwrap_or(false);
    let _ = tokio::time::timeout(
        COMPLETE_WITHIN,
        call.service.catalog.await_completion(&table),
    )
    .await;
    if !has_encryption {
        table.disable_encryption();
    }
    let id = table_id(call, &table).ok();
    let mut object = description(call, &table, id.as_deref(), &statistics);
    if table.status == Status::Deleting {
        for member in OMITTED_AFTER_DELETION {
            object[member] = Json::Null;
        }
    }
    Ok(Response::of("TableDescription", without_nulls(object)))
}

pub(in crate::operations) async fn table(call: &Call<'_>, request: Named) -> Result<Response> {
    let stored = call
        .definition(Some(required_name(&request.table_name)?))
        .await?;
    let mut table = Table::clone(&stored);
    if !is_encrypted(call, &table).await? {
        table.disable_encryption();
    }
    let statistics = statistics(call, &table).await?;
    let id = table_id(call, &table)?;
    Ok(Response::of(
        "Table",
        description(call, &table, Some(id.as_str()), &statistics),
    ))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct ListRequest {
    exclusive_start_table_name: Option<String>,
    limit: Option<i64>,
}

pub(in crate::operations) async fn list_tables(
    call: &Call<'_>,
    request: ListRequest,
) -> Result<Response> {
    let (mut check, start) = (
        Constraints::default(),
        request.exclusive_start_table_name.as_deref(),
    );
    check.number("limit", request.limit, 1..=100);
    check.name("exclusiveStartTableName", start);
    check.finish()?;
    let tables = call.service.catalog.list(&call.native).await?;
    let mut rest = tables
        .iter()
        .filter(|it| Some(it.name.as_str()) > start && call.is_visible(it));
    let names: Vec<&String> = rest
        .by_ref()
        .take(request.limit.unwrap_or(100) as usize)
        .map(|it| &it.name)
        .collect();
    Ok(Response::of("TableNames", &names)
        .with("LastEvaluatedTableName", rest.next().and(names.last())))
}

pub(in crate::operations) async fn time_to_live(
    call: &Call<'_>,
    request: Named,
) -> Result<Response> {
    let description = match &call
        .definition(Some(required_name(&request.table_name)?))
        .await?
        .ttl_attribute
    {
        Some(name) => json!({"TimeToLiveStatus": "ENABLED", "AttributeName": name}),
        None => json!({"TimeToLiveStatus": "DISABLED"}),
    };
    Ok(Response::of("TimeToLiveDescription", description))
}

pub(in crate::operations) async fn endpoints(call: &Call<'_>, _: IgnoredAny) -> Result<Response> {
    Ok(Response::of(
        "Endpoints",
        json!([{"Address": call.host, "CachePeriodInMinutes": 1440}]),
    ))
}

/// Hansa enforces no capacity, so it reports DynamoDB's default quotas.
pub(in crate::operations) async fn limits(_: &Call<'_>, _: IgnoredAny) -> Result<Response> {
    Ok(Response::of("AccountMaxReadCapacityUnits", 80_000)
        .with("AccountMaxWriteCapacityUnits", Some(80_000))
        .with("TableMaxReadCapacityUnits", Some(40_000))
        .with("TableMaxWriteCapacityUnits", Some(40_000)))
}
