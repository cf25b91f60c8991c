//! Sends a site's writes to the hub, one page at a time.
//!
//! Each keyspace has its own sequence of pages, so a keyspace that the hub rejects does not delay the others. A page's timestamp comes from
//! the hub just before the page is built, so the site's clock does not matter.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::fault::Fault;
use super::held::is_granted;
use super::host::{UploadHost, UploadProgress};
use super::lineage::{Observed, Retention, Step};
use super::messages::{Content, Description, Page, SiteCounter, SiteRow, UploadRequest, keyed};
use super::outbox::{Lane, Outbox};
use crate::clock::Hlc;
use crate::key::{KeyspaceId, Row, partition_prefix};
use crate::mutants::{Mutant, Rules};
use crate::site_rows::{SiteWrite, Written};

/// The uploads of a site. The caller decides when each lane is served.
#[derive(Debug)]
pub struct Uploader<H> {
    pub(super) host: H,
    pub(super) outbox: Outbox,
    /// Whether storing a page has failed, so that the stored outbox may refer to that page.
    pub(super) is_outbox_in_doubt: bool,
}

/// Whether the hub must apply two writes together. An entry with several partition keys has the independent puts of a batch write, which
/// the node accepted while it ran without a hub.
fn is_one_write(a: &SiteWrite, b: &SiteWrite) -> bool {
    a.logged == b.logged && partition_prefix(a.row.as_bytes()) == partition_prefix(b.row.as_bytes())
}

/// Converts writes to the rows of a page. A counter's totals include its earlier totals, so a single write that a later one follows is left out.
fn page_rows(writes: &[SiteWrite]) -> Result<Vec<SiteRow>, Fault> {
    let (mut later, mut entries): (BTreeSet<&Row>, Vec<&[SiteWrite]>) =
        (BTreeSet::new(), Vec::new());
    for entry in writes.chunk_by(is_one_write).rev() {
        if !matches!(entry, [SiteWrite { row, written: Written::Counter(_), .. }] if later.contains(row))
        {
            entries.push(entry);
        }
        later.extend(entry.iter().map(|it| &it.row));
    }
    let row = |(index, write): (usize, &SiteWrite)| {
        Ok(SiteRow {
            content: match &write.written {
                Written::Register(value) => value.clone().map(Content::Value),
                Written::Counter((increments, decrements)) => Some(Content::Counter(SiteCounter {
                    increments: *increments,
                    decrements: *decrements,
                    ..SiteCounter::default()
                })),
            },
            joins_previous: index > 0,
            ..keyed(&write.row)?
        })
    };
    entries
        .into_iter()
        .rev()
        .flat_map(|it| it.iter().enumerate())
        .map(row)
        .collect()
}

/// Applies the mutants that change the content of a page.
fn apply_write_mutants(writes: &mut Vec<SiteWrite>, now_ms: u64, rules: Rules) {
    if rules.broken(Mutant::SiteOmitsExpiredWrites) {
        let time_to_live_ms = 50;
        writes.retain(|it| it.logged.ms() + time_to_live_ms > now_ms);
    }
    if rules.broken(Mutant::SiteSendsIncrements) {
        for write in writes {
            if let Written::Counter((increments, decrements)) = write.written {
                write.written = Written::Counter((increments.min(1), decrements.min(1)));
            }
        }
    }
}

impl<H: UploadHost> Uploader<H> {
    /// Call [`Uploader::load`] next.
    pub fn new(host: H) -> Uploader<H> {
        Uploader {
            host,
            outbox: Outbox::default(),
            is_outbox_in_doubt: false,
        }
    }

    pub fn host(&self) -> &H {
        &self.host
    }

    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Whether a lane without writes must contact the hub, because the hub's keyspace has changed.
    pub fn has_news(&self, id: KeyspaceId, keyspace: &str) -> bool {
        let described = self.host.last_description(keyspace);
        let lineage = self.outbox.lane(keyspace, id.0.into()).lineage;
        let observed = described
            .as_ref()
            .and_then(|it| Observed::of(it, self.host.rules()));
        observed.is_some_and(|it| lineage.step(it) != Step::Continue)
    }

    /// Sends one page of a lane. Returns whether the lane may have more to do.
    ///
    /// The lane without an `id` and a name sends pages without rows. `insufficient` belongs to the lane, and starts as `None`. It has the
    /// upload prefixes that were last found to cover none of the held rows.
    pub async fn serve(
        &mut self,
        id: Option<KeyspaceId>,
        keyspace: &str,
        insufficient: &mut Option<Vec<Bytes>>,
    ) -> Result<bool, H::Error> {
        let mut sent = self.send_next(id, keyspace, insufficient).await;
        let has_more = sent.as_ref().ok().copied();
        if let Some((id, has_more)) = id.zip(has_more) {
            sent = self.trim(id, keyspace).await.map(|it| it || has_more);
        }
        let divergence = sent.as_ref().err().and_then(H::divergence);
        if let Some(message) = divergence {
            if self.outbox.diverged.is_none() {
                self.host.report(UploadProgress::Diverged(&message));
            }
            // If this cannot be stored, the site rejects writes for that reason, and the next page is rejected again.
            let _ = self.change_outbox(|it| it.diverged = Some(message)).await;
        }
        sent
    }

    /// Discards some kept pages. Their age counts only while the hub still has their keyspace, so an outage does not shorten their time.
    async fn trim(&mut self, id: KeyspaceId, keyspace: &str) -> Result<bool, H::Error> {
        let described = self.host.last_description(keyspace);
        let lane = self.outbox.lane(keyspace, id.0.into());
        let observed = described
            .as_ref()
            .and_then(|it| Observed::of(it, self.host.rules()));
        let Some(hub) = observed.filter(|it| lane.lineage.step(*it) == Step::Continue) else {
            return Ok(false);
        };
        let limit = Retention {
            now_ms: hub.now_ms,
            keep_ms: self.host.keep_for().as_millis() as u64,
            bytes: self.host.keep_bytes(),
        };
        self.trim_kept(keyspace, lane, limit).await
    }

    /// Asks the hub for its description, and adapts the lane to it. Returns `None` if the lane has changed.
    async fn describe(
        &mut self,
        keyspace: &str,
        lane: &Lane,
    ) -> Result<Option<Description>, H::Error> {
        let hub = self.host.describe(keyspace).await?;
        // A restore of a backup from the future has moved the hub's rows back in time, so the site's pages must follow.
        let now = hub.server_hlc;
        if hub.name == self.outbox.name && self.outbox.is_far_ahead_of(now) {
            self.change_outbox(|it| (it.next_hlc, it.has_time_gone_back) = (now, true))
                .await?;
        }
        // Another user's hub must not change this site's lanes.
        let observed =
            Observed::of(&hub, self.host.rules()).filter(|_| hub.name == self.outbox.name);
        let has_changed = match observed {
            Some(observed) => {
                self.follow_lineage(keyspace, lane.clone(), observed)
                    .await?
            }
            None => false,
        };
        Ok((!has_changed).then_some(hub))
    }

    /// Sends the lane's pending page, or builds and sends the next one. Returns whether the lane may have more to do.
    async fn send_next(
        &mut self,
        id: Option<KeyspaceId>,
        keyspace: &str,
        insufficient: &mut Option<Vec<Bytes>>,
    ) -> Result<bool, H::Error> {
        let mut lane = self.outbox.lane(keyspace, id.map_or(0, |it| it.0.into()));
        let (mut rows, is_pending) = (Vec::new(), lane.chunks > 0);
        let rules = self.host.rules();
        if id.is_none() && self.outbox.is_accepted && rules.broken(Mutant::SiteMakesNoIdleContact) {
            return Ok(false);
        }
        let (lacking, mut described) = (lane.lineage.first_lacking(), None);
        if let Some(number) = lacking.filter(|_| !is_pending) {
            self.resend_page(lane, number).await?;
            return Ok(true);
        }
        if lane.held.is_empty() {
            *insufficient = None;
        }
        let overtakes =
            rules.broken(Mutant::SiteOvertakesHeld) && self.host.random().is_multiple_of(2);
        let may_release = !lane.held.is_empty() && !is_pending && !overtakes;
        if may_release || id.is_some_and(|it| self.has_news(it, keyspace)) {
            let Some(hub) = self.describe(keyspace, &lane).await? else {
                return Ok(true);
            };
            if may_release && self.release(&hub, &lane, insufficient).await? {
                return Ok(true);
            }
            described = Some(hub);
        }
        let stored = lane.clone();
        if let Some(id) = id.filter(|_| !is_pending) {
            let (mut unsent, bytes) = self.host.read_unsent(id, Hlc(lane.until)).await?;
            apply_write_mutants(&mut unsent.writes, self.host.now().wall_ms, rules);
            (rows, lane.until, lane.pending_bytes) =
                (page_rows(&unsent.writes)?, unsent.until.0, bytes);
            if rows.is_empty() {
                return self
                    .skip(id, keyspace, lane, unsent.has_entries, unsent.more)
                    .await;
            }
        }
        // This small call also keeps a large page from being sent into an outage.
        if described.is_none() {
            described = self.describe(keyspace, &stored).await?;
        }
        let (Some(hub), described_at) = (described, self.host.now().monotonic) else {
            return Ok(true);
        };
        if !self.outbox.is_accepted {
            self.change_outbox(|it| it.name.clone_from(&hub.name))
                .await?;
        }
        let bytes = lane.pending_bytes;
        let page = match is_pending {
            true => self.pending_page(keyspace, &lane).await?,
            false => self.new_page(keyspace, &lane, rows, &hub)?,
        };
        let Some(reported_ms) = self.upload_page(&hub, &lane, &page).await? else {
            if !rules.broken(Mutant::SiteSkipsNewHeldPage) {
                *insufficient = None;
            }
            self.hold_page(lane, &page).await?;
            return Ok(true);
        };
        if id.is_some() {
            let applied_ms = self.applied_ms(reported_ms, &hub, described_at);
            self.keep_page(&mut lane.lineage, &page, applied_ms).await?;
        }
        self.finish_page(&page, lane.lineage).await?;
        if let Some(id) = id {
            self.host.report(UploadProgress::Sent { id, bytes });
        }
        Ok(true)
    }

    fn new_page(
        &self,
        keyspace: &str,
        lane: &Lane,
        rows: Vec<SiteRow>,
        hub: &Description,
    ) -> Result<Page, H::Error> {
        Ok(Page {
            id: self.page_id(lane, &rows),
            keyspace: keyspace.to_owned(),
            instance: lane.instance,
            hlc: match rows.is_empty() {
                true => 0,
                false => self.page_time(hub)?,
            },
            rows,
            is_resent: false,
        })
    }

    /// Stores a new page as the pending page, and sends the pending page. Returns the time that the hub reports for it, or `None` if the
    /// site must hold the page.
    async fn upload_page(
        &mut self,
        hub: &Description,
        lane: &Lane,
        page: &Page,
    ) -> Result<Option<u64>, H::Error> {
        let (is_pending, rules) = (lane.chunks > 0, self.host.rules());
        let must_hold = match self.uploads(hub) {
            // A held page gets a new timestamp, with which an old write would beat the hub's later writes.
            _ if lane.lineage.first_lacking().is_some() => false,
            Some(uploads) => !page.rows.iter().all(|it| is_granted(it, uploads)),
            // The page blocks nothing, but it must not overtake a held page.
            None => !lane.held.is_empty(),
        };
        if !is_pending && !must_hold {
            self.store_page(lane.clone(), page, Vec::new()).await?;
        }
        // Send a pending page in any case. If the hub applied it before the grant was withdrawn, the hub acknowledges the repeat.
        if must_hold && (!is_pending || rules.broken(Mutant::SiteHoldsWithoutRepeat)) {
            return Ok(None);
        }
        let request = UploadRequest {
            site_id: self.outbox.site_id,
            name: self.outbox.name.clone(),
            page: page.clone(),
            positions: self.outbox.positions(),
            hub_keyspace_id: lane.lineage.keyspace_id(),
        };
        let sent = self.host.upload(request, lane.pending_bytes).await;
        match sent {
            Err(error) if must_hold && hub.name == self.outbox.name && H::is_denial(&error) => {
                Ok(None)
            }
            sent => sent.map(Some),
        }
    }

    /// When the hub applied a page. Before stored format 5, the hub reports 0, so the site estimates the hub's current time.
    fn applied_ms(&self, reported_ms: u64, hub: &Description, described_at: Duration) -> u64 {
        let elapsed = self.host.now().monotonic.saturating_sub(described_at);
        match (reported_ms, Hlc(hub.server_hlc).ms()) {
            (0, 0) => self.host.now().wall_ms,
            (0, ms) => ms + elapsed.as_millis() as u64,
            (_, ms) if self.host.rules().broken(Mutant::SiteAckHasReplyTime) => {
                ms + elapsed.as_millis() as u64
            }
            (ms, _) => ms,
        }
    }

    /// The prefixes of a keyspace that the hub lets this site upload. `None` if the site cannot upload any.
    fn uploads<'a>(&self, hub: &'a Description) -> Option<&'a [Bytes]> {
        let link = hub.link.as_ref()?;
        Some(&*link.uploads).filter(|it| hub.name == self.outbox.name && !it.is_empty())
    }

    /// Makes held rows the pending page if the hub would accept them. Returns whether it did.
    async fn release(
        &mut self,
        hub: &Description,
        lane: &Lane,
        insufficient: &mut Option<Vec<Bytes>>,
    ) -> Result<bool, H::Error> {
        let uploads = self.uploads(hub).unwrap_or_default();
        let hlc = self.page_time(hub)?;
        let is_released = insufficient.as_deref() != Some(uploads)
            && self.release_page(lane.clone(), uploads, hlc).await?;
        *insufficient = (!is_released).then(|| uploads.to_vec());
        Ok(is_released)
    }

    /// Advances a lane over log entries without anything to upload, such as downloads, so that the history can discard them.
    async fn skip(
        &mut self,
        id: KeyspaceId,
        keyspace: &str,
        lane: Lane,
        has_entries: bool,
        more: bool,
    ) -> Result<bool, H::Error> {
        let (until, held_bytes) = (Hlc(lane.until), lane.held_bytes());
        if has_entries {
            let advance = |it: &mut Outbox| drop(it.lanes.insert(keyspace.to_owned(), lane));
            self.change_outbox(advance).await?;
        }
        self.host.report(UploadProgress::Skipped {
            id,
            until,
            held_bytes,
        });
        Ok(more)
    }

    fn page_id(&self, lane: &Lane, rows: &[SiteRow]) -> u64 {
        if self.host.rules().broken(Mutant::SitePagesNumbered) {
            return lane.pages.last().map_or(1, |it| it.wrapping_add(1));
        }
        if self.host.rules().broken(Mutant::SitePageIdIsChecksum) {
            return xxh3_64(format!("{rows:?}").as_bytes());
        }
        self.host.random()
    }

    fn page_time(&self, hub: &Description) -> Result<u64, H::Error> {
        match hub.server_hlc {
            0 => Err(self.host.leave_isolated_node()),
            _ if self.host.rules().broken(Mutant::SiteClockStampsPage) => {
                Ok(Hlc::from_ms(self.host.now().wall_ms)
                    .0
                    .max(self.outbox.next_hlc))
            }
            now if self.host.rules().broken(Mutant::SitePageTimeFalls) => Ok(now),
            now => Ok(now.max(self.outbox.next_hlc)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_keeps_atomic_writes_whole_and_only_the_last_single_write_of_a_counter() {
        let write = |sort: &str, total, logged| SiteWrite {
            row: Row::new(KeyspaceId(1), 4, b"k", sort.as_bytes(), None).unwrap(),
            written: Written::Counter((total, 0)),
            logged: Hlc(logged),
        };
        let writes = [
            write("a", 1, 1),
            write("a", 2, 2),
            write("b", 1, 2),
            write("a", 3, 3),
            write("a", 4, 4),
        ];
        let shown = |it: SiteRow| match it.content {
            Some(Content::Counter(counter)) => (it.sort[0], counter.increments, it.joins_previous),
            other => panic!("{other:?}"),
        };
        let rows: Vec<_> = page_rows(&writes).unwrap().into_iter().map(shown).collect();
        assert_eq!(rows, [(b'a', 2, false), (b'b', 1, true), (b'a', 4, false)]);
    }

    #[test]
    fn page_joins_only_the_rows_of_one_partition_key() {
        let write = |key: &str, sort: &str| SiteWrite {
            row: Row::new(KeyspaceId(1), 1, key.as_bytes(), sort.as_bytes(), None).unwrap(),
            written: Written::Register(Some(Bytes::from_static(b"value"))),
            logged: Hlc(1),
        };
        let rows = page_rows(&[write("j", "a"), write("k", "a"), write("k", "b")]).unwrap();
        let joins: Vec<bool> = rows.iter().map(|it| it.joins_previous).collect();
        assert_eq!(joins, [false, false, true]);
    }
}
