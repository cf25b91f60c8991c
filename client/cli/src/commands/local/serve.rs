//! `hansa serve`: runs one node until the process receives SIGTERM or SIGINT.

use std::sync::Arc;

use clap::Args;
use hansa_node::configuration::fetched_file;
use hansa_node::endpoint::StartEndpoint;
use hansa_node::format::NEXT_VERSION;
use hansa_node::server::{self, Listeners};
use hansa_node::settings::{Join, Partial, Settings};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::config::{check_certs, load, sources, wrong};
use super::demo::parent_gone;
use super::join::Joiner;
use super::node_args::NodeArgs;
use super::ownership::{self, Handover};
use crate::terminal::exit::{Code, Failure};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  hansa config init /etc/hansa && hansa serve --config /etc/hansa/node.toml
  hansa serve --node us-east-1 --data-dir data --topology topology.toml
  hansa serve --node us-east-2 --data-dir data --region us-east --join us-east-1:7101 --listen 10.0.0.2:7101 --peer-listen 10.0.0.2:7201 --certs certs
  hansa serve --hub https://hub.example.com:7101 --token-file shop-17.token

With --hub, the node is an edge site. It copies the data that its user's grants cover, uploads its own writes, and \
starts and serves even while the hub is unreachable.

Flags override environment variables, which override the settings file.

Exits with code 0 after a signal, 2 if a setting is invalid, and 3 if the node cannot serve. A second signal stops \
the node immediately; no acknowledged write is lost.")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Verify all records, set aside whatever is damaged or truncated, and restore that data from this node's peers; run
    /// `hansa salvage` first if the node has the only replica of some data
    #[arg(long)]
    pub(crate) rebuild: bool,
    /// Stop when standard input closes; `hansa demo` uses this to ensure that no node outlives it
    #[arg(long, hide = true)]
    pub(crate) parent_pipe: bool,
    /// Run as a node of `hansa demo`, whose DynamoDB tables pretend to be encrypted and backed up
    #[arg(long, hide = true, requires = "parent_pipe")]
    pub(crate) demo: bool,
}

/// Serves until SIGTERM or SIGINT, then stops within a bounded time. A second signal exits immediately, which is safe because
/// acknowledged writes are already durable.
pub(crate) async fn run(args: ServeArgs) -> Result<Code, Failure> {
    if !cfg!(debug_assertions) && std::env::var_os(NEXT_VERSION).is_some() {
        let why = format!(
            "{NEXT_VERSION} is set, but only a development build can simulate the next version; \
             unset the variable"
        );
        return Err(Failure::local(why));
    }
    #[cfg(feature = "mutants")]
    break_a_rule()?;
    // Read the settings only once, because the settings file may be a pipe.
    let sources = sources(&args.node)?;
    let mut settings = load(sources.clone())?;
    hansa_node::telemetry::init(settings.log_format, &settings.log_level, std::io::stderr)
        .map_err(|error| Failure::local(error.to_string()))?;
    #[cfg(feature = "mutants")]
    hansa_node::mutant::warn();
    let (mut terminate, mut interrupt) = signals()?;
    let data_dir = settings.data_dir.clone();
    let handover = Handover::prepare(&data_dir).map(Arc::new);
    let handover_at_exit = handover.clone();
    let has_parent = args.parent_pipe;
    let shutdown = async move {
        tokio::select! {
            () = either(&mut terminate, &mut interrupt) => {}
            () = parent_gone(), if has_parent => {}
        }
        tokio::spawn(async move {
            either(&mut terminate, &mut interrupt).await;
            if let Some(handover) = handover_at_exit {
                handover.finish();
            }
            std::process::exit(i32::from(Code::Refused as u8));
        });
    };
    tokio::pin!(shutdown);
    if let Join::Url(url) = &settings.join {
        let joiner = Joiner::new(url, &settings)?;
        if !fetched_file(&settings.data_dir).exists() {
            // Check the certificate first. If the cluster rejected it, the node would retry fetching the topology forever.
            check_certs(&settings)?;
        }
        tokio::select! {
            fetched = join(joiner, sources) => settings = fetched?,
            () = &mut shutdown => return Ok(Code::Ok),
        }
    }
    settings.rebuild = args.rebuild;
    let mut listeners =
        Listeners::open(&settings).map_err(|error| Failure::Node(error.to_string()))?;
    let start_dynamodb: StartEndpoint = match args.demo {
        true => hansa_dynamodb::start_for_development,
        false => hansa_dynamodb::start,
    };
    listeners
        .open_dynamodb(&settings, start_dynamodb)
        .map_err(|error| Failure::Node(error.to_string()))?;
    let bound = listeners.client_address().unwrap_or(settings.listen);
    settings
        .prepare_site(bound)
        .map_err(|error| Failure::Node(error.to_string()))?;
    match server::run(settings, listeners, shutdown).await {
        Ok(()) => Ok(Code::Ok),
        Err(error) => Err(Failure::Node(match ownership::advice(&data_dir) {
            Some(advice) => format!("{error}. {advice}"),
            None => error.to_string(),
        })),
    }
}

/// Fetches the topology from the node at the join URL, and returns the complete settings. Also starts announcing that this node is
/// waiting to join.
async fn join(
    joiner: Joiner,
    [flags, environment, file]: [Partial; 3],
) -> Result<Settings, Failure> {
    let path = joiner.topology_file().await?.display().to_string();
    let flags = Partial::flags([("topology", path)])
        .map_err(wrong)?
        .over(flags);
    let mut settings = Settings::load(flags, environment, file).map_err(wrong)?;
    settings.is_fetched = true;
    joiner.check_cluster(&settings).await?;
    tokio::spawn(joiner.keep_announcing(settings.clone()));
    Ok(settings)
}

/// Enables the mutant that the variable `HANSA_MUTANT` names, if it is set. A *mutant* is a deliberate bug that disables one protocol
/// rule, to verify that tests detect it.
///
/// # Errors
/// If there is no such mutant. The error lists all mutants.
#[cfg(feature = "mutants")]
fn break_a_rule() -> Result<(), Failure> {
    let Some(name) = std::env::var_os("HANSA_MUTANT") else {
        return Ok(());
    };
    hansa_node::mutant::choose(&name.to_string_lossy())
        .map_err(|unknown| Failure::local(format!("HANSA_MUTANT: {unknown}")))
}

/// Waits for SIGTERM or SIGINT.
pub(crate) async fn wait_for_stop_signal() -> Result<(), Failure> {
    let (mut terminate, mut interrupt) = signals()?;
    either(&mut terminate, &mut interrupt).await;
    Ok(())
}

fn signals() -> Result<(Signal, Signal), Failure> {
    let listen = |kind| {
        signal(kind)
            .map_err(|error| Failure::Node(format!("cannot install signal handlers: {error}")))
    };
    Ok((
        listen(SignalKind::terminate())?,
        listen(SignalKind::interrupt())?,
    ))
}

async fn either(terminate: &mut Signal, interrupt: &mut Signal) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
