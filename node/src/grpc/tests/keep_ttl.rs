//! Tests of `keep_ttl` and `touch` in keyspaces whose writes the node transforms. `http/tests/conformance.txt` covers plain keyspaces.

use serde_json::{Value, json};

use super::indexes::call;
use super::*;

const MORE_KEYSPACES: &str = r#"
[[keyspaces]]
name = "users"
type = "register"
mixing = "strong_only"
shards = 1
[[keyspaces]]
name = "people"
type = "keys"
[[keyspaces]]
name = "patients"
type = "register"
encrypted_by = "people"
"#;

#[tokio::test]
async fn unique_and_encrypted_writes_keep_the_expiry() {
    let node = run(&format!("{ALONE}{MORE_KEYSPACES}")).await;
    node.allow_indexes();
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;
    let value = |email: &str| json!({"email": email}).to_string();

    for keyspace in ["users", "patients"] {
        let send = async |name: &str, mut request: Value| {
            request["keyspace"] = keyspace.into();
            request["key"] = "ada".into();
            request["options"] = json!({"level": "strong"});
            call(&node, name, &request).await
        };
        // The row is absent, so the time to live applies.
        let first = json!({"value": value("a"), "ttl_ms": 600_000, "keep_ttl": true});
        send("put", first).await.unwrap();
        let expiry = send("get", json!({})).await.unwrap()["expires_at_ms"].take();
        assert_ne!(expiry, "0", "{keyspace}");

        let put = json!({"value": value("b"), "ttl_ms": 900_000, "keep_ttl": true});
        let swap = json!({"value": value("c"), "expect_value": value("b"), "keep_ttl": true});
        for (name, request) in [("put", put), ("compare_and_set", swap)] {
            send(name, request.clone()).await.unwrap();
            let row = send("get", json!({})).await.unwrap();
            assert_eq!(row["value"], request["value"], "{keyspace} {name}");
            assert_eq!(row["expires_at_ms"], expiry, "{keyspace} {name}");
        }

        let delete = json!({"expect_value": value("c"), "keep_ttl": true});
        assert_eq!(send("compare_and_set", delete).await, Err("INVALID"));
    }
}

#[tokio::test]
async fn touch_is_rejected_for_unique_and_encrypted_rows() {
    let node = run(&format!("{ALONE}{MORE_KEYSPACES}")).await;
    node.allow_indexes();
    let touch = async |keyspace: &str| {
        let request = json!({"keyspace": keyspace, "key": "ada", "ttl_ms": 600_000, "options": {"level": "strong"}});
        call(&node, "touch", &request).await
    };
    assert_eq!(touch("patients").await, Err("INVALID"));
    assert_eq!(touch("users").await.unwrap()["found"], false);
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;
    assert_eq!(touch("users").await, Err("INVALID"));
}
