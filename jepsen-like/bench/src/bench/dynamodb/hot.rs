//! The updates per second, and each region's share, while all regions add to the same item.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::dynamodb::Connection;
use serde::Serialize;
use serde_json::json;

use crate::bench::bars::Bar;

const CLIENTS_PER_REGION: usize = 32;
const UPDATES_PER_SECOND_MIN: f64 = 50.0;
/// The smallest share of the updates that a region may get, in percent.
const SHARE_MIN: f64 = 20.0;

/// The result on one table.
#[derive(Debug, Serialize)]
pub(super) struct Contest {
    table: &'static str,
    per_second: f64,
    /// Each region's share of the updates, in percent.
    shares: BTreeMap<String, f64>,
    failures: u32,
}

impl Contest {
    pub(super) fn line(&self) -> String {
        let mut line = format!(
            "hot item, {} table: {:.0} updates/s",
            self.table, self.per_second
        );
        line.extend(
            self.shares
                .iter()
                .map(|(region, share)| format!(", {region} {share:.0}%")),
        );
        format!("{line}, {} failures\n", self.failures)
    }

    pub(super) fn bars(&self) -> [Bar; 2] {
        let name = |what: &str| format!("{what} of a hot item, {} table", self.table);
        let rate = self.per_second;
        let smallest = self.shares.values().copied().reduce(f64::min);
        [
            Bar::at_least(&name("updates"), UPDATES_PER_SECOND_MIN, "/s", rate),
            Bar::at_least(&name("smallest share"), SHARE_MIN, "%", smallest),
        ]
    }
}

pub(super) async fn measure(
    spec: &Spec,
    nodes: &[SocketAddr],
    time: Duration,
) -> Result<Vec<Contest>> {
    let mut contests = Vec::new();
    for (table, has_stream) in [("plain", false), ("streamed", true)] {
        Connection::new(nodes[0])
            .create_table(table, has_stream, None)
            .await?;
        let until = Instant::now() + time;
        let clients = nodes.repeat(CLIENTS_PER_REGION).into_iter();
        let counts = try_join_all(clients.map(|node| compete(node, table, until))).await?;
        let all = f64::from(counts.iter().map(|(updates, _)| updates).sum::<u32>());
        let mut shares = BTreeMap::new();
        for (client, (updates, _)) in counts.iter().enumerate() {
            let region = spec.region_name(client % nodes.len());
            *shares.entry(region).or_default() += 100.0 * f64::from(*updates) / all.max(1.0);
        }
        contests.push(Contest {
            table,
            per_second: all / time.as_secs_f64(),
            shares,
            failures: counts.iter().map(|(_, failures)| failures).sum(),
        });
    }
    Ok(contests)
}

/// Returns one client's numbers of updates and failures.
async fn compete(node: SocketAddr, table: &str, until: Instant) -> Result<(u32, u32)> {
    let request = json!({
        "TableName": table,
        "Key": {"pk": {"S": "hot"}},
        "UpdateExpression": "ADD v :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}},
    });
    let (mut connection, mut updates, mut failures) = (Connection::new(node), 0, 0);
    while Instant::now() < until {
        match connection.call("UpdateItem", &request).await {
            // A late update does not count, because the other regions may have stopped.
            Ok(_) => updates += u32::from(Instant::now() < until),
            Err(failure) if failure.is_expected() => failures += 1,
            Err(failure) => return Err(failure.into()),
        }
    }
    Ok((updates, failures))
}
