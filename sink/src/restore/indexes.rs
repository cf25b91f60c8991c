//! Creates the saved secondary indexes before a restore writes its rows, and waits for them afterwards.

use anyhow::ensure;
use futures::future::join_all;
use hansa_backup::indexes::{
    Builds, CHECK_WAIT, SavedIndex, has_running_check, is_final_rejection, join_listings,
    unconfirmed, uniqueness_problem,
};
use hansa_client::admin::IndexInfo;
use hansa_client::{Client, Error, IndexSpec};
use tokio::time::{Instant, sleep};

use super::calls::{RETRY_AFTER, SETTLES_WITHIN};
use super::progress::Progress;
use crate::archive::Archive;
use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

/// The definitions at a time. If they are unavailable, warns and returns none, so that the rows can still be restored.
pub(super) async fn saved(archive: &Archive, time_ms: u64) -> Vec<SavedIndex> {
    // Version 0.2.0 saved no topology, and its clusters had no indexes.
    if archive.catalog().topologies.is_empty() {
        return Vec::new();
    }
    let problem = match archive.indexes_at(time_ms).await {
        Ok(saved) if !saved.is_unknown => {
            return saved.indexes.iter().map(SavedIndex::of).collect();
        }
        Ok(_) => "the backup could not list the indexes at this time".to_owned(),
        Err(error) => format!("cannot read the definitions of the indexes: {error:#}"),
    };
    note!("warning: {problem}; create any indexes with `hansa index create`");
    Vec::new()
}

/// A rejected index does not stop the restore, because an index can be created at any time. [`check`] fails if it is unique.
pub(super) async fn create(
    indexes: &[SavedIndex],
    connection: &ConnectionOptions,
) -> anyhow::Result<()> {
    if indexes.is_empty() {
        return Ok(());
    }
    let (client, retry_until) = (connection.client().await?, Instant::now() + SETTLES_WITHIN);
    for index in indexes {
        let (keyspace, name) = (&index.keyspace, &index.name);
        match create_one(&client, index, retry_until).await {
            Ok(_) => println!("created index `{name}` of `{keyspace}`"),
            Err(error) => note!(
                "warning: index `{name}` of `{keyspace}` could not be created: {error}; create it with:\n  {}",
                index.command_after_error_in(error.field())
            ),
        }
    }
    Ok(())
}

/// Retries until the time `until`, unless the rejection is final.
async fn create_one(client: &Client, index: &SavedIndex, until: Instant) -> Result<bool, Error> {
    let spec = IndexSpec::from(index.spec());
    let is_final = |it: &Error| is_final_rejection(it.reason(), it.field());
    loop {
        match client
            .create_index(&index.keyspace, &index.name, &spec)
            .await
        {
            Err(error) if !is_final(&error) && Instant::now() < until => sleep(RETRY_AFTER).await,
            outcome => return outcome,
        }
    }
}

/// Waits for the builds of the `expected` indexes, and up to [`CHECK_WAIT`] for the unique indexes of the keyspaces that have received
/// rows. Fails with the earlier `problems` of the command, and with those of the indexes.
pub(super) async fn check(
    nodes: &Nodes,
    keyspaces: &[String],
    expected: &[SavedIndex],
    mut problems: Vec<String>,
) -> anyhow::Result<()> {
    match wait_until_ready(nodes, keyspaces, expected).await {
        Some(listed) => problems.extend(problems_in(listed, keyspaces, expected)),
        None => {
            let problem = "no node has listed the indexes; check the state of any index with `hansa index list`";
            match expected.iter().any(SavedIndex::is_unique) {
                true => problems.push(problem.to_owned()),
                false => note!("warning: {problem}"),
            }
        }
    }
    ensure!(
        problems.is_empty(),
        "the rows are written, but {}",
        problems.join("\n")
    );
    Ok(())
}

fn problems_in(
    listed: Vec<IndexInfo>,
    keyspaces: &[String],
    expected: &[SavedIndex],
) -> Vec<String> {
    // A stopped build does not affect the rows, and continues when its cause is gone.
    for stopped in Builds::problems(&listed, expected) {
        note!("warning: {stopped}");
    }
    let mut problems = Vec::new();
    for index in expected {
        if index.is_unique() && !index.is_in(&listed) {
            problems.push(format!(
                "the unique index `{}` of `{}` does not exist as it was saved; create it with:\n  {}",
                index.name,
                index.keyspace,
                index.command()
            ));
        }
    }
    for index in unconfirmed(listed, keyspaces) {
        match uniqueness_problem(&index) {
            Some(problem) if index.checking => note!("warning: {problem}"),
            problem => problems.extend(problem),
        }
    }
    problems
}

/// Returns the last listings of all nodes, or `None` if no node has answered.
async fn wait_until_ready(
    nodes: &Nodes,
    keyspaces: &[String],
    expected: &[SavedIndex],
) -> Option<Vec<IndexInfo>> {
    let (began, mut progress) = (Instant::now(), Progress::new("indexes"));
    let mut builds = Builds::default();
    loop {
        let calls = nodes.responding.iter().map(|it| it.admin.list_indexes());
        let listed = join_listings(join_all(calls).await).ok()?;
        let is_checking = has_running_check(&listed, keyspaces) && began.elapsed() < CHECK_WAIT;
        if !builds.are_advancing(&listed, expected, Instant::now().into_std()) && !is_checking {
            return Some(listed);
        }
        progress.show(|| "building the indexes, and checking for duplicates".to_owned());
        sleep(RETRY_AFTER).await;
    }
}
