//! Checks the JSON of a transaction before it is converted to protobuf.
//!
//! The conversion reads `null` as an absent field and keeps only the last of repeated members, so it could silently drop a condition.
//! Most of its errors also do not name the item.

use std::collections::BTreeSet;
use std::fmt;

use hansa_consistency::unstable::transaction::TRANSACTION_ITEMS_MAX;
use hansa_proto::v1;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::Messages;

/// The members of an item. Protobuf's JSON mapping also accepts a name in camel case.
const CONDITIONS: &[&str] = &["found", "etag", "value", "at_least", "atLeast"];
const CHANGES: &[&str] = &["put", "delete", "add"];
const TTLS: &[&str] = &["ttl_ms", "ttlMs"];
const OTHERS: &[&str] = &["keyspace", "key", "sort", "field", "read"];

/// A register's etag is shorter than this, and its hexadecimal form is longer.
const HEX_ETAG_BYTES_MIN: usize = 32;

/// `request` must be the parsed form of `body`.
pub(super) fn check(messages: &Messages, body: &[u8], request: &Value) -> Result<(), Failure> {
    if let Ok(Repeated(Some(path))) = serde_json::from_slice::<Repeated>(body) {
        let path = path.trim_start_matches('.');
        let message = format!("{path}: the member is repeated; give it only once");
        return Err(Failure::invalid("", message));
    }
    // The service rejects a longer list.
    let items = request["items"].as_array().into_iter().flatten();
    for (index, item) in items.take(TRANSACTION_ITEMS_MAX).enumerate() {
        check_item(messages, item).map_err(|it| it.in_item(index))?;
    }
    Ok(())
}

fn check_item(messages: &Messages, item: &Value) -> Result<(), Failure> {
    let Some(members) = item.as_object() else {
        return Err(Failure::invalid("", "expected an object"));
    };
    for (name, value) in members {
        let mut known = [CONDITIONS, CHANGES, TTLS, OTHERS].into_iter().flatten();
        let Some(&field) = known.find(|it| **it == name.as_str()) else {
            let message =
                format!("`{name}` is not a member of an item; see /openapi.json for the members");
            return Err(Failure::invalid("", message));
        };
        check_member(messages, field, value).map_err(|why| Failure::invalid(field, why))?;
    }
    for (what, names) in [
        ("condition", CONDITIONS),
        ("change", CHANGES),
        ("time to live", TTLS),
    ] {
        let mut given = names.iter().filter(|it| members.contains_key(**it));
        if let (Some(first), Some(&second)) = (given.next(), given.next()) {
            let message = format!("the item already has `{first}`, and can have only one {what}");
            return Err(Failure::invalid(second, message));
        }
    }
    Ok(())
}

fn check_member(messages: &Messages, name: &str, value: &Value) -> Result<(), String> {
    if value.is_null() && (CONDITIONS.contains(&name) || CHANGES.contains(&name)) {
        let message = "a condition or a change cannot be null; give it a value, or omit it";
        return Err(message.to_owned());
    }
    match (name, value.as_str()) {
        ("etag", Some(text))
            if text.len() >= HEX_ETAG_BYTES_MIN
                && text.bytes().all(|it| it.is_ascii_hexdigit()) =>
        {
            let message = r#"the HTTP API does not accept a hexadecimal etag; send its bytes as {"base64": "..."}"#;
            return Err(message.to_owned());
        }
        // Any string is valid here, so a large one is not converted twice.
        ("put" | "value", Some(_)) => return Ok(()),
        _ => {}
    }
    let read = messages.read::<v1::TransactItem>("TransactItem", json!({ name: value }));
    read.map(drop).map_err(|why| match name {
        "add" | "at_least" | "atLeast" => "expected a signed 64-bit integer".to_owned(),
        "ttl_ms" | "ttlMs" => "expected a positive integer".to_owned(),
        "field" => r#"expected an object of the form {"register": "NAME"}"#.to_owned(),
        _ => why.trim_start_matches(&format!("{name}: ")).to_owned(),
    })
}

/// The path of the first repeated member in a JSON value, such as `.items[0].add`. The type is also its own visitor.
struct Repeated(Option<String>);

impl<'de> Deserialize<'de> for Repeated {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Repeated(None))
    }
}

impl<'de> Visitor<'de> for Repeated {
    type Value = Repeated;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Repeated, A::Error> {
        let (mut first, mut names) = (self.0, BTreeSet::<String>::new());
        while let Some((name, Repeated(inner))) = members.next_entry::<String, Repeated>()? {
            let rest = inner.or_else(|| names.contains(&name).then(String::new));
            first = first.or_else(|| rest.map(|rest| format!(".{name}{rest}")));
            names.insert(name);
        }
        Ok(Repeated(first))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Repeated, A::Error> {
        let (mut first, mut index) = (self.0, 0_usize);
        while let Some(Repeated(inner)) = elements.next_element::<Repeated>()? {
            first = first.or_else(|| inner.map(|rest| format!("[{index}]{rest}")));
            index += 1;
        }
        Ok(Repeated(first))
    }

    fn visit_unit<E>(self) -> Result<Repeated, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Repeated, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Repeated, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Repeated, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Repeated, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Repeated, E> {
        Ok(self)
    }
}
