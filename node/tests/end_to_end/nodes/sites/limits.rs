//! Tests of a site whose backlog or disk is full, and of the requests that it must reject.

use std::fs::File;

use hansa_proto::v1;
use hansa_proto::v1::cluster_client::ClusterClient;
use serde_json::json;
use tokio::task::JoinSet;

use super::fixture::{Shop, becomes, grants, reason};
use crate::nodes::support::Client;
use crate::store_support::mounts::{Small, with_private_mounts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_exceed_the_backlog_limit_by_at_most_one_write() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    let site = shop.start_site(&[("history_bytes", "64KiB")]).await;
    shop.settled().await;
    shop.hub.stop(0).await;
    let mut writes = JoinSet::new();
    for number in 0..100 {
        let (kv, admin) = (site.kv.clone(), site.admin.clone());
        let (key, value) = (format!("shop/{number}"), "x".repeat(10_000));
        writes.spawn(async move { Client { kv, admin }.put_for(&key, &value, 0).await });
    }
    let rejected = writes.join_all().await.into_iter().filter(Result::is_err);
    let reasons: Vec<String> = rejected.map(reason).collect();
    assert_eq!(reasons, ["BACKLOG_FULL"; 93]);
    shop.stop().await;
}

#[test]
fn a_site_uploads_its_backlog_after_another_program_has_filled_its_disk() {
    let case = concat!(
        module_path!(),
        "::a_site_uploads_its_backlog_after_another_program_has_filled_its_disk"
    );
    with_private_mounts(case, || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(upload_from_a_full_disk());
    });
}

async fn upload_from_a_full_disk() {
    let disk = Small::new(450);
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    shop.data_dir = disk.path().join("data");
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    let ballast = shop.data_dir.join("ballast");
    becomes(true, async || {
        ballast.metadata().is_ok_and(|it| it.len() > 0)
    })
    .await;
    shop.hub.stop(0).await;
    becomes(true, async || shop.status().await.state == "offline").await;
    site.put_for("shop/1", "v", 0).await.unwrap();

    let space = rustix::fs::statvfs(disk.path()).unwrap();
    let filler = File::create(disk.path().join("filler")).unwrap();
    let (flags, size) = (
        rustix::fs::FallocateFlags::empty(),
        space.f_bavail * space.f_frsize - (1 << 20),
    );
    rustix::fs::fallocate(filler, flags, 0, size).unwrap();
    assert_eq!(reason(site.put_for("shop/2", "v", 0).await), "STORE_FAILED");

    shop.hub.restart(0).await;
    let mut hub = shop.hub.client(0).await;
    becomes(1, async || hub.rows("things", "shop/").await.len()).await;
    assert_eq!(reason(site.put_for("shop/2", "v", 0).await), "STORE_FAILED");
    shop.stop().await;
}

async fn change_keyspace(shop: &Shop, set: &str, purge: Option<&str>) {
    let request = v1::ApplyTopologyRequest {
        set: vec![set.to_owned()],
        purge: purge.into_iter().map(str::to_owned).collect(),
        ..v1::ApplyTopologyRequest::default()
    };
    let mut cluster = ClusterClient::new(shop.site_channel());
    cluster.apply_topology(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_keyspace_with_a_granted_name_rejects_the_writes_that_the_hub_expects() {
    let mut shop = Shop::with_grants(json!([grants()[2]]), |_| {}).await;
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    change_keyspace(&shop, "keyspaces.things.type=register", None).await;
    site.put_when_there_is_a_quorum("shop/local", "v").await;
    shop.grant(json!([grants()[1], grants()[2]])).await;
    let mut site = shop.start_site(&[]).await;
    let advises_purge = async |site: &mut Client| {
        let written = site.put_for("shop/local", "v", 0).await;
        written.is_err_and(|it| it.message().contains("drop things --purge"))
    };
    becomes(true, async || advises_purge(&mut site).await).await;

    shop.hub.stop(0).await;
    let mut site = shop.start_site(&[]).await;
    assert!(advises_purge(&mut site).await);
    site.put_for("other", "v", 0).await.unwrap();
    assert_eq!(site.rows("things", "").await.len(), 2);

    shop.hub.restart(0).await;
    change_keyspace(&shop, "keyspaces.things=none", Some("things")).await;
    becomes(true, async || site.put_for("shop/1", "v", 0).await.is_ok()).await;
    let mut hub = shop.hub.client(0).await;
    becomes(1, async || hub.rows("things", "shop/").await.len()).await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_at_a_site_can_include_only_local_keyspaces() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    let put = |keyspace: &str, key: &'static str| v1::TransactItem {
        keyspace: keyspace.to_owned(),
        key: key.into(),
        change: Some(v1::transact_item::Change::Put("v".into())),
        ..v1::TransactItem::default()
    };
    let with = |keyspace| v1::TransactRequest {
        items: vec![put("site-local", "a"), put(keyspace, "shop/1")],
        ..v1::TransactRequest::default()
    };
    assert_eq!(
        reason(site.kv.transact(with("things")).await),
        "LEVEL_NOT_SUPPORTED"
    );
    assert!(site.rows("site-local", "").await.is_empty());
    site.kv.transact(with("site-local")).await.unwrap();
    becomes(2, async || site.rows("site-local", "").await.len()).await;
    shop.stop().await;
}
