//! Saves the definitions of secondary indexes in a backup's manifest, and creates the missing indexes after a restore.

use hansa_backup::indexes::SavedIndex;
use hansa_client::admin::IndexInfo;
use hansa_client::{Error, IndexSpec};

use super::files::Plan;
use crate::connect::builder;
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::Failure;

/// The cluster's indexes, according to the first node that lists them. A cluster that is too old for indexes has none.
async fn list(nodes: &ReachableNodes) -> Result<Vec<IndexInfo>, Error> {
    let mut listed = Ok(Vec::new());
    for node in nodes.all() {
        match node.list_indexes().await {
            Ok(indexes) => return Ok(indexes),
            Err(error) if error.reason() == "NOT_SERVED" => {}
            Err(error) => listed = Err(error),
        }
    }
    listed
}

fn covers(plan: &Plan, keyspace: &str) -> bool {
    plan.keyspaces.iter().any(|it| it.name == keyspace)
}

/// Adds the indexes of the plan's keyspaces to the plan. A failure is only recorded, because it must not cost the backup of the rows.
pub(super) async fn save(nodes: &ReachableNodes, plan: &mut Plan) {
    match list(nodes).await {
        Ok(listed) => {
            let saved = listed.iter().filter(|it| covers(plan, &it.keyspace));
            plan.indexes = saved.map(SavedIndex::of).collect();
        }
        Err(error) => plan.indexes_error = Some(error.reason().to_owned()),
    }
}

/// A line of output if the backup lacks the definitions, and otherwise an empty string.
pub(crate) fn warning(plan: &Plan) -> String {
    plan.indexes_error.as_ref().map_or_else(String::new, |reason| {
        format!(
            "warning: the backup lacks the definitions of indexes, because listing them failed with {}; after a restore, create \
             the indexes with `hansa index create`\n",
            reason.escape_debug()
        )
    })
}

/// The indexes of the plan's keyspaces that the cluster does not have. If the cluster cannot list its indexes, all of them.
pub(super) async fn missing(nodes: &ReachableNodes, plan: &Plan) -> Vec<SavedIndex> {
    let mut missing = plan.indexes.clone();
    missing.retain(|it| covers(plan, &it.keyspace));
    if !missing.is_empty() {
        for existing in list(nodes).await.unwrap_or_default() {
            missing.retain(|it| it.keyspace != existing.keyspace || it.name != existing.name);
        }
    }
    missing
}

/// The commands that create these indexes, each on a line of its own.
pub(super) fn commands(indexes: &[SavedIndex]) -> String {
    let line = |it: &SavedIndex| format!("\n  {}", it.command());
    indexes.iter().map(line).collect()
}

/// Creates indexes after the rows have been restored.
pub(super) async fn create(
    reach: &ConnectionOptions,
    indexes: &[SavedIndex],
) -> Result<(), Failure> {
    if indexes.is_empty() {
        return Ok(());
    }
    let failed = |error: Error, rest: &[SavedIndex]| {
        Failure::Afterwards(format!(
            "the rows are restored, but an index could not be created: {error}. Create the remaining indexes with:{}",
            commands(rest)
        ))
    };
    let client = builder(reach).build().await;
    let client = client.map_err(|error| failed(error, indexes))?;
    for (at, index) in indexes.iter().enumerate() {
        let spec = IndexSpec::from(index.spec());
        let created = client
            .create_index(&index.keyspace, &index.name, &spec)
            .await;
        created.map_err(|error| failed(error, &indexes[at..]))?;
    }
    Ok(())
}
