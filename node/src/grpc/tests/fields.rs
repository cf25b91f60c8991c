//! Tests of grants and reads that are limited to some fields.
//!
//! The rows have a marker in their hidden fields. [`Client::call`] searches every reply and error for it, also inside tokens and cursors.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Buf as _, BufMut as _, Bytes};
use hansa_consistency::changes::Cursor;
use hansa_consistency::key::{Field, FieldType};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::*;
use crate::access::rules::Rules;
use crate::cipher::hex;
use crate::json::Messages;
use crate::service::security::gate::CALLS;

const MARKER: &str = "MARKER";
const DENIED: &str = "ACCESS_DENIED";
const WHOLE: &str = r#"{"email":"MARKER","town":"Lyon"}"#;
const PROJECTED: &str = r#"{"town":"Lyon"}"#;

const MORE_KEYSPACES: &str = r#"
[[keyspaces]]
name = "people"
type = "map"
default_level = "eventual"
shards = 2
[[keyspaces]]
name = "dead"
type = "register"
default_level = "eventual"
"#;

const GRANTS: &str = r#"
    { may = ["read", "write"], keyspace = "profiles", fields = ["town"] },
    { may = ["read", "write"], keyspace = "people", fields = ["town", "tags"] },
    { may = ["update"], keyspace = "people", fields = ["debt"] },
    { may = ["read"], keyspace = "dead" },
    { may = ["status", "metrics"] },
"#;

#[derive(Clone, Copy, Debug)]
enum Transport {
    Unary,
    Pipe,
    Http,
}

const TRANSPORTS: [Transport; 3] = [Transport::Unary, Transport::Pipe, Transport::Http];

/// A gRPC codec that passes encoded messages through, so that one function can make every call.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length = input.remaining();
        Ok(Some(input.copy_to_bytes(length)))
    }
}

/// Whether a reply contains the marker as text, in hexadecimal or in base64.
fn has_marker(reply: &Value) -> bool {
    match reply {
        Value::String(text) => {
            let decoded = [STANDARD.decode(text), URL_SAFE_NO_PAD.decode(text)];
            let mut decoded = decoded.into_iter().flatten();
            text.contains(MARKER)
                || text.contains(&hex(MARKER.as_bytes()))
                || decoded.any(|it| String::from_utf8_lossy(&it).contains(MARKER))
        }
        Value::Array(items) => items.iter().any(has_marker),
        Value::Object(members) => members.values().any(has_marker),
        _ => false,
    }
}

/// A node with rows that contain the marker, and a client of that node.
struct Client {
    node: Running,
    http: SocketAddr,
    pool: DescriptorPool,
    messages: Messages,
}

impl Client {
    /// Starts a node without access rules, and writes the rows.
    async fn start() -> Client {
        let node = run(&format!("{ALONE}{MORE_KEYSPACES}")).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = listener.local_addr().unwrap();
        let routes =
            crate::http::routes(&node.service, &crate::settings::HttpSettings::default()).unwrap();
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let client = Client {
            node,
            http,
            pool: DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET).unwrap(),
            messages: Messages::new().unwrap(),
        };
        for (key, sort, value) in [
            ("ada", "", WHOLE),
            ("bob", "sort", WHOLE),
            ("text", "", MARKER),
        ] {
            let put = json!({"keyspace": "profiles", "key": key, "sort": sort, "value": value});
            client.prepare("put", put).await;
        }
        // Equal values are not a conflict.
        let other = WHOLE.replace("email", "phone");
        let lost = conflicts::foreign(&client.node, b"bob", other.as_bytes());
        client.node.service.merge_page(lost, None).await.unwrap();
        for (name, value) in [("email", MARKER), ("town", "Lyon"), ("zMARKER", MARKER)] {
            let put = map(json!({"field": {"register": name}, "value": value}));
            client.prepare("put", put).await;
        }
        for (name, element) in [(MARKER, MARKER), ("tags", "a"), ("tags", "b")] {
            let add = map(json!({"field": {"set": name}, "add": element}));
            client.prepare("update", add).await;
        }
        // This call waits until the streams have the rows.
        for keyspace in ["profiles", "people"] {
            let rows = json!({"keyspace": keyspace, "rows": true});
            client.prepare("changes", rows).await;
        }
        client
    }

    /// Makes a call that must succeed, and whose reply may contain the marker.
    async fn prepare(&self, name: &str, request: Value) -> Value {
        let reply = self.post(&format!("/v1/kv/{name}"), &request).await;
        assert!(reply["reason"].is_null(), "{name} {request}: {reply}");
        reply
    }

    /// Gives these grants to all callers.
    fn restrict(&self, grants: &str) {
        let text = format!("roles.r = [{grants}]\nusers.anonymous.roles = [\"r\"]");
        let mut rules: Rules = toml::from_str(&text).unwrap();
        rules.version = self.node.service.access().version().unwrap_or(0) + 1;
        self.node.service.access().take(&rules).unwrap();
    }

    /// Sends an HTTP request, and returns the response up to the first occurrence of `end`, or up to its end.
    async fn exchange(&self, method: &str, path: &str, body: &str, end: Option<&str>) -> String {
        let mut socket = TcpStream::connect(self.http).await.unwrap();
        let (host, length) = (self.http, body.len());
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        loop {
            let count = socket.read_buf(&mut response).await.unwrap();
            let text = String::from_utf8_lossy(&response);
            if count == 0 || end.is_some_and(|it| text.contains(it)) {
                return text.into_owned();
            }
        }
    }

    async fn post(&self, path: &str, request: &Value) -> Value {
        let response = self
            .exchange("POST", path, &request.to_string(), None)
            .await;
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    /// Sends one message to a method of any kind, and returns all replies.
    async fn stream(
        &self,
        method: &MethodDescriptor,
        request: Vec<u8>,
    ) -> Result<Vec<Value>, Status> {
        let mut grpc = tonic::client::Grpc::new(channel(self.node.clients).await);
        grpc.ready().await.unwrap();
        let path: axum::http::uri::PathAndQuery = path_of(method).parse().unwrap();
        let replies = grpc.server_streaming(tonic::Request::new(request), path, Raw);
        let (mut replies, mut all) = (replies.await?.into_inner(), Vec::new());
        while let Some(bytes) = replies.message().await? {
            let reply = DynamicMessage::decode(method.output(), bytes).unwrap();
            all.push(self.messages.write(method.output().name(), &reply).unwrap());
        }
        Ok(all)
    }

    /// Returns the last reply of a gRPC call, or its error.
    async fn grpc(&self, method: &MethodDescriptor, request: Vec<u8>) -> Value {
        match self.stream(method, request).await {
            Ok(mut replies) => {
                assert!(!replies.iter().any(has_marker), "{replies:?}");
                replies.pop().unwrap()
            }
            Err(status) => {
                let info = status.get_details_error_info();
                let (reason, metadata) =
                    info.map(|it| (it.reason, it.metadata)).unwrap_or_default();
                json!({"reason": reason, "metadata": metadata, "message": status.message()})
            }
        }
    }

    /// Makes a call, and checks that its reply or error does not contain the marker.
    async fn call(
        &self,
        transport: Transport,
        method: &MethodDescriptor,
        request: &Value,
    ) -> Value {
        let reply = if method.parent_service().name() == "Kv" {
            self.call_kv(transport, method, request).await
        } else if matches!(transport, Transport::Http) {
            let path = path_of(method);
            let name = CALLS.iter().find(|it| it.0 == path).unwrap().1;
            self.post(&format!("/v1/admin/{name}"), request).await
        } else {
            let message = DynamicMessage::deserialize(method.input(), request.clone()).unwrap();
            self.grpc(method, message.encode_to_vec()).await
        };
        let name = method.name();
        assert!(
            !has_marker(&reply),
            "{name} {request} over {transport:?}: {reply}"
        );
        reply
    }

    async fn call_kv(
        &self,
        transport: Transport,
        method: &MethodDescriptor,
        request: &Value,
    ) -> Value {
        let pipe = self.method("Pipe");
        let fields: Vec<_> = pipe.input().fields().collect();
        let is_call =
            |it: &&prost_reflect::FieldDescriptor| it.kind().as_message() == Some(&method.input());
        let field = fields.iter().find(is_call).unwrap();
        let name = field.name();
        let piped = json!({"id": 1, name: request});
        let piped: v1::PipeRequest = self.messages.read("PipeRequest", piped).unwrap();
        let piped = piped.encode_to_vec();
        match transport {
            Transport::Http => self.post(&format!("/v1/kv/{name}"), request).await,
            Transport::Pipe => {
                let mut reply = self.grpc(&pipe, piped).await;
                let body = if reply["error"].is_object() {
                    "error"
                } else {
                    name
                };
                reply[body].take()
            }
            Transport::Unary => {
                let piped = DynamicMessage::decode(pipe.input(), &piped[..]).unwrap();
                let message = piped.get_field(field).as_message().unwrap().encode_to_vec();
                self.grpc(method, message).await
            }
        }
    }

    fn method(&self, name: &str) -> MethodDescriptor {
        let service = self.pool.get_service_by_name("hansa.v1.Kv").unwrap();
        let methods: Vec<_> = service.methods().collect();
        methods.into_iter().find(|it| it.name() == name).unwrap()
    }

    async fn kv(&self, name: &str, request: Value) -> Value {
        self.call(Transport::Http, &self.method(name), &request)
            .await
    }
}

fn path_of(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// The key for which [`row_in`] omits the member `key`.
const ALL_KEYS: &str = "*";

fn row_in(keyspace: &str, mut request: Value) -> Value {
    request["keyspace"] = keyspace.into();
    if request["key"].is_null() {
        request["key"] = "ada".into();
    } else if request["key"] == ALL_KEYS {
        request.as_object_mut().unwrap().remove("key");
    }
    request
}

/// A request for the register `ada`, unless it names another key.
fn register(request: Value) -> Value {
    row_in("profiles", request)
}

/// A request for the map `ada`, unless it names another key.
fn map(request: Value) -> Value {
    row_in("people", request)
}

/// The requests that test a method, each with a string that its reply must contain. Every method of the client port needs a case.
fn cases(service: &str, method: &str, transport: Transport) -> Vec<(Value, &'static str)> {
    let unused = format!("unused-{method}-{transport:?}");
    let (email, town) = (json!({"register": "email"}), json!({"register": "town"}));
    let hidden_set = json!({"set": "friends"});
    let consumer = |keyspace: &str| format!("{keyspace}-{transport:?}");
    let pull = |keyspace: &str| json!({"keyspace": keyspace, "consumer": consumer(keyspace), "wait_ms": 20_000});
    let withheld = r#""withheld":true"#;
    match (service, method) {
        ("Kv", "Get") => vec![
            (register(json!({})), "Lyon"),
            (register(json!({"options": {"level": "strong"}})), "Lyon"),
            (
                register(json!({"options": {"fields": ["email"]}})),
                r#""value":"{}""#,
            ),
            (register(json!({"key": "text"})), "NOT_JSON_OBJECT"),
            (map(json!({"field": town})), "Lyon"),
            (map(json!({"field": email})), DENIED),
            (map(json!({"field": hidden_set, "element": "x"})), DENIED),
        ],
        ("Kv", "BatchGet") => vec![
            (
                json!({"keyspace": "profiles", "keys": [{"key": "ada"}, {"key": "none"}]}),
                "Lyon",
            ),
            (
                json!({"keyspace": "profiles", "keys": [{"key": "ada"}, {"key": "text"}]}),
                "NOT_JSON_OBJECT",
            ),
            (
                json!({"keyspace": "profiles", "keys": [{"key": "ada"}, {"key": "text"}]}),
                "keys[1] of the request",
            ),
            (
                json!({"keyspace": "people", "keys": [{"key": "ada", "field": town}, {"key": "ada", "field": email}]}),
                DENIED,
            ),
        ],
        ("Kv", "BatchWrite") => {
            let batch =
                |keyspace: &str, item: Value| json!({"keyspace": keyspace, "items": [item]});
            vec![
                (
                    batch(
                        "profiles",
                        json!({"key": unused, "put": PROJECTED, "expect_absent": true}),
                    ),
                    r#""durable_regions":["here"]"#,
                ),
                (
                    batch("profiles", json!({"key": "ada", "put": PROJECTED})),
                    DENIED,
                ),
                (
                    batch("profiles", json!({"key": "new", "put": WHOLE})),
                    DENIED,
                ),
                (
                    batch("profiles", json!({"key": "ada", "delete": true})),
                    DENIED,
                ),
                (
                    batch(
                        "profiles",
                        json!({"key": "ada", "put": "{}", "expect_value": WHOLE}),
                    ),
                    DENIED,
                ),
                (
                    batch(
                        "profiles",
                        json!({"key": "ada", "put": "{}", "expect_absent": true}),
                    ),
                    "CONDITION_FAILED",
                ),
                (
                    batch("people", json!({"key": "ada", "field": email, "put": "x"})),
                    DENIED,
                ),
                (
                    batch(
                        "people",
                        json!({"key": "ada", "field": {"counter": "debt"}, "increment": 1}),
                    ),
                    r#""etag":"""#,
                ),
            ]
        }
        ("Kv", "Put") => vec![
            (register(json!({"value": PROJECTED})), DENIED),
            (
                register(json!({"value": r#"{"town":1,"MARKER":2}"#})),
                DENIED,
            ),
            (register(json!({"value": MARKER})), DENIED),
            (map(json!({"field": email, "value": "x"})), DENIED),
        ],
        ("Kv", "Delete") => vec![
            (register(json!({})), DENIED),
            (map(json!({"field": email})), DENIED),
        ],
        ("Kv", "Clear") => vec![(register(json!({})), DENIED), (map(json!({})), DENIED)],
        ("Kv", "CompareAndSet") => vec![
            (
                register(json!({"expect_absent": true, "value": "{}"})),
                "current",
            ),
            (
                register(json!({"key": "text", "expect_absent": true, "value": "{}"})),
                "CONDITION_FAILED",
            ),
            (
                register(json!({"key": unused, "expect_absent": true, "value": PROJECTED})),
                "header",
            ),
            (
                register(json!({"expect_etag": "a", "value": PROJECTED})),
                DENIED,
            ),
            (register(json!({"expect_absent": true})), DENIED),
            (
                register(json!({"expect_value": WHOLE, "value": "{}"})),
                DENIED,
            ),
            (
                register(json!({"key": "none", "expect_absent": true, "value": WHOLE})),
                DENIED,
            ),
            (
                map(json!({"field": email, "expect_absent": true, "value": "x"})),
                DENIED,
            ),
        ],
        ("Kv", "Update") => vec![
            (
                map(json!({"field": {"counter": "debt"}, "increment": 1})),
                r#""etag":"""#,
            ),
            (map(json!({"field": hidden_set, "add": "x"})), DENIED),
        ],
        ("Kv", "Atomic") => vec![
            (register(json!({"changes": [{"put": PROJECTED}]})), DENIED),
            (
                register(json!({"changes": [{"put": "{}"}, {"sort": "s", "put": WHOLE}]})),
                DENIED,
            ),
            (register(json!({"changes": [{"delete": true}]})), DENIED),
            (map(json!({"changes": [{"delete": true}]})), "WRONG_TYPE"),
        ],
        ("Kv", "Transact") => {
            // The first item is in another keyspace, whose grant has all fields.
            let first = row_in("dead", json!({"read": true}));
            let with = |item: Value| json!({"items": [first, item]});
            let narrowed = json!({"items": [register(json!({"read": true}))], "options": {"fields": ["email"]}});
            vec![
                (with(register(json!({"read": true}))), "Lyon"),
                (narrowed, r#""value":"{}""#),
                (
                    with(register(json!({"key": "text", "read": true}))),
                    "NOT_JSON_OBJECT",
                ),
                (with(register(json!({"found": false}))), "CONDITION_FAILED"),
                (
                    with(register(json!({"key": "text", "found": false}))),
                    "CONDITION_FAILED",
                ),
                (
                    with(register(
                        json!({"key": unused, "found": false, "put": PROJECTED}),
                    )),
                    "header",
                ),
                (with(register(json!({"put": PROJECTED}))), DENIED),
                (with(register(json!({"value": WHOLE}))), DENIED),
                (with(register(json!({"at_least": 1}))), DENIED),
                (with(register(json!({"add": 0}))), DENIED),
                (with(register(json!({"put": WHOLE}))), DENIED),
                (with(register(json!({"delete": true}))), DENIED),
                (
                    with(map(json!({"field": town, "value": "Lyon", "read": true}))),
                    "Lyon",
                ),
                (with(map(json!({"field": email, "read": true}))), DENIED),
                (with(map(json!({"field": email, "found": true}))), DENIED),
                (with(map(json!({"field": email, "put": "x"}))), DENIED),
            ]
        }
        ("Kv", "Touch") => vec![
            (register(json!({"ttl_ms": 60_000})), DENIED),
            (
                map(json!({"field": town, "ttl_ms": 60_000})),
                r#""found":true"#,
            ),
            (map(json!({"field": email, "ttl_ms": 60_000})), DENIED),
        ],
        ("Kv", "Scan") => vec![
            (register(json!({"key": ALL_KEYS})), "Lyon"),
            (register(json!({"key": "text"})), withheld),
            (map(json!({"key": ALL_KEYS})), "Lyon"),
            (map(json!({"range": {"select": "keys"}})), "town"),
            (map(json!({"range": {"select": "count"}})), r#""count":"3""#),
            (
                map(json!({"key": ALL_KEYS, "range": {"select": "partition_keys"}})),
                "ada",
            ),
        ],
        ("Kv", "Members") => vec![
            (map(json!({"field": {"set": "tags"}})), r#"["a","b"]"#),
            (map(json!({"field": hidden_set})), DENIED),
        ],
        ("Kv", "QueryIndex") => {
            let query = |keyspace: &str, index: &str, values: &[&str]| {
                let mut request = json!({"keyspace": keyspace, "index": index, "page_size": 1});
                if !values.is_empty() {
                    request["match"] = json!(values);
                }
                request
            };
            vec![
                (query("profiles", "town", &["Lyon"]), "Lyon"),
                (query("profiles", "town", &[]), "Lyon"),
                (query("profiles", "email", &["guess"]), DENIED),
                (query("profiles", "email", &[]), DENIED),
                (query("profiles", "value", &["guess"]), DENIED),
                (query("people", "town", &["Lyon"]), "Lyon"),
                (query("people", "town", &[]), "Lyon"),
                (query("people", "email", &["guess"]), DENIED),
            ]
        }
        ("Kv", "Indexes") => vec![
            (json!({}), "/email"),
            (
                json!({"keyspace": "profiles", "name": "email", "verify": true}),
                "UNAUTHENTICATED",
            ),
        ],
        ("Kv", "Changes") => vec![
            (register(json!({"rows": true})), "Lyon"),
            (register(json!({"key": "text", "rows": true})), withheld),
            (
                register(json!({"rows": true, "options": {"level": "strong"}})),
                "Lyon",
            ),
            (
                register(json!({"rows": true, "options": {"level": "stable"}})),
                "cursor",
            ),
            (map(json!({"rows": true})), "Lyon"),
        ],
        ("Kv", "Pull") => vec![
            (pull("profiles"), "Lyon"),
            (pull("people"), r#""set":"tags""#),
            (
                json!({"keyspace": "profiles", "consumer": "with-letters"}),
                DENIED,
            ),
        ],
        ("Kv", "Ack") => vec![(
            json!({"keyspace": "people", "consumer": consumer("people")}),
            "lost",
        )],
        ("Kv", "Consumers") => vec![(json!({"name": consumer("people")}), "slices")],
        ("Kv", "Overlap") => vec![(map(json!({"other_key": "ada"})), "WRONG_TYPE")],
        // All cases above also run on a Pipe.
        ("Kv", "Pipe") => Vec::new(),
        ("Admin", "Conflicts") => vec![
            (json!({"values": true}), "Lyon"),
            (json!({}), r#""value_bytes":"0""#),
        ],
        // These calls return no values. The user may make some of them.
        ("Admin", "Status" | "Topology" | "Metrics" | "HotKeys" | "Repair" | "Compact")
        | ("Admin", "ChangeKeyspaces")
        | ("Cluster", "Check" | "Join")
        | ("Security", "Keys")
        | ("Sites", "List" | "Describe") => vec![(json!({}), "")],
        // These calls need a permission that a grant with `fields` cannot have.
        (
            "Admin",
            "ReadShard" | "ReadLog" | "MergePage" | "RestoreProgress" | "RestoreRows" | "UndoRows",
        )
        | ("Admin", "Digest" | "SetLink" | "EvictRegion" | "SetDefaultLevel" | "Drain")
        | ("Admin", "ConfirmTime" | "RecordRestore")
        | ("Cluster", "ApplyTopology")
        | ("Security", "Access" | "SetAccess" | "Residency" | "Audit" | "Erase")
        | ("Sites", "Download" | "Upload" | "Reset") => vec![(json!({}), "UNAUTHENTICATED")],
        _ => panic!("{service}.{method} needs a case which shows that it reveals no hidden field"),
    }
}

#[tokio::test]
async fn no_call_reveals_a_hidden_field() {
    let client = Client::start().await;
    for keyspace in ["profiles", "people"] {
        for transport in TRANSPORTS {
            let (name, spec) = (
                format!("{keyspace}-{transport:?}"),
                json!({"keyspace": keyspace, "slices": 1}),
            );
            client
                .prepare(
                    "consumers",
                    json!({"name": name, "create": spec, "rows": true}),
                )
                .await;
        }
    }
    let spec = json!({"keyspace": "profiles", "dead_letters": "dead"});
    client
        .prepare("consumers", json!({"name": "with-letters", "create": spec}))
        .await;
    assert!(has_marker(
        &client.prepare("get", register(json!({}))).await
    ));

    client.node.allow_indexes();
    for (keyspace, name, source) in [
        ("profiles", "town", "/town"),
        ("profiles", "email", "/email"),
        ("profiles", "value", "value"),
        ("people", "town", "value"),
        ("people", "email", "value"),
    ] {
        let mut spec = json!({"match": [{"source": source, "type": "string"}]});
        if keyspace == "people" {
            spec["map_field"] = name.into();
        }
        client.node.create_index(keyspace, name, spec).await;
    }
    client.restrict(GRANTS);
    let services = client.pool.services();
    for service in services.filter(|it| it.package_name() == "hansa.v1" && it.name() != "Peer") {
        for method in service.methods() {
            for transport in TRANSPORTS {
                for (request, expected) in cases(service.name(), method.name(), transport) {
                    let reply = client.call(transport, &method, &request).await.to_string();
                    let name = method.name();
                    assert!(
                        reply.contains(expected),
                        "{name} {request} over {transport:?}: {reply}"
                    );
                }
            }
        }
    }
    for (path, end) in [
        ("/v1/rows/profiles/ada", None),
        ("/v1/changes/profiles?from=rows", Some("\n\n")),
        (
            "/v1/changes/people?from=rows&level=eventual&fields=town,email",
            Some("\n\n"),
        ),
    ] {
        let response = client.exchange("GET", path, "", end).await;
        assert!(
            response.contains("Lyon") && !response.contains(MARKER),
            "{response}"
        );
    }

    // No rejected write was applied.
    client.restrict(r#"{ may = ["read"] }"#);
    assert_eq!(
        client.prepare("get", register(json!({}))).await["value"],
        WHOLE
    );
    let email = map(json!({"field": {"register": "email"}}));
    assert_eq!(client.prepare("get", email).await["value"], MARKER);
}

#[tokio::test]
async fn page_tokens_and_cursors_skip_hidden_fields() {
    let client = Client::start().await;
    // One read of a scan ends inside each of these sets.
    for name in ["friends", "visitors"] {
        for number in 0..300 {
            let add = map(json!({"field": {"set": name}, "add": format!("{MARKER}{number}")}));
            client.prepare("update", add).await;
        }
    }
    client.restrict(GRANTS);
    for (key, descending) in [(ALL_KEYS, false), ("ada", false), ("ada", true)] {
        let mut request =
            map(json!({"key": key, "page_size": 1, "range": {"descending": descending}}));
        let mut found = Vec::new();
        loop {
            let page = client.kv("Scan", request.clone()).await;
            for row in page["rows"].as_array().unwrap() {
                let content = row["value"].as_str().or(row["element"].as_str());
                found.push(content.unwrap().to_owned());
            }
            if page["next_page_token"] == "" {
                break;
            }
            request["page_token"] = page["next_page_token"].clone();
        }
        if descending {
            found.reverse();
        }
        assert_eq!(found, ["a", "b", "Lyon"]);
    }

    // A cursor that points into a hidden set moves to the next visible field.
    let service = &client.node.service;
    let target = crate::wire::target(&service.names(), "people").unwrap();
    let field = Field {
        name: "friends".into(),
        field_type: FieldType::Set,
        element: MARKER.into(),
    };
    let row = target
        .any_row(b"ada", b"", Some(&field.encode()[..]))
        .unwrap();
    let start = client.kv("Changes", map(json!({"rows": true}))).await;
    let start = URL_SAFE_NO_PAD
        .decode(start["cursor"].as_str().unwrap())
        .unwrap();
    let cluster = service.names().cluster();
    let mut cursor = Cursor::decode((cluster, target.id), service.driver.now(), &start).unwrap();
    cursor.place = Some(row.as_bytes().clone());
    let cursor = URL_SAFE_NO_PAD.encode(cursor.encode(cluster, target.id));
    let page = client.kv("Changes", map(json!({"cursor": cursor}))).await;
    assert_eq!(page["changes"].as_array().unwrap().len(), 3, "{page}");
}

#[tokio::test]
async fn each_row_of_a_scan_or_stream_gets_the_fields_of_its_own_key() {
    let client = Client::start().await;
    let value = r#"{"age":36,"email":"e","town":"Lyon"}"#;
    for key in ["k/de", "k/open", "k/us"] {
        client
            .prepare("put", register(json!({"key": key, "value": value})))
            .await;
    }
    client.restrict(
        r#"{ may = ["read"], keyspace = "profiles", fields = ["town"] },
           { may = ["read"], keyspace = "profiles", prefix = "k/de", fields = ["age"] },
           { may = ["read"], keyspace = "profiles", prefix = "k/open" }"#,
    );
    let scan = json!({"keyspace": "profiles", "key_prefix": "k/"});
    let stream = json!({"keyspace": "profiles", "key_prefix": "k/", "rows": true});
    for (name, request, list) in [("Scan", scan, "rows"), ("Changes", stream, "changes")] {
        let page = client.kv(name, request).await;
        let reported = &page["header"]["receipt"]["projection"]["fields"];
        assert_eq!(*reported, json!(["age", "town"]));
        let rows = page[list].as_array().unwrap();
        for (key, expected) in [
            ("k/de", r#"{"age":36,"town":"Lyon"}"#),
            ("k/open", value),
            ("k/us", PROJECTED),
        ] {
            let row = rows.iter().find(|it| it["key"] == key).unwrap();
            assert_eq!(row["value"], expected);
            let got = client.kv("Get", register(json!({"key": key}))).await;
            assert_eq!(got["value"], expected);
        }
    }
}

#[tokio::test]
async fn any_client_can_request_fewer_fields_in_a_read() {
    let client = Client::start().await;
    let town = json!({"fields": ["town"]});
    let row = client.kv("Get", register(json!({"options": town}))).await;
    assert_eq!(row["value"], PROJECTED);
    assert_eq!(row["header"]["receipt"]["projection"], town);
    let page = client.kv("Scan", map(json!({"options": town}))).await;
    assert_eq!(page["rows"].as_array().unwrap().len(), 1);
    let too_many = json!({"fields": vec!["a"; crate::limits::FIELDS_MAX + 1]});
    for (name, request, reason) in [
        (
            "Put",
            register(json!({"value": "{}", "options": town})),
            "INVALID",
        ),
        ("Get", register(json!({"options": too_many})), "INVALID"),
        (
            "Get",
            map(json!({"field": {"register": "email"}, "options": town})),
            "INVALID",
        ),
        (
            "Get",
            row_in("stock", json!({"options": town})),
            "WRONG_TYPE",
        ),
    ] {
        let error = client.kv(name, request).await;
        assert_eq!(error["reason"], reason, "{error}");
        assert_eq!(error["field"], "options.fields");
    }
}

#[tokio::test]
async fn grant_with_fields_allows_nothing_in_a_keyspace_of_another_type() {
    let client = Client::start().await;
    client.restrict(r#"{ may = ["read"], keyspace = "stock", fields = ["town"] }"#);
    let error = client.kv("Get", row_in("stock", json!({}))).await;
    assert_eq!(error["reason"], "UNAUTHENTICATED");
}

/// Creates a consumer of `profiles` that starts with the existing rows.
fn create_request(name: &str, key_prefix: &str) -> Value {
    let mut spec = json!({"keyspace": "profiles", "slices": 1, "tries": 1, "dead_letters": "dead"});
    if !key_prefix.is_empty() {
        spec["key_prefix"] = key_prefix.into();
    }
    json!({"name": name, "create": spec, "rows": true})
}

fn pull_request(name: &str) -> Value {
    json!({"keyspace": "profiles", "consumer": name, "wait_ms": 20_000})
}

#[tokio::test]
async fn grant_with_a_prefix_allows_only_the_consumers_within_that_prefix() {
    let client = Client::start().await;
    for (name, key_prefix) in [("own", "ad"), ("other", "b"), ("whole", "")] {
        client
            .prepare("consumers", create_request(name, key_prefix))
            .await;
    }
    let foreign = client.prepare("pull", pull_request("other")).await;
    let ack = |name: &str, page: &Value| json!({"keyspace": "profiles", "consumer": name, "done": [page["deliveries"][0]["handle"]]});

    client
        .restrict(r#"{ may = ["read"], keyspace = "profiles", prefix = "a", fields = ["town"] }"#);
    client
        .prepare("consumers", create_request("own", "ad"))
        .await;
    let page = client.kv("Pull", pull_request("own")).await;
    assert_eq!(
        page["deliveries"][0]["change"]["value"], PROJECTED,
        "{page}"
    );
    assert_eq!(client.kv("Ack", ack("own", &page)).await["lost"], json!([]));

    // A consumer outside the grant cannot be distinguished from a missing consumer.
    let not_pulled = client.kv("Pull", pull_request("missing")).await;
    assert_eq!(not_pulled["reason"], DENIED);
    let not_created = client.kv("Consumers", create_request("missing", "a")).await;
    for name in ["other", "whole"] {
        let error = client.kv("Pull", pull_request(name)).await;
        assert_eq!(error["message"], not_pulled["message"], "{error}");
        let error = client.kv("Consumers", create_request(name, "a")).await;
        assert_eq!(error["reason"], not_created["reason"], "{error}");
    }
    let reply = client.kv("Ack", ack("other", &foreign)).await;
    assert_eq!(reply["lost"].as_array().unwrap().len(), 1, "{reply}");

    // The dead letters would reveal the hidden fields, unless the grant covers all fields.
    for (fields, reason) in [(r#", fields = ["town"]"#, json!(DENIED)), ("", Value::Null)] {
        client.restrict(&format!(
            r#"{{ may = ["read"], keyspace = "profiles", prefix = "a"{fields} }},
               {{ may = ["read"], keyspace = "dead" }},
               {{ may = ["read"], keyspace = "people", fields = ["town"] }}"#
        ));
        let request = json!({"keyspace": "profiles", "consumer": "own"});
        assert_eq!(client.kv("Pull", request).await["reason"], reason);
    }
}

#[tokio::test]
async fn waiting_pull_does_not_follow_a_consumer_that_is_replaced_with_other_keys() {
    let client = Client::start().await;
    client
        .prepare("consumers", create_request("c", "none"))
        .await;
    // The second grant lets the test create the other consumer. It does not apply to pulls, whose level is eventual.
    client.restrict(
        r#"{ may = ["read"], keyspace = "profiles", prefix = "none" },
           { may = ["read"], keyspace = "profiles", levels = ["session"] },
           { may = ["operate"] }"#,
    );
    let request = json!({"keyspace": "profiles", "consumer": "c"});
    client.prepare("pull", request).await;
    let replace = async {
        client
            .prepare("consumers", json!({"name": "c", "delete": true}))
            .await;
        let mut create = create_request("c", "");
        create["options"] = json!({"level": "session"});
        client.prepare("consumers", create).await;
    };
    let (reply, ()) = tokio::join!(client.kv("Pull", pull_request("c")), replace);
    assert_eq!(reply["reason"], DENIED, "{reply}");
}

#[tokio::test]
async fn retry_skips_the_dead_letters_of_an_earlier_consumer_with_other_keys() {
    let client = Client::start().await;
    for (sort, key) in [("00/1", "bob"), ("00/2", "none/1")] {
        let letter = json!({"change": {"kind": "put", "key": key, "value": "v"}});
        let put =
            json!({"keyspace": "dead", "key": "c", "sort": sort, "value": letter.to_string()});
        client.prepare("put", put).await;
    }
    client
        .prepare("consumers", create_request("c", "none"))
        .await;
    client
        .prepare("consumers", json!({"name": "c", "retry": true}))
        .await;
    let page = client.prepare("pull", pull_request("c")).await;
    let deliveries = page["deliveries"].as_array().unwrap();
    assert_eq!(deliveries.len(), 1, "{page}");
    assert_eq!(deliveries[0]["change"]["key"], "none/1");
}

#[tokio::test]
async fn another_grant_without_fields_allows_deleting_a_register() {
    let client = Client::start().await;
    client.restrict(
        r#"{ may = ["read", "write"], keyspace = "profiles", fields = ["town"] },
           { may = ["delete"], keyspace = "profiles", prefix = "a" }"#,
    );
    for name in ["Delete", "Clear"] {
        for (key, reason) in [("ada", Value::Null), ("bob", json!(DENIED))] {
            let reply = client.kv(name, register(json!({"key": key}))).await;
            assert_eq!(reply["reason"], reason, "{name} {key}: {reply}");
        }
    }
}

#[tokio::test]
async fn grant_with_fields_allows_deleting_a_granted_field_of_a_map() {
    let client = Client::start().await;
    client.restrict(GRANTS);
    let town = || map(json!({"field": {"register": "town"}}));
    assert_eq!(client.kv("Get", town()).await["value"], "Lyon");
    assert_eq!(client.kv("Delete", town()).await["reason"], Value::Null);
    assert_ne!(client.kv("Get", town()).await["value"], "Lyon");
}
