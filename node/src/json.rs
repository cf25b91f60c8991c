//! Converts the messages of `hansa.v1` to and from JSON.
//!
//! The conversion follows [Protobuf's JSON mapping](https://protobuf.dev/programming-guides/json/), with the field
//! names of the `.proto` files. 64-bit numbers are written as strings, and read as strings or numbers. Two differences
//! improve readability:
//!
//! - Bytes are strings, such as `"ada"`. Bytes that are not text are written as `{"base64": "/w=="}`.
//! - Enum values are plain words: `"strong"` instead of `"LEVEL_STRONG"`.

mod unique;

use std::slice;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
pub use prost_reflect::DescriptorError;
use prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    SerializeOptions, ServiceDescriptor,
};
use serde::de::DeserializeSeed as _;
use serde_json::{Value, json};

use self::unique::UniqueMembers;
use crate::limits::{JSON_OBJECT_BYTES, LIST_SCALAR_BYTES, QUOTED_CHARS_MAX};

/// The serialization options. Default values are included, so that a reader sees all fields.
const WRITTEN: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(false);

/// The treatment of JSON that would lose a member in the conversion, such as the condition of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strictness {
    /// The last of repeated members counts, and `null` means that the member is absent.
    Lenient,
    /// A repeated member is an error, and so is `null` in a `oneof`.
    Strict,
}

/// Estimates the memory that the objects, lists and members of a body take when it is parsed. The parser itself limits their nesting.
pub(crate) fn structure_bytes(body: &[u8]) -> usize {
    let (mut total, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in body {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_in_string,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b'{' => total += JSON_OBJECT_BYTES,
            // A list allocates room for four values at once.
            b'[' => total += 2 * LIST_SCALAR_BYTES,
            b',' => total += LIST_SCALAR_BYTES,
            _ => {}
        }
    }
    total
}

/// Parses the body of a request.
pub(crate) fn parse(body: &[u8], strictness: Strictness) -> Result<Value, String> {
    let mut path = String::new();
    let parsed: serde_json::Result<Value> = match strictness {
        Strictness::Lenient => serde_json::from_slice(body),
        Strictness::Strict => {
            let mut parser = serde_json::Deserializer::from_slice(body);
            let value = UniqueMembers(&mut path).deserialize(&mut parser);
            value.and_then(|value| parser.end().map(|()| value))
        }
    };
    parsed.map_err(|error| match error.is_data() && !path.is_empty() {
        true => format!("{path:.QUOTED_CHARS_MAX$}: the member is repeated; give it only once"),
        false => format!("the request body is not valid JSON: {error}"),
    })
}

/// The descriptors of the messages of `hansa.v1`.
pub struct Messages {
    pool: DescriptorPool,
}

impl Messages {
    /// Loads the descriptors.
    ///
    /// # Errors
    /// If the descriptors of `hansa.v1` are corrupted, which cannot happen in a build of this crate.
    pub fn new() -> Result<Messages, DescriptorError> {
        let pool = DescriptorPool::decode(hansa_proto::FILE_DESCRIPTOR_SET)?;
        Ok(Messages { pool })
    }

    /// Looks up a message by its name within the package.
    pub(crate) fn message(&self, name: &str) -> Option<MessageDescriptor> {
        self.pool.get_message_by_name(&format!("hansa.v1.{name}"))
    }

    /// Looks up a service by its name within the package.
    pub(crate) fn service(&self, name: &str) -> Option<ServiceDescriptor> {
        self.pool.get_service_by_name(&format!("hansa.v1.{name}"))
    }

    /// Converts JSON to the message with this name in the package.
    ///
    /// # Errors
    /// The path of the invalid member, such as `items[3].put`, and the problem.
    pub fn read<M: Message + Default>(&self, name: &str, value: Value) -> Result<M, String> {
        self.read_with(name, value, Strictness::Lenient)
    }

    /// Like [`Self::read`], with a choice of strictness.
    pub(crate) fn read_with<M: Message + Default>(
        &self,
        name: &str,
        mut value: Value,
        strictness: Strictness,
    ) -> Result<M, String> {
        let message = self.message(name).ok_or("unknown message type")?;
        translate(&mut value, &message, strictness, to_protobuf).map_err(named)?;
        let read = DynamicMessage::deserialize(message.clone(), &value);
        // The deserializer's error has no path, so search for the value that it has rejected.
        let read = read.map_err(|error| {
            let found = translate(&mut value, &message, strictness, check_scalar);
            found.err().map_or_else(|| error.to_string(), named)
        })?;
        read.transcode_to().map_err(|error| error.to_string())
    }

    /// Converts a message to JSON. `name` is the name of its type in the package.
    ///
    /// # Errors
    /// If `name` is not the type of the message.
    pub fn write(&self, name: &str, message: &impl Message) -> Result<Value, String> {
        let described = self.message(name).ok_or("unknown message type")?;
        let bytes: Bytes = message.encode_to_vec().into();
        let dynamic = DynamicMessage::decode(described.clone(), bytes);
        let dynamic = dynamic.map_err(|error| error.to_string())?;
        let written = dynamic.serialize_with_options(serde_json::value::Serializer, &WRITTEN);
        let mut value = written.map_err(|error| error.to_string())?;
        translate(&mut value, &described, Strictness::Lenient, from_protobuf).map_err(named)?;
        Ok(value)
    }
}

/// Pairs the JSON word for each value of an enum with its protobuf name. The word is the name in lower case, without the common
/// prefix.
pub(crate) fn words(of: &EnumDescriptor) -> Vec<(String, String)> {
    let names: Vec<String> = of.values().map(|it| it.name().to_owned()).collect();
    let first = names.first().and_then(|it| it.strip_suffix("UNSPECIFIED"));
    let prefix = first.unwrap_or_default().to_owned();
    let word = |name: String| (name.trim_start_matches(&prefix).to_lowercase(), name);
    names.into_iter().map(word).collect()
}

type ValueConverter = fn(&FieldDescriptor, &mut Value) -> Result<(), String>;

/// Checks the structure of a message and converts each of its scalar values, recursively. The error has the member's path and the problem.
fn translate(
    value: &mut Value,
    message: &MessageDescriptor,
    strictness: Strictness,
    change: ValueConverter,
) -> Result<(), (String, String)> {
    let Value::Object(members) = value else {
        return Err((String::new(), "expected an object".to_owned()));
    };
    let is_strict = strictness == Strictness::Strict;
    let mut given: Vec<(&String, FieldDescriptor)> = Vec::new();
    for (name, value) in members {
        let invalid = |why: &str| (format!("{name:.QUOTED_CHARS_MAX$}"), why.to_owned());
        let by_name = message.get_field_by_name(name);
        let Some(field) = by_name.or_else(|| message.get_field_by_json_name(name)) else {
            return Err(invalid(
                "unknown member; see /openapi.json for the valid members",
            ));
        };
        let each: &mut [Value] = match (&mut *value, field.is_list()) {
            (Value::Null, _) => &mut [],
            (Value::Array(values), true) => values,
            (_, true) => return Err(invalid("expected a list")),
            (one, false) => slice::from_mut(one),
        };
        for (index, value) in each.iter_mut().enumerate() {
            let changed = match field.kind() {
                Kind::Message(inner) => translate(value, &inner, strictness, change),
                _ => change(&field, value).map_err(|why| (String::new(), why)),
            };
            changed.map_err(|(inner, why)| {
                let path = match field.is_list() {
                    true => format!("{name}[{index}]"),
                    false => name.clone(),
                };
                match inner.is_empty() {
                    true => (path, why),
                    false => (format!("{path}.{inner}"), why),
                }
            })?;
        }
        let oneof = field.containing_oneof();
        // Check this after the conversion, which turns `{"base64": null}` into `null`.
        if value.is_null() {
            if is_strict && oneof.is_some_and(|it| !it.is_synthetic()) {
                return Err(invalid(
                    "the member cannot be null; give it a value, or omit it",
                ));
            }
            continue;
        }
        // A field can appear twice, because its name can also be written in camel case.
        let rival = given.iter().find(|(_, other)| {
            (is_strict && *other == field) || (oneof.is_some() && other.containing_oneof() == oneof)
        });
        if let Some((first, _)) = rival {
            let why = format!("`{first}` and `{name}` cannot be combined; give only one of them");
            return Err((String::new(), why));
        }
        given.push((name, field));
    }
    Ok(())
}

fn named((path, why): (String, String)) -> String {
    match path.is_empty() {
        true => why,
        false => format!("{path}: {why}"),
    }
}

/// Checks that the deserializer accepts one value of a field.
fn check_scalar(field: &FieldDescriptor, value: &mut Value) -> Result<(), String> {
    let name = field.name();
    let alone = match field.is_list() {
        true => json!({ name: [value] }),
        false => json!({ name: value }),
    };
    let Err(error) = DynamicMessage::deserialize(field.parent_message().clone(), alone) else {
        return Ok(());
    };
    let integer = match field.kind() {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "a signed 32-bit",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "a signed 64-bit",
        Kind::Uint32 | Kind::Fixed32 => "an unsigned 32-bit",
        Kind::Uint64 | Kind::Fixed64 => "an unsigned 64-bit",
        _ => return Err(error.to_string()),
    };
    Err(format!("expected {integer} integer"))
}

fn to_protobuf(field: &FieldDescriptor, value: &mut Value) -> Result<(), String> {
    match (&field.kind(), &*value) {
        (_, Value::Null) => {}
        // The deserializer rejects this string, and would quote all of it.
        (Kind::Bool, Value::String(text)) => *value = format!("{text:.QUOTED_CHARS_MAX$}").into(),
        (Kind::Bytes, Value::String(text)) => *value = STANDARD.encode(text).into(),
        (Kind::Bytes, _) => {
            let inner = value.as_object().filter(|it| it.len() == 1);
            let inner = inner.and_then(|it| it.get("base64")).cloned();
            *value = inner.ok_or("expected a string or {\"base64\": \"...\"}")?;
        }
        (Kind::Enum(of), Value::String(word)) => {
            let words = words(of);
            let known = words.iter().find(|(it, name)| it == word || name == word);
            let Some((_, name)) = known else {
                let all: Vec<_> = words.iter().map(|(word, _)| word.as_str()).collect();
                return Err(format!(
                    "`{word:.QUOTED_CHARS_MAX$}` is not a valid value; expected one of {}",
                    all.join(", ")
                ));
            };
            *value = name.as_str().into();
        }
        _ => {}
    }
    Ok(())
}

fn from_protobuf(field: &FieldDescriptor, value: &mut Value) -> Result<(), String> {
    match (&field.kind(), &*value) {
        (Kind::Bytes, Value::String(encoded)) => {
            let bytes = STANDARD.decode(encoded);
            let bytes = bytes.map_err(|_| "the value is not valid base64")?;
            *value = match String::from_utf8(bytes) {
                Ok(text) => text.into(),
                Err(_) => json!({ "base64": encoded }),
            };
        }
        (Kind::Enum(of), Value::String(name)) => {
            let word = words(of).into_iter().find(|(_, it)| it == name);
            *value = word.map_or_else(|| value.clone(), |(word, _)| word.into());
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1;

    use super::*;

    fn read(value: Value) -> Result<v1::GetRequest, String> {
        Messages::new().unwrap().read("GetRequest", value)
    }

    #[test]
    fn bytes_are_also_parsed_from_the_url_safe_text_of_the_sdks() {
        let request = read(json!({"key": {"base64": "--8"}})).unwrap();
        assert_eq!(request.key[..], [0xfb, 0xef]);
    }

    #[test]
    fn structure_of_a_body_excludes_the_contents_of_strings() {
        let body = br#"{"a": "{[,\"{\\", "b": [1, {}]}"#;
        assert_eq!(
            structure_bytes(body),
            2 * JSON_OBJECT_BYTES + 4 * LIST_SCALAR_BYTES
        );
    }

    #[test]
    fn request_is_parsed_from_readable_json() {
        let given = json!({
            "keyspace": "carts", "key": "ada", "element": {"base64": "/w=="},
            "options": {"level": "strong", "deadline_ms": 7, "epoch": "3",
                        "wishes": [{"level": "session"}]},
        });
        let request = read(given).unwrap();
        assert_eq!(
            (&request.key[..], request.keyspace.as_str()),
            (&b"ada"[..], "carts")
        );
        assert_eq!(request.element.as_deref(), Some(&[255][..]));
        let options = request.options.unwrap();
        assert_eq!(options.level(), v1::Level::Strong);
        assert_eq!((options.deadline_ms, options.epoch), (7, 3));
        assert_eq!(options.wishes[0].level(), v1::Level::Session);
    }

    #[test]
    fn json_errors_name_the_problem() {
        let wrong = |value, says: &str| {
            let why = read(value).unwrap_err();
            assert!(why.contains(says), "{why}");
        };
        let level = json!({"options": {"level": "best"}});
        wrong(
            level,
            "options.level: `best` is not a valid value; expected one of unspecified, eventual, session, strong",
        );
        wrong(json!({"key": 5}), "key: expected a string");
        wrong(json!({"kye": "ada"}), "kye: unknown member");
        wrong(json!({"keyspace": 5}), "keyspace: invalid type");
        wrong(
            json!({"options": {"deadline_ms": -1}}),
            "options.deadline_ms: expected an unsigned 32-bit integer",
        );
        wrong(
            json!({"options": {"wishes": {}}}),
            "options.wishes: expected a list",
        );
        wrong(
            json!({"options": {"wishes": [{}, 5]}}),
            "options.wishes[1]: expected an object",
        );
        wrong(
            json!({"options": {"fields": ["a", 5]}}),
            "options.fields[1]: invalid type",
        );
        wrong(json!([]), "expected");
    }

    #[test]
    fn errors_quote_only_the_start_of_a_long_string() {
        let (messages, long) = (Messages::new().unwrap(), "\x7f".repeat(10_000));
        for request in [
            json!({"ping": long}),
            json!({"id": long}),
            json!({"get": long}),
            json!({"get": {"key": {"base64": long}}}),
            json!({"get": {"options": {"level": long}}}),
            json!({long.as_str(): 1}),
        ] {
            let why = messages
                .read::<v1::PipeRequest>("PipeRequest", request)
                .unwrap_err();
            assert!(why.len() < 8 * QUOTED_CHARS_MAX, "{why}");
        }
    }

    #[test]
    fn reply_includes_fields_with_default_values() {
        let reply = v1::GetReply {
            etag: vec![0xff].into(),
            content: Some(v1::get_reply::Content::Total(-5)),
            header: Some(v1::ReplyHeader {
                level: v1::Level::Session.into(),
                ..v1::ReplyHeader::default()
            }),
            ..v1::GetReply::default()
        };
        let written = Messages::new().unwrap().write("GetReply", &reply).unwrap();
        assert_eq!(written["found"], false);
        assert_eq!(written["total"], "-5");
        assert_eq!(written["etag"], json!({"base64": "/w=="}));
        assert_eq!(written["header"]["level"], "session");
        assert!(written.get("value").is_none());
    }
}
