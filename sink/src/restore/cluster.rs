//! `hansa-sink restore-cluster`: rebuilds a lost cluster in a new, empty cluster.
//!
//! The command first checks everything that it can. It then writes the settings of the keyspaces, the default levels, the indexes, the
//! keys of data subjects, the rows, and last the access rules, which may shut out the command's own user.
//!
//! The records in the keyspaces are the only progress. The first record fixes the time for all keyspaces, and shows that the settings and
//! the levels are in place. A repeated command therefore does not revert what an operator has changed since.
//!
//! For the same reason, only the command that records the start of the restore adds the saved tokens to rules that the cluster already has.

mod rules;
mod selection;

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, ensure};
use hansa_backup::indexes::SavedIndex;
use hansa_backup::selection::KEYS_TYPE;
use hansa_backup::tables::CATALOG;
use hansa_client::admin::{KeyspaceInfo, TopologyReply};

use self::rules::Rules;
use self::selection::Selector;
use super::calls::{Caller, find_nodes};
use super::job::Job;
use super::keys::KeyOptions;
use super::record::{Record, RecordStore};
use super::source::{ArchiveOptions, check_location};
use super::time::{TimeArgument, describe, now_ms};
use super::{indexes, target};
use crate::archive::Archive;
use crate::archive::settings::Kind;
use crate::nodes::Nodes;

/// Options of the restore-cluster command.
#[derive(clap::Args)]
#[command(after_help = "\
The target must be a new, empty cluster with another cluster ID. `hansa-sink backup topology` prints a topology file for it. The command \
restores the keyspaces with their settings, the default levels, the indexes, the rows and the access rules, all as of one time. If the \
command is interrupted, run it again: it resumes, and keeps the time that it understood first.

A TIME is a local time such as 14:04, \"yesterday 14:04\" or \"2026-03-01 14:04:30\", RFC 3339 such as 2026-03-01T13:04:00Z, \
\"10m ago\", now, or latest for the newest time to which all keyspaces can be restored.

Example:
  hansa-sink restore-cluster s3://backups/hansa --at latest --endpoints new-1:7101")]
pub(crate) struct ClusterOptions {
    /// Restore the cluster as it was at this time
    #[arg(long, value_name = "TIME")]
    at: TimeArgument,
    /// Leave this part, or this keyspace with its parts, empty; may be repeated
    #[arg(long, value_name = "KEYSPACE")]
    without: Vec<String>,
    /// Do not restore the access rules
    #[arg(long)]
    without_access: bool,
    /// Allow the rows of restricted keyspaces to be restored outside their original regions
    #[arg(long)]
    other_regions: bool,
    #[command(flatten)]
    keys: KeyOptions,
    #[command(flatten)]
    backup: ArchiveOptions,
}

/// Everything that the command will write.
struct Plan {
    time_ms: u64,
    topology: TopologyReply,
    indexes: Vec<SavedIndex>,
    jobs: Vec<Job>,
    /// The keyspaces that stay empty, each with the reason.
    left_out: Vec<(String, &'static str)>,
    rules: Option<Rules>,
}

/// Like [`check_location`], with the advice that applies to this command.
fn check_location_or_skip(keyspace: &KeyspaceInfo, nodes: &Nodes) -> anyhow::Result<()> {
    check_location(keyspace, nodes).map_err(|error| match keyspace.part_of.is_empty() {
        true => anyhow!("{error}, or skip it with --without {}", keyspace.name),
        false => error,
    })
}

/// Reads the records of earlier commands, by keyspace. Fails if one of the backup's keyspaces has other data.
async fn read_records(
    selector: &Selector<'_>,
    archive: &Archive,
    nodes: &Nodes,
) -> anyhow::Result<BTreeMap<String, Record>> {
    let mut records = BTreeMap::new();
    for existing in &nodes.topology.keyspaces {
        let name = &existing.name;
        if selector.is_skipped(existing) || archive.catalog().chains_of(name).is_empty() {
            continue;
        }
        check_location_or_skip(existing, nodes)?;
        let mut store = RecordStore::new(Caller::new(nodes, name)?, name);
        let (record, is_in_use) = store.inspect().await?;
        ensure!(
            !is_in_use,
            "keyspace `{name}` of cluster `{}` already contains data; restore into a new cluster before its clients connect, or skip \
             the keyspace with --without {name}",
            nodes.cluster_id
        );
        records.extend(record.map(|it| (name.clone(), it)));
    }
    Ok(records)
}

/// Returns the time, after waiting for the backup if the time is recent.
async fn choose_time(
    options: &ClusterOptions,
    selector: &Selector<'_>,
    archive: &mut Archive,
) -> anyhow::Result<u64> {
    let (at, now) = (&options.at, now_ms());
    let requested = at.locate(archive.catalog(), now)?;
    let time_ms = match requested {
        Some(time_ms) => time_ms,
        None => selector.latest(archive).await?,
    };
    let topology = archive.topology_at(time_ms).await?;
    let mut names = selector.required(archive.catalog(), &topology);
    if requested.is_none() {
        return options.backup.latest(archive, &names, time_ms).await;
    }
    // The selection reports a keyspace that has no restorable time.
    names.retain(|it| !selector.ranges(archive.catalog(), it).is_empty());
    let (backup, needs_keys) = (&options.backup, selector.needs_keys);
    backup.reach(archive, &names, at, now, needs_keys).await
}

/// Checks that the cluster has, or can be given, a keyspace for these rows.
fn check_keyspace(
    options: &ClusterOptions,
    wanted: &KeyspaceInfo,
    nodes: &Nodes,
) -> anyhow::Result<()> {
    let name = &wanted.name;
    let advice =
        "deploy the cluster with the output of `hansa-sink backup topology` for the same time";
    let Some(existing) = nodes.keyspace(name) else {
        let is_late_part = nodes.keyspace(&wanted.part_of).is_some();
        ensure!(
            wanted.r#type != KEYS_TYPE && !is_late_part,
            "the cluster lacks keyspace `{name}`, which cannot be added to a running cluster; {advice}"
        );
        return Ok(());
    };
    let different = target::fixed_differences(wanted, existing);
    ensure!(
        different.is_empty(),
        "keyspace `{name}` has another `{}` than in the backup; {advice}",
        different.join("`, `")
    );
    target::check_existing(wanted, existing, options.other_regions)
}

/// Checks everything that can be checked without writing.
async fn make_plan(
    options: &ClusterOptions,
    archive: &mut Archive,
    nodes: &Nodes,
) -> anyhow::Result<Plan> {
    let old_id = archive.catalog().cluster_id.clone();
    ensure!(
        nodes.cluster_id != old_id,
        "the endpoints lead to cluster `{old_id}`, which has the ID in the backup; deploy a new cluster with another ID, for example \
         with the output of `hansa-sink backup topology`"
    );
    let selector = Selector {
        without: &options.without,
        needs_keys: options.keys.uses_saved_keys(archive.catalog(), nodes),
    };
    let mut records = read_records(&selector, archive, nodes).await?;
    let earlier = records.values().find(|it| it.requested == options.at.text);
    let time_ms = match earlier.map(|it| it.goal.time_ms) {
        Some(time_ms) => time_ms,
        None => choose_time(options, &selector, archive).await?,
    };
    for (name, Record { goal, .. }) in &records {
        ensure!(
            goal.time_ms == time_ms && goal.cluster_id == old_id,
            "keyspace `{name}` already holds a restore of cluster `{}` to {}; to finish that restore, pass its backup and its time; \
             for another restore, deploy a new, empty cluster",
            goal.cluster_id,
            archive.catalog().calendar.format(goal.time_ms)
        );
    }
    note!(
        "restoring cluster `{old_id}` to {}",
        describe(archive.catalog(), time_ms)
    );
    let (catalog, topology) = (archive.catalog(), archive.topology_at(time_ms).await?);
    for (kind, what) in [(Kind::Topology, "topology"), (Kind::Rules, "access rules")] {
        let version = catalog.version_at(kind, time_ms);
        if let Some(later) = version.filter(|it| it.since_ms > time_ms) {
            let since = archive.catalog().calendar.format(later.since_ms);
            note!("warning: the backup has the {what} only from {since} on, and uses that time");
        }
    }
    let selection = selector.select(catalog, &topology, time_ms)?;
    for wanted in &topology.keyspaces {
        check_keyspace(options, wanted, nodes)?;
    }
    target::additions(&topology.keyspaces, nodes)?;
    let mut jobs = Vec::new();
    for (source, point) in selection.restored {
        if !options.other_regions {
            check_location_or_skip(&source, nodes)?;
        }
        let (name, text) = (source.name.clone(), &options.at.text);
        let earlier = records.remove(&name);
        jobs.push(Job::new(archive, point, source, name, text, earlier)?);
    }
    // DynamoDB tables appear last, so that nodes do not count or expire their items before those are complete.
    jobs.sort_by_key(|it| it.target == CATALOG);
    options.keys.check(catalog, &jobs, nodes)?;
    let rules = match options.without_access {
        true => None,
        false => Rules::prepare(archive, time_ms, &topology, nodes).await?,
    };
    for job in &mut jobs {
        job.check_files(&options.backup, archive).await?;
    }
    Ok(Plan {
        time_ms,
        topology,
        indexes: indexes::saved(archive, time_ms).await,
        jobs,
        left_out: selection.left_out,
        rules,
    })
}

/// Gives the cluster the keyspaces of the plan, with their settings, default levels and indexes.
async fn restore_settings(
    options: &ClusterOptions,
    plan: &Plan,
    nodes: &mut Nodes,
) -> anyhow::Result<()> {
    let (wanted, connection) = (&plan.topology.keyspaces, &options.backup.connection);
    let is_resumed = plan.jobs.iter().any(|it| it.is_resumed);
    let edits = |nodes: &Nodes| -> anyhow::Result<Vec<String>> {
        let mut edits = target::additions(wanted, nodes)?;
        if !is_resumed {
            edits.extend(target::adjustments(wanted, &nodes.topology));
        }
        Ok(edits)
    };
    target::apply(edits, connection, nodes).await?;
    if is_resumed {
        return Ok(());
    }
    for keyspace in wanted {
        target::set_default_level(keyspace, nodes).await?;
    }
    indexes::create(&plan.indexes, connection).await
}

async fn prepare(options: &ClusterOptions) -> anyhow::Result<(Archive, Nodes, Plan)> {
    let connection = &options.backup.connection;
    let mut archive = options.backup.open().await?;
    let mut nodes = find_nodes(connection).await?;
    let mut plan = make_plan(options, &mut archive, &nodes).await?;
    restore_settings(options, &plan, &mut nodes).await?;
    let provided = options
        .keys
        .provide(&archive, &plan.jobs, connection, &nodes);
    provided.await?;
    Job::share_shift(&mut plan.jobs, plan.time_ms, &archive, &nodes).await?;
    let is_first = Job::record_starts(&mut plan.jobs, &nodes).await?;
    if is_first && let Some(rules) = &plan.rules {
        let added = rules.add_tokens(&nodes).await;
        added.context("cannot add the saved tokens to the access rules")?;
    }
    Ok((archive, nodes, plan))
}

pub(crate) async fn restore_cluster(options: ClusterOptions) -> anyhow::Result<()> {
    options.backup.holding(Box::pin(restore(&options))).await
}

async fn restore(options: &ClusterOptions) -> anyhow::Result<()> {
    let prepared = prepare(options).await;
    let (archive, nodes, plan) = prepared.context("this command restored no rows")?;
    let actor = match plan.jobs.iter().all(Job::is_complete) {
        true => "wrote no rows now: an earlier command ",
        false => "",
    };
    let targets: Vec<String> = plan.jobs.iter().map(|it| it.target.clone()).collect();
    let mut problems = Vec::new();
    for job in plan.jobs {
        problems.extend(job.run(&options.backup, &archive, &nodes).await?);
    }
    // The access rules may forbid this listing, and must be restored whatever its result is.
    let checked = indexes::check(&nodes, &targets, &plan.indexes, problems).await;
    for (name, reason) in &plan.left_out {
        println!("left `{name}` empty, because {reason}");
    }
    if let Some(rules) = &plan.rules {
        rules.apply(&nodes).await.context(
            "the rows are restored, but the access rules may not be, so keep clients away from the cluster and run the same command \
             again",
        )?;
        println!("restored the access rules");
    } else if options.without_access {
        note!(
            "warning: this command restored no access rules, so clients need new tokens and access keys"
        );
    }
    println!(
        "{actor}restored cluster `{}` as of {} into cluster `{}`",
        archive.catalog().cluster_id,
        archive.catalog().calendar.format(plan.time_ms),
        nodes.cluster_id
    );
    checked
}
