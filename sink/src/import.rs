//! `hansa-sink import`: writes each row of a Parquet file to a keyspace with a put.
//!
//! Reading order:
//!
//! 1. This file: the two passes over the file. The first pass checks every row, and the second pass writes the rows.
//! 2. `column.rs`: reads the values of one column.
//! 3. `text.rs`: converts a value to text according to its logical type.
//! 4. `overwrites.rs`: detects duplicate keys.

mod column;
mod overwrites;
mod text;

use std::collections::HashSet;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use hansa_client::admin::KeyspaceInfo;
use hansa_client::{Bytes, Client, Consistency, Key};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use self::column::{Cells, Column};
use self::overwrites::Overwrites;
use crate::connect::ConnectionOptions;
use crate::file::temporary_directory;
use crate::nodes::Nodes;

/// The cluster's limit for a partition key and a sort key combined, in bytes.
const KEY_BYTES_MAX: usize = 4096;

/// The cluster's limit for a value, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// The maximum number of puts in flight. It is enough to share a node's disk syncs, and well below a connection's
/// limit of 1024.
const PUTS_MAX: usize = 128;

/// Options of the import command.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    table: ParquetInput,
    /// Write the rows to this register keyspace
    #[arg(long, value_name = "KEYSPACE")]
    into: String,
    /// Expire the imported rows after this duration, such as 7d
    #[arg(long, value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
    /// Write at this level: eventual, session, regional or strong [default: regional if the keyspace accepts no other writes, otherwise the keyspace's default level]
    #[arg(long, value_name = "LEVEL")]
    level: Option<Consistency>,
    /// Keep the last of the rows that have the same key, instead of rejecting the file
    #[arg(long)]
    last_wins: bool,
    /// Sort the keys in this directory, to find duplicates [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(clap::Args, Clone)]
struct ParquetInput {
    /// Path to the Parquet file
    file: PathBuf,
    /// Read the partition key from this column
    #[arg(long, value_name = "COLUMN")]
    key: String,
    /// Read the sort key from this column
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Read the value from this column
    #[arg(long, value_name = "COLUMN")]
    value: String,
}

type Rows = mpsc::Receiver<(Key, Bytes)>;

/// Reads the file twice, so that nothing is written if any part of the file is unreadable, or if a row would overwrite another.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let unread = || format!("{}: nothing was imported", options.table.file.display());
    // In the first pass, a panic means that the Parquet reader has found damage. `finish` reports it, so the panic
    // message is suppressed.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let (mut rows, reading) = options.table.read();
    let directory = options.temp_dir.clone().unwrap_or_else(temporary_directory);
    let mut overwrites = Overwrites::new(&directory);
    while let Some((key, _)) = rows.recv().await {
        if !options.last_wins {
            overwrites.record(&key).with_context(unread)?;
        }
    }
    std::panic::set_hook(usual);
    finish(reading).await.with_context(unread)?;
    if !options.last_wins {
        overwrites.check().with_context(unread)?;
    }
    let client = options.connection.client().await?;
    let (rows, reading) = options.table.read();
    let partly = || {
        format!(
            "some rows may already have been imported into {}; fix the following error and run \
             the command again",
            options.into
        )
    };
    let count = put(&client, &options, rows).await.with_context(partly)?;
    finish(reading).await.with_context(partly)?;
    note!("imported {count} rows into {}", options.into);
    Ok(())
}

/// The level that the puts must name. A regional keyspace cannot have `regional` as its default level.
fn required_level(keyspace: &KeyspaceInfo) -> Option<Consistency> {
    (keyspace.regional && keyspace.mixing == "strong_only").then_some(Consistency::REGIONAL)
}

/// Returns `None` for the keyspace's default level.
async fn level(options: &Options) -> Option<Consistency> {
    if options.level.is_some() {
        return options.level;
    }
    // A user who may only write cannot read the topology. The first put then reports a wrong level.
    let nodes = Nodes::find(&options.connection).await.ok()?;
    required_level(nodes.keyspace(&options.into)?)
}

async fn put(client: &Client, options: &Options, mut rows: Rows) -> anyhow::Result<u64> {
    let (mut puts, mut keys, mut count) = (JoinSet::new(), HashSet::new(), 0_u64);
    let level = level(options).await;
    while let Some((key, value)) = rows.recv().await {
        // A later row waits for the earlier row with the same key, so that the last row wins.
        if keys.len() >= PUTS_MAX || keys.contains(&key) {
            settle(&mut puts).await?;
            keys.clear();
        }
        keys.insert(key.clone());
        count += 1;
        let call = options
            .ttl
            .into_iter()
            .fold(client.put(&options.into, key, value), |call, ttl| {
                call.ttl(ttl)
            });
        let call = level
            .into_iter()
            .fold(call, |call, level| call.level(level));
        puts.spawn(async move { call.await.map(drop).with_context(|| format!("row {count}")) });
    }
    settle(&mut puts).await?;
    Ok(count)
}

async fn settle(puts: &mut JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(put) = puts.join_next().await {
        put??;
    }
    Ok(())
}

async fn finish(reading: JoinHandle<anyhow::Result<()>>) -> anyhow::Result<()> {
    // The `parquet` crate panics on some kinds of damage.
    let damaged = |_| anyhow!("the file is corrupt: export it again");
    reading.await.map_err(damaged)?
}

impl ParquetInput {
    fn read(&self) -> (Rows, JoinHandle<anyhow::Result<()>>) {
        let (table, (to, rows)) = (self.clone(), mpsc::channel(PUTS_MAX));
        (rows, tokio::task::spawn_blocking(move || table.send(&to)))
    }

    fn send(&self, to: &mpsc::Sender<(Key, Bytes)>) -> anyhow::Result<()> {
        let reader = SerializedFileReader::new(File::open(&self.file)?)
            .context("the file is not a complete Parquet file")?;
        let schema = reader.metadata().file_metadata().schema_descr();
        let key = Column::find_key(schema, &self.key)?;
        let sort = self.sort.as_ref().map(|it| Column::find_key(schema, it));
        let (sort, value) = (sort.transpose()?, Column::find(schema, &self.value)?);
        let mut number = 0_u64;
        for index in 0..reader.num_row_groups() {
            let group = reader.get_row_group(index)?;
            let (mut keys, mut values) = (key.cells(&*group)?, value.cells(&*group)?);
            let mut sorts = sort.as_ref().map(|it| it.cells(&*group)).transpose()?;
            for _ in 0..group.metadata().num_rows() {
                number += 1;
                let row = self.row(&mut keys, sorts.as_mut(), &mut values);
                let row = row.with_context(|| format!("row {number}"))?;
                if to.blocking_send(row).is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the next row, and checks it against the cluster's size limits.
    fn row(
        &self,
        keys: &mut Cells<'_>,
        sorts: Option<&mut Cells<'_>>,
        values: &mut Cells<'_>,
    ) -> anyhow::Result<(Key, Bytes)> {
        let partition = keys.read()?;
        ensure!(
            !partition.is_empty(),
            "column {:?} is empty, but a partition key cannot be empty: remove such rows",
            self.key
        );
        let sort = sorts.map(Cells::read).transpose()?.unwrap_or_default();
        let key_bytes = partition.len() + sort.len();
        ensure!(
            key_bytes <= KEY_BYTES_MAX,
            "the key, with its sort key, has {key_bytes} bytes, but the limit is {KEY_BYTES_MAX} \
             bytes: shorten or remove such rows"
        );
        let value = values.read()?;
        ensure!(
            value.len() <= VALUE_BYTES_MAX,
            "column {:?} has {} bytes, but the limit for a value is {VALUE_BYTES_MAX} bytes: \
             shorten or remove such rows",
            self.value,
            value.len()
        );
        Ok((Key { partition, sort }, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regional_keyspace_that_rejects_weaker_writes_needs_a_level() {
        for (regional, mixing, level) in [
            (true, "strong_only", Some(Consistency::REGIONAL)),
            (true, "strong_wins", None),
            (false, "strong_only", None),
        ] {
            let keyspace = KeyspaceInfo {
                regional,
                mixing: mixing.to_owned(),
                ..KeyspaceInfo::default()
            };
            assert_eq!(required_level(&keyspace), level);
        }
    }
}
