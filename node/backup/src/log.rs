//! Pages of logged changes, as `Admin.ReadLog` returns them.
//!
//! A page is a record in the encoding of `hansa_consistency::codec`. It holds the format version, the cluster's ID, and then a list of
//! [`LoggedChange`] values in timestamp order. [`RowState`] replays them.

use bytes::Bytes;
pub use hansa_consistency::changes::{LoggedChange, RowState};
use hansa_consistency::codec::{DecodeError, Decoder, Encoder};
use hansa_consistency::key::ClusterId;
use hansa_proto::v1::ShardPage;
use xxhash_rust::xxh3::xxh3_64;

/// Encodes changes as one page.
pub fn page(cluster: ClusterId, changes: Vec<LoggedChange>) -> ShardPage {
    let (mut out, rows) = (Encoder::record(), changes.len() as u32);
    out.number(cluster.0);
    out.list(changes.into_iter());
    let page = out.finish();
    ShardPage {
        check: xxh3_64(&page),
        page,
        rows,
        ..ShardPage::default()
    }
}

/// Decodes a page into its cluster and its changes.
///
/// # Errors
/// If the bytes are not a page of changes.
pub fn changes(page: &Bytes) -> Result<(ClusterId, Vec<LoggedChange>), DecodeError> {
    let mut input = Decoder::record(page)?;
    let cluster = ClusterId(input.number("cluster")?);
    let changes = input.list("changes")?;
    input.end("page")?;
    Ok((cluster, changes))
}
