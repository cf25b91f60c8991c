//! Runs `hansa` commands as an operator would, and retries operations until they succeed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::dynamodb::AccessKey;

/// The time allowed for anything that the run waits for. It is generous, because only a failing run waits this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

/// The pause between two attempts.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Repeats an attempt until it succeeds. Returns the last error after [`PATIENCE`].
pub(super) async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        let outcome = attempt().await;
        if outcome.is_ok() || began.elapsed() >= PATIENCE {
            return outcome.with_context(|| format!("after {} s", began.elapsed().as_secs()));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The command line, connected to one node as `root`.
#[derive(Debug)]
pub(super) struct Cli {
    program: PathBuf,
    url: String,
    certs: Option<PathBuf>,
    /// The working directory of the commands.
    folder: PathBuf,
    /// The value of `--timeout`.
    pub(super) timeout: &'static str,
}

impl Cli {
    /// Connects to the first running node.
    pub(super) fn new(cluster: &Cluster, folder: &Path) -> Result<Cli> {
        let node = (0..cluster.layout().nodes()).find(|it| cluster.is_running(*it));
        Cli::at(cluster, node.context("no node is running")?, folder)
    }

    pub(super) fn at(cluster: &Cluster, node: NodeIndex, folder: &Path) -> Result<Cli> {
        Ok(Cli {
            program: cluster.spec().binary()?,
            url: cluster.url(node),
            certs: cluster.spec().secure.then(|| cluster.certs_folder()),
            folder: folder.to_owned(),
            timeout: "20s",
        })
    }

    /// Runs a command once and returns its standard output. Whitespace separates the arguments.
    pub(super) async fn run(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(&self.program);
        command
            .args(arguments.split_whitespace())
            .args(["--timeout", self.timeout, "--endpoint", self.url.as_str()])
            .current_dir(&self.folder)
            .env_clear()
            .stdin(Stdio::null())
            .kill_on_drop(true);
        if let Some(certs) = &self.certs {
            command.arg("--certs").arg(certs);
        }
        let output = timeout(PATIENCE, command.output())
            .await
            .with_context(|| format!("`hansa {arguments}` did not finish"))?
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(
            output.status.success(),
            "`hansa {arguments}` failed ({}): {stdout}{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(stdout)
    }

    /// Repeats a command until it succeeds.
    pub(super) async fn succeed(&self, arguments: &str) -> Result<String> {
        retry(async || self.run(arguments).await).await
    }

    /// Creates a token for a user.
    pub(super) async fn token(&self, user: &str) -> Result<Token> {
        let json = self
            .succeed(&format!("access token {user} -o json"))
            .await?;
        serde_json::from_str(&json).context("cannot parse the output of `hansa access token`")
    }

    /// Creates a key for the DynamoDB endpoint.
    pub(super) async fn access_key(&self, user: &str) -> Result<AccessKey> {
        let json = self.succeed(&format!("access key {user} -o json")).await?;
        serde_json::from_str(&json).context("cannot parse the output of `hansa access key`")
    }
}

/// An access token.
#[derive(Debug, serde::Deserialize)]
pub(super) struct Token {
    pub(super) id: String,
    #[serde(rename = "token")]
    pub(super) secret: String,
}
