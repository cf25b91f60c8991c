//! The part of BSON, MongoDB's document encoding, that the benchmark needs.

use anyhow::{Context as _, Result, bail};

// The type bytes of fields.
const DOUBLE: u8 = 0x01;
const TEXT: u8 = 0x02;
const DOCUMENT: u8 = 0x03;
const ARRAY: u8 = 0x04;
const BINARY: u8 = 0x05;
const BOOLEAN: u8 = 0x08;
const NULL: u8 = 0x0a;
const INT32: u8 = 0x10;
const INT64: u8 = 0x12;

const TRUNCATED: &str = "mongod sent a truncated document";

/// A document that is being written.
pub(super) struct Builder(Vec<u8>);

/// Starts an empty document.
pub(super) fn document() -> Builder {
    Builder(vec![0; 4])
}

impl Builder {
    fn field(mut self, kind: u8, name: &str, parts: &[&[u8]]) -> Builder {
        self.0.push(kind);
        self.0.extend_from_slice(name.as_bytes());
        self.0.push(0);
        for part in parts {
            self.0.extend_from_slice(part);
        }
        self
    }

    pub(super) fn int(self, name: &str, value: i32) -> Builder {
        self.field(INT32, name, &[&value.to_le_bytes()])
    }

    pub(super) fn boolean(self, name: &str, value: bool) -> Builder {
        self.field(BOOLEAN, name, &[&[u8::from(value)]])
    }

    pub(super) fn text(self, name: &str, value: &str) -> Builder {
        let length = (value.len() as u32 + 1).to_le_bytes();
        self.field(TEXT, name, &[&length, value.as_bytes(), &[0]])
    }

    pub(super) fn binary(self, name: &str, value: &[u8]) -> Builder {
        let length = (value.len() as u32).to_le_bytes();
        self.field(BINARY, name, &[&length, &[0], value])
    }

    pub(super) fn nested(self, name: &str, value: Builder) -> Builder {
        self.field(DOCUMENT, name, &[&value.finish()])
    }

    pub(super) fn array(self, name: &str, items: impl IntoIterator<Item = Builder>) -> Builder {
        let mut array = document();
        for (index, item) in items.into_iter().enumerate() {
            array = array.nested(&index.to_string(), item);
        }
        self.field(ARRAY, name, &[&array.finish()])
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.push(0);
        let length = (self.0.len() as u32).to_le_bytes();
        self.0[..4].copy_from_slice(&length);
        self.0
    }
}

/// The value of a field that was read.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    /// A number of any type, or a boolean.
    Number(f64),
    Text(&'a str),
    Binary(&'a [u8]),
    /// The fields of a document, or the items of an array.
    Fields(Vec<(&'a str, Value<'a>)>),
}

impl<'a> Value<'a> {
    /// Reads a document.
    pub(super) fn parse(mut bytes: &'a [u8]) -> Result<Value<'a>> {
        take_document(&mut bytes)
    }

    /// Returns the fields of a document or an array. Other values have no fields.
    pub(super) fn fields(&self) -> &[(&'a str, Value<'a>)] {
        match self {
            Value::Fields(fields) => fields,
            _ => &[],
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Value<'a>> {
        let found = self.fields().iter().find(|(field, _)| *field == name);
        found.map(|(_, value)| value)
    }
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(count).context(TRUNCATED)?;
    *rest = after;
    Ok(taken)
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N]> {
    Ok(take(rest, N)?.try_into()?)
}

fn take_length(rest: &mut &[u8]) -> Result<usize> {
    Ok(u32::from_le_bytes(take_array(rest)?) as usize)
}

/// Takes a string of `length` bytes, the last of which is a terminating zero.
fn take_text<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a str> {
    let (_, text) = take(rest, length)?.split_last().context(TRUNCATED)?;
    Ok(std::str::from_utf8(text)?)
}

fn take_document<'a>(outer: &mut &'a [u8]) -> Result<Value<'a>> {
    let length = take_length(outer)?.saturating_sub(4);
    let mut body = take(outer, length)?;
    let rest = &mut body;
    let mut fields = Vec::new();
    loop {
        let kind = take(rest, 1)?[0];
        if kind == 0 {
            return Ok(Value::Fields(fields));
        }
        let end = rest.iter().position(|byte| *byte == 0).context(TRUNCATED)?;
        let name = take_text(rest, end + 1)?;
        let value = match kind {
            NULL => Value::Null,
            BOOLEAN => Value::Number(f64::from(take(rest, 1)?[0])),
            DOUBLE => Value::Number(f64::from_le_bytes(take_array(rest)?)),
            INT32 => Value::Number(f64::from(i32::from_le_bytes(take_array(rest)?))),
            INT64 => Value::Number(i64::from_le_bytes(take_array(rest)?) as f64),
            DOCUMENT | ARRAY => take_document(rest)?,
            TEXT => {
                let length = take_length(rest)?;
                Value::Text(take_text(rest, length)?)
            }
            BINARY => {
                let length = take_length(rest)?;
                // A subtype byte precedes the data.
                Value::Binary(&take(rest, 1 + length)?[1..])
            }
            _ => bail!("mongod sent the field `{name}` with the unsupported BSON type {kind}"),
        };
        fields.push((name, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_has_the_standard_encoding() {
        let bytes = document().text("hello", "world").finish();
        assert_eq!(bytes, b"\x16\0\0\0\x02hello\0\x06\0\0\0world\0\0");
    }

    #[test]
    fn nested_documents_round_trip_and_truncated_ones_are_rejected() {
        let item = document().binary("v", b"abc").boolean("b", true);
        let bytes = document().int("n", -7).array("items", [item]).finish();
        let parsed = Value::parse(&bytes).unwrap();
        assert_eq!(parsed.get("n"), Some(&Value::Number(-7.0)));
        let item = parsed.get("items").unwrap().get("0").unwrap();
        assert_eq!(item.get("v"), Some(&Value::Binary(b"abc")));
        assert_eq!(item.get("b"), Some(&Value::Number(1.0)));
        for length in 0..bytes.len() {
            assert!(Value::parse(&bytes[..length]).is_err(), "{length}");
        }
    }
}
