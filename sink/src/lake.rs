//! The Delta table sink: stores changes as Parquet files for analytics.
//!
//! A Delta table consists of data files and a log of numbered *commits*. A data file becomes part of the table only
//! when a commit lists it. This sink stores its cursor in the same commit, so the data and the position advance
//! atomically. Each change therefore appears in the table exactly once, even if a sink crashes or several copies of it
//! run.
//!
//! For example, two processes resume from commit 7, and both write data files. Only one of them can create commit 8.
//! The other process discards the changes that it has read, and resumes from the cursor in commit 8. No commit lists
//! its data files, so readers ignore them.
//!
//! Reading order:
//!
//! 1. This file: buffers changes and decides when to commit.
//! 2. `log.rs`: reads and writes the commits.
//! 3. `columns.rs`: the table's schema and the Parquet encoding.
//! 4. `location.rs`: opens the directory or bucket that stores the table.

mod columns;
mod location;
mod log;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use hansa_client::{Change, Client, Cursor, Start};
use tokio::time::{Instant, timeout_at};

use crate::follow::Source;
pub(crate) use location::TableLocation;
use log::{DeltaTable, StreamPosition};

/// How many bytes of changes wait for a commit before it is made early: they are in memory, and make files of a good size.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// How often the cursor is committed while nothing changes, so that it stays within the nodes' history.
const IDLE_EVERY: Duration = Duration::from_secs(600);

/// Where a table is, and how often it gets a commit.
pub(crate) struct Lake {
    pub(crate) location: TableLocation,
    pub(crate) every: Duration,
}

/// Feeds the table until an error that does not pass.
pub(crate) async fn run(client: &Client, source: &Source, lake: &Lake) -> anyhow::Result<()> {
    let mut table = DeltaTable::new(lake.location.open()?);
    loop {
        feed(client, source, lake.every, &mut table).await?;
        eprintln!(
            "sink {}: another writer committed first; resuming from its commit",
            source.name
        );
    }
}

/// Goes on from the newest commit. Returns when another writer was first.
async fn feed(
    client: &Client,
    source: &Source,
    every: Duration,
    table: &mut DeltaTable,
) -> anyhow::Result<()> {
    let mark = table.newest_mark().await?;
    if let Some(mark) = &mark {
        ensure!(
            mark.keyspace == source.keyspace && mark.key_prefix == source.key_prefix,
            "the table was created for keyspace {:?} with key prefix {:?}: use the same `from` \
             settings, or set `to` to a new location",
            mark.keyspace,
            mark.key_prefix
        );
    }
    let mut position = mark.as_ref().map_or(0, |it| it.position);
    // A new table is committed with the first page, so that readers find it at once.
    let mut due = Instant::now()
        + if mark.is_some() {
            every
        } else {
            Duration::ZERO
        };
    let mut follower = source.follow(
        client,
        mark.map_or(Start::Rows, |it| Start::Cursor(Cursor::new(it.cursor))),
    );
    let mut page = follower.next().await?;
    let mut committed_at = None::<Instant>;
    let (mut days, mut bytes) = (BTreeMap::<String, Vec<(i64, Change)>>::new(), 0);
    loop {
        for change in page.changes.drain(..) {
            (position, bytes) = (position + 1, bytes + columns::bytes(&change));
            days.entry(columns::day(&change))
                .or_default()
                .push((position, change));
        }
        if bytes < WAITING_BYTES_MAX && Instant::now() < due {
            if let Ok(next) = timeout_at(due, follower.next()).await {
                page = next?;
            }
            continue;
        }
        if !days.is_empty() || committed_at.is_none_or(|it| it.elapsed() >= IDLE_EVERY) {
            let mut files = Vec::new();
            for (day, changes) in std::mem::take(&mut days) {
                let file =
                    tokio::task::spawn_blocking(move || columns::parquet(&changes)).await??;
                files.push(table.write(&day, file).await?);
            }
            let mark = StreamPosition {
                keyspace: source.keyspace.clone(),
                key_prefix: source.key_prefix.clone(),
                cursor: page.cursor.to_string(),
                position,
            };
            if !table.commit(files, &mark).await? {
                return Ok(());
            }
            committed_at = Some(Instant::now());
        }
        (due, bytes) = (Instant::now() + every, 0);
    }
}
