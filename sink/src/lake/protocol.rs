//! Checks that a table's protocol and schema allow the sink to append to it. Other programs can change both at any time.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use delta_kernel::actions::Protocol;
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::Operation;
use delta_kernel::{Snapshot, SnapshotRef};
use serde_json::{Value as Json, json};

use super::columns;

/// The table features that make a writer evaluate SQL expressions or assign values, if the table uses them.
const COMPUTING_FEATURES: [&str; 3] = ["checkConstraints", "generatedColumns", "identityColumns"];

/// Returns a snapshot on which the kernel can commit, or an error that says why the sink must not write.
pub(super) fn writable(snapshot: &Snapshot) -> anyhow::Result<SnapshotRef> {
    check_schema(snapshot)?;
    let configuration = snapshot.table_configuration();
    let metadata = configuration.metadata();
    for property in metadata.configuration().keys() {
        if let Some(name) = property.to_lowercase().strip_prefix("delta.constraints.") {
            bail!(
                "the table has the CHECK constraint `{name}`, which the sink cannot evaluate, so \
                 the sink did not commit: drop the constraint"
            );
        }
    }
    let configuration = TableConfiguration::try_new(
        metadata.clone(),
        without_computing_features(configuration.protocol())?,
        snapshot.table_root().clone(),
        snapshot.version(),
    )?;
    configuration
        .ensure_operation_supported(Operation::Write)
        .context(
            "the table requires a Delta feature that the sink does not support, so the sink did \
             not commit: drop the feature, or set `to` to a new location",
        )?;
    let log_segment = snapshot.log_segment().clone();
    Ok(Arc::new(Snapshot::new(log_segment, configuration)?))
}

fn check_schema(snapshot: &Snapshot) -> anyhow::Result<()> {
    const ADVICE: &str = "so the sink did not commit: undo the change to the schema, or set `to` \
                          to a new location";
    let (actual, expected) = (snapshot.schema(), columns::schema()?);
    for field in expected
        .fields()
        .filter(|it| it.name != columns::TRANSACTION_ID)
    {
        let found = actual.field(&field.name);
        ensure!(
            found.is_some_and(|it| it.data_type == field.data_type),
            "the table has no column `{}` of type {}, {ADVICE}",
            field.name,
            field.data_type
        );
    }
    for field in actual.fields() {
        let is_computed = field
            .metadata
            .keys()
            .any(|key| key == "delta.generationExpression" || key.starts_with("delta.identity."));
        ensure!(
            !is_computed,
            "the table's column `{}` is generated, {ADVICE}",
            field.name
        );
    }
    ensure!(
        snapshot.table_configuration().logical_partition_columns() == [columns::DAY],
        "the table is not partitioned by `day`, {ADVICE}"
    );
    Ok(())
}

/// Removes [`COMPUTING_FEATURES`] from a protocol. The caller has checked that the table does not use them.
///
/// The kernel rejects every table that merely allows these features. A table keeps allowing them after its last
/// constraint was dropped, and enabling the change data feed allows them too. The result is never written to the log.
fn without_computing_features(protocol: &Protocol) -> anyhow::Result<Protocol> {
    let mut protocol = serde_json::to_value(protocol)?;
    // Versions 3 and 4 add only constraints, generated columns and the change data feed, which does not affect appends.
    if matches!(protocol["minWriterVersion"].as_u64(), Some(3 | 4)) {
        protocol["minWriterVersion"] = json!(2);
    }
    if let Some(Json::Array(features)) = protocol.get_mut("writerFeatures") {
        features.retain(|feature| COMPUTING_FEATURES.iter().all(|it| feature != it));
    }
    Ok(serde_json::from_value(protocol)?)
}
