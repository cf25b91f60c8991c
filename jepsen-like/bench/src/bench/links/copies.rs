//! Measures how many copies of a value each strong operation sends between the regions.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use hansa_client::{Client, Consistency};
use hansa_jepsen_cluster::dynamodb::Connection;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::{Case, HOME, ORDERS};
use crate::bench::bars::Bar;

const VALUE_BYTES: usize = 10_000;
const ROWS: u32 = 20;
const TABLE: &str = "documents";
/// The time to live of the rows, which outlasts the measurement.
const LIFETIME: Duration = Duration::from_secs(3600);

/// The operations, and the most copies that each may send.
const TARGETS: [(Operation, f64); 5] = [
    (Operation::Put, 2.5),
    (Operation::Transaction, 3.0),
    (Operation::PutItemWithStream, 8.0),
    (Operation::Get, 0.1),
    (Operation::Touch, 0.1),
];

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Put,
    Transaction,
    PutItemWithStream,
    Get,
    Touch,
}

/// The bytes between regions for each byte of an operation's value.
#[derive(Debug, Serialize)]
pub(super) struct Copies {
    operation: Operation,
    copies: f64,
    #[serde(skip)]
    most: f64,
}

impl Copies {
    pub(super) fn bar(&self) -> Bar {
        let name = format!("copies: {:?}", self.operation);
        Bar::at_most(&name, self.most, "times", self.copies)
    }
}

struct Application {
    client: Client,
    dynamodb: Connection,
}

impl Application {
    /// Runs an operation on each of the rows that `rows` names, one at a time.
    async fn run(&mut self, operation: Operation, rows: Operation) -> Result<()> {
        for number in 0..ROWS {
            let (client, key) = (&self.client, format!("{rows:?}/{number}"));
            let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
            let strong = Consistency::Strong;
            match operation {
                Operation::Put => {
                    _ = client
                        .put(ORDERS, key, value)
                        .ttl(LIFETIME)
                        .level(strong)
                        .await?
                }
                Operation::Transaction => _ = client.transact().put(ORDERS, key, value).await?,
                Operation::Get => _ = client.get(ORDERS, key).level(strong).await?,
                Operation::Touch => _ = client.touch(ORDERS, key, LIFETIME).level(strong).await?,
                Operation::PutItemWithStream => {
                    let item = json!({"pk": {"S": key}, "text": {"S": value}});
                    let request = json!({"TableName": TABLE, "Item": item});
                    self.dynamodb.call("PutItem", &request).await?;
                }
            }
        }
        Ok(())
    }
}

impl Case<'_> {
    pub(super) async fn copies(&self, endpoint: SocketAddr) -> Result<Vec<Copies>> {
        let mut application = Application {
            client: self.connect(HOME).await?,
            dynamodb: Connection::new(endpoint),
        };
        application.dynamodb.create_table(TABLE, true, None).await?;
        for (rows, _) in TARGETS {
            let creation = match rows {
                Operation::Get | Operation::Touch => Operation::Put,
                other => other,
            };
            application.run(creation, rows).await?;
        }
        // At the default time, this also lets the values leave the nodes' caches.
        let idle_per_second = self.traffic(self.time).await?;
        let mut results = Vec::new();
        for (operation, most) in TARGETS {
            let (began, before) = (Instant::now(), self.sent_bytes().await?);
            application.run(operation, operation).await?;
            sleep(self.time / 5).await;
            let sent = self.sent_bytes().await? - before;
            let bytes = sent - idle_per_second * began.elapsed().as_secs_f64();
            results.push(Copies {
                operation,
                copies: bytes / f64::from(ROWS) / VALUE_BYTES as f64,
                most,
            });
        }
        Ok(results)
    }
}
