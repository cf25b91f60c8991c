//! `GetItem` and the native get take turns on one node, and so do `Query` and the native scan. Both APIs read the same values at level
//! `eventual`, from the same generator thread.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Value};
use hansa_jepsen_cluster::dynamodb::Connection;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Serialize;
use serde_json::json;
use tokio::runtime::Handle;

use super::Plan;
use crate::bench::GENERATOR_BUSY_MAX;
use crate::bench::bars::{Bar, Verdict};
use crate::bench::figures::median;
use crate::bench::machine::CpuTimes;

/// The keyspace of the native rows.
pub(super) const KEYSPACE: &str = "native";
/// The rate of `GetItem`, relative to the native get.
const RATE_MIN: f64 = 0.5;
/// The turns of one round. Each API goes first equally often, and runs for one second.
const TURNS: [Api; 8] = {
    use Api::{Dynamodb, Native};
    [
        Native, Dynamodb, Dynamodb, Native, Native, Dynamodb, Dynamodb, Native,
    ]
};
const TURN: Duration = Duration::from_millis(250);
const KEYS_PER_CLIENT: usize = 16;
const VALUE_BYTES: usize = 1000;
/// The items that a query returns.
const PAGE_ITEMS: usize = 100;
/// The attributes of each of those items besides its keys. They share [`VALUE_BYTES`].
const PAGE_ITEM_ATTRIBUTES: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    Native,
    Dynamodb,
}

/// The sums over the turns of one API. CPU times are in seconds.
#[derive(Default)]
struct Totals {
    requests: usize,
    elapsed: Duration,
    server_cpu: f64,
    generator_cpu: f64,
}

/// The result of one API in one round.
#[derive(Clone, Copy, Debug, Serialize)]
struct Figures {
    per_second: f64,
    server_cpu_us: f64,
    generator_cpu_us: f64,
}

impl Figures {
    fn of(totals: &Totals) -> Figures {
        let requests = totals.requests as f64;
        Figures {
            per_second: requests / totals.elapsed.as_secs_f64(),
            server_cpu_us: totals.server_cpu * 1e6 / requests,
            generator_cpu_us: totals.generator_cpu * 1e6 / requests,
        }
    }

    /// The share of one core that the generator used.
    fn generator_busy(&self) -> f64 {
        self.generator_cpu_us * self.per_second / 1e6
    }
}

/// The result of each round.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    get_item: Vec<Figures>,
    native_get: Vec<Figures>,
}

/// The result of each round of queries. They have no target.
#[derive(Debug, Serialize)]
pub(super) struct PageComparison {
    query: Vec<Figures>,
    native_scan: Vec<Figures>,
}

/// The medians of the rounds of one API.
fn line(name: &str, rounds: &[Figures]) -> String {
    let of = |figure: fn(&Figures) -> f64| median(rounds.iter().map(figure));
    format!(
        "{name:12}{:8.0}/s  {:6.1} us of server CPU  {:6.1} us of generator CPU ({:.0}% of a core)\n",
        of(|it| it.per_second),
        of(|it| it.server_cpu_us),
        of(|it| it.generator_cpu_us),
        of(Figures::generator_busy) * 100.0,
    )
}

impl PageComparison {
    pub(super) fn text(&self) -> String {
        line("Query", &self.query) + &line("native scan", &self.native_scan)
    }
}

impl Comparison {
    pub(super) fn text(&self) -> String {
        line("GetItem", &self.get_item) + &line("native get", &self.native_get)
    }

    /// The second target states the first in a form that does not depend on the cost of the generator.
    pub(super) fn bars(&self) -> [Bar; 2] {
        let ratio = |figure: fn(&Figures) -> f64| {
            let pairs = self.get_item.iter().zip(&self.native_get);
            median(pairs.map(|(ours, native)| figure(ours) / figure(native)))
        };
        let (rate_ratio, cpu_ratio) = (ratio(|it| it.per_second), ratio(|it| it.server_cpu_us));
        let name = |what: &str| format!("{what} of GetItem to the native get");
        let mut rate = Bar::at_least(&name("throughput"), RATE_MIN, "times", rate_ratio);
        // A saturated generator matters only if a higher rate of its API could reverse the verdict.
        let loser = match rate.verdict {
            Verdict::Met { .. } => &self.native_get,
            _ => &self.get_item,
        };
        if median(loser.iter().map(Figures::generator_busy)) > GENERATOR_BUSY_MAX {
            let why = "the load generator limited one of the rates".to_owned();
            rate.verdict = Verdict::Undecided { why };
        }
        let cpu = Bar::at_most(&name("server CPU"), 1.0 / RATE_MIN, "times", cpu_ratio);
        [rate, cpu]
    }
}

/// One client of both APIs. It keeps its connections and its encoded requests, so that a turn only sends and receives.
struct Reader {
    native: Client,
    connection: Connection,
    /// Each key, and the body of its DynamoDB request.
    keys: Vec<(String, String)>,
    /// Whether a request reads the [`PAGE_ITEMS`] items of a partition key, instead of one item.
    reads_pages: bool,
}

impl Reader {
    /// Writes the client's values through both APIs.
    async fn fill(number: usize, native: Client, node: SocketAddr) -> Result<Reader> {
        let (mut connection, mut keys) = (Connection::new(node), Vec::new());
        for index in 0..KEYS_PER_CLIENT {
            let key = format!("{number}-{index}");
            let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
            let member = format!(r#""pk":{{"S":"{key}"}}"#);
            let item =
                format!(r#"{{"TableName":"items","Item":{{{member},"v":{{"S":"{value}"}}}}}}"#);
            connection.send("PutItem", &item).await?;
            let put = native.put(KEYSPACE, key.clone(), value);
            put.level(Consistency::Strong).await?;
            keys.push((
                key,
                format!(r#"{{"TableName":"items","Key":{{{member}}}}}"#),
            ));
        }
        Ok(Reader {
            native,
            connection,
            keys,
            reads_pages: false,
        })
    }

    /// Writes the client's partition through both APIs.
    async fn fill_page(number: usize, native: Client, node: SocketAddr) -> Result<Reader> {
        let (mut connection, key) = (Connection::new(node), number.to_string());
        for index in 0..PAGE_ITEMS {
            let sort = format!("{index:03}");
            let mut item = json!({"pk": {"S": key}, "sk": {"S": sort}});
            for attribute in 0..PAGE_ITEM_ATTRIBUTES {
                let text = Alphanumeric
                    .sample_string(&mut rand::rng(), VALUE_BYTES / PAGE_ITEM_ATTRIBUTES);
                item[format!("a{attribute}")] = json!({"S": text});
            }
            let request = json!({"TableName": "pages", "Item": item});
            connection.call("PutItem", &request).await?;
            let put = native.put(KEYSPACE, (key.clone(), sort), item.to_string());
            put.level(Consistency::Strong).await?;
        }
        let query = json!({
            "TableName": "pages",
            "KeyConditionExpression": "pk = :key",
            "ExpressionAttributeValues": {":key": {"S": key}},
        });
        Ok(Reader {
            native,
            connection,
            keys: vec![(key, query.to_string())],
            reads_pages: true,
        })
    }

    /// Reads at least once, and returns the reader with its number of requests.
    async fn repeat(mut self, api: Api, until: Instant) -> Result<(Reader, usize)> {
        let (operation, items) = match self.reads_pages {
            true => ("Query", PAGE_ITEMS),
            false => ("GetItem", 1),
        };
        let mut requests = 0_usize;
        while requests == 0 || Instant::now() < until {
            let (key, body) = &self.keys[requests % self.keys.len()];
            let bytes = match api {
                Api::Dynamodb => self.connection.send(operation, body).await?.len(),
                Api::Native if self.reads_pages => {
                    let scan = self.native.scan_key(KEYSPACE, key.clone());
                    let scan = scan.level(Consistency::Eventual);
                    let page = scan.page_size(PAGE_ITEMS as u32).await?;
                    let sizes = page.rows.iter().map(|row| match &row.value {
                        Value::Bytes(value) => value.len(),
                        _ => 0,
                    });
                    sizes.sum::<usize>()
                }
                Api::Native => {
                    let get = self.native.get(KEYSPACE, key.clone());
                    let got = get.level(Consistency::Eventual).await?;
                    got.bytes().map_or(0, Bytes::len)
                }
            };
            ensure!(
                bytes >= items * VALUE_BYTES,
                "{api:?}: a value of {key} is missing"
            );
            requests += 1;
        }
        Ok((self, requests))
    }
}

pub(super) async fn measure(
    target: &HansaTarget,
    node: SocketAddr,
    plan: &Plan,
    generator: &Handle,
) -> Result<Comparison> {
    Connection::new(node)
        .create_table("items", false, None)
        .await?;
    let fill = |number, native| Reader::fill(number, native, node);
    let (get_item, native_get) = take_turns(target, plan, generator, fill).await?;
    Ok(Comparison {
        get_item,
        native_get,
    })
}

pub(super) async fn measure_pages(
    target: &HansaTarget,
    node: SocketAddr,
    plan: &Plan,
    generator: &Handle,
) -> Result<PageComparison> {
    let request = json!({
        "TableName": "pages",
        "KeySchema": [
            {"AttributeName": "pk", "KeyType": "HASH"},
            {"AttributeName": "sk", "KeyType": "RANGE"},
        ],
        "AttributeDefinitions": [
            {"AttributeName": "pk", "AttributeType": "S"},
            {"AttributeName": "sk", "AttributeType": "S"},
        ],
        "BillingMode": "PAY_PER_REQUEST",
    });
    Connection::new(node).create("pages", &request).await?;
    let fill = |number, native| Reader::fill_page(number, native, node);
    let (query, native_scan) = take_turns(target, plan, generator, fill).await?;
    Ok(PageComparison { query, native_scan })
}

/// Creates the readers with `fill`. Returns the figures of each round, first those of the DynamoDB API and then those of the native API.
async fn take_turns<F: Future<Output = Result<Reader>> + Send + 'static>(
    target: &HansaTarget,
    plan: &Plan,
    generator: &Handle,
    fill: impl Fn(usize, Client) -> F,
) -> Result<(Vec<Figures>, Vec<Figures>)> {
    // A connection belongs to the runtime that opens it.
    let builder = Client::builder().endpoint_anywhere(target.cluster().url(0));
    let native = generator.spawn(builder.build()).await??;
    let fills = (0..plan.clients).map(|it| generator.spawn(fill(it, native.clone())));
    let filled = try_join_all(fills).await?.into_iter();
    let mut readers: Vec<Reader> = filled
        .collect::<Result<_>>()
        .context("cannot write the values")?;

    let servers = target.cluster().process_ids();
    let (mut dynamodb_rounds, mut native_rounds) = (Vec::new(), Vec::new());
    // The first round is a warm-up.
    for round in 0..=plan.rounds {
        let (mut of_dynamodb, mut of_native) = (Totals::default(), Totals::default());
        for api in TURNS {
            let totals = match api {
                Api::Dynamodb => &mut of_dynamodb,
                Api::Native => &mut of_native,
            };
            let (before, began) = (CpuTimes::read(&servers), Instant::now());
            let tasks = std::mem::take(&mut readers).into_iter();
            let tasks = tasks.map(|it| generator.spawn(it.repeat(api, began + TURN)));
            for ended in try_join_all(tasks).await? {
                let (reader, requests) = ended?;
                readers.push(reader);
                totals.requests += requests;
            }
            totals.elapsed += began.elapsed();
            let used = CpuTimes::read(&servers).since(&before);
            totals.server_cpu += used.servers;
            totals.generator_cpu += used.generator;
        }
        if round > 0 {
            dynamodb_rounds.push(Figures::of(&of_dynamodb));
            native_rounds.push(Figures::of(&of_native));
        }
    }
    Ok((dynamodb_rounds, native_rounds))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each argument is a rate, and the share of a core that its generator used.
    fn rate_line(get_item: (f64, f64), native_get: (f64, f64)) -> String {
        let rounds = |(per_second, busy): (f64, f64)| {
            vec![Figures {
                per_second,
                server_cpu_us: 50.0,
                generator_cpu_us: busy * 1e6 / per_second,
            }]
        };
        let comparison = Comparison {
            get_item: rounds(get_item),
            native_get: rounds(native_get),
        };
        comparison.bars()[0].line()
    }

    #[test]
    fn saturated_generator_leaves_the_rate_undecided_only_if_it_could_reverse_the_verdict() {
        assert!(rate_line((600.0, 0.9), (1000.0, 0.5)).starts_with("met"));
        assert!(rate_line((600.0, 0.5), (1000.0, 0.9)).starts_with("undecided"));
        assert!(rate_line((400.0, 0.5), (1000.0, 0.9)).starts_with("MISSED"));
        assert!(rate_line((400.0, 0.9), (1000.0, 0.5)).starts_with("undecided"));
    }
}
