use std::future::pending;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::FutureExt as _;
use hansa_consistency::transaction::Observed;
use hansa_node::endpoint::{Endpoint, LocalNode};
use hansa_node::server::{self, Listeners};
use hansa_node::settings::{Settings, TopologySpec};
use hansa_node::store::Engine;
use hansa_proto::v1::Level;
use tokio::time::{sleep, timeout};

use super::{EXPIRY_AGE_MAX_S, INTERVAL_MAX, Maintenance, expired_between};
use crate::catalog::rows::{Kind, address};
use crate::error::Result;
use crate::limits::REQUEST_WITHIN;
use crate::lock::lock;
use crate::native::{Native, at};

const TOPOLOGY: &str = r#"
cluster_id = "alone"
epoch = 1
[[regions]]
name = "here"
nodes = [{ name = "only", peer_address = "127.0.0.1:1", client_address = "127.0.0.1:2" }]
[[keyspaces]]
name = "dynamodb-catalog"
type = "register"
shards = 1
"#;

const JOB: &str = "slow";
const POLL_EVERY: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(120);

/// The node that has called [`start`].
static STARTED: Mutex<Option<LocalNode>> = Mutex::new(None);

fn start(node: LocalNode) -> Arc<dyn Endpoint> {
    *lock(&STARTED) = Some(node.clone());
    crate::start(node)
}

/// Waits until the node has started and accepts strong writes.
async fn writable_node() -> LocalNode {
    let row = address(Kind::Job, "probe");
    loop {
        let started = lock(&STARTED).clone();
        if let Some(node) = started {
            let written = Native::new(&node).set(&row, None, Duration::ZERO).await;
            if written.is_ok() {
                *lock(&STARTED) = None;
                return node;
            }
        }
        sleep(POLL_EVERY).await;
    }
}

async fn reservation(node: &LocalNode) -> Result<Observed> {
    let (native, row) = (Native::new(node), address(Kind::Job, JOB));
    let (version, _) = native.get(&row, at(Level::Strong)).await?;
    Ok(version)
}

/// Outlasts the time limit of a request, which uses the real clock, and then waits for a renewal of its reservation.
async fn slow_job(node: &LocalNode) -> Result<Duration> {
    sleep(REQUEST_WITHIN).await;
    let before = reservation(node).await?.expires_at.ms();
    while reservation(node).await?.expires_at.ms() <= before {
        sleep(POLL_EVERY).await;
    }
    Ok(INTERVAL_MAX)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_that_outlasts_a_request_renews_its_reservation_and_delays_its_next_run() {
    let dir = tempfile::tempdir().unwrap();
    let topology = TopologySpec::from_text(Path::new("topology.toml"), TOPOLOGY)
        .unwrap()
        .topology;
    let mut settings = Settings::new("only", dir.path().to_owned(), topology).unwrap();
    settings.listen = "127.0.0.1:0".parse().unwrap();
    settings.peer_listen = settings.listen;
    settings.dynamodb_listen = Some(settings.listen);
    settings.metrics_listen = None;
    settings.engine = Engine::Memory;
    let mut listeners = Listeners::open(&settings).unwrap();
    listeners.open_dynamodb(&settings, start).unwrap();
    let served = tokio::spawn(server::run(settings, listeners, pending::<()>()));

    let node = timeout(PATIENCE, writable_node()).await.unwrap();
    let run = Maintenance::run_reserved(&node, JOB, slow_job(&node).boxed());
    assert_eq!(timeout(PATIENCE, run).await, Ok(Ok(true)));
    let next_run_ms = reservation(&node).await.unwrap().expires_at.ms();
    let pause = Duration::from_millis(next_run_ms.saturating_sub(node.now_ms()));
    assert!(pause > INTERVAL_MAX / 2, "{pause:?}");

    served.abort();
    assert!(served.await.is_err(), "the node has stopped early");
}

#[test]
fn sweep_deletes_only_items_that_are_expired_at_both_times() {
    let (now, day) = (1_800_000_000, 86_400);
    let between = |passed: u64, latest: u64| expired_between(passed * 1000, latest * 1000);
    let oldest = now - EXPIRY_AGE_MAX_S;
    assert_eq!(between(now, now), Some([oldest, now]));
    assert_eq!(between(now, now + day), Some([oldest + day, now]));
    // Clocks that fall back to 1970 must not delete the items whose expiry time is 0.
    assert_eq!(between(day, now), None);
}
