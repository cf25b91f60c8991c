//! Generates the gateway's OpenAPI 3.1 description from the descriptors and comments of the `.proto` files.

use std::collections::BTreeMap;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};

use crate::json::{Messages, words};

/// The calls of the services `Admin`, `Cluster` and `Sites` that the gateway serves over HTTP.
pub(super) const ADMIN_CALLS: [&str; 9] = [
    "status",
    "check",
    "topology",
    "repair",
    "conflicts",
    "hot_keys",
    "apply_topology",
    "sites",
    "reset_site",
];

/// Builds the OpenAPI document that `/openapi.json` serves.
pub(super) fn document(messages: &Messages) -> Value {
    let mut schemas = BTreeMap::new();
    let mut paths = serde_json::Map::new();
    for (service, group) in [
        ("Kv", "kv"),
        ("Admin", "admin"),
        ("Cluster", "admin"),
        ("Sites", "admin"),
    ] {
        let service = messages.service(service);
        for method in service.iter().flat_map(|it| it.methods()) {
            let name = call_name(&method);
            let is_served = match group {
                "kv" => !method.is_client_streaming(),
                _ => ADMIN_CALLS.contains(&name.as_str()),
            };
            if is_served {
                let path = format!("/v1/{group}/{name}");
                paths.insert(path, operation(&method, group, &mut schemas));
            }
        }
    }
    if let Some(mut query) = paths.get("/v1/kv/scan").cloned() {
        query["post"]["operationId"] = "kv_query".into();
        query["post"]["summary"] = "Lists the rows of one partition key".into();
        query["post"]["description"] = "A scan that requires `key`.".into();
        paths.insert("/v1/kv/query".to_owned(), query);
    }
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let request_id = json!({
        "post": {
            "operationId": "kv_request_id",
            "tags": ["kv"],
            "summary": "Returns a request ID for one write",
            "description": "Send the ID as `options.request_id` to the node that returned it. To \
                 retry the write, send the identical request to any node.",
            "requestBody": {"required": true, "content": content(json!({"type": "object"}))},
            "responses": {
                "200": {"description": "The request succeeded.", "content": content(link("RequestId"))},
                "default": {"description": "The request failed.", "content": content(link("Error"))},
            },
        },
    });
    paths.insert("/v1/kv/request_id".to_owned(), request_id);
    if let Some(error) = messages.message("Error") {
        describe(&error, &mut schemas);
    }
    describe_failed_batch(&mut paths, &mut schemas);
    let bytes = json!({
        "description": "Bytes: a string for UTF-8 text, or an object with a `base64` field for binary data.",
        "oneOf": [
            {"type": "string"},
            {"type": "object", "required": ["base64"], "additionalProperties": false,
             "properties": {"base64": {"type": "string", "contentEncoding": "base64"}}},
        ],
    });
    schemas.insert("Bytes".to_owned(), bytes);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Hansa",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The hansa.v1 API as JSON over HTTP. Replies encode 64-bit integers \
                 as strings; requests may use strings or numbers.",
        },
        "paths": paths,
        "security": [{}, {"token": []}],
        "components": {"schemas": schemas, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    })
}

/// Gives the error of `batch_write` its own schema, because it also has the members of the reply if an item failed.
fn describe_failed_batch(
    paths: &mut serde_json::Map<String, Value>,
    schemas: &mut BTreeMap<String, Value>,
) {
    let mut schema = schemas.get("Error").cloned().unwrap_or_default();
    schema["description"] = "An error. If an item failed, it also has all results.".into();
    if let Some(reply) = schemas.get("BatchWriteReply") {
        for name in ["header", "results"] {
            schema["properties"][name] = reply["properties"][name].clone();
        }
    }
    schemas.insert("BatchWriteError".to_owned(), schema);
    if let Some(path) = paths.get_mut("/v1/kv/batch_write") {
        path["post"]["responses"]["default"]["content"]["application/json"]["schema"] =
            link("BatchWriteError");
    }
}

/// The name of a method in its HTTP path. The methods of `Sites` share `/v1/admin` with other services, so their names mention sites.
fn call_name(method: &MethodDescriptor) -> String {
    match method.full_name() {
        "hansa.v1.Sites.List" => "sites".to_owned(),
        "hansa.v1.Sites.Reset" => "reset_site".to_owned(),
        _ => snake(method.name()),
    }
}

fn operation(
    method: &MethodDescriptor,
    group: &str,
    schemas: &mut BTreeMap<String, Value>,
) -> Value {
    let (input, output) = (method.input(), method.output());
    describe(&input, schemas);
    describe(&output, schemas);
    let about = comment(&method.parent_file(), method.path());
    let content = |name: &str| json!({"application/json": {"schema": link(name)}});
    json!({
        "post": {
            "operationId": format!("{group}_{}", call_name(method)),
            "tags": [group],
            "summary": about.split(". ").next(),
            "description": about,
            "requestBody": {"required": true, "content": content(input.name())},
            "responses": {
                "200": {"description": "The request succeeded.", "content": content(output.name())},
                "default": {"description": "The request failed.", "content": content("Error")},
            },
        },
    })
}

fn link(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Adds the schema of a message and of the messages that it contains.
fn describe(message: &MessageDescriptor, schemas: &mut BTreeMap<String, Value>) {
    if schemas.contains_key(message.name()) {
        return;
    }
    // Insert a placeholder before visiting the fields, because a message may contain itself.
    schemas.insert(message.name().to_owned(), Value::Null);
    let mut properties = serde_json::Map::new();
    for field in message.fields() {
        if let Kind::Message(inner) = field.kind() {
            describe(&inner, schemas);
        }
        properties.insert(field.name().to_owned(), property(&field));
    }
    let schema = json!({
        "type": "object",
        "description": comment(&message.parent_file(), message.path()),
        "properties": properties,
        "additionalProperties": false,
    });
    schemas.insert(message.name().to_owned(), schema);
}

fn property(field: &FieldDescriptor) -> Value {
    let text = |format: &str| json!({"type": "string", "format": format});
    let one = match field.kind() {
        Kind::Message(message) => link(message.name()),
        Kind::Bytes => link("Bytes"),
        Kind::Enum(of) => {
            let words: Vec<String> = words(&of).into_iter().map(|(word, _)| word).collect();
            json!({"type": "string", "enum": words})
        }
        Kind::Bool => json!({"type": "boolean"}),
        Kind::String => json!({"type": "string"}),
        Kind::Float | Kind::Double => json!({"type": "number"}),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => text("int64"),
        Kind::Uint64 | Kind::Fixed64 => text("uint64"),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Uint32 | Kind::Fixed32 => {
            json!({"type": "integer"})
        }
    };
    let mut schema = match field.is_list() {
        true => json!({"type": "array", "items": one}),
        false => one,
    };
    let file = field.parent_message().parent_file();
    let about = comment(&file, field.path());
    if !about.is_empty() {
        schema["description"] = about.into();
    }
    schema
}

/// The comment above an item in its `.proto` file, as one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.as_ref();
    let mut locations = source.iter().flat_map(|it| &it.location);
    let location = locations.find(|it| it.path == path);
    let text = location.map_or("", |it| it.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Converts `CompareAndSet` to `compare_and_set`.
pub(super) fn snake(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.extend(letter.to_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every `$ref` in a document.
    fn links(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                let link = fields.get("$ref").and_then(Value::as_str);
                found.extend(link.map(str::to_owned));
                fields.values().for_each(|it| links(it, found));
            }
            Value::Array(values) => values.iter().for_each(|it| links(it, found)),
            _ => {}
        }
    }

    #[test]
    fn openapi_describes_all_calls_and_has_no_dangling_references() {
        let document = document(&Messages::new().unwrap());
        let paths: Vec<_> = document["paths"].as_object().unwrap().keys().collect();
        let calls = [
            "ack",
            "atomic",
            "batch_get",
            "batch_write",
            "changes",
            "clear",
            "compare_and_set",
            "consumers",
            "delete",
            "get",
            "indexes",
            "members",
            "overlap",
            "pull",
            "put",
            "query",
            "query_index",
            "request_id",
            "scan",
            "touch",
            "transact",
            "update",
        ];
        let mut expected: Vec<_> = calls.iter().map(|it| format!("/v1/kv/{it}")).collect();
        expected.extend(ADMIN_CALLS.iter().map(|it| format!("/v1/admin/{it}")));
        expected.sort();
        assert_eq!(paths, expected.iter().collect::<Vec<_>>());
        let mut found = Vec::new();
        links(&document, &mut found);
        assert!(found.len() > 50);
        for link in found {
            let schema = document.pointer(link.trim_start_matches('#'));
            assert!(schema.is_some_and(Value::is_object), "{link}");
        }
        let schemas = &document["components"]["schemas"];
        let level = &schemas["RequestOptions"]["properties"]["level"];
        assert_eq!(level["enum"][1], "eventual");
        assert_eq!(level["description"], "The requested consistency level.");
        let get = &document["paths"]["/v1/kv/get"]["post"];
        assert!(
            get["summary"]
                .as_str()
                .unwrap()
                .starts_with("Reads one register")
        );
    }
}
