//! The fields of an index: where their text comes from, and how it becomes bytes that sort like the values.

use std::borrow::Cow;
use std::cell::OnceCell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::POINTER_BYTES_MAX;
use super::json::{Document, Scalar};
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{Row, RowParts};
use crate::limits::indexes::NUMBER_DIGITS_MAX;

/// The first byte of an encoded number.
const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;

/// Added to the decimal exponent of a number's first digit. The sum must fit into a byte, which gives DynamoDB's range of numbers.
const EXPONENT_BIAS: i64 = 130;

/// Where a field comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// The string or number at this JSON pointer (RFC 6901) in the value.
    Json(String),
    /// The whole value.
    Value,
    /// The partition key.
    Key,
    /// The sort key.
    Sort,
}

/// The type of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldKind {
    /// Valid UTF-8, compared byte by byte.
    String,
    /// Any bytes.
    Bytes,
    /// Base64 with the standard alphabet and padding, compared by its decoded bytes.
    Base64,
    /// A JSON number or a decimal string, compared exactly.
    Number,
}

/// One field of an index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexField {
    /// Where the field comes from.
    pub source: Source,
    /// The field's type.
    pub kind: FieldKind,
}

impl FieldKind {
    /// All variants, in the order of their stored numbers.
    pub const ALL: [FieldKind; 4] = [
        FieldKind::String,
        FieldKind::Bytes,
        FieldKind::Base64,
        FieldKind::Number,
    ];

    /// The word used in definitions and messages.
    pub fn name(self) -> &'static str {
        match self {
            FieldKind::String => "string",
            FieldKind::Bytes => "bytes",
            FieldKind::Base64 => "base64",
            FieldKind::Number => "number",
        }
    }

    /// Converts a field's text to at most `most` bytes that sort like the values. Returns `None` if the text has another type.
    pub(super) fn sortable(self, text: Cow<'_, [u8]>, most: usize) -> Option<Cow<'_, [u8]>> {
        let bytes = match self {
            FieldKind::String => str::from_utf8(&text).is_ok().then_some(text)?,
            FieldKind::Bytes => text,
            FieldKind::Base64 => STANDARD.decode(text).ok()?.into(),
            FieldKind::Number => sortable_number(&text)?.into(),
        };
        (bytes.len() <= most).then_some(bytes)
    }
}

impl IndexField {
    pub(super) fn validate(&self) -> Result<(), String> {
        let Source::Json(pointer) = &self.source else {
            return Ok(());
        };
        if pointer.len() > POINTER_BYTES_MAX {
            return Err(format!(
                "a JSON pointer has {} bytes, but at most {POINTER_BYTES_MAX} are allowed",
                pointer.len()
            ));
        }
        let mut escapes = pointer.split('~').skip(1);
        let has_root = pointer.is_empty() || pointer.starts_with('/');
        match has_root && escapes.all(|it| it.starts_with(['0', '1'])) {
            true => Ok(()),
            false => Err(format!(
                "{pointer:?} is not a JSON pointer; write it like `/address/city`, with `~0` for `~` and `~1` for `/` in a name"
            )),
        }
    }

    /// Whether a value of this field identifies one partition key. Different keys can be the same number.
    pub(super) fn is_partition_key(&self) -> bool {
        self.source == Source::Key && matches!(self.kind, FieldKind::String | FieldKind::Bytes)
    }
}

/// The sources of one row's fields. The value is parsed at most once.
pub(super) struct RowFields<'a> {
    pub(super) row: &'a Row,
    pub(super) parts: RowParts,
    value: &'a [u8],
    document: OnceCell<Option<Document<'a>>>,
}

impl<'a> RowFields<'a> {
    /// Returns `None` for an internal row.
    pub(super) fn new(row: &'a Row, value: &'a [u8]) -> Option<RowFields<'a>> {
        Some(RowFields {
            row,
            parts: row.parts()?,
            value,
            document: OnceCell::new(),
        })
    }

    /// Whether a field cannot be extracted because the value is not valid JSON.
    pub(super) fn is_invalid_json(&self, field: &IndexField) -> bool {
        let Source::Json(pointer) = &field.source else {
            return false;
        };
        let document = self.document.get_or_init(|| Document::parse(self.value));
        (document.as_ref()).is_none_or(|it| it.has_invalid_string_at(pointer))
    }

    /// Whether a field is present and not `null`, but has another type or exceeds `most` bytes.
    pub(super) fn has_wrong_type(&self, field: &IndexField, most: usize) -> bool {
        let is_present = || match &field.source {
            Source::Json(pointer) => {
                let document = self.document.get().and_then(Option::as_ref);
                document.is_some_and(|it| it.has_value_at(pointer)) && !self.is_invalid_json(field)
            }
            Source::Value | Source::Key | Source::Sort => true,
        };
        self.extract(field, most).is_none() && is_present()
    }

    /// The sortable bytes of a field, or `None` if the field is missing, has another type or exceeds `most` bytes.
    pub(super) fn extract(&self, field: &IndexField, most: usize) -> Option<Cow<'_, [u8]>> {
        let text = match &field.source {
            Source::Value => Cow::Borrowed(self.value),
            Source::Key => Cow::Borrowed(&self.parts.partition[..]),
            Source::Sort => Cow::Borrowed(&self.parts.sort[..]),
            Source::Json(pointer) => {
                let document = self.document.get_or_init(|| Document::parse(self.value));
                match document.as_ref()?.scalar_at(pointer)? {
                    Scalar::String(text) => text,
                    Scalar::Number(text) if field.kind == FieldKind::Number => Cow::Borrowed(text),
                    Scalar::Number(_) => return None,
                }
            }
        };
        field.kind.sortable(text, most)
    }
}

/// Encodes a decimal number so that byte order equals numeric order: a sign, the exponent of the first digit, the digits in pairs, and a
/// zero. For a negative number, the bytes after the sign are inverted.
fn sortable_number(text: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = || whole.bytes().chain(fraction.bytes());
    let exponent_digits = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
    if !are_digits(all()) || !are_digits(exponent_digits.bytes()) {
        return None;
    }
    let Some(leading) = all().position(|it| it != b'0') else {
        return Some(vec![ZERO]);
    };
    let trailing = all().rev().take_while(|it| *it == b'0').count();
    let count = whole.len() + fraction.len() - leading - trailing;
    if count > NUMBER_DIGITS_MAX {
        return None;
    }
    // Zero may have any exponent. For other numbers, no value is long enough to offset an exponent that overflows.
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let magnitude = whole.len() as i64 - leading as i64 - 1 + exponent;
    let mut bytes = vec![POSITIVE, u8::try_from(magnitude + EXPONENT_BIAS).ok()?];
    let mut digits = all().skip(leading).take(count).map(|it| it - b'0');
    while let Some(high) = digits.next() {
        bytes.push(high * 10 + digits.next().unwrap_or(0) + 1);
    }
    bytes.push(0);
    if text.starts_with('-') {
        bytes.iter_mut().for_each(|it| *it = !*it);
        bytes[0] = NEGATIVE;
    }
    Some(bytes)
}

/// Whether the text consists of at least one digit.
fn are_digits(mut text: impl Iterator<Item = u8>) -> bool {
    text.next().is_some_and(|it| it.is_ascii_digit()) && text.all(|it| it.is_ascii_digit())
}

impl Encode for IndexField {
    fn encode(&self, out: &mut Encoder) {
        match &self.source {
            Source::Value => out.u8(0),
            Source::Key => out.u8(1),
            Source::Sort => out.u8(2),
            Source::Json(pointer) => {
                out.u8(3);
                out.bytes(pointer.as_bytes());
            }
        }
        out.u8(self.kind as u8);
    }
    fn decode(input: &mut Decoder) -> Decoded<IndexField> {
        let what = "index field";
        let malformed = || DecodeError::Malformed { what };
        let source = match input.u8(what)? {
            0 => Source::Value,
            1 => Source::Key,
            2 => Source::Sort,
            3 => {
                Source::Json(String::from_utf8(input.bytes(what)?.into()).map_err(|_| malformed())?)
            }
            _ => return Err(malformed()),
        };
        let kind = FieldKind::ALL.get(usize::from(input.u8(what)?));
        Ok(IndexField {
            source,
            kind: *kind.ok_or_else(malformed)?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(IndexField);
