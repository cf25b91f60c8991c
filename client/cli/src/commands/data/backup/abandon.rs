//! `hansa backup abandon`: removes the records of unfinished restores, so that no new reader waits for them.

use hansa_client::admin::KeyspaceInfo;
use serde_json::json;

use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;

pub(super) async fn run(
    reach: &ConnectionOptions,
    output: Output,
    names: &[String],
) -> Result<Code, Failure> {
    let (nodes, cluster) = ReachableNodes::find(reach).await?;
    for name in names {
        cluster.keyspace(name)?;
    }
    let is_named = |it: &&KeyspaceInfo| {
        names.is_empty() || names.contains(&it.name) || names.contains(&it.part_of)
    };
    let mut abandoned = Vec::new();
    for keyspace in cluster.keyspaces.iter().filter(is_named) {
        match abandon(&nodes, keyspace).await {
            Ok(true) => abandoned.push(keyspace.name.as_str()),
            Ok(false) => {}
            Err(failure) if abandoned.is_empty() => return Err(failure),
            Err(failure) => return Err(Failure::Partly(Box::new(failure))),
        }
    }
    let text = match abandoned.is_empty() {
        true => "no restore is unfinished; nothing was changed\n".to_owned(),
        false => format!(
            "abandoned the restore of {}; the rows that it has written stay\n",
            abandoned.join(", ")
        ),
    };
    let printed = output.either(&json!({"abandoned": abandoned}), &text);
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}

/// Returns whether the keyspace had an unfinished restore.
async fn abandon(nodes: &ReachableNodes, keyspace: &KeyspaceInfo) -> Result<bool, Failure> {
    let Some(restore) = keyspace.restore.as_ref().filter(|it| it.finished_ms == 0) else {
        return Ok(false);
    };
    let mut failover = nodes.failover(&keyspace.name)?;
    let left = failover.run(|node| node.abandon_restore(&keyspace.name, restore));
    Ok(left.await?.is_none())
}
