//! `hansa probe`: checks that the node on this machine responds. It is the health check of the container image.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use hansa_node::server::probe;
use hansa_node::settings::Partial;
use tokio::time::timeout;

use super::config::sources;
use super::node_args::NodeArgs;
use crate::connect::options::TimeoutOption;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::note;

/// The settings file of the container image and of the packages.
const USUAL_CONFIG: &str = "/etc/hansa/node.toml";

#[derive(Args, Debug)]
#[command(after_help = "\
The command takes the node's address from HANSA_LISTEN or from `listen` in the settings file, and needs no credentials. It exits with \
code 0 if the node responds, even if the node serves no clients, and with code 5 if it does not.

Example:
  hansa probe --config /etc/hansa/node.toml")]
pub(crate) struct ProbeArgs {
    /// Path of the node's settings file [default: /etc/hansa/node.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "HANSA_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    patience: TimeoutOption,
}

/// Calls the node once.
pub(crate) async fn run(args: ProbeArgs) -> Result<Code, Failure> {
    let usual = || Some(PathBuf::from(USUAL_CONFIG)).filter(|it| it.exists());
    let listen = listen_address(args.config.or_else(usual))?;
    let why = match timeout(args.patience.timeout, probe(listen)).await {
        Ok(Ok(())) => return Ok(Code::Ok),
        Ok(Err(error)) => format!("{:#}", anyhow::anyhow!(error)),
        Err(_) => "the call timed out".to_owned(),
    };
    note(format!(
        "the node at {listen} is not responding: {why}. If it has another address, set HANSA_CONFIG or HANSA_LISTEN"
    ));
    Ok(Code::Unreachable)
}

/// Reads only `listen`, because the node may have received its other settings as flags.
fn listen_address(config: Option<PathBuf>) -> Result<SocketAddr, Failure> {
    let [flags, environment, file] = sources(&NodeArgs::with_config(config))?;
    let settings = Partial::merge(flags, environment, file).origins();
    let listen = settings.into_iter().find(|(name, ..)| *name == "listen");
    let text = listen.map(|(_, text, _)| text).unwrap_or_default();
    text.parse().map_err(|_| {
        Failure::local(format!(
            "listen: `{text}` is not an address; use ip:port, for example 127.0.0.1:7101"
        ))
    })
}
