//! The clients that check strong range queries, strong index queries and strong clears.
//!
//! A reader writes new rows in another region, and then reads them at its own node until that succeeds. If a fault affects this node, the
//! read therefore runs right after the healing, when the local replica may still lack the rows.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::Consistency::Strong;
use hansa_client::{Client, IndexQuery, Key};
use serde_json::json;

use super::checks::{self, Rows};
use super::load::{Load, StepLoad, persist, tolerate};
use super::plan::{BY_COLOR, ITEMS};
use super::queries::read_pages;
use crate::features::REGIONS;

/// The longest pause between two rounds. It is shorter than a fault, so every reader starts a round during each fault.
const PAUSE_MAX_MS: u64 = 2500;

/// The request that first reads the new rows. Only the first request is a test, because it can repair the local replica.
#[derive(Clone, Copy, Debug)]
pub(super) enum FirstRead {
    RangeQuery,
    IndexQuery,
    Clear,
}

impl FirstRead {
    pub(super) const ALL: [FirstRead; 3] = [Self::RangeQuery, Self::IndexQuery, Self::Clear];
}

impl Load {
    pub(super) async fn keep_reading(
        &self,
        step: &StepLoad<'_>,
        region: usize,
        first: FirstRead,
    ) -> Result<()> {
        while step.control.pause(PAUSE_MAX_MS).await {
            let partition = format!("range-{}", self.next_serial());
            let writer = self.app_client((region + 1) % REGIONS);
            let written = write(writer, &partition).await?;
            let checked = check(self.local_client(region), &partition, &written, first).await;
            checked.with_context(|| format!("{first:?} of {partition}"))?;
            step.ranges.add(!written.is_empty());
        }
        Ok(())
    }
}

/// Returns the acknowledged rows. Their `match` field is the partition key, so an index query selects the same rows as a range query.
async fn write(client: &Client, partition: &str) -> Result<Rows> {
    let value = Bytes::from(json!({ "color": partition, "rank": 0 }).to_string());
    let puts = ["a", "b"].map(async |sort| {
        let key = Key::from((partition, sort));
        let put = client.put(ITEMS, key.clone(), value.clone()).level(Strong);
        tolerate(put.await.map(|_| (key, value.clone())).map_err(Into::into))
    });
    Ok(try_join_all(puts).await?.into_iter().flatten().collect())
}

/// Reads the rows, clears the partition key, and checks both.
async fn check(client: &Client, partition: &str, written: &Rows, first: FirstRead) -> Result<()> {
    let by_color = IndexQuery::of(BY_COLOR.name).matching(partition);
    let query = match first {
        FirstRead::RangeQuery => Some(client.query(ITEMS, partition)),
        FirstRead::IndexQuery => Some(client.query_index(ITEMS, by_color)),
        FirstRead::Clear => None,
    };
    if let Some(query) = query {
        let result = persist(async || read_pages(query.clone().level(Strong)).await).await?;
        checks::strong_writes_are_seen(written, &result)?;
    }
    let clear = client.clear(ITEMS, partition.to_owned()).level(Strong);
    persist(async || Ok(clear.clone().await?)).await?;
    // A scan could miss a row for the same reason as the clear.
    for key in written.keys() {
        let got = persist(async || Ok(client.get(ITEMS, key.clone()).level(Strong).await?)).await?;
        ensure!(
            got.bytes().is_none(),
            "VIOLATED strong_writes_are_seen: a strong clear missed {key:?}"
        );
    }
    Ok(())
}
