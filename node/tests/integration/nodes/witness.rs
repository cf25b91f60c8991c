//! Tests of the health checks of a witness, which votes but serves no clients.

use hansa_node::settings::Settings;
use hansa_node::store::Engine;

use super::certs::status_of;
use super::support::{Cluster, until};

const READY: &str = "GET /healthz?level=strong&witness=true";

async fn until_status(cluster: &Cluster, node: usize, request: &str, expected: &str) {
    let address = cluster.settings(node).metrics_listen.unwrap();
    until(async || {
        let status = status_of(address, request).await;
        (status == expected).then_some(()).ok_or(status)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_is_ready_while_it_has_a_quorum_but_never_for_a_load_balancer() {
    let mut cluster = Cluster::start_with(3, Engine::Memory, |all: &mut [Settings]| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            settings.witnesses.insert("region-2".to_owned());
        }
    });
    until_status(&cluster, 0, READY, "200").await;
    until_status(&cluster, 2, READY, "200").await;
    let witness = cluster.settings(2).metrics_listen.unwrap();
    assert_eq!(status_of(witness, "GET /healthz?level=strong").await, "503");
    cluster.stop(0).await;
    cluster.stop(1).await;
    until_status(&cluster, 2, READY, "503").await;
    cluster.stop_all().await;
}
