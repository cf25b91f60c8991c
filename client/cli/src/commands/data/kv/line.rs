//! One line of an import or an export: a write as a JSON object.

use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_client::{Bytes, Field, Key, ProjectedRow, Row, Value};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::terminal::output::{put_bytes, put_expiry, whole};
use crate::terminal::text::from_base64;

/// The JSON fields of a line. `home` is accepted but ignored: the demo's sample data uses it to name the region that performs the
/// write.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Line {
    keyspace: String,
    key: Option<String>,
    key_base64: Option<String>,
    sort: Option<String>,
    sort_base64: Option<String>,
    op: String,
    value: Option<String>,
    value_base64: Option<String>,
    field: Option<String>,
    field_base64: Option<String>,
    element: Option<String>,
    element_base64: Option<String>,
    amount: Option<Json>,
    expires_at_ms: Option<Json>,
    projection: Option<Vec<String>>,
    #[serde(default, rename = "home")]
    _home: Option<String>,
}

/// The operation that a line applies to its row.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Change {
    Put(Bytes),
    Delete,
    Add(Bytes),
    Remove(Bytes),
    Increment(i64),
    /// Turns on a *flag*, which is a boolean field of a map. There is no opposite operation, because an export omits flags that are
    /// off.
    TurnOn,
}

/// A parsed line.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Write {
    pub(crate) keyspace: String,
    pub(crate) key: Key,
    pub(crate) change: Change,
    /// The field, for a write to a map. The operation determines the field's type.
    pub(crate) field: Option<Field>,
    /// When the value expires. Only puts have an expiry time.
    pub(crate) expires_at: Option<SystemTime>,
}

/// Parses an object. `begins` is the line of the file where it starts, if errors should name that line.
pub(crate) fn read(text: &str, begins: Option<u64>) -> Result<Write, String> {
    if !text.trim_start().starts_with('{') {
        let advice = "expected a JSON object in the format that `kv export` prints; to import CSV or TSV, \
             run `kv import` with --keyspace and --key COLUMN";
        return Err(advice.to_owned());
    }
    let line: Line = serde_json::from_str(text).map_err(|error| json_error(&error, begins))?;
    if line.op == "withheld" {
        let advice = "the export does not contain this row's value, which was withheld: remove the \
             line, or export all fields";
        return Err(advice.to_owned());
    }
    if line.projection.is_some() {
        let advice = "the value has only the fields in `projection`, so importing it would delete the \
             register's other fields: export all fields, or remove `projection` from the lines to \
             accept that";
        return Err(advice.to_owned());
    }
    let key = bytes("key", line.key, line.key_base64)?.ok_or("`key` is missing")?;
    let sort = bytes("sort", line.sort, line.sort_base64)?.unwrap_or_default();
    let value = bytes("value", line.value, line.value_base64)?;
    let element = bytes("element", line.element, line.element_base64)?;
    let field = bytes("field", line.field, line.field_base64)?;
    let amount = number::<i64>("amount", line.amount)?;
    let expires_at_ms = number::<u64>("expires_at_ms", line.expires_at_ms)?;
    let change = match (line.op.as_str(), value, element, amount) {
        ("put", Some(value), None, None) => Change::Put(value),
        ("delete", None, None, None) => Change::Delete,
        ("add", None, Some(element), None) => Change::Add(element),
        ("remove", None, Some(element), None) => Change::Remove(element),
        ("incr", None, None, Some(amount)) => Change::Increment(amount),
        ("turn_on", None, None, None) if field.is_some() => Change::TurnOn,
        ("put" | "delete" | "add" | "remove" | "incr" | "turn_on", ..) => {
            return Err(
                "the fields do not match `op`: `put` takes `value`, `add` and `remove` take \
                     `element`, `incr` takes `amount`, `turn_on` takes `field`, and `delete` \
                     takes no operand"
                    .into(),
            );
        }
        (op, ..) => {
            return Err(format!(
                "`op` must be put, delete, add, remove, incr or turn_on, not `{op}`"
            ));
        }
    };
    let of = match &change {
        Change::Put(_) | Change::Delete => Field::Register,
        Change::Add(_) | Change::Remove(_) => Field::Set,
        Change::Increment(_) => Field::Counter,
        Change::TurnOn => Field::Flag,
    };
    if expires_at_ms.is_some() && !matches!(change, Change::Put(_)) {
        return Err("`expires_at_ms` is only allowed with `put`".into());
    }
    let expiry = |ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    Ok(Write {
        keyspace: line.keyspace,
        key: Key::from((key, sort)),
        change,
        field: field.map(of),
        expires_at: expires_at_ms.and_then(expiry),
    })
}

/// Formats a JSON error with a line number that is relative to the file instead of the object.
pub(super) fn json_error(error: &serde_json::Error, begins: Option<u64>) -> String {
    let text = error.to_string();
    let (line, column) = (error.line(), error.column());
    let what = text.strip_suffix(&format!(" at line {line} column {column}"));
    match (what, begins) {
        (Some(what), Some(first)) => format!("{what}, line {}", first + line as u64 - 1),
        (Some(what), None) => format!("{what}, column {column}"),
        (None, _) => text,
    }
}

/// Parses an integer from a JSON number or a string of digits, because [`whole`] exports large integers as strings. Also accepts 5.0,
/// because some programs write every number as a float.
pub(super) fn number<T: FromStr>(name: &str, value: Option<Json>) -> Result<Option<T>, String> {
    let text = match value {
        None => return Ok(None),
        Some(Json::String(digits)) => digits,
        Some(other) => other.to_string(),
    };
    let digits = text.strip_suffix(".0").unwrap_or(&text);
    let number = digits.parse().map(Some);
    number
        .map_err(|_| format!("`{name}` must be a whole number that fits in 64 bits, not `{text}`"))
}

fn bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!(
            "`{name}` and `{name}_base64` are both present: use only one of them"
        )),
        (Some(text), None) => Ok(Some(Bytes::from(text))),
        (None, Some(text)) => match from_base64(&text) {
            Some(bytes) => Ok(Some(Bytes::from(bytes))),
            None => Err(format!("`{name}_base64` is not base64")),
        },
        (None, None) => Ok(None),
    }
}

/// The lines of an export for one row. A register's line is marked if its value is withheld or limited to the fields in `projection`,
/// so that [`read`] does not take it for the whole value. Each field of a map is a whole row.
pub(crate) fn exported(
    keyspace: &str,
    row: &ProjectedRow,
    projection: Option<&[String]>,
) -> Vec<Json> {
    let Some(row) = row.to_row() else {
        return vec![line_object(
            keyspace,
            &row.key,
            row.field.as_ref(),
            "withheld",
            |_| {},
        )];
    };
    let mut lines = writes(keyspace, &row);
    if let Some(fields) = projection.filter(|_| row.field.is_none()) {
        for object in &mut lines {
            object["projection"] = serde_json::json!(fields);
        }
    }
    lines
}

/// The writes that recreate a row. A row with several concurrent values (*siblings*) needs one write for each value.
fn writes(keyspace: &str, row: &Row) -> Vec<Json> {
    let put = |value: &Bytes| {
        write(keyspace, row, "put", |object| {
            put_bytes(object, "value", value);
            put_expiry(object, row.expires_at);
        })
    };
    match &row.value {
        Value::Bytes(value) => vec![put(value)],
        Value::Siblings(values) => values.iter().map(put).collect(),
        Value::Total(total) => vec![write(keyspace, row, "incr", |object| {
            object.insert("amount".to_owned(), whole(*total));
        })],
        Value::Member if row.element.is_none() => vec![write(keyspace, row, "turn_on", |_| {})],
        Value::Member => vec![write(keyspace, row, "add", |object| {
            put_bytes(
                object,
                "element",
                row.element.as_deref().unwrap_or_default(),
            );
        })],
    }
}

fn write(keyspace: &str, row: &Row, op: &str, what: impl FnOnce(&mut Map<String, Json>)) -> Json {
    line_object(keyspace, &row.key, row.field.as_ref(), op, what)
}

fn line_object(
    keyspace: &str,
    key: &Key,
    field: Option<&Field>,
    op: &str,
    what: impl FnOnce(&mut Map<String, Json>),
) -> Json {
    let mut object = Map::new();
    object.insert("keyspace".to_owned(), keyspace.into());
    put_bytes(&mut object, "key", &key.partition);
    if !key.sort.is_empty() {
        put_bytes(&mut object, "sort", &key.sort);
    }
    if let Some((_, name)) = field.map(Field::parts) {
        put_bytes(&mut object, "field", name);
    }
    what(&mut object);
    object.insert("op".to_owned(), op.into());
    object.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hansa_client::Etag;

    #[test]
    fn rows_round_trip_through_export_lines() {
        let ends = UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        for value in [
            Value::Bytes(Bytes::from_static(b"\xff\n")),
            Value::Total(-3),
            Value::Member,
        ] {
            let member = value == Value::Member;
            let row = Row {
                key: Key::from((b"k\xfe", "s")),
                element: member.then(|| Bytes::from_static(b"\x00e")),
                field: None,
                expires_at: matches!(value, Value::Bytes(_)).then_some(ends),
                value,
                etag: Etag::default(),
            };
            let [line] = &writes("ks", &row)[..] else {
                panic!("one write for {row:?}")
            };
            let back = read(&line.to_string(), None).unwrap();
            assert_eq!((back.keyspace.as_str(), &back.key), ("ks", &row.key));
            assert_eq!(back.expires_at, row.expires_at);
            match (back.change, &row.value) {
                (Change::Put(bytes), Value::Bytes(value)) => assert_eq!(bytes, value),
                (Change::Increment(by), Value::Total(total)) => assert_eq!(by, *total),
                (Change::Add(element), Value::Member) => {
                    assert_eq!(Some(element), row.element);
                }
                (change, value) => panic!("{change:?} for {value:?}"),
            }
        }
    }

    #[test]
    fn numbers_are_accepted_in_the_formats_of_other_programs() {
        let amount = |text: &str| {
            let line = format!(r#"{{"keyspace":"c","key":"k","op":"incr","amount":{text}}}"#);
            match read(&line, None)?.change {
                Change::Increment(by) => Ok(by),
                other => Err(format!("{other:?}")),
            }
        };
        for (text, by) in [
            ("5", 5),
            ("5.0", 5),
            ("\"-5\"", -5),
            ("9007199254740993", 9_007_199_254_740_993),
            ("\"9007199254740993\"", 9_007_199_254_740_993),
            ("\"-9223372036854775808\"", i64::MIN),
        ] {
            assert_eq!(amount(text), Ok(by), "{text}");
        }
        for wrong in [
            "5.5",
            "\"5 \"",
            "\"\"",
            "1e30",
            "9223372036854775808",
            "true",
        ] {
            assert!(
                amount(wrong).unwrap_err().contains("whole number"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn each_sibling_is_exported_as_a_separate_put() {
        let values = ["a", "b"].map(Bytes::from);
        let row = Row {
            key: Key::from("k"),
            element: None,
            field: None,
            expires_at: None,
            value: Value::Siblings(values.to_vec()),
            etag: Etag::default(),
        };
        let change = |line: &Json| read(&line.to_string(), None).unwrap().change;
        let changes: Vec<Change> = writes("ks", &row).iter().map(change).collect();
        assert_eq!(changes, values.map(Change::Put));
    }

    #[test]
    fn map_fields_round_trip_with_their_type() {
        let name = Bytes::from_static(b"\xfe");
        for (field, value, element) in [
            (
                Field::Register(name.clone()),
                Value::Bytes("v".into()),
                None,
            ),
            (Field::Counter(name.clone()), Value::Total(3), None),
            (Field::Set(name.clone()), Value::Member, Some(Bytes::new())),
            (Field::Flag(name), Value::Member, None),
        ] {
            let row = Row {
                key: Key::from("k"),
                element,
                field: Some(field.clone()),
                expires_at: None,
                value,
                etag: Etag::default(),
            };
            let back = read(&writes("ks", &row)[0].to_string(), None).unwrap();
            assert_eq!(back.field, Some(field));
        }
    }

    #[test]
    fn invalid_lines_get_specific_errors() {
        for (line, part) in [
            ("{", "EOF"),
            (
                r#"{"keyspace":"p","key":"k","op":"withheld"}"#,
                "was withheld",
            ),
            (
                r#"{"keyspace":"p","key":"k","op":"put","value":"{}","projection":["a"]}"#,
                "other fields",
            ),
            ("# profiles", "expected a JSON object"),
            ("[", "expected a JSON object"),
            (
                r#"{"keyspace":"p","op":"put","value":"v"}"#,
                "`key` is missing",
            ),
            (r#"{"keyspace":"p","key":"k","op":"put"}"#, "takes `value`"),
            (
                r#"{"keyspace":"p","key":"k","op":"cas","value":"v"}"#,
                "not `cas`",
            ),
            (
                r#"{"keyspace":"p","key":"k","op":"put","value":"v","ttl":1}"#,
                "unknown field",
            ),
            (
                r#"{"keyspace":"p","key":"k","op":"incr","amount":1,"expires_at_ms":5}"#,
                "only allowed with `put`",
            ),
            (
                r#"{"keyspace":"p","key_base64":"?","op":"put","value":"v"}"#,
                "not base64",
            ),
        ] {
            let error = read(line, None).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
            assert!(!error.contains("line 1"), "{line}: {error}");
        }
    }
}
