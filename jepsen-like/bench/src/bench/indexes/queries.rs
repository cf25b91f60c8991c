//! The latency of an index query, compared with a range query and with MongoDB. The requests alternate, and one runs at a time.

use anyhow::{Context as _, Result};
use hansa_client::Consistency::Eventual;
use hansa_client::IndexQuery;
use hansa_jepsen_check::random::Random;
use serde::Serialize;

use super::data_set::{DataSet, INDEX};
use super::requests::{check_size, read_rows};
use crate::bench::bars::Bar;
use crate::bench::figures::{median, timed};
use crate::bench::json_values::group_name;
use crate::bench::large::connection::KEYSPACE;
use crate::bench::large::rows::{partition_key, sort_key};
use crate::bench::large::{PARTITION_ROWS, mongo};

/// The rows that each query returns.
const LIMIT: u64 = 10;
/// The maximum latency of an index query, relative to a range query.
const RANGE_RATIO_MAX: f64 = 2.0;

/// The median latencies.
#[derive(Debug, Serialize)]
pub(super) struct Queries {
    rows: u64,
    index_ms: f64,
    range_ms: f64,
    mongodb_ms: Option<f64>,
}

impl Queries {
    pub(super) fn line(&self) -> String {
        let mongodb = self.mongodb_ms.map(|it| format!("{it:.3}"));
        format!(
            "p50 ms of {LIMIT} rows out of {}: index query {:.3}, range query {:.3}, MongoDB {}\n",
            self.rows,
            self.index_ms,
            self.range_ms,
            mongodb.as_deref().unwrap_or("not measured")
        )
    }

    pub(super) fn bars(&self) -> [Bar; 2] {
        [
            ("a range query", Some(self.range_ms), RANGE_RATIO_MAX),
            ("MongoDB's find", self.mongodb_ms, 1.0),
        ]
        .map(|(other, other_ms, bound)| {
            let name = format!("p50 of an index query to {other}");
            let ratio = other_ms.map(|it| self.index_ms / it);
            Bar::at_most(&name, bound, "times", ratio)
        })
    }
}

/// Sends `count` queries of each kind to fill the caches, and measures as many again.
pub(super) async fn measure(
    data: &DataSet<'_>,
    mut mongo: Option<mongo::Connection>,
    count: usize,
) -> Result<Queries> {
    data.create_index().await?;
    data.settle().await?;
    let mut random = Random::new(1);
    let [mut index, mut range, mut mongodb] = [const { Vec::new() }; 3];
    for _ in 0..2 * count {
        let group = group_name(random.below(data.groups()));
        let first = random.below(PARTITION_ROWS - LIMIT + 1);
        let query = IndexQuery::of(INDEX).matching(&group).gte(first);
        let call = data.client.query_index(KEYSPACE, query).level(Eventual);
        let read = timed(&mut index, read_rows(call.limit(LIMIT), LIMIT));
        read.await.context("index query")?;

        let row = random.below(data.groups()) * PARTITION_ROWS + first;
        let call = data
            .client
            .query(KEYSPACE, partition_key(row))
            .gte(sort_key(row));
        let read = timed(
            &mut range,
            read_rows(call.level(Eventual).limit(LIMIT), LIMIT),
        );
        read.await.context("range query")?;

        if let Some(mongo) = &mut mongo {
            let find = mongo.query_index(&group, first as i32, LIMIT as u32);
            let bytes = timed(&mut mongodb, find).await?;
            check_size(bytes, LIMIT).context("MongoDB")?;
        }
    }
    let measured = |times: Vec<f64>| median(times.into_iter().skip(count));
    Ok(Queries {
        rows: data.rows,
        index_ms: measured(index),
        range_ms: measured(range),
        mongodb_ms: mongo.map(|_| measured(mongodb)),
    })
}
