//! The conformance suite's values, its arguments, and the patterns that results must match. Results are JSON, in which bytes are `{"$hex":
//! ...}`.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_client::{Bytes, Etag};
use serde_json::{Map, Value as Json, json};

pub(super) fn from_bytes(data: &Bytes) -> Json {
    // `Etag` serves only as a hexadecimal encoder here.
    json!({"$hex": Etag(data.clone()).to_string()})
}

fn to_bytes(value: &Json) -> Option<Bytes> {
    match value {
        Json::String(text) => Some(Bytes::from(text.clone())),
        _ => Some(value["$hex"].as_str()?.parse::<Etag>().unwrap().0),
    }
}

/// Replaces `$int` with a number, and `$ref` with the field of an earlier result.
pub(super) fn resolve(value: &Json, results: &BTreeMap<String, Json>) -> Json {
    if let Some(digits) = value["$int"].as_str() {
        return digits.parse::<i64>().unwrap().into();
    }
    if let Some(path) = value["$ref"].as_str() {
        let (name, field) = path.split_once('.').unwrap();
        return member(&results[name], field).clone();
    }
    match value {
        Json::Array(items) => items.iter().map(|it| resolve(it, results)).collect(),
        Json::Object(members) => {
            let members = members.iter();
            let resolved = members.map(|(name, it)| (name.clone(), resolve(it, results)));
            Json::Object(resolved.collect())
        }
        _ => value.clone(),
    }
}

fn member<'a>(result: &'a Json, name: &str) -> &'a Json {
    let found = result.get(name);
    found.unwrap_or_else(|| panic!("unknown result field `{name}` in {result}"))
}

pub(super) fn matches(pattern: &Json, actual: &Json) -> bool {
    if let Some(bound) = pattern.get("$greater") {
        return actual.as_u64() > Some(bound.as_u64().unwrap());
    }
    if actual.get("$hex").is_some() {
        return to_bytes(pattern) == to_bytes(actual);
    }
    match (pattern, actual) {
        (Json::Array(patterns), Json::Array(items)) => {
            let mut pairs = patterns.iter().zip(items);
            patterns.len() == items.len() && pairs.all(|(it, item)| matches(it, item))
        }
        (Json::Object(_), Json::Array(items)) => {
            let unordered = pattern["$unordered"].as_array();
            let patterns = unordered.or(pattern["$contains"].as_array()).unwrap();
            let is_found = |it: &Json| items.iter().any(|item| matches(it, item));
            unordered.is_none_or(|it| it.len() == items.len()) && patterns.iter().all(is_found)
        }
        (Json::Object(fields), Json::Object(_)) => fields
            .iter()
            .all(|(name, it)| matches(it, member(actual, name))),
        _ => pattern == actual,
    }
}

/// The members of a JSON object. Reading a member removes it, and an unread member fails the test.
pub(super) struct Arguments(Map<String, Json>);

impl Arguments {
    pub(super) fn new(members: Map<String, Json>) -> Arguments {
        Arguments(members)
    }

    pub(super) fn of(object: Json) -> Arguments {
        Arguments(serde_json::from_value(object).unwrap())
    }

    /// Removes and returns a member. Returns `None` if the member is absent or `null`.
    pub(super) fn take(&mut self, name: &str) -> Option<Json> {
        self.0.remove(name).filter(|it| !it.is_null())
    }

    pub(super) fn rest(&mut self) -> Map<String, Json> {
        std::mem::take(&mut self.0)
    }

    pub(super) fn optional_bytes(&mut self, name: &str) -> Option<Bytes> {
        self.take(name).map(|it| to_bytes(&it).unwrap())
    }

    pub(super) fn bytes(&mut self, name: &str) -> Bytes {
        self.optional_bytes(name).expect(name)
    }

    pub(super) fn optional_text(&mut self, name: &str) -> Option<String> {
        self.take(name).map(|it| it.as_str().unwrap().to_owned())
    }

    pub(super) fn text(&mut self, name: &str) -> String {
        self.optional_text(name).expect(name)
    }

    pub(super) fn integer(&mut self, name: &str) -> Option<i64> {
        self.take(name).map(|it| it.as_i64().unwrap())
    }

    pub(super) fn number(&mut self, name: &str) -> Option<u32> {
        self.integer(name).map(|it| u32::try_from(it).unwrap())
    }

    pub(super) fn milliseconds(&mut self, name: &str) -> Option<Duration> {
        self.number(name).map(|it| Duration::from_millis(it.into()))
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.take(name).is_some_and(|it| it.as_bool().unwrap())
    }

    pub(super) fn list(&mut self, name: &str) -> Vec<Arguments> {
        let items = self.take(name).unwrap_or_else(|| json!([]));
        let items: Vec<Json> = serde_json::from_value(items).unwrap();
        items.into_iter().map(Arguments::of).collect()
    }
}

impl Drop for Arguments {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert!(self.0.is_empty(), "unknown arguments: {:?}", self.0);
        }
    }
}

#[test]
fn conformance_patterns_reject_wrong_results() {
    let actual = json!({"value": {"$hex": "61"}, "total": null, "fence": 5, "rows": [1, 2]});
    let right = json!({"value": "a", "fence": {"$greater": 4}, "rows": {"$unordered": [2, 1]}});
    assert!(matches(&right, &actual));
    for wrong in [
        json!({"value": "b"}),
        json!({"value": null}),
        json!({"total": 0}),
        json!({"total": {"$greater": 0}}),
        json!({"fence": {"$greater": 5}}),
        json!({"rows": [1]}),
        json!({"rows": [2, 1]}),
        json!({"rows": {"$unordered": [1]}}),
        json!({"rows": {"$contains": [3]}}),
    ] {
        assert!(!matches(&wrong, &actual), "{wrong}");
    }
}
