//! `hansa-sink restore`, `restore-cluster` and `undo`: bring back the rows of an earlier time from a continuous backup. See
//! `docs/operate/backup.md` for usage.
//!
//! The commands compute each row's past state from the archive, and send only that state to the cluster. The nodes turn it into a
//! change that can be merged any number of times (`consistency/src/value/restore.rs`).
//!
//! # Invariants
//!
//! * Memory does not depend on the size of the keyspace. Changes are sorted in temporary files, and rows are sent in batches. Only
//!   the copy of the keys of data subjects holds more: one of their shards.
//! * A restore checks all files that it needs, and the transactions in them, before it writes the first row.
//! * A restore records its time and its files in the target keyspace before it writes the first row, so a keyspace never mixes two states.
//! * Sending a row again is harmless, so a command can be killed at any moment.
//! * Values that are encrypted per subject are never decrypted here. The nodes leave out those of erased subjects.
//!
//! # Reading order
//!
//! 1. `time.rs` and `source.rs`: the arguments, and the keyspaces that they select. `latest.rs` guards against an empty state.
//! 2. `history.rs`: the past states of rows. `spool.rs` sorts their changes, and `transactions.rs` detects partial transactions.
//! 3. This file and `job.rs`: the steps of a restore. `target.rs` creates the keyspace, `keys.rs` copies the keys of subjects, `record.rs`
//!    stores the progress, `basis.rs` fixes the files, and `copy.rs` writes the rows. `indexes.rs` restores the indexes.
//!    `predecessor.rs` tells the cluster which keyspace the target continues.
//! 4. `cluster.rs`: the restore of a whole cluster. `topology.rs` prints the topology file for it.
//! 5. `undo.rs`: the undo command.
//! 6. `calls.rs` and `progress.rs`: retries and progress reports.

mod basis;
mod calls;
mod cluster;
mod copy;
mod history;
mod indexes;
mod job;
mod keys;
mod latest;
mod predecessor;
mod progress;
mod record;
mod source;
pub(crate) mod spool;
mod target;
mod time;
mod topology;
mod transactions;
mod undo;

use anyhow::{Context as _, ensure};
use hansa_backup::format::Keyspace;
use hansa_backup::indexes::SavedIndex;
use hansa_backup::selection::{NAME_BYTES_MAX, is_name};
use hansa_client::admin::KeyspaceInfo;

use self::calls::{Caller, find_nodes};
pub(crate) use self::cluster::{ClusterOptions, restore_cluster};
use self::job::Job;
use self::keys::KeyOptions;
use self::record::RecordStore;
use self::source::{SourceOptions, check_location, settings_at};
use self::time::{TimeArgument, describe, now_ms};
pub(crate) use self::topology::{TopologyOptions, topology_file};
pub(crate) use self::undo::{UndoOptions, undo};
use crate::archive::Archive;
use crate::nodes::Nodes;

/// Options of the restore command.
#[derive(clap::Args)]
#[command(after_help = "\
The target keyspace is created with the settings that the original had at that time. If it exists, it must be empty. It also gets the \
original's indexes. If the command is interrupted, run it again: it resumes, and keeps the time that it understood first.

A TIME is a local time such as 14:04, \"yesterday 14:04\" or \"2026-03-01 14:04:30\", RFC 3339 such as 2026-03-01T13:04:00Z, \
\"10m ago\", now, or latest for the newest restorable time.

Examples:
  hansa-sink restore s3://backups/hansa orders --at 14:04 --into orders-1404 --endpoints db-1:7101
  hansa-sink restore s3://backups/hansa orders --at latest --endpoints new-1:7101")]
pub(crate) struct Options {
    /// Restore the rows as they were at this time
    #[arg(long, value_name = "TIME")]
    at: TimeArgument,
    /// Name of the target keyspace [default: the name in the backup, for a new cluster]
    #[arg(long, value_name = "KEYSPACE", value_parser = valid_name)]
    into: Option<String>,
    /// Allow the rows of a restricted keyspace to be restored outside their original regions
    #[arg(long)]
    other_regions: bool,
    #[command(flatten)]
    keys: KeyOptions,
    #[command(flatten)]
    source: SourceOptions,
}

/// The name becomes part of a topology, so it is checked here.
fn valid_name(text: &str) -> Result<String, String> {
    match is_name(text) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "use 1 to {NAME_BYTES_MAX} characters (a-z, 0-9, `-`, `_` and `.`), starting with a \
             letter or digit"
        )),
    }
}

impl Options {
    /// The name in the cluster of the archived keyspace, or of one of its parts.
    fn target_of(&self, name: &str) -> String {
        let keyspace = &self.source.keyspace;
        target::renamed(name, keyspace, self.into.as_ref().unwrap_or(keyspace))
    }

    /// The settings for the target of this keyspace or part.
    fn target_settings(&self, source: &KeyspaceInfo) -> KeyspaceInfo {
        let mut settings = source.clone();
        settings.name = self.target_of(&source.name);
        if source.part_of == self.source.keyspace {
            settings.part_of = self.target_of(&source.part_of);
        } else {
            // A part that is restored without its parent becomes an ordinary keyspace.
            (settings.part_of, settings.prefix) = (String::new(), String::new());
        }
        settings
    }
}

/// Reads the records of earlier commands, and decides on the time.
async fn find_jobs(
    options: &Options,
    archive: &mut Archive,
    nodes: &Nodes,
) -> anyhow::Result<Vec<Job>> {
    let (names, at) = (options.source.selected(archive)?, &options.at);
    let mut earlier = Vec::new();
    for name in &names {
        let target = options.target_of(name);
        let mut found = None;
        if let Some(existing) = nodes.keyspace(&target) {
            check_location(existing, nodes)?;
            let mut store = RecordStore::new(Caller::new(nodes, &target)?, &target);
            found = store.read().await?;
        }
        earlier.push(found);
    }
    // After a restore has finished and is recorded, `latest` or `10m ago` means a newer time, which the keyspace does not hold.
    let is_finished = names.iter().zip(&earlier).all(|(name, found)| {
        found.as_ref().is_some_and(|it| {
            it.is_complete && !predecessor::is_unrecorded(nodes, &options.target_of(name), &it.goal)
        })
    });
    let mut records = earlier.iter().flatten();
    let time_ms = match records.find(|it| !is_finished && it.requested == at.text) {
        Some(record) => record.goal.time_ms,
        None => {
            let now = now_ms();
            let (time, backup) = (at.resolve(now)?, &options.source.backup);
            let needs_keys = options.keys.uses_saved_keys(archive.catalog(), nodes);
            let time_ms = backup.reach(archive, &names, at, now, needs_keys).await?;
            match time {
                Some(_) => time_ms,
                None => backup.latest(archive, &names, time_ms).await?,
            }
        }
    };
    note!(
        "restoring `{}` to {}",
        names[0],
        describe(archive.catalog(), time_ms)
    );
    let mut jobs = Vec::new();
    for (name, earlier) in names.iter().zip(earlier) {
        let (point, target) = (archive.point(name, time_ms)?, options.target_of(name));
        let source = settings_at(archive, &point, nodes).await?;
        jobs.push(Job::new(archive, point, source, target, &at.text, earlier)?);
    }
    Ok(jobs)
}

/// The keyspaces that the cluster needs. They include the parts that are not restored now, because parts cannot be added later.
fn wanted_keyspaces(
    options: &Options,
    archive: &Archive,
    nodes: &Nodes,
    jobs: &[Job],
) -> anyhow::Result<Vec<KeyspaceInfo>> {
    let mut sources: Vec<KeyspaceInfo> = jobs.iter().map(|job| job.source.clone()).collect();
    let (catalog, parent) = (archive.catalog(), &options.source.keyspace);
    let mut known = Vec::new();
    if nodes.cluster_id == catalog.cluster_id {
        known.clone_from(&nodes.topology.keyspaces);
    }
    for chain in catalog.chains.iter().rev() {
        known.push(chain.info()?);
    }
    for mut part in known.into_iter().filter(|it| it.part_of == *parent) {
        if !sources.iter().any(|it| it.name == part.name) {
            note!(
                "warning: part `{}` is not restored; restore it separately, with --into {}",
                part.name,
                options.target_of(&part.name)
            );
            // A part must equal its parent in these settings, and the parent has those of the restored time.
            if let Some(parent) = jobs.first() {
                part.mixing.clone_from(&parent.source.mixing);
                part.topology_level
                    .clone_from(&parent.source.topology_level);
            }
            sources.push(part);
        }
    }
    let mut wanted: Vec<KeyspaceInfo> = sources
        .iter()
        .map(|it| options.target_settings(it))
        .collect();
    if nodes.keyspace(&options.target_of(parent)).is_some() {
        wanted.clear();
    }
    Ok(wanted)
}

/// The indexes of the archived keyspace, for its target. A part has the indexes of its parent.
async fn wanted_indexes(archive: &Archive, nodes: &Nodes, job: &Job) -> Vec<SavedIndex> {
    let Some(target) = nodes.keyspace(&job.target).map(Keyspace::of) else {
        return Vec::new();
    };
    let source = Keyspace::of(&job.source);
    let mut wanted = indexes::saved(archive, job.point.time_ms).await;
    wanted.retain(|it| it.keyspace == source.whole());
    for it in &mut wanted {
        it.keyspace = target.whole().to_owned();
    }
    wanted
}

/// A restore that can write its rows.
struct Prepared {
    archive: Archive,
    nodes: Nodes,
    jobs: Vec<Job>,
    indexes: Vec<SavedIndex>,
}

/// Checks everything that can be checked without writing a row, and creates the target keyspaces and their indexes.
async fn prepare(options: &Options) -> anyhow::Result<Prepared> {
    let connection = &options.source.backup.connection;
    let mut archive = options.source.backup.open().await?;
    let mut nodes = find_nodes(connection).await?;
    let mut jobs = find_jobs(options, &mut archive, &nodes).await?;
    let wanted = wanted_keyspaces(options, &archive, &nodes, &jobs)?;
    // The name of a part is longer than the name in --into.
    for KeyspaceInfo { name, .. } in &wanted {
        ensure!(
            is_name(name),
            "the name of part `{name}` would exceed {NAME_BYTES_MAX} characters; use a shorter \
             name with --into"
        );
    }
    target::additions(&wanted, &nodes)?;
    for job in &jobs {
        if !options.other_regions {
            check_location(&job.source, &nodes)?;
        }
        if wanted.is_empty() {
            check_target(options, job, &nodes)?;
        }
    }
    options.keys.check(archive.catalog(), &jobs, &nodes)?;
    for job in &mut jobs {
        job.check_files(&options.source.backup, &archive).await?;
    }
    let provided = options.keys.provide(&archive, &jobs, connection, &nodes);
    provided.await?;
    let edits = |nodes: &Nodes| target::additions(&wanted, nodes);
    target::apply(edits, connection, &mut nodes).await?;
    for job in &jobs {
        check_target(options, job, &nodes)?;
    }
    // A part uses the level of its parent.
    for keyspace in wanted.iter().filter(|it| it.part_of.is_empty()) {
        if let Err(error) = target::set_default_level(keyspace, &nodes).await {
            let (name, level) = (&keyspace.name, &keyspace.default_level);
            note!("warning: {error:#}; set it with `hansa tune apply {name} {level}`");
        }
    }
    let saved = match jobs.first() {
        Some(job) => wanted_indexes(&archive, &nodes, job).await,
        None => Vec::new(),
    };
    if !jobs.iter().any(|it| it.is_resumed) {
        indexes::create(&saved, connection).await?;
    }
    Job::record_starts(&mut jobs, &nodes).await?;
    Ok(Prepared {
        archive,
        nodes,
        jobs,
        indexes: saved,
    })
}

fn check_target(options: &Options, job: &Job, nodes: &Nodes) -> anyhow::Result<()> {
    let existing = nodes.keyspace(&job.target).with_context(|| {
        format!(
            "the target keyspace has no part `{}`; use --into to name a new keyspace, or skip the \
             part with --without {}",
            job.target, job.source.name
        )
    })?;
    let parent = options.target_settings(&job.source).part_of;
    ensure!(
        parent.is_empty() || existing.part_of == parent,
        "keyspace `{}` is not a part of `{parent}`, so reads of `{parent}` would not find its rows; use --into to name a new keyspace",
        job.target
    );
    target::check_existing(&job.source, existing, options.other_regions)
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    options
        .source
        .backup
        .holding(Box::pin(restore(&options)))
        .await
}

async fn restore(options: &Options) -> anyhow::Result<()> {
    let prepared = prepare(options).await;
    let Prepared {
        archive,
        nodes,
        jobs,
        indexes,
    } = prepared.context("this command restored no rows")?;
    let targets: Vec<String> = jobs.iter().map(|it| it.target.clone()).collect();
    let mut problems = Vec::new();
    for job in jobs {
        problems.extend(job.run(&options.source.backup, &archive, &nodes).await?);
    }
    indexes::check(&nodes, &targets, &indexes, problems).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_name_follows_the_rule_of_the_cluster() {
        let (longest, too_long) = ("x".repeat(NAME_BYTES_MAX), "x".repeat(NAME_BYTES_MAX + 1));
        for name in ["orders-14.04_b", "1404", longest.as_str()] {
            assert_eq!(valid_name(name).as_deref(), Ok(name));
        }
        for name in ["", "_x", "-x", ".x", "Orders", "a=b", too_long.as_str()] {
            assert!(valid_name(name).is_err(), "{name}");
        }
    }
}
