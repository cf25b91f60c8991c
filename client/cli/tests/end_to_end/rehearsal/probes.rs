//! Tries the features that `hansa tune --what-if` makes predictions about.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_client::{Client, Consistency, Error, Written};

use super::cluster::Cluster;

/// Enough keys to reach every shard.
const KEYS: usize = 8;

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
    /// Returns the result for each key, or a single result. `marker` is unique to the outage.
    pub(super) async fn run(
        self,
        cluster: &Cluster,
        marker: &str,
        deadline: Duration,
    ) -> Vec<Result<(), String>> {
        let Probe {
            feature,
            keyspace,
            node,
        } = self;
        let client = &cluster.client_with(node, deadline).await;
        let sort = &format!("{marker}-{feature}-{node}-{}", rand::random::<u32>());
        let command = async |line: String| match cluster.hansa(node, &line).await {
            output if output.status.success() => {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            }
            output => Err(format!("{output:?}")),
        };
        let stream = async |level: &str| {
            command(format!(
                "changes {keyspace} --from 1h --no-follow --level {level} --timeout {deadline:?}"
            ))
            .await
        };
        let delivers = async |level: &str, writer: &str| {
            let marker = format!("{marker}-{feature}-{writer}");
            write_in_region(cluster, writer, keyspace, &marker).await?;
            // A missing change proves a stall only after it has had time to arrive.
            tokio::time::sleep(Duration::from_secs(3)).await;
            stream(level)
                .await?
                .contains(&marker)
                .then_some(())
                .ok_or(format!("{marker} is missing"))
        };
        let first = cluster.servers().await[0];
        let single = match (feature, feature.split_once('-')) {
            (_, Some((level, "reads"))) => {
                let level = match level {
                    "bounded" => Consistency::Bounded(Duration::from_secs(3)),
                    _ => level.parse().unwrap(),
                };
                return on_all_keys(sort, async |key| {
                    client.get(keyspace, key).level(level).await.map(drop)
                })
                .await;
            }
            (_, Some((level, "writes"))) => {
                return on_all_keys(sort, async |key| {
                    client
                        .put(keyspace, key, "v")
                        .level(level.parse().unwrap())
                        .await
                        .map(drop)
                })
                .await;
            }
            ("transactions", _) => {
                let begin = || {
                    if keyspace == "regional" {
                        client.transact().regional()
                    } else {
                        client.transact()
                    }
                };
                return on_all_keys(sort, async |key| {
                    begin().add(keyspace, key, 1).await.map(drop)
                })
                .await;
            }
            ("session-tokens", _) => match write_in_region(cluster, first, "single", sort).await {
                Ok(token) => {
                    let read = async |key| {
                        client
                            .session_from_text(&token)?
                            .get(keyspace, key)
                            .await
                            .map(drop)
                    };
                    return on_all_keys(sort, read).await;
                }
                Err(error) => Err(error),
            },
            ("streams", _) => stream("eventual").await.map(drop),
            ("stream-delivery", _) => delivers("eventual", first).await,
            ("stable-streams", _) => delivers("stable", node).await,
            ("backups", _) => command(format!("backup create {sort} {keyspace}"))
                .await
                .map(drop),
            ("consumers", _) => command(format!(
                "consumer create {sort} {keyspace} --timeout {deadline:?}"
            ))
            .await
            .map(drop),
            ("topology-changes", _) => command(format!(
                "keyspace create {marker} --type set --shards 1 --no-wait"
            ))
            .await
            .map(drop),
            _ => panic!("{feature} has no probe"),
        };
        vec![single]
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
