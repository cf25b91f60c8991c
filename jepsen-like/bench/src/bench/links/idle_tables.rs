//! Compares the traffic of idle DynamoDB tables that have a time to live with that of an empty cluster.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_jepsen_cluster::dynamodb::Connection;
use serde::Serialize;
use serde_json::json;

use super::Case;
use crate::bench::bars::Bar;

/// The most traffic of the tables, relative to the empty cluster.
const TIMES_MAX: f64 = 2.0;
/// The number of tables that are created at once.
const AT_ONCE: usize = 8;
/// The time to live of each table's item, which outlasts the measurement.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The bytes per second that all nodes send to their peers.
#[derive(Debug, Serialize)]
pub(super) struct IdleTraffic {
    tables: u32,
    empty_bytes_per_second: f64,
    bytes_per_second: f64,
}

impl IdleTraffic {
    pub(super) fn line(&self) -> String {
        format!(
            "idle-tables: {:.0} bytes/s with {} tables, and {:.0} bytes/s in the empty cluster\n",
            self.bytes_per_second, self.tables, self.empty_bytes_per_second
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let times = self.bytes_per_second / self.empty_bytes_per_second;
        Bar::at_most(
            "idle-tables: traffic relative to an empty cluster",
            TIMES_MAX,
            "times",
            times,
        )
    }
}

impl Case<'_> {
    pub(super) async fn idle_traffic(
        &self,
        endpoint: SocketAddr,
        tables: u32,
    ) -> Result<IdleTraffic> {
        let empty_bytes_per_second = self.traffic(self.time).await?;
        let created = stream::iter(0..tables).map(|it| create_table(endpoint, it));
        created
            .buffer_unordered(AT_ONCE)
            .try_collect::<()>()
            .await?;
        Ok(IdleTraffic {
            tables,
            empty_bytes_per_second,
            // The tables' maintenance is periodic, so it needs a longer sample than heartbeats do.
            bytes_per_second: self.traffic(self.time * 2).await?,
        })
    }
}

async fn create_table(endpoint: SocketAddr, number: u32) -> Result<()> {
    let (mut connection, name) = (Connection::new(endpoint), format!("table-{number}"));
    connection.create_table(&name, false, None).await?;
    let setting = json!({"Enabled": true, "AttributeName": "expires"});
    let request = json!({"TableName": name, "TimeToLiveSpecification": setting});
    connection.call("UpdateTimeToLive", &request).await?;
    let expires = (UNIX_EPOCH.elapsed()? + LIFETIME).as_secs().to_string();
    let request = json!({"TableName": name, "Item": {"pk": {"S": "a"}, "expires": {"N": expires}}});
    connection.call("PutItem", &request).await?;
    Ok(())
}
