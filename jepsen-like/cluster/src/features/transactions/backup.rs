//! Runs a continuous backup during a transaction run, and afterward checks the bank at restored times.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::transactions::{Body, Outcome};
use serde_json::Value;
use tokio::process::Command;

use super::Restores;
use super::ledger::Ledger;
use super::log::Log;
use super::plan::KEYSPACES;
use crate::cluster::Cluster;
use crate::cluster::process::Process;
use crate::features::cli::{capture, retry};
use crate::features::clients::lock;
use crate::features::runner::{Stage, check_restore, print_step};
use crate::features::{BACKUP, Options, keyspace_text, sink};
use crate::target::hansa::HansaTarget;

/// The number of times that are restored into one cluster. Each needs two of a cluster's 256 keyspaces.
const TIMES_PER_CLUSTER: usize = 50;

/// The run fails if restores reject this many times in a row.
const REJECTIONS_MAX: usize = 200;

/// A restore may reject a time that is this close to the loss of a disk. It reads 60 s ahead, and the loss begins a little earlier.
const NEAR_LOSS: Duration = Duration::from_secs(70);

/// The largest difference between a node's time and the true time.
const CLOCK_ERROR: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    options: Options,
    restores: Restores,
    log: Arc<Log>,
}

/// The numbers of times that were restored and rejected.
#[derive(Default)]
struct Progress {
    restored: usize,
    rejected: usize,
    rejected_in_a_row: usize,
}

impl Backup {
    /// Starts the backup, and waits until the present is restorable.
    pub(super) async fn start(
        stage: &Stage,
        restores: &Restores,
        log: &Arc<Log>,
    ) -> Result<(Backup, Process)> {
        let process = sink::start(
            &restores.program,
            stage,
            BACKUP,
            "",
            "full_every = \"30s\"\n",
        )?;
        let backup = Backup {
            options: stage.options.clone(),
            restores: restores.clone(),
            log: Arc::clone(log),
        };
        backup.catch_up().await?;
        Ok((backup, process))
    }

    /// Waits until the backup has the writes of all regions up to now.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let now_ms = self.unix_ms(self.log.now() + CLOCK_ERROR)?;
        let caught_up = retry(async || {
            let output = capture(self.command(&["backup", "list", BACKUP, "--json"])).await?;
            ensure!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            let list: Value = serde_json::from_slice(&output.stdout)?;
            for index in 0..KEYSPACES.len() {
                // After a gap, the first period never reaches the present.
                let keyspace = &list["keyspaces"][index];
                let complete_to_ms = keyspace["restorable"][0]["complete_to_ms"].as_u64();
                ensure!(complete_to_ms >= Some(now_ms), "{keyspace}");
            }
            Ok(())
        });
        caught_up.await.with_context(|| {
            format!(
                "the backup has not reached {now_ms} without a gap; see {}",
                sink::LOG
            )
        })
    }

    /// Restores random times into new clusters of one node. Returns whether the bank was correct at all of them.
    pub(super) async fn check_restores(&self) -> Result<bool> {
        let (options, began) = (&self.options, Instant::now());
        let (mut random, mut progress) = (Random::new(options.seed), Progress::default());
        let names = (0..TIMES_PER_CLUSTER).flat_map(target_keyspaces);
        let keyspaces = String::from_iter(names.map(|it| keyspace_text(&it, "register", 1, "")));
        while progress.restored < self.restores.count {
            let check =
                async |target: &HansaTarget| self.fill(target, &mut random, &mut progress).await;
            if !check_restore(options, 1, &keyspaces, check).await? {
                return Ok(false);
            }
        }
        let Progress {
            restored, rejected, ..
        } = progress;
        print_step(
            began,
            &format!("{restored} times restored, {rejected} rejected near a lost disk  Restore"),
        );
        Ok(true)
    }

    /// Restores and checks times until there are enough, or the cluster has no empty keyspace.
    async fn fill(
        &self,
        target: &HansaTarget,
        random: &mut Random,
        progress: &mut Progress,
    ) -> Result<()> {
        let client = target.clients().next().context("no node")?;
        for names in (0..TIMES_PER_CLUSTER).map(target_keyspaces) {
            let time = self.time_of_a_transfer(random)?;
            let time_ms = self.unix_ms(time)?;
            let at = format!("@{}.{:03}", time_ms / 1000, time_ms % 1000);
            let context = || {
                format!(
                    "Restore of {at}, which is {} ns into the history",
                    time.as_nanos()
                )
            };
            let restored = self.restore(target.cluster(), &at, &names).await;
            if let Some(rejection) = restored.with_context(context)? {
                progress.rejected += 1;
                progress.rejected_in_a_row += 1;
                ensure!(
                    self.is_near_loss(time),
                    "{}: no disk was lost near that time, but: {rejection}",
                    context()
                );
                ensure!(
                    progress.rejected_in_a_row < REJECTIONS_MAX,
                    "Restore: no time is accepted: {rejection}"
                );
                continue;
            }
            let ledger = retry(async || Ledger::scan(client, &names).await).await?;
            let earliest_ns = time.saturating_sub(CLOCK_ERROR).as_nanos() as u64;
            let latest_ns = (time + CLOCK_ERROR).as_nanos() as u64;
            ledger
                .check(&self.log.history(), earliest_ns, latest_ns)
                .with_context(context)?;
            (progress.restored, progress.rejected_in_a_row) = (progress.restored + 1, 0);
            if progress.restored == self.restores.count {
                break;
            }
        }
        Ok(())
    }

    /// Restores both keyspaces. Returns the message of `hansa-sink` if it rejects the time because transactions may be partial.
    async fn restore(
        &self,
        cluster: &Cluster,
        at: &str,
        names: &[String],
    ) -> Result<Option<String>> {
        for (keyspace, name) in KEYSPACES.into_iter().zip(names) {
            let mut command =
                self.command(&["restore", BACKUP, keyspace, "--at", at, "--into", name]);
            command.args(["--temp-dir", ".", "--user", "root"]);
            command.arg("--endpoints").arg(cluster.url(0));
            command.arg("--certs").arg(cluster.certs_folder());
            let output = capture(command).await?;
            if !output.status.success() {
                let message = String::from_utf8_lossy(&output.stderr).into_owned();
                ensure!(
                    message.contains("--allow-partial"),
                    "{}: {message}",
                    output.status
                );
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Picks a time at which a transfer was in progress, because only such a time can split it.
    fn time_of_a_transfer(&self, random: &mut Random) -> Result<Duration> {
        let history = self.log.history();
        let mut transfers = Vec::from_iter(&history.transactions);
        transfers.retain(|it| matches!(it.body, Body::Transfer(_)) && it.outcome != Outcome::Fail);
        let transfer = random.pick(&transfers).context("no transfer")?;
        Ok(Duration::from_nanos(
            random.between(transfer.invoke_ns, transfer.complete_ns),
        ))
    }

    fn is_near_loss(&self, time: Duration) -> bool {
        let losses = lock(&self.log.disk_losses);
        losses
            .iter()
            .any(|it| it.start < time + NEAR_LOSS && time < it.end + NEAR_LOSS)
    }

    fn unix_ms(&self, time: Duration) -> Result<u64> {
        Ok((self.log.began_at + time)
            .duration_since(UNIX_EPOCH)?
            .as_millis() as u64)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        sink::command(&self.restores.program, &self.options.folder, arguments)
    }
}

fn target_keyspaces(index: usize) -> [String; 2] {
    KEYSPACES.map(|it| format!("{it}-{index}"))
}
