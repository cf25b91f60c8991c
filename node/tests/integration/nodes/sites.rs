//! Tests of an edge site and its hub. The harness's `sites` run covers several regions, faults and security.

mod calls;
mod fixture;
mod recovery;

use std::time::{Duration, Instant, SystemTime};

use hansa_proto::v1;
use hansa_proto::v1::Level;
use hansa_proto::v1::sites_client::SitesClient;
use hansa_proto::v1::update_request::Change;
use serde_json::json;

use self::fixture::{Shop, becomes, grants, reason};
use super::indexes;

const DOWNLOADS: [(&str, &str); 4] = [
    ("things", "down/"),
    ("counter", ""),
    ("set", ""),
    ("map", ""),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_copies_every_type_and_writes_only_what_it_uploads() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    let mut hub = shop.hub.client(0).await;
    let field = |of| Some(v1::Field { of: Some(of) });
    hub.put_for("down/kept", "1", 0).await.unwrap();
    hub.put_for("down/gone", "2", 0).await.unwrap();
    hub.put_for("secret", "3", 0).await.unwrap();
    hub.count("stock", 10).await.unwrap();
    hub.change("set", "s", None, Change::Add("old".into()))
        .await
        .unwrap();
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;

    hub.put_for("down/expiring", "4", 600_000).await.unwrap();
    hub.remove("things", "down/gone").await.unwrap();
    hub.change("set", "s", None, Change::Add("new".into()))
        .await
        .unwrap();
    hub.change("set", "s", None, Change::Remove("old".into()))
        .await
        .unwrap();
    hub.change(
        "map",
        "m",
        field(v1::field::Of::Counter("f".into())),
        Change::Increment(5),
    )
    .await
    .unwrap();
    hub.change(
        "map",
        "m",
        field(v1::field::Of::Flag("f".into())),
        Change::Turn(true),
    )
    .await
    .unwrap();
    site.count("stock", -3).await.unwrap();
    site.put_all("shop/1", &[("a", 1), ("b", 2)]).await.unwrap();
    becomes(Some(v1::scan_row::Content::Total(7)), async || {
        hub.rows("counter", "").await.remove(0).content
    })
    .await;
    for (keyspace, prefix) in DOWNLOADS.into_iter().chain([("things", "shop/")]) {
        shop.settled().await;
        let difference = async || {
            let copy = site.rows(keyspace, prefix).await;
            let original = hub.rows(keyspace, prefix).await;
            (copy != original).then_some((copy, original))
        };
        becomes(None, difference).await;
    }
    assert_eq!(site.rows("things", "").await.len(), 4);
    let atomic = hub.history("shop/").await;
    assert_eq!(atomic.len(), 2);

    assert_eq!(
        reason(site.put_for("down/kept", "x", 0).await),
        "ACCESS_DENIED"
    );
    assert_eq!(
        reason(site.put_for("shop-2/1", "x", 0).await),
        "ACCESS_DENIED"
    );
    assert_eq!(
        reason(site.remove("counter", "stock").await),
        "ACCESS_DENIED"
    );
    let touch = v1::TouchRequest {
        keyspace: "things".to_owned(),
        key: "shop/1".into(),
        sort: "a".into(),
        ttl_ms: 600_000,
        ..v1::TouchRequest::default()
    };
    let rejected = site.kv.touch(touch).await.unwrap_err();
    assert!(
        rejected.message().contains("touched only there"),
        "{rejected}"
    );
    assert_eq!(
        reason(site.get("down/kept", Level::Strong, &[]).await),
        "LEVEL_NOT_SUPPORTED"
    );
    // A read that names no level therefore does not default to strong.
    let unnamed = site.get("down/kept", Level::Unspecified, &[]).await;
    assert!(unnamed.unwrap().is_some());
    // A site's own index covers downloaded and uploaded rows.
    let created = indexes::manage(&site, indexes::create("key")).await;
    assert!(created.unwrap().changed);
    becomes(Some(4), async || {
        indexes::query(&site, Level::Eventual).await.ok()
    })
    .await;
    assert_eq!(
        reason(indexes::query(&site, Level::Strong).await),
        "LEVEL_NOT_SUPPORTED"
    );
    let bounded = |max_staleness_ms| v1::GetRequest {
        keyspace: "things".to_owned(),
        key: "down/kept".into(),
        options: Some(v1::RequestOptions {
            level: Level::Bounded.into(),
            max_staleness_ms,
            ..v1::RequestOptions::default()
        }),
        ..v1::GetRequest::default()
    };
    // Each bound requires a download that begins after the previous success, however long a download takes on this machine. An idle
    // download lasts 20 s, so the site reaches the count only if the reads make it refresh its copy.
    let (mut succeeded_at, mut refreshes) = (Instant::now(), 0);
    let count_refreshes = async || {
        let bound = 1 + succeeded_at.elapsed().as_millis() as u32;
        if site.kv.get(bounded(bound)).await.is_ok() {
            (succeeded_at, refreshes) = (Instant::now(), refreshes + 1);
        }
        refreshes
    };
    becomes(3, count_refreshes).await;
    shop.hub.stop(0).await;
    let too_stale = async || {
        site.kv
            .get(bounded(1000))
            .await
            .is_err_and(|it| it.message().contains("behind its hub"))
    };
    becomes(true, too_stale).await;
    let header = site
        .kv
        .get(bounded(60_000))
        .await
        .unwrap()
        .into_inner()
        .header;
    assert!(header.unwrap().receipt.unwrap().staleness_ms > Some(1000));
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_backlog_rejects_writes_and_keeps_all_others_beyond_the_history() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    let small = [("history", "1s"), ("history_bytes", "64KiB")];
    let mut site = shop.start_site(&small).await;
    shop.settled().await;
    shop.hub.stop(0).await;
    site.put_for("shop/expired", "v", 1000).await.unwrap();
    site.put_for("shop/read", "v", 0).await.unwrap();
    let mut accepted = 2;
    let full = loop {
        match site
            .put_for(&format!("shop/{accepted}"), &"x".repeat(1000), 0)
            .await
        {
            Ok(()) => accepted += 1,
            rejected => break rejected,
        }
        assert!(accepted < 1000, "the backlog has no limit");
    };
    assert_eq!(reason(full), "BACKLOG_FULL");
    // A strong read logs the version again, which must not upload it again.
    site.get("shop/read", Level::Strong, &[]).await.unwrap();
    // Wait until the history has discarded a later write, in a keyspace that is not uploaded.
    let local = v1::PutRequest {
        keyspace: "site-local".to_owned(),
        key: "k".into(),
        ..v1::PutRequest::default()
    };
    site.kv.put(local).await.unwrap();
    let from = Some(v1::changes_request::From::TimeMs(1));
    let since_start = v1::ChangesRequest {
        keyspace: "site-local".to_owned(),
        from,
        ..v1::ChangesRequest::default()
    };
    becomes(true, async || {
        site.kv.changes(since_start.clone()).await.is_err()
    })
    .await;

    let mut site = shop.start_site(&small).await;
    becomes(true, async || shop.status().await.unsent_bytes >= 64 << 10).await;
    assert_eq!(
        reason(site.put_for("shop/more", "v", 0).await),
        "BACKLOG_FULL"
    );
    shop.hub.restart(0).await;
    shop.settled().await;
    let mut hub = shop.hub.client(0).await;
    assert_eq!(
        (
            hub.rows("things", "shop/").await.len(),
            hub.history("shop/").await.len()
        ),
        (accepted, accepted)
    );
    site.put_for("shop/more", "v", 0).await.unwrap();
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_and_a_withdrawn_grant_remove_exactly_the_rows_that_the_site_must_not_have() {
    let mut shop = Shop::with_grants(grants(), |it| it.history = Duration::from_secs(1)).await;
    let mut hub = shop.hub.client(0).await;
    for key in ["down/a/kept", "down/a/gone", "down/b"] {
        hub.put_for(key, "v", 0).await.unwrap();
        hub.count(key, 10).await.unwrap();
    }
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    site.count("down/a/gone", -3).await.unwrap();
    site.put_for("shop/order", "v", 0).await.unwrap();
    becomes(1, async || hub.rows("things", "shop/").await.len()).await;
    shop.settled().await;
    shop.stop_site().await;

    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    hub.remove("things", "shop/order").await.unwrap();
    for keyspace in ["things", "counter"] {
        hub.remove(keyspace, "down/a/gone").await.unwrap();
        let from = Some(v1::changes_request::From::TimeMs(now_ms));
        let since = v1::ChangesRequest {
            keyspace: keyspace.to_owned(),
            from,
            ..v1::ChangesRequest::default()
        };
        becomes(true, async || hub.kv.changes(since.clone()).await.is_err()).await;
    }
    let mut site = shop.start_site(&[]).await;
    for (keyspace, prefix) in DOWNLOADS {
        becomes(hub.rows(keyspace, prefix).await, async || {
            site.rows(keyspace, prefix).await
        })
        .await;
    }
    assert_eq!(
        (
            hub.rows("things", "shop/").await.len(),
            site.rows("things", "shop/").await.len()
        ),
        (0, 1)
    );

    shop.grant(json!([{"may": ["download"], "keyspace": "things", "prefix": "down/a/"}]))
        .await;
    let mut site = shop.start_site(&[]).await;
    let has_new_grant = async || {
        let links = shop.status().await.keyspaces;
        let mut links = links.iter();
        links.any(|it| it.downloads == ["down/a/"] && !it.loading)
    };
    becomes(true, has_new_grant).await;
    becomes(hub.rows("things", "down/a/").await, async || {
        site.rows("things", "down/").await
    })
    .await;
    assert_eq!(
        reason(site.put_for("shop/order", "v", 0).await),
        "ACCESS_DENIED"
    );
    shop.grant(json!([])).await;
    let mut site = shop.start_site(&[]).await;
    becomes(0, async || site.rows("things", "down/").await.len()).await;
    assert!(site.rows("counter", "down/b").await.is_empty());
    assert_eq!(site.rows("things", "shop/").await.len(), 1);
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_a_withdrawn_prefix_wait_for_their_grant_and_block_no_others() {
    let upload = |prefix| json!({"may": ["upload"], "keyspace": "things", "prefix": prefix});
    let mut shop =
        Shop::with_grants(json!([upload("a/"), upload("b/"), upload("c/")]), |_| {}).await;
    let mut site = shop.start_site(&[]).await;
    shop.settled().await;
    shop.hub.stop(0).await;
    site.put_for("c/1", "v", 0).await.unwrap();
    for (key, value) in [("a/1", "v"), ("b/1", "old"), ("a/2", "v"), ("b/1", "new")] {
        site.put_for(key, value, 0).await.unwrap();
    }
    shop.stop_site().await;
    shop.hub.restart(0).await;
    let mut hub = shop.hub.client(0).await;
    hub.put_when_there_is_a_quorum("first", "").await;
    shop.grant(json!([upload("a/")])).await;

    let mut site = shop.start_site(&[]).await;
    site.put_for("a/3", "v", 0).await.unwrap();
    becomes(3, async || hub.rows("things", "a/").await.len()).await;
    let status = shop.status().await;
    assert!(status.keyspaces[0].error.contains("grant was withdrawn"));
    assert!(status.unsent_bytes > 0);
    assert!(hub.rows("things", "b/").await.is_empty());

    shop.grant(json!([upload("a/"), upload("b/")])).await;
    shop.start_site(&[]).await;
    let sent = async || hub.get("b/1", Level::Strong, &[]).await.unwrap();
    becomes(Some("new".to_owned()), sent).await;
    // The rows of `b/` did not wait for the other prefix in their page, or later writes could have overtaken them.
    assert!(hub.rows("things", "c/").await.is_empty());

    shop.grant(json!([upload("c/")])).await;
    shop.start_site(&[]).await;
    becomes(1, async || hub.rows("things", "c/").await.len()).await;
    shop.settled().await;
    assert_eq!(shop.status().await.keyspaces[0].error, "");
    assert_eq!(hub.history("a/").await.len(), 3);
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_site_serves_its_copy_offline_and_remembers_its_age() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    shop.hub.client(0).await.count("stock", 10).await.unwrap();
    shop.start_site(&[]).await;
    shop.settled().await;
    shop.hub.stop(0).await;
    becomes(true, async || shop.status().await.lag_ms > 2000).await;
    let mut site = shop.start_site(&[]).await;
    site.count("stock", -1).await.unwrap();
    let absent = site.get("down/absent", Level::Eventual, &[]).await;
    assert_eq!(absent.unwrap(), None);
    assert!(shop.status().await.lag_ms > 1500);
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_site_gives_no_answer_that_its_first_load_would_change() {
    let mut shop = Shop::with_grants(grants(), |_| {}).await;
    let mut hub = shop.hub.client(0).await;
    for row in 0..200 {
        let (key, value) = (format!("down/{row}"), "x".repeat(10_000));
        hub.put_for(&key, &value, 0).await.unwrap();
    }
    let mut site = shop.start_site(&[]).await;
    let mut unanswered: Vec<_> = (0..200).step_by(20).collect();
    let read_next = async || {
        let key = format!("down/{}", unanswered[0]);
        if let Ok(value) = site.get(&key, Level::Eventual, &[]).await {
            assert!(value.is_some(), "{key} is reported as missing");
            unanswered.remove(0);
        }
        unanswered.len()
    };
    becomes(0, read_next).await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_grant_can_follow_downloads_that_have_left_the_history() {
    let mut shop = Shop::with_grants(json!([grants()[0]]), |_| {}).await;
    let (mut hub, short) = (shop.hub.client(0).await, [("history", "1s")]);
    hub.put_for("down/1", "v", 0).await.unwrap();
    let mut site = shop.start_site(&short).await;
    shop.settled().await;
    let from = Some(v1::changes_request::From::TimeMs(1));
    let since_start = v1::ChangesRequest {
        keyspace: "things".to_owned(),
        from,
        ..v1::ChangesRequest::default()
    };
    becomes(true, async || {
        site.kv.changes(since_start.clone()).await.is_err()
    })
    .await;
    shop.grant(grants()).await;
    let mut site = shop.start_site(&short).await;
    becomes(true, async || site.put_for("shop/1", "v", 0).await.is_ok()).await;
    becomes(1, async || hub.rows("things", "shop/").await.len()).await;
    shop.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hub_applies_a_page_once_and_nothing_of_an_invalid_page() {
    let shop = Shop::with_grants(grants(), |_| {}).await;
    let (mut hub, token) = (shop.hub.client(0).await, format!("Bearer {}", shop.token));
    let mut sites =
        SitesClient::with_interceptor(shop.hub_channel(), |mut request: tonic::Request<()>| {
            request
                .metadata_mut()
                .insert("authorization", token.parse().unwrap());
            Ok(request)
        });
    let hlc = sites
        .describe(v1::DescribeSiteRequest {})
        .await
        .unwrap()
        .into_inner()
        .server_hlc;
    let row = |key: &str| v1::SiteRow {
        key: key.to_owned().into(),
        content: Some(v1::site_row::Content::Value("v".into())),
        ..v1::SiteRow::default()
    };
    let upload = |hlc, second: v1::SiteRow| v1::UploadRequest {
        site_id: 7,
        name: "shop".to_owned(),
        page: Some(v1::UploadPage {
            id: 1,
            keyspace: "things".to_owned(),
            instance: 1,
            hlc,
            rows: vec![row("shop/1"), second],
            is_resent: false,
        }),
        positions: vec![v1::UploadPosition {
            keyspace: "things".to_owned(),
            pages: vec![1],
        }],
        ..v1::UploadRequest::default()
    };
    let counter = Some(v1::site_row::Content::Counter(v1::SiteCounter::default()));
    for (request, expected) in [
        (upload(hlc, row("shop-2/1")), "ACCESS_DENIED"),
        (upload(hlc, row("down/1")), "ACCESS_DENIED"),
        (
            upload(hlc + (60_000 << 16), row("shop/2")),
            "CLOCK_OUT_OF_BOUNDS",
        ),
        (upload(u64::MAX, row("shop/2")), "CLOCK_OUT_OF_BOUNDS"),
        (
            upload(
                hlc,
                v1::SiteRow {
                    content: counter,
                    ..row("shop/2")
                },
            ),
            "INVALID",
        ),
        (
            upload(
                hlc,
                v1::SiteRow {
                    joins_previous: true,
                    ..row("other/2")
                },
            ),
            "INVALID",
        ),
        (
            v1::UploadRequest {
                name: "shop-2".to_owned(),
                ..upload(hlc, row("shop/2"))
            },
            "ACCESS_DENIED",
        ),
    ] {
        assert_eq!(reason(sites.upload(request).await), expected);
        assert_eq!(hub.rows("things", "").await.len(), 1);
    }
    let foreign = v1::DownloadRequest {
        name: "shop".to_owned(),
        keyspace: "things".to_owned(),
        prefix: "down".into(),
        ..v1::DownloadRequest::default()
    };
    assert_eq!(reason(sites.download(foreign).await), "ACCESS_DENIED");

    // An upload follows the hub's strong writes, like any eventual write.
    hub.put("shop/2", "strong", Level::Strong).await.unwrap();
    let hlc = sites
        .describe(v1::DescribeSiteRequest {})
        .await
        .unwrap()
        .into_inner()
        .server_hlc;
    sites.upload(upload(hlc, row("shop/2"))).await.unwrap();
    hub.remove("things", "shop/1").await.unwrap();
    sites.upload(upload(hlc, row("shop/2"))).await.unwrap();
    assert_eq!(hub.get("shop/1", Level::Strong, &[]).await.unwrap(), None);
    assert_eq!(
        hub.get("shop/2", Level::Strong, &[])
            .await
            .unwrap()
            .as_deref(),
        Some("v")
    );
    assert_eq!(hub.history("shop/").await.len(), 4);
    shop.stop().await;
}
