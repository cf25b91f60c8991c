//! The requests that several parts send.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hansa_client::{Call, Client, IndexSpec, Page, Value};
use tokio::time::sleep;

use crate::bench::json_values::VALUE_BYTES;

/// The pause between two requests for the progress of an index. A node updates its progress at the same interval.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The longest time without progress. A unique index can wait for the deadline of an earlier write, which is a minute.
const STALL_MAX: Duration = Duration::from_secs(120);

/// Creates an index unless it exists, and waits until it is ready on every node.
pub(super) async fn create_index(
    client: &Client,
    keyspace: &str,
    name: &str,
    spec: &IndexSpec,
) -> Result<()> {
    client.create_index(keyspace, name, spec).await?;
    let (mut most_rows, mut advanced) = (0, Instant::now());
    loop {
        let listed = client.list_indexes(keyspace).await?;
        let index = listed.iter().find(|it| it.name == name);
        // `ready` ignores the nodes that have not answered.
        if index.is_some_and(|it| it.ready && it.nodes.iter().all(|node| node.error.is_empty())) {
            return Ok(());
        }
        let nodes = index.iter().flat_map(|it| &it.nodes);
        let rows: u64 = nodes.map(|it| it.backfilled_rows).sum();
        if rows > most_rows {
            (most_rows, advanced) = (rows, Instant::now());
        }
        ensure!(
            advanced.elapsed() < STALL_MAX,
            "the index {name} has made no progress for {STALL_MAX:?}: {index:?}"
        );
        sleep(POLL_EVERY).await;
    }
}

/// Reads all pages of a call, and fails unless they have exactly `rows` whole values.
pub(super) async fn read_rows(mut call: Call<Page>, rows: u64) -> Result<()> {
    let mut bytes = 0;
    loop {
        let page = call.clone().await?;
        for row in &page.rows {
            if let Value::Bytes(value) = &row.value {
                bytes += value.len();
            }
        }
        if page.next.is_empty() {
            return check_size(bytes, rows);
        }
        call = call.page_token(page.next);
    }
}

/// Fails unless `bytes` is the size of `rows` values.
pub(super) fn check_size(bytes: usize, rows: u64) -> Result<()> {
    let expected = rows * VALUE_BYTES as u64;
    ensure!(
        bytes as u64 == expected,
        "a read of {rows} rows returned {bytes} bytes instead of {expected}"
    );
    Ok(())
}
