//! Stores a page in several registers, its *chunks*, because a page can exceed the size of a value.

use bytes::{Bytes, BytesMut};
use hansa_consistency::key::Row;
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_proto::v1;
use prost::Message as _;

use crate::failure::Failure;
use crate::service::Edge;

pub(super) fn damaged_page() -> Failure {
    Failure::internal("a stored page is damaged; export the site's data, and replace its directory")
}

/// Encodes a page as the values of the registers `row(0)`, `row(1)` and so on.
pub(super) fn chunks_of(page: &v1::UploadPage, row: impl Fn(u32) -> Row) -> Vec<(Row, Bytes)> {
    let encoded = page.encode_to_vec();
    let values = encoded.chunks(VALUE_BYTES_MAX).map(Bytes::copy_from_slice);
    (0..).map(row).zip(values).collect()
}

impl Edge {
    pub(super) async fn load_page(
        &self,
        chunks: u32,
        row: impl Fn(u32) -> Row,
    ) -> Result<v1::UploadPage, Failure> {
        let mut bytes = BytesMut::new();
        for index in 0..chunks {
            let chunk = self.load_register(row(index)).await?;
            bytes.extend_from_slice(&chunk.ok_or_else(damaged_page)?);
        }
        v1::UploadPage::decode(bytes).map_err(|_| damaged_page())
    }

    /// Deletes a page that the outbox no longer refers to, so that its rows do not outlive their time to live.
    pub(super) async fn delete_page(&self, chunks: u32, row: impl Fn(u32) -> Row) {
        for index in 0..chunks {
            // A failed delete only wastes space, until another page overwrites the register.
            let _ = self.save_register(row(index), None).await;
        }
    }
}
