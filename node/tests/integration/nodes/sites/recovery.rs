//! Tests of a site whose hub creates keyspaces again and restores them.

use std::time::{Duration, SystemTime};

use hansa_node::settings::Settings;
use hansa_node::store::Engine;
use hansa_proto::v1;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::scan_row::Content;
use serde_json::json;

use super::fixture::{Shop, becomes};
use crate::nodes::membership::{self, setting, until_metric};
use crate::nodes::support::{Client, Cluster, until};

const SHARDS: u32 = 4;

/// Changes the hub's topology, and returns the warnings.
async fn apply(shop: &Shop, set: Vec<String>, purge: Vec<String>) -> Vec<String> {
    let request = v1::ApplyTopologyRequest {
        set,
        purge,
        ..v1::ApplyTopologyRequest::default()
    };
    let mut cluster = ClusterClient::new(shop.hub_channel());
    let reply = cluster.apply_topology(request).await.unwrap();
    reply.into_inner().warnings
}

async fn create(shop: &Shop, keyspace: &str, value_type: &str) {
    let set = vec![
        format!("keyspaces.{keyspace}.type={value_type}"),
        format!("keyspaces.{keyspace}.shards={SHARDS}"),
    ];
    assert!(apply(shop, set, Vec::new()).await.is_empty());
}

async fn order(client: &mut Client, key: &'static str, value: &'static str) {
    let request = v1::PutRequest {
        keyspace: "orders".to_owned(),
        key: key.into(),
        value: value.into(),
        ..v1::PutRequest::default()
    };
    client.kv.put(request).await.unwrap();
}

async fn contents(client: &mut Client, keyspace: &str) -> Vec<Content> {
    let rows = client.rows(keyspace, "").await;
    rows.into_iter().filter_map(|it| it.content).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_continues_after_a_purge_and_sends_what_a_later_restore_lacks() {
    let counters = json!({"may": ["download", "upload"], "keyspace": "counter"});
    let mut shop = Shop::with_grants(json!([counters]), |_| {}).await;
    create(&shop, "orders", "register").await;
    shop.grant(json!([counters, {"may": ["upload"], "keyspace": "orders"}]))
        .await;
    let (mut hub, mut admin) = (
        shop.hub.client(0).await,
        AdminClient::new(shop.hub_channel()),
    );
    hub.count("stock", 100).await.unwrap();
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    order(&mut site, "a", "deleted").await;
    site.count("stock", -1).await.unwrap();
    becomes(1, async || contents(&mut hub, "orders").await.len()).await;
    becomes(vec![Content::Total(99)], async || {
        contents(&mut hub, "counter").await
    })
    .await;
    shop.settled().await;

    // The backup of `orders` is empty, as that of a continuous backup is after this delete.
    hub.remove("orders", "a").await.unwrap();
    tokio::time::sleep(Duration::from_millis(5)).await;
    let to_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let mut backup = Vec::new();
    for shard in 0..SHARDS {
        let request = v1::ReadShardRequest {
            keyspace: "counter".to_owned(),
            shard,
            ..v1::ReadShardRequest::default()
        };
        let mut pages = admin.read_shard(request).await.unwrap().into_inner();
        while let Some(page) = pages.message().await.unwrap() {
            backup.push(page);
        }
    }
    order(&mut site, "b", "lost").await;
    order(&mut site, "c", "older").await;
    site.count("stock", -2).await.unwrap();
    becomes(2, async || contents(&mut hub, "orders").await.len()).await;
    becomes(vec![Content::Total(97)], async || {
        contents(&mut hub, "counter").await
    })
    .await;
    shop.settled().await;

    for (keyspace, value_type) in [("orders", "register"), ("counter", "counter")] {
        let set = vec![format!("keyspaces.{keyspace}=none")];
        let planned = apply(&shop, set, vec![keyspace.to_owned()]).await;
        let blocked = format!("site shop cannot upload to keyspace {keyspace}");
        assert!(planned[0].starts_with(&blocked), "{planned:?}");
        let status = admin.status(v1::StatusRequest::default()).await.unwrap();
        assert!(status.into_inner().hub_warnings.contains(&planned[0]));
        create(&shop, keyspace, value_type).await;
    }
    // A restart makes the site ask the hub at once.
    let mut site = shop.start_site(&[]).await;
    order(&mut site, "d", "unsent").await;
    becomes(vec![Content::Value("unsent".into())], async || {
        contents(&mut hub, "orders").await
    })
    .await;
    // The download reloads from the empty keyspace, but the hub does not accept the site's old totals.
    becomes(false, async || {
        contents(&mut site, "counter").await == [Content::Total(97)]
    })
    .await;
    site.count("stock", -4).await.unwrap();
    becomes(true, async || {
        let links = shop.status().await.keyspaces;
        links.iter().any(|it| it.error.contains("old increments"))
    })
    .await;
    shop.stop_site().await;
    assert!(contents(&mut hub, "counter").await.is_empty());

    for page in backup {
        let request = v1::MergePageRequest {
            check_only: false,
            keyspace: "counter".to_owned(),
            page: page.page,
            check: page.check,
        };
        admin.merge_page(request).await.unwrap();
    }
    let status = admin.status(v1::StatusRequest::default()).await.unwrap();
    let cluster = status.into_inner().cluster_id;
    for keyspace in ["orders", "counter"] {
        let request = v1::RecordRestoreRequest {
            keyspace: keyspace.to_owned(),
            restore: Some(v1::KeyspaceRestore {
                id: 1,
                cluster: cluster.clone(),
                keyspace: keyspace.to_owned(),
                to_ms,
                ..v1::KeyspaceRestore::default()
            }),
            finished: true,
            abandon: false,
        };
        admin.record_restore(request).await.unwrap();
    }
    order(&mut hub, "c", "newer").await;
    hub.count("stock", 10).await.unwrap();

    let mut site = shop.start_site(&[]).await;
    let orders = ["lost", "newer", "unsent"].map(|it| Content::Value(it.into()));
    becomes(orders.to_vec(), async || contents(&mut hub, "orders").await).await;
    for client in [&mut hub, &mut site] {
        becomes(vec![Content::Total(103)], async || {
            contents(client, "counter").await
        })
        .await;
    }
    becomes(true, async || {
        let links = shop.status().await.keyspaces;
        links
            .iter()
            .all(|it| it.error.is_empty() && it.warning.is_empty())
    })
    .await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_continues_after_the_purge_of_a_restored_keyspace_and_an_unrelated_restore() {
    let counters = json!({"may": ["download"], "keyspace": "counter"});
    let mut shop = Shop::with_grants(json!([counters]), |_| {}).await;
    create(&shop, "orders", "register").await;
    shop.grant(json!([counters, {"may": ["upload"], "keyspace": "orders"}]))
        .await;
    let (mut hub, mut admin) = (
        shop.hub.client(0).await,
        AdminClient::new(shop.hub_channel()),
    );
    let record = |keyspace: &str| v1::RecordRestoreRequest {
        keyspace: keyspace.to_owned(),
        restore: Some(v1::KeyspaceRestore {
            id: 1,
            cluster: "old".to_owned(),
            keyspace: keyspace.to_owned(),
            ..v1::KeyspaceRestore::default()
        }),
        finished: true,
        abandon: false,
    };
    admin.record_restore(record("orders")).await.unwrap();
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    order(&mut site, "a", "purged").await;
    becomes(1, async || contents(&mut hub, "orders").await.len()).await;
    shop.settled().await;
    shop.stop_site().await;

    let set = vec!["keyspaces.orders=none".to_owned()];
    apply(&shop, set, vec!["orders".to_owned()]).await;
    create(&shop, "orders", "register").await;
    admin.record_restore(record("counter")).await.unwrap();

    let mut site = shop.start_site(&[]).await;
    order(&mut site, "b", "uploaded").await;
    becomes(vec![Content::Value("uploaded".into())], async || {
        contents(&mut hub, "orders").await
    })
    .await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_continues_during_a_merge_and_sends_nothing_again() {
    let mut shop = Shop::with_grants(
        json!([{"may": ["download"], "keyspace": "counter"}]),
        |_| {},
    )
    .await;
    create(&shop, "orders", "register").await;
    shop.grant(json!([
        {"may": ["upload"], "keyspace": "orders", "prefix": "up/"},
        {"may": ["download"], "keyspace": "orders", "prefix": "down/"}
    ]))
    .await;
    let mut hub = shop.hub.client(0).await;
    let mut admin = AdminClient::new(shop.hub_channel());
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    for (finished, key, rows) in [(false, "up/a", 1), (true, "up/b", 2)] {
        let request = v1::RecordRestoreRequest {
            keyspace: "orders".to_owned(),
            restore: Some(v1::KeyspaceRestore {
                id: 1,
                cluster: "branch".to_owned(),
                keyspace: "orders".to_owned(),
                is_merge: true,
                ..v1::KeyspaceRestore::default()
            }),
            finished,
            abandon: false,
        };
        admin.record_restore(request).await.unwrap();
        order(&mut site, key, "uploaded").await;
        becomes(rows, async || contents(&mut hub, "orders").await.len()).await;
    }
    order(&mut hub, "down/c", "downloaded").await;
    becomes(3, async || contents(&mut site, "orders").await.len()).await;
    shop.settled().await;
    // A site that sends its uploads again to an unknown keyspace warns about it for a week.
    let links = shop.status().await.keyspaces;
    assert!(links.iter().all(|it| it.warning.is_empty()), "{links:?}");
    shop.stop().await;
}

/// A hub of three nodes, whose last node is the only voter of keyspace `orders`.
async fn shop_with_one_voter() -> Shop {
    let hub = Cluster::start_with(3, Engine::Fjall, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            let mut orders = settings.topology.keyspaces[0].clone();
            "orders".clone_into(&mut orders.name);
            orders.regions = orders.regions.split_off(2);
            settings.topology.keyspaces.push(orders);
        }
    });
    for node in 0..3 {
        until_metric(&hub, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    Shop::with_hub(hub, json!([{"may": ["upload"], "keyspace": "orders"}])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_purge_does_not_make_a_site_wait_after_a_later_purge() {
    let mut shop = shop_with_one_voter().await;
    shop.start_site(&[]).await;
    shop.settled().await;
    shop.stop_site().await;
    let purge = v1::ApplyTopologyRequest {
        purge: vec!["orders".to_owned()],
        ..setting(&["keyspaces.orders=none"])
    };
    let invalid = v1::ApplyTopologyRequest {
        accept_loss: vec!["unknown".to_owned()],
        ..purge.clone()
    };

    shop.hub.stop(2).await;
    becomes(true, async || {
        let outcome = membership::apply(&shop.hub, 0, &invalid).await;
        outcome.unwrap_err().contains("no node named")
    })
    .await;
    shop.hub.restart(2).await;
    // The first node must reach the voter before the purge, and the voter must vote.
    becomes(true, async || {
        let mut cluster = ClusterClient::new(shop.hub_channel());
        let reply = cluster.check(v1::CheckRequest::default()).await.unwrap();
        let statuses = reply
            .into_inner()
            .reports
            .into_iter()
            .filter_map(|it| it.status);
        let voting = statuses.filter(|it| it.standing() == v1::Standing::Voting);
        voting.count() == 3
    })
    .await;
    let again = setting(&[
        "keyspaces.orders.type=register",
        "keyspaces.orders.shards=1",
    ]);
    for change in [purge, again] {
        until(async || membership::apply(&shop.hub, 0, &change).await).await;
    }

    let mut site = shop.start_site(&[]).await;
    order(&mut site, "a", "uploaded").await;
    becomes(true, async || {
        let request = v1::GetRequest {
            keyspace: "orders".to_owned(),
            key: "a".into(),
            ..v1::GetRequest::default()
        };
        let mut hub = shop.hub.client(0).await;
        let reply = hub.kv.get(request).await;
        reply.is_ok_and(|it| it.into_inner().content.is_some())
    })
    .await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_waits_for_a_keyspace_that_is_purged_right_after_its_loss() {
    let mut shop = shop_with_one_voter().await;
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    order(&mut site, "a", "lost").await;
    let mut voter = shop.hub.client(2).await;
    becomes(1, async || contents(&mut voter, "orders").await.len()).await;
    shop.settled().await;
    shop.stop_site().await;
    drop(voter);

    shop.hub.stop(2).await;
    std::fs::remove_dir_all(&shop.hub.settings(2).data_dir).unwrap();
    shop.hub.restart(2).await;
    // The purge does not wait for the voter's periodic report.
    let purge = v1::ApplyTopologyRequest {
        purge: vec!["orders".to_owned()],
        ..setting(&["keyspaces.orders=none"])
    };
    for change in [
        purge,
        setting(&[
            "keyspaces.orders.type=register",
            "keyspaces.orders.shards=1",
        ]),
    ] {
        until(async || membership::apply(&shop.hub, 0, &change).await).await;
    }

    let mut site = shop.start_site(&[]).await;
    order(&mut site, "b", "unsent").await;
    let error = until(async || {
        let mut errors = shop.status().await.keyspaces.into_iter().map(|it| it.error);
        errors
            .find(|it| it.contains("has not been restored"))
            .ok_or("the site does not wait")
    })
    .await;
    let position = |words: &str| error.find(words).unwrap();
    assert!(
        position("run that command again") < position("site resume"),
        "{error}"
    );
    shop.stop().await;
}
