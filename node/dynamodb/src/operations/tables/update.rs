//! `UpdateTable`, `UpdateTimeToLive` and `DeleteTable`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::create::settings;
use super::describe::{self, Named, required_name};
use super::request::{Action, IndexRequest, TableRequest, Throughput, Units, text};
use super::schema::{self, Attributes};
use super::{protections, replicas};
use crate::call::{Call, Response};
use crate::constraints::Constraints;
use crate::error::{
    Error, IN_USE, LIMIT_EXCEEDED, NOT_FOUND, Result, ensure, invalid, invalid_parameter,
};
use crate::limits::GLOBAL_INDEXES_MAX;
use crate::table::{Status, Table};

/// A table that is still being created after this time can be deleted, in case its indexes cannot be built.
const STUCK_AFTER_MS: u64 = 60_000;

fn check_usable(table: &Table) -> Result<()> {
    let state = match table.status {
        Status::Creating => "created",
        Status::Deleting => "deleted",
        Status::Updating if table.is_moving => "updated",
        Status::Active | Status::Updating => return Ok(()),
    };
    Err(Error::new(
        IN_USE,
        format!(
            "Attempt to change a resource which is still in use: Table is being {state}: {}",
            table.name
        ),
    ))
}

/// Checks that DynamoDB allows these changes in one request. Returns whether they concern more than the table's billing and provisioned throughput.
fn check_combination(request: &TableRequest, actions: &[Action<IndexRequest>]) -> Result<bool> {
    let is_given = |units: &Option<Units>| {
        units
            .as_ref()
            .is_some_and(|it| it.read.or(it.write).is_some())
    };
    let (throughput, changes_stream) =
        (&request.throughput, request.stream_specification.is_some());
    let exclusive = [
        ("TableClass modification", request.table_class.is_some()),
        (
            "DeletionProtection modification",
            request.deletion_protection_enabled.is_some(),
        ),
        (
            "Server-Side Encryption modification",
            request.encryption.is_some(),
        ),
        ("Replica modification", request.replica_updates.is_some()),
        ("WarmThroughput", is_given(&throughput.warm)),
    ];
    let changes_billing = throughput.provisioned.is_some() || request.billing_mode.is_some();
    let others = [
        changes_billing,
        changes_stream,
        !actions.is_empty(),
        is_given(&throughput.on_demand),
    ];
    let count = exclusive
        .iter()
        .map(|it| it.1)
        .chain(others)
        .filter(|it| *it)
        .count();
    ensure!(
        count > 0,
        invalid(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates or SSESpecification or ReplicaUpdates is required"
        )
    );
    if let Some((change, _)) = exclusive.iter().find(|it| it.1 && count > 1) {
        return Err(invalid_parameter(format!(
            "{change} must be the only operation in the request"
        )));
    }
    if actions.iter().any(|it| it.update.is_none()) {
        ensure!(
            !changes_stream,
            invalid_parameter("You cannot create or delete index while changing stream status")
        );
        ensure!(
            throughput.provisioned.is_none(),
            invalid_parameter("You cannot create or delete index while updating table IOPS")
        );
    }
    Ok(count > usize::from(changes_billing))
}

pub(in crate::operations) async fn update_table(
    call: &Call<'_>,
    request: TableRequest,
) -> Result<Response> {
    match apply_update(call, &request).await {
        Ok(table) => describe::changed(call, table).await,
        Err(error) if request.adds_replica() => Err(protections::with_untaint_advice(error)),
        Err(error) => Err(error),
    }
}

async fn apply_update(call: &Call<'_>, request: &TableRequest) -> Result<Table> {
    let name = required_name(&request.table_name)?;
    request.check(false)?;
    let actions = request
        .global_secondary_index_updates
        .as_deref()
        .unwrap_or_default();
    let changes_more = check_combination(request, actions)?;
    let (attributes, table, settings) = (
        Attributes::of(request)?,
        call.definition(Some(name)).await?,
        settings(call).await?,
    );
    check_usable(&table)?;
    let may_move = replicas::check_move(call, &table, request).await?;
    // Only a client that may change the table gets this error.
    let encryption = protections::check_encryption(call, request, &table.keyspace).await;
    let change = |table: &mut Table| {
        check_usable(table)?;
        encryption.clone()?;
        if let Some(is_enabled) = request.deletion_protection_enabled
            && table.has_replica_in(call.region)
        {
            table.protected_replicas.retain(|it| it != call.region);
            table
                .protected_replicas
                .extend(is_enabled.then(|| call.region.to_owned()));
            return Ok(());
        }
        let before = table.clone();
        let is_provisioned = request
            .billing_mode
            .as_ref()
            .map_or(table.capacity.provisioned.is_some(), |it| {
                it == "PROVISIONED"
            });
        schema::apply_settings(table, request, is_provisioned, &call.service.node)?;
        ensure!(
            request.stream_specification.is_none() || table.streams != before.streams,
            invalid(format!(
                "Table already has no stream to disable: TableName: {name}"
            ))
        );
        if let Some([read, write]) = table
            .capacity
            .provisioned
            .filter(|_| !changes_more && table.capacity == before.capacity)
        {
            return Err(invalid(format!(
                "The provisioned throughput for the table will not change. The requested value equals the current value. Current ReadCapacityUnits provisioned for the table: {read}. Requested ReadCapacityUnits: {read}. Current WriteCapacityUnits provisioned for the table: {write}. Requested WriteCapacityUnits: {write}. Refer to the Amazon DynamoDB Developer Guide for current limits and how to request higher limits."
            )));
        }
        update_indexes(table, actions, &attributes)?;
        schema::check_billing(table)?;
        schema::check_native_indexes(call, table, &settings)?;
        if let Some(given) = &request.encryption {
            protections::apply_encryption(table, call.region, given);
        }
        replicas::update(call, table, request, &settings, may_move)?;
        if table.streams != before.streams || actions.iter().any(|it| it.update.is_none()) {
            table.status = Status::Updating;
        }
        Ok(())
    };
    call.edit("update_table", &table, &change).await
}

fn check_not_redefined(table: &Table, attributes: &Attributes) -> Result<()> {
    for known in table.key_attributes() {
        let is_redefined = attributes
            .0
            .iter()
            .any(|it| it.name == known.name && it != known);
        ensure!(
            !is_redefined,
            invalid_parameter(format!(
                "Attributes cannot be redefined: {} has the type {}",
                known.name, known.type_name
            ))
        );
    }
    Ok(())
}

fn update_indexes(
    table: &mut Table,
    actions: &[Action<IndexRequest>],
    attributes: &Attributes,
) -> Result<()> {
    check_not_redefined(table, attributes)?;
    let (mut named, mut created_or_deleted) = (BTreeSet::new(), 0);
    for action in actions {
        let ((Some(request), None, None)
        | (None, Some(request), None)
        | (None, None, Some(request))) = (&action.create, &action.update, &action.delete)
        else {
            return Err(invalid_parameter(
                "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create, GlobalSecondaryIndexUpdate.Delete must not be null",
            ));
        };
        let name = text(&request.index_name);
        ensure!(
            named.insert(name),
            invalid_parameter(format!(
                "Only one global secondary index update per index is allowed simultaneously. Index: {name}"
            ))
        );
        created_or_deleted += usize::from(action.update.is_none());
        ensure!(
            created_or_deleted <= 1,
            Error::new(
                LIMIT_EXCEEDED,
                "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table"
            )
        );
        match table.indexes.iter_mut().find(|it| it.name == name) {
            Some(_) if action.create.is_some() => {
                return Err(invalid(
                    "Attempting to create an index which already exists",
                ));
            }
            None if action.create.is_some() => {
                schema::add_index(table, request, attributes, false)?
            }
            Some(index) if !index.is_local && action.delete.is_some() => {
                index.status = Status::Deleting
            }
            Some(index) if !index.is_local => {
                ensure!(
                    request.throughput != Throughput::default(),
                    invalid_parameter(format!("The update of index {name} has no throughput"))
                );
                index.capacity.apply(&request.throughput);
            }
            _ => {
                return Err(Error::new(
                    NOT_FOUND,
                    format!("Requested resource not found: Index: {name} not found"),
                ));
            }
        }
    }
    ensure!(
        table.live_indexes().filter(|it| !it.is_local).count() <= GLOBAL_INDEXES_MAX,
        Error::new(
            LIMIT_EXCEEDED,
            format!(
                "Subscriber limit exceeded: Number of global secondary indexes exceeds per-table limit of {GLOBAL_INDEXES_MAX}"
            )
        )
    );
    Ok(())
}

pub(in crate::operations) async fn delete_table(
    call: &Call<'_>,
    request: Named,
) -> Result<Response> {
    let table = call
        .definition(Some(required_name(&request.table_name)?))
        .await?;
    let change = |table: &mut Table| {
        ensure!(
            !table.has_replica_in(call.region),
            invalid(replicas::DELETES_EVERYWHERE)
        );
        ensure!(
            !table.is_protected && table.protected_replicas.is_empty(),
            invalid(
                "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first."
            )
        );
        if table.status == Status::Creating
            && call.service.node.now_ms() < table.created_ms + STUCK_AFTER_MS
        {
            check_usable(table)?;
        }
        table.status = Status::Deleting;
        Ok(())
    };
    describe::changed(call, call.edit("delete_table", &table, &change).await?).await
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct TimeToLiveRequest {
    table_name: Option<String>,
    time_to_live_specification: Option<TimeToLive>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TimeToLive {
    enabled: Option<bool>,
    attribute_name: Option<String>,
}

pub(in crate::operations) async fn update_time_to_live(
    call: &Call<'_>,
    request: TimeToLiveRequest,
) -> Result<Response> {
    let (name, mut check) = (required_name(&request.table_name)?, Constraints::default());
    check.required(
        "timeToLiveSpecification",
        &request.time_to_live_specification,
    );
    if let Some(given) = &request.time_to_live_specification {
        check.required("timeToLiveSpecification.enabled", &given.enabled);
        check.required_text(
            "timeToLiveSpecification.attributeName",
            &given.attribute_name,
            1..=255,
        );
    }
    check.finish()?;
    let (table, given) = (
        call.definition(Some(name)).await?,
        request.time_to_live_specification.unwrap_or_default(),
    );
    let change = |table: &mut Table| {
        check_usable(table)?;
        table.ttl_attribute = match (&table.ttl_attribute, given.enabled == Some(true)) {
            (Some(active), _) if active != text(&given.attribute_name) => {
                return Err(invalid(format!(
                    "TimeToLive is active on a different AttributeName: current AttributeName is {active}"
                )));
            }
            (Some(_), true) => return Err(invalid("TimeToLive is already enabled")),
            (None, false) => return Err(invalid("TimeToLive is already disabled")),
            (_, enables) => given.attribute_name.clone().filter(|_| enables),
        };
        Ok(())
    };
    call.edit("update_table", &table, &change).await?;
    Ok(Response::of("TimeToLiveSpecification", given))
}
