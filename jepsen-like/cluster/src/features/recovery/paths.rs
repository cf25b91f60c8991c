//! Causes each disaster, and recovers from it with the commands of `docs/operate/backup.md` and `docs/operate/recovery.md`.
//!
//! A restore runs only once, because a repeated restore reports less.

use std::fs;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use hansa_client::admin::Standing;
use tokio::time::sleep;

use super::RecoveryPath;
use super::checks::{Loss, Violations};
use super::followers::{Followers, Positions};
use super::journal::{DRAFTS, Journal, KEYSPACES, now_ms};
use super::sinks::{ARCHIVE, Sinks};
use super::snapshot::TUNE;
use crate::features::cli::{Cli, retry};
use crate::features::runner::{Op, Stage};

/// The directories of the single backup and of `hansa admin recover`, inside the output directory.
const SINGLE: &str = "single-backup";
const RESCUED: &str = "rescued";

/// The directory of the backup of a lost keyspace's remaining shards.
const SURVIVORS: &str = "survivors";

/// The locations of the continuous backups that follow the backup in [`ARCHIVE`].
const LATE_ARCHIVE: &str = "late-backup";
const NEW_ARCHIVE: &str = "new-backup";

/// The rounds of the journal that a path loses. They include puts, overwrites and deletes.
const LOST_ROUNDS: usize = 10;

/// The sales at the site while the hub or its keyspaces are lost.
const OFFLINE_SALES: usize = 3;

/// A restore record may state a time this long before a single backup or a cut. The regions normally lag by less than a second.
const LAG_MAX_MS: u64 = 10_000;

/// `--at latest` leaves out this much of a backup's end if a transaction ran in it. Nodes run transactions of their own, for example to
/// expire the items of a table with a stream.
const LATEST_MARGIN: Duration = Duration::from_secs(5);

/// The cluster, and the clients that take part in a disaster.
pub(super) struct Drill<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) journal: &'a Journal,
    pub(super) followers: &'a Followers,
    pub(super) sinks: &'a mut Sinks,
    pub(super) positions: &'a mut Positions,
    pub(super) violations: &'a Violations,
}

impl Drill<'_> {
    /// Executes a path, and returns the loss that it promises. Afterward, `hansa-sink` runs and the access rules are in effect.
    pub(super) async fn execute(&mut self, path: RecoveryPath) -> Result<Loss> {
        match path {
            RecoveryPath::SingleBackup => self.single_backup().await,
            RecoveryPath::ContinuousBackup => self.continuous_backup().await,
            RecoveryPath::Undo => self.undo().await,
            RecoveryPath::LostKeyspace => self.lost_keyspace().await,
            RecoveryPath::AdminRecover => self.admin_recover().await,
        }
    }

    async fn single_backup(&mut self) -> Result<Loss> {
        let id = self.cluster_id().await?;
        let topology = self.stage.succeed("topology show").await?;
        let topology = topology.replace(&id, &format!("{id}-new"));
        let times = self.create_single_backup().await?;
        self.write_late_rounds().await?;
        self.replace_cluster(&topology).await?;
        self.restore_single_backup(SINGLE).await?;
        self.stage.succeed(TUNE).await?;
        Ok(self.recorded_loss(times).await)
    }

    async fn continuous_backup(&mut self) -> Result<Loss> {
        let saved_ms = self.journal.while_writing(async {
            let saved_ms = now_ms();
            sleep(LATEST_MARGIN).await;
            self.sinks.await_backup().await.map(|_| saved_ms)
        });
        let saved_ms = saved_ms.await?;
        // The backup ends here, and the webhook continues, so that the webhook receives writes that the backup lacks.
        self.journal.while_writing(self.sinks.stop()).await?;
        let stopped_ms = now_ms();
        self.sinks.start(self.stage, LATE_ARCHIVE, false).await?;
        self.write_late_rounds().await?;
        let topology = self.sinks.run(&["backup", "topology", ARCHIVE]).await?;
        self.replace_cluster(&topology).await?;
        let restore = ["restore-cluster", ARCHIVE, "--at", "latest"];
        self.sinks.run_in(self.stage, &restore).await?;
        self.sinks.start(self.stage, NEW_ARCHIVE, true).await?;
        let loss = self.recorded_loss(saved_ms..=stopped_ms).await;
        // A continuous backup restores exactly one time.
        Ok(Loss {
            certain: loss.possible.clone(),
            ..loss
        })
    }

    /// The journal's own writes are the mistake. It keeps writing during the undo.
    async fn undo(&mut self) -> Result<Loss> {
        let covered = self.journal.while_writing(self.sinks.await_backup());
        covered.await?;
        let from_ms = now_ms();
        self.write_late_rounds().await?;
        let to_ms = now_ms();
        let [from, to] = [from_ms, to_ms].map(|it| format!("@{}.{:03}", it / 1000, it % 1000));
        let (from, to) = (from.as_str(), to.as_str());
        let undo = ["undo", ARCHIVE, DRAFTS, "--from", from, "--to", to, "--yes"];
        let undone = self.sinks.run_in(self.stage, &undo);
        self.journal.while_writing(undone).await?;
        let records = self.restore_records().await?;
        let recorded = match records.is_empty() {
            true => Ok(()),
            false => Err(anyhow!(
                "VIOLATED restore_is_recorded: an undo has recorded the restores {records:?}"
            )),
        };
        self.violations.note("Recover", recorded);
        Ok(Loss {
            possible: from_ms..to_ms,
            certain: from_ms..to_ms,
            surviving_region: None,
        })
    }

    /// Both nodes of the first region lose their disks, so no shard survives.
    async fn lost_keyspace(&mut self) -> Result<Loss> {
        let file = self.stage.options.folder.join("topology.toml");
        fs::write(file, self.stage.cluster().topology_file()?)?;
        let times = self.create_single_backup().await?;
        self.write_late_rounds().await?;
        self.sinks.stop().await?;
        for node in self.stage.layout().nodes_of(0) {
            self.stage.begin(&Op::LoseDisk(node)).await?;
            let voted = retry(async || {
                let status = self.stage.admin(node).await?.status().await?;
                let votes = status.standing == i32::from(Standing::Voting);
                ensure!(votes && !status.lost_keyspaces.is_empty(), "{status:?}");
                Ok(())
            });
            let voted = voted.await;
            voted.context("a node does not vote again and report its lost keyspaces")?;
        }
        self.sell_offline().await?;
        let rescue = format!(
            "backup create {SURVIVORS} {} --skip-lost",
            KEYSPACES.join(" ")
        );
        let cli = self.operator()?;
        cli.succeed(&rescue).await?;
        let purges = KEYSPACES.map(|it| format!("--set keyspaces.{it}=none --purge {it}"));
        let purge = format!("topology apply {} --wait 60s", purges.join(" "));
        cli.run(&purge).await?;
        let create = "topology apply topology.toml --wait 60s";
        cli.succeed(create).await?;
        let restore = format!("backup restore {SINGLE} {}", KEYSPACES.join(" "));
        cli.run(&restore).await?;
        cli.run(&format!("backup restore {SURVIVORS}")).await?;
        self.sinks.start(self.stage, ARCHIVE, false).await?;
        Ok(self.recorded_loss(times).await)
    }

    /// The first region is cut off, and then the other regions are destroyed with the writes that they have accepted meanwhile.
    async fn admin_recover(&mut self) -> Result<Loss> {
        let (id, original) = (
            self.cluster_id().await?,
            self.stage.cluster().topology_file()?,
        );
        self.journal.write(LOST_ROUNDS).await?;
        self.check_followers().await;
        let began_ms = now_ms();
        self.stage.begin(&Op::Cut(0)).await?;
        let cut_ms = now_ms();
        self.journal.write(LOST_ROUNDS).await?;
        self.positions.save_late_session(self.journal).await?;
        self.journal.check_uploads().await?;
        let layout = self.stage.layout();
        for node in layout.nodes_of(1).start..layout.nodes() {
            self.stage.begin(&Op::Kill(node)).await?;
        }
        // The command fails until the survivors have noticed the loss.
        self.stage.succeed("admin recover").await?;
        let recover = format!("admin recover --unsafe {RESCUED} --confirm {id}");
        self.operator()?.run(&recover).await?;
        let rescued = self.stage.options.folder.join(RESCUED);
        let topology = fs::read_to_string(rescued.join("topology.toml"))?;
        self.replace_cluster(&with_regions(&topology, &original)?)
            .await?;
        self.restore_single_backup(RESCUED).await?;
        Ok(Loss {
            surviving_region: Some(0),
            ..self.recorded_loss(began_ms - LAG_MAX_MS..=cut_ms).await
        })
    }

    /// Returns the command line for the manual's commands, which are printed with their output.
    fn operator(&self) -> Result<Cli> {
        let mut cli = self.stage.cli()?;
        // A unique index is not checked until the deadlines of the restore's writes have passed.
        (cli.timeout, cli.is_shown) = ("10s", true);
        Ok(cli)
    }

    async fn cluster_id(&self) -> Result<String> {
        Ok(self.stage.admin(0).await?.topology().await?.cluster_id)
    }

    /// Returns the times to which a restore of the backup may be complete.
    async fn create_single_backup(&self) -> Result<RangeInclusive<u64>> {
        let (began_ms, create) = (now_ms(), format!("backup create {SINGLE}"));
        let cli = self.operator()?;
        self.journal.while_writing(cli.succeed(&create)).await?;
        Ok(began_ms - LAG_MAX_MS..=now_ms())
    }

    /// Makes the writes that the path loses, and waits until every copy has them.
    async fn write_late_rounds(&mut self) -> Result<()> {
        self.journal.write(LOST_ROUNDS).await?;
        self.positions.save_late_session(self.journal).await?;
        self.check_followers().await;
        Ok(())
    }

    async fn check_followers(&self) {
        let checked = super::check_copies(self.journal, self.followers, self.sinks).await;
        self.violations.note("Before the disaster", checked);
    }

    async fn sell_offline(&self) -> Result<()> {
        for _ in 0..OFFLINE_SALES {
            self.journal.sell().await?;
        }
        Ok(())
    }

    /// Stops `hansa-sink`, and replaces the cluster. The sites and all other clients keep running.
    async fn replace_cluster(&mut self, topology: &str) -> Result<()> {
        self.sinks.stop().await?;
        self.stage.target.replace_cluster(topology).await?;
        self.sell_offline().await
    }

    /// Restores a single backup into the new cluster, applies the access rules with new tokens, and starts `hansa-sink`.
    async fn restore_single_backup(&mut self, directory: &str) -> Result<()> {
        let restore = format!("backup restore {directory} --expect-empty");
        self.operator()?.run(&restore).await?;
        self.stage.grant_access().await?;
        self.sinks.start(self.stage, NEW_ARCHIVE, false).await
    }

    /// Returns the name and the restored time of each keyspace that has a finished restore.
    async fn restore_records(&self) -> Result<Vec<(String, u64)>> {
        let mut records = Vec::new();
        for keyspace in self.stage.admin(0).await?.topology().await?.keyspaces {
            let finished = keyspace.restore.filter(|it| it.finished_ms > 0);
            records.extend(finished.map(|it| (keyspace.name, it.to_ms)));
        }
        Ok(records)
    }

    /// Checks that the journal's keyspaces were restored to one of these times. The record is the promise: all earlier writes must
    /// remain. The writes after the last of these times must be gone.
    async fn recorded_loss(&self, times: RangeInclusive<u64>) -> Loss {
        let to_ms = retry(async || {
            let records = self.restore_records().await?;
            let restored = KEYSPACES.map(|name| records.iter().find(|it| it.0 == name));
            let is_valid = |it: &Option<&(String, u64)>| it.is_some_and(|it| times.contains(&it.1));
            ensure!(
                restored.iter().all(is_valid),
                "VIOLATED restore_is_recorded: {KEYSPACES:?} have the records {restored:?} instead of times in {times:?}"
            );
            let drafts = records.iter().find(|it| it.0 == DRAFTS);
            Ok(drafts.context("no record")?.1)
        });
        let to_ms = self.violations.note("Recover", to_ms.await);
        Loss {
            possible: to_ms.unwrap_or(*times.start())..u64::MAX,
            certain: *times.end()..u64::MAX,
            surviving_region: None,
        }
    }
}

/// Edits the topology file of `hansa admin recover` as an operator who has new machines for the lost regions would. Takes only the
/// regions, and each keyspace's list of regions, from the original file.
fn with_regions(rescued: &str, original: &str) -> Result<String> {
    const REGION: &str = "[[regions]]\n";
    const KEYSPACE: &str = "[[keyspaces]]\n";
    fn line<'a>(section: &'a str, start: &str) -> Option<&'a str> {
        section.lines().find(|it| it.starts_with(start))
    }
    let (head, _) = rescued.split_once(REGION).context("no rescued region")?;
    let (_, regions) = original.split_once(REGION).context("no original region")?;
    let (regions, keyspaces) = regions.split_once(KEYSPACE).context("no keyspace")?;
    let mut text = format!("{head}{REGION}{regions}");
    for section in rescued.split(KEYSPACE).skip(1) {
        let mut sections = keyspaces.split(KEYSPACE);
        let old = sections.find(|it| line(it, "name = ") == line(section, "name = "));
        let old = old.with_context(|| format!("an unknown keyspace was rescued: {section}"))?;
        let kept = section.lines().filter(|it| !it.starts_with("regions = "));
        let lines = Vec::from_iter(line(old, "regions = ").into_iter().chain(kept));
        text += &format!("{KEYSPACE}{}\n", lines.join("\n"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edited_topology_has_the_original_regions_and_the_rescued_settings() {
        let original = "cluster_id = \"c\"\n[[regions]]\nname = \"a\"\n[[regions]]\nname = \"b\"\n\
                        [[keyspaces]]\nname = \"k\"\nttl = \"1h\"\n[[keyspaces]]\nname = \"l\"\nregions = [\"b\"]\n";
        let rescued = "cluster_id = \"c-2\"\n[[regions]]\nname = \"a\"\n\
                       [[keyspaces]]\nname = \"k\"\nregions = [\"a\"]\n[[keyspaces]]\nname = \"l\"\nregions = [\"a\"]\nshards = 2\n";
        let expected = "cluster_id = \"c-2\"\n[[regions]]\nname = \"a\"\n[[regions]]\nname = \"b\"\n\
                        [[keyspaces]]\nname = \"k\"\n[[keyspaces]]\nregions = [\"b\"]\nname = \"l\"\nshards = 2\n";
        assert_eq!(with_regions(rescued, original).unwrap(), expected);
    }
}
