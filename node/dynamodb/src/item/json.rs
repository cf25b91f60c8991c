//! DynamoDB's JSON form of attribute values. Parsing also validates and normalizes them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::io::Write as _;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde::de::{self, DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Item, Map, Scalar, Set, Value, too_deep};
use crate::error::{
    Error, MESSAGE_BYTES_MAX, Result, SERIALIZATION, VALIDATION, ensure, invalid, invalid_parameter,
};
use crate::limits::{ITEM_BYTES_MAX, NESTING_MAX};

/// Serde passes errors as text. This prefix marks those that are a `ValidationException`.
const INVALID_MARK: &str = "\0";

thread_local! {
    /// The values that enclose the parser's position. Derived deserializers cannot pass such a counter along.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Parses a JSON object that can contain attribute values.
pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    ensure!(
        json.trim_ascii_start().starts_with(b"{"),
        Error::new(SERIALIZATION, "expected a JSON object")
    );
    parse_part(json)
}

/// Parses a part of a request. It must not be inside an attribute value.
pub(crate) fn parse_part<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    DEPTH.set(0);
    serde_json::from_slice(json).map_err(translate)
}

fn translate(error: serde_json::Error) -> Error {
    // Serde quotes a whole string that has the wrong type, at up to six times its size. The buffer also has room for the position.
    let mut start = vec![0_u8; 2 * MESSAGE_BYTES_MAX];
    let mut unused = &mut start[..];
    // An error only means that the buffer is full.
    let _ = write!(unused, "{error}");
    let unused = unused.len();
    let text = String::from_utf8_lossy(&start[..start.len() - unused]);
    match text.strip_prefix(INVALID_MARK) {
        Some(message) => invalid(message.rsplit_once(" at line ").map_or(message, |it| it.0)),
        None => Error::new(SERIALIZATION, text),
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(field_identifier, rename_all = "UPPERCASE")]
pub(super) enum Tag {
    S,
    N,
    B,
    Ss,
    Ns,
    Bs,
    L,
    M,
    Bool,
    Null,
    #[serde(other)]
    Unknown,
}

type ScalarParser = fn(String) -> Result<Scalar>;

fn string(text: String) -> Result<Scalar> {
    Ok(Scalar::String(text))
}

fn number(text: String) -> Result<Scalar> {
    text.parse().map(Scalar::Number)
}

fn binary(text: String) -> Result<Scalar> {
    let bytes = BASE64_STANDARD.decode(text);
    bytes.map(Scalar::Binary).map_err(|it| {
        Error::new(
            SERIALIZATION,
            format!("invalid Base64 in a binary value: {it}"),
        )
    })
}

fn set(texts: Vec<String>, element: ScalarParser, if_empty: &str) -> Result<Value> {
    ensure!(!texts.is_empty(), invalid_parameter(if_empty));
    let elements: Set = texts.iter().cloned().map(element).collect::<Result<_>>()?;
    match elements.first() {
        _ if elements.len() == texts.len() => Ok(Value::Set(elements)),
        Some(Scalar::Number(_)) => Err(invalid("Input collection contains duplicates")),
        _ => Err(invalid_parameter(format!(
            "Input collection [{}] contains duplicates.",
            texts[..texts.len().min(100)].join(", ")
        ))),
    }
}

/// Checks a list or a map. No valid request has a larger one.
fn document(value: Value) -> Result<Value> {
    ensure!(value.size() <= ITEM_BYTES_MAX, too_large());
    ensure!(
        !matches!(&value, Value::Map(map) if map.get("").is_some()),
        invalid_parameter("Empty attribute name")
    );
    Ok(value)
}

/// An element of a list or a set.
trait Element: DeserializeOwned {
    /// A lower bound for the bytes that it adds to an item.
    fn least_size(&self) -> usize;
}

impl Element for Value {
    fn least_size(&self) -> usize {
        self.size() + 1
    }
}

impl Element for String {
    fn least_size(&self) -> usize {
        1
    }
}

/// The elements of a list or a set. Parsing stops as soon as they cannot fit in an item.
struct Elements<T>(Vec<T>);

fn too_large() -> Error {
    invalid("Item size has exceeded the maximum allowed size")
}

/// Converts an error so that [`parse`] can restore it.
pub(crate) fn pass<E: de::Error>(error: Error) -> E {
    let mark = if error.kind == VALIDATION {
        INVALID_MARK
    } else {
        ""
    };
    E::custom(format_args!("{mark}{}", error.message))
}

impl<'de, T: Element> Visitor<'de> for Elements<T> {
    type Value = Elements<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> std::result::Result<Self, A::Error> {
        let mut bytes = 0;
        while let Some(element) = list.next_element::<T>()? {
            bytes += element.least_size();
            ensure!(bytes <= ITEM_BYTES_MAX, pass(too_large()));
            self.0.push(element);
        }
        self.0.shrink_to_fit();
        Ok(self)
    }
}

impl<'de, T: Element> Deserialize<'de> for Elements<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_seq(Elements(Vec::new()))
    }
}

/// Reads the members of an object, and fails as soon as they exceed a size.
pub(crate) struct Members<T> {
    /// The size of a member, given its name and its value.
    pub(crate) size: fn(&str, &T) -> usize,
    pub(crate) bytes_max: usize,
    pub(crate) too_large: fn() -> Error,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Members<T> {
    type Value = Vec<(String, T)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(
        self,
        mut map: A,
    ) -> std::result::Result<Self::Value, A::Error> {
        let (mut members, mut bytes) = (Vec::new(), 0);
        while let Some((name, value)) = map.next_entry::<String, T>()? {
            bytes += (self.size)(&name, &value);
            ensure!(bytes <= self.bytes_max, pass((self.too_large)()));
            members.push((name, value));
        }
        Ok(members)
    }
}

/// Lets [`Members`] read a parameter that can be `null`.
pub(crate) struct Optional<T>(pub(crate) Members<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Optional<T> {
    type Value = Option<BTreeMap<String, T>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_none<E: de::Error>(self) -> std::result::Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> std::result::Result<Self::Value, D::Error> {
        let members = deserializer.deserialize_map(self.0)?;
        Ok(Some(members.into_iter().collect()))
    }
}

/// Deserializes the parameter `Item` or `Key`. An item that is only a little too large is left to the checks against its table, whose
/// errors take precedence.
pub(crate) fn bounded<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<Item>, D::Error> {
    deserializer.deserialize_option(Optional(Members::<Value> {
        size: |name, value| (name.len() + value.size()).max(1),
        bytes_max: 2 * ITEM_BYTES_MAX,
        too_large,
    }))
}

impl<'de> Deserialize<'de> for Map {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Map, D::Error> {
        let members = Members::<Value> {
            size: |name, value| name.len() + value.size() + 1,
            bytes_max: ITEM_BYTES_MAX,
            too_large,
        };
        deserializer.deserialize_map(members).map(Map::from)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an attribute value, such as {\"S\": \"text\"}")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Value, A::Error> {
        let scalar = |text: Option<String>, parser: ScalarParser| {
            text.map(|it| parser(it).map(Value::Scalar))
        };
        let set = |texts: Option<Elements<String>>, parser: ScalarParser, if_empty| {
            texts.map(|it| set(it.0, parser, if_empty))
        };
        let mut found = None;
        while let Some(tag) = map.next_key()? {
            // A member that is `null` counts as absent.
            let value = match tag {
                Tag::S => scalar(map.next_value()?, string),
                Tag::N => scalar(map.next_value()?, number),
                Tag::B => scalar(map.next_value()?, binary),
                Tag::Ss => set(map.next_value()?, string, "An string set  may not be empty"),
                Tag::Ns => set(map.next_value()?, number, "An number set  may not be empty"),
                Tag::Bs => set(map.next_value()?, binary, "Binary sets should not be empty"),
                Tag::L => map
                    .next_value::<Option<Elements<Value>>>()?
                    .map(|it| Value::List(it.0))
                    .map(document),
                Tag::M => map
                    .next_value::<Option<Map>>()?
                    .map(Value::Map)
                    .map(document),
                Tag::Bool => map.next_value::<Option<bool>>()?.map(Value::Bool).map(Ok),
                Tag::Null => map.next_value::<Option<bool>>()?.map(|is_true| {
                    ensure!(
                        is_true,
                        invalid_parameter("Null attribute value types must have the value of true")
                    );
                    Ok(Value::Null)
                }),
                Tag::Unknown => map.next_value::<IgnoredAny>().map(|_| None)?,
            };
            found = match (found, value) {
                (Some(_), Some(_)) => Some(Err(invalid(
                    "Supplied AttributeValue has more than one datatypes set, must contain exactly one of the supported datatypes",
                ))),
                (found, value) => found.or(value),
            };
        }
        let empty = || {
            Err(invalid(
                "Supplied AttributeValue is empty, must contain exactly one of the supported datatypes",
            ))
        };
        found.unwrap_or_else(empty).map_err(pass)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Value, D::Error> {
        let depth = DEPTH.get();
        ensure!(depth < NESTING_MAX, pass(too_deep()));
        DEPTH.set(depth + 1);
        let value = deserializer.deserialize_map(ValueVisitor);
        DEPTH.set(depth);
        value
    }
}

/// Writes the text that the JSON string contains.
impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scalar::String(it) => f.write_str(it),
            Scalar::Number(it) => it.fmt(f),
            Scalar::Binary(it) => Base64Display::new(it, &BASE64_STANDARD).fmt(f),
        }
    }
}

impl Serialize for Scalar {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|it| (&it.0, &it.1)))
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_key(self.type_name())?;
        match self {
            Value::Scalar(it) => map.serialize_value(it),
            Value::Bool(it) => map.serialize_value(it),
            Value::Null => map.serialize_value(&true),
            Value::List(it) => map.serialize_value(it),
            Value::Map(it) => map.serialize_value(it),
            Value::Set(it) => map.serialize_value(&it[..]),
        }?;
        map.end()
    }
}
