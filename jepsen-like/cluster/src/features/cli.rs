//! Runs `hansa` commands as an operator would, and retries operations until they succeed.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::io::AsyncReadExt as _;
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

/// Runs a command to its end. If that takes longer than [`PATIENCE`], the error has the output so far.
pub(super) async fn capture(mut command: Command) -> Result<Output> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot start the program")?;
    let mut out = child.stdout.take().context("no standard output")?;
    let mut err = child.stderr.take().context("no standard error")?;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let ended = timeout(PATIENCE, async {
        tokio::try_join!(
            child.wait(),
            out.read_to_end(&mut stdout),
            err.read_to_end(&mut stderr)
        )
    })
    .await;
    let (status, ..) = ended.with_context(|| {
        format!(
            "the command did not finish after printing: {}{}",
            String::from_utf8_lossy(&stdout),
            String::from_utf8_lossy(&stderr)
        )
    })??;
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}

/// Runs a command, which must succeed, and returns its standard output. With `is_shown`, also prints `line` and all output.
pub(super) async fn run_command(command: Command, line: &str, is_shown: bool) -> Result<String> {
    let output = capture(command).await;
    let output = output.with_context(|| format!("`{line}`"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let all = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    ensure!(
        output.status.success(),
        "`{line}` failed ({}): {all}",
        output.status
    );
    if is_shown {
        println!("  $ {line}");
        for printed in all.lines() {
            println!("    {printed}");
        }
    }
    Ok(stdout)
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
    /// Whether a successful command is printed with its output, which can have warnings.
    pub(super) is_shown: bool,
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
            is_shown: false,
        })
    }

    /// Runs a command once and returns its standard output. Whitespace separates the arguments.
    pub(super) async fn run(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(&self.program);
        command
            .args(arguments.split_whitespace())
            .args(["--timeout", self.timeout, "--endpoint", self.url.as_str()])
            .current_dir(&self.folder)
            .env_clear();
        if let Some(certs) = &self.certs {
            command.arg("--certs").arg(certs);
        }
        run_command(command, &format!("hansa {arguments}"), self.is_shown).await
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
