//! The `match` setting, which selects the values that are sent to a webhook.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::Value as Json;

use crate::json_field;

pub(crate) struct Filter {
    /// The names of top-level fields.
    names: Vec<String>,
    /// The allowed values of each field.
    allowed: Vec<Vec<Json>>,
}

impl Filter {
    pub(crate) fn new(fields: &BTreeMap<String, Json>) -> anyhow::Result<Filter> {
        let mut allowed = Vec::new();
        for (field, wanted) in fields {
            let wanted = match wanted {
                Json::Array(several) => several.clone(),
                one => vec![one.clone()],
            };
            let is_plain = |it: &Json| it.is_string() || it.is_number() || it.is_boolean();
            ensure!(
                !wanted.is_empty() && wanted.iter().all(is_plain),
                "invalid `match` for {field:?}: use a string, a number or a boolean, or a list of \
                 one or more of them"
            );
            allowed.push(wanted);
        }
        let names = fields.keys().cloned().collect();
        Ok(Filter { names, allowed })
    }

    /// An empty filter passes everything. Any other filter passes only JSON objects, so it excludes deletes.
    pub(super) fn passes(&self, value: Option<&[u8]>) -> bool {
        let is_allowed =
            |(there, wanted): (&Json, &Vec<Json>)| wanted.iter().any(|it| equals(it, there));
        self.names.is_empty()
            || value
                .and_then(|it| json_field::read_all(it, &self.names))
                .is_some_and(|it| it.iter().zip(&self.allowed).all(is_allowed))
    }
}

/// JSON has one number type, so 1.0 equals 1. Two integers are compared exactly, because floats cannot distinguish
/// large integers.
fn equals(wanted: &Json, there: &Json) -> bool {
    match wanted.is_f64() || there.is_f64() {
        true => wanted.as_f64() == there.as_f64(),
        false => wanted == there,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_has_to_equal_one_of_its_values() {
        let fields = toml::from_str("status = ['paid', true]\nn = [1, 9007199254740993]").unwrap();
        let filter = Filter::new(&fields).unwrap();
        for (value, passes) in [
            (r#"{"status":"paid","n":1}"#, true),
            (r#"{"status":true,"n":1.0,"more":[]}"#, true),
            (r#"{"status":"paid","n":9007199254740992}"#, false),
            (r#"{"status":"paid","n":"1"}"#, false),
            (r#"{"status":["paid"],"n":1}"#, false),
            (r#"{"status":"paid"}"#, false),
            (r#"{"in":{"status":"paid","n":1}}"#, false),
            ("paid", false),
        ] {
            assert_eq!(filter.passes(Some(value.as_bytes())), passes, "{value}");
        }
        assert!(!filter.passes(None));
        assert!(Filter::new(&BTreeMap::new()).unwrap().passes(None));
    }
}
