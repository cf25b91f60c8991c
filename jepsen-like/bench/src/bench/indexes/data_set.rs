//! The rows of one Hansa node, and the same rows in MongoDB.
//!
//! The keys are those of `bench large`, so each partition has 100 rows. Each group also has 100 rows, with the ranks 0 to 99. The rows of
//! a group are spread over the partitions, so an index query has to read each row separately.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use hansa_client::{Atomic, Client, Consistency, DEADLINE_MAX};
use tokio::time::timeout;

use super::Plan;
use super::requests::create_index;
use crate::bench::json_values;
use crate::bench::large::connection::{KEYSPACE, write};
use crate::bench::large::mongo::{self, IndexedRow};
use crate::bench::large::rows::{partition_key, sort_key};
use crate::bench::large::server::Server;
use crate::bench::large::{Database, PARTITION_ROWS};

pub(super) const INDEX: &str = "by-group";
/// The concurrent atomic writes that load Hansa.
const WRITERS: usize = 16;
/// The rows of one insert into MongoDB.
const INSERT_ROWS: u64 = 1000;
/// The time for which a server must hardly write before it is measured.
const QUIET: Duration = Duration::from_secs(2);
const SETTLE_WITHIN: Duration = Duration::from_secs(1800);

/// Starts an empty server in the temporary directory.
pub(super) async fn start<'a>(
    database: Database,
    program: &'a Path,
    plan: &Plan,
) -> Result<Server<'a>> {
    let mut server = Server::new(database, program, plan.cache_mib, &std::env::temp_dir())?;
    server.start().await?;
    Ok(server)
}

/// A Hansa node that holds all rows.
pub(super) struct DataSet<'a> {
    server: &'a Server<'a>,
    pub(super) client: Client,
    /// A multiple of [`PARTITION_ROWS`].
    pub(super) rows: u64,
}

impl<'a> DataSet<'a> {
    /// Writes the rows, without an index.
    pub(super) async fn load(server: &'a Server<'a>, rows: u64) -> Result<DataSet<'a>> {
        let client = connect(server).await?;
        let data = DataSet {
            server,
            client,
            rows,
        };
        let firsts = (0..rows).step_by(PARTITION_ROWS as usize);
        stream::iter(firsts.map(Ok))
            .try_for_each_concurrent(WRITERS, |first| data.write_partition(first))
            .await?;
        settle(server).await?;
        Ok(data)
    }

    async fn write_partition(&self, first: u64) -> Result<()> {
        let call = || {
            let mut changes = Atomic::of(partition_key(first));
            for row in first..first + PARTITION_ROWS {
                changes = changes.put(sort_key(row), self.value(row));
            }
            self.client.atomic(KEYSPACE, changes)
        };
        write(|| call().level(Consistency::Eventual)).await
    }

    /// Creates the equivalent index in MongoDB, and inserts the same rows.
    pub(super) async fn copy_to_mongodb(&self, server: &Server<'_>) -> Result<mongo::Connection> {
        let mut connection = mongo::Connection::open(server.address()).await?;
        // Indexing existing rows is a single command, which could exceed its deadline.
        connection.create_index().await?;
        for first in (0..self.rows).step_by(INSERT_ROWS as usize) {
            let batch = (first..self.rows.min(first + INSERT_ROWS)).map(|row| IndexedRow {
                row,
                group: json_values::group_name(row % self.groups()),
                rank: (row / self.groups()) as i32,
                value: self.value(row),
            });
            connection.insert_indexed(batch).await?;
        }
        settle(server).await?;
        Ok(connection)
    }

    /// Creates the index unless it exists, and waits until it is ready.
    pub(super) async fn create_index(&self) -> Result<()> {
        create_index(&self.client, KEYSPACE, INDEX, &json_values::index(0)).await
    }

    /// Waits until the node has finished its compactions.
    pub(super) async fn settle(&self) -> Result<()> {
        settle(self.server).await
    }

    /// Returns a client with its own connection.
    pub(super) async fn connect(&self) -> Result<Client> {
        connect(self.server).await
    }

    /// The number of groups, which is also the number of partitions.
    pub(super) fn groups(&self) -> u64 {
        self.rows / PARTITION_ROWS
    }

    fn value(&self, row: u64) -> Bytes {
        json_values::value(row % self.groups(), row / self.groups())
    }
}

async fn connect(server: &Server<'_>) -> Result<Client> {
    let builder = Client::builder().endpoint_anywhere(server.url());
    Ok(builder.deadline(DEADLINE_MAX).build().await?)
}

async fn settle(server: &Server<'_>) -> Result<()> {
    let settled = timeout(SETTLE_WITHIN, server.settle(QUIET)).await;
    settled
        .context("the server did not finish its compactions")?
        .map(drop)
}
