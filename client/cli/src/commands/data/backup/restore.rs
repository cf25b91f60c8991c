//! `hansa backup restore`: checks a backup, then merges its *pages* (batches of rows) into a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hansa_backup::counts::add;
use hansa_backup::encryption::Key;
use hansa_backup::indexes::SavedIndex;
use hansa_backup::page::shifted_back;
use hansa_backup::tables::{CATALOG, REPLACED_WITHIN};
use hansa_client::admin::{KeyspaceInfo, RestoreCounts};
use hansa_client::{Applied, ErrorKind};
use serde_json::json;
use tokio::time::sleep;

use super::args::RestoreArgs;
use super::files::{Keyspace, Manifest, Plan, Reader, Shard};
use super::indexes::RestoredIndexes;
use super::records::Records;
use super::shards::{Progress, each, merge};
use super::shift::{self, NewestWrite, Shifts};
use super::subjects::copy_keys;
use super::tables::SavedTables;
use super::{indexes, result, size, verify};
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure, RESTORE, code_after_printing};
use crate::terminal::output::{Output, note};
use crate::terminal::text::about;

/// The maximum number of damaged files that an error lists. `verify` lists all of them.
const NAMED_MAX: usize = 3;

/// The state that the tasks of all shards share.
struct RestoreJob {
    nodes: ReachableNodes,
    directory: PathBuf,
    backup: u64,
    key: Key,
    shifts: Shifts,
    progress: Arc<Progress>,
    /// The rows that the nodes have read back, by keyspace.
    counts: Mutex<BTreeMap<String, RestoreCounts>>,
    /// The pages that were sent, and whose outcome is not known yet.
    unanswered: AtomicU64,
}

impl RestoreJob {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, RestoreCounts>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the sum of the rows that were read back, and their problems. `newest_ms` is the time of the backup's latest write.
    fn judge(
        &self,
        args: &RestoreArgs,
        plan: &Plan,
        records: &Records,
        newest_ms: Option<u64>,
    ) -> (RestoreCounts, Vec<String>) {
        let (mut total, mut problems) = (RestoreCounts::default(), Vec::new());
        for (name, counts) in self.counts().iter_mut() {
            if let Some(newest_ms) = newest_ms.filter(|_| plan.recovered) {
                let shift_ms = self.shifts.get(name).copied().unwrap_or(0);
                result::ignore_older_copies(counts, newest_ms.saturating_sub(shift_ms));
            }
            let expects_empty = args.expect_empty || (plan.recovered && records.has(name));
            problems.extend(result::problems(name, counts, expects_empty));
            add(&mut total, *counts);
        }
        (total, problems)
    }
}

pub(super) async fn run(
    reach: &ConnectionOptions,
    output: Output,
    args: &RestoreArgs,
) -> Result<Code, Failure> {
    let directory = args.directory.clone();
    let manifest = verify::manifest(&directory)?;
    let mut plan = manifest.plan.clone();
    let key = Key::of(&plan, args.decrypt_with.as_ref(), "--decrypt-with");
    let key = key.map_err(|why| Failure::local(format!("{}: {why}", directory.display())))?;
    plan.keyspaces.retain(|it| it.is_among(&args.keyspaces));
    let (nodes, cluster) = ReachableNodes::find(reach).await?;
    check(&plan, &cluster, &args.keyspaces)?;
    for saved in &plan.keyspaces {
        check_protection(saved, cluster.keyspace(&saved.name)?, args.other_regions)?;
        check_part(saved, cluster.keyspace(&saved.name)?, &plan)?;
    }
    let mut shards = plan.shards();
    // DynamoDB tables appear last, so that nodes do not count or expire their items before those are complete.
    shards.sort_by_key(|it| it.keyspace == CATALOG);
    let mut newest = NewestWrite::if_needed(&directory, &plan, &key, &cluster);
    check_files(&directory, &manifest, &shards, newest.as_mut())?;
    let records = Records::decide(&manifest, &plan, &nodes, &cluster).await?;
    indexes::check_keyspaces(&plan, &cluster, &records.replacements)?;
    let tables = SavedTables::read(&directory, &manifest.plan, &key);
    tables.check_names(&records, &nodes).await?;
    let keys: BTreeSet<&str> = plan
        .keyspaces
        .iter()
        .map(|it| it.encrypted_by.as_str())
        .filter(|it| !it.is_empty())
        .collect();
    if !keys.is_empty() && plan.cluster_id != cluster.id {
        copy_keys(reach, args, &plan, &keys, &nodes, &cluster).await?;
    }
    let newest_ms = newest.as_ref().and_then(NewestWrite::time_ms);
    let shifts = shift::decide(newest, &plan, &nodes).await?;
    let is_recorded = records.begin(&nodes, &cluster).await?;
    let work = Arc::new(RestoreJob {
        nodes,
        directory,
        key,
        shifts,
        backup: plan.id,
        progress: Progress::new("restored", RESTORE, shards.len()),
        counts: Mutex::default(),
        unanswered: AtomicU64::new(0),
    });
    restore_shards(&work, &shards).await?;
    // Another command may restore the other half of a table.
    for problem in tables.problems(&plan, &cluster) {
        note(format!("warning: {problem}"));
    }
    let (total, problems) = work.judge(args, &plan, &records, newest_ms);
    if total.replaced_tables > 0 {
        sleep(REPLACED_WITHIN).await;
    }
    // The record promises that the keyspace has the backup's writes.
    if is_recorded && total.missing == 0 {
        records.finish(&work.nodes).await?;
    }
    let indexes = indexes::restore(reach, &work.nodes, &plan, &records.replacements).await?;
    let printed = print(
        output,
        &work,
        &cluster.id,
        &plan,
        &indexes,
        &total,
        &problems,
    );
    let code = match indexes.has_duplicates || !problems.is_empty() {
        true => Code::Applied,
        false => Code::Ok,
    };
    code_after_printing(printed.map_err(Failure::afterwards), code)
}

async fn restore_shards(work: &Arc<RestoreJob>, shards: &[Shard]) -> Result<(), Failure> {
    let one = |at: usize| restore(Arc::clone(work), shards[at].clone());
    let restored = each(&work.progress, one).await;
    let rows = work.progress.rows.load(Ordering::Relaxed);
    let is_in_doubt = work.unanswered.load(Ordering::Relaxed) > 0;
    restored.map_err(|failure| match failure {
        _ if rows > 0 => Failure::Partly(Box::new(failure)),
        Failure::Interrupted(_, what) if is_in_doubt => Failure::Interrupted(Applied::Maybe, what),
        // The nodes also deny the other pages.
        Failure::Call(ref error, _) if error.kind() == ErrorKind::Denied => failure,
        _ if is_in_doubt => Failure::Partly(Box::new(failure)),
        _ => failure,
    })
}

/// Checks that the backup contains the keyspaces in `names`, and that the cluster has each keyspace of `plan` with the same type. Also
/// rejects a cluster that was rebuilt under the backup's cluster ID.
fn check(plan: &Plan, cluster: &ClusterInfo, names: &[String]) -> Result<(), Failure> {
    let id = &cluster.id;
    let has = |name: &&String| plan.keyspaces.iter().any(|it| it.name == **name);
    if let Some(unknown) = names.iter().find(|name| !has(name)) {
        return Err(Failure::local(format!(
            "the backup does not contain keyspace `{unknown}`; nothing was restored"
        )));
    }
    let is_salvaged_here = cluster
        .statuses
        .iter()
        .any(|it| plan.incarnations.contains(&it.incarnation));
    if plan.cluster_id == *id && !cluster.is(id, &plan.nodes) && !is_salvaged_here {
        return Err(Failure::local(format!(
            "cluster `{id}` has the same cluster ID as the backup, but none of the original nodes \
             responds with its original data; nothing was restored. If this is the original \
             cluster, start those nodes. If the cluster was rebuilt, give it a new cluster_id and \
             empty data directories: under the same ID, its strong counter updates cannot be \
             distinguished from those in the backup"
        )));
    }
    for keyspace in &plan.keyspaces {
        let (name, theirs) = (&keyspace.name, &keyspace.value_type);
        let there = cluster.keyspaces.iter().find(|it| it.name == *name);
        match there.map(|it| &it.r#type) {
            Some(ours) if ours == theirs => {}
            Some(ours) => {
                return Err(Failure::local(format!(
                    "keyspace `{name}` has type {theirs} in the backup but type {ours} in cluster \
                     `{id}`; nothing was restored. To skip this keyspace, list the other \
                     keyspaces on the command line"
                )));
            }
            None => {
                return Err(Failure::local(format!(
                    "cluster `{id}` has no keyspace `{name}`; nothing was restored. Add the \
                     keyspace to the topology with type {theirs}, or skip it by listing the other \
                     keyspaces on the command line"
                )));
            }
        }
    }
    Ok(())
}

/// Checks that the target keyspace (`there`) has the same encryption setting as the keyspace in the backup (`saved`), and keeps the
/// rows within the same regions. A restore merges rows as they were stored, so it neither encrypts nor decrypts them. Rows that were
/// restricted to certain regions may be restored elsewhere only if `may_leave` (`--other-regions`) is set.
fn check_protection(
    saved: &Keyspace,
    there: &KeyspaceInfo,
    may_leave: bool,
) -> Result<(), Failure> {
    let (name, homes) = (&saved.name, &saved.restricted_to);
    if saved.encrypted_by != there.encrypted_by {
        return Err(Failure::local(format!(
            "the `encrypted_by` setting of keyspace `{name}` differs between the backup and the \
             cluster; nothing was restored. Restore into a keyspace with the same setting. To \
             change the encryption afterward, copy the rows with `hansa kv export` and `hansa kv \
             import`"
        )));
    }
    let stays = there.restricted && there.regions.iter().all(|it| homes.contains(it));
    if homes.is_empty() || stays || may_leave {
        return Ok(());
    }
    Err(Failure::local(format!(
        "keyspace `{name}` was restricted to {} when it was backed up, but this cluster does not \
         enforce that restriction; nothing was restored. If its rows may be stored in other \
         regions, add --other-regions",
        homes.join(", ")
    )))
}

/// Checks that a part that is restored with its parent is still a part of it. Clients would otherwise not find its rows.
fn check_part(saved: &Keyspace, there: &KeyspaceInfo, plan: &Plan) -> Result<(), Failure> {
    let (name, parent) = (&saved.name, &saved.part_of);
    if there.part_of == *parent || plan.keyspaces.iter().all(|it| it.name != *parent) {
        return Ok(());
    }
    Err(Failure::local(format!(
        "keyspace `{name}` is a part of `{parent}` in the backup but not in the cluster, so reads of `{parent}` would not find its \
         rows; nothing was restored. Restore into a cluster whose keyspaces have the original `part_of` and `prefix`"
    )))
}

/// Rejects a damaged backup, because a partial restore would look like a complete one.
fn check_files(
    directory: &Path,
    manifest: &Manifest,
    shards: &[Shard],
    mut newest: Option<&mut NewestWrite<'_>>,
) -> Result<(), Failure> {
    let names: BTreeSet<String> = shards.iter().map(Shard::file).collect();
    let wanted = manifest
        .files
        .iter()
        .filter(|note| names.contains(&note.file));
    let damages = verify::damages(directory, manifest.plan.id, wanted, |file, page| {
        if let Some(newest) = &mut newest {
            newest.add(file, page);
        }
    });
    if damages.is_empty() {
        return Ok(());
    }
    let named = damages.iter().take(NAMED_MAX);
    let named: Vec<String> = named
        .map(|(file, what)| format!("{file}: {what}"))
        .collect();
    Err(Failure::local(format!(
        "the backup in {} has {} damaged files ({}); nothing was restored. `hansa backup verify` \
         lists all damaged files. You can still restore undamaged keyspaces by listing them on \
         the command line",
        directory.display(),
        damages.len(),
        named.join(", ")
    )))
}

/// Restores one shard, page by page.
async fn restore(work: Arc<RestoreJob>, shard: Shard) -> Result<(), Failure> {
    let file = shard.file();
    let damaged = |what: String| {
        let path = work.directory.join(&file);
        Failure::local(format!("{}: {what}", path.display()))
    };
    let mut pages = Reader::open(&work.directory, &file, work.backup).map_err(damaged)?;
    let mut failover = work.nodes.failover(&shard.keyspace)?;
    while let Some(page) = pages.next().map_err(damaged)? {
        let (rows, bytes) = (u64::from(page.rows), page.page.len() as u64);
        let mut page = work.key.decrypt(&file, page).map_err(damaged)?;
        if let Some(shift_ms) = work.shifts.get(&shard.keyspace) {
            let shifted = shifted_back(&page.page.into(), *shift_ms);
            page = shifted.map_err(|it| damaged(it.to_string()))?.into();
        }
        work.unanswered.fetch_add(1, Ordering::Relaxed);
        let counts = merge(&mut failover, &shard.keyspace, page).await;
        work.unanswered.fetch_sub(1, Ordering::Relaxed);
        let counts = counts?;
        add(
            work.counts().entry(shard.keyspace.clone()).or_default(),
            counts,
        );
        work.progress.add(rows, bytes);
    }
    Ok(())
}

fn print(
    output: Output,
    work: &RestoreJob,
    cluster: &str,
    plan: &Plan,
    restored: &RestoredIndexes,
    counts: &RestoreCounts,
    problems: &[String],
) -> Result<(), Failure> {
    let (created, skipped) = (&restored.created, &restored.skipped);
    let shards = plan.shards().len();
    let rows = work.progress.rows.load(Ordering::Relaxed);
    let bytes = work.progress.bytes.load(Ordering::Relaxed);
    let shift_ms = work.shifts.values().copied().max().unwrap_or(0);
    if output.is_json() {
        return output.json(&json!({
            "cluster_id": cluster,
            "shards": shards,
            "rows": rows,
            "bytes": bytes,
            "read_back": {
                "visible": counts.visible,
                "superseded": counts.superseded,
                "expired": counts.expired,
                "keyless": counts.keyless,
                "missing": counts.missing,
                "unverified": counts.unverified,
            },
            "replaced_tables": counts.replaced_tables,
            "problems": problems,
            "shifted_ms": shift_ms,
            "created_indexes": created.len(),
            "skipped_indexes": skipped.iter().map(SavedIndex::command).collect::<Vec<_>>(),
            "index_warnings": restored.warnings,
            "indexes_error": plan.indexes_error,
        }));
    }
    let size = size(bytes);
    let mut text =
        format!("restored into cluster {cluster}: {shards} shards, {rows} rows, {size}\n");
    text += &result::text(counts);
    if shift_ms > 0 {
        let amount = about(shift_ms);
        text += &format!(
            "the backup was ahead of the cluster's time, so its timestamps and expiration times were moved back by about {amount}\n"
        );
    }
    for SavedIndex { keyspace, name, .. } in created {
        text += &format!("created index {name} of {keyspace}\n");
    }
    if !skipped.is_empty() {
        let commands = indexes::commands(skipped);
        text += &format!(
            "indexes that were dropped or replaced after the backup are not restored; to create them again, run:{commands}\n"
        );
    }
    for warning in &restored.warnings {
        text += &format!("warning: {warning}\n");
    }
    text += &indexes::warning(plan);
    for problem in problems {
        text += &format!("error: {problem}\n");
    }
    output.value(text.as_bytes())
}
