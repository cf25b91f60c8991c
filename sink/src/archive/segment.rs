//! A segment of changes. It has the file format of a shard in a backup.
//!
//! The first page holds the segment's `through_ms` as a big-endian number, and is never encrypted. The other pages are
//! pages of logged changes. The ID in the header is derived from the archive and the path, so a file that was copied to
//! the wrong place is detected.

use anyhow::Context as _;
use bytes::Bytes;
use hansa_backup::encryption::Key;
use hansa_backup::format::{ShardEncoder, StoredPage};
use hansa_client::admin::ShardPage;
use object_store::path::Path;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::storage::Storage;

/// A segment ends with the page that reaches this size, so that readers and writers can hold it in memory.
pub(crate) const SEGMENT_BYTES: usize = 4 << 20;

pub(super) struct Segment {
    /// Later segments contain no change up to and including this time, except for those that `Chain::late_ms` allows for.
    pub(super) through_ms: u64,
    /// The pages of changes, as they are stored.
    pub(super) pages: Vec<StoredPage>,
}

fn header_id(archive: u64, path: &Path) -> u64 {
    xxh3_64_with_seed(path.to_string().as_bytes(), archive)
}

/// Returns the contents of the segment at this path of the archive with this ID.
pub(crate) fn encode(
    archive: u64,
    path: &Path,
    key: &Key,
    through_ms: u64,
    pages: Vec<ShardPage>,
) -> anyhow::Result<Bytes> {
    let mut encoder = ShardEncoder::new(Vec::new(), String::new(), header_id(archive, path))?;
    let time = through_ms.to_be_bytes();
    encoder.add(&ShardPage {
        page: Bytes::copy_from_slice(&time),
        check: xxh3_64(&time),
        ..ShardPage::default()
    })?;
    for page in pages {
        encoder.add(&key.encrypt(path.as_ref(), &page))?;
    }
    Ok(encoder.finish()?.0.into())
}

impl Segment {
    pub(super) async fn read(
        storage: &Storage,
        archive: u64,
        path: &Path,
    ) -> anyhow::Result<Segment> {
        let mut reader = storage.pages(path.clone(), header_id(archive, path));
        let first = reader.next().await?;
        let time = first.and_then(|it| <[u8; 8]>::try_from(it.page).ok());
        let through_ms = u64::from_be_bytes(time.context("page 1 is damaged")?);
        let mut pages = Vec::new();
        while let Some(page) = reader.next().await? {
            pages.push(page);
        }
        Ok(Segment { through_ms, pages })
    }
}
