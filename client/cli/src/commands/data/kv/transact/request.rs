//! Parses the JSON input of `hansa kv transact`.
//!
//! An unknown, repeated or `null` field is an error, because ignoring it could drop a condition. The node cannot check this, because it
//! receives protobuf. The node's JSON reader does not accept this command's additional forms, such as `put_base64` and `--hex`.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use hansa_client::{Bytes, Etag, Item, Key};
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

use crate::commands::data::kv::import::file::open_text;
use crate::commands::data::kv::line::number;
use crate::terminal::exit::Failure;
use crate::terminal::text::{Encoding, from_base64};

/// The largest input. It fits 4 MiB of keys and values even if JSON escapes every byte.
const INPUT_BYTES_MAX: u64 = 32 << 20;

/// An item, with the facts that the output needs.
pub(super) struct ParsedItem {
    pub(super) item: Item,
    pub(super) keyspace: String,
    pub(super) key: Key,
    pub(super) field: Option<Bytes>,
    pub(super) has_change: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    items: Vec<ItemFields>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "an item as a JSON object")]
struct ItemFields {
    keyspace: NotNull<String>,
    key: NotNull<Text>,
    key_base64: NotNull<String>,
    sort: NotNull<Text>,
    sort_base64: NotNull<String>,
    field: NotNull<FieldName>,
    field_base64: NotNull<String>,
    found: NotNull<bool>,
    etag: NotNull<Text>,
    value: NotNull<Text>,
    value_base64: NotNull<String>,
    at_least: NotNull<Json>,
    put: NotNull<Text>,
    put_base64: NotNull<String>,
    delete: NotNull<bool>,
    add: NotNull<Json>,
    ttl_ms: NotNull<Json>,
    keep_ttl: bool,
    read: bool,
}

/// An optional field. Unlike `Option`, it does not treat `null` as a missing field.
struct NotNull<T>(Option<T>);

impl<T> Default for NotNull<T> {
    fn default() -> Self {
        NotNull(None)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NotNull<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(|value| NotNull(Some(value)))
    }
}

/// Bytes, in the two forms of the HTTP API.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string in quotes, or an object with only the field `base64`"
)]
enum Text {
    Plain(String),
    Binary(Binary),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Binary {
    Base64(String),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected the name of a register field")]
enum FieldName {
    Plain(Text),
    Typed(TypedField),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum TypedField {
    Register(Text),
}

/// Reads the items from a file, or from standard input for `-`.
pub(super) fn read(path: &Path, encoding: Encoding) -> Result<Vec<ParsedItem>, Failure> {
    let (origin, text) = open_text(path, None)?;
    let mut input = Vec::new();
    let items = match text.take(INPUT_BYTES_MAX + 1).read_to_end(&mut input) {
        Ok(size) if size as u64 > INPUT_BYTES_MAX => {
            Err("the input is too large: keys and values can total at most 4 MiB".to_owned())
        }
        Ok(_) => parse(&input, encoding),
        Err(error) => Err(error.to_string()),
    };
    items.map_err(|what| Failure::local(format!("{}: {what}; nothing was sent", origin.name)))
}

fn parse(input: &[u8], encoding: Encoding) -> Result<Vec<ParsedItem>, String> {
    let text = str::from_utf8(input)
        .map_err(|_| "the text is not valid UTF-8: save the file as UTF-8 or UTF-16")?;
    if !text.trim_start().starts_with('{') {
        return Err(r#"expected a JSON object of the form {"items": [...]}"#.to_owned());
    }
    let request: Request = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let parse_item = |(index, fields): (usize, ItemFields)| {
        let item = fields.parse(encoding);
        item.map_err(|what| format!("items[{index}]: {what}"))
    };
    request
        .items
        .into_iter()
        .enumerate()
        .map(parse_item)
        .collect()
}

impl ItemFields {
    /// The SDK checks the combination of conditions and changes.
    fn parse(self, encoding: Encoding) -> Result<ParsedItem, String> {
        let keyspace = self.keyspace.0.ok_or("`keyspace` is missing")?;
        let partition = bytes("key", self.key.0, self.key_base64.0, encoding)?;
        let key = Key {
            partition: partition.ok_or("`key` is missing")?,
            sort: bytes("sort", self.sort.0, self.sort_base64.0, encoding)?.unwrap_or_default(),
        };
        let field = self.field.0.map(|field| match field {
            FieldName::Plain(name) | FieldName::Typed(TypedField::Register(name)) => name,
        });
        let field = bytes("field", field, self.field_base64.0, encoding)?;
        let etag = bytes("etag", self.etag.0, None, Encoding::Hex)?;
        let value = bytes("value", self.value.0, self.value_base64.0, encoding)?;
        let put = bytes("put", self.put.0, self.put_base64.0, encoding)?;
        let add = number::<i64>("add", self.add.0)?;
        let ttl_ms = number::<u64>("ttl_ms", self.ttl_ms.0)?.filter(|ms| *ms > 0);
        if self.delete.0 == Some(false) {
            return Err("`delete` must be true: remove it to keep the value".to_owned());
        }
        let has_change = put.is_some() || add.is_some() || self.delete.0.is_some();

        let mut item = with(
            Item::new(&keyspace, key.clone()),
            field.clone(),
            Item::field,
        );
        item = with(item, self.found.0, |item, found| match found {
            true => item.if_found(),
            false => item.if_absent(),
        });
        item = with(item, etag.map(Etag), Item::if_etag);
        item = with(item, value, Item::if_value);
        item = with(
            item,
            number("at_least", self.at_least.0)?,
            Item::if_at_least,
        );
        item = with(item, put, Item::put);
        item = with(item, self.delete.0, |item, _| item.delete());
        item = with(item, add, Item::add);
        item = with(item, ttl_ms.map(Duration::from_millis), Item::ttl);
        if self.keep_ttl {
            item = item.keep_ttl();
        }
        Ok(ParsedItem {
            item: if self.read { item.read() } else { item },
            keyspace,
            key,
            field,
            has_change,
        })
    }
}

/// Calls a builder method if its argument is present.
fn with<T>(item: Item, argument: Option<T>, method: impl FnOnce(Item, T) -> Item) -> Item {
    match argument {
        Some(argument) => method(item, argument),
        None => item,
    }
}

/// Decodes the field `name`, or its variant `NAME_base64`.
fn bytes(
    name: &str,
    text: Option<Text>,
    base64: Option<String>,
    encoding: Encoding,
) -> Result<Option<Bytes>, String> {
    let decoded = match (text, base64) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => Err(format!(
            "`{name}` and `{name}_base64` are both present: use only one of them"
        )),
        (Some(Text::Plain(text)), None) => {
            let decoded = encoding.decode(&text);
            decoded.map_err(|error| format!("`{name}`: {error}"))
        }
        (Some(Text::Binary(Binary::Base64(text))), None) | (None, Some(text)) => {
            from_base64(&text).ok_or_else(|| format!("`{name}` is not valid base64"))
        }
    };
    Ok(Some(decoded?.into()))
}
