//! Tries the features that `hansa tune --what-if` makes predictions about.

use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use hansa_client::{Client, Consistency, Error, Start, Value, Written};

use super::cluster::{Cluster, eventually};

/// Enough keys to reach every shard.
const KEYS: usize = 8;

/// The staleness bound of a bounded read, and the growth of a stream's lag that counts as a stall.
const LAG: Duration = Duration::from_secs(3);

/// The reason that a probe gives if a stream withholds a change.
const STALLED: &str = "STALLED";

/// An outage that the test has caused.
pub(super) struct Outage<'a> {
    /// A name that is unique to the outage.
    pub(super) marker: &'a str,
    pub(super) killed: &'a [&'a str],
    /// A time at which all those nodes were dead.
    pub(super) began: Instant,
}

/// One feature, as a client of one node sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) feature: &'static str,
    pub(super) keyspace: &'static str,
    pub(super) node: &'static str,
}

/// Sends a request for each key. A probe has its own sort key, so that probes do not contend.
async fn on_all_keys<T>(
    sort: &str,
    request: impl AsyncFn((String, String)) -> Result<T, Error>,
) -> Vec<Result<T, String>> {
    let replies = join_all((0..KEYS).map(|it| request((format!("k{it}"), sort.to_owned())))).await;
    replies
        .into_iter()
        .map(|it| it.map_err(|error| error.to_string()))
        .collect()
}

/// Gives every node a share of a quota. Returns the total of each key.
pub(super) async fn fund(cluster: &Cluster, sort: &str) -> i64 {
    let nodes = cluster.servers().await;
    for node in &nodes {
        let client = cluster.client(node).await;
        let add = async |key| {
            client
                .increment("stock", key, 100)
                .deadline(Duration::from_secs(60))
                .await
        };
        on_all_keys(sort, add)
            .await
            .into_iter()
            .for_each(|it| drop(it.unwrap()));
    }
    100 * nodes.len() as i64
}

/// Spends a whole quota, and returns the number of keys for which shares were unreachable.
pub(super) async fn unreachable_shares(client: &Client, sort: &str, total: i64) -> usize {
    let spent = on_all_keys(sort, async |key| {
        client
            .increment("stock", key, -total)
            .deadline(Duration::from_secs(10))
            .await
    })
    .await;
    spent
        .iter()
        .filter(|it| {
            it.as_ref()
                .is_err_and(|it| it.contains("SHARES_UNREACHABLE"))
        })
        .count()
}

impl Probe {
    /// Whether an error has a reason that the loss of nodes causes for this feature (`docs/reference/errors.md`).
    pub(super) fn is_caused_by_outage(self, error: &str, is_at_risk: bool) -> bool {
        let has = |reasons: &[&str]| reasons.iter().any(|it| error.contains(&format!("{it}: ")));
        let lacks_replicas = has(&["NOT_HERE", "QUORUM_UNREACHABLE"]);
        // A write waits for its region's log until the deadline. The SDK reports an unknown outcome if it has retried the write.
        let has_waited = has(&["DEADLINE_EXCEEDED", "UNKNOWN_OUTCOME"]);
        match self.feature {
            "eventual-reads" | "session-reads" | "streams" | "backups" => has(&["NOT_HERE"]),
            "bounded-reads" => has(&["TOO_STALE", "NOT_HERE"]),
            // A strong read is at risk if it may have to write to that log.
            "strong-reads" | "regional-reads" => lacks_replicas || (is_at_risk && has_waited),
            "eventual-writes" | "session-writes" | "strong-writes" | "regional-writes"
            | "consumers" => lacks_replicas || has_waited,
            // A transaction reports contention if it has no time left for another round.
            "transactions" => lacks_replicas || has_waited || has(&["CONTENDED"]),
            // The node waits until the deadline, so the SDK's own timer can expire first.
            "session-tokens" => has(&["SESSION_UNAVAILABLE", "DEADLINE_EXCEEDED"]),
            "stream-delivery" => has(&[STALLED]),
            "stable-streams" => has(&[STALLED, "TOO_STALE"]),
            "topology-changes" => has(&["QUORUM_UNREACHABLE"]),
            feature => panic!("{feature} has no probe"),
        }
    }

    /// Whether a success needs replies from the replicas, so that the feature stops at the moment of the kill. Other features may work
    /// until their node has noticed the outage.
    pub(super) fn stops_at_once(self) -> bool {
        matches!(
            self.feature,
            "eventual-reads"
                | "eventual-writes"
                | "session-reads"
                | "session-writes"
                | "regional-reads"
                | "regional-writes"
                | "strong-reads"
                | "streams"
                | "backups"
                | "topology-changes"
        )
    }

    /// Returns the result for each key, or a single result. Fails if the attempt proves nothing, for example because its setup failed.
    pub(super) async fn run(
        self,
        cluster: &Cluster,
        outage: &Outage<'_>,
        deadline: Duration,
    ) -> Result<Vec<Result<(), String>>, String> {
        let marker = outage.marker;
        let Probe {
            feature,
            keyspace,
            node,
        } = self;
        let client = &cluster.client_with(node, deadline).await;
        let sort = &format!("{marker}-{feature}-{node}-{}", rand::random::<u32>());
        let command = async |line: String| match cluster.hansa(node, &line).await {
            output if output.status.success() => vec![Ok(())],
            output => vec![Err(format!("{output:?}"))],
        };
        let delivers = async |writer: &str| {
            let value = format!("{marker}-{feature}-{writer}");
            write_in_region(cluster, writer, keyspace, &value).await?;
            Ok::<_, String>(vec![self.await_change(client, outage, &value).await])
        };
        let first = cluster.servers().await[0];
        Ok(match (feature, feature.split_once('-')) {
            ("bounded-reads", _) => {
                let age = outage.began.elapsed();
                let read = async |key| {
                    let read = client.get(keyspace, key).level(Consistency::Bounded(LAG));
                    read.await.map(|it| it.receipt.staleness.unwrap_or(LAG))
                };
                let lags = on_all_keys(sort, read).await;
                // A node can meet a bound with its state from before the outage.
                if lags.iter().flatten().any(|lag| *lag >= age) {
                    return Err(format!("the outage is only {age:?} old: {lags:?}"));
                }
                lags.into_iter().map(|it| it.map(drop)).collect()
            }
            (_, Some((level, "reads"))) => {
                on_all_keys(sort, async |key| {
                    client
                        .get(keyspace, key)
                        .level(level.parse().unwrap())
                        .await
                        .map(drop)
                })
                .await
            }
            (_, Some((level, "writes"))) => {
                on_all_keys(sort, async |key| {
                    client
                        .put(keyspace, key, "v")
                        .level(level.parse().unwrap())
                        .await
                        .map(drop)
                })
                .await
            }
            ("transactions", _) => {
                let begin = || {
                    if keyspace == "regional" {
                        client.transact().regional()
                    } else {
                        client.transact()
                    }
                };
                on_all_keys(sort, async |key| {
                    begin().add(keyspace, key, 1).await.map(drop)
                })
                .await
            }
            ("session-tokens", _) => {
                let token = write_in_region(cluster, first, "single", sort).await?;
                let read = async |key| {
                    client
                        .session_from_text(&token)?
                        .get(keyspace, key)
                        .await
                        .map(drop)
                };
                on_all_keys(sort, read).await
            }
            ("streams", _) => command(format!(
                "changes {keyspace} --from 1h --no-follow --level eventual --timeout {deadline:?}"
            ))
            .await,
            ("stream-delivery", _) => delivers(first).await?,
            ("stable-streams", _) => delivers(node).await?,
            ("backups", _) => command(format!("backup create {sort} {keyspace}")).await,
            ("consumers", _) => {
                command(format!(
                    "consumer create {sort} {keyspace} --timeout {deadline:?}"
                ))
                .await
            }
            ("topology-changes", _) => {
                command(format!(
                    "keyspace create {marker} --type set --shards 1 --no-wait"
                ))
                .await
            }
            _ => panic!("{feature} has no probe"),
        })
    }

    /// Reads the stream until it delivers a value that has just been written, fails, or reports a stall.
    async fn await_change(
        self,
        client: &Client,
        outage: &Outage<'_>,
        value: &str,
    ) -> Result<(), String> {
        // The lag counts from the kill even while the stream delivers, so it shows a stall only once it has grown since the write.
        let stalled_at = outage.began.elapsed() + LAG;
        let is_stable = self.feature == "stable-streams";
        eventually(async || {
            let start = Start::Time(SystemTime::now() - Duration::from_secs(3600));
            let mut stream = client.changes(self.keyspace).from(start);
            if is_stable {
                stream = stream.stable();
            }
            let last = loop {
                let page = match stream.next().await.unwrap() {
                    Ok(page) => page,
                    Err(error) => return Ok(Err(error.to_string())),
                };
                let wanted = Some(Value::Bytes(value.to_owned().into()));
                if page.changes.iter().any(|it| it.value == wanted) {
                    return Ok(Ok(()));
                }
                if !page.more {
                    break page;
                }
            };
            let (waits_for, lag) = (last.waits_for, last.receipt.staleness);
            let is_stalled = match is_stable {
                true => waits_for
                    .iter()
                    .any(|it| outage.killed.contains(&it.as_str())),
                false => lag.is_none_or(|it| it >= stalled_at),
            };
            let state = format!("{value} is missing; lag {lag:?}, waiting for {waits_for:?}");
            match is_stalled {
                true => Ok(Err(format!("{STALLED}: {state}"))),
                false => Err(state),
            }
        })
        .await
    }
}

/// Writes a value to all keys through a node. Returns the session token of a write that the node's own region has stored.
pub(super) async fn write_in_region(
    cluster: &Cluster,
    node: &str,
    keyspace: &str,
    value: &str,
) -> Result<String, String> {
    let client = cluster.client(node).await;
    let is_local = |it: &Written| it.receipt.durable_regions == [&node[..1]];
    let write = async |key: (String, String)| {
        // Find out first where the write goes, so that no other region stores the value.
        let session = client.session();
        if !is_local(
            &client
                .put(keyspace, (key.0.clone(), "route".to_owned()), "v")
                .await?,
        ) {
            return Ok(None);
        }
        session.put(keyspace, key, value.to_owned()).await?;
        Ok(Some(session.token_text().await))
    };
    on_all_keys("marker", write)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .next()
        .ok_or(format!("{node} stored no write"))
}
