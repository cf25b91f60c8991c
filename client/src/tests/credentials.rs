//! A running client takes new credentials.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::builder;
use crate::fake::Cluster;
use crate::{Applied, ErrorKind};

fn cluster_with_token(token: &str) -> Cluster {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    cluster.options().token = Some(token.to_owned());
    cluster
}

#[tokio::test]
async fn token_file_is_read_again_when_its_token_is_revoked() {
    let cluster = cluster_with_token("old");
    let path = std::env::temp_dir().join(format!("hansa-token-{}", rand::random::<u64>()));
    let build = || builder(&cluster).token_file(&path).build();
    let error = build().await.unwrap_err();
    assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, "token"));

    std::fs::write(&path, "old\n").unwrap();
    let client = build().await.unwrap();
    client.increment("stock", "k", 1).await.unwrap();
    std::fs::write(&path, "new\n").unwrap();
    cluster.options().token = Some("new".to_owned());
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..10 {
        calls.spawn(client.increment("stock", "k", 1).into_future());
    }
    let outcomes = calls.join_all().await;
    std::fs::remove_file(&path).unwrap();
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert_eq!(cluster.executed(), 11);
}

#[tokio::test]
async fn token_callback_is_not_run_for_every_rejected_call() {
    let cluster = cluster_with_token("right");
    let runs = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&runs);
    let callback = move || {
        counted.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok::<_, String>("wrong".to_owned()))
    };
    let client = builder(&cluster).token_with(callback).build();
    let client = client.await.unwrap();
    let before = runs.load(Ordering::Relaxed);
    for _ in 0..50 {
        let error = client.put("profiles", "k", "v").await.unwrap_err();
        assert_eq!(
            (error.reason(), error.applied()),
            ("UNAUTHENTICATED", Applied::No)
        );
    }
    let reconnections = runs.load(Ordering::Relaxed) - before;
    assert!((1..10).contains(&reconnections), "{reconnections}");
}

#[tokio::test]
async fn token_that_is_fixed_is_not_retried() {
    let cluster = cluster_with_token("right");
    let client = builder(&cluster).token("wrong").build().await.unwrap();
    let error = client.get("profiles", "k").await.unwrap_err();
    assert_eq!((error.reason(), error.attempts()), ("UNAUTHENTICATED", 1));
}

#[tokio::test]
async fn token_file_is_read_before_each_admin_call() {
    let cluster = cluster_with_token("old");
    let path = std::env::temp_dir().join(format!("hansa-token-{}", rand::random::<u64>()));
    std::fs::write(&path, "old\n").unwrap();
    let (builder, url) = (builder(&cluster).token_file(&path), cluster.nodes[0].url());
    let admin = builder.connect_admin(&url).await.unwrap();
    admin.status().await.unwrap();
    cluster.options().token = Some("new".to_owned());
    admin.status().await.unwrap_err();
    std::fs::write(&path, "new\n").unwrap();
    admin.status().await.unwrap();

    std::fs::remove_file(&path).unwrap();
    let error = admin.drain(false).await.unwrap_err();
    assert_eq!(error.applied(), Applied::No);
    assert!(error.message().contains("token file"), "{error}");
}
