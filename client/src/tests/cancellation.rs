//! Every public future is dropped at seeded random points. Its owner must stay usable.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::{builder, until};
use crate::admin::{
    ApplyTopologyRequest, AuditRequest, ConflictsRequest, EraseRequest, LinkDirection, LinkState,
    NodeInfo, RepairStart, Rotate,
};
use crate::fake::{Cluster, Fault};
use crate::{Admin, Atomic, Bytes, Client, Consistency, ConsumerSpec, Expect, Start};

const SEEDS: std::ops::Range<u64> = 0..20;
const LONG: Duration = Duration::from_secs(10);

/// Drops futures at points that a seed selects.
struct Canceller(u64);

impl Canceller {
    /// A linear congruential generator, so that a seed means the same in every build.
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    /// Polls the future up to four times, lets other tasks run in between, and then drops it.
    async fn run<F: IntoFuture>(&mut self, future: F) -> Option<F::Output> {
        let mut future = Box::pin(future.into_future());
        for _ in 0..self.below(5) {
            let polled = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
            if let Poll::Ready(output) = polled {
                return Some(output);
            }
            match self.below(3) {
                0 => {}
                1 => yield_now().await,
                _ => sleep(Duration::from_millis(1)).await,
            }
        }
        None
    }
}

async fn one_node() -> (Cluster, Client) {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    (cluster, client)
}

/// Waits until the test's runtime has no task, and so no connection, left.
async fn until_all_tasks_end() {
    until(|| Handle::current().metrics().num_alive_tasks() == 0).await;
}

#[tokio::test]
async fn large_requests_wait_in_the_client_until_their_bytes_are_free() {
    let (cluster, client) = one_node().await;
    let value = Bytes::from(vec![0; 1_000_000]);
    (0..12).for_each(|_| cluster.nodes[0].fault(Fault::Silence));
    let mut puts = JoinSet::new();
    for _ in 0..40 {
        let (client, value) = (client.clone(), value.clone());
        puts.spawn(async move {
            let put = client.put("profiles", "large", value);
            put.deadline(6 * LONG).await.is_ok()
        });
    }
    until(|| cluster.unanswered() == 12).await;
    client.get("profiles", "k").deadline(LONG).await.unwrap();
    let seen = cluster.seen();
    assert_eq!(seen.iter().filter(|it| it.command == "put").count(), 12);

    // Both a cancellation and a reply free the bytes.
    puts.shutdown().await;
    for _ in 0..13 {
        let put = client.put("profiles", "large", value.clone());
        put.deadline(LONG).await.unwrap();
    }
}

#[tokio::test]
async fn cancelled_calls_free_their_requests_at_the_node() {
    let (cluster, client) = one_node().await;
    // The node answers nothing, so only a cancellation can free a request.
    (0..1000).for_each(|_| cluster.nodes[0].fault(Fault::Silence));
    for seed in SEEDS {
        let mut cancel = Canceller(seed);
        cancel.run(client.get("profiles", "k")).await;
        cancel.run(client.put("profiles", "k", "v")).await;
        cancel.run(client.delete("profiles", "k")).await;
        cancel
            .run(client.cas("profiles", "k", Expect::Absent, None))
            .await;
        cancel.run(client.increment("stock", "k", 1)).await;
        cancel.run(client.add("carts", "k", "e")).await;
        cancel.run(client.atomic("profiles", Atomic::of("k"))).await;
        cancel.run(client.batch_get("profiles", ["k"])).await;
        cancel.run(client.scan("profiles").pages().next()).await;
        cancel.run(client.changes("profiles").next()).await;
        cancel.run(client.cache("profiles")).await;
        cancel.run(client.consumers()).await;
        let spec = ConsumerSpec::new("profiles");
        cancel.run(client.create_consumer("c", &spec)).await;
        cancel.run(client.rewind_consumer("c", &Start::Now)).await;
        cancel.run(client.retry_consumer("c")).await;
        cancel.run(client.delete_consumer("c")).await;
    }
    assert!(!cluster.seen().is_empty());
    until(|| cluster.unanswered() == 0).await;
}

#[tokio::test]
async fn cancelled_session_calls_apply_at_most_once_and_never_block_the_session() {
    let (cluster, client) = one_node().await;
    let session = client.session();
    for seed in SEEDS {
        let (mut cancel, before) = (Canceller(seed), cluster.executed());
        let increment = || {
            session
                .increment("stock", "k", 1)
                .level(Consistency::Strong)
        };
        let finished = cancel.run(increment()).await.is_some();
        cancel.run(session.token()).await;
        cancel.run(session.export()).await;
        cancel.run(session.export_ahead(1)).await;
        // The stream is not polled again, and must not keep the session's lock.
        let mut pages = session.scan("profiles").pages();
        cancel.run(pages.next()).await;
        increment().await.unwrap();
        let applied = cluster.executed() - before;
        assert!(applied == 2 || (applied == 1 && !finished), "seed {seed}");
    }
}

#[tokio::test]
async fn cancelled_streams_lose_no_page() {
    let (cluster, client) = one_node().await;
    cluster.options().serves_changes = true;
    for element in 0..5 {
        client.add("carts", "k", element.to_string()).await.unwrap();
    }
    for seed in SEEDS {
        let mut cancel = Canceller(seed);
        let mut pages = client.members("carts", "k").page_size(1).pages();
        let mut elements: Vec<Bytes> = Vec::new();
        loop {
            match cancel.run(pages.next()).await {
                Some(Some(page)) => elements.extend(page.unwrap().elements),
                Some(None) => break,
                None => {}
            }
        }
        assert_eq!(elements, ["0", "1", "2", "3", "4"], "seed {seed}");
        let (mut changes, mut cursors) = (client.changes("profiles"), Vec::new());
        while cursors.len() < 3 {
            if let Some(page) = cancel.run(changes.next()).await {
                cursors.push(page.unwrap().unwrap().cursor.to_string());
            }
        }
        assert_eq!(cursors, ["1", "2", "3"], "seed {seed}");
    }
}

#[tokio::test]
async fn cancelled_builds_caches_and_consumers_leave_no_task() {
    let (cluster, client) = one_node().await;
    cluster.options().serves_changes = true;
    let cache = client.cache("profiles").await.unwrap();
    let mut consumer = client.consumer("profiles", "c");
    for seed in SEEDS {
        let mut cancel = Canceller(seed);
        cancel.run(builder(&cluster).discover().build()).await;
        cancel.run(client.cache("profiles")).await;
        cancel.run(cache.get("k", Duration::from_millis(1))).await;
        cancel.run(cache.value("k", Duration::from_millis(1))).await;
        cancel.run(consumer.pull(1, Duration::ZERO)).await;
        let node = cluster.nodes[0].name.clone();
        let handle = crate::Handle::new("1".to_owned(), node, tokio::time::Instant::now());
        cancel
            .run(consumer.extend(vec![handle.clone()], LONG))
            .await;
        let stop = std::future::pending::<()>();
        cancel
            .run(consumer.run(1, stop, |_| async { Ok(()) }))
            .await;
        cancel.run(consumer.ack(vec![handle], Vec::new())).await;
    }
    cache.get("k", LONG).await.unwrap();
    drop((cache, consumer, client));
    until_all_tasks_end().await;
}

#[tokio::test]
async fn cancelled_admin_calls_leave_the_connection_usable() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let url = cluster.nodes[0].url();
    for seed in SEEDS {
        let admin = Admin::connect(&url, LONG).await.unwrap();
        let mut cancel = Canceller(seed);
        cancel.run(Admin::connect(&url, LONG)).await;
        cancel.run(Admin::connect_with(&url, None, LONG)).await;
        cancel
            .run(Admin::connect_as(&url, None, Some("t"), LONG))
            .await;
        cancel.run(admin.status()).await;
        cancel.run(admin.topology()).await;
        cancel
            .run(admin.apply_topology(ApplyTopologyRequest::default()))
            .await;
        cancel.run(admin.join("r", NodeInfo::default())).await;
        cancel.run(admin.metrics()).await;
        cancel.run(admin.digest("", false)).await;
        cancel.run(admin.repair(RepairStart::Compare)).await;
        cancel.run(admin.evict_region("r")).await;
        cancel.run(admin.set_default_level("k", None, None)).await;
        cancel.run(admin.drain(true)).await;
        cancel.run(admin.hot_keys()).await;
        cancel.run(admin.confirm_time(0)).await;
        cancel
            .run(admin.set_link("r", LinkState::Cut, LinkDirection::default()))
            .await;
        cancel.run(admin.read_shard("k", 0)).await;
        cancel.run(admin.read_shard_undecided("k", 0)).await;
        cancel.run(admin.merge_page("k", Bytes::new(), 0)).await;
        cancel
            .run(admin.conflicts(ConflictsRequest::default()))
            .await;
        cancel.run(admin.access(true)).await;
        cancel.run(admin.set_access(String::new())).await;
        cancel.run(admin.residency(0)).await;
        cancel.run(admin.audit(AuditRequest::default())).await;
        cancel.run(admin.keys()).await;
        cancel.run(admin.rotate_keys(Rotate::default(), "k")).await;
        cancel.run(admin.erase(EraseRequest::default())).await;
        cancel.run(admin.read_keys("k", 0)).await;
        let mut shard = admin.read_shard("k", 0).await.unwrap();
        cancel.run(shard.next()).await;
        // The fake's shard has no last page, so it must never look complete.
        assert!(shard.next().await.is_err(), "seed {seed}");
        admin.status().await.unwrap();
    }
    until_all_tasks_end().await;
}

#[tokio::test]
async fn waiting_readers_never_starve_other_calls() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).deadline(LONG).build().await.unwrap();
    let mut readers = JoinSet::new();
    for _ in 0..1100 {
        cluster.nodes[0].fault(Fault::Silence);
        let mut changes = client.changes("profiles");
        readers.spawn(async move { changes.next().await.is_some() });
    }
    until(|| cluster.unanswered() == 1100).await;
    let put = client.put("profiles", "k", "v").into_future();
    timeout(LONG / 2, put).await.unwrap().unwrap();
    drop(readers);
    until(|| cluster.unanswered() == 0).await;
}
