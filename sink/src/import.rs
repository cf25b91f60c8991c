//! `hansa-sink import`: writes each row of a Parquet file to a keyspace with a put.

use std::collections::HashSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use hansa_client::{Bytes, Client, Key};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::{Field, Row};
use parquet::schema::types::Type;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::connect::ConnectionOptions;

/// How many puts are under way at once: enough to share a node's syncs, and well below the 1024 of one connection.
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

/// Reads the file twice, so that one which can not be read to its end changes nothing.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let unread = || format!("{}: nothing was imported", options.table.file.display());
    // While only the file is read, a panic is the reader's way to say that it is damaged: `finish` tells that.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let (mut rows, reading) = options.table.read();
    while rows.recv().await.is_some() {}
    std::panic::set_hook(usual);
    finish(reading).await.with_context(unread)?;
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
    eprintln!("imported {count} rows into {}", options.into);
    Ok(())
}

async fn put(client: &Client, options: &Options, mut rows: Rows) -> anyhow::Result<u64> {
    let (mut puts, mut keys, mut count) = (JoinSet::new(), HashSet::new(), 0_u64);
    while let Some((key, value)) = rows.recv().await {
        // A key's later row waits for its earlier one, so that the last one stays.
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
    // The reader of `parquet` panics at types that it does not know, and at some damage.
    let damaged = |_| {
        anyhow!(
            "the file is corrupt or has an unsupported column type: export it again with string, \
             binary, integer or boolean columns"
        )
    };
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
        let columns = self.projection(reader.metadata().file_metadata().schema())?;
        let unread = "the file is corrupt or uses unsupported compression: export it again with Snappy or \
             Zstandard";
        for (number, row) in (1_u64..).zip(reader.get_row_iter(Some(columns))?) {
            let row = self
                .key_and_value(&row.context(unread)?)
                .with_context(|| format!("row {number}"))?;
            if to.blocking_send(row).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// The columns that are named; the others may be of any type.
    fn projection(&self, schema: &Type) -> anyhow::Result<Type> {
        let wanted: Vec<&str> = [&self.key, &self.value]
            .into_iter()
            .chain(&self.sort)
            .map(String::as_str)
            .collect();
        let there: Vec<&str> = schema.get_fields().iter().map(|it| it.name()).collect();
        for name in &wanted {
            ensure!(
                there.contains(name),
                "the file has no column {name:?}: use one of {}",
                there.join(", ")
            );
        }
        let fields = schema
            .get_fields()
            .iter()
            .filter(|it| wanted.contains(&it.name()));
        Ok(Type::group_type_builder(schema.name())
            .with_fields(fields.map(Arc::clone).collect())
            .build()?)
    }

    fn key_and_value(&self, row: &Row) -> anyhow::Result<(Key, Bytes)> {
        let partition = cell(row, &self.key)?;
        ensure!(
            !partition.is_empty(),
            "column {:?} is empty, but a partition key cannot be empty: remove such rows",
            self.key
        );
        let sort = self
            .sort
            .as_ref()
            .map(|it| cell(row, it))
            .transpose()?
            .unwrap_or_default();
        Ok((Key { partition, sort }, cell(row, &self.value)?))
    }
}

/// Only types with one obvious spelling are taken: a key that is spelled another way is another key.
fn cell(row: &Row, column: &str) -> anyhow::Result<Bytes> {
    let field = row.get_column_iter().find(|(name, _)| *name == column);
    Ok(match field.map(|(_, field)| field) {
        Some(Field::Str(text)) => text.clone().into(),
        Some(Field::Bytes(bytes)) => Bytes::copy_from_slice(bytes.data()),
        Some(
            plain @ (Field::Bool(_)
            | Field::Byte(_)
            | Field::Short(_)
            | Field::Int(_)
            | Field::Long(_)
            | Field::UByte(_)
            | Field::UShort(_)
            | Field::UInt(_)
            | Field::ULong(_)),
        ) => plain.to_string().into(),
        Some(Field::Null) | None => {
            bail!("column {column:?} is null: remove such rows or fill in a value")
        }
        Some(_) => bail!(
            "column {column:?} is not a string, binary, integer or boolean column: cast it to a \
             string"
        ),
    })
}
