//! The latency of uncontended writes. Each region alternates between a native strong put and the writes, on its own keys.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::dynamodb::{Connection, keyspace};
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;
use serde_json::json;

use crate::bench::bars::{Bar, MS};
use crate::bench::figures::{median, timed};

/// The most that a write's median may exceed that of a native strong put.
const OVERHEAD_MAX_MS: f64 = 2.0;
/// The samples that open the connections and create the items. They do not count.
const WARM_UP: usize = 2;
/// The table modes, and the value of their tag `hansa:keyspace`.
const MODES: [(&str, Option<&str>); 2] = [("strong", None), ("home", Some("home"))];
const WRITES: [&str; 3] = ["PutItem", "conditional UpdateItem", "PutItem with a stream"];

/// The median latency of one write in one region.
#[derive(Debug, Serialize)]
pub(super) struct Latency {
    region: String,
    mode: &'static str,
    write: &'static str,
    p50_ms: f64,
    native_p50_ms: f64,
}

impl Latency {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} {:<6} {:<22} {:7.2} ms, native put {:7.2} ms ({:.2} times)\n",
            self.region,
            self.mode,
            self.write,
            self.p50_ms,
            self.native_p50_ms,
            self.p50_ms / self.native_p50_ms
        )
    }
}

pub(super) fn bars(all: &[Latency]) -> Vec<Bar> {
    let bar = |mode: &str, write: &str| {
        let regions = all.iter().filter(|it| it.mode == mode && it.write == write);
        let worst = regions
            .map(|it| it.p50_ms - it.native_p50_ms)
            .reduce(f64::max);
        let name = format!("{write} above a native put, {mode} table, worst region");
        Bar::at_most(&name, OVERHEAD_MAX_MS, MS, worst)
    };
    MODES
        .iter()
        .flat_map(|(mode, _)| WRITES.map(|write| bar(mode, write)))
        .collect()
}

/// Returns the keyspaces of the home-region tables and of the native puts. The first region is the home.
pub(super) fn keyspaces(spec: &Spec) -> String {
    let mut regions = format!("\"{}\"", spec.region_name(0));
    for name in (1..spec.layout.regions).map(|it| spec.region_name(it)) {
        regions += &format!(", {{ name = \"{name}\", read_only = true }}");
    }
    let home = |name| format!("{}regions = [{regions}]\n", keyspace(spec, name));
    keyspace(spec, "native-strong") + &home("native-home") + &home("home")
}

pub(super) async fn measure(
    target: &HansaTarget,
    nodes: &[SocketAddr],
    samples: usize,
) -> Result<Vec<Latency>> {
    let mut all = Vec::new();
    for (mode, tag) in MODES {
        let mut connection = Connection::new(nodes[0]);
        connection.create_table(mode, false, tag).await?;
        connection
            .create_table(&format!("{mode}-streamed"), true, tag)
            .await?;
        let regions = target.clients().enumerate();
        let regions = regions
            .map(|(at, client)| sample(client, nodes[at], target.region_name(at), mode, samples));
        all.extend(
            try_join_all(regions)
                .await
                .context(mode)?
                .into_iter()
                .flatten(),
        );
    }
    Ok(all)
}

async fn sample(
    client: &Client,
    node: SocketAddr,
    region: String,
    mode: &'static str,
    samples: usize,
) -> Result<Vec<Latency>> {
    let mut connection = Connection::new(node);
    let (mut native, mut times) = (Vec::new(), WRITES.map(|_| Vec::new()));
    let (native_keyspace, streamed) = (format!("native-{mode}"), format!("{mode}-streamed"));
    for round in 0..WARM_UP + samples {
        // Every write changes its item, because the endpoint may skip other writes.
        let value = json!({"N": round.to_string()});
        let item = json!({"pk": {"S": region}, "v": value});
        let put = client.put(native_keyspace.as_str(), region.clone(), item.to_string());
        timed(&mut native, put.level(Consistency::Strong)).await?;
        let update = json!({
            "TableName": mode,
            "Key": {"pk": {"S": format!("{region}-updated")}},
            "UpdateExpression": "SET v = :v",
            "ConditionExpression": "attribute_not_exists(v) OR v < :v",
            "ExpressionAttributeValues": {":v": value},
        });
        let requests = [
            ("PutItem", json!({"TableName": mode, "Item": item})),
            ("UpdateItem", update),
            ("PutItem", json!({"TableName": streamed, "Item": item})),
        ];
        for ((operation, request), times) in requests.iter().zip(&mut times) {
            timed(times, connection.call(operation, request)).await?;
        }
    }
    let p50 = |times: &[f64]| median(times[WARM_UP..].iter().copied());
    let latencies = WRITES
        .into_iter()
        .zip(&times)
        .map(|(write, times)| Latency {
            region: region.clone(),
            mode,
            write,
            p50_ms: p50(times),
            native_p50_ms: p50(&native),
        });
    Ok(latencies.collect())
}
