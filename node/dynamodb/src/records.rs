//! The stored form of the stream records of one transaction on one item. `streams.rs` describes the rows that hold them.

use std::borrow::Cow;
use std::io::Read as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::task::block_in_place;

use crate::error::{Error, Result, ensure, invalid};
use crate::item::{Item, size_of, size_of_json};
use crate::limits::STORED_BYTES_MAX;

#[derive(Serialize, Deserialize)]
pub(crate) struct Record<I = Image> {
    /// `INSERT`, `MODIFY` or `REMOVE`.
    pub(crate) event: Cow<'static, str>,
    pub(crate) keys: I,
    pub(crate) old: Option<I>,
    pub(crate) new: Option<I>,
    /// Whether the item's time to live caused the change.
    pub(crate) is_expiry: bool,
}

/// A key or an item in a stored record.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Image {
    /// A reader copies the JSON to its response.
    Json(Box<RawValue>),
    /// A `RawValue` cannot hold an object whose first name is `$serde_json::private::RawValue`, which is a valid attribute name.
    Tree(Item),
}

impl Image {
    pub(crate) fn size(&self) -> Result<usize> {
        match self {
            Image::Json(json) => size_of_json(json.get()).map_err(|it| Error::internal(it.message)),
            Image::Tree(item) => Ok(size_of(item)),
        }
    }
}

/// Converts concatenated JSON records to their stored form. The two images of a large item fit only if they are compressed.
pub(crate) fn pack(json: Vec<u8>) -> Result<Bytes> {
    if json.len() <= STORED_BYTES_MAX {
        return Ok(json.into());
    }
    let (mut packed, mut encoder) = (
        Vec::new(),
        GzEncoder::new(&json[..], Compression::default()),
    );
    // This takes long enough to delay the node's other tasks, such as its heartbeats.
    block_in_place(|| encoder.read_to_end(&mut packed)).map_err(Error::internal)?;
    ensure!(
        packed.len() <= STORED_BYTES_MAX,
        invalid(
            "The old and the new item together are too large for a stream record; write a smaller item"
        )
    );
    Ok(packed.into())
}

pub(crate) fn unpack(value: &[u8]) -> Result<Vec<Record>> {
    let mut inflated = Vec::new();
    if !value.starts_with(b"{") {
        GzDecoder::new(value)
            .take(3 * STORED_BYTES_MAX as u64)
            .read_to_end(&mut inflated)
            .map_err(Error::internal)?;
    }
    let json = if inflated.is_empty() {
        value
    } else {
        &inflated
    };
    // The second parse serves the rare records that need `Image::Tree`. It also reports the error of a damaged record.
    parse(json, Image::Json).or_else(|_| parse(json, Image::Tree))
}

fn parse<I: DeserializeOwned>(json: &[u8], image: fn(I) -> Image) -> Result<Vec<Record>> {
    let convert = |it: Record<I>| Record {
        event: it.event,
        keys: image(it.keys),
        old: it.old.map(image),
        new: it.new.map(image),
        is_expiry: it.is_expiry,
    };
    let records = serde_json::Deserializer::from_slice(json).into_iter();
    records
        .map(|it| it.map(convert).map_err(Error::internal))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_stored_form() {
        let stored = [
            r#"{"event":"INSERT","keys":{"p":{"S":"a"}},"old":null,"new":{"n":{"N":"1"},"p":{"S":"a"}},"is_expiry":false}"#,
            r#"{"event":"REMOVE","keys":{"p":{"S":"a"}},"old":{"p":{"S":"a"}},"new":null,"is_expiry":true}"#,
        ];
        let records = unpack(stored.concat().as_bytes()).unwrap();
        assert!(records[0].old.is_none() && records[1].new.is_none());
        let written = records.iter().map(|it| serde_json::to_string(it).unwrap());
        assert_eq!(Vec::from_iter(written), stored);
    }

    #[test]
    fn record_can_have_the_name_that_the_parser_reserves() {
        let stored = r#"{"event":"INSERT","keys":{"p":{"S":"a"}},"old":null,"new":{"$serde_json::private::RawValue":{"S":"b"},"p":{"S":"a"}},"is_expiry":false}"#;
        let record = unpack(stored.as_bytes()).unwrap().remove(0);
        assert_eq!(serde_json::to_string(&record).unwrap(), stored);
        assert_eq!(record.new.unwrap().size().unwrap(), 33);
    }
}
