//! Tests that the levels `strong` and `regional` never replace each other.

use hansa_proto::v1::pipe_request::Body;
use serde_json::{Value, json};

use super::*;
use crate::json::Messages;
use crate::service::request::serve::{RequestContext, header_of};

const REGIONAL: &str = "[[keyspaces]]\nname = \"near\"\ntype = \"register\"\nquorum = \"region\"\n";

fn read<T: prost::Message + Default>(name: &str, request: Value) -> T {
    Messages::new().unwrap().read(name, request).unwrap()
}

/// The requests that are strong unless they name another level.
fn conditional_writes(keyspace: &str, options: &Value) -> Vec<Body> {
    vec![
        Body::CompareAndSet(read(
            "CompareAndSetRequest",
            json!({"keyspace": keyspace, "key": "a", "expect_etag": "", "value": "v", "options": options}),
        )),
        Body::BatchWrite(read(
            "BatchWriteRequest",
            json!({"keyspace": keyspace, "items": [{"key": "b", "expect_etag": "", "put": "v"}], "options": options}),
        )),
        Body::Transact(read(
            "TransactRequest",
            json!({"items": [{"keyspace": keyspace, "key": "c", "put": "v"}], "options": options}),
        )),
    ]
}

fn requests(keyspace: &str, level: &str) -> Vec<Body> {
    let options = json!({"level": level, "deadline_ms": 60_000});
    let row = json!({"keyspace": keyspace, "key": "a", "options": options});
    let ranked = json!({"keyspace": keyspace, "key": "a", "options": {"level": "sla", "wishes": [{"level": level}], "deadline_ms": 60_000}});
    let mut all = conditional_writes(keyspace, &options);
    all.extend([
        Body::Get(read("GetRequest", row.clone())),
        Body::Get(read("GetRequest", ranked)),
        Body::Put(read("PutRequest", row.clone())),
        Body::Scan(read("ScanRequest", row.clone())),
        Body::Clear(read("ClearRequest", row.clone())),
        Body::Delete(read("DeleteRequest", row)),
    ]);
    all
}

#[tokio::test]
async fn a_keyspace_serves_only_its_own_quorum_level_and_names_it() {
    let node = run(&format!("{ALONE}\n{REGIONAL}")).await;
    node.service.driver.format(crate::format::CURRENT);
    let shown = anybody();
    let send = |body| {
        node.service
            .serve(body, RequestContext::alone(&shown, None))
    };
    let mixed = ["strong", "regional"].map(|level| {
        let items = ["near", "profiles"].map(|it| json!({"keyspace": it, "key": "c", "put": "v"}));
        Body::Transact(read(
            "TransactRequest",
            json!({"items": items, "options": {"level": level}}),
        ))
    });
    let rejected = [
        requests("near", "strong"),
        requests("profiles", "regional"),
        conditional_writes("near", &json!({})),
        mixed.into(),
    ];
    for body in rejected.concat() {
        assert_eq!(
            send(body.clone()).await.unwrap_err().reason,
            "LEVEL_NOT_SUPPORTED",
            "{body:?}"
        );
    }
    for body in requests("near", "regional") {
        let mut reply = send(body.clone()).await.unwrap();
        let header = header_of(&mut reply).unwrap();
        assert_eq!(
            (header.level(), header.fence),
            (Level::Regional, 0),
            "{body:?}"
        );
    }
    // The flush publishes the status.
    assert!(node.service.driver.flush().await);
    let levels = node.service.status_reply(&Who::Anybody).levels;
    assert_eq!(levels, ["eventual", "session", "strong", "regional"]);
}
