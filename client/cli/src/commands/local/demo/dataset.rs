//! Loads the demo's data set, `client/cli/data/demo.jsonl`, through the SDK. Each line describes one write, which is
//! sent to the region that the line's `home` field names.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hansa_client::{Changes, Client, Consistency, Error, IndexSpec, IndexType, Key};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::shape::region_index;
use crate::connect::poll_until;

/// The data set itself.
const LINES: &str = include_str!("../../../../data/demo.jsonl");

/// The number of writes in flight per region, which is enough to fill the nodes' group commits.
const IN_FLIGHT: usize = 64;

/// How long the creation of the index is retried after temporary errors.
const INDEX_WITHIN: Duration = Duration::from_secs(10);

/// One write of the data set.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    keyspace: String,
    key: String,
    #[serde(default)]
    sort: String,
    op: Op,
    value: Option<String>,
    element: Option<String>,
    amount: Option<i64>,
    home: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Put,
    Add,
    Incr,
}

/// The operation of a line.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Change {
    Put(String),
    Add(String),
    Increment(i64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Record {
    keyspace: String,
    key: Key,
    change: Change,
    home: usize,
}

impl FromStr for Record {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Record> {
        let line: Line = serde_json::from_str(text)?;
        let change = match (line.op, line.value, line.element, line.amount) {
            (Op::Put, Some(value), None, None) => Change::Put(value),
            (Op::Add, None, Some(element), None) => Change::Add(element),
            (Op::Incr, None, None, Some(amount)) => Change::Increment(amount),
            _ => bail!("the fields of this line do not match its operation"),
        };
        Ok(Record {
            keyspace: line.keyspace,
            key: Key::from((line.key, line.sort)),
            change,
            home: region_index(&line.home)?,
        })
    }
}

fn records() -> Result<Vec<Record>> {
    let lines = LINES.lines().enumerate();
    lines
        .map(|(at, line)| {
            line.parse()
                .with_context(|| format!("invalid sample data in line {}", at + 1))
        })
        .collect()
}

/// Loads the data set at level `eventual`, and returns the number of lines. `clients` has one client per region. `resumed` means that
/// an interrupted load may have written some lines. Increments are then skipped for counters that are not zero. All other writes are
/// idempotent and are repeated.
///
/// # Errors
/// When a write fails.
pub(crate) async fn load(clients: &[Client], resumed: bool) -> Result<usize> {
    let records = records()?;
    let count = records.len();
    let gates: Vec<_> = clients
        .iter()
        .map(|_| Arc::new(Semaphore::new(IN_FLIGHT)))
        .collect();
    let mut writes = JoinSet::new();
    for record in records {
        let gate = gates[record.home].clone();
        let client = clients[record.home].clone();
        writes.spawn(async move {
            let _turn = gate.acquire_owned().await?;
            write(&client, record, resumed).await
        });
    }
    while let Some(done) = writes.join_next().await {
        done.context("a task that loads the sample data failed")??;
    }
    Ok(count)
}

/// Creates the index `by-country` on the sample profiles, unless it exists.
pub(crate) async fn create_index(client: &Client) -> Result<(), Error> {
    // The prefix excludes the restricted part of a secure demo, whose encryption at rest also requires `order_unencrypted`.
    let spec = IndexSpec::new()
        .match_field("/country", IndexType::String)
        .order_field("/points", IndexType::Number)
        .key_prefix("profile/")
        .order_unencrypted();
    let is_final = |it: &Result<bool, Error>| !it.as_ref().is_err_and(Changes::goes_on_after);
    let create = || client.create_index("profiles", "by-country", &spec);
    poll_until(INDEX_WITHIN, is_final, create).await.map(drop)
}

async fn write(client: &Client, record: Record, resumed: bool) -> Result<()> {
    let Record { keyspace, key, .. } = record;
    let call = match record.change {
        Change::Put(value) => client.put(keyspace, key, value),
        Change::Add(element) => client.add(keyspace, key, element),
        Change::Increment(amount) => {
            // During loading, only the line's `home` region writes to a counter, so a local read shows whether this line was applied.
            let level = Consistency::Eventual;
            if resumed
                && let Some(total) = client
                    .get(&keyspace, key.clone())
                    .level(level)
                    .await?
                    .total()
                && total != 0
            {
                return Ok(());
            }
            client.increment(keyspace, key, amount)
        }
    };
    let written = call.level(Consistency::Eventual).await;
    written.map(drop).context("cannot load the sample data")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_data_set_is_complete() {
        let records = records().unwrap();
        assert_eq!(records.len(), 2935);
        for home in 0..3 {
            assert!(records.iter().filter(|record| record.home == home).count() > 700);
        }
    }

    #[test]
    fn every_row_is_written_by_one_line() {
        // `load` relies on this. It applies the lines in no defined order, and when it resumes, it assumes that a counter that is not
        // zero has received its only increment.
        let records = records().unwrap();
        let row = |it: &Record| {
            let element = match &it.change {
                Change::Add(element) => Some(element.clone()),
                Change::Put(_) | Change::Increment(_) => None,
            };
            (it.keyspace.clone(), it.key.clone(), element)
        };
        let rows: BTreeSet<_> = records.iter().map(row).collect();
        assert_eq!(rows.len(), records.len());
    }

    #[test]
    fn invalid_lines_are_rejected() {
        for line in [
            r#"{"keyspace":"k","key":"a","op":"put","element":"e","home":"us-east"}"#,
            r#"{"keyspace":"k","key":"a","op":"put","value":"v","home":"mars"}"#,
            r#"{"keyspace":"k","key":"a","op":"put","value":"v","home":"us-east","x":1}"#,
        ] {
            assert!(line.parse::<Record>().is_err(), "{line}");
        }
    }
}
