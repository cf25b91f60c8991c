//! Tests the default consistency levels that operators set for keyspaces, and *drained* nodes, which an operator has told to stop serving
//! clients.

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request;
use hansa_proto::v1::admin_client::AdminClient;

use super::*;
use crate::defaults::Chosen;

async fn admin(node: &Running) -> AdminClient<Channel> {
    AdminClient::new(channel(node.clients).await)
}

fn choice(keyspace: &str, level: &str, if_version: Option<u64>) -> v1::SetDefaultLevelRequest {
    v1::SetDefaultLevelRequest {
        keyspace: keyspace.to_owned(),
        level: level.to_owned(),
        if_version,
    }
}

fn reason(status: &Status) -> String {
    status.get_details_error_info().unwrap().reason
}

/// Sends a read that specifies no level, and returns the level at which the node served it.
async fn reached(node: &Running, keyspace: &str) -> Level {
    let reply = node.kv().await.get(get(keyspace, b"key")).await.unwrap();
    reply.into_inner().header.unwrap().level()
}

#[tokio::test]
async fn default_level_takes_effect_at_once_and_can_be_reset() {
    let node = run(ALONE).await;
    node.follow_configurations();
    let mut admin = admin(&node).await;
    assert_eq!(reached(&node, "profiles").await, Level::Eventual);
    let chosen = admin.set_default_level(choice("profiles", "strong", Some(0)));
    assert_eq!(chosen.await.unwrap().into_inner().version, 1);
    assert_eq!(reached(&node, "profiles").await, Level::Strong);

    let topology = admin
        .topology(v1::TopologyRequest::default())
        .await
        .unwrap()
        .into_inner();
    let levels: Vec<&str> = topology
        .keyspaces
        .iter()
        .map(|it| &*it.default_level)
        .collect();
    assert_eq!(levels[..2], ["strong", "eventual"]);
    assert_eq!(topology.default_levels_version, 1);
    // Repeating the request changes nothing.
    let again = admin.set_default_level(choice("profiles", "strong", None));
    assert_eq!(again.await.unwrap().into_inner().version, 1);
    let late = admin.set_default_level(choice("profiles", "session", Some(0)));
    assert_eq!(reason(&late.await.unwrap_err()), "CONDITION_FAILED");
    let back = admin.set_default_level(choice("profiles", "", Some(1)));
    assert_eq!(back.await.unwrap().into_inner().version, 2);
    assert_eq!(reached(&node, "profiles").await, Level::Eventual);
    for wrong in [
        choice("profiles", "quorum", None),
        choice("locks", "eventual", None),
        choice("mars", "strong", None),
    ] {
        let refused = admin.set_default_level(wrong.clone()).await.unwrap_err();
        assert_ne!(refused.code(), Code::Ok, "{wrong:?}");
    }
}

/// Waits until the clock has passed the last change of the default level by more than the maximum clock skew, and returns the clock's
/// value.
async fn after_all(node: &Running) -> u64 {
    while node.service.hlc() <= node.service.default_levels().since(KeyspaceId(0)) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node.service.hlc().0
}

#[tokio::test]
async fn retried_write_without_a_level_is_accepted_only_if_the_default_is_unchanged() {
    let node = run(ALONE).await;
    node.follow_configurations();
    let mut kv = node.kv().await;
    let issued_hlc = after_all(&node).await;
    let repeated = |seq: u32, first_node: &str, first_level: Level, issued_hlc: u64| {
        let mut request = put(b"key", b"two");
        request.options = Some(RequestOptions {
            level: first_level.into(),
            request_id: Some(v1::RequestId {
                session: 7,
                seq,
                issued_hlc,
                attempt: 1,
                first_node: first_node.to_owned(),
                first_level: first_level.into(),
            }),
            ..RequestOptions::default()
        });
        request
    };
    let unnamed = Level::Unspecified;
    kv.put(repeated(1, "only", unnamed, issued_hlc))
        .await
        .unwrap();
    let mut admin = admin(&node).await;
    let chosen = admin.set_default_level(choice("profiles", "strong", None));
    chosen.await.unwrap();
    // The default has changed since this request was issued, so its first attempt may have been an eventual write. The retry is rejected.
    let refused = kv
        .put(repeated(2, "only", unnamed, issued_hlc))
        .await
        .unwrap_err();
    assert_eq!(reason(&refused), "UNKNOWN_OUTCOME");
    kv.put(repeated(3, "only", Level::Strong, issued_hlc))
        .await
        .unwrap();
    let later = after_all(&node).await;
    kv.put(repeated(4, "only", unnamed, later)).await.unwrap();
}

#[tokio::test]
async fn drained_node_rejects_clients_and_stays_healthy() {
    let node = run(ALONE).await;
    let (mut admin, mut kv) = (admin(&node).await, node.kv().await);
    let drained = admin.drain(v1::DrainRequest { resume: false }).await;
    assert_eq!(drained.unwrap().into_inner().open_requests, 0);
    let refused = kv.get(get("profiles", b"key")).await.unwrap_err();
    assert_eq!(reason(&refused), "SHUTTING_DOWN");
    let status = admin
        .status(v1::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(status.drained && status.levels.is_empty());
    let healthy = crate::metrics::Health::check(&*node.service);
    assert!(healthy.unwrap().starts_with("drained"));
    admin
        .drain(v1::DrainRequest { resume: true })
        .await
        .unwrap();
    kv.get(get("profiles", b"key")).await.unwrap();
}

fn two_strong_keyspaces() -> Chosen {
    let strong = Some(request::Level::Strong);
    Chosen::default()
        .with("profiles", strong)
        .with("stock", strong)
}

/// Checks that the first change builds on [`two_strong_keyspaces`].
async fn check_first_change(node: &Running) {
    node.follow_configurations();
    let mut admin = admin(node).await;
    let chosen = admin.set_default_level(choice("stock", "", Some(2))).await;
    assert_eq!(chosen.unwrap().into_inner().version, 3);
    let stored = Chosen::from_bytes(&node.service.configuration().unwrap().default_levels);
    assert_eq!(stored, Ok(two_strong_keyspaces().with("stock", None)));
    assert_eq!(reached(node, "profiles").await, Level::Strong);
}

#[tokio::test]
async fn first_configuration_imports_the_default_levels_of_stored_format_1() {
    let node = run(ALONE).await;
    let row = Row::new(KeyspaceId::SYSTEM, 1, b"default-levels", b"", None).unwrap();
    let put = request::Command::Put(row, two_strong_keyspaces().to_bytes().into());
    let driver = &node.service.driver;
    let deadline = driver.monotonic() + Duration::from_secs(60);
    let write = crate::driver::plain(put, request::Level::Strong, 0, deadline);
    driver.submit(write).await.unwrap();
    check_first_change(&node).await;
}

#[tokio::test]
async fn default_levels_are_restored_from_the_local_copy_if_the_cluster_has_lost_them() {
    let node = run(ALONE).await;
    let levels = node.service.default_levels();
    levels
        .take(&two_strong_keyspaces(), || node.service.hlc())
        .unwrap();
    check_first_change(&node).await;
}
