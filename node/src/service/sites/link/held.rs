//! Sets aside the unsent writes whose `upload` grant was withdrawn, so that they do not block the keyspace's other prefixes.
//!
//! A *held page* is stored in internal rows of its keyspace, so purging the keyspace discards it. It gets its timestamp when it is set aside
//! and keeps it. Later writes to its rows therefore win, in whatever order the pages reach the hub.

use bytes::{Bytes, BytesMut};
use hansa_consistency::key::{KeyspaceId, Row, ShardId};
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_proto::v1;
use prost::Message as _;

use super::Link;
use super::outbox::{HeldPage, Lane, Outbox, damaged_page};
use crate::failure::Failure;
use crate::service::Edge;

fn chunk_row(lane: &Lane, held: &HeldPage, index: u32) -> Row {
    let shard = ShardId {
        keyspace: KeyspaceId(lane.instance as u16),
        index: 0,
    };
    Row::internal(
        shard,
        format!("link/held/{}/{index}", held.number).as_bytes(),
    )
}

pub(super) fn is_granted(row: &v1::SiteRow, uploads: &[Bytes]) -> bool {
    uploads.iter().any(|it| row.key.starts_with(it))
}

/// Splits a page into one for the withdrawn prefixes and one for the others, with timestamps from `hlc` on. An atomic write has one key, so it
/// stays whole. The timestamps must be new, because the rows change their positions and the hub may have applied some of them.
pub(super) fn split(page: &v1::UploadPage, uploads: &[Bytes], hlc: u64) -> Vec<v1::UploadPage> {
    let rows = page.rows.iter().cloned();
    let (granted, withdrawn): (Vec<_>, Vec<_>) = rows.partition(|it| is_granted(it, uploads));
    let parts = [(hlc + withdrawn.len() as u64, granted), (hlc, withdrawn)];
    let part = |(hlc, rows)| v1::UploadPage {
        id: 0,
        keyspace: page.keyspace.clone(),
        instance: page.instance,
        hlc,
        rows,
    };
    let parts = parts.into_iter().filter(|it| !it.1.is_empty());
    parts.map(part).collect()
}

impl Edge {
    /// Replaces the lane's pending or next page with held pages.
    pub(super) async fn hold_pages(
        &self,
        link: &Link,
        outbox: &mut Outbox,
        keyspace: &str,
        mut lane: Lane,
        pages: &[v1::UploadPage],
    ) -> Result<(), Failure> {
        self.begin_storing(link, outbox).await?;
        let (chunks, mut next_hlc) = (std::mem::take(&mut lane.chunks), outbox.next_hlc);
        for (page, pages_left) in pages.iter().zip((1..=pages.len() as u64).rev()) {
            let mut held = HeldPage {
                number: lane.held.last().map_or(0, |it| it.number + 1),
                chunks: 0,
                bytes: match pages_left {
                    1 => lane.pending_bytes,
                    _ => lane.pending_bytes.min(page.encoded_len() as u64),
                },
            };
            lane.pending_bytes -= held.bytes;
            for chunk in page.encode_to_vec().chunks(VALUE_BYTES_MAX) {
                let row = chunk_row(&lane, &held, held.chunks);
                self.save_register(row, Some(Bytes::copy_from_slice(chunk)))
                    .await?;
                held.chunks += 1;
            }
            lane.held.push(held);
            next_hlc = next_hlc.max(page.hlc + page.rows.len() as u64);
        }
        lane.was_held = false;
        let hold = |it: &mut Outbox| {
            it.next_hlc = next_hlc;
            it.lanes.insert(keyspace.to_owned(), lane);
        };
        self.change_outbox(link, outbox, hold).await?;
        link.view().is_outbox_in_doubt = false;
        self.delete_page(keyspace, chunks).await;
        Ok(())
    }

    /// Makes the first held page that `uploads` covers the lane's pending page. Returns whether there was one.
    pub(super) async fn release_page(
        &self,
        link: &Link,
        outbox: &mut Outbox,
        mut lane: Lane,
        uploads: &[Bytes],
    ) -> Result<bool, Failure> {
        for (at, held) in lane.held.clone().into_iter().enumerate() {
            let rows: Vec<Row> = (0..held.chunks)
                .map(|it| chunk_row(&lane, &held, it))
                .collect();
            let mut bytes = BytesMut::new();
            for row in &rows {
                let chunk = self.load_register(row.clone()).await?;
                bytes.extend(chunk.ok_or_else(damaged_page)?);
            }
            let mut page = v1::UploadPage::decode(bytes).map_err(|_| damaged_page())?;
            if !page.rows.iter().all(|it| is_granted(it, uploads)) {
                continue;
            }
            lane.held.remove(at);
            (page.id, lane.pending_bytes, lane.was_held) = (rand::random(), held.bytes, true);
            self.store_page(link, outbox, lane, &page).await?;
            // Nothing refers to these registers any more, so a failed delete only wastes space.
            for row in rows {
                let _ = self.save_register(row, None).await;
            }
            return Ok(true);
        }
        Ok(false)
    }
}
