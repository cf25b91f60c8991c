//! The stored form of the stream records of one transaction on one item. `streams.rs` describes the rows that hold them.

use std::borrow::Cow;
use std::io::Read as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::task::block_in_place;

use crate::error::{Error, Result, ensure, invalid};
use crate::limits::STORED_BYTES_MAX;

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    /// `INSERT`, `MODIFY` or `REMOVE`.
    pub(crate) event: Cow<'static, str>,
    /// The key and the images stay JSON, which a reader copies to its response.
    pub(crate) keys: Box<RawValue>,
    pub(crate) old: Option<Box<RawValue>>,
    pub(crate) new: Option<Box<RawValue>>,
    /// Whether the item's time to live caused the change.
    pub(crate) is_expiry: bool,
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
    let records = serde_json::Deserializer::from_slice(if inflated.is_empty() {
        value
    } else {
        &inflated
    })
    .into_iter();
    records.map(|it| it.map_err(Error::internal)).collect()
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
}
