//! The SDK's cache, compared with reads from real nodes.

use std::time::{Duration, Instant};

use hansa_client::{Cache, Client, Found};
use tokio::time::timeout;

use crate::nodes::{Cluster, PATIENCE, Shape};

const SHAPE: Shape = Shape {
    id: "cache",
    regions: 1,
    shards: 2,
    keyspaces: &[
        ("locks", "register", "strong_wins"),
        ("views", "counter", "strong_wins"),
        ("carts", "multi", "strong_wins"),
    ],
};

/// Waits until the cache answers from memory exactly as the node does, and returns that answer.
async fn agreed(client: &Client, cache: &Cache, keyspace: &str, key: &'static str) -> Found {
    let begun = Instant::now();
    loop {
        let cached = cache.get(key, PATIENCE).await.unwrap();
        let found = client.get(keyspace, key).await.unwrap().found;
        if cached.from_memory && cached.found == found {
            assert_eq!(cache.value(key, PATIENCE).await.unwrap(), found.value);
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "{cached:?}, not {found:?}");
    }
}

#[test]
fn a_cache_agrees_with_a_node_on_every_type() {
    let cluster = Cluster::start(SHAPE);
    let client = cluster.client(0);
    cluster.runtime.block_on(async {
        for keyspace in ["locks", "views", "carts"] {
            let write = |key: &'static str, value: &'static str| match keyspace {
                "views" => client.increment(keyspace, key, 1),
                _ => client.put(keyspace, key, value),
            };
            let delete = async |key: &'static str| {
                let mut delete = client.delete(keyspace, key);
                if keyspace == "carts" {
                    delete = delete.context(client.get(keyspace, key).await.unwrap().found.etag);
                }
                delete.await.unwrap();
            };
            write("deleted before", "a").await.unwrap();
            delete("deleted before").await;
            write("k", "a").await.unwrap();
            let cache = client.cache(keyspace).await.unwrap();
            for key in ["deleted before", "never written", "k"] {
                agreed(&client, &cache, keyspace, key).await;
            }
            write("k", "b").await.unwrap();
            assert!(agreed(&client, &cache, keyspace, "k").await.value.is_some());
            delete("k").await;
            agreed(&client, &cache, keyspace, "k").await;
        }
    });
}

#[test]
fn a_cache_follows_transactions() {
    let cluster = Cluster::start(SHAPE);
    let client = cluster.client(0);
    cluster.runtime.block_on(async {
        client.put("locks", "old", "a").await.unwrap();
        let cache = client.cache("locks").await.unwrap();
        assert_eq!(agreed(&client, &cache, "locks", "new").await.value, None);
        let rename = client
            .transact()
            .delete("locks", "old")
            .put("locks", "new", "a");
        rename.await.unwrap();
        assert_eq!(agreed(&client, &cache, "locks", "old").await.value, None);
        assert!(
            agreed(&client, &cache, "locks", "new")
                .await
                .value
                .is_some()
        );
    });
}

#[test]
fn a_cache_never_returns_a_value_that_a_node_has_shown_as_expired() {
    let cluster = Cluster::start(SHAPE);
    let client = cluster.client(0);
    cluster.runtime.block_on(async {
        let put = client.put("locks", "k", "v").ttl(Duration::from_secs(1));
        put.await.unwrap();
        let cache = client.cache("locks").await.unwrap();
        let begun = Instant::now();
        while client
            .get("locks", "k")
            .await
            .unwrap()
            .found
            .value
            .is_some()
        {
            assert!(begun.elapsed() < PATIENCE);
        }
        assert_eq!(cache.value("k", PATIENCE).await.unwrap(), None);
        assert_eq!(agreed(&client, &cache, "locks", "k").await.value, None);
    });
}

#[test]
fn dropping_the_futures_of_a_cache_leaves_it_and_its_client_usable() {
    let cluster = Cluster::start(SHAPE);
    let client = cluster.client(0);
    cluster.runtime.block_on(async {
        let cache = client.cache("locks").await.unwrap();
        for round in 0..100_u64 {
            // A timeout of zero drops the future after its first poll.
            let patience = Duration::from_micros(round % 10 * 300);
            let key = format!("absent {round}");
            let _ = timeout(patience, client.cache("locks")).await;
            let _ = timeout(patience, cache.get(key.clone(), PATIENCE)).await;
            let _ = timeout(patience, cache.value(key, Duration::ZERO)).await;
        }
        client.put("locks", "absent 1", "v").await.unwrap();
        let another = client.cache("locks").await.unwrap();
        for cache in [&cache, &another] {
            assert!(
                agreed(&client, cache, "locks", "absent 1")
                    .await
                    .value
                    .is_some()
            );
        }
    });
}
