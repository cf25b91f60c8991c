//! Converts the messages of `hansa.v1` to and from JSON.
//!
//! The conversion follows [Protobuf's JSON mapping](https://protobuf.dev/programming-guides/json/), with the field
//! names of the `.proto` files. 64-bit numbers are written as strings, and read as strings or numbers. Two differences
//! improve readability:
//!
//! - Bytes are strings, such as `"ada"`. Bytes that are not text are written as `{"base64": "/w=="}`.
//! - Enum values are plain words: `"strong"` instead of `"LEVEL_STRONG"`.

use std::slice;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
pub use prost_reflect::DescriptorError;
use prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, Kind, MessageDescriptor, SerializeOptions,
    ServiceDescriptor,
};
use serde_json::{Value, json};

/// The serialization options. Default values are included, so that a reader sees all fields.
const WRITTEN: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(false);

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
    /// A description of the invalid field and the expected value.
    pub fn read<M: Message + Default>(&self, name: &str, mut value: Value) -> Result<M, String> {
        let message = self.message(name).ok_or("unknown message type")?;
        translate(&mut value, &message, to_protobuf).map_err(named)?;
        let read = DynamicMessage::deserialize(message, value);
        let read = read.map_err(|error| error.to_string())?;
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
        translate(&mut value, &described, from_protobuf).map_err(named)?;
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

type ValueConverter = fn(&Kind, &mut Value) -> Result<(), String>;

/// Converts each scalar value in a message, recursively. The error has the field's path and the problem.
fn translate(
    value: &mut Value,
    message: &MessageDescriptor,
    change: ValueConverter,
) -> Result<(), (String, String)> {
    let Value::Object(fields) = value else {
        // The deserializer reports this error.
        return Ok(());
    };
    for (name, value) in fields {
        let by_name = message.get_field_by_name(name);
        let Some(field) = by_name.or_else(|| message.get_field_by_json_name(name)) else {
            continue;
        };
        let each = match value {
            Value::Array(values) => values.iter_mut(),
            one => slice::from_mut(one).iter_mut(),
        };
        for (index, value) in each.enumerate() {
            let path = || match field.is_list() {
                true => format!("{name}[{index}]"),
                false => name.clone(),
            };
            match field.kind() {
                Kind::Message(inner) => translate(value, &inner, change)
                    .map_err(|(inner, why)| (format!("{}.{inner}", path()), why))?,
                kind => change(&kind, value).map_err(|why| (path(), why))?,
            }
        }
    }
    Ok(())
}

fn named((field, why): (String, String)) -> String {
    format!("{field}: {why}")
}

fn to_protobuf(kind: &Kind, value: &mut Value) -> Result<(), String> {
    match (kind, &*value) {
        (_, Value::Null) => {}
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
                    "`{word}` is not a valid value; expected one of {}",
                    all.join(", ")
                ));
            };
            *value = name.as_str().into();
        }
        _ => {}
    }
    Ok(())
}

fn from_protobuf(kind: &Kind, value: &mut Value) -> Result<(), String> {
    match (kind, &*value) {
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
        wrong(json!({"kye": "ada"}), "kye");
        wrong(json!({"keyspace": 5}), "string");
        wrong(json!([]), "expected");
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
