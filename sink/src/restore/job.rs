//! The restore of one keyspace or part, which `restore` and `restore-cluster` share.

use std::time::Duration;

use hansa_backup::predecessor::NOT_RECORDED;
use hansa_client::admin::{KeyspaceInfo, KeyspaceRestore};
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;

use super::basis::Basis;
use super::calls::Caller;
use super::copy::copy_rows;
use super::predecessor;
use super::progress::row_count;
use super::record::{Counts, Goal, Record, RecordStore};
use super::source::ArchiveOptions;
use super::transactions::Findings;
use crate::archive::{Archive, RestorePoint};
use crate::nodes::Nodes;

pub(super) struct Job {
    pub(super) point: RestorePoint,
    /// The settings of the archived keyspace.
    pub(super) source: KeyspaceInfo,
    pub(super) target: String,
    record: Record,
    /// The restore record that this command has stored, and must finish.
    restore: Option<KeyspaceRestore>,
    /// Whether an earlier command has written the record.
    pub(super) is_resumed: bool,
}

impl Job {
    /// `requested` is the time as the user wrote it, and `earlier` is the record that the target already has.
    pub(super) fn new(
        archive: &Archive,
        mut point: RestorePoint,
        source: KeyspaceInfo,
        target: String,
        requested: &str,
        earlier: Option<Record>,
    ) -> anyhow::Result<Job> {
        let name = &source.name;
        let goal = Goal {
            cluster_id: archive.catalog().cluster_id.clone(),
            keyspace: name.clone(),
            time_ms: point.time_ms,
        };
        let is_resumed = earlier.is_some();
        let mut record = match earlier {
            Some(record) => record.check_goal(&target, &goal).map(|()| record)?,
            None => Record {
                goal,
                requested: requested.to_owned(),
                position: Vec::new(),
                counts: Counts::default(),
                is_complete: false,
                basis: None,
                is_partial: false,
                time: Some(archive.catalog().calendar.format(point.time_ms)),
                shift_ms: None,
            },
        };
        let basis = record.basis.get_or_insert(Basis::of(archive, &point));
        if !record.is_complete {
            basis.limit(archive, &mut point)?;
            for missing in &basis.missing {
                let missing = missing.dated(&archive.catalog().calendar);
                note!("warning: the backup of `{name}` is incomplete at that time: {missing}");
            }
        }
        Ok(Job {
            point,
            source,
            target,
            record,
            restore: None,
            is_resumed,
        })
    }

    /// Checks the files and transactions of a new restore, and chooses a full backup that is intact.
    pub(super) async fn check_files(
        &mut self,
        options: &ArchiveOptions,
        archive: &Archive,
    ) -> anyhow::Result<()> {
        if !self.is_resumed {
            note!("{}: checking the backup's files", self.source.name);
            archive.check(&mut self.point).await?;
            self.record.basis = Some(Basis::of(archive, &self.point));
            let (point, temporary) = (&self.point, options.temporary_directory());
            let findings = Findings::of(archive, point, point.time_ms, &temporary).await?;
            findings.report(options.allow_partial)?;
            self.record.is_partial = !findings.problems.is_empty();
        }
        Ok(())
    }

    /// Writes the remaining rows, and prints the result. Returns the problem if clients do not see all of the rows that were written now.
    pub(super) async fn run(
        mut self,
        options: &ArchiveOptions,
        archive: &Archive,
        nodes: &Nodes,
    ) -> anyhow::Result<Option<String>> {
        let was_complete = self.is_complete();
        if let Err(error) = self.finish(options, archive, nodes).await {
            let advice = self.advice(options.open().await.ok().as_ref());
            let target = &self.target;
            return Err(error.context(format!(
                "the restore into `{target}` is incomplete; {advice}"
            )));
        }
        let actor = match was_complete {
            true => "wrote nothing now: an earlier command ",
            false => "",
        };
        let Counts {
            restored,
            erased,
            expired,
            superseded,
            unverified,
        } = self.record.counts;
        println!(
            "{actor}restored {} of `{}` as of {} into `{}`",
            row_count(restored),
            self.source.name,
            archive.catalog().calendar.format(self.point.time_ms),
            self.target
        );
        for (rows, why) in [(erased, "subject erased"), (expired, "expired since")] {
            if rows > 0 {
                println!("  left out: {} ({why})", row_count(rows));
            }
        }
        for (rows, why) in [
            (superseded, "lost to writes of clients"),
            (unverified, "not verified, because their reads failed"),
        ] {
            if rows > 0 {
                println!("  read back: {} ({why})", row_count(rows));
            }
        }
        if let Some(shift_ms) = self.record.shift_ms.filter(|it| *it > 0) {
            println!(
                "  the backup was ahead of the cluster's time, so its timestamps and expiration times were moved back by {}",
                humantime::format_duration(Duration::from_millis(shift_ms))
            );
        }
        for missing in self.record.basis.iter().flat_map(|it| &it.missing) {
            let missing = missing.dated(&archive.catalog().calendar);
            println!("  incomplete: {missing}");
        }
        if self.record.is_partial {
            println!("  incomplete: some transactions may be partial");
        }
        if was_complete {
            println!(
                "  to restore the rows again, use `hansa-sink restore --into` with a new keyspace"
            );
        }
        Ok((superseded > 0 && !was_complete).then(|| {
            format!(
                "{} of `{}` lost to writes that clients made during the restore; keep those writes, or stop the clients and restore \
                 into a new keyspace or cluster",
                row_count(superseded),
                self.target
            )
        }))
    }

    /// Gives all unfinished jobs of a restore to `time_ms` the same shift, because transactions span keyspaces.
    pub(super) async fn share_shift(
        jobs: &mut [Job],
        time_ms: u64,
        archive: &Archive,
        nodes: &Nodes,
    ) -> anyhow::Result<()> {
        let now_ms = Caller::any(nodes)?.cluster_ms().await?;
        let fresh_ms = shift_ms(time_ms, archive.catalog().newest_ms(), now_ms);
        let stored = jobs.iter().map(|it| it.record.shift_ms);
        let shared_ms = shared_shift_ms(stored, fresh_ms);
        for job in jobs.iter_mut().filter(|it| !it.is_complete()) {
            job.record.shift_ms.get_or_insert(shared_ms);
        }
        Ok(())
    }

    /// Records the start of all unfinished jobs, and of those that an earlier command could not record. Sessions, sinks and sites continue
    /// as soon as no record is unfinished, so this must precede the end of the first job.
    ///
    /// Returns whether this command has recorded the start of the cluster's first restore.
    pub(super) async fn record_starts(jobs: &mut [Job], nodes: &Nodes) -> anyhow::Result<bool> {
        // `nodes` lacks the records of a command that has started while this one checked the files.
        let caller = Caller::any(nodes)?;
        let topology = caller.call((), |node, ()| async move { node.topology().await });
        let keyspaces = topology.await?.keyspaces;
        let is_first =
            keyspaces.iter().all(|it| it.restore.is_none()) && jobs.iter().all(|it| !it.is_resumed);
        let mut has_recorded = false;
        for job in jobs {
            if job.is_complete()
                && !predecessor::is_unrecorded(nodes, &job.target, &job.record.goal)
            {
                continue;
            }
            let Some(restore) =
                predecessor::record_of(nodes, &job.source, &job.target, &job.record)
            else {
                continue;
            };
            if !predecessor::begin(nodes, &job.target, &restore).await? {
                note!("warning: {NOT_RECORDED}");
                break;
            }
            job.restore = Some(restore);
            has_recorded = true;
        }
        Ok(is_first && has_recorded)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.record.is_complete
    }

    /// The user's next step after a failure. `current` is the archive as it is now, or `None` if it cannot be opened.
    fn advice(&self, current: Option<&Archive>) -> &'static str {
        if current.is_none_or(|it| self.can_resume(it)) {
            return "run the same command again to resume it";
        }
        "it cannot be resumed, because its files have expired; restore a time from `hansa-sink backup list` into a new keyspace or \
         cluster, and raise `keep` if that time may also expire"
    }

    /// Whether a command that opens this archive could continue the restore.
    fn can_resume(&self, archive: &Archive) -> bool {
        let Record { goal, basis, .. } = &self.record;
        let Ok(mut point) = archive.point(&goal.keyspace, goal.time_ms) else {
            return false;
        };
        basis
            .as_ref()
            .is_none_or(|it| it.limit(archive, &mut point).is_ok())
    }

    async fn finish(
        &mut self,
        options: &ArchiveOptions,
        archive: &Archive,
        nodes: &Nodes,
    ) -> anyhow::Result<()> {
        let (target, record) = (&self.target, &mut self.record);
        if record.is_complete {
            note!("{target}: an earlier command has already completed this restore");
            let begun = self.restore.take();
            if begun.is_some() {
                note!("{target}: recording the restore");
            }
            let restore = begun.or_else(|| predecessor::unfinished(nodes, target, &record.goal));
            return predecessor::finish(nodes, target, restore).await;
        }
        let mut store = RecordStore::new(Caller::new(nodes, target)?, target);
        if record.shift_ms.is_none() {
            let (newest_ms, now_ms) = (
                archive.catalog().newest_ms(),
                store.caller.cluster_ms().await?,
            );
            record.shift_ms = Some(shift_ms(self.point.time_ms, newest_ms, now_ms));
        }
        let (stored, mut archive) = (store.save(record).await?, archive.clone());
        // Another command may have begun the same restore in the meantime, with other files.
        if stored.basis != record.basis
            && let Some(basis) = stored.basis
        {
            archive = options.open().await?;
            self.point = archive.point(&record.goal.keyspace, record.goal.time_ms)?;
            basis.limit(&archive, &mut self.point)?;
            record.basis = Some(basis);
            // Those files may be complete up to another time.
            if let Some(restore) = &mut self.restore
                && let Some(current) = predecessor::record_of(nodes, &self.source, target, record)
            {
                restore.to_ms = current.to_ms;
            }
        }
        match stored.shift_ms {
            Some(_) => record.shift_ms = stored.shift_ms,
            // Version 0.3.0 began the restore. The shift must be stored before a row depends on it.
            None => record.shift_ms = store.save(record).await?.shift_ms.or(record.shift_ms),
        }
        match self.is_resumed {
            true => note!("{target}: resuming after {} rows", record.counts.restored),
            false => note!("{target}: writing rows"),
        }
        let (point, temporary) = (&self.point, options.temporary_directory());
        copy_rows(&archive, point, &temporary, target, &mut store, record).await?;
        predecessor::finish(nodes, target, self.restore.take()).await
    }
}

/// How far a restore to `time_ms` moves the times in the rows back, if the archive ends at `newest_ms` and the target's time is `now_ms`.
///
/// A cluster rejects timestamps from its future. The end of the archive then becomes the present, so each row has as long to live as it had
/// at that end.
fn shift_ms(time_ms: u64, newest_ms: u64, now_ms: u64) -> u64 {
    match time_ms > now_ms + CLOCK_AHEAD_MAX_MS {
        true => newest_ms.max(time_ms) - now_ms,
        false => 0,
    }
}

/// A resumed restore continues with the shift that its first keyspaces have stored.
fn shared_shift_ms(stored: impl IntoIterator<Item = Option<u64>>, fresh_ms: u64) -> u64 {
    stored.into_iter().flatten().max().unwrap_or(fresh_ms)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;
    use object_store::{ObjectStore, ObjectStoreExt as _};

    use super::*;
    use crate::archive::storage::Storage;
    use crate::archive::{Catalog, Chain, Full, layout};

    /// An archive that contains only this catalog.
    async fn archive_of(catalog: &Catalog) -> Archive {
        let objects: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let (path, text) = (layout::catalog(0), catalog.encode().unwrap());
        objects.put(&path, text.into()).await.unwrap();
        let storage = Storage {
            objects,
            folder: None,
        };
        Archive::load(storage).await.unwrap()
    }

    fn full(id: u64, complete_ms: u64) -> Full {
        Full {
            id,
            complete_ms,
            ..Full::default()
        }
    }

    #[test]
    fn resumed_restore_shifts_the_remaining_keyspaces_by_the_stored_amount() {
        assert_eq!(shared_shift_ms([None, None], 7000), 7000);
        assert_eq!(shared_shift_ms([None, Some(8000)], 7000), 8000);
    }

    #[test]
    fn only_a_time_that_the_target_would_reject_is_shifted() {
        assert_eq!(shift_ms(1500, 9000, 1000), 0);
        assert_eq!(shift_ms(1501, 9000, 1000), 8000);
    }

    #[tokio::test]
    async fn failed_restore_advises_resuming_unless_its_files_have_expired() {
        let source = KeyspaceInfo {
            name: "data".to_owned(),
            shards: 1,
            ..KeyspaceInfo::default()
        };
        let (mut catalog, mut chain) = (Catalog::new("home".to_owned(), None), Chain::new(1));
        chain.define(&source);
        chain.through_ms = 50;
        chain.fulls.push(full(1, 20));
        catalog.chains.push(chain);
        let archive = archive_of(&catalog).await;
        let point = archive.point("data", 30).unwrap();
        let job = Job::new(&archive, point, source, "copy".to_owned(), "latest", None).unwrap();
        let resume = "run the same command again to resume it";
        assert_eq!(job.advice(Some(&archive)), resume);
        assert_eq!(job.advice(None), resume);

        // Another full backup has replaced the first. It cannot be used if it is too new, or if a change has arrived out of order.
        for (complete_ms, late_ms, has_expired) in [(25, 0, false), (40, 0, true), (25, 1, true)] {
            catalog.chains[0].fulls = vec![full(2, complete_ms)];
            catalog.chains[0].late_ms = late_ms;
            let advice = job.advice(Some(&archive_of(&catalog).await));
            assert_eq!(
                advice.contains("its files have expired"),
                has_expired,
                "{advice}"
            );
        }
    }
}
