//! Tests of index queries with parts, grants and erased subjects. `http/tests/conformance.txt` covers their conditions and pages, and
//! `fields.rs` covers hidden fields.

use serde_json::{Value, json};

use super::*;
use crate::access::rules::Rules;
use crate::json::Messages;
use crate::service::request::serve::RequestContext;

const MORE_KEYSPACES: &str = r#"
[[keyspaces]]
name = "de"
type = "register"
shards = 2
part_of = "profiles"
prefix = "de/"
[[keyspaces]]
name = "people"
type = "keys"
[[keyspaces]]
name = "patients"
type = "register"
default_level = "eventual"
encrypted_by = "people"
"#;

impl Running {
    /// From now on applies each configuration, as a whole node does.
    pub(super) fn follow_configurations(&self) {
        let (service, mut driver) = (Arc::clone(&self.service), self.service.driver.clone());
        tokio::spawn(async move {
            while driver.next_status().await {
                let known = service.configuration().map_or(0, |it| it.version);
                let newest = driver.status().configuration.clone();
                if let Some(newest) = newest.filter(|it| it.version > known) {
                    service.follow(newest).await;
                }
            }
        });
    }

    /// Switches to the newest stored format, and from now on applies each configuration and maintains unique indexes.
    pub(crate) fn allow_indexes(&self) {
        self.service.driver.format(crate::format::CURRENT);
        self.follow_configurations();
        let service = Arc::clone(&self.service);
        tokio::spawn(async move {
            tokio::join!(
                service.check_unique_indexes(),
                service.delete_stale_owner_rows()
            );
        });
    }

    /// Creates an index, and waits until it is complete.
    pub(super) async fn create_index(&self, keyspace: &str, name: &str, spec: Value) {
        let mut request = json!({"keyspace": keyspace, "name": name});
        request["create"] = spec;
        call(self, "indexes", &request).await.unwrap();
        self.until(async || self.listed_index(keyspace, name).await["ready"] == true)
            .await;
    }

    pub(super) async fn listed_index(&self, keyspace: &str, name: &str) -> Value {
        let request = json!({"keyspace": keyspace, "name": name});
        call(self, "indexes", &request).await.unwrap()["indexes"][0].take()
    }

    /// Tests a condition after each status of the driver, until it holds.
    pub(super) async fn until(&self, holds: impl AsyncFn() -> bool) {
        let mut driver = self.service.driver.clone();
        let waited = async { while !holds().await && driver.next_status().await {} };
        let waited = tokio::time::timeout(Duration::from_secs(60), waited).await;
        waited.unwrap();
    }
}

/// Makes a call of `Kv`. Returns its reply, or the reason of its error.
pub(super) async fn call(
    node: &Running,
    name: &str,
    request: &Value,
) -> Result<Value, &'static str> {
    static MESSAGES: std::sync::LazyLock<Messages> =
        std::sync::LazyLock::new(|| Messages::new().unwrap());
    let piped: v1::PipeRequest = MESSAGES
        .read("PipeRequest", json!({name: request}))
        .unwrap();
    let shown = anybody();
    let context = RequestContext::alone(&shown, None);
    let served = node.service.serve(piped.body.unwrap(), context).await;
    let body = Some(served.map_err(|it| it.reason)?);
    let reply = MESSAGES.write("PipeReply", &v1::PipeReply { id: 1, body });
    Ok(reply.unwrap()[name].take())
}

/// The keys of all pages of a scan or a query. A page has at most one row.
pub(super) async fn keys(
    node: &Running,
    name: &str,
    mut request: Value,
) -> Result<Vec<String>, &'static str> {
    let mut keys = Vec::new();
    request["page_size"] = 1.into();
    loop {
        let page = call(node, name, &request).await?;
        let is_positioned = name == "scan" && request["start_after"].is_object();
        assert!(!is_positioned || page["position_applied"] == true);
        let rows = page["rows"].as_array().unwrap();
        assert!(rows.len() <= 1);
        keys.extend(rows.iter().map(|it| it["key"].as_str().unwrap().to_owned()));
        if page["next_page_token"] == "" {
            return Ok(keys);
        }
        request["page_token"] = page["next_page_token"].clone();
    }
}

fn field(source: &str) -> Value {
    json!([{"source": source, "type": "string"}])
}

#[tokio::test]
async fn index_queries_follow_parts_grants_and_erasures() {
    let node = run(&format!("{ALONE}{MORE_KEYSPACES}")).await;
    node.allow_indexes();
    for key in ["fr/1", "fr/2", "de/1", "de/2"] {
        for keyspace in ["profiles", "patients"] {
            let put = json!({"keyspace": keyspace, "key": key, "value": "same"});
            call(&node, "put", &put).await.unwrap();
        }
    }
    let by_value = json!({"match": field("value"), "order": field("key")});
    node.create_index("profiles", "by-value", by_value).await;
    let french = json!({"order": field("key"), "key_prefix": "fr/"});
    node.create_index("profiles", "french", french).await;
    node.create_index("profiles", "by-key", json!({"match": field("key")}))
        .await;
    node.create_index("patients", "sorted", json!({"order": field("key")}))
        .await;
    let query = async |index: &str, mut request: Value| {
        (request["keyspace"], request["index"]) = ("profiles".into(), index.into());
        let keys = keys(&node, "query_index", request).await;
        keys.map_or_else(str::to_owned, |it| it.join(" "))
    };

    let after = |key: &str| json!({"match": ["same"], "start_after": {"key": key, "order": [key]}});
    for (request, expected) in [
        (json!({"match": ["same"]}), "fr/1 fr/2 de/1 de/2"),
        (
            json!({"match": ["same"], "range": {"descending": true, "limit": 3}}),
            "fr/2 fr/1 de/2",
        ),
        (after("fr/1"), "fr/2 de/1 de/2"),
        (after("de/1"), "de/2"),
    ] {
        assert_eq!(query("by-value", request).await, expected);
    }
    assert_eq!(query("by-key", json!({"match": ["de/2"]})).await, "de/2");

    // Scans have the same order as a listing, also at level strong, after any key and in slices.
    let scan = async |mut request: Value| {
        request["keyspace"] = "profiles".into();
        keys(&node, "scan", request).await
    };
    let all = scan(json!({})).await.unwrap();
    assert_eq!(all.len(), 4);
    let strong = json!({"options": {"level": "strong"}});
    assert_eq!(scan(strong.clone()).await.unwrap(), all);
    assert_eq!(query("by-value", strong).await, all.join(" "));
    for (at, key) in all.iter().enumerate() {
        let rest = scan(json!({"start_after": {"key": key}})).await;
        assert_eq!(rest.unwrap(), all[at + 1..]);
    }
    let mut sliced = scan(json!({"slices": 2})).await.unwrap();
    sliced.extend(scan(json!({"slice": 1, "slices": 2})).await.unwrap());
    sliced.sort();
    assert_eq!(sliced, ["de/1", "de/2", "fr/1", "fr/2"]);
    let beyond_part = json!({"keyspace": "profiles", "slices": 3});
    assert_eq!(call(&node, "scan", &beyond_part).await, Err("INVALID"));

    let erase = v1::EraseRequest {
        keys: "people".into(),
        subject: "de/1".into(),
        step: v1::EraseStep::Destroy.into(),
        ..Default::default()
    };
    let principal = node.service.identify(&anybody()).await;
    node.service.erase(&principal, erase, None).await.unwrap();
    let first = json!({"keyspace": "patients", "index": "sorted", "range": {"limit": 1}});
    let first = async || call(&node, "query_index", &first).await.unwrap()["rows"][0].take();
    node.until(async || first().await["key"] == "de/2").await;
    assert_eq!(first().await["value"], "same");

    let text = r#"roles.r = [{ may = ["scan"], keyspace = "profiles", prefix = "fr/" }]
        users.anonymous.roles = ["r"]"#;
    let mut rules: Rules = toml::from_str(text).unwrap();
    rules.version = 1;
    node.service.access().take(&rules).unwrap();
    let denied = "UNAUTHENTICATED";
    for (index, request, expected) in [
        ("french", json!({}), "fr/1 fr/2"),
        ("by-key", json!({"match": ["fr/2"]}), "fr/2"),
        ("by-key", json!({"match": ["de/2"]}), denied),
        ("by-key", json!({}), denied),
        (
            "by-value",
            json!({"match": ["same"], "prefix": "fr/"}),
            denied,
        ),
        ("missing", json!({}), "UNKNOWN_INDEX"),
    ] {
        assert_eq!(query(index, request).await, expected, "{index}");
    }
    let elsewhere = json!({"keyspace": "patients", "index": "missing"});
    assert_eq!(call(&node, "query_index", &elsewhere).await, Err(denied));
}
