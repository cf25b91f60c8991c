//! Measures the cost of edge sites: a hub's CPU time with many waiting streams, a link's traffic after a short outage, and the
//! resources of an idle site.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use hansa_client::{Client, Consistency};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::process;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use hansa_jepsen_cluster::{Fleet, Flow, Traffic};
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::{ChangesRequest, changes_request};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::{Channel, Endpoint};

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::machine::cpu_of;
use super::peer::Setup;

/// How long a site's call waits for a change, in milliseconds. The SDK's wait is fixed and shorter, so the streams use gRPC directly.
const WAIT_MS: u64 = 20_000;
/// The number of streams that share a connection.
const STREAMS_PER_CONNECTION: u32 = 100;
/// The number of keys that the writer overwrites.
const KEYS: u64 = 10_000;
/// The time before each measurement that is not counted.
const WARM_UP: Duration = Duration::from_secs(3);
/// The value of each put at the hub.
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);

/// The parameters of the benchmark.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Parameters {
    /// Streams that wait on other prefixes.
    pub(crate) streams: u32,
    /// The duration of the writes without streams, and again with them.
    pub(crate) write_seconds: u64,
    /// Rows that change during an outage.
    pub(crate) rows: usize,
    /// The duration of the measurement of an idle site.
    pub(crate) idle_seconds: u64,
}

/// The cost of sequential puts at the hub.
#[derive(Clone, Copy, Debug, Serialize)]
struct Writes {
    puts: u64,
    server_cpu_us_per_put: f64,
    /// The calls of waiting streams that ended during the puts, and were sent again.
    renewals: u64,
    /// The open stream requests that the node reported after the puts.
    waiting: Option<f64>,
}

/// The resources of an idle site.
#[derive(Clone, Copy, Debug, Serialize)]
struct Idle {
    /// The highest of one sample per second.
    resident_bytes: u64,
    /// The share of one core.
    cpu_percent: f64,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Document {
    version: u32,
    facts: Facts,
    parameters: Parameters,
    without_streams: Writes,
    with_streams: Writes,
    download: Traffic,
    upload: Traffic,
    idle: Idle,
    pub(crate) bars: Vec<Bar>,
}

impl Document {
    /// Returns a line for each measurement.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let streams = self.parameters.streams;
        for (streams, it) in [(0, self.without_streams), (streams, self.with_streams)] {
            text += &format!(
                "{streams} streams: {:.1} us of server CPU for each of {} puts; {} renewals; {:.0} calls waiting at the end\n",
                it.server_cpu_us_per_put,
                it.puts,
                it.renewals,
                it.waiting.unwrap_or(f64::NAN)
            );
        }
        for (name, it) in [("download", self.download), ("upload", self.upload)] {
            text += &format!(
                "{name} of {} changed bytes: {} bytes to the site, {} bytes to the hub\n",
                it.changed_bytes, it.to_site_bytes, it.to_hub_bytes
            );
        }
        text += &format!(
            "idle site: {} resident bytes, {:.2}% of a core\n",
            self.idle.resident_bytes, self.idle.cpu_percent
        );
        text
    }
}

/// Runs the three measurements, one after the other.
///
/// # Errors
/// Fails if a process does not start or stop cleanly, a request is rejected, or a row does not arrive.
pub(crate) async fn measure(
    setup: &Setup,
    facts: Facts,
    parameters: Parameters,
) -> Result<Document> {
    // Other nodes would add their unchanged CPU time to both sides of the ratio.
    let mut one_node = setup.spec();
    one_node.layout.regions = 1;
    let hub = HansaTarget::start(one_node).await?;
    let writes = measure_writes(&hub, parameters).await;
    let problems = hub.stop().await;
    let [without_streams, with_streams] = writes?;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));

    let fleet = Fleet::start(setup.spec(), 1).await?;
    let idle = measure_idle(&fleet, parameters.idle_seconds).await?;
    let rows = parameters.rows;
    let download = fleet.measure_short_outage(Flow::Download, rows).await?;
    let upload = fleet.measure_short_outage(Flow::Upload, rows).await?;
    fleet.stop().await?;

    let cpu_ratio = with_streams.server_cpu_us_per_put / without_streams.server_cpu_us_per_put;
    let (limit, megabytes) = (Traffic::RATIO_MAX, idle.resident_bytes as f64 / 1e6);
    let bars = vec![
        Bar::at_most("CPU of a put with waiting streams", 1.5, "times", cpu_ratio),
        Bar::at_most("link bytes of a download", limit, "times", download.ratio()),
        Bar::at_most("link bytes of an upload", limit, "times", upload.ratio()),
        Bar::at_most("memory of an idle site", 50.0, "MB", megabytes),
        Bar::at_most("CPU of an idle site", 1.0, "% of a core", idle.cpu_percent),
    ];
    Ok(Document {
        version: VERSION,
        facts,
        parameters,
        without_streams,
        with_streams,
        download,
        upload,
        idle,
        bars,
    })
}

/// Measures puts without waiting streams, and then with them.
async fn measure_writes(hub: &HansaTarget, parameters: Parameters) -> Result<[Writes; 2]> {
    let time = Duration::from_secs(parameters.write_seconds);
    let renewals = Arc::new(AtomicU64::new(0));
    let without_streams = measure_puts(hub, time, &renewals).await?;
    let mut streams = start_streams(hub, parameters.streams, &renewals).await?;
    let with_streams = measure_puts(hub, time, &renewals).await?;
    // A stream ends only with an error.
    if let Some(ended) = streams.try_join_next() {
        ended?.context("a waiting stream failed")?;
    }
    streams.shutdown().await;
    Ok([without_streams, with_streams])
}

async fn measure_puts(hub: &HansaTarget, time: Duration, renewals: &AtomicU64) -> Result<Writes> {
    let client = hub.clients().next().context("the hub has no node")?;
    let servers = hub.cluster().process_ids();
    put_for(client, WARM_UP).await?;
    let (cpu_before, renewals_before) = (cpu_of(&servers), renewals.load(Ordering::Relaxed));
    let puts = put_for(client, time).await?;
    Ok(Writes {
        puts,
        server_cpu_us_per_put: (cpu_of(&servers) - cpu_before) * 1e6 / puts as f64,
        renewals: renewals.load(Ordering::Relaxed) - renewals_before,
        waiting: hub.metric(0, "hansa_changes_waiting", &[]).await,
    })
}

/// Sends one put at a time, so that no two puts share the cost of a commit. Returns the number of puts.
async fn put_for(client: &Client, time: Duration) -> Result<u64> {
    let (began, mut puts) = (Instant::now(), 0);
    while began.elapsed() < time {
        let put = client.put(REGISTERS, format!("hub/{}", puts % KEYS), VALUE);
        put.level(Consistency::Eventual).await?;
        puts += 1;
    }
    Ok(puts)
}

/// Starts streams on distinct prefixes that no put matches. Their renewals are spread evenly over time.
async fn start_streams(
    hub: &HansaTarget,
    count: u32,
    renewals: &Arc<AtomicU64>,
) -> Result<JoinSet<Result<()>>> {
    let endpoint = Endpoint::new(hub.cluster().url(0))?;
    let mut streams = JoinSet::new();
    for first in (0..count).step_by(STREAMS_PER_CONNECTION as usize) {
        let client = KvClient::new(endpoint.connect().await?);
        for number in first..count.min(first + STREAMS_PER_CONNECTION) {
            let mut client = client.clone();
            let mut request = ChangesRequest {
                keyspace: REGISTERS.to_owned(),
                key_prefix: format!("shop-{number}/").into(),
                ..ChangesRequest::default()
            };
            let cursor = client.changes(request.clone()).await?.into_inner().cursor;
            request.from = Some(changes_request::From::Cursor(cursor));
            request.wait_ms = (WAIT_MS * u64::from(number + 1) / u64::from(count)) as u32;
            streams.spawn(keep_waiting(client, request, renewals.clone()));
        }
    }
    Ok(streams)
}

async fn keep_waiting(
    mut client: KvClient<Channel>,
    mut request: ChangesRequest,
    renewals: Arc<AtomicU64>,
) -> Result<()> {
    loop {
        let reply = client.changes(request.clone()).await?.into_inner();
        ensure!(reply.changes.is_empty(), "a put matched a stream's prefix");
        renewals.fetch_add(1, Ordering::Relaxed);
        request.from = Some(changes_request::From::Cursor(reply.cursor));
        request.wait_ms = WAIT_MS as u32;
    }
}

async fn measure_idle(fleet: &Fleet, seconds: u64) -> Result<Idle> {
    const EXITED: &str = "the site has exited";
    let site = fleet.first_site_process_id().context(EXITED)?;
    sleep(WARM_UP).await;
    let (began, cpu_before, mut resident_bytes) = (Instant::now(), cpu_of(&[site]), 0_u64);
    for _ in 0..seconds {
        sleep(Duration::from_secs(1)).await;
        let (memory, _files) = process::used(site).context(EXITED)?;
        resident_bytes = resident_bytes.max(memory);
    }
    Ok(Idle {
        resident_bytes,
        cpu_percent: (cpu_of(&[site]) - cpu_before) * 100.0 / began.elapsed().as_secs_f64(),
    })
}
