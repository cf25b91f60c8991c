//! Tests of recovery from damaged table files. A node *heals* by automatically replacing the damaged data with data from its peers. If it
//! is the only replica, an operator *salvages* it instead, which saves the rows that are still readable.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hansa_node::salvage::Source;
use hansa_node::server::Listeners;
use hansa_node::store::Engine;
use hansa_proto::v1::{Level, Standing, StatusReply, StatusRequest};

use super::files::{damage_value, files, text};
use super::support::{Client, Cluster, PATIENCE, Running};

const ROWS: usize = 60;

fn value(row: usize) -> String {
    text(&row.to_string(), 5000)
}

async fn until(client: &mut Client, is_reached: impl Fn(&StatusReply) -> bool) -> StatusReply {
    let began = Instant::now();
    loop {
        match client
            .admin
            .status(StatusRequest {})
            .await
            .map(tonic::Response::into_inner)
        {
            Ok(status) if is_reached(&status) => return status,
            other => assert!(began.elapsed() < PATIENCE, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn filled(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes, Engine::Fjall);
    let mut client = cluster.client(0).await;
    for row in 0..ROWS {
        client
            .put_when_there_is_a_quorum(&format!("row-{row}"), &value(row))
            .await;
    }
    // A node checks for a requested compaction once a second, so wait for all nodes at the same time.
    join_all((0..nodes).map(|node| compact_all_rows(&cluster, node))).await;
    cluster
}

/// Waits until a node has all rows, and then moves them into its tables.
async fn compact_all_rows(cluster: &Cluster, node: usize) {
    let mut client = cluster.client(node).await;
    for row in 0..ROWS {
        client
            .wait_for_value(&format!("row-{row}"), &value(row))
            .await;
    }
    client.compact().await;
}

/// Stops a node, and damages the blocks of one row in the tables of these `trees`. Tree 2 holds the rows, and tree 4 holds the logs.
async fn damage(cluster: &mut Cluster, node: usize, trees: &[u8], row: usize) {
    cluster.stop(node).await;
    for tree in trees {
        let tables = cluster
            .store_path(node)
            .join(format!("current/db/keyspaces/{tree}"));
        assert!(damage_value(&tables, &value(row)) > 0);
    }
}

fn has_healed(status: &StatusReply) -> bool {
    status.standing() == Standing::Voting && !status.healed.is_empty() && status.damage.is_empty()
}

async fn assert_has_all_rows(client: &mut Client) {
    for row in 0..ROWS {
        assert_eq!(
            client
                .get(&format!("row-{row}"), Level::Eventual, &[])
                .await
                .unwrap(),
            Some(value(row))
        );
    }
}

fn report(cluster: &Cluster, node: usize) -> (PathBuf, String) {
    let dir = &cluster.settings(node).data_dir;
    let report = dir.join(
        files(dir)
            .into_iter()
            .find(|it| it.ends_with("report"))
            .unwrap(),
    );
    (
        report.parent().unwrap().to_owned(),
        std::fs::read_to_string(&report).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_when_its_peers_are_up_and_keeps_the_writes_that_only_it_had() {
    let mut cluster = filled(3).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let mut client = cluster.client(0).await;
    for row in 0..20 {
        client
            .put(&format!("unshipped-{row}"), "1", Level::Eventual)
            .await
            .unwrap();
    }
    damage(&mut cluster, 0, &[2, 4], 7).await;
    cluster.restart(0).await;
    let mut client = cluster.client(0).await;
    let waiting = until(&mut client, |it| {
        it.damage.contains("waiting for node-1 and node-2")
    })
    .await;
    assert_ne!(waiting.standing(), Standing::Lost);
    cluster.restart(1).await;
    cluster.restart(2).await;
    until(&mut client, has_healed).await;
    assert_has_all_rows(&mut client).await;
    let mut other = cluster.client(2).await;
    for row in 0..20 {
        other.wait_for_value(&format!("unshipped-{row}"), "1").await;
    }
    let (kept, report) = report(&cluster, 0);
    assert!(
        report.contains("of the shards of keyspace things"),
        "{report}"
    );
    until(&mut client, |_| !kept.join("store").exists()).await;
    std::fs::remove_dir_all(kept).unwrap();
    until(&mut client, |it| it.healed.is_empty()).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_damaged_at_the_same_time_heal_one_after_another() {
    let mut cluster = filled(3).await;
    damage(&mut cluster, 0, &[2], 7).await;
    damage(&mut cluster, 1, &[2], 7).await;
    cluster.restart(0).await;
    cluster.restart(1).await;
    for node in 0..2 {
        let mut client = cluster.client(node).await;
        until(&mut client, has_healed).await;
        client.wait_for_value("row-7", &value(7)).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_discards_a_shard_that_it_could_not_recover() {
    // Two cases: all three nodes have damage in the same row (tree 2), or two nodes have damaged logs (tree 4).
    for (nodes, tree) in [(3, 2), (2, 4)] {
        let mut cluster = filled(3).await;
        for node in 0..nodes {
            damage(&mut cluster, node, &[tree], 7).await;
        }
        for node in 0..nodes {
            cluster.restart(node).await;
        }
        for node in 0..nodes {
            let status = until(&mut cluster.client(node).await, |it| {
                it.damage.contains("damaged too")
            })
            .await;
            assert_eq!(status.healed, "");
        }
        cluster
            .client(0)
            .await
            .put_when_there_is_a_quorum("after", "1")
            .await;
        cluster.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreplicated_writes_survive_the_healing_of_their_log() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    cluster
        .client(1)
        .await
        .put_when_there_is_a_quorum("first", "1")
        .await;
    let mut client = cluster.client(0).await;
    until(&mut client, |it| it.standing() == Standing::Voting).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    for row in 0..ROWS {
        client
            .put(&format!("row-{row}"), &value(row), Level::Eventual)
            .await
            .unwrap();
    }
    client.compact().await;
    damage(&mut cluster, 0, &[4], 7).await;
    for node in 0..3 {
        cluster.restart(node).await;
    }
    until(&mut cluster.client(0).await, has_healed).await;
    let mut other = cluster.client(2).await;
    for row in 0..ROWS {
        other
            .wait_for_value(&format!("row-{row}"), &value(row))
            .await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_is_salvaged_and_rebuilt_without_losing_its_intact_rows() {
    let mut cluster = filled(1).await;
    damage(&mut cluster, 0, &[2, 4], 7).await;
    let mut settings = cluster.settings(0).clone();
    let refused = super::support::serve(settings.clone(), std::future::pending()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("only voting replica") && refused.contains("hansa salvage"),
        "{refused}"
    );

    let (source, mut saved) = (
        Source::open(&settings.clone(), None).unwrap(),
        BTreeSet::new(),
    );
    let found = source.read(&mut |page| {
        saved.extend(
            hansa_backup::page::rows(&page.page)
                .unwrap()
                .1
                .into_iter()
                .map(|it| it.0.partition),
        );
        Ok(())
    });
    let found = found.unwrap();
    drop(source);
    assert_eq!(
        (found.rows as usize, &found.problems[..]),
        (saved.len(), &[][..])
    );
    assert!((0..ROWS).all(|row| row == 7 || saved.contains(format!("row-{row}").as_bytes())));
    let covers = |it: &&hansa_node::salvage::LostKeys| {
        it.from.as_ref().is_none_or(|it| it.0 < "row-7")
            && it.to.as_ref().is_none_or(|it| it.0 > "row-7")
    };
    let range = found.lost.iter().find(covers).unwrap();

    settings.rebuild = true;
    let node = Running::start(settings.clone(), Listeners::open(&settings).unwrap());
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("after", "1").await;
    for row in (0..ROWS).filter(|it| *it != 7) {
        assert_eq!(
            client
                .get(&format!("row-{row}"), Level::Strong, &[])
                .await
                .unwrap(),
            Some(value(row))
        );
    }
    assert!(report(&cluster, 0).1.contains(&range.to_string()));
    node.stop().await.unwrap();
}
