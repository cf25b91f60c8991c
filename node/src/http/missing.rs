//! Rejects a request with a missing value: a member that selects rows or states a condition, but is `null` or empty.
//!
//! Protobuf treats such a member as absent, so an unset variable in the client would widen the call or drop its condition. The check must
//! therefore run while the request is still JSON.

use serde_json::Value;

use super::openapi::snake;
use crate::failure::Failure;
use crate::limits::QUOTED_CHARS_MAX;

/// Checks the request of the call with this name.
pub(super) fn check(call: &str, request: &Value) -> Result<(), Failure> {
    let Some((path, state)) = find(call, request) else {
        return Ok(());
    };
    let path = path.trim_start_matches('.');
    let message = format!(
        "{path:.QUOTED_CHARS_MAX$}: the member cannot be {state}, so the request was not processed; \
         give it a value, or omit it"
    );
    Err(Failure::invalid("", message))
}

/// Returns the path and the state of the first missing value. `call` is empty below the top level of the request.
fn find(call: &str, value: &Value) -> Option<(String, &'static str)> {
    match value {
        Value::Array(elements) => elements.iter().enumerate().find_map(|(index, element)| {
            find("", element).map(|(path, state)| (format!("[{index}]{path}"), state))
        }),
        Value::Object(members) => members.iter().find_map(|(name, member)| {
            // A name can be in camel case, and can have any length.
            let quoted = || format!("{name:.QUOTED_CHARS_MAX$}");
            let content = member.get("base64").unwrap_or(member);
            let is_empty = *content == "" || content.as_array().is_some_and(Vec::is_empty);
            let (path, state) = if content.is_null() && rejects_null(call, &snake(&quoted())) {
                (String::new(), "null")
            } else if is_empty && rejects_empty(call, &snake(&quoted()), value) {
                (String::new(), "empty")
            } else {
                find("", member)?
            };
            Some((format!(".{}{path}", quoted()), state))
        }),
        _ => None,
    }
}

/// Whether a member selects rows or states a condition. Other members, such as `page_token`, can be `null`.
fn rejects_null(call: &str, name: &str) -> bool {
    match name {
        "keyspace" | "name" | "key" | "sort" | "field" | "fields" | "slice" | "slices" => true,
        "key_prefix" | "sort_prefix" | "prefix" | "match" | "order" => true,
        "range" | "gte" | "gt" | "lte" | "lt" | "start_after" => true,
        "conditions" | "context" | "if_epoch" => true,
        // Without a value, this call deletes the row.
        "value" => call == "compare_and_set",
        _ => name.starts_with("expect_"),
    }
}

/// Whether an empty member of `object` would select everything. Other empty members have a narrow meaning. For example, an empty `sort`
/// is the row without a sort key, and an empty etag is the version of a row that was never written.
fn rejects_empty(call: &str, name: &str, object: &Value) -> bool {
    match name {
        "key_prefix" | "prefix" | "gte" | "gt" | "fields" | "conditions" => true,
        "sort_prefix" => object["whole_sort"] != true && object["wholeSort"] != true,
        "key" => matches!(call, "scan" | "changes"),
        "match" | "order" => call == "query_index",
        "keyspace" | "name" => matches!(call, "indexes" | "consumers" | "conflicts"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A request that has only the member with this path.
    fn request(path: &str, value: &Value) -> Value {
        let nest = |inner: Value, name: &str| match name.strip_suffix("[0]") {
            Some(list) => json!({ list: [inner] }),
            None => json!({ name: inner }),
        };
        path.rsplit('.').fold(value.clone(), nest)
    }

    fn assert_rejected(call: &str, path: &str, values: &[Value], state: &str) {
        for value in values {
            let message = check(call, &request(path, value)).unwrap_err().message;
            let expected = format!("{path}: the member cannot be {state}");
            assert!(message.starts_with(&expected), "{call} {value}: {message}");
        }
    }

    fn nulls() -> [Value; 2] {
        [Value::Null, json!({"base64": null})]
    }

    #[test]
    fn http_rejects_null_and_empty_members_that_would_widen_a_call() {
        let empty = [json!(""), json!([]), json!({"base64": ""})];
        for (call, path) in [
            ("scan", "key"),
            ("scan", "key_prefix"),
            ("scan", "keyPrefix"),
            ("scan", "sort_prefix"),
            ("scan", "range.gte"),
            ("members", "range.gt"),
            ("get", "options.fields"),
            ("changes", "key"),
            ("query_index", "match"),
            ("query_index", "order"),
            ("query_index", "prefix"),
            ("atomic", "conditions"),
            ("consumers", "name"),
            ("consumers", "create.key_prefix"),
            ("indexes", "keyspace"),
            ("indexes", "create.key_prefix"),
            ("conflicts", "keyspace"),
        ] {
            assert_rejected(call, path, &nulls(), "null");
            assert_rejected(call, path, &empty, "empty");
        }
    }

    #[test]
    fn http_rejects_only_null_if_the_empty_value_is_narrow() {
        for (call, path) in [
            ("clear", "sort"),
            ("clear", "field"),
            ("scan", "range.lt"),
            ("scan", "range.lte"),
            ("delete", "context"),
            ("atomic", "expect_etag"),
            ("atomic", "changes[0].sort"),
            ("batch_write", "items[0].expectValue"),
            ("compare_and_set", "value"),
            ("apply_topology", "if_epoch"),
        ] {
            assert_rejected(call, path, &nulls(), "null");
            assert_eq!(check(call, &request(path, &json!(""))), Ok(()), "{path}");
        }
    }

    #[test]
    fn http_accepts_null_and_empty_members_that_select_nothing_more() {
        for (call, request) in [
            ("scan", json!({"sort_prefix": "", "whole_sort": true})),
            ("scan", json!({"page_token": null, "options": null})),
            ("scan", json!({"options": {"session_token": ""}})),
            ("changes", json!({"cursor": null})),
            ("query_index", json!({"match": [""]})),
            ("indexes", json!({"create": {"order": []}})),
        ] {
            assert_eq!(check(call, &request), Ok(()), "{request}");
        }
    }
}
