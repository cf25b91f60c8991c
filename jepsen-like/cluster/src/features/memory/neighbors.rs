//! Checks that one instance of an application cannot take the memory of another instance, which has the same user.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::{join_all, select_all, try_join_all};
use hansa_client::{Certs, Client, Consistency};
use serde_json::json;
use tokio::sync::oneshot;

use super::connection::{Connection, Outcome, Request};
use super::examples::{Node, User, text};
use super::wave::{self, Gauge};
use super::{connect_small, process_id};
use crate::features::cli::retry;
use crate::features::clients;
use crate::features::runner::{Op, Stage};

const FROZEN: &str = "neighbor:frozen";
const UNARY: &str = "neighbor:unary";
const ISOLATED: &str = "neighbor:isolated";

/// The last case leaves the region isolated.
pub(super) const CASES: [&str; 3] = [FROZEN, UNARY, ISOLATED];

const KEYSPACE: &str = "written";
const LARGE_KEY: &str = "large";
const LARGE_BYTES: usize = 1_000_000;

/// The deadline of the requests that hold memory.
const HOLDING_DEADLINE: Duration = Duration::from_secs(60);

/// The deadline of the other instance. It ends long before the memory is released, so that retries cannot hide a shortage.
const SERVED_DEADLINE: Duration = Duration::from_secs(20);

/// Runs the cases in a cluster of three regions, and prints a line for each.
pub(super) async fn test(stage: &mut Stage, cases: &[&str]) -> Result<()> {
    stage.grant_access().await.context("Setup")?;
    let node = Node::connect(stage).await.context("Setup")?;
    let token = stage.cli()?.token("heavy").await?.secret;
    let other = clients::connect(stage.cluster(), &token, 0, [0]).await?;
    retry(async || put(&other, LARGE_KEY, LARGE_BYTES).await).await?;
    let small = connect_small(stage).await?;
    let mut gauge = Gauge::new(process_id(stage)?)?;
    for &case in cases {
        if case == ISOLATED {
            stage.begin(&Op::Cut(0)).await?;
        }
        let load = async {
            match case {
                FROZEN => frozen(stage, &token, &other).await,
                UNARY => unary(&node, &other).await,
                _ => isolated(stage, &token, &other).await,
            }
        };
        let (peak, result) = wave::measure(load, &small, &mut gauge).await;
        result.with_context(|| format!("to repeat the failed case, add --calls {case}"))?;
        println!("ok  {case:<36} peak {:>4} MiB", peak >> 20);
    }
    Ok(())
}

async fn put(client: &Client, key: &'static str, bytes: usize) -> Result<()> {
    let put = client.put(KEYSPACE, key, text(bytes));
    put.level(Consistency::Eventual)
        .deadline(SERVED_DEADLINE)
        .await?;
    Ok(())
}

/// Writes and reads values that are too large for the memory that the node reserves for small requests.
async fn expect_service(client: &Client) -> Result<()> {
    const VIOLATION: &str = "VIOLATED other_instance_is_served";
    for _ in 0..20 {
        put(client, "medium", 50_000).await.context(VIOLATION)?;
        for key in ["medium", LARGE_KEY] {
            let get = client.get(KEYSPACE, key).level(Consistency::Eventual);
            let got = get.deadline(SERVED_DEADLINE).await.context(VIOLATION)?;
            ensure!(got.bytes().is_some(), "the get did not find `{key}`");
        }
    }
    Ok(())
}

/// Starts more large gets than the node has memory for, and returns when the first has its reply.
async fn start_gets(
    certs: PathBuf,
    token: String,
    region: String,
    url: String,
) -> Result<impl Sized> {
    let client = Client::builder()
        .certs(Certs::new(certs))
        .token(token.as_str())
        .region(region.clone())
        .endpoint(region, url)
        .build()
        .await?;
    let gets = (0..64).map(|_| {
        let get = client.get(KEYSPACE, LARGE_KEY).level(Consistency::Eventual);
        get.deadline(HOLDING_DEADLINE).into_future()
    });
    let (first, _, open) = select_all(gets).await;
    first?;
    Ok((client, open))
}

/// One instance stops reading its socket while its replies are in flight.
async fn frozen(stage: &Stage, token: &str, other: &Client) -> Result<()> {
    let cluster = stage.cluster();
    let (certs, token) = (cluster.certs_folder(), token.to_owned());
    let (region, url) = (cluster.spec().region_name(0), cluster.url(0));
    let (report_frozen, has_frozen) = oneshot::channel();
    let (thaw, thawed) = mpsc::channel::<()>();
    // The instance has a runtime of its own, which runs only inside `block_on`.
    let instance = tokio::task::spawn_blocking(move || -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let _context = runtime.enter();
        let _open = runtime.block_on(start_gets(certs, token, region, url))?;
        let _ = report_frozen.send(());
        let _ = thawed.recv();
        Ok(())
    });
    let served = match has_frozen.await {
        Ok(()) => expect_service(other).await,
        // The instance returns its error.
        Err(_) => Ok(()),
    };
    drop(thaw);
    instance.await?.and(served)
}

/// Repeats a put for as long as other puts succeed, which `written` counts. The node promises neither a rate nor an order among the
/// requests that it has rejected.
async fn put_in_crowd(put: &Request, written: &AtomicUsize) -> Result<()> {
    let mut connection = Connection::default();
    loop {
        let before = written.load(Ordering::Relaxed);
        match connection.persist(put).await {
            Outcome::Success(_) => {
                written.fetch_add(1, Ordering::Relaxed);
                return Ok(());
            }
            Outcome::Retryable(_) | Outcome::Broken(_)
                if written.load(Ordering::Relaxed) > before => {}
            other => bail!(
                "a put failed after {} others had succeeded: {}",
                written.load(Ordering::Relaxed),
                other.describe()
            ),
        }
    }
}

/// Many large strong puts arrive at once as unary calls. They exceed the budget, so they may need retries.
async fn unary(node: &Node, other: &Client) -> Result<()> {
    let puts = (0..150).map(|key| {
        let options = json!({"level": "LEVEL_STRONG", "deadline_ms": HOLDING_DEADLINE.as_millis() as u32});
        let put = json!({"keyspace": KEYSPACE, "key": format!("unary-{key}"), "value": text(LARGE_BYTES), "options": options});
        node.grpc_request(User::Heavy, "Kv.Put", put)
    });
    // Encoding blocks this task, so it must end before the deadlines of the other instance start.
    let requests = puts.collect::<Result<Vec<Request>>>()?;
    let written = AtomicUsize::new(0);
    let puts = try_join_all(requests.iter().map(|it| put_in_crowd(it, &written)));
    let keep_serving = async {
        loop {
            if let Err(error) = expect_service(other).await {
                return error;
            }
        }
    };
    tokio::select! {
        ended = puts => ended.map(drop),
        error = keep_serving => Err(error),
    }
}

/// More puts than the node has memory for wait for another region. Their own connection must be served too.
async fn isolated(stage: &Stage, token: &str, other: &Client) -> Result<()> {
    let waiting = clients::connect(stage.cluster(), token, 0, [0]).await?;
    put(&waiting, "connected", 1).await?;
    let puts = (0..200).map(|key| {
        let put = waiting.put(KEYSPACE, format!("waiting-{key}"), text(100_000));
        let put = put.level(Consistency::Eventual).ack_regions(1);
        put.deadline(HOLDING_DEADLINE).into_future()
    });
    let served = async {
        expect_service(&waiting).await?;
        expect_service(other).await
    };
    // The puts are polled first, so they precede the other requests on their connection.
    tokio::select! {
        biased;
        _ = join_all(puts) => bail!("the puts with `ack_regions` ended before the other requests"),
        served = served => served,
    }
}
