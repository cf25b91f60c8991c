//! Lists the calls of each API from its definition, with the floods that fit them.

use std::collections::BTreeSet;
use std::slice;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor};
use serde_json::Value;

use super::connection::{Api, CHANGES_PATH, TABLES_PATH};
use super::floods::{Flood, Step};

/// The body limits of the APIs, which are the sizes of the floods.
const KV_BYTES_MAX: usize = 16 << 20;
const OTHER_GRPC_BYTES_MAX: usize = 4 << 20;
const HTTP_BYTES_MAX: usize = 8 << 20;
const DYNAMODB_WRITES_BYTES_MAX: usize = 16 << 20;
const DYNAMODB_ITEM_BYTES_MAX: usize = 4 << 20;
const DYNAMODB_DEFINITION_BYTES_MAX: usize = 256 << 10;

/// The DynamoDB API has no schema, and the harness must not link the node, so it reads the source of the table of operations.
const OPERATIONS: &str = include_str!("../../../../../node/dynamodb/src/operations.rs");

/// The routes that the OpenAPI document omits: the name of each call, the two parts of its path, and the message that selects its examples.
/// The console's operations share one route, so the test sends the two with the largest replies.
const OTHER_ROUTES: [(&str, &str, &str, &str); 4] = [
    ("rows", "/v1/rows/", "large/large-0", "RowRoute"),
    ("changes", CHANGES_PATH, "rows?from=rows", "ChangesRoute"),
    ("ui/tables/GetItem", TABLES_PATH, "GetItem", "GetItem"),
    ("ui/tables/Scan", TABLES_PATH, "Scan", "Scan"),
];

pub(super) struct Call {
    pub(super) api: Api,
    /// The name in the output, such as `grpc:Kv.Put`.
    pub(super) name: String,
    pub(super) path: String,
    /// The name of the request's message or DynamoDB operation.
    pub(super) message: String,
    /// The members of the request, if the API has a schema.
    pub(super) members: Vec<String>,
    pub(super) floods: Vec<Flood>,
    pub(super) body_bytes_max: usize,
}

impl Call {
    /// Whether this is a DynamoDB operation, at the endpoint or through the console.
    pub(super) fn is_on_tables(&self) -> bool {
        self.api == Api::Dynamodb || self.path.starts_with(TABLES_PATH)
    }

    /// Whether the method is GET, so that the path holds the whole request.
    pub(super) fn is_get(&self) -> bool {
        self.message.ends_with("Route")
    }
}

/// Returns the calls of the client port.
pub(super) fn grpc(pool: &DescriptorPool) -> Vec<Call> {
    let mut calls = Vec::new();
    for service in pool.services().filter(|it| it.name() != "Peer") {
        for method in service.methods() {
            let (input, mut floods) = (method.input(), vec![Flood::any_protobuf()]);
            protobuf_lists(&input, &[], &mut BTreeSet::new(), &mut floods);
            calls.push(Call {
                api: Api::Grpc,
                name: format!("grpc:{}.{}", service.name(), method.name()),
                path: format!("/{}/{}", service.full_name(), method.name()),
                message: input.name().to_owned(),
                members: input.fields().map(|it| it.name().to_owned()).collect(),
                floods,
                body_bytes_max: match service.name() {
                    "Kv" => KV_BYTES_MAX,
                    _ => OTHER_GRPC_BYTES_MAX,
                },
            });
        }
    }
    calls
}

fn protobuf_lists(
    message: &MessageDescriptor,
    path: &[u32],
    visited: &mut BTreeSet<String>,
    floods: &mut Vec<Flood>,
) {
    if !visited.insert(message.name().to_owned()) {
        return;
    }
    for field in message.fields() {
        let (name, number) = (
            format!("{}.{}", message.name(), field.name()),
            field.number(),
        );
        if field.is_list() || field.is_map() {
            floods.push(Flood::protobuf_list(name, path, number, field.is_packed()));
        }
        if let Kind::Message(inner) = field.kind() {
            protobuf_lists(&inner, &[path, &[number]].concat(), visited, floods);
        }
    }
}

/// Returns the calls of an OpenAPI document.
pub(super) fn http(document: &Value) -> Result<Vec<Call>> {
    let paths = document["paths"].as_object().filter(|it| !it.is_empty());
    let (schemas, mut calls) = (&document["components"]["schemas"], Vec::new());
    for (path, methods) in paths.context("the OpenAPI document does not have paths")? {
        let schema = methods.pointer("/post/requestBody/content/application~1json/schema");
        let schema =
            schema.with_context(|| format!("the test cannot send {path}: it only posts JSON"))?;
        let message = referent(schema).unwrap_or_default();
        let mut floods = Vec::from(Flood::any_json());
        schema_lists(schemas, message, &[], &mut BTreeSet::new(), &mut floods);
        calls.push(Call {
            api: Api::Http,
            name: format!("http:{}", path.trim_start_matches("/v1/")),
            path: path.clone(),
            message: message.to_owned(),
            members: properties(schemas, message)
                .map(|it| it.0.clone())
                .collect(),
            floods,
            body_bytes_max: HTTP_BYTES_MAX,
        });
    }
    Ok(calls)
}

/// Returns the HTTP calls that the OpenAPI document omits.
pub(super) fn other_routes() -> [Call; 4] {
    OTHER_ROUTES.map(|(name, prefix, rest, message)| Call {
        api: Api::Http,
        name: format!("http:{name}"),
        path: format!("{prefix}{rest}"),
        message: message.to_owned(),
        members: Vec::new(),
        floods: Vec::from(Flood::any_json()),
        body_bytes_max: HTTP_BYTES_MAX,
    })
}

fn referent(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn properties<'a>(schemas: &'a Value, name: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    schemas[name]["properties"]
        .as_object()
        .into_iter()
        .flatten()
}

fn schema_lists(
    schemas: &Value,
    name: &str,
    path: &[Step],
    visited: &mut BTreeSet<String>,
    floods: &mut Vec<Flood>,
) {
    if !visited.insert(name.to_owned()) {
        return;
    }
    for (member, schema) in properties(schemas, name) {
        let is_list = schema["type"] == "array";
        let one = if is_list { &schema["items"] } else { schema };
        let path = [path, &[(member.clone(), is_list)]].concat();
        if is_list {
            let element = match referent(one) {
                Some(inner) if inner != "Bytes" => "{}",
                None if one["type"] == "integer" || one["format"].is_string() => "0",
                _ => "\"\"",
            };
            floods.push(Flood::json_list(format!("{name}.{member}"), &path, element));
        }
        if let Some(inner) = referent(one) {
            schema_lists(schemas, inner, &path, visited, floods);
        }
    }
}

/// Returns the operations of the DynamoDB endpoint. Their lists come from their examples.
pub(super) fn dynamodb() -> Result<Vec<Call>> {
    let operations = operations_in(OPERATIONS)?;
    let call = |operation: &str| Call {
        api: Api::Dynamodb,
        name: format!("dynamodb:{operation}"),
        path: "/".to_owned(),
        message: operation.to_owned(),
        members: Vec::new(),
        floods: Vec::from(Flood::any_json()),
        body_bytes_max: match operation {
            "BatchWriteItem" | "TransactWriteItems" => DYNAMODB_WRITES_BYTES_MAX,
            "Query" | "Scan" => DYNAMODB_ITEM_BYTES_MAX,
            _ if operation.contains("Item") => DYNAMODB_ITEM_BYTES_MAX,
            _ => DYNAMODB_DEFINITION_BYTES_MAX,
        },
    };
    Ok(operations.into_iter().map(call).collect())
}

/// Returns the names in the table of operations. Fails on an entry that it cannot read, because that operation would not be tested.
fn operations_in(source: &str) -> Result<Vec<&str>> {
    let mut operations = Vec::new();
    for entry in source.lines().filter(|it| it.contains("handle!(")) {
        let count = operations.len();
        operations.extend(entry.split('"').skip(1).step_by(2));
        ensure!(
            operations.len() > count,
            "cannot find the name of the DynamoDB operation in `{}`",
            entry.trim()
        );
    }
    ensure!(
        !operations.is_empty(),
        "cannot find the table of DynamoDB operations"
    );
    Ok(operations)
}

/// Adds a flood for each list of a DynamoDB request. Only the first element of a list is searched.
pub(super) fn example_lists(example: &Value, path: &[Step], floods: &mut Vec<Flood>) {
    for (member, value) in example.as_object().into_iter().flatten() {
        let path = [path, &[(member.clone(), value.is_array())]].concat();
        let one = value.get(0).unwrap_or(value);
        if value.is_array() {
            let element = match one {
                Value::String(_) => "\"\"",
                _ if member == "L" => r#"{"M":{}}"#,
                _ => "{}",
            };
            let name = Vec::from_iter(path.iter().map(|it| it.0.as_str())).join(".");
            floods.push(Flood::json_list(name, &path, element));
        }
        example_lists(one, &path, floods);
    }
}

/// Encodes a request of the HTTP API as the protobuf message with this name.
pub(super) fn protobuf(pool: &DescriptorPool, name: &str, mut request: Value) -> Result<Vec<u8>> {
    let message = pool.get_message_by_name(&format!("hansa.v1.{name}"));
    let message = message.with_context(|| format!("unknown message {name}"))?;
    encode_bytes(&mut request, &message)?;
    Ok(DynamicMessage::deserialize(message, request)?.encode_to_vec())
}

/// Converts the bytes in a request to Base64, as protobuf's JSON mapping requires.
fn encode_bytes(request: &mut Value, message: &MessageDescriptor) -> Result<()> {
    for (name, member) in request.as_object_mut().context("expected an object")? {
        let field = message.get_field_by_name(name);
        let field = field.with_context(|| format!("{} lacks {name}", message.name()))?;
        let values: &mut [Value] = match member {
            Value::Array(values) => values,
            one => slice::from_mut(one),
        };
        for value in values {
            match field.kind() {
                Kind::Message(inner) => encode_bytes(value, &inner)?,
                Kind::Bytes => {
                    let text = value.as_str().map(|it| BASE64_STANDARD.encode(it));
                    *value = text.map_or_else(|| value["base64"].take(), Value::String);
                }
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::{Level, PutRequest};
    use serde_json::json;

    use super::*;

    fn pool() -> DescriptorPool {
        DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET).unwrap()
    }

    #[test]
    fn grpc_calls_have_a_flood_for_each_nested_list() {
        let calls = grpc(&pool());
        let transact = calls
            .iter()
            .find(|it| it.name == "grpc:Kv.Transact")
            .unwrap();
        for name in ["nesting", "TransactRequest.items", "RequestOptions.wishes"] {
            assert!(transact.floods.iter().any(|it| it.name == name), "{name}");
        }
    }

    #[test]
    fn dynamodb_operations_are_found_in_the_endpoint() {
        let calls = dynamodb().unwrap();
        assert!(calls.len() >= 28, "found only {} operations", calls.len());
        for name in ["BatchWriteItem", "PutItem", "GetRecords"] {
            assert!(calls.iter().any(|it| it.message == name), "{name}");
        }
    }

    #[test]
    fn no_entry_of_the_table_of_operations_is_skipped() {
        let shared = r#""A" | "B" => handle!(NoItems, f),"#;
        assert_eq!(operations_in(shared).unwrap(), ["A", "B"]);
        assert!(operations_in(&format!("{shared}\n\"C\" => {{\nhandle!(NoItems, g)")).is_err());
        assert!(operations_in("").is_err());
    }

    #[test]
    fn every_route_of_the_gateway_has_a_call() {
        let source = include_str!("../../../../../node/src/http.rs");
        let literals = source.split('"').skip(1).step_by(2);
        let routes = Vec::from_iter(literals.filter(|it| it.starts_with('/')));
        assert!(routes.contains(&"/v1/{service}/{call}"), "{routes:?}");
        for route in routes {
            let is_described = ["/v1/{service}/{call}", "/openapi.json"].contains(&route);
            let prefix = route.split('{').next().unwrap();
            let is_listed = OTHER_ROUTES.iter().any(|it| it.1 == prefix);
            assert!(is_described || is_listed, "add {route} to OTHER_ROUTES");
        }
    }

    #[test]
    fn http_request_is_converted_to_protobuf() {
        let request =
            json!({"key": "k", "value": {"base64": "/w=="}, "options": {"level": "LEVEL_STRONG"}});
        let encoded = protobuf(&pool(), "PutRequest", request).unwrap();
        let put = PutRequest::decode(&encoded[..]).unwrap();
        assert_eq!((&put.key[..], &put.value[..]), (&b"k"[..], &[255][..]));
        assert_eq!(put.options.unwrap().level(), Level::Strong);
    }
}
