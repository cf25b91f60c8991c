//! The parameter `ReplicaUpdates` of `UpdateTable`. A table's keyspace decides where it is stored, so replicas are only checked and recorded.
//! The exception is the first eventually consistent replica of a strong table, which moves the table (`catalog/changes.rs`).

use futures_util::future::FutureExt as _;

use super::create::check_keyspace;
use super::request::{TableRequest, text};
use crate::call::Call;
use crate::catalog::rows::REGIONAL_KEYSPACE;
use crate::error::{Result, ensure, invalid};
use crate::table::{Status, Table};

const USE_TAG: &str = "set MultiRegionConsistency to STRONG, or create the table with the tag hansa:keyspace and the name of a regional keyspace";

pub(super) const DELETES_EVERYWHERE: &str = "DeleteTable would delete the table in all regions; remove this region's replica with UpdateTable";

/// Whether the request is signed for the region of a replica. In DynamoDB, it would concern only that replica.
pub(super) fn is_addressed(call: &Call<'_>, table: &Table) -> bool {
    table.source_region != call.region && table.replicas.iter().any(|it| it == call.region)
}

pub(super) fn is_protected(call: &Call<'_>, table: &Table) -> bool {
    match is_addressed(call, table) {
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
    is_eventual
        && !table.is_regional
        && request
            .replica_updates
            .iter()
            .flatten()
            .any(|it| it.create.is_some())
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
                add(call, table, text(&replica.region_name).to_owned())?;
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
                table.replicas.remove(at.ok_or_else(|| {
                    invalid(format!("The table has no replica in region {region}"))
                })?);
            }
            _ => {
                return Err(invalid(
                    "A replica update must have either Create or Delete, because Hansa's replicas have no settings of their own",
                ));
            }
        }
    }
    Ok(())
}

fn add(call: &Call<'_>, table: &mut Table, region: String) -> Result<()> {
    let (keyspace, voters) = (
        &table.keyspace,
        call.service.node.keyspace(&table.keyspace)?.voters,
    );
    ensure!(
        voters.contains(&region),
        invalid(format!(
            "Region `{region}` does not vote for keyspace `{keyspace}`; use one of {}, or add the region with `hansa topology apply`",
            voters.join(", ")
        ))
    );
    ensure!(
        !table.replicas.contains(&region),
        invalid(format!(
            "The table already has a replica in region {region}"
        ))
    );
    if table.replicas.is_empty() {
        table.source_region = call.region.to_owned();
    }
    table.replicas.push(region);
    Ok(())
}
