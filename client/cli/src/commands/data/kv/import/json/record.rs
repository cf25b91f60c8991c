//! Converts a plain JSON record, such as `{"id":7,"name":"Anna"}`, to a write.
//!
//! Values are copied as text and are never converted to floating point, so long numbers keep all their digits.

use hansa_client::{Bytes, Key};
use serde::de::IgnoredAny;

use super::Depth;
use crate::commands::data::kv::import::args::RecordArgs;
use crate::commands::data::kv::import::text::without_zero_fraction;
use crate::commands::data::kv::line::{Change, Write, json_error};

/// A JSON object.
pub(super) struct Record {
    /// The object without the whitespace between its tokens.
    compact: String,
    /// The name and the JSON text of each field.
    fields: Vec<(String, String)>,
}

impl Record {
    /// Parses an object. `begins` is the line of the file where it starts, if errors should name that line.
    pub(super) fn parse(text: &str, begins: Option<u64>) -> Result<Record, String> {
        if !text.starts_with('{') {
            return Err("expected a JSON object".to_owned());
        }
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| json_error(&error, begins))?;
        let (mut compact, mut fields) = (String::new(), Vec::new());
        let (mut depth, mut start, mut name) = (Depth::default(), 1_usize, None);
        for letter in text.chars() {
            match letter {
                _ if depth.in_string => {}
                ' ' | '\t' | '\r' | '\n' => continue,
                ':' if depth.open == 1 => {
                    name = Some(string(&compact[start..])?);
                    start = compact.len() + 1;
                }
                ',' | '}' if depth.open == 1 => {
                    fields.extend(name.take().map(|name| (name, compact[start..].to_owned())));
                    start = compact.len() + 1;
                }
                _ => {}
            }
            // Only ASCII characters affect the structure.
            if letter.is_ascii() {
                depth.step(letter as u8);
            }
            compact.push(letter);
        }
        Ok(Record { compact, fields })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(it, _)| it == name)
    }

    pub(super) fn into_write(self, args: &RecordArgs) -> Result<Write, String> {
        let key = self.identifier(&args.key)?;
        let sort = args.sort.as_deref().map(|name| self.identifier(name));
        let sort = sort.transpose()?.unwrap_or_default();
        let change = match (&args.value, &args.amount, &args.element) {
            (Some(name), ..) => Change::Put(Bytes::from(self.text(name)?)),
            (_, Some(name), _) => Change::Increment(self.amount(name)?),
            (_, _, Some(name)) => Change::Add(Bytes::from(self.identifier(name)?)),
            _ => Change::Put(Bytes::from(self.compact)),
        };
        Ok(Write {
            keyspace: args.keyspace.clone(),
            key: Key::from((key, sort)),
            change,
            field: None,
            expires_at: None,
        })
    }

    /// Returns the JSON text of a field that is not null.
    fn json(&self, name: &str) -> Result<&str, String> {
        let mut found = self.fields.iter().filter(|(it, _)| it == name);
        match (found.next(), found.next()) {
            (Some((_, json)), None) if json == "null" => Err(format!(
                "field `{name}` is null: remove the record or fill in a value"
            )),
            (Some((_, json)), None) => Ok(json),
            (Some(_), Some(_)) => Err(format!(
                "the record has several fields called `{name}`: keep only one"
            )),
            (None, _) if self.fields.is_empty() => {
                Err(format!("there is no field `{name}`: the record is empty"))
            }
            (None, _) => {
                let names: Vec<&str> = self.fields.iter().map(|(it, _)| it.as_str()).collect();
                let names = names.join("`, `");
                Err(format!(
                    "there is no field `{name}`: the record has the fields `{names}`"
                ))
            }
        }
    }

    /// Returns the content of a string, or the JSON text of any other value.
    fn text(&self, name: &str) -> Result<String, String> {
        match self.json(name)? {
            json if json.starts_with('"') => string(json),
            json => Ok(json.to_owned()),
        }
    }

    /// Returns a key or a set element. JSON has one number type, so `7` and `7.0` are the same key.
    fn identifier(&self, name: &str) -> Result<String, String> {
        let json = self.json(name)?;
        match json.as_bytes() {
            [b'"', ..] => string(json),
            [b'-' | b'0'..=b'9', ..] if json.contains(['e', 'E']) => Err(format!(
                "field `{name}`: `{json}` is in scientific notation and may have lost digits: \
                 write all digits, or write the field as a string"
            )),
            [b'-' | b'0'..=b'9', ..] => Ok(without_zero_fraction(json).to_owned()),
            _ => Err(format!(
                "field `{name}` is used as a key or an element, so it must be a string or a number"
            )),
        }
    }

    fn amount(&self, name: &str) -> Result<i64, String> {
        let text = self.text(name)?;
        // Accept a zero fraction only in a JSON number. In a string, 1.000 could also mean one thousand.
        let amount = match self.json(name)?.starts_with('"') {
            true => text.parse(),
            false => without_zero_fraction(&text).parse(),
        };
        amount.map_err(|_| format!("field `{name}`: `{text}` is not a 64-bit integer"))
    }
}

fn string(json: &str) -> Result<String, String> {
    // The syntax has been checked, so only an unpaired surrogate can fail.
    serde_json::from_str(json)
        .map_err(|_| "a string has a \\u escape that is not a valid character".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = r#"{ "id": 12345678901234567890123, "n": 7.0, "price": 1.10,
        "a\u0062": "x, \"y\": {z} \\", "home": { "town": "Bad Ems", "tags": [1, 2] },
        "none": null, "big": 1e21, "twice": 1, "twice": 2, "last": true }"#;

    #[test]
    fn a_record_keeps_its_digits_and_strings() {
        let record = Record::parse(RECORD, None).unwrap();
        for (name, text) in [
            ("price", "1.10"),
            ("ab", r#"x, "y": {z} \"#),
            ("home", r#"{"town":"Bad Ems","tags":[1,2]}"#),
            ("last", "true"),
        ] {
            assert_eq!(record.text(name).as_deref(), Ok(text));
        }
        for (name, key) in [("id", "12345678901234567890123"), ("n", "7")] {
            assert_eq!(record.identifier(name).as_deref(), Ok(key));
        }
        assert_eq!(record.amount("n"), Ok(7));
        assert!(record.amount("price").is_err());
        let start = r#"{"id":12345678901234567890123,"n":7.0,"price":1.10,"a\u0062":"x, "#;
        assert!(record.compact.starts_with(start), "{}", record.compact);
    }

    #[test]
    fn a_field_that_cannot_be_a_key_is_rejected() {
        let record = Record::parse(RECORD, None).unwrap();
        for (name, part) in [
            ("none", "is null"),
            ("home", "must be a string or a number"),
            ("last", "must be a string or a number"),
            ("big", "scientific notation"),
            ("twice", "several fields"),
            ("town", "has the fields `id`, `n`"),
        ] {
            let error = record.identifier(name).unwrap_err();
            assert!(error.contains(part), "{name}: {error}");
        }
        for text in ["7", "{\"id\":1,}", "{\"id\":1} {}"] {
            assert!(Record::parse(text, None).is_err(), "{text}");
        }
    }
}
