//! Finds the markers that stored format 4 wrote for client tokens. They are ordinary rows, and have only the digest.
//!
//! All nodes stop before their stores migrate, so such a marker is older than this node's startup, and expires soon after it.

use std::time::Instant;

use bytes::Bytes;
use hansa_node::endpoint::Address;
use hansa_proto::v1::Level;

use crate::error::Result;
use crate::limits::{CLIENT_TOKEN_LASTS, REQUEST_WITHIN};
use crate::native::{Native, at};

/// Returns the row of a token's old marker if the nearest replica has one.
pub(super) async fn marker_of_format_4(
    native: &Native,
    keyspace: &str,
    key: &Bytes,
    started: Instant,
) -> Result<Option<Address>> {
    if started.elapsed() >= CLIENT_TOKEN_LASTS + REQUEST_WITHIN {
        return Ok(None);
    }
    let row = Address::new(keyspace, key.clone(), Bytes::new());
    let (marker, _) = native.get(&row, at(Level::Eventual)).await?;
    Ok(marker.value.map(|_| row))
}
