//! Fills the tables and caches in which the nodes keep request IDs. Their size is bounded, but the load would take hours to fill them,
//! which looks like a leak.
//!
//! Each item of a batch has a session ID of its own, which derives from the ID of the batch's session. So every write here has a new session.

use anyhow::Result;
use futures_util::future::try_join_all;
use hansa_client::{BatchItem, Consistency};
use hansa_consistency::replica::BatchSizes;

use super::load::{ACCOUNTS, KEYS, PLAIN};
use crate::features::REGIONS;
use crate::features::cli::retry;
use crate::features::runner::Stage;

/// Each node overwrites its own part of the reused keys, so the writes do not conflict.
const NODE_KEYS: usize = KEYS as usize / REGIONS;

/// The sessions that write each reused `strong` row. The rows' request IDs then take about 10 MB when encoded, and so exceed both
/// generations of a node's cache for them (`REQUEST_ID_CACHE_BYTES` in the core).
const STRONG_SESSIONS: usize = 160;

pub(super) async fn request_ids(stage: &Stage) -> Result<()> {
    // An eventual write adds an answer, and once the answers are full, an evicted session. At the other nodes, it adds a foreign request ID.
    let caps = BatchSizes::default().caps;
    let writes = (caps.recent_answers + caps.recent_sessions).max(caps.foreign_request_ids);
    let rounds = writes.div_ceil(NODE_KEYS);
    overwrite(stage, PLAIN, Consistency::Eventual, rounds).await?;
    overwrite(stage, ACCOUNTS, Consistency::Strong, STRONG_SESSIONS).await
}

/// Writes each reused key of a keyspace `rounds` times.
async fn overwrite(stage: &Stage, keyspace: &str, level: Consistency, rounds: usize) -> Result<()> {
    let nodes = (0..REGIONS).map(async |node| {
        let client = stage.connect(node, [node]).await?;
        for _ in 0..rounds {
            retry(async || {
                let own = node * NODE_KEYS..(node + 1) * NODE_KEYS;
                let items = own.map(|it| BatchItem::put(it.to_string(), "v"));
                let mut batch = client.session().batch_write(keyspace, items).level(level);
                if level == Consistency::Eventual {
                    // Waiting for the other regions leaves no backlog for the first samples.
                    batch = batch.ack_regions(REGIONS as u8 - 1);
                }
                for result in batch.allow_failures().await?.results {
                    result?;
                }
                Ok(())
            })
            .await?;
        }
        anyhow::Ok(())
    });
    try_join_all(nodes).await.map(drop)
}
