//! Tests of a node's data after a restart.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::support::{serve, until};
use hansa_node::store::{self, Engine, Options};
use hansa_proto::v1::{Level, StatusRequest};

use crate::nodes::extras::{LEVELS, serve_briefly};
use crate::nodes::support::{Cluster, PATIENCE, settings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_restart_and_the_node_votes_again() {
    let mut cluster = Cluster::start(1, Engine::Fjall);
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("first", "value").await;
    for level in LEVELS {
        client
            .put(level.as_str_name(), "value", level)
            .await
            .unwrap();
    }
    for _ in 0..3 {
        cluster.stop(0).await;
        cluster.restart(0).await;
        let mut client = cluster.client(0).await;
        client.put_when_there_is_a_quorum("again", "value").await;
        for written in LEVELS {
            for read in LEVELS {
                let found = client.get(written.as_str_name(), read, &[]).await.unwrap();
                assert_eq!(found.as_deref(), Some("value"), "{written:?} {read:?}");
            }
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_continues_without_a_stopped_node_and_the_node_catches_up() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let mut first = cluster.client(0).await;
    first.put_when_there_is_a_quorum("before", "one").await;
    cluster.stop(2).await;
    first
        .put_when_there_is_a_quorum("strong while away", "two")
        .await;
    first
        .put("eventual while away", "three", Level::Eventual)
        .await
        .unwrap();

    cluster.restart(2).await;
    let mut back = cluster.client(2).await;
    back.wait_for_value("eventual while away", "three").await;
    back.put_when_there_is_a_quorum("after", "four").await;
    let found = back.get("strong while away", Level::Strong, &[]).await;
    assert_eq!(found.unwrap().as_deref(), Some("two"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_aborted_during_writes_keeps_acknowledged_writes_and_votes_again() {
    let mut cluster = Cluster::start(1, Engine::Fjall);
    for round in 0..4 {
        let mut client = cluster.client(0).await;
        client.put_when_there_is_a_quorum("voting", "yes").await;
        let (acknowledged, mut acknowledgements) = tokio::sync::mpsc::unbounded_channel();
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..6 {
            let mut client = cluster.client(0).await;
            let acknowledged = acknowledged.clone();
            writers.spawn(async move {
                let level = LEVELS[writer % LEVELS.len()];
                for n in 0.. {
                    let key = format!("{round} {writer} {n}");
                    if client.put(&key, &key, level).await.is_err() {
                        return;
                    }
                    acknowledged.send(key).unwrap();
                }
            });
        }
        drop(acknowledged);
        let mut keys = Vec::new();
        while keys.len() < 100 {
            keys.push(acknowledgements.recv().await.unwrap());
        }
        cluster.abort(0).await;
        writers.join_all().await;
        while let Some(key) = acknowledgements.recv().await {
            keys.push(key);
        }
        cluster.restart(0).await;
        let mut client = cluster.client(0).await;
        client.put_when_there_is_a_quorum("voting", "again").await;
        for key in keys {
            for level in LEVELS {
                let found = client.get(&key, level, &[]).await.unwrap();
                assert_eq!(found.as_ref(), Some(&key), "{level:?}");
            }
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_truncated_store_is_rejected_and_a_rebuild_recovers_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings(3, 0, dir.path(), Engine::Fjall);
    serve_briefly(settings.clone()).await;
    let file = dir.path().join("sequence");
    fs::remove_file(&file).unwrap();
    store::sequence::SequenceFile::create(&file, 1_000_000).unwrap();

    let refused = serve(settings.clone(), std::future::pending()).await;
    let text = refused.unwrap_err().to_string();
    assert!(text.contains("hansa serve --rebuild"), "{text}");
    settings.rebuild = true;
    serve_briefly(settings.clone()).await;
    let kept = fs::read_dir(dir.path()).unwrap();
    let names = kept.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let aside = names.filter(|name| name.starts_with("quarantine-"));
    assert_eq!(aside.count(), 1, "the old store is kept");
}

/// Flips a bit in the first value of every large table under `dir`.
fn damage_tables(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            damage_tables(&path);
        } else if fs::metadata(&path).unwrap().len() > 1 << 20 {
            let file = fs::File::options()
                .read(true)
                .write(true)
                .open(&path)
                .unwrap();
            let mut byte = [0];
            file.read_exact_at(&mut byte, 100_000).unwrap();
            file.write_all_at(&[byte[0] ^ 1], 100_000).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_reports_damage_in_a_large_store_and_the_next_startup_rejects_the_store() {
    let mut cluster = Cluster::start(1, Engine::Fjall);
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("first", "value").await;
    // Write 18 MB that cannot be compressed. Startup verifies all records of a small store, so the store must be large for the background
    // scrub to be the first to find the damage.
    let mut bytes = vec![0_u8; 600_000];
    rand::fill(&mut bytes[..]);
    let value: String = bytes.iter().map(|it| char::from(it & 0x7f)).collect();
    for number in 0..30 {
        let key = format!("large {number}");
        client.put(&key, &value, Level::Eventual).await.unwrap();
    }
    cluster.stop(0).await;
    let path = cluster.store_path(0);
    let store = store::open(Engine::Fjall, &path, Options::default()).unwrap();
    store.maintain().unwrap();
    drop(store);
    damage_tables(&path.join("current/db/keyspaces"));

    cluster.restart(0).await;
    let client = cluster.client(0).await;
    until(async || {
        let status = client.admin.clone().status(StatusRequest {}).await.unwrap();
        let damage = status.into_inner().damage;
        damage.contains("--rebuild").then_some(()).ok_or(damage)
    })
    .await;
    cluster.stop(0).await;

    let refused = serve(
        settings(1, 0, path.parent().unwrap(), Engine::Fjall),
        std::future::pending(),
    );
    let refused = tokio::time::timeout(PATIENCE, refused).await.unwrap();
    let text = refused.unwrap_err().to_string();
    assert!(text.contains("hansa serve --rebuild"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_fetches_rows_from_its_peers_and_does_not_vote() {
    let mut cluster = Cluster::start(3, Engine::Memory);
    let mut first = cluster.client(0).await;
    first.put_when_there_is_a_quorum("key", "value").await;
    cluster.stop(2).await;
    // The memory engine keeps nothing, so the node returns with its identity but without data.
    cluster.restart(2).await;
    let mut lost = cluster.client(2).await;
    lost.wait_for_value("key", "value").await;
    let refused = lost.put("key", "other", Level::Strong).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused:?}");
    first
        .put_when_there_is_a_quorum("key", "still a majority")
        .await;
    cluster.stop_all().await;
}
