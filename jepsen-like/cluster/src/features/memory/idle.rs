//! Checks that a node releases its memory when it is idle, also if clients keep connections on which they have sent large requests.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::connection::{Connection, Outcome, Request};
use super::{CACHE_MIB, MEMORY_ABOVE_CACHE_MIB};
use crate::cluster::process::Memory;
use crate::features::cli::retry;

/// The memory that the node may keep after the last request, for its write buffers, other caches and background tasks.
const IDLE_BYTES_MAX: u64 = (CACHE_MIB + MEMORY_ABOVE_CACHE_MIB / 2) << 20;

/// This fits the node's limit on HTTP connections, and the usual limit of 1,024 open files.
pub(super) const CONNECTIONS: usize = 800;

/// The memory that an idle connection may keep. An HTTP server's buffer grows to more than this unless the node prevents it.
const CONNECTION_BYTES_MAX: u64 = 96 << 10;

/// The samples of a baseline. Together they take several times as long as the allocator keeps freed pages.
const SAMPLES: u32 = 20;
const SAMPLE_PAUSE: Duration = Duration::from_millis(100);

/// The request that a call sends on each of the idle connections, if it has one. The node reads the whole body, but stores nothing.
pub(super) fn example_of(call: &str) -> Option<&'static str> {
    match call {
        "http:kv/put" => Some("a value that is too large"),
        "dynamodb:PutItem" => Some("an item that is too large"),
        _ => None,
    }
}

/// Waits until the node has released its memory, and returns the bytes that it keeps.
pub(super) async fn released(process: u32) -> Result<u64> {
    fallen_to(process, IDLE_BYTES_MAX).await
}

async fn fallen_to(process: u32, bytes_max: u64) -> Result<u64> {
    retry(async || {
        let bytes = Memory::of(process)?.anonymous;
        ensure!(
            bytes <= bytes_max,
            "VIOLATED memory_is_released: the idle node keeps {} MiB, but may keep {} MiB",
            bytes >> 20,
            bytes_max >> 20
        );
        Ok(bytes)
    })
    .await
}

/// Returns the lowest of several samples, because the node may still hold pages that earlier requests have freed.
async fn baseline(process: u32) -> Result<u64> {
    let mut lowest = u64::MAX;
    for _ in 0..SAMPLES {
        sleep(SAMPLE_PAUSE).await;
        lowest = lowest.min(Memory::of(process)?.anonymous);
    }
    Ok(lowest)
}

/// Like [`released`], while [`CONNECTIONS`] connections stay open on which the node has rejected `request`.
pub(super) async fn released_with_connections(process: u32, request: &Request) -> Result<u64> {
    let before = baseline(process).await?;
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut connection = Connection::default();
        let outcome = connection.persist(request).await;
        let is_rejected = matches!(outcome, Outcome::Rejected(_));
        ensure!(is_rejected, "unexpected reply: {}", outcome.describe());
        connections.push(connection);
    }
    fallen_to(process, before + CONNECTIONS as u64 * CONNECTION_BYTES_MAX).await
}
