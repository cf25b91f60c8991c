//! Tests of the HTTP gateway on a real node. `http/tests/conformance.txt` lists calls that must behave the same over
//! HTTP and gRPC.

use std::net::SocketAddr;

use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use hansa_proto::v1::{self, kv_client::KvClient};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use super::*;
use crate::grpc::tests::{Running, run};
use crate::json::Messages;

/// A topology with one region, one node and a keyspace of each value type.
const TOPOLOGY: &str = include_str!("tests/topology.toml");
/// The calls and their expected replies. The file's header explains the format.
const SUITE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/http/tests/conformance.txt"
);

/// Serves a node's HTTP routes until the test's runtime ends.
async fn serve(node: &Running) -> SocketAddr {
    serve_routes(routes(&node.service, &HttpSettings::default()).unwrap()).await
}

async fn serve_routes(routes: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    address
}

/// Sends a request, and returns the status, headers and body of the response.
async fn ask(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String, String) {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\nconnection: close\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(body.as_bytes()).await.unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_owned(), body.to_owned())
}

/// A transport for calling a node. Replies are converted to JSON, and failures to an `Error`.
enum Way {
    Http(SocketAddr),
    Grpc(Box<KvClient<Channel>>),
}

impl Way {
    async fn call(&mut self, messages: &Messages, name: &str, request: &Value) -> Value {
        match self {
            Way::Http(address) => {
                let path = format!("/v1/kv/{name}");
                let (status, _, body) = ask(*address, "POST", &path, &request.to_string()).await;
                let reply: Value = serde_json::from_str(&body).unwrap();
                assert!(reply["reason"] != "NOT_UNIQUE" || status == 409, "{status}");
                reply
            }
            Way::Grpc(client) => {
                let asked = json!({ name: request });
                let asked: v1::PipeRequest = messages.read("PipeRequest", asked).unwrap();
                match unary(client, asked.body.unwrap()).await {
                    Ok(reply) => {
                        let reply = v1::PipeReply {
                            id: 0,
                            body: Some(reply),
                        };
                        messages.write("PipeReply", &reply).unwrap()[name].take()
                    }
                    Err(status) => {
                        let info = status.get_details_error_info().unwrap();
                        let said =
                            |name: &str| info.metadata.get(name).cloned().unwrap_or_default();
                        json!({
                            "reason": info.reason, "applied": said("applied").to_lowercase(),
                            "field": said("field"), "code": status.code() as i32,
                            "message": status.message(),
                        })
                    }
                }
            }
        }
    }
}

/// Sends a request as the unary gRPC call that matches its variant.
async fn unary(kv: &mut KvClient<Channel>, body: RequestBody) -> Result<Reply, tonic::Status> {
    Ok(match body {
        RequestBody::Get(it) => Reply::Get(kv.get(it).await?.into_inner()),
        RequestBody::Put(it) => Reply::Put(kv.put(it).await?.into_inner()),
        RequestBody::Delete(it) => Reply::Delete(kv.delete(it).await?.into_inner()),
        RequestBody::Touch(it) => Reply::Touch(kv.touch(it).await?.into_inner()),
        RequestBody::Clear(it) => Reply::Clear(kv.clear(it).await?.into_inner()),
        RequestBody::CompareAndSet(it) => {
            Reply::CompareAndSet(kv.compare_and_set(it).await?.into_inner())
        }
        RequestBody::Update(it) => Reply::Update(kv.update(it).await?.into_inner()),
        RequestBody::Scan(it) => Reply::Scan(kv.scan(it).await?.into_inner()),
        RequestBody::BatchGet(it) => Reply::BatchGet(kv.batch_get(it).await?.into_inner()),
        RequestBody::BatchWrite(it) => Reply::BatchWrite(kv.batch_write(it).await?.into_inner()),
        RequestBody::Members(it) => Reply::Members(kv.members(it).await?.into_inner()),
        RequestBody::QueryIndex(it) => Reply::QueryIndex(kv.query_index(it).await?.into_inner()),
        RequestBody::Indexes(it) => Reply::Indexes(kv.indexes(it).await?.into_inner()),
        RequestBody::Changes(it) => Reply::Changes(kv.changes(it).await?.into_inner()),
        RequestBody::Pull(it) => Reply::Pull(kv.pull(it).await?.into_inner()),
        RequestBody::Ack(it) => Reply::Ack(kv.ack(it).await?.into_inner()),
        RequestBody::Consumers(it) => Reply::Consumers(kv.consumers(it).await?.into_inner()),
        RequestBody::Overlap(it) => Reply::Overlap(kv.overlap(it).await?.into_inner()),
        RequestBody::Transact(it) => Reply::Transact(kv.transact(it).await?.into_inner()),
        RequestBody::Atomic(it) => Reply::Atomic(kv.atomic(it).await?.into_inner()),
    })
}

/// Whether a reply contains all expected fields. It may have additional fields.
fn has(reply: &Value, expected: &Value) -> bool {
    match (reply, expected) {
        (Value::Object(reply), Value::Object(expected)) => {
            let mut fields = expected.iter();
            fields.all(|(name, value)| reply.get(name).is_some_and(|it| has(it, value)))
        }
        (Value::Array(reply), Value::Array(expected)) => {
            reply.len() == expected.len() && reply.iter().zip(expected).all(|(it, of)| has(it, of))
        }
        _ => reply == expected,
    }
}

/// Replaces `"$name"` with the value that was saved from an earlier reply.
fn recall(value: &mut Value, kept: &serde_json::Map<String, Value>) {
    match value {
        Value::String(text) => {
            if let Some(known) = text.strip_prefix('$').and_then(|name| kept.get(name)) {
                *value = known.clone();
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|it| recall(it, kept)),
        Value::Object(fields) => fields.values_mut().for_each(|it| recall(it, kept)),
        _ => {}
    }
}

/// Makes every call of the suite and checks the replies.
async fn conforms(mut way: Way) {
    let messages = Messages::new().unwrap();
    let (mut reply, mut kept, mut calls) = (Value::Null, serde_json::Map::new(), 0);
    let suite = std::fs::read_to_string(SUITE).unwrap();
    for (at, line) in suite.lines().enumerate() {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let read = || {
            serde_json::from_str::<Value>(rest)
                .unwrap_or_else(|why| panic!("line {}: {why}", at + 1))
        };
        match word {
            "" | "#" => {}
            "=" => {
                let mut expected = read();
                recall(&mut expected, &kept);
                assert!(
                    has(&reply, &expected),
                    "line {}: {line}\nbut: {reply:#}",
                    at + 1
                );
            }
            "keep" => {
                let (name, pointer) = rest.split_once(' ').unwrap();
                let value = reply.pointer(pointer).expect("the reply has it");
                kept.insert(name.to_owned(), value.clone());
            }
            call => {
                let mut request = read();
                recall(&mut request, &kept);
                let answered = async {
                    loop {
                        let reply = way.call(&messages, call, &request).await;
                        if reply["reason"] != "INDEX_BUILDING" {
                            return reply;
                        }
                    }
                };
                let patience = std::time::Duration::from_secs(60);
                reply = tokio::time::timeout(patience, answered).await.unwrap();
                calls += 1;
            }
        }
    }
    assert!(calls > 30, "{calls} calls");
}

#[tokio::test]
async fn conformance_suite_passes_over_http() {
    let node = run(TOPOLOGY).await;
    node.allow_indexes();
    conforms(Way::Http(serve(&node).await)).await;
}

#[tokio::test]
async fn conformance_suite_passes_over_grpc() {
    let node = run(TOPOLOGY).await;
    node.allow_indexes();
    conforms(Way::Grpc(Box::new(node.kv().await))).await;
}

#[tokio::test]
async fn errors_have_an_http_status_and_the_same_reason_as_over_grpc() {
    let node = run(TOPOLOGY).await;
    node.service.driver.format(crate::format::CURRENT);
    let address = serve(&node).await;
    for (path, body, expected, reason) in [
        (
            "/v1/kv/get",
            r#"{"keyspace":"mars","key":"a"}"#,
            404,
            "UNKNOWN_KEYSPACE",
        ),
        ("/v1/kv/get", r#"{"keyspace":"profiles"}"#, 400, "INVALID"),
        ("/v1/kv/get", "{", 400, "INVALID"),
        ("/v1/kv/get", r#"{"kye":"a"}"#, 400, "INVALID"),
        (
            "/v1/kv/clear",
            r#"{"keyspace":"profiles","key":"a","range":{"lt":"b"}}"#,
            400,
            "INVALID",
        ),
        (
            "/v1/kv/put",
            r#"{"keyspace":"profiles","key":"a","value":"","expect_absent":true}"#,
            400,
            "INVALID",
        ),
        (
            "/v1/kv/update",
            r#"{"keyspace":"stock","key":"a","increment":1,"ttl_ms":5000}"#,
            400,
            "INVALID",
        ),
        (
            "/v1/kv/transact",
            r#"{"items":[{"keyspace":"profiles","key":"a","etag":null,"put":""}]}"#,
            400,
            "INVALID",
        ),
        (
            "/v1/kv/transact",
            r#"{"items":[{"keyspace":"profiles","key":"a","found":false,"at_least":0}]}"#,
            400,
            "INVALID",
        ),
        (
            "/v1/kv/transact",
            r#"{"items":[{"keyspace":"profiles","key":"a","found":true}]}"#,
            409,
            "CONDITION_FAILED",
        ),
        (
            "/v1/kv/query_index",
            r#"{"keyspace":"profiles","index":"i","range":{"gte":null}}"#,
            400,
            "INVALID",
        ),
        ("/v1/kv/id", "5", 501, "NOT_SERVED"),
        ("/v1/kv/fetch", "{}", 501, "NOT_SERVED"),
        ("/v1/admin/evict_region", "{}", 501, "NOT_SERVED"),
        ("/v1/mars/get", "{}", 501, "NOT_SERVED"),
    ] {
        let (status, _, reply) = ask(address, "POST", path, body).await;
        let reply: Value = serde_json::from_str(&reply).unwrap();
        assert_eq!(
            (status, &reply["reason"]),
            (expected, &json!(reason)),
            "{path} {body}: {reply}"
        );
        assert_eq!(reply["applied"], "no");
    }
}

#[tokio::test]
async fn errors_in_the_json_of_a_transaction_name_the_item_and_the_member() {
    let node = run(TOPOLOGY).await;
    node.service.driver.format(crate::format::CURRENT);
    let address = serve(&node).await;
    let hex_etag = format!(r#""etag":"{}""#, "0a".repeat(28));
    for (members, expected) in [
        (r#""field":"n""#, "items[1].field: expected an object"),
        (r#""add":1.5"#, "items[1].add: expected a signed"),
        (r#""add":9223372036854775808"#, "items[1].add: expected"),
        (r#""put":5"#, "items[1].put: expected a string"),
        (r#""etag":null"#, "items[1].etag: the member cannot be null"),
        (
            r#""etag":{"base64":null}"#,
            "items[1].etag: the member cannot be null",
        ),
        (r#""atleast":1"#, "items[1].atleast: unknown member"),
        // The members are in alphabetical order, so the errors do not depend on whether `serde_json` sorts them.
        (
            r#""found":true,"value":"""#,
            "items[1]: `found` and `value`",
        ),
        (r#""add":1,"put":"1""#, "items[1]: `add` and `put`"),
        (
            r#""atLeast":0,"at_least":5"#,
            "items[1]: `atLeast` and `at_least`",
        ),
        (
            r#""ttlMs":0,"ttl_ms":5000"#,
            "items[1]: `ttlMs` and `ttl_ms`",
        ),
        (
            r#""at_least":5,"at_least":0"#,
            "items[1].at_least: the member",
        ),
        (
            r#""read":true}],"items":[{"#,
            "items: the member is repeated",
        ),
        (hex_etag.as_str(), "items[1].etag: the etag is hexadecimal"),
    ] {
        let row = r#""keyspace":"profiles","key""#;
        let body = format!(r#"{{"items":[{{{row}:"a","add":-1}},{{{row}:"b",{members}}}]}}"#);
        let (status, _, reply) = ask(address, "POST", "/v1/kv/transact", &body).await;
        let reply: Value = serde_json::from_str(&reply).unwrap();
        let message = reply["message"].as_str().unwrap_or_default();
        assert!(
            status == 400 && message.starts_with(expected),
            "{body}: {reply}"
        );
    }
    // Nothing was written, and the other calls still accept a repeated member.
    let get = r#"{"keyspace":"profiles","key":"b","key":"a"}"#;
    let (status, _, reply) = ask(address, "POST", "/v1/kv/get", get).await;
    let reply: Value = serde_json::from_str(&reply).unwrap();
    assert_eq!((status, &reply["found"]), (200, &json!(false)));
}

#[tokio::test]
async fn gateway_returns_an_error_for_an_oversized_body() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    // Like Python's `http.client`, this client sends the whole body before it reads.
    let send = async |kind: &str, framing: &str, body: &str| {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let head = format!(
            "POST /v1/kv/put HTTP/1.1\r\nhost: {address}\r\ncontent-type: {kind}\r\n{framing}\r\nconnection: close\r\n\r\n"
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        socket.write_all(body.as_bytes()).await.unwrap();
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        text
    };
    let large = " ".repeat(40 << 20);
    let length = format!("content-length: {}", large.len());
    let chunked = format!("{:x}\r\n{large}\r\n0\r\n\r\n", large.len());
    let waiting = format!("{length}\r\nexpect: 100-continue");
    for (framing, body) in [
        (length.as_str(), large.as_str()),
        ("transfer-encoding: chunked", chunked.as_str()),
        (waiting.as_str(), ""),
        // The node does not wait for a body that is too large to drain.
        ("content-length: 1000000000", ""),
    ] {
        let response = send("application/json", framing, body).await;
        assert!(
            response.starts_with("HTTP/1.1 400"),
            "{framing}: {response}"
        );
        assert_contains(&response, &["INVALID", r#""applied":"no""#, "split it"]);
    }
    let response = send("text/plain", &length, &large).await;
    assert!(response.starts_with("HTTP/1.1 415"), "{response}");
}

#[tokio::test]
async fn gateway_rejects_a_missing_key_and_covers_all_keys_only_without_one() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let put = r#"{"keyspace":"profiles","key":"ada","value":"Lyon"}"#;
    assert_eq!(ask(address, "POST", "/v1/kv/put", put).await.0, 200);
    for (call, members, status) in [
        ("kv/query", "", 400),
        ("kv/query", r#","key":null"#, 400),
        ("kv/query", r#","key":"""#, 400),
        ("kv/scan", r#","key":null"#, 400),
        ("kv/scan", r#","key":"""#, 400),
        ("kv/scan", r#","key":{"base64":""}"#, 400),
        ("kv/scan", r#","key_prefix":"""#, 400),
        ("kv/changes", r#","key":null,"rows":true"#, 400),
        ("kv/clear", r#","key":"ada","sort":null"#, 400),
        (
            "kv/compare_and_set",
            r#","key":"ada","expect_value":"Lyon","value":null"#,
            400,
        ),
        ("kv/query", r#","key":"ada""#, 200),
        ("kv/scan", r#","page_token":null"#, 200),
    ] {
        let body = format!(r#"{{"keyspace":"profiles"{members}}}"#);
        let (got, _, reply) = ask(address, "POST", &format!("/v1/{call}"), &body).await;
        let expected = if status == 200 { "Lyon" } else { "INVALID" };
        assert!(
            got == status && reply.contains(expected),
            "{call} {body}: {reply}"
        );
    }
    let (status, _, reply) =
        ask(address, "POST", "/v1/admin/conflicts", r#"{"keyspace":""}"#).await;
    assert_eq!(status, 400, "{reply}");
    for query in ["key=", "key_prefix=", "key=ada&sort_prefix=", "fields="] {
        let request = format!("GET /v1/changes/profiles?from=rows&{query}");
        let response = exchange(address, &request, &[LOCALHOST]).await;
        assert_contains(&response, &[" 400 ", "INVALID"]);
    }
}

#[tokio::test]
async fn batch_write_has_the_status_of_its_first_failed_item_and_all_results() {
    let node = run(TOPOLOGY).await;
    node.service.driver.format(crate::format::CURRENT);
    let address = serve(&node).await;
    let put = json!({"key": "a", "put": "1"});
    let unmet = json!({"key": "b", "put": "1", "expect_value": "0"});
    let invalid = json!({"key": "c"});
    let failed = |reason: &str| json!({"error": {"reason": reason}});
    for (items, status, counted, expected) in [
        (json!([put]), 200, "", json!({"results": [{}]})),
        (
            json!([put, unmet, invalid]),
            409,
            "2 of 3 items failed",
            json!({"reason": "CONDITION_FAILED", "applied": "maybe", "header": {},
                   "results": [{}, failed("CONDITION_FAILED"), failed("INVALID")]}),
        ),
        (
            json!([invalid, unmet]),
            400,
            "2 of 2 items failed",
            json!({"reason": "INVALID", "applied": "no", "results": [{}, {}]}),
        ),
    ] {
        let body = json!({"keyspace": "profiles", "items": items}).to_string();
        let (got, _, text) = ask(address, "POST", "/v1/kv/batch_write", &body).await;
        let reply: Value = serde_json::from_str(&text).unwrap();
        assert!(
            got == status && text.contains(counted) && has(&reply, &expected),
            "{got} for {body}: {reply}"
        );
    }
}

#[tokio::test]
async fn gateway_serves_admin_calls_and_the_console() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    for (call, expected) in [
        (
            "status",
            json!({"node": "only", "region": "here", "peers": []}),
        ),
        (
            "topology",
            json!({"epoch": "3", "regions": [{"name": "here"}]}),
        ),
        (
            "check",
            json!({"nodes": 1, "reports": [{"node": "only", "error": "", "usage": {}}]}),
        ),
        ("repair", json!({"node": "only", "running": false})),
        ("conflicts", json!({"conflicts": []})),
        ("sites", json!({"sites": []})),
    ] {
        let (status, _, reply) = ask(address, "POST", &format!("/v1/admin/{call}"), "{}").await;
        let reply = serde_json::from_str(&reply).unwrap();
        assert!(status == 200 && has(&reply, &expected), "{call}: {reply:#}");
    }
    let unknown = r#"{"name": "shop"}"#;
    let (status, _, reply) = ask(address, "POST", "/v1/admin/reset_site", unknown).await;
    assert!(status == 400 && reply.contains("INVALID"), "{reply}");
    let (status, head, page) = ask(address, "GET", "/ui", "").await;
    assert!(status == 200 && page.contains("<title>Hansa</title>"));
    assert!(head.contains("default-src 'none'"), "{head}");
    let (status, head, _) = ask(address, "GET", "/ui/console.js", "").await;
    assert!(status == 200 && head.contains("text/javascript"), "{head}");
    let (status, _, document) = ask(address, "GET", "/openapi.json", "").await;
    let document: Value = serde_json::from_str(&document).unwrap();
    assert_eq!((status, &document["openapi"]), (200, &json!("3.1.0")));
}

#[tokio::test]
async fn wrong_paths_and_methods_get_a_redirect_or_a_hint() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    for path in ["/", "/ui/"] {
        let (status, head, _) = ask(address, "GET", path, "").await;
        let to = head
            .lines()
            .find_map(|line| line.strip_prefix("location: "));
        // Resolve the relative location as a browser would.
        let to = to.map(|to| to.replace("../", "/"));
        let to = to.unwrap_or_default();
        assert_eq!((status, to.trim_start_matches('/')), (307, "ui"), "{path}");
    }
    for (method, path, expected, hint) in [
        ("GET", "/v1/kv/get", 405, "/v1/kv/get"),
        ("GET", "/v1/kv/put", 405, r#""value": "VALUE""#),
        ("GET", "/v1/kv/ada", 405, "/v1/kv/get"),
        ("PUT", "/v1/kv/ada", 405, "curl --json"),
        ("DELETE", "/v1/kv/ada", 405, "curl --json"),
        ("GET", "/v1/admin/status", 405, "/v1/admin/status"),
        ("GET", "/v1/kv/profiles/ada", 404, "/ui"),
        ("GET", "/v1/kv/", 404, "/v1/kv/CALL"),
        ("GET", "/v1", 404, "/openapi.json"),
        ("GET", "/status", 404, "/healthz"),
        ("GET", "/%3Cscript%3E", 404, "no endpoint at /%3Cscript%3E"),
        ("POST", "/get", 404, "/v1/kv/CALL"),
    ] {
        let (status, head, body) = ask(address, method, path, "").await;
        let reply: Value = serde_json::from_str(&body).unwrap();
        let message = reply["message"].as_str().unwrap();
        assert_eq!(status, expected, "{method} {path}");
        assert!(message.contains(hint), "{method} {path}: {message}");
        assert!(head.contains("application/json"), "{head}");
        assert_eq!(head.contains("allow: POST"), status == 405, "{head}");
    }
}

/// Reads events until the text `until` has arrived, and returns everything that was read.
async fn events(address: SocketAddr, path: &str, last_id: &str, until: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let head =
        format!("GET {path} HTTP/1.0\r\nhost: {address}\r\nlast-event-id: {last_id}\r\n\r\n");
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut came = Vec::new();
    while !String::from_utf8_lossy(&came).contains(until) || !came.ends_with(b"\n") {
        let more = socket.read_buf(&mut came).await.unwrap();
        assert!(more > 0, "{}", String::from_utf8_lossy(&came));
    }
    String::from_utf8(came).unwrap()
}

#[tokio::test]
async fn event_stream_resumes_after_the_last_event_id_and_reports_why_it_ends() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let path = "/v1/changes/profiles?key_prefix=a+%C3%A4&from=rows";
    let put = async |value: &str| {
        let request = json!({"keyspace": "profiles", "key": "a \u{e4}", "value": value});
        ask(address, "POST", "/v1/kv/put", &request.to_string()).await
    };
    put("first").await;
    let first = events(address, path, "", "first").await;
    assert!(first.contains("text/event-stream"), "{first}");
    let id = first
        .lines()
        .filter_map(|it| it.strip_prefix("id: "))
        .next_back()
        .unwrap();
    put("second\n\nid: forged").await;
    let second = events(address, path, id, "forged").await;
    assert!(
        !second.contains("first") && !second.contains("\nid: forged"),
        "{second}"
    );
    events(address, path, "damaged", "CURSOR_INVALID").await;
    assert_eq!(
        ask(address, "GET", "/v1/changes/profiles?kye=a", "")
            .await
            .0,
        400
    );
    node.service.begin_to_stop();
    let refused = events(address, path, id, "SHUTTING_DOWN").await;
    assert!(
        refused.contains(" 200 ") && refused.contains("event: refused"),
        "{refused}"
    );
}

/// Sends a request without a body, and returns the whole response.
async fn exchange(address: SocketAddr, request: &str, headers: &[&str]) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let head = format!("{request} HTTP/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).await.unwrap();
    text
}

const LOCALHOST: &str = "host: localhost";
const EVENT_SOURCE: &str = "accept: text/event-stream";

fn assert_contains(response: &str, parts: &[&str]) {
    for part in parts {
        assert!(response.contains(part), "no `{part}` in\n{response}");
    }
}

#[tokio::test]
async fn event_stream_reports_every_error_to_a_browser_as_an_event() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let stream = [" 200 ", "x-accel-buffering: no", "event: refused"];
    for (request, host, status, error) in [
        (
            "GET /v1/changes/mars",
            LOCALHOST,
            " 404 ",
            "UNKNOWN_KEYSPACE",
        ),
        (
            "GET /v1/changes/profiles?kye=a",
            LOCALHOST,
            " 400 ",
            "INVALID",
        ),
        (
            "GET /v1/changes/profiles?from=damaged",
            LOCALHOST,
            " 400 ",
            "CURSOR_INVALID",
        ),
        (
            "GET /v1/changes/profiles",
            "host: db.example",
            " 403 ",
            "allowed_hosts",
        ),
    ] {
        let response = exchange(address, request, &[host, EVENT_SOURCE]).await;
        assert_contains(&response, &stream);
        assert_contains(&response, &[error, r#""permanent":true"#]);
        assert_contains(&exchange(address, request, &[host]).await, &[status, error]);
    }
    node.service.begin_to_stop();
    let response = exchange(
        address,
        "GET /v1/changes/profiles",
        &[LOCALHOST, EVENT_SOURCE],
    )
    .await;
    assert_contains(&response, &stream);
    assert_contains(&response, &["SHUTTING_DOWN", r#""permanent":false"#]);
}

#[tokio::test]
async fn guard_sends_cors_headers_only_to_an_allowed_origin() {
    let node = run(TOPOLOGY).await;
    let allowed = HttpSettings {
        allowed_origins: vec!["https://shop.example".to_owned()],
        ..HttpSettings::default()
    };
    let address = serve_routes(routes(&node.service, &allowed).unwrap()).await;
    let wanted = "access-control-request-headers: content-type";
    for (request, expected) in [
        (
            "OPTIONS /v1/kv/put",
            "access-control-allow-headers: content-type",
        ),
        ("GET /v1/rows/profiles/ada", r#""found":false"#),
    ] {
        let headers = [LOCALHOST, "origin: https://shop.example", wanted];
        let granted = "access-control-allow-origin: https://shop.example";
        assert_contains(
            &exchange(address, request, &headers).await,
            &[granted, "vary: origin", expected],
        );
        let headers = [LOCALHOST, "origin: https://other.example", wanted];
        let response = exchange(address, request, &headers).await;
        assert!(
            response.contains(" 403 ") && !response.contains("access-control"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn guard_rejects_clients_on_a_connection_that_is_reserved_for_probes() {
    let node = run(TOPOLOGY).await;
    let reserved = routes(&node.service, &HttpSettings::default())
        .unwrap()
        .layer(axum::Extension(probes::Reserved));
    let address = serve_routes(reserved).await;
    let response = exchange(
        address,
        "GET /v1/changes/profiles",
        &[LOCALHOST, EVENT_SOURCE],
    )
    .await;
    assert_contains(&response, &[" 200 ", "OVERLOADED", r#""permanent":false"#]);
    let response = exchange(address, "GET /v1/rows/profiles/ada", &[LOCALHOST]).await;
    assert_contains(&response, &[" 429 ", "retry-after: 1", "OVERLOADED"]);
}

#[tokio::test]
async fn get_omits_the_value_if_the_caller_has_the_current_etag() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let post = async |call: &str, request: Value| -> Value {
        let path = format!("/v1/kv/{call}");
        serde_json::from_str(&ask(address, "POST", &path, &request.to_string()).await.2).unwrap()
    };
    let get = async |host: &str, known: &str| {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let head =
            format!("host: {host}\r\nif-none-match: \"other\", {known}\r\nconnection: close");
        let request =
            format!("GET /v1/rows/profiles/eu/a%20b?sort=home HTTP/1.1\r\n{head}\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        text
    };
    let row = |more: Value| {
        let mut row = json!({"keyspace": "profiles", "key": "eu/a b", "sort": "home"});
        row.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        row
    };
    assert!(get("localhost", "*").await.starts_with("HTTP/1.1 404"));
    let etag = post("put", row(json!({"value": "Lyon"}))).await["etag"].take();
    let first = get("localhost", "").await;
    assert!(
        first.starts_with("HTTP/1.1 200") && first.contains("Lyon"),
        "{first}"
    );
    let tag = first
        .lines()
        .find_map(|it| it.strip_prefix("etag: "))
        .unwrap();
    let second = get("localhost", tag).await;
    assert!(
        second.starts_with("HTTP/1.1 304") && !second.contains("Lyon"),
        "{second}"
    );
    assert!(get("db.example", "").await.starts_with("HTTP/1.1 403"));

    let unless = row(json!({"options": {"unless_etag": etag}}));
    let same = post("get", unless.clone()).await;
    assert_eq!((&same["found"], same.get("value")), (&json!(true), None));
    assert_eq!(
        post("delete", unless.clone()).await["field"],
        "options.unless_etag"
    );
    post("put", row(json!({"value": "Bonn"}))).await;
    assert_eq!(post("get", unless).await["value"], "Bonn");
    assert!(get("localhost", tag).await.contains("Bonn"));
}

#[tokio::test]
async fn body_is_not_parsed_with_too_many_items_or_without_credentials() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let many = format!(r#"{{"items": [{}{{}}]}}"#, "{},".repeat(20_000));
    for path in ["/v1/kv/batch_write", "/v1/admin/repair", "/ui/tables/Scan"] {
        let (status, _, body) = ask(address, "POST", path, &many).await;
        assert!(
            status == 400 && body.contains("too many items"),
            "{path}: {body}"
        );
    }

    let mut nobody = crate::access::rules::Rules::default();
    nobody.version = 1;
    node.service.access().take(&nobody).unwrap();
    for path in [
        "/v1/kv/batch_write",
        "/v1/kv/query",
        "/v1/admin/repair",
        "/ui/tables/Scan",
    ] {
        assert_eq!(ask(address, "POST", path, &many).await.0, 401, "{path}");
    }
    // A small request is parsed, so that its rejection is counted in its keyspace.
    let keyspace = node
        .service
        .names()
        .keyspace_name(hansa_consistency::key::KeyspaceId(0))
        .to_owned();
    let get = json!({"keyspace": keyspace, "key": "k"}).to_string();
    assert_eq!(ask(address, "POST", "/v1/kv/get", &get).await.0, 401);
    let text = node.service.metrics.encode().unwrap().to_lowercase();
    let labels = [keyspace.as_str(), "get", "unauthenticated"].map(|it| format!("\"{it}\""));
    assert!(
        text.lines()
            .any(|line| labels.iter().all(|it| line.contains(it))),
        "{text}"
    );
    // A rejected body is counted under the call that the router has decoded from the path.
    assert_eq!(ask(address, "POST", "/v1/kv/cl%65ar", &many).await.0, 401);
    let text = node.service.metrics.encode().unwrap().to_lowercase();
    let is_counted =
        |line: &str| line.contains("\"clear\"") && line.contains("\"unauthenticated\"");
    assert!(text.lines().any(is_counted), "{text}");
    assert_eq!(ask(address, "POST", "/v1/kv/request_id", "{}").await.0, 200);
    assert_eq!(
        ask(address, "POST", "/v1/kv/request_id", &many).await.0,
        401
    );
}

#[tokio::test]
async fn full_budget_rejects_a_large_body_and_serves_a_small_one() {
    let node = run(TOPOLOGY).await;
    let address = serve(&node).await;
    let (part, bytes) = (
        crate::driver::BudgetPart::Requests,
        crate::limits::BUDGET_PART_BYTES,
    );
    let _held = node
        .service
        .budget()
        .force(part, crate::driver::Holder::fresh(), bytes);
    let large = format!("{{{}}}", " ".repeat(100_000));
    let (status, _, body) = ask(address, "POST", "/v1/admin/topology", &large).await;
    assert!(status == 429 && body.contains("OVERLOADED"), "{body}");
    assert_eq!(
        ask(address, "POST", "/v1/admin/topology", "{}").await.0,
        200
    );
}
