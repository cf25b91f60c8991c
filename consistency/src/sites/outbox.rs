//! The *outbox*: the site's identity, its position in each keyspace's log, and the pages that the hub has not acknowledged.
//!
//! A page is stored before it is sent, so that a repeat after a crash has the same ID, timestamp and rows. Its chunks (`chunks.rs`) are
//! written first, and count only once the outbox refers to them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::chunks::{chunks_of, damaged_page, load_record};
use super::host::{Format, UploadHost, UploadProgress};
use super::lineage::Lineage;
use super::messages::{Page, UploadPosition};
use super::upload::Uploader;
use crate::clock::Hlc;
use crate::key::Row;
use crate::site_rows::link_row;

/// The longest time that a site waits for its hub to reach the timestamps of earlier pages, in milliseconds. The nodes of one cluster
/// differ by far less, so only a cluster that has replaced the hub can be further behind.
const HUB_BEHIND_MAX_MS: u64 = 60_000;

/// The stored state of the uploads.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outbox {
    pub site_id: u64,
    /// The name with which the site has first sent a page.
    pub name: String,
    /// Whether the hub has ever accepted a page.
    pub is_accepted: bool,
    /// The hub's message while it rejects the site with `SITE_DIVERGED`.
    pub diverged: Option<String>,
    /// The lowest timestamp that the next page may have.
    pub next_hlc: u64,
    /// Whether a hub was ever replaced by one with an earlier time. The timestamps of the kept pages then no longer give their order.
    pub has_time_gone_back: bool,
    /// By keyspace name. The empty name has the pages that only report a contact.
    pub lanes: BTreeMap<String, Lane>,
}

/// The sequence of pages of one keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lane {
    /// The keyspace's number at the site.
    pub instance: u32,
    /// The writes up to this time are acknowledged or in a stored page.
    pub until: u64,
    /// The IDs of the last acknowledged page, and of every page that was stored since.
    pub pages: Vec<u64>,
    /// The number of registers that hold the pending page, or 0 without a pending page.
    pub chunks: u32,
    /// The size with which the pending page counts toward the backlog.
    pub pending_bytes: u64,
    /// The pages that wait for a withdrawn grant, in the order in which to send them.
    pub held: Vec<HeldPage>,
    pub lineage: Lineage,
}

/// Refers to a page that `held.rs` has set aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeldPage {
    pub number: u64,
    /// The number of registers that hold the page.
    pub chunks: u32,
    /// The size with which the page counts toward the backlog.
    pub bytes: u64,
}

impl Lane {
    pub fn held_bytes(&self) -> u64 {
        self.held.iter().map(|it| it.bytes).sum()
    }
}

impl Outbox {
    /// Whether a hub with this time would reject the next page for too long. A node that cannot confirm its clock reports 0.
    pub(super) fn is_far_ahead_of(&self, server_hlc: u64) -> bool {
        server_hlc > 0 && Hlc(self.next_hlc).ms() > Hlc(server_hlc).ms() + HUB_BEHIND_MAX_MS
    }

    pub(super) fn positions(&self) -> Vec<UploadPosition> {
        let position = |(keyspace, lane): (&String, &Lane)| UploadPosition {
            keyspace: keyspace.clone(),
            pages: lane.pages.clone(),
        };
        self.lanes.iter().map(position).collect()
    }

    /// Returns a keyspace's lane. If the site has purged the keyspace and created it again, the lane starts again with the new log.
    pub(super) fn lane(&self, keyspace: &str, instance: u32) -> Lane {
        let lane = self.lanes.get(keyspace).cloned().unwrap_or_default();
        match lane.instance == instance {
            true => lane,
            false => Lane {
                instance,
                pages: lane.pages,
                ..Lane::default()
            },
        }
    }
}

/// The register of one chunk of a keyspace's pending page.
pub(super) fn pending_row(keyspace: &str, index: u32) -> Row {
    link_row(&format!("page/{keyspace}/{index}"))
}

impl<H: UploadHost> Uploader<H> {
    /// Loads the outbox, or creates the identity of a new site. This must succeed before any page is sent.
    pub async fn load(&mut self) -> Result<(), H::Error> {
        self.outbox = load_record::<Outbox, H>(&self.host, link_row("outbox")).await?;
        if self.outbox.site_id == 0 {
            let site_id = self.host.random().max(1);
            self.change_outbox(|it| it.site_id = site_id).await?;
        }
        Ok(())
    }

    async fn save_outbox(&self, outbox: &Outbox) -> Result<(), H::Error> {
        let value = Format::<Outbox>::encode(&self.host, outbox);
        self.host
            .save(link_row("outbox"), Some(value))
            .await
            .map(drop)
    }

    /// Stores a change, and then applies it to the outbox in memory. After a failure, the change may still take effect on disk. That is harmless, because
    /// nothing was sent for it.
    pub(super) async fn change_outbox(
        &mut self,
        change: impl FnOnce(&mut Outbox),
    ) -> Result<(), H::Error> {
        let mut next = self.outbox.clone();
        change(&mut next);
        if next != self.outbox {
            self.save_outbox(&next).await?;
            self.outbox = next;
            self.host.report(UploadProgress::Stored(&self.outbox));
        }
        Ok(())
    }

    /// Stores the chunks of pages, and then the change that makes the outbox refer to them.
    pub(super) async fn store_chunks(
        &mut self,
        chunks: Vec<(Row, Bytes)>,
        change: impl FnOnce(&mut Outbox),
    ) -> Result<(), H::Error> {
        // An earlier attempt may have reached the disk although it failed. Replace it, so that the outbox never refers to mixed registers.
        if self.is_outbox_in_doubt {
            self.save_outbox(&self.outbox).await?;
        }
        self.is_outbox_in_doubt = true;
        for (row, value) in chunks {
            self.host.save(row, Some(value)).await?;
        }
        self.change_outbox(change).await?;
        self.is_outbox_in_doubt = false;
        Ok(())
    }

    /// Stores a page as the pending page of `lane`, which must already have the position after the page. `held` has the chunks of a
    /// held page that is new in the lane.
    pub(super) async fn store_page(
        &mut self,
        mut lane: Lane,
        page: &Page,
        held: Vec<(Row, Bytes)>,
    ) -> Result<(), H::Error> {
        let chunks = chunks_of(&self.host, page, |it| pending_row(&page.keyspace, it));
        lane.chunks = chunks.len() as u32;
        lane.pages.push(page.id);
        let store = |it: &mut Outbox| {
            it.next_hlc = it.next_hlc.max(page.hlc + page.rows.len() as u64);
            it.lanes.insert(page.keyspace.clone(), lane);
        };
        self.store_chunks([held, chunks].concat(), store).await
    }

    pub(super) async fn pending_page(&self, keyspace: &str, lane: &Lane) -> Result<Page, H::Error> {
        let page = self.load_page(lane.chunks, |it| pending_row(keyspace, it));
        let page = Some(page.await?).filter(|it| lane.pages.last() == Some(&it.id));
        page.ok_or_else(|| damaged_page().into())
    }

    /// Records that the hub has acknowledged the pending page, and deletes the page. `lineage` must already count the page.
    pub(super) async fn finish_page(
        &mut self,
        page: &Page,
        lineage: Lineage,
    ) -> Result<(), H::Error> {
        let mut chunks = 0;
        let finish = |it: &mut Outbox| {
            (it.is_accepted, it.diverged) = (true, None);
            // The value may have been lowered while the page was pending.
            it.next_hlc = it.next_hlc.max(page.hlc + page.rows.len() as u64);
            let lane = it.lanes.entry(page.keyspace.clone()).or_default();
            chunks = std::mem::take(&mut lane.chunks);
            (lane.pages, lane.pending_bytes, lane.lineage) = (vec![page.id], 0, lineage);
        };
        self.change_outbox(finish).await?;
        if !page.rows.is_empty() {
            self.delete_page(chunks, |it| pending_row(&page.keyspace, it))
                .await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outbox_is_far_ahead_only_of_a_confirmed_time_more_than_a_minute_ago() {
        let outbox = Outbox {
            next_hlc: Hlc::from_ms(100_000).0,
            ..Outbox::default()
        };
        let answers =
            [0, 39_999, 40_000, 200_000].map(|it| outbox.is_far_ahead_of(Hlc::from_ms(it).0));
        assert_eq!(answers, [false, true, false, false]);
    }
}
