//! Runs `hansa-sink` beside a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tokio::process::Command;

use super::runner::{Stage, permanent_nodes};
use crate::cluster::process::{Process, mortal};

/// The configuration and the log, inside the output directory.
const CONFIGURATION: &str = "sinks.toml";
pub(super) const LOG: &str = "sink.log";

/// A webhook sink requires a secret, although the harness does not verify signatures.
pub(super) const SECRET_FILE: &str = "hook.secret";

pub(super) fn write_secret(folder: &Path) -> Result<()> {
    let secret = format!("whsec_{}\n", STANDARD.encode(rand::random::<[u8; 32]>()));
    let path = folder.join(SECRET_FILE);
    fs::write(&path, secret)?;
    Ok(fs::set_permissions(
        path,
        fs::Permissions::from_mode(0o600),
    )?)
}

pub(super) fn command(program: &Path, folder: &Path, arguments: &[&str]) -> Command {
    let mut command = mortal(program);
    command.args(arguments).current_dir(folder).env_clear();
    command
}

/// Starts a continuous backup into the directory `backup`. `before` and `after` surround the backup's section in the configuration.
/// Dropping the process kills it.
pub(super) fn start(
    program: &Path,
    stage: &Stage,
    backup: &str,
    before: &str,
    after: &str,
) -> Result<Process> {
    let (cluster, folder) = (stage.cluster(), stage.options.folder.canonicalize()?);
    let mut text = format!(
        "format = 1\nuser = \"root\"\ncerts = {}\n",
        json!(cluster.certs_folder())
    );
    for (region, node) in permanent_nodes(cluster.layout()).into_iter().enumerate() {
        let (name, url) = (cluster.spec().region_name(region), cluster.url(node));
        text += &format!("endpoints.{name} = \"{url}\"\n");
    }
    let to = json!(format!("file://{}", folder.join(backup).display()));
    text += &format!("{before}[[backup]]\nname = \"backup\"\nto = {to}\nevery = \"2s\"\n{after}");
    fs::write(folder.join(CONFIGURATION), text)?;
    fs::write(folder.join(LOG), "")?;
    Process::start(
        command(program, &folder, &["run", CONFIGURATION]),
        &folder.join(LOG),
    )
}
