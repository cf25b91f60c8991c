//! Tests of restore records, and of the cursors, consumers and sessions from before a restore.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hansa_consistency::changes::Cursor;
use hansa_consistency::key::{ClusterId, KeyspaceId, RegionId};
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::pipe_request::Body;
use serde_json::json;

use super::indexes::call;
use super::*;
use crate::failure::Failure;
use crate::service::request::serve::RequestContext;

/// The time to which the tests restore, in Unix milliseconds.
const TO_MS: u64 = 1_000_000_000_000;

async fn start() -> Running {
    let node = run(ALONE).await;
    node.allow_indexes();
    node
}

/// Records a restore of the keyspace `profiles` from a cluster.
async fn record(node: &Running, cluster: &str, finished: bool) -> v1::KeyspaceRestore {
    send(node, request(cluster, finished)).await.unwrap()
}

fn request(cluster: &str, finished: bool) -> v1::RecordRestoreRequest {
    v1::RecordRestoreRequest {
        keyspace: "profiles".into(),
        restore: Some(v1::KeyspaceRestore {
            id: 7,
            cluster: cluster.into(),
            keyspace: "profiles".into(),
            to_ms: TO_MS,
            ..v1::KeyspaceRestore::default()
        }),
        finished,
        abandon: false,
    }
}

async fn send(node: &Running, request: v1::RecordRestoreRequest) -> Option<v1::KeyspaceRestore> {
    let mut admin = AdminClient::new(channel(node.clients).await);
    let reply = admin.record_restore(request).await.unwrap();
    reply.into_inner().restore
}

fn times(ms: u64) -> Context {
    Context::of(RegionId(0), Hlc::from_ms(ms))
}

fn cursor(cluster: &str, keyspace: u16) -> From {
    let cursor = Cursor {
        times: times(TO_MS),
        place: None,
    };
    let bytes = cursor.encode(ClusterId::of(cluster), KeyspaceId(keyspace));
    From::Cursor(URL_SAFE_NO_PAD.encode(bytes))
}

async fn changes(node: &Running, from: From) -> Result<v1::ChangesReply, Failure> {
    let request = v1::ChangesRequest {
        keyspace: "profiles".into(),
        from: Some(from),
        ..v1::ChangesRequest::default()
    };
    node.service.changes(request, None).await
}

fn token(cluster: &str, ms: u64) -> Bytes {
    SessionToken::encode(ClusterId::of(cluster), &times(ms))
}

async fn read(node: &Running, keyspace: &str, session_token: Bytes) -> Result<(), Failure> {
    let mut request = get(keyspace, b"ada");
    request.options = Some(RequestOptions {
        level: Level::Session.into(),
        session_token,
        ..RequestOptions::default()
    });
    let shown = anybody();
    let context = RequestContext::alone(&shown, None);
    node.service
        .serve(Body::Get(request), context)
        .await
        .map(drop)
}

/// Checks that a token gets `SESSION_LOST`, and that the token in that error works.
async fn assert_lost_once(node: &Running, token: Bytes) {
    let lost = read(node, "profiles", token).await.unwrap_err();
    assert_eq!(lost.reason, "SESSION_LOST");
    // Clients ignore an empty token.
    assert!(!lost.session_token.is_empty());
    let next = Bytes::copy_from_slice(&lost.session_token);
    read(node, "profiles", next).await.unwrap();
}

#[tokio::test]
async fn a_restore_is_reported_until_it_finishes_and_survives_other_changes() {
    let node = start().await;
    let warnings = || node.service.status_reply(&Who::Anybody).restore_warnings;
    assert_eq!(record(&node, "old", false).await.finished_ms, 0);
    assert!(warnings()[0].contains("keyspace profiles to 2001-09-09T01:46:40Z"));
    assert!(node.service.predecessor_clusters().is_empty());

    let finished = record(&node, "old", true).await;
    assert!(finished.finished_ms > 0 && warnings().is_empty());
    assert_eq!(node.service.predecessor_clusters(), ["old"]);
    assert_eq!(record(&node, "old", false).await, finished);

    let mut admin = AdminClient::new(channel(node.clients).await);
    let level = v1::SetDefaultLevelRequest {
        keyspace: "profiles".into(),
        level: "strong".into(),
        if_version: None,
    };
    admin.set_default_level(level).await.unwrap();
    let topology = admin.topology(v1::TopologyRequest::default()).await;
    let keyspaces = topology.unwrap().into_inner().keyspaces;
    assert_eq!(keyspaces[0].restore, Some(finished));
    assert_eq!(keyspaces[1].restore, None);
}

#[tokio::test]
async fn a_cursor_of_the_predecessor_is_too_old_and_the_rows_wait_for_the_restore() {
    for (cluster, unrelated) in [("old", cursor("other", 0)), ("alone", cursor("alone", 1))] {
        let node = start().await;
        let reason = async |from| changes(&node, from).await.unwrap_err().reason;
        assert_eq!(reason(cursor(cluster, 99)).await, "CURSOR_INVALID");

        record(&node, cluster, false).await;
        let failure = changes(&node, cursor(cluster, 99)).await.unwrap_err();
        assert_eq!(failure.history_start_ms(), None);
        let error = failure.into_error(Hlc::ZERO);
        assert_eq!(error.reason, "CURSOR_TOO_OLD");
        assert_eq!(error.restored_to_ms, Some(TO_MS));
        assert_eq!(reason(unrelated).await, "CURSOR_INVALID");
        assert_eq!(reason(From::Rows(true)).await, "TOO_STALE");

        record(&node, cluster, true).await;
        assert_eq!(reason(cursor(cluster, 99)).await, "CURSOR_TOO_OLD");
        changes(&node, From::Rows(true)).await.unwrap();
    }
}

#[tokio::test]
async fn a_session_of_the_predecessor_continues_and_learns_of_missing_writes() {
    let node = start().await;
    let reason = async |token| read(&node, "profiles", token).await.unwrap_err().reason;
    record(&node, "old", false).await;
    assert_eq!(reason(token("old", TO_MS)).await, "SESSION_UNAVAILABLE");

    record(&node, "old", true).await;
    read(&node, "profiles", token("old", TO_MS)).await.unwrap();
    assert_lost_once(&node, token("old", TO_MS + 1)).await;
    let unrelated = reason(token("other", TO_MS)).await;
    assert_eq!(unrelated, "SESSION_TOKEN_OTHER_CLUSTER");
}

#[tokio::test]
async fn a_session_learns_once_that_a_lost_keyspace_was_restored_to_an_earlier_time() {
    let node = start().await;
    record(&node, "alone", true).await;
    assert!(node.service.predecessor_clusters().is_empty());
    let (covered, newer) = (token("alone", TO_MS), token("alone", TO_MS + 1));
    read(&node, "profiles", covered).await.unwrap();
    read(&node, "stock", newer.clone()).await.unwrap();
    assert_lost_once(&node, newer).await;
}

#[tokio::test]
async fn positions_from_before_a_missed_restore_learn_of_its_loss() {
    let node = start().await;
    let earlier = |cluster: &str, to_ms, finished_ms| v1::EarlierRestore {
        cluster: cluster.into(),
        keyspace: "profiles".into(),
        to_ms,
        finished_ms,
    };
    // Cluster `old` was restored from `older`, and then restored the keyspace in place.
    let request = v1::RecordRestoreRequest {
        keyspace: "profiles".into(),
        restore: Some(v1::KeyspaceRestore {
            id: 7,
            cluster: "old".into(),
            keyspace: "profiles".into(),
            to_ms: TO_MS + 30,
            finished_ms: 0,
            is_merge: false,
            earlier: vec![
                earlier("old", TO_MS - 10, TO_MS + 10),
                earlier("older", TO_MS - 40, TO_MS - 20),
            ],
        }),
        finished: true,
        abandon: false,
    };
    let mut admin = AdminClient::new(channel(node.clients).await);
    admin.record_restore(request).await.unwrap();
    assert_eq!(node.service.predecessor_clusters(), ["old", "older"]);

    for (cluster, to_ms) in [("old", TO_MS - 10), ("older", TO_MS - 40)] {
        let failure = changes(&node, cursor(cluster, 99)).await.unwrap_err();
        assert_eq!(failure.into_error(Hlc::ZERO).restored_to_ms, Some(to_ms));
        read(&node, "profiles", token(cluster, to_ms))
            .await
            .unwrap();
        assert_lost_once(&node, token(cluster, to_ms + 1)).await;
    }
    read(&node, "profiles", token("old", TO_MS + 20))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_consumer_that_starts_now_after_a_restore_is_reported_until_it_is_rewound() {
    let node = start().await;
    let warnings_after = async |request: serde_json::Value| {
        call(&node, "consumers", &request).await.unwrap();
        node.service.survey_consumers().await.unwrap();
        node.service.status_reply(&Who::Anybody).restore_warnings
    };
    let spec = json!({"keyspace": "profiles"});
    assert!(
        warnings_after(json!({"name": "before", "create": spec}))
            .await
            .is_empty()
    );
    record(&node, "old", true).await;
    assert!(
        warnings_after(json!({"name": "copy", "create": spec, "rows": true}))
            .await
            .is_empty()
    );

    let warnings = warnings_after(json!({"name": "mails", "create": spec})).await;
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].contains("hansa consumer rewind mails --to rows"));
    assert!(
        warnings_after(json!({"name": "mails", "rewind": true, "rows": true}))
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn an_abandoned_restore_leaves_no_trace_and_a_finished_one_cannot_be_abandoned() {
    let node = start().await;
    let abandon = || v1::RecordRestoreRequest {
        abandon: true,
        ..request("old", false)
    };
    record(&node, "old", false).await;
    let blocked = changes(&node, From::Rows(true)).await.unwrap_err();
    assert!(blocked.message.contains("hansa backup abandon profiles"));
    for _ in 0..2 {
        assert_eq!(send(&node, abandon()).await, None);
    }
    changes(&node, From::Rows(true)).await.unwrap();
    assert!(
        node.service
            .status_reply(&Who::Anybody)
            .restore_warnings
            .is_empty()
    );

    let finished = record(&node, "old", true).await;
    assert_eq!(send(&node, abandon()).await, Some(finished));
}

#[tokio::test]
async fn a_merge_does_not_disturb_the_readers_of_its_keyspace() {
    let node = start().await;
    let own = changes(&node, From::Rows(true)).await.unwrap().cursor;
    for finished in [false, true] {
        // The backup is of a copy of this keyspace.
        let mut merge = request("copy", finished);
        let restore = merge.restore.as_mut().unwrap();
        (restore.is_merge, restore.to_ms) = (true, TO_MS + 30);
        restore.earlier.push(v1::EarlierRestore {
            cluster: "alone".into(),
            keyspace: "profiles".into(),
            to_ms: TO_MS,
            finished_ms: TO_MS + 10,
        });
        send(&node, merge).await;
        changes(&node, From::Rows(true)).await.unwrap();
        changes(&node, From::Cursor(own.clone())).await.unwrap();
        read(&node, "profiles", token("alone", TO_MS + 20))
            .await
            .unwrap();
        let other = changes(&node, cursor("copy", 0)).await.unwrap_err();
        assert_eq!(other.reason, "CURSOR_TOO_OLD");
    }
    let create = json!({"name": "mails", "create": {"keyspace": "profiles"}});
    call(&node, "consumers", &create).await.unwrap();
    node.service.survey_consumers().await.unwrap();
    assert!(
        node.service
            .status_reply(&Who::Anybody)
            .restore_warnings
            .is_empty()
    );
}
