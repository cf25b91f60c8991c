//! `CreateTable`.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use hansa_consistency::request::Reason;
use hansa_node::endpoint::KeyspaceFacts;
use hansa_proto::v1::Level;

use hansa_node::endpoint::LocalNode;

use super::request::TableRequest;
use super::schema::{self, Attributes, names};
use super::{describe, protections, tags};
use crate::call::{Call, Response};
use crate::catalog::rows::{self, DEFAULT_KEYSPACE, Kind, Settings};
use crate::error::{Result, ensure, invalid, invalid_parameter};
use crate::limits::{GLOBAL_INDEXES_MAX, LOCAL_INDEXES_MAX};
use crate::table::{Status, Table};

/// The definition of a new table, without its keyspace.
fn define(request: &TableRequest, node: &LocalNode) -> Result<Table> {
    let name = describe::required_name(&request.table_name)?.to_owned();
    request.check(true)?;
    let attributes = Attributes::of(request)?;
    ensure!(
        request.key_schema.iter().flatten().count() <= attributes.0.len(),
        invalid("Invalid KeySchema: Some index key attribute have no definition")
    );
    let mut table = Table {
        name,
        generation: format!("{:016x}", rand::random::<u64>()),
        created_ms: node.now_ms(),
        keys: attributes.key_schema(&request.key_schema, 1)?,
        ..Table::default()
    };
    schema::apply_settings(
        &mut table,
        request,
        request.billing_mode.as_deref() != Some("PAY_PER_REQUEST"),
        node,
    )?;
    for (scope, given, limit) in [
        ("Local", &request.local_secondary_indexes, LOCAL_INDEXES_MAX),
        (
            "Global",
            &request.global_secondary_indexes,
            GLOBAL_INDEXES_MAX,
        ),
    ] {
        let Some(given) = given else { continue };
        ensure!(
            !given.is_empty(),
            invalid_parameter(format!("List of {scope}SecondaryIndexes is empty"))
        );
        ensure!(
            given.len() <= limit,
            invalid_parameter(format!(
                "Number of {scope}SecondaryIndexes exceeds per-table limit of {limit}"
            ))
        );
        given
            .iter()
            .try_for_each(|it| schema::add_index(&mut table, it, &attributes, scope == "Local"))?;
        table.status = Status::Creating;
    }
    let used = BTreeSet::from_iter(table.key_attributes());
    if used.len() != attributes.0.len() {
        return Err(invalid_parameter(match table.indexes.is_empty() {
            true => "Number of attributes in KeySchema does not exactly match number of attributes defined in AttributeDefinitions".to_owned(),
            false => format!("Some AttributeDefinitions are not used. AttributeDefinitions: [{}], keys used: [{}]", names(&attributes.0), names(used)),
        }));
    }
    schema::check_billing(&table)?;
    table.tags = tags::parse(&request.tags)?;
    Ok(table)
}

/// The default keyspace can decide where personal data is stored, so the settings are read from a quorum.
pub(super) async fn settings(call: &Call<'_>) -> Result<Settings> {
    call.service.catalog.check_initialized()?;
    Ok(rows::read(&call.native, Kind::Settings, "", Level::Strong)
        .await?
        .unwrap_or_default())
}

pub(super) fn check_keyspace(call: &Call<'_>, name: &str) -> Result<KeyspaceFacts> {
    match call.service.node.keyspace(name) {
        Ok(facts) if facts.has_plain_strong_registers && name != rows::KEYSPACE => Ok(facts),
        Err(failure) if failure.has_reason(Reason::NotHere) => Err(failure.into()),
        _ => Err(invalid(format!(
            "Keyspace `{name}` does not exist or cannot hold tables; use a strong_only register keyspace without `ttl`, parts or `encrypted_by`, such as one from `hansa keyspace create NAME --type register --mixing strong_only`"
        ))),
    }
}

pub(in crate::operations) async fn create_table(
    call: &Call<'_>,
    request: TableRequest,
) -> Result<Response> {
    let mut table = define(&request, &call.service.node)?;
    let settings = settings(call).await?;
    if let Some(given) = &request.encryption {
        protections::apply_encryption(&mut table, call.region, given);
    }
    let selected = table
        .tags
        .get(tags::KEYSPACE_TAG)
        .or(settings.default_keyspace.as_ref());
    table.keyspace = selected.map_or(DEFAULT_KEYSPACE, String::as_str).to_owned();
    table.is_regional = check_keyspace(call, &table.keyspace)?.is_regional;
    let create = async {
        protections::check_encryption(call, &request, &table.keyspace).await?;
        schema::check_native_indexes(call, &table, &settings)?;
        call.service
            .catalog
            .create(&call.native, &table)
            .await
            .map(|()| table.clone())
    };
    describe::changed(
        call,
        call.administer("create_table", &table, create.boxed())
            .await?,
    )
    .await
}
