//! Builds *floods*: bodies that repeat a tiny element, and so need far more memory when they are decoded than when they are sent.

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Map, Value};

/// A field number that no message has.
const UNKNOWN_FIELD: u32 = 1000;

/// The bytes that are left for the braces of a JSON body, or for the tags and lengths of the enclosing protobuf fields.
const FRAMING_BYTES: usize = 64;

pub(super) struct Flood {
    /// Floods with the same name fill the same part of a definition, possibly in different calls.
    pub(super) name: String,
    pub(super) shape: Shape,
}

pub(super) enum Shape {
    /// `prefix` starts with the name of `member`, and `element` ends with its separator.
    Json {
        member: String,
        prefix: String,
        element: String,
        suffix: String,
    },
    /// `fields` are the numbers of the length-delimited fields that enclose the elements, from the outside.
    Protobuf { fields: Vec<u32>, element: Vec<u8> },
}

/// A member on the way to a JSON list, and whether that member is a list.
pub(super) type Step = (String, bool);

impl Flood {
    /// Fills the list at the end of `path`, which must not be empty.
    pub(super) fn json_list(name: String, path: &[Step], element: &str) -> Flood {
        let (mut prefix, mut suffix) = (String::new(), String::new());
        for (index, (member, is_list)) in path.iter().enumerate() {
            if index > 0 {
                prefix.push('{');
                suffix.insert(0, '}');
            }
            prefix += &format!("\"{member}\":");
            if *is_list {
                prefix.push('[');
                suffix.insert(0, ']');
            }
        }
        let shape = Shape::Json {
            member: path[0].0.clone(),
            prefix,
            element: format!("{element},"),
            suffix: format!("{element}{suffix}"),
        };
        Flood { name, shape }
    }

    /// Returns the floods that fit every JSON request.
    pub(super) fn any_json() -> [Flood; 2] {
        let path = [("unknown".to_owned(), true)];
        let nesting = Shape::Json {
            member: "unknown".to_owned(),
            prefix: "\"unknown\":".to_owned(),
            element: "[".to_owned(),
            suffix: String::new(),
        };
        [
            Flood::json_list("an unknown member".to_owned(), &path, r#"{"a":0}"#),
            Flood {
                name: "nesting".to_owned(),
                shape: nesting,
            },
        ]
    }

    /// Returns the flood that fits every protobuf message: groups that never end.
    pub(super) fn any_protobuf() -> Flood {
        let (fields, mut element) = (Vec::new(), Vec::new());
        encode_key(UNKNOWN_FIELD, WireType::StartGroup, &mut element);
        Flood {
            name: "nesting".to_owned(),
            shape: Shape::Protobuf { fields, element },
        }
    }

    /// Fills the repeated field `number` of the message that the fields of `path` lead to.
    pub(super) fn protobuf_list(name: String, path: &[u32], number: u32, is_packed: bool) -> Flood {
        let (mut fields, mut element) = (path.to_vec(), Vec::new());
        if is_packed {
            // These bytes are a whole number of zeros of any numeric type.
            element.extend([0; 8]);
            fields.push(number);
        } else {
            encode_key(number, WireType::LengthDelimited, &mut element);
            element.push(0);
        }
        Flood {
            name,
            shape: Shape::Protobuf { fields, element },
        }
    }

    /// Returns a request of slightly less than `bytes` that also has the members of `base`. `encoded` is the protobuf form of `base`.
    pub(super) fn body(&self, base: &Map<String, Value>, encoded: &[u8], bytes: usize) -> Vec<u8> {
        let count = |used: usize, each: usize| bytes.saturating_sub(used + FRAMING_BYTES) / each;
        match &self.shape {
            Shape::Json {
                member,
                prefix,
                element,
                suffix,
            } => {
                let mut text = "{".to_owned();
                for (name, value) in base.iter().filter(|it| it.0 != member) {
                    text += &format!("\"{name}\":{value},");
                }
                text += prefix;
                let elements = element.repeat(count(text.len() + suffix.len(), element.len()));
                (text + &elements + suffix + "}").into_bytes()
            }
            Shape::Protobuf { fields, element } => {
                let mut body = element.repeat(count(encoded.len(), element.len()));
                for number in fields.iter().rev() {
                    let mut outer = Vec::new();
                    encode_key(*number, WireType::LengthDelimited, &mut outer);
                    encode_varint(body.len() as u64, &mut outer);
                    outer.append(&mut body);
                    body = outer;
                }
                [encoded, &body[..]].concat()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::GetRequest;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn json_flood_is_valid_and_nearly_has_the_requested_size() {
        let path = [("a", true), ("b", false), ("c", true)].map(|it| (it.0.to_owned(), it.1));
        let base = json!({"a": 1, "keyspace": "k"});
        let flood = Flood::json_list(String::new(), &path, "{}");
        let body = flood.body(base.as_object().unwrap(), &[], 1000);
        assert!((900..=1000).contains(&body.len()), "{}", body.len());
        let parsed: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(parsed["keyspace"], "k");
        assert!(parsed["a"][0]["b"]["c"].as_array().unwrap().len() > 250);
    }

    #[test]
    fn protobuf_flood_fills_a_nested_list_and_keeps_the_other_fields() {
        let base = GetRequest {
            keyspace: "k".to_owned(),
            ..GetRequest::default()
        };
        let flood = Flood::protobuf_list(String::new(), &[5], 8, false);
        let body = flood.body(&Map::new(), &base.encode_to_vec(), 1000);
        assert!((900..=1000).contains(&body.len()), "{}", body.len());
        let decoded = GetRequest::decode(&body[..]).unwrap();
        assert_eq!(decoded.keyspace, "k");
        assert!(decoded.options.unwrap().wishes.len() > 400);
    }
}
