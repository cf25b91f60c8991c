use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hansa_jepsen_check::nemesis::Wire;

use super::*;

/// Longer than a script takes to start on any machine.
const SOON: Duration = Duration::from_secs(30);

/// Starts a cluster in which every node is this shell script, and waits until each log contains `ready`.
async fn cluster_of(script: &str) -> (Cluster, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("node");
    fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let layout = crate::one_node_per_region(3);
    let spec = Spec {
        program: Some(program),
        ..Spec::new(layout)
    };
    let cluster = Cluster::start(spec).await.unwrap();
    let ready = |node| cluster.log_end(node).contains("ready");
    soon("no script runs", || (0..3).all(ready)).await;
    (cluster, folder)
}

/// Polls a condition, because the processes do not notify the test.
pub(crate) async fn soon(otherwise: &str, mut done: impl FnMut() -> bool) {
    let give_up = tokio::time::Instant::now() + SOON;
    while !done() {
        assert!(tokio::time::Instant::now() < give_up, "{otherwise}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns whether a node's process has exited and has not been reaped.
fn is_over(cluster: &Cluster, node: NodeIndex) -> bool {
    let id = cluster.process_id(node).unwrap();
    let status = fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    status.contains(") Z ")
}

const ENDS_WITH_3: &str = "trap 'exit 3' TERM; echo ready; while :; do sleep 0.02; done";

#[tokio::test]
async fn nonzero_exit_code_is_reported() {
    let (mut cluster, _folder) = cluster_of(ENDS_WITH_3).await;
    cluster.act(Action::Stop(0)).await.unwrap();
    let deaths = cluster.deaths();
    assert_eq!(deaths.len(), 1, "{deaths:?}");
    assert!(
        deaths[0].contains("exit status: 3 after SIGTERM instead of code 0"),
        "{deaths:?}"
    );
    // This exit code is documented for a node whose disk was damaged.
    cluster.nodes[1].harmed = true;
    let wrong = cluster.stop().await;
    assert_eq!(
        wrong.len(),
        1,
        "the harmed one may, and the stopped one is gone: {wrong:?}"
    );
    assert!(
        wrong[0].starts_with("ap-northeast-1 exited with exit status: 3"),
        "{wrong:?}"
    );
}

#[tokio::test]
async fn unexpected_exit_is_reported_even_with_code_0_or_just_before_shutdown() {
    let (mut cluster, _folder) = cluster_of("echo ready; sleep 0.3; exit 0").await;
    let mut deaths = Vec::new();
    soon("not all ends are noticed", || {
        deaths.extend(cluster.deaths());
        deaths.len() >= 3
    })
    .await;
    assert!(
        deaths[2].contains("exited unexpectedly, exit status: 0"),
        "{deaths:?}"
    );
    assert_eq!(cluster.stop().await, Vec::<String>::new(), "told once");

    let (cluster, _folder) = cluster_of("echo ready; exit 101").await;
    soon("they do not end", || {
        (0..3).all(|node| is_over(&cluster, node))
    })
    .await;
    let wrong = cluster.stop().await;
    assert_eq!(wrong.len(), 3, "{wrong:?}");
    assert!(wrong[0].contains("exit status: 101"), "{wrong:?}");
}

#[tokio::test]
async fn node_that_fails_to_start_on_a_faulty_disk_waits_for_healing() {
    let script = "trap 'exit 0' TERM; [ -e \"$(dirname \"$0\")/ill\" ] && exit 3; echo ready; \
                  while :; do sleep 0.02; done";
    let (mut cluster, folder) = cluster_of(script).await;
    cluster.act(Action::Stop(0)).await.unwrap();
    fs::write(folder.path().join("ill"), "").unwrap();
    cluster.set_disk_faulty(0, true).unwrap();
    cluster.act(Action::Start(0)).await.unwrap();
    soon("it does not end", || {
        let ended = cluster.process_id(0).is_none();
        if !ended {
            assert_eq!(cluster.deaths(), Vec::<String>::new());
        }
        ended
    })
    .await;
    fs::remove_file(folder.path().join("ill")).unwrap();
    cluster.set_disk_faulty(0, false).unwrap();
    assert!(cluster.is_running(0), "it is started again");
    let began = || cluster.log_end(0).matches("ready").count() >= 2;
    soon("it does not begin", began).await;
    // A node that was started on a healthy disk must not fail.
    fs::write(folder.path().join("ill"), "").unwrap();
    cluster.act(Action::Kill(1)).await.unwrap();
    cluster.act(Action::Start(1)).await.unwrap();
    let mut deaths = Vec::new();
    soon("its end is not noticed", || {
        deaths.extend(cluster.deaths());
        !deaths.is_empty()
    })
    .await;
    assert!(
        deaths[0].contains("exited unexpectedly, exit status: 3"),
        "{deaths:?}"
    );
    assert_eq!(cluster.stop().await, Vec::<String>::new());
}

#[tokio::test]
async fn panic_in_a_surviving_process_is_reported_once() {
    let script = "trap 'exit 0' TERM; echo \"thread 'x' panicked at a.rs:1\" >&2; echo ready; \
                  while :; do sleep 0.02; done";
    let (mut cluster, _folder) = cluster_of(script).await;
    // A node whose disk was damaged may panic.
    cluster.nodes[2].harmed = true;
    let told = cluster.deaths();
    assert_eq!(told.len(), 2, "{told:?}");
    assert!(told[0].ends_with("panicked: thread 'x' panicked at a.rs:1"));
    assert_eq!(cluster.stop().await, Vec::<String>::new());
}

#[tokio::test]
async fn node_that_obeys_its_signals_is_not_reported() {
    let good = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    let (mut cluster, _folder) = cluster_of(good).await;
    cluster.act(Action::Stop(0)).await.unwrap();
    cluster.act(Action::Kill(1)).await.unwrap();
    assert_eq!(cluster.deaths(), Vec::<String>::new());
    assert_eq!(cluster.stop().await, Vec::<String>::new());
}

#[tokio::test]
async fn redundant_action_or_action_on_a_dead_node_has_no_effect() {
    let good = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    let (mut cluster, _folder) = cluster_of(good).await;
    let cut = Action::Wire(0, 1, Wire::Blackhole);
    let twice = [
        cut,
        Action::HealWires,
        Action::Pause(0),
        Action::Resume(0),
        Action::Processor(0, 5),
        Action::Processor(0, 100),
        Action::Pause(0),
        Action::Start(0),
        Action::Kill(0),
        Action::Start(0),
        Action::Stop(1),
    ];
    for action in twice {
        let effects = [cluster.act(action).await, cluster.act(action).await];
        assert_eq!(
            effects,
            [Ok(Effect::Changed), Ok(Effect::Nothing)],
            "{action}"
        );
    }
    for action in [Action::Kill(1), Action::Pause(1), Action::Processor(1, 5)] {
        assert_eq!(cluster.act(action).await, Ok(Effect::Nothing), "{action}");
    }
    cluster.stop().await;
}
