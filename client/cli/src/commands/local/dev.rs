//! `hansa dev`: runs an empty one-node cluster for development and tests.
//!
//! The node runs in this process, so no process can be left behind. It has the region and the ports of the demo's first node, so
//! commands find it without options. It reads neither a settings file nor the `HANSA_` variables.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use hansa_client::{Admin, Client};
use hansa_consistency::limits::HISTORY_BYTES;
use hansa_node::server::{self, Listeners, ServeError};
use hansa_node::settings::{Console, Settings, TopologySpec};
use hansa_node::store::Engine;
use hansa_node::telemetry;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::demo::files::Files;
use super::demo::ports::{BASE_DEFAULT, Ports};
use super::demo::ready::{READY_WITHIN, explain, is_ready};
use super::demo::shape::REGIONS;
use super::demo::{Signals, dynamodb, parent_gone};
use super::ownership::Handover;
use crate::commands::data::dynamodb::change_settings;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::hint::invocation;
use crate::terminal::output::{Output, OutputOptions, note};

/// The name of the command and of its node.
const NAME: &str = "dev";

const REGION: &str = REGIONS[0];

/// The interval at which the node's status is polled during startup.
const LOOK_EVERY: Duration = Duration::from_millis(5);

const PORT_ADVICE: &str =
    "stop the process that uses the port, or choose other ports with --port-base or --free-ports";

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  hansa dev
  hansa dev --data-dir .hansa
  hansa dev --free-ports --parent-pipe -o jsonl

The command prints its URLs when the node is ready, and runs until it receives SIGINT, SIGTERM or SIGHUP. The node has \
no TLS and no access control.

Ports (with the default --port-base):
  7101  gRPC, for the SDKs and for commands
  7201  HTTP API, web console and metrics
  8001  DynamoDB API

Exits with code 0 after a stop, 2 if an option, a port or the directory is unusable, and 3 if the node fails.")]
pub(crate) struct DevArgs {
    /// Store the data in this directory and reuse it on the next run [default: keep the data in memory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address to listen on, such as 0.0.0.0 in a container; anyone who can reach it can read and write all data
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    host: IpAddr,
    /// Base of the ports, at least 1024; each port is a fixed offset from it
    #[arg(long, value_name = "PORT", default_value_t = BASE_DEFAULT)]
    port_base: u16,
    /// Let the operating system choose free ports
    #[arg(long, conflicts_with = "port_base")]
    free_ports: bool,
    /// Stop when standard input closes; a parent process that holds a pipe to it stops the node even if the parent is killed
    #[arg(long)]
    parent_pipe: bool,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

/// The URLs at which clients reach the node.
struct Urls {
    grpc: String,
    http: String,
    dynamodb: String,
}

/// A node whose ports are bound, but which does not serve yet.
struct BoundNode {
    settings: Settings,
    listeners: Listeners,
    urls: Urls,
}

/// Serves until a signal arrives or the parent process ends.
pub(crate) async fn run(args: DevArgs) -> Result<Code, Failure> {
    let unusable = |error: anyhow::Error| Failure::local(format!("{error:#}"));
    let mut signals = Signals::new()?;
    let _handover = args.data_dir.as_deref().and_then(Handover::prepare);
    let files = match &args.data_dir {
        Some(path) => Files::kept(NAME, path, ""),
        None => Files::temporary(NAME),
    };
    let mut files = files.map_err(unusable)?;
    let node = bind(&args, &files).map_err(unusable)?;
    start_log(&node.settings, &files.log(NAME)).map_err(unusable)?;
    let mut announced = Ok(());
    let announcement = async {
        wait_until_ready(&node.urls.grpc).await?;
        // The user of a kept directory may have dropped the catalog.
        if let Err(error) = store_aws_regions(&node.urls.grpc).await {
            note(format!(
                "warning: cannot store the settings of the DynamoDB API: {error}"
            ));
        }
        announce(Output::new(args.printing.format), &node.urls, &files)
    };
    let shutdown = async {
        tokio::select! {
            () = signals.next() => {}
            () = parent_gone(), if args.parent_pipe => {}
            Err(failure) = announcement => announced = Err(failure),
        }
    };
    let served = server::run(node.settings, node.listeners, shutdown).await;
    let served = served.map_err(|error| Failure::Node(error.to_string()));
    match served.and(announced) {
        Err(Failure::Node(why)) => {
            files.keep();
            let log = files.log(NAME);
            Err(Failure::Node(format!(
                "{why}; the log is {}",
                log.display()
            )))
        }
        outcome => outcome.map(|()| Code::Ok),
    }
}

/// The ports for gRPC, HTTP and the DynamoDB API.
fn ports(args: &DevArgs) -> anyhow::Result<[u16; 3]> {
    if args.free_ports {
        return Ok([0; 3]);
    }
    let ports = Ports::new(args.port_base, 1, 0)?.with_dynamodb();
    let unavailable = || format!("the port of the DynamoDB API is not available; {PORT_ADVICE}");
    let dynamodb = ports.dynamodb(0).with_context(unavailable)?;
    Ok([ports.client(0), ports.metrics(0), dynamodb].map(|it| it.port()))
}

/// The node's settings. The addresses in their topology are placeholders, because free ports are not known before they are bound.
fn settings(args: &DevArgs, files: &Files) -> anyhow::Result<Settings> {
    let text = format!(
        r#"cluster_id = "{}"
        epoch = 1
        regions = [{{ name = "{REGION}", nodes = [{{ name = "{NAME}", peer_address = "unbound:1", client_address = "unbound:2" }}] }}]
        {}"#,
        files.cluster(),
        dynamodb::keyspaces(1)
    );
    let spec = TopologySpec::from_text(Path::new("topology.toml"), &text)?;
    let mut settings = Settings::new(NAME, files.path().join("data"), spec)?;
    settings.is_fetched = true;
    // This command has no TLS, so `--host` is the request for an open node.
    settings.insecure = true;
    let [grpc, http, dynamodb] = ports(args)?.map(|port| SocketAddr::new(args.host, port));
    settings.listen = grpc;
    settings.metrics_listen = Some(http);
    settings.dynamodb_listen = Some(dynamodb);
    settings.peer_listen = (Ipv4Addr::LOCALHOST, 0).into();
    settings.console = Console::On;
    if !files.is_kept() {
        settings.engine = Engine::Memory;
        // The default is a share of the disk.
        settings.history_bytes = HISTORY_BYTES;
    }
    Ok(settings)
}

fn bind(args: &DevArgs, files: &Files) -> anyhow::Result<BoundNode> {
    let mut settings = settings(args, files)?;
    // The node's own advice names settings that this command does not have.
    let unbound = |error: ServeError| match error {
        ServeError::Listen {
            address, source, ..
        } => {
            let advice = match source.kind() {
                std::io::ErrorKind::AddrInUse => PORT_ADVICE,
                _ => "set --host to an address of this machine",
            };
            anyhow!("cannot listen on {address}: {source}; {advice}")
        }
        other => anyhow!("{other}"),
    };
    let mut listeners = Listeners::open(&settings).map_err(unbound)?;
    listeners
        .open_dynamodb(&settings, hansa_dynamodb::start_for_development)
        .map_err(unbound)?;
    let host = match args.host {
        host if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        host => host,
    };
    let reachable = |bound: SocketAddr| SocketAddr::new(host, bound.port());
    let url = |bound: Option<SocketAddr>| {
        let url = bound.map(|it| format!("http://{}", reachable(it)));
        url.context("a listener of the node is not bound")
    };
    let client_address = listeners.client_address()?;
    let urls = Urls {
        grpc: url(Some(client_address))?,
        http: url(listeners.metrics_address()?)?,
        dynamodb: url(listeners.dynamodb_address()?)?,
    };
    let listed = &mut settings.topology.regions[0].nodes[0];
    listed.client_address = reachable(client_address).to_string();
    listed.peer_address = listeners.peer_address()?.to_string();
    Ok(BoundNode {
        settings,
        listeners,
        urls,
    })
}

fn start_log(settings: &Settings, path: &Path) -> anyhow::Result<()> {
    let opened = File::options().create(true).append(true).open(path);
    let file = opened.with_context(|| format!("cannot write the log file {}", path.display()))?;
    telemetry::init(settings.log_format, &settings.log_level, file)?;
    Ok(())
}

/// Waits until the node serves strong requests and accepts new keyspaces.
async fn wait_until_ready(url: &str) -> Result<(), Failure> {
    let give_up = Instant::now() + READY_WITHIN;
    loop {
        // The port is bound, so this call waits until the node serves it.
        let status = match Admin::connect(url, READY_WITHIN).await {
            Ok(admin) => admin.status().await.ok(),
            Err(_) => None,
        };
        if status.as_ref().is_some_and(is_ready) {
            return Ok(());
        }
        if Instant::now() >= give_up {
            let (time, why) = (READY_WITHIN.as_secs(), explain(status.as_ref()));
            return Err(Failure::Node(format!(
                "the node is not ready after {time} s: {why}"
            )));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Lets tables have replicas in any AWS region.
async fn store_aws_regions(url: &str) -> Result<(), Failure> {
    let builder = Client::builder().endpoint(REGION, url);
    let client = builder.deadline(READY_WITHIN).build().await?;
    change_settings(&client, |it| dynamodb::map_aws_regions(it, 1)).await
}

/// Prints the URLs. This is the command's only output.
fn announce(output: Output, urls: &Urls, files: &Files) -> Result<(), Failure> {
    let Urls {
        grpc,
        http,
        dynamodb,
    } = urls;
    let log = files.log(NAME).display().to_string();
    let json = json!({
        "endpoint": grpc,
        "http": http,
        "console": format!("{http}/ui"),
        "dynamodb": dynamodb,
        "region": REGION,
        "log": log,
    });
    let place = match files.is_kept() {
        true => files.path().display().to_string(),
        false => "memory".to_owned(),
    };
    let text = format!(
        "\
Hansa is ready, and keeps its data in {place}. Press Ctrl-C to stop it.
  gRPC      {grpc}
  HTTP      {http}
  Console   {http}/ui
  DynamoDB  {dynamodb}
  Log       {log}

In another terminal:
  export HANSA_ENDPOINTS={grpc}
  export AWS_ENDPOINT_URL={dynamodb} AWS_ACCESS_KEY_ID=dev AWS_SECRET_ACCESS_KEY=dev
  export AWS_REGION=us-east-1 AWS_DEFAULT_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true
  {} keyspace create profiles --type register
",
        invocation()
    );
    output.either(&json, &text)
}
