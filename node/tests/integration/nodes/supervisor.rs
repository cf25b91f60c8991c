//! Tests of the notifications to the service manager (`sd_notify`).

use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hansa_node::store::Engine;
use hansa_proto::v1::EvictRegionRequest;

use crate::nodes::support::{Cluster, PATIENCE};

const SOCKET: &str = "NOTIFY_SOCKET";

/// A service manager kills a process that keeps running after it has reported that it is stopping, so a node that restarts within its
/// process must not report stopping. A node restarts in that way when it learns that an operator evicted its region while it was down. The
/// nodes run in a child process that executes this same test, because `NOTIFY_SOCKET` applies to all nodes in a process.
#[test]
fn an_evicted_node_that_restarts_in_process_does_not_report_stopping() {
    if std::env::var_os(SOCKET).is_some() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(evict_one_of_three());
    }
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("notify");
    let socket = UnixDatagram::bind(&place).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut nodes = Command::new(std::env::current_exe().unwrap())
        .args([
            "nodes::supervisor::an_evicted_node_that_restarts_in_process_does_not_report_stopping",
            "--exact",
        ])
        .env(SOCKET, &place)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut go_on = nodes.stdin.take().unwrap();
    let mut heard = Vec::new();
    // Nodes serve requests shortly before they report readiness, so the child waits until the reports have arrived.
    for so_far in [3, 6] {
        while heard.len() < so_far
            && let Some(word) = hear(&socket)
        {
            heard.push(word);
        }
        // Let the child continue. Ignore errors: a child that has closed its input has failed, and its output gives the reason.
        let _ = writeln!(go_on);
    }
    let nodes = nodes.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&nodes.stdout);
    assert!(nodes.status.success(), "{said}");
    socket.set_nonblocking(true).unwrap();
    heard.extend(std::iter::from_fn(|| hear(&socket)));
    let (ready, stopping) = ("READY=1", "STOPPING=1");
    // Three nodes start. One stops, starts, and then restarts with an empty store. Finally, all nodes stop.
    let expected = [
        ready, ready, ready, stopping, ready, ready, stopping, stopping, stopping,
    ];
    assert_eq!(heard, expected);
}

/// Receives the next notification. Returns `None` if none arrives.
fn hear(socket: &UnixDatagram) -> Option<String> {
    let mut words = [0; 256];
    let length = socket.recv(&mut words).ok()?;
    let word = String::from_utf8_lossy(&words[..length]);
    Some(word.trim().to_owned())
}

/// Waits until the parent process has received the readiness notifications of all nodes.
async fn heard_ready() {
    let line = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    line.await.unwrap().unwrap();
}

async fn evict_one_of_three() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let mut first = cluster.client(0).await;
    first.put_when_there_is_a_quorum("key", "value").await;
    cluster.client(2).await.wait_for_value("key", "value").await;
    heard_ready().await;
    cluster.stop(2).await;
    let begun = Instant::now();
    let region = "region-2".to_owned();
    // The eviction is rejected until the region has been silent for some seconds.
    while let Err(status) = first
        .admin
        .evict_region(EvictRegionRequest {
            region: region.clone(),
        })
        .await
    {
        assert!(begun.elapsed() < PATIENCE, "not evicted: {status:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.restart(2).await;
    // The evicted node restarts itself with an empty store. Wait until it has moved its old store to a directory `outdated-*`.
    let store = cluster.store_path(2);
    let is_outdated = || {
        let mut names = std::fs::read_dir(store.parent().unwrap()).unwrap();
        names.any(|entry| {
            entry
                .unwrap()
                .file_name()
                .to_string_lossy()
                .starts_with("outdated-")
        })
    };
    while !is_outdated() {
        assert!(begun.elapsed() < 2 * PATIENCE, "it did not begin anew");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let mut back = cluster.client(2).await;
    back.wait_for_value("key", "value").await;
    heard_ready().await;
    cluster.stop_all().await;
}
