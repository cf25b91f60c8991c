//! The parameter `ReplicaUpdates` of `UpdateTable`. A table's keyspace decides where it is stored, so replicas are only checked and recorded.
//! The exception is the first eventually consistent replica of a strong table, which moves the table (`catalog/changes.rs`).

use std::collections::BTreeMap;

use futures_util::future::FutureExt as _;

use super::create::check_keyspace;
use super::protections;
use super::request::{Replica, TableRequest, text};
use crate::call::Call;
use crate::catalog::rows::{REGIONAL_KEYSPACE, Settings};
use crate::error::{Error, Result, ensure, invalid};
use crate::limits::REPLICAS_MAX;
use crate::table::{ReplicaSettings, Status, Table};

const USE_TAG: &str = "omit the replica, because the table is already in all regions of its keyspace, or set MultiRegionConsistency to STRONG, or create the table with the tag hansa:keyspace and the name of a regional keyspace";

pub(super) const DELETES_EVERYWHERE: &str = "DeleteTable would delete the table in all regions; remove this region's replica with UpdateTable";

pub(super) fn is_protected(call: &Call<'_>, table: &Table) -> bool {
    match table.has_replica_in(call.region) {
        true => table.protected_replicas.iter().any(|it| it == call.region),
        false => table.is_protected,
    }
}

/// Whether the request adds an eventually consistent replica to a strong table. As in DynamoDB, that is the default for the first replica.
fn makes_regional(table: &Table, request: &TableRequest) -> bool {
    let is_eventual = request
        .multi_region_consistency
        .as_ref()
        .map_or(table.replicas.is_empty(), |it| it == "EVENTUAL");
    is_eventual && !table.is_regional && request.adds_replica()
}

/// Checks that the table can move to the regional keyspace, if the request requires that.
pub(super) async fn check_move(
    call: &Call<'_>,
    table: &Table,
    request: &TableRequest,
) -> Result<bool> {
    if !makes_regional(table, request) {
        return Ok(false);
    }
    let (catalog, node) = (&call.service.catalog, &call.service.node);
    let moved = Table {
        keyspace: REGIONAL_KEYSPACE.to_owned(),
        ..table.clone()
    };
    let target = check_keyspace(call, REGIONAL_KEYSPACE)
        .ok()
        .filter(|it| it.is_regional);
    let target = target.ok_or_else(|| {
        invalid(format!(
            "The regional keyspace `{REGIONAL_KEYSPACE}` does not exist; run `hansa dynamodb init`"
        ))
    })?;
    let check = async {
        // The data must not reach further regions, and only the catalog's quorum can pause the writes.
        ensure!(
            node.keyspace(&table.keyspace)?.regions == target.regions
                && catalog.shares_quorum(&table.keyspace)?,
            invalid(format!(
                "A table in keyspace `{}` cannot become eventually consistent; {USE_TAG}",
                table.keyspace
            ))
        );
        ensure!(
            table.replicas.is_empty() && table.is_empty(&call.native).await?,
            invalid(format!(
                "Only a table without items, stream records and replicas can become eventually consistent; {USE_TAG}, such as {REGIONAL_KEYSPACE}"
            ))
        );
        protections::check_recovery_after_move(call, table, REGIONAL_KEYSPACE)?;
        Ok(table.clone())
    };
    call.administer("update_table", &moved, check.boxed())
        .await
        .map(|_| true)
}

/// `may_move` is the result of [`check_move`].
pub(super) fn update(
    call: &Call<'_>,
    table: &mut Table,
    request: &TableRequest,
    settings: &Settings,
    may_move: bool,
) -> Result<()> {
    if makes_regional(table, request) {
        ensure!(
            may_move && table.replicas.is_empty(),
            invalid("The replicas of the table have changed; try again")
        );
        (table.is_moving, table.status) = (true, Status::Updating);
    }
    for action in request.replica_updates.iter().flatten() {
        match (&action.create, &action.update, &action.delete) {
            (Some(replica), None, None) => {
                ensure!(
                    !table.is_regional
                        || request.multi_region_consistency.as_deref() != Some("STRONG"),
                    invalid(
                        "A regional table cannot become strongly consistent; set MultiRegionConsistency to EVENTUAL, or create another table"
                    )
                );
                add(call, table, replica, settings)?;
            }
            (None, Some(replica), None) => {
                let region = text(&replica.region_name);
                // Terraform changes the key of the table's own region in the same way.
                ensure!(
                    table.has_replica_in(region) || region == table.source_region,
                    no_replica(region)
                );
                record(table, replica);
            }
            (None, None, Some(replica)) => {
                let region = text(&replica.region_name);
                ensure!(
                    table.protected_replicas.iter().all(|it| it != region),
                    invalid(format!(
                        "The replica in region {region} has deletion protection; disable it first"
                    ))
                );
                let at = table.replicas.iter().position(|it| it == region);
                table.replicas.remove(at.ok_or_else(|| no_replica(region))?);
                table.replica_settings.remove(region);
            }
            _ => {
                return Err(invalid(
                    "A replica update must have exactly one of Create, Update and Delete",
                ));
            }
        }
    }
    Ok(())
}

/// Terraform deletes an `aws_dynamodb_table_replica` again with its table, and ignores the error only if it has DynamoDB's words.
fn no_replica(region: &str) -> Error {
    invalid(format!(
        "Replica specified in the Replica Update or Replica Delete action of the request was not found: the table has no replica in \
         region {region}"
    ))
}

/// Requires that a replica's region is a voter of the table's keyspace, or an AWS region that the operator has mapped to a voter.
fn check_region(call: &Call<'_>, keyspace: &str, region: &str, settings: &Settings) -> Result<()> {
    let voters = call.service.node.keyspace(keyspace)?.voters;
    let mapped = settings.region_for(region);
    if voters.iter().any(|it| it == region || Some(it) == mapped) {
        return Ok(());
    }
    let stands_for = mapped.map_or_else(String::new, |it| format!(", which stands for `{it}`,"));
    Err(invalid(format!(
        "Region `{region}`{stands_for} does not vote for keyspace `{keyspace}`; use one of {}, or add the region with `hansa topology \
         apply`. To map an AWS region to one of them, an operator can run `hansa dynamodb init --aws-region {region}=REGION`",
        voters.join(", ")
    )))
}

fn add(call: &Call<'_>, table: &mut Table, replica: &Replica, settings: &Settings) -> Result<()> {
    let region = text(&replica.region_name);
    check_region(call, &table.keyspace, region, settings)?;
    ensure!(
        table.replicas.iter().all(|it| it != region),
        invalid(format!(
            "The table already has a replica in region {region}"
        ))
    );
    ensure!(
        table.replicas.len() < REPLICAS_MAX,
        invalid(format!("A table can have at most {REPLICAS_MAX} replicas"))
    );
    if table.replicas.is_empty() {
        table.source_region = call.region.to_owned();
    }
    table.replicas.push(region.to_owned());
    if table.has_replica_in(region) {
        let own = ReplicaSettings {
            tags: Some(BTreeMap::new()),
            ..ReplicaSettings::default()
        };
        table.replica_settings.insert(region.to_owned(), own);
        record(table, replica);
    }
    Ok(())
}

/// Records the settings that are given for a region, and keeps the others.
fn record(table: &mut Table, given: &Replica) {
    let region = text(&given.region_name);
    if let Some(key) = &given.key {
        table.protections_in_mut(region).key = Some(key.clone());
    }
    let Some(class) = given.table_class_override.clone() else {
        return;
    };
    if table.has_replica_in(region) {
        let own = table.replica_settings.entry(region.to_owned()).or_default();
        own.class = Some(class);
    } else {
        table.class = Some(class);
    }
}
