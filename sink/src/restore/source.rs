//! The options and checks that the commands share: which keyspaces to read from the archive, and whether they may be read here.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hansa_backup::provider::Provider;
use hansa_backup::selection::is_readable_from;
use hansa_client::admin::KeyspaceInfo;
use tokio::time::{Instant, sleep};

use super::time::TimeArgument;
use super::{latest, transactions};
use crate::archive::hold::while_held;
use crate::archive::settings::keep_restriction;
use crate::archive::{Archive, ArchiveLocation, RestorePoint};
use crate::connect::ConnectionOptions;
use crate::file::temporary_directory;
use crate::nodes::Nodes;

/// How often the archive is checked while waiting for the backup.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// A backup that is further behind than this is not running, so a command does not wait for it.
const LAG_MAX_MS: u64 = 300_000;

#[derive(clap::Args)]
pub(super) struct SourceOptions {
    #[command(flatten)]
    pub(super) backup: ArchiveOptions,
    /// Name of the keyspace in the backup; its parts are included
    pub(super) keyspace: String,
    /// Skip this part of the keyspace, for example because it must stay in other regions; may be repeated
    #[arg(long, value_name = "PART")]
    without: Vec<String>,
}

#[derive(clap::Args)]
pub(super) struct ArchiveOptions {
    /// Location of the continuous backup: a directory, file:///DIR or s3://BUCKET/PREFIX
    archive: ArchiveLocation,
    /// Key provider with which the backup was encrypted: file:PATH or command:PATH
    #[arg(long, value_name = "PROVIDER")]
    decrypt_with: Option<Provider>,
    /// Wait up to this long for the backup to reach a recent time
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "90s")]
    wait: Duration,
    /// Sort the changes in this directory, which needs up to twice the size of the changes since the full backup [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    /// Continue even if the backup may have only part of a transaction
    #[arg(long)]
    pub(super) allow_partial: bool,
    #[command(flatten)]
    pub(super) connection: ConnectionOptions,
}

impl SourceOptions {
    /// The names of the keyspace and of its parts in the archive, except for the skipped parts.
    pub(super) fn selected(&self, archive: &Archive) -> anyhow::Result<Vec<String>> {
        let (catalog, name) = (archive.catalog(), &self.keyspace);
        ensure!(
            catalog.keyspaces().contains(&name.as_str()),
            "the backup does not contain keyspace `{name}`; it contains: {}",
            catalog.keyspaces().join(", ")
        );
        let keyspaces = catalog.chains.iter().map(|chain| &chain.keyspace);
        let parts = keyspaces.filter(|it| it.part_of == *name);
        let mut parts: BTreeSet<&String> = parts.map(|it| &it.name).collect();
        for part in &self.without {
            ensure!(
                parts.remove(part),
                "--without: the backup has no part `{part}` of keyspace `{name}`"
            );
        }
        Ok([name].into_iter().chain(parts).cloned().collect())
    }
}

impl ArchiveOptions {
    pub(super) fn temporary_directory(&self) -> PathBuf {
        self.temp_dir.clone().unwrap_or_else(temporary_directory)
    }

    pub(super) async fn open(&self) -> anyhow::Result<Archive> {
        let archive = Archive::open(&self.archive).await?;
        archive.unlock(self.decrypt_with.as_ref())
    }

    /// Runs a command while the archive's retention is paused. The command must open the archive itself.
    pub(super) async fn holding<T>(&self, command: impl Future<Output = T>) -> T {
        match self.archive.open() {
            Ok(storage)
                if storage
                    .list_catalogs(0)
                    .await
                    .is_ok_and(|it| !it.sequences.is_empty()) =>
            {
                while_held(&storage, command).await
            }
            // Nothing is written to a location without a backup. The command reports the problem.
            _ => command.await,
        }
    }

    /// The time that `latest` means in a restore of these keyspaces, whose newest restorable time is `newest_ms`.
    pub(super) async fn latest(
        &self,
        archive: &Archive,
        keyspaces: &[String],
        newest_ms: u64,
    ) -> anyhow::Result<u64> {
        for name in keyspaces {
            latest::check_gap(archive.catalog(), name, newest_ms)?;
        }
        if self.allow_partial {
            return Ok(newest_ms);
        }
        transactions::latest_whole(archive, keyspaces, newest_ms, &self.temporary_directory()).await
    }

    /// Returns the cluster time that `at` means at the date `now_ms`, after waiting as in [`ArchiveOptions::wait_for`].
    pub(super) async fn reach(
        &self,
        archive: &mut Archive,
        keyspaces: &[String],
        at: &TimeArgument,
        now_ms: u64,
        needs_keys: bool,
    ) -> anyhow::Result<u64> {
        let time = at.locate(archive.catalog(), now_ms)?;
        let time_ms = self.wait_for(archive, keyspaces, time, needs_keys).await?;
        // During the wait, the backup may have recorded a change of the clocks.
        match at.locate(archive.catalog(), now_ms)? {
            later if later == time => Ok(time_ms),
            later => self.wait_for(archive, keyspaces, later, needs_keys).await,
        }
    }

    /// Returns the time, which is the newest restorable time for `None`. If the backup of one of the keyspaces has almost reached the
    /// time, this waits for it and opens the archive again. With `needs_keys`, the saved keys of data subjects must also reach the time.
    async fn wait_for(
        &self,
        archive: &mut Archive,
        keyspaces: &[String],
        time_ms: Option<u64>,
        needs_keys: bool,
    ) -> anyhow::Result<u64> {
        let mut reached = newest(archive, keyspaces, needs_keys)?;
        let time_ms = time_ms.unwrap_or(reached);
        if time_ms <= reached || time_ms - reached > LAG_MAX_MS || self.wait.is_zero() {
            return Ok(time_ms);
        }
        note!(
            "waiting for the backup, which has reached {}",
            archive.catalog().calendar.format(reached)
        );
        let began = Instant::now();
        while reached < time_ms && began.elapsed() < self.wait {
            sleep(POLL_EVERY).await;
            let current = Archive::open(&self.archive).await?;
            reached = newest(&current, keyspaces, needs_keys)?;
        }
        *archive = self.open().await?;
        Ok(time_ms)
    }
}

/// The newest time that the backups of all these keyspaces have reached.
fn newest(archive: &Archive, keyspaces: &[String], needs_keys: bool) -> anyhow::Result<u64> {
    let mut newest = u64::MAX;
    for name in keyspaces {
        let mut last = archive.catalog().ranges(name).pop().with_context(|| {
            format!(
                "keyspace `{name}` cannot be restored to any time, because its first full backup \
                 is not complete; try again later"
            )
        })?;
        if needs_keys {
            last = archive
                .catalog()
                .ranges_with_keys(name)
                .pop()
                .with_context(|| {
                    format!(
                        "the backup has not saved the keys of the data subjects in `{name}`; use \
                     --keys-from to name a running cluster that has the keys"
                    )
                })?;
        }
        newest = newest.min(*last.end());
    }
    Ok(newest)
}

/// The settings of an archived keyspace at the time of the point. A restriction that was added later also applies.
pub(super) async fn settings_at(
    archive: &Archive,
    point: &RestorePoint,
    nodes: &Nodes,
) -> anyhow::Result<KeyspaceInfo> {
    let newest = newest_settings(archive, point, nodes)?;
    // Version 0.2.0 saved only the newest settings.
    if archive.catalog().topologies.is_empty() {
        return Ok(newest);
    }
    let keyspaces = match archive.topology_at(point.time_ms).await {
        Ok(topology) => topology.keyspaces,
        Err(error) => {
            let name = &newest.name;
            note!("warning: {error:#}; using the newest settings of `{name}`");
            return Ok(newest);
        }
    };
    let earlier = keyspaces.into_iter().find(|it| {
        it.name == newest.name
            && it.r#type == newest.r#type
            && it.encrypted_by == newest.encrypted_by
    });
    let Some(mut earlier) = earlier else {
        return Ok(newest);
    };
    keep_restriction(&mut earlier, &newest);
    Ok(earlier)
}

/// The newest settings of an archived keyspace. If the cluster still has the keyspace, its settings count, because it may have been
/// restricted since.
pub(super) fn newest_settings(
    archive: &Archive,
    point: &RestorePoint,
    nodes: &Nodes,
) -> anyhow::Result<KeyspaceInfo> {
    let archived = point.chain.info()?;
    let current = nodes.keyspace(&archived.name).filter(|current| {
        // The name may now belong to another keyspace.
        nodes.cluster_id == archive.catalog().cluster_id
            && current.r#type == archived.r#type
            && current.encrypted_by == archived.encrypted_by
            && current.part_of == archived.part_of
            && keeps_residency(&archived, current)
    });
    Ok(current.cloned().unwrap_or(archived))
}

/// Whether the rows of `source` stay within their allowed regions when they are stored in `target`.
pub(super) fn keeps_residency(source: &KeyspaceInfo, target: &KeyspaceInfo) -> bool {
    let is_allowed = |region: &String| source.regions.contains(region);
    !source.restricted || (target.restricted && target.regions.iter().all(is_allowed))
}

/// Fails if this process would read the rows of a restricted keyspace outside its regions.
pub(super) fn check_location(keyspace: &KeyspaceInfo, nodes: &Nodes) -> anyhow::Result<()> {
    let name = &keyspace.name;
    let alternative = match keyspace.part_of.is_empty() {
        true => String::new(),
        false => format!(", or skip this part with --without {name}"),
    };
    ensure!(
        is_readable_from(keyspace, &nodes.near),
        "keyspace `{name}` is restricted to {}, but this command runs in {}; run it in an allowed \
         region with a local endpoint{alternative}",
        keyspace.regions.join(", "),
        nodes.near.join(", ")
    );
    Ok(())
}
