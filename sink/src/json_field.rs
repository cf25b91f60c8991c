//! Reads top-level fields of a JSON object, for the settings `match` and `by`.
//!
//! Parsing the whole object as a `serde_json::Value` would fail for an unusual value in any other field, such as `1e999`. It would also
//! replace an object whose first name is `$serde_json::private::RawValue` with the JSON in that member's string.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _, Serialize};
use serde_json::{Number, Value as Json};

/// Returns `None` unless the bytes are a JSON object with this field.
pub(crate) fn read(bytes: &[u8], name: &str) -> Option<Json> {
    read_all(bytes, &[name.to_owned()])?.pop()
}

/// Returns the fields in the order of the names, which must differ. Returns `None` unless the bytes are a JSON object with all of them.
/// If the object repeats a name, the last value counts.
pub(crate) fn read_all(bytes: &[u8], names: &[String]) -> Option<Vec<Json>> {
    let mut parser = serde_json::Deserializer::from_str(str::from_utf8(bytes).ok()?);
    let values = parser.deserialize_map(FieldFinder(names)).ok()?;
    parser.end().ok()?;
    let to_json = |value: Option<Tree>| serde_json::to_value(value?).ok();
    values.into_iter().map(to_json).collect()
}

/// A JSON value in which no member name has a special meaning.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Tree {
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Tree>),
    Object(BTreeMap<String, Tree>),
}

struct FieldFinder<'a>(&'a [String]);

impl<'de> Visitor<'de> for FieldFinder<'_> {
    type Value = Vec<Option<Tree>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found: Self::Value = self.0.iter().map(|_| None).collect();
        while let Some(name) = members.next_key::<String>()? {
            if let Some(at) = self.0.iter().position(|it| *it == name) {
                found[at] = Some(members.next_value()?);
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const RESERVED: &str = "$serde_json::private::RawValue";

    #[test]
    fn other_fields_do_not_hide_a_field() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        let nested = json!({RESERVED: {"a": 1}}).to_string();
        for other in ["1e999", r#""\ud800""#, &deep, &nested] {
            let value = format!(r#"{{"{RESERVED}":{other},"status":"paid"}}"#);
            assert_eq!(read(value.as_bytes(), "status"), Some(json!("paid")));
        }
    }

    #[test]
    fn a_field_keeps_its_value() {
        let wrapped = json!({RESERVED: "\"paid\""});
        let plain = json!([null, true, -1, 9_007_199_254_740_993_u64, 1.5, "1", {}]);
        for value in [wrapped, plain] {
            let object = json!({"status": value}).to_string();
            assert_eq!(read(object.as_bytes(), "status"), Some(value));
        }
    }

    #[test]
    fn only_a_whole_object_has_fields() {
        let wrapped = json!({RESERVED: r#"{"status":1}"#}).to_string();
        for text in [&wrapped, r#"{"status":1} {}"#, r#"{"status":1"#, "[1]", ""] {
            assert_eq!(read(text.as_bytes(), "status"), None, "{text}");
        }
    }
}
