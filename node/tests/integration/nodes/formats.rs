//! Tests of the *stored format*, the version of the on-disk records and the peer protocol, on which the nodes of a cluster agree.

use hansa_node::format::{CURRENT, OLDEST};
use hansa_node::store::Engine;
use hansa_proto::v1::{Level, StatusRequest};

use super::membership::{give_up, until_metric};
use super::support::{Cluster, until};

/// Starts three nodes, of which the last has this `format_max`.
fn start(format_max: Option<u8>) -> Cluster {
    Cluster::start_with(3, Engine::Fjall, |all| {
        all[2].format_max = format_max;
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
        }
    })
}

async fn format_of(cluster: &Cluster, node: usize) -> u8 {
    let mut admin = cluster.client(node).await.admin;
    let status = admin.status(StatusRequest {}).await.unwrap().into_inner();
    status.stored_format.try_into().unwrap()
}

async fn until_newest(cluster: &Cluster, node: usize) {
    until_metric(cluster, node, "hansa_format_written", "", CURRENT.into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_its_format_at_its_first_write_and_keeps_it_without_its_peers() {
    let mut cluster = start(None);
    for node in 0..3 {
        let client = async || cluster.client(node).await;
        until(async || client().await.put("key", "value", Level::Eventual).await).await;
        assert_eq!(format_of(&cluster, node).await, CURRENT);
    }
    cluster.stop_all().await;
    cluster.settings[0].format_max = Some(OLDEST);
    cluster.restart(0).await;
    assert_eq!(format_of(&cluster, 0).await, CURRENT);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_disk_keeps_the_format_of_its_cluster_until_the_last_node_is_upgraded() {
    let mut cluster = start(Some(OLDEST));
    let mut client = cluster.client(1).await;
    client.put_when_there_is_a_quorum("key", "value").await;
    cluster.stop(0).await;
    std::fs::remove_dir_all(&cluster.settings(0).data_dir).unwrap();
    cluster.restart(0).await;
    cluster.client(0).await.wait_for_value("key", "value").await;
    for node in 0..3 {
        assert_eq!(format_of(&cluster, node).await, OLDEST);
    }

    cluster.stop(2).await;
    cluster.settings[2].format_max = None;
    cluster.restart(2).await;
    for node in 0..3 {
        until_newest(&cluster, node).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_removed_while_down_does_not_block_the_switch() {
    let mut cluster = start(Some(OLDEST));
    for node in 0..3 {
        until_metric(&cluster, node, "hansa_notes_total", "\"configured\"", 1).await;
    }
    cluster.stop(2).await;
    give_up(&cluster, "node-2").await;
    until_newest(&cluster, 0).await;
    cluster.stop_all().await;
}
