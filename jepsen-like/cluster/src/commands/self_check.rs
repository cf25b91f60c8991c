//! `hansa-jepsen run --target remote --self-check`: checks a production cluster continuously.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use hansa_client::Certs;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::self_check::results::Results;
use crate::self_check::{self, DEFAULT_KEYSPACE, DEFAULT_RATE, Options, Token};

/// The interval between two summaries in the log.
const SUMMARY_EVERY: Duration = Duration::from_secs(60);

const DEFAULT_METRICS_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9475);

/// The options of `run` that describe a load, faults or a local cluster.
const LOAD_OPTIONS: [&str; 19] = [
    "workload",
    "levels",
    "nemesis",
    "without",
    "round",
    "rounds",
    "seed",
    "regions",
    "nodes_per_region",
    "clients",
    "think",
    "engine",
    "bin",
    "resume",
    "replace",
    "wires",
    "secure",
    "plain",
    "file_faults",
];

#[derive(Args, Debug)]
#[command(next_help_heading = "Self-check of a production cluster (docs/operate/self-check.md)")]
pub(super) struct SelfCheckArgs {
    /// With `--target remote`, send a few requests per second to one keyspace until stopped, and report violations.
    #[arg(long, requires = "endpoint", conflicts_with_all = LOAD_OPTIONS)]
    pub(super) self_check: bool,
    /// Keyspace to write to; it must be of type map and have a TTL (default: self_check).
    #[arg(long, value_name = "NAME", requires = "self_check")]
    keyspace: Option<String>,
    /// Requests per second, for the whole cluster (default: 5).
    #[arg(long, requires = "self_check", value_parser = clap::value_parser!(u32).range(1..=100))]
    rate: Option<u32>,
    /// Use TLS, and trust the ca.crt in this directory.
    #[arg(long, value_name = "DIR", requires = "self_check")]
    certs: Option<PathBuf>,
    /// Authenticate with this user's certificate from the --certs directory.
    #[arg(
        long,
        value_name = "NAME",
        requires = "certs",
        conflicts_with = "token_file"
    )]
    user: Option<String>,
    /// Authenticate with the token in this file, which can be replaced at any time (default: the variable HANSA_TOKEN).
    #[arg(long, value_name = "FILE", requires = "self_check")]
    token_file: Option<PathBuf>,
    /// Address at which to serve /metrics (default: 127.0.0.1:9475).
    #[arg(long, value_name = "IP:PORT", requires = "self_check")]
    metrics_listen: Option<SocketAddr>,
}

impl SelfCheckArgs {
    /// Whether an option of the self-check was given. Clap does not require `--self-check` if a load option excludes it.
    pub(super) fn has_options(&self) -> bool {
        // The pattern names every field, so that a new option cannot be left out.
        !matches!(
            self,
            SelfCheckArgs {
                self_check: _,
                keyspace: None,
                rate: None,
                certs: None,
                user: None,
                token_file: None,
                metrics_listen: None,
            }
        )
    }

    /// Runs until `time` has passed or a signal arrives. Returns whether there was no violation.
    pub(super) fn run(
        self,
        endpoints: &str,
        time: Option<Duration>,
        folder: &Path,
        keep: usize,
    ) -> Result<bool> {
        let variable = std::env::var("HANSA_TOKEN")
            .ok()
            .filter(|it| !it.is_empty() && self.user.is_none());
        let options = Options {
            endpoints: endpoints
                .split(',')
                .map(str::trim)
                .filter(|it| !it.is_empty())
                .map(str::to_owned)
                .collect(),
            certs: self
                .certs
                .map(|dir| self.user.into_iter().fold(Certs::new(dir), Certs::user)),
            token: self
                .token_file
                .map(Token::File)
                .or(variable.map(Token::Text)),
            keyspace: self.keyspace.unwrap_or_else(|| DEFAULT_KEYSPACE.to_owned()),
            rate: self.rate.unwrap_or(DEFAULT_RATE),
        };
        let results = Results::new(folder, keep)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let address = self.metrics_listen.unwrap_or(DEFAULT_METRICS_LISTEN);
        runtime.block_on(serve(&options, &results, address, time))?;
        results.log(&results.summary());
        let is_clean = results.total("violated") == 0;
        let unverified = results.never_passed().join(", ");
        ensure!(
            !is_clean || unverified.is_empty(),
            "no violation was found, but these probes never passed: {unverified}"
        );
        Ok(is_clean)
    }
}

async fn serve(
    options: &Options,
    results: &Arc<Results>,
    address: SocketAddr,
    time: Option<Duration>,
) -> Result<()> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| {
        format!("cannot listen on {address}; choose another address with --metrics-listen")
    })?;
    results.log(&format!(
        "metrics at http://{}/metrics",
        listener.local_addr()?
    ));
    tokio::spawn(Arc::clone(results).serve(listener));
    let summaries = Arc::clone(results);
    tokio::spawn(async move {
        loop {
            sleep(SUMMARY_EVERY).await;
            summaries.log(&summaries.summary());
        }
    });
    let (mut interrupt, mut terminate) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    );
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = sleep(time.unwrap_or_default()), if time.is_some() => {}
        }
    };
    self_check::run(options, results, stop).await
}
