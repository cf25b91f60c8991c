//! Reads the TOML configuration file, and validates it before any sink starts.
//!
//! This file handles the top level, including the connection settings. `config/sink.rs` handles each `[[sink]]` table,
//! and `config/backup.rs` each `[[backup]]` table. The doc comments of their fields are the text of
//! `docs/reference/sink.md`.

mod backup;
mod sink;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;

use crate::capture::Backup;
use crate::connect::ConnectionOptions;
use crate::fields::Fields;
use crate::file::read_text;
use crate::follow::Source;
use crate::health::{BackupGauges, Health};
use backup::{BackupTable, warning};
use sink::Sink;
pub(crate) use sink::SinkKind;

/// The only file format that this version reads.
const FORMAT: u32 = 1;

pub(crate) struct Config {
    pub(crate) connection: ConnectionOptions,
    pub(crate) metrics_listen: Option<SocketAddr>,
    pub(crate) sinks: Vec<(Source, SinkKind)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The format of this file. It must be `1`.
    format: u32,
    /// The nodes to connect to, as `{ REGION = "URL" }`.
    endpoints: BTreeMap<String, String>,
    /// The region to try first. Default: none.
    region: Option<String>,
    /// The directory that contains `ca.crt`. A cluster with TLS requires it. Default: none.
    certs: Option<PathBuf>,
    /// The user whose client certificate is in `certs`. A secure cluster needs either this or `token_file`. Default:
    /// none.
    user: Option<String>,
    /// A file that contains a token. To rotate the token without a restart, replace the file before you revoke the old
    /// token. Default: none.
    token_file: Option<PathBuf>,
    /// The address for health checks and metrics, as `IP:PORT`. Default: off.
    metrics_listen: Option<String>,
    /// The `[[sink]]` sections. The file needs at least one sink or backup. Default: none.
    #[serde(default)]
    sink: Vec<Sink>,
    /// The `[[backup]]` sections. Default: none.
    #[serde(default)]
    backup: Vec<BackupTable>,
}

/// Builds the source of a backup, and logs its warning. It has no keyspace, because a backup selects its keyspaces itself.
fn backup_source(name: &str, settings: &Backup) -> Source {
    let source = Source {
        name: name.to_owned(),
        keyspace: String::new(),
        key_prefix: String::new(),
        writers_only: false,
        health: Health::new(name),
        pseudonyms: None,
        fields: Fields::default(),
        accepted_restores: Vec::new(),
    };
    if let Some(text) = warning(settings) {
        source.health.log(&text);
    }
    // The alert on the backup's age must also fire if the backup never starts.
    source.health.set_backup(BackupGauges::default());
    source
}

impl Config {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Config> {
        let text = read_text(path)?;
        let file: File = toml::from_str(&text).map_err(|error| unparsed(&text, &error))?;
        ensure!(
            file.format == FORMAT,
            "unsupported format {}: this version reads format = {FORMAT}",
            file.format
        );
        ensure!(
            !file.endpoints.is_empty(),
            "`endpoints` is empty: add at least one node, in the form {{ REGION = \"URL\" }}"
        );
        ensure!(
            !file.sink.is_empty() || !file.backup.is_empty(),
            "the file defines no sinks: add a [[sink]] section or a [[backup]] section"
        );
        let (mut names, mut sinks) = (BTreeSet::new(), Vec::new());
        for sink in file.sink {
            ensure!(
                names.insert(sink.name.clone()),
                "two sinks are named {}: rename one",
                sink.name
            );
            let context = || format!("sink {}", sink.name);
            let source = sink.source().with_context(context)?;
            let work = sink.work(&source).with_context(context)?;
            for text in sink.warnings() {
                source.health.log(&text);
            }
            sinks.push((source, work));
        }
        for backup in file.backup {
            let name = &backup.name;
            ensure!(
                names.insert(name.clone()),
                "two sinks are named {name}: rename one"
            );
            let settings = backup
                .settings()
                .with_context(|| format!("backup {name}"))?;
            let source = backup_source(name, &settings);
            sinks.push((source, SinkKind::Backup(settings)));
        }
        let metrics_listen = file.metrics_listen.map(|it| {
            it.parse::<SocketAddr>().ok().context(
            "`metrics_listen` is not a valid address: write IP:PORT, such as \"127.0.0.1:9470\""
        )
        });
        let endpoints = file.endpoints.iter();
        let connection = ConnectionOptions {
            endpoints: endpoints
                .map(|(region, url)| format!("{region}={url}"))
                .collect(),
            region: file.region,
            certs: file.certs,
            user: file.user,
            token_file: file.token_file,
        };
        Ok(Config {
            connection,
            metrics_listen: metrics_listen.transpose()?,
            sinks,
        })
    }

    /// Returns the backup with this name, and its health.
    pub(crate) fn into_backup(self, name: &str) -> anyhow::Result<(Backup, Arc<Health>)> {
        let mut names = Vec::new();
        for (source, kind) in self.sinks {
            if let SinkKind::Backup(settings) = kind {
                if source.name == name {
                    return Ok((settings, source.health));
                }
                names.push(source.name);
            }
        }
        bail!(
            "the file has no backup named `{name}`, so nothing was changed: its backups are {names:?}"
        )
    }
}

/// Describes a parse error without the parser's own message. That message quotes the line and any value of the wrong type, and
/// either may be a misplaced secret.
fn unparsed(text: &str, error: &toml::de::Error) -> anyhow::Error {
    let before = error.span().map_or(0, |span| span.start);
    let line = 1 + text.bytes().take(before).filter(|&it| it == b'\n').count();
    match error.message().rsplit_once(", expected ") {
        Some((found, wanted)) if found.starts_with("invalid type: ") => {
            anyhow!("line {line}: the value has the wrong type, expected {wanted}")
        }
        _ => anyhow!("line {line}: {}", error.message()),
    }
}
