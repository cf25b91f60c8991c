//! Server-side encryption and point-in-time recovery. The cluster's own encryption and backups provide both (`protection.rs`). A request
//! can enable a protection only while the cluster provides it. Every description checks again, because a backup can stop, a node can
//! restart without its keys, and a definition can come from another cluster.

use futures_util::future::FutureExt as _;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::describe::{Named, required_name};
use super::request::{Encryption, TableRequest};
use crate::call::{Call, Response, without_nulls};
use crate::constraints::{ACCOUNT, Constraints};
use crate::error::{Error, NOT_FOUND, Result, ensure, invalid};
use crate::table::Table;

const BACKUPS_UNAVAILABLE: &str = "ContinuousBackupsUnavailableException";

/// The longest period of point-in-time recovery, which is also the default.
const RECOVERY_DAYS_MAX: i64 = 35;

/// The key that DynamoDB uses if a table names none.
const DEFAULT_KEY: &str = "alias/aws/dynamodb";

/// Fails if the request enables encryption that the cluster does not provide for the keyspace.
pub(super) async fn check_encryption(
    call: &Call<'_>,
    request: &TableRequest,
    keyspace: &str,
) -> Result<()> {
    if !request.enables_encryption() {
        return Ok(());
    }
    let cluster = &call.service.protection;
    match cluster.encryption_problem(&call.native, keyspace).await? {
        Some(problem) => Err(invalid(format!(
            "Server-side encryption needs the cluster's encryption at rest, so nothing was changed: {problem}. Or remove \
             SSESpecification and KMSMasterKeyId from the request"
        ))),
        None => Ok(()),
    }
}

/// Whether the table requests encryption, and the cluster provides it.
pub(super) async fn is_encrypted(call: &Call<'_>, table: &Table) -> Result<bool> {
    if !table.requests_encryption() {
        return Ok(false);
    }
    let cluster = &call.service.protection;
    let problem = cluster.encryption_problem(&call.native, &table.keyspace);
    Ok(problem.await?.is_none())
}

/// Applies the parameter `SSESpecification`. Encryption is enabled or disabled in all regions, but each region has its own key.
pub(super) fn apply_encryption(table: &mut Table, region: &str, given: &Encryption) {
    if given.is_enabled() {
        table.is_encrypted = true;
        table.protections_in_mut(region).key.clone_from(&given.key);
    } else {
        table.disable_encryption();
    }
}

/// A client can name a key by its ARN, its alias or its ID.
fn key_arn(region: &str, key: &str) -> String {
    if key.starts_with("arn:") {
        return key.to_owned();
    }
    let kind = if key.starts_with("alias/") {
        ""
    } else {
        "key/"
    };
    format!("arn:aws:kms:{region}:{ACCOUNT}:{kind}{key}")
}

/// The ARN of the table's key in a region. The default key has none, because Terraform would take it for a key that its files must name.
pub(super) fn key_in(table: &Table, region: &str) -> Option<String> {
    let key = table.protections_in(region).key.as_ref()?;
    Some(key_arn(region, key))
}

/// The member `SSEDescription` of a table's description.
pub(super) fn encryption_description(table: &Table, region: &str) -> Option<Json> {
    let key = key_in(table, region);
    (table.is_encrypted || key.is_some()).then(|| {
        without_nulls(json!({"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": key}))
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct KeyRequest {
    key_id: Option<String>,
}

/// `DescribeKey` of KMS. Terraform cannot read an `aws_dynamodb_table_replica` without looking up the default key.
pub(in crate::operations) async fn describe_key(
    call: &Call<'_>,
    request: KeyRequest,
) -> Result<Response> {
    ensure!(
        request.key_id.as_deref() == Some(DEFAULT_KEY),
        invalid(format!(
            "Hansa has no KMS keys, and describes only {DEFAULT_KEY}; send this request to KMS"
        ))
    );
    let arn = key_arn(call.region, DEFAULT_KEY);
    Ok(Response::of(
        "KeyMetadata",
        json!({"KeyId": DEFAULT_KEY, "Arn": arn, "Enabled": true, "KeyState": "Enabled"}),
    ))
}

/// The operations on backups have their own error for a missing table.
fn as_backup_error(name: &str, error: Error) -> Error {
    match error.kind {
        NOT_FOUND => Error::new("TableNotFoundException", format!("Table not found: {name}")),
        _ => error,
    }
}

fn status(is_enabled: bool) -> &'static str {
    if is_enabled { "ENABLED" } else { "DISABLED" }
}

/// The description omits the restorable times, which only `hansa-sink` knows, and the period if the backup does not promise a day.
fn backups_description(call: &Call<'_>, table: &Table) -> Response {
    let kept = call.service.protection.recovery_days(&table.keyspace).ok();
    let requested = table.protections_in(call.region).recovery_days;
    let days = requested.zip(kept).map(|it| it.0.min(it.1));
    let recovery = without_nulls(json!({
        "PointInTimeRecoveryStatus": status(days.is_some()),
        "RecoveryPeriodInDays": days.filter(|it| *it > 0),
    }));
    Response::of(
        "ContinuousBackupsDescription",
        json!({"ContinuousBackupsStatus": status(kept.is_some()), "PointInTimeRecoveryDescription": recovery}),
    )
}

pub(in crate::operations) async fn describe_backups(
    call: &Call<'_>,
    request: Named,
) -> Result<Response> {
    let name = required_name(&request.table_name)?;
    let table = call.definition(Some(name)).await;
    let table = table.map_err(|it| as_backup_error(name, it))?;
    let cluster = &call.service.protection;
    if table.requests_recovery() && cluster.is_learning() {
        cluster.await_backup(&call.native, &table.keyspace).await;
    }
    Ok(backups_description(call, &table))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::operations) struct BackupsRequest {
    table_name: Option<String>,
    point_in_time_recovery_specification: Option<Recovery>,
}

#[derive(Default, Deserialize)]
struct Recovery {
    #[serde(rename = "PointInTimeRecoveryEnabled")]
    is_enabled: Option<bool>,
    #[serde(rename = "RecoveryPeriodInDays")]
    days: Option<i64>,
}

pub(in crate::operations) async fn update_backups(
    call: &Call<'_>,
    request: BackupsRequest,
) -> Result<Response> {
    let (name, mut check) = (required_name(&request.table_name)?, Constraints::default());
    let given = request
        .point_in_time_recovery_specification
        .unwrap_or_default();
    check.required(
        "pointInTimeRecoverySpecification.pointInTimeRecoveryEnabled",
        &given.is_enabled,
    );
    check.number(
        "pointInTimeRecoverySpecification.recoveryPeriodInDays",
        given.days,
        1..=RECOVERY_DAYS_MAX,
    );
    check.finish()?;
    match set_recovery(call, name, &given).await {
        Ok(table) => Ok(backups_description(call, &table)),
        Err(error) => Err(with_untaint_advice(as_backup_error(name, error))),
    }
}

/// Extends the error of a request that Terraform sends after `CreateTable`. If that request fails, Terraform plans to replace the table.
pub(super) fn with_untaint_advice(mut error: Error) -> Error {
    error.message = format!(
        "{}. If Terraform has just created the table, run `terraform untaint` on it, because the next run would otherwise delete the table \
         with all items",
        error.message.trim_end_matches('.')
    );
    error
}

/// Requires a backup of the keyspace that keeps at least `days`, if the request names a period.
fn check_recovery(call: &Call<'_>, keyspace: &str, days: Option<i64>) -> Result<()> {
    let kept = call.service.protection.recovery_days(keyspace);
    let kept = kept.map_err(|problem| {
        let message = format!(
            "Point-in-time recovery needs a continuous backup of the cluster, so nothing was changed: {problem}"
        );
        Error::new(BACKUPS_UNAVAILABLE, message)
    })?;
    if let Some(days) = days.filter(|it| *it > kept) {
        let keeps = match kept {
            0 => {
                "keeps less than a day, or its `hansa-sink` is older than version 0.6.0".to_owned()
            }
            _ => format!("keeps only {kept}"),
        };
        return Err(invalid(format!(
            "RecoveryPeriodInDays is {days}, but the continuous backup {keeps}, so nothing was changed; set the backup's `keep` to \
             at least \"{days}d\", or omit the period"
        )));
    }
    Ok(())
}

/// Fails if the table would lose its point-in-time recovery by moving to another keyspace.
pub(super) fn check_recovery_after_move(call: &Call<'_>, table: &Table, to: &str) -> Result<()> {
    let cluster = &call.service.protection;
    let has_recovery = table.requests_recovery() && cluster.recovery_days(&table.keyspace).is_ok();
    match cluster.recovery_days(to) {
        Err(problem) if has_recovery => Err(invalid(format!(
            "The table would lose its point-in-time recovery by becoming regional, so nothing was changed: {problem}"
        ))),
        _ => Ok(()),
    }
}

async fn set_recovery(call: &Call<'_>, name: &str, given: &Recovery) -> Result<Table> {
    let (table, is_enabled) = (
        call.definition(Some(name)).await?,
        given.is_enabled == Some(true),
    );
    let change = |table: &mut Table| -> Result<()> {
        if is_enabled {
            check_recovery(call, &table.keyspace, given.days)?;
        }
        let current = table.protections_in(call.region).recovery_days;
        let days = is_enabled.then_some(given.days.or(current).unwrap_or(RECOVERY_DAYS_MAX));
        table.protections_in_mut(call.region).recovery_days = days;
        Ok(())
    };
    let (service, native) = (call.service, &call.native);
    let edit = async {
        if is_enabled {
            // Terraform does not retry, and would replace the table that it has just created.
            service
                .protection
                .await_backup(native, &table.keyspace)
                .await;
        }
        service.catalog.edit(native, &table, &change).await
    };
    call.administer("update_table", &table, edit.boxed()).await
}
