//! `hansa-sink`, with a continuous backup and a webhook that keeps a copy of the journal.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::routing::post;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::checks::{Rows, same_rows, set};
use super::journal::{COPIES_FOLLOW, DRAFTS, KEYSPACES, now_ms};
use crate::cluster::process::Process;
use crate::features::cli::{retry, run_command};
use crate::features::clients::{Shared, lock, spawn};
use crate::features::runner::Stage;
use crate::features::sink;

/// The location of the first continuous backup, inside the output directory.
pub(super) const ARCHIVE: &str = "continuous-backup";

/// The time after SIGTERM at which the process is killed.
const STOP_WITHIN: Duration = Duration::from_secs(15);

/// The webhook's copy of [`DRAFTS`], which it maintains as the manual prescribes.
#[derive(Default)]
struct Receiver {
    rows: Rows,
    restore_id: Value,
    /// The error with which the server has ended.
    failure: Option<String>,
}

impl Receiver {
    fn apply(&mut self, event: &Value) {
        if event["restoreid"] != self.restore_id {
            self.restore_id = event["restoreid"].clone();
            self.rows.clear();
        }
        if let Some(key) = event["subject"].as_str()
            && event["current"] == true
        {
            let value = event.get("data").map(Value::to_string);
            set(&mut self.rows, key.to_owned(), value);
        }
    }
}

pub(super) struct Sinks {
    program: PathBuf,
    folder: PathBuf,
    webhook: SocketAddr,
    receiver: Shared<Receiver>,
    process: Option<Process>,
    /// The location of the running backup, and the number of its keyspaces.
    backup: (&'static str, usize),
    starts: usize,
    _server: JoinSet<()>,
}

impl Sinks {
    /// Starts the webhook and `hansa-sink`, with a backup in [`ARCHIVE`].
    pub(super) async fn set_up(stage: &Stage, program: &Path, covers_all: bool) -> Result<Sinks> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (webhook, receiver) = (listener.local_addr()?, Shared::<Receiver>::default());
        let (received, failed) = (receiver.clone(), receiver.clone());
        let receive = move |body: String| async move {
            let events: Vec<Value> = serde_json::from_str(&body).unwrap_or_default();
            events.iter().for_each(|it| lock(&received).apply(it));
        };
        let server = spawn(async move {
            let ended = axum::serve(listener, Router::new().route("/", post(receive))).await;
            lock(&failed).failure = Some(format!("{ended:?}"));
        });
        sink::write_secret(&stage.options.folder)?;
        let mut sinks = Sinks {
            program: program.to_owned(),
            folder: stage.options.folder.clone(),
            webhook,
            receiver,
            process: None,
            backup: (ARCHIVE, 0),
            starts: 0,
            _server: server,
        };
        sinks.start(stage, ARCHIVE, covers_all).await?;
        Ok(sinks)
    }

    /// Starts `hansa-sink`. Its backup covers all keyspaces, or to save time, only those of the journal.
    pub(super) async fn start(
        &mut self,
        stage: &Stage,
        location: &'static str,
        covers_all: bool,
    ) -> Result<()> {
        let (keyspaces, count) = match covers_all {
            true => {
                let topology = stage.admin(0).await?.topology().await?;
                (String::new(), topology.keyspaces.len())
            }
            false => (
                format!("keyspaces = {}\n", json!(KEYSPACES)),
                KEYSPACES.len(),
            ),
        };
        let settings = format!(
            "region = \"{}\"\n[[sink]]\nname = \"copy\"\nfrom = {{ keyspace = \"{DRAFTS}\", start = \"rows\" }}\nto = \"http://{}/\"\n\
             secret_file = \"{}\"\n",
            stage.cluster().spec().region_name(0),
            self.webhook,
            sink::SECRET_FILE
        );
        let process = sink::start(&self.program, stage, location, &settings, &keyspaces)?;
        (self.process, self.backup) = (Some(process), (location, count));
        self.starts += 1;
        Ok(())
    }

    /// Stops `hansa-sink`, and keeps its log, which the next process would overwrite.
    pub(super) async fn stop(&mut self) -> Result<()> {
        let mut process = self.process.take().context("hansa-sink was not started")?;
        let ended = process.ended();
        ensure!(
            ended.is_none(),
            "hansa-sink has exited with {ended:?}; see {}",
            sink::LOG
        );
        process.terminate().await;
        process.wait_or_kill(STOP_WITHIN).await;
        let kept = self.folder.join(format!("sink-{}.log", self.starts));
        Ok(fs::rename(self.folder.join(sink::LOG), kept)?)
    }

    /// Runs a command once, and returns its standard output.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String> {
        self.execute(arguments, false).await
    }

    async fn execute(&self, arguments: &[&str], is_shown: bool) -> Result<String> {
        let command = sink::command(&self.program, &self.folder, arguments);
        let line = format!("hansa-sink {}", arguments.join(" "));
        run_command(command, &line, is_shown).await
    }

    /// Like [`Sinks::run`], for a command that writes to the cluster. Prints its output.
    pub(super) async fn run_in(&self, stage: &Stage, arguments: &[&str]) -> Result<String> {
        let url = stage.cluster().url(0);
        let certs = stage.cluster().certs_folder().display().to_string();
        let mut all = arguments.to_vec();
        all.extend(["--endpoints", url.as_str(), "--certs", certs.as_str()]);
        all.extend(["--user", "root", "--temp-dir", "."]);
        self.execute(&all, true).await
    }

    /// Waits until the running backup has all writes up to now. Returns that time.
    pub(super) async fn await_backup(&self) -> Result<u64> {
        let (time_ms, (location, count)) = (now_ms(), self.backup);
        let caught_up = retry(async || {
            let list = self.run(&["backup", "list", location, "--json"]).await?;
            let list: Value = serde_json::from_str(&list)?;
            for index in 0..count {
                let keyspace = &list["keyspaces"][index];
                let periods = keyspace["restorable"].as_array().into_iter().flatten();
                let newest_ms = periods.filter_map(|it| it["complete_to_ms"].as_u64()).max();
                ensure!(newest_ms >= Some(time_ms), "{keyspace}");
            }
            Ok(time_ms)
        });
        caught_up.await.with_context(|| {
            format!(
                "VIOLATED progress: the backup has not reached {time_ms}; see {}",
                sink::LOG
            )
        })
    }

    /// Waits until the webhook's copy has exactly these rows.
    pub(super) async fn check(&self, expected: &Rows) -> Result<()> {
        let check = || {
            let receiver = lock(&self.receiver);
            let failure = &receiver.failure;
            ensure!(failure.is_none(), "the webhook has ended: {failure:?}");
            same_rows(COPIES_FOLLOW, "the webhook", expected, &receiver.rows)
        };
        let checked = retry(async || check()).await;
        checked.with_context(|| format!("see {}", sink::LOG))
    }
}
