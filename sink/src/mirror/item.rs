//! Equality of items and keys. Servers differ in how they spell numbers, and in how they order sets.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

/// The attributes of an item, in DynamoDB's JSON.
pub(super) type Item = Map<String, Json>;

/// DynamoDB does not delete an item whose time to live ended more than five years ago.
const EXPIRY_SECONDS_MAX: f64 = 5.0 * 365.0 * 86_400.0;

/// The primary key of an item. It is kept as text, which takes far less memory than parsed JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Key {
    /// Equal for all spellings of the key.
    pub(super) id: String,
    /// The key's JSON, as a server has spelled it.
    pub(super) text: String,
}

impl Key {
    pub(super) fn of(item: &Item, names: &[String]) -> anyhow::Result<Key> {
        let mut key = Item::new();
        for name in names {
            let value = item.get(name).with_context(|| {
                format!("the server returned an item without the key attribute {name}")
            })?;
            key.insert(name.clone(), value.clone());
        }
        Ok(Key {
            id: canonical(&key),
            text: Json::Object(key).to_string(),
        })
    }

    pub(super) fn to_json(&self) -> anyhow::Result<Json> {
        Ok(serde_json::from_str(&self.text)?)
    }
}

pub(super) fn are_equal(left: Option<&Item>, right: Option<&Item>) -> bool {
    left == right
        || left
            .zip(right)
            .is_some_and(|(a, b)| canonical(a) == canonical(b))
}

/// Whether a time to live on this attribute allows the server to delete the item.
pub(super) fn has_expired(item: &Item, attribute: &str, now_ms: u64) -> bool {
    let seconds = item
        .get(attribute)
        .and_then(|it| it["N"].as_str()?.parse::<f64>().ok());
    seconds.is_some_and(|it| (0.0..EXPIRY_SECONDS_MAX).contains(&(now_ms as f64 / 1000.0 - it)))
}

/// Returns a string that is the same for exactly the items that DynamoDB considers equal.
pub(super) fn canonical(item: &Item) -> String {
    let mut item = item.clone();
    item.values_mut().for_each(normalize);
    let mut json = Json::Object(item);
    json.sort_all_objects();
    json.to_string()
}

fn normalize(value: &mut Json) {
    let Json::Object(typed) = value else {
        return;
    };
    for (kind, content) in typed {
        match (kind.as_str(), content) {
            ("N", number) => normalize_number(number),
            ("M", Json::Object(fields)) => fields.values_mut().for_each(normalize),
            ("L", Json::Array(elements)) => elements.iter_mut().for_each(normalize),
            ("SS" | "BS" | "NS", Json::Array(elements)) => {
                if kind.as_str() == "NS" {
                    elements.iter_mut().for_each(normalize_number);
                }
                elements.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            }
            _ => {}
        }
    }
}

fn normalize_number(number: &mut Json) {
    if let Some(text) = number.as_str().and_then(canonical_number) {
        *number = text.into();
    }
}

/// Spells a number as its significant digits and an exponent. A number has up to 38 digits, so it does not fit a float.
fn canonical_number(text: &str) -> Option<String> {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = text.trim_start_matches(['-', '+']);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let zeros = digits.len() - digits.trim_end_matches('0').len();
    let exponent = i64::from(exponent.parse::<i32>().ok()?) + zeros as i64 - fraction.len() as i64;
    Some(match digits.trim_matches('0') {
        "" => "0".to_owned(),
        significant => format!("{sign}{significant}e{exponent}"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn item(value: Json) -> Item {
        Item::from_iter([("a".to_owned(), value)])
    }

    #[test]
    fn spelling_of_numbers_and_order_of_sets_do_not_matter() {
        let long = "1234567890123456789012345678901234567";
        for (left, right, expected) in [
            (json!({"N": "1.50"}), json!({"N": "+015E-1"}), true),
            (json!({"N": "-0.0"}), json!({"N": "0"}), true),
            (json!({"N": "100"}), json!({"N": "1e+2"}), true),
            (json!({"N": "100"}), json!({"N": "10"}), false),
            (json!({"N": "-1"}), json!({"N": "1"}), false),
            (
                json!({"N": format!("{long}1")}),
                json!({"N": format!("{long}2")}),
                false,
            ),
            (json!({"S": "1.0"}), json!({"S": "1"}), false),
            (
                json!({"NS": ["2", "1e1"]}),
                json!({"NS": ["10", "2.0"]}),
                true,
            ),
            (
                json!({"L": [{"BS": ["AA==", "/w=="]}]}),
                json!({"L": [{"BS": ["/w==", "AA=="]}]}),
                true,
            ),
            (
                json!({"L": [{"S": "a"}, {"S": "b"}]}),
                json!({"L": [{"S": "b"}, {"S": "a"}]}),
                false,
            ),
            (
                json!({"M": {"S": {"N": "1.0"}}}),
                json!({"M": {"S": {"N": "1"}}}),
                true,
            ),
            (
                json!({"M": {"N": {"S": "1.0"}}}),
                json!({"M": {"N": {"S": "1"}}}),
                false,
            ),
        ] {
            let (left, right) = (item(left), item(right));
            assert_eq!(are_equal(Some(&left), Some(&right)), expected, "{left:?}");
            let id = |it: &Item| Key::of(it, &["a".to_owned()]).unwrap().id;
            assert_eq!(id(&left) == id(&right), expected, "{left:?}");
        }
    }

    #[test]
    fn only_a_recent_time_in_the_past_has_expired() {
        for (value, expected) in [
            (json!({"N": "1799999999"}), true),
            (json!({"N": "1800000001"}), false),
            (json!({"N": "0"}), false),
            (json!({"S": "1799999999"}), false),
        ] {
            assert_eq!(has_expired(&item(value), "a", 1_800_000_000_000), expected);
        }
    }
}
