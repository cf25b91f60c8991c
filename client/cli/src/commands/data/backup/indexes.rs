//! Saves the definitions of secondary indexes in a backup's manifest. After a restore, creates the missing indexes, and reports duplicates
//! in unique indexes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hansa_backup::indexes::{
    Builds, CHECK_WAIT, SavedIndex, has_running_check, is_final_rejection, join_listings,
    unconfirmed, uniqueness_problem,
};
use hansa_client::admin::IndexInfo;
use hansa_client::{Admin, Error, ErrorKind, IndexSpec};
use tokio::time::sleep;

use super::files::Plan;
use crate::connect::builder;
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::Failure;
use crate::terminal::progress::ProgressBar;

/// The pause between two listings of the indexes.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// The state of the indexes after a restore.
#[derive(Default)]
pub(super) struct RestoredIndexes {
    pub(super) created: Vec<SavedIndex>,
    /// The indexes that the original keyspaces no longer have.
    pub(super) skipped: Vec<SavedIndex>,
    /// The indexes that are not ready, each with the reason.
    pub(super) warnings: Vec<String>,
    pub(super) has_duplicates: bool,
}

/// The cluster's indexes, according to the first node that lists them.
async fn list(nodes: &ReachableNodes) -> Result<Vec<IndexInfo>, Error> {
    let mut failures = Vec::new();
    for node in nodes.all() {
        match node.list_indexes().await {
            Ok(indexes) => return Ok(indexes),
            failure => failures.push(failure),
        }
    }
    join_listings(failures)
}

/// Whether the plan has this keyspace, or one of its parts.
fn covers(plan: &Plan, keyspace: &str) -> bool {
    plan.keyspaces.iter().any(|it| it.whole() == keyspace)
}

/// The saved indexes of the keyspaces that are being restored.
fn selected(plan: &Plan) -> impl Iterator<Item = &SavedIndex> {
    plan.indexes.iter().filter(|it| covers(plan, &it.keyspace))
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

/// The commands that create these indexes, each on a line of its own.
pub(super) fn commands(indexes: &[SavedIndex]) -> String {
    let line = |it: &SavedIndex| format!("\n  {}", it.command());
    indexes.iter().map(line).collect()
}

/// Checks that the `replacements` of the backup's keyspaces can get its unique indexes.
pub(super) fn check_keyspaces(
    plan: &Plan,
    cluster: &ClusterInfo,
    replacements: &BTreeSet<String>,
) -> Result<(), Failure> {
    for index in selected(plan).filter(|it| it.is_unique() && replacements.contains(&it.keyspace)) {
        let keyspace = &index.keyspace;
        if cluster.keyspace(keyspace)?.mixing != "strong_only" {
            return Err(Failure::local(format!(
                "keyspace `{keyspace}` has the unique index `{}` in the backup, so it must accept only strong writes; nothing was \
                 restored. First run `hansa topology apply --set keyspaces.{keyspace}.mixing=strong_only --set \
                 keyspaces.{keyspace}.default_level=strong`",
                index.name.escape_debug()
            )));
        }
    }
    Ok(())
}

/// Completes a restore whose rows have been merged.
pub(super) async fn restore(
    reach: &ConnectionOptions,
    nodes: &ReachableNodes,
    plan: &Plan,
    replacements: &BTreeSet<String>,
) -> Result<RestoredIndexes, Failure> {
    // A restore into the original keyspace does not undo later changes, and dropping an index is such a change.
    let (wanted, skipped): (Vec<SavedIndex>, Vec<SavedIndex>) = missing(nodes, plan)
        .await?
        .into_iter()
        .partition(|it| replacements.contains(&it.keyspace));
    create(reach, &wanted).await?;
    let mut restored = RestoredIndexes {
        created: wanted,
        skipped,
        ..RestoredIndexes::default()
    };
    let expected: Vec<SavedIndex> = selected(plan).cloned().collect();
    let keyspaces: Vec<String> = plan.keyspaces.iter().map(|it| it.name.clone()).collect();
    match wait_until_ready(nodes, &keyspaces, &expected).await {
        Ok(listed) => {
            restored.warnings.extend(Builds::problems(&listed, &expected));
            let indexes = unconfirmed(listed, &keyspaces);
            restored.has_duplicates = indexes.iter().any(|it| it.duplicates > 0);
            restored.warnings.extend(indexes.iter().filter_map(uniqueness_problem));
        }
        Err(error) => restored.warnings.push(format!(
            "cannot list the indexes: {error}; if a restored keyspace has a unique index, check its state with `hansa index list`"
        )),
    }
    Ok(restored)
}

/// The indexes of the plan's keyspaces that the cluster does not have.
async fn missing(nodes: &ReachableNodes, plan: &Plan) -> Result<Vec<SavedIndex>, Failure> {
    let mut saved: Vec<SavedIndex> = selected(plan).cloned().collect();
    if !saved.is_empty() {
        let listed = list(nodes).await.map_err(|error| {
            Failure::Afterwards(format!(
                "the rows are restored, but the cluster has not listed its indexes: {error}. Check them with `hansa index list`; \
                 these commands create the backup's indexes:{}",
                commands(&saved)
            ))
        })?;
        saved.retain(|it| !it.is_in(&listed));
    }
    Ok(saved)
}

/// A rejected index does not stop the others.
async fn create(reach: &ConnectionOptions, indexes: &[SavedIndex]) -> Result<(), Failure> {
    if indexes.is_empty() {
        return Ok(());
    }
    let (mut problems, mut untried) = (String::new(), indexes);
    match builder(reach).build().await {
        Err(error) => problems = format!("\n{error}. Create the indexes with:"),
        Ok(client) => {
            while let Some((index, rest)) = untried.split_first() {
                untried = rest;
                let spec = IndexSpec::from(index.spec());
                let created = client.create_index(&index.keyspace, &index.name, &spec);
                let Err(error) = created.await else { continue };
                let command = index.command_after_error_in(error.field());
                problems += &format!("\n{error}. Create it with:\n  {command}");
                // The other indexes would only wait for the same outage.
                if error.kind() != ErrorKind::Invalid
                    && !is_final_rejection(error.reason(), error.field())
                {
                    break;
                }
            }
        }
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::Afterwards(format!(
            "the rows are restored, but some indexes could not be created:{problems}{}",
            commands(untried)
        ))),
    }
}

/// Waits for the builds of the `expected` indexes, and up to [`CHECK_WAIT`] for the checks of unique indexes. Returns the last listings.
async fn wait_until_ready(
    nodes: &ReachableNodes,
    keyspaces: &[String],
    expected: &[SavedIndex],
) -> Result<Vec<IndexInfo>, Error> {
    let (bar, began, mut builds) = (ProgressBar::new(), Instant::now(), Builds::default());
    loop {
        let list = |node: Admin| async move { node.list_indexes().await };
        let replies = nodes.query(|_| true, list).await;
        let listed = join_listings(replies.into_values())?;
        let is_checking = has_running_check(&listed, keyspaces) && began.elapsed() < CHECK_WAIT;
        if !builds.are_advancing(&listed, expected, Instant::now()) && !is_checking {
            return Ok(listed);
        }
        bar.show(0, 0, || "building and checking the indexes".to_owned());
        sleep(POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hansa_backup::format::Keyspace;
    use hansa_client::admin::KeyspaceInfo;

    use super::*;

    #[test]
    fn a_backup_of_a_part_covers_the_indexes_of_its_parent() {
        let part = Keyspace::of(&KeyspaceInfo {
            name: "people-eu".to_owned(),
            part_of: "people".to_owned(),
            ..KeyspaceInfo::default()
        });
        let plan = Plan::new("home".to_owned(), BTreeMap::new(), vec![part]);
        assert!(covers(&plan, "people") && !covers(&plan, "orders"));
    }
}
